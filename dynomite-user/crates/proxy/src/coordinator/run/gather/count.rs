//! Counts the votes of a datacenter.

use smallvec::SmallVec;

use super::{Gather, GatherState, Outcome, StoredReply, Vote, WinningReply};
use crate::coordinator::plan::route::{Need, TargetRole};

/// The counted votes of one datacenter.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct VoteCount {
    pub racks: usize,
    /// Replies without an error.
    pub good: usize,
    /// Replicas that may still answer, and how many of them were not asked yet.
    pub pending: usize,
    pub unasked: usize,
    /// Number of votes for the most common reply, and its index in `Gather::kept`.
    pub most: usize,
    pub most_kept: u8,
    /// The same among errors.
    pub most_errors: usize,
    /// Number of replies that are integers, and the most common one.
    pub numbers: usize,
    pub most_numbers_kept: Option<u8>,
}

impl VoteCount {
    pub fn quorum(&self) -> usize {
        self.racks / 2 + 1
    }
}

impl Gather {
    /// Returns what `decide` would after a reply, in one pass, for the usual quorum: one datacenter whose replicas have all given the same
    /// answer so far. `None`: it is another case.
    pub(super) fn decide_unanimous(&mut self) -> Option<Outcome> {
        if self.plan.need == Need::One
            || !self.leaders.numbers.is_empty()
            || !matches!(self.kept[..], [StoredReply { is_error: false, .. }])
        {
            return None;
        }
        let mut answered = 0;
        for (vote, target) in self.votes.iter().zip(&self.plan.targets) {
            match (vote, target.datacenter) {
                (Vote::Answered(_), 0) => answered += 1,
                (Vote::Waiting | Vote::Unasked, 0) => {}
                _ => return None,
            }
        }
        if answered <= self.votes.len() / 2 {
            return Some(Outcome::Pending);
        }
        self.decision = GatherState::Won(Some(0));
        Some(Outcome::Won { answer: WinningReply::Current, agreed: true })
    }

    pub(super) fn count(&self, datacenter: u8) -> VoteCount {
        let mut count = VoteCount::default();
        let mut votes: SmallVec<usize, 8> = self.kept.iter().map(|_| 0).collect();
        for (at, target) in self.plan.targets.iter().enumerate() {
            let counts = if self.plan.need == Need::One { true } else { target.datacenter == datacenter };
            if !counts || self.plan.role_of(at) == TargetRole::Copy {
                continue;
            }
            count.racks += 1;
            match self.votes[at] {
                Vote::Waiting => count.pending += 1,
                Vote::Unasked if self.plan.need != Need::One => {
                    count.pending += 1;
                    count.unasked += 1;
                }
                Vote::Answered(kept) => votes[usize::from(kept)] += 1,
                Vote::Unasked | Vote::Dropped | Vote::Failed(_) => {}
            }
        }
        let is_number = |kept: &StoredReply| self.bytes[kept.start..kept.end].starts_with(b":");
        for (kept, &given) in votes.iter().enumerate().filter(|(kept, _)| is_number(&self.kept[*kept])) {
            count.numbers += given;
            if count.most_numbers_kept.is_none_or(|most| votes[usize::from(most)] < given) {
                count.most_numbers_kept = Some(kept as u8);
            }
        }
        for (kept, &given) in votes.iter().enumerate() {
            let is_error = self.kept[kept].is_error;
            if given > count.most {
                (count.most, count.most_kept) = (given, kept as u8);
            }
            if is_error {
                count.most_errors = count.most_errors.max(given);
            } else {
                count.good += given;
            }
        }
        count
    }
}
