//! Stops a writer, gives it another place in the ring, and gives up the log.
//!
//! Any node may begin to give up the log, and its linked nodes follow. Each node closes its fence, and stores the plain
//! writes of faster nodes. A writer ends when the workers of all linked nodes are idle and the replicas have applied
//! the same entries, or after two seconds. So entries precede plain writes, and a change of the ring takes effect only
//! afterwards.

use dynomite_ring::TokenSet;

use super::shard::Shard;
use super::{Output, Writer};
use crate::model::position::{NodeId, Vector};
use crate::replica::{Left, Remainder, Replica};
use crate::transport::message::Ending;
use crate::transport::peers::Peers;

/// The progress of a writer that gives up the log.
#[derive(Clone, Copy, Default)]
pub(super) struct End {
    /// The workers make no more calls.
    is_idle: bool,
    /// Most replicas of each shard have had the log at some time since this end began. Their links close as they finish.
    has_reached_majority: bool,
}

impl Writer {
    /// Takes no more calls, and hands over the lead. `stops`: the replicas end afterwards.
    pub fn begin_to_close(&mut self, stops: bool) {
        self.set_all(|view| (view.is_closing, view.is_willing, view.seals) = (true, false, stops));
        if !stops {
            self.each(|shard| shard.router.recall_waits(&mut shard.cx));
        }
    }

    /// Returns true if closing the links would fail no call and leave no entry behind.
    pub fn may_close(&self) -> bool {
        self.shards.values().all(|shard| shard.router.is_quiet())
            && self.replicas().all(|(replica, cx)| {
                if cx.seals { replica.session().is_sealed(replica.phase().stop()) } else { replica.may_stop(cx) }
            })
    }

    /// Returns true if other replicas have every write of this node.
    pub(super) fn is_drained(&self) -> bool {
        self.replicas().all(|(replica, cx)| replica.is_drained(cx))
    }

    /// Tells the other nodes that the links end. The caller then performs the output, closes all links, and calls `take_place`.
    pub fn say_goodbye(&mut self) {
        self.each(|Shard { router, cx, .. }| router.say_goodbye(cx));
    }

    /// Ends the replicas in order, and says goodbye.
    pub fn close(&mut self, is_synced: bool) {
        self.say_goodbye();
        self.each(|Shard { replica, cx, .. }| replica.iter_mut().for_each(|replica| replica.close(is_synced, cx)));
        self.collect_all();
        let files = std::mem::take(&mut self.out.files);
        self.drop_replicas();
        self.out.files = files;
    }

    /// Goes on as another node, when no link is left. Without an id the writer passes every call on, also to a process that has
    /// taken this one's place.
    pub fn take_place(&mut self, id: Option<NodeId>) {
        let id = id.unwrap_or_else(|| NodeId(self.cx.random.u64(..)));
        self.set_all(|view| (view.id, view.peers, view.is_closing) = (id, Peers::default(), false));
        self.each(|shard| shard.replica.iter_mut().for_each(Replica::on_moved));
        self.each(|shard| shard.router.forget_repetitions());
        self.partition.is_due = true;
    }

    /// Returns a node that has begun to give up the log.
    pub fn ending_peer(&self) -> Option<NodeId> {
        self.links.endings().find(|(_, ending)| *ending != Ending::No).map(|(id, _)| id)
    }

    /// Begins to give up the log, or goes on with that. `is_idle`: the workers make no more calls.
    pub fn prepare_to_end(&mut self, is_idle: bool) {
        let reaches_majority = self.read_replicas().all(|(_, cx)| cx.reaches_majority());
        let end = self.ends.get_or_insert_default();
        end.is_idle = is_idle;
        end.has_reached_majority |= reaches_majority && self.cx.is_open;
        self.each(|shard| shard.router.end_waits(&mut shard.cx));
    }

    pub(super) fn ending(&self) -> Ending {
        let has_calls = || self.shards.values().any(|shard| !shard.router.is_empty());
        match self.ends {
            None => Ending::No,
            Some(end) if end.is_idle && !has_calls() && self.replicas().all(|(replica, _)| replica.is_level()) => {
                Ending::Level
            }
            Some(_) => Ending::Begun,
        }
    }

    /// Returns true if no linked node makes further entries, and all complete replicas among them have the same ones.
    pub fn may_end(&self) -> bool {
        self.ending() == Ending::Level
            && self.links.endings().all(|(_, ending)| ending == Ending::Level)
            && self.replicas().all(|(replica, cx)| replica.state().has_entries_of_all(cx))
    }

    /// Gives up the log. Returns the last output, and the writes that replicas may lack unless this process had no replica.
    pub fn end(&mut self) -> (Output, Option<Remainder>) {
        self.shards.values_mut().for_each(Shard::send_reports);
        self.tell_ending();
        // A call that is divided anew reaches other shards.
        self.collect_all();
        while self.shards.values().any(|shard| !shard.router.is_empty()) {
            self.each(|shard| shard.router.fail_all(&mut shard.cx));
            self.collect_all();
        }
        let remainder = self.cx.is_open.then(|| self.remainder());
        (self.take_output(), remainder)
    }

    /// Returns the `Settings::parents` of the next log.
    pub fn histories(&self) -> Vec<(TokenSet, Vector)> {
        self.replicas().filter_map(|(replica, cx)| Some((cx.tokens.clone(), replica.state().history()?))).collect()
    }

    fn remainder(&self) -> Remainder {
        let read: Vec<Remainder> = self.read_replicas().map(|(replica, cx)| replica.remainder(cx)).collect();
        let are_all = |left| read.iter().all(|one| one.datastore == left);
        let datastore = match (are_all(Left::Untouched), are_all(Left::Whole) && self.partition.has_own_tokens) {
            (true, _) => Left::Untouched,
            (_, true) => Left::Whole,
            _ => Left::Partial,
        };
        let missed = self.replicas().flat_map(|(replica, cx)| {
            replica.remainder(cx).missed.into_iter().filter(|(id, _)| cx.members.is_owner(*id) || !cx.ring.has(*id))
        });
        let has_reached_majority = self.ends.is_some_and(|end| end.has_reached_majority);
        let is_cut_off = !has_reached_majority && read.iter().any(|one| one.is_cut_off);
        Remainder { datastore, is_cut_off, missed: missed.collect() }
    }
}
