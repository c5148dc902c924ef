//! Drives a transfer: this node joins, moves or leaves in a cluster with one rack. The parent module says why the steps are right.

use std::time::Duration;

use dynomite_base::Stat;
use dynomite_cluster::OperatorDecision;
use dynomite_ring::{NodeState, PeerId, RingChange, Token, fingerprint};
use dynomite_state::fence::WAIT_MAX;
use dynomite_state::{JobKind, PauseStep, TransferCall, TransferStatus};

use super::member;
use crate::conversation::Conversation;
use crate::environment::Environment;
use crate::healing::functions;
use crate::member_calls::{CalledMember, call_members, node_of, pause};
use crate::member_jobs::{MemberJobs, ROUND_PAUSE};
use crate::range_transfer::keys::KeyCopy;
use crate::runner::{Attempts, JobError, PERIOD};

/// A key that the datastore has during a join. The tokens are not part of its name, because they may be others after a restart.
pub(crate) const JOINING: &str = "dyn_o_mite:joining";
/// Its value from the moment in which the datastore has all keys.
const COPIED: &str = "copied";
/// A pause does not wait for BLPOP and the like. Those that were sent before the fence get this time to reach the old owner.
const BLOCKING_TIME: Duration = Duration::from_millis(50);

pub(crate) enum TransferGoal {
    Join,
    Move(Vec<Token>),
    Leave,
}

impl TransferGoal {
    /// Returns the state of the node meanwhile. Any other one ends the transfer.
    fn state(&self) -> NodeState {
        match self {
            TransferGoal::Join => NodeState::Joining,
            TransferGoal::Move(_) => NodeState::Normal,
            TransferGoal::Leave => NodeState::Leaving,
        }
    }
}

impl MemberJobs {
    /// Tries until it succeeds or is cancelled. Returns true if the ring has changed.
    pub(crate) fn transfer(&self, goal: &TransferGoal) -> bool {
        let (cluster, shared, mut attempts) = (&self.cluster, self.cluster.shared(), Attempts::default());
        while !self.is_stopped(goal) {
            if shared.fence.state().ring == 0 && !shared.fence.knows_ring() {
                cluster.sleep(PERIOD);
                continue;
            }
            let topology = cluster.topology();
            if matches!(goal, TransferGoal::Join) && !topology.has_one_copy() {
                self.forget_join();
                return self.join();
            }
            if !cluster.can_transfer(&topology) || topology.is_alone() && matches!(goal, TransferGoal::Leave) {
                break;
            }
            let Err(why) = self.try_transfer(goal) else {
                self.cluster.stats().set(Stat::fill_percent, 100);
                self.cluster.stats().bump(Stat::fills);
                return true;
            };
            self.cluster.stats().bump(Stat::fill_failures);
            if matches!(why, JobError::Fatal(_)) {
                tracing::error!("the keys cannot be moved: {why}");
                break;
            }
            tracing::warn!("the keys are not moved yet, and stay with their owners: {why}; retrying");
            // Two drivers must not meet again.
            attempts.back_off(&**cluster, JobKind::Fill, 0.5 + <dyn Environment>::part(&**cluster));
        }
        if shared.node.state().is_complete() {
            self.forget_join();
        }
        // In STANDBY it would get its range.
        if !shared.node.is_leaving() {
            shared.node.change_state(NodeState::Joining, NodeState::Left);
        }
        shared.node.change_state(NodeState::Leaving, NodeState::Normal);
        tracing::warn!(
            "no keys are moved: the job has failed or was cancelled, or the state of this node or the racks have changed"
        );
        false
    }

    pub(crate) fn forget_join(&self) {
        let _ = self.cluster.datastore().and_then(|mut own| own.ask(&["DEL", JOINING]));
    }

    fn is_stopped(&self, goal: &TransferGoal) -> bool {
        self.is_cancelled()
            || self.cluster.shared().node.is_leaving()
            || self.cluster.shared().node.state() != goal.state()
    }

