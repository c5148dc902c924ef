//! Clusters whose nodes talk TLS, and the connections that they refuse.

mod rejected;

use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;

use dynomite_tests::address::{CLIENT_PORT, PEER_PORT};
use dynomite_tests::certificates::{Authority, Issued};
use dynomite_tests::cluster::{Member, Placement, places, settings};
use dynomite_tests::{Client, Cluster, Datastore, Host, Kind, Node, NodeOptions, Shape, Value, need, until};
use tempfile::TempDir;

/// The files of every node, and the CA.
struct Certificates {
    authority: Authority,
    directory: TempDir,
}

impl Certificates {
    fn new() -> Certificates {
        let directory = tempfile::tempdir().expect("a directory");
        let authority = Authority::create();
        fs::write(directory.path().join("ca.crt"), &authority.certificate).expect("written");
        Certificates { authority, directory }
    }

    fn write(&self, name: &str, issued: &Issued) {
        let path = |end: &str| self.directory.path().join(format!("{name}.{end}"));
        fs::write(path("key"), &issued.key).expect("written");
        fs::write(path("crt"), &issued.certificate).expect("written");
    }

    /// Returns the line of a node with a certificate that has its address.
    fn line(&self, place: &Placement) -> String {
        let name = place.host.0.to_string();
        self.write(&name, &self.authority.issue(&[&name]));
        line(self.directory.path(), &name)
    }
}

fn line(directory: &Path, name: &str) -> String {
    let directory = directory.display();
    format!("peer_tls: {{certificate: {directory}/{name}.crt, key: {directory}/{name}.key, ca: {directory}/ca.crt}}")
}

/// Starts a cluster with different settings for each node.
fn start(shape: Shape, mend: impl Fn(NodeOptions, &Placement) -> NodeOptions) -> Cluster {
    let places = places(&shape);
    let member = |place: &Placement| {
        let settings = mend(settings(&shape, place, &places, None), place);
        Member { place: place.clone(), node: Node::start_unchecked(settings), datastore: None }
    };
    let members = places.iter().map(member).collect();
    let cluster = Cluster { shape, members };
    cluster.until_connected();
    cluster
}

/// Writes through one node and reads through each.
#[track_caller]
fn check_replicas(cluster: &Cluster, key: &str) {
    let value = vec![b'v'; 300_000];
    assert_eq!(cluster.client(0).call([b"set", key.as_bytes(), &value]), Value::ok());
    for member in 0..cluster.members.len() {
        until("every node reads it", || cluster.client(member).ask(&format!("get {key}")) == Value::bulk(&value));
    }
}

#[test]
fn a_cluster_with_tls() {
    let certificates = Certificates::new();
    let shape = Shape::embedded(2, 2, 2).line("secure_server_option: rack").line("read_consistency: dc_quorum");
    let cluster = start(shape, |settings, place| settings.line(&certificates.line(place)));
    for number in 0..10 {
        check_replicas(&cluster, &format!("key{number}"));
    }
    // Each node has one rack-mate, to which the link is in plaintext.
    for member in &cluster.members {
        let stat = |name| member.node.stat(name);
        assert!(stat("peer_connections_encrypted") >= 6, "{}", stat("peer_connections_encrypted"));
        assert!(stat("peer_connections_encrypted") < stat("peer_connections"));
        assert_eq!((stat("tls_handshakes_failed"), stat("peer_plaintext_refused")), (0, 0));
    }
}

