//! Listening sockets. For TCP each worker has its own socket on the same port, and the kernel distributes the
//! connections. For unix sockets the workers share one.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dynomite_base::Address;
use mio::event::Source;
use mio::{Interest, Registry, Token};
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, Type};

use super::stream::Stream;

/// The purpose of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ListenerRole {
    Clients = 1,
    TlsClients = 2,
    Peers = 3,
    /// The stats port and the sentinel port.
    Stats = 4,
}

#[derive(Debug)]
pub enum ListenSocket {
    Tcp(mio::net::TcpListener),
    Unix(mio::net::UnixListener),
}

impl ListenSocket {
    /// Creates one listener for each of `workers`.
    pub fn bind(address: &Address, backlog: u32, workers: usize) -> io::Result<Vec<ListenSocket>> {
        match address {
            Address::Tcp(address) => bind_tcp(*address, backlog, workers),
            Address::Unix(path) => bind_unix(path, workers),
        }
    }

    /// Creates the listeners from the sockets of a process that this one replaces. Each of them must be served, because the kernel
    /// distributes connections over them. `None`: they listen elsewhere.
    pub fn inherit(
        address: &Address,
        backlog: u32,
        workers: usize,
        sockets: Vec<OwnedFd>,
    ) -> io::Result<Option<Vec<Vec<ListenSocket>>>> {
        let is_there = |socket: &OwnedFd| {
            let bound = SockRef::from(socket).local_addr()?;
            Ok::<_, io::Error>(match address {
                Address::Tcp(address) => bound.as_socket() == Some(*address),
                Address::Unix(path) => bound.as_pathname() == Some(path),
            })
        };
        if sockets.is_empty() || !sockets.iter().map(is_there).collect::<io::Result<Vec<_>>>()?.iter().all(|is| *is) {
            return Ok(None);
        }
        let count = sockets.len();
        let shared =
            (count..workers).map(|number| sockets[number % count].try_clone()).collect::<io::Result<Vec<_>>>()?;
        let mut listeners: Vec<Vec<ListenSocket>> = (0..workers).map(|_| Vec::new()).collect();
        for (number, socket) in sockets.into_iter().chain(shared).enumerate() {
            // With the backlog of this configuration.
            SockRef::from(&socket).listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
            listeners[number % workers].push(match address {
                Address::Tcp(_) => ListenSocket::Tcp(mio::net::TcpListener::from_std(socket.into())),
                Address::Unix(_) => ListenSocket::Unix(mio::net::UnixListener::from_std(socket.into())),
            });
        }
        Ok(Some(listeners))
    }

    /// Returns another descriptor of the same socket.
    pub fn share(&self) -> io::Result<OwnedFd> {
        match self {
            ListenSocket::Tcp(listener) => listener.as_fd().try_clone_to_owned(),
            ListenSocket::Unix(listener) => listener.as_fd().try_clone_to_owned(),
        }
    }

    /// `Ok(None)`: no connection is waiting.
    pub fn accept(&self) -> io::Result<Option<Stream>> {
        let accepted = match self {
            ListenSocket::Tcp(listener) => listener.accept().map(|(stream, _)| Stream::Tcp(stream)),
            ListenSocket::Unix(listener) => listener.accept().map(|(stream, _)| Stream::Unix(stream)),
        };
        match accepted {
            Ok(stream) => Ok(Some(stream)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            // The client disconnected before it was accepted. Another connection may be waiting.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => self.accept(),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => self.accept(),
            Err(error) => Err(error),
        }
    }

    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        match self {
            ListenSocket::Tcp(listener) => listener.register(registry, token, Interest::READABLE),
            ListenSocket::Unix(listener) => listener.register(registry, token, Interest::READABLE),
        }
    }
}

/// The file of our unix socket. Dropping this value removes it, unless another process has replaced the file.
#[derive(Debug)]
pub struct SocketFile {
    path: PathBuf,
    identity: FileIdentity,
}

/// Inode numbers are reused, so the creation time is compared too if the file system has it.
type FileIdentity = (u64, Option<SystemTime>);

fn identity(path: &Path) -> io::Result<FileIdentity> {
    let found = std::fs::metadata(path)?;
    Ok((found.ino(), found.created().ok()))
}

impl SocketFile {
    /// Identifies the file of an address that was just bound.
    pub fn of(address: &Address) -> Option<SocketFile> {
        let Address::Unix(path) = address else { return None };
        Some(SocketFile { path: path.clone(), identity: identity(path).ok()? })
    }
}

impl SocketFile {
    /// The file is another process' now.
    pub fn leave(self) {
        std::mem::forget(self);
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if identity(&self.path).is_ok_and(|found| found == self.identity) {
            // If this fails, the file is replaced at the next start.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

fn bind_tcp(address: SocketAddr, backlog: u32, workers: usize) -> io::Result<Vec<ListenSocket>> {
    let mut address = address;
    let mut listeners = Vec::with_capacity(workers);
    for worker in 0..workers {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        // The first socket is bound without SO_REUSEPORT, so that it fails if another process uses the port.
        if worker == 0 && workers > 1 {
            refuse_shared(address)?;
        }
        socket.set_reuse_port(workers > 1)?;
        socket.bind(&address.into())?;
        socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
        if let Some(bound) = socket.local_addr()?.as_socket() {
            address = bound;
        }
        listeners.push(ListenSocket::Tcp(mio::net::TcpListener::from_std(socket.into())));
    }
    Ok(listeners)
}

fn refuse_shared(address: SocketAddr) -> io::Result<()> {
    if address.port() == 0 {
        return Ok(());
    }
    let probe = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    probe.set_reuse_address(true)?;
    probe.bind(&address.into())
}

fn bind_unix(path: &Path, workers: usize) -> io::Result<Vec<ListenSocket>> {
    remove_abandoned(path)?;
    let first = UnixListener::bind(path)?;
    first.set_nonblocking(true)?;
    (0..workers).map(|_| Ok(ListenSocket::Unix(mio::net::UnixListener::from_std(first.try_clone()?)))).collect()
}

/// Removes the socket file of a process that has ended. Sockets in use and other files are kept.
fn remove_abandoned(path: &Path) -> io::Result<()> {
    match std::fs::metadata(path) {
        Ok(found) if !found.file_type().is_socket() => {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the file exists and is not a socket"));
        }
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    }
    // Does not wait: a process that is too busy to accept connections still uses the socket.
    let probe = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
    match probe.connect(&SockAddr::unix(path)?) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => std::fs::remove_file(path),
        _ => Err(io::ErrorKind::AddrInUse.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_file_is_removed_with_its_node() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("socket");
        let address = Address::Unix(path.clone());
        let bind = || ListenSocket::bind(&address, 1, 2).map(|listeners| (listeners, SocketFile::of(&address)));
        let (listeners, file) = bind().expect("bound");
        assert_eq!(bind().map(drop).expect_err("in use").kind(), io::ErrorKind::AddrInUse);
        drop(listeners);
        // Left behind by a process that was killed.
        let (_others, other_file) = bind().expect("bound again");
        drop(file);
        assert!(path.exists(), "it is another node's now");
        drop(other_file);
        assert!(!path.exists());
    }

    #[test]
    fn a_file_that_is_no_socket_stays() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("dump.rdb");
        std::fs::write(&path, "data").expect("written");
        let refused = ListenSocket::bind(&Address::Unix(path.clone()), 1, 1).map(drop).expect_err("no socket");
        assert_eq!(refused.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read(&path).expect("still there"), b"data");
    }
}
