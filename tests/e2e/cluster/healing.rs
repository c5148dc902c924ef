//! A replica that was away is equal to the others again after a while, whatever was written meanwhile.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynomite_tests::until::{holds_within, until_above};
use dynomite_tests::{Client, Cluster, Random, SetOnDrop, Shape, Value, random, until};

/// Each writer has its own keys: concurrent writes of two clients may end differently on two replicas.
fn write(random: &mut Random, writer: usize) -> String {
    let (key, value) = (1000 * writer + random.below(300), random.below(1000));
    match random.below(10) {
        0 | 1 => format!("SET s{key} {value}"),
        2 => format!("APPEND s{key} {value}"),
        3 | 4 => format!("INCRBY n{key} {value}"),
        5 => format!("RPUSH l{key} {value}"),
        6 => format!("HINCRBY h{key} f{} {value}", random.below(5)),
        7 => format!("SADD m{key} {value}"),
        8 => format!("SET t{key} {value} EX 10000"),
        _ => format!("DEL {}{key}", random.pick(&["s", "n", "l", "h", "m", "t"])),
    }
}

/// Returns every key with what it holds.
fn content(datastore: &mut Client) -> Vec<String> {
    let mut keys: Vec<String> = datastore.ask("KEYS *").elements().iter().map(Value::text).collect();
    keys.sort_unstable();
    let lines = keys.into_iter().map(|key| {
        let read = match &key[..1] {
            "l" => format!("LRANGE {key} 0 -1"),
            "h" => format!("HGETALL {key}"),
            "m" => format!("SMEMBERS {key}"),
            _ => format!("GET {key}"),
        };
        let (value, expires) = (datastore.ask(&read), datastore.ask(&format!("TTL {key}")) != Value::Integer(-1));
        let mut elements: Vec<String> = match &value {
            Value::Array(elements) => {
                elements.chunks(if key.starts_with('h') { 2 } else { 1 }).map(|some| format!("{some:?}")).collect()
            }
            value => vec![value.text()],
        };
        if !key.starts_with('l') {
            elements.sort_unstable();
        }
        format!("{key} {expires} {}", elements.join(" "))
    });
    lines.collect()
}

/// Writers go on through the other nodes while the replica is away and while it gets what it has missed.
fn check(shape: Shape, away: usize, leave: impl FnOnce(&mut Cluster), back: impl FnOnce(&mut Cluster)) {
    let Some(mut cluster) = Cluster::start(shape) else { return };
    let seed = random::seed();
    let is_over = AtomicBool::new(false);
    let writers: Vec<_> = (0..cluster.members.len()).filter(|member| *member != away).collect();
    let addresses: Vec<_> = writers.iter().map(|writer| cluster.members[*writer].node.address()).collect();
    let written = std::thread::scope(|scope| {
        let end_all = SetOnDrop(&is_over);
        let threads: Vec<_> = addresses
            .iter()
            .enumerate()
            .map(|(number, address)| {
                let is_over = &is_over;
                scope.spawn(move || {
                    let (mut random, mut client) = (Random::from_seed(seed + number as u64), Client::connect(*address));
                    let mut written = 0;
                    while !is_over.load(Ordering::Relaxed) {
                        let line = write(&mut random, number);
                        let reply = client.ask(&line);
                        assert!(!reply.is_error(), "{line}: {reply:?}");
                        written += 1;
                    }
                    written
                })
            })
            .collect();
        let keys = |cluster: &Cluster| cluster.members[writers[0]].node.stat("writes_missed");
        leave(&mut cluster);
        until_above("writes are missed", 3000, || keys(&cluster));
        back(&mut cluster);
        until_above("keys are copied", 300, || cluster.members[away].node.try_stat("keys_healed").unwrap_or(0));
        drop(end_all);
        threads.into_iter().map(|thread| thread.join().expect("a writer")).sum::<u64>()
    });
    assert!(written > 3000);
    let mut datastores = cluster.datastores();
    let mut differs = String::new();
    let are_equal = holds_within(Duration::from_secs(10), || {
        let contents: Vec<Vec<String>> = datastores.iter_mut().map(content).collect();
        let differing =
            contents.iter().filter_map(|other| other.iter().zip(&contents[0]).find(|(one, other)| one != other));
        differs = differing.map(|(one, other)| format!("{one}\n{other}\n")).collect();
        contents.iter().all(|other| *other == contents[0])
    });
    assert!(are_equal, "{differs}");
}

