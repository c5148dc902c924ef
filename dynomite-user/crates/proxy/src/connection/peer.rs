//! A link to another node, on which requests are sent.
//! Owns: requests that are not yet sent or answered. `peer_client` interprets the replies.

mod counts;
mod greeting;
mod upkeep;

use std::collections::VecDeque;
use std::fmt::Display;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::stats::spans::SpanContext;
use dynomite_base::{Moment, PeerStat, PeerStats, Stat, Stats};
use dynomite_protocol::peer::encode::write_generation;
use dynomite_protocol::peer::{Message, PeerClientCodec, encryption};
use dynomite_protocol::{Expect, Fault, Protocol};
use dynomite_state::{PeerDirectory, PeerStatus};
use dynomite_tls::PeerTls;

use super::buffer::Pool;
use super::descriptors::{Descriptors, Lease};
use super::lifecycle::{self, LinkEnd};
use super::link::Link;
use super::link_stats::{FAR, LinkStats, NEAR};
use super::throttle::Throttle;
use super::transport::{Socket, Transport};
use crate::coordinator::{Ask, Dialect, Leg, Outgoing, SendError};

#[derive(Clone, Debug)]
pub struct PeerSettings {
    /// False in admin mode: no connections to peers.
    pub dials: bool,
    /// Number of connections to each node of our datacenter, and of another one.
    pub near_connections: usize,
    pub far_connections: usize,
    pub life: lifecycle::RetrySettings,
    /// Maximum number of queued bytes on one connection. Further requests are refused.
    pub queue_max: usize,
    /// Requests a second on a link to another datacenter; 0: no limit.
    pub far_messages_per_second: u32,
    /// How long a datastore may take.
    pub timeout: Duration,
    /// `None`: no TLS, neither on our connections nor on theirs.
    pub tls: Option<Arc<PeerTls>>,
    /// The encryption of C Dynomite, if it is used instead.
    pub c_encryption: Option<encryption::CipherSettings>,
}

/// One request that was queued and is not yet answered.
#[derive(Clone, Copy, Debug)]
pub struct SentToPeer {
    /// `None`: our greeting, or a request whose reply does not matter.
    pub leg: Option<Leg>,
    /// Sequence number on this connection.
    number: u64,
    pub(super) bytes: u32,
    at: Moment,
}

/// One request that is not yet written.
#[derive(Clone, Copy, Debug)]
struct Queued {
    /// End of the request, in bytes sent on this connection.
    end: u64,
    bytes: u32,
    at: Moment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkPhase {
    /// The link is not connected, or its greeting is not answered yet.
    Greeting {
        /// The position at which the greeting ends, in bytes of this connection. Later bytes are not written in this phase.
        end: u64,
        /// The dialect in which the requests behind the greeting are encoded.
        presumed: Option<Dialect>,
    },
    Up(Dialect),
    /// The link is up, and its oldest unanswered request tests whether the peer answers.
    HealthCheck(Dialect),
}

impl LinkPhase {
    const NEW: LinkPhase = LinkPhase::Greeting { end: 0, presumed: None };
}

/// The requests that wait for the next connection because the peer wants to close this one. They keep their order that way.
#[derive(Default)]
struct Closing {
    held: Vec<HeldRequest>,
    bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeStage {
    /// The peer has sent no `Hello` on this connection.
    None,
    Accepted,
    /// The peer closes the connection when it has read this node's `Hello`. Its replies are ignored.
    Refused,
}

pub struct PeerLink<T: Transport> {
    pub link: Link<T>,
    /// True if this worker always keeps the link; otherwise it depends on traffic.
    is_kept: bool,
    /// Only for a link that is not permanent.
    lease: Option<Lease>,
    protocol: Protocol,
    queue_max: usize,
    pub codec: PeerClientCodec<SentToPeer>,
    /// Number of bytes that the next reply needs to be complete.
    pub need: usize,
    pub dirty: bool,
    phase: LinkPhase,
    pub handshake: HandshakeStage,
    is_near: bool,
    pub peer_status: Arc<PeerStatus>,
    /// This worker's counters of the peer.
    counts: Arc<PeerStats>,
    throttle: Option<Throttle>,
    /// Bytes queued on this connection so far, and how many of them may be written.
    pushed: u64,
    released: u64,
    queue: VecDeque<Queued>,
    /// When the requests were sent whose round trips are in no histogram yet, and their number.
    uncounted: (Moment, u32),
    /// Number of these requests whose bytes may be written.
    queue_released: usize,
    /// Number of requests queued and written on this connection so far.
    numbers: u64,
    written: u64,
    /// When the peer last sent data, or got the first request after a silence.
    heard_at: Moment,
    /// The last stall to which this connection has reacted.
    stalls: u32,
    closing: Option<Closing>,
    /// See `state::generations`.
    id: u64,
    generation: u64,
    /// Both were queued on this connection.
    has_sent_generation: bool,
}

/// A request that waits for another connection.
pub struct HeldRequest {
    ask: Ask,
    leg: Leg,
    frame: Bytes,
    expect: Expect,
    is_write: bool,
    is_awaited: bool,
}

/// Maximum number of outstanding requests on one connection. With slightly more, a C node closes it.
const OUTSTANDING_MAX: usize = 16_000;

impl<T: Transport> PeerLink<T> {
    pub fn new(
        link: Link<T>,
        is_near: bool,
        is_kept: bool,
        protocol: Protocol,
        settings: &PeerSettings,
        peer_status: Arc<PeerStatus>,
        counts: Arc<PeerStats>,
    ) -> PeerLink<T> {
        PeerLink {
            link,
            is_kept,
            lease: None,
            protocol,
            queue_max: settings.queue_max,
            codec: PeerClientCodec::new(protocol),
            need: 0,
            dirty: false,
            phase: LinkPhase::NEW,
            handshake: HandshakeStage::None,
            is_near,
            peer_status,
            counts,
            throttle: Throttle::new(settings.far_messages_per_second).filter(|_| !is_near),
            pushed: 0,
            released: 0,
            queue: VecDeque::new(),
            uncounted: Default::default(),
            queue_released: 0,
            numbers: 0,
            written: 0,
            heard_at: Moment(0),
            stalls: 0,
            closing: None,
            id: RandomState::new().hash_one(0),
            generation: 0,
            has_sent_generation: false,
        }
    }

