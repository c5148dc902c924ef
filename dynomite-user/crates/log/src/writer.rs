//! The writer of a node: its shards, which share the links and one connection to the datastore. The files below extend `Writer`:
//!
//! | file | job |
//! |---|---|
//! | `partition` | creates, divides and forgets shards |
//! | `shard_merge` | merges shards that have the same owners |
//! | `calls`, `scatter` | passes each call to its shards, and joins their answers |
//! | `censuses` | counts the replicas that have a client's writes |
//! | `links`, `datastore`, `memcached` | passes messages and replies to their shards |
//! | `checkpoints` | takes a checkpoint of the datastore, and reloads the datastore from it |
//! | `flush` | empties a database for all shards at once |
//! | `versions` | announces the version of the log's forms, and follows that of the cluster |
//! | `lifecycle`, `ending` | stops, moves, and gives up the log |
//!
//! The caller begins each wake-up with `set_time`, passes the events, calls `advance`, and performs the output.
//!
//! A change of the ring needs no agreement between the nodes:
//!
//! 1. Each node divides the shards that the new ring cuts, between any two batches (`writer/partition.rs`).
//! 2. New owners and holders find each other through the reports (`shard.rs`), and the new owners copy the keys.
//! 3. The leader makes a new owner a voter, and removes the holder when no owner copies any more.
//! 4. The holder deletes its keys when the owners have its entries and complete datastores (`replica/lifecycle/retirement.rs`).

mod calls;
pub mod census;
mod censuses;
mod checkpoints;
mod datastore;
mod ending;
mod flush;
mod lifecycle;
mod links;
mod memcached;
mod output;
mod partition;
mod scatter;
pub mod shard;
mod shard_merge;
mod versions;

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Moment, Stage};
use smallvec::SmallVec;

use self::datastore::Sender;
use self::output::move_all;
use self::shard::Shard;
use crate::base::rules::Rule;
use crate::base::sorted_map::SortedMap;
use crate::consensus::speculation::OpenBatches;
use crate::context::Context;
use crate::context::observation::Observation;
use crate::context::status::{Impairment, Obstacle, Status};
use crate::datastore::memcached::Driver;
use crate::model::checkpoint::Order;
use crate::model::fault::NodeFacts;
use crate::model::members::Ring;
use crate::model::position::NodeId;
use crate::model::settings::{Limits, Settings};
use crate::model::version::Negotiation;
use crate::replica::Replica;
use crate::storage::record::FilePiece;
use crate::transport::peers::REPORT_PERIOD;
use crate::transport::view::View;
pub use ending::{EndTimer, EndsLog};
pub use output::{FileChange, Output};

type ShardIds = SmallVec<u64, 8>;

pub struct Writer {
    rollbacks: u64,
    /// The state of the node, with which a new shard begins.
    cx: Context,
    /// No two of them have a token in common. A shard exists while this node has a replica of it, or is concerned with it.
    shards: SortedMap<u64, Shard>,
    partition: partition::Partition,
    merge: Option<Box<shard_merge::ShardMerge>>,
    /// The last attempt in which this node has taken part.
    last_merge: u64,
    calls: calls::Calls,
    censuses: Vec<censuses::OpenCensus>,
    checkpoints: checkpoints::Checkpoints,
    links: links::Links,
    versions: Negotiation,
    datastore: datastore::Datastore,
    memcached: Option<Box<Driver>>,
    /// `Some` once the node has begun to give up the log.
    ends: Option<lifecycle::End>,
    out: Output,
}

impl Writer {
    /// `seed` must differ for every process.
    pub fn new(settings: Settings, id: NodeId, seed: u64) -> Writer {
        let (shards, partition, calls, censuses, links, datastore, ends, out) = Default::default();
        let versions = Negotiation::new(settings.version_max);
        Writer {
            rollbacks: 0,
            memcached: settings.has_memcached().then(|| Box::new(Driver::new(seed))),
            cx: Context::new(settings, id, seed),
            shards,
            partition,
            merge: None,
            last_merge: 0,
            calls,
            censuses,
            checkpoints: Default::default(),
            links,
            versions,
            datastore,
            ends,
            out,
        }
    }

