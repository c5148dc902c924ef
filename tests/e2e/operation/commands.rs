//! The node with Redis' own tools.

use std::time::{Duration, Instant};

use dynomite_tests::resp::words;
use dynomite_tests::{Datastore, Node, NodeOptions, Value, until};

#[test]
fn info_has_the_node_and_its_clients() {
    let Some(mut datastore) = Datastore::redis() else { return };
    let node = Node::start(NodeOptions::before(&datastore).line("datacenter: here"));
    let mut others: Vec<_> = (0..3).map(|_| node.client()).collect();
    others.iter_mut().for_each(|client| _ = client.ask("PING"));
    until("the harness' own client is gone", || node.stat("client_connections") == 3);
    let mut client = node.client();
    for version in [2, 3] {
        client.ask(&format!("HELLO {version}"));
        let info = client.ask("INFO").text();
        assert!(info.contains("# Server\r\nredis_version:"), "{info}");
        assert!(info.contains("\r\n\r\n# Clients\r\nconnected_clients:4\r\n"), "{info}");
        assert!(info.contains("\r\n\r\n# Dynomite\r\ndynomite_version:") && info.ends_with("\r\n"), "{info}");
        assert!(
            info.contains("\r\ndynomite_datacenter:here\r\n") && info.contains("\r\ndynomite_state:NORMAL\r\n"),
            "{info}"
        );
        assert!(client.ask("INFO clients").text().contains("# Clients\r\nconnected_clients:4\r\n"));
        assert!(!client.ask("INFO server").text().contains("# Dynomite"));
    }
    datastore.kill();
    until("the node knows", || node.http("GET", "/readyz", "").0 == 503);
    let info = client.ask("INFO dynomite").text();
    assert!(info.contains("# Dynomite\r\n") && info.contains("dynomite_not_ready:the datastore"), "{info}");
}

#[test]
fn options_are_read_and_set() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let mut client = node.client();
    let timeout = |value: &str| Value::Array(vec![Value::bulk("dynomite.timeout"), Value::bulk(value)]);
    assert_eq!(client.ask("CONFIG GET dynomite.time*ut"), timeout("5000"));
    assert_eq!(client.ask("CONFIG SET dynomite.timeout 700 dynomite.read_consistency dc_quorum"), Value::ok());
    assert_eq!(client.ask("CONFIG GET dynomite.timeout"), timeout("700"));
    assert!(node.get("/v1/consistency").contains("\"read\":\"DC_QUORUM\""));
    assert!(client.ask("CONFIG SET dynomite.backlog 7").text().contains("cannot be set while the node runs"));
    assert!(client.ask("CONFIG SET dynomite.timeout 900 dynomite.backlog 7").is_error());
    assert_eq!(client.ask("CONFIG GET dynomite.timeout"), timeout("700"), "all options are set, or none");
    assert!(client.ask("CONFIG SET maxmemory 7").text().contains("options of the datastore are set there"));
    assert_eq!(client.ask("CONFIG GET maxmemory").elements().len(), 2, "the datastore's");
}

#[test]
fn clients_wait_while_they_are_paused() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let (mut operator, mut client) = (node.client(), node.client());
    assert_eq!(operator.ask("CLIENT PAUSE 60000 WRITE"), Value::ok());
    assert!(matches!(client.ask("GET k"), Value::Null | Value::Bulk(_)), "reads go on");
    client.send(&words("SET k v"));
    assert!(client.is_silent(Duration::from_millis(100)));
    assert_eq!(operator.ask("CLIENT UNPAUSE"), Value::ok());
    assert_eq!(client.reply(), Value::ok());
    let before = Instant::now();
    assert_eq!(operator.ask("CLIENT PAUSE 300"), Value::ok());
    assert_eq!(client.ask("GET k"), Value::bulk("v"));
    assert!(
        (Duration::from_millis(290)..Duration::from_secs(20)).contains(&before.elapsed()),
        "{:?}",
        before.elapsed()
    );
}

#[test]
fn a_client_that_does_not_read_can_be_killed() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let (mut operator, mut deaf) = (node.client(), node.client());
    operator.call([b"SET".as_slice(), b"k", &vec![b'x'; 1 << 20]]);
    let id = deaf.ask("CLIENT ID").text();
    deaf.send(&words("GET k").repeat(30));
    let list = format!("CLIENT LIST ID {id}");
    until("replies wait for it", || !operator.ask(&list).text().contains(" omem=0 "));
    assert_eq!(operator.ask(&format!("CLIENT KILL ID {id}")), Value::Integer(1));
    until("it is gone", || !operator.ask(&list).text().contains("omem="));
}

#[test]
fn slow_requests_and_latencies_are_the_nodes() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::start(NodeOptions::before(&datastore).line("slow_request_time: 50"));
    let mut client = node.client();
    client.ask("SET k v");
    let script = "local t = redis.call('TIME') local e = t[1] * 1000000 + t[2] + 100000
        repeat t = redis.call('TIME') until t[1] * 1000000 + t[2] > e return 1";
    assert_eq!(client.call(["EVAL", script, "1", "k"]), Value::Integer(1));
    until("it is logged", || client.ask("SLOWLOG LEN") == Value::Integer(1));
    let log = client.ask("SLOWLOG GET");
    let entry = log.elements()[0].elements();
    assert_eq!(
        (entry.len(), entry[3].elements()[0].text().as_str(), entry[3].elements()[1].text().as_str()),
        (6, "eval", "k")
    );
    assert!(matches!(entry[2], Value::Integer(micros) if micros >= 100_000), "{entry:?}");
    let latencies = client.ask("LATENCY HISTOGRAM write");
    assert_eq!((latencies.elements().len(), latencies.elements()[0].text().as_str()), (2, "write"));
    assert_eq!(client.ask("LATENCY HISTOGRAM set").elements()[0].text(), "write");
    assert_eq!(client.ask("SLOWLOG RESET"), Value::ok());
    assert!(!node.get("/v1/slow-log").contains("eval"));
}

#[test]
fn clients_have_totals() {
    let node = Node::start(NodeOptions::embedded(dynomite_tests::Kind::Redis));
    let mut client = node.client();
    for _ in 0..3 {
        client.call(["PING"]);
    }
    let line = client.ask("CLIENT INFO").text();
    assert!(line.ends_with(" tot-net-in=42 tot-net-out=21 tot-cmds=3\n"), "{line}");
}
