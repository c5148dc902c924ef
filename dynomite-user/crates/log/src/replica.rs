//! This node's replica of one shard: its log, its part in elections, and its batches on the datastore.
//! One batch is in progress at a time, so the next one is planned with everything known.
//!
//! `ReplicaState` has what all parts read, and `Repair` the keys that may differ. The modules below connect them:
//!
//! | module | job |
//! |---|---|
//! | `steady` | the steps that a healthy request needs |
//! | `batches` | plans a batch with its marker, handles its replies, and chooses its time and size |
//! | `apply` | `Applier`: the commands for the entries, flushes and images of other replicas |
//! | `execute` | `Executor`: the calls of a batch; `HeldReplies`: the replies that wait for a majority |
//! | `redis`, `cache` | the calls for Redis, and those for memcached |
//! | `streams`, `bridge` | receives and serves entries, or skips those that exist only as keys |
//! | `retention` | saves and syncs the state, keeps a checkpoint, drops entries, and gets them back from the files |
//! | `flushes` | `Flushes`: notices that another client has flushed the datastore |
//! | `lifecycle` | the start, a reload, the search for a source, a rebuild, and the end |
//! | `service` | says how well the replica can serve |

mod apply;
mod batches;
mod bridge;
mod cache;
mod execute;
mod flushes;
mod lifecycle;
mod redis;
mod retention;
mod service;
mod steady;
mod streams;

use std::collections::VecDeque;

use dynomite_ring::TokenSet;

use self::apply::flush::Listing;
use self::apply::replay::Replay;
use self::batches::flight::Flight;
use self::batches::markers::Markers;
use self::batches::pace::Pace;
use self::batches::session::Session;
use self::execute::Executor;
use self::execute::held::HeldReplies;
use self::lifecycle::reload::Reload;
use self::lifecycle::retirement::Retirement;
use self::lifecycle::search::Search;
use self::retention::checkpoints::Checkpoints;
use self::retention::datacenters::Levels;
use self::retention::files::Files;
use self::retention::syncs::Syncs;
use self::retention::truncation::Stability;
use self::streams::backlog::Backlog;
use crate::consensus::election::Election;
use crate::context::Context;
use crate::context::observation::UnconfirmedWrites;
use crate::merge::Window;
use crate::model::entry::Voter;
use crate::model::history::Span;
use crate::model::position::{NodeId, Origin, Vector};
use crate::repair::Repair;
use crate::repair::key::Facts;
use crate::repair::queue::Exit;
use crate::state::ReplicaState;
use crate::state::identity::Rivals;
use crate::state::phase::{Phase, Stop};
use crate::storage::delivery::Delivery;
use crate::storage::recall::Recall;
use crate::storage::store::Store;
use crate::transport::feed::Feed;
use crate::transport::message::{Fitness, Message, Report};
use crate::transport::view::View;
pub use batches::batch_limit::{COSTLY_SHARERS_MAX, REPLY_BYTES, limit_by_size};
pub use execute::job::{Job, RemoteCaller};
pub use lifecycle::ending::{Left, Remainder};
pub use redis::late_deletions::WRITTEN_LATER;

#[derive(Clone)]
pub struct Replica {
    state: ReplicaState,
    repair: Repair,
    flushes: flushes::Flushes,
    rivals: Rivals,
    retirement: Retirement,

    streams: streams::Streams,
    feed: Feed,
    backlog: Backlog,
    delivery: Delivery,
    unconfirmed: UnconfirmedWrites,
    stabilities: VecDeque<Stability>,
    files: Files,
    syncs: Syncs,
    checkpoints: Checkpoints,
    levels: Levels,
    reload: Reload,

    window: Window,
    recall: Recall,
    replay: Replay,
    /// The datastore gets no entry before its end.
    search: Option<Box<Search>>,
    listing: Option<Listing>,
    /// The next batch has no entries, because they would keep a transaction waiting: see `redis::watching`.
    holds_entries: bool,

    executor: Executor,
    held: HeldReplies,
    session: Session,
    markers: Markers,
    pace: Pace,
}

impl Replica {
    pub fn store(&self) -> &Store {
        &self.state.log
    }

    pub fn state(&self) -> &ReplicaState {
        &self.state
    }

    pub fn session(&self) -> &Session {
        &self.session
    }

