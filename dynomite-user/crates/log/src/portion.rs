//! The size of the next part of a long transfer. Requests and their replies wait behind a part on a slow link, so each part takes
//! about the same time there as on a fast one.

use std::time::Duration;

use dynomite_base::Moment;

/// The first part is so small that its time is about one round trip.
const BYTES_MIN: usize = 16 << 10;
const BYTES_MAX: usize = 2 << 20;
/// The time from one part to the next. On a long link it is three round trips, so that the parts still fill most of the link.
const PERIOD: Duration = Duration::from_millis(400);

#[derive(Clone, Debug)]
pub struct Portion {
    bytes: usize,
    /// The shortest time that a part has taken.
    shortest: Duration,
    began_at: Option<Moment>,
}

impl Default for Portion {
    fn default() -> Portion {
        Portion { bytes: BYTES_MIN, shortest: Duration::MAX, began_at: None }
    }
}

impl Portion {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn begin(&mut self, now: Moment) {
        self.began_at = Some(now);
    }

    /// The part has arrived.
    pub fn end(&mut self, now: Moment) {
        let Some(time) = self.began_at.take().map(|at| now.since(at)) else { return };
        self.shortest = self.shortest.min(time);
        let factor = PERIOD.max(3 * self.shortest).div_duration_f64(time).min(4.0);
        self.bytes = ((self.bytes as f64 * factor) as usize).clamp(BYTES_MIN, BYTES_MAX);
    }

    /// No question follows the last part, so its time stays unknown.
    pub fn end_transfer(&mut self) {
        self.began_at = None;
    }

    /// Returns the size of the next part for its sender, which learns from each question that the previous part has arrived.
    pub fn next(&mut self, now: Moment) -> usize {
        self.end(now);
        self.begin(now);
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_takes_a_short_time_and_fills_most_of_its_link() {
        for (bytes_per_milli, round_trip, expected) in
            [(400, 1, 390..410), (1250, 60, 390..410), (1250, 600, 1800..1900), (100_000, 1, 20..25)]
        {
            let (mut portion, mut now, mut millis) = (Portion::default(), Moment::default(), 0);
            for _ in 0..30 {
                millis = round_trip + portion.next(now) as u64 / bytes_per_milli;
                now = now + Duration::from_millis(millis);
            }
            assert!(expected.contains(&millis), "{millis} ms at {bytes_per_milli} bytes a millisecond");
        }
    }
}
