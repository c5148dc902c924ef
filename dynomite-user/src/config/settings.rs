//! The value of every option in use, with its origin, and what changes when the file is read again.
//! Owns: the difference between two configurations, and which part of it a running node can take over.

use std::collections::BTreeMap;

use dynomite_base::ValueError;
use dynomite_state::{Setting, SettingOrigin};

use super::options::{self, OptionKind, OptionRow, Unset};
use super::parse::{YamlEntry, YamlNode};
use super::{Config, LoadedConfig};

/// Options that only the file sets. Otherwise a client could become an operator, and a visitor could lock the operators out.
const PROTECTING: [&str; 4] = ["admin_token", "admin_token_file", "stats_legacy", "stats_names"];

/// Returns the texts below a pool. Lists become one text.
pub fn texts(pool: &YamlNode) -> BTreeMap<String, String> {
    fn collect(entries: &[YamlEntry], prefix: &str, texts: &mut BTreeMap<String, String>) {
        for YamlEntry { key, node, .. } in entries {
            let name = format!("{prefix}{key}");
            match node {
                YamlNode::Empty | YamlNode::Null => {}
                YamlNode::Scalar(scalar) => _ = texts.insert(name, scalar.text.clone()),
                YamlNode::List(list) => {
                    let words = list
                        .iter()
                        .filter_map(|node| if let YamlNode::Scalar(it) = node { Some(&it.text) } else { None });
                    texts.insert(name, words.cloned().collect::<Vec<_>>().join(", "));
                }
                YamlNode::Map(entries) => collect(entries, &format!("{name}."), texts),
            }
        }
    }
    let mut texts = BTreeMap::new();
    if let YamlNode::Map(entries) = pool {
        collect(entries, "", &mut texts);
    }
    texts
}

