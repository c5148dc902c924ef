//! Histories with the outcomes that the model must accept, and those that it must reject.

use super::Rules::{Conflicts, OneHolder, OwnWrites};
use super::{Level, Outcome, Reply, Request, Rules, Type, Value, allows};

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// Reads `CONNECTION LEVEL BEGAN ENDED COMMAND; COMMAND -> REPLY; REPLY`. Connections from 10 on are in another datacenter.
fn request(line: &str, skew: u64) -> Request {
    let (request, replies) = line.split_once("->").unwrap();
    let [connection, level, began, ended, commands] = request.splitn(5, ' ').collect::<Vec<_>>()[..] else { panic!() };
    let [connection, began, at] = [connection, began, ended].map(|word| word.parse::<u64>().unwrap());
    let reply = Reply { at, latest: at + skew, words: replies.split(';').map(words).collect() };
    Request {
        connection,
        datacenter: (connection / 10) as u32,
        level: [Level::One, Level::Quorum, Level::EachQuorum]
            [["one", "quorum", "each"].iter().position(|one| *one == level).unwrap()],
        commands: commands.split(';').map(words).collect(),
        began,
        earliest: began,
        reply: (replies.trim() != "?").then_some(reply),
        ..Request::default()
    }
}

/// Reads `TYPE WORDS… [@DEADLINE]`, or nothing.
fn outcome(text: &str) -> Outcome {
    let (value, deadline) = text.split_once('@').unwrap_or((text, ""));
    let (types, words) = ([Type::Text, Type::Hash, Type::Set, Type::Sorted, Type::List, Type::Stream], words(value));
    let kind = types.into_iter().find(|kind| words.first() == Some(&format!("{kind:?}")));
    Outcome { value: kind.and_then(|kind| Value::read(kind, &words[1..])), deadline: deadline.parse().ok() }
}

#[track_caller]
fn check_requests(rules: Rules, history: &[Request], allowed: &[&str], rejected: &[&str]) {
    for (texts, expected) in [(allowed, true), (rejected, false)] {
        for text in texts {
            assert_eq!(allows(history, rules, &outcome(text)), expected, "{text:?}");
        }
    }
}

fn history(lines: &[&str], skew: u64) -> Vec<Request> {
    lines.iter().map(|line| request(line, skew)).collect()
}

#[track_caller]
fn check(rules: Rules, lines: &[&str], allowed: &[&str], rejected: &[&str]) {
    check_requests(rules, &history(lines, 0), allowed, rejected);
}

#[test]
fn an_older_write_wins_only_within_the_difference_of_the_clocks() {
    let lines = ["1 one 0 5 SET a -> OK", "11 one 100 105 SET b -> OK"];
    check(Conflicts, &lines, &["Text b"], &["Text a", "", "Text b @600000"]);
    check_requests(Conflicts, &history(&lines, 200), &["Text a", "Text b"], &[""]);
}

#[test]
fn a_write_that_has_seen_another_one_wins_with_any_clocks() {
    for lines in [
        ["1 one 0 5 SET 7 -> OK", "1 one 10 15 SET 8 -> OK"],
        ["1 quorum 0 5 SET 7 -> OK", "2 quorum 10 15 SET 8 -> OK"],
        ["1 each 0 5 SET 7 -> OK", "12 quorum 10 15 SET 8 -> OK"],
        ["1 one 0 50 SET 7 -> OK", "12 one 10 15 SET 8 GET -> 7"],
    ] {
        check_requests(Conflicts, &history(&lines, 200), &["Text 8"], &["Text 7"]);
    }
}

#[test]
fn increments_count_once_unless_a_later_overwrite_removes_them() {
    let lines = ["1 one 0 5 INCRBY 1 -> 1", "11 one 10 15 SET 65536 -> OK", "2 one 20 25 INCRBY 2 -> 3"];
    check(Conflicts, &lines, &["Text 65538"], &["Text 65536", "Text 65539", "Text 65540", "Text 3"]);
}

#[test]
fn a_write_without_a_reply_counts_once_or_not_at_all() {
    let lines = ["1 one 0 0 INCRBY 1; INCRBY 2 -> ?", "2 one 10 15 INCRBY 4 -> 4"];
    check(Conflicts, &lines, &["Text 4", "Text 7"], &["Text 5", "Text 6", "Text 3", "Text 10"]);
}

#[test]
fn only_an_excused_write_may_be_lost() {
    let mut history = history(&["1 quorum 0 5 SADD a -> 1", "2 quorum 10 15 SADD b -> 1"], 0);
    history[0].is_excused = true;
    check_requests(OneHolder, &history, &["Set a b", "Set b"], &["Set a"]);
}

