//! The log's directory of a simulated host. A process that is killed loses nothing that it has written.

use std::collections::{BTreeMap, BTreeSet};

use dynomite_log::FileChange;
use dynomite_log::record::Recovered;
use dynomite_mode::Note;
use dynomite_state::ClusterId;

#[derive(Default)]
pub struct Disk {
    pub notes: BTreeSet<Note>,
    pub cluster_id: Option<ClusterId>,
    /// The files of each shard. `None`: the directory does not exist.
    shards: Option<BTreeMap<u64, Vec<Vec<u8>>>>,
}

impl Disk {
    pub fn has_files(&self) -> bool {
        self.shards.is_some()
    }

    pub fn delete(&mut self) {
        *self = Disk::default();
    }

    pub(super) fn open(&mut self) -> Vec<Recovered> {
        let read = |files: &Vec<Vec<u8>>| {
            let mut recovered = Recovered::default();
            files.iter().for_each(|file| _ = recovered.read(file).expect("a known format"));
            recovered
        };
        self.shards.get_or_insert_default().values().map(read).collect()
    }

    pub(super) fn change(&mut self, shard: u64, change: FileChange) {
        let Some(shards) = &mut self.shards else { return };
        match change {
            FileChange::Append(records) => {
                let current = shards.get_mut(&shard).and_then(|files| files.last_mut());
                current.into_iter().for_each(|file| file.extend(records.slices().flatten()));
            }
            FileChange::Begin(segment) => shards.entry(shard).or_default().push(segment.start),
            FileChange::Sync | FileChange::SyncAside(_) => {}
            FileChange::Checkpoint(_) => unreachable!("these writers take no checkpoints"),
            FileChange::DeleteAll => _ = shards.remove(&shard),
        }
    }
}
