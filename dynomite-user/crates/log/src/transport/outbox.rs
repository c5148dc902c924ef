//! The sending end of a link. Messages keep their order, except that those of elections and short replies to reads overtake
//! the others.
//!
//! A connection holds only a little at a time. Whatever does not fit waits here as a *backlog*, and leaves in pieces. So a vote or
//! a heartbeat waits for one piece, however large the values before it are.

use std::time::Duration;

use dynomite_base::Moment;

use crate::base::chain::Chain;
use crate::model::settings::Limits;
use crate::transport::message::Envelope;

/// A piece has the bytes that its link has carried in this time, within the limits below.
const PIECE_TIME: Duration = Duration::from_millis(20);
/// A link of 10 Mbit/s carries the smallest piece in 26 ms.
pub const PIECE_BYTES: usize = 32 << 10;
const PIECE_BYTES_MAX: usize = 1 << 20;
/// The backlog at which a link is congested, unless the node has little memory.
const CONGESTED_BYTES: usize = 64 << 20;

/// How much waits for a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Load {
    #[default]
    Free,
    /// Messages are late, so a missing answer does not show that one was lost.
    Busy,
    /// New writes wait, and so do all calls of the node at the other end.
    Congested,
}

#[derive(Default)]
pub struct Outbox {
    /// Encoded messages.
    backlog: Chain,
    load: Load,
    /// The bytes that the connection has taken since `counts_since`, and those of a `PIECE_TIME` before that.
    carried: usize,
    carried_before: usize,
    counts_since: Moment,
}

impl Outbox {
    /// Returns the size of the backlog.
    pub fn bytes(&self) -> usize {
        self.backlog.len()
    }

    /// Returns the size of a piece. The caller limits the unsent bytes in its socket to the same size.
    #[inline]
    pub fn piece_bytes(&self) -> usize {
        1 << self.carried_before.clamp(PIECE_BYTES, PIECE_BYTES_MAX).ilog2()
    }

    /// The connection has taken so many bytes.
    #[inline]
    pub fn on_carried(&mut self, bytes: usize, now: Moment) {
        let passed = now.since(self.counts_since);
        if passed >= PIECE_TIME {
            // The socket may still hold one piece, which says nothing about the link.
            let left = std::mem::take(&mut self.carried).saturating_sub(self.piece_bytes());
            self.carried_before = (left as f64 * PIECE_TIME.div_duration_f64(passed)) as usize;
            self.counts_since = now;
        }
        self.carried += bytes;
    }

    /// Adds a message to the unsent bytes of the connection, or to the backlog.
    #[inline]
    pub fn push(&mut self, envelope: &Envelope, out: &mut Chain) {
        if envelope.is_urgent || envelope.message.is_urgent() {
            return envelope.write(out);
        }
        let is_first = self.backlog.is_empty();
        envelope.write(&mut self.backlog);
        if is_first && out.len() + self.backlog.len() <= self.piece_bytes() {
            out.append(&mut self.backlog);
        }
    }

    /// Appends the next piece. Call this when the connection has taken all earlier bytes. Returns false without a backlog.
    #[inline]
    pub fn next_piece(&mut self, out: &mut Chain) -> bool {
        let bytes = self.backlog.len().min(self.piece_bytes());
        if bytes > 0 {
            Envelope::write_piece_head(bytes, out.tail());
            self.backlog.take_front(bytes, Some(out));
        }
        bytes > 0
    }

    /// Returns the load if it has changed since the last call.
    pub fn changed_load(&mut self, limits: Limits) -> Option<Load> {
        let load = match self.bytes() {
            0 => Load::Free,
            bytes if bytes < CONGESTED_BYTES.min(limits.replies / 2) => Load::Busy,
            _ => Load::Congested,
        };
        (std::mem::replace(&mut self.load, load) != load).then_some(load)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::message::Message;

    #[test]
    fn a_piece_follows_the_rate_of_its_link() {
        let (mut outbox, mut now) = (Outbox::default(), Moment(0));
        for (bytes_a_milli, piece) in [(1250, PIECE_BYTES), (1 << 20, PIECE_BYTES_MAX), (1250, PIECE_BYTES)] {
            for _ in 0..50 {
                now = now + Duration::from_millis(1);
                outbox.on_carried(bytes_a_milli, now);
            }
            assert_eq!(outbox.piece_bytes(), piece);
        }
    }

    fn decode_all(mut bytes: &[u8]) -> Vec<Message> {
        let next = || Envelope::decode(bytes).unwrap().map(|(one, len)| (one.message, bytes = &bytes[len..]).0);
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn only_an_urgent_message_overtakes() {
        let scan = |bytes| Message::Scan { id: 0, cursor: vec![7; bytes].into() };
        let (ordered, urgent) =
            ([1, 3 * PIECE_BYTES, 2, PIECE_BYTES].map(scan), Message::HandOver { term: Default::default() });
        let (mut outbox, mut out) = (Outbox::default(), Chain::default());
        for message in ordered.iter().chain([&urgent]) {
            outbox.push(&Envelope::of_link(message.clone()), &mut out);
        }
        while outbox.next_piece(&mut out) {}
        assert_eq!(outbox.bytes(), 0);
        let sent = decode_all(&out.into_vec());
        assert_eq!(sent[..2], [ordered[0].clone(), urgent]);
        let piece = |one: &Message| if let Message::Piece(bytes) = one { bytes.to_vec() } else { panic!("{one:?}") };
        let pieces: Vec<Vec<u8>> = sent[2..].iter().map(piece).collect();
        assert!(pieces.iter().all(|piece| piece.len() <= PIECE_BYTES));
        assert_eq!(decode_all(&pieces.concat()), ordered[1..]);
    }
}
