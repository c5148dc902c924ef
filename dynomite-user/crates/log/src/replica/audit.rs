//! Notices a datastore that has kept its marker and lost most keys of a database, or most of those with a deadline.
//!
//! 1. The replica counts its keys each second, and reports the counts. `key_counts` says when they are suspicious.
//!    Keys that the datastore has evicted since the counts last agreed count as present.
//! 2. It then asks each witness for a sample of the shard's keys (`check`, `samples`), and looks for them when it has the same entries.
//! 3. If it lacks over half of each sample, it is rebuilt. That rebuild keeps the keys that only this datastore has.
//!
//! A flush that `outside_flushes` has noticed needs no suspicious count, and a single missing key proves the loss. If
//! writes may have created every key again, the witness's count proves it. An incomplete replica gives no sample, so its count
//! decides if no complete one can show the loss.
//!
//! The replica serves meanwhile, unless its datastore may just have restarted or was emptied. It begins to be a source only after a new count,
//! and each batch that reads keys for other replicas counts, too. So the absence of a lost key reaches no other replica.

mod check;
pub mod outside_flushes;
pub mod samples;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::resp::info_fields::value_of;

use self::check::{Check, Step, Tally};
use self::outside_flushes::{OutsideFlushes, may_have_keys};
use self::samples::{Lookup, Samples, is_comparable, push_deadlines};
use super::Replica;
use super::batches::flight::Flight;
use crate::base::rules::Rule;
use crate::context::Context;
use crate::datastore::batch::Frames;
use crate::datastore::eviction::Eviction;
use crate::model::checkpoint::Reloads;
use crate::model::effect::{ABSENT, integer};
use crate::model::key_counts::{Class, KeyCounts, MISSING_MIN, OwnCount, scale};
use crate::model::position::NodeId;
use crate::repair::queue::Queue;
use crate::repair::resync::ResyncCause;
use crate::repair::serve::Server;
use crate::replica::streams::Streams;
use crate::state::ReplicaState;
use crate::state::phase::Phase;
use crate::transport::message::{Content, Message, Sample};
use crate::transport::peers::REPORT_PERIOD;
use crate::transport::view::View;

const COUNT_PERIOD: Duration = Duration::from_secs(1);
/// A connection is new until a complete replica has had this time to report new counts, and no check was given up in it.
const NEW_FOR: Duration = Duration::from_secs(3);
/// Counts can differ for good, as with hash tags. After a sample without a loss they are ignored for so long, unless they fall.
const PAUSE: Duration = Duration::from_secs(30);
/// The search for a few keys with deadlines scans all keys, so a pause is at least so many times as long as the check before it.
const PAUSE_FACTOR: u32 = 20;
/// A key counts only if it lives so much longer, since the datastore's clock may differ from the node's.
const LIFE_MILLIS_MIN: u64 = 2000;

#[derive(Clone, Default)]
pub struct Audit {
    /// `None`: the datastore does not tell them.
    counts: Option<KeyCounts>,
    counts_at: Moment,
    /// The counts are from before a flush by another client, or from before the end of a rebuild.
    is_stale: bool,
    new_until: Moment,
    /// The only replica of a datacenter has served on a new connection while no witness was reachable.
    has_served_alone: bool,
    /// The keys that the datastore has evicted since its start, scaled like the counts. `None`: it evicts, and does not tell.
    evicted: Option<u64>,
    /// A restart resets that number, so a datastore that was crowded on a new connection may have evicted keys before.
    began_crowded: bool,
    pub flushes: OutsideFlushes,
    pub samples: Samples,
    classes: BTreeMap<Class, ClassState>,
    check: Option<Check>,
    /// A class has under half of another replica's keys, so it is checked from time to time.
    has_few_keys: bool,
    /// A flush is not compared yet with all replicas that may have the keys, for example because they are away.
    awaits_witness: bool,
    /// The first `Scan` of each rebuild, which waits for the next count and its check.
    scans: Vec<(NodeId, Message)>,
}

#[derive(Clone, Copy, Default)]
struct ClassState {
    /// `OwnCount::before`.
    before: u64,
    /// The earliest time of the next check if the count has fallen, and otherwise.
    checks_at: [Moment; 2],
    /// `Audit::evicted` when the counts last agreed, and how many keys the datastore may then have lacked by eviction.
    evicted_before: u64,
    lacked_before: u64,
}

