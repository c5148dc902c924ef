//! Checks a queue of unique elements.

use std::collections::{BTreeMap, BTreeSet};

use super::{Anomaly, Finding, KeyHistory, elements, repeated};
use crate::history::{Action, Micros, Operation, Outcome};

pub fn check(key: &KeyHistory) -> Vec<Finding> {
    let mut findings = Vec::new();
    let (pushes, surviving) = (key.additions(), key.surviving());
    let pops = || key.replies(Action::Pop).filter_map(|(pop, values)| Some((*values.first()?, pop)));
    let popped: BTreeMap<u64, &Operation> = pops().collect();

    let seen: BTreeSet<&u64> = surviving.iter().chain(popped.keys()).collect();
    for element in seen.iter().filter(|element| !pushes.contains_key(element)) {
        findings.push(Finding::one(Anomaly::Invented, format!("no client has pushed {element}")));
    }
    let duplicated: BTreeSet<u64> = key.replicas.iter().flat_map(|values| repeated(values.iter().copied())).collect();
    for element in duplicated {
        findings.push(Finding::one(Anomaly::Duplicated, format!("{element} is there more than once")));
    }

    // Each pop with an unknown result may have taken one element of this key.
    let is_unknown_pop = |it: &&&Operation| it.action == Action::Pop && matches!(it.outcome, Outcome::Unknown(_));
    let unknown_pops = key.operations.iter().filter(is_unknown_pop).count();
    let acknowledged = || pushes.iter().filter(|(_, push)| push.is_acknowledged());
    let missing: Vec<_> = acknowledged().map(|(element, _)| element).filter(|it| !seen.contains(it)).collect();
    if missing.len() > unknown_pops {
        let text = format!("{missing:?} were neither popped nor kept, with {unknown_pops} pops of unknown result");
        findings.push(Finding { anomaly: Anomaly::Lost, count: (missing.len() - unknown_pops) as u64, text });
    }
    if !key.is_linearizable {
        return findings;
    }

    findings.extend(elements::check_order(key));
    for element in repeated(pops().map(|(element, _)| element)) {
        findings.push(Finding::one(Anomaly::GivenTwice, format!("two pops returned {element}")));
    }
    let is_everywhere = |element: &u64| key.replicas.iter().all(|values| values.contains(element));
    for (element, pop) in popped.iter().filter(|(element, _)| is_everywhere(element)) {
        findings.push(Finding::one(Anomaly::Lost, format!("all replicas have {element} after {pop} returned it")));
    }

    // A pop must not pass over an element that was in the queue during the whole pop, and ahead of what it returned.
    let mut kept_until: BTreeMap<u64, Micros> = surviving.iter().map(|element| (*element, Micros::MAX)).collect();
    kept_until.extend(popped.iter().map(|(element, pop)| (*element, pop.start)));
    for (pop, values) in key.replies(Action::Pop) {
        let returned = values.first().and_then(|element| pushes.get(element));
        let before = returned.map_or(pop.start, |push| push.start);
        let is_kept = |element: &u64| kept_until.get(element).is_some_and(|until| pop.end < *until);
        if let Some((_, push)) = acknowledged().find(|(element, push)| push.end < before && is_kept(element)) {
            let anomaly = if values.is_empty() { Anomaly::Stale } else { Anomaly::Reordered };
            findings.push(Finding::one(anomaly, format!("{pop} got {values:?} instead of {push}")));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use crate::check::Anomaly::{Duplicated, GivenTwice, Invented, Lost, Reordered, Stale};
    use crate::check::testing::check_cases;
    use crate::history::Workload;

    #[test]
    fn queues() {
        check_cases(
            Workload::Queues,
            &[
                ("0-1 pop =; 2-3 add:1 =; 4-5 add:2 =; 6-7 pop =1", "2|2", &[], &[]),
                ("0-1 add:1 =; 2-3 add:2 =; 4-9 pop =1; 5-6 pop =2; 7-8 pop =", "|", &[], &[]),
                ("0-1 add:1 =; 2-3 pop ?; 4-5 pop =", "|", &[], &[]),
                ("0-1 add:1 ?; 2-3 pop =; 4-5 pop =1", "|", &[], &[]),
                ("0-1 add:1 =; 2-3 add:2 =; 4-5 pop ?; 6-7 pop !", "|", &[Lost], &[Lost]),
                ("0-1 add:1 =; 2-5 pop =1; 3-4 pop =1", "|", &[], &[GivenTwice]),
                ("0-1 add:1 =; 2-3 pop =1", "1|1", &[], &[Lost]),
                ("0-1 add:1 =", "1,1|1,1", &[Duplicated], &[Duplicated]),
                ("0-1 add:1 !; 2-3 pop =1", "|", &[Invented], &[Invented]),
                ("0-1 pop =1; 2-3 add:1 =", "|", &[Invented], &[Invented]),
                ("0-1 add:1 =; 2-3 add:2 =", "2,1|2,1", &[], &[Reordered]),
                ("0-1 add:1 =; 2-3 pop =", "1|1", &[], &[Stale]),
                ("0-1 add:1 =; 2-3 add:2 =; 4-5 pop =2; 6-7 pop =1", "|", &[], &[Reordered]),
            ],
        );
    }
}
