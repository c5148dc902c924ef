//! The texts of clients' scripts, by their digests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::script_digest::{Sha, sha};

/// If clients send more than this, older scripts must be loaded again.
const TEXTS_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    pub text: Arc<[u8]>,
    /// SCRIPT LOAD has brought it, so its clients may not know how to send it again.
    pub is_loaded: bool,
}

/// The changes that a copy of the texts lacks.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ScriptChanges {
    /// The copy must be emptied first.
    pub is_replaced: bool,
    pub added: Vec<(Sha, Script)>,
}

#[derive(Debug, Default)]
pub struct Texts {
    by_sha: BTreeMap<Sha, Script>,
    /// Most scripts come again and again, and this lookup is faster than their digest.
    texts: BTreeSet<Arc<[u8]>>,
    bytes: usize,
    unsaved: Vec<Sha>,
    has_removed: bool,
}

impl Texts {
    /// Returns true if that is a change.
    pub fn insert(&mut self, text: &[u8], is_loaded: bool) -> bool {
        if !is_loaded && self.texts.contains(text) {
            return false;
        }
        let digest = sha(text);
        match self.by_sha.get_mut(&digest) {
            Some(known) if known.is_loaded => return false,
            Some(known) => known.is_loaded = true,
            None => self.add(digest, Script { text: text.into(), is_loaded }),
        }
        self.unsaved.push(digest);
        true
    }

    /// Takes a script from the copy.
    pub fn restore(&mut self, script: Script) {
        if !self.texts.contains(&script.text) {
            self.add(sha(&script.text), script);
        }
    }

    fn add(&mut self, digest: Sha, script: Script) {
        if self.bytes + script.text.len() > TEXTS_BYTES_MAX {
            self.retain(|known| known.is_loaded);
            if self.bytes > TEXTS_BYTES_MAX / 2 || self.bytes + script.text.len() > TEXTS_BYTES_MAX {
                self.clear();
            }
        }
        self.bytes += script.text.len();
        self.texts.insert(script.text.clone());
        self.by_sha.insert(digest, script);
    }

    fn retain(&mut self, stays: impl Fn(&Script) -> bool) {
        self.by_sha.retain(|_, script| stays(script));
        self.texts = self.by_sha.values().map(|script| script.text.clone()).collect();
        self.bytes = self.texts.iter().map(|text| text.len()).sum();
        self.has_removed = true;
        self.mark_unsaved();
    }

    pub fn clear(&mut self) {
        self.retain(|_| false);
    }

    pub fn count(&self) -> usize {
        self.by_sha.len()
    }

    /// The copy may lack any script.
    pub fn mark_unsaved(&mut self) {
        self.unsaved = self.by_sha.keys().copied().collect();
    }

    /// The copy has not got these changes.
    pub fn give_back(&mut self, changes: &ScriptChanges) {
        self.has_removed |= changes.is_replaced;
        self.mark_unsaved();
    }

    pub fn has_changes(&self) -> bool {
        self.has_removed || !self.unsaved.is_empty()
    }

    pub fn take_changes(&mut self) -> ScriptChanges {
        let unsaved = std::mem::take(&mut self.unsaved).into_iter();
        let added = unsaved.filter_map(|digest| Some((digest, self.by_sha.get(&digest)?.clone()))).collect();
        ScriptChanges { is_replaced: std::mem::take(&mut self.has_removed), added }
    }

    /// Returns the commands that load all scripts.
    pub fn loads(&self) -> Vec<Vec<u8>> {
        let load = |Script { text, .. }: &Script| {
            let mut frame = Vec::with_capacity(text.len() + 64);
            encode::array_head(3, &mut frame);
            [&b"SCRIPT"[..], b"LOAD", text].iter().for_each(|word| encode::bulk(word, &mut frame));
            frame
        };
        self.by_sha.values().map(load).collect()
    }

    pub fn get(&self, sha: &[u8]) -> Option<Arc<[u8]>> {
        let sha: Sha = sha.to_ascii_lowercase().try_into().ok()?;
        self.by_sha.get(&sha).map(|script| script.text.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_that_become_too_many_are_forgotten() {
        let mut texts = Texts::default();
        let many: Vec<Vec<u8>> = (0..3u8).map(|n| vec![n; TEXTS_BYTES_MAX / 2]).collect();
        many.iter().for_each(|text| _ = texts.insert(text, true));
        assert_eq!(many.iter().filter(|text| texts.get(&sha(text)).is_some()).count(), 1);
        assert_eq!(texts.bytes, TEXTS_BYTES_MAX / 2);
    }

    #[test]
    fn texts_of_eval_are_forgotten_before_loaded_ones() {
        let mut texts = Texts::default();
        assert!(texts.insert(b"loaded", false) && texts.insert(b"loaded", true) && !texts.insert(b"loaded", true));
        assert!(!texts.take_changes().is_replaced && !texts.has_changes());
        (0..3u8).for_each(|n| _ = texts.insert(&vec![n; TEXTS_BYTES_MAX / 3], false));
        assert!(texts.get(&sha(b"loaded")).is_some());
        let changes = texts.take_changes();
        assert_eq!((changes.is_replaced, changes.added.len(), texts.count()), (true, 2, 2));
    }
}
