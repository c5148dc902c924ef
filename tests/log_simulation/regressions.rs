//! Races that seeds have found. Each case asserts that it reaches its branch, because a change of the timing can make it miss that.
//! Then `--show-branches` finds another seed.

use dynomite_log::coverage::{Branch, COVERAGE};
use dynomite_log::rules::Rule;
use dynomite_tests::resp::words;

use crate::faults::Fault::{
    self, CutDatacenter, DatastoreEmptied, DiskLost, FlushMarker, Isolate, JoinEverywhere, Kill, Start,
};
use crate::features::{Feature, Features};
use crate::histories::{QUORUM, cluster, values};
use crate::outages::{cut, read};
use crate::schedule::{FIRST_WITH_CHANGES, Focus, STABLE_FAULTS, WIDE, WITH_DATABASES, WITH_MEMCACHED};
use crate::shards::{ask, keys, replies};
use crate::world::World;

const STABLE: u64 = WIDE | STABLE_FAULTS;

const SEEDS: &[(u64, &[Fault], &[Branch])] = &[
    (WIDE + 10, &[], &[Branch::GapWhileWhole, Branch::SilentSource]),
    (STABLE + 1_610_000_240, &[], &[Branch::ReplyBeforeGoodbye]),
    (WIDE + 6, &[], &[Branch::EvictedBeforeImage, Branch::BatchWithoutCommand]),
    (WIDE + 9021, &[], &[Branch::InheritedDeadline]),
    (WIDE + 75, &[], &[Branch::ExtensionAfterReply]),
    (WIDE + 126, &[], &[Branch::ImageMeetsUnknown]),
    (STABLE + 720_000_931, &[], &[]),
    (STABLE + 1_010_007_499, &[], &[]),
    (STABLE + 720_006_003, &[], &[]),
    (STABLE + 720_001_571, &[], &[]),
    (STABLE_FAULTS + WITH_MEMCACHED + 720_000_276, &[], &[]),
    // A rebuild becomes due while a slow datastore has not answered the image of a key that its clock then expires.
    (STABLE + 2_210_001_256, &[], &[]),
    // A leader restarts with an uncommitted decision in its files and its keys, and the marker is flushed.
    (STABLE + 7, &[Kill, FlushMarker], &[Branch::OwnProposalWithoutMarker]),
    // A restarted node passes a quorum write on before it has heard the leader.
    (STABLE + 2_210_009_611, &[], &[]),
    (STABLE + 2_410_001_919, &[], &[]),
    // All markers are flushed while one clock is ahead, and that replica has the most entries.
    (STABLE + 2_510_007_307, &[], &[]),
    // A rebuild gets an extension of a key again, which no other replica can confirm.
    (STABLE + 2_210_007_636, &[], &[]),
    (STABLE + 1_810_005_688, &[], &[]),
    (STABLE + 1_910_006_910, &[], &[]),
    (STABLE + 2_710_001_782, &[], &[Branch::TermBeyondVotes]),
    (STABLE + 2_610_008_926, &[], &[]),
    // An increment is repeated behind a removal, and has missed an extension.
    (STABLE + 2_610_006_952, &[], &[]),
    // A member stops in the cluster's first second, and the logs then overflow.
    (STABLE + 2_110_002_433, &[], &[]),
    (STABLE + 1_610_000_173, &[], &[]),
    (STABLE + 1_710_009_466, &[], &[]),
    // The source has lost its marker and its log, and another log has the entries of its keys.
    (STABLE + 1_810_000_641, &[], &[]),
    (STABLE + 2_010_007_563, &[], &[]),
    // The source has restarted from a save without a marker, and its log has later entries.
    (STABLE + 1_510_008_904, &[], &[]),
    // A transaction is repeated after a handover, while another key keeps a void write.
    (STABLE + 1_910_003_859, &[], &[]),
    // An evicting datastore is flushed before its first keys are counted.
    (STABLE + 720_006_039, &[], &[]),
    (STABLE + 720_006_495, &[], &[]),
    // A node's disk fails while only that node has the writes of a client.
    (STABLE + 720_006_287, &[], &[]),
    // A request for keys comes through a relay, after its repetition on the direct link.
    (STABLE + 720_007_086, &[], &[]),
    // After a long outage the first replica of a datacenter lacks a key, while the others wait for it.
    (STABLE + 720_007_790, &[], &[]),
    // A replica that has skipped a key's deletion offers its value to one that has the deletion.
    (STABLE + 720_000_636, &[], &[]),
    // The only replica of a datacenter is cut off soon after its start, and later catches up for two seconds.
    (STABLE + 830_007_532, &[], &[]),
    // An update that has not seen a deadline begins the next life, and then updates from before that deadline arrive.
    (STABLE + 830_006_760, &[], &[]),
    // A write of a lost log survives at an isolated replica, and an earlier write replaces it during the rebuild.
    (STABLE + 940_001_219, &[], &[]),
    // A counter begins its next life at a leader whose clock is ahead, beside concurrent writes of other keys.
    (STABLE + 830_006_771, &[], &[]),
    (STABLE + 940_001_191, &[], &[]),
    // A key is created by a clock that is ahead, and a slower one gives it a deadline before the stamp of that creation.
    (STABLE + 510_000_655, &[], &[]),
    // Both sides of a long partition create a counter with a long deadline, and one side skips the writes of the other one.
    (STABLE + 510_003_133, &[], &[]),
    // A late update has seen the deadline that has replaced a reduced one, and that deadline has passed.
    (STABLE + 510_005_528, &[], &[]),
    // A leader asks a follower with a slow datastore for keys that it may have evicted.
    (STABLE + 510_002_894, &[], &[]),
    // The only replica of a datacenter loses its last decisions in a power failure, and gets a write right after its start.
    (STABLE + 510_006_237, &[], &[]),
    // One side removes the last field of a hash, and the other side extends the key and skips that removal.
    (STABLE + 520_006_138, &[], &[]),
    // One side overwrites a key and lets it expire, and the other side extends its own value and skips that overwrite.
    (STABLE + 520_007_120, &[], &[]),
    // A datastore is flushed and takes writes that no other replica gets, and then its node loses its log.
    (STABLE + 520_002_575, &[], &[]),
    // The only datastore with some skipped writes belongs to a node that has lost its log.
    (STABLE + 610_002_455, &[], &[]),
    // A replay repeats an extension that a concurrent and shorter deadline has replaced.
    (STABLE + 610_006_971, &[], &[]),
    // An update has found a value that another datacenter has overwritten, let expire and created again.
    (STABLE + 610_009_960, &[], &[]),
    // A write is repeated after a hand-over, and the new leader has just inherited the extension of another key.
    (STABLE + 1_010_000_055, &[], &[]),
    // A replica gives way to one that has skipped the same overwrite, which a third replica has.
    (STABLE + 1_310_002_148, &[], &[]),
    // A host that was restored from a snapshot takes one write while it is cut off, and then loses its log.
    (STABLE + 1_410_000_158, &[], &[]),
    (STABLE + 1_210_001_543, &[], &[]),
    (STABLE + 510_004_746, &[], &[]),
    // A leader without files is killed while all its links have a backlog.
    (STABLE + 1_110_000_463, &[], &[]),
    // A quorum read follows the extension of another datacenter, which comes too late.
    (STABLE + 1_410_009_712, &[], &[]),
    // A witness that has gone back to an old save has more keys, after a flush of the markers.
    (STABLE + 1_110_002_722, &[], &[]),
    // All markers are flushed, and the files of one node are from a snapshot.
    (STABLE + 1_210_008_786, &[], &[]),
    // A power failure erases the only record of a flush or of a wrong clock, and few keys are missing.
    (STABLE + 1_210_001_737, &[], &[]),
    (STABLE + 1_210_003_923, &[], &[]),
    // A datastore is emptied during a long outage, and only its node's log has the last entries.
    (STABLE + 1_210_008_983, &[], &[]),
    // The only datastore with the writes of a long outage loses them.
    (STABLE + 1_210_005_975, &[], &[]),
    (STABLE + 1_410_008_227, &[], &[]),
    // The last batch of a slow datastore outlasts its fault.
    (STABLE + 1_210_002_710, &[], &[]),
    // One datacenter empties a key and creates it again, while another one updates it.
    (STABLE + 1_510_004_513, &[], &[]),
    // The source keeps a void write, whose repetition reaches a replica that was rebuilt from it.
    (STABLE + 1_510_009_274, &[], &[]),
    // All markers are flushed while the clock of one datastore is ahead.
    (STABLE + 1_510_009_405, &[], &[]),
    // A flushed datastore is compared with one that has just gone back to an early save.
    (STABLE + 1_610_001_249, &[], &[]),
    // A decision meets a flush just before all other replicas lose their markers.
    (STABLE + 1_710_003_058, &[], &[]),
    // A late push has a deadline, which a later PERSIST has removed.
    (STABLE + 1_710_000_065, &[], &[]),
    // An emptied datastore is rebuilt while only its own log has a concurrent write.
    (STABLE + 1_810_007_507, &[], &[]),
    // All markers are flushed, and no key is.
    (STABLE + 1_010_000_063, &[], &[]),
    // A flushed datastore begins a rebuild, and loses its source.
    (STABLE + 1_010_002_111, &[], &[]),
    // A counter is created again by a clock that is ahead, before an earlier update of another datacenter arrives.
    (STABLE + 1_010_002_257, &[], &[]),
    // A late HDEL empties a hash that has got a deadline, and the later increment is repeated.
    (STABLE + 1_010_002_375, &[], &[]),
    // Two datastores lose their markers, and only one has begun a rebuild since.
    (STABLE + 1_010_002_826, &[], &[]),
    // A rebuild repeats the first deadline of a key.
    (STABLE + 1_010_004_522, &[], &[]),
    // An update has found a replaced deadline, and follows the key's next creation.
    (STABLE + 1_010_004_735, &[], &[]),
    // Only a tainted value has a write at `dc_one`, which all other replicas have skipped.
    (STABLE + 1_010_004_741, &[], &[]),
    // A replica catches up from many short files of another datacenter.
    (STABLE + 1_010_006_276, &[], &[]),
    // A datastore is flushed and the other one is lost, but the log has dropped no entry.
    (STABLE + 1_010_007_885, &[], &[]),
    // A merge with reduced writes leaves out a deadline that replaces an earlier one.
    (STABLE + 1_010_008_577, &[], &[]),
    // A datastore's reply is lost while the log overflows.
    (STABLE + 1_010_009_597, &[], &[]),
    // Only a killed leader has got an extension in time, and its value has the void attempt of a repeated push.
    (STABLE + 1_110_000_568, &[], &[]),
    // Deletions of a lost log survive at a replica whose disk fails, and the rebuild brings their keys back.
    (STABLE + 1_110_005_030, &[], &[]),
    // A rebuild chooses a source whose clock was ahead, and gets no key from it.
    (STABLE + 1_110_007_804, &[], &[]),
    // A removal leaves two replicas, of which one has a clock that is ahead.
    (STABLE + 1_110_008_021, &[], &[]),
    // A key is evicted, and is written within the last second before its deadline.
    (STABLE + 610_009_999, &[], &[]),
    // All markers are flushed between the execution of a decision and its commit, and its leader later becomes the source.
    (STABLE + 520_001_547, &[], &[]),
    // The only complete replica is flushed, and a decision follows at once.
    (STABLE + 510_003_853, &[], &[]),
    // A leader is flushed, and then moves, so it has no link to another replica at its next decision.
    (STABLE + FIRST_WITH_CHANGES + 520_000_024, &[], &[]),
    // All markers are flushed while a node without files is stopped, so no source exists until the operator rebuilds that node.
    (STABLE + FIRST_WITH_CHANGES + 720_000_103, &[], &[]),
    // A new owner asks for keys at a datastore that refuses writes.
    (STABLE + WITH_DATABASES + FIRST_WITH_CHANGES + 720_000_319, &[], &[]),
    // A leader hands over while it holds the reply to a repeated write.
    (STABLE_FAULTS + WITH_DATABASES + FIRST_WITH_CHANGES + 720_000_400, &[], &[]),
    (STABLE + FIRST_WITH_CHANGES + 9, &[JoinEverywhere, DiskLost, Kill, Isolate, Start], &[Branch::UnknownHolder]),
    // All markers are flushed just after one datastore has gone back to an early save.
    (STABLE + 2_410_001_651, &[], &[Branch::FlushedMarker]),
    // A replica evicts a key of which it owes the image, between the requests of the two other replicas.
    (STABLE + 3_210_007_296, &[], &[]),
    // A counter is created again by a clock that is ahead, while slower clocks still have its previous life.
    (STABLE + 2_710_002_926, &[], &[Branch::OutlivedLife]),
    (STABLE + 1_910_006_627, &[], &[Branch::OutlivedLife]),
    // Both nodes lose their logs, and the first one's datastore has the same entries and a void write.
    (STABLE + 3_410_003_954, &[], &[]),
    // A returning replica skips decisions, and takes a value from which its own reduced write was left out.
    (STABLE + 3_510_001_349, &[], &[]),
    // Both sides of a long outage have written a key, and the side with the last write has evicted it.
    (STABLE + 3_710_001_518, &[], &[]),
    (STABLE + 1_610_000_003, &[], &[]),
    (STABLE + 1_610_000_006, &[], &[]),
    (WIDE + 76, &[], &[Branch::RetractedReply]),
];

