//! The worker's side of clients that the kernel answers: executes the actions of `kernel::adoption` and reports events
//! to it.
//! Owns: which flow belongs to which client. Decides only how a request is classified.

mod given_up;
mod local;

use std::collections::HashMap;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use mio::Interest;

use super::{READS_PER_WAKEUP, Worker};
use crate::connection::backpressure::WAITING_BYTES_MAX;
use crate::connection::peer_server::Role;
use crate::connection::perform;
use crate::connection::transport::PollToken;
use crate::coordinator::ClientId;
use crate::kernel::adoption::{Action, Adoption, AdoptionContext, AdoptionEvent, FlowCheck, ProtocolVersion};
use crate::kernel::adoption_policy::ReadKind;
use crate::kernel::busy::{self, Busy, Concurrency};
use crate::kernel::choice::{Measuring, ServedBy};
use crate::kernel::{AdoptError, DescriptorLimit, FastPathHandle, Flow, FlowProgress, Released, Turn, push};
use crate::net::stream::Stream;
use crate::protocol::commands::{Command, Routing};
use crate::protocol::resp::encode;
use crate::protocol::resp::session::Totals;
use crate::stats::Stat;
use local::{Locality, WorkerLocal};

/// A worker's part of the fast path.
pub struct WorkerFastPath {
    handle: FastPathHandle,
    /// Slot → client.
    slots: HashMap<u32, usize>,
    events: Vec<u32>,
    busy: Busy,
    measuring: Option<Measuring>,
    local: WorkerLocal,
    /// False with hot keys in memory.
    routes_writes: bool,
}

/// A client's part.
#[derive(Default)]
pub struct ClientAdoption {
    state: Adoption,
    flow: Option<Box<Flow>>,
    /// True if it is counted in `WorkerFastPath::busy`.
    is_waiting: bool,
    /// Is it counted in `Measuring::clients`? The number of the report, plus one.
    counted_in: u32,
    locality: Locality,
    /// See `Worker::output_must_wait`.
    output_waits: bool,
}

/// A request larger than this is none for the kernel, which looks at the first 512 bytes.
const SMALL_BYTES: usize = 512;
/// The number of flows that are released at once when descriptors run out. The number of the next accepted descriptor
/// is low and does not show the shortage.
const SHED_FLOWS: usize = 16;

impl WorkerFastPath {
    /// Without `busy_max`, it is measured who answers faster.
    fn new(handle: FastPathHandle, busy_max: Option<usize>, routes_writes: bool) -> WorkerFastPath {
        WorkerFastPath {
            handle,
            slots: HashMap::new(),
            local: WorkerLocal::default(),
            routes_writes,
            events: Vec::new(),
            busy: Busy::new(busy_max.unwrap_or(busy::EXPECTED_MAX)),
            measuring: busy_max.is_none().then(Measuring::default),
        }
    }

    fn crowd(&self) -> Concurrency {
        match self.measuring.as_ref().and_then(|measuring| measuring.way) {
            None => self.busy.crowd(),
            Some(ServedBy::Kernel) => Concurrency::Few,
            Some(ServedBy::Daemon) => Concurrency::ManyForLong,
        }
    }

    /// Is there anything to be looked after now and then?
    pub fn has_flows(&self) -> bool {
        !self.slots.is_empty() || self.expects_samples()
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
}

/// Converts the version of a client's protocol to a number for `kernel::adoption`.
fn number(version: encode::Version) -> ProtocolVersion {
    match version {
        encode::Version::Resp2 => 2,
        encode::Version::Resp3 => 3,
    }
}

impl Worker {
    pub(super) fn set_fast_path(&mut self, handle: FastPathHandle) {
        self.io.kernel = Some(handle.share());
        self.fast_path =
            Some(WorkerFastPath::new(handle, self.settings.busy_clients_max, self.control.versions().is_none()));
    }

    /// Called at the start of a wake-up.
    pub(super) fn count_busy(&mut self) {
        if let Some(fast) = &mut self.fast_path {
            fast.busy.pass(self.io.now);
        }
    }

    // Events ------------------------------------------------------------------------------------------------------

