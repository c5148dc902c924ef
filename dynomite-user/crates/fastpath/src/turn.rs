//! The daemon's part of the protocol with the route and reply programs: decides from counters and the number of bytes
//! read what the daemon may do now.
//! Owns: what the daemon has read and answered of one adopted client. Knows nothing of: sockets, maps, time.

use std::fmt;

use dynomite_common::flow::Slot;

/// The counters of a slot at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct View {
    pub passed: u64,
    pub routed: u64,
    pub sent: u64,
    pub done: u64,
    pub out: u64,
    pub rest: u64,
    pub relayed: u64,
    pub broken_at: Option<u64>,
    pub spoiled: bool,
    pub cut: u64,
    /// Nanoseconds for which the client has waited for replies of the kernel.
    pub waited: u64,
    pub local: LocalTotals,
}

/// Traffic that has skipped TCP, and so is in neither `View::routed` nor `View::out`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalTotals {
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// Replies from the table of hot keys. They are in `View::done`.
    pub hot_replies: u64,
}

/// The requests of a flow that the kernel has answered, over TCP or not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowTraffic {
    pub replies: u64,
    /// Without hot keys: only these show that the datastore works.
    pub datastore_replies: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

impl FlowTraffic {
    pub fn of(view: &View) -> FlowTraffic {
        FlowTraffic {
            replies: view.done,
            datastore_replies: view.done - view.local.hot_replies,
            bytes_in: view.routed + view.local.bytes_in,
            bytes_out: view.out + view.local.bytes_out,
        }
    }
}

impl View {
    /// Reads replies before requests, so that `sent` is never older than `done`.
    pub fn read(slot: &Slot) -> View {
        let (relayed, done, rest, out) =
            (slot.reply.relayed.get(), slot.reply.done.get(), slot.reply.rest.get(), slot.reply.out.get());
        let (spoiled, cut, sent) = (slot.reply.spoiled.get() != 0, slot.reply.cut.get(), slot.route.sent.get());
        let broken_at = (slot.route.broken.get() != 0).then(|| slot.route.broken_at.get());
        let (routed, passed) = (slot.route.routed.get(), slot.route.passed.get());
        let waited = slot.reply.waited.get();
        // A request for a hot key is answered at once.
        let hot = slot.local.hot_replies.get();
        let bytes_out = slot.local.reply_bytes.get() + slot.local.hot_reply_bytes.get();
        let local = LocalTotals { bytes_in: slot.local.request_bytes.get(), bytes_out, hot_replies: hot };
        View {
            passed,
            routed,
            sent: sent + hot,
            done: done + hot,
            out,
            rest,
            relayed,
            broken_at,
            spoiled,
            cut,
            waited,
            local,
        }
    }
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let View { passed, sent, done, out, rest, relayed, .. } = self;
        write!(f, "the datastore had {sent} requests, the client {done} replies of {out} bytes from the kernel, ")?;
        write!(f, "and the daemon {relayed} replies and {passed} bytes of requests")?;
        if *rest > 0 {
            write!(f, "; {rest} bytes of a reply are missing")?;
        }
        if let Some(at) = self.broken_at {
            write!(f, "; a segment overlapped another behind {at} bytes")?;
        }
        if self.spoiled { write!(f, "; a reply was longer than announced") } else { Ok(()) }
    }
}

/// The next step with the data that the daemon has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// Process it.
    Act,
    /// Wait: the datastore has not answered a request that the kernel sent. An event follows.
    Wait,
    /// Forward the reply that is on the flow's datastore connection first.
    Relay,
    /// Drop this many of the newest bytes, process complete requests before them, then reset the connection.
    Overlap { bytes: u64 },
    /// Reset the connection: its replies do not match its requests.
    Reset,
}

/// The daemon's counters for one adopted client.
#[derive(Debug)]
pub struct Turns {
    /// Bytes read before the adoption, and in total.
    before: u64,
    read: u64,
    /// The last value reported to the kernel.
    acked: u64,
    relay_acked: u64,
    /// Bytes after an overlap that were read and dropped.
    dropped: u64,
    /// The datastore connection is closed: the daemon has answered the outstanding requests, and no more replies will
    /// arrive.
    is_given_up: bool,
}

impl Turns {
    /// `read`: number of bytes read from the client so far. Nothing else has arrived.
    pub fn new(read: u64) -> Turns {
        Turns { before: read, read, acked: 0, relay_acked: 0, dropped: 0, is_given_up: false }
    }

    pub fn on_read(&mut self, bytes: u64) {
        self.read += bytes;
    }

    /// Returns the next step. Call it after every read, before the data is used, and after every event.
    pub fn turn(&mut self, view: &View) -> Turn {
        if !self.is_given_up {
            if view.spoiled || view.done + self.relay_acked > view.sent {
                return Turn::Reset;
            }
            if view.relayed != self.relay_acked {
                return Turn::Relay;
            }
            if view.sent != view.done + self.relay_acked {
                return Turn::Wait;
            }
        }
        match view.broken_at {
            Some(at) if self.read - self.dropped > self.before + at => {
                let bytes = self.read - self.dropped - (self.before + at);
                self.dropped += bytes;
                Turn::Overlap { bytes }
            }
            _ => Turn::Act,
        }
    }

