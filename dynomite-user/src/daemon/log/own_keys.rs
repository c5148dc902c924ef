//! Gives the cluster the keys that a node has written as a plain node, after it had started empty and alone.
//!
//! The writer takes these keys for foreign, leaves the datastore alone, and passes calls to other replicas. So each key is
//! restored through the log as a client would do it, and then the datastore is rebuilt. No order is known between a key's value
//! here and another one in the cluster. If there is such a key, nothing is deleted, and an operator decides.
//!
//! Clients wait meanwhile. Otherwise their next write would find no key in the cluster, and would create another value.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::channel;
use std::time::Duration;

use dynomite_base::lock;
use dynomite_log::Value;
use dynomite_log::call::{Call, Caller, Level, Submission};
use dynomite_mode::LogView;
use dynomite_protocol::Database;
use dynomite_protocol::resp::encode;
use dynomite_replication::{Conversation, Environment as _};
use dynomite_ring::{Shards, TokenSet};
use dynomite_state::Phase;

use crate::daemon::cluster::Cluster;
use crate::log_writer::Command;

/// Stands for this thread in a `Caller`.
pub const WORKER: u32 = u32::MAX - 1;
const POLL: Duration = Duration::from_millis(20);
const RETRY: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const SCAN_STEP: &str = "200";
/// A call takes no further key beyond this size.
const CALL_BYTES: usize = 1 << 20;
/// So many keys are named in the node's log.
const NAMED_MAX: u64 = 100;

struct Merge {
    cluster: Arc<Cluster>,
    view: LogView,
    calls: u64,
    conflicts: u64,
}

/// A key with the arguments of its RESTORE.
struct Dumped {
    key: Vec<u8>,
    deadline: String,
    dump: Vec<u8>,
}

/// Returns at once. The merge begins when a writer has found the keys.
pub fn merge(cluster: Arc<Cluster>, view: LogView) {
    view.merges_keys.store(true, Ordering::Relaxed);
    cluster.shared().fence.change(|fence| fence.merging_since = Some(cluster.now()));
    let mut merge = Merge { cluster: cluster.clone(), view: view.clone(), calls: 0, conflicts: 0 };
    let run = move || {
        merge.run();
        admit_clients(&merge.cluster);
        merge.view.merges_keys.store(false, Ordering::Relaxed);
    };
    if let Err(error) = std::thread::Builder::new().name("own-keys".to_owned()).spawn(run) {
        tracing::warn!("the keys that this node has written alone are not merged: {error}");
        admit_clients(&cluster);
        view.merges_keys.store(false, Ordering::Relaxed);
    }
}

fn admit_clients(cluster: &Cluster) {
    cluster.shared().fence.change(|fence| fence.merging_since = None);
}

impl Merge {
    fn is_foreign(&self) -> bool {
        self.cluster.shared().mode.phase() == Phase::Log && lock(&self.view.status).has_foreign_keys
    }

