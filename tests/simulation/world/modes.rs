//! A run in which a cluster chooses, enters and keeps the log by the daemon's own code, while clients write.
//!
//! The run is a series of episodes. In each an operator starts or restarts nodes, and at most one fault begins at a random step of
//! the change. `checks` says what must hold during an episode and after it.

mod checks;
mod clients;
mod processes;
mod troubles;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::{Moment, lock};
use dynomite_log::Settings;
use dynomite_mode::{LogView, Start, must_have_log};
use dynomite_ring::{ConsistencyLevel, Token};
use dynomite_state::Phase;
use dynomite_tests::random::Random;

use self::clients::{Key, WritingClient};
use self::processes::Setup;
use self::troubles::{NOTICE_MAX, Trouble};
use super::{Member, Scenario, World, ring_node};
use crate::faults::Fault;
use crate::node::Levels;
use crate::writer::Disk;

/// The interval in which clients act and nodes save their hints.
const TICK: Duration = Duration::from_millis(4);
const GOSSIP_ROUND: Duration = Duration::from_millis(200);
const FIRST_KEYS: usize = 20;
const OTHER_KEY: &[u8] = b"other";

pub struct Modes {
    hosts: Vec<Host>,
    clients: Vec<WritingClient>,
    keys: Vec<Key>,
    /// The keys from this one on were written since the replicas were last checked.
    unchecked: usize,
    is_loading: bool,
    /// When the nodes next learn states that have not changed.
    shares_at: Moment,
    /// The fault of this episode begins after so many further changes of any node's mode.
    fault_after: Option<usize>,
    /// The faults since the replicas were last checked, each with its beginning.
    faults: Vec<(Moment, Fault)>,
    /// When a node was last stopped or started, or a fault was last in force.
    disturbed_at: Moment,
    /// All nodes have had the log together, and no operator has detached them since.
    must_keep_log: bool,
    /// The cluster has keys from before the log, and has not changed to it yet.
    has_plain_keys: bool,
    /// The node whose datastore was empty then.
    emptied: Option<usize>,
    pub counts: ModeCounts,
    /// The orders, the faults and the changes of modes.
    pub history: Vec<String>,
}

/// How often nodes have taken each step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ModeCounts {
    pub entered: u64,
    pub left: u64,
    pub faults: u64,
    pub keys_checked: u64,
    pub keys_excused: u64,
}

impl ModeCounts {
    pub fn add(&mut self, run: ModeCounts) {
        self.entered += run.entered;
        self.left += run.left;
        self.faults += run.faults;
        self.keys_checked += run.keys_checked;
        self.keys_excused += run.keys_excused;
    }
}

struct Host {
    setup: Setup,
    disk: Arc<Mutex<Disk>>,
    /// The facts with which its last process has started.
    start: Option<Start>,
    view: LogView,
    /// The phase of its process, and the last pause for a change to the log.
    seen: Option<(Phase, u64)>,
    /// The node takes no more clients.
    is_stopping: bool,
    trouble: Option<Trouble>,
    /// Another program keeps `OTHER_KEY` in database 1 of its datastore, with the number of the host.
    has_other_program: bool,
}

