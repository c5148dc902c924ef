//! Tries every order of the steps of a transfer, with a driver that may be cut off or restarted at any of them. The nodes are a model;
//! `may_open` is that of the daemon.

use std::collections::HashSet;

use super::{DriverStatus, may_open};

const OLD: u64 = 1;
const NEW: u64 = 2;
const MEMBERS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransferBug {
    /// As a write pause does.
    FenceExpires,
    CopiesBeforeFence,
    OpensWithoutDriver,
    OpensBeforeAllAgree,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum DriverPhase {
    Fences,
    HasCopied,
    HasSwitched,
    Opens,
    /// It has given up, or was restarted.
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct TransferModel {
    phase: DriverPhase,
    driver_ring: u64,
    rings: [u64; MEMBERS],
    fences: [bool; MEMBERS],
    /// The ring whose owner alone has the last write. `None`: both copies are equal.
    newest: Option<u64>,
}

impl TransferModel {
    /// Returns true if a member serves the range from a copy that lacks a write.
    fn serves_stale_copy(&self) -> bool {
        (0..MEMBERS).any(|member| !self.fences[member] && self.newest.is_some_and(|ring| ring != self.rings[member]))
    }

    /// Returns the states after each possible event.
    fn successors(self, bug: Option<TransferBug>) -> Vec<TransferModel> {
        use DriverPhase::{Ended, Fences, HasCopied, HasSwitched, Opens};
        let (mut next, is_fenced) = (Vec::new(), self.fences == [true; MEMBERS]);
        let mut event = |is_possible: bool, change: &dyn Fn(&mut TransferModel)| {
            let mut state = self;
            change(&mut state);
            next.extend(is_possible.then_some(state));
        };
        let may_copy = is_fenced || bug == Some(TransferBug::CopiesBeforeFence);
        let all_agree = self.rings == [NEW; MEMBERS] || bug == Some(TransferBug::OpensBeforeAllAgree);
        event(self.phase == Fences && may_copy, &|state| (state.phase, state.newest) = (HasCopied, None));
        event(self.phase == HasCopied && is_fenced, &|state| (state.phase, state.driver_ring) = (HasSwitched, NEW));
        event(self.phase == HasSwitched && all_agree, &|state| state.phase = Opens);
        event(true, &|state| state.phase = Ended);
        let answer = if self.phase == Ended { DriverStatus::Ended(self.driver_ring) } else { DriverStatus::Drives };
        let silence = if bug == Some(TransferBug::OpensWithoutDriver) {
            DriverStatus::Removed
        } else {
            DriverStatus::Unreachable
        };
        let opens = self.phase == Opens
            || bug == Some(TransferBug::FenceExpires)
            || [answer, silence].into_iter().any(|status| may_open(OLD, &self.rings, status));
        for member in 0..MEMBERS {
            event(matches!(self.phase, Fences | HasCopied), &|state| state.fences[member] = true);
            event(opens, &|state| state.fences[member] = false);
            // A write, gossip, and a restart after which the driver takes the place that this member remembers.
            event(!self.fences[member], &|state| state.newest = Some(state.rings[member]));
            event(true, &|state| state.rings[member] = state.driver_ring);
            event(true, &|state| (state.phase, state.driver_ring) = (Ended, state.rings[member]));
        }
        next
    }
}

fn reachable_states(bug: Option<TransferBug>) -> HashSet<TransferModel> {
    let (rings, fences) = ([OLD; MEMBERS], [false; MEMBERS]);
    let mut open =
        vec![TransferModel { phase: DriverPhase::Fences, driver_ring: OLD, rings, fences, newest: Some(OLD) }];
    let mut seen = HashSet::new();
    while let Some(state) = open.pop() {
        if seen.insert(state) {
            open.extend(state.successors(bug));
        }
    }
    seen
}

#[test]
fn no_member_serves_a_copy_that_lacks_a_write() {
    let states = reachable_states(None);
    assert_eq!(states.iter().find(|state| state.serves_stale_copy()), None);
    assert!(states.iter().any(|state| state.newest == Some(NEW) && state.fences == [false; MEMBERS]));
}

#[test]
fn planted_bugs_are_found() {
    use TransferBug::{CopiesBeforeFence, FenceExpires, OpensBeforeAllAgree, OpensWithoutDriver};
    for bug in [FenceExpires, CopiesBeforeFence, OpensWithoutDriver, OpensBeforeAllAgree] {
        assert!(reachable_states(Some(bug)).iter().any(TransferModel::serves_stale_copy), "{bug:?}");
    }
}
