//! This node's replica of one shard: its log, its part in elections, and its batches on the datastore.
//! One batch is in progress at a time, so the next one is planned with everything known. The files below extend `Replica`:
//!
//! | file | job |
//! |---|---|
//! | `batches`, `pace` | plans a batch, and handles its replies; chooses its time |
//! | `apply`, `insertions`, `execute` | the parts of a batch: entries of other replicas, and calls |
//! | `held`, `void` | replies that wait for a majority, and decisions that never get one |
//! | `streams`, `truncation` | receives entries, and drops them |
//! | `doubting`, `lacking` | records the doubts about keys, and keeps decisions from those keys |
//! | `copying`, `rebuild` | gets and gives the values of single keys, or of all |
//! | `flush`, `retirement` | deletes the keys of the shard: for a client, and when other nodes own them |
//! | `witnesses` | makes sure that a shard is new |
//! | `recovery`, `ending` | finds the position of a datastore after a restart, and gives up the log |

mod apply;
mod batches;
mod copying;
mod doubting;
mod ending;
mod eviction;
mod execute;
mod flush;
mod held;
mod insertions;
mod lacking;
mod observe;
mod pace;
mod rebuild;
mod recovery;
mod retirement;
mod streams;
mod truncation;
mod void;
mod witnesses;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;

use crate::context::Context;
use crate::doubts::{Doubts, Trouble};
use crate::election::Election;
use crate::entry::{Entry, Voter};
use crate::marker::{Executed, Lineage, Place};
use crate::members::Member;
use crate::merge::Window;
use crate::message::{Content, Fitness, Message, ReplicaReport};
use crate::position::{GENERATION, NodeId, Origin, Vector};
use crate::record::{Record, Segment, State, header};
use crate::status::{PeerLag, Status};
use crate::store::Store;
use batches::Flight;
pub use ending::{Left, Remainder};
pub use execute::Job;

#[derive(Clone, Default)]
enum Connection {
    #[default]
    Down,
    /// The replies to the first commands are awaited.
    Greeting,
    Idle,
    Busy(Box<Flight>),
}

/// A replica that stops takes no more messages, and applies its log. Its last batch writes only the marker.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Seal {
    #[default]
    Open,
    Wanted,
    Sent,
}

#[derive(Clone, Default)]
pub struct Replica {
    pub store: Store,
    pub election: Election,
    /// The committed entries that the datastore has.
    pub applied: Vector,
    /// How often the log has skipped entries.
    pub skips: u64,
    /// The entries that each other replica is known to have logged, as the files say. `None`: it needs a rebuild.
    delivered: BTreeMap<NodeId, Option<Vector>>,
    /// The entries that each has reported to this process as applied. They outlast its last report.
    applied_at: BTreeMap<NodeId, Vector>,
    executed: Option<Executed>,
    doubts: Doubts,
    window: Window,
    window_cleared_at: Moment,
    lineage: Lineage,
    /// The datastore has every key, apart from those in `doubts`.
    is_whole: bool,
    has_own_keys: bool,
    /// This log has begun at a sealed marker.
    was_sealed: bool,
    /// The incarnations that were present when this datastore became the source of all.
    founders: Vec<Origin>,
    /// The replicas that were not heard when this one began a cluster, and never since. They may have data.
    strangers: Vec<NodeId>,
    /// The last `Record::State`.
    saved: State,
    /// The bytes that were recorded since the current file began.
    segment_bytes: usize,

    connection: Connection,
    /// Identifies the connection.
    session: u64,
    /// The names for this shard's marker, and those under which the datastore has the last one. They differ for the part of a
    /// shard that has not written a marker yet.
    place: Place,
    found_at: Place,
    /// The datastore has a marker of any shard.
    has_markers: bool,
    /// The marker in the datastore, and its `applied`.
    marker: Option<Vec<u8>>,
    stored: Vector,
    checks_libraries: bool,
    /// Functions get `recorder::DATACENTER` only then, because one that is loaded past the node would see that argument.
    functions_add_entries: bool,
    /// Libraries that must be loaded again with the recorder.
    bare_libraries: Vec<Vec<u8>>,
    /// Why the datastore cannot be used, and since when that is known.
    refusal: Option<(String, Moment)>,
    last_batch_at: Moment,
    steady_batches: u32,
    /// `Flight::written` of a decision that the datastore has not answered, until the next leader is told.
    unanswered: Vec<u8>,
    suspects: Option<void::Suspects>,
    /// When a value that may contain a void write has last stayed, because no replica had a clean one.
    kept_void_at: Option<Moment>,
    /// Since when this process has known of no wrong value in the datastore.
    untainted_since: Option<Moment>,
    seal: Seal,
    /// A flush waits for a list of all keys, and the list that the last batch has made.
    needs_listing: bool,
    listed: Option<Vec<Bytes>>,

