//! Commands whose effect depends on the datastore that executes them: SPOP removes random members, `XADD key *` creates
//! an id, LPOP removes the element that is the first one there, and SET NX writes if there is nothing. One replica executes them. Its
//! reply shows the effect, and the other replicas get a command with the same effect.
//! Owns: how such commands are parsed, and which commands replay them. Knows nothing of: replicas, levels.
//!
//! Replicas get the writes of different nodes in different orders, so their lists may have different heads for a moment.
//! If each of them executed LPOP by itself, two clients could get the same element, and another one would be lost. So the
//! others remove the element by its value.

mod conditional;

use std::sync::LazyLock;

use super::head::{ValueHead, number};
use super::{encode, options, results, transaction};
use crate::Protocol;
use crate::commands::{Flags, Keys, Leader, ONE, PopFrom, Replay};
use crate::keys::stream_options;
use crate::memcache;
use crate::request::Request;

/// Limit for the arguments that Lua passes to a command from a table (it has room for 8000).
const ARGUMENTS_MAX: u32 = 7000;

/// The files describe the scripts. C peers get the text with every request.
static XADD_APPEND: LazyLock<String> = LazyLock::new(|| lean(include_str!("replay/xadd_append.lua").lines()));
static XADD_INSERT: LazyLock<String> = LazyLock::new(|| lean(include_str!("replay/xadd_insert.lua").lines()));
pub static REMOVE_ELEMENTS: LazyLock<String> =
    LazyLock::new(|| lean(include_str!("replay/remove_elements.lua").lines()));
pub static MOVE_ELEMENT: LazyLock<String> = LazyLock::new(|| lean(include_str!("replay/move_element.lua").lines()));
pub(crate) static MOVE_MEMBER: LazyLock<String> =
    LazyLock::new(|| lean(include_str!("replay/move_member.lua").lines()));
static REMOVE_VALUE: LazyLock<String> = LazyLock::new(|| lean(include_str!("replay/remove_value.lua").lines()));
static CLAIM_ENTRIES: LazyLock<String> = LazyLock::new(|| lean(include_str!("replay/claim_entries.lua").lines()));

/// Returns true if one replica must execute the request before the others.
pub fn is_needed(request: &Request<'_>) -> bool {
    match request.command.replay() {
        _ if results::is_needed(request) => true,
        None => false,
        Some(Replay::AddEntry) => makes_id(request),
        Some(Replay::Set | Replay::Copy) => conditional::has_condition(request),
        Some(Replay::Item) => memcache::replay::is_needed(request),
        Some(_) => true,
    }
}

/// Returns true for clients' scripts. All replicas execute them, the leader first: its reply is the one that counts.
pub fn is_script(request: &Request<'_>) -> bool {
    matches!(request.command.leader, Leader::Executes(Replay::Script))
}

/// Extends `replay` to memcached, in a cluster with so many datacenters. With several, the `add` of memcached keeps its condition,
/// because it would otherwise reset a counter that another datacenter has just created.
pub fn replay_among(datacenters: usize, request: &Request<'_>, reply: &[u8], out: &mut Vec<u8>) -> Option<Vec<u8>> {
    match request.protocol {
        Protocol::Memcache => memcache::replay::replay(request, reply, datacenters > 1, out),
        Protocol::Resp => replay(request, reply, out),
    }
}

/// Returns true if the request may go to a leader that has not answered an equal command for its key yet. Writes of memcached may
/// not, because different replicas can decide them.
pub fn may_follow_at_once(request: &Request<'_>) -> bool {
    is_needed(request) && request.command.replay() != Some(Replay::Item)
}

/// Returns true if a replica that may have executed the request must not get its replay as well. Removing something twice is
/// harmless, unlike an increment and most that a transaction or a script may do.
pub fn is_once(request: &Request<'_>) -> bool {
    matches!(request.command.replay(), Some(Replay::Script | Replay::Transaction | Replay::Item))
}

