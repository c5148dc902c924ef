//! Gives the log's writer calls that no client has made, one at a time, and reads keys of the datastore for them.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::time::Duration;

use dynomite_base::lock;
use dynomite_log::Value;
use dynomite_log::call::{Call, Caller, Guard, Level, Submission};
use dynomite_protocol::Database;
use dynomite_protocol::resp::encode;
use dynomite_replication::Conversation;
use dynomite_ring::TokenSet;

use crate::daemon::cluster::Cluster;
use crate::log_writer::Command;

/// Stands for the calling thread in a `Caller`.
pub const WORKER: u32 = u32::MAX - 1;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A call takes no further key beyond this size.
const CALL_BYTES: usize = 1 << 20;

static CALLS: AtomicU64 = AtomicU64::new(1);

/// A key with the arguments of its RESTORE.
pub struct Dumped {
    pub key: Vec<u8>,
    pub deadline: String,
    pub dump: Vec<u8>,
}

impl Dumped {
    /// Returns the command that creates the key unless it exists.
    pub fn restore(&self) -> [&[u8]; 5] {
        [b"RESTORE", &self.key, self.deadline.as_bytes(), &self.dump, b"ABSTTL"]
    }
}

/// Executes commands at `dc_quorum` in the shards of these tokens, and returns their replies as one array.
pub fn execute<'a, const WORDS: usize>(
    cluster: &Cluster,
    (database, tokens): (Database, TokenSet),
    (has_writes, guards): (bool, Vec<Guard>),
    commands: impl IntoIterator<Item = [&'a [u8]; WORDS]>,
) -> io::Result<Vec<u8>> {
    let log = cluster.log.as_ref().ok_or(io::ErrorKind::Interrupted)?;
    let (mut frames, mut replies) = (Vec::new(), Vec::new());
    let count = commands.into_iter().inspect(|words| encode::command(words, &mut frames)).count();
    if count == 0 {
        return Ok(b"*0\r\n".to_vec());
    }
    let call = Call {
        level: Level::Quorum,
        database: database.number(),
        needs_leader: true,
        has_writes,
        frames: frames.into(),
        guards,
        timeout: CALL_TIMEOUT.as_millis() as u32,
        ..Call::default()
    };
    let (caller, (sender, answer)) =
        (Caller { worker: WORKER, number: CALLS.fetch_add(1, Ordering::Relaxed) }, channel());
    *lock(&cluster.news.own_call) = Some((caller.number, sender));
    log.send(Command::Submit(vec![Submission::Call(caller, call, tokens)]));
    let outcome = answer.recv_timeout(2 * CALL_TIMEOUT).map_err(io::Error::other)?;
    let frames = outcome.map_err(|failure| io::Error::other(failure.text()))?.frames;
    encode::array_head(count, &mut replies);
    replies.extend_from_slice(&frames);
    // If only some shards fail, their requests get the error.
    let is_failure = |reply: &Value<'_>| matches!(reply, Value::Line(line) if ["-ERR Dynomite:", "-ERR Peer:", "-ERR Storage:"].iter().any(|start| line.starts_with(start.as_bytes())));
    match Value::of(&replies).list().iter().any(is_failure) {
        true => Err(io::Error::other("a shard cannot serve")),
        false => Ok(replies),
    }
}

/// Dumps keys until they fill a call. It skips those that have expired.
pub fn dump_some(own: &mut Conversation, keys: &mut impl Iterator<Item = Vec<u8>>) -> io::Result<Vec<Dumped>> {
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
