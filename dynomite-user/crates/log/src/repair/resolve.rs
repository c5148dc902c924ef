//! Decides which value of a key survives. No other code does, and `resolve` changes nothing itself.
//! `docs/internals/log.md` has these rules as a table.

#[cfg(test)]
mod tests;

use std::cmp::Ordering;

use super::absence::Absence;
use super::key::{Cause, Causes, Facts};
use crate::model::trouble::Trouble;
use crate::storage::stale::Staleness;

/// This replica's knowledge of its own value.
#[derive(Clone, Copy, Debug)]
pub struct Local {
    pub causes: Causes,
    pub facts: Facts,
    pub staleness: Option<Staleness>,
    /// See `StaleKeys::ends_with`.
    pub ends_with: u64,
    pub extension: Option<Extension>,
    /// The datastore had keys before the log knew it, and the source of its rebuild has listed all of its own.
    pub may_precede_log: bool,
    pub is_cache: bool,
}

/// The key may have expired here before an extension arrived.
#[derive(Clone, Copy, Debug)]
pub struct Extension {
    pub deadline: u64,
    pub is_running: bool,
}

/// The value of another replica.
#[derive(Clone, Copy, Debug)]
pub struct Remote {
    pub trouble: Option<Trouble>,
    pub presence: Presence,
    /// The key may have expired there before an extension to this deadline arrived.
    pub extended_to: Option<u64>,
    pub skipped: Skipped,
    /// `None`: the value lacks entries that this log has dropped, so its stamp cannot be compared.
    pub ends_with: Option<u64>,
    /// A third replica was not asked for the key yet.
    pub has_alternative: bool,
}

/// The writes of the local value that the sender may have skipped after a long outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skipped {
    Nothing,
    Updates,
    /// An overwrite or a deletion is among them.
    Overwrite,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Missing(Absence),
    Expiring,
    Lasting,
}

#[derive(Clone, Copy, Debug)]
pub enum Evidence {
    /// Another replica has replied.
    Offer(Remote),
    /// The datastore has reached the position of a reply that was accepted.
    Copy(Remote),
    /// The datastore has answered `Resolution::ReadValue`.
    Value { own: Presence, remote: Remote },
    /// The datastore has answered `Resolution::ReadDeadline`.
    Deadline { exists: bool, has_extension: bool },
    /// Another replica has only the stamps of writes that this one lacks.
    Stamps(Stamps),
    /// No other replica has a better value. `may_yield`: they have not had their time to find the same.
    Exhausted { may_yield: bool, is_catching_up: bool },
    /// The image of the key is due.
    Image(Presence),
}

/// How the reduced writes of a key at two replicas relate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stamps {
    /// The other replica has the last write, or has merged all writes of this one.
    RemoteIsLast,
    LocalIsLast,
    /// This replica has overwritten the key after the last write of the other one.
    LocalOverwrites,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// The key gets the remote value, and with it the remote trouble.
    TakeRemote,
    /// The remote value counts as right, because it ends with the later write or has outlived the local one.
    GiveWay {
        loses_writes: bool,
    },
    AskNext,
    /// The same, and the other replica will give way.
    Prevail,
    /// The remote value would count, but a third replica is asked first.
    AskThird,
    ReadValue,
    ReadDeadline,
    /// The local value is right, and no other replica needs it.
    Agree,
    /// The local value stays, and goes through the queue again for this cause.
    KeepLocal(Cause),
    /// The local value stays although it lacks writes, which are reported.
    Lose,
    Delete,
    Wait,
}

pub fn resolve(local: &Local, evidence: Evidence) -> Resolution {
    match evidence {
        Evidence::Offer(remote) => resolve_offer(local, remote),
        Evidence::Copy(remote) => resolve_copy(local, remote),
        // The sender lacks the key. An ordinary copy passes its trouble on.
        Evidence::Value { own: Presence::Missing(_), remote } if remote.trouble.is_some() => Resolution::TakeRemote,
        Evidence::Value { own: Presence::Missing(_), .. } => Resolution::Agree,
        Evidence::Value { .. } => Resolution::KeepLocal(Cause::Unlogged),
        // A rolled back write may have changed the deadline again. The keys of a rebuild have no such write.
        Evidence::Deadline { exists, has_extension } if has_extension || exists && local.causes.are_recorded() => {
            Resolution::KeepLocal(Cause::LostReply)
        }
        Evidence::Deadline { .. } => Resolution::TakeRemote,
        // The stamps do not describe a value that waits for a copy.
        Evidence::Stamps(_) if local.staleness > Some(Staleness::Prevails) => Resolution::TakeRemote,
        Evidence::Stamps(Stamps::RemoteIsLast) => Resolution::TakeRemote,
        Evidence::Stamps(Stamps::LocalOverwrites) => Resolution::Agree,
        // An earlier list has led to the report.
        Evidence::Stamps(Stamps::LocalIsLast) if local.staleness.is_some() => Resolution::KeepLocal(Cause::Conflict),
        Evidence::Stamps(Stamps::LocalIsLast) => Resolution::Lose,
        Evidence::Exhausted { may_yield, is_catching_up } => resolve_alone(local, may_yield, is_catching_up),
        // The image of a lost key would delete it everywhere.
        Evidence::Image(Presence::Missing(Absence::MaybeFlushed)) => Resolution::Wait,
        Evidence::Image(Presence::Missing(absence))
            if absence != Absence::Deleted && !local.facts.intersects(Facts::AGREED | Facts::URGENT) =>
        {
            Resolution::AskNext
        }
        Evidence::Image(_) => Resolution::KeepLocal(Cause::Conflict),
    }
}

