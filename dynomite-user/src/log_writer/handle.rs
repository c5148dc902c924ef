//! The writer's thread as the rest of the node sees it: its start, its commands, and what it needs from the node.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

use dynomite_base::{Clock, Stats, lock};
use dynomite_log::call::{Caller, Failure, Outcome, Submission};
use dynomite_log::checkpoint::{Answer, Order};
use dynomite_log::{
    Limits, NodeFacts, NodeId, Observation, OpenBatches, Remainder, Ring, Settings, Status, Vector, Writer,
};
use dynomite_proxy::connection::transport::UnixSocket;
use dynomite_ring::{TokenSet, Topology};
use dynomite_state::WriteTracker;
use mio::{Poll, Registry, Waker};
use tokio::sync::oneshot;

use super::station::Station;
use super::{Key, Thread, WAKER, watchdog};
use crate::net::stream::Stream;

/// The rest of the node, as the writer needs it.
pub trait Surroundings: Send {
    /// Returns this node's id and the ring if they have changed. `next` is a ring that the node is about to use.
    fn changed_ring(&mut self, next: Option<Arc<Topology>>) -> Option<(NodeId, Ring)>;
    fn limits(&self) -> Limits;
    fn is_willing(&self) -> bool;
    fn facts(&mut self) -> NodeFacts;
    /// Returns true if another process serves for this node.
    fn is_replaced(&self) -> bool;
    /// Returns true while a process that this one has replaced serves clients.
    fn has_predecessor(&self) -> bool;
    /// Returns `Some` if the node gives up the log, with true once its workers make no more calls. `peer` has begun to do that.
    fn is_ending(&self, peer: Option<NodeId>) -> Option<bool>;
    /// The log has ended. `None`: this process had no replica.
    fn on_end(&mut self, remainder: Option<Remainder>);
    /// Starts to connect. Returns the stream and the first bytes to send.
    fn dial_node(&self, id: NodeId, attempt: u32) -> Option<(Stream, Vec<u8>)>;
    fn dial_datastore(&mut self) -> io::Result<Stream>;
    /// Connects to the unix socket of the datastore's process, if the node has found one since the last connection.
    fn dial_unix_socket(&mut self) -> Option<Stream>;
    /// Returns the commands that log in to the datastore now.
    fn greeting(&self) -> Vec<Vec<u8>>;
    /// Takes all answers, and passes them to their workers.
    fn answer(&self, answers: &mut Vec<(Caller, Outcome)>);
    /// Tells the clients that cache these keys to forget them.
    fn invalidate(&self, keys: Arc<[Key]>);
    /// Counts an event in the node's metrics.
    fn observe(&mut self, observation: Observation);
    /// When this returns, nothing reads a datastore that is not readable.
    fn set_readable(&mut self, is_readable: bool);
    /// When this returns, no client is told of these batches before a later call leaves them out.
    fn show_open_batches(&self, open: OpenBatches, has_rollback: bool);
    fn show(&mut self, status: Status);
    /// Returns `None` for a datastore that has no checkpoints.
    fn start_checkpointer(&self) -> Option<Checkpointer>;
}

/// The way to the thread that performs `Output::checkpoint`. That thread gives up its work when this value is dropped.
pub struct Checkpointer {
    pub orders: Sender<Order>,
    pub answers: Receiver<Answer>,
    /// The thread has a weak reference.
    pub is_wanted: Arc<()>,
}

pub enum Command {
    Submit(Vec<Submission>),
    /// See `Writer::on_synced`.
    Synced {
        shard: u64,
        ticket: u64,
    },
    /// A connection that another node's writer has opened.
    Link(Stream),
    /// Copy these keys from that replica.
    Copy(NodeId, Vec<Key>, Sender<()>),
    /// Rebuild the datastore. The answer is false if no reachable replica can be the source.
    Rebuild(Sender<bool>),
    /// Keep this node's keys, and replace those of diverged replicas. The answer is false if there are none.
    Resolve(Sender<bool>),
    /// End the report of lost writes in the whole cluster. The answer is true.
    AcceptLoss(Sender<bool>),
    /// See `Writer::merge_shards`.
    MergeShards(Sender<usize>),
    /// The node uses this ring as soon as the sender is dropped.
    Ring(Arc<Topology>, oneshot::Sender<()>),
    /// The workers have ended.
    Stop,
}