/// The source has only a unix socket, and the copy goes through the nodes with TLS.
#[test]
fn a_datastore_is_filled_in_a_cluster_with_tls_and_a_password() {
    let certificates = Certificates::new();
    let lines = ["secure_server_option: all", "enable_gossip: true", "gos_interval: 1000", "requirepass: secret"];
    let shape = lines.iter().fold(Shape::plain(1, 2, 1), |shape, line| shape.line(line));
    let directory = tempfile::tempdir().expect("a directory");
    let socket = directory.path().join("redis").display().to_string();
    let options = ["--requirepass", "secret", "--unixsocket", &socket];
    let places = places(&shape);
    let log_in = |mut client: Client| {
        assert_eq!(client.ask("AUTH secret"), Value::ok());
        client
    };
    let mut members = Vec::new();
    for place in &places {
        let is_first = members.is_empty();
        let options = if is_first { &options[..] } else { &options[..2] };
        let Some(datastore) = Datastore::start_with(Kind::Redis, options) else { return };
        let mut settings = settings(&shape, place, &places, Some(&datastore)).line(&certificates.line(place));
        if is_first {
            settings.server = format!("{socket}:1");
            assert_eq!(log_in(datastore.client()).ask("CONFIG SET port 0"), Value::ok());
        }
        members.push(Member {
            place: place.clone(),
            node: Node::start_unchecked(settings),
            datastore: Some(datastore),
        });
    }
    until("they are connected", || members.iter().all(|member| member.node.try_stat("peers_up") == Some(1)));
    let mut client = log_in(members[0].node.client());
    let mut empty = log_in(members[1].datastore.as_ref().expect("it has one").client());
    until("both get writes", || client.ask("SET k v") == Value::ok() && empty.ask("GET k").text() == "v");
    assert_eq!(empty.ask("FLUSHALL"), Value::ok());
    for Member { node, .. } in &members {
        until("a node is read", || node.get("/state/get_state").contains("NORMAL"));
    }
    until("the source is known to be read", || !members[1].node.get("/cluster_describe").contains("RESUMING"));
    crate::assert_started(&members[1].node.post("/v1/join"));
    until("it has joined", || members[1].node.stat("fills") == 1);
    assert_eq!((empty.ask("GET k").text(), client.ask("SET l v")), ("v".to_owned(), Value::ok()));
    until("it gets writes", || empty.ask("GET l").text() == "v");
    assert!(members.iter().all(|member| !member.node.log().contains("secret")));
}

/// The others admit it although it is no member any more: their configuration has it.
#[test]
fn a_node_that_has_left_comes_back() {
    let certificates = Certificates::new();
    let shape = Shape::embedded(1, 2, 1).line("secure_server_option: all").line("enable_gossip: true");
    let shape = shape.line("gos_interval: 1000");
    let mut cluster = start(shape, |settings, place| settings.line(&certificates.line(place)));
    let [stays, leaves] = &mut cluster.members[..] else { panic!("two members") };
    let peers = |node: &Node| ["peers_up", "peers_down"].map(|stat| node.stat(stat));
    crate::assert_started(&leaves.node.post("/v1/leave?when=force"));
    until("it is forgotten", || peers(&stays.node) == [0, 0]);
    leaves.node.restart();
    until("it is back", || peers(&stays.node) == [1, 0] && peers(&leaves.node) == [1, 0]);
}

const GREETING: &[u8] = b"   $2014$ 1 3 0 1 1 *1 d *14\r\n*1\r\n$4\r\nPING\r\n";

#[test]
fn plaintext_is_refused_and_slow_handshakes_delay_no_client() {
    let certificates = Certificates::new();
    let shape = Shape::embedded(1, 2, 1).line("secure_server_option: all");
    let cluster = start(shape, |settings, place| settings.line(&certificates.line(place)));
    let node = &cluster.members[0].node;
    let mut stranger = node.connect(node.peer_address());
    stranger.send(GREETING);
    assert_eq!(stranger.rest(), b"", "closed without an answer");
    assert_eq!(node.stat("peer_plaintext_refused"), 1);
    assert!(node.log().contains("it does not use TLS"), "{}", node.log());

    // The begin of a handshake, and nothing more.
    let begin = |_| {
        let mut slow = node.connect(node.peer_address());
        slow.send(b"\x16\x03\x01\x02\x00\x01");
        slow
    };
    let slow: Vec<Client> = (0..300).map(begin).collect();
    check_replicas(&cluster, "key");
    // Another node can still connect.
    let before = node.stat("tls_handshakes");
    cluster.members[1].node.get("/peer/reset/all");
    until("it is connected again", || node.stat("tls_handshakes") > before);
    check_replicas(&cluster, "other");
    drop(slow);
}