    /// Passes an event to a client's adoption, and executes the resulting actions. Returns true if the kernel must be
    /// notified after everything is written.
    fn step(&mut self, index: usize, event: AdoptionEvent) -> bool {
        let Some(around) = self.around(index) else { return false };
        let Some(client) = self.io.clients.get_mut(index) else { return false };
        let action = client.adoption.state.step(event, &around);
        self.act(index, action)
    }

    fn around(&self, index: usize) -> Option<AdoptionContext> {
        let fast = self.fast_path.as_ref()?;
        let client = self.io.clients.get(index)?;
        let is_plain = client.private.is_none() && matches!(client.stream, Stream::Tcp(_));
        let may_answer = fast.handle.path().is_open() && is_plain;
        let version = if may_answer { self.coordinator.kernel_may_answer(ClientId(index as u32)) } else { None };
        let crowd = if client.adoption.skips_tcp(fast.handle.path()) { Concurrency::Few } else { fast.crowd() };
        Some(AdoptionContext {
            now: self.io.now,
            version: version.map(number),
            // As if there were many: the daemon asks other replicas until ours answers again, and flows stay.
            crowd: match self.coordinator.avoids_own_datastore() {
                true => crowd.max(Concurrency::Many),
                false => crowd,
            },
            is_behind: self.coordinator.is_parking() || self.io.is_behind(index),
        })
    }

    /// A read from a client was handled: `requests` are unanswered, the last of them a `command`.
    pub(super) fn note_read(
        &mut self,
        index: usize,
        requests: usize,
        command: Option<&'static Command>,
        is_whole: bool,
        bytes: usize,
    ) {
        let (Some(fast), Some(client)) = (&mut self.fast_path, self.io.clients.get_mut(index)) else { return };
        if !matches!(client.role, Role::Client) {
            return;
        }
        let id = ClientId(index as u32);
        client.adoption.find_locality(fast.handle.path(), &client.stream);
        let subscribes =
            |command: &Command| matches!(command.name, "subscribe" | "psubscribe" | "ssubscribe" | "monitor");
        if matches!(client.adoption.locality, Locality::Local(_))
            && (command.is_some_and(subscribes) || self.coordinator.is_blocked(id))
        {
            client.adoption.leave_local_route(fast.handle.path());
        }
        // A client that is blocked (BLPOP) may wait for hours, and nobody works for it.
        let is_waiting = self.coordinator.outstanding(id) > 0 && !self.coordinator.is_blocked(id);
        if is_waiting && !std::mem::replace(&mut client.adoption.is_waiting, true) {
            fast.busy.begin();
        }
        if let Some(measuring) = &mut fast.measuring {
            measuring.count(&mut client.adoption.counted_in);
        }
        let seen = match command {
            Some(command) if requests == 1 && is_whole && bytes <= SMALL_BYTES => match command.routing {
                // All others may change the state of the connection.
                Routing::Node if !matches!(command.name, "ping" | "echo") => ReadKind::Unfit,
                Routing::Stateful(_) => ReadKind::Unfit,
                // The kernel knows the command and passed it to the daemon for another reason.
                _ if client.adoption.is_adopted() => ReadKind::Other,
                _ if command.fast
                    || command.fast_alone && fast.routes_writes && self.coordinator.topology().is_alone() =>
                {
                    ReadKind::Routable
                }
                _ => ReadKind::Other,
            },
            _ => ReadKind::Unfit,
        };
        let sent = client.adoption.flow.as_ref().map_or(0, |flow| flow.view().sent);
        self.step(index, AdoptionEvent::Decoded { seen, sent });
    }

    /// Clients that have received all their replies are no longer counted as busy.
    pub(super) fn note_answered(&mut self, index: usize) {
        let (Some(fast), Some(client)) = (&mut self.fast_path, self.io.clients.get_mut(index)) else { return };
        if client.adoption.is_waiting && self.coordinator.outstanding(ClientId(index as u32)) == 0 {
            client.adoption.is_waiting = false;
            fast.busy.end();
        }
    }

