//! The scripts of read repair as functions. Each has the same effect on the store as the Lua text in
//! `protocol::resp::repair` has on a Redis; `tests/against_redis/repair.rs` compares them call by call.
//! Owns: nothing; the recorded times are sorted sets in the store. `protocol::resp::repair` explains their meaning.

mod write_times;

use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::repair::{REMEMBERED_MILLIS, Script};

use super::arguments::{Argv, count, null, ok};
use super::error::{CommandError, CommandResult};
use super::script::NativeScript;
use super::store::Store;
use crate::number::parse_integer;
use write_times::{NewerTimes, ScriptReply, WriteTimes, is_newer, number_of, too_late};

pub fn scripts() -> [NativeScript; Script::ALL.len()] {
    Script::ALL.map(|name| NativeScript {
        text: name.text(),
        sha1: std::str::from_utf8(name.sha()).expect("digits are text"),
        run: match name {
            Script::Get => get,
            Script::GetField => get_field,
            Script::Set => set,
            Script::SetMany => set_many,
            Script::Remove => remove,
            Script::Put => put,
            Script::RemoveFields => remove_fields,
            Script::Run => run,
            Script::Stamp => stamp,
            Script::Clean => clean,
        },
    })
}

/// The error for a call that `protocol::resp::repair` did not create.
const NOT_OURS: CommandError = CommandError::of("ERR wrong arguments for this script");
/// Number of fields per call: more do not fit on Lua's stack.
const FIELDS_MAX: usize = 500;
/// Above this value Lua's numbers are not exact.
const EXACT_MAX: u64 = 1 << 53;

fn get(store: &mut Store, keys: Argv<'_>, args: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let (mut write_times, keys) = WriteTimes::of(store, keys)?;
    let key = word(keys, 0)?;
    let value = write_times.ask(&[word(args, 0)?, key]);
    if value.is_error() {
        return Ok(value.write(out));
    }
    let mut status = if value.is_nothing() { b"G" } else { b"E" };
    let mut time = write_times.score(write_times.first, key)?;
    if time.is_none() {
        time = write_times.score(write_times.second, key)?;
        status = if time.is_some() { b"R" } else { b"X" };
    }
    write_times.held(key, status, time.as_deref(), &value, args.len() > 3, out)
}

fn get_field(store: &mut Store, keys: Argv<'_>, args: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let (mut write_times, keys) = WriteTimes::of(store, keys)?;
    let (key, field) = (word(keys, 0)?, word(args, 3)?);
    let value = write_times.ask(&[word(args, 0)?, key, field]);
    if value.is_error() {
        return Ok(value.write(out));
    }
    let (added, removed) = write_times.kept_of(key);
    let mut time = match write_times.score(write_times.second, key)? {
        None => write_times.score(&removed, field)?,
        known => known,
    };
    let mut status = b"R";
    if time.is_none() {
        let written = write_times.score(write_times.first, key)?;
        status = b"E";
        if written.is_some() && !write_times.exists(key) {
            (status, time) = (b"G", written);
        } else {
            if written.is_some() {
                time = write_times.score(&added, field)?;
            }
            if time.is_none() || value.is_nothing() || value.number() == Some(0) {
                (status, time) = (b"X", None);
            }
        }
    }
    write_times.held(key, status, time.as_deref(), &value, args.len() > 4, out)
}

fn set(store: &mut Store, keys: Argv<'_>, args: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let (mut write_times, keys) = WriteTimes::of(store, keys)?;
    let (key, condition, stamp) = (word(keys, 0)?, word(args, 1)?, word(args, 2)?);
    let time = number_of(stamp)?;
    let command = [&[word(args, 0)?, key], &args[3..]].concat();
    if condition != b"0" && write_times.exists(key) == (condition == b"nx") {
        return Ok(write_times.ask(&command).write(out));
    }
    let gone = write_times.score(write_times.second, key)?;
    let known = match &gone {
        None => write_times.score(write_times.first, key)?,
        gone => gone.clone(),
    };
    if let Some(known) = known.filter(|known| is_newer(known, time)) {
        return Ok(too_late(&[known], out));
    }
    let reply = write_times.ask(&command);
    if !reply.is_error() {
        write_times.record_write(key, stamp, gone.is_some())?;
        write_times.tidy(write_times.first, write_times.second, time)?;
    }
    Ok(reply.write(out))
}

