//! A transaction as one request between nodes. Every replica passes the commands to its datastore in one piece, from MULTI
//! to EXEC, and answers with the reply to EXEC:
//!
//! `dyno_transaction <number of replies> <MULTI … EXEC> <key> …`
//!
//! Owns: this form, and which commands may be part of it. Knows nothing of: owners, connections.

use super::decode::Decoder;
use super::elements::Elements;
use super::state::{EXEC, MULTI};
use super::{encode, replay, results};
use crate::commands::{Flags, Kind, Routing, Stateful};
use crate::request::{Decoded, Limits, Request};

pub const NAME: &str = "dyno_transaction";

const LIMITS: Limits = Limits {
    request_bytes_max: usize::MAX,
    arguments_max: u32::MAX,
    line_bytes_max: Limits::UNAUTHENTICATED.line_bytes_max,
};

/// Returns the reason if a command cannot be part of a transaction that several replicas execute.
pub fn unfit(request: &Request<'_>) -> Option<String> {
    match request.command.routing {
        Routing::Normal | Routing::OwnRack | Routing::Stateful(Stateful::Blocking) if request.key.is_some() => None,
        Routing::Stateful(Stateful::Unwatch) => None,
        Routing::AllNodes if is_message(request) => None,
        Routing::Node if request.command.has(Flags::STATELESS) => None,
        _ => {
            let name = request.command.full_name();
            Some(format!("Dynomite: '{name}' is not served between MULTI and EXEC in a cluster"))
        }
    }
}

/// Returns true for PUBLISH.
pub fn is_message(request: &Request<'_>) -> bool {
    request.command.has(Flags::PUBLISHES)
}

/// Returns the PUBLISH commands of a transaction. `frame` is what `pack` has made.
pub fn messages(frame: &[u8]) -> Vec<Vec<u8>> {
    let mut messages = Vec::new();
    each(unpack(frame).unwrap_or_default().0, |request| {
        if is_message(request) {
            messages.push(request.frame.to_vec());
        }
    });
    messages
}

/// Returns true if the reply to EXEC says that the commands were executed.
pub fn is_executed(reply: &[u8]) -> bool {
    Elements::of(reply).is_some()
}

/// Appends the transaction that has the same effect on another replica, and returns the reply as its vote. `frames` go from MULTI
/// to EXEC, and `reply` is that of the replica that has executed them. Returns `None` if no key was written.
pub(super) fn replay(frames: &[u8], reply: &[u8], out: &mut Vec<u8>) -> Option<Vec<u8>> {
    let mut replies = Elements::of(reply)?;
    let (mut replayed, mut count, mut is_first) = (MULTI.to_vec(), 2, true);
    let mut has_written = false;
    each(frames, |request| {
        if std::mem::take(&mut is_first) || request.command.routing == Routing::Stateful(Stateful::Exec) {
            return;
        }
        if results::is_needed(request) {
            results::take(request, &mut replies, |words| {
                encode::command(words, &mut replayed);
                (count, has_written) = (count + 1, true);
            });
            return;
        }
        let reply = replies.next().unwrap_or_default();
        let before = replayed.len();
        if replay::is_needed(request) {
            replay::replay(request, reply, &mut replayed);
        } else if request.command.kind == Kind::Write {
            replayed.extend_from_slice(request.frame);
        }
        count += u32::from(replayed.len() > before);
        has_written |= replayed.len() > before && request.key.is_some();
    })?;
    if !has_written {
        return None;
    }
    replayed.extend_from_slice(EXEC);
    out.extend_from_slice(&pack(&replayed, count)?);
    Some(reply.to_vec())
}

/// Returns true if both replicas have executed the transaction, or neither has.
pub fn have_executed(one: &[u8], other: &[u8]) -> bool {
    one.starts_with(b"*") == other.starts_with(b"*")
}

