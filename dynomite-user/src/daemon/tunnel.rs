//! A port of this node behind which is the datastore of another node, for a datastore that cannot reach that itself.
//! Owns: the port, for as long as it is needed, and access to it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dynomite_base::{Address, ConfiguredAddress, HostPort};
use dynomite_protocol::peer::{Message, encode};
use dynomite_replication::Tunnel;
use dynomite_state::identity::address_of;
use dynomite_tls::Connector;

use crate::daemon::peer_call::Callee;
use crate::net::relay;
use crate::net::stream::Stream;

const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

pub struct TcpTunnel {
    address: SocketAddr,
    is_closed: Arc<AtomicBool>,
    limit: Arc<AtomicU64>,
}

impl TcpTunnel {
    /// `own`: the datastore that will connect. `limit`: bytes a second that it gets; 0: no limit.
    pub fn open(callee: Callee, own: &ConfiguredAddress, limit: u64) -> io::Result<TcpTunnel> {
        // The address at which the datastore's machine reaches this one.
        let (here, there) = match own {
            ConfiguredAddress::Tcp(address) => {
                let probe = TcpStream::connect(address.resolve()?)?;
                (probe.local_addr()?.ip(), probe.peer_addr()?.ip())
            }
            ConfiguredAddress::Unix(_) => (IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V4(Ipv4Addr::LOCALHOST)),
        };
        let listener = TcpListener::bind((here, 0))?;
        listener.set_nonblocking(true)?;
        let tunnel =
            TcpTunnel { address: listener.local_addr()?, is_closed: Arc::default(), limit: Arc::new(limit.into()) };
        let (is_closed, limit, callee) = (tunnel.is_closed.clone(), tunnel.limit.clone(), Arc::new(callee));
        let is_ours = move |from: IpAddr| from == there || from == here || from.is_loopback() && here.is_loopback();
        let accept = move || {
            while !is_closed.load(Ordering::Relaxed) {
                match listener.accept() {
                    Ok((stream, from)) if is_ours(from.ip()) => connect(stream, callee.clone(), limit.clone()),
                    Ok(_) => {}
                    Err(_) => std::thread::sleep(ACCEPT_PAUSE),
                }
            }
        };
        std::thread::Builder::new().name("tunnel".to_owned()).spawn(accept)?;
        Ok(tunnel)
    }
}

impl Tunnel for TcpTunnel {
    fn address(&self) -> HostPort {
        HostPort { host: self.address.ip().to_string(), port: self.address.port() }
    }

    fn lift_limit(&self) {
        self.limit.store(0, Ordering::Relaxed);
    }
}

impl Drop for TcpTunnel {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }
}

fn connect(stream: TcpStream, callee: Arc<Callee>, limit: Arc<AtomicU64>) {
    let relay = move || -> io::Result<()> {
        stream.set_nonblocking(true)?;
        let mut request = callee.handshake.verifier.further_hello(&address_of(&callee.handshake.callee));
        encode::write(Message::Replication, 0, true, b"\n", &mut request);
        let tls = callee.tls().map(|tls| tls as &dyn Connector);
        let address = Address::Tcp(callee.address()?);
        relay::ask(Stream::Tcp(mio::net::TcpStream::from_std(stream)), &address, tls, &request, &limit)
    };
    let run = move || {
        if let Err(error) = relay() {
            tracing::debug!("a replication through another node has ended: {error}");
        }
    };
    // Without a thread the connection is closed, and the datastore tries again.
    let _ = std::thread::Builder::new().name("relay".to_owned()).spawn(run);
}
