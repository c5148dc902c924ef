//! Keys with concurrent writes: some order of the changes that the conflict rules allow leaves the outcome.
//!
//! A change precedes another one if the second has certainly seen it, or if the rules order them by stamps and its stamp is
//! certainly lower. A *life* of a key lasts from its creation to its expiry or overwrite. An update belongs to the life that it has
//! found, so it never creates the key again after the deadline of that life.

use std::collections::HashSet;

use super::commands::{changes, guesses, has_found_key, is_part, is_shown_in, reveals};
use super::value::{Change, Type, Update, Value};
use super::{Deadline, Key, Level, Outcome, Request, Words, has_short_deadline};

/// Without a fault and on fast links, every replica has applied a write this long after its reply.
const DELIVERY: u64 = 500;

/// One way in which a request may have been executed.
#[derive(Clone, Default)]
struct Execution {
    changes: Vec<Change>,
    has_found_key: Option<bool>,
}

/// The lives that a request may have found.
#[derive(Clone, Copy)]
struct Found {
    /// No key, or one without a short deadline.
    may_create: bool,
    /// The requests whose short deadlines it may have found, as bits.
    short: u32,
}

struct Step<'a> {
    request: usize,
    change: &'a Change,
    found: Found,
    /// The steps that must come first, as bits.
    before: u64,
    /// The concurrent changes of the deadline that may have a later stamp, as bits.
    may_be_replaced_by: u64,
    /// The changes of the deadline whose stamps are certainly later, as bits.
    replaced_by: u64,
    /// Those of them that remove the deadline.
    removed_by: u64,
    /// The removals of elements that the request may not have seen, as bits.
    unseen_removals: u64,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct State {
    key: Key,
    /// The requests that have changed the present life, and the earlier ones, as bits.
    present: u32,
    past: u32,
    /// The present life has begun with the expiry of another one.
    follows_expiry: bool,
    /// The request that has removed the last element, and the deadline that the key had then.
    emptied: Option<(usize, Deadline)>,
    /// The request that has deleted the key, while there is none.
    deleter: Option<usize>,
}

struct Model<'a> {
    history: &'a [Request],
    outcome: Outcome,
    /// For each request the executions that can count.
    executions: Vec<Vec<Execution>>,
    /// The same with those that a replica may have made in vain.
    attempts: Vec<Vec<Execution>>,
    has_short_deadline: bool,
}

pub fn allows(history: &[Request], outcome: &Outcome) -> bool {
    let executions = history.iter().map(|request| {
        let mut all = executions_of(request, request.reply.is_some());
        if !request.is_certain() {
            // The likely case comes first.
            let words = outcome.value.iter().flat_map(Value::words).collect::<Words>();
            let is_shown = request.commands.iter().any(|command| is_shown_in(command, &words));
            all.insert(if is_shown { all.len() } else { 0 }, Execution::default());
            // An element of the outcome proves that its push has happened.
            let is_final = |change: &Change| change.pushed().is_some_and(|name| words.iter().any(|word| word == name));
            let is_proven = all.iter().flat_map(|execution| &execution.changes).any(is_final);
            all.retain(|execution| !is_proven || !execution.changes.is_empty());
        }
        all
    });
    let attempts = history.iter().map(|one| executions_of(one, one.reply.is_some() && one.level == Level::One));
    let mut outcome = outcome.clone();
    sort_entries(&mut outcome.value);
    let has_short_deadline = has_short_deadline(history);
    let (executions, attempts) = (executions.collect(), attempts.collect());
    Model { history, outcome, executions, attempts, has_short_deadline }.chooses(&mut Vec::new())
}

/// The ids order a stream's entries, so the order of the changes does not.
fn sort_entries(value: &mut Option<Value>) {
    value.iter_mut().filter(|value| value.kind == Type::Stream).for_each(|value| value.items.sort_unstable());
}

