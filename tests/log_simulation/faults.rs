//! The faults, and what each one does to the world.

use std::collections::BTreeSet;

use dynomite_log::memcached::POSITIONS;

use crate::datastore::{Datastore, OWN_DATABASE};
use crate::host::Restored;
use crate::losses::Lost;
use crate::ring::random_tokens;
use crate::world::{Node, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Fault {
    Isolate,
    Cut,
    OneWay,
    CutDatacenter,
    Reconnect,
    /// Two nodes are cut off just when all other links work again. Only the search for a planted bug uses it.
    Exchange,
    Pause,
    /// A pause in which the node's clock stands still, so that it does not notice it.
    Suspend,
    PauseDatastore,
    Skew,
    /// The clock is minutes or a year ahead or behind, until `Start`.
    ClockJump,
    Kill,
    /// All nodes are killed together.
    KillAll,
    Stop,
    Start,
    DatastoreDown,
    DatastoreRefuses,
    LostConnection,
    DiskFull,
    /// The datastore takes milliseconds for each command.
    SlowDatastore,
    /// A sync takes up to a second and a half, until `Start`.
    SlowDisk,
    /// A sync returns an error, and the kernel may drop what the disk lacks.
    SyncFails,
    /// Another client flushes the database of the marker, in one datastore or in all. memcached evicts the markers.
    FlushMarker,
    Join,
    /// A node joins in every rack at once, all with the same tokens.
    JoinEverywhere,
    Move,
    /// A node stops in order, and loses its files.
    StopWithoutFiles,
    DatastoreRollback,
    DatastoreEmptied,
    PowerFailure,
    /// All hosts lose their power together, or those of one datacenter.
    Blackout,
    /// All datastores restart together, each one empty or from an older file.
    DatastoresRestart,
    DiskLost,
    /// A node comes back without its disk just when the leader is cut off, and all other links work again.
    Amnesia,
    Leave,
    /// A node dies, and is removed from the ring.
    Remove,
    /// A node is cut off, and removed from the ring while it runs.
    RemoveRunning,
    /// The host gets back an earlier state. A node that restarts for it may be cut off.
    #[value(skip)]
    Restore(Restored),
    /// Another client flushes the keys of a datastore, and leaves its marker unless that is an item of memcached.
    FlushKeys,
}

#[rustfmt::skip]
pub const FAULTS: &[Fault] = &[
    Fault::Isolate, Fault::Cut, Fault::OneWay, Fault::CutDatacenter, Fault::Reconnect, Fault::Pause, Fault::Suspend,
    Fault::PauseDatastore, Fault::Skew, Fault::Kill, Fault::Stop, Fault::DatastoreDown, Fault::DatastoreRefuses, Fault::LostConnection, Fault::DiskFull,
    Fault::StopWithoutFiles, Fault::DatastoreRollback, Fault::DatastoreEmptied, Fault::PowerFailure,
    Fault::DiskLost, Fault::Amnesia,
];

pub const CHANGES: &[Fault] =
    &[Fault::Join, Fault::Join, Fault::JoinEverywhere, Fault::Move, Fault::Move, Fault::Leave, Fault::Remove];

/// A datastore lags if it takes so many microseconds for a command.
const LAGGING: u64 = 1000;
/// A disk is slow if a sync takes so many milliseconds.
pub const SLOW_SYNC: u64 = 100;
pub const YEAR: i64 = 365 * 86_400_000;
/// After the end of that fault it still works so many milliseconds on its last batch, which could otherwise take minutes.
const BACKLOG_MAX: u64 = 2500;

impl Fault {
    /// Returns true if the fault strikes only the hosts that an episode has chosen for a loss.
    pub fn loses_state(self) -> bool {
        self.loss().is_some() || self == Fault::Leave
    }

    /// Returns what the host may lose. `None`: nothing.
    pub fn loss(self) -> Option<Lost> {
        let (log, data) = match self {
            Fault::StopWithoutFiles | Fault::Restore(Restored::Files) | Fault::SyncFails => (true, false),
            Fault::DatastoreRollback | Fault::DatastoreEmptied | Fault::FlushKeys => (false, true),
            Fault::Restore(part) => (part == Restored::Host, true),
            Fault::PowerFailure | Fault::DiskLost | Fault::Amnesia | Fault::Remove | Fault::RemoveRunning => {
                (true, true)
            }
            _ => return None,
        };
        Some(Lost { log, data, ..Lost::default() })
    }

    pub fn changes_ring(self) -> bool {
        CHANGES.contains(&self) || self == Fault::RemoveRunning
    }
}

/// Returns true if a node's datastore is so slow that requests can time out, or is still busy with a batch from that time.
pub fn lags(node: &Node, now: u64) -> bool {
    node.slowness.micros_per_command >= LAGGING || node.is_datastore_busy(now + 500)
}

/// Returns true if a node would notice a jump of its clock, and another one of its datacenter could take its calls.
pub fn outvotes_clock(world: &World, at: usize) -> bool {
    // A shard has one replica in each rack, however many nodes that rack has.
    let members = world.nodes.iter().filter(|node| !node.place.is_removed);
    let racks: BTreeSet<(u32, usize)> = members.map(|node| (node.place.datacenter, node.place.rack)).collect();
    let near = racks.iter().filter(|(datacenter, _)| *datacenter == world.nodes[at].place.datacenter);
    let has_others = racks.len() > 2 && near.count() > 1;
    // The replicas compare their clocks by their reports, so each one must have run for a while.
    let is_compared = |node: &Node| node.jump == 0 && node.started_at + 2000 < world.now;
    has_others && world.is_settled(false) && world.nodes.iter().all(is_compared)
}

pub fn inject(fault: Fault, at: usize, world: &mut World) {
    tracing::info!("{} ms: {fault:?} at node {at}", world.now);
    let (count, until) = (world.nodes.len(), world.now + world.random.u64(50..2500));
    let other = (at + world.random.usize(1..count)) % count;
    match fault {
        Fault::Isolate => world.cuts.extend((0..count).flat_map(|other| [(at, other), (other, at)])),
        Fault::Cut => world.cuts.extend([(at, other), (other, at)]),
        Fault::OneWay => world.cuts.extend([(at, other)]),
        Fault::CutDatacenter => {
            let is_inside = |node: usize| world.nodes[node].place.datacenter == world.nodes[at].place.datacenter;
            let pairs = (0..count).flat_map(|one| (0..count).map(move |other| (one, other)));
            world.cuts.extend(pairs.filter(|(one, other)| is_inside(*one) != is_inside(*other)));
        }
        Fault::Reconnect => world.cuts.clear(),
        Fault::Exchange => {
            world.cuts.clear();
            [at, other].into_iter().for_each(|at| inject(Fault::Isolate, at, world));
        }
        Fault::Pause | Fault::Suspend => {
            // The node may wake in the middle of the election that replaces it, or without hearing of that.
            let until = if world.random.bool() { world.now + world.random.u64(950..1150) } else { until };
            if fault == Fault::Suspend && world.random.u8(..3) == 0 {
                inject(Fault::Isolate, at, world);
            }
            let node = &mut world.nodes[at];
            let added = until.saturating_sub(node.paused_until.max(world.now));
            node.suspended += if fault == Fault::Suspend { added } else { 0 };
            node.paused_until = node.paused_until.max(until);
        }
        Fault::PauseDatastore => world.nodes[at].datastore_paused_until = until,
        Fault::Skew => world.nodes[at].skew += world.random.i64(0..400),
        Fault::ClockJump => world.nodes[at].jump = [-YEAR, -90_000, 90_000, YEAR][world.random.usize(..4)],
        Fault::Kill => world.kill(at, true),
        Fault::KillAll => (0..count).for_each(|at| world.kill(at, true)),
        Fault::Stop => world.nodes[at].is_stopping = true,
        Fault::StopWithoutFiles => (world.nodes[at].is_stopping, world.nodes[at].forgets) = (true, true),
        Fault::Start => {
            let node = &mut world.nodes[at];
            (node.is_datastore_up, node.datastore.is_refusing, node.is_disk_full) = (true, false, false);
            node.slowness.micros_per_command %= LAGGING;
            node.sync_millis %= SLOW_SYNC;
            node.files.end_syncs_by(world.now + node.sync_millis);
            node.jump = 0;
            node.end_backlog_by(world.now + BACKLOG_MAX);
            world.start(at);
        }
        Fault::DatastoreDown | Fault::LostConnection => {
            world.nodes[at].is_datastore_up &= fault == Fault::LostConnection;
            world.disconnect(at);
        }
        Fault::DatastoreRefuses => world.nodes[at].datastore.is_refusing = true,
        Fault::Amnesia => {
            let leader = world.leader().unwrap_or(other);
            [(Fault::DiskLost, at), (Fault::Start, at), (Fault::Reconnect, at), (Fault::Isolate, leader)]
                .into_iter()
                .for_each(|(fault, at)| inject(fault, at, world));
        }
        Fault::DiskFull => world.nodes[at].is_disk_full = true,
        Fault::SlowDatastore => world.nodes[at].slowness.micros_per_command += LAGGING * world.random.u64(1..40),
        Fault::SlowDisk => {
            let node = &mut world.nodes[at];
            node.sync_millis = node.sync_millis % SLOW_SYNC + SLOW_SYNC * world.random.u64(1..15);
        }
        Fault::SyncFails => world.fail_sync(at),
        Fault::Blackout => world.members().into_iter().for_each(|at| inject(Fault::PowerFailure, at, world)),
        Fault::DatastoresRestart => {
            world.members().into_iter().for_each(|at| inject(Fault::DatastoreEmptied, at, world));
        }
        Fault::FlushMarker => {
            let nodes = if world.random.bool() { at..at + 1 } else { 0..count };
            nodes.for_each(|at| match &mut world.nodes[at].memcached {
                Some(memcached) => _ = memcached.evict(POSITIONS),
                None => world.flush_datastore(at, Some(OWN_DATABASE)),
            });
        }
        Fault::FlushKeys if world.nodes[at].memcached.is_some() => _ = world.memcached(at).flush(),
        Fault::FlushKeys => (0..OWN_DATABASE).for_each(|database| world.flush_datastore(at, Some(database))),
        Fault::Restore(part) => {
            let snapshot = world.nodes[at].place.snapshot.clone().expect("each episode takes snapshots");
            world.restore(at, &snapshot, part);
            if part != Restored::Datastore && world.random.bool() {
                [Fault::Isolate, Fault::Start].into_iter().for_each(|fault| inject(fault, at, world));
            }
        }
        Fault::Join | Fault::JoinEverywhere | Fault::Move => {
            let tokens = random_tokens(&mut world.random);
            match fault {
                Fault::Join => world.join(at, tokens),
                Fault::Move => world.begin_to_move(at, tokens),
                _ => (0..count).for_each(|beside| world.join(beside, tokens.clone())),
            }
        }
        Fault::Leave => world.nodes[at].place.leaves = world.nodes[at].writer.is_some(),
        Fault::Remove => world.remove(at),
        Fault::RemoveRunning => {
            inject(Fault::Isolate, at, world);
            world.remove_running(at);
        }
        Fault::DatastoreRollback | Fault::DatastoreEmptied | Fault::PowerFailure | Fault::DiskLost => {
            if matches!(fault, Fault::PowerFailure | Fault::DiskLost) {
                world.kill(at, false);
                if fault == Fault::PowerFailure { world.tear_files(at) } else { world.lose_files(at, false) }
            }
            world.disconnect(at);
            // The datastore may be on another host.
            let is_kept = matches!(fault, Fault::PowerFailure | Fault::DiskLost) && world.random.u8(..3) == 0;
            let node = &mut world.nodes[at];
            node.memcached.iter_mut().filter(|_| !is_kept).for_each(|memcached| memcached.restart(&mut world.random));
            // Beside checkpoints a datastore needs no persistence.
            let has_file = fault == Fault::DatastoreRollback
                || fault == Fault::PowerFailure && !(node.takes_checkpoints && world.random.bool());
            match node.saves.pop_back().filter(|_| has_file) {
                _ if is_kept => {}
                Some(saved) => node.datastore = saved,
                None => node.datastore = Datastore::new(world.random.u64(..)),
            }
            node.saves = [node.datastore.clone()].into();
        }
    }
}
