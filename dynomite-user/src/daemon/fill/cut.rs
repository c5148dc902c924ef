//! The end of a fill: the datastore leaves its source while all members pause writes. `cluster::fill` says why that is exact.

use std::time::{Duration, Instant};

use dynomite_base::stats::Stat;
use dynomite_replication::bootstrap::{FillDecision, LIMIT, QUIET_PATIENCE, Quiet, all_are};
use dynomite_replication::conversation::Conversation;
use dynomite_replication::environment::Environment as _;
use dynomite_replication::member_calls::{CalledMember, ask_all, pause, pause_limit, remove_hints};
use dynomite_ring::NodeState;
use dynomite_state::calls::PauseCall;
use dynomite_state::write_pause::{PauseScope, PauseStatus, PauseStep};

use super::{FillSource, Filler, catch_up};

/// Between two questions to all members during a pause of writes.
pub(super) const ROUND_PAUSE: Duration = Duration::from_millis(1);
/// How long the datastore may take for the writes that were kept for it.
const RESUME_TIMEOUT: Duration = Duration::from_secs(5);

impl Filler {
    /// Lets the datastore leave its source, and this node take writes, at one moment for all members.
    pub(super) fn cut(&self, own: &mut Conversation, source: &mut FillSource) -> Result<(), String> {
        let (control, topology) = (&self.cluster.control, self.cluster.shown().clone());
        let mut members = self.cluster.call_informed_members()?;
        // It comes back with the stream, so this datastore has it, too.
        source.node.ask(&["SET", &self.unfinished(), "1"]).map_err(|error| format!("{}: {error}", source.name))?;
        let paused = &self.new_pause(&mut members)?;
        let started = Instant::now();
        let done = self.pause_and_leave(paused, &mut members, own, source);
        if let Err(why) = &done {
            // All nodes may write again at once.
            let _ = pause(&*self.cluster, paused, PauseStep::Cancel, &mut members);
            control.node.set_state(NodeState::Joining);
            tracing::debug!("writes were paused without success for {:?}: {why}", started.elapsed());
        } else if self.cluster.shown().epoch() != topology.epoch() {
            control.node.set_state(NodeState::Joining);
            return Err("a member was added or removed in the meantime".to_owned());
        }
        let pause = started.elapsed();
        self.stats.set(Stat::write_pause_micros, pause.as_micros() as u64);
        done?;
        // Stored writes are executed before anything is read. Until then they exist only in this process.
        control.node.set_state(NodeState::Resuming);
        let resumed = Instant::now();
        while self.registry.total(Stat::writes_parked) > 0 && resumed.elapsed() < RESUME_TIMEOUT {
            std::thread::sleep(ROUND_PAUSE);
        }
        let _ = own.ask(&["DEL", &self.unfinished()]);
        let _ = source.node.ask(&["DEL", &self.unfinished()]);
        control.node.set_state(NodeState::Normal);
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
        let started = Instant::now();
        self.await_quiet(paused, members)?;
        catch_up(own, source, QUIET_PATIENCE)?;
        own.ask(&["REPLICAOF", "NO", "ONE"]).map_err(|error| error.to_string())?;
        remove_hints(&*self.cluster, paused, &source.place, members)?;
        self.credentials.reset(own);
        self.cluster.control.replication.count_fill();
        self.cluster.control.node.set_state(NodeState::WritesOnly);
        loop {
            let answers = pause(&*self.cluster, paused, PauseStep::Learn, members)?;
            self.cluster.control.replication.write_pause.learned(&self.place());
            match all_are(PauseStatus::Knows, &answers) {
                FillDecision::Done => break,
                FillDecision::Failed(number) => return Err(ended(members, number)),
                FillDecision::Wait if started.elapsed() > paused.limit => {
                    return Err("not all members have received the new state".to_owned());
                }
                FillDecision::Wait => std::thread::sleep(ROUND_PAUSE),
            }
        }
        match all_are(PauseStatus::Ended, &pause(&*self.cluster, paused, PauseStep::End, members)?) {
            FillDecision::Done => Ok(()),
            FillDecision::Failed(number) => Err(ended(members, number)),
            FillDecision::Wait => Err("a member goes on pausing writes".to_owned()),
        }
    }

    /// Pauses all writes, and returns when none is under way.
    pub(super) fn await_quiet(&self, paused: &PauseCall, members: &mut [CalledMember]) -> Result<(), String> {
        let started = Instant::now();
        let (mut quiet, mut patience) = (Quiet::default(), None);
        loop {
            let answers = pause(&*self.cluster, paused, PauseStep::Wait, members)?;
            // Three rounds are needed in any case, and a member may be on another continent.
            let patience = *patience.get_or_insert(QUIET_PATIENCE + started.elapsed() * 3);
            match quiet.on_round(&answers) {
                FillDecision::Done => return Ok(()),
                // Another node copies some keys, which takes milliseconds.
                FillDecision::Failed(number)
                    if answers[number] == PauseStatus::Busy && started.elapsed() < patience =>
                {
                    std::thread::sleep(ROUND_PAUSE);
                }
                FillDecision::Failed(number) => return Err(ended(members, number)),
                FillDecision::Wait if started.elapsed() > patience => {
                    let busy = answers.iter().position(|status| *status != PauseStatus::Waits(0)).unwrap_or(0);
                    return Err(format!(
                        "{} still has writes under way: {}",
                        name_of(members, busy),
                        answers[busy].text()
                    ));
                }
                FillDecision::Wait => std::thread::sleep(ROUND_PAUSE),
            }
        }
    }

    /// Returns a pause of all writes that is long enough for the farthest member.
    pub(super) fn new_pause(&self, members: &mut [CalledMember]) -> Result<PauseCall, String> {
        let asked = Instant::now();
        ask_all(members, &[b"PING"], Conversation::receive)?;
        let limit = if self.cluster.shown().datacenters().len() > 1 { pause_limit(asked.elapsed()) } else { LIMIT };
        Ok(PauseCall { id: self.cluster.random().max(1), place: self.place(), scope: PauseScope::All, limit })
    }
}

fn name_of(members: &[CalledMember], number: usize) -> &str {
    members.get(number).map_or("this node", |member| &member.name)
}

fn ended(members: &[CalledMember], number: usize) -> String {
    format!("{} did not pause writes long enough, or pauses them for another node", name_of(members, number))
}