/// Passes each request in `frames` to `act`. Returns `None` if one of them is incomplete or invalid.
pub fn each(frames: &[u8], mut act: impl FnMut(&Request<'_>)) -> Option<()> {
    let (mut decoder, mut done) = (Decoder::default(), 0);
    while done < frames.len() {
        let Decoded::Request { consumed, request } = decoder.decode(&frames[done..], &LIMITS) else { return None };
        act(&request);
        done += consumed;
    }
    Some(())
}

/// The same for frames of another node. A request that this node refuses is passed as its name.
pub fn each_or_name(mut frames: &[u8], mut act: impl FnMut(Result<&Request<'_>, &[u8]>)) {
    let mut decoder = Decoder::default();
    loop {
        let consumed = match decoder.decode(frames, &LIMITS) {
            Decoded::Request { consumed, request } => {
                act(Ok(&request));
                consumed
            }
            Decoded::Refused { consumed, .. } => {
                act(Err(super::arguments::Arguments::of(frames).next().unwrap_or_default()));
                consumed
            }
            _ => return,
        };
        frames = &frames[consumed..];
    }
}

/// Returns the request for the frames from MULTI to EXEC.
pub fn pack(frames: &[u8], replies: u32) -> Option<Vec<u8>> {
    let (mut keys, mut count) = (Vec::new(), 0);
    each(frames, |request| {
        request.keys().for_each(|key| encode::bulk(key, &mut keys));
        count += request.keys().count();
    })?;
    let mut out = Vec::with_capacity(frames.len() + keys.len() + 64);
    encode::array_head(3 + count, &mut out);
    encode::bulk(NAME.as_bytes(), &mut out);
    encode::bulk(replies.to_string().as_bytes(), &mut out);
    encode::bulk(frames, &mut out);
    out.extend_from_slice(&keys);
    Some(out)
}

/// Returns the frames for the datastore, and the number of its replies.
pub fn unpack(frame: &[u8]) -> Option<(&[u8], u32)> {
    let mut arguments = super::arguments::Arguments::of(frame).skip(1);
    let replies = std::str::from_utf8(arguments.next()?).ok()?.parse().ok()?;
    Some((arguments.next()?, replies))
}

/// Returns true if a request from another node holds what `pack` writes, and nothing that a peer may not ask for.
pub fn is_valid(frame: &[u8]) -> bool {
    let Some((frames, replies)) = unpack(frame) else { return false };
    let (mut at, mut is_good) = (0, true);
    let all = each(frames, |request| {
        at += 1;
        is_good &= match at {
            1 => request.command.routing == Routing::Stateful(Stateful::Multi),
            _ if at == replies => request.command.routing == Routing::Stateful(Stateful::Exec),
            _ => unfit(request).is_none(),
        };
    });
    all.is_some() && is_good && at == replies && replies >= 2
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(lines: &[&str]) -> Vec<u8> {
        let mut frames = MULTI.to_vec();
        for line in lines {
            let words: Vec<&str> = line.split(' ').collect();
            encode::array_head(words.len(), &mut frames);
            words.iter().for_each(|word| encode::bulk(word.as_bytes(), &mut frames));
        }
        [frames.as_slice(), EXEC].concat()
    }

    fn with_request(frame: &[u8], check: impl FnOnce(&Request<'_>)) {
        match Decoder::default().decode(frame, &Limits::default()) {
            Decoded::Request { request, consumed } if consumed == frame.len() => check(&request),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn all_keys_decide_where_it_goes() {
        let frames = block(&["set a 1", "mget b c", "sort d store e", "ping"]);
        let frame = pack(&frames, 6).expect("valid frames");
        with_request(&frame, |request| {
            let keys: Vec<&[u8]> = request.keys().collect();
            assert_eq!(keys, [&b"a"[..], b"b", b"c", b"d", b"e"]);
        });
        assert_eq!(unpack(&frame), Some((frames.as_slice(), 6)));
        assert!(is_valid(&frame));
    }

    #[test]
    fn others_get_the_effects() {
        let replayed = |lines: &[&str], reply: &str| {
            let mut out = Vec::new();
            replay(&block(lines), reply.replace('|', "\r\n").as_bytes(), &mut out)?;
            assert!(is_valid(&out));
            let (mut text, mut commands) = (Vec::new(), 0);
            each(unpack(&out).expect("valid").0, |request| {
                let words: Vec<_> = request.arguments().map(String::from_utf8_lossy).collect();
                text.push(words.join(" "));
                commands += 1;
            });
            assert_eq!(unpack(&out).map(|(_, replies)| replies), Some(commands));
            Some(text.join(", "))
        };
        let lines = ["get a", "lpop l", "incr a", "spop s", "smembers s"];
        let reply = "*5|$-1|$1|x|:1|$-1|*0|";
        assert_eq!(replayed(&lines, reply).as_deref(), Some("MULTI, LREM l 1 x, incr a, EXEC"));
        assert_eq!(replayed(&["get a"], "*1|$-1|"), None);
        assert_eq!(replayed(&["incr a"], "*-1|"), None, "a watched key has changed");
        assert_eq!(replayed(&["incr a"], "-EXECABORT x|"), None);
    }

    #[test]
    fn a_peer_sends_nothing_else_in_it() {
        for lines in [
            &["replicaof a 1"][..],
            &["flushall"],
            &["exec", "set a 1"],
            &["select 1"],
            &["subscribe a"],
            &["eval x 0"],
        ] {
            let frames = block(lines);
            let frame = pack(&frames, lines.len() as u32 + 2).expect("valid frames");
            assert!(!is_valid(&frame), "{lines:?}");
        }
        let frames = block(&["set a 1"]);
        assert!(!is_valid(&pack(&frames, 4).expect("valid frames")), "a wrong number of replies");
        assert!(!is_valid(&pack(&frames[MULTI.len()..], 2).expect("valid frames")), "no MULTI");
        assert!(!is_valid(&pack(&frames[..frames.len() - EXEC.len()], 2).expect("valid frames")), "no EXEC");
        assert!(!is_valid(b"*2\r\n$16\r\ndyno_transaction\r\n$1\r\n3\r\n"));
    }
}