    /// Reads an adopted client, and handles what came when it is the daemon's turn.
    pub(super) fn serve_adopted(&mut self, index: usize) {
        for _ in 0..READS_PER_WAKEUP {
            if !self.take_turn(index) {
                return;
            }
            let may_read = self.may_read(index);
            let Some(client) = self.io.clients.get_mut(index) else { return };
            if !client.readable || !may_read || !client.adoption.is_adopted() {
                return;
            }
            client.inbox.make_room(client.need, &mut self.io.pool);
            match client.inbox.read_from(&mut client.stream) {
                Ok((0, _)) => {
                    client.readable = false;
                    self.step(index, AdoptionEvent::End);
                    self.take_turn(index);
                    return;
                }
                Ok((count, filled)) => {
                    client.readable = filled || client.read_closed;
                    client.received += count as u64;
                    self.stats.add(Stat::client_bytes_in, count as u64);
                    if let Some(flow) = self.flow(index) {
                        flow.on_read(count);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let closed = client.read_closed;
                    (client.readable, client.read_closed) = (false, false);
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
    pub(super) fn before_flush(&mut self, index: usize) -> bool {
        let is_answered = self.coordinator.outstanding(ClientId(index as u32)) == 0;
        let Some(client) = self.io.clients.get(index) else { return false };
        let has_reply = !client.outbox.is_empty();
        is_answered
            && client.inbox.is_empty()
            && !client.state.is_closing()
            && self.step(index, AdoptionEvent::Replying { has_reply })
    }

    /// So many bytes were put into a client's socket.
    pub(super) fn note_written(&mut self, index: usize, bytes: usize) {
        if let Some(flow) = self.flow(index) {
            flow.on_written(bytes);
        }
    }

    /// All replies of an adopted client are in its socket, the last bytes not sent yet.
    pub(super) fn confirm_replies(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        if let Some(flow) = &mut client.adoption.flow {
            flow.answered();
        }
        let _ = push(&client.stream);
    }

    /// A client's outbox is empty.
    pub(super) fn after_flush(&mut self, index: usize) {
        self.step(index, AdoptionEvent::Written);
    }

    /// The mailbox of the kernel's events.
    pub(super) fn take_kernel_events(&mut self) {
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
    pub(super) fn on_flow(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        let Some(flow) = &mut client.adoption.flow else { return };
        match flow.on_event() {
            FlowProgress::Same => {}
            FlowProgress::Ready => _ = self.step(index, AdoptionEvent::Greeted),
            FlowProgress::Confirmed => self.serve_again(index),
            FlowProgress::Speaks if client.adoption.state.is_relaying() => self.relay(index),
            FlowProgress::Speaks => {
                // A reply to be relayed may be here before its event.
                if flow.turn(client.stream.as_fd()) == Turn::Relay {
                    self.serve_adopted(index);
                } else {
                    self.lose_flow(index, "it speaks unasked");
                }
            }
            FlowProgress::Lost(error) => self.lose_flow(index, &error.to_string()),
        }
    }

    /// Some flows leave their descriptors to others, who need them more.
    pub(super) fn shed_flows(&mut self) {
        let Some(fast) = &self.fast_path else { return };
        let may_leave =
            |index: &usize| self.io.clients.get(*index).is_some_and(|client| client.adoption.state.may_leave());
        let leaving: Vec<usize> = fast.slots.values().copied().filter(may_leave).take(SHED_FLOWS).collect();
        for index in leaving {
            self.step(index, AdoptionEvent::Needed);
        }
    }

    /// Called after a connection was accepted: flows make room for the next one when descriptors are few.
    pub(super) fn make_room(&mut self, accepted: &Stream) {
        let taken = DescriptorLimit::taken(accepted);
        if self.fast_path.as_ref().is_some_and(|fast| fast.handle.path().descriptors().run_out(taken)) {
            self.shed_flows();
        }
    }

    /// Checks flows regularly: those that stall, are unused, or should be released.
    pub(super) fn watch_flows(&mut self) {
        let Some(fast) = &mut self.fast_path else { return };
        let indices: Vec<usize> = fast.slots.values().copied().collect();
        let (mut waited, mut replies, mut bytes) = (Duration::ZERO, 0, 0);
        for &index in &indices {
            let Some(client) = self.io.clients.get_mut(index) else { continue };
            let skips_tcp = client.adoption.skips_tcp(fast.handle.path());
            let ClientAdoption { state, flow: Some(flow), counted_in, .. } = &mut client.adoption else { continue };
            let view = flow.view();
            let answered = state.answered(&view);
            let traffic = Totals { bytes_in: 0, bytes_out: answered.1, requests: answered.0 };
            self.coordinator.note_traffic(ClientId(index as u32), traffic);
            self.coordinator.note_answered_by_kernel(
                ClientId(index as u32),
                (flow.last_command(), answered.0),
                self.io.now,
            );
            if skips_tcp {
                continue;
            }
            waited += state.waited(&view);
            (replies, bytes) = (replies + answered.0, bytes + answered.1);
            if let Some(measuring) = fast.measuring.as_mut().filter(|_| answered.0 > 0) {
                measuring.count(counted_in);
            }
        }
        let average = fast.handle.share_average(fast.busy.check(waited, self.io.now));
        let before = fast.crowd();
        fast.busy.judge(average, self.io.now);
        if let Some(measuring) = &mut fast.measuring {
            let all = (self.stats.get(Stat::client_replies), self.stats.get(Stat::client_bytes_out));
            let report = measuring.report((replies, bytes), all, self.io.now);
            measuring.way = fast.handle.choose(report, fast.busy.crowd(), self.io.now);
        }
        if before < Concurrency::Many && fast.crowd() >= Concurrency::Many {
            fast.handle.path().counts().crowded();
        }
        if replies > 0 {
            fast.handle.path().saw_answer(self.io.now);
        }
        self.fill_hot_table();
        for index in indices {
            self.check_local(index);
            if let Some(look) = self.look(index) {
                self.step(index, AdoptionEvent::Tick(look));
            }
        }
    }

    fn look(&self, index: usize) -> Option<FlowCheck> {
        let client = self.io.clients.get(index)?;
        let flow = client.adoption.flow.as_ref()?;
        // A confirmation has no deadline while the client waits for nothing.
        let is_owed = if flow.is_confirming() { client.adoption.output_waits } else { !flow.is_quiet() };
        Some(FlowCheck {
            view: flow.view(),
            is_owed,
            is_write: is_owed && self.is_write(flow.last_command()),
            is_backed_up: client.outbox.len() > WAITING_BYTES_MAX,
            has_unread: client.readable || flow.has_unread() || !client.inbox.is_empty() && !client.state.is_held(),
            is_polled: !client.is_watched_by_kernel(),
            answered_at: self.fast_path.as_ref()?.handle.path().answered_at(),
            patience: self.settings.timeout * u32::from(self.control.timeout_factor()),
            // Giving up would reset the connection.
            others_after: self.coordinator.asks_others_after().filter(|_| !flow.is_unconfirmed()),
        })
    }

    /// Confirms a new topology once the kernel serves no client whose reads need several replicas by it.
    pub(super) fn confirm_topology(&mut self) {
        let is_forbidden = |index: &usize| {
            let is_adopted = self.io.clients.get(*index).is_some_and(|client| client.adoption.is_adopted());
            is_adopted && self.coordinator.kernel_may_answer(ClientId(*index as u32)).is_none()
        };
        if !self.unconfirmed.is_empty()
            && !self.fast_path.as_ref().is_some_and(|fast| fast.slots.values().any(is_forbidden))
        {
            self.unconfirmed.clear();
        }
    }

    /// Does the datastore owe nothing that the kernel asked it?
    pub(super) fn flows_are_quiet(&self) -> bool {
        let Some(fast) = &self.fast_path else { return true };
        let mut clients = fast.slots.values().filter_map(|&index| self.io.clients.get(index));
        clients.all(|client| {
            !client.adoption.state.is_relaying() && client.adoption.flow.as_ref().is_none_or(|flow| flow.is_quiet())
        })
    }

    // Actions -----------------------------------------------------------------------------------------------------

    fn flow(&mut self, index: usize) -> Option<&mut Flow> {
        self.io.clients.get_mut(index)?.adoption.flow.as_deref_mut()
    }

    /// Executes an action. Returns true if the kernel must be notified after everything is written.
    fn act(&mut self, index: usize, action: Action) -> bool {
        match action {
            Action::Nothing | Action::Wait => {}
            Action::Open => return true,
            Action::Dial => {
                let event = self.dial_flow(index);
                self.step(index, event);
            }
            Action::Adopt => return self.adopt(index),
            Action::Shut => {
                if let Some(flow) = self.flow(index) {
                    flow.shut();
                }
            }
            Action::Release => self.release(index),
            Action::Drop => self.drop_flow(index),
            Action::Handle => {
                let has_input = |client: &super::Client| !client.inbox.is_empty() && !client.state.is_held();
                if self.io.clients.get(index).is_some_and(has_input) {
                    self.handle_inbox(index);
                }
            }
            Action::Serve => self.serve_again(index),
            Action::Relay => self.relay(index),
            Action::EndRelay => {
                if let Some(flow) = self.flow(index) {
                    flow.relayed();
                }
                if let Some(fast) = &self.fast_path {
                    fast.handle.path().counts().relayed();
                }
                self.serve_again(index);
            }
            Action::DropOverlap { bytes } => {
                tracing::debug!(bytes, "a segment overlapped");
                if let Some(client) = self.io.clients.get_mut(index) {
                    client.inbox.drop_newest(bytes as usize);
                }
                return self.act(index, Action::Handle);
            }
            Action::GiveUp(why) => self.give_up(index, why),
            Action::Answer => self.answer_owed(index),
            Action::Reset { why, when_delivered } => self.reset_client(index, why, when_delivered),
            Action::Unpoll => self.unpoll(index),
        }
        false
    }

    /// Dials a datastore connection for a client that fits.
    fn dial_flow(&mut self, index: usize) -> AdoptionEvent {
        let (Some(fast), Some(client)) = (&mut self.fast_path, self.io.clients.get_mut(index)) else {
            return AdoptionEvent::Refused;
        };
        let mut greetings: Vec<&[u8]> = self.settings.io.greeting.iter().map(Vec::as_slice).collect();
        if self.coordinator.kernel_may_answer(ClientId(index as u32)) == Some(encode::Version::Resp3) {
            greetings.push(perform::HELLO_3);
        }
        // The datastore may yet reject an established connection. This request is answered once it is accepted.
        greetings.push(perform::question(self.settings.protocol).0);
        let path = fast.handle.path();
        let taken = self.control.clients() as u64 + u64::from(path.flows_now());
        let dialled = match path.descriptors().are_few(taken) {
            true => Err(AdoptError::Descriptors),
            false => fast.handle.dial(&greetings),
        };
        let flow = dialled.and_then(|mut flow| {
            let interest = Interest::READABLE | Interest::WRITABLE;
            let token = PollToken::Kernel(index).token();
            self.io.registry.register(flow.source(), token, interest).map_err(AdoptError::System)?;
            Ok(flow)
        });
        match flow {
            Ok(flow) => {
                fast.slots.insert(flow.slot(), index);
                client.adoption.flow = Some(Box::new(flow));
                AdoptionEvent::Dialled
            }
            Err(error) => self.refuse(&error),
        }
    }

    fn refuse(&self, error: &AdoptError) -> AdoptionEvent {
        tracing::debug!(%error, "a client stays with the daemon");
        if let Some(fast) = &self.fast_path {
            fast.handle.path().counts().refused();
        }
        AdoptionEvent::Refused
    }

    fn adopt(&mut self, index: usize) -> bool {
        let Some(client) = self.io.clients.get_mut(index) else { return false };
        let Some(flow) = &mut client.adoption.flow else { return false };
        let event = match flow.adopt(client.stream.as_fd(), client.received) {
            Ok(()) => {
                if let Locality::Local(end) = client.adoption.locality {
                    flow.add_client_end(end, client.adoption.state.version());
                    self.claim_hot_table();
                }
                self.step(index, AdoptionEvent::Adopted);
                AdoptionEvent::Replying { has_reply: true }
            }
            Err(AdoptError::Busy) => AdoptionEvent::NotSilent,
            Err(AdoptError::Torn) => AdoptionEvent::Torn,
            Err(error) => self.refuse(&error),
        };
        self.step(index, event)
    }

    fn release(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        let Some(flow) = &mut client.adoption.flow else { return };
        match flow.release(client.stream.as_fd()) {
            Released::Yes => {
                // TCP counts what went to the datastore, too.
                client.received += flow.view().routed;
                if let Some(fast) = &self.fast_path {
                    client.adoption.finish_leaving(fast.handle.path());
                }
                self.step(index, AdoptionEvent::Released);
            }
            // The kernel continues to pass everything. Unread data is the reason, and will be read soon; otherwise the
            // next check tries again.
            Released::NotYet => {}
            Released::Torn => _ = self.step(index, AdoptionEvent::Torn),
        }
    }

    /// Takes the flow away from a client, whose socket is an ordinary one or about to be closed.
    fn drop_flow(&mut self, index: usize) {
        let (Some(fast), Some(client)) = (&mut self.fast_path, self.io.clients.get_mut(index)) else { return };
        let Some(mut flow) = client.adoption.flow.take() else { return };
        fast.slots.remove(&flow.slot());
        let _ = self.io.registry.deregister(flow.source());
        if let Err(error) = client.watch_by_kernel(false, &self.io.registry) {
            tracing::warn!(%error, "a client cannot be polled any more and is closed");
            client.state.close();
        }
        client.readable = true;
        drop(flow);
        // Requests that it held back are looked at again.
        self.io.queue_client(index);
    }

    /// The client is about to be dropped.
    pub(super) fn forget_adoption(&mut self, index: usize) {
        self.drop_flow(index);
        let (Some(fast), Some(client)) = (&mut self.fast_path, self.io.clients.get_mut(index)) else { return };
        if std::mem::replace(&mut client.adoption.is_waiting, false) {
            fast.busy.end();
        }
    }

    /// Reads the client again at the end of this wake-up, and writes the replies that are ready.
    fn serve_again(&mut self, index: usize) {
        self.poll(index);
        self.io.mark_client(index);
        self.io.queue_client(index);
    }

    /// Writes on what the datastore says, as fast as the client takes it.
    fn relay(&mut self, index: usize) {
        let mut scratch = std::mem::take(&mut self.scratch);
        let (mut relayed, mut failure) = (None, None);
        while let Some(client) = self.io.clients.get_mut(index)
            && relayed != Some(true)
            && client.outbox.len() <= WAITING_BYTES_MAX
            && let Some(flow) = client.adoption.flow.as_mut().filter(|_| client.adoption.state.reads_relay())
        {
            match flow.relay(&mut scratch) {
                Ok(Some((count, is_end))) => {
                    // The kernel has counted the reply, and cannot count its bytes. (Long replies are those of reads.)
                    self.stats.add(Stat::read_response_bytes, count as u64);
                    self.stats.add(Stat::datastore_bytes_in, count as u64);
                    client.outbox.push(&scratch[..count], &mut self.io.pool);
                    relayed = Some(is_end);
                }
                Ok(None) => break,
                Err(error) => {
                    failure = Some(error);
                    break;
                }
            }
        }
        self.scratch = scratch;
        if let Some(is_end) = relayed {
            self.io.mark_client(index);
            self.step(index, AdoptionEvent::Relayed { is_end });
        }
        if let Some(error) = failure {
            self.lose_flow(index, &error.to_string());
        }
    }

    /// If the kernel has passed data of a client, its socket is polled from now on.
    fn poll(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        if !client.adoption.flow.as_ref().is_some_and(|flow| flow.has_unread()) {
            return;
        }
        client.readable = true;
        let is_polled = client.watch_by_kernel(false, &self.io.registry).is_ok();
        if let Some(flow) = self.flow(index) {
            flow.polls(is_polled);
        }
    }

    /// The kernel answers an adopted client, so let it say when there is something for the daemon.
    fn unpoll(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        let Some(flow) = &client.adoption.flow else { return };
        flow.polls(false);
        let is_polled = client.watch_by_kernel(true, &self.io.registry).is_err();
        let Some(flow) = &client.adoption.flow else { return };
        flow.polls(is_polled);
        // Segments that came before the kernel knew.
        if flow.has_unread() {
            client.readable = true;
            self.io.queue_client(index);
        }
    }
}