    held: VecDeque<held::Held>,
    streams: streams::Streams,
    checkpoints: VecDeque<truncation::Checkpoint>,
    copying: copying::Copying,
    eviction: eviction::Eviction,
    rebuild: rebuild::Rebuild,
    retirement: retirement::Retirement,
}

impl Replica {
    pub fn on_message(&mut self, from: NodeId, message: Message, cx: &mut Context) {
        if self.seal != Seal::Open || self.is_deleting() {
            return;
        }
        let is_in_group = cx.members.group().any(|id| id == from);
        match message {
            // A node that has left may still deliver its last entries.
            Message::Entries { entries, more } => self.on_entries(from, entries, more, cx),
            _ if !cx.members.is_replica(from) => {}
            Message::Fetch { logged } => self.on_fetch(from, &logged, cx),
            Message::Want { .. } | Message::Scan { .. } => self.copying.serve(from, message, cx.now),
            Message::Images { id, images, taken } => self.on_images(from, id, images, taken, cx),
            Message::Keys { id, keys, cursor, session } => self.on_keys(id, &keys, cursor, session, cx),
            _ if !is_in_group => {}
            Message::Ask { .. } if !self.may_grant(from, cx) => {}
            Message::Ask { .. } => self.election.on_ask(from, &message, &self.store, cx),
            Message::Grant { term, is_trial, origin } => {
                self.election.on_grant(Voter(from, origin), term, is_trial, &mut self.store, cx);
            }
            Message::Propose(proposal) => self.election.on_propose(from, proposal, cx),
            Message::Confirm(confirmation) => self.election.on_confirm(from, confirmation),
            Message::Suspects { keys } => self.on_suspects(&keys, cx),
            Message::HandOver { term } => self.election.on_hand_over(term, &mut self.store, cx),
            _ => {}
        }
        self.take_void(cx);
    }

    /// Accepts what has arrived, and does what the election needs.
    pub fn advance(&mut self, cx: &mut Context) {
        self.retire_if_due(cx);
        if self.is_deleting() {
            return;
        }
        self.report_suspects(cx);
        self.accept_entries(cx);
        while self.election.accept_proposals(&mut self.store, cx) && self.accept_entries(cx) {}
        let fitness = self.fitness(cx);
        if !cx.members.is_replica(cx.id) {
            self.election.step_down("it is no member");
        // New owners that have heard no complete replica may not know that the shard has voters.
        } else if (self.is_whole || !self.election.voters().is_empty() || cx.has_other_copy())
            && !self.awaits_witnesses(cx)
        {
            self.election.campaign_if_due(fitness == Fitness::Fit, &mut self.store, cx);
        }
        if !matches!(&self.connection, Connection::Busy(flight) if flight.decides()) {
            self.election.change_voters(&self.store, cx);
        }
        self.election.advance(&mut self.store, cx);
        self.election.hand_over(fitness, &self.store, cx);
        self.take_void(cx);
        let is_clean = self.is_clean();
        self.election.confirm(is_clean, cx);
        self.release_held(cx);
        self.give_up_decisions(cx);
        self.continue_rebuild(cx);
        self.ask_for_keys(cx);
        self.untainted_since = self.is_untainted().then(|| self.untainted_since.unwrap_or(cx.now));
    }

    /// The link to this node is new, or its datastore is back, so an earlier question or its answer may be lost.
    pub fn repeat_questions(&mut self, to: NodeId) {
        self.copying.forget_question(to);
        self.streams.forget_fetch(to);
    }

    /// Does the periodic work.
    pub fn tick(&mut self, cx: &mut Context) {
        if self.is_deleting() {
            return;
        }
        self.fetch_missing(cx);
        self.truncate(cx);
        self.settle_unanswerable(cx);
        self.forget_answers(cx);
    }

    /// Returns an entry of the log, or a proposed decision.
    fn entry<'a>(store: &'a Store, election: &'a Election, origin: Origin, number: u64) -> Option<&'a Arc<Entry>> {
        store.get(origin, number).or_else(|| election.get_proposed(origin, number))
    }

    /// Returns the vector together with the decisions that this replica has executed as the leader.
    fn reached(&self, applied: &Vector) -> Vector {
        let mut reached = applied.clone();
        self.executed.into_iter().for_each(|executed| reached.raise(executed.stream, executed.number));
        reached
    }

    /// Returns the last decision that the datastore has, if it is not committed.
    fn speculation(&self) -> Option<Executed> {
        self.executed.filter(|executed| executed.number > self.store.logged().get(executed.stream))
    }

