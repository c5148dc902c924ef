//! Rebuilds a datastore that the log cannot bring up to date. The replica follows the log, and copies each key that another replica
//! has, then each key that it had itself. No write waits for that, and no key is deleted before another replica has said so.
//!
//! A long log is fetched but not executed, because the copies contain its writes.
//!
//! The two scans copy most keys twice if the datastore was not empty. If no replica is complete, the replicas wait
//! until all are up. The one with the newest marker, or else with the most keys, then becomes the source.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;

use super::copying::ANSWER_TIMEOUT;
use super::witnesses::unheard_neighbours;
use super::{Connection, Replica};
use crate::context::Context;
use crate::doubts::Trouble;
use crate::effect::FUNCTIONS;
use crate::marker::{Executed, Marker};
use crate::message::{Content, Message};
use crate::position::{NodeId, Origin, Vector};
use crate::scan::START;

/// The next keys are listed when fewer than these wait for their copies.
const WAITING_MAX: usize = 2000;
/// A log counts as long above this fraction of its limit. A short one is executed, so that subscribers get its messages.
const LONG_LOG_DIVISOR: usize = 16;
/// A datastore with foreign keys is examined again so often.
const FOREIGN_PERIOD: Duration = Duration::from_secs(1);
const FOREIGN: &str =
    "the datastore has keys that are not from this cluster: empty it, or run `dynomite admin rebuild`";

#[derive(Clone, Default)]
pub struct Rebuild {
    stage: Stage,
    /// The marker and the number of keys that the datastore had at the start of its connection.
    found: Option<Marker>,
    keys: u64,
    /// The datastore has only markers of other shards, so the keys are theirs.
    pub is_newcomer: bool,
    since: Moment,
    /// The entries that the first source had applied when it was found.
    backlog: Option<Vector>,
    /// The keys that effects have written during the scans. Each is in doubt or has its right value, so the scans skip it.
    written: HashSet<Box<[u8]>>,
    /// The datastore has keys of an unknown origin, which the rebuild would delete.
    pub is_foreign: bool,
}

#[derive(Clone, Default)]
enum Stage {
    #[default]
    WithoutSource,
    /// `asked`: the id of the `Scan` that is not answered yet. The source lists its keys when it has applied `after`.
    TheirKeys {
        source: NodeId,
        after: Vector,
        cursor: Bytes,
        session: Option<u64>,
        asked: Option<(u64, Moment)>,
    },
    OwnKeys(Bytes),
    Finishing,
}

impl Rebuild {
    pub fn new(found: Option<Marker>, keys: u64, now: Moment) -> Rebuild {
        Rebuild { found, keys, since: now, ..Rebuild::default() }
    }

    pub fn restart(&mut self) {
        // The datastore may have got keys meanwhile.
        self.keys += u64::from(self.has_source());
        (self.stage, self.backlog, self.written) = Default::default();
    }

    /// The log has dropped entries that the copied keys lack.
    pub fn start_over(&mut self) {
        if self.has_source() {
            tracing::warn!("the rebuild starts again, because the writes during a copy have exceeded log_bytes_max");
        }
        self.restart();
    }

    /// If no replica is complete, any datastore with a position is preferred to this one.
    pub fn rank_last(&mut self) {
        self.found.iter_mut().for_each(|marker| marker.is_whole = false);
    }

    /// Returns true for the first write of a key during the scans. A copy for each write would never end under load.
    pub fn note_write(&mut self, key: &[u8]) -> bool {
        self.is_scanning() && !self.written.contains(key) && self.written.insert(key.into())
    }

    pub fn has_source(&self) -> bool {
        !matches!(self.stage, Stage::WithoutSource)
    }

    /// Returns true while the datastore may have wrong keys that are not in doubt.
    pub fn is_scanning(&self) -> bool {
        matches!(self.stage, Stage::TheirKeys { .. } | Stage::OwnKeys(_))
    }

    pub fn checks_own_keys(&self) -> bool {
        matches!(self.stage, Stage::OwnKeys(_) | Stage::Finishing)
    }

