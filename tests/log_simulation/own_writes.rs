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
    world.run(1000);
    (world, "k".to_owned())
}

/// Node 1 has acknowledged a write for node 0 while their rack was cut off, and then it has died.
fn behind_dead_owner() -> (World, String) {
    let mut world = start(&[&[0, HALF], &[0], &[0]]);
    let tokens = world.owned_tokens(1).unwrap();
    let is_foreign = |key: &String| tokens.contains(crate::world::settings().token(key.as_bytes()));
    let key = (0..).map(|number| format!("k{number}")).find(is_foreign).unwrap();
    world.cuts.extend((2..world.nodes.len()).flat_map(|far| [(0, far), (far, 0), (1, far), (far, 1)]));
    world.run(3000);
    assert_eq!(ask(&mut world, 0, WRITER, &format!("SET {key} 1")), "+OK\r\n");
    world.kill(1, true);
    world.cuts.clear();
    world.run(1000);
    (world, key)
}

#[test]
fn a_read_waits_for_the_return_of_its_clients_write() {
    for (mut world, key) in [behind_failed_disk(), behind_dead_owner()] {
        read_together(&mut world, &key);
        world.nodes[0].is_disk_full = false;
        if world.nodes[1].writer.is_none() {
            world.start(1);
        }
        world.run(2000);
        assert_eq!(replies(&mut world, WRITER), VALUE);
        assert!(world.closed.is_empty());
    }
}

#[test]
fn a_client_whose_write_stays_away_gets_an_error_and_is_closed() {
    for (mut world, key) in [behind_failed_disk(), behind_dead_owner()] {
        read_together(&mut world, &key);
        world.run(3000);
        assert_eq!(replies(&mut world, WRITER), format!("-ERR {}\r\n", Failure::DatastoreUnfit.text()));
        assert_eq!(world.closed, [WRITER]);
        assert_eq!(ask(&mut world, 0, WRITER, &format!("{QUORUM};GET {key}")), "+OK\r\n$-1\r\n");
    }
}
