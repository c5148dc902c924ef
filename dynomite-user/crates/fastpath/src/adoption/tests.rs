//! Tests each rule of an adoption separately: events → the last action.

use super::*;
use crate::turn::LocalTotals;

const CONTEXT: AdoptionContext =
    AdoptionContext { now: Moment(1_000_000_000_000), session: Some(2), crowd: Concurrency::Few, is_behind: false };

const LOOK: FlowCheck = FlowCheck {
    view: View {
        passed: 0,
        routed: 0,
        sent: 0,
        done: 0,
        out: 0,
        rest: 0,
        relayed: 0,
        broken_at: None,
        spoiled: false,
        cut: 0,
        waited: 0,
        local: LocalTotals { bytes_in: 0, bytes_out: 0, hot_replies: 0 },
    },
    is_owed: false,
    is_write: false,
    is_backed_up: false,
    has_unread: false,
    is_polled: false,
    answered_at: Moment(0),
    time_limit: Duration::from_secs(5),
    others_after: None,
};

const REPLY: AdoptionEvent = AdoptionEvent::Replying { has_reply: true };

fn later(seconds: u64) -> AdoptionContext {
    AdoptionContext { now: CONTEXT.now + Duration::from_secs(seconds), ..CONTEXT }
}

/// A client whose datastore connection is ready.
fn greeted() -> Adoption {
    let mut client = Adoption { policy: AdoptionPolicy::willing(), ..Adoption::default() };
    assert_eq!(client.step(AdoptionEvent::Decoded { seen: ReadKind::Routable, sent: 0 }, &CONTEXT), Action::Dial);
    client.step(AdoptionEvent::Dialled, &CONTEXT);
    client.step(AdoptionEvent::Greeted, &CONTEXT);
    client
}

/// A client that the kernel answers.
fn adopted() -> Adoption {
    let mut client = greeted();
    assert_eq!(client.step(REPLY, &CONTEXT), Action::Adopt);
    assert_eq!(client.step(AdoptionEvent::Adopted, &CONTEXT), Action::Unpoll);
    assert_eq!(client.step(REPLY, &CONTEXT), Action::Open);
    client
}

#[test]
fn a_client_is_adopted_right_before_a_reply() {
    let mut client = greeted();
    assert_eq!(client.step(AdoptionEvent::Replying { has_reply: false }, &CONTEXT), Action::Nothing);
    assert_eq!(client.step(REPLY, &CONTEXT), Action::Adopt);
    for _ in 0..REFUSED_MAX {
        assert_eq!(client.step(AdoptionEvent::NotSilent, &CONTEXT), Action::Nothing);
    }
    assert_eq!(client.step(AdoptionEvent::NotSilent, &CONTEXT), Action::Drop);
}

#[test]
fn a_flow_speaks_the_version_that_its_client_spoke_when_it_was_dialled() {
    let changed = AdoptionContext { session: Some(3), ..CONTEXT };
    assert_eq!(greeted().step(REPLY, &changed), Action::Drop);
    assert_eq!(adopted().step(REPLY, &changed), Action::Shut);
    assert_eq!(adopted().step(REPLY, &AdoptionContext { session: None, ..CONTEXT }), Action::Shut);
}

#[test]
fn the_gate_stays_shut_while_the_datastore_is_behind() {
    let mut client = adopted();
    assert_eq!(client.step(REPLY, &AdoptionContext { is_behind: true, ..CONTEXT }), Action::Nothing);
    assert_eq!(client.step(REPLY, &CONTEXT), Action::Open);
}

#[test]
fn a_client_is_released_right_before_a_reply_or_in_silence() {
    let mut client = adopted();
    assert_eq!(client.step(AdoptionEvent::Decoded { seen: ReadKind::Unfit, sent: 0 }, &CONTEXT), Action::Shut);
    assert_eq!(client.step(AdoptionEvent::Tick(LOOK), &CONTEXT), Action::Nothing);
    assert_eq!(client.step(AdoptionEvent::Replying { has_reply: false }, &CONTEXT), Action::Nothing);
    assert_eq!(client.step(REPLY, &CONTEXT), Action::Release);
    assert_eq!(client.step(AdoptionEvent::Tick(LOOK), &later(2)), Action::Release);
    assert_eq!(client.step(AdoptionEvent::Released, &later(2)), Action::Drop);
    assert!(!client.has_flow());
}

