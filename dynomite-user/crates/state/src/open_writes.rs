//! The writes that the datastore has executed for a leader of the log, and that no majority has yet. They may be rolled back.
//!
//! Subscribers and XREAD BLOCK have connections of their own to the datastore, which tells them of a write at once. So a worker keeps
//! what arrives there until the writes up to that moment are committed, and closes those connections when one is rolled back.
//! A batch of writes is named by the moment at which it was sent.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use dynomite_base::Moment;

#[derive(Default)]
pub struct OpenWrites {
    /// The oldest open batch, or 0.
    oldest: AtomicU64,
    newest: AtomicU64,
    /// The newest batch that the datastore has answered.
    answered: AtomicU64,
    rollbacks: AtomicU64,
    is_awaited: AtomicBool,
}

/// The past of the datastore when a connection begins.
#[derive(Clone, Copy, Default)]
pub struct WritesSeen {
    answered: u64,
    rollbacks: u64,
}

impl OpenWrites {
    /// Call it before a batch is sent. `open` has the oldest and the newest batch. Returns true if a worker waits for this news.
    pub fn set(&self, open: Option<(Moment, Moment)>, answered: Moment, has_rollback: bool) -> bool {
        if has_rollback {
            self.rollbacks.fetch_add(1, SeqCst);
        }
        let (oldest, newest) = open.unwrap_or_default();
        self.oldest.store(oldest.0, SeqCst);
        self.newest.fetch_max(newest.0, SeqCst);
        self.answered.fetch_max(answered.0, SeqCst);
        self.is_awaited.swap(false, SeqCst) || has_rollback
    }

    pub fn seen(&self) -> WritesSeen {
        WritesSeen { answered: self.answered.load(SeqCst), rollbacks: self.rollbacks.load(SeqCst) }
    }

    /// Returns the newest batch that bytes may show which were just read. `None`: it was over before the connection began.
    pub fn shown_since(&self, seen: Option<WritesSeen>) -> Option<Moment> {
        Some(self.newest.load(SeqCst)).filter(|newest| *newest > seen.unwrap_or_default().answered).map(Moment)
    }

    /// Returns true if this batch or an earlier one is open. The workers are then told of the next change.
    pub fn awaits(&self, batch: Moment) -> bool {
        let is_open = || (1..=batch.0).contains(&self.oldest.load(SeqCst));
        is_open() && {
            self.is_awaited.store(true, SeqCst);
            is_open()
        }
    }

    /// Call it after `awaits`.
    pub fn has_rollback_since(&self, seen: WritesSeen) -> bool {
        self.rollbacks.load(SeqCst) != seen.rollbacks
    }
}