    pub fn id(&self) -> NodeId {
        self.cx.id
    }

    pub fn set_time(&mut self, now: Moment, wall_micros: u64) {
        let gap = now.since(self.cx.now);
        if gap > REPORT_PERIOD && Rule::Stall.holds() {
            self.on_stall(gap);
        }
        self.cx.view.set_time(now, wall_micros);
        for shard in self.shards.values_mut() {
            if shard.cx.view.set_time(now, wall_micros) {
                shard.require_review();
            }
        }
    }

    /// A writer wakes at least once in a `REPORT_PERIOD`. This one was busy or had no processor for longer.
    #[cold]
    fn on_stall(&mut self, gap: Duration) {
        tracing::debug!("the writer has not run for {gap:?}");
        for replica in self.shards.values_mut().filter_map(|shard| shard.replica.as_mut()) {
            replica.on_stall(gap, &self.cx);
        }
    }

    /// `Alarms` have shown this lead of the clock. Call it before the datastore's next reply is passed on.
    pub fn on_clock_returned(&mut self, lead: Duration) {
        self.each(|Shard { cx: Context { view, .. }, .. }| view.clocks.on_returned(lead, view.now, view.wall_micros));
    }

    /// The caller has needed this time for the files of an output, whose answers have waited for that.
    pub fn on_files_written(&mut self, took: Duration, output: &mut Output) {
        self.cx.view.on_disk += took;
        self.shards.values_mut().for_each(|shard| shard.cx.view.on_disk += took);
        let replies = output.answers.iter_mut().filter_map(|(_, outcome)| outcome.as_mut().ok());
        let observed = output.observations.iter_mut().filter_map(|observation| match observation {
            Observation::Stages { times, .. } => Some(times),
            _ => None,
        });
        replies.map(|replies| &mut replies.stages).chain(observed).for_each(|times| times.add(Stage::Disk, took));
    }

    /// The sync of a `FileChange::SyncAside` has succeeded.
    #[inline]
    pub fn on_synced(&mut self, shard: u64, ticket: u64) {
        if let Some(Shard { replica: Some(replica), cx, wakes_at, .. }) = self.shards.get_mut(&shard) {
            replica.on_synced(ticket, cx);
            *wakes_at = Moment(0);
        }
    }

    /// Sets the commands at the start of the next connection to the datastore. Call it while there is none.
    pub fn set_greeting(&mut self, greeting: Vec<Vec<u8>>) {
        if self.cx.settings.greeting != greeting {
            let settings = Arc::new(Settings { greeting, ..Settings::clone(&self.cx.settings) });
            self.set_all(|view| view.settings = settings.clone());
        }
    }

    /// After this call `is_readable` is false until the datastore has the keys of all tokens that the ring gives this node.
    pub fn set_ring(&mut self, ring: Ring) {
        if let Some(merge) = &mut self.merge {
            merge.fail("the ring has changed");
            // A closed owner must start its prepared log before the ring gives it an empty one.
            self.advance_merge();
        }
        self.cx.view.ring = Arc::new(ring);
        self.partition.is_due = true;
        self.note_neighbours();
        self.repartition();
    }

    pub fn set_limits(&mut self, limits: Limits) {
        if self.cx.settings.limits != limits {
            let settings = Arc::new(Settings { limits, ..Settings::clone(&self.cx.settings) });
            self.set_all(|view| (view.settings, view.bytes_max) = (settings.clone(), limits.memory));
            self.share();
        }
    }

    #[inline]
    pub fn limits(&self) -> Limits {
        self.cx.settings.limits
    }

    /// Takes the bytes that `Output::pieces` has asked for.
    pub fn on_file_piece(&mut self, shard: u64, piece: FilePiece, bytes: &[u8]) {
        self.with_replica(shard, |replica, cx| replica.on_file_piece(piece, bytes, cx));
    }

