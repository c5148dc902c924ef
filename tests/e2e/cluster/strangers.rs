//! Hosts without a secret beside a cluster whose clients need a password, and the admin token on its way to other hosts.

use std::io::Read as _;
use std::net::TcpListener;

use dynomite_tests::address::STATS_PORT;
use dynomite_tests::cluster::{Placement, settings};
use dynomite_tests::peer::message;
use dynomite_tests::resp::words;
use dynomite_tests::site::{Site, run};
use dynomite_tests::{Client, Cluster, Datastore, Host, Kind, Lan, Node, Shape, Value, until};

const PASSWORD: [&str; 2] = ["--requirepass", "secret"];

fn protected() -> Shape {
    let lines = ["enable_gossip: true", "gos_interval: 200", "fill_empty_datastore: true", "admin_token: token"];
    lines.into_iter().fold(Shape::redis(1, 2, 1).datastore_options(&PASSWORD), Shape::line)
}

/// Starts a node of a third rack, whose seed is the first member.
fn newcomer(cluster: &Cluster, datastore: &Datastore, host: Host, password: Option<&str>) -> Node {
    let place = Placement { host, datacenter: 0, rack: 2, token: u32::MAX };
    let mut settings =
        settings(&protected(), &place, &[cluster.members[0].place.clone(), place.clone()], Some(datastore));
    settings.lines.retain(|line| !line.starts_with("admin_token"));
    settings.lines.extend(password.map(|password| format!("requirepass: {password}")));
    Node::start_unchecked(settings)
}

#[test]
fn only_a_node_with_the_password_joins_and_copies_the_keys() {
    let Some(lan) = Lan::new(3) else { return };
    // On loopback the stranger has the address of a member.
    for lan in [Some(&lan), None] {
        let shape = protected().line("requirepass: secret");
        let cluster = if let Some(lan) = lan { Cluster::start_on(shape, lan) } else { Cluster::start(shape) };
        let Some(cluster) = cluster else { return };
        let first = &cluster.members[0].node;
        assert_eq!(first.client().logged_in(Some("secret")).ask("SET k v"), Value::ok());
        let (host, netns) =
            lan.map_or((Host::fresh(), None), |lan| (lan.machines()[2].0, Some(lan.machines()[2].1.clone())));
        for password in [None, Some("guessed"), Some("secret")] {
            let options: Vec<&str> = password.iter().flat_map(|password| ["--requirepass", password]).collect();
            let mut datastore = Datastore::start_at(Kind::Redis, &options, host, netns.clone()).unwrap();
            datastore.password = password.map(str::to_owned);
            let node = newcomer(&cluster, &datastore, host, password);
            if password == Some("secret") {
                until("it has the key", || datastore.client().ask("GET k") == Value::bulk("v"));
            } else {
                until("it names the cause", || node.log().contains("only with the cluster's requirepass"));
                assert_eq!(node.http("GET", "/readyz", "").0, 503);
                assert!(!first.get("/cluster_describe").contains("rack2"));
                assert_eq!(datastore.client().ask("GET k"), Value::Null);
            }
        }
        assert!(first.log().contains("has not shown this node's requirepass"), "{}", first.log());
    }
}

#[test]
fn a_request_at_the_peer_port_needs_the_address_of_a_member_unless_any_host_is_allowed() {
    for (allowed, of_stranger) in [("auto", false), ("any", true)] {
        let Some(lan) = Lan::new(3) else { return };
        let shape = protected().line("requirepass: secret").line(&format!("peer_allow: {allowed}"));
        let Some(cluster) = Cluster::start_on(shape, &lan) else { return };
        let node = &cluster.members[0].node;
        until("it is read", || node.get("/state/get_state").contains("NORMAL"));
        assert_eq!(node.client().logged_in(Some("secret")).ask("SET k value"), Value::ok());
        let gets_value = [1, 2].map(|machine| {
            let mut peer = lan.machines()[machine].1.within(|| Client::connect(node.peer_address()));
            peer.send(&message(3, 1, true, &words("GET k")));
            peer.half_close();
            peer.rest().ends_with(b"value\r\n")
        });
        assert_eq!(gets_value, [true, of_stranger]);
    }
}

#[test]
fn the_admin_token_travels_in_tls_and_never_leaves_the_host_without() {
    let Some(lan) = Lan::new(2) else { return };
    let root = tempfile::tempdir().unwrap();
    let site = Site::new(root.path().join("cluster"));
    let file = site.file(site.init(1)[0]);
    let [(_, here), (host, there)] = lan.machines() else { unreachable!() };
    let listener = there.within(|| TcpListener::bind(host.port(STATS_PORT))).unwrap();
    let (said, received) = std::thread::scope(|scope| {
        let read = scope.spawn(|| {
            let mut bytes = [0; 4096];
            let count = listener.accept().unwrap().0.read(&mut bytes).unwrap();
            bytes[..count].to_vec()
        });
        (here.within(|| run(&file, &format!("admin -a {} reload", host.0), 3)), read.join().unwrap())
    });
    assert!(said.contains("the admin token needs TLS") && received.starts_with(&[22, 3]), "{said}");
    listener.set_nonblocking(true).unwrap();
    assert!(listener.accept().is_err(), "no second attempt follows");

    let Some(cluster) = Cluster::from_init() else { return };
    run(&cluster.members[0].node.write_configuration(), "admin reload --all", 0);
    // A failed handshake would count.
    assert!(cluster.members.iter().all(|member| member.node.stat("admin_refused") == 0));
}
