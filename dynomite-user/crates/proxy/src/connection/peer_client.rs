//! Events of connections to peers: passes replies to the coordinator, and fails the outstanding requests of a lost
//! connection.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io;
use std::io::ErrorKind;

use dynomite_base::Stat;
use dynomite_protocol::peer::DecodedReply;
use dynomite_protocol::{Fault, reply_too_large};
use dynomite_state::{Handshake, LinkPurpose};

use super::buffer::Inbox;
use super::lifecycle::LinkEnd;
use super::link::LinkProgress;
use super::peer::{HandshakeStage, PeerLink};
use super::transport::{Readiness, Socket};
use super::worker::{Host, Worker};
use crate::coordinator::Effects as _;
use crate::coordinator::clients::series_replies::Collected;

/// The reply to the greeting is invalid in this node's protocol.
const OTHER_PROTOCOL: &str = "it does not speak this node's protocol (its data_store differs, or it is not Dynomite)";

/// Returns true if an attempt to connect has reached a running peer, and has failed in the TLS handshake.
fn is_of_tls(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
}

impl<H: Host> Worker<H> {
    pub(super) fn on_peer(&mut self, index: usize, event: Readiness) {
        let Some(link) = self.io.peers.links.get_mut(index) else { return };
        match link.link.on_event(&self.io.registry, self.io.now) {
            LinkProgress::Lost => return self.peer_unreachable(index),
            LinkProgress::Connected => {
                self.stats.bump(Stat::peer_connects);
                self.stats.bump(Stat::peer_connections);
                let is_encrypted = link.link.stream().is_some_and(Socket::is_encrypted);
                self.stats.add(Stat::peer_connections_encrypted, is_encrypted.into());
                link.connected(self.io.now);
                self.io.peers.mark(index);
            }
            LinkProgress::Same => {}
        }
        if event.is_writable {
            self.io.peers.mark(index);
        }
        if event.is_readable || event.is_read_closed || event.is_error {
            self.read_peer(index, event.is_read_closed || event.is_error);
        }
    }