fn set_many(store: &mut Store, keys: Argv<'_>, args: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let (mut write_times, keys) = WriteTimes::of(store, keys)?;
    let stamp = word(args, 2)?;
    let (time, mut late) = (number_of(stamp)?, NewerTimes::default());
    for (at, key) in keys.iter().enumerate() {
        let gone = write_times.score(write_times.second, key)?;
        let known = match &gone {
            None => write_times.score(write_times.first, key)?,
            gone => gone.clone(),
        };
        if late.takes(known.as_deref(), time) {
            continue;
        }
        let reply = write_times.ask(&[b"SET", key, word(args, 3 + at)?]);
        if reply.is_error() {
            return Ok(reply.write(out));
        }
        write_times.record_write(key, stamp, gone.is_some())?;
    }
    write_times.tidy(write_times.first, write_times.second, time)?;
    Ok(late.or(out, ok))
}

fn remove(store: &mut Store, keys: Argv<'_>, args: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let (mut write_times, keys) = WriteTimes::of(store, keys)?;
    let (command, stamp) = (word(args, 0)?, word(args, 2)?);
    let (time, mut late, mut result) = (number_of(stamp)?, NewerTimes::default(), None);
    for key in keys {
        let known = write_times.score(write_times.second, key)?;
        if late.takes(known.as_deref(), time) {
            continue;
        }
        let reply = write_times.ask(&[command, key]);
        if reply.is_error() {
            return Ok(reply.write(out));
        }
        result = match (result.as_ref().and_then(ScriptReply::number), reply.number()) {
            (Some(before), Some(more)) => Some(ScriptReply::of_number(before + more)),
            _ => Some(reply),
        };
        if !write_times.has_newer(write_times.first, key, time)? {
            write_times.call(&[b"ZADD", write_times.first, stamp, key])?;
        }
        if known.is_some() {
            write_times.call(&[b"ZREM", write_times.second, key])?;
        }
        write_times.forget(key)?;
    }
    write_times.tidy(write_times.second, write_times.first, time)?;
    Ok(late.or(out, |out| match &result {
        Some(result) => result.write(out),
        None => null(out),
    }))
}

