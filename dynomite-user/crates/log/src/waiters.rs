//! Blocking commands that have found nothing. They wait at their client's replica, and try again when an entry touches their keys.
//! So a change of the leader does not end a wait.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;

/// Waiters of one kind compete for the same elements, so only the first of them tries again. `None`: each one does.
pub type WaiterKind = Option<bool>;

/// The waiters of one key: those that each try again, and then those of each kind. Tasks are numbered by their arrival.
type Queues = [BTreeSet<u64>; 3];

#[derive(Clone, Default)]
pub struct Waiters {
    by_key: HashMap<Bytes, Queues>,
    /// The tasks that must try again.
    pub woken: Vec<u64>,
}

impl Waiters {
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub fn add(&mut self, task: u64, kind: WaiterKind, keys: &[Bytes]) {
        let queue = kind.map_or(0, |kind| 1 + usize::from(kind));
        keys.iter().for_each(|key| _ = self.by_key.entry(key.clone()).or_default()[queue].insert(task));
    }

    /// The next waiter tries again if this one was the first, because it may have left elements.
    pub fn remove(&mut self, task: u64, keys: &[Bytes]) {
        for key in keys {
            let Some(queues) = self.by_key.get_mut(key) else { continue };
            for (number, queue) in queues.iter_mut().enumerate() {
                if queue.remove(&task) && number > 0 {
                    self.woken.extend(queue.first().filter(|next| **next > task));
                }
            }
            if queues.iter().all(BTreeSet::is_empty) {
                self.by_key.remove(key);
            }
        }
    }

    #[inline]
    pub fn touch(&mut self, key: &[u8]) {
        if !self.by_key.is_empty()
            && let Some([each, kinds @ ..]) = self.by_key.get(key)
        {
            let start = self.woken.len();
            self.woken.extend(each.iter().chain(kinds.iter().filter_map(BTreeSet::first)));
            self.woken[start..].sort_unstable();
        }
    }

    pub fn touch_all(&mut self) {
        let mut keys: Vec<Bytes> = self.by_key.keys().cloned().collect();
        keys.sort_unstable();
        keys.iter().for_each(|key| self.touch(key));
    }
}
