//! A connection to the local datastore: the outstanding requests in order, and the ends of replies. It is shared by all
//! clients of a worker, or private to one client.

mod upkeep;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::io;

use dynomite_base::{Histogram, Moment, Stat, Stats};
use dynomite_protocol::memcache::pairing::{self, Pairing};
use dynomite_protocol::{Database, Databases, Expect, ReplyScanner, Scanned};
use dynomite_state::{WriteTracker, WritesSeen};

use super::buffer::Pool;
use super::descriptors::Lease;
use super::lifecycle::LinkEnd;
use super::link::Link;
use super::shared_datastores::runs_script;
use super::transport::Transport;
use super::uncommitted::Held;
use crate::coordinator::{ClientId, Leg, Outgoing, SendError};

/// One frame that was queued and is not answered yet.
#[derive(Clone, Copy, Debug)]
pub struct SentToDatastore {
    /// `None`: a greeting of this node. Its reply must not be an error.
    pub leg: Option<Leg>,
    /// A greeting whose reply may be an error.
    pub may_fail: bool,
    pub expect: Expect,
    pub at: Moment,
    pub bytes: u64,
    pub is_write: bool,
    pub runs_script: bool,
    /// It is one of `Datastore::writes`.
    pub is_counted: bool,
}

/// The request to which a reply belongs.
pub enum ReplyOf {
    Request(SentToDatastore),
    /// A request with several replies, of which this is not the last one.
    Part,
    /// No request: a message, or the confirmation of a subscription.
    Nothing,
}

pub struct Datastore<T: Transport> {
    pub link: Link<T>,
    pub sent: VecDeque<SentToDatastore>,
    /// The number of frames queued since the start.
    pub frames: u64,
    pub scanner: ReplyScanner,
    /// Only for memcached. It has an entry for each one in `sent`.
    pairing: Option<Pairing>,
    /// The client to which the connection belongs; `None`: shared.
    pub owner: Option<ClientId>,
    /// Only for a connection that belongs to one client.
    pub lease: Option<Lease>,
    /// Only for such a connection, too.
    pub writes_seen: WritesSeen,
    pub(super) held: Option<Held>,
    /// Those that are not answered, for `hot_cache`.
    pub writes: WriteTracker,
    /// Number of bytes in `sent`.
    unanswered: u64,
    queue: UnwrittenFrames,
    /// An error that it sent before any valid reply: the reason, if it closes the connection.
    pub refusal: Option<String>,
    /// It has answered the last greeting with LOADING.
    is_loading: bool,
    /// It has answered a request with LOADING. A script may return any error, so the reply to a greeting decides.
    pub may_be_loading: bool,
    pub speaks_resp3: bool,
    /// The numbers by which the other end knows the databases.
    pub databases: Databases,
    /// The database of the last request.
    selected: Database,
    /// In the list of connections to flush at the end of this wake-up.
    pub dirty: bool,
    /// Number of bytes that the next reply needs to be complete.
    pub need: usize,
    /// Number of dropped bytes of a reply that is too large.
    pub passed_over: usize,
    /// When the datastore last completed a reply, or got the first request after a silence.
    pub heard_at: Moment,
    /// When its client disconnected. Nothing more is written after that.
    ended_at: Option<Moment>,
}

/// Number of frames in `sent` that were not written yet, and the values last reported to the gauges.
#[derive(Default)]
struct UnwrittenFrames {
    waiting: usize,
    waiting_bytes: u64,
    reported: [u64; GAUGES.len()],
}

const GAUGES: [Stat; 4] = [Stat::in_queue, Stat::in_queue_bytes, Stat::out_queue, Stat::out_queue_bytes];
/// Index of `out_queue` in `GAUGES`.
const ASKED: usize = 2;

