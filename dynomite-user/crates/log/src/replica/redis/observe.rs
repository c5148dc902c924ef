//! Surrounds a client's command with the reads that its form asks for, and turns their replies into its effects.

use dynomite_protocol::resp::replay;
use dynomite_protocol::{Database, Flags, Keys, Request};
use smallvec::SmallVec;

use crate::context::Context;
use crate::datastore::batch::{Batch, DROPPED_REPLY, Frames};
use crate::datastore::dump::push_dump;
use crate::datastore::eviction::Eviction;
use crate::model::call::Call;
use crate::model::effect::forms::{After, Execution, Form, is_repeated_change, write_value};
use crate::model::effect::{
    ABSENT, Head, Kind, UNPROBED, Value, consumers, derived, fields, integer, members, misses, unchanged,
};
use crate::repair::key::Cause;
use crate::repair::queue::Queue;

/// Says which reads surround a command in its batch.
#[derive(Clone, Copy)]
pub struct Observed {
    form: Form,
    is_resp3: bool,
    has_fields: bool,
    has_members: bool,
    has_sources: bool,
    has_scores: bool,
}

/// Returns true if the effects of a request need to know at most that it has returned a value, and not which one.
fn ignores_value(request: &Request<'_>, form: Form) -> bool {
    matches!(form, Form::Nothing | Form::Set | Form::Fields) || request.command.has(Flags::RETURNS_VALUE)
}

#[inline]
pub fn plan_command(request: &Request<'_>, form: Form, call: &Call, batch: &mut Batch, cx: &Context) -> Observed {
    let (is_resp3, view) = (call.is_resp3 && request.command.has_own_types(), &cx.view);
    if form.is_unobserved(request) && !is_resp3 {
        batch.push(request.frame);
        // A read may share a transaction with writes.
        if form == Form::Nothing && call.has_writes {
            batch.allow_dropping();
        }
        return Observed {
            form,
            is_resp3,
            has_fields: false,
            has_members: false,
            has_sources: false,
            has_scores: false,
        };
    }
    let (key, fields) = (request.key.unwrap_or_default(), fields::observed(form, request));
    let count_consumers =
        |batch: &mut Batch| request.keys().for_each(|key| batch.push_words(&[b"XINFO", b"GROUPS", key]));
    let is_watched = !cx.watches.is_empty() && cx.watches.guards(&call.database().name(key));
    let scored = if is_watched { unchanged::scored_members(request) } else { Vec::new() };
    let read_scores = |batch: &mut Batch| {
        if !scored.is_empty() {
            batch.push_words(&[&[b"ZMSCORE", key], &scored[..]].concat());
        }
    };
    read_scores(batch);
    if form.probes() {
        request.keys().for_each(|key| batch.push_words(&[b"PEXPIRETIME", key]));
    }
    let may_derive = matches!(form, Form::Result(_) | Form::Rename);
    let sources = if may_derive { derived::sources(request) } else { SmallVec::new() };
    sources.iter().for_each(|key| batch.push_words(&[b"PEXPIRETIME", key]));
    if form == Form::Changes {
        request.keys().for_each(|key| push_dump(key, batch));
    }
    if form.names_consumer() {
        count_consumers(batch);
    }
    if !fields.is_empty() {
        fields::with_reading(key, &fields, |words| batch.push_words(words));
    }
    if form == Form::RemoveRange {
        batch.push_removed(request);
    }
    if form == Form::StreamAdd && view.ring.datacenters() > 1 && replay::is_needed(request) {
        let mut append = Vec::new();
        replay::first(request, view.members.datacenter as usize, view.ring.datacenters() as usize, &mut append);
        batch.push(&append);
    } else {
        if is_resp3 {
            batch.push_words(&[b"HELLO", b"3"]);
        }
        batch.push(request.frame);
        if ignores_value(request, form) {
            batch.allow_dropping();
        }
        if is_resp3 {
            batch.push_words(&[b"HELLO", b"2"]);
        }
    }
    let added = members::observed(form, request);
    if let Some((key, added)) = &added {
        members::with_command(b"SPEXPIRETIME", key, added, |words| batch.push_words(words));
    }
    let has_members = added.is_some();
    match form.after(request) {
        After::Nothing if form == Form::Changes => request.keys().for_each(|key| push_dump(key, batch)),
        After::Nothing if form == Form::Fields && !fields.is_empty() => {
            fields::with_reading(key, &fields, |words| batch.push_words(words));
        }
        After::Nothing if form.names_consumer() => count_consumers(batch),
        After::Nothing => {}
        After::Deadline(key) => batch.push_words(&[b"PEXPIRETIME", key]),
        After::Value(key) if sources.is_empty() => push_dump(key, batch),
        After::Value(key) => {
            batch.push_words(&[b"PEXPIRETIME", key]);
            batch.push_result(key, &sources);
        }
    }
    read_scores(batch);
    let (has_fields, has_sources, has_scores) = (!fields.is_empty(), !sources.is_empty(), !scored.is_empty());
    Observed { form, is_resp3, has_fields, has_members, has_sources, has_scores }
}

