//! The reports of `CLIENT TRACKING` and the key count, with which nodes change the members.

use std::collections::{BTreeMap, BTreeSet};

use dynomite_base::Moment;
use dynomite_protocol::Kind;
use dynomite_protocol::resp::commands::find;
use dynomite_tests::resp::request;

use super::Store;
use crate::network::ConnId;

#[derive(Default)]
pub struct Replication {
    /// The keys that have changed since each subscriber was last told.
    changed: BTreeMap<ConnId, BTreeSet<Vec<u8>>>,
}

impl Replication {
    /// Returns the reply; `None`: it is none of these commands.
    pub fn execute(&mut self, conn: ConnId, words: &[&[u8]]) -> Option<Vec<u8>> {
        match words {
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
        }
    }

    pub(super) fn replication_info(&mut self, now: Moment) -> String {
        if self.replication.is_none() {
            return String::new();
        }
        format!("db0:keys={}\r\n", self.keys(now).len())
    }
}
