//! Writes of one key keep their order when they are repeated.

use super::*;

/// A write that is repeated must not overwrite a later write of this node.
#[test]
fn a_write_that_was_overtaken_is_not_sent_again() {
    let mut world = World::quorum();
    world.ask("set k old");
    let old = std::mem::take(&mut world.asked);
    world.ask("set k new");
    assert_eq!(world.reply(0, b"+OK\r\n"), "");
    assert_eq!(world.reply(1, b"+OK\r\n"), "");
    world.asked = old;
    assert_eq!(world.reply(0, &late(1000)), "");
    let error = "=-ERR Dynomite: Failed to achieve Quorum: newer writes of the key";
    assert_eq!(world.reply(1, &late(1000)), format!("{error} | =+OK"));
}

#[test]
fn writes_of_one_batch_keep_their_order_when_they_are_sent_again() {
    let sent = |time: u64, value: &str| {
        let again = format!("Set 3 k +- SET 0 {time} {value}");
        format!("{again} | 1:{again} | 2:{again}")
    };
    let begun = || {
        let mut world = World::quorum();
        world.ask("set k v");
        let first = std::mem::take(&mut world.asked);
        world.ask("set k w");
        let second = std::mem::replace(&mut world.asked, first);
        assert_eq!(world.reply(1, &late(5000)), "");
        assert_eq!(world.reply(2, &late(5000)), sent(5001, "v"));
        let again = world.asked.split_off(1);
        world.all(&late(5000));
        world.asked = second;
        (world, again)
    };
    // Another clock is ahead of both writes.
    let (mut world, again) = begun();
    assert_eq!(world.reply(1, &late(5000)), "");
    assert_eq!(world.reply(2, &late(5000)), sent(5002, "w"));
    world.asked.splice(..0, again);
    assert_eq!(world.all(b"+OK\r\n"), "=+OK | =+OK");
    world.ends(&[(Stat::write_retries, 2), (Stat::quorum_lost, 0)]);
    assert!(world.coordinator.flight.repair_state.writing.keys.is_empty());
    // The second write was accepted as it was. The first one, repeated, would overwrite it.
    let (mut world, again) = begun();
    assert_eq!(world.reply(1, b"+OK\r\n"), "");
    assert_eq!(world.reply(2, b"+OK\r\n"), sent(5002, "w"));
    let second = world.asked.split_off(1);
    world.all(b"+OK\r\n");
    world.asked = again;
    assert_eq!(world.reply(0, &late(5002)), "", "skipped for the second");
    assert_eq!(world.reply(1, b"+OK\r\n"), "=+OK");
    world.asked.extend(second);
    assert_eq!(world.all(b"+OK\r\n"), "=+OK");
    world.ends(&[(Stat::write_retries, 2), (Stat::quorum_lost, 0)]);
    // A command that depends on the old value is not executed twice.
    let mut world = World::quorum();
    world.ask("hset h f 1");
    let first = std::mem::take(&mut world.asked);
    world.ask("hset h f 2");
    world.asked = first;
    world.reply(1, &late(5000));
    assert!(world.reply(2, &late(5000)).starts_with("=-ERR Dynomite: Failed to achieve Quorum: newer writes"));
}

/// A repair by another node may deliver a later write before an earlier one arrives.
#[test]
fn a_write_overtaken_by_a_later_local_write_succeeds() {
    let mut world = World::quorum();
    for (early, later, done) in
        [("set k v", "set k w", "+OK"), ("mset k 1 l 1", "mset k 2 l 2", "+OK"), ("hset h f 1", "hset h f 2", ":0")]
    {
        let (mut world, answer) = (World::quorum(), format!("{done}\r\n"));
        world.ask(early);
        let early = std::mem::take(&mut world.asked);
        world.ask(later);
        let later = std::mem::replace(&mut world.asked, early);
        assert_eq!(world.reply(1, &late(1001)), "");
        assert_eq!(world.reply(2, &late(1001)), if done == "+OK" { "=+OK" } else { "" }, "{done}");
        assert_eq!(world.reply(0, answer.as_bytes()), if done == "+OK" { "" } else { "=:0" });
        world.asked = later;
        assert_eq!(world.all(answer.as_bytes()), format!("={done}"));
        world.ends(&[(Stat::write_retries, 0), (Stat::quorum_lost, 0), (Stat::quorum_mismatches, 0)]);
        assert!(world.coordinator.flight.repair_state.writing.keys.is_empty());
    }
    // Its reply is unknown because it was never executed.
    world.ask("hset h f 1");
    world.ask("hset h f 2");
    world.reply(0, &late(1001));
    world.reply(1, &late(1001));
    let client_output = world.reply(2, &late(1001));
    assert!(client_output.starts_with("=-ERR Dynomite: Failed to achieve Quorum: newer writes"), "{client_output}");
    // Another node has written one of its keys.
    let mut world = World::quorum();
    world.ask("mset k 1 l 1");
    world.ask("mset k 2 l 2");
    let both = b"*3\r\n$1\r\nO\r\n$16\r\n1000000000000000\r\n$4\r\n1001\r\n";
    assert_eq!(world.reply(0, both), "");
    assert!(world.reply(1, both).starts_with("SetMany "), "it is sent again");
}

#[test]
fn times_of_writes_under_way() {
    let mut world = World::quorum();
    for value in 0..3 {
        world.ask(&format!("set k {value}"));
    }
    let given = |world: &World| {
        let writes = world.coordinator.flight.repair_state.writing.keys.values().flat_map(|writes| &writes.asked);
        writes.map(|write| (write.first, write.count)).collect::<Vec<_>>()
    };
    assert_eq!(given(&world), [(1000, 1), (1001, 1), (1002, 1)]);
    let all = std::mem::take(&mut world.asked);
    for (write, expected) in [(1, &[(1000, 1), (1001, 0), (1002, 1)][..]), (0, &[(1002, 1)]), (2, &[])] {
        world.asked = all[write * 3..][..3].to_vec();
        world.all(b"+OK\r\n");
        assert_eq!(given(&world), expected);
    }
}
