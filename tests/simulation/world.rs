//! One run: a cluster, its clients and its faults, all derived from one seed.
//! Owns: the virtual clock and the order of events.

mod build;
mod change;
mod end;
mod gossip;
mod modes;
mod trouble;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_proxy::coordinator::CoordinatorSettings;
use dynomite_replication::healing::absence::others_serve;
use dynomite_ring::{Node as RingNode, NodeState, Topology};
use dynomite_state::hints::hint_log;
use dynomite_state::{HintLimits, MissingData, Rule, rules};
use dynomite_tests::random::Random;

pub use self::build::{Scenario, ring_node};
pub use self::modes::ModeCounts;
use crate::canaries::Canary;
use crate::faults::Fault;
use crate::healer::Healer;
use crate::network::{Arrival, ConnId, Holder, MachineId, Network, Notice, Port};
use crate::node::{Levels, NetworkRequest, Node, Target};
use crate::oracle::{Counts, Oracle, Stand, version_held};
use crate::site::Site;
use crate::store::{Mood, Store};
use crate::updates::TICK;
use crate::workload::{Client, ClientBehaviour};

/// The counters of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub answers: u64,
    pub errors: u64,
    pub acknowledged: u64,
    pub checks: Counts,
    /// Reads that the last process of a node has answered from memory.
    pub hot_key_hits: u64,
    pub events: u64,
    pub modes: ModeCounts,
}

impl Summary {
    pub fn add(&mut self, run: &Summary) {
        self.answers += run.answers;
        self.errors += run.errors;
        self.acknowledged += run.acknowledged;
        self.checks.add(&run.checks);
        self.hot_key_hits += run.hot_key_hits;
        self.events += run.events;
        self.modes.add(run.modes);
    }
}

/// The reason and the time of a failure.
#[derive(Clone, Debug)]
pub struct Failure {
    pub what: String,
    pub at: Moment,
    pub story: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Plays the scenario of this bug instead of a random one.
    pub canary: Option<Canary>,
    /// The nodes have that bug.
    pub is_planted: bool,
    /// A node joins, moves or leaves.
    pub changes_members: bool,
    /// The cluster chooses and enters the log.
    pub changes_mode: bool,
    /// The nodes leave out this rule.
    pub without: Option<Rule>,
    /// Records all events.
    pub story: bool,
}

struct Member {
    /// `None` while the process is not running.
    node: Option<Node>,
    life: u32,
    /// It ends with the process.
    healer: Option<Healer>,
    /// The file of its hints.
    hints: Vec<u8>,
    spec: RingNode,
    stand: Stand,
    store: Store,
    /// Time of the next action of the node or its datastore.
    due: Moment,
    /// Error of its clock in microseconds, apart from faults.
    skew: i64,
    is_paused: bool,
}

struct World {
    now: Moment,
    random: Random,
    network: Network,
    members: Vec<Member>,
    clients: Vec<Client>,
    habits: ClientBehaviour,
    levels: Levels,
    settings: CoordinatorSettings,
    /// The topology of the first member. Its peer numbers are the numbers of the members.
    topology: Topology,
    oracle: Oracle,
    faults: VecDeque<(Moment, Fault)>,
    /// Active faults and their ends.
    ends: Vec<(Moment, Fault)>,
    canary: Option<Canary>,
    phase: Phase,
    /// When the nodes next learn of each other's state.
    spread_at: Moment,
    /// The states that they have learned the last time.
    states: Vec<Option<NodeState>>,
    hint_limits: HintLimits,
    /// The run changes the members, and has gossip and clients of its own for that.
    change: Option<change::MemberChange>,
    /// The run changes the mode, and has clients of its own for that.
    modes: Option<modes::Modes>,
    events: u64,
    story: Option<Vec<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The nodes connect to each other.
    Start,
    /// Clients read and write during the faults.
    Load,
    /// All faults have ended. There are no requests; links recover.
    Rest,
    /// Clients read the latest keys.
    Look,
}

const START_MAX: Moment = Moment(20_000_000_000);
const LOAD: Duration = Duration::from_secs(12);
/// All links work again by then: see the pauses in `daemon::workers`, and what a silent connection may take.
const REST: Duration = Duration::from_secs(12);
const LOOK: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_millis(400);
/// A client goes to another node after so long: what left its node before is where it belongs by then.
const MOVE_PAUSE: Duration = Duration::from_millis(10);
/// Every request must be answered within this time. It includes the longest timeout (five seconds more for another
/// datacenter), the earlier requests of the client, and the delays of the network.
const PATIENCE: Duration = Duration::from_secs(12);
const EVENTS_MAX: u64 = 5_000_000;

