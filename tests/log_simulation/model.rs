//! The reference model: which final value and deadline `docs/consistency.md` allows for a key, given the requests on it.
//!
//! The model shares no code with the log, and knows only what clients know: requests, replies, their times, the nodes' clocks and
//! the schedule of faults. A key has few requests, so a search over their orders is exact and cheap.
//!
//! | module | job |
//! |---|---|
//! | `value` | a key's value, and the changes that a write makes |
//! | `commands` | the replies and the changes of each command |
//! | `single` | keys that must behave as in one Redis |
//! | `merged` | keys with concurrent writes, which follow the conflict rules |

mod commands;
mod merged;
mod single;
#[cfg(test)]
mod tests;
mod value;

use std::fmt;

pub use commands::{is_read, is_simple};
pub use value::{Type, Value};

/// A shorter time to live has passed when the final values are read, and a longer one has not.
const SHORT: u64 = 10_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    #[default]
    One,
    Quorum,
    EachQuorum,
}

/// A command without its key, or the strings and numbers of its reply.
pub type Words = Vec<String>;

/// One command, or the commands of one transaction or script. All times are milliseconds.
#[derive(Clone, Debug, Default)]
pub struct Request {
    pub connection: u64,
    pub node: usize,
    pub datacenter: u32,
    pub level: Level,
    pub commands: Vec<Words>,
    pub began: u64,
    /// The slowest clock of the datacenter at that time.
    pub earliest: u64,
    /// `None`: the request has failed or has no reply. It may take effect at any later time, or never.
    pub reply: Option<Reply>,
    /// Every replica that has confirmed the request may have lost it.
    pub is_excused: bool,
    /// Every replica that has confirmed the request may have lost its log, which alone has the stamp.
    pub may_lose_stamp: bool,
    /// The cluster has had no fault from this time until the reply.
    pub calm_since: Option<u64>,
    /// The replica of the client's rack had a fault, so another one may have answered.
    pub may_fail_over: bool,
}

#[derive(Clone, Debug)]
pub struct Reply {
    pub at: u64,
    /// The fastest clock of the cluster at that time. No stamp is ahead of it.
    pub latest: u64,
    /// One for each command.
    pub words: Vec<Words>,
}

/// The rules that a key's requests must follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rules {
    /// One datacenter writes the key, and only at quorum levels. Other datacenters may read it, if it is written at `EachQuorum`.
    OneHolder,
    /// One connection uses the key, at any level, until a request fails.
    OwnWrites,
    Conflicts,
}

/// The final state of a key at one replica. The deadline is a time of the wall clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    pub value: Option<Value>,
    pub deadline: Option<u64>,
}

/// Returns true if the requests can have got their replies, and can have left this outcome.
pub fn allows(history: &[Request], rules: Rules, outcome: &Outcome) -> bool {
    // A lost write has made the later replies meaningless.
    if rules == Rules::Conflicts || history.iter().any(|request| request.is_excused) {
        merged::allows(history, outcome)
    } else {
        single::allows(history, rules, outcome)
    }
}

pub fn has_short_deadline(history: &[Request]) -> bool {
    history.iter().flat_map(Request::times_to_live).any(|millis| millis < SHORT)
}

impl Request {
    /// Returns a deletion that may happen at any time from `began` on, or never.
    pub fn possible_deletion(began: u64) -> Request {
        Request { connection: u64::MAX, commands: vec![vec!["DEL".to_owned()]], began, ..Request::default() }
    }

    /// Returns the deadline of a decision that may have been rolled back, as a request of its own. An update at `dc_one` that
    /// has found this deadline keeps it.
    pub fn deadline_found_by(&self, update: &Request) -> Option<Request> {
        let is_open = self.level >= Level::Quorum && self.calm_since.is_none_or(|since| since > self.began);
        let may_find = update.level == Level::One
            && !update.is_read()
            && update.datacenter == self.datacenter
            && update.ended() >= self.began
            && update.began <= self.ended();
        if is_open && may_find { self.possible_deadline() } else { None }
    }

