//! The exchanges by which a node that has started learns the ring. `cluster::gossip::discovery` decides when it has.

use dynomite_base::Stat;
use dynomite_cluster::gossip::reports::unreached_text;
use dynomite_cluster::{Membership, Observed as _, RingKnowledge};
use dynomite_replication::ClusterEnvironment as _;
use dynomite_ring::{NodeState, PeerId};
use dynomite_state::fence::WAIT_MAX;

use super::{Gossip, GossipTarget};

impl Gossip {
    /// Returns true if this node has just learned the ring.
    pub fn has_discovered(&self, membership: &Membership) -> bool {
        let (cluster, topology) = (&self.cluster, membership.topology());
        let has_tried = cluster.stats.get(Stat::gossip_exchanges) > 0 && self.exchanges.is_empty();
        // An operator may have decided it. C nodes send no table on request.
        self.knowledge != RingKnowledge::Known
            && (cluster.control.fence.knows_ring()
                || cluster.has_c_member(topology)
                || self.has_checked(membership)
                    && self.discovery.knows_ring(topology, self.clock.now().since(self.started), has_tried)
                    && self.awaited_members(membership).is_empty())
    }

    /// Returns true if this node has just learned the members, and must wait for the end of a transfer.
    pub fn has_found_switch(&self, membership: &Membership) -> bool {
        self.knowledge == RingKnowledge::Starting && self.discovery.has_seen_switch && self.has_checked(membership)
    }

    /// Returns true unless nodes are still being asked about what the first tables say of them, or have answered and have no link yet.
    fn has_checked(&self, membership: &Membership) -> bool {
        let will_answer = |(host, port): &(String, u16)| {
            self.cluster.peer_registry.find(host, *port).is_some_and(|peer| peer.is_ours())
        };
        let answered = self.discovery.answered.iter().filter(|peer| **peer != PeerId::SELF);
        let has_links =
            answered.filter_map(|peer| membership.topology().node(*peer)).all(|node| self.cluster.is_up(node));
        // A duplicate must not enter the log. The wait is limited, because the rival may be this node at another address.
        let has_answers = !membership.is_contested() && !self.asked.iter().any(will_answer);
        !membership.is_confirming() && (self.is_late() || has_links && has_answers)
    }

    /// The node at this address has taken part in an exchange. `knowledge`: `None` if it has sent no table.
    pub(super) fn note_answer(
        &mut self,
        (host, port): &(String, u16),
        knowledge: Option<RingKnowledge>,
        membership: &mut Membership,
    ) {
        match knowledge {
            Some(RingKnowledge::Starting) => {}
            Some(_) => membership.look_for_own_range(),
            // Its gossip is disabled, so it knows only its configuration.
            None if self.cluster.peer_registry.find(host, *port).is_some_and(|peer| peer.is_ours()) => {
                self.discovery.on_table(membership.topology().find(host, *port), RingKnowledge::Starting);
                self.first_table_at.get_or_insert(self.clock.now());
            }
            None => {}
        }
    }

    /// In a large cluster some exchange is always under way.
    fn is_late(&self) -> bool {
        self.first_table_at.is_some_and(|at| self.clock.now().since(at) > WAIT_MAX / 2)
    }

    /// Returns true while a new link may be all that clients wait for.
    pub fn awaits_links(&self) -> bool {
        self.knowledge != RingKnowledge::Known && self.first_table_at.is_some() && !self.is_late()
    }

    /// Asks again while the ring is not known, or the members have not given this node its place. Call this every second.
    pub fn discover(&mut self, membership: &Membership) {
        let is_overlooked = membership.is_taken_for_left()
            && self.cluster.control.node.state() != NodeState::Left
            && !self.cluster.control.fence.is_on();
        if self.knowledge != RingKnowledge::Known || membership.is_contested() || is_overlooked {
            self.rounds.has_news(self.clock.now());
        }
        if self.knowledge == RingKnowledge::Known {
            return;
        }
        let awaited = self.awaited_members(membership);
        if !awaited.is_empty() {
            self.renew_reports(membership);
            if self.is_late() && self.logged_awaited != awaited {
                tracing::warn!("this node does not take its range yet: {}", unreached_text(&awaited));
                self.logged_awaited = awaited;
            }
        } else if self.logged_awaited.is_empty()
            && self.clock.now().since(self.started) > WAIT_MAX
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(
                "no node that knows the ring has answered: requests for keys are refused until one does; `dynomite admin state normal` serves them with the members known so far"
            );
        }
    }

    /// Asks the peers whose links work again. They may have been restarted, and not know this node.
    pub fn ask_returned(&mut self, membership: &Membership) {
        for (_, node) in membership.topology().nodes().skip(1) {
            let peer = self.cluster.peer_registry.find(&node.host, node.port);
            if peer.is_some_and(|peer| peer.take_return() && peer.is_ours()) && self.cluster.inbox.is_some() {
                self.ask(GossipTarget::Member(node.clone()), true, membership);
            }
        }
    }
}
