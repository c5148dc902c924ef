//! The client shortcut: what a local client and the daemon write to each other goes straight to the other's socket, past TCP.
//! It serves clients that are not adopted: pipelines, and requests that need the daemon.
//! Owns: the state that program and daemon share for one connection, and the rules of order.
//!
//! Both ends of the connection are in the map of the local route. Each has a queue of bytes that skipped TCP. The kernel fills it within
//! the other end's `write`. A `read` returns bytes of that queue if there are any, otherwise those of TCP, and never both.
//!
//! **Rule 1: bytes skip TCP only if the receiver has read all that went over TCP.** Otherwise they would overtake those:
//!
//! ```text
//! client writes "SET a 1" (TCP) ─▶ TCP's queue ──▶ the daemon reads it second
//! client writes "GET a"         ─▶ the other   ──▶ the daemon reads it first
//! ```
//!
//! **Rule 2: after a short read the daemon reads again if requests may be hidden.** Requests change to TCP when the queue is full, so
//! that TCP slows the client down. Then both queues hold bytes, but there is one event for them (`Reader`).
//!
//! **Rule 3: replies change to TCP only when the client's queue is empty.** A client knows nothing of rule 2. So the daemon waits
//! when the queue is full (`ClientPair::has_room`).

use crate::flow::Count;

/// The size of the daemon's queue. It counts against the receive buffer, of which this is half by default.
pub const REQUEST_BYTES_MAX: u64 = 64 << 10;
/// The size of the client's queue. TCP holds megabytes for a client that does not read.
pub const REPLY_BYTES_MAX: u64 = 512 << 10;
/// The kernel's memory for each write in a queue, beside its bytes.
const MESSAGE_BYTES: u64 = 1024;

/// The slot of one connection.
#[derive(Debug, Default)]
#[repr(C)]
pub struct ClientPair {
    pub client: Sender,
    pub node: Sender,
}
const _: () = assert!(size_of::<ClientPair>() == 256);

/// One end and what it writes.
#[derive(Debug, Default)]
#[repr(C, align(128))]
pub struct Sender {
    // Written by the daemon.
    /// The cookie of the other end.
    pub receiver: Count,
    /// 1: bytes may skip TCP.
    pub is_open: Count,

    // Written by the program, under the lock of this end.
    /// The kernel's address of this end. 0: it has not written yet.
    pub socket: Count,
    /// 1 while the program runs.
    pub running: Count,
    /// A `ClientMode`, for the client's end.
    pub mode: Count,
    /// Bytes that skipped TCP. A move that failed for lack of memory counts, too.
    pub given: Count,
    /// The memory of the writes since the receiver's queue was last seen empty.
    pub queued: Count,
    /// Writes that went over TCP while the receiver's queue was not empty.
    pub hidden: Count,
}

/// How a client used its socket at its last write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum ClientMode {
    Blocking = 1,
    /// It may not find replies that skip TCP.
    TcpReplies = 2,
    LocalReplies = 3,
}

/// The other end at the time of a write.
#[derive(Clone, Copy, Debug)]
pub struct Receiver {
    pub has_read_tcp: bool,
    pub is_queue_empty: bool,
    pub is_short_of_memory: bool,
}

impl ClientPair {
    /// Returns the value of the map of ends for an end of this slot.
    #[inline(always)]
    pub const fn end(slot: u32, is_node: bool) -> u32 {
        2 * slot + is_node as u32
    }

    /// Returns true if a write of the client skips TCP.
    #[inline(always)]
    pub fn admits_requests(&self, size: u64, node: Receiver) -> bool {
        self.client.admits(node) && !node.is_short_of_memory && self.client.has_room(size, REQUEST_BYTES_MAX)
    }

    /// Returns true if a write of the daemon skips TCP. The daemon has checked the size.
    #[inline(always)]
    pub fn admits_replies(&self, client: Receiver) -> bool {
        self.node.admits(client) && !(client.is_short_of_memory && client.is_queue_empty)
    }

    /// Returns true if the client's queue takes so many more bytes.
    pub fn has_room(&self, size: u64) -> bool {
        self.node.has_room(size, REPLY_BYTES_MAX)
    }

    /// Resets the slot for another connection. Only while no program can be using it.
    pub fn reset(&self) {
        for Sender { receiver, is_open, socket, running, mode, given, queued, hidden } in [&self.client, &self.node] {
            [receiver, is_open, socket, running, mode, given, queued, hidden]
                .into_iter()
                .for_each(|count| count.set(0));
        }
    }
}

impl Sender {
    #[inline(always)]
    fn admits(&self, receiver: Receiver) -> bool {
        if receiver.is_queue_empty {
            self.queued.set(0);
        }
        self.is_open.get() != 0 && receiver.has_read_tcp
    }

    #[inline(always)]
    fn has_room(&self, size: u64, bytes_max: u64) -> bool {
        self.queued.get() + size + MESSAGE_BYTES <= bytes_max
    }

    /// Counts a write that skips TCP.
    #[inline(always)]
    pub fn on_redirected(&self, size: u64) {
        self.given.set(self.given.get() + size);
        self.queued.set(self.queued.get() + size + MESSAGE_BYTES);
    }

    /// Counts a write that goes over TCP.
    #[inline(always)]
    pub fn on_passed(&self) {
        if self.queued.get() != 0 {
            self.hidden.set(self.hidden.get() + 1);
        }
    }
}

/// The daemon's side of rule 2.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reader {
    /// `Sender::hidden` after the last read, and so before the next one.
    last: u64,
    /// Its value before a short read: nothing hides these writes any more.
    uncovered: u64,
}

impl Reader {
    /// Call it after each read that returns bytes. Returns true if the socket may have more.
    pub fn on_read(&mut self, client: &Sender, has_filled_buffer: bool) -> bool {
        let before = core::mem::replace(&mut self.last, client.hidden.get());
        has_filled_buffer || core::mem::replace(&mut self.uncovered, before) != self.last
    }
}
