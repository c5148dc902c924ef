//! Keeps the files of the log that the checkpoint and other datacenters need. Within their limit, they also go back to the
//! datastore's own last save.
//!
//! The memory drops entries as usual, and a start reads only the files that it needs for those. When a marker is behind the
//! floor, the replica reads the older files (`replica::retention::older_files`).
//! The same list has the files that are kept for an absent replica (`backlog`).
//! The parts of a divided shard inherit its files, and a merged shard keeps those of its parts as `Ancestors`.

use std::collections::VecDeque;
use std::ops::Range;

use dynomite_base::Moment;
use dynomite_protocol::resp::info_fields::value_of;
use dynomite_ring::TokenSet;

use crate::base::rules::Rule;
use crate::model::effect::Value;
use crate::model::history;
use crate::model::position::Vector;
use crate::model::settings::Limits;
use crate::storage::ancestors::{Ancestor, Ancestors};
use crate::storage::file_start::FileStart;
use crate::transport::message::FileState;
use crate::transport::view::View;

/// Each start of the node begins a file, and each file lists those before it.
pub const FILES_MAX: usize = 1024;

#[derive(Clone, Default)]
pub struct Archive {
    /// The files that are kept. The last one is the current one.
    files: Vec<FileStart>,
    /// The number by which this process knows the first of them. The files of the ancestors have the numbers before it.
    first_number: u64,
    pub ancestors: Ancestors,
    /// The disk may have more than the memory.
    has_room: bool,
    /// A reload needs the entries behind these, and another datacenter those behind `remote`. Their files always stay.
    checkpoint: Option<Vector>,
    remote: Option<Vector>,
    /// Those files exceed `Limits::room`.
    is_full: bool,
    saves: Saves,
    /// The floors of the last `Settings::retention`. An AOF may lack the entries after the oldest one.
    recent_floors: VecDeque<(Moment, Vector)>,
    /// The files were asked for since the last connection began.
    pub has_asked: bool,
    state: FileState,
}

#[derive(Clone, Default)]
struct Saves {
    /// `None`: the datastore has not answered yet. False also if it has an AOF.
    restarts_from_save: Option<bool>,
    is_configured: bool,
    has_saved: bool,
    /// `rdb_last_save_time` on this connection.
    last_time: Option<String>,
    /// The floor at the last moment without a save in progress. Each later save includes it.
    before_next: Vector,
    /// The same for the last save that has succeeded.
    before_last: Vector,
    is_in_progress: bool,
}

impl Archive {
    pub fn recover(files: Vec<FileStart>, ancestors: Vec<Ancestor>, now: Moment) -> Archive {
        let ancestors = Ancestors::new(ancestors);
        let first_number = ancestors.files().count() as u64;
        let mut archive = Archive { files, first_number, ancestors, ..Archive::default() };
        if first_number > 0 {
            // An AOF may still lack the last entries of the ancestors.
            archive.recent_floors.push_back((now, Vector::default()));
        }
        archive
    }

    pub fn files(&self) -> &[FileStart] {
        &self.files
    }

    pub fn restarts_from_save(&self) -> bool {
        self.saves.restarts_from_save == Some(true)
    }

    pub fn may_restart_from_save(&self) -> bool {
        self.saves.restarts_from_save != Some(false)
    }

    pub fn state(&self) -> FileState {
        self.state
    }

    pub fn set_state(&mut self, state: FileState) {
        self.state = state;
    }

    pub fn forget_files(&mut self) {
        self.first_number += self.files.drain(..).count() as u64;
    }

    /// The log has skipped entries up to this floor, so no replay may begin before it.
    pub fn on_skip(&mut self, floor: &Vector) {
        for file in &mut self.files {
            file.logged.join(floor);
        }
    }

    /// Becomes the archive of a part of the shard. Returns the ages of the files that the part inherits, the oldest first.
    pub fn divide(&mut self, whole: &TokenSet, part: &TokenSet) -> Vec<u64> {
        let mut stays = self.ancestors.divide(part);
        for file in &mut self.files {
            file.share(whole, part);
            stays.push(true);
        }
        let ages = (0..stays.len() as u64).rev();
        ages.zip(stays).filter_map(|(age, stays)| stays.then_some(age)).collect()
    }

