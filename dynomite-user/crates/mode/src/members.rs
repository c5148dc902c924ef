//! Reads from the handshakes how the other members replicate, and says which side yields if they disagree.
//!
//! | the log is | the side that yields |
//! |---|---|
//! | provisional | the log, to any plain member |
//! | the cluster's | the plain nodes, which are unready until they can join the log |
//! | the cluster's, and outvoted | neither: the nodes with the log keep it, and are unready |
//!
//! A log is *outvoted* if most members serve with plain replication, and one of them has chosen that without seeing the log. The
//! log may then be a leftover, such as an old disk or a node that was not detached, and must not stop a working cluster.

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
    /// The addresses of the plain members.
    plain: Vec<String>,
    /// The number of those among them that could have the log.
    plain_for_now: usize,
    /// The members with the log, and those of them that have examined their datastores.
    logs: usize,
    examined_logs: usize,
    /// A member has the log of the whole cluster.
    has_clusters_log: bool,
    /// A member has a log that serves further databases, or is about to open one.
    pub serve_further_databases: bool,
}

impl Members {
    pub fn of(cluster: &dyn ModeEnvironment) -> Members {
        let (topology, verifier) = (cluster.topology(), cluster.verifier());
        let mut members = Members { count: topology.nodes().count(), ..Members::default() };
        for (_, node) in topology.nodes().skip(1).filter(|(_, node)| cluster.peer(node).has_links) {
            let address = address_of(node);
            let mode = verifier.mode_at(&address);
            members.serve_further_databases |= matches!(mode, Some((Replicates::Log, _) | (_, Some(Basis::Cluster))))
                && !verifier.has_one_database_at(&address);
            match mode {
                None | Some((Replicates::Plain, _)) => members.plain.push(address),
                Some((Replicates::PlainForNow, _)) => {
                    members.plain.push(address);
                    members.plain_for_now += 1;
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

    /// Returns true if all other members are plain, or one of them can never have the log.
    pub fn are_plain_cluster(&self) -> bool {
        self.plain.len() + 1 == self.count || self.plain.len() > self.plain_for_now
    }

    /// `own`: how this node replicates, or would without the log.
    pub fn outvote_log(&self, own: &Replicates) -> bool {
        let is_plain = matches!(own, Replicates::Plain | Replicates::PlainForNow);
        2 * (self.plain.len() + usize::from(is_plain)) > self.count
            && (self.plain_for_now > 0 || *own == Replicates::PlainForNow)
    }

    /// Returns true if a member has the cluster's log, and that is not outvoted.
    pub fn require_log(&self, own: &Replicates) -> bool {
        self.has_clusters_log && !self.outvote_log(own)
    }

    /// Returns why this node cannot have a provisional log.
    pub fn objection(&self) -> Option<String> {
        self.plain.first().map(|address| format!("{} has no log", shown(address)))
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
