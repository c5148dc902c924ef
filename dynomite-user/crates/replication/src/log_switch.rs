//! Changes a cluster from plain replication to the log. One node drives that; `state::log_switch` has the part of each member.
//!
//! All members pause their writes until none is in progress. The datastores then have the same writes, apart from a few
//! hinted keys, and each counts as the start of the log. A member that misses the last step stays plain, which makes the others give up
//! their provisional log. So a failure at any step loses nothing that plain replication would have kept.

use dynomite_ring::fingerprint;
use dynomite_state::{LogCall, PauseCall, PauseStep, Rule};

use crate::conversation::Conversation;
use crate::member_calls::{CalledMember, are_all, ask_all, call_members, pause};
use crate::member_jobs::MemberJobs;

impl MemberJobs {
    /// Returns when all members begin the log. The error says why they do not.
    pub fn switch_to_log(&self) -> Result<(), String> {
        let (ring, mut members) = (fingerprint(&self.cluster.topology(), true), call_members(&*self.cluster)?);
        if !are_all(&*self.cluster, &members) {
            return Err("a member does not answer".to_owned());
        }
        let paused = &self.new_pause(&mut members)?;
        self.take_step(LogCall::Ask(ring), paused, &mut members)?;
        let quiet = match Rule::Quiet.holds() {
            true => self.await_quiet(paused, &mut members),
            false => pause(&*self.cluster, paused, PauseStep::Wait, &mut members).map(drop),
        };
        let done = quiet
            .and_then(|()| self.take_step(LogCall::Prepare(ring), paused, &mut members))
            .and_then(|()| self.take_step(LogCall::Begin(self.cluster.wall_millis() * 1000), paused, &mut members));
        if done.is_err() {
            let _ = pause(&*self.cluster, paused, PauseStep::Cancel, &mut members);
        }
        done
    }

    fn take_step(&self, call: LogCall, paused: &PauseCall, members: &mut [CalledMember]) -> Result<(), String> {
        self.cluster.shared().on_log_call(paused.id, call, self.cluster.verifier(), self.cluster.now())?;
        let answers = ask_all(members, &call.encode(paused.id), Conversation::receive)?;
        let refusal = members.iter().zip(answers).find(|(_, why)| !why.is_empty());
        refusal.map_or(Ok(()), |(member, why)| Err(format!("{} reports \"{why}\"", member.name)))
    }
}
