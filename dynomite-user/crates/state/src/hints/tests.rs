//! Hints, their limits, and what survives a restart.

use dynomite_common::token::Token;

use super::*;
use crate::calls::HintsCall;

fn place(rack: &str) -> Arc<Place> {
    Arc::new(Place { datacenter: "d".to_owned(), rack: rack.to_owned(), token: Token(7) })
}

fn of_time((place, at): (Arc<Place>, u64)) -> (Place, MissedAt) {
    ((*place).clone(), MissedAt::new(at, true))
}

fn key(name: &str) -> Missed {
    Missed::Key { key: name.as_bytes().into(), is_certain: true }
}

#[test]
fn a_key_is_kept_once_until_it_is_healed() {
    let hints = Hints::default();
    hints.add([(place("a"), key("k")), (place("a"), key("l")), (place("b"), key("k"))], 5);
    hints.add([(place("a"), key("k"))], 9);
    let expected = Backlog { keys: 2, bytes: 2 * (1 + HINT_BYTES), since: 5, ..Backlog::default() };
    assert_eq!(hints.backlog(&place("a")), expected);
    assert_eq!(hints.behind(b"k"), [(place("a"), 9), (place("b"), 5)].map(of_time));
    assert_eq!((hints.some(&place("a"), 1).len(), hints.some(&place("a"), 9).len()), (1, 2));
    hints.remove_older(&place("a"), [&b"k"[..]], 9);
    assert_eq!(hints.backlog(&place("a")), expected);
    hints.remove(&place("a"), [&b"k"[..], b"unknown"]);
    assert_eq!(hints.some(&place("a"), 9), [Box::<[u8]>::from(*b"l")]);
    hints.remove(&place("a"), [&b"l"[..]]);
    assert!(hints.backlog(&place("a")).is_empty() && hints.backlog(&place("c")).is_empty());
    assert_eq!(hints.counts(), HintCounts { recorded: 3, healed: 2, dropped: 0 });
    assert_eq!(hints.places(9).len(), 1);
}

#[test]
fn beyond_its_limits_a_replica_must_be_compared() {
    let limits = HintLimits { bytes_max: 3 * (1 + HINT_BYTES), age_max: Duration::from_secs(1) };
    let hints = Hints::new(limits);
    hints.add([(place("b"), key("k"))], 7);
    hints.add(["1", "2", "3"].map(|name| (place("a"), key(name))), 7);
    let backlog = hints.backlog(&place("a"));
    assert_eq!((backlog.unknown_at, backlog.keys, hints.bytes()), (7, 0, 1 + HINT_BYTES + 3 * size_of::<KeyHash>()));
    assert_eq!(hints.counts().dropped, 3);
    // Missed writes are recorded again from now on.
    hints.add([(place("a"), key("4"))], 8);
    assert_eq!(hints.behind(b"4"), [of_time((place("a"), 8))]);
    assert_eq!(hints.behind(b"1"), [of_time((place("a"), 7))]);
    hints.remove_unknown(&place("a"), 6);
    assert_eq!(hints.backlog(&place("a")).unknown_at, 7);
    hints.remove_unknown(&place("a"), 7);
    assert_eq!((hints.backlog(&place("a")).unknown_at, hints.some(&place("a"), 9).len()), (0, 1));
    assert!(hints.places(1007).iter().all(|(_, backlog)| backlog.unknown_at == 0));
    assert!(hints.places(1008).iter().any(|(_, backlog)| backlog.unknown_at == 1008));
    hints.remove_all(&place("a"));
    hints.add([(place("a"), Missed::Unknown(UnknownCause::MissedWrites))], 2);
    assert_eq!(hints.backlog(&place("a")).unknown_at, 2);
    let none = Hints::new(HintLimits { bytes_max: 0, ..limits });
    none.add([(place("a"), key("k"))], 0);
    assert_eq!(none.places(0), []);
}

#[test]
fn known_keys_are_kept_when_data_or_hints_are_lost() {
    let hints = Hints::default();
    hints.add([(place("a"), key("k")), (place("b"), key("k"))], 5);
    hints.add(
        [(place("a"), Missed::Unknown(UnknownCause::LostData)), (place("b"), Missed::Unknown(UnknownCause::LostHints))],
        9,
    );
    assert_eq!((hints.backlog(&place("a")).keys, hints.backlog(&place("b")).keys), (1, 1));
    assert_eq!(hints.behind(b"other"), [((*place("a")).clone(), MissedAt::of_any_key(9))]);
    assert!(hints.places(9).iter().all(|(_, backlog)| {
        let reply = HintsCall::encode_list(backlog, &[]).into_iter().map(|word| word.into_owned()).collect();
        HintsCall::parse_list(reply) == Some((*backlog, Vec::new()))
    }));
}

