//! Progress: every error reply, and every slow reply, needs a cause in the schedule of faults.
//!
//! The causes follow from guarantee 4 of `docs/consistency.md` and from "Failures" in `docs/log.md`. They are read from the hosts and
//! the network, and a writer only says whether it leads.
//! The *scope* of a request is its datacenter, or all of them at `dc_each_safe_quorum`. A read or
//! a simple write at `dc_one` has only its own rack as the scope while that rack has no fault.
//!
//! | cause | explains the requests that are in progress |
//! |---|---|
//! | a node of the scope is killed | then, or in the next 0.5 s |
//! | a node of the scope stops, is paused, or loses a link, its datastore, its disk or its state | then, or in the next 2 s |
//! | a link of the scope is dead, and a fault elsewhere may take away its relay | the same |
//! | the client's node stops or is paused | meanwhile, or in the next second |
//! | a datastore or a disk of the scope lags; at a quorum level only that of a leader, or of the client's rack | the same |
//! | a datastore of the scope hangs with a client's script, whose time limit may not be over | the same |
//! | the client's node reaches no sound replica, or at a quorum level no sound majority | the same |
//! | more than one link of the scope is dead, or one while a node is broken | the same |
//! | the ring changes while a node of the scope is broken, or changes twice | the same |
//! | at a quorum level of two racks, a node has moved or left, and the other one has not heard of that | the same |
//! | a node is broken, and the key may have expired before its extension | the same |
//! | a limited link needs as long for the values of that time | then, unless they fail |
//! | the logs are small, the cluster has not begun to reduce them, and the client's node reaches no majority of all nodes | the same |
//! | the logs are small, the cluster has not begun to reduce them, and a fault begins anywhere | then, or in the next 2 s, unless they fail |
//!
//! A node that has lost state is sound again when the cluster has had no fault for a while. If several nodes have lost state, one
//! of their datastores may have writes that no log has, and then all other replicas are rebuilt from it. A change of the ring ends
//! when all nodes are ready.

use std::collections::{BTreeMap, BTreeSet};

use crate::faults::{SLOW_SYNC, lags};
use crate::model::Level;
use crate::world::{Node, World};

/// A killed leader is replaced within the first time, and a silent one within the second.
const KILL_NOTICED: u64 = 500;
const SILENCE_NOTICED: u64 = 2000;
/// The links, a leader and the copies of a few keys are back so long after a fault.
const RETURN: u64 = 1000;
/// One replica is rebuilt within the first time. Several ones compare their histories and elect a leader, too.
const REBUILD: u64 = 2000;
const REBUILDS: u64 = 5000;
/// A request waits for up to a second for a leader, and then still has to be executed.
const SLOW: u64 = 1300;
/// The time limit of a script at `dc_each_safe_quorum`, which is the longest one.
const SCRIPT: u64 = 8000;

/// A request that has got its reply.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub node: usize,
    pub level: Level,
    pub needs_leader: bool,
    pub began: u64,
    pub ended: u64,
    pub error: Option<String>,
    /// The number of its key in the workload.
    pub key: Option<usize>,
}

/// Sets of nodes, as bits.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Health {
    members: u64,
    down: u64,
    /// Paused, stopping, or removed.
    silent: u64,
    /// The datastore or the disk fails.
    sick: u64,
    /// The datastore takes long enough to fail a request, but it may answer often enough to keep its role.
    slow: u64,
    /// The slow nodes that lead a shard.
    slow_leaders: u64,
    rebuilding: u64,
    /// The number of changes of the ring that may be in progress.
    changes: usize,
    /// A node has moved or left, and another one does not know that.
    hides_move: bool,
}

#[derive(Clone)]
struct Period {
    from: u64,
    health: Health,
    cuts: BTreeSet<(usize, usize)>,
    /// The nodes at which a fault has begun with the period: a kill, or another one.
    killed: u64,
    struck: u64,
}

pub struct Timeline {
    /// The nodes of each rack, and of each datacenter.
    racks: Vec<u64>,
    datacenters: Vec<u64>,
    periods: Vec<Period>,
    /// The state that is not visible in the world.
    rebuilding: u64,
    changes: usize,
    has_moved: bool,
    struck: u64,
    faulty_at: u64,
    has_settled: bool,
    /// Since when the datastores of these nodes hang with a script.
    scripts_since: BTreeMap<usize, u64>,
}

/// A node cannot tell such a datastore from one that runs the script. A batch with scripts reads their records at its end.
fn hangs_with_script(node: &Node, now: u64) -> bool {
    const RECORDS: &[u8] = b":recording\r\n";
    let has_script = |batch: &Vec<u8>| batch.windows(RECORDS.len()).rev().take(4096).any(|word| word == RECORDS);
    node.datastore_paused_until > now && node.to_datastore.iter().any(has_script)
}

