//! The reaction of a node to a kernel that seems to lose data: the fast path is disabled for a while, and enabled again
//! automatically.

use std::time::Duration;

use dynomite_tests::resp::request;
use dynomite_tests::{Answer, Client, Fake, Kind, Node, NodeOptions, Value, until};

use crate::{adopted, count};

/// A node in front of a datastore implemented by the test, which rejects all other commands.
fn before(fake: &Fake, kernel: &str) -> Node {
    let settings = NodeOptions { server: fake.server(), embedded: false, ..NodeOptions::embedded(Kind::Redis) };
    Node::start(settings.line(&format!("kernel: {{{kernel}}}")).line("timeout: 300"))
}

fn unknown() -> Answer {
    Answer::Reply(b"-ERR unknown command\r\n".to_vec())
}

#[test]
fn a_fast_path_that_was_given_up_comes_back_by_itself() {
    let _alone = crate::alone();
    if crate::cgroup().is_none() {
        return;
    }
    // These reads are never answered, while others are: to the node it looks as if the kernel had lost them.
    let fake = Fake::start(|words| match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["GET", "lost"] => Answer::After(Duration::from_secs(3600), Vec::new()),
        ["GET", ..] => Answer::Reply(b"$-1\r\n".to_vec()),
        _ => unknown(),
    });
    let node = before(&fake, "mode: required, busy_clients_max: 1000000");
    let mut reader = adopted(&node);
    let mut losers: Vec<Client> = (0..3).map(|_| adopted(&node)).collect();
    losers.iter_mut().for_each(|loser| loser.send(&request(["GET", "lost"])));
    until("it is given up", || {
        (0..20).for_each(|_| assert_eq!(reader.ask("GET k"), Value::Null));
        count(&node, "route_on") == 0
    });
    assert!(node.log().contains("it is tested again in 10 seconds"), "{}", node.log());
    until("it is on again", || {
        (0..20).for_each(|_| assert_eq!(reader.ask("GET k"), Value::Null));
        count(&node, "route_on") == 1
    });
    adopted(&node);
}
