//! Empties a database at once while all shards of the node delete their keys in it. Each of them would otherwise list all
//! keys of the datastore, and serve no request meanwhile.

use dynomite_protocol::resp::encode;

use super::Writer;
use super::datastore::Sender;
use crate::datastore::batch::Frames;
use crate::model::effect::Value;

/// A script leaves the connection in its database, and flushes none after a SELECT that has failed.
const SCRIPT: &str = "#!lua flags=allow-oom\n\
    for _, number in ipairs(ARGV) do redis.call('SELECT', number) redis.call('FLUSHDB', 'ASYNC') end return #ARGV";

impl Writer {
    #[inline]
    pub(super) fn flush_for_all_shards(&mut self) {
        if self.shards.len() > 1 && self.replicas().all(|(replica, _)| !replica.doomed_databases().is_empty()) {
            self.send_flush();
        }
    }

    #[cold]
    fn send_flush(&mut self) {
        let is_settled = self.partition.has_own_tokens && !self.partition.is_due && self.merge.is_none();
        let Some((first, _)) = self.replicas().next().filter(|_| is_settled) else { return };
        let is_doomed = |database: &&_| self.replicas().all(|(one, _)| one.doomed_databases().contains(database));
        let databases = self.cx.settings.databases;
        let numbers =
            first.doomed_databases().iter().filter(is_doomed).map(|one| databases.at_datastore(*one).to_string());
        let words: Vec<String> = ["EVAL", SCRIPT, "0"].map(str::to_owned).into_iter().chain(numbers).collect();
        if words.len() > 3 {
            let mut bytes = Vec::new();
            encode::command(&words, &mut bytes);
            self.datastore.send(Sender::Flush, &mut bytes.into(), None, &mut self.out);
            self.each(|shard| shard.replica.iter_mut().for_each(|replica| replica.on_flush_sent()));
        }
    }

    /// Returns the length of the reply, if it is complete.
    pub(super) fn on_flush_reply(&mut self, inbox: &[u8]) -> Option<usize> {
        let reply = Frames(inbox).next()?;
        for _ in 0..Value::of(reply).integer().unwrap_or(0) {
            self.each(|shard| shard.replica.iter_mut().for_each(|replica| replica.on_database_emptied()));
        }
        Some(reply.len())
    }
}
