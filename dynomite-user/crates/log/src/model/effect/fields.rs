//! The effects of commands on hash fields that can expire.
//!
//! Each datastore expires fields by itself, as it does keys. So an effect that depends on a field follows a probe of that field.

use dynomite_protocol::Request;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::head::canonical;
use dynomite_protocol::resp::learned;
use smallvec::SmallVec;

use super::forms::{Execution, Form, is_any};
use super::{ABSENT, Head, Kind, UNPROBED, integer};

const NO_DEADLINE: i64 = -1;

pub type Fields<'a> = SmallVec<&'a [u8], 4>;

/// Returns the words behind `FIELDS <number>`, and how many of them belong to one field.
fn listed<'a>(request: &Request<'a>) -> (Fields<'a>, usize) {
    let step = if request.command.name == "hsetex" { 2 } else { 1 };
    let mut words = request.arguments().skip(2).skip_while(|word| !is_any(word, &["fields"])).skip(1);
    let count = words.next().and_then(canonical).and_then(|count| usize::try_from(count).ok());
    (words.take(count.unwrap_or_default().saturating_mul(step)).collect(), step)
}

/// Returns the fields whose deadlines are read before the command, and for `Form::Fields` also after it.
#[inline]
pub fn observed<'a>(form: Form, request: &Request<'a>) -> Fields<'a> {
    match form {
        Form::Fields => {
            let (words, step) = listed(request);
            words.into_iter().step_by(step).collect()
        }
        Form::FieldAdd(_) if learned::has_field_deadlines() => request.argument(2).into_iter().collect(),
        _ => Fields::new(),
    }
}

/// Passes the words of the command that reads the deadlines of these fields.
pub fn with_reading(key: &[u8], fields: &[&[u8]], act: impl FnOnce(&[&[u8]])) {
    act(&[&[b"HPEXPIRETIME", key, b"FIELDS", fields.len().to_string().as_bytes()], fields].concat());
}

/// Returns the deadline that an effect gives a field or a member.
pub(super) fn deadline_in(command: &[u8]) -> Option<u64> {
    let mut words = Arguments::of(command);
    words.next().filter(|name| matches!(*name, b"HPEXPIREAT" | b"SPEXPIREAT"))?;
    u64::try_from(canonical(words.nth(1)?)?).ok()
}

pub(super) fn write_probe(execution: &Execution<'_>, field: &[u8], found: i64, out: &mut Vec<u8>) {
    // A value that is known to be wrong must not make other replicas doubt theirs.
    if found != NO_DEADLINE && execution.probes.iter().all(|(_, probe)| *probe != UNPROBED) {
        let head = Head { probe: found, ..Head::of(Kind::FieldProbe) };
        with_reading(execution.request.key.unwrap_or_default(), &[field], |words| head.write_words(words, out));
    }
}

pub(super) fn write_effects(execution: &mut Execution<'_>, key: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let ((words, step), [before, after]) = (listed(execution.request), std::mem::take(&mut execution.numbers));
    if before.len() * step != words.len() || after.len() != before.len() {
        return None;
    }
    let puts = step == 2 && integer(execution.reply) == Some(1);
    // Redis 8.8 gives a new deadline to a field that has expired, unless it has deleted that field already. Only an image of
    // the key brings the field back at the other replicas.
    let has_revived = !puts && before.iter().zip(&after).any(|(old, new)| *old == ABSENT && *new != ABSENT);
    let changes = || words.chunks(step).zip(before.iter().zip(&after)).filter(|(_, (old, new))| puts || old != new);
    for (field, (old, _)) in changes().filter(|(_, (_, new))| !puts && **new != ABSENT) {
        write_probe(execution, field[0], *old, out);
    }
    if puts {
        execution.head(Kind::HashPut, key).write_words(&[&[b"HSET", key], &words[..]].concat(), out);
    }
    for (field, (_, new)) in changes() {
        let deadline = new.to_string();
        let (kind, words): (_, &[&[u8]]) = match *new {
            ABSENT => (Kind::HashDelete, &[b"HDEL", key, field[0]]),
            NO_DEADLINE if puts => continue,
            NO_DEADLINE => (Kind::Other, &[b"HPERSIST", key, b"FIELDS", b"1", field[0]]),
            _ => (Kind::Other, &[b"HPEXPIREAT", key, deadline.as_bytes(), b"FIELDS", b"1", field[0]]),
        };
        execution.head(kind, key).write_words(words, out);
    }
    (!has_revived).then_some(())
}
