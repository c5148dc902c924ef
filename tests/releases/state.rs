//! The files in `state_directory`: how a release writes the samples, and what today's daemon must find in them.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use dynomite_ring::{Place, Token};
use dynomite_state::Hints;
use dynomite_tests::address::PEER_PORT;
use dynomite_tests::cluster::{Placement, settings};
use dynomite_tests::{Datastore, Host, Node, NodeOptions, Shape, Value, until};
use serde_json::{Value as Json, json};
use tempfile::TempDir;

use super::facts::directory;

/// The keys of which the second rack has missed writes.
const MISSED: [&[u8]; 3] = [b"plain", b"with a blank", b"\x00\xff\r\n"];
/// The token to which the first node has moved. Its configuration still has 1000.
const MOVED: u32 = 1500;

/// The files contain addresses, so they are fixed. `Host::fresh` never returns one of 127.1/16.
fn place(number: u8, rack: usize, token: u32) -> Placement {
    Placement { host: Host(Ipv4Addr::new(127, 1, 250, number)), datacenter: 0, rack, token }
}

fn racks() -> [Placement; 3] {
    [place(1, 0, 1000), place(2, 1, 1000), place(3, 2, 3_221_225_472)]
}

fn one_rack() -> [Placement; 3] {
    [place(4, 0, 1000), place(5, 0, 2000), place(6, 0, 3_221_225_472)]
}

fn options(place: &Placement, seeds: &[Placement], datastore: &Datastore, state: &Path) -> NodeOptions {
    let all: Vec<Placement> = seeds.iter().filter(|seed| *seed != place).chain([place]).cloned().collect();
    let shape = Shape::redis(1, 1, 1);
    settings(&shape, place, &all, Some(datastore)).line(&format!("state_directory: {}", state.display()))
}

fn json_of(node: &Node, path: &str) -> Json {
    serde_json::from_str(&node.get(path)).expect("JSON")
}

/// Returns the address and tokens of each other member.
fn peers(node: &Node) -> Vec<Json> {
    let ring = json_of(node, "/v1/ring");
    let mut peers: Vec<Json> =
        ring.as_array().expect("nodes").iter().skip(1).map(|node| json!([node["address"], node["tokens"]])).collect();
    peers.sort_by_key(Json::to_string);
    peers
}

fn described(place: &Placement) -> Json {
    json!([place.host.port(PEER_PORT).to_string(), [place.token]])
}

fn copy(from: &Path, to: &Path, prefix: &str) {
    fs::create_dir_all(to).expect("a directory");
    let files = fs::read_dir(from).expect("the files").map(|entry| entry.expect("a file"));
    let files: Vec<_> = files.filter(|file| file.file_name().to_string_lossy().starts_with(prefix)).collect();
    assert!(!files.is_empty(), "no file {prefix}… in {}", from.display());
    for file in files {
        fs::copy(file.path(), to.join(file.file_name())).expect("copied");
    }
}

/// Starts three nodes with gossip. Without `has_all_seeds` the third one is the seed of no other.
fn cluster(places: &[Placement; 3], has_all_seeds: bool) -> Vec<(Node, Datastore, TempDir)> {
    let start = |place: &Placement| {
        let (datastore, state) = (Datastore::redis().expect("Redis"), tempfile::tempdir().expect("a directory"));
        let seeds = if has_all_seeds { &places[..] } else { &places[..2] };
        let settings = options(place, seeds, &datastore, state.path()).line("enable_gossip: true");
        (Node::start_unchecked(settings), datastore, state)
    };
    let nodes: Vec<_> = places.iter().map(start).collect();
    for (node, ..) in &nodes {
        until("a node is ready", || node.try_stat("peers_up") == Some(2) && node.get("/readyz") == "OK\r\n");
    }
    nodes
}

/// Lets the daemon under test write the samples.
pub fn record(release: &str) {
    let samples = directory(release).join("state");
    record_removals(&samples);

    let mut nodes = cluster(&racks(), false);
    nodes[1].0.kill();
    let (node, _, state) = &mut nodes[0];
    until("a peer is down", || node.stat("peers_up") == 1);
    for key in MISSED {
        assert_eq!(node.client().call([b"SET".as_slice(), key, b"missed"]), Value::ok());
    }
    until("there are hints", || json_of(node, "/v1/hints")["replicas"][0]["keys"] == MISSED.len());
    assert_eq!(node.stop(), Some(0));
    copy(state.path(), &samples, "hints-");
    copy(state.path(), &samples, "members-");
    copy(state.path(), &samples, "identity-");
    drop(nodes);

    let mut nodes = cluster(&racks(), true);
    move_node(&nodes[0].0);
    until("a peer knows that", || peers(&nodes[1].0)[0][1] == json!([MOVED]));
    for (node, _, state) in &mut nodes[..2] {
        assert_eq!(node.stop(), Some(0));
        copy(state.path(), &samples, "moves-");
    }

    let mut nodes = cluster(&one_rack(), true);
    let (node, _, state) = &mut nodes[0];
    move_node(node);
    until("it has moved", || json_of(node, "/v1/jobs")[0]["state"] == "done");
    assert_eq!(node.stop(), Some(0));
    copy(state.path(), &samples, "ring-");
}

