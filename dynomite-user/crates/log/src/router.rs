//! Follows each call from its arrival to its answer: to this node's replica, to the leader, or to the replica of another node.
//!
//! A call goes to another node only when it is certain that it was not executed: it has bounced, or a later term has begun without
//! it. It goes to the same process again when the way there changes, because `ExecutedCalls` makes that harmless.

mod acknowledged;
mod applying;
mod choice;
mod deadlines;
mod division;
pub mod health;
mod offers;
mod outcomes;
mod precedence;
mod reads;
mod remote;
mod resting;
mod task;
mod waits;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_protocol::ScriptUse;
use dynomite_protocol::resp::script_digest::Sha;

use self::acknowledged::Acknowledged;
use self::choice::{Choice, choose};
use self::offers::Offers;
use self::reads::Reads;
use self::resting::Resting;
use self::task::{Blocking, Sender, State, Task, Tasks};
use crate::base::coverage::Branch;
use crate::base::sorted_map::SortedMap;
use crate::base::stopwatch::{Lap, Stopwatch};
use crate::context::Context;
use crate::datastore::batch::each_request;
use crate::model::call::{Call, Caller, Failure, Outcome, Replies};
use crate::model::fault::Fault;
use crate::model::position::{NodeId, Vector};
use crate::replica::{Job, RemoteCaller, Replica};
use crate::transport::message::Route;
use crate::transport::outbox::Load;
pub use waits::ends_a_wait;

/// Calls that wait are routed again so often.
pub const RETRY_PERIOD: Duration = Duration::from_millis(10);
const NOTHING: &[u8] = b"*-1\r\n";
pub const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";

#[derive(Clone, Default)]
pub struct Router {
    tasks: Tasks,
    last_task: u64,
    /// Each task up to `last_examined` is either in `active`, which may still have tasks that have ended, or in `resting`.
    last_examined: u64,
    active: Vec<u64>,
    resting: Resting,
    /// The tasks in the states `Sent` and `Applying`.
    sent: SortedMap<u64, u64>,
    applying: Vec<u64>,
    /// For each receiver, the ids of the writes that can be repeated. It may still have calls that have ended.
    repeatable: SortedMap<NodeId, VecDeque<u64>>,
    /// The tasks of other nodes' blocking commands, by their senders and ids.
    waits: BTreeMap<(NodeId, u64), u64>,
    /// The other calls of other nodes that have no writes.
    reads: Reads,
    /// The blocking commands of this node: their clients, and their tasks.
    clients: BTreeSet<(u64, u64)>,
    offers: Offers,
    calls_sent: u64,
    acknowledged: Acknowledged,
    pub jobs: VecDeque<Job>,
    /// The scripts that other nodes have got on their present links.
    scripts_sent: BTreeSet<(NodeId, Sha)>,
    /// This node has no replica, because its files cannot be written.
    pub has_failed_disk: bool,
    /// The reads of clients with a cache that wait for the end of a batch.
    behind_batch: Vec<u64>,
    /// The pops that wait for blocked clients.
    yielding: Vec<u64>,
    retries_at: Moment,
    has_waiting: bool,
}

fn digests(call: &Call) -> Vec<Sha> {
    let mut digests = Vec::new();
    each_request(if call.has_scripts { &call.frames } else { &[] }, |request| {
        let digest = request.argument(1).filter(|_| request.command.script == ScriptUse::Digest);
        digests.extend(digest.and_then(|digest| Sha::try_from(digest.to_ascii_lowercase()).ok()));
    });
    digests
}

fn replies(frame: &'static [u8]) -> Outcome {
    Ok(Replies::of(frame))
}

impl Router {
    /// A replica has become better or worse, so the calls that wait are routed again.
    pub fn hurry(&mut self, now: Moment) {
        self.retries_at = now;
    }

