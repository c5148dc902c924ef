//! The queue and the gauges of a datastore connection.

use std::time::Duration;

use dynomite_protocol::Protocol;

use super::*;
use crate::connection::lifecycle;
use crate::connection::memory::InMemory;
use crate::connection::transport::PollToken;

fn down() -> Datastore<InMemory> {
    let settings = lifecycle::RetrySettings {
        retry_first: Duration::ZERO,
        retry_max: Duration::ZERO,
        eject_after: None,
        retry_ejected: Duration::ZERO,
        connect_timeout: Duration::ZERO,
    };
    let link = Link::new(None, settings, PollToken::Datastore(0));
    Datastore::new(link, ReplyScanner::new(Protocol::Resp), None)
}

#[test]
fn queued_frames_do_not_count_as_written() {
    let mut datastore = down();
    let mut pool = Pool::default();
    for len in [10, 20, 30] {
        datastore.greet(&vec![b'x'; len], Moment(0), &mut pool);
    }
    assert_eq!(datastore.written(), 0);
}

/// Four requests of 10 bytes, of which this many bytes were written.
fn check_gauges(written: usize, gauges: [u64; 4]) {
    let (mut pool, stats) = (Pool::default(), Stats::alone());
    let mut datastore = down();
    for _ in 0..4 {
        datastore.greet(&[b'x'; 10], Moment(0), &mut pool);
    }
    datastore.link.outbox.flush_part(written, &mut Vec::new(), &mut pool).expect("a vector takes all");
    datastore.update_gauges(&stats);
    assert_eq!(GAUGES.map(|gauge| stats.get(gauge)), gauges, "{written} written");
    let sent = datastore.sent.pop_front().expect("four were sent");
    datastore.answered(sent, 5, Moment(0), &stats);
    datastore.update_gauges(&stats);
    datastore.forget(ReplyScanner::new(Protocol::Resp), &stats);
    assert_eq!(GAUGES.map(|gauge| stats.get(gauge)), [0; 4]);
}

#[test]
fn gauges_count_queued_and_outstanding_requests() {
    check_gauges(0, [4, 40, 0, 0]);
    check_gauges(9, [4, 31, 0, 9]);
    check_gauges(10, [3, 30, 1, 10]);
    check_gauges(35, [1, 5, 3, 35]);
    check_gauges(40, [0, 0, 4, 40]);
}

#[test]
fn unwritten_requests_are_sent_again() {
    let (mut pool, stats) = (Pool::default(), Stats::alone());
    let mut datastore = down();
    datastore.greet(b"greeting", Moment(0), &mut pool);
    for number in 0..3 {
        let frame = format!("frame{number}");
        let outgoing = Outgoing {
            leg: Leg(number),
            frame: frame.as_bytes(),
            expect: Expect::Resp,
            is_write: true,
            has_copies: false,
        };
        datastore.send(outgoing, Moment(0), &mut pool, &stats).expect("there is room");
    }
    let bytes = datastore.link.outbox.bytes().to_vec();
    let sent = datastore.forget(ReplyScanner::new(Protocol::Resp), &stats);
    datastore.link.outbox.clear(&mut pool);
    datastore.greet(b"hello", Moment(0), &mut pool);
    datastore.ask_again(sent, &bytes, &mut pool);
    assert_eq!(datastore.link.outbox.bytes(), b"helloframe0frame1frame2");
    let legs: Vec<_> = datastore.sent.iter().map(|sent| sent.leg).collect();
    assert_eq!(legs, [None, Some(Leg(0)), Some(Leg(1)), Some(Leg(2))]);
    assert_eq!(datastore.written(), 0);
}
