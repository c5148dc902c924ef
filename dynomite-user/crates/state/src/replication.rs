//! The state through which the workers and the replication threads meet. The `replication` crate gets no other part of
//! `Control`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use dynomite_base::Moment;
use dynomite_ring::NodeState;

use crate::calls::PauseCall;
use crate::datastore_health::DatastoreHealth;
use crate::fence::Fence;
use crate::hints::Hints;
use crate::hints::failed_keys::FailedKeys;
use crate::jobs::{JobKind, JobPhase, Jobs};
use crate::lone_writes::LoneWrites;
use crate::mode::Mode;
use crate::reads::Reads;
use crate::write_pause::{PauseStatus, PauseStep, WritePause};
use crate::{Change, Changes, Lifecycle};

pub struct ReplicationState {
    pub changes: Changes,
    pub node: Arc<Lifecycle>,
    pub fence: Arc<Fence>,
    pub datastore: Arc<DatastoreHealth>,
    pub mode: Mode,
    pub jobs: Jobs,
    /// Keys of which other replicas have missed writes.
    pub hints: Hints,
    pub failed_keys: FailedKeys,
    pub reads: Reads,
    pub lone_writes: LoneWrites,
    pub write_pause: WritePause,
    /// The bits of `MissingData`.
    pub(crate) lacks: AtomicU8,
    pub(crate) has_exact_hints: AtomicBool,
    pub(crate) is_confirmed: AtomicBool,
    /// How often the datastore's data were replaced by those of a replica.
    fills: AtomicU64,
}

impl ReplicationState {
    pub(crate) fn new(
        changes: Changes,
        node: Arc<Lifecycle>,
        fence: Arc<Fence>,
        datastore: Arc<DatastoreHealth>,
    ) -> Self {
        ReplicationState {
            lone_writes: LoneWrites::new(changes.clone()),
            changes,
            node,
            mode: Mode::new(fence.clone()),
            fence,
            datastore,
            jobs: Jobs::default(),
            hints: Hints::default(),
            failed_keys: FailedKeys::default(),
            reads: Reads::default(),
            write_pause: WritePause::default(),
            lacks: AtomicU8::new(0),
            has_exact_hints: AtomicBool::new(false),
            is_confirmed: AtomicBool::new(false),
            fills: AtomicU64::new(0),
        }
    }

    /// Another node wants these writes to be paused. Returns how far that is.
    pub fn pause_writes(&self, call: &PauseCall, step: PauseStep, now: Moment) -> PauseStatus {
        let PauseCall { id, ref place, ref scope, limit } = *call;
        let (status, is_changed) = self.write_pause.ask_for(id, place, scope, limit, step, now);
        if is_changed {
            self.changes.notify(&Change::WritePause);
        }
        if self.write_pause.awaited().is_some() {
            self.changes.notify(&Change::Learn(place.clone()));
        }
        self.node.predecessors.pause_writes(call, step, status)
    }

    /// Ends a pause as its time limit would.
    pub fn cancel_pause(&self, id: u64, now: Moment) {
        if self.write_pause.has(id) {
            let call =
                PauseCall { id, place: Default::default(), scope: Default::default(), limit: Default::default() };
            self.pause_writes(&call, PauseStep::Cancel, now);
        }
    }

    /// Sets the state that an operator asks for. With NORMAL the node also serves with the members that it knows so far.
    pub fn order_state(&self, state: NodeState) -> Result<(), String> {
        self.check_has_keys()?;
        if state == NodeState::Normal && !self.fence.knows_ring() {
            self.fence.change(|fence| fence.unknown_since = None);
        }
        self.node.set_state(state);
        Ok(())
    }

    /// In the only rack, every state but JOINING and LEFT gives the node a range, whose keys only a whole join brings.
    fn check_has_keys(&self) -> Result<(), String> {
        use JobPhase::{Cancelled, Done, Failed, IsCancelled, Runs, Waits};
        let Some(fill) = self.jobs.all().into_iter().find(|job| job.kind == JobKind::Fill) else { return Ok(()) };
        let is_outside = self.fence.knows_ring() && self.fence.state().is_outside;
        let advice = match (self.node.state(), fill.name, fill.phase) {
            (NodeState::Joining, "join", Waits | Runs | IsCancelled) if is_outside => "wait for the join",
            (NodeState::Left, "join", IsCancelled | Cancelled | Failed) | (NodeState::Left, "leave", Done) => {
                "run `dynomite admin join`"
            }
            _ => return Ok(()),
        };
        Err(format!("the node would take its range without the keys: {advice}"))
    }

    /// The topology by which it owns them is in use.
    pub fn fetch_gained(&self) {
        self.changes.notify(&Change::Gained);
    }

    /// Another node has hints for this one.
    pub fn offer_hints(&self) {
        self.changes.notify(&Change::Hints);
    }

    /// The datastore has the data of a replica now. Writes that wait since before are among them.
    pub fn count_fill(&self) {
        self.lacks.store(0, Ordering::Relaxed);
        self.fills.fetch_add(1, Ordering::Relaxed);
    }

    pub fn fills(&self) -> u64 {
        self.fills.load(Ordering::Relaxed)
    }
}
