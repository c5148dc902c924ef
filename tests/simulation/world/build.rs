//! The cluster, its clients and its faults, derived from the seed.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_protocol::Protocol;
use dynomite_proxy::coordinator::CoordinatorSettings;
use dynomite_proxy::coordinator::plan::route::RouteSettings;
use dynomite_ring::{ConsistencyLevel, Node as RingNode, Partitioner, Token, Topology};
use dynomite_state::HintLimits;
use dynomite_tests::random::Random;

use super::change::MemberChange;
use super::modes::Modes;
use super::{LOAD, MOVE_PAUSE, Member, Options, Phase, TIMEOUT, World};
use crate::faults::{self, Fault};
use crate::history::History;
use crate::network::{MachineId, Network};
use crate::node::Levels;
use crate::oracle::{Oracle, Stand};
use crate::store::Store;
use crate::workload::{Client, ClientBehaviour};

/// The cluster, the clients and the faults of a run.
pub struct Scenario {
    pub nodes: Vec<RingNode>,
    pub levels: Levels,
    pub habits: ClientBehaviour,
    /// The first node of each client.
    pub clients: Vec<usize>,
    pub faults: Vec<(Moment, Fault)>,
    pub hint_bytes_max: usize,
}

impl Scenario {
    /// Returns the scenario that a run with this seed plays.
    pub fn of(seed: u64) -> Scenario {
        Scenario::random(seed, &mut Random::from_seed(seed))
    }

    fn random(seed: u64, random: &mut Random) -> Scenario {
        let nodes = cluster(random);
        let (read, write) = (random.pick(&ConsistencyLevel::ALL), random.pick(&ConsistencyLevel::ALL));
        // The result is unused. Without this draw, the fixed seeds would play other scenarios.
        if read.min(write) > ConsistencyLevel::DcOne {
            random.below(3);
        }
        let levels =
            Levels { read, write, hot_keys: read == ConsistencyLevel::DcOne && seed.is_multiple_of(2), heals: true };
        let is_calm = random.one_in(4);
        let mut habits = ClientBehaviour {
            pipeline_max: random.pick(&[1, 2, 6]),
            pause: Duration::from_millis(random.pick(&[30, 100, 400])),
            value_bytes_max: random.pick(&[0, 10, 300]),
            many_keys: random.one_in(2),
            removes: read > ConsistencyLevel::DcOne && random.one_in(2),
            repeats: random.one_in(2),
            asks_elsewhere: false,
            transactions: random.one_in(2),
            has_hot_key: levels.hot_keys,
            tallies: random.below(3) > 0,
            contends: random.one_in(2),
        };
        if levels.hot_keys {
            habits.pause = Duration::from_millis(40);
        }
        let is_far = nodes.iter().any(|node| node.datacenter != nodes[0].datacenter);
        let clients = 1 + random.below(5);
        let clients: Vec<_> = (0..clients).map(|_| random.below(nodes.len())).collect();
        let faults = match is_calm {
            true => Vec::new(),
            false => faults::plan(random, nodes.len(), clients.len(), Moment(0) + LOAD),
        };
        // Not where something may be in the network for longer than a request's timeout.
        let is_slow = |(_, fault): &(Moment, Fault)| matches!(fault, Fault::Delay { by, .. } if *by > MOVE_PAUSE);
        let is_each = is_far && write == ConsistencyLevel::DcEachSafeQuorum;
        habits.asks_elsewhere = !is_each && !faults.iter().any(is_slow);
        // In some runs a node has room for about 50 hints.
        let hint_bytes_max = if seed % 5 == 2 { 4000 } else { usize::MAX };
        Scenario { nodes, levels, habits, clients, faults, hint_bytes_max }
    }
}

