//! The calls that pass between nodes: their messages, their repetitions, and what a lost link means for them.

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Stage;

use super::task::{Sender, State, Task};
use super::{NOTHING, Router, UNBLOCKED, digests};
use crate::base::coverage::Branch;
use crate::base::rules::Rule;
use crate::context::Context;
use crate::context::executed::Arrival;
use crate::model::call::{Barrier, Call, Failure};
use crate::model::entry::Term;
use crate::model::position::{NodeId, Vector};
use crate::replica::Replica;
use crate::transport::message::{Message, Receipt, Route, UNANSWERED};

/// A node that passes a call on has its answer before the sender's deadline.
const HOP_TIME: Duration = Duration::from_millis(50);
/// A short call without an answer is repeated so often.
pub(super) const REPEAT_AFTER: Duration = Duration::from_millis(500);
const SHORT_BYTES: usize = 16 << 10;
/// A write whose link has broken waits so long for a new link to the same process.
const RELINK_TIME: Duration = Duration::from_millis(200);

/// Returns true if the sender repeats this call after each `REPEAT_AFTER`. A long call is repeated only on another route.
pub(super) fn is_repeated_periodically(call: &Call) -> bool {
    call.frames.len() < SHORT_BYTES
}

/// Returns true for the reply to a read that may have had no confirmations, if this replica may have helped to elect another leader
/// since. The deposed one may have executed the read late, for example after a deadline that its successor has extended.
fn is_too_late(task: &Task, replica: Option<&Replica>) -> bool {
    let (Some(reader), State::Sent { decided: Some((term, _)), .. }) = (task.reader, &task.state) else { return false };
    let voter = replica.map(|replica| (replica.election().origin(), replica.election().voted()));
    voter != Some((reader, *term)) && Rule::LateReply.holds()
}

impl Router {
    /// `decided` is that of `State::Sent`.
    pub(super) fn send(
        &mut self,
        number: u64,
        to: NodeId,
        route: Route,
        decided: Option<(Term, u64)>,
        cx: &mut Context,
    ) {
        let Some(task) = self.tasks.get_mut(&number) else { return };
        let is_home = !matches!(route, Route::Final { .. } | Route::Read { .. });
        let mut call = if is_home { Call::clone(&task.call) } else { Call::clone(&task.attempt()) };
        if let (Some(blocking), Some(wait)) = (&task.blocking, &mut call.wait) {
            wait.millis = blocking.until.map(|until| until.since(cx.now).as_millis() as u64);
        }
        // A blocking command has a deadline only for each attempt.
        if !is_home || task.blocking.is_none() {
            call.timeout = (task.deadline - HOP_TIME).since(cx.now).as_millis() as u32;
        }
        if call.has_scripts {
            let unsent = digests(&call)
                .into_iter()
                .filter(|digest| cx.recorder.find(digest).is_some() && self.scripts_sent.insert((to, *digest)));
            call.scripts = unsent.filter_map(|digest| cx.recorder.find(&digest).cloned()).collect();
        }
        self.calls_sent += 1;
        let id = cx.process + self.calls_sent;
        task.state = State::Sent { to, process: cx.peers.process(to), id, is_home, decided, at: cx.now };
        task.unlinked_at = None;
        task.is_relayed = cx.peers.next_hop(to, cx.now).is_some_and(|hop| hop != to);
        task.stopwatch.enter(Stage::Leader, cx.lap());
        // A call that waits at another node has no deadline, and would keep all later answers there.
        let has_receipt = call.has_writes && !(is_home && call.wait.is_some());
        let is_repeatable = has_receipt || !call.has_writes;
        let mut receipt = None;
        if has_receipt {
            let oldest = self.oldest_awaited(to).unwrap_or(id);
            receipt =
                Some(Receipt { sender: cx.process, receiver: cx.peers.process(to), is_repetition: false, oldest });
            self.repeatable.get_or_default(to).push_back(id);
        }
        let message = Message::Call { id, call: Arc::new(call), route, receipt };
        if let Some(task) = self.tasks.get_mut(&number) {
            task.last_sent = is_repeatable.then(|| (message.clone(), cx.peers.next_hop(to, cx.now), cx.now));
        }
        self.sent.insert(id, number);
        cx.counts.calls_forwarded += 1;
        cx.send(to, message.with_sharers());
    }

    /// Returns the requests of a call that another node has not answered yet.
    pub fn sent_frames(&self, id: u64) -> Option<&[u8]> {
        Some(&self.tasks.get(self.sent.get(&id)?)?.call.frames)
    }

