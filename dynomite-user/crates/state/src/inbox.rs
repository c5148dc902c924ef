//! Where the workers leave the gossip that they receive, and find the table with which they reply.
//! Owns: both, between the workers and the control thread. Knows nothing of: what is in them.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use dynomite_base::lock;
use dynomite_protocol::peer::{Message, MessageScan, scan};
use tokio::sync::mpsc;

/// Messages that wait for the control thread. Further ones are dropped, and sent again by others in the next round.
const WAITING_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipKind {
    /// No message: a host has connected that may be a C node.
    Connected,
    TableOfC,
    /// The entry of one of our nodes. `has_news`: it should be asked for its table.
    Introduction {
        has_news: bool,
    },
}

#[derive(Debug)]
pub struct ReceivedGossip {
    pub payload: Vec<u8>,
    pub kind: GossipKind,
    pub sender: Option<IpAddr>,
}

/// Returns true if the bytes are the head of a C node's gossip without its payload. A C node that starts often sends no more than that.
pub fn is_empty_announcement(bytes: &[u8]) -> bool {
    matches!(scan(bytes), MessageScan::Head { header, len } if header.message == Message::Gossip && !header.is_ours() && len == bytes.len())
}

pub struct GossipInbox {
    received: mpsc::Sender<ReceivedGossip>,
    /// Complete messages.
    reply: Mutex<Arc<[u8]>>,
}

impl GossipInbox {
    pub fn new() -> (Arc<GossipInbox>, mpsc::Receiver<ReceivedGossip>) {
        let (received, receiver) = mpsc::channel(WAITING_MAX);
        (Arc::new(GossipInbox { received, reply: Mutex::new(Arc::new([])) }), receiver)
    }

    /// Returns false if it was dropped, because too many wait.
    pub fn put(&self, received: ReceivedGossip) -> bool {
        self.received.try_send(received).is_ok()
    }

    /// Returns the messages with which a worker replies to a node that asks for the table.
    pub fn reply(&self) -> Arc<[u8]> {
        lock(&self.reply).clone()
    }

    pub fn set_reply(&self, reply: Vec<u8>) {
        *lock(&self.reply) = reply.into();
    }
}
