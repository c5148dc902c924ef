//! Decides from the replies of all members when a write pause has no write in progress, and when it has failed.
//! Two quiet rounds are needed. The first reply of a node may come before a write that another datacenter has sent it for
//! distribution. All those writes are answered by the end of the first round, because their senders have none in progress.

use std::time::Duration;

use dynomite_state::PauseStatus;

/// How long a member pauses writes at most, in a cluster with one datacenter.
pub const LIMIT: Duration = Duration::from_secs(1);

/// The pause is given up if writes are still under way after this time.
pub(crate) const QUIET_PATIENCE: Duration = Duration::from_millis(300);

/// The decision that follows from the members' answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillDecision {
    Wait,
    Done,
    /// This member, by its number, has ended its pause, or is in that of another node.
    Failed(usize),
}

/// Decides when no write is under way anywhere.
#[derive(Debug, Default)]
pub struct Quiet {
    rounds: u32,
}

impl Quiet {
    /// Takes the answers of all members to one question. The next question must be asked after all of them have come.
    pub(crate) fn on_round(&mut self, answers: &[PauseStatus]) -> FillDecision {
        let is_over =
            |status: &PauseStatus| matches!(status, PauseStatus::Expired | PauseStatus::Ended | PauseStatus::Busy);
        if let Some(number) = answers.iter().position(is_over) {
            return FillDecision::Failed(number);
        }
        if answers.iter().any(|status| *status != PauseStatus::Waits(0)) {
            self.rounds = 0;
            return FillDecision::Wait;
        }
        self.rounds += 1;
        if self.rounds < 2 { FillDecision::Wait } else { FillDecision::Done }
    }
}

/// Decides whether all members have come so far.
pub(crate) fn all_are(wanted: PauseStatus, answers: &[PauseStatus]) -> FillDecision {
    let is_over = |status: &PauseStatus| matches!(status, PauseStatus::Expired | PauseStatus::Busy);
    match answers.iter().position(is_over) {
        Some(number) => FillDecision::Failed(number),
        None if answers.iter().all(|status| *status == wanted) => FillDecision::Done,
        None => FillDecision::Wait,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_rounds_without_writes_are_needed() {
        let mut quiet = Quiet::default();
        let (none, some) = (PauseStatus::Waits(0), PauseStatus::Waits(1));
        assert_eq!(quiet.on_round(&[none, PauseStatus::Begins]), FillDecision::Wait);
        assert_eq!(quiet.on_round(&[none, none]), FillDecision::Wait);
        assert_eq!(quiet.on_round(&[none, some]), FillDecision::Wait);
        assert_eq!(quiet.on_round(&[none, none]), FillDecision::Wait);
        assert_eq!(quiet.on_round(&[none, none]), FillDecision::Done);
        assert_eq!(quiet.on_round(&[none, PauseStatus::Expired]), FillDecision::Failed(1));
        assert_eq!(all_are(PauseStatus::Knows, &[PauseStatus::Knows, none]), FillDecision::Wait);
        assert_eq!(all_are(PauseStatus::Knows, &[PauseStatus::Knows, PauseStatus::Knows]), FillDecision::Done);
        assert_eq!(all_are(PauseStatus::Ended, &[PauseStatus::Expired, PauseStatus::Ended]), FillDecision::Failed(0));
    }
}
