//! Selects the script for each command.
//! Owns: the table. Knows nothing of: the format of a script call.
//!
//! There are three kinds of commands. Those that overwrite or remove a key or named fields are skipped by replicas that
//! have something newer (last write wins). Those that depend on the old value (INCR, APPEND, EXPIRE, LPUSH, …) are
//! executed everywhere, as without read repair, and the time of the change is recorded, so that a repair cannot restore
//! an older value. Commands that cannot run in a script, or whose reply does not survive Lua, are sent unchanged,
//! followed by a script that records the times of their keys.

use std::sync::LazyLock;

use crate::commands::{Keys, Kind, Routing};
use crate::request::Request;
use crate::resp::commands::COMMANDS;

/// How a command is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// Reads the value of a key.
    Get,
    /// Reads the value of a field.
    GetField,
    /// Overwrites a key completely.
    Set,
    SetMany,
    /// Removes keys.
    Remove,
    /// Writes fields or members.
    Put,
    RemoveFields,
    /// Runs the command in a script and records the time.
    Run(ScriptRun),
    /// Sent unchanged. A second script records the time.
    Follow,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ScriptRun {
    pub roles: Roles,
    /// A reply of 0 or below means that nothing was changed.
    pub quiet: bool,
    pub fields: Fields,
}

/// The effect on each key, in the order of `Request::keys`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Roles {
    /// Every key is changed.
    Change,
    /// Every key is overwritten.
    Overwrite,
    /// The first one is overwritten, the others are read.
    OverwriteFirst,
    /// The last one is overwritten, the others are read.
    OverwriteLast,
    /// The first one is moved over the second one.
    Rename,
}

/// The fields or members that a command writes or removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fields {
    None,
    At {
        probe: &'static str,
        at: usize,
    },
    /// The last argument.
    Last {
        probe: &'static str,
    },
    /// Every third argument up to the last (`geoadd`).
    Thirds,
}

const RUN: ScriptRun = ScriptRun { roles: Roles::Change, quiet: false, fields: Fields::None };
const QUIET: ScriptRun = ScriptRun { quiet: true, ..RUN };
const INTO_FIRST: ScriptRun = ScriptRun { roles: Roles::OverwriteFirst, ..RUN };
const HASH_FIELD: Fields = Fields::At { probe: "HEXISTS", at: 2 };

#[rustfmt::skip]
const RULES: &[(&str, Rule)] = &[
    ("get", Rule::Get),
    ("hget", Rule::GetField),
    ("sismember", Rule::GetField),
    ("zscore", Rule::GetField),
    ("set", Rule::Set),
    ("setex", Rule::Set),
    ("psetex", Rule::Set),
    ("setnx", Rule::Set),
    ("getset", Rule::Set),
    ("mset", Rule::SetMany),
    ("del", Rule::Remove),
    ("unlink", Rule::Remove),
    ("getdel", Rule::Remove),
    ("hset", Rule::Put),
    ("hmset", Rule::Put),
    ("sadd", Rule::Put),
    ("zadd", Rule::Put),
    ("hdel", Rule::RemoveFields),
    ("srem", Rule::RemoveFields),
    ("zrem", Rule::RemoveFields),
    // Strings
    ("append", Rule::Run(RUN)),
    ("bitop", Rule::Run(INTO_FIRST)),
    ("decr", Rule::Run(RUN)),
    ("decrby", Rule::Run(RUN)),
    ("getex", Rule::Run(RUN)),
    ("incr", Rule::Run(RUN)),
    ("incrby", Rule::Run(RUN)),
    ("incrbyfloat", Rule::Run(RUN)),
    ("msetnx", Rule::Run(ScriptRun { roles: Roles::Overwrite, ..QUIET })),
    ("pfadd", Rule::Run(QUIET)),
    ("pfmerge", Rule::Run(INTO_FIRST)),
    ("setbit", Rule::Run(RUN)),
    ("setrange", Rule::Run(RUN)),
    // Hashes, sets, sorted sets
    ("geoadd", Rule::Run(ScriptRun { fields: Fields::Thirds, ..RUN })),
    ("hincrby", Rule::Run(ScriptRun { fields: HASH_FIELD, ..RUN })),
    ("hincrbyfloat", Rule::Run(ScriptRun { fields: HASH_FIELD, ..RUN })),
    ("hsetnx", Rule::Run(ScriptRun { fields: HASH_FIELD, ..QUIET })),
    ("smove", Rule::Run(ScriptRun { fields: Fields::Last { probe: "SISMEMBER" }, ..QUIET })),
    ("spop", Rule::Run(RUN)),
    ("sdiffstore", Rule::Run(INTO_FIRST)),
    ("sinterstore", Rule::Run(INTO_FIRST)),
    ("sunionstore", Rule::Run(INTO_FIRST)),
    ("zdiffstore", Rule::Run(INTO_FIRST)),
    ("zincrby", Rule::Run(ScriptRun { fields: Fields::Last { probe: "ZSCORE" }, ..RUN })),
    ("zinterstore", Rule::Run(INTO_FIRST)),
    ("zpopmax", Rule::Run(RUN)),
    ("zpopmin", Rule::Run(RUN)),
    ("zrangestore", Rule::Run(INTO_FIRST)),
    ("zremrangebylex", Rule::Run(QUIET)),
    ("zremrangebyrank", Rule::Run(QUIET)),
    ("zremrangebyscore", Rule::Run(QUIET)),
    ("zunionstore", Rule::Run(INTO_FIRST)),
    // Lists
    ("linsert", Rule::Run(QUIET)),
    ("lmove", Rule::Run(RUN)),
    ("lpop", Rule::Run(RUN)),
    ("lpush", Rule::Run(RUN)),
    ("lpushx", Rule::Run(QUIET)),
    ("lrem", Rule::Run(QUIET)),
    ("lset", Rule::Run(RUN)),
    ("ltrim", Rule::Run(RUN)),
    ("rpop", Rule::Run(RUN)),
    ("rpoplpush", Rule::Run(RUN)),
    ("rpush", Rule::Run(RUN)),
    ("rpushx", Rule::Run(QUIET)),
    // Keys of any type
    ("copy", Rule::Run(ScriptRun { roles: Roles::OverwriteLast, ..QUIET })),
    ("expire", Rule::Run(QUIET)),
    ("expireat", Rule::Run(QUIET)),
    ("persist", Rule::Run(QUIET)),
    ("pexpire", Rule::Run(QUIET)),
    ("pexpireat", Rule::Run(QUIET)),
    ("rename", Rule::Run(ScriptRun { roles: Roles::Rename, ..RUN })),
    ("renamenx", Rule::Run(ScriptRun { roles: Roles::Rename, ..QUIET })),
    ("restore", Rule::Run(ScriptRun { roles: Roles::Overwrite, ..RUN })),
    ("sort store", Rule::Run(ScriptRun { roles: Roles::OverwriteLast, ..RUN })),
];

