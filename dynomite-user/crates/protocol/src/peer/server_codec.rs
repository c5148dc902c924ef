//! The answering end of a connection between nodes: decodes requests and gossip.
//! Owns: the position in an incomplete request. Knows nothing of: sockets, owners, replies. The `Responder` handles
//! replies; it is a separate value, so a request can be answered while its bytes are still borrowed from here.

use dynomite_base::stats::spans::SpanContext;

use super::decode::{GossipScan, MessageScan, gossip, hello, next_head, scan};
use super::encode::write;
use super::header::{LINK_ID_DIGITS, Message};
use super::matching::RequestId;
use crate::codec::{Decoder, PING};
use crate::reply::write_error;
use crate::request::{Decoded, Limits, Request};
use crate::{Handler, Protocol};

pub struct PeerServerCodec {
    protocol: Protocol,
    decoder: Decoder,
    /// The calls between nodes are in RESP, also in a cluster of memcached.
    call_decoder: Option<Box<Decoder>>,
    /// The sender of the last message is not C Dynomite.
    is_ours: bool,
    /// `DecodedRequest::HelloWanted` was returned.
    has_said_hello: bool,
}

/// The message at the start of an inbox. Advance the inbox by `consumed` and call `decode` again.
#[derive(Debug)]
pub enum DecodedRequest<'a> {
    /// `Execute` or `Forward`. Call `Responder::asked` before the request is passed to the coordinator.
    Request {
        consumed: usize,
        request_id: RequestId,
        message: Message,
        /// Its reply is wanted in RESP3.
        wants_resp3: bool,
        request: Request<'a>,
        /// The sender traces the request.
        trace: Option<SpanContext>,
    },
    /// An invalid request. Answer with `error`, in order.
    Refused { consumed: usize, request_id: RequestId, error: Vec<u8> },
    /// Answer with `error`, in order, then close the connection. The rest of the request is a client's data; a head
    /// found in it would be the client's, too.
    Broken { request_id: RequestId, error: Vec<u8> },
    /// One of our nodes expects the table as a reply, if it is `Gossip`. `is_ours`: the sender is not C Dynomite.
    Gossip { consumed: usize, id: u64, message: Message, is_ours: bool, payload: &'a [u8] },
    /// A client's requests follow, without heads. This codec is not needed any more.
    Delegation { consumed: usize },
    /// The replication stream of two datastores follows. The sender waits for an answer first.
    Replication,
    /// The same for the messages of two writers.
    Log,
    /// This connection replaces those of the same link with a lower number.
    Generation { consumed: usize, link: u64, generation: u64 },
    /// The sender begins a handshake. Send this node's `Hello`; the next call decodes the message itself.
    HelloWanted,
    /// The sender's half of the handshake.
    Hello { consumed: usize, payload: &'a [u8] },
    /// Not a message, or one of an unknown kind. Count it.
    Garbage { consumed: usize },
    /// Incomplete. Call again when the inbox holds at least `need` bytes (more than it holds now).
    Incomplete { need: usize },
    /// The sender encrypts, which is not supported here. Count it and close the connection.
    Encrypted,
}

impl PeerServerCodec {
    pub fn new(protocol: Protocol) -> PeerServerCodec {
        PeerServerCodec {
            protocol,
            decoder: Decoder::new(protocol),
            call_decoder: None,
            is_ours: false,
            has_said_hello: false,
        }
    }

    pub fn is_ours(&self) -> bool {
        self.is_ours
    }

    /// Returns the message that asks one of our nodes to send nothing more on this connection.
    pub fn farewell(&self) -> Vec<u8> {
        let mut message = Vec::new();
        write(Message::Farewell, 0, true, b"\n", &mut message);
        message
    }

    pub fn decode<'a>(&'a mut self, inbox: &'a [u8], limits: &Limits) -> DecodedRequest<'a> {
        let (header, head) = match scan(inbox) {
            MessageScan::Incomplete => return DecodedRequest::Incomplete { need: inbox.len() + 1 },
            MessageScan::Garbage { len } => return DecodedRequest::Garbage { consumed: len },
            MessageScan::Head { header, len } => (header, len),
        };
        self.is_ours = header.is_ours();
        if header.is_encrypted() {
            return DecodedRequest::Encrypted;
        }
        if header.wants_hello() && !std::mem::replace(&mut self.has_said_hello, true) {
            return DecodedRequest::HelloWanted;
        }
        let rest = &inbox[head..];
        if header.message == Message::Hello && header.is_ours() {
            return match hello(rest) {
                GossipScan::Payload { len } => DecodedRequest::Hello { consumed: head + len, payload: &rest[..len] },
                GossipScan::Incomplete { need } => DecodedRequest::Incomplete { need: head + need },
                GossipScan::TooLong => DecodedRequest::Hello { consumed: head, payload: &[] },
            };
        }
        if header.message.is_gossip() {
            let (id, message, is_ours) = (header.id, header.message, header.is_ours());
            return match gossip(&header, rest) {
                GossipScan::Payload { len } => {
                    DecodedRequest::Gossip { consumed: head + len, id, message, is_ours, payload: &rest[..len] }
                }
                GossipScan::Incomplete { need } => DecodedRequest::Incomplete { need: head + need },
                GossipScan::TooLong => DecodedRequest::Garbage { consumed: head },
            };
        }
        if header.message == Message::Replication && header.is_ours() && self.protocol == Protocol::Resp {
            return DecodedRequest::Replication;
        }
        if header.message == Message::Log && header.is_ours() {
            return DecodedRequest::Log;
        }
        if header.message == Message::Delegation && header.is_ours() && self.protocol == Protocol::Resp {
            return DecodedRequest::Delegation { consumed: head };
        }
        if header.message == Message::Generation && header.is_ours() {
            let consumed = head + LINK_ID_DIGITS;
            let Some(digits) = inbox.get(head..consumed) else { return DecodedRequest::Incomplete { need: consumed } };
            if let Ok(link) = u64::from_str_radix(&String::from_utf8_lossy(digits), 16) {
                return DecodedRequest::Generation { consumed, link, generation: header.id };
            }
        }
        if !header.message.is_request() {
            return DecodedRequest::Garbage { consumed: head };
        }
        let request_id = RequestId { id: header.id, same_datacenter: header.same_datacenter };
        // A request without a payload still has a head, and its sender waits for a reply.
        let protocol = self.protocol;
        let refused = |consumed, error| DecodedRequest::Refused { consumed: head + consumed, request_id, error };
        match next_head(rest) {
            Some(true) => return refused(0, empty(protocol)),
            None => return DecodedRequest::Incomplete { need: inbox.len() + 1 },
            Some(false) => {}
        }
        let trace = if header.data.len() > 1 { SpanContext::of_text(header.data) } else { None };
        let is_call = protocol == Protocol::Memcache && header.is_ours() && rest.starts_with(b"*");
        let decoder = match is_call {
            true => self.call_decoder.get_or_insert_with(|| Box::new(Decoder::new(Protocol::Resp))),
            false => &mut self.decoder,
        };
        match decoder.decode(rest, limits) {
            Decoded::Request { consumed, request }
                if is_call && !matches!(request.command.handler, Handler::Peer(_)) && request.frame != PING =>
            {
                refused(consumed, b"ERROR\r\n".to_vec())
            }
            Decoded::Request { consumed, request } => DecodedRequest::Request {
                consumed: head + consumed,
                request_id,
                message: header.message,
                wants_resp3: header.wants_resp3(),
                request,
                trace,
            },
            Decoded::Refused { consumed, error } => refused(consumed, error),
            Decoded::Broken { error } => DecodedRequest::Broken { request_id, error },
            Decoded::Skip { consumed } => refused(consumed, empty(protocol)),
            Decoded::Incomplete { need } => DecodedRequest::Incomplete { need: head + need },
        }
    }
}

fn empty(protocol: Protocol) -> Vec<u8> {
    let mut error = Vec::new();
    write_error(protocol, "empty request", &mut error);
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::Responder;

    /// Decodes `bytes`, once as a whole and once byte by byte, and answers each request with its number.
    fn check(bytes: &[u8], expected: &[&str], replies: &str) {
        for step in [bytes.len(), 1] {
            let mut codec = PeerServerCodec::new(Protocol::Resp);
            let (mut incoming, mut inbox, mut garbage) = (Vec::new(), Vec::new(), 0);
            let mut questions = Vec::new();
            'all: for piece in bytes.chunks(step) {
                inbox.extend_from_slice(piece);
                loop {
                    let (consumed, text) = match codec.decode(&inbox, &Limits::default()) {
                        DecodedRequest::Incomplete { need } => {
                            assert!(need > inbox.len());
                            break;
                        }
                        DecodedRequest::Delegation { .. } | DecodedRequest::Replication | DecodedRequest::Log => {
                            incoming.push("delegation".to_owned());
                            break 'all;
                        }
                        DecodedRequest::Generation { consumed, link, generation } => {
                            (consumed, Some(format!("generation {generation} of {link}")))
                        }
                        DecodedRequest::HelloWanted => (0, Some("hello wanted".to_owned())),
                        DecodedRequest::Hello { consumed, payload } => {
                            (consumed, Some(format!("hello {}", payload.escape_ascii())))
                        }
                        DecodedRequest::Encrypted => {
                            incoming.push("encrypted".to_owned());
                            break;
                        }
                        DecodedRequest::Garbage { consumed } => {
                            garbage += consumed;
                            (consumed, None)
                        }
                        DecodedRequest::Gossip { consumed, payload, .. } => {
                            (consumed, Some(payload.escape_ascii().to_string()))
                        }
                        DecodedRequest::Refused { consumed, request_id, error } => {
                            questions.push(request_id);
                            (consumed, Some(error.escape_ascii().to_string()))
                        }
                        DecodedRequest::Broken { request_id, error } => {
                            questions.push(request_id);
                            incoming.push(format!("broken {}", error.escape_ascii()));
                            break 'all;
                        }
                        DecodedRequest::Request { consumed, request_id, message, wants_resp3, request, .. } => {
                            questions.push(request_id);
                            let key = request.key.unwrap_or_default().escape_ascii();
                            let resp3 = if wants_resp3 { " resp3" } else { "" };
                            (consumed, Some(format!("{message:?} {} {key}{resp3}", request.command.name)))
                        }
                    };
                    incoming.extend(text);
                    inbox.drain(..consumed);
                }
            }
            incoming.push(format!("{garbage} garbage"));
            assert_eq!(incoming, expected, "in steps of {step}");
            let (mut responder, mut out) = (Responder::default(), Vec::new());
            questions.iter().for_each(|request_id| responder.received(*request_id));
            (0..questions.len()).for_each(|n| responder.answer(format!(":{n}\r\n").as_bytes(), &mut out));
            assert_eq!(String::from_utf8(out).unwrap(), replies);
            assert!(responder.is_empty());
        }
    }

    #[test]
    fn requests_and_their_replies() {
        check(
            b"   $2014$ 5 3 0 1 1 *1 d *62\r\n*3\r\n$3\r\nSET\r\n$3\r\nfoo\r\n$3\r\nbar\r\n   $2014$ 9 4 0 1 0 *1 d *0\r\n*2\r\n$3\r\nget\r\n$1\r\nx\r\n",
            &["Execute set foo", "Forward get x", "0 garbage"],
            "   $2014$ 5 5 0 2 1 *1 d *4\r\n:0\r\n   $2014$ 9 5 0 2 0 *1 d *4\r\n:1\r\n",
        );
        check(
            b"   $2014$ 5 3 0 3 1 *1 d *36\r\n*4\r\n$4\r\neval\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\nx\r\n",
            &["Execute eval x resp3", "0 garbage"],
            "   $2014$ 5 5 0 2 1 *1 d *4\r\n:0\r\n",
        );
    }

    #[test]
    fn an_invalid_request_is_answered_too() {
        check(
            b"   $2014$ 9 3 0 1 1 *1 d *16\r\n*1\r\n$6\r\nfrobni\r\n",
            &["-ERR unknown command \\'frobni\\', with args beginning with: \\r\\n", "0 garbage"],
            "   $2014$ 9 5 0 2 1 *1 d *4\r\n:0\r\n",
        );
        check(
            b"   $2014$ 5 3 0 1 1 *1 d *2\r\n*0\r\n",
            &["-ERR empty request\\r\\n", "0 garbage"],
            "   $2014$ 5 5 0 2 1 *1 d *4\r\n:0\r\n",
        );
    }

    #[test]
    fn input_after_a_broken_request_is_ignored() {
        check(
            b"   $2014$ 5 3 0 1 1 *1 d *9\r\n*1\r\n:1\r\n   $2014$ 9 3 0 1 1 *1 d *16\r\n*1\r\n$4\r\nping\r\n",
            &["broken -ERR Protocol error: expected \\'$\\', got \\':\\'\\r\\n", "0 garbage"],
            "   $2014$ 5 5 0 2 1 *1 d *4\r\n:0\r\n",
        );
    }

    #[test]
    fn a_head_without_payload_does_not_swallow_the_next() {
        check(
            b"   $2014$ 5 3 0 1 1 *1 d *0\r\n   $2014$ 9 3 0 1 1 *1 d *14\r\n*1\r\n$4\r\nping\r\n",
            &["-ERR empty request\\r\\n", "Execute ping ", "0 garbage"],
            "   $2014$ 5 5 0 2 1 *1 d *4\r\n:0\r\n   $2014$ 9 5 0 2 1 *1 d *4\r\n:1\r\n",
        );
    }

    #[test]
    fn gossip_and_messages_without_a_meaning() {
        check(
            b"   $2014$ 1 7 0 1 1 *1 a *4\r\nabcd   $2014$ 2 10 0 1 1 *1 d *3\r\nxyz   $2014$ 3 5 0 1 1 *1 d *5\r\n+OK\r\n",
            &["abcd", "67 garbage"],
            "",
        );
    }

    #[test]
    fn a_marked_request_begins_a_handshake() {
        check(
            b"   $2014$ 1 3 0 4 1 *1 d *14\r\n*1\r\n$4\r\nping\r\n   $2014$ 0 15 0 2 1 *1 d *3\r\n{}\n",
            &["hello wanted", "Execute ping ", "hello {}\\n", "0 garbage"],
            "   $2014$ 1 5 0 2 1 *1 d *4\r\n:0\r\n",
        );
    }

    #[test]
    fn only_our_nodes_delegate_clients() {
        check(b"   $2014$ 0 11 0 2 1 *1 d *14\r\n*1\r\n$4\r\nping\r\n", &["delegation", "0 garbage"], "");
        check(b"   $2014$ 0 12 0 2 1 *1 d *1\r\n\n", &["delegation", "0 garbage"], "");
        check(b"   $2014$ 0 11 0 1 1 *1 d *14\r\n*1\r\n$4\r\nping\r\n", &["45 garbage"], "");
    }

    #[test]
    fn encrypted_messages_are_not_for_us() {
        check(b"   $2014$ 1 3 1 1 1 *1 d *4\r\n", &["encrypted", "0 garbage"], "");
    }
}
