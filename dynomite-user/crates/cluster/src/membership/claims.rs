//! Claims: nodes that a member or a seed provider has named, and that own nothing yet. An invented node would get a range that nobody serves.
//!
//! A member that is down must keep its range all the same, also in the ring of a node that starts meanwhile: its neighbour would
//! otherwise acknowledge writes that no other node finds. So a claim becomes a member in one of three ways:
//!
//! 1. The node is asked at the claimed address, and answers with the claimed place.
//! 2. The tables of two nodes have it as a member. One liar is not enough, and a seed provider does not count.
//! 3. It was in the first table after the start, and no node that answers contradicts. The seed may be the only survivor. Nodes that
//!    start together must not contradict each other, so they list such claims with the state INIT.
//!
//! The first list of a seed provider is in the ring from the start, since no node knows more when a whole cluster starts. A node of that
//! list that has never been heard from becomes a claim as soon as a member's table lacks it. For the first minute it is listed with
//! INIT, too, so that nodes with the same provider are not two witnesses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dynomite_ring::{NODES_MAX, Node, NodeState, PeerId, Token};

use super::{
    Announcement, ClaimRefusal, MemberOrigin, Membership, Observed, PeerRecord, SKEW_MAX, address, entry,
    is_in_rack_of, is_same_address, record_of, shares_place,
};
use crate::gossip::text::GossipEntry;

/// Seconds until a node that has not answered is asked again.
const RETRY: u64 = 2;
/// Seconds after which a claim that is not repeated is dropped.
const LIFETIME: u64 = 300;
/// Seconds after which the first list of the seed provider counts like the configuration, if no member has contradicted.
const PROBATION: u64 = 60;
/// So many members are asked for their tables when a node does not answer.
const WITNESSES_ASKED: usize = 3;

/// Address, datacenter, rack and tokens. Claims that differ in one of them do not support each other.
type ClaimKey = (String, String, String, Vec<Token>);

#[derive(Default)]
pub(super) struct Claims {
    open: BTreeMap<ClaimKey, OpenClaim>,
    /// False: there is no gossip by which a node could confirm, so seeds count like the configuration.
    covers_seeds: bool,
    /// Members that only the first list of the seed provider has named.
    provisional: Vec<Node>,
    /// When the first member has answered.
    answered_at: Option<u64>,
    has_first_table: bool,
}

struct OpenClaim {
    announced: Announcement,
    /// The address of the first node that had it as a member. `None`: only the seed provider has named it.
    witness: Option<String>,
    /// For a claim of the first table: whether the last table of the node at an address has it.
    opinions: Option<BTreeMap<String, bool>>,
    named_at: u64,
    ask_at: u64,
    has_failed: bool,
}

impl Membership {
    /// Seeds must confirm their places from now on. `provisional`: the first list of the seed provider.
    pub fn confirm_seeds(&mut self, provisional: Vec<Node>) {
        (self.claims.covers_seeds, self.claims.provisional) = (true, provisional);
    }

    /// Takes the table of the node `from`. An entry with `is_own` is the one in which it has answered for itself.
    pub fn on_table(
        &mut self,
        from: &Node,
        mut table: Vec<Announcement>,
        now: u64,
        observed: &impl Observed,
    ) -> Vec<ClaimRefusal> {
        let (witness, is_first) = (address(from), !self.claims.has_first_table);
        self.claims.has_first_table |= table.len() > 1;
        for announced in table.iter_mut().filter(|announced| announced.is_own) {
            announced.is_own = shares_place(from, &announced.node) || is_same_address(from, &announced.node, observed);
        }
        let listed = self.displace_in(&mut table, observed);
        if listed.is_some() {
            self.own_place.note_other_member(&self.topology.own().tokens);
        }
        self.renew_removals(&table);
        self.note_opinions(&witness, &table);
        self.drop_provisional(&table, now, observed);
        table.retain_mut(|announced| {
            if announced.is_complete && announced.state == NodeState::Init
                || self.divides_only_rack(announced, observed)
                || announced.state != NodeState::Left && observed.is_removed(&announced.node)
            {
                return false;
            }
            if announced.is_own || !self.is_claim(announced, observed) {
                return true;
            }
            let Some(claim) = self.claims.add(announced, now) else { return false };
            if is_first {
                claim.opinions = Some([(witness.clone(), true)].into());
            }
            *claim.witness.get_or_insert_with(|| witness.clone()) != witness
        });
        self.count_vote(&table, listed, observed);
        let mut refusals = self.merge(table, now, observed);
        refusals.extend(self.review_claims(now, observed));
        refusals
    }