    pub fn own_cursor(&self, waiting: usize) -> Option<&[u8]> {
        if let (Stage::OwnKeys(cursor), ..WAITING_MAX) = (&self.stage, waiting) { Some(cursor) } else { None }
    }

    pub fn content(&self) -> Content {
        let whole = self.found.as_ref().filter(|marker| marker.is_whole);
        Content::Partial {
            entries: whole.map_or(0, |marker| marker.reached().beyond(&Vector::default())),
            keys: if self.is_newcomer { 0 } else { self.keys },
        }
    }

    pub fn describe(&self) -> &'static str {
        match self.stage {
            Stage::WithoutSource if self.is_foreign => FOREIGN,
            Stage::WithoutSource => "the datastore waits for a complete replica, or for all replicas and its rack",
            _ => "the datastore is being rebuilt from another replica",
        }
    }
}

impl Replica {
    pub(super) fn lose_wholeness(&mut self, why: &str, cx: &mut Context) {
        if self.is_whole {
            tracing::warn!("this node's replica must be rebuilt: {why}");
            let found = self.marker.as_deref().and_then(Marker::decode);
            self.discard_wholeness(cx);
            self.rebuild.found = found;
        }
    }

    pub(super) fn discard_wholeness(&mut self, cx: &mut Context) {
        // No earlier marker counts any more.
        self.lineage.copies += 1;
        (self.is_whole, self.rebuild) = (false, Rebuild::new(None, self.rebuild.keys.max(1), cx.now));
        cx.watches.touch_all();
    }

    /// Returns true if a complete replica is reachable.
    pub fn has_source(cx: &Context) -> bool {
        cx.reachable().any(|(_, report)| report.content == Content::Whole)
    }

    /// Returns true while the replica needs keys, and knows no replica that has them.
    pub fn seeks_source(&self, cx: &Context) -> bool {
        !self.is_whole && cx.members.is_owner(cx.id) && !Replica::has_source(cx)
    }

    pub fn is_scanning(&self) -> bool {
        self.rebuild.is_scanning()
    }

    /// Replaces all keys by those of another replica.
    pub fn order_rebuild(&mut self, cx: &mut Context) {
        self.has_own_keys = false;
        self.lose_wholeness("an operator has asked for that", cx);
    }

    pub(super) fn continue_rebuild(&mut self, cx: &mut Context) {
        if self.is_whole || matches!(self.connection, Connection::Down | Connection::Greeting) {
            return;
        }
        let is_source = |id| cx.peers.report(id, cx.now).is_some_and(|report| report.content == Content::Whole);
        let has_any_source = cx.others().any(|member| is_source(member.id));
        let is_copied = self.doubts.count(Trouble::Tainted) == 0;
        match &mut self.rebuild.stage {
            Stage::WithoutSource => self.find_source(cx),
            Stage::TheirKeys { source, .. } if !is_source(*source) => self.rebuild.restart(),
            Stage::TheirKeys { source, after, cursor, asked, .. } => {
                let is_due = cx.peers.last_report(*source).is_some_and(|report| report.applied.includes(after))
                    && asked.is_none_or(|(_, at)| cx.now.since(at) >= ANSWER_TIMEOUT);
                if is_due && cx.may_scan && self.doubts.count(Trouble::Tainted) < WAITING_MAX {
                    let id = cx.random.u64(..);
                    *asked = Some((id, cx.now));
                    cx.send(*source, Message::Scan { id, cursor: cursor.clone() });
                }
            }
            Stage::Finishing if is_copied => {
                tracing::info!("this node's replica is complete");
                self.become_whole(cx);
            }
            Stage::OwnKeys(_) | Stage::Finishing if !has_any_source => self.rebuild.restart(),
            Stage::OwnKeys(_) | Stage::Finishing => {}
        }
    }

    fn become_whole(&mut self, cx: &mut Context) {
        (self.is_whole, self.has_own_keys, self.rebuild.stage) = (true, false, Stage::WithoutSource);
        self.rebuild.written = HashSet::new();
        self.streams.begin_catch_up(cx.now);
        self.fetch_missing(cx);
    }

