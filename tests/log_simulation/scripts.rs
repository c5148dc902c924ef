//! Scripts that the datastore has lost, and that the writer believes to be loaded.

use crate::histories::values;
use crate::shards::ask;
use crate::votes::at_quorum;
use crate::world::World;

const INCR: &str = "EVAL return(redis.call('INCR',KEYS[1])) 1 n";

fn flush_scripts(world: &mut World) {
    let millis = world.wall_millis(0);
    world.nodes.iter_mut().for_each(|node| assert_eq!(node.datastore.ask(&[b"SCRIPT", b"FLUSH"], millis), ["OK"]));
}

#[test]
fn each_write_counts_once_after_a_direct_script_flush() {
    let other = "EVAL return(redis.call('INCRBY',KEYS[1],1)) 1 n";
    let calls = [
        (INCR.to_owned(), 1),
        (format!("{INCR};{INCR}"), 2),
        (format!("MULTI;{INCR};EXISTS n;EXEC"), 1),
        (format!("INCR n;{INCR};INCR n"), 3),
        (format!("MULTI;{INCR};INCR n;EXEC"), 2),
        (format!("{other};{INCR}"), 2),
    ];
    let (mut world, leader, [follower, _]) = at_quorum();
    let mut count = 0;
    // The later rounds meet a wrapped text. The clients 7 and 8 are at `dc_one`.
    for (at, client) in [(leader, leader), (follower, 7), (follower, follower), (leader, 8), (follower, 7)] {
        for (lines, writes) in &calls {
            flush_scripts(&mut world);
            count += writes;
            let replies = ask(&mut world, at, client, lines);
            assert!(!replies.contains('-') && replies.contains(&format!(":{count}\r\n")), "{lines}: {replies}");
            assert_eq!(values(&mut world, "n"), vec![count.to_string(); 3], "{lines}");
        }
    }
}

#[test]
fn a_script_that_returns_noscript_itself_runs_once() {
    let (mut world, leader, _) = at_quorum();
    assert_eq!(ask(&mut world, leader, leader, INCR), ":1\r\n");
    for writes in ["redis.call('INCR',KEYS[1])", ""] {
        let line = format!("EVAL {writes}return{{err='NOSCRIPT\\32mine'}} 1 n");
        assert_eq!(ask(&mut world, leader, leader, &line), "-NOSCRIPT mine\r\n");
        assert_eq!(values(&mut world, "n"), ["2"; 3]);
    }
}

#[test]
fn an_unknown_digest_beside_a_known_script_gets_its_error() {
    let (mut world, leader, _) = at_quorum();
    assert_eq!(ask(&mut world, leader, leader, INCR), ":1\r\n");
    let replies = ask(&mut world, leader, leader, &format!("EVAL return(7) 1 n;EVALSHA {} 1 n", "a".repeat(40)));
    assert!(replies.starts_with(":7\r\n-NOSCRIPT"), "{replies}");
}
