//! The rules of a user: commands, keys and channels.
//! Owns: what a rule means, and whether a request is permitted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use dynomite_common::permit::Permit;

use super::newer;
use crate::commands::{Command, Flags, Needs, Routing, Stateful, Topic};
use crate::request::Request;
use crate::resp::commands::{COMMANDS, CONTAINERS};
use crate::resp::{glob, introspection, learned};
use crate::{Kind, Protocol, kernel_commands};

/// Why a request is denied.
#[derive(Clone, Copy, Debug)]
pub enum Denied<'a> {
    Command(&'static Command),
    /// The key, and its position among the keys.
    Key(&'a [u8], usize),
    Channel(&'a [u8], usize),
    /// SORT with this option reads keys that are not in the request.
    Sort(&'static str),
    /// The datastore would run the script with all rights.
    Script,
}

impl Denied<'_> {
    /// Returns how many conditions were met.
    pub fn progress(&self) -> (u8, usize) {
        match self {
            Denied::Command(_) => (0, 0),
            Denied::Key(_, at) => (1, *at),
            Denied::Channel(_, at) => (2, *at),
            Denied::Sort(_) | Denied::Script => (3, 0),
        }
    }
}

/// A set of rules that permits a request by itself.
#[derive(Clone, Debug)]
pub struct Selector {
    commands: CommandSet,
    /// The rules about commands since the last one about all: `+get`, `-@write`.
    named: Vec<String>,
    /// That last one permitted all.
    starts_with_all: bool,
    /// In the order of the file, which ACL LIST shows.
    keys: Vec<KeyPattern>,
    /// The position of each pattern in `keys`.
    key_positions: BTreeMap<String, usize>,
    /// `keys` has `*` for reads and writes.
    has_all_keys: bool,
    /// In the order of the file. `*` is never one of several.
    channels: Vec<String>,
    channel_set: BTreeSet<String>,
    /// A bit for each database that Valkey's rules permit.
    databases: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    reads: bool,
    writes: bool,
    pattern: String,
}

impl KeyPattern {
    fn prefix(&self) -> Option<&str> {
        self.pattern.strip_suffix('*').filter(|prefix| !prefix.contains(['*', '?', '[', '\\']))
    }
}

/// A bit for each row of the command table.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CommandSet([u64; COMMANDS.len().div_ceil(64)]);

impl CommandSet {
    fn all(is_in: bool) -> CommandSet {
        let mut set = CommandSet([0; _]);
        COMMANDS.iter().for_each(|command| set.set(command, is_in));
        set
    }

    fn set(&mut self, command: &Command, is_in: bool) {
        let (word, bit) = (usize::from(command.verb.0 / 64), 1 << (command.verb.0 % 64));
        match is_in {
            true => self.0[word] |= bit,
            false => self.0[word] &= !bit,
        }
    }

    fn has(&self, command: &Command) -> bool {
        self.0[usize::from(command.verb.0 / 64)] & 1 << (command.verb.0 % 64) != 0
    }
}

/// The categories of each row.
static CATEGORIES: LazyLock<Vec<Vec<&'static str>>> =
    LazyLock::new(|| COMMANDS.iter().map(introspection::categories).collect());

/// Every category, in the order in which Redis lists them.
pub(crate) const CATEGORY_NAMES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// Returns the commands of a category, given without `@`.
pub(crate) fn commands_of(category: &str) -> impl Iterator<Item = &'static Command> {
    let is_in = move |command: &&Command| {
        CATEGORIES[usize::from(command.verb.0)].iter().any(|own| own.strip_prefix('@') == Some(category))
    };
    COMMANDS.iter().filter(is_in)
}

impl Default for Selector {
    /// Permits nothing.
    fn default() -> Selector {
        Selector {
            commands: CommandSet::all(false),
            named: Vec::new(),
            starts_with_all: false,
            keys: Vec::new(),
            key_positions: BTreeMap::new(),
            has_all_keys: false,
            channels: Vec::new(),
            channel_set: BTreeSet::new(),
            databases: u16::MAX,
        }
    }
}

impl Selector {
    pub fn everything() -> Selector {
        let mut selector = Selector::default();
        selector.permit_all(true);
        selector.add_key(true, true, "*");
        selector.add_channel("*");
        selector
    }

    pub fn apply(&mut self, rule: &str) -> Result<(), String> {
        match rule.to_ascii_lowercase().as_str() {
            "allkeys" | "~*" => {
                self.reset_keys();
                self.add_key(true, true, "*");
            }
            "resetkeys" => self.reset_keys(),
            "allchannels" | "&*" => {
                self.reset_channels();
                self.add_channel("*");
            }
            "resetchannels" => self.reset_channels(),
            "alldbs" => self.databases = u16::MAX,
            "resetdbs" => self.databases = 0,
            list if list.starts_with("db=") => {
                let numbers: Result<Vec<u32>, _> = list["db=".len()..].split(',').map(str::parse).collect();
                let numbers = numbers.map_err(|_| "db= takes numbers, separated by commas")?;
                self.databases =
                    numbers.into_iter().filter_map(|number| 1_u16.checked_shl(number)).fold(0, |all, bit| all | bit);
            }
            "allcommands" | "+@all" => self.permit_all(true),
            "nocommands" | "-@all" => self.permit_all(false),
            lower => match rule.split_at_checked(1) {
                Some(("~", pattern)) => {
                    self.check_room(self.has_all_keys, "~*")?;
                    self.add_key(true, true, pattern);
                }
                Some(("%", rest)) => {
                    let (access, pattern) = rest
                        .split_once('~')
                        .ok_or_else(|| format!("'{rule}' is not %R~, %W~ or %RW~ and a pattern"))?;
                    let access = access.to_ascii_uppercase();
                    if access.is_empty() || access.chars().any(|char| !matches!(char, 'R' | 'W')) {
                        return Err(format!("'{rule}' is not %R~, %W~ or %RW~ and a pattern"));
                    }
                    self.check_room(self.has_all_keys, "~*")?;
                    self.add_key(access.contains('R'), access.contains('W'), pattern);
                }
                Some(("&", pattern)) => {
                    self.check_room(self.has_all_channels(), "&*")?;
                    self.add_channel(pattern);
                }
                Some(("+", _)) => self.permit(&lower[1..], true)?,
                Some(("-", _)) => self.permit(&lower[1..], false)?,
                // It may be a password whose > was forgotten.
                _ => return Err("a word is no rule; a password begins with >".to_owned()),
            },
        }
        Ok(())
    }

    fn check_room(&self, has_all: bool, all: &str) -> Result<(), String> {
        match has_all {
            true => Err(format!("a pattern has no effect after {all}")),
            false => Ok(()),
        }
    }

    fn add_key(&mut self, reads: bool, writes: bool, pattern: &str) {
        let at = *self.key_positions.entry(pattern.to_owned()).or_insert(self.keys.len());
        if at == self.keys.len() {
            self.keys.push(KeyPattern { reads, writes, pattern: pattern.to_owned() });
        }
        let known = &mut self.keys[at];
        (known.reads, known.writes) = (known.reads || reads, known.writes || writes);
        self.has_all_keys |= known.reads && known.writes && pattern == "*";
    }

    fn reset_keys(&mut self) {
        self.keys.clear();
        self.key_positions.clear();
        self.has_all_keys = false;
    }

    fn add_channel(&mut self, pattern: &str) {
        if self.channel_set.insert(pattern.to_owned()) {
            self.channels.push(pattern.to_owned());
        }
    }

    fn reset_channels(&mut self) {
        self.channels.clear();
        self.channel_set.clear();
    }

    fn permit_all(&mut self, is_permitted: bool) {
        self.commands = CommandSet::all(is_permitted);
        self.starts_with_all = is_permitted;
        self.named.clear();
    }

    /// Permits or forbids a command, the subcommands of one, or a category (`@read`).
    fn permit(&mut self, name: &str, is_permitted: bool) -> Result<(), String> {
        let sign = if is_permitted { '+' } else { '-' };
        let rows: Vec<&Command> = match name.strip_prefix('@') {
            Some(category) => commands_of(category).collect(),
            None => COMMANDS.iter().filter(|command| is_named(command, name)).collect(),
        };
        if rows.is_empty() && !newer::is_known(name) {
            let is_argument = name.split_once('|').is_some_and(|(command, _)| {
                COMMANDS.iter().any(|row| row.name == command) && !CONTAINERS.contains(&command)
            });
            return Err(match is_argument {
                true => format!("'{sign}{name}': a command is permitted with all arguments or not at all"),
                false => format!("'{sign}{name}': there is no such command or category"),
            });
        }
        rows.into_iter().for_each(|command| self.commands.set(command, is_permitted));
        // Earlier rules about the same have no effect any more.
        let is_overruled =
            |rule: &str| rule[1..].strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'));
        self.named.retain(|rule| !is_overruled(rule));
        self.named.push(format!("{sign}{name}"));
        Ok(())
    }

    fn has_all_channels(&self) -> bool {
        self.channels.first().is_some_and(|channel| channel == "*")
    }

    pub(crate) fn databases(&self) -> u16 {
        self.databases
    }

    pub(crate) fn permits_everything(&self) -> bool {
        let may_forbid_learned = self.named.iter().any(|rule| rule.strip_prefix('-').is_some_and(newer::is_known));
        self.has_all_keys && self.has_all_channels() && self.commands == CommandSet::all(true) && !may_forbid_learned
    }

    /// The rules were read before the datastore was asked, so a learned command is looked up in their texts.
    fn permits(&self, command: &Command) -> bool {
        let Some(row) = learned::of(command.verb) else { return self.commands.has(command) };
        let names = || row.categories.split(' ').chain([command.name]);
        let last = self.named.iter().rfind(|rule| names().any(|name| name == &rule[1..]));
        last.map_or(self.starts_with_all, |rule| rule.starts_with('+'))
    }

    pub(crate) fn permits_on_all_keys(&self, command: &Command) -> bool {
        self.permits(command) && self.has_all_keys
    }

    /// Returns the part of these rules that the kernel can check: patterns of the form `prefix*`.
    pub(crate) fn permit_for_kernel(&self) -> Option<Permit> {
        let readable = || self.keys.iter().filter(|key| key.reads).filter_map(|key| Some((key.prefix()?, key.writes)));
        let writes = readable().all(|(_, writes)| writes);
        let is_permitted = |command: &Command| self.permits(command) && (writes || command.kind == Kind::Read);
        let commands = kernel_commands(Protocol::Resp).filter(|(_, command)| is_permitted(command));
        Permit::new(commands.map(|(number, _)| number), readable().map(|(prefix, _)| prefix.as_bytes()))
    }

    pub(crate) fn may_read(&self, key: &[u8]) -> bool {
        self.keys.iter().any(|known| known.reads && glob::matches(known.pattern.as_bytes(), key))
    }

    pub fn check<'a>(&self, request: &Request<'a>) -> Result<(), Denied<'a>> {
        if !self.permits(request.command) && !request.command.has(Flags::ALWAYS_PERMITTED) {
            return Err(Denied::Command(request.command));
        }
        if !self.has_all_keys {
            // Only then it matters what the command does to a key.
            let has_access = self.keys.iter().any(|key| !(key.reads && key.writes));
            for (at, key) in request.keys().enumerate() {
                let access = if has_access { introspection::access(request, at) } else { Vec::new() };
                let (reads, writes) = (access.contains(&"access"), access.iter().any(|word| WRITES.contains(word)));
                let fits = |known: &KeyPattern| {
                    (known.reads || !reads) && (known.writes || !writes) && glob::matches(known.pattern.as_bytes(), key)
                };
                if !self.keys.iter().any(fits) {
                    return Err(Denied::Key(key, at));
                }
            }
        }
        if !self.has_all_channels() {
            let (channels, is_pattern) = channels_of(request);
            for (at, channel) in channels.enumerate() {
                let fits = |known: &String| match is_pattern {
                    // Whether a pattern is part of another one is not decided: they must be the same.
                    true => known.as_bytes() == channel,
                    false => glob::matches(known.as_bytes(), channel),
                };
                if !self.channels.iter().any(fits) {
                    return Err(Denied::Channel(channel, at));
                }
            }
        }
        Ok(())
    }

    pub fn describe(&self) -> String {
        let channels = if self.has_all_channels() { None } else { Some("resetchannels".to_owned()) };
        let parts = [self.keys(), channels.unwrap_or_default(), self.channels(), self.commands()];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
    }

    pub fn commands(&self) -> String {
        let base = if self.starts_with_all { "+@all" } else { "-@all" };
        [base].into_iter().chain(self.named.iter().map(String::as_str)).collect::<Vec<_>>().join(" ")
    }

    pub fn keys(&self) -> String {
        let access = |key: &KeyPattern| match (key.reads, key.writes) {
            (true, true) => "~",
            (true, false) => "%R~",
            _ => "%W~",
        };
        self.keys.iter().map(|key| format!("{}{}", access(key), key.pattern)).collect::<Vec<_>>().join(" ")
    }

    pub fn channels(&self) -> String {
        self.channels.iter().map(|channel| format!("&{channel}")).collect::<Vec<_>>().join(" ")
    }
}

