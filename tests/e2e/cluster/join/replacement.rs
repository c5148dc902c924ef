//! A node takes the place or the range of a dead one.

use std::time::Duration;

use dynomite_tests::cluster::{Member, Placement, settings};
use dynomite_tests::until::holds_within;
use dynomite_tests::{Cluster, Datastore, Host, Node, Shape, Value, until};

use super::load::under_load;
use super::{cluster, is_normal, set_keys, until_job};

/// The new one is not read before it has the data, and all others follow.
#[test]
fn a_node_that_takes_the_place_of_another_one_fills_itself() {
    let Some(mut cluster) = cluster(1, 3, 2, "dc_quorum") else { return };
    under_load(&mut cluster, &[0, 1], 2, |cluster| {
        let Some(datastore) = Datastore::redis() else { return };
        let shape = cluster.shape.clone().line("fill_empty_datastore: true");
        let place = Placement { host: Host::fresh(), ..cluster.members[2].place.clone() };
        let known = [place.clone(), cluster.members[0].place.clone()];
        let settings = settings(&shape, &place, &known, Some(&datastore));
        cluster.members[2].node.kill();
        let node = Node::start_unchecked(settings);
        cluster.members[2] = Member { place, node, datastore: Some(datastore) };
        let joining = &cluster.members[2].node;
        until("it serves", || joining.serves());
        let mut client = joining.client();
        let has_joined = holds_within(Duration::from_secs(30), || {
            assert_eq!(client.ask("GET old:7").text(), "7");
            joining.try_stat("fills") == Some(1) && is_normal(joining)
        });
        assert!(has_joined, "{}", joining.log());
        assert_eq!(client.ask("GET old:7").text(), "7");
    });
}

#[test]
fn a_node_replaces_a_dead_neighbour_and_a_dead_node_is_removed() {
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 2, 2).line("enable_gossip: true")) else { return };
    set_keys(&cluster, 200);
    for (asked, dead, command) in [(0, 1, "replace?"), (2, 3, "remove?mode=force&")] {
        let host = cluster.members[dead].place.host.0;
        let path = format!("/v1/{command}node={host}");
        let refusal = cluster.members[asked].node.post(&path);
        assert!(refusal.contains("works: stop it first"), "{refusal}");
        assert_eq!(refusal.contains(r#""code":"member_running""#), path.starts_with("/v1/remove"), "{refusal}");
        cluster.members[dead].node.kill();
        let Member { node, datastore, .. } = &cluster.members[asked];
        until("it is accepted", || node.post(&path).contains("true"));
        let mut datastore = datastore.as_ref().expect("it has one").client();
        until("it has all keys", || datastore.ask("DBSIZE") == Value::Integer(200) && is_normal(node));
        let other = &cluster.members[2 - asked].node;
        until("the other rack knows it", || !other.get("/v1/ring").contains(&format!("{host}:")));
    }
}

#[test]
fn a_node_with_the_tokens_of_a_dead_one_is_filled_by_replace() {
    let Some(mut cluster) =
        Cluster::start(Shape::plain(1, 2, 1).line("enable_gossip: true").line("heal_keys_per_second: 100"))
    else {
        return;
    };
    set_keys(&cluster, 200);
    cluster.members[1].node.kill();
    let ([seed, dead], Some(datastore)) = (&cluster.members[..], Datastore::redis()) else { return };
    until("it is down", || seed.node.stat("peers_down") == 1);
    let place = Placement { host: Host::fresh(), ..dead.place.clone() };
    let node = Node::start(settings(&cluster.shape, &place, &[place.clone(), seed.place.clone()], Some(&datastore)));
    until("it is accepted", || node.post(&format!("/v1/replace?node={}", dead.place.host.0)).contains("true"));
    until("the other one knows its state", || seed.node.get("/cluster_describe").contains("RESUMING"));
    until_job(&node, "join", "done");
    assert_eq!(datastore.client().ask("DBSIZE"), Value::Integer(200));
}
