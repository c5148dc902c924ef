//! The only reasons for which a check of a key may fail. Each is a condition on the fault schedule and on the clients'
//! history of that key. No counter, state or report of a node enters here.
//!
//! A *limit* holds for any replication at that consistency level. A *known fault* is a defect of replication by hints
//! and copies: delete its variant when the defect is gone, and the checks become strict.

use dynomite_ring::ConsistencyLevel;

use crate::history::{History, KeyHistory, Write};
use crate::node::Levels;
use crate::updates::Action;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// Every replica that confirmed the write can have lost its data afterwards.
    DataWiped,
    /// A pop got an error or no reply, and can have removed one element.
    UnansweredPop,
    /// At `dc_one` no majority confirms a leader, and a fault separated the coordinator from a possible leader.
    LeaderWithoutQuorum,
    /// A replica can have missed the write, and each of the others another write of the key, or its datastore was
    /// restarted. Healing copies one replica's state over the others, and does not merge them.
    EveryReplicaBehind,
    /// The coordinator or a forwarder crashed while the write was on its way, so no hint exists.
    InFlightAtCrash,
    /// A replica can have missed the write, and the node with that hint lost its disk.
    HintsLost,
    /// Two writes that do not commute overlapped and had different coordinators. Replicas apply them in any order.
    ConcurrentWrites,
    /// A fault separated the coordinator from a possible leader. Each node chooses the leader by itself, and the other
    /// replicas do not check its decision.
    LeaderChange,
    /// A replica that lost its data answers before it has the key again.
    WipedReplicaAnswers,
}

impl Excuse {
    pub fn is_known_fault(self) -> bool {
        !matches!(self, Excuse::DataWiped | Excuse::UnansweredPop | Excuse::LeaderWithoutQuorum)
    }
}

/// Finds the excuses of one key.
#[derive(Clone, Copy)]
pub struct Excuses<'a> {
    pub history: &'a History,
    pub key: &'a KeyHistory,
    levels: Levels,
}