/// Returns true if all replicas execute the request with the same effect, but only one of their replies is right for the client.
pub fn is_answered_by_leader(request: &Request<'_>) -> bool {
    match request.command.leader {
        Leader::Needless => false,
        Leader::Answers => true,
        Leader::Executes(Replay::Item) => memcache::replay::is_answered_by_leader(request),
        // SET with GET.
        Leader::Executes(replay) => matches!(replay, Replay::Script | Replay::Set),
    }
}

/// Returns true if the reply says that a write has created a key or a field, which it does only where there is none.
pub fn has_taken_lock(request: &Request<'_>, reply: &[u8]) -> bool {
    match request.command.replay() {
        _ if results::is_needed(request) => false,
        Some(Replay::Item) => memcache::replay::has_added(request.frame, reply),
        Some(Replay::Set) => conditional::has_option(request, b"nx") && conditional::has_set(request, reply),
        Some(Replay::Unconditional(name, _)) => name != "RENAME" && found(reply) == Some(1),
        _ => false,
    }
}

/// Returns true if every replica that executes the request answers with the same status.
pub fn says_ok(request: &Request<'_>) -> bool {
    request.command.has(Flags::SAYS_OK) || request.command.replay() == Some(Replay::Set) && request.args == 3
}

/// Returns true for XADD with the id `*`.
fn makes_id(request: &Request<'_>) -> bool {
    request.args <= ARGUMENTS_MAX && xadd_id(request).is_some_and(|(_, id)| id == b"*")
}

/// Returns the id of XADD and its position among the arguments.
pub fn xadd_id<'a>(request: &Request<'a>) -> Option<(usize, &'a [u8])> {
    let at = options::end(request)?;
    Some((at, request.argument(at)?))
}

/// Appends the command for the first replica, if it differs from the request. `datacenter` is the position of this
/// datacenter among `datacenters`: each of them may add to a stream at the same time.
pub fn first(request: &Request<'_>, datacenter: usize, datacenters: usize, out: &mut Vec<u8>) {
    if let Some((frames, replies)) = results::observed(request) {
        return out.extend(transaction::pack(&frames, replies).unwrap_or_default());
    }
    let (true, Some(Replay::AddEntry), Some((at, _)), Some(key)) =
        (datacenters > 1, request.command.replay(), xadd_id(request), request.key)
    else {
        return out.extend_from_slice(request.frame);
    };
    let numbers = [datacenters, datacenter, at - 1].map(|number| number.to_string());
    let head = [b"EVAL", XADD_APPEND.as_bytes(), b"1", key];
    let rest = request.arguments().skip(2);
    write(head.into_iter().chain(numbers.iter().map(String::as_bytes)).chain(rest), 5 + request.args as usize, out);
}

