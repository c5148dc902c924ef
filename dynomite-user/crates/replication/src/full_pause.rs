//! Pauses all writes of the cluster, for a transfer within the only rack and for the change to the log.

use dynomite_state::{PauseCall, PauseScope, PauseStatus, PauseStep};

use crate::conversation::Conversation;
use crate::member_calls::{CalledMember, ask_all, pause, pause_limit};
use crate::member_jobs::{MemberJobs, ROUND_PAUSE};
use crate::quiescence::{FillDecision, LIMIT, QUIET_PATIENCE, Quiet};

impl MemberJobs {
    /// Pauses all writes, and returns when none is under way.
    pub(crate) fn await_quiet(&self, paused: &PauseCall, members: &mut [CalledMember]) -> Result<(), String> {
        let started = self.cluster.now();
        let (mut quiet, mut patience) = (Quiet::default(), None);
        loop {
            let answers = pause(&*self.cluster, paused, PauseStep::Wait, members)?;
            // Three rounds are needed in any case, and a member may be on another continent.
            let patience = *patience.get_or_insert(QUIET_PATIENCE + self.cluster.elapsed(started) * 3);
            match quiet.on_round(&answers) {
                FillDecision::Done => return Ok(()),
                // Another node copies some keys, which takes milliseconds.
                FillDecision::Failed(number)
                    if answers[number] == PauseStatus::Busy && self.cluster.elapsed(started) < patience =>
                {
                    self.cluster.sleep(ROUND_PAUSE);
                }
                FillDecision::Failed(number) => return Err(ended(members, number)),
                FillDecision::Wait if self.cluster.elapsed(started) > patience => {
                    let busy = answers.iter().position(|status| *status != PauseStatus::Waits(0)).unwrap_or(0);
                    return Err(format!(
                        "{} still has writes under way: {}",
                        name_of(members, busy),
                        answers[busy].text()
                    ));
                }
                FillDecision::Wait => self.cluster.sleep(ROUND_PAUSE),
            }
        }
    }

    /// Returns a pause of all writes that is long enough for the farthest member.
    pub(crate) fn new_pause(&self, members: &mut [CalledMember]) -> Result<PauseCall, String> {
        let asked = self.cluster.now();
        ask_all(members, &[b"PING"], Conversation::receive)?;
        let limit = if self.cluster.topology().datacenters().len() > 1 {
            pause_limit(self.cluster.elapsed(asked))
        } else {
            LIMIT
        };
        Ok(PauseCall { id: self.cluster.random().max(1), place: self.place(), scope: PauseScope::All, limit })
    }
}

fn name_of(members: &[CalledMember], number: usize) -> &str {
    members.get(number).map_or("this node", |member| &member.name)
}

fn ended(members: &[CalledMember], number: usize) -> String {
    format!("{} did not pause writes long enough, or pauses them for another node", name_of(members, number))
}
