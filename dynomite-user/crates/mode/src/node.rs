//! The rest of the node, as the log's writer sees it.

use std::sync::Arc;

use dynomite_base::lock;
use dynomite_base::log::shown;
use dynomite_log::{NodeId, Remainder, Ring, Status, Version};
use dynomite_protocol::peer::{Message, encode};
use dynomite_ring::topology::Datacenter;
use dynomite_ring::{Node, NodeState, PeerId, Topology};
use dynomite_state::identity::address_of;
use dynomite_state::{DatastoreFault, MissingData, Phase};

use crate::environment::ModeEnvironment;
use crate::plain::ToPlain;
use crate::switch::enters_with_data;
use crate::view::{LogView, id_of};

/// After a smaller step of the clock the other replicas soon expire the same keys.
const CLOCK_STEP_MILLIS: u64 = 5000;

pub struct NodeOfLog {
    cluster: Arc<dyn ModeEnvironment>,
    /// The newest ring, which the workers may not use yet.
    topology: Arc<Topology>,
    view: LogView,
    /// The epoch of the ring that the writer has, and whether this node was a member.
    known: Option<(u64, bool)>,
    is_readable: bool,
    /// Until then the node keeps the state with which it has started.
    was_readable: bool,
    /// The wall time of the last status.
    shown_at: u64,
    to_plain: Arc<ToPlain>,
}

impl NodeOfLog {
    /// At the node's start the datastore is not read until the writer allows that. One that enters the log is current.
    pub(crate) fn new(view: LogView, to_plain: Arc<ToPlain>) -> NodeOfLog {
        let cluster = to_plain.cluster.clone();
        let is_readable = enters_with_data(&*cluster);
        if !is_readable {
            cluster.shared().datastore.report_datastore(None, Some(DatastoreFault::Log));
        }
        *lock(&view.status) = Status::default();
        let topology = cluster.topology();
        NodeOfLog { cluster, topology, view, known: None, is_readable, was_readable: false, shown_at: 0, to_plain }
    }

    pub fn id(&self) -> NodeId {
        id_of(self.topology.own())
    }

    pub fn member(&self, id: NodeId) -> Option<Node> {
        lock(&self.view.nodes).get(&id).cloned()
    }

    /// Returns a member, and the first bytes of a link to its writer. `None`: it cannot be called yet.
    pub fn callee(&self, id: NodeId) -> Option<(Node, Vec<u8>)> {
        let node = self.member(id)?;
        let mut greeting = self.cluster.verifier().further_hello(&address_of(&node));
        // Only a node that a worker has verified is called. A process that was replaced calls its successor.
        if greeting.is_empty() && id != self.id() {
            return None;
        }
        encode::write(Message::Log, 0, true, b"\n", &mut greeting);
        Some((node, greeting))
    }

    /// Returns this node's id and the ring if they have changed. `next` is a ring that the node is about to use.
    pub fn changed_ring(&mut self, next: Option<Arc<Topology>>) -> Option<(NodeId, Ring)> {
        let newer = [next, Some(self.cluster.topology())].into_iter().flatten();
        self.topology = newer.chain([self.topology.clone()]).max_by_key(|topology| topology.epoch())?;
        let (shared, topology) = (self.cluster.shared(), &self.topology);
        let known = shared.fence.knows_ring().then(|| (topology.epoch(), shared.node.state() != NodeState::Left))?;
        if self.known.replace(known) == Some(known) {
            return None;
        }
        let nodes = topology.nodes().skip((!known.1).into());
        *lock(&self.view.nodes) = nodes.map(|(_, node)| (id_of(node), node.clone())).collect();
        Some((id_of(topology.own()), Ring::new(topology, known.1, id_of)))
    }

    pub fn is_willing(&self) -> bool {
        let state = self.cluster.shared().node.state();
        let is_starting = !self.was_readable && matches!(state, NodeState::Joining | NodeState::Resuming);
        let drains = self.cluster.shared().mode.handover().drains;
        let is_rejected = !self.was_readable && self.is_rejected();
        (state.is_complete() || is_starting) && !self.cluster.shared().fence.is_excluded() && !drains && !is_rejected
    }

