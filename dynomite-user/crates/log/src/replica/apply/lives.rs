//! The commands that keep an update within the life of its key. `merge::life` has the rule.

use bytes::Bytes;

use super::Applier;
use super::steps::Step;
use crate::merge::Ending;
use crate::merge::probes::may_have_expired;
use crate::model::checkpoint::FAR;
use crate::model::effect::{Head, Kind};
use crate::model::entry::Entry;
use crate::replica::batches::flight::Flight;
use crate::transport::view::View;

/// During an update, this deadline marks a key that has existed without one.
const MARK: &[u8] = b"9000000000001";

impl Flight {
    /// Adds the commands of updates of a key, and those of their ending.
    #[inline]
    pub fn within_life(&mut self, key: &Bytes, ending: Option<Ending>, push_updates: impl FnOnce(&mut Flight)) {
        let Some(ending) = ending else { return push_updates(self) };
        let (bare, deadline) = (self.batch.select_for(key), ending.deadline().to_string());
        if let Ending::Certain(_) = ending {
            push_updates(self);
            return self.push_first_deadline(bare, deadline.as_bytes());
        }
        self.push_first_deadline(bare, MARK);
        push_updates(self);
        let stays: &[u8] = if let Ending::Inherited(_) = ending { b"1" } else { b"0" };
        self.batch.push_ended([bare, MARK, deadline.as_bytes(), stays]);
        self.steps.push(Step::Effect { key: key.clone(), is_concurrent: false, overwrites: false });
    }

    fn push_first_deadline(&mut self, key: &[u8], deadline: &[u8]) {
        self.batch.push_words(&[b"PEXPIREAT", key, deadline, b"NX"]);
        self.steps.push(Step::Ignored);
    }
}

impl Applier<'_> {
    /// Returns true if the key may have the deadline `FAR` in place of the one that this effect has found.
    pub fn may_be_kept_alive(&self, entry: &Entry, head: Head, view: &View) -> bool {
        may_have_expired(head.probe, view.wall_micros / 1000) || head.probe >= 0 && !self.streams.is_new(entry)
    }

    /// Follows a change of the deadline that is left out. A key that `Replay` has kept alive for it gets its deadline all the
    /// same, because it would otherwise never expire.
    pub fn end_far_deadline(&self, entry: &Entry, key: &Bytes, change: Head, flight: &mut Flight, view: &View) {
        if change.kind != Kind::Deadline
            || view.settings.has_memcached()
            || !self.may_be_kept_alive(entry, change, view)
        {
            return;
        }
        let far = FAR.to_string();
        let ending = change.deadline.map_or(Ending::Possible(FAR.cast_unsigned()), Ending::Inherited);
        // Without its far deadline, the key counts as one that an update has created.
        flight.push_insertions_of(key);
        flight.within_life(key, Some(ending), |flight| {
            let bare = flight.batch.select_for(key);
            flight.batch.push_ended([bare, far.as_bytes(), far.as_bytes(), b"1"]);
            flight.steps.push(Step::Ignored);
        });
    }
}
