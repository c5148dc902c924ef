//! The texts of clients' scripts, by their digests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::repair::{Sha, sha};

/// If clients load more than this, older scripts must be loaded again.
const TEXTS_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Default)]
pub struct Texts {
    by_sha: BTreeMap<Sha, Arc<[u8]>>,
    /// Most scripts come again and again, and this lookup is faster than their digest.
    texts: BTreeSet<Arc<[u8]>>,
    bytes: usize,
}

impl Texts {
    pub fn insert(&mut self, text: &[u8]) {
        if self.texts.contains(text) {
            return;
        }
        if self.bytes + text.len() > TEXTS_BYTES_MAX {
            *self = Texts::default();
        }
        self.bytes += text.len();
        let text: Arc<[u8]> = text.into();
        self.by_sha.insert(sha(&text), text.clone());
        self.texts.insert(text);
    }

    /// Returns the commands that load all scripts.
    pub fn loads(&self) -> Vec<Vec<u8>> {
        let load = |text: &Arc<[u8]>| {
            let mut frame = Vec::with_capacity(text.len() + 64);
            encode::array_head(3, &mut frame);
            [&b"SCRIPT"[..], b"LOAD", text].iter().for_each(|word| encode::bulk(word, &mut frame));
            frame
        };
        self.by_sha.values().map(load).collect()
    }

    pub fn get(&self, sha: &[u8]) -> Option<Arc<[u8]>> {
        let sha: Sha = sha.to_ascii_lowercase().try_into().ok()?;
        self.by_sha.get(&sha).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_that_become_too_many_are_forgotten() {
        let mut texts = Texts::default();
        let many: Vec<Vec<u8>> = (0..3u8).map(|n| vec![n; TEXTS_BYTES_MAX / 2]).collect();
        many.iter().for_each(|text| texts.insert(text));
        assert_eq!(many.iter().filter(|text| texts.get(&sha(text)).is_some()).count(), 1);
        assert_eq!(texts.bytes, TEXTS_BYTES_MAX / 2);
    }
}
