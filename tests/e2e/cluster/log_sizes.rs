//! Values beyond `proto-max-bulk-len` and `client-query-buffer-limit`.

use dynomite_tests::datastore::with_newer;
use dynomite_tests::{Client, Shape, Value, until};

use super::log_choice::start;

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
