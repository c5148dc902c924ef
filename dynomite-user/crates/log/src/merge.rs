//! The conflict rules: what a replica executes for an effect that is concurrent with effects that it has applied.
//! Owns: the index of the applied effects on one key, by class and element.

mod life;
pub mod probes;
pub mod reduced;
#[cfg(test)]
mod tests;
mod trims;
mod updates;
mod window;

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use smallvec::SmallVec;

use self::updates::Updates;
use crate::base::coverage::Branch;
use crate::base::rules::Rule;
use crate::model::effect::elements::{Collection, Element};
use crate::model::effect::streams::length_limit;
use crate::model::effect::{ABSENT, Effect, FUNCTIONS, Kind};
use crate::model::entry::Entry;
use crate::model::position::{Origin, Stamp};

pub use life::{Ending, RemoteDeadline};
pub use window::Window;

/// The applied effects on one key.
#[derive(Clone, Default)]
pub struct History {
    overwritten: Stamp,
    /// The last entry of each origin that has touched the key.
    writers: SmallVec<(Origin, u64), 1>,
    /// The earliest deadline that an effect has found or set.
    deadline: Option<u64>,
    lives: life::Lives,
    changes: Option<Box<Changes>>,
}

/// The effects that do not overwrite the key.
#[derive(Clone, Default)]
struct Changes {
    /// The last stamp of each `Class`.
    latest: [Stamp; CLASSES],
    /// For each field or member the last stamp of each `Slot`.
    elements: HashMap<Bytes, [Stamp; SLOTS]>,
    effects: Vec<(Stamp, Effect)>,
    /// For each field or member the positions in `effects` of the updates that read it.
    readers: HashMap<Bytes, SmallVec<usize, 1>>,
    /// Each origin's changes of the deadline.
    deadlines: BTreeMap<Origin, BTreeMap<Stamp, Option<u64>>>,
    trims: trims::Trims,
}

const SLOTS: usize = Slot::ReducedUpdate as usize + 1;
const CLASSES: usize = Class::Other as usize + 1;

/// Effects of one class commute, or one overwrites the other, unless they have an element in the slot `Unordered`. A deadline
/// commutes with everything, `Other` with nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Deadline,
    Counter,
    Hash,
    Set,
    SortedSet,
    Stream,
    Bits,
    /// The registers of a HyperLogLog are maxima.
    Registers,
    Other,
}

fn class_of(effect: &Effect) -> Class {
    match effect.head.kind {
        Kind::Other if effect.elements().next().is_some() => match () {
            () if effect.is_named("hincrbyfloat") => Class::Hash,
            () if effect.is_named("setbit") => Class::Bits,
            () => Class::SortedSet,
        },
        Kind::Other if effect.is_named("pfadd") => Class::Registers,
        Kind::Deadline => Class::Deadline,
        Kind::Add => Class::Counter,
        Kind::HashPut | Kind::HashDelete | Kind::HashAdd => Class::Hash,
        Kind::SetMember => Class::Set,
        Kind::SortedPut | Kind::SortedDelete => Class::SortedSet,
        Kind::StreamAdd => Class::Stream,
        Kind::Other | Kind::Overwrite | Kind::Derived | Kind::Flush | Kind::Message => Class::Other,
        Kind::Image | Kind::ElementImage | Kind::FieldProbe | Kind::Source | Kind::Select => Class::Other,
    }
}

/// Returns the type of the key whose fields or members an update writes, if their values can depend on the order.
pub fn collection_of(effect: &Effect) -> Option<Collection> {
    match class_of(effect) {
        Class::Hash => Some(Collection::Hash),
        Class::SortedSet => Some(Collection::SortedSet),
        _ => None,
    }
}

/// Returns true for an update whose result depends on the previous values of its elements.
fn reads_elements(effect: &Effect) -> bool {
    matches!(slot_of(effect), Slot::FieldIncrement | Slot::Unordered)
}

/// The writes of an element. Concurrent writes may give a key different types, whose elements have nothing in common.
#[derive(Clone, Copy)]
enum Slot {
    FieldIncrement,
    Field,
    Member,
    Score,
    Bit,
    /// The result of such a write depends on the element's previous value, and on the order.
    Unordered,
    /// A `FieldIncrement` or an `Unordered` write of which only the stamp is left.
    ReducedUpdate,
}

fn slot_of(effect: &Effect) -> Slot {
    match effect.head.kind {
        Kind::HashAdd => Slot::FieldIncrement,
        Kind::Other if class_of(effect) != Class::Bits => Slot::Unordered,
        _ => overwriters_of(effect),
    }
}

/// Returns the writes that overwrite the elements of an effect.
fn overwriters_of(effect: &Effect) -> Slot {
    match class_of(effect) {
        Class::Hash => Slot::Field,
        Class::Set => Slot::Member,
        Class::Bits => Slot::Bit,
        _ => Slot::Score,
    }
}