impl<'a> Excuses<'a> {
    pub fn of(history: &'a History, key: &str, levels: Levels) -> Excuses<'a> {
        Excuses { history, key: &history.keys[key], levels }
    }

    /// Returns why an acknowledged write may be missing at any replica in the end.
    pub fn lost(self, write: &Write) -> Option<Excuse> {
        self.erased(write).or_else(|| self.unhinted(write))
    }

    /// Returns why the replicas that confirmed a write may lose it.
    pub fn erased(self, write: &Write) -> Option<Excuse> {
        let Excuses { history, key, .. } = self;
        let is_wiped = |replica: &usize| history.is_wiped(*replica, write);
        let may_lack = |replica: &usize| is_wiped(replica) || history.may_miss(key, write, *replica);
        if !key.replicas.iter().any(may_lack) {
            return None;
        }
        let confirmations =
            if self.levels.write == ConsistencyLevel::DcOne { 1 } else { self.near(write.node).count() / 2 + 1 };
        if self.near(write.node).filter(is_wiped).count() >= confirmations && key.replicas.iter().all(may_lack) {
            return Some(Excuse::DataWiped);
        }
        let are_all_behind = self.levels.heals && key.replicas.iter().all(|replica| self.is_behind(*replica));
        are_all_behind.then_some(Excuse::EveryReplicaBehind)
    }

    /// Returns why a replica may lack a write without any node having a hint for it.
    pub fn unhinted(self, write: &Write) -> Option<Excuse> {
        let Excuses { history, key, .. } = self;
        let keeps_hints =
            |node| node == write.node || !history.is_near(node, write.node) && key.replicas.contains(&node);
        let crashes = history.crashes().filter(|(at, node, _)| *at >= write.sent && keeps_hints(*node));
        let excuses = crashes.filter_map(|(at, _, has_disk)| match at <= history.settled(key, write) {
            true => Some(Excuse::InFlightAtCrash),
            false => (!has_disk && history.may_any_miss(key, write)).then_some(Excuse::HintsLost),
        });
        excuses.min().filter(|_| key.replicas.len() > 1)
    }

    /// Returns why a request through `node` may not see an acknowledged write, because of datastores without data.
    /// `answers` is the number of replicas that must lack the write for that.
    pub fn wiped_answer(self, write: &Write, node: usize, answers: usize) -> Option<Excuse> {
        let is_wiped = |replica: &usize| self.history.is_wiped(*replica, write);
        let may_lack = |replica: &usize| is_wiped(replica) || self.history.may_miss(self.key, write, *replica);
        let applies =
            self.near(node).any(|replica| is_wiped(&replica)) && self.near(node).filter(may_lack).count() >= answers;
        applies.then_some(Excuse::WipedReplicaAnswers)
    }

    /// Returns why a leader may execute `second` without having the effect of `first`.
    pub fn unseen_by_leader(self, first: &Write, second: &Write) -> Option<Excuse> {
        let is_separated = |write: &Write| {
            let mut leaders = self.near(write.node);
            self.near(write.node).count() > 1 && leaders.any(|leader| self.history.may_miss(self.key, write, leader))
        };
        let change = if self.levels.write == ConsistencyLevel::DcOne {
            Excuse::LeaderWithoutQuorum
        } else {
            Excuse::LeaderChange
        };
        (is_separated(first) || is_separated(second))
            .then_some(change)
            .or_else(|| self.lost(first))
            .or_else(|| self.wiped_answer(first, second.node, 1))
    }

    /// Returns an excuse if replicas may apply these two writes in different orders.
    pub fn concurrent(self, one: &Write, other: &Write) -> Option<Excuse> {
        let settled = |write| self.history.settled(self.key, write);
        let applies = one.node != other.node
            && self.key.replicas.len() > 1
            && !commute(one, other)
            && one.sent <= settled(other)
            && other.sent <= settled(one);
        applies.then_some(Excuse::ConcurrentWrites)
    }

    /// Returns an excuse if replicas may apply any two writes of the key in different orders.
    pub fn any_concurrent(self) -> Option<Excuse> {
        let writes = &self.key.writes;
        let with_later = |(at, one)| writes[at..].iter().find_map(|other| self.concurrent(one, other));
        writes.iter().enumerate().find_map(with_later)
    }

    /// Returns why the replicas may differ in the end.
    pub fn divergence(self) -> Option<Excuse> {
        self.key.writes.iter().find_map(|write| self.unhinted(write)).or_else(|| self.any_concurrent())
    }

    /// Returns true if a fault can have made a replica copy the key, or become its leader.
    pub fn is_disturbed(self) -> bool {
        self.key.replicas.iter().any(|replica| self.is_behind(*replica))
    }

    /// Returns the replicas in the datacenter of a node.
    pub fn near(self, node: usize) -> impl Iterator<Item = usize> {
        self.key.replicas.iter().copied().filter(move |replica| self.history.is_near(*replica, node))
    }

    /// Returns true if the nodes can have had a reason to replace this replica's state of the key.
    fn is_behind(self, replica: usize) -> bool {
        self.history.restarts(replica).next().is_some()
            || self.key.writes.iter().any(|write| self.history.may_miss(self.key, write, replica))
    }
}

/// Returns true if the order of two writes of one key does not matter. A register has one writer, who orders them.
fn commute(one: &Write, other: &Write) -> bool {
    if !one.may_have_effect() || !other.may_have_effect() {
        return true;
    }
    // The other replicas remove a popped element by its value.
    let may_pop = |pop: &Write, element| !pop.is_acknowledged() || super::lists::popped(pop) == Some(element);
    match (one.action, other.action) {
        (Action::Push(element), Action::Pop) => !may_pop(other, element),
        (Action::Pop, Action::Push(element)) => !may_pop(one, element),
        (Action::Push(_) | Action::Acquire(_) | Action::Release(_), _) => false,
        (Action::Version(_) | Action::Transaction(_) | Action::Increment | Action::Pop, _) => true,
    }
}
