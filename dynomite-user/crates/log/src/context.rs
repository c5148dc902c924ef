//! The state that the router and the replica of one shard share, and their output.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::resp::encode;
use dynomite_protocol::{Database, Databases};
use dynomite_ring::{Partitioner, Token, TokenSet};

use crate::call::{Caller, Outcome};
use crate::effect::FUNCTIONS;
use crate::members::{Member, Members, Ring};
use crate::message::{Content, Envelope, Message, ReplicaReport};
use crate::peers::Peers;
use crate::position::{NodeId, Vector};
use crate::record::{Frame, Record, Segment};
use crate::recorder::Recorder;
use crate::router::waiters::Waiters;
use crate::rules::Rule;
use crate::status::Counts;
use crate::version::Version;
use crate::watches::Watches;

#[derive(Clone, Debug)]
pub struct Settings {
    pub databases: Databases,
    pub partitioner: Partitioner,
    /// The first commands of a connection to the datastore. Each has one reply.
    pub greeting: Vec<Vec<u8>>,
    /// The limit of the entries of all shards in memory. The files have the same entries.
    pub bytes_max: usize,
    /// How many keys a second a replica may copy from others.
    pub keys_per_second: u32,
    /// How long a stable entry is kept, for a datastore that restarts without its last writes.
    pub retention: Duration,
    /// A new replica with an empty datastore that hears of no data for this long begins a cluster.
    pub alone_time: Duration,
    /// The keys that datastores had before the log may become the data of a new cluster.
    pub adopts_keys: bool,
    /// The log begins in a plain cluster in which only the rack of this node has data.
    pub has_only_copy: bool,
    /// Identifies the boot of the host. Records that were not synced may be lost after another boot.
    pub boot: String,
    /// The newest version that the writer reads. Only tests lower it.
    pub version_max: Version,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            databases: Databases::default(),
            partitioner: Partitioner::default(),
            greeting: Vec::new(),
            bytes_max: 256 << 20,
            keys_per_second: 25_000,
            retention: Duration::from_secs(3),
            alone_time: Duration::from_secs(2),
            adopts_keys: true,
            has_only_copy: false,
            boot: String::new(),
            version_max: Version::NEWEST,
        }
    }
}

impl Settings {
    /// Returns the database of the writer's own keys. Clients see none of them, because it is not served.
    pub fn own_database(&self) -> u32 {
        if self.databases.first == 15 { 14 } else { 15 }
    }

    /// Returns the key with the markers of all shards, and the key that exists from a change to the log until the replicas are
    /// compared.
    pub fn own_keys(&self) -> [String; 2] {
        ["positions", "uncompared"].map(|name| self.own_key(name))
    }

    /// Returns the further key that belongs to a field of the markers' key.
    pub fn own_key_of(&self, field: &[u8]) -> Option<String> {
        crate::marker::tokens_of_field(field).map(|tokens| self.own_key(&crate::marker::Place::of(&tokens).recorded))
    }

    #[inline]
    pub fn token(&self, key: &[u8]) -> Token {
        self.partitioner.token(key)
    }

    pub(crate) fn own_key(&self, name: &str) -> String {
        format!("dyn_o_mite:log:{}:{name}", self.databases.first)
    }
}

/// The part of `Output` that one shard has made.
#[derive(Clone, Debug, Default)]
pub struct ShardOutput {
    pub records: Frame,
    /// After these records a new file begins.
    pub segment: Option<Segment>,
    pub closes_datastore: bool,
    pub to_datastore: Vec<u8>,
    pub messages: Vec<(NodeId, Envelope)>,
    pub answers: Vec<(Caller, Outcome)>,
    /// Calls that were made for the shard before it was divided, and were not executed.
    /// Each has its `Call::is_repeated`.
    pub moved: Vec<(Caller, bool)>,
}

/// The parts of the settings that every batch has, ready to be sent.
pub struct Names {
    pub positions: String,
    pub recording: String,
    pub select_own: Vec<u8>,
    pub select_first: Vec<u8>,
}

impl Names {
    fn of(settings: &Settings) -> Names {
        let [positions, recording] = ["positions", "recording"].map(|name| settings.own_key(name));
        let mut select_own = Vec::new();
        encode::command(&["SELECT", &settings.own_database().to_string()], &mut select_own);
        Names { positions, recording, select_own, select_first: settings.databases.select(Database::FIRST) }
    }
}

/// The news of the replica for the router.
#[derive(Clone, Debug)]
pub enum Event {
    /// A task was executed. The vector includes its entry.
    Done(u64, Outcome, Vector),
    /// A task was not executed, and may be routed again.
    Returned(u64),
    /// The same, but the datastore may have executed it.
    Voided(u64),
    /// A committed decision contains the call with this id.
    Decided(u64, Option<Bytes>),
}

