//! The schedule of a seed: episodes of faults in quick succession, each followed by a recovery.
//!
//! No replica is being rebuilt at the start of an episode. In a narrow seed only one host loses state in it. A wide seed has the same
//! kind of schedule, with the clients of `workload` and with random features.

mod fault_model;
mod setup;
mod steps;

use std::collections::BTreeSet;

use dynomite_log::{Marker, Writer};
use dynomite_tests::resp::words;

use crate::cache;
use crate::clients::Clients;
use crate::datastore::OWN_DATABASE;
use crate::faults::{Fault, inject, lags, outvotes_clock};
use crate::features::{Feature, Features};
use crate::losses::{Losses, Lost};
use crate::progress::{Attempt, Timeline};
use crate::reports::Reports;
use crate::ring::Place;
use crate::verdict::Kind;
use crate::workload::Workload;
use crate::world::{HAND_OVER, World};
pub use setup::{Focus, play};

/// The seeds from this one on have racks of unequal nodes, and change the ring.
pub const FIRST_WITH_CHANGES: u64 = 1 << 32;
/// In seeds with this bit the clients use several databases.
pub const WITH_DATABASES: u64 = 1 << 40;
pub const WIDE: u64 = 1 << 41;
pub const WITH_MEMCACHED: u64 = 1 << 42;
/// In seeds with this bit the faults have their own generator, so a change in the number of messages leaves them the same.
/// The other seeds draw faults and delays from one generator.
pub const STABLE_FAULTS: u64 = 1 << 43;
/// In seeds with this bit the replicas can sync. In the others the log keeps its oldest version, as during an upgrade.
pub const WITH_SYNCS: u64 = 1 << 44;
/// Wide seeds with this bit stay inside the fault model.
pub const INSIDE_MODEL: u64 = 1 << 45;

/// After the faults all replicas must be ready within this time, and after the last write equal within that one.
const RECOVERY: u64 = 10_000;
const CONVERGENCE: u64 = 2000;
/// The world's datastores list four keys in a step of SCAN, and a step between datacenters takes up to 110 ms.
const RECOVERY_PER_KEY: u64 = 30;
/// Two sides find out within this time that their logs cannot merge.
const COMPARISON: u64 = 3000;
/// The operator looks so often at a cluster that does not recover.
const OPERATOR_PERIOD: u64 = 2000;
/// The last phase lasts until the requests that have reached the broken nodes have timed out, and new ones have followed.
const LAST_PHASE: u64 = 3400;

#[rustfmt::skip]
const LASTING_FAULTS: &[Fault] = &[
    Fault::Kill, Fault::Isolate, Fault::Pause, Fault::DatastoreDown, Fault::PauseDatastore, Fault::DatastoreRefuses, Fault::DiskFull,
];

/// A fault that a seed has had.
#[derive(Clone, Copy)]
pub struct Injected {
    pub at: u64,
    pub node: usize,
    pub fault: Fault,
}

pub struct Run {
    pub world: World,
    pub features: Features,
    pub clients: Option<Clients>,
    pub workload: Option<Workload>,
    pub cache: Option<cache::Clients>,
    pub timeline: Timeline,
    pub losses: Losses,
    pub reports: Reports,
    pub injected: Vec<Injected>,
    pub is_inside_model: bool,
    /// The datacenters and the racks in which such a seed has taken disks in this episode.
    racks_without_disk: BTreeSet<(u32, usize)>,
    /// The operator has had to choose a datastore.
    has_resolved: bool,
    evicting_rack: Option<usize>,
    /// Most faults wait for a write in progress.
    aims_at_calls: bool,
    /// For the choices that only wide seeds make. Narrow seeds depend on each number that they draw from the world.
    random: fastrand::Rng,
    /// The generator of `STABLE_FAULTS`.
    fault_random: Option<fastrand::Rng>,
}

/// The end of a seed before its final checks.
type Abort = (Kind, String);

impl World {
    /// Returns the wall clock of a node for the checks. A jump excuses nothing, so it is left out.
    pub fn clock(&self, at: usize) -> u64 {
        self.wall_millis(at).saturating_add_signed(-self.nodes[at].jump)
    }

    pub fn clocks(&self) -> impl Iterator<Item = u64> {
        (0..self.nodes.len()).map(|at| self.clock(at))
    }

    /// Returns true if this datastore has a marker that meets the condition.
    pub fn has_marker(&self, at: usize, is_meant: impl Fn(&Marker) -> bool) -> bool {
        let [markers, _] = dynomite_log::Settings::default().own_keys();
        let (mut datastore, question) = (self.nodes[at].datastore.clone(), words(&format!("HGETALL {markers}")));
        let (reply, _) = datastore.serve(&mut OWN_DATABASE.into(), &question, self.wall_millis(at));
        dynomite_log::Value::of(&reply).texts().into_iter().filter_map(Marker::decode).any(|marker| is_meant(&marker))
    }
}

