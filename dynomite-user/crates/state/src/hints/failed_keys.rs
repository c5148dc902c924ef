//! Keys that could not be copied even alone, usually because they are too large for a pause of writes.
//! Owns: when each is tried again. An attempt may block two datastores for seconds.

use std::collections::BTreeMap;
use std::sync::Mutex;

use dynomite_base::{Moment, lock};
use dynomite_protocol::Key;

/// Keys that are remembered. With more, the one that is due first is forgotten.
const KEYS_MAX: usize = 1000;
/// The wait after an attempt begins with its duration, and doubles so often.
const DOUBLINGS_MAX: u32 = 6;

#[derive(Default)]
pub struct FailedKeys(Mutex<BTreeMap<Key, FailedCopy>>);

struct FailedCopy {
    failures: u32,
    retry_at: Moment,
}

impl FailedKeys {
    /// An attempt that began at `started` has failed. Returns how many have.
    pub fn add(&self, key: &Key, started: Moment, now: Moment) -> u32 {
        let mut keys = lock(&self.0);
        let before = keys.remove(key).map_or(0, |before| before.failures);
        if keys.len() >= KEYS_MAX
            && let Some(first) = keys.iter().min_by_key(|(_, failed)| failed.retry_at).map(|(key, _)| key.clone())
        {
            keys.remove(&first);
        }
        let (failures, wait) = (before.saturating_add(1), now.since(started) * (1 << before.min(DOUBLINGS_MAX)));
        keys.insert(key.clone(), FailedCopy { failures, retry_at: now + wait });
        failures
    }

    /// `None`: the key has not failed.
    pub fn retry_at(&self, key: &[u8]) -> Option<Moment> {
        lock(&self.0).get(key).map(|failed| failed.retry_at)
    }

    pub fn remove(&self, key: &[u8]) {
        lock(&self.0).remove(key);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn attempts_take_a_smaller_and_smaller_share_of_the_time() {
        let (failed, key, second) = (FailedKeys::default(), Key::from([1]), Duration::from_secs(1));
        let waits = [(); 8].map(|()| {
            failed.add(&key, Moment(0), Moment(0) + second);
            failed.retry_at(&key).map(|at| at.since(Moment(0) + second).as_secs())
        });
        assert_eq!(waits, [1, 2, 4, 8, 16, 32, 64, 64].map(Some));
        (0..2 * KEYS_MAX).for_each(|key| _ = failed.add(&key.to_be_bytes().into(), Moment(0), Moment(0)));
        assert_eq!(lock(&failed.0).len(), KEYS_MAX);
        assert!(failed.retry_at(&key).is_some());
    }
}
