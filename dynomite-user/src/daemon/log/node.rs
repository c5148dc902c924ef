//! The rest of the node, as the log's writer sees it.

use std::io;
use std::sync::Arc;

use dynomite_base::log::shown;
use dynomite_base::{Address, ConfiguredAddress, lock};
use dynomite_log::call::{Caller, Outcome};
use dynomite_log::{NodeId, Remainder, Ring, Status, Version};
use dynomite_protocol::peer::{Message, encode};
use dynomite_proxy::connection::peers::member;
use dynomite_proxy::connection::perform::IoSettings;
use dynomite_replication::Environment as _;
use dynomite_ring::{NodeState, Topology};
use dynomite_state::identity::address_of;
use dynomite_state::{DatastoreFault, MissingData, Phase};
use dynomite_tls::{Connector, ToMember, reason};

use super::id_of;
use super::plain::ToPlain;
use super::shown::ShownLog;
use super::switch::enters_with_data;
use crate::daemon::cluster::Cluster;
use crate::event_loop::ControlMessage;
use crate::log_writer::Surroundings;
use crate::net::stream::Stream;

/// After a smaller step of the clock the other replicas soon expire the same keys.
const CLOCK_STEP_MILLIS: u64 = 5000;

pub struct NodeOfLog {
    cluster: Arc<Cluster>,
    /// The newest ring, which the workers may not use yet.
    topology: Arc<Topology>,
    io: IoSettings,
    shown: Arc<ShownLog>,
    /// The epoch of the ring that the writer has, and whether this node was a member.
    known: Option<(u64, bool)>,
    is_readable: bool,
    /// Until then the node keeps the state with which it has started.
    was_readable: bool,
    has_dialled: bool,
    /// The wall time of the last status.
    shown_at: u64,
    to_plain: Arc<ToPlain>,
}

impl NodeOfLog {
    /// At the node's start the datastore is not read until the writer allows that. One that enters the log is current.
    pub fn new(io: IoSettings, shown: Arc<ShownLog>, to_plain: Arc<ToPlain>) -> NodeOfLog {
        let cluster = shown.cluster.clone();
        let is_readable = enters_with_data(&cluster);
        if !is_readable {
            cluster.control.datastore.report_datastore(None, Some(DatastoreFault::Log));
        }
        *lock(&shown.status) = Status::default();
        let topology = cluster.shown().clone();
        NodeOfLog {
            cluster,
            topology,
            io,
            shown,
            known: None,
            is_readable,
            was_readable: false,
            has_dialled: false,
            shown_at: 0,
            to_plain,
        }
    }
}

pub fn answer(cluster: &Cluster, mut answers: Vec<(Caller, Outcome)>) {
    while let Some(worker) = answers.first().map(|(caller, _)| caller.worker) {
        let own = answers.extract_if(.., |(caller, _)| caller.worker == worker);
        let own = own.map(|(caller, outcome)| (caller.number, outcome)).collect();
        cluster.workers[worker as usize].send(ControlMessage::Answers(own));
    }
}

fn with_tls(stream: Stream, tls: Option<&dyn Connector>) -> io::Result<Stream> {
    let Some(tls) = tls else { return Ok(stream) };
    Ok(stream.connect_tls(tls.connect().map_err(|error| io::Error::other(reason(&error)))?))
}

impl Surroundings for NodeOfLog {
    fn changed_ring(&mut self, next: Option<Arc<Topology>>) -> Option<(NodeId, Ring)> {
        let newer = [next, Some(self.cluster.shown().clone())].into_iter().flatten();
        self.topology = newer.chain([self.topology.clone()]).max_by_key(|topology| topology.epoch())?;
        let (control, topology) = (&self.cluster.control, &self.topology);
        let known =
            Some((topology.epoch(), control.node.state() != NodeState::Left)).filter(|_| control.fence.knows_ring())?;
        if self.known.replace(known) == Some(known) {
            return None;
        }
        let nodes = topology.nodes().skip((!known.1).into());
        *lock(&self.shown.nodes) = nodes.map(|(_, node)| (id_of(node), node.clone())).collect();
        Some((id_of(topology.own()), Ring::new(topology, known.1, id_of)))
    }

    fn is_willing(&self) -> bool {
        let state = self.cluster.control.node.state();
        let is_starting = !self.was_readable && matches!(state, NodeState::Joining | NodeState::Resuming);
        let drains = self.cluster.control.replication.mode.handover().drains;
        // A member that runs may have data, so a new node that it rejects must not begin a cluster.
        let rejects = |(_, node)| self.cluster.status(node).is_some_and(|peer| peer.rejects());
        let is_rejected = !self.was_readable && self.topology.nodes().skip(1).any(rejects);
        (state.is_complete() || is_starting) && !self.cluster.control.fence.is_excluded() && !drains && !is_rejected
    }

