//! The workloads as commands of Redis.

use std::io;

use super::{NOT_A_NUMBER, key_prefix, number};
use crate::history::{Action, Content, Outcome, Workload};
use crate::resp::{Connection, Reply};

const COMMAND_SCRIPT: &str = "return redis.call(unpack(ARGV))";
const COUNT_SCRIPT: &str = "return redis.call('zincrby', KEYS[1], 1, ARGV[1])";
const FAILING_SCRIPT: &str = "redis.call('zincrby', KEYS[1], 1, ARGV[1]) return redis.error_reply('BUSY by itself')";
const COUNT_SCRIPT_SHA1: &str = "5c1c5276dfa11b5a7a8c088619d91fd264979c2d";
const UNLOCK_SCRIPT: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";

pub fn send(
    connection: &mut Connection,
    workload: Workload,
    key: &str,
    action: Action,
    in_script: bool,
) -> io::Result<Outcome> {
    let head: &[&str] = if in_script { &["EVAL", COMMAND_SCRIPT, "1", key] } else { &[] };
    let write = |connection: &mut Connection, words: &[&str]| connection.call(&[head, words].concat());
    let value = match action {
        Action::Add(value) | Action::Write(value) | Action::Lock(value) | Action::Unlock(value) => value.to_string(),
        _ => String::new(),
    };
    let reply = match (action, workload) {
        (Action::Increment, Workload::Watch) => return increment_watched(connection, key),
        (Action::Add(_), Workload::Sets) => write(connection, &["SADD", key, &value])?,
        (Action::Add(_), Workload::Hashes) => write(connection, &["HSET", key, &value, "1"])?,
        (Action::Add(_), Workload::Streams) => write(connection, &["XADD", key, "*", "value", &value])?,
        (Action::Add(_), Workload::Scripts) => connection.call(&["EVAL", COUNT_SCRIPT, "1", key, &value])?,
        (Action::Add(_), Workload::CachedScripts) => {
            match connection.call(&["EVALSHA", COUNT_SCRIPT_SHA1, "1", key, &value])? {
                // Client libraries take NOSCRIPT to mean that nothing was executed.
                Reply::Error(text) if text.starts_with("NOSCRIPT") => {
                    connection.call(&["EVAL", COUNT_SCRIPT, "1", key, &value])?
                }
                reply => reply,
            }
        }
        (Action::Add(_), Workload::FailingScripts) => {
            match connection.call(&["EVAL", FAILING_SCRIPT, "1", key, &value])? {
                Reply::Error(text) if text == "BUSY by itself" => Reply::Nil,
                reply => reply,
            }
        }
        (Action::Add(_), _) => write(connection, &["RPUSH", key, &value])?,
        (Action::Increment, _) => write(connection, &["INCR", key])?,
        (Action::Write(_), _) => write(connection, &["SET", key, &value])?,
        (Action::Delete, _) => write(connection, &["DEL", key])?,
        (Action::Read, _) => connection.call(&read_command(workload, key))?,
        (Action::Lock(_), _) => write(connection, &["SET", key, &value, "NX"])?,
        (Action::Unlock(_), _) => connection.call(&["EVAL", UNLOCK_SCRIPT, "1", key, &value])?,
        (Action::Pop, _) => write(connection, &["LPOP", key])?,
    };
    Ok(match (action, reply) {
        (_, Reply::Error(text)) => Outcome::Unknown(text),
        (Action::Lock(_), Reply::Nil) => Outcome::Refused,
        (Action::Unlock(_), Reply::Text(deleted)) if deleted == "0" => Outcome::Refused,
        (Action::Read | Action::Pop | Action::Increment, reply) => Outcome::Done(content(workload, &reply).values),
        _ => Outcome::Done(Vec::new()),
    })
}

fn increment_watched(connection: &mut Connection, key: &str) -> io::Result<Outcome> {
    let mut prepare = || {
        connection.query(&["WATCH", key])?;
        let next = connection.query(&["GET", key])?.texts().first().map_or(0, |text| number(text)).saturating_add(1);
        connection.query(&["MULTI"])?;
        connection.query(&["SET", key, &next.to_string()])?;
        Ok::<_, io::Error>(next)
    };
    let next = match prepare() {
        Ok(next) => next,
        Err(error) => return Ok(Outcome::Failed(error.to_string())),
    };
    Ok(match connection.call(&["EXEC"])? {
        Reply::Nil => Outcome::Refused,
        Reply::Error(text) if text.starts_with("EXECABORT") => Outcome::Failed(text),
        Reply::Array(replies) if replies == [Reply::Text("OK".into())] => Outcome::Done(vec![next]),
        other => Outcome::Unknown(other.texts().join(" ")),
    })
}

/// Returns all keys of a workload that a datastore has.
pub fn read_all(datastore: &mut Connection, workload: Workload) -> io::Result<Vec<(String, Content)>> {
    let keys = datastore.query(&["KEYS", &format!("{}*", key_prefix(workload))])?;
    if workload == Workload::Idle && !keys.texts().is_empty() {
        let Reply::Array(values) = datastore.query(&[vec!["MGET"], keys.texts()].concat())? else {
            return Err(io::Error::other("the reply to MGET is no array"));
        };
        let contents = values.iter().map(|value| content(workload, value));
        return Ok(keys.texts().into_iter().map(String::from).zip(contents).collect());
    }
    let read = |key: &str| Ok((key.into(), content(workload, &datastore.query(&read_command(workload, key))?)));
    keys.texts().into_iter().map(read).collect()
}

fn read_command(workload: Workload, key: &str) -> Vec<&str> {
    match workload {
        Workload::Sets => vec!["SMEMBERS", key],
        Workload::Hashes => vec!["HGETALL", key],
        Workload::Scripts | Workload::CachedScripts | Workload::FailingScripts => {
            vec!["ZRANGE", key, "0", "-1", "WITHSCORES"]
        }
        Workload::Lists | Workload::Queues => vec!["LRANGE", key, "0", "-1"],
        Workload::Streams => vec!["XRANGE", key, "-", "+"],
        Workload::Counters
        | Workload::Watch
        | Workload::Registers
        | Workload::Deletes
        | Workload::Locks
        | Workload::Idle => {
            vec!["GET", key]
        }
    }
}

/// Returns the values in a reply. Those of unordered types are sorted.
fn content(workload: Workload, reply: &Reply) -> Content {
    let texts = reply.texts();
    let mut content = Content::default();
    match workload {
        // A field or member stands once for each execution that it has counted, up to two.
        Workload::Hashes | Workload::Scripts | Workload::CachedScripts | Workload::FailingScripts => {
            let executions = |pair: &[&str]| vec![number(pair[0]); if pair.get(1) == Some(&"1") { 1 } else { 2 }];
            content.values = texts.chunks(2).flat_map(executions).collect();
        }
        Workload::Streams => {
            let entry = |entry: &[&str]| (entry[0].to_owned(), entry.get(2).map_or(NOT_A_NUMBER, |text| number(text)));
            (content.stream_ids, content.values) = texts.chunks(3).map(entry).unzip();
        }
        _ => content.values = texts.into_iter().map(number).collect(),
    }
    if matches!(workload, Workload::Sets | Workload::Hashes) {
        content.values.sort_unstable();
    }
    content
}
