//! A cluster for tests: datacenters of racks of nodes, each with its own datastore.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use dynomite_ring::HashKind;

use crate::address::{Host, PEER_PORT};
use crate::client::Client;
use crate::datastore::{Datastore, Kind, newer_memcached};
use crate::netns::{Lan, Netns};
use crate::node::{Node, NodeOptions};
use crate::resp::Value;
use crate::until::{TIMEOUT, holds_within, until};

/// The cluster to start. Every rack has a full copy of the data, divided into equal ranges.
#[derive(Clone, Debug)]
pub struct Shape {
    pub datacenters: usize,
    pub racks: usize,
    /// Number of nodes in each rack.
    pub nodes: usize,
    pub kind: Kind,
    pub embedded: bool,
    /// The datastores are a memcached that can have the log, and not necessarily the system's.
    pub has_newer_memcached: bool,
    /// Additional options of every datastore.
    pub datastore_options: Vec<&'static str>,
    /// Additional lines for every node's pool.
    pub lines: Vec<String>,
}

impl Shape {
    /// A cluster whose nodes use their embedded datastores, and therefore plain replication.
    pub fn embedded(datacenters: usize, racks: usize, nodes: usize) -> Shape {
        Shape {
            datacenters,
            racks,
            nodes,
            kind: Kind::Redis,
            embedded: true,
            has_newer_memcached: false,
            datastore_options: Vec::new(),
            lines: Vec::new(),
        }
    }

    /// A cluster with the default replication: the log if it has replicas. The test must also pass with plain
    /// replication, which `cargo xtask test --plain` gives it.
    pub fn redis(datacenters: usize, racks: usize, nodes: usize) -> Shape {
        Shape { embedded: false, ..Shape::embedded(datacenters, racks, nodes) }
    }

    /// The same for a test that needs the log.
    pub fn log(datacenters: usize, racks: usize, nodes: usize) -> Shape {
        Shape::redis(datacenters, racks, nodes).line("replication: auto")
    }

    /// The same for a test that needs plain replication.
    pub fn plain(datacenters: usize, racks: usize, nodes: usize) -> Shape {
        Shape::redis(datacenters, racks, nodes).line("replication: plain")
    }

    /// A cluster of the system's memcached, which may be too old for the log.
    pub fn plain_memcached(datacenters: usize, racks: usize, nodes: usize) -> Shape {
        Shape { kind: Kind::Memcached, ..Shape::plain(datacenters, racks, nodes) }
    }

    /// The same as `log`, for memcached.
    pub fn memcached_log(datacenters: usize, racks: usize, nodes: usize) -> Shape {
        Shape { kind: Kind::Memcached, has_newer_memcached: true, ..Shape::log(datacenters, racks, nodes) }
    }

    #[must_use]
    pub fn datastore_options(mut self, options: &[&'static str]) -> Shape {
        self.datastore_options.extend(options);
        self
    }

    /// The datastores lack a command that a reload needs.
    #[must_use]
    pub fn without_checkpoints(self) -> Shape {
        self.datastore_options(&["--rename-command", "REPLICAOF", ""])
    }

    /// Starts a datastore for one member, or reports that the test is skipped.
    pub fn start_datastore(&self) -> Option<Datastore> {
        self.start_datastore_at(Host::fresh(), None)
    }

    fn start_datastore_at(&self, host: Host, netns: Option<Arc<Netns>>) -> Option<Datastore> {
        let options = &self.datastore_options;
        match self.has_newer_memcached {
            true => Some(Datastore::start_program(self.kind, newer_memcached()?, options, host, netns)),
            false => Datastore::start_at(self.kind, options, host, netns),
        }
    }

    #[must_use]
    pub fn line(mut self, line: &str) -> Shape {
        self.lines.push(line.to_owned());
        self
    }
}

/// Position of a node in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    pub host: Host,
    pub datacenter: usize,
    pub rack: usize,
    pub token: u32,
}

