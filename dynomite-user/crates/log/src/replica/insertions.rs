//! Concurrent entries of streams. An insertion rewrites the end of its stream, so a batch makes one for many entries.

use std::collections::BTreeMap;

use bytes::Bytes;
use dynomite_protocol::resp::arguments::Arguments;

use super::apply::Step;
use super::batches::Flight;
use crate::effect::{Effect, Kind};

/// An insertion counts as so many commands toward the size of a batch.
const COMMANDS: usize = 512;
/// An entry with more words may be too large for a script, and must not make other entries fail.
const WORDS_MAX: usize = 7000;

#[derive(Clone, Default)]
pub struct Insertions {
    /// The XADDs and XTRIMs of each stream that the batch does not have yet.
    waiting: BTreeMap<Bytes, Vec<Effect>>,
    /// The numbers of insertions, and of the further effects in them.
    count: usize,
    joined: usize,
}

fn is_trim(effect: &Effect) -> bool {
    Arguments::of(&effect.command).next().is_some_and(|name| name.eq_ignore_ascii_case(b"XTRIM"))
}

fn is_small_entry(effect: &Effect) -> bool {
    effect.head.kind == Kind::StreamAdd && Arguments::of(&effect.command).nth(WORDS_MAX).is_none()
}

impl Insertions {
    /// Returns the number of commands that take as long as these insertions may.
    pub fn cost(&self) -> usize {
        COMMANDS * self.count + self.joined
    }

    /// Begins an insertion with this XADD.
    pub fn begin(&mut self, effect: &Effect) {
        self.count += 1;
        self.waiting.insert(effect.key.clone(), vec![effect.clone()]);
    }

    /// Returns true if the effect has joined those that wait. Otherwise those must be pushed before it.
    #[inline]
    pub fn join(&mut self, effect: &Effect) -> bool {
        let Some(waiting) = self.waiting.get_mut(&effect.key) else { return false };
        match &waiting[..] {
            // The same trim behind the next entry removes all that the earlier one would.
            [.., trim, _] if is_trim(effect) && trim.command == effect.command => {
                self.count -= usize::from(!is_trim(&waiting[waiting.len() - 1]));
                waiting.remove(waiting.len() - 2);
            }
            _ if is_trim(effect) => {}
            [.., last] if is_small_entry(effect) => self.count += usize::from(!is_small_entry(last)),
            _ => return false,
        }
        waiting.push(effect.clone());
        self.joined += 1;
        true
    }
}

impl Flight {
    /// Adds the commands for the waiting effects of a key.
    #[inline]
    pub fn push_insertions_of(&mut self, key: &Bytes) {
        let Some(waiting) = self.insertions.waiting.remove(key) else { return };
        let bare = self.batch.select_for(key);
        for run in waiting.chunk_by(|one, next| is_small_entry(one) && is_small_entry(next)) {
            match is_trim(&run[0]) {
                true => self.batch.push(&run[0].command),
                false => self.batch.push_insertion(bare, run.iter().map(|effect| &effect.command[..])),
            }
            self.steps.push(Step::Effect { key: key.clone(), is_concurrent: true, overwrites: false });
        }
    }

    pub fn push_insertions(&mut self) {
        while let Some(key) = self.insertions.waiting.keys().next().cloned() {
            self.push_insertions_of(&key);
        }
    }
}
