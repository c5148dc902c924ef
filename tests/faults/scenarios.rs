//! The table of scenarios. A new one is a row here, and a row in `known` for as long as the product fails it.

pub mod memcached;
mod upgrades;

use crate::history::Workload::{
    self, CachedScripts, Counters, Deletes, Hashes, Lists, Locks, Queues, Registers, Scripts, Sets, Streams, Watch,
};
use crate::scenario::Keys::{OneWriter, Racing, Shared};
use crate::scenario::Level::{EachSafeQuorum, One, Quorum, SafeQuorum};
use crate::scenario::Step::{
    self, Bandwidth, Changed, Cut, CutDatacenters, CutOneWay, Delay, DelayDatacenters, Destroy, FillDisk,
    ForgetScripts, HasLog, HotRestart, Isolate, Join, Kill, LargeWrite, Leave, Move, Overload, Pause, Ready,
    ReadyWithin, Reconnect, Remove, Repeat, Replace, Replication, RestoreSnapshot, Resume, ResumeDisk, SaveSnapshot,
    Skew, StallDisk, Start, Stop, TakesWrite, UnreadyWithin, Wait, Writes,
};
use crate::scenario::Target::{Datastore, Node};
use crate::scenario::{Scenario, Store};

pub const ALL_WORKLOADS: &[Workload] =
    &[Sets, Hashes, Lists, Streams, Scripts, CachedScripts, Counters, Watch, Registers, Deletes, Locks, Queues];
/// The workloads for `dc_one`. They need no exclusion between clients.
const PLAIN: &[Workload] = &[Sets, Hashes, Lists, Streams, Scripts, Counters, Registers, Deletes, Queues];
/// The workloads for quorum levels. HGETALL and EVALSHA fail there without any fault, in scenarios of their own.
const AT_QUORUM: &[Workload] = &[Sets, Lists, Streams, Scripts, Counters, Watch, Registers, Deletes, Queues];

/// The values of the fields that a row leaves out.
pub const BASE: Scenario = Scenario {
    name: "",
    store: Store::Redis,
    racks: &[3],
    positions: &[],
    spares: &[],
    level: SafeQuorum,
    has_aof: false,
    options: &[],
    workloads: AT_QUORUM,
    keys: OneWriter,
    idle_keys: 0,
    period_ms: 100,
    is_cold_start: false,
    in_scripts: false,
    forbids_errors: false,
    needs_log: false,
    is_upgrade: false,
    steps: &[],
};

const AT_ONE: Scenario = Scenario { level: One, workloads: PLAIN, ..BASE };
const LOG: Scenario = Scenario { needs_log: true, ..BASE };
const LOG_AT_ONE: Scenario = Scenario { needs_log: true, ..AT_ONE };

/// Three racks with the hosts 0, 1 and 2, 3 and 4. The copy of a range takes seconds, so that a fault can meet it.
pub const UNEQUAL: Scenario = Scenario {
    positions: &[&[0], &[0, 50], &[25, 70]],
    options: &["heal_keys_per_second=1000"],
    idle_keys: 5000,
    period_ms: 200,
    needs_log: true,
    ..BASE
};
/// The same racks, and host 5 that takes half of the range of host 0.
const GROWING: Scenario = Scenario { spares: &[(0, 40)], level: Quorum, keys: Shared, ..UNEQUAL };

/// The scenarios for CI. Their verdicts do not depend on how fast the machine is.
pub const SAMPLE: &[&str] = &[
    "dead-link",
    "aof-restarts-in-turn",
    "racing-writes",
    "datacenters-cut",
    "datacenters-cut-own-keys",
    "no-fault",
    "no-fault-commuting",
    "unequal-racks-cut",
    "join-and-leave",
    "each-quorum-cut",
    "disk-stalls",
    "narrow-links",
    "snapshot-restored-cut",
    "stop-then-kill-the-others",
    "memcached-leader-killed",
    "memcached-datastore-emptied",
    "memcached-all-emptied",
    "memcached-racing-datacenters",
];

pub fn all() -> impl Iterator<Item = Scenario> {
    SCENARIOS.iter().chain(upgrades::SCENARIOS).copied().chain(memcached::all())
}

