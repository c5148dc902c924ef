//! Measures how far a datastore is behind its source. The time for asking them is no lag: the source may be on another continent.

use std::time::Duration;

use dynomite_base::Moment;

use crate::bootstrap::Replication;
use crate::member_jobs::ROUND_PAUSE;

/// Waits until the datastore has executed the stream up to `end`. Returns for how long it was seen to be behind.
pub(super) fn await_position(
    now: impl Fn() -> Moment,
    sleep: impl Fn(Duration),
    end: u64,
    timeout: Duration,
    mut ask: impl FnMut() -> Result<Replication, String>,
) -> Result<Duration, String> {
    let (started, mut lag) = (now(), Duration::ZERO);
    loop {
        let reached = ask()?;
        if !reached.follows || lag > timeout {
            return Err("the datastore does not keep up with its source".to_owned());
        }
        if reached.position >= end {
            return Ok(lag);
        }
        sleep(ROUND_PAUSE);
        lag = now().since(started);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_behind_the_source_is_lag() {
        let ask = || Ok(Replication { follows: true, position: 7, ..Replication::default() });
        assert_eq!(await_position(Moment::default, drop, 7, Duration::ZERO, ask), Ok(Duration::ZERO));
        let clock = std::cell::Cell::new(Moment(0));
        let sleep = |time| clock.set(clock.get() + time);
        assert!(await_position(|| clock.get(), sleep, 8, Duration::ZERO, ask).is_err());
    }
}
