//! Checks that each reply on a shared connection belongs to the request that waits for it.
//! Owns: what the outstanding requests allow as a reply. Knows nothing of: clients, and what happens after a mismatch.
//!
//! memcached's replies have no ids. If it answers one request twice or not at all, all later replies are shifted, and
//! clients would get the values of other keys. `rewrite` and `for_datastore` avoid the known causes. These rules hold
//! whatever the cause is:
//!
//! - A `VALUE` names its key, which must be one of the request's.
//! - The values of `mg`, `ma`, `me`, `incr` and `decr` name no key. So `MARKER` is sent before each of these requests,
//!   and a value is accepted only directly after the marker's reply. A surplus reply takes the place of the marker's
//!   reply. After a missing reply, the marker's reply arrives at a request that does not allow it.
//! - Every reply must be of a kind that its command has.

use std::borrow::Cow;
use std::collections::VecDeque;

use super::KEY_BYTES_MAX;
use super::commands::{self, Form};
use super::line::{Words, decode_base64, split_line, unsigned};
use super::reply::is_error;

/// A request that every version of memcached answers, and that changes no statistics.
pub const MARKER: &[u8] = b"version\r\n";
/// memcached discards all replies that it has not sent yet when it sends this error.
const REPLIES_DISCARDED: &[u8] = b"SERVER_ERROR out of memory writing get response";
/// Stands in a request where `for_datastore` has removed the flag `k`. No canonical request contains it.
const GAP: &[u8] = b"  ";
/// The memory for lines that an idle connection keeps.
const IDLE_BYTES_MAX: usize = 64 << 10;

/// The outstanding requests of one connection, in order.
#[derive(Debug, Default)]
pub struct Pairing {
    awaited: VecDeque<AwaitedReply>,
    /// The command lines that are needed again, one after the other.
    lines: VecDeque<u8>,
    /// The last reply was that of a marker.
    is_after_marker: bool,
    /// The datastore has answered a marker. Before that it may refuse all requests, for lack of a login or of
    /// connections.
    has_greeted: bool,
}

#[derive(Clone, Copy, Debug)]
struct AwaitedReply {
    /// `None`: a command that is not in the table.
    verb: Option<u16>,
    /// The length of its part of `Pairing::lines`.
    line_len: usize,
}

/// Returns the form of a canonical request for the datastore itself. Peers get the canonical form, which is the only
/// one that C nodes accept.
pub fn for_datastore(frame: &[u8]) -> Cow<'_, [u8]> {
    match frame {
        // memcached 1.6.40 takes this key for the option, and does not answer.
        b"delete noreply\r\n" => Cow::Borrowed(b"delete noreply 0\r\n"),
        [b'm', b'g', b' ', ..] => without_key_flag(frame).map_or(Cow::Borrowed(frame), Cow::Owned),
        _ => Cow::Borrowed(frame),
    }
}

/// Replaces the flag `k` by blanks if the key contains a line end. memcached returns a key in base64 only if `ms` has
/// stored the item, and otherwise writes the line end into its reply. `with_key_flag` adds the key instead.
fn without_key_flag(frame: &[u8]) -> Option<Vec<u8>> {
    let mut flags = Words::of(frame).skip(1);
    let text = flags.next()?;
    flags.clone().find(|flag| flag[0] == b'b')?;
    let mut key = [0; KEY_BYTES_MAX];
    let len = decode_base64(text, &mut key)?;
    // memcached refuses a repeated flag.
    let mut echoes = flags.filter(|flag| flag[0] == b'k');
    let flag = echoes.next().filter(|_| echoes.next().is_none() && key[..len].contains(&b'\n'))?;
    let at = flag.as_ptr() as usize - frame.as_ptr() as usize;
    let mut changed = frame.to_vec();
    changed[at..at + flag.len()].fill(b' ');
    Some(changed)
}

/// Returns true if `MARKER` must be sent directly before this request.
pub fn needs_marker(frame: &[u8]) -> bool {
    verb_of(frame).is_some_and(has_value_without_key)
}

fn has_value_without_key(verb: u16) -> bool {
    matches!(verb, commands::MG | commands::MA | commands::ME | commands::INCR | commands::DECR)
}

fn verb_of(frame: &[u8]) -> Option<u16> {
    commands::find(first_word(frame)).map(|row| row.command.verb.0)
}

fn first_word(frame: &[u8]) -> &[u8] {
    &frame[..frame.iter().position(|&byte| byte <= b' ').unwrap_or(frame.len())]
}

fn is_classic_read(verb: u16) -> bool {
    matches!(commands::ROWS[usize::from(verb)].form, Form::Get | Form::GetAndTouch)
}

impl Pairing {
    /// Notes a frame that was queued for the datastore.
    pub fn on_request(&mut self, frame: &[u8]) {
        let verb = verb_of(frame);
        let is_kept = verb.is_some_and(|verb| is_classic_read(verb) || verb == commands::MG && gap_in(frame).is_some());
        let line = if is_kept { frame } else { &[] };
        self.lines.extend(line);
        self.awaited.push_back(AwaitedReply { verb, line_len: line.len() });
    }