impl Placement {
    /// The entry for this node in the other nodes' `dyn_seeds`.
    pub fn seed(&self) -> String {
        format!("{}:{PEER_PORT}:rack{}:dc{}:{}", self.host.0, self.rack, self.datacenter, self.token)
    }
}

pub struct Member {
    pub place: Placement,
    pub node: Node,
    pub datastore: Option<Datastore>,
}

pub struct Cluster {
    pub shape: Shape,
    /// Ordered by datacenter, rack and token.
    pub members: Vec<Member>,
}

impl Cluster {
    /// Starts the cluster and waits until it has settled. `None`: the datastore is not installed, which is
    /// reported.
    pub fn start(shape: Shape) -> Option<Cluster> {
        let places = places(&shape);
        Cluster::start_at(shape, places, None)
    }

    /// The same, with a network namespace for every node and its datastore.
    pub fn start_on(shape: Shape, lan: &Lan) -> Option<Cluster> {
        let mut places = places(&shape);
        for (place, (host, _)) in places.iter_mut().zip(lan.machines()) {
            place.host = *host;
        }
        Cluster::start_at(shape, places, Some(lan))
    }

    /// The same, with these nodes instead of those of the shape.
    pub fn start_at(shape: Shape, places: Vec<Placement>, lan: Option<&Lan>) -> Option<Cluster> {
        Cluster::launch(shape, &places, lan, &[])
    }

    /// Starts a cluster whose first members have these programs as their datastores.
    pub fn start_with_programs(shape: Shape, programs: &[PathBuf]) -> Option<Cluster> {
        let places = places(&shape);
        Cluster::launch(shape, &places, None, programs)
    }

    fn launch(shape: Shape, places: &[Placement], lan: Option<&Lan>, programs: &[PathBuf]) -> Option<Cluster> {
        let mut members = Vec::new();
        for (number, place) in places.iter().enumerate() {
            let machine = lan.map(|lan| lan.machines()[number].clone());
            let mut datastore = match (shape.embedded, &machine) {
                (true, _) => None,
                (false, None) => Some(shape.start_datastore()?),
                (false, Some((host, netns))) => Some(shape.start_datastore_at(*host, Some(netns.clone()))?),
            };
            datastore.iter_mut().zip(programs.get(number)).for_each(|(one, program)| one.restart_as(program.clone()));
            let mut settings = settings(&shape, place, places, datastore.as_ref());
            settings.netns = machine.map(|(_, netns)| netns);
            // A single node serves only the keys that it owns, so all nodes are started before any is waited for.
            members.push(Member { place: place.clone(), node: Node::start_unchecked(settings), datastore });
        }
        let cluster = Cluster { shape, members };
        cluster.until_connected();
        cluster.until_settled();
        Some(cluster)
    }

    /// Kills the node of a member, and starts it in front of the datastore of the member `owner`.
    pub fn restart_with_datastore(&mut self, member: usize, owner: usize) {
        let server = self.members[owner].datastore.as_ref().expect("it is not embedded").server();
        let node = &mut self.members[member].node;
        node.kill();
        node.settings.server = server;
        node.launch();
    }

    /// Waits until every node has a connection to every other one.
    #[track_caller]
    pub fn until_connected(&self) {
        for member in &self.members {
            until("a node is connected to all others", || {
                let others = self.members.len() as u64 - 1;
                member.node.try_stat("peers_up").is_some_and(|up| up == others)
            });
        }
        for member in &self.members {
            until("a node has found its datastore", || member.node.serves());
            until("a node knows the ring", || !member.node.get("/readyz").contains("know the ring"));
            // One that was away is not read until it has what it has missed.
            until("a node is read", || !member.node.get("/state/get_state").contains("RESUMING"));
        }
        for member in &self.members {
            until("a node reads all others", || !member.node.get("/cluster_describe").contains("RESUMING"));
        }
    }

