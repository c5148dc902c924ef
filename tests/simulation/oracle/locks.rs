//! Checks a lock at the end of a run. Clients take it with SET NX, and a holder releases it with one DEL.
//!
//! A DEL without a reply may take effect at any later time. So the check counts: whenever a lock is granted, it has
//! been granted at most once more than releases were sent.

use super::Content;
use super::excuses::Excuses;
use super::ledger::{Check, Ledger};
use crate::history::Write;
use crate::updates::Action;

pub fn judge(excuses: Excuses<'_>, replicas: &[Content], ledger: &mut Ledger) {
    let (name, writes) = (&excuses.key.name, &excuses.key.writes);
    let (releases, mut grants): (Vec<&Write>, Vec<&Write>) =
        writes.iter().partition(|write| matches!(write.action, Action::Release(_)));
    grants.retain(|write| write.is_acknowledged() && write.may_have_effect());
    grants.sort_by_key(|grant| grant.ended);
    let reordered = excuses.any_concurrent();

    for (earlier, grant) in grants.iter().enumerate() {
        let released = releases.iter().filter(|release| release.sent <= grant.ended).count();
        let mut before = writes.iter().filter(|write| write.sent <= grant.ended && write.may_have_effect());
        let excuse = before.find_map(|write| excuses.unseen_by_leader(write, grant));
        // Another order at a replica matters only if that replica becomes the leader, or the leader's source.
        let excuse = excuse.or(reordered.filter(|_| excuses.is_disturbed()));
        let details = || format!("grant {} ({:?}) follows {released} releases", earlier + 1, grant.action);
        ledger.record(Check::OneHolder, name, excuse, (earlier > released).then(details));
    }

    let is_released = |value| releases.iter().any(|release| release.action == Action::Release(value));
    let mut held = grants.iter().filter_map(|grant| match grant.action {
        Action::Acquire(value) if !is_released(value) => Some((value, grant)),
        _ => None,
    });
    if let (Some((value, grant)), None) = (held.next(), held.next())
        && releases.iter().all(|release| release.is_acknowledged())
    {
        let excuse = writes.iter().find_map(|write| excuses.unseen_by_leader(write, grant)).or(reordered);
        let other = replicas.iter().find(|replica| replica.words != [value.to_string()]);
        let failure = other.map(|other| format!("{value} holds it, node {} has {:?}", other.node, other.words));
        ledger.record(Check::LockKept, name, excuse, failure);
    }
}
