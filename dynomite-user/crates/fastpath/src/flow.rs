//! A client's own datastore connection, over which the kernel can answer: its slot, and the system calls for adoption and release. `turn`
//! decides what is allowed when; the caller interprets the data.
//! Dropping a flow undoes everything, at any stage.
//!
//! The daemon polls an adopted client only for its end, because the kernel wakes pollers even for redirected bytes. A
//! ring buffer announces the requests that the kernel passes (`events`).

mod local;

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dynomite_common::abi::Port;
use dynomite_common::flow::{Armed, Slot};
use dynomite_common::limits::{HEAD_BYTES, SEND_BUFFER_BYTES};
use dynomite_common::permit::Permit;
use mio::net::TcpStream;
use socket2::SockRef;

use super::cork::push;
use super::relay::{Relay, RelayProgress, ReplyFormat};
use super::turn::{Turn, Turns, View};
use super::{AdoptError, DatastoreProtocol, DescriptorLimit, FastPath, sys};
pub use local::LocalUse;

pub struct Flow {
    path: Arc<FastPath>,
    slot: u32,
    port: u16,
    /// The worker registers it with its poll.
    datastore: TcpStream,
    stage: FlowStage,
    /// The number of local replies that the client has certainly read.
    local_replies_read: u64,
}

enum FlowStage {
    /// Connecting, then exchanging greetings. The next one is last in `greetings`.
    Dialing {
        greetings: Vec<Vec<u8>>,
        is_asked: bool,
    },
    Ready,
    Adopted(AdoptedFlow),
    /// Removed from the maps.
    Over,
}

struct AdoptedFlow {
    turns: Turns,
    /// The cookie of the client's socket.
    cookie: u64,
    relay: Option<Relay>,
    handed_out: HandedOut,
    /// Value of `sys::written` at the adoption, and the bytes that the daemon has written since.
    written_before: u64,
    written: u64,
    /// TCP's sequence number of the first byte of `written`.
    written_from: u32,
    /// Bytes of replies that the kernel counted as delivered and the daemon had to write.
    taken_back: u64,
    /// Number of the kernel's replies that are certainly in the client's socket.
    delivered: u64,
    /// Since when a reply has been on its way there.
    undelivered_since: Option<Instant>,
}

/// How much of a relayed reply the daemon has read.
#[derive(Clone, Copy)]
enum HandedOut {
    Nothing,
    Part,
    All,
}

/// Whether the daemon may write to the client without overtaking a reply of the kernel.
enum WriteClearance {
    Done,
    /// A reply is still on its way.
    Due,
    /// A reply is missing for longer than a machine may pause.
    Lost,
}

impl AdoptedFlow {
    /// Returns the value of `sys::written` when every reply is completely in the client's socket.
    fn all_written(&self, view: &View) -> u64 {
        self.written_before + self.written + view.out - self.taken_back
    }

    /// Where the program must find the client's socket then, but for `Reply::out`.
    fn written_seq(&self) -> u64 {
        (u64::from(self.written_from) + self.written).wrapping_sub(self.taken_back)
    }

    /// The datastore writes the rest of a reply again, of which the client's socket took a part: how much of it is left to the
    /// daemon? None: nothing, and what the datastore says is no rest.
    fn take_back(&mut self, view: &View, client: BorrowedFd<'_>) -> Option<u64> {
        // The datastore knew how much was taken before it wrote the rest, so this does not change any more.
        let rest = self.all_written(view).checked_sub(sys::written(client).ok()?).filter(|&rest| rest > 0)?;
        self.taken_back += rest;
        Some(rest)
    }

    /// The reply program counts a reply before the kernel puts it into the client's socket. Until then the daemon must
    /// not write there, or it would overtake the reply.
    fn delivery(&mut self, view: &View, client: BorrowedFd<'_>) -> WriteClearance {
        if self.delivered == view.done {
            return WriteClearance::Done;
        }
        // There may be more: the kernel has continued to answer since the slot was read.
        let all = self.all_written(view);
        if wait_until(DELIVERY_SPIN, || sys::written(client).is_ok_and(|written| written >= all)) {
            self.delivered = view.done;
            self.undelivered_since = None;
            return WriteClearance::Done;
        }
        let since = *self.undelivered_since.get_or_insert_with(Instant::now);
        if since.elapsed() > DELIVERY_LIMIT { WriteClearance::Lost } else { WriteClearance::Due }
    }
}

