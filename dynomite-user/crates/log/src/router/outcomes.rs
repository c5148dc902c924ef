//! The end of an attempt: the call is answered, routed again, or waits for this node's datastore.

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Stage;

use super::remote::is_repeated_periodically;
use super::task::{Sender, State, Task, is_nothing};
use super::{Router, health, replies, waits};
use crate::context::observation::{CallEnd, Observation};
use crate::context::{Context, Event};
use crate::model::call::{Failure, LastWrite, Outcome, Replies};
use crate::model::position::Vector;
use crate::replica::Replica;
use crate::transport::message::{Message, Route, WaitStep};

/// A reply waits so long for this node's datastore to apply the call's entry.
const APPLY_TIME: Duration = Duration::from_secs(1);

/// Counts the end of an attempt at another node.
#[inline]
fn observe(task: &Task, end: CallEnd, cx: &mut Context) {
    if let State::Sent { to, at, is_home, .. } = task.state {
        let took = (!is_home || task.blocking.is_none()).then(|| cx.now.since(at));
        cx.out.observations.push(Observation::Call { to, requests: task.call.requests.max(1), took, end });
    }
}

/// Returns true if the clients of the call get an error.
fn has_failed(outcome: &Outcome) -> bool {
    outcome.as_ref().is_err_and(|failure| *failure != Failure::Unshared)
}

impl Router {
    pub(super) fn close(&mut self, number: u64, cx: &mut Context) -> Option<Task> {
        let task = self.tasks.remove(&number)?;
        task.withdraw_offer(number, cx);
        if let State::Sent { id, .. } = task.state {
            self.sent.remove(&id);
            observe(&task, if cx.is_past(task.deadline) { CallEnd::Timeout } else { CallEnd::Error }, cx);
        }
        if task.call.wait.is_none() {
            let (requests, times) = (task.call.requests.max(1), task.stopwatch.read(cx.lap()));
            cx.out.observations.push(Observation::Stages { requests, times });
        }
        if let Some(blocking) = &task.blocking {
            cx.waiters.remove(number, &blocking.keys);
            self.resting.remove(number);
            task.call.wait.into_iter().for_each(|wait| _ = self.clients.remove(&(wait.client, number)));
        }
        if let Sender::Node(node, id) = task.sender {
            self.reads.on_end((node, id), is_repeated_periodically(&task.call).then_some(task.since), cx.now);
            if self.waits.get(&(node, id)) == Some(&number) {
                self.waits.remove(&(node, id));
            }
        }
        Some(task)
    }

    pub(super) fn finish(&mut self, number: u64, outcome: Outcome, applied: Vector, cx: &mut Context) {
        let Some(task) = self.close(number, cx) else { return };
        if outcome.is_ok() && task.call.has_writes && task.is_acknowledged_here() {
            self.acknowledged.add(task.call.level, &applied);
        }
        // The client learns the cause that its operator can remove.
        let mut outcome = outcome.map_err(|failure| health::explain(failure, cx));
        match task.sender {
            Sender::Worker(caller) => {
                cx.counts.calls_failed += if has_failed(&outcome) { task.call.clients() as u64 } else { 0 };
                if let (Ok(replies), true) = (&mut outcome, task.call.has_writes && !applied.is_empty()) {
                    replies.last_writes = vec![LastWrite { tokens: cx.tokens.clone(), entries: applied }];
                }
                if let (Ok(replies), None) = (&mut outcome, task.call.wait) {
                    replies.stages = task.stopwatch.read(cx.lap());
                }
                cx.out.answers.push((caller, outcome));
            }
            Sender::Node(node, id) => {
                self.reply(&task, (node, id), Message::Answer { id, outcome, applied }, cx);
            }
        }
    }

    /// The call was not executed, or may be executed again without harm.
    pub(super) fn repeat(&mut self, number: u64, cx: &mut Context) {
        self.activate(number);
        let Some(task) = self.tasks.get_mut(&number) else { return };
        observe(task, CallEnd::Error, cx);
        task.stopwatch.enter(Stage::Writer, cx.lap());
        if let State::Sent { id, .. } = std::mem::replace(&mut task.state, State::Waiting(Failure::NoLeader)) {
            self.sent.remove(&id);
        }
        task.blocking.iter_mut().for_each(|blocking| blocking.step = None);
        self.has_waiting = true;
        if let Some(Route::Final { .. }) = task.route {
            self.bounce(number, cx);
        }
    }

    /// The call may have been executed, and that does not count.
    pub(super) fn repeat_void(&mut self, number: u64, cx: &mut Context) {
        self.tasks.get_mut(&number).into_iter().for_each(|task| Arc::make_mut(&mut task.call).is_repeated = true);
        self.repeat(number, cx);
    }

