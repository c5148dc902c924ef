//! Simulates the gossip of a cluster whose nodes begin with one seed each, round by round, with the daemon's own `Membership`, `Rounds` and
//! messages. Exchanges are lost, the network is split, nodes die, are replaced and lie. The bench runs it with 500 nodes.

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_cluster::gossip::text::{parse, write};
use dynomite_cluster::membership::entry;
use dynomite_cluster::{Announcement, GossipEntry, GossipFormat, Membership, Observed, Rounds};
use dynomite_ring::{Node, NodeState, Release, Token, Topology};

use crate::Random;

/// Bytes of an exchange beside the table: the asking node's entry twice, and the headers.
const EXCHANGE_BYTES: usize = 250;
/// Claims that a node checks in a round.
const CLAIMS_MAX: usize = 8;
const ROUNDS_MAX: u64 = 100;

/// The side of a partition on which each node is. `None`: it is dead.
type Sides = [Option<u8>];

/// The observations of the node with this number. Names are addresses.
pub struct Seen<'a>(pub &'a Sides, pub usize);

impl Observed for Seen<'_> {
    fn is_up(&self, peer: &Node) -> bool {
        self.0[self.1].is_some() && self.0.get(self.1) == self.0.get(number(&peer.host))
    }
    fn can_be_asked(&self, peer: &Node) -> bool {
        self.is_up(peer)
    }
    fn is_found(&self, _: &str) -> bool {
        true
    }
    fn is_same_host(&self, one: &str, other: &str) -> bool {
        one == other
    }
}

/// Returns the node with this number, at the place with that number.
pub fn node(number: usize, place: usize) -> Node {
    let host = format!("10.0.{}.{}", number / 250, number % 250 + 1);
    Node {
        name: host.clone(),
        host,
        port: 8101,
        datacenter: format!("dc{}", place % 2),
        rack: format!("rack{}", place % 3),
        tokens: vec![Token(u32::MAX - place as u32)],
        secured: false,
        clients: None,
    }
}

fn number(host: &str) -> usize {
    let mut parts = host.rsplit('.').map(|part| part.parse::<usize>().expect("an address"));
    parts.next().unwrap_or(1) - 1 + parts.next().unwrap_or(0) * 250
}

pub struct Member {
    pub membership: Membership,
    pub state: NodeState,
    /// Changes each entry of another node that this one sends.
    pub lie: fn(&mut GossipEntry),
    /// Nodes that it adds to its table.
    pub invented: Vec<Node>,
    rounds: Rounds,
}

pub struct Simulation {
    pub members: Vec<Member>,
    pub sides: Vec<Option<u8>>,
    /// The share of exchanges that fail.
    pub loss_percent: usize,
    /// Sent by all nodes together.
    pub bytes: usize,
    /// In seconds. A round takes one.
    now: u64,
    random: Random,
}

impl Simulation {
    /// Node 0 is the seed of all others, and node 1 that of node 0.
    pub fn start(nodes: usize, loss_percent: usize, seed: u64) -> Simulation {
        let (now, random) = (1_800_000_000, Random::from_seed(seed));
        let mut simulation = Simulation { members: Vec::new(), sides: Vec::new(), loss_percent, bytes: 0, now, random };
        (0..nodes).for_each(|place| simulation.add(place));
        simulation
    }

    /// Starts a node at a new address.
    pub fn add(&mut self, place: usize) {
        let (own, seed) = (node(self.members.len(), place), usize::from(place == 0));
        let address = (own.host.clone(), own.port);
        let mut membership =
            Membership::new(Arc::new(Topology::build(own, vec![node(seed, seed)]).expect("a ring")), address);
        membership.confirm_seeds(Vec::new());
        let rounds = Rounds::new(Duration::from_secs(1), Moment(0));
        self.members.push(Member { membership, state: NodeState::Normal, lie: |_| {}, invented: Vec::new(), rounds });
        self.sides.push(Some(0));
    }

    /// Every node asks a few others.
    pub fn round(&mut self) {
        self.now += 1;
        for asking in 0..self.members.len() {
            let Member { membership, rounds, .. } = &mut self.members[asking];
            let peers: Vec<Node> = membership.topology().nodes().skip(1).map(|(_, node)| node.clone()).collect();
            for index in rounds.begin(peers.len(), self.random.bits(), Moment(0)).asked {
                self.exchange(asking, &peers[index], false);
            }
            for _ in 0..CLAIMS_MAX {
                let Some(node) = self.members[asking].membership.take_to_confirm(1, self.now).pop() else { break };
                self.exchange(asking, &node, true);
            }
            for node in self.members[asking].membership.take_to_ask() {
                self.exchange(asking, &node, false);
            }
        }
    }

