//! A TCP connection with TLS, or one whose first byte shows whether it has TLS.
//!
//! It is read and written like a socket, by the same rules: a read that does not fill its buffer has taken everything
//! that was there, and a write that does not take all bytes has filled the socket. Two things have no counterpart there:
//! `has_more` and `flush_encrypted`.
//!
//! An end of the connection without TLS' own end (close_notify) is treated like any other: requests and replies carry
//! their length, so one whose end is missing is never taken for complete.

use std::cell::RefCell;
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::sync::Arc;

use dynomite_proxy::connection::buffer::read_once;
use dynomite_proxy::connection::transport::NotEncrypted;
use dynomite_tls::reason;
use mio::net::TcpStream;
use rustls::{ClientConnection, Connection, ServerConfig, ServerConnection};

use super::low_memory::PieceFallback;

pub struct TlsStream {
    pub socket: TcpStream,
    state: TlsState,
    /// The bytes that the other end has sent in TLS.
    ciphertext_received: u64,
    /// The other end will send nothing more.
    has_ended: bool,
    /// An error that is reported by the next read, after the data before it.
    failure: Option<io::Error>,
}

enum TlsState {
    /// The first byte will show what it is.
    Undecided(Arc<ServerConfig>),
    Plain,
    Tls(Box<Connection>),
}

/// The first byte of every TLS connection: a record with a part of the handshake. Neither a request nor a message of a
/// peer starts with it.
const HANDSHAKE: u8 = 22;
/// The most that is read from a socket in one go.
const CIPHERTEXT_BYTES: usize = 64 << 10;
/// The data of one record.
const RECORD_BYTES_MAX: usize = 16 << 10;

thread_local! {
    /// Received bytes before they are decrypted.
    static CIPHERTEXT: RefCell<Vec<u8>> = RefCell::new(vec![0; CIPHERTEXT_BYTES]);
}

fn invalid(error: rustls::Error) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason(&error))
}

