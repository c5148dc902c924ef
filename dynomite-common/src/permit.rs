//! The part of a user's permissions that the kernel checks: a set of commands, and a few prefixes of keys. The daemon checks every
//! request beyond that part.

use crate::flow::Count;
use crate::limits::COMMANDS_MAX;
use crate::verifier::element;

pub const PREFIXES_MAX: usize = 4;
pub const PREFIX_BYTES_MAX: usize = 8 * PREFIX_WORDS;
const PREFIX_WORDS: usize = 4;
const COMMAND_WORDS: usize = COMMANDS_MAX as usize / 64;

/// A permit of zeros allows everything. The daemon builds one of plain words, and copies it into the slot of a flow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Permit<Word = u64> {
    /// A bit for each `CommandRow::number`.
    denied: [Word; COMMAND_WORDS],
    /// All of them count, so a permit with fewer prefixes repeats one. An empty prefix is the first one.
    prefixes: [Prefix<Word>; PREFIXES_MAX],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
struct Prefix<Word> {
    len: Word,
    bytes: [Word; PREFIX_WORDS],
    mask: [Word; PREFIX_WORDS],
}

#[cfg(not(target_arch = "bpf"))]
impl Permit {
    /// Returns a permit for these commands, and for the first prefixes that fit. `None`: it would allow nothing.
    pub fn new<'a>(commands: impl Iterator<Item = u32>, prefixes: impl Iterator<Item = &'a [u8]>) -> Option<Permit> {
        let mut denied = [u64::MAX; COMMAND_WORDS];
        commands.for_each(|number| denied[number as usize / 64] &= !(1 << (number % 64)));
        Permit::of(denied, prefixes)
    }

    /// Returns the part of this permit for the keys that also begin with one of these texts.
    pub fn within<'a>(&self, texts: impl Iterator<Item = &'a [u8]>) -> Option<Permit> {
        let bytes = self.prefixes.map(|prefix| prefix.bytes.map(u64::to_le_bytes));
        let own = |at: usize| &bytes[at].as_flattened()[..self.prefixes[at].len as usize];
        let distinct = (0..PREFIXES_MAX).filter(|at| (0..*at).all(|earlier| !own(*at).starts_with(own(earlier))));
        let common = |text: &'a [u8]| {
            distinct.clone().map(own).filter_map(move |own| match own.starts_with(text) {
                true => Some(own),
                false => text.starts_with(own).then_some(text),
            })
        };
        Permit::of(self.denied, texts.flat_map(common))
    }

    fn of<'a>(denied: [u64; COMMAND_WORDS], prefixes: impl Iterator<Item = &'a [u8]>) -> Option<Permit> {
        let mut fitting = prefixes.filter(|text| text.len() <= PREFIX_BYTES_MAX).map(|text| Prefix {
            len: text.len() as u64,
            bytes: words(|at| text.get(at).copied().unwrap_or(0)),
            mask: words(|at| if at < text.len() { u8::MAX } else { 0 }),
        });
        let mut prefixes = [fitting.next()?; PREFIXES_MAX];
        prefixes[1..].iter_mut().zip(fitting).for_each(|(place, prefix)| *place = prefix);
        prefixes.sort_unstable_by_key(|prefix| prefix.len);
        (denied != [u64::MAX; COMMAND_WORDS]).then_some(Permit { denied, prefixes })
    }
}

impl<Word> Permit<Word> {
    fn words(&self) -> impl Iterator<Item = &Word> {
        let of_prefixes = self.prefixes.iter().flat_map(|one| one.bytes.iter().chain(&one.mask).chain([&one.len]));
        self.denied.iter().chain(of_prefixes)
    }
}

impl Permit<Count> {
    /// Another permit may be set only while the flow's gate is closed.
    pub fn set(&self, permit: &Permit) {
        let changed = self.words().zip(permit.words()).filter(|(own, word)| own.get() != **word);
        changed.for_each(|(own, word)| own.set(*word));
    }

    /// Denies every command until the next `set`. Any thread may call this.
    pub fn withdraw(&self) {
        self.denied.iter().for_each(|word| word.set(u64::MAX));
    }

    /// `key` returns the byte at a position of the key, and anything behind its end.
    #[inline(always)]
    pub fn allows(&self, number: u32, key_len: u32, key: impl Fn(usize) -> u8) -> bool {
        if element(&self.denied, number / 64).get() >> (number % 64) & 1 == 1 {
            return false;
        }
        if self.prefixes[0].len.get() == 0 {
            return true;
        }
        let key = words(key);
        for prefix in &self.prefixes {
            let differs = |at: usize| key[at] & prefix.mask[at].get() ^ prefix.bytes[at].get();
            if differs(0) | differs(1) | differs(2) | differs(3) == 0 && prefix.len.get() <= u64::from(key_len) {
                return true;
            }
        }
        false
    }
}

#[inline(always)]
fn words(byte: impl Fn(usize) -> u8) -> [u64; PREFIX_WORDS] {
    let mut words = [0; PREFIX_WORDS];
    for at in 0..PREFIX_BYTES_MAX {
        words[at / 8] |= u64::from(byte(at)) << (8 * (at % 8));
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes behind the key would complete most prefixes.
    fn allows(prefixes: &[&str], number: u32, key: &str) -> Option<bool> {
        let slot = Permit::<Count>::default();
        slot.set(&Permit::new([1, 200].into_iter(), prefixes.iter().map(|text| text.as_bytes()))?);
        Some(slot.allows(number, key.len() as u32, |at| key.as_bytes().get(at).copied().unwrap_or(b':')))
    }

    #[test]
    fn a_narrower_permit_has_the_keys_of_both() {
        let of = |texts: &[&str]| Permit::new([1].into_iter(), texts.iter().map(|text| text.as_bytes()));
        let within = |own: &[&str], texts: &[&str]| of(own)?.within(texts.iter().map(|text| text.as_bytes()));
        assert_eq!(within(&[""], &["c:", "dd:"]), of(&["c:", "dd:"]));
        assert_eq!(within(&["c:app:", "d", "e"], &["c:", "d:"]), of(&["c:app:", "d:"]));
        assert_eq!(within(&["app:"], &["c:"]), None);
    }

    #[test]
    fn a_request_needs_its_command_and_one_prefix() {
        let longest = "x".repeat(PREFIX_BYTES_MAX);
        for (key, expected) in [("app:1", true), ("app:", true), ("app", false), ("apq:1", false), ("", false)] {
            assert_eq!(allows(&["other:", "app:"], 1, key), Some(expected), "{key}");
        }
        assert_eq!([0, 1, 65, 200].map(|number| allows(&["a", ""], number, "k")), [false, true, false, true].map(Some));
        assert_eq!(allows(&[&longest], 1, &longest), Some(true));
        assert_eq!(allows(&[&longest], 1, &format!("{}y", &longest[1..])), Some(false));
        assert_eq!(allows(&["a", "b", "c", "d", "e"], 1, "e"), Some(false));
        assert_eq!(allows(&[&format!("{longest}x")], 1, &longest), None);
        assert_eq!(allows(&[], 1, "k"), None);
    }
}
