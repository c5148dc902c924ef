//! Bounds the memory for the replies of one batch, whose size no request shows. Beyond the limit the batch takes them one by
//! one, and replaces long ones by an error. It keeps those on which effects depend.

use std::borrow::Cow;
use std::collections::VecDeque;

use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::commands::find;
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::scan::ReplyScanner;
use dynomite_protocol::{Kind, Scanned};

use super::{Batch, Frames, Progress};

/// Shorter replies are always kept, so that other clients do not fail with the one that asks for too much.
const SHORT_BYTES: usize = 16 << 10;
/// This reply stands for a dropped one, also with memcached.
pub const DROPPED_REPLY: &[u8] = b"-ERR Dynomite: The replies in progress are longer than reply_bytes_max\r\n";

/// Returns the size from which a batch reads no further value for other replicas.
pub fn room_for_values(reply_bytes_max: usize) -> usize {
    (reply_bytes_max / 4).clamp(1, 4 << 20)
}

/// Returns the greatest size of a reply that follows so many kept bytes.
pub fn room_for_reply(limit: usize, kept: usize) -> usize {
    limit.saturating_sub(kept).max(SHORT_BYTES)
}

#[derive(Clone, Default)]
pub struct LongReplies {
    kept: Vec<u8>,
    /// For each awaited reply, whether an error may replace it.
    awaited: VecDeque<bool>,
    scanner: ReplyScanner,
    /// The start of the next reply was dropped.
    is_dropping: bool,
}

impl LongReplies {
    /// Returns how many bytes it has used. `None`: they are no replies.
    fn take(&mut self, limit: usize, inbox: &[u8]) -> Option<usize> {
        let mut used = 0;
        while let Some(may_drop) = self.awaited.front() {
            let rest = &inbox[used..];
            let room = if *may_drop { room_for_reply(limit, self.kept.len()) } else { usize::MAX };
            match self.scanner.scan(rest) {
                Scanned::Reply { len, .. } => {
                    let is_dropped = std::mem::take(&mut self.is_dropping) || len > room;
                    self.kept.extend_from_slice(if is_dropped { DROPPED_REPLY } else { &rest[..len] });
                    self.awaited.pop_front();
                    used += len;
                }
                // A reply that must stay leaves the inbox as it comes, so that the memory has it only once.
                Scanned::Incomplete { .. } if !may_drop => {
                    let passed = self.scanner.pass_over(rest);
                    self.kept.extend_from_slice(&rest[..passed]);
                    return Some(used + passed);
                }
                Scanned::Incomplete { need } => {
                    self.is_dropping |= need > room;
                    return Some(if self.is_dropping { used + self.scanner.pass_over(rest) } else { used });
                }
                Scanned::Broken => return None,
            }
        }
        Some(used)
    }
}

