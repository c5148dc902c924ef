//! The interface between the workers and the writer: a call is a run of one client's requests for one shard.
//! A client has one call in progress for each shard, which keeps its requests in order. Simple runs of several clients share a call.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::{Moment, StageTimes};
use dynomite_protocol::Database;
use dynomite_ring::{PeerId, TokenSet};
use serde::{Deserialize, Serialize};

use crate::model::position::Vector;

/// The reply to a blocking command whose wait ends with the log. The command has taken nothing.
pub const ENDED: &[u8] = b"-ERR Dynomite: the cluster has changed to plain replication; send the command again\r\n";

/// Every call has passed its deadline after this time.
pub(crate) const CALL_LIFETIME: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Level {
    #[default]
    One,
    Quorum,
    /// A quorum of every datacenter.
    Everywhere,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The id of the shard. The writer sets it.
    pub shard: u64,
    pub level: Level,
    /// The number of the client's database.
    pub database: u8,
    /// The leader executes the call at `Level::One`, too.
    pub needs_leader: bool,
    pub has_writes: bool,
    /// A request deletes all keys.
    pub has_flush: bool,
    /// Scripts and learned commands reply in RESP3.
    pub is_resp3: bool,
    /// The client may cache the replies, so the replica must have every entry that the one of its rack has reported.
    pub is_cached: bool,
    /// A replica may have executed the call in vain. It may now keep a datastore busy until its deadline, and only replicas
    /// without void writes confirm it.
    pub is_repeated: bool,
    /// Requests in the clients' protocol. A transaction runs from MULTI to EXEC, and has one reply.
    pub frames: Bytes,
    /// The guards from the replies to WATCH. With them, `frames` is one transaction.
    pub guards: Vec<Guard>,
    /// A request runs a script or a function.
    pub has_scripts: bool,
    /// The texts for EVALSHA, as far as the client's node knows them.
    pub scripts: Vec<Arc<[u8]>>,
    /// `frames` is one blocking command.
    pub wait: Option<Wait>,
    /// The writer sets this when that command has found nothing, and so has its turn among the waiters.
    #[serde(skip)]
    pub has_turn: Option<Arc<OnceLock<()>>>,
    #[serde(skip)]
    pub barrier: Option<Barrier>,
    /// The client reads through the leader, so its reply need not wait for the datastore of its own node.
    #[serde(skip)]
    pub reads_by_leader: bool,
    /// The writes that its clients have made at `Level::One`. The leader waits for those of its shard.
    #[serde(skip)]
    pub follows: Vec<LastWrite>,
    /// The number of requests, if the call comes from a worker.
    #[serde(skip)]
    pub requests: u32,
    /// The number of further clients whose requests the call has. See `Failure::Unshared`.
    #[serde(skip)]
    pub sharers: u16,
    /// The arrival of its first request, if the call comes from a worker.
    #[serde(skip)]
    pub started: Option<Moment>,
    /// The call is a WAIT, whose client and time are in `wait`.
    #[serde(skip)]
    pub census: Option<Box<Census>>,
    /// The time limit in milliseconds, unless the call waits.
    pub timeout: u32,
}

impl Call {
    #[inline]
    pub(crate) fn database(&self) -> Database {
        Database::new(self.database).unwrap_or_default()
    }

    pub(crate) fn clients(&self) -> usize {
        1 + usize::from(self.sharers)
    }

    /// Returns true if the call may end as `Failure::Unshared`. The parts of a write would not know that they are repeated.
    pub(crate) fn may_be_unshared(&self) -> bool {
        self.sharers > 0 && !(self.is_repeated && self.has_writes)
    }

    pub(crate) fn report_turn(&self) {
        self.has_turn.iter().for_each(|has_turn| _ = has_turn.set(()));
    }

