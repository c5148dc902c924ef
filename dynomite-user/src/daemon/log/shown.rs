//! The state of the log, for operators.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::lock;
use dynomite_base::stats::render::{Section, Sections};
use dynomite_log::{NodeId, Obstacle, PeerLag, Status, Version};
use dynomite_replication::Environment as _;
use dynomite_ring::{Node, Place};
use dynomite_state::Phase;
use dynomite_state::identity::address_of;

use super::snapshots::Snapshots;
use crate::admin::codes::{self, LogCode};
use crate::admin::progress;
use crate::daemon::cluster::Cluster;

pub struct ShownLog {
    pub cluster: Arc<Cluster>,
    pub status: Arc<Mutex<Status>>,
    pub nodes: Arc<Mutex<BTreeMap<NodeId, Node>>>,
    pub(super) snapshots: Arc<Snapshots>,
}

impl ShownLog {
    /// Returns the replicas that lack more than the entries on their way.
    pub fn behind(&self) -> Vec<(Place, PeerLag)> {
        let (mut peers, nodes) = (lock(&self.status).peers.clone(), lock(&self.nodes));
        let has_log = self.cluster.control.replication.mode.has_log();
        peers.retain(|peer| has_log && peer.entries > 0 && (!peer.is_reachable || peer.age >= Duration::from_secs(1)));
        peers.into_iter().filter_map(|peer| Some((Place::of(nodes.get(&peer.id)?), peer))).collect()
    }
}

fn code_of(status: &Status) -> LogCode {
    match &status.obstacle {
        Some(one) if one.cause == Status::DISK_FAILED => LogCode::DiskFailed,
        _ if status.awaits_resolve => LogCode::Incomplete,
        Some(one) if one.cause == Status::DIVERGED => LogCode::Diverged,
        Some(one) if one.is_only_behind => LogCode::Behind,
        Some(_) => LogCode::NotReady,
        None if status.write_refusal.is_some() => LogCode::ReadOnly,
        None => LogCode::Ready,
    }
}

