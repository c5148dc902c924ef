//! The files of the log, their syncs, and what a full disk or a power failure leaves of them.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use dynomite_log::checkpoint::Manifest;
use dynomite_log::record::{InheritedFile, Recovered};
use dynomite_log::{FileChange, FilePiece, Vector};

use crate::datastore::Datastore;
use crate::world::World;

/// The unit in which unsynced bytes reach the disk. It is far smaller than a page, because the frames of the simulation are few.
const SECTOR: usize = 64;

/// A file of the log. A snapshot shares the bytes.
#[derive(Clone, Default)]
struct File {
    number: u64,
    bytes: Rc<Vec<u8>>,
    /// The length that the disk has.
    synced: usize,
    /// The entries up to its end.
    logged: Vector,
    /// `Segment::floor` and `Segment::files_kept`, until the first sync has given the file its name.
    unnamed: Option<(Vector, usize)>,
}

/// A sync in progress, of a shard's files up to a length of the file with this number.
#[derive(Clone)]
struct Sync {
    ends_at: u64,
    shard: u64,
    end: (u64, usize),
    ticket: Option<u64>,
    /// The disk has this manifest afterwards.
    manifest: Option<Option<Arc<Manifest>>>,
}

#[derive(Clone, Default)]
pub struct Files {
    /// The files of each shard, and before them those that a start does not read.
    current: BTreeMap<u64, Vec<File>>,
    retired: BTreeMap<u64, Vec<File>>,
    last_number: u64,
    syncs: VecDeque<Sync>,
    pub manifest: Option<Arc<Manifest>>,
    pub rdb_files: BTreeMap<u64, Datastore>,
    /// The node can tell that these files were restored, or that a sync has failed.
    pub is_copy: bool,
}