#[test]
fn the_later_stamp_wins_for_each_field_and_member() {
    let lines = ["1 one 0 5 HSET a 1; HSET b 2 -> 1; 1", "11 one 10 15 HDEL a -> 0", "12 one 20 25 HINCRBY b 4 -> 4"];
    check(Conflicts, &lines, &["Hash b 6"], &["Hash a 1 b 6", "Hash b 2", "Hash b 4"]);
    let lines = ["1 one 0 5 ZADD 1 a -> 1", "11 one 10 15 ZADD 2 a -> 1", "2 one 0 5 ZINCRBY 4 a -> 4"];
    check(Conflicts, &lines, &["Sorted a 2", "Sorted a 6"], &["Sorted a 1", "Sorted a 5"]);
    check(Conflicts, &["1 one 0 5 SREM a -> 0", "11 one 10 15 SADD a -> 1"], &["Set a"], &[""]);
}

#[test]
fn pushes_count_once_in_some_order_and_a_popped_element_stays_away() {
    let lines =
        ["1 one 0 5 RPUSH 1 -> 1", "11 one 10 15 RPUSH 2 -> 1", "2 one 0 20 RPUSH 3 -> 2", "3 one 30 35 LPOP -> 1"];
    check(Conflicts, &lines, &["List 2 3", "List 3 2"], &["List 1 2 3", "List 2", "List 2 3 3"]);
    check(Conflicts, &["1 one 0 5 RPUSH 1; RPUSH 2 -> 1; 2"], &["List 1 2"], &["List 2 1"]);
}

#[test]
fn all_entries_of_a_stream_stay() {
    let lines = ["1 one 0 5 XADD * f 1 -> 1-0", "11 one 0 5 XADD * f 2 -> 1-1"];
    check(Conflicts, &lines, &["Stream 1 2", "Stream 2 1"], &["Stream 1", "Stream 1 2 2"]);
}

#[test]
fn one_of_two_types_wins_whole() {
    let lines = ["1 one 0 5 SADD a -> 1", "11 one 10 15 HSET b 1 -> 1"];
    check(Conflicts, &lines, &["Set a", "Hash b 1"], &[""]);
}

#[test]
fn the_later_deadline_wins_and_a_late_extension_restores_the_key() {
    let lines = ["1 one 0 5 SET a PX 100 -> OK", "11 one 90 95 PEXPIRE 600000 -> 1"];
    check(Conflicts, &lines, &["Text a @600092"], &["", "Text a", "Text a @700092"]);
    let lines = ["1 one 0 5 SET a -> OK", "11 one 50 55 PEXPIRE 600000 -> 1", "2 one 60 65 PEXPIRE 30 -> 1"];
    check(Conflicts, &lines, &[""], &["Text a @600052"]);
}

#[test]
fn the_stamps_order_deadlines_whatever_the_order_of_the_pushes_is() {
    let lines = [
        "1 one 0 5 RPUSH 1; PEXPIRE 1000 -> 1; 1",
        "11 one 10 15 RPUSH 2; PEXPIRE 600000 -> 1; 1",
        "11 one 20 25 RPUSH 3 -> 2",
    ];
    check(Conflicts, &lines, &["List 1 2 3 @600012", "List 2 3 1 @600012"], &["", "List 1 2 3"]);
    let lines = [
        "1 quorum 0 5 RPUSH 1; PEXPIRE 600000 -> 1; 1",
        "11 quorum 10 15 RPUSH 2; PEXPIRE 800000 -> 1; 1",
        "11 quorum 20 25 RPUSH 3 -> 2",
    ];
    check(Conflicts, &lines, &["List 2 3 1 @800012"], &["List 2 3 1 @600002", "List 3 2 1 @800012"]);
}

#[test]
fn a_key_keeps_its_deadline_only_if_its_last_removal_is_concurrent_with_an_update() {
    let lines = |last| ["1 quorum 0 5 SADD a; PEXPIRE 600000 -> 1; 1", "1 quorum 1000 1005 SREM a -> 1", last];
    check(Conflicts, &lines("11 one 1010 1015 SADD a -> 0"), &["Set a", "Set a @600002"], &[""]);
    check(Conflicts, &lines("1 quorum 1010 1015 SADD a -> 1"), &["Set a"], &["Set a @600002"]);
}