fn executions_of(request: &Request, trusts_reply: bool) -> Vec<Execution> {
    let mut all = vec![Execution::default()];
    for (number, words) in request.commands.iter().enumerate() {
        let got = request.reply.as_ref().filter(|_| trusts_reply);
        let replies = got.map_or_else(|| guesses(words), |reply| vec![reply.words[number].clone()]);
        let extended = |so_far: &Execution, reply: &Words| Execution {
            changes: [so_far.changes.clone(), changes(words, reply)].concat(),
            has_found_key: if number == 0 { has_found_key(words, reply) } else { so_far.has_found_key },
        };
        all = all.iter().flat_map(|so_far| replies.iter().map(|reply| extended(so_far, reply))).collect();
    }
    all
}

impl Execution {
    /// Returns the time to live with which the execution leaves a key that it may create or change. `Some(None)`: no deadline.
    fn leaves(&self) -> Option<Option<u64>> {
        let may_create = !self.changes.is_empty() && self.has_found_key != Some(true);
        match self.changes.iter().rfind(|change| change.time_to_live().is_some()) {
            Some(last) => last.time_to_live(),
            None => may_create.then_some(None),
        }
    }
}

impl Step<'_> {
    fn removes(&self) -> bool {
        matches!(self.change, Change::Update(_, Update::KeepLast(_) | Update::Remove(_) | Update::RemoveAny))
    }

    /// Returns how many of a stream's last entries the step can tell from the earlier ones.
    fn kept(&self) -> usize {
        match self.change {
            Change::Update(_, Update::KeepLast(count)) => *count,
            _ if self.removes() => usize::MAX,
            _ => 0,
        }
    }
}

impl<'a> Model<'a> {
    /// Returns true if the replica that has executed the second request had certainly applied the first one.
    fn sees(&self, earlier: usize, later: usize) -> bool {
        let (one, other) = (&self.history[earlier], &self.history[later]);
        if earlier == later || one.is_excused || other.is_excused {
            return false;
        }
        let is_decided_later = other.level >= Level::Quorum
            && (one.level == Level::EachQuorum || one.level == Level::Quorum && one.datacenter == other.datacenter);
        let is_delivered = other.calm_since.is_some_and(|since| since <= one.began)
            && (one.connection == other.connection || one.ended().saturating_add(DELIVERY) <= other.began);
        // A request at `dc_one` can see a decision that becomes void, and is made again later.
        let is_shown = (one.level == Level::One || other.level >= Level::Quorum)
            && other
                .reply
                .iter()
                .flat_map(|reply| other.commands.iter().zip(&reply.words))
                .any(|(words, reply)| one.commands.iter().any(|written| reveals(words, reply, written)));
        one.ended() <= other.began && (is_decided_later || is_delivered) || is_shown
    }

    /// A request without a reply has no known stamp: it may reach the other replicas only as a part of a copy. So may
    /// one that only datastores still have.
    fn has_lower_stamp(&self, earlier: usize, later: usize) -> bool {
        let (one, other) = (&self.history[earlier], &self.history[later]);
        [one, other].iter().all(|request| request.is_certain() && !request.may_lose_stamp)
            && (one.latest() < other.earliest || one.connection == other.connection && one.ended() <= other.began)
    }

    fn may_be_concurrent_and_later(&self, one: usize, other: usize) -> bool {
        one != other && !self.sees(one, other) && !self.sees(other, one) && !self.has_lower_stamp(one, other)
    }

    fn found(&self, at: usize, execution: &Execution) -> Found {
        let (request, all) = (&self.history[at], 0..self.history.len());
        let mut found = Found { may_create: execution.has_found_key != Some(true), short: 0 };
        let sets_deadline = |one: usize| {
            self.history[one].is_certain()
                && self.executions[one][0].changes.iter().any(|change| change.time_to_live().is_some())
        };
        let is_hidden =
            |one| all.clone().any(|next| sets_deadline(next) && self.sees(one, next) && self.sees(next, at));
        for source in all.clone().filter(|one| *one != at && self.history[*one].began <= request.ended()) {
            let attempts = if request.level == Level::One { &self.attempts[source] } else { &self.executions[source] };
            for millis in attempts.iter().filter_map(Execution::leaves).filter(|_| !is_hidden(source)) {
                match millis.map(|millis| Deadline { source, millis }).filter(|deadline| deadline.is_short()) {
                    None => found.may_create = true,
                    Some(_) if execution.has_found_key == Some(false) => {}
                    Some(deadline) if request.earliest <= deadline.latest(self.history) => found.short |= 1 << source,
                    Some(_) => {}
                }
            }
        }
        found
    }

