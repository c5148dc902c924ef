//! Gives this node's datastore all keys of its range as a rack has them that has missed nothing: SCAN there, DUMP and RESTORE of what differs.
//! Owns: which keys are copied, and the progress.

use dynomite_state::DatastoreFault;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_protocol::Database;
use dynomite_protocol::Key;
use dynomite_ring::{PeerId, Place, Topology};
use dynomite_state::{JobKind, Missed, MissingData, UnknownCause};

use super::absence::has_c;
use super::compare::{expires, is_compared, is_partial, shown};
use super::copy::string;
use super::pass::{Pass, in_order, named, other_racks};
use super::restarts::{RECENT_SECONDS, run_id, uptime};
use super::session::HealingSession;
use crate::environment::Environment;
use crate::member_calls::list_hints;

/// Times to live that differ by less count as equal, in milliseconds: the two datastores are not asked at the same moment.
const EXPIRY_TOLERANCE: u64 = 1000;
/// A key that the datastore has while it gets the keys that it lacks. A node that finds it at its start goes on with that.
pub const INCOMPLETE: &str = "dyn_o_mite:incomplete";
const LOG_PERIOD: Duration = Duration::from_secs(10);
/// A rack for which there are more hints is no source.
const HINTED_MAX: usize = 1000;
/// Keys that a merge remembers. Further ones may be copied several times.
const MERGED_MAX: usize = 500_000;

/// Another rack from which this node can get all its keys.
pub struct SourceRack {
    /// Those that have keys of this node.
    nodes: BTreeSet<PeerId>,
    /// The few keys of which it has missed writes itself. It may need this node for them, so neither must wait for the other.
    hinted: BTreeSet<Key>,
}

/// The `run_id` of the datastore of each source.
type Runs = BTreeMap<PeerId, Option<String>>;

/// Lets the log's writer rebuild the datastore, and waits until it has.
pub fn by_log(environment: &dyn Environment) -> Result<(), String> {
    if !environment.rebuild_by_log() {
        return Err("no other replica is reachable and complete, or each one still copies missed keys".to_owned());
    }
    let shared = environment.shared();
    while shared.datastore.has(DatastoreFault::Log) && !shared.node.is_leaving() {
        environment.sleep(crate::runner::PERIOD);
    }
    Ok(())
}