impl ClassState {
    fn own_count(self, now: u64, evicted: u64, is_new: bool) -> OwnCount {
        let since = evicted.saturating_sub(self.evicted_before);
        let evicted = (evicted > 0).then(|| evicted.min(self.lacked_before.saturating_add(since)));
        OwnCount { now, before: self.before.max(now), is_new, evicted }
    }
}

/// The commands of a batch that serve this file and `samples`, in this order.
#[derive(Clone, Default)]
pub struct Inquiry {
    /// The wall time at which INFO was planned.
    info_at: Option<u64>,
    sample: Option<Box<Sample>>,
    lookups: Vec<Lookup>,
}

impl Inquiry {
    pub fn is_empty(&self) -> bool {
        self.info_at.is_none() && self.sample.is_none() && self.lookups.is_empty()
    }
}

impl Audit {
    /// Returns true if no count is due, and no check is in progress or may begin before the next count or report.
    pub fn is_idle(&self, now: Moment) -> bool {
        let is_counted = self.counts.is_none() || now < self.counts_at && !self.is_stale;
        is_counted
            && self.check.is_none()
            && self.scans.is_empty()
            && !self.has_few_keys
            && !self.flushes.has_suspects()
    }

    pub fn count_soon(&mut self, now: Moment) {
        self.counts_at = now;
    }

    /// Returns true if no count is due or in progress.
    pub fn has_counted(&self, flight: Option<&Flight>, now: Moment) -> bool {
        self.counts.is_none() || now < self.counts_at && flight.is_none_or(|flight| flight.inquiry.info_at.is_none())
    }

    pub fn counts(&self) -> KeyCounts {
        self.counts.clone().unwrap_or_default()
    }