    /// Returns the nodes that wait for an answer.
    pub fn senders(&self) -> impl Iterator<Item = NodeId> + '_ {
        let first_from = |node| self.waits.range((node, 0)..).next().map(|((node, _), _)| *node);
        let blocked =
            std::iter::successors(first_from(NodeId(0)), move |last| first_from(NodeId(last.0.checked_add(1)?)));
        let active = self.active.iter().filter_map(|number| self.tasks.get(number));
        let tasks = active.chain(self.tasks.after(self.last_examined).map(|(_, task)| task));
        tasks.filter_map(|task| if let Sender::Node(id, _) = task.sender { Some(id) } else { None }).chain(blocked)
    }

    pub fn wakes_at(&self) -> Option<Moment> {
        self.has_waiting.then_some(self.retries_at)
    }

    /// Returns true if a call waits for this node's datastore.
    pub fn needs_batch(&self) -> bool {
        !self.jobs.is_empty() || !self.applying.is_empty()
    }

    /// Returns true if no call is in progress, apart from those that wait.
    pub fn is_quiet(&self) -> bool {
        let is_independent = |task: &Task| {
            // Before the other node has answered `Parked`, a closed link would leave the outcome unknown.
            let waits_elsewhere = matches!(task.state, State::Sent { is_home: true, .. })
                && task.is_parked_elsewhere()
                && task.blocking.as_ref().is_some_and(|blocking| !blocking.is_recalled);
            matches!(task.sender, Sender::Worker(_)) && (matches!(task.state, State::Waiting(_)) || waits_elsewhere)
        };
        self.tasks.values().all(is_independent)
    }

    pub fn submit(&mut self, caller: Caller, call: Call, replica: Option<&Replica>, cx: &mut Context) {
        self.open(Sender::Worker(caller), call.into(), None, replica, cx);
    }

    fn open(
        &mut self,
        sender: Sender,
        mut call: Arc<Call>,
        route: Option<Route>,
        replica: Option<&Replica>,
        cx: &mut Context,
    ) {
        let (route, reader) = match route {
            Some(Route::Read { term, after, reader }) => (Some(Route::Final { term, after }), Some(reader)),
            route => (route, None),
        };
        if !call.scripts.is_empty() {
            let texts = std::mem::take(&mut Arc::make_mut(&mut call).scripts);
            if digests(&call).iter().any(|digest| cx.recorder.find(digest).is_none()) {
                texts.iter().for_each(|text| _ = cx.recorder.remember(text));
            }
        }
        let wait = call.wait.filter(|_| !matches!(route, Some(Route::Final { .. })));
        let until = |millis| cx.now + Duration::from_millis(millis);
        let blocking = wait.map(|wait| Box::new(Blocking { until: wait.millis.map(until), ..Blocking::default() }));
        let (deadline, state) = (until(call.timeout.into()), State::Waiting(Failure::NoReplica));
        self.last_task += 1;
        if let (Sender::Node(node, id), Some(_)) = (sender, &blocking) {
            self.waits.insert((node, id), self.last_task);
        }
        if let (Sender::Worker(_), Some(wait)) = (sender, call.wait) {
            self.clients.insert((wait.client, self.last_task));
        }
        let is_routed_here = !matches!(route, Some(Route::Final { .. }));
        let contested =
            if is_routed_here && !cx.waiters.is_empty() { self.find_contested(&call, replica, cx) } else { Vec::new() };
        let task = Task {
            stopwatch: Stopwatch::start(Lap { at: call.started.unwrap_or(cx.now), ..cx.lap() }),
            call,
            contested,
            sender,
            route,
            reader,
            since: cx.now,
            deadline,
            state,
            last_sent: None,
            unlinked_at: None,
            is_relayed: false,
            offer: None,
            blocking,
        };
        self.tasks.insert(self.last_task, task);
        self.dispatch(self.last_task, replica, cx);
    }

    /// Call this before the state of a task changes.
    fn activate(&mut self, number: u64) {
        if self.resting.remove(number) {
            self.active.push(number);
        }
    }

    fn dispatch(&mut self, number: u64, replica: Option<&Replica>, cx: &mut Context) {
        self.activate(number);
        let yields = self.must_yield(number, cx);
        let Some(task) = self.tasks.get_mut(&number) else { return };
        if task.call.shard != cx.tokens.id() {
            return self.send_back(number, cx);
        }
        if waits::asks_to_resume(task, cx) {
            return;
        }
        let choice = choose(&task.call, task.route.as_ref(), replica, cx);
        // The replica that executes the call must have the earlier writes of its client, and whatever has woken a blocking command.
        let mut after = task.route.as_ref().and_then(Route::after).cloned().unwrap_or_default();
        if let (Choice::Final(..) | Choice::Home(_), Some(replica)) = (choice, replica) {
            after.join(&replica.state().log.available_part(self.acknowledged.before(task.call.level)));
        }
        // These count even if this node cannot supply them, because only their own clients then wait.
        for write in task.call.follows.iter().filter(|write| write.tokens.overlaps(&cx.tokens)) {
            after.join(&write.entries);
        }
        if let (Choice::Execute(_) | Choice::Final(..), Some(replica)) = (choice, replica) {
            if task.call.is_cached && matches!(choice, Choice::Final(..)) {
                // The datastore reports a change before it answers the batch, and the client may already have heard of it.
                if replica.session().may_have_written_by(task.since, replica.applied()) {
                    self.behind_batch.push(number);
                    self.has_waiting = true;
                    return task.state = State::Waiting(Failure::Lagging);
                }
                after.join(replica.applied());
            }
            if yields {
                self.yielding.push(number);
                self.has_waiting = true;
                return task.state = State::Waiting(Failure::Lagging);
            }
            task.contested.clear();
            if let Some(blocking) = &mut task.blocking {
                blocking.register(number, &task.call, cx);
                blocking.attempt_follows = self.last_task;
                after.join(replica.applied());
                (blocking.is_woken, task.since) = (false, cx.now);
                task.deadline = cx.now + Duration::from_millis(task.call.timeout.into());
            }
        }
        // The call has used up its time in the worker, so its client could not learn the result.
        let has_expired = task.call.timeout == 0 && task.blocking.is_none() && matches!(task.sender, Sender::Worker(_));
        let choice = match choice {
            Choice::Execute(_) | Choice::Final(..) | Choice::Home(_) if has_expired => Choice::Wait(Failure::Lagging),
            Choice::Final(to, _) | Choice::Home(to)
                if task.call.has_writes && cx.peers.load(to, cx.now) == Load::Congested =>
            {
                Choice::Wait(Failure::SlowLinks)
            }
            Choice::Final(to, _) | Choice::Home(to) if task.needs_room_at(to, cx) => {
                task.send_offer(number, to, cx);
                Choice::Wait(Failure::SlowLinks)
            }
            choice => choice,
        };
        if task.is_acknowledged_here() {
            let is_read = matches!(choice, Choice::Final(_, Some(_))) && !task.call.has_writes;
            let reader = replica.filter(|_| is_read);
            task.reader = reader.map(|replica| replica.election().origin());
        }
        let (to, route, term) = match choice {
            Choice::Wait(failure) => {
                self.has_waiting = true;
                return task.state = State::Waiting(failure);
            }
            Choice::Refuse => return self.finish(number, Err(Failure::NoReplica), Vector::default(), cx),
            Choice::Bounce => return self.bounce(number, cx),
            Choice::Execute(term) => {
                let caller = match (&task.route, task.sender) {
                    (Some(Route::Final { .. }), Sender::Node(node, id)) => {
                        Some(RemoteCaller { node, id, reader: task.reader })
                    }
                    _ => None,
                };
                let (call, since, deadline) = (task.attempt(), task.since, task.deadline);
                self.jobs.push_back(Job {
                    task: number,
                    call,
                    term,
                    caller,
                    sender: if let Sender::Node(id, _) = task.sender { Some(id) } else { None },
                    after,
                    since,
                    deadline,
                    search: Default::default(),
                    failure: Failure::Lagging,
                });
                return task.state = State::Here;
            }
            Choice::Final(to, term) => match term.zip(task.reader) {
                Some((term, reader)) => (to, Route::Read { term, after, reader }, Some(term)),
                None => (to, Route::Final { term: term.unwrap_or_default(), after }, term),
            },
            Choice::Home(to) if task.call.barrier.is_some() => (to, Route::barrier(after), None),
            Choice::Home(to) => (to, Route::home(after), None),
        };
        self.send(number, to, route, term.zip(replica.map(|replica| replica.store().skips())), cx);
    }

    fn numbers(&self, cx: &mut Context, selects: impl Fn(&Task) -> bool) -> Vec<u64> {
        cx.counts.calls_examined += self.tasks.len() as u64;
        self.tasks.after(0).filter(|(_, task)| selects(task)).map(|(number, _)| *number).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Answers every call with an error.
    pub fn fail_all(&mut self, cx: &mut Context) {
        for number in self.numbers(cx, |_| true) {
            let outcome = match self.tasks.get_mut(&number).map(|task| (&mut task.state, task.call.barrier)) {
                Some((State::Applying(replies, _), None)) => Ok(std::mem::take(replies)),
                Some((State::Waiting(failure), _)) => Err(*failure),
                _ => Err(Failure::Unconfirmed),
            };
            self.finish(number, outcome, Vector::default(), cx);
        }
    }

    pub fn forget_scripts(&mut self, cx: &mut Context) {
        self.scripts_sent.clear();
        cx.recorder.forget();
    }

    /// The replica has ended. Calls that it was executing get an error, and the others go to other nodes.
    pub fn on_replica_gone(&mut self, cx: &mut Context) {
        self.take_jobs().into_iter().for_each(|number| self.repeat(number, cx));
        for number in self.numbers(cx, |task| matches!(task.state, State::Here)) {
            self.on_outcome(number, Err(Failure::DatastoreLost), Vector::default(), None, cx);
        }
        self.retries_at = cx.now;
    }

    /// The last records are lost. A commit among them has counted this replica, so the replies that are kept here are not certain.
    pub fn on_disk_failed(&mut self, cx: &mut Context) {
        (self.has_failed_disk, cx.view.fault) = (true, Some(Fault::DiskFailed));
        Branch::RetractedReply.record_if(|| !self.applying.is_empty());
        cx.calls.retract();
        for number in std::mem::take(&mut self.applying) {
            self.finish(number, Err(Failure::Unconfirmed), Vector::default(), cx);
        }
    }

    fn take_jobs(&mut self) -> Vec<u64> {
        self.jobs.drain(..).map(|job| job.task).collect()
    }

    /// Handles the replica's events, and the calls whose time has come.
    #[inline]
    pub fn advance(&mut self, replica: Option<&mut Replica>, cx: &mut Context) {
        while let Some(event) = cx.events.pop_front() {
            self.on_event(event, replica.as_deref(), cx);
        }
        let has_waiting = !(self.behind_batch.is_empty() && self.yielding.is_empty() && self.applying.is_empty());
        if has_waiting || self.retries_at <= cx.now || !cx.waiters.woken.is_empty() {
            self.continue_waiting(replica, cx);
        }
    }

    fn continue_waiting(&mut self, replica: Option<&mut Replica>, cx: &mut Context) {
        let mut behind_batch = std::mem::take(&mut self.behind_batch);
        behind_batch.sort_unstable();
        behind_batch.dedup();
        for number in behind_batch {
            if let Some(Task { state: State::Waiting(_), .. }) = self.tasks.get(&number) {
                self.dispatch(number, replica.as_deref(), cx);
            }
        }
        if self.retries_at <= cx.now {
            self.retries_at = cx.now + RETRY_PERIOD;
            self.retry(replica.as_deref(), cx);
        }
        while !cx.waiters.woken.is_empty() {
            for number in std::mem::take(&mut cx.waiters.woken) {
                match self.tasks.get_mut(&number) {
                    Some(Task { state: State::Parked, .. }) => self.dispatch(number, replica.as_deref(), cx),
                    Some(Task { blocking: Some(blocking), .. }) => blocking.is_woken = true,
                    _ => {}
                }
            }
        }
        self.release_yielding(replica.as_deref(), cx);
        self.release_applied(replica.filter(|_| cx.members.is_replica(cx.id)), cx);
    }
}
