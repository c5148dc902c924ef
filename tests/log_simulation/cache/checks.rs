//! The findings of a seed with memcached. The final item of each rack counts as one more read.
//!
//! A key that one datacenter uses at the quorum level must behave as in one memcached, apart from the misses that `causes` allows.
//! So must a key at `dc_one` that only gets the leader's commands while there is no fault. For any other key the later write wins.

use std::collections::BTreeMap;

use dynomite_log::memcached::POSITIONS;

use super::causes::{Causes, DELIVERY};
use super::order::{self, Step};
use super::request::{Reply, Request, Value, Verb};
use crate::model::Level;
use crate::progress::Attempt;
use crate::schedule::Run;
use crate::verdict::{Kind, Verdict};

/// A key with its requests, the flushes and the final reads.
struct Case<'a> {
    causes: Causes<'a>,
    history: Vec<&'a Request>,
}

pub fn judge(run: &mut Run) -> Verdict {
    let (mut verdict, now, members) = (Verdict::default(), run.world.now, run.world.members());
    let read = |at: usize| (at, run.world.owned_tokens(at), run.world.memcached(at).items(now).clone());
    let mut replicas: Vec<_> = members.into_iter().map(read).collect();
    let clients = run.cache.as_ref().expect("the seed uses memcached");
    for key in clients.keys[1..].iter().filter(|key| !key.history.is_empty()) {
        let token = crate::world::settings().token(key.name.as_bytes());
        let owners = replicas.iter_mut().filter(|(_, owned, _)| owned.as_ref().is_some_and(|own| own.contains(token)));
        let finals = owners.map(|(node, _, items)| {
            let reply = items.remove(&key.name).map_or(Reply::Missing, |item| Reply::Value(Value::of(&item)));
            Request { verb: Verb::Gets, node: *node, began: now, ended: now, reply, ..Request::default() }
        });
        let finals: Vec<Request> = finals.collect();
        let all = key.history.iter().chain(&clients.keys[0].history).chain(&finals);
        let history = all.filter(|one| one.reply != Reply::Unknown || !one.verb.is_read()).collect();
        Case { causes: Causes { run, key, level: clients.level }, history }.judge(&finals, &mut verdict);
    }
    for (at, _, items) in &replicas {
        if let Some(key) = items.keys().find(|key| *key != POSITIONS) {
            verdict.add_unknown(Kind::Other, format!("a node has a key that it does not own\n{key} at node {at}"));
        }
    }
    for attempt @ Attempt { node, began, ended, error, key, .. } in &clients.attempts {
        verdict.counts.requests += 1;
        verdict.counts.errors += usize::from(error.is_some());
        if !run.explains(attempt, false) {
            let (what, key) = (error.as_deref().unwrap_or("a slow reply"), &clients.keys[key.unwrap_or(0)].name);
            verdict.add_unknown(Kind::Progress, format!("{what} at node {node}, from {began} to {ended} ms: {key}"));
        }
    }
    verdict
}

