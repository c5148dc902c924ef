//! Leaves out each rule for choosing and entering the log, and requires that the checks of `--modes` notice that.

use std::ops::Range;

use anyhow::{Context as _, Result};
use dynomite_state::Rule;

use crate::world::Options;

/// Each rule, and the beginning of the failure that its absence must cause.
const RULES: &[(Rule, &str)] = &[
    (Rule::Quiet, "the new log is given up without a fault"),
    (Rule::Comparison, "replicas differ: stray"),
    (Rule::Remainder, "replicas differ: key"),
    (Rule::ClustersLog, "the cluster's log is left"),
    (Rule::ForeignDatabases, "another program's key is changed"),
];

pub fn run(seeds: &Range<u64>, options: Options) -> Result<()> {
    for (rule, expected) in RULES {
        let fails = |seed: &u64| {
            let failure = crate::guarded(*seed, Options { without: Some(*rule), ..options }).err();
            failure.is_some_and(|failure| failure.what.starts_with(expected)) && crate::guarded(*seed, options).is_ok()
        };
        let seed = seeds.clone().find(fails).with_context(|| format!("no seed notices the absence of {rule:?}"))?;
        println!("without the rule {rule:?} seed {seed} fails: {expected}");
    }
    Ok(())
}