#[test]
fn an_idle_client_is_released() {
    let mut client = adopted();
    assert_eq!(client.step(AdoptionEvent::Tick(LOOK), &later(59)), Action::Nothing);
    assert_eq!(client.step(AdoptionEvent::Tick(LOOK), &later(61)), Action::Shut);
    assert_eq!(client.step(AdoptionEvent::Tick(LOOK), &later(61)), Action::Release);
}

/// The action for a request that the datastore has not answered within the time limit.
fn check_owed(look: FlowCheck, relays: bool, expected: Action) {
    let mut client = adopted();
    if relays {
        assert_eq!(client.step(AdoptionEvent::Turn(Turn::Relay), &CONTEXT), Action::Relay);
    }
    let look = FlowCheck { is_owed: true, ..look };
    assert_eq!(client.step(AdoptionEvent::Tick(look), &later(4)), Action::Nothing);
    assert_eq!(client.step(AdoptionEvent::Tick(look), &later(6)), expected, "{look:?}");
}

#[test]
fn a_datastore_that_does_not_answer_is_given_up() {
    let lively = FlowCheck { answered_at: later(6).now, ..LOOK };
    // If the datastore answers other requests meanwhile, the kernel has lost the request or its reply.
    check_owed(lively, false, Action::GiveUp(GiveUp::LostByKernel));
    check_owed(LOOK, false, Action::GiveUp(GiveUp::Late));
    // CLIENT PAUSE WRITE: reads are answered.
    check_owed(FlowCheck { is_write: true, ..lively }, false, Action::GiveUp(GiveUp::Late));
    // In the middle of a long reply.
    check_owed(lively, true, Action::GiveUp(GiveUp::Late));
    check_owed(FlowCheck { is_backed_up: true, ..lively }, true, Action::Nothing);
}

#[test]
fn another_replica_is_asked_when_the_datastore_stalls() {
    let check = |look, milliseconds, expected| {
        let now = CONTEXT.now + Duration::from_millis(milliseconds);
        let look = FlowCheck { is_owed: true, others_after: Some(Duration::from_millis(100)), ..look };
        assert_eq!(
            adopted().step(AdoptionEvent::Tick(look), &AdoptionContext { now, ..CONTEXT }),
            expected,
            "{look:?}"
        );
    };
    let stalled = Action::GiveUp(GiveUp::Stalled);
    check(LOOK, 99, Action::Nothing);
    check(LOOK, 100, stalled);
    // It answers others: if it is asked for a write or in the middle of a reply, the client must wait.
    check(FlowCheck { answered_at: CONTEXT.now + Duration::from_millis(300), ..LOOK }, 300, Action::Nothing);
    check(FlowCheck { answered_at: CONTEXT.now + Duration::from_millis(200), ..LOOK }, 300, stalled);
    check(FlowCheck { is_write: true, ..LOOK }, 300, Action::Nothing);
    check(FlowCheck { view: View { rest: 7, ..LOOK.view }, ..LOOK }, 300, Action::Nothing);
}

#[test]
fn the_outstanding_request_is_answered_when_a_flow_is_lost() {
    let check = |owed, action| {
        let mut client = adopted();
        assert_eq!(client.step(AdoptionEvent::Lost, &CONTEXT), Action::GiveUp(GiveUp::Lost));
        assert_eq!(client.step(AdoptionEvent::GivenUp(owed), &CONTEXT), action);
        if action == Action::Serve {
            assert_eq!(client.step(REPLY, &CONTEXT), Action::Release);
        }
    };
    check(Owed::Nothing, Action::Serve);
    check(Owed::OneAnswer, Action::Answer);
    check(Owed::Rest, Action::Reset { why: Reset::Spoiled, when_delivered: false });
    assert_eq!(greeted().step(AdoptionEvent::Lost, &CONTEXT), Action::Drop);
}

