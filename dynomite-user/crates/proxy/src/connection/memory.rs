//! A worker whose connections are buffers in memory: `Input` and time go in, `StreamOutput` comes out. Unit tests and the simulation use it.

use core::net::IpAddr;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind, Read, Write};
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use dynomite_base::{Address, PeerStats, Stat, Stats, lock};
use dynomite_log::call::Submission;
use dynomite_protocol::Decoder;
use dynomite_protocol::peer::PeerServerCodec;
use dynomite_ring::{Node, Topology};
use dynomite_state::{Control, Owed, PeerDirectory, PeerStatus};

use super::client::Client;
use super::descriptors::{DescriptorUse, Descriptors, ReservedDescriptors};
use super::peer_server::{PeerServer, Role};
use super::perform::Io;
use super::transport::{Dial, Interest, PollToken, Readiness, Socket, Transport};
use super::worker::{Host, Worker, WorkerSettings};
use crate::coordinator::{ClientId, Requester};

#[derive(Default)]
pub struct InMemory {
    /// The calls for the log's writer. The test takes them.
    pub submissions: Vec<Submission>,
    /// The connections for the log's writer. The test takes them over, and ignores their `StreamOutput::Close`.
    pub log_links: Vec<StreamId>,
}

/// Identifies a connection of one worker. It is never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(u64);

#[derive(Clone, Copy, Debug)]
pub enum Input<'a> {
    Connected,
    Bytes(&'a [u8]),
    /// The connection takes this many more bytes. A new one takes any number.
    Window(usize),
    /// The other end sends nothing more.
    Closed,
    /// The connection was refused or reset.
    Reset,
}

#[derive(Debug, PartialEq, Eq)]
pub enum StreamOutput {
    Dial(Address),
    Bytes(Vec<u8>),
    /// This end sends nothing more.
    Shutdown,
    Close,
    /// Close the connection, and drop the data in transit.
    Reset,
}

/// All connections of a worker.
#[derive(Clone, Default)]
pub struct Streams(Rc<RefCell<StreamTable>>);

#[derive(Default)]
struct StreamTable {
    open: BTreeMap<StreamId, MemoryEndpoint>,
    next_id: u64,
    outputs: Vec<(StreamId, StreamOutput)>,
    epoch_micros: u64,
}

struct MemoryEndpoint {
    token: PollToken,
    phase: StreamPhase,
    received: VecDeque<u8>,
    window: usize,
    /// The output when it is dropped.
    end: StreamOutput,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StreamPhase {
    Dialing,
    Open,
    Closed,
    Reset,
}

pub struct MemoryStream {
    id: StreamId,
    streams: Streams,
}

/// Peers whose hosts are IP addresses.
#[derive(Default)]
pub struct FixedPeers(Mutex<BTreeMap<(String, u16), Arc<PeerStatus>>>);

impl Worker<InMemory> {
    /// Creates the only worker of a node.
    pub fn in_memory(settings: WorkerSettings, topology: Arc<Topology>, control: Arc<Control>) -> Worker<InMemory> {
        let descriptors = Descriptors::new(usize::MAX, &ReservedDescriptors::default());
        let (peers, log, streams) = (Arc::default(), Arc::default(), Streams::default());
        let io = Io::new(settings.io.clone(), peers, log, descriptors, streams, Stats::alone(), (0, 1));
        Worker::new(InMemory::default(), (), settings, io, topology, control, None)
    }

    /// Adds a connection from a client or a peer.
    pub fn connect(&mut self, requester: Requester) -> StreamId {
        let (index, protocol) = (self.io.clients.vacant_key(), self.settings.protocol);
        let (decoder, role) = if requester == Requester::Client {
            self.control.clients.admit_client(0);
            self.stats.bump(Stat::client_connections);
            (Some(Decoder::new(protocol)), Role::Client)
        } else {
            self.peers_in += 1;
            self.stats.bump(Stat::dnode_client_connections);
            (None, Role::Peer(Box::new(PeerServer::new(PeerServerCodec::new(protocol), Owed::Nothing))))
        };
        let token = PollToken::Client(index);
        let stream = self.io.registry.open(token, StreamPhase::Open);
        let (id, lease) = (stream.id, self.io.descriptors.take(DescriptorUse::Other).expect("there is no limit"));
        self.io.clients.insert(Client::new(stream, token, decoder, role, lease, self.io.now));
        self.coordinator.connect(ClientId(index as u32), requester, self.io.now);
        id
    }

    /// Handles an event. Those of connections that the worker has closed are ignored.
    pub fn input(&mut self, id: StreamId, input: Input<'_>) {
        let mut table = self.io.registry.0.borrow_mut();
        let Some(endpoint) = table.open.get_mut(&id) else { return };
        let mut event = Readiness::default();
        match input {
            Input::Connected => (endpoint.phase, event.is_writable) = (StreamPhase::Open, true),
            Input::Bytes(bytes) => {
                endpoint.received.extend(bytes);
                event.is_readable = true;
            }
            Input::Window(bytes) => (endpoint.window, event.is_writable) = (bytes, bytes > 0),
            Input::Closed if endpoint.phase != StreamPhase::Dialing => {
                (endpoint.phase, event.is_read_closed) = (StreamPhase::Closed, true);
            }
            Input::Closed | Input::Reset => (endpoint.phase, event.is_error) = (StreamPhase::Reset, true),
        }
        let token = endpoint.token;
        drop(table);
        self.on_ready(token, event);
    }

