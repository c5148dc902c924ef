//! Checks the names that a node shows to operators and sends to other nodes: pool, datastore, datacenter and rack.

use dynomite_base::address::is_invisible;

use crate::config::LoadedConfig;
use crate::config::problem::Problem;

/// The longest name in a gossip message.
const BYTES_MAX: usize = 255;

/// Runs after the command line was applied, which may turn gossip on.
pub fn check(loaded: &mut LoadedConfig, problems: &mut Vec<Problem>) {
    let config = &loaded.config;
    if config.pool.contains(is_invisible) {
        problems.push(Problem::of_file("the name of the pool has a control character or an invisible one".to_owned()));
    }
    // Gossip is parsed from the right, so `$` ends a rack but not a datacenter.
    for (key, name, gossip_separators) in [
        ("servers", &config.datastore.name, None),
        ("datacenter", &config.datacenter, Some("|,")),
        ("rack", &config.rack, Some("|,$")),
    ] {
        let line = loaded.given.get(key).copied();
        let said = |text: String| Problem { line, text: format!("directive \"{key}\" {text}") };
        if let Some(found) = name.chars().find(|c| is_invisible(*c)) {
            problems.push(said(format!("has the invisible character {} in its name", found.escape_unicode())));
        } else if let Some(separators) = gossip_separators {
            let separator = name.chars().find(|c| c.is_whitespace() || separators.contains(*c));
            let too_long = (name.len() > BYTES_MAX).then(|| format!("is longer than {BYTES_MAX} bytes"));
            let advice = "use letters, digits, '-', '_' and '.'";
            if let Some(fault) = separator.map(|found| format!("contains {found:?}")).or(too_long) {
                let list = if config.enable_gossip { &mut *problems } else { &mut loaded.warnings };
                list.push(said(format!("{fault}, so this node cannot join a cluster by gossip: {advice}")));
            } else if name.contains(':') {
                loaded.warnings.push(said(format!("contains ':', so no list of seeds can name this node, and other nodes cannot use their saved members: {advice}")));
            } else if name.starts_with('$') {
                loaded.warnings.push(said("starts with '$': an environment variable is written ${NAME}".to_owned()));
            }
        }
    }
}