    /// Returns why the datastore must not be read, and whether it can execute calls all the same.
    fn obstacle(&self, now: Moment) -> Option<(&str, Fitness)> {
        let why = match (&self.connection, &self.refusal) {
            (_, Some((why, _))) => why,
            (Connection::Down | Connection::Greeting, _) => "the log has no connection to the datastore",
            (Connection::Busy(flight), _) if flight.is_overdue(now) => "the datastore does not answer the log",
            _ if !self.is_whole => self.rebuild.describe(),
            _ if self.doubts.count(Trouble::Tainted) > 0 => {
                return Some(("keys are being copied from another replica", Fitness::Behind));
            }
            _ if self.streams.is_catching_up() => return Some(("the datastore is catching up", Fitness::Behind)),
            _ => return None,
        };
        Some((why, Fitness::Unable))
    }

    pub fn is_down(&self) -> bool {
        matches!(self.connection, Connection::Down)
    }

    pub fn is_busy(&self) -> bool {
        matches!(self.connection, Connection::Busy(_) | Connection::Greeting)
    }

    /// Returns true while timers may have something to do between two reports.
    pub fn is_unsettled(&self, cx: &Context) -> bool {
        self.election.leader(cx).is_none() || self.doubts.len() > 0 || self.fitness(cx) != Fitness::Fit
    }

    pub fn is_readable(&self, now: Moment) -> bool {
        self.obstacle(now).is_none()
    }

    pub fn fitness(&self, cx: &Context) -> Fitness {
        let best = match cx.members.replicas().find(|member| member.id == cx.id).filter(|_| cx.is_willing) {
            Some(Member { is_owner: true, .. }) => Fitness::Fit,
            Some(_) => Fitness::Behind,
            None => Fitness::Unable,
        };
        self.obstacle(cx.now).map_or(best, |(_, fitness)| fitness.min(best))
    }

    pub fn report(&self, cx: &Context) -> ReplicaReport {
        let content = match self.connection {
            _ if self.is_whole => Content::Whole,
            Connection::Down | Connection::Greeting => Content::Unknown,
            _ if self.rebuild.is_foreign => Content::Unknown,
            _ => self.rebuild.content(),
        };
        ReplicaReport {
            origin: self.election.origin,
            logged: self.store.logged().clone(),
            applied: self.applied.clone(),
            floor: self.store.floor().clone(),
            granted: self.election.granted,
            is_leader: self.election.led_term().is_some(),
            is_owner: cx.members.is_owner(cx.id),
            content,
            founders: self.founders.clone(),
        }
    }

    fn state(&self, cx: &Context) -> State {
        State {
            ranges: cx.tokens.ranges().to_vec(),
            origin: self.election.origin,
            boot: cx.settings.boot.clone(),
            lineage: self.lineage,
            is_whole: self.is_whole,
            has_own_keys: self.has_own_keys,
            founders: self.founders.clone(),
            floor: self.saved.floor.clone(),
            granted: self.election.granted,
            base: self.election.base.clone(),
        }
    }

    /// Records the state if it has changed, and begins a new file if the current one is long.
    pub fn save(&mut self, cx: &mut Context) {
        let State { origin, lineage, is_whole, has_own_keys, granted, base, .. } = &self.saved;
        let election = &self.election;
        if (*origin, *lineage, *is_whole, *has_own_keys, *granted, base)
            != (election.origin, self.lineage, self.is_whole, self.has_own_keys, election.granted, &election.base)
        {
            self.record_state(cx);
        }
        self.segment_bytes += cx.out.records.bytes();
        // A file begins with the doubts, which must stay a small part of it.
        if self.segment_bytes > cx.bytes_max / 16 + 256 * self.doubts.len() {
            self.begin_segment(false, cx);
        }
    }

    fn record_state(&mut self, cx: &mut Context) {
        self.saved = self.state(cx);
        cx.record(&Record::State(Box::new(self.saved.clone())));
    }

    /// This replica is now that of a part of its shard, and has no files yet.
    pub fn on_divided(&mut self, cx: &mut Context) {
        (self.place, cx.is_alone) = (Place::of(&cx.tokens), false);
        let foreign: Vec<Bytes> = self.doubts.iter().map(|(key, _)| key.clone()).filter(|key| !cx.holds(key)).collect();
        foreign.iter().for_each(|key| _ = self.doubts.remove(key));
        self.listed.iter_mut().for_each(|keys| keys.retain(|key| cx.is_in_range(key)));
        self.restart_deletion();
        self.begin_segment(true, cx);
    }

    /// A file has the forms of one version, so that a release that cannot read them refuses it.
    pub fn on_new_version(&mut self, cx: &mut Context) {
        self.begin_segment(false, cx);
    }

