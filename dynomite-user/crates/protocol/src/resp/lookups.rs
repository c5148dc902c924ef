//! Finds out from the reply to a read how many keys it has found, for `keyspace_hits` and `keyspace_misses`.
//!
//! A value is a hit. Nil, an empty collection and a list of only nil are misses. Numbers, a status and an error are neither.

use super::elements::Elements;
use crate::commands::{Across, Command, Keys, Kind, Routing};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lookups {
    pub hits: u64,
    pub misses: u64,
}

/// The commands of the kernel that reply with a value or with nil.
const WITH_VALUES: [&str; 6] = ["get", "hget", "lindex", "zscore", "geodist", "dump"];

fn is_nil(reply: &[u8]) -> bool {
    matches!(reply, [b'$' | b'*', b'-', ..] | [b'_', ..])
}

impl Lookups {
    const HIT: Lookups = Lookups { hits: 1, misses: 0 };
    const MISS: Lookups = Lookups { hits: 0, misses: 1 };

    #[inline(always)]
    pub fn of(command: &Command, reply: &[u8]) -> Lookups {
        match reply {
            [b'+' | b':' | b'-', ..] => Lookups::default(),
            [b'$', b'1'..=b'9', ..] if command.fast => Lookups::HIT,
            _ => Lookups::of_other(command, reply),
        }
    }

    fn of_other(command: &Command, reply: &[u8]) -> Lookups {
        let is_read = command.kind == Kind::Read || matches!(command.name, "getex" | "getdel" | "getset");
        let has_keys = command.keys != Keys::None && matches!(command.routing, Routing::Normal | Routing::OwnRack);
        match reply {
            _ if !is_read || !has_keys || command.runs_script() || command.name.ends_with("scan") => Lookups::default(),
            [b'*' | b'%' | b'~', b'0', ..] => Lookups::MISS,
            [b'$', b'0', ..] if matches!(command.name, "getrange" | "substr") => Lookups::MISS,
            _ if is_nil(reply) => Lookups::MISS,
            [b'*', ..] => Lookups::of_elements(command, reply),
            [b'$' | b'%' | b'~' | b',', ..] => Lookups::HIT,
            _ => Lookups::default(),
        }
    }

    fn of_elements(command: &Command, reply: &[u8]) -> Lookups {
        let Some(mut elements) = Elements::of(reply) else { return Lookups::default() };
        let count = elements.count as u64;
        let mut elements = std::iter::from_fn(|| elements.next());
        if command.across == Across::Array {
            let misses = elements.filter(|element| is_nil(element)).count() as u64;
            return Lookups { hits: count.saturating_sub(misses), misses };
        }
        match elements.find(|element| !is_nil(element)) {
            None => Lookups::MISS,
            Some([b':', ..]) => Lookups::default(),
            Some(_) => Lookups::HIT,
        }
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
            ("hmget", "*2\r\n$-1\r\n$-1\r\n", 0, 1),
            ("hmget", "*2\r\n$-1\r\n$1\r\nv\r\n", 1, 0),
            ("getrange", "$0\r\n\r\n", 0, 1),
            ("getex", "$-1\r\n", 0, 1),
            ("smismember", "*1\r\n:0\r\n", 0, 0),
            ("hscan", "*2\r\n$1\r\n0\r\n*0\r\n", 0, 0),
            ("ttl", ":-2\r\n", 0, 0),
            ("lpop", "$-1\r\n", 0, 0),
            ("echo", "$1\r\nx\r\n", 0, 0),
        ] {
            let command = find(name.as_bytes()).expect("a command");
            assert_eq!(Lookups::of(command, reply.as_bytes()), Lookups { hits, misses }, "{name} {reply:?}");
        }
    }
}
