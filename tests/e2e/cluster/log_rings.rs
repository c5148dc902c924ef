//! The log on racks with different tokens, and while nodes join, move and leave.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dynomite_ring::HashKind;
use dynomite_tests::cluster::{Member, Placement, settings};
use dynomite_tests::peer::{EXECUTE, message};
use dynomite_tests::resp::words;
use dynomite_tests::until::holds_within;
use dynomite_tests::{Client, Cluster, Datastore, Host, Node, Shape, Value, until};

use super::log_choice::{add, gossiping, start, state, while_counting};

const QUARTER: u32 = 1 << 30;

pub fn at_quorum(shape: Shape) -> Shape {
    shape.line("read_consistency: dc_quorum").line("write_consistency: dc_quorum")
}

/// Starts one node for each token of each rack.
pub fn start_racks(shape: Shape, racks: &[&[u32]]) -> Option<Cluster> {
    let place = |(rack, token): (usize, &u32)| Placement { host: Host::fresh(), datacenter: 0, rack, token: *token };
    let places = racks.iter().enumerate().flat_map(|(rack, tokens)| tokens.iter().map(move |token| (rack, token)));
    Cluster::start_at(shape, places.map(place).collect(), None).inspect(|cluster| _ = cluster.until_led())
}

fn fill(cluster: &Cluster) {
    let pairs = (0..200).flat_map(|key| [format!("k{key}"), key.to_string()]);
    assert_eq!(cluster.client(0).call(["MSET".to_owned()].into_iter().chain(pairs)), Value::ok());
}

/// Waits until each node has exactly the keys that it owns, and all racks have the same values. Returns the number of keys.
#[track_caller]
fn until_placed(cluster: &Cluster) -> usize {
    let owner = |rack: usize, key: &str| {
        let (token, in_rack) = (HashKind::Murmur.token(key.as_bytes()).0, |member: &&Member| member.place.rack == rack);
        cluster
            .members
            .iter()
            .filter(in_rack)
            .map(|member| member.place.token)
            .min_by_key(|end| end.wrapping_sub(token))
    };
    let mut count = 0;
    until("each key is at its owners, and only there", || {
        let (mut racks, mut is_placed) = (BTreeMap::<usize, BTreeSet<String>>::new(), true);
        for (Member { place, .. }, mut datastore) in cluster.members.iter().zip(cluster.datastores()) {
            let rack = racks.entry(place.rack).or_default();
            for key in datastore.ask("KEYS *").elements().iter().map(Value::text) {
                is_placed &= owner(place.rack, &key) == Some(place.token);
                rack.insert(format!("{key} {:?}", datastore.call(["DUMP", &key])));
            }
        }
        count = racks[&0].len();
        is_placed && racks.values().all(|rack| *rack == racks[&0])
    });
    count
}

#[track_caller]
fn assert_log_has_stayed(cluster: &Cluster) {
    for Member { node, .. } in &cluster.members {
        assert!(!node.log().contains("plain replication"), "{}", node.log());
    }
}

