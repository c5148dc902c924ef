//! Which replicas are asked, in which order, and what the client is answered.

use std::time::Duration;

use super::*;
use crate::coordinator::plan::route::RouteSettings;
use crate::coordinator::run::deadlines::HEDGE_AFTER;
use crate::coordinator::testing::{Recorder, ask_in, coordinator};
use crate::coordinator::{ClientId, Coordinator, Requester};

fn asked(level: ConsistencyLevel, line: &str, down: &[u32]) -> (Coordinator, Recorder) {
    let mut coordinator = coordinator("a/r1:0 a/r2:0 a/r3:0 b/x:0 b/y:0", RouteSettings::default());
    coordinator.control.switches.set_read_consistency(level);
    coordinator.connect(ClientId(0), Requester::Client, Moment(0));
    let recorder = Recorder { down: down.to_vec(), ..Recorder::default() };
    let recorder = ask_in(&mut coordinator, recorder, line, |coordinator, request, recorder| {
        coordinator.on_request(ClientId(0), request, Moment(0), recorder);
    });
    (coordinator, recorder)
}

fn said(recorder: &mut Recorder) -> String {
    std::mem::take(&mut recorder.said).join(" | ")
}

/// Checks the nodes asked for `get k` at DC_QUORUM, those asked after the hedge delay, and the result of the given
/// replies.
fn check(down: &[u32], first: &str, hedged: &str, answers: &[(usize, &str)], client_output: &str) {
    let (mut coordinator, mut recorder) = asked(ConsistencyLevel::DcQuorum, "get k", down);
    assert_eq!(said(&mut recorder), first);
    let hedge = Moment(0) + HEDGE_AFTER;
    assert_eq!(coordinator.wakes_at(), Some(hedge));
    coordinator.on_wake(hedge, &mut recorder);
    assert_eq!(said(&mut recorder), hedged);
    for (number, answer) in answers {
        let (frame, leg) = (format!("+{answer}\r\n"), recorder.legs[*number]);
        coordinator.on_reply(leg, Reply { frame: frame.as_bytes(), is_error: false }, hedge, &mut recorder);
    }
    coordinator.on_wake(Moment(0) + Duration::from_secs(9), &mut recorder);
    assert_eq!((said(&mut recorder).as_str(), coordinator.in_flight()), (client_output, 0));
}

#[test]
fn a_replica_beyond_the_quorum_is_asked_when_one_is_slow() {
    check(&[], "get k | 1:get k", "2:get k", &[(0, "A"), (2, "A")], "=+A");
    check(&[], "get k | 1:get k", "2:get k", &[(0, "A"), (1, "B"), (2, "B")], "=+B");
    let error = "=-ERR Peer: Peer Node refused connection (DC_QUORUM needs 2 of 3 racks of a, 1 answered; missing: \
                 r2 127.0.0.2:8101, r3 127.0.0.3:8101)";
    check(&[], "get k | 1:get k", "2:get k", &[(0, "A")], error);
}

#[test]
fn an_error_names_pending_and_missing_replicas() {
    let level = ConsistencyLevel::DcQuorum;
    let client_output = |topology: &str, down: &[u32]| {
        let mut coordinator = coordinator(topology, RouteSettings::default());
        coordinator.control.switches.set_read_consistency(level);
        coordinator.connect(ClientId(0), Requester::Client, Moment(0));
        let recorder = Recorder { down: down.to_vec(), ..Recorder::default() };
        let mut recorder = ask_in(&mut coordinator, recorder, "get k", |coordinator, request, recorder| {
            coordinator.on_request(ClientId(0), request, Moment(0), recorder);
        });
        recorder.said.pop().unwrap_or_default()
    };
    let words = "=-ERR Peer: Peer Node is not connected (DC_QUORUM needs";
    assert_eq!(
        client_output("a/r1:0 a/r2:0 a/r3:0", &[1, 2]),
        format!("{words} 2 of 3 racks of a, 0 answered, 1 not yet; missing: r2 127.0.0.2:8101, r3 127.0.0.3:8101)")
    );
    assert_eq!(
        client_output("a/r1:0 a/r2:0 a/r3:0 a/r4:0 a/r5:0", &[1, 2, 3, 4]),
        format!(
            "{words} 3 of 5 racks of a, 0 answered, 1 not yet; missing: r2 127.0.0.2:8101, r3 127.0.0.3:8101, \
             r4 127.0.0.4:8101, r5 127.0.0.5:8101)"
        )
    );
}

#[test]
fn a_replica_that_is_down_is_not_among_those_asked_first() {
    check(&[1], "get k | 2:get k", "", &[(0, "A"), (1, "A")], "=+A");
}

/// A failover is counted if a node that could not be reached is replaced, but not if the preselected rack is the
/// replacement.
#[test]
fn a_write_that_another_rack_hands_on_is_a_failover() {
    for (down, expected) in [(&[][..], 0), (&[3], 1), (&[4], 0), (&[3, 4], 0)] {
        let (coordinator, recorder) = asked(ConsistencyLevel::DcOne, "set k v", down);
        let stat = |stat| coordinator.stats.get(stat);
        let dropped = u64::from(down.len() == 2);
        let counts = (stat(Stat::remote_peer_failover_requests), stat(Stat::remote_peer_dropped_requests));
        assert_eq!(counts, (expected, dropped), "{down:?}: {:?}", recorder.said);
    }
}