fn nodes_of(bits: u64) -> impl Iterator<Item = usize> {
    (0..64).filter(move |node| bits & 1 << node != 0)
}

fn group_of(groups: &[u64], node: usize) -> u64 {
    groups.iter().copied().find(|group| group & 1 << node != 0).unwrap_or(0)
}

impl Period {
    fn broken(&self) -> u64 {
        let Health { down, silent, sick, slow, rebuilding, .. } = self.health;
        down | silent | sick | slow | rebuilding
    }

    fn is_dead(&self, one: usize, other: usize) -> bool {
        self.cuts.contains(&(one, other)) || self.cuts.contains(&(other, one))
    }

    /// Returns the nodes of a group that have a dead link within it.
    fn cut_within(&self, group: u64) -> u64 {
        let links = self.cuts.iter().map(|(one, other)| 1 << one | 1 << other);
        links.filter(|link| link & group & self.health.members == *link).fold(0, |all, link| all | link)
    }

    /// Returns the nodes that reach no other working node of this group.
    fn alone_within(&self, group: u64) -> u64 {
        let Health { members, down, silent, sick, .. } = self.health;
        let working = group & members & !(down | silent | sick);
        let is_alone = |node: &usize| nodes_of(working & !(1 << node)).all(|other| self.is_dead(*node, other));
        nodes_of(members).filter(is_alone).map(|node| 1 << node).sum()
    }

    fn is_calm(&self) -> bool {
        self.broken() == 0 && self.health.changes == 0 && self.cuts.is_empty() && self.struck == 0
    }
}

impl Timeline {
    pub fn new(world: &World) -> Timeline {
        let (mut racks, mut datacenters) = (Vec::new(), Vec::new());
        for (at, node) in world.nodes.iter().enumerate() {
            for (groups, number) in [(&mut racks, node.place.rack), (&mut datacenters, node.place.datacenter as usize)]
            {
                groups.resize(groups.len().max(number + 1), 0);
                groups[number] |= 1 << at;
            }
        }
        // A new cluster serves when its nodes have met.
        let rebuilding = racks.iter().sum();
        Timeline {
            racks,
            datacenters,
            periods: Vec::new(),
            rebuilding,
            changes: 0,
            has_moved: false,
            struck: 0,
            faulty_at: 0,
            has_settled: false,
            scripts_since: BTreeMap::new(),
        }
    }

    /// A fault strikes a node that leaves no trace in the world, such as the reset of a connection.
    pub fn strike(&mut self, node: usize) {
        self.struck |= 1 << node;
    }

    pub fn on_loss(&mut self, node: usize) {
        (self.rebuilding, self.has_settled) = (self.rebuilding | 1 << node, false);
        self.strike(node);
    }

    /// `is_move`: a node leaves its place.
    pub fn on_ring_change(&mut self, is_move: bool) {
        (self.changes, self.has_moved) = (self.changes + 1, self.has_moved || is_move);
    }

    /// All nodes claim to be ready, so their earlier faults explain nothing any more. Several nodes that have lost their votes get
    /// them back only in an election, and their status does not show that.
    pub fn on_settled(&mut self) {
        (self.changes, self.has_moved, self.has_settled) = (0, false, true);
        if self.rebuilding.is_power_of_two() || self.faulty_at == 0 {
            self.rebuilding = 0;
        }
    }

    /// Returns how long the nodes that have lost state may take after the last fault. A copy from another datacenter takes a round
    /// trip for every few keys, so only the schedule's limit for a recovery bounds it.
    fn rebuild_time(&self) -> u64 {
        let node = self.rebuilding.trailing_zeros() as usize % 64;
        match self.rebuilding.is_power_of_two() && group_of(&self.racks, node) != group_of(&self.datacenters, node) {
            true => REBUILD,
            false if self.has_settled => REBUILDS,
            false => u64::MAX,
        }
    }

    pub fn is_any_rebuilding(&self) -> bool {
        self.rebuilding != 0
    }