fn record_removals(samples: &Path) {
    let mut nodes = cluster(&racks(), true);
    nodes[1].0.kill();
    let path = format!("/v1/remove?node={}", nodes[1].0.peer_address());
    let (node, _, state) = &mut nodes[0];
    until("the removal is accepted", || node.http("POST", &path, "").0 < 300);
    until("the removal is saved", || state.path().join("removals-dc0-rack0-1000").exists());
    assert_eq!(node.stop(), Some(0));
    copy(state.path(), samples, "removals-");
}

/// A node refuses a move in its first seconds.
fn move_node(node: &Node) {
    until("the move begins", || node.http("POST", &format!("/v1/move?tokens={MOVED}"), "").0 < 300);
}

fn sample(release: &str, prefix: &str) -> TempDir {
    let state = tempfile::tempdir().expect("a directory");
    copy(&directory(release).join("state"), state.path(), prefix);
    state
}

/// A daemon gives up the keys of hints that are some hours old, as those of a sample are. So the keys are read without
/// one.
pub fn check_hints(release: &str) {
    let state = sample(release, "hints-");
    let hints = Hints::default();
    assert!(hints.load(&fs::read(state.path().join("hints-dc0-rack0-1000")).expect("the sample")), "it is damaged");
    let behind = Place { datacenter: "dc0".to_owned(), rack: "rack1".to_owned(), token: Token(1000) };
    let keys = hints.some(&behind, 100);
    assert_eq!(keys.iter().map(|key| &**key).collect::<BTreeSet<_>>(), BTreeSet::from(MISSED));

    let Some(datastore) = Datastore::redis() else { return };
    let places = racks().map(|place| Placement { host: Host::fresh(), ..place });
    let node = Node::start(options(&places[0], &places[..2], &datastore, state.path()));
    let replicas = json_of(&node, "/v1/hints")["replicas"].take();
    assert!(replicas.as_array().expect("replicas").iter().any(|replica| replica["rack"] == "rack1"), "{replicas}");
    assert!(!node.log().contains("are lost"), "{}", node.log());
}

/// The third node is in no configuration, and none of the others runs.
pub fn check_members(release: &str) {
    let Some(datastore) = Datastore::redis() else { return };
    let ([own, seed, learned], state) = (racks(), sample(release, "members-"));
    let own = Placement { host: Host::fresh(), ..own };
    let node =
        Node::start(options(&own, std::slice::from_ref(&seed), &datastore, state.path()).line("enable_gossip: true"));
    assert_eq!(peers(&node), [described(&seed), described(&learned)], "{}", node.log());
}

/// The saved ring counts more than the configuration, which has the old token and lacks a member.
pub fn check_ring(release: &str) {
    let Some(datastore) = Datastore::redis() else { return };
    let ([own, seed, third], state) = (one_rack(), sample(release, "ring-"));
    let own = Placement { host: Host::fresh(), ..own };
    let node =
        Node::start(options(&own, std::slice::from_ref(&seed), &datastore, state.path()).line("enable_gossip: true"));
    until("the saved ring is in use", || json_of(&node, "/v1/ring")[0]["tokens"] == json!([MOVED]));
    assert_eq!(peers(&node), [described(&seed), described(&third)], "{}", node.log());
}

/// With several racks, the node that has moved and its peer both correct the token of their configurations.
pub fn check_moves(release: &str) {
    let Some(datastore) = Datastore::redis() else { return };
    let ([moved, peer, third], state) = (racks(), sample(release, "moves-"));
    let start = |place: &Placement, seeds: &[Placement]| {
        let own = Placement { host: Host::fresh(), ..place.clone() };
        Node::start(options(&own, seeds, &datastore, state.path()).line("enable_gossip: true"))
    };
    let node = start(&moved, &[peer.clone(), third.clone()]);
    assert_eq!(json_of(&node, "/v1/ring")[0]["tokens"], json!([MOVED]), "{}", node.log());
    let node = start(&peer, &[moved.clone(), third.clone()]);
    assert_eq!(peers(&node), [described(&Placement { token: MOVED, ..moved }), described(&third)], "{}", node.log());
}

/// The configuration still has a seed at the place of the removed member, and no member runs.
pub fn check_removals(release: &str) {
    let Some(datastore) = Datastore::redis() else { return };
    let places = racks().map(|place| Placement { host: Host::fresh(), ..place });
    let state = sample(release, "removals-");
    let node = Node::start(options(&places[0], &places, &datastore, state.path()).line("enable_gossip: true"));
    assert_eq!(peers(&node), [described(&places[2])], "{}", node.log());
}

/// No member runs, so the node can have the cluster's identity only from the file, whose second line it is.
pub fn check_identity(release: &str) {
    let Some(datastore) = Datastore::redis() else { return };
    let (places, state) =
        (racks().map(|place| Placement { host: Host::fresh(), ..place }), sample(release, "identity-"));
    let text = fs::read_to_string(state.path().join("identity-dc0-rack0")).expect("the sample");
    let node = Node::start(options(&places[0], &places, &datastore, state.path()));
    assert_eq!(json_of(&node, "/v1/identity")["cluster_id"].as_str(), text.lines().nth(1), "{}", node.log());
}
