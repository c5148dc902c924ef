//! The streams of Redis 7.0, without consumer groups.

use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;

use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;

use super::keyspace::Keyspace;
use super::{NULL, OK, Refused, is, number};

/// Each command with its number of words. A negative number is a minimum.
#[rustfmt::skip]
const COMMANDS: &[(&str, i64)] = &[
    ("xadd", -5), ("xdel", -3), ("xinfo", -2), ("xlen", 2), ("xrange", -4), ("xrevrange", -4), ("xsetid", -3), ("xtrim", -4),
];
/// A trim with `~` removes only whole nodes of so many entries.
const NODE_ENTRIES: usize = 100;
const INVALID_ID: &str = "ERR Invalid stream ID specified as stream command argument";
const SYNTAX: &str = "ERR syntax error";
const NO_KEY: &str = "ERR no such key";

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Id(u64, u64);

impl fmt::Display for Id {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.0, self.1)
    }
}

impl Id {
    const MAX: Id = Id(u64::MAX, u64::MAX);

    /// `missing` is the sequence number of an id that has only a time.
    fn parse(word: &[u8], missing: u64) -> Result<Id, Refused> {
        let mut parts = word.splitn(2, |byte| *byte == b'-').map(|part| number(part).map_err(|_| INVALID_ID));
        Ok(Id(parts.next().ok_or(INVALID_ID)??, parts.next().unwrap_or(Ok(missing))?))
    }

    /// Parses one end of a range. `step` moves an excluded id into the range.
    fn parse_end(word: &[u8], missing: u64, step: i128) -> Result<Id, Refused> {
        match word {
            b"-" => Ok(Id::default()),
            b"+" => Ok(Id::MAX),
            [b'(', rest @ ..] => Id::parse(rest, missing)?.moved(step).ok_or_else(|| {
                format!("ERR invalid {} ID for the interval", if step > 0 { "start" } else { "end" }).into()
            }),
            _ => Id::parse(word, missing),
        }
    }

    fn moved(self, step: i128) -> Option<Id> {
        let moved = (u128::from(self.0) << 64 | u128::from(self.1)).checked_add_signed(step)?;
        Some(Id((moved >> 64) as u64, moved as u64))
    }

    fn write(self, out: &mut Vec<u8>) {
        encode::bulk(self.to_string().as_bytes(), out);
    }
}

/// An id, and the fields as a RESP array.
type Entry = (Id, Rc<[u8]>);

fn entry(id: Id, fields: &[&[u8]]) -> Entry {
    let mut encoded = Vec::new();
    encode::command(fields, &mut encoded);
    (id, encoded.into())
}

fn write_entry((id, fields): &Entry, out: &mut Vec<u8>) {
    encode::array_head(2, out);
    id.write(out);
    out.extend_from_slice(fields);
}

#[derive(Clone, Default)]
pub struct Stream {
    entries: VecDeque<Entry>,
    last: Id,
    added: u64,
    max_deleted: Id,
}

impl Stream {
    /// Returns XADD, the three counters, and for each entry its id, the number of its further words, and those.
    pub fn dump(&self) -> Vec<u8> {
        let (mut words, mut count, mut dump) = (Vec::new(), 4, Vec::new());
        for (id, fields) in &self.entries {
            let len = Arguments::of(fields).count();
            id.write(&mut words);
            encode::bulk(len.to_string().as_bytes(), &mut words);
            Arguments::of(fields).for_each(|word| encode::bulk(word, &mut words));
            count += 2 + len;
        }
        encode::array_head(count, &mut dump);
        let head = ["XADD".to_owned(), self.last.to_string(), self.added.to_string(), self.max_deleted.to_string()];
        head.iter().for_each(|word| encode::bulk(word.as_bytes(), &mut dump));
        dump.append(&mut words);
        dump
    }

    /// Takes the words of a dump behind XADD.
    pub fn of_dump(words: &[&[u8]]) -> Option<Stream> {
        let ([last, added, max_deleted], mut rest) = words.split_first_chunk()?;
        let (id, mut entries) = (|word| Id::parse(word, 0).ok(), VecDeque::new());
        while let Some(([name, len], behind)) = rest.split_first_chunk() {
            let (fields, behind) = behind.split_at_checked(number(len).ok()?)?;
            entries.push_back(entry(id(name)?, fields));
            rest = behind;
        }
        Some(Stream { entries, last: id(last)?, added: number(added).ok()?, max_deleted: id(max_deleted)? })
    }

    /// Returns the number of entries before an id.
    fn rank(&self, id: Id) -> usize {
        self.entries.partition_point(|(other, _)| *other < id)
    }

    fn trim(&mut self, options: &Options) -> usize {
        let mut count = match options.keeps {
            None => 0,
            Some(Keeps::Last(len)) => self.entries.len().saturating_sub(len),
            Some(Keeps::From(id)) => self.rank(id),
        };
        if options.is_approximate {
            count = count.min(options.limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX));
            count -= if count < self.entries.len() { count % NODE_ENTRIES } else { 0 };
        }
        self.entries.drain(..count).len()
    }
}

