//! Behaviour of clients: half-closing, disconnecting, changing from one pattern of requests to another.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynomite_tests::resp::request;
use dynomite_tests::{SetOnDrop, Value, until};
use socket2::SockRef;

use crate::{adopted, count, node, verdicts};

#[test]
fn a_client_that_asks_one_thing_at_a_time_is_answered_by_the_kernel() {
    let _alone = crate::alone();
    let Some((datastore, node)) = node(&[]) else { return };
    datastore.client().ask("SET key value");
    let mut client = adopted(&node);
    let routed = verdicts(&node, "routed");
    for _ in 0..100 {
        assert_eq!(client.ask("GET key"), Value::bulk("value"));
    }
    assert_eq!(verdicts(&node, "routed"), routed + 100);
    // Writes too: there is no other replica that needs them.
    assert_eq!(client.ask("SET key other"), Value::ok());
    assert_eq!(client.ask("GET key"), Value::bulk("other"));
    assert_eq!(verdicts(&node, "routed"), routed + 102);
    // The reply has more than one element: served by the daemon.
    assert_eq!(client.ask("MGET key"), Value::Array(vec![Value::bulk("other")]));
    assert_eq!(client.ask("GET key"), Value::bulk("other"));
    assert_eq!(verdicts(&node, "routed"), routed + 103);
}

#[test]
fn kernel_replies_are_counted_like_all_others() {
    const NAMES: [&str; 16] = [
        "commands_get",
        "client_requests",
        "client_replies",
        "client_bytes_in",
        "client_bytes_out",
        "client_read_requests",
        "client_write_requests",
        "redis_req_get",
        "redis_req_hashes",
        "read_requests",
        "read_request_bytes",
        "read_response_bytes",
        "read_responses",
        "write_responses",
        "datastore_bytes_out",
        "datastore_bytes_in",
    ];
    let _alone = crate::alone();
    let Some((datastore, node)) = node(&[]) else { return };
    datastore.client().ask("SET key value");
    datastore.client().ask(&format!("SET long {}", "v".repeat(100_000)));
    let mut client = adopted(&node);
    let stats = || NAMES.map(|name| node.stat(name));
    // (command, number of repetitions, expected increments)
    let mut check = |line: &str, times: u64, added: [u64; 16]| {
        let (routed, before) = (verdicts(&node, "routed"), stats());
        let relays = count(&node, "relays");
        for number in 1..=times {
            client.ask(line);
            // The client may have a long reply a moment before the kernel is notified that it was relayed.
            until("the daemon is done", || line != "GET long" || count(&node, "relays") == relays + number);
        }
        assert_eq!(verdicts(&node, "routed"), routed + times, "{line}");
        let expected: Vec<_> =
            NAMES.iter().zip(before).zip(added).map(|((name, old), new)| (*name, old + new)).collect();
        until(&format!("{line} is counted"), || NAMES.into_iter().zip(stats()).eq(expected.iter().copied()));
    };
    // *2 $3 GET $3 key: 22 bytes; $5 value: 11
    check("GET key", 10, [10, 10, 10, 220, 110, 10, 0, 10, 0, 10, 220, 110, 10, 0, 220, 110]);
    // *4 $4 HSET $4 hash $1 f $1 v: 38 bytes; :1 or :0: 4
    check("HSET hash f v", 3, [0, 3, 3, 114, 12, 0, 3, 0, 3, 0, 0, 0, 0, 3, 114, 12]);
    // *2 $4 HLEN $4 hash: 24 bytes; :1: 4
    check("HLEN hash", 1, [0, 1, 1, 24, 4, 1, 0, 0, 0, 1, 24, 4, 1, 0, 24, 4]);
    // The rest of a long reply is forwarded by the daemon: $100000 …
    check("GET long", 2, [2, 2, 2, 46, 200_022, 2, 0, 2, 0, 2, 46, 200_022, 2, 0, 46, 200_022]);
}

#[test]
fn an_occasional_ping_does_not_release_a_client() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node(&[]) else { return };
    let mut client = adopted(&node);
    let (routed, released) = (verdicts(&node, "routed"), count(&node, "flows_released"));
    for _ in 0..50 {
        assert_eq!(client.ask("PING"), Value::Simple("PONG".into()));
        for _ in 0..5 {
            assert_eq!(client.ask("GET nothing-here"), Value::Null);
        }
    }
    assert_eq!(verdicts(&node, "routed"), routed + 250);
    assert_eq!(count(&node, "flows_released"), released);
}

