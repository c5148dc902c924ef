//! Asks one replica at a time for the keys that this one wants, and holds the replies until the datastore can take them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;

use super::Repair;
use super::key::{Cause, KeyRepair};
use super::serve::PART_KEYS;
use crate::base::coverage::Branch;
use crate::base::rules::Rule;
use crate::context::Context;
use crate::model::effect::Kind;
use crate::model::entry::Entry;
use crate::model::fault::Fault;
use crate::model::position::{NodeId, Vector};
use crate::model::trouble::Trouble;
use crate::state::ReplicaState;
use crate::storage::stale::Staleness;
use crate::transport::feed::Feed;
use crate::transport::message::{Content, Image, Message};
use crate::transport::peers::HEARD_FOR;
use crate::transport::portion::Portion;
use crate::transport::pull::{ANSWER_TIMEOUT, Pending, Pull, is_awaited};
use crate::transport::view::View;

/// A request to another datacenter must fill a long round trip. Its reply comes in parts.
pub const FAR_KEYS_MAX: usize = 16_000;
/// The queue is searched for a next request so often.
const SEARCH_PERIOD: Duration = Duration::from_millis(20);
/// Stale keys are asked for only while the datastore lacks fewer entries, because a copy waits for those that its source has.
const UNAPPLIED_MAX: u64 = 2000;
/// The dump of a large key may take so long.
const DUMP_TIMEOUT: Duration = Duration::from_secs(60);
/// Clients may wait for the keys of a whole replica, so its request to a remote or slow replica gives way after this time.
pub(super) const SLOW_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Default)]
struct Received {
    keys_wanted: usize,
    keys: usize,
    bytes: usize,
}

#[derive(Clone)]
struct Reply {
    images: Vec<Image>,
    /// The entries that the images contain.
    taken: Vector,
    at: Moment,
}

#[derive(Clone, Default)]
pub struct Fetcher {
    pull: Pull<Received>,
    /// The last request to each replica that has given way or timed out, with its time. Its reply still counts.
    superseded: BTreeMap<NodeId, (u64, Moment)>,
    portion: Portion,
    replies: VecDeque<Reply>,
    /// The time that is added to `ANSWER_TIMEOUT`, because replies have come too late.
    grace: Duration,
    /// A request has timed out since the last reply and the last cancellation.
    has_timed_out: bool,
    /// The last replica that has replied, and when. Its next report may still be on its way.
    replied: Option<(NodeId, Moment)>,
    asks_at: Moment,
    turn: usize,
    forgets_at: Moment,
    /// The keys whose copy was useless, because a derived effect had overtaken it, and when.
    overtaken: BTreeMap<Bytes, Moment>,
    /// The last error with which the datastore has refused a value.
    refusal: Vec<u8>,
    refuses_until: Moment,
}

impl Fetcher {
    pub fn cancel(&mut self, peer: NodeId) {
        if self.pull.cancel(peer) {
            // A late reply to a cancelled request must not raise the timeout.
            self.has_timed_out = false;
        }
        self.superseded.remove(&peer);
    }

    /// The pending request is about to end without its reply.
    fn supersede(&mut self, pending: Option<Pending<Received>>) {
        self.superseded.extend(pending.map(|one| (one.peer, (one.id, one.sent_at))));
    }

    pub fn hold(&mut self, images: Vec<Image>, taken: Vector, at: Moment) {
        if !images.is_empty() {
            self.replies.push_back(Reply { images, taken, at });
        }
    }

    pub fn take_due(&mut self, applied: &Vector) -> Option<(Vec<Image>, Vector)> {
        if !applied.includes(&self.replies.front()?.taken) {
            return None;
        }
        self.replies.pop_front().map(|reply| (reply.images, reply.taken))
    }

    /// The attempts stay until every key has had its turn.
    pub fn keep_attempts(&mut self, now: Moment) {
        self.forgets_at = now + ANSWER_TIMEOUT;
    }