#[test]
fn shards_that_share_a_datastore_have_one_flush_and_one_set_of_functions() {
    let racks: &[&[u32]] = &[&[0], &[0, 2 * QUARTER], &[QUARTER, 2 * QUARTER, 3 * QUARTER]];
    let Some(cluster) = start_racks(Shape::log(1, 3, 1), racks) else { return };
    fill(&cluster);
    assert_eq!((until_placed(&cluster), cluster.members[0].node.stat("shards")), (200, 4));
    let mut client = cluster.client(3);
    let library = "#!lua name=l\nredis.register_function('f', function(keys) return redis.call('INCR', keys[1]) end)";
    assert_eq!(client.call(["FUNCTION", "LOAD", library]).text(), "l");
    assert!(client.call(["FUNCTION", "LOAD", library]).text().contains("already exists"));
    assert!(client.ask("FLUSHALL NOW").is_error());
    let later = (0..8).map(|key| format!("FCALL f 1 k{key}"));
    let lines: Vec<String> = ["SET early 1", "FLUSHALL"].map(String::from).into_iter().chain(later).collect();
    client.send(&lines.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
    assert_eq!(lines.iter().map(|_| client.reply().text()).collect::<String>(), "OKOK11111111");
    assert_eq!(until_placed(&cluster), 8);
    let libraries =
        || cluster.datastores().iter_mut().map(|one| one.ask("FUNCTION LIST").elements().len()).sum::<usize>();
    until("every datastore has the library", || libraries() == 6);
    assert_eq!(client.ask("FUNCTION DELETE l"), Value::ok());
    until("none has it", || libraries() == 0);
    assert!(cluster.members.iter().all(|member| member.node.stat("effects_failed") == 0));
}

#[test]
fn a_peer_with_another_ring_reads_a_key_that_the_node_does_not_own() {
    let Some(cluster) = start(Shape::log(1, 2, 2)) else { return };
    fill(&cluster);
    until_placed(&cluster);
    let mut peer = Client::connect(cluster.members[0].node.peer_address());
    peer.send(
        &(0..20).flat_map(|key| message(EXECUTE, key + 1, true, &words(&format!("GET k{key}")))).collect::<Vec<u8>>(),
    );
    (0..20).for_each(|key| assert_eq!(peer.message().payload.text(), key.to_string()));
}

#[test]
fn racks_grow_one_after_the_other_while_clients_count_and_wait() {
    let directory = tempfile::tempdir().unwrap();
    let shape = at_quorum(gossiping(2, 1)).line(&format!("state_directory: {}", directory.path().display()));
    let Some(mut cluster) = start(shape) else { return };
    fill(&cluster);
    let wait = |(line, number): (&str, usize)| {
        let mut waiter = cluster.client(number % 2);
        waiter.send(&words(&line.replace('N', &number.to_string())));
        waiter
    };
    let mut waiters: Vec<_> =
        ["BLPOP qN 0"; 6].into_iter().chain(["XREAD BLOCK 0 STREAMS qN 0"; 6]).zip(0..).map(wait).collect();
    while_counting(&mut cluster, &[0, 1], |cluster| {
        for place in [(1, QUARTER), (0, 2 * QUARTER)] {
            let node = add(cluster, place, Datastore::redis().unwrap());
            node.until_ready();
        }
    });
    for (number, waiter) in waiters.iter_mut().enumerate() {
        assert!(waiter.is_silent(Duration::from_millis(5)), "{:?}", waiter.reply());
        let line = if number < 6 { format!("RPUSH q{number} job") } else { format!("XADD q{number} * f job") };
        assert!(!cluster.client(3).ask(&line).is_error());
        assert!(format!("{:?}", waiter.reply()).contains("job"), "{line}");
    }
    assert_eq!(cluster.client(0).ask("DEL q6 q7 q8 q9 q10 q11").integer(), Some(6));
    assert_eq!(until_placed(&cluster), 232);
    // Each part of a shard has files and a marker of its own.
    until("no node holds a shard", || cluster.members.iter().all(|member| member.node.stat("shards_held") == 0));
    cluster.members.iter_mut().for_each(|member| member.node.kill());
    cluster.members.iter_mut().for_each(|member| member.node.restart());
    cluster.until_led();
    assert!(cluster.members.iter().all(|member| member.node.stat("rebuilds") == 0));
    assert_eq!(until_placed(&cluster), 232);
    assert_log_has_stayed(&cluster);
}

#[test]
fn a_node_moves_and_then_leaves_its_rack_while_clients_count() {
    let Some(mut cluster) = start(at_quorum(gossiping(3, 2))) else { return };
    fill(&cluster);
    while_counting(&mut cluster, &[0, 1, 2, 5], |cluster| {
        let node = &cluster.members[0].node;
        until("the command is accepted", || node.http("POST", &format!("/v1/move?tokens={QUARTER}"), "").0 < 300);
        until("the node has deleted keys", || node.stat("keys_deleted") > 0);
    });
    assert_eq!(
        cluster.client(0).call(["DEL".to_owned()].into_iter().chain((0..32).map(|key| format!("n{key}")))).integer(),
        Some(32)
    );
    while_counting(&mut cluster, &[1, 2, 5], |cluster| {
        let node = &cluster.members[0].node;
        assert_eq!(node.http("POST", "/v1/leave?when=now", "").0, 200);
        until("it has left", || node.get("/state/get_state").contains("LEFT"));
        until("its neighbour has all shards", || cluster.members[1].node.stat("shards") == 3);
        cluster.members.remove(0);
    });
    assert_eq!(until_placed(&cluster), 232);
    assert_log_has_stayed(&cluster);
}

#[test]
fn a_node_takes_the_place_of_a_dead_one_and_keeps_its_log_when_its_file_is_edited() {
    let directory = tempfile::tempdir().unwrap();
    let shape = gossiping(2, 1).line(&format!("state_directory: {}", directory.path().display()));
    let Some(mut cluster) = start_racks(shape, &[&[0], &[QUARTER, 2 * QUARTER, 3 * QUARTER]]) else { return };
    fill(&cluster);
    until_placed(&cluster);
    let dead = cluster.members.pop().unwrap().place;
    // Its files would be on another host.
    let files = directory.path().read_dir().unwrap().map(|entry| entry.unwrap().path());
    for path in files.filter(|path| path.to_string_lossy().ends_with(&format!("rack1-{}", dead.token))) {
        std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir_all(&path)).unwrap();
    }
    let Member { node, place, .. } = &mut cluster.members[1];
    until("the command is accepted", || node.http("POST", &format!("/v1/replace?node={}", dead.host.0), "").0 < 300);
    let edit = |line: &mut String| *line = line.replace(&format!("'{}'", place.token), &format!("'{}'", dead.token));
    node.settings.lines.iter_mut().for_each(edit);
    node.settings.lines.retain(|line| !line.contains(&dead.seed()));
    place.token = dead.token;
    assert_eq!(until_placed(&cluster), 200);
    until("all nodes are ready", || cluster.members.iter().all(|member| member.node.get("/readyz").starts_with("OK")));
    cluster.members[1].node.kill();
    cluster.members[1].node.restart();
    cluster.until_led();
    assert_eq!(cluster.members[1].node.stat("rebuilds"), 0);
}

