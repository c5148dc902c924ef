//! Accepts connections at a worker's listeners, and closes others to make room.
//! Owns: whether there is room.

use std::time::Duration;

use dynomite_proxy::connection::buffer::write_now;
use dynomite_proxy::connection::descriptors::{DescriptorUse, Lease};
use dynomite_proxy::connection::unproven::UnprovenConnection;
use easy_ext::ext;
use mio::Interest;

use super::{
    Client, ClientId, Coordinator, Decoder, HOUSEKEEPING, Io, ListenSocket, Moment, PollToken, Requester, Role, Stat,
    Stream, Worker, write_error,
};
use crate::event_loop::adoption::checks::FlowChecks as _;
use crate::event_loop::peer_port::PeerPort as _;
use crate::event_loop::transport::mio_token;

/// A connecting peer sends data at once, except for C Dynomite. Its nodes are known by their addresses, and their silent connections
/// are closed only to make room.
const PEER_SILENCE_MAX: Duration = Duration::from_secs(30);

/// So many silent connections from members' addresses may stay when there is no room. New clients, which have not sent anything yet
/// either, would have to make room for each other otherwise.
const SILENT_MEMBERS_KEPT: usize = 16;

#[ext(Accept)]
pub(super) impl Worker {
    /// Accepts clients that have been waiting at the listeners.
    fn open_to_clients(&mut self) {
        for (index, (listener, _)) in self.listeners.clients.iter_mut().enumerate() {
            if let Err(error) = listener.register(&self.io.registry, mio_token(PollToken::Listener(index))) {
                tracing::error!("clients cannot be accepted: {error}");
            }
        }
    }

    /// Closing a listener resets the connections that wait there, so they are accepted first.
    fn accept_waiting(&mut self) {
        (0..self.listeners.clients.len()).for_each(|index| self.accept(index));
        (0..self.listeners.peers.len()).for_each(|index| self.accept_peers(index));
    }

    fn stop_accepting(&mut self) {
        self.listeners.clients.clear();
        self.listeners.peers.clear();
        self.accept_at = None;
    }

    fn accept(&mut self, index: usize) {
        while let Some((listener, tls)) = self.listeners.clients.get(index)
            && let Some(stream) = next(listener, &mut self.accept_at, &self.io)
        {
            let started = match tls {
                Some(tls) => stream.accept_tls(tls.server(), false),
                None => Ok(stream),
            };
            match started {
                Ok(stream) => {
                    self.make_room(&stream);
                    self.accept_client(stream);
                }
                Err(error) => tracing::error!("a client's connection cannot be encrypted: {error}"),
            }
        }
        if self.accept_at.is_some() {
            self.shed_flows();
        }
    }

    fn accept_peers(&mut self, index: usize) {
        while let Some(stream) =
            self.listeners.peers.get(index).and_then(|listener| next(listener, &mut self.accept_at, &self.io))
        {
            self.make_room(&stream);
            self.accept_peer(stream);
        }
    }

    /// Registers the connection. Returns `None` if it was closed already.
    fn enter(
        &mut self,
        mut stream: Stream,
        decoder: Option<Decoder>,
        role: Role,
        requester: Requester,
        lease: Lease,
    ) -> Option<ClientId> {
        let entry = self.io.clients.vacant_entry();
        let index = entry.key();
        let token = mio_token(PollToken::Client(index));
        let registered =
            stream.tune(None).and_then(|()| self.io.registry.register(&mut stream, token, Interest::READABLE));
        if let Err(error) = registered {
            tracing::debug!(%error, ?requester, "it left before it was served");
            return None;
        }
        let now = self.io.now;
        let address = stream.peer_ip();
        entry.insert(Client::new(stream, PollToken::Client(index), decoder, role, lease, now));
        let id = ClientId(index as u32);
        self.coordinator.connect(id, requester, now);
        let is_unproven = |entry: &UnprovenConnection| is_unproven(&self.io, &self.coordinator, entry);
        match requester {
            Requester::Client => self.unproven_clients.add(index, now, is_unproven),
            Requester::Peer if address.is_some_and(|address| self.io.peers.peer_registry.has_address(address)) => {
                self.silent_members.add(index, now, is_unproven);
            }
            Requester::Peer | Requester::Delegated => self.unproven_peers.add(index, now, is_unproven),
        }
        Some(id)
    }

