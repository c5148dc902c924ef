//! The scenarios of `cargo xtask upgrade`: a cluster of an earlier release is upgraded node by node, and downgraded.

use super::{AT_ONE, BASE, UNEQUAL};
use crate::history::Workload::{Counters, Sets};
use crate::scenario::Keys::Shared;
use crate::scenario::Step::{
    self, Changed, Downgrade, HasLog, HotRestart, Install, Join, KeptLog, KeptVersion, Kill, Leave, LeftLog,
    NewVersion, Ready, Repeat, Replication, Start, Stop, Wait, Writes,
};
use crate::scenario::Target::Node;
use crate::scenario::{Release, Scenario};

const FROM_PLAIN: Scenario = Scenario { upgrades_from: Some(Release::Plain), ..BASE };
const FROM_PLAIN_AT_ONE: Scenario = Scenario { upgrades_from: Some(Release::Plain), ..AT_ONE };
const FROM_PLAIN_UNEQUAL: Scenario = Scenario { upgrades_from: Some(Release::Plain), ..UNEQUAL };

const WITH_LOG: Scenario = Scenario {
    upgrades_from: Some(Release::Previous),
    options: &["replication=log"],
    needs_log: true,
    period_ms: 50,
    ..BASE
};
const WITH_AUTO: Scenario = Scenario { options: &[], ..WITH_LOG };

/// Nodes that all read a new version use it within about a second. After twice that time they have not chosen it.
const STAYS: Step = Repeat(1, &[Wait(2000), KeptVersion]);

#[rustfmt::skip]
pub const SCENARIOS: &[Scenario] = &[
    // From the last release without the log.
    Scenario { name: "upgrade-by-restart", steps: ROLLING_RESTART, ..FROM_PLAIN },
    Scenario { name: "upgrade-with-hints", steps: &[Writes(200), Stop(Node(2)), Writes(200),
        Install(0), Stop(Node(0)), Start(Node(0)), Writes(100), Install(2), Start(Node(2)), Ready, Writes(200),
        Install(1), Stop(Node(1)), Writes(50), Start(Node(1)), HasLog(true), Writes(200)], ..FROM_PLAIN_AT_ONE },
    Scenario { name: "upgrade-at-dc-one", steps: ROLLING_RESTART, ..FROM_PLAIN_AT_ONE },
    // Writes meet the copies of their keys, which is harmless only under a write pause.
    Scenario { name: "upgrade-busy-keys", keys: Shared, workloads: &[Sets, Counters], period_ms: 1, steps: &[Writes(200),
        Install(0), Stop(Node(0)), Writes(200), Start(Node(0)), Ready,
        Install(1), Stop(Node(1)), Writes(200), Start(Node(1)), Ready,
        Install(2), Stop(Node(2)), Writes(200), Start(Node(2)), HasLog(true)], ..FROM_PLAIN_AT_ONE },
    Scenario { name: "upgrade-by-hot-restart", steps: &[Writes(200),
        Install(0), HotRestart(0), Ready, Wait(1500), Writes(200),
        Install(1), HotRestart(1), Ready, Wait(1500), Writes(200),
        Install(2), HotRestart(2), HasLog(true), Writes(200)], ..FROM_PLAIN },
    Scenario { name: "upgrade-unequal-racks", options: &[], steps: &[Writes(200),
        Install(0), Stop(Node(0)), Writes(50), Start(Node(0)), Ready, Writes(200),
        Install(1), Stop(Node(1)), Writes(50), Start(Node(1)), Ready, Writes(200),
        Install(2), Stop(Node(2)), Writes(50), Start(Node(2)), Ready, Writes(200),
        Install(3), Stop(Node(3)), Writes(50), Start(Node(3)), Ready, Writes(200),
        Install(4), Stop(Node(4)), Writes(50), Start(Node(4)), HasLog(true), Writes(300)], ..FROM_PLAIN_UNEQUAL },
    // A new node joins the old ones, and a node leaves after the upgrade.
    Scenario { name: "upgrade-with-changes", positions: &[&[0], &[50], &[25]], spares: &[(0, 40)], options: &[],
        steps: &[Writes(200), Install(3), Join(3), Ready, Writes(200),
        Install(1), Stop(Node(1)), Writes(50), Start(Node(1)), Ready, Writes(200),
        Install(2), Stop(Node(2)), Writes(50), Start(Node(2)), Ready, Writes(200),
        Install(0), Stop(Node(0)), Writes(50), Start(Node(0)), HasLog(true), Changed,
        Leave(0), Wait(300), Kill(Node(3)), Wait(500), Start(Node(3)), Changed], ..FROM_PLAIN_UNEQUAL },

    // From a release with the log. Two nodes return to it before the last one is upgraded.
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
    // The procedure of docs/earlier-releases.md after the new version is in use.
    Scenario { name: "log-downgrade", steps: &[UPGRADE,
        Replication(0, "auto"), Stop(Node(0)), Start(Node(0)), Ready,
        Replication(1, "auto"), Stop(Node(1)), Start(Node(1)), Ready,
        Replication(2, "auto"), Stop(Node(2)), Start(Node(2)), Ready, Writes(100), KeptLog,
        Replication(1, "plain"), Stop(Node(1)), Writes(50), Start(Node(1)), HasLog(false), LeftLog, Ready, Writes(100),
        Downgrade(1), Stop(Node(1)), Writes(50), Start(Node(1)), Ready, Writes(100),
        Downgrade(0), Stop(Node(0)), Writes(50), Start(Node(0)), Ready, Writes(100),
        Downgrade(2), Stop(Node(2)), Writes(50), Start(Node(2)), Ready, Writes(100),
        Replication(1, "auto"), Stop(Node(1)), Start(Node(1)), HasLog(true), Writes(200)], ..WITH_LOG },
    // The operator skips that procedure.
    Scenario { name: "log-late-downgrade", keys: Shared, steps: LATE_DOWNGRADE, ..WITH_LOG },
    Scenario { name: "auto-late-downgrade", level: AT_ONE.level, workloads: AT_ONE.workloads, keys: Shared,
        steps: LATE_DOWNGRADE, ..WITH_AUTO },
];

#[rustfmt::skip]
const ROLLING_RESTART: &[Step] = &[Writes(200),
    Install(0), Stop(Node(0)), Writes(50), Start(Node(0)), Ready, Writes(300),
    Install(1), Stop(Node(1)), Writes(50), Start(Node(1)), Ready, Writes(300),
    Install(2), Stop(Node(2)), Writes(50), Start(Node(2)), HasLog(true), Writes(300),
    Downgrade(1), Stop(Node(1)), Writes(50), Start(Node(1)), HasLog(false), Ready, Writes(300),
    Install(1), Stop(Node(1)), Writes(50), Start(Node(1)), HasLog(true), Writes(200)];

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

#[rustfmt::skip]
const UPGRADE: Step = Repeat(1, &[Writes(100),
    Install(0), Stop(Node(0)), Start(Node(0)), Ready,
    Install(1), Stop(Node(1)), Start(Node(1)), Ready,
    Install(2), Stop(Node(2)), Start(Node(2)), Ready, NewVersion, Writes(200)]);

#[rustfmt::skip]
const LATE_DOWNGRADE: &[Step] = &[UPGRADE,
    Downgrade(0), Stop(Node(0)), Writes(50), Start(Node(0)), Wait(4000), Writes(100),
    Install(0), Stop(Node(0)), Writes(50), Start(Node(0)), Ready, HasLog(true), NewVersion, Writes(200)];