    /// Returns the lowest id of a write that this node may send to that one again.
    fn oldest_awaited(&mut self, node: NodeId) -> Option<u64> {
        let ids = self.repeatable.get_mut(&node)?;
        loop {
            let id = *ids.front()?;
            if self.sent.get(&id).and_then(|number| self.tasks.get(number)).is_some_and(|task| task.last_sent.is_some())
            {
                return Some(id);
            }
            ids.pop_front();
        }
    }

    pub fn on_message(&mut self, from: NodeId, message: Message, replica: Option<&Replica>, cx: &mut Context) {
        match message {
            Message::Call { .. } => self.on_call(from, message, replica, cx),
            Message::Answer { id, outcome, applied } => match self.sent.get(&id).copied() {
                Some(number) if self.tasks.get(&number).is_some_and(|task| is_too_late(task, replica)) => {
                    self.repeat(number, cx);
                }
                Some(number) => self.on_outcome(number, outcome, applied, replica, cx),
                None => {}
            },
            Message::Bounce { id, is_repeated } => match self.sent.get(&id).copied() {
                Some(number) if is_repeated => self.repeat_void(number, cx),
                Some(number) => self.repeat(number, cx),
                None => {}
            },
            Message::Unblock { id, with_error } => {
                if let Some(number) = self.waits.get(&(from, id)).copied() {
                    self.end_wait(number, if with_error { UNBLOCKED } else { NOTHING }, cx);
                }
            }
            Message::Wait { id, step } => self.on_wait_step(from, id, step, replica, cx),
            Message::Offer { id, step } => self.on_offer(from, id, step, cx),
            Message::Goodbye => self.on_goodbye(from, replica, cx),
            _ => {}
        }
    }

    /// Repeats a call that may have been lost on its way, or whose answer may have.
    pub(super) fn send_again(&mut self, number: u64, to: NodeId, cx: &mut Context) {
        let Some(Task { last_sent: Some((message, hop, at)), call, is_relayed, .. }) = self.tasks.get_mut(&number)
        else {
            return;
        };
        let next = cx.peers.next_hop(to, cx.now);
        if cx.peers.is_delayed(to, cx.now) {
            *at = cx.now;
        }
        if next.is_some() && (next != *hop || is_repeated_periodically(call) && cx.now.since(*at) >= REPEAT_AFTER) {
            if let Message::Call { receipt: Some(receipt), .. } = message {
                receipt.is_repetition = true;
            }
            (*hop, *at) = (next, cx.now);
            *is_relayed |= next != Some(to);
            cx.send(to, message.clone().with_sharers());
        }
    }

    fn on_call(&mut self, from: NodeId, message: Message, replica: Option<&Replica>, cx: &mut Context) {
        let Message::Call { id, mut call, route, receipt } = message else { return };
        cx.view.peers.on_call(from, cx.view.now);
        if matches!(route, Route::Barrier | Route::BarrierAfter(_)) {
            Arc::make_mut(&mut call).barrier = Some(Barrier::HERE);
        }
        let arrival = match receipt {
            Some(receipt) if receipt.is_repetition && receipt.receiver != cx.process => return,
            // The first message may reach another process than its sender has expected. It is not repeated there.
            Some(receipt) => cx.calls.on_call(from, id, receipt, cx.view.now),
            None if call.has_writes || call.wait.is_some() || id == UNANSWERED => Arrival::First,
            None => {
                let is_new = self.reads.on_arrival((from, id), cx.now);
                if is_new { Arrival::First } else { Arrival::Repeated(None) }
            }
        };
        match arrival {
            Arrival::First => self.open(Sender::Node(from, id), call, Some(route), replica, cx),
            Arrival::Repeated(answer) => answer.into_iter().for_each(|answer| cx.send(from, answer)),
        }
    }

    pub(super) fn reply(&mut self, task: &Task, (to, id): (NodeId, u64), answer: Message, cx: &mut Context) {
        if id == UNANSWERED {
            return;
        }
        if task.call.has_writes {
            cx.calls.on_answer(to, id, answer.clone());
        }
        let is_short = matches!(&answer, Message::Answer { outcome: Ok(one), .. } if one.frames.len() <= SHORT_BYTES);
        match task.blocking {
            // A call that has waited here is not repeated, and a relay might lose its answer.
            Some(_) => cx.send_through(to, to, answer),
            // The follower needs none of the entries in the backlog for that reply.
            None if is_short && task.reader.is_some() && !task.call.is_cached => cx.send_ahead(to, answer),
            None => cx.send(to, answer),
        }
    }

    pub(super) fn bounce(&mut self, number: u64, cx: &mut Context) {
        if let Some(task @ Task { sender: Sender::Node(node, id), .. }) = &self.close(number, cx) {
            self.reply(task, (*node, *id), Message::Bounce { id: *id, is_repeated: task.call.is_repeated }, cx);
        }
    }

