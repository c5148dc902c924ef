//! The final checks of a seed. Each key and each error is judged by itself, so a known fault hides no other one.

use std::collections::BTreeMap;
use std::fmt;

use crate::cost;
use crate::datastore::texts;
use crate::faults::Fault;
use crate::host::Restored;
use crate::known::{self, Evidence, KNOWN, Known};
use crate::model::{self, Level, Outcome, Request, Rules, Type, has_short_deadline};
use crate::progress::{Attempt, Timeline};
use crate::reports;
use crate::schedule::{Injected, Run};
use crate::workload::{Key, Workload, wire};

/// A failure prints so many findings.
const PRINTED_MAX: usize = 3;
/// Without a fault, the copies that a write has caused are made within this time.
const SETTLING: u64 = 1000;
/// A record is on the disk after at most so many milliseconds.
const UNSYNCED: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Value,
    Differing,
    Progress,
    FalseReport,
    /// The cluster has not recovered, so the seed has no final values.
    Stuck,
    Cost,
    Other,
}

struct Finding {
    kind: Kind,
    text: String,
    known: Option<&'static Known>,
}

/// How much a run has checked, and how much it has had to excuse.
#[derive(Default)]
pub struct Counts {
    pub requests: usize,
    pub errors: usize,
    pub keys: usize,
    pub writes: usize,
    pub writes_excused: usize,
}

#[derive(Default)]
pub struct Verdict {
    findings: Vec<Finding>,
    pub counts: Counts,
    /// The shape and the features of the seed.
    pub setting: String,
}

/// A key with what each rack has of it in the end.
pub struct KeyCase<'a> {
    pub key: &'a Key,
    workload: &'a Workload,
    run: &'a Run,
    replicas: Vec<Replica>,
    may_differ: bool,
}

/// A key in one rack.
#[derive(Default)]
struct Replica {
    rack: usize,
    outcome: Outcome,
    /// For a stream the words of its dump, which also has the ids.
    stream: Vec<String>,
}

impl Kind {
    pub fn text(self) -> &'static str {
        match self {
            Kind::Value => "the model rejects",
            Kind::Differing => "the racks differ in",
            Kind::Progress => "no fault explains",
            Kind::FalseReport => "the cluster reports",
            Kind::Stuck | Kind::Cost | Kind::Other => "",
        }
    }
}

impl Counts {
    pub fn add(&mut self, other: &Counts) {
        self.requests += other.requests;
        self.errors += other.errors;
        self.keys += other.keys;
        self.writes += other.writes;
        self.writes_excused += other.writes_excused;
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { requests, errors, keys, writes, writes_excused } = self;
        writeln!(out, "progress: {requests} replies, of which {errors} are errors")?;
        write!(out, "model: {keys} keys with {writes} acknowledged writes, of which {writes_excused} may be lost")
    }
}

impl Verdict {
    pub fn of_panic() -> Verdict {
        let finding = Finding { kind: Kind::Other, text: "a writer has panicked".to_owned(), known: None };
        Verdict { findings: vec![finding], ..Verdict::default() }
    }

    pub fn of_abort(kind: Kind, text: String, run: &Run) -> Verdict {
        let mut verdict = Verdict::default();
        verdict.add(kind, text, &Evidence { run });
        verdict
    }

    fn add(&mut self, kind: Kind, text: String, evidence: &Evidence<'_>) {
        self.findings.push(Finding { kind, text, known: known::find(kind, evidence) });
    }

    /// Adds a finding that no known fault can explain.
    pub fn add_unknown(&mut self, kind: Kind, text: String) {
        self.findings.push(Finding { kind, text, known: None });
    }

    pub fn keep_only_disagreements(&mut self) {
        self.findings.retain(|one| !matches!(one.kind, Kind::Value | Kind::Progress | Kind::FalseReport));
    }

    /// Describes the first finding of each known fault.
    pub fn known(&self) -> impl Iterator<Item = String> {
        KNOWN.iter().filter_map(|row| {
            let first = self.findings.iter().find(|finding| finding.known.is_some_and(|one| one.name == row.name))?;
            Some(format!("known fault, {}: {} {}\n({})", row.name, first.kind.text(), first.text, self.setting))
        })
    }

    pub fn shows(&self, row: &Known) -> bool {
        self.findings.iter().any(|finding| finding.known.is_some_and(|known| known.name == row.name))
    }

    pub fn result(&self) -> Result<(), String> {
        let unknown: Vec<&Finding> = self.findings.iter().filter(|finding| finding.known.is_none()).collect();
        // The first finding of each kind is printed in any case.
        let is_printed =
            |at: &usize| *at < PRINTED_MAX || unknown[..*at].iter().all(|one| one.kind != unknown[*at].kind);
        let line = |at: usize| format!("{} {}\n", unknown[at].kind.text(), unknown[at].text).trim_start().to_owned();
        let text: String = (0..unknown.len()).filter(is_printed).map(line).collect();
        if unknown.is_empty() { Ok(()) } else { Err(format!("{text}({} findings; {})", unknown.len(), self.setting)) }
    }
}

