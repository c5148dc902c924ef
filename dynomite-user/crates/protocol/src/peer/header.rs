//! The head of a message between nodes: its fields and the kinds of messages.
//!
//! `   $2014$ <id> <message> <flags> <version> <same datacenter> *<data length> <data> *<payload length>\r\n`, then the
//! payload: a request or a reply in the datastore's protocol, or gossip.

/// The magic number at the start of a head. Nodes write three blanks before it but do not require them.
pub const MAGIC: &[u8; 6] = b"$2014$";
/// The bytes that nodes write before the id.
pub(crate) const HEAD_START: &[u8; 10] = b"   $2014$ ";
/// The version of RESP in which our nodes want the reply. C nodes write 1 and ignore this field, so it also identifies
/// the sender.
pub const VERSION: u64 = 2;
/// In a request: the client speaks RESP3, and the reply is that of a script, which chooses its types itself.
pub(crate) const VERSION_RESP3: u64 = 3;
/// In the first message of a connection: the sender wants a `Message::Hello`. Nodes that do not know that ignore it.
pub const VERSION_HELLO: u64 = 4;
/// More than the tokens and places of the largest `Message::Hello`.
pub const HELLO_BYTES_MAX: usize = 128 << 10;
/// Six numbers of up to twenty digits, blanks, and the longest data. Anything longer is not a head.
pub const HEAD_BYTES_MAX: usize = 1024;
/// The session key encrypted with a 4096-bit RSA key. C nodes send 128 bytes.
pub(crate) const DATA_BYTES_MAX: usize = 512;
/// Twice as much as C nodes accept in one message.
pub(crate) const GOSSIP_BYTES_MAX: usize = 32 << 10;
/// The length of the payload of `Message::Generation`.
pub(crate) const LINK_ID_DIGITS: usize = 16;

/// Returns the bytes between the id and the payload length of a head without flags whose other fields have one character each.
#[inline(always)]
pub(crate) fn short_fields([message, version, same_datacenter, data]: [u8; 4]) -> [u8; 15] {
    [b' ', message, b' ', b'0', b' ', version, b' ', same_datacenter, b' ', b'*', b'1', b' ', data, b' ', b'*']
}

/// The kind of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// REQ: execute the request on your own datastore and reply.
    Execute,
    /// REQ_FORWARD: send the request to all racks of your datacenter and reply with the answer of your own rack.
    Forward,
    /// RES.
    Reply,
    /// GOSSIP_SYN: a table of members. C nodes do not reply.
    Gossip,
    /// GOSSIP_SYN_REPLY: the table of one of our nodes. The id is the number of messages that follow.
    GossipReply,
    /// GOSSIP_ACK: the sender's own entry. The id is 1 if the receiver should ask for the sender's table.
    Introduction,
    /// Only between our nodes. From now on the connection serves one client of the sender: the payload and everything behind it
    /// are requests without heads, and so are the replies.
    Delegation,
    /// Only between our nodes. The datastore behind the sender wants to be a replica of the one behind the receiver, and speaks on this
    /// connection from now on.
    Replication,
    /// Only between our nodes. The answering end asks the other one to send no more requests on this connection, to wait for the answers
    /// and to close it: the process is about to end.
    Farewell,
    /// Only between our nodes, and not answered. The id is the number of this connection, the payload the id of its link in hexadecimal: see
    /// `state::generations`.
    Generation,
    /// Only between nodes that know `VERSION_HELLO`. The payload is one line: see `state::identity`.
    Hello,
    /// Only between nodes with `replication: log`. The connection belongs to their writers from now on.
    Log,
    /// An unknown kind. It is not answered, and everything up to the next head is skipped. In a reply, 0 means `Reply`.
    Other(u64),
}

impl Message {
    pub fn of_number(number: u64) -> Message {
        match number {
            3 => Message::Execute,
            4 => Message::Forward,
            5 => Message::Reply,
            7 => Message::Gossip,
            8 => Message::GossipReply,
            9 => Message::Introduction,
            11 => Message::Delegation,
            12 => Message::Replication,
            13 => Message::Farewell,
            14 => Message::Generation,
            15 => Message::Hello,
            16 => Message::Log,
            other => Message::Other(other),
        }
    }

    pub fn number(self) -> u64 {
        match self {
            Message::Execute => 3,
            Message::Forward => 4,
            Message::Reply => 5,
            Message::Gossip => 7,
            Message::GossipReply => 8,
            Message::Introduction => 9,
            Message::Delegation => 11,
            Message::Replication => 12,
            Message::Farewell => 13,
            Message::Generation => 14,
            Message::Hello => 15,
            Message::Log => 16,
            Message::Other(number) => number,
        }
    }

    /// Returns true for requests. Their payload ends where the datastore's protocol says.
    pub fn is_request(self) -> bool {
        matches!(self, Message::Execute | Message::Forward)
    }

    pub fn is_gossip(self) -> bool {
        matches!(self, Message::Gossip | Message::GossipReply | Message::Introduction)
    }

    /// Returns true for kinds that are accepted as a reply.
    pub fn is_reply(self) -> bool {
        matches!(self, Message::Reply | Message::Other(0))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header<'a> {
    pub id: u64,
    pub message: Message,
    /// Four bits.
    pub flags: u8,
    pub version: u64,
    /// The sender believes that both ends are in the same datacenter. A reply must repeat the value of its request: C
    /// nodes compare it with their own.
    pub same_datacenter: bool,
    /// One letter, the session key of an encrypted connection, or, between our nodes, the trace of a request (`stats::spans`).
    pub data: &'a [u8],
    /// Reliable for gossip and encrypted payloads only. C nodes that relay a message also count the old head, so for
    /// others the payload itself determines its end.
    pub payload_len: u64,
}

impl Header<'_> {
    /// Returns true if the sender is one of our nodes, not C Dynomite.
    pub fn is_ours(&self) -> bool {
        self.version >= VERSION
    }

    /// Returns true if the reply to this request is wanted in RESP3.
    pub fn wants_resp3(&self) -> bool {
        self.version == VERSION_RESP3
    }

    pub(crate) fn wants_hello(&self) -> bool {
        self.version == VERSION_HELLO
    }

    /// Returns true if the payload is encrypted. Any other combination of flags means that it is not.
    pub fn is_encrypted(&self) -> bool {
        self.flags == 1
    }
}
