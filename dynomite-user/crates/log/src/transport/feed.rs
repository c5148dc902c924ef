//! The requests by which a replica gets the entries that it lacks.

use std::time::Duration;

use dynomite_base::Moment;

use crate::model::position::{NodeId, Vector};
use crate::transport::message::Message;
use crate::transport::pull::Pull;
use crate::transport::view::View;

/// A `Fetch` without a reply is repeated after this time, or when its receiver is no longer heard.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
pub struct Feed {
    pull: Pull,
    /// The replica that has further entries.
    pub next_source: Option<NodeId>,
    /// The entries that the log had before the last reply.
    fetched_after: Vector,
    /// The datastore answers, so the requests wait for it.
    pub is_paced: bool,
    /// When a replica of another datacenter has last sent a part of what this one lacks.
    fed_from_afar: Option<Moment>,
}

impl Feed {
    pub fn is_fetching(&self) -> bool {
        self.pull.is_pending() || self.next_source.is_some()
    }

    pub fn fetched_after(&self) -> &Vector {
        &self.fetched_after
    }

    /// Returns the request for the entries after `logged`.
    pub fn request(&mut self, peer: NodeId, logged: &Vector, now: Moment) -> Message {
        // The message has no id, so its reply is known by its sender and its first entry.
        self.pull.begin(peer, 0, (), now);
        self.next_source = None;
        self.fetched_after.clone_from(logged);
        Message::Fetch { logged: logged.clone() }
    }

    pub fn on_reply(&mut self, peer: NodeId, has_more: bool, view: &View) {
        if self.pull.cancel(peer) && has_more {
            self.on_fed(peer, view);
            self.next_source = Some(peer);
        }
    }

    pub fn cancel(&mut self, peer: NodeId) {
        self.pull.cancel(peer);
    }

    pub fn awaits_far_reply(&self, view: &View) -> bool {
        self.pull.pending().is_some_and(|pending| !view.is_near(pending.peer))
    }

    pub fn expire(&mut self, view: &View) {
        // On a slow link a reply takes longer than the other replicas would leave the transfer to this one.
        if let Some(pending) = self.pull.pending()
            && (view.has_far_backlog(pending.peer) || view.peers.is_delayed(pending.peer, view.now))
        {
            self.on_fed(pending.peer, view);
        }
        self.pull.expire(FETCH_TIMEOUT, |peer| view.peers.is_reachable(peer, view.now), view);
    }

    pub fn on_fed(&mut self, from: NodeId, view: &View) {
        if !view.is_near(from) {
            self.fed_from_afar = Some(view.now);
        }
    }

    pub fn is_fed_from_afar(&self, now: Moment) -> bool {
        self.fed_from_afar.is_some_and(|at| now.since(at) < FETCH_TIMEOUT)
    }
}
