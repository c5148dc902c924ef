//! Subscribers and XREAD BLOCK beside a leader whose writes have no majority yet.

use std::time::Duration;

use dynomite_tests::resp::words;
use dynomite_tests::{Client, Cluster, Shape, Value, until};

use super::log_rings::at_quorum;

/// Returns a subscriber, a listener for notifications and a blocked XREAD of one node.
fn listeners(cluster: &Cluster, at: usize) -> [Client; 3] {
    let mut all = [(); 3].map(|()| cluster.client(at));
    assert_eq!(all[0].ask("SUBSCRIBE news").elements().len(), 3);
    assert_eq!(all[1].ask("PSUBSCRIBE __keyspace@0__:*").elements().len(), 3);
    all[2].send(&words("XREAD BLOCK 0 STREAMS s 0"));
    until("it is blocked", || cluster.datastores()[at].ask("INFO clients").text().contains("blocked_clients:1"));
    all
}

/// Pauses the followers, and lets the leader execute a transaction. Returns the leader, its listeners and the writer.
fn execute_alone() -> Option<(Cluster, usize, [Client; 3], Client)> {
    let shape = at_quorum(Shape::log(1, 3, 1)).datastore_options(&["--notify-keyspace-events", "KA"]);
    let cluster = Cluster::start(shape)?;
    let leader = cluster.until_led();
    let (mut all, mut writer) = (listeners(&cluster, leader), cluster.client(leader));
    others(leader).for_each(|at| cluster.members[at].node.process().pause());
    writer.send(&["MULTI", "XADD s 1-1 f v", "PUBLISH news hello", "EXEC"].map(words).concat());
    until("the leader has executed it", || cluster.datastores()[leader].ask("XLEN s") == Value::Integer(1));
    assert!(all.iter_mut().all(|client| client.is_silent(Duration::from_millis(50))));
    Some((cluster, leader, all, writer))
}

fn others(leader: usize) -> impl Iterator<Item = usize> {
    (0..3).filter(move |at| *at != leader)
}

#[test]
fn they_get_a_write_when_it_is_committed() {
    let Some((cluster, leader, [mut subscriber, mut notified, mut reader], _writer)) = execute_alone() else { return };
    others(leader).for_each(|at| cluster.members[at].node.process().resume());
    assert_eq!(subscriber.reply().elements()[2], Value::bulk("hello"));
    assert_eq!(notified.reply().elements()[3], Value::bulk("xadd"));
    assert!(format!("{:?}", reader.reply()).contains(&format!("{:?}", Value::bulk("1-1"))));
}

#[test]
fn they_never_get_a_write_that_is_rolled_back() {
    let Some((mut cluster, leader, [mut subscriber, mut notified, mut reader], mut writer)) = execute_alone() else {
        return;
    };
    // The followers lose the decision with their sockets, and elect another leader.
    others(leader).for_each(|at| cluster.members[at].node.kill());
    assert!([(); 4].map(|()| writer.reply())[3].is_error());
    cluster.members[leader].node.process().pause();
    others(leader).for_each(|at| cluster.members[at].node.restart());
    let survivor = (leader + 1) % 3;
    until("the others have a leader", || cluster.client(survivor).ask("SET k v") == Value::ok());
    cluster.members[leader].node.process().resume();
    cluster.until_equal();
    assert_eq!(cluster.client(leader).ask("XLEN s"), Value::Integer(0));
    assert!(subscriber.rest().is_empty() && notified.rest().is_empty());
    // It goes on at another replica, or gets an error if none has answered in time.
    assert_eq!(cluster.client(survivor).ask("XADD s 2-2 f v"), Value::bulk("2-2"));
    assert!(!format!("{:?}", reader.reply()).contains(&format!("{:?}", Value::bulk("1-1"))));
}
