//! Hot keys in the workers' memory: their settings, and when they must rest.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use dynomite_protocol::Protocol;
use dynomite_state::{Control, HotCacheSettings, SharedHotCache, Versions};

use super::RunOptions;
use crate::config::{Config, HotKeysMode};

/// `None`: nothing is kept in memory.
pub fn shared(config: &Config, workers: usize, options: &RunOptions) -> Option<SharedHotCache> {
    // memcached and the embedded datastore do not report changes.
    let is_possible = config.protocol == Protocol::Resp && !options.embedded_datastore;
    let hot_keys = &config.hot_keys;
    (is_possible && hot_keys.mode == HotKeysMode::Auto).then(|| SharedHotCache {
        settings: HotCacheSettings {
            memory: hot_keys.memory / workers.max(1),
            value_max: hot_keys.value_max,
            lease: hot_keys.lease,
        },
        versions: Arc::new(Versions::new(RandomState::new().hash_one(0))),
    })
}

/// This process takes over from others, which go on serving their clients: those write, and this process does not see it.
pub async fn wait_for_replaced(control: Arc<Control>, handover_time: Duration) {
    const LOOK_AGAIN: Duration = Duration::from_secs(1);
    /// Until then this process has taken over, or never will.
    const START_TIMEOUT: Duration = Duration::from_secs(120);
    let Some(versions) = control.requests.versions() else { return };
    versions.begin_rest();
    let mut waited = Duration::ZERO;
    loop {
        tokio::time::sleep(LOOK_AGAIN).await;
        waited += LOOK_AGAIN;
        let has_others = !control.node.predecessors.are_known() || control.node.predecessors.clients() > 0;
        if !has_others || waited > handover_time + START_TIMEOUT {
            break;
        }
    }
    // Their last writes may be under way.
    tokio::time::sleep(2 * LOOK_AGAIN).await;
    versions.end_rest();
}
