//! The part of the fast path that belongs to one worker.
//! Owns: the worker's number and its pending events.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{AdoptError, FastPath, Flow, PendingSlots, RetiredSlot, lock};

/// A worker's access to the fast path.
pub struct FastPathHandle {
    path: Arc<FastPath>,
    worker: u32,
    mailbox: Arc<PendingSlots>,
    /// This worker's part of `FastPath::waiting`.
    waiting: i64,
}

impl FastPath {
    /// Returns a worker's access to the fast path. `wake` is called, from another thread, when the first event is
    /// waiting.
    pub fn join(self: &Arc<FastPath>, wake: Box<dyn Fn() + Send + Sync>) -> FastPathHandle {
        let mailbox = Arc::new(PendingSlots::new(wake));
        let mut mailboxes = lock(&self.mailboxes);
        mailboxes.push(Arc::clone(&mailbox));
        FastPathHandle { path: Arc::clone(self), worker: mailboxes.len() as u32 - 1, mailbox, waiting: 0 }
    }
}

impl FastPathHandle {
    pub fn path(&self) -> &FastPath {
        &self.path
    }

    pub fn share(&self) -> Arc<FastPath> {
        Arc::clone(&self.path)
    }

    /// Takes how many clients of this worker wait at the same time, on average. Returns the sum over all workers: they share
    /// the datastore.
    pub fn share_average(&mut self, average: f64) -> f64 {
        let before = std::mem::replace(&mut self.waiting, (average * 1e3) as i64);
        let change = self.waiting - before;
        (self.path.waiting.fetch_add(change, Ordering::Relaxed) + change) as f64 / 1e3
    }

    /// Starts a flow: connects to the datastore for one client. The connection starts with `greetings`, each of which
    /// has one reply.
    pub fn dial(&self, greetings: &[&[u8]]) -> Result<Flow, AdoptError> {
        if !self.path.is_open() {
            return Err(AdoptError::Off);
        }
        let (slot, life) = lock(&self.path.slots).take(self.path.flows_max()).ok_or(AdoptError::Full)?;
        self.path.loaded.slots[slot as usize].daemon.life.set(life);
        self.path.owners[slot as usize].store(self.worker, Ordering::Relaxed);
        Flow::dial(&self.path, slot, greetings).inspect_err(|_| self.path.retire(RetiredSlot::Flow(slot)))
    }

    /// Returns the slots of this worker's flows that have events.
    pub fn take_events(&self, slots: &mut Vec<u32>) {
        self.mailbox.take(slots);
    }
}

impl fmt::Debug for FastPathHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FastPathHandle").field("worker", &self.worker).finish_non_exhaustive()
    }
}
