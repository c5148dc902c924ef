//! A flow's slot: the state of one adopted client that the route program, the reply program and the daemon share.
//! It lives in a memory-mapped array, so the daemon looks without system calls. **Every field has one writer**, which
//! is what keeps the protocol right on kernels without fetching atomics; the struct that contains a field names its writer.
//!
//! Order between writers: additions are locked instructions, a full barrier on x86. Where a reader must not miss what
//! a writer does while it decides, both sides add or fence first and load then (`RouteCounters::enter`, `ReplyCounters::complete`).

use core::sync::atomic::AtomicU64;
#[cfg(not(target_arch = "bpf"))]
use core::sync::atomic::Ordering;

use crate::local::Local;
use crate::permit::Permit;

/// One writer, any number of readers. Everything here is one of these, marks too.
#[derive(Debug, Default)]
#[repr(transparent)]
pub struct Count(AtomicU64);

#[cfg(not(target_arch = "bpf"))]
impl Count {
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::SeqCst);
    }

    /// Everything before it is seen before everything after it.
    pub fn add(&self, value: u64) {
        self.0.fetch_add(value, Ordering::SeqCst);
    }
}

/// The same in a kernel program. The compiler knows no atomic instruction of BPF; an aligned word is read and written
/// whole, and every kernel has the locked addition as long as its result is not fetched (5.12).
#[cfg(target_arch = "bpf")]
impl Count {
    #[inline(always)]
    pub fn get(&self) -> u64 {
        // SAFETY: the address is that of `self`; volatile, because others write it.
        unsafe { self.0.as_ptr().read_volatile() }
    }

    #[inline(always)]
    pub fn set(&self, value: u64) {
        // SAFETY: as above.
        unsafe { self.0.as_ptr().write_volatile(value) }
    }

    #[inline(always)]
    pub fn add(&self, value: u64) {
        // SAFETY: the address is that of `self`.
        unsafe { core::arch::asm!("lock *(u64 *)({0} + 0) += {1}", in(reg) self.0.as_ptr(), in(reg) value) }
    }
}

/// Written by the route program, under the client socket's lock; or by `local_request` while the route program has nothing to do.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub struct RouteCounters {
    /// 1 while the program runs.
    pub running: Count,
    /// Client bytes handed up to the daemon.
    pub passed: Count,
    /// Client bytes redirected to the datastore.
    pub routed: Count,
    /// Requests redirected to the datastore.
    pub sent: Count,
    /// The value of `passed` when a segment was out of sequence and could not be trimmed; valid once `broken` is 1.
    pub broken_at: Count,
    pub broken: Count,
    /// The request that is with the datastore: its `CommandRow::number`, and in the lower half the length of its key.
    /// (memcached repeats the key before the value.)
    asked: Count,
    /// When it was sent there, on the kernel's monotonic clock in nanoseconds.
    pub asked_at: Count,
    /// 1 once the program has removed repeated bytes from a segment.
    pub trimmed: Count,
}

/// Written by the reply program, under the datastore socket's lock.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub struct ReplyCounters {
    /// 1 while the program runs.
    pub running: Count,
    /// Replies completely delivered to the client's socket.
    pub done: Count,
    /// Reply bytes delivered to the client's socket.
    pub out: Count,
    /// Replies handed up to the daemon to be relayed.
    pub relayed: Count,
    /// Bytes of the current reply that have not come yet.
    pub rest: Count,
    /// 1 once a reply was longer than announced.
    pub spoiled: Count,
    /// The value of `relayed` for the last reply that was counted as delivered, but cut short.
    pub cut: Count,
    /// How long the client has waited for replies of the kernel, in nanoseconds. Divided by the time in which it grew, the sum
    /// over all clients is the number that were waiting at one time, on average.
    pub waited: Count,
}

/// Written by the daemon.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub struct Daemon {
    /// Client bytes, of those passed, that the daemon has taken and completely answered.
    pub acked: Count,
    /// Replies, of those relayed, that the daemon has completely sent.
    pub relay_acked: Count,
    /// TCP sequence number of the first byte that the route program saw or will see.
    pub base_seq: Count,
    /// TCP sequence number behind all that was written to the client, but for replies of the kernel's: with `ReplyCounters::out` added,
    /// where its socket must be when every reply is completely in it.
    pub written_seq: Count,
    /// An `Armed`.
    pub armed: Count,
    /// Which flow this is, of all that had this slot.
    pub life: Count,
    /// 1: the daemon's poll reports every segment. 0: it does not, and the route program sends an event when it passes one.
    pub polls: Count,
}