impl Modes {
    /// Returns a cluster with several racks. Its faults are chosen during the run.
    pub fn random(random: &mut Random) -> (Modes, Scenario) {
        let shapes: [&[usize]; 7] = [&[2], &[3], &[3], &[3], &[1, 1], &[2, 1], &[2, 2]];
        let (shape, per_rack, has_same_tokens) = (random.pick(&shapes), random.pick(&[1, 1, 2]), random.one_in(2));
        // Large clusters take much longer.
        let per_rack = if shape == [2, 2] { 1 } else { per_rack };
        let mut nodes = Vec::new();
        for (datacenter, racks) in shape.iter().enumerate() {
            for (rack, at) in (0..*racks).flat_map(|rack| (0..per_rack).map(move |at| (rack, at))) {
                let node = ring_node(nodes.len(), (datacenter, rack), 1, random);
                let tokens = if has_same_tokens { vec![Token(at << 31)] } else { node.tokens };
                nodes.push(dynomite_ring::Node { tokens, ..node });
            }
        }
        let level = random.pick(&[ConsistencyLevel::DcOne, ConsistencyLevel::DcQuorum]);
        // The seeds that tests name have their scenarios only with this draw.
        random.one_in(4);
        let host = |_| Host {
            setup: Setup::Auto,
            disk: Arc::default(),
            start: None,
            view: LogView::default(),
            seen: None,
            is_stopping: false,
            trouble: None,
            has_other_program: false,
        };
        let modes = Modes {
            hosts: nodes.iter().map(host).collect(),
            clients: (0..3).map(|_| WritingClient::new(random.below(nodes.len()))).collect(),
            keys: Vec::new(),
            unchecked: 0,
            is_loading: true,
            shares_at: Moment(0),
            fault_after: None,
            faults: Vec::new(),
            disturbed_at: Moment(0),
            must_keep_log: false,
            has_plain_keys: false,
            emptied: None,
            counts: ModeCounts::default(),
            history: vec![format!("racks {shape:?} of {per_rack}, {level:?}")],
        };
        let levels = Levels { read: level, write: level, hot_keys: false, heals: true };
        let (clients, faults) = Default::default();
        (modes, Scenario { nodes, levels, clients, faults, hint_bytes_max: usize::MAX, ..Scenario::of(0) })
    }
}

impl World {
    fn modes(&mut self) -> &mut Modes {
        self.modes.as_mut().expect("a run that changes the mode")
    }

    fn note(&mut self, what: String) {
        let line = format!("{:>12.6} {what}", self.now.0 as f64 / 1e9);
        self.modes().history.push(line);
        self.tell(|_| what);
    }

    /// Lets a random time of at most so many milliseconds pass. Short times are the most frequent.
    fn run_for_up_to(&mut self, millis: usize) -> Result<(), String> {
        let time = self.up_to(millis);
        self.run_until(self.now + time)
    }

    fn up_to(&mut self, millis: usize) -> Duration {
        let limit = millis * 1000 / self.random.pick(&[1, 1, 10, 100]);
        Duration::from_micros(self.random.below(limit) as u64)
    }

    pub(super) fn play_modes(&mut self) -> Result<(), String> {
        self.begin_cluster()?;
        for _ in 0..=self.random.below(2) {
            match self.random.below(4) {
                0 => self.trouble_one_node()?,
                1 => self.refuse_plain_node()?,
                _ => self.detach_and_return()?,
            }
        }
        self.modes().unchecked = 0;
        self.expect_settled(Phase::Log)
    }

    fn begin_cluster(&mut self) -> Result<(), String> {
        let (kind, mut order) = (self.random.below(4), (0..self.members.len()).collect::<Vec<_>>());
        (1..order.len()).for_each(|at| order.swap(at, self.random.below(at + 1)));
        let (has_keys, is_upgrade) = (kind > 0, kind == 3);
        if has_keys {
            let empty = (kind == 2).then(|| self.random.below(order.len()));
            self.note(format!("the datastores have keys, except that of node {empty:?}"));
            self.store_first_keys(empty);
            if self.random.one_in(3) {
                self.store_keys_of_other_program(empty);
            }
        }
        for number in &order {
            self.modes().hosts[*number].setup = if is_upgrade { Setup::WithoutLog } else { Setup::Auto };
        }
        if !has_keys && self.random.one_in(2) {
            return self.begin_with_late_plain_node(&order);
        }
        if !is_upgrade {
            self.plan_fault();
        }
        for number in &order {
            self.start_unless_running(*number);
            self.run_for_up_to(3000)?;
        }
        if is_upgrade {
            self.expect_settled(Phase::Plain)?;
            for number in &order {
                if order.last() == Some(number) {
                    self.plan_fault();
                }
                self.restart(*number, Setup::Auto)?;
                self.await_ready(*number)?;
            }
        }
        self.expect_settled(Phase::Log)
    }

