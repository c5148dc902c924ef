//! The writes that memcached refuses because an item exists, or does not. In plain replication one replica executes them, and the
//! others get only those that it has accepted. Otherwise a replica could store the value of an `add` that its client has lost.

use super::commands::{self, find};
use super::line::{Words, split_line};
use super::reply::is_error;
use crate::request::Request;

/// Returns the letter of the mode flag of `ms`.
fn mode(frame: &[u8]) -> Option<u8> {
    Words::of(frame).skip(3).find_map(|flag| flag.strip_prefix(b"M")?.first().copied())
}

/// Takes a request whose row has `Replay::Item`.
pub(crate) fn is_needed(request: &Request<'_>) -> bool {
    request.command.verb.0 != commands::MS || mode(request.frame).is_some_and(|mode| mode != b'S')
}

fn is_refusal(reply: &[u8]) -> bool {
    reply.starts_with(b"N") && matches!(Words::of(reply).next(), Some(b"NOT_STORED" | b"NOT_FOUND" | b"NS" | b"NF"))
}

/// Appends the write for the other replicas, and returns the first one's reply to it. `None`: that replica has refused the request.
pub(crate) fn replay(request: &Request<'_>, reply: &[u8], out: &mut Vec<u8>) -> Option<Vec<u8>> {
    let (text, head) = split_line(request.frame).filter(|_| !is_refusal(reply))?;
    let words = Words::of_line(&request.frame[..text]).enumerate().map(|(place, word)| {
        match (request.command.verb.0, place, word) {
            (commands::ADD | commands::REPLACE, 0, _) => b"set".as_slice(),
            (commands::MS, 3.., b"ME" | b"MR") => b"MS",
            _ => word,
        }
    });
    out.extend(words.collect::<Vec<_>>().join(&b' '));
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(&request.frame[head..]);
    Some(reply.to_vec())
}

/// Returns true if a replica lacks the item that this write changes: it has evicted the item, or the write has overtaken the item's
/// `add`. That replica needs a copy.
pub fn lacks_item(frame: &[u8], reply: &[u8]) -> bool {
    is_refusal(reply) && Words::of(frame).next().and_then(find).is_some_and(|row| row.command.replay().is_some())
}

/// Any two replies confirm a replayed write, because replicas get increments in different orders, and evict by themselves.
pub fn are_alike(one: &[u8], other: &[u8]) -> bool {
    !is_error(one) && !is_error(other)
}

#[cfg(test)]
mod tests {
    use super::super::Decoder;
    use super::*;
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
            assert_eq!(replay::replay(&request, reply.as_bytes(), &mut out).is_none(), expected.is_empty(), "{sent}");
            assert_eq!(String::from_utf8(out).unwrap().trim_end(), expected);
            assert_eq!(lacks_item(frame.as_bytes(), reply.as_bytes()), expected.is_empty(), "{sent}");
        }
    }

    #[test]
    fn other_writes_go_to_all_replicas_at_once() {
        for frame in ["set k 0 0 1\r\nv\r\n", "ms ME 2\r\nME\r\n", "ms k 1 MS\r\nv\r\n", "delete k\r\n"] {
            assert!(!replay::is_needed(&Decoder::default().request_of(frame.as_bytes()).unwrap()), "{frame}");
        }
        assert!(!lacks_item(b"delete k\r\n", b"NOT_FOUND\r\n"));
    }
}
