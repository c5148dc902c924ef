//! Cases of the conflict rules.

use super::History;
use crate::model::effect::{ABSENT, Effect, Head, Kind};
use crate::model::entry::Entry;
use crate::model::position::{Origin, Vector};

/// The entry's stamp is its origin's number.
fn write(origin: u64, kind: Kind, line: &str) -> (Entry, Effect) {
    let (words, mut effects): (Vec<&[u8]>, _) = (line.split(' ').map(str::as_bytes).collect(), Vec::new());
    Head { probe: -1, ..Head::of(kind) }.write_words(&words, &mut effects);
    let (seen, effects) = (Vector::default(), effects.into());
    let entry = Entry { origin: Origin(origin), number: 1, micros: origin, shard: 0, seen, decision: None, effects };
    let effect = entry.effects().next().unwrap();
    (entry, effect)
}

fn extension(origin: u64, deadline: &str) -> (Entry, Effect) {
    write(origin, Kind::Other, &format!("HPEXPIREAT key {deadline} FIELDS 1 field"))
}

#[test]
fn only_a_later_write_of_the_same_type_overwrites_an_element() {
    let (later, effect) = write(3, Kind::SortedPut, "ZADD key 1 a");
    let mut history = History::default();
    history.add(&later, &effect);
    for (kind, line, is_executed) in [
        (Kind::SortedDelete, "ZREM key a", false),
        (Kind::Other, "ZINCRBY key 1 a", false),
        (Kind::Other, "ZADD key GT CH 1 a", false),
        (Kind::Other, "GEOADD key NX 1 2 a", false),
        (Kind::Other, "ZINCRBY key 1 b", true),
        (Kind::HashPut, "HSET key a 1", true),
        (Kind::SetMember, "SADD key a", true),
        (Kind::Other, "HINCRBYFLOAT key a 1", true),
    ] {
        let (late, effect) = write(2, kind, line);
        assert_eq!(history.merge(&late, effect, 0).effects.len(), usize::from(is_executed), "{line}");
    }
}

#[test]
fn a_conflict_of_one_element_leaves_the_rest_of_its_key_alone() {
    // The last two numbers count the executed effects, and the elements that need an image.
    for (later, late, expected) in [
        ((Kind::Other, "ZINCRBY key 1 a"), (Kind::SortedPut, "ZADD key 1 a 2 b"), (2, 0)),
        ((Kind::Other, "ZADD key GT 1 a"), (Kind::SortedDelete, "ZREM key a"), (2, 0)),
        ((Kind::Other, "HINCRBYFLOAT key a 1"), (Kind::HashPut, "HSET key a 1"), (2, 0)),
        ((Kind::SortedPut, "ZADD key 1 a"), (Kind::Other, "ZINCRBY key 1 a"), (0, 0)),
        ((Kind::HashAdd, "HINCRBY key a 1"), (Kind::HashAdd, "HINCRBY key a 1"), (1, 0)),
        ((Kind::Other, "PFADD key a"), (Kind::Other, "PFADD key b"), (1, 0)),
        ((Kind::Other, "ZINCRBY key 1 a"), (Kind::Other, "ZADD key NX 1 a 2 b"), (1, 1)),
        ((Kind::HashAdd, "HINCRBY key a 1"), (Kind::Other, "HINCRBYFLOAT key a 1"), (1, 1)),
        ((Kind::Other, "HINCRBYFLOAT key a 1"), (Kind::HashAdd, "HINCRBY key a 1"), (1, 1)),
    ] {
        let ((entry, effect), mut history) = (write(3, later.0, later.1), History::default());
        history.add(&entry, &effect);
        let (entry, effect) = write(2, late.0, late.1);
        let merged = history.merge(&entry, effect, 0);
        assert_eq!((merged.differs, (merged.effects.len(), merged.differing.len())), (false, expected), "{late:?}");
    }
}

#[test]
fn a_later_extension_differs_if_a_concurrent_deadline_of_the_field_has_passed() {
    let ((earlier, effect), (later, extended)) = (extension(2, "800"), extension(3, "800000"));
    let mut history = History::default();
    history.add(&earlier, &effect);
    assert_eq!([799, 800].map(|now| history.merge(&later, extended.clone(), now).differs), [false, true]);
}

/// Returns a write of one counter. Its entry is the first one of an origin, at `millis`.
fn timed(millis: u64, head: Head, line: &str) -> (Entry, Effect) {
    let (words, mut effects): (Vec<&[u8]>, _) = (line.split(' ').map(str::as_bytes).collect(), Vec::new());
    head.write_words(&words, &mut effects);
    let entry = Entry { micros: 1000 * millis, effects: effects.into(), ..write(millis, head.kind, line).0 };
    let effect = entry.effects().next().unwrap();
    (entry, effect)
}

#[test]
fn a_creation_after_a_deadline_ends_that_life_where_the_clock_has_not() {
    let creation = |millis| timed(millis, Head { probe: ABSENT, ..Head::of(Kind::Add) }, "INCRBY key 1");
    let expiry = Head { probe: -1, deadline: Some(5040), ..Head::of(Kind::Deadline) };
    let mut history = History::default();
    for (entry, effect) in [creation(5000), timed(5001, expiry, "PEXPIREAT key 5040")] {
        history.add(&entry, &effect);
    }
    let deletions = |history: &History, (entry, effect): (Entry, Effect), now| {
        history.merge(&entry, effect, now).effects.iter().filter(|(effect, _)| effect.is_deletion()).count()
    };
    // The creation is within the life, the clock is slower, the key has expired by itself, and the stamps are far ahead.
    for (created, now, expected) in [(5039, 5020, 0), (5040, 5020, 1), (5100, 5041, 0), (5100, 4000, 0)] {
        assert_eq!(deletions(&history, creation(created), now), expected, "created at {created}, merged at {now}");
    }
    let (entry, effect) = creation(5100);
    history.add(&entry, &effect);
    assert_eq!(deletions(&history, creation(5101), 5020), 0, "a second creation joins the new life");
    let overwrite = timed(4990, Head::of(Kind::Overwrite), "SET key 7");
    assert_eq!(deletions(&history, overwrite, 5020), 1, "the updates behind a late overwrite keep their lives apart");
}

/// A search through all updates for each member would take minutes.
#[test]
fn the_members_of_a_large_key_are_merged_one_by_one() {
    const MEMBERS: usize = 50_000;
    let mut history = History::default();
    for member in 0..MEMBERS {
        let (entry, effect) = write(3, Kind::Other, &format!("ZINCRBY key 1 {member}"));
        history.add(&entry, &effect);
    }
    for member in 0..MEMBERS {
        let (late, effect) = write(2, Kind::SortedPut, &format!("ZADD key 5 {member}"));
        let merged = history.merge(&late, effect, 0);
        let names: Vec<_> = merged.effects.iter().flat_map(|(effect, _)| effect.elements()).collect();
        assert_eq!(names, [member.to_string().as_bytes(); 2]);
    }
}
