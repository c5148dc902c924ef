//! The keys that one replica has missed. They are in a tree, because clients would wait while a hash table grows: some milliseconds for
//! 100 000 keys. Its order is that of the hashes, so a search reads few keys, and busy keys with similar names are not paused together.

use std::collections::BTreeMap;

use super::{MissedAt, hash};

#[derive(Default)]
pub(super) struct MissedKeys(BTreeMap<(u32, Box<[u8]>), MissedAt>);

fn with_hash(key: impl Into<Box<[u8]>>) -> (u32, Box<[u8]>) {
    let key = key.into();
    (u32::from_be_bytes(hash(&key)), key)
}

impl MissedKeys {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn get(&self, key: &[u8]) -> Option<&MissedAt> {
        self.0.get(&with_hash(key))
    }

    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut MissedAt> {
        self.0.get_mut(&with_hash(key))
    }

    pub fn insert(&mut self, key: Box<[u8]>, at: MissedAt) {
        self.0.insert(with_hash(key), at);
    }

    /// Returns true if the key was there.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        self.0.remove(&with_hash(key)).is_some()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], MissedAt)> {
        self.0.iter().map(|((_, key), at)| (&**key, *at))
    }
}
