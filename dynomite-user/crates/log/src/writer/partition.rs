//! Creates, divides and forgets the shards of a writer, and opens their replicas.
//!
//! A shard is divided when the ring gives its tokens different owners, or when a message, a file or a marker names a part of it.
//! So all nodes arrive at the same shards, in any order of events. Only `shard_merge` makes one shard of several.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_ring::TokenSet;

use super::shard::Shard;
use super::{FileChange, Output, Writer};
use crate::model::call::Failure;
use crate::state::phase::Stage;
use crate::storage::record::Recovered;
use crate::transport::peers::REPORT_PERIOD;

/// A shard is divided between two batches. After this time the connection to a datastore that does not answer is closed.
const BATCH_PATIENCE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Partition {
    /// The shards do not follow the ring yet.
    pub is_due: bool,
    /// The replicas of this node have all tokens that it owns.
    pub has_own_tokens: bool,
    /// The files cannot be written.
    pub has_failed: bool,
    waits_since: Option<Moment>,
    shares_at: Moment,
}

impl Writer {
    /// Starts the replicas from the files of each shard. The output begins new files.
    pub fn open(&mut self, mut files: Vec<Recovered>) {
        files.retain(|one| !one.tokens().is_empty());
        files.sort_by_key(|one| one.tokens().size());
        self.versions.set_new(files.is_empty());
        files.iter().for_each(|one| self.versions.adopt(one.version));
        self.follow_version();
        files.iter().for_each(|one| self.on_accepted(one.accepted_micros));
        for one in &files {
            self.divide_by(one.tokens());
            self.cover(one.tokens());
        }
        self.set_all(|view| view.is_open = true);
        // A process may have ended while it divided a shard. The files of a part are newer than those of the whole.
        self.each(|shard| {
            let own = files.iter().find(|one| one.tokens().includes(shard.tokens()));
            own.into_iter().for_each(|own| shard.open(own.clone()));
        });
        self.collect_all();
        let divided = files.iter().map(|one| one.tokens().id()).filter(|id| !self.shards.contains_key(id));
        self.out.files.extend(divided.map(|id| (id, FileChange::DeleteAll)));
        (self.partition.is_due, self.partition.has_failed) = (true, false);
        self.repartition();
    }

    /// Returns true while this process has the files of the log.
    pub fn is_open(&self) -> bool {
        self.cx.is_open
    }

    /// Files could not be written. The replicas end as if the process had died, and the caller discards the rest of that output,
    /// apart from passing its answers here.
    pub fn on_disk_failed(&mut self, discarded: Output) {
        self.partition.has_failed = true;
        self.each(|shard| shard.router.on_disk_failed(&mut shard.cx));
        self.drop_replicas();
        let failed = discarded.answers.into_iter().map(|(caller, _)| (caller, Err(Failure::Unlogged)));
        self.out.answers.extend(failed);
    }

    pub(super) fn drop_replicas(&mut self) {
        self.set_all(|view| view.is_open = false);
        self.each(|shard| {
            (shard.cx.out.records, shard.cx.out.segment, shard.cx.out.sync) = Default::default();
            shard.drop_replica();
        });
        self.out.files.clear();
        self.out.checkpoint.clear();
        self.checkpoints = Default::default();
        self.partition.has_own_tokens = false;
    }

    /// Lets the shards follow the ring and the messages that wait for that, as far as no batch is in the way.
    pub(super) fn repartition(&mut self) {
        if std::mem::take(&mut self.partition.is_due) {
            self.follow_ring();
        }
        if self.links.has_deferred() {
            self.deliver_deferred();
        }
        let (now, waits) = (self.cx.now, self.partition.is_due || self.links.has_deferred());
        self.partition.waits_since = self.partition.waits_since.or(Some(now)).filter(|_| waits);
        self.out.closes_datastore |= self.partition.waits_since.is_some_and(|since| now.since(since) >= BATCH_PATIENCE);
        if self.partition.shares_at <= now {
            self.share();
        }
    }

    #[cold]
    fn follow_ring(&mut self) {
        let ring = self.cx.ring.clone();
        let cut = |shard: &Shard| Some((shard.tokens().id(), ring.cutting(shard.tokens())?));
        let next_cut = |writer: &Writer| writer.shards.values().filter(|shard| !is_busy(shard)).find_map(cut);
        while let Some((id, by)) = next_cut(self) {
            self.divide(id, by);
        }
        self.partition.is_due = self.shards.values().any(|shard| cut(shard).is_some());
        self.cover(&ring.own);
        self.each(|shard| {
            if cut(shard).is_none() {
                shard.set_ring(ring.clone());
            }
            if shard.cx.is_open && shard.replica.is_none() && ring.own.includes(shard.tokens()) {
                shard.open(Recovered::default());
            }
        });
        // The first file of a new replica must precede its next records.
        self.ids(|shard| shard.cx.out.segment.is_some()).into_iter().for_each(|id| self.collect(id));
        let owned = self.replicas().filter(|(_, cx)| cx.members.is_owner(cx.id));
        let owned = TokenSet::new(owned.flat_map(|(_, cx)| cx.tokens.ranges().iter().copied()));
        self.partition.has_own_tokens = owned.includes(&ring.own);
        self.share();
    }

