//! Keeps the texts of the writer's own scripts short: they have no comments, and a transaction has each of them once.
//!
//! The next transaction has the text again. SCRIPT FLUSH may come between two, and an effect must not fail for that.

use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::script_digest::{Sha, sha};

/// Joins texts as `concat!` does, and removes the indentation and the lines of comments.
macro_rules! lean {
    ($($part:expr),+) => {{
        const TEXT: &str = concat!($($part),+);
        const LEAN: &([u8; TEXT.len()], usize) = &$crate::datastore::batch::texts::strip(TEXT.as_bytes());
        match str::from_utf8(LEAN.0.split_at(LEAN.1).0) {
            Ok(text) => text,
            Err(_) => panic!("only whole lines and spaces are removed"),
        }
    }};
}
pub(crate) use lean;

/// Returns the bytes that stay, and their number.
pub const fn strip<const LEN: usize>(mut text: &[u8]) -> ([u8; LEN], usize) {
    let (mut out, mut len, mut is_at_start, mut is_comment) = ([0; LEN], 0, true, false);
    while let [byte, rest @ ..] = text {
        is_comment |= is_at_start && matches!(text, [b'-', b'-', ..]);
        if !(is_comment || is_at_start && *byte == b' ') {
            (out[len], is_at_start) = (*byte, false);
            len += 1;
        }
        if *byte == b'\n' {
            (is_at_start, is_comment) = (true, false);
        }
        text = rest;
    }
    (out, len)
}

#[inline]
pub fn is_eval(command: &[u8]) -> bool {
    // The number of words precedes the name.
    (4..8).any(|at| command.get(at..).is_some_and(|rest| rest.starts_with(b"$4\r\nEVAL\r\n")))
}

/// The texts that a transaction has so far, and the digests of those that it has used again.
#[derive(Default)]
pub struct Texts(Vec<(Vec<u8>, Option<Sha>)>);

impl Texts {
    /// Appends a command. An EVAL of a known text becomes an EVALSHA.
    pub fn write(&mut self, command: &[u8], out: &mut Vec<u8>) {
        let Some(text) = is_eval(command).then(|| Arguments::of(command).nth(1)).flatten() else {
            return out.extend_from_slice(command);
        };
        let Some((_, digest)) = self.0.iter_mut().find(|(known, _)| *known == text) else {
            self.0.push((text.to_vec(), None));
            return out.extend_from_slice(command);
        };
        let head: [&[u8]; 2] = [b"EVALSHA", digest.get_or_insert_with(|| sha(text))];
        encode::array_head(Arguments::of(command).count(), out);
        head.into_iter().for_each(|word| encode::bulk(word, out));
        Arguments::of(command).skip(2).for_each(|word| encode::bulk(word, out));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_lean_text_keeps_its_code() {
        const TEXT: &str = lean!("#!lua\n-- one\nif a then\n", "  -- two\n  b = 1 - -1\nend");
        assert_eq!(TEXT, "#!lua\nif a then\nb = 1 - -1\nend");
    }
}
