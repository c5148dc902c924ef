//! Finds the writes that no datastore has any more, and reports them as a `Loss`.

use std::collections::HashSet;

use bytes::Bytes;
use dynomite_protocol::Database;

use crate::base::rules::Rule;
use crate::context::Context;
use crate::model::entry::Entry;
use crate::model::history;
use crate::model::loss::Loss;
use crate::model::marker::Marker;
use crate::model::position::{GENERATION, Vector};
use crate::state::ReplicaState;
use crate::transport::message::{FileState, ReplicaReport};
use crate::transport::view::View;

#[derive(Clone, Default)]
pub struct Losses {
    /// The last loss that any replica of the shard has reported.
    pub last: Loss,
    /// The keys and new deadlines of the extensions that the datastore has got again, unless they found their keys.
    extensions: HashSet<(Bytes, u64)>,
    /// The keys since the last report of which no replica has all writes. The value with the later stamp stays.
    keys_overruled: u64,
    /// The first ones of them, for the operator.
    named: Vec<String>,
    /// Their sum since the last acceptance.
    reported: u64,
    /// The last entries behind a damaged record of the files, until it is known whether another replica has them.
    unread: Vector,
}

/// A number of entries that may be lost, with the reason.
pub type Finding = (u64, &'static str);

/// No replica is complete, and this datastore is the best one. It may lack entries that the logs have dropped.
pub fn find_gap(state: &ReplicaState, view: &View) -> Option<Finding> {
    let survey = state.phase.survey();
    let mut dropped = state.log.floor().clone();
    view.reachable().for_each(|(_, report)| dropped.join(&history::beyond(&report.floor, state.log.logged())));
    let had = survey.marker.as_ref().map_or_else(|| survey.applied(), Marker::reached);
    // A generation stands for all keys from before the log.
    let count = |(origin, last): (_, u64)| if origin == GENERATION { 1 } else { last - had.get(origin) };
    let entries: u64 = history::beyond(&dropped, &had).iter().map(count).fold(0, u64::saturating_add);
    let lacks_keys = survey.marker.as_ref().is_some_and(|marker| !marker.is_whole);
    if survey.unmarked.is_some() && !state.log.logged().is_empty() {
        Some((entries.max(1), "the best datastore has lost its position, and no log knows which writes it has"))
    } else if state.eviction.evicts_marker() && (had.is_empty() || lacks_keys) {
        // A datastore that may evict every key promises none. One with an older position has outdated values, though.
        #[cfg(feature = "testing")]
        crate::base::coverage::COVERAGE.with_borrow_mut(|coverage| coverage.has_emptied_cache = true);
        None
    } else {
        (entries > 0 || lacks_keys).then_some((entries.max(1), "no datastore has them, and the logs have dropped them"))
    }
}

/// No replica is complete. The entries behind a damaged record are lost, unless an intact log is at least as long.
pub fn find_damage(own: &ReplicaReport, view: &View) -> Option<Finding> {
    let all = || view.reachable().map(|(_, report)| report).chain([own]);
    let is_covered = |damaged: &ReplicaReport| {
        all().any(|one| one.history.files == FileState::Intact && one.logged.includes(&damaged.logged))
    };
    let is_lost = all().any(|one| one.history.files == FileState::Damaged && !is_covered(one));
    is_lost.then_some((1, "a file of the log is damaged, and may have had writes that no datastore has"))
}

impl Losses {
    pub fn recover(last: Loss, unread: Vector) -> Losses {
        Losses { last, unread, ..Losses::default() }
    }

    /// The datastore gets an entry again. While it loaded its file, it has dropped the keys whose old deadlines had passed.
    pub fn on_replayed(&mut self, entry: &Entry) {
        for effect in entry.effects() {
            if let Some(deadline) = effect.extension() {
                self.extensions.insert((Bytes::copy_from_slice(&effect.key), deadline));
            }
        }
    }

    pub fn has_extensions(&self) -> bool {
        !self.extensions.is_empty()
    }

    /// Returns true if a replay has come too late for a key that should be alive. The origin of a new extension had the key,
    /// so only a concurrent write can have ended it there.
    pub fn has_missed_extension(&self, key: &Bytes, extended_to: Option<u64>, view: &View) -> bool {
        extended_to.is_some_and(|deadline| {
            deadline > view.wall_micros / 1000 && self.extensions.contains(&(key.clone(), deadline))
        })
    }

    /// An extension has found its key alive, or a later write has ended the key. So it is not lost whatever other replicas lack.
    pub fn forget_extension(&mut self, key: &[u8], deadline: u64) {
        if !self.extensions.is_empty() {
            self.extensions.remove(&(Bytes::copy_from_slice(key), deadline));
        }
    }

    /// Call this when the replay is over, and none of its keys waits for a copy.
    pub fn forget_extensions(&mut self) {
        self.extensions = HashSet::new();
    }

    pub fn on_unread(&mut self, entry: &Entry) {
        self.unread.raise(entry.origin, entry.number);
    }

    pub fn on_found_in_datastore(&mut self, entries: &Vector) {
        self.unread = history::beyond(&self.unread, entries);
    }

    pub fn on_overruled(&mut self, key: &[u8]) {
        const NAMED_MAX: usize = 10;
        #[cfg(feature = "testing")]
        crate::base::coverage::COVERAGE.with_borrow_mut(|coverage| coverage.overruled.insert(key.to_vec()));
        self.keys_overruled += 1;
        if self.named.len() < NAMED_MAX {
            let bare = Database::of_name(key).1;
            self.named.push(format!("\"{}\"", bare[..bare.len().min(200)].escape_ascii()));
        }
    }

    pub fn report_found(&mut self, state: &ReplicaState, cx: &mut Context) {
        self.report_unread(state, cx);
        let keys_overruled = std::mem::take(&mut self.keys_overruled);
        let named = std::mem::take(&mut self.named);
        self.reported = self.reported.min(self.loss(cx).entries);
        if keys_overruled == 0 || !Rule::Overruled.holds() {
            return;
        }
        tracing::error!(
            "{keys_overruled} keys may have lost the writes of one side of a long outage, among them {}",
            named.join(", ")
        );
        // Each replica of a side finds the same losses, and hears of those of the others.
        self.reported += keys_overruled;
        let further = self.reported.saturating_sub(self.loss(cx).entries);
        self.last.add(further, true, cx.wall_micros, cx.accepted_micros);
    }

    /// The entries behind a damaged record are lost if all replicas are complete without them.
    fn report_unread(&mut self, state: &ReplicaState, cx: &mut Context) {
        if self.unread.is_empty() || !state.phase.is_whole() || cx.sources().count() < cx.others().count() {
            return;
        }
        let mut kept = state.log.logged().clone();
        cx.sources().for_each(|(_, report)| kept.join(&report.logged));
        let lost = std::mem::take(&mut self.unread).beyond(&kept);
        // Another damaged replica may have reported the same entries.
        let further = lost.saturating_sub(self.loss(cx).entries);
        if further > 0 && Rule::Unread.holds() {
            self.report_loss(further, "a file of the log is damaged before them, and no other replica has them", cx);
        }
    }

    /// Returns the loss that no operator has accepted.
    pub fn loss(&self, view: &View) -> Loss {
        self.last.unless_accepted(view.accepted_micros)
    }

    pub fn report_loss(&mut self, entries: u64, why: &str, cx: &mut Context) {
        tracing::error!(
            "the writes of at least {entries} entries are lost, because {why}; restore a backup, or run `dynomite admin accept-loss`"
        );
        self.last.add(entries, false, cx.wall_micros, cx.accepted_micros);
    }
}
