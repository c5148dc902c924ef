//! Recognizes the keyspace notifications about the keys that the log keeps for itself in a datastore.

use super::elements::{Elements, bulk};

/// The name of each of those keys begins with this.
pub const OWN_KEYS: &str = "dyn_o_mite:log:";
/// The name of such a key and that of an event end the message within so many bytes.
const TAIL_BYTES: usize = 160;

/// `frame` is a message for a subscriber, in either version of the protocol.
#[inline]
pub fn is_of_own_key(frame: &[u8]) -> bool {
    let tail = &frame[frame.len().saturating_sub(TAIL_BYTES)..];
    memchr::memmem::find(tail, OWN_KEYS.as_bytes()).is_some()
        && key_of(frame).is_some_and(|key| key.starts_with(OWN_KEYS.as_bytes()))
}

fn key_of(frame: &[u8]) -> Option<&[u8]> {
    let mut elements = Elements { count: 0, rest: frame.get(b"*3\r\n".len()..)? };
    match bulk(elements.next()?)? {
        b"message" => {}
        b"pmessage" => _ = elements.next()?,
        _ => return None,
    }
    let (channel, payload) = (bulk(elements.next()?)?, bulk(elements.next()?)?);
    match channel.strip_prefix(b"__keyspace@") {
        Some(rest) => rest.get(memchr::memchr(b':', rest)? + 1..),
        None => channel.starts_with(b"__keyevent@").then_some(payload),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::encode;

    #[test]
    fn only_notifications_about_these_keys_are_recognized() {
        for (words, wanted) in [
            ("pmessage __key*__:* __keyevent@15__:hset dyn_o_mite:log:0:positions", true),
            ("message __keyspace@15__:dyn_o_mite:log:0:positions hset", true),
            ("message news dyn_o_mite:log:0:positions", false),
            ("message __keyevent@0__:set a:dyn_o_mite:log:", false),
            ("subscribe __keyspace@15__:dyn_o_mite:log:0:positions 1", false),
        ] {
            let mut frame = Vec::new();
            encode::command(&words.split(' ').collect::<Vec<_>>(), &mut frame);
            assert_eq!(is_of_own_key(&frame), wanted, "{words}");
        }
    }
}
