//! Finds message heads in any byte sequence.
//! Owns: the search for a head, and the length of gossip. Knows nothing of: requests and replies; the decoder of the
//! datastore's protocol finds their end.
//! Nothing here keeps state: when an inbox has grown it is scanned again from its first byte, and a head has at most
//! `HEAD_BYTES_MAX` bytes.

use memchr::memmem;

use super::header::{
    DATA_BYTES_MAX, GOSSIP_BYTES_MAX, HEAD_BYTES_MAX, HEAD_START, HELLO_BYTES_MAX, Header, MAGIC, Message, short_fields,
};

/// The message at the start of an inbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageScan<'a> {
    /// The first `len` bytes are a head. The payload follows.
    Head { header: Header<'a>, len: usize },
    /// The first `len` bytes belong to no message. Count them, drop them and scan again.
    Garbage { len: usize },
    /// Possibly the start of a head.
    Incomplete,
}

/// Scans for a head at the start of `inbox`.
#[inline(always)]
pub fn scan(inbox: &[u8]) -> MessageScan<'_> {
    scan_short(inbox).unwrap_or_else(|| scan_any(inbox))
}

/// Parses a complete head with `short_fields`, as nearly all requests and replies have.
#[inline(always)]
fn scan_short(inbox: &[u8]) -> Option<MessageScan<'_>> {
    let (id, rest) = leading_number(inbox[..inbox.len().min(HEAD_BYTES_MAX)].strip_prefix(HEAD_START)?)?;
    let (fields, rest) = rest.split_first_chunk::<15>()?;
    let digits = [fields[1], fields[5], fields[7]].map(|digit| u64::from(digit.wrapping_sub(b'0')));
    let [message @ 0..10, version @ 0..10, same @ 0..10] = digits else { return None };
    if *fields != short_fields([fields[1], fields[5], fields[7], fields[12]]) {
        return None;
    }
    let (payload_len, rest) = leading_number(rest)?;
    let len = inbox.len().min(HEAD_BYTES_MAX) - rest.strip_prefix(b"\r\n")?.len();
    let (message, data) = (Message::of_number(message), &fields[12..13]);
    let header = Header { id, message, flags: 0, version, same_datacenter: same != 0, data, payload_len };
    Some(MessageScan::Head { header, len })
}

/// Parses one or more digits, modulo 2^64, and returns the bytes after them.
#[inline(always)]
fn leading_number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (mut value, mut rest) = (0_u64, bytes);
    while let [digit @ b'0'..=b'9', after @ ..] = rest {
        (value, rest) = (value.wrapping_mul(10).wrapping_add(u64::from(digit - b'0')), after);
    }
    (rest.len() < bytes.len()).then_some((value, rest))
}

#[cold]
fn scan_any(inbox: &[u8]) -> MessageScan<'_> {
    let blanks = inbox.iter().take(3).take_while(|byte| **byte == b' ').count();
    let start = &inbox[blanks..];
    if start.len() < MAGIC.len() {
        if MAGIC.starts_with(start) { MessageScan::Incomplete } else { garbage(inbox, blanks) }
    } else if start.starts_with(MAGIC) {
        match read(&start[..start.len().min(HEAD_BYTES_MAX)]) {
            Ok((header, len)) => MessageScan::Head { header, len: blanks + len },
            Err(Fail::Cut) if start.len() < HEAD_BYTES_MAX => MessageScan::Incomplete,
            Err(_) => garbage(inbox, blanks + 1),
        }
    } else {
        garbage(inbox, blanks)
    }
}

/// The length of the payload of gossip or of a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipScan {
    /// The first `len` bytes after the head.
    Payload { len: usize },
    /// Incomplete. Call again when there are `need` bytes after the head.
    Incomplete { need: usize },
    /// Longer than allowed. Drop only the head; everything up to the next head is garbage.
    TooLong,
}

