//! Keeps files of the log back to the datastore's last save, so that a datastore that restarts from its RDB file loses nothing.
//!
//! The memory drops entries as usual, and a start reads only the files that it needs for those. When a marker is behind the
//! floor, the writer asks its caller for the older files, and the log takes their entries back before the replica connects.

use dynomite_protocol::resp::info_fields::value_of;

use super::Replica;
use crate::context::Context;
use crate::effect::Value;
use crate::history;
use crate::marker::Marker;
use crate::message::FileState;
use crate::position::Vector;
use crate::record::{FileStart, Recovered};
use crate::rules::Rule;
use crate::version::Version;
use crate::view::View;

/// Each start of the node begins a file, and each file lists those before it.
const FILES_MAX: usize = 64;

#[derive(Clone, Default)]
pub struct Archive {
    /// The files that are kept. The last one is the current one.
    files: Vec<FileStart>,
    saves: Saves,
    /// The files were asked for since the last connection began.
    has_asked: bool,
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
    pub fn recover(files: Vec<FileStart>) -> Archive {
        Archive { files, ..Archive::default() }
    }

    pub fn files(&self) -> &[FileStart] {
        &self.files
    }

    pub fn state(&self) -> FileState {
        self.state
    }

    pub fn set_state(&mut self, state: FileState) {
        self.state = state;
    }

    pub fn forget_files(&mut self) {
        self.files.clear();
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

    /// The current file ends with this size, and the next one has the entries behind `logged`. Returns how many earlier files stay.
    pub fn begin_file(&mut self, bytes: usize, logged: Vector, floor: &Vector, view: &View) -> usize {
        self.files.last_mut().into_iter().for_each(|file| file.bytes = file.bytes.max(bytes as u64));
        self.files.push(FileStart { logged, bytes: 0 });
        let needed = match self.saves.restarts_from_save {
            _ if !Rule::Archive.holds() => floor,
            None | Some(true) => &self.saves.before_last,
            Some(false) if self.saves.is_in_progress => &self.saves.before_next,
            Some(false) => floor,
        };
        // The shards of a node share the limit by their tokens, and the new file needs room, too.
        let share = view.tokens.size() as f64 / view.ring.own.size().max(view.tokens.size()).max(1) as f64;
        let limit = (view.settings.bytes_max as f64 * share) as u64 / 8 * 7;
        while let [_, next, ..] = &self.files[..]
            && (needed.includes(&next.logged)
                || self.files.iter().fold(0_u64, |sum, file| sum.saturating_add(file.bytes)) > limit
                || self.files.len() > FILES_MAX
                || view.version < Version::HISTORIES)
        {
            self.files.remove(0);
        }
        self.files.len() - 1
    }
}

impl Replica {
    /// Returns true, once, if the files have entries that the datastore with this marker lacks and the memory has dropped.
    pub fn asks_for_older_files(&mut self, marker: Option<&[u8]>) -> bool {
        let applied = match marker.and_then(Marker::decode) {
            Some(marker) if marker.is_whole && self.identity.has_written(&marker) => marker.applied,
            // The datastore may have restarted before its first save.
            None if self.archive.saves.restarts_from_save != Some(false) => Vector::default(),
            _ => return false,
        };
        let is_in_files = self.archive.files.first().is_some_and(|file| history::includes(&applied, &file.logged));
        let is_useful = is_in_files && !applied.includes(self.store.floor()) && !self.phase.is_deleting();
        is_useful && Rule::Archive.holds() && !std::mem::replace(&mut self.archive.has_asked, true)
    }

    /// Takes the entries of all files back, as far as they have no gap.
    pub fn on_older_files(&mut self, files: &Recovered, cx: &mut Context) {
        let mut starts = self.archive.files.iter().take_while(|_| self.session.is_down());
        if starts.any(|file| self.store.take_back(&file.logged, &files.entries, cx.now)) {
            tracing::info!("the datastore has lost writes, which the log takes from its older files");
            self.checkpoints.clear();
            // No entry is dropped again before the marker is read.
            self.markers.on_located(self.store.floor());
        }
    }
}
