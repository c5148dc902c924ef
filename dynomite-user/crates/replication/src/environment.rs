//! The environment of code that asks other nodes and copies keys between datastores: connections that block, a clock, the state of peers.
//! The daemon has sockets and threads for that; the simulation has its own network and time.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::moment::Moment;
use dynomite_base::stats::Stats;
use dynomite_common::token::Token;
use dynomite_protocol::Protocol;
use dynomite_ring::topology::Node;
use dynomite_ring::{PeerId, Topology};
use dynomite_state::ReplicationState;
use dynomite_state::peer_status::PeerView;

use crate::conversation::Conversation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HealingSettings {
    pub protocol: Protocol,
    /// Datastores have the times of writes, for read repair.
    pub has_times: bool,
    pub keys_per_second: u32,
    /// How much of the datastores' time the regular comparison may take; 0: there is none.
    pub compare_percent: u32,
}

pub trait Environment: Sync {
    fn shared(&self) -> &ReplicationState;
    fn stats(&self) -> &Stats;
    fn settings(&self) -> HealingSettings;
    fn topology(&self) -> Arc<Topology>;
    fn token(&self, key: &[u8]) -> Token;
    fn peer(&self, node: &Node) -> PeerView;
    /// Returns true if the peer takes writes, and is not read yet.
    fn is_resuming(&self, _: &Node) -> bool {
        false
    }
    /// Connects to this node's datastore.
    fn datastore(&self) -> io::Result<Conversation>;
    /// Connects to the peer ports of these nodes, to all at the same time.
    fn nodes(&self, nodes: &[(PeerId, &Node)]) -> Vec<io::Result<Conversation>>;
    fn now(&self) -> Moment;
    /// Milliseconds since 1970.
    fn wall_millis(&self) -> u64;
    fn sleep(&self, time: Duration);
    fn random(&self) -> u64;
}

impl dyn Environment + '_ {
    /// Returns a number from 0 to 1.
    pub fn part(&self) -> f64 {
        self.random() as f64 / u64::MAX as f64
    }

    pub fn node(&self, peer: PeerId, node: &Node) -> io::Result<Conversation> {
        self.nodes(&[(peer, node)]).pop().unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()))
    }
}
