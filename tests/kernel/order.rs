//! Clients that change their behaviour while the fast path is switched off and on. Every reply is checked against a
//! model.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dynomite_tests::resp::request;
use dynomite_tests::{Client, Cluster, Datastore, Kind, Node, Random, SetOnDrop, Shape, TIMEOUT, Value, random, until};

/// A long timeout, because an emulated machine is slow.
const PATIENT: &str = "timeout: 20000";

/// A request and the exact reply that must follow.
type Exchange = (Vec<u8>, Vec<u8>);

/// Behaviour of a client for some time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Behaviour {
    /// One small request at a time, which the kernel can serve.
    Calm,
    /// One request at a time, of any kind.
    Patient,
    /// Pipelined requests, sent in pieces.
    Hasty,
}

/// The keys of one client and their values.
struct Model {
    kind: Kind,
    /// There is only one node, so blocking commands are allowed.
    is_alone: bool,
    random: Random,
    number: usize,
    held: HashMap<usize, Vec<u8>>,
}

impl Model {
    fn value(&mut self, behaviour: Behaviour) -> Vec<u8> {
        let len = match self.random.below(if behaviour == Behaviour::Calm { 200_000 } else { 1000 }) {
            0 => 1_000_000,
            1..40 => self.random.below(40_000),
            40..60 => 60_000 + self.random.below(10_000),
            60..70 => 0,
            _ => self.random.below(200),
        };
        self.random.bytes(len)
    }

    fn step(&mut self, behaviour: Behaviour, writes_in_ten: usize) -> Exchange {
        let key = self.random.below(8);
        let name = format!("client:{}:{key}", self.number);
        if self.random.below(10) < writes_in_ten {
            let value = self.value(behaviour);
            self.held.insert(key, value.clone());
            return match self.kind {
                Kind::Redis => (request([&b"SET"[..], name.as_bytes(), &value]), b"+OK\r\n".to_vec()),
                Kind::Memcached => {
                    let line = format!("set {name} 0 0 {}\r\n", value.len()).into_bytes();
                    ([&line[..], &value, b"\r\n"].concat(), b"STORED\r\n".to_vec())
                }
            };
        }
        match self.kind {
            Kind::Redis => self.redis(behaviour, key, &name),
            Kind::Memcached => self.memcached(behaviour, key, &name),
        }
    }

    fn redis(&mut self, behaviour: Behaviour, key: usize, name: &str) -> Exchange {
        let held = self.held.get(&key);
        let len = held.map_or(0, Vec::len);
        let ask = |words: &[&str], reply: Vec<u8>| (request(words), reply);
        match self.random.below(if behaviour == Behaviour::Calm { 80 } else { 100 }) {
            0..10 => ask(&["STRLEN", name], format!(":{len}\r\n").into()),
            10..20 => ask(&["EXISTS", name], format!(":{}\r\n", usize::from(held.is_some())).into()),
            20..30 => {
                let part = held.map_or(&b""[..], |held| &held[len.min(3)..len.min(100)]);
                ask(&["GETRANGE", name, "3", "99"], bulk(Some(part)))
            }
            80..88 => ask(&["PING"], b"+PONG\r\n".to_vec()),
            88..94 => ask(&["MGET", name], [b"*1\r\n", &bulk(held.map(Vec::as_slice))[..]].concat()),
            // Slow commands: a script, and one on a private datastore connection.
            94..98 => ask(&["EVAL", "for i = 1, 20000 do end return #KEYS", "1", name], b":1\r\n".to_vec()),
            98 if self.is_alone => ask(&["BLPOP", &format!("{name}:none"), "0.01"], b"*-1\r\n".to_vec()),
            _ => ask(&["GET", name], bulk(held.map(Vec::as_slice))),
        }
    }

    fn memcached(&mut self, behaviour: Behaviour, key: usize, name: &str) -> Exchange {
        let held = self.held.get(&key);
        let values = |count: usize| -> Vec<u8> {
            let value = held.map_or(Vec::new(), |held| {
                [format!("VALUE {name} 0 {}\r\n", held.len()).as_bytes(), held, b"\r\n"].concat()
            });
            [value.repeat(count), b"END\r\n".to_vec()].concat()
        };
        match self.random.below(if behaviour == Behaviour::Calm { 8 } else { 10 }) {
            8 => (format!("get {name} {name}:none\r\n").into(), values(1)),
            9 => (format!("delete {name}:none\r\n").into(), b"NOT_FOUND\r\n".to_vec()),
            _ => (format!("get {name}\r\n").into(), values(1)),
        }
    }
}

