//! A reply as a frame of bytes, and the errors that Dynomite itself sends.

use super::Protocol;
use super::refusal::Refusal;

/// One complete reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply<'a> {
    pub frame: &'a [u8],
    /// `-…` in RESP; `ERROR`, `CLIENT_ERROR`, `SERVER_ERROR` in memcached.
    pub is_error: bool,
}

/// Result of scanning an inbox for a reply. Scanners are resumable: they look at each byte once.
#[derive(Debug, PartialEq, Eq)]
pub enum Scanned {
    /// The first `len` bytes of the inbox are one reply.
    Reply { len: usize, is_error: bool },
    /// Incomplete. Call again when the inbox holds at least `need` bytes.
    Incomplete { need: usize },
    /// Not a reply. The position of the next one is unknown.
    Broken,
}

/// Errors of Dynomite itself. `text()` follows `-ERR ` or `SERVER_ERROR `. Clients and management tools match on these
/// texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fault {
    /// There is no connection to the datastore, or it was lost, or the datastore did not answer in time. The request
    /// may have been executed. The text is that of C Dynomite.
    DatastoreUnavailable,
    /// No connection to the owner. Nothing was sent.
    PeerNotConnected,
    /// The connection to the owner was lost, or the owner did not answer in time. The request may have been executed.
    /// The text is that of C Dynomite.
    PeerLost,
    /// The node's state (standby, writes only, …) forbids it.
    State,
    AdminMode,
    /// Replicas answered, but not enough of them agreed.
    NoQuorum,
    KeysSpanNodes,
    /// A limit of this node was reached. The request was not executed.
    Busy,
    /// The datastore refuses MULTI, and would execute the commands of a transaction one by one. Nothing was sent.
    NoTransactions,
    /// The datastore said that it does not execute requests now. Its own words are better than ours.
    Refused(Refusal),
}

impl Fault {
    pub fn text(self) -> &'static str {
        match self {
            Fault::DatastoreUnavailable => "Storage: Datastore refused connection",
            Fault::PeerNotConnected => "Peer: Peer Node is not connected",
            Fault::PeerLost => "Peer: Peer Node refused connection",
            Fault::State => "Dynomite: Dynomite's current state does not allow this request",
            Fault::AdminMode => "Dynomite: Invalid request in Dynomite's admin mode",
            Fault::NoQuorum => "Dynomite: Failed to achieve Quorum",
            Fault::KeysSpanNodes => "Dynomite: Keys in the script cannot span multiple nodes",
            Fault::NoTransactions => {
                "Dynomite: The datastore refuses MULTI (its ACL or rename-command), so nothing is executed"
            }
            Fault::Busy => "Dynomite: Too many outstanding requests",
            Fault::Refused(_) => "Storage: Datastore did not execute the request",
        }
    }

    /// Returns the fault if the replica did not execute the request.
    pub fn of_reply(reply: &Reply<'_>) -> Option<Fault> {
        if !reply.is_error {
            return None;
        }
        Refusal::of(reply.frame).map(Fault::Refused).or_else(|| Fault::of_node(reply))
    }

    /// Returns the fault if the reply is an error of another Dynomite node rather than of its datastore: the node could
    /// not reach its datastore or a peer, or is overloaded. Our nodes add details after the text.
    pub fn of_node(reply: &Reply<'_>) -> Option<Fault> {
        const WITHOUT_ANSWER: [Fault; 6] = [
            Fault::DatastoreUnavailable,
            Fault::PeerNotConnected,
            Fault::PeerLost,
            Fault::State,
            Fault::Busy,
            Fault::NoTransactions,
        ];
        if !reply.is_error {
            return None;
        }
        let frame = reply.frame;
        let text = frame.strip_prefix(b"-ERR ").or_else(|| frame.strip_prefix(b"SERVER_ERROR "))?;
        WITHOUT_ANSWER.into_iter().find(|fault| text.starts_with(fault.text().as_bytes()))
    }

    /// Returns true if the request was certainly not executed.
    pub fn is_unsent(self) -> bool {
        !matches!(self, Fault::DatastoreUnavailable | Fault::PeerLost | Fault::NoQuorum)
    }
}

/// The error for a reply that is longer than `reply_bytes_max`. The request was executed.
pub fn reply_too_large(protocol: Protocol) -> Reply<'static> {
    let frame: &[u8] = match protocol {
        Protocol::Resp => b"-ERR Dynomite: The reply is longer than reply_bytes_max\r\n",
        Protocol::Memcache => b"SERVER_ERROR Dynomite: The reply is longer than reply_bytes_max\r\n",
    };
    Reply { frame, is_error: true }
}

/// Appends an error reply in the client's protocol. `text` must not contain a line end.
pub fn write_error(protocol: Protocol, text: &str, out: &mut Vec<u8>) {
    let prefix: &[u8] = match protocol {
        Protocol::Resp => b"-ERR ",
        Protocol::Memcache => b"SERVER_ERROR ",
    };
    out.extend_from_slice(prefix);
    out.extend_from_slice(text.as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// The kind of reply that a request gets, stored with the request on its connection. It determines where the reply ends (RESP
/// replies contain their own length), and which of the datastore's connections is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    Resp,
    /// RESP3 if the datastore supports it. The request goes to a connection that speaks RESP3.
    Resp3,
    /// The same on a connection that speaks RESP2 otherwise, so that requests keep their order.
    Resp3Once,
    /// RESP. The request must not wait behind others, for example behind the script that it ends.
    Urgent,
    /// RESP. The frame holds several requests (MULTI … EXEC). The last reply answers the client.
    Last {
        replies: u32,
        version: Version,
    },
    /// RESP. The reply to EXEC. The frame is a transaction as nodes send it to each other (`resp::transaction`), which a
    /// datastore gets as `Last`.
    Transaction,
    /// RESP. From this reply on the connection speaks another protocol version.
    Hello,
    /// RESP. The reply to a MULTI that only asks whether the datastore allows it.
    Multi,
    /// RESP. The reply is the number that the datastore gave to this connection.
    ConnectionId,
    /// RESP. The reply identifies the process of the datastore.
    RunId,
    /// No reply. The confirmations of a subscription arrive like messages.
    Pushes,
    /// memcached: one line (`STORED`, a number, `VERSION …`, an error).
    Line,
    /// memcached: `VALUE` lines with their data, then `END`; or an error line.
    Values,
    /// memcached: lines up to `END`, or one line that stands alone (`RESET`, `OK`, an error).
    Stats,
    /// memcached meta commands: one line, and data behind `VA <bytes>`.
    Meta,
}

impl Expect {
    /// Returns the version of RESP in which the datastore is to reply.
    pub fn version(self) -> Version {
        match self {
            Expect::Resp3 | Expect::Resp3Once => Version::Resp3,
            Expect::Last { version, .. } => version,
            _ => Version::Resp2,
        }
    }

    pub fn protocol(self) -> Protocol {
        match self {
            Expect::Line | Expect::Values | Expect::Stats | Expect::Meta => Protocol::Memcache,
            _ => Protocol::Resp,
        }
    }
}

/// The protocol version that the client has selected with HELLO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Version {
    #[default]
    Resp2,
    Resp3,
}
