//! Gives the cluster the deletions and the keys that a node has written as a plain node, after it had started empty and alone.
//!
//! The writer takes these keys for foreign, leaves the datastore alone, and passes calls to other replicas. So each key is
//! restored through the log as a client would do it, and then the datastore is rebuilt. No order is known between a key's value
//! here and another one in the cluster. If there is such a key, nothing is deleted, and an operator decides.
//!
//! The deletions go first, because the datastore has what clients have written behind them. They have times, so the leader's log
//! can show whether the cluster has written the key later. Otherwise the key stays, and `admin check` names it.
//!
//! Clients wait meanwhile. Otherwise their next write would find no key in the cluster, and would create another value.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dynomite_base::lock;
use dynomite_base::stats::render::Section;
use dynomite_log::call::Guard;
use dynomite_log::{Value, WRITTEN_LATER};
use dynomite_mode::LogView;
use dynomite_protocol::Database;
use dynomite_replication::{Conversation, Environment as _};
use dynomite_ring::{Shards, TokenSet};
use dynomite_state::Phase;
use dynomite_state::lone_writes::{Deletion, describe, is_key};

use super::lone_note;
use super::own_calls::{Dumped, dump_some, execute};
use crate::daemon::cluster::Cluster;

const POLL: Duration = Duration::from_millis(20);
const RETRY: Duration = Duration::from_millis(500);
const SCAN_STEP: &str = "200";
/// The leader searches its log once for so many deletions.
const DELETIONS_MAX: usize = 1000;
/// So many keys with other values are named in the node's log, and so many of them and of the deletions by `admin check`.
const NAMED_MAX: u64 = 100;
const REPORTED_MAX: usize = 10;

struct Merge {
    cluster: Arc<Cluster>,
    view: LogView,
    /// The number of keys for which the cluster has other values, and the names of the first ones.
    conflicts: (u64, Vec<Vec<u8>>),
}

/// Returns at once. The merge begins when the node has the log. `is_certain`: false if the datastore has yet to say whether
/// the node has begun alone.
pub fn merge(cluster: Arc<Cluster>, view: LogView, is_certain: bool) {
    let mut merge = Merge { cluster: cluster.clone(), view: view.clone(), conflicts: Default::default() };
    merge.hold_clients(is_certain);
    let run = move || {
        if is_certain || merge.awaits_note() {
            merge.run();
        }
        merge.hold_clients(false);
    };
    if let Err(error) = std::thread::Builder::new().name("own-keys".to_owned()).spawn(run) {
        tracing::warn!("the keys that this node has written alone are not merged: {error}");
        admit_clients(&cluster);
        view.merges_keys.store(false, Ordering::Relaxed);
    }
}

/// Adds the writes that the cluster has not taken.
pub fn report(cluster: &Cluster, section: &mut Section) {
    let state = cluster.shared().lone_writes.state();
    let list = |count: u64, names: Vec<&[u8]>| {
        let named: Vec<String> = names.into_iter().take(REPORTED_MAX).map(describe).collect();
        let more = count.saturating_sub(named.len() as u64);
        named.join(", ") + &if more > 0 { format!(" and {more} more") } else { String::new() }
    };
    let (count, names) = &state.conflicts;
    if *count > 0 {
        let names = list(*count, names.iter().map(Vec::as_slice).collect());
        section.text("unmerged_keys", "keys that this node has written alone, and that have other values", names);
        section.rare();
    }
    let deletions: Vec<&[u8]> = state.unmerged().collect();
    if !deletions.is_empty() {
        let names = list(deletions.len() as u64, deletions);
        section.text("unmerged_deletions", "deletions that this node has served alone, and the cluster lacks", names);
        section.rare();
    }
}

fn admit_clients(cluster: &Cluster) {
    let fence = &cluster.shared().fence;
    if fence.state().merging_since.is_some() {
        fence.change(|fence| fence.merging_since = None);
    }
}

impl Merge {
    fn hold_clients(&self, holds: bool) {
        self.view.merges_keys.store(holds, Ordering::Relaxed);
        match holds {
            true => self.cluster.shared().fence.change(|fence| fence.merging_since = Some(self.cluster.now())),
            false => admit_clients(&self.cluster),
        }
    }

    fn has_log(&self) -> bool {
        self.cluster.shared().mode.phase() == Phase::Log
    }

