//! An update belongs to the life of the key that it found. Once that life has ended, the update never creates the key again,
//! however late it arrives.
//!
//! Each datastore expires keys by itself, so a replica cannot know whether a key still exists when its batch runs. So the
//! datastore gets the update together with its `Ending`, and a key that the update has just created ends at once.

use std::collections::BTreeMap;

use super::probes::SKEW_MILLIS;
use super::reduced::Written;
use crate::base::coverage::Branch;
use crate::base::rules::Rule;
use crate::model::effect::{ABSENT, Effect, Kind, UNPROBED};
use crate::model::entry::Entry;
use crate::model::position::{Origin, Stamp};

/// The end of an update's life, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Nothing is concurrent with the update, so its key has this deadline or has expired.
    Certain(u64),
    /// The key has this deadline, unless a concurrent write has begun another life. So it concerns only a key that the update
    /// creates.
    Inherited(u64),
    /// A concurrent write may have removed the deadline or the key. So the deadline concerns only a key that the update
    /// creates, and only if it has passed.
    Possible(u64),
}

impl Ending {
    pub fn certain(effect: &Effect) -> Option<Ending> {
        found(effect).filter(|_| effect.may_create()).map(Ending::Certain)
    }

    /// Returns the ending of an update with this stamp, if a change that it has not seen has left the key with this deadline.
    pub fn after_change(update: &Effect, stamp: Stamp, deadline: Option<u64>) -> Option<Ending> {
        // An update that may have found no key after that deadline begins the next life.
        let is_earlier = |deadline: &u64| !matches!(update.head.probe, ABSENT | UNPROBED) || stamp.millis() < *deadline;
        let ending = deadline.filter(is_earlier).map(Ending::Inherited).or(found(update).map(Ending::Possible));
        ending.filter(|_| update.may_create() && Rule::Life.holds())
    }

    pub fn deadline(self) -> u64 {
        let (Ending::Certain(deadline) | Ending::Inherited(deadline) | Ending::Possible(deadline)) = self;
        deadline
    }
}

/// The deadline of a key at another replica, after a change that is concurrent with an expiry here.
#[derive(Clone, Copy, Debug)]
pub struct RemoteDeadline {
    pub deadline: u64,
    /// This replica has lost a part of that life: it began before the present one, or overlaps one that has expired here. The
    /// other replica then has the better value, until its life ends. Otherwise the change only moves that end.
    pub is_missed: bool,
}

/// An effect that has created or deleted the key or changed its deadline, and its entry.
#[derive(Clone, Copy)]
struct Change {
    stamp: Stamp,
    deadline: Option<u64>,
    is_deletion: bool,
    origin: Origin,
    number: u64,
}

impl Change {
    fn is_unseen_by(&self, entry: &Entry) -> bool {
        self.origin != entry.origin && entry.seen.get(self.origin) < self.number
    }

    /// Returns true if a later entry changes the deadline of an update's key itself.
    fn is_replaced_by(&self, entry: &Entry, update: &Effect) -> bool {
        let replaces = |own: Effect| own.changes_deadline() && (own.key == update.key || own.head.kind == Kind::Flush);
        self.stamp < entry.stamp() && entry.effects().any(replaces)
    }
}

/// The lives of one key, as far as its applied effects show them.
#[derive(Clone, Default)]
pub struct Lives {
    /// The last change of the deadline, and the last creation or overwrite.
    last: Option<Change>,
    beginning: Option<Change>,
    /// The last update that has found no key.
    created: Stamp,
    /// When a deadline was first changed, in milliseconds.
    extended_at: Option<u64>,
    /// `Written::is_reborn`, for the changes that are reduced.
    has_reduced_rebirth: bool,
    /// Each origin's changes of the deadline, from the first deadline on.
    changes: BTreeMap<Origin, BTreeMap<Stamp, Change>>,
}

/// Returns the deadline that an effect has found.
fn found(effect: &Effect) -> Option<u64> {
    u64::try_from(effect.head.probe).ok().filter(|_| effect.head.kind != Kind::FieldProbe && Rule::Life.holds())
}

/// Returns true if an effect with this stamp belongs to a life that begins after the deadline.
pub fn follows(effect: &Effect, stamp: Stamp, deadline: u64) -> bool {
    stamp.millis() >= deadline && found(effect).is_none_or(|found| found > deadline)
}

