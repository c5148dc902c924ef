//! Finds top-level modules of a crate that use each other, directly or through others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// For each top-level module, the others that its files name.
#[derive(Default)]
pub struct Uses(BTreeMap<String, BTreeSet<String>>);

impl Uses {
    /// `path` is relative to the crate's sources. Unit tests may use anything.
    pub fn add(&mut self, path: &Path, text: &str) {
        let module = path.iter().next().and_then(|first| Path::new(first).file_stem()?.to_str()).unwrap_or_default();
        let code = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        let names = code
            .split("crate::")
            .skip(1)
            .filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next());
        self.0.entry(module.to_owned()).or_default().extend(names.filter(|name| *name != module).map(str::to_owned));
    }

    /// Returns the modules that are part of a cycle, or use one.
    pub fn in_cycles(mut self) -> Vec<String> {
        loop {
            let is_leaf = |used: &BTreeSet<String>| used.iter().all(|name| !self.0.contains_key(name));
            let Some(leaf) = self.0.iter().find(|(_, used)| is_leaf(used)).map(|(name, _)| name.clone()) else {
                return self.0.into_keys().collect();
            };
            self.0.remove(&leaf);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cycle_through_a_submodule_is_found() {
        let check = |last: &str| {
            let mut uses = Uses::default();
            let files =
                [("a.rs", "use crate::b::B;"), ("b/inner.rs", "use crate::b::X; crate::c::f()"), ("c.rs", last)];
            files.iter().for_each(|(path, text)| uses.add(Path::new(path), text));
            uses.in_cycles()
        };
        assert_eq!(check("#[cfg(test)]\nmod tests { use crate::a; }"), [""; 0]);
        assert_eq!(check("use crate::a::A;"), ["a", "b", "c"]);
    }
}
