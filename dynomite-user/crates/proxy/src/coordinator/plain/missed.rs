//! Writes that a replica has not applied, though others were asked too: counted by replica and reason, since only a repair
//! brings them there.
//! Owns: which replicas are counted. A node that hands a write on in its datacenter counts the replicas there itself.

use dynomite_base::{MissedWrite, Stat, Stats};
use dynomite_protocol::{Fault, Refusal};
use smallvec::SmallVec;

use crate::coordinator::effects::{Ask, Effects};
use crate::coordinator::plan::route::{Plan, Target};

/// The replies of a write's replicas: whether any has applied it, and which returned an error.
#[derive(Default)]
pub(crate) struct Applied {
    /// A replica has applied it.
    by_any: bool,
    /// Targets, by their numbers, whose datastore answered with an error while no replica had applied it yet.
    errors: SmallVec<u8, 4>,
}

impl Applied {
    /// A target has answered. The same error of all replicas is an answer; one where others succeed is a missed write.
    pub fn on_reply(
        &mut self,
        (plan, frame): (&Plan, &[u8]),
        number: u8,
        has_failed: bool,
        stats: &Stats,
        effects: &mut impl Effects,
    ) {
        if has_failed {
            self.errors.push(number);
        } else {
            self.by_any = true;
        }
        if self.by_any {
            let errors = std::mem::take(&mut self.errors);
            let targets = errors.iter().filter_map(|number| plan.targets.get(usize::from(*number)));
            targets.for_each(|target| count(target, MissedWrite::error, frame, stats, effects));
        }
    }
}

/// A target has not applied a write, for this reason. Where it was to hand the write on and no other rack does so instead,
/// its whole datacenter misses it.
pub(crate) fn count_target(
    (plan, frame): (&Plan, &[u8]),
    number: u8,
    why: MissedWrite,
    stats: &Stats,
    effects: &mut impl Effects,
) {
    let Some(target) = plan.targets.get(usize::from(number)) else { return };
    match target.ask {
        Ask::Execute => count(target, why, frame, stats, effects),
        Ask::Forward => {
            plan.in_datacenter(target.datacenter).for_each(|replica| count(replica, why, frame, stats, effects));
        }
    }
}

/// `frame`: the write, or the script that replaces it.
pub(crate) fn count(target: &Target, why: MissedWrite, frame: &[u8], stats: &Stats, effects: &mut impl Effects) {
    stats.bump(Stat::writes_missed);
    effects.missed(target.peer, why, frame);
}