/// Written by the adopt program.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub struct FlowAdopted {
    /// 1 when the datastore's end of this flow's connection is in the map; 2 when the kernel refused it.
    pub datastore: Count,
}

/// How far the route program may go: the values of `Daemon::armed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Armed {
    /// Passes everything; sequence numbers are not looked at.
    Off = 0,
    /// Passes everything and watches sequence numbers.
    Watching = 1,
    /// Routes eligible requests.
    Open = 2,
}

#[derive(Debug, Default)]
#[repr(C, align(64))]
pub struct Slot {
    pub route: RouteCounters,
    pub reply: ReplyCounters,
    pub daemon: Daemon,
    pub adopted: FlowAdopted,
    pub local: Local,
    /// Written by the daemon.
    pub permit: Permit<Count>,
}

const _: () = assert!(size_of::<Slot>() == 1344 && align_of::<Slot>() == 64);
const _: () =
    assert!(size_of::<RouteCounters>() == 128 && size_of::<ReplyCounters>() == 64 && size_of::<Daemon>() == 64);

impl Slot {
    /// Returns true if a program is using it.
    #[cfg(not(target_arch = "bpf"))]
    pub fn is_in_hand(&self) -> bool {
        let Slot { route, reply, .. } = self;
        route.running.get() != 0 || reply.running.get() != 0
    }

    /// Resets the slot for another flow. Only while no program can be using this slot.
    pub fn reset(&self, life: u64) {
        let Slot { route, reply, daemon, adopted, local, permit } = self;
        local.reset();
        permit.set(&Permit::default());
        let RouteCounters { running, passed, routed, sent, broken_at, broken, asked, asked_at, trimmed } = route;
        for count in [running, passed, routed, sent, broken_at, broken, asked, asked_at, trimmed] {
            count.set(0);
        }
        let ReplyCounters { running, done, out, relayed, rest, spoiled, cut, waited } = reply;
        for count in [running, done, out, relayed, rest, spoiled, cut, waited] {
            count.set(0);
        }
        let Daemon { acked, relay_acked, base_seq, written_seq, armed, polls, life: lives } = daemon;
        for count in [acked, relay_acked, base_seq, written_seq, armed, polls, &adopted.datastore] {
            count.set(0);
        }
        lives.set(life);
    }
}

impl Slot {
    /// Is everything that the client was answered in its socket, whose next byte to be written is `write_seq`? The reply program
    /// counts a reply before the kernel moves it, and the kernel may move a part of it only.
    #[inline(always)]
    pub fn is_delivered(&self, write_seq: u32) -> bool {
        write_seq == (self.daemon.written_seq.get() as u32).wrapping_add(self.reply.out.get() as u32)
    }
}

impl RouteCounters {
    #[inline(always)]
    pub fn ask(&self, number: u32, key_len: u32, now: u64) {
        self.asked.set(u64::from(number) << 32 | u64::from(key_len));
        self.asked_at.set(now);
    }

    #[inline(always)]
    pub fn number(&self) -> u32 {
        (self.asked.get() >> 32) as u32
    }

    #[inline(always)]
    pub fn key_len(&self) -> u32 {
        self.asked.get() as u32
    }

    /// The TCP sequence number that the next segment must start with: bytes seen so far, behind the first one.
    #[inline(always)]
    pub fn next_seq(&self, base_seq: u64) -> u32 {
        (base_seq as u32).wrapping_add(self.passed.get() as u32).wrapping_add(self.routed.get() as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_wrap() {
        let slot = Slot::default();
        slot.route.passed.add(0x1_0000_0003);
        slot.route.routed.add(5);
        assert_eq!(slot.route.next_seq(u64::from(u32::MAX)), 7);
    }

    #[test]
    fn a_reply_is_delivered_when_the_socket_has_all_of_it() {
        let slot = Slot::default();
        slot.daemon.written_seq.set(u64::from(u32::MAX - 9));
        slot.reply.out.add(0x1_0000_0000 + 60_000);
        for (write_seq, is_delivered) in [(59_990, true), (59_989, false), (1_000, false), (u32::MAX - 9, false)] {
            assert_eq!(slot.is_delivered(write_seq), is_delivered, "{write_seq}");
        }
    }

    #[test]
    fn reset_keeps_only_the_generation() {
        let slot = Slot::default();
        slot.route.passed.add(9);
        slot.reply.rest.set(4);
        slot.daemon.armed.set(Armed::Open as u64);
        slot.adopted.datastore.set(1);
        slot.reset(7);
        let fresh = Slot::default();
        fresh.daemon.life.set(7);
        assert_eq!(format!("{slot:?}"), format!("{fresh:?}"));
    }
}