    fn is_foreign(&self) -> bool {
        self.has_log() && lock(&self.view.status).has_foreign_keys
    }

    fn is_ready(&self) -> bool {
        let status = lock(&self.view.status);
        status.shards > 0 && status.obstacle.is_none()
    }

    /// Returns false if the node becomes plain first.
    fn wait_until(&self, period: Duration, mut is_done: impl FnMut(&Merge) -> bool) -> bool {
        while self.cluster.shared().mode.phase() != Phase::Plain {
            if is_done(self) {
                return true;
            }
            std::thread::sleep(period);
        }
        false
    }

    /// Returns true if the datastore, once it answers, says that the node has begun alone.
    fn awaits_note(&self) -> bool {
        let has_begun_alone = |merge: &Merge| lone_note::has_begun_alone(&merge.cluster);
        let merges =
            self.wait_until(RETRY, |merge| has_begun_alone(merge).is_some()) && has_begun_alone(self) == Some(true);
        self.hold_clients(merges);
        merges
    }

    fn run(&mut self) {
        if !self.wait_until(POLL, Merge::has_log) {
            return;
        }
        while let Err(error) = self.send_deletions() {
            tracing::debug!("the deletions that this node has served alone are not merged yet: {error}");
            if self.is_ready() {
                admit_clients(&self.cluster);
            }
            std::thread::sleep(RETRY);
            if !self.has_log() {
                return;
            }
        }
        if self.wait_until(POLL, |merge| merge.is_foreign() || merge.is_ready()) && self.is_foreign() {
            self.send_keys();
        }
        self.hold_clients(false);
        if self.wait_until(RETRY, Merge::is_ready) {
            lone_note::end(&self.cluster);
        }
    }

    fn send_deletions(&self) -> io::Result<()> {
        let cluster = self.cluster.clone();
        let lone_writes = &cluster.shared().lone_writes;
        let mut open: Vec<(Vec<u8>, Deletion)> = lone_writes.state().deletions.clone().into_iter().collect();
        open.retain(|(_, deletion)| *deletion != Deletion::Unmerged);
        let database_of = |(name, _): &(Vec<u8>, Deletion)| Database::of_name(name).0;
        for some in
            open.chunk_by(|one, next| database_of(one) == database_of(next)).flat_map(|run| run.chunks(DELETIONS_MAX))
        {
            let unmerged = self.delete(database_of(&some[0]), some)?;
            for name in unmerged.iter().take(NAMED_MAX as usize) {
                tracing::warn!("the cluster does not take this node's deletion: {}", describe(name));
            }
            lone_writes.change(|state| {
                some.iter().for_each(|(name, _)| _ = state.deletions.remove(name));
                state.deletions.extend(unmerged.iter().map(|name| (name.to_vec(), Deletion::Unmerged)));
                state.is_rewritten = true;
            });
        }
        Ok(())
    }

