//! Decides which nodes are members of the cluster.
//! Owns: the current topology, what is known of each node, and claims that cannot be followed yet. Pure.
//!
//! A node is known by its place: datacenter, rack and token. Another node at the same place has replaced it, or one of the two
//! is configured wrongly. So a node that works keeps its place: the claim waits until it is gone, and both names are logged.
//!
//! Each node says from time to time what its state is, and stamps this with its own clock. Others pass it on. The highest stamp
//! counts, so old news that is still on its way cannot undo newer ones. The node's own answer counts more than any stamp: see `hearsay`.
//! A node that only others have named is no member yet: see `claims`.

mod addresses;
mod claims;
mod decisions;
mod hearsay;
mod own_place;
mod refusal;
mod removals;
mod unlisted;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use dynomite_ring::{Node, NodeState, PeerId, Release, Token, Topology};

use super::gossip::discovery::RingKnowledge;
use super::gossip::text::GossipEntry;
use claims::Claims;
pub use decisions::OperatorDecision;
use own_place::OwnPlace;
pub use refusal::ClaimRefusal;

/// Where the knowledge of a node came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberOrigin {
    /// `dyn_seeds` in the configuration.
    Configuration,
    /// A list of a seed provider.
    Seeds,
    Gossip,
}

/// The last known condition of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerRecord {
    pub source: MemberOrigin,
    /// The state that the node last reported. Never `Down`: each node finds out by itself which others it reaches.
    pub state: NodeState,
    /// When it said so, in seconds since 1970 by its own clock; 0: never.
    pub stamp: u64,
    pub release: Option<Release>,
}

/// A clock may be ahead by so many seconds. A stamp further in the future would make the state of that moment valid for long.
const SKEW_MAX: u64 = 60;

/// So many nodes that have left are remembered.
const LEFT_MAX: usize = 100;

const CONFIGURED: PeerRecord =
    PeerRecord { source: MemberOrigin::Configuration, state: NodeState::Normal, stamp: 0, release: None };

/// A node as gossip describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    pub node: Node,
    /// False: the port, and all tokens but one, were not sent. `node` has the usual port.
    pub is_complete: bool,
    pub state: NodeState,
    pub stamp: u64,
    /// The node was asked itself.
    pub is_own: bool,
    pub release: Option<Release>,
}

/// This node's own observations of its peers.
pub trait Observed {
    /// Returns true if a link to the peer works.
    fn is_up(&self, peer: &Node) -> bool;
    /// Returns true if the peer works and is no C node, which does not reply to gossip.
    fn can_be_asked(&self, peer: &Node) -> bool;
    /// Returns true if the host has an address. Until then it may be another name of a known one.
    fn is_found(&self, host: &str) -> bool;
    /// Returns true if both names lead to the same host.
    fn is_same_host(&self, one: &str, other: &str) -> bool;
    /// Returns true if the log copies the range of a new node, so that it needs no transfer.
    fn has_log(&self) -> bool {
        false
    }
    /// Returns true if an operator has removed the node, and has not added it again.
    fn is_removed(&self, _peer: &Node) -> bool {
        false
    }
}

pub struct Membership {
    /// The host and port under which others know this node.
    advertised: (String, u16),
    topology: Arc<Topology>,
    /// The nodes of the configuration.
    configured: Arc<Topology>,
    /// Nodes that are not in it are those of the configuration, and have sent no gossip yet.
    records: BTreeMap<PeerId, PeerRecord>,
    /// Nodes that have left, and when they said so. Others may still remember them as members.
    left: Vec<(Node, u64)>,
    /// Those of them that an operator has removed through this node, with the highest stamp that each may have announced.
    removed: Vec<(Node, u64)>,
    /// The last list of seeds, and those of them that could not be followed yet.
    seeds: Vec<Node>,
    waiting: Vec<Node>,
    /// Nodes that are to be asked about what others say of them.
    to_ask: Vec<Node>,
    own_place: OwnPlace,
    claims: Claims,
}

