//! Accepts connections of peers, and starts their encryption.

use dynomite_base::Stat;
use dynomite_protocol::peer::PeerServerCodec;
use dynomite_proxy::connection::descriptors::DescriptorUse;
use dynomite_proxy::connection::peer_server::{PeerServer, Role};
use dynomite_proxy::coordinator::Requester;
use dynomite_state::{GossipKind, Owed, PeerDirectory, ReceivedGossip};
use easy_ext::ext;

use super::Worker;
use crate::event_loop::accept::Accept as _;
use crate::net::stream::Stream;

#[ext(PeerPort)]
pub(super) impl Worker {
    fn accept_peer(&mut self, stream: Stream) {
        if stream.peer_ip().is_some_and(|ip| self.control.members.peer_filter.refuses(ip)) {
            self.stats.bump(Stat::peer_strangers_refused);
            let why = "its address does not belong to a member (kernel.guard)";
            return self.io.limited_log.handshake_failed("node", &stream.peer_name(), &why, self.io.now);
        }
        if !self.has_room_for_peer() {
            self.stats.bump(Stat::peer_connections_refused);
            return;
        }
        let Some(lease) = self.lease(DescriptorUse::Other) else {
            self.stats.bump(Stat::peer_connections_refused);
            return self.io.limited_log.no_descriptor(self.io.now);
        };
        let may_be_plain = self.may_be_plain(&stream);
        let owed = match stream.peer_ip() {
            _ if !self.settings.peers_need_secret => Owed::Nothing,
            Some(ip) if self.io.peers.peer_registry.may_be_member(ip) => Owed::PasswordIfNew,
            _ => Owed::Password,
        };
        let Some(stream) = self.secure_peer(stream, may_be_plain) else { return };
        // A C node has no TLS, and the gossip that greets it is in plaintext.
        if let (Some(inbox), Some(ip), true) = (&self.inbox, stream.peer_ip(), may_be_plain && owed != Owed::Password)
            && !self.io.peers.peer_registry.at_address(ip).is_some_and(|peer| peer.is_ours())
        {
            inbox.put(ReceivedGossip { payload: Vec::new(), kind: GossipKind::Connected, sender: Some(ip) });
        }
        let role = Role::Peer(Box::new(PeerServer::new(PeerServerCodec::new(self.settings.protocol), owed)));
        if self.enter(stream, None, role, Requester::Peer, lease).is_none() {
            return;
        }
        self.peers_in += 1;
        self.stats.bump(Stat::dnode_client_connections);
    }

    /// Returns true if the connection is accepted without TLS. A node with a certificate accepts that only from nodes
    /// whose links are not to be encrypted, and from any host until the cluster is switched to TLS.
    fn may_be_plain(&self, stream: &Stream) -> bool {
        let (registry, ip) = (&self.io.peers.peer_registry, stream.peer_ip());
        let is_allowed = !self.settings.only_members || ip.is_some_and(|ip| registry.may_be_member(ip));
        let is_exempt = || ip.is_some_and(|ip| registry.is_exempt_from_tls(ip));
        is_allowed && self.io.peers.settings.tls.as_ref().is_none_or(|tls| tls.accepts_plaintext() || is_exempt())
    }

    /// Starts TLS if this node has a certificate.
    fn secure_peer(&self, stream: Stream, may_be_plain: bool) -> Option<Stream> {
        let Some(tls) = &self.io.peers.settings.tls else {
            if !may_be_plain {
                self.stats.bump(Stat::peer_strangers_refused);
                let why = "its address does not belong to a member (peer_allow)";
                self.io.limited_log.handshake_failed("node", &stream.peer_name(), &why, self.io.now);
            }
            let stream = match &self.io.peers.settings.c_encryption {
                Some(settings) => stream.accept_c_encryption(settings.clone()),
                None => stream,
            };
            return may_be_plain.then_some(stream);
        };
        let started = stream.accept_tls(tls.server(), may_be_plain);
        started.inspect_err(|error| tracing::error!("a peer's connection cannot be encrypted: {error}")).ok()
    }
}
