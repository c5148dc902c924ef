//! The two lists about tests: tests/schedule.txt and tests/skips.txt. Both name tests by a prefix of `PROGRAM TEST`.

use std::fs;

use anyhow::{Context, Result, bail};

use super::programs::Test;
use crate::shell;

const SCHEDULE: &str = "tests/schedule.txt";
const SKIPS: &str = "tests/skips.txt";

/// The order in which tests start.
pub struct Schedule {
    /// The first rule that matches a test applies.
    rules: Vec<(Phase, String)>,
    /// The prefixes of the tests that run only on request.
    long: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// Long tests, which would otherwise be the only ones left at the end.
    First,
    Unlisted,
    /// Tests that run while no other test does.
    Alone,
}

impl Schedule {
    pub fn read() -> Result<Schedule> {
        Schedule::parse(&read(SCHEDULE)?).context(SCHEDULE)
    }

    pub fn parse(text: &str) -> Result<Schedule> {
        let mut schedule = Schedule { rules: Vec::new(), long: Vec::new() };
        for line in entries(text) {
            match line.split_once(' ') {
                Some(("first", prefix)) => schedule.rules.push((Phase::First, prefix.to_owned())),
                Some(("alone", prefix)) => schedule.rules.push((Phase::Alone, prefix.to_owned())),
                Some(("long", prefix)) => schedule.long.push(prefix.to_owned()),
                _ => bail!("`{line}` is not `first PREFIX`, `alone PREFIX` or `long PREFIX`"),
            }
        }
        Ok(schedule)
    }

    pub fn is_long(&self, test: &Test) -> bool {
        let id = test.id();
        self.long.iter().any(|prefix| id.starts_with(prefix))
    }

    /// Returns the names of the programs whose tests are all long.
    pub fn long_programs(&self) -> Vec<&str> {
        self.long.iter().map(String::as_str).filter(|prefix| !prefix.contains(' ')).collect()
    }

    /// Returns each `long` line that applies to some of these tests, with their number.
    pub fn long_groups(&self, tests: &[Test]) -> Vec<(&str, usize)> {
        let count = |prefix: &str| tests.iter().filter(|test| test.id().starts_with(prefix)).count();
        self.long.iter().map(|prefix| (prefix.as_str(), count(prefix))).filter(|(_, count)| *count > 0).collect()
    }

    /// Returns the tests in the order of their start, each with whether it runs alone.
    pub fn order<'a>(&self, tests: &'a [Test]) -> Vec<(&'a Test, bool)> {
        let rank = |test: &Test| {
            let id = test.id();
            let line = self.rules.iter().position(|(_, prefix)| id.starts_with(prefix));
            line.map_or((Phase::Unlisted, 0), |line| (self.rules[line].0, line))
        };
        let mut ranked: Vec<_> = tests.iter().map(|test| (rank(test), test)).collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|((phase, _), test)| (test, phase == Phase::Alone)).collect()
    }

    /// Fails for a rule that matches no test: a renamed test would silently lose its place.
    pub fn check(&self, all: &[Test]) -> Result<()> {
        check(SCHEDULE, self.rules.iter().map(|(_, prefix)| prefix).chain(&self.long), all)
    }
}

/// The tests that CI may skip.
pub struct ExpectedSkips {
    /// A prefix of the test's name, and a part of the reason that the test reports.
    entries: Vec<(String, String)>,
}

impl ExpectedSkips {
    pub fn read() -> Result<ExpectedSkips> {
        ExpectedSkips::parse(&read(SKIPS)?).context(SKIPS)
    }

    pub fn parse(text: &str) -> Result<ExpectedSkips> {
        let entry = |line: &str| match line.split_once(" | ") {
            Some((prefix, reason)) => Ok((prefix.to_owned(), reason.to_owned())),
            None => bail!("`{line}` is not `PREFIX | REASON`"),
        };
        Ok(ExpectedSkips { entries: entries(text).map(entry).collect::<Result<_>>()? })
    }

    pub fn allows(&self, test: &str, reason: &str) -> bool {
        self.entries.iter().any(|(prefix, part)| test.starts_with(prefix) && reason.contains(part))
    }

    /// Fails for an entry that matches no test.
    pub fn check(&self, all: &[Test]) -> Result<()> {
        check(SKIPS, self.entries.iter().map(|(prefix, _)| prefix), all)
    }
}

fn read(file: &str) -> Result<String> {
    fs::read_to_string(shell::root().join(file)).with_context(|| format!("cannot read {file}"))
}

fn entries(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

pub fn check<'a>(file: &str, mut prefixes: impl Iterator<Item = &'a String>, all: &[Test]) -> Result<()> {
    let ids: Vec<_> = all.iter().map(Test::id).collect();
    match prefixes.find(|prefix| !ids.iter().any(|id| id.starts_with(*prefix))) {
        Some(prefix) => bail!("{file}: no test begins with `{prefix}`"),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_tests_start_first_and_exclusive_ones_last() {
        let schedule = Schedule::parse("# why\nalone e2e a::timed\n\nfirst e2e c\nfirst e2e a::\n").unwrap();
        let tests = ["a::long", "a::timed", "b", "c"].map(|name| Test::named("e2e", name));
        let order: Vec<_> =
            schedule.order(&tests).iter().map(|(test, alone)| format!("{} {alone}", test.id())).collect();
        assert_eq!(order, ["e2e c false", "e2e a::long false", "e2e b false", "e2e a::timed true"]);
        assert!(schedule.check(&tests).is_ok());
        assert!(schedule.check(&tests[..3]).is_err_and(|error| error.to_string().contains("`e2e c`")));
    }

    #[test]
    fn long_lines_name_whole_programs_or_groups_of_tests() {
        let schedule = Schedule::parse("long kernel\nlong e2e a::\nfirst e2e\n").unwrap();
        let tests = ["a::one", "a::two", "b"].map(|name| Test::named("e2e", name));
        assert_eq!((schedule.long_programs(), schedule.long_groups(&tests)), (vec!["kernel"], vec![("e2e a::", 2)]));
    }

    #[test]
    fn a_malformed_line_is_refused() {
        assert!(Schedule::parse("last e2e a").is_err());
        assert!(ExpectedSkips::parse("e2e a |").is_err());
    }
}