pub fn judge(run: &mut Run) -> Verdict {
    let (mut verdict, millis) = (Verdict::default(), run.world.clocks().max().unwrap_or(0));
    let (replicas, mut judged) = (read_replicas(run, millis), Vec::new());
    run.reports.collect(&run.world);
    let mut lacks_writes = false;
    if let Some(workload) = &run.workload {
        for (key, replicas) in workload.keys.iter().zip(replicas).skip(1).filter(|(key, _)| !key.history.is_empty()) {
            let mut case = KeyCase { key, workload, run, replicas, may_differ: false };
            let is_stream = case.replicas.iter().any(|replica| !replica.stream.is_empty());
            judged.extend((is_stream || !case.is_equal()).then(|| key.full_name()));
            case.leave_out_evicted();
            case.judge(&mut verdict);
            lacks_writes = lacks_writes || run.reports.has_lost_entries && case.lacks_writes();
        }
    }
    if let Some(text) = reports::find_false(run, lacks_writes) {
        verdict.add_unknown(Kind::FalseReport, text);
    }
    if let Err(violation) = cost::check(&run.world) {
        verdict.add(Kind::Cost, violation.to_string(), &Evidence { run });
    }
    // These keys may differ byte for byte. They have been judged, and must not hide the other ones.
    for node in &mut run.world.nodes {
        judged.iter().for_each(|name| _ = node.datastore.ask(&[b"DEL", name], millis));
    }
    let check = |datastore: &mut _| run.clients.iter().try_for_each(|clients| clients.check(datastore, millis));
    if let Err(why) = run.world.equal_racks(millis, check) {
        verdict.add(Kind::Other, why, &Evidence { run });
    }
    let attempts =
        run.clients.iter().flat_map(|one| &one.attempts).chain(run.workload.iter().flat_map(|one| &one.attempts));
    attempts.for_each(|attempt| judge_attempt(attempt, run, &mut verdict));
    verdict
}

/// Returns for each key what each rack has of it.
fn read_replicas(run: &mut Run, millis: u64) -> Vec<Vec<Replica>> {
    let members = run.world.members();
    let read = |key: &Key| {
        let (mut racks, name) = (BTreeMap::<usize, Replica>::new(), key.full_name());
        for at in &members {
            let (rack, datastore) = (run.world.nodes[*at].place.rack, &mut run.world.nodes[*at].datastore);
            if racks.get(&rack).is_none_or(|replica| replica.outcome.value.is_none()) {
                let outcome = wire::outcome(datastore, &name, millis);
                let is_stream = outcome.value.as_ref().is_some_and(|value| value.kind == Type::Stream);
                let dump = if is_stream { datastore.dump(&name, millis) } else { None };
                let mut stream = texts(&dump.unwrap_or_default());
                // An insertion leaves this as the highest deleted id, because Redis cannot set that back to 0-0.
                stream.iter_mut().filter(|word| *word == "0-1").for_each(|word| *word = "0-0".to_owned());
                racks.insert(rack, Replica { rack, outcome, stream });
            }
        }
        racks.into_values().collect()
    };
    run.workload.iter().flat_map(|workload| &workload.keys).map(read).collect()
}

fn judge_attempt(attempt: &Attempt, run: &Run, verdict: &mut Verdict) {
    verdict.counts.requests += 1;
    verdict.counts.errors += usize::from(attempt.error.is_some());
    let key = run.workload.as_ref().zip(attempt.key).map(|(workload, key)| &workload.keys[key]);
    if !run.explains(attempt, key.is_some_and(|key| may_be_extended_late(&key.history))) {
        let Attempt { node, level, began, ended, .. } = attempt;
        let request = key.and_then(|key| key.history.iter().find(|one| one.began == *began && one.node == *node));
        let text = format!(
            "{} at node {node}, from {began} to {ended} ms at {level:?}: {:?}",
            attempt.error.as_deref().unwrap_or("a slow reply"),
            key.zip(request).map(|(key, request)| (&key.name, &request.commands)),
        );
        verdict.add(Kind::Progress, text, &Evidence { run });
    }
}