impl UnwrittenFrames {
    /// Removes the frames that were written; `queued` bytes remain. Returns the number of remaining frames.
    fn settle(&mut self, sent: &VecDeque<SentToDatastore>, queued: u64) -> usize {
        if queued == 0 {
            (self.waiting, self.waiting_bytes) = (0, 0);
        }
        // A datastore may answer a request before it has read all of it.
        self.waiting = self.waiting.min(sent.len());
        while let Some(oldest) = sent.get(sent.len() - self.waiting)
            && let Some(rest) = self.waiting_bytes.checked_sub(oldest.bytes).filter(|rest| *rest >= queued)
        {
            (self.waiting, self.waiting_bytes) = (self.waiting - 1, rest);
        }
        self.waiting
    }

    fn set_gauges(&mut self, values: [u64; GAUGES.len()], stats: &Stats) {
        for ((gauge, reported), value) in GAUGES.into_iter().zip(&mut self.reported).zip(values) {
            stats.add(gauge, value.wrapping_sub(*reported));
            *reported = value;
        }
    }
}

/// Maximum number of outstanding requests on one connection.
pub(crate) const SENT_MAX: usize = 1 << 20;

impl<T: Transport> Datastore<T> {
    pub fn new(link: Link<T>, scanner: ReplyScanner, owner: Option<ClientId>) -> Datastore<T> {
        Datastore {
            link,
            sent: VecDeque::new(),
            frames: 0,
            pairing: matches!(scanner, ReplyScanner::Memcache(_)).then(Pairing::default),
            scanner,
            owner,
            lease: None,
            writes_seen: WritesSeen::default(),
            held: None,
            writes: WriteTracker::default(),
            unanswered: 0,
            queue: UnwrittenFrames::default(),
            refusal: None,
            is_loading: false,
            may_be_loading: false,
            speaks_resp3: false,
            databases: Databases::default(),
            selected: Database::FIRST,
            dirty: false,
            need: 0,
            passed_over: 0,
            heard_at: Moment(0),
            ended_at: None,
        }
    }

    /// Prepares the connection for frames: connects if necessary, and sends `greeting` first on a new connection.
    pub fn ready(&mut self, registry: &T::Registry, greeting: &[Vec<u8>], now: Moment, pool: &mut Pool) -> bool {
        let was_down = self.link.life().is_down();
        if !self.link.ready(registry, now) {
            return false;
        }
        if was_down {
            for frame in greeting {
                self.greet(frame, now, pool);
            }
            self.heard_at = now;
        }
        true
    }

    /// Sends a command of this node whose reply must not be an error.
    pub fn greet(&mut self, frame: &[u8], now: Moment, pool: &mut Pool) {
        self.queue_request(frame, Expect::Resp, false, now, pool);
    }

    /// The same, but the reply may be an error.
    pub fn offer(&mut self, frame: &[u8], expect: Expect, now: Moment, pool: &mut Pool) {
        self.queue_request(frame, expect, true, now, pool);
    }

    fn queue_request(&mut self, frame: &[u8], expect: Expect, may_fail: bool, now: Moment, pool: &mut Pool) {
        self.push(frame, pool);
        self.sent.push_back(SentToDatastore {
            leg: None,
            may_fail,
            expect,
            at: now,
            bytes: frame.len() as u64,
            is_write: false,
            runs_script: false,
            is_counted: false,
        });
    }