/// Appends the command that has the same effect on another replica, and returns the reply that the first replica would
/// give to it. Returns `None` if there was no effect.
pub fn replay(request: &Request<'_>, reply_frame: &[u8], out: &mut Vec<u8>) -> Option<Vec<u8>> {
    if results::is_needed(request) {
        return transaction::replay(&results::frames_of(request)?, reply_frame, out);
    }
    let form = request.command.replay()?;
    if form == Replay::Script {
        // A script that fails may have written before. One that is not known has not run, and one that has written cannot be killed.
        let has_run = !reply_frame.starts_with(b"-NOSCRIPT") && !reply_frame.starts_with(b"-ERR Script killed by user");
        out.extend_from_slice(if has_run { request.frame } else { b"" });
        return has_run.then(|| b"+OK\r\n".to_vec());
    }
    let (reply, key) = (ReplyElement::of(reply_frame)?, request.key?);
    match form {
        Replay::Script | Replay::Result | Replay::Item => None,
        Replay::Set | Replay::Copy | Replay::Unconditional(..) => conditional::replay(request, reply_frame, out),
        Replay::RemoveValue => {
            let ReplyElement::Text(value) = reply else { return None };
            write([b"EVAL", REMOVE_VALUE.as_bytes(), b"1", key, value].into_iter(), 5, out);
            Some(b":1\r\n".to_vec())
        }
        Replay::MoveMember => {
            let (destination, member) = (request.argument(2)?, request.argument(3)?);
            found(reply_frame).filter(|count| *count > 0 && destination != key)?;
            write([b"EVAL", MOVE_MEMBER.as_bytes(), b"2", key, destination, member].into_iter(), 6, out);
            Some(b":1\r\n".to_vec())
        }
        Replay::Transaction => transaction::replay(transaction::unpack(request.frame)?.0, reply_frame, out),
        Replay::AddEntry => replay_xadd(request, &reply, out),
        // Another replica may not know yet that a consumer has the entries. The first one does.
        Replay::Acknowledge => {
            out.extend_from_slice(request.frame);
            found(reply_frame).filter(|count| *count > 0).map(|_| reply_frame.to_vec())
        }
        Replay::ReadGroup | Replay::Claim | Replay::AutoClaim => replay_claim(request, &reply, out),
        Replay::MoveElement { has_ends } => {
            let ReplyElement::Text(element) = reply else { return None };
            let words: Vec<&[u8]> = request.arguments().collect();
            let is =
                |at: usize, word: &str| words.get(at).is_some_and(|text| text.eq_ignore_ascii_case(word.as_bytes()));
            let end = if has_ends && is(3, "left") { HEAD } else { TAIL };
            let push: &[u8] = if has_ends && is(4, "right") { b"RPUSH" } else { b"LPUSH" };
            let destination = *words.get(2)?;
            let words = [b"EVAL", MOVE_ELEMENT.as_bytes(), b"2", key, destination, end, push, element];
            write(words.into_iter(), words.len(), out);
            Some(b":1\r\n".to_vec())
        }
        Replay::Pop(from) => {
            let mut texts = Vec::new();
            reply.collect_texts(&mut texts);
            // Commands with several keys say from which one they have taken something.
            let names_key = request.command.keys != ONE;
            let (key, taken) = if names_key { texts.split_first()? } else { (&key, &texts[..]) };
            if taken.is_empty() {
                return None;
            }
            replay_removal(request, from, key, taken, out)
        }
    }
}

/// Returns how much a replica has found of what a replayed command removes, according to its reply.
pub fn found(reply: &[u8]) -> Option<i64> {
    super::elements::integer(reply)
}

/// Returns the part of a replayed command that removes something: a replica that had nothing to remove gets it again.
pub fn removal_alone(replayed: &Request<'_>) -> Vec<u8> {
    let words: Vec<&[u8]> = replayed.arguments().collect();
    match words[..] {
        [_, script, _, source, _, end, _, element] if script == MOVE_ELEMENT.as_bytes() => {
            let mut frame = Vec::new();
            write([b"LREM", source, end, element].into_iter(), 4, &mut frame);
            frame
        }
        [_, script, _, source, _, member] if script == MOVE_MEMBER.as_bytes() => {
            let mut frame = Vec::new();
            write([b"SREM", source, member].into_iter(), 3, &mut frame);
            frame
        }
        _ => replayed.frame.to_vec(),
    }
}

const HEAD: &[u8] = b"1";
const TAIL: &[u8] = b"-1";

/// `taken` are members, elements, or members of a sorted set, each with its score.
fn replay_removal(
    request: &Request<'_>,
    from: PopFrom,
    key: &[u8],
    taken: &[&[u8]],
    out: &mut Vec<u8>,
) -> Option<Vec<u8>> {
    let count = match from {
        PopFrom::Set => {
            write([b"SREM", key].into_iter().chain(taken.iter().copied()), 2 + taken.len(), out);
            taken.len()
        }
        PopFrom::SortedSet => {
            let members = taken.iter().copied().step_by(2);
            let count = members.len();
            write([b"ZREM", key].into_iter().chain(members), 2 + count, out);
            count
        }
        _ => {
            let end = if pops_head(request, from)? { HEAD } else { TAIL };
            match taken {
                [element] => write([b"LREM", key, end, element].into_iter(), 4, out),
                _ => {
                    let head = [b"EVAL", REMOVE_ELEMENTS.as_bytes(), b"1", key, end];
                    write(head.into_iter().chain(taken.iter().copied()), 5 + taken.len(), out);
                }
            }
            taken.len()
        }
    };
    let mut answer = Vec::new();
    encode::integer(count as i64, &mut answer);
    Some(answer)
}