/// A node sends gossip in plaintext to a host that has connected, because that host may be a starting C node.
#[test]
fn a_node_that_requires_tls_sends_no_gossip_to_a_stranger() {
    let certificates = Certificates::new();
    for (migration, is_greeted) in [("prefer", true), ("require", false)] {
        let lines = ["secure_server_option: all", "enable_gossip: true", "gos_interval: 200"];
        let shape = lines.iter().fold(Shape::embedded(1, 2, 1), |shape, line| shape.line(line));
        let shape = shape.line(&format!("tls_migration: {migration}"));
        let cluster = start(shape, |settings, place| settings.line(&certificates.line(place)));
        let (node, stranger) = (&cluster.members[0].node, Host::fresh());
        let listener = TcpListener::bind(stranger.port(PEER_PORT)).expect("the port is free");
        listener.set_nonblocking(true).expect("it is a socket");
        let _connection = Client::connect_from(stranger.0, node.peer_address());
        if is_greeted {
            until("the node connects back", || listener.accept().is_ok());
        } else {
            let before = node.stat("gossip_exchanges");
            until("three rounds of gossip have passed", || node.stat("gossip_exchanges") >= before + 3);
            assert_eq!(listener.accept().err().map(|error| error.kind()), Some(ErrorKind::WouldBlock));
        }
    }
}

#[test]
fn a_peer_that_was_down_and_returns_with_a_wrong_certificate_is_logged_again() {
    let certificates = Certificates::new();
    let shape = Shape::embedded(1, 2, 1).line("secure_server_option: all");
    let mut cluster = start(shape, |settings, place| settings.line(&certificates.line(place)));
    let [stays, returns] = &mut cluster.members[..] else { panic!("two members") };
    returns.node.kill();
    until("the outage is logged", || stays.node.log().contains("is unreachable"));
    certificates.write(&returns.place.host.0.to_string(), &certificates.authority.issue(&["other.example"]));
    returns.node.restart();
    until("the new reason is logged", || stays.node.log().contains("is unreachable: the certificate is for"));
}

#[test]
fn a_cluster_is_switched_node_by_node() {
    let certificates = Certificates::new();
    let mut cluster = start(Shape::embedded(1, 2, 1), |settings, _| settings);
    let mut number = 0;
    for migration in ["prefer", "require"] {
        for member in 0..2 {
            let Member { place, node, .. } = &mut cluster.members[member];
            node.settings.lines.retain(|line| !["peer_tls", "secure", "tls_"].iter().any(|key| line.starts_with(key)));
            let lines =
                [&certificates.line(place), "secure_server_option: all", &format!("tls_migration: {migration}")];
            node.settings.lines.extend(lines.map(str::to_owned));
            node.restart();
            cluster.until_connected();
            number += 1;
            check_replicas(&cluster, &format!("key{number}"));
            let plaintext = |member: usize| cluster.members[member].node.stat("peer_plaintext_connections");
            match number {
                1 => until("plaintext is counted", || plaintext(0) > 0),
                2 => until("nothing would be refused", || plaintext(0) + plaintext(1) == 0),
                _ => assert_eq!(plaintext(0) + plaintext(1), 0),
            }
        }
    }
}

#[test]
fn a_reset_ends_the_plaintext_that_hot_restarts_have_kept() {
    let certificates = Certificates::new();
    let Some(mut cluster) = Cluster::start(Shape::redis(1, 2, 1).line("workers: 1")) else { return };
    for member in 0..2 {
        let Member { place, node, .. } = &mut cluster.members[member];
        let lines = [&certificates.line(place), "secure_server_option: all", "tls_migration: prefer"];
        node.settings.lines.extend(lines.map(str::to_owned));
        node.write_configuration();
        until("the node may be restarted", || node.get("/readyz").starts_with("OK"));
        node.replace().expect("a new process");
        until("the old process has handed over", || node.log().contains("it stays until the node ends"));
        cluster.until_connected();
    }
    let plaintext = || cluster.members[1].node.stat("peer_plaintext_connections");
    until("the first node keeps its link in plaintext", || plaintext() > 0);
    check_replicas(&cluster, "before");
    cluster.members[0].node.get("/peer/reset/all");
    check_replicas(&cluster, "after");
    until("nothing would be refused", || plaintext() == 0);
}

