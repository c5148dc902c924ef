//! New nodes that get no link to a member, because of a certificate from another CA.

use dynomite_tests::cluster::{Member, Placement, places, settings};
use dynomite_tests::{Datastore, Node, Shape, Value, until};

use super::{Certificates, line};

#[test]
fn a_new_node_that_the_members_reject_is_not_ready_with_an_empty_datastore() {
    let (trusted, foreign) = (Certificates::new(), Certificates::new());
    let shape = Shape::log(2, 1, 1).line("secure_server_option: all");
    let (places, Some(old_store), Some(new_store)) = (places(&shape), Datastore::redis(), Datastore::redis()) else {
        return;
    };
    let start = |place: &Placement, datastore| {
        Node::start_unchecked(
            settings(&shape, place, &places, Some(datastore))
                .line(&line(trusted.directory.path(), &place.host.0.to_string())),
        )
    };
    trusted.line(&places[0]);
    let old = start(&places[0], &old_store);
    until("a node whose peer is down begins a cluster", || old.is_ready());
    assert_eq!(old.client().ask("SET k v"), Value::ok());
    let name = places[1].host.0.to_string();
    trusted.write(&name, &foreign.authority.issue(&[&name]));
    let new = start(&places[1], &new_store);
    until("it has run for longer than a node waits alone", || {
        assert!(!new.is_ready(), "{}", new.log());
        new.try_stat("uptime") >= Some(5)
    });
    assert!(new.get("/info").contains("check peer_tls"));
    trusted.line(&places[1]);
    new.until_ready();
    assert_eq!(new.client().ask("GET k").text(), "v");
}

#[test]
fn two_of_three_nodes_that_have_run_alone_serve_without_the_one_of_another_ca() {
    for odd in [0, 2] {
        let (trusted, foreign, state) = (Certificates::new(), Certificates::new(), tempfile::tempdir().unwrap());
        let shape = Shape::log(1, 3, 1).line(&format!("state_directory: {}", state.path().display()));
        let places = places(&shape);
        let mut members = Vec::new();
        for place in &places {
            let Some(datastore) = Datastore::redis() else { return };
            let mut node = Node::start(settings(&shape, place, &[], Some(&datastore)));
            node.until_ready();
            assert_eq!(node.stop(), Some(0));
            let tls = if place.rack == odd { foreign.line(place) } else { trusted.line(place) };
            node.settings =
                settings(&shape, place, &places, Some(&datastore)).line("secure_server_option: all").line(&tls);
            members.push(Member { place: place.clone(), node, datastore: Some(datastore) });
        }
        for member in &mut members {
            member.node.launch();
        }
        let mut outsider = members.remove(odd);
        for member in &members {
            member.node.until_ready();
        }
        assert_eq!(members[0].node.client().ask("SET k v"), Value::ok());
        until("the other node has the key", || members[1].node.client().ask("GET k").text() == "v");

        outsider.node.settings.lines.pop();
        outsider.node.settings.lines.push(trusted.line(&outsider.place));
        outsider.node.restart();
        until("the third node has the key", || outsider.node.client().ask("GET k").text() == "v");
    }
}