#[test]
fn a_part_of_a_value_is_never_taken_for_a_request() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node(&[]) else { return };
    let mut client = adopted(&node);
    let value = request(["INCR", "victim"]);
    let upload = request([&b"SET"[..], b"key", &value]);
    for part in [&upload[..upload.len() - value.len() - 2], &value, b"\r\n"] {
        let read = node.stat("client_bytes_in");
        client.send(part);
        until("the part has arrived", || node.stat("client_bytes_in") > read);
    }
    assert_eq!(client.reply(), Value::ok());
    assert_eq!([client.ask("GET key"), client.ask("GET victim")], [Value::Bulk(value), Value::Null]);
    assert_eq!(count(&node, "flows_released"), 0);
}

/// The kernel wakes processes that poll a socket for readable bytes even if its program redirects these bytes.
#[test]
fn the_daemon_sleeps_while_the_kernel_answers() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node(&[]) else { return };
    let mut client = adopted(&node);
    let (routed, sleeps) = (verdicts(&node, "routed"), node.process().sleeps());
    for _ in 0..5_000 {
        assert_eq!(client.ask("GET nothing-here"), Value::Null);
    }
    assert_eq!(verdicts(&node, "routed"), routed + 5_000);
    let woken = node.process().sleeps() - sleeps;
    assert!(woken < 1_000, "woken {woken} times by 5 000 requests that were not for it");
    // And the daemon gets the bytes that are not redirected.
    for _ in 0..100 {
        assert_eq!(client.ask("MGET nothing-here"), Value::Array(vec![Value::Null]));
        assert_eq!(client.ask("GET nothing-here"), Value::Null);
    }
}

/// The daemon is faster for many clients, the kernel for few.
#[test]
fn many_clients_are_left_to_the_daemon_until_they_are_few() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node(&["kernel: {mode: required, busy_clients_max: 5}", "workers: 1"]) else {
        return;
    };
    let mut client = adopted(&node);
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _end_all = SetOnDrop(is_over);
        for _ in 0..12 {
            scope.spawn(|| {
                let mut client = node.client();
                while !is_over.load(Ordering::Relaxed) {
                    assert_eq!(client.ask("GET nothing-here"), Value::Null);
                }
            });
        }
        until("the daemon takes over", || count(&node, "crowds") > 0);
        let routed = verdicts(&node, "routed");
        until("nobody is left in the kernel", || {
            assert_eq!(client.ask("GET nothing-here"), Value::Null);
            count(&node, "flows_now") == 0
        });
        println!("{} requests were routed until then", verdicts(&node, "routed") - routed);
    });
    let routed = verdicts(&node, "routed");
    until("the kernel answers again", || {
        (0..20).for_each(|_| assert_eq!(client.ask("GET nothing-here"), Value::Null));
        verdicts(&node, "routed") > routed
    });
}

#[test]
fn a_node_shows_whether_the_kernel_answers() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node(&[]) else { return };
    let mut client = adopted(&node);
    let mut becomes = |way: &str| {
        until(&format!("the {way} is shown"), || {
            assert_eq!(client.ask("GET nothing"), Value::Null);
            let is_shown = node.get("/v1/kernel").contains(&format!("\"answered_by\": \"{way}\""));
            is_shown && count(&node, "serves") == u64::from(way == "kernel")
        });
    };
    becomes("kernel");
    crate::switch_kernel(&node, "off");
    becomes("daemon");
}

/// Nothing is done for them while they wait.
#[test]
fn blocked_clients_do_not_count_as_many() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node(&["kernel: {mode: required, busy_clients_max: 5}", "workers: 1"]) else {
        return;
    };
    let mut blocked: Vec<_> = (0..12).map(|_| node.client()).collect();
    blocked.iter_mut().for_each(|client| client.send(&request(["BLPOP", "list", "0"])));
    adopted(&node);
}

#[test]
fn a_half_closed_client_gets_what_is_outstanding() {
    let _alone = crate::alone();
    let Some((datastore, node)) = node(&[]) else { return };
    datastore.client().ask("SET key value");
    let mut client = adopted(&node);
    datastore.pause();
    client.send(b"*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n");
    client.half_close();
    datastore.resume();
    assert_eq!(client.reply(), Value::bulk("value"));
    assert_eq!(client.rest(), [] as [u8; 0]);
}

