//! Requests that depend on the state of their client's connection: watches, blocking commands, subscriptions.
//! Owns: the use of a client's private datastore connection, where the datastore keeps the client's watches and
//! subscriptions. `protocol::resp::state` decides what each command does in each state.
//!
//! Requests keep their order although they use two connections. A request goes to the private connection when all
//! earlier ones are answered, and the client is not read until it is answered. Only subscriptions are pipelined.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::resp3::{self, Shape};
use dynomite_protocol::resp::state::{ConnectionState, EXEC, MULTI, NextStep, Push};
use dynomite_protocol::resp::{notifications, transaction};
use dynomite_protocol::{Expect, Fault, Kind, Reply, Request, Routing, Stateful};
use dynomite_ring::PeerId;

use crate::coordinator::clients::blocking::may_block;
use crate::coordinator::clients::{client_mut, transform_of};
use crate::coordinator::effects::{Ask, ClientId, Effects, Outgoing};
use crate::coordinator::run::deadlines::CLASS_DATASTORE;
use crate::coordinator::run::in_flight::{NO_DEADLINE, Ticket};
use crate::coordinator::run::{ReplyTo, ReplyTransform, RequestState, Work, fault_of, send};
use crate::coordinator::{Admission, Coordinator};

/// A request on a client's private datastore connection.
#[derive(Debug)]
pub(crate) enum Private {
    Watch,
    /// A transaction with watched keys, and the conversions of its replies to RESP3.
    Transaction(Vec<Shape>),
    /// The same in a cluster: the replica that watches the keys executes it first. `frame` is for the others.
    Guarded {
        by: PeerId,
        frame: Vec<u8>,
        shapes: Vec<Shape>,
    },
    /// HELLO after the client changed its protocol version. The client then gets this reply.
    Hello(Vec<u8>),
    /// RESET of a subscriber. The client then gets this reply.
    Reset(Vec<u8>),
    /// A command that waits for others (BLPOP): its frame.
    Blocking(Vec<u8>),
    Other,
}

pub(crate) const UNWATCH: &[u8] = b"*1\r\n$7\r\nUNWATCH\r\n";
const RESET: &[u8] = b"*1\r\n$5\r\nRESET\r\n";

/// A request for a client's private datastore connection.
struct PrivateRequest<'a> {
    frame: &'a [u8],
    expect: Expect,
    /// Of its deadline.
    class: u8,
    kind: Kind,
    work: Private,
    transform: ReplyTransform,
}

