//! The state of a writer, for operators.

use std::time::Duration;

use super::queue_conflicts::QueueConflicts;
use crate::datastore::redis::recorder::owners::ForeignKeys;
use crate::model::loss::Loss;
use crate::model::position::NodeId;
use crate::model::version::Version;

/// Totals since the start of the process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub batches: u64,
    /// The syncs that a replica has asked for, and the time that it has waited for them.
    pub syncs: u64,
    pub sync_micros: u64,
    pub entries_made: u64,
    pub entries_received: u64,
    /// Those of them that a replica had missed, and has asked for.
    pub entries_fetched: u64,
    /// Effects that came after a concurrent effect on their key.
    pub conflicts: u64,
    pub images_logged: u64,
    pub keys_copied: u64,
    /// Effects and images that the datastore has refused.
    pub effects_failed: u64,
    pub terms_won: u64,
    pub decisions_void: u64,
    pub calls_forwarded: u64,
    pub calls_failed: u64,
    /// How often the router has looked at a call without an event for it.
    pub calls_examined: u64,
    /// Entries that have left the memory at its limit, although a replica may lack them.
    pub entries_overflowed: u64,
    pub rebuilds: u64,
    pub checkpoints: u64,
    pub reloads: u64,
    /// How often another client has flushed the datastore.
    pub shortfalls: u64,
    /// How often a datastore has started with keys that the cluster had flushed.
    pub flushes_repeated: u64,
    /// Keys that were deleted because other nodes own them now.
    pub keys_deleted: u64,
    pub foreign_keys: ForeignKeys,
    /// Entries that were inserted into a stream before the position of a consumer group.
    pub skipped_entries: QueueConflicts,
    /// Removals from a list whose element a concurrent write had removed already.
    pub double_pops: QueueConflicts,
}

impl Counts {
    pub(crate) fn add(&mut self, other: &Counts) {
        self.batches += other.batches;
        self.syncs += other.syncs;
        self.sync_micros += other.sync_micros;
        self.entries_made += other.entries_made;
        self.entries_received += other.entries_received;
        self.entries_fetched += other.entries_fetched;
        self.conflicts += other.conflicts;
        self.images_logged += other.images_logged;
        self.keys_copied += other.keys_copied;
        self.effects_failed += other.effects_failed;
        self.terms_won += other.terms_won;
        self.decisions_void += other.decisions_void;
        self.calls_forwarded += other.calls_forwarded;
        self.calls_failed += other.calls_failed;
        self.calls_examined += other.calls_examined;
        self.entries_overflowed += other.entries_overflowed;
        self.rebuilds += other.rebuilds;
        self.checkpoints += other.checkpoints;
        self.reloads += other.reloads;
        self.shortfalls += other.shortfalls;
        self.flushes_repeated += other.flushes_repeated;
        self.keys_deleted += other.keys_deleted;
        self.foreign_keys.add(&other.foreign_keys);
        self.skipped_entries.add(&other.skipped_entries);
        self.double_pops.add(&other.double_pops);
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerLag {
    pub id: NodeId,
    pub is_reachable: bool,
    /// The peer's wall clock differs from this node's by at least so much.
    pub clock_difference: Duration,
    /// The entries of this node's log that the peer had not applied at its last report, and the age of the oldest one.
    pub entries: u64,
    pub age: Duration,
}

/// The data that a node's datastore is getting from other replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Inflow {
    /// The keys that the sources have in the shards under a rebuild; 0 if they report no counts. `None`: no rebuild has a source.
    pub rebuild_keys: Option<u64>,
    /// A replica is fetching or applying entries that it has missed.
    pub is_catching_up: bool,
    /// Another replica of the datacenter gets the data over the distance first.
    pub has_forerunner: bool,
    pub entries_applied: u64,
    /// The entries of all reachable logs that the datastore lacks.
    pub entries_missing: u64,
}

impl Inflow {
    fn add(&mut self, shard: Inflow) {
        if let Some(keys) = shard.rebuild_keys {
            self.rebuild_keys = Some(keys.saturating_add(self.rebuild_keys.unwrap_or(0)));
        }
        self.is_catching_up |= shard.is_catching_up;
        self.has_forerunner |= shard.has_forerunner;
        self.entries_applied += shard.entries_applied;
        self.entries_missing += shard.entries_missing;
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckpointStatus {
    /// The size of the checkpoint, if it has every shard of this node.
    pub bytes: Option<u64>,
    /// A complete replica waits for its first checkpoint.
    pub is_awaited: bool,
    pub is_reloading: bool,
    /// Why the last checkpoint or reload has failed.
    pub trouble: Option<String>,
}

/// The fault that keeps a node from serving every request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Impairment {
    pub cause: String,
    /// The words before the cause if the node stays ready, because no other one serves more.
    pub readiness: Option<&'static str>,
}

/// Why a node's datastore must not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    pub cause: String,
    /// The replicas still execute calls, because they only catch up.
    pub is_only_behind: bool,
}

impl Obstacle {
    /// Returns an obstacle with which the replicas execute no calls.
    pub fn new(cause: &str) -> Obstacle {
        Obstacle { cause: cause.to_owned(), is_only_behind: false }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub impairment: Option<Impairment>,
    /// `None`: this node's datastore may be read.
    pub obstacle: Option<Obstacle>,
    /// Why this node serves only reads. No other replica of the datacenter takes writes either.
    pub write_refusal: Option<String>,
    /// The shards that this node owns, and those that it still has although it no longer owns them.
    pub shards: usize,
    pub shards_held: usize,
    pub shards_led: usize,
    /// The leader of the first shard. `None`: a shard has no leader.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Without a leader: the replicas of this datacenter that an election needs and cannot reach.
    pub awaited: Vec<NodeId>,
    pub bytes: usize,
    /// How much of their room the keys of reduced entries take, in the fullest shard. 0: no entry is reduced.
    pub reduced_percent: u64,
    /// How much of their room in memory and on disk the entries take that another replica lacks, in the fullest shard.
    pub backlog_percent: u64,
    /// The files that a store keeps for another datacenter will fill their room in about this time.
    pub full_in: Option<Duration>,
    /// Another replica lacks entries that neither the memory nor the files have any more.
    pub has_overflowed: bool,
    /// The datastore gets all keys from another replica, or looks for one.
    pub is_rebuilding: bool,
    pub checkpoint: CheckpointStatus,
    /// The node keeps no checkpoint, and the datastore has RDB snapshots and no AOF.
    pub restarts_from_save: bool,
    /// `None`: the datastore takes no data now.
    pub inflow: Option<Inflow>,
    pub is_full: bool,
    /// A replica confirms writes that its disk lacks.
    pub is_relaxed: bool,
    pub has_slow_disk: bool,
    /// A majority of the replicas disagrees with this node's clock.
    pub has_wrong_clock: bool,
    /// The datastore has keys that are not from the log, and the writer leaves it alone.
    pub has_foreign_keys: bool,
    /// The writer has found `ONLY_FIRST_DATABASE`.
    pub has_only_first_database: bool,
    /// The replicas whose writes cannot be merged with this node's. An operator must say whose keys stay.
    pub diverged_from: Vec<NodeId>,
    /// No replica of a shard has all writes, and this node's datastore waits for an operator's order to go on.
    pub awaits_resolve: bool,
    /// The writes that no replica has any more, until an operator accepts that.
    pub loss: Loss,
    /// The entries that only this datastore has, and those that only those replicas have.
    pub diverged_entries: [u64; 2],
    /// Entries in the log that the datastore does not have yet.
    pub unapplied: u64,
    pub keys_in_doubt: usize,
    pub keys_refused: usize,
    /// The keys of a long outage that still wait for their copies.
    pub keys_stale: usize,
    pub peers: Vec<PeerLag>,
    /// The other replicas of a shard could elect no leader without this node.
    pub is_needed: bool,
    /// The node executes no calls, and other replicas have all its writes.
    pub is_drained: bool,
    /// The version that the cluster uses.
    pub version: Version,
    pub counts: Counts,
}

impl Status {
    pub const DIVERGED: &str =
        "the datastore has writes that cannot be merged with those of the other replicas: see `dynomite admin check`";
    pub(crate) const INCOMPLETE: &str = "no replica has all writes, and this node's datastore has the most: run `dynomite admin resolve` \
                                  on this node to go on without the others";
    /// The words with which operators see `write_refusal`.
    pub const READ_ONLY: &str = "ready only for reads, because";
    /// The cause of the obstacle at a node whose disk is full or broken.
    pub const DISK_FAILED: &str = "the log's file cannot be written";