#[test]
fn a_node_that_was_away_is_equal_again() {
    check(
        Shape::plain(1, 3, 1),
        2,
        |cluster| cluster.members[2].node.kill(),
        |cluster| cluster.members[2].node.restart(),
    );
}

/// The clients of the second node stay with a process that was replaced. It has to take part in pauses of writes, and its hints are the
/// new one's.
#[test]
fn a_replaced_process_takes_part_in_healing() {
    let leave = |cluster: &mut Cluster| {
        cluster.members[1].node.replace().expect("another process serves");
        cluster.members[2].node.kill();
    };
    check(Shape::plain(1, 3, 1), 2, leave, |cluster| cluster.members[2].node.restart());
}

/// The node that keeps the hints is killed as well. It has them in its file.
#[test]
fn hints_survive_a_killed_coordinator() {
    let directory = tempfile::tempdir().expect("a directory");
    let shape = Shape::plain(1, 2, 1).line(&format!("state_directory: {}", directory.path().display()));
    let Some(mut cluster) = Cluster::start(shape) else { return };
    cluster.members[1].node.kill();
    let mut client = cluster.client(0);
    until("the link is lost", || {
        client.ask("SET first 1") == Value::ok() && cluster.members[0].node.stat("writes_missed") > 0
    });
    for number in 0..500 {
        assert_eq!(client.ask(&format!("INCR n{}", number % 100)), Value::Integer(1 + number / 100));
    }
    let is_saved = || {
        let files = std::fs::read_dir(directory.path()).expect("a directory").flatten();
        files.map(|file| file.metadata().map_or(0, |file| file.len())).sum::<u64>() > 100 * 20
    };
    until("the hints are saved", is_saved);
    cluster.members[0].node.kill();
    cluster.members[0].node.restart();
    cluster.members[1].node.restart();
    let mut datastores = cluster.datastores();
    until("both have the same", || content(&mut datastores[1]) == content(&mut datastores[0]));
    assert_eq!(datastores[1].ask("GET n0").text(), "5");
}

#[test]
fn a_datastore_that_is_restarted_empty_grants_no_lock_that_is_taken() {
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 3, 1)) else { return };
    let mut client = cluster.client(0);
    let mut granted = || (0..30).filter(|key| client.ask(&format!("SET lock{key} owner NX")) == Value::ok()).count();
    assert_eq!(granted(), 30);
    until("all have the keys", || cluster.datastores().iter_mut().all(|one| one.ask("DBSIZE") == Value::Integer(30)));
    cluster.members[2].datastore.as_mut().expect("it has one").restart();
    until("it has the keys again", || {
        assert_eq!(granted(), 0);
        cluster.members[2].node.stat("keys_healed") >= 30
    });
}

#[test]
fn deleted_keys_do_not_return_with_an_old_snapshot() {
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 3, 1)) else { return };
    let has =
        |cluster: &Cluster, keys| cluster.datastores().iter_mut().all(|one| one.ask("DBSIZE") == Value::Integer(keys));
    let mut client = cluster.client(0);
    assert_eq!(client.ask("MSET a 1 b 1 c 1 deleted 1"), Value::ok());
    until("all have the keys", || has(&cluster, 4));
    assert_eq!([cluster.datastores()[2].ask("SAVE"), client.ask("DEL deleted")], [Value::ok(), Value::Integer(1)]);
    until("all have deleted one", || has(&cluster, 3));
    cluster.members[2].datastore.as_mut().expect("it has one").restart();
    until("it is deleted again", || cluster.members[2].node.stat("keys_healed") > 0 && has(&cluster, 3));
}

