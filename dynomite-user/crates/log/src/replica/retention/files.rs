//! Records the state of a replica, and begins its files.

use dynomite_ring::TokenSet;

use crate::context::Context;
use crate::model::fault::Fault;
use crate::model::loss::Loss;
use crate::model::position::Vector;
use crate::replica::Replica;
use crate::state::ReplicaState;
use crate::storage::archive::FILES_MAX;
use crate::storage::record::{InheritedFile, Record, Segment, State, header};
use crate::transport::view::View;

/// So many files hold as much as the memory. Further ones are longer, if `FILES_MAX` needs that to fill the disk's limit.
const FILES_PER_MEMORY: usize = 16;

#[derive(Clone, Default)]
pub struct Files {
    /// The last `Record::State`.
    saved: State,
    /// The bytes that were recorded since the current file began.
    bytes: usize,
    start_bytes: usize,
    /// Only the start of a file can hold what has changed.
    is_outdated: bool,
    /// `Store::bytes_appended` at that time.
    appended: Option<usize>,
    /// `Store::skips` at the last step.
    skips: u64,
    /// The last `Record::Loss`.
    loss: (Loss, u64),
    /// The content of the last `Record::Durable`.
    may_lag_datastore: bool,
}

impl Files {
    pub fn begin_soon(&mut self) {
        self.is_outdated = true;
    }

    /// Returns the size of the current file.
    pub fn disk_bytes(&self) -> usize {
        self.start_bytes + self.bytes
    }

    /// Only a write shows that a disk fails. A replica that gets none would not notice that it shares this fault with the others.
    pub fn test_disk(&mut self, state: &ReplicaState, cx: &mut Context) {
        if cx.members.group().any(|id| cx.peers.fault(id, cx.now) == Some(Fault::DiskFailed)) {
            self.record_state(state, self.saved.floor.clone(), cx);
        }
    }

    #[cold]
    pub fn record_state(&mut self, state: &ReplicaState, mut floor: Vector, cx: &mut Context) {
        floor.join(&self.saved.floor);
        self.saved = state_record(state, floor, cx);
        cx.record(&Record::State(Box::new(self.saved.clone())));
    }
}

impl Replica {
    /// Records the state if it has changed, and begins a new file if the current one is long.
    pub fn save(&mut self, cx: &mut Context) {
        let State { origin, lineage, is_whole, has_own_keys, voted, base, floor, .. } = &self.files.saved;
        let (election, identity) = (&self.state.election, &self.state.identity);
        if (*origin, *voted, base) != (election.origin(), election.voted(), election.base())
            || (*lineage, *has_own_keys, *is_whole)
                != (identity.lineage(), identity.has_own_keys(), self.state.phase.is_whole())
        {
            self.files.record_state(&self.state, floor.clone(), cx);
        }
        if self.files.loss != (self.repair.losses.last, cx.accepted_micros) {
            self.files.loss = (self.repair.losses.last, cx.accepted_micros);
            cx.record(&Record::Loss(self.repair.losses.last, cx.accepted_micros));
        }
        if self.files.skips != self.state.log.skips() {
            self.files.skips = self.state.log.skips();
            // A whole replica has a record of its skip instead, and may still need the earlier entries.
            if !self.state.phase.is_whole() {
                self.state.log.archive.on_skip(self.state.log.store.floor());
                self.files.begin_soon();
            }
        }
        if self.syncs.is_on() && self.files.may_lag_datastore != self.markers.may_be_ahead_of_log() {
            self.files.may_lag_datastore = self.markers.may_be_ahead_of_log();
            cx.record(&Record::Durable { may_lag_datastore: self.files.may_lag_datastore });
        }
        // A file says in its start whether it is synced.
        if self.syncs.is_on() != self.must_sync(cx) {
            self.sync_at_once(cx);
            self.files.begin_soon();
        }
        self.sync_if_due(cx);
        self.files.bytes += cx.out.records.bytes();
        // A file begins with the dirty and the reduced keys, which must not be most of it.
        let backlog = if self.state.log.reduced.is_active() || self.state.log.archive.files().len() > FILES_PER_MEMORY {
            2 * cx.share_of(cx.settings.limits.disk) as usize / FILES_MAX
        } else {
            0
        };
        let length = backlog.max(cx.bytes_max / FILES_PER_MEMORY)
            + self.repair.queue.saved_bytes()
            + self.state.log.reduced.all_bytes();
        // A new file repeats the open decisions, so the leader first lets large ones be committed.
        let awaits_commit = || self.state.election.led_term().is_some() && self.state.election.room() == 0;
        if self.files.bytes > length && !awaits_commit() || self.files.is_outdated {
            self.begin_file(false, cx);
        }
        self.backlog.ask_for_pieces(&self.state.log, cx);
        self.ask_for_own_piece(cx);
    }