/// An element is a member, a field and its value, or a score and its member.
fn put(store: &mut Store, keys: Argv<'_>, args: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let (mut write_times, keys) = WriteTimes::of(store, keys)?;
    let (key, command, stamp) = (word(keys, 0)?, word(args, 0)?, word(args, 3)?);
    let (options, count) = (size_of(args, 1)?, size_of(args, 2)?);
    let time = number_of(stamp)?;
    let gone = write_times.score(write_times.second, key)?;
    if let Some(gone) = gone.clone().filter(|gone| is_newer(gone, time)) {
        return Ok(too_late(&[gone], out));
    }
    let (added, removed) = write_times.kept_of(key);
    let width = if command == b"SADD" { 1 } else { 2 };
    let place = usize::from(command == b"ZADD");
    let is_fresh = !write_times.exists(key);
    if options > 0 {
        let kind = write_times.ask(&[b"ZCARD", key]);
        if kind.is_error() {
            return Ok(write_times.ask(&[&[command, key], args.get(5..).unwrap_or_default()].concat()).write(out));
        }
    }
    let options_at = args.get(5..5 + options).ok_or(NOT_OURS)?;
    let elements = args.get(5 + options..5 + options + count * width).ok_or(NOT_OURS)?;
    let (mut late, mut sum, mut reply, mut is_stamped) = (NewerTimes::default(), 0, None, false);
    for chunk in elements.chunks(FIELDS_MAX * width) {
        let mut call = [&[command, key], options_at].concat();
        let mut names = Vec::new();
        for element in chunk.chunks(width) {
            let name = element[place];
            let dropped = write_times.score(&removed, name)?;
            let known = match &dropped {
                None => write_times.score(&added, name)?,
                dropped => dropped.clone(),
            };
            if !late.takes(known.as_deref(), time) {
                let before = if options > 0 { write_times.score(key, name)? } else { None };
                names.push((name, dropped.is_some(), before));
                call.extend_from_slice(element);
            }
        }
        if names.is_empty() {
            continue;
        }
        let reported = write_times.ask(&call);
        if reported.is_error() {
            return Ok(reported.write(out));
        }
        sum += reported.number().unwrap_or_default();
        reply = Some(reported);
        for (name, was_dropped, before) in names {
            if options == 0 || write_times.score(key, name)? != before {
                write_times.call(&[b"ZADD", &added, stamp, name])?;
                if was_dropped {
                    write_times.call(&[b"ZREM", &removed, name])?;
                }
                is_stamped = true;
            }
        }
    }
    if is_stamped {
        if !write_times.has_newer(write_times.first, key, time)? {
            write_times.call(&[b"ZADD", write_times.first, stamp, key])?;
        }
        if gone.is_some() {
            write_times.call(&[b"ZREM", write_times.second, key])?;
        }
        let ttl = word(args, 4)?;
        if is_fresh && number_of(ttl)? > 0.0 {
            write_times.call(&[b"PEXPIRE", key, ttl])?;
        }
        write_times.tidy(write_times.first, write_times.second, time)?;
    }
    Ok(late.or(out, |out| match reply {
        Some(reply) if reply.number().is_some() => encode::integer(sum, out),
        Some(reply) => reply.write(out),
        None => null(out),
    }))
}

fn remove_fields(store: &mut Store, keys: Argv<'_>, args: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let (mut write_times, keys) = WriteTimes::of(store, keys)?;
    let (key, command, stamp) = (word(keys, 0)?, word(args, 0)?, word(args, 2)?);
    let fields = args.get(3..3 + size_of(args, 1)?).ok_or(NOT_OURS)?;
    let time = number_of(stamp)?;
    let (removed, added) = write_times.kept_of(key);
    let (mut late, mut sum) = (NewerTimes::default(), 0);
    for chunk in fields.chunks(FIELDS_MAX) {
        let mut call = vec![command, key];
        let mut were_there = Vec::new();
        for &name in chunk {
            let known = write_times.score(&added, name)?;
            if !late.takes(known.as_deref(), time) {
                call.push(name);
                were_there.push(known.is_some());
            }
        }
        if were_there.is_empty() {
            continue;
        }
        let reply = write_times.ask(&call);
        if reply.is_error() {
            return Ok(reply.write(out));
        }
        sum += reply.number().unwrap_or_default();
        for (name, was_there) in call[2..].iter().zip(were_there) {
            if !write_times.has_newer(&removed, name, time)? {
                write_times.call(&[b"ZADD", &removed, stamp, name])?;
            }
            if was_there {
                write_times.call(&[b"ZREM", &added, name])?;
            }
        }
    }
    write_times.forget_before(&removed, time - REMEMBERED_MILLIS as f64)?;
    write_times.call(&[b"PEXPIRE", &removed, REMEMBERED_MILLIS.to_string().as_bytes()])?;
    if !write_times.exists(key) {
        write_times.call(&[b"ZREM", write_times.second, key])?;
        write_times.call(&[b"DEL", &added])?;
    }
    write_times.tidy(write_times.second, write_times.first, time)?;
    Ok(late.or(out, |out| encode::integer(sum, out)))
}

