//! Wrong passwords of each address, so that passwords cannot be guessed quickly.
//! Owns: when an address has failed too often.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use dynomite_base::Moment;

#[derive(Debug, Default)]
pub struct FailedLogins {
    /// How many may fail in each `WINDOW`; 0: no limit.
    max: u32,
    /// `None`: clients on the unix socket.
    sources: HashMap<Option<IpAddr>, Failures>,
}

#[derive(Clone, Copy, Debug)]
struct Failures {
    since: Moment,
    count: u32,
}

const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of addresses that are remembered. Beyond it the one that failed first is forgotten.
const SOURCES_MAX: usize = 10_000;

/// Returns the address of a client without its port. A host with one IPv6 address usually has the 2⁶⁴ around it.
fn source(address: &str) -> Option<IpAddr> {
    match address.parse::<SocketAddr>().ok()?.ip().to_canonical() {
        IpAddr::V6(ip) => Some(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into()),
        ip @ IpAddr::V4(_) => Some(ip),
    }
}

impl FailedLogins {
    pub fn new(max: u32) -> FailedLogins {
        FailedLogins { max, sources: HashMap::new() }
    }

    pub fn set_max(&mut self, max: u32) {
        self.max = max;
    }

    /// Returns true if a client of this address may try a password now.
    pub fn may_try(&self, address: &str, now: Moment) -> bool {
        self.max == 0
            || self
                .sources
                .get(&source(address))
                .is_none_or(|failures| failures.count < self.max || now.since(failures.since) >= WINDOW)
    }

    pub fn failed(&mut self, address: &str, now: Moment) {
        if self.max == 0 {
            return;
        }
        let source = source(address);
        if self.sources.len() >= SOURCES_MAX && !self.sources.contains_key(&source) {
            self.sources.retain(|_, failures| now.since(failures.since) < WINDOW);
            if self.sources.len() >= SOURCES_MAX
                && let Some(first) = self.sources.iter().min_by_key(|(_, failures)| failures.since).map(|(at, _)| *at)
            {
                self.sources.remove(&first);
            }
        }
        let failures = self.sources.entry(source).or_insert(Failures { since: now, count: 0 });
        if now.since(failures.since) >= WINDOW {
            *failures = Failures { since: now, count: 0 };
        }
        failures.count += 1;
    }

    /// A right password: clients with an old one at the same address keep the others out for less time.
    pub fn succeeded(&mut self, address: &str) {
        self.sources.remove(&source(address));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn an_address_that_fails_often_must_wait() {
        let mut logins = FailedLogins::new(2);
        let (here, there) = ("10.0.0.1:5000", "10.0.0.2:5000");
        logins.failed(here, Moment(0));
        assert!(logins.may_try(here, Moment(0)));
        logins.failed("10.0.0.1:6000", Moment(SECOND));
        assert!(!logins.may_try(here, Moment(59 * SECOND)) && logins.may_try(there, Moment(SECOND)));
        assert!(logins.may_try(here, Moment(60 * SECOND)));
        logins.failed(here, Moment(60 * SECOND));
        assert!(logins.may_try(here, Moment(60 * SECOND)), "it begins anew");
        logins.failed(here, Moment(61 * SECOND));
        logins.succeeded(here);
        assert!(logins.may_try(here, Moment(61 * SECOND)));
        let mut unlimited = FailedLogins::new(0);
        (0..100).for_each(|_| unlimited.failed(here, Moment(0)));
        assert!(unlimited.may_try(here, Moment(0)));
    }

    #[test]
    fn addresses_that_belong_together_count_as_one() {
        for (one, other, is_same) in [
            ("[2001:db8::1]:1", "[2001:db8::ffff:1:2]:2", true),
            ("[2001:db8::1]:1", "[2001:db8:0:1::1]:1", false),
            ("[::ffff:10.0.0.1]:1", "10.0.0.1:2", true),
            ("/unixsocket:0", "/unixsocket:0", true),
        ] {
            let mut logins = FailedLogins::new(1);
            logins.failed(one, Moment(0));
            assert_eq!(!logins.may_try(other, Moment(0)), is_same, "{one} {other}");
        }
    }

    #[test]
    fn not_every_address_is_remembered() {
        let mut logins = FailedLogins::new(1);
        let address = |number: usize| format!("10.0.{}.{}:1", number / 256, number % 256);
        (0..SOURCES_MAX + 5).for_each(|number| logins.failed(&address(number), Moment(number as u64)));
        assert_eq!(logins.sources.len(), SOURCES_MAX);
        assert!(logins.may_try(&address(0), Moment(SECOND)) && !logins.may_try(&address(SOURCES_MAX), Moment(SECOND)));
    }
}
