//! The environment of code that asks other nodes and copies keys between datastores: connections that block, a clock, the state of peers.
//! The daemon has sockets and threads for that; the simulation has its own network and time.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::{HostPort, Moment, Stats};
use dynomite_cluster::{MemberReports, OperatorDecision};
use dynomite_protocol::{Key, Protocol};
use dynomite_ring::{Node, NodeState, PeerId, Token, Topology};
use dynomite_state::{PeerStatus, PeerView, ReplicationState, Verifier};

use crate::conversation::Conversation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HealingSettings {
    pub protocol: Protocol,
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
    fn status(&self, node: &Node) -> Option<Arc<PeerStatus>>;
    fn peer(&self, node: &Node) -> PeerView {
        self.status(node).map_or_else(PeerView::default, |peer| peer.view())
    }
    /// Returns true if the peer takes writes, and is not read yet.
    fn is_resuming(&self, node: &Node) -> bool {
        self.status(node).is_some_and(|peer| peer.is_up() && peer.is_ours() && peer.state() == NodeState::Resuming)
    }
    /// Connects to this node's datastore.
    fn datastore(&self) -> io::Result<Conversation>;
    /// Connects to the peer ports of these nodes, to all at the same time.
    fn nodes(&self, nodes: &[(PeerId, &Node)]) -> Vec<io::Result<Conversation>>;
    /// While the node has the log, only its writer may change the datastore. This lets it copy keys from `source`, or to
    /// all replicas if that is this node. Returns false if a member does not have the log, so that the copy might never be made.
    fn copy_by_log(&self, _source: &Node, _keys: &[&Key]) -> bool {
        false
    }
    /// The same for all keys. Returns false if no complete replica is reachable.
    fn rebuild_by_log(&self) -> bool {
        false
    }
    /// Moves keys of other nodes from this datastore to their owners, unless those have them. Returns the names that stay.
    fn move_by_log<'a>(&self, _own: &mut Conversation, _names: &[&'a [u8]]) -> io::Result<Vec<&'a [u8]>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Returns true while a C node may not have connected since this node's start. It drops its writes for this node until then.
    fn awaits_c_nodes(&self) -> bool {
        false
    }
    fn now(&self) -> Moment;
    fn elapsed(&self, since: Moment) -> Duration {
        self.now().since(since)
    }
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

/// The options that decide how a node joins, moves and leaves.
#[derive(Clone, Debug, Default)]
pub struct MemberSettings {
    pub lacks_gossip: bool,
    /// The datastore is a Redis, so its keys can be compared and copied.
    pub has_redis: bool,
    pub is_embedded: bool,
    /// The address at which other nodes reach this one.
    pub advertised: HostPort,
    /// Links within the rack are encrypted.
    pub secures_own_rack: bool,
    pub warm_time: Duration,
    /// The configuration lets the node change to the log.
    pub may_have_log: bool,
}

/// The results of gossip about this node.
#[derive(Clone, Debug, Default)]
pub struct OwnMembership {
    /// This node has asked for the members, and none of them has its place.
    pub has_place: bool,
    /// Gossip may still show that another node has this node's place.
    pub may_be_duplicate: bool,
    /// The table of a member has had this node's place.
    pub is_listed: bool,
    /// The members of the only rack remembered at the start that this node had left.
    pub had_left: bool,
    /// The node that had this node's place before.
    pub replaced: Option<Node>,
}

/// The further environment of a node that changes the members: gossip, threads, and connections to hosts that are no members.
pub trait ClusterEnvironment: Environment + Send {
    fn member_settings(&self) -> &MemberSettings;
    fn own_membership(&self) -> OwnMembership;
    /// Lets a decision take effect. The other nodes learn of it by gossip.
    fn decide(&self, decision: OperatorDecision);
    /// Announces this node to all members, which answer with their tables.
    fn announce(&self);
    /// Returns what the last table of each member has said.
    fn reports(&self) -> &Mutex<MemberReports>;
    /// Ends the state JOINING of a node that has started and needs no keys.
    fn skip_fill(&self);
    /// Stops this node, because it cannot be a member.
    fn refuse(&self);
    fn verifier(&self) -> &Verifier;
    /// Connects to this node's datastore. Writes on the connection do not invalidate hot keys.
    fn untracked_datastore(&self) -> io::Result<Conversation>;
    /// Connects to the peer port of a node, which need not be a member. `is_near` is true within this datacenter.
    fn call(&self, node: &Node, is_near: bool) -> io::Result<Conversation>;
    fn spawn(&self, name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<()>;

    fn has_c_member(&self, topology: &Topology) -> bool {
        topology.nodes().skip(1).filter_map(|(_, node)| self.status(node)).any(|peer| peer.is_c())
    }

    /// Returns true if another rack has the keys that this node may lack. C nodes do not take part in copying them.
    fn can_fetch(&self, topology: &Topology) -> bool {
        let can_copy = self.member_settings().has_redis || self.shared().mode.has_log();
        can_copy && !self.member_settings().lacks_gossip && !topology.has_one_copy() && !self.has_c_member(topology)
    }

    /// Returns true if one rack has all data, and the nodes of all others are JOINING.
    fn gets_first_replicas(&self, topology: &Topology) -> bool {
        let state = |peer| match peer {
            PeerId::SELF => Some(self.shared().node.state()),
            _ => Some(self.status(topology.node(peer)?)?.state()),
        };
        !topology.has_one_copy() && topology.has_one_copy_without(|peer| state(peer) == Some(NodeState::Joining))
    }

    /// Returns true if keys move between the nodes of the only rack: see `range_transfer`.
    fn can_transfer(&self, topology: &Topology) -> bool {
        let MemberSettings { has_redis, lacks_gossip, .. } = *self.member_settings();
        has_redis && !lacks_gossip && topology.has_one_copy() && !self.has_c_member(topology)
    }
}