    /// Returns the numbers by which this process knows the files.
    pub fn numbers(&self) -> Range<u64> {
        self.first_number - self.ancestors.files().count() as u64..self.first_number + self.files.len() as u64
    }

    /// Returns the number of the file in which the entries behind these begin.
    pub fn file_behind(&self, logged: &Vector) -> Option<u64> {
        Some(self.first_number + self.files.iter().rposition(|file| logged.includes(&file.logged))? as u64)
    }

    /// Returns the files of the log in which this position lies, and the number of the first one.
    pub fn files_around(&self, applied: &Vector) -> (&[FileStart], u64) {
        match self.ancestors.containing(applied) {
            Some((ancestor, distance)) => (&ancestor.files, self.first_number - distance as u64),
            None => (&self.files, self.first_number),
        }
    }

    /// Returns true if the files begin early enough for a datastore with these entries.
    pub fn reaches(&self, applied: &Vector) -> bool {
        let first = self.files_around(applied).0.first().filter(|_| self.has_room);
        first.is_some_and(|first| history::includes(applied, &first.logged)) && Rule::Archive.holds()
    }

    pub fn first_logged(&self) -> Option<&Vector> {
        self.files.first().filter(|_| self.has_room).map(|file| &file.logged)
    }

    /// Returns the size of the files before the current one.
    pub fn disk_bytes(&self) -> u64 {
        self.files.iter().fold(0, |sum, file| sum.saturating_add(file.disk_bytes))
    }

    /// Returns the size of the files that begin behind these entries. `current` is the size of the current file.
    pub fn bytes_behind(&self, entries: &Vector, current: u64) -> u64 {
        let later = self.files.iter().rev().take_while(|file| file.logged != *entries && file.logged.includes(entries));
        later.enumerate().map(|(age, file)| if age == 0 { current } else { file.disk_bytes }).sum()
    }

    /// Returns the size of the files before the current one that have entries behind these.
    pub fn bytes_for(&self, floor: &Vector) -> u64 {
        let own = self.files.windows(2).rev().take_while(|pair| !floor.includes(&pair[1].logged)).map(|pair| &pair[0]);
        let earlier = self.ancestors.files().filter(|_| self.ancestors.are_needed_at(floor));
        own.chain(earlier).fold(0, |sum, file| sum.saturating_add(file.disk_bytes))
    }

    pub fn pin(&mut self, checkpoint: Option<Vector>, remote: Option<Vector>, view: &View) {
        let room = view.share_of(view.settings.limits.room);
        self.is_full = checkpoint.iter().chain(&remote).any(|floor| self.bytes_for(floor) > room);
        (self.checkpoint, self.remote) = (checkpoint, remote);
    }

    /// Returns the size of the files that stay for another datacenter.
    pub fn remote_bytes(&self) -> u64 {
        self.remote.as_ref().map_or(0, |floor| self.bytes_for(floor))
    }

    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// A new connection has got these replies to INFO and to `CONFIG GET save`.
    pub fn on_greeting(&mut self, info: &[u8], config: &[u8], floor: &Vector) {
        self.saves.is_configured = matches!(Value::of(config).texts()[..], [_, points] if !points.is_empty());
        // The start of a datastore also changes the time.
        (self.saves.last_time, self.has_asked) = (None, false);
        self.on_info(info, floor);
    }

    /// Reads the reply to `INFO persistence`.
    pub fn on_info(&mut self, reply: &[u8], floor: &Vector) {
        let (info, saves) = (String::from_utf8_lossy(reply), &mut self.saves);
        let is_set = |field| value_of(&info, field).is_some_and(|value| value != "0");
        let time = value_of(&info, "rdb_last_save_time");
        if std::mem::replace(&mut saves.last_time, time).is_some_and(|before| Some(before) != saves.last_time) {
            (saves.before_last, saves.has_saved) = (saves.before_next.clone(), true);
        }
        saves.has_saved |= is_set("rdb_saves") || is_set("rdb_last_load_keys_loaded");
        saves.restarts_from_save = Some((saves.is_configured || saves.has_saved) && !is_set("aof_enabled"));
        saves.is_in_progress = is_set("rdb_bgsave_in_progress");
        if !saves.is_in_progress {
            saves.before_next = floor.clone();
        }
    }