impl Membership {
    /// `topology`: the nodes of the configuration.
    pub fn new(topology: Arc<Topology>, advertised: (String, u16)) -> Membership {
        Membership {
            advertised,
            configured: topology.clone(),
            topology,
            records: BTreeMap::new(),
            left: Vec::new(),
            removed: Vec::new(),
            seeds: Vec::new(),
            waiting: Vec::new(),
            to_ask: Vec::new(),
            own_place: OwnPlace::default(),
            claims: Claims::default(),
        }
    }

    pub fn advertised(&self) -> &(String, u16) {
        &self.advertised
    }

    pub fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    pub fn record(&self, peer: PeerId) -> PeerRecord {
        self.records.get(&peer).copied().unwrap_or(CONFIGURED)
    }

    /// Returns the nodes that are no members and may connect: those of the list of seeds, those of the configuration that have
    /// left, and those that have not confirmed their places. A node that was replaced learns in this way that it must stop.
    pub fn expected(&self) -> Vec<Node> {
        let left = self.left.iter().map(|(node, _)| node);
        let configured = left.filter(|node| self.configured.find(&node.host, node.port).is_some());
        let listed = self.seeds.iter().filter(|node| !shares_place(self.topology.own(), node));
        let mut known: HashSet<(&str, u16)> =
            self.topology.nodes().map(|(_, node)| (node.host.as_str(), node.port)).collect();
        let others = configured.chain(listed).filter(|node| known.insert((node.host.as_str(), node.port)));
        let is_unconfirmed = |node: &Node| self.unconfirmed().any(|claimed| claimed == node);
        others.filter(|node| !is_unconfirmed(node)).chain(self.unconfirmed()).cloned().collect()
    }

    /// Takes a complete list of seeds. New nodes are added, or replace the node that had their token; nodes that are missing in
    /// the list stay. Only entries that are not in the list before count: what was said once must not undo what
    /// became known since.
    pub fn on_seeds(&mut self, seeds: Vec<Node>, now: u64, observed: &impl Observed) -> Vec<ClaimRefusal> {
        let is_new = |node: &Node| !self.seeds.contains(node) || self.waiting.contains(node);
        let claims = seeds.iter().filter(|node| is_new(node)).cloned().collect();
        self.seeds = seeds;
        self.follow_all(claims, now, observed)
    }

    /// Looks again at claims that had to wait. Call this periodically.
    pub fn retry(&mut self, now: u64, observed: &impl Observed) -> Vec<ClaimRefusal> {
        let claims = std::mem::take(&mut self.waiting);
        self.follow_all(claims, now, observed)
    }

    fn follow_all(&mut self, claims: Vec<Node>, now: u64, observed: &impl Observed) -> Vec<ClaimRefusal> {
        self.waiting.clear();
        let mut refusals = Vec::new();
        for node in claims {
            let followed = match self.rival(&node, observed) {
                _ if observed.is_removed(&node) => Ok(ClaimResult::Later),
                Some(refusal) => Err(refusal),
                None if self.announces_itself(&node, observed) => Ok(ClaimResult::Yes),
                None if self.holds_back_seed(&node, now, observed) => Ok(ClaimResult::Later),
                None => {
                    let record = PeerRecord { source: MemberOrigin::Seeds, stamp: now, ..CONFIGURED };
                    self.follow(&node, record, observed)
                }
            };
            match followed {
                Ok(ClaimResult::Yes) => {}
                Ok(ClaimResult::Later) => self.waiting.push(node),
                Err(refusal) => {
                    refusals.push(refusal);
                    self.waiting.push(node);
                }
            }
        }
        refusals.extend(self.review_claims(now, observed));
        refusals
    }

