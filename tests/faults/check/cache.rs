//! Checks the items of memcached where its promises differ from those of Redis. An item may be missing and begin anew,
//! but one that exists is never older than an acknowledged write.

use super::{Anomaly, Finding, KeyHistory, counter, elements, register};
use crate::history::{Action, Micros, Operation, Outcome};

/// Checks a register without the reads and the replicas that miss it.
pub fn check_register(key: &KeyHistory) -> Vec<Finding> {
    let is_miss = |operation: &Operation| operation.action == Action::Read && operation.values() == Some(&[]);
    register::check(&KeyHistory {
        operations: key.operations.iter().copied().filter(|operation| !is_miss(operation)).collect(),
        replicas: key.replicas.iter().copied().filter(|values| !values.is_empty()).collect(),
        ..*key
    })
}

/// A counter that may begin anew has only an upper bound.
pub fn check_counter(key: &KeyHistory) -> Vec<Finding> {
    let increments = || key.operations.iter().filter(|it| it.action == Action::Increment && it.may_take_effect());
    let replies = key.operations.iter().filter_map(|operation| Some((operation.end, operation.values()?)));
    let excess = |(time, values): (Micros, &[u64])| {
        let (value, begun) = (*values.first()?, increments().filter(|it| it.start <= time).count() as u64);
        (value > begun).then(|| Finding::one(Anomaly::Duplicated, format!("it was {value} after {begun} increments")))
    };
    replies.chain(key.replicas.iter().map(|values| (Micros::MAX, *values))).filter_map(excess).take(1).collect()
}

/// Checks a counter of `gets` and `cas` that is never missing. Only another write may make a token invalid.
pub fn check_cas(key: &KeyHistory) -> Vec<Finding> {
    let writes = || key.operations.iter().filter(|it| it.action == Action::Increment && it.may_take_effect());
    let has_rival = |cas: &Operation| writes().any(|write| write.start <= cas.end && cas.start <= write.effective_by());
    let refused = key.operations.iter().filter(|cas| cas.outcome == Outcome::Refused && !has_rival(cas));
    let findings = refused.map(|cas| Finding::one(Anomaly::Stale, format!("{cas} was refused without another write")));
    findings.chain(counter::check(key)).collect()
}

/// The first element of a list tells which `add` has created the item. Under linearizability the item has everything
/// that was appended since then.
pub fn check_list(key: &KeyHistory) -> Vec<Finding> {
    let mut findings = elements::check(key);
    findings.retain(|finding| matches!(finding.anomaly, Anomaly::Duplicated | Anomaly::Invented));
    if !key.is_linearizable {
        return findings;
    }
    let additions = key.additions();
    let lacking = |values: &[u64], time: Micros| {
        let created_by =
            values.iter().filter_map(|element| additions.get(element)).map(|it| it.effective_by()).min()?;
        let mut due = additions.iter().filter(|(_, add)| created_by < add.start && add.effective_by() < time);
        due.find(|(element, _)| !values.contains(element)).map(|(_, add)| *add)
    };
    let views = || key.replies(Action::Read).map(|(_, values)| values).chain(key.replicas.iter().copied());
    for (read, values) in key.replies(Action::Read) {
        let forks = |other: &[u64]| other.first() == values.first() && other.iter().zip(values).any(|(a, b)| a != b);
        if let Some(add) = lacking(values, read.start) {
            findings.push(Finding::one(Anomaly::Stale, format!("{read} lacks {add}")));
        } else if views().any(forks) {
            findings.push(Finding::one(Anomaly::Reordered, format!("the item of {read} was seen with other elements")));
        }
    }
    if let Some(add) = key.replicas.iter().find_map(|values| lacking(values, Micros::MAX)) {
        findings.push(Finding::one(Anomaly::Lost, format!("a replica has the item without {add}")));
    }
    findings.extend(elements::check_order(key));
    findings
}

#[cfg(test)]
mod tests {
    use crate::check::Anomaly::{Differing, Duplicated, GivenTwice, Invented, Lost, Reordered, Stale};
    use crate::check::testing::check_cases_with;
    use crate::history::Retention::{Items, Nothing};
    use crate::history::Workload::{Counters, Lists, Registers, Watch};

    #[test]
    fn a_register_may_be_missing_only_after_a_loss_and_is_never_old() {
        check_cases_with(Items, Registers, &[("0-1 write:1 =; 2-3 read =", "|", &[Lost], &[Lost, Stale])]);
        check_cases_with(
            Nothing,
            Registers,
            &[
                ("0-1 write:1 =; 2-3 read =", "|", &[], &[]),
                ("0-1 write:1 =; 2-3 write:2 =; 4-5 read =; 6-7 read =1", "|", &[], &[Stale]),
                ("0-1 write:1 =; 2-3 del =", "1|1", &[Lost], &[Lost]),
                ("0-1 write:1 =", "1|", &[Differing], &[Differing]),
            ],
        );
    }

    #[test]
    fn a_list_may_begin_anew_and_has_no_gap() {
        check_cases_with(
            Nothing,
            Lists,
            &[
                ("0-1 add:1 =; 2-3 read =1; 4-5 add:2 =; 6-7 read =2; 8-9 read =", "|", &[], &[]),
                ("0-1 add:1 =; 2-3 add:2 =; 4-5 read =1", "|", &[], &[Stale]),
                ("0-1 add:1 =; 2-3 add:2 =; 4-5 add:3 =", "1,3|1,3", &[], &[Lost]),
                ("0-1 add:1 =; 2-3 add:2 ?; 4-5 read =1,2; 6-7 add:3 =", "1,3|1,3", &[], &[Reordered]),
                ("0-1 add:1 =; 2-3 add:2 no", "1,1,2", &[Duplicated, Invented], &[Duplicated, Invented]),
            ],
        );
    }

    #[test]
    fn increments_have_one_winner_while_the_item_exists() {
        check_cases_with(Items, Counters, &[("0-1 incr =1; 2-3 incr =1", "1|1", &[], &[Lost, GivenTwice])]);
        check_cases_with(
            Nothing,
            Counters,
            &[
                ("0-1 incr =1; 2-3 incr =1", "|", &[], &[]),
                ("0-1 incr =1; 2-3 read =2", "|", &[Duplicated], &[Duplicated]),
            ],
        );
        check_cases_with(
            Items,
            Watch,
            &[("0-3 incr =1; 2-4 incr no", "1|1", &[], &[]), ("0-1 incr =1; 2-3 incr no", "1|1", &[], &[Stale])],
        );
    }
}
