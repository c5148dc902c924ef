//! The steps of a replica that a healthy request needs. `Replica::review` has them too, among the steps that handle faults.

use std::collections::VecDeque;

use super::batches::IDLE_PERIOD;
use super::batches::flight::Flight;
use super::{Job, Replica};
use crate::base::rules::invariant;
use crate::context::Context;
use crate::state::phase::Stop;
use crate::transport::message::Fitness;
use crate::transport::view::View;

impl Replica {
    /// Logs what has arrived, commits what a majority has, and releases the replies that have waited for that.
    #[inline]
    pub fn serve(&mut self, cx: &mut Context) {
        self.accept_arrivals(cx);
        let demand = self.demand(cx.now);
        if self.state.election.has_work(demand, cx.now) {
            self.state.election.advance(demand, &mut self.state.log.store, cx);
        }
        self.confirm(cx);
    }

    /// Entries come before decisions, which wait for the entries that they have seen.
    #[inline]
    pub fn accept_arrivals(&mut self, cx: &mut Context) {
        self.state.election.follow_disk(&mut self.state.log.store, cx);
        self.accept_entries(cx);
        while self.state.election.accept_appends(&mut self.state.log.store, cx) && self.accept_entries(cx) {}
        if let Some(leader) = self.state.election.leader_ahead(&self.state.log) {
            self.fetch_for_decision(leader, cx);
        }
    }

    /// Rolled back decisions taint their keys before the leader is told whether this replica is clean. Replies leave only
    /// after that, when the fate of their decisions is known.
    pub fn confirm(&mut self, cx: &mut Context) {
        self.take_void(cx);
        self.settle_batches(cx);
        let is_clean = self.is_clean();
        self.state.election.acknowledge(is_clean, cx);
        if !self.held.is_empty() {
            self.held.release_held(&self.state, &mut self.repair.server, cx);
        }
        invariant!(
            self.state.log.logged().includes(&self.state.applied),
            "a datastore gets only entries that the log has"
        );
    }

    /// Sends a batch if a call or an entry needs one. A steady replica has no other reason for it.
    #[inline]
    pub fn send_batch_if_needed(&mut self, jobs: &mut VecDeque<Job>, cx: &mut Context) {
        if !self.session.is_idle() {
            return;
        }
        self.state.pass_executed_entries();
        if !jobs.is_empty() || self.state.applied != *self.state.log.logged() || self.has_own_commands(cx) {
            self.send_batch(jobs, cx);
        }
    }

    fn has_own_commands(&self, cx: &Context) -> bool {
        self.holds_entries || !cx.cached_reads.is_empty() || self.pace.idle_for(cx.now) >= IDLE_PERIOD
    }

    /// Returns true if `review` would do no more than `serve`.
    pub fn is_steady(&self, view: &View) -> bool {
        let is_healthy = self.fitness(view) == Fitness::Fit
            && self.state.phase.stop() == Stop::Running
            && self.state.election.is_steady(view)
            && self.rivals.is_empty()
            && !self.markers.lacks_warning(&view.clocks);
        let needs_no_repair = self.repair.queue.is_empty()
            && !self.flushes.is_count_due(view.now)
            && self.repair.bridge.is_idle()
            && !self.feed.is_fetching()
            && self.recall.walk().is_none()
            && !self.streams.is_hurried()
            && self.state.log.has_room_in_memory(view);
        let has_no_task = self.listing.is_none() && self.repair.server.is_empty() && self.executor.libraries.is_idle();
        // A leader may have to hand over because its datastore lags, and a former one has a batch that it cannot propose.
        let keeps_role = match self.state.election.led_term() {
            Some(_) => self.state.applied == *self.state.log.logged() || !self.lags(view),
            None => !self.session.flight().is_some_and(Flight::decides),
        };
        is_healthy && needs_no_repair && has_no_task && keeps_role
    }
}
