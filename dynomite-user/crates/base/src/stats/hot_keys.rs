//! The keys that clients ask for most. One request in 32 is looked at, and a window of ten seconds is kept beside the
//! current one.
//! Owns: the counts of up to 128 keys a window (the space-saving algorithm), so memory is bounded whatever clients send.
//! Knows nothing of: clocks; one worker writes, the stats port reads.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

/// One of so many requests is counted.
pub const SAMPLED: u64 = 32;
/// Longer keys are cut.
pub const KEY_BYTES_MAX: usize = 128;
const KEYS_MAX: usize = 128;
/// Keys of one request that are counted.
const KEYS_PER_REQUEST: usize = 8;
const WINDOW_MICROS: u64 = 10_000_000;

#[derive(Debug, Default)]
pub struct HotKeys {
    now: SampleWindow,
    before: SampleWindow,
}

#[derive(Debug, Default)]
struct SampleWindow {
    began_at: u64,
    requests: u64,
    keys: Vec<Counted>,
}

/// A key and how often it was seen.
#[derive(Clone, Debug, Default)]
struct Counted {
    hash: u64,
    key: Vec<u8>,
    count: u64,
    writes: u64,
    /// How much of `count` may belong to keys that had this place before.
    inherited: u64,
}

/// A key with its rates, as far as they are certain.
#[derive(Clone, Debug, PartialEq)]
pub struct HotKey {
    pub key: Vec<u8>,
    pub requests_per_second: f64,
    pub writes_per_second: f64,
    /// Of all requests with keys.
    pub share: f64,
}

impl HotKeys {
    /// Counts the keys of one sampled request, each one once.
    pub fn count<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>, is_write: bool, epoch_micros: u64) {
        let age = epoch_micros.saturating_sub(self.now.began_at);
        if age >= WINDOW_MICROS {
            std::mem::swap(&mut self.now, &mut self.before);
            self.now = SampleWindow { began_at: epoch_micros, ..SampleWindow::default() };
            if age >= 2 * WINDOW_MICROS {
                self.before = SampleWindow::default();
            }
        }
        self.now.requests += 1;
        let mut seen: [&[u8]; KEYS_PER_REQUEST] = Default::default();
        for (at, key) in keys.take(KEYS_PER_REQUEST).enumerate() {
            seen[at] = &key[..key.len().min(KEY_BYTES_MAX)];
            if !seen[..at].contains(&seen[at]) {
                self.now.count(seen[at], is_write);
            }
        }
    }
}

impl SampleWindow {
    fn count(&mut self, key: &[u8], is_write: bool) {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        let found = self.keys.iter().position(|counted| counted.hash == hash && counted.key == key);
        let at = found.unwrap_or_else(|| self.place_for(key, hash));
        let counted = &mut self.keys[at];
        counted.count += 1;
        counted.writes += u64::from(is_write);
    }

    /// A new key takes the place of the rarest one if there is no other, and its count.
    fn place_for(&mut self, key: &[u8], hash: u64) -> usize {
        if self.keys.len() < KEYS_MAX {
            self.keys.push(Counted { hash, key: key.to_vec(), ..Counted::default() });
            return self.keys.len() - 1;
        }
        let rarest = (0..self.keys.len()).min_by_key(|at| self.keys[*at].count).unwrap_or_default();
        let counted = &mut self.keys[rarest];
        counted.key.clear();
        counted.key.extend_from_slice(key);
        (counted.hash, counted.writes, counted.inherited) = (hash, 0, counted.count);
        rarest
    }
}

