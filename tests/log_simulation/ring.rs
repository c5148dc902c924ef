//! The ring, its changes, and the view that each node has of it. Gossip is a delay: a node learns of a change up to 1.5 s late.

use std::sync::Arc;

use dynomite_log::{NodeId, Ring};
use dynomite_ring::{Node as RingNode, PeerId, Token, Topology};

use crate::host::Snapshot;
use crate::world::World;

/// A node that waits for its calls before a move goes on after this time.
const MOVE_TIMEOUT: u64 = 2000;

/// A node's place in the ring.
#[derive(Default)]
pub struct Place {
    pub datacenter: u32,
    pub rack: usize,
    /// Empty: the node is no member.
    pub tokens: Vec<u32>,
    pub view: Option<Arc<Topology>>,
    pub learns_at: Option<u64>,
    /// Its next tokens, and when it takes them at the latest.
    pub moves: Option<(Vec<u32>, u64)>,
    pub leaves: bool,
    /// A node is a member only once.
    pub has_left: bool,
    /// The others have removed the node. It runs on with its tokens, and does not learn of any removal of this kind.
    pub is_removed: bool,
    /// The operator's copy of the host's disk.
    pub snapshot: Option<Snapshot>,
}

/// As in the daemon, the id changes with the first token.
fn id_of(node: &RingNode) -> NodeId {
    NodeId(u64::from(node.port) | u64::from(node.tokens[0].0) << 16)
}

pub fn index_of(id: NodeId) -> usize {
    (id.0 & 0xffff) as usize - 1
}

/// Returns one or two tokens. Few values make it likely that racks share some of them.
pub fn random_tokens(random: &mut fastrand::Rng) -> Vec<u32> {
    let mut tokens: Vec<u32> = (0..random.usize(1..3)).map(|_| random.u32(1..8) << 29).collect();
    tokens.sort_unstable();
    tokens.dedup();
    tokens
}

impl World {
    pub fn members(&self) -> Vec<usize> {
        self.members_seen(false)
    }

    fn members_seen(&self, has_removed: bool) -> Vec<usize> {
        let is_member = |place: &Place| !place.tokens.is_empty() && (has_removed || !place.is_removed);
        (0..self.nodes.len()).filter(|at| is_member(&self.nodes[*at].place)).collect()
    }

    pub fn rack_of(&self, at: usize) -> Vec<usize> {
        self.members().into_iter().filter(|other| self.nodes[*other].place.rack == self.nodes[at].place.rack).collect()
    }

    fn ring_node(&self, at: usize) -> RingNode {
        let place = &self.nodes[at].place;
        RingNode {
            name: format!("n{at}"),
            host: format!("n{at}"),
            port: at as u16 + 1,
            datacenter: format!("d{}", place.datacenter),
            rack: format!("r{:02}", place.rack),
            tokens: place.tokens.iter().copied().map(Token).collect(),
            secured: false,
            clients: None,
        }
    }

    pub fn id(&self, at: usize) -> NodeId {
        id_of(&self.ring_node(at))
    }

    /// Returns the present ring as this node sees it. Its epoch is greater than that of the node's previous view.
    pub fn topology(&self, at: usize) -> Topology {
        let members = self.members_seen(self.nodes[at].place.is_removed);
        let others = members.into_iter().filter(|other| *other != at).map(|other| self.ring_node(other));
        let Some(before) = &self.nodes[at].place.view else {
            return Topology::build(self.ring_node(at), others.collect()).expect("a valid ring");
        };
        let alone = before
            .nodes()
            .skip(1)
            .fold(Topology::clone(before), |ring, (peer, _)| ring.with_removed(peer).expect("a peer"));
        let moved = alone.with_tokens(PeerId::SELF, self.ring_node(at).tokens).expect("no other node has them");
        moved.with_all(others.collect()).expect("a valid ring")
    }

    /// Gives the writer the present ring, and then the worker.
    pub fn learn_ring(&mut self, at: usize) {
        let (topology, node) = (Arc::new(self.topology(at)), &mut self.nodes[at]);
        if let (Some(writer), Some(worker)) = (&mut node.writer, &mut node.worker) {
            writer.set_ring(Ring::new(&topology, true, id_of));
            worker.set_readable(writer.is_readable());
            worker.set_topology(topology.clone());
        }
        (node.place.view, node.place.learns_at, node.has_news) = (Some(topology), None, true);
    }

