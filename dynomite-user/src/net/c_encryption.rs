//! A TCP connection with the encryption of C Dynomite.
//!
//! It is read and written like a socket, by the same rules as one with TLS (see `tls`).

use std::cell::RefCell;
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};

use dynomite_protocol::peer::encryption::{CipherSettings, Encryption, SessionKey};
use dynomite_proxy::connection::buffer::read_once;
use mio::net::TcpStream;

use super::low_memory::PieceFallback;

#[cfg(feature = "c-encryption")]
fn random_key() -> Option<SessionKey> {
    let mut key = SessionKey::default();
    aws_lc_rs::rand::fill(&mut key).ok().map(|()| key)
}

#[cfg(not(feature = "c-encryption"))]
fn random_key() -> Option<SessionKey> {
    None
}

pub struct EncryptedStream {
    pub socket: TcpStream,
    encryption: Encryption,
    /// Decrypted bytes that are not read yet, from `start` on.
    ready: Vec<u8>,
    start: usize,
    /// Encrypted bytes that the socket has not taken yet.
    unsent: Vec<u8>,
    /// The socket may have more, or its end is not reported yet.
    may_have_more: bool,
    /// An error that is reported by the next read, after the data before it.
    failure: Option<io::Error>,
}

/// The most that is read or encrypted in one go.
const BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// Received bytes before they are decrypted.
    static RECEIVED: RefCell<Vec<u8>> = RefCell::new(vec![0; BYTES_MAX]);
}

impl EncryptedStream {
    fn new(socket: TcpStream, encryption: Encryption) -> EncryptedStream {
        EncryptedStream {
            socket,
            encryption,
            ready: Vec::new(),
            start: 0,
            unsent: Vec::new(),
            may_have_more: false,
            failure: None,
        }
    }

    /// An accepted connection, which is encrypted if the other end encrypts it.
    pub fn accept(socket: TcpStream, settings: CipherSettings) -> EncryptedStream {
        EncryptedStream::new(socket, Encryption::responder(settings))
    }

    pub fn connect(socket: TcpStream, settings: CipherSettings) -> io::Result<EncryptedStream> {
        let encryption = random_key().and_then(|key| Encryption::requester(settings, &key));
        let encryption = encryption.ok_or_else(|| io::Error::other("no session key can be made with pem_key_file"))?;
        Ok(EncryptedStream::new(socket, encryption))
    }

    /// Returns true if a read would report something although no event is to come.
    pub fn has_more(&self) -> bool {
        self.start < self.ready.len() || self.may_have_more || self.failure.is_some()
    }

    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Sends encrypted data that did not fit into the socket before. Returns true if there is none left.
    pub fn flush_encrypted(&mut self) -> io::Result<bool> {
        let mut sent = 0;
        let result = loop {
            if sent == self.unsent.len() {
                break Ok(true);
            }
            match PieceFallback(&self.socket).write(&self.unsent[sent..]) {
                Ok(count) => sent += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break Ok(false),
                Err(error) => break Err(error),
            }
        };
        self.unsent.drain(..sent);
        result
    }

    /// Receives once. Returns false at the end of the connection.
    fn receive(&mut self) -> io::Result<bool> {
        RECEIVED.with_borrow_mut(|received| {
            self.may_have_more = false;
            let count = read_once(&mut self.socket, received)?;
            self.may_have_more = count == received.len();
            (self.start, self.ready) = (0, std::mem::take(&mut self.ready));
            self.ready.clear();
            if let Err(error) = self.encryption.decrypt(&received[..count], &mut self.ready) {
                self.failure = Some(io::Error::new(ErrorKind::InvalidData, error));
            }
            Ok(count > 0)
        })
    }
}

impl Read for EncryptedStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.start == self.ready.len() {
            if let Some(error) = self.failure.take() {
                return Err(error);
            }
            if !self.receive()? {
                return Ok(0);
            }
        }
        let count = buffer.len().min(self.ready.len() - self.start);
        buffer[..count].copy_from_slice(&self.ready[self.start..self.start + count]);
        self.start += count;
        Ok(count)
    }
}

impl Write for EncryptedStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut done = 0;
        // Takes as much as the socket does: after a partial write the caller waits until the socket is writable.
        while self.flush_encrypted()? && done < bytes.len() {
            let piece = &bytes[done..bytes.len().min(done + BYTES_MAX)];
            self.encryption.encrypt(piece, &mut self.unsent);
            done += piece.len();
        }
        if done == 0 && !bytes.is_empty() { Err(ErrorKind::WouldBlock.into()) } else { Ok(done) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for EncryptedStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EncryptedStream").field("socket", &self.socket).finish()
    }
}
