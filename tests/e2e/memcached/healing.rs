//! A memcached gets the writes that it has missed, whatever the keys and its options are.

use dynomite_tests::cluster::{Member, places, settings};
use dynomite_tests::{Client, Cluster, Datastore, Kind, Node, Shape, until};

/// Starts two racks whose datastores have these options.
fn two_racks(options: &[&str]) -> Option<Cluster> {
    let shape = Shape::plain_memcached(1, 2, 1);
    let (all, mut members) = (places(&shape), Vec::new());
    for place in &all {
        let datastore = Datastore::start_with(Kind::Memcached, options)?;
        let node = Node::start_unchecked(settings(&shape, place, &all, Some(&datastore)));
        members.push(Member { place: place.clone(), node, datastore: Some(datastore) });
    }
    let cluster = Cluster { shape, members };
    cluster.until_connected();
    Some(cluster)
}

/// Sends requests, and checks how their replies begin.
#[track_caller]
fn run(client: &mut Client, exchanges: &[(&str, &str)]) {
    for (request, expected) in exchanges {
        let reply = client.memcache(request);
        assert!(reply.starts_with(expected), "{request}: {reply:?}");
    }
}

/// Both racks get `before`, and the second one misses `missed`. Returns their datastores when all hints are gone.
#[track_caller]
fn heal(cluster: &mut Cluster, before: &[(&str, &str)], missed: &[(&str, &str)]) -> Vec<Client> {
    let (mut client, mut datastores) = (cluster.client(0), cluster.datastores());
    run(&mut client, before);
    run(&mut client, &[("set last 0 0 1\r\n1", "STORED")]);
    until("both have the items", || datastores[1].memcache("get last").starts_with("VALUE"));
    cluster.members[1].node.kill();
    until("the link is lost", || {
        client.memcache("delete last");
        cluster.members[0].node.stat("writes_missed") > 0
    });
    run(&mut client, missed);
    cluster.members[1].node.restart();
    until("the repair has begun", || datastores[1].memcache("get last") == "END\r\n");
    until("the hints are gone", || cluster.members[0].node.get("/v1/hints").contains("[]"));
    datastores
}

/// The keys are `foo`, `a b`, and `a`, a line end and `b`.
#[test]
fn keys_in_base64_are_repaired() {
    let Some(mut cluster) = two_racks(&[]) else { return };
    let before = [("ms Zm9v 3 b\r\nold", "HD"), ("ms YSBi 3 b\r\nold", "HD")];
    let missed = [("ms Zm9v 3 b\r\nnew", "HD"), ("md YSBi b", "HD"), ("ms YQpi 3 b F5\r\nnew", "HD")];
    let repaired = [
        ("mg Zm9v b k v", "VA 3 kZm9v b\r\nnew"),
        ("mg YSBi b v", "EN"),
        ("mg YQpi b k f v", "VA 3 kYQpi b f5\r\nnew"),
    ];
    run(&mut heal(&mut cluster, &before, &missed)[1], &repaired);
}

#[test]
fn a_memcached_without_cas_values_is_repaired() {
    let Some(mut cluster) = two_racks(&["-C"]) else { return };
    let before = [("set a 0 0 3\r\nold", "STORED"), ("set b 0 0 3\r\nold", "STORED")];
    let missed = [("set a 0 0 3\r\nnew", "STORED"), ("delete b", "DELETED")];
    run(&mut heal(&mut cluster, &before, &missed)[1], &[("get a", "VALUE a 0 3\r\nnew"), ("get b", "END")]);
}

#[test]
fn a_refused_flush_does_not_stop_the_repair() {
    let Some(mut cluster) = two_racks(&["-F"]) else { return };
    let before = [("set a 0 0 3\r\nold", "STORED"), ("set b 0 0 3\r\nold", "STORED")];
    let missed = [
        ("set a 0 0 3\r\nnew", "STORED"),
        ("flush_all", "CLIENT_ERROR flush_all not allowed"),
        ("set b 0 0 3\r\nnew", "STORED"),
    ];
    run(&mut heal(&mut cluster, &before, &missed)[1], &[("get a b", "VALUE a 0 3\r\nnew\r\nVALUE b 0 3\r\nnew")]);
}

#[test]
fn clients_keep_the_recache_token() {
    let Some(mut cluster) = two_racks(&[]) else { return };
    let before = [("ms a 3\r\nold", "HD")];
    let missed = [("md a I", "HD"), ("mg b N300", "HD W")];
    let mut datastores = heal(&mut cluster, &before, &missed);
    for datastore in &mut datastores {
        until("a client gets the token", || datastore.memcache("mg a v") == "VA 3 X W\r\nold\r\n");
    }
    // A copy of the empty item would look like a value.
    run(&mut datastores[1], &[("mg b v", "EN")]);
}
