//! A connection of the writer with its two buffers.

use std::io::{self, Read as _, Write as _};

use dynomite_base::{Moment, Stat, Stats};
use mio::{Interest, Registry, Token};

use crate::net::stream::Stream;

const READ_BYTES: usize = 256 << 10;
/// One wake-up reads no more than this from one connection.
const READ_BYTES_MAX: usize = 4 << 20;
/// An empty buffer keeps so much memory.
const KEPT_BYTES: usize = 1 << 20;

pub struct Pipe {
    stream: Stream,
    pub is_established: bool,
    /// The socket may have more bytes.
    pub is_readable: bool,
    pub inbox: Vec<u8>,
    pub outbox: Vec<u8>,
    written: usize,
    pub heard_at: Moment,
    /// The bytes that were read and written since `count`.
    traffic: [u64; 2],
}

impl Pipe {
    pub fn new(mut stream: Stream, registry: &Registry, token: Token, now: Moment) -> io::Result<Pipe> {
        registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        let (inbox, outbox) = Default::default();
        Ok(Pipe {
            stream,
            is_established: false,
            is_readable: true,
            inbox,
            outbox,
            written: 0,
            heard_at: now,
            traffic: [0; 2],
        })
    }

    pub fn unsent(&self) -> usize {
        self.outbox.len() - self.written
    }

    /// Returns the bytes to send, and how many of them are written.
    pub fn buffer(&mut self) -> (&mut Vec<u8>, usize) {
        (&mut self.outbox, self.written)
    }

    /// Continues to connect, and reads. Returns true if bytes have come, and an error for the end of the connection.
    pub fn read(&mut self, is_closed: bool, now: Moment) -> (bool, io::Result<()>) {
        let before = self.inbox.len();
        let result = self.fill(is_closed);
        if self.inbox.len() > before {
            self.heard_at = now;
            self.traffic[0] += (self.inbox.len() - before) as u64;
        }
        (self.inbox.len() > before, result)
    }

    fn fill(&mut self, is_closed: bool) -> io::Result<()> {
        self.is_established = self.is_established || self.stream.establish()?;
        let end = self.inbox.len() + READ_BYTES_MAX;
        self.is_readable = self.is_established;
        SCRATCH.with_borrow_mut(|scratch| {
            while self.is_readable && self.inbox.len() < end {
                match self.stream.read(scratch) {
                    Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                    Ok(count) => {
                        self.inbox.extend_from_slice(&scratch[..count]);
                        // After a short read the next bytes cause an event, unless TLS has kept some.
                        self.is_readable =
                            count == scratch.len() || is_closed || self.stream.is_encrypted() || self.stream.has_more();
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_readable = false,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }

    pub fn consume(&mut self, bytes: usize) {
        self.inbox.drain(..bytes);
        if self.inbox.is_empty() {
            self.inbox.shrink_to(KEPT_BYTES);
        }
    }

    pub fn flush(&mut self) -> io::Result<()> {
        while self.is_established && self.unsent() > 0 {
            match self.stream.write(&self.outbox[self.written..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => (self.written, self.traffic[1]) = (self.written + count, self.traffic[1] + count as u64),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        if self.written >= self.unsent() {
            self.outbox.drain(..std::mem::take(&mut self.written));
            self.outbox.shrink_to(KEPT_BYTES.max(2 * self.outbox.len()));
        }
        if self.is_established && self.stream.has_unsent() {
            self.stream.flush_encrypted()?;
        }
        Ok(())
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

thread_local! {
    static SCRATCH: std::cell::RefCell<Vec<u8>> = std::cell::RefCell::new(vec![0; READ_BYTES]);
}