impl Sections for ShownLog {
    fn sections(&self) -> Vec<Section> {
        let (mut status, nodes) = (lock(&self.status).clone(), lock(&self.nodes).clone());
        // A writer without shards names an obstacle, so it has not shown its status yet.
        if status.shards == 0 {
            status.obstacle.get_or_insert_with(|| Obstacle::new("the log is being opened"));
        }
        // The ring has this node at `dyn_listen`, which may be 0.0.0.0.
        let (own, advertised) =
            (address_of(self.cluster.shown().own()), self.cluster.control.members.verifier.profile().address);
        let name = |id: &NodeId| {
            let address = nodes.get(id).map_or_else(|| "?".to_owned(), address_of);
            dynomite_base::log::shown(if address == own { &advertised } else { &address })
        };
        let (mut section, mode) = (Section::new("log"), &self.cluster.control.replication.mode);
        let (code, state) = match mode.phase() {
            Phase::Plain if self.cluster.shown().has_one_copy() => return Vec::new(),
            Phase::Plain => match mode.objection() {
                Some(why) => (LogCode::Off, format!("off, because {why}")),
                None => (
                    LogCode::Offered,
                    "off, because the change has not begun; the first node of the first rack says why".to_owned(),
                ),
            },
            Phase::Entering => (LogCode::Entering, "the cluster changes to the log".to_owned()),
            Phase::Undecided => match mode.trouble() {
                Some(why) => (LogCode::CannotJoin, why),
                None => (LogCode::Undecided, "the node does not know yet whether the cluster has the log".to_owned()),
            },
            Phase::Log | Phase::Ending => {
                let rejecting =
                    nodes.iter().find(|(_, node)| self.cluster.status(node).is_some_and(|peer| peer.rejects()));
                let state = match (status.obstacle.clone().map(|one| one.cause), rejecting) {
                    (Some(why), Some((id, _))) => {
                        format!("{why}; {} runs and has no link: check peer_tls and peer_allow", name(id))
                    }
                    (Some(why), _) => why,
                    (None, _) => match &status.write_refusal {
                        Some(why) => format!("{} {why}", Status::READ_ONLY),
                        None => "ready".to_owned(),
                    },
                };
                (code_of(&status), state)
            }
        };
        section.text("state", "ready, or why the log is not used, or why the datastore serves no reads", state);
        section.text("state_code", "the code of the state", codes::name(code));
        section.rare();
        section.gauge("enabled", "1 while the node replicates by log", mode.has_log().into());
        if !mode.has_log() {
            return vec![section];
        }
        section.text(
            "leader",
            "the leader of this node's first shard in its datacenter, if all its shards have one",
            status.leader.iter().map(name).collect::<String>(),
        );
        let awaited: Vec<String> = status.awaited.iter().map(name).collect();
        section.text("awaited", "without a leader: the replicas that are not reached", awaited.join(", "));
        let diverged: Vec<String> = status.diverged_from.iter().map(name).collect();
        section.text(
            "diverged_from",
            "the replicas whose writes cannot be merged with this node's",
            diverged.join(", "),
        );
        section.gauge(
            "diverged",
            "1 until an operator has said whose keys stay: see admin check",
            (!diverged.is_empty() || status.awaits_resolve).into(),
        );
        section.gauge(
            "lost_entries",
            "entries whose writes no replica has, until admin accept-loss or a restore",
            status.loss.entries,
        );
        section.text(
            "lost_in",
            "conflicts, if all those writes have lost against others after a long outage",
            if status.loss.is_conflict { "conflicts" } else { "" }.to_owned(),
        );
        section.gauge(
            "lost_at_seconds",
            "when the last of those losses was found, in seconds since 1970",
            status.loss.micros / 1_000_000,
        );
        for (name, help, entries) in [
            ("diverged_own_entries", "entries that only this datastore has", status.diverged_entries[0]),
            ("diverged_other_entries", "entries that only the diverged replicas have", status.diverged_entries[1]),
        ] {
            section.gauge(name, help, entries);
        }
        section.gauge("ready", "1 while the datastore is complete and current", status.obstacle.is_none().into());
        section.gauge(
            "has_leader",
            "1 while each shard of this node has a leader in this datacenter",
            status.leader.is_some().into(),
        );
        section.gauge("version", "the version of the log that the cluster uses", status.version.number().into());
        section.gauge(
            "version_max",
            "the newest version of the log that this node reads",
            Version::NEWEST.number().into(),
        );
        let is_synced = status.shards > 0 && !status.is_relaxed;
        section.gauge("synced", "1 while this node confirms only the writes that its disk has", is_synced.into());
        section.gauge("disk_slow", "1 while a sync of the log takes over half a second", status.has_slow_disk.into());
        section.gauge("shards", "the shards that this node owns", status.shards as u64);
        section.gauge("shards_led", "the shards that this node leads", status.shards_led as u64);
        section.gauge(
            "shards_held",
            "shards that this node no longer owns, and has not deleted yet",
            status.shards_held as u64,
        );
        section.gauge(
            "saving",
            "1 until the keys of a start, a join, a move or a rebuild are in a checkpoint, or else in the datastore's own file",
            (status.checkpoint.is_awaited || self.snapshots.is_saving()).into(),
        );
        section.gauge(
            "checkpoint_bytes",
            "the size of the checkpoint from which the node can reload its datastore, or 0 without one",
            status.checkpoint.bytes.unwrap_or(0),
        );
        let trouble = status.checkpoint.trouble.clone();
        section.gauge("checkpoint_failed", "1 if the last checkpoint or reload has failed", trouble.is_some().into());
        section.text("checkpoint_trouble", "the cause of that failure", trouble.unwrap_or_default());
        section.gauge(
            "reloading",
            "1 while the datastore needs or gets the checkpoint",
            status.checkpoint.is_reloading.into(),
        );
        section.gauge("term", "the last term that this replica has granted", status.term);
        section.gauge("bytes", "the size of the entries that the log keeps", status.bytes as u64);
        section.gauge(
            "full",
            "1 while the log can make no more room, so that writes fail after the timeout",
            status.is_full.into(),
        );
        section.gauge(
            "backlog_percent",
            "how much of their room in memory and on disk the entries take that another replica lacks",
            status.backlog_percent,
        );
        section.gauge(
            "full_in_seconds",
            "when the files for another datacenter will fill half of the disk, so that writes fail; 0: it lacks no file",
            status.full_in.map_or(0, |time| time.as_secs().max(1)),
        );
        section.gauge(
            "overflowed",
            "1 while another replica lacks entries that the log has dropped, so that it must copy keys",
            status.has_overflowed.into(),
        );
        section.gauge(
            "rebuilding",
            "1 while the datastore gets all keys from another replica",
            status.is_rebuilding.into(),
        );
        section.gauge(
            "clock_wrong",
            "1 while this node's clock is over 5 seconds away from those of most replicas",
            status.has_wrong_clock.into(),
        );
        section.gauge(
            "reduced_percent",
            "how much of their memory the keys of a long outage take",
            status.reduced_percent,
        );
        progress::describe(lock(&self.cluster.news.meter).progress(), &mut section);
        section.gauge("unapplied_entries", "entries that the datastore does not have yet", status.unapplied);
        section.gauge("keys_in_doubt", "keys that wait for an image or a copy", status.keys_in_doubt as u64);
        section.gauge("keys_stale", "keys of a long outage that wait for their copies", status.keys_stale as u64);
        section.gauge("keys_refused", "keys whose value the datastore refuses", status.keys_refused as u64);
        let counts = &status.counts;
        let prefixes: Vec<String> = counts.foreign_keys.prefixes.iter().map(|prefix| format!("'{prefix}'")).collect();
        section.text(
            "foreign_script_prefixes",
            "values for hash_prefixes that cover foreign_script_keys",
            prefixes.join(", "),
        );
        section.text("skipped_entries_key", "a stream with skipped_entries", counts.skipped_entries.key.clone());
        section.text("double_pops_key", "a list with double_pops", counts.double_pops.key.clone());
        for (name, help, count) in [
            ("batches", "transactions on the datastore", counts.batches),
            ("syncs", "syncs of the log's files, unless the node is relaxed", counts.syncs),
            ("sync_micros", "the time of those syncs in microseconds", counts.sync_micros),
            ("entries_made", "entries of this replica", counts.entries_made),
            ("entries_received", "entries of other replicas, apart from proposed decisions", counts.entries_received),
            ("conflicts", "effects that were concurrent with another one on their key", counts.conflicts),
            ("skipped_entries", "stream entries that arrived behind a consumer group", counts.skipped_entries.count),
            ("double_pops", "popped list elements that a concurrent write had removed", counts.double_pops.count),
            ("images", "keys whose value this replica has logged to end a conflict", counts.images_logged),
            ("keys_copied", "keys that were copied from another replica", counts.keys_copied),
            ("effects_failed", "effects and copies that the datastore has refused", counts.effects_failed),
            ("terms_won", "elections that this replica has won", counts.terms_won),
            ("decisions_void", "decisions that were executed here and never committed", counts.decisions_void),
            ("calls_forwarded", "runs of requests that were sent to another node", counts.calls_forwarded),
            ("calls_failed", "runs of requests that got an error of the log", counts.calls_failed),
            (
                "entries_overflowed",
                "entries that left the memory before all replicas had them",
                counts.entries_overflowed,
            ),
            ("rebuilds", "rebuilds of the datastore that have begun", counts.rebuilds),
            ("checkpoints", "checkpoints that the node has taken", counts.checkpoints),
            ("reloads", "times that the datastore has got the checkpoint", counts.reloads),
            ("shortfalls", "times that another client has flushed the datastore", counts.shortfalls),
            (
                "flushes_repeated",
                "times that the datastore has started with flushed keys, which were deleted again",
                counts.flushes_repeated,
            ),
            ("keys_deleted", "keys that were deleted because other nodes own them", counts.keys_deleted),
            (
                "foreign_script_keys",
                "undeclared keys of other owners that scripts have used or were refused",
                counts.foreign_keys.count,
            ),
        ] {
            section.counter(name, help, count);
        }
        for peer in &status.peers {
            section.gauge("lag_entries", "entries of this log that the replica has not applied", peer.entries);
            section.labelled("peer", name(&peer.id));
        }
        for peer in &status.peers {
            section.gauge(
                "lag_seconds",
                "the age of the oldest entry that the replica has not applied",
                peer.age.as_secs(),
            );
            section.labelled("peer", name(&peer.id));
        }
        for peer in &status.peers {
            section.gauge(
                "clock_difference_seconds",
                "the least difference between this node's clock and that of the replica",
                peer.clock_difference.as_secs(),
            );
            section.labelled("peer", name(&peer.id));
        }
        vec![section]
    }
}