/// A reply needs microseconds, unless the thread that writes it has lost its processor.
const DELIVERY_SPIN: Duration = Duration::from_millis(1);
const DELIVERY_LIMIT: Duration = Duration::from_secs(10);

/// The meaning of an event on the datastore connection.
#[derive(Debug)]
pub enum FlowProgress {
    /// Nothing has changed.
    Same,
    /// Connected, greeted and known to the kernel: the client can be adopted when it is quiet.
    Ready,
    /// The datastore of an adopted flow has sent data: call `turn`.
    HasData,
    /// The last local reply has arrived: see `may_send`.
    Confirmed,
    /// The connection is lost. Drop the flow, or call `give_up` if the client is adopted.
    Lost(io::Error),
}

/// The replies that a client still waits for when the datastore connection is lost or does not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owed {
    Nothing,
    /// One request that the kernel has sent was not answered. The daemon must answer it.
    OneAnswer,
    /// A part of a reply was delivered. The client's connection must be reset.
    Rest,
}

/// Result of releasing a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Released {
    /// It has an ordinary socket again.
    Yes,
    /// Not possible now: data must be read first, or the datastore owes a reply.
    NotYet,
    /// Bytes were lost. Reset the connection.
    Torn,
}

impl Flow {
    /// Connects to the datastore for one client. `greetings` are sent first (AUTH, SELECT, HELLO), and each has one reply.
    pub(super) fn dial(path: &Arc<FastPath>, slot: u32, greetings: &[&[u8]]) -> Result<Flow, AdoptError> {
        let (socket, port, datastore) = path.bound().map_err(AdoptError::Dial)?;
        if path.descriptors.are_few(DescriptorLimit::taken(&socket)) {
            return Err(AdoptError::Descriptors);
        }
        // Set before the first packet: the adopt program looks for it when the datastore's end is established.
        path.loaded.ports[usize::from(port)].set(Port { slot }.pack());
        let undo = |error| {
            path.loaded.ports[usize::from(port)].set(0);
            AdoptError::Dial(error)
        };
        match socket.connect(&datastore.into()) {
            Ok(()) => {}
            Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => {}
            Err(error) => return Err(undo(error)),
        }
        let datastore = TcpStream::from_std(socket.into());
        let greetings = greetings.iter().rev().map(|greeting| greeting.to_vec()).collect();
        let stage = FlowStage::Dialing { greetings, is_asked: false };
        Ok(Flow { path: Arc::clone(path), slot, port, datastore, stage, local_replies_read: 0 })
    }

    /// Register it for reading and writing.
    pub fn source(&mut self) -> &mut TcpStream {
        &mut self.datastore
    }

    pub fn is_ready(&self) -> bool {
        matches!(self.stage, FlowStage::Ready)
    }

    pub fn is_adopted(&self) -> bool {
        matches!(self.stage, FlowStage::Adopted(_))
    }

    pub fn slot(&self) -> u32 {
        self.slot
    }

    /// The `CommandRow::number` of the last request that the kernel sent.
    pub fn last_command(&self) -> u32 {
        self.slot_state().route.number()
    }

    /// Returns the beginning of that request, after `give_up`; what follows a shorter request is not part of it.
    pub fn request(&self) -> Option<[u8; HEAD_BYTES]> {
        self.path.loaded.request(self.slot)
    }

    /// Returns true if the adopt program has seen the datastore's end.
    pub(super) fn is_seen(&self) -> bool {
        self.slot_state().adopted.datastore.get() != 0
    }

