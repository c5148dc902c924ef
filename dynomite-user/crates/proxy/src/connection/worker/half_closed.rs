//! Clients that sent the end of their connection while they were blocked (BLPOP). Such a client has disconnected, or only sends nothing
//! more.
//!
//! It must not consume an element that is added later. So the datastore is asked to unblock it, which either ends the wait or
//! finds that the client has got something. That is sent to the client: if it has disconnected, it resets the connection, and what the
//! datastore has taken for it is put back.

use std::time::Duration;

use dynomite_base::Stat;

use super::{Host, Worker};
use crate::connection::transport::Socket;
use crate::coordinator::ClientId;

/// How long the datastore may take to unblock a client.
const UNBLOCKING: Duration = Duration::from_millis(100);
/// The answer to what was sent comes within a round trip.
const TIMEOUT: Duration = Duration::from_secs(1);

impl<H: Host> Worker<H> {
    /// A client that disconnects while it is blocked (BLPOP) must not consume an element later, and one that only stops
    /// sending must get an element that already exists. The datastore handles both cases if it learns of the end of the
    /// connection. This is checked after every read, because the request and the end often arrive in one event.
    pub(super) fn end_blocked(&mut self, index: usize) {
        let (id, now) = (ClientId(index as u32), self.io.now);
        let Some(client) = self.io.clients.get_mut(index) else { return };
        if !client.state.is_held()
            || !self.coordinator.is_blocked(id)
            || !(client.input.has_end() || self.drain_until.is_some())
        {
            return;
        }
        if self.coordinator.unblock_logged(id) {
            return;
        }
        match client.state.unblocked_at() {
            _ if self.drain_until.is_some() => self.io.end_private(index),
            // The command may have reached the datastore later than the request to end it.
            Some(at) if at + UNBLOCKING <= now => self.io.end_private(index),
            Some(_) => self.unblocking.push(index),
            None => {
                client.state.start_unblocking(now);
                match self.coordinator.unblock_ended(id, now, &mut self.io) {
                    true => self.unblocking.push(index),
                    false => self.io.end_private(index),
                }
            }
        }
    }

    /// Keeps the connection until its other end has received everything, or has reset it.
    pub(super) fn await_receipt(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index).filter(|client| client.state.receipt_until().is_none())
        else {
            return;
        };
        // The event may be past.
        if !matches!(client.stream.take_error(), Ok(None)) {
            return self.drop_client(index, Stat::client_err);
        }
        client.state.await_receipt(self.io.now + TIMEOUT);
        self.unreceived.push(index);
    }

    /// Drops clients that have not reset their connection in time.
    pub(super) fn drop_received(&mut self) {
        let now = self.io.now;
        for index in std::mem::take(&mut self.unreceived) {
            match self.io.clients.get(index).and_then(|client| client.state.receipt_until()) {
                Some(until) if until <= now => self.drop_client(index, Stat::client_eof),
                Some(_) => self.unreceived.push(index),
                None => {}
            }
        }
    }
}
