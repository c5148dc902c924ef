//! Estimates the size of a client's unanswered requests. A node reads only what it can start soon, and TCP holds the rest.

/// The estimate takes all unanswered requests for equally large, so it needs no state for a single one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Intake {
    bytes: usize,
    /// The number of unanswered requests when they had that size.
    requests: usize,
}

impl Intake {
    /// Returns the size of the requests if so many of them are still unanswered.
    #[inline]
    pub fn bytes(self, unanswered: usize) -> usize {
        if unanswered == 0 {
            return 0;
        }
        self.bytes.saturating_mul(unanswered) / self.requests.max(unanswered)
    }

    /// Requests of this size have raised the number of unanswered ones from `before` to `after`.
    #[inline]
    pub fn add(&mut self, bytes: usize, before: usize, after: usize) {
        *self = Intake { bytes: self.bytes(before) + bytes, requests: after };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_follows_the_unanswered_requests() {
        let mut intake = Intake::default();
        intake.add(400, 0, 4);
        assert_eq!([4, 1, 0].map(|unanswered| intake.bytes(unanswered)), [400, 100, 0]);
        intake.add(1000, 2, 3);
        assert_eq!(intake.bytes(3), 1200);
        intake.add(7, 0, 1);
        assert_eq!(intake.bytes(1), 7);
    }
}
