//! An outgoing connection: its socket and its buffers. `lifecycle` decides when to connect; the owner
//! (`datastore`, `peer`) interprets the data.
//! Owns: the socket and its buffers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Address, Moment};
use dynomite_protocol::peer::encryption;
use dynomite_tls::Connector;

use super::buffer::{Inbox, Outbox, Pool};
use super::lifecycle::{Lifecycle, LinkEnd, RetrySettings};
use super::transport::{Dial, Interest, PollToken, Socket, Transport, UnixSocket};

pub struct Link<T: Transport> {
    /// `None`: not known yet. `point_at` sets it.
    address: Option<Address>,
    /// Used by further connections, if it belongs to `address`.
    pub unix_socket: Option<Arc<UnixSocket>>,
    token: PollToken,
    life: Lifecycle,
    /// See `Dial::user_timeout`.
    user_timeout: Option<Duration>,
    /// `None`: plaintext.
    tls: Option<Arc<dyn Connector>>,
    /// The encryption of C Dynomite, if it is used instead.
    c_encryption: Option<encryption::CipherSettings>,
    /// The other end has ignored TLS, and plaintext is allowed.
    is_plain_next: bool,
    /// Set unless the link is down.
    stream: Option<T::Stream>,
    /// Why the last attempt failed.
    failure: Option<io::Error>,
    /// The poll reports when the socket is writable. Only while the socket is full.
    waits_to_write: bool,
    pub inbox: Inbox,
    pub outbox: Outbox,
}

/// The effect of an event.
#[derive(Debug, PartialEq, Eq)]
pub enum LinkProgress {
    Same,
    /// Just connected: send the greeting, then flush.
    Connected,
    /// Could not connect: everything queued on it is lost.
    Lost,
}

const INBOX_BYTES: usize = 128 << 10;
const OUTBOX_BYTES: usize = 256 << 10;

impl<T: Transport> Link<T> {
    pub fn new(address: Option<Address>, settings: RetrySettings, token: PollToken) -> Link<T> {
        Link {
            address,
            token,
            user_timeout: Some(settings.connect_timeout),
            life: Lifecycle::new(settings),
            unix_socket: None,
            tls: None,
            c_encryption: None,
            is_plain_next: false,
            stream: None,
            failure: None,
            waits_to_write: false,
            inbox: Inbox::default(),
            outbox: Outbox::keeping(OUTBOX_BYTES),
        }
    }

    /// A link to another node. It always ends with a reset, so the kernel must not end it: a frozen node would later execute what it has
    /// received, after others took over its part. The owner notices that the node does not answer.
    pub(crate) fn to_node(address: Option<Address>, settings: RetrySettings, token: PollToken) -> Link<T> {
        Link { user_timeout: None, ..Link::new(address, settings, token) }
    }

    /// Uses TLS on all further connections.
    pub(crate) fn set_tls(&mut self, tls: Arc<dyn Connector>) {
        self.tls = Some(tls);
    }

    /// Uses the encryption of C Dynomite on all further connections.
    pub(crate) fn set_c_encryption(&mut self, settings: encryption::CipherSettings) {
        self.c_encryption = Some(settings);
    }

    /// Sets whether the next connection is in plaintext, if that is allowed at all.
    pub fn set_plain(&mut self, is_plain: bool) {
        self.is_plain_next = is_plain && self.tls.as_ref().is_some_and(|tls| tls.may_be_plain());
    }

    /// The state of the connection: connected, connecting, or waiting for the next attempt.
    pub fn life(&self) -> &Lifecycle {
        &self.life
    }

    /// Sets the address for the next attempt.
    pub(crate) fn point_at(&mut self, address: Address) {
        self.address = Some(address);
    }

    /// Forgets earlier failures, so that the next attempt is made at once.
    pub fn retry_now(&mut self, now: Moment) {
        self.life.retry_now(now);
    }

    pub fn stream(&self) -> Option<&T::Stream> {
        self.stream.as_ref()
    }

    /// Returns the socket once bytes may be written to it.
    pub(crate) fn connected(&mut self) -> Option<&mut T::Stream> {
        self.stream.as_mut().filter(|_| self.life.is_connected())
    }

    /// Returns true if data may be queued. Connects if it is time for an attempt.
    pub fn ready(&mut self, registry: &T::Registry, now: Moment) -> bool {
        if self.life.dials(now)
            && let Err(error) = self.dial(registry)
        {
            tracing::debug!(address = ?self.address, %error, "dial failed");
            self.failure = Some(error);
            self.life.end(LinkEnd::Failed, now);
        }
        !self.life.is_down()
    }

    fn dial(&mut self, registry: &T::Registry) -> io::Result<()> {
        let Some(address) = &self.address else { return Err(io::Error::other("its address is not known")) };
        let dial = Dial {
            address,
            unix_socket: self.unix_socket.as_deref().filter(|socket| *address == Address::Tcp(socket.instead_of)),
            token: self.token,
            user_timeout: self.user_timeout,
            tls: self.tls.as_deref().filter(|_| !self.is_plain_next),
            c_encryption: self.c_encryption.as_ref(),
        };
        (self.stream, self.waits_to_write) = (Some(T::dial(registry, &dial)?), true);
        Ok(())
    }

