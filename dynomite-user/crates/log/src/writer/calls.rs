//! Passes the calls of the workers to their shards, and joins the answers.
//!
//! A worker makes a call for tokens that have the same owners in its ring. Those are one shard, unless the ring has changed since
//! the log began. Otherwise `scatter` makes one call for each shard.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_ring::TokenSet;

use super::scatter::{Gather, scatter};
use super::shard::Shard;
use super::{ShardIds, Writer};
use crate::model::call::{Call, Caller, Failure, Outcome, Replies, Submission};
use crate::router::ends_a_wait;

/// The worker of a call that is a part of another one.
const PART: u32 = u32::MAX;

/// A call that was in progress when its shard was divided. Each part of the shard answers it.
struct Divided {
    call: Call,
    tokens: TokenSet,
    at: Moment,
    awaited: usize,
    /// `None`: that part has not executed the call.
    outcomes: Vec<Option<Outcome>>,
}

struct Scattered {
    caller: Caller,
    gather: Gather,
    outcomes: Vec<Option<Outcome>>,
}

#[derive(Default)]
pub struct Calls {
    /// The shards for tokens that are not exactly one shard.
    routes: HashMap<u64, ShardIds>,
    divided: BTreeMap<Caller, Divided>,
    /// By the number of the first part. The parts have consecutive numbers.
    scattered: BTreeMap<u64, Scattered>,
    parts: u64,
}

impl Calls {
    /// Returns true if no call in progress has parts in several shards.
    pub fn are_whole(&self) -> bool {
        self.divided.is_empty() && self.scattered.is_empty()
    }

    pub fn has_divided(&self) -> bool {
        !self.divided.is_empty()
    }

    pub fn forget_routes(&mut self) {
        self.routes.clear();
    }

    pub fn on_divided(&mut self, whole: &Shard) {
        for (caller, call) in whole.router.calls_of_workers(whole.cx.now) {
            let (tokens, at) = (whole.tokens().clone(), whole.cx.now);
            self.divided
                .entry(caller)
                .or_insert(Divided { call, tokens, at, awaited: 1, outcomes: Vec::new() })
                .awaited += 1;
        }
    }
}

impl Divided {
    /// Returns `None` if the call must be executed.
    fn outcome(&mut self) -> Option<Outcome> {
        // The parts may give a barrier different replies.
        let is_unanimous =
            self.call.barrier.is_none() && self.outcomes.iter().all(|outcome| matches!(outcome, Some(Ok(_))));
        let mut outcomes = self.outcomes.drain(..).flatten().collect::<Vec<_>>();
        let is_end = |outcome: &Outcome| outcome.as_ref().is_ok_and(|replies| ends_a_wait(&replies.frames));
        let is_certain = |outcome: &Outcome| outcome.as_ref().is_err_and(|failure| failure.is_not_executed());
        match outcomes.first()? {
            _ if is_unanimous || outcomes.iter().all(is_certain) => outcomes.pop(),
            _ if self.call.wait.is_some() && outcomes.iter().all(is_end) => outcomes.pop(),
            _ if !self.call.has_writes => None,
            // A decision may be committed in one part, and void in another.
            first => Some(first.clone().and(Err(Failure::Unconfirmed)).map_err(Failure::or_unconfirmed)),
        }
    }
}

impl Writer {
    #[inline]
    pub fn submit(&mut self, submission: Submission) {
        match submission {
            Submission::Call(caller, Call { census: Some(census), wait: Some(wait), .. }, _) => {
                self.begin_census(caller, *census, wait);
            }
            Submission::Call(caller, call, tokens) => {
                if call.has_writes && self.versions.note_write() {
                    self.negotiate();
                }
                self.on_value(call.frames.len());
                self.route(caller, call, &tokens);
            }
            Submission::Unblock { caller, client, with_error } => {
                let mut was_blocked = self.end_census(client, with_error);
                self.each(|shard| was_blocked |= shard.router.unblock(client, with_error, &mut shard.cx));
                let frames = Bytes::from_static(if was_blocked { b":1\r\n" } else { b":0\r\n" });
                self.out.answers.extend(caller.map(|caller| (caller, Ok(Replies::of(frames)))));
            }
            Submission::ForgetScripts => self.each(|shard| shard.router.forget_scripts(&mut shard.cx)),
        }
    }

    fn route(&mut self, caller: Caller, call: Call, tokens: &TokenSet) {
        if let Some(shard) = self.shards.get_mut(&tokens.id()) {
            return shard.submit(caller, call);
        }
        // One shard could return its part unshared while another one executes its own.
        if call.may_be_unshared() {
            return self.on_answer(caller, Some(Err(Failure::Unshared)));
        }
        if !self.calls.routes.contains_key(&tokens.id()) {
            self.cover(tokens);
            let mut ids = self.ids(|shard| tokens.overlaps(shard.tokens()));
            // A request without keys goes to the first one.
            ids.sort_by_key(|id| !self.shards[id].cx.members.is_owner(self.cx.id));
            self.calls.routes.insert(tokens.id(), ids);
        }
        let ids = self.calls.routes[&tokens.id()].clone();
        let position = |key: &[u8]| {
            let token = self.cx.settings.token(key);
            ids.iter().position(|id| self.shards[id].tokens().contains(token)).unwrap_or_default()
        };
        let (parts, gather) = scatter(call, ids.len(), position);
        let (first, count) = (self.calls.parts, parts.len());
        let gather = gather.map(|gather| Scattered { caller, gather, outcomes: vec![None; count] });
        let is_scattered = gather.is_some();
        match gather {
            Some(refused) if count == 0 => return self.on_answer(caller, Some(refused.gather.join(Vec::new()))),
            Some(scattered) => _ = self.calls.scattered.insert(first, scattered),
            None => {}
        }
        self.calls.parts += count as u64;
        for ((at, call), number) in parts.into_iter().zip(first..) {
            let caller = if is_scattered { Caller { worker: PART, number } } else { caller };
            self.woken(ids[at]).into_iter().zip([call]).for_each(|(shard, call)| shard.submit(caller, call));
        }
    }

    pub(super) fn on_moved(&mut self, caller: Caller, is_repeated: bool) {
        self.calls.divided.entry(caller).and_modify(|divided| divided.call.is_repeated |= is_repeated);
        self.on_answer(caller, None);
    }

    /// A shard has answered a call. `None`: it has not executed the call, which was made for tokens that it no longer has.
    pub(super) fn on_answer(&mut self, caller: Caller, mut outcome: Option<Outcome>) {
        if let Some(divided) = self.calls.divided.get_mut(&caller) {
            divided.outcomes.push(outcome);
            if divided.outcomes.len() < divided.awaited {
                return;
            }
            let Some(mut divided) = self.calls.divided.remove(&caller) else { return };
            outcome = divided.outcome();
            if outcome.is_none() {
                divided.call.shorten(self.cx.now.since(divided.at));
                return self.route(caller, divided.call, &divided.tokens);
            }
        }
        let outcome = outcome.unwrap_or(Err(Failure::NoReplica));
        if caller.worker != PART {
            return self.out.answers.push((caller, outcome));
        }
        let Some((&first, whole)) = self.calls.scattered.range_mut(..=caller.number).next_back() else { return };
        whole.outcomes[(caller.number - first) as usize] = Some(outcome);
        if whole.outcomes.iter().all(Option::is_some)
            && let Some(Scattered { caller, gather, outcomes }) = self.calls.scattered.remove(&first)
        {
            // This caller has no call in a shard, so nothing was divided for it.
            self.on_answer(caller, Some(gather.join(outcomes.into_iter().flatten().collect())));
        }
    }
}
