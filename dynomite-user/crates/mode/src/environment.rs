//! The interfaces through which the daemon and the simulation provide files, waiting and the writer's thread.

use std::io;
use std::time::Duration;

use dynomite_log::Settings;
use dynomite_protocol::Protocol;
use dynomite_replication::{ClusterEnvironment, Duplex};

use crate::node::NodeOfLog;

/// A fact about a log that a node keeps with the log's files, and deletes with them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Note {
    /// All members have had this log together.
    ClustersLog,
    /// The further databases may belong to another program.
    OnlyFirstDatabase,
    /// The cluster's log has served a ring with one rack last, so no seed is missing from such a ring.
    OneRack,
}

impl Note {
    pub fn name(self) -> &'static str {
        match self {
            Note::ClustersLog => "all-members",
            Note::OnlyFirstDatabase => "only-first-database",
            Note::OneRack => "one-rack",
        }
    }
}

pub trait ModeEnvironment: ClusterEnvironment {
    /// Returns the settings of the log that follow from the configuration.
    fn log_settings(&self) -> Settings;
    /// Opens a connection to memcached for a reply that is too long to keep.
    fn datastore_stream(&self) -> io::Result<Box<dyn Duplex>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn has_memcached(&self) -> bool {
        self.settings().protocol == Protocol::Memcache
    }
    fn workers(&self) -> usize;
    /// Returns true if the first attempt to reach each member has ended.
    fn has_tried_links(&self) -> bool;
    /// Waits for at most this time while the node is plain.
    fn await_entering(&self, time: Duration);
    /// Returns true if the log's directory exists.
    fn has_log_files(&self) -> bool;
    /// Fails if the log's directory cannot be created.
    fn try_log_files(&self) -> io::Result<()>;
    /// Says how much room that directory lacks for the checkpoints of the datastore.
    fn shortage_of_room(&self) -> Option<String> {
        None
    }
    fn delete_log_files(&self) -> io::Result<()>;
    fn has_note(&self, note: Note) -> bool;
    /// Writes or deletes a note. Does nothing before the log has files.
    fn save_note(&self, note: Note, holds: bool) -> io::Result<()>;
}

/// The thread that runs one writer after the other. Calls of the workers wait while it has none.
pub trait WriterThread {
    /// Starts a writer for the node that `begin` returns. `None`: the node stops, and `begin` was not called.
    fn start(&mut self, settings: Settings, begin: impl FnOnce() -> NodeOfLog) -> Option<()>;
    /// Returns when the provisional log of that writer has ended. `None`: the node stops.
    fn await_end(&mut self) -> Option<()>;
    /// Fails the waiting calls. They come only from workers that were not idle in time at the end of a log.
    fn refuse_calls(&mut self);
    /// Lets the next writer give the cluster the datastore's keys, which this node's clients have written. Without this an
    /// operator must decide about them.
    /// `is_certain`: false if the datastore has not said yet whether the node has begun alone.
    fn merge_own_keys(&mut self, _is_certain: bool) {}
    /// The node begins to serve alone, with an empty datastore. It notes that, and records the deletions of its clients.
    fn begin_alone(&mut self) {}
    /// Returns true if this or an earlier process has begun alone, and has joined no cluster since. `None`: the datastore is away.
    fn has_begun_alone(&mut self) -> Option<bool> {
        Some(false)
    }
    /// The node has become a member of a plain cluster.
    fn end_alone(&mut self) {}
}
