//! `sentinel_listen`: all nodes name the same node, keep it until it fails, and announce the change.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use dynomite_tests::{Client, Cluster, Kind, Lan, Node, NodeOptions, Shape, Value, until};
use nix::sys::signal::Signal;

use super::libraries::LIBRARIES;
use super::{address_in, master};

const OPTION: &str = "sentinel_listen: {host}:26379";

pub(super) fn shape() -> Shape {
    let lines = [OPTION, "read_consistency: dc_quorum", "write_consistency: dc_quorum", "drain_seconds: 60"];
    lines.iter().fold(Shape::log(1, 3, 1), |shape, line| shape.line(line))
}

pub(super) fn address(node: &Node) -> SocketAddr {
    SocketAddr::new(node.address().ip(), 26379)
}

fn sentinel(cluster: &Cluster, member: usize) -> Client {
    let node = &cluster.members[member].node;
    node.connect(address(node)).logged_in(node.password())
}

/// Returns the member that a member's sentinel names.
fn named(cluster: &Cluster, member: usize, name: &str) -> usize {
    let named = address_in(&sentinel(cluster, member).call(["SENTINEL", "MASTER", name]));
    cluster.members.iter().position(|member| member.node.address().to_string() == named).unwrap()
}

/// Waits until three racks of one node find each other ready, and returns the master.
pub(super) fn until_agreed(cluster: &Cluster) -> usize {
    until("each rack's name stands for its node", || {
        (0..3).all(|member| (0..3).all(|rack| named(cluster, member, &format!("mymaster-rack{rack}")) == rack))
    });
    until("all name one master", || {
        (1..3).all(|member| named(cluster, member, "mymaster") == named(cluster, 0, "mymaster"))
    });
    named(cluster, 0, "mymaster")
}

/// Causes a fault of the master, and returns its successor. Each library listens, and then looks for the master again.
fn fail_over(cluster: &mut Cluster, old: usize, fault: impl FnOnce(&mut Node)) -> usize {
    let others = [(old + 1) % 3, (old + 2) % 3];
    let mut listeners = Vec::new();
    for library in LIBRARIES {
        for member in others {
            listeners.extend(library.listen(sentinel(cluster, member)));
        }
    }
    fault(&mut cluster.members[old].node);
    let events = listeners.into_iter().map(|mut listener| {
        let mut texts = std::iter::repeat_with(|| listener.reply().elements().last().unwrap().text());
        texts.find(|text| text.starts_with("mymaster ")).unwrap()
    });
    let events: Vec<_> = events.collect();
    let [from, first, second] = [old, others[0], others[1]].map(|member| cluster.members[member].node.address());
    let expected = [first, second].map(|to| format!("mymaster {from} {to}").replace(':', " "));
    assert!(events.iter().all(|event| expected.contains(event)), "{events:?}");
    until("the others agree, also for the rack of the failed node", || {
        let names = ["mymaster".to_owned(), format!("mymaster-rack{old}")];
        let all = names.iter().flat_map(|name| others.map(|member| named(cluster, member, name)));
        all.collect::<BTreeSet<_>>().len() == 1
    });
    let new = named(cluster, others[0], "mymaster");
    assert_ne!(new, old);
    until("the new master serves", || cluster.client(new).ask("SET k v") == Value::ok());
    for library in LIBRARIES {
        library.check_discovery(sentinel(cluster, others[0]), &cluster.members[new].node);
    }
    new
}

#[test]
fn the_survivors_announce_a_kill_a_freeze_and_a_drain() {
    let Some(mut cluster) = Cluster::start(shape()) else { return };
    let first = until_agreed(&cluster);
    fail_over(&mut cluster, first, Node::kill);
    cluster.members[first].node.restart();
    let second = until_agreed(&cluster);
    assert_ne!(second, first);
    fail_over(&mut cluster, second, |node| node.process().pause());
    cluster.members[second].node.process().resume();
    let third = until_agreed(&cluster);
    assert_ne!(third, second);
    let mut client = cluster.client(third);
    fail_over(&mut cluster, third, |node| node.process().signal(Signal::SIGTERM));
    assert_eq!(client.ask("GET k").text(), "v");
}

#[test]
fn a_node_that_is_cut_off_sends_its_clients_away() {
    let Some(lan) = Lan::new(3) else { return };
    let Some(mut cluster) = Cluster::start_on(shape(), &lan) else { return };
    let old = until_agreed(&cluster);
    let mut client = cluster.client(old);
    assert_eq!(client.ask("SET k v"), Value::ok());
    fail_over(&mut cluster, old, |_| lan.split(&[old]));
    until("the node names another one", || named(&cluster, old, "mymaster") != old);
    assert!(client.is_closed());
    assert!(cluster.client(old).ask("INFO replication").text().contains("role:slave"));
    assert_ne!(master(&mut sentinel(&cluster, old)), cluster.members[old].node.address().to_string());
    lan.heal();
    assert_ne!(until_agreed(&cluster), old);
}

