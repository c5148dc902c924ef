//! Numbers that have more digits than those of Lua, wherever the node wraps a command in a script.

use dynomite_tests::datastore::with_newer;
use dynomite_tests::resp::{request, words};
use dynomite_tests::{Client, Cluster, Shape, Value, until};

use super::log_choice::start;
use super::log_rings::at_quorum;

/// The least integer that Lua rounds.
const ODD: i64 = (1 << 53) + 1;

fn eval(client: &mut Client, line: &str) -> Value {
    client.send(&request(
        ["EVAL", "return redis.call(unpack(ARGV))", "0"].into_iter().chain(line.split(' ')).collect::<Vec<_>>(),
    ));
    client.reply()
}

#[track_caller]
fn until_all_have(cluster: &Cluster, line: &str, expected: &Value) {
    until(line, || cluster.datastores().iter_mut().all(|datastore| datastore.ask(line) == *expected));
}

#[test]
fn a_full_datastore_returns_and_logs_every_digit() {
    let Some(cluster) = start(at_quorum(Shape::log(1, 2, 1))) else { return };
    let mut client = cluster.client(0);
    for line in [&format!("BITFIELD k SET i64 0 {ODD} SET i64 64 -{ODD}"), "XADD x 1 f v", "SET t v", "SELECT 1"] {
        assert!(!client.ask(line).is_error(), "{line}");
    }
    assert!(!client.ask(&format!("BITFIELD k SET i64 0 {}", i64::MAX)).is_error());
    let mut first = cluster.client(0);
    assert_eq!(first.ask("XGROUP CREATE x g 0"), Value::ok());
    assert_eq!(first.ask(&format!("XCLAIM x g c 0 1 RETRYCOUNT {ODD} FORCE")).elements().len(), 1);
    cluster.datastores().iter_mut().for_each(|one| assert_eq!(one.ask("CONFIG SET maxmemory 1"), Value::ok()));

    assert_eq!(first.ask("BITFIELD_RO k GET i64 0 GET i64 64").elements(), [ODD, -ODD].map(Value::Integer));
    assert_eq!(client.ask("BITFIELD_RO k GET i64 0").elements(), [Value::Integer(i64::MAX)]);
    assert_eq!(first.ask("XPENDING x g - + 1").elements()[0].elements()[3], Value::Integer(ODD));
    for deadline in [ODD, i64::MAX] {
        assert_eq!(first.ask(&format!("PEXPIREAT t {deadline}")), Value::Integer(1));
        assert_eq!(first.ask("PEXPIRETIME t"), Value::Integer(deadline));
        until_all_have(&cluster, "PEXPIRETIME t", &Value::Integer(deadline));
    }
    // The script deletes the key before the read can be repeated.
    first.send(&["MULTI", "BITFIELD_RO k GET i64 0", "DEL k", "EXEC"].map(words).concat());
    let replies = [(); 4].map(|()| first.reply());
    let [read, deleted] = replies[3].elements() else { panic!("{replies:?}") };
    assert!(read.is_error() || read.elements() == [Value::Integer(ODD)], "{read:?}");
    assert_eq!(*deleted, Value::Integer(1));
}

#[test]
fn the_writes_of_a_script_and_the_ids_of_a_stream_keep_every_digit() {
    let Some(cluster) = start(Shape::log(2, 1, 1)) else { return };
    let mut client = cluster.client(1);
    for (key, deadline) in [("a", ODD), ("b", i64::MAX - 1)] {
        assert_eq!(eval(&mut client, &format!("SET {key} v PXAT {deadline}")), Value::ok());
        until_all_have(&cluster, &format!("PEXPIRETIME {key}"), &Value::Integer(deadline));
    }
    assert!(!eval(&mut client, &format!("INCRBY n {ODD}")).is_error());
    assert_eq!(eval(&mut client, "ZADD z 0.10000000000000002 m"), Value::Integer(1));
    for (last, next) in
        [(format!("{ODD}-0"), format!("{ODD}-1")), (format!("{ODD}-{ODD}"), format!("{ODD}-{}", ODD + 1))]
    {
        assert_eq!(client.ask(&format!("XADD x {last} f v")).text(), last);
        assert_eq!(client.ask("XADD x * f v").text(), next);
    }
    cluster.until_equal();
    assert_eq!(cluster.datastores()[0].ask("GET n").text(), ODD.to_string());
}

#[test]
fn a_bounded_increment_in_a_script_keeps_every_digit() {
    with_newer(|| {
        let Some(cluster) = start(Shape::log(1, 2, 1)) else { return };
        // Valkey lacks the command.
        if !cluster.datastores()[0].ask("COMMAND GETKEYS INCREX n").is_error() {
            assert!(!eval(&mut cluster.client(0), &format!("INCREX n BYINT {ODD}")).is_error());
            until("all have the sum", || {
                cluster.datastores().iter_mut().all(|one| one.ask("GET n").text() == ODD.to_string())
            });
        }
    });
}

#[test]
fn plain_replication_inserts_an_entry_with_a_large_id_in_its_place() {
    let Some(cluster) = Cluster::start(Shape::plain(2, 1, 1)) else { return };
    let (earlier, later) = (format!("{}-0", ODD + 2), format!("{}-0", ODD + 9));
    assert_eq!(cluster.datastores()[1].ask(&format!("XADD x {later} f v")).text(), later);
    assert_eq!(cluster.datastores()[0].ask(&format!("XADD x {}-18446744073709551615 f v", ODD + 1)).text().len(), 37);
    assert_eq!(cluster.client(0).ask("XADD x * f v").text(), earlier);
    until("the entry is inserted", || cluster.datastores()[1].ask("XLEN x") == Value::Integer(2));
    assert_eq!(cluster.datastores()[1].ask("XRANGE x - +").elements()[0].elements()[0].text(), earlier);
}
