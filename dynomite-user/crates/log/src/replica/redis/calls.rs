//! Turns the requests of a call into commands of Redis, and the replies into effects and answers.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::element_cursor::{ElementCursor, ReplicaTag, WANDERING};
use dynomite_protocol::resp::script_digest::Sha;
use dynomite_protocol::resp::{encode, transaction, trimming};
use dynomite_protocol::{Command, Database, Flags, Keys, Kind as Access, Protocol, Request, Routing, Stateful};
use smallvec::SmallVec;

use super::observe::{Observed, complete_command, plan_command};
use super::scripts::{Scripts, in_own_database};
use super::watching;
use crate::base::chain::SHARED_BYTES_MIN;
use crate::base::encoding::copy_replies;
use crate::context::{Context, Event};
use crate::datastore::batch::Frames;
use crate::datastore::eviction::Eviction;
use crate::datastore::redis::recorder::{self, Target};
use crate::datastore::request::is_costly;
use crate::model::call::{Call, Replies};
use crate::model::effect::forms::Form;
use crate::model::effect::{ABSENT, FUNCTIONS, Value, integer, move_into, name_in, write_flush};
use crate::repair::key::Cause;
use crate::repair::queue::Queue;
use crate::replica::apply::flush::flushed_by;
use crate::replica::batches::flight::Flight;
use crate::replica::execute::Executor;
use crate::replica::execute::job::{Job, Running};
use crate::replica::flushes::Flushes;
use crate::state::ReplicaState;
use crate::transport::view::View;

/// The requests of one call.
pub type Plan = SmallVec<Planned, 2>;

