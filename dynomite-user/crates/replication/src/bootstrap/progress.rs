//! How far a copy is, from what both datastores say. Pure, but for the log.

use std::time::Duration;

use dynomite_base::{Moment, Stat};

use crate::bootstrap::Replication;
use crate::environment::Environment;

const LOG_PERIOD: Duration = Duration::from_secs(10);

pub struct FillProgress {
    started: Moment,
    logged: Option<Moment>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CopiedAmount {
    percent: u64,
    bytes: u64,
    keys: u64,
    all_keys: u64,
    keys_per_second: u64,
    seconds_left: u64,
}

impl FillProgress {
    pub fn begin(started: Moment) -> FillProgress {
        FillProgress { started, logged: None }
    }

    /// `own` and `source`: the replies to INFO.
    pub fn show(&mut self, own: &str, source: &str, environment: &dyn Environment) {
        let copied = CopiedAmount::new(own, source, environment.elapsed(self.started));
        let CopiedAmount { percent, bytes, keys, all_keys, keys_per_second, seconds_left } = copied;
        for (stat, value) in [
            (Stat::fill_percent, percent),
            (Stat::fill_bytes_received, bytes),
            (Stat::fill_keys, keys),
            (Stat::fill_keys_per_second, keys_per_second),
            (Stat::fill_seconds_left, seconds_left),
        ] {
            environment.stats().set(stat, value);
        }
        if self.logged.is_none_or(|at| environment.elapsed(at) > LOG_PERIOD) {
            self.logged = Some(environment.now());
            tracing::info!(
                "filling: {percent} %, {bytes} bytes received, {keys} of {all_keys} keys loaded, {keys_per_second} keys/s, {seconds_left} s left"
            );
        }
    }
}

impl CopiedAmount {
    /// Redis first receives the whole copy, then loads it. Each of them counts half. The length of the copy is only known when it is
    /// complete: mostly about half of the memory that the data take.
    fn new(own: &str, source: &str, elapsed: Duration) -> CopiedAmount {
        let number = |info: &str, field: &str| -> u64 {
            let value = info.lines().find_map(|line| line.strip_prefix(field));
            value.and_then(|value| value.split([',', '\r']).next()?.parse().ok()).unwrap_or(0)
        };
        let Replication { read_bytes, total_bytes, .. } = Replication::parse(own);
        let all_keys = number(source, "db0:keys=");
        let expected = if total_bytes > 0 { total_bytes } else { number(source, "used_memory_dataset:") / 2 };
        let is_loading = number(own, "loading:") == 1;
        // Before that it still has what it had.
        let keys = if is_loading { number(own, "db0:keys=") } else { 0 };
        let half = |part: u64, all: u64| (part.min(all) * 49).checked_div(all).unwrap_or(0);
        let percent = if is_loading { 50 + half(keys, all_keys) } else { half(read_bytes, expected) };
        let per_second = |amount: u64| (amount as f64 / elapsed.as_secs_f64().max(0.001)) as u64;
        CopiedAmount {
            percent,
            bytes: read_bytes,
            keys,
            all_keys,
            keys_per_second: per_second(keys),
            seconds_left: (elapsed.as_secs() * (100 - percent)).checked_div(percent).unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receiving_and_loading_each_count_as_half_of_the_progress() {
        let check = |own: &str, expected: [u64; 5]| {
            let source = "used_memory_dataset:4000\r\ndb0:keys=100,expires=0,avg_ttl=0\r\n";
            let CopiedAmount { percent, bytes, keys, keys_per_second, seconds_left, .. } =
                CopiedAmount::new(own, source, Duration::from_secs(10));
            assert_eq!([percent, bytes, keys, keys_per_second, seconds_left], expected, "{own}");
        };
        // Old data are no progress.
        check("loading:0\r\ndb0:keys=90,expires=0\r\n", [0, 0, 0, 0, 0]);
        check("loading:0\r\nmaster_sync_read_bytes:1000\r\n", [24, 1000, 0, 0, 31]);
        check("master_sync_total_bytes:1000\r\nmaster_sync_read_bytes:1000\r\n", [49, 1000, 0, 0, 10]);
        check("loading:1\r\ndb0:keys=50,expires=0\r\n", [74, 0, 50, 5, 3]);
        check("loading:1\r\ndb0:keys=200,expires=0\r\n", [99, 0, 200, 20, 0]);
    }
}
