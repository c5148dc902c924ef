//! A writer or a datastore is silent while it copies a large value. So such a value extends the limits of silence,
//! at each node that has heard of it. The extension then fades, because the same value is soon read, copied or written again.

use std::time::Duration;

use dynomite_base::Moment;

/// The slowest rate at which a healthy node handles a value.
const BYTES_A_MILLI: usize = 16 << 10;
/// The usual limits suffice for so many bytes.
const USUAL_BYTES: usize = 4 << 20;
/// The extension for the largest request. No message can ask for more.
const EXTENSION_MAX: Duration = Duration::from_secs(40);
/// An extension falls to zero within so many times its length.
const FADING: u32 = 16;
/// An extension grows in such steps, because each step costs a message on every link.
const STEP: Duration = Duration::from_millis(100);
/// A call gets the extension so many times, because its value passes a link, a datastore, a file and another link.
pub const STEPS_OF_A_CALL: u32 = 4;

/// Returns the time that a busy host may need for so many bytes.
pub fn time_for(bytes: usize) -> Duration {
    Duration::from_millis((bytes / BYTES_A_MILLI) as u64)
}

/// Returns the extension that a value of this size needs. `None`: it needs none.
#[inline]
pub fn extension_for(bytes: usize) -> Option<Duration> {
    bytes.checked_sub(USUAL_BYTES).map(time_for)
}

#[derive(Clone, Copy, Default)]
pub struct Patience {
    ends_at: Moment,
}

impl Patience {
    /// Returns the time that is added to each limit.
    #[inline]
    pub fn extension(self, now: Moment) -> Duration {
        if self.ends_at <= now { Duration::ZERO } else { self.ends_at.since(now) / FADING }
    }

    /// Returns the patience with this extension. `None`: the present one is nearly as long.
    pub fn raised_to(self, extension: Duration, now: Moment) -> Option<Patience> {
        let extension = extension.min(EXTENSION_MAX);
        (extension >= self.extension(now) + STEP).then(|| Patience { ends_at: now + extension * FADING })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_follows_the_largest_value_and_fades() {
        let at = |seconds| Moment(0) + Duration::from_secs(seconds);
        assert_eq!(extension_for(1 << 20), None);
        let patience = Patience::default().raised_to(extension_for(68 << 20).unwrap(), at(0)).unwrap();
        assert_eq!([0, 32, 66].map(|seconds| patience.extension(at(seconds)).as_millis()), [4096, 2096, 0]);
        assert!(patience.raised_to(Duration::from_secs(4), at(0)).is_none());
        assert_eq!(patience.raised_to(Duration::MAX, at(0)).unwrap().extension(at(0)), EXTENSION_MAX);
    }
}
