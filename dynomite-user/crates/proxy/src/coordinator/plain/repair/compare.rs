//! Compares the replies of a key's replicas: finds the newest one, and the replicas that are outdated.
//! Owns: nothing. Knows nothing of: how a replica is repaired.
//!
//! A replica that replies `Unknown` has no record of the key. Either it missed every write, or its records are lost: it
//! was emptied, or the key expired or was removed long ago. It gets the newest value if most racks of one datacenter
//! have it, or, once all replicas have replied, if most racks in the datacenter that has it do not contradict it.

use dynomite_protocol::Reply;
use dynomite_protocol::resp::repair::{KeyStatus, TimedValue};
use dynomite_ring::PeerId;
use smallvec::SmallVec;

use crate::coordinator::plan::route::{Target, TargetRole};
use crate::coordinator::run::gather::Gather;

/// Chooses one of the replies to a read; called by `Gather`. Returns `None` if their times do not decide, or not before
/// more replies arrive. With `last`, no more replies will arrive.
pub fn newest(answers: &[&[u8]], quorum: usize, last: bool) -> Option<usize> {
    let known: SmallVec<(usize, TimedValue<'_>), 8> = answers
        .iter()
        .enumerate()
        .filter_map(|(at, answer)| Some((at, TimedValue::of(answer).filter(|held| held.status != KeyStatus::Unknown)?)))
        .collect();
    let count = |at: usize| answers.iter().filter(|answer| **answer == answers[at]).count();
    let (first, _) = known.first()?;
    if known.iter().all(|(at, _)| answers[*at] == answers[*first]) {
        // Replicas without a record do not contradict it, unless they are the majority.
        let is_outvoted = (0..answers.len()).any(|at| count(at) >= quorum);
        return (last && !is_outvoted).then_some(*first);
    }
    let age = known.iter().map(|(_, held)| age(held)).max()?;
    // Farthest first: `max_by_key` returns the last one of several equal replies, which then is the nearest.
    let of_that_age = || known.iter().rev().filter(|(_, held)| self::age(held) == age).map(|(at, _)| *at);
    // Different replies with the same time: one that a majority has may have been acknowledged. Without a majority
    // every node must choose the same one.
    let best = of_that_age().max_by_key(|at| (count(*at), answers[*at]))?;
    let is_clear = of_that_age().all(|at| answers[at] == answers[best]) || count(best) >= quorum;
    (is_clear || last).then_some(best)
}

/// Orders replies by age, the newest last. A key expires or is evicted on one replica before the others: its value is
/// still the newest.
fn age(held: &TimedValue<'_>) -> (u64, bool) {
    (held.time, held.status != KeyStatus::Gone)
}

/// Returns the reply for the client: the newest one of all datacenters, or `winner`, which was chosen by the
/// consistency level.
pub(crate) fn newest_of_all<'a>(gather: &'a Gather, winner: Reply<'a>) -> &'a [u8] {
    let answers = ValidReplies::of(gather);
    let newest = newest(&answers.frames, answers.frames.len(), false);
    let newest = newest.or_else(|| {
        // A datacenter without a record of the key has missed its writes if another datacenter has it.
        TimedValue::of(winner.frame).filter(|held| held.status == KeyStatus::Unknown && held.is_nothing())?;
        let known = (0..answers.frames.len()).find(|at| answers.held(*at).is_some())?;
        answers.is_uncontradicted(known).then_some(known)
    });
    newest.map_or(winner.frame, |at| answers.frames[at])
}

/// Replicas that do not have the newest value.
pub struct StaleReplicas {
    /// A replica that has the newest value.
    pub source: PeerId,
    pub behind: Vec<Lagging>,
    /// Some of them have a different value with the same time.
    pub is_tie: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Lagging {
    pub peer: PeerId,
    /// It replied without a value.
    pub has_nothing: bool,
}

/// Compares all replies so far, from all datacenters. `repaired` contains the numbers of replicas that were already
/// sent the value with that time; new ones are added.
pub fn behind(gather: &Gather, repaired: &mut SmallVec<(u8, u64), 4>) -> Option<StaleReplicas> {
    let answers = ValidReplies::of(gather);
    let ValidReplies { numbers, frames, .. } = &answers;
    if frames.iter().all(|frame| is_same(frame, frames[0])) {
        return None;
    }
    let all = 0..frames.len();
    let source = newest(frames, answers.voters(None) / 2 + 1, !gather.is_waiting()).or_else(|| {
        all.clone().find(|at| answers.held(*at).is_some() && answers.is_held_by_most(*at, answers.datacenter_of(*at)))
    })?;
    let newest = answers.held(source)?;
    let mut found = StaleReplicas { source: answers.peer_of(source), behind: Vec::new(), is_tie: false };
    for at in all {
        let Some(other) = TimedValue::of(frames[at]) else { continue };
        let has_nothing = other.is_nothing();
        let is_behind = match other.status {
            KeyStatus::Unknown => {
                let is_held = || answers.is_held_by_most(source, answers.datacenter_of(at));
                other.value != newest.value && (is_held() || answers.is_uncontradicted(source))
            }
            // A key that expired elsewhere need not be removed where it does not exist.
            _ if newest.status == KeyStatus::Gone && has_nothing => false,
            _ => !is_same(frames[at], frames[source]),
        };
        if is_behind && !repaired.contains(&(numbers[at], newest.time)) {
            repaired.push((numbers[at], newest.time));
            found.is_tie |= other.time == newest.time && other.status != KeyStatus::Gone;
            found.behind.push(Lagging { peer: answers.peer_of(at), has_nothing });
        }
    }
    (!found.behind.is_empty()).then_some(found)
}

/// The replies to one request that are not errors.
struct ValidReplies<'a> {
    targets: &'a [Target],
    /// The number of the target that sent each reply.
    numbers: SmallVec<u8, 8>,
    frames: SmallVec<&'a [u8], 8>,
}

impl<'a> ValidReplies<'a> {
    fn of(gather: &'a Gather) -> ValidReplies<'a> {
        let good = gather.answers().filter(|(_, reply)| !reply.is_error);
        let (numbers, frames) = good.map(|(number, reply)| (number, reply.frame)).unzip();
        ValidReplies { targets: &gather.plan().targets, numbers, frames }
    }

    fn peer_of(&self, at: usize) -> PeerId {
        self.targets[usize::from(self.numbers[at])].peer
    }

    fn datacenter_of(&self, at: usize) -> u8 {
        self.targets[usize::from(self.numbers[at])].datacenter
    }

    /// Returns `None` for a replica without a record of the key.
    fn held(&self, at: usize) -> Option<TimedValue<'a>> {
        TimedValue::of(self.frames[at]).filter(|held| held.status != KeyStatus::Unknown)
    }

    /// Returns the number of racks that vote, in one datacenter or in all.
    fn voters(&self, datacenter: Option<u8>) -> usize {
        let voters = self.targets.iter().filter(|target| target.role == TargetRole::Vote);
        voters.filter(|target| datacenter.is_none_or(|datacenter| target.datacenter == datacenter)).count()
    }

    fn is_held_by_most(&self, at: usize, datacenter: u8) -> bool {
        self.are_most(datacenter, |other| is_same(self.frames[other], self.frames[at]))
    }

    /// Returns true if every replica has replied, and most racks of the datacenter of this reply have a record of the
    /// key.
    fn is_uncontradicted(&self, at: usize) -> bool {
        let have_all_answered = self.numbers.len() == self.voters(None);
        have_all_answered && !self.are_most(self.datacenter_of(at), |other| self.held(other).is_none())
    }

    fn are_most(&self, datacenter: u8, is_meant: impl Fn(usize) -> bool) -> bool {
        let meant = (0..self.frames.len()).filter(|at| self.datacenter_of(*at) == datacenter && is_meant(*at));
        meant.count() > self.voters(Some(datacenter)) / 2
    }
}

/// `Gather` stores equal replies of a datacenter once, so these need not be compared byte by byte.
fn is_same(one: &[u8], other: &[u8]) -> bool {
    std::ptr::eq(one, other) || one == other
}