    #[inline(always)]
    pub fn send(
        &mut self,
        outgoing: Outgoing<'_>,
        now: Moment,
        pool: &mut Pool,
        stats: &Stats,
    ) -> Result<(), SendError> {
        if self.sent.len() >= SENT_MAX {
            return Err(SendError::Full);
        }
        let frame = if self.pairing.is_some() { pairing::for_datastore(outgoing.frame) } else { outgoing.frame.into() };
        let bytes = frame.len();
        let (requests, request_bytes) = match outgoing.is_write {
            true => (Stat::write_requests, Stat::write_request_bytes),
            false => (Stat::read_requests, Stat::read_request_bytes),
        };
        stats.bump(requests);
        stats.add(request_bytes, bytes as u64);
        if self.sent.is_empty() {
            self.heard_at = now;
        }
        let runs_script = runs_script(outgoing.frame);
        // A blocking command is no write for others, but it may write at any time.
        let may_write = outgoing.is_write || runs_script || self.owner.is_some();
        let is_counted = may_write
            && (self.owner.is_none() && self.writes.begin_for_all_keys()
                || self.writes.begin(outgoing.frame, !matches!(outgoing.expect, Expect::Last { .. })));
        self.select(outgoing.leg, now, pool);
        self.mark(&frame, now, pool);
        self.push(&frame, pool);
        self.sent.push_back(SentToDatastore {
            leg: Some(outgoing.leg),
            may_fail: false,
            expect: outgoing.expect,
            at: now,
            bytes: bytes as u64,
            is_write: outgoing.is_write,
            runs_script,
            is_counted,
        });
        Ok(())
    }

    #[inline]
    fn select(&mut self, leg: Leg, now: Moment, pool: &mut Pool) {
        if std::mem::replace(&mut self.selected, leg.database()) != leg.database() {
            self.greet(&self.databases.select(leg.database()), now, pool);
        }
    }

    /// Queues the marker that must precede this request to memcached, if it needs one.
    fn mark(&mut self, frame: &[u8], now: Moment, pool: &mut Pool) {
        if self.pairing.is_some() && pairing::needs_marker(frame) {
            self.offer(pairing::MARKER, Expect::Line, now, pool);
        }
    }