    /// The first file of a shard has all entries.
    fn begin_segment(&mut self, is_first: bool, cx: &mut Context) {
        self.saved.floor = self.store.floor().clone();
        self.saved = self.state(cx);
        let mut start = header(cx.version);
        let proposed = self.election.proposed.iter().cloned().map(Record::Proposed);
        let doubts = self.doubts.iter().filter(|(_, doubt)| doubt.is_recorded);
        let doubts = doubts.flat_map(|(key, doubt)| Record::of_doubt(key, doubt, &self.doubts));
        let first = [Record::Begin, Record::State(Box::new(self.saved.clone())), Record::Applied(self.applied.clone())];
        let delivered = self.delivered.iter().map(|(id, logged)| Record::Delivered(*id, logged.clone()));
        let entries =
            is_first.then(|| self.store.beyond(self.store.floor())).into_iter().flatten().cloned().map(Record::Entry);
        let records = first.into_iter().chain(delivered).chain(entries).chain(proposed).chain(doubts);
        records.for_each(|record| record.encode(&mut start));
        self.segment_bytes = 0;
        cx.out.segment = Some(Segment { start, logged: self.store.logged().clone(), floor: self.saved.floor.clone() });
    }

    /// Returns true if a stop would now disturb no other node: this one does not lead, and the others have its entries.
    pub fn may_stop(&self, cx: &Context) -> bool {
        let has_successor = cx.members.group().any(|id| cx.peers.fitness(id, cx.now) == Fitness::Fit);
        let has_all = |report: &ReplicaReport| {
            [self.election.origin, self.election.base.stream].iter().all(|origin| {
                let is_own = *origin == self.election.origin || self.executed.is_some();
                !is_own || report.logged.get(*origin) >= self.executed_or_logged(*origin)
            })
        };
        let is_needed =
            self.election.led_term().is_some() && has_successor || matches!(self.connection, Connection::Busy(_));
        !is_needed && cx.reachable().all(|(_, report)| has_all(report))
    }

    /// Returns true if the shard would lose nothing with this replica.
    pub fn is_drained(&self, cx: &Context) -> bool {
        let own = Vector::of(self.election.origin, self.store.logged().get(self.election.origin));
        let has_own = |report: &ReplicaReport| report.content == Content::Whole && report.logged.includes(&own);
        self.is_deleting()
            || self.may_stop(cx) && self.held.is_empty() && cx.reachable().any(|(_, report)| has_own(report))
    }

    /// Call this while the node closes and has no call in progress.
    pub fn seal_if_due(&mut self, cx: &Context) {
        if self.seal == Seal::Open && self.may_stop(cx) {
            self.seal = Seal::Wanted;
        }
    }

    pub fn is_sealed(&self) -> bool {
        match self.connection {
            Connection::Down | Connection::Greeting => self.seal != Seal::Open,
            Connection::Idle => self.seal == Seal::Sent || self.seal == Seal::Wanted && self.refusal.is_some(),
            Connection::Busy(_) => false,
        }
    }

    /// Returns true if the marker says all about the datastore, and another replica has this one's entries.
    fn may_seal(&self, cx: &Context) -> bool {
        let own = Vector::of(self.election.origin, self.applied.get(self.election.origin));
        let has_own =
            |member: &Member| cx.peers.last_report(member.id).is_some_and(|report| report.logged.includes(&own));
        let is_shared = cx.others().any(has_own) || cx.others().next().is_none();
        let is_final = self.doubts.len() == 0 && self.reached(&self.applied) == self.applied;
        self.is_whole && is_final && is_shared && !self.awaits_witnesses(cx)
    }

    fn executed_or_logged(&self, origin: Origin) -> u64 {
        let executed = self.executed.filter(|executed| executed.stream == origin).map(|executed| executed.number);
        executed.unwrap_or(u64::MAX).min(self.store.logged().get(origin))
    }

    pub fn describe(&self, cx: &Context) -> Status {
        let lag = |member: &Member| {
            let mut applied = cx.peers.last_report(member.id).map(|report| report.applied.clone()).unwrap_or_default();
            applied.raise(GENERATION, self.store.floor().get(GENERATION));
            PeerLag {
                id: member.id,
                is_reachable: cx.peers.is_reachable(member.id, cx.now),
                entries: self.store.logged().beyond(&applied),
                age: self.store.waiting_since(&applied).map_or(Duration::ZERO, |since| cx.now.since(since)),
            }
        };
        Status {
            obstacle: self.obstacle(cx.now).map(|(why, _)| why.to_owned()),
            leader: self.election.leader(cx),
            term: self.election.granted.0,
            awaited: self.election.awaited(cx).into_iter().chain(self.awaited_witnesses(cx)).collect(),
            is_full: self.is_full(cx),
            has_foreign_keys: self.rebuild.is_foreign,
            unapplied: self.store.logged().beyond(&self.applied),
            keys_in_doubt: self.doubts.len(),
            keys_refused: self.doubts.refused().len(),
            peers: cx.others().map(lag).collect(),
            ..Status::default()
        }
    }
}
