//! Guarantees for an adopted client: it reads its own writes, gets replies within the timeout and in its protocol, and
//! adoption and release cause no delay.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dynomite_tests::cluster::{Cluster, Shape};
use dynomite_tests::netns::Netns;
use dynomite_tests::resp::request;
use dynomite_tests::{Client, Datastore, Host, Kind, Node, NodeOptions, SetOnDrop, Value, until};

use crate::{FORCED, Served, adopted, count, node, node_before, real_or_emulated, verdicts};

/// With the log, the kernel answers only some time after the datastore has caught up.
#[test]
fn a_client_reads_its_own_writes_whatever_our_datastore_has_to_do() {
    check_own_writes(Shape::log(1, 3, 1), 5, true);
}

/// On an emulated machine, ten reads may be over before the kernel answers again.
#[test]
fn a_client_of_a_plain_cluster_reads_its_own_writes() {
    check_own_writes(Shape::plain(1, 3, 1), real_or_emulated(50, 5), real_or_emulated(false, true));
}

/// Other replicas confirm a write before the local datastore has read it, because many other writes are queued there.
fn check_own_writes(shape: Shape, rounds: u64, waits_for_kernel: bool) {
    let _alone = crate::alone();
    let shape =
        shape.line(FORCED).line("read_consistency: DC_ONE").line("write_consistency: DC_QUORUM").line("workers: 1");
    let (Some(_), Some(cluster)) = (crate::cgroup(), Cluster::start(shape)) else { return };
    // A pause of the leader's datastore would fail the writes.
    let member = &cluster.members[if cluster.members[0].node.has_log() { (cluster.until_led() + 1) % 3 } else { 0 }];
    let datastore = member.datastore.as_ref().expect("a Redis of its own");
    let mut others = member.node.client();
    let mut client = adopted(&member.node);
    let routed = verdicts(&member.node, "routed");
    let much: Vec<u8> = (0..2000).flat_map(|_| request(["SET", "other", &"x".repeat(100)])).collect();
    for round in 0..rounds {
        datastore.pause();
        others.send(&much);
        (0..2000).for_each(|_| assert_eq!(others.reply(), Value::ok()));
        let value = round.to_string();
        assert_eq!(client.ask(&format!("SET mine {value}")), Value::ok());
        client.send(&request(["GET", "mine"]));
        datastore.resume();
        assert_eq!(client.reply(), Value::bulk(&value), "round {round}");
        let mut read = || (0..10).for_each(|_| assert_eq!(client.ask("GET mine"), Value::bulk(&value)));
        read();
        let routed_min = if waits_for_kernel { routed + 6 * (round + 1) } else { 0 };
        while verdicts(&member.node, "routed") < routed_min {
            until("the kernel answers again", || {
                let before = verdicts(&member.node, "routed");
                read();
                verdicts(&member.node, "routed") > before
            });
        }
    }
    let routed = verdicts(&member.node, "routed") - routed;
    println!("{routed} reads were routed in {rounds} rounds");
    assert!(routed > 5 * rounds, "the kernel answered {routed} requests");
}

/// Sends enough requests for a client to be adopted, if this is possible.
fn ask_often(client: &mut Client, request: &str, reply: &str) {
    for _ in 0..200 {
        client.send(request.as_bytes());
        assert_eq!(String::from_utf8_lossy(&client.bytes(reply.len())), reply);
    }
}

const GET: &str = "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";

#[test]
fn a_client_stays_with_the_daemon_while_the_datastore_takes_no_connection() {
    let _alone = crate::alone();
    let Some((datastore, node)) = node(&[]) else { return };
    drop(adopted(&node));
    let mut admin = datastore.client();
    // (an obstacle to adoption, how it is removed)
    for (obstacle, remedy) in [
        ("CONFIG SET maxclients 1", "CONFIG SET maxclients 10000"),
        ("CONFIG SET requirepass secret", "CONFIG SET requirepass \"\""),
    ] {
        assert_eq!(admin.ask(obstacle), Value::ok());
        let (before, refused) = (count(&node, "flows_adopted"), count(&node, "flows_refused"));
        let mut client = node.client();
        ask_often(&mut client, GET, "$-1\r\n");
        until("the flow is refused", || count(&node, "flows_refused") > refused);
        assert_eq!(count(&node, "flows_adopted"), before, "{obstacle}");
        let words = remedy.split(' ').map(|word| if word == "\"\"" { "" } else { word });
        assert_eq!(admin.call(words), Value::ok());
        drop(adopted(&node));
    }
}

/// memcached can leave established connections unaccepted.
#[test]
fn a_client_does_not_wait_for_a_memcached_that_does_not_accept() {
    let _alone = crate::alone();
    let datastore = Datastore::start_with(Kind::Memcached, &["-c", "60", "-o", "no_maxconns_fast"]);
    let Some((datastore, node)) = node_before(datastore, &["timeout: 2000"]) else { return };
    let (get, end) = ("get k\r\n", "END\r\n");
    drop(crate::adopted_by(&node, get, end));
    let mut client = node.client();
    client.send(get.as_bytes());
    assert_eq!(client.bytes(end.len()), end.as_bytes());
    let mut others = Vec::new();
    loop {
        let mut other = datastore.client();
        other.send(b"version\r\n");
        if other.is_silent(Duration::from_millis(500)) {
            break;
        }
        others.push(other);
        assert!(others.len() < 100, "it takes more than it is allowed to");
    }
    let adopted = count(&node, "flows_adopted");
    ask_often(&mut client, get, end);
    assert_eq!(count(&node, "flows_adopted"), adopted);
}