/// Calls `visit` for every option with its whole name, except those without effect.
fn each(visit: &mut impl FnMut(&str, &'static OptionRow)) {
    for row in options::rows() {
        match row.kind {
            OptionKind::Map(inner) => {
                inner.iter().for_each(|inner| visit(&format!("{}.{}", row.name, inner.name), inner));
            }
            OptionKind::Obsolete => {}
            _ => visit(row.name, row),
        }
    }
}

impl LoadedConfig {
    /// Takes the texts of options that the command line sets.
    pub fn override_with(&mut self, texts: impl IntoIterator<Item = (&'static str, String)>) {
        self.overridden.extend(texts);
    }

    /// Returns every option with the value in use.
    pub fn settings(&self) -> Vec<Setting> {
        let mut settings = Vec::new();
        each(&mut |name, row| {
            let (value, origin) = match (self.overridden.get(name), self.texts.get(name), row.unset) {
                (Some(text), ..) => (text.clone(), SettingOrigin::CommandLine),
                (None, Some(text), _) => (text.clone(), SettingOrigin::File),
                (None, None, Unset::Is(text) | Unset::Usually(text)) => (text.to_owned(), SettingOrigin::Default),
                (None, None, _) => (String::new(), SettingOrigin::Default),
            };
            // A secret may be in a file of its own.
            let value = match name {
                "requirepass" => self.config.requirepass.clone().unwrap_or(value),
                "admin_token" => self.config.admin_token.clone().unwrap_or(value),
                _ => match self.config.derived_default(name) {
                    Some(bytes) if matches!(origin, SettingOrigin::Default) => bytes.to_string(),
                    _ => value,
                },
            };
            let is_secret = matches!(row.kind, OptionKind::Secret);
            settings.push(Setting::new(name, value, origin, is_secret, row.live.is_some()));
        });
        settings
    }
}

impl Config {
    /// Takes over these options of another configuration, as far as they are live.
    pub fn follow(&mut self, other: &Config, names: &[&str]) {
        each(&mut |name, row| {
            if let Some(copy) = row.live.filter(|_| names.contains(&name)) {
                copy(self, other);
            }
        });
    }

    /// Sets one live option, and returns its value as it is in use. The error says why it stays as it was.
    pub fn set_live(&mut self, name: &str, text: &str) -> Result<String, String> {
        let mut found = None;
        each(&mut |known, row| {
            if known == name {
                found = Some(row);
            }
        });
        let row = found.ok_or_else(|| format!("there is no option '{}'", dynomite_base::log::shown(name)))?;
        if PROTECTING.contains(&name) {
            return Err(format!("{name} protects the stats port: change the file and reload it"));
        }
        if row.live.is_some() && row.kind.is_list() {
            return Err(format!("{name} is a list: change the file and reload it"));
        }
        if row.live.is_none() {
            return Err(format!("{name} cannot be set while the node runs: change the file and restart the node"));
        }
        let refused = |reason| match reason {
            ValueError::Of(why) => format!("{name} {why}"),
            ValueError::Whole(why) => why,
        };
        let default = if let Unset::Is(text) | Unset::Usually(text) = row.unset { text } else { "" };
        let derived = self.derived_default(name).map(|bytes| bytes.to_string());
        let default = derived.as_deref().unwrap_or(default);
        let (value, text) = match row.kind.read(row.name, text).map_err(refused)? {
            Some(value) => (value, text),
            None => (row.kind.read(row.name, default).ok().flatten().ok_or("0 has no meaning here")?, default),
        };
        (row.put)(self, value).map_err(refused)?;
        Ok(text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(keys: &str) -> LoadedConfig {
        let text = format!(
            "p:\n  listen: 127.0.0.1:1\n  dyn_listen: 127.0.0.1:2\n  tokens: 7\n  servers: 127.0.0.1:3:1\n{keys}"
        );
        crate::config::check(&text).expect("valid")
    }

    #[test]
    fn only_the_file_sets_the_token() {
        let mut loaded = load("  admin_token_file: token\n");
        assert_eq!(loaded.config.admin_token_file, Some("token".into()));
        assert!(loaded.settings().iter().any(|one| one.name == "admin_token_file" && one.shown() == "token"));
        assert!(loaded.config.set_live("admin_token", "mine").is_err());
    }

    #[test]
    fn the_rate_of_copies_shows_the_default_of_the_replication() {
        for (replication, expected) in [("log", "100000"), ("plain", "25000")] {
            let settings = load(&format!("  replication: {replication}\n")).settings();
            let rate = settings.iter().find(|setting| setting.name == "heal_keys_per_second");
            assert_eq!(rate.map(Setting::shown), Some(expected));
        }
    }

    #[test]
    fn every_option_has_a_value_and_an_origin() {
        let mut loaded = load(
            "  requirepass: hush\n  kernel: {mode: off}\n  dyn_seeds:\n  - 127.0.0.2:8101:r:d:1\n  - 127.0.0.3:8101:s:d:1\n",
        );
        loaded.override_with([("workers", "3".to_owned())]);
        let settings = loaded.settings();
        let shown = |name: &str| {
            let setting = settings.iter().find(|setting| setting.name == name).expect(name);
            (setting.shown().to_owned(), setting.origin)
        };
        assert_eq!(shown("timeout"), ("5000".to_owned(), SettingOrigin::Default));
        assert_eq!(shown("listen"), ("127.0.0.1:1".to_owned(), SettingOrigin::File));
        assert_eq!(shown("kernel.mode"), ("off".to_owned(), SettingOrigin::File));
        assert_eq!(shown("workers"), ("3".to_owned(), SettingOrigin::CommandLine));
        assert_eq!(shown("dyn_seeds").0, "127.0.0.2:8101:r:d:1, 127.0.0.3:8101:s:d:1");
        assert_eq!(shown("requirepass").0, "(hidden)");
        assert_eq!(shown("admin_token").0, "");
        assert!(!format!("{settings:?}").contains("hush"));
    }

    #[test]
    fn live_options_are_taken_over_and_others_stay() {
        let mut running = load("").config;
        let other = load("  timeout: 100\n  backlog: 9\n  max_msgs: 100000\n").config;
        running.follow(&other, &["timeout", "backlog"]);
        assert_eq!((running.timeout.as_millis(), running.backlog, running.max_msgs), (100, 512, 200_000));
        for (name, text, wanted) in [
            ("timeout", "200", Ok(())),
            ("timeout", "0", Ok(())),
            ("timeout", "soon", Err("timeout is not a number")),
            ("backlog", "9", Err("backlog cannot be set while the node runs: change the file and restart the node")),
            ("nosuch", "9", Err("there is no option 'nosuch'")),
        ] {
            assert_eq!(running.set_live(name, text).map(drop), wanted.map_err(str::to_owned), "{name} {text}");
        }
        assert_eq!(running.timeout.as_millis(), 5000, "0 stands for the default");
    }
}
