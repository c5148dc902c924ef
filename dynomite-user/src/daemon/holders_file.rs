//! Saves the last holder of each place, so that a replaced node stays out after any restart.
//! Owns: the file. Its only line is the text of `Holders`. A node without the file takes the list of its peers.

use dynomite_state::Holders;

use super::state_file;
use crate::config::Config;

const PREFIX: &str = "holders";

pub fn load(config: &Config) -> Option<Holders> {
    let path = super::log::has_files(config).then(|| state_file::path(config, PREFIX))?;
    let parse = |text: String| Holders::parse(text.trim_end()).ok_or_else(|| format!("{} is damaged", path.display()));
    let loaded = state_file::load(&path).and_then(|text| text.map(parse).transpose());
    loaded.inspect_err(|why| tracing::warn!("{why}: this node cannot tell whether it was replaced")).ok()?
}

pub fn save(config: &Config, holders: &Holders) {
    let path = state_file::path(config, PREFIX);
    if let Err(error) = state_file::save(&path, &format!("{holders}\n")) {
        tracing::warn!("the replaced members are not saved in {}: {error}", path.display());
    }
}

pub fn remove(config: &Config) {
    let path = state_file::path(config, PREFIX);
    if let Err(error) = state_file::remove(&path) {
        tracing::warn!("{} is not deleted: {error}", path.display());
    }
}
