//! The commands with which nodes change the members: `REPLICAOF`, and the reports of `CLIENT TRACKING`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_embedded::redis::{Store as Data, scripts};
use dynomite_protocol::Kind;
use dynomite_protocol::resp::commands::find;
use dynomite_tests::resp::request;

use super::Store;
use crate::network::ConnId;
use crate::node::member_at;

/// A source takes this time for its snapshot.
const SNAPSHOT_TIME: Duration = Duration::from_millis(300);
const PORT: u16 = 6379;

#[derive(Default)]
pub struct Replication {
    /// Every write since the datastore was empty.
    stream: Vec<Vec<Vec<u8>>>,
    source: Option<Source>,
    /// The keys that have changed since each subscriber was last told.
    changed: BTreeMap<ConnId, BTreeSet<Vec<u8>>>,
}

struct Source {
    host: String,
    /// The snapshot is ready at this time. `None`: it is loaded.
    ready_at: Option<Moment>,
}

impl Replication {
    /// Returns the reply; `None`: it is none of these commands.
    pub fn execute(&mut self, conn: ConnId, words: &[&[u8]], now: Moment) -> Option<Vec<u8>> {
        match words {
            [b"REPLICAOF", b"NO", b"ONE"] => self.source = None,
            [b"REPLICAOF", host, _] => {
                self.source = Some(Source {
                    host: String::from_utf8_lossy(host).into_owned(),
                    ready_at: Some(now + SNAPSHOT_TIME),
                });
            }
            [b"SUBSCRIBE", _] => _ = self.changed.insert(conn, BTreeSet::new()),
            [b"PING"] => {
                let keys = std::mem::take(self.changed.get_mut(&conn)?);
                return Some(
                    [b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n", &request(keys)[..], b"+PONG\r\n"]
                        .concat(),
                );
            }
            _ => return None,
        }
        Some(b"+OK\r\n".to_vec())
    }
}

impl Store {
    /// Returns the datastore of the member with this number, for a run that changes the members.
    pub fn replicating(member: usize) -> Store {
        // Nodes tell datastores apart by `run_id`.
        Store { replication: Some(Replication::default()), run: 1000 * (1 + member as u32), ..Store::new() }
    }

    pub(super) fn record_write(&mut self, words: &[&[u8]]) {
        let Some(replication) = &mut self.replication else { return };
        if find(words[0]).is_some_and(|command| command.kind == Kind::Write && !command.runs_script()) {
            let keys = if matches!(words[0], b"DEL" | b"UNLINK") { &words[1..] } else { &words[1..2] };
            replication.changed.values_mut().for_each(|changed| changed.extend(keys.iter().map(|key| key.to_vec())));
            replication.stream.push(words.iter().map(|word| word.to_vec()).collect());
        }
    }

    pub(super) fn replication_info(&mut self, now: Moment) -> String {
        let Some(Replication { stream, source, .. }) = &self.replication else { return String::new() };
        let role = match source {
            None => format!("role:master\r\nmaster_repl_offset:{}", stream.len()),
            Some(Source { host, ready_at }) => {
                let status = if ready_at.is_none() { "up" } else { "down" };
                let link = format!("master_host:{host}\r\nmaster_port:{PORT}\r\nmaster_link_status:{status}");
                format!("role:slave\r\n{link}\r\nslave_repl_offset:{}", stream.len())
            }
        };
        format!("tcp_port:{PORT}\r\n{role}\r\ndb0:keys={}\r\n", self.keys(now).len())
    }

    /// Returns the member whose datastore this one follows.
    pub fn source(&self) -> Option<usize> {
        Some(member_at(&self.replication.as_ref()?.source.as_ref()?.host))
    }

    /// Loads the snapshot if it is ready, and executes the further writes of the source.
    pub fn follow(&mut self, source: &Store, now: Moment) -> Option<()> {
        let own = self.replication.as_mut()?;
        let ready_at = &mut own.source.as_mut()?.ready_at;
        if ready_at.is_some_and(|at| now < at) {
            return None;
        }
        if ready_at.take().is_some() {
            own.stream.clear();
            self.data = Data::default().knowing(scripts());
        }
        for words in &source.replication.as_ref()?.stream[own.stream.len()..] {
            self.ask(&words.iter().map(Vec::as_slice).collect::<Vec<_>>(), now);
        }
        Some(())
    }
}
