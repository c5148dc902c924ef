//! COMMAND and its subcommands.
//! Owns: the descriptions of commands for clients. All of it is derived from the command table and the learned rows.

use super::commands::{COMMANDS, CONTAINERS, find};
use super::encode::{self, Version};
use super::{facts, glob, learned};
use crate::commands::{Across, Command, Keys, Kind, Needs, Routing};
use crate::request::{Decoded, Limits, Request, RequestArguments};

/// Answers `command` and its subcommands.
pub fn answer(request: &Request<'_>, version: Version, out: &mut Vec<u8>) {
    let mut arguments = request.arguments();
    match request.command.name {
        "command" => all(version, out),
        "command count" => encode::integer(tops().count() as i64, out),
        "command info" if request.args == 2 => all(version, out),
        "command info" => {
            encode::array_head(request.args as usize - 2, out);
            arguments.skip(2).for_each(|name| match named(name) {
                Some(entry) => describe(&entry, version, out),
                None => encode::null(version, out),
            });
        }
        "command docs" => docs(arguments.skip(2), request.args as usize - 2, version, out),
        "command list" => list(arguments.skip(2), out),
        "command getkeys" => {
            arguments.nth(1);
            keys(arguments, |_, _, key, out| encode::bulk(key, out), out);
        }
        "command getkeysandflags" => {
            arguments.nth(1);
            keys(
                arguments,
                |request, number, key, out| {
                    encode::array_head(2, out);
                    encode::bulk(key, out);
                    set(&access(request, number), version, out);
                },
                out,
            );
        }
        name => encode::error(&format!("ERR Not served by Dynomite: '{name}'"), out),
    }
}

/// Writes the reply of `… HELP`: the available subcommands.
pub fn help(container: &str, out: &mut Vec<u8>) {
    let subcommands = || subcommands(container).filter(|row| !matches!(row.routing, Routing::Refused(_)));
    encode::array_head(1 + subcommands().count(), out);
    encode::status(&format!("{} <subcommand> [<arg> ...]. Subcommands are:", container.to_uppercase()), out);
    for row in subcommands() {
        encode::status(&row.name[container.len() + 1..].to_uppercase(), out);
    }
}

/// A command of one word, or the first word of several commands.
enum CommandGroup {
    Row(&'static Command),
    Container(&'static str),
}

/// The commands that clients may send.
fn rows() -> impl Iterator<Item = &'static Command> {
    COMMANDS.iter().chain(learned::rows()).filter(|row| row.needs != Needs::AnotherNode)
}

/// Returns the commands without subcommands and without variants for options.
fn tops() -> impl Iterator<Item = CommandGroup> {
    let rows = rows().filter(|row| !row.name.contains(' ') && !CONTAINERS.contains(&row.name));
    rows.map(CommandGroup::Row).chain(CONTAINERS.iter().map(|name| CommandGroup::Container(name)))
}

fn subcommands(container: &str) -> impl Iterator<Item = &'static Command> {
    COMMANDS.iter().filter(move |row| row.name.strip_prefix(container).is_some_and(|rest| rest.starts_with(' ')))
}

fn named(name: &[u8]) -> Option<CommandGroup> {
    let container = CONTAINERS.iter().find(|container| container.as_bytes().eq_ignore_ascii_case(name));
    if let Some(container) = container {
        return Some(CommandGroup::Container(container));
    }
    // The words are separated by a bar, not by a blank. Variants for options are excluded.
    let row = find(name).filter(|_| !name.contains(&b' '))?;
    let first = row.name.split(' ').next()?;
    (first == row.name || CONTAINERS.contains(&first)).then_some(CommandGroup::Row(row))
}

fn all(version: Version, out: &mut Vec<u8>) {
    let entries: Vec<CommandGroup> = tops().collect();
    encode::array_head(entries.len(), out);
    entries.iter().for_each(|entry| describe(entry, version, out));
}

