//! The account of a run's checks: how many were made, how many had an excuse, and those that failed without one.

use std::collections::BTreeMap;
use std::fmt;

use super::excuses::Excuse;

/// A promise that the oracle checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    FreshRead,
    ReadOfReplica,
    RegisterKept,
    ReplicasEqual,
    TransactionWhole,
    TransactionKept,
    IncrementsKept,
    ExecutedOnce,
    PushKept,
    PushOrder,
    PoppedOnce,
    PopKept,
    OneHolder,
    LockKept,
}

impl Check {
    /// Returns the start of the message for a failure.
    pub fn message(self) -> &'static str {
        match self {
            Check::FreshRead => "a read misses an acknowledged write",
            Check::ReadOfReplica => "a read returns a version that no replica held",
            Check::RegisterKept => "an acknowledged write is lost",
            Check::ReplicasEqual => "replicas differ",
            Check::TransactionWhole => "a replica has half of a transaction",
            Check::TransactionKept => "an acknowledged transaction is lost",
            Check::IncrementsKept => "an acknowledged increment is lost",
            Check::ExecutedOnce => "a write was executed more often than it was sent",
            Check::PushKept => "an acknowledged push is lost",
            Check::PushOrder => "the pushes of one connection are out of order",
            Check::PoppedOnce => "an element was popped twice",
            Check::PopKept => "a popped element is still in its list",
            Check::OneHolder => "a lock has two holders",
            Check::LockKept => "a granted lock is lost",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    pub made: u64,
    pub failed: u64,
}

/// The number of checks by their kind and excuse. Checks without an excuse are strict.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts(BTreeMap<(Check, Option<Excuse>), Count>);

impl Counts {
    pub fn add(&mut self, other: &Counts) {
        for (row, count) in &other.0 {
            let total = self.0.entry(*row).or_default();
            total.made += count.made;
            total.failed += count.failed;
        }
    }

    pub fn get(&self, check: Check, excuse: Option<Excuse>) -> Count {
        self.0.get(&(check, excuse)).copied().unwrap_or_default()
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            out,
            "{:<40}{:>10}{:>10}{:>10}{:>10}",
            "check, and its excuses", "made", "strict", "excusable", "excused"
        )?;
        let rows: Vec<_> = self.0.iter().map(|((check, excuse), count)| (*check, *excuse, *count)).collect();
        for rows in rows.chunk_by(|one, next| one.0 == next.0) {
            let check = rows[0].0;
            let (made, strict) = (rows.iter().map(|(.., count)| count.made).sum::<u64>(), self.get(check, None).made);
            let excuses = || rows.iter().filter_map(|(_, excuse, count)| Some(((*excuse)?, count)));
            let excused: u64 = excuses().map(|(_, count)| count.failed).sum();
            writeln!(out, "{:<40}{made:>10}{strict:>10}{:>10}{excused:>10}", format!("{check:?}"), made - strict)?;
            for (excuse, Count { made, failed }) in excuses() {
                let kind = if excuse.is_known_fault() { "known fault" } else { "limit" };
                writeln!(out, "{:<60}{made:>10}{failed:>10}", format!("  {kind}: {excuse:?}"))?;
            }
        }
        Ok(())
    }
}

/// A check that has failed without an excuse.
#[derive(Clone, Debug)]
pub struct Violation {
    pub check: Check,
    pub key: String,
    pub details: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}: {}", self.check.message(), self.key, self.details)
    }
}

#[derive(Default)]
pub struct Ledger {
    pub counts: Counts,
    /// The first one of each kind. The run goes on, so that one kind does not hide another.
    pub violations: Vec<Violation>,
}

impl Ledger {
    /// Records one check of a key. `failure` has the details if the check has failed.
    pub fn record(&mut self, check: Check, key: &str, excuse: Option<Excuse>, failure: Option<String>) {
        let count = self.counts.0.entry((check, excuse)).or_default();
        count.made += 1;
        let Some(details) = failure else { return };
        count.failed += 1;
        if excuse.is_none() && count.failed == 1 {
            self.violations.push(Violation { check, key: key.to_owned(), details });
        }
    }
}
