//! The place of the writer's state. Its thread leaves the state unlocked while it waits, so a worker with a single small call
//! takes the first step of that call itself. That saves an idle node one of its wake-ups for each request.
//!
//! A worker never touches the files, because the disk may hang.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use dynomite_log::call::Submission;

use super::{Stage, Thread, watchdog};

/// A worker does not hold up its other clients for a larger call.
const CALL_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub struct Station {
    /// `None`: no writer runs.
    pub(super) thread: Mutex<Option<Thread>>,
    /// The commands that wait for the thread. No call may overtake them.
    queued: AtomicUsize,
}

impl Station {
    pub fn on_queued(&self) {
        self.queued.fetch_add(1, Ordering::Relaxed);
    }

    pub fn on_taken(&self) {
        self.queued.fetch_sub(1, Ordering::Relaxed);
    }

    pub fn has_queued(&self) -> bool {
        self.queued.load(Ordering::Relaxed) > 0
    }

    /// Takes the first step of a single call if the writer is idle. Returns true if the thread must then be woken all the same.
    pub fn submit_now(&self, submissions: &mut Vec<Submission>) -> bool {
        let is_small =
            matches!(&submissions[..], [Submission::Call(_, call, _)] if call.frames.len() <= CALL_BYTES_MAX);
        if !is_small || self.has_queued() {
            return false;
        }
        let Ok(mut guard) = self.thread.try_lock() else { return false };
        let idle = guard.as_mut().filter(|thread| thread.poll.is_none() && thread.stage == Stage::Serving);
        idle.is_some_and(|thread| watchdog::or_abort(|| thread.step_for_worker(submissions)))
    }
}

impl Thread {
    fn step_for_worker(&mut self, submissions: &mut Vec<Submission>) -> bool {
        self.look_at_clock();
        submissions.drain(..).for_each(|one| self.writer.submit(one));
        let output = self.writer.advance();
        if output.uses_files() || self.writer.is_readable() != self.is_readable {
            self.writer.put_back(output);
            return true;
        }
        self.transmit(output) || self.writer.wakes_at() < self.wakes_at
    }
}
