//! Properties of adoption in the model, and sequences that once failed.

use super::*;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn a_client_is_answered_in_order_whatever_happens(story in prop::collection::vec(any::<(u8, u8)>(), 0..400)) {
        let mut world = World::new();
        for (what, how) in story {
            world.happen(what, how);
        }
        world.end();
    }
}

/// The tests above would prove nothing if the client was never adopted.
#[test]
fn most_of_a_calm_clients_reads_are_routed() {
    let mut world = World::new();
    for number in 0..1000 {
        world.happen(0, if number % 10 == 0 { 5 } else { 0 });
        world.arrive(false);
        world.execute();
        world.deliver();
        world.wake();
        world.execute_shared();
        world.wake();
    }
    assert_eq!(world.answered, 1000);
    assert_eq!(world.adoptions, 1);
    assert!(world.routed > 750, "{} of 900 reads", world.routed);
}

/// Stories that once went wrong.
#[test]
fn sequences_that_once_failed_pass() {
    let event_sequences: [&[(u8, u8)]; 2] = [
        &[
            (121, 0),
            (112, 0),
            (213, 0),
            (60, 48),
            (146, 0),
            (29, 0),
            (4, 181),
            (206, 0),
            (17, 0),
            (193, 0),
            (18, 0),
            (37, 41),
        ],
        &[
            (201, 0),
            (244, 128),
            (172, 0),
            (153, 0),
            (126, 0),
            (178, 0),
            (129, 0),
            (24, 0),
            (146, 0),
            (197, 0),
            (157, 41),
            (173, 0),
        ],
    ];
    for story in event_sequences {
        let mut world = World::new();
        story.iter().for_each(|(what, how)| world.happen(*what, *how));
        world.end();
    }
}
