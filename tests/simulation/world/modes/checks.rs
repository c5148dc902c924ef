//! The checks of a run that changes the mode.
//!
//! - A cluster never leaves its log, and gives up a new one only if a fault has disturbed the change to it.
//! - All nodes reach the mode that their configurations ask for within `SETTLE_MAX`.
//! - A request fails, or at a quorum level finds fewer increments than were acknowledged, only near a fault or a restart.
//! - After each episode the replicas are equal, and have each acknowledged write once. `may_lose` has the exceptions.

use std::time::Duration;

use dynomite_base::lock;
use dynomite_replication::healing::healer::ComparisonJob;
use dynomite_ring::{ConsistencyLevel, NodeState};
use dynomite_state::Phase;
use dynomite_tests::resp::Value;

use super::OTHER_KEY;
use super::clients::Key;
use super::processes::Setup;
use crate::faults::Fault;
use crate::world::World;

const STEP: Duration = Duration::from_millis(100);
/// It includes the longest fault, and a change that fails twice and is tried later each time.
const SETTLE_MAX: Duration = Duration::from_secs(60);
/// A mode counts as reached when it has lasted so long.
const STEADY: Duration = Duration::from_secs(1);
/// Shorter than the time until the first regular comparison, which would hide a lost hint.
const EQUAL_MAX: Duration = Duration::from_secs(20);
/// A fault or a restart can make requests fail for so long after its end: links are dialled again, and a log may end.
const AFTERMATH: Duration = Duration::from_secs(5);
/// A write needs at most so long to reach all replicas, or to get its hints.
const IN_TRANSIT: Duration = Duration::from_secs(1);

impl World {
    /// Checks a change of a node's phase.
    pub(super) fn check_step(
        &mut self,
        number: usize,
        before: Option<Phase>,
        phase: Phase,
        why: &str,
    ) -> Result<(), String> {
        let (now, modes) = (self.now, self.modes());
        modes.counts.entered += u64::from(before == Some(Phase::Entering) && phase == Phase::Log);
        modes.counts.left += u64::from(phase == Phase::Ending);
        modes.has_plain_keys &= phase != Phase::Entering;
        let is_fit = modes.hosts[number].trouble.is_none() && modes.hosts[number].setup == Setup::Auto;
        if modes.must_keep_log && is_fit && matches!(phase, Phase::Ending | Phase::Plain) {
            return Err(format!("the cluster's log is left, by node {number}: {why}"));
        }
        let is_calm = modes.faults.is_empty() && !modes.hosts.iter().any(|host| host.is_stopping);
        if before == Some(Phase::Entering) && phase == Phase::Ending && is_calm && modes.disturbed_at + STEADY < now {
            return Err(format!("the new log is given up without a fault, by node {number}: {why}"));
        }
        Ok(())
    }

    pub(super) fn check_reply(&mut self, at: usize, reply: &Value) -> Result<(), String> {
        // At `dc_one` the next request may reach a replica that is behind.
        let (now, is_quorum) = (self.now, self.levels.write != ConsistencyLevel::DcOne);
        let is_whole = self.members.iter().all(|member| member.node.is_some());
        let modes = self.modes();
        let (key, is_calm) = (&modes.keys[at], is_whole && modes.disturbed_at + AFTERMATH < now);
        match reply.integer() {
            None if is_calm => Err(format!("a request for {} fails without a fault: {}", key.name, reply.text())),
            Some(value)
                if key.deleted.is_none() && (value > key.sent || is_calm && is_quorum && value < key.acknowledged) =>
            {
                Err(format!("increment number {} of {} returns {value}", key.sent, key.name))
            }
            _ => Ok(()),
        }
    }

    /// Returns why a node does not serve in this phase. `None` stands for any phase that lasts.
    fn unready(&self, number: usize, wanted: Option<Phase>) -> Option<String> {
        let Some(node) = &self.members[number].node else { return Some(format!("node {number} is down")) };
        let (shared, status) = (&node.control.replication, lock(&self.modes.as_ref()?.hosts[number].view.status));
        let (phase, state) = (shared.mode.phase(), shared.node.state());
        let why = match phase {
            _ if wanted.map_or(shared.mode.is_changing(), |wanted| wanted != phase) => shared.mode.objection(),
            Phase::Log if status.obstacle.is_some() || status.leader.is_none() => {
                status.obstacle.clone().map(|one| one.cause)
            }
            _ if state != NodeState::Normal || !node.is_connected() => None,
            _ if !shared.hints.places(0).is_empty() => Some("it has hints".to_owned()),
            _ if shared.datastore.fault().is_some() => Some("its datastore is not read".to_owned()),
            _ => return None,
        };
        Some(format!("node {number} is {phase:?} and {state} ({})", why.unwrap_or_default()))
    }

    /// Waits as an operator does before the next restart.
    pub(super) fn await_ready(&mut self, number: usize) -> Result<(), String> {
        self.await_steady(STEP, |world| world.unready(number, None))
    }

    fn await_steady(&mut self, time: Duration, obstacle: impl Fn(&World) -> Option<String>) -> Result<(), String> {
        let (until, mut since) = (self.now + SETTLE_MAX, self.now);
        while self.now < since + time {
            self.run_until(self.now + STEP)?;
            let has_fault = !self.faults.is_empty() || !self.ends.is_empty();
            match obstacle(self).or_else(|| has_fault.then(|| "a fault is in force".to_owned())) {
                Some(why) if until < self.now => return Err(format!("after {SETTLE_MAX:?} {why}")),
                Some(_) => since = self.now,
                None => {}
            }
        }
        Ok(())
    }

