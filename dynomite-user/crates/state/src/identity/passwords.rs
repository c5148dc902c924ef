//! How a node shows that it knows the clients' password, where no certificate identifies it.
//!
//! A caller sends a digest of each of its passwords, and only after it has accepted the callee's `Hello`. The digest keeps out
//! hosts that have no secret. It is no protection against a host that reads the link, which sees the data anyway.
//!
//! A caller counts a link as open without a further reply. So a callee's `Hello` lists the attempts that it has refused.

use dynomite_ring::Topology;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::hello::Hello;
use super::{Verifier, address_of};

const ATTEMPTS_MAX: usize = 32;

/// The proof that a caller must show before it gets or changes any data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owed {
    Nothing,
    /// It has the address of a member, as C nodes do. If it shakes hands as a new node, it needs the password all the same.
    PasswordIfNew,
    Password,
}

impl Verifier {
    /// `attempt` must differ from that of the node's earlier passwords and processes.
    pub fn set_passwords<'a>(&self, passwords: impl Iterator<Item = &'a str>, attempt: u64) {
        let digest = |password| Sha256::new().chain_update("dynomite peer\n").chain_update(password).finalize();
        let proofs = passwords.map(|password| base16ct::lower::encode_string(&digest(password))).collect();
        let mut state = self.state();
        (state.proofs, state.attempt, state.refused_attempts) = (proofs, attempt, Vec::new());
    }

    pub(super) fn refuse_attempt(&self, caller: &Hello, topology: &Topology) {
        let (refused, attempt) = (&mut self.state().refused_attempts, (topology.epoch(), caller.attempt));
        if caller.attempt != 0 && !refused.contains(&attempt) {
            refused.insert(0, attempt);
            refused.truncate(ATTEMPTS_MAX);
        }
    }

    /// A change of the members may have admitted a caller, so earlier refusals do not count.
    pub(super) fn refused_attempts(&self, topology: &Topology) -> Vec<u64> {
        let state = self.state();
        state.refused_attempts.iter().filter(|(epoch, _)| *epoch == topology.epoch()).map(|(_, one)| *one).collect()
    }

    pub(super) fn has_shown(&self, owed: Owed, caller: &Hello, topology: &Topology) -> bool {
        let own = &self.state().proofs;
        let is_own = |proof: &String| own.iter().any(|own| own.as_bytes().ct_eq(proof.as_bytes()).into());
        let is_member = || {
            caller.place.member_in(topology).is_some()
                || topology.nodes().any(|(_, node)| address_of(node) == caller.profile.address)
        };
        match owed {
            Owed::Nothing => true,
            Owed::PasswordIfNew if own.is_empty() || is_member() => true,
            Owed::PasswordIfNew | Owed::Password => caller.proofs.iter().any(is_own),
        }
    }
}
