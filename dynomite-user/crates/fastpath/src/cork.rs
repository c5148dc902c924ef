//! Holds back the last bytes of a reply until the kernel has been notified of it.

use std::io::{self, Write};
use std::os::fd::AsFd;

use socket2::SockRef;

/// Writes to an adopted client without sending the last bytes yet. The last reply takes three steps: write it here,
/// call `Flow::answered`, call `push`. The order of replies is fixed once they are in the socket, so the kernel may
/// continue then. If it were notified after the client can read the reply, the next request, microseconds later, would find
/// the gate still closed and go to the daemon.
pub struct Corked<T>(pub T);

impl<T: AsFd> Write for Corked<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        SockRef::from(&self.0).send_with_flags(bytes, libc::MSG_MORE | libc::MSG_NOSIGNAL)
    }

    fn flush(&mut self) -> io::Result<()> {
        push(&self.0)
    }
}

/// Sends the bytes that `Corked` has held back.
pub fn push(client: &impl AsFd) -> io::Result<()> {
    SockRef::from(client).set_tcp_nodelay(true)
}
