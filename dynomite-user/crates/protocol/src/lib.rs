//! Bytes ↔ requests and replies. Pure: no sockets, no clock, no ring.

pub mod c_peer;
pub mod codec;
pub mod commands;
pub mod database;
pub mod keys;
pub mod memcache;
mod merge;
pub mod peer;
mod refusal;
mod reply;
mod request;
pub mod resp;
pub mod split;
mod syntax;

// Only the benchmarks use criterion, and a development dependency cannot be optional.
#[cfg(feature = "benches")]
use criterion as _;

pub use codec::{Decoder, ReplyScanner};
pub use commands::{
    Across, Command, CommandFamily, Flags, Handler, Keys, Kind, Needs, PeerCall, PopFrom, Replay, Routing, ScriptUse,
    Stateful, Topic, Ttl, Verb,
};
pub use database::{Database, Databases};
pub use keys::Key;
pub use merge::Merge;
pub use refusal::Refusal;
pub use reply::{Expect, Fault, Reply, Scanned, reply_too_large, write_error};
pub use request::{Decoded, Limits, Request};

/// The protocol of clients and datastore: `data_store` in the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Protocol {
    Resp,
    Memcache,
}

/// The rows of all commands.
pub fn commands(protocol: Protocol) -> impl Iterator<Item = &'static commands::Command> {
    let (resp, memcache) = match protocol {
        Protocol::Resp => (&resp::commands::COMMANDS[..], &[][..]),
        Protocol::Memcache => (&[][..], &memcache::commands::ROWS[..]),
    };
    let learned = resp::learned::rows().filter(move |_| protocol == Protocol::Resp);
    resp.iter().chain(learned).chain(memcache.iter().map(|row| &row.command))
}

/// All commands that the kernel may answer in any configuration, with the numbers by which it knows them.
pub fn kernel_commands(protocol: Protocol) -> impl Iterator<Item = (u32, &'static commands::Command)> {
    (0..).zip(
        commands(protocol)
            .filter(|command| (command.fast || command.fast_alone) && !command.has(commands::Flags::DANGEROUS)),
    )
}