#[test]
fn a_node_that_reaches_no_replica_of_a_shard_sends_its_clients_away() {
    let Some(lan) = Lan::new(3) else { return };
    let Some(cluster) = Cluster::start_on(Shape::log(1, 1, 3).line(OPTION), &lan) else { return };
    let nodes_named_by =
        |member| BTreeSet::from([1, 2, 3].map(|number| named(&cluster, member, &format!("mymaster-rack0-{number}"))));
    until("all nodes find each other ready", || (0..3).all(|member| nodes_named_by(member).len() == 3));
    let mut client = cluster.client(0);
    assert_eq!(client.ask("SET k v"), Value::ok());
    lan.drop_packets(0, 1);
    until("only the node that reaches all keys is named", || (0..3).all(|member| nodes_named_by(member) == [2].into()));
    assert!(client.is_closed());
    let readiness = || [0, 1, 2].map(|member| cluster.members[member].node.http("GET", "/readyz", "").0);
    until("only that node is ready", || readiness() == [503, 503, 200]);
}

#[test]
fn a_hot_restart_passes_the_port_on() {
    let Some(mut cluster) = Cluster::start(shape()) else { return };
    let old = until_agreed(&cluster);
    let (mut listener, mut client) = (sentinel(&cluster, old), cluster.client(old));
    assert_eq!([listener.ask("PING").text(), client.ask("PING").text()], ["PONG"; 2]);
    cluster.members[old].node.replace().unwrap();
    assert!(listener.is_closed());
    until_agreed(&cluster);
    assert_eq!(client.ask("SET k v"), Value::ok());
}

/// Plays the requests by which StackExchange.Redis, Predis, Redisson and rueidis decide that they talk to a sentinel.
pub fn check_requests_of_libraries(cluster: &Cluster) {
    let others: BTreeSet<String> =
        cluster.members[1..].iter().map(|member| address(&member.node).to_string()).collect();
    for version in ["2", "3"] {
        let mut client = sentinel(cluster, 0);
        assert_eq!(client.call(["HELLO", version]).at("mode").unwrap().text(), "sentinel");
        assert_eq!(client.ask("CLIENT SETNAME application"), Value::ok());
        assert_eq!(client.ask("CLIENT TRACKING ON OPTIN"), Value::ok());
        assert!(client.ask("INFO server").text().contains("redis_mode:sentinel\r\n"));
        assert_eq!(client.ask("ROLE").elements()[0].text(), "sentinel");
        assert_eq!(client.ask("SENTINEL SLAVES mymaster"), Value::Array(Vec::new()));
        assert_eq!(client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME other"), Value::Null);
        until("all sentinels are listed", || {
            others == client.ask("SENTINEL SENTINELS mymaster").elements().iter().map(address_in).collect()
        });
        assert!(client.ask("GET k").text().starts_with("ERR unknown command 'get'"));
    }
    assert!(cluster.client(0).ask("WAITAOF 0 0 0").text().starts_with("ERR unknown command 'waitaof'"));
}

/// The numbered names spread the clients over all nodes.
pub fn check_names(cluster: &Cluster) {
    until("each node has a name of its own", || {
        let masters = sentinel(cluster, 0).ask("SENTINEL MASTERS");
        let numbered = masters.elements().iter().filter(|one| one.at("name").unwrap().text().matches('-').count() == 2);
        numbered.map(address_in).collect::<BTreeSet<_>>().len() == cluster.members.len()
            && (1..cluster.members.len()).all(|member| sentinel(cluster, member).ask("SENTINEL MASTERS") == masters)
    });
}

#[test]
fn the_port_has_the_users_of_the_node_and_limits() {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&users, "user default off\nuser app on >secret &* +@all -role\n").unwrap();
    let options =
        NodeOptions::embedded(Kind::Redis).line(OPTION).line(&format!("acl_file: {}", users.path().display()));
    let node = Node::start_unchecked(options);
    until("the port is open", || Client::try_connect(address(&node)).is_ok());
    let mut client = Client::connect(address(&node));
    let channels: Vec<String> = (0..65).map(|number| number.to_string()).collect();
    for (line, expected) in [
        ("SENTINEL MASTERS", "NOAUTH"),
        ("AUTH app wrong", "WRONGPASS"),
        ("AUTH app secret", "OK"),
        ("ROLE", "NOPERM"),
        ("SENTINEL FAILOVER mymaster", "ERR unknown subcommand"),
        (&format!("SUBSCRIBE {}", channels.join(" ")), "ERR Dynomite: the sentinel port allows 64"),
    ] {
        let reply = client.ask(line).text();
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
    assert_eq!(master(&mut client), node.address().to_string());
    client.ask("SUBSCRIBE +switch-master");
    assert_eq!(client.ask("PING").elements()[0].text(), "pong");
    assert_eq!(client.ask("UNSUBSCRIBE").elements()[2], Value::Integer(0));
    client.send(b"*2\r\n$4\r\nPING\r\n$100000\r\n");
    assert!(client.reply().is_error() && client.is_closed());
}
