//! The scenarios of memcached with the log. Most have the cluster and the schedule of a scenario of Redis.

use super::{BASE, SCENARIOS};
use crate::history::Workload::{self, Counters, Deletes, Lists, Locks, Registers, Watch};
use crate::history::{Promise, Retention};
use crate::scenario::Level::Quorum;
use crate::scenario::Step::{
    Flush, ForgetScripts, HasLog, Isolate, Kill, Ready, Reconnect, Replication, Skew, Start, Stop, Wait, Writes,
};
use crate::scenario::Target::{Datastore, Node};
use crate::scenario::{Keys, Scenario, Store};

/// Begins the name of every scenario of memcached.
pub const PREFIX: &str = "memcached-";

/// The scenarios that are about a command or a file of Redis, or that differ from another one only in their workloads.
const OF_REDIS_ONLY: &[&str] = &[
    "no-fault-locks",
    "hgetall-at-quorum",
    "script-at-one-replica",
    "script-fails-after-its-write",
    "aof-restart",
    "aof-restarts-in-turn",
    "dead-link-queues",
    "datastore-disk-full",
];

const AT_QUORUM: Scenario = Scenario { level: Quorum, period_ms: 50, ..BASE };

/// Losses that only a cache must survive.
#[rustfmt::skip]
const OWN: &[Scenario] = &[
    Scenario { name: "flushed", steps: &[Writes(200), Flush(0), Writes(200), Ready, Flush(0), Writes(200)], ..AT_QUORUM },
    Scenario { name: "emptied-in-turn", steps: &[Writes(200), Kill(Datastore(0)), Writes(20), Start(Datastore(0)),
        Kill(Datastore(1)), Wait(300), Start(Datastore(1)), Kill(Datastore(2)), Wait(300), Start(Datastore(2)),
        Ready, Writes(200)], ..AT_QUORUM },
    Scenario { name: "all-emptied", steps: &[Writes(200), Kill(Datastore(0)), Kill(Datastore(1)), Kill(Datastore(2)),
        Start(Datastore(0)), Start(Datastore(1)), Start(Datastore(2)), Ready, Writes(200)], ..AT_QUORUM },
    // In the next two, the only datastore that keeps its items has missed writes.
    Scenario { name: "stale-survivor", steps: &[Writes(200), Isolate(2), Writes(200),
        Kill(Datastore(0)), Kill(Datastore(1)), Start(Datastore(0)), Start(Datastore(1)), Reconnect,
        Ready, Writes(200)], ..AT_QUORUM },
    Scenario { name: "stale-survivor-restarts", steps: &[Writes(200), Stop(Node(2)), Writes(200),
        Kill(Node(0)), Kill(Node(1)), Kill(Datastore(0)), Kill(Datastore(1)), Start(Datastore(0)), Start(Datastore(1)),
        Start(Node(2)), Start(Node(0)), Start(Node(1)), Ready, Writes(200)], ..AT_QUORUM },
];

pub fn all() -> impl Iterator<Item = Scenario> {
    SCENARIOS.iter().filter(|scenario| !OF_REDIS_ONLY.contains(&scenario.name)).chain(OWN).copied().map(adapted)
}

/// Returns the same cluster and faults with memcached, and with every workload for which it has a promise there.
pub fn adapted(original: Scenario) -> Scenario {
    let mut steps = original.schedule();
    steps.retain(|step| !matches!(step, ForgetScripts(_)));
    let scenario = Scenario {
        name: format!("{PREFIX}{}", original.name).leak(),
        store: Store::Memcached,
        has_aof: false,
        in_scripts: false,
        needs_log: true,
        steps: steps.leak(),
        ..original
    };
    let has_skew = scenario.steps.iter().any(|step| matches!(step, Skew(..)));
    let is_ever_plain = scenario.steps.iter().any(|step| matches!(step, Replication(..) | HasLog(_)));
    let (workloads, keys): (&[Workload], _) = match (scenario.promise(), scenario.retention()) {
        // Plain replication refuses `cas`.
        _ if is_ever_plain => (&[Registers, Deletes, Counters, Lists], scenario.keys),
        // A lock that may be missing excludes nobody.
        (Promise::Linearizable, Retention::Nothing) => (&[Registers, Deletes, Counters, Lists, Watch], Keys::Shared),
        (Promise::Linearizable, _) => (&[Registers, Deletes, Counters, Lists, Watch, Locks], Keys::Shared),
        // With skewed clocks the earlier of two writes may win.
        _ if has_skew => (&[Counters, Lists, Locks], scenario.keys),
        _ => (&[Registers, Deletes, Counters, Lists, Locks], scenario.keys),
    };
    Scenario { workloads, keys, ..scenario }
}
