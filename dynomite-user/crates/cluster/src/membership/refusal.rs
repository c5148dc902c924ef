//! The reasons for which a node does not get the place that it claims, as the operator reads them.

use std::fmt;

use dynomite_ring::TopologyError;

/// Why a claim is not followed. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimRefusal {
    /// Another node has this token in its rack, and works.
    Taken {
        place: String,
        holder: String,
        claimant: String,
    },
    /// Two nodes of one list have this token, and none of them has it so far.
    Contested {
        place: String,
        claimants: [String; 2],
    },
    /// The address is that of this node, with another place.
    Own {
        address: String,
    },
    /// The node at the address of a member has a place in another rack, which no member has.
    OtherRack {
        address: String,
        place: String,
        known: String,
    },
    /// No node at this address has confirmed the place, and too few members know it.
    Unconfirmed {
        address: String,
        named_by: String,
    },
    Invalid(TopologyError),
}

impl fmt::Display for ClaimRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClaimRefusal::Taken { place, holder, claimant } => write!(
                f,
                "{claimant} has {place} of {holder}, which works: {holder} stays; stop one of them, or give it another token"
            ),
            ClaimRefusal::Contested { place, claimants: [one, other] } => {
                write!(
                    f,
                    "{one} and {other} both have {place}: a member keeps it, a new node is not used; give one another token"
                )
            }
            ClaimRefusal::Own { address } => {
                write!(f, "{address} is this node itself, listed with another datacenter, rack or token than its own")
            }
            ClaimRefusal::OtherRack { address, place, known } => write!(
                f,
                "{address} has {place}, but the member at this address has {known}: correct its configuration, or stop it \
                 and use `dynomite admin remove {address}` if that member is gone"
            ),
            ClaimRefusal::Unconfirmed { address, named_by } => write!(
                f,
                "{address}, which {named_by} names, has not confirmed its rack and tokens: it gets no range until it does"
            ),
            ClaimRefusal::Invalid(problem) => write!(f, "{problem}"),
        }
    }
}
