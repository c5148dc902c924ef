//! Chooses the client's reply when replicas that have all executed a write answer differently.
//!
//! Nodes send their writes to the replicas independently of each other. If two clients increment a counter at once, one replica
//! answers 5 and 6, another one 6 and 5. Both have executed both commands, so neither has failed, and a client that got an error would
//! count twice. But which number is whose?
//!
//! - A replica gives each number to one command. So the replies of one replica, the leader, are right for all clients, and every
//!   node takes the same one for a key (`leader::candidates`). A quorum of the others only confirms that it has executed the command.
//! - A majority for one number is not enough: while one client gets 6 from two of three replicas, another one for which they
//!   all differ would get the leader's, which may be 6 as well. So the leader's reply is awaited (`is_awaited`), also by pushes: what
//!   a client knows to be in a list is there for the next LPOP, which the leader executes.
//! - Other replies only show whether something was there (`HSET`, `DEL`). Then a majority is as good, and quicker when the leader is slow:
//!   one of two clients that delete a key gets 1 from most replicas, the other one does not. The leader decides only if there is
//!   no majority.
//! - Nodes that reach different replicas choose different leaders. So at the safe levels a reply that no quorum shares counts only
//!   if every replica has answered.
//! - If the leader fails, the next candidate's reply is taken. A number may be given out twice at that moment.

use smallvec::SmallVec;

use super::count::VoteCount;
use super::{Comparison, DatacenterResult, Gather, Vote};
use crate::coordinator::plan::route::Need;

#[derive(Clone, Debug, Default)]
pub struct Leaders {
    /// Numbers of targets, the leader first, then those that lead in its absence. Empty: replies are only compared.
    pub numbers: SmallVec<u8, 4>,
    /// No other reply is taken as long as the leader's may come.
    pub is_awaited: bool,
}

impl Gather {
    pub(crate) fn with_leaders(self, leaders: Leaders) -> Gather {
        Gather { leaders, ..self }
    }

    /// Returns true if the most common reply is no answer without the leader's. All replicas answer with the same status.
    pub(super) fn needs_leader(&self, datacenter: u8, count: &VoteCount) -> bool {
        let kept = self.kept.get(usize::from(count.most_kept));
        let depends = kept.is_some_and(|kept| !kept.is_error && self.bytes.get(kept.start) != Some(&b'+'));
        self.leaders.is_awaited && datacenter == 0 && depends
    }

    /// Returns the result instead of a reply that fewer than a quorum have given, if that reply must not count now.
    pub(super) fn unless_all_answer(&self, count: &VoteCount) -> Option<DatacenterResult> {
        let is_unsafe = self.plan.need == Need::SafeQuorum && count.good < count.racks;
        is_unsafe.then_some(if count.pending > 0 { DatacenterResult::Pending } else { DatacenterResult::Lost })
    }

    /// Returns the result of a datacenter without a majority for one reply. `None`: too few replicas have executed the write.
    pub(super) fn by_leader(&self, datacenter: u8, count: &VoteCount) -> Option<DatacenterResult> {
        let (quorum, may_agree) = (count.quorum(), count.pending > 0 && count.most + count.pending >= count.quorum());
        if self.leaders.numbers.is_empty() || !matches!(self.comparison, Comparison::Whole) {
            return None;
        }
        if count.good < quorum {
            return (count.pending > 0 && count.good + count.pending >= quorum).then_some(DatacenterResult::Pending);
        }
        if may_agree && !self.leaders.is_awaited {
            return Some(DatacenterResult::Pending);
        }
        let leaders = self.leaders.numbers.iter().filter(|_| datacenter == 0);
        for vote in leaders.filter_map(|number| self.votes.get(usize::from(*number))) {
            match *vote {
                Vote::Answered(kept) if !self.kept[usize::from(kept)].is_error => {
                    let is_shared = self.votes.iter().filter(|vote| **vote == Vote::Answered(kept)).count() >= quorum;
                    let objection = self.unless_all_answer(count).filter(|_| !is_shared);
                    return objection.or(Some(DatacenterResult::Won { kept, agreed: true }));
                }
                Vote::Waiting => return Some(DatacenterResult::Pending),
                _ => {}
            }
        }
        match self.first_good(datacenter) {
            DatacenterResult::Won { kept, .. } => Some(DatacenterResult::Won { kept, agreed: true }),
            verdict => Some(verdict),
        }
    }
}
