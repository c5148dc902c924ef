//! The worker's side of clients that the kernel answers: reports events to `fastpath::adoption`, whose results `actions` executes.
//! Owns: which flow belongs to which client. `reads` classifies the requests.

use crate::event_loop::adoption::actions::FlowActions as _;
use crate::event_loop::adoption::given_up::FailedFlows as _;
use crate::event_loop::adoption::local::LocalRoute as _;
pub(super) mod actions;
pub(super) mod checks;
mod given_up;
pub(super) mod local;
pub(super) mod reads;
pub(super) mod shortcuts;

use std::collections::HashMap;
use std::io;
use std::os::fd::AsFd;

use dynomite_base::{DaemonReason, Stat};
use dynomite_fastpath::adoption::{Adoption, AdoptionContext, AdoptionEvent};
use dynomite_fastpath::busy::{Busy, Concurrency};
use dynomite_fastpath::{FastPathHandle, Flow, FlowProgress, FlowSession, Turn, push};
use dynomite_protocol::resp::encode;
use dynomite_protocol::{Database, Decoder, Protocol};
use dynomite_proxy::connection::read_state::SocketInput;
use dynomite_proxy::coordinator::ClientId;
use dynomite_proxy::coordinator::clients::kernel::KernelAccess;
use easy_ext::ext;

use super::{READS_PER_WAKEUP, Worker};
use crate::net::stream::Stream;
use local::{Locality, WorkerLocal};
use shortcuts::{ShortcutUse, Shortcuts};

/// A worker's part of the fast path.
pub struct WorkerFastPath {
    handle: FastPathHandle,
    /// Slot → client.
    slots: HashMap<u32, usize>,
    events: Vec<u32>,
    busy: Busy,
    local: WorkerLocal,
    shortcuts: Shortcuts,
    /// This worker is counted in `FastPath::set_lagging`.
    is_lagging: bool,
    /// Finds the key of a request that the daemon has served.
    decoder: Decoder,
}

/// A client's part.
#[derive(Default)]
pub struct ClientAdoption {
    state: Adoption,
    flow: Option<Box<Flow>>,
    /// True if it is counted in `WorkerFastPath::busy`.
    is_waiting: bool,
    locality: Locality,
    shortcut: ShortcutUse,
    /// See `Worker::output_must_wait`.
    output_waits: bool,
}

impl WorkerFastPath {
    fn new(handle: FastPathHandle, busy_max: usize, protocol: Protocol) -> WorkerFastPath {
        WorkerFastPath {
            handle,
            slots: HashMap::new(),
            local: WorkerLocal::default(),
            shortcuts: Shortcuts::default(),
            is_lagging: false,
            decoder: Decoder::new(protocol),
            events: Vec::new(),
            busy: Busy::new(busy_max),
        }
    }

    /// Returns true if periodic checks are needed.
    pub fn has_flows(&self) -> bool {
        !self.slots.is_empty() || self.expects_samples() || self.shortcuts.need_checks()
    }
}

impl ClientAdoption {
    pub fn is_adopted(&self) -> bool {
        self.state.is_adopted()
    }

    /// Are replies to be held until the flush, which is when the kernel is notified of them?
    pub fn has_flow(&self) -> bool {
        self.flow.is_some()
    }

    pub fn has_shortcut(&self) -> bool {
        self.shortcut.current.is_some()
    }

    /// A read has returned bytes. Returns true if the socket may have more.
    pub fn may_have_more(&mut self, has_filled_buffer: bool) -> bool {
        self.shortcut.current.as_mut().map_or(has_filled_buffer, |shortcut| shortcut.on_read(has_filled_buffer))
    }
}

/// Returns a different number for each protocol version and database.
fn flow_session(version: encode::Version, database: Database) -> FlowSession {
    let version = match version {
        encode::Version::Resp2 => 2,
        encode::Version::Resp3 => 3,
    };
    FlowSession::from_be_bytes([database.number(), version])
}

#[ext(Adopt)]
pub(super) impl Worker {
    fn set_fast_path(&mut self, handle: FastPathHandle) {
        self.fast_path = Some(WorkerFastPath::new(handle, self.settings.busy_clients_max, self.settings.protocol));
    }

    /// Called at the start of a wake-up.
    fn count_busy(&mut self) {
        if let Some(fast) = &mut self.fast_path {
            fast.busy.pass(self.io.now);
        }
    }