    /// Returns the deadline that this request sets, as a request that may take effect at any later time, or never.
    pub fn possible_deadline(&self) -> Option<Request> {
        let millis = self.times_to_live().last()?;
        Some(Request { commands: vec![vec!["PEXPIRE".to_owned(), millis.to_string()]], reply: None, ..self.clone() })
    }

    pub fn ended(&self) -> u64 {
        self.reply.as_ref().map_or(u64::MAX, |reply| reply.at)
    }

    fn latest(&self) -> u64 {
        self.reply.as_ref().map_or(u64::MAX, |reply| reply.latest)
    }

    /// Returns true if this request may have a later stamp than the other one.
    pub fn may_follow(&self, other: &Request) -> bool {
        self.latest() >= other.earliest
    }

    /// Returns true if the request must have taken effect.
    fn is_certain(&self) -> bool {
        self.reply.is_some() && !self.is_excused
    }

    pub fn is_read(&self) -> bool {
        self.commands.iter().all(|words| is_read(words))
    }

    /// Returns the times to live that the commands name.
    fn times_to_live(&self) -> impl Iterator<Item = u64> {
        self.commands.iter().filter_map(|words| commands::time_to_live(words))
    }

    /// Returns true if the request has set a deadline that may pass by this time.
    pub fn may_expire_by(&self, at: u64) -> bool {
        self.times_to_live().any(|millis| self.began + millis <= at)
    }

    /// Returns true if the request may have moved a short deadline into the future, or removed it.
    pub fn may_extend(&self) -> bool {
        self.commands.iter().any(|words| matches!(words[0].as_str(), "PERSIST" | "PEXPIRE"))
    }

    /// Returns true if the request has ended by giving an existing key a long time to live.
    pub fn has_extended(&self) -> bool {
        let has_found_key =
            self.reply.as_ref().and_then(|reply| reply.words.last()).is_some_and(|words| words == &["1"]);
        let is_long = |words: &Words| words[0] == "PEXPIRE" && commands::time_to_live(words) >= Some(SHORT);
        has_found_key && self.commands.last().is_some_and(is_long)
    }
}

impl fmt::Display for Request {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let join = |all: &[Words]| all.iter().map(|words| words.join(" ")).collect::<Vec<_>>().join("; ");
        let Request { began, node, connection, level, .. } = self;
        write!(out, "{began} ms, node {node}, connection {connection}, {level:?}: {}", join(&self.commands))?;
        match &self.reply {
            Some(reply) => write!(out, " -> {} at {} ms", join(&reply.words), reply.at)?,
            None => write!(out, " -> ?")?,
        }
        write!(out, "{}", if self.is_excused { " (may be lost)" } else { "" })
    }
}

/// A deadline: the request that has set it, and its time to live.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Deadline {
    source: usize,
    millis: u64,
}

impl Deadline {
    fn is_short(self) -> bool {
        self.millis < SHORT
    }

    fn earliest(self, history: &[Request]) -> u64 {
        history[self.source].earliest + self.millis
    }

    fn latest(self, history: &[Request]) -> u64 {
        history[self.source].latest().saturating_add(self.millis)
    }

    fn is_outcome(self, outcome: &Outcome, history: &[Request]) -> bool {
        // The long times to live of one key differ by more than a seed lasts.
        let latest = self.latest(history).min(self.earliest(history) + 10 * SHORT);
        outcome.deadline.is_some_and(|found| (self.earliest(history)..=latest).contains(&found))
    }
}

/// A key in the model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Key {
    value: Option<Value>,
    deadline: Option<Deadline>,
}

impl Key {
    fn ends_as(&self, outcome: &Outcome, history: &[Request]) -> bool {
        match (self.deadline, outcome.deadline) {
            (Some(deadline), _) if deadline.is_short() => outcome.value.is_none(),
            (Some(deadline), _) => self.value == outcome.value && deadline.is_outcome(outcome, history),
            (None, None) => self.value == outcome.value,
            _ => false,
        }
    }
}
