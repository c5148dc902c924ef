//! A pair's slot: what the shortcut program and the daemon share about one shared datastore connection, and when
//! bytes may go straight from socket to socket.
//!
//! Bytes that go straight are read before bytes that came over TCP, whichever were written first. So a direction may fall
//! back to TCP at any time, but goes straight again only when everything written is read: then the daemon begins a new
//! *term*. It can detect that moment itself: every request has been answered.

use crate::flow::Count;
use crate::limits::SHORTCUT_BYTES_MAX;
use crate::reason::Reason;

/// One direction. Written by the shortcut program under the sending socket's lock.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub struct PairDirection {
    /// Bytes that went straight.
    pub given: Count,
    /// The last term in which something had to go over TCP: until the next, everything does.
    pub fell_in: Count,
}

/// Written by the worker whose connection it is.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub struct Terms {
    /// Nothing goes straight while it is 0.
    pub term: Count,
    /// Bytes, of those given, that the datastore must have read because it answered them.
    pub answered: Count,
    /// Bytes, of those given, that the daemon has read.
    pub read: Count,
}

/// Written by the adopt program.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub struct PairAdopted {
    /// 1 when the datastore's end is in the map; 2 when the kernel refused it.
    pub datastore: Count,
}

#[derive(Debug, Default)]
#[repr(C, align(64))]
pub struct Pair {
    pub to_datastore: PairDirection,
    pub to_daemon: PairDirection,
    pub daemon: Terms,
    pub adopted: PairAdopted,
}
const _: () = assert!(size_of::<Pair>() == 256 && align_of::<Pair>() == 64);

/// Which end of a pair, by its place in the map of sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum End {
    Daemon = 0,
    Datastore = 1,
}

impl End {
    #[inline(always)]
    pub const fn place(self, pair: u32) -> u32 {
        2 * pair + self as u32
    }

    #[inline(always)]
    pub const fn other(self) -> End {
        match self {
            End::Daemon => End::Datastore,
            End::Datastore => End::Daemon,
        }
    }
}

impl Pair {
    /// Resets the slot for another connection. Only while no program can be using this slot.
    pub fn reset(&self) {
        let Pair { to_datastore, to_daemon, daemon: Terms { term, answered, read }, adopted } = self;
        for count in [&to_datastore.given, &to_datastore.fell_in, &to_daemon.given, &to_daemon.fell_in] {
            count.set(0);
        }
        for count in [term, answered, read, &adopted.datastore] {
            count.set(0);
        }
    }

    /// Returns the lane that `end` writes on, and how much of it the other end has read.
    #[inline(always)]
    pub fn lane(&self, end: End) -> (&PairDirection, &Count) {
        match end {
            End::Daemon => (&self.to_datastore, &self.daemon.answered),
            End::Datastore => (&self.to_daemon, &self.daemon.read),
        }
    }
}

impl PairDirection {
    /// May `size` bytes more go straight? If not, then none until the next term.
    #[inline(always)]
    pub fn admit(&self, term: u64, taken: &Count, size: u64) -> Result<(), Reason> {
        if term == 0 {
            return Err(Reason::ShortClosed);
        }
        if self.fell_in.get() == term {
            return Err(Reason::ShortFallen);
        }
        if self.given.get().wrapping_sub(taken.get()).wrapping_add(size) > SHORTCUT_BYTES_MAX {
            self.fell_in.set(term);
            return Err(Reason::ShortFull);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(lane: &PairDirection, term: u64, taken: u64, size: u64) -> Result<(), Reason> {
        let count = Count::default();
        count.set(taken);
        let verdict = lane.admit(term, &count, size);
        if verdict.is_ok() {
            lane.given.add(size);
        }
        verdict
    }

    #[test]
    fn no_bytes_bypass_tcp_outside_of_a_term() {
        assert_eq!(admit(&PairDirection::default(), 0, 0, 1), Err(Reason::ShortClosed));
        assert_eq!(admit(&PairDirection::default(), 1, 0, 1), Ok(()));
    }

    #[test]
    fn unread_bytes_are_bounded_and_a_fallback_lasts_for_the_term() {
        let lane = PairDirection::default();
        assert_eq!(admit(&lane, 1, 0, SHORTCUT_BYTES_MAX - 1), Ok(()));
        assert_eq!(admit(&lane, 1, 0, 1), Ok(()));
        assert_eq!(admit(&lane, 1, 0, 1), Err(Reason::ShortFull));
        assert_eq!(admit(&lane, 1, SHORTCUT_BYTES_MAX, 1), Err(Reason::ShortFallen), "though there is room again");
        assert_eq!(admit(&lane, 2, SHORTCUT_BYTES_MAX, 1), Ok(()));
    }

    #[test]
    fn a_reset_clears_a_pair() {
        let pair = Pair::default();
        pair.lane(End::Daemon).0.given.add(3);
        pair.lane(End::Datastore).1.add(4);
        assert_eq!((pair.to_datastore.given.get(), pair.daemon.read.get()), (3, 4));
        pair.reset();
        assert_eq!((pair.to_datastore.given.get(), pair.daemon.read.get()), (0, 0));
    }

    #[test]
    fn each_end_has_its_own_map_index() {
        assert_eq!([End::Daemon.place(0), End::Datastore.place(0), End::Daemon.place(1)], [0, 1, 2]);
        assert_eq!(End::Daemon.other().place(7), End::Datastore.place(7));
    }
}