    /// Returns at most `limit` nodes to ask now. Their answers go to `on_claim_answered` or `on_claim_failed`.
    pub fn take_to_confirm(&mut self, limit: usize, now: u64) -> Vec<Node> {
        let mut due: Vec<&mut OpenClaim> = self.claims.open.values_mut().filter(|claim| claim.ask_at <= now).collect();
        due.sort_by_key(|claim| (claim.ask_at, claim.announced.state == NodeState::Down));
        let take = |claim: &mut OpenClaim| {
            claim.ask_at = now + RETRY;
            claim.announced.node.clone()
        };
        due.into_iter().take(limit).map(take).collect()
    }

    /// Takes the answer from a claimed address. The table is empty if the node there cannot tell its place, as C Dynomite.
    pub fn on_claim_answered(
        &mut self,
        node: &Node,
        table: Vec<Announcement>,
        now: u64,
        observed: &impl Observed,
    ) -> Vec<ClaimRefusal> {
        let confirms = |own: &Announcement| {
            shares_place(node, &own.node) && own.state != NodeState::Left && !self.divides_only_rack(own, observed)
        };
        if !table.first().is_none_or(confirms) {
            // It is not down, so the first table is not enough.
            self.claims.open.entry(key(node)).and_modify(|claim| claim.opinions = None);
            return self.on_claim_failed(node, now, observed);
        }
        let mut refusals = Vec::new();
        if let Some(claim) = self.claims.open.remove(&key(node)) {
            let own = table.first().unwrap_or(&claim.announced);
            let source = if claim.witness.is_some() { MemberOrigin::Gossip } else { MemberOrigin::Seeds };
            // It keeps the address at which it was reached.
            let confirmed = Node { tokens: own.node.tokens.clone(), ..node.clone() };
            refusals.extend(self.follow(&confirmed, PeerRecord { source, ..record_of(own, now) }, observed).err());
        }
        if !table.is_empty() {
            refusals.extend(self.on_table(node, table, now, observed));
        }
        refusals
    }

    /// The node has not confirmed the claim. Other members may know it.
    pub fn on_claim_failed(&mut self, node: &Node, now: u64, observed: &impl Observed) -> Vec<ClaimRefusal> {
        let Some(claim) = self.claims.open.get_mut(&key(node)) else { return Vec::new() };
        if std::mem::replace(&mut claim.has_failed, true) {
            let named_by = claim.witness.clone().unwrap_or_else(|| "the list of seeds".to_owned());
            return vec![ClaimRefusal::Unconfirmed { address: address(node), named_by }];
        }
        let members = self.topology.nodes().skip(1).map(|(_, member)| member);
        self.to_ask.extend(members.filter(|member| observed.can_be_asked(member)).take(WITNESSES_ASKED).cloned());
        self.review_claims(now, observed)
    }

