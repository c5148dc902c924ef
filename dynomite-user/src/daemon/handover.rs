//! A restart without a refused connection: another process of this program takes over the listening sockets.
//! Owns: how the sockets are passed (SCM_RIGHTS, over a socket that is the new process' standard input), and when the old process
//! may stop to accept. Knows nothing of: what is served there.
//!
//! Over the same socket the new process asks the old one while that has clients (`message`): `predecessors` is the asking end, `replaced`
//! the answering one. `parent` is what remains of a process that must not end before the node does.
//!
//! The new process is the *successor*. The *replaced* process may still have clients, and is its *predecessor*.

mod message;
pub mod parent;
pub mod predecessors;
pub mod replaced;
pub mod switches;
pub mod traffic;

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use socket2::SockRef;

pub use crate::net::listener::ListenerRole;

const PORTS: [ListenerRole; 4] =
    [ListenerRole::Clients, ListenerRole::TlsClients, ListenerRole::Peers, ListenerRole::Stats];

/// A new process that fails gets this time to say why.
const EXIT_TIME: Duration = Duration::from_secs(1);
/// The environment variable that tells a process what its standard input is.
const VARIABLE: &str = "DYNOMITE_HANDOVER";
/// Names the program that a process is to start without being its parent for long: see `detach`.
const DETACHED: &str = "DYNOMITE_START";
/// Linux allows 253 in one message.
const SOCKETS_PER_MESSAGE: usize = 128;
/// Ends the list of sockets, and carries the links of the guard.
const END: u8 = 0;
const _: () = assert!(dynomite_common::limits::INTERFACES_MAX as usize <= SOCKETS_PER_MESSAGE);
/// Not a listening socket, but one that leads to a process that the old one has replaced.
const PREDECESSOR: u8 = 100;
/// The answer of the new process when it serves.
const SERVES: u8 = 1;
/// A node may wait for a seed provider and test the kernel before it serves.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The sockets of a process that is being replaced by this one.
pub struct Takeover {
    other: UnixStream,
    sockets: Vec<(ListenerRole, OwnedFd)>,
    /// Processes that the other one has replaced, and that still have clients.
    predecessors: Vec<UnixStream>,
    guard_links: Vec<OwnedFd>,
}

impl Takeover {
    /// `None`: this process replaces no other.
    pub fn receive() -> io::Result<Option<Takeover>> {
        if std::env::var_os(VARIABLE).is_none() {
            return Ok(None);
        }
        let other = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        // The other process must see when this one closes the socket.
        nix::unistd::dup2_stdin(File::open("/dev/null")?)?;
        other.set_read_timeout(Some(START_TIMEOUT))?;
        let (mut sockets, mut predecessors) = (Vec::new(), Vec::new());
        loop {
            let (number, received) = receive(&other)?;
            match PORTS.into_iter().find(|port| *port as u8 == number) {
                Some(port) => sockets.extend(received.into_iter().map(|socket| (port, socket))),
                None if number == PREDECESSOR => predecessors.extend(received.into_iter().map(UnixStream::from)),
                None => return Ok(Some(Takeover { other, sockets, predecessors, guard_links: received })),
            }
        }
    }

    /// Returns the sockets of a port, once.
    pub fn take(&mut self, port: ListenerRole) -> Vec<OwnedFd> {
        let (taken, left) = std::mem::take(&mut self.sockets).into_iter().partition(|(of, _)| *of == port);
        self.sockets = left;
        let taken: Vec<(ListenerRole, OwnedFd)> = taken;
        taken.into_iter().map(|(_, socket)| socket).collect()
    }

    /// Returns the socket of a port that listens at this address, once.
    pub fn take_at(&mut self, port: ListenerRole, address: SocketAddr) -> Option<OwnedFd> {
        let is_there =
            |socket: &OwnedFd| SockRef::from(socket).local_addr().is_ok_and(|own| own.as_socket() == Some(address));
        let at = self.sockets.iter().position(|(of, socket)| *of == port && is_there(socket))?;
        Some(self.sockets.remove(at).1)
    }

