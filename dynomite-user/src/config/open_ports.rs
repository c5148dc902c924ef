//! Finds the ports at which any host of the network can control a node. `init` and `admin check` warn of them.

use std::net::IpAddr;

use dynomite_base::HostPort;
use dynomite_protocol::Protocol;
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

    pub fn peers_need_secret(&self) -> bool {
        let has_password = self.requirepass.is_some() || self.requirepass_file.is_some() || self.acl_file.is_some();
        has_password && self.protocol == Protocol::Resp && self.peer_allow != PeerAllow::Any
    }

    /// Returns true if all nodes have certificates.
    pub fn requires_peer_tls(&self) -> bool {
        self.peer_tls.files.are_complete() && self.secure != Secure::None && self.tls_migration == Migration::Require
    }

    fn restricts_peers(&self) -> bool {
        self.requires_peer_tls()
            || self.peers_need_secret()
            || self.peer_allow == PeerAllow::Members
            || self.kernel.guard == GuardMode::Enforce
    }
}