fn take_reply<'a>(replies: &mut Frames<'a>, is_resp3: bool) -> &'a [u8] {
    if is_resp3 { [(); 3].map(|()| replies.take_one())[1] } else { replies.take_one() }
}

/// Takes the replies to the commands of `plan_command`, and appends the effects. Returns the client's reply, and true if
/// the effects have changed nothing.
pub fn complete_command<'a>(
    eviction: &Eviction,
    queue: &mut Queue,
    (request, database): (&Request<'_>, Database),
    Observed { form, is_resp3, has_fields, has_members, has_sources, has_scores }: Observed,
    replies: &mut Frames<'a>,
    effects: &mut Vec<u8>,
    cx: &mut Context,
) -> (&'a [u8], bool) {
    if form.is_unobserved(request) && !is_resp3 {
        let reply = replies.take_one();
        if form == Form::Set && !reply.starts_with(b"-") {
            Head::of(Kind::Overwrite).write(request.frame, effects);
        }
        return (reply, false);
    }
    let scores = has_scores.then(|| replies.take_one());
    if form == Form::Changes {
        let reply = complete_changes(eviction, queue, (request, database), is_resp3, replies, effects, cx);
        scores.iter().for_each(|_| _ = replies.next());
        return (reply, false);
    }
    let mut probes = SmallVec::new();
    for key in form.probes().then(|| request.keys()).into_iter().flatten() {
        let probe = integer(replies.take_one()).filter(|_| queue.on_own_write(&database.name(key), cx.now));
        probes.push((key, probe.unwrap_or(UNPROBED)));
    }
    for key in has_sources.then(|| derived::sources(request)).into_iter().flatten() {
        probes.push((key, integer(replies.take_one()).unwrap_or(UNPROBED)));
    }
    let take_numbers = |replies: &mut Frames<'_>, has_deadlines: bool| match has_deadlines {
        true => Value::of(replies.take_one()).integers(),
        false if form.names_consumer() => request.keys().map(|_| consumers(replies.take_one())).collect(),
        false => Vec::new(),
    };
    let before = take_numbers(replies, has_fields);
    let removed = match form {
        Form::RemoveRange => Value::of(replies.take_one()).list().iter().map(Value::texts).collect(),
        _ => Vec::new(),
    };
    let (reply, after) = (take_reply(replies, is_resp3), form.after(request));
    let numbers = [before, take_numbers(replies, has_fields && form == Form::Fields || has_members)];
    let deadline = if after == After::Nothing { None } else { integer(replies.take_one()) };
    let dump = if let After::Value(_) = after { Value::of(replies.take_one()).text() } else { None };
    // Another shard of this node may have made the change, and the replicas of this one need it all the same.
    let is_done = form == Form::Functions && !cx.is_alone && is_repeated_change(reply);
    let logged: &[u8] = match reply {
        _ if is_done => b"+OK\r\n",
        // The write has succeeded, and any value stands for the one that it has returned.
        DROPPED_REPLY => b"$0\r\n\r\n",
        _ => reply,
    };
    let execution = Execution { request, form, reply: logged, probes, deadline, dump, numbers, removed };
    let is_unchanged = scores.is_some_and(|before| before == replies.take_one())
        || !cx.watches.is_empty() && unchanged::is_certain(&execution);
    if !execution.write_effects(eviction.evicting(cx), effects) {
        request.keys().for_each(|key| queue.suspect(&database.name(key), Cause::Unlogged, cx));
    }
    (reply, is_unchanged)
}

/// A key that is unchanged gets no effect, so a condition that fails overwrites no concurrent write.
fn complete_changes<'a>(
    eviction: &Eviction,
    queue: &mut Queue,
    (request, database): (&Request<'_>, Database),
    is_resp3: bool,
    replies: &mut Frames<'a>,
    effects: &mut Vec<u8>,
    cx: &mut Context,
) -> &'a [u8] {
    let before: Vec<_> = request.keys().map(|_| [replies.take_one(), replies.take_one()]).collect();
    let reply = take_reply(replies, is_resp3);
    // A read that finds nothing changes the time of its consumer. An effect would wake its own client again and again.
    let has_read_nothing = request.command.keys == Keys::Streams && reply == b"*-1\r\n";
    let may_miss = eviction.may_have_evicted() && misses::is_conditional_deletion(request) && !reply.starts_with(b"-");
    for (key, before) in request.keys().zip(before) {
        let after = [replies.take_one(), replies.take_one()];
        match (integer(after[0]), Value::of(after[1]).text()) {
            (Some(ABSENT), _) if after == before && may_miss => misses::write_deletion(key, effects),
            _ if after == before || has_read_nothing => {}
            (Some(deadline), dump) if dump.is_some() || deadline == ABSENT => {
                write_value(key, deadline, dump, effects);
            }
            _ => queue.suspect(&database.name(key), Cause::Unlogged, cx),
        }
    }
    reply
}
