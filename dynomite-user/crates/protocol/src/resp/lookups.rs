//! Finds out from the reply to a read how many keys it has found, for `keyspace_hits` and `keyspace_misses`.
//!
//! A value is a hit, and nil or an empty collection is a miss. An integer, a status and an error are neither.

use super::elements::Elements;
use crate::commands::{Across, Command, Keys, Kind, Routing, ScriptUse};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lookups {
    pub hits: u64,
    pub misses: u64,
}

/// The commands of the kernel that reply with a value or with nil.
const WITH_VALUES: [&str; 8] = ["get", "hget", "lindex", "zscore", "getrange", "substr", "geodist", "dump"];

impl Lookups {
    #[inline(always)]
    pub fn of(command: &Command, reply: &[u8]) -> Lookups {
        let is_read = command.kind == Kind::Read && matches!(command.routing, Routing::Normal | Routing::OwnRack);
        match reply {
            _ if !is_read || command.keys == Keys::None || command.script != ScriptUse::None => Lookups::default(),
            [b'$' | b'*', b'-', ..] | [b'*' | b'%' | b'~', b'0', ..] | [b'_', ..] => Lookups { hits: 0, misses: 1 },
            [b'*', ..] if command.across == Across::Array => Lookups::of_elements(reply),
            [b'$' | b'*' | b'%' | b'~' | b',', ..] => Lookups { hits: 1, misses: 0 },
            _ => Lookups::default(),
        }
    }

    fn of_elements(reply: &[u8]) -> Lookups {
        let Some(mut elements) = Elements::of(reply) else { return Lookups::default() };
        let count = elements.count as u64;
        let is_nil = |element: &&[u8]| matches!(element, [b'$', b'-', ..] | [b'_', ..]);
        let misses = std::iter::from_fn(|| elements.next()).filter(is_nil).count() as u64;
        Lookups { hits: count.saturating_sub(misses), misses }
    }

    /// Takes the kernel's counts of a command's replies, and of those that have the size of nil.
    pub fn of_kernel(command: &Command, replies: u64, nils: u64) -> Lookups {
        match WITH_VALUES.contains(&command.name) {
            true => Lookups { hits: replies.saturating_sub(nils), misses: nils },
            false => Lookups::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::commands::find;

    #[test]
    fn values_are_hits_and_nil_is_a_miss() {
        for (name, reply, hits, misses) in [
            ("get", "$0\r\n\r\n", 1, 0),
            ("get", "$-1\r\n", 0, 1),
            ("get", "_\r\n", 0, 1),
            ("get", "-WRONGTYPE\r\n", 0, 0),
            ("hgetall", "*0\r\n", 0, 1),
            ("hgetall", "%1\r\n$1\r\nf\r\n$1\r\nv\r\n", 1, 0),
            ("mget", "*3\r\n$-1\r\n$5\r\n$-1\r\n\r\n_\r\n", 1, 2),
            ("ttl", ":-2\r\n", 0, 0),
            ("lpop", "$-1\r\n", 0, 0),
            ("echo", "$1\r\nx\r\n", 0, 0),
        ] {
            let command = find(name.as_bytes()).expect("a command");
            assert_eq!(Lookups::of(command, reply.as_bytes()), Lookups { hits, misses }, "{name} {reply:?}");
        }
    }
}