impl<'a> PrivateRequest<'a> {
    /// Returns a request that changes only the connection, and whose reply the node replaces.
    fn of_node(frame: &'a [u8], expect: Expect, work: Private) -> PrivateRequest<'a> {
        PrivateRequest {
            frame,
            expect,
            class: CLASS_DATASTORE,
            kind: Kind::Read,
            work,
            transform: ReplyTransform::AsIs,
        }
    }
}

impl Coordinator {
    /// Handles a request that depends on the connection state. Returns `None` if it is served as for any client.
    pub(crate) fn on_stateful(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Option<Admission> {
        let state = client_mut(&mut self.clients, client)?;
        let (version, is_quiet) = (state.session.version(), state.reply_queue.is_empty());
        let queued = state.begun.summary().queued;
        let mut reply = self.buffers.empty();
        let taken = match state.begun.step(request, version, is_quiet, &mut reply) {
            NextStep::Serve => None,
            NextStep::Wait => {
                state.phase.await_replies();
                Some(Admission::RetryLater)
            }
            NextStep::Reply => {
                self.answer(client, &reply, effects);
                Some(Admission::Accepted)
            }
            NextStep::Enqueue => Some(self.enqueue(client, request, &mut reply, effects)),
            NextStep::Execute { transaction, is_watched } => {
                Some(self.execute(client, transaction, is_watched, now, effects))
            }
            NextStep::Private => Some(self.ask_private(client, request, now, effects)),
            NextStep::Select(number) => {
                self.on_select(client, number, &mut reply, effects);
                Some(Admission::Accepted)
            }
        };
        self.buffers.keep(reply);
        let state = client_mut(&mut self.clients, client)?;
        if state.begun.summary().queued != queued {
            self.note_begun(client);
        }
        taken
    }

    /// Sends a request to the client's private datastore connection.
    fn ask_private(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        let Routing::Stateful(stateful) = request.command.routing else { return Admission::Accepted };
        match stateful {
            Stateful::Watch | Stateful::Blocking
                if self.has_log()
                    && !self.is_served_alone(client)
                    && (stateful == Stateful::Watch || request.command.kind == Kind::Write) =>
            {
                return self.log_stateful(client, request, now, effects);
            }
            Stateful::Blocking if self.has_log() && !self.is_served_alone(client) && request.command.name == "wait" => {
                return self.log_census(client, request, now, effects);
            }
            Stateful::Blocking if !self.is_served_alone(client) && may_block(request) => {
                return self.block_in_cluster(client, request, now, effects);
            }
            Stateful::Watch if !self.is_served_alone(client) => {
                return self.watch_in_cluster(client, request, now, effects);
            }
            _ => {}
        }
        let serves = match stateful {
            Stateful::Unsubscribe(_) => true,
            Stateful::Subscribe(_) => self.flight.local_datastore.serves_without_keys(),
            _ => self.flight.local_datastore.serves(Kind::Read) && self.flight.local_datastore.serves(Kind::Write),
        };
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        if !serves {
            if stateful == Stateful::Watch {
                state.begun.lose_watch();
            }
            self.stats.bump(Stat::state_refused);
            return self.refuse(client, request, Fault::State.text(), effects);
        }
        if stateful == Stateful::Blocking && state.has_ended {
            self.ask_without_blocking(client, request, now, effects);
            return Admission::Hold;
        }
        let is_subscribing = matches!(stateful, Stateful::Subscribe(_) | Stateful::Unsubscribe(_));
        let version = state.session.version();
        let (work, transform, expect) = match stateful {
            // The connection may still watch the keys of an earlier transaction.
            Stateful::Watch if state.begun.is_first_watch() => {
                (Private::Watch, ReplyTransform::AsIs, Expect::Last { replies: 2, version })
            }
            Stateful::Watch => (Private::Watch, ReplyTransform::AsIs, Expect::Resp),
            _ if is_subscribing => (Private::Other, ReplyTransform::AsIs, Expect::Pushes),
            Stateful::Blocking => {
                (Private::Blocking(request.frame.to_vec()), transform_of(request, &state.session), Expect::Resp)
            }
            _ => (Private::Other, transform_of(request, &state.session), Expect::Resp),
        };
        let mut frame = self.buffers.empty();
        if let Expect::Last { .. } = expect {
            frame.extend_from_slice(UNWATCH);
        }
        frame.extend_from_slice(request.frame);
        state.begun.begin(request);
        // A blocked client writes nothing while it waits, so a pause of all writes does not wait for it.
        let (class, kind) = match stateful {
            Stateful::Blocking => (NO_DEADLINE, Kind::Read),
            _ => (CLASS_DATASTORE, request.command.kind),
        };
        let outgoing = PrivateRequest { frame: &frame, expect, class, kind, work, transform };
        self.send_private(client, outgoing, now, effects);
        self.buffers.keep(frame);
        if is_subscribing {
            return Admission::Accepted;
        }
        if let Some(state) = client_mut(&mut self.clients, client)
            && stateful == Stateful::Blocking
            && !state.reply_queue.is_empty()
        {
            state.block();
        }
        Admission::Hold
    }

    /// Sends a blocking command of a client that sends nothing more. The client may have disconnected, so the command must not
    /// consume an element that is added later; but a client that reads on gets what is there. In a transaction no command
    /// blocks. Later requests are executed only if the command got something: see `end_abandoned_wait`.
    fn ask_without_blocking(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let deadline = now + self.datastore_timeout();
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let version = state.session.version();
        let position = state.reply_queue.take(client);
        let (reply_to, transform, kind) = (ReplyTo::Client(position), ReplyTransform::AsIs, request.command.kind);
        let entry =
            RequestState { reply_to, transform, kind, started: now, work: Work::Unblocked(request.frame.to_vec()) };
        state.phase.await_replies();
        let ticket = self.flight.open(entry, CLASS_DATASTORE, deadline, &mut self.clients);
        let frames = [MULTI, request.frame, EXEC].concat();
        let expect = Expect::Last { replies: 3, version };
        let outgoing = Outgoing { leg: ticket.leg(0), frame: &frames, expect, is_write: true, has_copies: false };
        if let Err(error) =
            send(&mut self.flight.local_datastore, (PeerId::SELF, Ask::Execute), client.0, outgoing, effects)
        {
            self.fail(ticket, fault_of(error, PeerId::SELF), now, effects);
        }
    }

    /// Opens a ticket for a frame and sends it. The client is not read until the reply, except after subscriptions.
    fn send_private(&mut self, client: ClientId, request: PrivateRequest<'_>, now: Moment, effects: &mut impl Effects) {
        let PrivateRequest { frame, expect, class, kind, work, transform } = request;
        let deadline = now + self.datastore_timeout();
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let position = state.reply_queue.take(client);
        let entry = RequestState {
            reply_to: ReplyTo::Client(position),
            transform,
            kind,
            started: now,
            work: Work::Private(work),
        };
        let ticket = self.flight.open(entry, class, deadline, &mut self.clients);
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        if expect == Expect::Pushes {
            state.reply_queue.unmute(position);
        } else {
            state.phase.await_replies();
        }
        let outgoing = Outgoing { leg: ticket.leg(0), frame, expect, is_write: kind == Kind::Write, has_copies: false };
        if let Err(error) = effects.to_private(client, state.session.version(), outgoing) {
            effects.drop_private(client);
            self.fail(ticket, fault_of(error, PeerId::SELF), now, effects);
            self.on_private_lost(client, now, effects);
        }
    }

    /// Changes the protocol version of the private connection after the client said HELLO. `reply` is the reply to HELLO.
    /// The client gets it after all messages in the old version.
    pub(crate) fn change_version(
        &mut self,
        client: ClientId,
        reply: &[u8],
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        if !state.begun.needs_private_connection() {
            // A new connection will use the new version.
            effects.drop_private(client);
            self.answer(client, reply, effects);
            return Admission::Accepted;
        }
        let frame: &[u8] = match state.session.version() {
            Version::Resp2 => b"*2\r\n$5\r\nHELLO\r\n$1\r\n2\r\n",
            Version::Resp3 => b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n",
        };
        let hello = PrivateRequest::of_node(frame, Expect::Hello, Private::Hello(reply.to_vec()));
        self.send_private(client, hello, now, effects);
        Admission::Hold
    }

    /// Ends the client's subscriptions at the datastore, and then sends `reply`. A closed connection would not do: the
    /// datastore notices that later, and until then PUBLISH counts the client. Earlier messages would be lost, too.
    pub(crate) fn reset_subscriber(
        &mut self,
        client: ClientId,
        reply: &[u8],
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        state.phase.await_replies();
        // RESP2 does not mark messages, so `on_push` finds the reply among them.
        let reset = PrivateRequest::of_node(RESET, Expect::Pushes, Private::Reset(reply.to_vec()));
        self.send_private(client, reset, now, effects);
        Admission::Hold
    }

    /// Ends the client's transaction, watches and subscriptions.
    pub(crate) fn end_connection_state(&mut self, client: ClientId, effects: &mut impl Effects) {
        client_mut(&mut self.clients, client).into_iter().for_each(|state| state.begun = ConnectionState::default());
        effects.drop_private(client);
        effects.drop_replica(client);
    }

    /// Handles the reply to a transaction, or a reply on a private connection.
    pub(crate) fn on_stateful_reply(
        &mut self,
        ticket: Ticket,
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(entry) = self.flight.tickets.get_mut(ticket) else { return };
        let reply_to = entry.reply_to;
        match &mut entry.work {
            Work::Private(Private::Watch) => {
                if reply.is_error
                    && let ReplyTo::Client(position) = reply_to
                    && let Some(state) = client_mut(&mut self.clients, position.client)
                {
                    state.begun.lose_watch();
                }
                self.close(ticket, reply, now, effects);
            }
            Work::Private(Private::Blocking(frame)) => {
                let frame = std::mem::take(frame);
                if let ReplyTo::Client(position) = reply_to
                    && self.is_withdrawn(position.client, reply.frame)
                {
                    return self.take_back(ticket, &frame, now, effects);
                }
                if let ReplyTo::Client(position) = reply_to
                    && !self.end_wait(position.client, ticket, &frame, reply, now, effects)
                {
                    return;
                }
                self.close(ticket, reply, now, effects);
            }
            Work::Private(Private::Hello(said)) => {
                let said = std::mem::take(said);
                self.close(ticket, Reply { frame: &said, is_error: false }, now, effects);
            }
            Work::Private(Private::Reset(said)) => {
                let said = std::mem::take(said);
                if let ReplyTo::Client(position) = reply_to {
                    self.end_connection_state(position.client, effects);
                    self.note_begun(position.client);
                }
                self.close(ticket, Reply { frame: &said, is_error: false }, now, effects);
            }
            Work::Private(Private::Guarded { .. }) if transaction::is_executed(reply.frame) => {
                self.continue_elsewhere(ticket, reply, now, effects);
            }
            Work::Private(Private::Guarded { .. } | Private::Transaction(_)) | Work::Transaction(_)
                if reply.frame == b"*-1\r\n" =>
            {
                let client = if let ReplyTo::Client(position) = reply_to { Some(position.client) } else { None };
                let state = client.and_then(|client| client_mut(&mut self.clients, client));
                let is_resp3 = state.is_some_and(|state| state.session.version() == Version::Resp3);
                let frame = if is_resp3 { b"_\r\n" } else { reply.frame };
                self.close(ticket, Reply { frame, ..reply }, now, effects);
            }
            Work::Private(Private::Transaction(shapes)) | Work::Transaction(shapes) if !shapes.is_empty() => {
                let mut converted = self.buffers.empty();
                resp3::convert_each(shapes, reply.frame, &mut converted);
                self.close(ticket, Reply { frame: &converted, ..reply }, now, effects);
                self.buffers.keep(converted);
            }
            Work::Unblocked(asked) => {
                let asked = std::mem::take(asked);
                let reply = Reply { frame: reply.frame.strip_prefix(b"*1\r\n").unwrap_or(reply.frame), ..reply };
                if let ReplyTo::Client(position) = reply_to
                    && !self.end_wait(position.client, ticket, &asked, reply, now, effects)
                {
                    return;
                }
                self.close(ticket, reply, now, effects);
            }
            _ => self.close(ticket, reply, now, effects),
        }
    }

    /// Handles a timeout on the private connection. Its state is unknown afterwards, so the connection is closed.
    pub(crate) fn on_private_deadline(&mut self, ticket: Ticket, now: Moment, effects: &mut impl Effects) {
        let reply_to = self.flight.tickets.get(ticket).map(|entry| entry.reply_to);
        self.fail(ticket, Fault::DatastoreUnavailable, now, effects);
        if let Some(ReplyTo::Client(position)) = reply_to {
            effects.drop_private(position.client);
            effects.drop_replica(position.client);
            self.on_private_lost(position.client, now, effects);
        }
    }

    /// Handles a frame on the private connection that is not a reply: a message, or the confirmation of a subscription.
    pub fn on_push(&mut self, client: ClientId, frame: &[u8], now: Moment, effects: &mut impl Effects) {
        let Some(state) = client_mut(&mut self.clients, client).filter(|_| !notifications::is_of_own_key(frame)) else {
            return;
        };
        if let [b'+' | b'-', ..] = frame
            && let Some(ticket) = state.reply_queue.next_ticket()
            && let Some(RequestState { work: Work::Private(Private::Reset(_)), .. }) = self.flight.tickets.get(ticket)
        {
            return self.on_stateful_reply(ticket, Reply { frame, is_error: false }, now, effects);
        }
        let subscriptions = state.begun.summary();
        let push = state.begun.on_push(frame);
        let ticket = if push == Push::Answer { state.reply_queue.next_ticket() } else { None };
        let mut converted = self.buffers.empty();
        let frame = match frame {
            // The datastore does not support RESP3.
            [b'*', ..] if state.session.version() == Version::Resp3 => {
                resp3::convert(Shape::Same, frame, &mut converted);
                converted[0] = b'>';
                &converted
            }
            frame => frame,
        };
        let is_changed = state.begun.summary() != subscriptions;
        match ticket {
            Some(ticket) => self.close(ticket, Reply { frame, is_error: frame.starts_with(b"-") }, now, effects),
            None => effects.push(client, frame),
        }
        self.buffers.keep(converted);
        if is_changed {
            self.note_begun(client);
        }
    }

    /// Handles the loss of the private connection. A client whose subscriptions are lost is closed, so that it notices.
    pub fn on_private_lost(&mut self, client: ClientId, now: Moment, effects: &mut impl Effects) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let was_subscribed = state.begun.on_private_lost();
        // Subscriptions that are not confirmed.
        while let Some(ticket) = client_mut(&mut self.clients, client).and_then(|state| state.reply_queue.next_ticket())
            && let Some(RequestState { work: Work::Private(_), .. }) = self.flight.tickets.get(ticket)
        {
            self.fail(ticket, Fault::DatastoreUnavailable, now, effects);
        }
        if was_subscribed && let Some(state) = client_mut(&mut self.clients, client) {
            state.reply_queue.close(client, effects);
        }
    }

    /// Returns the time limit for a request to the datastore.
    pub(crate) fn datastore_timeout(&self) -> std::time::Duration {
        self.settings.timeout * u32::from(self.control.switches.timeout_factor())
    }
}

#[cfg(test)]
mod tests;