    /// Closes the datastore connection.
    pub fn give_up(&mut self) {
        self.is_given_up = true;
    }

    pub fn is_given_up(&self) -> bool {
        self.is_given_up
    }

    /// All data read is answered and the replies are in the socket. Returns the new value of `acked` if it has changed.
    pub fn on_answered(&mut self) -> Option<u64> {
        let acked = self.read - self.before;
        let moved = acked != self.acked;
        self.acked = acked;
        moved.then_some(acked)
    }

    /// The forwarded reply is in the socket. Returns the new value of `relay_acked`.
    pub(crate) fn on_relayed(&mut self) -> u64 {
        self.relay_acked += 1;
        self.relay_acked
    }

    /// Returns true if only the daemon has data of this client. With a closed gate, it can be removed from the maps.
    pub(crate) fn all_here(&self, view: &View) -> bool {
        self.quiet(view) && self.read_all(view)
    }

    /// Returns true if the daemon has read everything that was passed to it and nothing was lost.
    pub fn read_all(&self, view: &View) -> bool {
        view.broken_at.is_none() && self.read == self.before + view.passed
    }

    /// Returns true if the daemon has read everything that was passed to it.
    pub(crate) fn has_read(&self, view: &View) -> bool {
        self.read >= self.before + view.passed
    }

    /// Is what is to be relayed the rest of a reply that the client has a part of?
    pub(crate) fn is_rest(&self, view: &View) -> bool {
        !self.is_given_up && view.relayed != self.relay_acked && view.cut == view.relayed
    }

    /// Returns true if the datastore has no request of this client and no reply is in transit.
    pub fn quiet(&self, view: &View) -> bool {
        self.is_given_up || view.relayed == self.relay_acked && view.sent == view.done + self.relay_acked
    }

    /// Returns the number of bytes that TCP must have received if nothing was lost or is in transit.
    pub fn received(&self, view: &View) -> u64 {
        self.read + view.routed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUIET: View = View {
        passed: 100,
        routed: 500,
        sent: 20,
        done: 18,
        out: 0,
        rest: 0,
        relayed: 2,
        broken_at: None,
        spoiled: false,
        cut: 0,
        waited: 0,
        local: LocalTotals { bytes_in: 0, bytes_out: 0, hot_replies: 0 },
    };

    /// A client with 1 000 bytes read before the adoption and 100 after it, and two forwarded replies.
    fn turns() -> Turns {
        let mut turns = Turns::new(1000);
        turns.on_read(100);
        turns.on_relayed();
        turns.on_relayed();
        turns
    }

    #[test]
    fn the_datastore_answers_first() {
        let check = |view: View, turn| assert_eq!(turns().turn(&view), turn, "{view:?}");
        check(QUIET, Turn::Act);
        check(View { sent: 21, ..QUIET }, Turn::Wait);
        check(View { sent: 21, relayed: 3, ..QUIET }, Turn::Relay);
        check(View { done: 19, ..QUIET }, Turn::Reset);
        check(View { spoiled: true, ..QUIET }, Turn::Reset);
    }

    #[test]
    fn bytes_behind_an_overlap_are_cut_once() {
        let mut turns = turns();
        let view = View { broken_at: Some(70), ..QUIET };
        assert_eq!(turns.turn(&view), Turn::Overlap { bytes: 30 });
        assert_eq!(turns.turn(&view), Turn::Act);
        turns.on_read(5);
        assert_eq!(turns.turn(&view), Turn::Overlap { bytes: 5 });
        // Requests before the overlap are answered first.
        turns.on_read(5);
        assert_eq!(turns.turn(&View { sent: 21, ..view }), Turn::Wait);
    }

    #[test]
    fn without_a_datastore_connection_nothing_is_waited_for_but_overlaps_are_cut() {
        let mut turns = turns();
        turns.give_up();
        let owing = View { sent: 21, spoiled: true, ..QUIET };
        assert_eq!(turns.turn(&owing), Turn::Act);
        assert!(turns.quiet(&owing) && turns.all_here(&owing));
        assert_eq!(turns.turn(&View { broken_at: Some(70), ..owing }), Turn::Overlap { bytes: 30 });
    }

    #[test]
    fn bytes_before_an_overlap_are_served() {
        assert_eq!(turns().turn(&View { broken_at: Some(100), ..QUIET }), Turn::Act);
        assert_eq!(turns().turn(&View { broken_at: Some(200), ..QUIET }), Turn::Act);
    }

    #[test]
    fn answers_are_reported_once() {
        let mut turns = turns();
        assert_eq!(turns.on_answered(), Some(100));
        assert_eq!(turns.on_answered(), None);
        turns.on_read(1);
        assert_eq!(turns.on_answered(), Some(101));
    }

    #[test]
    fn a_release_loses_no_bytes() {
        assert!(turns().all_here(&QUIET));
        assert_eq!(turns().received(&QUIET), 1600);
        assert!(!turns().all_here(&View { passed: 101, ..QUIET }));
        assert!(!turns().all_here(&View { sent: 21, ..QUIET }));
        assert!(!turns().all_here(&View { broken_at: Some(100), ..QUIET }));
    }
}