#[derive(Clone, Copy)]
enum Keeps {
    Last(usize),
    From(Id),
}

/// The options of XADD and XTRIM.
#[derive(Default)]
struct Options {
    keeps: Option<Keeps>,
    is_approximate: bool,
    limit: Option<usize>,
    needs_stream: bool,
}

impl Options {
    /// Takes the options from the start of `words`.
    fn take(words: &mut &[&[u8]]) -> Result<Options, Refused> {
        let mut options = Options::default();
        let count = |word, name| {
            usize::try_from(number::<i64>(word)?)
                .map_err(|_| Refused::from(format!("ERR The {name} argument must be >= 0.")))
        };
        loop {
            *words = match *words {
                [name, rest @ ..] if (is(name, "maxlen") || is(name, "minid")) && !rest.is_empty() => {
                    if options.keeps.is_some() {
                        return Err(
                            format!("{SYNTAX}, MAXLEN and MINID options at the same time are not compatible").into()
                        );
                    }
                    options.is_approximate = matches!(rest, [b"~", _, ..]);
                    let rest = &rest[usize::from(matches!(rest, [b"~" | b"=", _, ..]))..];
                    options.keeps = Some(match is(name, "maxlen") {
                        true => Keeps::Last(count(rest[0], "MAXLEN")?),
                        false => Keeps::From(Id::parse(rest[0], 0)?),
                    });
                    &rest[1..]
                }
                [name, limit, rest @ ..] if is(name, "limit") => {
                    options.limit = Some(count(limit, "LIMIT")?);
                    rest
                }
                [name, rest @ ..] if is(name, "nomkstream") => {
                    options.needs_stream = true;
                    rest
                }
                _ if options.limit.is_some() && !options.is_approximate => {
                    return Err(format!("{SYNTAX}, LIMIT cannot be used without the special ~ option").into());
                }
                _ => return Ok(options),
            };
        }
    }
}

pub fn is_command(name: &[u8]) -> bool {
    COMMANDS.iter().any(|(known, _)| is(name, known))
}

fn wrong_count(name: &[u8]) -> Refused {
    format!("ERR wrong number of arguments for '{}' command", name.to_ascii_lowercase().escape_ascii()).into()
}

/// Executes one of `COMMANDS`, whose `name` is in upper case.
pub fn run(
    keyspace: &mut Keyspace,
    name: &[u8],
    words: &[&[u8]],
    millis: u64,
    out: &mut Vec<u8>,
) -> Result<(), Refused> {
    let fits = |count: i64| if count < 0 { words.len() as i64 >= -count } else { words.len() as i64 == count };
    if !COMMANDS.iter().any(|(known, count)| is(name, known) && fits(*count)) {
        return Err(wrong_count(name));
    }
    let (key, mut rest) = (words[1], &words[2..]);
    let count = match name {
        b"XADD" => return add(keyspace, key, rest, millis, out),
        b"XRANGE" | b"XREVRANGE" => return range(keyspace, words, name == b"XREVRANGE", millis, out),
        b"XSETID" => return set_id(keyspace, key, rest, millis).map(|()| out.extend_from_slice(OK)),
        b"XINFO" => return info(keyspace, &words[1..], millis, out),
        b"XLEN" => keyspace.stream(key, millis)?.map_or(0, |stream| stream.entries.len()),
        b"XDEL" => keyspace.stream(key, millis)?.map_or(Ok(0), |stream| delete(Rc::make_mut(stream), rest))?,
        _ => {
            let options = Options::take(&mut rest)?;
            if !rest.is_empty() || options.needs_stream {
                return Err(SYNTAX.into());
            }
            keyspace.stream(key, millis)?.map_or(0, |stream| Rc::make_mut(stream).trim(&options))
        }
    };
    encode::integer(count as i64, out);
    Ok(())
}

fn add(
    keyspace: &mut Keyspace,
    key: &[u8],
    mut words: &[&[u8]],
    millis: u64,
    out: &mut Vec<u8>,
) -> Result<(), Refused> {
    let options = Options::take(&mut words)?;
    let (id, fields) = words.split_first().ok_or_else(|| wrong_count(b"XADD"))?;
    let time = id.strip_suffix(b"-*");
    let given = (*id != b"*").then(|| Id::parse(time.unwrap_or(id), 0)).transpose()?;
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(wrong_count(b"XADD"));
    }
    if given == Some(Id::default()) && time.is_none() {
        return Err("ERR The ID specified in XADD must be greater than 0-0".into());
    }
    if keyspace.stream(key, millis)?.is_none() && !options.needs_stream {
        keyspace.insert_stream(key, Stream::default(), millis);
    }
    let Some(stream) = keyspace.stream(key, millis)?.map(Rc::make_mut) else {
        out.extend_from_slice(NULL);
        return Ok(());
    };
    let next =
        stream.last.moved(1).ok_or("ERR The stream has exhausted the last possible ID, unable to add more items")?;
    let id = match given {
        None => next.max(Id(millis, 0)),
        Some(id) if time.is_some() && id.0 == next.0 => next,
        Some(id) if id >= next => id,
        Some(_) => {
            return Err("ERR The ID specified in XADD is equal or smaller than the target stream top item".into());
        }
    };
    stream.entries.push_back(entry(id, fields));
    (stream.last, stream.added) = (id, stream.added + 1);
    stream.trim(&options);
    id.write(out);
    Ok(())
}

