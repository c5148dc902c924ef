//! Keeps a batch within the sizes beyond which a datastore closes the connection.
//!
//! | limit | applies to | the writer's own commands and effects | a client's request |
//! |---|---|---|---|
//! | `proto-max-bulk-len` | a word, unless a script passes it on | a script joins the word from parts | is refused |
//! | `client-query-buffer-limit` | the commands behind MULTI | one script runs the whole batch | is refused |
//!
//! `spills` has the limit of the replies.

use dynomite_protocol::resp::arguments::Arguments;

use super::{Batch, Frames};

/// Neither limit can be set lower.
pub const LIMIT_MIN: usize = 1 << 20;
/// Every datastore takes a batch of this size.
pub const SAFE_BYTES: usize = transaction_bytes(LIMIT_MIN);

const LONG_WORD: &[u8] = b"-ERR Dynomite: an argument exceeds the datastore's proto-max-bulk-len\r\n";
const LONG_REQUEST: &[u8] = b"-ERR Dynomite: the request exceeds the datastore's client-query-buffer-limit\r\n";
/// It begins as the errors that `steps` takes for a refusal.
const UNDELIVERABLE: &[u8] =
    b"-ERR the command cannot be sent, because the datastore closes the connection at its size\r\n";

/// Returns the bytes of commands that fit into a query buffer. The datastore also counts its own pointers.
pub const fn transaction_bytes(limit: usize) -> usize {
    limit - limit / 8
}

#[derive(Clone, Copy)]
pub struct Sizes {
    pub word: usize,
    pub transaction: usize,
    /// A longer effect is left out.
    pub effect: usize,
}

impl Default for Sizes {
    /// Those of a datastore without a configuration.
    fn default() -> Sizes {
        Sizes { word: 512 << 20, transaction: transaction_bytes(1 << 30), effect: usize::MAX }
    }
}

fn has_longer_word(command: &[u8], limit: usize) -> bool {
    command.len() > limit && Arguments::of(command).any(|word| word.len() > limit)
}

impl Batch {
    /// Returns the bytes of the commands that are not left out for their size.
    pub fn bytes_to_send(&self) -> usize {
        self.bytes() - self.bytes_left_out
    }

    pub fn has_left_out(&self) -> bool {
        self.bytes_left_out > 0
    }

    /// Refuses the last request, which begins with this command and byte, if it exceeds a limit. The batch will get `further`
    /// bytes. Returns true if it is refused.
    #[inline]
    pub fn refuse_if_too_large(&mut self, (first, start): (usize, usize), further: usize, sizes: Sizes) -> bool {
        let bytes = self.bytes_to_send() + further;
        let error = match () {
            () if bytes <= SAFE_BYTES || first == self.count => return false,
            () if Frames(&self.commands[start..]).any(|command| has_longer_word(command, sizes.word)) => LONG_WORD,
            () if bytes > sizes.transaction => LONG_REQUEST,
            () => return false,
        };
        self.refuse(first, error);
        self.bytes_left_out += self.bytes() - start;
        true
    }

    /// Chooses the form of a complete batch.
    pub fn fit(&mut self, sizes: Sizes) {
        if self.bytes_to_send() <= SAFE_BYTES {
            return;
        }
        let (mut left_out, mut in_parts) = (Vec::new(), Vec::new());
        for (at, command) in self.unrefused() {
            let is_own = || !self.requests.iter().any(|request| request.contains(&at));
            let needs_parts = has_longer_word(command, sizes.word) && is_own();
            let is_for_script = || !matches!(Arguments::of(command).next(), Some(b"FUNCTION" | b"SCRIPT"));
            if at < self.effects_end && command.len() > sizes.effect || needs_parts && !is_for_script() {
                left_out.push((at, command.len()));
            } else if needs_parts {
                in_parts.push(at);
            }
        }
        for (at, bytes) in left_out {
            self.refuse(at, UNDELIVERABLE);
            self.bytes_left_out += bytes;
        }
        self.in_parts = in_parts;
        if self.requests.is_empty() && self.bytes_to_send() > sizes.transaction {
            self.begin_script(LONG_REQUEST);
        }
    }
}
