//! The daemon's model of Redis, compared with a real Redis.

mod acl;
mod embedded;
mod envelopes;
mod refusals;
mod replay;
mod resp3;
mod session;
mod table;

use dynomite_protocol::resp::decode::Decoder;
use dynomite_protocol::{Decoded, Limits};
use dynomite_tests::{Datastore, Kind, need};

/// Decodes one request: the result of `with`, or the error that rejects the request.
fn decode<T>(frame: &[u8], with: impl FnOnce(dynomite_protocol::Request) -> T) -> Result<T, Vec<u8>> {
    match Decoder::default().decode(frame, &Limits::default()) {
        Decoded::Request { request, consumed } => {
            assert_eq!(consumed, frame.len());
            Ok(with(request))
        }
        Decoded::Refused { error, .. } | Decoded::Broken { error } => Err(error),
        other => panic!("{other:?} of {}", frame.escape_ascii()),
    }
}

/// The password of tests that need one.
const PASSWORD: &str = "secret";

/// A Redis of the version that the table describes, or `None` after a message that the test is skipped.
fn redis(options: &[&str]) -> Option<Datastore> {
    let redis = Datastore::start_with(Kind::Redis, options)?;
    let version = version(&redis);
    if version.starts_with("7.0.") {
        return Some(redis);
    }
    need::skip(&format!("the table is that of Redis 7.0, this is {version}"));
    None
}

fn version(redis: &Datastore) -> String {
    let mut client = redis.client();
    // Without a password configured this is an error, which is harmless.
    client.ask(&format!("AUTH {PASSWORD}"));
    let info = client.ask("INFO server").text();
    let version = info.lines().find_map(|line| line.strip_prefix("redis_version:"));
    version.unwrap_or_default().trim().to_string()
}
