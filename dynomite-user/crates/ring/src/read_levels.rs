//! The option `read_consistency_by_prefix`: the keys that begin with some texts have read levels of their own.

use dynomite_common::permit::Exclusions;

use crate::ConsistencyLevel;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadLevels {
    /// The longest prefix comes first, and counts.
    levels: Vec<(String, ConsistencyLevel)>,
    quorum_keys: Option<Box<Exclusions>>,
}

impl ReadLevels {
    /// Takes `PREFIX=LEVEL`. The error completes a sentence about the option.
    pub fn add(&mut self, text: &str) -> Result<(), &'static str> {
        let (prefix, level) = text.rsplit_once('=').ok_or("takes PREFIX=LEVEL, such as 'cache:=dc_one'")?;
        let level = level.parse().map_err(|_| "has a level that read_consistency does not take")?;
        if prefix.is_empty() || prefix.ends_with('*') {
            return Err("takes the first characters of keys, without a wildcard");
        }
        if self.levels.iter().any(|(other, _)| other == prefix) {
            return Err("has a prefix twice");
        }
        self.levels.push((prefix.to_owned(), level));
        self.levels.sort_by(|(one, _), (other, _)| (other.len(), one).cmp(&(one.len(), other)));
        let at_quorum = self.levels.iter().filter(|(_, level)| *level != ConsistencyLevel::DcOne);
        let prefixes: Vec<&[u8]> = at_quorum.map(|(prefix, _)| prefix.as_bytes()).collect();
        self.quorum_keys = Exclusions::covering(&prefixes).map(Box::new);
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.levels.is_empty()
    }

    pub fn of_key(&self, key: &[u8]) -> Option<ConsistencyLevel> {
        self.levels.iter().find(|(prefix, _)| key.starts_with(prefix.as_bytes())).map(|(_, level)| *level)
    }

    /// Returns true if the keys of some prefix are read above `dc_one`.
    pub fn has_quorum(&self) -> bool {
        self.levels.iter().any(|(_, level)| *level != ConsistencyLevel::DcOne)
    }

    /// Returns the prefixes that are read above `dc_one` in the kernel's form, or `None` if the kernel cannot hold them.
    pub fn quorum_keys(&self) -> Option<&Exclusions> {
        self.quorum_keys.as_deref()
    }

    /// Returns the prefixes all of whose keys are read at `dc_one`, the shortest first.
    pub fn at_dc_one(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let is_weak = |prefix: &&str| {
            self.levels.iter().all(|(longer, level)| *level == ConsistencyLevel::DcOne || !longer.starts_with(prefix))
        };
        self.levels.iter().rev().map(|(prefix, _)| prefix.as_str()).filter(is_weak).map(str::as_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ConsistencyLevel::{DcOne, DcQuorum};

    #[test]
    fn the_longest_prefix_counts() {
        let mut levels = ReadLevels::default();
        ["c:lock:=dc_quorum", "c:=dc_one", "a=b=DC_ONE"].into_iter().for_each(|text| levels.add(text).unwrap());
        let found = ["c:1", "c:lock:1", "c", "a=b"].map(|key| levels.of_key(key.as_bytes()));
        assert_eq!(found, [Some(DcOne), Some(DcQuorum), None, Some(DcOne)]);
        assert!(levels.at_dc_one().eq([b"a=b"]));
        for text in ["c:", "c:=dc_one", "d:=one", "=dc_one", "d*=dc_one"] {
            assert!(levels.add(text).is_err(), "{text}");
        }
    }
}
