//! Values beyond the limits of a datastore.

use dynomite_tests::resp::{request, words};

use crate::datastore::Limits;
use crate::histories::{isolate, status, values};
use crate::shards::{ask, replies};
use crate::votes::at_quorum;
use crate::world::World;

const MB: usize = 1 << 20;

fn large() -> String {
    (0..MB / 4).map(|number| format!("{number:05x}")).collect()
}

/// Each of the two limits, with and without the right to read it.
fn lower_limits() -> impl Iterator<Item = Limits> {
    let limits = [Limits { word: MB, ..Limits::default() }, Limits { queue: MB, ..Limits::default() }];
    limits.into_iter().flat_map(|limits| [false, true].map(|denies_config| Limits { denies_config, ..limits }))
}

#[track_caller]
fn assert_all_have(world: &mut World, key: &str, value: &str) {
    world.run(3000);
    assert!(world.is_settled(true));
    assert!(values(world, key).iter().all(|one| one == value));
}

#[test]
fn a_write_a_rebuild_and_an_image_pass_the_limits_of_a_follower() {
    for limits in lower_limits() {
        let (mut world, leader, [follower, other]) = at_quorum();
        world.nodes[follower].datastore.limits = limits;
        world.send(leader, leader, &[request(["SET", "k", &large()]), words("INCR n")].concat());
        assert_all_have(&mut world, "k", &large());
        assert_all_have(&mut world, "n", "1");

        // A new process knows nothing of the lost connections.
        world.kill(follower, true);
        world.empty_datastore(follower);
        world.nodes[follower].datastore.limits = limits;
        world.start(follower);
        assert_all_have(&mut world, "k", &large());
        assert!(status(&world, follower).counts.rebuilds > 0);

        isolate(&mut world, other);
        world.run(3000);
        [leader, other]
            .into_iter()
            .for_each(|at| assert!(ask(&mut world, at, 9, &format!("APPEND k {at}")).starts_with(':')));
        world.cuts.clear();
        world.run(6000);
        let value = values(&mut world, "k").swap_remove(leader);
        assert_all_have(&mut world, "k", &value);
        assert!(value.len() == large().len() + 2 && (0..3).any(|at| status(&world, at).counts.images_logged > 0));
    }
}

#[test]
fn a_write_that_cannot_be_delivered_is_left_out_and_copied_later() {
    let (mut world, leader, [follower, _]) = at_quorum();
    world.nodes[follower].datastore.limits.command = MB;
    world.send(leader, leader, &[request(["SET", "k", &large()]), words("INCR n")].concat());
    world.run(3000);
    assert_eq!(ask(&mut world, follower, follower, "INCR n"), ":2\r\n");
    assert_eq!((values(&mut world, "n"), status(&world, follower).keys_refused), (vec!["2".to_owned(); 3], 1));
    world.nodes[follower].datastore.limits = Limits::default();
    world.run(60_000);
    assert_all_have(&mut world, "k", &large());
}

#[test]
fn a_request_beyond_a_limit_fails_alone() {
    for limits in lower_limits().filter(|limits| limits.word == MB || !limits.denies_config) {
        let (mut world, leader, [follower, _]) = at_quorum();
        let term = status(&world, leader).term;
        world.nodes.iter_mut().for_each(|node| node.datastore.limits = limits);
        world.send(follower, follower, &[words("INCR n"), request(["SET", "k", &large()]), words("INCR n")].concat());
        for _ in 0..100 {
            world.send(leader, leader, &words("INCR other"));
            world.run(2);
        }
        world.run(2000);
        let own = replies(&mut world, follower);
        let limit = if limits.word == MB { "proto-max-bulk-len" } else { "client-query-buffer-limit" };
        assert!(own.starts_with(":1\r\n-ERR Dynomite: ") && own.ends_with(&format!("{limit}\r\n:2\r\n")), "{own}");
        assert_eq!(replies(&mut world, leader), (1..=100).map(|count| format!(":{count}\r\n")).collect::<String>());
        assert_eq!((world.leader(), status(&world, leader).term), (Some(leader), term));

        world.nodes.iter_mut().for_each(|node| {
            node.datastore.limits = Limits { denies_config: limits.denies_config, ..Limits::default() }
        });
        world.send(follower, follower, &request(["SET", "k", &large()]));
        assert_all_have(&mut world, "k", &large());
    }
}

#[test]
fn the_keys_of_a_batch_may_exceed_the_limit_of_a_word_in_the_marker() {
    let (mut world, leader, _) = at_quorum();
    world.nodes.iter_mut().for_each(|node| node.datastore.limits.word = MB);
    (0..3).for_each(|at| world.disconnect(at));
    world.run(2000);
    let (term, keys) = (status(&world, leader).term, (0..6).map(|key| key.to_string().repeat(200_000)));
    world.send(leader, leader, &request(["DEL".to_owned()].into_iter().chain(keys)));
    world.run(2000);
    assert_eq!((replies(&mut world, leader), status(&world, leader).term), (":0\r\n".to_owned(), term));
}

#[test]
fn a_result_a_read_and_a_copy_pass_the_limit_of_replies() {
    for denies_config in [false, true] {
        let (mut world, leader, [follower, _]) = at_quorum();
        let limits = Limits { output: MB, denies_config, ..Limits::default() };
        world.nodes.iter_mut().for_each(|node| node.datastore.limits = limits);
        world.send(
            leader,
            leader,
            &[request(["SET", "{k}", &large()]), words("COPY {k} {k}2"), words("INCR n")].concat(),
        );
        assert_all_have(&mut world, "{k}2", &large());
        assert_eq!(replies(&mut world, leader), "+OK\r\n:1\r\n:1\r\n");

        // A replica that cannot read the limit learns it from lost connections.
        let read = |_| {
            world.send(follower, follower, &words("GET {k}2"));
            world.run(3000);
            replies(&mut world, follower)
        };
        let reads: Vec<String> = (0..3).map(read).skip_while(|reply| denies_config && reply.starts_with('-')).collect();
        let expected = format!("${}\r\n{}\r\n", large().len(), large());
        assert!(!reads.is_empty() && reads.iter().all(|reply| *reply == expected), "{denies_config}");

        world.kill(follower, true);
        world.empty_datastore(follower);
        world.start(follower);
        world.run(3000);
        assert_all_have(&mut world, "{k}2", &large());
        assert_all_have(&mut world, "n", "1");
    }
}
