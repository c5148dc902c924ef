//! The commands with which nodes copy and compare keys: DUMP, RESTORE and the script of digests. The daemon's embedded datastore has none of
//! them. A dump is the command that makes the key, without its name.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash as _, Hasher as _};

use dynomite_embedded::redis::Store as Data;
use dynomite_replication::healing::compare;
use dynomite_tests::resp::Value;

use crate::oracle::name_and_version;

/// Returns the reply; `None`: it is none of these commands. `wrote` gets the words that a key holds now.
pub fn execute(data: &mut Data, words: &[&[u8]], millis: u64, wrote: &mut Vec<Vec<u8>>) -> Option<Vec<u8>> {
    match (words[0].to_ascii_uppercase().as_slice(), words) {
        (b"DUMP", [_, key]) => Some(match dump(data, key, millis) {
            Some(dump) => bulk(&dump),
            None => b"$-1\r\n".to_vec(),
        }),
        // The log's script for several dumps. No value here comes near its limit of bytes.
        (b"EVAL", [_, _, b"0", b"DUMPS", _, keys @ ..]) => {
            let dumps: Vec<_> = keys.iter().filter_map(|key| execute(data, &[b"DUMP", key], millis, wrote)).collect();
            Some([format!("*{}\r\n", keys.len()).into_bytes(), dumps.concat()].concat())
        }
        (b"RESTORE", [_, key, lives, dump, ..]) => {
            restore(data, key, lives, dump, millis, wrote);
            Some(b"+OK\r\n".to_vec())
        }
        (name @ (b"EVAL" | b"EVAL_RO"), [_, text, _, keys @ .., _])
            if *text == compare::command(&[], "0", name == b"EVAL_RO")[1] =>
        {
            let mut reply = format!("*{}\r\n", keys.len()).into_bytes();
            for key in keys {
                reply.extend(bulk(digest(data, key, millis).as_bytes()));
            }
            Some(reply)
        }
        _ => None,
    }
}

fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

fn ask(data: &mut Data, words: &[&[u8]], millis: u64) -> Value {
    let mut reply = Vec::new();
    data.execute(words, millis, &mut reply);
    Value::parse(&reply).map_or(Value::Null, |(value, _)| value)
}

fn bytes_of(value: &Value) -> Vec<u8> {
    if let Value::Bulk(bytes) = value { bytes.clone() } else { value.text().into_bytes() }
}

/// Equal keys have equal dumps.
pub fn dump(data: &mut Data, key: &[u8], millis: u64) -> Option<Vec<u8>> {
    let kind = ask(data, &[b"TYPE", key], millis).text();
    let (make, read): (&str, Vec<&[u8]>) = match kind.as_str() {
        "string" => ("SET", vec![b"GET", key]),
        "list" => ("RPUSH", vec![b"LRANGE", key, b"0", b"-1"]),
        "hash" => ("HSET", vec![b"HGETALL", key]),
        "set" => ("SADD", vec![b"SMEMBERS", key]),
        "zset" => ("ZADD", vec![b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]),
        _ => return None,
    };
    let held = ask(data, &read, millis);
    let mut elements: Vec<Vec<Vec<u8>>> = match &held {
        Value::Array(elements) => {
            let width = if matches!(make, "HSET" | "ZADD") { 2 } else { 1 };
            elements.chunks(width).map(|some| some.iter().map(bytes_of).collect()).collect()
        }
        value => vec![vec![bytes_of(value)]],
    };
    match make {
        "ZADD" => elements.iter_mut().for_each(|pair| pair.reverse()),
        "HSET" | "SADD" => elements.sort_unstable(),
        _ => {}
    }
    let words = elements.into_iter().flatten();
    Some([make.as_bytes().to_vec()].into_iter().chain(words).flat_map(|word| bulk(&word)).collect())
}

fn restore(data: &mut Data, key: &[u8], lives: &[u8], dump: &[u8], millis: u64, wrote: &mut Vec<Vec<u8>>) {
    let (mut words, mut at) = (Vec::new(), 0);
    while let Some((word, len)) = Value::parse(&dump[at..]) {
        words.push(bytes_of(&word));
        at += len;
    }
    words.insert(1, key.to_vec());
    ask(data, &[b"DEL", key], millis);
    ask(data, &words.iter().map(Vec::as_slice).collect::<Vec<_>>(), millis);
    if lives != b"0" {
        ask(data, &[b"PEXPIRE", key, lives], millis);
    }
    wrote.extend(words.into_iter().filter(|word| name_and_version(word).is_some()));
}

fn digest(data: &mut Data, key: &[u8], millis: u64) -> String {
    dump(data, key, millis).map_or_else(
        || "no".to_owned(),
        |dump| {
            let mut hasher = DefaultHasher::new();
            dump.hash(&mut hasher);
            let expires = !ask(data, &[b"PTTL", key], millis).text().starts_with('-');
            format!("{}{:018x}", if expires { 'e' } else { 'k' }, hasher.finish())
        },
    )
}
