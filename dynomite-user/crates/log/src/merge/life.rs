//! An update belongs to the life of the key that it found. Once that life has ended, the update never creates the key again,
//! however late it arrives.
//!
//! Each datastore expires keys by itself, so a replica cannot know whether a key still exists when its batch runs. So an
//! update is followed by its life's deadline, for a key that has none: a key that the update has just created ends at once.

use crate::effect::{ABSENT, Effect, Kind, UNPROBED};
use crate::entry::Entry;
use crate::position::{Origin, Stamp, Vector};
use crate::rules::Rule;

/// The state in which an effect has left a key's deadline.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    At(u64),
    Never,
    Deleted,
}

/// An effect that has set or removed the deadline, and its entry.
#[derive(Clone, Copy)]
struct Change {
    stamp: Stamp,
    end: End,
    origin: Origin,
    number: u64,
}

impl Change {
    fn is_within(&self, origin: Origin, seen: &Vector) -> bool {
        self.origin == origin || seen.get(self.origin) >= self.number
    }
}

/// The lives of one key, as far as its applied effects show them.
#[derive(Clone, Default)]
pub struct Lives {
    last: Option<Change>,
    /// The last update that has found no key: its stamp, its origin, and the entries that it has seen.
    creation: Option<Box<(Stamp, Origin, Vector)>>,
    /// When an update without a probe has last run, in milliseconds. It may have found no key.
    unprobed_at: u64,
    /// When a deadline was first changed, in milliseconds.
    extended_at: Option<u64>,
}

/// Returns the deadline that an effect has found.
fn found(effect: &Effect) -> Option<u64> {
    u64::try_from(effect.head.probe).ok().filter(|_| effect.head.kind != Kind::FieldProbe && Rule::Life.holds())
}

/// Returns the deadline at which an update without concurrent effects ends.
pub fn deadline_of(effect: &Effect) -> Option<u64> {
    found(effect).filter(|_| effect.may_create())
}

/// Returns true if the life that an update has found is over at this time.
pub fn has_ended(effect: &Effect, now: u64) -> bool {
    deadline_of(effect).is_some_and(|deadline| deadline <= now)
}

impl Lives {
    pub fn add(&mut self, entry: &Entry, effect: &Effect) {
        let (stamp, millis) = (entry.stamp(), entry.micros / 1000);
        let end = match effect.head.kind {
            Kind::Overwrite if effect.is_deletion() => End::Deleted,
            Kind::Overwrite | Kind::Deadline => effect.head.deadline.map_or(End::Never, End::At),
            _ => {
                if effect.head.probe == UNPROBED && effect.may_create() {
                    self.unprobed_at = self.unprobed_at.max(millis);
                }
                let is_last = self.creation.as_ref().is_none_or(|creation| creation.0 <= stamp);
                if effect.head.probe == ABSENT && effect.may_create() && is_last {
                    self.creation = Some(Box::new((stamp, entry.origin, entry.seen.clone())));
                }
                return;
            }
        };
        if effect.head.kind == Kind::Deadline && found(effect).is_some() {
            self.extended_at = Some(self.extended_at.map_or(millis, |first| first.min(millis)));
        }
        if self.last.is_none_or(|last| last.stamp <= stamp) {
            self.last = Some(Change { stamp, end, origin: entry.origin, number: entry.number });
        }
    }

    /// Returns when an update has last found no key, in milliseconds.
    fn created_at(&self) -> u64 {
        self.creation.as_ref().map_or(0, |creation| creation.0.0 / 1000)
    }

    /// Returns the last change of the deadline, unless a new life has begun since. An update that has found no key before
    /// a concurrent deadline begins none.
    fn current(&self) -> Option<Change> {
        self.last.filter(|last| {
            self.creation.as_deref().is_none_or(|(stamp, origin, seen)| match last.end {
                // Within one entry, an update creates the key before it gets a deadline.
                _ if *stamp <= last.stamp => true,
                End::At(deadline) => self.created_at() < deadline && !last.is_within(*origin, seen),
                End::Never | End::Deleted => false,
            })
        })
    }

    pub fn is_persisted(&self) -> bool {
        self.current().is_some_and(|last| last.end == End::Never)
    }