#[test]
fn adoption_follows_the_request_pattern_of_a_client() {
    let _alone = crate::alone();
    let Some((datastore, node)) = node(&[]) else { return };
    datastore.client().ask("SET key value");
    let mut client = adopted(&node);
    let released = count(&node, "flows_released");
    for round in 0..20 {
        let pipeline = "GET key\r\n".repeat(2);
        client.send(pipeline.as_bytes());
        for _ in 0..2 {
            assert_eq!(client.reply(), Value::bulk("value"), "round {round}");
        }
    }
    until("the client left the kernel", || count(&node, "flows_released") > released);
    let routed = verdicts(&node, "routed");
    assert_eq!(client.ask("GET key"), Value::bulk("value"));
    assert_eq!(verdicts(&node, "routed"), routed);
    // After the pause it may become a flow again.
    let adoptions = count(&node, "flows_adopted");
    until("the client is taken in again", || {
        (0..20).for_each(|_| assert_eq!(client.ask("GET key"), Value::bulk("value")));
        count(&node, "flows_adopted") > adoptions
    });
}

#[test]
fn a_thousand_clients_ask_once_and_reset() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node(&[]) else { return };
    let mut witness = adopted(&node);
    for _ in 0..1000 {
        let mut stream = TcpStream::connect(node.address()).unwrap();
        stream.write_all(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n").unwrap();
        SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
    }
    for _ in 0..30 {
        let mut client = adopted(&node);
        client.send(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
        client.reset();
    }
    assert_eq!(witness.ask("GET k"), Value::Null);
    // With so many concurrent clients the daemon serves them, and it may have taken the witness back with them.
    until("only the witness is left", || count(&node, "flows_now") <= 1 && node.stat("client_connections") == 1);
}

#[test]
fn switching_off_releases_every_client_without_errors() {
    let _alone = crate::alone();
    let Some((_datastore, node)) = node(&[]) else { return };
    let mut clients: Vec<_> = (0..20).map(|_| adopted(&node)).collect();
    crate::switch_kernel(&node, "off");
    let routed = verdicts(&node, "routed");
    for client in &mut clients {
        assert_eq!(client.ask("GET k"), Value::Null);
    }
    until("nobody is left in the kernel", || count(&node, "flows_now") == 0);
    assert_eq!(verdicts(&node, "routed"), routed);
    for client in &mut clients {
        assert_eq!(client.ask("GET k"), Value::Null);
    }
    assert!(node.get("/v1/kernel").contains("switched off"));
    crate::switch_kernel(&node, "on");
    adopted(&node);
}

#[test]
fn a_client_in_resp3_is_answered_in_resp3() {
    let _alone = crate::alone();
    let Some((datastore, node)) = node(&[]) else { return };
    datastore.client().ask("ZADD set 1.5 member");
    let mut stream = TcpStream::connect(node.address()).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let mut ask = |request: &[u8]| {
        stream.write_all(request).unwrap();
        let mut space = [0; 4096];
        let count = stream.read(&mut space).unwrap();
        String::from_utf8_lossy(&space[..count]).into_owned()
    };
    assert!(ask(b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n").starts_with('%'));
    let before = count(&node, "flows_adopted");
    until("the client is taken in", || {
        for _ in 0..20 {
            assert_eq!(ask(b"*3\r\n$6\r\nZSCORE\r\n$3\r\nset\r\n$6\r\nmember\r\n"), ",1.5\r\n");
            assert_eq!(ask(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n"), "_\r\n");
        }
        count(&node, "flows_adopted") > before
    });
    assert_eq!(ask(b"*3\r\n$6\r\nZSCORE\r\n$3\r\nset\r\n$6\r\nmember\r\n"), ",1.5\r\n");
    // And back: the flow of the other protocol version must not answer any more.
    assert!(ask(b"*2\r\n$5\r\nHELLO\r\n$1\r\n2\r\n").starts_with('*'));
    assert_eq!(ask(b"*3\r\n$6\r\nZSCORE\r\n$3\r\nset\r\n$6\r\nmember\r\n"), "$3\r\n1.5\r\n");
    assert_eq!(ask(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n"), "$-1\r\n");
    let _ = stream.shutdown(Shutdown::Both);
}
