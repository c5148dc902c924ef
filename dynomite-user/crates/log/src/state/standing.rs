//! Compares the history of a datastore that needs keys with those of the other replicas.

use std::time::Duration;

use super::ReplicaState;
use crate::base::rules::Rule;
use crate::model::entry::Term;
use crate::model::history;
use crate::model::marker::{Executed, Marker};
use crate::model::position::{GENERATION, NodeId, Vector};
use crate::model::recovery::Keys;
use crate::transport::message::Content;
use crate::transport::view::View;

/// See `ReplicaState::wait_for_absent`. The longer time applies if the replica must then delete the shard's items.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(3);
const LONG_ABSENCE_TIMEOUT: Duration = Duration::from_secs(10);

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
        let (marker, mut contained) = (&self.phase.survey().marker, self.phase.survey().applied());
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
    pub fn may_have_plain_keys(&self) -> bool {
        let is_plain = |marker: &Marker| marker.applied.get(GENERATION) > 0 && self.can_bring_up(marker);
        self.phase.claim().is_some_and(is_plain) && !self.eviction.may_have_evicted()
    }

    /// Returns true if the log has all entries that a datastore lacks, and that datastore has no void write and no wrong key.
    fn can_bring_up(&self, marker: &Marker) -> bool {
        let is_void = |last: Executed| {
            let is_logged = self.entry(last.stream, last.number).is_some_and(|one| last.includes(one));
            last.number > marker.applied.get(last.stream)
                && last.number <= self.log.logged().get(last.stream)
                && !is_logged
        };
        history::includes(&marker.applied, self.log.floor())
            && !marker.executed.is_some_and(is_void)
            && !marker.author.is_some_and(|author| author.has_wrong_keys)
    }

    /// Returns the streams in which the datastore has entries that no log has and no operator has given up.
    pub fn unlogged(&self, view: &View) -> Vector {
        let Some(marker) = self.phase.claim().filter(|_| Rule::History.holds()) else { return Vector::default() };
        let lost = history::beyond(&marker.applied, self.log.logged());
        lost.filtered(|origin, last| view.sources().all(|(_, report)| report.history.parent.get(origin) < last))
    }

    pub fn judge(&self, view: &View) -> Keys {
        let lost = self.unlogged(view);
        let Some(marker) = self.phase.claim().filter(|_| !lost.is_empty()) else { return Keys::Logged };
        if self.is_of_another_cluster(marker, view) {
            return if view.settings.has_memcached() { Keys::Logged } else { Keys::Diverged };
        }
        let is_own = lost.iter().all(|(origin, _)| marker.author.is_some_and(|author| author.stream == origin));
        // A leader that goes on with a stream of this datastore is that of the earlier voters, and has every quorum write.
        let has_same_voters = marker.applied.get(self.election.base().stream) > 0 && self.has_current_leader(view);
        let is_unconfirmed = is_own || has_same_voters;
        // The items that such writes have replaced must not return to memcached. No client has learned of a single last entry.
        if is_unconfirmed && (!view.settings.has_memcached() || lost.beyond(self.log.logged()) == 1) {
            Keys::Unconfirmed
        } else if self.can_bring_up(marker) {
            Keys::Ahead
        } else {
            Keys::Diverged
        }
    }

    /// Returns true if a leader has told this replica which proposals count.
    pub fn has_current_leader(&self, view: &View) -> bool {
        self.election.leader(view).is_some() && self.election.base().term == self.election.voted()
    }

    fn shares_history(&self, marker: &Marker) -> bool {
        marker.applied.iter().any(|(origin, _)| origin != GENERATION && self.log.logged().get(origin) > 0)
    }

    /// Returns true for the keys of another cluster, for example from the wrong RDB file. Clusters need not have names, so
    /// a datastore also counts as such if this node's log has known it, and has nothing in common with its present history.
    pub fn is_of_another_cluster(&self, marker: &Marker, view: &View) -> bool {
        let is_swapped = !self.identity.is_unused() && !self.identity.has_written(marker);
        marker.author.is_some_and(|one| one.cluster != view.settings.cluster)
            || is_swapped && !self.shares_history(marker)
    }

    /// Returns true if a candidate has proposed every decision that the datastore has in addition to the log. A follower commits
    /// before its leader does, so after the loss of its log such decisions are only proposals.
    pub fn is_proposed_by(&self, (candidate, (term, last)): (NodeId, (Term, u64)), view: &View) -> bool {
        self.phase.claim().zip(view.peers.last_report(candidate)).is_some_and(|(marker, report)| {
            let is_own = |origin| marker.author.is_some_and(|author| author.stream == origin);
            let is_proposed = |origin, number| origin != GENERATION && report.logged.get(origin) > 0 && number <= last;
            self.unlogged(view).iter().all(|(origin, number)| is_own(origin) || is_proposed(origin, number))
                && marker.executed.is_none_or(|one| one.term <= term)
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
