//! A stream socket, TCP or unix, with TLS or without, and its address.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Address;
use dynomite_protocol::peer::encryption;
use dynomite_proxy::connection::transport::UnixSocket;
use mio::event::Source;
use mio::{Interest, Registry, Token};
use nix::sys::socket::{getsockopt, sockopt};
use rustls::{ClientConnection, ServerConfig};
use socket2::{SockRef, TcpKeepalive};

use super::c_encryption::EncryptedStream;
use super::low_memory::PieceFallback;
use super::tls::TlsStream;

#[derive(Debug)]
pub enum Stream {
    Tcp(mio::net::TcpStream),
    Unix(mio::net::UnixStream),
    /// TCP with TLS, or with the choice of it.
    Tls(Box<TlsStream>),
    /// TCP with the encryption of C Dynomite, or with the choice of it.
    CEncrypted(Box<EncryptedStream>),
}

impl Stream {
    /// Starts TLS on an accepted connection. `may_be_plain`: if the other end does.
    pub fn accept_tls(self, config: Arc<ServerConfig>, may_be_plain: bool) -> io::Result<Stream> {
        Ok(match self {
            Stream::Tcp(socket) if may_be_plain => Stream::Tls(Box::new(TlsStream::accept_any(socket, config))),
            Stream::Tcp(socket) => Stream::Tls(Box::new(TlsStream::accept(socket, config)?)),
            other => other,
        })
    }

    /// Starts TLS on a connection that was just dialled.
    pub fn connect_tls(self, connection: ClientConnection) -> Stream {
        match self {
            Stream::Tcp(socket) => Stream::Tls(Box::new(TlsStream::connect(socket, connection))),
            other => other,
        }
    }

    /// Lets the other end of an accepted connection use the encryption of C Dynomite.
    pub fn accept_c_encryption(self, settings: encryption::CipherSettings) -> Stream {
        match self {
            Stream::Tcp(socket) => Stream::CEncrypted(Box::new(EncryptedStream::accept(socket, settings))),
            other => other,
        }
    }

    /// Starts the encryption of C Dynomite on a connection that was just dialled.
    pub fn connect_c_encryption(self, settings: encryption::CipherSettings) -> io::Result<Stream> {
        Ok(match self {
            Stream::Tcp(socket) => Stream::CEncrypted(Box::new(EncryptedStream::connect(socket, settings)?)),
            other => other,
        })
    }

    fn tls(&self) -> Option<&TlsStream> {
        match self {
            Stream::Tls(stream) => Some(stream),
            _ => None,
        }
    }

    pub fn is_encrypted(&self) -> bool {
        self.tls().is_some_and(TlsStream::is_encrypted)
    }

    /// Returns true if requests cannot be exchanged before more of the TLS handshake is done.
    pub fn is_handshaking(&self) -> bool {
        self.tls().is_some_and(TlsStream::is_handshaking)
    }

    /// Returns true if TLS was begun and the other end has not answered.
    pub fn ignores_tls(&self) -> bool {
        self.tls().is_some_and(|stream| !stream.has_received() && stream.socket.peer_addr().is_ok())
    }

    /// Returns true if the other end has sent something in TLS.
    pub fn has_received(&self) -> bool {
        self.tls().is_some_and(TlsStream::has_received)
    }

    /// Returns the bytes that TLS has received. They include an incomplete record, which no read returns.
    pub fn ciphertext_received(&self) -> u64 {
        self.tls().map_or(0, TlsStream::ciphertext_received)
    }

    /// Returns true if a read would report something although the socket is empty.
    pub fn has_more(&self) -> bool {
        match self {
            Stream::Tls(stream) => stream.has_more(),
            Stream::CEncrypted(stream) => stream.has_more(),
            _ => false,
        }
    }

    /// Returns true if encrypted data waits until the socket is writable.
    pub fn has_unsent(&self) -> bool {
        match self {
            Stream::Tls(stream) => stream.has_unsent(),
            Stream::CEncrypted(stream) => stream.has_unsent(),
            _ => false,
        }
    }

