//! The sending end of a link. Messages keep their order, except that those of elections and short replies to reads overtake
//! the others.
//!
//! A connection holds only a little at a time. Whatever does not fit waits here as a *backlog*, and leaves in pieces. So a vote or
//! a heartbeat waits for one piece, however large the values before it are.

use std::collections::VecDeque;

use crate::message::{Envelope, Message};
use crate::version::Version;

/// A link of 10 Mbit/s carries a piece in 26 ms. The caller limits the unsent bytes in its socket to the same size.
pub const PIECE_BYTES: usize = 32 << 10;
/// The backlog at which a link is congested. One large value stays below it.
const CONGESTED_BYTES: usize = 64 << 20;

/// How much waits for a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Load {
    #[default]
    Free,
    /// Messages are late, so a missing answer does not show that one was lost.
    Busy,
    /// New writes wait.
    Congested,
}

#[derive(Default)]
pub struct Outbox {
    /// Encoded messages, and how much of the first part has left.
    backlog: VecDeque<Vec<u8>>,
    sent: usize,
    bytes: usize,
    load: Load,
}

impl Outbox {
    /// Returns the size of the backlog.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a message to the bytes for the connection, or to the backlog. Of those bytes, `written` have left already.
    #[inline]
    pub fn push(&mut self, envelope: &Envelope, version: Version, (out, written): (&mut Vec<u8>, usize)) {
        let start = out.len();
        envelope.encode(out);
        let waits = self.bytes > 0 || out.len() - written > PIECE_BYTES;
        if waits && version >= Version::HISTORIES && !envelope.is_urgent && !envelope.message.is_urgent() {
            self.bytes += out.len() - start;
            self.backlog.push_back(if start == 0 { std::mem::take(out) } else { out.split_off(start) });
        }
    }

    /// Appends the next piece. Call this when the connection has taken all earlier bytes. Returns false without a backlog.
    pub fn next_piece(&mut self, out: &mut Vec<u8>) -> bool {
        let mut piece = Vec::with_capacity(self.bytes.min(PIECE_BYTES));
        while let Some(first) = self.backlog.front().filter(|_| piece.len() < PIECE_BYTES) {
            let end = first.len().min(self.sent + PIECE_BYTES - piece.len());
            piece.extend_from_slice(&first[self.sent..end]);
            self.sent = end % first.len();
            if self.sent == 0 {
                self.backlog.pop_front();
            }
        }
        self.bytes -= piece.len();
        let has_any = !piece.is_empty();
        if has_any {
            Envelope::of_link(Message::Piece(piece.into())).encode(out);
        }
        has_any
    }

    /// Returns the load if it has changed since the last call.
    pub fn changed_load(&mut self) -> Option<Load> {
        let load = match self.bytes {
            0 => Load::Free,
            1..CONGESTED_BYTES => Load::Busy,
            _ => Load::Congested,
        };
        (std::mem::replace(&mut self.load, load) != load).then_some(load)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_all(mut bytes: &[u8]) -> Vec<Message> {
        let next = || Envelope::decode(bytes).unwrap().map(|(one, len)| (one.message, bytes = &bytes[len..]).0);
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn only_an_urgent_message_overtakes_and_only_in_a_version_with_pieces() {
        let scan = |bytes| Message::Scan { id: 0, cursor: vec![7; bytes].into() };
        let (ordered, urgent) =
            ([1, 3 * PIECE_BYTES, 2, PIECE_BYTES].map(scan), Message::HandOver { term: Default::default() });
        let send = |version| {
            let (mut outbox, mut out) = (Outbox::default(), Vec::new());
            for message in ordered.iter().chain([&urgent]) {
                outbox.push(&Envelope::of_link(message.clone()), version, (&mut out, 0));
            }
            while outbox.next_piece(&mut out) {}
            assert_eq!(outbox.bytes(), 0);
            decode_all(&out)
        };
        assert_eq!(send(Version::OLDEST), [&ordered[..], std::slice::from_ref(&urgent)].concat());
        let sent = send(Version::HISTORIES);
        assert_eq!(sent[..2], [ordered[0].clone(), urgent.clone()]);
        let piece = |one: &Message| if let Message::Piece(bytes) = one { bytes.to_vec() } else { panic!("{one:?}") };
        let pieces: Vec<Vec<u8>> = sent[2..].iter().map(piece).collect();
        assert!(pieces.iter().all(|piece| piece.len() <= PIECE_BYTES));
        assert_eq!(decode_all(&pieces.concat()), ordered[1..]);
    }
}
