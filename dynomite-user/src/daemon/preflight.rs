//! Checks before a start that would lose writes or make keys unreachable. A node that gets no answer starts as configured.

use std::time::Duration;

use anyhow::bail;
use dynomite_cluster::seeds::environment;
use dynomite_log::Settings;
use dynomite_mode::{Note, has_clusters_log};
use dynomite_protocol::Protocol;
use tokio::task::JoinSet;

use super::{conversation, identity, log};
use crate::admin::status::{self, MemberRow};
use crate::config::{Config, Replication, advertise};

/// So many seeds are asked.
const SEEDS_MAX: usize = 8;
const SEED_TIMEOUT: Duration = Duration::from_secs(1);

/// Refuses `replication: plain` for a node that has the log of its cluster, before it writes anything past that log.
pub fn check_plain(config: &Config, is_embedded: bool) -> anyhow::Result<()> {
    let is_noted_in_datastore = || {
        let settings = Settings { databases: config.served_databases(), ..Settings::default() };
        let datastore = conversation::with_server(config, &config.datastore.address, SEED_TIMEOUT);
        datastore.and_then(|mut datastore| has_clusters_log(&mut datastore, &settings)).unwrap_or(false)
    };
    let asks_datastore = config.protocol == Protocol::Resp && !config.seeds.is_empty();
    if config.replication == Replication::Plain
        && !is_embedded
        && (log::has_note(config, Note::ClustersLog) || asks_datastore && is_noted_in_datastore())
    {
        bail!("replication: plain: {}", log::NEVER_LEFT);
    }
    Ok(())
}

/// Stops a rolling upgrade at its first node if that has no room for checkpoints.
pub fn check_room(config: &Config) -> anyhow::Result<()> {
    match log::room::is_upgraded(config).then(|| log::room::shortage(config)).flatten() {
        Some(why) => bail!("{why}; nothing was changed: enlarge that disk, or start the previous release"),
        None => Ok(()),
    }
}

/// Returns true if this node is new to a cluster with one rack that has keys. No replica could supply those keys later.
pub fn divides_only_copy(config: &Config) -> bool {
    let own_rack = (&config.datacenter, &config.rack);
    let has_one_rack = config.seeds.iter().all(|seed| (&seed.datacenter, &seed.rack) == own_rack);
    if !has_one_rack || !config.enable_gossip || config.protocol != Protocol::Resp || identity::is_saved(config) {
        return false;
    }
    let address = advertise::address(config, &environment).to_string();
    let mut has_keys = false;
    for member in survey(config) {
        let is_own_place =
            member.address() == address || config.tokens.iter().any(|token| member.tokens.contains(&token.0));
        // A C node hands over no keys.
        let is_c = member.report.as_ref().is_some_and(|report| report.server.pid.is_none());
        if is_own_place || is_c || (&member.datacenter, &member.rack) != own_rack {
            return false;
        }
        has_keys |= member.report.and_then(|report| report.datastore).is_some_and(|datastore| datastore.keys > 0);
    }
    has_keys
}

/// Returns the members of the first seed that answers at its stats port.
fn survey(config: &Config) -> Vec<MemberRow> {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return Vec::new() };
    let port = config.stats_listen.port;
    let members = runtime.block_on(async {
        let mut asked = JoinSet::new();
        for seed in config.seeds.iter().take(SEEDS_MAX) {
            let host = seed.host.clone();
            asked.spawn(async move {
                tokio::time::timeout(SEED_TIMEOUT, status::server(&host, port)).await.ok()??;
                Some(host)
            });
        }
        loop {
            if let Ok(Some(host)) = asked.join_next().await? {
                return status::survey(&host, port, false).await.ok();
            }
        }
    });
    // The lookup of a name may still block.
    runtime.shutdown_background();
    members.unwrap_or_default()
}