#[test]
fn saved_hints_are_loaded_after_a_restart() {
    let hints = Hints::default();
    hints.add(
        [(place("a"), key("k")), (place("a"), key("l")), (place("b"), Missed::Unknown(UnknownCause::LostData))],
        5,
    );
    hints.add([(place("c"), key("k"))], 6);
    hints.remove(&place("a"), [&b"k"[..]]);
    hints.remove_all(&place("c"));
    let saved = hints.unsaved(Duration::ZERO);
    assert_eq!(hints.unsaved(Duration::ZERO), b"");
    let other = Hints::default();
    other.take_over(&hints.snapshot());
    assert_eq!((other.places(6), hints.places(6).len()), (hints.places(6), 2));
    assert!(!other.hand_over().is_empty() && other.places(6).is_empty() && other.hand_over().is_empty());
    for saved in [saved, hints.snapshot()] {
        let loaded = Hints::default();
        assert!(loaded.load(&[hint_log::MAGIC, &saved].concat()) && !loaded.take_damaged());
        assert_eq!(loaded.places(6), hints.places(6));
        assert_eq!(loaded.some(&place("a"), 9), [Box::<[u8]>::from(*b"l")]);
        assert_eq!(loaded.unsaved(Duration::ZERO), b"");
        // A node that is killed may be in the middle of a record.
        assert!(!loaded.load(&[hint_log::MAGIC, &saved[..saved.len() - 1]].concat()) && loaded.take_damaged());
        assert!(!loaded.load(b"") && loaded.take_damaged() && !loaded.take_damaged());
    }
}

#[test]
fn without_a_file_no_records_pile_up() {
    let (hints, place) = (Hints::default(), Arc::new(Place::default()));
    hints.keep_in_memory();
    hints.add([(place.clone(), Missed::Key { key: [1].into(), is_certain: true })], 1);
    assert_eq!((hints.backlog(&place).keys, hints.unsaved(Duration::ZERO).len()), (1, 0));
}

#[test]
fn a_replica_whose_keys_were_dropped_is_complete_for_all_others() {
    let limits = HintLimits { bytes_max: 2 * (1 + HINT_BYTES), age_max: Duration::from_secs(1) };
    let hints = Hints::new(limits);
    hints.add(["1", "2", "3", "4"].map(|name| (place("a"), key(name))), 7);
    hints.reset_age(1000);
    assert_eq!([2000, 2001].map(|now| hints.places(now)[0].1.keys), [1, 0]);
    let missed = |hints: &Hints| [b"1", b"2", b"3", b"4", b"5"].map(|key| hints.behind(key).len());
    assert_eq!(missed(&hints), [1, 1, 1, 1, 0]);
    for saved in [hints.unsaved(Duration::ZERO), hints.snapshot()] {
        let loaded = Hints::new(limits);
        assert!(loaded.load(&[hint_log::MAGIC, &saved].concat()));
        assert_eq!((missed(&loaded), loaded.backlog(&place("a")).needs_rebuild()), (missed(&hints), true));
    }
    // After FLUSHALL, and beyond the limit of hashes, any key may differ.
    hints.add(
        [Missed::Unknown(UnknownCause::MissedWrites), key("1"), key("2"), key("3")].map(|missed| (place("a"), missed)),
        9,
    );
    dynomite_base::lock(&hints.book).drop_keys(&place("b"), &vec![hash(b"1"); DROPPED_BYTES_MIN], 9);
    assert_eq!(missed(&hints), [2; 5]);
}

#[test]
fn a_refused_write_is_older_than_any_other_but_its_hint_is_not() {
    let hints = Hints::default();
    hints.add(["k", "l"].map(|name| (place("a"), Missed::Refused(name.as_bytes().into()))), 5);
    hints.add([(place("a"), Missed::Key { key: b"l"[..].into(), is_certain: false })], 7);
    assert_eq!([b"k", b"l"].map(|key| hints.behind(key)[0].1), [MissedAt::REFUSED, MissedAt::new(7, false)]);
    hints.remove(&place("a"), [&b"l"[..]]);
    let loaded = Hints::default();
    assert!(loaded.load(&[hint_log::MAGIC, &hints.snapshot()].concat()));
    assert_eq!(loaded.backlog(&place("a")).since, 5);
}
