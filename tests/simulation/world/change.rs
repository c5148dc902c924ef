//! A run in which one node joins, moves or leaves by the daemon's own jobs, while clients increment counters.
//!
//! No check has an excuse. A counter is never below its acknowledged increments and never above those that were sent, every owner has it in the
//! end, and all nodes have the ring that was asked for.

use std::collections::BTreeMap;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_replication::commands::SETTLED;
use dynomite_ring::{ConsistencyLevel, Node, NodeState, Token, Topology, fingerprint};
use dynomite_tests::random::Random;
use dynomite_tests::resp::{Value, words};

use super::gossip::Gossip;
use super::{Scenario, World, place, ring_node};
use crate::faults::Fault;
use crate::network::{ConnId, Holder, Notice, Port};
use crate::node::{Levels, member_at};

/// The interval in which gossip, clients and replicating datastores act.
const TICK: Duration = Duration::from_millis(1);
/// A node refuses to move before it has run for `SETTLED`.
const BEGIN: Duration = SETTLED.saturating_add(Duration::from_secs(2));
/// Clients go on for this time after the change, and nothing may change for the same time at the end.
const AFTER: Duration = Duration::from_secs(2);
const CHANGE_MAX: Duration = Duration::from_secs(120);
const CLIENTS: usize = 4;
const COUNTERS: usize = 10;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Goal {
    Join,
    Move(Vec<Token>),
    Leave,
}

pub struct MemberChange {
    /// The last node takes the step. If it joins, the others do not know it at first.
    nodes: Vec<Node>,
    goal: Goal,
    /// The ring and the state with which each node would start: its configuration at first, then its state files.
    saved: Vec<(Topology, NodeState)>,
    pub gossip: BTreeMap<usize, Gossip>,
    clients: Vec<CountingClient>,
    is_loading: bool,
}

/// A client that has its own counters, and one request at a time.
#[derive(Default)]
struct CountingClient {
    conn: Option<ConnId>,
    is_connected: bool,
    inbox: Vec<u8>,
    /// The counter of the request that is not answered yet, and whether it is an increment.
    asked: Option<(usize, bool)>,
    next_at: Moment,
    /// For each counter, the increments that were acknowledged and those that were sent.
    counters: [(i64, i64); COUNTERS],
}

fn name(client: usize, counter: usize) -> String {
    format!("counter:{client}:{counter}")
}

fn ring_of(own: &Node, nodes: &[Node]) -> Topology {
    Topology::build(own.clone(), nodes.iter().filter(|node| node.host != own.host).cloned().collect()).expect("a ring")
}

impl MemberChange {
    pub fn random(random: &mut Random) -> MemberChange {
        let racks = random.pick(&[1, 1, 3]);
        let goals = [Goal::Join, Goal::Move(vec![Token(random.bits() as u32)]), Goal::Leave];
        let (goal, mut nodes) = (goals[random.below(goals.len())].clone(), Vec::new());
        for rack in 0..racks {
            for _ in 0..=random.below(2) {
                nodes.push(ring_node(nodes.len(), (0, rack), random.pick(&[1, 3]), random));
            }
        }
        // A node may also join as a rack of its own.
        let rack = if goal == Goal::Join && racks > 1 { random.below(racks + 1) } else { 0 };
        nodes.push(ring_node(nodes.len(), (0, rack), 1, random));
        let members = &nodes[..nodes.len() - usize::from(goal == Goal::Join)];
        let start = |node| {
            (ring_of(node, members), if members.contains(node) { NodeState::Normal } else { NodeState::Joining })
        };
        let (saved, clients) =
            (nodes.iter().map(start).collect(), (0..CLIENTS).map(|_| CountingClient::default()).collect());
        MemberChange { nodes, goal, saved, gossip: BTreeMap::new(), clients, is_loading: true }
    }

    fn has_one_rack(&self) -> bool {
        self.saved[0].0.has_one_copy()
    }

