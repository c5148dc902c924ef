//! The requests of one client that the kernel may serve: a set of commands, a few prefixes of keys, and a few excluded
//! prefixes. A permit follows from the user's permissions and the read levels. The daemon checks every other request.

use crate::flow::Count;
use crate::limits::COMMANDS_MAX;
use crate::verifier::element;

pub const PREFIXES_MAX: usize = 4;
pub const EXCLUSIONS_MAX: usize = 8;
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
    excluded: Exclusions<Word>,
}

/// Prefixes whose keys the kernel must not serve. They are all empty if there are none; otherwise unused places repeat one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Exclusions<Word = u64>([Prefix<Word>; EXCLUSIONS_MAX]);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
struct Prefix<Word> {
    len: Word,
    bytes: [Word; PREFIX_WORDS],
    mask: [Word; PREFIX_WORDS],
}

/// A word of a permit, in the daemon's memory or in a slot.
pub trait PermitWord {
    fn value(&self) -> u64;
}

impl PermitWord for u64 {
    fn value(&self) -> u64 {
        *self
    }
}

impl PermitWord for Count {
    #[inline(always)]
    fn value(&self) -> u64 {
        self.get()
    }
}

#[cfg(not(target_arch = "bpf"))]
impl Prefix<u64> {
    fn new(text: &[u8]) -> Prefix<u64> {
        Prefix {
            len: text.len() as u64,
            bytes: words(|at| text.get(at).copied().unwrap_or(0)),
            mask: words(|at| if at < text.len() { u8::MAX } else { 0 }),
        }
    }
}

impl<Word: PermitWord> Prefix<Word> {
    #[inline(always)]
    fn matches(&self, key: &[u64; PREFIX_WORDS], key_len: u32) -> bool {
        let differs = |at: usize| key[at] & self.mask[at].value() ^ self.bytes[at].value();
        differs(0) | differs(1) | differs(2) | differs(3) == 0 && self.len.value() <= u64::from(key_len)
    }
}

#[cfg(not(target_arch = "bpf"))]
impl Exclusions {
    /// Excludes at least the keys that begin with these texts. Texts that are too long or too many are shortened until
    /// they fit. Returns `None` if that would exclude every key.
    pub fn covering(texts: &[&[u8]]) -> Option<Exclusions> {
        (1..=PREFIX_BYTES_MAX).rev().find_map(|len| Exclusions::shortened(texts, len))
    }

    fn shortened(texts: &[&[u8]], len: usize) -> Option<Exclusions> {
        let mut prefixes = [Prefix::default(); EXCLUSIONS_MAX];
        let mut count = 0;
        for text in texts {
            let prefix = Prefix::new(&text[..len.min(text.len())]);
            if prefixes[..count].contains(&prefix) {
                continue;
            }
            if text.is_empty() || count == EXCLUSIONS_MAX {
                return None;
            }
            prefixes[count..].fill(prefix);
            count += 1;
        }
        Some(Exclusions(prefixes))
    }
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
        Some(Permit::of(self.denied, texts.flat_map(common))?.with_exclusions(&self.excluded))
    }

    /// Returns this permit with other excluded prefixes.
    #[must_use]
    pub fn with_exclusions(&self, excluded: &Exclusions) -> Permit {
        Permit { excluded: *excluded, ..*self }
    }

    fn of<'a>(denied: [u64; COMMAND_WORDS], prefixes: impl Iterator<Item = &'a [u8]>) -> Option<Permit> {
        let mut fitting = prefixes.filter(|text| text.len() <= PREFIX_BYTES_MAX).map(Prefix::new);
        let mut prefixes = [fitting.next()?; PREFIXES_MAX];
        prefixes[1..].iter_mut().zip(fitting).for_each(|(place, prefix)| *place = prefix);
        prefixes.sort_unstable_by_key(|prefix| prefix.len);
        (denied != [u64::MAX; COMMAND_WORDS]).then_some(Permit { denied, prefixes, excluded: Exclusions::default() })
    }
}

impl<Word> Permit<Word> {
    fn words(&self) -> impl Iterator<Item = &Word> {
        let prefixes = self.prefixes.iter().chain(&self.excluded.0);
        let of_prefixes = prefixes.flat_map(|one| one.bytes.iter().chain(&one.mask).chain([&one.len]));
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
}

impl<Word: PermitWord> Permit<Word> {
    /// `key` returns the byte at a position of the key, and anything behind its end.
    #[inline(always)]
    pub fn allows(&self, number: u32, key_len: u32, key: impl Fn(usize) -> u8) -> bool {
        if element(&self.denied, number / 64).value() >> (number % 64) & 1 == 1 {
            return false;
        }
        if self.prefixes[0].len.value() | self.excluded.0[0].len.value() == 0 {
            return true;
        }
        let key = words(key);
        if self.excluded.0[0].len.value() != 0 {
            for prefix in &self.excluded.0 {
                if prefix.matches(&key, key_len) {
                    return false;
                }
            }
        }
        for prefix in &self.prefixes {
            if prefix.matches(&key, key_len) {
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
    fn exclusions_cover_their_keys_even_if_they_do_not_fit() {
        let allows = |texts: &str, key: &str| {
            let texts: Vec<&[u8]> = texts.split_terminator(' ').map(str::as_bytes).collect();
            let slot = Permit::<Count>::default();
            slot.set(&Permit::default().with_exclusions(&Exclusions::covering(&texts)?));
            Some(slot.allows(1, key.len() as u32, |at| key.as_bytes().get(at).copied().unwrap_or(b':')))
        };
        let long = "x".repeat(PREFIX_BYTES_MAX + 1);
        for (texts, key, expected) in [
            ("", "k", Some(true)),
            ("lock:", "lock:1", Some(false)),
            ("lock:", "lock:", Some(false)),
            ("lock:", "lock", Some(true)),
            ("a b c d e f g h", "h1", Some(false)),
            ("a b c d e f g h", "i1", Some(true)),
            ("a b c d e f g q:1 q:2", "q:2", Some(false)),
            ("a b c d e f g q:1 q:2", "q1", Some(true)),
            ("a b c d e f g h i", "k", None),
            (" a", "k", None),
            (&long, &long, Some(false)),
            (&long, "xx", Some(true)),
        ] {
            assert_eq!(allows(texts, key), expected, "{texts}: {key}");
        }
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