    /// Waits until every node is ready, has a leader, and awaits no first checkpoint. Returns the member that leads the first one's shard.
    #[track_caller]
    pub fn until_led(&self) -> usize {
        let mut leader = None;
        until("every node is ready and has a leader", || {
            let logs: Vec<_> = self.members.iter().map(|member| member.node.log_figures()).collect();
            leader = self.members.iter().position(|member| logs[0]["leader"] == member.node.peer_address().to_string());
            leader.is_some() && logs.iter().all(|log| log["ready"] == 1 && log["has_leader"] == 1 && log["saving"] != 1)
        });
        leader.unwrap_or_default()
    }

    /// Waits until every node can reload its datastore.
    #[track_caller]
    pub fn until_checkpoints(&self) {
        let has_one = |member: &Member| member.node.log_figures()["checkpoint_bytes"].as_u64() > Some(0);
        until("every node has a checkpoint", || self.members.iter().all(has_one));
    }

    /// Waits until the datastores of the replicas have the same keys, values and deadlines.
    #[track_caller]
    pub fn until_equal(&self) {
        let mut datastores = self.datastores();
        let mut contents = Vec::new();
        let is_equal = holds_within(TIMEOUT, || {
            contents = datastores.iter_mut().map(content).collect();
            contents.iter().enumerate().all(|(at, content)| *content == contents[at % self.shape.nodes])
        });
        for (at, content) in contents.iter().enumerate().filter(|_| !is_equal) {
            let differing: Vec<_> = content.symmetric_difference(&contents[at % self.shape.nodes]).collect();
            assert!(differing.is_empty(), "member {at} differs: {differing:#?}");
        }
    }

    pub fn client(&self, member: usize) -> Client {
        self.members[member].node.client()
    }

    /// Returns the members that hold a key: one in each rack.
    pub fn owners(&self, key: &str) -> Vec<usize> {
        let token = HashKind::Murmur.token(key.as_bytes()).0;
        let rack = |rack: &[Member]| rack.iter().position(|member| token <= member.place.token).unwrap_or(0);
        let racks = self.members.chunks(self.shape.nodes);
        racks.enumerate().map(|(number, members)| number * self.shape.nodes + rack(members)).collect()
    }

    /// Opens a connection to every member's datastore, bypassing the nodes.
    pub fn datastores(&self) -> Vec<Client> {
        let connect = |member: &Member| match &member.datastore {
            Some(datastore) => datastore.client(),
            None => panic!("an embedded datastore has no port of its own"),
        };
        self.members.iter().map(connect).collect()
    }
}

/// Returns a line for each key and library of a datastore. It leaves out the times at which entries were delivered.
fn content(datastore: &mut Client) -> BTreeSet<String> {
    let info = datastore.ask("INFO keyspace").text();
    let used = info.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')).map(|(number, _)| number);
    let mut lines: BTreeSet<String> =
        datastore.ask("FUNCTION LIST").elements().iter().map(|one| format!("{:?}", one.elements()[1])).collect();
    // Database 15 has the positions of the log.
    for number in used.filter(|number| !["0", "15"].contains(number)).chain(["0"]) {
        assert_eq!(datastore.call(["SELECT", number]), Value::ok());
        lines.extend(content_of_database(datastore).into_iter().map(|line| format!("{number}: {line}")));
    }
    lines
}

