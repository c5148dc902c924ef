//! A client's request: the command that memcached gets for it, the client's reply, and what it has changed.
//!
//! Only the meta commands take a cas token, so a classic write is sent as one of them. If the request and its reply do not show
//! the resulting item, the round reads it back.

use std::borrow::Cow;

use bytes::Bytes;
use dynomite_protocol::memcache::commands::{self as verbs, Form, row};
use dynomite_protocol::memcache::line::{split_line, unsigned, write_number};
use dynomite_protocol::memcache::reply::is_error;
use dynomite_protocol::memcache::{Words, pairing, rewrite};
use dynomite_protocol::{Database, Expect, Kind as Access, Request};

use super::item::{Item, OWN_KEYS, Times, deadline_of, flag_in};
use crate::datastore::batch::DROPPED_REPLY;
use crate::model::effect::{Effect, FUNCTIONS, Head, Kind, Value, write_deadline, write_flush};

const OWN_KEY: &[u8] = b"CLIENT_ERROR Dynomite: keys that begin with dyn_o_mite:log: belong to the replication log\r\n";
const TOO_LARGE: &[u8] = b"SERVER_ERROR object too large for cache\r\n";
const MANY_FLAGS: &[u8] = b"CLIENT_ERROR options flags too long\r\n";
/// With more words and the token, memcached would take the data of `ms` for commands.
const WORDS_MAX: u32 = 18;
/// The size of an item without its key, its flags and its data: the header, the cas token, and three terminating bytes.
const ITEM_OVERHEAD: usize = 48 + 8 + 3;

/// The facts that a request's command depends on.
#[derive(Clone, Copy)]
pub struct Setting {
    /// The token of the item that the request may write.
    pub token: u64,
    pub now: u64,
    pub item_bytes_max: u64,
    pub times: Times,
}

/// A request whose command was sent.
pub struct Sent {
    pub expect: Expect,
    pub key: Bytes,
    verb: u16,
    change: Change,
    /// The command, if it is an `mg` whose reply lacks the key that the client has asked for.
    without_key: Option<Vec<u8>>,
    /// The request, if it is `gat` or `gats`. Its keys all count as found if its reply is dropped.
    gat: Option<Bytes>,
}

/// The change that a request makes if it succeeds.
enum Change {
    Nothing,
    Put {
        item: Item<'static>,
        data: Bytes,
        deadline: Option<u64>,
        is_add: bool,
    },
    Deletion,
    /// The result depends on the item, and has this token.
    Update(u64),
    /// The request may set a deadline, and may win the right to compute the item again.
    Touch(Option<Option<u64>>),
    /// `Some`: the flush is delayed until this time.
    Flush(Option<u64>),
}

/// The work that a request leaves to its round.
#[derive(Debug, PartialEq, Eq)]
pub enum Sequel {
    Nothing,
    /// The effects have replaced the item.
    Replaced,
    /// The item must be read and logged. `Some`: it must have this token.
    ReadBack(Option<u64>),
    /// memcached has got a flush. `Some`: it has accepted this time for it.
    Flush(Option<u64>),
}

fn flag_of<'a>(request: &Request<'a>, name: u8) -> Option<&'a [u8]> {
    let first = match row(request.command).form {
        Form::Meta => 2,
        Form::MetaStore => 3,
        _ => return None,
    };
    flag_in(request.arguments().skip(first), name)
}

/// Returns true if a leader that lacks the item copies it before this request. A miss of any other one does no harm.
pub fn needs_value(request: &Request<'_>) -> bool {
    needs_leader(request) || matches!(request.command.verb.0, verbs::TOUCH | verbs::GAT | verbs::MG_WRITE)
}

/// Returns true for a write whose value depends on the item.
fn is_conditional(request: &Request<'_>) -> bool {
    let has_any = |names: &[u8]| names.iter().any(|name| flag_of(request, *name).is_some());
    match request.command.verb.0 {
        verbs::SET | verbs::DELETE | verbs::TOUCH | verbs::GAT | verbs::GATS | verbs::FLUSH_ALL => false,
        verbs::MS => flag_of(request, b'M').is_some_and(|mode| mode != b"S"),
        verbs::MD => has_any(b"Ix"),
        verbs::MG_WRITE => has_any(b"NR"),
        _ => request.command.kind == Access::Write,
    }
}