    fn try_transfer(&self, goal: &TransferGoal) -> Result<(), JobError> {
        let (cluster, shared, topology) = (&self.cluster, self.cluster.shared(), self.cluster.topology());
        let mut own = self.cluster.datastore().map_err(|error| format!("this node's datastore: {error}"))?;
        let is_join = matches!(goal, TransferGoal::Join);
        // It was killed after the switch.
        if is_join
            && cluster.own_membership().is_listed
            && own.ask(&["GET", JOINING]).is_ok_and(|value| value == COPIED)
        {
            shared.node.change_state(NodeState::Joining, NodeState::Normal);
            self.forget_join();
            return Ok(());
        }
        let members = call_members(&**cluster)?;
        let is_away = |peer: PeerId| members.iter().all(|member| member.peer != peer);
        if let Some((_, node)) = topology.nodes().skip(1).find(|(peer, _)| is_away(*peer)) {
            return Err(format!("{}:{} is down: start it, or `remove` it", node.host, node.port).into());
        }
        let tokens = &topology.own().tokens[..];
        let (old, new) = match goal {
            TransferGoal::Join => (&[][..], tokens),
            TransferGoal::Move(new) => (tokens, &new[..]),
            TransferGoal::Leave => (tokens, &[][..]),
        };
        if old == new {
            return Ok(());
        }
        if !new.is_empty() && topology.with_tokens(PeerId::SELF, new.to_vec()).is_err() {
            return Err(JobError::Fatal("another node has one of these tokens".to_owned()));
        }
        let (id, before) = (cluster.random().max(1), fingerprint(&topology, !is_join));
        let mut driver = TransferDriver { jobs: self, goal, id, before, members, own, phase: TransferPhase::Copying };
        shared.fence.state().driven = Some(id);
        let change = RingChange::new(&topology, PeerId::SELF, old, new);
        let done = driver.begin(old, new).and_then(|()| {
            let mut copy = KeyCopy::begin(&mut driver, change)?;
            driver.run(&mut copy).inspect_err(|_| driver.undo(&copy))
        });
        // After the switch, fences that still stand must not be ended from here.
        if done.is_ok() || driver.phase != TransferPhase::Switched {
            let _ = driver.tell(&TransferCall::End);
        }
        shared.fence.state().driven = None;
        match done {
            Err(why) if driver.phase == TransferPhase::Switched => {
                while shared.fence.has_transfer() {
                    self.cluster.sleep(PERIOD);
                }
                let _ = driver.mark(None);
                tracing::warn!(
                    "the keys are moved, but their old copies are not deleted: {why}; run `dynomite admin cleanup` unless a datastore has lost its data"
                );
                Ok(())
            }
            done => done,
        }
    }
}

/// One attempt.
pub(super) struct TransferDriver<'a> {
    pub jobs: &'a MemberJobs,
    pub goal: &'a TransferGoal,
    pub id: u64,
    /// The fingerprint of the ring at the begin.
    before: u64,
    members: Vec<CalledMember>,
    own: Conversation,
    phase: TransferPhase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TransferPhase {
    Copying,
    Switched,
    Undoing,
}

