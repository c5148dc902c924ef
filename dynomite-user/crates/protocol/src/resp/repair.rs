//! The wire format of read repair: requests are sent as scripts that record when a key was written or removed, and
//! replies carry that time.
//! Owns: the format of these requests and replies. Knows nothing of: replicas. The coordinator decides which of them is
//! asked or repaired.
//!
//! Beside its data each datastore keeps two sorted sets, `._add-set` and `._rem-set`: the name of a key with the time
//! of its last write or removal. `._add-set_<key>` and `._rem-set_<key>` hold the same for the fields or members of one
//! key. C nodes maintain the same sets with their own scripts, so nodes of both kinds can repair each other's writes. A
//! third set, `._run-set`, is used by our nodes only: keys that were changed lately by a command that depends on the
//! old value.
//!
//! - A read returns `[status, time, value]`. `E`: the key exists; `R`: it was removed; `G`: it expired or was evicted;
//!   `X`: nothing is recorded, and the time is 0.
//! - A write that is older than what the replica has is skipped and returns `[O, time of the newer write]`. With
//!   several keys or fields only the older ones are skipped; the reply then lists the times of all newer writes, the
//!   latest first.

mod rules;
mod scripts;

use smallvec::SmallVec;

use super::arguments::Arguments;
use super::encode;
use super::head::{ValueHead, number};
use crate::Protocol;
use crate::commands::{Flags, Replay};
use crate::request::Request;
use rules::{Fields, Roles, Rule, ScriptRun};
pub(super) use scripts::lean;
pub use scripts::{REMEMBERED_MILLIS, Script, Sha, sha};

const ADDED: &[u8] = b"._add-set";
const REMOVED: &[u8] = b"._rem-set";

/// Returns true for the sorted sets in which read repair keeps times. Each datastore has its own, so they have no replicas.
pub fn holds_times(key: &[u8]) -> bool {
    [ADDED, REMOVED, b"._run-set"].iter().any(|prefix| key.starts_with(prefix))
}
const RUN: &[u8] = b"._run-set";

/// How a request is sent as a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rewrite {
    rule: Rule,
    /// The reply is an integer. Integers that Lua cannot hold are returned as strings.
    pub is_integer: bool,
    /// Every replica that executes it replies OK.
    pub says_ok: bool,
}

/// The arguments of a call. Few calls have more.
type CallArguments<'a> = SmallVec<&'a [u8], 16>;

impl Rewrite {
    /// `None`: the request is sent unchanged, and no time is recorded.
    #[inline]
    pub fn of(request: &Request<'_>) -> Option<Rewrite> {
        if request.protocol != Protocol::Resp {
            return None;
        }
        let rule = rules::rule_of(request)?;
        // Commands on these sets themselves are not recorded in them.
        let ours = |key: &[u8]| [ADDED, REMOVED, RUN].iter().any(|set| key.starts_with(set));
        if request.key.is_none() || request.keys().any(ours) {
            return None;
        }
        let is_integer = request.command.has(Flags::INTEGER);
        let says_ok = match request.command.replay() {
            Some(Replay::Set) => !request.arguments().skip(3).any(|option| option.eq_ignore_ascii_case(b"get")),
            _ => request.command.has(Flags::SAYS_OK),
        };
        Some(Rewrite { rule, is_integer, says_ok })
    }

    /// The same for a command that is replayed. The replica that has executed it before the others must not do so again, and only gets
    /// the time.
    pub fn of_replayed(request: &Request<'_>) -> Option<Rewrite> {
        let rewrite = Rewrite::of(request)?;
        let rule = if matches!(rewrite.rule, Rule::Run(_)) { Rule::Follow } else { rewrite.rule };
        Some(Rewrite { rule, ..rewrite })
    }

    pub fn is_read(&self) -> bool {
        matches!(self.rule, Rule::Get | Rule::GetField)
    }

    /// Returns true for a removal. Its record can be deleted when every replica has it.
    pub fn is_removal(&self) -> bool {
        matches!(self.rule, Rule::Remove | Rule::RemoveFields)
    }

    /// Returns true if replicas with something newer skip the request. The replies of other requests may look the same.
    pub fn may_be_late(&self) -> bool {
        matches!(self.rule, Rule::Set | Rule::SetMany | Rule::Remove | Rule::Put | Rule::RemoveFields)
    }

