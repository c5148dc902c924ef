//! The sizes beyond which a datastore closes the connection.

use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::encode;

use super::{Refused, frames, is, number};

#[derive(Clone, Copy)]
pub struct Limits {
    /// `proto-max-bulk-len`.
    pub word: usize,
    /// `client-query-buffer-limit`. It counts the commands behind MULTI, as from Redis 7.4 on.
    pub queue: usize,
    /// The limit for one command of a proxy before the datastore.
    pub command: usize,
    /// `client-output-buffer-limit`.
    pub output: usize,
    pub denies_config: bool,
    pub denies_flushdb: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            word: 512 << 20,
            queue: 1 << 30,
            command: usize::MAX,
            output: usize::MAX,
            denies_config: false,
            denies_flushdb: false,
        }
    }
}

impl Limits {
    /// Returns true if the datastore closes the connection at these commands.
    pub fn are_exceeded(self, commands: &[u8]) -> bool {
        let mut queued = None;
        let exceeds = |command: &[u8]| {
            queued = match Arguments::of(command).next().unwrap_or_default() {
                name if is(name, "multi") => Some(0),
                name if is(name, "exec") => None,
                _ => queued.map(|bytes| bytes + command.len()),
            };
            let longest = Arguments::of(command).map(<[u8]>::len).max().unwrap_or(0);
            longest > self.word.min(self.queue) || queued > Some(self.queue) || command.len() > self.command
        };
        commands.len() > self.word.min(self.queue).min(self.command) && frames(commands).any(exceeds)
    }

    pub(super) fn write(self, out: &mut Vec<u8>) -> Result<(), Refused> {
        if self.denies_config {
            return Err("NOPERM this user has no permissions to run the 'config|get' command".into());
        }
        let [word, queue] = [self.word, self.queue].map(|limit| limit.to_string());
        let output = format!("normal {} 0 0 slave 1 1 60 pubsub 1 1 60", self.output % usize::MAX);
        let names = ["proto-max-bulk-len", "client-query-buffer-limit", "client-output-buffer-limit"];
        encode::command(&[names[0], &word, names[1], &queue, names[2], &output], out);
        Ok(())
    }

    pub(super) fn has_bit(self, offset: &[u8]) -> bool {
        number::<usize>(offset).is_ok_and(|offset| offset / 8 < self.word)
    }
}
