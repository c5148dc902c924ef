//! Copies the keys of a transfer from their old owners to the new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dynomite_protocol::{Database, Key};
use dynomite_ring::{PeerId, RingChange};
use dynomite_state::fence::WAIT_MAX;
use dynomite_state::transfer::CHANGES_MAX;
use dynomite_state::{JobKind, TransferCall, TransferChanges};

use super::member::{ask, ask_own};
use crate::healing::compare::is_compared;
use crate::healing::copy::{CHUNK, read, write};
use crate::healing::rebuild::RebuildProgress;
use crate::healing::restarts::run_id;
use crate::member_jobs::ROUND_PAUSE;
use crate::range_transfer::driver::{TransferDriver, TransferGoal};
use crate::runner::JobError;

const SCAN_STEP: &str = "1000";
/// The fence begins after a round of changes that took less than this, times the number of the round.
const ROUND_TIME: Duration = Duration::from_millis(50);
const ROUNDS_MAX: u32 = 20;
/// After so many more polls a node has all earlier changes: one may be under way, and Redis reports after it has replied.
const POLLS_NEEDED: u64 = 3;

pub(super) struct KeyCopy {
    change: RingChange,
    sources: BTreeSet<PeerId>,
    targets: BTreeSet<PeerId>,
    /// Identifies the processes of their datastores.
    runs: BTreeSet<Option<String>>,
    /// Redis does not report changes of consumer groups, so streams count as changed in every round.
    streams: BTreeSet<Key>,
    /// The databases that have had keys at a source. Redis does not say in which one a key has changed.
    databases: BTreeSet<Database>,
}

impl KeyCopy {
    /// Returns when the sources report changes, and the targets have no old keys in the moving ranges.
    pub fn begin(driver: &mut TransferDriver<'_>, change: RingChange) -> Result<KeyCopy, JobError> {
        let (sources, targets) = change.sources_and_targets();
        let mut copy = KeyCopy {
            change,
            sources,
            targets,
            runs: BTreeSet::new(),
            streams: BTreeSet::new(),
            databases: BTreeSet::new(),
        };
        copy.runs = copy.ask_runs(driver)?;
        if copy.runs.len() < copy.sources.union(&copy.targets).count() {
            return Err(JobError::Retry("two nodes have the same datastore".to_owned()));
        }
        copy.delete_new(driver)?;
        copy.changes(driver, POLLS_NEEDED)?;
        Ok(copy)
    }