    fn is_ending(&self, peer: Option<NodeId>) -> Option<bool> {
        let mode = &self.cluster.control.replication.mode;
        if let Some(peer) = peer {
            let name = || {
                lock(&self.shown.nodes).get(&peer).map_or_else(|| "a node".to_owned(), |node| shown(&address_of(node)))
            };
            mode.object(|| format!("{} has left the log", name()), self.cluster.clock.now());
        }
        (mode.phase() == Phase::Ending).then(|| mode.idle_workers() == self.cluster.workers.len())
    }

    fn on_end(&mut self, remainder: Option<Remainder>) {
        self.to_plain.announce();
        self.cluster.control.members.verifier.set_log_version(Version::OLDEST.number());
        let nodes = lock(&self.shown.nodes).clone();
        for (id, keys) in remainder.iter().flat_map(|remainder| &remainder.missed) {
            let keys = keys.as_ref().map(|keys| keys.iter().map(|key| &key[..]));
            nodes.get(id).into_iter().zip([keys]).for_each(|(node, keys)| self.to_plain.add_hints(node, keys));
        }
        remainder.iter().for_each(|remainder| self.to_plain.note_datastore(remainder.datastore));
        if !self.is_readable {
            self.cluster.control.datastore.report_datastore(Some(DatastoreFault::Log), None);
        }
        let to_plain = self.to_plain.clone();
        let _ =
            std::thread::Builder::new().name("log-end".to_owned()).spawn(move || to_plain.begin(remainder.as_ref()));
    }

    fn is_replaced(&self) -> bool {
        self.cluster.control.node.is_replaced()
    }

    fn has_predecessor(&self) -> bool {
        self.cluster.control.node.predecessors.clients() > 0
    }

    fn dial_node(&self, id: NodeId, attempt: u32) -> Option<(Stream, Vec<u8>)> {
        let cluster = &self.cluster;
        let node = lock(&self.shown.nodes).get(&id)?.clone();
        // A process that was replaced calls its successor.
        let is_own = id == id_of(self.topology.own());
        let mut greeting = cluster.control.members.verifier.further_hello(&address_of(&node));
        let address = match is_own {
            true => Address::Tcp(cluster.settings.advertised.resolve().ok()?),
            // Only a node that a worker has verified is called.
            false => cluster.peer_registry.find(&node.host, node.port)?.address().filter(|_| !greeting.is_empty())?,
        };
        encode::write(Message::Log, 0, true, b"\n", &mut greeting);
        let tls = cluster.tls.clone().filter(|tls| (node.secured || is_own) && tls.connects());
        let tls = tls
            .map(|tls| ToMember { tls, member: member(&node) })
            .filter(|tls| attempt.is_multiple_of(2) || !tls.may_be_plain());
        let stream = Stream::dial(&address, None)
            .and_then(|stream| with_tls(stream, tls.as_ref().map(|tls| tls as &dyn Connector)));
        Some((stream.ok()?, greeting))
    }

    fn dial_datastore(&mut self) -> io::Result<Stream> {
        // The name may lead to another address after a failure.
        if let (true, ConfiguredAddress::Tcp(name)) =
            (std::mem::replace(&mut self.has_dialled, true), &self.cluster.config.datastore.address)
        {
            self.io.datastore = Address::Tcp(name.resolve()?);
        }
        let stream = Stream::dial(&self.io.datastore, Some(2 * self.cluster.config.timeout))?;
        with_tls(stream, self.io.datastore_tls.as_deref())
    }

    fn answer(&self, answers: Vec<(Caller, Outcome)>) {
        answer(&self.cluster, answers);
    }

    fn set_readable(&mut self, is_readable: bool) {
        let is_entering = enters_with_data(&self.cluster);
        let is_readable = is_readable || is_entering;
        let fault = |is_readable: bool| (!is_readable).then_some(DatastoreFault::Log);
        if is_readable != self.is_readable {
            self.cluster.control.datastore.report_datastore(fault(self.is_readable), fault(is_readable));
            self.is_readable = is_readable;
        }
        let control = &self.cluster.control;
        if is_readable && !self.was_readable && control.replication.mode.phase() == Phase::Log {
            self.was_readable = true;
            [MissingData::Writes, MissingData::Keys].into_iter().for_each(|what| control.replication.has(what));
            control.node.change_state(NodeState::Joining, NodeState::Normal);
        }
    }

    fn show(&mut self, status: Status) {
        // The datastore has expired keys too early, and no entry says which.
        let now = self.cluster.wall_millis();
        if let step @ CLOCK_STEP_MILLIS.. = std::mem::replace(&mut self.shown_at, now).saturating_sub(now) {
            tracing::warn!(
                "the clock was set back by {} s: this node compares its keys with the other replicas",
                step / 1000
            );
            self.cluster.control.replication.mode.ask_for_comparison();
        }
        self.cluster.control.replication.mode.change_handover(|handover| {
            (handover.is_needed, handover.is_drained) = (status.is_needed, status.is_drained);
            handover.holds_shards = status.shards_held > 0;
        });
        self.cluster.control.members.verifier.set_log_version(status.version.number());
        *lock(&self.shown.status) = status;
    }
}
