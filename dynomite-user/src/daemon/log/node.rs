//! The connections of the log's writer, and its way to the workers. `dynomite_mode` answers its other questions.

use std::io;
use std::sync::Arc;

use dynomite_base::{Address, ConfiguredAddress, Stat, lock};
use dynomite_log::call::{Caller, Outcome};
use dynomite_log::{Frames, Limits, NodeFacts, NodeId, Observation, OpenBatches, Remainder, Ring, Status};
use dynomite_mode::{ModeEnvironment as _, NodeOfLog};
use dynomite_protocol::Key;
use dynomite_proxy::connection::peers::member;
use dynomite_proxy::connection::perform::IoSettings;
use dynomite_proxy::connection::transport::UnixSocket;
use dynomite_ring::{ConsistencyLevel, NodeState, Topology};
use dynomite_state::PeerStatus;
use dynomite_state::caching::CacheNews;
use dynomite_tls::{Connector, ToMember, reason};

use super::metrics::WriterMetrics;
use super::snapshots::Snapshots;
use super::{checkpoints, own_calls};
use crate::daemon::cluster::Cluster;
use crate::event_loop::ControlMessage;
use crate::log_writer::{Checkpointer, Surroundings};
use crate::net::stream::Stream;

/// The writer itself delivers so many replies of this size to an idle worker's clients. Further ones would hold up the log.
const DELIVERED_REPLIES_MAX: usize = 4;
const DELIVERED_BYTES_MAX: usize = 16 << 10;
/// A datastore counts as read until so many calls of `facts` after its last direct read, which is about a second.
const READ_FOR_LOOKS: u32 = 40;

pub struct ConnectedNode {
    cluster: Arc<Cluster>,
    node: NodeOfLog,
    io: IoSettings,
    has_dialled: bool,
    /// The unix socket that was tried since the last connection over TCP.
    tried_socket: Option<Arc<UnixSocket>>,
    /// The workers' count of reads at the datastore, and for how many looks it has been the same.
    direct_reads: (u64, u32),
    metrics: WriterMetrics,
    snapshots: Arc<Snapshots>,
}

impl ConnectedNode {
    pub fn new(cluster: Arc<Cluster>, node: NodeOfLog, io: IoSettings, snapshots: Arc<Snapshots>) -> ConnectedNode {
        let metrics = WriterMetrics::new(cluster.registry.log(), cluster.config.datacenter.clone());
        ConnectedNode {
            cluster,
            node,
            io,
            has_dialled: false,
            tried_socket: None,
            direct_reads: (0, 0),
            metrics,
            snapshots,
        }
    }

    /// Returns true if clients use the datastore past the log. No worker counts the reads that the kernel serves.
    fn look_for_readers(&mut self) -> bool {
        let Cluster { registry, control, .. } = &*self.cluster;
        let reads = registry.total(Stat::read_requests).wrapping_sub(registry.log().get(Stat::read_requests));
        let (before, looks) = self.direct_reads;
        self.direct_reads = (reads, if reads == before { looks.saturating_add(1) } else { 0 });
        self.direct_reads.1 < READ_FOR_LOOKS
            || control.switches.read_consistency() == ConsistencyLevel::DcOne
            || registry.total(Stat::datastore_own_connections) > 0
            || control.caching.scope().is_some()
    }
}

fn peer_of(cluster: &Cluster, node: &NodeOfLog, id: NodeId) -> Option<Arc<PeerStatus>> {
    node.member(id).and_then(|member| cluster.peer_registry.find(&member.host, member.port))
}

/// Takes all answers, and passes them to their callers.
pub fn answer(cluster: &Cluster, answers: &mut Vec<(Caller, Outcome)>) {
    let all = answers.iter().flat_map(|(_, outcome)| outcome);
    let may_deliver = answers.iter().all(|(_, outcome)| outcome.is_ok())
        && all.clone().map(|replies| replies.frames.len()).sum::<usize>() <= DELIVERED_BYTES_MAX
        && all.flat_map(|replies| Frames(&replies.frames)).nth(DELIVERED_REPLIES_MAX).is_none();
    while let Some(worker) = answers.first().map(|(caller, _)| caller.worker) {
        let own = answers.extract_if(.., |(caller, _)| caller.worker == worker);
        let own = own.map(|(caller, outcome)| (caller.number, outcome));
        if worker == own_calls::WORKER {
            for (number, outcome) in own {
                if let Some((_, waiter)) = lock(&cluster.news.own_call).take_if(|(awaited, _)| *awaited == number) {
                    let _ = waiter.send(outcome);
                }
            }
        } else if may_deliver {
            cluster.workers[worker as usize].deliver(own);
        } else {
            cluster.workers[worker as usize].send(ControlMessage::Answers(own.collect()));
        }
    }
}

fn with_tls(stream: Stream, tls: Option<&dyn Connector>) -> io::Result<Stream> {
    let Some(tls) = tls else { return Ok(stream) };
    Ok(stream.connect_tls(tls.connect().map_err(|error| io::Error::other(reason(&error)))?))
}

