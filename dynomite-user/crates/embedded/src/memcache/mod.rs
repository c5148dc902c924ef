//! An embedded memcached: the classic and meta commands of memcached 1.6, with the same replies. Not implemented:
//! eviction (stored items stay), slabs, LRUs, most statistics.
//!
//! Requests arrive decoded: `protocol::memcache::Decoder` rejects what memcached rejects, and `QuietMode` suppresses
//! the same replies.

mod classic;
mod meta;

use dynomite_protocol::memcache::commands::{Form, row};
use dynomite_protocol::memcache::line::split_line;
use dynomite_protocol::memcache::{QuietMode, Words};
use dynomite_protocol::{Request, Routing};

use super::dict::Dict;

/// The memcached version that is emulated.
const VERSION: &str = "1.6.18";
/// Limit of memcached's default `-I`, minus the overhead of an item.
const ITEM_BYTES_MAX: usize = (1 << 20) - 64;
/// Times up to this value are relative to now, larger ones are seconds since 1970.
const RELATIVE_SECONDS_MAX: i64 = 60 * 60 * 24 * 30;

const TOO_LARGE: &[u8] = b"SERVER_ERROR object too large for cache\r\n";
const NOT_NUMERIC: &[u8] = b"CLIENT_ERROR cannot increment or decrement non-numeric value\r\n";

#[derive(Clone, Debug)]
struct Item {
    flags: u32,
    data: Vec<u8>,
    cas: u64,
    /// Seconds since 1970; `None`: never.
    expires_at: Option<u64>,
    /// Seconds since 1970.
    seen_at: u64,
    /// It was read since it was stored.
    hit: bool,
    stale: bool,
    /// One client was already asked to recompute it.
    won: bool,
    /// The key was stored in base64 and is returned in base64.
    base64: bool,
}

#[derive(Clone, Debug, Default)]
pub struct MemcacheStore {
    items: Dict<Item>,
    /// The last cas id that was assigned.
    cas: u64,
    /// Seconds since 1970. memcached's clock also has a resolution of one second.
    now: u64,
    /// Time of a delayed flush_all.
    flush_at: Option<u64>,
}

/// The result of a storage command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stored {
    Yes,
    No,
    Exists,
    NotFound,
    TooLarge,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StoreMode {
    Set,
    Add,
    Replace,
    Append,
    Prepend,
}

/// An item to store, and the condition for storing it.
struct NewItem<'a> {
    mode: StoreMode,
    flags: u32,
    expires_at: Option<u64>,
    data: &'a [u8],
    cas: Option<u64>,
    /// With an older cas id: store it, but mark it as stale.
    invalidate: bool,
    base64: bool,
}

impl MemcacheStore {
    /// Executes one request and appends its reply, if memcached would send one.
    pub fn execute(&mut self, request: &Request<'_>, now_millis: u64, out: &mut Vec<u8>) {
        self.pass_time(now_millis / 1000);
        let start = out.len();
        self.run(request, out);
        if QuietMode::of(request).hides(&out[start..]) {
            out.truncate(start);
        }
    }

    /// Advances the clock and performs a delayed flush_all. Time never goes back.
    fn pass_time(&mut self, now: u64) {
        self.now = self.now.max(now);
        if self.flush_at.is_some_and(|at| at <= self.now) {
            self.flush_at = None;
            self.items = Dict::default();
        }
    }

    fn run(&mut self, request: &Request<'_>, out: &mut Vec<u8>) {
        if request.command.routing == Routing::Node {
            // `quit` is handled by the connection and has no reply.
            return if request.command.name == "mn" {
                out.extend_from_slice(b"MN\r\n");
            };
        }
        let words: Vec<&[u8]> = Words::of(request.frame).collect();
        let data = split_line(request.frame).and_then(|(_, head)| request.frame.get(head..)).unwrap_or_default();
        let data = data.strip_suffix(b"\r\n").unwrap_or_default();
        match row(request.command).form {
            Form::Meta | Form::MetaStore | Form::MetaDebug => self.meta(request, &words, data, out),
            _ => self.classic(request, &words, data, out),
        }
    }

    /// Returns the item unless it has expired.
    fn live(&mut self, key: &[u8]) -> Option<&mut Item> {
        let now = self.now;
        if self.items.get(key)?.expires_at.is_some_and(|at| at <= now) {
            self.items.remove(key);
            return None;
        }
        self.items.get_mut(key)
    }

    fn next_cas(&mut self) -> u64 {
        self.cas += 1;
        self.cas
    }

    /// Returns when an item with this exptime expires.
    fn end(&self, exptime: i64) -> Option<u64> {
        match exptime {
            0 => None,
            ..0 => Some(0),
            1..=RELATIVE_SECONDS_MAX => Some(self.now + exptime as u64),
            _ => Some(exptime as u64),
        }
    }

    /// Stores the item, or returns why not. On success its cas id is the last one assigned.
    fn store(&mut self, key: &[u8], new: NewItem<'_>) -> Stored {
        if new.data.len() + key.len() > ITEM_BYTES_MAX {
            // The old value must not survive a failed attempt to replace it.
            self.items.remove(key);
            return Stored::TooLarge;
        }
        let before = self.live(key).map(|item| item.clone());
        let mut stale = false;
        match (&before, new.cas) {
            (None, Some(_)) => return Stored::NotFound,
            (Some(item), Some(cas)) if cas != item.cas => {
                if !new.invalidate || cas >= item.cas {
                    return Stored::Exists;
                }
                stale = true;
            }
            (Some(_), None) if new.mode == StoreMode::Add => return Stored::No,
            (None, None) if !matches!(new.mode, StoreMode::Set | StoreMode::Add) => return Stored::No,
            _ => {}
        }
        let mut item = Item {
            flags: new.flags,
            data: new.data.to_vec(),
            cas: 0,
            expires_at: new.expires_at,
            seen_at: self.now,
            hit: false,
            stale,
            won: false,
            base64: new.base64,
        };
        if let (Some(before), StoreMode::Append | StoreMode::Prepend) = (before, new.mode) {
            let parts = match new.mode {
                StoreMode::Append => [&before.data[..], new.data],
                _ => [new.data, &before.data[..]],
            };
            item = Item { data: parts.concat(), flags: before.flags, expires_at: before.expires_at, ..item };
            if item.data.len() + key.len() > ITEM_BYTES_MAX {
                return Stored::TooLarge;
            }
        }
        item.cas = self.next_cas();
        self.items.insert(key, item);
        Stored::Yes
    }

    /// Adds to a number or subtracts from it. Returns `None` if the value is not a number.
    fn count(&mut self, key: &[u8], delta: u64, down: bool) -> Option<u64> {
        let cas = self.next_cas();
        let item = self.live(key)?;
        let text = std::str::from_utf8(&item.data).ok()?;
        let number: u64 = text.trim_matches([' ', '\t', '\r', '\n']).parse().ok()?;
        let number = if down { number.saturating_sub(delta) } else { number.wrapping_add(delta) };
        item.data = number.to_string().into_bytes();
        item.cas = cas;
        Some(number)
    }
}
