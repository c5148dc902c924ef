//! Greeting, limits and loss of the connection to the datastore.

use std::time::Duration;

use dynomite_base::Stat;
use dynomite_proxy::connection::memory::{Input, StreamOutput};

use super::Rig;

#[test]
fn a_refused_login_closes_the_connection_and_fails_the_requests_behind_it() {
    let mut rig = Rig::new("a/r:1", |settings| settings.io.greeting = vec![b"AUTH secret\r\n".to_vec()]);
    let (datastore, client) = (rig.datastore_dials[0], rig.client());
    rig.send(client, "GET a\r\n");
    rig.input(datastore, Input::Connected);
    assert_eq!(rig.words(datastore), "AUTH secret MULTI DISCARD PING GET a");
    rig.send(datastore, "-WRONGPASS\r\n");
    assert_eq!(rig.ends.get(&datastore), Some(&StreamOutput::Reset));
    assert!(rig.words(client).starts_with('-'));
}

#[test]
fn a_loading_datastore_is_greeted_until_it_answers() {
    let mut rig = Rig::new("a/r:1", |_| {});
    let datastore = rig.datastore_dials[0];
    rig.input(datastore, Input::Connected);
    rig.take(datastore);
    rig.send(datastore, &"-LOADING\r\n".repeat(3));
    rig.pass(1000);
    assert_eq!(rig.words(datastore), "PING");
    rig.send(datastore, "+PONG\r\n");
    rig.pass(5000);
    assert_eq!(rig.words(datastore), "");
}

#[test]
fn a_datastore_that_accepts_and_fails_is_ejected() {
    let mut rig = Rig::new("a/r:1", |settings| {
        settings.io.datastore_life.eject_after = Some(2);
        settings.io.datastore_life.retry_ejected = Duration::from_secs(3);
    });
    for pause in [100, 2900] {
        let datastore = rig.datastore_dials.pop_front().expect("dialled");
        rig.input(datastore, Input::Connected);
        rig.input(datastore, Input::Closed);
        rig.pass(pause);
    }
    assert!(rig.datastore_dials.is_empty());
    rig.pass(100);
    rig.accept_datastore();
}

#[test]
fn a_datastore_that_has_no_connection_left_is_not_ejected() {
    let mut rig = Rig::new("a/r:1", |settings| {
        settings.io.datastore_life.eject_after = Some(2);
        settings.io.datastore_life.retry_ejected = Duration::from_secs(30);
    });
    for _ in 0..4 {
        let datastore = rig.datastore_dials.pop_front().expect("dialled");
        rig.input(datastore, Input::Connected);
        rig.send(datastore, "-ERR max number of clients reached\r\n");
        rig.input(datastore, Input::Closed);
        rig.pass(500);
    }
}

#[test]
fn a_datastore_that_begins_to_load_is_not_read_until_it_has_ended() {
    let (mut rig, datastore, client) = Rig::single(|_| {});
    rig.send(client, "GET a\r\n");
    rig.take(datastore);
    rig.send(datastore, "-LOADING\r\n");
    for (reply, is_readable) in [("-LOADING\r\n", false), ("+PONG\r\n", true)] {
        rig.pass(100);
        assert_eq!(rig.words(datastore), "PING");
        rig.send(datastore, reply);
        assert_eq!(rig.stat(Stat::datastore_refuses), u64::from(!is_readable));
    }
}

#[test]
fn a_silent_connection_is_replaced() {
    let (mut rig, datastore, client) = Rig::single(|_| {});
    rig.send(client, "GET a\r\n");
    rig.pass(4900);
    assert!(rig.words(client).starts_with('-') && rig.ends.is_empty());
    rig.pass(200);
    assert_eq!(rig.ends.get(&datastore), Some(&StreamOutput::Reset));
    rig.accept_datastore();
}

#[test]
fn requests_beyond_the_queue_limit_are_refused() {
    let (mut rig, datastore, client) = Rig::single(|settings| settings.io.datastore_queue_max = 30);
    rig.input(datastore, Input::Window(0));
    rig.send(client, "GET a\r\nGET b\r\nGET c\r\n");
    rig.input(datastore, Input::Window(usize::MAX));
    assert_eq!((rig.words(datastore).as_str(), rig.stat(Stat::datastore_shed)), ("GET a GET b", 1));
    rig.send(datastore, "+A\r\n+B\r\n");
    assert!(rig.words(client).starts_with("+A +B -"));
}

#[test]
fn a_reply_that_is_too_large_is_skipped_and_the_next_one_is_delivered() {
    let (mut rig, datastore, client) = Rig::single(|settings| settings.reply_bytes_max = 50);
    rig.send(client, "GET a\r\nGET b\r\n");
    let replies = format!("$200\r\n{}\r\n+B\r\n", "v".repeat(200));
    replies.as_bytes().chunks(16).for_each(|piece| rig.input(datastore, Input::Bytes(piece)));
    let replies = rig.words(client);
    assert!(replies.starts_with('-') && replies.ends_with(" +B") && rig.ends.is_empty(), "{replies}");
}

#[test]
fn an_unwritten_request_survives_the_end_of_an_idle_connection() {
    let (mut rig, datastore, client) = Rig::single(|_| {});
    // Both in one wake-up.
    rig.worker.input(client, Input::Bytes(b"INCR a\r\n"));
    rig.input(datastore, Input::Closed);
    let next = rig.datastore_dials[0];
    rig.input(next, Input::Connected);
    assert_eq!([rig.words(datastore), rig.words(next)], ["", "MULTI DISCARD PING INCR a"]);
}
