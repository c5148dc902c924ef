//! The kernel's timers for `dynomite_log::Alarms`, which also ring while their node is paused.

use std::time::Duration;

use dynomite_log::Alarms;

#[derive(Default)]
pub struct AlarmTimers {
    alarms: Option<Alarms>,
    /// The latest second that the clock has shown since the alarms were set.
    peak: u64,
}

impl AlarmTimers {
    pub fn on_second(&mut self, second: u64) {
        self.peak = self.peak.max(second);
    }

    /// Sets new alarms if the clock has moved. Returns by how much it was ahead since the last ones were set.
    pub fn renew(&mut self, second: u64) -> Option<Duration> {
        let (peak, next) = (std::mem::replace(&mut self.peak, second), Alarms { set_at: second });
        let last = self.alarms.replace(next).filter(|_| peak > second)?;
        last.lead(last.seconds().iter().filter(|alarm| **alarm <= peak).count(), second)
    }
}
