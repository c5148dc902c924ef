//! The keys for which clients of any worker are blocked. Keys share their counters, so a key may wrongly count as such.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use dynomite_ring::Token;

const COUNTERS: usize = 4096;

pub struct WaitedKeys([AtomicU32; COUNTERS]);

/// The wait of one client. It ends when this is dropped.
pub struct KeyWait {
    keys: Arc<WaitedKeys>,
    tokens: Vec<Token>,
}

impl Default for WaitedKeys {
    fn default() -> WaitedKeys {
        WaitedKeys([const { AtomicU32::new(0) }; COUNTERS])
    }
}

impl WaitedKeys {
    fn counter(&self, token: Token) -> &AtomicU32 {
        &self.0[(token.0 ^ token.0 >> 20) as usize % COUNTERS]
    }

    pub fn has(&self, token: Token) -> bool {
        self.counter(token).load(Ordering::Relaxed) > 0
    }

    pub fn begin(self: &Arc<Self>, tokens: Vec<Token>) -> KeyWait {
        tokens.iter().for_each(|token| _ = self.counter(*token).fetch_add(1, Ordering::Relaxed));
        KeyWait { keys: self.clone(), tokens }
    }
}

impl Drop for KeyWait {
    fn drop(&mut self) {
        self.tokens.iter().for_each(|token| _ = self.keys.counter(*token).fetch_sub(1, Ordering::Relaxed));
    }
}