    /// Returns the deadline that the key has after a concurrent overwrite with this one, and after these effects.
    pub fn deadline_after(&self, overwrite: Option<u64>, effects: &[Effect]) -> Option<u64> {
        let next = |deadline: Option<u64>, effect: &Effect| match (effect.head.kind, effect.head.probe) {
            (Kind::Deadline, _) => effect.head.deadline,
            (_, ABSENT) => deadline.filter(|deadline| self.created_at() < *deadline),
            (_, UNPROBED) => deadline.filter(|deadline| self.unprobed_at < *deadline),
            _ => deadline,
        };
        effects.iter().fold(overwrite, next).filter(|_| effects.iter().any(Effect::may_create) && Rule::Life.holds())
    }

    /// Returns true if the key was created again after the deadline that this effect has found.
    fn is_reborn(&self, effect: &Effect) -> bool {
        found(effect).is_some_and(|deadline| deadline <= self.created_at())
    }

    /// Returns true if an update must be left out, because it would change the key's next life or begin one.
    pub fn is_over(&self, effect: &Effect, now: u64) -> bool {
        let is_extended = self.extended_at.is_some_and(|at| found(effect).is_some_and(|deadline| at <= deadline));
        let is_deleted = self.current().is_some_and(|last| last.end == End::Deleted) && has_ended(effect, now);
        effect.head.kind != Kind::Deadline && (self.is_reborn(effect) && !is_extended || is_deleted)
    }

    /// Returns true if a change of the deadline leaves this replica without content that others have. Either an extension comes
    /// after the key has expired here and was created again, or a deadline of an earlier life ends the present one.
    pub fn has_missed(&self, effect: &Effect) -> bool {
        let ends_next_life =
            effect.head.deadline.is_some_and(|deadline| deadline <= self.created_at()) && Rule::Life.holds();
        effect.head.kind == Kind::Deadline && (self.is_reborn(effect) || ends_next_life)
    }

    /// Returns the deadline at which an update with this stamp ends. `None`: the key may have none.
    pub fn deadline_for(&self, stamp: Stamp, effect: &Effect) -> Option<u64> {
        match self.current() {
            None => deadline_of(effect).filter(|_| self.creation.is_none()),
            // Otherwise the update may have seen a PERSIST that an earlier deadline does not replace, and that is not known here.
            Some(Change { stamp: last, end: End::At(deadline), .. }) if last > stamp || found(effect).is_some() => {
                Some(deadline.max(found(effect).filter(|_| last < stamp).unwrap_or(0)))
                    .filter(|_| effect.may_create() && Rule::Life.holds())
            }
            Some(_) => None,
        }
    }

    /// Returns the entry that has last changed the deadline, if the update has not seen it and a deadline is at stake.
    pub fn unseen_change(&self, entry: &Entry, effect: &Effect) -> Option<(Origin, u64)> {
        let last = self.current().filter(|last| !last.is_within(entry.origin, &entry.seen))?;
        (matches!(last.end, End::At(_)) || found(effect).is_some()).then_some((last.origin, last.number))
    }

    /// Returns the deadline at which effect `at` of an entry ends. These lives must have the last change of the deadline.
    pub fn last_deadline(&self, entry: &Entry, at: usize, effect: &Effect) -> Option<u64> {
        let last =
            self.current().filter(|last| found(effect).is_some() || !last.is_within(entry.origin, &entry.seen))?;
        let End::At(deadline) = last.end else { return None };
        let begins_life = |one: &Effect| matches!(one.head.probe, ABSENT | UNPROBED) && deadline <= entry.micros / 1000;
        // These lives do not have the earlier effects of the update's own entry yet.
        let replaces = |one: Effect| match one.head.kind {
            Kind::Flush => true,
            _ if one.key != effect.key => false,
            Kind::Overwrite | Kind::Deadline => last.stamp < entry.stamp(),
            _ => begins_life(&one),
        };
        let is_update = effect.may_create() && !begins_life(effect) && self.unprobed_at < deadline;
        (is_update && Rule::Life.holds() && !entry.effects().take(at).any(replaces)).then_some(deadline)
    }
}