impl Run {
    /// Call this before the choices of the schedule that follow a run of the world. With `STABLE_FAULTS` they then do not depend
    /// on how many numbers the delays have drawn.
    fn reseed(&mut self) {
        if let Some(faults) = &mut self.fault_random {
            self.world.random = faults.fork();
            self.random = faults.fork();
        }
    }

    fn play(&mut self, kinds: &[Fault]) -> Result<(), Abort> {
        self.reseed();
        for _ in 0..self.world.random.usize(1..4) {
            self.play_episode(kinds)?;
        }
        if self.features.has(Feature::BrokenMinority) {
            self.break_minority()?;
        }
        self.stop_clients();
        // A slow datastore still works on its last batch after the end of its fault, and no replica can shorten that.
        let is_done =
            |run: &Run| run.unanswered().is_empty() && !run.world.nodes.iter().any(|node| lags(node, run.world.now));
        if !self.await_recovery(is_done)? {
            return Err(
                self.stuck(&format!("the replicas do not become ready, or do not answer {:?}", self.unanswered()))
            );
        }
        self.run(CONVERGENCE - HAND_OVER)?;
        if self.world.rests_after(HAND_OVER) { Ok(()) } else { Err(self.stuck("the replicas do not come to rest")) }
    }

    /// Waits until the cluster has recovered. Returns the time before which all acknowledged writes have reached all replicas.
    fn begin_episode(&mut self) -> Result<u64, Abort> {
        // Both sides of an overflow stay ready until they have compared their logs, which still belongs to the last episode.
        if self.features.has(Feature::Overflow) {
            self.run_until(COMPARISON, |run| !run.world.has_old_backlog())?;
        }
        if !self.await_recovery(Run::has_replaced_disks)? {
            return Err(self.stuck("the replicas do not become ready"));
        }
        self.racks_without_disk.clear();
        self.timeline.on_settled();
        let began = self.world.now;
        self.run(600)?;
        let settled = self.world.now.saturating_sub(if self.features.has_delays() { 3000 } else { 300 });
        self.reports.collect(&self.world);
        self.losses.begin_episode(settled, began);
        Ok(settled)
    }

    /// Returns false if the replicas do not become ready in time, or the condition does not hold by then.
    fn await_recovery(&mut self, is_done: fn(&Run) -> bool) -> Result<bool, Abort> {
        let keys = self.workload.as_ref().map_or(0, |workload| workload.keys.len() as u64);
        for _ in 0..(RECOVERY + keys * RECOVERY_PER_KEY) / OPERATOR_PERIOD {
            if self.run_until(OPERATOR_PERIOD, |run| run.world.is_settled(false) && is_done(run))? {
                return Ok(true);
            }
            // A cache must recover without an operator, too.
            if self.cache.is_none() && !self.is_inside_model {
                self.act_as_operator()?;
            }
        }
        Ok(false)
    }

    /// Does what `admin check` asks for. The operator lets the furthest datastore of an incomplete shard go on, and rebuilds a node
    /// that has diverged, or whose keys count as foreign after the loss of both its log and its marker.
    fn act_as_operator(&mut self) -> Result<(), Abort> {
        for at in self.world.members() {
            let Some(status) = self.world.nodes[at].writer.as_ref().map(Writer::status) else { continue };
            let has_had = |fault| self.injected.iter().any(|one| one.fault == fault);
            let is_foreign =
                status.has_foreign_keys && has_had(Fault::FlushMarker) && self.losses.racks_of_episode() > 0;
            let is_incomplete = status.awaits_resolve;
            if !is_incomplete && !is_foreign && status.diverged_from.is_empty() {
                continue;
            }
            let has_cause = self.losses.has_any_since(0)
                || self.features.has(Feature::Overflow)
                || [Fault::FlushMarker, Fault::PowerFailure, Fault::ClockJump].into_iter().any(has_had);
            if !has_cause {
                return Err(self.stuck(&format!("node {at} needs an operator, although no host has lost anything")));
            }
            tracing::info!("{} ms: the operator decides for node {at}", self.world.now);
            self.has_resolved |= if is_incomplete { self.world.resolve(at) } else { self.world.rebuild(at) };
        }
        Ok(())
    }

