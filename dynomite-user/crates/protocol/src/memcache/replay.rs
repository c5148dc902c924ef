//! The writes that memcached refuses because an item exists, or does not. In plain replication one replica executes them, and the
//! others get only those that it has accepted. Otherwise a replica could store the value of an `add` that its client has lost.

use super::commands::{self, ADD, APPEND, DECR, DELETE, INCR, MA, MD, MS, PREPEND, REPLACE, SET, TOUCH};
use super::line::{Words, split_line};
use super::reply::is_error;
use crate::Protocol;
use crate::request::Request;

fn verb(frame: &[u8]) -> Option<u16> {
    Words::of(frame).next().and_then(commands::find).map(|row| row.command.verb.0)
}

/// Returns the letter of the mode flag of `ms`.
fn mode(frame: &[u8]) -> Option<u8> {
    Words::of(frame).skip(3).find_map(|flag| flag.strip_prefix(b"M")?.first().copied())
}

/// Takes a request whose row has `Replay::Item`.
pub(crate) fn is_needed(request: &Request<'_>) -> bool {
    match request.command.verb.0 {
        MS => mode(request.frame).is_some_and(|mode| mode != b'S'),
        // The flag `N` creates a missing counter, so no replica refuses.
        MA => !Words::of(request.frame).skip(2).any(|flag| flag.starts_with(b"N")),
        _ => true,
    }
}

/// Returns true for the writes that `replay` can pass on.
pub fn changes_item(request: &Request<'_>) -> bool {
    const VERBS: [u16; 12] = [SET, ADD, REPLACE, APPEND, PREPEND, INCR, DECR, TOUCH, DELETE, MS, MD, MA];
    request.protocol == Protocol::Memcache && VERBS.contains(&request.command.verb.0)
}

/// Returns true if only the leader's reply is right when all replicas execute the request at once.
pub(crate) fn is_answered_by_leader(request: &Request<'_>) -> bool {
    matches!(request.command.verb.0, ADD | INCR | DECR | MA)
}

/// Returns true if a leader lacks the item, and the next replica may decide instead. The leader may have restarted or evicted the
/// item, which clients still read from the others. `is_quorum`: only one replica may give out the numbers of a counter.
pub fn is_left_to_next(frame: &[u8], reply: &[u8], is_quorum: bool) -> bool {
    lacks_item(frame, reply) && !(is_quorum && matches!(verb(frame), Some(INCR | DECR | MA)))
}

/// Returns true if a replica has refused a conditional write because it does not have the item.
pub fn lacks_item(frame: &[u8], reply: &[u8]) -> bool {
    is_refusal(reply)
        && match verb(frame) {
            Some(MS) => mode(frame) != Some(b'E'),
            verb => matches!(verb, Some(REPLACE | APPEND | PREPEND | INCR | DECR | MA)),
        }
}

/// Returns true if a replica has refused an `add`, or its meta form.
pub fn has_other_item(frame: &[u8], reply: &[u8]) -> bool {
    is_refusal(reply) && is_add(frame)
}

pub(crate) fn has_added(frame: &[u8], reply: &[u8]) -> bool {
    !is_refusal(reply) && is_add(frame)
}

fn is_add(frame: &[u8]) -> bool {
    matches!((verb(frame), mode(frame)), (Some(ADD), _) | (Some(MS), Some(b'E')))
}

fn is_refusal(reply: &[u8]) -> bool {
    reply.starts_with(b"N") && matches!(Words::of(reply).next(), Some(b"NOT_STORED" | b"NOT_FOUND" | b"NS" | b"NF"))
}

/// Appends the write for the other replicas, and returns the first one's reply to it. `None`: that replica has refused the request.
pub(crate) fn replay(request: &Request<'_>, reply: &[u8], keeps_add: bool, out: &mut Vec<u8>) -> Option<Vec<u8>> {
    let is_refused = lacks_item(request.frame, reply) || has_other_item(request.frame, reply);
    let (text, head) = split_line(request.frame).filter(|_| !is_refused)?;
    let words = Words::of_line(&request.frame[..text]).enumerate().map(|(place, word)| {
        match (request.command.verb.0, place, word) {
            (ADD, ..) | (MS, _, b"ME") if keeps_add => word,
            (ADD | REPLACE, 0, _) => b"set".as_slice(),
            (MS, 3.., b"ME" | b"MR") => b"MS",
            _ => word,
        }
    });
    out.extend(words.collect::<Vec<_>>().join(&b' '));
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(&request.frame[head..]);
    Some(reply.to_vec())
}

/// Any two replies confirm a replayed write, because replicas get increments in different orders, and evict by themselves.
pub fn are_alike(one: &[u8], other: &[u8]) -> bool {
    !is_error(one) && !is_error(other)
}

#[cfg(test)]
mod tests {
    use super::super::Decoder;
    use crate::resp::replay;

    #[test]
    fn the_other_replicas_get_only_accepted_writes_and_no_condition() {
        let cases = [
            ("add add 1 2 3 noreply\r\nadd", "STORED", "set add 1 2 3 noreply\r\nadd"),
            ("add k 0 0 1\r\nv", "NOT_STORED", ""),
            ("replace  k 0 0 1\nv", "STORED", "set k 0 0 1\r\nv"),
            ("append k 0 0 1\r\nv", "STORED", "append k 0 0 1\r\nv"),
            ("incr k 2", "7", "incr k 2"),
            ("decr k 2", "NOT_FOUND", ""),
            ("ms ME 2 T9 ME\r\nME", "HD", "ms ME 2 T9 MS\r\nME"),
            ("ms k 1 MR O1\r\nv", "NS O1", ""),
            ("ms k 1 MA\r\nv", "HD", "ms k 1 MA\r\nv"),
            ("ma k MD", "NF", ""),
        ];
        for (sent, reply, expected) in cases {
            let (mut decoder, frame, reply, mut out) =
                (Decoder::default(), format!("{sent}\r\n"), format!("{reply}\r\n"), Vec::new());
            let request = decoder.request_of(frame.as_bytes()).unwrap();
            assert!(replay::is_needed(&request), "{sent}");
            assert_eq!(
                replay::replay_among(1, &request, reply.as_bytes(), &mut out).is_none(),
                expected.is_empty(),
                "{sent}"
            );
            assert_eq!(String::from_utf8(out).unwrap().trim_end(), expected);
        }
    }

    #[test]
    fn the_other_replicas_get_a_deletion_of_an_item_that_the_leader_lacks() {
        for (frame, reply) in [("delete k\r\n", "NOT_FOUND\r\n"), ("md k q\r\n", "NF\r\n")] {
            let (mut decoder, mut out) = (Decoder::default(), Vec::new());
            let request = decoder.request_of(frame.as_bytes()).unwrap();
            assert!(replay::replay_among(1, &request, reply.as_bytes(), &mut out).is_some());
            assert_eq!(out, frame.as_bytes());
        }
    }

    #[test]
    fn other_writes_go_to_all_replicas_at_once() {
        for frame in
            ["set k 0 0 1\r\nv\r\n", "ms ME 2\r\nME\r\n", "ms k 1 MS\r\nv\r\n", "delete k\r\n", "ma k q N0\r\n"]
        {
            assert!(!replay::is_needed(&Decoder::default().request_of(frame.as_bytes()).unwrap()), "{frame}");
        }
    }
}