#[track_caller]
pub fn assert_reached(branches: &[Branch]) {
    let reached = COVERAGE.take().branches;
    assert!(branches.iter().all(|branch| reached.contains(branch)), "the case reaches {reached:?}, not {branches:?}");
}

#[test]
fn seeds_with_rare_races_pass() {
    let mut failures = Vec::new();
    for (seed, faults, branches) in SEEDS {
        failures.extend(crate::run(*seed, faults, None).err().map(|why| format!("seed {seed}: {why}")));
        // The races of datastores without a marker need a flush that the node cannot explain.
        let has_kept_marker = COVERAGE.with_borrow(|coverage| coverage.branches.contains(&Branch::FlushedMarker));
        if has_kept_marker && !branches.contains(&Branch::FlushedMarker) {
            let result = crate::run(*seed, faults, Some(Rule::FlushedMarker));
            failures.extend(result.err().map(|why| format!("seed {seed} without its markers: {why}")));
        }
        let reached = COVERAGE.take().branches;
        let missed = branches.iter().filter(|branch| !reached.contains(branch));
        failures.extend(missed.map(|branch| format!("seed {seed} does not reach {branch:?}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn seeds_with_rare_races_of_full_logs_pass() {
    let losses = [Feature::Overflow, Feature::ShortDeadlines, Feature::SeveralLosses];
    let (outages, cuts) =
        ([Feature::Overflow, Feature::SeveralLosses], [CutDatacenter, CutDatacenter, DatastoreEmptied]);
    let cases: [(u64, &[Feature], &[Fault], Branch); 4] = [
        (STABLE + 7, &losses, &[], Branch::StaleAfterCopy),
        (STABLE + 30, &outages, &cuts, Branch::RebuildingForerunner),
        (STABLE + 22, &outages, &cuts, Branch::LateEffectAfterSkip),
        (STABLE_FAULTS + WITH_MEMCACHED + 33, &[Feature::Overflow, Feature::Flushes], &[], Branch::VoidInImage),
    ];
    for (seed, features, faults, branch) in cases {
        let focus = Focus { faults, features: Some(Features::of(features)) };
        assert_eq!(crate::play(seed, focus, None).result(), Ok(()), "seed {seed}");
        assert_reached(&[branch]);
    }
}

#[test]
fn a_source_that_is_flushed_during_its_scan_hides_no_key() {
    for flushed in [0, 1] {
        let mut world = cluster(&[3], false);
        let pairs: String = (0..200).map(|key| format!(" k{key} 1")).collect();
        assert_eq!(ask(&mut world, 0, 0, &format!("MSET{pairs}")), "+OK\r\n");
        world.run(5000);
        world.empty_datastore(2);
        world.run(70);
        world.flush_datastore(flushed, Some(0));
        assert_eq!(keys(&mut world).len(), 200);
    }
    assert_reached(&[Branch::ScanAfterFlush]);
}

#[test]
fn an_update_whose_stamp_is_ahead_of_a_later_deadline_stays_out_of_the_next_life() {
    let mut world = cluster(&[1, 1, 1], false);
    cut(&mut world, 1);
    // The stamps of node 1 follow the clock of node 2, and its deadlines do not.
    world.nodes[0].skew = 200;
    world.nodes[2].skew = 450;
    world.send(2, 2, &words("SET other 1"));
    world.run(100);
    world.send(0, 0, &words("RPUSH list a"));
    assert_eq!(ask(&mut world, 1, 1, "RPUSH list b;PEXPIRE list 100"), ":1\r\n:1\r\n");
    assert_eq!(ask(&mut world, 1, 1, "RPUSH list c"), ":1\r\n");
    world.cuts.clear();
    assert_eq!(keys(&mut world), ["list", "other"]);
    assert_eq!(read(&mut world, "LRANGE list 0 -1"), "c");
    assert_reached(&[Branch::UpdateAheadOfDeadline]);
}

/// Returns two racks with a counter at 1 and a quorum client at each node, the leader, and the follower.
fn counting_pair() -> (World, usize, usize) {
    let mut world = cluster(&[2], false);
    let leader = world.leader().unwrap();
    for at in [0, 1] {
        assert_eq!(ask(&mut world, at, at, &format!("{QUORUM};SET n 1")), "+OK\r\n+OK\r\n");
    }
    // The logs drop these writes, so no replay can restore the counter.
    world.run(5000);
    (world, leader, 1 - leader)
}

#[test]
fn a_void_write_without_another_copy_is_not_repeated() {
    let (mut world, leader, follower) = counting_pair();
    world.send(leader, leader, &words("INCR n"));
    while !world.nodes[leader].to_datastore.iter().any(|batch| batch.windows(4).any(|word| word == b"INCR")) {
        assert!(world.now < 15_000);
        world.step();
    }
    world.nodes[leader].datastore_paused_until = world.now + 50;
    world.kill(follower, true);
    world.lose_files(follower, false);
    world.empty_datastore(follower);
    world.run(40);
    // The datastore executes the batch, and the node never reads the reply.
    world.nodes[leader].paused_until = world.now + 50;
    world.run(40);
    world.disconnect(leader);
    world.start(follower);
    assert_eq!(keys(&mut world), ["n"]);
    assert_eq!(values(&mut world, "n"), ["2", "2"]);
    assert_reached(&[Branch::VoidWithoutCopy, Branch::VoidKept]);
}

#[test]
fn the_goodbye_of_a_successor_repeats_no_call_of_a_killed_leader() {
    let (mut world, leader, follower) = counting_pair();
    world.cuts.insert((leader, follower));
    world.send(follower, follower, &words("INCR n"));
    world.run(50);
    world.kill(leader, true);
    // Without datastores there is no next leader, whose log would show the fate of the call.
    for at in [leader, follower] {
        world.nodes[at].is_datastore_up = false;
        world.disconnect(at);
    }
    world.nodes[follower].links.remove(&leader);
    world.cuts.clear();
    world.start(leader);
    world.run(300);
    world.nodes[leader].is_stopping = true;
    world.run(2500);
    for at in [leader, follower] {
        world.nodes[at].is_datastore_up = true;
        world.start(at);
    }
    assert_eq!(keys(&mut world), ["n"]);
    assert_eq!(values(&mut world, "n"), ["2", "2"]);
    assert_reached(&[Branch::GoodbyeOfSuccessor]);
}

#[test]
fn a_blocking_command_outlasts_the_loss_of_its_link_beside_a_relay() {
    let mut world = cluster(&[3], false);
    world.nodes[2].is_datastore_up = false;
    world.disconnect(2);
    assert_eq!(ask(&mut world, 2, 2, "BLPOP q 0"), "");
    world.cuts.extend([(0, 2), (2, 0)]);
    world.run(3000);
    world.cuts.clear();
    assert_eq!(ask(&mut world, 1, 1, "RPUSH q a"), ":1\r\n");
    world.run(1000);
    assert_eq!(replies(&mut world, 2), "*2\r\n$1\r\nq\r\n$1\r\na\r\n");
    assert_reached(&[Branch::WaitBesideRelay]);
}

#[test]
fn an_old_goodbye_repeats_no_call_that_has_gone_through_a_relay() {
    let (mut world, leader, [caller, _]) = crate::votes::at_quorum();
    // The goodbye stays on the old link, and the leader goes on under the same id.
    world.cuts.insert((leader, caller));
    world.nodes[leader].writer.as_mut().unwrap().say_goodbye();
    world.nodes[leader].has_news = true;
    world.run(1000);
    world.send(caller, caller, &words("INCR n"));
    while values(&mut world, "n")[leader].is_empty() {
        assert!(world.now < 10_000);
        world.step();
    }
    world.cuts.clear();
    world.run(2000);
    assert_eq!(
        (replies(&mut world, caller), values(&mut world, "n").concat()),
        (":1\r\n".to_owned(), "111".to_owned())
    );
    assert_reached(&[Branch::GoodbyeOfSuccessor]);
}
