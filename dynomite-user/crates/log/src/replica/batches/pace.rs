//! Under a steady load a replica collects the entries of others for a moment, because a batch costs more than a few effects.

use std::time::Duration;

use dynomite_base::Moment;

use crate::consensus::delay;
use crate::replica::Replica;

/// The load is steady after so many batches without a pause.
const BATCHES: u32 = 32;
const PAUSE: Duration = Duration::from_millis(8);

#[derive(Clone, Default)]
pub struct Pace {
    last_batch_at: Moment,
    steady_batches: u32,
    /// `Store::bytes_appended` at the last batch.
    bytes_before: usize,
    /// The last batch, or the last moment at which entries have waited for the next one.
    active_at: Moment,
}

impl Pace {
    pub fn on_batch(&mut self, bytes_appended: usize, now: Moment) {
        let is_steady = now.since(self.active_at) < PAUSE;
        self.last_batch_at = now;
        self.active_at = now;
        self.bytes_before = bytes_appended;
        self.steady_batches = if is_steady { BATCHES.min(self.steady_batches + 1) } else { 0 };
    }

    pub fn idle_for(&self, now: Moment) -> Duration {
        now.since(self.last_batch_at)
    }
}

impl Replica {
    pub fn has_steady_load(&self, now: Moment) -> bool {
        self.pace.steady_batches == BATCHES && now.since(self.pace.active_at) < PAUSE
    }

    /// Lets the next batch wait for further entries, if it may. Returns until when. No call may need that batch.
    pub fn collect_entries(&mut self, is_unwatched: bool, now: Moment) -> Option<Moment> {
        if self.session.is_busy() || !self.has_steady_load(now) {
            return None;
        }
        let bytes = self.state.log.bytes_appended().wrapping_sub(self.pace.bytes_before);
        let until = self.pace.last_batch_at + delay::limit(is_unwatched, bytes);
        let is_routine = self.state.phase.is_whole() && self.repair.queue.is_empty() && !self.streams.is_hurried();
        if until <= now || !is_routine || self.state.reached(&self.state.applied).includes(self.state.log.logged()) {
            return None;
        }
        self.pace.active_at = now;
        Some(until)
    }
}
