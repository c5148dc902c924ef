//! Blocking commands that have found nothing. They wait at their client's replica, and try again when an entry touches their keys.
//! So a change of the leader does not end a wait.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;

/// Waiters of one kind compete for the same elements, so only the first of them tries again. `None`: each one does.
pub type WaiterKind = Option<bool>;

#[derive(Clone, Default)]
pub struct Waiters {
    by_key: HashMap<Bytes, VecDeque<(u64, WaiterKind)>>,
    /// The tasks that must try again.
    pub woken: Vec<u64>,
}

impl Waiters {
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub fn add(&mut self, task: u64, kind: WaiterKind, keys: &[Bytes]) {
        keys.iter().for_each(|key| self.by_key.entry(key.clone()).or_default().push_back((task, kind)));
    }

    /// The next waiter tries again if this one was the first, because it may have left elements.
    pub fn remove(&mut self, task: u64, keys: &[Bytes]) {
        for key in keys {
            let Some(queue) = self.by_key.get_mut(key) else { continue };
            let Some(at) = queue.iter().position(|(one, _)| *one == task) else { continue };
            let kind = queue.remove(at).and_then(|(_, kind)| kind);
            let next = queue.iter().position(|(_, other)| kind.is_some() && *other == kind).filter(|next| *next >= at);
            self.woken.extend(next.map(|next| queue[next].0));
            if queue.is_empty() {
                self.by_key.remove(key);
            }
        }
    }

    #[inline]
    pub fn touch(&mut self, key: &[u8]) {
        if !self.by_key.is_empty()
            && let Some(queue) = self.by_key.get(key)
        {
            let mut is_woken = [false; 2];
            let is_first = |kind: bool| !std::mem::replace(&mut is_woken[usize::from(kind)], true);
            let mut is_first = is_first;
            self.woken.extend(queue.iter().filter(|(_, kind)| kind.is_none_or(&mut is_first)).map(|(task, _)| *task));
        }
    }

    pub fn touch_all(&mut self) {
        let mut keys: Vec<Bytes> = self.by_key.keys().cloned().collect();
        keys.sort_unstable();
        keys.iter().for_each(|key| self.touch(key));
    }
}
