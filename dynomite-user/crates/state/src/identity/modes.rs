//! The basis of this node's mode, and what handshakes have shown of the modes of other nodes. `dynomite_mode` has the rules.

use super::hello::{Basis, Hello, Replicates};
use super::{Verifier, VerifierState};

impl Verifier {
    pub fn announce(&self, replicates: Replicates, basis: Basis) {
        let mut state = self.state();
        (state.replicates, state.basis) = (replicates, Some(basis));
    }

    pub fn basis(&self) -> Option<Basis> {
        self.state().basis
    }

    /// Returns true if the node still replicates in this way, and had a weaker basis.
    pub fn raise_basis(&self, replicates: Replicates, basis: Basis) -> bool {
        let mut state = self.state();
        let is_raised = state.replicates == replicates && state.basis < Some(basis);
        state.basis = if is_raised { Some(basis) } else { state.basis };
        is_raised
    }

    /// Like `replicates_at`, with the basis of the same handshake.
    pub fn mode_at(&self, address: &str) -> Option<(Replicates, Option<Basis>)> {
        self.state().verified.get(address).map(|peer| (peer.replicates.clone(), peer.basis))
    }

    pub fn set_has_one_database(&self, has_one_database: bool) {
        self.state().has_one_database = has_one_database;
    }

    pub fn has_one_database_at(&self, address: &str) -> bool {
        self.state().verified.get(address).is_some_and(|peer| peer.has_one_database)
    }

    /// Returns true if a node of another rack has shown the log of the whole cluster since the last call.
    pub fn take_met_log(&self) -> bool {
        std::mem::take(&mut self.state().has_met_log)
    }

    /// Announces an order of `admin resolve`, and forgets those of earlier handshakes.
    pub fn begin_resolution(&self) {
        let mut state = self.state();
        state.resolutions += 1;
        state.verified.values_mut().for_each(|peer| peer.is_resolving = false);
    }

    pub fn end_resolution(&self) {
        self.state().resolutions -= 1;
    }

    pub fn is_resolving_at(&self, address: &str) -> bool {
        self.state().verified.get(address).is_some_and(|peer| peer.is_resolving)
    }
}

impl VerifierState {
    pub(super) fn record_mode(&mut self, own: &Hello, theirs: &Hello) {
        let has_clusters_log = (&theirs.replicates, theirs.basis) == (&Replicates::Log, Some(Basis::Cluster));
        self.has_met_log |= has_clusters_log && !theirs.place.is_in_rack_of(&own.place);
    }
}
