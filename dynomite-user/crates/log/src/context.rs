//! The state that the router and the replica of one shard both change, and their output. Code that changes none of it takes the
//! `View` alone.

pub mod executed;
pub mod observation;
pub mod queue_conflicts;
pub mod stamps;
pub mod status;

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use dynomite_ring::TokenSet;

use self::executed::ExecutedCalls;
use self::observation::Observation;
use self::stamps::Stamps;
use self::status::Counts;
use crate::base::chain::Chain;
use crate::base::stopwatch::Lap;
use crate::datastore::redis::cached_reads::CachedReads;
use crate::datastore::redis::recorder::Recorder;
use crate::datastore::redis::waiters::Waiters;
use crate::datastore::redis::watches::Watches;
use crate::model::call::{Caller, Outcome};
use crate::model::checkpoint::Revival;
use crate::model::position::{NodeId, Vector};
use crate::model::settings::{Names, Settings};
use crate::storage::record::{FilePiece, Frame, Record, Segment};
use crate::transport::message::{Envelope, Message};
use crate::transport::view::View;

/// The part of `Output` that one shard has made.
#[derive(Clone, Debug, Default)]
pub struct ShardOutput {
    pub records: Frame,
    /// After these records a new file begins.
    pub segment: Option<Segment>,
    /// The disk must have that file before the rest of the output is performed.
    pub awaits_disk: bool,
    /// The ticket of a sync that begins behind the records and that file.
    pub sync: Option<u64>,
    pub pieces: Vec<FilePiece>,
    pub revivals: Vec<Revival>,
    pub closes_datastore: bool,
    /// The datastore has got writes that may not count.
    pub has_rollback: bool,
    pub to_datastore: Chain,
    pub messages: Vec<(NodeId, Envelope)>,
    pub answers: Vec<(Caller, Outcome)>,
    /// Calls that were made for the shard before it was divided, and were not executed.
    /// Each has its `Call::is_repeated`.
    pub moved: Vec<(Caller, bool)>,
    pub invalidated: Vec<Bytes>,
    pub observations: Vec<Observation>,
}

/// The news of the replica for the router.
#[derive(Clone, Debug)]
pub enum Event {
    /// A task was executed. The vector includes its entry.
    Done(u64, Outcome, Vector),
    /// The datastore got the batch with a task at the first lap, and answered at the second one.
    Executed(u64, [Lap; 2]),
    /// A task was not executed, and may be routed again.
    Returned(u64),
    /// The same, but the datastore may have executed it.
    Voided(u64),
    /// A committed decision contains the call with this id. The vector includes that decision.
    Decided(u64, Option<Bytes>, Vector),
}

#[derive(Clone)]
pub struct Context {
    pub view: View,
    pub stamps: Stamps,
    pub random: fastrand::Rng,
    /// The ticket of the last sync. A replica must not take the sync of an earlier replica for its own.
    pub last_ticket: u64,
    pub out: ShardOutput,
    pub events: VecDeque<Event>,
    pub counts: Counts,
    pub names: Arc<Names>,
    pub recorder: Recorder,
    pub calls: ExecutedCalls,
    pub cached_reads: CachedReads,
    pub watches: Watches,
    pub waiters: Waiters,
}

/// A change of the view must name it, so there is no `DerefMut`.
impl Deref for Context {
    type Target = View;

    #[inline]
    fn deref(&self) -> &View {
        &self.view
    }
}

impl Context {
    pub fn new(settings: Settings, id: NodeId, seed: u64) -> Context {
        let (names, recorder, bytes_max) =
            (Names::of(&settings).into(), Recorder::new(&settings), settings.limits.memory);
        let settings = Arc::new(settings);
        Context {
            view: View { settings, id, bytes_max, is_willing: true, publishes_inherited: true, ..View::default() },
            stamps: Stamps::default(),
            random: fastrand::Rng::with_seed(seed),
            last_ticket: 0,
            out: ShardOutput::default(),
            events: VecDeque::new(),
            counts: Counts::default(),
            names,
            recorder,
            calls: ExecutedCalls::default(),
            cached_reads: CachedReads::default(),
            watches: Watches::new(0),
            waiters: Waiters::default(),
        }
    }

    /// Returns the state with which a shard begins.
    pub fn for_shard(&mut self, tokens: TokenSet) -> Context {
        let (watches, process) = (Watches::new(self.random.u64(..)), self.random.u64(..u64::MAX / 2));
        let mut cx = Context { watches, random: self.random.fork(), counts: Counts::default(), ..self.clone() };
        (cx.view.tokens, cx.view.process, cx.last_ticket) = (tokens, process, process);
        cx
    }

    pub fn next_stamp(&mut self) -> u64 {
        self.stamps.next(&self.view)
    }

    pub fn see(&mut self, micros: u64) {
        self.stamps.see(micros);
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

    /// The message does not wait for the backlog of the link.
    pub fn send_ahead(&mut self, to: NodeId, message: Message) {
        let before = self.out.messages.len();
        self.send(to, message);
        self.out.messages[before..].iter_mut().for_each(|(_, envelope)| envelope.is_urgent = true);
    }

    pub fn send_through(&mut self, hop: NodeId, to: NodeId, message: Message) {
        self.out.messages.push((hop, self.envelope(to, message)));
    }

    pub fn envelope(&self, to: NodeId, message: Message) -> Envelope {
        Envelope {
            from: self.id,
            to,
            shard: self.tokens.id(),
            micros: self.stamps.last(),
            ..Envelope::of_link(message)
        }
    }
}
