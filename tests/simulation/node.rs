//! One node of the simulated cluster: the daemon's worker, with its connections in memory.
//! Owns: which of its streams is which connection of the simulated network, and the planted bugs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::{Address, Moment, Stat, Stats, lock};
use dynomite_protocol::Reply;
use dynomite_proxy::connection::memory::{FixedPeers, InMemory, Input, StreamId, StreamOutput};
use dynomite_proxy::connection::peer_server::Role;
use dynomite_proxy::connection::transport::PollToken;
use dynomite_proxy::connection::worker::{self, HOUSEKEEPING, Worker};
use dynomite_proxy::coordinator::{ClientId, CoordinatorSettings, Leg, Requester};
use dynomite_ring::{ConsistencyLevel, NodeState, Place, Topology};
use dynomite_state::{Change, Control, HotCacheSettings, PeerDirectory, PeerStatus, SharedHotCache, Versions};
use dynomite_tests::resp::Value;
use dynomite_user::daemon::in_memory_settings;

use crate::canaries::Canary;
use crate::network::{ConnId, Notice, Port};
use crate::threads::Exchange;
use crate::writer::{Command, Disk, Inbox, WriterThread};

/// The time of day at which virtual time begins.
const EPOCH_MICROS: u64 = 1_700_000_000_000_000;

/// A request of the node to the simulated network.
#[derive(Debug)]
pub enum NetworkRequest {
    Dial(Target),
    Send(ConnId, Vec<u8>),
    Close(ConnId),
    /// Close it at once; data in transit is lost.
    Abort(ConnId),
}

/// A destination to which a node connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Datastore,
    /// The peer port of the member with this number.
    Peer(usize),
}

/// Returns the number of the member at this address.
pub fn member_at(host: &str) -> usize {
    host.rsplit('.').next().and_then(|number| number.parse().ok()).expect("the address of a member")
}

/// The members as the worker and the threads of one node know them.
pub struct Ring {
    topology: Mutex<Arc<Topology>>,
    peers: Arc<FixedPeers>,
}

impl Ring {
    pub fn topology(&self) -> Arc<Topology> {
        lock(&self.topology).clone()
    }

    pub fn status(&self, node: &dynomite_ring::Node) -> Option<Arc<PeerStatus>> {
        lock(&self.topology).find(&node.host, node.port).map(|_| self.peers.status_of(node))
    }
}

pub struct Node {
    /// Counts the restarts. Events for an earlier process are ignored.
    pub life: u32,
    pub control: Arc<Control>,
    worker: Worker<InMemory>,
    pub ring: Arc<Ring>,
    streams: BTreeMap<ConnId, StreamId>,
    conns: BTreeMap<StreamId, ConnId>,
    /// Streams that wait for `dialled`. The dials of the writer follow them.
    dialling: VecDeque<StreamId>,
    /// `None`: the node cannot have the log.
    pub writer: Option<WriterThread>,
    /// The link to its threads.
    pub exchange: Arc<Exchange>,
    /// Error of its clock in microseconds.
    skew: i64,
    next_tick: Moment,
    /// The node's state or a pause of writes has changed: other threads do that in the daemon.
    is_changed: Arc<AtomicBool>,
    canary: Option<Canary>,
    /// A late reply, for `Canary::LateReply`.
    late: Option<Vec<u8>>,
}

/// Settings that all nodes of a cluster share.
#[derive(Clone, Copy, Debug)]
pub struct Levels {
    pub read: ConsistencyLevel,
    pub write: ConsistencyLevel,
    pub hot_keys: bool,
    /// Each node runs its healer.
    pub heals: bool,
}

