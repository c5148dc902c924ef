//! The requesting end of a connection between nodes: writes requests and matches replies to them.
//! Owns: the outstanding requests and the position in an incomplete reply. Knows nothing of: sockets, time.

use super::decode::{GossipScan, MessageScan, hello, next_head, scan};
use super::encode;
use super::header::{Message, VERSION, VERSION_HELLO, VERSION_RESP3};
use super::matching::Matcher;
use crate::Protocol;
use crate::codec::ReplyScanner;
use crate::reply::{Expect, Reply, Scanned};

/// `T` is a value that the caller stores with a request and gets back with its reply.
pub struct PeerClientCodec<T> {
    protocol: Protocol,
    scanner: ReplyScanner,
    matcher: Matcher<(Expect, T)>,
}

/// The message at the start of an inbox. Advance the inbox by `consumed` and call `decode` again.
#[derive(Debug, PartialEq, Eq)]
pub enum DecodedReply<'a, T> {
    Reply {
        consumed: usize,
        value: T,
        reply: Reply<'a>,
        /// The reply comes from one of our nodes, not from C Dynomite.
        is_ours: bool,
    },
    /// The other end wants to close this connection: see `Message::Farewell`.
    Farewell { consumed: usize },
    /// The other end's half of the handshake.
    Hello { consumed: usize, payload: &'a [u8] },
    /// A reply that matches no request, or bytes that are not a reply. Count them.
    Garbage { consumed: usize },
    /// Incomplete. Call again when the inbox holds at least `need` bytes (more than it holds now).
    Incomplete { need: usize },
    /// An invalid or encrypted reply. Close the connection: the position of the next reply is unknown.
    Broken,
}

impl<T> PeerClientCodec<T> {
    pub fn new(protocol: Protocol) -> PeerClientCodec<T> {
        PeerClientCodec { protocol, scanner: ReplyScanner::new(protocol), matcher: Matcher::default() }
    }

    /// Appends the head of a request, `Execute` or `Forward`. The caller sends `payload_len` bytes after it.
    /// `same_datacenter`: the receiver is in our datacenter.
    #[inline(always)]
    pub fn write_request(
        &mut self,
        message: Message,
        same_datacenter: bool,
        payload_len: usize,
        expect: Expect,
        value: T,
        out: &mut Vec<u8>,
    ) {
        self.write_request_with(b"d", message, same_datacenter, payload_len, expect, value, out);
    }

    /// The same for one of our nodes, with data in the head.
    #[expect(clippy::too_many_arguments, reason = "they are the fields of the head")]
    #[inline(always)]
    pub fn write_request_with(
        &mut self,
        data: &[u8],
        message: Message,
        same_datacenter: bool,
        payload_len: usize,
        expect: Expect,
        value: T,
        out: &mut Vec<u8>,
    ) {
        let id = self.matcher.sent((expect, value));
        let version = if expect == Expect::Resp3Once { VERSION_RESP3 } else { VERSION };
        encode::write_head_with(data, message, id, version, same_datacenter, payload_len, out);
    }

    /// Appends the head of the first request of a connection, which asks for a handshake.
    pub fn write_greeting(&mut self, same_datacenter: bool, len: usize, expect: Expect, value: T, out: &mut Vec<u8>) {
        let id = self.matcher.sent((expect, value));
        encode::write_head_with(b"d", Message::Execute, id, VERSION_HELLO, same_datacenter, len, out);
    }