/// Returns true for a request that reads or compares the token that its item has.
pub fn uses_token(request: &Request<'_>) -> bool {
    match request.command.verb.0 {
        verbs::GETS | verbs::GATS | verbs::CAS | verbs::MS_CAS | verbs::MD_CAS | verbs::MA_CAS => true,
        verbs::MG_OWN | verbs::MG_WRITE => flag_of(request, b'c').is_some(),
        _ => false,
    }
}

/// Returns true if the leader executes a request at `dc_one`, too. A token is read where it will be compared.
pub fn needs_leader(request: &Request<'_>) -> bool {
    uses_token(request) || is_conditional(request)
}

/// Returns true for a classic write that keeps the old item when it fails. The `ms` that stands for it deletes that item.
pub fn must_keep_item(request: &Request<'_>) -> bool {
    matches!(request.command.verb.0, verbs::ADD | verbs::REPLACE | verbs::CAS | verbs::APPEND | verbs::PREPEND)
}

/// Returns true for `flush_all` without a delay.
pub fn is_flush_now(request: &Request<'_>) -> bool {
    request.command.verb.0 == verbs::FLUSH_ALL
        && request.argument(1).is_none_or(|time| Times::Wide.seconds_of(time) <= 0)
}

/// Converts one of the `Replies` of a call. memcached's own reply is a bulk string there, and the log's are lines.
pub fn reply_for_client(frame: &[u8]) -> Cow<'_, [u8]> {
    match (Value::of(frame).text(), frame.strip_prefix(b"-ERR ")) {
        (Some(reply), _) => reply.into(),
        (_, Some(error)) => [b"SERVER_ERROR ", error].concat().into(),
        _ => frame.get(1..).unwrap_or_default().into(),
    }
}

fn push_number(name: &str, number: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(name.as_bytes());
    write_number(number, out);
}

/// Returns the data of a request or of a reply.
fn data_of(frame: &[u8]) -> &[u8] {
    split_line(frame).and_then(|(_, head)| frame[head..].strip_suffix(b"\r\n")).unwrap_or_default()
}

