//! The record of one run: every request of every client, the faults, and the contents of each datastore at the end.
//! The checkers read nothing else, so a saved history can be checked again.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

/// Microseconds since the start of the load, on the one monotonic clock of the test program.
pub type Micros = u64;

/// The commands that one client at each node sends. A workload has its own keys. The comments name the commands of
/// Redis, and `workload::memcached` those of memcached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Workload {
    /// SADD of unique elements.
    Sets,
    /// HSET of unique fields.
    Hashes,
    /// RPUSH of unique elements.
    Lists,
    /// `XADD *` of unique entries.
    Streams,
    /// EVAL of a script that counts its executions in the score of a unique member.
    Scripts,
    /// The same script by EVALSHA, and by EVAL after NOSCRIPT.
    CachedScripts,
    /// The same write in a script that then replies with a BUSY error of its own.
    FailingScripts,
    /// INCR.
    Counters,
    /// A counter that is incremented by WATCH, GET, MULTI, SET and EXEC.
    Watch,
    /// SET of unique values.
    Registers,
    /// SET of a new key, and DEL of an older one.
    Deletes,
    /// SET NX, and a script that deletes the key if the client still holds it.
    Locks,
    /// RPUSH of unique elements, and LPOP.
    Queues,
    /// MSET of new keys before the load begins, and the SET of `Step::LargeWrite`. No client has this workload.
    Idle,
}

/// The guarantees against which a history is checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Promise {
    /// Replicas become equal, and each acknowledged write takes effect once.
    #[default]
    Convergent,
    /// In addition, a read of a collection has every element whose addition was acknowledged before, in any datacenter.
    Fresh,
    /// In addition, every reply is one that a single Redis could have given.
    Linearizable,
}

/// The part of its acknowledged writes that a cluster must keep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retention {
    /// Redis keeps the effect of every write.
    #[default]
    Writes,
    /// memcached keeps every item. Without linearizability, an increment or an append may overwrite another one.
    Items,
    /// The same, but after the faults of this scenario any item may be missing.
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Add(u64),
    Increment,
    Write(u64),
    Delete,
    Read,
    Lock(u64),
    Unlock(u64),
    Pop,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The request succeeded, with the values of its reply.
    Done(Vec<u64>),
    /// The reply says that the request's condition did not hold: a lock was taken, or a watched key had changed.
    Refused,
    /// The request certainly had no effect, for example because it was never sent.
    Failed(String),
    /// An error or a timeout. The request may take effect at any later time, or never.
    Unknown(String),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    pub start: Micros,
    pub end: Micros,
    pub node: usize,
    pub workload: Workload,
    pub key: String,
    pub action: Action,
    pub outcome: Outcome,
    /// The schedule had stopped or paused the client's own node or datastore.
    pub is_host_down: bool,
}

impl Operation {
    /// Returns the values of the reply, if the request succeeded.
    pub fn values(&self) -> Option<&[u64]> {
        match &self.outcome {
            Outcome::Done(values) => Some(values),
            _ => None,
        }
    }

    pub fn is_acknowledged(&self) -> bool {
        self.values().is_some()
    }

    pub fn may_take_effect(&self) -> bool {
        matches!(self.outcome, Outcome::Done(_) | Outcome::Unknown(_))
    }

    /// Returns the time by which the request has taken effect. A request that was not acknowledged has no such time.
    pub fn effective_by(&self) -> Micros {
        if self.is_acknowledged() { self.end } else { Micros::MAX }
    }
}

/// The value of a key in one datastore. A missing key has no values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    pub values: Vec<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stream_ids: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cas_token: Option<u64>,
}

/// The keys of one rack, read directly from its datastores and not through their nodes.
pub type Replica = BTreeMap<String, Content>;

/// A step of the schedule, or an observation about the processes or the datastores.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    Step(String),
    Crashed(String),
    Unavailable(String),
    Stray(String),
    Interrupted(String),
    /// The lost writes that `admin check` reports in the end.
    Checked {
        losses: Vec<String>,
    },
}

#[derive(Debug, Default, PartialEq)]
pub struct History {
    pub promise: Promise,
    pub retention: Retention,
    pub operations: Vec<Operation>,
    pub events: Vec<(Micros, Event)>,
    pub replicas: Vec<Replica>,
    /// The time from the end of the load until the replicas were equal, if they became equal.
    pub converged_after: Option<Micros>,
}

/// A line of a saved history.
#[derive(Serialize, Deserialize)]
enum Line {
    Run {
        promise: Promise,
        #[serde(default)]
        retention: Retention,
        converged_after: Option<Micros>,
    },
    Operation(Operation),
    Event(Micros, Event),
    Replica(Replica),
}

impl History {
    /// Writes one JSON value a line, with requests and events in the order of their start. `Run` marks the end.
    pub fn save(self, path: &Path) -> Result<()> {
        let mut lines: Vec<_> = self.events.into_iter().map(|(at, event)| (at, Line::Event(at, event))).collect();
        lines.extend(self.operations.into_iter().map(|operation| (operation.start, Line::Operation(operation))));
        lines.extend(self.replicas.into_iter().map(|replica| (Micros::MAX, Line::Replica(replica))));
        lines.push((
            Micros::MAX,
            Line::Run { promise: self.promise, retention: self.retention, converged_after: self.converged_after },
        ));
        lines.sort_by_key(|(at, _)| *at);
        let mut file = BufWriter::new(File::create(path).with_context(|| format!("cannot write {}", path.display()))?);
        for (_, line) in lines {
            writeln!(file, "{}", serde_json::to_string(&line)?)?;
        }
        Ok(file.flush()?)
    }

    pub fn load(path: &Path) -> Result<History> {
        let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        let (mut history, mut has_end) = (History::default(), false);
        for (index, line) in BufReader::new(file).lines().enumerate() {
            match serde_json::from_str(&line?).with_context(|| format!("{}:{}", path.display(), index + 1))? {
                Line::Run { promise, retention, converged_after } => {
                    has_end = true;
                    history.promise = promise;
                    history.retention = retention;
                    history.converged_after = converged_after;
                }
                Line::Operation(operation) => history.operations.push(operation),
                Line::Event(at, event) => history.events.push((at, event)),
                Line::Replica(replica) => history.replicas.push(replica),
            }
        }
        let is_complete = has_end && !history.replicas.is_empty() && !history.operations.is_empty();
        ensure!(is_complete, "{} is incomplete: it needs requests, replicas and a line Run", path.display());
        ensure!(history.operations.iter().all(|it| it.start <= it.end), "a request ends before its start");
        Ok(history)
    }
}
