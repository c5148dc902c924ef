//! The effects of stream commands whose result depends on the datastore's clock.

use dynomite_protocol::Request;

use super::forms::{Execution, Form, is_any};
use super::{Kind, Value};

/// Returns the position of the id in XADD. `None`: an option before it is unknown.
pub fn id_position(xadd: &Request<'_>) -> Option<usize> {
    let mut words = xadd.arguments().enumerate().skip(2);
    while let Some((at, word)) = words.next() {
        if is_any(word, &["maxlen", "minid"]) {
            if matches!(words.next()?.1, b"=" | b"~") {
                words.next()?;
            }
        } else if is_any(word, &["limit"]) {
            words.next()?;
        } else if !is_any(word, &["nomkstream", "keepref", "delref", "acked"]) {
            return word.first().is_some_and(|first| matches!(first, b'*' | b'0'..=b'9')).then_some(at);
        }
    }
    None
}

/// An idle time that no entry reaches.
const NEVER: &[u8] = b"4611686018427387904";

pub fn write_effects(execution: &mut Execution<'_>, words: &[&[u8]], out: &mut Vec<u8>) -> Option<()> {
    let (reply, form, request) = (Value::of(execution.reply), execution.form, execution.request);
    let mut write = |kind, key_at: usize, parts: &[&[&[u8]]]| {
        let words = parts.concat();
        let head = execution.head(kind, words[key_at]);
        super::Head { key_at: key_at as u8, ..head }.write_words(&words, out);
    };
    match form {
        Form::StreamAdd => {
            let Some(id) = reply.text() else { return Some(()) };
            let at = id_position(request)?;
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
                let (id, count) = (ids[keys.iter().position(|one| one == key)?], entries.len().to_string());
                if !entries.is_empty() {
                    let rest = [&b"COUNT"[..], count.as_bytes(), b"STREAMS", key, id];
                    write(
                        Kind::Other,
                        7 + no_ack.len(),
                        &[&[b"XREADGROUP"], &options[group..group + 3], &no_ack, &rest],
                    );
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
            let [claimed, deleted] = [1, 2].map(|at| reply.list().get(at).map(ids_of).unwrap_or_default());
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
