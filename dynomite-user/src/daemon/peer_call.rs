//! Connections of the control thread's own to the peer ports of other nodes. They block, so they belong into a thread that may.
//! Owns: where to connect, and with TLS or without. Knows nothing of: what is said.

use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use dynomite_base::Address;
use dynomite_protocol::Protocol;
use dynomite_proxy::connection::peers::member;
pub use dynomite_replication::Duplex;
use dynomite_ring::Node;
use dynomite_state::{Handshake, LinkPurpose, Mismatch};
use dynomite_tls::{Connector, ToMember};
use rustls::StreamOwned;

use super::cluster::Cluster;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A node to call.
pub struct Callee {
    /// Has the node.
    pub handshake: Handshake,
    /// That of the cluster's datastores.
    pub protocol: Protocol,
    /// The address that its links use.
    known: Option<SocketAddr>,
    tls: Option<ToMember>,
}

impl Callee {
    pub fn new(cluster: &Cluster, node: Node) -> Callee {
        let known = cluster.peer_registry.find(&node.host, node.port).and_then(|peer| peer.address());
        let known = known.and_then(|known| if let Address::Tcp(address) = known { Some(address) } else { None });
        let tls = cluster.tls.clone().filter(|tls| node.secured && tls.connects());
        let tls = tls.map(|tls| ToMember { tls, member: member(&node) });
        let (verifier, topology, now) =
            (cluster.control.members.verifier.clone(), cluster.shown().clone(), cluster.clock.now());
        let handshake = Handshake { verifier, topology, callee: node, purpose: LinkPurpose::Requests, now };
        Callee { handshake, protocol: cluster.config.protocol, known, tls }
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        let look_up = || {
            let Node { host, port, .. } = &self.handshake.callee;
            let mut found = (host.as_str(), *port).to_socket_addrs()?;
            found.next().ok_or(io::ErrorKind::NotFound.into())
        };
        self.known.map_or_else(look_up, Ok)
    }

    pub fn tls(&self) -> Option<&ToMember> {
        self.tls.as_ref()
    }

    /// Connects, and returns the connection with the result of `talk`, which begins the conversation. If that fails with TLS, and the
    /// node may be one without, it is repeated in plaintext. `patience`: for each read and write.
    pub fn call<R>(
        &self,
        patience: Duration,
        talk: impl Fn(&mut dyn Duplex) -> io::Result<R>,
    ) -> io::Result<(Box<dyn Duplex>, R)> {
        let address = self.address()?;
        let connect = || connect(&address, patience);
        let begin = |mut stream: Box<dyn Duplex>| talk(&mut *stream).map(|result| (stream, result));
        let Some(tls) = &self.tls else { return begin(Box::new(connect()?)) };
        let connection = tls.connect().map_err(io::Error::other)?;
        match begin(Box::new(StreamOwned::new(connection, connect()?))) {
            Err(error) if error.get_ref().is_some_and(|inner| inner.is::<Mismatch>()) => Err(error),
            Err(_) if tls.may_be_plain() => begin(Box::new(connect()?)),
            begun => begun,
        }
    }
}

/// `patience`: for each read and write.
pub fn connect(address: &SocketAddr, patience: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(address, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(patience))?;
    stream.set_write_timeout(Some(patience))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
