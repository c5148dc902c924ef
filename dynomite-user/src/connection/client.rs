//! The connection of one client: received data, replies, and whether it may be read.
//! A connection of a peer that sends requests is handled like a client; its replies have headers (`Role::Peer`).

use std::cell::OnceCell;

use smallvec::SmallVec;

use super::buffer::{Inbox, Outbox, Pool, read_once};
use super::descriptors::Lease;
use super::peer_server::Role;
use super::read_state::ReadState;
use super::transport::{Interest, PollToken, Socket, Transport};
use crate::moment::Moment;
use crate::protocol::codec::Decoder;
use crate::ring::PeerId;

pub struct Client<T: Transport> {
    pub stream: T::Stream,
    /// Those of both ends, once they were asked for. Under overload the slow log does that for every request.
    pub addresses: OnceCell<Box<(String, String)>>,
    pub token: PollToken,
    pub inbox: Inbox,
    pub outbox: Outbox,
    /// `None` while requests are being processed, and for a peer, which has another decoder.
    pub decoder: Option<Decoder>,
    /// Number of bytes that the request at the start of the inbox needs to be complete.
    pub need: usize,
    /// The socket may contain unread data for which no event will come.
    pub readable: bool,
    /// The other end has closed its sending direction or the connection. Read on to find out which.
    pub read_closed: bool,
    pub state: ReadState,
    /// The client must read replies before more of its requests are read. The worker checks this regularly, since there
    /// may be no event.
    pub must_read: bool,
    /// In the list of connections to flush at the end of this wake-up.
    pub dirty: bool,
    /// In the list of connections to check again without an event.
    pub queued: bool,
    /// The node is stopping, and has ended its direction of the connection.
    pub is_half_closed: bool,
    /// The client has sent invalid data, so its disconnect counts as an error.
    pub broken: bool,
    waits_to_write: bool,
    /// The kernel handles the client's data and sends an event for the rest. The poll reports only the end of the
    /// connection.
    is_watched_by_kernel: bool,
    /// It has sent a complete valid request.
    pub is_proven: bool,
    pub accepted_at: Moment,
    _lease: Lease,
    /// Index of the private datastore connection.
    pub private: Option<usize>,
    /// The replica to which the client has a connection of its own (`Effects::to_replica`), and the index of the connection.
    pub replica: Option<(PeerId, usize)>,
    pub role: Role,
    /// Number of bytes read so far.
    pub received: u64,
    /// Its last frame on each shared connection to the datastore that it used (index, `Datastore::frames`).
    pub last_frames: SmallVec<[(usize, u64); 1]>,
    /// The one that it used last.
    pub last_datastore: usize,
    /// It had all replies when its next request came.
    pub is_quiet: bool,
    /// The state of the client in the fast path.
    pub adoption: T::Adoption,
}

/// Result of one read.
pub struct Read {
    pub count: usize,
    /// The buffer was filled, so there may be more data.
    pub filled: bool,
    /// The data is in the scratch buffer, which contains this many bytes, and the inbox is empty. `None`: it is in the
    /// inbox.
    pub in_scratch: Option<usize>,
}

impl<T: Transport> Client<T> {
    pub fn new(
        stream: T::Stream,
        token: impl Into<PollToken>,
        decoder: Option<Decoder>,
        role: Role,
        lease: Lease,
        now: Moment,
    ) -> Client<T> {
        Client {
            addresses: OnceCell::new(),
            stream,
            token: token.into(),
            inbox: Inbox::default(),
            outbox: Outbox::default(),
            decoder,
            need: 0,
            readable: false,
            read_closed: false,
            state: ReadState::default(),
            must_read: false,
            dirty: false,
            queued: false,
            is_half_closed: false,
            broken: false,
            waits_to_write: false,
            is_watched_by_kernel: false,
            is_proven: false,
            accepted_at: now,
            _lease: lease,
            private: None,
            replica: None,
            role,
            received: 0,
            last_frames: SmallVec::new(),
            last_datastore: 0,
            is_quiet: false,
            adoption: T::Adoption::default(),
        }
    }

    /// Reads once. Uses `scratch` if the inbox is empty, or if there is so much data that copying the inbox is
    /// worthwhile.
    pub fn read(&mut self, scratch: &mut [u8], is_much: bool, pool: &mut Pool) -> std::io::Result<Read> {
        let kept = self.inbox.len();
        if kept > 0 && !(is_much && kept.max(self.need) <= scratch.len() / 2) {
            self.inbox.make_room(self.need, pool);
            let (count, filled) = self.inbox.read_from(&mut self.stream)?;
            return Ok(Read { count, filled: filled || self.stream.has_more(), in_scratch: None });
        }
        let (before, room) = scratch.split_at_mut(kept);
        let count = read_once(&mut self.stream, room)?;
        before.copy_from_slice(self.inbox.bytes());
        self.inbox.clear();
        let filled = count == room.len() || self.stream.has_more();
        Ok(Read { count, filled, in_scratch: Some(kept + count) })
    }

    /// Queues data; see `Outbox::write_or_push`.
    pub fn push(&mut self, bytes: &[u8], pool: &mut Pool) {
        let may_write = !self.waits_to_write && !T::has_flow(&self.adoption);
        self.outbox.write_or_push(bytes, may_write.then_some(&mut self.stream), pool);
    }

    /// Returns `Ok(true)` if everything was sent.
    pub fn flush(&mut self, registry: &T::Registry, pool: &mut Pool) -> std::io::Result<bool> {
        let all = self.outbox.flush(&mut self.stream, pool)? && self.stream.flush_encrypted()?;
        self.wait_to_write(!all, registry)?;
        Ok(all)
    }

    pub fn wait_to_write(&mut self, wait: bool, registry: &T::Registry) -> std::io::Result<()> {
        if wait != self.waits_to_write {
            self.waits_to_write = wait;
            self.listen(registry)?;
        }
        Ok(())
    }

    /// After this call there may be data for which no event will come.
    pub fn watch_by_kernel(&mut self, is_watched: bool, registry: &T::Registry) -> std::io::Result<()> {
        if is_watched != self.is_watched_by_kernel {
            self.is_watched_by_kernel = is_watched;
            self.listen(registry)?;
        }
        Ok(())
    }

    pub fn is_watched_by_kernel(&self) -> bool {
        self.is_watched_by_kernel
    }

    fn listen(&mut self, registry: &T::Registry) -> std::io::Result<()> {
        let interest = match (self.waits_to_write, self.is_watched_by_kernel) {
            (true, _) => Interest::ReadWrite,
            // The kernel reports readable data even if its program sends the data elsewhere.
            (false, true) => Interest::End,
            (false, false) => Interest::Read,
        };
        T::watch(registry, &mut self.stream, self.token, interest)
    }
}
