//! I/O on a socket in non-blocking mode, as event loops with edge-triggered polling do it (tokio, nginx): after a read that does
//! not fill the buffer, the socket is not read again before the next event.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::until::TIMEOUT;

const LIMIT: Timespec = Timespec { tv_sec: TIMEOUT.as_secs() as i64, tv_nsec: 0 };

pub struct Edges {
    epoll: Poll,
    is_readable: bool,
    has_ended: bool,
}

impl Edges {
    pub fn of(stream: &TcpStream) -> io::Result<Edges> {
        let epoll = Poll::new()?;
        epoll.registry().register(&mut SourceFd(&stream.as_raw_fd()), Token(0), Interest::READABLE)?;
        Ok(Edges { epoll, is_readable: false, has_ended: false })
    }

    pub fn read(&mut self, mut stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if !self.is_readable && !self.has_ended {
                let mut events = Events::with_capacity(1);
                match self.epoll.poll(&mut events, Some(TIMEOUT)) {
                    Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                    polled => polled?,
                }
                self.has_ended = events.iter().next().ok_or(ErrorKind::TimedOut)?.is_read_closed();
            }
            let read = stream.read(buffer);
            self.is_readable = read.as_ref().is_ok_and(|&count| count == buffer.len());
            match read {
                Err(error) if error.kind() == ErrorKind::WouldBlock && !self.has_ended => {}
                read => return read,
            }
        }
    }
}

/// Connects without ever entering blocking mode. `TcpStream::connect_timeout` enters it while the handshake may still
/// be running, and the local route leaves such a socket alone.
pub fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::from(mio::net::TcpStream::connect(to)?);
    if poll(&mut [PollFd::new(&stream, PollFlags::OUT)], Some(&LIMIT))? == 0 {
        return Err(ErrorKind::TimedOut.into());
    }
    stream.take_error()?.map_or(Ok(stream), Err)
}

/// Writes everything, to a socket in either mode.
pub fn write_all(mut stream: &TcpStream, mut bytes: &[u8], is_blocking: bool) -> io::Result<()> {
    if is_blocking {
        return stream.write_all(bytes);
    }
    while !bytes.is_empty() {
        match stream.write(bytes) {
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            Err(_) if poll(&mut [PollFd::new(stream, PollFlags::OUT)], Some(&LIMIT))? == 0 => {
                return Err(ErrorKind::TimedOut.into());
            }
            Err(_) => {}
        }
    }
    Ok(())
}
