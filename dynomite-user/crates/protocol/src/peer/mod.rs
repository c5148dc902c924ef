//! Frames between nodes (the DNODE protocol). The payload is in the datastore's protocol, or gossip as opaque bytes.
//!
//! `PeerClientCodec` is the requesting end of a connection; `PeerServerCodec` and `Responder` are the answering end.
//! They are built from `decode` (finds heads), `encode`, and `matching` (assigns replies to requests).

mod cipher;
pub(crate) mod client_codec;
pub mod decode;
pub mod encode;
pub mod encryption;
pub mod header;
pub mod matching;
pub(crate) mod server_codec;
#[cfg(test)]
mod testing;

pub use client_codec::{DecodedReply, PeerClientCodec};
pub use decode::{GossipScan, MessageScan, gossip, scan};
pub use header::{Header, Message};
pub use matching::{Matcher, RequestId, Responder};
pub use server_codec::{DecodedRequest, PeerServerCodec};