    /// Returns the names of the deletions that an operator must judge.
    fn delete<'a>(&self, database: Database, all: &'a [(Vec<u8>, Deletion)]) -> io::Result<Vec<&'a [u8]>> {
        let key = |name: &'a [u8]| Database::of_name(name).1;
        let (keys, others): (Vec<_>, Vec<_>) = all.iter().partition(|(name, _)| is_key(name));
        let mut unmerged: Vec<&[u8]> = others.into_iter().map(|(name, _)| &name[..]).collect();
        let found = execute(
            &self.cluster,
            (database, TokenSet::all()),
            (false, Vec::new()),
            keys.iter().map(|(name, _)| [&b"EXISTS"[..], key(name)]),
        )?;
        let (has_wrong_clock, mut timed) = (lock(&self.view.status).has_wrong_clock, Vec::new());
        for ((name, deletion), found) in keys.into_iter().zip(Value::of(&found).list()) {
            match deletion {
                _ if found.integer() == Some(0) => {}
                Deletion::Whole(millis) if !has_wrong_clock => timed.push((&name[..], *millis)),
                _ => unmerged.push(name),
            }
        }
        let guards = timed.iter().map(|(name, millis)| Guard::deleted_at(name, *millis)).collect();
        let replies = execute(
            &self.cluster,
            (database, TokenSet::all()),
            (true, guards),
            timed.iter().map(|(name, _)| [&b"UNLINK"[..], key(name)]),
        )?;
        let replies = Value::of(&replies);
        for (at, (name, _)) in timed.iter().enumerate() {
            match replies.list().get(at) {
                Some(Value::Line(WRITTEN_LATER)) => tracing::debug!("the cluster has written {} later", describe(name)),
                Some(reply) if reply.integer().is_some() => {}
                _ => unmerged.push(name),
            }
        }
        Ok(unmerged)
    }

    fn send_keys(&mut self) {
        while let Err(error) = self.send_all() {
            tracing::debug!("the keys that this node has written alone are not merged yet: {error}");
            std::thread::sleep(RETRY);
            if !self.is_foreign() {
                return;
            }
        }
        admit_clients(&self.cluster);
        if self.conflicts.0 > 0 {
            self.cluster.shared().lone_writes.state().conflicts = self.conflicts.clone();
            return tracing::error!(
                "the cluster has got the keys that this node has written alone, except {} for which it has other values; \
                 `dynomite admin rebuild` deletes those here",
                self.conflicts.0
            );
        }
        tracing::info!("the cluster has got all keys that this node has written alone");
        while self.is_foreign() && !self.cluster.rebuild_by_log() {
            std::thread::sleep(RETRY);
        }
        // The status follows later, and must not ask an operator for the same order.
        std::thread::sleep(RETRY);
    }

    fn send_all(&mut self) -> io::Result<()> {
        let mut own = self.cluster.datastore()?;
        self.conflicts = Default::default();
        own.send(&["FUNCTION", "LIST", "WITHCODE"])?;
        for library in Value::of(&own.receive_frame()?).list() {
            // The cluster keeps a library that it has.
            let code = library.list().last().and_then(Value::text).unwrap_or_default();
            self.call(Database::FIRST, true, [[&b"FUNCTION"[..], b"LOAD", code]])?;
        }
        for database in own.used_databases()? {
            own.select(database)?;
            let mut cursor = b"0".to_vec();
            loop {
                let (next, keys) = own.scan(&cursor, SCAN_STEP)?;
                let mut keys = keys.into_iter().peekable();
                while keys.peek().is_some() {
                    let dumped = dump_some(&mut own, &mut keys)?;
                    self.send(database, &dumped, &mut own)?;
                }
                if next == b"0" {
                    break;
                }
                cursor = next;
            }
        }
        Ok(())
    }

    fn send(&mut self, database: Database, dumped: &[Dumped], own: &mut Conversation) -> io::Result<()> {
        let replies = self.call(database, true, dumped.iter().map(Dumped::restore))?;
        let shards = Shards::of(&self.cluster.topology());
        for (one, reply) in dumped.iter().zip(Value::of(&replies).list()) {
            if !matches!(reply, Value::Line(b"+OK\r\n")) && !self.join_equal(database, one)? {
                self.conflicts.0 += 1;
                if self.conflicts.0 <= NAMED_MAX {
                    let name = database.name(&one.key).into_owned();
                    tracing::warn!("the cluster does not take this node's value of {}", describe(&name));
                    self.conflicts.1.push(name);
                }
            } else if !shards.is_own(shards.of_token(self.cluster.token(&one.key))) {
                // A rebuild deletes only keys of this node's shards.
                own.ask(&[&b"UNLINK"[..], &one.key])?;
            }
        }
        Ok(())
    }

    /// Returns true if the cluster has the same value. That then lives as long as the longer one of the two.
    fn join_equal(&self, database: Database, one: &Dumped) -> io::Result<bool> {
        let replies = self.call(database, false, [[&b"DUMP"[..], &one.key]])?;
        if Value::of(&replies).texts() != [&one.dump[..]] {
            return Ok(false);
        }
        match one.deadline.as_bytes() {
            b"0" => self.call(database, true, [[&b"PERSIST"[..], &one.key]])?,
            deadline => self.call(database, true, [[&b"PEXPIREAT"[..], &one.key, deadline, b"GT"]])?,
        };
        Ok(true)
    }

    /// Executes commands that depend on the datastore's keys. After an operator's rebuild it has those of the cluster.
    fn call<'a, const WORDS: usize>(
        &self,
        database: Database,
        has_writes: bool,
        commands: impl IntoIterator<Item = [&'a [u8]; WORDS]>,
    ) -> io::Result<Vec<u8>> {
        self.is_foreign().then_some(()).ok_or(io::ErrorKind::Interrupted)?;
        execute(&self.cluster, (database, TokenSet::all()), (has_writes, Vec::new()), commands)
    }
}