fn resolve_offer(local: &Local, remote: Remote) -> Resolution {
    let own = local.causes.trouble();
    let lacks = own == Some(Trouble::Lacks);
    // The sender may have evicted a key that has got the extension, or whose image it owes. A third replica may have kept it.
    let may_exist =
        local.extension.is_some_and(|extension| extension.is_running) || remote.trouble == Some(Trouble::Differs);
    if lacks && may_exist && remote.presence == Presence::Missing(Absence::MaybeEvicted) {
        return Resolution::AskNext;
    }
    // An acknowledged write may precede the rolled back one, and exist only in this value.
    if has_only_copy(local, remote) {
        return Resolution::AskNext;
    }
    if remote.trouble < own {
        return Resolution::TakeRemote;
    }
    if !lacks || remote.trouble != own {
        return Resolution::AskNext;
    }
    // Neither replica could merge the writes of the other one, so the value that ends with the later write wins.
    let order = match remote.ends_with {
        Some(ends_with) => ends_with.cmp(&local.ends_with),
        None => Ordering::Equal,
    };
    // A value that has got an extension in time is better than one that has expired before it. If each has missed one, the
    // life that lasts longer counts.
    let is_in_time = remote.extended_to < local.extension.map(|extension| extension.deadline);
    let is_missing = local.facts.contains(Facts::MISSING);
    let has_survived = match (remote.presence, remote.skipped) {
        // A value that was overwritten must not return.
        (Presence::Missing(_), _) | (_, Skipped::Overwrite) => false,
        // An update may have removed the last element, so only a late extension shows that the key has expired here.
        (_, Skipped::Updates) => is_in_time && is_missing,
        // Any value that ends by itself is better than none.
        (Presence::Expiring, Skipped::Nothing) => is_in_time || is_missing,
        (Presence::Lasting, Skipped::Nothing) => is_in_time,
    };
    let have_both_skipped = remote.skipped == Skipped::Updates && local.staleness == Some(Staleness::Behind);
    match order {
        Ordering::Greater if local.staleness == Some(Staleness::Ahead) => {
            Resolution::GiveWay { loses_writes: local.ends_with > 0 }
        }
        Ordering::Less => Resolution::Prevail,
        // Both have skipped writes of the key, which a third replica may have.
        _ if has_survived && have_both_skipped && remote.has_alternative => Resolution::AskThird,
        // The sender would otherwise get its own value back as the right one, and no replica would report the skipped writes.
        _ if has_survived && remote.skipped == Skipped::Updates => Resolution::GiveWay { loses_writes: true },
        _ if has_survived => Resolution::TakeRemote,
        _ => Resolution::AskNext,
    }
}

/// Returns true if the local value has a rolled back write, and also writes that the sender may have skipped.
fn has_only_copy(local: &Local, remote: Remote) -> bool {
    local.causes.has(Cause::WrongValue)
        && local.staleness.is_none()
        && remote.trouble == Some(Trouble::Lacks)
        && remote.skipped != Skipped::Nothing
}

fn resolve_copy(local: &Local, remote: Remote) -> Resolution {
    let is_missing = matches!(remote.presence, Presence::Missing(_));
    let is_examined = local.facts.contains(Facts::EXAMINED);
    if is_missing && local.causes.are_only_eviction() {
        // The key was not evicted: it does not exist.
        Resolution::Agree
    } else if local.causes.trouble() == Some(Trouble::Tainted) && remote.extended_to.is_some() && !is_examined {
        // This datastore may be the only one that has got the extension in time.
        Resolution::ReadDeadline
    } else if is_missing && local.may_precede_log && !local.causes.are_recorded() {
        // Another replica may have listed the key. If it is missing here too, its image would delete it there.
        if is_examined { Resolution::KeepLocal(Cause::Unlogged) } else { Resolution::ReadValue }
    } else {
        Resolution::TakeRemote
    }
}

fn resolve_alone(local: &Local, may_yield: bool, is_catching_up: bool) -> Resolution {
    // A value whose last write is the rolled back one is better than one that may have a write twice.
    let is_spoiled =
        local.causes.trouble() == Some(Trouble::Tainted) && (local.facts.contains(Facts::SPOILED) || is_catching_up);
    let lacks_last_write = matches!(local.staleness, Some(Staleness::Behind | Staleness::Awaited | Staleness::Decided));
    if may_yield && (is_spoiled || lacks_last_write) {
        Resolution::Wait
    } else if local.facts.contains(Facts::PREVAILED) {
        // The replica that has given way reports the loss.
        Resolution::KeepLocal(Cause::Conflict)
    } else if local.is_cache {
        // The item could be older than an acknowledged write.
        Resolution::Delete
    } else if local.staleness > Some(Staleness::Prevails) {
        Resolution::Lose
    } else {
        Resolution::KeepLocal(Cause::Conflict)
    }
}
