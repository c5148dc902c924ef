//! Another process takes over while clients work: no client is refused, nothing is lost, and nothing is executed twice.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use dynomite_tests::need::{need, skip, tools};
use dynomite_tests::resp::words;
use dynomite_tests::{Cluster, Datastore, Kind, Node, NodeOptions, Shape, Value, until};
use nix::sys::signal::Signal;

use super::load::{Load, Seen};

/// Waits until clients of the load have been served some more.
fn until_more(load: &Load) {
    let before = load.answered();
    until("clients are served", || load.answered() > before + 100);
}

#[test]
fn no_client_is_refused_while_a_node_is_restarted() {
    let Some(datastore) = Datastore::redis() else { return };
    let mut node = Node::start(NodeOptions::before(&datastore).line("handover_seconds: 600"));
    let loads = [("steady", 4, 1, false), ("pipelines", 4, 50, false), ("new", 4, 2, true)]
        .map(|(key, clients, pipeline, is_new)| (key, Load::start(node.address(), key, clients, pipeline, is_new)));
    // It ends with an error if a connection is lost.
    let benchmark = need("redis-benchmark").map(|program| {
        let (host, port) = (node.address().ip().to_string(), node.address().port().to_string());
        let words = ["-h", &host, "-p", &port, "-c", "10", "-P", "4", "-n", "20000", "-t", "set,get", "-q"];
        Command::new(program).args(words).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")
    });
    let pool = python().map(|mut python| {
        let address = node.address();
        python.args([address.ip().to_string(), address.port().to_string()]).stdout(Stdio::piped());
        python.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")
    });
    let first = node.process().pid();
    for _ in 0..2 {
        loads.iter().for_each(|(_, load)| until_more(load));
        let pid = node.replace().expect("another process serves");
        assert!(node.processes().contains(&pid));
        assert!(node.get("/v1/server").contains(&format!("\"pid\":{pid},")), "{}", node.get("/v1/server"));
    }
    loads.iter().for_each(|(_, load)| until_more(load));
    if let Some(benchmark) = benchmark {
        let output = benchmark.wait_with_output().expect("it ends");
        let said = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
        assert!(output.status.success() && !said.contains("rror"), "{said}");
    }
    if let Some(mut pool) = pool {
        drop(pool.stdin.take());
        let output = pool.wait_with_output().expect("it ends");
        let said = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
        assert!(output.status.success() && said.ends_with("fine\n"), "{said}");
    }
    for (key, load) in loads {
        let Seen { answered, ended, faults } = load.stop();
        assert!(faults.is_empty() && ended == 0, "{key}: {ended} {faults:?}");
        assert_eq!(datastore.client().ask(&format!("GET {key}")), Value::bulk(answered.to_string()), "{key}");
    }
    // The first one is still the parent of the node.
    until("the replaced processes have ended", || node.processes().len() == 2);
    assert!(node.processes().contains(&first));
}

/// A pool of redis-py, which works until its standard input ends.
fn python() -> Option<Command> {
    let mut command = Command::new(need("python3")?);
    command.env("PYTHONPATH", tools().join("python"));
    let mut probe = Command::new(command.get_program());
    probe.env("PYTHONPATH", tools().join("python")).args(["-c", "import redis"]);
    if !probe.output().is_ok_and(|output| output.status.success()) {
        skip("python3 has no redis");
        return None;
    }
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/clients/redis_py_pool.py"));
    Some(command)
}

/// Half of the keys are the other node's, which is restarted.
#[test]
fn other_nodes_go_on_with_the_new_process() {
    let Some(mut cluster) = Cluster::start(Shape::redis(1, 1, 2)) else { return };
    let address = cluster.members[0].node.address();
    let loads: Vec<(String, Load)> = (0..6)
        .map(|number| format!("key-{number}"))
        .map(|key| (key.clone(), Load::start(address, &key, 1, 5, false)))
        .collect();
    for _ in 0..3 {
        loads.iter().for_each(|(_, load)| until_more(load));
        cluster.members[1].node.replace().expect("another process serves");
    }
    loads.iter().for_each(|(_, load)| until_more(load));
    for (key, load) in loads {
        let seen = load.stop();
        assert!(seen.faults.is_empty() && seen.ended == 0, "{key}: {seen:?}");
        assert_eq!(cluster.client(0).ask(&format!("GET {key}")), Value::bulk(seen.answered.to_string()), "{key}");
    }
    until("the replaced processes have ended", || cluster.members[1].node.processes().len() == 2);
}

#[test]
fn a_restart_that_fails_changes_nothing() {
    let Some(datastore) = Datastore::redis() else { return };
    let mut node = Node::before(&datastore);
    node.settings.lines.push("timeout: soon".to_owned());
    node.write_configuration();
    let why = node.replace().expect_err("the configuration is invalid");
    assert!(why.contains("did not start serving"), "{why}");
    assert!(node.log().contains("is not a number") && node.log().contains("keeps serving"), "{}", node.log());
    assert_eq!((node.client().ask("PING").text(), node.processes().len()), ("PONG".to_owned(), 1));
    node.post("/v1/state?state=standby");
    assert!(node.replace().expect_err("refused").contains("its state is STANDBY"));
    let mut embedded = Node::start(NodeOptions::embedded(Kind::Redis));
    assert!(embedded.replace().expect_err("refused").contains("the embedded datastore would be lost"));
}