    fn read_peer(&mut self, index: usize, closed: bool) {
        loop {
            let Some(link) = self.io.peers.links.get_mut(index) else { return };
            match link.link.read(link.need, &mut self.io.pool) {
                Ok(None) => return,
                Ok(Some((count, filled))) => {
                    self.stats.add(Stat::peer_bytes_in, count as u64);
                    if let Err(why) = self.handle_peer_replies(index) {
                        self.stats.bump(Stat::peer_protocol_errors);
                        return self.lose_peer(index, Stat::peer_err, Some(&why));
                    }
                    if self.io.peers.links.get(index).is_some_and(PeerLink::is_finished) {
                        return self.reopen_peer(index);
                    }
                    if !filled && !closed {
                        return;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    return self.lose_peer(index, Stat::peer_eof, Some(&"it closed the connection"));
                }
                Err(error) => return self.lose_peer(index, Stat::peer_err, Some(&error)),
            }
        }
    }

    /// Passes on every complete reply in the inbox. After an error, no data on this link can be trusted.
    fn handle_peer_replies(&mut self, index: usize) -> Result<(), &'static str> {
        let now = self.io.now;
        let Some(link) = self.io.peers.links.get_mut(index) else { return Ok(()) };
        if link.link.inbox.len() < link.need {
            return Ok(());
        }
        let is_greeted = link.is_up();
        let mut inbox: Inbox = std::mem::take(&mut link.link.inbox);
        let bytes = inbox.bytes();
        let (mut done, mut need, mut sound) = (0, 0, Ok(()));
        let (mut passed_over, mut collected) = (VecDeque::new(), Collected::default());
        while done < bytes.len() && sound.is_ok() {
            let link = &mut self.io.peers.links[index];
            if link.handshake == HandshakeStage::Refused {
                done = bytes.len();
                break;
            }
            let mismatches = link.codec.mismatches();
            let said = link.codec.decode(&bytes[done..], |sent| passed_over.push_back(sent));
            match said {
                DecodedReply::Reply { value: sent, reply, .. } if !link.is_understood(&sent, reply) => {
                    sound = Err(OTHER_PROTOCOL);
                }
                // A C node gets no write of the log, so it must not be read.
                DecodedReply::Reply { value: sent, is_ours: false, .. }
                    if self.control.replication.mode.keeps_log() =>
                {
                    self.control.members.verifier.refuse_c_node(&link.peer_status.id(), now);
                    passed_over.push_back(sent);
                    sound = Err("it runs C Dynomite, and the cluster has the log");
                }
                DecodedReply::Reply { consumed, value: sent, reply, is_ours } => {
                    done += consumed;
                    link.count_answered(sent, Some(reply), now, &self.stats);
                    // Other workers use the peer as soon as it is up.
                    link.read_greeting(&sent, reply);
                    if !link.is_up() && link.handshake == HandshakeStage::None {
                        self.control.members.verifier.on_unverified(&link.peer_status.id());
                    }
                    if !link.set_dialect(is_ours) {
                        sound = Err("it has changed between C Dynomite and this program");
                        break;
                    }
                    link.link.proved();
                    let is_too_large = reply.frame.len() > self.settings.reply_bytes_max;
                    self.stats.add(Stat::reply_too_large, u64::from(is_too_large));
                    let reply = if is_too_large { reply_too_large(self.settings.protocol) } else { reply };
                    if let Some(leg) = sent.leg
                        && !self.coordinator.collect(&mut collected, leg, reply, now, &mut self.io)
                    {
                        self.stats.add(Stat::peer_late_replies, u64::from(!self.coordinator.awaits(leg)));
                        self.coordinator.on_reply(leg, reply, now, &mut self.io);
                    }
                }
                DecodedReply::Hello { .. } if link.is_up() => sound = Err("it sent an invalid reply"),
                DecodedReply::Hello { consumed, payload } => {
                    done += consumed;
                    sound = self.on_callee_hello(index, payload);
                }
                DecodedReply::Farewell { consumed } => {
                    done += consumed;
                    link.on_farewell();
                }
                DecodedReply::Garbage { consumed } => {
                    done += consumed;
                    let is_reply = link.codec.mismatches() > mismatches;
                    self.stats.add(Stat::peer_unknown_replies, u64::from(is_reply));
                    self.stats.add(Stat::peer_garbage_bytes, if is_reply { 0 } else { consumed as u64 });
                }
                DecodedReply::Incomplete { need: bytes_needed } => {
                    need = bytes_needed;
                    if bytes_needed > self.settings.reply_bytes_max {
                        self.stats.bump(Stat::reply_too_large);
                        sound = Err("its reply is longer than reply_bytes_max");
                    }
                    break;
                }
                DecodedReply::Broken if is_greeted => sound = Err("it sent an invalid reply"),
                DecodedReply::Broken => sound = Err(OTHER_PROTOCOL),
            }
            let link = &mut self.io.peers.links[index];
            self.stats.add(Stat::peer_mismatch_requests, link.codec.mismatches() - mismatches);
            while let Some(sent) = passed_over.pop_front() {
                self.io.peers.links[index].count_answered(sent, None, now, &self.stats);
                if let Some(leg) = sent.leg {
                    self.coordinator.on_lost(leg, Fault::PeerLost, now, &mut self.io);
                }
            }
        }
        self.coordinator.deliver_collected(&mut collected, now, &mut self.io);
        drop(collected);
        inbox.advance(done);
        if let Some(link) = self.io.peers.links.get_mut(index) {
            link.count_round_trips(now, &self.stats);
            link.link.inbox = inbox;
            link.link.shrink();
            link.need = need;
            if !is_greeted {
                // Requests that waited for the reply to the greeting.
                self.io.peers.mark(index);
            }
        }
        if !is_greeted && self.control.fence.is_excluded() {
            self.review_exclusion();
        }
        sound
    }