/// Writes the ten fields of COMMAND INFO.
fn describe(entry: &CommandGroup, version: Version, out: &mut Vec<u8>) {
    encode::array_head(10, out);
    match *entry {
        CommandGroup::Row(row) => {
            encode::bulk(shown(row).as_bytes(), out);
            encode::integer(row.arity.into(), out);
            set(&facts::flags(row).collect::<Vec<_>>(), version, out);
            span(keys_of(row)).into_iter().for_each(|place| encode::integer(place, out));
            set(&categories(row), version, out);
            set(&facts::tips(&row.full_name()).collect::<Vec<_>>(), version, out);
            specs(row, version, out);
            encode::array_head(0, out);
        }
        CommandGroup::Container(name) => {
            encode::bulk(name.as_bytes(), out);
            encode::integer(find(name.as_bytes()).map_or(-2, |row| row.arity).into(), out);
            // COMMAND is also a command without a subcommand.
            let is_command = name == "command";
            set(if is_command { &["loading", "stale"] } else { &[] }, version, out);
            (0..3).for_each(|_| encode::integer(0, out));
            set(if is_command { &["@connection", "@slow"] } else { &["@slow"] }, version, out);
            set(&facts::tips(name).collect::<Vec<_>>(), version, out);
            set(&[], version, out);
            encode::array_head(subcommands(name).count(), out);
            subcommands(name).for_each(|row| describe(&CommandGroup::Row(row), version, out));
        }
    }
}

fn shown(row: &Command) -> String {
    row.name.replace(' ', "|")
}

fn set(words: &[&str], version: Version, out: &mut Vec<u8>) {
    encode::set_head(words.len(), version, out);
    words.iter().for_each(|word| encode::status(word, out));
}

/// Returns the ACL categories: from the group, from the flags, and additional ones that Redis has.
pub fn categories(row: &Command) -> Vec<&'static str> {
    const BY_GROUP: &[(&str, &str)] = &[
        ("bitmap", "@bitmap"),
        ("connection", "@connection"),
        ("generic", "@keyspace"),
        ("geo", "@geo"),
        ("hash", "@hash"),
        ("hyperloglog", "@hyperloglog"),
        ("list", "@list"),
        ("pubsub", "@pubsub"),
        ("scripting", "@scripting"),
        ("set", "@set"),
        ("sorted-set", "@sortedset"),
        ("stream", "@stream"),
        ("string", "@string"),
        ("transactions", "@transaction"),
    ];
    const BY_FLAG: &[(&str, &[&str])] = &[
        ("write", &["@write"]),
        ("readonly", &["@read"]),
        ("blocking", &["@blocking"]),
        ("admin", &["@admin", "@dangerous"]),
        ("pubsub", &["@pubsub"]),
    ];
    const BY_NAME: &[(&str, &[&str])] = &[
        ("asking", &["@connection"]),
        ("command", &["@connection"]),
        ("dbsize", &["@keyspace"]),
        ("flushall", &["@dangerous", "@keyspace"]),
        ("flushdb", &["@dangerous", "@keyspace"]),
        ("info", &["@dangerous"]),
        ("keys", &["@dangerous"]),
        ("lastsave", &["@admin", "@dangerous"]),
        ("migrate", &["@dangerous"]),
        ("readonly", &["@connection"]),
        ("readwrite", &["@connection"]),
        ("restore", &["@dangerous"]),
        ("restore-asking", &["@dangerous", "@keyspace"]),
        ("role", &["@admin", "@dangerous"]),
        ("sort", &["@dangerous", "@list", "@set", "@sortedset"]),
        ("sort_ro", &["@dangerous", "@list", "@set", "@sortedset"]),
        ("swapdb", &["@dangerous", "@keyspace"]),
        ("wait", &["@connection"]),
        ("waitaof", &["@connection"]),
    ];
    if let Some(row) = learned::of(row.verb) {
        return row.categories.split(' ').collect();
    }
    let (group, flags) = (group(row), facts::flags(row));
    let first = row.name.split(' ').next().unwrap_or_default();
    let of_name = BY_NAME.iter().find(|(name, _)| *name == first).map_or(&[][..], |(_, categories)| categories);
    // Redis does not count these to the category of their group.
    let has_group = !matches!(first, "sort" | "sort_ro" | "wait" | "waitaof") && row.name != "pubsub help";
    let of_group = BY_GROUP.iter().filter(|(name, _)| *name == group && has_group).map(|(_, category)| *category);
    // The flag of scripts does not determine the category of the command.
    let counts = |flag: &&str| flags.clone().any(|own| own == *flag) && (group, *flag) != ("scripting", "readonly");
    let of_flags = BY_FLAG.iter().filter(|(flag, _)| counts(flag)).flat_map(|(_, categories)| *categories);
    let speed = if flags.clone().any(|flag| flag == "fast") { "@fast" } else { "@slow" };
    let mut all: Vec<&str> = of_group.chain(of_flags.copied()).chain(of_name.iter().copied()).chain([speed]).collect();
    all.sort_unstable();
    all.dedup();
    all
}