    /// Returns the contradiction if the list has two nodes for the place of this one, unless one of them already has it.
    fn rival(&self, node: &Node, observed: &impl Observed) -> Option<ClaimRefusal> {
        let is_rival = |other: &&Node| {
            shares_place(node, other) && !is_same_address(node, other, observed) && !observed.is_removed(other)
        };
        let rival = self.seeds.iter().find(is_rival)?;
        let holder = self.holder(node).and_then(|holder| self.topology.node(holder));
        if holder.is_some_and(|holder| is_same_address(holder, node, observed)) {
            return None;
        }
        let mut claimants = [address(node), address(rival)];
        claimants.sort();
        Some(ClaimRefusal::Contested { place: place(node), claimants })
    }

    /// Returns what this node says of the members: of itself first.
    pub fn entries(&self, own: GossipEntry, observed: &impl Observed) -> Vec<GossipEntry> {
        let others = self.topology.nodes().skip(1).map(|(id, node)| {
            let PeerRecord { state, stamp, release, .. } = self.record(id);
            let state = match observed.is_up(node) {
                true => state,
                false if stamp == 0 && self.claims.is_provisional(node) => NodeState::Init,
                false => NodeState::Down,
            };
            GossipEntry { stamp, state, release, ..entry(node) }
        });
        let left =
            self.left.iter().map(|(node, stamp)| GossipEntry { stamp: *stamp, state: NodeState::Left, ..entry(node) });
        std::iter::once(own).chain(others).chain(left).chain(self.claims.entries()).collect()
    }

    /// Follows the announcements that `on_table` has let through. `now`: seconds since 1970.
    fn merge(&mut self, mut announcements: Vec<Announcement>, now: u64, observed: &impl Observed) -> Vec<ClaimRefusal> {
        announcements.retain(|announced| !self.is_second_hand(announced, observed));
        let (gone, mut announced): (Vec<_>, Vec<_>) =
            announcements.into_iter().partition(|announced| announced.state == NodeState::Left);
        gone.into_iter().for_each(|announced| self.on_leaving_announced(announced, now, observed));
        announced.retain(|announced| !self.has_left(announced));
        let announced = self.add_unknown(announced, now);
        announced
            .into_iter()
            .filter_map(|announcement| self.on_announcement(announcement, now, observed).err())
            .collect()
    }

    /// Returns true for an old entry of a node that has left, which others may still send.
    fn has_left(&self, announced: &Announcement) -> bool {
        let address = (&announced.node.host, announced.node.port);
        self.left.iter().any(|(node, stamp)| (&node.host, node.port) == address && announced.stamp <= *stamp)
    }

    /// A node leaves when it says so itself. Others are believed only while it cannot be reached, so that none can remove another one
    /// that works.
    fn on_leaving_announced(&mut self, announced: Announcement, now: u64, observed: &impl Observed) {
        let PeerRecord { stamp, .. } = record_of(&announced, now);
        let node = announced.node;
        let known = self.at_address(&node);
        if let Some(id) = known {
            let is_believed = announced.is_own || !observed.is_up(&node);
            if id == PeerId::SELF || !is_believed || stamp <= self.record(id).stamp {
                return;
            }
            if let Ok(next) = self.topology.with_removed(id) {
                self.topology = Arc::new(next);
                self.records.remove(&id);
            }
        }
        self.note_left(node, stamp);
    }

    fn note_left(&mut self, node: Node, stamp: u64) {
        let is_same = |(other, _): &(Node, u64)| (&other.host, other.port) == (&node.host, node.port);
        let before = self.left.iter().position(is_same).map(|at| self.left.remove(at).1);
        self.left.push((node, before.unwrap_or(0).max(stamp)));
        if self.left.len() > LEFT_MAX {
            self.left.remove(0);
        }
    }