    /// Returns why the datastore must not serve. `is_apart`: it has served during an outage, which explains other counts.
    pub fn obstacle(&self, is_apart: bool) -> Option<&'static str> {
        let is_explained = is_apart || self.has_served_alone;
        if self.check.as_ref().is_some_and(|check| check.own.is_new && (check.follows_flush() || !is_explained)) {
            return Some("the datastore has few keys, and is being compared with another replica");
        }
        (self.awaits_witness && self.flushes.is_urgent() && Rule::AbsentWitness.holds())
            .then_some("another client has flushed the datastore, and a replica that may have its keys is away")
    }

    /// Returns true while a key that the datastore lacks may be a lost one.
    pub fn doubts_absence(&self, phase: &Phase) -> bool {
        if phase.is_rebuilding() {
            // No check runs yet. A rebuild that keeps unlogged writes would take each flushed key for a deletion.
            return self.flushes.has_suspects();
        }
        self.awaits_witness || self.check.as_ref().is_some_and(Check::doubts_absence)
    }

    /// Returns true if a flush has left the datastore with under half of the keys of a replica that needs a source.
    pub fn is_outnumbered(&self, view: &View) -> bool {
        let Some(own) = &self.counts else { return false };
        self.flushes.is_urgent()
            && Rule::FlushedSource.holds()
            && view.reachable().any(|(_, report)| {
                matches!(report.content, Content::Partial { keys: 1.., .. })
                    && report.history.set_aside.is_none()
                    && own.total() < report.history.keys.total().div_ceil(2)
            })
    }

    /// A new connection has got this reply to INFO.
    pub fn on_greeting(&mut self, info: &[u8], eviction: &Eviction, view: &View) {
        self.began_crowded = eviction.is_crowded();
        (self.new_until, self.check) = (view.now + NEW_FOR, None);
        self.has_served_alone = false;
        self.classes.values_mut().for_each(|class| class.checks_at = Default::default());
        self.counts_at = view.now + COUNT_PERIOD;
        self.read(info, eviction.evicts(), view);
    }

    fn read(&mut self, info: &[u8], evicts: bool, view: &View) {
        self.counts = KeyCounts::read(info, view.settings.databases, &view.ring.own);
        let info = String::from_utf8_lossy(info);
        let evicted = || Some(scale(value_of(&info, "evicted_keys")?.parse().ok()?, &view.ring.own));
        self.evicted = if evicts { evicted() } else { Some(0) };
        self.flushes.read(&info, view.settings.databases, self.evicted != Some(0));
    }

    pub fn has_evicted(&self) -> bool {
        self.evicted != Some(0)
    }

    pub fn forget_question(&mut self, to: NodeId) {
        if let Some(Check { step: Step::Pulling(pull), .. }) = &mut self.check {
            pull.cancel(to);
        }
    }

    pub fn hold_scan(&mut self, from: NodeId, scan: Message, now: Moment) {
        self.scans.retain(|(asker, _)| *asker != from);
        self.scans.push((from, scan));
        self.counts_at = now;
    }

    pub fn on_sample(&mut self, sample: Box<Sample>, now: Moment) {
        let Some(check) = &mut self.check else { return };
        let Step::Pulling(pull) = &mut check.step else { return };
        if !pull.on_reply(sample.id) {
            return;
        }
        // The count in the report may have been from before a deletion that the log has.
        let current = [(check.witness(), sample.counts.of(check.class))];
        let is_only_witness = check.witnesses.len() == 1;
        let is_refuted =
            !check.own.is_under_half_of(current[0].1) || is_only_witness && check.own.witnesses(&current).is_empty();
        if is_refuted && !check.follows_flush() {
            self.withdraw_check(now);
        } else {
            check.step = Step::Answered(sample, now);
        }
    }

    /// Ends a check whose counts no longer hold. The next reports may cause another one.
    fn withdraw_check(&mut self, now: Moment) {
        if let Some(check) = self.check.take() {
            self.classes.entry(check.class).or_default().checks_at = [now + REPORT_PERIOD; 2];
        }
    }

    /// Ends the check without a loss.
    fn pass(&mut self, sample: &Sample, now: Moment) {
        let Some(check @ Check { class, own, since, .. }) = self.check.take() else { return };
        if check.follows_flush() {
            return self.flushes.on_compared(class.database, check.witness(), sample);
        }
        let (pause, state) = (now.since(since) * PAUSE_FACTOR, self.classes.entry(class).or_default());
        (state.before, state.checks_at) = (own.now, [now + pause, now + pause.max(PAUSE)]);
    }

    /// `has_stale_keys`: the counts differ for a known reason, so only a flush is a sign of a loss.
    fn begin_check_if_due(&mut self, has_stale_keys: bool, view: &View) {
        let (Some(counts), Some(evicted)) = (&self.counts, self.evicted) else { return };
        if let Some(check) = self.check.as_mut().filter(|check| check.follows_flush()) {
            check.own.is_new = self.flushes.is_urgent();
            return;
        }
        let is_outnumbered = self.is_outnumbered(view);
        let next = self.flushes.next_comparison(is_outnumbered, view);
        let is_open = next.is_some() || self.flushes.is_urgent() || self.flushes.has_uncompared();
        self.awaits_witness = is_open && (is_outnumbered || view.others().any(|one| may_have_keys(one.id, view)));
        if let Some((database, witness)) = next {
            let class = Class { database, has_deadline: false };
            let own = ClassState::default().own_count(counts.of(class), evicted, self.flushes.is_urgent());
            self.check = Some(Check::after_flush(class, own, witness, view.now));
        }
        self.check.take_if(|check| has_stale_keys && !check.follows_flush());
        if self.check.is_some() || has_stale_keys {
            return;
        }
        let reports = || view.others().filter_map(|member| view.peers.last_report(member.id));
        let used = reports().map(|report| report.history.keys.databases()).fold(counts.databases(), u8::max);
        self.has_few_keys = false;
        for class in Class::all(used.min(view.settings.databases.count)) {
            let state = self.classes.entry(class).or_default();
            let mut own = state.own_count(counts.of(class), evicted, view.now < self.new_until);
            if self.began_crowded {
                own.evicted.get_or_insert(0);
            }
            let most = reports().map(|report| report.history.keys.of(class)).max().unwrap_or(0);
            state.before = own.before;
            self.has_few_keys |= own.is_under_half_of(most);
            if !own.is_under_half_of(most) {
                let lacked_before = most.saturating_sub(own.now);
                *state = ClassState { before: own.now, evicted_before: evicted, lacked_before, ..*state };
            } else if state.checks_at[usize::from(!own.has_fallen())] <= view.now && self.check.is_none() {
                let others = view.sources().map(|(member, report)| (member.id, report.history.keys.of(class)));
                let can_answer = |(id, _): &(NodeId, u64)| view.peers.follows_log(*id, view.now);
                let witnesses = own.witnesses(&others.filter(can_answer).collect::<Vec<_>>());
                self.check = (!witnesses.is_empty()).then(|| Check::new(class, own, witnesses, view.now));
            }
        }
    }

    /// Returns true if a lack of keys would be a fault.
    pub fn is_audited(&self, phase: &Phase, view: &View) -> bool {
        let is_complete = phase.is_whole() && view.members.is_owner(view.id) && self.evicted.is_some();
        self.counts.is_some() && is_complete && Rule::Audit.holds()
    }

    fn release_scans(&mut self, server: &mut Server, view: &View) {
        self.scans.drain(..).for_each(|(from, scan)| server.add(from, scan, view));
    }

    /// Adds the reads that follow the entries of a batch.
    pub fn plan_inquiry(
        &mut self,
        state: &ReplicaState,
        streams: &Streams,
        flight: &mut Flight,
        gives_keys: bool,
        view: &View,
    ) {
        let gives_keys = gives_keys && self.is_audited(&state.phase, view);
        // The first marker of a whole datastore must say whether it was flushed during its rebuild.
        let ends_rebuild = state.phase.checks_own_keys() && flight.batch.count() > 0;
        let sample = match &self.check {
            Some(Check { step: Step::Answered(sample, _), .. }) if flight.applied.includes(&sample.taken) => {
                Some(sample.clone())
            }
            _ => None,
        };
        let needs_counts = sample.is_some() && self.check.as_ref().is_some_and(Check::may_be_low_point);
        let is_due =
            self.counts_at <= view.now || self.is_stale && state.phase.is_whole() || gives_keys || ends_rebuild;
        if self.counts.is_some() && (is_due || needs_counts || self.samples.needs_counts()) {
            (flight.inquiry.info_at, self.counts_at) = (Some(view.wall_micros), view.now + COUNT_PERIOD);
            let words = [&b"INFO"[..], b"keyspace", b"persistence", b"server", b"commandstats", b"stats"];
            flight.flush_check.on_info_planned();
            flight.batch.push_words(&words[..words.len() - usize::from(!state.eviction.evicts())]);
        }
        if let Some(sample) = sample {
            push_deadlines(sample.keys.iter().map(|(key, _)| key), &mut flight.batch, view);
            flight.inquiry.sample = Some(sample);
        }
        // A datastore that catches up may lack the very keys that the other replica has lost.
        if !streams.is_catching_up() {
            self.samples.plan_lookups(&state.phase, flight, view);
        }
    }

    pub fn complete_inquiry(
        &mut self,
        state: &mut ReplicaState,
        queue: &Queue,
        flight: &mut Flight,
        replies: &mut Frames<'_>,
        cx: &mut Context,
    ) {
        let Inquiry { info_at, sample, lookups } = std::mem::take(&mut flight.inquiry);
        let has_met_flush = self.has_met_flush(flight);
        self.flushes.before_info(&flight.flush_check);
        if let Some(asked) = info_at {
            let info = replies.take_one();
            let time = value_of(&String::from_utf8_lossy(info), "server_time_usec").and_then(|time| time.parse().ok());
            time.into_iter()
                .for_each(|time| cx.view.clocks.on_datastore_time(time, (flight.sent_at, asked), cx.view.now));
            self.read(info, state.eviction.evicts(), cx);
            self.is_stale = false;
            state.log.archive.on_info(info, state.log.store.floor());
        }
        // Earlier counts would make the emptied datastore look as good as one that still has the keys.
        self.is_stale |= has_met_flush;
        self.complete_flush_check(state, flight, has_met_flush, cx);
        if !self.is_audited(&state.phase, cx) {
            self.check = None;
        } else if info_at.is_some() || has_met_flush {
            self.begin_check_if_due(queue.stale().wants_any(), cx);
        }
        if let Some(sample) = sample {
            let own: Vec<Option<i64>> = sample.keys.iter().map(|_| integer(replies.take_one())).collect();
            self.compare_with(state, queue, &sample, &own, cx);
        }
        lookups.into_iter().for_each(|lookup| self.complete_lookup(state, queue, lookup, flight, replies, cx));
    }

    /// `own` has the datastore's deadline for each key of the sample.
    fn compare_with(&mut self, state: &ReplicaState, queue: &Queue, sample: &Sample, own: &[Option<i64>], view: &View) {
        let Sample { id, keys, taken, .. } = sample;
        if !matches!(&self.check, Some(Check { step: Step::Answered(one, _), .. }) if one.id == *id) {
            return;
        }
        // A witness that lacks a logged flush or dropped entries proves nothing, not even by its count. It may never catch up,
        // and a rebuild would then replace newer keys with its own.
        let Some(changed) = state.keys_changed_since(taken) else { return self.check = None };
        if let Some(check) = &mut self.check
            && check.follows_flush()
            && self.flushes.is_shown_by(check.class.database, sample, view)
        {
            check.step = Step::Proven;
            return;
        }
        let is_counted = |key: &Bytes, deadline: Option<u64>| {
            deadline.is_none_or(|deadline| deadline > view.wall_micros / 1000 + LIFE_MILLIS_MIN)
                && is_comparable(queue, key, &changed, view)
        };
        let own =
            keys.iter().zip(own).filter(|((key, deadline), _)| is_counted(key, *deadline)).filter_map(|(_, own)| *own);
        let (missing, found): (Vec<i64>, Vec<i64>) = own.partition(|deadline| *deadline == ABSENT);
        let Some(check) = &mut self.check else { return };
        let count = self.counts.as_ref().map_or(0, |counts| counts.of(check.class));
        if check.tally(found.len() as u64, missing.len() as u64, sample) == Tally::NoLoss {
            self.pass(sample, view.now);
        } else if check.has_recovered(count, sample.counts.of(check.class)) {
            self.withdraw_check(view.now);
        }
    }

    /// Returns true if a rebuild from this source deletes most keys of this datastore.
    pub fn has_far_more_keys_than(&self, source: NodeId, view: &View) -> bool {
        let Some(report) = view.peers.last_report(source) else { return false };
        let own = self.counts().total();
        // A source that has not reached its datastore since its start reports no keys.
        view.peers.follows_log(source, view.now) && own >= MISSING_MIN && report.history.keys.total() < own / 2
    }
}