    pub(crate) fn copy_all(&mut self, driver: &mut TransferDriver<'_>) -> Result<(), JobError> {
        let cluster = &*driver.jobs.cluster;
        let sizes = self.sources.iter().filter_map(|source| driver.at(*source, |node| Ok(node.key_count())).ok()?);
        let mut progress = RebuildProgress::begin(cluster, JobKind::Fill, sizes.sum());
        for source in self.sources.clone() {
            scan(driver, source, |driver, keys| {
                let started = driver.jobs.cluster.now();
                progress.scanned += keys.len() as u64;
                let copied = self.copy(driver, keys.into_iter().map(Key::from))?;
                self.copy_changes(driver, 0)?;
                progress.copied += copied;
                progress.show();
                let pace = Duration::from_secs_f64(copied as f64 / f64::from(cluster.settings().keys_per_second));
                while let Some(left) =
                    pace.checked_sub(driver.jobs.cluster.elapsed(started)).filter(|left| left.as_micros() > 0)
                {
                    driver.jobs.cluster.sleep(left.min(ROUND_TIME));
                    driver.check_stopped()?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Copies changes until that takes only a moment.
    pub(crate) fn catch_up(&mut self, driver: &mut TransferDriver<'_>) -> Result<(), JobError> {
        for round in 1..=ROUNDS_MAX {
            let started = driver.jobs.cluster.now();
            self.finish(driver)?;
            if driver.jobs.cluster.elapsed(started) < ROUND_TIME * round {
                return Ok(());
            }
        }
        Err(JobError::Retry("clients change keys faster than they are copied, or streams are too large".to_owned()))
    }

    /// Copies everything that was changed before this call.
    pub fn finish(&mut self, driver: &mut TransferDriver<'_>) -> Result<(), JobError> {
        let streams = std::mem::take(&mut self.streams);
        self.copy(driver, streams)?;
        self.copy_changes(driver, POLLS_NEEDED)?;
        if self.ask_runs(driver)? == self.runs {
            Ok(())
        } else {
            Err(JobError::Retry("a datastore was restarted".to_owned()))
        }
    }

    /// Deletes what the targets have in the moving ranges.
    pub(crate) fn delete_new(&self, driver: &mut TransferDriver<'_>) -> Result<(), JobError> {
        // A node that had left may have the keys of another range.
        let is_join = matches!(driver.goal, TransferGoal::Join);
        self.targets.iter().try_for_each(|target| {
            self.delete(driver, *target, |owners| is_join || owners.is_some_and(|(_, new)| new == *target))
        })
    }

    pub(crate) fn delete_old(&self, driver: &mut TransferDriver<'_>) -> Result<(), JobError> {
        self.sources
            .iter()
            .try_for_each(|source| self.delete(driver, *source, |owners| owners.is_some_and(|(old, _)| old == *source)))
    }

    fn ask_runs(&self, driver: &mut TransferDriver<'_>) -> Result<BTreeSet<Option<String>>, JobError> {
        let run = |peer: &PeerId| driver.at(*peer, run_id);
        self.sources.union(&self.targets).map(run).collect()
    }

    fn owners(&self, driver: &TransferDriver<'_>, key: &[u8]) -> Option<(PeerId, PeerId)> {
        self.change.owners(driver.jobs.cluster.token(key)).filter(|_| is_compared(key))
    }

    fn copy_changes(&mut self, driver: &mut TransferDriver<'_>, polls: u64) -> Result<(), JobError> {
        let changed = self.changes(driver, polls)?;
        for source in self.sources.iter().filter(|_| !changed.is_empty()) {
            self.databases.extend(used_databases(driver, *source)?);
        }
        let names = self.databases.iter().flat_map(|database| changed.iter().map(|key| Key::from(database.name(key))));
        let names: Vec<Key> = names.collect();
        self.copy(driver, names).map(drop)
    }

    /// Takes the changed keys from the sources, until each of them has polled its datastore so many more times.
    fn changes(&self, driver: &mut TransferDriver<'_>, polls: u64) -> Result<BTreeSet<Key>, JobError> {
        let (mut keys, id) = (BTreeSet::new(), driver.id);
        for source in &self.sources {
            let (started, mut first) = (driver.jobs.cluster.now(), None);
            loop {
                let reply = match *source {
                    PeerId::SELF => ask_own(&*driver.jobs.cluster, id, &TransferCall::Changes)?,
                    peer => driver.at(peer, |node| ask(node, id, &TransferCall::Changes))?,
                };
                let TransferChanges { polls: count, keys: changed } = TransferChanges::parse(reply);
                let has_more = changed.len() >= CHANGES_MAX;
                keys.extend(changed.into_iter().map(Key::from));
                if count.saturating_sub(*first.get_or_insert(count)) >= polls && !has_more {
                    break;
                }
                if driver.jobs.cluster.elapsed(started) > WAIT_MAX {
                    return Err(JobError::Retry("a datastore does not report its changes in time".to_owned()));
                }
                driver.jobs.cluster.sleep(ROUND_PAUSE);
            }
        }
        Ok(keys)
    }

    /// Copies those of the keys that move. Returns how many.
    fn copy(
        &mut self,
        driver: &mut TransferDriver<'_>,
        keys: impl IntoIterator<Item = Key>,
    ) -> Result<usize, JobError> {
        let mut by_owners: BTreeMap<(PeerId, PeerId), Vec<Key>> = BTreeMap::new();
        for (owners, key) in keys.into_iter().filter_map(|key| Some((self.owners(driver, &key)?, key))) {
            by_owners.entry(owners).or_default().push(key);
        }
        for ((source, target), keys) in &by_owners {
            for chunk in keys.chunks(CHUNK) {
                let entries = driver.at(*source, |node| read(node, &Vec::from_iter(chunk), 0))?;
                self.streams.extend(entries.iter().filter_map(|entry| entry.stream()));
                self.databases.extend(chunk.iter().map(|name| Database::of_name(name).0));
                check(driver, *target)?;
                driver.at(*target, |node| write(node, &entries, false))?;
            }
        }
        Ok(by_owners.values().map(Vec::len).sum())
    }

    /// Deletes keys at a node. `is_stale` gets the old and the new owner of a key that moves.
    fn delete(
        &self,
        driver: &mut TransferDriver<'_>,
        peer: PeerId,
        is_stale: impl Fn(Option<(PeerId, PeerId)>) -> bool,
    ) -> Result<(), JobError> {
        scan(driver, peer, |driver, keys| {
            let stale =
                keys.iter().map(Vec::as_slice).filter(|key| is_compared(key) && is_stale(self.owners(driver, key)));
            let stale: Vec<&[u8]> = stale.collect();
            if !stale.is_empty() {
                check(driver, peer)?;
                driver.at(peer, |node| node.unlink(&stale))?;
            }
            Ok(())
        })
    }
}

/// Fails if the node has given the transfer up. It may own the keys by another one then.
fn check(driver: &mut TransferDriver<'_>, peer: PeerId) -> Result<(), JobError> {
    let id = driver.id;
    if peer == PeerId::SELF { Ok(()) } else { driver.at(peer, |node| ask(node, id, &TransferCall::Check)).map(drop) }
}

fn used_databases(driver: &mut TransferDriver<'_>, peer: PeerId) -> Result<BTreeSet<Database>, JobError> {
    let served = driver.at(PeerId::SELF, |own| Ok(own.databases()))?;
    driver.at(peer, |node| node.used_of(served))
}

/// Passes the names of all keys of a datastore to `take`, some at a time.
fn scan<'a>(
    driver: &mut TransferDriver<'a>,
    peer: PeerId,
    mut take: impl FnMut(&mut TransferDriver<'a>, Vec<Vec<u8>>) -> Result<(), JobError>,
) -> Result<(), JobError> {
    for database in used_databases(driver, peer)? {
        let mut cursor = b"0".to_vec();
        loop {
            driver.check_stopped()?;
            let (next, keys) = driver.at(peer, |node| node.scan_in(database, &cursor, SCAN_STEP))?;
            take(driver, keys)?;
            if next == b"0" {
                break;
            }
            cursor = next;
        }
    }
    Ok(())
}
