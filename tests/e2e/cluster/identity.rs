//! Links verify the node at their other end: its cluster, its place, and the options that must be equal.

use std::process::Command;

use dynomite_tests::address::{Host, STATS_PORT};
use dynomite_tests::cluster::{Member, Placement, places, settings};
use dynomite_tests::{Cluster, Datastore, Node, Shape, Value, until};
use tempfile::TempDir;

const KEYS: usize = 60;

/// Starts a cluster in which every node has a directory, and the first node as its only seed.
fn start_with_gossip(shape: Shape) -> Option<(Cluster, Vec<TempDir>)> {
    let shape = shape.line("enable_gossip: true").line("gos_interval: 300");
    let (places, mut members, mut directories) = (places(&shape), Vec::new(), Vec::new());
    for (number, place) in places.iter().enumerate() {
        let datastore = if shape.embedded { None } else { Some(Datastore::redis()?) };
        let (directory, seed) = (TempDir::new().expect("a directory"), &places[usize::from(number == 0)]);
        let settings = settings(&shape, place, &[place.clone(), seed.clone()], datastore.as_ref())
            .line(&format!("state_directory: {}", directory.path().display()));
        members.push(Member { place: place.clone(), node: Node::start_unchecked(settings), datastore });
        directories.push(directory);
    }
    let cluster = Cluster { shape, members };
    until_ready(&cluster);
    Some((cluster, directories))
}

fn is_ready(node: &Node) -> bool {
    node.try_stat("peers_up").is_some() && node.get("/readyz").starts_with("OK")
}

fn until_ready(cluster: &Cluster) {
    cluster.until_connected();
    let are_up = |node: &Node| node.get("/cluster_describe").matches("\"UP\"").count() == cluster.members.len() - 1;
    until("all are ready", || cluster.members.iter().all(|member| is_ready(&member.node) && are_up(&member.node)));
}

fn write_keys(node: &Node) {
    let mut client = node.client();
    (0..KEYS).for_each(|key| assert_eq!(client.ask(&format!("SET key{key} v")), Value::ok()));
}

/// Returns how many keys are read. The others must be errors.
#[track_caller]
fn read_keys(node: &Node) -> usize {
    let mut client = node.client();
    let replies: Vec<Value> = (0..KEYS).map(|key| client.ask(&format!("GET key{key}"))).collect();
    assert!(!replies.contains(&Value::Null), "a key is missing: {replies:?}");
    replies.iter().filter(|reply| reply.text() == "v").count()
}

/// Restarts a node with this line instead of the one for the same option.
fn restart_with(node: &mut Node, line: &str) {
    let option = line.split_inclusive(':').next().expect("an option");
    node.settings.lines.retain(|other| !other.starts_with(option));
    node.settings.lines.push(line.to_owned());
    node.launch();
}

fn status(node: &Node) -> String {
    let mut command = Command::new(&node.settings.program);
    let (host, port) = (node.settings.host.0.to_string(), STATS_PORT.to_string());
    let output = command.args(["admin", "-a", &host, "-s", &port, "status"]).output().expect("it runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[track_caller]
fn until_named(node: &Node, why: &str) {
    until("the log names the mismatch", || {
        node.log().lines().any(|line| line.contains("refused") && line.contains(why))
    });
    until("the peers name it", || node.try_stat("peers_up").is_some() && node.get("/v1/peers").contains(why));
}

/// The last node is restarted with `wrong`, and then with `right`.
fn check_excluded(mut cluster: Cluster, [wrong, right]: [&str; 2], why: &str) {
    write_keys(&cluster.members[0].node);
    let (last, others) = cluster.members.split_last_mut().expect("members");
    let (node, member) = (&mut last.node, &others[0].node);
    let mut datastore = last.datastore.as_ref().expect("a datastore").client();
    node.stop();
    restart_with(node, wrong);
    until_named(member, why);
    until_named(node, why);
    until("it is not ready", || node.get("/readyz").contains("the cluster refuses this node"));
    let keys = datastore.ask("DBSIZE");
    assert_eq!(read_keys(node), 0);
    assert!(node.post("/v1/cleanup").contains(why));
    until("the member has tried its own link", || member.stat("peers_down") == 1);
    let status = status(member);
    assert!(status.contains("\nD!  ") && status.contains("Refused links") && status.contains(why), "{status}");
    assert!(others.iter().all(|other| !other.node.log().contains("the cluster refuses this node")));
    until("the others are ready", || others.iter().all(|other| is_ready(&other.node)));
    assert!(read_keys(member) > 0);
    assert_eq!(datastore.ask("DBSIZE"), keys);

    restart_with(node, right);
    until_ready(&cluster);
    cluster.members.iter().for_each(|member| assert_eq!(read_keys(&member.node), KEYS));
}

#[test]
fn a_node_with_another_hash_is_refused() {
    let Some((cluster, _directories)) = start_with_gossip(Shape::redis(1, 1, 3)) else { return };
    check_excluded(cluster, ["hash: fnv1a_64", "hash: murmur"], "'fnv1a_64' at");
}

#[test]
fn of_two_nodes_with_different_hashes_the_restarted_one_is_refused() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 1, 2).line("hash_tag: '{}'")) else { return };
    check_excluded(cluster, ["hash_tag: '[]'", "hash_tag: '{}'"], "'[]' at");
}

