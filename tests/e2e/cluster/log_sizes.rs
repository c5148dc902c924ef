//! Values beyond the limits that a datastore puts on its clients.

use dynomite_tests::datastore::with_newer;
use dynomite_tests::site::run;
use dynomite_tests::{Client, Shape, Value, until};

use super::log_choice::start;
use super::log_rings::at_quorum;

fn configure(datastore: &mut Client, option: &str, value: &str) {
    assert_eq!(datastore.ask(&format!("CONFIG SET {option} {value}")), Value::ok());
}

fn passes_a_lower_limit(limit: &str) {
    // The first node executes all requests, whatever the elections.
    let Some(cluster) = start(Shape::log(2, 1, 1)) else { return };
    let (mut client, mut datastores, other) = (cluster.client(0), cluster.datastores(), 1);
    let value = b"0123456".repeat(400_000);
    datastores.iter_mut().for_each(|datastore| configure(datastore, "rdbcompression", "no"));
    let until_has = |datastore: &mut Client, key: &str| {
        until("the other replica has the value", || datastore.ask(&format!("GET {key}")) == Value::bulk(&value));
    };
    configure(&mut datastores[other], limit, "1mb");
    assert_eq!(client.call([&b"SET"[..], b"{k}", &value]), Value::ok());
    until_has(&mut datastores[other], "{k}");
    assert_eq!(client.ask("RENAME {k} {k}2"), Value::ok());
    until_has(&mut datastores[other], "{k}2");

    assert_eq!(datastores[other].ask("DEL {k}2"), Value::Integer(1));
    cluster.members[other].node.post("/v1/rebuild");
    until_has(&mut datastores[other], "{k}2");
    cluster.until_led();

    datastores.iter_mut().for_each(|datastore| configure(datastore, limit, "1mb"));
    let refusal = client.call([&b"SET"[..], b"other", &value]);
    assert!(refusal.is_error() && refusal.text().contains(limit), "{refusal:?}");
    assert_eq!(client.ask("INCR n"), Value::Integer(1));
}

#[test]
fn a_value_passes_the_limit_of_a_word_unless_a_client_sends_it() {
    passes_a_lower_limit("proto-max-bulk-len");
}

/// Redis 7.0 does not count a transaction's commands.
#[test]
fn a_value_passes_the_limit_of_the_query_buffer_unless_a_client_sends_it() {
    with_newer(|| passes_a_lower_limit("client-query-buffer-limit"));
}

#[test]
fn a_full_datastore_gets_a_long_word_in_parts() {
    let Some(cluster) = start(Shape::log(1, 2, 1)) else { return };
    let (mut datastores, value) = (cluster.datastores(), "0123456".repeat(400_000));
    configure(&mut datastores[1], "proto-max-bulk-len", "1mb maxmemory 1");
    assert_eq!(cluster.client(0).call(["SET", "k", &value]), Value::ok());
    until("the full datastore has the value", || datastores[1].ask("GET k") == Value::bulk(&value));
}

#[test]
fn results_scripts_reads_and_copies_pass_the_limit_of_replies() {
    let options = ["--client-output-buffer-limit", "normal 2mb 0 0", "--rdbcompression", "no"];
    let Some(cluster) = start(at_quorum(Shape::log(1, 3, 1)).datastore_options(&options)) else { return };
    let (leader, mut datastores) = (cluster.until_led(), cluster.datastores());
    let (mut client, follower) = (cluster.client(leader), (leader + 1) % 3);
    let elements: Vec<String> = (10..70).map(|number| number.to_string().repeat(50_000)).collect();
    for element in &elements {
        assert!(!client.call(["LPUSH", "{k}", element]).is_error());
    }
    assert_eq!(client.ask("SORT {k} ALPHA STORE {k}2"), Value::Integer(60));
    let script = "for i = 1, 60 do redis.call('RPUSH', KEYS[1], string.rep(i + 9, 50000)) end";
    assert!(!client.call(["EVAL", script, "1", "{k}3"]).is_error());
    let until_has = |datastore: &mut Client| {
        for (key, (at, element)) in
            ["{k}2", "{k}3"].into_iter().flat_map(|key| elements.iter().enumerate().map(move |one| (key, one)))
        {
            until("the replica has the list", || datastore.ask(&format!("LINDEX {key} {at}")) == Value::bulk(element));
        }
    };
    datastores.iter_mut().for_each(until_has);
    assert_eq!(datastores[follower].ask("DEL {k}2 {k}3"), Value::Integer(2));
    cluster.members[follower].node.post("/v1/rebuild");
    until_has(&mut datastores[follower]);
    for datastore in &mut datastores {
        assert!(!datastore.ask("INFO stats").text().contains("output_buffer_limit_disconnections:1"));
    }

    let list = client.ask("LRANGE {k}2 0 -1");
    assert_eq!(list, Value::Array(elements.iter().map(Value::bulk).collect()));
    assert_eq!(client.ask("INCR n"), Value::Integer(1));
}

#[test]
fn check_names_a_limit_that_has_closed_a_connection() {
    with_newer(|| {
        let shape = Shape::log(1, 2, 1).datastore_options(&["--client-output-buffer-limit", "normal 1mb 0 0"]);
        let Some(cluster) = start(shape) else { return };
        let mut direct = cluster.datastores().swap_remove(0);
        direct.send(&dynomite_tests::resp::request(["EVAL", "return string.rep('x', 3000000)", "0"]));
        assert!(direct.is_closed());
        let check = run(&cluster.members[0].node.write_configuration(), "admin check", 0);
        assert!(check.contains("1 connections because of client-output-buffer-limit"), "{check}");
    });
}
