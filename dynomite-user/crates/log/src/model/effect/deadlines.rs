//! The deadlines of keys and fields that effects set, and those that they replace.

use std::collections::HashMap;

use bytes::Bytes;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;

use super::{Effect, Effects, Kind, fields};
use crate::model::checkpoint::FAR;

/// A key or one of its fields, with a deadline in milliseconds.
#[derive(Clone, Hash)]
pub struct Timed {
    pub key: Bytes,
    pub field: Option<Bytes>,
    pub deadline: u64,
}

/// An effect that has found a deadline, and that needs its key or field to be alive.
pub struct Replacement {
    pub found: Timed,
    /// The new deadline. `u64::MAX`: there is none, or the effect computes another key from this one.
    pub next: u64,
    pub is_source: bool,
    /// See `Effect::offset_in`.
    pub offset: usize,
}

const FIELD_DEADLINE: &[u8] = b"*6\r\n$10\r\nHPEXPIREAT\r\n";
const FIELD_PERSIST: &[u8] = b"*5\r\n$8\r\nHPERSIST\r\n";

impl Effect {
    /// Returns the position of the command among the effects of its entry.
    pub fn offset_in(&self, effects: &Bytes) -> usize {
        self.command.as_ptr().addr().wrapping_sub(effects.as_ptr().addr())
    }

    /// Returns the deadline that the effect gives its key or a field.
    #[inline]
    pub fn timed(&self) -> Option<Timed> {
        if let Some(deadline) = self.head.deadline {
            return Some(Timed { key: self.key.clone(), field: None, deadline });
        }
        let deadline = self.command.starts_with(FIELD_DEADLINE).then(|| fields::deadline_in(&self.command))??;
        Some(Timed { key: self.key.clone(), field: self.last_word(), deadline })
    }

    /// Returns the command with `FAR` in place of the deadline of `timed`.
    pub fn with_far_deadline(&self) -> Bytes {
        let (mut words, far): (Vec<&[u8]>, _) = (Arguments::of(&self.command).collect(), FAR.to_string());
        let (at, mut changed) =
            (if self.command.starts_with(FIELD_DEADLINE) { 2 } else { words.len() - 1 }, Vec::new());
        words[at] = far.as_bytes();
        encode::command(&words, &mut changed);
        changed.into()
    }

    fn last_word(&self) -> Option<Bytes> {
        Arguments::of(&self.command).last().map(|word| self.command.slice_ref(word))
    }
}

/// Returns the replacements among the effects of an entry.
pub fn replacements(effects: &Bytes) -> impl Iterator<Item = Replacement> {
    let mut probed_fields = HashMap::new();
    Effects::of(effects).with_sources().filter_map(move |effect| {
        let (field, found, next) = match effect.head.kind {
            Kind::Deadline | Kind::Source => (None, effect.head.probe, effect.head.deadline),
            Kind::FieldProbe => {
                probed_fields.insert((effect.key.clone(), effect.last_word()), effect.head.probe);
                return None;
            }
            Kind::Other if [FIELD_DEADLINE, FIELD_PERSIST].iter().any(|start| effect.command.starts_with(start)) => {
                let found = probed_fields.remove(&(effect.key.clone(), effect.last_word()))?;
                (effect.last_word(), found, fields::deadline_in(&effect.command))
            }
            _ => return None,
        };
        Some(Replacement {
            next: next.unwrap_or(u64::MAX),
            is_source: effect.head.kind == Kind::Source,
            offset: effect.offset_in(effects),
            found: Timed { key: effect.key, field, deadline: u64::try_from(found).ok()? },
        })
    })
}
