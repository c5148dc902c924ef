//! Describes the reduced writes of a key as a `History`, so that the conflict rules of `merge` apply to them unchanged.
//!
//! The stamps suffice unless a rule repeats later updates. Those come from the files, or else the result names its `Need`.

use dynomite_protocol::Database;
use dynomite_protocol::resp::script_digest::sha;

use super::{Reduced, Written};
use crate::base::encoding::write_value;
use crate::base::rules::Rule;
use crate::merge::life::Lives;
use crate::merge::updates::Updates;
use crate::merge::{Changes, Class, History, Merged, Need, Slot, overwriters_of};
use crate::model::effect::{Effect, Kind};
use crate::model::entry::Entry;
use crate::model::position::{Stamp, Vector};

/// The dropped writes that are concurrent with an effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dropped {
    #[default]
    Nothing,
    Reduced,
    /// Any key may have such writes.
    Unknown,
}

/// The facts about an effect's key that the files have given back.
#[derive(Clone, Copy, Default)]
pub struct FromFiles<'a> {
    /// The reduced updates with later stamps than the effect.
    pub updates: Option<&'a History>,
    /// A table with the stamps of the key's elements, if the log has forgotten those.
    pub elements: Option<&'a Reduced>,
}

/// The reduced writes of an effect's key that its entry has not seen.
pub struct Summary<'a> {
    /// The history has only the elements of that effect, and no effects.
    history: History,
    written: Written,
    /// It is unknown which elements the writes have changed.
    lacks_elements: bool,
    recalled: Option<&'a History>,
}

impl Summary<'_> {
    /// `in_memory` has the applied effects that are not reduced.
    pub fn merge(self, in_memory: Option<&History>, entry: &Entry, effect: Effect, now: u64) -> Merged {
        let Summary { mut history, written, lacks_elements, recalled } = self;
        for part in in_memory.into_iter().chain(recalled) {
            history.join(part, &effect);
        }
        let is_update =
            !effect.overwrites() && effect.head.kind != Kind::FieldProbe && history.overwritten < entry.stamp();
        let lacks_later = recalled.is_none() && written.last > entry.stamp();
        let is_blind = is_update && lacks_later && lacks_elements && effect.elements().next().is_some();
        // The stamps do not show every deadline, nor the order of two kinds of update.
        let may_differ = is_update && !written.commutes_with(&effect);
        let may_precede_expiry = is_update
            && lacks_later
            && effect.may_create()
            && history.deadline.is_some()
            && written.created() > Some(entry.stamp());
        let parts = [recalled, in_memory].map(|part| part?.changes.as_deref());
        let mut merged = history.merge_with(&Updates { parts, lacks_later }, entry, effect, now);
        merged.differs |= may_differ;
        if merged.is_over && written.created_millis.is_none() && written.deadline.0 > entry.stamp() {
            // Without the time of the creation, a later change of the deadline may be an extension.
            merged.need = Some(Need::Key);
        } else if is_blind && !merged.is_over {
            merged.need = Some(Need::Elements);
        } else if may_precede_expiry && !merged.is_over {
            merged.need = merged.need.or(Some(Need::Deadlines));
        }
        if merged.needs_copy() {
            merged.effects.clear();
        }
        merged
    }
}

/// The last overwrite and the last update of an element.
type Stamps = [Stamp; 2];

fn overwrites_elements(effect: &Effect) -> bool {
    use Kind::{HashDelete, HashPut, SetMember, SortedDelete, SortedPut};
    matches!(effect.head.kind, HashPut | HashDelete | SetMember | SortedPut | SortedDelete) || effect.is_named("setbit")
}

fn digest(key: &[u8], element: &[u8]) -> [u8; 16] {
    let digest = sha(&[&(element.len() as u64).to_le_bytes(), element, key].concat());
    std::array::from_fn(|at| digest[at])
}

impl Reduced {
    fn stamps_of(&self, digest: &[u8]) -> Option<Stamps> {
        let (packed, streams): ([_; 2], _) =
            (postcard::from_bytes(self.elements.get(digest)?).ok()?, &self.extent.as_ref()?.streams);
        Some([streams.unpack_stamp(packed[0])?, streams.unpack_stamp(packed[1])?])
    }

    pub(super) fn add_elements(&mut self, stamp: Stamp, effect: &Effect) {
        let slot = usize::from(!overwrites_elements(effect));
        for element in effect.elements() {
            let (digest, mut packed) = (digest(&effect.key, element), Vec::new());
            let mut stamps = self.stamps_of(&digest).unwrap_or_default();
            stamps[slot] = stamps[slot].max(stamp);
            if let Some(extent) = &mut self.extent {
                write_value(&stamps.map(|stamp| extent.streams.pack_stamp(stamp)), &mut packed);
                self.elements.insert(&digest, &packed);
            }
        }
    }

    /// Returns what is known of the dropped writes that an entry has not seen, on any key.
    pub fn unseen_by(&self, entry: &Entry, floor: &Vector) -> Dropped {
        match &self.extent {
            None if entry.seen.includes(floor) => Dropped::Nothing,
            Some(extent) if entry.seen.includes(floor) && entry.seen.includes(&extent.to) => Dropped::Nothing,
            Some(extent) if entry.seen.includes(&extent.keys_from) && Rule::Reduction.holds() => Dropped::Reduced,
            _ => Dropped::Unknown,
        }
    }

