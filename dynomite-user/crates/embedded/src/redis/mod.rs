//! An embedded Redis: RESP2, one database, the data commands of Redis 7.0 with the same replies.
//! Not implemented: streams, geography, HyperLogLog, Lua (only the scripts that nodes send themselves, which are known by
//! their text), persistence, replication.

#![expect(clippy::unit_arg, reason = "a command's last word is its reply: `Ok(count(n, out))` says so")]

use std::sync::LazyLock;

mod arguments;
mod bits;
mod error;
mod hash;
mod keys;
mod list;
mod node;
mod replay;
mod script;
mod sessions;
mod set;
mod sort;
mod store;
mod string;
mod table;
mod value;
mod zset;
mod zset_combine;

pub use script::NativeScript;
pub use sessions::{AfterCommand, SessionId, Sessions};
pub use store::Store;

/// Returns the scripts that nodes send, for `Store::knowing`.
pub fn scripts() -> &'static [NativeScript] {
    static SCRIPTS: LazyLock<[NativeScript; 2]> = LazyLock::new(replay::scripts);
    &*SCRIPTS
}