#[test]
fn a_node_with_other_hash_prefixes_is_refused() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 1, 2).line("hash_prefixes: [a, b]")) else { return };
    check_excluded(cluster, ["hash_prefixes: [a]", "hash_prefixes: [b, a]"], "'murmur with hash_prefixes a' at");
}

#[test]
fn a_node_with_another_rack_is_refused() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 2, 2)) else { return };
    check_excluded(cluster, ["rack: other", "rack: rack1"], "has datacenter dc0, rack other");
}

#[test]
fn gossip_does_not_follow_a_node_into_another_rack() {
    let Some((cluster, _directories)) = start_with_gossip(Shape::redis(1, 1, 3)) else { return };
    check_excluded(cluster, ["rack: other", "rack: rack0"], "has datacenter dc0, rack other");
}

#[test]
fn without_gossip_a_node_with_another_token_is_refused() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 1, 2)) else { return };
    check_excluded(cluster, ["tokens: '7'", "tokens: '4294967295'"], "rack rack0, tokens 7");
}

#[test]
fn a_node_with_another_cluster_name_is_refused() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 1, 2).line("cluster_name: one")) else { return };
    check_excluded(cluster, ["cluster_name: two", "cluster_name: one"], "'two' at");
}

#[test]
fn a_node_with_another_data_store_is_named() {
    let mut cluster = Cluster::start(Shape::embedded(1, 2, 1)).expect("embedded datastores");
    cluster.members[1].node.settings.kind = dynomite_tests::datastore::Kind::Memcached;
    cluster.members[1].node.launch();
    cluster.members.iter().for_each(|member| until_named(&member.node, "'memcached' at"));
}

fn check_swap(shape: Shape) {
    let Some((mut cluster, _directories)) = start_with_gossip(shape) else { return };
    write_keys(&cluster.members[0].node);
    let [first, one, other, ..] = &mut cluster.members[..] else { panic!("three members") };
    assert_eq!([one.node.stop(), other.node.stop()], [Some(0); 2]);
    std::mem::swap(&mut one.node.settings.host, &mut other.node.settings.host);
    one.node.launch();
    until("one is back, and the range of the other one is refused", || {
        read_keys(&first.node);
        is_ready(&one.node) && first.node.stat("peers_down") == 1
    });
    read_keys(&one.node);
    other.node.launch();
    until("all keys are read", || read_keys(&first.node) == KEYS);
    until_ready(&cluster);
    for member in &cluster.members {
        assert_eq!(read_keys(&member.node), KEYS);
        assert!(!member.node.log().contains("into its configuration"));
    }
}

#[test]
fn two_nodes_of_the_only_rack_swap_their_addresses() {
    check_swap(Shape::redis(1, 1, 3));
}

#[test]
fn two_nodes_of_different_racks_swap_their_addresses() {
    check_swap(Shape::redis(1, 2, 2));
}

