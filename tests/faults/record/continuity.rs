//! The steps that check an upgrade of a cluster with the log: whether it has kept its log, and which version it uses.
//!
//! A node can leave the log and return within a second, and its counters end with its process. So three kinds of
//! evidence count: the log's directory, the node's output, and its counter of rebuilds before each restart.

use std::fs::File;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result, ensure};

use super::Recorder;
use crate::history::Event;
use crate::host::Host;
use crate::process::{CONDITION_TIMEOUT, wait_for};

const REBUILDS: &str = "dynomite_log_rebuilds_total";
const VERSION: &str = "dynomite_log_version";
const VERSION_MAX: &str = "dynomite_log_version_max";
/// A node writes these words when it leaves the log or starts without it, and when it gives up its datastore's keys.
const WORDS: [&str; 2] = ["plain replication", "rebuilt"];

/// The state of a host when the load begins. The nodes of a new cluster have rebuilt their empty datastores by then.
pub struct Baseline {
    /// A node that leaves the log deletes this directory.
    log_directory: File,
    output_bytes: usize,
    /// The counter of the process that serves.
    rebuilds: u64,
}

impl Baseline {
    pub fn of(host: &Host) -> Result<Baseline> {
        // The metrics are a moment behind `/readyz`, and have no leader before the log's first report.
        let is_set = |name: &&str| host.metric(name) == Some(1);
        let is_current = || ["dynomite_log_has_leader", "dynomite_log_ready"].iter().all(is_set);
        ensure!(wait_for(is_current), "the new cluster has no log");
        Ok(Baseline {
            log_directory: host.open_log_directory()?,
            output_bytes: host.node.output()?.len(),
            rebuilds: host.metric(REBUILDS).with_context(|| format!("a node has no metric {REBUILDS}"))?,
        })
    }

    /// Returns the signs that the host has left the log or has rebuilt its datastore.
    fn breaks(&self, host: &Host) -> Result<Vec<String>> {
        let output = host.node.output()?;
        let lines = output[self.output_bytes..].lines().filter(|line| WORDS.iter().any(|words| line.contains(words)));
        let is_deleted = self.log_directory.metadata()?.nlink() == 0;
        let deleted = is_deleted.then(|| "has deleted its log".to_owned());
        Ok(deleted.into_iter().chain(lines.map(|line| format!("says: {line}"))).collect())
    }
}

impl Recorder<'_> {
    /// Call this before the host's node is stopped or replaced.
    pub(super) fn count_last_rebuilds(&mut self, host: usize) {
        self.count_rebuilds(host);
        self.baselines.get_mut(host).into_iter().for_each(|baseline| baseline.rebuilds = 0);
    }

    fn count_rebuilds(&mut self, host: usize) {
        let Some(baseline) = self.baselines.get(host).filter(|_| self.hosts[host].node.is_up()) else { return };
        match self.hosts[host].metric(REBUILDS) {
            Some(count) if count == baseline.rebuilds => {}
            Some(_) => self.record(Event::Interrupted(format!("node {host} has rebuilt its datastore"))),
            None => self.record(Event::Interrupted(format!("node {host} has no log"))),
        }
    }

    pub(super) fn check_kept_log(&mut self) -> Result<()> {
        for host in 0..self.baselines.len() {
            self.count_rebuilds(host);
            for sign in self.baselines[host].breaks(&self.hosts[host])? {
                self.record(Event::Interrupted(format!("node {host} {sign}")));
            }
        }
        Ok(())
    }

    /// Waits until a new cluster of the last release uses that release's newest version, as one in production does.
    pub(super) fn learn_previous_version(&mut self) -> Result<()> {
        let has_report = |host: &Host| host.metric("dynomite_log_has_leader") == Some(1);
        ensure!(wait_for(|| has_report(&self.hosts[0])), "the new cluster has no log");
        let version =
            self.hosts[0].metric(VERSION_MAX).with_context(|| format!("a node has no metric {VERSION_MAX}"))?;
        let is_used = || self.ring.members.iter().all(|host| self.hosts[*host].metric(VERSION) == Some(version));
        ensure!(wait_for(is_used), "the new cluster does not use version {version} of the log");
        self.previous_version = Some(version);
        Ok(())
    }

    pub(super) fn check_previous_version(&mut self) {
        for host in self.ring.members.clone() {
            let is_asked = self.hosts[host].node.is_up() && self.hosts[host].runs_upgraded_program();
            let version = is_asked.then(|| self.hosts[host].metric(VERSION));
            if let Some(version) = version.filter(|version| *version != self.previous_version) {
                self.record(Event::Interrupted(format!("node {host} uses version {version:?} too early")));
            }
        }
    }

    pub(super) fn await_newest_version(&mut self) {
        let is_newest = |host: &Host| {
            let version = host.metric(VERSION);
            version.is_some() && version == host.metric(VERSION_MAX)
        };
        self.await_nodes("does not use the newest version of the log", CONDITION_TIMEOUT, is_newest);
    }
}
