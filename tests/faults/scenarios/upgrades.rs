//! The scenarios of `cargo xtask upgrade`: a cluster of the last release is upgraded node by node.

use super::{AT_ONE, BASE};
use crate::history::Workload::{Counters, Sets};
use crate::scenario::Keys::Shared;
use crate::scenario::Scenario;
use crate::scenario::Step::{
    self, Downgrade, HasLog, HotRestart, Install, KeptLog, KeptVersion, Kill, NewVersion, Ready, Repeat, Replication,
    Start, Stop, Wait, Writes,
};
use crate::scenario::Target::Node;

const FROM_PLAIN: Scenario = Scenario { is_upgrade: true, options: &["replication=plain"], ..BASE };
const FROM_PLAIN_AT_ONE: Scenario = Scenario { is_upgrade: true, options: FROM_PLAIN.options, ..AT_ONE };

const WITH_LOG: Scenario =
    Scenario { is_upgrade: true, options: &["replication=log"], needs_log: true, period_ms: 50, ..BASE };
const WITH_AUTO: Scenario = Scenario { options: &[], ..WITH_LOG };

/// Nodes that all read a new version use it within about a second. After twice that time they have not chosen it.
const STAYS: Step = Repeat(1, &[Wait(2000), KeptVersion]);

#[rustfmt::skip]
pub const SCENARIOS: &[Scenario] = &[
    // A plain cluster. Each upgraded node gets `auto`, so the last one lets the cluster change to the log.
    Scenario { name: "upgrade-by-restart", steps: &[Writes(200),
        Install(0), Replication(0, "auto"), Stop(Node(0)), Writes(50), Start(Node(0)), Ready, Writes(300),
        Install(1), Replication(1, "auto"), Stop(Node(1)), Writes(50), Start(Node(1)), Ready, Writes(300),
        Install(2), Replication(2, "auto"), Stop(Node(2)), Writes(50), Start(Node(2)), HasLog(true), Writes(300)],
        ..FROM_PLAIN },
    // Writes meet the copies of their keys, which is harmless only under a write pause.
    Scenario { name: "upgrade-busy-keys", keys: Shared, workloads: &[Sets, Counters], period_ms: 1, steps: &[Writes(200),
        Install(0), Replication(0, "auto"), Stop(Node(0)), Writes(200), Start(Node(0)), Ready,
        Install(1), Replication(1, "auto"), Stop(Node(1)), Writes(200), Start(Node(1)), Ready,
        Install(2), Replication(2, "auto"), Stop(Node(2)), Writes(200), Start(Node(2)), HasLog(true)],
        ..FROM_PLAIN_AT_ONE },

    // A cluster with the log. Two nodes return to the last release before the third one is upgraded.
    Scenario { name: "log-upgrade", keys: Shared, steps: COLD_UPGRADE, ..WITH_LOG },
    Scenario { name: "log-upgrade-hot", keys: Shared, steps: HOT_UPGRADE, ..WITH_LOG },
    Scenario { name: "auto-upgrade", racks: &[2, 1], level: AT_ONE.level, workloads: AT_ONE.workloads, keys: Shared,
        steps: COLD_UPGRADE, ..WITH_AUTO },
    Scenario { name: "auto-upgrade-hot", steps: HOT_UPGRADE, ..WITH_AUTO },
    // An upgraded node that is down may return as the previous release, and does.
    Scenario { name: "log-upgrade-one-down", level: AT_ONE.level, workloads: AT_ONE.workloads, steps: &[Writes(100),
        Install(0), Stop(Node(0)), Start(Node(0)), Ready, Writes(100), Stop(Node(0)),
        Install(1), Stop(Node(1)), Start(Node(1)), Ready, Install(2), HotRestart(2), Ready, STAYS,
        Downgrade(0), Start(Node(0)), Ready, STAYS,
        Install(0), Kill(Node(0)), Writes(50), Start(Node(0)), Ready, NewVersion, Writes(200), KeptLog], ..WITH_LOG },
];

#[rustfmt::skip]
const COLD_UPGRADE: &[Step] = &[HasLog(true), Writes(100),
    Install(0), Stop(Node(0)), Writes(50), Start(Node(0)), Ready, Writes(100),
    Install(1), Stop(Node(1)), Writes(50), Start(Node(1)), Ready, STAYS,
    Downgrade(0), Stop(Node(0)), Writes(50), Start(Node(0)), Ready, Writes(100),
    Downgrade(1), Stop(Node(1)), Writes(50), Start(Node(1)), Ready, Writes(100),
    Install(2), Stop(Node(2)), Writes(50), Start(Node(2)), Ready, Writes(100),
    Install(1), Stop(Node(1)), Writes(50), Start(Node(1)), Ready, Writes(100),
    Install(0), Stop(Node(0)), STAYS, Start(Node(0)), Ready, NewVersion, Writes(100),
    Stop(Node(1)), Writes(50), Start(Node(1)), Ready, NewVersion, Writes(100), KeptLog];

/// The old process serves its clients for a second. A node refuses the next restart until that process has ended.
#[rustfmt::skip]
const HOT_UPGRADE: &[Step] = &[HasLog(true), Writes(100),
    Install(0), HotRestart(0), Ready, Writes(100),
    Install(1), HotRestart(1), Ready, STAYS,
    Downgrade(0), HotRestart(0), Ready, Writes(100),
    Downgrade(1), HotRestart(1), Ready, Writes(100),
    Install(2), HotRestart(2), Ready, Wait(1500),
    Install(1), HotRestart(1), Ready, STAYS,
    Install(0), HotRestart(0), Ready, NewVersion, Wait(1500), Writes(100), KeptLog];
