//! The scripts of a batch. The writer has five commands of its own: INSERT, REMOVED, RESULT, ENDED and DUMPS. In a
//! transaction each is a script. A script cannot call another one, so the script for a datastore that is out of memory
//! knows them all.

use std::borrow::Cow;

use dynomite_protocol::Request;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::commands::find;
use dynomite_protocol::resp::{encode, facts};

use super::texts::lean;
use super::{Batch, each_request};
use crate::model::effect::forms::score_options;

const INSERT: &str = lean!(
    "#!lua flags=allow-oom\n",
    include_str!("attempt.lua"),
    include_str!("insert.lua"),
    "return attempt(insert, ARGV[2], 3, #ARGV)"
);
const REMOVED: &str = lean!(include_str!("../../model/effect/removed.lua"), "return dyno_removed(unpack(ARGV, 2))");
const RESULT: &str = lean!(
    include_str!("../../model/effect/members.lua"),
    include_str!("../../model/effect/result.lua"),
    "return dyno_result(unpack(ARGV, 2))"
);
const ENDED: &str = lean!(include_str!("ended.lua"), "return ended(unpack(ARGV, 2))");
const DUMPS: &str = lean!("#!lua flags=no-writes\n", include_str!("dumps.lua"), "return dumps(unpack(ARGV, 2))");
const APPLY: &str = lean!(
    "#!lua flags=allow-oom\n",
    include_str!("attempt.lua"),
    include_str!("insert.lua"),
    include_str!("../../model/effect/removed.lua"),
    include_str!("../../model/effect/members.lua"),
    include_str!("../../model/effect/result.lua"),
    include_str!("ended.lua"),
    include_str!("dumps.lua"),
    include_str!("spill.lua"),
    include_str!("apply.lua")
);

/// The words that precede the arguments of each of those commands.
const INSERT_HEAD: [&[u8]; 4] = [b"EVAL", INSERT.as_bytes(), b"0", b"INSERT"];
const REMOVED_HEAD: [&[u8]; 4] = [b"EVAL", REMOVED.as_bytes(), b"0", b"REMOVED"];
const RESULT_HEAD: [&[u8]; 4] = [b"EVAL", RESULT.as_bytes(), b"0", b"RESULT"];
const ENDED_HEAD: [&[u8]; 4] = [b"EVAL", ENDED.as_bytes(), b"0", b"ENDED"];
const DUMPS_HEAD: [&[u8]; 4] = [b"EVAL", DUMPS.as_bytes(), b"0", b"DUMPS"];

impl Batch {
    /// Adds one command for XADDs of one stream that may come behind entries with greater ids. Returns the number of
    /// commands before it, which only check its permissions.
    pub fn push_insertion<'a>(&mut self, key: &[u8], xadds: impl Iterator<Item = &'a [u8]>) -> usize {
        let checks = insert_checks(key);
        checks.iter().for_each(|words| self.push_words(words));
        let mut words: Vec<Cow<'_, [u8]>> = INSERT_HEAD.into_iter().chain([key]).map(Cow::from).collect();
        for xadd in xadds {
            words.push((Arguments::of(xadd).count() - 2).to_string().into_bytes().into());
            words.extend(Arguments::of(xadd).skip(2).map(Cow::from));
        }
        self.push_words(&words.iter().map(|word| &word[..]).collect::<Vec<_>>());
        checks.len()
    }

    /// Adds a command that returns the elements that this LTRIM or ZREMRANGEBY… is about to remove.
    pub fn push_removed(&mut self, request: &Request<'_>) {
        let words = [0, 1, 2, 3].map(|at| request.argument(at).unwrap_or_default());
        self.push_words([REMOVED_HEAD, words].as_flattened());
    }

    /// Adds a call of `effect/result.lua`.
    pub fn push_result(&mut self, key: &[u8], sources: &[&[u8]]) {
        self.push_words(&[&RESULT_HEAD[..], &[key], sources].concat());
    }

    /// Adds a call of `batch/ended.lua`.
    pub fn push_ended(&mut self, arguments: [&[u8]; 4]) {
        self.push_words([ENDED_HEAD, arguments].as_flattened());
    }

    /// Adds a call of `batch/dumps.lua`.
    pub fn push_dumps(&mut self, room: usize, keys: &[&[u8]]) {
        self.push_words(&[&DUMPS_HEAD[..], &[room.to_string().as_bytes()], keys].concat());
    }
}

/// Returns the commands of INSERT with arguments that change nothing. A denial of one of them stops the transaction before it
/// begins, whereas a denial within the script would come after the marker is certain to advance.
fn insert_checks(key: &[u8]) -> [Vec<&[u8]>; 5] {
    [
        vec![b"XADD", key, b"0-0", b"", b""],
        vec![b"XDEL", key, b"0-0"],
        vec![b"XINFO", b"STREAM", key],
        vec![b"XREVRANGE", key, b"+", b"-", b"COUNT", b"0"],
        vec![b"XSETID", key, b"none"],
    ]
}

fn is_own(command: &[u8]) -> bool {
    [INSERT_HEAD, REMOVED_HEAD, RESULT_HEAD, ENDED_HEAD, DUMPS_HEAD]
        .into_iter()
        .any(|head| Arguments::of(command).take(head.len()).eq(head))
}