impl Batch {
    /// Reads replies as `receive` does, and keeps about `limit` bytes of them.
    #[inline]
    pub fn receive_within<'a>(&mut self, limit: usize, inbox: &'a [u8]) -> (usize, Progress<'a>) {
        let mut used = 0;
        if self.long_replies.is_none() {
            let (count, progress) = self.receive(inbox);
            // The replies so far are copied once more, so the change comes well before the limit.
            let is_long = matches!(progress, Progress::Incomplete) && inbox.len() - count > limit / 4;
            if !is_long || self.rereads.is_some() || self.spills.is_some() || self.stages.is_some() {
                return (count, progress);
            }
            let long = self.await_long_replies();
            if !inbox[count..].starts_with(&long.kept) {
                return (count, progress);
            }
            used = count + long.kept.len();
            self.long_replies = Some(Box::new(long));
        }
        let Some(count) = self.long_replies.as_mut().and_then(|long| long.take(limit, &inbox[used..])) else {
            return (used, Progress::Broken);
        };
        let Some(long) = self.long_replies.take_if(|long| long.awaited.is_empty()) else {
            return (used + count, Progress::Incomplete);
        };
        self.scanner = ReplyScanner::default();
        if !self.is_transaction() {
            self.read_bytes = Some(0);
            self.received = 0;
        }
        let mut kept = long.kept;
        let progress = match self.receive(&kept).1 {
            // The replies are the end of the buffer, which may be too long for a copy.
            Progress::Executed(Cow::Borrowed(replies)) => {
                kept.drain(..kept.len() - replies.len());
                Progress::Executed(kept.into())
            }
            other => other.into_owned(),
        };
        (used + count, progress)
    }

    /// Returns for each command whether an error may replace its reply.
    pub(super) fn droppable_replies(&self) -> Vec<bool> {
        let rows: Vec<_> = Frames(&self.commands).map(|command| Arguments::of(command).next().and_then(find)).collect();
        let mut may_drop = vec![false; self.count];
        for request in &self.requests {
            // The reads around a write belong to its effects.
            let has_write = rows[request.clone()].iter().any(|row| row.is_none_or(|row| row.kind == Kind::Write));
            may_drop[request.clone()].fill(!has_write);
        }
        for at in &self.droppable {
            may_drop[*at] = true;
        }
        may_drop
    }

    /// Returns the state before the first reply. It has the head of a transaction's result.
    #[cold]
    fn await_long_replies(&self) -> LongReplies {
        let may_drop = self.droppable_replies();
        let sent = self.sent().map(|(at, _)| at).filter(|at| at.is_none_or(|at| !self.sets.is_joined(at)));
        let mut long = LongReplies {
            awaited: sent.map(|at| at.is_some_and(|at| may_drop[at])).collect(),
            ..LongReplies::default()
        };
        if self.is_transaction() {
            encode::array_head(long.awaited.len(), &mut long.kept);
        }
        long
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::chain::Chain;

    const LIMIT: usize = 100_000;

    /// Passes the replies in pieces. Returns the length of each reply, and the most bytes that the inbox has held.
    fn lengths(lines: &[(&str, usize)], is_transaction: bool) -> (Vec<usize>, usize) {
        let (mut batch, mut replies) = (Batch::default(), Vec::new());
        if is_transaction {
            replies = format!("+OK\r\n{}*{}\r\n", "+QUEUED\r\n".repeat(lines.len()), lines.len()).into_bytes();
        }
        for (at, (line, bytes)) in lines.iter().enumerate() {
            batch.push_words(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
            batch.end_request(at);
            if *bytes == 0 { encode::integer(1, &mut replies) } else { encode::bulk(&vec![b'v'; *bytes], &mut replies) }
        }
        if is_transaction {
            batch.send(&mut Chain::default());
        } else {
            batch.send_reads(&mut Chain::default());
        }
        let (mut inbox, mut most) = (Vec::new(), 0);
        for piece in replies.chunks(1000) {
            inbox.extend_from_slice(piece);
            most = most.max(inbox.len());
            match batch.receive_within(LIMIT, &inbox) {
                (used, Progress::Executed(all)) if used == inbox.len() => {
                    return (Frames(&all).map(<[u8]>::len).collect(), most);
                }
                (used, Progress::Incomplete) => _ = inbox.drain(..used),
                _ => break,
            }
        }
        panic!("the batch has not ended with its last reply");
    }

    #[test]
    fn only_long_reads_beyond_the_limit_get_an_error() {
        let reads = [("GET a", 60_000), ("GET b", 900_000), ("GET c", 60_000), ("GET d", 5), ("DBSIZE", 0)];
        for is_transaction in [false, true] {
            let (lengths, most) = lengths(&reads, is_transaction);
            assert_eq!(lengths, [60_010, DROPPED_REPLY.len(), DROPPED_REPLY.len(), 11, 4]);
            assert!(most < LIMIT, "{most}");
        }
        assert_eq!(lengths(&[("LPOP a", 200_000), ("GET b", 20_000)], true).0, [200_011, DROPPED_REPLY.len()]);
    }
}
