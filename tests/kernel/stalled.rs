//! A client requests much data and reads nothing. The datastore must not use the processor, other clients are served,
//! and all bytes arrive later.

use std::time::Duration;

use dynomite_tests::resp::request;
use dynomite_tests::until::holds_within;
use dynomite_tests::{Datastore, Value, until};

use crate::{adopted, node, real_or_emulated, verdicts};

fn used_in_a_second(datastore: &Datastore) -> Duration {
    let before = datastore.process().cpu();
    std::thread::sleep(Duration::from_secs(1));
    datastore.process().cpu().checked_sub(before).unwrap()
}

fn check(value_bytes: usize, requests: usize) {
    let _alone = crate::alone();
    let Some((datastore, node)) = node(&[]) else { return };
    let value: Vec<u8> = (0..value_bytes).map(|at| (at % 251) as u8).collect();
    let idle = used_in_a_second(&datastore);
    datastore.client().call([&b"SET"[..], b"big", &value]);
    let mut stalled = adopted(&node);
    let mut other = adopted(&node);
    // Single requests as long as the kernel serves them, then a pipeline.
    for _ in 0..requests {
        let routed = verdicts(&node, "routed");
        stalled.send(&request(["GET", "big"]));
        holds_within(Duration::from_millis(100), || verdicts(&node, "routed") > routed);
    }
    // After a moment the replies fill the buffers and the datastore has nothing to do. A busy loop would never become
    // idle.
    until("the datastore rests", || used_in_a_second(&datastore) < idle + Duration::from_millis(50));
    for _ in 0..100 {
        assert_eq!(other.ask("GET nothing"), Value::Null);
    }
    for number in 0..requests {
        assert_eq!(stalled.reply(), Value::bulk(&value), "reply {number}");
    }
    assert_eq!(stalled.ask("GET nothing"), Value::Null);
}

#[test]
fn twenty_megabytes() {
    // All replies after the first one must reach the daemon within one `timeout`, and qemu may copy only 8 MB a second.
    check(20 << 20, real_or_emulated(3, 2));
}

#[test]
fn many_replies_of_forty_kilobytes() {
    check(40_000, 60);
}
