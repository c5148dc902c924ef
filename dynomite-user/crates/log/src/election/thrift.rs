//! Under a steady load the leader of three voters sends its decisions at once to only one follower, with which it is a majority.
//! The other one gets them in batches, unless it has calls of its own. If the first one falls behind, the two change places.

use std::time::Duration;

use dynomite_base::Moment;

use crate::position::NodeId;
use crate::view::View;

/// A message for which no client waits is held back for at most so long.
pub const PERIOD: Duration = Duration::from_millis(2);

/// How urgently the leader needs its followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// The load is light, so nothing is held back.
    Light,
    /// Replies wait for a majority.
    Steady,
    /// The decisions themselves carry all waiting replies to their followers.
    Delivered,
}

#[derive(Clone, Default)]
pub struct Thrift {
    spare: Option<NodeId>,
    postponed: Option<Postponed>,
}

/// A follower that lacks messages.
#[derive(Clone, Copy)]
struct Postponed {
    id: NodeId,
    until: Moment,
    /// The last committed decision when that began.
    committed: u64,
}

impl Thrift {
    /// Returns the follower whose messages may wait. Each one comes with true if it is a majority together with the leader.
    pub fn spare_follower(
        &mut self,
        followers: &[(NodeId, bool)],
        progress: impl Fn(NodeId) -> Option<(u64, u64)>,
        demand: Demand,
        view: &View,
    ) -> Option<NodeId> {
        let is_due = |id: NodeId| view.peers.has_called(id, view.now);
        self.spare = match *followers {
            [(one, true), (other, true)] if demand != Demand::Light => {
                let spare =
                    [one, other].into_iter().min_by_key(|id| (is_due(*id), progress(*id), self.spare != Some(*id)));
                spare.filter(|id| !is_due(*id) && self.postponed.is_none_or(|waiting| waiting.id == *id))
            }
            _ => None,
        };
        self.postponed.take_if(|waiting| followers.iter().all(|(id, _)| *id != waiting.id));
        self.spare
    }

    /// Returns true if the spare follower gets no message now.
    pub fn postpones(&mut self, has_news: bool, committed: u64, now: Moment) -> bool {
        let new = self.spare.filter(|_| has_news).map(|id| Postponed { id, until: now + PERIOD, committed });
        self.postponed = self.postponed.or(new);
        self.postponed.is_some_and(|waiting| now < waiting.until)
    }

    /// A follower gets its messages. If they have waited, returns the last decision that was committed before.
    pub fn end_wait(&mut self, id: NodeId) -> Option<u64> {
        self.postponed.take_if(|waiting| waiting.id == id).map(|waiting| waiting.committed)
    }

    pub fn sends_at(&self) -> Option<Moment> {
        self.postponed.map(|waiting| waiting.until)
    }
}
