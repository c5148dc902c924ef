//! Decides when a node that has started knows the ring. Until then it routes no request (`state::fence`).
//!
//! With only its seeds, a node takes the ranges of its other neighbours for its own, and would acknowledge writes that no other node
//! finds. An answer is not always enough: the seed may have just started as well. So a node knows the ring when
//!
//! 1. it has the table of a node that knows the ring, or
//! 2. all nodes that it has heard of have answered, as in a new cluster, or
//! 3. it has tried to ask the others, and a member has answered that knows no node that `dyn_seeds` lacks, as when a cluster starts without one of its nodes, or
//! 4. it has saved members or the list of a seed provider, and has tried to ask, or
//! 5. it has no seed, and no former peer has called for some seconds.

use std::collections::BTreeSet;
use std::time::Duration;

use dynomite_ring::{PeerId, Topology};

/// A node without seeds waits so long. Its former peers connect within a second, and send gossip within another one.
const CALLERS_TIMEOUT: Duration = Duration::from_millis(2500);

/// How well the sender of a table knows the ring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RingKnowledge {
    #[default]
    Known,
    /// It has just started, and may lack members or have old tokens.
    Starting,
    /// A transfer is changing the ring, and members may disagree: see `replication::range_transfer`.
    Switching,
}

/// A list of the members besides `dyn_seeds`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberList {
    None,
    /// The seed provider has not answered yet.
    Awaited,
    Loaded,
    /// The saved ring may be old. Only rules 1 and 2 count.
    InDoubt,
}

pub struct Discovery {
    pub list: MemberList,
    /// Members with smaller ids were known at the start.
    configured: usize,
    pub answered: BTreeSet<PeerId>,
    has_known_table: bool,
    /// Only rule 1 counts then.
    pub has_seen_switch: bool,
}

impl Discovery {
    pub fn new(topology: &Topology, list: MemberList) -> Discovery {
        Discovery {
            list,
            configured: topology.ids(),
            answered: BTreeSet::new(),
            has_known_table: false,
            has_seen_switch: false,
        }
    }

    /// `sender`: `None` if it is no member.
    pub fn on_table(&mut self, sender: Option<PeerId>, knowledge: RingKnowledge) {
        self.answered.extend(sender);
        self.has_seen_switch |= knowledge == RingKnowledge::Switching;
        self.has_known_table |= knowledge == RingKnowledge::Known;
    }

    /// Returns true if other nodes have confirmed the ring: rules 1 and 2.
    pub fn is_confirmed(&self, topology: &Topology) -> bool {
        self.has_known_table
            || !self.has_seen_switch
                && !topology.is_alone()
                && topology.nodes().skip(1).all(|(peer, _)| self.answered.contains(&peer))
    }

    /// `has_tried`: a round of gossip has ended.
    pub fn knows_ring(&self, topology: &Topology, uptime: Duration, has_tried: bool) -> bool {
        let has_answer = !self.answered.is_empty();
        self.is_confirmed(topology)
            || match self.list {
                _ if self.has_seen_switch => false,
                MemberList::Loaded => has_answer || has_tried || topology.is_alone() || uptime > CALLERS_TIMEOUT,
                MemberList::None if self.configured == 1 => uptime > CALLERS_TIMEOUT,
                MemberList::None | MemberList::Awaited => {
                    has_answer && topology.ids() == self.configured && (has_tried || uptime > CALLERS_TIMEOUT)
                }
                MemberList::InDoubt => false,
            }
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::topology::sketch;

    use super::RingKnowledge::{Known, Starting};
    use super::*;

    /// `nodes`: how many were configured, and how many are known now. `answers`: those of the first peers.
    fn knows(nodes: (usize, usize), list: MemberList, answers: &[RingKnowledge], seconds: u64) -> bool {
        let ring = |count| sketch(&(0..count).map(|token| format!("a/r:{token} ")).collect::<String>());
        let mut discovery = Discovery::new(&ring(nodes.0), list);
        (1..).zip(answers).for_each(|(peer, knowledge)| discovery.on_table(Some(PeerId(peer)), *knowledge));
        discovery.knows_ring(&ring(nodes.1), Duration::from_secs(seconds), seconds > 0)
    }

    #[test]
    fn a_seed_that_waits_for_its_own_seed_is_not_enough() {
        assert!(!knows((2, 2), MemberList::None, &[], 99));
        assert!(!knows((2, 3), MemberList::None, &[Starting], 99));
        assert!(knows((2, 3), MemberList::None, &[Known], 0));
        assert!(!knows((2, 2), MemberList::Loaded, &[RingKnowledge::Switching], 99));
    }

    #[test]
    fn a_whole_cluster_starts() {
        assert!(knows((2, 3), MemberList::None, &[Starting, Starting], 0));
        assert_eq!([0, 1].map(|seconds| knows((3, 3), MemberList::None, &[Starting], seconds)), [false, true]);
        assert_eq!([1, 2].map(|count| knows((3, 3), MemberList::InDoubt, &vec![Starting; count], 99)), [false, true]);
        assert_eq!([0, 1].map(|seconds| knows((3, 3), MemberList::Loaded, &[], seconds)), [false, true]);
        assert_eq!([1, 3].map(|seconds| knows((1, 1), MemberList::None, &[], seconds)), [false, true]);
        assert!(!knows((1, 1), MemberList::Awaited, &[], 99));
    }
}