impl TransferDriver<'_> {
    fn begin(&mut self, old: &[Token], new: &[Token]) -> Result<(), JobError> {
        let driver = self.jobs.cluster.member_settings().advertised.clone();
        self.tell(&TransferCall::Begin { ring: self.before, driver, old: old.to_vec(), new: new.to_vec() })?;
        // Datastores execute what the fast path has sent them before it was switched off.
        self.jobs.cluster.sleep(PERIOD);
        self.mark(Some("1"))
    }

    fn run(&mut self, copy: &mut KeyCopy) -> Result<(), JobError> {
        let jobs = self.jobs;
        tracing::info!("keys are copied between the nodes of the rack, while their owners serve them");
        copy.copy_all(self)?;
        copy.catch_up(self)?;

        let (paused, fenced) = (jobs.new_pause(&mut self.members)?, self.jobs.cluster.now());
        self.tell(&TransferCall::Fence)?;
        let is_quiet = jobs.await_quiet(&paused, &mut self.members);
        is_quiet.and(pause(&*jobs.cluster, &paused, PauseStep::Cancel, &mut self.members))?;
        self.jobs.cluster.sleep(BLOCKING_TIME);
        copy.finish(self)?;
        if matches!(self.goal, TransferGoal::Join) {
            functions::copy(&*jobs.cluster, &mut self.members, true)?;
        }
        self.tell(&TransferCall::Fence)?;
        self.switch()?;
        self.await_members()?;
        self.mark(None)?;
        self.tell(&TransferCall::Open)?;
        jobs.cluster.stats().set(Stat::write_pause_micros, self.jobs.cluster.elapsed(fenced).as_micros() as u64);
        tracing::info!(
            "the keys have their new owners; requests for them waited for {:?}",
            self.jobs.cluster.elapsed(fenced)
        );

        // Reads may still be under way at the old owners.
        self.jobs.cluster.sleep(PERIOD);
        if matches!(self.goal, TransferGoal::Leave) { Ok(()) } else { copy.delete_old(self) }
    }

    /// Deletes the copies after a failure before the switch. They would be served if their owner is removed later.
    fn undo(&mut self, copy: &KeyCopy) {
        if self.phase == TransferPhase::Switched {
            return;
        }
        self.phase = TransferPhase::Undoing;
        if let Err(why) = self.tell(&TransferCall::Open).and_then(|_| copy.delete_new(self)) {
            tracing::warn!("copies of the keys stay until the next attempt, or `dynomite admin cleanup`: {why}");
        }
    }

    /// Changes this node's entry in gossip, and waits until the node itself uses it.
    fn switch(&mut self) -> Result<(), JobError> {
        let (cluster, shared) = (&self.jobs.cluster, self.jobs.cluster.shared());
        self.check_stopped()?;
        self.mark(Some(COPIED))?;
        self.phase = TransferPhase::Switched;
        match self.goal {
            TransferGoal::Join => {
                // Its datastore was empty, and has lost nothing.
                shared.hints.remove_all(&self.jobs.place());
                shared.count_fill();
                shared.node.set_state(NodeState::Normal);
            }
            TransferGoal::Move(tokens) => cluster.decide(OperatorDecision::Move(tokens.clone())),
            TransferGoal::Leave => shared.node.set_state(NodeState::Left),
        }
        while shared.fence.state().ring == self.before {
            self.check_stopped()?;
            self.jobs.cluster.sleep(ROUND_PAUSE);
        }
        Ok(())
    }

    /// Waits until all members route by the new ring, and have the links for that.
    fn await_members(&mut self) -> Result<(), JobError> {
        let started = self.jobs.cluster.now();
        loop {
            let statuses = self.tell(&TransferCall::Status)?;
            let ring = self.jobs.cluster.shared().fence.state().ring;
            if statuses
                .iter()
                .map(|reply| TransferStatus::parse(reply))
                .all(|status| status.ring == ring && status.reaches_all)
            {
                return Ok(());
            }
            if self.jobs.cluster.elapsed(started) > WAIT_MAX {
                return Err("not all members have the new ring yet".to_owned().into());
            }
            self.jobs.cluster.sleep(ROUND_PAUSE);
        }
    }

    /// Notes in the datastore how far a join is, for a restart of this node.
    fn mark(&mut self, value: Option<&str>) -> Result<(), JobError> {
        let done = match (self.goal, value) {
            (TransferGoal::Join, Some(value)) => self.own.ask(&["SET", JOINING, value]),
            (TransferGoal::Join, None) => self.own.ask(&["DEL", JOINING]),
            _ => return Ok(()),
        };
        done.map(drop).map_err(|error| JobError::at("this node's datastore", &error))
    }

    pub(super) fn check_stopped(&self) -> Result<(), JobError> {
        let shared = self.jobs.cluster.shared();
        let is_stopped = match self.phase {
            TransferPhase::Copying => self.jobs.is_stopped(self.goal),
            TransferPhase::Switched => self.jobs.is_cancelled(),
            // The copies may be in use if this node has entered or left the ring, or if another node has changed the ring.
            TransferPhase::Undoing => {
                let has_entered = matches!(self.goal, TransferGoal::Join) && shared.node.state() != NodeState::Joining;
                has_entered || shared.node.state() == NodeState::Left || shared.fence.state().ring != self.before
            }
        };
        if is_stopped { Err(JobError::Stopped(shared.node.state())) } else { Ok(()) }
    }

    fn tell(&mut self, call: &TransferCall) -> Result<Vec<Vec<Vec<u8>>>, JobError> {
        Ok(member::tell(&*self.jobs.cluster, &mut self.members, self.id, call)?)
    }

    /// Runs commands on the datastore of a node.
    pub(super) fn at<T>(
        &mut self,
        peer: PeerId,
        run: impl FnOnce(&mut Conversation) -> std::io::Result<T>,
    ) -> Result<T, JobError> {
        let done = run(if peer == PeerId::SELF { &mut self.own } else { node_of(&mut self.members, peer)? });
        let name = self.members.iter().find(|member| member.peer == peer).map_or("this node", |member| &member.name);
        done.map_err(|error| JobError::at(name, &error))
    }
}