    /// Records the present faults. The caller does that after every step and every fault.
    pub fn observe(&mut self, world: &World) {
        let mut health = Health::default();
        for (at, node) in world.nodes.iter().enumerate().filter(|(_, node)| !node.place.tokens.is_empty()) {
            let is_sick = !node.is_datastore_up
                || node.datastore.is_refusing
                || node.datastore_paused_until > world.now
                || node.jump != 0
                || node.is_disk_full;
            health.members |= 1 << at;
            health.down |= u64::from(node.writer.is_none()) << at;
            health.silent |=
                u64::from(node.paused_until > world.now || node.is_stopping || node.place.is_removed) << at;
            health.sick |= u64::from(is_sick) << at;
            let script_since = self.scripts_since.remove(&at).unwrap_or(world.now);
            let has_script = hangs_with_script(node, world.now);
            self.scripts_since.extend(has_script.then_some((at, script_since)));
            health.slow |= u64::from(node.sync_millis >= SLOW_SYNC) << at;
            health.slow |= u64::from(lags(node, world.now) || has_script && world.now - script_since < SCRIPT) << at;
        }
        if health.slow != 0 {
            let leads =
                |at: &usize| world.nodes[*at].writer.as_ref().is_some_and(|writer| writer.status().shards_led > 0);
            health.slow_leaders = nodes_of(health.slow).filter(leads).map(|at| 1 << at).sum();
        }
        health.silent &= !health.down;
        if health.down | health.silent | health.sick | health.slow | self.struck != 0 || !world.cuts.is_empty() {
            self.faulty_at = world.now;
        } else if self.rebuilding != 0 && world.now - self.faulty_at >= self.rebuild_time() {
            self.rebuilding = 0;
        }
        let rebuilding = if self.rebuilding.count_ones() > 1 { u64::MAX } else { self.rebuilding };
        (health.rebuilding, health.changes) = (rebuilding & health.members, self.changes);
        let is_uninformed = |at: usize| world.nodes[at].place.learns_at.is_some();
        health.hides_move = self.has_moved && nodes_of(health.members).any(is_uninformed);
        let last = self.periods.last();
        if last.is_some_and(|last| last.health == health && last.cuts == world.cuts && last.struck | self.struck == 0) {
            return;
        }
        let before = last.map_or(health, |last| last.health);
        let new_cuts = world.cuts.iter().filter(|cut| last.is_none_or(|last| !last.cuts.contains(cut)));
        let has_new_cut = new_cuts.clone().next().is_some();
        let ends = new_cuts.filter(|(one, other)| group_of(&self.datacenters, *one) & 1 << other != 0);
        let struck = std::mem::take(&mut self.struck)
            | health.silent & !before.silent
            | health.sick & !before.sick
            | ends.fold(0, |all, (one, other)| all | 1 << one | 1 << other);
        // A node that leaves the ring ends, too.
        let killed = health.down & !before.down | before.members & !health.members;
        let mut period = Period { from: world.now, health, cuts: world.cuts.clone(), killed, struck };
        // The two ends of a dead link may reach each other through any datacenter.
        let struck_far = |datacenter: &&u64| has_new_cut || (killed | struck) & !**datacenter != 0;
        period.struck |= self.datacenters.iter().filter(struck_far).map(|one| period.cut_within(*one)).sum::<u64>();
        self.periods.push(period);
    }

    fn between(&self, from: u64, to: u64) -> &[Period] {
        let first = self.periods.partition_point(|period| period.from < from).saturating_sub(1);
        &self.periods[first..self.periods.partition_point(|period| period.from <= to).max(first)]
    }

    /// Returns the time from which the cluster has been at rest until `now`.
    pub fn calm_since(&self, now: u64) -> Option<u64> {
        let earlier = self.between(0, now);
        let calm = earlier.iter().rev().take_while(|period| period.is_calm()).last()?;
        Some(calm.from + SILENCE_NOTICED).filter(|since| *since <= now)
    }

    /// Returns true if the replica of a node's rack may not have served it at some time of this period.
    pub fn may_fail_over(&self, node: usize, from: u64, to: u64) -> bool {
        let (rack, datacenter) = (group_of(&self.racks, node), group_of(&self.datacenters, node));
        let periods = self.between(from.saturating_sub(SILENCE_NOTICED), to);
        // A replica that is cut off may have void decisions. One that was alone, also only in its datacenter, has to catch up.
        let is_impaired = |period: &Period| {
            (period.broken() | period.struck | period.cut_within(datacenter)) & rack != 0 || period.health.changes > 0
        };
        let returns_to =
            |group| periods.windows(2).any(|two| two[0].alone_within(group) & !two[1].alone_within(group) & rack != 0);
        periods.iter().any(is_impaired) || returns_to(u64::MAX) || returns_to(datacenter)
    }

    /// Returns true if a reply has succeeded in time, or the schedule explains why it has not.
    pub fn explains(&self, attempt: &Attempt, may_await_copy: bool) -> bool {
        let began = match attempt.error {
            Some(_) => attempt.began,
            None if attempt.ended - attempt.began > SLOW => attempt.ended - SLOW,
            None => return true,
        };
        let is_local = attempt.level == Level::One
            && !attempt.needs_leader
            && !self.may_fail_over(attempt.node, began, attempt.ended);
        let scope = match attempt.level {
            Level::EachQuorum => u64::MAX,
            _ if is_local => group_of(&self.racks, attempt.node),
            _ => group_of(&self.datacenters, attempt.node),
        };
        let since = |window: u64| self.between(began.saturating_sub(window), attempt.ended).iter();
        let has_begun = |window, nodes: fn(&Period) -> u64| {
            since(window).any(|period| period.from + window >= began && nodes(period) & scope != 0)
        };
        has_begun(KILL_NOTICED, |period| period.killed)
            || has_begun(SILENCE_NOTICED, |period| period.struck)
            || since(RETURN).any(|period| {
                let is_any_broken = period.broken() != 0 || !period.cuts.is_empty();
                !is_local && self.prevents(period, attempt, scope) || may_await_copy && is_any_broken
            })
    }

