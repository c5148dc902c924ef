//! An item of memcached as the repair reads it, and the requests that make another item equal to it.
//! Owns: the spelling of these requests. Knows nothing of: connections, hints.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io;

use dynomite_protocol::memcache::Words;
use dynomite_protocol::memcache::line::{encode_base64, split_line, unsigned};

/// memcached takes more seconds than this for a time since 1970.
const RELATIVE_SECONDS_MAX: u64 = 30 * 24 * 3600;
/// The CAS value of all items of a memcached that was started with `-C`.
const NO_CAS: u64 = 0;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchedItem {
    flags: u64,
    /// In seconds; `None`: for ever.
    time_to_live: Option<u64>,
    cas: u64,
    data: Vec<u8>,
    /// It was stored with a key in base64, and memcached returns its key in base64.
    is_base64: bool,
    /// It is invalidated, or a client has the token to compute it. A copy would look like an ordinary item.
    pub awaits_recache: bool,
    /// It is invalidated (`md` with `I`).
    is_stale: bool,
    /// This read got the recache token.
    pub has_token: bool,
}

/// Changes when an item is written. It includes a hash of the content, because CAS values may be switched off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ItemVersion(u64, u64);

impl FetchedItem {
    /// Parses the reply to `fetch`.
    pub fn parse(reply: &[u8]) -> io::Result<Option<FetchedItem>> {
        let (text, head) = split_line(reply).ok_or(io::ErrorKind::InvalidData)?;
        let mut words = Words::of_line(&reply[..text]);
        match words.next() {
            Some(b"EN") => return Ok(None),
            Some(b"VA") => {}
            _ => return Err(refusal(&reply[..text])),
        }
        let flag = |name: u8| words.clone().find(|word| word[0] == name).map(|word| &word[1..]);
        let has = |name| flag(name).is_some();
        Ok(Some(FetchedItem {
            flags: flag(b'f').and_then(unsigned).unwrap_or(0),
            time_to_live: flag(b't').and_then(unsigned),
            cas: flag(b'c').and_then(unsigned).unwrap_or(NO_CAS),
            data: reply[head..].strip_suffix(b"\r\n").unwrap_or_default().to_vec(),
            is_base64: has(b'b'),
            awaits_recache: has(b'X') || has(b'Z'),
            is_stale: has(b'X'),
            has_token: has(b'W'),
        }))
    }

    pub fn version(&self) -> ItemVersion {
        ItemVersion(self.cas, BuildHasherDefault::<DefaultHasher>::default().hash_one((self.flags, &self.data)))
    }

    /// Returns the time to live as commands take it. `now`: seconds since 1970.
    fn expiry(&self, now: u64) -> u64 {
        let expiry = |seconds: u64| if seconds > RELATIVE_SECONDS_MAX { now + seconds } else { seconds.max(1) };
        self.time_to_live.map_or(0, expiry)
    }

    fn has_content_of(&self, other: &FetchedItem) -> bool {
        let expire_alike = match (self.time_to_live, other.time_to_live) {
            (Some(one), Some(other)) => one.abs_diff(other) <= 2,
            (one, other) => one == other,
        };
        (self.flags, &self.data) == (other.flags, &other.data) && expire_alike
    }
}

/// Returns the request that reads an item. It does not count as a use of the item.
pub fn fetch(key: &[u8]) -> Vec<u8> {
    // The flag `k` shows how the key was stored.
    meta("mg", key, false, if is_plain(key) { " f t c v u k" } else { " f t c v u" })
}

/// Returns the request that brings `held` closer to `wanted`, unless `held` has changed since it was read. `None`:
/// nothing is left to do. `now`: seconds since 1970.
pub fn repair(key: &[u8], wanted: Option<&FetchedItem>, held: Option<&FetchedItem>, now: u64) -> Option<Vec<u8>> {
    match (wanted, held) {
        (Some(wanted), Some(held)) if wanted.has_content_of(held) && wanted.is_stale == held.is_stale => None,
        (Some(wanted), Some(held)) if wanted.has_content_of(held) && wanted.is_stale => Some(invalidate(key, held)),
        // Without CAS values the item is deleted now and added at the next look. That never replaces a newer value.
        (Some(wanted), held) if !wanted.awaits_recache && held.is_none_or(|held| held.cas != NO_CAS) => {
            Some(store(key, wanted, held, now))
        }
        (_, held) => held.map(|held| delete(key, Some(held))),
    }
}

/// Returns a request that replaces `held`, or adds an item if there was none.
pub fn store(key: &[u8], item: &FetchedItem, held: Option<&FetchedItem>, now: u64) -> Vec<u8> {
    let condition = if held.is_some() { if_unchanged(held) } else { " ME".to_owned() };
    let words = format!(" {} F{} T{}{condition}", item.data.len(), item.flags, item.expiry(now));
    [&meta("ms", key, item.is_base64, &words)[..], &item.data, b"\r\n"].concat()
}

/// Returns a request that deletes `held`, or whatever there is.
pub fn delete(key: &[u8], held: Option<&FetchedItem>) -> Vec<u8> {
    meta("md", key, false, &if_unchanged(held))
}