/// The circumstances in which an effect is executed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Setting {
    pub is_concurrent: bool,
    /// A concurrent effect has found or set a deadline.
    pub has_deadlines: bool,
    /// The last deadline is that of a concurrent effect, and has passed.
    pub has_ended: bool,
    /// A concurrent effect has created the key.
    pub is_created: bool,
    /// A key may vanish here by eviction, as it does at a deadline.
    pub may_be_evicted: bool,
    /// The last change of the key's deadline here has removed it.
    pub is_persisted: bool,
    /// The entry is of another datacenter, and no client has waited for this one to get it.
    pub is_remote: bool,
    /// The stamp of the effect's entry, in milliseconds.
    pub millis: u64,
}

/// The reason why a merge needs updates that are reduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The effect overwrites the key. The replica with the last overwrite has the right value.
    Key,
    /// The effect overwrites elements. Each side of a partition may have the last overwrite of another one.
    Elements,
    /// The effect removes expired or trimmed data. It is left out, which loses no write.
    Removal,
    /// A later deadline may have ended the life of the update. Without the later deadlines the update is executed.
    Deadlines,
}

impl Need {
    /// Returns true if only another replica can have the key's right value.
    pub fn is_for_copy(self) -> bool {
        matches!(self, Need::Key | Need::Elements)
    }
}

/// The result of a merge: the effects to execute in this order.
#[derive(Debug, Default)]
pub struct Merged {
    pub effects: SmallVec<(Effect, Option<Ending>), 1>,
    pub setting: Setting,
    /// The result depends on the order of arrival.
    pub differs: bool,
    /// Only the values of these elements do.
    pub differing: Vec<Element>,
    /// Only the encoding of a sparse HyperLogLog does.
    pub may_differ_in_encoding: bool,
    /// The update is left out, because the life that it has found has ended.
    pub is_over: bool,
    /// The key has expired here too early.
    pub lacks: bool,
    /// The deadline up to which the origin keeps the key alive, if the key has expired here.
    pub extension: Option<RemoteDeadline>,
    /// The effect is skipped, but has begun a life without a deadline at its origin. So the key needs a probe all the same.
    pub is_skipped_creation: bool,
    pub need: Option<Need>,
}

impl Merged {
    pub fn unopposed(entry: &Entry, effect: Effect) -> Merged {
        let setting = Setting { millis: entry.millis(), ..Setting::default() };
        let ending = Ending::certain(&effect);
        Merged { effects: SmallVec::from([(effect, ending)]), setting, ..Merged::default() }
    }

    pub fn needs_copy(&self) -> bool {
        self.need.is_some_and(Need::is_for_copy)
    }

    /// Adds an overwrite, and behind it the later effects that it would undo.
    fn overwrite(&mut self, effect: Effect, later: impl Iterator<Item = (Stamp, Effect)>, now: u64) {
        let mut deadline = effect.head.deadline;
        // The same, unless the key has been created again since.
        let mut end_of_life = deadline;
        self.effects.push((effect, None));
        for (at, later) in later {
            if later.head.kind == Kind::Deadline {
                deadline = later.head.deadline;
                end_of_life = deadline;
            } else if later.is_creation() {
                if end_of_life.is_some_and(|end| life::is_overdue(end, at, now)) {
                    self.effects.push((Effect::restoring(&later.key, None), None));
                }
                end_of_life = None;
            }
            let ending = Ending::after_change(&later, at, deadline);
            self.effects.push((later, ending));
        }
    }

    /// The key may have got concurrent writes that no history shows: a flush, or the effects of dropped entries.
    pub fn assume_concurrent(&mut self) {
        self.setting.is_concurrent = true;
        for (_, ending) in &mut self.effects {
            *ending = ending.map(|ending| Ending::Possible(ending.deadline()));
        }
    }
}

impl History {
    pub fn add(&mut self, entry: &Entry, effect: &Effect) {
        let stamp = entry.stamp();
        match self.writers.iter_mut().find(|(origin, _)| *origin == entry.origin) {
            Some((_, number)) => *number = entry.number.max(*number),
            None => self.writers.push((entry.origin, entry.number)),
        }
        self.deadline = self.deadline.into_iter().chain(effect.deadlines()).min();
        self.lives.add(entry, effect);
        match effect.head.kind {
            Kind::Overwrite | Kind::Derived | Kind::Flush => self.overwritten = self.overwritten.max(stamp),
            Kind::Image | Kind::ElementImage | Kind::FieldProbe => {}
            _ => {
                let changes = self.changes.get_or_insert_default();
                let latest = &mut changes.latest[class_of(effect) as usize];
                *latest = stamp.max(*latest);
                let slot = slot_of(effect);
                for element in effect.elements() {
                    let stamps = changes.elements.entry(effect.command.slice_ref(element)).or_default();
                    let last = &mut stamps[slot as usize];
                    *last = stamp.max(*last);
                }
                for element in effect.elements().filter(|_| reads_elements(effect)) {
                    changes.readers.entry(effect.command.slice_ref(element)).or_default().push(changes.effects.len());
                }
                if effect.head.kind == Kind::Deadline {
                    changes.deadlines.entry(entry.origin).or_default().insert(stamp, effect.head.deadline);
                }
                changes.trims.add(entry, effect);
                changes.effects.push((stamp, effect.clone()));
            }
        }
    }