    /// A node that is not willing hands over the lead, and passes its calls to other replicas.
    pub fn set_willing(&mut self, is_willing: bool) {
        if self.cx.is_willing != (is_willing && !self.cx.is_closing) {
            self.set_all(|view| view.is_willing = is_willing && !view.is_closing);
        }
    }

    pub fn set_facts(&mut self, facts: NodeFacts) {
        if self.cx.facts != facts {
            self.set_all(|view| view.facts = facts);
        }
    }

    /// Changes the state of the node in every shard.
    fn set_all(&mut self, change: impl Fn(&mut View)) {
        change(&mut self.cx.view);
        self.each(|shard| change(&mut shard.cx.view));
    }

    /// Passes an event to every shard.
    fn each(&mut self, mut act: impl FnMut(&mut Shard)) {
        for shard in self.shards.values_mut() {
            let _span = shard.span();
            shard.require_review();
            act(shard);
        }
    }

    /// Returns a shard for an event that is not routine.
    fn woken(&mut self, id: u64) -> Option<&mut Shard> {
        let shard = self.shards.get_mut(&id)?;
        shard.require_review();
        Some(shard)
    }

    /// Passes such an event to the replica of a shard.
    fn with_replica(&mut self, id: u64, act: impl FnOnce(&mut Replica, &mut Context)) {
        let Some(shard) = self.woken(id) else { return };
        let _span = shard.span();
        if let Some(replica) = &mut shard.replica {
            act(replica, &mut shard.cx);
        }
    }

    fn ids(&self, selects: impl Fn(&Shard) -> bool) -> ShardIds {
        let mut ids = ShardIds::new();
        for (id, shard) in self.shards.iter() {
            if selects(shard) {
                ids.push(*id);
            }
        }
        ids
    }

    fn replicas(&self) -> impl Iterator<Item = (&Replica, &Context)> + Clone {
        self.shards.values().filter_map(|shard| Some((shard.replica.as_ref()?, &shard.cx)))
    }

    /// Returns the replicas whose keys the clients of this node read. A node that has left the ring has only old ones.
    fn read_replicas(&self) -> impl Iterator<Item = (&Replica, &Context)> + Clone {
        self.replicas().filter(|(_, cx)| cx.members.is_owner(cx.id) || !cx.members.is_replica(cx.id))
    }

    /// Replaces all keys by those of other replicas. Returns false if a shard has no source for that.
    pub fn rebuild(&mut self) -> bool {
        let has_sources = self.cx.is_open && self.read_replicas().all(|(replica, cx)| replica.may_be_rebuilt(cx));
        self.each(|Shard { replica, cx, .. }| {
            let is_meant = has_sources && cx.members.is_owner(cx.id);
            replica.iter_mut().filter(|_| is_meant).for_each(|replica| replica.order_rebuild(cx));
        });
        has_sources
    }

    /// Lets this node's keys stay, and those of the other replicas be replaced. Returns false if no replica needs that order.
    pub fn resolve(&mut self) -> bool {
        let mut has_any = false;
        self.each(|Shard { replica, cx, .. }| has_any |= replica.as_mut().is_some_and(|one| one.order_to_prevail(cx)));
        has_any
    }

    /// Ends the report of all losses so far, in the whole cluster.
    pub fn accept_losses(&mut self) {
        let last = self.replicas().map(|(replica, cx)| replica.repair().losses.loss(cx).micros).max().unwrap_or(0);
        self.on_accepted(last.max(self.cx.wall_micros));
    }

    fn on_accepted(&mut self, micros: u64) {
        if micros > self.cx.accepted_micros {
            self.set_all(|view| view.accepted_micros = micros);
        }
    }

    /// Replaces these keys by those of another replica.
    pub fn copy(&mut self, source: NodeId, keys: &[Box<[u8]>]) {
        self.each(|Shard { replica, cx, .. }| {
            replica.iter_mut().for_each(|replica| keys.iter().for_each(|key| replica.copy_from(source, key, cx)));
        });
    }

