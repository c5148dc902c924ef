//! The state of client connections: the order of replies, sessions, and commands about the connection itself.

pub(crate) mod blocking;
pub(crate) mod caching;
pub(crate) mod cluster_commands;
pub(crate) mod console;
mod databases;
pub(crate) mod delivery;
mod fenced;
pub mod kernel;
pub(crate) mod levels;
mod monitors;
pub(crate) mod node_commands;
pub(crate) mod operator_commands;
pub(crate) mod own_writes;
pub(crate) mod peer_requests;
pub(crate) mod private;
pub(crate) mod reply_queue;
pub(crate) mod request_info;
pub(crate) mod series_replies;
pub(crate) mod transactions;
pub(crate) mod turns;
mod window;
pub(crate) mod withdrawn;

use std::sync::{Arc, OnceLock};

use dynomite_base::{Moment, Stat};
use dynomite_protocol::memcache::QuietMode;
use dynomite_protocol::resp::acl::User;
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::resp3;
use dynomite_protocol::resp::session::{Session, Totals};
use dynomite_protocol::resp::state::ConnectionState;
use dynomite_protocol::{Database, Protocol, Request, kernel_commands, write_error};
use dynomite_ring::{PeerId, Token};
use dynomite_state::Activity;

use crate::coordinator::clients::levels::Levels;
use crate::coordinator::clients::reply_queue::ReplyQueue;
use crate::coordinator::clients::turns::Turn;
use crate::coordinator::dispatch::logged::LoggedClient;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plain::leader::AtLeader;
use crate::coordinator::run::{ReplyTo, ReplyTransform};
use crate::coordinator::{Admission, Coordinator};

/// The kind of sender at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    Client,
    Peer,
    /// A client of another node, for which this node's datastore executes blocking commands.
    Delegated,
}

/// The event for which the next request of a client waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientPhase {
    /// The coordinator takes the next request at once.
    Reading,
    /// The client is resumed when all its requests are answered.
    AwaitsReplies,
    /// The client is resumed when its blocking command, such as BLPOP, is answered.
    Blocked,
    /// The client is resumed when a pause or a fence ends.
    Paused,
}

impl ClientPhase {
    pub(crate) fn await_replies(&mut self) {
        if *self != ClientPhase::Blocked {
            *self = ClientPhase::AwaitsReplies;
        }
    }
}

pub(crate) struct ClientState {
    pub reply_queue: ReplyQueue,
    pub requester: Requester,
    pub levels: Levels,
    pub session: Session,
    pub begun: ConnectionState,
    /// The number that the datastore gave to the client's private connection.
    pub datastore_id: Option<i64>,
    /// The replica to which the client has a connection of its own, and that replica's number for it.
    pub replica_id: Option<(PeerId, i64)>,
    pub phase: ClientPhase,
    pub turn: Turn,
    /// In a cluster: the replica that watches keys for the client.
    pub watched_at: PeerId,
    /// One of these keys.
    pub watched: Token,
    /// Its commands that one replica executes before the others.
    pub at_leader: Vec<AtLeader>,
    /// It has sent a write, which may not have reached all replicas.
    pub has_written: bool,
    /// A peer that copies keys, and knows of which this node has missed writes.
    pub copies_keys: bool,
    /// The pause of writes that this peer has asked for last. It ends with the connection, so a killed node holds no writes.
    pub pause: Option<u64>,
    /// It sends nothing more.
    pub has_ended: bool,
    /// The request that puts back what was taken for it after that. Empty: nothing.
    pub taken: Vec<u8>,
    pub taken_from: Database,
    /// When the node last asked the datastore to end its wait: see `withdrawn`.
    pub withdrawn_at: Option<Moment>,
    /// Its blocking command, which goes on after the pause. Empty: there is none.
    pub withdrawn: Vec<u8>,
    /// When all replicas first refused its blocking read.
    pub refused_since: Option<Moment>,
    pub logged: LoggedClient,
    pub since: Moment,
    pub activity: Arc<Activity>,
}

