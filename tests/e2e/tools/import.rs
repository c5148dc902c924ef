//! `dynomite import`.

use std::time::Duration;

use dynomite_tests::datastore::with_newer;
use dynomite_tests::process::Process;
use dynomite_tests::{Cluster, Datastore, Kind, Shape, Value, until};
use nix::sys::signal::Signal;

use super::{command, fill, read_all, run};

const TIMEOUT: Duration = Duration::from_secs(30);

fn follow_writes() {
    let Some(cluster) = Cluster::start(Shape::log(1, 2, 2)) else { return };
    let Some(source) = Datastore::start_with(Kind::Redis, &["--requirepass", "p@ss+/word"]) else { return };
    let (mut client, directory) = (source.client(), tempfile::tempdir().unwrap());
    ["AUTH p@ss+/word", "SET other database", "SELECT 3"].into_iter().for_each(|line| _ = client.ask(line));
    fill(&mut client);
    client.call(["FUNCTION", "LOAD", "#!lua name=gone\nredis.register_function('g', function() end)"]);
    cluster.until_led();
    let line = format!("import redis://:p%40ss+%2Fword@{}/3 --into 0", source.address());
    let import = command(&cluster.members[0].node.write_configuration(), &line);
    let mut import = Process::start(&import, &directory.path().join("log")).unwrap();
    // These writes meet the first copy, and what follows it.
    until("the first copy is complete", || {
        ["INCR key7", "RPUSH list x", "LPOP list"].into_iter().for_each(|line| assert!(!client.ask(line).is_error()));
        import.log().contains("keys are copied. To switch over")
    });
    // A write to another database must not delete the cluster's own key of that name.
    assert_eq!(cluster.client(0).ask("SET own 1"), Value::ok());
    ["SELECT 0", "SET own 2", "SELECT 3", "SET key8 brief PX 50"].into_iter().for_each(|line| _ = client.ask(line));
    until("the expiry has reached the cluster", || cluster.client(1).ask("EXISTS key8") == Value::Integer(0));
    // DBSIZE counts an expired key until its datastore has looked at it.
    for datastore in cluster.datastores().iter_mut().chain([&mut client]) {
        until("the key has expired", || datastore.ask("EXISTS key8") == Value::Integer(0));
    }
    for line in ["DEL key9", "RENAME key10 key11", "PERSIST {t}deadline", "XACK stream group 1-1", "FCALL f 1 key12"] {
        assert!(!client.ask(line).is_error(), "{line}");
    }
    assert_eq!(client.ask("FUNCTION DELETE gone"), Value::ok());
    import.signal(Signal::SIGINT);
    assert!(import.wait(TIMEOUT).is_some_and(|status| status.success()), "{}", import.log());
    assert_eq!(cluster.client(0).ask("GETDEL own").text(), "1");
    cluster.until_equal();
    assert_eq!(read_all(&mut cluster.client(3)), read_all(&mut client));
}

#[test]
fn an_import_follows_the_source_until_the_operator_ends_it() {
    follow_writes();
}

#[test]
fn newer_datastores_are_imported() {
    with_newer(follow_writes);
}

#[test]
fn an_import_that_misses_writes_fails() {
    let (Some(cluster), Some(source)) = (Cluster::start(Shape::log(1, 2, 1)), Datastore::redis()) else { return };
    let (file, directory) = (cluster.members[0].node.write_configuration(), tempfile::tempdir().unwrap());
    let line = format!("import redis://{}", source.address());
    cluster.until_led();
    for (fault, error) in [
        ("FLUSHALL", "was flushed"),
        ("CLIENT KILL TYPE pubsub", "no longer reports its writes"),
        ("SWAPDB 0 1", "SWAPDB"),
    ] {
        let mut import = Process::start(&command(&file, &line), &directory.path().join(fault)).unwrap();
        until("the first copy is complete", || import.log().contains("To switch over"));
        assert!(!source.client().ask(fault).is_error());
        import.signal(Signal::SIGTERM);
        assert_eq!(import.wait(TIMEOUT).and_then(|status| status.code()), Some(1), "{fault}");
        assert!(import.log().contains(error) && import.log().contains("deleted meanwhile"), "{}", import.log());
    }
    source.client().ask("SET k v");
    assert_eq!(run(&file, &format!("{line} --once"), 0), "1 keys are imported.\n");
    assert!(
        run(&file, &format!("import redis://{}", cluster.members[1].node.address()), 1).contains("is a Dynomite node")
    );
    for url in ["http://:secret@host", "redis://:secret@host/one", "redis://:secret@host:0x1", "secret"] {
        let refused = run(&file, &format!("import {url}"), 1);
        assert!(refused.contains("the source must be redis://") && !refused.contains("secret"), "{refused}");
    }
}
