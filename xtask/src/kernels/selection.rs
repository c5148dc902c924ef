//! Chooses the tests that one kernel runs.
//!
//! The tests that no filter names are dealt into groups of at most `--rotate` tests, and the seed chooses a group for
//! each kernel. So a new test is reached without being listed, and it adds turns instead of lengthening a run.

use anyhow::{Result, bail};

use super::{Args, KERNELS};

/// Returns the tests for `KERNELS[kernel]`, in the order of `all`.
pub fn select(all: &[String], args: &Args, seed: u64, kernel: usize) -> Result<Vec<String>> {
    if let Some(filter) = args.filter.iter().find(|text| !all.iter().any(|name| name.contains(*text))) {
        bail!("no test has {filter:?} in its name");
    }
    let is_common = |name: &str| args.filter.is_empty() || args.filter.iter().any(|filter| name.contains(filter));
    let others: Vec<_> = all.iter().filter(|name| !is_common(name)).collect();
    let mut rotated = Vec::new();
    if let Some(size) = args.rotate {
        let turns = others.len().div_ceil(size.get()).max(1);
        // Each kernel has another group, so one run covers as many tests as it can.
        let turn = ((seed % turns as u64) as usize + kernel * turns / KERNELS.len()) % turns;
        // Neighbours go to different groups: the tests of one file tend to be equally long.
        rotated.extend(others.into_iter().skip(turn).step_by(turns));
    }
    Ok(all.iter().filter(|name| is_common(name) || rotated.contains(name)).cloned().collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    /// Returns CI's arguments, and names of tests: one for each filter, and `others` more.
    fn of_ci(others: usize) -> (Args, Vec<String>) {
        let args = Line::parse_from(crate::ci::steps::KERNELS.split(' ')).args;
        let all = args.filter.iter().cloned().chain((0..others).map(|number| format!("new::test_{number}"))).collect();
        (args, all)
    }

    #[test]
    fn consecutive_seeds_of_ci_reach_every_test_on_every_kernel() {
        for others in [0, 1, 13, 140, 141, 300] {
            let (args, all) = of_ci(others);
            let size = args.rotate.expect("CI rotates").get();
            let turns = others.div_ceil(size).max(1) as u64;
            for (kernel, first) in (0..KERNELS.len()).flat_map(|kernel| [(kernel, 0), (kernel, u64::MAX - turns)]) {
                let mut reached = BTreeSet::new();
                for seed in first..first + turns {
                    let names = select(&all, &args, seed, kernel).unwrap();
                    assert!(names.starts_with(&args.filter) && names.len() <= args.filter.len() + size, "{names:?}");
                    reached.extend(names);
                }
                assert_eq!(reached, all.iter().cloned().collect(), "kernel {kernel}, seeds from {first}");
            }
        }
    }

    #[test]
    fn the_kernels_of_one_run_get_different_tests() {
        let (args, all) = of_ci(140);
        for seed in 0..50 {
            let mut names: Vec<_> =
                (0..KERNELS.len()).flat_map(|kernel| select(&all, &args, seed, kernel).unwrap()).collect();
            names.retain(|name| !args.filter.contains(name));
            assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len(), "{names:?}");
        }
    }

    #[test]
    fn filters_choose_tests_and_must_match() {
        let all = ["a", "b1", "b2", "c"].map(str::to_owned);
        let filter = |text: &str| Args { filter: vec![text.into()], ..Args::default() };
        assert_eq!(select(&all, &Args::default(), 1, 0).unwrap(), all);
        assert_eq!(select(&all, &filter("b"), 1, 0).unwrap(), ["b1", "b2"]);
        assert!(select(&all, &filter("renamed"), 1, 0).is_err());
    }
}