impl ClientState {
    pub(crate) fn block(&mut self) {
        self.phase = ClientPhase::Blocked;
        self.activity.block(None);
    }

    /// As in Redis, a client counts as blocked only when its command has found nothing. See `Call::has_turn`.
    pub(crate) fn block_in_log(&mut self, has_turn: Option<Arc<OnceLock<()>>>) {
        self.phase = ClientPhase::Blocked;
        self.activity.block(has_turn);
    }

    /// As in Redis, a client counts as blocked during CLIENT PAUSE.
    pub(crate) fn pause(&mut self, is_by_operator: bool) {
        self.phase = ClientPhase::Paused;
        if is_by_operator { self.activity.block(None) } else { self.activity.unblock() }
    }

    #[inline]
    pub(crate) fn read_on(&mut self) {
        self.phase = ClientPhase::Reading;
        self.activity.unblock();
    }

    /// In a cluster: the token of a watched key, if there is one.
    pub(crate) fn watched_token(&self) -> Option<Token> {
        (!self.begun.is_first_watch()).then_some(self.watched)
    }
}

impl Coordinator {
    pub fn connect(&mut self, client: ClientId, requester: Requester, now: Moment) {
        let index = client.0 as usize;
        if self.clients.len() <= index {
            self.clients.resize_with(index + 1, || None);
        }
        let id = self.control.clients.next_client_id();
        self.caches.connect(id, client);
        self.clients[index] = Some(ClientState {
            reply_queue: ReplyQueue::default(),
            requester,
            levels: Levels::of_node(&self.control.switches, &self.settings),
            session: Session::new(id, &self.control.accounts.users()),
            begun: ConnectionState::default(),
            datastore_id: None,
            replica_id: None,
            phase: ClientPhase::Reading,
            turn: Turn::None,
            watched_at: PeerId::SELF,
            watched: Token(0),
            at_leader: Vec::new(),
            has_written: false,
            copies_keys: false,
            pause: None,
            has_ended: false,
            taken: Vec::new(),
            taken_from: Database::FIRST,
            withdrawn_at: None,
            withdrawn: Vec::new(),
            refused_since: None,
            logged: LoggedClient::default(),
            since: now,
            activity: Arc::new(Activity::connected(now)),
        });
    }

    /// The client has disconnected. Its requests continue, but their replies are dropped.
    pub fn disconnect(&mut self, client: ClientId) {
        self.unblock_logged(client);
        self.end_monitor(client);
        let Some(mut gone) = self.clients.get_mut(client.0 as usize).and_then(Option::take) else { return };
        self.caches.disconnect(gone.session.id());
        self.turns.end(gone.turn);
        if gone.requester == Requester::Client {
            self.control.clients.roster().remove(&gone.session.id());
            self.stats.add(Stat::client_dropped_requests, gone.reply_queue.len() as u64);
        }
        if gone.requester == Requester::Delegated {
            self.control.clients.delegated().remove(&gone.session.id());
        }
        if let Some(pause) = gone.pause {
            self.control.replication.cancel_pause(pause, gone.since);
        }
        let unanswered: Vec<_> = gone.reply_queue.abandon().collect();
        for &ticket in &unanswered {
            if let Some(entry) = self.flight.tickets.get_mut(ticket) {
                entry.reply_to = ReplyTo::Nobody;
            }
        }
        self.abandon_messages(client, unanswered);
    }

    /// No more requests will follow. Closes the connection when all requests are answered.
    pub fn close_when_answered(&mut self, client: ClientId, effects: &mut impl Effects) {
        if let Some(state) = client_mut(&mut self.clients, client) {
            state.reply_queue.close(client, effects);
        }
    }

