//! Reads from the handshakes how the other members replicate, and says which side yields if they disagree.
//!
//! Each node names the `Basis` of its mode. A mode is the cluster's once all members have had it together, and a node passes
//! that on to the nodes that follow it.
//!
//! | the log is | plain replication is | the side that yields |
//! |---|---|---|
//! | any | ordered, an earlier release's, or the cluster's | the log |
//! | a node's own choice | a node's own choice | the log, which may have begun only because its nodes were empty |
//! | the cluster's | the own choice of most members | the log, which they may have left while its nodes were away |
//! | the cluster's | the own choice of other members | these members, which are unready until they can join the log |

use dynomite_base::log::shown;
use dynomite_ring::Node;
use dynomite_state::identity::address_of;
use dynomite_state::{Basis, Replicates, Rule};

use crate::environment::ModeEnvironment;

/// The modes of the members that this node reaches.
#[derive(Default)]
pub struct Members {
    /// The number of members, with this node.
    count: usize,
    /// A reason against the log that every node must follow.
    pub order: Option<String>,
    /// The members that are plain by their own choice.
    pub lone: Vec<String>,
    /// The members with the log, and those of them that have examined their datastores.
    logs: usize,
    examined_logs: usize,
    /// A member has the log of the whole cluster.
    pub has_clusters_log: bool,
}

impl Members {
    pub fn of(cluster: &dyn ModeEnvironment) -> Members {
        let (topology, verifier) = (cluster.topology(), cluster.verifier());
        let mut members = Members { count: topology.nodes().count(), ..Members::default() };
        for (_, node) in topology.nodes().skip(1).filter(|(_, node)| cluster.peer(node).has_links) {
            let address = address_of(node);
            let has_no_log = || format!("{} has no log", shown(&address));
            match verifier.mode_at(&address) {
                Some((Replicates::PlainForNow, Some(Basis::Own))) => members.lone.push(has_no_log()),
                None | Some((Replicates::Plain | Replicates::PlainForNow, _)) => {
                    members.order.get_or_insert_with(has_no_log);
                }
                Some((Replicates::Log, _)) if !verifier.reads_log_of(&address) => {
                    members.order.get_or_insert(format!("{} uses a newer version of the log", shown(&address)));
                }
                Some((Replicates::Log, basis)) => {
                    members.logs += 1;
                    members.examined_logs += usize::from(basis >= Some(Basis::Own));
                    members.has_clusters_log |= basis == Some(Basis::Cluster) && Rule::ClustersLog.holds();
                }
                Some((Replicates::Undecided, _)) => {}
            }
        }
        members
    }

    pub fn has_log(&self) -> bool {
        self.logs > 0
    }

    /// Returns true if all other members have the log, and none may yet find keys from before it.
    pub fn have_all_log(&self) -> bool {
        self.examined_logs + 1 == self.count && Rule::ClustersLog.holds()
    }

    pub fn are_all_plain(&self) -> bool {
        self.lone.len() + 1 == self.count
    }

    /// Returns true if most members are plain by their own choice. `is_lone`: this node counts among them.
    pub fn are_most_lone(&self, is_lone: bool) -> bool {
        2 * (self.lone.len() + usize::from(is_lone)) > self.count
    }

    /// Returns why this node cannot have the log. `is_clusters`: its log is known to be the cluster's.
    pub fn objection(&self, is_clusters: bool) -> Option<String> {
        let yields = !is_clusters || self.are_most_lone(false);
        self.order.as_ref().or(self.lone.first().filter(|_| yields)).cloned()
    }
}

/// Repeats the handshake with the members that had not chosen in the last one, and with those that `selects` names.
pub fn ask_again(cluster: &dyn ModeEnvironment, selects: impl Fn(&Node, Replicates, Option<Basis>) -> bool) {
    let topology = cluster.topology();
    let is_asked = |node: &Node| {
        let (replicates, basis) = cluster.verifier().mode_at(&address_of(node)).unwrap_or_default();
        cluster.peer(node).has_links && (replicates == Replicates::Undecided || selects(node, replicates, basis))
    };
    cluster.nodes(&topology.nodes().skip(1).filter(|(_, node)| is_asked(node)).collect::<Vec<_>>());
}