    /// Ends an episode: waits until all nodes serve in this phase, and checks the replicas.
    pub(super) fn expect_settled(&mut self, phase: Phase) -> Result<(), String> {
        self.await_steady(STEADY, |world| (0..world.members.len()).find_map(|one| world.unready(one, Some(phase))))?;
        self.note(format!("the cluster is settled as {phase:?}"));
        (self.modes().fault_after, self.modes().must_keep_log) = (None, phase == Phase::Log);
        self.stop_load()?;
        if phase == Phase::Plain && self.may_lack_hints() {
            self.note("the operator repairs the replicas".to_owned());
            for number in 0..self.members.len() {
                self.members[number].healer.iter().for_each(|healer| healer.repair(ComparisonJob::LostHints));
                self.members[number].look_ahead();
                self.run_until(self.now + STEP * 3)?;
            }
        }
        let (until, keys) = (self.now + EQUAL_MAX, self.modes().unchecked..self.modes().keys.len());
        while let Some(why) = keys.clone().find_map(|at| self.judge(at, phase).err()) {
            if until < self.now {
                return Err(why);
            }
            self.run_until(self.now + STEP * 5)?;
        }
        for at in keys.clone() {
            let excused = self.judge(at, phase)?;
            let modes = self.modes();
            modes.counts.keys_checked += 1;
            // Later episodes must keep whatever the excuse has left.
            if let Some((least, most)) = excused {
                modes.counts.keys_excused += 1;
                (modes.keys[at].acknowledged, modes.keys[at].sent, modes.keys[at].deleted) = (least, most, None);
            }
        }
        let modes = self.modes();
        (modes.unchecked, modes.is_loading) = (keys.end, true);
        modes.faults.clear();
        self.check_other_program()
    }

    /// Returns true if a plain node may have died before it had saved the hints for its last writes.
    fn may_lack_hints(&mut self) -> bool {
        self.modes().faults.iter().any(|(_, fault)| matches!(fault, Fault::Crash { .. }))
    }

    /// Checks the replicas of a key. Returns their least and greatest value if those need an excuse.
    fn judge(&mut self, at: usize, phase: Phase) -> Result<Option<(i64, i64)>, String> {
        let name = self.modes().keys[at].name.clone();
        let held = |owner: usize| {
            let reply = self.members[owner].store.ask(&[b"GET", name.as_bytes()], self.now);
            (owner, Value::parse(&reply).and_then(|(value, _)| value.text().parse().ok()).unwrap_or(0))
        };
        let token = self.settings.partitioner.hash.token(name.as_bytes());
        let held: Vec<(usize, i64)> = self.topology.owners(token).map(|(.., own)| own.0 as usize).map(held).collect();
        let (least, most) =
            held.iter().fold((i64::MAX, 0), |(least, most), (_, one)| (least.min(*one), most.max(*one)));
        let key = &self.modes.as_ref().expect("a run that changes the mode").keys[at];
        let Key { acknowledged, sent, deleted, written, .. } = key;
        let failure = |what: &str| {
            Err(format!(
                "{what}: {name} had {acknowledged} acknowledged increments of {sent}, deleted: {deleted:?}, \
                 written: {written:?}, and its owners hold {held:?}"
            ))
        };
        let is_right = held.iter().all(|(_, value)| key.allows(*value));
        match () {
            () if most > *sent => failure("a write is doubled"),
            () if is_right && least == most => Ok(None),
            // The comparison of a plain cluster leaves a key alone in which no majority agrees.
            () if least < most && (phase == Phase::Log || !self.has_met_crash(key)) => failure("replicas differ"),
            () if is_right && key.has_open_write() || self.may_lose(key) => Ok(Some((least, most))),
            () => failure("an acknowledged write is lost"),
        }
    }

    /// Returns true if such a fault has begun or was in force while the key was written.
    fn has_met(&self, key: &Key, is_meant: fn(&Fault) -> bool) -> bool {
        let mut faults = self.modes.iter().flat_map(|modes| &modes.faults).filter(|(_, fault)| is_meant(fault));
        key.written.is_some_and(|(_, first, last)| {
            faults.any(|(at, fault)| *at < last + IN_TRANSIT && fault.until().is_some_and(|until| first < until))
        })
    }

    fn has_met_crash(&self, key: &Key) -> bool {
        self.has_met(key, |fault| matches!(fault, Fault::Crash { .. }))
    }

    /// Returns true in the cases of docs/plain.md and docs/log.md.
    fn may_lose(&self, key: &Key) -> bool {
        // A node dies while a write has reached only a minority, or a plain deletion not all replicas.
        let is_of_few = self.levels.write == ConsistencyLevel::DcOne
            || key.is_plain && (self.topology.datacenters().len() > 1 || key.deleted.is_some());
        // Every plain replica may have missed a write of the key, and repair keeps the value of one.
        let is_missed_by_all = key.is_plain && key.has_open_write() && self.has_met(key, |_| true);
        key.is_of_lone_node || is_of_few && self.has_met_crash(key) || is_missed_by_all
    }

    fn check_other_program(&mut self) -> Result<(), String> {
        for number in 0..self.members.len() {
            let now = self.now;
            let reply = self.members[number].store.within(1, |store| store.ask(&[b"GET", OTHER_KEY], now));
            let held = Value::parse(&reply).map_or_default(|(value, _)| value.text());
            if self.modes().hosts[number].has_other_program && held != number.to_string() {
                return Err(format!("another program's key is changed: node {number} has {held:?}"));
            }
        }
        Ok(())
    }
}
