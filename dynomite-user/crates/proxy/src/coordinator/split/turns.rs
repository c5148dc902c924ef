//! A blocking pop whose keys are in several shards, with `split_transactions`. It asks one shard after the other, so it takes
//! at most one element. After a round without an element it waits briefly at the shard of its first key.

use std::time::Duration;

use dynomite_protocol::resp::encode;
use dynomite_protocol::{Keys, Replay, Request};

/// An element under a key of another shard waits at most so long for the client.
const WAIT_MILLIS: u64 = 100;

#[derive(Clone, Default)]
pub(crate) struct Turns {
    /// The command with all keys, and with the time that was left at the last turn.
    pub whole: Vec<u8>,
    taken: usize,
    /// How long the last turn may wait, and whether the command ends with it.
    wait: Duration,
    is_last: bool,
}

impl Turns {
    /// Returns true for BLPOP and its relatives, which have only keys and a time.
    pub fn suit(request: &Request<'_>) -> bool {
        matches!((request.command.replay(), request.command.keys), (Some(Replay::Pop(_)), Keys::Range { .. }))
    }

    /// Returns the command of the next turn, its first key, and how long it waits. `runs` has the keys of each turn of a round.
    /// `millis` is the time that is left.
    pub fn next<'a>(
        &mut self,
        request: &Request<'a>,
        runs: &[Vec<&'a [u8]>],
        millis: Option<u64>,
    ) -> (Vec<u8>, Option<&'a [u8]>, Option<u64>) {
        let (keys, waits) = (&runs[self.taken % runs.len()], self.taken > 0 && self.taken.is_multiple_of(runs.len()));
        let wait = if waits { millis.map_or(WAIT_MILLIS, |millis| millis.min(WAIT_MILLIS)) } else { 0 };
        let is_last = waits && Some(wait) == millis;
        *self =
            Turns { whole: request.frame.to_vec(), taken: self.taken + 1, wait: Duration::from_millis(wait), is_last };
        let (words, mut frame): (Vec<&[u8]>, _) = (request.arguments().collect(), Vec::new());
        encode::command(&[&words[..1], keys, &words[words.len() - 1..]].concat(), &mut frame);
        (frame, keys.first().copied(), Some(wait))
    }

    /// Returns true if another turn follows this reply. A wait that has ended early was ended by CLIENT UNBLOCK.
    pub fn go_on(&self, reply: &[u8], waited: Duration) -> bool {
        reply == b"*-1\r\n" && !self.is_last && 10 * waited >= 9 * self.wait
    }
}
