//! The kernel's timers for `dynomite_log::Alarms`.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::Duration;

use dynomite_log::Alarms;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime, timerfd_create,
    timerfd_settime,
};

#[derive(Default)]
pub struct AlarmTimers {
    timers: Vec<OwnedFd>,
    alarms: Alarms,
}

/// The timers follow the kernel's clock, whatever a preloaded library tells the rest of the process.
fn wall_second() -> u64 {
    u64::try_from(clock_gettime(ClockId::Realtime).tv_sec).unwrap_or(0)
}

impl AlarmTimers {
    /// A timer that rings causes an event with this token.
    pub fn new(registry: &Registry, token: Token) -> io::Result<AlarmTimers> {
        let create = |_| {
            let timer = timerfd_create(TimerfdClockId::Realtime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
            registry.register(&mut SourceFd(&timer.as_raw_fd()), token, Interest::READABLE)?;
            Ok(timer)
        };
        Ok(AlarmTimers { timers: (0..Alarms::COUNT).map(create).collect::<io::Result<_>>()?, ..AlarmTimers::default() })
    }

    /// Sets new alarms after an event, and once a second. Returns by how much the clock was ahead since the last ones were set.
    pub fn renew(&mut self, has_event: bool) -> Option<Duration> {
        self.renew_by(has_event, wall_second)
    }

    fn renew_by(&mut self, has_event: bool, second: impl Fn() -> u64) -> Option<Duration> {
        if !has_event && second() == self.alarms.set_at {
            return None;
        }
        let rung = self.timers.iter().take_while(|timer| rustix::io::read(timer, &mut [0_u8; 8]).is_ok()).count();
        // An earlier reading would make an alarm look early that has rung during a freeze since then.
        let set_at = second();
        let lead = std::mem::replace(&mut self.alarms, Alarms { set_at }).lead(rung, set_at);
        for (timer, alarm) in self.timers.iter().zip(self.alarms.seconds()) {
            let it_value = Timespec { tv_sec: alarm.cast_signed(), tv_nsec: 0 };
            let once = Itimerspec { it_interval: Timespec::default(), it_value };
            timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &once).expect("a timer takes any time after 1970");
        }
        lead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test cannot set the kernel's clock. Instead its own clock is so many seconds behind.
    fn lead_of_kernel(behind: u64, passed: u64) -> Option<u64> {
        let mut poll = mio::Poll::new().unwrap();
        let (mut timers, start) = (AlarmTimers::new(poll.registry(), Token(7)).unwrap(), wall_second() - behind);
        assert_eq!(timers.renew_by(false, || start), None);
        let (mut events, due) =
            (mio::Events::with_capacity(8), timers.alarms.seconds().map(|one| one <= start + behind));
        let mut missing = due.iter().filter(|is_due| **is_due).count();
        while missing > 0 {
            poll.poll(&mut events, Some(Duration::from_secs(30))).unwrap();
            assert!(!events.is_empty() && events.iter().all(|event| event.token() == Token(7)));
            missing -= events.iter().count();
        }
        timers.renew_by(true, || start + passed).map(|lead| lead.as_secs())
    }

    #[test]
    fn the_timers_remember_a_time_that_the_clock_no_longer_shows() {
        assert_eq!(lead_of_kernel(90, 2), Some(510));
        assert_eq!(lead_of_kernel(86_400, 600), Some(3496));
        assert_eq!(lead_of_kernel(90, 90), None);
    }
}
