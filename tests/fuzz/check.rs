//! Type-checks the fuzz targets with `cargo xtask lint`. Building them in their own workspace would compile every dependency again.
#![expect(unused_attributes, clippy::duplicate_mod, reason = "each module is written as the root of a program")]

extern crate self as libfuzzer_sys;

#[path = "fuzz_targets/gossip.rs"]
mod gossip;
#[path = "fuzz_targets/memcache_decode.rs"]
mod memcache_decode;
#[path = "fuzz_targets/peek_agrees.rs"]
mod peek_agrees;
#[path = "fuzz_targets/peer_decode.rs"]
mod peer_decode;
#[path = "fuzz_targets/peer_encryption.rs"]
mod peer_encryption;
#[path = "fuzz_targets/resp_decode.rs"]
mod resp_decode;
#[path = "fuzz_targets/resp_reply.rs"]
mod resp_reply;
#[path = "fuzz_targets/resp_request.rs"]
mod resp_request;
#[path = "fuzz_targets/tls_records.rs"]
mod tls_records;

/// Replaces the macro of libFuzzer.
#[macro_export]
macro_rules! fuzz_target {
    ($target:expr) => {
        const _: fn(&[u8]) = $target;
    };
}

fn main() {}
