//! The files of the log, and what a full disk or a power failure leaves of them.

use std::collections::BTreeMap;
use std::rc::Rc;

use dynomite_log::record::{InheritedFile, Recovered};
use dynomite_log::{FileChange, FilePiece, Vector};

use crate::world::World;

/// A file of the log: its bytes, how many of them are synced, and the entries up to its end. A snapshot shares the bytes.
#[derive(Clone, Default)]
struct File(Rc<Vec<u8>>, usize, Vector);

/// The files of a node by shard, and before them those that a start does not read.
#[derive(Clone, Default)]
pub struct Files(BTreeMap<u64, Vec<File>>, BTreeMap<u64, Vec<File>>);

impl Files {
    pub fn sync(&mut self) {
        self.0.values_mut().flatten().for_each(|File(bytes, synced, _)| *synced = bytes.len());
    }

    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        self.0.values().chain(self.1.values()).flatten().map(|File(bytes, ..)| bytes.len()).sum()
    }

    /// Changes a byte in the middle of each file.
    #[cfg(test)]
    pub fn damage(&mut self) {
        for File(bytes, ..) in self.0.values_mut().flatten() {
            let middle = bytes.len() / 2;
            Rc::make_mut(bytes)[middle] ^= 1;
        }
    }

    fn of(&self, shard: u64) -> impl DoubleEndedIterator<Item = &File> {
        [&self.1, &self.0].into_iter().filter_map(move |files| files.get(&shard)).flatten()
    }

    /// Gives a shard the files that precede its first one. The daemon syncs them together with that one.
    fn inherit(&mut self, shard: u64, inherited: &[InheritedFile]) {
        for InheritedFile { shard: from, age } in inherited {
            let File(bytes, ..) = self.of(*from).nth_back(*age as usize).cloned().unwrap_or_default();
            let synced = bytes.len();
            self.1.entry(shard).or_default().push(File(bytes, synced, Vector::default()));
        }
    }

    pub fn read_last(&self, shard: u64, count: usize) -> Recovered {
        let mut recovered = Recovered::default();
        for File(bytes, ..) in self.of(shard).skip(self.of(shard).count().saturating_sub(count)) {
            recovered.read(bytes).expect("a known format");
        }
        recovered
    }

    pub fn piece(&self, shard: u64, piece: FilePiece) -> &[u8] {
        let file = self.of(shard).nth_back(piece.age as usize);
        let rest = file.and_then(|File(bytes, ..)| bytes.get(piece.offset as usize..)).unwrap_or_default();
        &rest[..rest.len().min(piece.bytes_max)]
    }

    pub fn read(&mut self) -> Vec<Recovered> {
        let read = |files: &mut Vec<File>| {
            let mut recovered = Recovered::default();
            files
                .iter_mut()
                .for_each(|File(bytes, _, logged)| *logged = recovered.read(bytes).expect("a known format"));
            recovered
        };
        self.0.values_mut().map(read).collect()
    }
}

impl World {
    /// The host loses what was not synced, or its whole disk.
    pub fn lose_files(&mut self, at: usize, keeps_synced: bool) {
        self.meter.on_log_lost();
        let node = &mut self.nodes[at];
        node.boot += 1;
        node.files.0.values_mut().flatten().for_each(|File(bytes, synced, _)| Rc::make_mut(bytes).truncate(*synced));
        node.files.0.retain(|_, _| keeps_synced);
        node.files.1.retain(|_, _| keeps_synced);
    }

    /// The files lose what was not synced, and nothing shows that: the host has not restarted.
    #[cfg(test)]
    pub fn cut_files(&mut self, at: usize) {
        self.lose_files(at, true);
        self.nodes[at].boot -= 1;
    }

    /// Returns false if the disk is full. Some changes may have been made then, and the next one in part.
    pub fn write_files(&mut self, at: usize, changes: Vec<(u64, FileChange)>) -> bool {
        let node = &mut self.nodes[at];
        let fails_at = (node.is_disk_full && !changes.is_empty()).then(|| self.random.usize(..changes.len()));
        for (number, (shard, change)) in changes.into_iter().enumerate() {
            let mut fails = fails_at == Some(number);
            if !fails && let FileChange::Begin(segment) = &change {
                node.files.inherit(shard, &segment.inherited);
            }
            let files = node.files.0.entry(shard).or_default();
            let retired = node.files.1.entry(shard).or_default();
            match change {
                FileChange::Append(records) => {
                    let mut records = records.into_vec();
                    if fails {
                        records.truncate(self.random.usize(..=records.len()));
                    } else if let Some(room) = node.disk_room {
                        node.disk_room = room.checked_sub(records.len());
                        records.truncate(room);
                        fails = node.disk_room.is_none();
                        node.is_disk_full = fails;
                    }
                    files
                        .last_mut()
                        .into_iter()
                        .for_each(|File(bytes, ..)| Rc::make_mut(bytes).extend_from_slice(&records));
                }
                _ if fails => {}
                FileChange::Begin(segment) => {
                    if let Some(File(bytes, synced, logged)) = files.last_mut() {
                        (*synced, *logged) = (bytes.len(), segment.logged);
                    }
                    let needless = files.iter().take_while(|File(_, _, logged)| segment.floor.includes(logged)).count();
                    retired.extend(files.drain(..needless));
                    retired.drain(..retired.len().saturating_sub(segment.files_kept.saturating_sub(files.len())));
                    let synced = segment.start.len();
                    files.push(File(Rc::new(segment.start), synced, Vector::default()));
                }
                FileChange::Sync => node.files.sync(),
                FileChange::DeleteAll => (*files, *retired) = Default::default(),
            }
            if fails {
                return false;
            }
        }
        true
    }
}
