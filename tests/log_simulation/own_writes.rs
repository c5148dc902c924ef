//! A client at a quorum level sees its writes at `dc_one` or gets an error, also if only a failed replica has them.

use dynomite_log::call::Failure;
use dynomite_tests::resp::words;

use crate::histories::{QUORUM, cluster, isolate};
use crate::shards::{HALF, ask, replies, start};
use crate::world::World;

const WRITER: usize = 0;
const OTHER: usize = 1;
const VALUE: &str = "$1\r\n1\r\n";

/// Both clients of node 0 read in the same moment, so that they share a call. Only the other one gets its reply.
fn read_together(world: &mut World, key: &str) {
    for client in [WRITER, OTHER] {
        assert_eq!(ask(world, 0, client, QUORUM), "+OK\r\n");
    }
    for client in [WRITER, OTHER] {
        world.send(0, client, &words(&format!("GET {key}")));
    }
    world.run(500);
    assert_eq!([replies(world, WRITER), replies(world, OTHER)], ["", "$-1\r\n"]);
}

/// Node 0 has acknowledged a write while it was cut off, and then its disk has failed.
fn behind_failed_disk() -> (World, String) {
    let mut world = cluster(&[3], false);
    isolate(&mut world, 0);
    world.run(3000);
    assert_eq!(ask(&mut world, 0, WRITER, "SET k 1"), "+OK\r\n");
    world.nodes[0].is_disk_full = true;
    assert!(ask(&mut world, 0, 2, "SET other 1").starts_with("-ERR"));
    world.cuts.clear();
    // A change of the leader would begin a call's wait anew, so the lead first moves to the preferred replica.
    world.run(4000);
    (world, "k".to_owned())
}

/// An owner has acknowledged a write for node 0, while both were cut off from the others. Then that owner has died.
/// Member 1 is in the rack of node 0, and member 2 in another one.
fn behind_dead_owner(owner: usize) -> (World, String) {
    let mut world = start(&[&[0, HALF], &[0], &[0]]);
    let owner = world.members()[owner];
    let tokens = world.owned_tokens(1).unwrap();
    let is_foreign = |key: &String| tokens.contains(crate::world::settings().token(key.as_bytes()));
    let key = (0..).map(|number| format!("k{number}")).find(is_foreign).unwrap();
    for far in (1..world.nodes.len()).filter(|far| *far != owner) {
        world.cuts.extend([(0, far), (far, 0), (owner, far), (far, owner)]);
    }
    world.run(3000);
    world.send(0, WRITER, &words(&format!("SET {key} 1")));
    world.run(1000);
    assert_eq!(replies(&mut world, WRITER), "+OK\r\n");
    world.kill(owner, true);
    world.cuts.clear();
    // A change of the leader would begin a call's wait anew.
    world.run(4000);
    (world, key)
}

fn bring_write_back(world: &mut World) {
    world.nodes[0].is_disk_full = false;
    if world.nodes[1].writer.is_none() {
        world.start(1);
    }
    world.run(2000);
}

#[test]
fn a_read_waits_for_the_return_of_its_clients_write() {
    for (mut world, key) in [behind_failed_disk(), behind_dead_owner(1)] {
        read_together(&mut world, &key);
        bring_write_back(&mut world);
        assert_eq!(replies(&mut world, WRITER), VALUE);
        assert_eq!(world.closed, [] as [usize; 0]);
    }
}

#[test]
fn a_client_whose_write_stays_away_gets_an_error_and_is_closed() {
    for (mut world, key) in [behind_failed_disk(), behind_dead_owner(1)] {
        read_together(&mut world, &key);
        world.run(3000);
        assert_eq!(replies(&mut world, WRITER), format!("-ERR {}\r\n", Failure::DatastoreUnfit.text()));
        assert_eq!(world.closed, [WRITER]);
        assert_eq!(ask(&mut world, 0, WRITER, &format!("{QUORUM};GET {key}")), "+OK\r\n$-1\r\n");
    }
}

#[test]
fn a_blocking_command_waits_for_the_return_of_its_clients_write() {
    for (mut world, key) in [behind_failed_disk(), behind_dead_owner(1)] {
        assert_eq!(ask(&mut world, 0, WRITER, &format!("{QUORUM};BLPOP {key} 0.1")), "+OK\r\n");
        bring_write_back(&mut world);
        assert!(replies(&mut world, WRITER).starts_with("-WRONGTYPE"));
    }
}

#[track_caller]
fn check_fails(mut world: World, line: &str) {
    assert_eq!(ask(&mut world, 0, WRITER, &format!("{QUORUM};{line}")), "+OK\r\n", "{line}");
    world.run(3500);
    assert_eq!(replies(&mut world, WRITER), format!("-ERR {}\r\n", Failure::DatastoreUnfit.text()), "{line}");
    assert_eq!(world.closed, [WRITER], "{line}");
}

#[test]
fn a_blocking_command_fails_while_its_clients_write_stays_away() {
    for seconds in [0.0, 0.1] {
        for (world, key) in [behind_failed_disk(), behind_dead_owner(1), behind_dead_owner(2)] {
            check_fails(world, &format!("BLPOP {key} {seconds}"));
        }
    }
}

#[test]
fn a_scan_fails_while_its_clients_write_stays_away() {
    for line in ["KEYS *", "DBSIZE"] {
        check_fails(behind_dead_owner(2).0, line);
    }
}