#[derive(Clone)]
pub struct Context {
    pub settings: Arc<Settings>,
    pub id: NodeId,
    pub tokens: TokenSet,
    /// The version that the cluster uses.
    pub version: Version,
    /// A random number that identifies this process, from the moment at which it has begun to deal with these tokens.
    pub process: u64,
    pub ring: Arc<Ring>,
    pub members: Members,
    pub peers: Peers,
    pub now: Moment,
    pub wall_micros: u64,
    /// The hybrid logical clock: the greatest stamp that this node has seen.
    pub clock: u64,
    pub random: fastrand::Rng,
    pub out: ShardOutput,
    pub events: Vec<Event>,
    pub counts: Counts,
    pub names: Arc<Names>,
    pub recorder: Recorder,
    pub watches: Watches,
    pub waiters: Waiters,
    /// False while the node stops, or its state forbids it to serve.
    pub is_willing: bool,
    /// The links are about to be closed, so new calls of this node wait.
    pub is_closing: bool,
    /// The replica ends after that.
    pub seals: bool,
    /// This process has the files of the log.
    pub is_open: bool,
    /// A node of this rack has had a link to this one, and has none now.
    pub misses_neighbour: bool,
    /// The cluster has begun a newer log.
    pub is_outdated: bool,
    /// The node has no other replica. Then every key of the datastore belongs to this one, whatever its token is.
    pub is_alone: bool,
    /// This replica's share of `Settings::bytes_max`.
    pub bytes_max: usize,
    /// The number of this node's replicas that share `Settings::keys_per_second`.
    pub copiers: u32,
    /// The replicas of a node are rebuilt one after the other, and it is this one's turn.
    pub may_scan: bool,
    /// Of the parts of a shard, this one publishes the messages in entries of the whole.
    pub publishes_inherited: bool,
    /// Since when a node without a replica asks for reports.
    pub asks_since: Moment,
}

impl Context {
    pub fn new(settings: Settings, id: NodeId, seed: u64) -> Context {
        Context {
            names: Names::of(&settings).into(),
            recorder: Recorder::new(&settings),
            watches: Watches::new(0),
            bytes_max: settings.bytes_max,
            settings: Arc::new(settings),
            id,
            tokens: TokenSet::default(),
            version: Version::OLDEST,
            process: 0,
            ring: Arc::default(),
            members: Members::default(),
            peers: Peers::default(),
            now: Moment(0),
            wall_micros: 0,
            clock: 0,
            random: fastrand::Rng::with_seed(seed),
            out: ShardOutput::default(),
            events: Vec::new(),
            counts: Counts::default(),
            waiters: Waiters::default(),
            is_willing: true,
            is_closing: false,
            seals: false,
            is_open: false,
            misses_neighbour: false,
            is_outdated: false,
            is_alone: false,
            copiers: 0,
            may_scan: false,
            publishes_inherited: true,
            asks_since: Moment(0),
        }
    }

    /// Returns the state with which a shard begins.
    pub fn for_shard(&mut self, tokens: TokenSet) -> Context {
        let (watches, process) = (Watches::new(self.random.u64(..)), self.random.u64(..u64::MAX / 2));
        Context { tokens, watches, process, random: self.random.fork(), counts: Counts::default(), ..self.clone() }
    }

    #[inline]
    pub fn is_in_range(&self, key: &[u8]) -> bool {
        self.tokens.contains(self.settings.token(Database::of_name(key).1))
    }

    /// Returns true if this replica is responsible for a key of its datastore. A script may write a key of any token.
    pub fn holds(&self, key: &[u8]) -> bool {
        (self.is_alone || key == FUNCTIONS || self.is_in_range(key))
            && self.settings.databases.contains(Database::of_name(key).0)
    }

    pub fn next_stamp(&mut self) -> u64 {
        self.clock = self.wall_micros.max(self.clock.saturating_add(1));
        self.clock
    }

    pub fn see(&mut self, micros: u64) {
        if Rule::Clock.holds() {
            self.clock = self.clock.max(micros);
        }
    }

    pub fn record(&mut self, record: &Record) {
        self.out.records.push(record);
    }

    /// Sends a message if the node is heard. Returns false otherwise.
    pub fn send_if_heard(&mut self, to: NodeId, message: Message) -> bool {
        let hop = self.peers.next_hop(to, self.now);
        hop.map(|hop| self.send_through(hop, to, message)).is_some()
    }

    /// Sends a message on any way that may work.
    pub fn send(&mut self, to: NodeId, message: Message) {
        if let Some(hop) = self.peers.next_hop(to, self.now).or(Some(to).filter(|to| self.peers.is_linked(*to))) {
            self.send_through(hop, to, message);
        }
    }

    pub fn send_through(&mut self, hop: NodeId, to: NodeId, message: Message) {
        self.out.messages.push((hop, self.envelope(to, message)));
    }

    pub fn envelope(&self, to: NodeId, message: Message) -> Envelope {
        Envelope { from: self.id, to, shard: self.tokens.id(), micros: self.clock, message, announcement: None }
    }

    /// Returns the other replicas of the shard.
    pub fn others(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.replicas().filter(|member| member.id != self.id)
    }

    /// Returns the other replicas that are reachable with their reports, those of this datacenter first.
    pub fn reachable(&self) -> impl Iterator<Item = (&Member, &ReplicaReport)> {
        let is_near = |member: &&Member| member.datacenter == self.members.datacenter;
        let others = self.others().filter(is_near).chain(self.others().filter(move |member| !is_near(member)));
        others.filter_map(|member| Some((member, self.peers.report(member.id, self.now)?)))
    }

    /// Returns true if another replica runs and was complete at its last report. That report may be old after a pause of this node.
    pub fn has_other_copy(&self) -> bool {
        let runs = |id| self.peers.is_linked(id) || self.peers.is_reachable(id, self.now);
        let is_whole = |id| self.peers.last_report(id).is_some_and(|report| report.content == Content::Whole);
        self.others().any(|member| runs(member.id) && is_whole(member.id))
    }

    /// Returns this node's position among the replicas, by which they take turns.
    pub fn rank(&self) -> u32 {
        self.members.replicas().position(|member| member.id == self.id).unwrap_or_default() as u32
    }
}