    /// Returns the times of newer writes, the latest first, if the replica skipped this one.
    pub fn late_behind<'a>(&self, reply: &'a [u8]) -> Option<impl Iterator<Item = u64> + use<'a>> {
        if self.may_be_late() { late_behind(reply) } else { None }
    }

    /// Returns the latest of these times.
    pub fn too_late(&self, reply: &[u8]) -> Option<u64> {
        self.late_behind(reply)?.next()
    }

    /// Returns true if the reply depends on what the replica had before. Such replies may differ although every replica
    /// has executed the request: a repair may have brought the new value to one of them first.
    pub fn counts(&self) -> bool {
        matches!(self.rule, Rule::Put | Rule::Remove | Rule::RemoveFields)
    }

    /// Returns true if the request is sent unchanged, with the script directly behind it.
    pub fn follows(&self) -> bool {
        self.rule == Rule::Follow
    }

    /// Returns the script call for a request, with the time of the write. `buffer` is reused.
    pub fn call(&self, request: &Request<'_>, time: u64, buffer: Vec<u8>) -> Call {
        let time = Digits::of(time);
        let name = request.command.name.split(' ').next().unwrap_or_default().to_uppercase();
        let (name, rest) = (name.as_bytes(), request.arguments().skip(1));
        let keys: CallArguments<'_> = request.keys().collect();
        let args = request.args as usize;
        let call = |script, words: CallArguments<'_>| Call::new(script, &keys, &words, buffer);
        match self.rule {
            Rule::Get => call(Script::Get, words([name, b"0", time.text()], [])),
            Rule::GetField => call(Script::GetField, words([name, b"1", time.text()], rest.skip(1))),
            Rule::Set => call(Script::Set, words([name, condition(request), time.text()], rest.skip(1))),
            Rule::SetMany => {
                let count = Digits::of(keys.len() as u64);
                call(Script::SetMany, words([name, count.text(), time.text()], rest.skip(1).step_by(2)))
            }
            Rule::Remove => call(Script::Remove, words([name, b"0", time.text()], [])),
            Rule::Put => {
                let options = if name == b"ZADD" { rules::zadd_options(request) } else { 0 };
                let width = if name == b"SADD" { 1 } else { 2 };
                let count = Digits::of(((args - 2 - options) / width) as u64);
                let options = Digits::of(options as u64);
                let head = [name, options.text(), count.text(), time.text(), b"0"];
                call(Script::Put, words(head, rest.skip(1)))
            }
            Rule::RemoveFields => {
                let count = Digits::of((args - 2) as u64);
                call(Script::RemoveFields, words([name, count.text(), time.text()], rest.skip(1)))
            }
            Rule::Run(run) => {
                let roles = roles(run.roles, keys.len());
                let (probe, fields) = fields(run, request);
                let count = Digits::of(fields.len() as u64);
                let quiet: &[u8] = if run.quiet { b"1" } else { b"0" };
                let head = [name, &roles, time.text(), quiet, probe.as_bytes(), count.text()];
                call(Script::Run, words(head, fields.iter().copied().chain(rest)))
            }
            Rule::Follow => call(Script::Stamp, words([b"STAMP", b"0", time.text()], [])),
        }
    }
}

fn words<'a, const N: usize>(head: [&'a [u8]; N], rest: impl IntoIterator<Item = &'a [u8]>) -> CallArguments<'a> {
    head.into_iter().chain(rest).collect()
}