    /// Adds the stamps of another history, as far as the merge of this effect reads them.
    fn join(&mut self, other: &History, effect: &Effect) {
        let raise = |own: &mut [Stamp], others: &[Stamp]| {
            for (own, other) in own.iter_mut().zip(others) {
                *own = *other.max(own);
            }
        };
        self.overwritten = self.overwritten.max(other.overwritten);
        self.writers.extend(&other.writers);
        self.deadline = self.deadline.into_iter().chain(other.deadline).min();
        self.lives.join(&other.lives);
        let Some(others) = &other.changes else { return };
        let changes = self.changes.get_or_insert_default();
        raise(&mut changes.latest, &others.latest);
        for (element, stamps) in effect.elements().filter_map(|element| others.elements.get_key_value(element)) {
            raise(changes.elements.entry(element.clone()).or_default(), stamps);
        }
    }

    fn has_concurrent(&self, entry: &Entry) -> bool {
        self.writers.iter().any(|(origin, number)| *origin != entry.origin && *number > entry.seen.get(*origin))
    }

    /// Merges an effect that has not been added yet. `now` is the wall clock in milliseconds.
    pub fn merge(&self, entry: &Entry, effect: Effect, now: u64) -> Merged {
        self.merge_with(&Updates { parts: [None, self.changes.as_deref()], lacks_later: false }, entry, effect, now)
    }

