//! Compares what `dynomite admin check` says in the end with the writes that are really missing.

use super::{Anomaly, Finding};
use crate::history::{Event, History, Retention};

/// `findings` are those of the keys. A history without the result of a check has no such anomaly.
pub fn check(history: &History, findings: &[Finding]) -> Option<Finding> {
    let losses = history.events.iter().find_map(|(_, event)| match event {
        Event::Checked { losses } => Some(losses),
        _ => None,
    })?;
    let lost = findings.iter().find(|finding| finding.anomaly == Anomaly::Lost);
    let text = match (lost, losses.first()) {
        (Some(lost), None) => format!("`admin check` reports no loss, but {}", lost.text),
        // Where a cache may lose any item, the checkers do not look for missing ones.
        (None, Some(loss)) if history.retention != Retention::Nothing => {
            format!("no write is missing, but `admin check` says: {loss}")
        }
        _ => return None,
    };
    Some(Finding::one(Anomaly::Misreported, text))
}

#[cfg(test)]
mod tests {
    use crate::check::Anomaly::{Lost, Misreported};
    use crate::check::testing::history;
    use crate::history::{Event, Workload};

    #[test]
    fn a_silent_loss_and_a_false_report_are_anomalies() {
        for (replicas, reports, expected) in
            [("1|1", 0, &[][..]), ("1|1", 1, &[Misreported]), ("|", 0, &[Lost, Misreported]), ("|", 1, &[Lost])]
        {
            let mut history = history(Workload::Sets, "0-1 add:1 =", replicas);
            history.events.push((2, Event::Checked { losses: vec!["writes are lost".into(); reports] }));
            assert_eq!(Vec::from_iter(crate::check::check(&history).anomalies()), expected);
        }
    }
}
