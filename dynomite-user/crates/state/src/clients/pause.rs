//! CLIENT PAUSE: an operator lets this node's clients wait, for example while its datastore fails over.
//! Owns: until when, and for which requests. Knows nothing of: clients.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dynomite_base::Moment;

#[derive(Default)]
pub struct ClientPause {
    /// In the units of `Moment`; 0: there is no pause.
    until: AtomicU64,
    /// Reads wait, too.
    is_for_all: AtomicBool,
}

impl ClientPause {
    pub fn is_on(&self) -> bool {
        self.until.load(Ordering::Relaxed) != 0
    }

    /// A pause that is on does not become shorter, nor milder.
    pub fn begin(&self, until: Moment, is_for_all: bool) {
        let is_on = self.until.fetch_max(until.0, Ordering::Relaxed) != 0;
        self.is_for_all.store(is_for_all || is_on && self.is_for_all.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    pub fn end(&self) {
        self.until.store(0, Ordering::Relaxed);
    }

    /// Returns true if the pause ends by this call, because its time is over.
    pub fn expire(&self, now: Moment) -> bool {
        let until = self.until.load(Ordering::Relaxed);
        let is_over = until != 0 && until <= now.0;
        is_over && self.until.compare_exchange(until, 0, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// Returns until when a request waits.
    pub fn until(&self, is_write: bool) -> Option<Moment> {
        let until = self.until.load(Ordering::Relaxed);
        (until != 0 && (is_write || self.is_for_all.load(Ordering::Relaxed))).then_some(Moment(until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_lasts_until_its_time_or_its_end() {
        let pause = ClientPause::default();
        assert_eq!((pause.is_on(), pause.until(true), pause.expire(Moment(5))), (false, None, false));
        pause.begin(Moment(10), true);
        pause.begin(Moment(7), false);
        assert_eq!((pause.until(true), pause.until(false)), (Some(Moment(10)), Some(Moment(10))));
        assert_eq!((pause.expire(Moment(9)), pause.expire(Moment(10)), pause.expire(Moment(10))), (false, true, false));
        pause.begin(Moment(20), false);
        assert_eq!((pause.until(true), pause.until(false)), (Some(Moment(20)), None));
        pause.end();
        assert!(!pause.is_on());
    }
}