    fn expire(&mut self, is_whole: bool, view: &View) {
        // A source that dumps a large key reports that it is unable. A rebuild has time, and spares the next source.
        let may_dump = !is_whole && self.pull.pending().is_some_and(|one| !view.peers.follows_log(one.peer, view.now));
        let timeout = if may_dump { DUMP_TIMEOUT } else { ANSWER_TIMEOUT + self.grace };
        let pending = self.pull.pending().copied();
        if self.pull.expire(timeout, |peer| view.is_source(peer), view) {
            self.turn += 1;
            self.has_timed_out = true;
            self.supersede(pending);
        }
        self.superseded.retain(|_, (_, sent_at)| view.now.since(*sent_at) < DUMP_TIMEOUT);
        self.replies.retain(|reply| is_awaited(reply.at, view));
    }

    /// Returns the replicas in the order in which they are asked. A pending request gives way only to a better one.
    fn sources(&self, leader: Option<NodeId>, view: &View) -> Vec<NodeId> {
        let mut sources: Vec<_> = view.sources().collect();
        sources.sort_by_key(|(member, report)| {
            let is_near = view.is_near(member.id);
            // The dump of a large key would stall the leader's clients. A new leader proposes before it reports.
            let leads = report.is_leader || leader == Some(member.id);
            (is_near && report.history.has_stale_keys, !is_near, leads)
        });
        let mut sources: Vec<NodeId> = sources.into_iter().map(|(member, _)| member.id).collect();
        let turn = self.turn % sources.len().max(1);
        sources.rotate_left(turn);
        let has_replied = |id| self.replied.is_some_and(|(last, at)| last == id && view.now.since(at) < HEARD_FOR);
        let is_able = |id| view.peers.follows_log(id, view.now) || has_replied(id);
        sources.sort_by_key(|id| !is_able(*id));
        // A further request would stop a replica again as soon as it has dumped a large key.
        let is_silent = |id| view.peers.fault(id, view.now) == Some(Fault::DatastoreDown);
        sources.retain(|id| !(is_silent(*id) && self.superseded.contains_key(id)));
        if let Some(pending) = self.pull.pending() {
            let is_stuck = !view.peers.follows_log(pending.peer, view.now);
            sources.retain(|id| *id != pending.peer && is_able(*id) && (is_stuck || view.is_near(*id)));
        }
        sources
    }
}

impl Repair {
    /// Lowers a position to that of the held replies. Their keys need the entries after it.
    pub fn hold_back(&self, position: &mut Vector) {
        for reply in &self.fetcher.replies {
            position.meet(&reply.taken);
        }
    }

