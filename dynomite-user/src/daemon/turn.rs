//! Lets a new node wait for its turn to join. If a range had a joining node in every rack, none of them would find its keys.

use std::time::Duration;

use super::identity;
use crate::admin::rolling;
use crate::config::Config;

const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Blocks while the node has never been a member, and the node of `join_after` does not see a healthy cluster.
pub fn wait(config: &Config) -> std::io::Result<()> {
    let Some(before) = config.join_after.as_ref().filter(|_| !identity::is_saved(config)) else { return Ok(()) };
    let port = if before.port == 0 { config.stats_listen.port } else { before.port };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tracing::info!("join_after: this node starts when the cluster is healthy at {}:{port}", before.host);
    while let Err(why) = runtime.block_on(rolling::until(rolling::obstacle, (&before.host, port), LOG_PERIOD)) {
        tracing::warn!("join_after: this node still waits: {}", why.lines().next().unwrap_or_default());
    }
    Ok(())
}
