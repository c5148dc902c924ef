//! Gives `state::identity` the node's configuration, and keeps its `ClusterId` in a file.
//! Owns: that file. Its second line says since when the node has had its configuration, so that a restart does not
//! make it lose a tie (`identity::refusals`). A third line has `Config::installation`.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use dynomite_base::{epoch_micros, epoch_millis};
use dynomite_cluster::seeds::environment;
use dynomite_log::Version;
use dynomite_protocol::Protocol;
use dynomite_state::{ClusterId, Holders, NodeProfile, Verifier};
use tokio::sync::Notify;

use super::{holders_file, state_file};
use crate::config::{Config, Passwords, Replication, advertise};

const PREFIX: &str = "identity";

/// Returns true if the node has been a member of a cluster, as far as its files show.
pub fn is_saved(config: &Config) -> bool {
    state_file::path_of_rack(config, PREFIX).exists()
}

/// Returns true if the node has been a member, and `init` has not written its configuration anew since then.
pub fn is_former_member(config: &Config) -> bool {
    let saved = state_file::load(&state_file::path_of_rack(config, PREFIX));
    let is_same = |text: String| config.installation.as_deref().is_none_or(|name| text.lines().nth(2) == Some(name));
    saved.map_or(true, |saved| saved.is_some_and(is_same))
}

const _: () = assert!(NodeProfile::LOG_VERSION_MIN == Version::OLDEST.number());

/// Returns the verifier of a node that starts.
pub fn load(config: &Config, has_seed_provider: bool) -> Arc<Verifier> {
    let mut profile = NodeProfile {
        cluster_name: config.cluster_name.clone(),
        hash: match &config.partitioner.prefixes[..] {
            [] => config.partitioner.hash.name().to_owned(),
            prefixes => format!("{} with hash_prefixes {}", config.partitioner.hash.name(), prefixes.join(", ")),
        },
        hash_tag: config.partitioner.tag.iter().flat_map(|tag| [tag.open, tag.close]).map(char::from).collect(),
        data_store: if config.protocol == Protocol::Resp { "redis" } else { "memcached" }.to_owned(),
        is_log_required: config.replication == Replication::Log,
        log_version_max: Version::NEWEST.number(),
        address: advertise::address(config, &environment).to_string(),
        started: epoch_micros(),
        gossips: config.enable_gossip,
        has_seed_provider,
    };
    let saved = state_file::load(&state_file::path_of_rack(config, PREFIX));
    let saved =
        saved.inspect_err(|why| tracing::warn!("{why}: this node joins the cluster of its seeds")).ok().flatten();
    let mut lines = saved.iter().flat_map(|text| text.lines());
    let cluster_id = lines.next().and_then(ClusterId::parse);
    let since = lines.next().and_then(|line| line.strip_prefix(&fingerprint(config, &profile))?.trim().parse().ok());
    profile.started = since.unwrap_or(profile.started);
    let new = || ClusterId::new((epoch_millis() / 1000) as u32, RandomState::new().hash_one(0) as u32);
    let verifier = Arc::new(Verifier::default());
    verifier.configure(profile, cluster_id.unwrap_or_else(new));
    verifier.set_log_version(Version::OLDEST.number());
    use_passwords(config, &verifier);
    verifier
}

/// Lets this node prove to others that it knows the passwords in use, and recognize their proofs.
pub fn use_passwords(config: &Config, verifier: &Verifier) {
    let passwords = config.passwords();
    verifier.set_passwords(passwords.iter().flat_map(Passwords::all), epoch_micros());
}

/// Returns a checksum of the node's address and of everything that a handshake compares.
fn fingerprint(config: &Config, profile: &NodeProfile) -> String {
    let NodeProfile { cluster_name, hash, hash_tag, data_store, address, .. } = profile;
    let tokens: Vec<String> = config.tokens.iter().map(|token| token.0.to_string()).collect();
    let parts = [cluster_name.as_deref().unwrap_or_default(), hash, hash_tag, data_store, address, &tokens.join(",")];
    format!("{:08x}", crc32fast::hash(parts.join("\n").as_bytes()))
}

/// Saves the `ClusterId` and the `Holders` after each change, for as long as it is polled. `restored` needs no saving.
pub async fn keep_saved(config: Config, verifier: Arc<Verifier>, restored: Option<Holders>) {
    let path = state_file::path_of_rack(&config, PREFIX);
    let changed = Arc::new(Notify::new());
    let notify = changed.clone();
    verifier.listen(move || notify.notify_one());
    let profile = verifier.profile();
    let since = format!("{} {}", fingerprint(&config, &profile), profile.started);
    let installation: String = config.installation.iter().flat_map(|name| [name, "\n"]).collect();
    let (mut has_failed, mut saved_holders) = (false, restored);
    loop {
        if let Some(holders) = verifier.holders().filter(|holders| saved_holders.as_ref() != Some(holders)) {
            saved_holders = Some(holders.clone());
            let config = config.clone();
            let Ok(()) = tokio::task::spawn_blocking(move || holders_file::save(&config, &holders)).await else {
                return;
            };
        }
        let (cluster_id, file) = (verifier.cluster_id(), path.clone());
        if !cluster_id.is_new() {
            let text = format!("{cluster_id}\n{since}\n{installation}");
            let save = move || state_file::save(&file, &text);
            let Ok(saved) = tokio::task::spawn_blocking(save).await else { return };
            if let (Err(error), false) = (&saved, has_failed) {
                tracing::warn!("the identity of the cluster is not saved in {}: {error}", path.display());
            }
            has_failed = saved.is_err();
        }
        changed.notified().await;
    }
}