fn delete(stream: &mut Stream, words: &[&[u8]]) -> Result<usize, Refused> {
    let before = stream.entries.len();
    for id in words.iter().map(|word| Id::parse(word, 0)).collect::<Result<Vec<_>, _>>()? {
        if let Ok(at) = stream.entries.binary_search_by_key(&id, |(id, _)| *id) {
            stream.entries.remove(at);
            stream.max_deleted = stream.max_deleted.max(id);
        }
    }
    Ok(before - stream.entries.len())
}

fn range(
    keyspace: &mut Keyspace,
    words: &[&[u8]],
    is_reversed: bool,
    millis: u64,
    out: &mut Vec<u8>,
) -> Result<(), Refused> {
    let (low, high) = if is_reversed { (words[3], words[2]) } else { (words[2], words[3]) };
    let (low, high) = (Id::parse_end(low, 0, 1)?, Id::parse_end(high, u64::MAX, -1)?);
    let limit = match words[4..] {
        [] => usize::MAX,
        [name, count] if is(name, "count") => usize::try_from(number::<i64>(count)?).unwrap_or(0),
        _ => return Err(SYNTAX.into()),
    };
    match keyspace.stream(words[1], millis)? {
        None => encode::array_head(0, out),
        Some(_) if limit == 0 => out.extend_from_slice(b"*-1\r\n"),
        Some(stream) => {
            let (first, end) = (stream.rank(low), stream.entries.partition_point(|(id, _)| *id <= high));
            let found = stream.entries.range(first..end.max(first));
            encode::array_head(found.len().min(limit), out);
            match is_reversed {
                true => found.rev().take(limit).for_each(|entry| write_entry(entry, out)),
                false => found.take(limit).for_each(|entry| write_entry(entry, out)),
            }
        }
    }
    Ok(())
}

fn set_id(keyspace: &mut Keyspace, key: &[u8], words: &[&[u8]], millis: u64) -> Result<(), Refused> {
    let (id, mut added, mut max_deleted) = (Id::parse(words[0], 0)?, None, Id::default());
    let too_small =
        |what: &str, than: &str| Err(format!("ERR The {what} specified in XSETID is smaller than {than}").into());
    for option in words[1..].chunks(2) {
        match option {
            [name, count] if is(name, "entriesadded") => {
                added = Some(u64::try_from(number::<i64>(count)?).map_err(|_| "ERR entries_added must be positive")?);
            }
            [name, id] if is(name, "maxdeletedid") => max_deleted = Id::parse(id, 0)?,
            _ => return Err(SYNTAX.into()),
        }
    }
    if id < max_deleted {
        return too_small("ID", "the provided max_deleted_entry_id");
    }
    let stream = Rc::make_mut(keyspace.stream(key, millis)?.ok_or(NO_KEY)?);
    if stream.entries.back().is_some_and(|(top, _)| id < *top) {
        return too_small("ID", "the target stream top item");
    }
    if added.is_some_and(|added| added < stream.entries.len() as u64) {
        return too_small("entries_added", "the target stream length");
    }
    (stream.last, stream.added) = (id, added.unwrap_or(stream.added));
    if max_deleted != Id::default() {
        stream.max_deleted = max_deleted;
    }
    Ok(())
}

fn info(keyspace: &mut Keyspace, words: &[&[u8]], millis: u64, out: &mut Vec<u8>) -> Result<(), Refused> {
    let [what, key] = words else { return Err(SYNTAX.into()) };
    let stream = keyspace.stream(key, millis)?.ok_or(NO_KEY)?;
    if is(what, "groups") {
        encode::array_head(0, out);
        return Ok(());
    }
    if !is(what, "stream") {
        return Err(SYNTAX.into());
    }
    let (len, first) = (stream.entries.len(), stream.entries.front());
    let nodes = len.div_ceil(NODE_ENTRIES);
    let count = |name: &str, count: u64, out: &mut Vec<u8>| {
        encode::bulk(name.as_bytes(), out);
        encode::integer(count as i64, out);
    };
    let id = |name: &str, id: Id, out: &mut Vec<u8>| {
        encode::bulk(name.as_bytes(), out);
        id.write(out);
    };
    encode::array_head(20, out);
    count("length", len as u64, out);
    count("radix-tree-keys", nodes as u64, out);
    count("radix-tree-nodes", nodes as u64 + 1, out);
    id("last-generated-id", stream.last, out);
    id("max-deleted-entry-id", stream.max_deleted, out);
    count("entries-added", stream.added, out);
    id("recorded-first-entry-id", first.map_or_default(|(id, _)| *id), out);
    count("groups", 0, out);
    for (name, entry) in [("first-entry", first), ("last-entry", stream.entries.back())] {
        encode::bulk(name.as_bytes(), out);
        match entry {
            Some(entry) => write_entry(entry, out),
            None => out.extend_from_slice(NULL),
        }
    }
    Ok(())
}
