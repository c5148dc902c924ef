//! A SCAN over all owners of a rack, one after the other.
//! Owns: the cursor that the client sees. It combines the seal of a rack, the number of an owner in it, and the
//! owner's own cursor.
//!
//! The rack and the owner are in the low bits. The cursor of a datastore is below the size of its hash table, so the
//! combined number stays in the range that clients support.
//!
//! A *sealed* cursor names its rack by a hash of the rack's nodes and tokens, so it fits no rack after keys have moved.

use super::arguments::Arguments;
use super::encode;
use super::head::{ValueHead, number};
use crate::Across;
use crate::request::Request;

const OWNER_BITS: u32 = 12;
const PLACE_BITS: u32 = 8;
const RESTART_BITS: u32 = 2;
const BITS: u32 = OWNER_BITS + PLACE_BITS + RESTART_BITS;

/// Number of owners in one rack that a cursor can distinguish.
pub const OWNERS_MAX: usize = 1 << (OWNER_BITS - 1);
/// The highest bit of the owner marks a sealed cursor.
const SEALED: usize = OWNERS_MAX;

/// The owner to ask next, and its cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// A part of the rack's seal; 0 at the start of a scan.
    pub place: u8,
    pub owner: usize,
    /// The cursor of the owner.
    pub inner: u64,
    /// How often the scan was restarted in another rack.
    pub restarts: u8,
}

impl Cursor {
    pub const START: Cursor = Cursor { place: 0, owner: 0, inner: 0, restarts: 0 };

    /// Returns the start of a new scan in another rack. `None`: there were too many restarts.
    pub fn restarted(self) -> Option<Cursor> {
        let restarts = self.restarts + 1;
        (restarts < 1 << RESTART_BITS).then_some(Cursor { restarts, ..Cursor::START })
    }

    /// Parses the cursor that a client sent. `None`: no node has made it.
    pub fn read(request: &Request<'_>) -> Option<Cursor> {
        let text = std::str::from_utf8(request.argument(1)?).ok()?;
        let digits = text.bytes().all(|byte| byte.is_ascii_digit());
        let packed: u64 = text.parse().ok().filter(|_| digits)?;
        Some(Cursor {
            owner: packed as usize % (1 << OWNER_BITS),
            place: (packed >> OWNER_BITS) as u8,
            restarts: (packed >> (OWNER_BITS + PLACE_BITS)) as u8 % (1 << RESTART_BITS),
            inner: packed >> BITS,
        })
    }

    fn sealed(self, seal: u32) -> Cursor {
        Cursor { place: (seal >> OWNER_BITS) as u8, owner: self.owner ^ (seal as usize % OWNERS_MAX) ^ SEALED, ..self }
    }

    pub fn is_sealed(self) -> bool {
        self.owner & SEALED != 0
    }

    /// Returns the owner of a sealed cursor, if it was made for the rack with this seal and so many owners.
    pub fn owner_in(self, seal: u32, owners: usize) -> Option<usize> {
        let opened = self.sealed(seal);
        (opened.place == self.place && opened.owner < owners).then_some(opened.owner)
    }

    /// The number for the client. It is 0 only at the start and at the end.
    fn packed(self) -> u64 {
        let above = u64::from(self.restarts) << PLACE_BITS | u64::from(self.place);
        self.inner << BITS | above << OWNER_BITS | self.owner as u64
    }

    /// Appends the request for this owner.
    pub fn frame(self, request: &Request<'_>, out: &mut Vec<u8>) {
        encode::array_head(request.args as usize, out);
        for (at, argument) in request.arguments().enumerate() {
            match at {
                // Versions differ in what else they take for a cursor, so the datastore judges that.
                1 if Cursor::read(request).is_some() => encode::bulk(self.inner.to_string().as_bytes(), out),
                _ => encode::bulk(argument, out),
            }
        }
    }

    /// Appends this owner's reply with the next cursor: in the same owner, in the next of `owners`, or 0 at the end.
    /// Other replies, such as errors, are passed on unchanged.
    pub fn reply(self, reply: &[u8], owners: usize, seal: u32, out: &mut Vec<u8>) {
        let Some((inner, rest)) = split_cursor(reply) else { return out.extend_from_slice(reply) };
        let next = Cursor { owner: self.owner + usize::from(inner == 0), inner, ..self };
        let is_end = next.owner >= owners.min(OWNERS_MAX);
        let next = if is_end { 0 } else { next.sealed(seal).packed() };
        write_cursor(next, rest, out);
    }
}

/// Appends the reply to a step of a scan.
pub(super) fn write_cursor(next: u64, elements: &[u8], out: &mut Vec<u8>) {
    encode::array_head(2, out);
    encode::bulk(next.to_string().as_bytes(), out);
    out.extend_from_slice(elements);
}

/// Returns the cursor and the keys of a datastore's reply to SCAN.
pub fn scanned_keys(reply: &[u8]) -> Option<(&[u8], impl Iterator<Item = &[u8]>)> {
    let (_, rest) = split_cursor(reply)?;
    Some((Arguments::of(reply).next()?, Arguments::of(rest)))
}