    /// Adds all nodes at once that have neither the place nor the address of a member. One by one, this would take long in a large
    /// cluster. Returns the other announcements.
    fn add_unknown(&mut self, announcements: Vec<Announcement>, now: u64) -> Vec<Announcement> {
        let mut addresses = HashSet::from([(self.advertised.0.as_str(), self.advertised.1)]);
        addresses.extend(self.topology.nodes().map(|(_, node)| (node.host.as_str(), node.port)));
        let (mut unknown, mut known): (Vec<_>, Vec<_>) =
            announcements.into_iter().partition(|Announcement { node, .. }| {
                self.holder(node).is_none()
                    && !shares_place(self.topology.own(), node)
                    && !addresses.contains(&(node.host.as_str(), node.port))
            });
        let first = self.topology.ids();
        if unknown.is_empty() {
            return known;
        }
        match self.topology.with_all(unknown.iter().map(|announced| announced.node.clone()).collect()) {
            Ok(next) => {
                for (number, announced) in unknown.into_iter().enumerate() {
                    self.records.insert(PeerId((first + number) as u32), record_of(&announced, now));
                }
                self.topology = Arc::new(next);
            }
            // They contradict each other, so each of them is looked at.
            Err(_) => known.append(&mut unknown),
        }
        known
    }

    fn on_announcement(
        &mut self,
        announced: Announcement,
        now: u64,
        observed: &impl Observed,
    ) -> Result<(), ClaimRefusal> {
        let record = record_of(&announced, now);
        if shares_place(self.topology.own(), &announced.node) {
            return self.on_own_place_announced(announced, observed);
        }
        let (stamp, Announcement { mut node, is_complete, state, is_own, .. }) = (record.stamp, announced);
        let holder = self.holder(&node).and_then(|id| Some((id, self.topology.node(id)?, self.record(id))));
        let Some((id, known, before)) = holder else {
            let moved = self.at_address(&node);
            let known = moved.filter(|id| *id != PeerId::SELF).and_then(|id| self.topology.node(id));
            // A node that has moved to another place is still remembered at the old one by others.
            return match (moved.map(|id| self.record(id).stamp), known) {
                (Some(before), _) if stamp <= before && !is_own => Ok(()),
                // Its former rack would lose a member without a word. So this is followed only after other members.
                (_, Some(known)) if !is_in_rack_of(known, &node) && (is_own || state == NodeState::Down) => {
                    Err(ClaimRefusal::OtherRack { address: address(&node), place: place(&node), known: place(known) })
                }
                _ => self.follow(&node, record, observed).map(drop),
            };
        };
        if !is_complete {
            node.port = known.port;
        }
        let is_news = is_own || stamp > before.stamp;
        if is_same_address(known, &node, observed) {
            if is_news && is_complete && known.tokens != node.tokens {
                return self.follow(&node, record, observed).map(drop);
            }
            if let Some(clients) = node.clients.filter(|clients| is_news && known.clients.as_ref() != Some(clients)) {
                self.topology = Arc::new(self.topology.with_clients_at(id, clients));
            }
            if is_news && state != NodeState::Down {
                self.records.insert(id, PeerRecord { source: before.source, ..record });
            }
            return Ok(());
        }
        // Others may still remember the node that was there before.
        if !is_news || state == NodeState::Down {
            return Ok(());
        }
        self.follow(&node, record, observed).map(drop)
    }