/// Returns the condition that `set.lua` checks before it runs the command.
fn condition(request: &Request<'_>) -> &'static [u8] {
    match request.command.name {
        "setnx" => b"nx",
        "set" => {
            let mut options = request.arguments().skip(3);
            let is = |option: &[u8], word: &str| option.eq_ignore_ascii_case(word.as_bytes());
            let found = options.find_map(|option| match option {
                option if is(option, "nx") => Some(&b"nx"[..]),
                option if is(option, "xx") => Some(&b"xx"[..]),
                _ => None,
            });
            found.unwrap_or(b"0")
        }
        _ => b"0",
    }
}

fn roles(roles: Roles, keys: usize) -> SmallVec<u8, 16> {
    let mut letters: SmallVec<u8, 16> = std::iter::repeat_n(b'-', keys).collect();
    match roles {
        Roles::Change => letters.fill(b'k'),
        Roles::Overwrite => letters.fill(b'o'),
        Roles::OverwriteFirst => letters.iter_mut().take(1).for_each(|letter| *letter = b'o'),
        Roles::OverwriteLast => letters.iter_mut().rev().take(1).for_each(|letter| *letter = b'o'),
        Roles::Rename => letters.iter_mut().zip(*b"ko").for_each(|(letter, role)| *letter = role),
    }
    letters
}

fn fields<'a>(run: ScriptRun, request: &Request<'a>) -> (&'static str, CallArguments<'a>) {
    let one = |argument: Option<&'a [u8]>| argument.into_iter().collect();
    match run.fields {
        Fields::None => ("", CallArguments::new()),
        Fields::At { probe, at } => (probe, one(request.argument(at))),
        Fields::Last { probe } => (probe, one(request.arguments().last())),
        // The arguments are groups of three; the remainder are options.
        Fields::Thirds => {
            let options = (request.args as usize - 2) % 3;
            ("ZSCORE", request.arguments().skip(2 + options + 2).step_by(3).collect())
        }
    }
}

/// A request that runs one of our scripts: `EVALSHA <digest> <keys> <key>… <set> <set> <argument>…`. The first set is
/// the one to which the script adds the key.
#[derive(Debug)]
pub struct Call {
    pub script: Script,
    frame: Vec<u8>,
    /// Offsets of the time, and of the first argument behind the digest.
    time_at: usize,
    keys_at: usize,
}

impl Call {
    fn new(script: Script, keys: &[&[u8]], words: &[&[u8]], mut out: Vec<u8>) -> Call {
        out.clear();
        let sets = match script {
            Script::Remove | Script::RemoveFields => [REMOVED, ADDED],
            _ => [ADDED, REMOVED],
        };
        encode::array_head(3 + keys.len() + 2 + words.len(), &mut out);
        encode::bulk(b"EVALSHA", &mut out);
        encode::bulk(script.sha(), &mut out);
        let keys_at = out.len();
        encode::bulk(Digits::of(keys.len() as u64 + 2).text(), &mut out);
        for word in keys.iter().chain(&sets) {
            encode::bulk(word, &mut out);
        }
        let mut time_at = 0;
        for (place, word) in words.iter().enumerate() {
            if place == time_place(script) {
                time_at = out.len();
            }
            encode::bulk(word, &mut out);
        }
        Call { script, frame: out, time_at, keys_at }
    }

    /// Returns the call by digest. A datastore that lacks the script replies NOSCRIPT.
    pub fn frame(&self) -> &[u8] {
        &self.frame
    }

    /// Appends the call with the script's text, which works on every datastore.
    pub fn write_text(&self, out: &mut Vec<u8>) {
        let arguments = match number(&self.frame, 1) {
            ValueHead::Number { value, .. } => usize::try_from(value).unwrap_or_default(),
            _ => 0,
        };
        out.reserve(self.script.text().len() + self.frame.len());
        encode::array_head(arguments, out);
        encode::bulk(b"EVAL", out);
        encode::bulk(self.script.text().as_bytes(), out);
        out.extend_from_slice(&self.frame[self.keys_at..]);
    }

    pub fn time(&self) -> u64 {
        self.words().nth(time_place(self.script)).and_then(parse).unwrap_or_default()
    }

    pub fn set_time(&mut self, time: u64) {
        let ValueHead::Number { value, next } = number(&self.frame, self.time_at + 1) else { return };
        let end = next + usize::try_from(value).unwrap_or_default() + 2;
        let mut argument = Vec::new();
        encode::bulk(Digits::of(time).text(), &mut argument);
        self.frame.splice(self.time_at..end, argument);
    }

    /// Returns the same read with two more elements in its reply: the key's remaining time to live in milliseconds, and
    /// the time at which it was last changed by a command that depends on the old value.
    pub fn with_more(&self) -> Call {
        let mut words: CallArguments<'_> = self.words().collect();
        words.push(b"more");
        Call::new(self.script, &self.keys(), &words, Vec::new())
    }