impl HealingSession<'_> {
    /// Returns the racks that can be a source, the nearest first. `doubtful`: these nodes are none, unless there is only one other rack.
    pub(crate) fn source_racks(&mut self, doubtful: &BTreeSet<PeerId>) -> Result<Vec<SourceRack>, String> {
        let (topology, hints) = (self.environment.topology(), &self.environment.shared().hints);
        let (mut readable, others, mut racks) = (self.readable(&topology), other_racks(&topology), Vec::new());
        readable.retain(|peer| others.len() == 1 || !doubtful.contains(peer));
        for nodes in others.into_iter().filter(|nodes| !nodes.is_empty() && nodes.is_subset(&readable)) {
            let mut lists = Vec::new();
            for place in nodes.iter().filter_map(|peer| topology.node(*peer)).map(Place::of) {
                lists.extend(list_hints(&mut self.members, &place, HINTED_MAX)?);
                lists.push((hints.backlog(&place), hints.some(&place, HINTED_MAX)));
            }
            if lists.iter().all(|(backlog, _)| !backlog.needs_rebuild() && backlog.keys <= HINTED_MAX) {
                let is_own = |key: &Key| in_order(&topology, self.environment.token(key)).contains(&PeerId::SELF);
                racks.push(SourceRack {
                    nodes,
                    hinted: lists.into_iter().flat_map(|(_, keys)| keys).filter(is_own).collect(),
                });
            }
            // `proves_deletions` needs two.
            if racks.len() == 2 {
                break;
            }
        }
        Ok(racks)
    }

    /// Returns true if another rack has all writes of the keys of this node.
    pub(crate) fn has_complete_rack(&mut self) -> Result<bool, String> {
        Ok(self.source_racks(&BTreeSet::new())?.iter().any(|rack| rack.hinted.is_empty()))
    }

    /// Returns true if keys that the first of these racks lacks were deleted, and not lost: it has most keys, and there is a second one, or
    /// its datastores were running long before that of this node. `is_restarted`: otherwise that time does not matter.
    pub(crate) fn proves_deletions(&mut self, racks: &[SourceRack], is_restarted: bool) -> Result<bool, String> {
        let Some(SourceRack { nodes, .. }) = racks.first() else { return Ok(false) };
        let mut uptime_of = |peer| uptime(self.node(peer)?).map_err(|error| named(peer, &error));
        let long_before = uptime_of(PeerId::SELF)?.saturating_add(RECENT_SECONDS);
        let mut is_older = true;
        for peer in nodes {
            is_older &= uptime_of(*peer)? > long_before;
        }
        Ok((racks.len() > 1 || is_older || !is_restarted) && self.have_enough(nodes)?)
    }

    /// Returns how many keys were copied, or `None` if some could not be. `deletes`: also removes keys that the rack does not have.
    pub fn rebuild(&mut self, rack: SourceRack, pass: Pass<'_>, deletes: bool) -> Result<Option<usize>, String> {
        let (SourceRack { nodes: sources, hinted }, topology) = (rack, self.environment.topology());
        let runs = self.runs_of(sources.iter().copied())?;
        // This node's own keys come first, while they are few.
        let (mut scanned, served) =
            (Vec::from_iter(deletes.then_some((PeerId::SELF, Database::FIRST))), self.own.databases());
        // Plain replication writes only the first database, but the others have keys from a time with the log or with one rack.
        for &source in &sources {
            let databases = self.node(source)?.readable_of(served).map_err(|error| named(source, &error))?;
            scanned.extend(databases.into_iter().map(|database| (source, database)));
        }
        let size = |&(peer, database)| self.node(peer).ok()?.within(database, |node| Ok(node.key_count())).ok()?;
        let all = scanned.iter().filter_map(size).sum();
        let shared = self.environment.shared();
        if all > 0 && (shared.lacks(MissingData::Keys) || shared.lacks(MissingData::Lost)) {
            // A datastore that refuses it refuses the keys as well.
            let _ = self.own.ask(&["SET", INCOMPLETE, "1"]);
        }
        let mut progress = RebuildProgress::begin(self.environment, JobKind::Compare, all);
        progress.copied += self.copy(&Vec::from_iter(hinted))?;
        for from in scanned {
            self.compare_keys_of(from, &runs, &topology, pass, &mut progress)?;
        }
        self.check_runs(&runs)?;
        Ok((self.may_go_on() && self.postponed.is_empty()).then_some(progress.copied))
    }

    /// Does the same because an operator says that this datastore is wrong. It has a hint for unknown keys meanwhile, so that no node copies
    /// from it, and this one goes on after a crash.
    pub(crate) fn rebuild_on_demand(&mut self, rack: SourceRack, pass: Pass<'_>) -> Result<Option<usize>, String> {
        let (hints, now) = (&self.environment.shared().hints, self.environment.wall_millis());
        hints.add([(Arc::new(self.place.clone()), Missed::Unknown(UnknownCause::LostData))], now);
        let copied = self.rebuild(rack, pass, true);
        hints.remove_unknown(&self.place, now);
        copied
    }

    /// Does the same if every rack has missed writes, as after a long partition. A key that differs from any rack is copied from a replica
    /// that has all its writes. Only then this node may count as complete, because the others will be rebuilt from it.
    pub fn merge(&mut self, pass: Pass<'_>) -> Result<Option<usize>, String> {
        let racks = other_racks(&self.environment.topology());
        if !racks.iter().flatten().all(|peer| self.reaches(*peer) && self.is_source(*peer)) {
            return Ok(None);
        }
        self.merged = Some(BTreeSet::new());
        let racks = racks.into_iter().map(|nodes| SourceRack { nodes, hinted: BTreeSet::new() });
        let copied = racks.map(|rack| self.rebuild(rack, pass, true)).sum();
        self.merged = None;
        copied
    }

    fn runs_of(&mut self, sources: impl Iterator<Item = PeerId>) -> Result<Runs, String> {
        sources.map(|peer| Ok((peer, run_id(self.node(peer)?).map_err(|error| named(peer, &error))?))).collect()
    }

    /// The link to a source outlasts a restart of its datastore, which may then have fewer or older keys.
    fn check_runs(&mut self, runs: &Runs) -> Result<(), String> {
        match self.runs_of(runs.keys().copied())? == *runs {
            true => Ok(()),
            false => Err("the datastore of a source was restarted".to_owned()),
        }
    }

    /// Reads the names of keys at `from`, and copies those that differ between this node and the sources.
    fn compare_keys_of(
        &mut self,
        (from, database): (PeerId, Database),
        sources: &Runs,
        topology: &Topology,
        pass: Pass<'_>,
        progress: &mut RebuildProgress<'_>,
    ) -> Result<(), String> {
        let (mut cursor, count) = (b"0".to_vec(), pass.step(self.round_trip));
        while self.may_go_on() {
            let step = self.begin_step();
            let (next, keys) =
                self.node(from)?.scan_in(database, &cursor, &count).map_err(|error| named(from, &error))?;
            self.check_runs(sources)?;
            progress.scanned += keys.len() as u64;
            let mut by_source: BTreeMap<PeerId, Vec<Key>> = BTreeMap::new();
            for key in keys.into_iter().filter(|key| is_compared(key)) {
                let replicas = in_order(topology, self.environment.token(&key));
                let source = replicas.iter().find(|peer| sources.contains_key(peer));
                if let (true, Some(source)) = (replicas.contains(&PeerId::SELF), source) {
                    by_source.entry(*source).or_default().push(key.into_boxed_slice());
                }
            }
            for (source, keys) in by_source {
                progress.copied += self.copy_differing(source, keys, from == PeerId::SELF)?;
            }
            progress.show();
            if next == b"0" {
                break;
            }
            cursor = next;
            self.rest(step, pass, &mut || true);
        }
        Ok(())
    }

    /// Returns how many were copied. `trusts_digests`: keys with equal digests are left alone, because they are looked at again.
    fn copy_differing(&mut self, source: PeerId, keys: Vec<Key>, trusts_digests: bool) -> Result<usize, String> {
        let stats = self.environment.stats();
        stats.add(Stat::keys_compared, keys.len() as u64);
        let (own, theirs) = (self.digests(PeerId::SELF, &keys)?, self.digests(source, &keys)?);
        let (mut differing, mut partial, mut expiring) = (Vec::new(), Vec::new(), Vec::new());
        for (key, (own, theirs)) in keys.into_iter().zip(own.iter().zip(&theirs)) {
            if own != theirs {
                differing.push(key);
            } else if !trusts_digests && is_partial(own) {
                partial.push(key);
            } else if !trusts_digests && expires(own) {
                expiring.push(key);
            }
        }
        let times =
            self.times_to_live(PeerId::SELF, &expiring)?.into_iter().zip(self.times_to_live(source, &expiring)?);
        let expiring = expiring.into_iter().zip(times);
        differing
            .extend(expiring.filter(|(_, (own, theirs))| own.abs_diff(*theirs) > EXPIRY_TOLERANCE).map(|(key, _)| key));
        // Its source was chosen among all replicas, so a second pause of its writes would change nothing.
        if let Some(merged) = &mut self.merged {
            differing.retain(|key| !merged.contains(key));
            merged.extend(differing.iter().take(MERGED_MAX - merged.len()).cloned());
        }
        stats.add(Stat::keys_differing, differing.len() as u64);
        if has_c(self.environment) {
            // The digest of a large key has its length and its ends, which show a lost write of most types.
            differing.append(&mut partial);
            let copied = self.copy(&differing)?;
            return self.confirm_copies(source, differing).map(|()| copied);
        }
        let mut copied = self.copy(&differing)?;
        for key in &partial {
            // It is probably equal, so it gets no hint, and does not keep the node from being read.
            if let Err((why, _)) = self.copy_until_failure(&mut std::slice::from_ref(key), &mut copied) {
                tracing::warn!("the large key \"{}\" may differ, and was not copied: {why}", shown(key));
                self.reconnect()?;
            }
        }
        Ok(copied)
    }

    fn times_to_live(&mut self, peer: PeerId, keys: &[Key]) -> Result<Vec<i64>, String> {
        // The keys are from one step of a scan.
        let Some((database, _)) = keys.first().map(|name| Database::of_name(name)) else { return Ok(Vec::new()) };
        let commands: Vec<Vec<&[u8]>> = keys.iter().map(|key| vec![&b"PTTL"[..], Database::of_name(key).1]).collect();
        let frames =
            self.node(peer)?.within(database, |node| node.ask_many(&commands)).map_err(|error| named(peer, &error))?;
        let millis = |frame: &Vec<u8>| String::from_utf8(string(frame).ok()??).ok()?.parse().ok();
        frames.iter().map(millis).collect::<Option<_>>().ok_or_else(|| "a datastore refuses PTTL".to_owned())
    }
}