    fn play_episode(&mut self, kinds: &[Fault]) -> Result<(), Abort> {
        let (settled, members) = (self.begin_episode()?, self.world.members());
        self.reseed();
        let mut lossy = vec![members[self.world.random.usize(..members.len())]];
        if self.features.has(Feature::SeveralLosses) {
            lossy.extend((0..self.random.usize(1..4)).map(|_| members[self.random.usize(..members.len())]));
        }
        for at in lossy.iter().filter(|_| self.features.has(Feature::Snapshots)) {
            if self.world.nodes[*at].place.snapshot.is_none() || self.random.bool() {
                self.world.nodes[*at].place.snapshot = Some(self.world.snapshot(*at));
            }
        }
        let pause = [40, 300, 1800][self.world.random.usize(..3)];
        let pause = if self.features.has(Feature::Overflow) { 1800 } else { pause };
        for _ in 0..self.world.random.usize(2..10) {
            self.reseed();
            let world = &mut self.world;
            let (fault, at) = (kinds[world.random.usize(..kinds.len())], world.random.usize(..world.nodes.len()));
            let members = world.members();
            let at = world.leader().filter(|_| world.random.bool()).unwrap_or(members[at % members.len()]);
            let is_anywhere = self.is_inside_model && !self.features.has(Feature::FixedKeys);
            let is_chosen = fault.loses_state() && (!is_anywhere || matches!(fault, Fault::Restore(_)));
            let at = if is_chosen { lossy[self.random.usize(..lossy.len())] } else { at };
            let fault = if self.is_inside_model { self.fault_inside_model(fault, at) } else { fault };
            if self.aims_at_calls && self.random.u8(..3) > 0 {
                self.await_call(at)?;
            }
            self.reseed();
            self.inject(fault, at, settled);
            self.reseed();
            let time = self.world.random.u64(1..pause);
            self.run(time)?;
        }
        self.recover(settled)
    }

    /// Runs until a node's memcached is in the middle of a write, which a random moment would rarely meet.
    fn await_call(&mut self, at: usize) -> Result<(), Abort> {
        let limit = self.world.now + 200;
        while self.world.now < limit && !self.world.has_pending_call(at) {
            self.run(1)?;
        }
        let time = self.random.u64(..3);
        self.run(time)
    }

    fn inject(&mut self, fault: Fault, at: usize, settled: u64) {
        if fault == Fault::KillAll && self.features.has(Feature::NoVolume) {
            return self.world.members().into_iter().for_each(|at| self.inject(Fault::Kill, at, settled));
        }
        if fault == Fault::Blackout {
            let (mut struck, is_local) = (self.world.members(), self.random.bool());
            let datacenter_of = |at: usize| self.world.nodes[at].place.datacenter;
            struck.retain(|one| !is_local || datacenter_of(*one) == datacenter_of(at));
            return struck.into_iter().for_each(|at| self.inject(Fault::PowerFailure, at, settled));
        }
        if fault == Fault::DatastoresRestart {
            for at in self.world.members() {
                let fault = if self.random.bool() { Fault::DatastoreEmptied } else { Fault::DatastoreRollback };
                self.inject(fault, at, settled);
            }
            return;
        }
        let world = &mut self.world;
        let Place { datacenter, rack, .. } = world.nodes[at].place;
        let has_one_rack =
            world.nodes.iter().all(|node| node.place.datacenter != datacenter || node.place.rack == rack);
        let loss = match fault {
            // The only replica of a datacenter takes its last writes with it.
            Fault::Leave if has_one_rack => Fault::Remove.loss(),
            Fault::Kill | Fault::Stop if world.nodes[at].loses_files => Fault::StopWithoutFiles.loss(),
            Fault::ClockJump if !outvotes_clock(world, at) => return,
            _ => fault.loss(),
        };
        if let Some(lost) = loss {
            let node = &world.nodes[at];
            let loses_tail = matches!(fault, Fault::PowerFailure | Fault::SyncFails);
            let keeps_decisions = loses_tail && !node.loses_files && node.files.are_durable();
            // A disk with a checkpoint makes the datastore again.
            let is_restart = matches!(fault, Fault::PowerFailure | Fault::DatastoreEmptied | Fault::DatastoreRollback);
            let data = lost.data && !(is_restart && !node.loses_files && node.has_checkpoint());
            if lost.log || data {
                self.losses.record(at, Lost { data, keeps_decisions, reloads: lost.data && !data, ..lost }, world);
            }
            self.timeline.on_loss(at);
            self.clients.iter_mut().filter(|_| lost.log).for_each(|clients| clients.excuse_since(settled, datacenter));
        }
        match fault {
            Fault::Leave if world.nodes[at].writer.is_some() && world.rack_of(at).len() > 1 => {
                self.losses.record_departure(rack);
            }
            Fault::LostConnection | Fault::ClockJump | Fault::DiskFull => self.timeline.strike(at),
            Fault::Start if world.nodes[at].jump != 0 => self.timeline.on_loss(at),
            Fault::FlushMarker if self.cache.is_none() => {
                (0..world.nodes.len()).for_each(|at| self.timeline.on_loss(at));
            }
            _ => {}
        }
        if fault.changes_ring() {
            self.timeline.on_ring_change(matches!(fault, Fault::Move | Fault::Leave | Fault::Remove));
        }
        self.injected.push(Injected { at: world.now, node: at, fault });
        inject(fault, at, world);
        if fault == Fault::FlushMarker && self.cache.is_none() {
            for at in world.members().into_iter().filter(|at| !world.has_marker(*at, |_| true)) {
                self.losses.record_lost_marker(world.nodes[at].place.rack);
            }
        }
        self.timeline.observe(world);
    }

