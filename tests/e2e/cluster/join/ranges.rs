//! A join or a departure that changes the ranges of a rack, or adds a rack or a datacenter.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use dynomite_tests::cluster::{Member, Placement, settings};
use dynomite_tests::until::holds_within;
use dynomite_tests::{Client, Cluster, Datastore, Host, Node, Shape, Value, until};

use super::load::{KEYS, Stop, under_load};
use super::{is_normal, newcomer, set_keys};

/// A rack gets a second node, which takes half of the range of the first one.
#[test]
fn a_rack_is_divided_while_clients_write() {
    let shape = Shape::plain(1, 2, 1).line("enable_gossip: true").line("gos_interval: 1000").line("timeout: 2000");
    let Some(mut cluster) = Cluster::start(shape) else { return };
    let mut client = cluster.client(1);
    for n in 0..2000 {
        assert_eq!(client.ask(&format!("SET old:{n} {n}")), Value::ok());
    }
    under_load(&mut cluster, &[1], 1, |cluster| {
        let Some(datastore) = Datastore::redis() else { return };
        let first = &cluster.members[0].place;
        let place = Placement { host: Host::fresh(), token: u32::MAX / 2, ..first.clone() };
        let known = [place.clone(), first.clone()];
        let shape = cluster.shape.clone().line("fill_empty_datastore: true");
        let node = Node::start_unchecked(settings(&shape, &place, &known, Some(&datastore)));
        let has_joined = holds_within(Duration::from_secs(30), || {
            node.try_stat("fills") == Some(1) && is_normal(&node) && node.stat("filling") == 0
        });
        assert!(has_joined, "{}", node.log());
        cluster.members.push(Member { place, node, datastore: Some(datastore) });
    });
    let [mut first, mut whole, mut second] = <[Client; 3]>::try_from(cluster.datastores()).ok().expect("three");
    let count = |datastore: &mut Client| datastore.ask("DBSIZE").text().parse::<u64>().expect("a number");
    until("each key is in one place of the rack", || {
        // Nothing is deleted before this node knows that the other one is NORMAL.
        cluster.members[0].node.post("/v1/cleanup");
        count(&mut first) + count(&mut second) == count(&mut whole)
    });
    assert!(count(&mut first) > 800 && count(&mut second) > 800);
    for key in (0..KEYS).flat_map(|key| [format!("n:{key}"), format!("s:{key}"), format!("old:{key}")]) {
        let ask = |datastore: &mut Client| datastore.ask(&format!("GET {key}"));
        let parts = [ask(&mut first), ask(&mut second)];
        let all = ask(&mut whole);
        assert!(parts.contains(&all) && parts.contains(&Value::Null), "{key}: {parts:?} {all:?}");
    }
}