/// Moves decrypted data to `buffer`, as far as there is room.
fn take_decrypted(connection: &mut Connection, buffer: &mut [u8]) -> io::Result<usize> {
    let mut done = 0;
    while done < buffer.len() {
        match connection.reader().read(&mut buffer[done..]) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::UnexpectedEof) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

impl TlsStream {
    fn new(socket: TcpStream, state: TlsState) -> TlsStream {
        TlsStream { socket, state, ciphertext_received: 0, has_ended: false, failure: None }
    }

    /// An accepted connection that must use TLS.
    pub fn accept(socket: TcpStream, config: Arc<ServerConfig>) -> io::Result<TlsStream> {
        let connection = ServerConnection::new(config).map_err(invalid)?;
        Ok(TlsStream::new(socket, TlsState::Tls(Box::new(connection.into()))))
    }

    /// An accepted connection that may use TLS.
    pub fn accept_any(socket: TcpStream, config: Arc<ServerConfig>) -> TlsStream {
        TlsStream::new(socket, TlsState::Undecided(config))
    }

    pub fn connect(socket: TcpStream, connection: ClientConnection) -> TlsStream {
        TlsStream::new(socket, TlsState::Tls(Box::new(connection.into())))
    }

    pub fn is_encrypted(&self) -> bool {
        matches!(self.state, TlsState::Tls(_))
    }

    /// Returns true if requests cannot be exchanged yet.
    pub fn is_handshaking(&self) -> bool {
        match &self.state {
            TlsState::Undecided(_) => true,
            TlsState::Plain => false,
            TlsState::Tls(connection) => connection.is_handshaking(),
        }
    }

    /// Returns true if the other end has sent something in TLS.
    pub fn has_received(&self) -> bool {
        self.ciphertext_received > 0
    }

    pub fn ciphertext_received(&self) -> u64 {
        self.ciphertext_received
    }

    /// Returns true if a read would report something although the socket is empty.
    pub fn has_more(&self) -> bool {
        self.is_encrypted() && (self.has_ended || self.failure.is_some())
    }

    /// Returns true if encrypted data waits until the socket is writable.
    pub fn has_unsent(&self) -> bool {
        matches!(&self.state, TlsState::Tls(connection) if connection.wants_write())
    }

    /// Sends encrypted data that did not fit into the socket before. Returns true if there is none left.
    pub fn flush_encrypted(&mut self) -> io::Result<bool> {
        self.send()?;
        Ok(!self.has_unsent())
    }

    /// Continues the handshake as far as the socket permits. Returns true when it is complete, or there is none.
    pub fn shake_hands(&mut self) -> io::Result<bool> {
        if !self.decide()? {
            return Ok(false);
        }
        loop {
            self.send()?;
            if !self.is_handshaking() {
                return Ok(true);
            }
            if self.has_ended {
                let why = "it closed the connection during the TLS handshake";
                return Err(io::Error::new(ErrorKind::UnexpectedEof, why));
            }
            if self.receive(&mut [])?.is_none() {
                return Ok(false);
            }
            if let Some(error) = self.failure.take() {
                return Err(error);
            }
        }
    }

    pub fn shutdown_write(&mut self) -> io::Result<()> {
        if let TlsState::Tls(connection) = &mut self.state {
            connection.send_close_notify();
            self.send()?;
        }
        self.socket.shutdown(Shutdown::Write)
    }

    /// Sends what is encrypted, as far as the socket takes it.
    fn send(&mut self) -> io::Result<()> {
        let TlsState::Tls(connection) = &mut self.state else { return Ok(()) };
        while connection.wants_write() {
            match connection.write_tls(&mut PieceFallback(&self.socket)) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Receives once, and decrypts into `buffer`. Returns the number of decrypted bytes, and whether there may be more in
    /// the socket. `None`: there was nothing.
    fn receive(&mut self, buffer: &mut [u8]) -> io::Result<Option<(usize, bool)>> {
        let TlsState::Tls(connection) = &mut self.state else { return Ok(None) };
        CIPHERTEXT.with_borrow_mut(|ciphertext| {
            // Decrypted data is shorter. So what does not fit into `buffer` is at most the record that was begun before, for
            // which the connection has room.
            let room_max = if buffer.is_empty() { RECORD_BYTES_MAX } else { buffer.len() };
            let room = &mut ciphertext[..room_max.min(CIPHERTEXT_BYTES)];
            let count = match read_once(&mut self.socket, room) {
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error),
            };
            if self.ciphertext_received == 0 && count > 0 && room[0] != HANDSHAKE {
                return Err(io::Error::new(ErrorKind::InvalidData, NotEncrypted));
            }
            self.ciphertext_received += count as u64;
            let (mut received, mut done) = (&room[..count], 0);
            loop {
                // If there were no bytes, this records the end of the connection.
                self.has_ended |= connection.read_tls(&mut received)? == 0;
                match connection.process_new_packets() {
                    Ok(state) => self.has_ended |= state.peer_has_closed(),
                    Err(error) => {
                        // Sends the reason to the other end, if it still listens.
                        let _ = connection.write_tls(&mut self.socket);
                        self.failure = Some(invalid(error));
                        return Ok(Some((done, false)));
                    }
                }
                done += take_decrypted(connection, &mut buffer[done..])?;
                if received.is_empty() || self.has_ended {
                    return Ok(Some((done, count == room.len())));
                }
            }
        })
    }

    fn read_decrypted(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let TlsState::Tls(connection) = &mut self.state else { return Ok(0) };
        let mut done = take_decrypted(connection, buffer)?;
        while done < buffer.len() && !self.has_more() {
            match self.receive(&mut buffer[done..])? {
                None if done == 0 => return Err(ErrorKind::WouldBlock.into()),
                None => break,
                Some((count, may_be_more)) => {
                    done += count;
                    if done > 0 && !may_be_more {
                        break;
                    }
                }
            }
        }
        match self.failure.take() {
            Some(error) if done == 0 => Err(error),
            failure => {
                self.failure = failure;
                Ok(done)
            }
        }
    }

    /// Finds out whether the connection uses TLS. Returns true if it is known.
    fn decide(&mut self) -> io::Result<bool> {
        let TlsState::Undecided(config) = &self.state else { return Ok(true) };
        let mut first = [0];
        self.state = match self.socket.peek(&mut first) {
            Ok(1) if first[0] == HANDSHAKE => {
                TlsState::Tls(Box::new(ServerConnection::new(config.clone()).map_err(invalid)?.into()))
            }
            Ok(_) => TlsState::Plain,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        };
        Ok(true)
    }
}

impl Read for TlsStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.state {
            TlsState::Undecided(_) => return Err(ErrorKind::WouldBlock.into()),
            TlsState::Plain => return self.socket.read(buffer),
            TlsState::Tls(_) => {}
        }
        let result = self.read_decrypted(buffer);
        // Answers to requests for new keys.
        self.send()?;
        result
    }
}

impl Write for TlsStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let TlsState::Undecided(_) | TlsState::Plain = self.state {
            return PieceFallback(&self.socket).write(bytes);
        }
        let mut done = 0;
        self.send()?;
        while done < bytes.len() && !self.has_unsent() && !self.is_handshaking() {
            if let TlsState::Tls(connection) = &mut self.state {
                done += connection.writer().write(&bytes[done..])?;
            }
            self.send()?;
        }
        if done == 0 && !bytes.is_empty() { Err(ErrorKind::WouldBlock.into()) } else { Ok(done) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for TlsStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsStream").field("socket", &self.socket).field("encrypted", &self.is_encrypted()).finish()
    }
}

#[cfg(test)]
mod tests;