impl Replica {
    pub fn advance_audit(&mut self, cx: &mut Context) {
        if !self.audit.is_audited(&self.state.phase, cx) || !self.session.is_established() {
            (self.audit.check, self.audit.awaits_witness) = (None, false);
            if !self.state.phase.is_whole() {
                // A rebuild brings every key, so low counts after it are no sign of a restart and must not stop the service.
                self.audit.is_stale = true;
                self.audit.new_until = cx.now;
            }
            return self.audit.release_scans(&mut self.repair.server, cx);
        }
        // The checkpoint has every key, so no other replica need show what the flush has deleted.
        if self.audit.flushes.has_suspects() && self.checkpoints.has_one() && cx.reloads == Reloads::Possible {
            return self.on_shortfall(ResyncCause::OutsideFlush, cx);
        }
        if self.session.flight().is_some_and(|flight| flight.inquiry.info_at.is_some()) || self.audit.is_stale {
            return;
        }
        let was_blocking = self.audit.check.take_if(|check| check.expire(cx)).is_some_and(|check| check.own.is_new);
        let lacks_witness = cx.now < self.audit.new_until && cx.sources().next().is_none();
        if was_blocking || lacks_witness {
            self.audit.new_until = cx.now + NEW_FOR;
        }
        // The check after the outage ends only with the catch-up, and no other replica could serve the clients until then.
        if lacks_witness && cx.members.group().count() == 1 && cx.now.since(self.state.phase.survey().since) >= NEW_FOR
        {
            self.audit.has_served_alone = true;
        }
        self.audit.begin_check_if_due(self.repair.queue.stale().wants_any(), cx);
        if !self.audit.is_outnumbered(cx) {
            self.audit.flushes.end_unwitnessed(&self.state, &mut self.repair.losses, cx);
        } else if self.audit.check.is_none() && self.session.is_idle() {
            return self.on_shortfall(ResyncCause::OutsideFlush, cx);
        }
        if let Some(check) = &mut self.audit.check {
            check.compare_nearby(self.audit.counts.as_ref().map_or(0, |counts| counts.of(check.class)), cx);
            check.request_sample(cx);
            if let Some(why) = check.proven_loss()
                && self.session.is_idle()
            {
                self.on_shortfall(why, cx);
            }
        } else if cx.now < self.audit.counts_at && !self.audit.awaits_witness {
            self.audit.release_scans(&mut self.repair.server, cx);
        }
    }

    pub fn on_shortfall(&mut self, why: ResyncCause, cx: &mut Context) {
        self.require_full_resync(why, cx);
        self.state.phase.on_shortfall();
        (self.audit.check, self.audit.scans, self.audit.classes) = Default::default();
        self.audit.flushes.forget_suspects();
        cx.counts.shortfalls += 1;
    }
}