#[test]
fn no_client_is_adopted_at_high_concurrency() {
    let busy = AdoptionContext { crowd: Concurrency::Many, ..CONTEXT };
    let for_long = AdoptionContext { crowd: Concurrency::ManyForLong, ..CONTEXT };
    assert_eq!(greeted().step(REPLY, &busy), Action::Nothing);
    assert_eq!(greeted().step(REPLY, &for_long), Action::Drop);
    let mut client = adopted();
    assert_eq!(client.step(AdoptionEvent::Tick(LOOK), &busy), Action::Shut);
    for _ in 0..100 {
        assert_eq!(client.step(AdoptionEvent::Decoded { seen: ReadKind::Other, sent: 0 }, &busy), Action::Nothing);
        assert_eq!(client.step(REPLY, &busy), Action::Nothing);
    }
    assert_eq!(client.step(REPLY, &CONTEXT), Action::Open);
    // With many clients for a long time, passing all data through the kernel has a cost.
    assert_eq!(client.step(AdoptionEvent::Tick(LOOK), &for_long), Action::Shut);
    assert_eq!(client.step(REPLY, &busy), Action::Release);
    // That was not this client's fault: it may come again as soon as there are few.
    assert_eq!(client.step(AdoptionEvent::Released, &for_long), Action::Drop);
    for _ in 0..15 {
        assert_eq!(
            client.step(AdoptionEvent::Decoded { seen: ReadKind::Routable, sent: 0 }, &CONTEXT),
            Action::Nothing
        );
    }
    assert_eq!(client.step(AdoptionEvent::Decoded { seen: ReadKind::Routable, sent: 0 }, &CONTEXT), Action::Dial);
}

#[test]
fn with_several_clients_everything_stays_as_it_is() {
    let several = AdoptionContext { crowd: Concurrency::Several, ..CONTEXT };
    let mut client = Adoption { policy: AdoptionPolicy::willing(), ..Adoption::default() };
    assert_eq!(client.step(AdoptionEvent::Decoded { seen: ReadKind::Routable, sent: 0 }, &several), Action::Nothing);
    let mut client = greeted();
    assert_eq!(client.step(REPLY, &several), Action::Nothing);
    assert_eq!(client.step(REPLY, &CONTEXT), Action::Adopt);
    let mut client = adopted();
    assert_eq!(client.step(AdoptionEvent::Tick(LOOK), &several), Action::Nothing);
    assert_eq!(client.step(REPLY, &several), Action::Open);
}

#[test]
fn a_client_that_has_ended_is_never_answered_by_the_kernel_again() {
    let mut client = adopted();
    assert_eq!(client.step(AdoptionEvent::End, &CONTEXT), Action::Shut);
    assert_eq!(client.step(REPLY, &CONTEXT), Action::Nothing);
    assert!(client.is_final() && client.has_ended());
    assert_eq!(
        client.step(AdoptionEvent::Turn(Turn::Overlap { bytes: 7 }), &CONTEXT),
        Action::DropOverlap { bytes: 7 }
    );
    assert!(client.is_final() && !client.has_ended());
}

#[test]
fn flows_are_released_when_descriptors_run_out() {
    assert_eq!(greeted().step(AdoptionEvent::Needed, &CONTEXT), Action::Drop);
    assert_eq!(adopted().step(AdoptionEvent::Needed, &CONTEXT), Action::Release);
}

#[test]
fn replies_during_a_check_are_counted_by_the_next_one() {
    let [first, second] = [5, 7].map(|done| View { sent: done, done, ..LOOK.view });
    let mut adoption = adopted();
    assert_eq!(adoption.take_traffic(&first).replies, 5);
    _ = adoption.step(AdoptionEvent::Tick(FlowCheck { view: second, ..LOOK }), &CONTEXT);
    assert_eq!(adoption.take_traffic(&second).replies, 2);
}

#[test]
fn local_replies_show_that_the_datastore_works_and_hot_keys_do_not() {
    let local = LocalTotals { bytes_in: 60, bytes_out: 15, hot_replies: 3 };
    let view = View { routed: 20, done: 5, out: 5, local, ..LOOK.view };
    let traffic = Adoption::default().take_traffic(&view);
    assert_eq!(traffic, FlowTraffic { replies: 5, datastore_replies: 2, bytes_in: 80, bytes_out: 20 });
}