/// The script gets a role for each key: `-` is read, `k` is changed, `o` is overwritten completely.
fn run(store: &mut Store, keys: Argv<'_>, args: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let (mut write_times, keys) = WriteTimes::of(store, keys)?;
    let (roles, stamp, probe) = (word(args, 1)?, word(args, 2)?, word(args, 4)?);
    let fields = args.get(6..6 + size_of(args, 5)?).ok_or(NOT_OURS)?;
    let keys = keys.get(..roles.len()).ok_or(NOT_OURS)?;
    let there: Vec<bool> = keys.iter().map(|key| write_times.exists(key)).collect();
    let reply = write_times.ask(&[&[word(args, 0)?], &args[6 + fields.len()..]].concat());
    let is_quiet = word(args, 3)? == b"1" && reply.number().is_some_and(|number| number <= 0);
    if reply.is_error() || is_quiet {
        return Ok(reply.write(out));
    }
    let (first, second) = (write_times.first, write_times.second);
    for ((key, role), was_there) in keys.iter().zip(roles).zip(there).filter(|((_, role), _)| **role != b'-') {
        let exists = write_times.exists(key);
        if exists {
            write_times.changed(first, second, key, stamp)?;
        } else if was_there {
            write_times.changed(second, first, key, stamp)?;
        }
        if *role == b'o' || !exists {
            write_times.forget(key)?;
            continue;
        }
        let (added, removed) = write_times.kept_of(key);
        for name in fields {
            let value = write_times.call(&[probe, key, name])?;
            if !value.is_nothing() && value.number() != Some(0) {
                write_times.shift(&added, &removed, name, stamp)?;
            } else if write_times.score(&added, name)?.is_some() {
                write_times.shift(&removed, &added, name, stamp)?;
            }
        }
    }
    write_times.tidy(first, second, number_of(stamp)?)?;
    if reply.number().is_some_and(|number| number.unsigned_abs() >= EXACT_MAX) {
        let whole = match fields.first() {
            Some(field) => write_times.call(&[b"HGET", word(keys, 0)?, field])?,
            None => write_times.call(&[b"GET", word(keys, 0)?])?,
        };
        return Ok(whole.write(out));
    }
    Ok(reply.write(out))
}

fn stamp(store: &mut Store, keys: Argv<'_>, args: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let (mut write_times, keys) = WriteTimes::of(store, keys)?;
    let (first, second, stamp) = (write_times.first, write_times.second, word(args, 2)?);
    for key in keys {
        if write_times.exists(key) {
            write_times.changed(first, second, key, stamp)?;
        } else if write_times.score(first, key)?.is_some() {
            write_times.changed(second, first, key, stamp)?;
            write_times.forget(key)?;
        }
    }
    write_times.tidy(first, second, number_of(stamp)?)?;
    Ok(ok(out))
}

fn clean(store: &mut Store, keys: Argv<'_>, args: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let (mut write_times, keys) = WriteTimes::of(store, keys)?;
    let (fields, time) = (size_of(args, 1)?, number_of(word(args, 2)?)?);
    let (_, of_fields) = write_times.kept_of(word(keys, 0)?);
    let (index, names) = match fields {
        0 => (write_times.second, keys),
        _ => (of_fields.as_slice(), args.get(3..3 + fields).ok_or(NOT_OURS)?),
    };
    let mut cleaned = 0;
    for name in names {
        if write_times.score(index, name)?.is_some_and(|known| !is_newer(&known, time)) {
            write_times.call(&[b"ZREM", index, name])?;
            cleaned += 1;
        }
    }
    Ok(count(cleaned, out))
}

fn word(words: Argv<'_>, at: usize) -> CommandResult<&[u8]> {
    words.get(at).copied().ok_or(NOT_OURS)
}

fn size_of(words: Argv<'_>, at: usize) -> CommandResult<usize> {
    let size = parse_integer(word(words, at)?).and_then(|size| usize::try_from(size).ok());
    size.filter(|size| *size <= words.len()).ok_or(NOT_OURS)
}