    fn exchange(&mut self, asking: usize, asked: &Node, is_claim: bool) {
        if Seen(&self.sides, asking).is_up(asked) && self.random.below(100) >= self.loss_percent {
            self.pull(asking, asked, is_claim);
            // It has introduced itself.
            let (own, asked) = (self.members[asking].membership.topology().own().clone(), number(&asked.host));
            if self.members[asked].membership.topology().find(&own.host, own.port).is_none() {
                self.pull(asked, &own, false);
            }
        } else if is_claim {
            self.members[asking].membership.on_claim_failed(asked, self.now, &Seen(&self.sides, asking));
        }
    }

    fn pull(&mut self, to: usize, asked: &Node, is_claim: bool) {
        let from = number(&asked.host);
        let Member { membership, state, lie, invented, .. } = &self.members[from];
        let release = Some(Release::own([true; 2]));
        let own = GossipEntry { stamp: self.now, state: *state, release, ..entry(membership.topology().own()) };
        let mut table = membership.entries(own, &Seen(&self.sides, from));
        table[1..].iter_mut().for_each(lie);
        table.extend(invented.iter().map(|node| GossipEntry { stamp: self.now, ..entry(node) }));
        let payloads = write(&table, GossipFormat::Native);
        self.bytes += EXCHANGE_BYTES + payloads.iter().map(Vec::len).sum::<usize>();
        let announce = |(at, GossipEntry { datacenter, rack, tokens, stamp, state, host, release, .. })| {
            let node =
                Node { name: host.clone(), host, port: 8101, datacenter, rack, tokens, secured: false, clients: None };
            Announcement { node, is_complete: true, state, stamp, is_own: at == 0, release }
        };
        let heard =
            payloads.iter().flat_map(|payload| parse(payload, GossipFormat::Native).0).enumerate().map(announce);
        let membership = &mut self.members[to].membership;
        let take = if is_claim { Membership::on_claim_answered } else { Membership::on_table };
        take(membership, asked, heard.collect(), self.now, &Seen(&self.sides, to));
        if membership.own_refusal().is_some() {
            self.sides[to] = None;
        }
    }

    /// Returns true if every live node knows exactly the live nodes, with their tokens and states.
    pub fn agrees(&self) -> bool {
        let live = || self.members.iter().zip(&self.sides).filter(|(_, side)| side.is_some());
        live().all(|(Member { membership, .. }, _)| {
            let is_right = |(id, node): (_, &Node)| {
                let (other, side) = (&self.members[number(&node.host)], self.sides[number(&node.host)]);
                side.is_some()
                    && other.membership.topology().own() == node
                    && other.state == membership.record(id).state
            };
            membership.topology().nodes().count() == live().count()
                && membership.topology().nodes().skip(1).all(is_right)
        })
    }

    /// Returns how many rounds it took until all agreed.
    pub fn settle(&mut self) -> u64 {
        let rounds = (1..=ROUNDS_MAX).find(|_| {
            self.round();
            self.agrees()
        });
        rounds.expect("the nodes agree in the end")
    }
}

#[cfg(test)]
mod tests {
    use dynomite_cluster::OperatorDecision;

    use super::*;

    fn settled(nodes: usize, seed: u64) -> Simulation {
        let mut cluster = Simulation::start(nodes, 0, seed);
        cluster.settle();
        cluster
    }

    fn epochs(cluster: &Simulation) -> Vec<u64> {
        cluster.members.iter().map(|member| member.membership.topology().epoch()).collect()
    }

    #[test]
    fn every_node_knows_every_member_after_a_few_rounds() {
        for (nodes, percent, rounds_max) in [(3, 0, 3), (6, 0, 3), (50, 0, 6), (50, 30, 10), (100, 10, 10)] {
            for seed in 0..if nodes < 50 { 10 } else { 1 } {
                let rounds = Simulation::start(nodes, percent, seed).settle();
                assert!(rounds <= rounds_max, "{nodes} nodes, {percent} % lost, seed {seed}: {rounds} rounds");
            }
        }
    }

    #[test]
    fn a_round_costs_little() {
        for (nodes, bytes_max) in [(3, 3_000), (50, 20_000)] {
            let mut cluster = settled(nodes, 0);
            cluster.bytes = 0;
            cluster.round();
            assert!(2 * cluster.bytes / nodes <= bytes_max, "{nodes} nodes: {} bytes", cluster.bytes);
        }
    }

    #[test]
    fn a_partition_loses_no_member_and_heals() {
        let mut cluster = settled(20, 7);
        let before = epochs(&cluster);
        cluster.sides[..8].fill(Some(1));
        cluster.members[0].state = NodeState::Standby;
        (0..10).for_each(|_| cluster.round());
        cluster.sides.fill(Some(0));
        assert!(cluster.settle() <= 5);
        assert_eq!(epochs(&cluster), before);
    }