/// The rule for each row of the command table.
static BY_VERB: LazyLock<Vec<Option<Rule>>> = LazyLock::new(|| {
    let rule_of = |name: &str| RULES.iter().find(|(known, _)| *known == name).map(|(_, rule)| *rule);
    let rules = COMMANDS.iter().map(|command| match (command.routing, command.keys) {
        (Routing::Normal, Keys::None) => None,
        (Routing::Normal, _) => rule_of(command.name).or((command.kind == Kind::Write).then_some(Rule::Follow)),
        _ => None,
    });
    rules.collect()
});

/// Limit for the arguments that Lua passes to a command from a table (it has room for 8000).
const RUN_ARGUMENTS_MAX: u32 = 7000;

pub(super) fn rule_of(request: &Request<'_>) -> Option<Rule> {
    let rule = (*BY_VERB.get(usize::from(request.command.verb.0))?)?;
    let option = |from: usize, word: &str| {
        request.arguments().skip(from).any(|argument| argument.eq_ignore_ascii_case(word.as_bytes()))
    };
    match rule {
        // These variants only read.
        Rule::Run(_) if request.command.name == "getex" && request.args == 2 => None,
        // With a count, their null is that of an array.
        Rule::Run(_) if matches!(request.command.name, "lpop" | "rpop") && request.args > 2 => Some(Rule::Follow),
        Rule::Run(_) if request.args > RUN_ARGUMENTS_MAX => Some(Rule::Follow),
        // A command with so many options is invalid. The datastore replies with the error.
        Rule::Set if request.args > 32 => None,
        Rule::Put if request.command.name == "zadd" => {
            let options = zadd_options(request);
            match (request.args as usize).checked_sub(2 + options) {
                Some(elements) if elements > 0 && elements.is_multiple_of(2) => {}
                _ => return None,
            }
            let increments = option(2, "incr") && request.arguments().skip(2).take(options).any(is_incr);
            Some(if increments {
                Rule::Run(ScriptRun { fields: Fields::Last { probe: "ZSCORE" }, ..RUN })
            } else {
                rule
            })
        }
        Rule::Put if request.command.name != "sadd" && !request.args.is_multiple_of(2) => None,
        rule => Some(rule),
    }
}

fn is_incr(argument: &[u8]) -> bool {
    argument.eq_ignore_ascii_case(b"incr")
}

/// Returns the number of options before the first score.
pub(super) fn zadd_options(request: &Request<'_>) -> usize {
    const OPTIONS: [&[u8]; 6] = [b"nx", b"xx", b"gt", b"lt", b"ch", b"incr"];
    let is_option = |argument: &&[u8]| OPTIONS.iter().any(|option| argument.eq_ignore_ascii_case(option));
    request.arguments().skip(2).take_while(is_option).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_of_the_table_is_a_command() {
        for (name, rule) in RULES {
            let command = COMMANDS.iter().find(|command| command.name == *name);
            let command = command.unwrap_or_else(|| panic!("{name} is no command"));
            assert_eq!(BY_VERB[usize::from(command.verb.0)], Some(*rule), "{name}");
        }
    }

    #[test]
    fn every_write_of_keys_is_stamped_one_way_or_the_other() {
        for command in &COMMANDS {
            let keyed = command.kind == Kind::Write && command.routing == Routing::Normal && command.keys != Keys::None;
            assert_eq!(
                keyed,
                BY_VERB[usize::from(command.verb.0)].is_some_and(|rule| !matches!(rule, Rule::Get | Rule::GetField)),
                "{}",
                command.name
            );
        }
    }
}
