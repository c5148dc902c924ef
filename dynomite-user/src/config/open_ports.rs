//! Finds the ports at which any host of the network can control a node. `init` and `admin check` warn of them.

use std::net::IpAddr;

use dynomite_base::HostPort;
use dynomite_tls::Migration;

use super::{Config, GuardMode, PeerAllow, Secure};

pub struct OpenPort {
    pub option: &'static str,
    pub risk: &'static str,
    pub remedy: &'static str,
    is_open: fn(&Config) -> bool,
}

impl OpenPort {
    const ALL: [OpenPort; 1] = [OpenPort {
        option: "dyn_listen",
        risk: "any host that reaches dyn_listen can read and write all keys, without a password",
        remedy: "use TLS between nodes, or set peer_allow to members",
        is_open: |config| !is_loopback(&config.dyn_listen) && !config.restricts_peers(),
    }];
}

fn is_loopback(listener: &HostPort) -> bool {
    listener.host == "localhost" || listener.host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

impl Config {
    pub fn open_ports(&self) -> impl Iterator<Item = OpenPort> {
        OpenPort::ALL.into_iter().filter(|port| (port.is_open)(self))
    }

    fn restricts_peers(&self) -> bool {
        let requires_tls = self.peer_tls.files.are_complete()
            && self.secure != Secure::None
            && self.tls_migration == Migration::Require;
        requires_tls || self.peer_allow == PeerAllow::Members || self.kernel.guard == GuardMode::Enforce
    }
}