impl World {
    pub(super) fn build(seed: u64, options: Options) -> World {
        let mut random = Random::from_seed(seed);
        let change = options.changes_members.then(|| MemberChange::random(&mut random));
        let (modes, scenario) = options.changes_mode.then(|| Modes::random(&mut random)).unzip();
        let Scenario { nodes, levels, habits, clients, faults, hint_bytes_max } =
            match (options.canary, &change, scenario) {
                (.., Some(scenario)) => scenario,
                (_, Some(change), _) => change.scenario(&mut random),
                (Some(canary), ..) => canary.scenario(&mut random),
                _ => Scenario::random(seed, &mut random),
            };
        let mut datacenters: Vec<String> = Vec::new();
        let mut racks: Vec<(String, String)> = Vec::new();
        let mut members = Vec::new();
        for spec in nodes {
            let place = |list: &mut Vec<String>, name: &String| {
                list.iter().position(|known| known == name).unwrap_or_else(|| {
                    list.push(name.clone());
                    list.len() - 1
                })
            };
            let datacenter = place(&mut datacenters, &spec.datacenter);
            let pair = (spec.datacenter.clone(), spec.rack.clone());
            let rack = racks.iter().position(|known| *known == pair).unwrap_or_else(|| {
                racks.push(pair);
                racks.len() - 1
            });
            let (stand, skew) = (Stand { datacenter, rack }, faults::skew(&mut random));
            // With the log, a node whose clock is further off is not ready, so its operator corrects that clock.
            let skew = if modes.is_some() { skew.clamp(-2_000_000, 2_000_000) } else { skew };
            members.push(Member {
                node: None,
                life: 0,
                healer: None,
                hints: Vec::new(),
                spec,
                stand,
                store: match (&change, &modes) {
                    (Some(_), _) => Store::replicating(members.len()),
                    (_, Some(_)) => Store::with_databases(members.len()),
                    _ => Store::new(),
                },
                due: Moment(0),
                skew,
                is_paused: false,
            });
        }
        let stands: Vec<_> = members.iter().map(|member| member.stand).collect();
        let clients = clients.into_iter().enumerate().map(|(number, node)| Client::new(number, node)).collect();
        let settings = CoordinatorSettings {
            read_levels: None,
            protocol: Protocol::Resp,
            partitioner: Partitioner::default(),
            redirects: false,
            client_port: 0,
            names_clients: false,
            databases: Default::default(),
            timeout: TIMEOUT,
            outstanding_max: 10_000,
            vote_bytes_max: usize::MAX,
            window_max: usize::MAX,
            transaction_bytes_max: usize::MAX,
            compares_clocks: true,
            route: RouteSettings { remote_reads: random.one_in(2), ..RouteSettings::default() },
        };
        let latency = {
            let stands = stands.clone();
            move |from: MachineId, to: MachineId| {
                if from == to {
                    return Duration::from_micros(30);
                }
                let far = stands[usize::from(from.0)].datacenter != stands[usize::from(to.0)].datacenter;
                if far { Duration::from_millis(15) } else { Duration::from_micros(150) }
            }
        };
        let own = members[0].spec.clone();
        let others = members[1..].iter().map(|member| member.spec.clone()).collect();
        let topology = Topology::build(own, others).expect("a ring");
        let (ring, hash) = (topology.clone(), settings.partitioner.hash);
        let owners =
            move |key: &str| ring.owners(hash.token(key.as_bytes())).map(|(.., node)| node.0 as usize).collect();
        World {
            now: Moment(0),
            topology,
            states: vec![None; members.len()],
            network: Network::new(random.bits(), latency),
            random,
            members,
            clients,
            habits,
            levels,
            settings,
            oracle: Oracle::new(levels, faults.is_empty(), History::new(stands, Box::new(owners))),
            faults: faults.into(),
            ends: Vec::new(),
            canary: options.canary.filter(|_| options.is_planted),
            phase: Phase::Start,
            spread_at: Moment(0),
            hint_limits: HintLimits { bytes_max: hint_bytes_max, ..HintLimits::default() },
            change,
            modes,
            events: 0,
            story: options.story.then(Vec::new),
        }
    }
}

/// Returns random datacenters, racks and nodes. Racks may have different tokens.
fn cluster(random: &mut Random) -> Vec<RingNode> {
    let mut nodes: Vec<RingNode> = Vec::new();
    let datacenters = random.pick(&[1, 1, 1, 2, 2, 3]);
    for datacenter in 0..datacenters {
        let racks = random.pick(&[1, 2, 3, 3, 3, 4, 5]);
        for rack in 0..racks {
            for _ in 0..random.pick(&[1, 1, 2, 3]) {
                let tokens = random.pick(&[1, 1, 3]);
                nodes.push(ring_node(nodes.len(), (datacenter, rack), tokens, random));
            }
        }
    }
    nodes
}

/// Returns a node with this number of random tokens.
pub fn ring_node(number: usize, (datacenter, rack): (usize, usize), tokens: usize, random: &mut Random) -> RingNode {
    RingNode {
        name: format!("node{number}"),
        host: format!("10.0.0.{number}"),
        port: 8101,
        datacenter: format!("dc{datacenter}"),
        rack: format!("rack{rack}"),
        tokens: (0..tokens).map(|_| Token(random.bits() as u32)).collect(),
        secured: false,
        clients: None,
    }
}