    /// A transfer within one rack must survive a cut or a crash at any step. With replicas, these lose increments whether or not the
    /// members change (`oracle::excuses`), so only a joining node crashes there.
    pub fn scenario(&self, random: &mut Random) -> Scenario {
        let level = random.pick(&[ConsistencyLevel::DcOne, ConsistencyLevel::DcQuorum]);
        let levels = Levels { read: level, write: level, hot_keys: false, heals: true };
        let (count, mut faults) = (self.nodes.len(), Vec::new());
        let at = Moment(0)
            + BEGIN
            + Duration::from_micros(random.below(if self.has_one_rack() { 600_000 } else { 3_000_000 }) as u64);
        let until = at + Duration::from_millis(random.pick(&[50, 1500, 7000]));
        let (node, other) = (random.below(count), count - 1);
        match random.below(4) {
            0 if self.has_one_rack() => faults.push((at, Fault::Cut { nodes: (node, other), until })),
            1 if self.has_one_rack() => faults.push((at, Fault::Crash { node, has_disk: true, until })),
            2 if self.has_one_rack() || self.goal == Goal::Join => {
                faults.push((at, Fault::Crash { node: other, has_disk: true, until }));
            }
            _ => {}
        }
        Scenario {
            nodes: self.nodes.clone(),
            levels,
            clients: Vec::new(),
            faults,
            hint_bytes_max: usize::MAX,
            ..Scenario::of(0)
        }
    }

    pub fn saved_ring(&self, number: usize) -> Topology {
        let topology = &self.saved[number].0;
        ring_of(topology.own(), &topology.nodes().map(|(_, node)| node.clone()).collect::<Vec<_>>())
    }

    pub fn saved_state(&self, number: usize) -> NodeState {
        self.saved[number].1
    }

    pub fn save(&mut self, number: usize, topology: &Topology, state: NodeState) {
        let saved = &mut self.saved[number];
        if saved.0.epoch() != topology.epoch() {
            saved.0 = topology.clone();
        }
        saved.1 = if matches!(state, NodeState::Normal | NodeState::Left) { state } else { saved.1 };
    }

    /// Returns the members after the change.
    fn wanted(&self) -> Vec<Node> {
        let mut nodes = self.nodes.clone();
        match &self.goal {
            Goal::Join => {}
            Goal::Move(tokens) => nodes.last_mut().expect("a node").tokens.clone_from(tokens),
            Goal::Leave => _ = nodes.pop(),
        }
        nodes
    }
}

impl World {
    fn member_change(&mut self) -> &mut MemberChange {
        self.change.as_mut().expect("a run that changes the members")
    }

    pub(super) fn play_change(&mut self) -> Result<(), String> {
        let (goal, wanted, last) =
            (self.member_change().goal.clone(), self.member_change().wanted(), self.members.len() - 1);
        self.tell(|world| format!("{goal:?} of the last node, {:?}, {:?}: {wanted:?}", world.levels, world.faults));
        (0..last + usize::from(goal != Goal::Join)).for_each(|number| self.start(number));
        self.run_until(Moment(0) + BEGIN - TICK)?;
        if goal == Goal::Join {
            self.start(last);
        }
        let (until, mut done_at) = (self.now + CHANGE_MAX, None);
        while done_at.is_none_or(|at| self.now < at + AFTER * 2) {
            let open = self.unfinished(&wanted);
            match open {
                Some(why) if self.now > until => {
                    return Err(format!("{goal:?} has not ended after {CHANGE_MAX:?}: {why}"));
                }
                Some(_) => done_at = None,
                None => _ = done_at.get_or_insert(self.now),
            }
            let goes_on = done_at.is_none_or(|at| self.now < at + AFTER);
            self.member_change().is_loading &= goes_on;
            self.order(&goal, last);
            self.run_until(self.now + Duration::from_millis(100))?;
        }
        self.expect_counters(&ring_of(&wanted[0], &wanted))
    }

    /// Gives the order as an operator does, and again if a fault has ended the job. A node refuses it while the job runs.
    fn order(&mut self, goal: &Goal, last: usize) {
        let Some(node) = &self.members[last].node else { return };
        let (state, tokens) = (node.control.node.state(), node.ring.topology().own().tokens.clone());
        let Some(jobs) = self.member_change().gossip.get(&last).map(|gossip| gossip.jobs.clone()) else { return };
        let _ = match goal {
            Goal::Move(new) if *new != tokens => jobs.relocate(&new[0].0.to_string()),
            Goal::Leave if state == NodeState::Normal => jobs.leave(false),
            _ => Ok(()),
        };
        self.members[last].look_ahead();
    }