    #[test]
    fn all_agree_after_any_faults() {
        for seed in 0..40 {
            let (mut cluster, mut random) = (settled(8, seed), Random::from_seed(seed));
            // The node at each place. The seeds stay.
            let mut holders: Vec<usize> = (0..8).collect();
            cluster.loss_percent = random.below(50);
            for _ in 0..12 {
                let place = 2 + random.below(6);
                match random.below(3) {
                    0 => cluster.sides.iter_mut().flatten().for_each(|side| *side = random.below(2) as u8),
                    1 => {
                        cluster.members[holders[place]].state = random.pick(&[
                            NodeState::Joining,
                            NodeState::Standby,
                            NodeState::Leaving,
                            NodeState::Normal,
                        ]);
                    }
                    _ => {
                        cluster.sides[std::mem::replace(&mut holders[place], cluster.members.len())] = None;
                        cluster.add(place);
                    }
                }
                cluster.round();
            }
            cluster.sides.iter_mut().flatten().for_each(|side| *side = 0);
            cluster.loss_percent = 0;
            let rounds = cluster.settle();
            assert!(
                rounds <= 6 && holders.iter().all(|at| cluster.sides[*at].is_some()),
                "seed {seed}: {rounds} rounds"
            );
        }
    }

    #[test]
    fn a_seed_that_lies_about_working_members_changes_nothing() {
        let lies: [fn(&mut GossipEntry); 4] = [
            |entry| (entry.stamp, entry.state) = (u64::MAX, NodeState::Standby),
            |entry| (entry.stamp, entry.state) = (u64::MAX, NodeState::Left),
            |entry| (entry.stamp, entry.tokens[0].0) = (u64::MAX, entry.tokens[0].0 - 100),
            |entry| (entry.stamp, entry.host) = (u64::MAX, node(0, 0).host),
        ];
        for (number, lie) in lies.into_iter().enumerate() {
            let mut cluster = settled(6, 0);
            let before = epochs(&cluster);
            cluster.members[0].lie = lie;
            // So does the provider of one node.
            cluster.members[1].membership.on_seeds(vec![node(2, 77)], cluster.now, &Seen(&cluster.sides, 1));
            for _ in 0..5 {
                cluster.round();
                assert!(cluster.agrees() && epochs(&cluster) == before, "lie {number}");
            }
        }
    }

    #[test]
    fn invented_nodes_get_no_range() {
        for (nodes, seed) in (2..7).flat_map(|nodes| (0..5).map(move |seed| (nodes, seed))) {
            let mut cluster = settled(nodes, seed);
            cluster.members[0].invented = vec![node(90, 90)];
            for (at, member) in cluster.members.iter_mut().enumerate() {
                member.membership.on_seeds(vec![node(90, 90), node(91, 91)], cluster.now, &Seen(&cluster.sides, at));
            }
            // The liar is their only seed.
            (nodes..nodes + 2).for_each(|place| cluster.add(place));
            (0..10).for_each(|_| cluster.round());
            assert!(cluster.agrees(), "{nodes} nodes, seed {seed}");
        }
    }

    #[test]
    fn an_invented_node_does_not_replace_a_member_that_is_down() {
        let mut cluster = settled(4, 0);
        let before = epochs(&cluster);
        (cluster.sides[3], cluster.members[0].invented) = (None, vec![node(90, 3)]);
        (0..5).for_each(|_| cluster.round());
        assert_eq!(epochs(&cluster), before);
    }

    #[test]
    fn nodes_that_start_learn_of_members_that_are_down() {
        for (nodes, alive, new) in [(2, 1, 1), (4, 1, 1), (4, 1, 3), (3, 2, 1), (12, 2, 2), (12, 11, 1), (14, 1, 2)] {
            let mut cluster = settled(nodes, 0);
            cluster.sides[alive..].fill(None);
            (nodes..nodes + new).for_each(|place| cluster.add(place));
            (0..4).for_each(|_| cluster.round());
            for member in &cluster.members[nodes..] {
                assert_eq!(member.membership.topology().nodes().count(), nodes + new, "{alive} of {nodes}, {new} new");
            }
        }
    }

    #[test]
    fn a_duplicate_stops_and_the_member_stays() {
        for (nodes, seed) in (2..7).flat_map(|nodes| (0..5).map(move |seed| (nodes, seed))) {
            let mut cluster = settled(nodes, seed);
            cluster.add(1);
            assert_eq!((cluster.settle(), cluster.sides[1], cluster.sides[nodes]), (1, Some(0), None));
        }
    }

    #[test]
    fn a_dead_member_is_removed_or_replaced_by_another_one() {
        for decision in [OperatorDecision::Remove, OperatorDecision::Replace] {
            let mut cluster = settled(9, 0);
            cluster.sides[2] = None;
            let membership = &mut cluster.members[8].membership;
            assert_eq!(membership.decide(decision(node(2, 2)), cluster.now, &Seen(&cluster.sides, 8)), Ok(()));
            assert!(cluster.settle() <= 4);
        }
    }
}
