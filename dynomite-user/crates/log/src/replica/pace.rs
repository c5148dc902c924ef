//! Under a steady load a replica collects the entries of others for a moment, because a batch costs more than a few effects.

use std::time::Duration;

use dynomite_base::Moment;

use super::Replica;

/// Entries for which nothing waits then get a batch so often.
const PERIOD: Duration = Duration::from_millis(2);
/// The load is steady after so many batches without a pause.
const BATCHES: u32 = 32;
const PAUSE: Duration = Duration::from_millis(8);

impl Replica {
    pub(super) fn note_batch(&mut self, now: Moment) {
        let is_steady = now.since(std::mem::replace(&mut self.last_batch_at, now)) < PAUSE;
        self.steady_batches = if is_steady { BATCHES.min(self.steady_batches + 1) } else { 0 };
    }

    /// Returns until when the next batch waits, unless a call needs it.
    pub fn collects_until(&self, now: Moment) -> Option<Moment> {
        let is_routine = self.is_whole && self.doubts.len() == 0 && !self.streams.is_hurried();
        let until = Some(self.last_batch_at + PERIOD).filter(|until| now < *until && self.steady_batches == BATCHES);
        until.filter(|_| is_routine && !self.is_busy() && self.store.next(&self.reached(&self.applied)).is_some())
    }
}
