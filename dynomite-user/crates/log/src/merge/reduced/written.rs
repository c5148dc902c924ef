//! The remains of the reduced writes of one key, and their short form in a table.

use crate::merge::Class;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::base::encoding::write_value;
use crate::model::effect::{ABSENT, Effect, Kind};
use crate::model::entry::Entry;
use crate::model::position::{Origin, Stamp, TIME_BITS, Vector};

/// The bits of `Written::kinds`. Updates of one of the first four kinds commute, or overwrite each other by their elements.
const COUNTER: u8 = 1;
const FIELDS: u8 = 2;
const MEMBERS: u8 = 4;
const SCORES: u8 = 8;
/// The result depends on the order, or on the time.
const ORDERED: u8 = 16;
/// Another replica has reduced some of the writes, so their elements are unknown.
const LACKS_ELEMENTS: u8 = 32;
/// A client has waited until all datacenters had one of the writes.
const AWAITED: u8 = 64;
/// One of the writes is more than a removal from a key that did not exist.
const CHANGES: u8 = 128;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    pub last: Stamp,
    pub overwritten: Stamp,
    /// The last effect that has set or removed the deadline, and that deadline.
    pub deadline: (Stamp, Option<u64>),
    /// The last entry of each stream that has written the key.
    pub writers: Vector,
    kinds: u8,
    /// When an update has last begun a life of the key, in milliseconds, or 0 if none has. `None`: that is unknown, because
    /// messages do not have it.
    #[serde(skip)]
    pub created_millis: Option<u64>,
    /// An update has created the key again after a deadline that these writes have set.
    #[serde(skip)]
    pub is_reborn: bool,
    /// The change of the deadline that has ended the life before the last creation, and that deadline.
    #[serde(skip)]
    pub expiry: Option<(Stamp, u64)>,
}

fn kinds_of(effect: &Effect) -> u8 {
    let kind = match effect.head.kind {
        Kind::Overwrite | Kind::Derived => 0,
        Kind::Add => COUNTER,
        Kind::HashPut | Kind::HashDelete | Kind::HashAdd => FIELDS,
        Kind::SetMember => MEMBERS,
        Kind::SortedPut | Kind::SortedDelete => SCORES,
        _ => ORDERED,
    };
    kind | effect.deadlines().next().map_or(0, |_| ORDERED)
}

fn finds_nothing(effect: &Effect) -> bool {
    const REMOVALS: [&str; 10] =
        ["srem", "hdel", "zrem", "ltrim", "xtrim", "xdel", "xack", "zremrangebyrank", "lpushx", "rpushx"];
    effect.head.probe == ABSENT && REMOVALS.iter().any(|name| effect.is_named(name))
}

impl Written {
    /// Returns `None` for an effect that writes no key.
    pub fn of(entry: &Entry, effect: &Effect) -> Option<Written> {
        let (last, overwritten) = match effect.head.kind {
            Kind::Flush | Kind::Message | Kind::FieldProbe => return None,
            Kind::Overwrite | Kind::Derived => (entry.stamp(), entry.stamp()),
            // The stamps of the writes that an image contains are earlier than its own.
            Kind::Image | Kind::ElementImage => Default::default(),
            _ => (entry.stamp(), Stamp::default()),
        };
        let is_awaited = entry.decision.as_ref().is_some_and(|decision| decision.is_awaited_everywhere);
        let kinds =
            kinds_of(effect) | if is_awaited { AWAITED } else { 0 } | if finds_nothing(effect) { 0 } else { CHANGES };
        let deadline = if effect.changes_deadline() { (last, effect.head.deadline) } else { Default::default() };
        let created_millis = Some(if effect.is_creation() { last.millis() } else { 0 });
        let writers = Vector::of(entry.origin, entry.number);
        Some(Written { last, overwritten, deadline, writers, kinds, created_millis, is_reborn: false, expiry: None })
    }

    /// Adds earlier effects, or concurrent ones. `seen` is that of the entry, if these writes are one effect.
    pub fn join(&mut self, other: &Written, seen: Option<&Vector>) {
        // A deadline of the other side of a partition says nothing about a key that this side has found missing.
        let changer = other.deadline.0.1;
        let knows_deadline =
            seen.is_none_or(|seen| changer == self.last.1 || seen.get(changer) >= other.writers.get(changer));
        let follows_expiry = other.deadline.1.zip(self.created_millis).is_some_and(|(end, created)| end <= created);
        self.is_reborn |= other.is_reborn || follows_expiry;
        if follows_expiry {
            self.expiry = other.deadline.1.map(|deadline| (other.deadline.0, deadline));
        }
        self.created_millis = self.created_millis.zip(other.created_millis).map(|(own, earlier)| {
            // A key that is missing before its deadline has only lost its last element, and another replica may have more.
            let was_emptied = other.deadline.0 < self.last && other.deadline.1.is_some_and(|deadline| own < deadline);
            if was_emptied && knows_deadline { earlier } else { own.max(earlier) }
        });
        if self.created_millis == other.created_millis {
            self.expiry = other.expiry;
        }
        if other.deadline.0 > self.deadline.0 {
            self.deadline = other.deadline;
        }
        (self.last, self.overwritten) = (self.last.max(other.last), self.overwritten.max(other.overwritten));
        self.writers.join(&other.writers);
        self.kinds |= other.kinds;
    }