fn content_of_database(datastore: &mut Client) -> BTreeSet<String> {
    let sorted = |mut parts: Vec<String>| {
        parts.sort_unstable();
        parts.join(" ")
    };
    let parts =
        |value: Value, width| value.elements().chunks(width).map(|part| format!("{part:?}")).collect::<Vec<_>>();
    let mut lines = BTreeSet::new();
    for key in datastore.ask("KEYS *").elements() {
        let Value::Bulk(key) = key else { continue };
        let mut ask = |before: &str, after: &[&str]| {
            datastore.call(
                before.split(' ').map(str::as_bytes).chain([&key[..]]).chain(after.iter().map(|word| word.as_bytes())),
            )
        };
        let value = match ask("TYPE", &[]).text().as_str() {
            "list" => parts(ask("LRANGE", &["0", "-1"]), 1).concat(),
            "set" => sorted(parts(ask("SMEMBERS", &[]), 1)),
            "hash" => sorted(parts(ask("HGETALL", &[]), 2)) + &field_deadlines(datastore, key),
            "array" => format!("{:?} {:?}", ask("ARSCAN", &["0", "1000000"]), ask("ARNEXT", &[])),
            "vectorset" => {
                let names = ask("VRANGE", &["-", "+"]).elements().iter().map(Value::text).collect::<Vec<_>>();
                let of = |name: &String| format!("{name} {:?} {:?}", ask("VEMB", &[name]), ask("VGETATTR", &[name]));
                names.iter().map(of).collect()
            }
            "zset" => parts(ask("ZRANGE", &["0", "-1", "WITHSCORES"]), 2).concat(),
            "stream" => {
                let mut text = parts(ask("XRANGE", &["-", "+"]), 1).concat();
                for group in ask("XINFO GROUPS", &[]).elements() {
                    let [name, last] = [1, 7].map(|at| group.elements()[at].text());
                    let pending = ask("XPENDING", &[&name, "-", "+", "1000"]);
                    let pending =
                        pending.elements().iter().map(|entry| [0, 1, 3].map(|at| entry.elements()[at].clone()));
                    text += &format!(" {name} {last} {:?}", pending.collect::<Vec<_>>());
                }
                text
            }
            _ => match ask("GET", &[]) {
                // PFCOUNT caches its result in these bytes, at the replica that answers.
                Value::Bulk(bytes) if bytes.starts_with(b"HYLL") && bytes.len() >= 16 => {
                    format!("{:?}", Value::Bulk([&bytes[..8], &bytes[16..]].concat()))
                }
                value => format!("{value:?}"),
            },
        };
        lines.insert(format!("{}: {value} until {:?}", key.escape_ascii(), datastore.call([b"PEXPIRETIME", &key[..]])));
    }
    lines
}

/// Returns the fields of a hash that have a deadline, with that deadline.
fn field_deadlines(datastore: &mut Client, key: &[u8]) -> String {
    let fields = datastore.call([b"HKEYS", key]);
    let names =
        fields.elements().iter().filter_map(|field| if let Value::Bulk(name) = field { Some(&name[..]) } else { None });
    let count = fields.elements().len().to_string();
    let deadlines = datastore.call([b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()].into_iter().chain(names));
    let pairs = fields.elements().iter().zip(deadlines.elements()).filter(|(_, deadline)| deadline.integer() > Some(0));
    pairs.map(|pair| format!(" {pair:?}")).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the positions of all nodes of a shape.
pub fn places(shape: &Shape) -> Vec<Placement> {
    let mut places = Vec::new();
    for datacenter in 0..shape.datacenters {
        for rack in 0..shape.racks {
            for node in 0..shape.nodes {
                let token = ((node as u64 + 1) * (1 << 32) / shape.nodes as u64 - 1) as u32;
                places.push(Placement { host: Host::fresh(), datacenter, rack, token });
            }
        }
    }
    places
}

/// Returns the configuration of the node at one position.
pub fn settings(shape: &Shape, place: &Placement, all: &[Placement], datastore: Option<&Datastore>) -> NodeOptions {
    let settings = match datastore {
        Some(datastore) => NodeOptions::before(datastore),
        None => NodeOptions::embedded(shape.kind),
    };
    let mut settings = NodeOptions { host: place.host, ..settings }
        .line(&format!("datacenter: dc{}", place.datacenter))
        .line(&format!("rack: rack{}", place.rack))
        .line(&format!("tokens: '{}'", place.token));
    if all.len() > 1 {
        settings = settings.line("dyn_seeds:");
        for other in all.iter().filter(|other| *other != place) {
            settings = settings.line(&format!("- {}", other.seed()));
        }
    }
    shape.lines.iter().fold(settings, |settings, line| settings.line(line))
}