impl Sent {
    /// Appends the command for a request that is a part of `frames`. The error is the reply to a request without a command.
    pub fn plan(
        request: &Request<'_>,
        frames: &Bytes,
        setting: Setting,
        out: &mut Vec<u8>,
    ) -> Result<Sent, &'static [u8]> {
        let (form, verb, start) = (row(request.command).form, request.command.verb.0, out.len());
        let (mut expect, mut key) = (request.expect(), Bytes::new());
        let change = if request.command.kind == Access::Read {
            rewrite::rewrite(request, out);
            Change::Nothing
        } else if request.keys().any(|key| key.starts_with(OWN_KEYS) || Database::FIRST.name(key) != key) {
            return Err(OWN_KEY);
        } else {
            let is_decoded = flag_of(request, b'b').is_some();
            let named = request.key.unwrap_or_default();
            key = if is_decoded { Bytes::copy_from_slice(named) } else { frames.slice_ref(named) };
            if matches!(form, Form::Store | Form::Cas | Form::Arithmetic | Form::Delete) {
                expect = Expect::Meta;
            }
            let data = frames.slice_ref(data_of(request.frame));
            match form {
                Form::Store | Form::Cas => plan_store(request, data, setting, out)?,
                Form::Meta | Form::MetaStore => plan_meta(request, data, setting, out)?,
                _ => plan_classic(request, setting, out),
            }
        };
        let without_key = match pairing::for_datastore(&out[start..]) {
            Cow::Owned(changed) => Some(changed),
            Cow::Borrowed(_) => None,
        };
        without_key.iter().for_each(|changed| out[start..].copy_from_slice(changed));
        let gat = (form == Form::GetAndTouch).then(|| frames.slice_ref(request.frame));
        Ok(Sent { expect, key, verb, change, without_key, gat })
    }

    /// Returns true if the effects are known without the reply.
    pub fn may_drop_reply(&self) -> bool {
        matches!(self.change, Change::Nothing) || self.gat.is_some()
    }

    pub fn is_arithmetic(&self) -> bool {
        matches!(self.verb, verbs::INCR | verbs::DECR | verbs::MA | verbs::MA_CAS)
    }

    /// Returns the client's reply for that of memcached.
    pub fn reply<'a>(&self, reply: &'a [u8]) -> Cow<'a, [u8]> {
        if let Some(command) = self.without_key.as_ref().filter(|_| !is_error(reply)) {
            return pairing::with_key_flag(command, reply).map_or(reply.into(), Cow::Owned);
        }
        let converted: &[u8] = match (verbs::ROWS[usize::from(self.verb)].form, reply) {
            (Form::Meta | Form::MetaStore, _) => reply,
            (Form::Delete, b"HD\r\n") => b"DELETED\r\n",
            (_, b"HD\r\n") => b"STORED\r\n",
            (_, b"NS\r\n") => b"NOT_STORED\r\n",
            (_, b"EX\r\n") => b"EXISTS\r\n",
            (_, b"NF\r\n") => b"NOT_FOUND\r\n",
            (Form::Arithmetic, [b'V', b'A', ..]) => split_line(reply).map_or(reply, |(_, head)| &reply[head..]),
            _ => reply,
        };
        converted.into()
    }

    /// Appends the effects that memcached's reply shows.
    pub fn write_effects(&self, reply: &[u8], now: u64, effects: &mut Vec<u8>) -> Sequel {
        let key = &self.key[..];
        match (&self.change, reply.get(..2).unwrap_or_default()) {
            (Change::Flush(at), b"OK") => {
                match at.map(|at| Effect::restoring(FUNCTIONS, Some(&at.to_le_bytes()))) {
                    Some(delayed) => delayed.head.write(&delayed.command, effects),
                    None => write_flush(effects),
                }
                Sequel::Flush(*at)
            }
            (Change::Flush(_), _) => Sequel::Flush(None),
            (Change::Nothing, _) | (_, b"EX" | b"CL" | b"ER") | (Change::Put { is_add: true, .. }, b"NS") => {
                Sequel::Nothing
            }
            (Change::Touch(deadline), _) => {
                let keys = match &self.gat {
                    _ if deadline.is_none() => Vec::new(),
                    Some(request) if reply == DROPPED_REPLY => Words::of(request).skip(2).collect(),
                    _ => touched_keys(self.expect, key, reply),
                };
                for key in keys {
                    match deadline.flatten() {
                        Some(deadline) if deadline <= now => write_deletion(key, effects),
                        end => write_deadline(Head::of(Kind::Deadline), key, end.map_or(-1, u64::cast_signed), effects),
                    }
                }
                let has_won = self.expect == Expect::Meta && Words::of(reply).any(|word| word == b"W");
                if has_won { Sequel::ReadBack(None) } else { Sequel::Nothing }
            }
            (Change::Put { item, data, deadline, .. }, b"HD") => {
                Item { data, ..*item }.write_effect(key, *deadline, effects);
                Sequel::Replaced
            }
            // The client now believes that the cache has no such item, and another replica may have kept it.
            (Change::Deletion, b"HD") | (_, b"NF") => {
                write_deletion(key, effects);
                Sequel::Replaced
            }
            (Change::Update(token), b"HD" | b"VA") => Sequel::ReadBack(Some(*token)),
            _ => Sequel::ReadBack(None),
        }
    }
}

pub fn write_deletion(key: &[u8], effects: &mut Vec<u8>) {
    Head::of(Kind::Overwrite).write_words(&[b"DEL", key], effects);
}

/// Returns the keys that `touch`, `gat` or `mg` has found.
fn touched_keys<'a>(expect: Expect, key: &'a [u8], mut reply: &'a [u8]) -> Vec<&'a [u8]> {
    if expect != Expect::Values {
        return matches!(reply.get(..2), Some(b"TO" | b"HD" | b"VA")).then_some(key).into_iter().collect();
    }
    let next = || {
        let mut words = Words::of(reply.strip_prefix(b"VALUE ")?);
        let (key, len) = (words.next()?, unsigned(words.nth(1)?)?);
        reply = reply.get(split_line(reply)?.1 + len as usize + 2..)?;
        Some(key)
    };
    std::iter::from_fn(next).collect()
}