/// The third replica misses a SET and a DEL. It must have both as soon as it is read, whatever `meanwhile` does to the node with the hints.
fn check_return(shape: Shape, meanwhile: impl FnOnce(&mut Cluster)) {
    let Some(mut cluster) = Cluster::start(shape) else { return };
    let (mut client, mut datastore) = (cluster.client(0), cluster.datastores().remove(2));
    assert_eq!(client.ask("MSET changed old deleted old"), Value::ok());
    until("it has the keys", || datastore.ask("DBSIZE") == Value::Integer(2));
    cluster.members[2].node.kill();
    assert_eq!([client.ask("SET changed new"), client.ask("DEL deleted")], [Value::ok(), Value::Integer(1)]);
    until("the writes are missed", || cluster.members[0].node.stat("writes_missed") >= 2);
    drop(client);
    meanwhile(&mut cluster);
    cluster.members[2].node.restart();
    until("it is read", || cluster.members[2].node.get("/state/get_state").contains("NORMAL"));
    assert_eq!((&*datastore.ask("GET changed").text(), datastore.ask("GET deleted")), ("new", Value::Null));
}

#[test]
fn a_replica_whose_hints_were_lost_is_rebuilt_before_it_is_read() {
    let directory = tempfile::tempdir().expect("a directory");
    check_return(Shape::plain(1, 3, 1).line(&format!("state_directory: {}", directory.path().display())), |cluster| {
        let node = &mut cluster.members[0].node;
        node.kill();
        let files = std::fs::read_dir(directory.path()).expect("a directory").flatten();
        let own = files.min_by_key(std::fs::DirEntry::file_name).expect("a file");
        std::fs::write(own.path(), "").expect("a file");
        node.restart();
        // The second node is the only source. It is not read while it handles the loss itself.
        until("only the last node has not handled the loss", || node.get("/v1/hints").matches("true").count() == 1);
        let source = &cluster.members[1].node;
        until("the second node is read", || source.get("/state/get_state").contains("NORMAL"));
    });
}

/// The lost hints may have been for any replica, also for the node's own datastore.
#[test]
fn a_node_that_has_lost_its_hints_does_not_overrule_the_other_replicas() {
    let directory = tempfile::tempdir().expect("a directory");
    let shape = Shape::plain(1, 3, 1).line(&format!("state_directory: {}", directory.path().display()));
    let Some(mut cluster) = Cluster::start(shape) else { return };
    cluster.members[0].node.kill();
    let mut datastores = cluster.datastores();
    for (datastore, values) in datastores.iter_mut().zip(["a old b new", "a new b old", "a new b new"]) {
        assert_eq!(datastore.ask(&format!("MSET {values}")), Value::ok());
    }
    for file in std::fs::read_dir(directory.path()).expect("a directory").flatten() {
        std::fs::write(file.path(), "").expect("a file");
    }
    cluster.members[0].node.restart();
    let is_new =
        |datastore: &mut Client| datastore.ask("MGET a b").elements().iter().all(|value| value.text() == "new");
    until("all replicas have what most of them had", || datastores.iter_mut().all(is_new));
}