    /// Handles an event on the datastore connection.
    pub fn on_event(&mut self) -> FlowProgress {
        match self.stage {
            FlowStage::Dialing { .. } => match self.greet() {
                Ok(true) => {
                    self.stage = FlowStage::Ready;
                    FlowProgress::Ready
                }
                Ok(false) => FlowProgress::Same,
                Err(error) => FlowProgress::Lost(error),
            },
            FlowStage::Adopted(_) if self.is_confirming() => {
                self.read_confirmation().unwrap_or_else(FlowProgress::Lost)
            }
            FlowStage::Ready | FlowStage::Adopted(_) => match self.datastore.peek(&mut [0]) {
                Ok(0) => FlowProgress::Lost(ErrorKind::UnexpectedEof.into()),
                // An idle connection receives nothing except its end.
                Ok(_) if matches!(self.stage, FlowStage::Ready) => FlowProgress::Lost(ErrorKind::InvalidData.into()),
                Ok(_) => FlowProgress::HasData,
                Err(error) if error.kind() == ErrorKind::WouldBlock => match self.datastore.take_error() {
                    Ok(None) => FlowProgress::Same,
                    Ok(Some(error)) | Err(error) => FlowProgress::Lost(error),
                },
                Err(error) => FlowProgress::Lost(error),
            },
            FlowStage::Over => FlowProgress::Same,
        }
    }

