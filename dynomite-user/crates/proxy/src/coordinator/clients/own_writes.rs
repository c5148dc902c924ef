//! NOLOOP: decides which reports about a key stand only for the writes of one client.
//!
//! A report names no writer, and one report may cover several writes. So the leader returns the key's version from before and
//! after each write of the client (`dispatch/logged/probes.rs`). A report is withheld while the client's writes may explain
//! it, and dropped when a later probe finds the version of the client's last write. In any doubt the client is invalidated.

use std::collections::HashMap;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_log::call::Guard;
use dynomite_protocol::Key;

/// A write explains a report for so long.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(2);
/// Beyond this number, a client's keys without a write in progress are forgotten.
const KEYS_MAX: usize = 1024;
/// With less time to live, the key may have expired at the datastore that reports it.
const CLOCK_MARGIN_MILLIS: i64 = 100;
const ABSENT: i64 = -2;

/// The state of a key at its leader.
#[derive(Clone)]
pub(crate) struct KeyVersion {
    pub guard: Guard,
    /// The reply to PTTL. Expiry and eviction do not change the guard.
    pub ttl_millis: i64,
}

impl KeyVersion {
    pub fn equals(&self, other: &KeyVersion) -> bool {
        self.guard.has_version_of(&other.guard) && (self.ttl_millis == ABSENT) == (other.ttl_millis == ABSENT)
    }
}

#[derive(Default)]
struct WrittenKey {
    /// The client has made or heard of every change up to this version.
    known: Option<KeyVersion>,
    in_progress: i64,
    /// The writes that have changed the key, minus the withheld reports.
    unreported: i64,
    /// A report was withheld since the last probe was sent.
    needs_check: bool,
    /// The numbers of the first and the last write since the key is in the table.
    first_probe: u64,
    last_probe: u64,
    written_at: Moment,
}

impl WrittenKey {
    fn forget_old_writes(&mut self, now: Moment) {
        if self.in_progress == 0 && now.since(self.written_at) > REPORT_DELAY_MAX {
            self.unreported = 0;
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Nothing,
    Invalidate,
    /// Ask the leader for the key's version, and pass it to `on_checked` with this number.
    Check(u64),
}

/// The keys that one client has written recently.
#[derive(Default)]
pub(crate) struct OwnWrites {
    keys: HashMap<Key, WrittenKey>,
    probes: u64,
}

impl OwnWrites {
    pub fn begin(&mut self, key: &[u8], now: Moment) {
        self.probes += 1;
        // A long pipeline must not cause a sweep for each of its keys.
        if self.keys.len() > KEYS_MAX && self.probes.is_multiple_of(KEYS_MAX as u64) {
            self.keys.retain(|_, written| written.in_progress > 0);
        }
        let written =
            self.keys.entry(key.into()).or_insert(WrittenKey { first_probe: self.probes, ..WrittenKey::default() });
        written.forget_old_writes(now);
        written.in_progress += 1;
        written.needs_check = false;
        written.last_probe = self.probes;
    }

    /// Takes the versions before and after a write, or `None` if it has failed. `keeps_older`: the client may have cached
    /// something of the key that this write has not replaced.
    pub fn end(&mut self, key: &[u8], versions: Option<[&KeyVersion; 2]>, keeps_older: bool, now: Moment) -> Action {
        let Some(written) = self.keys.get_mut(key).filter(|written| written.in_progress > 0) else {
            return Action::Invalidate;
        };
        written.in_progress -= 1;
        written.written_at = now;
        let Some([before, after]) = versions else {
            let has_withheld = written.known.take().is_some() || written.unreported < 0;
            written.unreported = 0;
            return if has_withheld { Action::Invalidate } else { Action::Nothing };
        };
        let has_missed = written.known.replace(after.clone()).map_or(keeps_older, |known| !known.equals(before));
        written.unreported += i64::from(!before.equals(after));
        if has_missed || written.unreported + written.in_progress < 0 {
            written.unreported = written.unreported.max(0);
            return Action::Invalidate;
        }
        if written.needs_check && written.in_progress == 0 {
            Action::Check(written.last_probe)
        } else {
            Action::Nothing
        }
    }

    pub fn on_report(&mut self, key: &[u8], now: Moment) -> Action {
        let Some(written) = self.keys.get_mut(key) else { return Action::Invalidate };
        written.forget_old_writes(now);
        if written.unreported + written.in_progress <= 0 {
            if written.in_progress == 0 {
                self.keys.remove(key);
            }
            return Action::Invalidate;
        }
        written.unreported -= 1;
        written.needs_check = true;
        if written.in_progress == 0 { Action::Check(written.last_probe) } else { Action::Nothing }
    }

    pub fn on_checked(&mut self, key: &[u8], number: u64, found: Option<&KeyVersion>) -> Action {
        let Some(written) = self.keys.get(key) else { return Action::Invalidate };
        let found = found.filter(|found| !(0..CLOCK_MARGIN_MILLIS).contains(&found.ttl_millis));
        let is_unchanged = found.zip(written.known.as_ref()).is_some_and(|(found, known)| found.equals(known));
        // The probe before a later write of the client makes the same comparison.
        if is_unchanged || written.last_probe != number && written.first_probe <= number {
            return Action::Nothing;
        }
        Action::Invalidate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `b` begins a write, `1>2` ends one, `!` fails one, `r` is a report, and `=2` answers the last check.
    #[track_caller]
    fn check(events: &str, keeps_older: bool, is_invalidated: bool) {
        let version = |text: &str| KeyVersion { guard: Guard::deleted_at(b"k", text.parse().unwrap()), ttl_millis: -1 };
        let (mut writes, now) = (OwnWrites::default(), Moment(0));
        let (mut open_check, mut has_invalidated) = (None, false);
        for event in events.split(' ') {
            let action = match (event, event.split_once('>')) {
                ("b", _) => {
                    writes.begin(b"k", now);
                    continue;
                }
                ("r", _) => writes.on_report(b"k", now),
                ("!", _) => writes.end(b"k", None, keeps_older, now),
                (_, Some((before, after))) => {
                    writes.end(b"k", Some([&version(before), &version(after)]), keeps_older, now)
                }
                _ => writes.on_checked(b"k", open_check.take().unwrap(), Some(&version(&event[1..]))),
            };
            match action {
                Action::Nothing => {}
                Action::Invalidate => has_invalidated = true,
                Action::Check(number) => open_check = Some(number),
            }
        }
        assert_eq!((has_invalidated, open_check), (is_invalidated, None), "{events}");
    }

    #[test]
    fn the_reports_of_own_writes_are_dropped() {
        for events in ["b 1>2 r =2", "b r 1>2 =2", "b b r 1>2 r 2>3 =3", "b 1>2 r b =3 2>3 r =3", "b !"] {
            check(events, false, false);
        }
    }

    #[test]
    fn a_report_that_may_cover_another_write_is_passed_on() {
        for events in ["r", "b 1>2 r =3", "b 1>2 r =2 r", "b r 1>1", "b r !", "b 1>2 r b =4 3>4", "b 1>2 r b =3 !"] {
            check(events, false, true);
        }
        check("b 1>2 r =2", true, true);
    }
}
