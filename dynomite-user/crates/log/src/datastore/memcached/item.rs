//! An item as a value of the log, and the meta commands that read and write it. All times are milliseconds since 1970.
//!
//! memcached counts whole seconds on a clock of its own, so it gets times to live instead of deadlines.

use dynomite_protocol::memcache::line::{encode_base64, signed, split_line, unsigned, write_number};
use dynomite_protocol::memcache::{KEY_BYTES_MAX, Words};
use dynomite_protocol::resp::encode;

use crate::model::effect::{Head, ITEM_FORMAT, Kind};

/// The start of the keys of the log's own items.
pub const OWN_KEYS: &[u8] = b"dyn_o_mite:log:";
/// memcached takes more seconds than this for a time since 1970.
const RELATIVE_SECONDS_MAX: u64 = 30 * 24 * 3600;
/// A longer time to live is a negative one that has wrapped around.
const WRAPPED_SECONDS: u64 = u32::MAX as u64 - RELATIVE_SECONDS_MAX;
/// The low bits of a token tell the processes apart.
const PROCESS_BITS: u32 = 10;

/// Makes cas tokens: the microseconds since 1970, and a number of this process.
#[derive(Default)]
pub struct Tokens {
    last_micros: u64,
    process: u64,
}

impl Tokens {
    pub fn new(seed: u64) -> Tokens {
        Tokens { last_micros: 0, process: seed % (1 << PROCESS_BITS) }
    }

    pub fn next(&mut self, now: u64) -> u64 {
        self.last_micros = now.saturating_mul(1000).max(self.last_micros + 1);
        self.last_micros << PROCESS_BITS | self.process
    }
}

/// Returns the microseconds since 1970 at which the log has made a token. Those of memcached's own counter seem very old.
pub fn micros_of_token(token: u64) -> u64 {
    token >> PROCESS_BITS
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Item<'a> {
    pub token: u64,
    pub flags: u32,
    /// memcached returns the key in base64.
    pub is_base64: bool,
    /// A client has invalidated the item.
    pub is_stale: bool,
    /// A client has won the right to compute the item again.
    pub is_won: bool,
    pub data: &'a [u8],
}

/// The reply to `write_fetch`.
pub struct Fetched<'a> {
    pub item: Item<'a>,
    /// The item expires within the last one of so many seconds.
    pub seconds: Option<u64>,
    /// This read has won the right to compute the item again, and must give it back with `write_invalidation`.
    pub has_won: bool,
}

impl<'a> Item<'a> {
    /// Appends the value of the log, as a bulk string: the format, the state, the flags, the token and the data.
    pub fn write_value(&self, out: &mut Vec<u8>) {
        encode::head(b'$', 14 + self.data.len(), out);
        out.extend([ITEM_FORMAT, u8::from(self.is_base64) | u8::from(self.is_stale) << 1 | u8::from(self.is_won) << 2]);
        [&self.flags.to_le_bytes()[..], &self.token.to_le_bytes(), self.data, b"\r\n"]
            .iter()
            .for_each(|part| out.extend_from_slice(part));
    }