    /// Empty nodes begin a provisional log, and give it up when the last member starts as plain. That one must get their writes.
    fn begin_with_late_plain_node(&mut self, order: &[usize]) -> Result<(), String> {
        let (late, early) = order.split_last().expect("a cluster has nodes");
        early.iter().for_each(|number| self.start(*number));
        self.run_until(self.now + Duration::from_secs(8))?;
        self.modes().hosts[*late].setup = Setup::Plain;
        self.start(*late);
        self.expect_settled(Phase::Plain)?;
        self.restart(*late, Setup::Auto)?;
        self.expect_settled(Phase::Log)
    }

    /// Gives each owner the keys of a plain cluster.
    fn store_first_keys(&mut self, empty: Option<usize>) {
        (self.modes().has_plain_keys, self.modes().emptied) = (true, empty);
        // Each node needs a key, or it is another empty one.
        let mut lacks_key: Vec<usize> = (0..self.members.len()).filter(|number| Some(*number) != empty).collect();
        for number in 0.. {
            let key = Key::stored(format!("first:{number}"));
            let mut owners = self.owners(&key.name);
            owners.retain(|owner| Some(*owner) != empty);
            if number >= FIRST_KEYS && lacks_key.is_empty() {
                break;
            }
            if number >= FIRST_KEYS && !owners.iter().any(|owner| lacks_key.contains(owner)) {
                continue;
            }
            lacks_key.retain(|number| !owners.contains(number));
            for owner in owners {
                self.members[owner].store.ask(&[b"SET", key.name.as_bytes(), b"1"], self.now);
            }
            self.modes().keys.push(key);
        }
    }

    fn store_keys_of_other_program(&mut self, empty: Option<usize>) {
        for number in (0..self.members.len()).filter(|number| Some(*number) != empty) {
            let (now, value) = (self.now, number.to_string());
            self.members[number].store.within(1, |store| store.ask(&[b"SET", OTHER_KEY, value.as_bytes()], now));
            self.modes().hosts[number].has_other_program = true;
        }
    }

    /// A node without clients starts with plain replication. It must notice the log, and the others must keep that.
    fn refuse_plain_node(&mut self) -> Result<(), String> {
        let number = self.random.below(self.members.len());
        self.stop(number)?;
        self.modes().hosts[number].setup = Setup::WithoutLog;
        self.start_unless_running(number);
        self.modes().hosts[number].is_stopping = true;
        let until = self.now + NOTICE_MAX;
        while !self.members[number].healer.as_ref().is_some_and(|healer| must_have_log(&*healer.site)) {
            if until < self.now {
                return Err(format!("a plain node goes on beside the log: node {number}"));
            }
            self.run_until(self.now + TICK / 4)?;
        }
        self.kill(number);
        self.modes().hosts[number].setup = Setup::Auto;
        self.run_for_up_to(3000)?;
        self.start_unless_running(number);
        self.expect_settled(Phase::Log)
    }

    /// An operator stops and detaches all nodes, and starts one of them as plain. Later the cluster changes to the log again.
    fn detach_and_return(&mut self) -> Result<(), String> {
        let (count, plain) = (self.members.len(), self.random.below(self.members.len()));
        self.stop_load()?;
        self.run_until(self.now + Duration::from_secs(2))?;
        (0..count).try_for_each(|number| self.stop(number))?;
        self.note("all nodes are detached".to_owned());
        for number in 0..count {
            let (now, own) = (self.now, Settings::default().own_database());
            self.members[number].store.within(own, |store| store.ask(&[b"FLUSHDB"], now));
            lock(&self.modes().hosts[number].disk).delete();
        }
        (self.modes().must_keep_log, self.modes().hosts[plain].setup) = (false, Setup::Plain);
        (0..count).for_each(|number| self.start_unless_running((plain + number) % count));
        self.expect_settled(Phase::Plain)?;
        self.store_stray_key();
        self.plan_fault();
        self.restart(plain, Setup::Auto)?;
        self.expect_settled(Phase::Log)
    }

