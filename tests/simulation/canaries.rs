//! Planted bugs, which show that the oracle's checks can fail. `node` plants them.
//! Owns: the cluster, clients and faults with which each bug shows in most seeds, and the messages that it must cause.
//!
//! No seed is written down here, because any change of the product shifts the random schedule of a run.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_ring::ConsistencyLevel;
use dynomite_tests::random::Random;

use crate::faults::Fault;
use crate::node::Levels;
use crate::workload::ClientBehaviour;
use crate::world::{Scenario, ring_node};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Canary {
    /// A peer's vote counts for another replica as well.
    DoubleVote,
    /// A reply that comes late is taken for the next one that is awaited.
    LateReply,
    /// A write that is answered with an error stays in the link to a replica that did not answer.
    LateWrite,
    /// One of four missed writes gets no hint.
    LostHint,
    /// Hints name the coordinator instead of the replica that missed the write, so healing discards writes.
    WrongHint,
    /// Each node takes the others for unreadable, and leads all keys itself.
    OwnLeader,
}

impl Canary {
    /// Returns a cluster of one datacenter with one node in each rack.
    pub fn scenario(self, random: &mut Random) -> Scenario {
        use ConsistencyLevel::{DcOne, DcSafeQuorum};
        let at = |millis| Moment(0) + Duration::from_millis(millis);
        let cut = |nodes, from, until| (at(from), Fault::Cut { nodes, until: at(until) });
        let isolate =
            |nodes: &[usize], from, until| (at(from), Fault::Partition { nodes: nodes.to_vec(), until: at(until) });
        let (racks, level, clients, faults) = match self {
            // Two of five replicas acknowledge writes, and the other three answer reads.
            Canary::DoubleVote => (5, DcSafeQuorum, vec![0, 1, 3, 4], vec![isolate(&[0, 1], 1000, 9000)]),
            Canary::LateReply => {
                // Node 0 reads from its peers. One of them is slow at any time, so the other one answers first.
                let hang = (at(500), Fault::DatastoreHangs { node: 0, until: at(10_000) });
                let delay = |second: u64| {
                    let (from, by) = (1 + second as usize % 2, Duration::from_millis(300));
                    (at(second * 1000), Fault::Delay { from, to: 0, by, until: at(second * 1000 + 500) })
                };
                (3, DcOne, vec![0, 0], [hang].into_iter().chain((1..10).map(delay)).collect())
            }
            Canary::LateWrite => {
                let faults = vec![isolate(&[0], 1000, 4000), isolate(&[1], 6000, 9000)];
                (3, DcSafeQuorum, vec![0, 0, 0, 1, 1], faults)
            }
            Canary::LostHint | Canary::WrongHint => (2, DcOne, vec![0, 0, 0], vec![cut((0, 1), 6000, 12_000)]),
            Canary::OwnLeader => (3, DcOne, vec![0, 1, 2, 0, 1, 2], Vec::new()),
        };
        // Healers would repair the damage of a late write.
        let heals = self != Canary::LateWrite;
        Scenario {
            nodes: (0..racks).map(|rack| ring_node(rack, (0, rack), 1, random)).collect(),
            levels: Levels { read: level, write: level, hot_keys: false, heals },
            habits: ClientBehaviour {
                pipeline_max: 2,
                pause: Duration::from_millis(150),
                // These clients also change their keys often, so that one hint decides about a key.
                asks_elsewhere: matches!(self, Canary::LateWrite | Canary::LostHint),
                transactions: self == Canary::WrongHint,
                tallies: self == Canary::WrongHint,
                contends: matches!(self, Canary::WrongHint | Canary::OwnLeader),
                ..ClientBehaviour::default()
            },
            clients,
            faults,
            hint_bytes_max: usize::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::{ANOTHER_KEY, Check};
    use crate::world::{self, Options};

    const SEEDS: u64 = 40;

    /// Requires a seed that fails with all of these messages, and passes without the bug.
    fn check(canary: Canary, messages: &[&str]) {
        let options = |is_planted| Options { canary: Some(canary), is_planted, ..Options::default() };
        let mut others = Vec::new();
        for seed in 0..SEEDS {
            let Err(failure) = crate::guarded(seed, options(true)) else { continue };
            if messages.iter().all(|message| failure.what.contains(message)) {
                println!("{canary:?} is found by seed {seed}: {}", failure.what);
                if let Err(failure) = world::run(seed, options(false)) {
                    panic!("seed {seed} fails without {canary:?} too: {}", failure.what);
                }
                return;
            }
            others.push(failure.what);
        }
        panic!("{canary:?} did not cause {messages:?} in {SEEDS} seeds; other failures: {others:#?}");
    }

    #[test]
    fn a_vote_that_counts_twice_is_found() {
        check(Canary::DoubleVote, &[Check::FreshRead.message()]);
    }

    #[test]
    fn a_reply_that_is_matched_wrongly_is_found() {
        check(Canary::LateReply, &[ANOTHER_KEY]);
    }

    #[test]
    fn a_failed_write_that_comes_behind_the_next_one_is_found() {
        check(Canary::LateWrite, &[Check::RegisterKept.message()]);
    }

    #[test]
    fn a_replica_that_does_not_get_what_it_has_missed_is_found() {
        check(Canary::LostHint, &[Check::ReplicasEqual.message()]);
    }

    #[test]
    fn healing_that_discards_writes_is_found() {
        let checks = [Check::RegisterKept, Check::IncrementsKept, Check::PushKept, Check::TransactionKept];
        check(Canary::WrongHint, &checks.map(Check::message));
    }

    #[test]
    fn two_leaders_of_a_queue_and_a_lock_are_found() {
        check(Canary::OwnLeader, &[Check::PoppedOnce.message(), Check::OneHolder.message()]);
    }
}
