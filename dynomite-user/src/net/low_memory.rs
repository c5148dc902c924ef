//! Lets a TCP socket make progress while the host or the cgroup is short of socket memory.
//!
//! Linux before 5.19 then refuses a long write with EAGAIN even if the socket's queue is empty, and reports the socket as
//! writable at once. Idle sockets keep their memory, so the writer would spin, and its peer would wait for ever. Such a
//! kernel still takes a write that fits into the one page which it always grants to an empty socket.

use std::io::{self, ErrorKind, IoSlice, Write};

/// The page also holds the segment's own structures.
const PIECE_BYTES: usize = 2048;

/// Writes a short piece if the socket refuses the whole.
pub struct PieceFallback<W>(pub W);

impl<W: Write> PieceFallback<W> {
    fn or_piece(&mut self, result: io::Result<usize>, first: &[u8], offered: usize) -> io::Result<usize> {
        match result {
            Err(error) if error.kind() == ErrorKind::WouldBlock && offered > PIECE_BYTES => {
                self.0.write(&first[..first.len().min(PIECE_BYTES)])
            }
            result => result,
        }
    }
}

impl<W: Write> Write for PieceFallback<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let result = self.0.write(bytes);
        self.or_piece(result, bytes, bytes.len())
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        let result = self.0.write_vectored(parts);
        let first = parts.iter().find(|part| !part.is_empty()).map_or(&[][..], |part| part);
        self.or_piece(result, first, parts.iter().map(|part| part.len()).sum())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Refuses a write of more than this many bytes.
    struct Socket(usize);

    impl Write for Socket {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.write_vectored(&[IoSlice::new(bytes)])
        }

        fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
            let offered = parts.iter().map(|part| part.len()).sum();
            if offered > self.0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(offered) }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_refused_write_sends_its_first_piece() {
        let long = [0; 60_000];
        let parts = [&[][..], &long[..10], &long].map(IoSlice::new);
        for (room, whole, vectored) in
            [(100_000, Some(60_000), Some(60_010)), (2800, Some(2048), Some(10)), (0, None, None)]
        {
            let mut socket = PieceFallback(Socket(room));
            assert_eq!((socket.write(&long).ok(), socket.write_vectored(&parts).ok()), (whole, vectored), "{room}");
        }
    }
}