/// Finds the end of gossip. `rest` is everything after the head. C nodes sometimes send less payload than announced, or
/// none; then the next head starts inside the announced length, and the payload ends there.
pub fn gossip(header: &Header<'_>, rest: &[u8]) -> GossipScan {
    let Some(len) = usize::try_from(header.payload_len).ok().filter(|len| *len <= GOSSIP_BYTES_MAX) else {
        return GossipScan::TooLong;
    };
    let here = &rest[..len.min(rest.len())];
    match memmem::find(here, MAGIC) {
        Some(next) => GossipScan::Payload { len: next - blanks_before(here, next) },
        None if rest.len() < len => GossipScan::Incomplete { need: len },
        None => GossipScan::Payload { len },
    }
}

/// Finds the end of a `Message::Hello`, which is that of its line. After C Dynomite's encryption the length in the head
/// may be too large.
pub fn hello(rest: &[u8]) -> GossipScan {
    match memchr::memchr(b'\n', &rest[..rest.len().min(HELLO_BYTES_MAX)]) {
        Some(end) => GossipScan::Payload { len: end + 1 },
        None if rest.len() < HELLO_BYTES_MAX => GossipScan::Incomplete { need: rest.len() + 1 },
        None => GossipScan::TooLong,
    }
}

/// Returns true if the next head starts where a payload is expected, and `None` if more bytes are needed to decide. No
/// request or reply starts like a head.
#[inline]
pub(super) fn next_head(rest: &[u8]) -> Option<bool> {
    let start = &rest[rest.iter().take(3).take_while(|byte| **byte == b' ').count()..];
    if start.len() >= MAGIC.len() && !start.starts_with(MAGIC) {
        return Some(false);
    }
    match scan_any(rest) {
        MessageScan::Head { .. } => Some(true),
        MessageScan::Garbage { .. } => Some(false),
        MessageScan::Incomplete => None,
    }
}

/// Returns everything up to the next possible start of a head at or after `from`, including the blanks before it.
fn garbage(inbox: &[u8], from: usize) -> MessageScan<'_> {
    let next = memmem::find(&inbox[from..], MAGIC).map_or_else(
        || {
            // The magic number may be cut off at the end of the inbox.
            let tail = inbox.len().saturating_sub(MAGIC.len() - 1).max(from);
            (tail..inbox.len()).find(|at| MAGIC.starts_with(&inbox[*at..])).unwrap_or(inbox.len())
        },
        |at| from + at,
    );
    MessageScan::Garbage { len: next - blanks_before(inbox, next) }
}

/// Returns how many of the three blanks before a head are present before `at`.
fn blanks_before(bytes: &[u8], at: usize) -> usize {
    bytes[..at].iter().rev().take(3).take_while(|byte| **byte == b' ').count()
}

enum Fail {
    /// Valid so far, but incomplete.
    Cut,
    /// Not a head.
    Wrong,
}

/// Parses a head that starts with the magic number. Returns its fields and length.
fn read(bytes: &[u8]) -> Result<(Header<'_>, usize), Fail> {
    let mut at = MAGIC.len();
    expect(bytes, &mut at, b' ')?;
    let id = number(bytes, &mut at, b' ')?.value;
    let message = Message::of_number(number(bytes, &mut at, b' ')?.value);
    let flags = (number(bytes, &mut at, b' ')?.value & 0xf) as u8;
    let version = number(bytes, &mut at, b' ')?.value;
    let same_datacenter = number(bytes, &mut at, b' ')?.last_digit != 0;
    if bytes.get(at) == Some(&b'*') {
        at += 1;
    }
    let data_len = number(bytes, &mut at, b' ')?.value;
    let data_len = usize::try_from(data_len).ok().filter(|len| *len <= DATA_BYTES_MAX).ok_or(Fail::Wrong)?;
    let data = bytes.get(at..at + data_len).ok_or(Fail::Cut)?;
    at += data_len;
    // Nodes skip everything between the data and the star.
    at += bytes[at..].iter().position(|byte| *byte == b'*').ok_or(Fail::Cut)? + 1;
    let payload_len = number(bytes, &mut at, b'\r')?.value;
    expect(bytes, &mut at, b'\n')?;
    Ok((Header { id, message, flags, version, same_datacenter, data, payload_len }, at))
}

