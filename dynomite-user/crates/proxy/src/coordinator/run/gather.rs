//! Gather: counts the replies to one request until its consistency level is met or cannot be met.
//! Owns: the votes of one ticket, and stored replies. Knows nothing of: sockets, time.
//! Next on the walk: the client's reply.
//!
//! - Replies are compared byte by byte within a datacenter, sets element by element. Each different reply is stored
//!   once.
//! - An error of a datastore is a reply like any other: replicas that return the same error agree. An error that a node
//!   creates because it has no reply (`Fault`) is a missing vote, and so is one about the datastore's state instead of the
//!   request (`Refusal`): another replica has executed the request, or can.
//! - A quorum is more than half of a datacenter's racks: one of one, three of four.
//! - A read is sent only to as many replicas as a quorum needs. The others (`TargetRole::Standby`) are asked when one
//!   of those fails, differs, or is slow (`hedge`).
//! - `Quorum` waits as long as a majority is possible, then takes the first reply that is not an error. `SafeQuorum`
//!   takes a majority or fails. For replies with an element per key (MGET), the majority is determined for each
//!   element.
//! - Replicas that have executed a write may answer differently, and need not agree: see `by_leader`.

mod by_leader;
mod count;
mod hedge;

use std::hash::{DefaultHasher, Hasher as _};

use dynomite_protocol::{Fault, Protocol, Reply};
use dynomite_ring::{ConsistencyLevel, PeerId, Topology};
use smallvec::SmallVec;

use crate::coordinator::plain::per_element;
use crate::coordinator::plan::route::{Need, Plan, Target, TargetRole};
pub use by_leader::Leaders;

/// The effect of an event on the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Pending,
    /// Send the request also to this target, because the one before it failed. If that is impossible, call `on_fault`
    /// for it.
    Ask(u8),
    /// The reply is known. `agreed` is false if `Quorum` had to choose one of several different replies.
    Won {
        answer: WinningReply,
        agreed: bool,
    },
    /// The consistency level cannot be met. `explain` writes the reason.
    Lost,
    /// A replica has failed after the outcome was known.
    Settled,
    /// A reply that came after the outcome was known. `differs`: it is not the one on which its datacenter agreed.
    Straggler {
        differs: bool,
    },
}

/// The location of the winning reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WinningReply {
    /// The reply that was just passed in.
    Current,
    /// In `Gather::winner`.
    Stored,
}

#[derive(Debug)]
pub struct Gather {
    plan: Plan,
    votes: SmallVec<Vote, 8>,
    /// All different replies in the order of their arrival.
    kept: SmallVec<StoredReply, 2>,
    bytes: Vec<u8>,
    comparison: Comparison,
    decision: GatherState,
    /// It is lost only when no reply is outstanding.
    waits_for_all: bool,
    /// `Need::One`: any answer will do, not only the first target's.
    takes_any: bool,
    /// Targets that count as failed only because they are slow.
    slow: SmallVec<u8, 8>,
    leaders: Leaders,
}

/// How to choose one of several different replies.
#[derive(Clone, Copy, Debug)]
pub enum Comparison {
    /// By majority of complete replies.
    Whole,
    /// The same, but arrays with an element per key are compared element by element.
    PerElement,
    /// The same, but replies with different bytes may be equivalent, such as the members of a set in any order.
    Alike(fn(one: &[u8], other: &[u8]) -> bool),
    /// By majority of complete replies. If no majority is possible, all integers count as equal: each of them confirms
    /// the write.
    Counts,
}

/// The state of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Vote {
    /// A standby that was not needed yet.
    Unasked,
    Waiting,
    /// Index in `Gather::kept`.
    Answered(u8),
    /// The reply does not count and was dropped.
    Dropped,
    Failed(Fault),
}

#[derive(Clone, Copy, Debug)]
struct StoredReply {
    datacenter: u8,
    is_error: bool,
    /// Position in `Gather::bytes`.
    start: usize,
    end: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GatherState {
    Open,
    /// Index in `Gather::kept`; `None` if the winning reply was passed on without being stored.
    Won(Option<u8>),
    Lost,
}

/// The result of one datacenter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DatacenterResult {
    Pending,
    Won {
        kept: u8,
        agreed: bool,
    },
    /// There is no majority for a complete reply, but possibly for its elements.
    Split,
    Lost,
}

