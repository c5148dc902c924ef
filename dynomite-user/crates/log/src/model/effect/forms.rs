//! Derives the effects of a write that the datastore has executed.
//! Owns: the form of each command, and which keys are examined before and after it. The recorder's table is made from the same
//! forms.

use std::sync::OnceLock;

use dynomite_base::stats::COMMANDS_MAX;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::options;
use dynomite_protocol::{Command, Database, Flags, Keys, PopFrom, Replay, Request};
use smallvec::SmallVec;

use super::misses::{self, Evicting};
use super::{
    ABSENT, Effect, Head, Kind, UNPROBED, Value, derived, fields, integer, members, removals, streams, write_deadline,
    write_flush,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// The command writes no key, or is a script.
    Nothing,
    /// The command is its own effect.
    Same(Kind),
    Set,
    /// The key gets the value at this position.
    SetValue(u8),
    SetMany,
    Delete,
    Deadline,
    /// The reply has the amount that was added, and the key may get a deadline.
    AddWithin,
    SortedAdd,
    /// The command is its own effect, and depends on the field behind the key.
    FieldAdd(Kind),
    /// The command sets the deadlines of the fields behind FIELDS, or deletes those.
    Fields,
    Pop(PopFrom),
    RemoveRange,
    /// LREM. The reply has the number of removed elements.
    RemoveValue,
    AddMembers,
    MoveMember,
    MoveElement,
    StreamAdd,
    ReadGroup,
    Claim,
    AutoClaim,
    JsonSetMany,
    /// TS.ADD and TS.MADD. The reply has the time of each sample, which the datastore chooses for `*`.
    Samples,
    /// The effect is the value of the key at this position afterwards, or is `derived`.
    Result(u8),
    /// The effects are the values of the keys that have changed. This form is right for every write.
    Changes,
    /// The same for the key after STORE.
    Stored,
    Rename,
    Flush,
    Message,
    Functions,
}

/// These commands write only if they reply with 1.
const CONDITIONAL: &[&str] = &["setnx", "msetnx", "renamenx", "copy", "hsetnx", "smove", "persist"];

/// A learned command needs no entry, but `Form::Changes` copies its whole key.
#[rustfmt::skip]
pub const FORMS: &[(Form, &str)] = &[
    (Form::Set, "set"),
    (Form::SetValue(2), "getset setnx"),
    (Form::SetValue(3), "setex psetex"),
    (Form::SetMany, "mset msetnx"),
    (Form::Delete, "del unlink getdel"),
    (Form::Deadline, "expire pexpire expireat pexpireat persist getex"),
    (Form::Same(Kind::Add), "incr decr incrby decrby"),
    (Form::AddWithin, "increx"),
    (Form::Same(Kind::HashPut), "hset hmset hsetnx"),
    (Form::Same(Kind::HashDelete), "hdel"),
    (Form::FieldAdd(Kind::HashAdd), "hincrby"),
    (Form::FieldAdd(Kind::Other), "hincrbyfloat"),
    (Form::Fields, "hexpire hpexpire hexpireat hpexpireat hpersist hgetex hsetex hgetdel"),
    (Form::AddMembers, "sadd"),
    (Form::Same(Kind::SetMember), "srem"),
    (Form::SortedAdd, "zadd"),
    (Form::Same(Kind::SortedDelete), "zrem"),
    (Form::Same(Kind::Other),
        "append incrbyfloat setrange bitfield setbit linsert lpush lpushx lset rpush rpushx \
         zincrby xack xdel xgroup xsetid xtrim geoadd pfadd \
         json.arrappend json.arrinsert json.arrpop json.arrtrim json.clear json.del json.forget json.merge \
         json.numincrby json.nummultby json.set json.strappend json.toggle \
         xackdel xdelex xnack ardel ardelrange arinsert armset arring arseek arset vadd vrem vsetattr \
         bf.add bf.madd bf.insert cf.add cf.addnx cf.insert cf.insertnx cf.del cms.incrby ts.del"),
    (Form::RemoveRange, "ltrim zremrangebylex zremrangebyrank zremrangebyscore"),
    (Form::RemoveValue, "lrem"),
    (Form::MoveMember, "smove"),
    (Form::MoveElement, "lmove blmove rpoplpush brpoplpush"),
    (Form::StreamAdd, "xadd"),
    (Form::ReadGroup, "xreadgroup"),
    (Form::Claim, "xclaim"),
    (Form::AutoClaim, "xautoclaim"),
    (Form::JsonSetMany, "json.mset"),
    (Form::Samples, "ts.add ts.madd"),
    (Form::Result(2), "copy bitop"),
    (Form::Stored, "sort georadius georadiusbymember"),
    (Form::Rename, "rename renamenx"),
];

