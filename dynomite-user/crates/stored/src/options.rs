//! The options that earlier releases had, and that files may still contain.
//! Owns: the table that renames or drops each of them, and its messages. Knows nothing of: YAML, and today's table of options.
//! The options of C Dynomite belong to today's table, even those without effect, unless they turn on a feature that is gone.

use std::collections::BTreeMap;

use Change::{Dropped, DroppedIfOff, Renamed};

/// An option within a map has a name such as `kernel.mode`. A renamed option stays in its map.
const OLD_OPTIONS: &[OldOption] = &[
    OldOption { name: "hints_directory", change: Renamed("state_directory") },
    OldOption { name: "stats_token_file", change: Renamed("admin_token_file") },
    OldOption { name: "fill_bytes_per_second", change: Dropped("heal_keys_per_second limits a join") },
    OldOption { name: "kernel.shortcut", change: Dropped("for the same gain, give Redis a unixsocket") },
    OldOption { name: "legacy_metrics", change: Dropped("/metrics has only the names of docs/reference/metrics.md") },
    OldOption { name: "protect_key_names", change: Dropped("an admin token always protects the names of keys") },
    OldOption {
        name: "read_repairs_enabled",
        change: DroppedIfOff {
            instead: "the log keeps replicas equal",
            steps: "turn read repair off on all running nodes, delete its keys in each datastore, and then remove this \
                    line; docs/c-dynomite.md has the commands under \"Read repair\"",
        },
    },
];

#[derive(Debug)]
pub struct OldOption {
    pub name: &'static str,
    pub change: Change,
}

#[derive(Clone, Copy, Debug)]
pub enum Change {
    /// Today's name. The value keeps its meaning.
    Renamed(&'static str),
    /// A clause that names the replacement. The value is ignored.
    Dropped(&'static str),
    /// The same for a flag that is off. A file that turns it on is invalid, and `steps` says what to do.
    DroppedIfOff { instead: &'static str, steps: &'static str },
}

impl OldOption {
    pub fn all() -> &'static [OldOption] {
        OLD_OPTIONS
    }

    pub fn find(name: &str) -> Option<&'static OldOption> {
        OLD_OPTIONS.iter().find(|old| old.name == name)
    }

    /// Returns the warning for a file that has this option.
    pub fn warning(&self) -> String {
        match self.change {
            Renamed(new) => format!("directive \"{}\" is now called \"{new}\": rename it", self.name),
            Dropped(instead) | DroppedIfOff { instead, .. } => {
                format!("directive \"{}\" no longer exists: remove it; {instead}", self.name)
            }
        }
    }
}

/// Returns today's name of an option. `None`: the option was dropped.
pub fn current_name(name: &str) -> Option<&str> {
    match OldOption::find(name).map(|old| old.change) {
        None => Some(name),
        Some(Renamed(new)) => Some(new),
        Some(Dropped(_) | DroppedIfOff { .. }) => None,
    }
}

/// Returns the error for a file that has an option under its old and its new name.
pub fn conflict(old: &str, new: &str) -> String {
    format!("directive \"{old}\" is the old name of \"{new}\", which is set, too: keep only \"{new}\"")
}

/// Returns the error for a file that turns on a feature that no longer exists.
pub fn turned_on(name: &str, steps: &str) -> String {
    format!("directive \"{name}\" turns on a feature that no longer exists: {steps}")
}

/// Renames and drops the old ones among these options, which `init` has saved. A flag that is on is dropped, too: otherwise
/// `init --unset` could not remove it from the nodes' files.
pub fn migrate(options: &mut BTreeMap<String, String>) -> Result<(), String> {
    for old in OLD_OPTIONS {
        if let (Some(value), Renamed(new)) = (options.remove(old.name), old.change)
            && options.insert(new.to_owned(), value).is_some()
        {
            return Err(conflict(old.name, new));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(text: &str) -> BTreeMap<String, String> {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn saved_options_get_todays_names() {
        let mut saved = options(
            "hints_directory=/a stats_token_file=/t fill_bytes_per_second=5 read_repairs_enabled=true timeout=7",
        );
        assert_eq!(migrate(&mut saved), Ok(()));
        assert_eq!(saved, options("state_directory=/a admin_token_file=/t timeout=7"));
    }

    #[test]
    fn both_names_of_an_option_are_an_error() {
        let migrated = migrate(&mut options("hints_directory=/a state_directory=/b"));
        assert_eq!(migrated, Err(conflict("hints_directory", "state_directory")));
    }

    #[test]
    fn a_renamed_option_stays_in_its_map_and_needs_one_step() {
        let map = |name: &'static str| name.rsplit_once('.').map(|(map, _)| map);
        for old in OLD_OPTIONS {
            if let Renamed(new) = old.change {
                assert_eq!((map(new), current_name(new)), (map(old.name), Some(new)));
            }
        }
    }
}