/// A program has changed datastores without their nodes.
#[test]
fn replicas_are_compared_and_the_odd_one_is_repaired() {
    let Some(cluster) = Cluster::start(Shape::plain(1, 3, 1).line("read_consistency: dc_quorum")) else { return };
    let mut client = cluster.client(0);
    for number in 0..1000 {
        assert_eq!(client.ask(&format!("SET k{number} {number}")), Value::ok());
    }
    client.ask("RPUSH list a b c");
    client.ask("HSET hash a 1 b 2");
    let mut datastores = cluster.datastores();
    until("all have all", || datastores.iter_mut().all(|datastore| datastore.ask("DBSIZE") == Value::Integer(1002)));
    for (datastore, line) in [
        (0, "SET k1 x"),
        (1, "DEL k2"),
        (2, "SET new 1"),
        (2, "RPOP list"),
        (1, "HSET hash b 3"),
        (0, "EXPIRE k3 1000"),
    ] {
        assert!(!datastores[datastore].ask(line).is_error());
    }
    let undecided = |datastores: &mut [Client]| (datastores[0].ask("SET two 1"), datastores[1].ask("SET two 2"));
    undecided(&mut datastores);
    let repair = |member: usize, mode: &str| {
        let node = &cluster.members[member].node;
        let before = node.stat("compared_at");
        until("the one before has ended", || node.post(&format!("/v1/repair?mode={mode}")).contains("started"));
        until("the keys are compared", || node.stat("compared_at") > before);
        node.stat("keys_differing")
    };
    assert!(repair(0, "dry_run") >= 3);
    assert_eq!(datastores[0].ask("GET k1").text(), "x");
    (0..3).for_each(|member| _ = repair(member, "repair"));
    until("the odd ones are repaired", || {
        let contents: Vec<Vec<String>> = datastores.iter_mut().map(content).collect();
        let without = |content: &Vec<String>| {
            content
                .iter()
                .filter(|line| !line.starts_with("two ") && !line.starts_with("new "))
                .cloned()
                .collect::<Vec<_>>()
        };
        contents.iter().all(|other| without(other) == without(&contents[0]))
    });
    assert_eq!(["k1", "k2"].map(|key| datastores[0].ask(&format!("GET {key}")).text()), ["1", "2"]);
    // Most replicas may have lost it, so it is not deleted.
    assert_eq!([0, 2].map(|at| datastores[at].ask("EXISTS new")), [0, 1].map(Value::Integer));
    // No replica is known to be right: nothing is changed.
    assert_eq!([0, 1].map(|at| datastores[at].ask("GET two").text()), ["1", "2"]);
    assert!(cluster.members.iter().any(|member| member.node.log().contains("replicas differ in the key \"two\"")));
    // An operator knows it.
    assert!(cluster.members[0].node.post("/v1/repair?from=nowhere").contains("no such rack"));
    cluster.members[0].node.post("/v1/repair?from=rack1");
    until("all have what that rack has", || {
        (0..3).all(|at| {
            datastores[at].ask("GET two").text() == "2" && datastores[at].ask("EXISTS new") == Value::Integer(0)
        })
    });
}

/// Too much was missed: the node is compared with a replica that has everything.
#[test]
fn a_node_that_was_away_too_long_is_compared() {
    let shape = Shape::plain(1, 2, 1).line("hints_bytes_max: 1000");
    let Some(mut cluster) = Cluster::start(shape) else { return };
    let mut client = cluster.client(0);
    for number in 0..500 {
        assert_eq!(client.ask(&format!("SET k{number} {number}")), Value::ok());
    }
    client.ask(&(0..6000).fold("HSET huge".to_owned(), |line, field| line + &format!(" {field} old")));
    client.ask("SET t 1 EX 1000");
    until("both have all", || cluster.datastores()[1].ask("EXISTS t") == Value::Integer(1));
    cluster.members[1].node.kill();
    until("the link is lost", || {
        client.ask("SET first 1") == Value::ok() && cluster.members[0].node.stat("writes_missed") > 0
    });
    // Digests show neither of these.
    client.ask("HSET huge 7 new");
    client.ask("EXPIRE t 9000");
    for number in 0..500 {
        assert!(
            !client
                .ask(&if number % 3 == 0 { format!("DEL k{number}") } else { format!("APPEND k{number} x") })
                .is_error()
        );
    }
    cluster.members[1].node.restart();
    let mut datastores = cluster.datastores();
    until("both have the same", || content(&mut datastores[1]) == content(&mut datastores[0]));
    until("there are no hints any more", || cluster.members[0].node.get("/v1/hints").contains("[]"));
    assert!(datastores[1].ask("TTL t").integer() > Some(1000));
}

/// A comparison may take hours.
#[test]
fn missed_writes_are_healed_during_a_comparison() {
    let Some(cluster) = Cluster::start(Shape::plain(1, 2, 1)) else { return };
    let (mut datastores, [first, second]) = (cluster.datastores(), [0, 1].map(|at| &cluster.members[at].node));
    until("both are known to be complete", || [first, second].iter().all(|node| node.get("/v1/hints").contains("[]")));
    // Keys that differ are looked at several times, with pauses.
    datastores[1].call(["EVAL", "for n = 1, 200000 do redis.call('SET', n, 1) end", "0"]);
    second.post("/v1/repair?mode=dry_run");
    until("it compares", || second.stat("comparing") == 1);
    first.post("/v1/peers?action=down&peer=all");
    until("a write is missed", || !first.client().ask("INCR n").is_error() && first.stat("writes_missed") > 0);
    first.post("/v1/peers?action=up&peer=all");
    until("it is healed", || datastores[1].ask("GET n") == datastores[0].ask("GET n"));
    assert_eq!(second.stat("comparing"), 1);
}