/// Returns true for the writer's own commands that return parts of the data.
pub fn returns_data(command: &[u8]) -> bool {
    is_own(command) && matches!(Arguments::of(command).nth(3), Some(b"REMOVED" | b"RESULT" | b"DUMPS"))
}

/// A longer word is sent in parts of this size, which every datastore takes.
const PART_BYTES: usize = 512 << 10;

/// The blocking commands that a full datastore serves. `apply.lua` takes their elements without a wait.
const BLOCKING_POPS: [&str; 6] = ["blpop", "brpop", "bzpopmin", "bzpopmax", "blmpop", "bzmpop"];

/// Returns true for a client's command that has this flag, or that is unknown.
fn has_flag(command: &[u8], flag: &str) -> bool {
    let mut has_it = true;
    each_request(command, |request| {
        has_it = facts::flags(request.command).any(|one| one == flag) && !BLOCKING_POPS.contains(&request.command.name);
    });
    has_it && !is_own(command)
}

/// Returns true for a command that a datastore refuses when it is out of memory.
pub fn may_grow(command: &[u8]) -> bool {
    !is_switch(command) && has_flag(command, "denyoom")
}

/// Returns true for a command that no script can run, such as another script.
pub fn needs_connection(command: &[u8]) -> bool {
    is_switch(command) || has_flag(command, "noscript")
}

/// Returns true for the writer's own reads of the function libraries and loads of scripts, which no script can run either.
pub fn handles_code(command: &[u8]) -> bool {
    let mut words = Arguments::of(command);
    matches!(
        (words.next(), words.next()),
        (Some(b"FUNCTION"), Some(b"DUMP" | b"LIST")) | (Some(b"SCRIPT"), Some(b"LOAD"))
    )
}

fn is_switch(command: &[u8]) -> bool {
    Arguments::of(command).next() == Some(b"HELLO")
}

/// A script passes at most about 8000 words to a command.
pub fn is_long(command: &[u8]) -> bool {
    Arguments::of(command).nth(7900).is_some() && !is_own(command)
}

/// Returns the number of words before the elements of a command that has the same effect in pieces.
fn head_of(command: &[u8]) -> Option<usize> {
    match Arguments::of(command).next().and_then(find)?.name {
        "del" | "unlink" | "exists" | "touch" => Some(1),
        "sadd" | "srem" | "hset" | "hmset" | "hdel" | "zrem" | "xdel" | "pfadd" => Some(2),
        "lpush" | "rpush" | "lpushx" | "rpushx" => Some(2),
        "zadd" | "geoadd" => Some(2 + score_options(command)),
        "xack" => Some(3),
        _ => None,
    }
}

/// Returns true for a command that `write` can pass on neither whole nor in pieces.
pub fn is_too_long(command: &[u8]) -> bool {
    is_long(command) && head_of(command).is_none()
}

/// Appends one script that executes these commands, also when the datastore is out of memory. `spill` is empty, or a
/// result of `Spill::arguments`.
pub fn write<'a>(commands: impl Iterator<Item = &'a [u8]>, spill: &str, out: &mut Vec<u8>) {
    write_as("all", commands, spill, out);
}

/// Returns a script that has the effect and the reply of this command, and no long word.
pub fn of_one(command: &[u8], spill: &str) -> Vec<u8> {
    let mut out = Vec::new();
    write_as("one", [command].into_iter(), spill, &mut out);
    out
}

fn write_as<'a>(mode: &str, commands: impl Iterator<Item = &'a [u8]>, spill: &str, out: &mut Vec<u8>) {
    let (mut arguments, mut count, mut parts, mut joins) = (Vec::new(), 0, Vec::new(), Vec::new());
    for command in commands {
        let head = head_of(command).filter(|_| is_long(command)).map(|head| head.to_string());
        let words = Arguments::of(command).skip(if is_own(command) { 3 } else { 0 });
        let before: Vec<&[u8]> = head.iter().flat_map(|head| [b"SPLIT", head.as_bytes()]).collect();
        let words: Vec<&'a [u8]> = words.collect();
        encode::bulk((before.len() + words.len()).to_string().as_bytes(), &mut arguments);
        before.iter().for_each(|word| encode::bulk(word, &mut arguments));
        count += 1 + before.len();
        for word in words {
            count += 1;
            encode::bulk(if word.len() > PART_BYTES { b"" } else { word }, &mut arguments);
            if word.len() > PART_BYTES {
                joins.push(format!(" {count}:{}", word.len().div_ceil(PART_BYTES)));
                parts.extend(word.chunks(PART_BYTES));
            }
        }
    }
    encode::array_head(5 + count + parts.len(), out);
    [b"EVAL", APPLY.as_bytes(), b"0"].iter().for_each(|word| encode::bulk(word, out));
    out.extend_from_slice(&arguments);
    parts.into_iter().for_each(|part| encode::bulk(part, out));
    encode::bulk(spill.as_bytes(), out);
    joins.reverse();
    encode::bulk((mode.to_owned() + &joins.concat()).as_bytes(), out);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_checks_have_every_command_of_an_insertion() {
        let called = include_str!("insert.lua").split("call('").skip(1).filter_map(|rest| rest.split('\'').next());
        let checked: BTreeSet<&[u8]> = insert_checks(b"key").iter().map(|words| words[0]).collect();
        assert_eq!(called.map(str::as_bytes).collect::<BTreeSet<_>>(), checked);
    }
}