/// Returns first key, last key (negative: counted from the end) and step. Zeros if they cannot be expressed.
fn span(keys: Keys) -> [i64; 3] {
    match keys {
        Keys::None | Keys::Counted { .. } | Keys::CountedGroups { .. } | Keys::Streams => [0, 0, 0],
        Keys::At(at) => [at.into(), at.into(), 1],
        Keys::Range { first, but_last, step } => [first.into(), -1 - i64::from(but_last), step.into()],
        Keys::Pair { first } => [first.into(), i64::from(first) + 1, 1],
        Keys::DestinationCounted { .. } | Keys::FirstAndStore { .. } => [1, 1, 1],
    }
}

/// Returns where Redis has the keys of a command. The table has none for commands that are refused, or that all nodes get.
fn keys_of(row: &Command) -> Keys {
    match row.name {
        "move" | "restore-asking" | "spublish" => Keys::At(1),
        "pfdebug" => Keys::At(2),
        "ssubscribe" | "sunsubscribe" => Keys::Range { first: 1, but_last: 0, step: 1 },
        _ => row.keys,
    }
}

/// How a client finds the first key.
#[derive(Clone, Copy)]
enum Begin {
    Index(u8),
    Keyword(&'static str, i64),
    Unknown,
}

/// How it finds the others.
#[derive(Clone, Copy)]
enum Find {
    Range { last: i64, step: u8, limit: i64 },
    Counted { step: u8 },
    Unknown,
}

/// Writes the key specifications. Keys with which the command does something else have one of their own.
fn specs(row: &Command, version: Version, out: &mut Vec<u8>) {
    const ONE: Find = Find::Range { last: 0, step: 1, limit: 0 };
    const REST: Find = Find::Range { last: -1, step: 1, limit: 0 };
    const UNKNOWN: (Begin, Find) = (Begin::Unknown, Find::Unknown);
    let differs = facts::has_other_access(row);
    let specs = match (row.name, keys_of(row)) {
        // The keys depend on the content of the first one, and the words before them may be anywhere.
        ("sort", _) => vec![(Begin::Index(1), ONE), UNKNOWN, UNKNOWN],
        ("sort_ro", _) => vec![(Begin::Index(1), ONE), UNKNOWN],
        ("georadius", _) => stores(6, ONE),
        ("georadiusbymember", _) => stores(5, ONE),
        ("migrate", _) => vec![(Begin::Index(3), ONE), (Begin::Keyword("KEYS", -2), REST)],
        (_, Keys::None) => vec![],
        (_, Keys::At(at)) => vec![(Begin::Index(at), ONE)],
        (_, Keys::Range { first, .. }) if differs => vec![(Begin::Index(first), ONE), (Begin::Index(first + 1), REST)],
        (_, Keys::Pair { first }) if differs => vec![(Begin::Index(first), ONE), (Begin::Index(first + 1), ONE)],
        (_, Keys::Range { first, but_last, step }) => {
            vec![(Begin::Index(first), Find::Range { last: -1 - i64::from(but_last), step, limit: 0 })]
        }
        (_, Keys::Pair { first }) => vec![(Begin::Index(first), Find::Range { last: 1, step: 1, limit: 0 })],
        (_, Keys::Counted { count }) => vec![(Begin::Index(count), Find::Counted { step: 1 })],
        (_, Keys::CountedGroups { count, step }) => vec![(Begin::Index(count), Find::Counted { step })],
        (_, Keys::DestinationCounted { count }) => {
            vec![(Begin::Index(1), ONE), (Begin::Index(count), Find::Counted { step: 1 })]
        }
        (name, Keys::Streams) => {
            // XREADGROUP has the words GROUP, group and consumer before.
            let from = if name.starts_with("xreadgroup") { 4 } else { 1 };
            vec![(Begin::Keyword("STREAMS", from), Find::Range { last: -1, step: 1, limit: 2 })]
        }
        (_, Keys::FirstAndStore { options }) => stores(options.into(), ONE),
    };
    encode::set_head(specs.len(), version, out);
    for (number, (begin, find)) in specs.into_iter().enumerate() {
        encode::map_head(3, version, out);
        encode::bulk(b"flags", out);
        set(&facts::access_of_spec(row, number).collect::<Vec<_>>(), version, out);
        encode::bulk(b"begin_search", out);
        let (kind, fields): (&str, Vec<(&str, i64)>) = match begin {
            Begin::Index(at) => ("index", vec![("index", at.into())]),
            Begin::Keyword(_, from) => ("keyword", vec![("startfrom", from)]),
            Begin::Unknown => ("unknown", vec![]),
        };
        typed(
            kind,
            if let Begin::Keyword(word, _) = begin { Some(("keyword", word)) } else { None },
            &fields,
            version,
            out,
        );
        encode::bulk(b"find_keys", out);
        let (kind, fields) = match find {
            Find::Range { last, step, limit } => {
                ("range", vec![("lastkey", last), ("keystep", step.into()), ("limit", limit)])
            }
            Find::Counted { step } => ("keynum", vec![("keynumidx", 0), ("firstkey", 1), ("keystep", step.into())]),
            Find::Unknown => ("unknown", vec![]),
        };
        typed(kind, None, &fields, version, out);
    }
}

/// The first argument, and a key after each of the options that store.
fn stores(from: i64, one: Find) -> Vec<(Begin, Find)> {
    vec![(Begin::Index(1), one), (Begin::Keyword("STORE", from), one), (Begin::Keyword("STOREDIST", from), one)]
}

/// Writes a type with its spec.
fn typed(kind: &str, word: Option<(&str, &str)>, fields: &[(&str, i64)], version: Version, out: &mut Vec<u8>) {
    encode::map_head(2, version, out);
    encode::bulk(b"type", out);
    encode::bulk(kind.as_bytes(), out);
    encode::bulk(b"spec", out);
    encode::map_head(fields.len() + usize::from(word.is_some()), version, out);
    if let Some((key, value)) = word {
        encode::bulk(key.as_bytes(), out);
        encode::bulk(value.as_bytes(), out);
    }
    for (key, value) in fields {
        encode::bulk(key.as_bytes(), out);
        encode::integer(*value, out);
    }
}

/// Returns the access of a request to one of its keys. Options can change the access of the command.
pub fn access(request: &Request<'_>, number: usize) -> Vec<&'static str> {
    let says = |word: &str| request.arguments().skip(2).any(|argument| argument.eq_ignore_ascii_case(word.as_bytes()));
    match request.command.name {
        "set" if !says("get") => vec!["OW", "update"],
        "bitfield" if !says("set") && !says("incrby") => vec!["RO", "access"],
        // These flags say that there is more than the table of commands can express.
        _ => facts::access(request.command, number)
            .filter(|flag| !matches!(*flag, "variable_flags" | "incomplete"))
            .collect(),
    }
}

/// COMMAND DOCS: only what is particular to Dynomite; Redis' manual has the rest.
fn docs<'a>(names: impl Iterator<Item = &'a [u8]>, count: usize, version: Version, out: &mut Vec<u8>) {
    let entries: Vec<CommandGroup> = if count == 0 { tops().collect() } else { names.filter_map(named).collect() };
    encode::map_head(entries.len(), version, out);
    for entry in entries {
        match entry {
            CommandGroup::Row(row) => doc(row, version, out),
            CommandGroup::Container(name) => {
                encode::bulk(name.as_bytes(), out);
                encode::map_head(3, version, out);
                let first = subcommands(name).next();
                texts(&[("summary", "A container for subcommands"), ("group", first.map_or("generic", group))], out);
                encode::bulk(b"subcommands", out);
                encode::map_head(subcommands(name).count(), version, out);
                subcommands(name).for_each(|row| doc(row, version, out));
            }
        }
    }
}

fn doc(row: &Command, version: Version, out: &mut Vec<u8>) {
    encode::bulk(shown(row).as_bytes(), out);
    encode::map_head(2, version, out);
    texts(&[("summary", &summary(row)), ("group", group(row))], out);
}

fn texts(fields: &[(&str, &str)], out: &mut Vec<u8>) {
    for (key, value) in fields {
        encode::bulk(key.as_bytes(), out);
        encode::bulk(value.as_bytes(), out);
    }
}

fn summary(row: &Command) -> String {
    let does = if row.kind == Kind::Write { "Writes" } else { "Reads" };
    let by = match row.routing {
        Routing::Normal if row.keys == Keys::None => "by the node's own datastore",
        Routing::Normal => match (row.keys, row.across) {
            (Keys::At(_), _) => "by the owners of its key",
            (_, Across::OneOwner) => "by the owners of its keys, which must be the same for all",
            _ => "by the owners of its keys, each of which may have its own",
        },
        Routing::OwnRack => "by the key's owner in the node's own rack",
        Routing::Local => "by the node's own datastore",
        Routing::Operator => "by the node's own datastore, for its operator",
        Routing::AllNodes => "by every node",
        Routing::EveryOwner => "by every owner",
        Routing::EveryNode => "by every node",
        Routing::Node => return "Answered by the node itself".into(),
        Routing::Stateful(_) => return "Depends on what the client has begun on its connection".into(),
        Routing::Refused(why) => return why.into(),
    };
    format!("{does}, {by}")
}

/// First command and name of each section of the table.
const GROUPS: [(&str, &str); 17] = [
    ("append", "string"),
    ("bitcount", "bitmap"),
    ("hdel", "hash"),
    ("blmove", "list"),
    ("sadd", "set"),
    ("bzmpop", "sorted-set"),
    ("xack", "stream"),
    ("geoadd", "geo"),
    ("pfadd", "hyperloglog"),
    ("copy", "generic"),
    ("eval", "scripting"),
    ("publish", "pubsub"),
    ("multi", "transactions"),
    ("auth", "connection"),
    ("command", "server"),
    ("sentinel ckquorum", "sentinel"),
    ("json.arrappend", "module"),
];

fn group(row: &Command) -> &'static str {
    if row.name.starts_with("cluster") || row.name == "asking" || row.name.starts_with("read") {
        return "cluster";
    }
    let begins = |name: &str| find(name.as_bytes()).is_some_and(|first| first.verb.0 <= row.verb.0);
    GROUPS.iter().rev().find(|(first, _)| begins(first)).map_or("generic", |(_, group)| group)
}