#[test]
fn memcached_gets_what_it_has_missed() {
    let Some(mut cluster) = Cluster::start(Shape::plain_memcached(1, 3, 1)) else { return };
    let mut client = cluster.client(0);
    for number in 0..100 {
        assert_eq!(client.memcache(&format!("set k{number} 7 0 3\r\nold")), "STORED\r\n");
    }
    cluster.members[2].node.kill();
    let missed = |client: &mut Client| client.memcache("set first 0 0 1\r\n1") == "STORED\r\n";
    until("the link is lost", || missed(&mut client) && cluster.members[0].node.stat("writes_missed") > 0);
    for number in 0..100 {
        let line = match number % 3 {
            0 => format!("delete k{number}"),
            1 => format!("set k{number} 5 1000 3\r\nnew"),
            _ => format!("append k{number} 0 0 2\r\ner"),
        };
        let reply = client.memcache(&line);
        assert!(["STORED\r\n", "DELETED\r\n"].contains(&reply.as_str()), "{line}: {reply}");
    }
    cluster.members[2].node.restart();
    let mut datastores = cluster.datastores();
    let keys: Vec<String> = (0..100).map(|number| format!("k{number}")).collect();
    let line = format!("get {}", keys.join(" "));
    until("all have the same", || datastores[2].memcache(&line) == datastores[0].memcache(&line));
    crate::memcached::check_time_to_live(&mut datastores[2], "k1", 1000);
    assert_eq!(datastores[2].memcache("get k2"), "VALUE k2 7 5\r\nolder\r\nEND\r\n");
    cluster.members[2].node.kill();
    assert_eq!(client.memcache("flush_all"), "OK\r\n");
    cluster.members[2].node.restart();
    until("it is flushed", || datastores[2].memcache(&line) == "END\r\n");
}

/// Its node goes on running. Without persistence the datastore is empty then, and must not be a source for others.
#[test]
fn a_datastore_that_has_lost_its_data_gets_them_back() {
    let directory = "state_directory: /proc/no/such/directory";
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 3, 1).line(directory)) else { return };
    let mut client = cluster.client(1);
    for number in 0..500 {
        assert_eq!(client.ask(&format!("SET k{number} {number}")), Value::ok());
    }
    let has_all = |cluster: &Cluster| {
        let mut datastores = cluster.datastores();
        datastores.iter_mut().all(|datastore| datastore.ask("DBSIZE") == Value::Integer(500))
    };
    until("all have all", || has_all(&cluster));
    for away in [0, 2] {
        cluster.members[away].datastore.as_mut().expect("it has one").restart();
        assert!(holds_within(Duration::from_secs(30), || has_all(&cluster)), "datastore {away} has not got its keys");
        until("it is read again", || cluster.members[away].node.get("/state/get_state").contains("NORMAL"));
    }
    cluster.members[1].node.post("/v1/repair");
    until("the keys are compared", || cluster.members[1].node.stat("compared_at") > 0);
    assert!(has_all(&cluster));
    // Hints are in memory if they cannot be saved.
    assert!(cluster.members[0].node.stat("hint_file_failures") > 0);
}

/// An operator sees how far a repair is, and can end it.
#[test]
fn a_repair_is_a_job() {
    let Some(cluster) = Cluster::start(Shape::plain(1, 2, 1)) else { return };
    let (mut client, node) = (cluster.client(0), &cluster.members[0].node);
    // Comparing them takes some time.
    for number in 0..10 {
        let words: Vec<String> = (0..1000).flat_map(|key| [format!("k{number}-{key}"), "v".repeat(50)]).collect();
        assert_eq!(client.call(std::iter::once("MSET".to_owned()).chain(words)), Value::ok());
    }
    let state = |job: u64| {
        let jobs: serde_json::Value = serde_json::from_str(&node.get("/v1/jobs")).expect("JSON");
        let found = jobs.as_array().into_iter().flatten().find(|found| found["job"] == job).cloned();
        found.expect("it is listed")
    };
    assert_eq!(node.post("/v1/repair"), "{\"started\":true,\"job\":1}\n");
    assert!(node.post("/v1/rebuild").contains("job 1 (repair) is "), "one at a time");
    assert_eq!(node.post("/v1/jobs?action=cancel&job=1"), "{\"cancelled\":1}\n");
    until("it has ended", || state(1)["state"] == "cancelled");
    assert!(node.post("/v1/jobs?action=cancel&job=1").contains("cancelled already"));
    assert!(node.post("/v1/repair?mode=dry_run").contains("\"job\":2"));
    until("it has ended", || state(2)["state"] == "done");
    let done = state(2);
    assert!(done["percent"] == 100 && done["keys_compared"].as_u64() >= Some(10_000), "{done}");
}

