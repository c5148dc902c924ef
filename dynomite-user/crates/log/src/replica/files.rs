//! Records the state of a replica, and begins its files.

use super::Replica;
use crate::context::Context;
use crate::loss::Loss;
use crate::position::Vector;
use crate::record::{Record, Segment, State, header};
use crate::version::Version;
use crate::view::View;

#[derive(Clone, Default)]
pub struct Files {
    /// The last `Record::State`.
    saved: State,
    /// The bytes that were recorded since the current file began.
    bytes: usize,
    /// `Store::bytes_appended` at that time.
    appended: Option<usize>,
    /// The last `Record::Loss`.
    loss: (Loss, u64),
}

impl Replica {
    /// Files keep their entries behind `floor`, which may be lower than that of the store.
    fn state(&self, floor: Vector, view: &View) -> State {
        State {
            ranges: view.tokens.ranges().to_vec(),
            origin: self.election.origin(),
            boot: view.settings.boot.clone(),
            lineage: self.identity.lineage(),
            is_whole: self.phase.is_whole(),
            has_own_keys: self.identity.has_own_keys(),
            founders: self.identity.founders().to_vec(),
            floor,
            voted: self.election.voted(),
            base: self.election.base().clone(),
        }
    }

    /// Records the state if it has changed, and begins a new file if the current one is long.
    pub fn save(&mut self, cx: &mut Context) {
        let State { origin, lineage, is_whole, has_own_keys, voted, base, floor, .. } = &self.files.saved;
        let (election, identity) = (&self.election, &self.identity);
        if (*origin, *voted, base) != (election.origin(), election.voted(), election.base())
            || (*lineage, *has_own_keys, *is_whole)
                != (identity.lineage(), identity.has_own_keys(), self.phase.is_whole())
        {
            self.record_state(floor.clone(), cx);
        }
        if cx.version >= Version::HISTORIES && self.files.loss != (self.loss, cx.accepted_micros) {
            self.files.loss = (self.loss, cx.accepted_micros);
            cx.record(&Record::Loss(self.loss, cx.accepted_micros));
        }
        self.files.bytes += cx.out.records.bytes();
        // A file begins with the dirty keys, which must stay a small part of it.
        if self.files.bytes > cx.bytes_max / 16 + 256 * self.dirty.len() {
            self.begin_file(false, cx);
        }
    }

    pub(super) fn record_state(&mut self, mut floor: Vector, cx: &mut Context) {
        floor.join(&self.files.saved.floor);
        self.files.saved = self.state(floor, cx);
        cx.record(&Record::State(Box::new(self.files.saved.clone())));
    }

    /// A file has the forms of one version, so that a release that cannot read them refuses it.
    pub fn on_new_version(&mut self, cx: &mut Context) {
        self.begin_file(false, cx);
    }

    /// The first file of a shard has all entries.
    pub(super) fn begin_file(&mut self, is_first: bool, cx: &mut Context) {
        let (mut floor, appended) = (self.store.floor().clone(), self.store.bytes_appended());
        if is_first {
            self.archive.forget_files();
        } else {
            // The log may have taken entries back from files that a start does not read.
            floor.join(&self.files.saved.floor);
        }
        let bytes = self.files.bytes.max(self.files.appended.map_or(0, |before| appended.wrapping_sub(before)));
        let logged = if is_first { &floor } else { self.store.logged() }.clone();
        let files_kept = self.archive.begin_file(bytes, logged, &floor, cx);
        let loss = (self.loss, cx.accepted_micros);
        self.files = Files { saved: self.state(floor.clone(), cx), bytes: 0, appended: Some(appended), loss };
        let first =
            [Record::Begin, Record::State(Box::new(self.files.saved.clone())), Record::Applied(self.applied.clone())];
        let newer = [
            Record::Parent(self.identity.parent().clone()),
            Record::Files(self.archive.files().to_vec()),
            Record::Loss(loss.0, loss.1),
        ];
        let newer = newer.into_iter().filter(|record| record.since() <= cx.version);
        let entries = is_first.then(|| self.store.beyond(&floor)).into_iter().flatten().cloned().map(Record::Entry);
        let proposed = self.election.proposed().iter().cloned().map(Record::Proposed);
        let records = first.into_iter().chain(newer).chain(self.delivery.records()).chain(entries).chain(proposed);
        let mut start = header(cx.version);
        records.chain(self.dirty.records()).for_each(|record| record.encode(&mut start));
        cx.out.segment = Some(Segment { start, logged: self.store.logged().clone(), floor, files_kept });
    }

    pub fn close(&mut self, is_synced: bool, cx: &mut Context) {
        self.save(cx);
        if is_synced && cx.out.segment.is_none() {
            cx.record(&Record::Closed);
        }
    }
}
