//! Searches the entries that a datastore lacks for deadlines which they replace, before the datastore gets any of them.
//!
//! The search fills the table of `Replay`. After a reload it also names the keys to revive. On any other new connection it shows
//! whether a key has expired before its extension, because a Redis drops such keys while it loads its own file.

use std::sync::Arc;

use bytes::Bytes;

use super::reload::Reload;
use crate::base::rules::Rule;
use crate::context::Context;
use crate::merge::probes::may_have_expired;
use crate::model::checkpoint::{Reloads, Revival};
use crate::model::entry::Entry;
use crate::replica::Replica;
use crate::replica::apply::replay::{Replay, own_replacements};
use crate::storage::record::FilePiece;
use crate::storage::walk::Walk;
use crate::transport::message::Fitness;
use crate::transport::view::View;

/// A deadline within so many milliseconds may pass during a long replay.
const HORIZON: u64 = 600_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Occasion {
    /// The datastore has fallen so far behind that it needs the files.
    Backlog,
    /// It is connected again, and has all that it had.
    Reconnected,
    /// It has restarted from an older state.
    WentBack,
    Reloaded,
}

#[derive(Clone)]
pub struct Search {
    occasion: Occasion,
    /// `None`: no further file has an entry.
    walk: Option<Walk>,
    table: Replay,
    /// A key that should be alive may have expired in the datastore.
    has_missed_extension: bool,
}

impl Search {
    fn add(&mut self, entry: &Entry, is_new: bool, cx: &mut Context) {
        let now = cx.view.wall_micros / 1000;
        // The effects of a new entry end `FAR` only for a deadline that may have passed.
        let horizon = if is_new || self.occasion == Occasion::Reconnected { now } else { now + HORIZON };
        for one in own_replacements(entry, &cx.view) {
            let found = &one.found;
            if !may_have_expired(found.deadline.cast_signed(), horizon) {
                continue;
            }
            self.table.add(entry, &one, &cx.view);
            self.has_missed_extension |= found.deadline <= horizon && one.next > now;
            if self.occasion == Occasion::Reloaded && Rule::Revival.holds() {
                let (key, field) =
                    (Bytes::copy_from_slice(&found.key), found.field.as_deref().map(Bytes::copy_from_slice));
                cx.out.revivals.push(Revival { key, field, deadline: found.deadline });
            }
        }
    }
}

impl Replica {
    pub fn begin_search(&mut self, occasion: Occasion) {
        let walk = self.state.rewind.as_ref().map(|rewind| rewind.walk.clone());
        self.search = Some(Box::new(Search { occasion, walk, table: Replay::default(), has_missed_extension: false }));
    }

    /// A rewind has begun, perhaps during a search of the memory.
    pub fn search_files(&mut self) {
        self.begin_search(self.search.as_ref().map_or(Occasion::Backlog, |search| search.occasion));
    }

    /// Returns the walk of a search that has not reached the entries in memory.
    pub fn search_walk(&self) -> Option<&Walk> {
        self.search.as_ref()?.walk.as_ref().filter(|walk| !walk.position().includes(self.state.log.floor()))
    }

    pub fn on_searched_piece(&mut self, piece: FilePiece, bytes: &[u8], cx: &mut Context) {
        let Some(mut search) = self.search.take() else { return };
        if let Some(walk) = search.walk.as_mut().filter(|walk| walk.expects(piece, &self.state.log.archive)) {
            match walk.skim(piece, bytes) {
                Some(entries) => self.search_in(entries.iter(), &mut search, cx),
                None => search.walk = None,
            }
        }
        self.search = Some(search);
    }

    /// A file of the search is gone. The rewind finds out whether the datastore needs it.
    pub fn end_search_walk(&mut self) {
        self.search.iter_mut().for_each(|search| search.walk = None);
    }

    fn search_in<'a>(&self, entries: impl Iterator<Item = &'a Arc<Entry>>, search: &mut Search, cx: &mut Context) {
        for entry in entries.filter(|entry| !entry.is_within(&self.state.applied) && self.state.lacks_effects_of(entry))
        {
            search.add(entry, self.streams.is_new(entry), cx);
        }
    }

    /// Returns true while only an election can say whether an extension counts that the datastore may have missed.
    fn awaits_extension(&self, view: &View) -> bool {
        let is_missed = |entry: &Arc<Entry>| {
            let has_passed = |deadline: u64| may_have_expired(deadline.cast_signed(), view.wall_micros / 1000);
            self.state.lacks_effects_of(entry)
                && own_replacements(entry, view).any(|one| has_passed(one.found.deadline))
        };
        self.checkpoints.has_one()
            && !self.state.has_current_leader(view)
            && self.state.election.proposed().iter().any(is_missed)
    }

    /// Ends the search with the entries in memory.
    pub fn end_search_if_due(&mut self, cx: &mut Context) {
        if self.search.is_none() || self.search_walk().is_some() || self.awaits_extension(cx) {
            return;
        }
        let Some(mut search) = self.search.take() else { return };
        let mut searched = self.state.log.floor().clone();
        searched.join(search.walk.as_ref().map_or(&self.state.applied, Walk::position));
        self.search_in(self.state.log.beyond(&searched), &mut search, cx);
        let needs_reload = match search.occasion {
            Occasion::Backlog | Occasion::Reloaded => false,
            Occasion::WentBack => true,
            // A replica that serves has these keys, and their copies cost less.
            Occasion::Reconnected => cx.others().all(|one| cx.peers.fitness(one.id, cx.now) != Fitness::Fit),
        };
        if needs_reload && search.has_missed_extension && self.may_reload(cx) {
            return self.ask_for_reload("keys have expired in its datastore before the log could extend them", cx);
        }
        if search.occasion != Occasion::Reconnected {
            self.replay = search.table;
            self.replay.on_searched(self.state.log.logged().clone());
        }
    }

    /// Returns true if the replica can get a reload at once, and has had none on this connection.
    pub fn may_reload(&self, view: &View) -> bool {
        self.checkpoints.has_one()
            && view.reloads == Reloads::Possible
            && self.reload == Reload::No
            && Rule::Reload.holds()
    }

    /// Returns true while the datastore must stay a replica, because further keys may need their revival.
    pub fn is_searching(&self) -> bool {
        self.search.is_some()
    }
}
