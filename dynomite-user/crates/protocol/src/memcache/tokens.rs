//! The words of a command line, located in one pass.
//! Owns: positions. Knows nothing of: the meaning of words, except which may be a key.

use super::KEY_BYTES_MAX;
use super::line::{Words, decode_base64, word_len};

/// Number of words whose position is stored. Longer lines are lists of keys or unusually many flags.
const KEPT: usize = 10;

pub struct LineTokens<'a> {
    line: &'a [u8],
    places: [(u32, u32); KEPT],
    /// Number of words, including the name.
    pub count: u32,
    pub last: &'a [u8],
    /// Length of the longest word after the name.
    pub longest: usize,
    /// Several blanks separate two words, or a blank follows the last one.
    pub has_extra_blanks: bool,
}

/// The location of a request's key.
pub enum KeyWord {
    None,
    /// Start and end in the line.
    At(usize, usize),
    /// Length in the buffer for decoded keys.
    Decoded(usize),
}

impl<'a> LineTokens<'a> {
    /// Returns `None` if the line contains a zero byte or a carriage return.
    pub fn of(line: &'a [u8]) -> Option<LineTokens<'a>> {
        let mut tokens =
            LineTokens { line, places: [(0, 0); KEPT], count: 0, last: &[], longest: 0, has_extra_blanks: false };
        let mut at = 0;
        while at < line.len() {
            if line[at] == b' ' {
                at += 1;
                tokens.has_extra_blanks |= tokens.count > 0 && matches!(line.get(at), None | Some(b' '));
                continue;
            }
            let from = at;
            loop {
                at += word_len(&line[at..]);
                match line.get(at) {
                    None | Some(b' ') => break,
                    Some(0 | b'\r') => return None,
                    // memcached handles other control characters itself.
                    Some(_) => at += 1,
                }
            }
            if let Some(place) = tokens.places.get_mut(tokens.count as usize) {
                *place = (from as u32, at as u32);
            }
            if tokens.count > 0 {
                tokens.longest = tokens.longest.max(at - from);
            }
            tokens.last = &line[from..at];
            tokens.count = tokens.count.saturating_add(1);
        }
        Some(tokens)
    }

    /// Returns a word whose position is stored.
    pub fn get(&self, place: usize) -> Option<&'a [u8]> {
        let (from, to) = *self.places[..(self.count as usize).min(KEPT)].get(place)?;
        Some(&self.line[from as usize..to as usize])
    }

    /// Returns all words from the given index on.
    pub fn from(&self, place: usize) -> impl Iterator<Item = &'a [u8]> {
        let kept = (place..KEPT).map_while(|place| self.get(place));
        let behind = if self.count as usize > KEPT { self.places[KEPT - 1].1 as usize } else { self.line.len() };
        kept.chain(Words::of_line(&self.line[behind..]))
    }

    /// Returns true if the first argument is short enough to be a key.
    pub fn has_key(&self) -> bool {
        self.get(1).is_some_and(|key| key.len() <= KEY_BYTES_MAX)
    }

    pub fn key(&self, place: usize) -> KeyWord {
        let (from, to) = self.places[place];
        KeyWord::At(from as usize, to as usize)
    }

    /// Decodes the first argument into `scratch`.
    pub(crate) fn key_in_base64(&self, scratch: &mut [u8; KEY_BYTES_MAX]) -> Option<KeyWord> {
        decode_base64(self.get(1)?, scratch).map(KeyWord::Decoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_where_an_iterator_finds_them() {
        for count in 0..25 {
            let words: Vec<String> = (0..count).map(|n| format!("w{}", "x".repeat(n))).collect();
            for blanks in [" ", "   "] {
                let line = format!("{}{}", words.join(blanks), blanks.trim_start_matches("  "));
                let tokens = LineTokens::of(line.as_bytes()).unwrap();
                assert_eq!(tokens.count as usize, count);
                assert_eq!(tokens.last, words.last().map_or(&b""[..], |word| word.as_bytes()));
                assert!(tokens.from(0).eq(Words::of_line(line.as_bytes())), "{line}");
                assert!(tokens.from(2).eq(Words::of_line(line.as_bytes()).skip(2)), "{line}");
            }
        }
        assert!(LineTokens::of(b"get a\tb").is_some_and(|tokens| tokens.last == b"a\tb"));
        assert!(LineTokens::of(b"get a\rb").is_none());
        assert!(LineTokens::of(b"get a\0").is_none());
    }
}
