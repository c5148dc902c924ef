//! The effects of commands that remove a range. They name the removed elements, so that concurrent ones stay.

use super::Kind;
use super::forms::{Execution, is_any, list_end};

/// The Lua function that finds the elements, and a script that calls it.
pub const FUNCTION: &str = include_str!("removed.lua");
pub const SCRIPT: &str =
    concat!(include_str!("removed.lua"), "return dyno_removed(ARGV[1], KEYS[1], ARGV[2], ARGV[3])");

/// A full datastore gets its effects through a script, which cannot pass on much more.
const MEMBERS_MAX: usize = 4000;

pub fn write_effects(execution: &mut Execution<'_>, words: &[&[u8]], out: &mut Vec<u8>) {
    let key = words[1];
    match &std::mem::take(&mut execution.removed)[..] {
        [head, tail] if is_any(words[0], &["ltrim"]) => {
            for (is_head, element) in
                head.iter().map(|one| (true, one)).chain(tail.iter().rev().map(|one| (false, one)))
            {
                execution.head(Kind::Other, key).write_words(&[b"LREM", key, list_end(is_head), element], out);
            }
        }
        [members, _] => {
            for members in members.chunks(MEMBERS_MAX) {
                execution.head(Kind::SortedDelete, key).write_words(&[&[b"ZREM", key], members].concat(), out);
            }
        }
        _ => execution.head(Kind::Other, key).write_words(words, out),
    }
}