    pub(crate) fn on_farewell(&mut self) {
        self.closing.get_or_insert_default();
    }

    /// Everything is answered on a connection that the other end wants to close.
    pub fn is_finished(&self) -> bool {
        self.closing.is_some() && self.codec.outstanding() == 0
    }

    /// Returns the requests that waited for the end of this connection. Others may be sent as soon as it is closed.
    pub fn succeed(&mut self) -> Vec<HeldRequest> {
        self.peer_status.expect();
        self.take_held()
    }

    fn take_held(&mut self) -> Vec<HeldRequest> {
        self.closing.as_mut().map_or_default(std::mem::take).held
    }

    /// Sends what waited for this connection. Returns what cannot be sent.
    pub(crate) fn send_held(&mut self, held: Vec<HeldRequest>, out: &mut SendContext<'_, T>) -> Vec<(Leg, Fault)> {
        let failed = held.into_iter().filter_map(|held| {
            let HeldRequest { ask, leg, frame, expect, is_write, is_awaited } = &held;
            let outgoing = Outgoing { leg: *leg, frame, expect: *expect, is_write: *is_write, has_copies: false };
            let sent = self.send(*ask, outgoing, *is_awaited, out);
            (sent.is_err() && *is_awaited).then_some((*leg, Fault::PeerNotConnected))
        });
        failed.collect()
    }

    fn link_stats(&self) -> &'static LinkStats {
        if self.is_near { &NEAR } else { &FAR }
    }

    /// `is_awaited`: false if the reply does not matter.
    pub fn send(
        &mut self,
        ask: Ask,
        outgoing: Outgoing<'_>,
        is_awaited: bool,
        out: &mut SendContext<'_, T>,
    ) -> Result<(), SendError> {
        if let Some(Closing { held, bytes }) = &mut self.closing {
            if *bytes + outgoing.frame.len() > self.queue_max || held.len() >= OUTSTANDING_MAX {
                out.stats.bump(Stat::peer_shed);
                return Err(SendError::Full);
            }
            let Outgoing { leg, frame, expect, is_write, .. } = outgoing;
            *bytes += frame.len();
            held.push(HeldRequest { ask, leg, frame: Bytes::copy_from_slice(frame), expect, is_write, is_awaited });
            return Ok(());
        }
        if !self.is_up() {
            // Other links to this peer work, so this one probably will, too.
            if !self.peer_status.has_links() || !self.dial(out) {
                return Err(SendError::Down);
            }
            let dialect = self.dialect();
            if let LinkPhase::Greeting { presumed, .. } = &mut self.phase {
                *presumed = Some(dialect);
            }
        }
        if self.link.outbox.len() > self.queue_max || self.codec.outstanding() >= OUTSTANDING_MAX {
            out.stats.bump(Stat::peer_shed);
            return Err(SendError::Full);
        }
        self.send_generation(out);
        out.stats.bump(Stat::peer_requests);
        out.stats.add(Stat::peer_request_bytes, outgoing.frame.len() as u64);
        let message = match ask {
            Ask::Execute => Message::Execute,
            Ask::Forward => Message::Forward,
        };
        self.push(message, is_awaited.then_some(outgoing.leg), outgoing.frame, outgoing.expect, out);
        Ok(())
    }

