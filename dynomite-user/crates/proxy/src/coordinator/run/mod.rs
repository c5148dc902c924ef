//! A request in progress: sent to its targets, their replies counted, its deadline kept.
//! Owns: the tickets, in `Flight`. Never calls the coordinator, which lends it a `Context` and delivers the `Step` that it returns.

pub(crate) mod deadlines;
pub(crate) mod explain;
pub(crate) mod fan_out;
pub(crate) mod gather;
pub(crate) mod in_flight;
pub(crate) mod local_datastore;
pub(crate) mod outcome;
pub(crate) mod positions;

use std::borrow::Cow;

use dynomite_base::Moment;
use dynomite_protocol::Database;
use dynomite_protocol::memcache::{Decoder, QuietMode};
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::commands::find;
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::resp3::Shape;
use dynomite_protocol::resp::transaction;
use dynomite_protocol::{Expect, Fault, Kind, Protocol, Request};
use dynomite_ring::{PeerId, Token};
use smallvec::SmallVec;

use crate::coordinator::clients::private::Private;
use crate::coordinator::clients::reply_queue::{BufferPool, ReplyPosition};
use crate::coordinator::clients::{ClientState, client_mut};
use crate::coordinator::effects::{Ask, Dialect, Effects, Outgoing, SendError};
use crate::coordinator::plain::early::EarlyReplay;
use crate::coordinator::plain::forwarders::Forwarders;
use crate::coordinator::plain::lagging;
use crate::coordinator::plan::suspects::Suspects;
use crate::coordinator::run::fan_out::{BoxedFan, FanOut, SpareFans};
use crate::coordinator::run::in_flight::{InFlight, Ticket};
use crate::coordinator::run::local_datastore::LocalDatastore;
use crate::coordinator::run::positions::Positions;
use crate::coordinator::split::fragments::Fragments;

/// The requests in progress of one worker.
pub(crate) struct Flight {
    pub tickets: InFlight<RequestState>,
    pub local_datastore: LocalDatastore,
    pub suspects: Suspects,
    pub lagging: lagging::WorkerLag,
    pub forwarders: Forwarders,
    spare_fans: SpareFans,
    /// Number of `Work::Early`.
    pub early: usize,
    /// The requests of series beyond one for each ticket.
    pub without_tickets: usize,
}

/// The result of an event for the receiver of a request.
#[must_use]
pub(crate) enum Step<'a> {
    /// There is nothing to deliver now.
    Waiting,
    /// The final reply. It borrows the reply that decided the request, or owns a buffer of the pool.
    Answer { delivery: Delivery, frame: Cow<'a, [u8]>, is_error: bool },
}

/// The receiver of a fan-out's reply, its conversion, and since when the receiver has been waiting.
#[derive(Clone, Copy)]
pub(crate) struct Delivery {
    pub reply_to: ReplyTo,
    pub transform: ReplyTransform,
    pub started: Moment,
}

/// The receiver of a reply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplyTo {
    Client(ReplyPosition),
    /// Another request, of which this one is a fragment.
    Fragment {
        parent: Ticket,
        number: u32,
    },
    /// This node, about the datastore of a peer: see `clocks`.
    Clock(PeerId),
    /// This node, about scripts that it lacks. The ticket holds the client that needs them.
    Scripts(Ticket),
    /// The client has disconnected, or already has its reply.
    Nobody,
    /// The node has made the request itself, for this database.
    Unasked(Database),
}

impl ReplyTo {
    pub(crate) fn is_awaited(self) -> bool {
        !matches!(self, ReplyTo::Nobody | ReplyTo::Unasked(_))
    }
}

/// How the reply is converted before it is sent to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyTransform {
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
pub(crate) struct RequestState {
    pub reply_to: ReplyTo,
    pub transform: ReplyTransform,
    pub kind: Kind,
    pub started: Moment,
    pub work: Work,
}

pub(crate) enum Work {
    /// One target, whose reply goes to the client.
    Single {
        peer: PeerId,
        lane: u32,
        /// Those of a write's keys, for a pause of writes. Empty if they are not known.
        tokens: SmallVec<Token, 4>,
    },
    /// Several requests for one target, or for the log's writer. `reply_to` is that of the first position.
    Series {
        peer: PeerId,
        lane: u32,
        unanswered: Positions,
        /// The requests of all positions, if other replicas can answer them, too.
        frames: Option<Box<[u8]>>,
    },
    /// The frame of a blocking command that is sent inside a transaction, so that it returns at once. There is one leg.
    Unblocked(Vec<u8>),
    /// Several targets, or one with standbys.
    FanOut(BoxedFan),
    /// A split request. Its fragments have their own tickets.
    Fragments(Box<Fragments>),
    /// A transaction on the local datastore, and the conversions of its replies to RESP3.
    Transaction(Vec<Shape>),
    /// Sent on the client's private datastore connection.
    Private(Private),
    /// A replayed command that a replica will get again.
    Early(Box<EarlyReplay>),
    /// The log's writer has it: see `dispatch::logged`.
    Logged,
    /// This replica is asked whether it is prompt again.
    Probe(PeerId),
}