#[test]
fn a_datastore_that_stops_in_the_middle_of_a_long_reply_costs_the_connection_after_the_timeout() {
    let _alone = crate::alone();
    let Some((datastore, node)) = node(&[real_or_emulated("timeout: 500", "timeout: 3000")]) else { return };
    let value = vec![b'v'; 64 << 20];
    datastore.client().call([&b"SET"[..], b"big", &value]);
    let mut client = adopted(&node);
    client.send(&request(["GET", "big"]));
    client.bytes(100);
    datastore.pause();
    // The stream ends; otherwise this would wait forever.
    let rest = client.rest();
    assert!(rest.len() < value.len(), "the whole reply had been written before the datastore stopped");
    datastore.resume();
    assert_eq!(count(&node, "relays"), 0);
    assert_eq!(count(&node, "route_on"), 1);
    adopted(&node);
}

/// A client that does not read for longer than the timeout must not be taken for a datastore that does not reply.
#[test]
fn a_client_may_take_its_time_with_a_long_reply() {
    let _alone = crate::alone();
    let Some((datastore, node)) = node(&[real_or_emulated("timeout: 300", "timeout: 1000")]) else { return };
    let value = vec![b'v'; 32 << 20];
    datastore.client().call([&b"SET"[..], b"big", &value]);
    let mut client = adopted(&node);
    client.send(&request(["GET", "big"]));
    client.bytes(100);
    std::thread::sleep(Duration::from_secs(2));
    // $33554432, the value, and two line ends.
    let rest = value.len() + 13 - 100;
    assert_eq!(client.bytes(rest).len(), rest);
}

/// Redis' own FAILOVER does this: writes are delayed while reads are answered.
#[test]
fn waiting_writes_do_not_disable_the_fast_path() {
    let _alone = crate::alone();
    let Some((datastore, node)) = node(&["timeout: 300"]) else { return };
    let mut reader = adopted(&node);
    let mut writers: Vec<Client> = (0..5).map(|_| adopted(&node)).collect();
    let mut admin = datastore.client();
    assert_eq!(admin.ask("CLIENT PAUSE 60000 WRITE"), Value::ok());
    let routed = verdicts(&node, "routed");
    writers.iter_mut().for_each(|writer| writer.send(&request(["SET", "k", "v"])));
    until("the writes are given up", || {
        (0..20).for_each(|_| assert_eq!(reader.ask("GET nothing"), Value::Null));
        count(&node, "watchdog_trips") >= writers.len() as u64
    });
    assert!(verdicts(&node, "routed") >= routed + 25, "nothing was routed");
    assert!(writers.iter_mut().all(|writer| matches!(writer.reply(), Value::Error(_))));
    assert_eq!(count(&node, "route_on"), 1, "{}", node.log());
    assert_eq!(admin.ask("CLIENT UNPAUSE"), Value::ok());
    until("writes are executed again", || writers.iter_mut().all(|writer| writer.ask("SET k v") == Value::ok()));
}

/// While a client is adopted or released, its socket accepts no data for some microseconds. TCP resends data that
/// arrived then a fifth of a second later. A client that is released in silence may begin to speak at that very moment,
/// so one segment in some thousand adoptions is lost, more on a busy machine. The bound finds a pause that is too long.
#[test]
fn clients_are_adopted_and_released_with_hardly_a_lost_segment() {
    const CLIENTS: usize = 8;
    const ADOPTIONS_FOR_A_LOSS: i64 = 100;
    let _alone = crate::alone();
    let (Some(_), Some(netns)) = (crate::cgroup(), Netns::new()) else { return };
    let netns = std::sync::Arc::new(netns);
    let datastore = Datastore::start_at(Kind::Redis, &[], Host::fresh(), Some(netns.clone()));
    let Some(datastore) = datastore else { return };
    let node = Served::by(Node::start(NodeOptions::before(&datastore).line(FORCED)));
    // Segments that TCP resent, and those among them that had already arrived: TCP resends early on a busy machine.
    let lost = || counter(&netns, "snmp", "RetransSegs") - counter(&netns, "netstat", "TCPDSACKRecv");
    let (is_over, asked) = (AtomicBool::new(false), AtomicU64::new(0));
    for _ in 0..real_or_emulated(150, 25) {
        is_over.store(false, Ordering::Relaxed);
        let mut clients: Vec<Client> = (0..CLIENTS).map(|_| node.client()).collect();
        let adopted = count(&node, "flows_adopted");
        std::thread::scope(|scope| {
            let _end_all = SetOnDrop(&is_over);
            for client in &mut clients {
                scope.spawn(|| {
                    while !is_over.load(Ordering::Relaxed) {
                        assert_eq!(client.ask("GET k"), Value::Null);
                        asked.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
            until("they are adopted", || count(&node, "flows_adopted") >= adopted + CLIENTS as u64);
            node.post("/v1/kernel?mode=off");
            until("they are released", || count(&node, "flows_now") == 0);
        });
        node.post("/v1/kernel?mode=on");
    }
    let adopted = count(&node, "flows_adopted");
    println!("{adopted} adoptions, {} requests, {} segments lost", asked.into_inner(), lost());
    until("nearly every segment that was sent again had arrived", || lost() <= adopted as i64 / ADOPTIONS_FOR_A_LOSS);
}

/// A TCP counter of a network namespace.
fn counter(netns: &Netns, file: &str, name: &str) -> i64 {
    let text = std::fs::read_to_string(format!("/proc/{}/net/{file}", netns.pid())).expect("statistics");
    let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split(' ').collect()).collect();
    let found = lines.chunks(2).find_map(|pair| {
        let at = pair[0].iter().position(|found| *found == name)?;
        pair[1][at].parse().ok()
    });
    found.unwrap_or_else(|| panic!("no {name} in {text}"))
}
