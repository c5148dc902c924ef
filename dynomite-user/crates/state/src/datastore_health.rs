//! The one answer to "may this node's datastore be read?". The coordinator, the hot-key cache, the fast path and `/readyz` all read it.
//! Owns: the reports of the workers and of the healer, and the fault that follows from them. Knows nothing of: connections.
//!
//! While there is a fault, the kernel and the hot-key cache answer nothing, the node is not ready, and the coordinator reads the
//! datastore only if no other replica answers.
//!
//! A Redis that was restarted may be empty. It would grant `SET k v NX` for a key that exists, and as the leader it would make the
//! other replicas overwrite theirs. So every new connection asks for the `run_id` first (`connection::health`). A process that the
//! healer has not checked gets no request at all.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Mutex, MutexGuard};

use dynomite_base::lock;

use super::{Change, Changes};

/// Why the datastore should not be read, the most serious reason first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum DatastoreFault {
    /// Another process answers than the one that the healer has checked.
    Restarted,
    /// A worker cannot connect, or the datastore wants a password or loads its data.
    Unreachable,
    /// A worker's requests have not been answered for two seconds.
    Silent,
    /// A worker's new connection has not shown yet to which process it leads.
    Unverified,
    /// The datastore was unreachable or restarted, and the healer has not brought it what it lacks yet.
    Behind,
    /// The log's writer says that the datastore lacks writes.
    Log,
}

impl DatastoreFault {
    const ALL: [DatastoreFault; 6] =
        [Self::Restarted, Self::Unreachable, Self::Silent, Self::Unverified, Self::Behind, Self::Log];

    pub fn text(self) -> &'static str {
        match self {
            DatastoreFault::Restarted => "the datastore was restarted and is not checked yet",
            DatastoreFault::Unreachable => "the datastore is unreachable",
            DatastoreFault::Silent => "the datastore does not answer",
            DatastoreFault::Unverified => "the connection to the datastore is being opened",
            DatastoreFault::Behind => "the datastore may lack writes since its outage",
            DatastoreFault::Log => "the datastore is not up to date with the log (see `dynomite admin status`)",
        }
    }
}

/// Commands that the node uses and that its datastore denies or does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissingCommands {
    /// Without these the node cannot keep its replica complete, so it is not ready.
    pub required: Vec<&'static str>,
    /// Without these, single features do not work.
    pub optional: Vec<&'static str>,
}

/// The events that had happened when the healer began a check. The check does not cover later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint(u64);

#[derive(Default)]
pub struct DatastoreHealth {
    changes: Changes,
    /// A bit for each `DatastoreFault`. It is derived from `reports`, so that requests take no lock.
    faults: AtomicU8,
    /// How many of the served databases the datastore has; 0: it has not been asked yet.
    databases: AtomicU8,
    has_replicas: AtomicBool,
    is_verified: AtomicBool,
    reports: Mutex<HealthReports>,
}

#[derive(Default)]
struct HealthReports {
    /// The number of workers that report each fault.
    workers: [u32; DatastoreFault::ALL.len()],
    /// The process that the healer has checked.
    run_id: Option<String>,
    restarts: Unhandled,
    outages: Unhandled,
    missing: MissingCommands,
}

/// Counts events, and how many of them the healer has handled.
#[derive(Default)]
struct Unhandled {
    seen: u64,
    handled: u64,
}

impl Unhandled {
    fn any(&self) -> bool {
        self.handled < self.seen
    }

    fn handle(&mut self, Checkpoint(seen): Checkpoint) {
        self.handled = self.handled.max(seen);
    }
}

impl DatastoreHealth {
    pub(crate) fn new(changes: Changes) -> DatastoreHealth {
        DatastoreHealth { changes, ..DatastoreHealth::default() }
    }

    /// Returns how many of the served databases the datastore has, once that is known.
    pub fn databases(&self) -> Option<u8> {
        Some(self.databases.load(Ordering::Relaxed)).filter(|count| *count > 0)
    }