    fn run(&mut self) {
        while !self.is_foreign() {
            let is_ready = {
                let status = lock(&self.view.status);
                status.shards > 0 && status.obstacle.is_none()
            };
            if is_ready || self.cluster.shared().mode.phase() == Phase::Plain {
                return;
            }
            std::thread::sleep(POLL);
        }
        while let Err(error) = self.send_all() {
            tracing::debug!("the keys that this node has written alone are not merged yet: {error}");
            std::thread::sleep(RETRY);
            if !self.is_foreign() {
                return;
            }
        }
        admit_clients(&self.cluster);
        if self.conflicts > 0 {
            return tracing::error!(
                "the cluster has got the keys that this node has written alone, except {} for which it has other values; \
                 `dynomite admin rebuild` deletes those here",
                self.conflicts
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
        self.conflicts = 0;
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
        let restores =
            dumped.iter().map(|one| [&b"RESTORE"[..], &one.key, one.deadline.as_bytes(), &one.dump, b"ABSTTL"]);
        let replies = self.call(database, true, restores)?;
        let shards = Shards::of(&self.cluster.topology());
        for (one, reply) in dumped.iter().zip(Value::of(&replies).list()) {
            if !matches!(reply, Value::Line(b"+OK\r\n")) && !self.has_equal(database, one)? {
                self.conflicts += 1;
                if self.conflicts <= NAMED_MAX {
                    let (key, number) = (one.key.escape_ascii(), database.number());
                    tracing::warn!("the cluster does not take this node's value of '{key}' in database {number}");
                }
            } else if !shards.is_own(shards.of_token(self.cluster.token(&one.key))) {
                // A rebuild deletes only keys of this node's shards.
                own.ask(&[&b"UNLINK"[..], &one.key])?;
            }
        }
        Ok(())
    }

    fn has_equal(&mut self, database: Database, one: &Dumped) -> io::Result<bool> {
        let replies = self.call(database, false, [[&b"DUMP"[..], &one.key]])?;
        Ok(Value::of(&replies).texts() == [&one.dump[..]])
    }

    /// Executes commands at `dc_quorum`, and returns their replies as one array.
    fn call<'a, const WORDS: usize>(
        &mut self,
        database: Database,
        has_writes: bool,
        commands: impl IntoIterator<Item = [&'a [u8]; WORDS]>,
    ) -> io::Result<Vec<u8>> {
        // After an operator's rebuild the datastore has the cluster's keys.
        let log = self.cluster.log.as_ref().filter(|_| self.is_foreign()).ok_or(io::ErrorKind::Interrupted)?;
        let (mut frames, mut replies) = (Vec::new(), Vec::new());
        let count = commands.into_iter().inspect(|words| encode::command(words, &mut frames)).count();
        encode::array_head(count, &mut replies);
        if count == 0 {
            return Ok(replies);
        }
        let call = Call {
            level: Level::Quorum,
            database: database.number(),
            needs_leader: true,
            has_writes,
            frames: frames.into(),
            timeout: CALL_TIMEOUT.as_millis() as u32,
            ..Call::default()
        };
        self.calls += 1;
        let (caller, (sender, answer)) = (Caller { worker: WORKER, number: self.calls }, channel());
        *lock(&self.cluster.news.own_call) = Some((caller.number, sender));
        log.send(Command::Submit(vec![Submission::Call(caller, call, TokenSet::all())]));
        let outcome = answer.recv_timeout(2 * CALL_TIMEOUT).map_err(io::Error::other)?;
        replies.extend_from_slice(&outcome.map_err(|failure| io::Error::other(failure.text()))?.frames);
        // If only some shards fail, their requests get the error.
        let is_failure = |reply: &Value<'_>| matches!(reply, Value::Line(line) if ["-ERR Dynomite:", "-ERR Peer:", "-ERR Storage:"].iter().any(|start| line.starts_with(start.as_bytes())));
        match Value::of(&replies).list().iter().any(is_failure) {
            true => Err(io::Error::other("a shard cannot serve")),
            false => Ok(replies),
        }
    }
}

/// Dumps keys until they fill a call. It skips those that have expired.
fn dump_some(own: &mut Conversation, keys: &mut impl Iterator<Item = Vec<u8>>) -> io::Result<Vec<Dumped>> {
    let (mut dumped, mut bytes) = (Vec::new(), 0);
    while bytes < CALL_BYTES
        && let Some(key) = keys.next()
    {
        let deadline = own.ask(&[&b"PEXPIRETIME"[..], &key])?;
        own.send(&[&b"DUMP"[..], &key])?;
        match Value::of(&own.receive_frame()?) {
            Value::Text(dump) => {
                bytes += dump.len();
                let deadline = if deadline.starts_with('-') { "0".to_owned() } else { deadline };
                dumped.push(Dumped { key, deadline, dump: dump.to_vec() });
            }
            Value::Null => {}
            _ => return Err(io::Error::other("the datastore refuses DUMP")),
        }
    }
    Ok(dumped)
}
