//! A load for the commands that change a cluster, and the checks of its keys.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dynomite_tests::{Client, SetOnDrop, Value};

#[track_caller]
pub fn assert_has(client: &mut Client, count: usize) {
    let values = client.call(["MGET".to_owned()].into_iter().chain((0..count).map(|number| format!("key{number}"))));
    let lost: Vec<usize> = (0..count).filter(|at| values.elements()[*at].text() != at.to_string()).collect();
    assert!(lost.is_empty(), "{} of {count} keys are lost: {lost:?}", lost.len());
}

/// Runs `work` while a client writes one key after the other. `work` sees how many are acknowledged, and the final number is returned.
pub fn under_load(mut client: Client, work: impl FnOnce(&AtomicUsize)) -> usize {
    let (acknowledged, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = SetOnDrop(&is_over);
        scope.spawn(|| {
            for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                assert_eq!(client.ask(&format!("INCRBY key{number} {number}")), Value::Integer(number));
                acknowledged.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(2));
            }
        });
        work(&acknowledged);
    });
    acknowledged.into_inner()
}

/// Checks that the nodes of each of three racks own equal parts, and together have so many keys.
#[track_caller]
pub fn assert_balanced(status: &[serde_json::Value], keys: usize) {
    let is_even =
        |member: &serde_json::Value| (member["owns"].as_f64().unwrap() * status.len() as f64 - 3.0).abs() < 0.003;
    assert!(status.iter().all(is_even), "{status:?}");
    let sums =
        status.chunks(status.len() / 3).map(|rack| rack.iter().map(|member| member["keys"].as_u64().unwrap()).sum());
    assert_eq!(sums.collect::<Vec<u64>>(), [keys as u64; 3]);
}