    pub fn of_value(value: &'a [u8]) -> Option<Item<'a>> {
        let (state, rest) = value.strip_prefix(&[ITEM_FORMAT])?.split_first()?;
        let (flags, rest) = rest.split_first_chunk()?;
        let (token, data) = rest.split_first_chunk()?;
        let [is_base64, is_stale, is_won] = [1, 2, 4].map(|bit| state & bit != 0);
        let (token, flags) = (u64::from_le_bytes(*token), u32::from_le_bytes(*flags));
        Some(Item { token, flags, is_base64, is_stale, is_won, data })
    }

    /// Appends the effect that stores the item.
    pub fn write_effect(&self, key: &[u8], deadline: Option<u64>, effects: &mut Vec<u8>) {
        let mut command = Vec::with_capacity(key.len() + self.data.len() + 96);
        command.extend_from_slice(if deadline.is_some() { b"*5\r\n$3\r\nSET\r\n" } else { b"*3\r\n$3\r\nSET\r\n" });
        encode::bulk(key, &mut command);
        self.write_value(&mut command);
        if let Some(deadline) = deadline {
            [b"PXAT", deadline.to_string().as_bytes()].iter().for_each(|word| encode::bulk(word, &mut command));
        }
        Head { deadline, ..Head::of(Kind::Overwrite) }.write(&command, effects);
    }

    /// Appends the commands that store the item, and returns their number. `expiry` is a result of `Times::expiry_of`.
    pub fn write_put(&self, key: &[u8], expiry: u64, out: &mut Vec<u8>) -> usize {
        if self.is_won && !self.is_stale && self.data.is_empty() && self.flags == 0 {
            // Only this way makes a won item that never expires.
            write_meta("md", key, "", out);
            write_meta("mg", key, &format!(" N{expiry} E{}", self.token), out);
            return 2;
        }
        out.extend_from_slice(b"ms ");
        let is_base64 = write_key(key, self.is_base64, out);
        for (name, number) in
            [(" ", self.data.len() as u64), (" F", self.flags.into()), (" T", expiry), (" E", self.token)]
        {
            out.extend_from_slice(name.as_bytes());
            write_number(number, out);
        }
        let end: &[u8] = if is_base64 { b" b\r\n" } else { b"\r\n" };
        [end, self.data, b"\r\n"].iter().for_each(|part| out.extend_from_slice(part));
        if self.is_stale {
            write_invalidation(key, self.token, out);
        }
        if self.is_won {
            write_meta("mg", key, &format!(" u R{}", i32::MAX), out);
        }
        1 + usize::from(self.is_stale) + usize::from(self.is_won)
    }
}

impl<'a> Fetched<'a> {
    /// `None`: the item is missing, or memcached cannot read it.
    pub fn of(reply: &'a [u8]) -> Option<Fetched<'a>> {
        let (_, head) = split_line(reply).filter(|_| reply.starts_with(b"VA") || reply.starts_with(b"HD"))?;
        let flag = |name| flag_in(Words::of(reply).skip(1), name);
        let item = Item {
            token: unsigned(flag(b'c')?)?,
            flags: flag(b'f').and_then(unsigned).unwrap_or(0) as u32,
            is_base64: flag(b'b').is_some(),
            is_stale: flag(b'X').is_some(),
            is_won: flag(b'Z').is_some(),
            data: reply[head..].strip_suffix(b"\r\n").unwrap_or_default(),
        };
        // The time of an item that has just expired wraps around.
        let seconds = flag(b't').and_then(unsigned).map(|seconds| if seconds > WRAPPED_SECONDS { 0 } else { seconds });
        Some(Fetched { item, seconds, has_won: flag(b'W').is_some() })
    }
}

/// Returns the token of a flag among those of a meta command or reply.
pub fn flag_in<'a>(mut flags: impl Iterator<Item = &'a [u8]>, name: u8) -> Option<&'a [u8]> {
    flags.find_map(|word| word.strip_prefix(&[name]))
}

/// Returns true for a key that the classic commands can name.
pub fn is_text_key(key: &[u8]) -> bool {
    !key.iter().any(|byte| matches!(byte, 0 | b' ' | b'\r' | b'\n'))
}

fn fits_in_base64(key: &[u8]) -> bool {
    key.len().div_ceil(3) * 4 <= KEY_BYTES_MAX
}

/// Returns true for a key that a client can have written.
pub fn is_client_key(key: &[u8]) -> bool {
    !key.is_empty()
        && !key.starts_with(OWN_KEYS)
        && (fits_in_base64(key) || key.len() <= KEY_BYTES_MAX && is_text_key(key))
}

/// Returns true if the command needs the flag `b`.
fn write_key(key: &[u8], prefers_base64: bool, out: &mut Vec<u8>) -> bool {
    let is_base64 = prefers_base64 && fits_in_base64(key) || !is_text_key(key);
    match is_base64 {
        true => out.append(&mut encode_base64(key)),
        false => out.extend_from_slice(key),
    }
    is_base64
}

/// Appends a meta command without data. Each flag begins with a blank.
pub fn write_meta(name: &str, key: &[u8], flags: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(name.as_bytes());
    out.push(b' ');
    let encoding = if write_key(key, false, out) { " b" } else { "" };
    [encoding, flags, "\r\n"].iter().for_each(|part| out.extend_from_slice(part.as_bytes()));
}

/// Appends the command that reads an item without counting as its use.
pub fn write_fetch(key: &[u8], out: &mut Vec<u8>) {
    // The flag `k` shows how the key was stored.
    write_meta("mg", key, if is_text_key(key) { " f t c v u k" } else { " f t c v u" }, out);
}

