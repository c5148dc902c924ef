//! Requests and replies of this protocol: see `walk`. Also, the request that is forwarded must be a complete request
//! with a reply, and must mean the same for the same key.
#![no_main]

mod walk;

use dynomite_protocol::memcache::{Decoder, merge, rewrite};
use dynomite_protocol::{Decoded, Limits, Protocol, Request};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    walk::check(Protocol::Memcache, data);
    let mut decoder = Decoder::default();
    let mut left = data.get(1..).unwrap_or_default();
    loop {
        let consumed = match decoder.decode(left, &Limits::default()) {
            Decoded::Request { consumed, request } => {
                forwarded(&request);
                consumed
            }
            Decoded::Refused { consumed, .. } | Decoded::Skip { consumed } => consumed,
            Decoded::Incomplete { .. } | Decoded::Broken { .. } => break,
        };
        left = &left[consumed..];
    }
});

fn forwarded(request: &Request<'_>) {
    let mut frame = Vec::new();
    rewrite::rewrite(request, &mut frame);
    let mut decoder = Decoder::default();
    let Decoded::Request { consumed, request: plain } = decoder.decode(&frame, &Limits::default()) else {
        panic!("{}", frame.escape_ascii())
    };
    assert_eq!(consumed, frame.len());
    assert!(!plain.quiet, "it has a reply");
    assert_eq!((plain.key, plain.command.name), (request.key, request.command.name));
    let split = merge::split(&plain, |key| key.len());
    assert_eq!(split.places.len(), merge::keys(&plain).count());
}