#[test]
fn all_nodes_of_the_only_rack_come_back_at_each_others_addresses() {
    let Some((mut cluster, _directories)) = start_with_gossip(Shape::redis(1, 1, 3)) else { return };
    write_keys(&cluster.members[0].node);
    cluster.members.iter_mut().for_each(|member| assert_eq!(member.node.stop(), Some(0)));
    let mut places: Vec<Placement> = cluster.members.iter().map(|member| member.place.clone()).collect();
    for (number, place) in places.iter_mut().enumerate() {
        place.host = cluster.members[(number + 1) % 3].place.host;
    }
    for (member, place) in cluster.members.iter_mut().zip(&places) {
        let is_directory = |line: &&String| line.starts_with("state_directory");
        let directory = member.node.settings.lines.iter().find(is_directory).expect("it has one").clone();
        member.node.settings = settings(&cluster.shape, place, &places, member.datastore.as_ref()).line(&directory);
        member.node.launch();
        until("it runs", || member.node.try_stat("peers_up").is_some());
    }
    until_ready(&cluster);
    for member in &cluster.members {
        assert_eq!(read_keys(&member.node), KEYS);
        assert!(!member.node.log().contains("into its configuration"));
    }
}

#[test]
fn a_restart_of_the_correct_node_does_not_make_it_lose_a_tie() {
    let (mut cluster, directories) = start_with_gossip(Shape::embedded(1, 1, 2)).expect("embedded datastores");
    let is_saved = |file: std::fs::DirEntry| file.file_name().to_string_lossy().ends_with("identity-dc0-rack0");
    until("the identity is saved", || std::fs::read_dir(&directories[0]).expect("a directory").flatten().any(is_saved));
    let [correct, wrong] = &mut cluster.members[..] else { panic!("two members") };
    let is_excluded = |node: &Node| node.get("/readyz").contains("the cluster refuses this node");
    wrong.node.stop();
    restart_with(&mut wrong.node, "hash: fnv1a_64");
    until_named(&wrong.node, "'fnv1a_64' at");
    until("the wrong node is excluded", || is_excluded(&wrong.node));
    correct.node.stop();
    correct.node.restart();
    until_named(&correct.node, "'fnv1a_64' at");
    until("the correct node is ready", || is_ready(&correct.node));
    until("the wrong node is excluded", || is_excluded(&wrong.node));
}

#[test]
fn a_node_of_another_cluster_at_the_address_of_a_member_is_refused() {
    let [(mut ours, _ours), (mut theirs, _theirs)] =
        [(); 2].map(|()| start_with_gossip(Shape::embedded(1, 2, 1)).expect("embedded datastores"));
    ours.members[1].node.kill();
    let foreign = &mut theirs.members[1].node;
    foreign.stop();
    foreign.settings.host = ours.members[1].place.host;
    foreign.launch();
    until_ready(&theirs);
    let (survivor, foreign) = (&ours.members[0].node, &theirs.members[1].node);
    until_named(survivor, "belong to different clusters");
    until("the other one names it", || foreign.log().contains("belong to different clusters"));
    assert_eq!([survivor.client().ask("SET ours 1"), foreign.client().ask("SET theirs 1")], [Value::ok(), Value::ok()]);
    assert_eq!([survivor.client().ask("GET theirs"), foreign.client().ask("GET ours")], [Value::Null, Value::Null]);
    until("both are ready", || is_ready(survivor) && is_ready(foreign));
    assert!([survivor, foreign].iter().all(|node| !node.log().contains("the cluster refuses this node")));
    assert_eq!(survivor.stat("peers_up"), 0);
}

#[test]
fn nodes_that_have_lost_their_directories_or_are_replaced_come_back() {
    let (mut cluster, directories) = start_with_gossip(Shape::embedded(1, 3, 1)).expect("embedded datastores");
    for lost in [1, 2] {
        cluster.members[lost].node.kill();
        std::fs::remove_dir_all(directories[lost].path()).expect("the directory is removed");
    }
    cluster.members[2].node.settings.host = Host::fresh();
    cluster.members[1..].iter_mut().for_each(|member| member.node.launch());
    until_ready(&cluster);
}

