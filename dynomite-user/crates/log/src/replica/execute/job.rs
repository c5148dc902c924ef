//! A call in the queue of a replica, and in its batch.

use std::ops::Range;
use std::sync::Arc;

use dynomite_base::Moment;

use super::eviction::Search;
use crate::model::call::{Call, Failure, Level, Replies};
use crate::model::entry::Term;
use crate::model::position::{NodeId, Origin, Vector};
use crate::replica::redis::calls::Plan;
use crate::storage::log::Log;
use crate::transport::outbox::Load;
use crate::transport::view::View;

/// Longer replies to one client are not repeated in a decision.
const REPLIES_BYTES_MAX: usize = 16 << 10;

/// A call that this replica is to execute.
#[derive(Clone)]
pub struct Job {
    pub task: u64,
    pub call: Arc<Call>,
    /// The term whose leader decides it. `None`: it makes a plain entry.
    pub term: Option<Term>,
    pub caller: Option<RemoteCaller>,
    /// The node that gets the replies. `None`: a worker of this one does.
    pub sender: Option<NodeId>,
    pub after: Vector,
    pub since: Moment,
    pub deadline: Moment,
    pub search: Search,
    /// It fails in this way if it is not executed in time.
    pub failure: Failure,
}

impl Job {
    /// Returns true if the replies would only add to a long backlog. A datastore makes them faster than a link carries them.
    #[inline]
    pub fn awaits_link(&self, view: &View) -> bool {
        self.sender.is_some_and(|id| view.peers.load(id, view.now) == Load::Congested)
    }

    /// Returns true for a write at `Level::One` whose first attempt was rolled back, perhaps at this replica.
    #[inline]
    pub fn repeats_plain_write(&self) -> bool {
        self.call.is_repeated && self.call.has_writes && self.term.is_none()
    }

    /// Returns the failure for a job whose time is over.
    pub fn late_failure(&self, log: &Log, view: &View) -> Failure {
        if self.repeats_plain_write() {
            Failure::Unconfirmed
        } else if self.call.has_writes && log.is_full(view) {
            Failure::LogFull
        } else if self.term.is_some() && !log.logged().includes(&self.after) {
            Failure::DatastoreUnfit
        } else {
            self.failure
        }
    }
}

/// Another node that has chosen this replica for a call.
#[derive(Clone, Copy)]
pub struct RemoteCaller {
    pub node: NodeId,
    /// Its id for the call.
    pub id: u64,
    /// The incarnation of `Route::Read`.
    pub reader: Option<Origin>,
}

/// A job in a batch.
#[derive(Clone)]
pub struct Running {
    pub job: Job,
    pub requests: Plan,
    pub commands: Range<usize>,
    pub is_awaited: bool,
    /// See `Scripts::is_repeatable`.
    pub is_repeatable: bool,
}

impl Running {
    pub fn task(&self) -> u64 {
        self.job.task
    }

    pub fn tag(&self) -> Option<u64> {
        self.job.caller.map(|caller| caller.id)
    }

    /// Returns true if the decision has the replies, so that the caller needs no answer.
    pub fn is_answered_by_decision(&self, replies: &Replies) -> bool {
        let is_short = replies.frames.len() <= REPLIES_BYTES_MAX * self.job.call.clients() && replies.guards.is_empty();
        self.job.caller.is_some() && is_short && !self.is_awaited_everywhere() && !self.is_repeated_write()
    }

    pub fn commands(&self) -> usize {
        self.commands.len()
    }

    pub fn has_writes(&self) -> bool {
        self.job.call.has_writes
    }

    pub fn is_repeated_write(&self) -> bool {
        self.job.call.is_repeated && self.has_writes()
    }

    pub fn is_awaited_everywhere(&self) -> bool {
        self.job.call.level == Level::Everywhere && self.has_writes()
    }
}
