//! A call in progress, with its sender and its state.

use std::sync::Arc;

use bytes::Bytes;
use dynomite_base::Moment;

use super::NOTHING;
use crate::call::{Call, Caller, Failure, Replies};
use crate::entry::Term;
use crate::message::{Message, Route, WaitStep};
use crate::position::{NodeId, Origin, Vector};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Sender {
    Worker(Caller),
    /// A node, and its id for the call.
    Node(NodeId, u64),
}

#[derive(Clone)]
pub enum State {
    Waiting(Failure),
    /// In the queue of jobs, in a batch, or held for a majority.
    Here,
    /// `decided`: the term in which the receiver is to decide it, and `Store::skips` at that time.
    Sent {
        to: NodeId,
        process: u64,
        id: u64,
        is_home: bool,
        decided: Option<(Term, u64)>,
    },
    /// The reply waits until this node's datastore has these entries, so that the client reads its own writes.
    Applying(Replies, Vector),
    /// A blocking command has found nothing.
    Parked,
}

#[derive(Clone)]
pub struct Task {
    pub call: Arc<Call>,
    pub sender: Sender,
    /// It is `Final` for a call that has come as `Route::Read`.
    pub route: Option<Route>,
    /// The incarnation of that route: the sender's, or this replica's while it waits for the leader's reply.
    pub reader: Option<Origin>,
    pub since: Moment,
    pub deadline: Moment,
    pub state: State,
    /// In the state `Sent`: the message, the node through which it went, and when.
    pub last_sent: Option<(Message, Option<NodeId>, Moment)>,
    /// In that state: since when the call waits for a new link.
    pub unlinked_at: Option<Moment>,
    pub blocking: Option<Blocking>,
}

impl Task {
    /// Returns false if this node only executes the call for the node that has chosen it.
    pub fn is_acknowledged_here(&self) -> bool {
        !matches!(self.route, Some(Route::Final { .. }))
    }
}

#[derive(Clone, Default)]
pub struct Blocking {
    pub until: Option<Moment>,
    /// It is empty until the call waits at this node.
    pub keys: Vec<Bytes>,
    pub has_waited: bool,
    /// The node at which it waits was told to end the wait, because the link is about to be closed.
    pub is_recalled: bool,
    /// The last step of a call that waits at the replica of another node, at both of these nodes.
    pub step: Option<WaitStep>,
    /// An entry has touched a key since the last attempt began.
    pub is_woken: bool,
    /// The reply with which the wait ends, unless an attempt in progress finds something.
    pub end: Option<&'static [u8]>,
}

impl Blocking {
    /// Returns the reply if the wait is over. A timeout says that the keys were empty, so it needs an attempt that has seen that.
    pub fn end(&self, now: Moment) -> Option<&'static [u8]> {
        self.end.or(self.until.filter(|until| *until <= now && self.has_waited).map(|_| NOTHING))
    }
}
