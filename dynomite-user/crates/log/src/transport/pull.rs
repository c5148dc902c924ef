//! One request to a peer, with its timeout. Its owner sends the request again when none is pending.

use std::time::Duration;

use dynomite_base::Moment;

use crate::model::position::NodeId;
use crate::transport::view::View;

/// The usual timeout.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns true while a request or a reply from this moment is of use. Afterwards the request is repeated.
pub fn is_awaited(since: Moment, view: &View) -> bool {
    view.now.since(since) < view.extended(ANSWER_TIMEOUT)
}

#[derive(Clone, Copy)]
pub struct Pending<Cursor> {
    pub peer: NodeId,
    pub id: u64,
    pub cursor: Cursor,
    pub sent_at: Moment,
    /// The timeout counts from this time.
    heard_at: Moment,
}

#[derive(Clone, Default)]
pub struct Pull<Cursor = ()>(Option<Pending<Cursor>>);

impl<Cursor> Pull<Cursor> {
    pub fn pending(&self) -> Option<&Pending<Cursor>> {
        self.0.as_ref()
    }

    pub fn is_pending(&self) -> bool {
        self.0.is_some()
    }

    /// Replaces the pending request. The caller sends the message.
    pub fn begin(&mut self, peer: NodeId, id: u64, cursor: Cursor, now: Moment) {
        self.0 = Some(Pending { peer, id, cursor, sent_at: now, heard_at: now });
    }

    /// A part of the reply has arrived. Returns `None` unless the pending request has this id.
    pub fn on_part(&mut self, id: u64, now: Moment) -> Option<&mut Pending<Cursor>> {
        let pending = self.0.as_mut().filter(|pending| pending.id == id)?;
        pending.heard_at = now;
        Some(pending)
    }

    /// Ends the request. Returns false for a late reply to an earlier one.
    pub fn on_reply(&mut self, id: u64) -> bool {
        self.0.take_if(|pending| pending.id == id).is_some()
    }

    /// Ends a request to this peer. Returns false if there was none.
    pub fn cancel(&mut self, peer: NodeId) -> bool {
        self.0.take_if(|pending| pending.peer == peer).is_some()
    }

    /// Ends a request that has timed out, or whose peer cannot reply. Returns true if it has ended one.
    pub fn expire(&mut self, timeout: Duration, can_reply: impl Fn(NodeId) -> bool, view: &View) -> bool {
        let Some(pending) = &mut self.0 else { return false };
        // A repeated request would put the same reply into the link's backlog again.
        let is_congested = view.has_far_backlog(pending.peer);
        if is_congested || view.peers.is_delayed(pending.peer, view.now) {
            pending.heard_at = view.now;
        }
        let is_only_silent = is_congested && !view.peers.is_reachable(pending.peer, view.now);
        if view.now.since(pending.heard_at) < view.extended(timeout) && (is_only_silent || can_reply(pending.peer)) {
            return false;
        }
        tracing::debug!("gives up a request to {}", view.ring.name(pending.peer));
        self.0 = None;
        true
    }
}
