//! TLS handshakes of accepted connections.
//!
//! A handshake costs as much computing time as thousands of requests. So there are a few in each wake-up, and the others
//! wait until all other connections were served. A handshake that takes too long is given up, and the oldest one if there
//! are too many: a slow client and one that never finishes look alike.

use std::io::{self, ErrorKind};
use std::time::Duration;

use dynomite_base::Stat;

use super::{Host, Worker};
use crate::connection::peer_server::Role;
use crate::connection::perform::Io;
use crate::connection::transport::{NotEncrypted, Socket, Transport};
use crate::connection::unproven::{Unproven, UnprovenConnection};

#[derive(Debug, Default)]
pub struct Handshakes {
    /// Connections that have begun one.
    begun: Unproven,
    /// How many may be continued in this wake-up.
    left: usize,
}

/// About four milliseconds with certificates of the slower kind (RSA).
const PER_WAKEUP: usize = 8;
/// Enough for a few round trips around the world, with lost packets.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of unfinished handshakes of one worker.
const BEGUN_MAX: usize = 1000;

impl Handshakes {
    /// Starts a wake-up.
    pub(super) fn refill(&mut self) {
        self.left = PER_WAKEUP;
    }

    pub fn are_pending(&self) -> bool {
        !self.begun.is_empty()
    }
}

fn is_begun(io: &Io<impl Transport>, entry: &UnprovenConnection) -> bool {
    let client = io.clients.get(entry.index).filter(|client| client.accepted_at == entry.accepted_at);
    client.is_some_and(|client| client.stream.is_encrypted() && client.stream.is_handshaking())
}

impl<H: Host> Worker<H> {
    /// Continues the handshake. Returns true when requests can be read.
    pub(super) fn shake_hands(&mut self, index: usize) -> bool {
        let Some(client) = self.io.clients.get_mut(index) else { return false };
        if self.handshakes.left == 0 {
            self.io.queue_client(index);
            return false;
        }
        self.handshakes.left -= 1;
        let is_first = !client.stream.has_received();
        match client.stream.establish() {
            Ok(true) => {
                self.stats.add(Stat::tls_handshakes, client.stream.is_encrypted().into());
                self.count_plaintext(index);
                return true;
            }
            Ok(false) => {
                client.input.on_drained();
                let (accepted_at, is_begun_now) = (client.accepted_at, is_first && client.stream.has_received());
                if client.stream.has_unsent() {
                    self.io.mark_client(index);
                }
                if is_begun_now {
                    self.handshakes.begun.add(index, accepted_at, |entry| is_begun(&self.io, entry));
                    if let Some(oldest) = self.handshakes.begun.excess(BEGUN_MAX, |entry| is_begun(&self.io, entry)) {
                        self.give_up_handshake(oldest.index);
                    }
                }
            }
            // Nothing was sent: this was a check whether the port is open.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof && !client.stream.has_received() => {
                self.drop_client(index, Stat::client_eof);
            }
            Err(error) => {
                let is_plain = error.get_ref().is_some_and(|error| error.is::<NotEncrypted>());
                let is_peer = matches!(client.role, Role::Peer(_));
                self.stats.bump(match is_plain && is_peer {
                    true => Stat::peer_plaintext_refused,
                    false => Stat::tls_handshakes_failed,
                });
                let (who, from) = (if is_peer { "node" } else { "client" }, client.stream.peer_name());
                self.io.limited_log.handshake_failed(who, &from, &error, self.io.now);
                self.drop_client(index, Stat::client_err);
            }
        }
        false
    }

    /// Reports an accepted connection that cannot be read any more.
    pub(super) fn log_lost(&self, index: usize, error: &io::Error) {
        tracing::debug!(%error, "client lost");
        // Its data cannot be decrypted.
        if error.kind() == ErrorKind::InvalidData
            && let Some(client) = self.io.clients.get(index)
            && matches!(client.role, Role::Peer(_))
        {
            self.io.limited_log.handshake_failed("node", &client.stream.peer_name(), error, self.io.now);
        }
    }

    pub fn drop_slow_handshakes(&mut self) {
        let now = self.io.now;
        while let Some(slow) = self.handshakes.begun.expired(TIMEOUT, now, |entry| is_begun(&self.io, entry)) {
            self.give_up_handshake(slow.index);
        }
    }

    fn give_up_handshake(&mut self, index: usize) {
        self.stats.bump(Stat::tls_handshakes_failed);
        self.drop_client(index, Stat::client_err);
    }
}