    /// Returns true while one of these keys waits for its copy.
    pub fn wants_any(&self, keys: &[Box<[u8]>]) -> bool {
        !self.cx.is_open
            || self.replicas().any(|(replica, _)| keys.iter().any(|key| replica.repair().queue.is_wanted(key)))
    }

    pub fn advance(&mut self) -> Output {
        self.repartition();
        let now = self.cx.now;
        let mut has_reviewed = false;
        for id in self.ids(|shard| shard.wakes_at <= now) {
            let is_reviewed = self.shards.get_mut(&id).is_some_and(Shard::advance);
            self.collect(id);
            if is_reviewed {
                self.forget_if_done(id);
                has_reviewed = true;
            }
        }
        self.flush_for_all_shards();
        if !self.censuses.is_empty() {
            self.advance_censuses();
        }
        if self.merge.is_some() {
            self.advance_merge();
        }
        if has_reviewed {
            self.advance_checkpoints();
        }
        self.ask_for_positions();
        self.send_to_memcached();
        self.tell_ending();
        self.tell_acceptance();
        // A new link or another ring makes every shard review.
        if has_reviewed || self.shards.is_empty() || self.versions.is_changing() {
            self.negotiate();
        } else if !self.out.messages.is_empty() {
            self.introduce_shards();
        }
        std::mem::take(&mut self.out)
    }

    /// Takes back the output of the last `advance`, without the parts that the caller has performed. The next `advance`
    /// returns the rest again, and uses the same buffers.
    #[inline]
    pub fn put_back(&mut self, output: Output) {
        let newer = std::mem::replace(&mut self.out, output);
        if !newer.is_empty() {
            self.out.append(newer);
        }
    }

    /// Call it after `advance`, before its output reaches the datastore.
    #[inline]
    pub fn open_batches(&self) -> OpenBatches {
        let mut all = OpenBatches { rollbacks: self.rollbacks, ..OpenBatches::default() };
        self.replicas().for_each(|(replica, _)| replica.add_open_batches(&mut all));
        all
    }

    /// Moves the output of a shard to that of the writer.
    fn collect(&mut self, id: u64) {
        let Some(Shard { cx: Context { out, .. }, .. }) = self.shards.get_mut(&id) else { return };
        if let Some(frame) = out.records.finish() {
            self.out.files.push((id, FileChange::Append(frame)));
        }
        if out.segment.is_some() || !out.pieces.is_empty() {
            self.out.files.extend(out.segment.take().map(|segment| (id, FileChange::Begin(segment))));
            self.out.files.extend(std::mem::take(&mut out.awaits_disk).then_some((id, FileChange::Sync)));
            self.out.pieces.extend(out.pieces.drain(..).map(|piece| (id, piece)));
        }
        self.out.files.extend(out.sync.take().map(|ticket| (id, FileChange::SyncAside(ticket))));
        if !out.revivals.is_empty() {
            self.out.checkpoint.push(Order::Revive(std::mem::take(&mut out.revivals)));
        }
        self.out.closes_datastore |= std::mem::take(&mut out.closes_datastore);
        self.rollbacks += u64::from(std::mem::take(&mut out.has_rollback));
        self.datastore.send(Sender::Shard(id), &mut out.to_datastore, self.memcached.as_deref_mut(), &mut self.out);
        move_all(&mut out.messages, &mut self.out.messages);
        move_all(&mut out.invalidated, &mut self.out.invalidated);
        move_all(&mut out.observations, &mut self.out.observations);
        if self.calls.are_whole() && out.moved.is_empty() {
            return move_all(&mut out.answers, &mut self.out.answers);
        }
        let moved = std::mem::take(&mut out.moved);
        for (caller, outcome) in std::mem::take(&mut out.answers) {
            self.on_answer(caller, Some(outcome));
        }
        for (caller, is_repeated) in moved {
            self.on_moved(caller, is_repeated);
        }
    }

