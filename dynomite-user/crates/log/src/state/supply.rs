//! Says from which replicas this one can get entries, gives them its own ones, and says which entries they no longer need.

use std::sync::Arc;
use std::time::Duration;

use super::ReplicaState;
use crate::base::rules::Rule;
use crate::context::Context;
use crate::model::entry::Entry;
use crate::model::history::Span;
use crate::model::members::Member;
use crate::model::position::{NodeId, Vector};
use crate::storage::log::room_for_keys;
use crate::storage::record::Record;
use crate::transport::message::{Content, Fitness, Message, ReplicaReport};
use crate::transport::view::View;

/// A replica that has returned passes its calls on when another one lacks none of its entries that are older than this.
const SHARED_AFTER: Duration = Duration::from_secs(1);

impl ReplicaState {
    /// Returns true if this replica can get past the floor of another one by that one's reduced keys.
    pub fn may_bridge_to(&self, report: &ReplicaReport) -> bool {
        let logged = self.log.logged();
        let is_offered = report.history.offer.as_ref().is_some_and(|offer| logged.includes(&offer.keys));
        // The report may be from before this log went on from its datastore's marker, and so became a rival.
        let can_merge = || {
            let offer = self.log.offer();
            Span { floor: self.log.floor(), logged, offer: offer.as_ref(), is_whole: true }
                .can_merge_with(report.span())
        };
        is_offered && self.phase.is_whole() && !logged.includes(&report.floor) && can_merge() && Rule::Bridge.holds()
    }

    pub fn can_fetch_from(&self, report: &ReplicaReport) -> bool {
        let in_files = report.history.offer.as_ref().and_then(|offer| offer.entries.as_ref());
        let (logged, mut firsts) = (self.log.logged(), in_files.filter(|_| self.phase.is_whole()).into_iter());
        (logged.includes(&report.floor) || firsts.any(|first| logged.includes(first)))
            && !logged.includes(&report.logged)
    }

    /// Returns true if a reachable replica can send the entries up to here. `may_be_far`: it may be of another datacenter.
    pub fn is_supplied(&self, entries: &Vector, may_be_far: bool, view: &View) -> bool {
        view.reachable().any(|(member, report)| {
            (may_be_far || view.is_near(member.id)) && report.logged.includes(entries) && self.can_fetch_from(report)
        })
    }

    /// Returns true if a replica has the writes of this one's stream, apart from the latest.
    pub fn has_shared_with(&self, report: &ReplicaReport, view: &View) -> bool {
        let origin = self.stream.origin();
        let next = report.applied.get(origin) + 1;
        let is_recent = |entry: &Arc<Entry>| self.log.age_of(entry, view.now) < SHARED_AFTER;
        let made = self.log.logged().get(origin);
        (next > made || self.log.get(origin, next).is_some_and(is_recent)) && !report.history.has_stale_keys
    }

    /// Returns false if the reduced keys take too much room, and must stay all the same.
    pub fn make_room(&mut self, cx: &View) -> bool {
        if self.log.reduced.bytes() > room_for_keys(cx) {
            self.log.reduced.forget_elements();
        }
        let Some(extent) = self.log.reduced.extent() else { return true };
        let files_have_all = self.log.files_from().is_some_and(|first| first == extent.files_from)
            && (self.log.archive.disk_bytes() + cx.bytes_max as u64 <= cx.share_of(cx.settings.limits.disk)
                || self.log.archive.remote_bytes() > 0);
        let may_forget = files_have_all || self.is_shared(self.log.floor(), cx);
        if self.log.reduced.bytes() <= room_for_keys(cx) {
            // Keys that were forgotten need their files.
            return may_forget || self.pinned_files(cx).is_none();
        }
        if may_forget {
            tracing::warn!(
                "the keys that another replica lacks exceed log_bytes_max, so it is rebuilt unless the files have their entries"
            );
            self.log.reduced.forget_keys(self.log.store.floor());
        }
        may_forget
    }

    /// Returns true if the node must never give up a quorum write for room.
    pub fn is_store(&self, view: &View) -> bool {
        view.settings.takes_checkpoints && !self.eviction.evicts_marker()
    }

    /// Returns the position from which no file may be deleted, because only the files still say what a minority has written.
    ///
    /// Keys alone could not be merged with the quorum writes that the other racks of a store may take meanwhile.
    pub fn pinned_files(&self, view: &View) -> Option<Vector> {
        let keys_from = &self.log.reduced.extent()?.keys_from;
        let needs_entries = self.is_store(view) && view.members.group().count() > 2 && Rule::MinorityFiles.holds();
        let dropped = if needs_entries { self.log.floor() } else { keys_from };
        self.log.files_from().filter(|first| !first.includes(dropped) && !self.is_shared(dropped, view))
    }