    /// The files keep the entries after this floor for `Settings::retention`. Call it periodically, before entries are dropped.
    pub fn retain_from(&mut self, floor: &Vector, view: &View) {
        self.recent_floors.retain(|(at, _)| view.now.since(*at) < view.settings.retention);
        self.recent_floors.push_back((view.now, floor.clone()));
    }

    /// The current file ends with these sizes of `FileStart`, and the next one has the entries behind `logged`.
    pub fn begin_file(&mut self, [bytes, disk_bytes]: [usize; 2], logged: Vector) {
        if let Some(file) = self.files.last_mut() {
            (file.bytes, file.disk_bytes) = (file.bytes.max(bytes as u64), file.disk_bytes.max(disk_bytes as u64));
        }
        self.files.push(FileStart { logged, bytes: 0, disk_bytes: 0 });
    }

    /// Returns the oldest position to which a restart may take the datastore back.
    fn unsaved<'a>(&'a self, floor: &'a Vector) -> &'a Vector {
        match self.saves.restarts_from_save {
            _ if !Rule::Archive.holds() => floor,
            None | Some(true) => &self.saves.before_last,
            Some(false) if self.saves.is_in_progress => &self.saves.before_next,
            Some(false) => self.recent_floors.front().map_or(floor, |(_, floor)| floor),
        }
    }

    /// Returns true if a datastore at `applied` is from before a merge, or may go back there. An AOF may lack its last replay.
    pub fn needs_ancestors(&self, floor: &Vector, applied: &Vector) -> bool {
        let mut positions = self.recent_floors.iter().map(|(_, floor)| floor).chain([self.unsaved(floor), applied]);
        positions.any(|position| self.ancestors.are_needed_at(position)) && Rule::Archive.holds()
            || self.reloads_ancestors()
    }

    /// Returns true if the checkpoint is from before a merge.
    pub fn reloads_ancestors(&self) -> bool {
        self.checkpoint.as_ref().is_some_and(|floor| self.ancestors.are_needed_at(floor))
    }

    /// Takes the needless files off the list, and returns how many earlier files stay. Another replica may lack the entries behind
    /// `lacked`, and no limit counts for those behind `pinned`.
    pub fn trim(
        &mut self,
        (floor, applied): (&Vector, &Vector),
        (lacked, pinned): (&Vector, Option<&Vector>),
        view: &View,
    ) -> usize {
        // The new file needs room, too.
        let Limits { memory, disk, .. } = view.settings.limits;
        let limit = view.share_of(disk.saturating_sub(memory as u64 / 8));
        self.has_room = disk > 0;
        // The ancestors are of use only together with all later files.
        let all_bytes = self.ancestors.files().fold(self.disk_bytes(), |sum, file| sum.saturating_add(file.disk_bytes));
        let fits = all_bytes <= limit && self.files.len() < FILES_MAX;
        if self.needs_ancestors(floor, applied) && fits || self.reloads_ancestors() {
            return self.ancestors.files().count() + self.files.len() - 1;
        }
        self.ancestors = Ancestors::default();
        let unsaved = self.unsaved(floor);
        let mut size = 0_u64;
        let mut first = self.files.len() - 1;
        while let Some((file, end)) = first.checked_sub(1).map(|at| (&self.files[at], &self.files[first].logged)) {
            size = size.saturating_add(file.disk_bytes);
            let is_needed = !unsaved.includes(end) || !lacked.includes(end);
            let fits = size <= limit && self.files.len() - first < FILES_MAX;
            let is_kept = is_needed && fits
                || pinned.into_iter().chain(&self.checkpoint).chain(&self.remote).any(|one| !one.includes(end));
            if !is_kept {
                break;
            }
            first -= 1;
        }
        self.first_number += self.files.drain(..first).count() as u64;
        self.files.len() - 1
    }
}
