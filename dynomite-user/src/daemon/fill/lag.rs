//! Measures how far a datastore is behind its source. The time for asking them is no lag: the source may be on another continent.

use std::time::{Duration, Instant};

use dynomite_replication::bootstrap::Replication;

use super::cut::ROUND_PAUSE;

/// Waits until the datastore has executed the stream up to `end`. Returns for how long it was seen to be behind.
pub(super) fn await_position(
    end: u64,
    timeout: Duration,
    mut ask: impl FnMut() -> Result<Replication, String>,
) -> Result<Duration, String> {
    let (started, mut lag) = (Instant::now(), Duration::ZERO);
    loop {
        let reached = ask()?;
        if !reached.follows || lag > timeout {
            return Err("the datastore does not keep up with its source".to_owned());
        }
        if reached.position >= end {
            return Ok(lag);
        }
        std::thread::sleep(ROUND_PAUSE);
        lag = started.elapsed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_behind_the_source_is_lag() {
        let ask = || Ok(Replication { follows: true, position: 7, ..Replication::default() });
        assert_eq!(await_position(7, Duration::ZERO, ask), Ok(Duration::ZERO));
        assert!(await_position(8, Duration::ZERO, ask).is_err());
    }
}