    fn on_callee_hello(&mut self, index: usize, payload: &[u8]) -> Result<(), &'static str> {
        let (link, topology) = (&mut self.io.peers.links[index], self.coordinator.topology().clone());
        let callee = topology.find(&link.peer_status.host, link.peer_status.port).and_then(|id| topology.node(id));
        let callee = callee.ok_or("it is no member any more")?.clone();
        let (verifier, now) = (self.control.members.verifier.clone(), self.io.now);
        let handshake = Handshake { verifier, topology, callee, purpose: LinkPurpose::Requests, now };
        let (hello, verdict) = handshake.answer(payload);
        link.send_hello(&hello, verdict.is_ok(), &mut self.io.pool);
        if verdict.is_err() {
            self.review_exclusion();
        }
        Ok(())
    }

    /// Stops or resumes serving keys, as the members vote or an operator has ordered.
    pub(super) fn review_exclusion(&self) {
        let (fence, verifier) = (&self.control.fence, &self.control.members.verifier);
        fence.set_exclusion(verifier.exclusion(self.io.peers.voters(), self.io.now));
        fence.set_removed(verifier.is_own_removed(self.coordinator.topology().own()));
    }

    /// Closes a connection as the peer wants, and goes on with another one. During a restart another process answers there.
    fn reopen_peer(&mut self, index: usize) {
        let Some(link) = self.io.peers.links.get_mut(index) else { return };
        let held = link.succeed();
        self.lose_peer(index, Stat::peer_eof, None);
        let (peers, mut out) = self.io.peers();
        let lost = peers.links.get_mut(index).map_or_default(|link| link.send_held(held, &mut out));
        peers.mark(index);
        for (leg, fault) in lost {
            self.coordinator.on_lost(leg, fault, self.io.now, &mut self.io);
        }
    }

    /// The connection could not be established.
    fn peer_unreachable(&mut self, index: usize) {
        let failure = self.io.peers.links.get_mut(index).and_then(|link| link.link.take_failure());
        let reason = failure.as_ref().map(|error| error as &dyn Display);
        self.end_link(index, Stat::peer_err, reason, failure.as_ref().is_some_and(is_of_tls));
    }

    /// Fails every request on the link, which is connected again later. `reason` is the text for the log.
    pub(super) fn lose_peer(&mut self, index: usize, why: Stat, reason: Option<&dyn Display>) {
        self.end_link(index, why, reason, false);
    }

    fn end_link(&mut self, index: usize, why: Stat, reason: Option<&dyn Display>, has_failed_in_tls: bool) {
        let Some(link) = self.io.peers.links.get_mut(index) else { return };
        let is_refused = link.handshake == HandshakeStage::Refused;
        let reason = if is_refused { Some(&"its handshake is refused" as &dyn Display) } else { reason };
        let is_rejection = has_failed_in_tls || !link.is_up() && !is_refused && link.link.connected().is_some();
        let end = if why == Stat::peer_eof { link.end_of_closed() } else { LinkEnd::Failed };
        let lost = link.lose(end, &self.io.peers.peer_registry, &self.io.registry, self.io.now, &self.stats);
        match (end, reason) {
            (LinkEnd::Idle, _) => {
                let (peers, mut out) = self.io.peers();
                peers.keep_connected(index, &mut out);
            }
            (LinkEnd::Failed, Some(reason)) => link.report_failure(reason, is_rejection, self.io.now),
            (LinkEnd::Failed, None) => {}
        }
        self.stats.bump(why);
        self.stats.set(Stat::peer_ejected_at, self.io.epoch_micros() / 1000);
        for (leg, fault) in lost {
            self.coordinator.on_lost(leg, fault, self.io.now, &mut self.io);
        }
    }

    /// Writes the data queued for peers. Returns true if there was any.
    pub(super) fn flush_peers(&mut self) -> bool {
        let mut any = false;
        for (leg, fault) in std::mem::take(&mut self.io.withdrawn) {
            any = true;
            self.coordinator.on_lost(leg, fault, self.io.now, &mut self.io);
        }
        while let Some(index) = self.io.peers.dirty.pop() {
            any = true;
            let (peers, mut out) = self.io.peers();
            if let Err(error) = peers.flush(index, &mut out) {
                self.lose_peer(index, Stat::peer_err, Some(&error));
            }
        }
        any
    }

    pub(super) fn check_peers(&mut self) {
        let (now, timeout) = (self.io.now, self.settings.timeout * u32::from(self.control.switches.timeout_factor()));
        let are_few = self.io.descriptors.are_few();
        self.review_exclusion();
        let redials = self.control.members.verifier.redials();
        if std::mem::replace(&mut self.io.peers.redials, redials) != redials {
            self.io.peers.links.iter_mut().for_each(|(_, link)| link.link.retry_now(now));
        }
        for index in 0..self.io.peers.links.capacity() {
            let Some(link) = self.io.peers.links.get_mut(index) else { continue };
            if link.link.give_up(&self.io.registry, now) {
                self.peer_unreachable(index);
            } else if link.is_unused(are_few, now) {
                // No request is outstanding on it.
                let lost = link.lose(LinkEnd::Idle, &self.io.peers.peer_registry, &self.io.registry, now, &self.stats);
                debug_assert_eq!(lost, []);
            } else if link.is_stuck(timeout, now) {
                link.count_stuck(&self.stats);
                self.lose_peer(index, Stat::peer_err, Some(&"it does not answer"));
            } else {
                if let Some(error) = link.link.take_failure() {
                    link.report_failure(&error, is_of_tls(&error), now);
                }
                let (peers, mut out) = self.io.peers();
                peers.keep_connected(index, &mut out);
            }
        }
    }

    /// Replaces connections by new ones. Requests wait for these, and what was asked before is answered on the old ones.
    pub fn renew_peer_links(&mut self, links: Vec<usize>) {
        for index in links {
            let Some(link) = self.io.peers.links.get_mut(index) else { continue };
            // One that is being opened is new already, and requests may wait for it.
            if link.is_opening() {
                continue;
            }
            if !link.is_up() {
                self.drop_peer_links(vec![index], false);
                continue;
            }
            link.on_farewell();
            if link.is_finished() {
                self.reopen_peer(index);
            }
        }
    }

    /// Closes connections that are no longer needed or must be reopened.
    pub fn drop_peer_links(&mut self, links: Vec<usize>, for_good: bool) {
        for index in links {
            if let Some(link) = self.io.peers.links.get_mut(index) {
                link.link.retry_now(self.io.now);
                self.lose_peer(index, Stat::peer_err, None);
                if for_good {
                    self.io.peers.links.remove(index);
                }
            }
        }
        // Without links there may be no further `check_peers`.
        self.review_exclusion();
    }
}
