//! Common client libraries in three languages, with their default settings.

use std::path::Path;
use std::process::Command;

use dynomite_tests::need::{need, skip, tools};
use dynomite_tests::{Cluster, Datastore, Kind, Node, NodeOptions, Shape};
use redis::TypedCommands;

/// Runs a script with a client library against the node. It prints `fine` or the error.
#[track_caller]
fn check(mut command: Command, script: &str, node: &Node) {
    let address = node.address();
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/clients").join(script));
    let output = command
        .args([address.ip().to_string(), address.port().to_string()])
        .args(node.password())
        .output()
        .expect("the interpreter starts");
    let said = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && said.ends_with("fine\n"), "{script}:\n{said}");
}

/// Returns a Python that has this module among the current libraries of `cargo xtask setup`.
pub fn python(module: &str) -> Option<Command> {
    python_with("python", module)
}

fn python_with(libraries: &str, module: &str) -> Option<Command> {
    let mut command = Command::new(need("python3")?);
    command.env("PYTHONPATH", tools().join(libraries));
    let mut probe = Command::new(command.get_program());
    probe
        .envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))))
        .args(["-c", &format!("import {module}")]);
    if !probe.output().is_ok_and(|output| output.status.success()) {
        skip(&format!("python3 has no {module}"));
        return None;
    }
    Some(command)
}

#[test]
fn redis_py_of_today() {
    let (Some(python), Some(datastore)) = (python("redis"), Datastore::redis()) else { return };
    check(python, "redis_py.py", &Node::before(&datastore));
}

/// Debian 12's version, which is older than the HELLO command.
#[test]
fn redis_py_of_the_distribution() {
    let (Some(python), Some(datastore)) = (python_with("python-old", "redis"), Datastore::redis()) else {
        return;
    };
    check(python, "redis_py.py", &Node::before(&datastore));
}

#[test]
fn ioredis() {
    let (Some(command), Some(datastore)) = (ioredis_command(), Datastore::redis()) else { return };
    check(command, "ioredis.js", &Node::before(&datastore));
}

#[test]
fn bullmq_gets_every_event_and_loses_no_job_when_the_leader_is_killed() {
    for (level, kills) in [("dc_one", false), ("dc_quorum", false), ("dc_quorum", true)] {
        let shape = Shape::log(1, 3, 1)
            .line(&format!("read_consistency: {level}"))
            .line(&format!("write_consistency: {level}"));
        let (Some(mut command), Some(cluster)) = (ioredis_command(), Cluster::start(shape)) else { return };
        let leader = cluster.until_led();
        let node = |step: usize| &cluster.members[(leader + step) % 3].node;
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/clients/bullmq.js")).arg("300");
        command.args([1, 2, usize::from(kills), 2].map(|step| node(step).address().to_string()));
        let output = command.args(kills.then(|| node(0).process().pid().to_string())).output().expect("node starts");
        let seen: serde_json::Value = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)));
        let wanted = serde_json::json!({ "run": 300, "repeated": 0, "events": 300, "errors": [], "perSecond": seen["perSecond"] });
        assert_eq!(seen, wanted, "{level}, with a kill: {kills}");
    }
}

fn ioredis_command() -> Option<Command> {
    node_command("ioredis")
}

/// Returns the command with which `node` runs scripts that use this package.
pub fn node_command(package: &str) -> Option<Command> {
    let modules = tools().join("node/node_modules");
    let mut command = Command::new(need("node")?);
    if !modules.join(package).is_dir() {
        skip(&format!("{package} is not installed"));
        return None;
    }
    command.env("NODE_PATH", modules);
    Some(command)
}