    /// Makes one of our nodes discard what still arrives on earlier connections of this link.
    #[inline]
    fn send_generation(&mut self, out: &mut SendContext<'_, T>) {
        if !self.has_sent_generation && self.dialect() == Dialect::Native {
            (self.has_sent_generation, self.generation) = (true, self.generation + 1);
            out.head.clear();
            write_generation(self.id, self.generation, out.head);
            self.pushed += out.head.len() as u64;
            self.link.queue(out.head, out.pool);
        }
    }

    /// See `Peers::append`.
    pub fn append<'a>(&mut self, frames: &mut impl Iterator<Item = Outgoing<'a>>, out: &mut SendContext<'_, T>) {
        if self.closing.is_some() || !self.is_up() {
            return;
        }
        let (first, mut total, at) = (self.numbers, 0, out.now);
        out.head.clear();
        for Outgoing { leg, frame, expect, .. } in frames {
            let bytes = frame.len() as u32;
            let sent = SentToPeer { leg: Some(leg), number: self.numbers, bytes, at };
            self.codec.write_request(Message::Execute, self.is_near, frame.len(), expect, sent, out.head);
            out.head.extend_from_slice(frame);
            self.queue.push_back(Queued { end: self.pushed + out.head.len() as u64, bytes, at });
            (self.numbers, total) = (self.numbers + 1, total + u64::from(bytes));
        }
        self.pushed += out.head.len() as u64;
        self.link.queue(out.head, out.pool);
        let (link_stats, count) = (self.link_stats(), self.numbers - first);
        [PeerStat::requests, PeerStat::in_queue].into_iter().for_each(|stat| self.counts.add(stat, count));
        [Stat::peer_requests, link_stats.waiting].into_iter().for_each(|stat| out.stats.add(stat, count));
        [Stat::peer_request_bytes, link_stats.waiting_bytes].into_iter().for_each(|stat| out.stats.add(stat, total));
    }

    fn push(&mut self, message: Message, leg: Option<Leg>, frame: &[u8], expect: Expect, out: &mut SendContext<'_, T>) {
        if self.codec.outstanding() == 0 {
            self.heard_at = out.now;
        }
        let bytes = u32::try_from(frame.len()).unwrap_or(u32::MAX);
        let sent = SentToPeer { leg, number: self.numbers, bytes, at: out.now };
        out.head.clear();
        match out.trace.filter(|_| self.dialect() == Dialect::Native) {
            None if self.numbers == 0 => self.codec.write_greeting(self.is_near, frame.len(), expect, sent, out.head),
            None => self.codec.write_request(message, self.is_near, frame.len(), expect, sent, out.head),
            Some(trace) => {
                let data = trace.to_text();
                self.codec.write_request_with(&data, message, self.is_near, frame.len(), expect, sent, out.head);
            }
        }
        self.numbers += 1;
        self.pushed += (out.head.len() + frame.len()) as u64;
        if self.throttle.is_none() && self.is_up() {
            self.link.push(out.head, out.pool);
            self.link.push(frame, out.pool);
        } else {
            self.link.queue(out.head, out.pool);
            self.link.queue(frame, out.pool);
        }
        self.queue.push_back(Queued { end: self.pushed, bytes, at: out.now });
        let link_stats = self.link_stats();
        self.counts.bump(PeerStat::in_queue);
        out.stats.bump(link_stats.waiting);
        out.stats.add(link_stats.waiting_bytes, bytes.into());
    }

