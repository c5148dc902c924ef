//! The end of a fill: the datastore leaves its source while all members pause writes. The parent module says why that is exact.

use std::time::Duration;

use dynomite_base::Stat;
use dynomite_ring::{NodeState, Place};
use dynomite_state::{PauseCall, PauseScope, PauseStatus, PauseStep};

use super::informed::call_informed_members;
use super::snapshot::catch_up;
use crate::bootstrap::snapshot::FillSource;
use crate::conversation::Conversation;
use crate::member_calls::{CalledMember, ask_all, pause, pause_limit, remove_hints};
use crate::member_jobs::{MemberJobs, ROUND_PAUSE};
use crate::quiescence::{FillDecision, LIMIT, QUIET_PATIENCE, Quiet, all_are};

/// How long the datastore may take for the writes that were kept for it.
const RESUME_TIMEOUT: Duration = Duration::from_secs(5);

impl MemberJobs {
    /// Lets the datastore leave its source, and this node take writes, at one moment for all members.
    pub(super) fn cut(&self, own: &mut Conversation, source: &mut FillSource) -> Result<(), String> {
        let (shared, topology) = (self.cluster.shared(), self.cluster.topology());
        let mut members = call_informed_members(&*self.cluster)?;
        // It comes back with the stream, so this datastore has it, too.
        source.node.ask(&["SET", &self.unfinished(), "1"]).map_err(|error| format!("{}: {error}", source.name))?;
        let paused = &self.new_pause(&mut members)?;
        let started = self.cluster.now();
        let done = self.pause_and_leave(paused, &mut members, own, source);
        if let Err(why) = &done {
            // All nodes may write again at once.
            let _ = pause(&*self.cluster, paused, PauseStep::Cancel, &mut members);
            shared.node.set_state(NodeState::Joining);
            tracing::debug!("writes were paused without success for {:?}: {why}", self.cluster.elapsed(started));
        } else if self.cluster.topology().epoch() != topology.epoch() {
            shared.node.set_state(NodeState::Joining);
            return Err("a member was added or removed in the meantime".to_owned());
        }
        let pause = self.cluster.elapsed(started);
        self.cluster.stats().set(Stat::write_pause_micros, pause.as_micros() as u64);
        done?;
        // Stored writes are executed before anything is read. Until then they exist only in this process.
        shared.node.set_state(NodeState::Resuming);
        let resumed = self.cluster.now();
        while self.cluster.parked_writes() > 0 && self.cluster.elapsed(resumed) < RESUME_TIMEOUT {
            self.cluster.sleep(ROUND_PAUSE);
        }
        // The stream has also brought the keys of other nodes that follow the same source.
        let keys = topology.nodes().map(|(_, node)| MemberJobs::unfinished_at(&Place::of(node)));
        let _ = own.ask(&["DEL".to_owned()].into_iter().chain(keys).collect::<Vec<_>>());
        let _ = source.node.ask(&["DEL", &self.unfinished()]);
        shared.node.set_state(NodeState::Normal);
        tracing::info!("writes were paused for {pause:?}");
        if self.cluster.has_c_member(&topology) {
            tracing::warn!(
                "C nodes cannot pause: writes of their clients in that time may be missing here, or applied twice; see `dynomite admin repair from=RACK`"
            );
        }
        Ok(())
    }

    fn pause_and_leave(
        &self,
        paused: &PauseCall,
        members: &mut [CalledMember],
        own: &mut Conversation,
        source: &mut FillSource,
    ) -> Result<(), String> {
        let started = self.cluster.now();
        self.await_quiet(paused, members)?;
        catch_up(&*self.cluster, own, source, QUIET_PATIENCE)?;
        own.ask(&["REPLICAOF", "NO", "ONE"]).map_err(|error| error.to_string())?;
        remove_hints(&*self.cluster, paused, &source.place, members)?;
        self.credentials.reset(own);
        self.cluster.shared().count_fill();
        self.cluster.shared().node.set_state(NodeState::WritesOnly);
        loop {
            let answers = pause(&*self.cluster, paused, PauseStep::Learn, members)?;
            self.cluster.shared().write_pause.learned(&self.place());
            match all_are(PauseStatus::Knows, &answers) {
                FillDecision::Done => break,
                FillDecision::Failed(number) => return Err(ended(members, number)),
                FillDecision::Wait if self.cluster.elapsed(started) > paused.limit => {
                    return Err("not all members have received the new state".to_owned());
                }
                FillDecision::Wait => self.cluster.sleep(ROUND_PAUSE),
            }
        }
        match all_are(PauseStatus::Ended, &pause(&*self.cluster, paused, PauseStep::End, members)?) {
            FillDecision::Done => Ok(()),
            FillDecision::Failed(number) => Err(ended(members, number)),
            FillDecision::Wait => Err("a member goes on pausing writes".to_owned()),
        }
    }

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
