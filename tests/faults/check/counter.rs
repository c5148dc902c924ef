//! Checks a counter that clients increment by one.

use super::{Anomaly, Finding, KeyHistory, repeated};
use crate::history::{Action, Micros};

pub fn check(key: &KeyHistory) -> Vec<Finding> {
    let mut findings = Vec::new();
    let increments = key.operations.iter().filter(|operation| operation.action == Action::Increment);
    let starts: Vec<Micros> = increments.filter(|incr| incr.may_take_effect()).map(|incr| incr.start).collect();
    let given: Vec<_> = key.replies(Action::Increment).map(|(incr, values)| (incr, number(values))).collect();
    let read = key.replies(Action::Read).map(|(read, values)| (read, number(values)));
    let replies: Vec<_> = given.iter().copied().chain(read).collect();

    for (increment, _) in given.iter().filter(|(_, value)| *value == 0) {
        findings.push(Finding::one(Anomaly::Invented, format!("{increment} returned no positive number")));
    }

    // Under linearizability a reply also proves increments that were not acknowledged.
    let proven = replies.iter().filter(|_| key.is_linearizable).map(|(_, value)| *value).max().unwrap_or(0);
    let most = starts.len() as u64;
    let least = proven.clamp(given.len() as u64, most);
    let highest = key.replicas.iter().map(|values| number(values)).max().unwrap_or(0);
    let text = format!("the highest replica has {highest}, and {least} to {most} are possible");
    if highest < least {
        findings.push(Finding { anomaly: Anomaly::Lost, count: least - highest, text });
    } else if highest > most {
        findings.push(Finding { anomaly: Anomaly::Duplicated, count: highest - most, text });
    } else {
        // Increments with an unknown result can hide a duplicate in the end, but not in an earlier reply.
        let begun_by = |time: Micros| starts.iter().filter(|start| **start <= time).count() as u64;
        if let Some((request, value)) = replies.iter().find(|(request, value)| *value > begun_by(request.end)) {
            let text = format!("{request} got {value} after {} increments", begun_by(request.end));
            findings.push(Finding::one(Anomaly::Duplicated, text));
        }
    }
    if !key.is_linearizable {
        return findings;
    }

    let given_twice = repeated(given.iter().map(|(_, value)| *value));
    for value in &given_twice {
        findings.push(Finding::one(Anomaly::GivenTwice, format!("two increments returned {value}")));
    }
    for (request, value) in &replies {
        let is_increment = request.action == Action::Increment;
        if is_increment && given_twice.contains(value) {
            continue;
        }
        let found = value.saturating_sub(u64::from(is_increment));
        if let Some((earlier, seen)) = replies.iter().find(|(other, seen)| other.end < request.start && *seen > found) {
            findings.push(Finding::one(Anomaly::Stale, format!("{request} got {value} after {earlier} got {seen}")));
        }
    }
    findings
}

fn number(values: &[u64]) -> u64 {
    values.first().copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use crate::check::Anomaly::{Differing, Duplicated, GivenTwice, Invented, Lost, Stale};
    use crate::check::testing::check_cases;
    use crate::history::Workload;

    #[test]
    fn counters() {
        check_cases(
            Workload::Counters,
            &[
                ("0-1 read =; 2-5 incr =2; 3-4 incr =1; 6-7 read =2", "2|2", &[], &[]),
                ("0-1 incr ?; 2-3 incr =1", "1|1", &[], &[]),
                ("0-1 incr ?; 2-3 incr =1; 4-5 read =1; 6-7 read =2", "2|2", &[], &[]),
                ("0-1 incr =1; 2-3 incr =2; 4-5 incr =3", "1|1", &[Lost, Lost], &[Lost, Lost]),
                ("0-1 incr ?; 2-3 incr =2", "1|1", &[], &[Lost]),
                ("0-1 incr =0", "1|1", &[Invented], &[Invented]),
                ("0-1 incr =1", "1|", &[Differing], &[Differing]),
                ("0-1 incr =1; 2-3 incr no; 4-5 incr !", "2|2", &[Duplicated], &[Duplicated]),
                ("0-1 incr =1; 2-3 read =2; 4-5 incr ?", "2|2", &[Duplicated], &[Duplicated]),
                ("0-1 incr =1; 2-3 incr =1", "2|2", &[], &[GivenTwice]),
                ("0-1 incr =1; 2-3 read =", "1|1", &[], &[Stale]),
                ("0-1 incr ?; 2-3 read =1; 4-5 incr =1", "2|2", &[], &[Stale]),
            ],
        );
    }
}
