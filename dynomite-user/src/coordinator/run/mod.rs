//! A request in progress: sent to its targets, their replies counted, its deadline kept.

pub mod deadlines;
pub mod early;
pub mod explain;
pub mod fan_out;
pub mod from_memory;
pub mod gather;
pub mod in_flight;
pub mod leader;
pub mod local_datastore;
pub mod messages;
pub mod missed;
pub mod per_element;
pub mod repeat;
pub mod single;

use dynomite_common::token::Token;

use crate::coordinator::Coordinator;
use crate::coordinator::clients::private::Private;
use crate::coordinator::clients::reply_queue::ReplyPosition;
use crate::coordinator::clients::{Requester, client_mut};
use crate::coordinator::effects::{Ask, Dialect, Effects, Outgoing, SendError};
use crate::coordinator::repair::BackgroundTask;
use crate::coordinator::run::early::EarlyReplay;
use crate::coordinator::run::fan_out::FanOut;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::local_datastore::LocalDatastore;
use crate::coordinator::split::fragments::Fragments;
use crate::moment::Moment;
use crate::protocol::commands::Kind;
use crate::protocol::memcache::QuietMode;
use crate::protocol::reply::{Expect, Fault, Reply, write_error};
use crate::protocol::resp::encode::Version;
use crate::protocol::resp::info;
use crate::protocol::resp::resp3::{self, Shape};
use crate::protocol::resp::transaction;
use crate::ring::PeerId;
use crate::stats::Stat;

/// The receiver of a reply.
#[derive(Clone, Copy, Debug)]
pub(in crate::coordinator) enum ReplyTo {
    Client(ReplyPosition),
    /// Another request, of which this one is a fragment.
    Fragment {
        parent: Ticket,
        number: u32,
    },
    /// This node, about the datastore of a peer: see `clocks`.
    Clock(PeerId),
    /// The client has disconnected, or already has its reply.
    Nobody,
}

/// How the reply is converted before it is sent to the client.
#[derive(Clone, Copy, Debug)]
pub(in crate::coordinator) enum ReplyTransform {
    AsIs,
    Resp3(Shape),
    Quiet(QuietMode),
    /// INFO with the clients of the node. `is_cluster`: clients take the node for one of Redis Cluster, and look here whether it is one.
    Info {
        is_cluster: bool,
        with_node: bool,
    },
}

/// The state of one ticket.
pub(in crate::coordinator) struct RequestState {
    pub reply_to: ReplyTo,
    pub transform: ReplyTransform,
    pub kind: Kind,
    pub started: Moment,
    pub work: Work,
}

pub(in crate::coordinator) enum Work {
    /// One target, whose reply goes to the client.
    Single {
        peer: PeerId,
        lane: u32,
        /// That of a write's only key.
        token: Option<Token>,
    },
    /// A blocking command that must not block: its frame. There is one leg, whose reply is a transaction's.
    Unblocked(Vec<u8>),
    /// Several targets, or one with standbys.
    FanOut(Box<FanOut>),
    /// A split request. Its fragments have their own tickets.
    Fragments(Box<Fragments>),
    /// A transaction on the local datastore, and the conversions of its replies to RESP3.
    Transaction(Vec<Shape>),
    /// Sent on the client's private datastore connection.
    Private(Private),
    /// A replayed command that a replica will get again.
    Early(Box<EarlyReplay>),
    /// Started by this node itself, not by a client.
    Background(Box<BackgroundTask>),
    /// This replica is asked whether it is prompt again.
    Probe(PeerId),
}

impl Coordinator {
    /// Opens a ticket and assigns it to the client's place in the reply queue.
    pub(in crate::coordinator) fn open(&mut self, entry: RequestState, class: u8, deadline: Moment) -> Ticket {
        let reply_to = entry.reply_to;
        let ticket = self.in_flight.open(entry, class, deadline);
        if let ReplyTo::Client(place) = reply_to
            && let Some(state) = client_mut(&mut self.clients, place.client)
        {
            state.reply_queue.set_ticket(place, ticket);
        }
        ticket
    }

    pub(in crate::coordinator) fn fail(
        &mut self,
        ticket: Ticket,
        fault: Fault,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let mut error = std::mem::take(&mut self.scratch);
        error.clear();
        write_error(self.settings.protocol, fault.text(), &mut error);
        // `deliver` counts errors for peers.
        if !self.is_for_peer(ticket) {
            self.stats.bump(Stat::forward_error);
        }
        self.close(ticket, Reply { frame: &error, is_error: true }, now, effects);
        self.scratch = error;
    }

