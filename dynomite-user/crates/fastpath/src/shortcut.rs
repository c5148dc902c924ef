//! A shared datastore connection whose data bypasses TCP, from the worker's point of view. It is announced before
//! connecting and joined when connected. Data can change between the two ways only when all requests are answered.
//! Owns: the pair's slot, as long as the connection exists. Knows nothing of: requests, buffers.
//! Dropped before the socket is closed, which undoes everything.

use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dynomite_base::Moment;
use dynomite_common::abi::Port;
use dynomite_common::limits::{SHORTCUT_BUFFER_BYTES, SHORTCUT_BYTES_MAX, SHORTCUTS_MAX};
use dynomite_common::pair::{End, Pair};
use socket2::Socket;

use super::{AdoptError, FastPath, LoadError, lock, sys};

pub struct Shortcut {
    path: Arc<FastPath>,
    pair: u32,
    port: u16,
    /// The daemon's end is in the map.
    is_joined: bool,
    way: ShortcutState,
    /// Counts terms.
    term: u64,
    /// The same value as in the slot.
    answered: u64,
    read: u64,
}

/// The way that data takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShortcutState {
    Tcp,
    Straight,
    /// Uses the shortcut until all requests are answered. Then the way is decided. No request is started meanwhile.
    Turning,
}

impl Shortcut {
    /// Prepares a connection to be made: returns the socket and its shortcut, or why no shortcut is available now.
    pub fn announce(path: &Arc<FastPath>, to: SocketAddr) -> Result<(Socket, Shortcut), AdoptError> {
        if !path.shortcut_used.load(Ordering::Relaxed) {
            return Err(AdoptError::Off);
        }
        let (socket, port, datastore) = path.bound().map_err(AdoptError::Dial)?;
        // The program distinguishes the two ends by the datastore's port.
        if datastore != to || port == to.port() {
            return Err(AdoptError::Off);
        }
        sys::force_receive_buffer(socket.as_fd(), SHORTCUT_BUFFER_BYTES).map_err(AdoptError::System)?;
        let Some((pair, _)) = lock(&path.pairs).take(SHORTCUTS_MAX) else {
            path.counts.shortcut_refused();
            return Err(AdoptError::Full);
        };
        // Set before the first packet: the adopt program looks for it when the datastore's end is established.
        path.loaded.ports[usize::from(port)].set(Port::Shortcut { pair }.pack());
        let path = Arc::clone(path);
        let shortcut =
            Shortcut { path, pair, port, is_joined: false, way: ShortcutState::Tcp, term: 0, answered: 0, read: 0 };
        Ok((socket, shortcut))
    }

    /// Call this when the connection is established and before the first write.
    pub fn join(&mut self, own: BorrowedFd<'_>) {
        let joined = self.path.loaded.maps().shortcuts.set(End::Daemon.place(self.pair), &own, 0);
        self.is_joined = joined.is_ok();
        match joined {
            Ok(()) => self.path.counts.shortcut_joined(),
            Err(error) => {
                tracing::debug!(%error, "a datastore connection takes no shortcut");
                self.path.counts.shortcut_refused();
            }
        }
    }

    /// All requests are answered: only now the way may change. `large`: a request follows that is too long for the
    /// shortcut.
    pub fn settle(&mut self, large: bool) {
        let may = self.is_joined && !large && self.path.shortcut_is_on() && self.is_adopted();
        if !may {
            if self.way != ShortcutState::Tcp {
                self.slot().daemon.term.set(0);
                self.way = ShortcutState::Tcp;
            }
        } else if self.way != ShortcutState::Straight || self.has_fallen() {
            self.begin_term();
        }
    }

    fn begin_term(&mut self) {
        let pair = &self.path.loaded.pairs[self.pair as usize];
        self.answered = pair.to_datastore.given.get();
        self.read = pair.to_daemon.given.get();
        pair.daemon.answered.set(self.answered);
        pair.daemon.read.set(self.read);
        self.term += 1;
        pair.daemon.term.set(self.term);
        self.way = ShortcutState::Straight;
    }

    /// Requests a change of the way. It happens in `settle`.
    pub fn turn(&mut self) {
        if self.way == ShortcutState::Straight {
            self.way = ShortcutState::Turning;
        }
    }

    pub fn is_turning(&self) -> bool {
        self.way == ShortcutState::Turning
    }