#[test]
fn groups_of_a_new_cluster_that_start_apart_become_one() {
    let shape = Shape::embedded(1, 4, 1);
    let (places, directories) = (places(&shape), [(); 4].map(|()| TempDir::new().expect("a directory")));
    let start = |number: usize| {
        let place: &Placement = &places[number];
        let directory = format!("state_directory: {}", directories[number].path().display());
        let node = Node::start(settings(&shape, place, &places, None).line(&directory));
        Member { place: place.clone(), node, datastore: None }
    };
    let mut members = Vec::new();
    for group in [[0, 1], [2, 3]] {
        let mut group = group.map(start);
        until("the group has an identity", || {
            let has_file = |directory: &TempDir| {
                let mut files = std::fs::read_dir(directory.path()).expect("a directory").flatten();
                files.any(|file| {
                    let name = file.file_name().to_string_lossy().into_owned();
                    name.starts_with("identity-") && !name.contains(".new")
                })
            };
            directories[..members.len() + 2].iter().all(has_file)
        });
        group.iter_mut().for_each(|member| member.node.kill());
        members.extend(group);
    }
    members.iter_mut().for_each(|member| member.node.launch());
    until_ready(&Cluster { shape: shape.clone(), members });
}

/// Returns the path of the only file with this prefix.
fn state_file(directory: &TempDir, prefix: &str) -> std::path::PathBuf {
    let files = std::fs::read_dir(directory.path()).expect("a directory").flatten();
    let mut files = files.filter(|file| file.file_name().to_string_lossy().starts_with(prefix));
    files.next().expect("the file exists").path()
}

#[test]
fn a_members_file_that_is_cut_or_newer_is_not_used() {
    let (mut cluster, directories) = start_with_gossip(Shape::embedded(1, 3, 1)).expect("embedded datastores");
    let third = cluster.members[2].place.seed() + "\n";
    cluster.members[1].node.stop();
    let path = state_file(&directories[1], "members-");
    let saved = std::fs::read_to_string(&path).expect("text");
    assert!(saved.contains(&third));
    let node = &mut cluster.members[1].node;
    for whole in [&third, &saved] {
        std::fs::write(&path, &whole[..whole.len() - 5]).expect("the file is written");
        node.restart();
        assert!(node.log().contains("is damaged"), "{whole}");
        node.stop();
    }
    let newer = "another form\n# version 3\n";
    std::fs::write(&path, newer).expect("the file is written");
    node.restart();
    until_ready(&cluster);
    assert!(cluster.members[1].node.log().contains("version 3 of a newer release"));
    assert_eq!(std::fs::read_to_string(&path).expect("text"), newer);

    // The form without a version is read: no other node could name the third one.
    cluster.members.iter_mut().for_each(|member| member.node.kill());
    std::fs::write(&path, &third).expect("the file is written");
    cluster.members[1].node.restart();
    assert!(cluster.members[1].node.get("/cluster_describe").contains(&cluster.members[2].place.host.0.to_string()));
}

#[test]
fn a_node_with_an_empty_members_file_begins_no_new_cluster() {
    let (mut cluster, directories) = start_with_gossip(Shape::embedded(1, 2, 1)).expect("embedded datastores");
    cluster.members.iter_mut().for_each(|member| _ = member.node.stop());
    std::fs::write(state_file(&directories[0], "members-"), "").expect("the file is written");
    let node = &mut cluster.members[0].node;
    node.settings.lines.retain(|line| line != "dyn_seeds:" && !line.starts_with("- "));
    node.launch();
    until("it has waited for its members", || node.log().contains("no node that knows the ring has answered"));
    assert!(node.log().contains("is damaged") && !is_ready(node));
    cluster.members[1].node.restart();
    until_ready(&cluster);
}

#[test]
fn a_hints_file_of_a_newer_release_is_left_as_it_is() {
    let (mut cluster, directories) = start_with_gossip(Shape::embedded(1, 2, 1)).expect("embedded datastores");
    let node = &mut cluster.members[1].node;
    node.stop();
    let (path, newer) = (state_file(&directories[1], "hints-"), "dynomite hints 2\nanother form");
    std::fs::write(&path, newer).expect("the file is written");
    node.restart();
    assert!(node.log().contains("version 2 of a newer release"), "{}", node.log());
    node.stop();
    assert_eq!(std::fs::read_to_string(&path).expect("text"), newer);
}
