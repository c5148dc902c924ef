//! The *ancestors* of a log: the logs of the parts that were merged into its shard. Their files stay, before the log's own ones,
//! until the datastore has saved. A datastore that restarts from an earlier save gets their entries first.
//!
//! The parts have used the same numbers for different entries. So an ancestor serves only a shard that lies within its tokens.

use dynomite_ring::TokenSet;
use serde::{Deserialize, Serialize};

use crate::model::marker::{Lineage, Marker};
use crate::model::position::Vector;
use crate::storage::file_start::FileStart;

/// The content of a sealed marker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seal {
    pub lineage: Lineage,
    pub applied: Vector,
}

impl Seal {
    pub fn of(marker: &Marker) -> Seal {
        Seal { lineage: marker.lineage, applied: marker.applied.clone() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ancestor {
    /// Those of its tokens that the shard has.
    pub ranges: Vec<(u32, u32)>,
    pub files: Vec<FileStart>,
    pub end: Seal,
    /// The start of the next log. No write of these tokens lies between `end` and this position.
    pub next: Seal,
}

impl Ancestor {
    fn tokens(&self) -> TokenSet {
        TokenSet::new(self.ranges.iter().copied())
    }
}

#[derive(Clone, Default)]
pub(crate) struct Ancestors {
    /// In the order of their files. The ancestors of one token follow each other in the order of time.
    all: Vec<Ancestor>,
    /// So many last ones lead to the present log by replays alone. See `select`.
    usable: usize,
}

impl Ancestors {
    pub fn new(all: Vec<Ancestor>) -> Ancestors {
        Ancestors { all, usable: 0 }
    }

    pub fn all(&self) -> &[Ancestor] {
        &self.all
    }

    pub fn files(&self) -> impl Iterator<Item = &FileStart> {
        self.all.iter().flat_map(|one| &one.files)
    }

    fn usable(&self) -> &[Ancestor] {
        &self.all[self.all.len() - self.usable..]
    }

    /// Returns true if a datastore at this position is from before a merge.
    pub fn are_needed_at(&self, applied: &Vector) -> bool {
        self.all.iter().any(|one| !applied.includes(&one.next.applied))
    }

    pub fn have_written(&self, marker: &Marker) -> bool {
        self.all.iter().any(|one| one.end.lineage.log == marker.lineage.log)
    }

    /// Returns a marker for an empty datastore, if the files begin with the first entry of the cluster.
    pub fn first_marker(&self) -> Option<Marker> {
        let first = self.all.iter().find(|one| one.files.first().is_some_and(|file| file.logged.is_empty()))?;
        Some(Marker { lineage: first.end.lineage, is_whole: true, ..Marker::default() })
    }

    /// Returns the marker at which the last ancestor has ended, if that one had all these tokens.
    pub fn last_marker(&self, tokens: &TokenSet) -> Option<Marker> {
        let Seal { lineage, applied } = self.all.last().filter(|last| last.tokens() == *tokens)?.end.clone();
        Some(Marker { lineage, is_whole: true, is_sealed: true, applied, ..Marker::default() })
    }

    /// Returns the tokens of an ancestor that a datastore at this position needs, and that has only some of the shard's tokens.
    pub fn cutting(&self, tokens: &TokenSet, applied: &Vector) -> Option<TokenSet> {
        let needed = self.all.iter().filter(|one| !applied.includes(&one.next.applied));
        needed.map(Ancestor::tokens).find(|own| tokens.is_cut_by(own))
    }

    /// The new log goes on from this marker. After an aborted merge that is the marker of the part.
    pub fn continue_from(&mut self, sealed: &Marker) {
        if let Some(last) = self.all.last_mut()
            && last.end == Seal::of(sealed)
        {
            last.next = last.end.clone();
        }
    }

    /// Finds the usable ancestors for a shard whose log has this lineage. Only the replay of a reload passes the copy of a key.
    pub fn select(&mut self, tokens: &TokenSet, mut lineage: Lineage, is_reloaded: bool) {
        self.usable = 0;
        for one in self.all.iter().rev() {
            let leads_on = one.next.lineage == lineage || is_reloaded && one.next.lineage.log == lineage.log;
            if one.tokens() != *tokens || !leads_on {
                break;
            }
            self.usable += 1;
            lineage = one.end.lineage;
        }
    }

    /// Returns true if a usable ancestor has written the marker, and has copied no key since that a replay would miss.
    pub fn can_replay_from(&self, marker: &Marker, is_reloaded: bool) -> bool {
        self.usable().iter().any(|Ancestor { end, .. }| {
            end.lineage.log == marker.lineage.log
                && (end.lineage.copies <= marker.lineage.copies || is_reloaded)
                && end.applied.includes(&marker.applied)
        })
    }

    /// Moves a position at the end of a usable ancestor to the start of the next log.
    pub fn pass_ends(&self, applied: &mut Vector) {
        for one in self.usable() {
            if applied.includes(&one.end.applied) {
                applied.join(&one.next.applied);
            }
        }
    }

    /// Returns the usable ancestor in which this position lies, and the number of files that it and the later ones have.
    pub fn containing(&self, applied: &Vector) -> Option<(&Ancestor, usize)> {
        let at = self.usable().iter().position(|one| !applied.includes(&one.next.applied))?;
        let rest = &self.usable()[at..];
        Some((&rest[0], rest.iter().map(|one| one.files.len()).sum()))
    }

    /// Keeps the ancestors of a part of the shard. Returns for each previous file whether it stays.
    pub fn divide(&mut self, part: &TokenSet) -> Vec<bool> {
        let mut stays = Vec::new();
        for one in &mut self.all {
            let whole = one.tokens();
            let common = whole.without(&whole.without(part));
            stays.extend(std::iter::repeat_n(!common.is_empty(), one.files.len()));
            for file in &mut one.files {
                file.share(&whole, &common);
            }
            one.ranges = common.ranges().to_vec();
        }
        self.all.retain(|one| !one.ranges.is_empty());
        stays
    }
}
