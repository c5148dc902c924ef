//! A transfer: ranges change their owners in a cluster with one rack, where no replica has their keys.
//! Owns: which keys move, and when a member may end its fence. `driver` takes the steps, `keys` copies, and `member` has the threads of every node that takes part.
//!
//! The node that joins, moves or leaves is the **driver**. It needs all members, and each of them takes part in one transfer at a time.
//!
//! 1. **Copy.** The old owners serve. Their datastores report every key that changes (`CLIENT TRACKING`), whoever changes it. The driver
//!    deletes what the new owners have in these ranges, copies all keys, and copies the changed ones again until few are left.
//! 2. **Fence.** Every member holds the requests for these ranges (`state::fence`); its fast path is off since step 1. A write pause
//!    shows when no write is under way any more. The driver copies the last changes. Both copies are equal now.
//! 3. **Switch.** The driver checks that all fences still stand, and changes its own entry in gossip.
//! 4. **Open.** When *all* members route by the new ring, the fences end. The driver deletes the old copies.
//!
//! **Why it is exact.** States of keys are copied, not commands, so nothing is executed twice. A write before the fence reaches only the old
//! owner, and is copied afterwards. A write after the fence reaches only the new owner, because no fence ends while two members have
//! different rings. A write pause alone would not do: it expires, and a member that has not learned of the switch would write to the old owner.
//!
//! **When something fails.** Before step 3 the old owners have everything, and the driver begins again. From step 3 until the first fence
//! ends both copies are equal, so either ring is right if all use the same. A member that has lost the driver therefore asks the others,
//! and ends its fence when all agree and the driver cannot switch any more (`may_open`). Until then these ranges are not served.
//!
//! A node that restarts has no fence. It serves no key until it has the table of a member without one (`gossip::discovery`). It also keeps
//! the ring that it has saved, or else the place that the members remember, whatever its configuration says, because the keys are where that ring has them.

pub(crate) mod driver;
mod keys;
pub(crate) mod member;
#[cfg(test)]
mod simulation;

/// The answer of a driver to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverStatus {
    Drives,
    /// It has given the transfer up or was restarted, and has this ring.
    Ended(u64),
    Unreachable,
    /// An operator says that it will not come back.
    Removed,
}

/// Returns true if a member may end its fence by itself. `before`: the ring at the begin. `rings`: those of all members but the driver.
pub(crate) fn may_open(before: u64, rings: &[u64], driver: DriverStatus) -> bool {
    let agreed = rings.first().filter(|first| **first != 0 && rings.iter().all(|ring| ring == *first));
    agreed.is_some_and(|ring| match driver {
        DriverStatus::Drives => false,
        DriverStatus::Ended(own) => own == *ring,
        // With the old ring it may have switched, and tell the members later.
        DriverStatus::Unreachable => *ring != before,
        DriverStatus::Removed => true,
    })
}

#[cfg(test)]
mod tests {

    use super::DriverStatus::{Drives, Ended, Removed, Unreachable};
    use super::*;

    #[test]
    fn a_fence_ends_when_all_agree_and_the_ring_is_final() {
        let opens = |rings: [u64; 2]| {
            [Drives, Ended(1), Ended(2), Unreachable, Removed].map(|driver| may_open(1, &rings, driver))
        };
        assert_eq!(opens([1, 1]), [false, true, false, false, true]);
        assert_eq!(opens([2, 2]), [false, false, true, true, true]);
        assert_eq!([opens([1, 2]), opens([0, 0])], [[false; 5]; 2]);
    }
}