pub fn run(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = World::build(seed, options);
    rules::WITHOUT.set(options.without);
    let ending = match options {
        Options { changes_members: true, .. } => world.play_change(),
        Options { changes_mode: true, .. } => world.play_modes(),
        _ => world.play(),
    };
    let Oracle { answers, errors, acknowledged, history, ledger, .. } = world.oracle;
    let reasons: Vec<String> = ledger.violations.iter().map(ToString::to_string).chain(ending.err()).collect();
    if reasons.is_empty() {
        let hot_key_hits = world.members.iter().flat_map(|member| &member.node).map(Node::hot_key_hits).sum();
        return Ok(Summary {
            answers,
            errors,
            acknowledged,
            checks: ledger.counts,
            hot_key_hits,
            events: world.events,
            modes: world.modes.map_or_default(|modes| modes.counts),
        });
    }
    let mut story = world.story.or(world.modes.map(|modes| modes.history)).unwrap_or_default();
    story.extend(ledger.violations.iter().flat_map(|violation| history.describe(&violation.key)));
    // The nodes' own reports help to find the cause. They never change the verdict.
    for (number, member) in world.members.iter().enumerate() {
        if member.healer.as_ref().is_some_and(Healer::has_conflict) {
            story.push(format!("node {number} reports a conflict in healing"));
        }
    }
    Err(Failure { what: reasons.join("\n  "), at: world.now, story })
}

impl World {
    fn play(&mut self) -> Result<(), String> {
        self.tell(|world| {
            let nodes = world.members.iter().map(|member| {
                let tokens: Vec<_> = member.spec.tokens.iter().map(|token| token.0).collect();
                format!("{}/{} {tokens:?}", member.spec.datacenter, member.spec.rack)
            });
            format!("{:?}, {:?}, nodes {}", world.levels, world.habits, nodes.collect::<Vec<_>>().join(", "))
        });
        for node in 0..self.members.len() {
            self.start(node);
        }
        let faults = std::mem::take(&mut self.faults);
        // Clients connect after all links are up. The start of a cluster is not simulated.
        while !self.members.iter().all(|member| member.node.as_ref().is_some_and(Node::is_connected)) {
            if self.now > START_MAX {
                return Err("the cluster does not come up".to_owned());
            }
            self.run_until(self.now + Duration::from_millis(10))?;
        }
        let load_begins = self.now;
        let load_ends = load_begins + LOAD;
        let by = load_begins.since(Moment(0));
        self.faults = faults.into_iter().map(|(at, fault)| (at + by, fault.postponed(by))).collect();
        for client in &mut self.clients {
            client.next_at = load_begins + Duration::from_millis(self.random.below(500) as u64);
        }
        self.phase = Phase::Load;
        self.run_until(load_ends)?;
        self.rest();
        self.run_until(load_ends + REST)?;
        self.heal()?;
        self.expect_quiet()?;
        self.oracle.over();
        self.phase = Phase::Look;
        let look_ends = self.now + LOOK;
        self.look()?;
        self.run_until(look_ends)?;
        self.heal()?;
        self.expect_quiet()?;
        self.expect_registers()?;
        self.expect_contents()
    }

