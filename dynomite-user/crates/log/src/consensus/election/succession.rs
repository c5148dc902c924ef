//! A leader asks a follower to stand for election: at once if that one can serve better, and in order if the shard prefers it.
//!
//! In order means that the leader takes no further call, and waits until the follower has all it has done. So no decision becomes
//! void, and no lock at `dc_one` has two leaders.

use std::time::Duration;

use dynomite_base::Moment;

use super::leader::Follower;
use super::{Election, Role};
use crate::context::Context;
use crate::model::entry::Voter;
use crate::model::position::NodeId;
use crate::storage::store::Store;
use crate::transport::message::{Fitness, Message};
use crate::transport::outbox::Load;
use crate::transport::view::View;

/// A leader gives its successor this long to win, and then serves again.
const HAND_OVER_TIME: Duration = Duration::from_millis(300);
/// A preferred follower must have been current for so long, so that one which keeps failing does not disturb the clients.
const SETTLING_TIME: Duration = Duration::from_secs(5);
/// After an attempt that has failed, an operator's order is tried again after this time.
const RETRY: Duration = Duration::from_secs(1);
/// A follower counts as current while its datastore lacks no older entry, by its last report.
const LAG_MAX: Duration = Duration::from_millis(300);

#[derive(Clone, Default)]
pub(super) struct Succession {
    asked_at: Option<Moment>,
    /// The follower that the shard prefers to this leader, and when it is to lead.
    preferred: Option<(NodeId, Moment)>,
    /// The leader waits until that follower has everything.
    is_preparing: bool,
}

impl Succession {
    pub fn is_idle(&self) -> bool {
        !self.has_begun() && self.preferred.is_none()
    }

    pub fn has_begun(&self) -> bool {
        self.asked_at.is_some() || self.is_preparing
    }
}

impl Election {
    /// Returns true while this replica leaves the leader's calls at `dc_one` to its successor.
    pub fn yields(&self, now: Moment) -> bool {
        now < self.yields_until
    }

    /// Looks for a follower that should rather lead. Call this periodically.
    pub fn review_succession(&mut self, store: &Store, view: &View) {
        let Role::Leader(own) = &self.role else { return };
        let is_current = |(id, follower): &(&NodeId, &Follower)| {
            let is_recent = |since| view.now.since(since) < LAG_MAX;
            self.counts(Voter(**id, follower.origin))
                && view.peers.fitness(**id, view.now) == Fitness::Fit
                && view.peers.report(**id, view.now).is_some_and(|report| {
                    !report.history.has_stale_keys && store.waiting_since(&report.applied).is_none_or(is_recent)
                })
        };
        let rank = |id: &NodeId| view.peers.last_report(*id).map_or(u8::MAX, |report| report.history.lead_rank);
        let best = own.followers.iter().filter(is_current).map(|(id, _)| *id).min_by_key(rank);
        let best = best.filter(|id| rank(id) < view.lead_rank());
        let wait = if view.facts.avoids_lead { RETRY } else { SETTLING_TIME };
        let Role::Leader(own) = &mut self.role else { return };
        let Succession { preferred, is_preparing: false, .. } = &mut own.succession else { return };
        let due =
            preferred.filter(|(id, _)| best == Some(*id)).map_or(view.now + wait, |(_, due)| due.min(view.now + wait));
        *preferred = best.zip(Some(due));
    }

    /// `is_writing`: the datastore has a batch whose entry the followers lack.
    pub fn hand_over(&mut self, fitness: Fitness, is_writing: bool, store: &Store, cx: &mut Context) {
        let Role::Leader(own) = &self.role else { return };
        if own.succession.asked_at.is_some_and(|at| cx.now.since(at) < HAND_OVER_TIME) {
            return;
        }
        let last = self.position(store).1;
        let has_all = |(id, one): &(&NodeId, &Follower)| one.number == last && self.counts(Voter(**id, one.origin));
        let mut succession = Succession { asked_at: None, ..own.succession };
        let successor = match succession.preferred.filter(|(_, due)| *due <= cx.now) {
            _ if fitness < Fitness::Fit => {
                let rank = |id: NodeId| cx.peers.last_report(id).map_or(u8::MAX, |report| report.history.lead_rank);
                let ready =
                    own.followers.iter().rev().filter(has_all).map(|(id, _)| (cx.peers.fitness(*id, cx.now), *id));
                let better = ready.filter(|(theirs, _)| *theirs > fitness);
                succession = Succession::default();
                better.max_by_key(|(theirs, id)| (*theirs, std::cmp::Reverse(rank(*id)))).map(|(_, id)| id)
            }
            None => None,
            Some(_) if succession.is_preparing && !self.yields(cx.now) => {
                succession = Succession::default();
                None
            }
            Some((id, _)) => {
                // The message would overtake the entries in a backlog.
                let is_ready = !is_writing
                    && cx.peers.load(id, cx.now) == Load::Free
                    && own.followers.get(&id).is_some_and(|follower| has_all(&(&id, follower)));
                if is_ready || !succession.is_preparing {
                    self.yields_until = cx.now + HAND_OVER_TIME;
                }
                succession =
                    if is_ready { Succession::default() } else { Succession { is_preparing: true, ..succession } };
                is_ready.then_some(id)
            }
        };
        if let Role::Leader(own) = &mut self.role {
            own.succession = Succession { asked_at: successor.map(|_| cx.now), ..succession };
        }
        successor.into_iter().for_each(|id| cx.send(id, Message::HandOver { term: self.voted }));
    }
}