/// The kinds of access to a key that change it.
const WRITES: [&str; 3] = ["insert", "delete", "update"];

/// Returns true if a rule for `name` (`get`, `config`, `config|get`) is for this command.
fn is_named(command: &Command, name: &str) -> bool {
    let full = command.full_name();
    full.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|') && !name.contains('|'))
}

/// Returns the channels that a request names, and whether they are patterns.
fn channels_of<'a>(request: &Request<'a>) -> (impl Iterator<Item = &'a [u8]>, bool) {
    let (count, is_pattern) = match request.command.routing {
        _ if request.command.has(Flags::PUBLISHES) => (1, false),
        Routing::Stateful(Stateful::Subscribe(topic)) => (usize::MAX, topic == Topic::Pattern),
        _ => (0, false),
    };
    (request.arguments().skip(1).take(count), is_pattern)
}

/// Returns the option of SORT by which other keys are read.
pub(crate) fn option_with_other_keys(request: &Request<'_>) -> Option<&'static str> {
    if request.command.needs != Needs::OneOwner {
        return None;
    }
    let mut arguments = request.arguments().skip(2);
    while let Some(option) = arguments.next() {
        let is = |word: &str| option.eq_ignore_ascii_case(word.as_bytes());
        if is("by") {
            // A pattern without a star only says that the order does not matter.
            if arguments.next().is_some_and(|pattern| pattern.contains(&b'*')) {
                return Some("BY");
            }
        } else if is("get") {
            return Some("GET");
        } else if is("limit") {
            arguments.nth(1);
        } else if is("store") {
            arguments.next();
        }
    }
    None
}
