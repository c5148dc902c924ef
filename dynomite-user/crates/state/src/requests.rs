//! The tables that the workers share to plan and order requests.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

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
    /// Scripts that C nodes may have to run.
    scripts: Mutex<Texts>,
    hot_cache: OnceLock<hot_cache::SharedHotCache>,
}

impl RequestTables {
    /// Lock it only briefly, and only for scripts that concern a C node.
    pub fn scripts(&self) -> MutexGuard<'_, Texts> {
        lock(&self.scripts)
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