/// COMMAND LIST, with an optional filter.
fn list<'a>(mut options: impl Iterator<Item = &'a [u8]>, out: &mut Vec<u8>) {
    let mut names: Vec<String> = CONTAINERS.iter().map(ToString::to_string).collect();
    let is_option = |row: &&Command| row.name.ends_with(" store") || row.name.ends_with(" block");
    let rows = || rows().filter(|row| !is_option(row) && !CONTAINERS.contains(&row.name));
    names.extend(rows().map(shown));
    let filter = (options.next(), options.next(), options.next(), options.next());
    match filter {
        (None, ..) => {}
        (Some(word), Some(by), Some(what), None) if word.eq_ignore_ascii_case(b"filterby") => {
            match by.to_ascii_lowercase().as_slice() {
                b"pattern" => {
                    let pattern = what.to_ascii_lowercase();
                    names.retain(|name| glob::matches(&pattern, name.as_bytes()));
                }
                b"aclcat" => {
                    let what = what.to_ascii_lowercase();
                    let belongs =
                        |row: &&Command| categories(row).iter().any(|category| category.as_bytes()[1..] == what);
                    names = rows().filter(belongs).map(shown).collect();
                }
                b"module" => names.clear(),
                _ => return encode::error("ERR syntax error", out),
            }
        }
        _ => return encode::error("ERR syntax error", out),
    }
    encode::array_head(names.len(), out);
    names.iter().for_each(|name| encode::bulk(name.as_bytes(), out));
}

