//! Notes about a request until it is answered, for latencies, the slow log and hot keys.
//! Owns: which requests are measured (those of clients, not of peers) and in which class.

use dynomite_base::stats::hot_keys::SAMPLED;
use dynomite_base::stats::slow_log::{KEY_BYTES_MAX, SlowLogEntry};
use dynomite_base::{Histogram, Moment, Stat, Stats};
use dynomite_protocol::resp::lookups::Lookups;
use dynomite_protocol::{Command, Kind, Reply, Request, Routing, Stateful};

use crate::coordinator::Coordinator;
use crate::coordinator::clients::Requester;
use crate::coordinator::effects::{ClientId, Effects};

/// Copied for every request, so it is small.
#[derive(Clone, Copy, Debug)]
pub struct RequestInfo {
    command: Option<&'static Command>,
    bytes: u32,
    /// See `Effects::trace`.
    trace: u32,
    key_length: u8,
    /// Its start, if it is long.
    key: [u8; KEY_BYTES_MAX],
}

/// Latencies of different kinds of commands are not compared with each other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LatencyClass {
    Read,
    Write,
    Blocking,
}

impl LatencyClass {
    pub(super) fn of(command: &Command) -> LatencyClass {
        match command.kind {
            _ if command.routing == Routing::Stateful(Stateful::Blocking) => LatencyClass::Blocking,
            Kind::Write => LatencyClass::Write,
            Kind::Read => LatencyClass::Read,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            LatencyClass::Read => "read",
            LatencyClass::Write => "write",
            LatencyClass::Blocking => "blocking",
        }
    }
}

impl Default for RequestInfo {
    fn default() -> RequestInfo {
        RequestInfo { command: None, bytes: 0, trace: 0, key_length: 0, key: [0; KEY_BYTES_MAX] }
    }
}

impl RequestInfo {
    pub fn set(&mut self, request: &Request<'_>, trace: u32) {
        let key = request.key.unwrap_or_default();
        let length = key.len().min(KEY_BYTES_MAX);
        (self.command, self.trace, self.key_length) = (Some(request.command), trace, length as u8);
        self.bytes = u32::try_from(request.frame.len()).unwrap_or(u32::MAX);
        self.key[..length].copy_from_slice(&key[..length]);
    }

    fn class(&self) -> LatencyClass {
        self.command.map_or(LatencyClass::Read, LatencyClass::of)
    }
}

/// Chooses the requests whose keys are counted. The distances vary, so that a client's rhythm does not matter.
#[derive(Debug)]
pub(crate) struct Sampler {
    left: u64,
    random: u64,
}

impl Default for Sampler {
    fn default() -> Sampler {
        Sampler { left: SAMPLED, random: 0x9e37_79b9_7f4a_7c15 }
    }
}

impl Sampler {
    #[inline]
    fn is_chosen(&mut self) -> bool {
        self.left -= 1;
        if self.left > 0 {
            return false;
        }
        // xorshift: distances from 1 to 63 requests, 32 on average.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.left = 1 + self.random % (2 * SAMPLED - 1);
        true
    }
}

impl Coordinator {
    pub(crate) fn sample(&mut self, request: &Request<'_>, now: Moment, effects: &impl Effects) {
        if request.key.is_some() && self.sampler.is_chosen() {
            self.count_sample(request, now, effects);
        }
    }

    /// Keeps the deletions of a node that has begun alone, for its cluster. `is_queued`: the request is in a transaction.
    #[inline]
    pub(crate) fn record_deletion(
        &self,
        client: ClientId,
        request: &Request<'_>,
        is_queued: bool,
        effects: &impl Effects,
    ) {
        let lone_writes = &self.control.replication.lone_writes;
        if lone_writes.is_recording()
            && !self.has_log()
            && let Some(Some(state)) = self.clients.get(client.0 as usize)
        {
            lone_writes.record(request, state.session.database(), (!is_queued).then(|| effects.epoch_micros() / 1000));
        }
    }

    /// Counts the keys of a request that was sampled, here or by the kernel.
    pub fn count_sample(&mut self, request: &Request<'_>, now: Moment, effects: &impl Effects) {
        self.sample_for_memory(request, now);
        self.stats.sample(request.keys(), request.command.kind == Kind::Write, effects.epoch_micros());
    }
}

