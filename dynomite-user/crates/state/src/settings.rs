//! The options of the configuration as an operator sees them: texts, with their origin.
//! Knows nothing of: what an option means.

use std::fmt;

#[derive(Clone, PartialEq, Eq)]
pub struct Setting {
    /// Options inside of others have names such as `kernel.mode`.
    pub name: String,
    value: String,
    pub origin: SettingOrigin,
    is_secret: bool,
    /// It can be changed while the node runs.
    pub is_live: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingOrigin {
    Default,
    File,
    CommandLine,
    /// An operator has changed it since the start.
    Runtime,
}

impl SettingOrigin {
    pub fn name(self) -> &'static str {
        match self {
            SettingOrigin::Default => "default",
            SettingOrigin::File => "file",
            SettingOrigin::CommandLine => "command line",
            SettingOrigin::Runtime => "run time",
        }
    }
}

impl Setting {
    pub fn new(name: &str, value: String, origin: SettingOrigin, is_secret: bool, is_live: bool) -> Setting {
        Setting { name: name.to_owned(), value, origin, is_secret, is_live }
    }

    /// Secrets are hidden. An unset option is empty.
    pub fn shown(&self) -> &str {
        if self.is_secret && !self.value.is_empty() { "(hidden)" } else { &self.value }
    }

    /// Returns true if both have the same value, whatever its origin.
    pub fn is_same(&self, other: &Setting) -> bool {
        self.value == other.value
    }

    /// An operator has set it.
    pub fn change(&mut self, value: &str) {
        if self.value != value {
            (self.value, self.origin) = (value.to_owned(), SettingOrigin::Runtime);
        }
    }
}

impl fmt::Debug for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} ({})", self.name, self.shown(), self.origin.name())
    }
}

/// An option whose value is another one in the file than in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    pub before: Setting,
    pub after: Setting,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Difference { before, after } = self;
        let shown = |setting: &Setting| if setting.value.is_empty() { "unset" } else { setting.shown() }.to_owned();
        let note = if after.is_live { "" } else { " needs a restart" };
        // Of two lists with common entries, only the others are shown.
        let [old, new] = [before, after].map(|setting| setting.shown().split(", ").collect::<Vec<_>>());
        let removed = old.iter().filter(|entry| !new.contains(entry)).map(|entry| format!("-{entry}"));
        let added = new.iter().filter(|entry| !old.contains(entry)).map(|entry| format!("+{entry}"));
        let changes: Vec<String> = removed.chain(added).collect();
        if (1..old.len() + new.len()).contains(&changes.len()) {
            return write!(f, "{}: {}{note}", after.name, changes.join(" "));
        }
        write!(f, "{}: {} -> {}{note}", after.name, shown(before), shown(after))
    }
}

/// Returns what is different. Both lists have all options in the same order.
pub fn differences(before: &[Setting], after: &[Setting]) -> Vec<Difference> {
    let pairs = before.iter().zip(after).filter(|(before, after)| !before.is_same(after));
    pairs.map(|(before, after)| Difference { before: before.clone(), after: after.clone() }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_config_difference_names_the_action_and_hides_secrets() {
        let setting = |name: &str, value: &str, is_secret, is_live| {
            Setting::new(name, value.to_owned(), SettingOrigin::File, is_secret, is_live)
        };
        let before =
            [("a", "1", false, true), ("b", "", false, false), ("c", "x", true, true), ("d", "1", false, true)];
        let after =
            [("a", "2", false, true), ("b", "1", false, false), ("c", "y", true, true), ("d", "1", false, true)];
        let [before, after] = [before, after].map(|list| list.map(|(name, value, s, l)| setting(name, value, s, l)));
        let shown: Vec<String> = differences(&before, &after).iter().map(ToString::to_string).collect();
        assert_eq!(shown, ["a: 1 -> 2", "b: unset -> 1 needs a restart", "c: (hidden) -> (hidden)"]);
        let [before, after] = ["a, b, c", "a, c, d"].map(|list| setting("seeds", list, false, true));
        assert_eq!(Difference { before, after }.to_string(), "seeds: -b +d");
    }
}
