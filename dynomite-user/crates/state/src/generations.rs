//! The newest connection of each link from another node. Requests on an older one are discarded.
//!
//! A node that resets a link cannot recall the packets that have left. On a slow path they arrive after those of its next connection, and
//! after the replica R has copied the key:
//!
//! | | other replicas | R |
//! |---|---|---|
//! | `INCR k` times out at R. The link is reset, and R gets a hint | 1 | 0 |
//! | R copies `k` | 1 | 1 |
//! | `INCR k` arrives on the old connection | 1 | **2** |
//!
//! So each link has a random id and numbers its connections, and sends both before its first request (`Message::Generation`). The number is
//! a fencing token. Discarding is safe, because the sender has counted all requests without a reply as missed.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use dynomite_base::lock;

/// By the id of the link. Its connections may be at different workers.
#[derive(Default)]
pub struct Generations(Mutex<HashMap<u64, Weak<AtomicU64>>>);

/// The number of one connection.
pub struct Generation {
    own: u64,
    newest: Arc<AtomicU64>,
}

impl Generations {
    pub fn register(&self, link: u64, generation: u64) -> Generation {
        let mut links = lock(&self.0);
        // The table grows only for open connections.
        if links.len() == links.capacity() {
            links.retain(|_, newest| newest.strong_count() > 0);
        }
        let newest = links.get(&link).and_then(Weak::upgrade).unwrap_or_default();
        links.insert(link, Arc::downgrade(&newest));
        newest.fetch_max(generation, Ordering::AcqRel);
        Generation { own: generation, newest }
    }
}

impl Generation {
    pub fn is_superseded(&self) -> bool {
        self.newest.load(Ordering::Acquire) > self.own
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_connection_of_a_link_counts() {
        let all = Generations::default();
        let open = [(7, 1), (8, 1), (7, 3), (7, 2)].map(|(link, generation)| all.register(link, generation));
        (100..10_000).for_each(|link| drop(all.register(link, 1)));
        assert_eq!(open.each_ref().map(Generation::is_superseded), [true, false, false, true]);
        assert!(all.register(7, 2).is_superseded() && all.0.lock().unwrap().len() < 100);
    }
}