/// Returns true if a pop of a list takes from its head. `None`: the arguments are invalid.
pub(super) fn pops_head(request: &Request<'_>, from: PopFrom) -> Option<bool> {
    let (PopFrom::NamedEnd, Keys::Counted { count }) = (from, request.command.keys) else {
        return Some(from == PopFrom::Head);
    };
    let keys: usize = std::str::from_utf8(request.argument(count.into())?).ok()?.parse().ok()?;
    Some(request.argument(keys.checked_add(usize::from(count) + 1)?)?.eq_ignore_ascii_case(b"left"))
}

fn replay_xadd(request: &Request<'_>, reply: &ReplyElement<'_>, out: &mut Vec<u8>) -> Option<Vec<u8>> {
    let (&ReplyElement::Text(id), (at, _), key) = (reply, xadd_id(request)?, request.key?) else { return None };
    // A replica without the stream must create it.
    let is_option = |argument: &&[u8]| !argument.eq_ignore_ascii_case(b"nomkstream");
    let options: Vec<&[u8]> = request.arguments().take(at).skip(2).filter(is_option).collect();
    let fields = request.args as usize - at - 1;
    let number = options.len().to_string();
    let head = [b"EVAL", XADD_INSERT.as_bytes(), b"1", key, id, number.as_bytes()];
    let rest = options.iter().copied().chain(request.arguments().skip(at + 1));
    write(head.into_iter().chain(rest), 6 + options.len() + fields, out);
    let mut answer = Vec::new();
    encode::bulk(id, &mut answer);
    Some(answer)
}

/// Entries that a consumer of a group has got. A consumer that only reads again what it has changes nothing.
fn replay_claim(request: &Request<'_>, reply: &ReplyElement<'_>, out: &mut Vec<u8>) -> Option<Vec<u8>> {
    let words: Vec<&[u8]> = request.arguments().collect();
    let mut streams: Vec<(&[u8], Vec<&[u8]>)> = Vec::new();
    let mut needs_no_ack: &[u8] = b"0";
    match (request.command.replay()?, reply) {
        (Replay::Claim, entries) => streams.push((request.key?, entries.ids())),
        (Replay::AutoClaim, ReplyElement::List(parts)) => streams.push((request.key?, parts.get(1)?.ids())),
        (_, ReplyElement::List(parts)) => {
            let first = stream_options(words.iter().copied()).streams? + 1;
            let (keys, from) = words.get(first..)?.split_at((words.len() - first) / 2);
            if words[4..first].iter().any(|word| word.eq_ignore_ascii_case(b"noack")) {
                needs_no_ack = b"1";
            }
            for part in parts {
                let ReplyElement::List(stream) = part else { return None };
                let [ReplyElement::Text(key), entries] = &stream[..] else { return None };
                if keys.iter().zip(from).any(|(one, from)| one == key && *from == b">") {
                    streams.push((key, entries.ids()));
                }
            }
        }
        _ => return None,
    }
    streams.retain(|(_, ids)| !ids.is_empty());
    let count: usize = streams.iter().map(|(_, ids)| ids.len()).sum();
    if count == 0 {
        return None;
    }
    let (keys, counts) = (streams.len().to_string(), streams.iter().map(|(_, ids)| ids.len().to_string()));
    let counts: Vec<String> = counts.collect();
    let head = [b"EVAL", CLAIM_ENTRIES.as_bytes(), keys.as_bytes()];
    let head = head.into_iter().chain(streams.iter().map(|(key, _)| *key));
    let ids = streams.iter().zip(&counts);
    let ids = ids.flat_map(|((_, ids), count)| [count.as_bytes()].into_iter().chain(ids.iter().copied()));
    // The group and the consumer are in the same places in all these commands.
    let rest = [*words.get(2)?, *words.get(3)?, needs_no_ack].into_iter().chain(ids);
    write(head.chain(rest), 6 + 2 * streams.len() + count, out);
    let mut answer = Vec::new();
    encode::integer(count as i64, &mut answer);
    Some(answer)
}