impl Gather {
    /// Creates the state for a request that will be sent to the plan's targets. `bytes` is a buffer to reuse; see
    /// `take_buffer`.
    pub fn new(plan: Plan, comparison: Comparison, mut bytes: Vec<u8>) -> Gather {
        bytes.clear();
        let vote = |role| if role == TargetRole::Standby { Vote::Unasked } else { Vote::Waiting };
        let votes = plan.targets.iter().map(|target| vote(target.role)).collect();
        let (kept, decision, leaders) = (SmallVec::new(), GatherState::Open, Leaders::default());
        let slow = SmallVec::new();
        Gather { plan, votes, kept, bytes, comparison, decision, waits_for_all: false, takes_any: false, slow, leaders }
    }

    /// For a write: when it is said to have failed, nothing of it may be under way (see `deadlines`).
    pub(crate) fn waiting_for_all(self) -> Gather {
        Gather { waits_for_all: true, ..self }
    }

    /// Returns the same plan before any target was asked. Its standbys are asked at once.
    pub(crate) fn restarted_with_standbys(&self, bytes: Vec<u8>) -> Gather {
        let mut plan = self.plan.clone();
        plan.targets.iter_mut().for_each(|target| target.role = TargetRole::Vote);
        Gather::new(plan, self.comparison, bytes)
    }

    /// Have enough replicas answered well, and only not agreed?
    pub(crate) fn has_disagreement(&self) -> bool {
        self.datacenters().all(|datacenter| {
            let count = self.count(datacenter);
            count.good >= count.quorum()
        })
    }

    /// Equal for equal replies, regardless of which replicas gave them.
    pub fn fingerprint(&self) -> u64 {
        let hash = |kept: &StoredReply| {
            let mut hasher = DefaultHasher::new();
            hasher.write(&self.bytes[kept.start..kept.end]);
            hasher.finish()
        };
        self.kept.iter().map(hash).fold(0, u64::wrapping_add)
    }

    pub fn take_buffer(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }

    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Handles the reply of a target. Replies that do not count have no effect.
    pub fn on_reply(&mut self, index: u8, reply: Reply<'_>) -> Outcome {
        match self.count_reply(index, reply) {
            Outcome::Settled => Outcome::Straggler { differs: false },
            outcome => outcome,
        }
    }

    fn count_reply(&mut self, index: u8, reply: Reply<'_>) -> Outcome {
        let at = usize::from(index);
        if !matches!(self.votes.get(at), Some(Vote::Waiting | Vote::Failed(_))) {
            return self.pending_or_settled();
        }
        if self.plan.role_of(at) == TargetRole::Copy {
            self.votes[at] = Vote::Dropped;
            return self.on_copy_settled();
        }
        if let Some(fault) = Fault::of_reply(&reply) {
            if super::explain::names_cause(fault, reply.frame) {
                // If no replica answers, the client gets these words.
                self.keep(self.plan.targets[at].datacenter, reply);
            }
            return self.on_fault(index, fault);
        }
        let is_open = self.decision == GatherState::Open;
        if self.plan.need == Need::One {
            if is_open && self.is_first(at) {
                self.votes[at] = Vote::Dropped;
                self.decision = GatherState::Won(None);
                return Outcome::Won { answer: WinningReply::Current, agreed: true };
            }
            if !is_open {
                self.votes[at] = Vote::Dropped;
                return Outcome::Settled;
            }
        }
        let datacenter = self.plan.targets[at].datacenter;
        let kept = self.keep(datacenter, reply);
        self.votes[at] = Vote::Answered(kept);
        if is_open {
            return self.decide_unanimous().unwrap_or_else(|| self.decide(Some(kept)));
        }
        let differs = (reply.is_error || !self.leaders.is_awaited)
            && matches!(self.verdict(datacenter), DatacenterResult::Won { kept: majority, .. } if majority != kept);
        Outcome::Straggler { differs }
    }

    /// Handles a target that failed or could not be asked.
    pub(crate) fn on_fault(&mut self, index: u8, fault: Fault) -> Outcome {
        let at = usize::from(index);
        self.slow.retain(|slow| *slow != index);
        if self.votes.get(at) != Some(&Vote::Waiting) {
            return self.pending_or_settled();
        }
        self.votes[at] = Vote::Failed(fault);
        let is_open = self.decision == GatherState::Open;
        // A copy is a write. Another rack may get it only if this one has certainly not executed it.
        let may_ask = match self.plan.role_of(at) {
            TargetRole::Copy => fault.is_unsent(),
            _ => is_open,
        };
        if let Some(standby) =
            self.plan.standby_of(at).filter(|standby| may_ask && self.votes[*standby] == Vote::Unasked)
            && (self.slow.is_empty() || !self.plan.targets[standby].is_stale)
        {
            self.votes[standby] = Vote::Waiting;
            return Outcome::Ask(standby as u8);
        }
        if is_open && self.plan.role_of(at) == TargetRole::Vote { self.decide(None) } else { self.on_copy_settled() }
    }