#[test]
fn certificates_are_replaced_while_links_stay() {
    let certificates = Certificates::new();
    let shape = Shape::embedded(1, 2, 1).line("secure_server_option: all");
    // Other workers would open their links when they need them.
    let shape = shape.line("workers: 1");
    let mut cluster = start(shape, |settings, place| settings.line(&certificates.line(place)));
    check_replicas(&cluster, "before");
    let name = cluster.members[0].place.host.0.to_string();
    let lost = |cluster: &Cluster| {
        [0, 1].map(|member| ["peer_eof", "peer_err"].map(|stat| cluster.members[member].node.stat(stat)))
    };
    let before = lost(&cluster);

    certificates.write(&name, &certificates.authority.issue(&[&name]));
    until("it is read", || cluster.members[0].node.log().contains("the files have changed and are used"));
    check_replicas(&cluster, "after");
    assert_eq!(lost(&cluster), before);

    // One that is not for this node: links stay, and new ones are refused with a reason at both ends.
    certificates.write(&name, &certificates.authority.issue(&["other.example"]));
    until("it is read, too", || {
        cluster.members[0].node.log().matches("the files have changed and are used").count() == 2
    });
    check_replicas(&cluster, "still");
    assert_eq!(lost(&cluster), before);
    cluster.members[1].node.launch();
    until("the reason is said", || {
        let logs = [0, 1].map(|member| cluster.members[member].node.log());
        logs[1].contains("the certificate is for other.example, which is not")
            && logs[0].contains("it refuses our certificate")
    });
    certificates.write(&name, &certificates.authority.issue(&[&name]));
    cluster.until_connected();
    check_replicas(&cluster, "again");
}

const TLS_PORT: u16 = 18_104;

/// A node with an embedded datastore that serves clients with TLS.
fn start_with_tls_clients(certificates: &Certificates, kind: Kind, asks_for_certificates: bool) -> Node {
    let settings = NodeOptions::embedded(kind);
    let host = settings.host.0;
    certificates.write("clients", &certificates.authority.issue(&[&host.to_string()]));
    let directory = certificates.directory.path().display();
    let ca = if asks_for_certificates { format!(", ca: {directory}/ca.crt") } else { String::new() };
    let files = format!("client_tls: {{certificate: {directory}/clients.crt, key: {directory}/clients.key{ca}}}");
    Node::start(settings.line(&format!("tls_listen: {host}:{TLS_PORT}")).line(&files))
}

#[test]
fn the_sentinel_port_sends_clients_with_tls_to_tls_listen() {
    let Some(redis_cli) = need("redis-cli") else { return };
    let certificates = Certificates::new();
    let mut node = start_with_tls_clients(&certificates, Kind::Redis, false);
    node.kill();
    node.settings.lines.push("sentinel_listen: {host}:26379".to_owned());
    node.restart();
    let (host, ca) = (node.settings.host.0.to_string(), certificates.directory.path().join("ca.crt"));
    for (options, port) in [(&["--tls", "--cacert", ca.to_str().unwrap()][..], TLS_PORT), (&[], CLIENT_PORT)] {
        let mut command = Command::new(&redis_cli);
        command.args(["-h", &host, "-p", "26379"]).args(options).args([
            "SENTINEL",
            "GET-MASTER-ADDR-BY-NAME",
            "mymaster",
        ]);
        assert_eq!(String::from_utf8_lossy(&command.output().unwrap().stdout), format!("{host}\n{port}\n"));
    }
}

#[test]
fn clients_use_tls() {
    let Some(redis_cli) = need("redis-cli") else { return };
    let certificates = Certificates::new();
    let path = |name: &str| certificates.directory.path().join(name).display().to_string();
    certificates.write("me", &certificates.authority.issue(&["client.example"]));
    for asks_for_certificates in [false, true] {
        let node = start_with_tls_clients(&certificates, Kind::Redis, asks_for_certificates);
        let ask = |options: &[&str], words: &[&str]| {
            let mut command = Command::new(&redis_cli);
            command.args(["-h", &node.settings.host.0.to_string(), "-p", &TLS_PORT.to_string()]);
            let output = command.args(options).args(words).output().expect("it runs");
            String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
        };
        let (ca, certificate, key) = (path("ca.crt"), path("me.crt"), path("me.key"));
        let with_certificate = ["--tls", "--cacert", &ca, "--cert", &certificate, "--key", &key];
        assert_eq!(ask(&with_certificate, &["SET", "k", "v"]), "OK");
        let without = ask(&["--tls", "--cacert", &ca], &["GET", "k"]);
        assert_eq!(without, if asks_for_certificates { "" } else { "v" });
        assert_eq!(ask(&[], &["GET", "k"]), "", "plaintext is refused");
        assert_eq!(node.stat("tls_handshakes_failed"), 1 + u64::from(asks_for_certificates));
        until("all have left", || node.stat("client_connections_encrypted") == 0);
        assert_eq!(node.client().ask("GET k"), Value::bulk("v"), "the other port has no TLS");
    }
}

