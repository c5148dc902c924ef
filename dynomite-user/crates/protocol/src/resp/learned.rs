//! The commands that the datastore has and the table lacks, and the datastore's answer to HELLO.
//! Owns: the rows that are made from a reply to COMMAND.
//!
//! A process has one datastore, so these facts are global. A row is never changed or removed, because requests refer to it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};

use dynomite_base::lock;

use super::commands::{COMMANDS, CONTAINERS, find};
use super::dump::Format;
use super::elements::{integer, list, text};
use super::facts::Facts;
use super::options;
use crate::commands::{Command, Flags, Keys, Needs, Replay, Routing, Verb};

pub const ROWS_MAX: usize = 512;

pub(crate) struct Learned {
    pub command: Command,
    pub facts: Facts,
    pub categories: &'static str,
}

static ROWS: [OnceLock<Box<Learned>>; ROWS_MAX] = [const { OnceLock::new() }; ROWS_MAX];
static HAS_FIELD_DEADLINES: AtomicBool = AtomicBool::new(false);
static HAS_MEMBER_DEADLINES: AtomicBool = AtomicBool::new(false);
static FORMAT: Mutex<Option<Format>> = Mutex::new(None);
/// The lock also keeps two callers of `learn` apart.
static HELLO: Mutex<Vec<u8>> = Mutex::new(Vec::new());

const BLOCKS: Routing = Routing::Refused("Not served by Dynomite, which does not know how this command blocks");
const HIDES_KEYS: Routing = Routing::Refused("Not served by Dynomite, which cannot find the keys of this command");

/// The writes of modules whose results are not in the dumps of their keys. Some versions declare the name of a search index
/// as a key, and RESTORE drops the compaction rules of a time series.
pub const UNREPLICATED: &str = "ft.create ft.alter ft.drop ft.dropindex ft.add ft.del ft.aliasadd ft.aliasdel \
    ft.aliasupdate ft.dictadd ft.dictdel ft.synadd ft.synupdate ts.createrule ts.deleterule";

pub fn rows() -> impl Iterator<Item = &'static Command> {
    ROWS.iter().map_while(OnceLock::get).map(|row| &row.command)
}

pub(super) fn row(name: &[u8]) -> Option<&'static Command> {
    rows().find(|row| row.name.as_bytes().eq_ignore_ascii_case(name))
}

pub(crate) fn of(verb: Verb) -> Option<&'static Learned> {
    ROWS.get(usize::from(verb.0).checked_sub(COMMANDS.len())?)?.get().map(|row| &**row)
}

/// Returns true if the fields of a hash can expire in the present datastore.
pub fn has_field_deadlines() -> bool {
    HAS_FIELD_DEADLINES.load(Ordering::Relaxed)
}

/// Returns true if the members of a set can expire in the present datastore.
pub fn has_member_deadlines() -> bool {
    HAS_MEMBER_DEADLINES.load(Ordering::Relaxed)
}

/// Returns the format of dumps that the present datastore reads.
pub fn format() -> Option<Format> {
    *lock(&FORMAT)
}

/// Returns a value of the datastore's answer to HELLO, in RESP2.
pub(super) fn hello(name: &str) -> Option<Vec<u8>> {
    Some(field(&lock(&HELLO), name).to_vec()).filter(|value| !value.is_empty())
}

/// Takes the datastore's replies to HELLO and COMMAND, in RESP2. Returns how many rows are new.
pub fn learn(hello: &[u8], commands: &[u8]) -> usize {
    let (mut known_hello, before) = (lock(&HELLO), rows().count());
    hello.clone_into(&mut known_hello);
    *lock(&FORMAT) = Format::of_hello(hello);
    let (mut has_field_deadlines, mut has_member_deadlines) = (false, false);
    for entry in list(commands) {
        let (entry, count) = (list(entry), rows().count());
        let name = entry.first().map_or_else(String::new, |name| text(name).to_lowercase());
        has_field_deadlines |= name == "hpexpiretime";
        has_member_deadlines |= name == "spexpiretime";
        let is_new = find(name.as_bytes()).is_none() && !CONTAINERS.contains(&name.as_str());
        if let Some(slot) = ROWS.get(count).filter(|_| is_new)
            && let Some(row) = describe(name, &entry, Verb((COMMANDS.len() + count) as u16))
        {
            let _ = slot.set(Box::new(row));
        }
    }
    HAS_FIELD_DEADLINES.store(has_field_deadlines, Ordering::Relaxed);
    HAS_MEMBER_DEADLINES.store(has_member_deadlines, Ordering::Relaxed);
    rows().count() - before
}

