//! Ends the log, when the cluster changes to plain replication. The replicas wait until all of them have all entries.
//! Whatever is left when they stop waiting becomes hints.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Connection, Replica};
use crate::context::Context;
use crate::effect::{Effect, Kind};
use crate::entry::Entry;
use crate::message::Content;
use crate::position::{NodeId, Vector};
use crate::record::Record;

/// The writes that the log has not delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remainder {
    pub datastore: Left,
    /// Most replicas are not reached, so they may have left the log long ago.
    pub is_cut_off: bool,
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

    /// Remembers how far another replica is, by its last report.
    pub(super) fn note_delivered(&mut self, id: NodeId, cx: &mut Context) {
        let Some(report) = cx.peers.last_report(id).filter(|report| report.content != Content::Unknown) else { return };
        self.strangers.retain(|stranger| *stranger != id);
        self.applied_at.insert(id, report.applied.clone());
        let logged = (report.content == Content::Whole).then(|| report.logged.clone());
        if self.delivered.insert(id, logged.clone()).as_ref() != Some(&logged) {
            cx.record(&Record::Delivered(id, logged));
        }
    }

    pub fn remainder(&self, cx: &Context) -> Remainder {
        let (store, own) = (&self.store, self.election.origin);
        let is_made_by =
            |entry: &Entry, origin| entry.origin == origin || entry.term().is_some_and(|term| term.1 == origin);
        let is_made_here = |entry: &Entry| is_made_by(entry, own);
        let of_other = |id| match (self.delivered.get(&id), self.applied_at.get(&id)) {
            // It sees to its own rebuild.
            (Some(None), _) => None,
            // A replica has the entries that it has made since its last report. A hint for them would undo its later writes.
            (_, Some(applied)) => {
                let origin = cx.peers.last_report(id).map(|report| report.origin);
                Some((id, self.keys_beyond(applied, |entry| origin.is_none_or(|origin| !is_made_by(entry, origin)))))
            }
            // The files may be old. The node that has made an entry knows best who has it.
            (logged, None) => {
                let logged = logged.and_then(Option::as_ref).unwrap_or(store.floor());
                Some((id, self.keys_beyond(logged, is_made_here)))
            }
        };
        let mut missed: Vec<_> = cx.others().filter_map(|member| of_other(member.id)).collect();
        if self.is_whole {
            // The datastore has the decisions that this replica has proposed, and it is open whether they count.
            let open = self.election.proposed.iter().flat_map(|entry| entry.effects()).filter(Effect::has_key);
            let doubts = self.doubts.iter().map(|(key, _)| key.clone()).chain(open.map(|effect| effect.key));
            let unapplied = self.keys_beyond(&self.applied, |entry| !is_made_here(entry));
            missed.push((cx.id, unapplied.map(|keys| keys.into_iter().chain(doubts).collect())));
        }
        let datastore = match self.lineage.copies {
            _ if self.is_whole && self.strangers.is_empty() => Left::Whole,
            0 if !self.is_whole && !self.rebuild.has_source() => Left::Untouched,
            _ => Left::Partial,
        };
        let is_cut_off = 2 * (cx.reachable().count() + 1) <= cx.members.replicas().count();
        Remainder { datastore, is_cut_off, missed }
    }

    /// Returns the keys of the selected entries that the vector does not include.
    fn keys_beyond(&self, vector: &Vector, selects: impl Fn(&Entry) -> bool) -> Option<BTreeSet<Bytes>> {
        let effects = self.store.beyond(vector).filter(|entry| selects(entry)).flat_map(|entry| entry.effects());
        let effects = effects.filter(|effect| effect.head.kind != Kind::Message);
        let keys: Option<_> = effects.map(|effect| effect.has_key().then_some(effect.key)).collect();
        keys.filter(|_| vector.includes(self.store.floor()))
    }
}
