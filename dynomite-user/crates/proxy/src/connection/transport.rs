//! The interface between connections and the network. `event_loop` implements it with sockets, `memory` with buffers.
//!
//! Bytes pass through `Read` and `Write` instead of being returned as values, so that they go between a socket and the buffer in which
//! they are parsed without another copy.

use core::net::{IpAddr, SocketAddr};
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::time::Duration;

use dynomite_base::{Address, Moment};
use dynomite_protocol::peer::encryption;
use dynomite_state::PeerDirectory;
use dynomite_tls::Connector;

pub trait Transport: Sized {
    /// The set of streams whose events a worker receives.
    type Registry;
    type Stream: Socket;
    type Directory: PeerDirectory;
    /// The programs in the kernel, which provide shortcuts.
    type Kernel;
    type Shortcut: ShortcutPath<Self>;
    /// The state of one client in the fast path.
    type Adoption: Default;

    /// Starts to connect, with a shortcut if `kernel` has one. The stream is watched for `Interest::ReadWrite`.
    fn dial(
        registry: &Self::Registry,
        dial: &Dial<'_>,
        kernel: Option<&Self::Kernel>,
    ) -> io::Result<(Self::Stream, Option<Self::Shortcut>)>;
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

/// A path to the local datastore that bypasses TCP; see `fastpath::Shortcut`. The defaults are those of one that is never used.
pub trait ShortcutPath<T: Transport> {
    /// The connection is established, and nothing was written yet.
    fn join(&mut self, _stream: &T::Stream) {}
    /// Nothing is in transit, so the path may change. `has_large`: a queued frame is too long for the shortcut.
    fn settle(&mut self, _has_large: bool) {}
    /// Starts to change back to TCP.
    fn turn(&mut self) {}
    fn is_turning(&self) -> bool {
        false
    }
    /// The shortcut may have been switched on or off.
    fn refresh(&mut self) {}
    /// Returns how many bytes may be written while this many are not answered.
    fn allowance(&self, _unanswered: u64) -> usize {
        usize::MAX
    }
    /// Returns true if there may be more data without an event.
    fn on_read(&mut self, _bytes: usize) -> bool {
        false
    }
    fn on_answered(&mut self, _bytes: u64) {}
    fn is_used(&self) -> bool {
        false
    }
    /// Counts a failure of this shortcut.
    fn distrust(&self, _now: Moment) {}
    /// Counts a failure of one that is closed already.
    fn distrust_closed(_kernel: &T::Kernel, _now: Moment) {}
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
