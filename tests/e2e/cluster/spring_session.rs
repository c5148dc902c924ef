//! The manual's recipe for Spring Session, with the requests of its indexed repository.

use std::collections::BTreeSet;

use dynomite_tests::{Shape, Value};

use super::log_choice::start;
use super::log_rings::at_quorum;

#[test]
fn a_session_is_renamed_and_its_owners_report_its_expiry() {
    let shape = at_quorum(Shape::log(1, 2, 2)).line("hash_prefixes: ['spring:session:']");
    let Some(cluster) = start(shape.datastore_options(&["--notify-keyspace-events", "Egx"])) else { return };
    let mut listeners: Vec<_> = cluster.owners("spring:session:").into_iter().map(|at| cluster.client(at)).collect();
    for listener in &mut listeners {
        listener.ask("SUBSCRIBE __keyevent@0__:expired");
    }
    let mut sessions = BTreeSet::new();
    for member in 0..cluster.members.len() {
        let mut client = cluster.client(member);
        // The library sends CONFIG SET only if one of these is missing.
        let events = client.ask("CONFIG GET notify-keyspace-events").elements()[1].text();
        assert!("Egx".chars().all(|class| events.contains(class)), "{events}");
        let [old, new] = ["old", "new"].map(|id| format!("spring:session:sessions:expires:{id}{member}"));
        assert_eq!(client.call(["APPEND", &old, ""]), Value::Integer(0));
        assert_eq!(client.call(["RENAME", &old, &new]), Value::ok());
        assert_eq!(client.call(["EXPIRE", &new, "3"]), Value::Integer(1));
        sessions.insert(new);
    }
    for mut listener in listeners {
        assert_eq!(sessions, sessions.iter().map(|_| listener.reply().elements()[2].text()).collect());
    }
}