/// Returns true if a deadline has passed by this stamp, and not yet by this datastore's slower clock.
pub fn is_overdue(deadline: u64, stamp: Stamp, now: u64) -> bool {
    let is_overdue = (now..=stamp.millis().min(now + SKEW_MILLIS)).contains(&deadline) && Rule::Life.holds();
    Branch::OutlivedLife.record_if(|| is_overdue);
    is_overdue
}

/// Returns the deadline that an entry gives the key right behind this update.
fn set_behind(entry: &Entry, update: &Effect) -> Option<u64> {
    let behind = entry.effects().skip_while(|one| one.command.as_ptr() != update.command.as_ptr()).skip(1);
    let mut own = behind.filter(|one| one.key == update.key && one.head.kind != Kind::FieldProbe);
    let next = own.find(|one| !one.may_create() || one.head.probe == ABSENT)?;
    next.head.deadline.filter(|_| next.head.kind == Kind::Deadline && Rule::Life.holds())
}

impl Lives {
    pub fn of_reduced(written: &Written) -> Lives {
        let change = |stamp: Stamp, deadline| Change {
            stamp,
            deadline,
            is_deletion: false,
            origin: stamp.1,
            number: written.writers.get(stamp.1),
        };
        let (changed, deadline) = written.deadline;
        let mut lives = Lives {
            last: (changed != Stamp::default()).then(|| change(changed, deadline)),
            beginning: written.created().map(|created| change(created, None)),
            created: written.created().unwrap_or_default(),
            extended_at: None,
            has_reduced_rebirth: written.is_reborn,
            changes: BTreeMap::new(),
        };
        if deadline.is_some() {
            lives.add_change(change(changed, deadline));
        }
        if let Some((changed, deadline)) = written.expiry {
            lives.add_change(change(changed, Some(deadline)));
        }
        lives
    }

    fn add_change(&mut self, change: Change) {
        self.changes.entry(change.origin).or_default().insert(change.stamp, change);
    }

    /// Returns the last change of each origin before this stamp.
    fn changes_before(&self, stamp: Stamp) -> impl Iterator<Item = Change> {
        self.changes.values().filter_map(move |changes| Some(*changes.range(..stamp).next_back()?.1))
    }

    pub fn join(&mut self, other: &Lives) {
        let later = |own: Option<Change>, other| own.into_iter().chain(other).max_by_key(|change| change.stamp);
        self.last = later(self.last, other.last);
        self.beginning = later(self.beginning, other.beginning);
        self.created = self.created.max(other.created);
        self.extended_at = self.extended_at.into_iter().chain(other.extended_at).min();
        for change in other.changes_before(self.created) {
            self.add_change(change);
        }
    }

    pub fn add(&mut self, entry: &Entry, effect: &Effect) {
        let stamp = entry.stamp();
        let (deadline, is_deletion) = (effect.head.deadline, effect.is_deletion());
        let change = Change { stamp, deadline, is_deletion, origin: entry.origin, number: entry.number };
        let is_later = |last: Option<Change>| last.is_none_or(|last| last.stamp <= stamp);
        if effect.is_creation() {
            self.created = self.created.max(stamp);
        }
        if (effect.is_creation() || effect.overwrites()) && is_later(self.beginning) {
            self.beginning = Some(change);
        }
        if effect.head.kind == Kind::Deadline && found(effect).is_some() {
            self.extended_at = self.extended_at.into_iter().chain([stamp.millis()]).min();
        }
        // A key that is deleted or overwritten without a deadline counts as ended.
        if let Some(deadline) = effect.extension().or(deadline) {
            self.add_change(Change { deadline: Some(deadline), ..change });
        } else if effect.overwrites() && !self.changes.is_empty() {
            self.add_change(change);
        }
        if effect.changes_deadline() && is_later(self.last) {
            self.last = Some(change);
        }
    }

    pub fn created(&self) -> Stamp {
        self.created
    }

    /// Returns true if a write that this entry has not seen has created the key.
    pub fn is_created_without(&self, entry: &Entry) -> bool {
        self.beginning.is_some_and(|beginning| !beginning.is_deletion && beginning.is_unseen_by(entry))
    }

