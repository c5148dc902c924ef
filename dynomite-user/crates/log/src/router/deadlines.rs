//! The periodic look at the calls in progress: each is routed again, sent again, or fails at its deadline.

use std::time::Duration;

use super::task::State;
use super::{NOTHING, Router, health};
use crate::context::Context;
use crate::model::call::Failure;
use crate::model::entry::Term;
use crate::model::position::{NodeId, Vector};
use crate::replica::{Job, Replica};
use crate::transport::message::Fitness;
use crate::transport::view::View;

/// A call counts as lost when its receiver has not been heard for this long.
const LOST_AFTER: Duration = Duration::from_secs(2);
/// Reports wake a shard more often than this, and from then on it wakes by itself for the timeout of a blocking command.
const TIMEOUT_NEAR: Duration = Duration::from_millis(200);

pub(super) fn is_lost(node: NodeId, view: &View) -> bool {
    view.peers.heard_at(node).is_none_or(|at| view.now.since(at) >= view.extended(LOST_AFTER))
}

impl Router {
    #[cold]
    pub(super) fn retry(&mut self, replica: Option<&Replica>, cx: &mut Context) {
        let own = replica.map_or(Fitness::Unable, |replica| replica.fitness(cx));
        // Jobs in the queue have not been executed, and another replica may be better now.
        let is_stale = |job: &Job| own == Fitness::Unable || cx.is_past(job.deadline);
        let (stale, jobs) = self.jobs.drain(..).partition(is_stale);
        self.jobs = jobs;
        for job in Vec::from(stale) {
            if let Some(task) = self.tasks.get_mut(&job.task) {
                let failure = replica.map_or(job.failure, |replica| job.late_failure(&replica.state().log, cx));
                task.state = State::Waiting(failure);
            }
        }
        self.has_waiting = !self.jobs.is_empty();
        let mut numbers = self.resting.take_due(cx.now, |place| match place {
            None => own == Fitness::Unable,
            Some(node) => !cx.peers.is_reachable(node, cx.now),
        });
        numbers.append(&mut self.active);
        numbers.sort_unstable();
        numbers.extend(self.tasks.after(self.last_examined).map(|(number, _)| *number));
        self.last_examined = self.last_task;
        cx.counts.calls_examined += numbers.len() as u64;
        for number in numbers.iter().copied() {
            let Some(task) = self.tasks.get(&number) else { continue };
            let (is_late, until) =
                (cx.is_past(task.deadline), task.blocking.as_ref().and_then(|blocking| blocking.until));
            let end = task.blocking.as_ref().and_then(|blocking| blocking.end(cx.now));
            let gives_up = match task.blocking {
                Some(_) => until.is_some_and(|until| until + Duration::from_millis(task.call.timeout.into()) <= cx.now),
                None => is_late,
            };
            match task.state {
                State::Parked | State::Waiting(_) if end.is_some() => self.end_wait(number, end.unwrap_or(NOTHING), cx),
                State::Parked if own == Fitness::Unable => self.dispatch(number, replica, cx),
                State::Waiting(failure) if gives_up || is_late && !failure.is_transient() => {
                    self.finish(number, Err(failure), Vector::default(), cx);
                }
                State::Waiting(_) => self.dispatch(number, replica, cx),
                State::Here if is_late => {
                    let failure = if task.call.level == crate::model::call::Level::One {
                        Failure::DatastoreLost
                    } else {
                        Failure::Unconfirmed
                    };
                    // A blocking command that is tried again could take two elements.
                    self.finish(number, Err(failure), Vector::default(), cx);
                }
                State::Sent { to, is_home, decided, .. } => {
                    let is_void = |(term, skips): (Term, u64)| {
                        replica.is_some_and(|one| one.store().skips() == skips && one.election().base().term > term)
                    };
                    self.has_waiting |= !cx.peers.is_reachable(to, cx.now);
                    if decided.is_some_and(is_void) {
                        self.repeat_void(number, cx);
                        self.dispatch(number, replica, cx);
                    } else if is_late && !(is_home && task.blocking.is_some()) {
                        self.finish(number, Err(health::unanswered_by(to, cx)), Vector::default(), cx);
                    } else if task.unlinked_at.is_some() {
                        self.await_link(number, replica, cx);
                    } else if is_lost(to, cx) || !task.call.has_writes && !cx.peers.is_reachable(to, cx.now) {
                        self.on_lost(number, replica, cx);
                    } else {
                        self.send_again(number, to, cx);
                    }
                }
                State::Parked | State::Here | State::Applying(..) => {}
            }
        }
        numbers.retain(|number| self.tasks.get(number).is_some_and(|task| !self.resting.add(*number, task)));
        self.active.append(&mut numbers);
        self.has_waiting |= self.resting.next_timeout().is_some_and(|until| until.since(cx.now) < TIMEOUT_NEAR);
    }
}