    /// An attempt has ended.
    pub(super) fn on_outcome(
        &mut self,
        number: u64,
        mut outcome: Outcome,
        applied: Vector,
        replica: Option<&Replica>,
        cx: &mut Context,
    ) {
        self.activate(number);
        let Some(task) = self.tasks.get_mut(&number) else { return };
        match outcome {
            Ok(_) => observe(task, CallEnd::Reply, cx),
            // Each part of the call is counted by itself.
            Err(Failure::Unshared) => {}
            Err(_) => observe(task, CallEnd::Error, cx),
        }
        let before = std::mem::replace(&mut task.state, State::Parked);
        if let State::Sent { id, .. } = before {
            self.sent.remove(&id);
        }
        task.blocking.iter_mut().for_each(|blocking| blocking.step = None);
        if let (State::Sent { to, .. }, Ok(replies), Some(replica)) = (&before, &outcome, replica) {
            replica.on_remote_read(&task.call, replies, *to, cx);
        }
        let is_from_home = matches!(before, State::Sent { is_home: true, .. });
        if let Some(blocking) = &mut task.blocking {
            let goes_on = match &mut outcome {
                Ok(replies) if is_from_home => {
                    is_nothing(&replies.frames) && (blocking.end.is_some() || blocking.is_recalled)
                }
                Ok(replies) => blocking.has_found_nothing(replies),
                // An attempt that may have taken an element ends with an error.
                Err(failure) => failure.is_transient(),
            };
            blocking.has_waited |= outcome.is_ok();
            if goes_on {
                cx.waiters.on_empty(&blocking.keys);
                blocking.was_empty_for = if outcome.is_ok() { blocking.attempt_follows } else { 0 };
            }
            match blocking.end(cx.now) {
                _ if !goes_on => {}
                Some(end) => return self.finish(number, replies(end), applied, cx),
                None if outcome.is_err() => return self.repeat(number, cx),
                None if std::mem::take(&mut blocking.is_recalled)
                    || blocking.is_woken
                    || task.call.shard != cx.tokens.id() =>
                {
                    return self.dispatch(number, replica, cx);
                }
                None => {
                    self.has_waiting |= blocking.until.is_some();
                    task.call.report_turn();
                    cx.waiters.on_parked(number, &blocking.keys);
                    return waits::tell_sender(task, WaitStep::Parked, cx);
                }
            }
        }
        if let (Sender::Node(node, id), Some(replica), Ok(_)) = (task.sender, &replica, &outcome)
            && replica.election().delivers_reply((node, id), &applied, replica.store(), cx)
        {
            self.close(number, cx);
            return cx.calls.on_answer(node, id, Message::Answer { id, outcome, applied });
        }
        let awaits_datastore = task.is_acknowledged_here()
            && match (task.call.barrier, before) {
                (Some(_), _) => !is_from_home,
                (None, State::Sent { .. }) => task.call.has_writes && replica.is_some() && cx.members.is_owner(cx.id),
                (None, _) => false,
            };
        // Under a steady load the datastore gets the entry together with later ones.
        let may_overtake = task.call.reads_by_leader && replica.is_some_and(|replica| replica.has_steady_load(cx.now));
        match outcome {
            Ok(replies) if awaits_datastore && may_overtake => {
                self.finish(number, Ok(Replies { is_unapplied: true, ..replies }), applied, cx);
            }
            Ok(replies) if awaits_datastore => {
                (task.state, task.deadline) = (State::Applying(replies, applied), cx.now + APPLY_TIME);
                task.stopwatch.enter(Stage::Datastore, cx.lap());
                self.applying.push(number);
            }
            outcome => self.finish(number, outcome, applied, cx),
        }
    }

    pub(super) fn on_event(&mut self, event: Event, replica: Option<&Replica>, cx: &mut Context) {
        match event {
            Event::Done(number, outcome, applied) => {
                self.on_outcome(number, outcome, applied, replica, cx);
            }
            Event::Executed(number, [sent, answered]) => {
                if let Some(task) = self.tasks.get_mut(&number) {
                    task.stopwatch.enter(Stage::Datastore, sent);
                    task.stopwatch.enter(Stage::Quorum, answered);
                }
            }
            Event::Returned(number) => self.repeat(number, cx),
            Event::Voided(number) => self.repeat_void(number, cx),
            Event::Decided(id, frames, applied) => match (self.sent.get(&id).copied(), frames, replica) {
                (Some(number), Some(frames), Some(replica)) => {
                    self.on_outcome(number, Ok(Replies::of(frames)), applied, Some(replica), cx);
                }
                (Some(number), ..) => {
                    if let Some(Task { state: State::Sent { decided, .. }, .. }) = self.tasks.get_mut(&number) {
                        *decided = None;
                    }
                }
                _ => {}
            },
        }
    }
}
