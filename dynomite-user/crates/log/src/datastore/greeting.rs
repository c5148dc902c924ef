//! The first reads of a connection include the keys and the records of the last batch, which may be long. A datastore
//! that closes the connection at their size would do so again and again. So after a connection that has ended during
//! those reads, the next one leaves long values out. They matter only if the replies to that batch were lost.

use dynomite_protocol::resp::encode;

use super::batch::texts::lean;

const SHORT: &str = lean!("#!lua flags=no-writes\n", include_str!("greeting.lua"));

#[derive(Clone, Copy, Default)]
pub struct FirstReads {
    are_short: bool,
}

impl FirstReads {
    /// The connection has ended without an error before their replies. If the short form has not helped, the next
    /// connection tries the other one again.
    pub fn on_lost(&mut self) {
        self.are_short = !self.are_short;
    }

    /// Appends a command that may have a long reply.
    pub fn write(self, words: &[&[u8]], out: &mut Vec<u8>) {
        let head: &[&[u8]] = if self.are_short { &[b"EVAL", SHORT.as_bytes(), b"0"] } else { &[] };
        encode::command(&[head, words].concat(), out);
    }
}