/// Returns the form of a command, and whether it is conditional.
#[inline]
fn facts_of(command: &Command) -> (Form, bool) {
    static BY_VERB: [OnceLock<(Form, bool)>; COMMANDS_MAX] = [const { OnceLock::new() }; COMMANDS_MAX];
    *BY_VERB[usize::from(command.verb.0)].get_or_init(|| (form_of(command), CONDITIONAL.contains(&command.name)))
}

fn form_of(command: &Command) -> Form {
    let name = command.name.split(' ').next().unwrap_or_default();
    let listed = FORMS.iter().find(|(_, names)| names.split_whitespace().any(|one| one == name));
    match (listed, command.replay()) {
        _ if command.kind == dynomite_protocol::Kind::Read || command.runs_script() => Form::Nothing,
        _ if command.has(Flags::WRITES_ALL_KEYS) => Form::Flush,
        _ if command.has(Flags::PUBLISHES) => Form::Message,
        _ if command.has(Flags::CHANGES_FUNCTIONS) => Form::Functions,
        _ if command.keys == Keys::None => Form::Nothing,
        (Some((form, _)), _) => *form,
        (None, Some(Replay::Pop(from))) => Form::Pop(from),
        (None, Some(Replay::Result)) => Form::Changes,
        (None, _) => Form::Result(1),
    }
}

/// Returns true for the error with which a datastore refuses a change of its functions that it has made before.
pub fn is_repeated_change(reply: &[u8]) -> bool {
    reply.starts_with(b"-ERR Library")
        && (reply.ends_with(b" already exists\r\n") || reply.ends_with(b" not found\r\n"))
}

/// The key that is examined after a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum After<'a> {
    Nothing,
    Deadline(&'a [u8]),
    /// The deadline and the dump.
    Value(&'a [u8]),
}

impl Form {
    pub fn of_command(command: &Command) -> Form {
        facts_of(command).0
    }

    #[inline]
    pub fn of(request: &Request<'_>) -> Form {
        match Form::of_command(request.command) {
            _ if options::has_unknown(request) => Form::Changes,
            Form::RemoveRange if removals::is_cap(request) => Form::Same(Kind::Other),
            form => form,
        }
    }

    /// Returns true if the effects depend on what the keys hold, so that the keys are probed before the command.
    pub fn probes(self) -> bool {
        use Form::{
            Changes, Delete, Flush, Functions, Message, Nothing, Rename, Result, Set, SetMany, SetValue, Stored,
        };
        !matches!(
            self,
            Nothing
                | Set
                | SetValue(_)
                | SetMany
                | Delete
                | Result(_)
                | Changes
                | Stored
                | Rename
                | Flush
                | Message
                | Functions
        )
    }

    /// Returns true for the most common requests, whose effects need no other command: a read, and SET without an option.
    #[inline]
    pub fn is_unobserved(self, request: &Request<'_>) -> bool {
        matches!((self, request.args), (Form::Nothing, _) | (Form::Set, 3))
    }

    /// Returns true if the command may create its consumer, also when it delivers nothing.
    pub fn names_consumer(self) -> bool {
        matches!(self, Form::ReadGroup | Form::Claim | Form::AutoClaim)
    }

    pub fn after<'a>(self, request: &Request<'a>) -> After<'a> {
        let key = match self {
            Form::Set if request.args == 3 => None,
            Form::Set | Form::SetValue(3) | Form::Deadline | Form::AddWithin => {
                return request.key.map_or(After::Nothing, After::Deadline);
            }
            Form::Result(at) => request.argument(at.into()),
            Form::Rename => request.argument(2),
            Form::Stored => request.keys().nth(1),
            _ => None,
        };
        key.map_or(After::Nothing, After::Value)
    }
}