    fn find_source(&mut self, cx: &mut Context) {
        let is_founder = cx.reachable().any(|(_, report)| report.founders.contains(&self.election.origin));
        let is_late = !is_founder && cx.reachable().any(|(_, report)| report.content == Content::Whole);
        // With a marker the keys are those of a rebuild.
        self.has_own_keys &= self.rebuild.found.is_none() || !is_late;
        self.rebuild.is_foreign =
            self.has_own_keys && self.rebuild.found.is_none() && (is_late || !cx.settings.adopts_keys);
        if self.rebuild.is_foreign {
            cx.out.closes_datastore |= cx.now.since(self.rebuild.since) >= FOREIGN_PERIOD;
            return;
        }
        let logged = self.store.logged();
        let mut whole = cx.reachable().filter(|(_, report)| report.content == Content::Whole).peekable();
        if whole.peek().is_some() {
            let source = whole.find(|(_, report)| {
                let mut shared = self.rebuild.found.as_ref().map(Marker::reached).unwrap_or_default();
                shared.meet(&report.logged);
                report.applied.includes(self.store.floor())
                    && logged.includes(&report.floor)
                    && logged.includes(&shared)
            });
            let source = source.map(|(member, report)| (member.id, report.applied.clone()));
            drop(whole);
            if let Some((source, applied)) = source.filter(|_| cx.members.is_owner(cx.id)) {
                self.begin_copies(source, applied, cx);
            }
            return;
        }
        drop(whole);
        if !cx.members.is_replica(cx.id) || matches!(self.connection, Connection::Busy(_)) {
            return;
        }
        let score =
            |content| if let Content::Partial { entries, keys } = content { Some((entries, keys)) } else { None };
        let score_of = |id| match id == cx.id {
            true => score(self.rebuild.content()),
            false => cx.peers.report(id, cx.now).and_then(|report| score(report.content)),
        };
        let scores: Vec<_> = cx.members.replicas().map(|member| (score_of(member.id), member.id)).collect();
        let is_new =
            self.store.floor().is_empty() && scores.iter().all(|(score, _)| score.is_none_or(|score| score == (0, 0)));
        let is_first_heard = scores.iter().find(|(score, _)| score.is_some()).is_some_and(|(_, id)| *id == cx.id);
        // A node that is not heard counts as new after a while, unless it is known to have had the log.
        let is_old = |id: &NodeId| cx.peers.knows_absent_neighbour(*id) || *id == cx.id && cx.misses_neighbour;
        let awaits_holder = cx.others().any(|member| !member.is_owner && cx.peers.report(member.id, cx.now).is_none());
        let is_patient = is_new && (awaits_holder || cx.ring.rack().iter().any(is_old));
        let has_waited = cx.now.since(self.rebuild.since) >= cx.settings.alone_time && !is_patient && cx.is_willing;
        // If all racks have new owners, the previous owner in this rack is the one that has the keys.
        let is_witnessed = has_waited || unheard_neighbours(cx).next().is_none();
        let is_source = match scores.iter().all(|(score, _)| score.is_some()) {
            true => {
                is_witnessed && scores.iter().rev().max_by_key(|(score, _)| *score).is_some_and(|(_, id)| *id == cx.id)
            }
            false => is_new && is_first_heard && self.store.logged().is_empty() && has_waited,
        };
        if is_source {
            self.strangers = scores.iter().filter(|(score, _)| score.is_none()).map(|(_, id)| *id).collect();
            self.adopt_datastore(is_new, cx);
        }
    }