    fn accept_client(&mut self, stream: Stream) {
        if !self.control.clients.admit_client(self.settings.clients_max) {
            self.io.limited_log.client_refused(self.io.now);
            return self.refuse_client(stream);
        }
        let Some(lease) = self.lease(DescriptorUse::Client) else {
            self.control.clients.release_client();
            self.io.limited_log.no_descriptor(self.io.now);
            return self.refuse_client(stream);
        };
        let is_encrypted = stream.is_encrypted();
        let decoder = Decoder::new(self.settings.protocol);
        let Some(id) = self.enter(stream, Some(decoder), Role::Client, Requester::Client, lease) else {
            self.control.clients.release_client();
            return;
        };
        self.coordinator.register_client(id, &self.io);
        self.stats.bump(Stat::client_accepted);
        self.stats.bump(Stat::client_connections);
        self.stats.add(Stat::client_connections_encrypted, is_encrypted.into());
    }

    fn refuse_client(&mut self, mut stream: Stream) {
        self.stats.bump(Stat::client_connections_refused);
        let mut refusal = Vec::new();
        write_error(self.settings.protocol, "max number of clients reached", &mut refusal);
        write_now(&mut stream, &refusal);
    }

    /// Returns a descriptor for an accepted connection. If none is left, closes the newest connection that has not sent
    /// a valid request.
    fn lease(&mut self, purpose: DescriptorUse) -> Option<Lease> {
        loop {
            if let Some(lease) = self.io.descriptors.take(purpose) {
                return Some(lease);
            }
            let is_unproven = |entry: &UnprovenConnection| is_unproven(&self.io, &self.coordinator, entry);
            if let Some(silent) = self.silent_members.excess(SILENT_MEMBERS_KEPT, is_unproven) {
                self.io.limited_log.no_descriptor(self.io.now);
                self.drop_to_make_room(silent);
                continue;
            }
            let newest = self.unproven_clients.newest(is_unproven);
            let newest = newest.into_iter().chain(self.newest_silent_peer()).max_by_key(|entry| entry.accepted_at)?;
            self.io.limited_log.no_descriptor(self.io.now);
            self.drop_to_make_room(newest);
        }
    }

    fn newest_silent_peer(&mut self) -> Option<UnprovenConnection> {
        let is_unproven = |entry: &UnprovenConnection| is_unproven(&self.io, &self.coordinator, entry);
        let newest = [self.unproven_peers.newest(is_unproven), self.silent_members.newest(is_unproven)];
        newest.into_iter().flatten().max_by_key(|entry| entry.accepted_at)
    }

    /// Returns true if one more peer may connect. The newest connection that has sent nothing is closed for it if necessary.
    fn has_room_for_peer(&mut self) -> bool {
        if self.peers_in < self.settings.peers_in_max {
            return true;
        }
        let silent = self.newest_silent_peer();
        silent.into_iter().for_each(|silent| self.drop_to_make_room(silent));
        silent.is_some()
    }

    fn drop_to_make_room(&mut self, unproven: UnprovenConnection) {
        self.stats.bump(Stat::unproven_connections_closed);
        self.drop_client(unproven.index, Stat::client_err);
    }

    /// Returns true if any connection may be closed for not sending a valid request in time.
    fn has_unproven(&self) -> bool {
        let is_limited = !self.settings.first_request_timeout.is_zero();
        !self.unproven_peers.is_empty()
            || is_limited && !self.unproven_clients.is_empty()
            || self.handshakes.are_pending()
    }

    /// Closes connections that have not sent a valid request in time.
    fn drop_unproven(&mut self) {
        self.drop_slow_handshakes();
        let now = self.io.now;
        loop {
            let is_unproven = |entry: &UnprovenConnection| is_unproven(&self.io, &self.coordinator, entry);
            let timeout = self.settings.first_request_timeout;
            let client = match timeout.is_zero() {
                true => None,
                false => self.unproven_clients.expired(timeout, now, is_unproven),
            };
            let expired = client.or_else(|| self.unproven_peers.expired(PEER_SILENCE_MAX, now, is_unproven));
            let Some(expired) = expired else { return };
            self.stats.bump(Stat::unproven_connections_closed);
            self.drop_client(expired.index, Stat::client_err);
        }
    }
}

/// Returns true if this connection has not sent a valid request yet, and the password if there is one.
fn is_unproven(io: &Io, coordinator: &Coordinator, entry: &UnprovenConnection) -> bool {
    let client = io.clients.get(entry.index).filter(|client| client.accepted_at == entry.accepted_at);
    client.is_some_and(|client| !client.is_proven || coordinator.is_unauthenticated(ClientId(entry.index as u32)))
}

/// Returns the next waiting connection. If there are too many open files, the next attempt is at `accept_at`.
fn next(listener: &ListenSocket, accept_at: &mut Option<Moment>, io: &Io) -> Option<Stream> {
    listener.accept().unwrap_or_else(|error| {
        io.limited_log.cannot_accept(&error, io.now);
        *accept_at = Some(io.now + HOUSEKEEPING);
        None
    })
}
