//! Rebuilds a datastore that the log cannot bring up to date. The replica follows the log, and copies each key that another replica
//! has, then each key that it had itself. No write waits for that, and no key is deleted before another replica has said so.
//!
//! A long log is fetched but not executed, because the copies contain its writes. The second scan leaves out the keys
//! that the first one has listed. `source` decides whether a rebuild may begin.

use std::time::Duration;

use bytes::Bytes;

use crate::base::rules::{Rule, invariant};
use crate::context::Context;
use crate::datastore::scan::START;
use crate::model::clocks::has_expired_live_keys;
use crate::model::effect::{Effect, FUNCTIONS};
use crate::model::marker::Marker;
use crate::model::members::Member;
use crate::model::position::{NodeId, Vector};
use crate::model::recovery::{Action, Keys, Others, OwnLog, decide};
use crate::repair::key::Cause;
use crate::repair::listing::Scanned;
use crate::repair::resync::ResyncCause;
use crate::replica::Replica;
use crate::state::phase::{Rebuild, Stage, Survey};
use crate::transport::message::{Content, FileState, Message, ReplicaReport};
use crate::transport::pull::{ANSWER_TIMEOUT, Pull};
use crate::transport::view::View;

/// A log counts as long above this fraction of its limit. A short one is executed, so that subscribers get its messages.
const LONG_LOG_DIVISOR: usize = 16;

/// A rebuild keeps its progress while its source is silent for less than this.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Returns true for a source that is silent, and for which a rebuild still waits.
fn is_awaited(id: NodeId, view: &View) -> bool {
    view.peers.may_return(id, SILENCE_MAX, view.now)
        && view.others().any(|member| member.id == id)
        && view.peers.last_report(id).is_some_and(|report| report.content == Content::Whole)
}

/// Returns a source that can begin a scan after these entries now.
fn working_source(after: &Vector, logged: &Vector, view: &View) -> Option<NodeId> {
    let (member, _) = view.sources().find(|(member, report)| {
        view.peers.follows_log(member.id, view.now)
            && report.applied.includes(after)
            && logged.includes(&report.floor)
            && report.history.ahead_until == 0
    })?;
    Some(member.id)
}

impl Replica {
    pub fn require_full_resync(&mut self, why: ResyncCause, cx: &mut Context) {
        self.recover(Some(why), cx);
    }

    /// `trouble` says why no replay can bring a whole datastore up to date. `find_source` goes on with one that needs keys.
    pub fn recover(&mut self, trouble: Option<ResyncCause>, cx: &mut Context) {
        let log = match trouble {
            None => OwnLog::Fits,
            Some(why) if self.checkpoints.mend(why) => OwnLog::HasCheckpoint,
            Some(_) => OwnLog::Useless,
        };
        match (decide(self.facts(log, Keys::Logged, Others::Unsettled, cx)), trouble) {
            (Action::Reload, Some(why)) if self.state.phase.is_whole() => self.reload_for(why, cx),
            (Action::Wait, Some(why)) if self.state.phase.is_whole() => {
                tracing::warn!("this node's replica must be rebuilt: {}", why.text());
                self.leave_phase(Stage::seeking(), self.markers.last().cloned(), cx);
            }
            _ => {}
        }
    }

