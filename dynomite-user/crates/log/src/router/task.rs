//! A call in progress, with its sender and its state.

use std::sync::Arc;

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::Database;
use dynomite_protocol::resp::encode;
use slab::Slab;

use super::NOTHING;
use super::offers::Offer;
use crate::base::sorted_map::SortedMap;
use crate::base::stopwatch::Stopwatch;
use crate::context::Context;
use crate::datastore::batch::{Frames, each_request};
use crate::datastore::redis::waiters::{Awaited, sources};
use crate::model::call::{Call, Caller, Failure, Replies};
use crate::model::effect::name_in;
use crate::model::entry::Term;
use crate::model::position::{NodeId, Origin, Vector};
use crate::transport::message::{Message, Route, WaitStep};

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
        at: Moment,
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
    pub stopwatch: Stopwatch,
    pub deadline: Moment,
    pub state: State,
    /// In the state `Sent`: the message, the node through which it went, and when.
    pub last_sent: Option<(Message, Option<NodeId>, Moment)>,
    /// In that state: since when the call waits for a new link.
    pub unlinked_at: Option<Moment>,
    /// The present attempt has gone through a relay.
    pub is_relayed: bool,
    pub offer: Option<Box<Offer>>,
    pub blocking: Option<Box<Blocking>>,
    /// Until its first attempt: the keys from which it pops, and for which clients wait.
    pub contested: Vec<(Bytes, Awaited)>,
}

/// An empty table keeps the memory of so many tasks.
const KEPT_TASKS: usize = 256;

/// The tasks by their numbers, which begin with 1. A task is large, so the map has only its place in the slab.
#[derive(Clone, Default)]
pub struct Tasks {
    places: SortedMap<u64, usize>,
    slab: Slab<Task>,
}

impl Tasks {
    #[inline]
    pub fn insert(&mut self, number: u64, task: Task) {
        self.places.insert(number, self.slab.insert(task));
    }

    pub fn remove(&mut self, number: &u64) -> Option<Task> {
        let task = self.slab.try_remove(self.places.remove(number)?);
        if self.is_empty() && self.slab.capacity() > KEPT_TASKS {
            *self = Tasks::default();
        }
        task
    }

    pub fn get(&self, number: &u64) -> Option<&Task> {
        self.slab.get(*self.places.get(number)?)
    }

    pub fn get_mut(&mut self, number: &u64) -> Option<&mut Task> {
        self.slab.get_mut(*self.places.get(number)?)
    }

    pub fn after(&self, number: u64) -> impl Iterator<Item = (&u64, &Task)> {
        self.places.iter_from(number + 1).map(|(number, place)| (number, &self.slab[*place]))
    }

    pub fn values(&self) -> impl Iterator<Item = &Task> {
        self.after(0).map(|(_, task)| task)
    }

    /// The tasks come in any order.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Task> {
        self.slab.iter_mut().map(|(_, task)| task)
    }

    pub fn len(&self) -> usize {
        self.places.len()
    }

    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }
}

impl std::ops::Index<&u64> for Tasks {
    type Output = Task;

    fn index(&self, number: &u64) -> &Task {
        &self.slab[self.places[number]]
    }
}

impl Task {
    /// Returns false if this node only executes the call for the node that has chosen it.
    pub fn is_acknowledged_here(&self) -> bool {
        !matches!(self.route, Some(Route::Final { .. }))
    }

    /// Returns the call that a datastore executes next.
    #[inline]
    pub fn attempt(&self) -> Arc<Call> {
        let Some(blocking) = self.blocking.as_ref().filter(|blocking| blocking.asks_types) else {
            return self.call.clone();
        };
        let mut frames = Vec::new();
        blocking.keys.iter().for_each(|name| encode::command(&[b"TYPE", Database::of_name(name).1], &mut frames));
        frames.extend_from_slice(&self.call.frames);
        Arc::new(Call { frames: frames.into(), ..Call::clone(&self.call) })
    }
}

#[derive(Clone, Default)]
pub struct Blocking {
    pub until: Option<Moment>,
    /// It is empty until the call waits at this node.
    pub keys: Vec<Bytes>,
    pub awaited: Option<Awaited>,
    pub has_waited: bool,
    /// Each attempt begins with TYPE of each key, because an earlier one has got WRONGTYPE.
    pub asks_types: bool,
    /// The newest task when the last attempt began, and when the last one began that has found nothing.
    pub attempt_follows: u64,
    pub was_empty_for: u64,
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
    /// Lets the entries that touch its keys wake this task.
    pub fn register(&mut self, number: u64, call: &Call, cx: &mut Context) {
        each_request(if self.keys.is_empty() { &call.frames } else { &[] }, |request| {
            self.keys = sources(request).map(|key| name_in(&call.frames, call.database(), key)).collect();
            self.awaited = Awaited::of(request.command);
            cx.waiters.add(number, self.awaited.unwrap_or(Awaited::List), &self.keys);
        });
    }

    /// Leaves only the command's own reply in those of an attempt. Returns true if the command goes on waiting.
    ///
    /// As in Redis, a client that waits for a list or a sorted set is not disturbed while its keys get values of other types.
    /// WRONGTYPE ends its wait only if one of them has its elements, so that the error concerns the destination or another key.
    pub fn has_found_nothing(&mut self, replies: &mut Replies) -> bool {
        let mut frames = Frames(&replies.frames);
        let types: Vec<&[u8]> = frames.by_ref().take(if self.asks_types { self.keys.len() } else { 0 }).collect();
        let has_elements = self.awaited.is_some_and(|awaited| types.contains(&awaited.type_reply()));
        replies.frames = replies.frames.slice_ref(frames.0);
        if self.has_waited && self.awaited != Some(Awaited::Entries) && replies.frames.starts_with(b"-WRONGTYPE") {
            self.is_woken |= !std::mem::replace(&mut self.asks_types, true);
            return !has_elements;
        }
        is_nothing(&replies.frames)
    }

    /// Returns the reply if the wait is over. A timeout says that the keys were empty, so it needs an attempt that has seen that.
    pub fn end(&self, now: Moment) -> Option<&'static [u8]> {
        self.end.or(self.until.filter(|until| *until <= now && self.has_waited).map(|_| NOTHING))
    }
}

pub fn is_nothing(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n")
}
