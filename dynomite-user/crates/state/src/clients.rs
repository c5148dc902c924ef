//! The clients of all workers: their number, their list, and the pause that an operator has set for them.

pub(crate) mod activity;
pub(crate) mod info;
mod pause;
pub(crate) mod waited_keys;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use dynomite_base::{Moment, lock};

use crate::{Change, Changes};
use info::ClientInfo;
use pause::ClientPause;
use waited_keys::WaitedKeys;

#[derive(Default)]
pub struct Clients {
    changes: Changes,
    client_ids: AtomicU64,
    /// Number of connected clients on all workers.
    clients: AtomicUsize,
    /// The clients of all workers, by id.
    roster: Mutex<BTreeMap<u64, ClientInfo>>,
    delegated: Mutex<BTreeMap<u64, i64>>,
    client_pause: ClientPause,
    /// The number of clients that have sent MONITOR.
    monitors: AtomicUsize,
    pub waited_keys: Arc<WaitedKeys>,
}

impl Clients {
    pub(crate) fn new(changes: Changes) -> Clients {
        Clients { changes, ..Clients::default() }
    }

    /// Returns an id that no client of this node has had before.
    pub fn next_client_id(&self) -> u64 {
        self.client_ids.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Registers a client unless there are already `max`; 0: no limit. Call `release_client` after success.
    pub fn admit_client(&self, max: usize) -> bool {
        let more = |clients| (max == 0 || clients < max).then_some(clients + 1);
        self.clients.try_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok()
    }

    pub fn release_client(&self) {
        self.clients.fetch_sub(1, Ordering::Relaxed);
    }

    /// The data of CLIENT LIST. Lock it only briefly: when clients connect, disconnect or change their names.
    pub fn roster(&self) -> MutexGuard<'_, BTreeMap<u64, ClientInfo>> {
        lock(&self.roster)
    }

    /// Closes the clients with these numbers, on whichever worker they are.
    pub fn close_clients(&self, ids: Vec<u64>) {
        // At once: a client may see the end of its connection before its worker has forgotten it.
        ids.iter().for_each(|id| _ = self.roster().remove(id));
        if !ids.is_empty() {
            self.changes.notify(&Change::Clients(ids.into()));
        }
    }

    /// Clients of other nodes that this node's datastore serves, each with the datastore's number for its connection.
    pub fn delegated(&self) -> MutexGuard<'_, BTreeMap<u64, i64>> {
        lock(&self.delegated)
    }

    pub fn client_pause(&self) -> &ClientPause {
        &self.client_pause
    }

    /// Lets clients wait (CLIENT PAUSE). `is_for_all`: also those that only read.
    pub fn pause_clients(&self, until: Moment, is_for_all: bool) {
        self.client_pause.begin(until, is_for_all);
        self.changes.notify(&Change::WritePause);
    }

    pub fn unpause_clients(&self) {
        self.client_pause.end();
        self.changes.notify(&Change::WritePause);
    }

    /// Ends the pause of clients when its time is over. Every worker calls this.
    pub fn expire_client_pause(&self, now: Moment) {
        if self.client_pause.expire(now) {
            self.changes.notify(&Change::WritePause);
        }
    }

    #[inline]
    pub fn has_monitors(&self) -> bool {
        self.monitors.load(Ordering::Relaxed) > 0
    }

    /// When this returns, every request of a client reaches a worker.
    pub fn add_monitor(&self) {
        self.monitors.fetch_add(1, Ordering::Relaxed);
        self.changes.notify(&Change::Monitors);
    }

    pub fn remove_monitor(&self) {
        if self.monitors.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.changes.notify(&Change::Monitors);
        }
    }

    pub fn show_to_monitors(&self, line: Vec<u8>) {
        self.changes.notify(&Change::Monitored(line.into()));
    }

    /// Returns the number of connected clients.
    pub fn count(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_limit_is_enforced() {
        let clients = Clients::default();
        let admit_client = |max: usize| (0..10).filter(|_| clients.admit_client(max)).count();
        assert_eq!(admit_client(3), 3);
        clients.release_client();
        assert_eq!((admit_client(3), admit_client(3), admit_client(5)), (1, 0, 2));
        assert_eq!((admit_client(0), admit_client(5)), (10, 0));
    }
}