    /// Keeps the kernel from sending reads to the datastore while this has not answered a write that is about to be acknowledged.
    fn publish_lag(&mut self) {
        let is_lagging = self.coordinator.has_lagging_writes();
        if let Some(fast) = self.fast_path.as_mut().filter(|fast| fast.is_lagging != is_lagging) {
            fast.is_lagging = is_lagging;
            fast.handle.path().set_lagging(is_lagging);
        }
    }

    /// Passes an event to a client's adoption, and executes the resulting actions. Returns true if the kernel must be
    /// notified after everything is written.
    fn step(&mut self, index: usize, event: AdoptionEvent) -> bool {
        let Some(context) = self.context(index) else { return false };
        let Some(client) = self.io.clients.get_mut(index) else { return false };
        let action = client.adoption.state.step(event, &context);
        self.act(index, action)
    }

    /// The error says why the kernel may serve no request of this client.
    #[inline]
    fn kernel_access(&self, index: usize) -> Result<KernelAccess, DaemonReason> {
        let (Some(fast), Some(client)) = (&self.fast_path, self.io.clients.get(index)) else {
            return Err(DaemonReason::Off);
        };
        if !fast.handle.path().is_open() {
            return Err(DaemonReason::Off);
        }
        if !matches!(client.stream, Stream::Tcp(_)) {
            return Err(DaemonReason::Transport);
        }
        self.coordinator.kernel_access(ClientId(index as u32))
    }

    fn context(&self, index: usize) -> Option<AdoptionContext> {
        let fast = self.fast_path.as_ref()?;
        let client = self.io.clients.get(index)?;
        let access = self.kernel_access(index).ok();
        let crowd = if client.adoption.skips_tcp(fast.handle.path()) { Concurrency::Few } else { fast.busy.crowd() };
        Some(AdoptionContext {
            now: self.io.now,
            session: access.map(|access| flow_session(access.version, access.database)),
            // As if there were many: the daemon asks other replicas until ours answers again, and flows stay.
            crowd: match self.coordinator.avoids_own_datastore() {
                true => crowd.max(Concurrency::Many),
                false => crowd,
            },
            is_behind: access.is_some_and(|access| access.is_suspended)
                || self.coordinator.is_parking()
                || self.io.is_behind(index),
        })
    }

    /// Clients that have received all their replies are no longer counted as busy.
    fn note_answered(&mut self, index: usize) {
        let (Some(fast), Some(client)) = (&mut self.fast_path, self.io.clients.get_mut(index)) else { return };
        if self.coordinator.outstanding(ClientId(index as u32)) > 0 {
            return;
        }
        if std::mem::take(&mut client.adoption.is_waiting) {
            fast.busy.end();
        }
    }

