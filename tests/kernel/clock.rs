//! The kernel's timers reveal a clock that was ahead while the node was frozen.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dynomite_tests::cluster::{Cluster, Shape};
use dynomite_tests::need::skip;
use dynomite_tests::{Value, until};
use rustix::time::{ClockId, clock_gettime, clock_settime};

/// The jump passes all alarms of the log.
const JUMP: Duration = Duration::from_secs(10_000);

fn shift_clock(seconds: i64) {
    let mut time = clock_gettime(ClockId::Realtime);
    time.tv_sec += seconds;
    clock_settime(ClockId::Realtime, time).expect("root can set the clock");
}

/// A single node has no replica to copy the keys from, so it reports them as lost.
#[test]
fn a_jump_ahead_and_back_during_a_freeze_is_noticed() {
    if std::env::var_os("DYNOMITE_THROWN_AWAY").is_none() {
        return skip("sets the clock: only in the machines of `cargo xtask kernels`");
    }
    let Some(cluster) = Cluster::start(Shape::redis(1, 1, 1).line("replication: log")) else { return };
    let (node, mut datastore) = (&cluster.members[0].node, cluster.datastores().remove(0));
    cluster.until_led();
    let deadline = (SystemTime::now() + JUMP / 2).duration_since(UNIX_EPOCH).unwrap().as_secs();
    assert_eq!(node.client().ask(&format!("SET session kept EXAT {deadline}")), Value::ok());
    let has_noticed = || node.log().contains("a wrong clock has expired too early");
    assert!(!has_noticed(), "{}", node.log());

    node.process().pause();
    shift_clock(JUMP.as_secs().cast_signed());
    let found = datastore.ask("GET session");
    shift_clock(-JUMP.as_secs().cast_signed());
    node.process().resume();
    assert_eq!(found, Value::Null);
    until("the node reports the loss", has_noticed);
}