/// Both it and its neighbour own keys then that only another rack has.
#[test]
fn a_node_gets_other_tokens_and_leaves_while_clients_read_and_write() {
    const OLD: usize = 200;
    let shape = Shape::plain(1, 2, 2).line("enable_gossip: true").line("gos_interval: 1000").line("timeout: 5000");
    let Some(cluster) = Cluster::start(shape) else { return };
    let mut client = cluster.client(2);
    for n in 0..OLD {
        assert_eq!(client.ask(&format!("SET old:{n} {n}")), Value::ok());
    }
    let stop = AtomicBool::new(false);
    let counted = thread::scope(|scope| {
        let count = || {
            let (mut number, mut client) = (0, cluster.client(0));
            while !stop.load(Ordering::Relaxed) {
                let old = number % OLD;
                assert_eq!(client.ask(&format!("GET old:{old}")).text(), old.to_string());
                assert!(client.ask(&format!("INCR n:{}", number % KEYS)).integer().is_some());
                number += 1;
            }
            number
        };
        let counting = scope.spawn(count);
        let stop = Stop(&stop);
        let copies = |member: usize| {
            let node = &cluster.members[member].node;
            let has_copied = || is_normal(node) && node.log().contains("keys differed and were copied");
            assert!(holds_within(Duration::from_secs(60), has_copied), "{}", node.log());
        };
        let admin = |member: usize, path: &str| {
            let mut client = cluster.members[member].node.connect(cluster.members[member].node.stats_address());
            client.send(
                format!("POST {path} HTTP/1.1\r\nHost: stats\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
                    .as_bytes(),
            );
            String::from_utf8_lossy(&client.rest()).into_owned()
        };
        let is_moved = || admin(0, "/v1/move?tokens=1000000000").contains("started\":true");
        assert!(holds_within(Duration::from_secs(30), is_moved));
        copies(1);
        assert!(admin(1, "/v1/leave?when=now").contains("true"));
        copies(0);
        drop(stop);
        counting.join().expect("every read finds its key")
    });
    let mut datastore = cluster.datastores().remove(0);
    let total = |client: &mut Client| -> usize {
        (0..KEYS).filter_map(|key| client.ask(&format!("GET n:{key}")).text().parse::<usize>().ok()).sum()
    };
    until("the remaining node has counted everything", || total(&mut datastore) == counted);
    assert_eq!(datastore.ask("GET old:7").text(), "7");
}

/// Its own datacenter has no data yet.
#[test]
fn a_new_datacenter_is_filled_from_another_one() {
    let shape = Shape::plain(1, 1, 1).line("enable_gossip: true").line("gos_interval: 1000");
    let Some(cluster) = Cluster::start(shape.clone()) else { return };
    let mut client = cluster.client(0);
    let noise: Vec<u8> = (0..1_u64 << 20).map(|n| (n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8).collect();
    assert_eq!(client.call([&b"SET"[..], b"k", &noise]), Value::ok());
    let Some(datastore) = Datastore::redis() else { return };
    let place = Placement { host: Host::fresh(), datacenter: 1, ..cluster.members[0].place.clone() };
    let shape = shape.line("fill_empty_datastore: true").line("fill_bytes_per_second: 1000000");
    let known = [place.clone(), cluster.members[0].place.clone()];
    let node = Node::start_unchecked(settings(&shape, &place, &known, Some(&datastore)));
    let has_joined = holds_within(Duration::from_secs(30), || node.try_stat("fills") == Some(1) && is_normal(&node));
    assert!(has_joined, "{}", node.log());
    assert!(node.log().contains("heal_keys_per_second limits a join"), "{}", node.log());
    assert_eq!(datastore.client().ask("STRLEN k"), Value::Integer(1 << 20));
}

fn one_rack() -> Option<Cluster> {
    Cluster::start(Shape::plain(1, 1, 2).line("enable_gossip: true"))
}

#[test]
fn a_range_that_no_single_node_has_is_copied_by_keys_also_after_a_kill() {
    let Some(cluster) = one_rack() else { return };
    set_keys(&cluster, 2000);
    let place = Placement { rack: 1, ..cluster.members[0].place.clone() };
    let Some(mut new) = newcomer(&cluster, place, "heal_keys_per_second: 1000") else { return };
    let patience = Duration::from_secs(30);
    assert!(holds_within(patience, || new.node.try_stat("keys_healed") > Some(0)), "{}", new.node.log());
    new.node.kill();
    new.node.launch();
    let mut datastore = new.datastore.as_ref().expect("it has one").client();
    let has_all = || datastore.ask("DBSIZE") == Value::Integer(2000) && new.node.serves() && is_normal(&new.node);
    assert!(holds_within(patience, has_all), "{}", new.node.log());
}

#[test]
fn a_node_gets_its_whole_range_although_the_datastores_of_its_source_restart_empty() {
    let shape = Shape::plain(1, 3, 2).line("enable_gossip: true").line("write_consistency: dc_safe_quorum");
    let Some(mut cluster) = Cluster::start(shape.line("heal_keys_per_second: 2000")) else { return };
    set_keys(&cluster, 4000);
    let stored = |datastore: &mut Client| datastore.ask("DBSIZE").text().parse::<usize>().expect("a number");
    until("all racks have all keys", || cluster.datastores().iter_mut().map(stored).sum::<usize>() == 3 * 4000);
    let mut datastore = cluster.datastores().remove(0);
    let before = stored(&mut datastore);
    cluster.members[1].node.post("/v1/leave?when=now");
    assert!(holds_within(Duration::from_secs(30), || stored(&mut datastore) > before + 1));
    cluster.members[2..4].iter_mut().for_each(|member| member.datastore.as_mut().expect("it has one").restart());
    let node = &cluster.members[0].node;
    assert!(holds_within(Duration::from_secs(60), || is_normal(node)), "{}", node.log());
    assert_eq!(stored(&mut datastore), 4000, "{}", node.log());
}

#[test]
fn a_second_rack_is_filled_without_a_failed_pause_or_quorum() {
    let Some(cluster) = one_rack() else { return };
    set_keys(&cluster, 200);
    let place = Placement { rack: 1, ..cluster.members[0].place.clone() };
    let mut client = cluster.client(0);
    assert_eq!(client.ask("DYNO_CONFIG:CONN_CONSISTENCY dc_safe_quorum"), Value::ok());
    let Some(new) = newcomer(&cluster, place, "workers: 1") else { return };
    until("it is filled", || {
        let replies = ["SET quorum 1", "GET quorum", "DEL quorum"].map(|line| client.ask(line).text());
        assert_eq!(replies, ["OK", "1", "1"]);
        new.node.try_stat("fills") == Some(1) && is_normal(&new.node)
    });
    assert!(!new.node.log().contains("is read although"), "{}", new.node.log());
    assert_eq!(new.datastore.expect("it has one").client().ask("DBSIZE"), Value::Integer(200));
}

#[test]
fn the_nodes_of_a_second_rack_keep_only_their_own_keys() {
    let Some(cluster) = Cluster::start(Shape::plain(1, 1, 1).line("enable_gossip: true")) else { return };
    set_keys(&cluster, 200);
    let start =
        |token| newcomer(&cluster, Placement { rack: 1, token, ..cluster.members[0].place.clone() }, "workers: 1");
    let Some(new) = [1 << 30, 2 << 30, u32::MAX].map(start).into_iter().collect::<Option<Vec<_>>>() else { return };
    until("all know each other", || new.iter().all(|one| one.node.try_stat("peers_up") == Some(3)));
    until("all are filled", || new.iter().all(|one| one.node.try_stat("fills") == Some(1) && is_normal(&one.node)));
    let datastores = || new.iter().flat_map(|one| &one.datastore);
    until("the rack has each key once", || {
        datastores().filter_map(|one| one.client().ask("DBSIZE").integer()).sum::<i64>() == 200
    });
}