/// Removes keys from a datastore's reply to KEYS or SCAN. Other replies stay unchanged.
pub fn retain_keys(reply: &mut Vec<u8>, across: Across, keeps: impl Fn(&[u8]) -> bool) {
    let list = if across == Across::Cursor { split_cursor(reply).map(|(_, rest)| rest) } else { Some(&reply[..]) };
    let Some(list) = list.filter(|list| list.starts_with(b"*") && !Arguments::of(list).all(&keeps)) else { return };
    let mut kept = reply[..reply.len() - list.len()].to_vec();
    encode::command(&Arguments::of(list).filter(|key| keeps(key)).collect::<Vec<_>>(), &mut kept);
    *reply = kept;
}

/// Splits a reply into the datastore's cursor and the rest.
pub(super) fn split_cursor(reply: &[u8]) -> Option<(u64, &[u8])> {
    let ValueHead::Number { value: 2, next } = number(reply, 1) else { return None };
    let cursor = Arguments::of(reply).next().filter(|_| reply.starts_with(b"*"))?;
    let inner: u64 = std::str::from_utf8(cursor).ok()?.parse().ok()?;
    // The upper bits must be free. No hash table is that large.
    (inner >> (64 - BITS) == 0).then_some(())?;
    match number(reply, next + 1) {
        ValueHead::Number { next, .. } => Some((inner, reply.get(next + cursor.len() + 2..)?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Decoded, Limits};
    use crate::resp::decode::Decoder;

    /// Scans like a client, from 0 to 0, over owners with several cursors each.
    #[test]
    fn every_owner_is_walked_to_its_end() {
        let owners: [&[(u64, &str)]; 3] = [&[(0, "a"), (6, "b"), (3, "c")], &[(0, "d")], &[(0, ""), (1 << 40, "e")]];
        let (mut cursor, mut seen, mut asked) = ("0".to_string(), String::new(), 0);
        loop {
            let line = format!("SCAN {cursor} count 10\r\n");
            let mut decoder = Decoder::default();
            let Decoded::Request { request, .. } = decoder.decode(line.as_bytes(), &Limits::default()) else {
                panic!()
            };
            let (read, seal) = (Cursor::read(&request).unwrap(), 7 << OWNER_BITS | 5);
            let owner = if asked == 0 { 0 } else { read.owner_in(seal, owners.len()).unwrap() };
            let at = Cursor { owner, ..read };
            let pages = owners[at.owner];
            let page = pages.iter().position(|(cursor, _)| *cursor == at.inner).unwrap();
            let mut frame = Vec::new();
            at.frame(&request, &mut frame);
            let inner = at.inner.to_string();
            let expected = format!("*4\r\n$4\r\nSCAN\r\n${}\r\n{inner}\r\n$5\r\ncount\r\n$2\r\n10\r\n", inner.len());
            assert_eq!(String::from_utf8(frame).unwrap(), expected);
            let next = pages.get(page + 1).map_or(0, |(cursor, _)| *cursor).to_string();
            let elements = format!("*1\r\n$1\r\n{}\r\n", pages[page].1);
            let mut reply = Vec::new();
            at.reply(
                format!("*2\r\n${}\r\n{next}\r\n{elements}", next.len()).as_bytes(),
                owners.len(),
                seal,
                &mut reply,
            );
            assert!(reply.ends_with(elements.as_bytes()));
            cursor = String::from_utf8(Arguments::of(&reply).next().unwrap().to_vec()).unwrap();
            seen += pages[page].1;
            asked += 1;
            if cursor == "0" {
                break;
            }
        }
        assert_eq!((seen.as_str(), asked), ("abcde", 6));
    }

    #[test]
    fn a_scan_restarts_a_limited_number_of_times() {
        let again =
            |cursor: &Cursor| Cursor { place: 240, owner: OWNERS_MAX - 1, inner: 1 << 41, ..*cursor }.restarted();
        let walks: Vec<_> = std::iter::successors(Some(Cursor::START), again).collect();
        assert_eq!(walks.len(), 4);
        for walk in walks {
            let cursor = Cursor { place: 240, owner: OWNERS_MAX - 1, inner: 1 << 41, ..walk };
            let line = format!("scan {}\r\n", cursor.packed());
            let mut decoder = Decoder::default();
            let Decoded::Request { request, .. } = decoder.decode(line.as_bytes(), &Limits::default()) else {
                panic!("{line}")
            };
            assert_eq!(Cursor::read(&request), Some(cursor));
        }
    }

    #[test]
    fn invalid_cursors() {
        for word in ["x", "-1", "+1", "99999999999999999999", "\"\""] {
            let line = format!("scan {word}\r\n");
            let mut decoder = Decoder::default();
            let Decoded::Request { request, .. } = decoder.decode(line.as_bytes(), &Limits::default()) else {
                panic!()
            };
            assert_eq!(Cursor::read(&request), None, "{word}");
        }
        for reply in ["-ERR invalid cursor\r\n", "*0\r\n", "*-1\r\n", "*2\r\n:1\r\n*0\r\n", "$1\r\n0\r\n", ""] {
            let mut out = Vec::new();
            Cursor { owner: 1, ..Cursor::START }.reply(reply.as_bytes(), 3, 0, &mut out);
            assert_eq!(out, reply.as_bytes());
        }
    }
}