/// Shows how far the copy is.
pub struct RebuildProgress<'a> {
    job: JobKind,
    is_counted: bool,
    environment: &'a dyn Environment,
    started: Moment,
    logged: Moment,
    /// Keys to scan.
    all: u64,
    pub scanned: u64,
    pub copied: usize,
}

impl RebuildProgress<'_> {
    pub fn begin(environment: &dyn Environment, job: JobKind, all: u64) -> RebuildProgress<'_> {
        // The thread of a join or a transfer counts itself.
        let is_counted = environment.stats().get(Stat::filling) == 0;
        environment.stats().add(Stat::filling, is_counted.into());
        let now = environment.now();
        RebuildProgress { job, is_counted, environment, started: now, logged: now, all, scanned: 0, copied: 0 }
    }

    pub fn show(&mut self) {
        let (stats, now, keys) = (self.environment.stats(), self.environment.now(), self.copied as u64);
        let millis = (now.since(self.started).as_millis() as u64).max(1);
        let percent = (self.scanned * 100 / self.all.max(1)).min(100);
        let (rate, left) =
            (keys * 1000 / millis, self.all.saturating_sub(self.scanned) * millis / self.scanned.max(1) / 1000);
        stats.set(Stat::fill_percent, percent);
        self.environment.shared().jobs.set_percent(self.job, percent);
        stats.set(Stat::fill_keys, keys);
        stats.set(Stat::fill_keys_per_second, rate);
        stats.set(Stat::fill_seconds_left, left);
        if now.since(self.logged) > LOG_PERIOD {
            self.logged = now;
            tracing::info!("filling: {percent} %, {keys} keys copied, {rate} keys/s, {left} s left");
        }
    }
}

impl Drop for RebuildProgress<'_> {
    fn drop(&mut self) {
        self.environment.stats().sub(Stat::filling, self.is_counted.into());
    }
}
