//! The scenarios that the product is known to fail, and the verdict on a run.
//!
//! The list cannot go out of date unnoticed: a run fails if it shows an anomaly that is not listed, if a
//! listed one has gone, and if it loses more writes than its cause explains.
//!
//! `--option replication=plain` reproduces the failures of plain replication. Remove a row when its anomalies have gone.
//! In a scenario without a row, and so in every upgrade, every anomaly fails the run.

use std::collections::BTreeSet;

use crate::check::Anomaly::{self, Differing, Duplicated, GivenTwice, Invented, Lost, Reordered, Stale, Unavailable};

pub struct KnownFailure {
    pub scenario: &'static str,
    /// The anomalies that every run shows.
    pub always: &'static [Anomaly],
    /// The anomalies that have the same cause and depend on timing.
    pub sometimes: &'static [Anomaly],
    /// The largest share of the writes that this cause can lose.
    pub lost_percent_max: u64,
}

/// By default a cause loses only writes that are under way at the moment of a fault.
const fn known(scenario: &'static str, always: &'static [Anomaly], sometimes: &'static [Anomaly]) -> KnownFailure {
    KnownFailure { scenario, always, sometimes, lost_percent_max: 5 }
}

pub const OF_THE_LOG: &[KnownFailure] = &[];

pub const OF_PLAIN_REPLICATION: &[KnownFailure] = &[
    // Writes carry no order, so replicas execute concurrent ones in different orders.
    known("racing-writes", &[Differing], &[]),
    known("racing-datacenters", &[Differing], &[]),
    known("racing-at-quorum", &[Differing], &[Lost, Stale, Reordered]).losing(20),
    // Repair copies one replica's state over the others, although each has writes that the others lack.
    known("datacenters-cut", &[Lost], &[]).losing(75),
    known("aof-restarts-in-turn", &[Lost], &[Stale, Differing]).losing(90),
    // Each node chooses a leader by itself, so the two ends of a dead link have one each.
    known("dead-link", &[GivenTwice], &[Lost, Stale, Differing]).losing(50),
    known("dead-link-queues", &[GivenTwice], &[Lost, Stale, Differing, Reordered]).losing(50),
    // Transactions in a cluster's first second do not exclude each other.
    known("watch-at-start", &[], &[Lost, Stale, Differing, GivenTwice]).losing(30),
    // A leader whose datastore has missed writes, or has writes that no quorum has, still answers.
    known("datastore-disk-full", &[GivenTwice], &[Lost, Stale, Reordered]).losing(20),
    known("datastore-emptied", &[], &[Lost, Stale, GivenTwice, Reordered]),
    known("aof-restart", &[], &[Lost, Stale, GivenTwice, Reordered]),
    known("node-isolated", &[], &[Lost, Stale, Differing, GivenTwice]).losing(50),
    // A node that is killed leaves no hints for the writes that were under way.
    known("node-killed-while-cut", &[Differing], &[Lost]).losing(30),
    known("node-killed", &[], &[Lost, Differing]),
    known("leader-killed", &[], &[Lost, Stale, Differing, GivenTwice, Reordered]),
    // One replica executes the script while the client is told NOSCRIPT.
    known("script-at-one-replica", &[Duplicated], &[Stale]),
    // Every replica runs each script, in an order of its own.
    known("job-queue", &[Differing], &[Lost, Stale, GivenTwice, Reordered, Invented]),
    // A script's own BUSY error is taken for the datastore's, so the script is sent again.
    known("script-fails-after-its-write", &[Duplicated], &[]),
    // HGETALL is answered by the client's own rack at every level.
    known("hgetall-at-quorum", &[Stale], &[]),
    // With a second datacenter, a restarted node does not catch up with XADD on shared keys.
    known("datacenters-restart", &[Unavailable], &[]),
    // Random schedules combine all of these causes.
    known("random", &[], &[Lost, Duplicated, Stale, Differing, GivenTwice, Reordered]).losing(50),
];

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    FailedAsKnown,
    /// The run shows these anomalies, which are not listed.
    Unexpected(Vec<Anomaly>),
    /// The run lacks these anomalies, which are listed for every run.
    Gone(Vec<Anomaly>),
    /// The run loses more than this percentage of its writes.
    LostMore(u64),
}

pub fn find(scenario: &str, has_log: bool) -> Option<&'static KnownFailure> {
    if has_log { OF_THE_LOG } else { OF_PLAIN_REPLICATION }.iter().find(|known| known.scenario == scenario)
}

impl KnownFailure {
    const fn losing(self, lost_percent_max: u64) -> KnownFailure {
        KnownFailure { lost_percent_max, ..self }
    }

    pub fn lists(&self, anomaly: Anomaly) -> bool {
        self.always.contains(&anomaly) || self.sometimes.contains(&anomaly)
    }
}

pub fn verdict(known: Option<&KnownFailure>, found: &BTreeSet<Anomaly>, lost_percent: u64) -> Verdict {
    let is_listed = |anomaly: &Anomaly| known.is_some_and(|known| known.lists(*anomaly));
    let unexpected: Vec<_> = found.iter().copied().filter(|anomaly| !is_listed(anomaly)).collect();
    let always = known.map_or(&[][..], |known| known.always);
    let gone: Vec<_> = always.iter().copied().filter(|anomaly| !found.contains(anomaly)).collect();
    if !unexpected.is_empty() {
        Verdict::Unexpected(unexpected)
    } else if let Some(known) = known.filter(|known| lost_percent > known.lost_percent_max) {
        Verdict::LostMore(known.lost_percent_max)
    } else if !gone.is_empty() {
        Verdict::Gone(gone)
    } else if found.is_empty() {
        Verdict::Passed
    } else {
        Verdict::FailedAsKnown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_anomalies_are_accepted_and_they_must_occur() {
        let listed = known("", &[Lost], &[Stale]);
        let check = |known, found: &[Anomaly]| verdict(known, &found.iter().copied().collect(), 5);
        assert_eq!(verdict(Some(&listed), &[Lost].into(), 6), Verdict::LostMore(5));
        assert_eq!(check(None, &[]), Verdict::Passed);
        assert_eq!(check(None, &[Stale]), Verdict::Unexpected(vec![Stale]));
        assert_eq!(check(Some(&listed), &[Lost]), Verdict::FailedAsKnown);
        assert_eq!(check(Some(&listed), &[Lost, Stale]), Verdict::FailedAsKnown);
        assert_eq!(check(Some(&listed), &[Lost, Differing]), Verdict::Unexpected(vec![Differing]));
        assert_eq!(check(Some(&listed), &[Stale]), Verdict::Gone(vec![Lost]));
        assert_eq!(check(Some(&listed), &[]), Verdict::Gone(vec![Lost]));
    }
}
