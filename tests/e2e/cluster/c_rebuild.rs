//! A node copies its range from a C node, which keeps no hints and pauses no writes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use dynomite_tests::cluster::{places, settings};
use dynomite_tests::peer::{FakePeer, Message, PeerAnswer};
use dynomite_tests::{Datastore, Node, Shape, Value, until};

use super::join::until_job;

/// C Dynomite closes the connection at the other commands of a rebuild.
const KNOWN: [&str; 6] = ["PING", "INFO", "SCAN", "EVAL", "DUMP", "PTTL"];

#[test]
fn a_rebuild_repeats_a_copy_that_has_lost_a_write_of_a_c_node() {
    let shape = Shape::redis(1, 2, 1).line("server_retry_timeout: 100");
    let (places, Some(own), Some(theirs)) = (places(&shape), Datastore::redis(), Datastore::redis()) else { return };
    assert_eq!(own.client().ask("MSET counter 3 deleted 1 same 1"), Value::ok());
    assert_eq!(theirs.client().ask("MSET counter 5 missed 1 same 1"), Value::ok());
    let (datastores, has_written) = (Mutex::new([theirs.client(), own.client()]), Arc::new(AtomicBool::new(false)));
    let was_raced = has_written.clone();
    let _c_node = FakePeer::start(places[1].host, move |asked: &Message| {
        let words: Vec<String> = asked.payload.elements().iter().map(Value::text).collect();
        if !KNOWN.contains(&&*words[0]) {
            return PeerAnswer::HangUp;
        }
        let mut datastores = datastores.lock().unwrap();
        datastores[0].send(&dynomite_tests::resp::request(&words));
        let reply = datastores[0].next_of(|bytes| Value::parse(bytes).map(|(_, len)| (bytes[..len].to_vec(), len)));
        // The write reaches both replicas between the dump and its restore. The last scan of a rebuild finds this key.
        if words == ["DUMP", "missed"] && !has_written.swap(true, Ordering::Relaxed) {
            datastores.iter_mut().for_each(|datastore| _ = datastore.ask("INCR missed"));
        }
        PeerAnswer::Reply(reply)
    });
    let node = Node::start(settings(&shape, &places[0], &places, Some(&own)));
    until("the node is ready", || node.stat("peers_up") == 1 && node.get("/readyz").starts_with("OK"));
    node.post("/v1/rebuild");
    until_job(&node, "rebuild", "done");
    assert!(was_raced.load(Ordering::Relaxed));
    let values = own.client().ask("MGET counter missed same deleted");
    assert_eq!(values.elements(), [Value::bulk(b"5"), Value::bulk(b"2"), Value::bulk(b"1"), Value::Null]);
}