    /// Adds a node, or lets it replace the one at its place. Does nothing if it is known as it is.
    fn follow(
        &mut self,
        node: &Node,
        record: PeerRecord,
        observed: &impl Observed,
    ) -> Result<ClaimResult, ClaimRefusal> {
        // The list of seeds is often the same on every node, with other names than the node has for itself.
        if shares_place(self.topology.own(), node) {
            return Ok(ClaimResult::Yes);
        }
        let holder = self.holder(node);
        let at_address = self.at_address(node);
        if at_address == Some(PeerId::SELF) {
            return Err(ClaimRefusal::Own { address: address(node) });
        }
        let next = match (holder, at_address) {
            (Some(holder), Some(same)) if holder == same => {
                let known = self.topology.node(holder);
                if known.is_some_and(|known| known.tokens == node.tokens) {
                    return Ok(ClaimResult::Yes);
                }
                self.topology.with_tokens(holder, node.tokens.clone())
            }
            (Some(holder), at_address) => {
                let Some(known) = self.topology.node(holder) else { return Ok(ClaimResult::Yes) };
                if is_same_address(known, node, observed) {
                    return Ok(ClaimResult::Yes);
                }
                if observed.is_up(known) && observed.is_found(&node.host) {
                    return Err(ClaimRefusal::Taken {
                        place: place(node),
                        holder: address(known),
                        claimant: address(node),
                    });
                }
                if !observed.is_found(&node.host) {
                    return Ok(ClaimResult::Later);
                }
                match at_address {
                    Some(displaced) => self.with_displaced((holder, displaced), node),
                    None => self.topology.with_replaced(holder, node.clone()),
                }
            }
            // Its links stay.
            (None, Some(moved)) if self.topology.node(moved).is_some_and(|known| is_in_rack_of(known, node)) => {
                self.topology.with_tokens(moved, node.tokens.clone())
            }
            (None, Some(moved)) => self.topology.with_replaced(moved, node.clone()),
            (None, None) => self.topology.with_added(node.clone()),
        };
        let next = next.map_err(|problems| {
            problems.into_iter().next().map_or(ClaimRefusal::Own { address: address(node) }, ClaimRefusal::Invalid)
        })?;
        if let Some(id) = next.find(&node.host, node.port) {
            self.records.insert(id, record);
        }
        // A displaced member keeps its stamp, so that old news do not bring its former address back.
        if let Some((before, id)) = at_address.and_then(|old| {
            let known = self.topology.node(old).filter(|known| !shares_place(known, node))?;
            let id = next.holder(&known.datacenter, &known.rack, *known.tokens.first()?)?;
            Some((self.record(old), id))
        }) {
            self.records.insert(id, before);
        }
        self.records.retain(|id, _| next.node(*id).is_some());
        self.topology = Arc::new(next);
        Ok(ClaimResult::Yes)
    }

    /// Returns the peer that has one of the node's tokens in its rack.
    fn holder(&self, node: &Node) -> Option<PeerId> {
        let holder = |token: &Token| self.topology.holder(&node.datacenter, &node.rack, *token);
        node.tokens.iter().filter_map(holder).find(|id| *id != PeerId::SELF)
    }
}

/// Returns the entry of a node that has sent no gossip.
pub fn entry(node: &Node) -> GossipEntry {
    GossipEntry {
        datacenter: node.datacenter.clone(),
        rack: node.rack.clone(),
        tokens: node.tokens.clone(),
        stamp: 0,
        state: NodeState::Normal,
        host: node.host.clone(),
        port: Some(node.port),
        clients: node.clients.clone(),
        release: None,
        knowledge: RingKnowledge::Known,
    }
}

fn record_of(announced: &Announcement, now: u64) -> PeerRecord {
    PeerRecord {
        source: MemberOrigin::Gossip,
        state: if announced.state == NodeState::Down { NodeState::Normal } else { announced.state },
        stamp: announced.stamp.min(now + SKEW_MAX),
        release: announced.release,
    }
}

enum ClaimResult {
    Yes,
    /// The host's name has no address yet, so it may be another name of the node that is known. Or the node has not confirmed its place.
    Later,
}

/// Returns true if both are in the same rack with a common token.
fn shares_place(one: &Node, other: &Node) -> bool {
    is_in_rack_of(one, other) && one.tokens.iter().any(|token| other.tokens.contains(token))
}

fn is_in_rack_of(one: &Node, other: &Node) -> bool {
    one.datacenter == other.datacenter && one.rack == other.rack
}

fn is_same_address(one: &Node, other: &Node, observed: &impl Observed) -> bool {
    one.port == other.port && (one.host == other.host || observed.is_same_host(&one.host, &other.host))
}

fn address(node: &Node) -> String {
    format!("{}:{}", node.host, node.port)
}

/// For an operator.
fn place(node: &Node) -> String {
    let token = node.tokens.first().map_or(0, |token| token.0);
    format!("token {token} in rack {} of datacenter {}", node.rack, node.datacenter)
}

#[cfg(test)]
mod tests;