    /// Takes the next reply, and returns it in the form for the client. `None`: it does not belong to the oldest
    /// request, and the connection must not be used again. `is_whole`: false for the end of a reply that was too large
    /// to keep.
    pub fn on_reply<'a>(&mut self, reply: &'a [u8], is_whole: bool) -> Option<Cow<'a, [u8]>> {
        let AwaitedReply { verb, line_len } = self.awaited.pop_front()?;
        let is_marker = verb == Some(commands::VERSION) && reply.starts_with(b"VERSION ");
        let is_after_marker = std::mem::replace(&mut self.is_after_marker, is_marker);
        self.has_greeted |= is_marker;
        if self.lines.as_slices().0.len() < line_len {
            self.lines.make_contiguous();
        }
        let line = &self.lines.as_slices().0[..line_len];
        let paired = match verb.filter(|_| is_whole) {
            None => Some(Cow::Borrowed(reply)),
            Some(commands::VERSION) if self.has_greeted && !is_marker => None,
            Some(verb) if is_error(reply) => may_fail_with(verb, reply).then_some(Cow::Borrowed(reply)),
            Some(verb) if has_value_without_key(verb) && !is_after_marker => None,
            Some(verb) if is_classic_read(verb) => has_only_keys_of(verb, line, reply).then_some(Cow::Borrowed(reply)),
            Some(verb) if !may_answer_with(verb, first_word(reply)) => None,
            Some(_) if line.is_empty() => Some(Cow::Borrowed(reply)),
            Some(_) => with_key_flag(line, reply).map(Cow::Owned),
        };
        self.lines.drain(..line_len);
        if self.lines.is_empty() && self.lines.capacity() > IDLE_BYTES_MAX {
            self.lines = VecDeque::new();
        }
        paired
    }
}

fn may_fail_with(verb: u16, error: &[u8]) -> bool {
    // A bare `ERROR` says that memcached has not understood a line. Older versions lack these commands. All versions
    // know the others, except `ms`, whose data such a version takes for another command.
    let may_be_unknown = || {
        use commands::{GAT, GATS, MA, MD, ME, MG, STATS};
        matches!(verb, GAT | GATS | MG | MD | MA | ME | STATS)
    };
    !error.starts_with(REPLIES_DISCARDED) && (error != b"ERROR\r\n" || may_be_unknown())
}

/// `code`: the first word of a reply that is not an error.
fn may_answer_with(verb: u16, code: &[u8]) -> bool {
    match commands::ROWS[usize::from(verb)].form {
        Form::Store | Form::Cas => matches!(code, b"STORED" | b"NOT_STORED" | b"EXISTS" | b"NOT_FOUND"),
        Form::Arithmetic => code == b"NOT_FOUND" || unsigned(code).is_some(),
        Form::Touch => matches!(code, b"TOUCHED" | b"NOT_FOUND"),
        Form::Delete => matches!(code, b"DELETED" | b"NOT_FOUND"),
        Form::Meta if verb == commands::MG => matches!(code, b"VA" | b"HD" | b"EN"),
        Form::Meta if verb == commands::MA => matches!(code, b"VA" | b"HD" | b"NF" | b"NS" | b"EX"),
        Form::Meta | Form::MetaStore => matches!(code, b"HD" | b"NF" | b"NS" | b"EX"),
        Form::MetaDebug => matches!(code, b"ME" | b"EN"),
        Form::Flush | Form::Setting => code == b"OK",
        Form::Open => matches!(code, b"STAT" | b"ITEM" | b"PREFIX" | b"END" | b"OK" | b"RESET"),
        Form::Bare => matches!(code, b"VERSION" | b"MN"),
        Form::Get | Form::GetAndTouch => matches!(code, b"VALUE" | b"END"),
    }
}

/// Returns true if every value in the reply is that of a key in the request's `line`.
fn has_only_keys_of(verb: u16, line: &[u8], reply: &[u8]) -> bool {
    let all = Words::of(line).skip(if matches!(verb, commands::GAT | commands::GATS) { 2 } else { 1 });
    // Values come in the order of the keys, so the search goes on where it was. `merge` allows another order, too.
    let mut ahead = all.clone();
    super::merge::keys_in(reply).all(|key| {
        ahead.any(|asked| asked == key) || {
            ahead = all.clone();
            ahead.any(|asked| asked == key)
        }
    })
}

fn gap_in(line: &[u8]) -> Option<usize> {
    line.windows(GAP.len()).position(|window| window == GAP)
}

/// Inserts the key into the reply to a request from `without_key_flag`. Flags are returned in the order of the request.
pub fn with_key_flag(line: &[u8], reply: &[u8]) -> Option<Vec<u8>> {
    let mut before = Words::of_line(&line[..gap_in(line)?]).skip(1);
    let key = before.next()?;
    let (text, _) = split_line(reply)?;
    let head = if reply.starts_with(b"VA") { 2 } else { 1 };
    let is_before = |&(place, word): &(usize, &[u8])| place < head || before.clone().any(|flag| flag[0] == word[0]);
    let (_, last) = Words::of_line(&reply[..text]).enumerate().take_while(is_before).last()?;
    let (start, rest) = reply.split_at(last.as_ptr() as usize - reply.as_ptr() as usize + last.len());
    Some([start, b" k", key, b" b", rest].concat())
}

#[cfg(test)]
mod tests;