#[derive(Clone)]
pub enum Planned {
    /// The ranges are in the frames of the call.
    Command {
        frame: Range<usize>,
        /// The datastore gets this frame instead.
        rewritten: Option<Box<[u8]>>,
        command: &'static Command,
        args: u32,
        key: Option<Range<usize>>,
        observed: Observed,
    },
    /// The reply of one command is passed on.
    Passed,
    /// A step of HSCAN, SSCAN or ZSCAN.
    Scan(ElementCursor),
    /// SCRIPT LOAD of the script with this digest.
    Load(Sha),
    Script {
        target: Option<Box<Target>>,
        is_resp3: bool,
    },
    Watch(Vec<Bytes>),
    /// So many commands empty these databases.
    Flush(usize, Vec<Database>),
    Libraries,
    /// So many commands belong to no request.
    Ignored(usize),
    /// The reply needs no command.
    Known(&'static [u8]),
    /// So many requests follow in a transaction, whose commands begin here.
    Multi {
        requests: usize,
        first: usize,
    },
    Exec,
}

impl Planned {
    /// Returns true for a read that behaves the same outside a transaction. A command that may block does not.
    pub fn is_simple_read(&self) -> bool {
        let Planned::Command { command, .. } = self else { return false };
        command.kind == Access::Read
            && matches!(command.routing, Routing::Normal)
            && !matches!(command.keys, Keys::Streams)
            && !command.has_own_types()
    }
}

impl Executor {
    pub fn plan_call(
        &mut self,
        state: &ReplicaState,
        flushes: &Flushes,
        queue: &Queue,
        job: Job,
        flight: &mut Flight,
        cx: &mut Context,
    ) -> Running {
        let (call, start) = (job.call.clone(), flight.batch.count());
        // Growing these buffers step by step would cost as much as planning the requests.
        let expected = 1 + call.clients().max(call.frames.len().min(8192) / 128);
        let mut requests = Plan::with_capacity(expected);
        flight.batch.reserve(call.frames.len(), expected);
        flight.written.reserve(if call.has_writes { 24 * expected } else { 0 });
        let refused_deletions = self.marks.refused_deletions(state, &call);
        let refusal =
            |request: &Request<'_>| refused_deletions.as_ref()?.get(&*call.database().name(request.key?)).copied();
        if refused_deletions.is_none() && !call.guards.iter().all(|guard| cx.watches.holds(guard, cx.now)) {
            return Running {
                job,
                requests: SmallVec::from([Planned::Known(b"*-1\r\n")]),
                commands: start..start,
                is_awaited: true,
                is_repeatable: false,
            };
        }
        flight.has_writes |= call.has_writes && flight.write_error.is_none();
        flight.batch.select(call.database());
        if flushes.plan_size(&call, flight, cx) {
            requests.push(Planned::Ignored(1));
        }
        if call.has_scripts && flight.write_error.is_none() && flight.scripts.replace(call.database()).is_none() {
            // The first element is no record. It creates the list.
            in_own_database(&[b"RPUSH"], &[b""], &mut flight.batch, cx);
            requests.push(Planned::Ignored(3));
        }
        let scripts =
            if call.has_scripts { Scripts::plan(&call, &mut requests, flight, cx) } else { Scripts::default() };
        let (mut first, mut transaction, mut has_write) = (flight.batch.count(), None, false);
        let (mut bytes, mut written) = (flight.batch.bytes(), flight.written.len());
        let mut denial = None;
        transaction::each_or_name(&call.frames, |request| {
            // A datastore with MISCONF also refuses the PING of a barrier.
            has_write |= request.is_ok_and(|one| one.command.kind == Access::Write || one.command.name == "ping");
            flight.requests[usize::from(request.is_ok_and(|one| one.command.kind == Access::Write))] += 1;
            flight.costly += usize::from(request.is_ok_and(is_costly));
            let planned = match request.map(|request| (request, request.command.routing)) {
                // The client's node has learned the command, and this one has not. The datastore refuses the changed name.
                Err(name) => {
                    flight.batch.push_words(&[&[name, b" (at the replica that executes it)"].concat()]);
                    Planned::Passed
                }
                Ok((_, Routing::Stateful(Stateful::Multi))) => {
                    transaction = Some(requests.len());
                    flight.batch.note_transaction(first);
                    Planned::Multi { requests: 0, first }
                }
                Ok((_, Routing::Stateful(Stateful::Exec))) => {
                    if let Some(at) = transaction.take() {
                        requests[at] = Planned::Multi { requests: requests.len() - at - 1, first };
                    }
                    Planned::Exec
                }
                Ok((request, _)) if refusal(request).is_some() => Planned::Known(refusal(request).unwrap_or_default()),
                Ok(_) if has_write && flight.write_error.is_some() => {
                    flight.batch.push_words(&[b"PING"]);
                    Planned::Passed
                }
                Ok((request, _)) if request.command.has(Flags::WRITES_ALL_KEYS) => {
                    match self.flush_rights.refusal(job.task, request) {
                        // The command only holds the place of the error, which also aborts a transaction.
                        Some(error) => {
                            denial = Some(error);
                            flight.batch.push_words(&[b"PING"]);
                            Planned::Passed
                        }
                        None => plan_flush(request, call.database(), flight, cx),
                    }
                }
                Ok((request, _)) if request.command.runs_script() => {
                    self.plan_script(queue, request, (&call, &scripts), flight, cx)
                }
                Ok((request, _)) => self.plan_request(request, &call, flight, cx),
            };
            requests.push(planned);
            if transaction.is_none() {
                flight.batch.end_request(first);
                if let (Some(error), true) = (&flight.write_error, std::mem::take(&mut has_write)) {
                    flight.batch.refuse(first, error);
                } else if let Some(error) = denial.take() {
                    flight.batch.refuse(first, &error);
                } else if flight.batch.refuse_if_too_large((first, bytes), flight.written.len(), self.limits.known()) {
                    flight.written.truncate(written);
                }
                (first, bytes, written) = (flight.batch.count(), flight.batch.bytes(), flight.written.len());
            }
        });
        let commands = start..flight.batch.count();
        Running { job, requests, commands, is_awaited: true, is_repeatable: scripts.is_repeatable }
    }