impl RequestInfo {
    /// Counts the reply to a client's request, and ends the trace of any request that has one.
    #[inline(always)]
    pub fn answered(
        &self,
        client: (ClientId, Requester),
        micros: u64,
        reply: &Reply<'_>,
        stats: &Stats,
        effects: &impl Effects,
    ) {
        if self.trace != 0 {
            let command = self.command.map_or("", |command| command.name);
            stats.end_trace(self.trace, command, effects.epoch_micros(), micros, kind_of_error(reply));
        }
        let (client, Requester::Client) = client else { return };
        match self.class() {
            LatencyClass::Read => stats.record(Histogram::latency_read, micros),
            LatencyClass::Write => stats.record(Histogram::latency_write, micros),
            LatencyClass::Blocking => stats.record(Histogram::latency_blocking, micros),
        }
        self.count_reply(reply.frame, client, micros, stats, effects);
    }

    /// The same for requests of a series, which have no traces and do not block.
    pub fn all_answered<'a>(
        requests: impl Iterator<Item = &'a RequestInfo>,
        replies: &[&[u8]],
        client: ClientId,
        micros: u64,
        stats: &Stats,
        effects: &impl Effects,
    ) {
        let mut writes = 0;
        for (reply, info) in replies.iter().zip(requests) {
            writes += u32::from(info.command.is_some_and(|command| command.kind == Kind::Write));
            info.count_reply(reply, client, micros, stats, effects);
        }
        for (histogram, times) in
            [(Histogram::latency_read, replies.len() as u32 - writes), (Histogram::latency_write, writes)]
        {
            if times > 0 {
                stats.record_times(histogram, micros, times);
            }
        }
    }

    #[inline(always)]
    fn count_reply(&self, reply: &[u8], client: ClientId, micros: u64, stats: &Stats, effects: &impl Effects) {
        let reply_bytes = reply.len() as u64;
        if let Some(command) = self.command {
            stats.count_command(command.verb.0);
            count_lookups(command, reply, stats);
        }
        stats.record(Histogram::reply_size, reply_bytes);
        if stats.is_slow_or_large(micros, reply_bytes.max(self.bytes.into())) {
            log_slow(self, (micros, reply_bytes), client, stats, effects);
        }
    }
}

#[inline(always)]
fn count_lookups(command: &Command, reply: &[u8], stats: &Stats) {
    let Lookups { hits, misses } = Lookups::of(command, reply);
    if hits > 0 {
        stats.add(Stat::read_hits, hits);
    }
    if misses > 0 {
        stats.add(Stat::read_misses, misses);
    }
}

/// Returns the first word of an error: `WRONGTYPE`, or `SERVER_ERROR` of memcached.
fn kind_of_error<'a>(reply: &Reply<'a>) -> Option<&'a str> {
    if !reply.is_error {
        return None;
    }
    let text = reply.frame.strip_prefix(b"-").unwrap_or(reply.frame);
    let word = text.split(|byte| !byte.is_ascii_uppercase() && *byte != b'_').next().unwrap_or_default();
    // A script may answer any text as an error.
    Some(std::str::from_utf8(word).ok().filter(|word| !word.is_empty()).unwrap_or("_OTHER"))
}

#[cold]
fn log_slow(
    info: &RequestInfo,
    (micros, reply_bytes): (u64, u64),
    client: ClientId,
    stats: &Stats,
    effects: &impl Effects,
) {
    let entry = SlowLogEntry {
        at: effects.epoch_micros(),
        micros,
        command: info.command.map_or("", |command| command.name),
        key: info.key[..usize::from(info.key_length)].to_vec(),
        client: effects.addresses(client).0,
        request_bytes: info.bytes.into(),
        reply_bytes,
        stages: stats.stages(),
    };
    stats.log_slow(&entry, info.class() == LatencyClass::Blocking);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_a_kind() {
        for (frame, is_error, expected) in [
            ("-WRONGTYPE Operation against a key\r\n", true, Some("WRONGTYPE")),
            ("SERVER_ERROR out of memory\r\n", true, Some("SERVER_ERROR")),
            ("-my own\r\n", true, Some("_OTHER")),
            ("+OK\r\n", false, None),
        ] {
            assert_eq!(kind_of_error(&Reply { frame: frame.as_bytes(), is_error }), expected, "{frame}");
        }
    }
}