    /// Returns `None` if the entry has seen all reduced writes of the key.
    pub fn summary<'a>(&self, entry: &Entry, effect: &Effect, from_files: FromFiles<'a>) -> Option<Summary<'a>> {
        let written = self.get(&effect.key).filter(|written| !entry.seen.includes(&written.writers))?;
        // The files do not have the writes that another replica has reduced.
        let recalled = if written.lacks_elements() { None } else { from_files.updates };
        let table = from_files.elements.unwrap_or(self);
        let mut changes = Changes::default();
        for class in written.classes() {
            changes.latest[class as usize] = written.last;
        }
        changes.latest[Class::Deadline as usize] = written.deadline.0;
        if recalled.is_none() {
            for element in effect.elements() {
                let Some([overwritten, updated]) = table.stamps_of(&digest(&effect.key, element)) else { continue };
                let stamps = changes.elements.entry(effect.command.slice_ref(element)).or_default();
                stamps[overwriters_of(effect) as usize] = overwritten;
                stamps[Slot::ReducedUpdate as usize] = updated;
            }
        }
        let has_had_deadline = written.deadline.1.is_some() || written.deadline.0 > written.overwritten;
        let history = History {
            overwritten: written.overwritten,
            writers: written.writers.iter().collect(),
            // The earliest deadline is unknown, so it counts as passed.
            deadline: has_had_deadline.then_some(0),
            lives: Lives::of_reduced(&written),
            changes: Some(Box::new(changes)),
        };
        let lacks_elements = written.lacks_elements() || table.lacks_elements();
        Some(Summary { history, written, lacks_elements, recalled })
    }

    /// Returns true if an update has not seen an earlier, reduced change of its key's deadline. Any entry in memory may have
    /// replaced that deadline, so the window must cover them all.
    pub fn has_unseen_deadline(&self, entry: &Entry, update: &Effect) -> bool {
        let is_unseen = |Written { deadline: (stamp, deadline), writers, .. }| {
            deadline.is_some() && stamp < entry.stamp() && entry.seen.get(stamp.1) < writers.get(stamp.1)
        };
        update.may_create() && self.get(&update.key).is_some_and(is_unseen)
    }

    /// Returns the last reduced flush of a database, unless the entry has seen it.
    pub fn unseen_flush(&self, entry: &Entry, database: Database) -> Option<&Entry> {
        self.flush_of(database).filter(|flush| !flush.is_within(&entry.seen))
    }

    /// Returns true if an entry has not seen a reduced write of this key.
    pub fn is_concurrent(&self, entry: &Entry, key: &[u8]) -> bool {
        self.get(key).is_some_and(|written| !entry.seen.includes(&written.writers))
            || self.unseen_flush(entry, Database::of_name(key).0).is_some()
    }
}

#[cfg(test)]
mod tests {
    use dynomite_protocol::resp::arguments::Arguments;

    use super::*;
    use crate::model::effect::Head;
    use crate::model::position::Origin;

    /// The entry's stamp is its origin's number.
    fn write(origin: u64, line: &str) -> (Entry, Effect) {
        let (words, mut effects): (Vec<&[u8]>, _) = (line.split(' ').map(str::as_bytes).collect(), Vec::new());
        let kind = match words[0] {
            b"SET" => Kind::Overwrite,
            b"INCR" => Kind::Add,
            b"HSET" => Kind::HashPut,
            b"HINCRBY" => Kind::HashAdd,
            b"PERSIST" => Kind::Deadline,
            b"FLUSHDB" => Kind::Flush,
            _ => Kind::Other,
        };
        Head::of(kind).write_words(&words, &mut effects);
        let (seen, effects) = (Vector::default(), effects.into());
        let entry =
            Entry { origin: Origin(origin), number: 1, micros: origin, shard: 0, seen, decision: None, effects };
        let effect = entry.effects().next().unwrap();
        (entry, effect)
    }

    #[test]
    fn a_late_effect_is_merged_exactly_unless_it_overwrites_what_a_later_one_has_updated() {
        let cases = [
            ("SET other 1", "SET k 2", "SET k 2"),
            ("SET k 1", "SET k 2", ""),
            ("SET k 1", "INCR k", ""),
            ("FLUSHDB ASYNC", "INCR k", ""),
            ("INCR k", "INCR k", "INCR k"),
            ("INCR k", "SET k 2", " needs a copy"),
            ("HSET k a 1", "HSET k a 2 b 2", "HSET k b 2"),
            ("HSET k a 1", "HINCRBY k a 2", ""),
            ("HINCRBY k a 1", "HINCRBY k a 2", "HINCRBY k a 2"),
            ("HINCRBY k a 1", "HSET k a 2 b 2", " needs a copy"),
            ("RPUSH k a", "RPUSH k b", "RPUSH k b differs"),
            ("PERSIST k", "PERSIST k", " differs"),
        ];
        for (later, late, expected) in cases {
            let (mut reduced, (entry, effect)) = (Reduced::default(), write(5, later));
            reduced.begin(&Vector::default());
            reduced.add(&entry, &effect);
            let mut loaded = Reduced::default();
            reduced.saved().for_each(|saved| loaded.load(saved));
            let (entry, effect) = write(3, late);
            let merged =
                crate::merge::Window::default().merge_with_reduced(&loaded, FromFiles::default(), &entry, effect, 0);
            let (differs, needs_copy) = (merged.differs, merged.needs_copy());
            let words = merged
                .effects
                .iter()
                .flat_map(|(effect, _)| Arguments::of(&effect.command))
                .map(String::from_utf8_lossy);
            let marks = [["", " differs"][usize::from(differs)], ["", " needs a copy"][usize::from(needs_copy)]];
            assert_eq!(words.collect::<Vec<_>>().join(" ") + &marks.concat(), expected, "{late} before {later}");
        }
    }
}