impl Files {
    pub fn sync(&mut self) {
        let manifests: Vec<_> = self.syncs.iter_mut().filter_map(|sync| sync.manifest.take()).collect();
        manifests.into_iter().for_each(|manifest| self.set_manifest(manifest));
        self.current.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.sync_to(id, (u64::MAX, 0)));
    }

    fn set_manifest(&mut self, manifest: Option<Arc<Manifest>>) {
        let before = std::mem::replace(&mut self.manifest, manifest).map(|one| one.file);
        if let Some(file) = before.filter(|file| self.manifest.as_ref().is_none_or(|one| one.file != *file)) {
            self.rdb_files.remove(&file.number);
        }
    }

    fn sync_to(&mut self, shard: u64, (number, length): (u64, usize)) {
        let (files, retired) = (self.current.entry(shard).or_default(), self.retired.entry(shard).or_default());
        for file in files.iter_mut().filter(|file| file.number <= number) {
            file.synced = file.synced.max(if file.number < number { file.bytes.len() } else { length });
        }
        while let Some(at) = files.iter().position(|file| file.number <= number && file.unnamed.is_some()) {
            let (floor, files_kept) = files[at].unnamed.take().unwrap_or_default();
            let needless = files[..at].iter().take_while(|file| floor.includes(&file.logged)).count();
            retired.extend(files.drain(..needless));
            retired.drain(..retired.len().saturating_sub(files_kept.saturating_sub(at - needless)));
        }
    }

    /// A sync begins when the previous one has ended, and takes so many milliseconds.
    fn begin_sync(&mut self, shard: u64, ticket: Option<u64>, now: u64, millis: u64) {
        let Some(file) = self.current.get(&shard).and_then(|files| files.last()) else { return };
        let ends_at = self.syncs.back().map_or(now, |last| last.ends_at.max(now)) + millis;
        self.syncs.push_back(Sync { ends_at, shard, end: (file.number, file.bytes.len()), ticket, manifest: None });
    }

    pub fn is_syncing(&self) -> bool {
        !self.syncs.is_empty()
    }

    /// Returns true if the disk has every vote and confirmation of these replicas.
    pub fn are_durable(&self) -> bool {
        let is_durable = |file: &File| {
            let mut recovered = Recovered::default();
            recovered.read(&file.bytes).is_ok() && recovered.is_durable()
        };
        let last_named = self.current.values().filter_map(|files| files.iter().rfind(|file| file.unnamed.is_none()));
        !self.is_copy && last_named.map(is_durable).min() == Some(true)
    }

    /// The disk is fast again, also for the syncs in progress.
    pub fn end_syncs_by(&mut self, time: u64) {
        self.syncs.iter_mut().for_each(|sync| sync.ends_at = sync.ends_at.min(time));
    }

    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        self.current.values().chain(self.retired.values()).flatten().map(|file| file.bytes.len()).sum()
    }

    /// Changes a byte in the middle of each file.
    #[cfg(test)]
    pub fn damage(&mut self) {
        for File { bytes, .. } in self.current.values_mut().flatten() {
            let middle = bytes.len() / 2;
            Rc::make_mut(bytes)[middle] ^= 1;
        }
    }

    fn of(&self, shard: u64) -> impl DoubleEndedIterator<Item = &File> {
        [&self.retired, &self.current].into_iter().filter_map(move |files| files.get(&shard)).flatten()
    }

    /// Gives a shard the files that precede its first one. The daemon syncs them together with that one.
    fn inherit(&mut self, shard: u64, inherited: &[InheritedFile]) {
        for InheritedFile { shard: from, age } in inherited {
            let bytes = self.of(*from).nth_back(*age as usize).map_or_default(|file| file.bytes.clone());
            self.retired.entry(shard).or_default().push(File { synced: bytes.len(), bytes, ..File::default() });
        }
    }

    pub fn read_last(&self, shard: u64, count: usize) -> Recovered {
        let mut recovered = Recovered::default();
        for file in self.of(shard).skip(self.of(shard).count().saturating_sub(count)) {
            recovered.read(&file.bytes).expect("a known format");
        }
        recovered
    }

    pub fn piece(&self, shard: u64, piece: FilePiece) -> &[u8] {
        let file = self.of(shard).nth_back(piece.age as usize);
        let rest = file.and_then(|file| file.bytes.get(piece.offset as usize..)).unwrap_or_default();
        &rest[..rest.len().min(piece.bytes_max)]
    }

    /// Opens the files as the daemon does: it syncs them, and cuts off what a power failure has torn.
    pub fn read(&mut self, boot: u64) -> Vec<Recovered> {
        self.sync();
        self.syncs.clear();
        let is_copy = std::mem::take(&mut self.is_copy);
        let read = |files: &mut Vec<File>| {
            let mut recovered = Recovered::in_boot(&boot.to_string());
            files.iter_mut().for_each(|file| file.logged = recovered.read(&file.bytes).expect("a known format"));
            if let Some((file, length)) = files.last_mut().zip(recovered.torn_at()) {
                Rc::make_mut(&mut file.bytes).truncate(length);
                file.synced = length;
            }
            if is_copy {
                recovered.mark_as_copy();
            }
            recovered
        };
        self.current.values_mut().map(read).collect()
    }

    /// Drops what was not synced. With `random`, any sectors of that have reached the disk all the same.
    fn lose_unsynced(&mut self, mut random: Option<&mut fastrand::Rng>) {
        self.syncs.clear();
        self.current.values_mut().for_each(|files| files.retain(|file| file.unnamed.is_none()));
        for File { bytes, synced, .. } in self.current.values_mut().flatten().filter(|one| one.synced < one.bytes.len())
        {
            let bytes = Rc::make_mut(bytes);
            bytes.truncate(random.as_mut().map_or(*synced, |random| random.usize(*synced..=bytes.len())));
            for sector in bytes[*synced..].chunks_mut(SECTOR) {
                if random.as_mut().is_some_and(|random| random.u8(..4) == 0) {
                    sector.fill(0);
                }
            }
            *synced = bytes.len();
        }
    }
}