/// Each node has `listen` at an address of its own, where nothing listens for clients with TLS.
#[test]
fn cluster_clients_with_tls_are_sent_to_tls_listen() {
    let Some(redis_cli) = need("redis-cli") else { return };
    let certificates = Certificates::new();
    let directory = certificates.directory.path().display().to_string();
    let lines = ["hash: redis_cluster", "cluster_redirects: true", "enable_gossip: true", "gos_interval: 100"];
    let shape = lines.iter().fold(Shape::embedded(1, 1, 2), |shape, line| shape.line(line));
    let (places, listens) = (places(&shape), [Host::fresh(), Host::fresh()].map(|host| host.port(CLIENT_PORT)));
    let start = |(place, listen): (&Placement, &SocketAddr)| {
        let name = place.host.0.to_string();
        certificates.write(&name, &certificates.authority.issue(&[&name]));
        let options = settings(&shape, place, &places, None)
            .line(&format!("listen: {listen}"))
            .line(&format!("tls_listen: {name}:{TLS_PORT}"))
            .line(&format!("client_tls: {{certificate: {directory}/{name}.crt, key: {directory}/{name}.key}}"));
        Node::start_unchecked(options)
    };
    let _nodes: Vec<Node> = places.iter().zip(&listens).map(start).collect();
    let ask = |words: &str| {
        let mut command = Command::new(&redis_cli);
        command.args(["--tls", "--cacert", &format!("{directory}/ca.crt"), "-p", &TLS_PORT.to_string()]);
        let output = command.args(["-h", &places[0].host.0.to_string()]).args(words.split(' ')).output();
        String::from_utf8_lossy(&output.expect("it runs").stdout).into_owned()
    };
    until("the first node knows where the second one listens", || {
        let Ok(mut client) = Client::try_connect(listens[0]) else { return false };
        let nodes = client.ask("CLUSTER NODES").text();
        nodes.contains(&listens[1].to_string()) && !nodes.contains("fail")
    });
    let other = places[1].host.0;
    for (words, expected) in [
        ("CLUSTER SLOTS", format!("{other}\n{TLS_PORT}\n")),
        ("CLUSTER SHARDS", format!("endpoint\n{other}\n")),
        ("CLUSTER NODES", format!(" {other}:{TLS_PORT}@")),
    ] {
        let reply = ask(words);
        assert!(reply.contains(&expected), "{words}: {reply}");
    }
    // These keys are in different halves of the ring.
    let replies = ask("GET foo") + &ask("GET bar");
    assert!(replies.contains("MOVED") && replies.contains(&format!(" {other}:{TLS_PORT}")), "{replies}");
}