    /// Returns true if a request cannot count on being served during this period.
    fn prevents(&self, period: &Period, attempt: &Attempt, scope: u64) -> bool {
        let Health { members, down, silent, mut slow, slow_leaders, changes, hides_move, .. } = period.health;
        if attempt.level != Level::One {
            slow &= slow_leaders | group_of(&self.racks, attempt.node);
        }
        let (own, running) = (1 << attempt.node, members & scope & !down & !silent);
        let is_isolated = |node: &usize| {
            let others = running & group_of(&self.datacenters, *node) & !(1 << node);
            others != 0 && nodes_of(others).all(|other| period.is_dead(*node, other))
        };
        let isolated: u64 = nodes_of(running).filter(is_isolated).map(|node| 1 << node).sum();
        let broken = (period.broken() | isolated) & scope;
        // The two ends of one dead link reach each other through a third node.
        let ends = period.cut_within(running & !isolated).count_ones();
        let is_divided = ends > 2 || ends > 0 && (broken != 0 || running.count_ones() == 2);
        if own & running == 0 || slow & scope != 0 || is_divided || changes > usize::from(broken == 0 && ends == 0) {
            return true;
        }
        if own & isolated != 0 {
            let is_complete = group_of(&self.racks, attempt.node) & members == own && period.broken() & own == 0;
            return attempt.level != Level::One || !is_complete;
        }
        self.datacenters.iter().filter(|datacenter| *datacenter & scope != 0).any(|datacenter| {
            let racks = self.racks.iter().filter(|rack| *rack & datacenter != 0);
            let sound = racks.clone().filter(|rack| *rack & broken == 0).count();
            match attempt.level {
                Level::One => sound == 0,
                _ => sound <= racks.count() / 2 || hides_move && sound == 2,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether an error at node 0 is explained, for a request that begins so long after these faults of three racks.
    fn explained(faults: fn(&mut World), level: Level, needs_leader: bool) -> [bool; 3] {
        let mut world = World::new(fastrand::Rng::with_seed(1), &[3]);
        let mut timeline = Timeline::new(&world);
        timeline.on_settled();
        timeline.observe(&world);
        world.now = 10_000;
        faults(&mut world);
        timeline.observe(&world);
        [100, 1000, 3000].map(|after| {
            let (began, error) = (world.now + after, Some(String::new()));
            timeline
                .explains(&Attempt { node: 0, level, needs_leader, began, ended: began + 5, error, key: None }, false)
        })
    }

    #[test]
    fn a_broken_minority_explains_errors_only_until_it_is_replaced() {
        assert_eq!(explained(|_| {}, Level::Quorum, true), [false; 3]);
        assert_eq!(explained(|world| world.kill(1, true), Level::Quorum, true), [true, false, false]);
        assert_eq!(explained(|world| world.nodes[1].paused_until = u64::MAX, Level::Quorum, true), [true, true, false]);
        assert_eq!(explained(|world| world.nodes[0].is_disk_full = true, Level::Quorum, true), [true, true, false]);
        assert_eq!(explained(|world| world.cuts.extend([(0, 1)]), Level::Quorum, true), [true, true, false]);
    }

    #[test]
    fn a_slow_follower_explains_no_quorum_error_in_another_rack() {
        assert_eq!(
            explained(|world| world.nodes[1].slowness.micros_per_command = 5000, Level::Quorum, true),
            [false; 3]
        );
        assert_eq!(
            explained(|world| world.nodes[0].slowness.micros_per_command = 5000, Level::Quorum, true),
            [true; 3]
        );
    }

    #[test]
    fn a_lost_majority_explains_no_error_at_dc_one() {
        let kill_both = |world: &mut World| [1, 2].into_iter().for_each(|at| world.kill(at, true));
        assert_eq!(explained(kill_both, Level::Quorum, true), [true; 3]);
        assert_eq!(explained(kill_both, Level::One, true), [true, false, false]);
        assert_eq!(explained(kill_both, Level::One, false), [false; 3]);
        assert_eq!(explained(|world| world.cuts.extend([(0, 1), (0, 2)]), Level::Quorum, true), [true; 3]);
    }
}
