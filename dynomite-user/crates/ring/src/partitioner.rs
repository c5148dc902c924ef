//! Turns a key into its token, by the options `hash`, `hash_tag` and `hash_prefixes`.

use dynomite_common::token::Token;

use crate::hash::{HashKind, HashTag};

/// It must be the same on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitioner {
    pub hash: HashKind,
    pub tag: Option<HashTag>,
    /// All keys with one of these prefixes have the token of that prefix. No prefix begins with another one.
    pub prefixes: Vec<String>,
}

/// Returns the common beginning of two keys up to its last separator, or else their common first word or the key with
/// which the other one begins.
/// It suits `hash_prefixes` unless it is empty.
pub fn common_prefix(one: &[u8], other: &[u8]) -> String {
    const PREFIX_BYTES_MAX: usize = 64;
    const SEPARATORS: &[u8] = b":.-_/|";
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"'*,".contains(&byte);
    let length = one.iter().zip(other).take(PREFIX_BYTES_MAX).take_while(|(a, b)| a == b && is_plain(**a)).count();
    let ends_word = |key: &[u8]| key.get(length).is_some_and(|byte| SEPARATORS.contains(byte));
    let whole = if length == one.len().min(other.len()) || ends_word(one) && ends_word(other) { length } else { 0 };
    let end = one[..length].iter().rposition(|byte| SEPARATORS.contains(byte)).map_or(whole, |at| at + 1);
    String::from_utf8_lossy(&one[..end]).into_owned()
}

impl Partitioner {
    #[inline]
    pub fn token(&self, key: &[u8]) -> Token {
        self.hash.token(self.group_of(key).unwrap_or(key))
    }

    /// Returns the prefix or the tag that is hashed instead of the whole key. The prefix comes first, because a library may put
    /// its user's text, with any characters, into its keys.
    #[inline]
    pub fn group_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        match self.prefixes.iter().find(|prefix| key.starts_with(prefix.as_bytes())) {
            Some(prefix) => Some(&key[..prefix.len()]),
            None => Some(HashTag::of(self.tag, key)).filter(|tagged| tagged.len() < key.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_or_a_tag_is_hashed_instead_of_the_key() {
        let prefixes = vec!["rq:".to_owned(), "bull:mail:".to_owned()];
        let partitioner = Partitioner { tag: "{}".parse().ok(), prefixes, ..Partitioner::default() };
        let cases = [
            ("rq:job:1", "rq:"),
            ("rq:", "rq:"),
            ("rq:job:{1}", "rq:"),
            ("bull:mail:wait", "bull:mail:"),
            ("bull:{sms}:wait", "sms"),
            ("rq", "rq"),
            ("RQ:job", "RQ:job"),
            ("x:rq:job", "x:rq:job"),
            ("", ""),
        ];
        for (key, hashed) in cases {
            assert_eq!(partitioner.token(key.as_bytes()), HashKind::Murmur.token(hashed.as_bytes()), "{key}");
        }
    }
}
