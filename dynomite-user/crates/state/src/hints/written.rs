//! The keys that a write changes, from its frame.

use std::borrow::Cow;

use dynomite_protocol::{Decoded, Decoder, Flags, Limits, Protocol};
use smallvec::SmallVec;

/// A hint for this key says that a node has missed a change of the functions. No datastore has the key.
pub const FUNCTIONS_HINT: &[u8] = b"dyn_o_mite:functions";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Written<'a> {
    Keys(SmallVec<Cow<'a, [u8]>, 2>),
    /// All keys may have changed.
    Everything,
    /// PUBLISH, for example, and scripts that declare no keys.
    Nothing,
}

/// No request that was sent is longer.
const LIMITS: Limits = Limits { request_bytes_max: usize::MAX, arguments_max: u32::MAX, line_bytes_max: usize::MAX };

/// `frame`: a complete request.
pub fn written(frame: &[u8], protocol: Protocol) -> Written<'_> {
    let mut decoder = Decoder::new(protocol);
    let Decoded::Request { request, .. } = decoder.decode(frame, &LIMITS) else { return Written::Nothing };
    if request.command.has(Flags::WRITES_ALL_KEYS) {
        return Written::Everything;
    }
    if request.command.has(Flags::CHANGES_FUNCTIONS) {
        return Written::Keys(SmallVec::from_iter([Cow::Borrowed(FUNCTIONS_HINT)]));
    }
    // A key that memcached's decoder has converted from base64 is not part of the frame.
    let in_frame = |key: &[u8]| {
        let at = (key.as_ptr() as usize).checked_sub(frame.as_ptr() as usize)?;
        frame.get(at..at + key.len())
    };
    let keys: SmallVec<_, _> =
        request.keys().map(|key| in_frame(key).map_or_else(|| Cow::Owned(key.to_vec()), Cow::Borrowed)).collect();
    if keys.is_empty() { Written::Nothing } else { Written::Keys(keys) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(frame: &str, protocol: Protocol, expected: &str) {
        let frame = frame.replace('|', "\r\n");
        let text = match written(frame.as_bytes(), protocol) {
            Written::Keys(keys) => keys.iter().map(|key| String::from_utf8_lossy(key)).collect::<Vec<_>>().join(" "),
            other => format!("{other:?}"),
        };
        assert_eq!(text, expected, "{frame}");
    }

    #[test]
    fn keys_are_those_of_the_command_table() {
        let resp = |words: &str, expected| {
            let words: Vec<&str> = words.split(' ').collect();
            let bulks: String = words.iter().map(|word| format!("${}|{word}|", word.len())).collect();
            check(&format!("*{}|{bulks}", words.len()), Protocol::Resp, expected);
        };
        resp("set k v", "k");
        resp("lmove a b left right", "a b");
        resp("evalsha 00 2 x y 5", "x y");
        resp("flushall", "Everything");
        resp("function delete l", "dyn_o_mite:functions");
        resp("publish c m", "Nothing");
        check("set k 0 0 1|v|", Protocol::Memcache, "k");
        check("md Zm9v b|", Protocol::Memcache, "foo");
        check("flush_all|", Protocol::Memcache, "Everything");
    }
}