fn bulk(value: Option<&[u8]>) -> Vec<u8> {
    match value {
        None => b"$-1\r\n".to_vec(),
        Some(value) => [format!("${}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat(),
    }
}

/// Connects, behaves calmly until the kernel serves the client, then changes its behaviour, and disconnects at any
/// time.
fn client(mut model: Model, address: SocketAddr, is_over: &AtomicBool) -> u64 {
    let mut checked = 0;
    while !is_over.load(Ordering::Relaxed) {
        let mut client =
            if model.random.one_in(3) { Client::connect(address) } else { Client::connect_nonblocking(address) };
        for phase in 0..1 + model.random.below(8) {
            let behaviour = match phase {
                0 => Behaviour::Calm,
                _ => model.random.pick(&[Behaviour::Calm, Behaviour::Patient, Behaviour::Hasty]),
            };
            let steps = match behaviour {
                Behaviour::Calm => 40 + model.random.below(200),
                Behaviour::Patient => model.random.below(60),
                Behaviour::Hasty => 1 + model.random.below(10),
            };
            let writes_in_ten = model.random.pick(&[0, 1, 5]);
            for _ in 0..steps {
                checked += turn(&mut client, &mut model, behaviour, writes_in_ten);
                if is_over.load(Ordering::Relaxed) {
                    return checked;
                }
            }
        }
    }
    checked
}

fn turn(client: &mut Client, model: &mut Model, behaviour: Behaviour, writes_in_ten: usize) -> u64 {
    let burst = if behaviour == Behaviour::Hasty { 1 + model.random.below(30) } else { 1 };
    let asked: Vec<Exchange> = (0..burst).map(|_| model.step(behaviour, writes_in_ten)).collect();
    let bytes: Vec<u8> = asked.iter().flat_map(|(bytes, _)| bytes.clone()).collect();
    let mut cuts: Vec<usize> = match behaviour {
        Behaviour::Patient | Behaviour::Hasty if model.random.one_in(3) => {
            (0..3).map(|_| model.random.below(bytes.len())).collect()
        }
        // Each request is written by itself.
        Behaviour::Hasty if model.random.one_in(2) => {
            (1..burst).map(|count| asked[..count].iter().map(|(bytes, _)| bytes.len()).sum()).collect()
        }
        _ => Vec::new(),
    };
    cuts.sort_unstable();
    let mut writer = client.writer();
    std::thread::scope(|scope| {
        // A burst may exceed the socket buffers, so replies are read meanwhile.
        let writing = (bytes.len() > 60_000).then(|| scope.spawn(|| writer.send_cut(&bytes, &cuts)));
        if writing.is_none() {
            client.send_cut(&bytes, &cuts);
        }
        asked.iter().for_each(|asked| hear(client, asked));
        if let Some(writing) = writing {
            writing.join().expect("no panic").expect("written");
        }
    });
    asked.len() as u64
}

/// Compares the first bytes before it waits for the rest, so that a wrong reply fails at once.
fn hear(client: &mut Client, (request, expected): &Exchange) {
    let (head, rest) = expected.split_at(expected.len().min(4));
    for part in [head, rest] {
        let got = client.bytes(part.len());
        if got != part {
            let at = got.iter().zip(part).position(|(got, part)| got != part).unwrap_or_default();
            let shown = |bytes: &[u8]| bytes[at..bytes.len().min(at + 60)].escape_ascii().to_string();
            let request = request[..request.len().min(60)].escape_ascii();
            // Show the complete text of an error.
            let more = if got.starts_with(b"-") || got == b"SERV" { client.line() } else { String::new() };
            panic!("to {request} after {at} bytes\n should come {}\n is          {}{more}", shown(part), shown(&got));
        }
    }
}

/// Runs clients of these nodes while `disturb` runs. Ends after the given time, but not before the kernel has served a
/// minimum number of requests.
fn check(kind: Kind, nodes: &[&Node], clients: usize, seconds: u64, disturb: impl Fn(&AtomicBool) + Sync) {
    let seed = random::seed();
    let start = Instant::now();
    let (end, give_up_at) = (start + random::seconds(seconds), start + random::seconds(seconds) + 2 * TIMEOUT);
    let all = |name: &str| nodes.iter().map(|node| crate::count(node, name)).sum::<u64>();
    let routed = || nodes.iter().map(|node| crate::verdicts(node, "routed")).sum::<u64>();
    let is_over = AtomicBool::new(false);
    let checked: u64 = std::thread::scope(|scope| {
        let end_all = SetOnDrop(&is_over);
        scope.spawn(|| disturb(&is_over));
        let clients: Vec<_> = (0..clients)
            .map(|number| {
                let (address, is_over) = (nodes[number % nodes.len()].address(), &is_over);
                let random = Random::from_seed(seed ^ (number as u64) << 40);
                let model = Model { kind, is_alone: nodes.len() == 1, random, number, held: HashMap::new() };
                scope.spawn(move || client(model, address, is_over))
            })
            .collect();
        let lacks_shortcut = || nodes[0].try_stat("local_on") == Some(1) && all("verdicts_local_to_daemon") == 0;
        let is_enough = || Instant::now() > end && (routed() > 100 && !lacks_shortcut() || Instant::now() > give_up_at);
        while !is_enough() && !clients.iter().any(std::thread::ScopedJoinHandle::is_finished) {
            std::thread::sleep(Duration::from_millis(100));
        }
        drop(end_all);
        let checked = clients.into_iter().map(|client| client.join());
        checked.map(|checked| checked.unwrap_or_else(|_| panic!("a wrong reply, seed {seed}"))).sum()
    });
    let (routed, adopted, broken, torn) = (routed(), all("flows_adopted"), all("flows_broken"), all("flows_torn"));
    println!("{checked} replies checked, {routed} of them routed; {adopted} adopted, {broken} broken, {torn} torn");
    assert_eq!(all("flows_spoiled"), 0);
    assert!(routed > 100, "{checked} checked, {routed} routed, {adopted} adopted");
}

/// Everything that an operator may do at any time, repeated.
fn switch(node: &Node, is_over: &AtomicBool) {
    while !is_over.load(Ordering::Relaxed) {
        for mode in ["off", "on"] {
            crate::switch_kernel(node, mode);
            std::thread::sleep(Duration::from_millis(70));
        }
        for path in ["/set_consistency/read/dc_quorum", "/set_consistency/read/dc_one"] {
            assert!(node.get(path).starts_with("OK"), "{path}");
            std::thread::sleep(Duration::from_millis(70));
        }
    }
}

#[test]
fn replies_match_the_model_for_every_request_pattern() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = crate::node(&[PATIENT]) else { return };
    check(Kind::Redis, &[&node], 12, 6, |_| {});
}

/// The daemon answers all clients while there are many, the kernel while there are few.
#[test]
fn order_holds_while_the_number_of_clients_changes() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = crate::node(&["kernel: {mode: required}", PATIENT]) else { return };
    let crowd = |is_over: &AtomicBool| {
        while !is_over.load(Ordering::Relaxed) {
            let end = Instant::now() + Duration::from_millis(500);
            std::thread::scope(|scope| {
                for _ in 0..12 {
                    scope.spawn(|| {
                        let mut client = node.client();
                        while Instant::now() < end {
                            assert_eq!(client.ask("GET nothing"), Value::Null);
                        }
                    });
                }
            });
            std::thread::sleep(Duration::from_millis(700));
        }
    };
    check(Kind::Redis, &[&node], 3, 6, crowd);
}

