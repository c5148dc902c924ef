//! Client-side caching: the reports about changed keys, on their way from the threads that read them to the workers.
//! Owns: whether any client needs them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dynomite_base::HostPort;
use dynomite_protocol::Key;

use crate::{Change, Changes};

/// The node of this rack whose datastore reports. `None`: it is this node.
pub type Reporter = Option<HostPort>;

/// Changed keys. `None` stands for all keys.
pub type ChangedKeys = Option<Arc<[Key]>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CacheNews {
    /// From now on the reports of a node are complete (`Some(true)`), are missing (`Some(false)`), or are not asked for.
    Reports(Reporter, Option<bool>),
    Changed(Reporter, ChangedKeys),
    /// The client with this id gets the invalidation of another one.
    Redirected(u64, ChangedKeys),
}

/// The datastores whose reports a client needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportScope {
    /// Another node of the rack asks for those of this one.
    Own,
    Rack,
}

#[derive(Default)]
pub struct Caching {
    changes: Changes,
    /// The number of clients, by `ReportScope`.
    listeners: [AtomicUsize; 2],
}

/// A client that needs reports until this value is dropped.
pub struct Listener(Arc<Caching>, ReportScope);

impl Caching {
    pub(crate) fn new(changes: Changes) -> Caching {
        Caching { changes, ..Caching::default() }
    }

    pub fn listen(self: &Arc<Self>, scope: ReportScope) -> Listener {
        if self.listeners[scope as usize].fetch_add(1, Ordering::SeqCst) == 0 {
            self.changes.notify(&Change::CacheListeners);
        }
        Listener(self.clone(), scope)
    }

    /// Returns the widest scope that a client needs.
    pub fn scope(&self) -> Option<ReportScope> {
        [ReportScope::Rack, ReportScope::Own]
            .into_iter()
            .find(|scope| self.listeners[*scope as usize].load(Ordering::SeqCst) > 0)
    }

    /// Passes the news to every worker.
    pub fn tell(&self, news: CacheNews) {
        self.changes.notify(&Change::Cache(news));
    }
}

impl Listener {
    pub fn scope(&self) -> ReportScope {
        self.1
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.0.listeners[self.1 as usize].fetch_sub(1, Ordering::SeqCst);
    }
}
