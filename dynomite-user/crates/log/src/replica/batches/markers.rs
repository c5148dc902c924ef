//! The marker that a replica's datastore has, and the one that each batch writes.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_ring::TokenSet;

use super::flight::Flight;
use super::session::Session;
use crate::base::rules::invariant;
use crate::context::Context;
use crate::model::clocks::Clocks;
use crate::model::marker::{Author, Executed, Marker, Place};
use crate::model::position::{NodeId, Origin, Vector};
use crate::model::settings::Names;
use crate::replica::Replica;
use crate::replica::redis::calls::Planned;
use crate::state::identity::Identity;
use crate::state::phase::Stop;
use crate::transport::view::View;

/// Under a load of reads a batch reads the marker so often. A foreign marker can stay unnoticed for that time.
const CHECK_PERIOD: Duration = Duration::from_millis(10);

#[derive(Clone, Default)]
pub struct Markers {
    /// The names for this shard's marker, and those under which the datastore has the last one. They differ for the part of a
    /// shard that has not written a marker yet.
    place: Place,
    found_at: Place,
    /// The datastore has a marker of any shard.
    has_any: bool,
    /// The marker in the datastore, as bytes and decoded.
    bytes: Option<Vec<u8>>,
    last: Option<Marker>,
    /// The entries that the datastore is known to keep across its restart.
    stored: Vector,
    /// The files may lack entries that the datastore has, and this process has written no marker yet.
    may_be_ahead_of_log: bool,
    /// Until this time a batch of simple reads leaves the marker out.
    trusted_until: Moment,
}

impl Markers {
    pub fn set_tokens(&mut self, tokens: &TokenSet) {
        self.place = Place::of(tokens);
    }

    /// The last marker of this shard is that of `marked`. Returns its names.
    pub fn begin_reading(&mut self, marked: &TokenSet, has_any: bool) -> &Place {
        (self.found_at, self.has_any) = (Place::of(marked), has_any);
        &self.found_at
    }

    pub fn on_read(&mut self, bytes: Option<&[u8]>) {
        (self.bytes, self.last) = (bytes.map(<[u8]>::to_vec), bytes.and_then(Marker::decode));
    }

    /// A replay begins behind these entries.
    pub fn on_located(&mut self, applied: &Vector) {
        self.stored = applied.clone();
    }

    pub fn on_incomplete_log(&mut self) {
        self.may_be_ahead_of_log = true;
    }

    pub fn may_be_ahead_of_log(&self) -> bool {
        self.may_be_ahead_of_log
    }

    pub fn on_written(&mut self, marker: Marker, bytes: Vec<u8>) {
        self.may_be_ahead_of_log = false;
        (self.stored, self.has_any) = (marker.applied.clone(), true);
        (self.last, self.bytes) = (Some(marker), Some(bytes));
        if self.found_at != self.place {
            self.found_at = self.place.clone();
        }
    }

    /// The datastore has lost the marker and nothing else, so the next batch that may write one does.
    pub fn on_flushed(&mut self) {
        self.bytes = None;
    }

    pub fn last(&self) -> Option<&Marker> {
        self.last.as_ref()
    }

    /// Returns true if the datastore has a marker of this very shard and log, from which a replay can begin.
    pub fn is_own_and_whole(&self, identity: &Identity) -> bool {
        let is_own = |marker: &Marker| marker.is_whole && identity.has_written(marker);
        self.bytes.is_some() && self.found_at == self.place && self.last.as_ref().is_some_and(is_own)
    }

    pub fn stored(&self) -> &Vector {
        &self.stored
    }

    /// Returns true if the marker does not say yet that the clock is ahead.
    pub fn lacks_warning(&self, clocks: &Clocks) -> bool {
        clocks.ahead_until() > 0
            && self.last.as_ref().and_then(|last| last.author).is_some_and(|one| one.ahead_until == 0)
    }

    /// Returns true if the datastore has only markers of other shards.
    pub fn has_only_others(&self) -> bool {
        self.last.is_none() && self.has_any
    }

    /// Returns true if a batch has found the marker that this replica has last seen.
    pub fn is_expected(&self, found: Option<&[u8]>) -> bool {
        found == self.bytes.as_deref()
    }

    /// Returns false for simple reads soon after a batch with the marker. A restart of the datastore would have broken the
    /// connection, and a flush shows in the DBSIZE that follows the reads.
    pub fn needs_marker(&self, session: &Session, flight: &Flight, now: Moment) -> bool {
        let only_reads = !flight.has_writes
            && flight.steps.is_empty()
            && flight.is_routine()
            && flight.jobs.iter().flat_map(|job| &job.requests).all(Planned::is_simple_read);
        // After a refused SELECT, later commands would use the wrong database.
        let is_plain = flight.batch.is_sent_as_pushed() && !session.is_refused();
        !(only_reads && is_plain && flight.ends_with_size() && now < self.trusted_until)
    }
}

impl Replica {
    /// Returns the stream of the next own entry.
    pub fn stream_for_entry(&mut self, cx: &mut Context) -> Origin {
        self.state.stream.for_next_entry(&cx.view, || Origin::random(&mut cx.random))
    }

    /// Returns the marker if it is sealed for a merge of shards. Such a marker names no node, so that no process inherits its stream.
    pub fn marker_for_merge(&self) -> Option<&Marker> {
        let marker = self.markers.last()?;
        let is_current = marker.applied == self.state.applied && self.markers.found_at == self.markers.place;
        (marker.is_sealed && is_current && marker.author?.node == NodeId::default()).then_some(marker)
    }