#[test]
fn an_update_never_creates_a_key_again_after_the_deadline_that_it_has_found() {
    let limiter = history(&["1 one 0 5 LIMIT 1 100 -> 1", "11 one 95 130 LIMIT 2 100 -> 3"], 0);
    check_requests(Conflicts, &limiter, &[""], &["Text 2", "Text 3"]);
    let lines = ["1 one 0 5 SET 65536 PX 100 -> OK", "11 one 90 95 INCRBY 1 -> 65537", "2 one 110 115 INCRBY 2 -> 2"];
    check(Conflicts, &lines, &["Text 2"], &["Text 3", "Text 1"]);
}

#[test]
fn an_increment_of_a_field_may_end_with_the_life_that_it_has_found_although_the_next_one_has_begun() {
    let lines = [
        "11 quorum 0 5 HSET b 65536 -> 1",
        "1 quorum 50 55 PEXPIRE 10 -> 1",
        "1 quorum 100 105 HINCRBY a 8 -> 8",
        "11 quorum 200 205 HINCRBY a 32 -> 32",
    ];
    check(Conflicts, &lines, &["Hash a 8", "Hash a 40"], &["", "Hash a 32"]);
}

#[test]
fn a_key_that_is_created_again_during_an_extension_keeps_its_content() {
    let lines =
        ["1 quorum 0 5 SADD a; PEXPIRE 100 -> 1; 1", "1 quorum 90 95 PERSIST -> 1", "11 one 110 115 SADD b -> 1"];
    check(Conflicts, &lines, &["Set a b"], &["Set b"]);
}

#[test]
fn a_lock_has_one_holder_until_its_deadline() {
    let lock = |second| ["1 quorum 0 5 SET a NX PX 100 -> OK", second];
    check(OneHolder, &lock("2 quorum 50 55 SET b NX -> OK"), &[], &["Text b", ""]);
    check(OneHolder, &lock("2 quorum 50 55 SET b NX -> "), &[""], &["Text b"]);
    check(OneHolder, &lock("2 quorum 110 115 SET b NX -> OK"), &["Text b"], &[""]);
    check(OneHolder, &lock("2 quorum 110 115 SET b NX -> "), &[], &["Text b", ""]);
}

#[test]
fn an_element_goes_to_one_client() {
    let lines = ["1 quorum 0 5 RPUSH 1 -> 1", "2 quorum 10 15 LPOP -> 1", "3 quorum 10 15 LPOP -> 1"];
    check(OneHolder, &lines, &[], &[""]);
    check(OneHolder, &[lines[0], "2 quorum 10 0 LPOP -> ?"], &["", "List 1"], &["List 1 1"]);
}

#[test]
fn a_read_in_another_datacenter_sees_the_acknowledged_writes() {
    check(OneHolder, &["1 each 0 50 SET a -> OK", "11 each 60 65 GET -> "], &[], &["Text a"]);
    let lines = ["1 each 0 50 SET a -> OK", "2 each 10 15 GET -> a", "11 each 20 25 GET -> "];
    check(OneHolder, &lines, &["Text a"], &[""]);
}

#[test]
fn a_connection_sees_its_own_writes_unless_it_fails_over() {
    let mut history = history(&["1 one 0 5 SET me -> OK", "1 one 5 2010 SET other NX -> OK"], 0);
    check_requests(OwnWrites, &history, &[], &["Text me", "Text other"]);
    history[1].may_fail_over = true;
    check_requests(OwnWrites, &history, &["Text other"], &["Text me"]);
}

#[test]
fn a_deadline_that_may_be_the_earlier_one_can_end_with_a_concurrent_removal_of_the_last_element() {
    let lines = |first| {
        [first, "11 one 10 15 SADD b; PEXPIRE 800000 -> 1; 1", "11 one 20 25 SREM b -> 1", "11 one 30 35 SADD c -> 1"]
    };
    check(Conflicts, &lines("1 one 8 12 SADD a; PEXPIRE 600000 -> 1; 1"), &["Set a c", "Set a c @800012"], &["Set c"]);
    check(Conflicts, &lines("1 one 16 18 SADD a; PEXPIRE 600000 -> 1; 1"), &["Set a c @600017"], &["Set a c @800012"]);
}

#[test]
fn a_deadline_stays_against_an_earlier_deletion_that_it_has_not_seen() {
    let lines = |level: &'static str| {
        ["1 quorum 0 5 SADD a -> 1", level, "1 quorum 20 25 PEXPIRE 600000 -> 1", "1 quorum 30 35 SADD b -> 1"]
    };
    check(Conflicts, &lines("11 quorum 10 15 DEL -> 0"), &["Set b", "Set b @600022"], &["Set a b @600022"]);
    check(Conflicts, &lines("2 quorum 10 15 DEL -> 1"), &["Set b"], &["Set b @600022"]);
}