#[rustfmt::skip]
const SCENARIOS: &[Scenario] = &[
    // No fault. A delay makes requests concurrent on any machine.
    Scenario { name: "no-fault", steps: &[Writes(600)], ..BASE },
    Scenario { name: "no-fault-locks", workloads: &[Locks], steps: &[Writes(30)], ..BASE },
    Scenario { name: "no-fault-commuting", racks: &[2, 2], keys: Shared, workloads: &[Sets, Hashes, Scripts, Counters],
        steps: &[DelayDatacenters(20), Writes(400)], ..AT_ONE },
    Scenario { name: "racing-writes", racks: &[2], keys: Racing, workloads: &[Registers, Lists], period_ms: 10,
        steps: &[Delay(0, 20), Writes(800)], ..AT_ONE },
    Scenario { name: "racing-datacenters", racks: &[1, 1], keys: Racing, workloads: &[Registers, Lists], period_ms: 10,
        steps: &[DelayDatacenters(20), Writes(800)], ..AT_ONE },
    Scenario { name: "racing-at-quorum", level: Quorum, keys: Shared, workloads: &[Registers, Lists, Streams],
        period_ms: 10, steps: &[Delay(0, 20), Writes(1000)], ..BASE },
    Scenario { name: "hgetall-at-quorum", keys: Shared, workloads: &[Hashes], period_ms: 10,
        steps: &[Delay(0, 50), Writes(1500)], ..BASE },
    Scenario { name: "watch-at-start", level: Quorum, keys: Shared, workloads: &[Watch], period_ms: 5,
        is_cold_start: true, steps: &[Writes(300)], ..BASE },
    Scenario { name: "script-at-one-replica", level: Quorum, workloads: &[CachedScripts], period_ms: 20,
        steps: &[Repeat(20, &[Writes(10), ForgetScripts(0), ForgetScripts(1)])], ..BASE },
    Scenario { name: "script-fails-after-its-write", workloads: &[Workload::FailingScripts], period_ms: 20,
        steps: &[Writes(200)], ..AT_ONE },

    // Processes.
    Scenario { name: "node-killed", steps: &[Writes(200), Kill(Node(0)), Wait(3000)], ..AT_ONE },
    Scenario { name: "node-killed-while-cut", workloads: &[Sets, Counters, Deletes], period_ms: 20,
        steps: &[Writes(100), Isolate(0), Wait(1000), Kill(Node(0)), Wait(500)], ..AT_ONE },
    Scenario { name: "node-stopped", steps: &[Writes(200), Stop(Node(0)), Wait(3000)], ..BASE },
    Scenario { name: "node-paused", steps: &[Writes(200), Pause(Node(0)), Wait(7000)], ..AT_ONE },
    Scenario { name: "leader-killed", keys: Shared, workloads: &[Locks, Queues, Counters, Watch], period_ms: 50,
        steps: &[Writes(200), Kill(Node(0)), Wait(3000)], ..BASE },
    // The pattern of BullMQ: scripts move jobs and add events, and the leader is killed.
    Scenario { name: "job-queue", level: Quorum, keys: Shared, workloads: &[Queues, Streams, Locks], in_scripts: true,
        period_ms: 20, steps: &[Writes(200), Kill(Node(0)), Writes(200), Start(Node(0)), Ready,
            Kill(Node(1)), Writes(200), Start(Node(1)), Ready, Kill(Node(2)), Writes(200)], ..BASE },
    Scenario { name: "pause-then-restart", level: Quorum, workloads: &[Deletes, Sets, Counters], period_ms: 20,
        steps: &[Writes(300), Pause(Node(0)), Wait(600), Resume(Node(0)), Wait(2000),
            Stop(Node(1)), Wait(500), Start(Node(1)), Ready], ..BASE },
    Scenario { name: "restarts-in-turn",
        steps: &[Writes(200), Stop(Node(0)), Wait(600), Start(Node(0)), Ready, Writes(200),
            Stop(Node(1)), Wait(600), Start(Node(1)), Ready], ..AT_ONE },
    // The only node that has stopped in order lacks writes that the datastores of the killed ones have.
    Scenario { name: "stop-then-kill-the-others", level: Quorum,
        workloads: &[Sets, Counters, Deletes], period_ms: 50, steps: &[Writes(300), Stop(Node(2)), Writes(100),
            Kill(Node(0)), Kill(Node(1)), Start(Node(2)), Start(Node(0)), Start(Node(1)), Ready, Writes(100)], ..LOG },
    Scenario { name: "hot-restarts",
        steps: &[Writes(200), HotRestart(0), Wait(1500), HotRestart(1), Wait(1500), HotRestart(2), Wait(1500)],
        ..BASE },
    Scenario { name: "datastore-paused", steps: &[Writes(200), Pause(Datastore(0)), Wait(7000)], ..BASE },
    Scenario { name: "datastore-emptied", steps: &[Writes(300), Kill(Datastore(0)), Wait(2000)], ..BASE },
    Scenario { name: "aof-restart", has_aof: true, steps: &[Writes(300), Kill(Datastore(0)), Wait(2000)], ..BASE },
    Scenario { name: "aof-restarts-in-turn", level: Quorum, has_aof: true, keys: Shared, workloads: &[Sets],
        period_ms: 20, steps: &[Writes(50), Repeat(4, &[
            Stop(Datastore(0)), Writes(20), Start(Datastore(0)),
            Stop(Datastore(1)), Writes(20), Start(Datastore(1)),
            Stop(Datastore(2)), Writes(20), Start(Datastore(2))])], ..BASE },

    // The network.
    Scenario { name: "dead-link", workloads: &[Locks], period_ms: 50,
        steps: &[Writes(5), Cut(0, 1), Wait(9000), Writes(20)], ..BASE },
    Scenario { name: "dead-link-queues", keys: Shared, workloads: &[Queues, Counters], period_ms: 50,
        steps: &[Writes(50), Cut(0, 1), Wait(9000), Writes(50)], ..BASE },
    Scenario { name: "bridge", steps: &[Writes(200), Cut(0, 2), Wait(7000)], ..AT_ONE },
    Scenario { name: "one-way", steps: &[Writes(200), CutOneWay(0, 1), CutOneWay(0, 2), Wait(7000)], ..AT_ONE },
    Scenario { name: "node-isolated", keys: Shared, workloads: &[Sets, Counters, Locks],
        steps: &[Writes(50), Isolate(0), Wait(9000)], ..BASE },
    Scenario { name: "datacenters-cut", racks: &[2, 2], keys: Shared, workloads: &[Sets, Counters], period_ms: 50,
        steps: &[Writes(50), CutDatacenters, Wait(10_000), Writes(50)], ..AT_ONE },
    Scenario { name: "datacenters-cut-own-keys", racks: &[2, 2], workloads: &[Sets, Counters, Deletes],
        steps: &[Writes(50), CutDatacenters, Wait(10_000), Writes(50)], ..AT_ONE },
    Scenario { name: "datacenters-restart", racks: &[3, 1], keys: Shared, workloads: &[Streams], period_ms: 20,
        steps: &[DelayDatacenters(20), Writes(300), Stop(Node(1)), Wait(1000), Start(Node(1)),
            ReadyWithin(15_000)], ..AT_ONE },
    Scenario { name: "slow-node", steps: &[Writes(200), Delay(0, 100), Wait(5000)], ..BASE },
    Scenario { name: "each-quorum-cut", racks: &[3, 1], level: EachSafeQuorum, keys: Shared, workloads: PLAIN,
        steps: &[DelayDatacenters(20), Writes(200), Cut(0, 3), Writes(200), Kill(Node(1)), Writes(200),
            CutDatacenters, Wait(1500), Reconnect, Writes(100)], ..LOG },
    Scenario { name: "narrow-links", keys: Shared, forbids_errors: true, steps: &[Writes(100),
        Bandwidth(0, 10), Bandwidth(1, 10), Bandwidth(2, 10), Writes(300), LargeWrite(1, 20_000), Writes(300)], ..LOG },
    // The value needs less than two seconds to reach both other replicas.
    Scenario { name: "large-value", level: Quorum, workloads: &[Registers, Counters], forbids_errors: true, steps: &[Writes(50),
        Bandwidth(0, 20), Bandwidth(1, 20), Bandwidth(2, 20), LargeWrite(0, 2_000_000), Wait(8000)], ..LOG },

    // Overload excuses no error.
    Scenario { name: "overload", level: Quorum, keys: Shared, options: &["memory_bytes_max=256mb"], forbids_errors: true,
        steps: &[Writes(100), Overload(2, 1), Overload(0, 20), Overload(1, 200), Writes(100)], ..LOG },

    // Clocks and disks.
    Scenario { name: "clock-skew",
        steps: &[Writes(200), Skew(0, 3600), Skew(1, -3600), Writes(300), Skew(0, -5), Writes(300)], ..BASE },
    Scenario { name: "node-disk-full", period_ms: 50,
        steps: &[FillDisk(Node(0)), Stop(Node(2)), Writes(1200)], ..AT_ONE },
    Scenario { name: "datastore-disk-full", has_aof: true,
        steps: &[Writes(200), FillDisk(Datastore(0)), Wait(4000)], ..BASE },
    Scenario { name: "disk-stalls", keys: Shared, steps: &[Writes(200), StallDisk(0), Wait(2500), ResumeDisk(0),
        Writes(100), StallDisk(1), Wait(500), ResumeDisk(1), Ready, Writes(100)], ..LOG },
    // The node has two seconds to notice its disk, and a slow machine gets two more.
    Scenario { name: "disk-hangs", steps: &[Writes(200), StallDisk(0), UnreadyWithin(0, 4000), TakesWrite(0)], ..LOG },
    Scenario { name: "snapshot-restored", keys: Shared,
        steps: &[SNAPSHOT, Start(Datastore(0)), Start(Node(0)), Ready, Writes(200)], ..LOG },
    Scenario { name: "snapshot-restored-cut", workloads: &[Sets, Counters, Lists],
        steps: &[SNAPSHOT, Isolate(0), Start(Datastore(0)), Start(Node(0)), Wait(5000)], ..LOG_AT_ONE },

    // A plain cluster changes to the log.
    Scenario { name: "change-to-the-log", options: &["replication=plain"], period_ms: 20, steps: &[Delay(0, 20), Writes(200),
        Replication(0, "auto"), Stop(Node(0)), Writes(50), Start(Node(0)), Ready, Writes(100),
        Replication(2, "auto"), Stop(Node(2)), Writes(50), Start(Node(2)), HasLog(false), Ready, Writes(300),
        Replication(1, "auto"), Stop(Node(1)), Writes(50), Start(Node(1)), HasLog(true), Writes(300)], ..BASE },

    // Racks with different tokens, and changes of the members.
    Scenario { name: "unequal-racks-cut", level: One, keys: Shared, workloads: PLAIN, steps: &[Writes(200),
        Cut(0, 1), Cut(0, 2), Cut(3, 1), Cut(3, 2), Cut(4, 1), Cut(4, 2), Wait(5000)], ..UNEQUAL },
    Scenario { name: "join-and-leave", forbids_errors: true,
        steps: &[Writes(300), Join(5), Changed, Writes(200), Leave(1), Changed, Writes(200)], ..GROWING },
    Scenario { name: "move-and-remove", level: Quorum, keys: Shared, forbids_errors: true, steps: &[Writes(300),
        Move(3, 40), Changed, Writes(200), Stop(Node(2)), Destroy(2), Remove(2), Changed, Writes(200)], ..UNEQUAL },
    Scenario { name: "join-node-killed", steps: &[Writes(600), Join(5), Wait(700),
        Kill(Node(5)), Wait(1000), Start(Node(5)), Changed], ..GROWING },
    Scenario { name: "join-owner-killed", steps: &[Writes(600), Join(5), Wait(700),
        Kill(Node(0)), Wait(2000), Start(Node(0)), Changed], ..GROWING },
    Scenario { name: "join-datastore-emptied", steps: &[Writes(600), Join(5), Wait(700),
        Kill(Datastore(5)), Wait(500), Start(Datastore(5)), Changed], ..GROWING },
    Scenario { name: "move-owner-killed", keys: Shared, steps: &[Writes(600), Move(3, 60), Wait(400),
        Kill(Node(4)), Wait(2000), Start(Node(4)), Changed], ..UNEQUAL },
    Scenario { name: "leave-datastore-emptied", keys: Shared, steps: &[Writes(600), Leave(1), Wait(300),
        Kill(Datastore(2)), Wait(500), Start(Datastore(2)), Changed], ..UNEQUAL },
    // A node that has left becomes a member again at its next start. `Changed` lets it leave a second time.
    Scenario { name: "leave-and-return", steps: &[Writes(300), Leave(1), Wait(1000),
        Stop(Node(1)), Start(Node(1)), Wait(2000), Changed], ..UNEQUAL },
    Scenario { name: "leave-and-return-cut", steps: &[Writes(300), Leave(1), Wait(400), Isolate(1), Wait(600),
        Stop(Node(1)), Start(Node(1)), Wait(4500), Reconnect, Wait(4000), Changed], ..UNEQUAL },
    Scenario { name: "remove-heir-killed", keys: Shared, steps: &[Writes(600), Destroy(3), Remove(3), Wait(300),
        Kill(Node(4)), Wait(1000), Start(Node(4)), Changed], ..UNEQUAL },
    Scenario { name: "replace-at-dc-one", level: One, workloads: PLAIN,
        steps: &[Writes(300), Destroy(3), Wait(1500), Replace(3), Changed, Writes(200)], ..UNEQUAL },
    Scenario { name: "second-rack", racks: &[2], positions: &[&[0, 50], &[]], spares: &[(1, 25)], forbids_errors: true,
        steps: &[Writes(300), Join(2), HasLog(true), Wait(700), Kill(Node(2)), Writes(100), Start(Node(2)), Changed],
        ..GROWING },
];