#[inline]
fn expect(bytes: &[u8], at: &mut usize, byte: u8) -> Result<(), Fail> {
    match bytes.get(*at) {
        Some(found) if *found == byte => *at += 1,
        Some(_) => return Err(Fail::Wrong),
        None => return Err(Fail::Cut),
    }
    Ok(())
}

struct HeaderNumber {
    /// Modulo 2^64.
    value: u64,
    last_digit: u8,
}

/// Parses one or more digits and the byte after them.
#[inline]
fn number(bytes: &[u8], at: &mut usize, end: u8) -> Result<HeaderNumber, Fail> {
    let mut value = 0_u64;
    let mut last_digit = None;
    loop {
        match bytes.get(*at) {
            Some(&digit @ b'0'..=b'9') => {
                let digit = digit - b'0';
                value = value.wrapping_mul(10).wrapping_add(u64::from(digit));
                last_digit = Some(digit);
            }
            Some(&byte) if byte == end => {
                *at += 1;
                return last_digit.map(|last_digit| HeaderNumber { value, last_digit }).ok_or(Fail::Wrong);
            }
            Some(_) => return Err(Fail::Wrong),
            None => return Err(Fail::Cut),
        }
        *at += 1;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::peer::testing;

    /// Checks the content of a complete inbox, in the notation of `testing::walk`.
    fn check(inbox: &[u8], expected: &str) {
        assert_eq!(testing::walk(&[inbox]).join(" | "), expected, "{}", inbox.escape_ascii());
    }

    #[test]
    fn short_heads_are_parsed_like_all_others() {
        let head = *b"   $2014$ 471 3 0 2 1 *1 d *14\r\n";
        assert!(scan_short(&head).is_some());
        for at in 0..head.len() {
            assert_eq!(scan(&head[..at]), scan_any(&head[..at]));
            for byte in 0..=u8::MAX {
                let mut changed = head;
                changed[at] = byte;
                assert_eq!(scan(&changed), scan_any(&changed));
            }
        }
    }

    #[test]
    fn heads_with_their_payload() {
        check(b"   $2014$ 2 3 0 1 1 *1 d *5\r\n+abc\r\n", "2 Execute near d *5: +abc");
        check(b"   $2014$ 7 4 0 1 0 *1 d *5\r\n+abc\r\n", "7 Forward far d *5: +abc");
        check(b"   $2014$ 1 7 0 1 1 *1 a *4\r\nabcd", "1 Gossip near a *4: abcd");
        check(
            b"   $2014$ 9 5 0 1 0 *1 d *5\r\n+OK\r\n   $2014$ 10 5 0 1 0 *1 d *4\r\n:1\r\n",
            "9 Reply far d *5: +OK | 10 Reply far d *4: :1",
        );
    }

    #[test]
    fn a_wrong_payload_length_does_not_matter() {
        check(
            b"   $2014$ 5 3 0 1 1 *1 d *62\r\n+OK\r\n   $2014$ 6 3 0 1 1 *1 d *0\r\n+x\r\n",
            "5 Execute near d *62: +OK | 6 Execute near d *0: +x",
        );
    }

    #[test]
    fn ids_to_the_end_of_64_bits() {
        check(b"$2014$ 18446744073709551615 3 0 1 1 *1 d *4\r\n+a\r\n", "18446744073709551615 Execute near d *4: +a");
        check(b"$2014$ 18446744073709551617 3 0 1 1 *1 d *4\r\n+a\r\n", "1 Execute near d *4: +a");
    }

    #[test]
    fn tolerated_deviations() {
        // No blanks before the head, no star before the data length, several digits for the datacenter flag, extra
        // words before the star.
        check(b"$2014$ 2 3 0 1 1 *1 d *4\r\n+a\r\n", "2 Execute near d *4: +a");
        check(b"   $2014$ 2 3 0 1 1 1 d *4\r\n+a\r\n", "2 Execute near d *4: +a");
        check(b"   $2014$ 2 3 0 1 120 *1 d *4\r\n+a\r\n", "2 Execute far d *4: +a");
        check(b"   $2014$ 2 3 0 1 1 *1 d and more *4\r\n+a\r\n", "2 Execute near d *4: +a");
        check(b"   $2014$ 2 3 16 9 1 *1 d *4\r\n+a\r\n", "2 Execute near d *4: +a");
        check(b"   $2014$ 2 3 17 9 1 *4 d *z *4\r\n+a\r\n", "2 Execute near encrypted d *z *4: +a");
    }

    #[test]
    fn garbage_is_skipped_and_counted() {
        check(b"xy$2014$ 2 3 0 1 1 *1 d *4\r\n+a\r\n", "2 bytes | 2 Execute near d *4: +a");
        check(b"\r\n     $2014$ 2 3 0 1 1 *1 d *4\r\n+a\r\n", "4 bytes | 2 Execute near d *4: +a");
        check(b"$2014$2014$ 2 3 0 1 1 *1 d *4\r\n+a\r\n", "5 bytes | 2 Execute near d *4: +a");
        check(b"   $2014$ x $2014$ 2 3 0 1 1 *1 d *4\r\n+a\r\n", "11 bytes | 2 Execute near d *4: +a");
        check(b"$2014", "");
        check(b"  ", "");
        check(b"      ", "3 bytes");
        check(b"$20x", "4 bytes");
        check(b"abc$2014$ 1", "3 bytes");
        check(b"abc  $20", "3 bytes");
    }

    #[test]
    fn messages_without_a_meaning_are_skipped_to_the_next_head() {
        check(
            b"   $2014$ 4 10 0 1 1 *1 d *9\r\nsome$text   $2014$ 2 3 0 1 1 *1 d *4\r\n+a\r\n",
            "4 Other(10) near d *9 | 9 bytes | 2 Execute near d *4: +a",
        );
    }

    #[test]
    fn a_head_is_not_longer_than_its_limit() {
        let head = |zeros: usize| format!("$2014$ {}7 3 0 1 1 *1 d *4\r\n+a\r\n", "0".repeat(zeros));
        check(head(900).as_bytes(), "7 Execute near d *4: +a");
        let too_long = head(1100);
        let bytes = too_long.len();
        check(too_long.as_bytes(), &format!("{bytes} bytes"));
        let data =
            |len: usize| [format!("$2014$ 7 3 0 1 1 *{len} ").as_bytes(), &b"x".repeat(len), b" *4\r\n+a\r\n"].concat();
        assert!(matches!(scan(&data(512)), MessageScan::Head { .. }));
        assert!(matches!(scan(&data(513)), MessageScan::Garbage { .. }));
        assert!(matches!(scan(b"$2014$ 7 3 0 1 1 *18446744073709551615 x"), MessageScan::Garbage { .. }));
    }

    #[test]
    fn gossip_ends_where_the_next_message_begins() {
        check(
            b"   $2014$ 1 7 0 1 1 *1 a *37\r\n   $2014$ 2 7 0 1 1 *1 a *2\r\nab",
            "1 Gossip near a *37:  | 2 Gossip near a *2: ab",
        );
        check(
            b"   $2014$ 1 7 0 1 1 *1 a *37\r\nabc   $2014$ 2 3 0 1 1 *1 d *4\r\n+a\r\n",
            "1 Gossip near a *37: abc | 2 Execute near d *4: +a",
        );
        check(b"   $2014$ 1 7 0 1 1 *1 a *99999999999\r\nabc", "1 Gossip near a *99999999999: too long | 3 bytes");
    }

    proptest! {
        /// The same messages are found and the same number of bytes is dropped, however the bytes are divided into
        /// reads.
        #[test]
        fn cuts_do_not_matter(parts in prop::collection::vec(testing::part(), 0..12), cuts in prop::collection::vec(1_usize..40, 1..50)) {
            let stream = parts.concat();
            let mut pieces = Vec::new();
            let (mut rest, mut cuts) = (&stream[..], cuts.iter().cycle());
            while !rest.is_empty() {
                let (piece, after) = rest.split_at((*cuts.next().unwrap()).min(rest.len()));
                pieces.push(piece);
                rest = after;
            }
            prop_assert_eq!(testing::walk(&pieces), testing::walk(&[&stream]));
        }

        #[test]
        fn decoding_never_panics_and_always_advances(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            testing::walk(&[&bytes]);
        }
    }
}