/// A node that has moved still has the keys of its former range.
#[test]
fn only_keys_that_a_node_owns_show_that_its_sources_have_lost_data() {
    let Some(cluster) = Cluster::start(Shape::plain(1, 2, 2).line("compare_percent: 0")) else { return };
    let (node, mut datastores) = (&cluster.members[0].node, cluster.datastores());
    let keys = (0..400).map(|number| format!("k{number}"));
    let (own, foreign): (Vec<_>, Vec<_>) = keys.partition(|key| cluster.owners(key)[0] == 0);
    let mut set = |member: usize, keys: &[String]| {
        keys.iter().for_each(|key| assert_eq!(datastores[member].ask(&format!("SET {key} v")), Value::ok()));
    };
    set(2, &own[..10]);
    set(0, &foreign);
    node.post("/v1/rebuild");
    until("the rebuild has ended", || node.get("/v1/jobs").contains("\"done\""));
    assert_eq!(node.stat("heal_failures"), 0, "a source that has just been started is no failure of a key");
    assert_eq!(cluster.datastores()[0].ask(&format!("EXISTS {}", own[..10].join(" "))).integer(), Some(10));

    set(0, &own);
    node.post("/v1/rebuild");
    until("the rebuild is refused", || (node.get("/v1/jobs") + &node.log()).contains("far fewer keys"));
    assert_eq!(datastores[0].ask(&format!("EXISTS {}", own.join(" "))).integer(), Some(own.len() as i64));
}

#[test]
fn no_datastore_of_a_new_cluster_is_taken_for_one_that_has_lost_its_data() {
    let Some(cluster) = Cluster::start(Shape::plain(1, 3, 1)) else { return };
    for member in &cluster.members {
        until("it has no hints", || member.node.get("/v1/hints").contains("[]"));
        assert!(!member.node.log().contains("has no data"), "{}", member.node.log());
    }
}

#[test]
fn a_key_that_cannot_be_copied_is_named_and_does_not_block_others() {
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 3, 1).line("compare_percent: 0")) else { return };
    let mut datastores = cluster.datastores();
    for datastore in &mut datastores {
        datastore.ask("CONFIG SET rdbcompression no proto-max-bulk-len 1mb");
        (0..3).for_each(|_| _ = datastore.call(["RPUSH", "large", &"x".repeat(500_000)]));
    }
    cluster.members[2].node.kill();
    let mut client = cluster.client(0);
    client.ask("RPUSH large more");
    (0..300).for_each(|number| _ = client.ask(&format!("SET s{number} 1")));
    cluster.members[2].node.restart();
    until("the other keys are copied", || datastores[2].ask("DBSIZE") == Value::Integer(301));
    until("the log names the key", || cluster.members[2].node.log().contains("\"large\" cannot be copied"));
    datastores[2].ask("CONFIG SET proto-max-bulk-len 100mb");
    until("it is copied", || datastores[2].ask("LLEN large") == Value::Integer(4));
    let healed = |line: &str| line.starts_with("dynomite_hints_peer_healed_total{") && line.ends_with(" 301");
    until("all keys are counted", || cluster.members[0].node.get("/metrics").lines().any(healed));
}