    /// Takes the time that has passed from the call's limit.
    pub(crate) fn shorten(&mut self, passed: Duration) {
        match &mut self.wait {
            Some(Wait { millis, .. }) => {
                *millis = millis.map(|millis| millis.saturating_sub(passed.as_millis() as u64));
            }
            None => self.timeout = self.timeout.saturating_sub(passed.as_millis() as u32),
        }
    }
}

/// A call that goes through one peer in each shard, and succeeds when that peer's datastore has all that the leader had.
/// Its reply is the number of microseconds for which that datastore has had no void write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Barrier {
    pub peer: PeerId,
    /// The call waits for a reachable peer that cannot serve. Otherwise it fails at once if another replica can.
    pub is_patient: bool,
}

impl Barrier {
    pub(crate) const HERE: Barrier = Barrier { peer: PeerId::SELF, is_patient: false };
}

/// A call that counts the replicas which have logged a client's writes, apart from one. The shard with the fewest counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Census {
    /// The call waits until so many have them.
    pub wanted: usize,
    pub writes: Vec<LastWrite>,
}

/// The entries with a client's last write in one shard. A replica that has them has its earlier writes, too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastWrite {
    pub tokens: TokenSet,
    pub entries: Vector,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    /// The client's id at its node.
    pub client: u64,
    /// `None`: the client waits without a limit.
    pub millis: Option<u64>,
}

/// Shows later whether a watched key has been written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guard {
    pub(crate) key: Bytes,
    /// Identifies the table that watches the key.
    pub(crate) table: u64,
    pub(crate) since: u64,
    /// The moment of the key's deadline, by the clock of that table's process.
    pub(crate) expires: Option<u64>,
}

/// No table of `Watches` has this id.
const DELETIONS: u64 = u64::MAX;

impl Guard {
    /// Returns the guard of `replica::redis::late_deletions` for a key's name, and a time in milliseconds since 1970.
    pub fn deleted_at(name: &[u8], millis: u64) -> Guard {
        Guard { key: Bytes::copy_from_slice(name), table: DELETIONS, since: millis, expires: None }
    }

    pub(crate) fn deletion_time(&self) -> Option<u64> {
        (self.table == DELETIONS).then_some(self.since)
    }

    /// Returns true if the key was not written between two WATCHes.
    pub fn has_version_of(&self, other: &Guard) -> bool {
        (self.table, self.since, &self.key) == (other.table, other.since, &other.key)
    }