    /// Notes how many bytes are kept for a client.
    pub(crate) fn note_sizes(&self, client: ClientId, unread: usize, unsent: usize) {
        if let Some(Some(state)) = self.clients.get(client.0 as usize) {
            state.activity.set_sizes(unread, unsent);
        }
    }

    /// Returns the size of a client's open transaction.
    #[inline]
    pub(crate) fn transaction_bytes(&self, client: ClientId) -> usize {
        match self.clients.get(client.0 as usize) {
            Some(Some(state)) if !state.begun.is_idle() => state.begun.summary().queued_bytes,
            _ => 0,
        }
    }

    /// Adds to the totals of a client in CLIENT LIST.
    pub fn note_traffic(&self, client: ClientId, more: Totals) {
        if let Some(Some(state)) = self.clients.get(client.0 as usize) {
            state.activity.add(more);
        }
    }

    /// Notes how many requests the kernel has answered, and the number of the last one's command.
    pub fn note_answered_by_kernel(&self, client: ClientId, (number, replies): (u32, u64), now: Moment) {
        let command = |number| kernel_commands(self.settings.protocol).find(|(known, _)| *known == number);
        if let (1.., Some(Some(state))) = (replies, self.clients.get(client.0 as usize))
            && let Some((_, command)) = command(number)
        {
            state.activity.on_request(command.verb, now);
        }
    }

    pub fn outstanding(&self, client: ClientId) -> usize {
        self.clients.get(client.0 as usize).and_then(Option::as_ref).map_or(0, |client| client.reply_queue.len())
    }

    /// Returns true if the client has not sent the password yet.
    pub fn is_unauthenticated(&self, client: ClientId) -> bool {
        let state = self.clients.get(client.0 as usize).and_then(Option::as_ref);
        state.is_some_and(|state| state.requester == Requester::Client && !state.session.is_authenticated())
    }

    pub fn user_of(&self, client: ClientId) -> Option<&User> {
        Some(self.clients.get(client.0 as usize)?.as_ref()?.session.user())
    }

    /// The client sends nothing more. Its earlier requests are still handled.
    pub(crate) fn input_ended(&mut self, client: ClientId) {
        if let Some(state) = client_mut(&mut self.clients, client) {
            state.has_ended = true;
        }
    }

    /// Returns true if the client waits for others without a time limit.
    pub fn is_blocked(&self, client: ClientId) -> bool {
        self.clients
            .get(client.0 as usize)
            .and_then(Option::as_ref)
            .is_some_and(|state| state.phase == ClientPhase::Blocked)
    }

    /// Replies with a text that is already known. It is sent in order, after earlier replies.
    pub fn answer(&mut self, client: ClientId, reply: &[u8], effects: &mut impl Effects) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let position = state.reply_queue.take(client);
        state.reply_queue.settle(position, reply, &mut self.buffers, effects);
    }

    /// Replies with an error, unless the client expects no reply.
    pub(crate) fn refuse(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        text: &str,
        effects: &mut impl Effects,
    ) -> Admission {
        let mut error = std::mem::take(&mut self.scratch);
        error.clear();
        write_error(self.settings.protocol, text, &mut error);
        if request.quiet && QuietMode::of(request).hides(&error) {
            error.clear();
        }
        self.stats.bump(Stat::forward_error);
        self.answer(client, &error, effects);
        self.scratch = error;
        Admission::Accepted
    }
}

pub(crate) fn client_mut(clients: &mut [Option<ClientState>], client: ClientId) -> Option<&mut ClientState> {
    clients.get_mut(client.0 as usize)?.as_mut()
}

pub(crate) fn transform_of(request: &Request<'_>, session: &Session) -> ReplyTransform {
    match request.protocol {
        Protocol::Memcache if request.quiet => ReplyTransform::Quiet(QuietMode::of(request)),
        Protocol::Resp if session.version() == Version::Resp3 => ReplyTransform::Resp3(resp3::shape_of(request)),
        _ => ReplyTransform::AsIs,
    }
}