#[test]
fn the_requests_of_a_replaced_process_count_at_its_successor() {
    let Some(datastore) = Datastore::redis() else { return };
    let mut node =
        Node::start(NodeOptions::before(&datastore).line("handover_seconds: 60").line("kernel: {mode: off}"));
    let mut old = node.client();
    assert_eq!(old.ask("INCR n"), Value::Integer(1));
    node.replace().expect("another process serves");
    until("it is known", || node.get("/v1/server").contains("\"clients_of_replaced\":1"));
    (2..=51).for_each(|count| assert_eq!(old.ask("INCR n"), Value::Integer(count)));
    until("the writes count", || node.stat("client_write_requests") == 50);
    until("their latencies count", || node.get("/metrics").contains("latency_seconds_count{class=\"write\"} 50\n"));
    until("their command counts", || node.get("/metrics").contains("command=\"incr\"} 50\n"));
}

#[test]
fn a_replaced_process_obeys_while_it_has_clients() {
    let Some(datastore) = Datastore::redis() else { return };
    let mut node = Node::start(NodeOptions::before(&datastore).line("handover_seconds: 60"));
    let mut old = node.client();
    assert_eq!(old.ask("SET k 1").text(), "OK");
    node.replace().expect("another process serves");
    until("it is known", || node.get("/v1/server").contains("\"clients_of_replaced\":1"));
    node.post("/v1/state?state=standby");
    assert!(matches!(old.ask("GET k"), Value::Error(_)));
    node.post("/v1/state?state=normal");
    assert_eq!(old.ask("GET k"), Value::bulk("1"));
    let mut new = node.client();
    assert_eq!(new.ask("CLIENT PAUSE 600000 WRITE").text(), "OK");
    old.send(&words("SET k 2"));
    assert!(old.is_silent(Duration::from_millis(200)));
    assert_eq!(new.ask("CLIENT UNPAUSE").text(), "OK");
    assert_eq!(old.reply().text(), "OK");
    let (host, port) = (node.stats_address().ip().to_string(), node.stats_address().port().to_string());
    let words = ["admin", "-a", &host, "-s", &port, "drain", "--wait"];
    assert!(Command::new(&node.settings.program).args(words).status().expect("it runs").success());
    assert!(old.is_closed() && new.is_closed());
    assert_eq!(node.ended(), Some(0));
}

/// The old process would go on to route by the ring that it had.
#[test]
fn a_replaced_process_closes_its_connections_when_the_ring_changes() {
    let Some(mut cluster) = Cluster::start(Shape::redis(1, 3, 2).line("enable_gossip: true")) else { return };
    let mut old = cluster.client(0);
    cluster.members[0].node.replace().expect("another process serves");
    until("the new process knows the ring", || cluster.members[0].node.http("GET", "/readyz", "").0 == 200);
    assert_eq!(old.ask("SET k 1").text(), "OK");
    cluster.members[5].node.post("/v1/leave?when=now");
    assert!(old.is_closed());
    assert_eq!(cluster.client(0).ask("GET k"), Value::bulk("1"));
}

/// The other replica misses writes of a client that stays with the old process, which keeps hints only in memory.
#[test]
fn hints_survive_a_restart_in_memory() {
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 2, 1)) else { return };
    let mut old = cluster.client(0);
    cluster.members[1].node.kill();
    until("it is missed", || {
        old.ask("SET before 1").text() == "OK" && !cluster.members[0].node.get("/v1/hints").contains("[]")
    });
    cluster.members[0].node.replace().expect("another process serves");
    assert_eq!(old.ask("SET after 1").text(), "OK");
    drop(old);
    cluster.members[1].node.restart();
    let mut datastore = cluster.members[1].datastore.as_ref().expect("a Redis").client();
    for key in ["before", "after"] {
        until(key, || datastore.ask(&format!("GET {key}")) == Value::bulk("1"));
    }
}

#[test]
fn a_node_stops_while_a_new_program_hangs() {
    let Some(datastore) = Datastore::redis() else { return };
    let directory = tempfile::tempdir().expect("a directory");
    let program = directory.path().join("dynomite");
    let mut settings = NodeOptions::before(&datastore);
    std::fs::copy(&settings.program, &program).expect("copied");
    settings.program = program.clone();
    let mut node = Node::start(settings);
    std::fs::remove_file(&program).expect("removed");
    std::fs::write(&program, "#!/bin/sh\nexec sleep 600\n").expect("written");
    std::fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("executable");
    node.process().signal(Signal::SIGUSR2);
    until("it is being restarted", || node.log().contains("restarting: another process"));
    assert!(node.serves());
    let started = std::time::Instant::now();
    node.process().signal(Signal::SIGTERM);
    assert_eq!(node.ended(), Some(0));
    assert!(started.elapsed() < Duration::from_secs(20));
}

#[test]
fn an_operator_finds_everything_as_it_was() {
    let Some(datastore) = Datastore::redis() else { return };
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("users.acl");
    let users = "user default on nopass ~* &* +@all\n";
    std::fs::write(&path, format!("{users}user app on >secret ~* +@all\n")).expect("written");
    let settings = NodeOptions::before(&datastore).line("handover_seconds: 60").line("workers: 1");
    let mut node = Node::start(settings.line(&format!("acl_file: {}", path.display())));
    let mut old = node.client();
    assert_eq!(old.ask("AUTH app secret"), Value::ok());
    assert_eq!(old.ask("CLIENT PAUSE 600000 WRITE"), Value::ok());
    assert!(node.replace().expect_err("refused").contains("clients are paused"));
    assert_eq!(old.ask("CLIENT UNPAUSE"), Value::ok());
    assert!(node.get("/set_consistency/read/dc_safe_quorum").starts_with("OK"));
    node.replace().expect("another process serves");
    assert!(node.get("/get_consistency").contains("Read Consistency: DC_SAFE_QUORUM"));
    // Commands to the new process also apply to the replaced one.
    std::fs::write(&path, users).expect("written");
    assert_eq!(node.client().ask("ACL LOAD"), Value::ok());
    assert!(old.is_closed(), "its user is gone");
}