    /// Returns true if the key has expired by a deadline that this entry has not seen.
    pub fn has_ended_without(&self, entry: &Entry, now: u64) -> bool {
        self.unseen(entry).and_then(|last| last.deadline).is_some_and(|deadline| deadline <= now)
    }

    /// Returns true if an effect begins the key's next life, while this datastore still has a life that the entry has not seen.
    pub fn is_outlived(&self, entry: &Entry, effect: &Effect, now: u64) -> bool {
        // A creation after the last change may have begun a life without that deadline.
        let last = self.unseen(entry).filter(|last| (self.created..entry.stamp()).contains(&last.stamp));
        effect.is_creation()
            && last.and_then(|last| last.deadline).is_some_and(|end| is_overdue(end, entry.stamp(), now))
    }

    /// Returns true if the last change of the deadline has removed it, and no new life has begun since.
    pub fn is_persisted(&self) -> bool {
        self.last.is_some_and(|last| last.deadline.is_none() && !last.is_deletion && self.created <= last.stamp)
    }

    /// Returns the last change of the deadline, if this entry has not seen it.
    fn unseen(&self, entry: &Entry) -> Option<Change> {
        self.last.filter(|last| last.is_unseen_by(entry))
    }

    /// Returns the origin and the number of that change's entry, if it has set a deadline.
    pub fn unseen_entry(&self, entry: &Entry) -> Option<(Origin, u64)> {
        self.unseen(entry).filter(|last| last.deadline.is_some()).map(|last| (last.origin, last.number))
    }

    /// These lives must have every applied effect that is concurrent with the update, or with `unseen_entry`.
    pub fn ending_of(&self, entry: &Entry, update: &Effect) -> Option<Ending> {
        match self.unseen(entry) {
            _ if !update.may_create() => None,
            None => found(update).map(Ending::Inherited),
            // The stamp is not compared with the deadline, because stamps run ahead after a clock has.
            Some(Change { stamp, deadline: Some(deadline), .. }) if stamp > entry.stamp() => {
                Rule::Life.holds().then_some(Ending::Inherited(deadline))
            }
            Some(last) if last.is_replaced_by(entry, update) => found(update).map(Ending::Inherited),
            Some(last) => Ending::after_change(update, entry.stamp(), last.deadline),
        }
    }

    /// Returns the ending of a later update, which is repeated because `removal` may have emptied the key.
    pub fn ending_of_repeated(&self, entry: &Entry, removal: &Effect, at: Stamp, update: &Effect) -> Option<Ending> {
        // The removal has found the last deadline. The update may have missed its change, such as a deletion of the key.
        let is_known = self.unseen(entry).is_none_or(|last| last.is_replaced_by(entry, removal));
        if is_known && removal.head.probe != UNPROBED {
            return Ending::after_change(update, at, found(removal));
        }
        self.ending_of(entry, update)
    }

    /// Returns true if the key was created again after a deadline that concerns this entry. A stamp may be ahead of the time,
    /// so a creation that the entry has seen does not count, nor does a deadline that no clock can have reached yet.
    fn is_reborn(&self, entry: &Entry, deadline: u64, now: u64) -> bool {
        let is_seen = self.created < entry.stamp() && self.beginning.is_some_and(|last| !last.is_unseen_by(entry));
        deadline <= self.created.millis().min(now + SKEW_MILLIS) && !is_seen
    }

    /// Returns the key's deadline before its last creation, by the changes that this entry has not seen. A history has the seen
    /// changes only by chance, so those must not count.
    fn deadline_before_creation(&self, entry: &Entry) -> Option<u64> {
        let unseen = self.changes_before(self.created).filter(|change| change.is_unseen_by(entry));
        unseen.max_by_key(|change| change.stamp)?.deadline
    }

    /// Returns true if the last creation has come within a running deadline that this entry has not seen. The creator had missed
    /// that deadline, or had removed the last element.
    fn is_created_within_life(&self, entry: &Entry) -> bool {
        self.deadline_before_creation(entry) > Some(self.created.millis())
    }