    /// Returns the XDP links of the other process, once.
    pub fn take_guard_links(&mut self) -> Vec<OwnedFd> {
        std::mem::take(&mut self.guard_links)
    }

    /// This process serves now: the other one may stop to accept. Returns the sockets that lead to all replaced processes.
    pub fn finish(mut self) -> io::Result<Vec<UnixStream>> {
        self.other.write_all(&[SERVES])?;
        self.predecessors.push(self.other);
        Ok(self.predecessors)
    }
}

fn receive(from: &UnixStream) -> io::Result<(u8, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_PER_MESSAGE))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut number = [END];
    let got = recvmsg(from, &mut [IoSliceMut::new(&mut number)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    if got.bytes == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let received = control.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(sockets) => Some(sockets),
        _ => None,
    });
    Ok((number[0], received.flatten().collect()))
}

fn send(to: &UnixStream, number: u8, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_PER_MESSAGE))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !sockets.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(sockets));
    }
    sendmsg(to, &[IoSlice::new(&[number])], &mut control, SendFlags::empty())?;
    Ok(())
}

/// A new process that does not serve yet.
pub struct Starting {
    pid: i32,
    /// `None`: it is the child of the node's supervisor.
    child: Option<Child>,
    link: UnixStream,
}

/// The process that has taken over.
#[derive(Debug)]
pub struct Successor {
    pub pid: i32,
    /// It asks over this socket.
    pub link: UnixStream,
}

impl Starting {
    /// Starts this program again with the same arguments. `is_watched`: a supervisor waits for the end of this process, and passes signals on
    /// to the new one by it.
    /// `switched`: see `switches`.
    pub fn begin(is_watched: bool, switched: &str) -> Result<Starting, String> {
        let program = program().map_err(|error| format!("the path of this program cannot be determined: {error}"))?;
        let failed = |error: io::Error| format!("{}: {error}", program.display());
        let (link, other) = UnixStream::pair().map_err(failed)?;
        let mut command = Command::new(if is_watched { program.as_path() } else { Path::new("/proc/self/exe") });
        command
            .args(std::env::args_os().skip(1))
            .env(VARIABLE, "1")
            .env(switches::VARIABLE, switched)
            .stdin(Stdio::from(OwnedFd::from(other)));
        // systemd's watchdog names the process that it watches. From now on that is the new one.
        command.env_remove("WATCHDOG_PID");
        if !is_watched {
            // The new process keeps standard error.
            let output = command.env(DETACHED, &program).stderr(Stdio::inherit()).output().map_err(failed)?;
            let pid = String::from_utf8_lossy(&output.stdout).parse();
            let pid = pid.map_err(|_| format!("{} does not start", program.display()))?;
            return Ok(Starting { pid, child: None, link });
        }
        // A terminal sends signals to this process, which passes them on: they must not arrive twice.
        command.process_group(0);
        // The new process may be replaced as well, and its successor must not be left without a parent.
        nix::sys::prctl::set_child_subreaper(true).map_err(|error| failed(error.into()))?;
        let child = command.spawn().map_err(failed)?;
        Ok(Starting { pid: child.id().cast_signed(), child: Some(child), link })
    }

    /// Ends `wait` from another thread.
    pub fn canceller(&self) -> Result<impl FnOnce() + Send + use<>, String> {
        let link = self.link.try_clone().map_err(|error| error.to_string())?;
        // If it has been closed already, no process is waiting.
        Ok(move || _ = link.shutdown(Shutdown::Both))
    }

    fn is_running(&mut self) -> bool {
        match &mut self.child {
            Some(child) => matches!(child.try_wait(), Ok(None)),
            None => kill(Pid::from_raw(self.pid), None).is_ok(),
        }
    }

