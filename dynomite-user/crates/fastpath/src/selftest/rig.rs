//! The connections of a trial, and the steps that its client, its daemon and its datastore take on them.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use dynomite_common::reason::Reason;

use super::super::{Corked, DatastoreProtocol, FastPathHandle, Flow, FlowProgress, KernelRouting, Turn, push};
use super::sockets::{Blocking, is_readable, wait_readable};
use super::{ATTACH_TIMEOUT, TIMEOUT, TrialError, TrialResult, UNSEEN, commands, hold, until_within, words};

pub struct Rig {
    pub handle: FastPathHandle,
    pub store: TcpListener,
    pub wakeups: Receiver<()>,
}

/// A client, the node's end of its connection, the flow, and the datastore's end.
pub struct TrialFlow {
    pub client: TcpStream,
    pub node: TcpStream,
    pub flow: Flow,
    pub store: TcpStream,
}

impl Rig {
    /// Sets the protocol of clients and datastore, with all keys local.
    pub fn set_protocol(&self, language: DatastoreProtocol) -> TrialResult {
        let path = self.handle.path();
        path.aim(self.store.local_addr()?, language)?;
        path.publish(Some(&KernelRouting { keys: None, commands: commands() }));
        Ok(())
    }

    /// Returns how often a program has ended for this reason.
    pub fn times(&self, reason: Reason) -> u64 {
        self.handle.path().tally(reason).times
    }

    pub fn pair() -> io::Result<(TcpStream, TcpStream)> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let client = TcpStream::connect(listener.local_addr()?)?;
        let (node, _) = listener.accept()?;
        client.set_read_timeout(Some(TIMEOUT))?;
        client.set_write_timeout(Some(TIMEOUT))?;
        client.set_nodelay(true)?;
        node.set_nodelay(true)?;
        node.set_nonblocking(true)?;
        Ok((client, node))
    }

    /// Returns a flow with an established datastore connection, and the datastore's end.
    pub fn flow(&self) -> Result<(Flow, TcpStream), TrialError> {
        let mut flow = self.handle.dial(&[])?;
        let (store, _) = self.store.accept()?;
        store.set_read_timeout(Some(TIMEOUT))?;
        store.set_write_timeout(Some(TIMEOUT))?;
        store.set_nodelay(true)?;
        until_within(ATTACH_TIMEOUT, UNSEEN, || match flow.on_event() {
            FlowProgress::Ready => Ok(true),
            FlowProgress::Lost(error) => Err(error.into()),
            FlowProgress::Same | FlowProgress::HasData | FlowProgress::Confirmed => Ok(false),
        })?;
        Ok((flow, store))
    }

    pub fn line(&self) -> Result<TrialFlow, TrialError> {
        let (client, node) = Rig::pair()?;
        let (mut flow, store) = self.flow()?;
        flow.adopt(node.as_fd(), 0)?;
        flow.answered();
        Ok(TrialFlow { client, node, flow, store })
    }

    /// Waits for an event of this flow.
    pub fn event(&self, flow: &Flow) -> TrialResult {
        let give_up_at = Instant::now() + TIMEOUT;
        loop {
            let mut slots = Vec::new();
            self.handle.take_events(&mut slots);
            if slots.contains(&flow.slot()) {
                return Ok(());
            }
            hold!(Instant::now() < give_up_at, "no event came");
            let _ = self.wakeups.recv_timeout(Duration::from_millis(100));
        }
    }
}

impl TrialFlow {
    /// Sends a request as the client, checks that the datastore receives it, and that the client gets the reply.
    pub fn routed(&mut self, request: &[u8], reply: &[u8]) -> TrialResult {
        self.asks(request)?;
        self.store.write_all(reply)?;
        self.receives(reply)
    }

    /// Sends a request as the client and checks that the datastore receives it.
    pub fn asks(&mut self, request: &[u8]) -> TrialResult {
        let sent = self.flow.view().sent;
        self.client.write_all(request)?;
        let mut got = vec![0; request.len()];
        Blocking(&self.store).read_exact(&mut got)?;
        hold!(got == request, "the datastore was asked {:?}", words(&got));
        hold!(self.flow.view().sent == sent + 1, "counted {} requests", self.flow.view().sent);
        Ok(())
    }

    pub fn receives(&mut self, reply: &[u8]) -> TrialResult {
        let mut got = vec![0; reply.len()];
        let mut at = 0;
        while at < got.len() {
            match self.client.read(&mut got[at..]) {
                Ok(0) => return Err(TrialError::from("the client's connection ended")),
                Ok(count) => at += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    hold!(is_readable(&self.client, TIMEOUT)?, "no reply came");
                }
                Err(error) => return Err(error.into()),
            }
        }
        hold!(got == reply, "the client received {:?}", words(&got));
        Ok(())
    }

    pub fn turn(&mut self) -> Turn {
        self.flow.turn(self.node.as_fd())
    }

    /// Checks that the daemon reads exactly these bytes and may act on them.
    pub fn passed(&mut self, bytes: &[u8]) -> TrialResult {
        self.reads(bytes)?;
        let turn = self.turn();
        hold!(turn == Turn::Act, "{turn:?} where the daemon should act");
        Ok(())
    }

    pub fn reads(&mut self, bytes: &[u8]) -> TrialResult {
        // Waits for events like the daemon, without polling.
        let mut got = Vec::new();
        while got.len() < bytes.len() {
            wait_readable(&self.node)?;
            let mut space = vec![0; 1 << 16];
            loop {
                match self.node.read(&mut space) {
                    Ok(0) => return Err(TrialError::from("the connection ended")),
                    Ok(count) => {
                        self.flow.on_read(count);
                        got.extend_from_slice(&space[..count]);
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    Err(error) => return Err(error.into()),
                }
            }
        }
        hold!(got == bytes, "the daemon read {:?}", words(&got));
        Ok(())
    }

    /// Answers everything that the daemon has read.
    pub fn answers(&mut self, reply: &[u8]) -> TrialResult {
        answer_all(&self.node, &mut self.flow, reply)?;
        self.receives(reply)
    }

    /// Checks that the client gets `first` from the kernel and then the daemon's reply.
    pub fn answers_after(&mut self, first: &[u8], reply: &[u8]) -> TrialResult {
        answer_all(&self.node, &mut self.flow, reply)?;
        self.receives(first)?;
        self.receives(reply)
    }

    /// Forwards a long reply completely.
    pub fn relays(&mut self) -> TrialResult {
        let mut space = vec![0; 1 << 16];
        let give_up_at = Instant::now() + TIMEOUT;
        loop {
            hold!(Instant::now() < give_up_at, "the relayed reply does not end");
            let Some((count, is_end)) = self.flow.relay(&mut space)? else {
                wait_readable(&self.flow)?;
                continue;
            };
            let mut at = 0;
            while at < count {
                match self.node.write(&space[at..count]) {
                    Ok(written) => {
                        self.flow.on_written(written);
                        at += written;
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::yield_now(),
                    Err(error) => return Err(error.into()),
                }
            }
            if is_end {
                self.flow.relayed();
                return Ok(());
            }
        }
    }
}

/// Writes all replies, and notifies the kernel before the client can have read the last one.
pub fn answer_all(node: &TcpStream, flow: &mut Flow, reply: &[u8]) -> TrialResult {
    let mut at = 0;
    while at < reply.len() {
        let written = Corked(node).write(&reply[at..])?;
        flow.on_written(written);
        at += written;
    }
    flow.answered();
    push(node)?;
    Ok(())
}