impl World {
    /// The host loses what was not synced, or its whole disk.
    pub fn lose_files(&mut self, at: usize, keeps_synced: bool) {
        self.meter.on_log_lost();
        let node = &mut self.nodes[at];
        node.boot += 1;
        if keeps_synced {
            node.files.lose_unsynced(None);
        } else {
            node.files = Files::default();
        }
    }

    /// The host loses its power while the kernel writes its unsynced pages in any order.
    pub fn tear_files(&mut self, at: usize) {
        let files = &mut self.nodes[at].files;
        // A relaxed replica cannot tell a hole from damage, which is another fault.
        let tears = files.are_durable() && self.random.bool();
        files.lose_unsynced(tears.then_some(&mut self.random));
        self.lose_files(at, true);
    }

    /// The node closes its files, and reads them again as a copy.
    pub fn fail_sync(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(writer) = node.writer.as_mut().filter(|writer| writer.is_open()) else { return };
        writer.on_disk_failed(Default::default());
        if self.random.bool() {
            node.files.lose_unsynced(None);
        }
        node.files.is_copy = true;
        self.meter.on_log_lost();
        self.disconnect(at);
        self.drop_links(at);
    }

    /// The files lose what was not synced, and nothing shows that: the host has not restarted.
    #[cfg(test)]
    pub fn cut_files(&mut self, at: usize) {
        self.lose_files(at, true);
        self.nodes[at].boot -= 1;
    }

    /// Ends the syncs that are due, and passes their tickets to the writer.
    pub fn end_syncs(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        while let Some(sync) = node.files.syncs.pop_front_if(|sync| sync.ends_at <= self.now) {
            node.files.sync_to(sync.shard, sync.end);
            sync.manifest.into_iter().for_each(|manifest| node.files.set_manifest(manifest));
            if let Some((writer, ticket)) = node.writer.as_mut().zip(sync.ticket) {
                writer.on_synced(sync.shard, ticket);
                node.has_news = true;
            }
        }
    }

    /// Returns false if the disk is full. Some changes may have been made then, and the next one in part.
    pub fn write_files(&mut self, at: usize, changes: Vec<(u64, FileChange)>) -> bool {
        let node = &mut self.nodes[at];
        let fails_at = (node.is_disk_full && !changes.is_empty()).then(|| self.random.usize(..changes.len()));
        for (number, (shard, change)) in changes.into_iter().enumerate() {
            let mut fails = fails_at == Some(number);
            let (files, longest) = (&mut node.files, node.sync_millis);
            let mut millis = || if longest == 0 { 0 } else { self.random.u64(longest / 2..=longest) };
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
                    if let Some(file) = files.current.get_mut(&shard).and_then(|files| files.last_mut()) {
                        Rc::make_mut(&mut file.bytes).extend_from_slice(&records);
                    }
                }
                _ if fails => {}
                FileChange::Begin(segment) => {
                    files.inherit(shard, &segment.inherited);
                    files.last_number += 1;
                    let current = files.current.entry(shard).or_default();
                    if let Some(previous) = current.last_mut() {
                        previous.logged = segment.logged;
                    }
                    let (bytes, unnamed) = (Rc::new(segment.start), Some((segment.floor, segment.files_kept)));
                    current.push(File { number: files.last_number, bytes, unnamed, ..File::default() });
                    files.begin_sync(shard, None, self.now, millis());
                }
                FileChange::SyncAside(ticket) => files.begin_sync(shard, Some(ticket), self.now, millis()),
                FileChange::Sync => files.sync(),
                FileChange::Checkpoint(manifest) => {
                    for shard in files.current.keys().copied().collect::<Vec<_>>() {
                        files.begin_sync(shard, None, self.now, millis());
                    }
                    match files.syncs.back_mut() {
                        Some(last) => last.manifest = Some(manifest),
                        None => files.set_manifest(manifest),
                    }
                }
                FileChange::DeleteAll => _ = (files.current.remove(&shard), files.retired.remove(&shard)),
            }
            if fails {
                return false;
            }
        }
        true
    }
}