    /// Divides the shards that have only some of these tokens. Returns false if a batch is in the way.
    pub(super) fn divide_by(&mut self, tokens: &TokenSet) -> bool {
        for id in self.ids(|shard| shard.tokens().is_cut_by(tokens) && !is_busy(shard)) {
            self.divide(id, tokens);
        }
        self.shards.values().all(|shard| !shard.tokens().is_cut_by(tokens))
    }

    pub(super) fn divide(&mut self, id: u64, by: &TokenSet) {
        self.collect(id);
        let Some(whole) = self.shards.remove(&id) else { return };
        self.calls.on_divided(&whole);
        let parts = whole.tokens().cut(by);
        let ids = parts.clone().map(|tokens| tokens.id());
        for (tokens, is_first) in parts.into_iter().zip([true, false]) {
            self.insert(whole.part(tokens, is_first));
        }
        self.share();
        ids.into_iter().for_each(|id| self.collect(id));
        self.out.files.extend(whole.replica.map(|_| (id, FileChange::DeleteAll)));
    }

    /// Creates shards for those of these tokens that have none.
    pub(super) fn cover(&mut self, tokens: &TokenSet) {
        let covered = TokenSet::new(self.shards.values().flat_map(|shard| shard.tokens().ranges().iter().copied()));
        let mut missing = vec![tokens.without(&covered)];
        while let Some(tokens) = missing.pop().filter(|tokens| !tokens.is_empty()) {
            match self.cx.ring.cutting(&tokens) {
                Some(by) => missing.extend(tokens.cut(by)),
                None => {
                    let mut shard = Shard::new(self.cx.for_shard(tokens));
                    shard.router.has_failed_disk = self.partition.has_failed;
                    self.links.ids().for_each(|id| shard.cx.view.peers.link(id, self.cx.now));
                    self.insert(shard);
                }
            }
        }
    }

    fn insert(&mut self, mut shard: Shard) {
        shard.require_review();
        self.links.learn(shard.tokens().clone());
        self.calls.forget_routes();
        self.shards.insert(shard.tokens().id(), shard);
    }

    /// Drops a replica that has deleted its keys, and a shard that no longer concerns this node. Replaces a log that has lost.
    pub(super) fn forget_if_done(&mut self, id: u64) {
        let Some(shard) = self.shards.get_mut(&id) else { return };
        if let Some(floor) = shard.replica.as_ref().and_then(|replica| replica.next_log(&shard.cx)) {
            tracing::warn!(
                "this node's log cannot merge with that of the other replicas, so it follows theirs from now on"
            );
            shard.replace_log(&floor);
            self.out.files.push((id, FileChange::DeleteAll));
            self.collect(id);
        } else if shard.replica.as_ref().is_some_and(|replica| matches!(replica.phase().stage(), Stage::Deleted)) {
            shard.drop_replica();
            shard.require_review();
            self.out.files.push((id, FileChange::DeleteAll));
            // The ring may have given it back meanwhile.
            self.partition.is_due = true;
        } else if shard.is_idle() {
            self.cx.counts.add(&shard.cx.counts);
            self.shards.remove(&id);
            self.calls.forget_routes();
        }
    }

    /// Tells the replicas what they have to share: the datastore, the size of the log, and the rate of copies.
    #[cold]
    pub(super) fn share(&mut self) {
        self.partition.shares_at = self.cx.now + REPORT_PERIOD;
        let (count, ring) = (self.replicas().count(), &self.cx.ring);
        let bytes: usize = self.replicas().map(|(replica, _)| replica.state().log.memory()).sum();
        // The first node of a new rack owns all tokens until the others appear, but it keeps those before its own ones.
        let order = |tokens: &TokenSet| (!ring.ends.iter().any(|end| tokens.contains(*end)), tokens.id());
        let first =
            self.replicas().filter(|(replica, _)| replica.phase().is_scanning()).map(|(_, cx)| order(&cx.tokens)).min();
        let copiers = self.replicas().filter(|(replica, _)| replica.repair().queue.wants_any()).count() as u32;
        let has_late_keys = self.replicas().any(|(replica, cx)| replica.state().has_late_keys(cx));
        let (limit, is_settled) = (self.cx.bytes_max, ring.has(self.cx.id) && !self.partition.is_due);
        for Shard { replica, cx, .. } in self.shards.values_mut() {
            let Some(replica) = replica else { continue };
            cx.view.is_alone = count == 1 && is_settled && cx.tokens.includes(&ring.own);
            cx.view.bytes_max = (limit / count).max(limit.saturating_sub(bytes - replica.state().log.memory()));
            cx.view.copiers = copiers;
            cx.view.has_late_keys = has_late_keys && count > 1;
            cx.view.may_scan = count == 1 || first == Some(order(&cx.tokens));
        }
    }
}

fn is_busy(shard: &Shard) -> bool {
    shard.replica.as_ref().is_some_and(|replica| replica.session().is_busy())
}