    fn is_for_peer(&self, ticket: Ticket) -> bool {
        let Some(ReplyTo::Client(place)) = self.in_flight.get(ticket).map(|entry| entry.reply_to) else { return false };
        let state = self.clients.get(place.client.0 as usize).and_then(Option::as_ref);
        state.is_some_and(|state| state.requester != Requester::Client)
    }

    /// Closes the ticket and delivers the reply.
    pub(in crate::coordinator) fn close(
        &mut self,
        ticket: Ticket,
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        if let Some(entry) = self.in_flight.close(ticket) {
            self.deliver(entry.reply_to, entry.transform, entry.started, reply, now, effects);
        }
    }

    pub(in crate::coordinator) fn deliver(
        &mut self,
        reply_to: ReplyTo,
        transform: ReplyTransform,
        started: Moment,
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let place = match reply_to {
            ReplyTo::Client(place) => place,
            ReplyTo::Fragment { parent, number } => return self.on_fragment(parent, number, reply, now, effects),
            ReplyTo::Clock(peer) => return self.on_clock(peer, reply, started, now),
            ReplyTo::Nobody => return,
        };
        let Some(client) = client_mut(&mut self.clients, place.client) else { return };
        let micros = u64::try_from(now.since(started).as_micros()).unwrap_or(u64::MAX);
        let requester = (place.client, client.requester);
        if let Some(info) = client.reply_queue.info(place) {
            info.answered(requester, micros, &reply, &self.stats, &*effects);
        }
        if client.requester != Requester::Client {
            self.stats.add(Stat::peer_forward_error, u64::from(reply.is_error));
        }
        match transform {
            ReplyTransform::AsIs => client.reply_queue.settle(place, reply.frame, &mut self.buffers, effects),
            ReplyTransform::Quiet(quiet_mode) if quiet_mode.hides(reply.frame) => {
                client.reply_queue.settle(place, b"", &mut self.buffers, effects);
            }
            ReplyTransform::Quiet(_) => client.reply_queue.settle(place, reply.frame, &mut self.buffers, effects),
            ReplyTransform::Info { is_cluster, with_node } => {
                let mut converted = self.buffers.empty();
                match info::text_of(reply.frame) {
                    Some(text) => {
                        let node = self.control.console().info();
                        let text = info::as_served(text, is_cluster, self.settings.database);
                        let text = info::merge(&text, &node.clients, with_node.then_some(&node.node));
                        client.session.write_text(&text, &mut converted);
                    }
                    None => converted.extend_from_slice(reply.frame),
                }
                client.reply_queue.settle(place, &converted, &mut self.buffers, effects);
                self.buffers.keep(converted);
            }
            ReplyTransform::Resp3(shape) => {
                let mut converted = self.buffers.empty();
                resp3::convert(shape, reply.frame, &mut converted);
                client.reply_queue.settle(place, &converted, &mut self.buffers, effects);
                self.buffers.keep(converted);
            }
        }
        if client.reply_queue.is_empty() && client.resume_when_quiet {
            client.resume_when_quiet = false;
            client.is_blocked = false;
            effects.resume(place.client);
        }
    }
}

/// Sends a frame to one target: the only way from a request to a datastore or peer.
pub(in crate::coordinator) fn send(
    local_datastore: &mut LocalDatastore,
    (peer, ask): (PeerId, Ask),
    lane: u32,
    outgoing: Outgoing<'_>,
    effects: &mut impl Effects,
) -> Result<(), SendError> {
    match peer {
        PeerId::SELF if outgoing.expect == Expect::Transaction => {
            let (frame, replies) = transaction::unpack(outgoing.frame).unwrap_or_default();
            let expect = Expect::Last { replies, version: Version::Resp2 };
            local_datastore.ask(lane, Outgoing { frame, expect, ..outgoing }, effects)
        }
        PeerId::SELF => local_datastore.ask(lane, outgoing, effects),
        peer => effects.to_peer(peer, ask, lane, outgoing),
    }
}

/// Returns the form in which the target understands requests.
pub(in crate::coordinator) fn dialect_of(peer: PeerId, lane: u32, effects: &impl Effects) -> Dialect {
    if peer == PeerId::SELF { Dialect::Native } else { effects.dialect(peer, lane) }
}

pub(in crate::coordinator) fn fault_of(error: SendError, peer: PeerId) -> Fault {
    match error {
        SendError::Full => Fault::Busy,
        SendError::Forbidden => Fault::State,
        SendError::NoTransactions => Fault::NoTransactions,
        SendError::Down if peer == PeerId::SELF => Fault::DatastoreUnavailable,
        SendError::Down => Fault::PeerNotConnected,
    }
}