    fn run_until(&mut self, end: Moment) -> Result<(), String> {
        while let Some(at) = self.next_at().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.events += 1;
            if self.events > EVENTS_MAX {
                return Err("the limit of events was reached: an endless loop?".to_owned());
            }
            self.step()?;
            if self.modes.is_some() {
                self.observe_modes()?;
            }
        }
        self.now = end;
        Ok(())
    }

    fn next_at(&self) -> Option<Moment> {
        let members = self.members.iter().map(|member| member.due);
        let clients = self.clients.iter().filter(|_| self.phase == Phase::Load).map(|client| client.next_at);
        let faults = self.faults.front().map(|(at, _)| *at);
        let ends = self.ends.iter().map(|(at, _)| *at);
        members.chain(clients).chain(faults).chain(ends).chain(self.network.next_at()).chain([self.spread_at]).min()
    }

    /// Handles the next event that is due.
    fn step(&mut self) -> Result<(), String> {
        if let Some(arrival) = self.network.pop(self.now) {
            return self.on_arrival(arrival);
        }
        if let Some(at) = self.ends.iter().position(|(at, _)| *at <= self.now) {
            let (_, fault) = self.ends.swap_remove(at);
            self.end(fault);
            return Ok(());
        }
        if self.faults.front().is_some_and(|(at, _)| *at <= self.now) {
            let (_, fault) = self.faults.pop_front().expect("just seen");
            self.begin(fault);
            return Ok(());
        }
        if self.spread_at <= self.now {
            self.spread_states(self.now);
            return Ok(());
        }
        while let Some(number) = self.members.iter().position(|member| member.due <= self.now) {
            let member = &mut self.members[number];
            if let Some((conn, reply)) = member.store.step(self.now, &mut self.random) {
                self.network.send(conn, 1, reply, self.now);
                self.members[number].look_ahead();
                return Ok(());
            }
            if let Some(node) = member.node.as_mut().filter(|_| !member.is_paused)
                && node.wakes_at() <= self.now
            {
                let wishes = node.wake(self.now);
                member.hints.extend(node.control.replication.hints.unsaved(Duration::ZERO));
                self.grant(Holder::Node(number, self.members[number].life), wishes);
                return Ok(());
            }
            if let Some(healer) = member.healer.as_mut().filter(|_| !member.is_paused)
                && healer.wakes_at() <= self.now
            {
                let wishes = healer.threads.wake(self.now);
                self.after_healer(number, wishes);
                return Ok(());
            }
            member.look_ahead();
        }
        if self.phase == Phase::Load {
            for number in 0..self.clients.len() {
                if self.clients[number].next_at <= self.now {
                    return self.client_turn(number);
                }
            }
        }
        Ok(())
    }

    fn on_arrival(&mut self, arrival: Arrival) -> Result<(), String> {
        let Arrival { conn, side, notice } = arrival;
        self.tell(|world| {
            let what = match &notice {
                Notice::Bytes(bytes) => {
                    format!("{} bytes {}", bytes.len(), bytes[..bytes.len().min(4000)].escape_ascii())
                }
                other => format!("{other:?}"),
            };
            format!("{:?} of {:?}: {what}", world.network.holder(conn, side), conn)
        });
        if let Notice::Knock(port) = notice {
            self.on_knock(conn, port);
            return Ok(());
        }
        match self.network.holder(conn, side) {
            Some(Holder::Node(number, life)) => {
                let member = &mut self.members[number];
                if let Some(node) = member.node.as_mut().filter(|node| node.life == life) {
                    let wishes = node.on_notice(conn, notice, self.now);
                    self.grant(Holder::Node(number, life), wishes);
                }
                Ok(())
            }
            Some(Holder::Healer(number, life)) => {
                if let Some(healer) = &mut self.members[number].healer
                    && healer.life == life
                {
                    let wishes = healer.threads.on_notice(conn, notice, self.now);
                    self.after_healer(number, wishes);
                }
                Ok(())
            }
            Some(Holder::Datastore(number)) => {
                let store = &mut self.members[number].store;
                match notice {
                    Notice::Bytes(bytes) => store.bytes(conn, &bytes, self.now),
                    _ => store.closed(conn),
                }
                self.members[number].look_ahead();
                Ok(())
            }
            Some(Holder::Client(number)) if self.change.is_some() => self.on_counting_client(number, conn, notice),
            Some(Holder::Client(number)) if self.modes.is_some() => self.on_writing_client(number, conn, notice),
            Some(Holder::Client(number)) => self.on_client(number, conn, notice),
            Some(Holder::Stranger) | None => Ok(()),
        }
    }

    fn on_knock(&mut self, conn: ConnId, port: Port) {
        let accepted = match port {
            Port::Clients(number) | Port::Peers(number) => {
                let life = self.members[number].life;
                self.members[number].node.as_mut().map(|node| {
                    node.accept(conn, port, self.now);
                    Holder::Node(number, life)
                })
            }
            Port::Datastore(number) => {
                let store = &mut self.members[number].store;
                (store.mood != Mood::Dead).then(|| {
                    store.connected(conn);
                    Holder::Datastore(number)
                })
            }
        };
        match accepted {
            Some(holder) => self.network.accept(conn, holder, self.now),
            None => self.network.refuse(conn, self.now),
        }
    }

    /// A healer has done something, perhaps also to its own node.
    fn after_healer(&mut self, number: usize, wishes: Vec<NetworkRequest>) {
        let life = self.members[number].life;
        self.grant(Holder::Healer(number, life), wishes);
        if let Some(node) = &mut self.members[number].node {
            // Gossip sends a new state at once.
            if self.change.is_none() && self.states[number] != Some(node.control.node.state()) {
                self.spread_at = self.now;
            }
            let wishes = node.look(self.now);
            self.grant(Holder::Node(number, life), wishes);
        }
    }

    /// Does what a node or its healer wants.
    fn grant(&mut self, holder: Holder, wishes: Vec<NetworkRequest>) {
        let (Holder::Node(number, _) | Holder::Healer(number, _)) = holder else { return };
        if self.story.is_some() {
            crate::story::take_lines().into_iter().for_each(|line| self.tell(|_| format!("node {number} logs {line}")));
        }
        for wish in wishes {
            match wish {
                NetworkRequest::Send(conn, bytes) => {
                    let side = self.side_of(conn, holder);
                    self.network.send(conn, side, bytes, self.now);
                }
                NetworkRequest::Close(conn) => {
                    let side = self.side_of(conn, holder);
                    self.network.close(conn, side, self.now);
                }
                NetworkRequest::Abort(conn) => {
                    let side = self.side_of(conn, holder);
                    self.network.abort(conn, side, self.now);
                }
                NetworkRequest::Dial(target) => {
                    let (to, port) = match target {
                        Target::Datastore => (number, Port::Datastore(number)),
                        Target::Peer(to) => (to, Port::Peers(to)),
                    };
                    let conn = self.network.dial(place(number), holder, place(to), port, self.now);
                    match (&mut self.members[number], holder) {
                        (Member { healer: Some(healer), .. }, Holder::Healer(..)) => healer.threads.dialled(conn),
                        (Member { node: Some(node), .. }, _) => node.dialled(conn),
                        _ => {}
                    }
                }
            }
        }
        self.members[number].look_ahead();
    }

    fn side_of(&self, conn: ConnId, holder: Holder) -> usize {
        usize::from(self.network.holder(conn, 0) != Some(holder))
    }

    fn start(&mut self, number: usize) {
        let mut others: Vec<RingNode> = self.members.iter().map(|member| member.spec.clone()).collect();
        let own = others.remove(number);
        let saved = self.change.as_ref().map(|change| change.saved_ring(number)).or_else(|| self.troubled_ring(number));
        let topology = Arc::new(saved.unwrap_or_else(|| Topology::build(own, others).expect("a ring")));
        let seed = self.random.bits();
        let heals = self.levels.heals;
        let member = &mut self.members[number];
        member.life += 1;
        let (life, skew, settings) = (member.life, member.skew, self.settings.clone());
        let mut node =
            Node::start(life, skew, topology.clone(), settings, self.levels, (&member.hints, self.canary), self.now);
        node.control.replication.hints.set_limits(self.hint_limits);
        member.hints = [hint_log::MAGIC, &node.control.replication.hints.snapshot()].concat();
        if life > 1 && heals && others_serve(&topology, |_| true) {
            node.control.replication.lack(MissingData::Writes);
        }
        let mut site = Site::new(&node, self.settings.partitioner.hash, (seed, skew));
        site.log = self.prepare_mode(number, &mut node);
        let member = &mut self.members[number];
        member.healer = heals.then(|| Healer::start(life, site, self.now));
        member.node = Some(node);
        self.start_gossip(number);
        self.start_mode(number);
        self.members[number].look_ahead();
    }

    fn kill(&mut self, number: usize) {
        self.save_identity(number);
        let member = &mut self.members[number];
        member.healer = None;
        if member.node.take().is_some() {
            self.network.close_all(Holder::Node(number, member.life), self.now);
            self.network.close_all(Holder::Healer(number, member.life), self.now);
        }
    }

    // Clients ----------------------------------------------------------------------------------------------------

    fn client_turn(&mut self, number: usize) -> Result<(), String> {
        let now = self.now;
        let client = &mut self.clients[number];
        if client.waits_since().is_some_and(|since| since + PATIENCE <= now) {
            return Err(format!("client {number} of node {} waits since {:?}", client.node, client.waits_since()));
        }
        let pause = self.random.below(self.habits.pause.as_micros() as usize) as u64;
        client.next_at = now + Duration::from_micros(1 + pause);
        if self.habits.contends && self.random.one_in(3) {
            client.next_at = Moment(client.next_at.0.next_multiple_of(TICK.as_nanos() as u64));
        }
        match client.conn {
            None => self.client_dials(number),
            Some(conn) if client.is_connected => {
                // A client waits for replies before it sends more.
                if client.outstanding() < 64 {
                    let (topology, settings) = (&self.topology, &self.settings);
                    let mut span = |name: &str, since| span(&mut self.members, topology, settings, name, since, now);
                    let bytes = client.ask(&self.habits, &mut self.oracle, &mut self.random, &mut span, now);
                    self.network.send(conn, 0, bytes, now);
                }
            }
            Some(_) => {}
        }
        Ok(())
    }

    fn client_dials(&mut self, number: usize) {
        let client = &mut self.clients[number];
        let node = client.node;
        let conn = self.network.dial(place(node), Holder::Client(number), place(node), Port::Clients(node), self.now);
        client.conn = Some(conn);
    }

    fn client_leaves(&mut self, number: usize) {
        let client = &mut self.clients[number];
        if let Some(conn) = client.conn {
            self.network.close(conn, 0, self.now);
            client.disconnected(&mut self.oracle, self.now);
            // The next connection may be to another node.
            client.node = self.random.below(self.members.len());
        }
    }

    fn on_client(&mut self, number: usize, conn: ConnId, notice: Notice) -> Result<(), String> {
        let client = &mut self.clients[number];
        if client.conn != Some(conn) {
            return Ok(());
        }
        match notice {
            Notice::Connected => {
                let life = self.members[client.node].life;
                let bytes = client.connected(life, &self.habits, &mut self.oracle, &mut self.random, self.now);
                self.network.send(conn, 0, bytes, self.now);
                Ok(())
            }
            Notice::Bytes(bytes) => {
                let (topology, settings, now) = (&self.topology, &self.settings, self.now);
                let mut span = |name: &str, since| span(&mut self.members, topology, settings, name, since, now);
                client.hear(&bytes, &mut self.oracle, &mut span, now)?;
                self.client_moves(number);
                Ok(())
            }
            _ => {
                client.disconnected(&mut self.oracle, self.now);
                if self.random.one_in(2) {
                    client.node = self.random.below(self.members.len());
                }
                if self.phase == Phase::Look {
                    return Err(format!("client {number} was cut off though nothing is wrong"));
                }
                client.next_at = self.now + Duration::from_millis(50 + self.random.below(500) as u64);
                Ok(())
            }
        }
    }

    fn tell(&mut self, what: impl FnOnce(&World) -> String) {
        if let Some(mut story) = self.story.take() {
            story.push(format!("{:>12.6} {}", self.now.0 as f64 / 1e9, what(self)));
            self.story = Some(story);
        }
    }
}

