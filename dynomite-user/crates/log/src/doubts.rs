//! The keys that may differ from those of the other replicas.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dynomite_base::Moment;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::position::NodeId;

/// The reason why a key needs a copy. The number says how serious it is, and files and messages hold the position in this list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Trouble {
    /// The value is one of several that are right. This replica logs an image, which all others take.
    Differs = 0,
    /// Another replica probably has a better value. This replica asks for it.
    Lacks = 2,
    /// The value is wrong. This replica asks for another one, and makes no decision until it has it.
    Tainted = 3,
    /// The value is probably right, but the replies to its last effects were lost. This replica asks for a checked one.
    Unchecked = 1,
}

#[derive(Clone, Debug)]
pub struct Doubt {
    pub trouble: Trouble,
    pub since: Moment,
    /// The replicas that have no better value.
    pub lacking: SmallVec<[NodeId; 2]>,
    /// Until this time only this replica is asked, because a comparison has chosen it.
    source: Option<(NodeId, Moment)>,
    /// False for the keys of a rebuild, which starts again after a restart.
    pub is_recorded: bool,
    /// This replica has written the key meanwhile, in effects without a probe. So the key needs an image after its copy.
    pub is_written: bool,
    /// Effects were applied on top of the wrong value, so it may contain one write twice.
    pub is_spoiled: bool,
    /// The key may have expired before an extension to this deadline, in milliseconds. 0 stands for no such extension.
    pub extended_to: u64,
    /// This datastore is known to lack the extension that another replica got too late.
    pub is_examined: bool,
    /// One of those in `lacking` has a tainted value, which may turn out to be the only one with the extension.
    pub awaits_examination: bool,
    /// Its image is due at once.
    pub is_urgent: bool,
    /// Since when no other replica is known to have a better value.
    pub unanswered_since: Option<Moment>,
}

impl Doubt {
    /// Returns true if that replica may have a better value.
    pub fn may_ask(&self, id: NodeId, now: Moment) -> bool {
        !self.lacking.contains(&id) && self.source.is_none_or(|(source, until)| source == id || until <= now)
    }
}

#[derive(Clone, Default)]
pub struct Doubts {
    keys: BTreeMap<Bytes, Doubt>,
    counts: [usize; 4],
    /// The keys among them whose value the datastore has refused.
    refused: BTreeSet<Bytes>,
}

impl Doubts {
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn count(&self, trouble: Trouble) -> usize {
        self.counts[trouble as usize]
    }

    /// Returns the number of keys for which another replica is asked.
    pub fn wanted(&self) -> usize {
        self.len() - self.count(Trouble::Differs)
    }

    pub fn get(&self, key: &[u8]) -> Option<&Doubt> {
        self.keys.get(key)
    }

    pub fn trouble(&self, key: &[u8]) -> Option<Trouble> {
        self.get(key).map(|doubt| doubt.trouble)
    }

    pub fn extended_to(&self, key: &[u8]) -> u64 {
        self.get(key).map_or(0, |doubt| doubt.extended_to)
    }

    pub fn is_wanted(&self, key: &[u8]) -> bool {
        self.trouble(key) > Some(Trouble::Differs)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &Doubt)> {
        self.keys.iter()
    }

    pub fn refused(&self) -> &BTreeSet<Bytes> {
        &self.refused
    }

    pub fn set_refused(&mut self, key: &[u8]) {
        self.refused.extend(self.keys.get_key_value(key).map(|(key, _)| key.clone()));
    }

    /// Notes a new deadline of a key. `is_late`: its previous one has passed. Returns true if the doubt has changed.
    pub fn note_extension(&mut self, key: &[u8], deadline: u64, is_late: bool) -> bool {
        let doubt = self.keys.get_mut(key).filter(|doubt| is_late || doubt.extended_to != 0);
        doubt.is_some_and(|doubt| std::mem::replace(&mut doubt.extended_to, deadline) != deadline)
    }

    /// The key has got a value that does not depend on its previous one. Returns true if its doubt has changed.
    #[inline]
    pub fn note_overwrite(&mut self, key: &[u8]) -> bool {
        let Some(doubt) = self.keys.get_mut(key) else { return false };
        self.refused.remove(key) | (std::mem::take(&mut doubt.extended_to) != 0)
    }

    pub fn set_examined(&mut self, key: &[u8]) {
        self.keys.get_mut(key).into_iter().for_each(|doubt| doubt.is_examined = true);
    }

    pub fn hurry(&mut self, key: &[u8]) {
        self.keys.get_mut(key).into_iter().for_each(|doubt| doubt.is_urgent = true);
    }

    pub fn set_source(&mut self, key: &[u8], source: NodeId, until: Moment) {
        self.keys.get_mut(key).into_iter().for_each(|doubt| doubt.source = Some((source, until)));
    }

    /// Notes that a replica has no better value, because of this trouble. Returns true if that is news.
    pub fn note_lacking(&mut self, key: &[u8], id: NodeId, trouble: Option<Trouble>) -> bool {
        let Some(doubt) = self.keys.get_mut(key).filter(|doubt| !doubt.lacking.contains(&id)) else { return false };
        doubt.lacking.push(id);
        doubt.awaits_examination |= trouble > Some(doubt.trouble) && trouble == Some(Trouble::Tainted);
        true
    }

    /// Notes a write of this replica. Returns true if the key's value is known to be wrong.
    pub fn note_write(&mut self, key: &[u8]) -> bool {
        let wanted = self.keys.get_mut(key).filter(|doubt| doubt.trouble != Trouble::Differs);
        wanted.map(|doubt| doubt.is_written = true).is_some()
    }

    /// Notes an effect of another replica.
    #[inline]
    pub fn note_effect(&mut self, key: &[u8]) {
        if self.count(Trouble::Tainted) > 0
            && let Some(doubt) = self.keys.get_mut(key)
        {
            doubt.is_spoiled |= doubt.trouble == Trouble::Tainted;
        }
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&Bytes, &mut Doubt)> {
        self.keys.iter_mut()
    }

    pub fn forget_answers(&mut self) {
        self.keys.values_mut().for_each(|doubt| (doubt.lacking, doubt.awaits_examination) = Default::default());
    }

    /// Returns true if the trouble of the key has grown, or is not recorded yet.
    pub fn raise(&mut self, key: &[u8], trouble: Trouble, is_recorded: bool, now: Moment) -> bool {
        let Some(doubt) = self.keys.get_mut(key) else {
            self.counts[trouble as usize] += 1;
            let doubt = Doubt {
                trouble,
                since: now,
                lacking: SmallVec::new(),
                source: None,
                is_recorded,
                is_written: false,
                is_spoiled: false,
                extended_to: 0,
                is_examined: false,
                awaits_examination: false,
                is_urgent: false,
                unanswered_since: None,
            };
            self.keys.insert(Bytes::copy_from_slice(key), doubt);
            return true;
        };
        let is_news = doubt.trouble < trouble || is_recorded && !doubt.is_recorded;
        if doubt.trouble < trouble {
            // A value that was no better before may be better now.
            doubt.lacking.clear();
        }
        self.counts[doubt.trouble as usize] -= 1;
        doubt.trouble = doubt.trouble.max(trouble);
        doubt.is_recorded |= is_recorded;
        self.counts[doubt.trouble as usize] += 1;
        is_news
    }

    pub fn remove(&mut self, key: &[u8]) -> Option<Doubt> {
        self.refused.remove(key);
        self.keys.remove(key).inspect(|doubt| self.counts[doubt.trouble as usize] -= 1)
    }
}