/// COMMAND GETKEYS: returns the keys of the request in the remaining arguments.
fn keys(arguments: RequestArguments<'_>, say: impl Fn(&Request<'_>, usize, &[u8], &mut Vec<u8>), out: &mut Vec<u8>) {
    let mut frame = Vec::new();
    encode::array_head(arguments.clone().count(), &mut frame);
    arguments.for_each(|argument| encode::bulk(argument, &mut frame));
    let (mut decoder, limits) = (super::decode::Decoder::default(), Limits::default());
    let request = match decoder.decode(&frame, &limits) {
        Decoded::Request { request, .. } => request,
        Decoded::Refused { error, .. } if error.starts_with(b"-ERR wrong number") => {
            return encode::error("ERR Invalid number of arguments specified for command", out);
        }
        Decoded::Refused { error, .. } if !error.starts_with(b"-ERR unknown") => {
            return out.extend_from_slice(&error);
        }
        _ => return encode::error("ERR Invalid command specified", out),
    };
    let keys: Vec<&[u8]> = request.keys().collect();
    let no_keys = match request.command.keys {
        Keys::None => Some("ERR The command has no key arguments"),
        // A number of keys of 0 is valid.
        Keys::Counted { count } if request.argument(count.into()) == Some(b"0") => None,
        _ if keys.is_empty() => Some("ERR Invalid arguments specified for command"),
        _ => None,
    };
    if let Some(error) = no_keys {
        return encode::error(error, out);
    }
    encode::array_head(keys.len(), out);
    keys.iter().enumerate().for_each(|(number, key)| say(&request, number, key, out));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, wanted: &str) {
        assert_eq!(summary(find(name.as_bytes()).expect(name)), wanted, "{name}");
    }

    #[test]
    fn summaries_say_whose_a_command_is() {
        check("get", "Reads, by the owners of its key");
        check("hset", "Writes, by the owners of its key");
        check("mget", "Reads, by the owners of its keys, each of which may have its own");
        check("rename", "Writes, by the owners of its keys, which must be the same for all");
        check("dbsize", "Reads, by every owner");
        check("ping", "Answered by the node itself");
    }
}
