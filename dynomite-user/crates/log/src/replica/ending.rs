//! Ends the log for good, when the cluster changes to plain replication. The replicas wait until all of them have all entries.
//! Whatever is left when they stop waiting becomes hints.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Connection, Replica};
use crate::context::Context;
use crate::effect::Kind;
use crate::message::Content;
use crate::position::{NodeId, Vector};

/// The writes that the log has not delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remainder {
    pub datastore: Left,
    /// The keys that each replica may lack, this one included. `None` stands for any key.
    pub missed: Vec<(NodeId, Option<BTreeSet<Bytes>>)>,
}

/// The state in which the log leaves this node's datastore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Left {
    /// The log has never written it.
    Untouched,
    /// It may lack any key.
    Partial,
    Whole,
}

impl Replica {
    /// Returns true if the datastore has all entries of this log, and nothing else is in progress.
    pub fn is_level(&self) -> bool {
        let is_current = self.applied == *self.store.logged() && self.doubts.len() == 0;
        let has_open_decision = self.election.proposed.iter().any(|entry| !entry.effects.is_empty());
        matches!(self.connection, Connection::Idle) && !has_open_decision && (is_current || !self.is_whole)
    }

    /// Returns true if this replica and the complete ones that it reaches have applied the same entries.
    pub fn has_entries_of_all(&self, cx: &Context) -> bool {
        let mut whole = cx.reachable().filter(|(_, report)| report.content == Content::Whole);
        !self.is_whole || whole.all(|(_, report)| report.applied == self.applied)
    }

    pub fn remainder(&self, cx: &Context) -> Remainder {
        let of_other = |id| {
            // A replica that is not complete sees to its own rebuild.
            let report = cx.peers.last_report(id).filter(|report| report.content == Content::Whole);
            let applied = report.map(|report| &report.applied);
            (id, self.keys_beyond(applied.unwrap_or(self.store.floor())))
        };
        let mut missed: Vec<_> = cx.others().map(|member| of_other(member.id)).collect();
        if self.is_whole {
            let doubts = self.doubts.iter().map(|(key, _)| key.clone());
            missed.push((cx.id, self.keys_beyond(&self.applied).map(|keys| keys.into_iter().chain(doubts).collect())));
        }
        let datastore = match self.lineage.copies {
            _ if self.is_whole && self.strangers.is_empty() => Left::Whole,
            _ if self.is_whole => Left::Partial,
            0 if !self.rebuild.has_source() => Left::Untouched,
            _ => Left::Partial,
        };
        Remainder { datastore, missed }
    }

    /// Returns the keys of the open decisions, and of the entries that the vector does not include.
    fn keys_beyond(&self, applied: &Vector) -> Option<BTreeSet<Bytes>> {
        let entries = self.store.beyond(applied).chain(&self.election.proposed);
        let effects = entries.flat_map(|entry| entry.effects()).filter(|effect| effect.head.kind != Kind::Message);
        let keys: Option<_> = effects.map(|effect| effect.has_key().then_some(effect.key)).collect();
        keys.filter(|_| applied.includes(self.store.floor()))
    }
}
