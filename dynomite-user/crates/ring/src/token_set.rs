//! A set of tokens, as sorted ranges.

use std::sync::Arc;

use md5::{Digest as _, Md5};

use crate::Token;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenSet {
    id: u64,
    /// The first and the last token of each range. No two ranges touch.
    ranges: Arc<[(u32, u32)]>,
}

impl Default for TokenSet {
    fn default() -> TokenSet {
        TokenSet::new([])
    }
}

impl TokenSet {
    /// Each range has its first and its last token. The ranges may have any order, and may overlap.
    pub fn new(ranges: impl IntoIterator<Item = (u32, u32)>) -> TokenSet {
        let mut ranges: Vec<(u32, u32)> = ranges.into_iter().filter(|(first, last)| first <= last).collect();
        ranges.sort_unstable();
        ranges.dedup_by(|next, before| {
            let touches = next.0 <= before.1.saturating_add(1);
            before.1 = if touches { before.1.max(next.1) } else { before.1 };
            touches
        });
        let mut digest = Md5::new();
        ranges.iter().flat_map(|(first, last)| [first, last]).for_each(|token| digest.update(token.to_le_bytes()));
        let id = digest.finalize().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte));
        TokenSet { id, ranges: ranges.into() }
    }

    pub fn all() -> TokenSet {
        TokenSet::new([(0, u32::MAX)])
    }

    /// Returns a number that is equal for equal sets, at every node and in every release.
    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn ranges(&self) -> &[(u32, u32)] {
        &self.ranges
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the number of tokens.
    pub fn size(&self) -> u64 {
        self.ranges.iter().map(|(first, last)| u64::from(last - first) + 1).sum()
    }

    /// Returns the first range that does not end before the token.
    #[inline]
    fn range_from(&self, token: u32) -> Option<(u32, u32)> {
        self.ranges.get(self.ranges.partition_point(|(_, last)| *last < token)).copied()
    }

    #[inline]
    pub fn contains(&self, token: Token) -> bool {
        self.range_from(token.0).is_some_and(|(first, _)| first <= token.0)
    }

    pub fn includes(&self, other: &TokenSet) -> bool {
        other
            .ranges
            .iter()
            .all(|(first, last)| self.range_from(*first).is_some_and(|own| own.0 <= *first && *last <= own.1))
    }

    pub fn overlaps(&self, other: &TokenSet) -> bool {
        other.ranges.iter().any(|(first, last)| self.range_from(*first).is_some_and(|own| own.0 <= *last))
    }

    /// Returns true if the other set has some of these tokens, but not all.
    pub fn is_cut_by(&self, other: &TokenSet) -> bool {
        other.overlaps(self) && !other.includes(self)
    }

    fn gaps(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        let firsts = [Some(0)].into_iter().chain(self.ranges.iter().map(|(_, last)| last.checked_add(1)));
        let lasts = self.ranges.iter().map(|(first, _)| first.checked_sub(1)).chain([Some(u32::MAX)]);
        firsts.zip(lasts).filter_map(|(first, last)| first.zip(last))
    }

    pub fn without(&self, other: &TokenSet) -> TokenSet {
        TokenSet::new(TokenSet::new(self.gaps().chain(other.ranges.iter().copied())).gaps())
    }

    /// Returns the tokens that the other set has too, and the rest.
    pub fn cut(&self, other: &TokenSet) -> [TokenSet; 2] {
        let rest = self.without(other);
        [self.without(&rest), rest]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The tokens at both ends of the ring.
    fn token(at: u32) -> u32 {
        if at < 8 { at } else { u32::MAX - (15 - at) }
    }

    fn set(bits: u16) -> TokenSet {
        TokenSet::new((0..16).rev().filter(|at| bits >> at & 1 == 1).map(|at| (token(at), token(at))))
    }

    proptest! {
        #[test]
        fn it_behaves_as_a_set_of_bits(one: u16, other: u16) {
            prop_assert_eq!(set(one).cut(&set(other)), [set(one & other), set(one & !other)]);
            prop_assert_eq!(set(one).overlaps(&set(other)), one & other != 0);
            prop_assert!(set(one | other).includes(&set(other)));
            prop_assert_eq!(set(one).includes(&set(other)), one & other == other);
            prop_assert_eq!(set(one).size(), u64::from(one.count_ones()));
            prop_assert!((0..16).all(|at| set(one).contains(Token(token(at))) == (one >> at & 1 == 1)));
        }
    }

    #[test]
    fn the_id_names_files_and_must_not_change() {
        assert_eq!(TokenSet::new([(0, 9), (5, u32::MAX)]).id(), 0x7a44_63a9_78ae_7b6e);
    }
}
