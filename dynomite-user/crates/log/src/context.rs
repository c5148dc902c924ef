//! The state that the router and the replica of one writer share, and their output.

use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;

use crate::call::{Caller, Outcome};
use crate::members::{Member, Members};
use crate::message::{Content, Envelope, Message, ReplicaReport};
use crate::peers::Peers;
use crate::position::{NodeId, Vector};
use crate::record::{Record, Segment};
use crate::recorder::Recorder;
use crate::router::waiters::Waiters;
use crate::rules::Rule;
use crate::status::Counts;
use crate::watches::Watches;

#[derive(Clone, Debug)]
pub struct Settings {
    /// The database that the node serves.
    pub database: u32,
    /// The first commands of a connection to the datastore. Each has one reply.
    pub greeting: Vec<Vec<u8>>,
    /// The limit of the entries in memory. The file has the same entries.
    pub bytes_max: usize,
    /// How many keys a second a replica may copy from others.
    pub keys_per_second: u32,
    /// How long a stable entry is kept, for a datastore that restarts without its last writes.
    pub retention: Duration,
    /// A new replica with an empty datastore that hears of no data for this long begins a cluster.
    pub alone_time: Duration,
    /// The keys that datastores had before the log may become the data of a new cluster.
    pub adopts_keys: bool,
    /// Identifies the boot of the host. Records that were not synced may be lost after another boot.
    pub boot: String,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            database: 0,
            greeting: Vec::new(),
            bytes_max: 256 << 20,
            keys_per_second: 25_000,
            retention: Duration::from_secs(3),
            alone_time: Duration::from_secs(2),
            adopts_keys: true,
            boot: String::new(),
        }
    }
}

impl Settings {
    /// Returns the database of the writer's own keys. Clients see none of them, because it is not the one that is served.
    pub fn own_database(&self) -> u32 {
        if self.database == 15 { 14 } else { 15 }
    }

    /// Returns the names of the writer's own keys, that of the marker first. The last one exists from a change to the log
    /// until the replicas are compared.
    pub fn own_keys(&self) -> [String; 4] {
        ["position", "written", "recorded", "uncompared"].map(|name| self.own_key(name))
    }

    pub(crate) fn own_key(&self, name: &str) -> String {
        format!("dyn_o_mite:log:{}:{name}", self.database)
    }
}

/// The work that a writer leaves to its caller. **The records must be written before anything else is sent.**
#[derive(Debug, Default)]
pub struct Output {
    /// Bytes for the end of the log's current file.
    pub records: Vec<u8>,
    /// After these records a new file begins.
    pub segment: Option<Segment>,
    /// Close the connection to the datastore, and call `Writer::on_datastore_lost`.
    pub closes_datastore: bool,
    pub to_datastore: Vec<u8>,
    /// Each with the node to whose link it is written.
    pub messages: Vec<(NodeId, Envelope)>,
    pub answers: Vec<(Caller, Outcome)>,
}

/// The news of the replica for the router.
#[derive(Debug)]
pub enum Event {
    /// A task was executed. The vector includes its entry.
    Done(u64, Outcome, Vector),
    /// A task was not executed, and may be routed again.
    Returned(u64),
    /// A committed decision contains the call with this id.
    Decided(u64, Option<Bytes>),
}

pub struct Context {
    pub settings: Settings,
    pub id: NodeId,
    /// A random number that identifies this process.
    pub process: u64,
    pub members: Members,
    pub peers: Peers,
    pub now: Moment,
    pub wall_micros: u64,
    /// The hybrid logical clock: the greatest stamp that this node has seen.
    pub clock: u64,
    pub random: fastrand::Rng,
    pub out: Output,
    pub events: Vec<Event>,
    pub counts: Counts,
    pub recorder: Recorder,
    pub watches: Watches,
    pub waiters: Waiters,
    /// False while the node stops, or its state forbids it to serve.
    pub is_willing: bool,
    /// The links are about to be closed, so new calls of this node wait.
    pub is_closing: bool,
}

impl Context {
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
        record.encode(&mut self.out.records);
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
        self.out.messages.push((hop, Envelope { from: self.id, to, micros: self.clock, message }));
    }

    /// Returns the other replicas of this node's shard.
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