    /// Reads an adopted client, and handles what came when it is the daemon's turn.
    fn serve_adopted(&mut self, index: usize) {
        for _ in 0..READS_PER_WAKEUP {
            if !self.take_turn(index) {
                return;
            }
            let may_read = self.may_read(index);
            let Some(client) = self.io.clients.get_mut(index) else { return };
            if !client.input.is_readable() || !may_read || !client.adoption.is_adopted() {
                return;
            }
            client.inbox.make_room(client.need, &mut self.io.pool);
            match client.inbox.read_from(&mut client.stream) {
                Ok((0, _)) => {
                    client.input.on_drained();
                    self.step(index, AdoptionEvent::End);
                    self.take_turn(index);
                    return;
                }
                Ok((count, filled)) => {
                    client.input.on_read(filled);
                    client.received += count as u64;
                    self.stats.add(Stat::client_bytes_in, count as u64);
                    if let Some(flow) = self.flow(index) {
                        flow.on_read(count);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let closed = client.input.has_end();
                    client.input = SocketInput::Empty;
                    client.inbox.settle(&mut self.io.pool);
                    if closed && Flow::is_dead(client.stream.as_fd()) {
                        self.drop_client(index, Stat::client_err);
                    }
                    return;
                }
                Err(error) => {
                    tracing::debug!(%error, "client lost");
                    self.drop_client(index, Stat::client_err);
                    return;
                }
            }
        }
        if self.take_turn(index) {
            self.io.queue_client(index);
        }
    }

    /// Handles data read from an adopted client if it is the daemon's turn. Returns false if the client must not be
    /// read now.
    fn take_turn(&mut self, index: usize) -> bool {
        let Some(client) = self.io.clients.get_mut(index) else { return false };
        let Some(flow) = client.adoption.flow.as_mut().filter(|flow| flow.is_adopted()) else { return true };
        let turn = flow.turn(client.stream.as_fd());
        self.step(index, AdoptionEvent::Turn(turn));
        if !matches!(turn, Turn::Act | Turn::Overlap { .. }) {
            return false;
        }
        // The flush notifies the kernel, releases the client, or resets it, even if there is nothing to write.
        self.io.mark_client(index);
        if let Some(client) = self.io.clients.get_mut(index).filter(|client| client.adoption.state.is_final()) {
            client.state.ignore_input();
            if client.adoption.state.has_ended() {
                self.coordinator.close_when_answered(ClientId(index as u32), &mut self.io);
            }
        }
        true
    }

    /// A client is adopted or released just before its replies are written, because it is silent until then. Returns
    /// true if the kernel must be notified after everything is written.
    fn before_flush(&mut self, index: usize) -> bool {
        let is_answered = self.coordinator.outstanding(ClientId(index as u32)) == 0;
        let Some(client) = self.io.clients.get(index) else { return false };
        let has_reply = !client.outbox.is_empty();
        is_answered
            && client.inbox.is_empty()
            && !client.state.is_closing()
            && self.step(index, AdoptionEvent::Replying { has_reply })
    }

    /// So many bytes were put into a client's socket. Returns true if the rest is flushed later even without an event.
    fn note_written(&mut self, index: usize, bytes: usize) -> bool {
        let Some(client) = self.io.clients.get_mut(index) else { return false };
        if let Some(flow) = &mut client.adoption.flow {
            flow.on_written(bytes);
        }
        // The kernel may have had no memory for it at either end. Unlike TCP, a shortcut does not report when that is over.
        let Some(shortcut) = client.adoption.shortcut.current.as_ref().filter(|_| !client.outbox.is_empty()) else {
            return false;
        };
        if shortcut.is_open() {
            self.retry_output(index);
        }
        true
    }

    /// All replies of an adopted client are in its socket, the last bytes not sent yet.
    fn confirm_replies(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        if let Some(flow) = &mut client.adoption.flow
            && let Some(user) = self.coordinator.user_of(ClientId(index as u32))
            && let Some(permit) = self.coordinator.permit_for_kernel(ClientId(index as u32))
        {
            flow.set_permit(&permit);
            // Another thread may have withdrawn that permit just before.
            if user.is_revoked() { flow.shut() } else { flow.answered() }
        }
        let _ = push(&client.stream);
    }

    /// A client's outbox is empty.
    fn after_flush(&mut self, index: usize) {
        self.step(index, AdoptionEvent::Written);
    }

    /// The mailbox of the kernel's events.
    fn take_kernel_events(&mut self) {
        let Some(fast) = &mut self.fast_path else { return };
        let mut events = std::mem::take(&mut fast.events);
        fast.handle.take_events(&mut events);
        for slot in events.drain(..) {
            if let Some(&index) = self.fast_path.as_ref().and_then(|fast| fast.slots.get(&slot)) {
                self.poll(index);
                self.serve_adopted(index);
            }
        }
        if let Some(fast) = &mut self.fast_path {
            fast.events = events;
        }
    }

    /// Something happened on a flow's datastore connection.
    fn on_flow(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        let Some(flow) = &mut client.adoption.flow else { return };
        match flow.on_event() {
            FlowProgress::Same => {}
            FlowProgress::Ready => _ = self.step(index, AdoptionEvent::Greeted),
            FlowProgress::Confirmed => self.serve_again(index),
            FlowProgress::HasData if client.adoption.state.is_relaying() => self.relay(index),
            FlowProgress::HasData => {
                // A reply to be relayed may be here before its event.
                if flow.turn(client.stream.as_fd()) == Turn::Relay {
                    self.serve_adopted(index);
                } else {
                    self.lose_flow(index, "the datastore sent data without a request");
                }
            }
            FlowProgress::Lost(error) => self.lose_flow(index, &error.to_string()),
        }
    }

    fn flow(&mut self, index: usize) -> Option<&mut Flow> {
        self.io.clients.get_mut(index)?.adoption.flow.as_deref_mut()
    }
}
