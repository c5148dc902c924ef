//! Decides how a replica gets a right datastore. No other code does, and `decide` changes nothing itself.
//!
//! The log and the checkpoint are the data, and the datastore is a copy of them. Its keys count only if no log can make them again.

/// The knowledge of a replica when its datastore connects, and at each review while that is not whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    pub log: OwnLog,
    pub keys: Keys,
    pub others: Others,
    pub kind: Kind,
    /// An operator has run `admin resolve` at this node.
    pub is_resolved: bool,
}

/// The use of the replica's own files for its datastore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnLog {
    /// They have every entry behind its marker.
    Fits,
    /// They have a checkpoint, and every later entry.
    HasCheckpoint,
    /// They are lost, have a gap, or begin behind the marker and have no checkpoint.
    Useless,
}

/// How the datastore's keys relate to the logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// The logs stand for all their writes.
    Logged,
    /// They have further writes, and no quorum has acknowledged any of those.
    Unconfirmed,
    /// They have further writes that a quorum may have acknowledged, and lack none that the logs have dropped.
    Ahead,
    /// The same, but they lack such writes, are partly wrong, or are from another history.
    Diverged,
    /// They are from before the log, and the shard has taken no write.
    Adoptable,
    /// They are from before the log, and the shard has begun without them.
    Foreign,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Others {
    /// A whole replica is reachable, and this log can follow its log.
    HaveSource,
    /// A replica that may be better is not heard, or is about to become the source.
    Unsettled,
    /// No replica has had the shard.
    New,
    /// No replica is whole, and this datastore is the furthest. `loses`: it may lack acknowledged writes that no log can give it.
    Behind { loses: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Store,
    /// A Redis that may evict any key.
    Cache,
    Memcached,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Replay,
    Reload,
    Rebuild,
    /// The datastore begins the shard, and gets the whole log.
    Found,
    /// The other replicas are rebuilt from the datastore as it is.
    BecomeSource,
    /// The same, after it has deleted the shard's items, which may be outdated.
    Empty,
    Wait,
    AwaitImport,
    AwaitResolve,
}

pub fn decide(Facts { log, keys, others, kind, is_resolved }: Facts) -> Action {
    match (log, keys, others, kind) {
        (OwnLog::Fits, ..) => Action::Replay,
        (OwnLog::HasCheckpoint, ..) => Action::Reload,
        (_, Keys::Foreign, ..) => Action::AwaitImport,
        (_, Keys::Adoptable, ..) => Action::BecomeSource,
        (.., Others::Unsettled, _) => Action::Wait,
        (_, Keys::Logged | Keys::Unconfirmed, Others::HaveSource, _) => Action::Rebuild,
        (.., Others::New, _) => Action::Found,
        (.., Kind::Memcached) => Action::Empty,
        (.., Others::Behind { loses: false }, _) => Action::BecomeSource,
        (_, Keys::Ahead, _, Kind::Cache) | (.., Others::Behind { .. }, Kind::Cache) => Action::BecomeSource,
        _ if is_resolved => Action::BecomeSource,
        _ => Action::AwaitResolve,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> Vec<(Facts, Action)> {
        use Keys::{Adoptable, Ahead, Diverged, Foreign, Logged, Unconfirmed};
        let behind = [false, true].map(|loses| Others::Behind { loses });
        let mut all = Vec::new();
        for log in [OwnLog::Fits, OwnLog::HasCheckpoint, OwnLog::Useless] {
            for keys in [Logged, Unconfirmed, Ahead, Diverged, Adoptable, Foreign] {
                for others in [Others::HaveSource, Others::Unsettled, Others::New].into_iter().chain(behind) {
                    for kind in [Kind::Store, Kind::Cache, Kind::Memcached] {
                        all.extend([false, true].map(|is_resolved| Facts { log, keys, others, kind, is_resolved }));
                    }
                }
            }
        }
        all.into_iter().map(|facts| (facts, decide(facts))).collect()
    }

    #[test]
    fn a_usable_log_needs_no_other_replica_and_no_operator() {
        for (facts, action) in all() {
            assert_eq!(facts.log == OwnLog::Fits, action == Action::Replay, "{facts:?}");
            assert_eq!(facts.log == OwnLog::HasCheckpoint, action == Action::Reload, "{facts:?}");
        }
    }

    #[test]
    fn a_rebuild_has_a_source_and_discards_no_quorum_write_and_no_foreign_key() {
        for (facts, _) in all().into_iter().filter(|(_, action)| *action == Action::Rebuild) {
            assert!(facts.others == Others::HaveSource && matches!(facts.keys, Keys::Logged | Keys::Unconfirmed));
        }
    }

    #[test]
    fn only_an_operator_lets_a_store_go_on_without_acknowledged_writes_or_against_whole_replicas() {
        for (facts, action) in all().into_iter().filter(|(facts, _)| facts.kind == Kind::Store) {
            let is_risky = matches!(facts.others, Others::HaveSource | Others::Behind { loses: true });
            let goes_on = matches!(action, Action::Found | Action::BecomeSource) && facts.keys != Keys::Adoptable;
            assert!(action != Action::Empty && (facts.is_resolved || !(is_risky && goes_on)), "{facts:?}");
        }
    }

    #[test]
    fn an_operator_is_awaited_once_and_by_a_cache_only_for_another_history() {
        for (facts, _) in all().into_iter().filter(|(_, action)| *action == Action::AwaitResolve) {
            let has_diverged = (facts.kind, facts.keys) == (Kind::Cache, Keys::Diverged);
            assert!(!facts.is_resolved && (facts.kind == Kind::Store || has_diverged), "{facts:?}");
        }
    }
}
