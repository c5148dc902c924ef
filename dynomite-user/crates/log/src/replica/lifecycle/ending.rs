//! Ends a provisional log, when the cluster turns out to be plain. The replicas wait until all of them have all entries.
//! The writes that are still undelivered when they stop waiting become hints.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::model::effect::Effect;
use crate::model::entry::Entry;
use crate::model::position::NodeId;
use crate::replica::Replica;
use crate::storage::delivery::Delivered;
use crate::transport::view::View;

/// The writes that the log has not delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remainder {
    pub datastore: Left,
    /// Most replicas were not reached while the log ended, so they may have left the log long ago.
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
        let is_current = self.state.applied == *self.state.log.logged() && self.repair.queue.is_empty();
        let has_open_decision = self.state.election.proposed().iter().any(|entry| !entry.effects.is_empty());
        self.session.is_idle() && !has_open_decision && (is_current || !self.state.phase.is_whole())
    }

    pub fn remainder(&self, view: &View) -> Remainder {
        let own = self.report(view);
        let is_made_here = |entry: &Entry| own.has_made(entry);
        let of_other = |id| match self.delivery.of(id) {
            // It sees to its own rebuild.
            Delivered::NeedsRebuild => None,
            // A replica has the entries that it has made since its last report. A hint for them would undo its later writes.
            Delivered::Applied(applied) => {
                let report = view.peers.last_report(id);
                Some((
                    id,
                    self.state.log.keys_beyond(applied, |entry| report.is_none_or(|report| !report.has_made(entry))),
                ))
            }
            // The node that has made an entry knows best who has it.
            Delivered::Logged(logged) => Some((id, self.state.log.keys_beyond(logged, is_made_here))),
            Delivered::Unknown => Some((id, self.state.log.keys_beyond(self.state.log.floor(), is_made_here))),
        };
        let mut missed: Vec<_> = view.others().filter_map(|member| of_other(member.id)).collect();
        if self.state.phase.is_whole() {
            // The datastore has the decisions that this replica has proposed, and it is open whether they count.
            let open = self.state.election.proposed().iter().flat_map(|entry| entry.effects()).filter(Effect::has_key);
            let stale = self.repair.queue.stale().keys().map(Bytes::copy_from_slice);
            let dirty =
                self.repair.queue.iter().map(|(key, _)| key.clone()).chain(stale).chain(open.map(|effect| effect.key));
            let unapplied = self.state.log.keys_beyond(&self.state.applied, |entry| !is_made_here(entry));
            missed.push((view.id, unapplied.map(|keys| keys.into_iter().chain(dirty).collect())));
        }
        let datastore = match self.state.phase.is_whole() {
            true if !self.state.identity.has_strangers() => Left::Whole,
            false if self.state.identity.is_unused() && !self.state.phase.is_rebuilding() => Left::Untouched,
            _ => Left::Partial,
        };
        Remainder { datastore, is_cut_off: !view.reaches_majority(), missed }
    }
}
