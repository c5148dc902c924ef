//! The effects of stream commands whose result depends on the datastore's clock.

use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::replay::xadd_id;

use super::forms::{Execution, Form, is_any};
use super::{Effect, Kind, Value};

/// Returns the number of consumers in a reply to XINFO GROUPS.
pub fn consumers(reply: &[u8]) -> i64 {
    Value::of(reply).list().iter().filter_map(|group| group.list().get(3)?.integer()).sum()
}

/// Returns true for an effect that delivers the next entries of a group, whichever those are.
pub fn reads_next_entries(command: &[u8]) -> bool {
    command.ends_with(b"\n>\r\n") && Arguments::of(command).next() == Some(b"XREADGROUP")
}

/// Returns the limit of an XTRIM with MAXLEN.
pub fn length_limit(command: &[u8]) -> Option<u64> {
    let mut words = Arguments::of(command);
    if !is_any(words.next()?, &["xtrim"]) || !is_any(words.nth(1)?, &["maxlen"]) {
        return None;
    }
    str::from_utf8(words.find(|word| *word != b"=")?).ok()?.parse().ok()
}

/// Returns such a trim with another limit.
pub fn with_length_limit(trim: &Effect, limit: u64) -> Effect {
    let (mut command, limit) = (Vec::new(), limit.min(i64::MAX.unsigned_abs()).to_string());
    let mut words: Vec<&[u8]> = Arguments::of(&trim.command).collect();
    let at = 3 + usize::from(words[3] == b"=");
    words[at] = limit.as_bytes();
    encode::command(&words, &mut command);
    Effect { command: command.into(), ..trim.clone() }
}

/// An idle time that no entry reaches.
const NEVER: &[u8] = b"4611686018427387904";

pub fn write_effects(execution: &mut Execution<'_>, words: &[&[u8]], out: &mut Vec<u8>) -> Option<()> {
    let (reply, form, request) = (Value::of(execution.reply), execution.form, execution.request);
    let [before, after] = std::mem::take(&mut execution.numbers);
    let counts = execution.probes.iter().zip(before.iter().zip(&after));
    let with_new_consumer: Vec<&[u8]> = counts.filter(|(_, (old, new))| old < new).map(|((key, _), _)| *key).collect();
    let mut write = |kind, key_at: usize, parts: &[&[&[u8]]]| {
        let words = parts.concat();
        let head = execution.head(kind, words[key_at]);
        super::Head { key_at: key_at as u8, ..head }.write_words(&words, out);
    };
    for key in with_new_consumer {
        let is_read = form == Form::ReadGroup;
        let at = if is_read { words.iter().position(|word| is_any(word, &["group"]))? + 1 } else { 2 };
        write(Kind::Other, 2, &[&[b"XGROUP", b"CREATECONSUMER", key], words.get(at..at + 2)?]);
    }
    match form {
        Form::StreamAdd => {
            let Some(id) = reply.text() else { return Some(()) };
            let (at, _) = xadd_id(request)?;
            write(Kind::StreamAdd, 1, &[&[b"XADD", words[1], id], &words[at + 1..]]);
            if let Some(trim) = words[..at].iter().skip(2).position(|word| is_any(word, &["maxlen", "minid"])) {
                let options = words[2 + trim..at].iter().chain(&words[2..2 + trim]);
                let options: Vec<&[u8]> = options.copied().filter(|word| !is_any(word, &["nomkstream"])).collect();
                write(Kind::Other, 1, &[&[b"XTRIM", words[1]], &options]);
            }
        }
        // A replica with the same stream delivers the same entries, and keeps the group's counters right.
        Form::ReadGroup => {
            let streams = request.keys().count();
            let (keys, ids) = words[words.len() - 2 * streams..].split_at(streams);
            // The reply does not say which of two ids of one stream it answers.
            if keys.iter().enumerate().any(|(at, key)| keys[..at].contains(key)) {
                return None;
            }
            let options = &words[1..words.len() - 2 * streams];
            let group = options.iter().position(|word| is_any(word, &["group"]))?;
            let others = options[..group].iter().chain(options.get(group + 3..)?);
            let no_ack: Vec<&[u8]> = others.copied().filter(|word| is_any(word, &["noack"])).collect();
            for stream in reply.list() {
                let [Value::Text(key), Value::List(entries)] = stream.list() else { continue };
                // With CLAIM, an entry that was delivered before has a count behind its fields and its idle time.
                let is_claimed =
                    |entry: &&Value<'_>| entry.list().get(3).and_then(Value::integer).is_some_and(|count| count > 0);
                let claimed = ids_of(&Value::List(entries.iter().filter(is_claimed).cloned().collect()));
                if !claimed.is_empty() {
                    write(Kind::Other, 1, &[&[b"XCLAIM", key], &options[group + 1..group + 3], &[b"0"], &claimed]);
                }
                let (id, count) =
                    (ids[keys.iter().position(|one| one == key)?], (entries.len() - claimed.len()).to_string());
                if entries.len() > claimed.len() {
                    let rest = [&b"COUNT"[..], count.as_bytes(), b"STREAMS", key, id];
                    write(
                        Kind::Other,
                        7 + no_ack.len(),
                        &[&[b"XREADGROUP"], &options[group..group + 3], &no_ack, &rest],
                    );
                }
                // This changes nothing behind that read, and replaces it at a replica whose stream differs.
                let new = ids_of(&Value::List(entries.iter().filter(|entry| !is_claimed(entry)).cloned().collect()));
                if let (b">", Some(last)) = (id, new.last()) {
                    let pending = if no_ack.is_empty() { [&new[..], &[b"FORCE"]].concat() } else { vec![*last] };
                    let claim = [b"XCLAIM", *key, options[group + 1], options[group + 2], NEVER];
                    write(Kind::Other, 1, &[&claim, &pending, &[b"JUSTID", b"LASTID", last]]);
                }
            }
        }
        Form::Claim => {
            let (claimed, claim) = (ids_of(&reply), [b"XCLAIM", words[1], words[2], words[3]]);
            let asked = words[5..].iter().take_while(|word| word.first().is_some_and(u8::is_ascii_digit)).count();
            let (asked, options) = words[5..].split_at(asked);
            if !claimed.is_empty() {
                write(Kind::Other, 1, &[&claim, &[b"0"], &claimed, options]);
            }
            // This claims nothing, and removes deleted entries from the pending ones, as the command has done.
            if claimed.len() < asked.len() {
                let last_id = options.iter().position(|word| is_any(word, &["lastid"]));
                let last_id = last_id.and_then(|at| options.get(at..at + 2)).unwrap_or_default();
                write(Kind::Other, 1, &[&claim, &[NEVER], asked, &[b"JUSTID"], last_id]);
            }
        }
        Form::AutoClaim => {
            let [claimed, deleted] = [1, 2].map(|at| reply.list().get(at).map_or_default(ids_of));
            let just_id: Vec<&[u8]> = words[6..].iter().copied().filter(|word| is_any(word, &["justid"])).collect();
            if !claimed.is_empty() {
                write(Kind::Other, 1, &[&[b"XCLAIM", words[1], words[2], words[3], b"0"], &claimed, &just_id]);
            }
            if !deleted.is_empty() {
                write(Kind::Other, 1, &[&[b"XACK", words[1], words[2]], &deleted]);
            }
        }
        _ => return None,
    }
    Some(())
}

/// Returns the ids of a list of entries, each with its fields or as an id alone.
fn ids_of<'a>(entries: &Value<'a>) -> Vec<&'a [u8]> {
    entries.list().iter().filter_map(|entry| entry.list().first().unwrap_or(entry).text()).collect()
}