    /// An answer that does not count is there, or will not come: it may be the last that was waited for.
    fn on_copy_settled(&mut self) -> Outcome {
        let is_last = self.waits_for_all && self.decision == GatherState::Open && !self.is_waiting();
        if is_last { self.decide(None) } else { self.pending_or_settled() }
    }

    /// The same for one of several targets that fail at once. The last one determines the outcome.
    pub(crate) fn record_fault(&mut self, index: u8, fault: Fault) {
        if let Some(vote @ Vote::Waiting) = self.votes.get_mut(usize::from(index)) {
            *vote = Vote::Failed(fault);
        }
    }

    /// Returns a standby to ask if the replicas asked so far cannot form a quorum any more.
    pub(crate) fn continue_asking(&mut self) -> Outcome {
        let has_disagreement = self.kept.len() > 1 || self.votes.iter().any(|vote| matches!(vote, Vote::Failed(_)));
        if has_disagreement && self.plan.need != Need::One && self.has_deferred() {
            let count = self.count(0);
            if count.most + count.pending - count.unasked < count.quorum() {
                return self.hedge();
            }
        }
        Outcome::Pending
    }

    /// Ends the waiting for replies. Never returns `Pending` or `Ask`.
    pub(crate) fn on_deadline(&mut self) -> Outcome {
        self.slow.clear();
        let is_quorum = self.plan.need != Need::One;
        for at in 0..self.votes.len() {
            if matches!(self.votes[at], Vote::Waiting) || is_quorum && matches!(self.votes[at], Vote::Unasked) {
                self.votes[at] = Vote::Failed(self.silence_of(at));
            }
        }
        if self.decision == GatherState::Open { self.decide(None) } else { Outcome::Settled }
    }