pub fn is_any(word: &[u8], names: &[&str]) -> bool {
    names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// Returns the number of options of a ZADD or GEOADD.
pub fn score_options(command: &[u8]) -> usize {
    Arguments::of(command).skip(2).take_while(|word| is_any(word, &["nx", "xx", "gt", "lt", "ch", "incr"])).count()
}

/// A command that the datastore has executed, with the observations that its form asks for.
pub struct Execution<'a> {
    pub request: &'a Request<'a>,
    pub form: Form,
    pub reply: &'a [u8],
    pub probes: SmallVec<(&'a [u8], i64), 2>,
    /// The reply to PEXPIRETIME after the command.
    pub deadline: Option<i64>,
    pub dump: Option<&'a [u8]>,
    /// Numbers from before and after the command: the deadlines of `fields::observed` or `members::observed`, or the
    /// consumers of each probed key.
    pub numbers: [Vec<i64>; 2],
    /// The lists that `removals::FUNCTION` has returned before the command.
    pub removed: Vec<Vec<&'a [u8]>>,
}

impl Execution<'_> {
    /// Appends the effects. Returns false if an observation is missing, so that the keys need an image.
    pub fn write_effects(mut self, evicting: Option<Evicting>, out: &mut Vec<u8>) -> bool {
        let (request, form) = (self.request, self.form);
        let is_conditional = facts_of(request.command).1;
        if form == Form::Nothing || self.reply.starts_with(b"-") || is_conditional && integer(self.reply) != Some(1) {
            return true;
        }
        if evicting.is_some_and(|evicting| misses::write_effects(&mut self, evicting, out)) {
            return true;
        }
        let key = request.key.unwrap_or_default();
        match form {
            Form::Set if request.args == 3 => Head::of(Kind::Overwrite).write(request.frame, out),
            // HSETNX has met its condition.
            Form::Same(Kind::HashPut) if is_conditional => {
                let words: SmallVec<&[u8], 4> = [&b"HSET"[..]].into_iter().chain(request.arguments().skip(1)).collect();
                self.head(Kind::HashPut, key).write_words(&words, out);
            }
            Form::Same(kind) => {
                let key_at = if let Keys::At(at) = request.command.keys { at } else { 1 };
                Head { key_at, ..self.head(kind, key) }.write(request.frame, out);
            }
            Form::FieldAdd(kind) => {
                if let (Some(field), Some(found)) = (request.argument(2), self.numbers[0].first()) {
                    fields::write_probe(&self, field, *found, out);
                }
                self.head(kind, key).write(request.frame, out);
            }
            Form::AddMembers => members::write_addition(&mut self, key, out),
            Form::Fields => return fields::write_effects(&mut self, key, out).is_some(),
            // The caller compares the keys, unless it lacks their values.
            Form::Changes => return false,
            Form::Flush => write_flush(out),
            Form::Message => Head::of(Kind::Message).write(request.frame, out),
            Form::Functions => Head { key_at: 0, ..Head::of(Kind::Other) }.write(request.frame, out),
            _ => return self.write_by_words(key, out).is_some(),
        }
        true
    }

    fn write_by_words(&mut self, key: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let words: SmallVec<&[u8], 8> = self.request.arguments().collect();
        let is_null = matches!(self.reply, b"$-1\r\n" | b"*-1\r\n");
        let has_option = |from: usize, name| words.iter().skip(from).any(|word| is_any(word, &[name]));
        let overwrite = Head::of(Kind::Overwrite);
        match self.form {
            Form::Set => {
                // With GET the reply is the old value.
                let is_unconditional = !has_option(3, "nx") && !has_option(3, "xx");
                if is_unconditional || is_null == (has_option(3, "get") && has_option(3, "nx")) {
                    write_set(key, words[2], self.deadline?, out);
                }
            }
            Form::SetValue(2) => overwrite.write_words(&[b"SET", key, words[2]], out),
            Form::SetValue(at) => write_set(key, words[usize::from(at)], self.deadline?, out),
            Form::SetMany => {
                words[1..]
                    .as_chunks::<2>()
                    .0
                    .iter()
                    .for_each(|pair| overwrite.write_words(&[b"SET", pair[0], pair[1]], out));
            }
            Form::Delete if is_null => {}
            Form::Delete => words[1..].iter().for_each(|key| overwrite.write_words(&[b"DEL", key], out)),
            Form::Deadline if is_null || self.reply == b":0\r\n" || words.len() == 2 && self.reply[0] == b'$' => {}
            Form::Deadline => write_deadline(self.head(Kind::Deadline, key), key, self.deadline?, out),
            Form::AddWithin => {
                let (head, deadline) = (self.head(Kind::Add, key), self.deadline?);
                if deadline != ABSENT {
                    let amount = Value::of(self.reply).integers().get(1)?.to_string();
                    head.write_words(&[b"INCRBY", key, amount.as_bytes()], out);
                }
                if deadline != head.probe && (deadline, head.probe) != (-1, ABSENT) {
                    write_deadline(Head::of(Kind::Deadline), key, deadline, out);
                }
            }
            Form::SortedAdd => {
                let has_options = score_options(self.request.frame) > 0;
                self.head(if has_options { Kind::Other } else { Kind::SortedPut }, key).write(self.request.frame, out);
            }
            Form::Pop(from) => self.write_pop(from, &words, out),
            Form::RemoveRange => removals::write_effects(self, &words, out)?,
            Form::RemoveValue if self.reply == b":0\r\n" => {}
            Form::RemoveValue => {
                let count = integer(self.reply)? * if words[2].starts_with(b"-") { -1 } else { 1 };
                self.head(Kind::Other, key).write_words(&[b"LREM", key, count.to_string().as_bytes(), words[3]], out);
            }
            Form::MoveMember if words[1] == words[2] => {}
            Form::MoveMember => members::write_move(self, [key, words[2], words[3]], out),
            // The push comes first, so that a list that is rotated never becomes empty and keeps its deadline.
            Form::MoveElement => {
                let Some(element) = Value::of(self.reply).text() else { return Some(()) };
                let is = |at: usize, name| words.len() > 4 && is_any(words[at], &[name]);
                let push: &[u8] = if is(4, "right") { b"RPUSH" } else { b"LPUSH" };
                self.head(Kind::Other, words[2]).write_words(&[push, words[2], element], out);
                self.head(Kind::Other, key).write_words(&[b"LREM", key, list_end(is(3, "left")), element], out);
            }
            Form::JsonSetMany => {
                for set in words[1..].as_chunks::<3>().0 {
                    self.head(Kind::Other, set[0]).write_words(&[b"JSON.SET", set[0], set[1], set[2]], out);
                }
            }
            Form::Samples => self.write_samples(&words, out),
            Form::Result(_) | Form::Stored | Form::Rename => {
                let After::Value(result) = self.form.after(self.request) else { return Some(()) };
                let deadline = self.deadline?;
                if deadline != ABSENT && self.dump.is_none() {
                    derived::write_effects(self, result, out)?;
                    if deadline >= 0 {
                        write_deadline(Head::of(Kind::Deadline), result, deadline, out);
                    }
                    return Some(());
                }
                if self.form == Form::Rename {
                    overwrite.write_words(&[b"DEL", key], out);
                }
                write_value(result, deadline, self.dump, out);
            }
            _ => streams::write_effects(self, &words, out)?,
        }
        Some(())
    }

    fn write_samples(&mut self, words: &[&[u8]], out: &mut Vec<u8>) {
        let reply = Value::of(self.reply);
        let (times, width) = match &reply {
            Value::List(times) => (&times[..], 3),
            time => (std::slice::from_ref(time), words.len()),
        };
        for (sample, time) in words[1..].chunks(width).zip(times) {
            // A sample that TS.MADD has refused has an error instead of its time.
            let (&[key, given, ref rest @ ..], Some(time)) = (sample, time.integer()) else { continue };
            let chosen = time.to_string();
            let time = if given == b"*" { chosen.as_bytes() } else { given };
            self.head(Kind::Other, key).write_words(&[&[words[0], key, time], rest].concat(), out);
        }
    }

    fn write_pop(&mut self, from: PopFrom, words: &[&[u8]], out: &mut Vec<u8>) {
        let texts = Value::of(self.reply).texts();
        // A command with several keys says from which one it has taken something.
        let (key, taken) = match (self.request.command.keys, &texts[..]) {
            (_, []) => return,
            (Keys::At(_), taken) => (words[1], taken),
            (_, [key, taken @ ..]) => (*key, taken),
        };
        let (kind, name, step): (_, &[u8], _) = match from {
            PopFrom::Set => (Kind::SetMember, b"SREM", 1),
            PopFrom::SortedSet => (Kind::SortedDelete, b"ZREM", 2),
            PopFrom::Head | PopFrom::Tail | PopFrom::NamedEnd => {
                let named = words.iter().rev().find(|word| is_any(word, &["left", "right"]));
                let is_head = from == PopFrom::Head
                    || from == PopFrom::NamedEnd && named.is_some_and(|end| is_any(end, &["left"]));
                for element in taken {
                    self.head(Kind::Other, key).write_words(&[b"LREM", key, list_end(is_head), element], out);
                }
                return;
            }
        };
        let words: Vec<&[u8]> = [name, key].into_iter().chain(taken.iter().copied().step_by(step)).collect();
        self.head(kind, key).write_words(&words, out);
    }

    /// Only the first effect on a key gets the probe, because it changes what the next one finds.
    pub(super) fn head(&mut self, kind: Kind, key: &[u8]) -> Head {
        let mut probe = UNPROBED;
        self.probes.retain(|(one, found)| {
            probe = if *one == key { *found } else { probe };
            *one != key
        });
        Head { probe, ..Head::of(kind) }
    }
}