#[test]
fn order_holds_with_one_worker_and_few_flows() {
    let _alone = crate::alone();
    let lines = ["workers: 1", "datastore_connections: 1", PATIENT];
    let Some((_datastore, node)) = crate::node(&lines) else { return };
    check(Kind::Redis, &[&node], 6, 4, |_| {});
}

#[test]
fn order_holds_while_the_fast_path_is_switched_off_and_on() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = crate::node(&[PATIENT]) else { return };
    check(Kind::Redis, &[&node], 12, 6, |is_over| switch(&node, is_over));
}

#[test]
fn order_holds_with_memcached() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = crate::node_before(Datastore::memcached(), &[PATIENT]) else { return };
    check(Kind::Memcached, &[&node], 12, 4, |is_over| switch(&node, is_over));
}

#[test]
fn order_holds_on_the_local_route() {
    let _alone = crate::alone();
    for (kind, hot_keys) in [(Kind::Redis, "off"), (Kind::Redis, "auto"), (Kind::Memcached, "off")] {
        let lines = [crate::local::LOCAL, PATIENT, &format!("hot_keys: {{mode: {hot_keys}}}")];
        let Some((_datastore, node)) = crate::node_before(Datastore::start(kind), &lines) else { return };
        check(kind, &[&node], 8, 3, |is_over| {
            until("requests skip TCP", || crate::verdicts(&node, "local_routed") > 20);
            until("the daemon is reached without TCP", || crate::verdicts(&node, "local_to_daemon") > 0);
            if kind == Kind::Memcached {
                switch(&node, is_over);
            }
        });
    }
}

/// Two of three keys belong to other nodes, so the kernel must not answer for them.
#[test]
fn order_holds_in_a_ring_of_several_nodes() {
    let _alone = crate::alone();
    if crate::cgroup().is_none() {
        return;
    }
    let shape = Shape::redis(1, 1, 3).line(crate::local::LOCAL).line(PATIENT);
    let Some(cluster) = Cluster::start(shape) else { return };
    let nodes: Vec<&Node> = cluster.members.iter().map(|member| &member.node).collect();
    check(Kind::Redis, &nodes, 12, 6, |is_over| switch(nodes[0], is_over));
    assert!(nodes.iter().map(|node| crate::verdicts(node, "not_owner")).sum::<u64>() > 10);
}