    /// Returns true if a new node must not begin a cluster, because a member that has rejected it may have data. A member
    /// is outvoted if most racks of its datacenter, or most datacenters, accept this node.
    fn is_rejected(&self) -> bool {
        let other = |peer: &PeerId| {
            let node = self.topology.node(*peer)?;
            if *peer == PeerId::SELF { None } else { Some((node, self.cluster.status(node)?)) }
        };
        // The writer dials links of its own, so it hears of a member's data later than the workers reach that member.
        let rejects = |peer: &PeerId| {
            other(peer).is_some_and(|(node, status)| {
                status.has_ever_rejected() || status.is_linked_after_rejection() && self.view.misses(node)
            })
        };
        let accepts = |peer: &PeerId| {
            *peer == PeerId::SELF || !rejects(peer) && other(peer).is_some_and(|(_, status)| status.has_links())
        };
        let datacenters = self.topology.datacenters();
        let (mut accepting, mut is_rejected) = (0, false);
        for Datacenter { racks, .. } in datacenters {
            if 2 * racks.iter().filter(|rack| rack.nodes.iter().all(accepts)).count() > racks.len() {
                accepting += 1;
            } else {
                is_rejected |= racks.iter().flat_map(|rack| &rack.nodes).any(rejects);
            }
        }
        is_rejected && 2 * accepting <= datacenters.len()
    }

    /// Returns `Some` if the node gives up the log, with true once its workers make no more calls. `peer` has begun to do that.
    pub fn is_ending(&self, peer: Option<NodeId>) -> Option<bool> {
        let mode = &self.cluster.shared().mode;
        if let Some(peer) = peer {
            let name = || {
                lock(&self.view.nodes).get(&peer).map_or_else(|| "a node".to_owned(), |node| shown(&address_of(node)))
            };
            mode.object(|| format!("{} has given up its provisional log", name()), self.cluster.now());
        }
        (mode.phase() == Phase::Ending).then(|| mode.idle_workers() == self.cluster.workers())
    }

    /// The log has ended. `None`: this process had no replica.
    pub fn on_end(&mut self, remainder: Option<Remainder>) {
        self.to_plain.announce();
        self.cluster.verifier().set_log_version(Version::OLDEST.number());
        let nodes = lock(&self.view.nodes).clone();
        for (id, keys) in remainder.iter().flat_map(|remainder| &remainder.missed) {
            let keys = keys.as_ref().map(|keys| keys.iter().map(|key| &key[..]));
            nodes.get(id).into_iter().zip([keys]).for_each(|(node, keys)| self.to_plain.add_hints(node, keys));
        }
        remainder.iter().for_each(|remainder| self.to_plain.note_datastore(remainder.datastore));
        if !self.is_readable {
            self.cluster.shared().datastore.report_datastore(Some(DatastoreFault::Log), None);
        }
        let to_plain = self.to_plain.clone();
        let _ = self.cluster.spawn("log-end", Box::new(move || to_plain.begin(remainder.as_ref())));
    }

    pub fn set_readable(&mut self, is_readable: bool) {
        let is_entering = enters_with_data(&*self.cluster);
        let is_readable = is_readable || is_entering;
        let fault = |is_readable: bool| (!is_readable).then_some(DatastoreFault::Log);
        if is_readable != self.is_readable {
            self.cluster.shared().datastore.report_datastore(fault(self.is_readable), fault(is_readable));
            self.is_readable = is_readable;
        }
        let shared = self.cluster.shared();
        if is_readable && !self.was_readable && shared.mode.phase() == Phase::Log {
            self.was_readable = true;
            [MissingData::Writes, MissingData::Keys].into_iter().for_each(|what| shared.has(what));
            shared.node.change_state(NodeState::Joining, NodeState::Normal);
        }
    }

    pub fn show(&mut self, status: Status) {
        if status.has_only_first_database {
            self.cluster.shared().mode.set_spares_databases(true);
            self.cluster.verifier().set_has_one_database(true);
        }
        // The datastore has expired keys too early, and no entry says which.
        let now = self.cluster.wall_millis();
        if let step @ CLOCK_STEP_MILLIS.. = std::mem::replace(&mut self.shown_at, now).saturating_sub(now) {
            tracing::warn!(
                "the clock was set back by {} s: this node compares its keys with the other replicas",
                step / 1000
            );
            self.cluster.shared().mode.ask_for_comparison();
        }
        self.cluster.shared().mode.change_handover(|handover| {
            (handover.is_needed, handover.is_drained) = (status.is_needed, status.is_drained);
            (handover.holds_shards, handover.shards_led) = (status.shards_held > 0, status.shards_led);
        });
        self.cluster.shared().mode.set_impairment(status.impairment.clone().map(|one| (one.cause, one.readiness)));
        self.cluster.verifier().set_log_version(status.version.number());
        *lock(&self.view.status) = status;
    }
}