#[test]
fn the_first_node_of_a_new_rack_serves_alone_and_passes_keys_on_to_the_second() {
    let Some(mut cluster) = start(at_quorum(gossiping(2, 2))) else { return };
    fill(&cluster);
    for token in [u32::MAX, u32::MAX / 2] {
        let node = add(&mut cluster, (2, token), Datastore::redis().unwrap());
        node.until_ready();
        assert_eq!(until_placed(&cluster), 200);
    }
    assert_log_has_stayed(&cluster);
}

#[test]
fn racks_that_shrink_to_one_node_keep_their_shards() {
    let Some(mut cluster) = start_racks(gossiping(2, 1), &[&[0], &[0, 2 * QUARTER]]) else { return };
    fill(&cluster);
    assert_eq!(cluster.members[2].node.http("POST", "/v1/leave?when=now", "").0, 200);
    let _leaving = cluster.members.pop();
    let has_all = |member: &Member| state(&member.node) == "ready" && member.node.stat("shards") == 2;
    until("the neighbour has both shards", || cluster.members.iter().all(has_all));
    // The keys were written at `dc_one`, so they may still be on their way to this rack.
    assert_eq!(until_placed(&cluster), 200);
    let ask = |words: &[&str]| {
        cluster.client(1).call(words.iter().map(|word| (*word).to_owned()).chain((0..200).map(|key| format!("k{key}"))))
    };
    assert!(ask(&["EVAL", "return 1", "200"]).text().contains("belong to different shards"));
    assert_eq!((ask(&["DEL"]).integer(), until_placed(&cluster)), (Some(200), 0));
}

#[test]
fn the_only_rack_grows_with_the_log() {
    let shape =
        Shape::redis(1, 1, 1).line("replication: log").line("enable_gossip: true").line("fill_empty_datastore: true");
    let Some(mut cluster) = start_racks(at_quorum(shape), &[&[QUARTER]]) else { return };
    fill(&cluster);
    while_counting(&mut cluster, &[0], |cluster| {
        let node = add(cluster, (0, 3 * QUARTER), Datastore::redis().unwrap());
        node.until_ready();
    });
    until_placed(&cluster);
    let mut client = cluster.client(1);
    (0..200).for_each(|key| assert_eq!(client.ask(&format!("GET k{key}")).text(), key.to_string()));
}

