//! The text protocol of memcached: classic and meta commands.
//!
//! Requests pass `decode` → `rewrite` (the form for a shared connection) → `reply` (finds the end of the reply) →
//! `pairing` (checks that it belongs to the request) → `quiet` (decides whether the client gets the reply). Reads of
//! several keys pass `merge` in both directions.

pub mod binary;
pub mod commands;
pub mod decode;
pub mod merge;
pub mod pairing;
pub mod quiet;
pub mod replay;
pub mod reply;
pub mod rewrite;
mod tokens;

pub use line::Words;

pub use crate::syntax::line;
pub use decode::Decoder;
pub use quiet::QuietMode;
pub use reply::ReplyScanner;

/// Maximum length of a key, in memcached and in C Dynomite.
pub const KEY_BYTES_MAX: usize = 250;
/// The first request to another node, whose key does not exist. C nodes do not know `version`, and a node that is being warmed
/// takes only writes.
pub const GREETING: &[u8] = b"incr dyn_o_mite:greeting 0\r\n";
