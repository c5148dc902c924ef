//! The state of one host: its node, its datastore, its disk and its links.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dynomite_log::{Version, Writer};

use super::alarms::AlarmTimers;
use super::checkpointer::Checkpointer;
use crate::cache::Listing;
use crate::datastore::{Datastore, Policy, Work};
use crate::disk::Files;
use crate::memcached::Memcached;
use crate::network::{End, Traffic};
use crate::ring::Place;
use crate::worker::Worker;

/// The time that a datastore takes. With the default it answers at once.
#[derive(Clone, Copy, Debug, Default)]
pub struct Slowness {
    pub micros_per_command: u64,
    pub nanos_per_byte: u64,
}

#[derive(Default)]
pub struct Node {
    pub place: Place,
    pub writer: Option<Writer>,
    pub worker: Option<Worker>,
    pub datastore: Datastore,
    /// `Some`: it gets the commands instead of `datastore`.
    pub memcached: Option<Memcached>,
    pub listing: Option<Listing>,
    pub is_datastore_up: bool,
    /// The datastore's configuration, which outlives its process.
    pub policy: Policy,
    pub slowness: Slowness,
    /// The work of all datastores that the node has had, and the time in microseconds at which they have done it.
    pub work: Work,
    pub(super) works_until: u64,
    /// The states of the datastore at the last two seconds.
    pub saves: VecDeque<Datastore>,
    pub paused_until: u64,
    pub datastore_paused_until: u64,
    /// The time that a batch with DUMP takes, and the number of such batches.
    pub dump_millis: u64,
    pub dumps: u64,
    /// The bytes that the writer has read back from its files, a piece at a time.
    pub file_bytes_read: usize,
    pub(super) is_dumping: bool,
    /// The error of its wall clock, which the datastore shares.
    pub skew: i64,
    /// A further error, which is so large that the other replicas must take nothing from this clock.
    pub jump: i64,
    pub alarms: AlarmTimers,
    /// The time for which its monotonic clock has stood still.
    pub suspended: u64,
    /// The next write to the log fails.
    pub is_disk_full: bool,
    /// The disk becomes full after so many more bytes of records.
    pub disk_room: Option<usize>,
    /// A sync takes from half of this time to all of it. With 0 the writer hears of its end in the next step.
    pub sync_millis: u64,
    /// The option `durability` is `relaxed`.
    pub is_relaxed: bool,
    /// Its datastore allows checkpoints, which the node also takes once in so many milliseconds unless that is 0.
    pub takes_checkpoints: bool,
    pub checkpoint_period: u64,
    pub checkpointer: Checkpointer,
    /// The datastore needs so much longer for the file of a checkpoint.
    pub checkpoint_millis: u64,
    pub refuses_checkpoints: bool,
    pub refuses_reloads: bool,
    /// `has_checkpoint` at the end of its last process.
    pub(super) had_checkpoint: bool,
    /// `Limits::room`.
    pub room: Option<u64>,
    pub is_stopping: bool,
    /// Its files are gone after the stop.
    pub forgets: bool,
    /// Its files end with its process.
    pub loses_files: bool,
    /// `Some`: the newest version of the log that its release reads.
    pub version_max: Option<Version>,
    pub files: Files,
    pub boot: u64,
    pub started_at: u64,
    pub is_connected: bool,
    /// The database of that connection.
    pub(super) selected: usize,
    /// Batches on their way to the datastore, and replies on their way back.
    pub to_datastore: VecDeque<Vec<u8>>,
    pub from_datastore: Vec<u8>,
    /// A test keeps the end of memcached's reply back.
    pub has_partial_reply: bool,
    pub(super) replies_at: u64,
    pub has_news: bool,
    /// By the node at the other end.
    pub links: BTreeMap<usize, End>,
    pub traffic: Traffic,
    /// The bytes a second that it can send on all links together. `None`: there is no limit.
    pub bandwidth: Option<u64>,
    /// That limit applies only to the links to other datacenters.
    pub has_fast_local_links: bool,
    /// The messages and bytes that it has sent, and the time of its writer if that is measured.
    pub sent: (u64, u64),
    /// The bytes of the long messages that it has sent to other datacenters.
    pub sent_afar: u64,
    pub busy: Option<Duration>,
}

impl Node {
    /// Returns true if its disk can make its whole datastore again.
    pub fn has_checkpoint(&self) -> bool {
        let open = self.writer.as_ref().filter(|writer| writer.is_open());
        let has_all = open.map_or(self.had_checkpoint, |writer| writer.status().checkpoint.bytes.is_some());
        has_all && self.files.manifest.is_some()
    }

    pub fn is_datastore_busy(&self, now: u64) -> bool {
        self.works_until / 1000 > now
    }

    /// The datastore is fast again, also for the batch in progress, which ends by this time.
    pub fn end_backlog_by(&mut self, time: u64) {
        (self.works_until, self.replies_at) = (self.works_until.min(time * 1000), self.replies_at.min(time));
    }

    pub(super) fn add_work(&mut self, work: Work, now: u64) {
        let micros =
            work.commands * self.slowness.micros_per_command + work.bytes * self.slowness.nanos_per_byte / 1000;
        self.works_until = self.works_until.max(now * 1000) + micros;
        self.work += work;
    }
}