    pub fn repair(&self) -> &Repair {
        &self.repair
    }

    pub fn copy_from(&mut self, source: NodeId, key: &[u8], cx: &mut Context) {
        self.repair.copy_from(source, key, cx);
        // No replay would find the difference that a comparison has found.
        if self.checkpoints.has_one() {
            self.repair.queue.learn(key, Facts::WRITTEN, true);
        }
    }

    pub fn election(&self) -> &Election {
        &self.state.election
    }

    pub fn phase(&self) -> &Phase {
        &self.state.phase
    }

    /// Returns the committed entries that the datastore has.
    pub fn applied(&self) -> &Vector {
        &self.state.applied
    }

    /// Takes the replica out of a report if its log cannot merge with this one.
    pub fn screen(&mut self, from: NodeId, report: &mut Report, view: &View) {
        let (offer, is_whole) = (self.state.log.offer(), self.state.phase.is_whole());
        let own =
            Span { floor: self.state.log.floor(), logged: self.state.log.logged(), offer: offer.as_ref(), is_whole };
        if self.rivals.screen(from, report, own, view) {
            self.state.election.on_peer_gone(from);
        }
    }

    pub fn on_peer_gone(&mut self, id: NodeId) {
        self.state.election.on_peer_gone(id);
    }

    /// The node has another id, under which no replica follows it.
    pub fn on_moved(&mut self) {
        self.state.election.step_down("it has moved");
    }

    pub fn on_message(&mut self, from: NodeId, message: Message, cx: &mut Context) {
        if self.state.phase.stop() != Stop::Running || self.state.phase.is_deleting() || self.rivals.has(from) {
            return;
        }
        let is_in_group = cx.members.group().any(|id| id == from);
        match message {
            // A node that has left may still deliver its last entries.
            Message::Entries { entries, more } => self.on_entries(from, entries, more, cx),
            _ if !cx.members.is_replica(from) => {}
            Message::Fetch { logged } => self.backlog.on_fetch(&self.state.log, from, &logged, cx),
            Message::WantPage { id, bucket, logged } => {
                self.backlog.on_want_page(&self.state, &self.repair.queue, from, (id, bucket), &logged, cx);
            }
            Message::Page(page) => self.repair.on_page(&mut self.state, &mut self.feed, *page, cx),
            Message::Want { .. } | Message::Scan { .. } => self.repair.server.add(from, message, cx),
            Message::Images { id, images, taken } => {
                let is_long_transfer = self.repair.on_images(&self.state, from, id, images, taken, cx);
                if is_long_transfer {
                    self.feed.on_fed(from, cx);
                }
            }
            Message::Keys { id, keys, cursor, session } => self.on_keys(id, &keys, cursor, session, cx),
            _ if !is_in_group => {}
            Message::RequestVote { position, .. }
                if !self.state.may_vote_for(from, position, self.session.has_answered(), cx) => {}
            Message::RequestVote { .. } => self.state.election.on_vote_request(from, &message, &self.state.log, cx),
            Message::Vote { term, is_pre_vote, origin } => {
                self.state.election.on_vote(
                    Voter(from, origin),
                    (term, is_pre_vote),
                    Vector::default(),
                    &mut self.state.log.store,
                    cx,
                );
            }
            Message::VoteAfter { term, origin, entries } => {
                self.state.election.on_vote(Voter(from, origin), (term, false), entries, &mut self.state.log.store, cx);
            }
            Message::Append(append) | Message::QuietAppend(append)
                if append.base.stream == self.state.stream.origin() => {}
            Message::Append(append) => self.state.election.on_append(from, append, false, cx),
            Message::QuietAppend(append) => self.state.election.on_append(from, append, true, cx),
            Message::Appended(appended) => self.state.election.on_appended(from, appended, 0),
            Message::Syncing(appended, unsynced) => self.state.election.on_appended(from, appended, unsynced),
            Message::Heartbeat { term, round } => self.state.election.on_heartbeat(from, term, round, cx),
            Message::HeartbeatReply { term, round, origin } => {
                self.state.election.on_heartbeat_reply(Voter(from, origin), term, round);
            }
            Message::Suspects { keys } => self.repair.publish_now(&keys, cx),
            Message::HandOver { term } => self.state.election.on_hand_over(term, &mut self.state.log.store, cx),
            _ => {}
        }
        self.take_void(cx);
    }