/// A part of a reply. Nulls, numbers and statuses are of no interest.
enum ReplyElement<'a> {
    Text(&'a [u8]),
    List(Vec<ReplyElement<'a>>),
    Other,
}

impl<'a> ReplyElement<'a> {
    fn of(reply: &'a [u8]) -> Option<ReplyElement<'a>> {
        ReplyElement::read(reply, &mut 0)
    }

    fn read(reply: &'a [u8], at: &mut usize) -> Option<ReplyElement<'a>> {
        let kind = *reply.get(*at)?;
        let ValueHead::Number { value, next } = number(reply, *at + 1) else {
            let line = reply[*at..].iter().position(|&byte| byte == b'\n')?;
            *at += line + 1;
            return Some(ReplyElement::Other);
        };
        *at = next;
        let Ok(size) = usize::try_from(value) else { return Some(ReplyElement::Other) };
        match kind {
            b'$' => {
                let text = reply.get(next..next.checked_add(size)?)?;
                *at = next + size + 2;
                Some(ReplyElement::Text(text))
            }
            b'*' => (0..size).map(|_| ReplyElement::read(reply, at)).collect::<Option<_>>().map(ReplyElement::List),
            _ => Some(ReplyElement::Other),
        }
    }

    fn collect_texts(&self, texts: &mut Vec<&'a [u8]>) {
        match self {
            ReplyElement::Text(text) => texts.push(text),
            ReplyElement::List(parts) => parts.iter().for_each(|part| part.collect_texts(texts)),
            ReplyElement::Other => {}
        }
    }

    /// Returns the ids of a list of entries, each with its fields or as an id alone.
    fn ids(&self) -> Vec<&'a [u8]> {
        let ReplyElement::List(entries) = self else { return Vec::new() };
        let id = |entry: &ReplyElement<'a>| match entry {
            ReplyElement::Text(id) => Some(*id),
            ReplyElement::List(parts) => match parts.first() {
                Some(ReplyElement::Text(id)) => Some(*id),
                _ => None,
            },
            ReplyElement::Other => None,
        };
        entries.iter().filter_map(id).collect()
    }
}

fn write<'a>(words: impl Iterator<Item = &'a [u8]>, count: usize, out: &mut Vec<u8>) {
    encode::array_head(count, out);
    words.for_each(|word| encode::bulk(word, out));
}