    /// The conflict rules.
    fn merge_with(&self, updates: &Updates<'_>, entry: &Entry, mut effect: Effect, now: u64) -> Merged {
        let (stamp, kind) = (entry.stamp(), effect.head.kind);
        if !self.has_concurrent(entry) {
            return Merged::unopposed(entry, effect);
        }
        let (has_deadlines, is_persisted) = (self.deadline.is_some(), self.lives.is_persisted());
        let is_created = !effect.overwrites() && self.lives.is_created_without(entry);
        let setting = Setting {
            is_concurrent: true,
            has_deadlines,
            is_created,
            may_be_evicted: false,
            is_remote: false,
            has_ended: self.lives.has_ended_without(entry, now),
            is_persisted,
            millis: entry.millis(),
        };
        let mut merged = Merged { setting, ..Merged::default() };
        if self.overwritten > stamp && Rule::Skip.holds() {
            return merged;
        }
        let is_later = |class: usize| self.changes.as_ref().is_some_and(|changes| changes.latest[class] > stamp);
        let has_expired = self.deadline.into_iter().chain(effect.deadlines()).any(|deadline| deadline <= now);
        if kind == Kind::FieldProbe {
            merged.effects.push((effect, None));
            return merged;
        }
        if effect.overwrites() {
            if updates.lacks_later {
                return Merged { need: Some(Need::Key), ..merged };
            }
            merged.overwrite(effect, updates.later(stamp), now);
            merged.differs = has_expired && merged.effects.len() > 1;
            return merged;
        }
        if self.lives.is_over(entry, &effect, now) || self.precedes_expiry(updates, stamp, &effect, now) {
            return Merged { differs: true, is_over: true, ..merged };
        }
        if has_expired {
            merged.extension = self.lives.extension(entry, &effect, now);
        }
        merged.lacks = merged.extension.is_some_and(|one| one.is_missed) || self.lives.has_missed(entry, &effect, now);
        if let Some(deadline) = self.lives.stale_deadline(entry, &effect, now) {
            if updates.lacks_later {
                return Merged { need: Some(Need::Removal), ..merged };
            }
            // The deadline counts as a deletion at its time, unless a later effect has replaced it before.
            let later = updates.later(stamp);
            let (next, ended): (Vec<_>, Vec<_>) = later.partition(|(at, later)| life::follows(later, *at, deadline));
            if !ended.iter().any(|(_, later)| later.changes_deadline()) && !next.is_empty() {
                merged.overwrite(Effect::restoring(&effect.key, None), next.into_iter(), now);
            }
            return merged;
        }
        // The remaining updates of that life are left out from now on, so the applied ones must end, too.
        if self.lives.is_outlived(entry, &effect, now) {
            merged.effects.push((Effect::restoring(&effect.key, None), None));
        }
        let ending = self.lives.ending_of(entry, &effect);
        let class = class_of(&effect);
        let conflicts = |other: usize| other != class as usize || class == Class::Other;
        let is_unordered = class != Class::Deadline && (1..CLASSES).any(|other| conflicts(other) && is_later(other));
        // A key loses its deadline with its last element, unless a concurrent effect has added another one before.
        let may_inherit_deadline = effect.head.probe == ABSENT && self.deadline.is_some();
        Branch::InheritedDeadline.record_if(|| may_inherit_deadline && !is_unordered && !has_expired);
        merged.differs = is_unordered && Rule::Doubt.holds() || has_expired || may_inherit_deadline;
        if (updates.lacks_later || is_later(Class::Stream as usize))
            && let Some(limit) = length_limit(&effect.command)
        {
            if updates.lacks_later {
                return Merged { need: Some(Need::Removal), ..merged };
            }
            let parts: SmallVec<_, 2> = updates.parts.iter().flatten().map(|part| &part.trims).collect();
            effect = trims::spare_later(&parts, stamp, &effect, limit);
        }
        // A write that commutes with nothing is still overwritten by a later write of its field or member.
        let Some(changes) = self.changes.as_ref().filter(|_| is_later(class as usize) || is_unordered) else {
            merged.effects.push((effect, ending));
            return merged;
        };
        let has_later = |element: &[u8], slot: Slot| {
            changes.elements.get(element).is_some_and(|stamps| stamps[slot as usize] > stamp)
        };
        let overwriters = overwriters_of(&effect);
        let kept = effect.keeping(|element| !has_later(element, overwriters) || !Rule::Skip.holds());
        let Some(effect) = kept.filter(|_| class != Class::Deadline) else {
            return Merged { is_skipped_creation: effect.is_creation(), ..merged };
        };
        merged.effects.push((effect.clone(), ending));
        // A change of the functions overwrites a library or all of them, and has the same result when it is repeated.
        if effect.key == FUNCTIONS {
            merged.effects.extend(updates.later(stamp).map(|(_, later)| (later, None)));
        }
        merged.may_differ_in_encoding = class == Class::Registers;
        let Some(collection) = collection_of(&effect) else { return merged };
        let is_read_later = |name: &[u8]| has_later(name, Slot::FieldIncrement) || has_later(name, Slot::Unordered);
        if reads_elements(&effect) {
            // Only integer increments commute with each other.
            let has_other_order = |name: &&[u8]| {
                if kind == Kind::HashAdd { has_later(name, Slot::Unordered) } else { is_read_later(name) }
            };
            let names = effect.elements().filter(has_other_order).filter(|_| Rule::Doubt.holds());
            merged.differing = names.map(|name| Element::new(collection, name)).collect();
        } else if effect.elements().any(|name| has_later(name, Slot::ReducedUpdate)) {
            merged.need = Some(Need::Elements);
        } else if effect.elements().any(is_read_later) {
            let overwritten: HashSet<&[u8]> = effect.elements().collect();
            for (at, later) in updates.later_readers(stamp, &overwritten).filter(|(_, later)| class_of(later) == class)
            {
                let Some(later) = later.keeping(|name| overwritten.contains(name)) else { continue };
                // A removal may have emptied the key, which then gets its deadline back with the repeated update.
                let ending = ending.or_else(|| self.lives.ending_of_repeated(entry, &effect, at, &later));
                merged.effects.push((later, ending));
            }
        }
        merged
    }

    /// Returns true if a later deadline has ended the life of an update, and the key has been written since.
    fn precedes_expiry(&self, updates: &Updates<'_>, stamp: Stamp, update: &Effect, now: u64) -> bool {
        let Some(changes) = self.changes.as_ref().filter(|_| update.may_create()) else { return false };
        let written = changes.latest.into_iter().max().unwrap_or_default();
        let may_have_ended = self.deadline.is_some_and(|deadline| deadline <= written.millis().min(now));
        if !may_have_ended || changes.latest[Class::Deadline as usize] < stamp {
            return false;
        }
        self.lives.shows_expiry(updates.last_deadlines(stamp, self.lives.created()).into_iter(), written, now)
    }

    /// Returns true for an update that depends on the value of its only element, unless a later write has overwritten it, or the
    /// key may have expired.
    fn still_counts(&self, stamp: Stamp, update: &Effect, now: u64) -> bool {
        let stamps = self.changes.as_ref().zip(update.elements().next()).and_then(|(all, name)| all.elements.get(name));
        reads_elements(update)
            && self.overwritten < stamp
            && self.deadline.is_none_or(|deadline| now < deadline)
            && stamps.is_some_and(|stamps| stamps[overwriters_of(update) as usize] < stamp)
    }
}