    fn plan_request(&mut self, request: &Request<'_>, call: &Call, flight: &mut Flight, cx: &mut Context) -> Planned {
        let (command, form) = (request.command, Form::of(request));
        if form == Form::Nothing {
            if command.routing == Routing::Stateful(Stateful::Watch) {
                request.keys().for_each(|key| flight.batch.push_words(&[b"PTTL", key]));
                return Planned::Watch(request.keys().map(|key| name_in(&call.frames, call.database(), key)).collect());
            }
            if command.routing == Routing::Local && command.name == "function list" {
                flight.batch.push(request.frame);
                return Planned::Libraries;
            }
            if let Some(cursor) = ElementCursor::read(request) {
                let Some(cursor) = cursor.at(ReplicaTag::of(cx.ring.own_fingerprint)) else {
                    return Planned::Known(WANDERING);
                };
                let mut step = Vec::new();
                cursor.write_request(request, &mut step);
                flight.batch.push(&step);
                flight.batch.allow_dropping();
                return Planned::Scan(cursor);
            }
        }
        let mut rewritten = Vec::new();
        match form {
            Form::Functions => {
                let mut words: Vec<&[u8]> = request.arguments().collect();
                let library =
                    words.last().filter(|_| command.name == "function load").map(|text| cx.recorder.wrap_library(text));
                if let Some(library) = &library {
                    words.pop();
                    encode::command(&[&words[..], &[library]].concat(), &mut rewritten);
                }
                encode::bulk(FUNCTIONS, &mut flight.written);
                self.libraries.invalidate();
            }
            _ if command.has(Flags::TRIMS) => _ = trimming::write_exact(request, &mut rewritten),
            _ => {}
        }
        let range_of = |part: &[u8]| {
            let start = part.as_ptr().addr() - call.frames.as_ptr().addr();
            start..start + part.len()
        };
        let (frame, key) = (range_of(request.frame), request.key.map(range_of));
        let rewritten = (!rewritten.is_empty()).then(|| rewritten.into_boxed_slice());
        let changed =
            rewritten.as_deref().map(|frame| Request { frame, args: Arguments::of(frame).count() as u32, ..*request });
        let request = changed.as_ref().unwrap_or(request);
        if form != Form::Nothing {
            request.keys().for_each(|key| encode::bulk(&call.database().name(key), &mut flight.written));
        }
        let observed = plan_command(request, form, call, &mut flight.batch, cx);
        Planned::Command { command, args: request.args, key, observed, frame, rewritten }
    }
}

fn plan_flush(request: &Request<'_>, selected: Database, flight: &mut Flight, view: &View) -> Planned {
    let Some(databases) = flushed_by(request, selected, view) else { return Planned::Known(b"-ERR syntax error\r\n") };
    let mut flush = Vec::new();
    encode::command(&[&b"FLUSHDB"[..]].into_iter().chain(request.argument(1)).collect::<Vec<_>>(), &mut flush);
    let commands = databases.iter().map(|database| flight.push_flush(*database, &flush, view)).sum();
    flight.batch.select(selected);
    flight.written.extend_from_slice(b"$-1\r\n");
    Planned::Flush(commands, databases)
}

/// Appends the effects of the jobs, and returns their replies.
/// A job whose script the datastore has lost leaves the flight, and is routed again.
pub fn complete_calls(
    eviction: &Eviction,
    queue: &mut Queue,
    flight: &mut Flight,
    replies: &mut Frames<'_>,
    records: &[Value<'_>],
    effects: &mut Vec<u8>,
    cx: &mut Context,
) -> Vec<Replies> {
    let (mut answers, mut recorded) = (std::mem::take(&mut flight.answers), 0);
    let (mut failed_loads, mut returned) = (Vec::new(), Vec::new());
    let mut out = std::mem::take(&mut flight.replies);
    for running in &flight.jobs {
        out.clear();
        let (recorded_before, mut lacks_script) = (recorded, false);
        let (mut guards, mut aborted) = (Vec::new(), None);
        let mut messages = Vec::new();
        let (database, frames) = (running.job.call.database(), &running.job.call.frames[..]);
        for planned in &running.requests {
            let (start, mut unchanged) = (effects.len(), Vec::new());
            match planned {
                Planned::Command { frame, rewritten, command, args, key, observed } => {
                    let frame = rewritten.as_deref().unwrap_or(&frames[frame.clone()]);
                    let (key, protocol) = (key.clone().map(|key| &frames[key]), Protocol::Resp);
                    let request = Request { frame, verbatim: true, command, args: *args, key, quiet: false, protocol };
                    let (reply, is_unchanged) =
                        complete_command(eviction, queue, (&request, database), *observed, replies, effects, cx);
                    out.extend_from_slice(reply);
                    move_into(database, effects, start);
                    unchanged.extend(is_unchanged.then_some(start..effects.len()));
                }
                Planned::Passed => out.extend_from_slice(replies.take_one()),
                Planned::Scan(cursor) => cursor.write_reply(replies.take_one(), &mut out),
                Planned::Load(digest) => {
                    if let error @ [b'-', ..] = replies.take_one() {
                        cx.recorder.loaded.remove(digest);
                        failed_loads.push((digest, error));
                    }
                }
                Planned::Script { target, is_resp3 } => {
                    let reply = replies.nth(usize::from(*is_resp3)).unwrap_or_default();
                    let is_missing = recorder::is_missing(reply);
                    lacks_script |= is_missing && target.is_some();
                    match target {
                        Some(target) => {
                            let failed = failed_loads.iter().find(|(one, _)| is_missing && **one == target.digest);
                            cx.recorder.on_reply(target, failed.map_or(reply, |(_, error)| error), &mut out);
                        }
                        None => out.extend_from_slice(reply),
                    }
                    let length = replies.nth(usize::from(*is_resp3) + 1).and_then(integer);
                    replies.next();
                    let end = length.map_or(recorded, |length| (length as usize).saturating_sub(1));
                    let own = records.get(recorded..end).unwrap_or_default();
                    recorded += own.len();
                    cx.counts.foreign_keys.record(own, &cx.view);
                    let written = recorder::write_effects(own, database, eviction.evicting(cx), effects);
                    for name in &written.unknown {
                        cx.watches.touch(name);
                        queue.suspect(name, Cause::Unlogged, cx);
                    }
                    unchanged = written.unchanged;
                    messages.extend(written.messages);
                }
                Planned::Flush(commands, databases) => {
                    let errors: Vec<_> = replies.take(*commands).filter(|reply| reply.starts_with(b"-")).collect();
                    out.extend_from_slice(errors.first().copied().unwrap_or(b"+OK\r\n"));
                    for database in databases.iter().filter(|_| errors.is_empty()) {
                        let start = effects.len();
                        write_flush(effects);
                        move_into(*database, effects, start);
                    }
                }
                Planned::Watch(keys) => {
                    for key in keys {
                        let found = integer(replies.take_one());
                        let millis = found.and_then(|millis| u64::try_from(millis).ok());
                        let expires = millis.map(|millis| flight.sent_at + Duration::from_millis(millis));
                        guards.push(cx.watches.watch(key, found == Some(ABSENT), expires));
                    }
                    out.extend_from_slice(b"+OK\r\n");
                }
                Planned::Libraries => match replies.take_one() {
                    error @ [b'-', ..] => out.extend_from_slice(error),
                    reply => recorder::write_libraries(&Value::of(reply), &mut out),
                },
                Planned::Ignored(commands) => _ = replies.nth(commands - 1),
                Planned::Known(reply) => out.extend_from_slice(reply),
                Planned::Multi { requests, first } => {
                    aborted = flight.batch.refusal(*first).filter(|_| *requests > 0).map(|error| (out.len(), error));
                    encode::array_head(*requests, &mut out);
                }
                Planned::Exec => {
                    if let Some((start, error)) = aborted.take() {
                        out.truncate(start);
                        out.extend_from_slice(b"-EXECABORT Transaction discarded because of: ");
                        out.extend_from_slice(&error[1..]);
                    }
                }
            }
            if effects.len() > start && !(cx.watches.is_empty() && cx.waiters.is_empty()) {
                watching::on_executed(effects, start, &unchanged, cx);
            }
        }
        // The replicas publish the messages when they apply the entry, and the client's node tells the other shards.
        if !messages.is_empty() && cx.tokens.ranges() != [(0, u32::MAX)] {
            out.append(&mut messages);
        }
        // A script that has written may return any error itself.
        if lacks_script && running.is_repeatable && running.is_awaited && recorded == recorded_before {
            returned.push(running.task());
        } else {
            let frames =
                if out.len() < SHARED_BYTES_MIN { copy_replies(&out) } else { std::mem::take(&mut out).into() };
            answers.push(Replies { guards, ..Replies::of(frames) });
        }
    }
    flight.replies = out;
    flight.jobs.retain(|running| !returned.contains(&running.task()));
    cx.events.extend(returned.into_iter().map(Event::Returned));
    answers
}
