//! Clients that need more memory than the node has.

use dynomite_base::Stat;
use dynomite_proxy::connection::budget::Shares;
use dynomite_proxy::connection::memory::{Input, StreamId};

use super::Rig;

/// Requests have 100 KB, and all connections have 800 KB.
fn rig() -> (Rig, StreamId, StreamId) {
    Rig::single(|settings| settings.io.shares = Shares::of(1_600_000))
}

fn bulk(bytes: usize) -> String {
    format!("${bytes}\r\n{}\r\n", "v".repeat(bytes))
}

fn set(key: char, bytes: usize) -> String {
    format!("*3\r\n$3\r\nSET\r\n$1\r\n{key}\r\n{}", bulk(bytes))
}

#[track_caller]
fn assert_takes(rig: &mut Rig, stream: StreamId, expected: &str) {
    let taken = rig.take(stream);
    let is_equal = taken == expected.as_bytes();
    assert!(is_equal, "{} bytes instead of {}", taken.len(), expected.len());
}

#[track_caller]
fn assert_all_is_free(rig: &Rig) {
    let memory = &rig.worker.control.memory;
    assert_eq!([memory.request_bytes.get(), memory.reply_bytes.get(), memory.holders.get()], [0; 3]);
    assert!(!memory.has_queue() && memory.overdraft_bytes.get() == 0);
}

#[test]
fn large_requests_start_in_turn_and_a_small_one_passes_them() {
    let (mut rig, datastore, light) = rig();
    let clients = ['a', 'b', 'c'].map(|key| (key, rig.client()));
    for (key, client) in clients {
        rig.send(client, &set(key, 150_000));
    }
    assert_takes(&mut rig, datastore, &set('a', 150_000));
    rig.send(light, "PING\r\n");
    assert_eq!(rig.words(light), "+PONG");
    for key in ['b', 'c'] {
        rig.send(datastore, "+OK\r\n");
        assert_takes(&mut rig, datastore, &set(key, 150_000));
    }
    rig.send(datastore, "+OK\r\n");
    assert_eq!(clients.map(|(_, client)| rig.words(client)), ["+OK"; 3]);
    assert_eq!(rig.stat(Stat::client_memory_waits), 2);
    assert_all_is_free(&rig);
}

#[test]
fn a_light_client_does_not_wait_behind_slow_uploads() {
    let (mut rig, datastore, light) = rig();
    let (uploaders, upload) = ([rig.client(), rig.client(), rig.client()], set('a', 700_000));
    // The uploads make progress, so the first one keeps its turn.
    for part in upload.as_bytes().chunks(40_000).take(10) {
        for uploader in uploaders {
            rig.input(uploader, Input::Bytes(part));
        }
        rig.pass(400);
        rig.send(light, &set('b', 15_000));
        assert_takes(&mut rig, datastore, &set('b', 15_000));
        rig.send(datastore, "+OK\r\n");
        assert_eq!(rig.words(light), "+OK");
    }
    assert_eq!(rig.stat(Stat::client_memory_waits), 2);
}

#[test]
fn requests_that_announce_their_size_in_parts_do_not_block_each_other() {
    let (mut rig, datastore, first) = rig();
    let request = format!("*11\r\n$4\r\nMSET\r\n{}", bulk(20_000).repeat(10));
    let clients = [first, rig.client(), rig.client()];
    for part in request.as_bytes().chunks(10_000) {
        for client in clients {
            rig.input(client, Input::Bytes(part));
        }
    }
    for _ in clients {
        assert_takes(&mut rig, datastore, &request);
        rig.send(datastore, "+OK\r\n");
    }
    assert_all_is_free(&rig);
}

#[test]
fn a_stalled_sender_loses_its_turn_and_then_its_connection() {
    let (mut rig, datastore, stalled) = rig();
    let other = rig.client();
    rig.send(stalled, &set('a', 700_000)[..650_000]);
    // A request within the share does not wait for the one beyond it.
    rig.send(other, &set('b', 50_000));
    assert_takes(&mut rig, datastore, &set('b', 50_000));
    rig.send(datastore, "+OK\r\n");
    rig.send(other, &set('b', 150_000));
    assert_takes(&mut rig, datastore, "");
    rig.pass(1700);
    assert_takes(&mut rig, datastore, &set('b', 150_000));
    rig.send(datastore, "+OK\r\n");
    rig.pass(5000);
    assert!(rig.words(stalled).ends_with("memory_bytes_max") && rig.ends.contains_key(&stalled));
    assert_eq!((rig.words(other).as_str(), rig.ends.get(&other)), ("+OK +OK", None));
    assert_all_is_free(&rig);
}

#[test]
fn only_the_client_that_holds_most_replies_is_refused_and_closed() {
    let (mut rig, datastore, greedy) = rig();
    let other = rig.client();
    rig.input(greedy, Input::Window(0));
    rig.send(greedy, &"GET a\r\n".repeat(9));
    rig.send(other, "GET a\r\n");
    rig.send(datastore, &bulk(100_000).repeat(10));
    assert_takes(&mut rig, other, &bulk(100_000));
    assert_eq!(rig.stat(Stat::client_memory_errors), 2);
    rig.pass(6000);
    assert!(rig.ends.contains_key(&greedy) && !rig.ends.contains_key(&other));
    assert_all_is_free(&rig);
}

#[test]
fn a_transaction_beyond_its_share_is_not_executed() {
    let (mut rig, datastore, client) = Rig::single(|settings| settings.coordinator.transaction_bytes_max = 200_000);
    rig.send(client, &format!("MULTI\r\n{}EXEC\r\n", set('a', 50_000).repeat(6)));
    let (queued, error) = ("+QUEUED\r\n", "-ERR Dynomite: the transaction is too long\r\n");
    let aborted = "-EXECABORT Transaction discarded because of previous errors.\r\n";
    assert_takes(&mut rig, client, &["+OK\r\n", &queued.repeat(3), error, &queued.repeat(2), aborted].concat());
    assert!(!rig.ends.contains_key(&client));
    assert_takes(&mut rig, datastore, "");
    assert_all_is_free(&rig);
}
