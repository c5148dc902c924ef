//! Connections of the control thread's own to the peer ports of other nodes. They block, so they belong into a thread that may.
//! Owns: where to connect, and with TLS or without. Knows nothing of: what is said.

use dynomite_ring::Node;
use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use dynomite_protocol::Protocol;
pub use dynomite_replication::Duplex;
use dynomite_state::{Handshake, Mismatch};
use dynomite_tls::{Connector, ToMember};
use rustls::StreamOwned;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A node to call.
pub struct Callee {
    /// Has the node.
    pub handshake: Handshake,
    /// That of the cluster's datastores.
    pub protocol: Protocol,
    /// The address that its links use.
    pub known: Option<SocketAddr>,
    pub tls: Option<ToMember>,
}

impl Callee {
    pub fn address(&self) -> io::Result<SocketAddr> {
        let look_up = || {
            let Node { host, port, .. } = &self.handshake.callee;
            let mut found = (host.as_str(), *port).to_socket_addrs()?;
            found.next().ok_or(io::ErrorKind::NotFound.into())
        };
        self.known.map_or_else(look_up, Ok)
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