    /// Waits until the new process serves with these sockets. After an error no such process is left. Blocks.
    pub fn wait(
        mut self,
        sockets: &[(ListenerRole, OwnedFd)],
        predecessors: &[&UnixStream],
        guard_links: &[OwnedFd],
    ) -> Result<Successor, String> {
        let talk = || -> io::Result<()> {
            self.link.set_read_timeout(Some(START_TIMEOUT))?;
            self.link.set_write_timeout(Some(START_TIMEOUT))?;
            let pass = |number: u8, sockets: Vec<BorrowedFd<'_>>| {
                sockets.chunks(SOCKETS_PER_MESSAGE).try_for_each(|some| send(&self.link, number, some))
            };
            for port in PORTS {
                let of_port = sockets.iter().filter(|(of, _)| *of == port);
                pass(port as u8, of_port.map(|(_, socket)| socket.as_fd()).collect())?;
            }
            pass(PREDECESSOR, predecessors.iter().map(|socket| socket.as_fd()).collect())?;
            send(&self.link, END, &guard_links.iter().map(|link| link.as_fd()).collect::<Vec<_>>())?;
            (&self.link).read_exact(&mut [0])?;
            self.link.set_read_timeout(None)
        };
        match talk() {
            Ok(()) => Ok(Successor { pid: self.pid, link: self.link }),
            Err(error) => {
                // A process that finds an error in its configuration closes the link, and then logs that error.
                let has_closed = matches!(
                    error.kind(),
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
                );
                let deadline = Instant::now() + if has_closed { EXIT_TIME } else { Duration::ZERO };
                while self.is_running() && Instant::now() < deadline {
                    std::thread::sleep(EXIT_TIME / 100);
                }
                if self.is_running() {
                    let _ = kill(Pid::from_raw(self.pid), Signal::SIGKILL);
                }
                let ended = self.child.as_mut().and_then(|child| child.wait().ok());
                let ended = ended.map_or_else(String::new, |status| format!(" ({status})"));
                let why = if has_closed { "its log says why".to_owned() } else { error.to_string() };
                Err(format!("the new process did not start serving{ended}: {why}"))
            }
        }
    }
}

/// Starts the program that a process wants to be replaced by, if this is what this process is for, and says its id. systemd only notices
/// the end of a process, and waits for it, if that is its own child: it gets the new one when this one ends.
pub fn detach() -> Option<ExitCode> {
    let program = std::env::var_os(DETACHED)?;
    let start = || -> io::Result<u32> {
        let errors = io::stderr().as_fd().try_clone_to_owned()?;
        let mut command = Command::new(program);
        command.args(std::env::args_os().skip(1)).env_remove(DETACHED).stdout(errors);
        Ok(command.spawn()?.id())
    };
    Some(match start() {
        Ok(pid) => {
            print!("{pid}");
            ExitCode::SUCCESS
        }
        Err(_) => ExitCode::FAILURE,
    })
}

/// Returns the path of this program. After an update another one is there.
fn program() -> io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    let text = path.to_string_lossy();
    Ok(text.strip_suffix(" (deleted)").map_or_else(|| path.clone(), PathBuf::from))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn sockets_arrive_with_their_ports() {
        let (one, other) = UnixStream::pair().expect("a pair");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        send(&one, ListenerRole::Peers as u8, &[listener.as_fd(), listener.as_fd()]).expect("sent");
        send(&one, END, &[]).expect("sent");
        let (number, sockets) = receive(&other).expect("received");
        assert_eq!((number, sockets.len()), (ListenerRole::Peers as u8, 2));
        for socket in sockets {
            let received = TcpListener::from(socket);
            assert_eq!(received.local_addr().expect("bound"), listener.local_addr().expect("bound"));
        }
        assert_eq!(receive(&other).expect("received").0, END);
        drop(one);
        assert!(receive(&other).is_err());
    }
}