impl Member {
    fn set_clock(&mut self, skew: i64) {
        if let Some(node) = &mut self.node {
            node.skew(skew);
        }
        if let Some(healer) = &self.healer {
            healer.skew(skew);
        }
    }

    fn look_ahead(&mut self) {
        let node = self.node.as_ref().map(Node::wakes_at);
        let healer = self.healer.as_ref().map(Healer::wakes_at);
        let own = node.into_iter().chain(healer).filter(|_| !self.is_paused);
        self.due = own.chain(self.store.next_at()).min().unwrap_or(Moment(u64::MAX));
    }
}

/// Returns the lowest version that the replicas of a key hold now, and the highest one that any of them has held since
/// that time.
fn span(
    members: &mut [Member],
    topology: &Topology,
    settings: &CoordinatorSettings,
    name: &str,
    since: Moment,
    now: Moment,
) -> (u64, u64) {
    let (mut lowest, mut highest) = (u64::MAX, 0);
    for (_, _, owner) in topology.owners(settings.partitioner.hash.token(name.as_bytes())) {
        let store = &mut members[owner.0 as usize].store;
        let texts = store.ask(&[b"GET", name.as_bytes()], now);
        let reply = if texts.starts_with(b"-") { store.ask(&[b"HGET", name.as_bytes(), b"f"], now) } else { texts };
        lowest = lowest.min(version_held(name, &reply));
        highest = highest.max(store.highest_since(name, since));
    }
    (lowest, highest)
}

fn place(number: usize) -> MachineId {
    MachineId(number as u16)
}