/// If a log has kept only the key of concurrent writes, the later stamp wins. The caller has seen the report of that loss.
fn excuse_overruled(history: &mut [Request], timeline: &Timeline) {
    let writes: Vec<Request> = history.iter().filter(|request| !request.is_read()).cloned().collect();
    for request in history.iter_mut().filter(|request| !request.is_read()) {
        let delivered = request.ended().saturating_add(SETTLING);
        let is_disturbed = timeline.calm_since(delivered).is_none_or(|since| since > request.began);
        // A removal that has found no key gives way to earlier writes, too.
        let found_nothing = request.reply.as_ref().is_none_or(|reply| reply.words.iter().any(|words| words == &["0"]));
        let is_removal = request
            .commands
            .iter()
            .any(|words| ["SREM", "HDEL", "ZREM", "XTRIM", "XDEL"].iter().any(|name| words[0] == *name));
        let overrules = |other: &Request| other.may_follow(request) || is_removal && found_nothing;
        request.is_excused |= is_disturbed && writes.iter().any(|other| other.node != request.node && overrules(other));
    }
}

fn may_be_extended_late(history: &[Request]) -> bool {
    has_short_deadline(history) && history.iter().any(Request::may_extend)
}

impl KeyCase<'_> {
    pub fn is_equal(&self) -> bool {
        self.replicas.windows(2).all(|pair| (&pair[0].outcome, &pair[0].stream) == (&pair[1].outcome, &pair[1].stream))
    }

    /// Eviction is local, so that rack may lack the key. After a fault it may have a part of it, and others may be rebuilt from it.
    fn leave_out_evicted(&mut self) {
        if let Some((evicting, _)) = self.key.eviction.filter(|_| !self.is_equal()) {
            let calm_since = self.run.timeline.calm_since(u64::MAX);
            self.may_differ = calm_since.is_none_or(|since| since > self.key.history[0].began);
            self.replicas.retain(|one| one.outcome.value.is_some() || one.rack != evicting && !self.may_differ);
        }
    }

    /// Returns the key's requests with what the schedule says about each, and the rules that still hold for them.
    fn history(&self) -> (Vec<Request>, Rules) {
        let Run { timeline, losses, features, reports, injected, .. } = self.run;
        let flushes = self.workload.keys.first().filter(|flushes| flushes.database == self.key.database);
        let all = self.key.history.iter().chain(flushes.into_iter().flat_map(|flushes| &flushes.history));
        let mut history: Vec<Request> = all.filter(|one| one.reply.is_some() || !one.is_read()).cloned().collect();
        for request in &mut history {
            let ended = request.reply.as_ref().map(|reply| reply.at);
            // A flush of the last datastores that have a write counts as intended.
            let is_flushed = injected.iter().any(|one| one.fault == Fault::FlushKeys && one.at >= request.began);
            request.is_excused = losses.excuses(request)
                && (reports.excuses_lost_entries() || is_flushed || losses.may_be_forgotten(request));
            // A log that has kept the name of the key reports that key, and any other log reports a number of entries.
            request.is_excused |=
                losses.has_lost_only_copy(request) && (reports.has_lost_entries || reports.names(self.key));
            if self.run.is_inside_model {
                request.is_excused = losses.includes_holder_of(request);
            }
            request.may_lose_stamp = losses.includes_logs_of(request);
            request.calm_since = ended.and_then(|at| timeline.calm_since(at)).filter(|_| !features.has_delays());
            request.may_fail_over = timeline.may_fail_over(request.node, request.began, request.ended());
        }
        if reports.names(self.key) && !self.run.is_inside_model {
            excuse_overruled(&mut history, timeline);
        }
        // A key that has expired before its extension has arrived may have had only one copy left.
        let (first, mut rules) = (self.key.history[0].began, self.key.rules);
        let mut may_vanish = may_be_extended_late(&history) && losses.has_any_since(first) && !self.run.is_inside_model;
        // The only replica of a datacenter serves without the others, also if its host is a snapshot, or if a power failure has
        // taken its unsynced writes. Its later writes are merged with the forgotten ones.
        let forgets = |one: &Injected| {
            let rack = self.run.world.nodes[one.node].place.rack;
            let is_unsynced = |request: &Request| {
                let is_relaxed = request.level == Level::One || !self.run.is_inside_model;
                let is_recent = (request.began..request.ended().saturating_add(UNSYNCED)).contains(&one.at);
                !request.is_read() && is_relaxed && is_recent
            };
            losses.is_only_rack(rack)
                && match one.fault {
                    Fault::Restore(Restored::Host) => one.at >= first,
                    Fault::PowerFailure | Fault::SyncFails => history.iter().any(is_unsynced),
                    _ => false,
                }
        };
        if self.run.injected.iter().any(forgets) {
            rules = Rules::Conflicts;
        }
        if let Some((rack, at)) = self.key.eviction {
            // A read misses at the replica that has evicted the key. A write needs another replica of the datacenter to have it.
            history.retain(|request| !request.is_read() || request.ended() < at);
            let last = history.iter().map(Request::ended).max().unwrap_or(0).max(at);
            let is_calm = timeline.calm_since(last.saturating_add(SETTLING)).is_some_and(|since| since <= first);
            // As in one Redis, an eviction in the moment before a write comes first.
            let meets = |one: &Request| one.level >= Level::Quorum && (one.began..=one.ended()).contains(&at);
            // The other replicas cannot tell an eviction in a key's last second from an expiry by a faster clock.
            let is_expiring = |one: &Request| {
                let is_near = |earlier: &Request| earlier.began <= at && earlier.may_expire_by(one.ended() + 1000);
                one.level == Level::One && one.reply.is_some() && one.began > at && history.iter().any(is_near)
            };
            let is_unprotected = history.iter().any(|one| meets(one) || is_expiring(one));
            if !is_calm || is_unprotected || losses.is_only_rack(rack) || losses.has_any_since(at) {
                (may_vanish, rules) = (true, Rules::Conflicts);
                // An update gives the key that it creates after an eviction the deadline that its origin has found.
                let earlier = history.iter().filter(|request| request.began <= at);
                history.extend(earlier.filter_map(Request::possible_deadline).collect::<Vec<_>>());
            }
        }
        if rules == Rules::Conflicts {
            let found = |decision: &Request| history.iter().find_map(|update| decision.deadline_found_by(update));
            history.extend(history.iter().filter_map(found).collect::<Vec<_>>());
        }
        history.extend(may_vanish.then(|| Request::possible_deletion(first)));
        (history, rules)
    }

    /// Returns true if the model allows what each rack has.
    fn is_allowed(&self) -> bool {
        let (history, rules) = self.history();
        self.replicas.iter().enumerate().all(|(at, Replica { outcome, stream, .. })| {
            let is_new = self.replicas[..at].iter().all(|one| one.outcome != *outcome);
            (!is_new || model::allows(&history, rules, outcome)) && has_its_ids(stream, &history)
        })
    }

    /// Returns true if only the loss of an acknowledged write explains what a rack has, or if an extension has not kept the key.
    fn lacks_writes(&self) -> bool {
        let (mut history, _) = self.history();
        history.retain(|request| request.connection != Request::possible_deletion(0).connection);
        for request in &mut history {
            request.is_excused = false;
        }
        // The model lets a key expire before an extension arrives. That is the loss which a node reports.
        let writes = history.iter().filter(|request| !request.is_read());
        let is_extended = writes.max_by_key(|request| request.began).is_some_and(Request::has_extended);
        is_extended && self.replicas.iter().all(|replica| replica.outcome.value.is_none())
            || self.replicas.iter().any(|replica| !model::allows(&history, Rules::Conflicts, &replica.outcome))
    }

    fn judge(&self, verdict: &mut Verdict) {
        let (history, rules) = self.history();
        let writes = || history.iter().filter(|request| request.reply.is_some() && !request.is_read());
        verdict.counts.keys += 1;
        verdict.counts.writes += writes().count();
        verdict.counts.writes_excused += writes().filter(|request| request.is_excused).count();
        let kind = match self.is_allowed() {
            _ if !self.is_equal() && !self.may_differ && self.run.promises_only_agreement() => Kind::Differing,
            false => Kind::Value,
            true if !self.is_equal() && !self.may_differ => Kind::Differing,
            true => return,
        };
        let mut text = format!("{} of database {} under {rules:?}", self.key.name, self.key.database.number());
        history.iter().for_each(|request| text += &format!("\n  {request}"));
        self.key.eviction.iter().for_each(|(rack, at)| text += &format!("\n  {at} ms: evicted in rack {rack}"));
        let shown = if self.is_equal() { 1 } else { self.replicas.len() };
        for Replica { rack, outcome, stream } in self.replicas.iter().take(shown) {
            let value = outcome.value.as_ref().map_or("no key".to_owned(), ToString::to_string);
            text += &format!("\n  rack {rack} has {value}, deadline {:?} {}", outcome.deadline, stream.join(" "));
        }
        verdict.add(kind, text, &Evidence { run: self.run });
    }
}

/// An entry keeps the id of its reply, unless the id is taken. That needs two replicas of a datacenter that both add entries.
fn has_its_ids(stream: &[String], history: &[Request]) -> bool {
    let is_kept = |request: &Request| {
        let added = request.commands.iter().zip(request.reply.iter().flat_map(|reply| &reply.words));
        added.filter(|(words, _)| words[0] == "XADD").all(|(words, id)| {
            // The dump has the id, the number of words, the field and the value.
            stream.windows(4).filter(|entry| entry.last() == words.last()).all(|entry| entry.first() == id.first())
        })
    };
    history.iter().any(|one| one.calm_since.is_none_or(|since| since > one.began)) || history.iter().all(is_kept)
}
