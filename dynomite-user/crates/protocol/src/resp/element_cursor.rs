//! The cursor that a client sees for HSCAN, SSCAN and ZSCAN. Each datastore orders the elements of a key differently, so
//! the cursor names the replica that has made it. A step at any other replica starts the scan again.
//!
//! The datastore's own cursor stays in the low bits. A datastore ignores the bits beyond the size of its hash table, so the
//! cursor also works in a script. It fits the 53 bits of a number in Lua or JavaScript.

use super::cursor::{split_cursor, write_cursor};
use super::encode;
use super::head::canonical;
use crate::{Flags, Request};

const INNER_BITS: u32 = 32;
const REPLICA_BITS: u32 = 16;
const RESTART_BITS: u32 = 4;

/// The reply to a scan whose steps keep reaching different replicas, so that it would never end.
pub const WANDERING: &[u8] =
    b"-ERR Dynomite: The scan was restarted at one replica after the other; send all its steps to one datacenter\r\n";

/// The name of a replica within a cursor. 0 stands for an unknown replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaTag(u16);

impl ReplicaTag {
    /// Takes a hash that all nodes compute alike for the replica.
    pub fn of(fingerprint: u64) -> ReplicaTag {
        ReplicaTag(1 + (fingerprint % u64::from(u16::MAX)) as u16)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElementCursor {
    replica: ReplicaTag,
    restarts: u8,
    inner: u32,
}

impl ElementCursor {
    /// Returns `None` for another command, and for a cursor that no node has made. The datastore judges such a cursor.
    #[inline]
    pub fn read(request: &Request<'_>) -> Option<ElementCursor> {
        if !request.command.has(Flags::SCANS_ELEMENTS) {
            return None;
        }
        let packed = u64::try_from(canonical(request.argument(2)?)?).ok()?;
        let restarts = packed >> (INNER_BITS + REPLICA_BITS);
        let replica = ReplicaTag((packed >> INNER_BITS) as u16);
        (restarts < 1 << RESTART_BITS).then_some(ElementCursor {
            replica,
            restarts: restarts as u8,
            inner: packed as u32,
        })
    }

    /// Returns the replica at which the scan can go on without a restart, if the cursor names one.
    pub fn replica(self) -> Option<ReplicaTag> {
        (self.replica != ReplicaTag::default() && self.inner != 0).then_some(self.replica)
    }

    /// Returns the cursor for a step at this replica, or `None` after too many restarts.
    pub fn at(self, replica: ReplicaTag) -> Option<ElementCursor> {
        if self.replica().is_none_or(|named| named == replica) {
            return Some(ElementCursor { replica, ..self });
        }
        let restarts = self.restarts + 1;
        (restarts < 1 << RESTART_BITS).then_some(ElementCursor { replica, restarts, inner: 0 })
    }

    /// Appends the request with the datastore's own cursor.
    pub fn write_request(self, request: &Request<'_>, out: &mut Vec<u8>) {
        let inner = self.inner.to_string();
        encode::array_head(request.args as usize, out);
        for (at, argument) in request.arguments().enumerate() {
            encode::bulk(if at == 2 { inner.as_bytes() } else { argument }, out);
        }
    }

    /// Appends the datastore's reply with the client's next cursor. The last step and errors stay unchanged.
    pub fn write_reply(self, reply: &[u8], out: &mut Vec<u8>) {
        match split_cursor(reply) {
            Some((inner @ 1..=0xffff_ffff, elements)) => {
                let above = u64::from(self.restarts) << REPLICA_BITS | u64::from(self.replica.0);
                write_cursor(above << INNER_BITS | inner, elements, out);
            }
            _ => out.extend_from_slice(reply),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::transaction;

    /// Sends a step to a replica whose next cursor is 6. Returns the cursors that the datastore and the client get.
    fn step(cursor: u64, replica: u64) -> Option<(u32, u64)> {
        let (mut frame, mut reply, mut read) = (Vec::new(), Vec::new(), None);
        encode::command(&["HSCAN", "key", &cursor.to_string()], &mut frame);
        transaction::each(&frame, |request| read = ElementCursor::read(request));
        let cursor = read.unwrap().at(ReplicaTag::of(replica))?;
        cursor.write_reply(b"*2\r\n$1\r\n6\r\n*0\r\n", &mut reply);
        Some((cursor.inner, String::from_utf8(reply).unwrap().lines().nth(2).unwrap().parse().unwrap()))
    }

    #[test]
    fn a_scan_goes_on_only_at_its_replica_and_restarts_a_limited_number_of_times() {
        let (_, mut cursor) = step(0, 0).unwrap();
        assert_eq!(step(cursor, 0), Some((6, cursor)));
        assert_eq!(step(6, 0), Some((6, cursor)));
        for replica in 1..16 {
            let (inner, next) = step(cursor, replica).unwrap();
            assert!(inner == 0 && next < 1 << 53 && next as u32 == 6);
            cursor = next;
        }
        assert_eq!(step(cursor, 0), None);
    }
}
