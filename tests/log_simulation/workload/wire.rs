//! Turns the model's commands into requests, and replies and stored keys into the model's words.
//!
//! The model's word `TEXT~LENGTH` stands for a value in which so many tildes follow the text.

use dynomite_protocol::Database;
use dynomite_protocol::resp::encode;

use crate::datastore::{Datastore, frames, texts};
use crate::model::{Level, Outcome, Type, Value, Words};

/// Executes the commands in its arguments, each of which follows the number of its words.
const SCRIPT: &str = "local replies, at = {}, 1 while at <= #ARGV do local words = tonumber(ARGV[at]) \
    replies[#replies + 1] = redis.call(ARGV[at + 1], KEYS[1], unpack(ARGV, at + 2, at + words)) at = at + words + 1 end \
    return replies";
const LIMITER: &str = "local count = redis.call('INCRBY', KEYS[1], ARGV[1]) \
    if count == tonumber(ARGV[1]) then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end return count";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Plain,
    Transaction,
    Script,
    Limiter,
    Rename,
    Flush,
}

fn expanded(word: &str) -> String {
    match word.split_once('~') {
        Some((text, length)) => text.to_owned() + &"~".repeat(length.parse().expect("a length")),
        None => word.to_owned(),
    }
}

fn shortened(words: Words) -> Words {
    let shorten = |word: String| match word.trim_end_matches('~') {
        text if text.len() < word.len() => format!("{text}~{}", word.len() - text.len()),
        _ => word,
    };
    words.into_iter().map(shorten).collect()
}

pub fn write_settings(level: Level, database: Database, out: &mut Vec<u8>) {
    let level = ["dc_one", "dc_quorum", "dc_each_safe_quorum"][level as usize];
    encode::command(&["DYNO_CONFIG:CONN_CONSISTENCY", level], out);
    encode::command(&["SELECT", &database.number().to_string()], out);
}

pub fn write(key: &str, commands: &[Words], form: Form, out: &mut Vec<u8>) {
    let mut send = |head: &[&str], rest: &[String]| {
        let words = head.iter().map(|word| (*word).to_owned()).chain(rest.iter().map(|word| expanded(word)));
        encode::command(&words.collect::<Vec<_>>(), out);
    };
    let first = &commands[0];
    match form {
        Form::Plain => send(&[&first[0], key], &first[1..]),
        Form::Flush => send(&["FLUSHDB"], &[]),
        Form::Limiter => send(&["EVAL", LIMITER, "1", key], &first[1..]),
        Form::Script => {
            let counted = commands.iter().flat_map(|words| [vec![words.len().to_string()], words.clone()].concat());
            send(&["EVAL", SCRIPT, "1", key], &counted.collect::<Vec<_>>());
        }
        Form::Transaction => {
            send(&["MULTI"], &[]);
            commands.iter().for_each(|words| send(&[&words[0], key], &words[1..]));
            send(&["EXEC"], &[]);
        }
        Form::Rename => {
            let other = format!("{{{key}}}{}", first[2..].concat());
            send(&["MULTI"], &[]);
            send(&[&first[1], &other], &first[2..]);
            send(&["RENAME", &other, key], &[]);
            send(&["EXEC"], &[]);
        }
    }
}

/// Returns the reply of each command, or the first error.
pub fn read(bytes: &[u8], form: Form) -> Result<Vec<Words>, String> {
    let last = frames(bytes).last().unwrap_or_default();
    let elements = last.iter().position(|byte| *byte == b'\n').map_or(last, |end| &last[end + 1..]);
    let replies: Vec<&[u8]> = match form {
        Form::Plain | Form::Flush | Form::Limiter => vec![last],
        Form::Transaction | Form::Script | Form::Rename => frames(elements).collect(),
    };
    match frames(bytes).chain(replies.iter().copied()).find(|reply| reply.starts_with(b"-")) {
        Some(error) => Err(String::from_utf8_lossy(&error[1..]).trim_end().to_owned()),
        None => Ok(replies.iter().skip(usize::from(form == Form::Rename)).map(|one| shortened(texts(one))).collect()),
    }
}

/// Returns what a datastore has under a key.
pub fn outcome(datastore: &mut Datastore, key: &[u8], millis: u64) -> Outcome {
    let mut ask = |words: &[&[u8]]| datastore.ask(words, millis);
    let (kind, words) = match ask(&[b"TYPE", key])[0].as_str() {
        "string" => (Type::Text, shortened(ask(&[b"GET", key]))),
        "hash" => (Type::Hash, ask(&[b"HGETALL", key])),
        "set" => (Type::Set, ask(&[b"SMEMBERS", key])),
        "zset" => (Type::Sorted, ask(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"])),
        "list" => (Type::List, ask(&[b"LRANGE", key, b"0", b"-1"])),
        // Each entry has an id, one field and its value.
        "stream" => (Type::Stream, ask(&[b"XRANGE", key, b"-", b"+"]).into_iter().skip(2).step_by(3).collect()),
        _ => return Outcome::default(),
    };
    let value = Value::read(kind, &words).unwrap_or(Value { kind, items: Vec::new() });
    Outcome { value: Some(value), deadline: ask(&[b"PEXPIRETIME", key])[0].parse().ok() }
}