/// Returns a request that marks `held` as stale. Its next reader gets the recache token.
pub fn invalidate(key: &[u8], held: &FetchedItem) -> Vec<u8> {
    meta("md", key, false, &format!(" I{}", if_unchanged(Some(held))))
}

/// Returns a request that replaces or deletes whatever a C node holds. `None`: C nodes cannot hold this key.
pub(crate) fn write_for_c(key: &[u8], wanted: Option<&FetchedItem>, now: u64) -> Option<Vec<u8>> {
    is_plain(key).then(|| match wanted {
        None => [b"delete ", key, b"\r\n"].concat(),
        Some(item) => {
            let words = format!(" {} {} {}\r\n", item.flags, item.expiry(now), item.data.len());
            [b"set ", key, words.as_bytes(), &item.data, b"\r\n"].concat()
        }
    })
}

fn if_unchanged(held: Option<&FetchedItem>) -> String {
    held.filter(|held| held.cas != NO_CAS).map_or_else(String::new, |held| format!(" C{}", held.cas))
}

/// Returns true if a key can stand in a command line as it is.
fn is_plain(key: &[u8]) -> bool {
    !key.iter().any(|byte| b" \r\n\0".contains(byte))
}

/// Returns the line of a meta command. `words` follow the key and begin with a blank.
fn meta(name: &str, key: &[u8], is_base64: bool, words: &str) -> Vec<u8> {
    let (key, end) = if is_base64 || !is_plain(key) { (encode_base64(key), " b\r\n") } else { (key.to_vec(), "\r\n") };
    [name.as_bytes(), b" ", &key, words.as_bytes(), end.as_bytes()].concat()
}

/// Parses the reply to a write.
pub fn is_changed(reply: &[u8]) -> io::Result<bool> {
    match reply.trim_ascii_end() {
        b"HD" | b"OK" | b"STORED" | b"DELETED" => Ok(true),
        b"NS" | b"EX" | b"NF" | b"NOT_FOUND" => Ok(false),
        error => Err(refusal(error)),
    }
}

/// Parses the reply to `flush_all`. Returns false if the datastore never allows it.
pub(crate) fn is_flushed(reply: &[u8]) -> io::Result<bool> {
    if reply.starts_with(b"CLIENT_ERROR flush_all not allowed") { Ok(false) } else { is_changed(reply) }
}

fn refusal(line: &[u8]) -> io::Error {
    io::Error::other(String::from_utf8_lossy(line).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_expires_with_its_source() {
        for (time_to_live, expected) in [(None, 0), (Some(0), 1), (Some(60), 60), (Some(3_000_000), 1_003_000_000)] {
            assert_eq!(FetchedItem { time_to_live, ..FetchedItem::default() }.expiry(1_000_000_000), expected);
        }
    }

    fn item(reply: &str) -> Option<FetchedItem> {
        FetchedItem::parse(reply.replace('|', "\r\n").as_bytes()).expect("a valid reply")
    }

    /// `wanted` and `held` are replies to `fetch`, with `|` for CR LF.
    #[track_caller]
    fn check(key: &str, wanted: &str, held: &str, expected: &str) {
        let request = repair(key.as_bytes(), item(wanted).as_ref(), item(held).as_ref(), 0).unwrap_or_default();
        assert_eq!(String::from_utf8_lossy(&request).replace("\r\n", "|"), expected);
    }

    #[test]
    fn only_the_item_that_was_read_is_replaced() {
        check("a", "VA 1 f7 t-1 c5 ka|x|", "VA 1 f7 t-1 c9 ka|x|", "");
        check("a", "VA 1 f7 t60 c5 ka|x|", "VA 1 f7 t60 c9 ka|y|", "ms a 1 F7 T60 C9|x|");
        check("a", "VA 1 f7 t-1 c5 ka|x|", "EN ka|", "ms a 1 F7 T0 ME|x|");
        check("a", "EN|", "VA 1 c9|y|", "md a C9|");
        check("a", "EN|", "EN|", "");
    }

    #[test]
    fn keys_keep_their_encoding() {
        assert_eq!(fetch(b"a\nb"), b"mg YQpi f t c v u b\r\n");
        check("a b", "VA 1 c5|x|", "EN|", "ms YSBi 1 F0 T0 ME b|x|");
        check("foo", "VA 1 c5 kZm9v b|x|", "EN|", "ms Zm9v 1 F0 T0 ME b|x|");
        assert_eq!(write_for_c(b"a b", None, 0), None);
    }

    #[test]
    fn without_cas_values_an_item_is_deleted_first() {
        check("a", "VA 1 c0|x|", "VA 1 c0|y|", "md a|");
        let version = |reply| item(reply).map(|item| item.version());
        assert_ne!(version("VA 1 c0|x|"), version("VA 1 c0|y|"));
    }

    #[test]
    fn an_item_that_awaits_a_recache_is_not_copied() {
        check("a", "VA 1 c5 X W|x|", "VA 1 c9|x|", "md a I C9|");
        check("a", "VA 1 c5 Z X|x|", "VA 1 c9 X W|x|", "");
        check("a", "VA 1 c5 X W|x|", "VA 1 c9|y|", "md a C9|");
        check("a", "VA 0 c5 Z||", "EN|", "");
        check("a", "VA 1 c5|x|", "VA 1 c9 X W|x|", "ms a 1 F0 T0 C9|x|");
    }
}