    /// Returns true if the complete replicas that have applied these entries are a majority. The first one breaks a tie.
    pub fn is_shared(&self, entries: &Vector, view: &View) -> bool {
        // A replica that lacks dropped entries may be rebuilt, so its data replace no entry.
        let has_them = |id| match view.peers.last_report(id) {
            _ if id == view.id => self.phase.is_whole() && self.applied.includes(entries),
            report => report.is_some_and(|one| {
                one.content == Content::Whole
                    && one.has_writes_of(entries)
                    && one.logged.includes(self.log.reduced.extent().map_or(self.log.floor(), |own| &own.keys_from))
            }),
        };
        let mut all = view.members.replicas().map(|member| has_them(member.id));
        let (holders, count) = (2 * all.clone().filter(|has| *has).count(), all.clone().count());
        holders > count || holders == count && all.next() == Some(true)
    }

    /// Returns true if the owners need no key of this replica. An owner of another rack may be down, because the others rebuild it.
    pub fn has_successors(&self, view: &View) -> bool {
        let owners = || view.others().filter(|member| member.is_owner);
        let is_complete = |member: &Member| {
            view.peers.report(member.id, view.now).is_some_and(|report| {
                let has_keys = report.content == Content::Whole && !report.history.has_stale_keys;
                report.is_owner && has_keys && !(report.saving.awaits_first && Rule::SavedSuccessor.holds())
            })
        };
        let is_excused = |member: &Member| !member.is_in_own_rack && !view.peers.is_reachable(member.id, view.now);
        owners().any(is_complete)
            && (!self.phase.is_whole() || owners().all(|member| is_complete(member) || is_excused(member)))
    }

    /// Appends an entry that the datastore has, and sends it to the other replicas.
    pub fn append_own(&mut self, entry: Entry, cx: &mut Context) {
        self.applied.set(entry.origin, entry.number);
        self.publish(entry, cx);
    }

    /// The same for an entry that the datastore gets later.
    pub fn publish(&mut self, entry: Entry, cx: &mut Context) {
        let entry = Arc::new(entry);
        cx.record(&Record::Entry(entry.clone()));
        self.log.store.append(entry.clone(), cx.now);
        for id in cx.others().map(|member| member.id).collect::<smallvec::SmallVec<NodeId, 8>>() {
            cx.send_if_heard(id, Message::Entries { entries: vec![entry.clone()], more: None });
        }
    }

    /// Returns true if no replica of the datacenter takes writes, and none that serves reads has this one's next write.
    pub fn is_last_resort(&self, view: &View) -> bool {
        let next = self.next_write();
        view.members.group().all(|id| match view.peers.fitness(id, view.now) {
            Fitness::Unable => true,
            Fitness::ReadOnly => {
                next.zip(view.peers.last_report(id)).is_none_or(|(next, one)| !next.is_within(&one.applied))
            }
            Fitness::Behind | Fitness::Fit => false,
        })
    }

    /// Returns true if the marker says all about the datastore, and another replica has this one's entries.
    pub fn may_seal(&self, has_dirty_keys: bool, view: &View) -> bool {
        let has_own = |member: &Member| {
            view.peers.last_report(member.id).is_some_and(|report| report.logged.includes(&self.own_entries()))
        };
        let mut elsewhere = Vector::default();
        view.others()
            .filter_map(|member| view.peers.last_report(member.id))
            .for_each(|one| elsewhere.join(&one.logged));
        let is_own_commit =
            |entry: &Arc<Entry>| entry.origin == self.election.base().stream && !entry.effects.is_empty();
        // A follower commits before its leader does. A leader that has lost its term never learns of that commit. The only
        // voter of a datacenter commits without any other replica.
        let may_commit_alone = self.election.leader(view).is_none() || self.election.voters().len() == 1;
        let has_own_commit = may_commit_alone && self.log.beyond(&elsewhere).any(is_own_commit);
        let is_shared = view.others().any(has_own) && !has_own_commit || view.others().next().is_none();
        let is_final = !has_dirty_keys && self.reached(&self.applied) == self.applied;
        self.phase.is_whole() && is_final && is_shared && !self.awaits_witnesses(view)
    }

    /// If a replica is down and needs a rebuild already, returns the entries that no other replica needs. This replica
    /// does not need those of `stable`.
    pub fn stable_without_absent(&self, mut stable: Vector, view: &View) -> Option<Vector> {
        let mut has_absent = false;
        for member in view.others() {
            let report = view.peers.last_report(member.id);
            if !view.peers.is_reachable(member.id, view.now)
                && report.is_none_or(|one| !one.logged.includes(self.log.floor()))
            {
                has_absent = true;
            } else {
                stable.meet(&report.filter(|one| self.applied.includes(&one.applied))?.applied);
            }
        }
        has_absent.then_some(stable)
    }
}
