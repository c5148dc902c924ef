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