pub(super) fn field<'a>(map: &'a [u8], name: &str) -> &'a [u8] {
    list(map).as_chunks::<2>().0.iter().find(|pair| text(pair[0]) == name).map_or(&[], |pair| pair[1])
}

fn words(set: &[u8]) -> String {
    list(set).into_iter().map(text).collect::<Vec<_>>().join(" ")
}

/// Returns `None` for a command that is not about data, such as one for operators or for the state of a connection.
fn describe(name: String, entry: &[&[u8]], verb: Verb) -> Option<Learned> {
    let &[_, arity, flags, _, _, _, categories, tips, specs, subcommands, ..] = entry else { return None };
    let (arity, specs) = (i16::try_from(integer(arity)?).ok()?, list(specs));
    let (flags, mut categories) = (words(flags), words(categories));
    let access: Vec<String> = specs.iter().map(|spec| words(field(spec, "flags"))).collect();
    let all = format!("{flags} {categories} {}", access.join(" "));
    let has = |word: &str| all.split(' ').any(|one| one == word);
    let is_data = (has("write") || has("readonly"))
        && !["admin", "pubsub", "@dangerous", "@connection", "not_key"].into_iter().any(has)
        && list(subcommands).is_empty();
    if !is_data || name.is_empty() || name.contains([' ', '|']) {
        return None;
    }
    let keys = specs.iter().map(|spec| keys_of(spec)).collect::<Option<Vec<_>>>().and_then(|keys| join(&keys));
    let (name, is_write) = (&*name.leak(), has("write"));
    let row = |keys| if is_write { Command::write(name, arity, keys) } else { Command::read(name, arity, keys) };
    // The suggestions of the search module are ordinary keys.
    let uses_index = name.trim_start_matches('_').starts_with("ft.") && !name.contains(".sug");
    let is_unreplicated = uses_index && is_write || UNREPLICATED.split(' ').any(|one| one == name);
    let command = match keys.filter(|_| !has("incomplete")) {
        _ if has("blocking") => row(Keys::None).routing(BLOCKS),
        _ if is_unreplicated => row(keys.unwrap_or(Keys::None)).routing(Routing::Local).needs(Needs::NoReplication),
        None => row(Keys::None).routing(HIDES_KEYS),
        Some(Keys::None) => row(Keys::None).routing(Routing::Local).needs(Needs::OneNode),
        Some(keys) if is_write => row(keys).led(Replay::Result),
        Some(keys) if uses_index => row(keys).routing(Routing::OwnRack).needs(Needs::AllKeys),
        // The reply may be random, or depend on the history of a replica.
        Some(keys) => row(keys).routing(Routing::OwnRack),
    };
    let has_options = options::TABLE.iter().any(|syntax| syntax.name == name);
    let command = Command { verb, ..command.with(if has_options { Flags::OPTIONS } else { Flags::empty() }) };
    // Some modules name no category, and `-@write` must still forbid their writes.
    if categories.is_empty() {
        categories.push_str(if is_write { "@write" } else { "@read" });
    }
    let facts = Facts { flags: flags.leak(), access: access.join("; ").leak(), tips: words(tips).leak() };
    Some(Learned { command: command.with(Flags::LEARNED), facts, categories: categories.leak() })
}

