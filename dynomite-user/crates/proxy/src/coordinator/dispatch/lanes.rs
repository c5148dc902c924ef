//! Collects the requests of clients into calls for the log's writer.
//! Owns: their order. A client has one call in progress for each shard, and its next requests form the next call meanwhile.

use std::collections::{BTreeMap, VecDeque};

use dynomite_base::Moment;
use dynomite_log::call::{Call, Caller, Outcome, Submission};
use dynomite_ring::TokenSet;

use crate::coordinator::dispatch::shared_calls::SharedCalls;
use crate::coordinator::effects::ClientId;
use crate::coordinator::run::in_flight::Ticket;

/// A call takes no further request beyond these sizes, so that one client does not fill a batch.
const REQUESTS_MAX: usize = 512;
const BYTES_MAX: usize = 1 << 20;

/// The id of a client's session, and that of a shard.
pub(crate) type Lane = (u64, u64);

/// The requests of one call.
pub(crate) struct Run {
    /// It gets its frames when it is submitted.
    pub call: Call,
    pub frames: Vec<u8>,
    pub tokens: TokenSet,
    pub tickets: Vec<Ticket>,
    pub client: ClientId,
    pub started: Moment,
    /// Its time limit counts from here. A wait behind successful calls of its own client does not count.
    pub timed_from: Moment,
    /// No request may join it.
    pub is_closed: bool,
    /// A request may add an element for which another client waits.
    pub may_push: bool,
}

#[derive(Default)]
pub(crate) struct Lanes {
    /// A lane exists while it has a call in progress, or is in `due`.
    queued: BTreeMap<Lane, VecDeque<Run>>,
    /// The newest run of one lane. It is not in `queued`, so a pipeline needs no lookup.
    open: Option<(Lane, Run)>,
    due: Vec<Lane>,
    in_progress: BTreeMap<u64, (Lane, Run)>,
    bytes_in_progress: usize,
    last_number: u64,
    others: Vec<Submission>,
    pub shared: SharedCalls,
}

impl Lanes {
    /// Returns the run for a request: the lane's newest one if `joins` accepts it, or else a new one.
    #[inline]
    pub fn run_for(&mut self, lane: Lane, joins: impl Fn(&Run) -> bool, new: impl FnOnce() -> Run) -> &mut Run {
        let has_room = |run: &Run| {
            !run.is_closed && run.tickets.len() < REQUESTS_MAX && run.frames.len() < BYTES_MAX && joins(run)
        };
        if !self.open.as_ref().is_some_and(|(open, run)| *open == lane && has_room(run)) {
            self.close_open();
            let queue = self.queued.get_mut(&lane).filter(|queue| queue.back().is_some_and(has_room));
            self.open = queue.and_then(VecDeque::pop_back).map(|run| (lane, run));
        }
        &mut self.open.get_or_insert_with(|| (lane, new())).1
    }

    /// Adds a run to a lane. Unless it is closed, it joins the newest one there if both have the same level and database.
    pub fn append(&mut self, lane: Lane, run: Run) {
        let (is_closed, level, database) = (run.is_closed, run.call.level, run.call.database);
        let joins = |last: &Run| !is_closed && last.call.level == level && last.call.database == database;
        let mut unplaced = Some(run);
        let last = self.run_for(lane, joins, || unplaced.take().expect("the run is placed once"));
        if let Some(run) = unplaced {
            last.frames.extend(run.frames);
            last.tickets.extend(run.tickets);
            last.may_push |= run.may_push;
            last.call.needs_leader |= run.call.needs_leader;
            last.call.has_writes |= run.call.has_writes;
            last.call.has_scripts |= run.call.has_scripts;
            last.call.scripts.extend(run.call.scripts);
        }
    }

    /// Returns the run that `run_for` has just returned.
    pub fn newest(&mut self) -> Option<&mut Run> {
        self.open.as_mut().map(|(_, run)| run)
    }

    fn close_open(&mut self) {
        if let Some((lane, run)) = self.open.take() {
            let new = || {
                self.due.push(lane);
                VecDeque::new()
            };
            self.queued.entry(lane).or_insert_with(new).push_back(run);
        }
    }

    /// Sends a message that is no call. A run is answered with its reply, and belongs to no lane.
    pub fn send(&mut self, run: Option<Run>, submission: impl FnOnce(Option<Caller>) -> Submission) {
        let caller = run.map(|run| {
            self.last_number += 1;
            self.bytes_in_progress += run.call.frames.len();
            self.in_progress.insert(self.last_number, ((0, u64::MAX), run));
            Caller { worker: 0, number: self.last_number }
        });
        self.others.push(submission(caller));
    }

    /// Returns what the writer must get now.
    #[inline]
    pub fn take_submissions(&mut self, worker: u32, now: Moment) -> Vec<Submission> {
        self.close_open();
        let mut submissions = Vec::new();
        for lane in self.due.drain(..) {
            let Some(mut run) = self.queued.get_mut(&lane).and_then(VecDeque::pop_front) else {
                self.queued.remove(&lane);
                continue;
            };
            self.last_number += 1;
            run.call.frames = std::mem::take(&mut run.frames).into();
            (run.call.requests, run.call.started) = (run.tickets.len() as u32, Some(run.started));
            self.bytes_in_progress += run.call.frames.len();
            let waited = now.since(run.timed_from).as_millis() as u32;
            let scripts = std::mem::take(&mut run.call.scripts);
            let call = Call { timeout: run.call.timeout.saturating_sub(waited), scripts, ..run.call.clone() };
            submissions.push(Submission::Call(Caller { worker, number: self.last_number }, call, run.tokens.clone()));
            self.in_progress.insert(self.last_number, (lane, run));
        }
        for mut submission in self.others.drain(..) {
            if let Submission::Unblock { caller: Some(caller), .. } = &mut submission {
                caller.worker = worker;
            }
            submissions.push(submission);
        }
        submissions
    }

    pub fn bytes_in_progress(&self) -> usize {
        self.bytes_in_progress
    }

    pub fn is_idle(&self) -> bool {
        self.in_progress.is_empty() && self.queued.is_empty() && self.open.is_none()
    }

    /// The writer has answered a call. Returns the id of its client's session, and its requests.
    pub fn end(&mut self, number: u64, outcome: &Outcome, now: Moment) -> Option<(u64, Run)> {
        let (lane, run) = self.in_progress.remove(&number)?;
        self.bytes_in_progress -= run.call.frames.len();
        self.close_open();
        // After a failure the next call gets no new time, so that an outage fails a whole pipeline within one timeout.
        if let Some(next) = self.queued.get_mut(&lane).and_then(VecDeque::front_mut) {
            next.timed_from = if outcome.is_ok() { now } else { next.timed_from.max(run.timed_from) };
        }
        self.due.push(lane);
        Some((lane.0, run))
    }
}
