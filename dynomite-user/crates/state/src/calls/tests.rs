//! The words of every call stay as other nodes expect them, and parse to the same call.

use std::time::Duration;

use dynomite_base::HostPort;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;

use super::*;
use crate::hints::{Backlog, MissedAt, UnknownCause};
use crate::write_pause::{PauseScope, PauseStep};

fn place() -> Place {
    Place { datacenter: "dc".to_owned(), rack: "r".to_owned(), token: Token(7) }
}

fn frame(words: &Words<'_>, expected: &str) -> Vec<u8> {
    assert_eq!(String::from_utf8_lossy(&words.join(&b' ')), expected);
    let mut frame = Vec::new();
    encode::command(words, &mut frame);
    frame
}

fn after_name(frame: &[u8]) -> Arguments<'_> {
    let mut arguments = Arguments::of(frame);
    arguments.next();
    arguments
}

fn owned(words: Words<'_>) -> Vec<Vec<u8>> {
    words.into_iter().map(Cow::into_owned).collect()
}

#[test]
fn hints_calls_keep_their_words() {
    let keys = || vec![&b"a"[..], b"b"];
    for (call, text) in [
        (HintsCall::List(5), "list 5"),
        (HintsCall::Behind(keys()), "behind a b"),
        (HintsCall::Remove { pause: 3, keys: keys() }, "remove 3 a b"),
        (HintsCall::RemoveAll { pause: 3 }, "remove_all 3"),
        (HintsCall::Compared(9), "compared 9"),
        (HintsCall::Keep(b"xy"), "keep xy"),
        (HintsCall::Offer, "offer"),
        (HintsCall::Reaches, "reaches"),
        (HintsCall::Source, "source"),
        (HintsCall::Confirmed, "confirmed"),
        (HintsCall::CatchesUp, "catches_up"),
    ] {
        let frame = frame(&call.encode(&place()), &format!("DYNO_HINTS dc r 7 {text}"));
        assert_eq!(HintsCall::parse(after_name(&frame)), Some((place(), call)));
    }
}

#[test]
fn replies_about_hints_keep_their_words() {
    let backlog = Backlog { keys: 2, bytes: 30, since: 4, unknown_at: 5, cause: Some(UnknownCause::LostData) };
    let keys = vec![Box::from(&b"a"[..])];
    let list = HintsCall::encode_list(&backlog, &keys);
    frame(&list, &format!("2 30 4 5 {} a", UnknownCause::LostData as u64));
    assert_eq!(HintsCall::parse_list(owned(list)), Some((backlog, keys.clone())));
    assert_eq!(HintsCall::parse_list(vec![b"1".to_vec()]), None);
    let behind = vec![(place(), vec![MissedAt::new(1, true), MissedAt::default()])];
    let reply = owned(HintsCall::encode_behind(&behind));
    assert_eq!(reply.iter().map(Vec::len).collect::<Vec<_>>(), [2, 1, 1, 32]);
    assert_eq!(HintsCall::parse_behind(&reply), Some(behind));
}

#[test]
fn pause_calls_keep_their_words() {
    for (scope, step, text) in [
        (PauseScope::All, PauseStep::Wait, "wait"),
        (PauseScope::Clients, PauseStep::Learn, "learn clients"),
        (PauseScope::of(vec![Token(u32::from_le_bytes(*b"abcd"))]), PauseStep::Cancel, "cancel abcd"),
    ] {
        let call = PauseCall { id: 3, place: place(), scope, limit: Duration::from_secs(2) };
        let frame = frame(&call.encode(step), &format!("DYNO_WRITE_PAUSE 3 dc r 7 2000 {text}"));
        assert_eq!(PauseCall::parse(after_name(&frame)), Some((call, step)));
    }
}

#[test]
fn transfer_calls_keep_their_words() {
    let driver = HostPort { host: "h".to_owned(), port: 8101 };
    for (call, text) in [
        (TransferCall::Begin { ring: 9, driver, old: Vec::new(), new: vec![Token(1)] }, "begin 9 h 8101 - 1"),
        (TransferCall::Changes, "changes"),
        (TransferCall::Fence, "fence"),
        (TransferCall::Open, "open"),
        (TransferCall::Check, "check"),
        (TransferCall::Abandon, "abandon"),
        (TransferCall::End, "end"),
        (TransferCall::Status, "status"),
    ] {
        let frame = frame(&call.encode(3), &format!("DYNO_TRANSFER 3 {text}"));
        assert_eq!(TransferCall::parse(after_name(&frame)), Some((3, call)));
    }
    let status = TransferStatus { ring: 9, is_driver: false, reaches_all: true };
    frame(&status.encode(), "9 0 1");
    assert_eq!(TransferStatus::parse(&owned(status.encode())), status);
}

#[test]
fn log_calls_keep_their_words() {
    for (call, text) in [(LogCall::Ask(9), "ask 9"), (LogCall::Prepare(9), "prepare 9"), (LogCall::Begin(5), "begin 5")]
    {
        let frame = frame(&call.encode(3), &format!("DYNO_LOG 3 {text}"));
        assert_eq!(LogCall::parse(after_name(&frame)), Some((3, call)));
    }
}

#[test]
fn the_records_of_sentinels_keep_their_words() {
    let text = "r 7 a 8101 b 26379 c 8102 d 8104 5 false 250000";
    let words = || text.split(' ').map(str::as_bytes);
    let records = SentinelsCall::parse_reply(words()).unwrap();
    assert_eq!((records[0].profile.clients.port, records[0].age), (8102, Duration::from_millis(250)));
    frame(&SentinelsCall::encode_reply(&records), text);
    assert_eq!(SentinelsCall::parse_reply(words().take(12)), None);
}
