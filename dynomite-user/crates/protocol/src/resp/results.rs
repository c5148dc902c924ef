//! Plain replication of a write whose effect the node cannot derive: a learned command, or one with an unknown option.
//!
//! The leader executes it in a transaction that reads each key before and after it. The other replicas get the keys that have
//! changed, as dumps.

use super::elements::{Elements, bulk, integer};
use super::state::{EXEC, MULTI};
use super::{dump, encode, options, transaction};
use crate::commands::{Replay, Routing, Stateful};
use crate::request::Request;

/// XREADGROUP may block, and its effect follows from its reply with any option.
#[inline]
pub fn is_needed(request: &Request<'_>) -> bool {
    match request.command.replay() {
        Some(Replay::Result) => true,
        Some(Replay::ReadGroup) => false,
        _ => options::has_unknown(request),
    }
}

/// Returns the frames from MULTI to EXEC, if the request is such a write or a transaction with one.
pub(super) fn frames_of(request: &Request<'_>) -> Option<Vec<u8>> {
    if !request.command.is_transaction() {
        return is_needed(request).then(|| [MULTI, request.frame, EXEC].concat());
    }
    let (frames, mut has_any) = (transaction::unpack(request.frame)?.0, false);
    transaction::each(frames, |request| has_any |= is_needed(request));
    has_any.then(|| frames.to_vec())
}

/// Returns the transaction that the leader executes for the request, and the number of its replies.
pub fn observed(request: &Request<'_>) -> Option<(Vec<u8>, u32)> {
    let (mut out, mut replies) = (Vec::new(), 0);
    transaction::each(&frames_of(request)?, |request| {
        let mut reads = Vec::new();
        for key in request.keys().filter(|_| is_needed(request)) {
            [&b"PEXPIRETIME"[..], b"DUMP"].iter().for_each(|name| encode::command(&[name, key], &mut reads));
            replies += 4;
        }
        out.extend_from_slice(&[&reads, request.frame, &reads].concat());
        replies += 1;
    })?;
    Some((out, replies))
}

/// Takes the replies that belong to such a write, and returns its own. `changed` gets the command that replays each changed key.
pub(super) fn take<'a>(
    request: &Request<'_>,
    replies: &mut Elements<'a>,
    mut changed: impl FnMut(&[&[u8]]),
) -> Option<&'a [u8]> {
    let before: Vec<_> = request.keys().map(|_| replies.next().zip(replies.next())).collect::<Option<_>>()?;
    let reply = replies.next()?;
    for (key, before) in request.keys().zip(before) {
        let (deadline, dump) = replies.next().zip(replies.next())?;
        match (integer(deadline).map(|deadline| deadline.max(0).to_string()), bulk(dump)) {
            _ if before == (deadline, dump) => {}
            (Some(deadline), Some(dump)) => {
                dump::replace(key, dump, &[deadline.as_bytes(), b"ABSTTL"], None, &mut changed);
            }
            _ if deadline == b":-2\r\n" => changed(&[b"DEL", key]),
            _ => {}
        }
    }
    Some(reply)
}

/// Returns the client's part of the leader's reply to `observed`. `None`: the whole reply is the client's.
pub fn answer(request: &Request<'_>, reply: &[u8]) -> Option<Vec<u8>> {
    let (frames, mut replies, mut own) = (frames_of(request)?, Elements::of(reply)?, Vec::new());
    transaction::each(&frames, |request| match request.command.routing {
        Routing::Stateful(Stateful::Multi | Stateful::Exec) => {}
        _ if is_needed(request) => own.extend(take(request, &mut replies, |_| ())),
        _ => own.extend(replies.next()),
    });
    let mut out = Vec::new();
    if request.command.is_transaction() {
        encode::array_head(own.len(), &mut out);
    }
    out.extend_from_slice(&own.concat());
    Some(out).filter(|out| !out.is_empty())
}
