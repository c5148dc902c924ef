//! The cluster, its clients and its faults, derived from the seed.

use std::time::Duration;

use dynomite_common::token::Token;
use dynomite_tests::random::Random;
use dynomite_user::coordinator::plan::route::RouteSettings;
use dynomite_user::coordinator::{ConsistencyLevel, CoordinatorSettings};
use dynomite_user::healing::hints::HintLimits;
use dynomite_user::moment::Moment;
use dynomite_user::protocol::Protocol;
use dynomite_user::ring::{HashKind, Node as RingNode, Topology};

use super::{LOAD, MOVE_PAUSE, Member, Options, Phase, TIMEOUT, World};
use crate::faults::{self, Fault};
use crate::network::{MachineId, Network};
use crate::node::Levels;
use crate::oracle::{Oracle, Stand};
use crate::store::Store;
use crate::workload::{Client, ClientBehaviour};

impl World {
    pub(super) fn build(seed: u64, options: Options) -> World {
        let mut random = Random::from_seed(seed);
        let specs = cluster(&mut random);
        let mut datacenters: Vec<String> = Vec::new();
        let mut racks: Vec<(String, String)> = Vec::new();
        let mut members = Vec::new();
        for spec in specs {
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
            members.push(Member {
                node: None,
                life: 0,
                healer: None,
                hints: Vec::new(),
                spec,
                stand,
                store: Store::new(),
                due: Moment(0),
                skew,
            });
        }
        let stands: Vec<_> = members.iter().map(|member| member.stand).collect();
        let (read, write) = (random.pick(&ConsistencyLevel::ALL), random.pick(&ConsistencyLevel::ALL));
        let repairs = read.min(write) > ConsistencyLevel::DcOne && random.below(3) > 0;
        let levels =
            Levels { read, write, repairs, hot_keys: read == ConsistencyLevel::DcOne && seed.is_multiple_of(2) };
        let is_calm = random.one_in(4);
        let mut habits = ClientBehaviour {
            pipeline_max: random.pick(&[1, 2, 6]),
            pause: Duration::from_millis(random.pick(&[30, 100, 400])),
            value_bytes_max: random.pick(&[0, 10, 300]),
            many_keys: random.one_in(2),
            removes: read > ConsistencyLevel::DcOne && random.one_in(2),
            moves: repairs,
            repeats: random.one_in(2),
            asks_elsewhere: false,
            transactions: random.one_in(2),
            has_hot_key: levels.hot_keys,
            tallies: random.below(3) > 0,
        };
        if levels.hot_keys {
            habits.pause = Duration::from_millis(40);
        }
        let is_far = datacenters.len() > 1;
        let clients = 1 + random.below(5);
        let clients: Vec<_> = (0..clients).map(|number| Client::new(number, random.below(members.len()))).collect();
        let faults = match is_calm {
            true => Vec::new(),
            false => faults::plan(&mut random, members.len(), clients.len(), Moment(0) + LOAD),
        };
        // Not where something may be in the network for longer than a request's timeout.
        let is_slow = |(_, fault): &(Moment, Fault)| matches!(fault, Fault::Delay { by, .. } if *by > MOVE_PAUSE);
        let is_each = is_far && write == ConsistencyLevel::DcEachSafeQuorum;
        habits.asks_elsewhere = !repairs && !is_each && !faults.iter().any(is_slow);
        let settings = CoordinatorSettings {
            protocol: Protocol::Resp,
            hash: HashKind::Murmur,
            hash_tag: None,
            redirects: false,
            client_port: 0,
            names_clients: false,
            database: 0,
            timeout: TIMEOUT,
            outstanding_max: 10_000,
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
        World {
            now: Moment(0),
            topology,
            states: vec![None; members.len()],
            troubled: vec![vec![false; members.len()]; members.len()],
            network: Network::new(random.bits(), latency),
            random,
            members,
            clients,
            habits,
            levels,
            settings,
            oracle: Oracle::new(levels, is_calm, stands),
            faults: faults.into(),
            ends: Vec::new(),
            canary: options.canary,
            phase: Phase::Start,
            spread_at: Moment(0),
            has_lost_hints: false,
            has_two_sides: false,
            // In some runs a node has room for about 50 hints.
            hint_limits: HintLimits {
                bytes_max: if seed % 5 == 2 { 4000 } else { usize::MAX },
                ..HintLimits::default()
            },
            compared: 0,
            undecided: 0,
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
                let number = nodes.len();
                nodes.push(RingNode {
                    name: format!("node{number}"),
                    host: format!("10.0.0.{number}"),
                    port: 8101,
                    datacenter: format!("dc{datacenter}"),
                    rack: format!("rack{rack}"),
                    tokens: (0..random.pick(&[1, 1, 3])).map(|_| Token(random.bits() as u32)).collect(),
                    secured: false,
                    clients: None,
                });
            }
        }
    }
    nodes
}