    /// Sends the next request if one is due. `is_restoring`: the batch in progress has copies.
    pub fn ask_for_keys(&mut self, state: &ReplicaState, feed: &mut Feed, is_restoring: bool, cx: &mut Context) {
        let has_stale = !self.queue.stale().is_empty();
        let has_skipped = state.applied.includes(self.queue.stale().needed());
        if has_stale && has_skipped && state.log.logged().beyond(&state.applied) < UNAPPLIED_MAX && !feed.is_fetching()
        {
            self.queue.admit_next(self.portion_keys.max(PART_KEYS), cx.now);
        }
        if !self.queue.wants_any() {
            self.fetcher.grace = Duration::ZERO;
            self.fetcher.turn = 0;
            return;
        }
        if cx.now < self.fetcher.asks_at || !state.phase.follows_log() || state.rewind.is_some() {
            return;
        }
        if has_stale
            && let Some(pending) = self.fetcher.pull.pending()
            && cx.peers.is_delayed(pending.peer, cx.now)
        {
            feed.on_fed(pending.peer, cx);
        }
        self.fetcher.expire(state.phase.is_whole(), cx);
        if self.awaits_reply(state, cx) || !self.fetcher.replies.is_empty() || is_restoring {
            return;
        }
        self.fetcher.asks_at = cx.now + SEARCH_PERIOD;
        let rate = (cx.settings.keys_per_second / cx.copiers.max(1)).max(1);
        // A forerunner that is being rebuilt may wait for this replica's scan, which waits for the stale keys.
        let has_forerunner = cx.forerunners().any(|one| one.content == Content::Whole || !state.phase.is_whole());
        Branch::RebuildingForerunner.record_if(|| has_stale && !has_forerunner && cx.has_forerunner());
        // The later replicas wait for one that is fed itself, so it must not wait for them.
        let follows_other = if feed.is_fed_from_afar(cx.now) { cx.has_forerunner() } else { cx.has_fed_neighbour() };
        let is_catching_up = feed.is_fetching() || follows_other;
        // The datacenter gets the keys of a long outage or a rebuild over the distance once.
        let is_due = |repair: &KeyRepair, is_near: bool| match repair.staleness {
            Some(Staleness::Awaited) => has_skipped,
            Some(_) => has_skipped && !has_forerunner,
            // The backlog would overtake the copy, and its reply would hold up the keys for which clients wait.
            None if repair.causes.has(Cause::Remote) && repair.trouble() == Trouble::Lacks && is_catching_up => {
                is_near && repair.causes.concern_datacenter()
            }
            None => state.phase.is_whole() || !has_forerunner,
        };
        for source in self.fetcher.sources(state.election.leader(cx), cx) {
            let is_near = cx.is_near(source);
            let count = if is_near { self.keys_per_batch() } else { self.portion_keys.max(8) };
            let wanted =
                self.queue.iter().filter(|(_, repair)| repair.may_ask(source, cx.now) && is_due(repair, is_near));
            let keys: Vec<Bytes> = wanted.map(|(key, _)| key.clone()).take(count.min(rate as usize)).collect();
            if keys.is_empty() {
                continue;
            }
            let fetcher = &mut self.fetcher;
            fetcher.supersede(fetcher.pull.pending().copied());
            let id = cx.random.u64(..);
            tracing::debug!("asks {} for {} of {} keys to repair", cx.ring.name(source), keys.len(), self.queue.len());
            fetcher.pull.begin(source, id, Received { keys_wanted: keys.len(), ..Received::default() }, cx.now);
            fetcher.asks_at = cx.now + Duration::from_secs(1) * keys.len() as u32 / rate;
            return cx.send(source, Message::Want { id, keys, after: state.applied.clone() });
        }
    }

    /// Returns true if the pending request does not give way to another one.
    fn awaits_reply(&self, state: &ReplicaState, view: &View) -> bool {
        let Some(pending) = self.fetcher.pull.pending() else { return false };
        if !state.phase.is_whole() {
            // A silent source may be dumping a large key. One that refuses writes never gets the entries for its reply.
            return !matches!(
                view.peers.fault(pending.peer, view.now),
                Some(Fault::ReadOnly | Fault::DatastoreRefuses)
            );
        }
        if !view.peers.follows_log(pending.peer, view.now) {
            return false;
        }
        if pending.cursor.keys > 0 || view.now.since(pending.sent_at) < SLOW_TIMEOUT {
            return true;
        }
        // No client waits for the keys of a long outage, and the replicas nearby lack them, too.
        let is_outage = !self.queue.stale().is_empty() && !self.queue.has_tainted();
        (view.is_near(pending.peer) || is_outage)
            && !self.queue.iter().any(|(_, repair)| repair.causes.has(Cause::Evicted))
    }