    fn collect_all(&mut self) {
        self.ids(|_| true).into_iter().for_each(|id| self.collect(id));
    }

    fn take_output(&mut self) -> Output {
        self.negotiate();
        std::mem::take(&mut self.out)
    }

    /// Returns when `advance` must be called without an event.
    pub fn wakes_at(&self) -> Moment {
        let censuses = self.censuses.iter().map(censuses::OpenCensus::wakes_at);
        let others = censuses.chain(self.memcached.as_ref().and_then(|driver| driver.wakes_at()));
        self.shards.values().map(|shard| shard.wakes_at).chain(others).min().unwrap_or(Moment(u64::MAX))
    }

    /// Returns true if clients may read this node's datastore.
    pub fn is_readable(&self) -> bool {
        let switching = self.merge.as_ref().and_then(|merge| merge.switching());
        let mut has_replica = switching.is_some();
        for (replica, cx) in self.read_replicas() {
            if !replica.is_readable(cx) && switching.is_none_or(|(tokens, _)| *tokens != cx.tokens) {
                return false;
            }
            has_replica = true;
        }
        has_replica && self.partition.has_own_tokens
    }

    pub fn status(&self) -> Status {
        if let Some((_, status)) = self.merge.as_ref().and_then(|merge| merge.switching()) {
            return status.clone();
        }
        let mut status = Status { counts: self.cx.counts.clone(), version: self.cx.version, ..Status::default() };
        self.shards.values().for_each(|shard| status.counts.add(&shard.cx.counts));
        self.read_replicas().for_each(|(replica, cx)| status.add(replica.describe(cx)));
        let is_held = |cx: &Context| self.cx.ring.has(cx.id) && !self.cx.ring.own.includes(&cx.tokens);
        status.shards_held = self.replicas().filter(|(_, cx)| is_held(cx)).count();
        status.bytes = self.replicas().map(|(replica, _)| replica.state().log.memory()).sum();
        status.has_only_first_database =
            self.cx.settings.has_default_databases && self.cx.settings.databases.count == 1;
        status.checkpoint = self.checkpoint_status();
        status.awaits_resolve = self.replicas().any(|(replica, _)| replica.phase().awaits_operator());
        status.is_needed = self.replicas().any(|(replica, cx)| replica.election().is_needed(cx));
        status.is_drained = !self.cx.is_willing && !status.is_needed && self.is_drained();
        let missing = match (self.cx.is_open, self.partition.has_failed) {
            (false, true) => Some(Status::DISK_FAILED),
            (false, false) => Some("another process has the log"),
            _ if !self.partition.has_own_tokens || status.shards == 0 => Some("the log does not follow the ring yet"),
            _ => None,
        };
        status.obstacle = missing.map(Obstacle::new).or(status.obstacle);
        status.impairment = self.impairment(status.obstacle.as_ref().map(|one| one.cause.as_str()));
        // The shards know only the symptoms of this cause.
        if let Some(cause) = self.memcached.as_ref().and_then(|driver| driver.other_writer.obstacle(self.cx.now)) {
            status.obstacle = Some(Obstacle::new(cause));
            status.inflow = None;
            status.impairment = Some(Impairment { cause: cause.to_owned(), readiness: None });
        }
        status
    }

    /// A node stays ready only if the faults of all its shards are shared, and explain its obstacle.
    fn impairment(&self, obstacle: Option<&str>) -> Option<Impairment> {
        let all = self.shards.values().filter_map(Shard::impairment);
        match (all.min_by_key(|(fault, one)| (one.readiness.is_some(), *fault)), obstacle) {
            (Some((fault, worst)), _) if fault.stops_replica() => Some(worst),
            (_, Some(why)) => Some(Impairment { cause: why.to_owned(), readiness: None }),
            (worst, None) => worst.map(|(_, worst)| worst),
        }
    }
}
