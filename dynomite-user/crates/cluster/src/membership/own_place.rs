//! Finds out whether the cluster has another node at the place of this one.
//!
//! A duplicate must not serve: it gets no writes from the others, and the member at its place gets none from it. It knows that it is the
//! duplicate when most of the members that it has asked last name another node, and that node confirms it. The confirmation rules out a node
//! that has just died, and another address of this node itself.

use dynomite_ring::{Node, NodeState, Token};

use super::{
    Announcement, ClaimRefusal, Membership, Observed, address, is_in_rack_of, is_same_address, place, shares_place,
};

/// The tables of so many members count.
const VOTES_MAX: usize = 5;

#[derive(Default)]
pub(super) struct OwnPlace {
    /// The address of a member, and whether its table has another working node here. The newest first.
    votes: Vec<(String, bool)>,
    /// The newest table has another member here, which may be down.
    has_rival: bool,
    /// The newest table has this node only as one that has left.
    is_taken_for_left: bool,
    /// The last other node that a table had here.
    replaced: Option<Node>,
    refusal: Option<ClaimRefusal>,
    /// `None`: only nodes that join have answered. Their files may name nodes that are no members yet.
    is_listed: Option<bool>,
    is_listed_by_any: bool,
    had_other_range: bool,
    /// The next table counts like the first one.
    looks_again: bool,
    remembered_tokens: Option<Vec<Token>>,
    /// See `Membership::doubt_own_place`.
    pub is_doubted: bool,
    /// See `Membership::trust_own_tokens`.
    has_saved_tokens: bool,
    /// A table has had a member of another rack at this node's address, and none at its place.
    was_in_other_rack: bool,
}

impl OwnPlace {
    /// The members knew this node's address as that of another place. The node keeps its tokens, but its datastore may
    /// be that of the other place.
    pub(crate) fn note_other_member(&mut self, own_tokens: &[Token]) {
        if !std::mem::replace(&mut self.had_other_range, true) {
            self.remembered_tokens = Some(own_tokens.to_vec());
        }
    }
}

impl Membership {
    /// Returns why this node is no member.
    pub fn own_refusal(&self) -> Option<&ClaimRefusal> {
        self.own_place.refusal.as_ref()
    }

    /// Returns the node that had this node's place before.
    pub fn replaced(&self) -> Option<&Node> {
        self.own_place.replaced.as_ref()
    }

    /// Returns true if the table of a member has had this node's place.
    pub fn is_listed(&self) -> bool {
        self.own_place.is_listed.unwrap_or(self.own_place.is_listed_by_any)
    }

    /// Returns true if the first table after the start had this node with other tokens, or as one that has left. Writes for its range
    /// went to other nodes then, and no member has hints for them.
    pub fn had_other_range(&self) -> bool {
        self.own_place.had_other_range
    }

    /// The next table is that of a node that knows the ring. Earlier ones may have come from nodes that have just started as well.
    pub fn look_for_own_range(&mut self) {
        self.own_place.looks_again = true;
    }

    /// This node has saved its tokens as a member, outside a transfer. Only its own move could have changed them, so other tokens
    /// at its address are those of the member that had this address before.
    pub fn trust_own_tokens(&mut self) {
        self.own_place.has_saved_tokens = true;
    }

    /// Returns the tokens that this node had in its rack according to the first table. `None`: it had left.
    pub fn remembered_tokens(&self) -> Option<Vec<Token>> {
        let remembered = self.own_place.remembered_tokens.as_ref()?;
        Some(if self.own_place.has_saved_tokens { &self.topology.own().tokens } else { remembered }.clone())
    }

    /// Returns true if most members name another node for this node's place.
    pub fn is_outvoted(&self) -> bool {
        let votes = &self.own_place.votes;
        votes.iter().filter(|(_, is_against)| *is_against).count() * 2 > votes.len()
    }

    /// Returns true while the members have not given this node its place. Their next tables either do, or show a working rival.
    pub fn is_contested(&self) -> bool {
        self.own_place.has_rival || self.is_outvoted()
    }

    /// Returns true if the members that were asked last have this node at its place, and none of them reaches a rival.
    pub fn is_undisputed(&self) -> bool {
        self.is_listed() && !self.own_place.has_rival && self.own_place.votes.iter().all(|(_, is_against)| !is_against)
    }

    /// Returns true if a member has not noticed this node's return. It ignores stamps up to that of the departure.
    pub fn is_taken_for_left(&self) -> bool {
        self.own_place.is_taken_for_left
    }

