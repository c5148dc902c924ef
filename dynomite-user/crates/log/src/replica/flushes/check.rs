//! Notices a flush by another client before a decision is made from the emptied database.
//!
//! A batch reads DBSIZE with decisions, and with the writes at `dc_one` that choose something, such as the next holder of a lock.
//! If that has fallen under half, the replies wait for the count of flushes. Deletions, expiry and eviction thus cost one round
//! trip, and only a flush makes the batch void.

use dynomite_protocol::Database;
use dynomite_protocol::resp::encode;
use smallvec::SmallVec;

use super::{FlushCount, Flushes, Size};
use crate::context::Context;
use crate::datastore::batch::{Frames, Progress};
use crate::datastore::eviction::Eviction;
use crate::datastore::redis::recorder;
use crate::model::call::Call;
use crate::model::effect::{Value, integer};
use crate::replica::batches::flight::Flight;
use crate::transport::view::View;

/// The part of a batch that serves `Flushes`.
#[derive(Clone, Default)]
pub struct FlushCheck {
    /// The wall time at which the batch's INFO was planned.
    pub info_at: Option<u64>,
    /// The batch's own flushes before that INFO, and all of them.
    pub(super) before_info: u64,
    pub(super) own: u64,
    /// The position of the DBSIZE of each database, and then its reply.
    sizes: SmallVec<(u8, usize, Option<u64>), 1>,
    /// One of them may be that of a flushed database.
    pub(super) has_fallen: bool,
    /// The databases whose DBSIZE follows the calls, because those only read them.
    unsized_reads: SmallVec<Database, 8>,
    /// The replies of the batch, while it waits for the count.
    held: Option<Vec<u8>>,
    /// The count behind the batch. `Some(None)`: the datastore has not told it.
    counted: Option<Option<FlushCount>>,
}

#[derive(Clone, Copy, PartialEq)]
pub enum OutsideFlush {
    /// Exactly one FLUSHDB, and no other flush.
    OneDatabase,
    /// A FLUSHALL or a SWAPDB.
    SeveralDatabases,
}

impl FlushCheck {
    pub fn on_own_flush(&mut self) {
        self.own += 1;
    }

    /// Counts the flushes of the batch's scripts, which only their records show.
    pub fn on_records(&mut self, records: &[Value<'_>]) {
        for _ in 0..recorder::count_flushes(records) {
            tracing::info!("a client's script has executed flushdb");
            self.on_own_flush();
        }
    }

    pub(super) fn on_info_planned(&mut self, wall_micros: u64) {
        (self.info_at, self.before_info) = (Some(wall_micros), self.own);
    }

    pub(super) fn count(&self) -> Option<FlushCount> {
        self.counted.flatten()
    }

    /// Reads the count for which the batch waits, and returns the batch's replies. `None`: it waits for none.
    pub fn receive(
        &mut self,
        inbox: &[u8],
        eviction: &mut Eviction,
        view: &mut View,
    ) -> Option<(usize, Progress<'static>)> {
        self.held.as_ref()?;
        let Some(info) = Frames(inbox).next() else { return Some((0, Progress::Incomplete)) };
        let text = String::from_utf8_lossy(info);
        self.counted = Some(FlushCount::read(&text));
        if text.contains("# Memory") {
            eviction.read_policy(info, view);
        }
        Some((info.len(), Progress::Executed(self.held.take()?.into())))
    }
}

impl Flight {
    fn push_size(&mut self, database: Database) {
        self.batch.select(database);
        self.flush_check.sizes.push((database.number(), self.batch.count(), None));
        self.batch.push(b"*1\r\n$6\r\nDBSIZE\r\n");
    }

    /// Adds DBSIZE after the calls that only read. Outside a transaction an earlier one could precede the flush.
    pub fn push_sizes(&mut self) {
        while let Some(database) = self.flush_check.unsized_reads.pop() {
            self.push_size(database);
        }
    }

    pub fn ends_with_size(&self) -> bool {
        self.flush_check.sizes.last().is_some_and(|(_, at, _)| at + 1 == self.batch.count())
    }
}

impl Flushes {
    /// Adds DBSIZE before the first write that needs it in its database, which is selected. Returns true if it has.
    pub fn plan_size(&self, call: &Call, flight: &mut Flight, view: &View) -> bool {
        let database = call.database();
        let is_due = (flight.decides() || call.needs_leader)
            && flight.flush_check.sizes.iter().all(|(known, ..)| *known != database.number())
            && self.expected.is_some()
            && !view.is_only_replica();
        if !is_due {
            return false;
        }
        flight.flush_check.unsized_reads.retain(|other| *other != database);
        if call.has_writes {
            flight.push_size(database);
        } else {
            flight.flush_check.unsized_reads.push(database);
        }
        call.has_writes
    }

    /// Returns true if the replies of a batch wait for the count of flushes, for which it has asked.
    pub fn holds_replies(&mut self, flight: &mut Flight, replies: &[u8], lacks_marker: bool, cx: &mut Context) -> bool {
        let check = &mut flight.flush_check;
        let may_explain_marker = lacks_marker && self.expected.is_some();
        if check.sizes.is_empty() && !may_explain_marker || check.counted.is_some() {
            return false;
        }
        // The sizes of a follower are up to a second old.
        let mut asks = flight.term.is_some() && std::mem::replace(&mut self.term, flight.term) != flight.term;
        asks |= may_explain_marker;
        for (database, at, keys) in &mut check.sizes {
            let before = self.sizes[usize::from(*database)];
            *keys = Frames(replies).nth(*at).and_then(integer).and_then(|keys| u64::try_from(keys).ok());
            check.has_fallen |= keys.is_some_and(|keys| before.may_be_flushed(keys));
        }
        asks |= check.has_fallen;
        if asks {
            check.held = Some(replies.to_vec());
            // A policy of eviction that an operator has just set explains a missing marker, too.
            let words = [&b"INFO"[..], b"commandstats", b"clients", b"memory"];
            encode::command(&words[..3 + usize::from(may_explain_marker)], cx.out.to_datastore.tail());
        }
        asks
    }

    /// Returns what other clients have sent up to the end of this batch. `None`: nothing, several FLUSHDBs, or no count.
    pub fn classify(&self, check: &FlushCheck) -> Option<OutsideFlush> {
        let count = check.counted.flatten()?;
        if count.of_several_databases > self.of_several_databases {
            return Some(OutsideFlush::SeveralDatabases);
        }
        let is_one = count.all.checked_sub(self.expected?) == Some(check.own + 1)
            && count.of_several_databases == self.of_several_databases;
        is_one.then_some(OutsideFlush::OneDatabase)
    }

    /// Takes the sizes that a batch has read. Returns true if one of them may be that of a flushed database.
    pub(super) fn take_sizes(&mut self, flight: &Flight) -> bool {
        let has_writes = flight.has_writes || !flight.steps.is_empty();
        let written = if has_writes { flight.steps.len().max(flight.batch.count()) as u64 } else { 0 };
        let (read, mut has_fallen) = (&flight.flush_check.sizes, false);
        for size in &mut self.sizes {
            size.written += written;
        }
        for (database, keys) in read.iter().filter_map(|(database, _, keys)| Some((*database, (*keys)?))) {
            let before = std::mem::replace(&mut self.sizes[usize::from(database)], Size { keys, written });
            has_fallen |= before.may_be_flushed(keys) || keys <= before.written;
        }
        has_fallen
    }
}
