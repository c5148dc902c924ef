//! Keeps nodes from serving ranges that are not theirs, or whose keys they lack: after a start, and when ranges grow.

use std::sync::Arc;

use super::Cluster;
use crate::cluster::gossip::discovery::RingKnowledge;
use crate::cluster::membership::Membership;
use crate::control::MissingData;
use crate::control::write_pause::Place;
use crate::daemon::gossip::Gossip;
use crate::healing::absence::others_serve;
use crate::healing::hints::{Missed, UnknownCause};
use crate::moment::epoch_millis;
use crate::ring::Topology;
use crate::stats::Stat;

impl Cluster {
    /// Lets clients in, because the ring is known and in use. `first`: the topology at the start.
    pub(super) fn end_discovery(&self, gossip: &mut Gossip, membership: &Membership, first: &Topology) {
        let (topology, control) = (membership.topology(), &self.control);
        // The seeds did not show that other racks can answer while this node copies what it has missed.
        if self.has_redis && self.was_away && !others_serve(first, |_| true) && others_serve(topology, |_| true) {
            control.lack(MissingData::Writes);
            control.offer_hints();
        }
        if let Some(file) = &self.members_file {
            file.save(topology);
        }
        gossip.knowledge = RingKnowledge::Known;
        gossip.announce_to_all(membership);
        control.change_fence(|fence| fence.unknown_since = None);
    }

    /// Keeps a hint for each peer that is away before it has copied the keys that it has gained: see `gossip::gaining`.
    pub(super) fn hint_gaining(&self, gossip: &mut Gossip, topology: &Topology) {
        let status = |peer| topology.node(peer).and_then(|node| self.peer_registry.find(&node.host, node.port));
        let is_away = |peer| status(peer).is_some_and(|status| !status.has_links() || status.was_lost());
        for node in
            gossip.gaining.take_away(is_away, self.clock.now()).into_iter().filter_map(|peer| topology.node(peer))
        {
            tracing::warn!(
                "{}:{} is away and owns more keys now: it copies them when it is back",
                node.host,
                node.port
            );
            let missed = (Arc::new(Place::of(node)), Missed::Unknown(UnknownCause::MissedWrites));
            self.control.hints().add([missed], epoch_millis());
        }
    }

    /// Copies the keys of a range that this node did not have before its start. Returns false if that must wait for another state.
    pub(super) fn fetch_range(&self, topology: &Topology) -> bool {
        if !self.control.may_heal() {
            // A fill brings them, too.
            return self.stats.get(Stat::filling) > 0;
        }
        if self.can_fetch(topology) {
            tracing::warn!("this node had left, or had other tokens: its keys are copied from other racks");
            self.control.lack(MissingData::Keys);
            self.control.fetch_gained();
        }
        true
    }
}
