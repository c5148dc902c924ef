//! An update belongs to the life of the key that it found. Once that life has ended, the update never creates the key again,
//! however late it arrives.
//!
//! Each datastore expires keys by itself, so a replica cannot know whether a key still exists when its batch runs. So an
//! update is followed by its life's deadline, for a key that has none: a key that the update has just created ends at once.

use crate::effect::{ABSENT, Effect, Kind};
use crate::position::Stamp;
use crate::rules::Rule;

/// The state in which an effect has left a key's deadline.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    At(u64),
    Never,
    /// An update has created the key.
    Unset,
    Deleted,
}

/// The lives of one key, as far as its applied effects show them.
#[derive(Clone, Default)]
pub struct Lives {
    /// The last effect that has set or removed the deadline, or has created the key.
    last: Option<(Stamp, End)>,
    /// When an update has last found no key, and when a deadline was first changed, in milliseconds.
    created_at: u64,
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

/// Returns true if these effects neither change a key's deadline, nor begin a new life.
pub fn continues_with(effects: &[Effect]) -> bool {
    effects.iter().all(|effect| effect.head.kind != Kind::Deadline && effect.head.probe != ABSENT) && Rule::Life.holds()
}

impl Lives {
    pub fn add(&mut self, stamp: Stamp, effect: &Effect) {
        let millis = stamp.0 / 1000;
        let end = match effect.head.kind {
            Kind::Overwrite if effect.is_deletion() => End::Deleted,
            Kind::Overwrite | Kind::Deadline => effect.head.deadline.map_or(End::Never, End::At),
            _ if effect.head.probe == ABSENT && effect.may_create() => {
                self.created_at = self.created_at.max(millis);
                End::Unset
            }
            _ => return,
        };
        if effect.head.kind == Kind::Deadline && found(effect).is_some() {
            self.extended_at = Some(self.extended_at.map_or(millis, |first| first.min(millis)));
        }
        if self.last.is_none_or(|(last, _)| last <= stamp) {
            self.last = Some((stamp, end));
        }
    }

    pub fn is_persisted(&self) -> bool {
        self.last.is_some_and(|(_, end)| end == End::Never)
    }

    /// Returns true if the key was created again after the deadline that this effect has found.
    fn is_reborn(&self, effect: &Effect) -> bool {
        found(effect).is_some_and(|deadline| deadline <= self.created_at)
    }

    /// Returns true if an update must be left out, because it would change the key's next life or begin one.
    pub fn is_over(&self, effect: &Effect, now: u64) -> bool {
        let is_extended = self.extended_at.is_some_and(|at| found(effect).is_some_and(|deadline| at <= deadline));
        let is_deleted = self.last.is_some_and(|(_, end)| end == End::Deleted) && has_ended(effect, now);
        effect.head.kind != Kind::Deadline && (self.is_reborn(effect) && !is_extended || is_deleted)
    }

    /// Returns true if an extension comes after the key has expired here and was created again. The older content is gone here.
    pub fn has_missed(&self, effect: &Effect) -> bool {
        effect.head.kind == Kind::Deadline && self.is_reborn(effect)
    }

    /// Returns the deadline at which an update with this stamp ends. `None`: the key may have none.
    pub fn deadline_for(&self, stamp: Stamp, effect: &Effect) -> Option<u64> {
        match self.last {
            None => deadline_of(effect),
            // The update may have seen a PERSIST that an earlier deadline does not replace, and that is not known here.
            Some((last, End::At(deadline))) if last > stamp || found(effect).is_some() => {
                Some(deadline.max(found(effect).filter(|_| last < stamp).unwrap_or(0)))
                    .filter(|_| effect.may_create() && Rule::Life.holds())
            }
            Some(_) => None,
        }
    }
}
