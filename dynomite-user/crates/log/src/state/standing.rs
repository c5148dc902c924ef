//! Compares the history of a datastore that needs keys with those of the other replicas.

use std::time::Duration;

use super::ReplicaState;
use super::identity::Unlogged;
use super::phase::Survey;
use crate::base::rules::Rule;
use crate::model::entry::Term;
use crate::model::history;
use crate::model::marker::{Executed, Marker};
use crate::model::position::{GENERATION, NodeId, Vector};
use crate::transport::message::Content;
use crate::transport::view::View;

/// See `ReplicaState::wait_for_absent`. The longer time applies if the replica must then delete the shard's items.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(3);
const LONG_ABSENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// How the history of the datastore relates to that of the complete replicas.
pub enum Standing {
    Included,
    /// The same, apart from its last own entry, which cannot be merged any more.
    LosesLastEntry,
    /// The datastore has its own last writes in addition, and the log has everything else.
    Mergeable(Unlogged),
    /// The datastore has other writes in addition, and the log has everything else.
    Ahead,
    /// The datastore has this history, and lacks entries that the log has dropped or has wrong keys.
    Diverged(Vector),
}

/// The fate of the decisions that a leader's datastore has executed before their commit.
#[derive(PartialEq, Eq)]
enum Uncommitted {
    InLog,
    /// They are void, or the other voters will decide that.
    MayBeVoid,
    /// They may have been acknowledged, and the logs that had them are lost.
    Lost,
}

pub fn score(content: Content) -> Option<(u64, u64)> {
    if let Content::Partial { entries, keys } = content { Some((entries, keys)) } else { None }
}

impl ReplicaState {
    /// Returns true if the datastore has keys from before the log, and the shard has taken no write as far as this log knows.
    ///
    /// A node with several shards adopts none: the marker of one would disown the keys of another one that has been written.
    pub fn may_be_adopted(&self, view: &View) -> bool {
        let has_unknown_keys = self.identity.has_own_keys() && self.phase.survey().marker.is_none();
        let is_allowed = view.settings.adopts_keys && !view.settings.has_memcached() && view.is_alone;
        has_unknown_keys
            && is_allowed
            && self.log.floor().is_empty()
            && view.reachable().all(|(_, report)| report.floor.is_empty())
            && self.log.beyond(self.log.floor()).all(|entry| entry.effects.is_empty())
    }

    /// Returns how long an incomplete replica waits for absent ones before it becomes the source. `None`: without end.
    ///
    /// A cache at `dc_one` must serve without them, unless they are the majority or the shard is moving.
    pub fn wait_for_absent(&self, absent: &[NodeId], view: &View) -> Option<Duration> {
        let may_go_on = view.settings.has_memcached()
            && !view.facts.needs_leader
            && 2 * absent.len() <= view.members.replicas().count()
            && view.members.replicas().all(|member| member.is_owner)
            && absent.iter().all(|id| !view.peers.is_reachable(*id, view.now));
        may_go_on.then(|| if self.has_only_lost_log() { ABSENCE_TIMEOUT } else { LONG_ABSENCE_TIMEOUT })
    }

    /// Returns true if the previous process has served the datastore as it is, and has left no files.
    pub fn has_only_lost_log(&self) -> bool {
        self.identity.is_unused()
            && self.phase.claim().is_some_and(|marker| {
                marker.is_whole
                    && marker.reached() == marker.applied
                    && marker.applied.includes(self.log.floor())
                    && marker.author.is_none_or(|author| !author.has_wrong_keys)
            })
    }

    /// Returns the entries of this log that the datastore had before the rebuild, perhaps from a log that is lost.
    pub fn entries_in_datastore(&self) -> Vector {
        let Survey { marker, unmarked, .. } = self.phase.survey();
        let mut contained = marker.as_ref().map_or(&unmarked.entries, |marker| &marker.applied).clone();
        contained.meet(self.log.logged());
        if let Some(Marker { applied, executed: Some(last), .. }) = marker {
            let counts = |number: &u64| self.log.get(last.stream, *number).is_some_and(|one| last.includes(one));
            let decided = (applied.get(last.stream) + 1..=last.number).rfind(counts);
            decided.into_iter().for_each(|number| contained.raise(last.stream, number));
        }
        contained
    }