    /// The shortcut may have been switched on or off.
    pub fn refresh(&mut self) {
        if !self.path.shortcut_is_on() {
            self.turn();
        }
    }

    /// Returns how many bytes may be written while this many are unanswered.
    pub fn allowance(&self, unanswered: u64) -> usize {
        match self.way {
            ShortcutState::Tcp => usize::MAX,
            ShortcutState::Straight | ShortcutState::Turning => SHORTCUT_BYTES_MAX.saturating_sub(unanswered) as usize,
        }
    }

    /// Returns true if there may be more data after a read of this many bytes. A read returns data from the shortcut
    /// first; data that arrived over TCP with the same event needs another read.
    pub fn on_read(&mut self, bytes: usize) -> bool {
        if self.way == ShortcutState::Tcp {
            return false;
        }
        self.read += bytes as u64;
        self.slot().daemon.read.set(self.read);
        let has_fallen = self.has_fallen();
        if has_fallen {
            self.turn();
        }
        has_fallen
    }

    /// Requests with this many bytes were answered.
    pub fn on_answered(&mut self, bytes: u64) {
        if self.way != ShortcutState::Tcp {
            self.answered += bytes;
            self.slot().daemon.answered.set(self.answered);
        }
    }

    /// The connection stalled, or received an invalid reply.
    pub fn distrust(&self, now: Moment) {
        if self.is_used() {
            self.path.distrust_shortcut(now);
        }
    }

    /// Returns true if data bypasses TCP now.
    pub fn is_used(&self) -> bool {
        self.way != ShortcutState::Tcp
    }

    /// Returns true if the datastore's end is in the map.
    pub(super) fn is_adopted(&self) -> bool {
        self.slot().adopted.datastore.get() == 1
    }

    pub(super) fn is_straight(&self) -> bool {
        self.way == ShortcutState::Straight
    }

    /// Returns the number of bytes of one end that used the shortcut.
    pub(super) fn given(&self, end: End) -> u64 {
        self.slot().lane(end).0.given.get()
    }

    fn slot(&self) -> &Pair {
        &self.path.loaded.pairs[self.pair as usize]
    }

    fn has_fallen(&self) -> bool {
        let pair = self.slot();
        pair.to_datastore.fell_in.get() == self.term || pair.to_daemon.fell_in.get() == self.term
    }
}

impl Drop for Shortcut {
    fn drop(&mut self) {
        self.slot().daemon.term.set(0);
        self.path.loaded.ports[usize::from(self.port)].set(0);
        let mut maps = self.path.loaded.maps();
        for end in [End::Daemon, End::Datastore] {
            let _ = maps.shortcuts.clear_index(&end.place(self.pair));
        }
        drop(maps);
        self.path.retire(super::RetiredSlot::Pair(self.pair));
    }
}

impl FastPath {
    pub fn shortcut_is_given_up(&self) -> bool {
        lock(&self.shortcut_trust).is_given_up()
    }

    fn shortcut_is_on(&self) -> bool {
        self.shortcut_on.load(Ordering::Relaxed)
    }

    /// A connection on it failed. After a few failures it is disabled for a while, although the datastore may be the
    /// cause.
    pub fn distrust_shortcut(&self, now: Moment) {
        self.counts.shortcut_tripped();
        let mut trust = lock(&self.shortcut_trust);
        if trust.fault(now) {
            let delay = trust.delay(now).unwrap_or_default();
            drop(trust);
            tracing::error!(
                "shortcut: off, datastore connections on it failed; it is tested again in {} seconds",
                delay.as_secs()
            );
            self.switch_shortcut(false);
        }
    }

    /// Switches the shortcut for current and future connections. Each worker updates its connections at once.
    pub fn switch_shortcut(&self, on: bool) {
        self.shortcut_used.fetch_or(on, Ordering::Relaxed);
        if self.shortcut_on.swap(on, Ordering::Relaxed) != on {
            self.wake_workers();
        }
    }

    /// Returns why the kernel rejects the program, once.
    pub(super) fn shortcut_refused(&self) -> Result<(), LoadError> {
        std::mem::replace(&mut *lock(&self.loaded.shortcut), Ok(()))
    }

    /// Returns the number of connections that use the shortcut now.
    pub fn shortcuts_now(&self) -> u64 {
        self.loaded.pairs.iter().filter(|pair| pair.daemon.term.get() != 0).count() as u64
    }
}