    /// Ends an attempt that takes too long. Returns true if there was one.
    pub fn give_up(&mut self, registry: &T::Registry, now: Moment) -> bool {
        let is_late = self.life.is_late(now);
        if is_late {
            let why = match self.stream.as_ref().is_some_and(Socket::ignores_tls) {
                true => "it accepts the connection and does not answer in TLS",
                false => "connecting timed out",
            };
            self.failure = Some(io::Error::new(io::ErrorKind::TimedOut, why));
            self.lose(LinkEnd::Failed, registry, now);
        }
        is_late
    }

    /// Handles an event while connecting.
    pub fn on_event(&mut self, registry: &T::Registry, now: Moment) -> LinkProgress {
        let Some(stream) = self.stream.as_mut().filter(|_| !self.life.is_connected()) else {
            return LinkProgress::Same;
        };
        match stream.establish() {
            Ok(true) => {
                self.life.connected();
                self.inbox = Inbox::with_space(INBOX_BYTES);
                LinkProgress::Connected
            }
            Ok(false) => LinkProgress::Same,
            Err(error) => {
                tracing::debug!(address = ?self.address, %error, "could not connect");
                self.failure = Some(error);
                self.lose(LinkEnd::Failed, registry, now);
                LinkProgress::Lost
            }
        }
    }

    pub(crate) fn take_failure(&mut self) -> Option<io::Error> {
        self.failure.take()
    }

    /// See `Lifecycle::refused`.
    pub fn refused(&mut self) {
        self.life.refused();
    }

    /// Records a valid reply. Returns true for the first one on this connection.
    pub(crate) fn proved(&mut self) -> bool {
        self.life.proved()
    }

    /// Reads once into the inbox. `Ok(None)`: no data is available.
    pub fn read(&mut self, need: usize, pool: &mut Pool) -> io::Result<Option<(usize, bool)>> {
        let Some(stream) = self.stream.as_mut().filter(|_| self.life.is_connected()) else { return Ok(None) };
        self.inbox.make_room(need, pool);
        match self.inbox.read_from(stream) {
            Ok((0, _)) => Err(io::ErrorKind::UnexpectedEof.into()),
            Ok((count, filled)) => Ok(Some((count, filled || stream.has_more()))),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Frees the space that a large frame needed.
    pub(crate) fn shrink(&mut self) {
        self.inbox.shrink(INBOX_BYTES);
    }

    /// Queues data; see `Outbox::write_or_push`.
    pub fn push(&mut self, bytes: &[u8], pool: &mut Pool) {
        let may_write = self.life.is_connected() && !self.waits_to_write;
        self.outbox.write_or_push(bytes, self.stream.as_mut().filter(|_| may_write), pool);
    }

    /// Queues data without writing it.
    pub fn queue(&mut self, bytes: &[u8], pool: &mut Pool) {
        self.outbox.push(bytes, pool);
    }

    /// Writes data ahead of what is queued, as far as the socket takes it. Only for the last bytes of a connection.
    pub(crate) fn write_last(&mut self, bytes: &[u8]) {
        if let Some(stream) = self.connected() {
            // If the connection is already lost, the next read reports it.
            let _ = io::Write::write_all(stream, bytes).and_then(|()| stream.flush_encrypted());
        }
    }

    /// Writes at most the first `limit` bytes of the queued data.
    pub(crate) fn flush_part(&mut self, limit: usize, registry: &T::Registry, pool: &mut Pool) -> io::Result<()> {
        let Some(stream) = self.stream.as_mut().filter(|_| self.life.is_connected()) else { return Ok(()) };
        let all = self.outbox.flush_part(limit, stream, pool)? && stream.flush_encrypted()?;
        if all == self.waits_to_write {
            let interest = if all { Interest::Read } else { Interest::ReadWrite };
            T::watch(registry, stream, self.token, interest)?;
            self.waits_to_write = !all;
        }
        Ok(())
    }

    /// Shuts down the sending direction once everything queued is written.
    pub fn finish(&mut self) {
        if self.outbox.is_empty()
            && let Some(stream) = self.connected()
        {
            // If the connection is already lost, the next read reports it.
            let _ = stream.shutdown_write();
        }
    }

    /// The connection will end with a reset.
    pub fn forget_unsent(&self) {
        if let Some(stream) = self.stream() {
            stream.forget_unsent();
        }
    }

    /// Closes the connection and drops everything queued.
    pub fn lose(&mut self, end: LinkEnd, registry: &T::Registry, now: Moment) {
        self.inbox = Inbox::default();
        self.outbox = Outbox::keeping(OUTBOX_BYTES);
        if let Some(mut stream) = self.stream.take() {
            self.set_plain(stream.ignores_tls());
            T::deregister(registry, &mut stream);
        }
        self.life.end(end, now);
    }

    /// The same for a connection that is replaced. Unsent data must not arrive after data of the next connection.
    pub(crate) fn break_off(&mut self, end: LinkEnd, registry: &T::Registry, now: Moment) {
        self.forget_unsent();
        self.lose(end, registry, now);
    }
}
