//! Saves the members that an operator has removed, so that they stay out of the ring after a restart.
//! Owns: the file. Its only line is the text of `Removals`.

use dynomite_cluster::Seed;
use dynomite_state::{Removals, Verifier};

use super::{members, state_file};
use crate::config::Config;

const PREFIX: &str = "removals";

pub fn restore(config: &Config, verifier: &Verifier) {
    let path = state_file::path(config, PREFIX);
    let parse = |text: String| Removals::parse(text.trim_end()).ok_or_else(|| format!("{} is damaged", path.display()));
    match state_file::load(&path).and_then(|text| text.map(parse).transpose()) {
        Ok(saved) => verifier.restore_removals(saved.unwrap_or_default()),
        Err(why) => tracing::warn!("{why}: this node learns the removed members from its peers"),
    }
}

pub fn save(config: &Config, removals: &Removals) {
    let path = state_file::path(config, PREFIX);
    if let Err(error) = state_file::save(&path, &format!("{removals}\n")) {
        tracing::warn!("the removed members are not saved in {}: {error}", path.display());
    }
}

/// Takes the removed nodes out of a list of seeds, and returns them. A list may name this node, too.
pub fn take_removed(seeds: &mut Vec<Seed>, config: &Config, verifier: &Verifier) -> Vec<Seed> {
    let is_own = |seed: &Seed| {
        (&seed.datacenter, &seed.rack) == (&config.datacenter, &config.rack)
            && seed.tokens.iter().any(|token| config.tokens.contains(token))
    };
    seeds.extract_if(.., |seed| !is_own(seed) && verifier.is_removed(&members::node(config, seed))).collect()
}