    /// Writes what may be written. Returns when to write the rest.
    pub fn flush(&mut self, out: &mut SendContext<'_, T>) -> io::Result<Option<Moment>> {
        // The earlier connection must be superseded even if no request follows.
        if self.generation > 0 && self.is_up() {
            self.send_generation(out);
        }
        let mut again_at = None;
        match (self.phase, &mut self.throttle) {
            (LinkPhase::Greeting { end, .. }, _) => self.released = end,
            (_, None) => self.released = self.pushed,
            (_, Some(throttle)) => {
                while let Some(next) = self.queue.get(self.queue_released) {
                    if !throttle.take(out.now) {
                        again_at = Some(throttle.ready_at(out.now));
                        break;
                    }
                    self.released = next.end;
                    self.queue_released += 1;
                }
                if again_at.is_none() {
                    self.released = self.pushed;
                }
            }
        }
        let limit = self.released - self.sent_bytes();
        let before = self.sent_bytes();
        let flushed = self.link.flush_part(usize::try_from(limit).unwrap_or(usize::MAX), out.registry, out.pool);
        out.stats.add(Stat::peer_bytes_out, self.sent_bytes() - before);
        self.count_written(out.now, out.stats);
        flushed.map(|()| again_at)
    }

    fn sent_bytes(&self) -> u64 {
        self.pushed - self.link.outbox.len() as u64
    }

    /// How a link ended that the peer closed. Without outstanding requests it is not a failure.
    pub(crate) fn end_of_closed(&self) -> LinkEnd {
        if self.is_up() && self.codec.outstanding() == 0 { LinkEnd::Idle } else { LinkEnd::Failed }
    }

    /// Reports why there is no link.
    pub(crate) fn report_failure(&self, why: &dyn Display, is_rejection: bool, now: Moment) {
        self.peer_status.set_rejected(is_rejection);
        if is_rejection && dynomite_tls::is_disowning(&why.to_string()) {
            self.peer_status.on_disowned();
        }
        self.peer_status.missed(why, now);
    }

    /// The connection is lost. Returns the unanswered requests, and for each whether it may have been executed.
    pub fn lose(
        &mut self,
        end: LinkEnd,
        peer_registry: &T::Directory,
        registry: &T::Registry,
        now: Moment,
        stats: &Stats,
    ) -> Vec<(Leg, Fault)> {
        self.count_written(now, stats);
        if let LinkPhase::Up(dialect) | LinkPhase::HealthCheck(dialect) =
            std::mem::replace(&mut self.phase, LinkPhase::NEW)
        {
            self.peer_status.went_down(dialect == Dialect::Native);
        } else {
            peer_registry.request_lookup(&self.peer_status);
        }
        if self.link.life().is_connected() {
            stats.sub(Stat::peer_connections, 1);
            let is_encrypted = self.link.stream().is_some_and(Socket::is_encrypted);
            stats.sub(Stat::peer_connections_encrypted, is_encrypted.into());
        }
        self.link.break_off(end, registry, now);
        let link_stats = self.link_stats();
        let written = self.written;
        let mut lost = Vec::new();
        for sent in self.codec.restart() {
            let is_written = sent.number < written;
            let (count, bytes) = if is_written {
                (link_stats.outstanding, link_stats.outstanding_bytes)
            } else {
                (link_stats.waiting, link_stats.waiting_bytes)
            };
            self.counts.sub(if is_written { PeerStat::out_queue } else { PeerStat::in_queue }, 1);
            stats.sub(count, 1);
            stats.sub(bytes, sent.bytes.into());
            stats.add(link_stats.dropped, u64::from(!is_written));
            if sent.leg.is_some() {
                self.counts.bump(PeerStat::errors);
            }
            let fault = if is_written { Fault::PeerLost } else { Fault::PeerNotConnected };
            lost.extend(sent.leg.map(|leg| (leg, fault)));
        }
        let held = self.take_held().into_iter().filter(|held| held.is_awaited);
        lost.extend(held.map(|held| (held.leg, Fault::PeerNotConnected)));
        (self.closing, self.has_sent_generation, self.handshake) = (None, false, HandshakeStage::None);
        self.queue = VecDeque::new();
        (self.lease, self.queue_released, self.need) = (None, 0, 0);
        (self.pushed, self.released, self.numbers, self.written) = (0, 0, 0, 0);
        lost
    }

    /// Returns true if the throttle delays any bytes.
    pub(crate) fn is_throttled(&self) -> bool {
        self.queue.len() > self.queue_released
    }
}

/// The parts of a worker that links use.
pub struct SendContext<'a, T: Transport> {
    pub registry: &'a T::Registry,
    pub descriptors: &'a Arc<Descriptors>,
    pub now: Moment,
    pub pool: &'a mut Pool,
    /// Buffer for the header of a message.
    pub head: &'a mut Vec<u8>,
    pub stats: &'a Stats,
    /// The request that is sent is traced.
    pub trace: Option<SpanContext>,
}