    /// Returns the state by which workers route. The nodes of a new rack name each other, so one of them can be a member
    /// before any node has heard it. It joins like the others, and must not count toward a quorum.
    pub fn state_of(&self, peer: PeerId) -> NodeState {
        let record = self.record(peer);
        let is_hearsay = record.stamp == 0 && record.source == MemberOrigin::Gossip;
        let Some(node) = self.topology.node(peer).filter(|_| is_hearsay) else { return record.state };
        let rack = self.topology.nodes().filter(|(_, other)| is_in_rack_of(node, other));
        let mut heard = rack.map(|(id, _)| self.record(id)).filter(|other| other.stamp != 0).peekable();
        let is_new_rack = heard.peek().is_some() && heard.all(|other| other.state == NodeState::Joining);
        if is_new_rack { NodeState::Joining } else { record.state }
    }

    /// Returns true while nodes of the first table have not been tried.
    pub fn is_confirming(&self) -> bool {
        self.claims.open.values().any(|claim| claim.opinions.is_some() && !claim.has_failed)
    }

    pub fn unconfirmed(&self) -> impl ExactSizeIterator<Item = &Node> {
        self.claims.open.values().map(|claim| &claim.announced.node)
    }

    /// Returns true if the seed must confirm its place first.
    pub(super) fn holds_back_seed(&mut self, seed: &Node, now: u64, observed: &impl Observed) -> bool {
        let is_held = self.claims.covers_seeds && self.would_add(seed, observed);
        if is_held {
            let (node, state) = (seed.clone(), NodeState::Normal);
            self.claims
                .add(&Announcement { node, is_complete: true, state, stamp: now, is_own: false, release: None }, now);
        }
        is_held
    }

    /// An operator names a node, as a seed provider would. The claim ends unless it is confirmed or repeated.
    pub(super) fn introduce(&mut self, node: Node, now: u64, observed: &impl Observed) {
        const WITNESS: &str = "an operator";
        let is_outdated = |key: &ClaimKey, claim: &OpenClaim| {
            key.0 == address(&node) && key.3 != node.tokens && claim.witness.as_deref() == Some(WITNESS)
        };
        self.claims.open.retain(|key, claim| !is_outdated(key, claim));
        if self.would_add(&node, observed) {
            // The stamp is above that of any member whose place the node takes.
            let (state, stamp) = (NodeState::Normal, now + SKEW_MAX + 1);
            let announced = Announcement { node, is_complete: true, state, stamp, is_own: false, release: None };
            let claim = self.claims.add(&announced, now);
            claim.into_iter().for_each(|claim| _ = claim.witness.get_or_insert_with(|| WITNESS.to_owned()));
        }
    }

    /// Drops claims that are settled or old, and follows those of the first table that no node contradicts.
    pub(super) fn review_claims(&mut self, now: u64, observed: &impl Observed) -> Vec<ClaimRefusal> {
        let mut open = std::mem::take(&mut self.claims.open);
        open.retain(|_, claim| match claim.witness {
            Some(_) => now < claim.named_at + LIFETIME && self.is_claim(&mut claim.announced, observed),
            None => self.waiting.contains(&claim.announced.node) && self.would_add(&claim.announced.node, observed),
        });
        open.retain(|_, claim| !observed.is_removed(&claim.announced.node));
        self.claims.open = open;
        if self.is_confirming() {
            return Vec::new();
        }
        let is_unanimous = |opinions: &BTreeMap<String, bool>| {
            let is_awaited = |node: &Node| observed.can_be_asked(node) && !opinions.contains_key(&address(node));
            opinions.values().all(|has_it| *has_it) && !self.topology.nodes().skip(1).any(|(_, node)| is_awaited(node))
        };
        let accepted = self.claims.open.values().filter(|claim| claim.opinions.as_ref().is_some_and(is_unanimous));
        let accepted: Vec<Announcement> = accepted.map(|claim| claim.announced.clone()).collect();
        accepted.iter().for_each(|announced| drop(self.claims.open.remove(&key(&announced.node))));
        if accepted.is_empty() { Vec::new() } else { self.merge(accepted, now, observed) }
    }