    /// Returns the write that gives another replica the answer `held`. `None`: there is nothing to write.
    pub fn write_of(&self, held: &TimedValue<'_>) -> Option<Call> {
        let time = Digits::of(held.time);
        let keys = self.keys();
        let command = self.words().next()?;
        let field = self.words().nth(3).filter(|_| self.script == Script::GetField);
        let ttl = Digits::of(held.ttl.unwrap_or_default());
        let name = |hash, set, sorted_set| match command {
            b"HGET" => hash,
            b"ZSCORE" => sorted_set,
            _ => set,
        };
        let (script, words) = match (held.status, field) {
            (KeyStatus::Unknown, _) => return None,
            (KeyStatus::Exists, None) => {
                let lives = [&b"PX"[..], ttl.text()].into_iter().filter(|_| held.ttl.is_some());
                (Script::Set, words([b"SET", b"0", time.text(), held.bulk()?], lives))
            }
            (KeyStatus::Removed | KeyStatus::Gone, None) => (Script::Remove, words([b"DEL", b"0", time.text()], [])),
            (KeyStatus::Exists, Some(field)) => {
                let head = [name(&b"HSET"[..], b"SADD", b"ZADD"), b"0", b"1", time.text(), ttl.text()];
                let element: CallArguments<'_> = match command {
                    b"HGET" => words([field, held.bulk()?], []),
                    b"ZSCORE" => words([held.bulk()?, field], []),
                    _ => words([field], []),
                };
                (Script::Put, words(head, element))
            }
            (KeyStatus::Removed | KeyStatus::Gone, Some(field)) => {
                let name = name(&b"HDEL"[..], b"SREM", b"ZREM");
                (Script::RemoveFields, words([name, b"1", time.text(), field], []))
            }
        };
        Some(Call::new(script, &keys, &words, Vec::new()))
    }

    /// Returns the call that deletes the record of this removal.
    pub fn cleanup(&self) -> Call {
        let mut words: CallArguments<'_> = SmallVec::from([&b"CLEAN"[..]]);
        words.extend(self.words().skip(1));
        Call::new(Script::Clean, &self.keys(), &words, Vec::new())
    }

    pub fn into_buffer(self) -> Vec<u8> {
        self.frame
    }

    fn keys(&self) -> CallArguments<'_> {
        let count = self.all_keys().saturating_sub(2);
        Arguments::of(&self.frame).skip(3).take(count).collect()
    }

    /// Returns the script's ARGV.
    fn words(&self) -> impl Iterator<Item = &[u8]> {
        Arguments::of(&self.frame).skip(3 + self.all_keys())
    }

    fn all_keys(&self) -> usize {
        Arguments::of(&self.frame).nth(2).and_then(parse).unwrap_or_default() as usize
    }
}

impl Clone for Call {
    fn clone(&self) -> Call {
        Call { frame: self.frame.clone(), ..*self }
    }
}

/// Returns the position of the time in a script's ARGV.
fn time_place(script: Script) -> usize {
    if script == Script::Put { 3 } else { 2 }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStatus {
    Exists,
    Removed,
    /// The key expired or was evicted. The time is that of its last write.
    Gone,
    /// The datastore has no time for the key.
    Unknown,
}

/// A replica's answer to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedValue<'a> {
    pub status: KeyStatus,
    pub time: u64,
    /// The reply to the client's own request.
    pub value: &'a [u8],
    /// Remaining milliseconds to live, if requested and if the key expires.
    pub ttl: Option<u64>,
    /// Time of the last change by a command that depends on the old value; 0 if that is long ago, or if it was not
    /// requested.
    pub changed: u64,
}

impl<'a> TimedValue<'a> {
    /// `None` for errors and for other replies.
    pub fn of(reply: &'a [u8]) -> Option<TimedValue<'a>> {
        let (count, status, rest) = tagged(reply)?;
        let (time, rest) = element(rest)?;
        let (value, rest) = element(rest)?;
        let (ttl, changed) = match count {
            3 => (None, 0),
            5 => {
                let (ttl, rest) = element(rest)?;
                let (changed, _) = element(rest)?;
                // 0 would mean that the key does not expire.
                let ttl = parse(ttl.get(1..)?.trim_ascii_end()).map(|ttl| ttl.max(1));
                (ttl, bulk(changed).and_then(parse).unwrap_or_default())
            }
            _ => return None,
        };
        let unknown = TimedValue { status: KeyStatus::Unknown, time: 0, value, ttl, changed };
        let status = match status {
            b'E' => KeyStatus::Exists,
            b'R' => KeyStatus::Removed,
            b'G' => KeyStatus::Gone,
            b'X' => return Some(unknown),
            _ => return None,
        };
        match bulk(time).and_then(parse) {
            Some(time) => Some(TimedValue { status, time, ..unknown }),
            // An invalid time counts as none.
            None => Some(unknown),
        }
    }

    /// Returns true if there is no value, or if a set does not have the member.
    pub fn is_nothing(&self) -> bool {
        matches!(self.value, b"$-1\r\n" | b":0\r\n")
    }

    fn bulk(&self) -> Option<&'a [u8]> {
        // The value of SISMEMBER is a number, which is never needed here.
        bulk(self.value)
    }
}

