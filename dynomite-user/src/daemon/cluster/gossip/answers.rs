//! Takes the results of the exchanges that this node has begun, and gives `Membership` the tables that it may believe.

use dynomite_base::{Stat, lock};
use dynomite_cluster::{Announcement, ClaimRefusal, GossipEntry, Membership, RingKnowledge};
use dynomite_replication::ClusterEnvironment as _;
use dynomite_ring::Node;

use super::{Exchanged, Gossip, GossipTarget, MemberTable, is_at};
use crate::daemon::cluster::epoch_seconds;
use crate::daemon::members;

impl Gossip {
    pub fn on_exchanged(&mut self, exchanged: Exchanged, membership: &mut Membership) -> Option<Vec<ClaimRefusal>> {
        let Exchanged { address, contact, answer, was_removed } = exchanged;
        self.asked.remove(&address);
        let overtaking = self.overtaking.remove(&address);
        self.introduced -= usize::from(matches!(contact, GossipTarget::Introduced(..)));
        self.claimed -= usize::from(matches!(contact, GossipTarget::Claimed(_)));
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                tracing::debug!("gossip with {}:{}: {error}", address.0, address.1);
                self.cluster.stats.bump(Stat::gossip_failures);
                lock(self.cluster.reports()).forget(&address);
                let GossipTarget::Claimed(node) = contact else { return None };
                return Some(membership.on_claim_failed(&node, epoch_seconds(), &*self.cluster));
            }
        };
        // A node that is still starting may not reply at all. It would not introduce itself again before its next round.
        let is_early = answer.iter().flatten().next().is_none_or(|own| own.knowledge == RingKnowledge::Starting);
        if let Some(contact) = overtaking.filter(|_| is_early) {
            self.ask(contact, false, membership);
        }
        if self.stays_removed(&contact, &answer, was_removed) {
            return None;
        }
        match answer.as_deref() {
            Some(table) if self.holds_back(table, membership) => return None,
            Some(table) if !matches!(contact, GossipTarget::Introduced(..)) => {
                self.note_table(&address, table, membership);
            }
            _ => {}
        }
        let sender = answer.as_ref().and_then(|table| table.first()).cloned();
        // In the only rack, old tokens from its file would give it a range without the keys. It calls again when it knows its place.
        if sender.as_ref().is_some_and(|sender| sender.knowledge == RingKnowledge::Starting)
            && self.knowledge == RingKnowledge::Known
            && self.cluster.can_transfer(membership.topology())
        {
            let GossipTarget::Claimed(node) = contact else { return None };
            return Some(membership.on_claim_failed(&node, epoch_seconds(), &*self.cluster));
        }
        if self.knowledge == RingKnowledge::Starting {
            self.note_answer(&address, sender.as_ref().map(|sender| sender.knowledge), membership);
        }
        let refusals = self.on_answer(&address, contact, answer, membership);
        if let Some(sender) = sender.filter(|_| refusals.is_some()) {
            let holder = |token| membership.topology().holder(&sender.datacenter, &sender.rack, token);
            self.discovery.on_table(sender.tokens.first().copied().and_then(holder), sender.knowledge);
            self.first_table_at.get_or_insert(self.clock.now());
        }
        refusals
    }

    /// `None`: no table was believed.
    fn on_answer(
        &mut self,
        address: &(String, u16),
        contact: GossipTarget,
        answer: MemberTable,
        membership: &mut Membership,
    ) -> Option<Vec<ClaimRefusal>> {
        match (contact, answer) {
            (GossipTarget::Claimed(node), answer) => {
                let table = self.announcements(answer.unwrap_or_default(), true);
                Some(membership.on_claim_answered(&node, table, epoch_seconds(), &*self.cluster))
            }
            (GossipTarget::Member(node), answer) => {
                self.rounds.answered();
                if let (Some(table), Some(peer)) = (&answer, membership.topology().find(&address.0, address.1)) {
                    self.gaining.on_table(peer, table, membership.topology());
                }
                self.has_table |= answer.is_some();
                answer.map(|entries| self.believe(&node, entries, true, membership))
            }
            (GossipTarget::Introduced(introduced, sender), answer) => {
                let is_same = |entry: &GossipEntry| {
                    let place =
                        |entry: &GossipEntry| (entry.datacenter.clone(), entry.rack.clone(), entry.tokens.clone());
                    place(entry) == place(&introduced)
                        && (&entry.host, entry.port) == (&introduced.host, introduced.port)
                };
                let proven = match answer {
                    Some(entries) => Some(entries).filter(|entries| entries.first().is_some_and(is_same)),
                    // A C node says nothing, but its address was reached, and it spoke from there.
                    None if introduced.port.is_none() && is_at(&introduced, sender) => Some(vec![introduced.clone()]),
                    None => None,
                };
                match proven {
                    Some(entries) => {
                        let node = members::announcement(&self.cluster.config, introduced).node;
                        Some(self.believe(&node, entries, true, membership))
                    }
                    None => {
                        self.cluster.stats.bump(Stat::gossip_refused);
                        None
                    }
                }
            }
        }
    }

    pub(super) fn believe(
        &self,
        from: &Node,
        entries: Vec<GossipEntry>,
        speaks: bool,
        membership: &mut Membership,
    ) -> Vec<ClaimRefusal> {
        membership.on_table(from, self.announcements(entries, speaks), epoch_seconds(), &*self.cluster)
    }

    /// `speaks`: the first entry is that of the node that was asked.
    fn announcements(&self, entries: Vec<GossipEntry>, speaks: bool) -> Vec<Announcement> {
        let announce = |(number, entry)| Announcement {
            is_own: speaks && number == 0,
            ..members::announcement(&self.cluster.config, entry)
        };
        entries.into_iter().enumerate().map(announce).collect()
    }
}