#[test]
fn a_second_rack_joins_by_the_log_and_has_no_vote_until_it_has_its_range() {
    let Some(mut cluster) =
        Cluster::start(at_quorum(Shape::log(1, 1, 1)).line("enable_gossip: true").line("heal_keys_per_second: 400"))
    else {
        return;
    };
    cluster.shape = cluster.shape.clone().line("fill_empty_datastore: true");
    super::join::set_keys(&cluster, 4000);
    let (mut client, mut count) = (cluster.client(0), 0);
    assert_eq!(client.ask("SELECT 3"), Value::ok());
    let mut write = || {
        count += 1;
        for key in ["a", "b", "c", "d"] {
            assert_eq!(client.ask(&format!("INCR {key}")), Value::Integer(count));
        }
    };
    for token in [QUARTER, 3 * QUARTER] {
        add(&mut cluster, (1, token), Datastore::redis().unwrap());
        // A node that overtakes an earlier one ends its copy alone, and then has a vote.
        let (first, members) = (&cluster.members[0].node, cluster.members.len());
        until("it is a member", || first.get("/cluster_describe").matches("\"token\"").count() == members);
    }
    until("both copy", || {
        write();
        cluster.members[1..].iter().all(|new| new.node.try_stat("keys_copied") > Some(10))
    });
    cluster.members[2].node.kill();
    write();
    cluster.members[2].node.restart();
    until("both are ready", || {
        write();
        cluster.members.iter().all(|member| member.node.get("/readyz").starts_with("OK"))
    });
    assert_eq!(until_placed(&cluster), 4000);
    let new = &cluster.members[1].node;
    assert_eq!((new.stat("keys_healed"), new.stat("keys_deleted")), (0, 0), "{}", new.log());
    let mut reader = new.client();
    let replies = ["DYNO_CONFIG:CONN_CONSISTENCY dc_one", "SELECT 3"].map(|line| reader.ask(line));
    assert_eq!(replies, [Value::ok(), Value::ok()]);
    until("the new rack has each write once", || {
        reader.ask("MGET a b c d").elements().iter().all(|one| one.text() == count.to_string())
    });
}

#[test]
fn a_smaller_second_rack_leaves_no_hint_at_nodes_that_have_started_empty() {
    let shape = Shape::log(1, 1, 2).line("enable_gossip: true").line("fill_empty_datastore: true");
    let Some(mut cluster) = Cluster::start(shape) else { return };
    until("both are ready", || cluster.members.iter().all(|member| member.node.get("/readyz").starts_with("OK")));
    let sees_joining = |member: &Member| member.node.get("/cluster_describe").contains("JOINING");
    until("each knows that of the other", || !cluster.members.iter().any(sees_joining));
    fill(&cluster);
    add(&mut cluster, (1, 0), Datastore::redis().unwrap());
    until("all have the log", || cluster.members.iter().all(|member| state(&member.node) == "ready"));
    assert_eq!(until_placed(&cluster), 200);
    cluster.until_connected();
    let is_hint = |line: &str| line.starts_with("dynomite_hints_unknown") && !line.ends_with(" 0");
    let has_hint = || cluster.members.iter().any(|member| member.node.get("/metrics").lines().any(is_hint));
    assert!(!holds_within(Duration::from_secs(1), has_hint));
}

#[test]
fn a_single_node_gets_two_racks_at_once_while_clients_count_and_wait() {
    let Some(mut cluster) = Cluster::start(at_quorum(Shape::log(1, 1, 1)).line("enable_gossip: true")) else { return };
    cluster.shape = cluster.shape.clone().line("fill_empty_datastore: true");
    let mut waiters = ["BLPOP q 0", "XREAD BLOCK 0 STREAMS s $"].map(|line| {
        let mut waiter = cluster.client(0);
        waiter.send(&words(line));
        waiter
    });
    until("both wait", || cluster.datastores()[0].ask("INFO clients").text().contains("blocked_clients:2"));
    while_counting(&mut cluster, &[0], |cluster| {
        (1..3).for_each(|rack| _ = add(cluster, (rack, 0), Datastore::redis().unwrap()));
        until("all have the log", || cluster.members.iter().all(|member| state(&member.node) == "ready"));
    });
    for (waiter, line) in waiters.iter_mut().zip(["RPUSH q job", "XADD s * f job"]) {
        assert!(!cluster.client(1).ask(line).is_error());
        assert!(format!("{:?}", waiter.reply()).contains("job"), "{line}");
    }
    assert_eq!(until_placed(&cluster), 33);
}