#[test]
fn a_rebuild_or_a_join_that_leaves_a_key_out_has_failed() {
    let Some(cluster) = Cluster::start(Shape::plain(1, 2, 1).line("compare_percent: 0").line("enable_gossip: true"))
    else {
        return;
    };
    let (node, mut datastores) = (&cluster.members[0].node, cluster.datastores());
    datastores[0].ask("CONFIG SET proto-max-bulk-len 1mb");
    datastores[1].ask("CONFIG SET rdbcompression no");
    (0..3).for_each(|_| _ = datastores[1].call(["RPUSH", "large", &"x".repeat(500_000)]));
    datastores[1].ask("SET small 1");
    node.post("/v1/rebuild");
    until("the rebuild has failed", || node.get("/v1/jobs").contains("\"failed\""));
    assert_eq!(datastores[0].ask("EXISTS small large"), Value::Integer(1));
    node.post("/v1/join");
    super::join::until_job(node, "join", "failed");
    assert!(node.log().contains("this node may miss data"), "{}", node.log());
}

#[test]
fn a_repair_without_hints_is_refused() {
    let Some(cluster) = Cluster::start(Shape::plain(1, 2, 1).line("hints_bytes_max: 0")) else { return };
    let (status, body) = cluster.members[0].node.http("POST", "/v1/repair", "");
    assert!(status >= 400 && body.contains("hints_bytes_max"), "{status} {body}");
}

#[test]
fn a_rebuild_goes_on_after_a_crash() {
    let directory = tempfile::tempdir().expect("a directory");
    let shape = Shape::plain(1, 3, 1).line(&format!("state_directory: {}", directory.path().display()));
    let Some(mut cluster) = Cluster::start(shape.line("compare_percent: 0").line("heal_keys_per_second: 200")) else {
        return;
    };
    let mut datastores = cluster.datastores();
    for (datastore, value) in datastores.iter_mut().zip(["right", "right", "wrong"]) {
        (0..600).for_each(|number| _ = datastore.ask(&format!("SET s{number} {value}")));
    }
    cluster.members[2].node.post("/v1/rebuild");
    until("it has begun", || cluster.members[2].node.stat("keys_healed") > 100);
    cluster.members[2].node.kill();
    assert_ne!(content(&mut datastores[2]), content(&mut datastores[0]));
    cluster.members[2].node.restart();
    until("it is complete", || content(&mut datastores[2]) == content(&mut datastores[0]));
}

/// The only hint for the second node is at the first one, which is down.
#[test]
fn a_replica_that_could_not_ask_all_members_is_the_last_source() {
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 4, 1).line("compare_percent: 0")) else { return };
    let mut datastores = cluster.datastores();
    for datastore in &mut datastores {
        datastore.ask("SET n 0");
    }
    cluster.members[1].node.kill();
    cluster.client(0).ask("INCR n");
    until("the others have the write", || datastores[2..].iter_mut().all(|other| other.ask("GET n").text() == "1"));
    cluster.members[0].node.kill();
    cluster.members[1].node.restart();
    until("the second node is read", || cluster.members[1].node.get("/state/get_state").contains("NORMAL"));
    cluster.members[2].node.kill();
    until("the second node gets writes", || {
        cluster.client(3).ask("SET other 1");
        datastores[1].ask("GET other").text() == "1"
    });
    cluster.client(3).ask("INCRBY n 10");
    cluster.members[2].node.restart();
    until("the key is copied", || datastores[2].ask("GET n").text() != "1");
    assert_eq!(datastores[2].ask("GET n").text(), "11");
}

/// A node that the cluster refuses for a moment after its start is in the same situation, with the copy of its range.
#[test]
fn a_rebuild_waits_while_the_node_may_not_copy() {
    let Some(cluster) = Cluster::start(Shape::plain(1, 2, 1).line("compare_percent: 0")) else { return };
    let (node, mut datastores) = (&cluster.members[0].node, cluster.datastores());
    until("it has no hints", || node.get("/v1/hints").contains("[]"));
    node.post("/v1/state?state=resuming");
    datastores[1].ask("SET k v");
    node.post("/v1/rebuild");
    until("the job waits", || node.log().contains("a job waits"));
    node.post("/v1/state?state=normal");
    until("the rebuild has ended", || node.get("/v1/jobs").contains("\"done\""));
    assert_eq!(datastores[0].ask("GET k").text(), "v");
}
