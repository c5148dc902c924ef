//! The defaults of a cluster whose files have only the keys of C Dynomite.

use dynomite_tests::cluster::Member;
use dynomite_tests::node::AS_IN_C;
use dynomite_tests::{Cluster, Shape, Value, until};

use super::log_choice::{add, gossiping, restart_as_auto, start, start_plain};
use super::status::admin;

fn as_in_c(racks: usize, nodes: usize) -> Shape {
    Shape::log(1, racks, nodes).line(AS_IN_C)
}

fn write_level(member: &Member) -> String {
    let levels: serde_json::Value = serde_json::from_str(&member.node.get("/v1/consistency")).unwrap();
    levels["write"].as_str().unwrap().to_lowercase()
}

#[test]
fn writes_since_the_last_save_survive_the_death_of_all_processes() {
    let Some(mut cluster) = start(as_in_c(3, 1).datastore_options(&["--save", "3600 1"])) else { return };
    let mut client = cluster.client(0);
    assert_eq!(client.ask("INCR n"), Value::Integer(1));
    cluster.until_equal();
    cluster.datastores().iter_mut().for_each(|datastore| datastore.save());
    (2..=100).for_each(|count| assert_eq!(client.ask("INCR n"), Value::Integer(count)));
    cluster.members.iter_mut().for_each(|member| member.node.kill());
    for member in &mut cluster.members {
        member.datastore.as_mut().unwrap().restart();
        member.node.launch();
    }
    cluster.until_connected();
    cluster.until_led();
    assert_eq!(cluster.client(1).ask("INCR n"), Value::Integer(101));
}

#[test]
fn an_edit_of_the_tokens_takes_effect() {
    for (racks, gossips) in [(1, false), (1, true), (3, false)] {
        let Some(mut cluster) = Cluster::start(as_in_c(racks, 2).line(&format!("enable_gossip: {gossips}"))) else {
            return;
        };
        let old = cluster.members[0].place.token.to_string();
        for Member { node, .. } in &mut cluster.members {
            assert_eq!(node.stop(), Some(0));
            node.settings.lines.iter_mut().for_each(|line| *line = line.replace(&old, "1234567"));
        }
        cluster.members.iter_mut().for_each(|member| member.node.launch());
        cluster.until_connected();
        for Member { node, .. } in &cluster.members {
            node.until_ready();
            let ring = node.get("/cluster_describe");
            assert!(ring.contains("1234567") && !ring.contains(&old), "{racks} {gossips}: {ring}");
        }
    }
}

#[test]
fn an_edit_of_the_tokens_keeps_the_log() {
    let Some(mut cluster) = Cluster::start(as_in_c(3, 2)) else { return };
    cluster.until_led();
    let mut client = cluster.client(0);
    let mut set_all =
        |value: &str| (0..200).for_each(|at| assert_eq!(client.ask(&format!("SET k{at} {value}")), Value::ok()));
    set_all("old");
    cluster.until_equal();
    cluster.datastores().iter_mut().for_each(|datastore| datastore.save());
    set_all("new");
    let old = cluster.members[0].place.token.to_string();
    cluster.members.iter_mut().for_each(|member| member.node.kill());
    for Member { node, datastore, .. } in &mut cluster.members {
        datastore.as_mut().unwrap().restart();
        node.settings.lines.iter_mut().for_each(|line| *line = line.replace(&old, "1234567"));
    }
    cluster.members.iter_mut().for_each(|member| member.node.launch());
    cluster.until_connected();
    let mut client = cluster.client(0);
    client.ask("DYNO_CONFIG:CONN_CONSISTENCY dc_quorum");
    until("all writes are back", || (0..200).all(|at| client.ask(&format!("GET k{at}")).text() == "new"));
}

#[test]
fn with_the_log_and_three_racks_an_unset_write_level_is_a_quorum() {
    let Some(mut cluster) = start_plain(as_in_c(3, 1)) else { return };
    assert_eq!(write_level(&cluster.members[0]), "dc_one");
    let mut clients = [0, 1].map(|at| cluster.client(at));
    clients.iter_mut().for_each(|client| assert_eq!(client.ask("SET k v"), Value::ok()));
    restart_as_auto(&mut cluster.members[2].node);
    cluster.until_led();
    assert!(cluster.members.iter().all(|member| write_level(member) == "dc_quorum"));
    // These connections are older than the log.
    let mut numbers: Vec<i64> = std::thread::scope(|scope| {
        let count = |client: &mut dynomite_tests::Client| {
            (0..300).map(|_| client.ask("INCR n").integer().unwrap()).collect::<Vec<_>>()
        };
        let threads = clients.each_mut().map(|client| scope.spawn(move || count(client)));
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=600).collect::<Vec<_>>());
    for shape in [as_in_c(2, 1), as_in_c(3, 1).line("write_consistency: dc_one")] {
        let Some(cluster) = start(shape) else { return };
        assert_eq!(write_level(&cluster.members[0]), "dc_one");
    }
}