#[test]
fn the_only_complete_replica_loses_its_log_and_repeats_no_decision() {
    let shape = at_quorum(Shape::log(1, 1, 1)).line("enable_gossip: true").line("heal_keys_per_second: 400");
    let Some(mut cluster) = Cluster::start(shape) else { return };
    super::join::set_keys(&cluster, 1000);
    cluster.shape = cluster.shape.clone().line("fill_empty_datastore: true");
    let new = add(&mut cluster, (1, 0), Datastore::redis().unwrap());
    until("it copies", || new.try_stat("keys_copied") > Some(10));
    let (seed, old) = (format!("- {}", cluster.members[1].place.seed()), &mut cluster.members[0].node);
    assert_eq!(old.client().ask("INCR n"), Value::Integer(1));
    old.kill();
    old.settings.lines.retain(|line| !line.starts_with("dyn_seeds"));
    old.settings.lines.extend(["dyn_seeds:".to_owned(), seed]);
    old.restart();
    cluster.until_led();
    assert_eq!(cluster.client(0).ask("INCR n"), Value::Integer(2));
    assert_eq!(until_placed(&cluster), 1001);
}

#[test]
fn a_node_of_the_second_rack_waits_for_its_only_source() {
    let Some(mut cluster) = Cluster::start(Shape::log(1, 1, 2).line("enable_gossip: true")) else { return };
    fill(&cluster);
    cluster.shape = cluster.shape.clone().line("fill_empty_datastore: true");
    cluster.members[1].node.kill();
    for token in [0, 1].map(|old| cluster.members[old].place.token) {
        add(&mut cluster, (1, token), Datastore::redis().unwrap());
    }
    until("it has run for longer than a node looks for keys", || {
        let new = &cluster.members[3].node;
        assert_eq!(new.get("/state/get_state"), "State: JOINING\n", "{}", new.log());
        new.stat("uptime") >= 7
    });
    cluster.members[1].node.restart();
    cluster.until_led();
    assert_eq!(until_placed(&cluster), 200);
}

#[test]
fn a_node_of_the_second_rack_has_no_vote_before_its_start() {
    let Some(mut cluster) = Cluster::start(at_quorum(Shape::log(1, 1, 1)).line("enable_gossip: true")) else { return };
    fill(&cluster);
    let shape = cluster.shape.clone().line("fill_empty_datastore: true");
    let new = [1, 2, 3].map(|part| Placement { host: Host::fresh(), datacenter: 0, rack: 1, token: part * QUARTER });
    let all = [&[cluster.members[0].place.clone()], &new[..]].concat();
    let start = |place: &Placement| {
        let datastore = Datastore::redis();
        let node = Node::start_unchecked(settings(&shape, place, &all, datastore.as_ref()));
        Member { place: place.clone(), node, datastore }
    };
    cluster.members.extend(new[..2].iter().map(start));
    let (old, mut client) = (&cluster.members[0].node, cluster.client(0));
    until("the two new nodes have named the third one", || old.stat("peers_up") + old.stat("peers_down") == 3);
    (0..200).for_each(|key| assert_eq!(client.ask(&format!("INCR k{key}")), Value::Integer(key + 1)));
    cluster.members.push(start(&new[2]));
    until("all have the log", || cluster.members.iter().all(|member| member.node.try_stat("ready") == Some(1)));
    assert_eq!(until_placed(&cluster), 200);
}

#[test]
fn the_second_rack_leaves_while_clients_count() {
    let Some(mut cluster) = start(at_quorum(gossiping(2, 1))) else { return };
    while_counting(&mut cluster, &[0, 0, 0], |cluster| {
        let leaving = cluster.members.remove(1);
        leaving.node.post("/v1/leave?when=now");
        until("the rack has left", || cluster.members[0].node.log().contains("the cluster has 1 nodes now"));
    });
    assert_log_has_stayed(&cluster);
    assert!(cluster.members[0].node.has_log());
}