/// Sends commands to the writer, from any thread.
#[derive(Clone)]
pub struct Inbox {
    commands: Sender<Command>,
    waker: Arc<Waker>,
    station: Arc<Station>,
    /// The datastore's unix socket. It is no command, because it also counts for a writer that starts later.
    unix_socket: Arc<Mutex<Option<Arc<UnixSocket>>>>,
}

impl Inbox {
    pub fn send(&self, command: Command) {
        self.station.on_queued();
        if self.commands.send(command).is_ok() {
            let _ = self.waker.wake();
        }
    }

    pub fn set_unix_socket(&self, socket: Arc<UnixSocket>) {
        *lock(&self.unix_socket) = Some(socket);
    }

    pub fn unix_socket(&self) -> Option<Arc<UnixSocket>> {
        lock(&self.unix_socket).clone()
    }

    /// Passes the calls of a worker.
    pub fn submit(&self, mut submissions: Vec<Submission>) {
        if self.station.submit_now(&mut submissions) {
            let _ = self.waker.wake();
        } else if !submissions.is_empty() {
            self.send(Command::Submit(submissions));
        }
    }
}

/// A writer without a thread. Commands wait until it is started.
pub struct Prepared {
    pub(super) poll: Poll,
    pub(super) registry: Registry,
    pub(super) station: Arc<Station>,
    pub(super) commands: Receiver<Command>,
    pub(super) inbox: Inbox,
    /// The `Settings::parents` that the previous log of this process has left.
    pub(super) parents: Vec<(TokenSet, Vector)>,
}

pub struct Options {
    pub settings: Settings,
    pub id: NodeId,
    pub directory: PathBuf,
    /// Identifies the node on its host. Only one process with this name has the replica.
    pub name: String,
    pub clock: Clock,
    pub writes: WriteTracker,
    pub stats: Arc<Stats>,
}

pub fn prepare() -> io::Result<(Prepared, Inbox)> {
    let (poll, (sender, commands)) = (Poll::new()?, channel());
    let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
    let (registry, station) = (poll.registry().try_clone()?, Arc::<Station>::default());
    let inbox = Inbox { commands: sender, waker, station: station.clone(), unix_socket: Arc::default() };
    Ok((Prepared { poll, registry, station, commands, inbox: inbox.clone(), parents: Vec::new() }, inbox))
}

impl Prepared {
    /// Runs a writer. If its log ends before the node stops, `ended` gets this value back.
    pub fn start(
        self,
        options: Options,
        surroundings: Box<dyn Surroundings>,
        ended: Sender<Prepared>,
    ) -> io::Result<std::thread::JoinHandle<()>> {
        let settings = Settings { parents: self.parents.clone(), ..options.settings.clone() };
        let writer = Writer::new(settings, options.id, RandomState::new().hash_one(0));
        let run = move || {
            Thread::new(self, options, writer, surroundings).run().into_iter().for_each(|next| _ = ended.send(next));
        };
        std::thread::Builder::new().name("log-watchdog".to_owned()).spawn(move || watchdog::or_abort(run))
    }

    /// Drops the waiting commands, and returns the failures for the calls among them. Calls come only from workers that were
    /// not idle in time at the end of a log.
    pub fn refuse_commands(&self) -> Vec<(Caller, Outcome)> {
        let submissions = self
            .commands
            .try_iter()
            .inspect(|_| self.station.on_taken())
            .filter_map(|command| if let Command::Submit(all) = command { Some(all) } else { None });
        submissions.flatten().filter_map(|one| Some((one.caller()?, Err(Failure::NoReplica)))).collect()
    }
}