    pub fn set_databases(&self, count: u8) {
        self.databases.store(count, Ordering::Relaxed);
    }

    #[inline]
    pub fn is_readable(&self) -> bool {
        self.faults.load(Ordering::Acquire) == 0
    }

    #[inline]
    pub fn has(&self, fault: DatastoreFault) -> bool {
        self.faults.load(Ordering::Acquire) & 1 << fault as u8 != 0
    }

    /// Returns the most serious fault.
    pub fn fault(&self) -> Option<DatastoreFault> {
        let faults = self.faults.load(Ordering::Acquire);
        DatastoreFault::ALL.get(faults.trailing_zeros() as usize).copied()
    }

    /// Returns true if every new connection must ask for the `run_id`: the datastore has one, and other racks can answer meanwhile.
    #[inline]
    pub fn needs_verification(&self) -> bool {
        self.is_verified.load(Ordering::Relaxed)
    }

    /// Identifies the process that the healer has checked.
    pub fn run_id(&self) -> Option<String> {
        self.reports().run_id.clone()
    }

    pub fn missing_commands(&self) -> MissingCommands {
        self.reports().missing.clone()
    }

    /// The healer takes this before it asks the datastore for its `run_id`.
    pub fn restarts_so_far(&self) -> Checkpoint {
        Checkpoint(self.reports().restarts.seen)
    }

    /// Returns a checkpoint if an outage is over, and the healer has not looked for its writes yet.
    pub fn ended_outage(&self) -> Option<Checkpoint> {
        let reports = self.reports();
        let is_over = reports.workers[DatastoreFault::Unreachable as usize] == 0;
        (is_over && reports.outages.any()).then_some(Checkpoint(reports.outages.seen))
    }

    fn reports(&self) -> MutexGuard<'_, HealthReports> {
        lock(&self.reports)
    }

    fn faults_of(&self, reports: &HealthReports) -> u8 {
        let has = |fault: &DatastoreFault| match fault {
            DatastoreFault::Restarted => self.needs_verification() && reports.restarts.any(),
            DatastoreFault::Behind => self.has_replicas.load(Ordering::Relaxed) && reports.outages.any(),
            fault => reports.workers[*fault as usize] > 0,
        };
        DatastoreFault::ALL.into_iter().filter(has).map(|fault| 1 << fault as u8).sum()
    }

    /// Replaces a worker's report. When this returns, the kernel obeys it.
    pub fn report_datastore(&self, before: Option<DatastoreFault>, now: Option<DatastoreFault>) {
        let is_outage = [before, now].contains(&Some(DatastoreFault::Unreachable));
        let is_changed = self.change_health(|reports| {
            before.into_iter().for_each(|fault| reports.workers[fault as usize] -= 1);
            now.into_iter().for_each(|fault| reports.workers[fault as usize] += 1);
            reports.outages.seen += u64::from(is_outage);
        });
        if !is_changed && now.is_some() {
            // Another worker has reported the same, and may not have reached the kernel yet.
            self.changes.notify(&Change::Datastore);
        }
        if self.has(DatastoreFault::Behind) && self.ended_outage().is_some() {
            self.changes.notify(&Change::Hints);
        }
    }

    /// Returns false if a connection leads to another process than the one that the healer has checked.
    pub fn verify_datastore(&self, run_id: &str) -> bool {
        if self.reports().run_id.as_ref().is_none_or(|checked| checked == run_id) {
            return true;
        }
        self.change_health(|reports| {
            reports.restarts.seen += 1;
            reports.outages.seen += 1;
        });
        // That wakes the healer.
        self.changes.notify(&Change::Hints);
        false
    }

    /// The healer has checked this process. If it was restarted, the node's state says by now what it lacks.
    pub fn accept_datastore(&self, run_id: String, restarts: Checkpoint) {
        self.change_health(|reports| {
            reports.run_id = Some(run_id);
            reports.restarts.handle(restarts);
        });
    }

    /// The log notices a restart of the datastore by itself, so nothing waits for the healer.
    pub fn leave_datastore_to_log(&self) {
        self.change_health(|reports| {
            reports.run_id = None;
            reports.restarts.handle(Checkpoint(reports.restarts.seen));
        });
        self.set_datastore_replicated(false);
    }

    /// The healer has looked for the writes that the datastore missed in these outages.
    pub fn end_datastore_outages(&self, outages: Checkpoint) {
        self.change_health(|reports| reports.outages.handle(outages));
    }

    /// Sets whether other racks can answer for this node. Without them nothing waits for the healer.
    pub fn set_datastore_replicated(&self, has_replicas: bool) {
        let is_verified = has_replicas && self.reports().run_id.is_some();
        self.has_replicas.store(has_replicas, Ordering::Relaxed);
        let was_verified = self.is_verified.swap(is_verified, Ordering::Relaxed);
        self.change_health(|_| {});
        if was_verified != is_verified {
            // Workers without a connection open one.
            self.changes.notify(&Change::Datastore);
        }
    }

    pub fn set_missing_commands(&self, missing: MissingCommands) {
        self.reports().missing = missing;
    }

    /// Returns true if the faults have changed. Listeners are notified then.
    fn change_health(&self, change: impl FnOnce(&mut HealthReports)) -> bool {
        let mut reports = self.reports();
        change(&mut reports);
        let faults = self.faults_of(&reports);
        let before = self.faults.swap(faults, Ordering::AcqRel);
        drop(reports);
        if before != faults {
            self.changes.notify(&Change::Datastore);
        }
        before != faults
    }
}