impl Surroundings for ConnectedNode {
    fn changed_ring(&mut self, next: Option<Arc<Topology>>) -> Option<(NodeId, Ring)> {
        let changed = self.node.changed_ring(next)?;
        self.metrics.follow_ring(&|id| peer_of(&self.cluster, &self.node, id));
        Some(changed)
    }

    fn limits(&self) -> Limits {
        self.cluster.log_limits()
    }

    fn is_willing(&self) -> bool {
        self.node.is_willing()
    }

    fn facts(&mut self) -> NodeFacts {
        let has_no_readers = !self.look_for_readers();
        let (switches, datastore) = (&self.cluster.control.switches, &self.cluster.control.datastore);
        NodeFacts {
            needs_leader: [switches.read_consistency(), switches.write_consistency()] != [ConsistencyLevel::DcOne; 2],
            denies_commands: !datastore.missing_commands().required.is_empty(),
            avoids_lead: !switches.leads(),
            has_no_readers,
        }
    }

    fn is_ending(&self, peer: Option<NodeId>) -> Option<bool> {
        self.node.is_ending(peer)
    }

    fn on_end(&mut self, remainder: Option<Remainder>) {
        self.node.on_end(remainder);
    }

    fn is_replaced(&self) -> bool {
        self.cluster.control.node.is_replaced()
    }

    fn has_predecessor(&self) -> bool {
        self.cluster.control.node.predecessors.clients() > 0
    }

    fn dial_node(&self, id: NodeId, attempt: u32) -> Option<(Stream, Vec<u8>)> {
        let cluster = &self.cluster;
        let ((node, greeting), is_own) = (self.node.callee(id)?, id == self.node.id());
        let address = match is_own {
            true => Address::Tcp(cluster.settings.advertised.resolve().ok()?),
            false => cluster.peer_registry.find(&node.host, node.port)?.address()?,
        };
        let tls = cluster.tls.clone().filter(|tls| (node.secured || is_own) && tls.connects());
        let tls = tls
            .map(|tls| ToMember { tls, member: member(&node) })
            .filter(|tls| attempt.is_multiple_of(2) || !tls.may_be_plain());
        let stream = Stream::dial(&address, None)
            .and_then(|stream| with_tls(stream, tls.as_ref().map(|tls| tls as &dyn Connector)));
        Some((stream.ok()?, greeting))
    }

    fn dial_datastore(&mut self) -> io::Result<Stream> {
        self.tried_socket = None;
        // The name may lead to another address after a failure.
        if let (true, ConfiguredAddress::Tcp(name)) =
            (std::mem::replace(&mut self.has_dialled, true), &self.cluster.config.datastore.address)
        {
            self.io.datastore = Address::Tcp(name.resolve()?);
        }
        let stream = Stream::dial(&self.io.datastore, Some(2 * self.cluster.config.timeout))?;
        with_tls(stream, self.io.datastore_tls.as_deref())
    }

    fn dial_unix_socket(&mut self) -> Option<Stream> {
        let socket = self.cluster.log.as_ref()?.unix_socket()?;
        if self.io.datastore != Address::Tcp(socket.instead_of) || self.tried_socket.as_ref() == Some(&socket) {
            return None;
        }
        Stream::dial_process(self.tried_socket.insert(socket)).ok()
    }

    fn greeting(&self) -> Vec<Vec<u8>> {
        crate::daemon::workers::greeting(&self.cluster.config)
    }

    fn answer(&self, answers: &mut Vec<(Caller, Outcome)>) {
        answer(&self.cluster, answers);
    }

    fn invalidate(&self, keys: Arc<[Key]>) {
        self.cluster.control.caching.tell(CacheNews::Changed(None, Some(keys)));
    }

    fn observe(&mut self, observation: Observation) {
        self.metrics.count(observation, &|id| peer_of(&self.cluster, &self.node, id));
    }

    fn set_readable(&mut self, is_readable: bool) {
        self.node.set_readable(is_readable);
    }

    fn show_open_batches(&self, open: OpenBatches, has_rollback: bool) {
        if self.cluster.control.open_writes.set(open.range, open.answered, has_rollback) {
            self.cluster.workers.iter().for_each(|worker| worker.send(ControlMessage::Settled { has_rollback }));
        }
    }

    fn show(&mut self, status: Status) {
        let is_joining = self.cluster.control.node.state() == NodeState::Joining;
        let mut meter = lock(&self.cluster.news.meter);
        meter.observe(&status, is_joining, self.cluster.clock.now());
        if is_joining && let Some(progress) = meter.progress() {
            progress.set_fill(&self.cluster.stats);
        }
        drop(meter);
        self.snapshots.on_status(&status);
        self.node.show(status);
    }

    fn start_checkpointer(&self) -> Option<Checkpointer> {
        (!self.cluster.has_memcached()).then(|| checkpoints::start(self.cluster.clone()))
    }
}
