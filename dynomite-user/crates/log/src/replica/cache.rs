//! The part of a replica that is only for memcached: its calls, and the rule that a cache deletes in doubt. A Redis keeps the
//! best value that is left, which for a cache could be older than an acknowledged write.

use std::time::Duration;

use bytes::Bytes;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;
use dynomite_protocol::{Flags, Kind};

use super::Replica;
use super::batches::flight::Flight;
use super::execute::job::{Job, Running};
use crate::base::rules::Rule;
use crate::context::Context;
use crate::datastore::batch::{Frames, each_request};
use crate::datastore::memcached::{CALL, is_flush_now};
use crate::model::call::Replies;
use crate::model::effect::{FUNCTIONS, write_flush};
use crate::model::entry::Entry;
use crate::state::ReplicaState;
use crate::transport::message::Content;
use crate::transport::view::View;

/// A rebuild waits so long after a direct flush. The longer time applies once a second replica is incomplete.
const REFILL_DELAY: Duration = Duration::from_secs(5);
const LONG_REFILL_DELAY: Duration = Duration::from_secs(7);

/// Returns true while the other replicas may be about to be flushed directly, as this one was. A rebuild would undo that.
pub fn expects_direct_flushes(view: &View) -> bool {
    view.flushed_directly_at.is_some_and(|at| {
        let has_second = view.reachable().any(|(_, report)| matches!(report.content, Content::Partial { .. }));
        view.now.since(at) < if has_second { LONG_REFILL_DELAY } else { REFILL_DELAY }
    })
}

/// Returns true if a replica executes a flush that may delete later writes. Its images would undo that flush otherwise, so a
/// cache loses the later items instead, as it does by eviction.
pub fn flushes_in_doubt(state: &ReplicaState, view: &View) -> bool {
    view.settings.has_memcached() && state.phase.is_whole() && !state.has_forgotten_keys()
}

/// Adds a call as one command, and declares the keys that it may write.
pub fn plan_call(job: Job, flight: &mut Flight) -> Running {
    let first = flight.batch.count();
    // A barrier's request is that of Redis, and the router replaces its reply.
    let frames = if job.call.frames.starts_with(b"*") { &b"version\r\n"[..] } else { &job.call.frames };
    each_request(frames, |request| {
        let is_write = request.command.kind == Kind::Write;
        flight.requests[usize::from(is_write)] += 1;
        flight.has_writes |= is_write;
        match request.command.has(Flags::WRITES_ALL_KEYS) {
            true if is_flush_now(request) => flight.written.extend_from_slice(b"$-1\r\n"),
            true => encode::bulk(FUNCTIONS, &mut flight.written),
            false if is_write => request.keys().for_each(|key| encode::bulk(key, &mut flight.written)),
            false => {}
        }
    });
    flight.has_writes |= job.call.has_writes;
    flight.batch.push_words(&[CALL, frames]);
    Running { job, requests: Default::default(), commands: first..first + 1, is_awaited: true, is_repeatable: false }
}

/// Appends the effects of the calls, and returns their replies.
pub fn complete_calls(flight: &Flight, replies: &mut Frames<'_>, effects: &mut Vec<u8>) -> Vec<Replies> {
    let complete = |_| {
        let mut parts = Arguments::of(replies.take_one());
        let answer = Bytes::copy_from_slice(parts.next().unwrap_or_default());
        effects.extend_from_slice(parts.next().unwrap_or_default());
        Replies::of(answer)
    };
    flight.jobs.iter().map(complete).collect()
}

impl Replica {
    /// No replica was complete, so this one may have items that later writes have replaced. Call it when it has become the source.
    pub fn flush_in_doubt(&mut self, cx: &mut Context) {
        if !Rule::CacheDoubt.holds() {
            return;
        }
        let mut effects = Vec::new();
        write_flush(&mut effects);
        let origin = self.stream_for_entry(cx);
        let (number, micros, shard) = (self.state.log.logged().get(origin) + 1, cx.next_stamp(), cx.tokens.id());
        let seen = self.state.log.logged().clone();
        self.state.publish(Entry { origin, number, micros, shard, seen, decision: None, effects: effects.into() }, cx);
    }
}
