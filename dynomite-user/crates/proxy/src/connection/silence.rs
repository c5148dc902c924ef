//! How long the other end of a connection may send nothing while requests are outstanding. After that the connection is closed.

use std::time::Duration;

/// For the local datastore.
pub(crate) fn datastore_time_limit(timeout: Duration) -> Duration {
    timeout * 4 + Duration::from_secs(1)
}

/// For another node: it answers every request within its timeout, at least with an error, and the reply needs some time.
/// With the default timeout a node that was frozen is given up within 10 s.
pub(crate) fn peer_time_limit(timeout: Duration, is_near: bool) -> Duration {
    timeout + if is_near { Duration::from_secs(1) } else { Duration::from_secs(4) }
}
