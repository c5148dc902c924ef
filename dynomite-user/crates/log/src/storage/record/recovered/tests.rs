//! Files that are whole, cut, torn or damaged.

use super::*;
use crate::model::position::Origin;
use crate::storage::record::{HEADER_START, header};

const HEADER: &[u8] = b"dynomite log 5\n";

fn file() -> Vec<u8> {
    let mut file = HEADER.to_vec();
    let entry = Entry {
        origin: Origin(7),
        number: 1,
        micros: 9,
        shard: 1,
        seen: Vector::default(),
        decision: None,
        effects: "e".into(),
    };
    for record in [Record::Begin, Record::Entry(entry.into()), Record::Dirty("k".into(), Some(Trouble::Lacks))] {
        record.encode(&mut file);
    }
    file
}

#[test]
fn a_cut_file_keeps_its_complete_records_and_is_not_damaged() {
    let file = file();
    for len in HEADER.len()..file.len() {
        let mut recovered = Recovered::default();
        recovered.read(&file[..len]).unwrap();
        assert!(!recovered.is_damaged && recovered.dirty.is_empty(), "{len}");
    }
    let mut recovered = Recovered::default();
    assert_eq!(recovered.read(&file), Ok(Vector::of(Origin(7), 1)));
    assert_eq!((recovered.dirty.len(), recovered.is_damaged), (1, false));
}

#[test]
fn zeros_are_damage_only_within_the_start_or_before_a_record() {
    let (mut start, mut frame) = (HEADER.to_vec(), Vec::new());
    let applied = Record::Applied(Vector::default());
    for record in [Record::Begin, Record::State(Box::default()), applied.clone()] {
        record.encode(&mut start);
    }
    let mut used = start.clone();
    applied.encode(&mut used);
    Record::Dirty("k".into(), Some(Trouble::Lacks)).encode(&mut frame);
    let read = |parts: &[&[u8]]| {
        let mut recovered = Recovered::default();
        recovered.read(&parts.concat()).unwrap();
        recovered
    };
    for len in 0..=frame.len() {
        let recovered = read(&[&used, &frame[..len], &[0; 64]]);
        assert!(recovered.has_zeroed_tail && !recovered.is_damaged, "{len}");
        assert_eq!(recovered.dirty.len(), usize::from(len == frame.len()));
    }
    assert!(!read(&[&start, &[0; 64]]).is_damaged);
    assert!(read(&[&start, &frame[..6], &[0; 64]]).is_damaged);
    assert!(read(&[&used, &[0; 64], &frame, &[0; 64]]).is_damaged);
}

#[test]
fn a_cut_frame_leaves_none_of_its_records() {
    let mut frame = Frame::default();
    ["a", "b"].into_iter().for_each(|key| frame.push(&Record::Dirty(key.into(), Some(Trouble::Tainted))));
    let file = [HEADER, &frame.finish().unwrap().into_vec()].concat();
    for len in HEADER.len()..=file.len() {
        let mut recovered = Recovered::default();
        recovered.read(&file[..len]).unwrap();
        assert_eq!((recovered.dirty.len(), recovered.is_damaged), (if len < file.len() { 0 } else { 2 }, false));
    }
}

#[test]
fn a_damaged_length_before_the_last_frame_is_no_cut() {
    let (mut file, mut recovered) = (file(), Recovered::default());
    file[HEADER.len() + 2] = 1;
    recovered.read(&file).unwrap();
    assert!(recovered.is_damaged);
}

#[test]
fn a_file_of_each_format_is_read() {
    for format in 2..=5 {
        let (mut recovered, header) = (Recovered::default(), format!("{HEADER_START}{format}\n"));
        recovered.read(&[header.as_bytes(), b"\x05\x00\x00\x00\x06\x01\x6b\x01\x01\x32\xe6\xfc\xb1"].concat()).unwrap();
        assert_eq!((recovered.dirty[&b"k"[..]].trouble, recovered.is_damaged), (Trouble::Lacks, false));
        assert_eq!(recovered.version, Version::OLDEST);
    }
}

#[test]
fn a_changed_record_is_damage_and_a_newer_format_is_refused() {
    let (mut file, mut recovered) = (file(), Recovered::default());
    file[HEADER.len() + 15] ^= 1;
    recovered.read(&file).unwrap();
    assert!(recovered.is_damaged && recovered.entries.is_empty());
    assert_eq!(Recovered::default().read(b"dynomite log 7\nrecords"), Err(NewerFormat));
    assert_eq!([Version::OLDEST, Version::NEWEST].map(header), [HEADER, b"dynomite log 6\n"]);
}

/// Returns a file of the boot "a" whose second frame behind the start has a hole, and the length before that frame.
fn with_hole(is_durable: bool, later_marks: usize) -> (Vec<u8>, usize) {
    let (mut file, state) = (header(Version::NEWEST), State { boot: "a".to_owned(), ..State::default() });
    let dirty = |key: &'static str| Record::Dirty(key.into(), Some(Trouble::Lacks));
    let start = [Record::Begin, Record::State(Box::new(state)), Record::Applied(Vector::default())];
    let mode = is_durable.then_some(Record::Durable { may_lag_datastore: false });
    start.into_iter().chain(mode).chain([dirty("kept"), Record::Sync]).for_each(|record| record.encode(&mut file));
    let length = file.len();
    dirty("torn").encode(&mut file);
    file[length + 2..].fill(0);
    dirty("later").encode(&mut file);
    (0..later_marks).for_each(|_| Record::Sync.encode(&mut file));
    (file, length)
}

#[test]
fn a_hole_is_damage_unless_a_power_failure_may_have_met_it_before_its_sync() {
    let is_torn = |boot, is_durable, later_marks| {
        let ((file, length), mut recovered) = (with_hole(is_durable, later_marks), Recovered::in_boot(boot));
        recovered.read(&file).unwrap();
        assert!(recovered.dirty.keys().eq(["kept"]));
        assert_eq!(recovered.torn_at(), (!recovered.is_damaged).then_some(length));
        !recovered.is_damaged
    };
    assert!(is_torn("b", true, 0) && is_torn("b", true, 1));
    assert!(!is_torn("b", true, 2) && !is_torn("a", true, 0) && !is_torn("b", false, 0));
}

#[test]
fn a_hole_before_the_last_file_is_damage() {
    let ((torn, length), mut recovered) = (with_hole(true, 0), Recovered::in_boot("b"));
    [&torn[..], &torn[..length]].into_iter().for_each(|file| _ = recovered.read(file).unwrap());
    assert!(recovered.is_damaged && recovered.torn_at().is_none());
}