#[test]
fn the_last_rack_keeps_the_log_across_restarts_and_its_nodes_leave_and_join() {
    for has_directory in [true, false] {
        let (directory, mut shape) = (tempfile::tempdir().unwrap(), at_quorum(gossiping(2, 3)));
        shape.lines.extend(has_directory.then(|| format!("state_directory: {}", directory.path().display())));
        let racks: [&[u32]; 2] = [&[QUARTER, 2 * QUARTER, 3 * QUARTER], &[QUARTER]];
        let Some(mut cluster) = start_racks(shape, &racks) else { return };
        fill(&cluster);
        let leave = |cluster: &mut Cluster| {
            let mut leaving = cluster.members.pop().unwrap();
            leaving.node.post("/v1/leave?when=now");
            until("it has left", || leaving.node.get("/state/get_state").contains("LEFT"));
            for Member { node, .. } in &mut cluster.members {
                until("it is no member", || {
                    !node.get("/cluster_describe").contains(&format!("\"{}\"", leaving.place.host.0))
                });
                node.settings.lines.retain(|line| !line.contains(&leaving.place.seed()));
            }
            assert_eq!(leaving.node.stop(), Some(0));
        };
        let restart = |cluster: &mut Cluster| {
            cluster.members.iter_mut().for_each(|member| assert_eq!(member.node.stop(), Some(0)));
            for Member { node, .. } in &mut cluster.members {
                if !node.settings.lines.iter().any(|line| line.starts_with("- ")) {
                    node.settings.lines.retain(|line| line != "dyn_seeds:");
                }
                node.launch();
            }
            cluster.until_connected();
            cluster.until_led();
            assert_log_has_stayed(cluster);
        };
        leave(&mut cluster);
        for mut datastore in cluster.datastores() {
            datastore.ask("SELECT 15");
            until("the note is saved", || {
                datastore.ask("HEXISTS dyn_o_mite:log:0:notes one-rack") == Value::Integer(1)
            });
        }
        restart(&mut cluster);
        while_counting(&mut cluster, &[0], |cluster| (0..2).for_each(|_| leave(cluster)));
        assert_eq!(until_placed(&cluster), 232);
        assert!(cluster.members[0].node.http("POST", "/v1/leave?when=now", "").1.contains("the last node"));
        restart(&mut cluster);
        let node = add(&mut cluster, (0, 3 * QUARTER + 5), Datastore::redis().unwrap());
        node.until_ready();
        assert_eq!(until_placed(&cluster), 232);
        assert_log_has_stayed(&cluster);
    }
}

#[test]
fn a_replacement_whose_seed_file_has_its_old_token_keeps_the_cluster_on_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = start(gossiping(3, 1)) else { return };
    fill(&cluster);
    let (path, mut places) =
        (directory.path().join("seeds"), cluster.members.iter().map(|member| member.place.clone()));
    let outdated = Placement { token: QUARTER, ..places.next().unwrap() };
    std::fs::write(&path, places.chain([outdated]).map(|place| place.seed() + "\n").collect::<String>()).unwrap();
    let Member { node, datastore, .. } = &mut cluster.members[0];
    node.kill();
    datastore.as_mut().unwrap().restart();
    node.settings.lines.retain(|line| !line.starts_with("dyn_seeds") && !line.starts_with("- "));
    node.settings
        .lines
        .extend(["dyn_seed_provider: file_provider".into(), format!("dyn_seed_file: {}", path.display())]);
    node.restart();
    cluster.until_led();
    assert_eq!(until_placed(&cluster), 200);
    assert_log_has_stayed(&cluster);
}

#[test]
fn the_shards_of_a_node_share_its_rate_of_copies() {
    let shape = Shape::log(1, 1, 4).line("enable_gossip: true").line("heal_keys_per_second: 200");
    let Some(mut cluster) = Cluster::start(shape) else { return };
    cluster.shape = cluster.shape.clone().line("fill_empty_datastore: true");
    super::join::set_keys(&cluster, 1600);
    add(&mut cluster, (1, u32::MAX), Datastore::redis().unwrap());
    let started = std::time::Instant::now();
    until("the keys are copied", || cluster.members[4].node.try_stat("keys_copied") >= Some(1600));
    // Eight seconds, less the last batch of each shard.
    assert!(started.elapsed().as_secs() >= 5, "{:?}", started.elapsed());
}
