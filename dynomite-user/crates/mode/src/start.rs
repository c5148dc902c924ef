//! Decides before the workers start whether the node is plain, or must choose.

use dynomite_base::Moment;
use dynomite_ring::Topology;
use dynomite_state::{Basis, Mode, Replicates, Verifier};

/// The mode that the configuration asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Configured {
    Auto,
    Log,
    Plain,
    /// The datastore or another option rules out the log, so the node does not even end a provisional one.
    Never,
}

/// The facts that a node knows before it has connections.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    pub configured: Configured,
    pub has_seed_provider: bool,
    pub gossips: bool,
    /// The members file was read, and has all members that gossip had named.
    pub has_saved_members: bool,
    pub has_log_files: bool,
    /// The files have `Note::ClustersLog`. With `Configured::Plain` such a node must not start.
    pub had_clusters_log: bool,
}

impl Start {
    /// Makes the mode `Phase::Undecided`, unless the configuration or the ring at the start rule out the log.
    pub fn begin(self, mode: &Mode, verifier: &Verifier, topology: &Topology, now: Moment) {
        if self.may_have_log(topology) {
            mode.begin_to_choose(self.configured == Configured::Log || self.had_clusters_log, now);
            verifier.announce(Replicates::Undecided, if self.had_clusters_log { Basis::Cluster } else { Basis::Guess });
            if self.configured == Configured::Plain {
                mode.object(|| "this node has replication: plain".to_owned(), now);
            }
        } else if self.configured == Configured::Auto {
            verifier.announce(Replicates::PlainForNow, Basis::Own);
        }
    }

    /// Returns true if a failure can leave members out of the node's ring, without any operator having removed them.
    pub(crate) fn may_lack_members(self) -> bool {
        self.has_seed_provider || self.gossips && !self.has_saved_members
    }

    fn may_have_log(self, topology: &Topology) -> bool {
        match self.configured {
            Configured::Never => false,
            // The writer delivers the last entries of a provisional log.
            Configured::Plain => self.has_log_files,
            Configured::Log => true,
            // The only rack may have the log, too, and seeds may know further racks.
            Configured::Auto => !topology.is_alone() || self.may_lack_members() || self.has_log_files,
        }
    }
}