    /// Tries each choice of an execution for the remaining requests.
    fn chooses(&'a self, chosen: &mut Vec<&'a Execution>) -> bool {
        let Some(executions) = self.executions.get(chosen.len()) else {
            return self.goes_on(&self.steps(chosen), 0, &State::default(), &mut HashSet::new());
        };
        executions.iter().any(|execution| {
            chosen.push(execution);
            let is_allowed = self.chooses(chosen);
            chosen.pop();
            is_allowed
        })
    }

    fn steps(&self, chosen: &[&'a Execution]) -> Vec<Step<'a>> {
        let mut steps = Vec::new();
        let has_short = self.has_short_deadline;
        for (request, execution) in chosen.iter().enumerate() {
            let found = if has_short { self.found(request, execution) } else { Found { may_create: true, short: 0 } };
            steps.extend(execution.changes.iter().map(|change| Step {
                request,
                change,
                found,
                before: 0,
                may_be_replaced_by: 0,
                replaced_by: 0,
                removed_by: 0,
                unseen_removals: 0,
            }));
        }
        for at in 0..steps.len() {
            let later = &steps[at];
            let precedes = |(number, one): &(usize, &Step<'_>)| match one.request == later.request {
                true => *number < at,
                false => {
                    one.change.is_ordered_with(later.change) && self.has_lower_stamp(one.request, later.request)
                        || self.sees(one.request, later.request)
                }
            };
            let replaces = |(_, one): &(usize, &Step<'_>)| {
                matches!(one.change, Change::Deadline(_))
                    && self.may_be_concurrent_and_later(one.request, later.request)
            };
            let is_later = |(_, one): &(usize, &Step<'_>)| {
                [one.change, later.change].iter().all(|change| matches!(change, Change::Deadline(_)))
                    && self.has_lower_stamp(later.request, one.request)
            };
            let before = steps.iter().enumerate().filter(precedes).map(|(number, _)| 1 << number).sum();
            let replaced_by = steps.iter().enumerate().filter(is_later).map(|(number, _)| 1 << number).sum();
            let removes = |(_, one): &(usize, &Step<'_>)| matches!(one.change, Change::Deadline(None));
            let removed_by =
                steps.iter().enumerate().filter(is_later).filter(removes).map(|(number, _)| 1 << number).sum();
            let is_unseen_removal = |(_, one): &(usize, &Step<'_>)| {
                one.removes() && one.request != later.request && !self.sees(one.request, later.request)
            };
            let unseen_removals =
                steps.iter().enumerate().filter(is_unseen_removal).map(|(number, _)| 1 << number).sum();
            let may_be_replaced_by = steps.iter().enumerate().filter(replaces).map(|(number, _)| 1 << number).sum();
            steps[at] = Step { before, may_be_replaced_by, replaced_by, removed_by, unseen_removals, ..steps[at] };
        }
        steps
    }

    fn goes_on(&self, steps: &[Step<'_>], done: u64, state: &State, visited: &mut HashSet<(u64, State)>) -> bool {
        if done.count_ones() as usize == steps.len() {
            let mut key = state.key.clone();
            sort_entries(&mut key.value);
            return key.ends_as(&self.outcome, self.history);
        }
        self.may_lead_to_outcome(steps, done, state)
            && visited.insert((done, self.essence(steps, done, state)))
            && steps.iter().enumerate().any(|(at, step)| {
                done & 1 << at == 0
                    && step.before & !done == 0
                    && self
                        .results(step, done, state)
                        .iter()
                        .any(|next| self.goes_on(steps, done | 1 << at, next, visited))
            })
    }

    /// Returns a state without the details on which the rest of the search does not depend.
    fn essence(&self, steps: &[Step<'_>], done: u64, state: &State) -> State {
        let rest = || steps.iter().enumerate().filter(|(at, _)| done & 1 << at == 0).map(|(_, step)| step);
        let relevant = rest().fold(0, |all, step| all | step.found.short);
        let mut state = State { present: state.present & relevant, past: state.past & relevant, ..state.clone() };
        let wrong = Deadline { source: 0, millis: u64::MAX };
        state
            .key
            .deadline
            .iter_mut()
            .filter(|one| !one.is_short() && !one.is_outcome(&self.outcome, self.history))
            .for_each(|one| *one = wrong);
        let is_final =
            |item: &(String, String)| self.outcome.value.as_ref().is_some_and(|last| last.items.contains(item));
        match &mut state.key.value {
            // While updates only add to a value, all values that are no part of the outcome have the same future.
            Some(Value { kind: Type::Text | Type::Hash | Type::Sorted, items }) => {
                let last =
                    |name: &str| self.outcome.value.as_ref().and_then(|value| value.get(name)).unwrap_or_default();
                items.iter_mut().filter(|(name, text)| !is_part(text, last(name))).for_each(|(_, text)| text.clear());
            }
            Some(Value { kind: Type::List | Type::Set | Type::Stream, items })
                if !items.iter().all(is_final) && !rest().any(Step::removes) =>
            {
                items.clear();
            }
            // The order of the entries matters only as far as a trim can keep them.
            Some(Value { kind: Type::Stream, items }) => {
                let kept = rest().map(Step::kept).max().unwrap_or(0);
                let unordered = items.len().saturating_sub(kept);
                items[..unordered].sort_unstable();
            }
            _ => {}
        }
        state
    }

    /// Each element is pushed only once. So those of the outcome must be there since their push, a list's in their final order.
    fn may_lead_to_outcome(&self, steps: &[Step<'_>], done: u64, state: &State) -> bool {
        let Some(last) = self.outcome.value.as_ref().filter(|value| matches!(value.kind, Type::List | Type::Stream))
        else {
            return true;
        };
        let is_pushed = |item: &&(String, String)| {
            steps.iter().enumerate().any(|(at, step)| done & 1 << at != 0 && step.change.pushed() == Some(&item.0))
        };
        let present = state.key.value.iter().flat_map(|value| &value.items).filter(|item| last.items.contains(item));
        let (present, due) = (present.filter(is_pushed), last.items.iter().filter(is_pushed));
        if last.kind == Type::List { present.eq(due) } else { present.count() == due.count() }
    }

    fn results(&self, step: &Step<'_>, done: u64, state: &State) -> Vec<State> {
        let is_emptied = done & step.unseen_removals != 0 && !state.follows_expiry;
        let may_be_skipped = state.key.deadline.is_some() || is_emptied && done & step.may_be_replaced_by != 0;
        let deleter = state.deleter.filter(|deleter| *deleter != step.request && !self.sees(*deleter, step.request));
        let (kind, update) = match step.change {
            Change::Overwrite(..) => return vec![state.ended(false).changed(step.change, step.request)],
            // The stamps alone order deadlines. A replica that has the later one first never applies this one, also if that
            // has ended with a concurrent removal of the last element.
            Change::Deadline(_) if done & step.replaced_by != 0 => {
                let is_decided = state.key.deadline.is_some() || is_emptied || done & step.removed_by != 0;
                return is_decided.then(|| state.clone()).into_iter().collect();
            }
            Change::Deadline(_) if step.may_be_replaced_by != 0 && may_be_skipped => {
                return vec![state.clone().changed(step.change, step.request), state.clone()];
            }
            // A deadline stays against an earlier deletion, for the updates that have not seen that either.
            Change::Deadline(Some(millis)) if deleter.is_some() => {
                let emptied = deleter.zip(Some(Deadline { source: step.request, millis: *millis }));
                let next = state.clone().changed(step.change, step.request);
                return vec![State { emptied, ..next.clone() }, next];
            }
            // A late extension restores the expired key.
            Change::Deadline(_) => return vec![state.clone().changed(step.change, step.request)],
            Change::Update(kind, update) => (*kind, update),
        };
        let mut lives = Vec::new();
        lives.extend(self.may_join(step, state).then(|| state.clone()));
        lives.extend(self.may_follow_expiry(step, state).then(|| state.ended(true)));
        // A replica that has got this update before the concurrent removal never had an empty key, and has kept its deadline.
        if let Some((_, deadline)) =
            state.emptied.filter(|(remover, _)| !self.sees(*remover, step.request) && *remover != step.request)
        {
            lives
                .push(State { key: Key { value: state.key.value.clone(), deadline: Some(deadline) }, ..state.clone() });
        }
        // Of different types, the one that some replica had wins.
        lives.extend(state.key.value.as_ref().filter(|value| value.kind != kind).map(|_| state.ended(false)));
        let mut results = Vec::new();
        for life in lives {
            let names = life.key.value.iter().filter(|_| *update == Update::RemoveAny).flat_map(|value| &value.items);
            let removals = names.map(|(name, _)| Change::Update(kind, Update::Remove(name.clone())));
            results.extend(removals.map(|removal| life.clone().changed(&removal, step.request)));
            results.push(life.changed(step.change, step.request));
        }
        // The life that the update has found is over.
        results.extend((step.found.short & state.past != 0).then(|| state.clone()));
        results
    }

    fn may_join(&self, step: &Step<'_>, state: &State) -> bool {
        let has_expired = state.key.deadline.is_some_and(|deadline| {
            deadline.is_short()
                && self.history[step.request].earliest > deadline.latest(self.history)
                && self.sees(deadline.source, step.request)
        });
        let is_of_other_life = state.follows_expiry && !step.found.may_create && step.found.short & state.present == 0;
        !has_expired && !is_of_other_life
    }

    fn may_follow_expiry(&self, step: &Step<'_>, state: &State) -> bool {
        // An update that has not seen the deadline belongs to a life without it, and may meet the other life's end on its way.
        let has_passed = |deadline: Deadline| {
            let is_after = self.history[step.request].latest() >= deadline.earliest(self.history);
            step.found.may_create
                && (is_after || deadline.source != step.request && !self.sees(deadline.source, step.request))
        };
        let is_extended = |deadline: Deadline| {
            (0..self.history.len()).any(|one| {
                let is_pending = (state.present | state.past) & 1 << one == 0;
                is_pending
                    && self.has_lower_stamp(one, step.request)
                    && self.sees(deadline.source, one)
                    && matches!(self.executions[one][0].changes[..], [Change::Deadline(_)])
            })
        };
        state.key.deadline.is_some_and(|one| one.is_short() && has_passed(one) && !is_extended(one))
    }
}

impl State {
    fn ended(&self, by_expiry: bool) -> State {
        State {
            key: Key::default(),
            present: 0,
            past: self.past | self.present,
            follows_expiry: by_expiry,
            emptied: None,
            deleter: None,
        }
    }

    fn changed(mut self, change: &Change, request: usize) -> State {
        let emptied = self.key.deadline.map(|deadline| (request, deadline)).or(self.emptied);
        self.key.apply(change, request);
        self.present |= 1 << request;
        match self.key.value {
            None => State {
                emptied: emptied.filter(|_| matches!(change, Change::Update(..))),
                deleter: if let Change::Overwrite(..) = change { Some(request) } else { self.deleter },
                ..self.ended(false)
            },
            // A replica that never had the empty key takes its next creation for an update.
            Some(_) if matches!(change, Change::Update(..)) && self.key.deadline.is_none() => {
                State { deleter: None, ..self }
            }
            Some(_) => State { emptied: None, deleter: None, ..self },
        }
    }
}
