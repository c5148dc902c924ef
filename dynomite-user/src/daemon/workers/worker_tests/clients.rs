//! When a client is read, and how its connection ends.

use dynomite_base::Stat;
use dynomite_proxy::connection::backpressure::WAITING_BYTES_MAX;
use dynomite_proxy::connection::memory::{Input, StreamOutput};

use super::Rig;

#[test]
fn requests_and_replies_may_arrive_byte_by_byte() {
    let (mut rig, datastore, client) = Rig::single(|_| {});
    b"*2\r\n$3\r\nGET\r\n$1\r\na\r\nGET b\r\n".chunks(1).for_each(|byte| rig.input(client, Input::Bytes(byte)));
    assert_eq!(rig.words(datastore), "GET a GET b");
    b"$1\r\nA\r\n$1\r\nB\r\n".chunks(1).for_each(|byte| rig.input(datastore, Input::Bytes(byte)));
    assert_eq!(rig.words(client), "A B");
}

#[test]
fn a_client_with_too_many_outstanding_requests_is_read_after_a_reply() {
    let (mut rig, datastore, client) = Rig::single(|settings| settings.client_outstanding_max = 2);
    for request in ["GET a\r\n", "GET b\r\n", "GET c\r\n"] {
        rig.send(client, request);
    }
    assert_eq!(rig.words(datastore), "GET a GET b");
    rig.send(datastore, "+A\r\n");
    assert_eq!(rig.words(datastore), "GET c");
}

#[test]
fn a_client_with_many_unread_replies_is_read_when_it_has_taken_them() {
    let (mut rig, datastore, client) = Rig::single(|_| {});
    rig.input(client, Input::Window(0));
    rig.send(client, "GET a\r\n");
    rig.send(datastore, &format!("${WAITING_BYTES_MAX}\r\n{}\r\n", "v".repeat(WAITING_BYTES_MAX)));
    rig.send(client, "GET b\r\n");
    assert_eq!(rig.words(datastore), "GET a");
    rig.input(client, Input::Window(usize::MAX));
    assert_eq!(rig.words(datastore), "GET b");
}

#[test]
fn a_client_beyond_its_output_limit_is_closed_and_others_are_served() {
    let (mut rig, datastore, client) = Rig::single(|settings| settings.io.client_output_max = 3);
    let other = rig.client();
    rig.input(client, Input::Window(0));
    rig.send(client, "GET a\r\nGET b\r\n");
    rig.send(other, "GET c\r\n");
    rig.send(datastore, "+A\r\n+B\r\n+C\r\n");
    assert_eq!((rig.ends.get(&client), rig.stat(Stat::client_output_overflow)), (Some(&StreamOutput::Close), 1));
    assert_eq!(rig.words(other), "+C");
}

#[test]
fn a_client_that_has_stopped_sending_gets_its_replies() {
    let (mut rig, datastore, client) = Rig::single(|_| {});
    rig.send(client, "GET a\r\n");
    rig.input(client, Input::Closed);
    assert_eq!(rig.ends.get(&client), None);
    rig.send(datastore, "+A\r\n");
    assert_eq!(rig.words(client), "+A");
    assert_eq!((rig.ends.get(&client), rig.stat(Stat::client_eof)), (Some(&StreamOutput::Close), 1));
}

#[test]
fn invalid_data_ends_the_connection_after_earlier_replies() {
    let (mut rig, datastore, client) = Rig::single(|_| {});
    rig.send(client, "GET a\r\n*x\r\nGET b\r\n");
    assert_eq!(rig.words(datastore), "GET a");
    rig.send(datastore, "+A\r\n");
    assert!(rig.words(client).starts_with("+A -ERR"));
    assert_eq!((rig.ends.get(&client), rig.stat(Stat::client_err)), (Some(&StreamOutput::Close), 1));
}

#[test]
fn the_reply_for_a_lost_client_does_not_reach_its_successor() {
    let (mut rig, datastore, client) = Rig::single(|_| {});
    rig.send(client, "GET a\r\n");
    rig.input(client, Input::Reset);
    let next = rig.client();
    rig.send(next, "GET b\r\n");
    rig.send(datastore, "+A\r\n+B\r\n");
    assert_eq!(rig.words(next), "+B");
}
