//! The end of a worker, also when another process takes over: no connection is reset, and no peer loses a request.
//! Owns: the last steps of connections. The control thread decides when.

use std::io::{self, Read as _};
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_proxy::connection::client::WorkList;
use dynomite_proxy::connection::peer_server::Role;
use dynomite_proxy::coordinator::ClientId;
use easy_ext::ext;
use mio::Events;

use super::{Client, PendingConfirmation, Worker};

/// How long peers may take to finish what they have asked. They need a round trip.
const PEERS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long clients that are still sending may take to see the end of their connection.
const CLIENTS_TIMEOUT: Duration = Duration::from_millis(100);
const LOOK_AGAIN: Duration = Duration::from_millis(2);
/// An empty socket takes this much: it is Linux's initial send buffer.
const LAST_WRITE_BYTES: usize = 16 << 10;

/// Peers that were asked to use other connections.
pub(super) struct Farewell {
    until: Moment,
    /// Dropped when they do.
    _unconfirmed: Option<PendingConfirmation>,
}

/// Returns true if nothing is left to write to a client, except what `close_connections` can write at once.
pub(super) fn is_served(client: &Client) -> bool {
    let last_bytes = if client.adoption.may_send_before_closing() { LAST_WRITE_BYTES } else { 0 };
    client.outbox.len() <= last_bytes && !client.stream.has_unsent()
}

#[ext(Shutdown)]
pub(super) impl Worker {
    /// Asks every peer to send nothing more on its connections to this process. It finishes what it has sent, closes the connection,
    /// and opens another one. C nodes do not know that message, and go on.
    fn ask_peers_to_leave(&mut self, unconfirmed: Option<PendingConfirmation>) {
        for (index, client) in &mut self.io.clients {
            if let Role::Peer(peer) = &client.role
                && let Some(message) = peer.farewell()
            {
                client.push(&message, &mut self.io.pool);
                if client.lists.insert(WorkList::Flush) {
                    self.io.dirty_clients.push(index);
                }
            }
        }
        self.host.farewell = Some(Farewell { until: self.io.now + PEERS_TIMEOUT, _unconfirmed: unconfirmed });
    }

    /// Returns true if no peer will send anything more, or it was asked too long ago.
    fn peers_have_left(&mut self, now: Moment) -> bool {
        let Some(farewell) = &self.host.farewell else { return true };
        let is_asked = |client: &Client| matches!(&client.role, Role::Peer(peer) if peer.farewell().is_some());
        if now < farewell.until && self.io.clients.iter().any(|(_, client)| is_asked(client)) {
            return false;
        }
        self.host.farewell = None;
        true
    }

    /// Ends the connections of clients that wait for nothing, while others still get replies. The rest is done by `close_connections`.
    fn close_idle_clients(&mut self) {
        for (index, client) in &mut self.io.clients {
            let is_idle = matches!(client.role, Role::Client)
                && !client.is_half_closed
                && !client.adoption.has_flow()
                && client.outbox.is_empty()
                && !client.stream.has_unsent()
                && self.coordinator.outstanding(ClientId(index as u32)) == 0;
            if is_idle {
                client.is_half_closed = true;
                let _ = client.stream.shutdown_write();
            }
        }
    }

    /// Ends every connection so that its client gets all replies, and then the end of the connection: closing a socket with unread
    /// data would reset it.
    fn close_connections(&mut self, poll: &mut mio::Poll) {
        let mut open: Vec<Client> = self.io.clients.drain().collect();
        for client in open.iter_mut().filter(|client| client.adoption.may_send_before_closing()) {
            let _ = client.flush(&self.io.registry, &mut self.io.pool);
        }
        open.retain_mut(|client| client.is_half_closed || client.stream.shutdown_write().is_ok());
        let until = self.host.clock.now() + CLIENTS_TIMEOUT;
        let mut events = Events::with_capacity(64);
        loop {
            open.retain_mut(|client| {
                loop {
                    match client.stream.read(&mut self.scratch) {
                        Ok(0) => return false,
                        Ok(_) => {}
                        Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                        Err(error) => return error.kind() == io::ErrorKind::WouldBlock,
                    }
                }
            });
            if open.is_empty() || until <= self.host.clock.now() {
                return;
            }
            // Only to wait: the sockets are read above whatever happens.
            let _ = poll.poll(&mut events, Some(LOOK_AGAIN));
        }
    }
}
