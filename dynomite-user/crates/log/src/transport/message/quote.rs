//! A follower still has the long values of the calls that it has forwarded. So the leader's append to that follower *quotes*
//! them: it names their places in the calls, and does not carry them back.

use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Append, Message};
use crate::model::entry::Term;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quote {
    /// The id of the call, and the value's place in its frames.
    pub call: u64,
    pub range: Range<usize>,
    /// The position of the value in the effects of its entry.
    pub at: usize,
    pub checksum: u32,
}

/// An append whose last entry lacks the quoted values, which are in the order of their positions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QuotingAppend {
    /// The whole append keeps this box.
    pub(super) append: Box<Append>,
    is_quiet: bool,
    quotes: Vec<Quote>,
}

impl Append {
    /// The quotes belong to the last entry.
    pub fn into_message(mut self, is_quiet: bool, quotes: Vec<Quote>) -> Message {
        if let Some(entry) = self.entries.last_mut().filter(|_| !quotes.is_empty()) {
            let mut rest = Vec::new();
            let mut from = 0;
            for quote in &quotes {
                rest.extend_from_slice(&entry.effects[from..quote.at]);
                from = quote.at + quote.range.len();
            }
            rest.extend_from_slice(&entry.effects[from..]);
            Arc::make_mut(entry).effects = rest.into();
        }
        let (synced, append) = (self.synced.take(), Box::new(self));
        match synced {
            Some(synced) => Message::SyncingAppend(QuotingAppend { append, is_quiet, quotes }, synced),
            None if quotes.is_empty() || append.entries.is_empty() => append.into_whole(is_quiet),
            None => Message::QuotingAppend(QuotingAppend { append, is_quiet, quotes }),
        }
    }

    fn into_whole(self: Box<Append>, is_quiet: bool) -> Message {
        if is_quiet { Message::QuietAppend(self) } else { Message::Append(self) }
    }
}

impl QuotingAppend {
    pub fn term(&self) -> Term {
        self.append.term
    }

    /// Returns the whole append. `None`: a call has ended or differs. The follower then gets the entry as after a lost message.
    pub fn complete<'a>(mut self, frames_of: impl Fn(u64) -> Option<&'a [u8]>) -> Option<Message> {
        let Some(entry) = self.append.entries.last_mut().filter(|_| !self.quotes.is_empty()) else {
            return Some(self.append.into_whole(self.is_quiet));
        };
        let mut rest = &entry.effects[..];
        let mut parts = Vec::new();
        let mut length = 0;
        for quote in &self.quotes {
            let value = frames_of(quote.call)?.get(quote.range.clone())?;
            if crc32fast::hash(value) != quote.checksum {
                return None;
            }
            parts.extend([rest.split_off(..quote.at.checked_sub(length)?)?, value]);
            length = quote.at + value.len();
        }
        parts.push(rest);
        Arc::make_mut(entry).effects = parts.concat().into();
        Some(self.append.into_whole(self.is_quiet))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::entry::Entry;

    #[test]
    fn only_the_quoted_bytes_complete_an_append() {
        let (origin, seen, term, base, previous) = Default::default();
        let effects = "<first|second>".into();
        let entries =
            smallvec::SmallVec::from([
                Entry { origin, number: 1, micros: 0, shard: 0, seen, decision: None, effects }.into()
            ]);
        let append = Append { term, round: 0, committed: 0, base, previous, entries, synced: None };
        let frames = b"a second, a first";
        let quote =
            |range: Range<usize>, at| Quote { call: 7, checksum: crc32fast::hash(&frames[range.clone()]), range, at };
        let Message::QuotingAppend(short) = append.clone().into_message(true, vec![quote(12..17, 1), quote(2..8, 7)])
        else {
            panic!("the append has no quotes");
        };
        assert_eq!(short.append.entries[0].effects, "<|>");
        assert_eq!(short.clone().complete(|_| Some(frames)), Some(Message::QuietAppend(Box::new(append))));
        for other in [None, Some(&b"a second"[..]), Some(b"a second, a third")] {
            assert_eq!(short.clone().complete(|_| other), None);
        }
    }
}
