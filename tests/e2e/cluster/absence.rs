//! A node that was away is not read, and executes nothing before the others, until it has what it has missed.

use dynomite_tests::need::skip;
use dynomite_tests::{Client, Cluster, Shape, Value, until};

/// So many that copying them takes longer than the first requests.
const MISSED: usize = 3000;

/// One of these keys is led by each of three nodes.
const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

fn three_racks(line: &str) -> Option<Cluster> {
    Cluster::start(Shape::plain(1, 3, 1).line(line))
}

/// Stops a member, lets a client of another one do something, and starts it again.
fn without(cluster: &mut Cluster, away: usize, act: impl FnOnce(&mut Client)) {
    assert_eq!(cluster.members[away].node.stop(), Some(0));
    let mut client = cluster.client((away + 1) % cluster.members.len());
    for number in 0..MISSED {
        assert_eq!(client.ask(&format!("SET missed{number} 1")), Value::ok());
    }
    act(&mut client);
    cluster.members[away].node.restart();
}

#[test]
fn a_node_that_is_back_gives_out_no_element_again() {
    let Some(mut cluster) = three_racks("write_consistency: dc_one") else { return };
    let mut client = cluster.client(1);
    for key in KEYS {
        assert_eq!(client.ask(&format!("RPUSH q{key} 1 2 3 4")), Value::Integer(4));
        assert!(!client.ask(&format!("XADD s{key} * n 1")).is_error());
    }
    without(&mut cluster, 0, |client| {
        for key in KEYS {
            assert_eq!([1, 2].map(|_| client.ask(&format!("LPOP q{key}")).text()), ["1", "2"]);
            assert!(!client.ask(&format!("XADD s{key} * n 2")).is_error());
        }
    });
    // At its own clients' requests, and at those of others.
    let mut clients = [0, 2].map(|member| cluster.client(member));
    for key in KEYS {
        assert_eq!(clients.each_mut().map(|client| client.ask(&format!("LPOP q{key}")).text()), ["3", "4"], "{key}");
        assert!(clients.iter_mut().all(|client| !client.ask(&format!("XADD s{key} * n 3")).is_error()));
    }
    let mut datastores = cluster.datastores();
    until("every replica has every entry", || {
        let has_all = |key: &&str| {
            datastores.iter_mut().all(|datastore| {
                datastore.ask(&format!("XLEN s{key}")) == Value::Integer(4)
                    && datastore.ask(&format!("LLEN q{key}")) == Value::Integer(0)
            })
        };
        KEYS.iter().all(has_all)
    });
    until("the node is read", || cluster.members[0].node.get("/state/get_state").contains("NORMAL"));
}

#[test]
fn a_client_that_watches_keys_sees_what_is_compared() {
    let Some(mut cluster) = three_racks("read_consistency: dc_one") else { return };
    assert_eq!(cluster.client(0).ask("SET c 10"), Value::ok());
    let mut datastores = cluster.datastores();
    until("all have it", || datastores.iter_mut().all(|datastore| datastore.ask("GET c").text() == "10"));
    for away in 0..3 {
        let value = format!("10{away}");
        without(&mut cluster, away, |client| assert_eq!(client.ask(&format!("SET c {value}")), Value::ok()));
        let mut client = cluster.client(away);
        assert_eq!(client.ask("WATCH c"), Value::ok());
        assert_eq!(client.ask("GET c").text(), value);
    }
    // The datastores differ now, so that the reply shows which replica has answered.
    until("the last one is read", || cluster.members[2].node.get("/state/get_state").contains("NORMAL"));
    for (number, datastore) in datastores.iter_mut().enumerate() {
        assert_eq!(datastore.ask(&format!("SET c {number}")), Value::ok());
    }
    let seen = [0, 1, 2].map(|member| {
        let mut client = cluster.client(member);
        assert_eq!(client.ask("WATCH c"), Value::ok());
        client.ask("GET c").text()
    });
    assert!(seen.iter().all(|value| *value == seen[0]), "one replica watches and answers: {seen:?}");
}

#[test]
fn functions_that_were_loaded_meanwhile_are_there() {
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 2, 2)) else { return };
    if cluster.datastores()[0].ask("FUNCTION STATS").is_error() {
        return skip("this Redis has no functions");
    }
    let library = "#!lua name=l\nredis.register_function{function_name='f', callback=function() return 7 end, flags={'no-writes'}}";
    assert_eq!(cluster.members[3].node.stop(), Some(0));
    assert_eq!(cluster.client(0).call(["FUNCTION", "LOAD", library]).text(), "l");
    cluster.members[3].node.restart();
    let mut datastores = cluster.datastores();
    until("the node has the function", || datastores[3].ask("FCALL f 0") == Value::Integer(7));
    cluster.until_connected();
    let datastore = cluster.members[3].datastore.as_mut().expect("a datastore");
    datastore.restart();
    let mut restarted = datastore.client();
    until("a restarted datastore has it", || restarted.ask("FCALL f 0") == Value::Integer(7));
}

/// Nodes that wait for each other's data are not read for half a minute.
#[test]
fn a_new_cluster_has_lost_nothing() {
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 2, 2)) else { return };
    // The keys of other owners are no sign of a loss either.
    assert_eq!(cluster.client(0).ask("SET k 1"), Value::ok());
    let empty = 1 - cluster.owners("k")[0];
    assert_eq!(cluster.members[empty].node.stop(), Some(0));
    cluster.members[empty].node.restart();
    cluster.until_connected();
    for member in &cluster.members {
        assert!(!member.node.log().contains("or has no data"), "{}", member.node.log());
    }
}