    /// Returns false if another node of the rack has one of the tokens.
    fn are_free(&self, at: usize, tokens: &[u32]) -> bool {
        let has_one = |other: &usize| self.nodes[*other].place.tokens.iter().any(|token| tokens.contains(token));
        let is_beside = |other: &usize| *other != at && self.nodes[*other].place.rack == self.nodes[at].place.rack;
        !(0..self.nodes.len()).filter(is_beside).any(|other| has_one(&other))
    }

    pub fn set_tokens(&mut self, at: usize, tokens: Vec<u32>) {
        tracing::info!(
            "{} ms: node {at} has the tokens {:?}",
            self.now,
            tokens.iter().map(|one| one >> 29).collect::<Vec<_>>()
        );
        self.nodes[at].place.tokens = tokens;
        self.spread_ring();
    }

    fn spread_ring(&mut self) {
        for other in 0..self.nodes.len() {
            let delay = [20, 1500][self.random.usize(..2)];
            self.nodes[other].place.learns_at.get_or_insert(self.now + self.random.u64(..delay));
        }
    }

    /// Starts a spare node in the rack of this one, if it has any left.
    pub fn join(&mut self, beside: usize, tokens: Vec<u32>) {
        let is_spare = |place: &Place| place.tokens.is_empty() && !place.has_left;
        let in_rack = |at: &usize| self.nodes[*at].place.rack == self.nodes[beside].place.rack;
        let spare = (0..self.nodes.len()).filter(in_rack).find(|at| is_spare(&self.nodes[*at].place));
        if let Some(at) = spare.filter(|at| self.are_free(*at, &tokens)) {
            self.set_tokens(at, tokens);
            self.start(at);
        }
    }

    pub fn begin_to_move(&mut self, at: usize, tokens: Vec<u32>) {
        let node = &mut self.nodes[at];
        if let Some(writer) = node.writer.as_mut().filter(|_| !node.is_stopping && !node.place.leaves) {
            writer.begin_to_close(false);
            (node.place.moves, node.has_news) = (Some((tokens, self.now + MOVE_TIMEOUT)), true);
        }
    }

    /// Takes a node out of the ring for good, unless it is the last one of its rack.
    pub fn remove(&mut self, at: usize) {
        self.nodes[at].place.leaves = false;
        if self.rack_of(at).len() > 1 && self.members().contains(&at) {
            self.kill(at, true);
            self.nodes[at].place.has_left = true;
            self.set_tokens(at, Vec::new());
        }
    }

    /// Takes a node out of the ring of the others, unless it is the last one of its datacenter.
    pub fn remove_running(&mut self, at: usize) {
        let (members, datacenter) = (self.members(), self.nodes[at].place.datacenter);
        if members.contains(&at)
            && members.iter().any(|one| *one != at && self.nodes[*one].place.datacenter == datacenter)
        {
            let place = &mut self.nodes[at].place;
            (place.is_removed, place.leaves) = (true, false);
            self.spread_ring();
        }
    }

    /// The operator adds a removed node again if its rack has no other one, and stops it otherwise.
    pub fn end_removal(&mut self, at: usize) {
        let is_needed = self.rack_of(at).is_empty();
        self.nodes[at].place.is_removed = false;
        if is_needed { self.spread_ring() } else { self.remove(at) }
    }

    /// Does what the daemon does for a node that learns of a change, moves or leaves.
    pub fn follow_ring(&mut self, at: usize) {
        let (now, node) = (self.now, &mut self.nodes[at]);
        let Some(writer) = &mut node.writer else { return };
        writer.set_willing(!node.place.leaves);
        if node.place.leaves && writer.status().is_drained {
            return self.remove(at);
        }
        let is_due = |(_, until): &mut (Vec<u32>, u64)| !node.is_stopping && (writer.may_close() || *until <= now);
        if let Some((tokens, _)) = node.place.moves.take_if(is_due) {
            writer.say_goodbye();
            let output = writer.advance();
            self.perform(at, output);
            self.drop_links(at);
            if self.are_free(at, &tokens) {
                self.set_tokens(at, tokens);
            }
            let id = self.id(at);
            self.nodes[at].writer.iter_mut().for_each(|writer| writer.take_place(Some(id)));
            self.learn_ring(at);
        } else if node.place.learns_at.is_some_and(|due| due <= now) && node.place.moves.is_none() {
            self.learn_ring(at);
        }
    }
}