fn plan_store(
    request: &Request<'_>,
    data: Bytes,
    setting: Setting,
    out: &mut Vec<u8>,
) -> Result<Change, &'static [u8]> {
    let (verb, mut words) = (request.command.verb.0, request.arguments().skip(1));
    let [key, flags, time, _, compared] = [(); 5].map(|()| words.next().unwrap_or_default());
    let (flags, seconds) = (unsigned(flags).unwrap_or(0) as u32, setting.times.seconds_of(time));
    let item_bytes = ITEM_OVERHEAD + key.len() + data.len() + if flags == 0 { 0 } else { size_of_val(&flags) };
    if item_bytes as u64 > setting.item_bytes_max && must_keep_item(request) {
        return Err(TOO_LARGE);
    }
    out.extend_from_slice(b"ms ");
    out.extend_from_slice(key);
    push_number(" ", data.len() as u64, out);
    push_number(" F", flags.into(), out);
    push_number(if seconds < 0 { " T-" } else { " T" }, seconds.max(-1).unsigned_abs(), out);
    push_number(" E", setting.token, out);
    match verb {
        verbs::CAS => push_number(" C", unsigned(compared).unwrap_or(0), out),
        verbs::ADD => out.extend_from_slice(b" ME"),
        verbs::REPLACE => out.extend_from_slice(b" MR"),
        verbs::APPEND => out.extend_from_slice(b" MA"),
        verbs::PREPEND => out.extend_from_slice(b" MP"),
        _ => {}
    }
    [b"\r\n", &data[..], b"\r\n"].iter().for_each(|part| out.extend_from_slice(part));
    if matches!(verb, verbs::APPEND | verbs::PREPEND) {
        return Ok(Change::Update(setting.token));
    }
    let item = Item { token: setting.token, flags, ..Item::default() };
    Ok(Change::Put { item, data, deadline: deadline_of(seconds, setting.now), is_add: verb == verbs::ADD })
}

/// Plans the classic writes without data.
fn plan_classic(request: &Request<'_>, Setting { token, now, times, .. }: Setting, out: &mut Vec<u8>) -> Change {
    let (form, key) = (row(request.command).form, request.key.unwrap_or_default());
    let deadline_at = |place| deadline_of(request.argument(place).map_or(0, |time| times.seconds_of(time)), now);
    match form {
        Form::Delete => super::write_meta("md", key, "", out),
        Form::Arithmetic => {
            let mode = if request.command.verb.0 == verbs::DECR { 'D' } else { 'I' };
            let delta = request.argument(2).and_then(unsigned).unwrap_or(0);
            super::write_meta("ma", key, &format!(" v M{mode} D{delta} E{token}"), out);
        }
        _ => rewrite::rewrite(request, out),
    }
    match form {
        Form::Delete => Change::Deletion,
        Form::Arithmetic => Change::Update(token),
        Form::Flush => Change::Flush((!is_flush_now(request)).then(|| deadline_at(1).unwrap_or(now))),
        _ => Change::Touch(Some(deadline_at(if form == Form::Touch { 2 } else { 1 }))),
    }
}

/// A client may give the token itself.
fn plan_meta(request: &Request<'_>, data: Bytes, setting: Setting, out: &mut Vec<u8>) -> Result<Change, &'static [u8]> {
    let (flag, start) = (|name| flag_of(request, name), out.len());
    if request.args > WORDS_MAX && flag(b'E').is_none() {
        return Err(MANY_FLAGS);
    }
    rewrite::rewrite(request, out);
    if let Some((end, _)) = split_line(&out[start..]).filter(|_| flag(b'E').is_none()) {
        out.splice(start + end..start + end, format!(" E{}", setting.token).into_bytes());
    }
    let token = flag(b'E').and_then(unsigned).unwrap_or(setting.token);
    let deadline = flag(b'T').map(|time| deadline_of(setting.times.seconds_of(time), setting.now));
    Ok(match (request.command.name, flag(b'I').or(flag(b'x')), flag(b'M')) {
        ("mg", ..) => Change::Touch(deadline),
        ("md", None, _) => Change::Deletion,
        ("ms", None, mode @ (None | Some(b"S" | b"E" | b"R"))) => {
            let flags = flag(b'F').and_then(unsigned).unwrap_or(0) as u32;
            let item = Item { token, flags, is_base64: flag(b'b').is_some(), ..Item::default() };
            Change::Put { item, data, deadline: deadline.flatten(), is_add: mode == Some(b"E") }
        }
        _ => Change::Update(token),
    })
}
