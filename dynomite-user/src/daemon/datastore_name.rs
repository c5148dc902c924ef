//! Follows the datastore's name: after a failover by DNS it leads to another server.
//! Owns: how often it is looked up, and which of its addresses is used. Knows nothing of: connections.

use std::net::SocketAddr;
use std::time::Duration;

use dynomite_base::HostPort;

/// While the datastore answers. One that was replaced may still be there, and refuse writes as a replica.
const LOOKUP_PERIOD: Duration = Duration::from_secs(5);
/// While it does not.
const LOOKUP_PAUSE: Duration = Duration::from_secs(1);
/// One look-up, of a resolver that may be away.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Calls `moved` with each new address, for as long as it is polled.
pub async fn follow(name: HostPort, mut address: SocketAddr, is_away: impl Fn() -> bool, moved: impl Fn(SocketAddr)) {
    loop {
        tokio::time::sleep(if is_away() { LOOKUP_PAUSE } else { LOOKUP_PERIOD }).await;
        let lookup = tokio::net::lookup_host((name.host.as_str(), name.port));
        let Ok(Ok(found)) = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await else { continue };
        if let Some(next) = next_address(address, found.collect(), is_away()) {
            tracing::warn!(
                "the datastore's name {} leads to {next} now, and not to {address}: connecting there",
                name.host
            );
            address = next;
            moved(next);
        }
    }
}

/// Where to connect instead. An address that still belongs to the name stays while it answers; otherwise each has its turn.
fn next_address(used: SocketAddr, mut found: Vec<SocketAddr>, is_away: bool) -> Option<SocketAddr> {
    // Resolvers give them in any order.
    found.sort_unstable();
    found.dedup();
    let next = match found.iter().position(|one| *one == used) {
        Some(_) if !is_away => None,
        Some(at) => found.get((at + 1) % found.len()),
        None => found.first(),
    };
    next.copied().filter(|next| *next != used)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_left_when_the_name_leaves_it_or_it_does_not_answer() {
        let of = |last: u8| SocketAddr::from(([10, 0, 0, last], 6379));
        let check = |found: &[u8], is_away, next: Option<u8>| {
            let found = found.iter().copied().map(of).collect();
            assert_eq!(next_address(of(2), found, is_away), next.map(of));
        };
        check(&[2], false, None);
        check(&[2], true, None);
        check(&[3, 2, 1], false, None);
        check(&[3, 2, 1], true, Some(3));
        check(&[1, 2], true, Some(1));
        check(&[7], false, Some(7));
        check(&[7], true, Some(7));
        // The resolver is wrong for a moment: the datastore may be there all the same.
        check(&[], true, None);
    }
}