    /// Sends encrypted data that did not fit into the socket before. Returns true if there is none left.
    pub fn flush_encrypted(&mut self) -> io::Result<bool> {
        match self {
            Stream::Tls(stream) => stream.flush_encrypted(),
            Stream::CEncrypted(stream) => stream.flush_encrypted(),
            _ => Ok(true),
        }
    }

    /// Returns the TCP socket.
    fn tcp(&self) -> Option<&mio::net::TcpStream> {
        match self {
            Stream::Tcp(socket) => Some(socket),
            Stream::Tls(stream) => Some(&stream.socket),
            Stream::CEncrypted(stream) => Some(&stream.socket),
            Stream::Unix(_) => None,
        }
    }

    /// Starts connecting. Call `establish` after each event until the connection is established or has failed.
    pub fn dial(address: &Address, user_timeout: Option<Duration>) -> io::Result<Stream> {
        match address {
            Address::Tcp(address) => {
                let stream = Stream::Tcp(mio::net::TcpStream::connect(*address)?);
                stream.tune(user_timeout)?;
                Ok(stream)
            }
            Address::Unix(path) => Ok(Stream::Unix(mio::net::UnixStream::connect(path)?)),
        }
    }

    /// Connects to the socket if the expected process listens there.
    pub fn dial_process(socket: &UnixSocket) -> io::Result<Stream> {
        let stream = mio::net::UnixStream::connect(&socket.path)?;
        match getsockopt(&stream, sockopt::PeerCredentials)?.pid() == socket.pid {
            true => Ok(Stream::Unix(stream)),
            false => Err(io::Error::other("it belongs to another process, or to one in another PID namespace")),
        }
    }