    /// Returns a complete reply in the form for its receiver. `None`: it cannot belong to the oldest request.
    pub fn pair<'a>(&mut self, frame: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        match &mut self.pairing {
            Some(pairing) => pairing.on_reply(frame, self.passed_over == 0),
            None => Some(frame.into()),
        }
    }

    /// Finds the request to which a complete reply belongs, and removes it with its last reply.
    pub(crate) fn match_reply(&mut self, frame: &[u8]) -> ReplyOf {
        // RESP3 marks frames that are not replies.
        if frame.starts_with(b">") {
            return ReplyOf::Nothing;
        }
        if let Some(SentToDatastore { expect: Expect::Last { replies: replies @ 2.., .. }, .. }) = self.sent.front_mut()
        {
            *replies -= 1;
            return ReplyOf::Part;
        }
        let Some(sent) = self.sent.pop_front() else { return ReplyOf::Nothing };
        if sent.expect == Expect::Hello {
            self.speaks_resp3 = frame.starts_with(b"%");
        }
        ReplyOf::Request(sent)
    }

    /// Returns true if the last frame before `frames` had this value is answered or lost.
    pub fn has_answered(&self, frames: u64) -> bool {
        self.frames - self.sent.len() as u64 >= frames
    }

    /// Scans the start of the inbox for the reply to the oldest frame.
    pub fn scan(scanner: &mut ReplyScanner, sent: &VecDeque<SentToDatastore>, bytes: &[u8]) -> Scanned {
        let expect = sent.front().map_or(Expect::Resp, |sent| sent.expect);
        scanner.scan(expect, bytes)
    }

    /// Number of bytes that were written and not answered.
    fn written(&self) -> u64 {
        self.unanswered.saturating_sub(self.link.outbox.len() as u64)
    }

    /// Writes as much as the socket takes.
    pub fn flush(&mut self, registry: &T::Registry, now: Moment, pool: &mut Pool, stats: &Stats) -> io::Result<()> {
        let waiting = self.queue.waiting;
        let oldest = self.sent.len().checked_sub(waiting).and_then(|index| self.sent.get(index)).map(|sent| sent.at);
        let flushed = self.link.flush_part(usize::MAX, registry, pool);
        if self.ended_at.is_some() {
            self.link.finish();
        }
        stats.bump(Stat::datastore_flushes);
        stats.add(Stat::datastore_bytes_out, self.link.outbox.take_written());
        self.update_gauges(stats);
        if let Some(oldest) = oldest {
            stats.record(Histogram::server_in_queue, waiting as u64);
            stats.record(Histogram::server_out_queue, self.queue.reported[ASKED]);
            if self.queue.waiting < waiting {
                stats.record(Histogram::server_queue_wait, now.micros_since(oldest));
            }
        }
        flushed
    }

    /// Updates the gauges: after each write and each read, not for each request.
    pub(crate) fn update_gauges(&mut self, stats: &Stats) {
        let queued = self.link.outbox.len() as u64;
        let waiting = self.queue.settle(&self.sent, queued) as u64;
        let asked = (self.sent.len() as u64).saturating_sub(waiting);
        self.queue.set_gauges([waiting, queued, asked, self.unanswered.saturating_sub(queued)], stats);
    }

    #[inline(always)]
    fn push(&mut self, frame: &[u8], pool: &mut Pool) {
        if let Some(pairing) = &mut self.pairing {
            pairing.on_request(frame);
        }
        let bytes = frame.len() as u64;
        self.link.push(frame, pool);
        self.unanswered += bytes;
        self.frames += 1;
        self.queue.waiting += 1;
        self.queue.waiting_bytes += bytes;
    }

    /// Counts the reply to `sent`. Commands of this node itself are not counted.
    pub fn answered(&mut self, sent: SentToDatastore, reply_bytes: usize, now: Moment, stats: &Stats) {
        let (responses, response_bytes) = match sent.is_write {
            true => (Stat::write_responses, Stat::write_response_bytes),
            false => (Stat::read_responses, Stat::read_response_bytes),
        };
        self.unanswered -= sent.bytes;
        self.heard_at = now;
        if sent.is_counted {
            self.writes.end();
        }
        if sent.leg.is_some() {
            stats.bump(responses);
            stats.add(response_bytes, reply_bytes as u64);
            // A client's own connection has its blocking commands, and may lead to another node.
            if self.owner.is_none() {
                stats.record(Histogram::server_latency, now.micros_since(sent.at));
            }
        }
    }

    /// Resets the state after the connection was lost, and returns the outstanding frames.
    pub fn forget(&mut self, fresh: ReplyScanner, stats: &Stats) -> VecDeque<SentToDatastore> {
        self.unanswered = 0;
        (self.scanner, self.selected) = (fresh, Database::FIRST);
        self.pairing = self.pairing.take().map(|_| Pairing::default());
        (self.need, self.passed_over, self.refusal) = (0, 0, None);
        (self.speaks_resp3, self.is_loading, self.may_be_loading) = (false, false, false);
        self.queue.set_gauges([0; GAUGES.len()], stats);
        self.queue = UnwrittenFrames::default();
        self.writes.lose();
        std::mem::take(&mut self.sent)
    }

    /// How a connection ended that the datastore closed. Without outstanding requests it is not a failure.
    pub(crate) fn end_of_closed(&self) -> LinkEnd {
        if self.link.life().is_up() && self.written() == 0 { LinkEnd::Idle } else { LinkEnd::Failed }
    }

    /// Sends requests on a new connection that were queued on the last one and not written.
    pub fn ask_again(&mut self, sent: VecDeque<SentToDatastore>, mut bytes: &[u8], pool: &mut Pool) {
        for mut sent in sent {
            let (frame, rest) = bytes.split_at(sent.bytes as usize);
            bytes = rest;
            // Between two HELLOs there may be a request for another version of RESP.
            if sent.leg.is_some() || sent.expect == Expect::Hello {
                sent.is_counted =
                    sent.is_counted && self.writes.begin(frame, !matches!(sent.expect, Expect::Last { .. }));
                sent.leg.into_iter().for_each(|leg| self.select(leg, sent.at, pool));
                self.mark(frame, sent.at, pool);
                self.push(frame, pool);
                self.sent.push_back(sent);
            }
        }
    }
}

#[cfg(test)]
mod tests;