/// Appends the command that makes the item with this token stale, and lets its next reader win.
pub fn write_invalidation(key: &[u8], token: u64, out: &mut Vec<u8>) {
    write_meta("md", key, &format!(" I C{token} E{token}"), out);
}

/// The times that a memcached takes. Before version 1.6.47 it keeps 32 bits of them, so they end in 2038.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Times {
    #[default]
    Narrow,
    Wide,
}

impl Times {
    /// Reads the time of a request as this memcached does. The result fits a deadline in milliseconds.
    pub fn seconds_of(self, word: &[u8]) -> i64 {
        let seconds = signed(word).unwrap_or(0);
        if self == Times::Wide { seconds.min(i64::MAX / 1000) } else { (seconds as i32).into() }
    }

    /// Returns the time that memcached takes for a deadline. `None`: the deadline is less than half a second away.
    pub fn expiry_of(self, deadline: Option<u64>, now: u64) -> Option<u64> {
        let Some(deadline) = deadline else { return Some(0) };
        match deadline.saturating_sub(now).saturating_add(500) / 1000 {
            0 => None,
            seconds @ ..=RELATIVE_SECONDS_MAX => Some(seconds),
            _ if self == Times::Wide => Some(deadline / 1000),
            _ => Some((deadline / 1000).min(i32::MAX as u64)),
        }
    }
}

/// Returns the deadline that the time of a request stands for.
pub fn deadline_of(seconds: i64, now: u64) -> Option<u64> {
    match u64::try_from(seconds) {
        Ok(0) => None,
        Ok(seconds @ ..=RELATIVE_SECONDS_MAX) => Some(now + 1000 * seconds),
        Ok(seconds) => Some(1000 * seconds),
        Err(_) => Some(now),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::effect::{Effect, Value};

    const NOW: u64 = 1_800_000_000_000;

    #[test]
    fn a_value_has_the_whole_item_in_a_fixed_format() {
        let item = Item { token: 7, flags: 3, is_stale: true, is_won: true, data: b"a\r\nb", is_base64: false };
        let mut bulk = Vec::new();
        item.write_value(&mut bulk);
        let value = Value::of(&bulk).text().unwrap();
        assert_eq!(value, b"\xe1\x06\x03\0\0\0\x07\0\0\0\0\0\0\0a\r\nb");
        assert_eq!(Item::of_value(value), Some(item));
        assert_eq!(Item::of_value(&value[..13]), None);
        let copy = Effect::restoring(b"k", Some(value));
        assert_eq!(Value::of(&copy.command_for_datastore()).texts()[3], value);
    }

    #[test]
    fn a_replica_gets_the_time_that_the_client_has_given() {
        let expiry_of = |deadline, now| Times::Narrow.expiry_of(deadline, now);
        for seconds in [0, 1, 60, 2_592_000, 1_900_000_000, i32::MAX.into()] {
            for now in [NOW - 400, NOW, NOW + 400] {
                assert_eq!(expiry_of(deadline_of(seconds, NOW), now), Some(seconds as u64));
            }
        }
        assert_eq!([-1, 2_592_001].map(|seconds| expiry_of(deadline_of(seconds, NOW), NOW)), [None, None]);
        assert_eq!(expiry_of(deadline_of(1_800_000_005, NOW), NOW), Some(5));
    }

    #[test]
    fn a_time_after_2038_counts_where_memcached_takes_it() {
        let deadline = |times: Times| deadline_of(times.seconds_of(b"2200000000"), NOW);
        assert_eq!([Times::Wide, Times::Narrow].map(deadline), [Some(2_200_000_000_000), Some(NOW)]);
        let expiry = |times: Times| times.expiry_of(deadline(Times::Wide), NOW);
        assert_eq!([Times::Wide, Times::Narrow].map(expiry), [Some(2_200_000_000), Some(i32::MAX as u64)]);
        let seconds = |time| Fetched::of(format!("HD c1 t{time}\r\n").as_bytes()).unwrap().seconds;
        assert_eq!([2_400_000_000, u32::MAX].map(seconds), [Some(2_400_000_000), Some(0)]);
    }

    #[test]
    fn tokens_rise_when_the_clock_goes_back_and_differ_between_processes() {
        let mut tokens = Tokens::new(1);
        let made = [NOW, NOW, NOW - 5000].map(|now| tokens.next(now));
        assert!(made.is_sorted_by(|one, next| one < next) && micros_of_token(made[0]) == 1000 * NOW);
        assert_ne!(Tokens::new(2).next(NOW), made[0]);
    }
}
