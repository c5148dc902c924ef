//! The hosts that must not connect to the peer port while the guard cannot drop their packets.
//! Owns: the question that workers ask about each accepted connection. `daemon::guard` answers it.

use std::net::IpAddr;
use std::sync::OnceLock;

#[derive(Default)]
pub struct PeerFilter(OnceLock<Box<dyn Fn(IpAddr) -> bool + Send + Sync>>);

impl PeerFilter {
    /// Sets the filter. A process has one guard, so only the first call counts.
    pub fn install(&self, refuses: impl Fn(IpAddr) -> bool + Send + Sync + 'static) {
        self.0.get_or_init(|| Box::new(refuses));
    }

    /// Returns true if a connection from this address must be closed.
    pub fn refuses(&self, address: IpAddr) -> bool {
        self.0.get().is_some_and(|refuses| refuses(address))
    }
}