    /// Adds the state of a shard that this node owns.
    pub(crate) fn add(&mut self, shard: Status) {
        self.leader = if self.shards == 0 { shard.leader } else { shard.leader.and(self.leader) };
        (self.shards, self.shards_led) = (self.shards + 1, self.shards_led + shard.shards_led);
        self.obstacle = self.obstacle.take().into_iter().chain(shard.obstacle).min_by_key(|one| one.is_only_behind);
        self.write_refusal = self.write_refusal.take().or(shard.write_refusal);
        self.term = self.term.max(shard.term);
        for (all, ids) in [(&mut self.awaited, shard.awaited), (&mut self.diverged_from, shard.diverged_from)] {
            all.extend(ids.into_iter().filter(|id| !all.contains(id)).collect::<Vec<_>>());
        }
        self.diverged_entries = [0, 1].map(|side| self.diverged_entries[side] + shard.diverged_entries[side]);
        self.reduced_percent = self.reduced_percent.max(shard.reduced_percent);
        self.backlog_percent = self.backlog_percent.max(shard.backlog_percent);
        self.full_in = self.full_in.into_iter().chain(shard.full_in).min();
        self.has_overflowed |= shard.has_overflowed;
        self.is_rebuilding |= shard.is_rebuilding;
        self.restarts_from_save |= shard.restarts_from_save;
        if let Some(inflow) = shard.inflow {
            self.inflow.get_or_insert_default().add(inflow);
        }
        self.is_full |= shard.is_full;
        self.is_relaxed |= shard.is_relaxed;
        self.has_slow_disk |= shard.has_slow_disk;
        self.has_wrong_clock |= shard.has_wrong_clock;
        self.has_foreign_keys |= shard.has_foreign_keys;
        self.loss = self.loss.joined(shard.loss);
        self.unapplied += shard.unapplied;
        self.keys_in_doubt += shard.keys_in_doubt;
        self.keys_refused += shard.keys_refused;
        self.keys_stale += shard.keys_stale;
        for lag in shard.peers {
            match self.peers.iter_mut().find(|one| one.id == lag.id) {
                Some(one) => (one.entries, one.age) = (one.entries + lag.entries, one.age.max(lag.age)),
                None => self.peers.push(lag),
            }
        }
    }
}