/// Returns the time of the newer write, if a replica skipped its repair.
pub fn too_late(reply: &[u8]) -> Option<u64> {
    late_behind(reply)?.next()
}

fn late_behind(reply: &[u8]) -> Option<impl Iterator<Item = u64>> {
    let mut words = Arguments::of(reply);
    if !reply.starts_with(b"*") || words.next()? != b"O" {
        return None;
    }
    let latest = parse(words.next()?)?;
    // An invalid time was not assigned by us.
    Some(std::iter::once(latest).chain(words.map(|time| parse(time).unwrap_or_default())))
}

/// Returns true if the datastore does not have the script.
pub fn is_unknown_script(reply: &[u8]) -> bool {
    reply.starts_with(b"-NOSCRIPT")
}

/// Returns the reply to the client's own request.
pub fn plain<'a>(rewrite: Rewrite, reply: &'a [u8], scratch: &'a mut Vec<u8>) -> &'a [u8] {
    if rewrite.is_read() {
        return TimedValue::of(reply).map_or(reply, |held| held.value);
    }
    match bulk(reply) {
        Some(digits) if rewrite.is_integer => {
            scratch.clear();
            scratch.push(b':');
            scratch.extend_from_slice(digits);
            scratch.extend_from_slice(b"\r\n");
            scratch
        }
        _ => reply,
    }
}

/// Reads an array that begins with a string of one letter: its length, the letter, and the remaining bytes.
fn tagged(reply: &[u8]) -> Option<(i64, u8, &[u8])> {
    match reply {
        [b'*', count @ b'2'..=b'5', b'\r', b'\n', b'$', b'1', b'\r', b'\n', letter, b'\r', b'\n', rest @ ..] => {
            Some((i64::from(count - b'0'), *letter, rest))
        }
        _ => None,
    }
}

/// Splits off the first element, which must not be an array.
fn element(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = match bytes.first()? {
        b'$' => match number(bytes, 1) {
            ValueHead::Number { value, next } if value < 0 => next,
            ValueHead::Number { value, next } => next.checked_add(usize::try_from(value).ok()?)?.checked_add(2)?,
            _ => return None,
        },
        b':' | b'+' => memchr::memchr(b'\n', bytes)? + 1,
        _ => return None,
    };
    bytes.split_at_checked(end)
}

/// Returns the content of a string.
fn bulk(element: &[u8]) -> Option<&[u8]> {
    match (element.first()?, number(element, 1)) {
        (b'$', ValueHead::Number { value, next }) => element.get(next..next.checked_add(usize::try_from(value).ok()?)?),
        _ => None,
    }
}

/// Parses a number without a sign that a score can hold exactly.
fn parse(text: &[u8]) -> Option<u64> {
    const EXACT_MAX: u64 = 1 << 53;
    if text.is_empty() || text.len() > 16 {
        return None;
    }
    let value = text.iter().try_fold(0u64, |value, digit| match digit {
        b'0'..=b'9' => Some(value * 10 + u64::from(digit - b'0')),
        _ => None,
    })?;
    (value < EXACT_MAX).then_some(value)
}

/// A number in decimal digits.
struct Digits {
    bytes: [u8; 20],
    start: usize,
}

impl Digits {
    fn of(mut value: u64) -> Digits {
        let mut digits = Digits { bytes: [0; 20], start: 20 };
        loop {
            digits.start -= 1;
            digits.bytes[digits.start] = b'0' + (value % 10) as u8;
            value /= 10;
            if value == 0 {
                return digits;
            }
        }
    }

    fn text(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

#[cfg(test)]
mod tests;