impl Flight {
    pub fn new(local_datastore: LocalDatastore) -> Flight {
        Flight {
            tickets: InFlight::default(),
            local_datastore,
            suspects: Suspects::default(),
            forwarders: Forwarders::default(),
            spare_fans: SpareFans::default(),
            early: 0,
            without_tickets: 0,
            lagging: Default::default(),
        }
    }

    pub fn len(&self) -> usize {
        self.tickets.len() + self.without_tickets
    }

    /// Opens a ticket in the database of its receiver, and assigns it to the client's position in the reply queue.
    #[inline(always)]
    pub fn open(
        &mut self,
        entry: RequestState,
        class: u8,
        deadline: Moment,
        clients: &mut [Option<ClientState>],
    ) -> Ticket {
        let database = match entry.reply_to {
            ReplyTo::Client(position) => match client_mut(clients, position.client) {
                Some(state) => {
                    let ticket = self.tickets.open_in(state.session.database(), entry, class, deadline);
                    state.reply_queue.set_ticket(position, ticket);
                    return ticket;
                }
                None => Database::FIRST,
            },
            ReplyTo::Fragment { parent, .. } => parent.database(),
            ReplyTo::Unasked(database) => database,
            ReplyTo::Clock(_) | ReplyTo::Scripts(_) | ReplyTo::Nobody => Database::FIRST,
        };
        self.tickets.open_in(database, entry, class, deadline)
    }

    /// Returns the fan-out of a ticket that is still open.
    pub(crate) fn fan(&mut self, ticket: Ticket) -> Option<(&mut FanOut, Kind)> {
        match self.tickets.get_mut(ticket)? {
            RequestState { work: Work::FanOut(fan), kind, .. } => Some((fan, *kind)),
            _ => None,
        }
    }
}

impl RequestState {
    /// Takes the receiver out of the ticket, so that it is answered only once.
    pub(crate) fn take_delivery(&mut self) -> Delivery {
        let reply_to = std::mem::replace(&mut self.reply_to, ReplyTo::Nobody);
        Delivery { reply_to, transform: self.transform, started: self.started }
    }
}

impl<'a> Step<'a> {
    /// Combines two steps of one request. At most one of them has its receiver: see `take_delivery`.
    pub fn or(self, later: Step<'a>) -> Step<'a> {
        debug_assert!(!(self.has_receiver() && later.has_receiver()), "a request is answered once");
        if self.has_receiver() || matches!(later, Step::Waiting) { self } else { later }
    }

    /// Returns the same step without a borrowed reply.
    pub fn detach(self, buffers: &mut BufferPool) -> Step<'static> {
        let has_receiver = self.has_receiver();
        match self {
            Step::Answer { delivery, frame: Cow::Owned(frame), is_error } => {
                Step::Answer { delivery, frame: frame.into(), is_error }
            }
            Step::Answer { delivery, frame, is_error } if has_receiver => {
                Step::Answer { delivery, frame: buffers.copy_of(&frame).into(), is_error }
            }
            _ => Step::Waiting,
        }
    }

    fn has_receiver(&self) -> bool {
        matches!(self, Step::Answer { delivery, .. } if delivery.reply_to.is_awaited())
    }
}

/// Sends a frame to one target: the only way to a peer, and to the keys of the datastore. `ask_one` bypasses the node's state for
/// commands of operators, those without keys, and peers that copy keys.
pub(crate) fn send(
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
pub(crate) fn dialect_of(peer: PeerId, lane: u32, effects: &impl Effects) -> Dialect {
    if peer == PeerId::SELF { Dialect::Native } else { effects.dialect(peer, lane) }
}

pub(crate) fn fault_of(error: SendError, peer: PeerId) -> Fault {
    match error {
        SendError::Full => Fault::Busy,
        SendError::Forbidden => Fault::State,
        SendError::NoTransactions => Fault::NoTransactions,
        SendError::Down if peer == PeerId::SELF => Fault::DatastoreUnavailable,
        SendError::Down => Fault::PeerNotConnected,
    }
}

/// Decodes a frame of either protocol. The decoder keeps a key of memcached that is in base64.
pub(crate) fn decoded<'a>(frame: &'a [u8], decoder: &'a mut Decoder) -> Option<Request<'a>> {
    if frame.starts_with(b"*") { request_of(frame) } else { decoder.request_of(frame) }
}

/// Decodes a frame that this node has encoded.
pub(crate) fn request_of(frame: &[u8]) -> Option<Request<'_>> {
    let mut words = Arguments::of(frame);
    let (args, command) = (words.clone().count() as u32, find(words.next()?)?);
    let key = words.next();
    let request = Request { frame, verbatim: true, command, args, key, quiet: false, protocol: Protocol::Resp };
    Some(Request { key: request.keys().next(), ..request })
}
