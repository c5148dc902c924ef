//! A connection on which a peer sends requests. It is read, held, flushed and closed like that of a client. Requests
//! and replies are wrapped in messages.

use std::collections::VecDeque;

use dynomite_base::{Histogram, Stat, Stats};
use dynomite_protocol::Decoder;
use dynomite_protocol::codec::{PING, is_of_a_limit};
use dynomite_protocol::peer::matching::Responder;
use dynomite_protocol::peer::{DecodedRequest, Message, PeerServerCodec};
use dynomite_ring::{Node, Topology};
use dynomite_state::identity::address_of;
use dynomite_state::inbox::is_empty_announcement;
use dynomite_state::{Generation, GossipKind, Hello, MismatchKind, NodePlace, Owed, PeerDirectory, ReceivedGossip};

use super::transport::Socket;
use super::worker::{Host, Worker};
use crate::coordinator::plan::route::Origin;
use crate::coordinator::{ClientId, Effects as _};

/// The first bytes of a connection with TLS.
const TLS_HANDSHAKE: [u8; 2] = [22, 3];

/// The kind of sender at the other end of an accepted connection.
pub enum Role {
    Client,
    /// Boxed, because most connections belong to clients.
    Peer(Box<PeerServer>),
}

impl Role {
    pub fn bytes_in(&self) -> Stat {
        match self {
            Role::Client => Stat::client_bytes_in,
            Role::Peer(_) => Stat::peer_bytes_in,
        }
    }

    pub fn bytes_out(&self) -> Stat {
        match self {
            Role::Client => Stat::client_bytes_out,
            Role::Peer(_) => Stat::peer_bytes_out,
        }
    }
}

pub struct PeerServer {
    /// `None` while requests are being processed.
    codec: Option<PeerServerCodec>,
    responder: Responder,
    /// The sizes of the unanswered requests.
    unanswered: VecDeque<u32>,
    unanswered_bytes: u64,
    /// The last data was not a valid message.
    is_lost: bool,
    /// Counted in `peer_plaintext_connections`.
    is_plaintext: bool,
    /// The connection serves a client of the peer (`Message::Delegation`). Requests and replies have no heads.
    pub is_delegated: bool,
    /// `None`: the sender has not said it.
    generation: Option<Generation>,
    /// The message that this node has sent, until the sender has answered.
    hello: Option<Box<Hello>>,
    /// The address that the sender has given in an accepted handshake.
    caller: Option<String>,
    owed: Owed,
}

impl Role {
    /// The other end is a node that finishes and closes its connection when it is asked to.
    pub(crate) fn knows_farewell(&self) -> bool {
        matches!(self, Role::Peer(peer) if peer.farewell().is_some())
    }
}

impl PeerServer {
    /// Returns the message that asks the peer to use another connection. `None`: it does not know that message.
    pub fn farewell(&self) -> Option<Vec<u8>> {
        let codec = self.codec.as_ref().filter(|codec| codec.is_ours() && !self.is_delegated)?;
        Some(codec.farewell())
    }

    pub fn new(codec: PeerServerCodec, owed: Owed) -> PeerServer {
        PeerServer {
            codec: Some(codec),
            responder: Responder::default(),
            unanswered: VecDeque::new(),
            unanswered_bytes: 0,
            is_lost: false,
            is_plaintext: false,
            is_delegated: false,
            generation: None,
            hello: None,
            caller: None,
            owed,
        }
    }

    fn count_request(&mut self, bytes: usize, stats: &Stats) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.unanswered.push_back(bytes);
        self.unanswered_bytes += u64::from(bytes);
        stats.bump(Stat::dnode_client_out_queue);
        stats.add(Stat::dnode_client_out_queue_bytes, bytes.into());
    }

    /// Writes the head for the reply to the oldest request. Returns false if nothing must be sent.
    pub fn answer(&mut self, reply: &[u8], head: &mut Vec<u8>, stats: &Stats) -> bool {
        head.clear();
        let says = self.responder.answer_head(reply.len(), head) && !reply.is_empty();
        if let Some(bytes) = self.unanswered.pop_front() {
            self.unanswered_bytes -= u64::from(bytes);
            stats.sub(Stat::dnode_client_out_queue, 1);
            stats.sub(Stat::dnode_client_out_queue_bytes, bytes.into());
        }
        says
    }

    /// The connection is gone.
    pub fn forget(&mut self, stats: &Stats) {
        stats.sub(Stat::dnode_client_out_queue, self.unanswered.len() as u64);
        stats.sub(Stat::dnode_client_out_queue_bytes, self.unanswered_bytes);
        self.unanswered = VecDeque::new();
        self.unanswered_bytes = 0;
    }
}

