//! The local route: a client on this kernel exchanges requests and replies with the datastore without TCP.
//! Owns: the state that programs and daemon share for it, and the rules of order.
//!
//! A local client has an ordinary flow. In addition a program sees what the client writes to its own socket (the **client's
//! end**). It moves a request to the datastore's socket, or lets it go over TCP, where `route` and the daemon handle it as always.
//! A **local reply** is put into a queue of the client's end that `read` empties before TCP's queue.
//!
//! **Rule 1: a request skips TCP only if nothing of the connection is under way.** The gate is open, `route` has seen all that the
//! client has sent over TCP, and the client has read all replies. Sequence numbers show this (`is_in_step`).
//!
//! **Rule 2: nothing is sent over TCP while a local reply is unread.** One `read` returns bytes of one queue only. A client with
//! edge-triggered polling takes a short read for an empty socket, and would wait for the second reply for ever.
//!
//! **Rule 3: nothing follows a local reply until it is confirmed.** The program counts a reply before the kernel moves it:
//!
//! ```text
//! client                    datastore                           daemon
//! GET a (skips TCP) ──────▶ writes "A"; the program counts it
//! PING (over TCP) ────────────────────────────────────────────▶ the counters say that GET is answered,
//!                           (waits for the client's socket)     and the client's queue is empty
//! reads PONG ◀───────────────────────────────────────────────── writes PONG
//! reads "A" ◀────────────── the kernel moves it
//! ```
//!
//! The move can also fail for lack of memory; then the datastore closes its connection. So a local reply is confirmed by the
//! datastore's next write on that connection, which the daemon asks for when it needs one. If the connection is lost first, the
//! client's connection is reset. A local reply is one piece of memory, so it arrives whole or not at all.

use crate::abi::Ip;
use crate::flow::{Count, Slot};

/// Replies are local after so many requests in a row have skipped TCP. A confirmation costs as much as they save.
pub const STREAK_MIN: u64 = 4;

/// The one element of the local route's configuration map. Written by the daemon.
#[derive(Debug, Default)]
#[repr(C)]
pub struct LocalConfig {
    /// The port of `listen`. 0: the local route is off, and clients' ends become ordinary sockets again.
    pub port: Count,
    /// The address of `listen`, an `Ip` with one word in each. Zeros: any.
    pub ip: [Count; 4],
    /// 1: replies may be local.
    pub replies: Count,
    /// Their bytes.
    pub reply_bytes: Count,
    /// 1: requests are sampled, and hot keys are answered (`hot`).
    pub hot_keys: Count,
}

impl LocalConfig {
    #[inline(always)]
    pub fn listens_at(&self, ip: Ip) -> bool {
        let own = [self.ip[0].get(), self.ip[1].get(), self.ip[2].get(), self.ip[3].get()];
        let differs = |word: usize| own[word] ^ u64::from(ip[word]);
        own[0] | own[1] | own[2] | own[3] == 0 || differs(0) | differs(1) | differs(2) | differs(3) == 0
    }
}

/// The part of a slot for a local client. Every field has one writer.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub struct Local {
    // Written by the daemon.
    /// The cookie of the client's end. 0: the client is not local.
    pub cookie: Count,
    /// See `hot::Sample::version`.
    pub version: Count,
    /// 1 while the datastore owes the daemon a confirmation.
    pub is_confirming: Count,

    // Written by `local_request`, under the lock of the client's end.
    /// The kernel's address of the client's end. It is valid only while the socket there has `cookie`.
    pub socket: Count,
    /// 1 once the client has written while its socket was in blocking mode.
    pub is_blocking: Count,
    /// Requests in a row that skipped TCP.
    pub streak: Count,
    /// The request whose reply may be local: `RouteCounters::sent` with it.
    pub wanted: Count,
    /// Requests answered from the table of hot keys.
    pub hot_replies: Count,
    /// The bytes of those replies.
    pub hot_reply_bytes: Count,
    /// The bytes of requests that skipped TCP.
    pub request_bytes: Count,

    // Written by `reply`.
    /// Local replies of the datastore.
    pub replies: Count,
    /// Their bytes.
    pub reply_bytes: Count,
    /// 1 while the datastore's last write was a local reply.
    pub is_unconfirmed: Count,
}
const _: () = assert!(size_of::<Local>() == 128);

impl Local {
    pub fn reset(&self) {
        let Local {
            cookie,
            version,
            is_confirming,
            socket,
            is_blocking,
            streak,
            wanted,
            hot_replies,
            hot_reply_bytes,
            request_bytes,
            reply_bytes,
            replies,
            is_unconfirmed,
        } = self;
        for count in [cookie, version, is_confirming, socket, is_blocking] {
            count.set(0);
        }
        for count in [streak, wanted, hot_replies, hot_reply_bytes, request_bytes, reply_bytes, replies, is_unconfirmed]
        {
            count.set(0);
        }
    }
}

/// The queue of local replies at a client's end: the result of the `local_queue` program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Queue {
    Empty = 1,
    Unread = 2,
    /// The client has closed its socket.
    Closed = 3,
}

/// Names a connection by the first sequence numbers of both directions. Its ends agree on them in any network namespace, and
/// behind any translation of addresses.
#[inline(always)]
pub const fn handshake(client_seq: u32, node_seq: u32) -> u64 {
    (client_seq as u64) << 32 | node_seq as u64
}

/// Rule 1. `write_seq` and `read_seq`: the sequence numbers of the next bytes that the client writes and reads.
#[inline(always)]
pub fn is_in_step(slot: &Slot, write_seq: u32, read_seq: u32) -> bool {
    slot.route.broken.get() == 0
        && write_seq == slot.route.next_seq(slot.daemon.base_seq.get())
        && slot.is_delivered(read_seq)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::abi::mapped;

    #[test]
    fn bytes_in_transit_keep_requests_on_tcp() {
        let slot = Slot::default();
        slot.daemon.base_seq.set(u64::from(u32::MAX - 4));
        slot.daemon.written_seq.set(100);
        slot.route.passed.set(10);
        slot.reply.out.set(7);
        assert!(is_in_step(&slot, 5, 107));
        assert!(!is_in_step(&slot, 6, 107), "a request has not arrived");
        assert!(!is_in_step(&slot, 5, 106), "a reply is unread");
    }

    #[test]
    fn nodes_may_share_a_port() {
        let config = LocalConfig::default();
        assert!(config.listens_at(mapped(2)));
        config.ip.iter().zip(mapped(1)).for_each(|(word, value)| word.set(value.into()));
        assert!(config.listens_at(mapped(1)) && !config.listens_at(mapped(2)));
    }
}
