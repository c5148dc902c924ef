//! A relaxed replica that loses its power has forgotten what it has confirmed, so its vote must not count.

use dynomite_log::rules::Rule;

use crate::histories::with_and_without;
use crate::shards::{ask, replies};
use crate::votes::relaxed_at_quorum;

#[test]
fn a_replica_that_may_have_lost_its_last_records_elects_no_leader() {
    let [with, without] = with_and_without(Rule::Incarnation, || {
        let (mut world, leader, [cut_off, failed]) = relaxed_at_quorum();
        world.kill(cut_off, true);
        // The files and the datastore of this node are saved now, and next in a second.
        world.run(1001 - (world.now + 1000 - 100 * failed as u64) % 1000);
        assert_eq!(ask(&mut world, leader, leader, "INCR n"), ":1\r\n");
        [leader, failed].into_iter().for_each(|at| world.kill(at, false));
        world.lose_files(failed, true);
        world.roll_back_datastore(failed);
        [cut_off, failed].into_iter().for_each(|at| world.start(at));
        world.run(3000);
        assert_eq!(ask(&mut world, cut_off, cut_off, "DYNO_CONFIG:CONN_CONSISTENCY dc_quorum"), "+OK\r\n");
        let reply = ask(&mut world, cut_off, cut_off, "INCR n");
        world.run(4000);
        reply + &replies(&mut world, cut_off)
    });
    assert!(with.starts_with("-ERR"), "{with}");
    assert_eq!(without, ":1\r\n");
}
