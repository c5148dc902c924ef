//! The connection of one client: received data, replies, and whether it may be read.
//! A connection of a peer that sends requests is handled like a client; its replies have headers (`Role::Peer`).

use std::cell::OnceCell;

use dynomite_base::{Moment, Stat};
use dynomite_protocol::Decoder;
use dynomite_ring::PeerId;
use smallvec::SmallVec;

use super::budget::Account;
use super::buffer::{Inbox, Outbox, Pool, read_once};
use super::descriptors::Lease;
use super::intake::Intake;
use super::peer_server::Role;
use super::read_state::{ReadState, SocketInput};
use super::transport::{Interest, PollToken, Socket, Transport};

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
    pub input: SocketInput,
    pub state: ReadState,
    pub(crate) intake: Intake,
    pub(crate) account: Account,
    pub lists: WorkLists,
    /// The node is stopping, and has ended its direction of the connection.
    pub is_half_closed: bool,
    /// The counter for an orderly close: `client_err` once the client has sent invalid data.
    pub closes_as: Stat,
    /// The events that the poll reports now.
    interest: Interest,
    /// The same while no output waits. `End` if the kernel handles the client's data: the poll would report it even when it is redirected.
    read_interest: Interest,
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
    pub(crate) sent: u64,
    /// Its last frame on each shared connection to the datastore that it used (index, `Datastore::frames`).
    pub last_frames: SmallVec<(usize, u64), 1>,
    /// The one that it used last.
    pub last_datastore: usize,
    /// It had all replies when its next request came.
    pub is_quiet: bool,
    /// The state of the client in the fast path.
    pub adoption: T::Adoption,
}

/// A worker's list of clients that need attention without an event.
#[derive(Clone, Copy)]
pub enum WorkList {
    /// To be flushed at the end of this wake-up.
    Flush = 1,
    /// To be read again.
    Serve = 2,
    /// Not read until they have read their replies; checked regularly.
    UnreadReplies = 4,
}

/// The lists that contain a client, so that it is in each at most once.
#[derive(Default)]
pub struct WorkLists(u8);

impl WorkLists {
    pub fn contains(&self, list: WorkList) -> bool {
        self.0 & list as u8 != 0
    }

    /// Returns true if the client was not in the list yet.
    pub fn insert(&mut self, list: WorkList) -> bool {
        let is_new = !self.contains(list);
        self.0 |= list as u8;
        is_new
    }

    pub fn remove(&mut self, list: WorkList) {
        self.0 &= !(list as u8);
    }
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
        token: PollToken,
        decoder: Option<Decoder>,
        role: Role,
        lease: Lease,
        now: Moment,
    ) -> Client<T> {
        Client {
            addresses: OnceCell::new(),
            stream,
            token,
            inbox: Inbox::default(),
            outbox: Outbox::default(),
            decoder,
            need: 0,
            input: SocketInput::Empty,
            state: ReadState::default(),
            lists: WorkLists::default(),
            is_half_closed: false,
            closes_as: Stat::client_eof,
            interest: Interest::Read,
            read_interest: Interest::Read,
            is_proven: false,
            accepted_at: now,
            _lease: lease,
            private: None,
            replica: None,
            role,
            received: 0,
            sent: 0,
            account: Account::default(),
            intake: Intake::default(),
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
    #[inline(always)]
    pub fn push(&mut self, bytes: &[u8], pool: &mut Pool) {
        let may_write = !self.waits_to_write() && !T::has_flow(&self.adoption) && !T::has_shortcut(&self.adoption);
        self.outbox.write_or_push(bytes, may_write.then_some(&mut self.stream), pool);
    }

    /// Returns `Ok(true)` if everything was sent.
    pub fn flush(&mut self, registry: &T::Registry, pool: &mut Pool) -> std::io::Result<bool> {
        let all = self.outbox.flush(&mut self.stream, pool)? && self.stream.flush_encrypted()?;
        self.wait_to_write(!all, registry)?;
        Ok(all)
    }

    pub fn wait_to_write(&mut self, wait: bool, registry: &T::Registry) -> std::io::Result<()> {
        if wait == self.waits_to_write() { Ok(()) } else { self.listen(wait, registry) }
    }

    /// After this call there may be data for which no event will come.
    pub fn watch_by_kernel(&mut self, is_watched: bool, registry: &T::Registry) -> std::io::Result<()> {
        if is_watched == self.is_watched_by_kernel() {
            return Ok(());
        }
        self.read_interest = if is_watched { Interest::End } else { Interest::Read };
        self.listen(self.waits_to_write(), registry)
    }

    pub fn is_watched_by_kernel(&self) -> bool {
        self.read_interest == Interest::End
    }

    fn waits_to_write(&self) -> bool {
        self.interest == Interest::ReadWrite
    }

    fn listen(&mut self, waits_to_write: bool, registry: &T::Registry) -> std::io::Result<()> {
        self.interest = if waits_to_write { Interest::ReadWrite } else { self.read_interest };
        T::watch(registry, &mut self.stream, self.token, self.interest)
    }
}