impl<H: Host> Worker<H> {
    /// Counts a connection that will be refused when the cluster is switched to TLS.
    pub(super) fn count_plaintext(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index).filter(|client| !client.stream.is_encrypted()) else {
            return;
        };
        let secures = self.io.peers.settings.tls.as_ref().is_some_and(|tls| tls.secures_links());
        let address = client.stream.peer_ip();
        let is_exempt = || address.is_some_and(|ip| self.io.peers.peer_registry.is_exempt_from_tls(ip));
        if let Role::Peer(peer) = &mut client.role
            && secures
            && !is_exempt()
        {
            peer.is_plaintext = true;
            self.stats.bump(Stat::peer_plaintext_connections);
        }
    }

    /// The connection is lost.
    pub(super) fn on_peer_gone(&mut self, mut peer: PeerServer, why: Stat) {
        peer.forget(&self.stats);
        self.stats.sub(Stat::peer_plaintext_connections, peer.is_plaintext.into());
        self.peers_in -= 1;
        self.stats.bump(if why == Stat::client_eof { Stat::dnode_client_eof } else { Stat::dnode_client_err });
        self.stats.sub(Stat::dnode_client_connections, 1);
    }

    /// Processes every complete message in `bytes` and returns their length.
    pub(super) fn handle_peer(&mut self, index: usize, bytes: &[u8]) -> usize {
        let id = ClientId(index as u32);
        let Some(mut codec) = self.peer_mut(index).and_then(|peer| peer.codec.take()) else { return 0 };
        let (mut done, mut need, mut is_proven) = (0, 0, false);
        self.end_if_superseded(index);
        while done < bytes.len() {
            // The connection is being closed, so further requests are ignored.
            if self.io.clients.get(index).is_none_or(|client| client.state.ignores_input()) {
                done = bytes.len();
                break;
            }
            let incoming = codec.decode(&bytes[done..], &self.settings.limits);
            if self.owed(index) == Owed::Password && !self.is_harmless(&incoming) {
                self.refuse_stranger(
                    index,
                    &"it has not shown this node's requirepass, and is no known member (peer_allow)",
                );
                continue;
            }
            let is_garbage = matches!(incoming, DecodedRequest::Garbage { .. });
            is_proven |= matches!(
                incoming,
                DecodedRequest::Request { .. } | DecodedRequest::Refused { .. } | DecodedRequest::Gossip { .. }
            );
            match incoming {
                DecodedRequest::Request { consumed, request_id, message, wants_resp3, request, trace } => {
                    self.register_request(index, request_id, request.frame.len());
                    self.coordinator.set_peer_version(id, wants_resp3);
                    let origin = if message == Message::Forward { Origin::Forward } else { Origin::Execute };
                    self.io.trace = trace.and_then(|trace| self.stats.trace_peer(trace, self.io.epoch_micros()));
                    self.coordinator.on_peer_request(id, &request, origin, self.io.now, &mut self.io);
                    self.io.trace = None;
                    done += consumed;
                }
                DecodedRequest::Refused { consumed, request_id, error } => {
                    self.register_request(index, request_id, consumed);
                    self.refuse_peer(id, &error);
                    done += consumed;
                }
                DecodedRequest::Broken { request_id, error } => {
                    self.register_request(index, request_id, 0);
                    self.refuse_peer(id, &error);
                    self.end_peer(index, Stat::peer_protocol_errors);
                }
                DecodedRequest::Encrypted => {
                    tracing::debug!("a peer's message is encrypted");
                    self.end_peer(index, Stat::peer_protocol_errors);
                }
                DecodedRequest::Gossip { consumed, id, message, is_ours, payload } => {
                    self.stats.bump(Stat::gossip_received);
                    self.on_gossip(index, (message, id), is_ours, payload);
                    done += consumed;
                }
                DecodedRequest::Delegation { consumed } => {
                    self.delegate(index);
                    return done + consumed;
                }
                DecodedRequest::Generation { consumed, link, generation } => {
                    let generation = self.control.members.generations.register(link, generation);
                    if let Some(peer) = self.peer_mut(index) {
                        peer.generation = Some(generation);
                    }
                    self.end_if_superseded(index);
                    done += consumed;
                }
                DecodedRequest::HelloWanted => self.send_hello(index),
                DecodedRequest::Hello { consumed, payload } => {
                    self.on_caller_hello(index, payload);
                    done += consumed;
                }
                DecodedRequest::Replication | DecodedRequest::Log => {
                    if let Some(client) = self.io.clients.get_mut(index) {
                        client.state.ignore_input();
                        self.io.replicating.push((index, matches!(incoming, DecodedRequest::Log)));
                    }
                    done = bytes.len();
                }
                DecodedRequest::Garbage { .. } if self.begins_tls(index, bytes) => {
                    self.end_peer(index, Stat::peer_protocol_errors);
                }
                DecodedRequest::Garbage { consumed } => {
                    self.stats.add(Stat::peer_garbage_bytes, consumed as u64);
                    done += consumed;
                }
                DecodedRequest::Incomplete { need: bytes_needed } => {
                    if is_empty_announcement(&bytes[done..]) && self.owed(index) != Owed::Password {
                        self.on_gossip(index, (Message::Gossip, 0), false, b"");
                    }
                    need = bytes_needed;
                    break;
                }
            }
            if let Some(peer) = self.peer_mut(index) {
                let was_lost = std::mem::replace(&mut peer.is_lost, is_garbage);
                self.stats.add(Stat::peer_resyncs, u64::from(is_garbage && !was_lost));
            }
        }
        if let Some(client) = self.io.clients.get_mut(index) {
            client.need = need;
            client.is_proven |= is_proven;
            if let Role::Peer(peer) = &mut client.role {
                peer.codec = Some(codec);
                self.stats.record(Histogram::dnode_client_out_queue, peer.unanswered.len() as u64);
            }
        }
        done
    }

    /// A certificate counts as a secret, too.
    #[inline]
    fn owed(&self, index: usize) -> Owed {
        let Some(client) = self.io.clients.get(index) else { return Owed::Password };
        match &client.role {
            Role::Peer(peer) if self.io.peers.settings.tls.is_none() || !client.stream.is_encrypted() => peer.owed,
            _ => Owed::Nothing,
        }
    }

    /// Returns true for the messages that precede a handshake, or that show no more than the stats port does.
    fn is_harmless(&self, incoming: &DecodedRequest<'_>) -> bool {
        match incoming {
            DecodedRequest::Request { request, .. } => request.frame == PING,
            DecodedRequest::Gossip { message, is_ours, .. } => *message == Message::Gossip && *is_ours,
            DecodedRequest::Replication => self.settings.datastore_checks_replicas,
            DecodedRequest::HelloWanted
            | DecodedRequest::Hello { .. }
            | DecodedRequest::Generation { .. }
            | DecodedRequest::Garbage { .. }
            | DecodedRequest::Incomplete { .. } => true,
            _ => false,
        }
    }

    fn refuse_stranger(&mut self, index: usize, why: &dyn std::fmt::Display) {
        if let Some(client) = self.io.clients.get(index) {
            self.io.limited_log.handshake_failed("node", &client.stream.peer_name(), why, self.io.now);
        }
        self.end_peer(index, Stat::peer_strangers_refused);
    }

    fn send_hello(&mut self, index: usize) {
        let hello = self.control.members.verifier.hello(self.coordinator.topology());
        let Some(client) = self.io.clients.get_mut(index) else { return };
        client.push(&hello.encode(), &mut self.io.pool);
        if let Role::Peer(peer) = &mut client.role {
            peer.hello = Some(Box::new(hello));
        }
        self.io.mark_client(index);
    }

    fn on_caller_hello(&mut self, index: usize, payload: &[u8]) {
        let sent = self.peer_mut(index).and_then(|peer| peer.hello.take());
        let (verifier, topology) = (&self.control.members.verifier, self.coordinator.topology());
        let own = sent.map_or_else(|| verifier.hello(topology), |sent| *sent);
        let caller = match verifier.on_call(&own, (payload, self.owed(index)), topology, self.io.now) {
            Ok(caller) => caller,
            Err(mismatch) if mismatch.kind == MismatchKind::Password => return self.refuse_stranger(index, &mismatch),
            Err(_) => {
                self.review_exclusion();
                return self.end_peer(index, Stat::peer_strangers_refused);
            }
        };
        // The caller has returned, and would count as unreachable until the next attempt, which may be seconds away.
        if self.io.peers.is_unreachable(&caller) {
            self.control.members.verifier.redial();
        }
        if let Some(peer) = self.peer_mut(index) {
            (peer.caller, peer.owed) = (Some(caller), Owed::Nothing);
        }
    }

    /// Closes the connections of the members that the next ring has replaced or removed. Such a node may only be frozen, and
    /// learns from its next handshake that it must not serve.
    pub fn end_links_of_ousted(&mut self, next: &Topology) {
        let is_ousted = |node: &&Node| {
            next.find(&node.host, node.port).is_none()
                && (NodePlace::of(node).member_in(next).is_some() || self.control.members.verifier.is_removed(node))
        };
        let peers = self.coordinator.topology().nodes().skip(1).map(|(_, node)| node);
        let ousted: Vec<String> = peers.filter(is_ousted).map(address_of).collect();
        for address in &ousted {
            let is_its = |role: &Role| matches!(role, Role::Peer(peer) if peer.caller.as_ref() == Some(address));
            let links = self.io.clients.iter().filter(|(_, client)| is_its(&client.role)).map(|(index, _)| index);
            for index in links.collect::<Vec<usize>>() {
                self.end_peer(index, Stat::peer_strangers_refused);
            }
        }
    }

    /// From now on the connection is used like that of a client.
    fn delegate(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        let Role::Peer(peer) = &mut client.role else { return };
        peer.is_delegated = true;
        client.decoder = Some(Decoder::new(self.settings.protocol));
        (client.need, client.is_proven) = (0, true);
        self.stats.bump(Stat::clients_delegated);
        self.coordinator.delegate(ClientId(index as u32));
    }

    /// Hands connections over to threads on which the datastore is replicated, or to the log's writer.
    pub(super) fn hand_over_replicating(&mut self) {
        for (index, is_log) in std::mem::take(&mut self.io.replicating) {
            let Some(mut client) = self.io.clients.try_remove(index) else { continue };
            H::deregister(&self.io.registry, &mut client.stream);
            client.outbox.clear(&mut self.io.pool);
            self.coordinator.disconnect(ClientId(index as u32));
            if let Role::Peer(peer) = client.role {
                self.on_peer_gone(*peer, Stat::client_eof);
            }
            match self.io.settings.datastore_tls {
                _ if is_log => H::serve_log(self, client.stream),
                None => H::serve_replication(client.stream, self.io.settings.datastore.clone()),
                Some(_) => tracing::warn!(
                    "a datastore cannot replicate this one through its node, because datastore_tls is set"
                ),
            }
        }
    }

    /// Returns true if this is the begin of a connection with TLS, for which this node has no certificate. Closing it at once
    /// lets the other node try in plaintext, if it may.
    fn begins_tls(&self, index: usize, bytes: &[u8]) -> bool {
        let Some(client) = self.io.clients.get(index) else { return false };
        let is_tls = client.received == bytes.len() as u64 && bytes.starts_with(&TLS_HANDSHAKE);
        if is_tls {
            let (from, why) =
                (client.stream.peer_name(), "it uses TLS, for which this node has no certificate (peer_tls)");
            self.io.limited_log.handshake_failed("node", &from, &why, self.io.now);
        }
        is_tls
    }

    fn register_request(&mut self, index: usize, request_id: dynomite_protocol::peer::RequestId, bytes: usize) {
        if let Some(Role::Peer(peer)) = self.io.clients.get_mut(index).map(|client| &mut client.role) {
            peer.responder.received(request_id);
            peer.count_request(bytes, &self.stats);
        }
    }

    fn end_if_superseded(&mut self, index: usize) {
        if self.peer_mut(index).and_then(|peer| peer.generation.take_if(|own| own.is_superseded())).is_some() {
            self.end_peer(index, Stat::links_superseded);
        }
    }

    /// Ignores further input, and closes the connection when all requests are answered.
    fn end_peer(&mut self, index: usize, why: Stat) {
        self.stats.bump(why);
        if let Some(client) = self.io.clients.get_mut(index) {
            client.state.ignore_input();
            client.closes_as = Stat::client_err;
        }
        self.coordinator.close_when_answered(ClientId(index as u32), &mut self.io);
    }

    fn refuse_peer(&mut self, id: ClientId, error: &[u8]) {
        self.stats.bump(Stat::peer_refused_requests);
        self.stats.bump(Stat::peer_forward_error);
        self.stats.add(Stat::request_too_large, is_of_a_limit(error).into());
        self.coordinator.answer(id, error, &mut self.io);
    }

    /// Replies to one of our nodes with the table of members. The control thread looks at everything else.
    fn on_gossip(&mut self, index: usize, (message, id): (Message, u64), is_ours: bool, payload: &[u8]) {
        let (Some(inbox), Some(client)) = (&self.inbox, self.io.clients.get_mut(index)) else { return };
        let kind = match (message, is_ours) {
            (Message::Gossip, true) => {
                client.push(&inbox.reply(), &mut self.io.pool);
                return self.io.mark_client(index);
            }
            (Message::Gossip, false) => GossipKind::TableOfC,
            (Message::Introduction, true) => GossipKind::Introduction { has_news: id == 1 },
            _ => return self.stats.bump(Stat::gossip_refused),
        };
        let received = ReceivedGossip { payload: payload.to_vec(), kind, sender: client.stream.peer_ip() };
        if !inbox.put(received) {
            self.stats.bump(Stat::gossip_dropped);
        }
    }

    pub(super) fn peer_mut(&mut self, index: usize) -> Option<&mut PeerServer> {
        match &mut self.io.clients.get_mut(index)?.role {
            Role::Peer(peer) => Some(peer),
            Role::Client => None,
        }
    }
}