    /// Finishes the wake-up, and those that follow it without an event.
    pub fn outputs(&mut self) -> Vec<(StreamId, StreamOutput)> {
        self.finish_wakeup();
        while !self.io.queued_clients.is_empty() {
            self.finish_wakeup();
        }
        std::mem::take(&mut self.io.registry.0.borrow_mut().outputs)
    }
}

impl Streams {
    /// Sets the wall clock.
    pub fn set_epoch_micros(&self, micros: u64) {
        self.0.borrow_mut().epoch_micros = micros;
    }

    pub fn token_of(&self, id: StreamId) -> Option<PollToken> {
        self.0.borrow().open.get(&id).map(|endpoint| endpoint.token)
    }

    fn open(&self, token: PollToken, phase: StreamPhase) -> MemoryStream {
        let mut table = self.0.borrow_mut();
        let id = StreamId(table.next_id);
        table.next_id += 1;
        table.open.insert(
            id,
            MemoryEndpoint { token, phase, received: VecDeque::new(), window: usize::MAX, end: StreamOutput::Close },
        );
        MemoryStream { id, streams: self.clone() }
    }
}

impl Transport for InMemory {
    type Registry = Streams;
    type Stream = MemoryStream;
    type Directory = FixedPeers;
    type Adoption = ();

    fn dial(streams: &Streams, dial: &Dial<'_>) -> io::Result<MemoryStream> {
        let stream = streams.open(dial.token, StreamPhase::Dialing);
        stream.output(StreamOutput::Dial(dial.address.clone()));
        Ok(stream)
    }

    fn watch(_: &Streams, _: &mut MemoryStream, _: PollToken, _: Interest) -> io::Result<()> {
        Ok(())
    }

    fn deregister(_: &Streams, _: &mut MemoryStream) {}

    fn epoch_micros(streams: &Streams) -> u64 {
        streams.0.borrow().epoch_micros
    }
}

impl Host for InMemory {
    type Listeners = ();
    type FastPath = ();
    type Unconfirmed = ();

    fn serve_log(worker: &mut Worker<InMemory>, stream: MemoryStream) {
        worker.host.log_links.push(stream.id);
    }

    fn submit(worker: &mut Worker<InMemory>, submissions: Vec<Submission>) {
        worker.host.submissions.extend(submissions);
    }
}

impl MemoryStream {
    fn with<R>(&self, act: impl FnOnce(&mut MemoryEndpoint) -> R) -> R {
        act(self.streams.0.borrow_mut().open.get_mut(&self.id).expect("it is open until it is dropped"))
    }

    fn output(&self, output: StreamOutput) {
        self.streams.0.borrow_mut().outputs.push((self.id, output));
    }

    fn phase(&self) -> io::Result<StreamPhase> {
        match self.with(|endpoint| endpoint.phase) {
            StreamPhase::Reset => Err(ErrorKind::ConnectionReset.into()),
            phase => Ok(phase),
        }
    }
}

impl Read for MemoryStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let phase = self.phase()?;
        self.with(|endpoint| {
            if endpoint.received.is_empty() && phase != StreamPhase::Closed {
                return Err(ErrorKind::WouldBlock.into());
            }
            // As with a socket, a short read means that nothing is left.
            endpoint.received.make_contiguous();
            endpoint.received.read(buffer)
        })
    }
}

impl Write for MemoryStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.phase()?;
        let count = self.with(|endpoint| {
            let count = endpoint.window.min(bytes.len());
            endpoint.window -= count;
            count
        });
        if count == 0 {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.output(StreamOutput::Bytes(bytes[..count].to_vec()));
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Socket for MemoryStream {
    fn establish(&mut self) -> io::Result<bool> {
        Ok(self.phase()? != StreamPhase::Dialing)
    }

    fn shutdown_write(&mut self) -> io::Result<()> {
        self.output(StreamOutput::Shutdown);
        Ok(())
    }

    fn forget_unsent(&self) {
        self.with(|endpoint| endpoint.end = StreamOutput::Reset);
    }

    fn take_error(&self) -> io::Result<Option<io::Error>> {
        Ok(self.phase().err())
    }

    fn peer_ip(&self) -> Option<IpAddr> {
        None
    }

    fn peer_name(&self) -> String {
        format!("memory:{}", self.id.0)
    }

    fn local_name(&self) -> String {
        "memory:0".to_owned()
    }
}

impl Drop for MemoryStream {
    fn drop(&mut self) {
        let mut table = self.streams.0.borrow_mut();
        if let Some(endpoint) = table.open.remove(&self.id) {
            table.outputs.push((self.id, endpoint.end));
        }
    }
}

impl PeerDirectory for FixedPeers {
    fn status_of(&self, node: &Node) -> Arc<PeerStatus> {
        let create = || Arc::new(PeerStatus::new(node, || {}));
        lock(&self.0).entry((node.host.clone(), node.port)).or_insert_with(create).clone()
    }

    fn open_own_counts(&self, stats: &Stats) -> Arc<PeerStats> {
        stats.for_peer()
    }

    fn request_lookup(&self, _: &PeerStatus) {}

    fn is_exempt_from_tls(&self, _: IpAddr) -> bool {
        false
    }
}
