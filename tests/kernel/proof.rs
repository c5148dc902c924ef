//! The daemon's own self-test, with all trials.

use dynomite_fastpath::{DatastoreProtocol, FastPath, FastPathSettings, selftest};
use dynomite_tests::netns::Netns;

fn check() {
    let Some(cgroup) = crate::cgroup() else { return };
    let settings = FastPathSettings {
        datastore: ([127, 0, 0, 1], 1).into(),
        language: DatastoreProtocol::Resp,
        flows_max: 64,
        cgroup,
        local_clients: false,
    };
    let path = FastPath::start(&settings).unwrap_or_else(|error| panic!("{error}"));
    let trials = selftest::run(&path, selftest::Coverage::Full);
    let faults: Vec<_> = trials.iter().filter_map(|trial| Some((trial.name, trial.fault.as_ref()?))).collect();
    println!("{:?}", path.walked());
    for trial in &trials {
        println!("{:>8.1} ms  {}", trial.took.as_secs_f64() * 1e3, trial.name);
    }
    assert!(!trials.is_empty() && faults.is_empty(), "{faults:#?}");
}

#[test]
fn the_self_test_holds_on_this_kernel() {
    check();
}

/// Loopback interfaces have 64 KB segments, unless they are configured with those of a network card.
#[test]
fn the_self_test_holds_with_short_segments() {
    let (Some(_), Some(netns)) = (crate::cgroup(), Netns::new()) else { return };
    netns.ip("link set lo mtu 1500");
    netns.within(check);
}
