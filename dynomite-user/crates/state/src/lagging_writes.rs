//! Writes that other replicas have confirmed, so that their clients have a reply, and that this node's datastore has not answered yet.
//! Owns: how many there are for each key. Knows nothing of: who may read.
//!
//! A client may send a read of such a key on another connection. If that read reaches the datastore on another socket than the write,
//! a busy datastore executes the two in any order.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use dynomite_common::token::Token;
use smallvec::SmallVec;

/// Keys that share a counter only cause a read at another replica.
const KEY_COUNTERS: usize = 1024;
/// The counter of writes whose keys are not known.
const ALL_KEYS: usize = KEY_COUNTERS;

pub struct LaggingWrites {
    total: AtomicU32,
    counters: Box<[AtomicU32]>,
}

/// A write that is counted until this value is dropped.
pub struct LaggingWrite {
    table: Arc<LaggingWrites>,
    counters: SmallVec<u16, 4>,
}

impl Default for LaggingWrites {
    fn default() -> LaggingWrites {
        LaggingWrites { total: AtomicU32::new(0), counters: (0..=ALL_KEYS).map(|_| AtomicU32::new(0)).collect() }
    }
}

impl LaggingWrites {
    /// Counts a write of the keys with these tokens; with `None`, of every key.
    pub fn begin(self: &Arc<Self>, tokens: Option<&[Token]>) -> LaggingWrite {
        let counters: SmallVec<_, _> = match tokens {
            Some(tokens) => tokens.iter().map(|token| counter_of(*token) as u16).collect(),
            None => SmallVec::from([ALL_KEYS as u16]),
        };
        counters.iter().for_each(|index| _ = self.counters[usize::from(*index)].fetch_add(1, Ordering::SeqCst));
        self.total.fetch_add(1, Ordering::SeqCst);
        LaggingWrite { table: Arc::clone(self), counters }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.total.load(Ordering::SeqCst) == 0
    }

    /// Returns the number of writes that may concern the key with this token.
    pub fn of_key(&self, token: Token) -> u32 {
        [counter_of(token), ALL_KEYS].into_iter().map(|index| self.counters[index].load(Ordering::SeqCst)).sum()
    }
}

impl Drop for LaggingWrite {
    fn drop(&mut self) {
        let table = &self.table;
        self.counters.iter().for_each(|index| _ = table.counters[usize::from(*index)].fetch_sub(1, Ordering::SeqCst));
        table.total.fetch_sub(1, Ordering::SeqCst);
    }
}

fn counter_of(Token(token): Token) -> usize {
    // Some hashes leave the low or the high bits of a token zero.
    (token.wrapping_mul(0x9e37_79b9) >> (u32::BITS - KEY_COUNTERS.ilog2())) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_counts_for_its_keys_until_it_is_dropped() {
        let (table, tokens) = (Arc::new(LaggingWrites::default()), [1, 2, 3].map(Token));
        let counts = || tokens.map(|token| table.of_key(token));
        let two_keys = table.begin(Some(&tokens[..2]));
        assert_eq!(counts(), [1, 1, 0]);
        let all_keys = table.begin(None);
        assert_eq!(counts(), [2, 2, 1]);
        drop(two_keys);
        assert_eq!((counts(), table.is_empty()), ([1, 1, 1], false));
        drop(all_keys);
        assert_eq!((counts(), table.is_empty()), ([0, 0, 0], true));
    }
}