/// Returns the keys of one key specification. `None`: `Keys` cannot express them.
fn keys_of(spec: &[u8]) -> Option<Keys> {
    let number = |part: &str, name: &str| integer(field(field(field(spec, part), "spec"), name));
    let found = |name| number("find_keys", name);
    let (first, step) = (u8::try_from(number("begin_search", "index")?).ok()?, u8::try_from(found("keystep")?).ok()?);
    match (found("lastkey"), found("keynumidx").zip(found("firstkey")), step) {
        _ if first == 0 || first == u8::MAX || found("limit").is_some_and(|limit| limit > 1) => None,
        (Some(0), ..) => Some(Keys::At(first)),
        (Some(1), _, 1) => Some(Keys::Pair { first }),
        (Some(last @ ..0), _, 1..) => Some(Keys::Range { first, but_last: u8::try_from(-1 - last).ok()?, step }),
        (_, Some((0, 1)), 1) => Some(Keys::Counted { count: first }),
        (_, Some((0, 1)), 2..) => Some(Keys::CountedGroups { count: first, step }),
        _ => None,
    }
}

fn join(specs: &[Keys]) -> Option<Keys> {
    match *specs {
        [] => Some(Keys::None),
        [keys] => Some(keys),
        [Keys::At(first), Keys::At(second)] if second == first + 1 => Some(Keys::Pair { first }),
        [Keys::At(first), Keys::Range { first: second, but_last, step: 1 }] if second == first + 1 => {
            Some(Keys::Range { first, but_last, step: 1 })
        }
        [Keys::At(1), Keys::Counted { count }] => Some(Keys::DestinationCounted { count }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Kind;

    /// Encodes words and brackets as RESP2.
    fn encode(words: &mut std::str::SplitWhitespace<'_>) -> Option<String> {
        Some(match words.next()? {
            "]" => return None,
            "[" => {
                let parts: Vec<String> = std::iter::from_fn(|| encode(words)).collect();
                format!("*{}\r\n{}", parts.len(), parts.concat())
            }
            word if word.parse::<i64>().is_ok() => format!(":{word}\r\n"),
            word => format!("${}\r\n{word}\r\n", word.len()),
        })
    }

    fn row(flags: &str, specs: &[(&str, &str)]) -> Option<Command> {
        let spec = |(begin, find): &(&str, &str)| {
            format!("[ flags [ RW ] begin_search [ spec [ {begin} ] ] find_keys [ spec [ {find} ] ] ] ")
        };
        let entry =
            format!("[ x -2 [ {flags} ] 0 0 0 [ ] [ ] [ {} ] [ ] ]", specs.iter().map(spec).collect::<String>());
        let entry = encode(&mut entry.split_whitespace()).unwrap();
        describe("x".to_owned(), &list(entry.as_bytes()), Verb(0)).map(|row| row.command)
    }

    const ONE: &str = "lastkey 0 keystep 1 limit 0";

    #[test]
    fn key_specifications_become_positions() {
        let (rest, counted) = ("lastkey -1 keystep 1 limit 0", "keynumidx 0 firstkey 1 keystep 1");
        for (specs, keys) in [
            (&[("index 2", ONE)][..], Keys::At(2)),
            (&[("index 1", ONE), ("index 2", ONE)], Keys::Pair { first: 1 }),
            (&[("index 1", ONE), ("index 2", rest)], Keys::Range { first: 1, but_last: 0, step: 1 }),
            (&[("index 1", "lastkey -2 keystep 3 limit 0")], Keys::Range { first: 1, but_last: 1, step: 3 }),
            (&[("index 1", "keynumidx 0 firstkey 1 keystep 2")], Keys::CountedGroups { count: 1, step: 2 }),
            (&[("index 1", ONE), ("index 2", counted)], Keys::DestinationCounted { count: 2 }),
        ] {
            let row = row("write", specs).unwrap();
            assert_eq!((row.keys, row.kind, row.replay()), (keys, Kind::Write, Some(Replay::Result)));
        }
    }

    #[test]
    fn a_command_that_cannot_be_replicated_is_not_served_in_a_cluster() {
        assert_eq!(row("write", &[("keyword STORE startfrom 1", ONE)]).unwrap().routing, HIDES_KEYS);
        assert_eq!(row("write", &[("index 1", ONE), ("index 4", ONE)]).unwrap().routing, HIDES_KEYS);
        assert_eq!(row("write blocking", &[("index 1", ONE)]).unwrap().routing, BLOCKS);
        assert_eq!(row("write", &[]).unwrap().needs, Needs::OneNode);
        assert!(row("write admin", &[]).is_none() && row("fast", &[]).is_none());
    }
}
