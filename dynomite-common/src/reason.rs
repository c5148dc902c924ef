//! Why a verdict. The number is also the index of its counter, so numbers only grow at the end of their program's part.

macro_rules! reasons {
    ($($name:ident = $number:literal, $text:literal, $help:literal;)*) => {
        /// Why a kernel program did what it did. Every exit of every program has one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u32)]
        pub enum Reason {
            $(#[doc = $help] $name = $number,)*
        }

        impl Reason {
            pub const ALL: &'static [Reason] = &[$(Reason::$name),*];

            /// As in the statistics.
            pub const fn name(self) -> &'static str {
                match self { $(Reason::$name => $text,)* }
            }

            pub const fn help(self) -> &'static str {
                match self { $(Reason::$name => $help,)* }
            }
        }
    };
}

reasons! {
    Routed = 0, "routed", "a request was served by the kernel; includes local_routed and local_hot";
    NoFlow = 1, "no_flow", "a segment of a socket without a slot: it is being released";
    Unarmed = 2, "unarmed", "the daemon has not enabled the flow, or is closing it";
    Paused = 3, "paused", "topology or command table are being changed";
    DaemonBusy = 4, "daemon_busy", "the daemon has unanswered requests of this client";
    Outstanding = 5, "outstanding", "the datastore has not answered the request before";
    Relaying = 6, "relaying", "the daemon is relaying a long reply";
    NoRoom = 7, "no_room", "the client has not taken its replies: too little room in its send buffer";
    Incomplete = 8, "incomplete", "not a whole request in the segment";
    Several = 9, "several", "more than one request in the segment";
    Unsure = 10, "unsure", "a request that the kernel cannot parse";
    TooLong = 11, "too_long", "head, key or arguments longer than the kernel looks at";
    NotEligible = 12, "not_eligible", "not a command with one owner and a short reply";
    Arguments = 13, "arguments", "a known command with a wrong number of arguments";
    NotOwner = 14, "not_owner", "another node owns the key";
    Overlap = 15, "overlap", "a segment did not start where the last one ended, and could not be trimmed; the flow is broken";
    DatastoreAway = 16, "datastore_away", "the flow's datastore connection is not in the map";
    Unreadable = 17, "unreadable", "the kernel could not read the segment or its socket";
    Empty = 18, "empty", "a segment without bytes";
    Undelivered = 19, "undelivered", "an earlier reply is not completely in the client's socket";
    MemoryShort = 20, "memory_short", "TCP is short of memory: a reply could be cut short";
    Lagging = 21, "lagging", "the datastore has not answered a write that other replicas have confirmed";
    NotPermitted = 22, "not_permitted", "the daemon must check the user's permissions, or the key is read at a quorum level";
    Trimmed = 23, "trimmed", "a retransmitted segment began with bytes that had arrived before, which were removed";

    Replied = 24, "replied", "a reply was completed on its way to the client";
    ReplyPart = 25, "reply_part", "a part of a reply went to the client";
    Relayed = 26, "relayed", "a reply that the daemon must relay: long, or its head was not understood";
    RelayPart = 27, "relay_part", "more of a relayed reply";
    ClientAway = 28, "client_away", "a reply for a client that has left";
    Unasked = 29, "unasked", "bytes of the datastore that belong to no request";
    Overrun = 30, "overrun", "more bytes than the reply's head announced; the flow is broken";
    ReplyCut = 32, "reply_cut", "the rest of a reply of which the client's socket took a part only: the daemon relays it";
    ReplyNoFlow = 31, "reply_no_flow", "a datastore socket without a slot";

    Adopted = 36, "adopted", "a datastore's socket was put into its map";
    AdoptRefused = 37, "adopt_refused", "the kernel would not put a datastore's socket into the map";
    AdoptForeign = 38, "adopt_foreign", "a connection to the datastore that is not ours";

    LocalConnected = 52, "local_connected", "a local client's socket was put into its map";
    LocalRefused = 53, "local_refused", "a local client's socket is in another program's map, or the map is full";
    LocalBlocking = 54, "local_blocking", "a local client connected in blocking mode: its socket is left alone";
    LocalRemoved = 55, "local_removed", "a local client's socket was removed from its map";
    LocalRouted = 56, "local_routed", "a request went from the client's socket to the datastore's without TCP";
    LocalPassed = 57, "local_passed", "bytes of a local client, or of the daemon on its shortcut, went over TCP";
    LocalHot = 58, "local_hot", "a request for a hot key was answered in the client's own system call";
    LocalFailed = 59, "local_failed", "the kernel could not replace a request by its reply: the client's write failed";
    LocalReplied = 60, "local_replied", "a reply went from the datastore's socket to the client's without TCP";
    LocalConfirmed = 61, "local_confirmed", "the datastore confirmed to the daemon that such a reply has arrived";
    LocalToDaemon = 62, "local_to_daemon", "a write of a local client went to the daemon's socket without TCP";
    LocalToClient = 63, "local_to_client", "a write of the daemon went to a local client's socket without TCP";
}

impl Reason {
    /// Length of the counter array.
    pub const COUNT: u32 = 64;
}

/// One counter, per CPU.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub times: u64,
    pub bytes: u64,
}
const _: () = assert!(size_of::<Tally>() == 16);

/// The kernel's counters of one command, per CPU. A relayed reply is counted here, its bytes by the daemon.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Answers {
    pub requests: u64,
    pub request_bytes: u64,
    pub replies: u64,
    pub reply_bytes: u64,
    /// The replies that have the size of nil in RESP2 or RESP3. No bulk string has that size.
    pub nils: u64,
}
const _: () = assert!(size_of::<Answers>() == 40);

// SAFETY: repr(C) integers without padding; every bit pattern is a value.
#[cfg(feature = "user")]
mod pod {
    unsafe impl aya::Pod for super::Tally {}
    unsafe impl aya::Pod for super::Answers {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_has_a_counter_and_a_name_of_its_own() {
        let mut names: Vec<_> = Reason::ALL.iter().map(|reason| reason.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Reason::ALL.len());
        assert!(Reason::ALL.iter().all(|&reason| (reason as u32) < Reason::COUNT));
    }
}