pub(super) fn list_end(is_head: bool) -> &'static [u8] {
    if is_head { b"1" } else { b"-1" }
}

pub fn write_value(key: &[u8], deadline: i64, dump: Option<&[u8]>, out: &mut Vec<u8>) {
    Head::of(Kind::Overwrite).write(&Effect::restoring(&Database::FIRST.name(key), dump).command, out);
    if deadline >= 0 {
        write_deadline(Head::of(Kind::Deadline), key, deadline, out);
    }
}

fn write_set(key: &[u8], value: &[u8], deadline: i64, out: &mut Vec<u8>) {
    let head = Head { deadline: u64::try_from(deadline).ok(), ..Head::of(Kind::Overwrite) };
    match deadline {
        ABSENT => head.write_words(&[b"DEL", key], out),
        ..0 => head.write_words(&[b"SET", key, value], out),
        _ => head.write_words(&[b"SET", key, value, b"PXAT", deadline.to_string().as_bytes()], out),
    }
}

/// Returns true if the leader executes the request at `dc_one`, too: it chooses something, or its result depends on the order.
pub fn needs_leader(request: &Request<'_>) -> bool {
    match Form::of(request) {
        _ if facts_of(request.command).1 => true,
        Form::Set => request.args > 3 && dynomite_protocol::resp::replay::is_needed(request),
        Form::Nothing => request.command.runs_script() && request.command.kind == dynomite_protocol::Kind::Write,
        Form::Same(kind) | Form::FieldAdd(kind) => kind == Kind::Other,
        Form::SortedAdd => score_options(request.frame) > 0,
        Form::Delete => request.command.replay().is_some(),
        // EXPIRE and its relatives have a condition behind the time.
        Form::Deadline => request.args > 3 && request.command.name != "getex",
        Form::SetValue(_) | Form::SetMany | Form::AddMembers | Form::Flush | Form::Message => false,
        _ => true,
    }
}