    /// Returns true if an update must be left out, because it would change the key's next life.
    pub fn is_over(&self, entry: &Entry, effect: &Effect, now: u64) -> bool {
        let own = || (self.created > entry.stamp()).then(|| set_behind(entry, effect)).flatten();
        // An update before the change is in that life, also if the stamps run ahead of the deadline. So is an update before the
        // next creation that has found a deadline: the last change has replaced that one.
        let precedes = |last: &Change| {
            Some(entry.millis()) < last.deadline
                || (entry.stamp()..self.created).contains(&last.stamp)
                || found(effect).is_some() && last.stamp.max(entry.stamp()) < self.created
        };
        let later = self.unseen(entry).filter(precedes).and_then(|last| last.deadline).filter(|_| Rule::Life.holds());
        // The next life may have a deadline of its own, which is then the last one. An update that sets a deadline has its own end.
        let previous = self.deadline_before_creation(entry).filter(|deadline| entry.millis() < *deadline);
        let previous = previous.filter(|_| own().is_none() && Rule::Life.holds());
        let is_extended =
            |deadline: u64| self.extended_at.is_some_and(|at| at <= deadline) && self.is_created_within_life(entry);
        let has_ended = |deadline: u64| self.is_reborn(entry, deadline, now);
        Branch::UpdateAheadOfDeadline
            .record_if(|| later.is_some_and(|deadline| deadline <= entry.millis() && has_ended(deadline)));
        // No applied effect has replaced the last deadline.
        effect.head.kind != Kind::Deadline
            && (found(effect).or_else(own).is_some_and(|deadline| has_ended(deadline) && !is_extended(deadline))
                || later.into_iter().chain(previous).any(has_ended))
    }

    /// Returns true if one of these deadlines, in stamp order, has ended a life before the write with the stamp `written`.
    /// `is_over` sees only the deadlines of the last two lives, and only a next life that has begun with a creation.
    pub fn shows_expiry(
        &self,
        deadlines: impl DoubleEndedIterator<Item = (Stamp, Option<u64>)>,
        written: Stamp,
        now: u64,
    ) -> bool {
        let mut next_life = written;
        for (stamp, deadline) in deadlines.rev() {
            if stamp < next_life && deadline.is_some_and(|deadline| deadline <= next_life.millis().min(now)) {
                return Rule::Life.holds();
            }
            // Any other change than one that the creator has made in the next life may be an extension.
            if stamp < self.created || stamp.1 != self.created.1 {
                return false;
            }
            next_life = self.created;
        }
        false
    }

    /// Returns the deadline that an effect sets, if it is that of an earlier life and so must not end the present one.
    pub fn stale_deadline(&self, entry: &Entry, effect: &Effect, now: u64) -> Option<u64> {
        let deadline = effect.head.deadline.filter(|_| effect.head.kind == Kind::Deadline && Rule::Life.holds());
        deadline.filter(|deadline| entry.stamp() < self.created && self.is_reborn(entry, *deadline, now))
    }

    /// Returns true if a change of the deadline shows that this replica has mixed two lives. Either an extension comes after the
    /// key has expired here and was created again, or the updates of a life that has ended have joined the present one.
    pub fn has_missed(&self, entry: &Entry, effect: &Effect, now: u64) -> bool {
        let mut deadlines = found(effect).into_iter().chain(effect.head.deadline.filter(|_| Rule::Life.holds()));
        effect.head.kind == Kind::Deadline && deadlines.any(|deadline| self.is_reborn(entry, deadline, now))
    }

    /// Returns what a change of the deadline says about its origin's life, if the key has expired or was created again here.
    pub fn extension(&self, entry: &Entry, effect: &Effect, now: u64) -> Option<RemoteDeadline> {
        let deadline = effect.extension().filter(|_| Rule::Life.holds())?;
        // Two first creations lose nothing, because no life has ended.
        let has_lost_any = self.has_reduced_rebirth
            || self.changes_before(self.created).any(|change| change.is_unseen_by(entry))
            || found(effect).is_some_and(|found| self.is_reborn(entry, found, now));
        let is_older = has_lost_any
            && entry.stamp() < self.created
            && self.created.millis() < deadline
            && !self.is_created_within_life(entry);
        let ended = self.unseen(entry).and_then(|last| last.deadline).filter(|ended| *ended <= now);
        let overlaps = ended.is_some_and(|ended| (entry.millis()..deadline).contains(&ended));
        (self.created != Stamp::default() || overlaps)
            .then_some(RemoteDeadline { deadline, is_missed: is_older || overlaps })
    }
}