/// Removes comments and indentation from a script, because its text is sent with every request.
fn lean<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    let lines = lines.map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("--"));
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Decoded, Limits};
    use crate::resp::arguments::Arguments;
    use crate::resp::decode::Decoder;

    /// Formats a frame as words, with scripts as the names of their files.
    fn words(frame: &[u8]) -> String {
        let words = Arguments::of(frame).map(|word| match word {
            word if word == XADD_APPEND.as_bytes() => "append".to_owned(),
            word if word == XADD_INSERT.as_bytes() => "insert".to_owned(),
            word if word == REMOVE_ELEMENTS.as_bytes() => "remove".to_owned(),
            word if word == MOVE_ELEMENT.as_bytes() => "move".to_owned(),
            word if word == CLAIM_ENTRIES.as_bytes() => "claim".to_owned(),
            word if word == MOVE_MEMBER.as_bytes() => "move".to_owned(),
            word if word == REMOVE_VALUE.as_bytes() => "remove".to_owned(),
            word => String::from_utf8_lossy(word).into_owned(),
        });
        words.collect::<Vec<_>>().join(" ")
    }

    /// `reply` is that of the first replica, `|` stands for CR LF; `replayed` is the command for the others.
    #[track_caller]
    fn check(line: &str, first_of_two: &str, reply: &str, replayed: &str, answer: &str) {
        let (mut decoder, text) = (Decoder::default(), format!("{line}\r\n"));
        let Decoded::Request { request, .. } = decoder.decode(text.as_bytes(), &Limits::default()) else {
            panic!("{line}")
        };
        assert!(is_needed(&request), "{line}");
        let (mut alone, mut of_two, mut out) = (Vec::new(), Vec::new(), Vec::new());
        first(&request, 0, 1, &mut alone);
        assert_eq!(words(&alone), line);
        first(&request, 1, 2, &mut of_two);
        assert_eq!(words(&of_two), first_of_two);
        let answered = replay(&request, reply.replace('|', "\r\n").as_bytes(), &mut out).unwrap_or_default();
        assert_eq!((words(&out).as_str(), answered.as_slice()), (replayed, answer.replace('|', "\r\n").as_bytes()));
        // Complete frames.
        for frame in [&of_two, &out] {
            let mut decoder = Decoder::default();
            let decoded = decoder.decode(frame, &Limits::default());
            assert!(
                frame.is_empty() || matches!(decoded, Decoded::Request { consumed, .. } if consumed == frame.len())
            );
        }
    }

    #[test]
    fn randomly_popped_members() {
        check("spop s", "spop s", "$1|a|", "SREM s a", ":1|");
        check("spop s", "spop s", "$-1|", "", "");
        check("spop s 3", "spop s 3", "*2|$1|a|$1|b|", "SREM s a b", ":2|");
        check("spop s 3", "spop s 3", "*0|", "", "");
    }

    #[test]
    fn elements_and_members_from_one_end() {
        for (line, reply, replayed, answer) in [
            ("lpop l", "$1|a|", "LREM l 1 a", ":1|"),
            ("rpop l", "$1|a|", "LREM l -1 a", ":1|"),
            ("lpop l 2", "*2|$1|a|$1|b|", "EVAL remove 1 l 1 a b", ":2|"),
            ("lpop l 2", "*-1|", "", ""),
            ("blpop k l 0", "*2|$1|l|$1|a|", "LREM l 1 a", ":1|"),
            ("brpop l 0", "*-1|", "", ""),
            ("lmpop 2 left l RIGHT", "*2|$1|l|*1|$1|a|", "LREM l -1 a", ":1|"),
            ("blmpop 0 1 l left count 2", "*2|$1|l|*2|$1|a|$1|b|", "EVAL remove 1 l 1 a b", ":2|"),
            ("zpopmin z", "*2|$1|a|$1|5|", "ZREM z a", ":1|"),
            ("zpopmax z 2", "*4|$1|a|$1|5|$1|b|$1|4|", "ZREM z a b", ":2|"),
            ("zpopmax z 2", "*0|", "", ""),
            ("bzpopmin y z 0", "*3|$1|z|$1|a|$1|5|", "ZREM z a", ":1|"),
            ("zmpop 1 z min count 2", "*2|$1|z|*2|*2|$1|a|$1|5|*2|$1|b|$1|6|", "ZREM z a b", ":2|"),
            ("bzmpop 0 1 z min", "*-1|", "", ""),
            ("lmove l m right LEFT", "$1|a|", "EVAL move 2 l m -1 LPUSH a", ":1|"),
            ("blmove l m left right 0", "$1|a|", "EVAL move 2 l m 1 RPUSH a", ":1|"),
            ("rpoplpush l m", "$1|a|", "EVAL move 2 l m -1 LPUSH a", ":1|"),
            ("brpoplpush l m 0", "*-1|", "", ""),
        ] {
            check(line, line, reply, replayed, answer);
        }
    }

    #[test]
    fn conditions_are_decided_once() {
        for (line, reply, replayed, answer) in [
            ("set k v ex 9 nx", "+OK|", "SET k v ex 9", "+OK|"),
            ("set k nx NX", "$-1|", "", ""),
            ("set k xx xx", "+OK|", "SET k xx", "+OK|"),
            ("set k v nx get", "$-1|", "SET k v", "+OK|"),
            ("set k v nx get", "$1|o|", "", ""),
            ("set k v xx get", "$1|o|", "SET k v", "+OK|"),
            ("set k v xx get", "$-1|", "", ""),
            ("setnx k v", ":1|", "SET k v", "+OK|"),
            ("setnx k v", ":0|", "", ""),
            ("hsetnx h f v", ":1|", "HSET h f v", ":0|"),
            ("msetnx a 1 b 2", ":1|", "MSET a 1 b 2", "+OK|"),
            ("renamenx a b", ":1|", "RENAME a b", "+OK|"),
            ("copy a b", ":1|", "COPY a b REPLACE", ":0|"),
            ("rpushx l v", ":4|", "RPUSH l v", ":0|"),
            ("lpushx l v", ":0|", "", ""),
            ("smove s t m", ":1|", "EVAL move 2 s t m", ":1|"),
            ("smove s t m", ":0|", "", ""),
            ("smove s s m", ":1|", "", ""),
            ("getdel k", "$1|v|", "EVAL remove 1 k v", ":1|"),
            ("getdel k", "$-1|", "", ""),
        ] {
            check(line, line, reply, replayed, answer);
        }
    }

    #[test]
    fn entries_of_a_group_have_one_consumer() {
        let read = "xreadgroup group g c count 2 streams x y > 0";
        let reply = "*2|*2|$1|x|*1|*2|$3|1-1|*2|$1|f|$1|v|*2|$1|y|*1|*2|$3|2-1|*-1|";
        check(read, read, reply, "EVAL claim 1 x g c 0 1 1-1", ":1|");
        let read = "xreadgroup group g c noack streams x y > >";
        check(read, read, reply, "EVAL claim 2 x y g c 1 1 1-1 1 2-1", ":2|");
        check(read, read, "*-1|", "", "");
        let claim = "xclaim x g c 0 1-1 2-1 justid";
        check(claim, claim, "*2|$3|1-1|$3|2-1|", "EVAL claim 1 x g c 0 2 1-1 2-1", ":2|");
        let claim = "xautoclaim x g c 0 0-0";
        let reply = "*3|$3|0-0|*1|*2|$3|1-1|*2|$1|f|$1|v|*0|";
        check(claim, claim, reply, "EVAL claim 1 x g c 0 1 1-1", ":1|");
    }

    #[test]
    fn entries_with_an_id_of_their_own() {
        let id = "$3|5-1|";
        check("xadd x * f v", "EVAL append 1 x 2 1 1 * f v", id, "EVAL insert 1 x 5-1 0 f v", id);
        check(
            "xadd x nomkstream MAXLEN ~ 9 limit 3 * f v g w",
            "EVAL append 1 x 2 1 7 nomkstream MAXLEN ~ 9 limit 3 * f v g w",
            id,
            "EVAL insert 1 x 5-1 5 MAXLEN ~ 9 limit 3 f v g w",
            id,
        );
        check(
            "xadd x minid 4-0 * f v",
            "EVAL append 1 x 2 1 3 minid 4-0 * f v",
            id,
            "EVAL insert 1 x 5-1 2 minid 4-0 f v",
            id,
        );
        check("xadd x nomkstream * f v", "EVAL append 1 x 2 1 2 nomkstream * f v", "$-1|", "", "");
    }

    #[test]
    fn others_do_the_same_everywhere() {
        for line in [
            "xadd x 5-1 f v",
            "xadd x maxlen 4 5-1 * v",
            "srem s a",
            "lpush l a",
            "set k v ex 9",
            "copy a b replace",
            "xadd x maxlen 4 limit 3",
        ] {
            let (mut decoder, text) = (Decoder::default(), format!("{line}\r\n"));
            let Decoded::Request { request, .. } = decoder.decode(text.as_bytes(), &Limits::default()) else {
                panic!("{line}")
            };
            assert!(!is_needed(&request), "{line}");
        }
    }
}
