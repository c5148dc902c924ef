//! The effects of the coordinator. `connection` performs them; unit tests record them.

use std::time::Duration;

use dynomite_base::{MissedWrite, PeerStat};
use dynomite_protocol::Expect;
use dynomite_protocol::resp::encode::Version;
use dynomite_ring::{NodeState, PeerId};

/// One replica's part in one request: the ticket and the replica's number in the plan, packed into one number.
/// The caller stores it with the frame that it sends, and returns it with the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Leg(pub u64);

/// A connection of a client or of a peer that sends requests: an index chosen by the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClientId(pub u32);

/// Whether a request is for the peer only or for its whole datacenter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ask {
    /// REQ: execute it on the peer's own datastore.
    Execute,
    /// REQ_FORWARD: send it to all racks of the peer's datacenter, and reply with the answer of the peer's rack.
    Forward,
}

/// A frame to send, and what determines the end of its reply.
#[derive(Clone, Copy, Debug)]
pub struct Outgoing<'a> {
    pub leg: Leg,
    pub frame: &'a [u8],
    pub expect: Expect,
    pub is_write: bool,
    /// Other replicas may get the request, too, so the client may have its reply before this target has executed it.
    pub has_copies: bool,
}

/// Why a frame was not accepted. Nothing of it was sent, so another replica may be asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendError {
    Down,
    /// The queue of the connection is full.
    Full,
    /// The node's state does not allow access to the datastore.
    Forbidden,
    /// The datastore refuses MULTI.
    NoTransactions,
}

/// The kinds of requests that a peer understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// All requests of this program. Also assumed for a peer that is not connected, because nothing is sent to it.
    Native,
    /// The requests of C Dynomite: see `protocol::c_peer`.
    CDynomite,
}

pub trait Effects {
    /// Queues a frame for the local datastore. Frames with the same `lane` keep their order.
    fn to_datastore(&mut self, lane: u32, outgoing: Outgoing<'_>) -> Result<(), SendError>;
    /// Queues a frame for a peer. Frames with the same `lane` keep their order.
    fn to_peer(&mut self, peer: PeerId, ask: Ask, lane: u32, outgoing: Outgoing<'_>) -> Result<(), SendError>;
    /// Queues frames of one database and one `Expect` that run no script, for the datastore or a peer. It stops at the first
    /// one that is not accepted.
    fn send_all<'a>(
        &mut self,
        to: PeerId,
        lane: u32,
        frames: &mut impl Iterator<Item = Outgoing<'a>>,
    ) -> Result<(), (Leg, SendError)> {
        frames.try_for_each(|outgoing| self.send_one(to, lane, outgoing))
    }
    fn send_one(&mut self, to: PeerId, lane: u32, outgoing: Outgoing<'_>) -> Result<(), (Leg, SendError)> {
        let sent = if to == PeerId::SELF {
            self.to_datastore(lane, outgoing)
        } else {
            self.to_peer(to, Ask::Execute, lane, outgoing)
        };
        sent.map_err(|error| (outgoing.leg, error))
    }
    /// The client is about to get an error saying that what was sent to a peer on this lane, and is not answered, has failed: nothing of it
    /// may reach the peer behind the error. `on_lost` follows for everything else that was asked on the same link.
    fn withdraw(&mut self, _peer: PeerId, _lane: u32) {}
    /// Queues a frame on the client's private datastore connection, which is dialled if necessary. A new connection uses this
    /// protocol version if the datastore supports it.
    fn to_private(&mut self, client: ClientId, version: Version, outgoing: Outgoing<'_>) -> Result<(), SendError>;
    /// Queues a request on a connection to the local datastore that only serves `hot_cache`, and connects it if necessary. Its replies go
    /// to `Coordinator::on_tracking_reply`. Returns false if there is no connection.
    fn to_tracking(&mut self, _frame: &[u8]) -> bool {
        false
    }
    /// Closes the client's private datastore connection and forgets its state.
    fn drop_private(&mut self, client: ClientId);
    /// Queues a frame on the client's connection to a single replica, which is this node's datastore or that of a peer: for
    /// blocking commands and watched keys in a cluster. It uses RESP2. There is one for each client, so it replaces the one to
    /// another replica, and the state there is lost.
    fn to_replica(&mut self, _client: ClientId, _at: PeerId, _outgoing: Outgoing<'_>) -> Result<(), SendError> {
        Err(SendError::Down)
    }
    /// Closes the client's connection to a single replica.
    fn drop_replica(&mut self, _client: ClientId) {}
    /// Sends one complete reply, the next in the client's order. An empty reply only keeps the order.
    fn to_client(&mut self, client: ClientId, reply: &[u8]);
    /// The same for several replies to a client that is no peer.
    fn all_to_client(&mut self, client: ClientId, replies: &[&[u8]]) {
        replies.iter().for_each(|reply| self.to_client(client, reply));
    }
    /// Sends a message that is not the reply to a request, to a subscribed client.
    fn push(&mut self, client: ClientId, frame: &[u8]) {
        self.to_client(client, frame);
    }
    /// Closes the connection after everything queued was sent.
    fn close(&mut self, client: ClientId);
    /// The client was held. Read from it again.
    fn resume(&mut self, client: ClientId);
    /// Returns true if the peer is connected. For `PeerId::SELF`: the local datastore.
    fn is_up(&self, peer: PeerId) -> bool;
    /// Returns true if a read of the local datastore would wait behind every write that this worker has sent there.
    fn has_one_datastore_connection(&self) -> bool {
        true
    }
    /// Returns true if a link to the peer is open, so that a request makes no new one.
    fn has_link(&self, peer: PeerId) -> bool {
        self.is_up(peer)
    }
    /// Returns true if any worker has a link to the peer, even if the peer is not to be asked now.
    fn reaches(&self, peer: PeerId) -> bool {
        self.is_up(peer)
    }
    /// Returns the state that the peer has announced.
    fn state_of(&self, _peer: PeerId) -> NodeState {
        NodeState::Normal
    }
    /// Returns the dialect of the connection that a frame of this lane would use.
    fn dialect(&self, _peer: PeerId, _lane: u32) -> Dialect {
        Dialect::Native
    }
    /// Counts an event of a peer that its connection cannot see.
    fn count(&mut self, _peer: PeerId, _stat: PeerStat) {}
    /// This replica has confirmed a write so long after its client was answered.
    fn lagged(&mut self, _peer: PeerId, _by: Duration) {}
    /// This replica has not applied a write, or did not confirm it, although others were asked for it too. `frame`: the request, or the
    /// script that replaces it.
    fn missed(&mut self, _peer: PeerId, _why: MissedWrite, _frame: &[u8]) {}
    /// This replica has missed nothing, but may differ in the keys of this write: it had another order, or should not have executed it.
    fn in_doubt(&mut self, _peer: PeerId, _frame: &[u8]) {}
    /// Returns the addresses of the client and of this node as text.
    fn addresses(&self, client: ClientId) -> (String, String);
    /// Returns the wall clock time in microseconds since 1970.
    fn epoch_micros(&self) -> u64;
    /// Returns the number of the trace to which the request that is being handled belongs; 0: it is not traced.
    fn trace(&self) -> u32 {
        0
    }
}
