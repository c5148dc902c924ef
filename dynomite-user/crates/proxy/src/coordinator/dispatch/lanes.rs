//! Collects the requests of clients into calls for the log's writer.
//! Owns: their order. A client has one call in progress for each shard, and its next requests form the next call meanwhile.

use std::collections::hash_map::Entry;

use dynomite_base::Moment;
use dynomite_log::call::{Call, Caller, Failure, Outcome, Submission};
use dynomite_ring::TokenSet;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;

use crate::coordinator::dispatch::shared_calls::Group;
use crate::coordinator::effects::ClientId;
use crate::coordinator::run::in_flight::Ticket;

/// A call takes no further request beyond these sizes, so that one client does not fill a batch.
const REQUESTS_MAX: usize = 512;
const BYTES_MAX: usize = 1 << 20;
/// So many answered runs are kept for their buffers, if those are short.
const SPARE_RUNS_MAX: usize = 256;
const SPARE_BYTES_MAX: usize = 4 << 10;
/// A run looks for its call among so many newest ones.
const GROUPS_SEARCHED: usize = 32;

/// The id of a client's session, and that of a shard.
pub(crate) type Lane = (u64, u64);
/// With this bit, the id of a session names a second lane, which has the barriers of the client's scans.
pub(crate) const BARRIER_LANE: u64 = 1 << 63;

/// The requests of one client in one call.
pub(crate) struct Run {
    /// It gets its frames when it is submitted, unless the run `may_share`.
    pub call: Call,
    pub frames: Vec<u8>,
    pub tokens: TokenSet,
    pub tickets: Vec<Ticket>,
    pub client: ClientId,
    pub started: Moment,
    /// Its time limit counts from here. A wait behind successful calls of its own client does not count.
    pub timed_from: Moment,
    /// It has waited behind a call of its client that has succeeded.
    pub follows_success: bool,
    /// No request may join it.
    pub is_closed: bool,
    /// A request may add an element for which another client waits.
    pub may_push: bool,
    /// A transaction has a PUBLISH.
    pub has_messages: bool,
    /// The runs of other clients may have the same call.
    pub may_share: bool,
    /// While it may share: the number of its requests for which `dynomite_log::is_costly` holds.
    pub costly: usize,
    pub lane: Lane,
}

impl Run {
    /// Returns the id of its client's session.
    #[inline]
    pub fn session(&self) -> u64 {
        self.lane.0 & !BARRIER_LANE
    }
}

#[derive(Default)]
pub(crate) struct Lanes {
    /// A lane exists while it has a call in progress, or is in `due`.
    queued: FxHashMap<Lane, SmallVec<Box<Run>, 2>>,
    /// The newest run of one lane. It is not in `queued`, so a pipeline needs no lookup.
    open: Option<Box<Run>>,
    due: Vec<Lane>,
    /// The calls that `take_submissions` is making.
    groups: Vec<Group>,
    in_progress: FxHashMap<u64, Group>,
    bytes_in_progress: usize,
    last_number: u64,
    others: Vec<Submission>,
    #[expect(clippy::vec_box, reason = "the boxes are used again")]
    spare: Vec<Box<Run>>,
}

impl Lanes {
    /// Returns the run for a request: the lane's newest one if `joins` accepts it, or else a new one.
    #[inline]
    pub fn run_for(&mut self, lane: Lane, joins: impl Fn(&Run) -> bool, new: impl FnOnce() -> Run) -> &mut Run {
        let has_room = |run: &Run| {
            !run.is_closed && run.tickets.len() < REQUESTS_MAX && run.frames.len() < BYTES_MAX && joins(run)
        };
        if !self.open.as_ref().is_some_and(|run| run.lane == lane && has_room(run)) {
            self.close_open();
            let queue = self.queued.get_mut(&lane).filter(|queue| queue.last().is_some_and(|run| has_room(run)));
            self.open = queue.and_then(SmallVec::pop);
        }
        self.open.get_or_insert_with(|| {
            let mut new = Run { lane, ..new() };
            let Some(mut spare) = self.spare.pop() else { return Box::new(new) };
            if new.tickets.is_empty() {
                std::mem::swap(&mut new.frames, &mut spare.frames);
                std::mem::swap(&mut new.tickets, &mut spare.tickets);
            }
            *spare = new;
            spare
        })
    }