    /// Returns true if this batch writes that marker. The replica keeps running, and a later batch may remove the seal.
    #[inline]
    pub fn seals_for_merge(&self, flight: &Flight, view: &View) -> bool {
        view.is_merging
            && !flight.has_writes
            && flight.steps.is_empty()
            && self.state.applied == *self.state.log.logged()
            && self.state.may_seal(!self.repair.queue.is_empty(), view)
    }

    /// Gives the entry of a batch its stream and its number, and returns the marker behind the batch.
    fn next_marker(&mut self, flight: &mut Flight, cx: &mut Context) -> Marker {
        let (mut applied, mut executed) = (flight.applied.clone(), self.state.speculation.executed());
        if flight.has_writes {
            invariant!(self.state.phase.is_whole(), "only a complete datastore makes entries");
            flight.entry = Some(match flight.term {
                Some(term) => {
                    let (stream, number) =
                        (self.state.election.base().stream, self.state.election.position(&self.state.log).1 + 1);
                    executed = Some(Executed { stream, term, number });
                    (stream, number)
                }
                None => {
                    let stream = self.stream_for_entry(cx);
                    applied.set(stream, self.state.log.logged().get(stream) + 1);
                    (stream, applied.get(stream))
                }
            });
        }
        let mut lineage = self.state.identity.lineage();
        lineage.copies += u64::from(flight.has_copies || flight.ends_skipped_flush);
        let is_for_merge = self.seals_for_merge(flight, cx);
        let author = Author {
            cluster: cx.settings.cluster,
            node: if is_for_merge { NodeId::default() } else { cx.id },
            stream: self.state.stream.origin(),
            reserved: false,
            has_wrong_keys: self.state.phase.is_whole()
                && (self.repair.queue.has_tainted()
                    || self.repair.queue.count_refused() > 0
                    || self.repair.queue.stale().wants_any()),
            also_reserved: false,
            era: cx.stamps.era(),
            ahead_until: cx.clocks.ahead_until(),
            is_open: false,
            flushes: self.flushes.note(&flight.flush_check),
        };
        let (is_whole, is_sealed) =
            (self.state.phase.is_whole(), self.state.phase.stop() == Stop::Sealed || is_for_merge);
        invariant!(
            !is_sealed || is_whole && self.repair.queue.is_empty(),
            "a sealed marker says all about its datastore"
        );
        let last_stamp = (self.state.phase.stop() == Stop::Sealed).then(|| cx.stamps.last());
        Marker { lineage, is_whole, is_sealed, applied, executed, author: Some(author), last_stamp }
    }

    pub fn plan_marker(&mut self, flight: &mut Flight, cx: &mut Context) {
        self.markers.trusted_until = cx.now + CHECK_PERIOD;
        let marker = self.next_marker(flight, cx);
        let encoded = if flight.is_last { Vec::new() } else { marker.encode() };
        // Until a rebuild changes a key, the marker says how good the datastore's data are. Its source may never answer.
        let is_unchanged = self.state.phase.is_rebuilding()
            && flight.steps.is_empty()
            && self.state.phase.survey().keys > 0
            && self.markers.last().into_iter().chain(&self.state.phase.survey().marker).all(|one| one.is_whole);
        let is_written = !self.state.phase.is_without_source()
            && !is_unchanged
            && flight.write_error.is_none()
            && (!self.markers.is_expected(Some(&encoded))
                || self.markers.found_at != self.markers.place
                || self.session.is_refused()
                || self.state.eviction.evicts_marker());
        let (Names { positions, recording, .. }, Markers { place, found_at, .. }) = (&*cx.names, &self.markers);
        let may_take_stages = flight.jobs.iter().any(|one| one.job.call.has_scripts || one.job.call.is_resp3)
            || !flight.readings.is_empty()
            || !flight.imaged.is_empty();
        if may_take_stages && (is_written || flight.has_writes) {
            let (applied, executed) = (flight.applied.clone(), self.state.speculation.executed());
            let open = Marker {
                applied,
                executed,
                author: marker.author.map(|one| Author { is_open: true, ..one }),
                ..marker
            };
            flight.batch.set_opening(&[b"HSET", positions.as_bytes(), &place.field, &open.encode()]);
        }
        flight.batch.begin_marker();
        flight.batch.in_own_database(&cx.names, |batch| {
            batch.push_words(&[b"HGET", positions.as_bytes(), &found_at.field]);
            if flight.scripts.is_some() {
                batch.push_words(&[b"LRANGE", recording.as_bytes(), b"1", b"-1"]);
                batch.push_words(&[b"RENAME", recording.as_bytes(), cx.settings.own_key(&place.recorded).as_bytes()]);
            }
            if flight.has_writes {
                flight.written.insert(0, flight.scripts.map_or(b'0', |database| b'1' + database.number()));
                batch.push_words(&[
                    b"HSET",
                    positions.as_bytes(),
                    &place.field,
                    &encoded,
                    &place.written,
                    &flight.written,
                ]);
            } else if is_written {
                batch.push_words(&[b"HSET", positions.as_bytes(), &place.field, &encoded]);
            }
        });
        flight.marker = (is_written || flight.has_writes).then_some((marker, encoded));
    }
}