    /// Tells the archive which files must stay.
    pub fn pin_files(&mut self, view: &View) {
        let (checkpoint, remote) = (self.checkpoint_floor(view), self.remote_floor(view));
        self.state.log.archive.pin(checkpoint, remote, view);
    }

    /// A file has the forms of one version, so that a release that cannot read them refuses it.
    pub fn on_new_version(&mut self, cx: &mut Context) {
        self.sync_at_once(cx);
        self.begin_file(false, cx);
    }

    /// Begins the first file of a part of a shard. The files of the whole precede it, because the datastore's last save needs them.
    pub fn begin_part(&mut self, whole: &TokenSet, cx: &mut Context) {
        let ages = self.state.log.archive.divide(whole, &cx.tokens);
        // The directory of the whole is deleted next.
        self.sync_at_once(cx);
        self.begin_file(true, cx);
        if let Some(segment) = &mut cx.out.segment {
            segment.inherited = ages.into_iter().map(|age| InheritedFile { shard: whole.id(), age }).collect();
        }
    }

    /// The first file of a shard has all entries of the memory.
    #[cold]
    pub fn begin_file(&mut self, is_first: bool, cx: &mut Context) {
        let (mut floor, appended) = (self.state.log.floor().clone(), self.state.log.bytes_appended());
        if !is_first {
            // The log may have taken entries back from files that a start does not read.
            floor.join(&self.files.saved.floor);
        }
        let bytes = self.files.bytes.max(self.files.appended.map_or(0, |before| appended.wrapping_sub(before)));
        let logged = self.state.log.logged().clone();
        self.state.log.archive.begin_file([bytes, self.files.disk_bytes()], logged.clone());
        self.pin_files(cx);
        let (lacked, pinned) =
            (self.state.log.reduced.extent().map_or(&floor, |extent| &extent.files_from), self.state.pinned_files(cx));
        let files_kept = self.state.log.archive.trim((&floor, &self.state.applied), (lacked, pinned.as_ref()), cx);
        let loss = (self.repair.losses.last, cx.accepted_micros);
        self.files = Files {
            saved: state_record(&self.state, floor.clone(), cx),
            appended: Some(appended),
            skips: self.state.log.skips(),
            loss,
            may_lag_datastore: self.markers.may_be_ahead_of_log(),
            ..Files::default()
        };
        let first = [
            Record::Begin,
            Record::State(Box::new(self.files.saved.clone())),
            Record::Applied(self.state.applied.clone()),
            Record::Parent(self.state.identity.parent().clone()),
            Record::Files(self.state.log.archive.files().to_vec()),
            Record::Loss(loss.0, loss.1),
            Record::Skip(Box::new(self.repair.bridge.last_skip.clone())),
        ];
        let ancestors = self.state.log.archive.ancestors.all();
        let state = first
            .into_iter()
            .chain((!ancestors.is_empty()).then(|| Record::Ancestors(ancestors.to_vec())))
            .chain(self.state.log.reduced.saved().map(Record::Reduced));
        let entries = is_first.then(|| self.state.log.beyond(&floor)).into_iter().flatten().cloned().map(Record::Entry);
        let proposed = self.state.election.proposed().iter().cloned().map(Record::Proposed);
        let records = state.chain(self.delivery.records()).chain(entries).chain(proposed);
        let mut start = header(cx.version);
        let last = self.syncs.is_on().then_some(Record::Durable { may_lag_datastore: self.files.may_lag_datastore });
        records.chain(self.repair.queue.records()).chain(last).for_each(|record| record.encode(&mut start));
        self.files.start_bytes = start.len();
        cx.out.segment = Some(Segment { start, logged, floor, files_kept, inherited: Vec::new() });
    }

    pub fn close(&mut self, is_synced: bool, cx: &mut Context) {
        self.save(cx);
        if is_synced && cx.out.segment.is_none() {
            cx.record(&Record::Closed);
        }
    }
}

/// Files keep their entries behind `floor`, which may be lower than that of the store.
fn state_record(state: &ReplicaState, floor: Vector, view: &View) -> State {
    State {
        ranges: view.tokens.ranges().to_vec(),
        origin: state.election.origin(),
        boot: view.settings.boot.clone(),
        lineage: state.identity.lineage(),
        is_whole: state.phase.is_whole(),
        has_own_keys: state.identity.has_own_keys(),
        founders: state.identity.founders().to_vec(),
        floor,
        voted: state.election.voted(),
        base: state.election.base().clone(),
    }
}