    /// Adds a run to a lane. Unless it is closed, it joins the newest one there if both have the same level and database.
    pub fn append(&mut self, lane: Lane, run: Run) {
        let (is_closed, level, database) = (run.is_closed, run.call.level, run.call.database);
        // The messages of a call's scripts leave after those of its transactions.
        let has_messages = run.has_messages;
        let joins = |Run { call, .. }: &Run| {
            !is_closed && call.level == level && call.database == database && !(has_messages && call.has_scripts)
        };
        let mut unplaced = Some(run);
        let last = self.run_for(lane, joins, || unplaced.take().expect("the run is placed once"));
        if let Some(run) = unplaced {
            last.frames.extend(run.frames);
            last.tickets.extend(run.tickets);
            last.may_share = false;
            last.has_messages |= run.has_messages;
            last.may_push |= run.may_push;
            last.call.needs_leader |= run.call.needs_leader;
            last.call.has_writes |= run.call.has_writes;
            last.call.has_scripts |= run.call.has_scripts;
            last.call.scripts.extend(run.call.scripts);
        }
    }

    /// Returns the run that `run_for` has just returned.
    pub fn newest(&mut self) -> Option<&mut Run> {
        self.open.as_deref_mut()
    }

    fn close_open(&mut self) {
        if let Some(run) = self.open.take() {
            let lane = run.lane;
            let new = || {
                self.due.push(lane);
                SmallVec::new()
            };
            self.queued.entry(lane).or_insert_with(new).push(run);
        }
    }

    /// Sends a message that is no call. A run is answered with its reply, and belongs to no lane.
    pub fn send(&mut self, run: Option<Run>, submission: impl FnOnce(Option<Caller>) -> Submission) {
        let caller = run.map(|run| {
            self.last_number += 1;
            self.in_progress.insert(self.last_number, Group::of(Box::new(Run { lane: (0, u64::MAX), ..run }), 0));
            Caller { worker: 0, number: self.last_number }
        });
        self.others.push(submission(caller));
    }

    #[inline]
    pub fn has_submissions(&self) -> bool {
        self.open.is_some() || !self.due.is_empty() || !self.others.is_empty()
    }

    /// Returns what the writer must get now. `complete` gets each run together with its call.
    pub fn take_submissions(
        &mut self,
        worker: u32,
        complete: impl Fn(&Run, &mut Call),
        now: Moment,
    ) -> Vec<Submission> {
        self.close_open();
        for lane in self.due.drain(..) {
            let run = self.queued.get_mut(&lane).expect("a due lane has a run").remove(0);
            let timeout = run.call.timeout.saturating_sub(now.since(run.timed_from).as_millis() as u32);
            let searched = if run.may_share { GROUPS_SEARCHED } else { 0 };
            match self.groups.iter_mut().rev().take(searched).find(|group| group.admits(&run, timeout)) {
                Some(group) => group.add(run, timeout),
                None => self.groups.push(Group::of(run, timeout)),
            }
        }
        let mut submissions = Vec::with_capacity(self.groups.len());
        for mut group in self.groups.drain(..) {
            self.last_number += 1;
            self.bytes_in_progress += group.bytes;
            let caller = Caller { worker, number: self.last_number };
            let mut call = group.make_call();
            for run in &group.runs {
                complete(run, &mut call);
            }
            submissions.push(Submission::Call(caller, call, group.runs[0].tokens.clone()));
            self.in_progress.insert(self.last_number, group);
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

    /// The writer has answered a call. Returns its runs, unless each of them is sent again by itself.
    pub fn end(&mut self, number: u64, outcome: &Outcome, now: Moment) -> Option<Group> {
        let group = self.in_progress.remove(&number)?;
        self.bytes_in_progress -= group.bytes;
        self.close_open();
        if matches!(outcome, Err(Failure::Unshared)) && group.runs.len() > 1 {
            for mut run in group.runs {
                run.may_share = false;
                self.due.push(run.lane);
                self.queued.entry(run.lane).or_default().insert(0, run);
            }
            return None;
        }
        for run in &group.runs {
            let Entry::Occupied(mut queue) = self.queued.entry(run.lane) else { continue };
            let Some(next) = queue.get_mut().first_mut() else {
                queue.remove();
                continue;
            };
            // One late call does not fail a pipeline that is making progress. An outage fails it within two timeouts.
            let gets_new_time = outcome.is_ok() || run.follows_success;
            next.timed_from = if gets_new_time { now } else { next.timed_from.max(run.timed_from) };
            next.follows_success = outcome.is_ok();
            self.due.push(run.lane);
        }
        Some(group)
    }

    /// Takes back a run whose requests are answered.
    #[inline]
    pub fn recycle(&mut self, mut run: Box<Run>) {
        if (1..=SPARE_BYTES_MAX).contains(&run.frames.capacity()) && self.spare.len() < SPARE_RUNS_MAX {
            run.frames.clear();
            run.tickets.clear();
            self.spare.push(run);
        }
    }
}