#[test]
fn keys_that_most_replicas_have_deleted_stay_deleted_after_the_change_to_the_log() {
    // The others may have no key left. Datastores that never had the keys have deleted none.
    for (kept, is_deleted) in [(200, true), (0, true), (0, false)] {
        let Some(mut cluster) = start_plain(as_in_c(3, 1)) else { return };
        for (at, mut datastore) in cluster.datastores().into_iter().enumerate().filter(|(at, _)| is_deleted || *at == 1)
        {
            (0..100 + kept).for_each(|number| assert_eq!(datastore.ask(&format!("SET k{number} v")), Value::ok()));
            (0..100).filter(|_| at != 1).for_each(|number| _ = datastore.ask(&format!("DEL k{number}")));
        }
        restart_as_auto(&mut cluster.members[2].node);
        cluster.until_led();
        cluster.until_equal();
        assert_eq!(cluster.client(0).ask("DBSIZE"), Value::Integer(if is_deleted { kept } else { 100 }));
    }
}

#[test]
fn a_rebuild_leaves_the_keys_of_another_program_alone() {
    let Some(cluster) = start(as_in_c(3, 1)) else { return };
    let mut datastore = cluster.datastores().remove(1);
    assert_eq!([datastore.ask("SELECT 3"), datastore.ask("SET theirs v")], [Value::ok(), Value::ok()]);
    assert_eq!(cluster.client(0).ask("SET ours v"), Value::ok());
    assert!(cluster.client(0).ask("SELECT 3").text().contains("`databases` is not set"));
    let Member { node, place, .. } = &cluster.members[1];
    assert_eq!(admin(place.host, "rebuild").0, Some(0));
    until("it is rebuilt", || node.log_figures()["rebuilds"].as_u64() > Some(0) && node.is_ready());
    assert_eq!(cluster.client(0).ask("FLUSHALL"), Value::ok());
    until("the flush has arrived", || cluster.datastores()[1].ask("DBSIZE") == Value::Integer(0));
    assert_eq!(datastore.ask("GET theirs"), Value::bulk("v"));
}

#[test]
fn a_cluster_keeps_its_databases_and_a_new_node_takes_them_over() {
    let Some(mut cluster) = start(gossiping(2, 1)) else { return };
    let mut client = cluster.client(0);
    assert_eq!([client.ask("SELECT 3"), client.ask("SET k v")], [Value::ok(), Value::ok()]);
    cluster.until_equal();
    cluster.shape.lines.push(AS_IN_C.into());
    for at in 0..2 {
        let node = &mut cluster.members[at].node;
        assert_eq!(node.stop(), Some(0));
        node.settings.lines.push(AS_IN_C.into());
        node.restart();
        cluster.until_led();
    }
    let datastore = cluster.shape.start_datastore().unwrap();
    add(&mut cluster, (2, u32::MAX), datastore);
    cluster.until_led();
    cluster.until_equal();
    for mut client in [0, 2].map(|at| cluster.client(at)) {
        assert_eq!([client.ask("SELECT 3"), client.ask("GET k")], [Value::ok(), Value::bulk("v")]);
    }
}

#[test]
fn a_script_cannot_use_the_keys_of_another_owner() {
    let Some(cluster) = start(as_in_c(2, 2).line("hash_tag: '{}'")) else { return };
    let mut client = cluster.client(0);
    let other =
        (0..).map(|number| format!("k{number}")).find(|key| cluster.owners(key) != cluster.owners("a")).unwrap();
    assert_eq!([client.ask("RPUSH {a}l 1"), client.ask("SET {a}v1 x")], [Value::Integer(1), Value::ok()]);
    let mut run = |line: &str| {
        client.call(["EVAL", "return redis.call(unpack(ARGV))", "1", "{a}l"].into_iter().chain(line.split(' ')))
    };
    for line in
        [&format!("SET {other} v"), "SORT {a}l GET v*", "sort_ro {a}l by w*->f", "SORT {a}l GET # GET * STORE {a}s"]
    {
        assert!(run(line).text().contains("non local key"), "{line}");
    }
    assert_eq!(run("SORT {a}l BY nosort GET # GET {a}v*").elements(), [Value::bulk("1"), Value::bulk("x")]);
}

#[test]
fn a_memcached_serves_no_old_item_of_a_range_that_it_gets_back() {
    let shape = Shape::plain_memcached(1, 1, 1).line("enable_gossip: true").line("gos_interval: 200");
    let Some(mut cluster) = Cluster::start(shape) else { return };
    let mut client = cluster.client(0);
    let mut store = |value: &str| {
        (0..100)
            .for_each(|at| assert_eq!(client.memcache(&format!("set k{at} 0 0 3\r\n{value}")).trim_end(), "STORED"));
    };
    store("old");
    let datastore = cluster.shape.start_datastore().unwrap();
    add(&mut cluster, (0, u32::MAX / 2), datastore);
    cluster.until_connected();
    store("new");
    assert_eq!(admin(cluster.members[1].place.host, "leave force").0, Some(0));
    until("the first node is alone", || !cluster.members[0].node.get("/cluster_describe").contains("2147483647"));
    (0..100).for_each(|at| assert!(!client.memcache(&format!("get k{at}")).contains("old"), "k{at}"));
}
