//! A cluster serves whatever its datastores serve when all of them are full, or refuse writes.

use dynomite_tests::resp::{request, words};
use dynomite_tests::site::command;
use dynomite_tests::{Cluster, Shape, Value, until};

use super::log_choice::start;
use super::log_rings::at_quorum;

fn configure(cluster: &Cluster, line: &str) {
    cluster.datastores().iter_mut().for_each(|one| assert!(!one.ask(line).is_error(), "{line}"));
}

#[test]
fn datastores_whose_saves_fail_serve_reads_and_give_writes_their_own_error() {
    let Some(cluster) = start(at_quorum(Shape::log(1, 3, 1))) else { return };
    assert_eq!(cluster.client(0).ask("SET k old"), Value::ok());
    cluster.until_equal();
    // A directory in the place of the RDB file lets each save fail.
    let blocked: Vec<_> = (cluster.datastores().iter_mut())
        .map(|one| std::path::Path::new(&one.ask("CONFIG GET dir").elements()[1].text()).join("dump.rdb"))
        .collect();
    blocked.iter().for_each(|path| std::fs::create_dir(path).unwrap());
    for mut datastore in cluster.datastores() {
        datastore.send(&request(["CONFIG", "SET", "save", "3600 1"]));
        assert_eq!(datastore.reply(), Value::ok());
    }
    configure(&cluster, "BGSAVE");
    until("the saves have failed", || cluster.datastores().iter_mut().all(|one| one.ask("PING").is_error()));
    let refusal = cluster.datastores()[0].ask("SET k new");
    assert_eq!(cluster.client(0).ask("SET k new"), refusal);
    for (at, member) in cluster.members.iter().enumerate() {
        until("the node names the error", || {
            let (status, text) = member.node.http("GET", "/readyz", "");
            status == 200 && text.contains("MISCONF")
        });
        for level in ["dc_quorum", "dc_one"] {
            let mut client = cluster.client(at);
            assert_eq!(client.ask(&format!("DYNO_CONFIG:CONN_CONSISTENCY {level}")), Value::ok());
            client.send(&["GET k", "INCR n", "MULTI", "GET k", "DEL k", "EXEC", "GET k"].map(words).concat());
            let [first, write, _, _, _, transaction, last] = [(); 7].map(|()| client.reply());
            assert_eq!([first, write, last], [Value::bulk("old"), refusal.clone(), Value::bulk("old")], "{at} {level}");
            assert!(format!("{transaction:?}").contains("EXECABORT"), "{transaction:?}");
        }
    }
    let check = command(&cluster.members[0].node.write_configuration(), "admin check").output().unwrap();
    assert!(!check.status.success() && String::from_utf8_lossy(&check.stdout).contains("MISCONF"), "{check:?}");
    configure(&cluster, "CONFIG SET stop-writes-on-bgsave-error no");
    until("writes are taken again", || cluster.client(1).ask("SET k new") == Value::ok());
    cluster.until_equal();
}
