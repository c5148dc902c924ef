//! Opens a link, and learns which program is at its other end.
//!
//! A link is usable once the other node has answered a greeting, a harmless request in the pool's own protocol. So a
//! node that only accepts connections gets no requests, and the reply shows whether it is a C node. Earlier requests
//! wait until the greeting is answered. The greeting also begins the handshake of `state::identity`.

use dynomite_base::Moment;
use dynomite_protocol::codec::PING;
use dynomite_protocol::peer::Message;
use dynomite_protocol::{Expect, Protocol, Reply};

use super::{HandshakeStage, LinkPhase, PeerLink, SendContext, SentToPeer};
use crate::connection::buffer::Pool;
use crate::connection::descriptors::DescriptorUse;
use crate::connection::transport::{Socket, Transport};
use crate::coordinator::Dialect;
use crate::coordinator::clients::peer_requests::{PONG, PONG_BEHIND};

impl<T: Transport> PeerLink<T> {
    /// Makes sure that bytes may be queued. Connects if an attempt is due.
    pub(super) fn dial(&mut self, out: &mut SendContext<'_, T>) -> bool {
        if !self.link.life().is_down() {
            return true;
        }
        let Some(address) = self.peer_status.address().filter(|_| self.link.life().may_be_tried(out.now)) else {
            return false;
        };
        if !self.is_kept {
            self.lease = out.descriptors.take(DescriptorUse::Other);
            if self.lease.is_none() {
                return false;
            }
        }
        self.link.point_at(address);
        if self.peer_status.has_links() {
            // A failed attempt would fail the request that waits for this link.
            self.link.set_plain(self.peer_status.is_plain());
        }
        if !self.link.ready(out.registry, out.now) {
            self.lease = None;
            return false;
        }
        self.greet(out);
        self.phase = LinkPhase::Greeting { end: self.pushed, presumed: None };
        true
    }

    /// Sends a harmless request whose reply identifies the version of the other end.
    pub fn greet(&mut self, out: &mut SendContext<'_, T>) {
        let (frame, expect): (&[u8], _) = match self.protocol {
            Protocol::Resp => (PING, Expect::Resp),
            Protocol::Memcache => (dynomite_protocol::memcache::GREETING, Expect::Line),
        };
        // C Dynomite would not understand a trace.
        let trace = out.trace.take();
        self.push(Message::Execute, None, frame, expect, out);
        out.trace = trace;
    }

    /// Sends this node's half of the handshake. After a refusal the requests that wait for the greeting are never written.
    pub(crate) fn send_hello(&mut self, hello: &[u8], is_accepted: bool, pool: &mut Pool) {
        if is_accepted {
            self.handshake = HandshakeStage::Accepted;
            // The peer may take no request before this message, so it overtakes those that wait.
            let end = if let LinkPhase::Greeting { end, .. } = self.phase { end } else { self.pushed };
            let unsent = self.link.outbox.bytes().to_vec();
            let (greeting, waiting) = unsent.split_at(unsent.len().saturating_sub((self.pushed - end) as usize));
            self.link.outbox.clear(pool);
            [greeting, hello, waiting].into_iter().for_each(|bytes| self.link.queue(bytes, pool));
            self.queue.iter_mut().filter(|one| one.end > end).for_each(|one| one.end += hello.len() as u64);
            self.pushed += hello.len() as u64;
        } else {
            self.handshake = HandshakeStage::Refused;
            self.link.write_last(hello);
        }
    }

    /// Records the version of the other end: the link is usable from now on. Returns false if the waiting requests were
    /// encoded for another version.
    pub(crate) fn set_dialect(&mut self, is_ours: bool) -> bool {
        let dialect = if is_ours { Dialect::Native } else { Dialect::CDynomite };
        let LinkPhase::Greeting { presumed, .. } = self.phase else { return true };
        self.phase = LinkPhase::Up(dialect);
        self.peer_status.set_plain(!self.link.stream().is_some_and(Socket::is_encrypted));
        self.peer_status.came_up(is_ours);
        presumed.is_none_or(|presumed| presumed == dialect)
    }

    pub fn is_up(&self) -> bool {
        !matches!(self.phase, LinkPhase::Greeting { .. })
    }

    /// Returns true if it is being opened to a peer that probably answers.
    pub(crate) fn is_opening(&self) -> bool {
        !self.is_up() && !self.link.life().is_down() && self.peer_status.has_links()
    }

    /// Returns true if requests can be sent on it, at once or after its greeting.
    pub(crate) fn is_usable(&self, now: Moment) -> bool {
        self.is_up() || self.peer_status.has_links() && self.link.life().may_be_tried(now)
    }

    /// The version of the other end, as far as this link or others know.
    pub fn dialect(&self) -> Dialect {
        match self.phase {
            LinkPhase::Up(dialect) | LinkPhase::HealthCheck(dialect) => dialect,
            LinkPhase::Greeting { .. } if self.peer_status.is_c() => Dialect::CDynomite,
            LinkPhase::Greeting { .. } => Dialect::Native,
        }
    }

    /// Takes what one of our nodes says of itself in its reply to a greeting.
    pub(crate) fn read_greeting(&self, sent: &SentToPeer, reply: Reply<'_>) {
        if sent.leg.is_none() {
            match reply.frame {
                PONG => self.peer_status.set_behind(false),
                PONG_BEHIND => self.peer_status.set_behind(true),
                _ => {}
            }
        }
    }

    /// Returns true if this node must ask again whether the peer has all writes by now.
    pub(crate) fn awaits_peer(&self) -> bool {
        self.is_kept && self.is_up() && self.peer_status.is_behind()
    }

    pub fn connected(&mut self, now: Moment) {
        self.heard_at = now;
    }

    /// Returns true if the reply to the greeting is valid in the pool's protocol. An error reply is valid, too.
    pub fn is_understood(&self, sent: &SentToPeer, reply: Reply<'_>) -> bool {
        let is_resp = matches!(reply.frame.first(), Some(b'+' | b'-' | b':' | b'$' | b'*'));
        sent.leg.is_some() || is_resp == (self.protocol == Protocol::Resp)
    }
}