    /// `listed`: the entry that `displace_in` has given this node's address.
    pub(super) fn count_vote(
        &mut self,
        table: &[Announcement],
        listed: Option<Announcement>,
        observed: &impl Observed,
    ) {
        let is_here = |announced: &Announcement| shares_place(self.topology.own(), &announced.node);
        let Some(voter) = table.first().filter(|first| first.is_own && !is_here(first)) else { return };
        let rivals =
            || table.iter().chain(&listed).filter(|announced| is_here(announced) && self.is_other(announced, observed));
        let (is_against, has_rival) = (rivals().any(works), rivals().any(|rival| rival.state != NodeState::Left));
        self.own_place.has_rival = has_rival;
        if (std::mem::take(&mut self.own_place.looks_again) || self.own_place.votes.is_empty())
            && !self.had_other_range()
        {
            let own = self.as_advertised();
            let of_own = || table.iter().filter(|announced| is_same_address(&own, &announced.node, observed));
            // An entry without a stamp is only that of a configuration.
            self.own_place.had_other_range = of_own().any(|announced| announced.is_complete && announced.stamp > 0)
                && of_own().all(|announced| announced.state == NodeState::Left || announced.node.tokens != own.tokens);
            let member =
                of_own().find(|announced| announced.state != NodeState::Left && is_in_rack_of(&own, &announced.node));
            self.own_place.remembered_tokens = member.map(|announced| announced.node.tokens.clone());
        }
        let is_listed = table.iter().any(|announced| is_here(announced) && announced.state != NodeState::Left);
        let own = self.as_advertised();
        self.own_place.is_taken_for_left = !is_listed
            && table.iter().any(|one| one.state == NodeState::Left && is_same_address(&own, &one.node, observed));
        let is_in_other_rack = |other: &Announcement| {
            other.is_complete && !is_in_rack_of(&own, &other.node) && is_same_address(&own, &other.node, observed)
        };
        self.own_place.was_in_other_rack |= !is_listed && table.iter().any(is_in_other_rack);
        if is_listed && self.own_place.was_in_other_rack {
            self.own_place.note_other_member(&own.tokens);
        }
        self.own_place.is_listed_by_any |= is_listed;
        if voter.state != NodeState::Joining {
            *self.own_place.is_listed.get_or_insert_default() |= is_listed;
        }
        let (votes, voter) = (&mut self.own_place.votes, address(&voter.node));
        votes.retain(|(known, _)| *known != voter);
        votes.insert(0, (voter, is_against));
        votes.truncate(VOTES_MAX);
        if let Some(rival) = listed.filter(|rival| works(rival) && self.is_outvoted()) {
            self.ask_rival(rival.node);
        }
    }

    fn ask_rival(&mut self, rival: Node) {
        if self.to_ask.iter().all(|node| !shares_place(node, &rival)) {
            self.to_ask.push(rival);
        }
    }

    /// Only this node describes itself. Another node with its token is a mistake that an operator should know of.
    pub(super) fn on_own_place_announced(
        &mut self,
        announced: Announcement,
        observed: &impl Observed,
    ) -> Result<(), ClaimRefusal> {
        if !self.is_other(&announced, observed) {
            return Ok(());
        }
        self.own_place.replaced = Some(announced.node.clone());
        if !works(&announced) {
            return Ok(());
        }
        let (place, own, other) = (place(&announced.node), address(&self.as_advertised()), address(&announced.node));
        if !self.is_outvoted() {
            return Err(ClaimRefusal::Taken { place, holder: own, claimant: other });
        }
        let refusal = ClaimRefusal::Taken { place, holder: other, claimant: own };
        if announced.is_own {
            self.own_place.refusal = Some(refusal.clone());
        } else {
            self.ask_rival(announced.node);
        }
        Err(refusal)
    }

    fn is_other(&self, announced: &Announcement, observed: &impl Observed) -> bool {
        let own = self.as_advertised();
        announced.is_complete
            && observed.is_found(&own.host)
            && observed.is_found(&announced.node.host)
            && !is_same_address(&own, &announced.node, observed)
    }

    pub(super) fn as_advertised(&self) -> Node {
        let (host, port) = self.advertised.clone();
        Node { host, port, ..self.topology.own().clone() }
    }
}

fn works(announced: &Announcement) -> bool {
    !matches!(announced.state, NodeState::Down | NodeState::Left)
}
