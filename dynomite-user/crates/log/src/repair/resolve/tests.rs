//! Enumerates the inputs of `resolve`.

use super::{Evidence, Extension, Local, Presence, Remote, Resolution, Skipped, Stamps, resolve};
use crate::model::trouble::Trouble;
use crate::repair::absence::Absence;
use crate::repair::key::{Cause, Causes, Facts};
use crate::storage::stale::Staleness;

const PRESENCES: [Presence; 6] = [
    Presence::Lasting,
    Presence::Expiring,
    Presence::Missing(Absence::Deleted),
    Presence::Missing(Absence::MaybeEvicted),
    Presence::Missing(Absence::MaybeExpiredEarly),
    Presence::Missing(Absence::MaybeFlushed),
];

const EXTENSIONS: [Option<Extension>; 3] =
    [None, Some(Extension { deadline: 1, is_running: false }), Some(Extension { deadline: 2, is_running: true })];

/// Returns each item with each of the values.
fn vary<T: Copy, V: Copy>(items: Vec<T>, values: &[V], with: impl Fn(T, V) -> T) -> Vec<T> {
    items.iter().flat_map(|item| values.iter().map(|value| with(*item, *value))).collect()
}

/// Varies everything that a reply tells of its sender.
fn senders() -> Vec<Local> {
    use Staleness::{Ahead, Awaited, Behind, Decided, Prevails};
    let first = Local {
        causes: Causes::default(),
        facts: Facts::empty(),
        staleness: None,
        ends_with: 0,
        extension: None,
        may_precede_log: false,
        is_cache: false,
    };
    let all = vary(vec![first], Cause::ALL, |one, cause| Local { causes: one.causes.with(cause), ..one });
    let stalenesses = [None, Some(Prevails), Some(Behind), Some(Ahead), Some(Awaited), Some(Decided)];
    let all = vary(all, &stalenesses, |one, staleness| Local { staleness, ..one });
    let all = vary(all, &[0, 1, 2], |one, ends_with| Local { ends_with, ..one });
    vary(all, &EXTENSIONS, |one, extension| Local { extension, ..one })
}

fn locals() -> Vec<Local> {
    let facts: Vec<Facts> = Facts::all().iter().chain([Facts::empty(), Facts::all()]).collect();
    let all = vary(senders(), &facts, |one, facts| Local { facts, ..one });
    let all = vary(all, &[false, true], |one, may_precede_log| Local { may_precede_log, ..one });
    vary(all, &[false, true], |one, is_cache| Local { is_cache, ..one })
}

fn remotes() -> Vec<Remote> {
    use Trouble::{Differs, Lacks, Tainted, Unchecked};
    let first = Remote {
        trouble: None,
        presence: Presence::Lasting,
        extended_to: None,
        skipped: Skipped::Nothing,
        ends_with: None,
        has_alternative: false,
    };
    let troubles = [None, Some(Differs), Some(Unchecked), Some(Lacks), Some(Tainted)];
    let all = vary(vec![first], &troubles, |one, trouble| Remote { trouble, ..one });
    let all = vary(all, &PRESENCES[..4], |one, presence| Remote { presence, ..one });
    let all = vary(all, &[None, Some(1), Some(2)], |one, extended_to| Remote { extended_to, ..one });
    let skips = [Skipped::Nothing, Skipped::Updates, Skipped::Overwrite];
    let all = vary(all, &skips, |one, skipped| Remote { skipped, ..one });
    vary(all, &[None, Some(0), Some(2)], |one, ends_with| Remote { ends_with, ..one })
}

fn takes(local: &Local, remote: Remote) -> bool {
    matches!(resolve(local, Evidence::Offer(remote)), Resolution::TakeRemote | Resolution::GiveWay { .. })
}

#[test]
fn two_replicas_never_both_give_way() {
    let replicas = vary(
        senders().into_iter().map(|one| (one, Presence::Lasting)).collect(),
        &PRESENCES[..4],
        |(mut one, _), presence| {
            one.facts.set(Facts::MISSING, matches!(presence, Presence::Missing(_)));
            (one, presence)
        },
    );
    let offer = |(local, presence): &(Local, Presence)| Remote {
        trouble: local.causes.trouble(),
        presence: *presence,
        extended_to: local.extension.map(|extension| extension.deadline),
        skipped: Skipped::Nothing,
        ends_with: Some(local.ends_with),
        has_alternative: false,
    };
    for (at, one) in replicas.iter().enumerate() {
        for other in &replicas[at..] {
            assert!(!(takes(&one.0, offer(other)) && takes(&other.0, offer(one))), "{one:?} and {other:?}");
        }
    }
}

#[test]
fn a_worse_value_never_replaces_a_better_one_and_a_tainted_one_replaces_none() {
    let remotes = remotes();
    for local in locals() {
        for remote in &remotes {
            let own = local.causes.trouble();
            if remote.trouble > own || remote.trouble == Some(Trouble::Tainted) {
                assert!(!takes(&local, *remote), "{local:?} takes {remote:?}");
            } else if own == Some(Trouble::Tainted) {
                let may_lack_own_write = remote.trouble == Some(Trouble::Lacks) && remote.skipped != Skipped::Nothing;
                let stays = may_lack_own_write && local.causes.has(Cause::WrongValue) && local.staleness.is_none();
                assert_eq!(takes(&local, *remote), !stays, "{local:?} and {remote:?}");
            }
        }
    }
}