    /// Decodes the next reply. Requests that were skipped by the peer are passed to `lost`, oldest first.
    pub fn decode<'a>(&mut self, inbox: &'a [u8], mut lost: impl FnMut(T)) -> DecodedReply<'a, T> {
        let (header, head) = match scan(inbox) {
            MessageScan::Incomplete => return DecodedReply::Incomplete { need: inbox.len() + 1 },
            MessageScan::Garbage { len } => return DecodedReply::Garbage { consumed: len },
            MessageScan::Head { header, len } => (header, len),
        };
        if header.is_encrypted() {
            return DecodedReply::Broken;
        }
        if header.message == Message::Farewell && header.is_ours() {
            // The payload is a line end.
            return match inbox.len() > head {
                true => DecodedReply::Farewell { consumed: head + 1 },
                false => DecodedReply::Incomplete { need: head + 1 },
            };
        }
        if header.message == Message::Hello && header.is_ours() {
            return match hello(&inbox[head..]) {
                GossipScan::Payload { len } => {
                    DecodedReply::Hello { consumed: head + len, payload: &inbox[head..head + len] }
                }
                GossipScan::Incomplete { need } => DecodedReply::Incomplete { need: head + need },
                GossipScan::TooLong => DecodedReply::Broken,
            };
        }
        if !header.message.is_reply() {
            return DecodedReply::Garbage { consumed: head };
        }
        let expect = match (self.matcher.peek(header.id), self.protocol) {
            (Some((expect, _)), _) => *expect,
            (None, Protocol::Resp) => Expect::Resp,
            // Without the request it is unknown where this reply ends: skip everything up to the next head.
            (None, Protocol::Memcache) => {
                self.matcher.replied(header.id, |_| {});
                return DecodedReply::Garbage { consumed: head };
            }
        };
        let rest = &inbox[head..];
        match next_head(rest) {
            // An empty reply, followed by the next one: the request has failed.
            Some(true) => {
                if let Some((_, value)) = self.matcher.replied(header.id, |(_, value)| lost(value)) {
                    lost(value);
                }
                return DecodedReply::Garbage { consumed: head };
            }
            None => return DecodedReply::Incomplete { need: inbox.len() + 1 },
            Some(false) => {}
        }
        let scanned = match (self.protocol, expect) {
            // The short reply to a call between nodes.
            (Protocol::Memcache, Expect::Resp) => ReplyScanner::new(Protocol::Resp).scan(expect, rest),
            _ => self.scanner.scan(expect, rest),
        };
        match scanned {
            Scanned::Reply { len, is_error } => {
                let consumed = head + len;
                match self.matcher.replied(header.id, |(_, value)| lost(value)) {
                    Some((_, value)) => {
                        let reply = Reply { frame: &rest[..len], is_error };
                        DecodedReply::Reply { consumed, value, reply, is_ours: header.is_ours() }
                    }
                    None => DecodedReply::Garbage { consumed },
                }
            }
            Scanned::Incomplete { need } => DecodedReply::Incomplete { need: head + need },
            Scanned::Broken => DecodedReply::Broken,
        }
    }

    /// Resets the codec after the connection was lost, and returns the unanswered requests, oldest first. Ids start
    /// again: they are valid for one connection only.
    pub fn restart(&mut self) -> impl Iterator<Item = T> + use<T> {
        self.scanner = ReplyScanner::new(self.protocol);
        let mut gone = std::mem::take(&mut self.matcher);
        let left: Vec<T> = gone.abandon().map(|(_, value)| value).collect();
        self.matcher.mismatches = gone.mismatches;
        left.into_iter()
    }

    /// Returns the values of the unanswered requests, oldest first.
    pub fn requests(&self) -> impl Iterator<Item = &T> {
        self.matcher.outstanding().map(|(_, value)| value)
    }

    pub fn outstanding(&self) -> usize {
        self.matcher.len()
    }

    /// Returns the number of replies without a request and of skipped requests, since the start.
    pub fn mismatches(&self) -> u64 {
        self.matcher.mismatches
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes three requests (1 to 3), then decodes `bytes`, once as a whole and once byte by byte.
    fn check(protocol: Protocol, expect: Expect, bytes: &[u8], expected: &[&str]) {
        for step in [bytes.len(), 1] {
            let mut codec = PeerClientCodec::new(protocol);
            (1..=3).for_each(|n| codec.write_request(Message::Execute, true, 9, expect, n, &mut Vec::new()));
            let (mut said, mut inbox, mut garbage) = (Vec::new(), Vec::new(), 0);
            'all: for piece in bytes.chunks(step) {
                inbox.extend_from_slice(piece);
                loop {
                    let mut lost = Vec::new();
                    let (consumed, text) = match codec.decode(&inbox, |value| lost.push(format!("lost {value}"))) {
                        DecodedReply::Incomplete { need } => {
                            assert!(need > inbox.len());
                            break;
                        }
                        DecodedReply::Broken => {
                            said.push("broken".to_owned());
                            break 'all;
                        }
                        DecodedReply::Farewell { consumed } => (consumed, Some("farewell".to_owned())),
                        DecodedReply::Hello { consumed, payload } => {
                            (consumed, Some(format!("hello {}", payload.escape_ascii())))
                        }
                        DecodedReply::Garbage { consumed } => {
                            garbage += consumed;
                            (consumed, None)
                        }
                        DecodedReply::Reply { consumed, value, reply, is_ours } => {
                            let error = if reply.is_error { "!" } else { "" };
                            let ours = if is_ours { " ours" } else { "" };
                            (consumed, Some(format!("{value}={error}{}{ours}", reply.frame.escape_ascii())))
                        }
                    };
                    said.extend(lost);
                    said.extend(text);
                    inbox.drain(..consumed);
                }
            }
            said.extend(codec.restart().map(|value| format!("left {value}")));
            said.push(format!("{garbage} garbage, {} mismatches", codec.mismatches()));
            assert_eq!(said, expected, "in steps of {step}");
        }
    }

    #[test]
    fn the_frames_that_are_sent() {
        let mut codec = PeerClientCodec::new(Protocol::Resp);
        let mut out = Vec::new();
        codec.write_request(Message::Execute, true, 22, Expect::Resp, (), &mut out);
        codec.write_request(Message::Forward, false, 31, Expect::Resp, (), &mut out);
        assert_eq!(out, b"   $2014$ 1 3 0 2 1 *1 d *22\r\n   $2014$ 2 4 0 2 0 *1 d *31\r\n");
    }

    #[test]
    fn replies_find_their_requests() {
        check(
            Protocol::Resp,
            Expect::Resp,
            b"   $2014$ 1 5 0 1 1 *1 d *5\r\n+OK\r\n   $2014$ 2 0 0 1 1 *1 d *37\r\n$2\r\nP2\r\n   $2014$ 3 5 0 2 1 *1 d *9\r\n-ERR no\r\n",
            &["1=+OK\\r\\n", "2=$2\\r\\nP2\\r\\n", "3=!-ERR no\\r\\n ours", "0 garbage, 0 mismatches"],
        );
    }

    #[test]
    fn a_farewell_is_decoded_between_replies() {
        check(
            Protocol::Resp,
            Expect::Resp,
            b"   $2014$ 1 5 0 2 1 *1 d *5\r\n+OK\r\n   $2014$ 0 13 0 2 1 *1 d *1\r\n\n   $2014$ 2 5 0 2 1 *1 d *5\r\n+OK\r\n",
            &["1=+OK\\r\\n ours", "farewell", "2=+OK\\r\\n ours", "left 3", "0 garbage, 0 mismatches"],
        );
    }

    #[test]
    fn a_hello_ends_with_its_line() {
        check(
            Protocol::Resp,
            Expect::Resp,
            b"   $2014$ 0 15 0 2 1 *1 d *16\r\n{}\n   $2014$ 1 5 0 2 1 *1 d *5\r\n+OK\r\n",
            &["hello {}\\n", "1=+OK\\r\\n ours", "left 2", "left 3", "0 garbage, 0 mismatches"],
        );
    }

    #[test]
    fn lost_and_unmatched_replies() {
        check(
            Protocol::Resp,
            Expect::Resp,
            b"   $2014$ 9 5 0 1 1 *1 d *5\r\n+OK\r\n   $2014$ 2 5 0 1 1 *1 d *5\r\n+OK\r\n   $2014$ 1 5 0 1 1 *1 d *5\r\n+OK\r\n",
            &["lost 1", "2=+OK\\r\\n", "left 3", "68 garbage, 3 mismatches"],
        );
    }

    #[test]
    fn memcached_replies_end_as_their_requests_say() {
        check(
            Protocol::Memcache,
            Expect::Values,
            b"   $2014$ 1 5 0 1 1 *1 d *5\r\nVALUE k 0 5\r\nSTORE\r\nEND\r\n   $2014$ 7 5 0 1 1 *1 d *8\r\nSTORED\r\n   $2014$ 2 5 0 1 1 *1 d *5\r\nEND\r\n",
            &["1=VALUE k 0 5\\r\\nSTORE\\r\\nEND\\r\\n", "2=END\\r\\n", "left 3", "37 garbage, 1 mismatches"],
        );
    }

    #[test]
    fn a_head_without_a_reply_fails_its_request_alone() {
        check(
            Protocol::Resp,
            Expect::Resp,
            b"   $2014$ 1 5 0 1 1 *1 d *0\r\n   $2014$ 2 5 0 1 1 *1 d *5\r\n+OK\r\n",
            &["lost 1", "2=+OK\\r\\n", "left 3", "29 garbage, 0 mismatches"],
        );
    }

    #[test]
    fn broken_replies_end_the_connection() {
        check(
            Protocol::Resp,
            Expect::Resp,
            b"   $2014$ 1 5 0 1 1 *1 d *5\r\nwhat\r\n",
            &["broken", "left 1", "left 2", "left 3", "0 garbage, 0 mismatches"],
        );
        check(
            Protocol::Resp,
            Expect::Resp,
            b"   $2014$ 1 5 1 1 1 *1 d *5\r\n+OK\r\n",
            &["broken", "left 1", "left 2", "left 3", "0 garbage, 0 mismatches"],
        );
    }
}