    /// Returns true if a key that the source lacks may be from before the change to the log, and may not be compared yet. It cannot
    /// be one that was deleted, because the log has every entry that the datastore lacks. Eviction would make many such keys.
    pub fn may_have_plain_keys(&self, view: &View) -> bool {
        self.phase.claim().is_some_and(|marker| {
            let is_sound = marker.executed.is_none_or(|last| self.fate_of(last, marker, view) == Uncommitted::InLog)
                && !marker.author.is_some_and(|author| author.has_wrong_keys || author.is_merging);
            marker.applied.get(GENERATION) > 0
                && history::includes(&marker.applied, self.log.floor())
                && is_sound
                && !self.eviction.may_have_evicted()
        })
    }

    pub fn judge(&self, view: &View) -> Standing {
        let Some(marker) = self.phase.claim().filter(|_| Rule::History.holds()) else { return Standing::Included };
        let uncommitted = marker.executed.map_or(Uncommitted::InLog, |last| self.fate_of(last, marker, view));
        let own = if uncommitted == Uncommitted::Lost { marker.reached() } else { marker.applied.clone() };
        let mut lost = history::beyond(&own, self.log.logged());
        view.sources()
            .for_each(|(_, report)| lost = lost.filtered(|origin, last| report.history.parent.get(origin) < last));
        let is_sound = uncommitted != Uncommitted::MayBeVoid && !marker.author.is_some_and(|one| one.has_wrong_keys);
        let has_gap = !history::includes(&own, self.log.floor());
        if lost.is_empty() {
            // The history of a source includes the entries that it has skipped, but only this datastore may have their values.
            let has_only_values = view.sources().all(|(_, report)| report.history.has_stale_keys);
            // Unlike `has_only_lost_log`, this also accepts a former leader whose last decisions are not void.
            let is_intact = self.identity.is_unused() && is_sound && !has_gap && !view.settings.has_memcached();
            return if has_only_values && is_intact { Standing::Ahead } else { Standing::Included };
        }
        let author = marker.author.filter(|author| author.node == view.id);
        // The only replica of a datacenter is the author of its decisions, too.
        let decisions = marker.executed.map(|last| last.stream).filter(|_| view.members.group().count() == 1);
        let is_own =
            |origin| author.is_some_and(|one| one.is_merging || one.stream == origin || decisions == Some(origin));
        let are_own = lost.iter().all(|(origin, _)| is_own(origin) && origin != GENERATION);
        let is_last_batch = |origin| author.is_some_and(|one| one.has_decided_last == (decisions == Some(origin)));
        let is_one_batch =
            are_own && lost.beyond(self.log.logged()) == 1 && lost.iter().all(|(one, _)| is_last_batch(one));
        let keys = self.phase.survey().last_keys.clone().filter(|_| is_one_batch);
        match () {
            () if view.settings.has_memcached() && self.is_of_another_cluster(marker, view) => Standing::Included,
            () if self.is_of_another_cluster(marker, view) => Standing::Diverged(marker.reached()),
            // This log has every acknowledged entry of its own stream, so only the datastore's reply was lost.
            () if has_gap && is_one_batch && lost.get(self.stream.origin()) > 0 => Standing::Included,
            // A process sends an entry before it replies, so this one was lost with its process before any client learned of it,
            // unless the node was cut off.
            () if has_gap && is_one_batch => Standing::LosesLastEntry,
            () if has_gap || !is_sound && keys.is_none() => Standing::Diverged(marker.reached()),
            () if are_own => Standing::Mergeable(Unlogged { entries: lost, keys }),
            () => Standing::Ahead,
        }
    }

    /// Returns true for the keys of another cluster, for example from the wrong RDB file. Clusters need not have names, so
    /// a datastore also counts as such if this node's log has known it, and has nothing in common with its present history.
    pub fn is_of_another_cluster(&self, marker: &Marker, view: &View) -> bool {
        let is_swapped = !self.identity.is_unused() && !self.identity.has_written(marker);
        let is_related =
            marker.applied.iter().any(|(origin, _)| origin != GENERATION && self.log.logged().get(origin) > 0);
        marker.author.is_some_and(|one| one.cluster != view.settings.cluster) || is_swapped && !is_related
    }