#[test]
fn a_value_that_may_lack_a_deletion_does_not_bring_its_key_back() {
    let local = Local { causes: Causes::default().with(Cause::Remote), facts: Facts::MISSING, ..senders()[0] };
    let remote = Remote { trouble: Some(Trouble::Lacks), presence: Presence::Expiring, ..remotes()[0] };
    assert!(takes(&local, remote));
    assert!(!takes(&local, Remote { skipped: Skipped::Updates, ..remote }));
    assert!(!takes(&local, Remote { skipped: Skipped::Overwrite, ..remote }));
    let expired = Local { extension: Some(Extension { deadline: 1, is_running: true }), ..local };
    let offer = Evidence::Offer(Remote { skipped: Skipped::Updates, ..remote });
    assert_eq!(resolve(&expired, offer), Resolution::GiveWay { loses_writes: true });
    assert!(!takes(&expired, Remote { skipped: Skipped::Overwrite, ..remote }));
}

#[test]
fn a_third_replica_only_postpones_giving_way_and_only_if_both_have_skipped_writes() {
    let remotes = remotes();
    let mut postponed = 0;
    for sender in senders() {
        let local = Local { facts: Facts::MISSING, ..sender };
        for remote in &remotes {
            let alone = resolve(&local, Evidence::Offer(*remote));
            let with_third = resolve(&local, Evidence::Offer(Remote { has_alternative: true, ..*remote }));
            let have_both_skipped = local.staleness == Some(Staleness::Behind) && remote.skipped == Skipped::Updates;
            let is_postponed = have_both_skipped && matches!(alone, Resolution::GiveWay { .. });
            assert_eq!(with_third, if is_postponed { Resolution::AskThird } else { alone }, "{local:?} and {remote:?}");
            postponed += usize::from(is_postponed);
        }
    }
    assert!(postponed > 0);
}

#[test]
fn a_doubtful_absence_deletes_no_key_elsewhere_before_the_other_replicas_are_asked() {
    let remote = remotes()[0];
    for local in locals() {
        for own in PRESENCES[3..].iter().copied() {
            assert_eq!(resolve(&local, Evidence::Value { own, remote }), Resolution::Agree);
            if matches!(resolve(&local, Evidence::Image(own)), Resolution::KeepLocal(_)) {
                assert!(local.facts.intersects(Facts::AGREED | Facts::URGENT), "{local:?}");
                assert_ne!(own, Presence::Missing(Absence::MaybeFlushed));
            }
        }
    }
}

#[test]
fn a_replica_that_lacks_writes_takes_no_possible_eviction_from_one_that_owes_an_image() {
    let missing =
        |absence| Remote { trouble: Some(Trouble::Differs), presence: Presence::Missing(absence), ..remotes()[0] };
    let (evicted, deleted) = (missing(Absence::MaybeEvicted), missing(Absence::Deleted));
    for local in locals().iter().filter(|local| local.causes.trouble() == Some(Trouble::Lacks)) {
        assert_eq!([takes(local, evicted), takes(local, deleted)], [false, true], "{local:?}");
    }
}

#[test]
fn a_key_from_before_the_log_gets_an_image_only_if_it_exists() {
    let causes = Causes::default().with(Cause::Rebuild);
    let local = Local { causes, may_precede_log: true, ..senders()[0] };
    let missing = Presence::Missing(Absence::Deleted);
    let remote = Remote { presence: missing, ..remotes()[0] };
    assert_eq!(resolve(&local, Evidence::Copy(remote)), Resolution::ReadValue);
    let after_read = |own| resolve(&local, Evidence::Value { own, remote });
    assert_eq!(
        [missing, Presence::Lasting].map(after_read),
        [Resolution::Agree, Resolution::KeepLocal(Cause::Unlogged)]
    );
}

#[test]
fn the_side_with_the_last_write_does_not_wait_for_the_other_one() {
    let causes = Causes::default().with(Cause::Evicted);
    let waits = |staleness| {
        let local = Local { causes, staleness: Some(staleness), ..senders()[0] };
        resolve(&local, Evidence::Exhausted { may_yield: true, is_catching_up: false }) == Resolution::Wait
    };
    assert_eq!([Staleness::Prevails, Staleness::Ahead, Staleness::Behind].map(waits), [false, false, true]);
}

#[test]
fn a_value_that_lacks_writes_stays_only_with_a_report_and_only_a_cache_deletes_it() {
    for local in locals() {
        for is_catching_up in [false, true] {
            let resolution = resolve(&local, Evidence::Exhausted { may_yield: false, is_catching_up });
            assert!(resolution != Resolution::Wait && (local.is_cache || resolution != Resolution::Delete));
            if local.staleness > Some(Staleness::Prevails) && !local.facts.contains(Facts::PREVAILED) {
                assert_eq!(resolution, if local.is_cache { Resolution::Delete } else { Resolution::Lose });
            }
        }
        if local.staleness.is_none() {
            assert_eq!(resolve(&local, Evidence::Stamps(Stamps::LocalIsLast)), Resolution::Lose);
        }
    }
}
