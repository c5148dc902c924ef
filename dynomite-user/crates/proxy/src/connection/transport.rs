//! The interface between connections and the network. `event_loop` implements it with sockets, `memory` with buffers.
//!
//! Bytes pass through `Read` and `Write` instead of being returned as values, so that they go between a socket and the buffer in which
//! they are parsed without another copy.

use core::net::{IpAddr, SocketAddr};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::time::Duration;

use dynomite_base::Address;
use dynomite_protocol::peer::encryption;
use dynomite_state::PeerDirectory;
use dynomite_tls::Connector;

pub trait Transport: Sized {
    /// The set of streams whose events a worker receives.
    type Registry;
    type Stream: Socket;
    type Directory: PeerDirectory;
    /// The state of one client in the fast path.
    type Adoption: Default;

    /// Starts to connect. The stream is watched for `Interest::ReadWrite`.
    fn dial(registry: &Self::Registry, dial: &Dial<'_>) -> io::Result<Self::Stream>;
    /// Changes which events of a stream are reported.
    fn watch(
        registry: &Self::Registry,
        stream: &mut Self::Stream,
        token: PollToken,
        interest: Interest,
    ) -> io::Result<()>;
    /// Reports no more events of a stream.
    fn deregister(registry: &Self::Registry, stream: &mut Self::Stream);
    /// Returns the wall clock time in microseconds since 1970.
    fn epoch_micros(registry: &Self::Registry) -> u64;
    /// Returns true if the kernel may write to the client's socket, too.
    fn has_flow(_adoption: &Self::Adoption) -> bool {
        false
    }
    /// Returns true if bytes of the client's connection may skip TCP. Each write must be cleared with `Host::output_must_wait`.
    fn has_shortcut(_adoption: &Self::Adoption) -> bool {
        false
    }
    /// A read from a client has returned bytes. Returns true if its socket may have more.
    fn may_have_more(_adoption: &mut Self::Adoption, has_filled_buffer: bool) -> bool {
        has_filled_buffer
    }
}

/// One end of a connection. It never blocks, and is closed when it is dropped. The defaults are those of plaintext.
pub trait Socket: Read + Write {
    /// Continues to connect. Returns true if the connection is established, with TLS if it was begun.
    fn establish(&mut self) -> io::Result<bool>;
    fn shutdown_write(&mut self) -> io::Result<()>;
    /// Makes the connection end with a reset, so that data in transit is lost.
    fn forget_unsent(&self);
    /// Returns an error that no read or write has reported yet.
    fn take_error(&self) -> io::Result<Option<io::Error>>;
    fn peer_ip(&self) -> Option<IpAddr>;
    /// Returns the address of the other end, for logs and CLIENT LIST.
    fn peer_name(&self) -> String;
    fn local_name(&self) -> String;

    fn is_encrypted(&self) -> bool {
        false
    }
    /// Returns true if requests cannot be exchanged before more of the TLS handshake is done.
    fn is_handshaking(&self) -> bool {
        false
    }
    /// Returns true if TLS was begun and the other end has not answered.
    fn ignores_tls(&self) -> bool {
        false
    }
    /// Returns true if the other end has sent something in TLS.
    fn has_received(&self) -> bool {
        false
    }
    /// Returns true if a read would return something although no event will come.
    fn has_more(&self) -> bool {
        false
    }
    /// Returns true if encrypted data waits until the socket is writable.
    fn has_unsent(&self) -> bool {
        false
    }
    /// Sends that data. Returns true if none is left.
    fn flush_encrypted(&mut self) -> io::Result<bool> {
        Ok(true)
    }
}

/// The unix socket of a server that is configured with a TCP address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnixSocket {
    pub instead_of: SocketAddr,
    pub path: PathBuf,
    /// The server's process. The socket is not used if another one listens there.
    pub pid: i32,
}

/// A request to open a connection.
pub struct Dial<'a> {
    pub address: &'a Address,
    /// Tried before `address`.
    pub unix_socket: Option<&'a UnixSocket>,
    pub token: PollToken,
    /// The connection ends, without a reset, when data is not acknowledged for this long.
    pub user_timeout: Option<Duration>,
    pub tls: Option<&'a dyn Connector>,
    pub c_encryption: Option<&'a encryption::CipherSettings>,
}

/// The source of an event: its kind and its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PollToken {
    Waker,
    Listener(usize),
    PeerListener(usize),
    Client(usize),
    Datastore(usize),
    Peer(usize),
    Kernel(usize),
}

/// The events to report for a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interest {
    Read,
    ReadWrite,
    /// Only the end of the connection.
    End,
}

/// An event of a stream. It is reported once for each change.
#[derive(Clone, Copy, Debug, Default)]
pub struct Readiness {
    pub is_readable: bool,
    pub is_writable: bool,
    pub is_read_closed: bool,
    pub is_write_closed: bool,
    pub is_error: bool,
}

/// The other end has sent plaintext where only TLS is allowed.
#[derive(Debug)]
pub struct NotEncrypted;

impl std::fmt::Display for NotEncrypted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("it does not use TLS")
    }
}

impl std::error::Error for NotEncrypted {}