    /// Does what `serve` does, and looks at everything that a fault or a change may require.
    pub fn review(&mut self, cx: &mut Context) {
        self.retire_if_due(cx);
        if self.state.phase.is_deleting() {
            return;
        }
        self.mend_early_expiry(cx);
        self.report_suspects(cx);
        self.accept_arrivals(cx);
        self.continue_fetch(cx);
        self.review_candidate(cx);
        self.discard_if_flushed(cx);
        self.review_reload(cx);
        let fitness = self.fitness(cx);
        if !cx.members.is_replica(cx.id) {
            self.state.election.step_down("it is no member");
        } else if self.state.election.leader(cx).is_some() || self.state.may_stand(self.session.has_answered(), cx) {
            self.state.election.campaign_if_due(fitness == Fitness::Fit, &mut self.state.log.store, cx);
        }
        if !self.session.flight().is_some_and(Flight::decides) {
            self.state.election.change_voters(&self.state.log, cx);
        }
        self.state.election.review_voters(cx);
        self.state.election.advance(self.demand(cx.now), &mut self.state.log.store, cx);
        if self.state.election.led_term().is_some() {
            let fitness = if self.lags(cx) { fitness.min(Fitness::Behind) } else { fitness };
            let is_writing = self.session.flight().is_some_and(|flight| flight.decides() || flight.has_writes);
            self.state.election.hand_over(fitness, is_writing, &self.state.log, cx);
        }
        self.confirm(cx);
        self.session.give_up_decisions(self.state.election.led_term(), cx);
        self.end_search_if_due(cx);
        self.reduce_if_due(cx);
        self.continue_rebuild(cx);
        let is_restoring = self.session.flight().is_some_and(|flight| flight.has_copies);
        self.repair.ask_for_keys(&self.state, &mut self.feed, is_restoring, cx);
        self.state.speculation.set_untainted(self.is_untainted(), cx.now);
    }

    /// The way to this node is new, or its datastore is back, so an earlier question or its answer may be lost.
    pub fn repeat_questions(&mut self, to: NodeId) {
        self.repair.cancel_requests(to);
        self.feed.cancel(to);
    }

    /// Does the periodic work.
    pub fn tick(&mut self, cx: &mut Context) {
        if self.state.phase.is_deleting() {
            return;
        }
        self.streams.review_soon();
        cx.view.has_slow_disk = self.syncs.is_slow(cx.now);
        self.state.election.review_succession(&self.state.log, cx);
        self.executor.marks.mark_position(&self.state.log, cx);
        self.truncate(cx);
        // A reload has revived the expired keys, so only a concurrent write can have kept an extension from its key.
        if self.reload == Reload::Done {
            self.repair.losses.forget_extensions();
        }
        if self.may_reload(cx) && self.repair.has_lost_extension(&self.state, cx) {
            self.ask_for_reload("keys have expired in every datastore before the log could extend them", cx);
        } else if self.reload_obstacle(cx).is_none() && !self.is_searching() {
            self.repair.settle(&self.state, self.streams.is_catching_up(), cx);
        }
        self.repair.forget_attempts(cx.now);
        self.repair.losses.report_found(&self.state, cx);
        if self.state.phase.is_whole()
            && !self.repair.queue.wants_any()
            && self.state.applied.includes(self.streams.known())
        {
            self.repair.losses.forget_extensions();
        }
        self.files.test_disk(&self.state, cx);
    }

    /// This replica is now that of a part of its shard, and has no files yet.
    pub fn on_divided(&mut self, whole: &TokenSet, cx: &mut Context) {
        self.markers.set_tokens(&cx.tokens);
        // The first file of the part has the keys that stay.
        self.repair.queue.retain(|key| cx.holds(key), Exit::Disowned, &mut Default::default());
        self.listing.iter_mut().for_each(|listing| listing.retain(cx));
        self.state.phase.restart_deletion();
        self.begin_part(whole, cx);
    }

    /// From now on this replica is another voter, and has another stream.
    fn renew_incarnation(&mut self, cx: &mut Context) {
        let origin = Origin::random(&mut cx.random);
        self.state.election.renew(origin);
        self.state.stream.renew(origin);
        cx.out.closes_datastore |= self.session.flight().is_some_and(|flight| flight.has_writes);
    }
}