    pub fn key(&self) -> &[u8] {
        Database::of_name(&self.key).1
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replies {
    /// One reply in RESP for each request. See `memcached::reply_for_client`.
    ///
    /// If the cluster has several shards, the PUBLISH commands of the call's scripts follow the last reply.
    pub frames: Bytes,
    pub guards: Vec<Guard>,
    /// The datastore of the client's node lacks these writes until a barrier at `Level::One` has ended.
    #[serde(skip)]
    pub is_unapplied: bool,
    #[serde(skip)]
    pub last_writes: Vec<LastWrite>,
    #[serde(skip)]
    pub stages: StageTimes,
}

impl Replies {
    pub fn of(frames: impl Into<Bytes>) -> Replies {
        Replies { frames: frames.into(), ..Replies::default() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    /// No replica could execute the call. It was not executed.
    NoReplica,
    /// No leader was elected in time. The call was not executed.
    NoLeader,
    /// The call was not executed, because the log has no room.
    LogFull,
    /// The call was not executed, because the log's file cannot be written.
    DiskFailed,
    /// The call may have been executed.
    Unconfirmed,
    /// The call may have been executed.
    PeerLost,
    /// The call may have been executed.
    DatastoreLost,
    /// The call was not executed, because the replica does not serve its database.
    NoDatabase,
    /// The call was not executed, because the datastore of the leader cannot hold one of its keys.
    KeyRefused,
    /// The call may have been executed, and the log's file cannot be written.
    Unlogged,
    /// The call was not executed, because earlier writes are still on their way to the replicas.
    SlowLinks,
    /// The call was not executed, because no replica has a datastore that answers.
    NoDatastore,
    /// The call was not executed, because the datastores refuse the log's own commands.
    BatchRefused,
    /// The call was not executed, because the datastores lack data, or have wrong clocks. That includes entries which
    /// the call follows, and which the log has not got in time.
    DatastoreUnfit,
    /// The call was not executed, because it has waited in a replica's queue until its deadline.
    Lagging,
    /// The call was not executed, because the requests of one client would have delayed or failed those of the others. Its
    /// worker sends a call for each client instead.
    Unshared,
}

impl Failure {
    pub(crate) fn is_not_executed(self) -> bool {
        !matches!(self, Failure::Unconfirmed | Failure::PeerLost | Failure::DatastoreLost | Failure::Unlogged)
    }

    /// Returns true if the call was not executed, and a later attempt may succeed. The entries that the call follows
    /// may be lost for good.
    pub(crate) fn is_transient(self) -> bool {
        self.is_not_executed() && !matches!(self, Failure::NoDatabase | Failure::KeyRefused | Failure::DatastoreUnfit)
    }

    /// Returns a failure that leaves open whether the call was executed.
    pub(crate) fn or_unconfirmed(self) -> Failure {
        if self.is_not_executed() { Failure::Unconfirmed } else { self }
    }

    /// Returns the text of the error reply. It begins like the error of C Dynomite for the same cause.
    pub fn text(self) -> &'static str {
        match self {
            Failure::NoReplica => "Peer: Peer Node is not connected (no replica of the key can serve)",
            Failure::NoLeader => "Dynomite: Failed to achieve Quorum (the replicas of the key have no leader)",
            Failure::LogFull => {
                "Dynomite: The replication log is full (log_bytes_max, or the disk), so nothing is executed"
            }
            Failure::DiskFailed => "Dynomite: The replication log cannot be written, so nothing is executed",
            Failure::Unlogged => {
                "Dynomite: The replication log cannot be written, and the request may still take effect"
            }
            Failure::Unconfirmed => "Dynomite: Failed to achieve Quorum (the request is not confirmed)",
            Failure::SlowLinks => {
                "Dynomite: The links to the replicas are busy with earlier writes, so nothing is executed"
            }
            Failure::PeerLost => "Peer: Peer Node refused connection",
            Failure::DatastoreLost => "Storage: Datastore refused connection",
            Failure::NoDatastore => "Storage: Datastore refused connection (no datastore of the key answers)",
            Failure::BatchRefused => {
                "Storage: The datastores refuse the commands of the replication log, so nothing is executed"
            }
            Failure::DatastoreUnfit => {
                "Storage: No datastore of the key is complete and current, so nothing is executed"
            }
            Failure::Lagging | Failure::Unshared => {
                "Storage: The datastore is busy or lacks earlier writes, so nothing is executed"
            }
            Failure::KeyRefused => "Dynomite: The leader's datastore refuses the value of a key; see that node's log",
            Failure::NoDatabase => {
                "Dynomite: A replica does not serve this database; give all nodes the same `databases`"
            }
        }
    }
}

pub type Outcome = Result<Replies, Failure>;

/// The worker that waits for a call, and its own number for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    pub worker: u32,
    pub number: u64,
}

/// A message from a worker to the writer.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all are calls, and a box would cost each one an allocation")]
pub enum Submission {
    /// The keys of the call have these tokens.
    Call(Caller, Call, TokenSet),
    /// Ends the wait of a client. The caller gets the reply to CLIENT UNBLOCK.
    Unblock { caller: Option<Caller>, client: u64, with_error: bool },
    /// SCRIPT FLUSH.
    ForgetScripts,
}

impl Submission {
    /// Returns the worker that waits for an answer.
    pub fn caller(&self) -> Option<Caller> {
        match self {
            Submission::Call(caller, ..) => Some(*caller),
            Submission::Unblock { caller, .. } => *caller,
            Submission::ForgetScripts => None,
        }
    }
}