/// The datastore is another node, since it can do what a managed Redis does.
#[test]
fn the_datastore_uses_tls() {
    let certificates = Certificates::new();
    certificates.write("me", &certificates.authority.issue(&["node.example"]));
    let directory = certificates.directory.path().display();
    for kind in [Kind::Redis, Kind::Memcached] {
        let datastore = start_with_tls_clients(&certificates, kind, true);
        let files = format!("ca: {directory}/ca.crt, certificate: {directory}/me.crt, key: {directory}/me.key");
        let mut settings = NodeOptions { embedded: false, ..NodeOptions::embedded(kind) };
        settings.server = format!("{}:{TLS_PORT}:1", datastore.settings.host.0);
        let mut node = Node::start(settings.clone().line(&format!("datastore_tls: {{{files}}}")));
        let mut client = node.client();
        match kind {
            Kind::Redis => {
                let value = vec![b'v'; 1_000_000];
                assert_eq!(client.call([&b"SET"[..], b"k", &value]), Value::ok());
                assert_eq!(client.ask("GET k"), Value::bulk(&value));
                // On a connection of its own.
                assert_eq!(client.ask("BLPOP none 0.01"), Value::Null);
            }
            Kind::Memcached => {
                client.send(b"set k 0 0 1\r\nv\r\nget k\r\n");
                let lines: Vec<String> = (0..4).map(|_| client.try_line().expect("a line")).collect();
                assert_eq!(lines, ["STORED", "VALUE k 0 1", "v", "END"]);
            }
        }
        assert!(datastore.stat("client_connections_encrypted") > 0);

        node.settings.lines.pop();
        node.settings.lines.push(format!("datastore_tls: {{{files}, server_name: other.example}}"));
        node.launch();
        until("the name is wrong", || node.log().contains("is unreachable: ") && node.log().contains("other.example"));
    }
}

#[test]
fn a_redis_with_tls_and_users() {
    let certificates = Certificates::new();
    let host = Host::fresh();
    certificates.write("redis", &certificates.authority.issue(&["redis.example"]));
    let path = |name: &str| certificates.directory.path().join(name).display().to_string();
    let (port, certificate, key, ca) = (TLS_PORT.to_string(), path("redis.crt"), path("redis.key"), path("ca.crt"));
    let tls = ["--tls-port", &port, "--tls-cert-file", &certificate, "--tls-key-file", &key, "--tls-ca-cert-file", &ca];
    let users = "--tls-auth-clients no --user default off --user me on >secret ~* &* +@all";
    let users: Vec<&str> = users.split(' ').collect();
    let Some(datastore) = Datastore::start_at(Kind::Redis, &[&tls[..], &users].concat(), host, None) else { return };
    let mut settings = NodeOptions::before(&datastore);
    settings.server = format!("{}:{TLS_PORT}:1", host.0);
    let lines = [format!("datastore_tls: {{ca: {ca}, server_name: redis.example}}"), "datastore_user: me".to_owned()];
    let node = Node::start_unchecked(
        lines.iter().fold(settings.line("requirepass: secret"), |settings, line| settings.line(line)),
    );
    until("it listens", || Client::try_connect(node.address()).is_ok());
    let mut client = node.client();
    assert_eq!(client.ask("AUTH secret"), Value::ok());
    until("the datastore is connected", || client.ask("SET k v") == Value::ok());
    assert_eq!(client.ask("GET k"), Value::bulk("v"));
    assert_eq!(datastore.client().ask("GET k"), Value::Error("NOAUTH Authentication required.".into()));
}

/// The encryption of C Dynomite, between our nodes.
#[test]
fn a_cluster_with_the_encryption_of_c_nodes() {
    let directory = tempfile::tempdir().expect("a directory");
    let line = |name: &str| {
        let path = directory.path().join(name);
        if !path.exists() {
            let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).expect("a key");
            fs::write(&path, key.serialize_pem()).expect("written");
        }
        format!("pem_key_file: {}", path.display())
    };
    let mut cluster = start(Shape::embedded(2, 1, 2), |settings, _| {
        settings.line("secure_server_option: all").line(&line("key.pem"))
    });
    check_replicas(&cluster, "k");
    let value = vec![b'v'; 1_000_000];
    assert_eq!(cluster.members[0].node.client().call([&b"SET"[..], b"long", &value]), Value::ok());
    for member in &cluster.members {
        until("it is everywhere", || member.node.client().ask("GET long") == Value::bulk(&value));
    }
    // Those that do not encrypt themselves still understand the others.
    let node = &mut cluster.members[1].node;
    node.settings.lines.retain(|line| !line.starts_with("secure_server_option"));
    node.restart();
    cluster.until_connected();
    check_replicas(&cluster, "mixed");
    let node = &mut cluster.members[1].node;
    node.settings.lines.retain(|line| !line.starts_with("pem_key_file"));
    node.settings.lines.extend([line("other.pem"), "secure_server_option: all".to_owned()]);
    node.launch();
    until("the keys differ", || node.log().contains("its session key is encrypted with another pem_key_file"));
}
