//! Checks a collection to which clients add unique elements and from which none is removed.

use std::collections::{BTreeMap, BTreeSet};

use super::{Anomaly, Finding, KeyHistory, repeated};
use crate::history::{Action, Micros};

pub fn check(key: &KeyHistory) -> Vec<Finding> {
    let mut findings = Vec::new();
    let (additions, surviving) = (key.additions(), key.surviving());

    let views = || key.replicas.iter().copied().chain(key.replies(Action::Read).map(|(_, values)| values));
    let duplicated: BTreeSet<u64> = views().flat_map(|values| repeated(values.iter().copied())).collect();
    for element in duplicated {
        findings.push(Finding::one(Anomaly::Duplicated, format!("{element} is there more than once")));
    }
    let invented: BTreeSet<&u64> = views().flatten().filter(|element| !additions.contains_key(element)).collect();
    for element in invented {
        findings.push(Finding::one(Anomaly::Invented, format!("no client has added {element}")));
    }

    // The time by which each element was certainly there. Under linearizability a read proves that, too.
    let acknowledged = additions.iter().filter(|(_, addition)| addition.is_acknowledged());
    let mut present_by: BTreeMap<u64, Micros> = acknowledged.map(|(element, add)| (*element, add.end)).collect();
    for (read, values) in key.replies(Action::Read).filter(|_| key.is_linearizable) {
        for element in values.iter().filter(|element| additions.contains_key(element)) {
            present_by.entry(*element).and_modify(|at| *at = read.end.min(*at)).or_insert(read.end);
        }
    }
    for element in present_by.keys().filter(|element| !surviving.contains(element)) {
        findings.push(Finding::one(Anomaly::Lost, format!("no replica has {}", additions[element])));
    }

    // A lost element is reported once, and not again for every read that lacks it.
    present_by.retain(|element, _| surviving.contains(element));
    for (read, values) in key.replies(Action::Read).filter(|_| key.is_fresh) {
        let seen: BTreeSet<&u64> = values.iter().collect();
        if let Some((element, _)) = present_by.iter().find(|(element, at)| **at < read.start && !seen.contains(element))
        {
            findings.push(Finding::one(Anomaly::Stale, format!("{read} lacks {}", additions[element])));
        }
    }
    findings
}

/// Checks a list or a stream. Under linearizability it only grows at its end, in the order of real time.
pub fn check_sequence(key: &KeyHistory) -> Vec<Finding> {
    let mut findings = check(key);
    if !key.is_linearizable {
        return findings;
    }
    let surviving = key.surviving();
    for (read, values) in key.replies(Action::Read) {
        let kept: Vec<u64> = values.iter().copied().filter(|element| surviving.contains(element)).collect();
        if !key.replicas.iter().any(|replica| replica.starts_with(&kept)) {
            findings.push(Finding::one(Anomaly::Reordered, format!("{read} is not the beginning of any replica")));
        }
    }
    findings.extend(check_order(key));
    findings
}

/// Checks that the elements which remain at each replica are in the order of real time.
pub fn check_order(key: &KeyHistory) -> Vec<Finding> {
    let (mut findings, additions) = (Vec::new(), key.additions());
    let mut overtaken = BTreeSet::new();
    for replica in &key.replicas {
        let (mut latest_start, mut seen) = (0, BTreeSet::new());
        for element in replica.iter().filter(|element| seen.insert(**element)) {
            let Some(addition) = additions.get(element) else { continue };
            if addition.effective_by() < latest_start {
                overtaken.insert(element);
            }
            latest_start = latest_start.max(addition.start);
        }
    }
    for element in overtaken {
        let text = format!("{} stands behind an element that was added later", additions[element]);
        findings.push(Finding::one(Anomaly::Reordered, text));
    }
    findings
}

#[cfg(test)]
mod tests {
    use crate::check::Anomaly::{Differing, Duplicated, Invented, Lost, Reordered, Stale};
    use crate::check::testing::{anomalies, check_cases, history};
    use crate::history::{History, Promise, Workload};

    #[test]
    fn a_fresh_read_has_the_acknowledged_elements_and_may_lack_others() {
        let found =
            |operations| anomalies(&History { promise: Promise::Fresh, ..history(Workload::Sets, operations, "1|1") });
        assert_eq!(found("0-1 add:1 =; 2-3 read ="), [Stale]);
        assert_eq!(found("0-9 add:1 =; 2-3 read =1; 4-5 read ="), []);
    }

    #[test]
    fn sets() {
        check_cases(
            Workload::Sets,
            &[
                ("0-1 add:1 =; 2-3 add:2 =; 4-5 read =1,2", "1,2|1,2", &[], &[]),
                ("0-1 add:1 ?; 2-3 add:2 ?; 4-5 read =", "2|2", &[], &[]),
                ("0-5 add:1 =; 1-2 read =; 3-4 read =1; 6-7 read ?", "1|1", &[], &[]),
                ("0-1 add:1 =; 2-3 add:2 =; 4-5 read =", "|", &[Lost, Lost], &[Lost, Lost]),
                ("0-1 add:1 =", "1|", &[Differing], &[Differing]),
                ("0-1 add:1 ?", "1,1|1,1", &[Duplicated], &[Duplicated]),
                ("0-1 add:1 !", "1|1", &[Invented], &[Invented]),
                ("0-1 add:1 =; 2-3 read =1,7", "1|1", &[Invented], &[Invented]),
                ("0-1 read =1; 2-3 add:1 =", "1|1", &[Invented], &[Invented]),
                ("0-1 add:1 =; 2-3 read =", "1|1", &[], &[Stale]),
                ("0-1 add:1 ?; 2-3 read =1; 4-5 read =", "1|1", &[], &[Stale]),
                ("0-1 add:1 ?; 2-3 read =1", "|", &[], &[Lost]),
            ],
        );
    }

    #[test]
    fn sequences() {
        check_cases(
            Workload::Lists,
            &[
                ("0-3 add:1 =; 1-2 add:2 =; 2-3 read =2", "2,1|2,1", &[], &[]),
                ("0-1 add:1 ?; 2-3 add:2 =", "2,1|2,1", &[], &[]),
                ("0-3 add:1 =; 1-2 add:2 =", "1,2|2,1", &[Differing], &[Differing]),
                ("0-1 add:1 =; 2-3 add:2 =", "2,1|2,1", &[], &[Reordered]),
                ("0-9 add:1 =; 1-2 add:2 =; 3-4 read =2", "1,2|1,2", &[], &[Reordered]),
                ("0-1 add:1 =; 2-3 add:2 =", "1,2,1|1,2,1", &[Duplicated], &[Duplicated]),
                ("0-1 add:1 =; 2-3 add:2 =; 4-5 read =1,2", "2|2", &[Lost], &[Lost]),
            ],
        );
    }
}