/// The reason of a replica that could not be asked, failed, or said that it does not execute.
pub(crate) fn reason(fault: Fault) -> MissedWrite {
    match fault {
        Fault::PeerNotConnected => MissedWrite::peer_down,
        Fault::PeerLost => MissedWrite::link_lost,
        Fault::DatastoreUnavailable => MissedWrite::datastore_down,
        Fault::Busy => MissedWrite::shed,
        Fault::State | Fault::AdminMode => MissedWrite::state,
        Fault::NoQuorum | Fault::KeysSpanNodes | Fault::NoTransactions => MissedWrite::error,
        Fault::Refused(refusal) => match refusal {
            Refusal::Loading => MissedWrite::loading,
            Refusal::Busy => MissedWrite::busy,
            Refusal::PrimaryDown => MissedWrite::primary_down,
            Refusal::ReadOnly => MissedWrite::read_only,
            Refusal::OutOfMemory => MissedWrite::out_of_memory,
            Refusal::DiskFailed => MissedWrite::disk_failed,
            Refusal::TooFewReplicas => MissedWrite::too_few_replicas,
            Refusal::NotAuthenticated => MissedWrite::not_authenticated,
            Refusal::ClusterDown => MissedWrite::cluster_down,
        },
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::ConsistencyLevel::{DcOne, DcQuorum};

    use super::*;
    use crate::coordinator::testing::Dialogue;

    const TOPOLOGY: &str = "a/r1:0 a/r2:0 a/r3:0 b/x:0 b/y:0";

    #[track_caller]
    fn check(client: &mut Dialogue, counted: &[&str]) {
        let is_missed = |line: &String| line.contains("missed");
        let lines: Vec<String> = std::mem::take(&mut client.recorder.counted).into_iter().filter(is_missed).collect();
        assert_eq!(lines, counted);
    }

    #[test]
    fn a_replica_that_refused_a_write_is_counted_by_its_reason() {
        for level in [DcOne, DcQuorum] {
            let mut client = Dialogue::new(TOPOLOGY, level);
            client.ask("set k v");
            assert_eq!(client.answer(0, "-OOM command not allowed when used memory > 'maxmemory'."), "");
            let said = [client.answer(1, "+OK"), client.answer(2, "+OK")].concat();
            assert_eq!(said, "=+OK");
            check(&mut client, &["0 missed: out_of_memory"]);
            assert_eq!(client.coordinator.stats.get(Stat::writes_missed), 1);
        }
    }

    #[test]
    fn a_write_that_cannot_get_a_quorum_has_a_reason_of_its_own() {
        for (level, down, expected) in [
            (DcQuorum, vec![1], &["1 missed: peer_down"][..]),
            (DcQuorum, vec![1, 2], &["1 missed: no_quorum", "2 missed: no_quorum"]),
            (DcOne, vec![1, 2], &["1 missed: peer_down", "2 missed: peer_down"]),
        ] {
            let mut client = Dialogue::new("a/r1:0 a/r2:0 a/r3:0", level);
            client.recorder.down = down;
            client.ask("set k v");
            check(&mut client, expected);
        }
    }

    /// Only the other datacenter executes the write, and the client gets an error.
    #[test]
    fn a_write_at_dc_one_is_refused_without_a_replica_of_its_datacenter() {
        let mut client = Dialogue::new("a/r1:2147483648 a/r1:4294967295 b/x:0", DcOne);
        client.recorder.down = vec![1];
        assert_eq!(client.ask("set foo v"), "2>set foo v");
        assert!(client.answer(0, "+OK").starts_with("=-ERR"));
        check(&mut client, &["1 missed: no_quorum"]);
    }

    #[test]
    fn an_error_is_an_answer_unless_others_succeed() {
        let mut client = Dialogue::new(TOPOLOGY, DcQuorum);
        client.ask("lpush k v");
        (0..3).for_each(|leg| _ = client.answer(leg, "-WRONGTYPE"));
        check(&mut client, &[]);
        client.ask("lpush k v");
        client.answer(4, "-WRONGTYPE");
        check(&mut client, &[]);
        client.answer(5, ":1");
        client.answer(6, "-WRONGTYPE");
        check(&mut client, &["0 missed: error", "2 missed: error"]);
    }

    /// The only rack of another datacenter passes the write to its datastore alone, and counts nothing.
    #[test]
    fn the_only_replica_of_another_datacenter_may_refuse_a_write() {
        let mut client = Dialogue::new("a/r1:0 b/x:0", DcOne);
        client.ask("set k v");
        client.answer(0, "+OK");
        client.answer(1, "-OOM command not allowed when used memory > 'maxmemory'.");
        check(&mut client, &["1 missed: out_of_memory"]);
    }

    /// Another datacenter misses a write when no rack takes it to hand it on, or the one that has it says nothing.
    #[test]
    fn a_whole_datacenter_may_miss_a_write() {
        let mut client = Dialogue::new(TOPOLOGY, DcOne);
        client.recorder.down = vec![3];
        client.ask("set k v");
        (0..3).for_each(|leg| _ = client.answer(leg, "+OK"));
        check(&mut client, &[]);
        client.at(1200);
        check(&mut client, &["4 missed: timeout", "3 missed: timeout"]);
        client.recorder.down = vec![3, 4];
        client.ask("set k v");
        check(&mut client, &["3 missed: peer_down", "4 missed: peer_down"]);
        client.recorder.down = Vec::new();
        client.ask("set k v");
        let last = client.recorder.legs.len() - 1;
        assert_eq!(client.answer(last, "-ERR Dynomite: Too many outstanding requests"), "4>set k v");
        check(&mut client, &[]);
        // That node has counted them.
        client.answer(last + 1, "-ERR Peer: Peer Node is not connected (DC_ONE needs 1 of 2 racks)");
        check(&mut client, &[]);
    }
}
