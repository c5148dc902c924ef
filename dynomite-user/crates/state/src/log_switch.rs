//! This node's part in a change to the log. `replication::log_switch` drives the change, and `dynomite_mode` starts the writer.

use dynomite_base::Moment;
use dynomite_ring::NodeState;

use crate::{LogCall, ReplicationState, Tolerance, Verifier};

/// An overloaded replica misses writes all the time. A node takes so many for each replica into the log, which
/// then copies their keys.
const HINTS_TAKEN_MAX: usize = 10_000;

impl ReplicationState {
    fn has_too_many_hints(&self) -> bool {
        let limit = if self.mode.tolerance() == Tolerance::Few { HINTS_TAKEN_MAX } else { 0 };
        self.hints.any_backlog(|backlog| backlog.unknown_at != 0 || backlog.keys > limit)
    }

    /// Returns why the datastore may differ from its replicas, or why plain replication still has work to do.
    pub fn unfinished_work(&self) -> Option<String> {
        let has_replicas = self.mode.tolerance() != Tolerance::Any;
        let has_data = has_replicas || !self.mode.is_newcomer();
        let obstacles = [
            (self.node.is_stopping() || self.node.is_leaving(), "this node stops"),
            (self.node.predecessors.clients() > 0, "the previous process of this node still has clients"),
            (self.fence.is_on() || self.fence.has_transfer(), "the ring is changing"),
            (has_data && self.node.state() != NodeState::Normal, "this node's state is not NORMAL"),
            (has_data && self.datastore.fault().is_some(), "this node's datastore is not read"),
            (has_data && self.jobs.unfinished().is_some(), "a job runs at this node"),
            (!self.hints.are_kept(), "hints_bytes_max is 0, so missed writes are unknown"),
            (
                has_data && self.lacks_anything() || has_replicas && !self.is_confirmed(),
                "this node may have missed writes",
            ),
            (has_replicas && self.has_too_many_hints(), "this node has hints for a replica"),
        ];
        obstacles.into_iter().find(|(applies, _)| *applies).map(|(_, why)| why.to_owned())
    }

    /// Returns true while blocked clients must leave their datastores, and count as writes in progress.
    pub fn withdraws_waiters(&self) -> bool {
        self.write_pause.is_on() && self.write_pause.has(self.mode.switch_pause())
    }

    pub fn on_log_call(&self, pause: u64, call: LogCall, verifier: &Verifier, now: Moment) -> Result<(), String> {
        let is_paused = self.write_pause.until(now).is_some() && self.write_pause.has(pause);
        match call {
            LogCall::Ask(ring) => {
                self.unfinished_work().map_or(Ok(()), Err)?;
                self.mode.accept_offer(pause, ring, None)
            }
            LogCall::Prepare(ring) if is_paused => {
                self.unfinished_work().map_or(Ok(()), Err)?;
                self.mode.accept_offer(pause, ring, Some(now)).map(|()| verifier.set_all_undecided())
            }
            LogCall::Begin(generation) if self.mode.set_generation(pause, generation) => {
                // The fence holds the clients now.
                self.cancel_pause(pause, now);
                Ok(())
            }
            LogCall::Prepare(_) | LogCall::Begin(_) => Err("it has not paused its writes long enough".to_owned()),
        }
    }
}