impl Case<'_> {
    fn requests(&self) -> impl Iterator<Item = &Request> {
        self.history.iter().copied()
    }

    fn judge(&self, finals: &[Request], verdict: &mut Verdict) {
        let (causes, counts) = (&self.causes, &mut verdict.counts);
        let writes = || causes.key.history.iter().filter(|one| one.has_written());
        counts.keys += 1;
        counts.writes += writes().count();
        counts.writes_excused += writes().filter(|one| causes.may_be_forgotten(one)).count();
        let (kind, what) = match self.check_replies() {
            Err(what) => (Kind::Value, what),
            Ok(()) if self.are_equal(finals) => return,
            Ok(()) => (Kind::Differing, "the item"),
        };
        let mut text = format!("{what} of {} at {:?}", causes.key.name, causes.level);
        self.requests().for_each(|request| text += &format!("\n  {request}"));
        causes.key.evictions.iter().for_each(|(at, rack)| text += &format!("\n  {at} ms: evicted in rack {rack}"));
        verdict.add_unknown(kind, text);
    }

    fn are_equal(&self, finals: &[Request]) -> bool {
        let Some(first) = finals.iter().find_map(Request::value) else { return true };
        finals.iter().all(|one| one.value().map_or(self.causes.may_lack(one.ended), |value| value == first))
    }

    fn check_replies(&self) -> Result<(), &'static str> {
        let mut tokens = BTreeMap::new();
        for read in self.requests().filter(|one| one.verb.is_read()) {
            let Some(value) = read.value() else {
                self.check_miss(read)?;
                continue;
            };
            self.check_hit(read, value)?;
            if value.token.is_some_and(|token| *tokens.entry(token).or_insert(value) != value) {
                return Err("one token for two values");
            }
        }
        if !self.has_one_order() || self.finds_order(|request| self.causes.may_miss(request)) {
            return Ok(());
        }
        Err(if self.finds_order(|_| true) { "a miss without a cause" } else { "every order of the requests" })
    }

    fn has_one_order(&self) -> bool {
        let (causes, first) = (&self.causes, &self.causes.key.history[0]);
        self.requests().filter(|one| one.client.is_some()).all(|one| {
            let is_led = || one.verb.needs_leader() && causes.is_calm(first.began, one.ended.saturating_add(DELIVERY));
            causes.datacenter(one) == causes.datacenter(first)
                && (one.verb.is_read() || !causes.may_be_forgotten(one))
                && (causes.level != Level::One || is_led())
        })
    }

    fn finds_order(&self, may_miss: impl Fn(&Request) -> bool) -> bool {
        let step = |request| Step { request, may_miss: may_miss(request), life_ends: self.causes.life_ends(request) };
        order::exists(&self.requests().map(step).collect::<Vec<_>>())
    }

    /// Returns true if the replica of a read must have had a write that is later than `write` by every clock.
    fn is_replaced(&self, write: Option<&Request>, read: &Request) -> bool {
        let after = write.map_or(0, |write| write.ended.saturating_add(self.causes.skew()));
        let is_level = read.client.is_none() || self.causes.is_calm(read.began, read.ended);
        let mut writes = self.requests().filter(|one| one.has_written() && one.verb != Verb::Touch);
        is_level
            && writes
                .any(|one| one.began > after && one.ended + DELIVERY < read.began && !self.causes.may_be_forgotten(one))
    }

    fn check_miss(&self, read: &Request) -> Result<(), &'static str> {
        let may_delete = |one: &&Request| match one.verb {
            Verb::Delete | Verb::Flush => true,
            verb => verb.needs_value() && matches!(one.reply, Reply::Missing | Reply::Unknown),
        };
        let mut deletions = self.requests().filter(may_delete).map(Some).chain([None]);
        let has_cause = self.causes.may_miss(read) || deletions.any(|deletion| !self.is_replaced(deletion, read));
        if has_cause { Ok(()) } else { Err("a miss without a cause") }
    }

    fn check_hit(&self, read: &Request, value: &Value) -> Result<(), &'static str> {
        const UNWRITTEN: &str = "a value that was refused or never written";
        let writes = || self.requests().filter(|one| one.may_have_written() && one.began <= read.ended);
        let store = writes().find(|one| one.verb.stores() && one.number == value.flags).ok_or(UNWRITTEN)?;
        let has_made = |one: &&Request| match (one.verb, &one.reply) {
            (Verb::Append, _) => value.data.ends_with(&one.data),
            (Verb::Incr, Reply::Number(sum)) => *sum == value.data,
            (Verb::Incr, _) => value.data != store.data,
            _ => one.number == store.number && one.data == value.data,
        };
        let last = writes().filter(has_made).max_by_key(|one| one.ended).ok_or(UNWRITTEN)?;
        if self.is_replaced(Some(last), read) {
            return Err("an old value");
        }
        let mut lives = writes().filter(|one| one.verb == Verb::Touch).chain([store]);
        if lives.any(|one| self.causes.life_ends(one) >= read.began) {
            Ok(())
        } else {
            Err("a life beyond the deadline")
        }
    }
}