    /// Ends all faults.
    fn recover(&mut self, settled: u64) -> Result<(), Abort> {
        self.world.cuts.clear();
        // A node that stops ends within two seconds.
        if !self.run_until(2000, |run| run.world.nodes.iter().all(|node| !node.is_stopping || node.writer.is_none()))? {
            let nodes = 0..self.world.nodes.len();
            let stopping: Vec<usize> = nodes.filter(|at| self.world.nodes[*at].is_stopping).collect();
            stopping.into_iter().for_each(|at| self.world.kill(at, true));
            self.timeline.observe(&self.world);
        }
        for at in 0..self.world.nodes.len() {
            if self.world.nodes[at].place.is_removed {
                self.timeline.on_ring_change(false);
                self.world.end_removal(at);
                self.losses.record_removal(at, Fault::RemoveRunning.loss().unwrap_or_default(), &self.world);
            }
            self.inject(Fault::Start, at, settled);
        }
        let resumes = self.world.nodes.iter().map(|node| node.paused_until.max(node.datastore_paused_until)).max();
        self.run(resumes.unwrap_or(0).saturating_sub(self.world.now) + 300)
    }

    /// Breaks a node in a minority of the racks of each datacenter, and perhaps one in a datacenter that has no such minority.
    fn break_minority(&mut self) -> Result<(), Abort> {
        let settled = self.begin_episode()?;
        self.run_until(RECOVERY, |run| !run.timeline.is_any_rebuilding())?;
        self.reseed();
        let (mut members, leader) = (self.world.members(), self.world.leader().filter(|_| self.random.bool()));
        self.random.shuffle(&mut members);
        members.sort_by_key(|at| Some(*at) != leader);
        let mut racks = members
            .iter()
            .map(|at| (*at, &self.world.nodes[*at].place))
            .map(|(at, place)| (place.datacenter, place.rack, at))
            .collect::<Vec<_>>();
        let mut seen = BTreeSet::new();
        racks.retain(|(_, rack, _)| seen.insert(*rack));
        for datacenter in 0..=racks.iter().map(|(datacenter, ..)| *datacenter).max().unwrap_or(0) {
            let own = || racks.iter().filter(|(one, ..)| *one == datacenter);
            for (.., at) in own().take(((own().count() - 1) / 2).max(usize::from(datacenter == racks[0].0))) {
                let fault = LASTING_FAULTS[self.random.usize(..LASTING_FAULTS.len())];
                self.inject(fault, *at, settled);
                match fault {
                    Fault::Pause => self.world.nodes[*at].paused_until = u64::MAX,
                    Fault::PauseDatastore => self.world.nodes[*at].datastore_paused_until = u64::MAX,
                    _ => {}
                }
            }
        }
        self.run(LAST_PHASE)?;
        // A request that only the end of the faults releases must have become a slow one by then.
        self.stop_clients();
        self.run_until(1400, |run| run.unanswered().is_empty())?;
        for node in &mut self.world.nodes {
            (node.paused_until, node.datastore_paused_until) = (0, 0);
        }
        self.recover(settled)
    }

    /// Returns true if a reply has succeeded in time, or the schedule explains why it has not.
    pub fn explains(&self, attempt: &Attempt, may_await_copy: bool) -> bool {
        self.timeline.explains(attempt, may_await_copy)
            || attempt.error.is_none() && attempt.ended - attempt.began <= self.transfer_time(attempt)
    }

    /// Returns how long one node's link takes to carry the values from the time of a request to all other racks.
    fn transfer_time(&self, attempt: &Attempt) -> u64 {
        let (Some(bandwidth), Some(workload)) = (self.world.nodes[attempt.node].bandwidth, &self.workload) else {
            return 0;
        };
        let requests = workload.keys.iter().flat_map(|key| &key.history);
        let overlapping = requests.filter(|one| one.began <= attempt.ended && one.began + 1000 >= attempt.began);
        let words = overlapping.flat_map(|request| request.commands.iter().flatten());
        let bytes: u64 = words.filter_map(|word| word.split_once('~')?.1.parse::<u64>().ok()).sum();
        let other_racks = self.world.nodes.iter().map(|node| node.place.rack).max().unwrap_or(0);
        1000 * bytes * other_racks as u64 / bandwidth
    }
}
