//! Under a steady load a replica collects the entries of others for a moment, because a batch costs more than a few effects.

use std::time::Duration;

use dynomite_base::Moment;

use super::Replica;

/// Entries for which nothing waits then get a batch so often.
const PERIOD: Duration = Duration::from_millis(2);
/// The load is steady after so many batches without a pause.
const BATCHES: u32 = 32;
const PAUSE: Duration = Duration::from_millis(8);

#[derive(Clone, Default)]
pub struct Pace {
    last_batch_at: Moment,
    steady_batches: u32,
}

impl Pace {
    pub fn on_batch(&mut self, now: Moment) {
        let is_steady = now.since(std::mem::replace(&mut self.last_batch_at, now)) < PAUSE;
        self.steady_batches = if is_steady { BATCHES.min(self.steady_batches + 1) } else { 0 };
    }

    pub fn idle_for(&self, now: Moment) -> Duration {
        now.since(self.last_batch_at)
    }
}

impl Replica {
    pub fn has_steady_load(&self, now: Moment) -> bool {
        self.pace.steady_batches == BATCHES && self.pace.idle_for(now) < PAUSE
    }

    /// Returns until when the next batch waits, unless a call needs it.
    pub fn collects_until(&self, now: Moment) -> Option<Moment> {
        let is_routine = self.phase.is_whole() && self.dirty.is_empty() && !self.streams.is_hurried();
        let Pace { last_batch_at, steady_batches } = self.pace;
        let until = Some(last_batch_at + PERIOD).filter(|until| now < *until && steady_batches == BATCHES);
        until.filter(|_| is_routine && !self.is_busy() && self.store.next(&self.reached(&self.applied)).is_some())
    }
}
