//! A connection of the writer with its two buffers.

use std::io::{self, IoSlice, Read as _, Write};
use std::ops::Range;
use std::time::Duration;

use dynomite_base::{Moment, Stat, Stats};
use dynomite_log::Chain;
use mio::{Interest, Registry, Token};

use crate::net::stream::Stream;

/// A process on a starved host may need so long for its part of a handshake. A new attempt would only add to its load.
pub const HANDSHAKE_TIMEOUT_MAX: Duration = Duration::from_secs(8);
/// A read has at least so much room.
const READ_BYTES: usize = 32 << 10;
/// One wake-up reads no more than this from one connection.
const READ_BYTES_MAX: usize = 4 << 20;
/// An empty buffer keeps so much memory, and a full one grows by at most so much.
const KEPT_BYTES: usize = 1 << 20;
/// The number of parts in one vectored write.
const SLICES_MAX: usize = 64;

pub struct Pipe {
    stream: Stream,
    pub is_established: bool,
    /// The socket may have more bytes.
    pub is_readable: bool,
    /// The socket is read into the part of this buffer that follows `unused`.
    buffer: Vec<u8>,
    unused: Range<usize>,
    pub outbox: Chain,
    awaits_room: bool,
    pub heard_at: Moment,
    /// The bytes that were read and written since `count`.
    traffic: [u64; 2],
}

/// Writes a chain up to the first error, and takes the written bytes from it.
#[inline]
pub fn write_chain(chain: &mut Chain, to: &mut impl Write) -> io::Result<()> {
    while !chain.is_empty() {
        let written = match chain.as_slice() {
            Some(bytes) => to.write(bytes),
            None => to.write_vectored(&chain.slices().take(SLICES_MAX).map(IoSlice::new).collect::<Vec<_>>()),
        };
        match written {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => chain.take_front(count, None),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

impl Pipe {
    pub fn new(mut stream: Stream, registry: &Registry, token: Token, now: Moment) -> io::Result<Pipe> {
        registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        Ok(Pipe {
            stream,
            is_established: false,
            is_readable: true,
            buffer: Vec::new(),
            unused: 0..0,
            outbox: Chain::default(),
            awaits_room: true,
            heard_at: now,
            traffic: [0; 2],
        })
    }

    pub fn stream(&self) -> &Stream {
        &self.stream
    }

    /// Returns true if the other host has accepted the connection, even if its process has not answered yet.
    pub fn is_connected(&self) -> bool {
        self.is_established || self.stream.peer_ip().is_some()
    }

    /// Returns the bytes that were read and not consumed.
    #[inline]
    pub fn inbox(&self) -> &[u8] {
        &self.buffer[self.unused.clone()]
    }

    /// Continues to connect, and reads. Returns true if bytes have come, and an error for the end of the connection.
    pub fn read(&mut self, is_closed: bool, now: Moment) -> (bool, io::Result<()>) {
        let (before, was_established) = (self.unused.len(), self.is_established);
        let ciphertext_before = self.stream.ciphertext_received();
        let result = self.fill(is_closed);
        let count = self.unused.len() - before;
        // On a slow link one TLS record takes so long that its sender would seem to be silent.
        let has_bytes = count > 0 || was_established && self.stream.ciphertext_received() != ciphertext_before;
        if has_bytes || self.is_established != was_established {
            self.heard_at = now;
            self.traffic[0] += count as u64;
        }
        (has_bytes, result)
    }

    fn fill(&mut self, is_closed: bool) -> io::Result<()> {
        self.is_established = self.is_established || self.stream.establish()?;
        let limit = self.unused.len() + READ_BYTES_MAX;
        self.is_readable = self.is_established;
        while self.is_readable && self.unused.len() < limit {
            if self.buffer.len() - self.unused.end < READ_BYTES {
                self.make_room();
            }
            match self.stream.read(&mut self.buffer[self.unused.end..]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    self.unused.end += count;
                    // After a short read the next bytes cause an event.
                    self.is_readable = self.unused.end == self.buffer.len() || is_closed || self.stream.has_more();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_readable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn make_room(&mut self) {
        if self.unused.start > 0 {
            self.buffer.copy_within(self.unused.clone(), 0);
            self.unused = 0..self.unused.len();
        }
        let length = self.unused.end + self.unused.end.clamp(READ_BYTES, KEPT_BYTES);
        self.buffer.resize(length.max(self.buffer.len()), 0);
    }

    #[inline]
    pub fn consume(&mut self, bytes: usize) {
        self.unused.start += bytes;
        if self.unused.is_empty() {
            self.unused = 0..0;
            self.buffer.truncate(KEPT_BYTES);
            self.buffer.shrink_to(KEPT_BYTES);
        }
    }

    #[inline]
    pub fn has_unsent(&self) -> bool {
        !self.outbox.is_empty() || self.stream.has_unsent()
    }

    /// Returns how many bytes the connection has taken.
    pub fn flush(&mut self) -> io::Result<usize> {
        if !self.is_established {
            return Ok(0);
        }
        let before = self.outbox.len();
        let result = write_chain(&mut self.outbox, &mut self.stream);
        let written = before - self.outbox.len();
        self.traffic[1] += written as u64;
        match result {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ if self.stream.has_unsent() => self.stream.flush_encrypted().and(Ok(written)),
            _ => Ok(written),
        }
    }

    /// A unix socket reports room whenever its other end has read, which would wake the writer once more for each batch.
    /// So the connection asks for that event only while it has unsent bytes.
    #[inline]
    pub fn follow_unsent(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        let awaits_room = self.has_unsent() || !self.is_established;
        if self.awaits_room == awaits_room || !matches!(self.stream, Stream::Unix(_)) {
            return Ok(());
        }
        self.awaits_room = awaits_room;
        let interest = if awaits_room { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
        registry.reregister(&mut self.stream, token, interest)
    }

    /// Adds the new traffic to the counters of received and of sent bytes.
    pub fn count(&mut self, stats: &Stats, counters: [Stat; 2]) {
        counters.into_iter().zip(std::mem::take(&mut self.traffic)).for_each(|(stat, bytes)| stats.add(stat, bytes));
    }

    /// Ends the connection with a reset, so that nothing of it arrives later.
    pub fn abort(self) {
        self.stream.forget_unsent();
    }
}
