//! The present activity of a client. Its worker writes it, and CLIENT LIST reads it in any worker.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use dynomite_base::{Moment, lock};
use dynomite_protocol::resp::session::{Sizes, Totals};
use dynomite_protocol::{Command, Protocol, Verb, commands};

#[derive(Debug, Default)]
pub struct Activity {
    /// When it sent its last request.
    last_request_at: AtomicU64,
    /// One more than the verb of that request; 0: it has sent none.
    verb: AtomicUsize,
    unread: AtomicUsize,
    unsent: AtomicUsize,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    requests: AtomicU64,
    is_blocked: AtomicBool,
    /// A client that waits in the log counts as blocked once the writer has set this.
    has_turn: Mutex<Option<Arc<OnceLock<()>>>>,
    is_monitor: AtomicBool,
}

impl Activity {
    pub fn connected(now: Moment) -> Activity {
        Activity { last_request_at: AtomicU64::new(now.0), ..Activity::default() }
    }

    #[inline]
    pub fn on_request(&self, verb: Verb, now: Moment) {
        self.last_request_at.store(now.0, Ordering::Relaxed);
        self.verb.store(usize::from(verb.0) + 1, Ordering::Relaxed);
    }

    pub fn block(&self, has_turn: Option<Arc<OnceLock<()>>>) {
        let mut slot = lock(&self.has_turn);
        *slot = has_turn;
        self.is_blocked.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub fn unblock(&self) {
        self.is_blocked.store(false, Ordering::Relaxed);
    }

    pub fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed) && lock(&self.has_turn).as_ref().is_none_or(|one| one.get().is_some())
    }

    pub fn set_monitor(&self, is_monitor: bool) {
        self.is_monitor.store(is_monitor, Ordering::Relaxed);
    }

    pub(crate) fn is_monitor(&self) -> bool {
        self.is_monitor.load(Ordering::Relaxed)
    }

    pub fn set_sizes(&self, unread: usize, unsent: usize) {
        self.unread.store(unread, Ordering::Relaxed);
        self.unsent.store(unsent, Ordering::Relaxed);
    }

    #[inline]
    pub fn add(&self, more: Totals) {
        for (total, more) in
            [(&self.bytes_in, more.bytes_in), (&self.bytes_out, more.bytes_out), (&self.requests, more.requests)]
        {
            // There is one writer, so this needs no locked instruction.
            total.store(total.load(Ordering::Relaxed) + more, Ordering::Relaxed);
        }
    }

    pub fn totals(&self) -> Totals {
        let [bytes_in, bytes_out, requests] =
            [&self.bytes_in, &self.bytes_out, &self.requests].map(|total| total.load(Ordering::Relaxed));
        Totals { bytes_in, bytes_out, requests }
    }

    pub(crate) fn last_request_at(&self) -> Moment {
        Moment(self.last_request_at.load(Ordering::Relaxed))
    }

    /// Its last command, of Redis'.
    pub fn command(&self) -> Option<&'static Command> {
        commands(Protocol::Resp).nth(self.verb.load(Ordering::Relaxed).checked_sub(1)?)
    }

    /// `queued`: see `Sizes`.
    pub fn sizes(&self, queued: usize) -> Sizes {
        Sizes { unread: self.unread.load(Ordering::Relaxed), unsent: self.unsent.load(Ordering::Relaxed), queued }
    }
}
