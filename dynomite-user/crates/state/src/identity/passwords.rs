//! How a node shows that it knows the clients' password, where no certificate identifies it.
//!
//! A caller sends a digest of each of its passwords, and only after it has accepted the callee's `Hello`. The digest keeps out
//! hosts that have no secret. It is no protection against a host that reads the link, which sees the data anyway.

use dynomite_ring::Topology;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::hello::Hello;
use super::{Verifier, address_of};

/// The proof that a caller must show before it gets or changes any data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owed {
    Nothing,
    /// It has the address of a member, as C nodes do. If it shakes hands as a new node, it needs the password all the same.
    PasswordIfNew,
    Password,
}

impl Verifier {
    pub fn set_passwords<'a>(&self, passwords: impl Iterator<Item = &'a str>) {
        let digest = |password| Sha256::new().chain_update("dynomite peer\n").chain_update(password).finalize();
        self.state().proofs = passwords.map(|password| base16ct::lower::encode_string(&digest(password))).collect();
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
