//! Lets `dynomite backup` replicate this node's datastore through the peer port.
//! Owns: the bytes on their way, and which commands may pass. Each connection has a thread of its own, because copies are large and
//! the workers have others to serve.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dynomite_base::{Address, Clock, Moment};
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::{Expect, Protocol, ReplyScanner, Scanned};
use mio::{Events, Interest, Poll, Token};

use super::stream::Stream;

/// Sent when this node has reached its datastore. All following bytes are exchanged by the two datastores.
const READY: &[u8] = b"+OK\r\n";
/// For connecting.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Datastores that may replicate that of this node through it at the same time.
const RELAYS_MAX: usize = 4;
const BUFFER_BYTES: usize = 128 << 10;
/// Commands of a replica are short.
const COMMAND_BYTES_MAX: usize = 64 << 10;
/// The commands of a replica. Others would give more rights than a node has at the peer port.
const COMMANDS: [&[u8]; 5] = [b"ping", b"auth", b"info", b"replconf", b"psync"];

static RELAYS: AtomicUsize = AtomicUsize::new(0);

/// Blocks, as everything here.
fn connect(address: &Address) -> io::Result<Stream> {
    let mut stream = Stream::dial(address, Some(TIMEOUT))?;
    until(&mut stream, |stream| stream.establish().map(|is_done| is_done.then_some(())))?;
    Ok(stream)
}

/// Calls `act` whenever something may have changed, until it has a result.
fn until<T>(stream: &mut Stream, mut act: impl FnMut(&mut Stream) -> io::Result<Option<T>>) -> io::Result<T> {
    let (mut poll, mut events, clock) = (Poll::new()?, Events::with_capacity(4), Clock::start());
    poll.registry().register(stream, Token(0), Interest::READABLE | Interest::WRITABLE)?;
    let result = loop {
        match act(stream) {
            Ok(Some(result)) => break Ok(result),
            Err(error) if error.kind() != ErrorKind::WouldBlock => break Err(error),
            _ if clock.now().since(Moment(0)) > TIMEOUT => break Err(ErrorKind::TimedOut.into()),
            _ => poll.poll(&mut events, Some(TIMEOUT))?,
        }
    };
    poll.registry().deregister(stream)?;
    result
}

/// A peer's datastore becomes a replica of the one at `datastore`.
pub fn serve(mut peer: Stream, datastore: Address) {
    let is_allowed = RELAYS.fetch_add(1, Ordering::Relaxed) < RELAYS_MAX;
    let name = peer.peer_name();
    let serve = move || {
        let done = match is_allowed {
            false => Err(io::Error::other(format!("there are {RELAYS_MAX} of them already"))),
            true => connect(&datastore).and_then(|datastore| {
                peer.write_all(READY)?;
                relay([peer, datastore], Commands::default())
            }),
        };
        RELAYS.fetch_sub(1, Ordering::Relaxed);
        match done {
            Ok(()) => tracing::debug!("the replication for {name} has ended"),
            Err(error) => tracing::warn!("the replication for {name} has ended: {error}"),
        }
    };
    if let Err(error) = std::thread::Builder::new().name("relay".to_owned()).spawn(serve) {
        RELAYS.fetch_sub(1, Ordering::Relaxed);
        tracing::warn!("a datastore cannot be replicated: {error}");
    }
}

/// Copies in both directions until one end closes. Data from the first one must be commands of a replica.
fn relay(mut ends: [Stream; 2], mut commands: Commands) -> io::Result<()> {
    let (mut poll, mut events, mut buffer) = (Poll::new()?, Events::with_capacity(4), vec![0; BUFFER_BYTES]);
    for (number, end) in ends.iter_mut().enumerate() {
        poll.registry().register(end, Token(number), Interest::READABLE | Interest::WRITABLE)?;
    }
    // Bytes read from each end, and how many of them were written to the other one.
    let mut pending = [(Vec::new(), 0), (Vec::new(), 0)];
    loop {
        let mut is_moving = true;
        while is_moving {
            is_moving = false;
            for from in [0, 1] {
                let (bytes, written) = &mut pending[from];
                if *written == bytes.len() {
                    bytes.clear();
                    *written = 0;
                    match ends[from].read(&mut buffer) {
                        Ok(0) if ends[1 - from].has_unsent() => {}
                        Ok(0) => return Ok(()),
                        Ok(count) => {
                            is_moving = true;
                            match from {
                                0 => commands.admit(&buffer[..count], bytes)?,
                                _ => bytes.extend_from_slice(&buffer[..count]),
                            }
                        }
                        Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                        Err(error) => return Err(error),
                    }
                }
                let to = &mut ends[1 - from];
                if *written < bytes.len() {
                    match to.write(&bytes[*written..]) {
                        Ok(count) => (*written, is_moving) = (*written + count, is_moving || count > 0),
                        Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                        Err(error) => return Err(error),
                    }
                }
                if to.has_unsent() {
                    is_moving |= to.flush_encrypted()?;
                }
            }
        }
        poll.poll(&mut events, None)?;
    }
}

/// Lets only complete commands of a replica pass.
struct Commands {
    inbox: Vec<u8>,
    scanner: ReplyScanner,
}

impl Default for Commands {
    fn default() -> Commands {
        Commands { inbox: Vec::new(), scanner: ReplyScanner::new(Protocol::Resp) }
    }
}

impl Commands {
    fn admit(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        self.inbox.extend_from_slice(bytes);
        loop {
            // Redis sends empty lines while it loads a copy, to show that it is there.
            let blank = self.inbox.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
            out.extend(self.inbox.drain(..blank));
            if self.inbox.is_empty() {
                return Ok(());
            }
            match self.scanner.scan(Expect::Resp, &self.inbox) {
                Scanned::Reply { len, .. } => {
                    let name = Arguments::of(&self.inbox[..len]).next().unwrap_or_default().to_ascii_lowercase();
                    if self.inbox[0] != b'*' || !COMMANDS.contains(&name.as_slice()) {
                        return Err(io::Error::other(format!(
                            "'{}' is not a replication command",
                            name.escape_ascii()
                        )));
                    }
                    out.extend(self.inbox.drain(..len));
                }
                Scanned::Incomplete { .. } if self.inbox.len() <= COMMAND_BYTES_MAX => return Ok(()),
                Scanned::Incomplete { .. } | Scanned::Broken => return Err(ErrorKind::InvalidData.into()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_of_a_replica_pass() {
        let check = |bytes: &[u8], expected: Option<&[u8]>| {
            for step in [1, bytes.len()] {
                let (mut commands, mut out) = (Commands::default(), Vec::new());
                let admitted = bytes.chunks(step).try_for_each(|piece| commands.admit(piece, &mut out));
                assert_eq!(admitted.ok().map(|()| out.as_slice()), expected, "{}", bytes.escape_ascii());
            }
        };
        let psync = b"*1\r\n$4\r\nPING\r\n\n\n*3\r\n$5\r\nPSYNC\r\n$1\r\n?\r\n$2\r\n-1\r\n";
        check(psync, Some(psync));
        check(b"*2\r\n$4\r\nPI", Some(b""));
        check(b"*1\r\n$8\r\nFLUSHALL\r\n", None);
        check(b"CONFIG SET dir /\r\n", None);
        check(b"+PING\r\n", None);
        check(b"*1\r\n*1\r\n$4\r\nPING\r\n", None);
    }
}