    /// Returns the targets that have neither answered nor failed.
    pub fn waiting(&self) -> impl Iterator<Item = u8> + '_ {
        let waiting = self.votes.iter().enumerate().filter(|(_, vote)| **vote == Vote::Waiting);
        waiting.filter_map(|(at, _)| u8::try_from(at).ok())
    }

    /// Returns the targets that have answered, whether their replies count or not.
    pub(crate) fn replied(&self) -> impl Iterator<Item = &Target> {
        let has_replied = |vote: &Vote| matches!(vote, Vote::Answered(_) | Vote::Dropped);
        self.plan.targets.iter().zip(&self.votes).filter(move |(_, vote)| has_replied(vote)).map(|(target, _)| target)
    }

    /// Returns true if a target has neither answered nor failed.
    pub fn is_waiting(&self) -> bool {
        self.votes.contains(&Vote::Waiting)
    }

    /// Returns the winning reply, after `Answer::Stored`.
    pub(crate) fn winner(&self) -> Option<Reply<'_>> {
        match self.decision {
            GatherState::Won(Some(kept)) => Some(self.reply(kept)),
            _ => None,
        }
    }

    /// Returns every stored reply that counts, with the index of its target.
    pub fn answers(&self) -> impl Iterator<Item = (u8, Reply<'_>)> + '_ {
        self.votes.iter().enumerate().filter_map(|(at, vote)| match vote {
            Vote::Answered(kept) => Some((at as u8, self.reply(*kept))),
            _ => None,
        })
    }

    /// Writes the error for a failed request. It starts with the text of C Dynomite, followed by the required and
    /// received replies and the missing replicas.
    pub(crate) fn explain(&self, level: ConsistencyLevel, topology: &Topology, protocol: Protocol, out: &mut Vec<u8>) {
        let is_lost =
            |datacenter: &u8| matches!(self.verdict(*datacenter), DatacenterResult::Lost | DatacenterResult::Split);
        let lost = self.datacenters().find(is_lost).unwrap_or(0);
        crate::coordinator::run::explain::write(self, lost, level, topology, protocol, out);
    }

    /// For `explain`: numbers of racks, required replies, and replies with and without an error.
    pub(crate) fn vote_summary(&self, datacenter: u8) -> VoteSummary<'_> {
        let count = self.count(datacenter);
        let of_here = |kept: &&StoredReply| kept.datacenter == datacenter;
        let good = |kept: &&StoredReply| of_here(kept) && !kept.is_error;
        VoteSummary {
            racks: count.racks,
            needed: if self.plan.need == Need::One { 1 } else { count.quorum() },
            good: count.good,
            waiting: count.pending - count.unasked,
            different: self.kept.iter().filter(good).count(),
            first_error: self
                .kept
                .iter()
                .position(|kept| of_here(&kept) && kept.is_error)
                .map(|at| self.reply(at as u8)),
            targets: self.votes.len(),
        }
    }

    /// For `explain`: the failed targets, nearest first. Targets that may still answer are not included.
    pub(crate) fn missing(&self, datacenter: u8) -> impl Iterator<Item = (PeerId, Fault)> + '_ {
        let one = self.plan.need == Need::One;
        self.votes.iter().enumerate().filter_map(move |(at, vote)| {
            let target = self.plan.targets[at];
            let counts = (one || target.datacenter == datacenter) && self.plan.role_of(at) == TargetRole::Vote;
            match vote {
                Vote::Failed(fault) if counts => Some((target.peer, *fault)),
                _ => None,
            }
        })
    }

    fn pending_or_settled(&self) -> Outcome {
        if self.decision == GatherState::Open { Outcome::Pending } else { Outcome::Settled }
    }

    /// Returns true if all preferred targets have failed.
    fn is_first(&self, at: usize) -> bool {
        let before = self.votes[..at].iter().enumerate();
        let mut before = before.filter(|(index, _)| self.plan.role_of(*index) == TargetRole::Vote);
        self.takes_any || before.all(|(_, vote)| matches!(vote, Vote::Failed(_)))
    }

    /// Returns the index of an equal stored reply, or stores this one.
    fn keep(&mut self, datacenter: u8, reply: Reply<'_>) -> u8 {
        let same = |kept: &StoredReply| {
            let bytes = &self.bytes[kept.start..kept.end];
            let is_alike = || matches!(self.comparison, Comparison::Alike(are_alike) if are_alike(bytes, reply.frame));
            kept.datacenter == datacenter && (bytes == reply.frame || is_alike())
        };
        if let Some(at) = self.kept.iter().position(same) {
            return at as u8;
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(reply.frame);
        self.kept.push(StoredReply { datacenter, is_error: reply.is_error, start, end: self.bytes.len() });
        (self.kept.len() - 1) as u8
    }

    fn reply(&self, kept: u8) -> Reply<'_> {
        let StoredReply { start, end, is_error, .. } = self.kept[usize::from(kept)];
        Reply { frame: &self.bytes[start..end], is_error }
    }

    /// Determines the outcome. `this` is the reply that the caller still has.
    fn decide(&mut self, this: Option<u8>) -> Outcome {
        let (winner, agreed) = match self.plan.need {
            Need::One => match self.first() {
                DatacenterResult::Won { kept, agreed } => (kept, agreed),
                verdict => return self.end_without(verdict),
            },
            Need::Quorum | Need::SafeQuorum => {
                let (mut winner, mut all_agreed) = (None, true);
                let mut is_pending = false;
                for datacenter in self.datacenters().collect::<SmallVec<u8, 8>>() {
                    match self.settle(datacenter) {
                        DatacenterResult::Won { kept, agreed } => {
                            winner = winner.or(Some(kept));
                            all_agreed &= agreed;
                        }
                        DatacenterResult::Lost => return self.end_without(DatacenterResult::Lost),
                        DatacenterResult::Pending | DatacenterResult::Split => is_pending = true,
                    }
                }
                match winner {
                    Some(kept) if !is_pending => (kept, all_agreed),
                    _ => return self.continue_asking(),
                }
            }
        };
        self.decision = GatherState::Won(Some(winner));
        Outcome::Won { answer: if this == Some(winner) { WinningReply::Current } else { WinningReply::Stored }, agreed }
    }

    fn end_without(&mut self, verdict: DatacenterResult) -> Outcome {
        if verdict != DatacenterResult::Lost || self.waits_for_all && self.is_waiting() || self.await_slow() {
            return Outcome::Pending;
        }
        self.decision = GatherState::Lost;
        Outcome::Lost
    }

    /// `Need::One`: the first target that has not failed wins.
    fn first(&self) -> DatacenterResult {
        let votes = self.votes.iter().enumerate().filter(|(at, _)| self.plan.role_of(*at) == TargetRole::Vote);
        let mut is_pending = false;
        for (_, vote) in votes {
            match *vote {
                Vote::Answered(kept) => return DatacenterResult::Won { kept, agreed: true },
                Vote::Waiting if !self.takes_any => return DatacenterResult::Pending,
                Vote::Waiting => is_pending = true,
                Vote::Failed(_) | Vote::Unasked | Vote::Dropped => {}
            }
        }
        if is_pending { DatacenterResult::Pending } else { DatacenterResult::Lost }
    }

    /// Determines the result of a datacenter, element by element if necessary.
    fn settle(&mut self, datacenter: u8) -> DatacenterResult {
        let verdict = self.verdict(datacenter);
        if verdict != DatacenterResult::Split {
            return verdict;
        }
        let quorum = self.count(datacenter).quorum();
        let safe = self.plan.need == Need::SafeQuorum;
        let joined = {
            let here = |at: u8| self.plan.targets[usize::from(at)].datacenter == datacenter;
            let good = self.answers().filter(|(at, reply)| here(*at) && !reply.is_error);
            let answers: SmallVec<&[u8], 8> = good.map(|(_, reply)| reply.frame).collect();
            per_element::majority(&answers, quorum, safe)
        };
        let Some(joined) = joined else {
            return if safe { DatacenterResult::Lost } else { self.first_good(datacenter) };
        };
        let kept = self.keep(datacenter, Reply { frame: &joined, is_error: false });
        DatacenterResult::Won { kept, agreed: false }
    }

    fn verdict(&self, datacenter: u8) -> DatacenterResult {
        let count = self.count(datacenter);
        let quorum = count.quorum();
        if count.most >= quorum && !self.needs_leader(datacenter, &count) {
            return DatacenterResult::Won { kept: count.most_kept, agreed: true };
        }
        if let Some(verdict) = self.by_leader(datacenter, &count) {
            return verdict;
        }
        let per_element = matches!(self.comparison, Comparison::PerElement);
        let can_agree = count.most + count.pending >= quorum;
        let can_answer = count.good + count.pending >= quorum;
        if let (Comparison::Counts, Some(kept)) = (self.comparison, count.most_numbers_kept)
            && count.numbers + count.pending >= quorum
            && !can_agree
        {
            let is_there = count.numbers >= quorum;
            let result =
                if is_there { DatacenterResult::Won { kept, agreed: true } } else { DatacenterResult::Pending };
            return self.unless_all_answer(&count).unwrap_or(result);
        }
        match self.plan.need {
            // An error on which the replicas may still agree is preferred to our own error.
            _ if !can_answer && count.most_errors + count.pending < quorum => DatacenterResult::Lost,
            _ if count.pending > 0 && (can_agree || per_element) => DatacenterResult::Pending,
            Need::SafeQuorum if !can_answer || !per_element => DatacenterResult::Lost,
            Need::SafeQuorum => DatacenterResult::Split,
            _ if count.pending > 0 => DatacenterResult::Pending,
            _ if per_element => DatacenterResult::Split,
            _ => self.first_good(datacenter),
        }
    }

    fn first_good(&self, datacenter: u8) -> DatacenterResult {
        let good = |(at, kept): &(u8, &StoredReply)| {
            kept.datacenter == datacenter && !kept.is_error && self.votes.contains(&Vote::Answered(*at))
        };
        match (0..).zip(&self.kept).find(good) {
            Some((kept, _)) => DatacenterResult::Won { kept, agreed: false },
            None => DatacenterResult::Lost,
        }
    }

    /// Returns the datacenters that vote, ours first.
    fn datacenters(&self) -> impl Iterator<Item = u8> + '_ {
        let voters = self.plan.targets.iter().filter(|target| target.role == TargetRole::Vote);
        let mut last = None;
        voters.map(|target| target.datacenter).filter(move |datacenter| last.replace(*datacenter) != Some(*datacenter))
    }
}

/// The state of one datacenter, for `explain`.
pub(crate) struct VoteSummary<'a> {
    pub racks: usize,
    pub needed: usize,
    pub good: usize,
    /// Asked, and may still answer.
    pub waiting: usize,
    pub different: usize,
    pub first_error: Option<Reply<'a>>,
    pub targets: usize,
}

#[cfg(test)]
mod tests;