    /// Sets TCP_NODELAY and keep-alive. `user_timeout`: the kernel ends the connection when data is not acknowledged for so long, or the
    /// other end has no room for it. It sends no reset then.
    pub fn tune(&self, user_timeout: Option<Duration>) -> io::Result<()> {
        if let Some(stream) = self.tcp() {
            stream.set_nodelay(true)?;
            let socket = SockRef::from(stream);
            socket.set_tcp_keepalive(
                &TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(10)),
            )?;
            if user_timeout.is_some() {
                socket.set_tcp_user_timeout(user_timeout)?;
            }
        }
        Ok(())
    }

    /// The socket takes no more while so many of its bytes have not left. Bytes that wait for their acknowledgement do not count.
    pub fn limit_unsent(&self, bytes: usize) {
        if let Some(stream) = self.tcp() {
            // Without the limit a message only waits longer.
            let _ = SockRef::from(stream).set_tcp_notsent_lowat(u32::try_from(bytes).unwrap_or(u32::MAX));
        }
    }

    /// Returns the error of the socket that no read or write has reported yet.
    pub fn take_error(&self) -> io::Result<Option<io::Error>> {
        match self {
            Stream::Unix(stream) => stream.take_error(),
            Stream::Tcp(socket) => socket.take_error(),
            Stream::Tls(stream) => stream.socket.take_error(),
            Stream::CEncrypted(stream) => stream.socket.take_error(),
        }
    }

    /// Returns true if the connection is established, with TLS if it was begun.
    pub fn establish(&mut self) -> io::Result<bool> {
        let is_connected = match self {
            Stream::Unix(stream) => stream.peer_addr().is_ok(),
            Stream::Tcp(socket) => socket.peer_addr().is_ok(),
            Stream::Tls(stream) => stream.socket.peer_addr().is_ok(),
            Stream::CEncrypted(stream) => stream.socket.peer_addr().is_ok(),
        };
        match (self.take_error()?, self) {
            (Some(error), _) => Err(error),
            (None, Stream::Tls(stream)) if is_connected => stream.shake_hands(),
            _ => Ok(is_connected),
        }
    }

    pub fn shutdown_write(&mut self) -> io::Result<()> {
        match self {
            Stream::Tcp(stream) => stream.shutdown(Shutdown::Write),
            Stream::Unix(stream) => stream.shutdown(Shutdown::Write),
            Stream::Tls(stream) => stream.shutdown_write(),
            Stream::CEncrypted(stream) => stream.socket.shutdown(Shutdown::Write),
        }
    }

    /// Dropping the stream resets the connection, and data that was not received is lost.
    pub fn forget_unsent(&self) {
        if let Some(stream) = self.tcp() {
            // A socket that refuses this is closed all the same.
            let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
        }
    }

    pub fn peer_ip(&self) -> Option<IpAddr> {
        self.tcp()?.peer_addr().ok().map(|address| address.ip().to_canonical())
    }

    /// Returns the address of the other end, for logs and CLIENT LIST.
    pub fn peer_name(&self) -> String {
        match self.tcp() {
            Some(stream) => stream.peer_addr().map_or_else(|_| "?:0".to_owned(), |address| address.to_string()),
            None => "/unixsocket:0".to_owned(),
        }
    }

    pub fn local_name(&self) -> String {
        match self.tcp() {
            Some(stream) => stream.local_addr().map_or_else(|_| "?:0".to_owned(), |address| address.to_string()),
            None => "/unixsocket:0".to_owned(),
        }
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Stream::Tcp(stream) => stream.as_fd(),
            Stream::Unix(stream) => stream.as_fd(),
            Stream::Tls(stream) => stream.socket.as_fd(),
            Stream::CEncrypted(stream) => stream.socket.as_fd(),
        }
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) => stream.read(buffer),
            Stream::Unix(stream) => stream.read(buffer),
            Stream::Tls(stream) => stream.read(buffer),
            Stream::CEncrypted(stream) => stream.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) => PieceFallback(stream).write(bytes),
            Stream::Unix(stream) => stream.write(bytes),
            Stream::Tls(stream) => stream.write(bytes),
            Stream::CEncrypted(stream) => stream.write(bytes),
        }
    }

    fn write_vectored(&mut self, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) => PieceFallback(stream).write_vectored(parts),
            Stream::Unix(stream) => stream.write_vectored(parts),
            _ => self.write(parts.iter().find(|part| !part.is_empty()).map_or(&[], |part| part)),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsRawFd for Stream {
    fn as_raw_fd(&self) -> RawFd {
        match self {
            Stream::Tcp(stream) => stream.as_raw_fd(),
            Stream::Unix(stream) => stream.as_raw_fd(),
            Stream::Tls(stream) => stream.socket.as_raw_fd(),
            Stream::CEncrypted(stream) => stream.socket.as_raw_fd(),
        }
    }
}

impl Source for Stream {
    fn register(&mut self, registry: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        match self {
            Stream::Tcp(stream) => stream.register(registry, token, interests),
            Stream::Unix(stream) => stream.register(registry, token, interests),
            Stream::Tls(stream) => stream.socket.register(registry, token, interests),
            Stream::CEncrypted(stream) => stream.socket.register(registry, token, interests),
        }
    }

    fn reregister(&mut self, registry: &Registry, token: Token, interests: Interest) -> io::Result<()> {
        match self {
            Stream::Tcp(stream) => stream.reregister(registry, token, interests),
            Stream::Unix(stream) => stream.reregister(registry, token, interests),
            Stream::Tls(stream) => stream.socket.reregister(registry, token, interests),
            Stream::CEncrypted(stream) => stream.socket.reregister(registry, token, interests),
        }
    }

    fn deregister(&mut self, registry: &Registry) -> io::Result<()> {
        match self {
            Stream::Tcp(stream) => stream.deregister(registry),
            Stream::Unix(stream) => stream.deregister(registry),
            Stream::Tls(stream) => stream.socket.deregister(registry),
            Stream::CEncrypted(stream) => stream.socket.deregister(registry),
        }
    }
}