    /// Gives a plain cluster a key that one replica lacks. The change to the log must spread it.
    fn store_stray_key(&mut self) {
        let key = Key::stored(format!("stray:{}", self.modes().keys.len()));
        let owners = self.owners(&key.name);
        let lacking = self.random.pick(&owners);
        for owner in owners.into_iter().filter(|owner| *owner != lacking) {
            self.members[owner].store.ask(&[b"SET", key.name.as_bytes(), b"1"], self.now);
        }
        self.modes().keys.push(key);
    }

    fn owners(&self, name: &str) -> Vec<usize> {
        let token = self.settings.partitioner.hash.token(name.as_bytes());
        self.topology.owners(token).map(|(.., owner)| owner.0 as usize).collect()
    }

    fn plan_fault(&mut self) {
        match self.random.below(4) {
            0 => {}
            1 => self.add_fault(500),
            _ => self.modes().fault_after = Some(self.random.below(4 * self.members.len())),
        }
    }

    /// Lets a fault begin within so many milliseconds.
    fn add_fault(&mut self, millis: usize) {
        let (at, count) = (self.now + self.up_to(millis), self.members.len());
        let until = at + Duration::from_millis(self.random.pick(&[50, 600, 1500, 3000, 7000]));
        let node = self.random.below(count);
        let fault = match self.random.below(6) {
            0 | 1 => Fault::Crash { node, has_disk: true, until },
            2 => Fault::Pause { node, until },
            3 => Fault::Cut { nodes: (node, (node + 1 + self.random.below(count - 1)) % count), until },
            _ => Fault::Partition { nodes: vec![node], until },
        };
        self.note(format!("at {:.6}: {fault:?}", at.0 as f64 / 1e9));
        self.faults.push_back((at, fault.clone()));
        self.modes().faults.push((at, fault));
        self.modes().counts.faults += 1;
    }

    /// Follows the mode of each node. Call it after each event.
    pub(super) fn observe_modes(&mut self) -> Result<(), String> {
        for number in 0..self.members.len() {
            let mode = self.members[number].node.as_ref().map(|node| &node.control.replication.mode);
            let seen = mode.map(|mode| (mode.phase(), mode.switch_pause()));
            if self.modes.as_ref().is_some_and(|modes| modes.hosts[number].seen == seen) {
                continue;
            }
            let why = mode.and_then(|mode| mode.objection()).unwrap_or_default();
            let before = std::mem::replace(&mut self.modes().hosts[number].seen, seen).map(|(phase, _)| phase);
            let Some((phase, _)) = seen else { continue };
            if before != Some(phase) {
                self.note(format!("node {number} is {phase:?} {why}"));
                self.check_step(number, before, phase, &why)?;
            }
            self.hurry_clients();
            match self.modes().fault_after.take() {
                Some(0) => self.add_fault(30),
                after => self.modes().fault_after = after.map(|changes| changes - 1),
            }
        }
        Ok(())
    }

    /// Lets the clients act, and the nodes save their hints.
    pub(super) fn follow_modes(&mut self) {
        self.spread_at = self.now + TICK;
        if !self.ends.is_empty() || self.modes().hosts.iter().any(|host| host.trouble.is_some()) {
            self.modes().disturbed_at = self.now;
        }
        let state = |member: &Member| member.node.as_ref().map(|node| node.control.node.state());
        let is_due = self.now >= self.modes.as_ref().map_or(self.now, |modes| modes.shares_at);
        if is_due || !self.members.iter().map(state).eq(self.states.iter().copied()) {
            self.modes().shares_at = self.now + GOSSIP_ROUND;
            self.share_states();
        }
        (0..self.members.len()).for_each(|number| self.save_hints(number));
        (0..self.modes().clients.len()).for_each(|number| self.writing_client_turn(number));
    }
}