impl Node {
    pub fn start(
        life: u32,
        skew: i64,
        topology: Arc<Topology>,
        settings: CoordinatorSettings,
        levels: Levels,
        (hints, canary): (&[u8], Option<Canary>),
        now: Moment,
    ) -> Node {
        let control = Arc::new(Control::new(levels.read, levels.write, NodeState::Normal));
        if levels.hot_keys {
            let settings = HotCacheSettings { memory: 1 << 20, value_max: 4096, lease: Duration::from_millis(500) };
            control.requests.set_hot_cache(SharedHotCache { settings, versions: Arc::new(Versions::new(0)) });
        }
        if !hints.is_empty() {
            control.replication.hints.load(hints);
        }
        let is_changed = Arc::new(AtomicBool::new(false));
        let flag = is_changed.clone();
        control.changes.listen(move |change| {
            if matches!(change, Change::State(_) | Change::WritePause | Change::Learn(_) | Change::Fence) {
                flag.store(true, Ordering::Relaxed);
            }
        });
        let timeout = settings.timeout.as_millis();
        let defaults = in_memory_settings(&[&format!("timeout: {timeout}")]);
        let worker = Worker::in_memory(
            worker::WorkerSettings { coordinator: settings, ..defaults },
            topology.clone(),
            control.clone(),
        );
        let ring = Arc::new(Ring { topology: Mutex::new(topology), peers: worker.io.peers.peer_registry.clone() });
        follow_returning_peers(&control, ring.clone());
        let (streams, conns, dialling) = Default::default();
        Node {
            life,
            control,
            worker,
            ring,
            streams,
            conns,
            dialling,
            writer: None,
            exchange: Arc::default(),
            skew,
            next_tick: now,
            is_changed,
            canary,
            late: None,
        }
    }

    /// Lets the node have the log. Returns the inbox of the writer's thread.
    pub fn add_writer(&mut self, disk: Arc<Mutex<Disk>>) -> Inbox {
        // The writer decides when the datastore is read.
        let flag = self.is_changed.clone();
        self.control.changes.listen(move |change| _ = flag.fetch_or(*change == Change::Datastore, Ordering::Relaxed));
        self.writer.insert(WriterThread::new(disk)).inbox.clone()
    }

    pub fn hot_key_hits(&self) -> u64 {
        self.worker.io.stats.get(Stat::hot_key_hits)
    }

    /// Returns the time at which `wake` must be called.
    pub fn wakes_at(&self) -> Moment {
        let of_writer = self.writer.as_ref().map(WriterThread::wakes_at);
        self.worker.wakes_at().into_iter().chain(of_writer).fold(self.next_tick, Moment::min)
    }

    pub fn wake(&mut self, now: Moment) -> Vec<NetworkRequest> {
        self.begin(now);
        if self.next_tick <= now {
            self.next_tick = now + HOUSEKEEPING;
            self.worker.housekeeping();
        }
        self.finish()
    }

    /// The connection for the oldest `NetworkRequest::Dial` is being established.
    pub fn dialled(&mut self, conn: ConnId) {
        match self.dialling.pop_front() {
            Some(stream) => self.pair(stream, conn),
            None => self.writer.as_mut().expect("it has dialled").dialled(conn),
        }
    }

    pub fn accept(&mut self, conn: ConnId, port: Port, now: Moment) {
        self.begin(now);
        let stream = self.worker.connect(if let Port::Peers(_) = port { Requester::Peer } else { Requester::Client });
        self.pair(stream, conn);
    }

    fn pair(&mut self, stream: StreamId, conn: ConnId) {
        self.streams.insert(conn, stream);
        self.conns.insert(stream, conn);
    }

    /// Returns true if the worker reads the requests of a peer from this connection.
    pub fn serves_peer(&self, conn: ConnId) -> bool {
        let token = self.streams.get(&conn).and_then(|stream| self.worker.io.registry.token_of(*stream));
        matches!(token, Some(PollToken::Client(index)) if matches!(self.worker.io.clients[index].role, Role::Peer(_)))
    }

    pub fn on_notice(&mut self, conn: ConnId, notice: Notice, now: Moment) -> Vec<NetworkRequest> {
        let Some(&stream) = self.streams.get(&conn) else {
            let Some(writer) = &mut self.writer else { return Vec::new() };
            writer.on_notice(conn, notice, now, epoch_micros(now, self.skew));
            return self.look(now);
        };
        self.begin(now);
        let token = self.worker.io.registry.token_of(stream);
        if let (Some(PollToken::Peer(link)), Notice::Bytes(bytes), Some(canary)) = (token, &notice, self.canary) {
            self.misuse_reply(canary, link, bytes);
        }
        let input = match &notice {
            Notice::Bytes(bytes) => Input::Bytes(bytes),
            Notice::Connected => Input::Connected,
            // Nodes end their links with a reset.
            _ if self.serves_peer(conn) => Input::Reset,
            _ => Input::Closed,
        };
        if let Input::Closed | Input::Reset = input {
            self.streams.remove(&conn);
            self.conns.remove(&stream);
        }
        self.worker.input(stream, input);
        self.finish()
    }

