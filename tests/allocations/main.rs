//! The allocations of a request: nodes run in this process, and every allocation of the process is counted.

mod quorum;

use std::alloc::System;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use dynomite_base::log::Log;
use dynomite_tests::resp::{request, words};
use dynomite_tests::{Datastore, NodeOptions, node, until};
use dynomite_user::config;
use dynomite_user::daemon::{self, RunOptions};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const REQUESTS: usize = 16_000;

fn allocated() -> usize {
    let stats = ALLOCATOR.stats();
    stats.allocations + stats.reallocations
}

/// Starts a node that runs until the process ends. Returns its address for clients.
fn start(settings: &NodeOptions) -> std::net::SocketAddr {
    let address = settings.host.port(dynomite_tests::address::CLIENT_PORT);
    let loaded = config::check(&settings.yaml()).expect("valid");
    std::thread::spawn(move || {
        let options = RunOptions {
            log: Log::detached(),
            embedded_datastore: false,
            admin_operation: 0,
            examine: None,
            takeover: None,
            is_watched: false,
            when_serving: Box::new(|| {}),
        };
        daemon::run(loaded, options).expect("it starts");
    });
    address
}

/// One test has both parts, because the counter belongs to the process.
#[test]
fn requests_stay_within_their_budgets() {
    requests_on_one_key_cost_no_allocation();
    quorum::check();
}

fn requests_on_one_key_cost_no_allocation() {
    let Some(datastore) = Datastore::redis() else { return };
    let settings = NodeOptions::before(&datastore).line("workers: 1");
    let address = start(&settings);
    until("the node serves", || node::serves(address, dynomite_tests::Kind::Redis));

    let before = allocated();
    let value = "v".repeat(100);
    assert!(allocated() > before, "the counter counts");
    // A client that comes costs something: so the node's allocations are counted too.
    drop(TcpStream::connect(address).expect("connects"));
    until("the node allocated for a client", || allocated() > before + 1);
    let set = request([b"SET", b"key".as_slice(), value.as_bytes()]);
    for (name, request, reply) in [
        ("SET", set, b"+OK\r\n".to_vec()),
        ("GET", words("GET key"), format!("$100\r\n{value}\r\n").into_bytes()),
        ("INCRBY", words("INCRBY number 0"), b":0\r\n".to_vec()),
        ("EXISTS", words("EXISTS key"), b":1\r\n".to_vec()),
    ] {
        for pipeline in [1, 16] {
            check(name, address, &request.repeat(pipeline), &reply.repeat(pipeline), REQUESTS / pipeline);
        }
    }
}

/// Sends the batch so many times, one after the other, and counts what is allocated meanwhile, after a warm-up.
fn check(name: &str, address: std::net::SocketAddr, batch: &[u8], expected: &[u8], times: usize) {
    let mut stream = TcpStream::connect(address).expect("connects");
    stream.set_nodelay(true).expect("nodelay");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("timeout");
    let mut replies = vec![0; expected.len()];
    let mut run = |times: usize| {
        for _ in 0..times {
            stream.write_all(batch).expect("written");
            stream.read_exact(&mut replies).expect("answered");
            assert!(replies == expected, "{name}: {}", replies.escape_ascii());
        }
    };
    run(200);
    // Periodic tasks allocate, too, but not in every part of the run.
    const PARTS: usize = 20;
    let allocations = (0..PARTS).map(|_| {
        let before = allocated();
        run(times / PARTS);
        allocated() - before
    });
    let allocations: Vec<usize> = allocations.collect();
    assert!(allocations.contains(&0), "{name}, {} bytes at a time: {allocations:?} allocations", batch.len());
}
