//! Implements `connection::transport` with sockets and epoll.

use std::io;
use std::net::IpAddr;

use dynomite_base::epoch_micros;
use dynomite_cluster::PeerRegistry;
use dynomite_proxy::connection::transport::{Dial, Interest, PollToken, Readiness, Socket, Transport};
use dynomite_tls::reason;
use mio::event::Event;
use mio::{Registry, Token};
use rustix::event::epoll::{self, EventData, EventFlags};

use super::{ClientAdoption, EventLoop};
use crate::net::stream::Stream;

const READ_WRITE: mio::Interest = mio::Interest::READABLE.add(mio::Interest::WRITABLE);
/// The position of the kind in a token. The index is below it.
const KIND_SHIFT: u32 = 56;

impl Transport for EventLoop {
    type Registry = Registry;
    type Stream = Stream;
    type Directory = PeerRegistry;
    type Adoption = ClientAdoption;

    fn dial(registry: &Registry, dial: &Dial<'_>) -> io::Result<Stream> {
        let mut stream = match dial.unix_socket.map(Stream::dial_process) {
            Some(Ok(stream)) => stream,
            _ => Stream::dial(dial.address, dial.user_timeout)?,
        };
        if let Some(tls) = dial.tls {
            stream = stream.connect_tls(tls.connect().map_err(|error| io::Error::other(reason(&error)))?);
        }
        if let Some(settings) = dial.c_encryption {
            stream = stream.connect_c_encryption(settings.clone())?;
        }
        registry.register(&mut stream, mio_token(dial.token), READ_WRITE)?;
        Ok(stream)
    }

    fn watch(registry: &Registry, stream: &mut Stream, token: PollToken, interest: Interest) -> io::Result<()> {
        let token = mio_token(token);
        match interest {
            Interest::Read => registry.reregister(stream, token, mio::Interest::READABLE),
            Interest::ReadWrite => registry.reregister(stream, token, READ_WRITE),
            // mio does not support this.
            Interest::End => {
                let events = EventFlags::RDHUP | EventFlags::ET;
                Ok(epoll::modify(registry, &*stream, EventData::new_u64(token.0 as u64), events)?)
            }
        }
    }

    fn deregister(registry: &Registry, stream: &mut Stream) {
        let _ = registry.deregister(stream);
    }

    #[expect(clippy::disallowed_methods, reason = "the workers get the wall clock from here")]
    fn epoch_micros(_: &Registry) -> u64 {
        epoch_micros()
    }

    fn has_flow(adoption: &ClientAdoption) -> bool {
        adoption.has_flow()
    }

    fn has_shortcut(adoption: &ClientAdoption) -> bool {
        adoption.has_shortcut()
    }

    fn may_have_more(adoption: &mut ClientAdoption, has_filled_buffer: bool) -> bool {
        adoption.may_have_more(has_filled_buffer)
    }
}

pub fn mio_token(token: PollToken) -> Token {
    let (kind, index) = match token {
        PollToken::Waker => (0, 0),
        PollToken::Listener(index) => (1, index),
        PollToken::PeerListener(index) => (2, index),
        PollToken::Client(index) => (3, index),
        PollToken::Datastore(index) => (4, index),
        PollToken::Peer(index) => (5, index),
        PollToken::Kernel(index) => (6, index),
    };
    Token((kind << KIND_SHIFT) | index)
}

pub fn poll_token(token: Token) -> PollToken {
    let index = token.0 & ((1 << KIND_SHIFT) - 1);
    match token.0 >> KIND_SHIFT {
        0 => PollToken::Waker,
        1 => PollToken::Listener(index),
        2 => PollToken::PeerListener(index),
        3 => PollToken::Client(index),
        4 => PollToken::Datastore(index),
        5 => PollToken::Peer(index),
        _ => PollToken::Kernel(index),
    }
}

pub fn readiness(event: &Event) -> Readiness {
    Readiness {
        is_readable: event.is_readable(),
        is_writable: event.is_writable(),
        is_read_closed: event.is_read_closed(),
        is_write_closed: event.is_write_closed(),
        is_error: event.is_error(),
    }
}

impl Socket for Stream {
    fn establish(&mut self) -> io::Result<bool> {
        Stream::establish(self)
    }

    fn shutdown_write(&mut self) -> io::Result<()> {
        Stream::shutdown_write(self)
    }

    fn forget_unsent(&self) {
        Stream::forget_unsent(self);
    }

    fn take_error(&self) -> io::Result<Option<io::Error>> {
        Stream::take_error(self)
    }

    fn peer_ip(&self) -> Option<IpAddr> {
        Stream::peer_ip(self)
    }

    fn peer_name(&self) -> String {
        Stream::peer_name(self)
    }

    fn local_name(&self) -> String {
        Stream::local_name(self)
    }

    fn is_encrypted(&self) -> bool {
        Stream::is_encrypted(self)
    }

    fn is_handshaking(&self) -> bool {
        Stream::is_handshaking(self)
    }

    fn ignores_tls(&self) -> bool {
        Stream::ignores_tls(self)
    }

    fn has_received(&self) -> bool {
        Stream::has_received(self)
    }

    fn has_more(&self) -> bool {
        Stream::has_more(self)
    }

    fn has_unsent(&self) -> bool {
        Stream::has_unsent(self)
    }

    fn flush_encrypted(&mut self) -> io::Result<bool> {
        Stream::flush_encrypted(self)
    }
}