    /// Planted bugs: passes a peer's reply to the coordinator for a leg to which it does not belong.
    fn misuse_reply(&mut self, canary: Canary, link: usize, bytes: &[u8]) -> Option<()> {
        let Worker { coordinator, io, .. } = &mut self.worker;
        let link = Some(&io.peers.links[link]).filter(|link| link.link.inbox.is_empty())?;
        let leg = link.codec.requests().next()?.leg?;
        let payload = bytes.splitn(2, |byte| *byte == b'\n').nth(1)?;
        let frame = payload[..Value::parse(payload)?.1].to_vec();
        let (leg, frame) = match canary {
            // The last byte of a leg is the number of the replica.
            Canary::DoubleVote => (Leg(leg.0 + 1), frame),
            Canary::LateReply if coordinator.awaits(leg) => (leg, self.late.take()?),
            Canary::LateReply => {
                self.late = Some(frame);
                return None;
            }
            Canary::LateWrite | Canary::LostHint | Canary::WrongHint | Canary::OwnLeader => return None,
        };
        coordinator.on_reply(leg, Reply { frame: &frame, is_error: frame.starts_with(b"-") }, io.now, io);
        Some(())
    }

    fn begin(&mut self, now: Moment) {
        self.worker.io.registry.set_epoch_micros(epoch_micros(now, self.skew));
        self.exchange.set_now(now);
        self.worker.begin_wakeup(now);
    }

    /// Lets the worker and the writer run until neither has anything for the other.
    fn finish(&mut self) -> Vec<NetworkRequest> {
        let (now, mut wishes) = (self.worker.io.now, self.finish_worker());
        while let Some(writer) = self.writer.as_mut().filter(|writer| writer.wakes_at() <= now) {
            for (caller, outcome) in writer.wake(now, epoch_micros(now, self.skew)) {
                self.worker.coordinator.on_call_answered(caller.number, outcome, usize::MAX, now, &mut self.worker.io);
            }
            wishes.extend(self.finish_worker());
        }
        wishes.extend(self.writer.iter_mut().flat_map(WriterThread::take_requests));
        wishes
    }

    fn finish_worker(&mut self) -> Vec<NetworkRequest> {
        if self.is_changed.swap(false, Ordering::Relaxed) {
            self.worker.on_state();
        }
        if self.canary == Some(Canary::LostHint) && self.worker.io.now.0.is_multiple_of(4) {
            self.worker.io.missed = Default::default();
        }
        if self.canary == Some(Canary::WrongHint) {
            let Worker { coordinator, io, .. } = &mut self.worker;
            let own = Arc::new(Place::of(coordinator.topology().own()));
            let missed = io.missed.take(coordinator.topology()).into_iter().map(|(_, missed)| (own.clone(), missed));
            self.control.replication.hints.add(missed, epoch_micros(io.now, self.skew) / 1000);
        }
        let outputs = self.worker.outputs();
        let InMemory { submissions, log_links } = std::mem::take(&mut self.worker.host);
        if let Some(writer) = &self.writer {
            for conn in log_links.iter().filter_map(|stream| self.conns.remove(stream)) {
                self.streams.remove(&conn);
                writer.send(Command::Link(conn));
            }
            if !submissions.is_empty() {
                writer.send(Command::Submit(submissions));
            }
        }
        outputs.into_iter().filter_map(|(stream, output)| self.wish(stream, output)).collect()
    }