#[cfg(test)]
mod tests {
    use super::DatastoreFault::{Behind, Restarted, Silent, Unreachable};
    use super::*;

    fn checked(has_replicas: bool) -> DatastoreHealth {
        let health = DatastoreHealth::default();
        health.accept_datastore("first".to_owned(), health.restarts_so_far());
        health.set_datastore_replicated(has_replicas);
        health
    }

    #[test]
    fn the_fault_of_one_worker_holds_for_all_until_the_last_one_has_recovered() {
        let health = checked(false);
        health.report_datastore(None, Some(Silent));
        health.report_datastore(None, Some(Unreachable));
        assert_eq!(health.fault(), Some(Unreachable));
        health.report_datastore(Some(Unreachable), None);
        assert_eq!(health.fault(), Some(Silent));
        health.report_datastore(Some(Silent), None);
        assert!(health.is_readable());
    }

    #[test]
    fn an_outage_lasts_until_the_healer_has_looked_for_its_writes() {
        let health = checked(true);
        health.report_datastore(None, Some(Unreachable));
        assert_eq!(health.ended_outage(), None);
        health.report_datastore(Some(Unreachable), None);
        let first = health.ended_outage().expect("it is over");
        // Another outage begins and ends while the healer works.
        health.report_datastore(None, Some(Unreachable));
        health.report_datastore(Some(Unreachable), None);
        health.end_datastore_outages(first);
        assert_eq!(health.fault(), Some(Behind));
        health.end_datastore_outages(health.ended_outage().expect("it is over"));
        assert!(health.is_readable());
    }

    #[test]
    fn a_check_does_not_cover_a_later_restart() {
        let health = checked(true);
        assert!(health.verify_datastore("first") && health.is_readable());
        assert!(!health.verify_datastore("second"));
        let restarts = health.restarts_so_far();
        assert!(!health.verify_datastore("third"));
        health.accept_datastore("second".to_owned(), restarts);
        assert_eq!(health.fault(), Some(Restarted));
        health.accept_datastore("third".to_owned(), health.restarts_so_far());
        assert!(health.verify_datastore("third"));
        assert_eq!(health.fault(), Some(Behind));
    }
}