    /// Returns `Ok(true)` when it is connected, in the map, and all greetings were accepted.
    fn greet(&mut self) -> io::Result<bool> {
        if let Some(error) = self.datastore.take_error()? {
            return Err(error);
        }
        match self.datastore.peer_addr() {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::NotConnected => return Ok(false),
            Err(error) => return Err(error),
        }
        let language = self.path.language();
        let FlowStage::Dialing { greetings, is_asked } = &mut self.stage else { return Ok(true) };
        while let Some(greeting) = greetings.last() {
            if !*is_asked {
                // A new connection accepts a short line at once.
                self.datastore.write_all(greeting)?;
                *is_asked = true;
            }
            let mut space = [0; 4096];
            match self.datastore.read(&mut space) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                // The replies are short and arrive in one piece from every datastore.
                Ok(count) if is_refusal(language, &space[..count]) => {
                    return Err(io::Error::other(String::from_utf8_lossy(&space[..count]).trim().to_owned()));
                }
                Ok(_) => {
                    greetings.pop();
                    *is_asked = false;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        match self.path.loaded.slots[self.slot as usize].adopted.datastore.get() {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(io::Error::other("the kernel would not adopt the datastore's socket")),
        }
    }

    /// Adopts a client from which `read` bytes were read so far. None of its requests may be in progress, except those
    /// whose replies are about to be written. After the next `answered` the kernel serves the client.
    ///
    /// The right moment is before the last reply is written: a client that sends one request at a time is silent until
    /// then.
    pub fn adopt(&mut self, client: BorrowedFd<'_>, read: u64) -> Result<(), AdoptError> {
        if !self.is_ready() {
            return Err(AdoptError::NotReady);
        }
        let cookie = sys::cookie(client).map_err(AdoptError::System)?;
        let slot = &self.path.loaded.slots[self.slot as usize];
        let is_quiet = || sys::traffic(client).map(|now| now.received == read && now.state == ESTABLISHED);
        // Asked twice: what a paused socket misses comes again only after a while, so not unless there is a good chance.
        if !is_quiet().map_err(AdoptError::System)? {
            return Err(AdoptError::Busy);
        }
        // All of this holds still if the socket is quiet when it is paused: the pause is to be short.
        let written_before = sys::written(client).map_err(AdoptError::System)?;
        sys::force_send_buffer(client, SEND_BUFFER_BYTES).map_err(AdoptError::System)?;
        sys::take_unsent(client, true).map_err(AdoptError::System)?;
        let sequences = sys::sequences(client).map_err(AdoptError::System)?;
        let pause_receive = self.path.pause_receive(client).map_err(AdoptError::System)?;
        if !is_quiet().map_err(AdoptError::System)? {
            return Err(AdoptError::Busy);
        }
        slot.daemon.base_seq.set(sequences.receive.into());
        slot.daemon.written_seq.set(sequences.write.into());
        slot.daemon.armed.set(Armed::Watching as u64);
        {
            let mut maps = self.path.loaded.maps();
            maps.flows.insert(&cookie, &self.slot, 0).map_err(AdoptError::map)?;
            if let Err(error) = maps.clients.set(self.slot, &client, 0) {
                let _ = maps.flows.remove(&cookie);
                return Err(AdoptError::map(error));
            }
        }
        self.stage = FlowStage::Adopted(AdoptedFlow {
            turns: Turns::new(read),
            cookie,
            relay: None,
            handed_out: HandedOut::Nothing,
            written_before,
            written: 0,
            written_from: sequences.write,
            taken_back: 0,
            delivered: 0,
            undelivered_since: None,
        });
        let is_quiet = is_quiet().map_err(AdoptError::System)?;
        drop(pause_receive);
        if !is_quiet {
            // A segment passed the filter just before it was installed. It is unknown how the socket handled it.
            return Err(AdoptError::Torn);
        }
        self.path.counts.adopted();
        Ok(())
    }

    pub fn on_read(&mut self, bytes: usize) {
        if let FlowStage::Adopted(adopted) = &mut self.stage {
            adopted.turns.on_read(bytes as u64);
        }
    }

    /// Call this after the daemon has written to the client's socket.
    pub fn on_written(&mut self, bytes: usize) {
        if let FlowStage::Adopted(adopted) = &mut self.stage {
            adopted.written += bytes as u64;
            self.path.loaded.slots[self.slot as usize].daemon.written_seq.set(adopted.written_seq());
        }
    }

    /// Returns what may be done with the data read from the client. Call it before using the data.
    pub fn turn(&mut self, client: BorrowedFd<'_>) -> Turn {
        let view = self.view();
        // A kernel that counts the trimmed bytes of a segment as read would skip as many of the next ones.
        if self.slot_state().route.trimmed.get() != 0 && sys::has_read_too_far(client) {
            return Turn::Reset;
        }
        let FlowStage::Adopted(adopted) = &mut self.stage else { return Turn::Act };
        if adopted.turns.quiet(&view) && !view.spoiled {
            match adopted.delivery(&view, client) {
                WriteClearance::Done => {}
                WriteClearance::Due => return Turn::Wait,
                WriteClearance::Lost => return Turn::Reset,
            }
        }
        if adopted.turns.is_rest(&view) && matches!(adopted.handed_out, HandedOut::Nothing) {
            let Some(rest) = adopted.take_back(&view, client) else { return Turn::Reset };
            (adopted.relay, adopted.handed_out) = (Some(Relay::rest(rest)), HandedOut::Part);
        }
        adopted.turns.turn(&view)
    }

    /// Call this before each `answered`, because a request that the daemon has answered may have changed the user.
    pub fn set_permit(&self, permit: &Permit) {
        self.slot_state().permit.set(permit);
    }

    /// All data read from the client is answered, and the replies are in the socket. The kernel may continue.
    pub fn answered(&mut self) {
        let slot = &self.path.loaded.slots[self.slot as usize];
        let FlowStage::Adopted(adopted) = &mut self.stage else { return };
        if let Some(acked) = adopted.turns.on_answered() {
            slot.daemon.acked.set(acked);
        }
        if !self.is_confirming() {
            slot.daemon.armed.set(Armed::Open as u64);
        }
    }

    /// Reads more of a long reply that the kernel leaves to the daemon. Returns the number of bytes and whether the
    /// reply is complete. `Ok(None)`: nothing is available now.
    pub fn relay(&mut self, space: &mut [u8]) -> io::Result<Option<(usize, bool)>> {
        let key_len = self.slot_state().route.key_len();
        let FlowStage::Adopted(adopted) = &mut self.stage else { return Ok(None) };
        let relay = adopted.relay.get_or_insert_with(|| {
            Relay::new(match self.path.language() {
                DatastoreProtocol::Resp => ReplyFormat::Resp,
                DatastoreProtocol::Memcache => ReplyFormat::Memcache { key_len },
            })
        });
        let count = match self.datastore.read(space) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => count,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => return Ok(None),
            Err(error) => return Err(error),
        };
        match relay.feed(&space[..count]) {
            RelayProgress::More => {
                adopted.handed_out = HandedOut::Part;
                Ok(Some((count, false)))
            }
            RelayProgress::End => {
                adopted.handed_out = HandedOut::All;
                adopted.relay = None;
                Ok(Some((count, true)))
            }
            RelayProgress::Broken => Err(ErrorKind::InvalidData.into()),
        }
    }

    /// Returns the first bytes of a reply that the kernel leaves to the daemon; nothing once `relay` has read a part of it.
    /// `None`: they have not arrived yet, because the program reports a reply before TCP carries it.
    pub fn peek_reply<'s>(&self, space: &'s mut [u8]) -> Option<&'s [u8]> {
        let is_unread = matches!(&self.stage, FlowStage::Adopted(AdoptedFlow { handed_out: HandedOut::Nothing, .. }));
        match if is_unread { self.datastore.peek(space) } else { Ok(0) } {
            Err(error) if error.kind() == ErrorKind::WouldBlock => None,
            peeked => Some(&space[..peeked.unwrap_or(0)]),
        }
    }

    /// The long reply was written to the client's socket completely.
    pub fn relayed(&mut self) {
        if let FlowStage::Adopted(adopted) = &mut self.stage {
            adopted.handed_out = HandedOut::Nothing;
            let acked = adopted.turns.on_relayed();
            self.path.loaded.slots[self.slot as usize].daemon.relay_acked.set(acked);
        }
    }

    /// Everything is passed to the daemon until the next `answered`. An event reports when the datastore has answered
    /// all requests.
    pub fn shut(&mut self) {
        let slot = self.slot_state();
        if slot.daemon.armed.get() == Armed::Open as u64 {
            slot.daemon.armed.set(Armed::Watching as u64);
            wait_until(PROGRAM_LIMIT, || slot.route.running.get() == 0);
        }
    }

    /// Returns true if the kernel has passed data that the daemon has not read.
    pub fn has_unread(&self) -> bool {
        match &self.stage {
            FlowStage::Adopted(adopted) => !adopted.turns.has_read(&self.view()),
            _ => false,
        }
    }

    /// Records for the kernel whether the daemon is woken for every segment. If not, the kernel sends an event when it passes
    /// one. Check `has_unread` for data that was passed before.
    pub fn polls(&self, polls: bool) {
        self.slot_state().daemon.polls.set(polls.into());
    }

    /// Returns true if the datastore has no request of this client.
    pub fn is_quiet(&self) -> bool {
        match &self.stage {
            FlowStage::Adopted(adopted) => adopted.turns.quiet(&self.view()) && !self.is_confirming(),
            _ => true,
        }
    }

    /// Returns true if all replies of the kernel have left the client's socket, or never will.
    pub fn is_delivered(&mut self, client: BorrowedFd<'_>) -> bool {
        let view = self.view();
        if let FlowStage::Adopted(adopted) = &mut self.stage
            && let WriteClearance::Due = adopted.delivery(&view, client)
        {
            return false;
        }
        // On Linux 5.10 they may be held back until more data follows.
        let _ = push(&client);
        sys::unsent(client).is_ok_and(|bytes| bytes == 0)
    }

    /// Releases the client from the kernel if none of its requests is in progress there. The caller has read everything
    /// and may have unanswered requests.
    pub fn release(&mut self, client: BorrowedFd<'_>) -> Released {
        self.shut();
        let view = self.view();
        let may_send = self.may_send(true);
        let FlowStage::Adopted(adopted) = &mut self.stage else { return Released::Yes };
        if !adopted.turns.all_here(&view) || !may_send {
            return Released::NotYet;
        }
        match adopted.delivery(&view, client) {
            WriteClearance::Done => {}
            WriteClearance::Due => return Released::NotYet,
            WriteClearance::Lost => return Released::Torn,
        }
        let turns = &adopted.turns;
        let whole = |slot: &Slot| {
            let view = View::read(slot);
            sys::traffic(client).is_ok_and(|traffic| {
                traffic.received == turns.received(&view) && traffic.state == ESTABLISHED && turns.all_here(&view)
            })
        };
        let slot = &self.path.loaded.slots[self.slot as usize];
        if !whole(slot) {
            return Released::NotYet;
        }
        let Ok(pause_receive) = self.path.pause_receive(client) else { return Released::NotYet };
        if !whole(slot) {
            return Released::NotYet;
        }
        {
            let mut maps = self.path.loaded.maps();
            let _ = maps.flows.remove(&adopted.cookie);
            let _ = maps.clients.clear_index(&self.slot);
        }
        let is_whole = whole(slot);
        drop(pause_receive);
        let _ = sys::take_unsent(client, false);
        self.stage = FlowStage::Over;
        self.path.counts.released();
        if is_whole { Released::Yes } else { Released::Torn }
    }

    /// Call this when the datastore connection is lost or does not answer. Returns what the client is owed. The client
    /// can be released afterwards.
    pub fn give_up(&mut self, client: BorrowedFd<'_>) -> Owed {
        match &self.stage {
            FlowStage::Adopted(adopted) if !adopted.turns.is_given_up() => self.path.counts.given_up(),
            _ => return Owed::Nothing,
        }
        self.shut();
        let slot = &self.path.loaded.slots[self.slot as usize];
        let _ = self.path.loaded.maps().datastores.clear_index(&self.slot);
        let _ = SockRef::from(&self.datastore).set_linger(Some(Duration::ZERO));
        let _ = self.datastore.shutdown(std::net::Shutdown::Both);
        wait_until(PROGRAM_LIMIT, || slot.reply.running.get() == 0);
        let view = View::read(slot);
        let is_unconfirmed = self.is_unconfirmed();
        let FlowStage::Adopted(adopted) = &mut self.stage else { return Owed::Nothing };
        let (is_quiet, is_rest) = (adopted.turns.quiet(&view), adopted.turns.is_rest(&view));
        // Replies that are counted as delivered may be incomplete.
        let is_delivered = matches!(adopted.delivery(&view, client), WriteClearance::Done);
        adopted.turns.give_up();
        match adopted.handed_out {
            _ if view.spoiled || view.rest > 0 || is_rest || !is_delivered || is_unconfirmed => Owed::Rest,
            _ if is_quiet => Owed::Nothing,
            HandedOut::Nothing => Owed::OneAnswer,
            HandedOut::Part => Owed::Rest,
            HandedOut::All => Owed::Nothing,
        }
    }

    /// After a reset, an adopted socket may return "would block" forever, so this checks the state.
    pub fn is_dead(client: BorrowedFd<'_>) -> bool {
        sys::traffic(client).is_ok_and(|traffic| traffic.state == CLOSED)
    }

    /// Reads the counters, to detect whether anything moves.
    pub fn view(&self) -> View {
        View::read(self.slot_state())
    }

    fn slot_state(&self) -> &Slot {
        &self.path.loaded.slots[self.slot as usize]
    }
}