    fn fate_of(&self, last: Executed, marker: &Marker, view: &View) -> Uncommitted {
        let (logged, entry) = (self.log.logged().get(last.stream), |number| self.entry(last.stream, number));
        // Any majority that has acknowledged a decision has a member among half of the replicas.
        let remembers = |id: &NodeId| view.peers.report(*id, view.now).is_some_and(|one| one.voted >= last.term);
        let can_decide = 2 * view.members.group().filter(remembers).count() >= view.members.group().count();
        if last.number <= marker.applied.get(last.stream) || entry(last.number).is_some_and(|one| last.includes(one)) {
            Uncommitted::InLog
        } else if can_decide || last.number <= logged || entry(logged).is_some_and(|one| one.term() > Some(last.term)) {
            Uncommitted::MayBeVoid
        } else {
            Uncommitted::Lost
        }
    }

    /// Returns true if a candidate has proposed every decision that the datastore has in addition to the log. A follower commits
    /// before its leader does, so after the loss of its log such decisions are only proposals.
    ///
    /// The writes that another replica merges are no decisions. Its rebuild may need a leader, so the vote must not wait for it.
    pub fn is_proposed_by(&self, (candidate, (term, last)): (NodeId, (Term, u64)), view: &View) -> bool {
        self.phase.claim().zip(view.peers.last_report(candidate)).is_some_and(|(marker, report)| {
            let lost = history::beyond(&marker.reached(), self.log.logged());
            let lost = lost.filtered(|origin, _| marker.author.is_none_or(|author| author.stream != origin));
            let is_merged = |origin, number| {
                view.reachable().any(|(_, one)| one.history.merging.get(origin) >= number) && Rule::Merging.holds()
            };
            let is_proposed = |origin, number| origin != GENERATION && report.logged.get(origin) > 0 && number <= last;
            let is_covered = |(origin, number)| is_merged(origin, number) || is_proposed(origin, number);
            !lost.is_empty() && lost.iter().all(is_covered) && marker.executed.is_none_or(|one| one.term <= term)
        })
    }

    /// Returns true if all replicas are heard, and no other one that needs a source has more entries.
    pub fn is_furthest_ahead(&self, view: &View) -> bool {
        let content = |id| match view.peers.report(id, view.now) {
            _ if id == view.id => self.phase.content(self.log.floor()),
            Some(report) if report.history.set_aside.is_some() => Content::Whole,
            report => report.map_or(Content::Unknown, |report| report.content),
        };
        let all: Vec<_> = view.members.replicas().map(|member| (content(member.id), member.id)).collect();
        all.iter().all(|(content, _)| *content != Content::Unknown)
            && all.iter().rev().max_by_key(|(content, _)| score(*content)).is_some_and(|(_, id)| *id == view.id)
    }

    /// Returns true if this log is new, and has dropped nothing that the datastore lacks.
    pub fn may_continue_from(&self, marker: &Marker) -> bool {
        let is_new = self.phase.is_without_source() && self.identity.is_unused() && !self.identity.has_written(marker);
        is_new && history::includes(&marker.applied, self.log.floor())
    }

    /// Returns true if other replicas have begun the shard without this one.
    pub fn is_late(&self, view: &View) -> bool {
        let is_founder = view.reachable().any(|(_, report)| report.founders.contains(&self.election.origin()));
        !is_founder && view.sources().next().is_some()
    }

    /// Returns true if a Redis has keys from before the log, and other replicas have begun the shard without them.
    pub fn has_late_keys(&self, view: &View) -> bool {
        let has_unknown_keys = self.identity.has_own_keys() && self.phase.survey().marker.is_none();
        has_unknown_keys
            && self.phase.survey().keys > 0
            && self.phase.is_without_source()
            && !view.settings.has_memcached()
            && self.is_late(view)
    }
}