/// Clients of Redis Cluster find the owners of their keys themselves, so no node asks another one for a read.
#[test]
fn clients_of_redis_cluster() {
    let shape = Shape::redis(1, 2, 3).line("hash: redis_cluster").line("cluster_redirects: on");
    let Some(cluster) = Cluster::start(shape) else { return };
    let node = &cluster.members[0].node;
    let asked = || cluster.members.iter().map(|member| member.node.stat("peer_requests")).sum::<u64>();
    if let Some(python) = python("redis") {
        let before = asked();
        check(python, "redis_py_cluster.py", node);
        // Without the log, each of some 300 writes is a request to the other rack. Two of three reads would be passed on,
        // too, and some are when a datastore is slow.
        let (asked, writes) = (asked() - before, if node.has_log() { 0 } else { 300 });
        assert!((writes..writes + 120).contains(&asked), "{asked} requests between nodes");
    }
    if let Some(command) = ioredis_command() {
        check(command, "ioredis_cluster.js", node);
    }
}

#[test]
fn a_cluster_serves_the_libraries_as_one_redis() {
    for shape in [Shape::redis(1, 3, 1), Shape::redis(1, 2, 3).line("hash_tag: '{}'")] {
        let shape = shape.line("read_consistency: dc_quorum").line("write_consistency: dc_quorum");
        let Some(cluster) = Cluster::start(shape) else { return };
        check_libraries(&cluster);
    }
}

pub fn check_libraries(cluster: &Cluster) {
    let node = &cluster.members[0].node;
    if let Some(python) = python("redis") {
        check(python, "redis_py.py", node);
    }
    if let Some(command) = ioredis_command() {
        check(command, "ioredis.js", node);
    }
    let login = node.password().map_or_default(|password| format!(":{password}@"));
    for protocol in ["resp2", "resp3"] {
        check_redis_rs(&format!("redis://{login}{}/?protocol={protocol}", node.address()));
    }
}

#[test]
fn pymemcache() {
    let (Some(python), Some(datastore)) = (python("pymemcache"), Datastore::memcached()) else {
        return;
    };
    check(python, "pymemcache_py.py", &Node::before(&datastore));
}

#[test]
fn redis_rs() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    for protocol in ["resp2", "resp3"] {
        check_redis_rs(&format!("redis://{}/?protocol={protocol}", node.address()));
    }
}

#[test]
fn redis_rs_before_the_embedded_datastore() {
    let node = Node::start(NodeOptions::embedded(Kind::Redis));
    check_redis_rs(&format!("redis://{}/?protocol=resp3", node.address()));
}

fn check_redis_rs(url: &str) {
    let client = redis::Client::open(url).expect("a url");
    let mut connection = client.get_connection().expect("connects");
    redis::cmd("FLUSHALL").exec(&mut connection).expect("FLUSHALL");
    connection.set("s", "hello").expect("SET");
    assert_eq!(connection.get("s").expect("GET").as_deref(), Some("hello"));
    assert_eq!(connection.get("none").expect("GET"), None);
    assert_eq!(connection.hset("h", "f", 1).expect("HSET"), 1);
    assert_eq!(connection.hgetall("h").expect("HGETALL").get("f").map(String::as_str), Some("1"));
    assert_eq!(connection.sadd("e", &["a", "b"]).expect("SADD"), 2);
    assert_eq!(connection.smembers("e").expect("SMEMBERS").len(), 2);
    assert_eq!(connection.zadd("z", "m", 1.5).expect("ZADD"), 1);
    assert_eq!(connection.zscore("z", "m").expect("ZSCORE"), Some(1.5));
    let all: (i64, i64, Vec<Option<String>>) = redis::pipe()
        .atomic()
        .incr("{s}n", 1)
        .incr("{s}n", 2)
        .mget(&["s", "{s}none"])
        .query(&mut connection)
        .expect("MULTI");
    assert_eq!(all, (1, 3, vec![Some("hello".into()), None]));
    let mut other = client.get_connection().expect("connects");
    let mut pubsub = other.as_pubsub();
    pubsub.subscribe("news").expect("SUBSCRIBE");
    assert_eq!(connection.publish("news", "first").expect("PUBLISH"), 1);
    assert_eq!(pubsub.get_message().expect("a message").get_payload::<String>().expect("text"), "first");
}