    /// Begins the first scan as soon as the log is ready for it. The source has applied the entries of `copied`.
    fn begin_copies(&mut self, source: NodeId, mut copied: Vector, cx: &mut Context) {
        // A key may keep its value, so the datastore must get no entry twice.
        let mut skipped = self.entries_in_datastore();
        // Behind a gap no entry makes a value right. Keys from before the log need its deletions all the same.
        if !skipped.includes(self.store.floor()) && !self.has_own_keys {
            let backlog = self.rebuild.backlog.get_or_insert_with(|| copied.clone());
            backlog.meet(&copied);
            if !self.store.logged().includes(backlog) {
                return;
            }
            if self.store.bytes() > cx.bytes_max / LONG_LOG_DIVISOR {
                copied.meet(self.store.logged());
                skipped.join(&copied);
            }
        }
        if !self.applied.includes(&skipped) && self.is_busy() {
            return;
        }
        self.applied.join(&skipped);
        cx.counts.rebuilds += 1;
        self.doubts.raise(FUNCTIONS, Trouble::Tainted, false, cx.now);
        self.rebuild.stage =
            Stage::TheirKeys { source, after: self.applied.clone(), cursor: START, session: None, asked: None };
    }

    /// Returns the entries of this log that the datastore had before the rebuild, perhaps from a log that is lost.
    fn entries_in_datastore(&self) -> Vector {
        let Some(Marker { applied, executed, .. }) = &self.rebuild.found else { return Vector::default() };
        let mut contained = applied.clone();
        contained.meet(self.store.logged());
        if let Some(last) = executed {
            let counts = |number: &u64| self.store.get(last.stream, *number).is_some_and(|one| last.includes(one));
            let decided = (applied.get(last.stream) + 1..=last.number).rfind(counts);
            decided.into_iter().for_each(|number| contained.raise(last.stream, number));
        }
        contained
    }

    /// No replica is complete, and none has better data. The others are rebuilt from this datastore.
    fn adopt_datastore(&mut self, is_new: bool, cx: &mut Context) {
        if !is_new {
            tracing::warn!(
                "no replica is complete: the others are rebuilt from the {} keys of this datastore, and writes that it lacks are lost",
                self.rebuild.keys
            );
            // An entry that no log has stands for these keys. So every other replica sees that it needs a rebuild.
            let mut floor = Vector::of(Origin(cx.random.u64(1..)), 1);
            if let Some(marker) = &self.rebuild.found {
                // A former leader's datastore also has its last decisions, which other logs would deliver again.
                let is_void =
                    |last: Executed| self.store.get(last.stream, last.number).is_some_and(|one| !last.includes(one));
                floor.join(&if marker.executed.is_some_and(is_void) {
                    marker.applied.clone()
                } else {
                    marker.reached()
                });
            }
            if floor.get(self.election.origin) > self.store.logged().get(self.election.origin) {
                self.renew_incarnation(cx);
            }
            self.skip_to(&floor, cx);
            self.applied.join(&floor);
        }
        self.founders = cx.reachable().map(|(_, report)| report.origin).collect();
        for key in self.doubts.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.settle(&key, cx);
        }
        self.become_whole(cx);
    }

    pub(super) fn on_keys(&mut self, id: u64, keys: &[Bytes], next: Bytes, theirs: u64, cx: &mut Context) {
        let Stage::TheirKeys { cursor, session, asked, .. } = &mut self.rebuild.stage else { return };
        if asked.take_if(|(asked, _)| *asked == id).is_none() {
            return;
        }
        if *session.get_or_insert(theirs) != theirs {
            return self.rebuild.restart();
        }
        *cursor = next;
        if *cursor == START {
            self.rebuild.stage = if self.rebuild.keys > 0 { Stage::OwnKeys(START) } else { Stage::Finishing };
        }
        self.on_listed(keys, cx);
    }

    fn on_listed(&mut self, keys: &[Bytes], cx: &Context) {
        for key in keys.iter().filter(|key| !self.rebuild.written.contains(&key[..]) && cx.holds(key)) {
            self.doubts.raise(key, Trouble::Tainted, false, cx.now);
        }
    }

    pub(super) fn on_own_keys(&mut self, keys: &[Bytes], next: Bytes, cx: &mut Context) {
        if let Stage::OwnKeys(_) = self.rebuild.stage {
            self.rebuild.stage = if next == START { Stage::Finishing } else { Stage::OwnKeys(next) };
            self.on_listed(keys, cx);
        }
    }
}