/// Host 0 is copied, takes further writes, and is restored.
#[rustfmt::skip]
const SNAPSHOT: Step = Repeat(1, &[Writes(100), Stop(Node(0)), SaveSnapshot(0), Start(Node(0)), Ready, Writes(200),
    RestoreSnapshot(0)]);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::history::Promise;
    use crate::known::{OF_PLAIN_REPLICATION, OF_THE_LOG};

    #[test]
    fn names_are_unique_and_the_lists_name_only_scenarios() {
        let mut names: BTreeSet<_> = all().map(|scenario| scenario.name).collect();
        assert_eq!(names.len(), all().count());
        assert!(names.insert(crate::random::NAME));
        for name in
            SAMPLE.iter().copied().chain(OF_THE_LOG.iter().chain(OF_PLAIN_REPLICATION).map(|known| known.scenario))
        {
            assert!(names.contains(name), "{name}");
        }
    }

    #[test]
    fn every_step_has_its_host_and_link() {
        for scenario in all().chain((0..100).map(crate::random::scenario)) {
            assert_eq!(scenario.void_step(), None, "{}", scenario.name);
        }
        for steps in [&[Cut(0, 3)], &[CutDatacenters], &[Kill(Node(7))]] {
            assert_eq!(Scenario { steps, ..BASE }.void_step(), Some(steps[0]));
        }
    }

    #[test]
    fn every_change_is_awaited_before_the_next_one_and_before_the_end() {
        for scenario in all().chain((0..100).map(crate::random::scenario)) {
            let mut is_changing = false;
            for step in scenario.schedule() {
                if matches!(step, Join(_) | Move(..) | Leave(_) | Remove(_) | Replace(_) | Changed) {
                    assert_eq!(is_changing, step == Changed, "{scenario:?}");
                    is_changing = !is_changing;
                }
            }
            assert!(!is_changing, "{scenario:?}");
        }
    }

    #[test]
    fn watch_is_used_only_where_transactions_exclude_each_other() {
        for scenario in all().filter(|scenario| scenario.workloads.contains(&Watch)) {
            assert_eq!(scenario.promise(), Promise::Linearizable, "{}", scenario.name);
        }
    }
}