impl Drop for Flow {
    fn drop(&mut self) {
        if self.is_quiet() {
            // A reset avoids TIME_WAIT, which would block the port for a minute. Nothing is in transit.
            let _ = SockRef::from(&self.datastore).set_linger(Some(Duration::ZERO));
        }
        let slot = &self.path.loaded.slots[self.slot as usize];
        slot.daemon.armed.set(Armed::Off as u64);
        let mut maps = self.path.loaded.maps();
        if let FlowStage::Adopted(adopted) = &self.stage {
            let _ = maps.flows.remove(&adopted.cookie);
            let _ = maps.clients.clear_index(&self.slot);
            self.path.counts.released();
        }
        if let cookie @ 1.. = slot.local.cookie.get() {
            let _ = maps.flows.remove(&cookie);
        }
        let _ = maps.datastores.clear_index(&self.slot);
        drop(maps);
        self.path.loaded.ports[usize::from(self.port)].set(0);
        self.path.retire(super::RetiredSlot::Flow(self.slot));
    }
}

/// Returns true if the datastore rejects the greeting. memcached is only asked for its version.
fn is_refusal(language: DatastoreProtocol, answer: &[u8]) -> bool {
    match language {
        DatastoreProtocol::Resp => answer.starts_with(b"-"),
        DatastoreProtocol::Memcache => !answer.starts_with(b"VERSION"),
    }
}

const ESTABLISHED: u8 = 1;
const CLOSED: u8 = 7;

/// Programs run for microseconds. This limit is for machines that pause during one.
const PROGRAM_LIMIT: Duration = Duration::from_secs(5);

/// Waits for a condition. Returns false after the limit.
fn wait_until(limit: Duration, condition: impl Fn() -> bool) -> bool {
    let give_up_at = Instant::now() + limit;
    let mut tries = 0_u32;
    while !condition() {
        tries += 1;
        if tries > 100 {
            if Instant::now() > give_up_at {
                return false;
            }
            std::thread::yield_now();
        }
        std::hint::spin_loop();
    }
    true
}

impl AsFd for Flow {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.datastore.as_fd()
    }
}

impl AsRawFd for Flow {
    fn as_raw_fd(&self) -> std::os::fd::RawFd {
        self.datastore.as_raw_fd()
    }
}

/// The protocol version and the database of a client, as a number chosen by the caller. The datastore connection of a
/// flow keeps those with which it was dialled.
pub type FlowSession = u16;