    /// Takes a reply, or a part of one. Returns true if it belongs to a long transfer.
    pub fn on_images(
        &mut self,
        state: &ReplicaState,
        from: NodeId,
        id: u64,
        images: Vec<Image>,
        taken: Vector,
        view: &View,
    ) -> bool {
        let fetcher = &mut self.fetcher;
        let is_last_part = images.len() != PART_KEYS;
        if let Some(pending) = fetcher.pull.on_part(id, view.now) {
            pending.cursor.keys += images.len();
            for image in &images {
                pending.cursor.bytes += image.key.len() + image.dump.as_ref().map_or(0, Bytes::len);
            }
            let Pending { cursor: received, sent_at, .. } = *pending;
            if is_last_part || received.keys >= received.keys_wanted {
                fetcher.pull.on_reply(id);
                fetcher.portion.adapt(received.bytes, view.now.since(sent_at));
                self.adapt_portion(received.keys, received.bytes, self.fetcher.portion.bytes());
            }
        } else if fetcher.superseded.get(&from).is_some_and(|(earlier, _)| *earlier == id) {
            if is_last_part {
                fetcher.superseded.remove(&from);
            }
            // The request that was to replace this one may be slower still.
            let newer = std::mem::take(&mut fetcher.pull).pending().copied();
            fetcher.supersede(newer.filter(|newer| is_last_part || newer.peer != from));
        } else {
            if fetcher.has_timed_out {
                fetcher.grace = (2 * fetcher.grace + ANSWER_TIMEOUT).min(DUMP_TIMEOUT);
            }
            return false;
        }
        self.fetcher.has_timed_out = false;
        self.fetcher.replied = Some((from, view.now));
        let ends_outage = self.queue.stale().len() > images.len() && images.iter().any(|one| one.trouble.is_none());
        self.on_offers(state, from, images, taken, view);
        ends_outage || state.phase.is_rebuilding()
    }

    /// A replica that had no better value may have got one since.
    pub fn forget_attempts(&mut self, now: Moment) {
        let expects_reply = self.fetcher.pull.is_pending() && !self.fetcher.has_timed_out;
        if self.queue.wants_any() && self.fetcher.forgets_at <= now && !expects_reply {
            Branch::SilentSource.record_if(|| self.fetcher.pull.is_pending());
            self.fetcher.keep_attempts(now);
            self.queue.forget_attempts();
        }
    }

    /// A derived effect has overtaken the copy of its key. The next such effect waits for the next copy, because a key that
    /// is computed again and again would never get one.
    pub fn on_overtaken(&mut self, key: &[u8], now: Moment) {
        self.fetcher.overtaken.insert(Bytes::copy_from_slice(key), now);
    }

    /// Returns true if the entry after `applied` must wait for the copy of a key that it computes.
    #[inline]
    pub fn delays(&self, entry: &Entry, applied: &Vector) -> bool {
        let Fetcher { overtaken, replies, .. } = &self.fetcher;
        !overtaken.is_empty()
            && Rule::Overtaken.holds()
            && replies.iter().all(|reply| applied.includes(&reply.taken))
            && entry.effects().any(|effect| effect.head.kind == Kind::Derived && overtaken.contains_key(&effect.key))
    }

    /// Ends the delays whose keys have got their copies, or have waited too long.
    #[inline]
    pub fn end_delays(&mut self, now: Moment) {
        if !self.fetcher.overtaken.is_empty() {
            self.fetcher.overtaken.retain(|key, since| self.queue.is_wanted(key) && now.since(*since) < ANSWER_TIMEOUT);
        }
    }

    /// The datastore has refused a whole value. Another replica may have it in another format.
    pub fn try_next_source(&mut self, now: Moment) {
        let fetcher = &mut self.fetcher;
        // Further refusals within the pause must not prolong it.
        if fetcher.refuses_until <= now {
            fetcher.refuses_until = now + ANSWER_TIMEOUT;
            fetcher.asks_at = fetcher.refuses_until;
            fetcher.turn += 1;
        }
    }

    /// The datastore has refused a write of another replica, so no decision may use the key until it is copied.
    pub fn on_refused(&mut self, key: &[u8], error: &[u8], cx: &mut Context) {
        cx.counts.effects_failed += 1;
        // The error of an unknown command ends with its arguments.
        let kind = error.split(|byte| *byte == b',').next().unwrap_or_default();
        if self.fetcher.refusal != kind {
            let (key, why) = (key[..key.len().min(200)].escape_ascii(), kind[1..].trim_ascii_end().escape_ascii());
            tracing::warn!("the datastore refuses the copy or a write of a key, first of \"{key}\": {why}");
            self.fetcher.refusal = kind.to_vec();
        }
        self.queue.suspect(key, Cause::Mismatch, cx);
        self.queue.suspect(key, Cause::Refused, cx);
    }
}