    /// Returns the sources that need none of this datastore's keys. A replica that returns from a long outage must first copy
    /// the keys that it has missed, and only a complete one gives them.
    pub(super) fn current_sources<'a>(
        &'a self,
        view: &'a View,
    ) -> impl Iterator<Item = (&'a Member, &'a ReplicaReport)> {
        view.sources().filter(|(_, report)| report.has_writes_of(self.state.log.floor()))
    }

    /// Returns true if an operator may give up the keys of this datastore.
    pub fn may_be_rebuilt(&self, view: &View) -> bool {
        if self.state.phase.is_whole() {
            return self.current_sources(view).next().is_some();
        }
        // The other replicas wait for one with foreign keys before they choose a source.
        view.sources().next().is_some() || self.state.phase.is_foreign()
    }

    /// A datastore whose clock was ahead gets its keys from another replica. If none has any, they are lost.
    pub fn mend_early_expiry(&mut self, cx: &mut Context) {
        if !cx.clocks.was_ahead(cx.wall_micros) || !self.state.phase.is_whole() {
            return;
        }
        // One of two replicas also takes its right clock for ahead while the other clock is behind. That has cost it no key.
        let was_ahead = |report: &ReplicaReport| has_expired_live_keys(report.history.ahead_until, cx.wall_micros);
        let needs_keys = |id| {
            cx.peers.report(id, cx.now).is_some_and(|one| {
                was_ahead(one) && cx.clocks.is_right(id) || matches!(one.content, Content::Partial { .. })
            })
        };
        if self.current_sources(cx).any(|(member, report)| cx.clocks.is_right(member.id) && !was_ahead(report)) {
            self.require_full_resync(ResyncCause::ClockWasAhead, cx);
        } else if cx.clocks.was_wrongly_ahead(cx.wall_micros) && cx.others().all(|member| needs_keys(member.id)) {
            self.repair.losses.report_loss(
                1,
                "each complete datastore lacks keys that a wrong clock has expired too early",
                cx,
            );
        } else {
            return;
        }
        cx.view.clocks.forget_was_ahead();
    }

    /// The datastore stops following the log.
    pub fn leave_phase(&mut self, next: Stage, marker: Option<Marker>, cx: &mut Context) {
        self.state.identity.invalidate_markers();
        self.state.phase.enter(next);
        self.forget_checkpoint();
        (self.reload, self.search) = Default::default();
        if self.state.rewind.is_some() {
            self.end_rewind();
            self.window.clear();
        }
        self.state.phase.set_survey(Survey {
            marker,
            keys: self.state.phase.survey().keys.max(1),
            since: cx.now,
            ..Survey::default()
        });
        cx.watches.touch_all();
    }

    /// An operator wants all keys replaced by those of another replica.
    pub fn order_rebuild(&mut self, cx: &mut Context) {
        self.state.identity.disown_keys();
        self.require_full_resync(ResyncCause::Ordered, cx);
        self.state.phase.release_keys();
    }

    /// The log has dropped entries that the keys copied so far lack.
    pub fn start_rebuild_over(&mut self) {
        self.restart_rebuild("the writes during a copy have exceeded log_bytes_max");
    }

    pub fn restart_rebuild(&mut self, why: &str) {
        if self.state.phase.is_rebuilding() {
            tracing::warn!("the rebuild starts again, because {why}");
        }
        self.state.phase.restart_rebuild();
    }

    /// Begins the first scan as soon as the log is ready for it. The source has applied the entries of `copied`.
    pub fn begin_rebuild(&mut self, source: NodeId, mut copied: Vector, cx: &mut Context) {
        // A key may keep its value, so the datastore must get no entry twice.
        let mut skipped = self.state.entries_in_datastore();
        // Behind a gap no entry makes a value right. Keys from before the log need its deletions all the same.
        if !skipped.includes(self.state.log.floor()) && !self.state.identity.has_own_keys() {
            let Some(seeking) = self.state.phase.seeking_mut() else { return };
            let backlog = seeking.backlog.get_or_insert_with(|| copied.clone());
            backlog.meet(&copied);
            if !self.state.log.logged().includes(backlog) {
                return;
            }
            if self.state.log.bytes() > cx.bytes_max / LONG_LOG_DIVISOR {
                copied.meet(self.state.log.logged());
                skipped.join(&copied);
            }
        }
        // The replies of an earlier batch would take keys out of the queue, although they may have become wrong since.
        if self.session.is_busy() || cx.out.closes_datastore {
            return;
        }
        self.state.applied.join(&skipped);
        cx.counts.rebuilds += 1;
        self.forget_stale_keys();
        self.state.phase.release_keys();
        self.flushes.forget();
        self.repair.queue.suspect(FUNCTIONS, Cause::Rebuild, cx);
        // An open decision is not executed again. If this datastore has lost its keys, neither scan would list them.
        let reached = self.state.reached(&self.state.applied);
        let is_unlisted = |effect: &Effect| effect.has_key() && Rule::RebuiltDecision.holds();
        for (_, effect) in self.state.effects_between(&self.state.applied, &reached, is_unlisted) {
            self.repair.queue.suspect(&effect.key, Cause::Rebuild, cx);
        }
        let step = Rebuild::TheirKeys {
            source,
            after: self.state.applied.clone(),
            cursor: START,
            session: None,
            pull: Pull::default(),
        };
        self.state.phase.enter(Stage::Rebuilding(step));
        self.repair.scanned = Scanned::default();
    }

    pub fn continue_rebuild(&mut self, cx: &mut Context) {
        if self.state.phase.is_whole() || !self.session.is_established() {
            return;
        }
        let Some(rebuild) = self.state.phase.rebuild_mut() else { return self.find_source(cx) };
        match rebuild {
            Rebuild::TheirKeys { source, cursor, .. } if !cx.is_source(*source) => {
                if *cursor == START || !is_awaited(*source, cx) {
                    let state = if cx.peers.is_reachable(*source, cx.now) { "lacks keys" } else { "does not answer" };
                    let why = format!("its source {} {state}", cx.ring.name(*source));
                    self.restart_rebuild(&why);
                }
            }
            Rebuild::TheirKeys { source, after, cursor, pull, .. } => {
                pull.expire(ANSWER_TIMEOUT, |peer| cx.is_source(peer), cx);
                // A datastore that hangs or refuses writes stays complete, and may never get the entries that the scan needs.
                if *cursor == START
                    && !pull.is_pending()
                    && !cx.peers.follows_log(*source, cx.now)
                    && let Some(other) = working_source(after, self.state.log.logged(), cx)
                {
                    *source = other;
                }
                let is_due = cx.peers.last_report(*source).is_some_and(|report| report.applied.includes(after))
                    && !pull.is_pending();
                if is_due && cx.may_scan && self.repair.has_room_for_keys(cx.is_near(*source)) {
                    let id = cx.random.u64(..);
                    pull.begin(*source, id, (), cx.now);
                    cx.send(*source, Message::Scan { id, cursor: cursor.clone() });
                }
            }
            Rebuild::Finishing if !self.repair.queue.has_tainted() && !self.flushes.is_found() => {
                tracing::info!("this node's replica is complete");
                self.become_whole(cx);
            }
            _ if !cx.others().any(|member| cx.is_source(member.id) || is_awaited(member.id, cx)) => {
                self.restart_rebuild("no complete replica answers");
            }
            Rebuild::OwnKeys(_) | Rebuild::Finishing => {}
        }
    }

    pub fn become_whole(&mut self, cx: &mut Context) {
        invariant!(!self.repair.queue.has_tainted(), "a datastore becomes whole only without a wrong value");
        self.state.phase.enter(Stage::Whole);
        self.forget_checkpoint();
        self.repair.scanned = Scanned::default();
        self.state.log.archive.set_state(FileState::Intact);
        self.state.applied.join(self.state.log.floor());
        self.state.identity.disown_keys();
        self.streams.begin_catch_up(cx.now);
        self.fetch_missing(cx);
    }

    pub fn on_keys(&mut self, id: u64, keys: &[Bytes], next: Bytes, theirs: u64, cx: &mut Context) {
        let has_keys = self.state.phase.survey().keys > 0;
        let Some(step) = self.state.phase.rebuild_mut() else { return };
        let Rebuild::TheirKeys { source, cursor, session, pull, .. } = step else { return };
        if !pull.on_reply(id) {
            return;
        }
        if *session.get_or_insert(theirs) != theirs {
            return self.restart_rebuild("its source has connected to its datastore again");
        }
        // A datastore whose clock is ahead lists too few keys. This one then lacks them too, until a better source is there.
        let ahead_until = cx.peers.last_report(*source).map_or(0, |report| report.history.ahead_until);
        cx.view.clocks.see_ahead_until(ahead_until);
        *cursor = next;
        if *cursor == START {
            *step = if has_keys { Rebuild::OwnKeys(START) } else { Rebuild::Finishing };
        }
        self.repair.on_listed(&self.state.phase, keys, cx);
    }
}