    fn wish(&mut self, stream: StreamId, output: StreamOutput) -> Option<NetworkRequest> {
        match output {
            StreamOutput::Dial(address) => {
                // It may have been closed in the same wake-up.
                self.worker.io.registry.token_of(stream)?;
                self.dialling.push_back(stream);
                Some(NetworkRequest::Dial(match address {
                    Address::Unix(_) => Target::Datastore,
                    Address::Tcp(address) => Target::Peer(member_at(&address.ip().to_string())),
                }))
            }
            StreamOutput::Bytes(bytes) => Some(NetworkRequest::Send(*self.conns.get(&stream)?, bytes)),
            // The simulated network has no half-closed connections.
            StreamOutput::Shutdown => None,
            StreamOutput::Close | StreamOutput::Reset => {
                let conn = self.conns.remove(&stream)?;
                self.streams.remove(&conn);
                let is_reset = output == StreamOutput::Reset && self.canary != Some(Canary::LateWrite);
                Some(if is_reset { NetworkRequest::Abort(conn) } else { NetworkRequest::Close(conn) })
            }
        }
    }

    /// The healer may have changed something.
    pub fn look(&mut self, now: Moment) -> Vec<NetworkRequest> {
        self.begin(now);
        self.finish()
    }

    pub fn stats(&self) -> Arc<Stats> {
        self.worker.stats.clone()
    }

    /// Lets the worker route by another ring, as `ControlMessage::Topology` does in the daemon.
    pub fn set_topology(&mut self, topology: Arc<Topology>, now: Moment) {
        self.begin(now);
        self.writer.iter().for_each(|writer| writer.send(Command::Ring(topology.clone())));
        let gone = self.worker.io.peers.set_topology(&topology, &self.worker.stats);
        self.worker.coordinator.set_topology(topology.clone());
        self.worker.drop_peer_links(gone, true);
        *lock(&self.ring.topology) = topology;
    }

    /// Records the state that a peer reports.
    pub fn learn(&mut self, peer: &dynomite_ring::Node, state: NodeState) {
        let state = if self.canary == Some(Canary::OwnLeader) { NodeState::Resuming } else { state };
        self.ring.peers.status_of(peer).set_state(state);
    }

    /// Returns requests that are still open. An idle node must have none.
    pub fn leftovers(&self) -> Vec<String> {
        let Worker { coordinator, io, .. } = &self.worker;
        let to_peers = io.peers.links.iter().flat_map(|(_, link)| link.codec.requests());
        let counts = [
            (coordinator.in_flight(), "tickets"),
            (io.datastores.iter().map(|(_, datastore)| datastore.sent.len()).sum(), "requests to the datastore"),
            // Idle links are tested all the time.
            (to_peers.filter(|sent| sent.leg.is_some()).count(), "requests to peers"),
            (
                io.clients.iter().map(|(index, _)| coordinator.outstanding(ClientId(index as u32))).sum(),
                "unanswered requests",
            ),
            (io.clients.iter().filter(|(_, client)| client.state.is_held()).count(), "held clients"),
        ];
        counts.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}")).collect()
    }

    /// Returns true if no request is in progress.
    pub fn is_idle(&self) -> bool {
        self.worker.coordinator.in_flight() == 0
    }

    /// Sets its clock.
    pub fn skew(&mut self, skew: i64) {
        self.skew = skew;
    }

    pub fn is_connected(&self) -> bool {
        let io = &self.worker.io;
        io.datastores[0].link.life().is_up() && io.peers.links.iter().all(|(_, link)| link.is_up())
    }
}

/// Notes when a peer begins to copy what it has missed, and when it has that. In the daemon the control thread does this.
fn follow_returning_peers(control: &Arc<Control>, ring: Arc<Ring>) {
    let weak = Arc::downgrade(control);
    control.changes.listen(move |change| {
        let (Change::CatchesUp(place) | Change::Learn(place)) = change else { return };
        let topology = ring.topology();
        let node = topology.holder(&place.datacenter, &place.rack, place.token).and_then(|peer| topology.node(peer));
        let Some(peer) = node.and_then(|node| ring.status(node)) else { return };
        if matches!(change, Change::CatchesUp(_)) {
            peer.set_behind(true);
        } else if let Some(control) = weak.upgrade().filter(|_| peer.is_up() && peer.state() == NodeState::Normal) {
            peer.set_behind(false);
            control.replication.write_pause.learned(place);
        }
    });
}

/// Returns microseconds since 1970 on a clock with this error.
pub fn epoch_micros(now: Moment, skew: i64) -> u64 {
    (EPOCH_MICROS + now.0 / 1000).saturating_add_signed(skew)
}
