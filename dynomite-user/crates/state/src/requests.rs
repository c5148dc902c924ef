//! The tables that the workers share to plan and order requests.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use dynomite_base::lock;

use crate::clocks::SharedClocks;
use crate::hot_cache::{self, Versions};
use crate::lagging_writes::LaggingWrites;
use crate::scripts::Texts;

#[derive(Default)]
pub struct RequestTables {
    /// The clocks of the datastores of all nodes.
    pub clocks: Arc<SharedClocks>,
    pub lagging_writes: Arc<LaggingWrites>,
    /// Scripts that the log, a restarted datastore or a C node may have to run.
    scripts: Mutex<Texts>,
    scripts_change: Condvar,
    hot_cache: OnceLock<hot_cache::SharedHotCache>,
}

impl RequestTables {
    /// Lock it only briefly.
    pub fn scripts(&self) -> MutexGuard<'_, Texts> {
        lock(&self.scripts)
    }

    pub fn add_script(&self, text: &[u8], is_loaded: bool) {
        if self.scripts().insert(text, is_loaded) {
            self.scripts_change.notify_one();
        }
    }

    pub fn forget_scripts(&self) {
        self.scripts().clear();
        self.scripts_change.notify_one();
    }

    /// Returns when the scripts have changes, or after this time.
    pub fn await_scripts(&self, time: Duration) {
        drop(self.scripts_change.wait_timeout_while(self.scripts(), time, |texts| !texts.has_changes()));
    }

    /// Workers that start after this keep hot keys in memory.
    pub fn set_hot_cache(&self, shared: hot_cache::SharedHotCache) {
        let _ = self.hot_cache.set(shared);
    }

    pub fn hot_cache(&self) -> Option<&hot_cache::SharedHotCache> {
        self.hot_cache.get()
    }

    /// Counts the writes to this node's datastore. Every writer must use it. `None`: nothing is kept in memory.
    pub fn versions(&self) -> Option<Arc<Versions>> {
        self.hot_cache.get().map(|shared| shared.versions.clone())
    }
}
