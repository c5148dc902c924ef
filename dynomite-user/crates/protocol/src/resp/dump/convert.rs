//! Rewrites a value in an encoding that an older or another datastore has.

use super::Format;
use super::rdb::{Reader, write_number, write_string};

pub const SET: u8 = 2;
pub const HASH: u8 = 4;
pub const STREAM: u8 = 19;
pub const SET_LISTPACK: u8 = 20;
/// Each further type of streams adds to the one before: the time of a consumer's last read, the records of `XADD … IDMP`, and
/// the entries of XNACK.
pub const STREAM_ACTIVE: u8 = 21;
pub const STREAM_IDMP: u8 = 26;
pub const STREAM_NACK: u8 = 27;
/// Hashes whose fields have deadlines.
const VALKEY_HASH: u8 = 22;
const REDIS_HASH: u8 = 24;
pub const REDIS_HASH_LISTPACK: u8 = 25;
const ARRAY: u8 = 28;
/// Hashes that share the names of their fields with others, from Redis 8.10 on.
const TEMPLATE_LISTPACK: u8 = 29;
const TEMPLATE: u8 = 31;

const ID_BYTES: u64 = 16;
pub const TIME_BYTES: u64 = 8;

/// The name, the value and the deadline.
type Field = (Vec<u8>, Vec<u8>, Option<i64>);

/// Returns the oldest format that has this type of a writer.
pub fn oldest_format(kind: u8, writer: Format) -> Format {
    /// The first byte of a dump of function libraries.
    const LIBRARY: u8 = 245;
    let oldest = match kind {
        // The types 6 and 7 are those of modules, which have versions of their own.
        ..=STREAM | LIBRARY => Format::REDIS_7_0,
        SET_LISTPACK | STREAM_ACTIVE => Format::REDIS_7_2,
        REDIS_HASH | REDIS_HASH_LISTPACK if !writer.is_valkey() => Format::REDIS_7_4,
        STREAM_IDMP if !writer.is_valkey() => Format::REDIS_8_6,
        STREAM_NACK | ARRAY if !writer.is_valkey() => Format::REDIS_8_8,
        VALKEY_HASH if writer.is_valkey() => Format::VALKEY_9,
        _ => writer,
    };
    oldest.min(writer)
}

/// `value` begins with its type. `None`: the reader cannot hold this value.
pub fn convert(value: &[u8], writer: Format, reader: Format) -> Option<Vec<u8>> {
    let (kind, mut rest) = (*value.first()?, Reader(value.get(1..)?));
    match (kind, writer.is_valkey()) {
        (SET_LISTPACK, _) => {
            let (members, mut out) = (rest.listpack()?, vec![SET]);
            write_number(members.len() as u64, &mut out);
            members.iter().for_each(|member| write_string(member, &mut out));
            Some(out)
        }
        (STREAM_ACTIVE, _) | (STREAM_IDMP | STREAM_NACK, false) => stream(kind, rest, reader),
        (VALKEY_HASH, true) | (REDIS_HASH | REDIS_HASH_LISTPACK, false) => hash(&fields(kind, rest)?, reader),
        (TEMPLATE_LISTPACK | TEMPLATE, false) if writer >= Format::REDIS_8_10 => {
            hash(&template_fields(kind, rest)?, reader)
        }
        _ => None,
    }
}

fn stream(kind: u8, mut rest: Reader<'_>, reader: Format) -> Option<Vec<u8>> {
    let known = [(Format::REDIS_8_6, STREAM_IDMP), (Format::REDIS_7_2, STREAM_ACTIVE)];
    let wanted = known.iter().find(|(format, _)| reader.reads(*format)).map_or(STREAM, |(_, kind)| *kind).min(kind);
    let mut out = vec![wanted];
    let groups = rest.copy(&mut out, |rest| {
        rest.each(|node| node.skip_string().and(node.skip_string()).map(drop))?;
        // The length, three ids, and the number of added entries.
        (0..8).try_for_each(|_| rest.number().map(drop))?;
        rest.number()
    })?;
    for _ in 0..groups {
        let consumers = rest.copy(&mut out, |group| {
            // The name, the last id, the number of entries read, and the pending entries.
            group.string()?;
            (0..3).try_for_each(|_| group.number().map(drop))?;
            group.each(|pending| pending.bytes(ID_BYTES + TIME_BYTES).and(pending.number()).map(drop))?;
            group.number()
        })?;
        for _ in 0..consumers {
            rest.copy(&mut out, |consumer| consumer.string().and(consumer.bytes(TIME_BYTES)))?;
            let active = rest.bytes(TIME_BYTES)?;
            out.extend_from_slice(if wanted == STREAM { &[] } else { active });
            rest.copy(&mut out, |consumer| consumer.each(|id| id.bytes(ID_BYTES).map(drop)))?;
        }
        // A pending entry without a consumer has no older form.
        if kind == STREAM_NACK && rest.number()? > 0 {
            return None;
        }
    }
    out.extend_from_slice(if wanted == STREAM_IDMP { rest.0 } else { &[] });
    Some(out)
}

fn fields(kind: u8, mut rest: Reader<'_>) -> Option<Vec<Field>> {
    let positive = |time: i64| Some(time).filter(|time| *time > 0);
    if kind == VALKEY_HASH {
        return rest.each(|field| Some((field.string()?, field.string()?, positive(field.integer(TIME_BYTES)?))));
    }
    let earliest = rest.integer(TIME_BYTES)?;
    if kind == REDIS_HASH {
        return rest.each(|field| {
            let deadline = positive(field.number()? as i64).map(|offset| earliest.saturating_add(offset - 1));
            Some((field.string()?, field.string()?, deadline))
        });
    }
    let field = |[name, value, time]: &[Vec<u8>; 3]| {
        Some((name.clone(), value.clone(), positive(str::from_utf8(time).ok()?.parse().ok()?)))
    };
    rest.listpack()?.as_chunks().0.iter().map(field).collect()
}

fn template_fields(kind: u8, mut rest: Reader<'_>) -> Option<Vec<Field>> {
    let names = if rest.number()? == 0 { rest.listpack()? } else { rest.each(Reader::string)? };
    let values = match kind {
        // The number of the template precedes the values.
        TEMPLATE_LISTPACK => rest.listpack()?.get(1..)?.to_vec(),
        _ => names.iter().map(|_| rest.string()).collect::<Option<_>>()?,
    };
    (names.len() == values.len())
        .then(|| names.into_iter().zip(values).map(|(name, value)| (name, value, None)).collect())
}

fn hash(fields: &[Field], reader: Format) -> Option<Vec<u8>> {
    let (kind, earliest) = match fields.iter().filter_map(|(.., deadline)| *deadline).min() {
        None => (HASH, None),
        Some(_) if reader.is_valkey() => (VALKEY_HASH, None),
        earliest if reader.reads(Format::REDIS_7_4) => (REDIS_HASH, earliest),
        Some(_) => return None,
    };
    let mut out = vec![kind];
    out.extend(earliest.into_iter().flat_map(i64::to_le_bytes));
    write_number(fields.len() as u64, &mut out);
    for (name, value, deadline) in fields {
        if let Some(earliest) = earliest {
            write_number(deadline.map_or(0, |deadline| deadline - earliest + 1) as u64, &mut out);
        }
        write_string(name, &mut out);
        write_string(value, &mut out);
        if kind == VALKEY_HASH {
            out.extend(deadline.unwrap_or(-1).to_le_bytes());
        }
    }
    Some(out)
}