    /// The receiver of a call will not answer. Its decision, if there is one, shows in the log.
    pub(super) fn on_lost(&mut self, number: u64, replica: Option<&Replica>, cx: &mut Context) {
        match self.tasks.get(&number) {
            Some(task) if !task.call.has_writes || task.is_parked_elsewhere() => self.repeat(number, cx),
            Some(Task { state: State::Sent { decided: Some(_), .. }, .. }) if replica.is_some() => {}
            _ => self.on_outcome(number, Err(Failure::PeerLost), Vector::default(), replica, cx),
        }
    }

    fn sent_to(&self, node: NodeId) -> Vec<u64> {
        let is_there = |number: &u64| matches!(self.tasks[number].state, State::Sent { to, .. } if to == node);
        self.sent.values().copied().filter(is_there).collect()
    }

    /// Sends a call again when its receiver has a new link, and gives it up if that takes too long.
    pub(super) fn await_link(&mut self, number: u64, replica: Option<&Replica>, cx: &mut Context) {
        let Some(task) = self.tasks.get_mut(&number) else { return };
        let (State::Sent { to, process, .. }, Some(since)) = (&task.state, task.unlinked_at) else { return };
        let is_back = cx.peers.is_reachable(*to, cx.now) && cx.peers.has_reported_since(*to, since);
        let (to, is_same) = (*to, cx.peers.process(*to) == *process);
        if is_back || cx.now.since(since) >= RELINK_TIME {
            task.unlinked_at = None;
            if is_back && is_same { self.send_again(number, to, cx) } else { self.on_lost(number, replica, cx) }
        }
    }

    /// This node has another id. Other nodes would not recognize a repetition of its calls.
    pub fn forget_repetitions(&mut self) {
        self.tasks.values_mut().for_each(|task| (task.last_sent, task.unlinked_at) = (None, None));
    }

    /// If the node was heard until now, only the writes are lost that cannot be sent again.
    pub fn on_link_lost(&mut self, node: NodeId, was_reachable: bool, replica: Option<&Replica>, cx: &mut Context) {
        self.scripts_sent.retain(|(to, _)| *to != node);
        for number in self.sent_to(node) {
            Branch::WaitBesideRelay.record_if(|| {
                cx.peers.is_reachable(node, cx.now)
                    && self.tasks.get(&number).is_some_and(|task| task.last_sent.is_none())
            });
            match self.tasks.get_mut(&number) {
                Some(Task { last_sent: Some(_), .. }) if cx.peers.is_reachable(node, cx.now) => {}
                Some(Task { last_sent: Some((_, hop, _)), unlinked_at, call, .. })
                    if call.has_writes && (was_reachable || unlinked_at.is_some()) =>
                {
                    (*hop, *unlinked_at, self.has_waiting) = (None, unlinked_at.or(Some(cx.now)), true);
                }
                _ => self.on_lost(number, replica, cx),
            }
        }
        // Its clients wait elsewhere now, and must take nothing here.
        let is_from_there =
            |task: &Task| matches!(task.sender, Sender::Node(from, _) if from == node) && task.blocking.is_some();
        for number in self.numbers(cx, is_from_there) {
            self.end_wait(number, NOTHING, cx);
        }
    }

    /// Tells the other nodes that they may repeat the calls without an answer. So this must not overtake an answer: it takes no
    /// relay, and follows a repetition of the answers that may have taken one.
    pub fn say_goodbye(&self, cx: &mut Context) {
        let linked = cx.peers.reporting().filter(|id| cx.peers.is_linked(*id) && self.is_quiet());
        for id in linked.collect::<Vec<_>>() {
            let messages: Vec<Message> = cx.calls.answers(id).cloned().chain([Message::Goodbye]).collect();
            Branch::ReplyBeforeGoodbye.record_if(|| messages.len() > 1 && cx.peers.next_hop(id, cx.now) != Some(id));
            messages.into_iter().for_each(|message| cx.send_through(id, id, message));
        }
    }

    /// A process has ended without executing the calls that it has not answered. It cannot know that of its predecessor,
    /// nor of its successor, which a call may have reached through a relay while the goodbye was on its way.
    fn on_goodbye(&mut self, node: NodeId, replica: Option<&Replica>, cx: &mut Context) {
        for number in self.sent_to(node) {
            match self.tasks[&number] {
                Task { state: State::Sent { process, .. }, is_relayed: false, .. }
                    if process == cx.peers.process(node) =>
                {
                    self.repeat(number, cx);
                }
                _ => {
                    Branch::GoodbyeOfSuccessor.record_if(|| true);
                    self.on_lost(number, replica, cx);
                }
            }
        }
    }
}