    /// Returns what is still missing.
    fn unfinished(&self, wanted: &[Node]) -> Option<String> {
        if !self.faults.is_empty() || !self.ends.is_empty() {
            return Some("a fault has not ended".to_owned());
        }
        let ring = fingerprint(&ring_of(&wanted[0], wanted), true);
        (0..wanted.len()).find_map(|number| {
            let node = self.members[number].node.as_ref()?;
            let is_other = fingerprint(&node.ring.topology(), true) != ring || node.control.fence.is_on();
            self.unhealed(number).or_else(|| is_other.then(|| format!("node {number} has another ring, or a fence")))
        })
    }

    fn expect_counters(&mut self, ring: &Topology) -> Result<(), String> {
        let counters: Vec<_> = self.member_change().clients.iter().map(|client| client.counters).collect();
        for (client, counter) in (0..CLIENTS).flat_map(|client| (0..COUNTERS).map(move |counter| (client, counter))) {
            let (name, (least, most)) = (name(client, counter), counters[client][counter]);
            let owners = ring.owners(self.settings.partitioner.hash.token(name.as_bytes())).map(|(.., owner)| owner);
            let held = |owner| {
                let member = member_at(&ring.node(owner).expect("a member").host);
                let reply = self.members[member].store.ask(&[b"GET", name.as_bytes()], self.now);
                (member, Value::parse(&reply).and_then(|(value, _)| value.text().parse().ok()).unwrap_or(0))
            };
            let held: Vec<(usize, i64)> = owners.map(held).collect();
            if least == 0 || held.iter().any(|(_, value)| !(least..=most).contains(value) || *value != held[0].1) {
                return Err(format!(
                    "{name} had {least} acknowledged increments of {most}, and its owners hold {held:?}"
                ));
            }
        }
        Ok(())
    }

    /// Lets gossip and the clients act.
    pub(super) fn follow_change(&mut self) {
        self.spread_at = self.now + TICK;
        self.gossip();
        let (now, Some(change)) = (self.now, &mut self.change) else { return };
        for (number, client) in change.clients.iter_mut().enumerate().filter(|(_, client)| client.next_at <= now) {
            match client.conn {
                None => {
                    let node = self.random.below(self.members.len());
                    client.conn = Some(self.network.dial(
                        place(node),
                        Holder::Client(number),
                        place(node),
                        Port::Clients(node),
                        now,
                    ));
                }
                Some(conn) if client.is_connected && client.asked.is_none() && change.is_loading => {
                    let (counter, is_write) = (self.random.below(COUNTERS), !self.random.one_in(3));
                    client.counters[counter].1 += i64::from(is_write);
                    client.asked = Some((counter, is_write));
                    self.network.send(
                        conn,
                        0,
                        words(&format!("{} {}", if is_write { "INCR" } else { "GET" }, name(number, counter))),
                        now,
                    );
                }
                Some(_) => {}
            }
        }
    }

    pub(super) fn on_counting_client(&mut self, number: usize, conn: ConnId, notice: Notice) -> Result<(), String> {
        let (now, Some(change)) = (self.now, &mut self.change) else { return Ok(()) };
        // At `dc_one` a replica may lag behind the one that has acknowledged a write.
        let is_current = change.has_one_rack();
        let client = &mut change.clients[number];
        match notice {
            _ if client.conn != Some(conn) => return Ok(()),
            Notice::Connected => client.is_connected = true,
            Notice::Bytes(bytes) => client.inbox.extend(bytes),
            _ => {
                *client =
                    CountingClient { counters: client.counters, next_at: now + TICK * 20, ..CountingClient::default() }
            }
        }
        let Some((reply, _)) = Value::parse(&client.inbox) else { return Ok(()) };
        let (counter, is_write) = client.asked.take().ok_or("a client has got a reply without a request")?;
        client.inbox.clear();
        client.next_at = now + Duration::from_micros(self.random.below(20_000) as u64);
        self.oracle.answers += 1;
        if reply.is_error() {
            self.oracle.errors += 1;
            // The client tries another node.
            self.network.close(conn, 0, now);
            (client.conn, client.is_connected) = (None, false);
            return Ok(());
        }
        let (value, (least, most)) =
            (reply.integer().or_else(|| reply.text().parse().ok()).unwrap_or(0), &mut client.counters[counter]);
        *least += i64::from(is_write);
        self.oracle.acknowledged += u64::from(is_write);
        if value > *most || is_current && value < *least {
            return Err(format!(
                "{} is {value} after {least} acknowledged increments of {most}",
                name(number, counter)
            ));
        }
        Ok(())
    }
}
