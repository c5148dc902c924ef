//! Turns the dump of a large hash, set or sorted set into short commands. RESTORE builds such a value in one step, during which
//! the datastore answers nobody. Lists, streams and strings are stored as they are dumped, so they load quickly at any size.

use super::convert::{HASH, SET};
use super::rdb::Reader;

const SORTED_SET: u8 = 5;
/// A datastore restores so many elements in about 50 ms.
const WHOLE_MAX: u64 = 100_000;
const PART_ELEMENTS: usize = 2000;
const PART_BYTES: usize = 1 << 20;

pub struct Parts<'a> {
    kind: u8,
    left: u64,
    rest: Reader<'a>,
}

impl<'a> Parts<'a> {
    /// `None`: one RESTORE serves for this dump.
    pub fn of(dump: &'a [u8]) -> Option<Parts<'a>> {
        let (kind @ (SET | HASH | SORTED_SET), value) = dump.split_first().map(|(kind, value)| (*kind, value))? else {
            return None;
        };
        let mut rest = Reader(value);
        let left = rest.number().filter(|count| *count > WHOLE_MAX)?;
        Some(Parts { kind, left, rest })
    }

    /// Returns the command that counts the elements of such a key, and the number of elements in the remaining parts.
    pub fn remaining(&self) -> (&'static [u8], u64) {
        match self.kind {
            SET => (b"SCARD", self.left),
            HASH => (b"HLEN", self.left),
            _ => (b"ZCARD", self.left),
        }
    }

    pub fn is_at_end(&self) -> bool {
        self.left == 0
    }

    /// Returns the command that adds the next elements to the key. `None`: the dump is damaged.
    pub fn next_command(&mut self, key: &[u8]) -> Option<Vec<Vec<u8>>> {
        let name: &[u8] = match self.kind {
            SET => b"SADD",
            HASH => b"HSET",
            _ => b"ZADD",
        };
        let (mut words, mut bytes) = (vec![name.to_vec(), key.to_vec()], 0);
        for _ in 0..PART_ELEMENTS {
            if self.is_at_end() || bytes >= PART_BYTES {
                break;
            }
            let (start, name) = (words.len(), self.rest.string()?);
            match self.kind {
                SET => words.push(name),
                HASH => words.extend([name, self.rest.string()?]),
                _ => words.extend([format!("{:e}", f64::from_bits(self.rest.integer(8)? as u64)).into_bytes(), name]),
            }
            bytes += words[start..].iter().map(Vec::len).sum::<usize>();
            self.left -= 1;
        }
        Some(words)
    }
}
