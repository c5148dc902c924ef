//! The events on a host that bypass its node: evictions, flushes, restarts of the datastore, and restored snapshots.

use dynomite_log::Writer;
use dynomite_protocol::Database;

use crate::datastore::{Datastore, OWN_DATABASE};
use crate::disk::Files;
use crate::world::World;

/// The disk of a host at one moment.
#[derive(Clone)]
pub struct Snapshot {
    files: Files,
    datastore: Datastore,
}

/// The part of a snapshot that is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restored {
    Host,
    Files,
    Datastore,
}

impl World {
    pub fn snapshot(&self, at: usize) -> Snapshot {
        let mut files = self.nodes[at].files.clone();
        files.sync();
        Snapshot { files, datastore: self.nodes[at].datastore.save() }
    }

    /// Restored files need a new boot, so the node is down afterwards.
    pub fn restore(&mut self, at: usize, snapshot: &Snapshot, part: Restored) {
        if part != Restored::Datastore {
            self.kill(at, false);
            self.lose_files(at, false);
            self.nodes[at].files = snapshot.files.clone();
            // The node notices copied files by itself. After the restore of a whole disk, the operator must tell it.
            self.nodes[at].files.is_copy = true;
        }
        if part != Restored::Files {
            self.disconnect(at);
            self.replace_datastore(at, snapshot.datastore.clone());
        }
    }

    /// The datastore restarts with all its keys.
    #[cfg(test)]
    pub fn restart_datastore(&mut self, at: usize) {
        self.disconnect(at);
        self.replace_datastore(at, self.nodes[at].datastore.save());
    }

    /// The datastore restarts with the keys that it had one to two seconds ago.
    #[cfg(test)]
    pub fn roll_back_datastore(&mut self, at: usize) {
        self.disconnect(at);
        let saved = self.nodes[at].saves.pop_back().unwrap_or_default();
        self.replace_datastore(at, saved);
    }

    /// The datastore restarts without keys.
    #[cfg(test)]
    pub fn empty_datastore(&mut self, at: usize) {
        self.disconnect(at);
        let empty = Datastore::new(self.random.u64(..));
        self.replace_datastore(at, empty);
    }

    fn replace_datastore(&mut self, at: usize, mut datastore: Datastore) {
        let node = &mut self.nodes[at];
        // The disk and the memory are as full as before.
        (datastore.is_refusing, datastore.is_full) = (node.datastore.is_refusing, node.datastore.is_full);
        (node.saves, node.datastore) = ([datastore.save()].into(), datastore);
    }

    /// Sends FLUSHDB directly to the datastore, or FLUSHALL for `None`.
    pub fn flush_datastore(&mut self, at: usize, database: Option<u8>) {
        self.meter.on_loss();
        self.nodes[at].datastore.flush(database);
    }

    /// Deletes the markers so that the node cannot know whether its keys are intact: the second flush may have had any database.
    #[cfg(test)]
    pub fn flush_markers_twice(&mut self, at: usize) {
        self.flush_datastore(at, Some(OWN_DATABASE));
        self.flush_datastore(at, Some(OWN_DATABASE));
    }

    /// Another client deletes the keys of a database one by one, or those of all for `None`.
    #[cfg(test)]
    pub fn delete_directly(&mut self, at: usize, database: Option<u8>) {
        self.meter.on_loss();
        self.nodes[at].datastore.delete_all(database);
    }

    /// Evicts up to `count` random keys. Returns the names of the clients' keys among them.
    #[cfg(test)]
    pub fn evict(&mut self, at: usize, count: usize) -> Vec<String> {
        let mut keys = self.evictable(at);
        self.random.shuffle(&mut keys);
        keys.truncate(count);
        self.evict_where(at, |database, key| keys.iter().any(|one| (one.0, &one.1[..]) == (database, key)));
        let name = |(database, key): &(u8, Vec<u8>)| {
            Some(String::from_utf8_lossy(&Database::new(*database)?.name(key)).into_owned())
        };
        keys.iter().filter_map(name).collect()
    }

    /// Returns false if the key is missing, or the policy keeps it.
    pub fn evict_key(&mut self, at: usize, name: &[u8]) -> bool {
        let (meant, meant_key) = Database::of_name(name);
        self.evict_where(at, |database, key| database == meant.number() && key == meant_key)
    }

    /// Evicts the markers of all shards. Returns false if there are none, or the policy keeps them.
    #[cfg(test)]
    pub fn evict_marker(&mut self, at: usize) -> bool {
        let [markers, _] = dynomite_log::Settings::default().own_keys();
        self.evict_where(at, |database, key| database == OWN_DATABASE && key == markers.as_bytes())
    }

    fn evictable(&mut self, at: usize) -> Vec<(u8, Vec<u8>)> {
        let (millis, node) = (self.wall_millis(at), &mut self.nodes[at]);
        node.datastore.policy = node.policy;
        node.datastore.evictable(millis)
    }

    pub fn evict_where(&mut self, at: usize, is_meant: impl Fn(u8, &[u8]) -> bool) -> bool {
        let mut keys = self.evictable(at);
        keys.retain(|(database, key)| is_meant(*database, key));
        for (database, key) in &keys {
            self.nodes[at].datastore.delete(*database, key);
            match *database {
                OWN_DATABASE => self.meter.on_loss(),
                _ => self.meter.on_eviction(key),
            }
        }
        !keys.is_empty()
    }

    /// The operator orders that the keys of this node stay. Returns false if the node needs no such order.
    pub fn resolve(&mut self, at: usize) -> bool {
        self.nodes[at].has_news = true;
        self.nodes[at].writer.as_mut().is_some_and(Writer::resolve)
    }

    /// The operator orders a rebuild. Returns false if the node is down, or reaches no complete replica.
    pub fn rebuild(&mut self, at: usize) -> bool {
        self.meter.on_loss();
        let node = &mut self.nodes[at];
        let has_begun = node.writer.as_mut().is_some_and(Writer::rebuild);
        node.worker.iter_mut().zip(&node.writer).for_each(|(worker, writer)| worker.set_readable(writer.is_readable()));
        node.has_news = true;
        has_begun
    }
}
