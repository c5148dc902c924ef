//! Asks other replicas in place of slow ones.

use dynomite_protocol::Fault;
use dynomite_ring::PeerId;

use super::{Gather, GatherState, Outcome, Vote};
use crate::coordinator::plan::route::{Need, Target, TargetRole};

impl Gather {
    /// The replicas are slow: returns a standby to ask. A single replica counts as failed then, unless it still
    /// answers.
    pub(crate) fn hedge(&mut self) -> Outcome {
        if self.decision != GatherState::Open {
            return Outcome::Pending;
        }
        if self.plan.need == Need::One {
            let slow = self.votes.iter().position(|vote| *vote == Vote::Waiting);
            let slow =
                slow.filter(|at| self.plan.standby_of(*at).is_some_and(|standby| self.votes[standby] == Vote::Unasked));
            let Some(at) = slow else { return Outcome::Pending };
            (self.votes[at], self.votes[at + 1]) = (Vote::Failed(self.silence_of(at)), Vote::Waiting);
            self.slow.push(at as u8);
            return Outcome::Ask(at as u8 + 1);
        }
        match self.votes.iter().position(|vote| *vote == Vote::Unasked) {
            Some(standby) => {
                self.votes[standby] = Vote::Waiting;
                Outcome::Ask(standby as u8)
            }
            None => Outcome::Pending,
        }
    }

    /// `Need::One`: the first target is slow. From now on the reply of any target is taken.
    pub(crate) fn take_any(&mut self) -> Outcome {
        self.takes_any = true;
        if self.decision == GatherState::Open { self.decide(None) } else { Outcome::Pending }
    }

    /// Returns the standby of the first target that has not answered.
    pub(crate) fn next_standby(&self) -> Option<Target> {
        let waiting = self.votes.iter().position(|vote| *vote == Vote::Waiting)?;
        self.plan.standby_of(waiting).map(|standby| self.plan.targets[standby])
    }

    /// Returns true if a standby whose reply would count was not asked yet.
    pub(crate) fn has_deferred(&self) -> bool {
        let unasked = self.votes.iter().enumerate().filter(|(_, vote)| **vote == Vote::Unasked);
        unasked.into_iter().any(|(at, _)| self.plan.role_of(at) == TargetRole::Vote)
    }

    /// Returns the fault for a target that has not answered.
    pub(super) fn silence_of(&self, at: usize) -> Fault {
        let is_own = self.plan.targets[at].peer == PeerId::SELF;
        if is_own { Fault::DatastoreUnavailable } else { Fault::PeerLost }
    }

    /// Waits for the slow replicas again, because all others have failed. Returns false if there are none.
    pub(super) fn await_slow(&mut self) -> bool {
        let slow = std::mem::take(&mut self.slow);
        slow.iter().for_each(|at| self.votes[usize::from(*at)] = Vote::Waiting);
        self.takes_any |= !slow.is_empty();
        !slow.is_empty()
    }
}