/// Returns the most frequent keys of all workers, the most frequent first.
pub fn top(workers: &[&HotKeys], most: usize, epoch_micros: u64) -> Vec<HotKey> {
    let mut sums = std::collections::HashMap::<&[u8], (f64, f64)>::new();
    let mut all = 0.0;
    for worker in workers {
        let windows = [&worker.now, &worker.before].into_iter();
        // A worker without requests does not end its windows.
        let windows: Vec<&SampleWindow> = windows
            .filter(|window| window.requests > 0 && epoch_micros.saturating_sub(window.began_at) < 3 * WINDOW_MICROS)
            .collect();
        let Some(began_at) = windows.iter().map(|window| window.began_at).min() else { continue };
        // Right after the start a few requests would look like many a second.
        let seconds = (epoch_micros.saturating_sub(began_at) as f64 / 1e6).max(1.0);
        let rate = |count: u64| (count * SAMPLED) as f64 / seconds;
        for window in windows {
            all += rate(window.requests);
            for counted in &window.keys {
                let sum = sums.entry(&counted.key).or_default();
                sum.0 += rate(counted.count - counted.inherited);
                sum.1 += rate(counted.writes);
            }
        }
    }
    let mut keys: Vec<HotKey> = sums
        .into_iter()
        .map(|(key, (requests, writes))| HotKey {
            key: key.to_vec(),
            requests_per_second: requests,
            writes_per_second: writes,
            share: requests / all,
        })
        .collect();
    keys.sort_by(|a, b| b.requests_per_second.total_cmp(&a.requests_per_second).then_with(|| a.key.cmp(&b.key)));
    keys.truncate(most);
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn a_hot_key_is_found_among_any_number_of_others() {
        let mut keys = HotKeys::default();
        for number in 0..20_000_u32 {
            let other = format!("other:{number}");
            let key = if number % 10 == 0 { "hot" } else { other.as_str() };
            keys.count([key.as_bytes()].into_iter(), number % 20 == 0, 100 * SECOND);
        }
        assert!(keys.now.keys.len() <= KEYS_MAX);
        let top = top(&[&keys, &keys], 3, 110 * SECOND);
        assert_eq!(top[0].key, b"hot");
        let rate = f64::from(2 * 2000 * SAMPLED as u32) / 10.0;
        assert!((top[0].requests_per_second - rate).abs() < rate * 0.1, "{top:?}");
        assert!((top[0].share - 0.1).abs() < 0.01 && (top[0].writes_per_second / rate - 0.5).abs() < 0.1, "{top:?}");
        assert!(top[1].share < 0.01, "{top:?}");
    }

    #[test]
    fn windows_end() {
        let mut keys = HotKeys::default();
        let mut at = |key: &'static [u8], second: u64| {
            keys.count([key].into_iter(), false, second * SECOND);
            let top = top(&[&keys], 9, second * SECOND);
            top.into_iter().map(|hot| String::from_utf8(hot.key).expect("text")).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(at(b"a", 100), "a");
        assert_eq!(at(b"b", 109), "a b");
        assert_eq!(at(b"c", 111), "a b c");
        assert_eq!(at(b"d", 122), "c d");
        assert_eq!(at(b"e", 150), "e");
        assert!(top(&[&keys], 9, 200 * SECOND).is_empty(), "nobody asks any more");
    }

    #[test]
    fn long_keys_and_many_keys_are_cut() {
        let mut keys = HotKeys::default();
        let long: Vec<u8> = (0..=u8::MAX).cycle().take(1 << 20).collect();
        keys.count((0..100).map(|at| &long[at..]), false, SECOND);
        assert_eq!((keys.now.keys.len(), keys.now.keys[0].key.len()), (KEYS_PER_REQUEST, KEY_BYTES_MAX));
    }

    #[test]
    fn a_key_that_a_request_repeats_counts_once() {
        let mut keys = HotKeys::default();
        keys.count([b"a", b"b", b"a"].into_iter().map(|key| &key[..]), true, SECOND);
        let shares = top(&[&keys], 9, SECOND).into_iter().map(|key| (key.share, key.writes_per_second));
        assert_eq!(shares.collect::<Vec<_>>(), [(1.0, SAMPLED as f64); 2]);
    }
}