    /// Returns true if following the announcement would add an address to the ring. Completes the port of a C node that replaces another.
    fn is_claim(&self, announced: &mut Announcement, observed: &impl Observed) -> bool {
        if let Some((id, known)) = self.holder(&announced.node).and_then(|id| Some((id, self.topology.node(id)?))) {
            if !announced.is_complete {
                announced.node.port = known.port;
            }
            if announced.stamp <= self.record(id).stamp {
                return false;
            }
        }
        announced.state != NodeState::Left && self.would_add(&announced.node, observed) && !self.has_left(announced)
    }

    fn would_add(&self, node: &Node, observed: &impl Observed) -> bool {
        let holder = self.holder(node).and_then(|id| self.topology.node(id));
        holder.is_none_or(|known| !is_same_address(known, node, observed) && !observed.is_up(known))
            && !shares_place(self.topology.own(), node)
            && self.at_address(node).is_none()
    }

    /// Returns true for a new node that waits for keys which only its neighbours have. The range is theirs until it has them (`replication::range_transfer`).
    fn divides_only_rack(&self, announced: &Announcement, observed: &impl Observed) -> bool {
        let (node, own) = (&announced.node, self.topology.own());
        announced.is_own
            && announced.is_complete
            && announced.state == NodeState::Joining
            && self.topology.has_one_copy()
            && !observed.has_log()
            && is_in_rack_of(own, node)
            && !shares_place(own, node)
            && self.holder(node).is_none()
    }

    fn note_opinions(&mut self, witness: &str, table: &[Announcement]) {
        let mut listed: Option<BTreeSet<ClaimKey>> = None;
        for (claimed, claim) in &mut self.claims.open {
            if let Some(opinions) = &mut claim.opinions {
                let listed = listed.get_or_insert_with(|| table.iter().map(|announced| key(&announced.node)).collect());
                opinions.insert(witness.to_owned(), listed.contains(claimed));
            }
        }
    }

    fn drop_provisional(&mut self, table: &[Announcement], now: u64, observed: &impl Observed) {
        // A C node may send a part of its table.
        if !table.first().is_some_and(|first| first.is_complete) {
            return;
        }
        if now > *self.claims.answered_at.get_or_insert(now) + PROBATION {
            self.claims.provisional.clear();
        }
        for node in std::mem::take(&mut self.claims.provisional) {
            let id = self.topology.find(&node.host, node.port);
            let Some(id) = id.filter(|id| self.record(*id).stamp == 0 && !observed.is_up(&node)) else { continue };
            if table.iter().any(|announced| {
                shares_place(&node, &announced.node) || is_same_address(&node, &announced.node, observed)
            }) {
                self.claims.provisional.push(node);
            } else if let Ok(next) = self.topology.with_removed(id) {
                self.topology = Arc::new(next);
                self.records.remove(&id);
                self.waiting.push(node);
            }
        }
    }
}

impl Claims {
    pub(super) fn is_provisional(&self, node: &Node) -> bool {
        self.provisional.contains(node)
    }

    /// Returns the entries for the claims of the first table.
    pub(super) fn entries(&self) -> impl Iterator<Item = GossipEntry> {
        let first = self.open.values().filter(|claim| claim.opinions.is_some());
        first.map(|claim| GossipEntry { state: NodeState::Init, ..entry(&claim.announced.node) })
    }

    /// Adds or renews a claim. `None`: there are too many.
    fn add(&mut self, announced: &Announcement, now: u64) -> Option<&mut OpenClaim> {
        let key = key(&announced.node);
        if self.open.len() >= NODES_MAX && !self.open.contains_key(&key) {
            return None;
        }
        let new = || OpenClaim {
            announced: announced.clone(),
            witness: None,
            opinions: None,
            named_at: now,
            ask_at: 0,
            has_failed: false,
        };
        let claim = self.open.entry(key).or_insert_with(new);
        claim.named_at = now;
        Some(claim)
    }
}

fn key(node: &Node) -> ClaimKey {
    (address(node), node.datacenter.clone(), node.rack.clone(), node.tokens.clone())
}