    /// Returns the stamp of the last update that may have begun a life of the key, rounded down to its millisecond. A later
    /// stamp would put the creator's own deadline before the creation. The origin is that of the last write.
    pub fn created(&self) -> Option<Stamp> {
        let millis = self.created_millis.unwrap_or(self.last.millis());
        let last = self.last.0 - self.last.0 % (1 << TIME_BITS) % 1000;
        (millis > 0).then(|| Stamp(last - 1000 * self.last.millis().saturating_sub(millis), self.last.1))
    }

    pub(in crate::merge) fn classes(&self) -> impl Iterator<Item = Class> {
        let all = [
            (COUNTER, Class::Counter),
            (FIELDS, Class::Hash),
            (MEMBERS, Class::Set),
            (SCORES, Class::SortedSet),
            (ORDERED, Class::Other),
        ];
        all.into_iter().filter(|(kind, _)| self.kinds & kind != 0).map(|(_, class)| class)
    }

    pub fn without_elements(self) -> Written {
        Written { kinds: self.kinds | LACKS_ELEMENTS, ..self }
    }

    pub fn lacks_elements(&self) -> bool {
        self.kinds & LACKS_ELEMENTS != 0
    }

    /// If two sides have only this much of their writes, the value of the one with the higher rank stays.
    pub fn rank(&self) -> (bool, Stamp) {
        (self.kinds & CHANGES != 0, self.last)
    }

    pub fn is_awaited(&self) -> bool {
        self.kinds & AWAITED != 0
    }

    /// Returns true if the key gets the same value whether this update comes before or after these writes.
    pub fn commutes_with(&self, update: &Effect) -> bool {
        let kinds = (self.kinds | kinds_of(update)) & !(LACKS_ELEMENTS | AWAITED | CHANGES);
        kinds.is_power_of_two() && kinds != ORDERED
    }
}

/// The streams that a table names, by their positions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Streams(Vec<Origin>);

type PackedStamp = (u64, usize);
/// The stamps of the overwrite and of the deadline are left out if they are the last one. `created_millis` follows if it is
/// known, and then `expiry` if `is_reborn` holds.
type Packed = (u8, PackedStamp, [Option<PackedStamp>; 2], Option<u64>, SmallVec<(usize, u64), 4>);

impl Streams {
    fn position(&mut self, origin: Origin) -> usize {
        self.0.iter().position(|own| *own == origin).unwrap_or_else(|| {
            self.0.push(origin);
            self.0.len() - 1
        })
    }

    pub fn pack_stamp(&mut self, Stamp(micros, origin): Stamp) -> PackedStamp {
        (micros, self.position(origin))
    }

    pub fn unpack_stamp(&self, (micros, position): PackedStamp) -> Option<Stamp> {
        Some(Stamp(micros, *self.0.get(position)?))
    }

    pub fn pack(&mut self, written: &Written) -> Vec<u8> {
        let Written { last, overwritten, deadline, writers, kinds, created_millis, is_reborn, expiry } = written;
        let earlier = [*overwritten, deadline.0].map(|stamp| (stamp != *last).then(|| self.pack_stamp(stamp)));
        let writers = writers.iter().map(|(origin, number)| (self.position(origin), number)).collect();
        let packed: Packed = (*kinds, self.pack_stamp(*last), earlier, deadline.1, writers);
        let mut bytes = Vec::with_capacity(64);
        write_value(&packed, &mut bytes);
        if let Some(millis) = created_millis {
            write_value(millis, &mut bytes);
            if *is_reborn {
                write_value(&expiry.map(|(stamp, deadline)| (self.pack_stamp(stamp), deadline)), &mut bytes);
            }
        }
        bytes
    }

    pub fn unpack(&self, bytes: &[u8]) -> Option<Written> {
        let ((kinds, last, earlier, deadline, numbers), rest): (Packed, _) = postcard::take_from_bytes(bytes).ok()?;
        let creation = postcard::take_from_bytes::<u64>(rest).ok();
        let created_millis = creation.map(|(millis, _)| millis);
        let rebirth = creation.and_then(|(_, rest)| postcard::from_bytes::<Option<(PackedStamp, u64)>>(rest).ok());
        let is_reborn = rebirth.is_some();
        let expiry = rebirth.flatten().and_then(|(stamp, deadline)| Some((self.unpack_stamp(stamp)?, deadline)));
        let mut writers = Vector::default();
        for (position, number) in numbers {
            writers.set(*self.0.get(position)?, number);
        }
        let [overwritten, changed] = earlier.map(|stamp| self.unpack_stamp(stamp.unwrap_or(last)));
        let (last, deadline) = (self.unpack_stamp(last)?, (changed?, deadline));
        Some(Written { last, overwritten: overwritten?, deadline, writers, kinds, created_millis, is_reborn, expiry })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_creation_gets_no_later_stamp_than_it_had() {
        for era in [0, 3 << TIME_BITS] {
            let last = Stamp(era + 9_000_999, Origin(1));
            let written = Written { last, created_millis: Some(7000), ..Written::default() };
            assert_eq!(written.created(), Some(Stamp(era + 7_000_000, Origin(1))));
        }
    }
}
