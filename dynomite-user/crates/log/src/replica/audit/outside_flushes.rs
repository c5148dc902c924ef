//! Notices that another client has flushed the datastore, before a decision is made from the emptied database.
//!
//! `INFO commandstats` counts the flushes, but costs too much for each batch. So a batch reads DBSIZE with decisions,
//! and with the writes at `dc_one` that choose something, such as the next holder of a lock.
//! If that has fallen under half, the replies wait for such an INFO. Deletions, expiry and eviction thus cost one round trip, and
//! only a flush makes the batch void. The count does not say which database was flushed, so `audit` compares each one.
//! The exception is a single FLUSHDB that has taken the marker: it was that of the markers' database, and has deleted no key.

use std::collections::BTreeMap;

use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::info_fields::{keyspace, value_of};
use dynomite_protocol::{Database, Databases};
use smallvec::SmallVec;

use super::Audit;
use crate::base::rules::Rule;
use crate::context::Context;
use crate::datastore::batch::{Frames, Progress};
use crate::datastore::eviction::Eviction;
use crate::datastore::redis::recorder;
use crate::model::call::Call;
use crate::model::effect::{Value, integer};
use crate::model::entry::Term;
use crate::model::key_counts::{Class, scale};
use crate::model::marker::FlushNote;
use crate::model::position::NodeId;
use crate::repair::losses::Losses;
use crate::replica::batches::flight::Flight;
use crate::state::ReplicaState;
use crate::state::phase::Phase;
use crate::transport::message::{Content, Sample};
use crate::transport::view::View;

#[derive(Clone, Default)]
pub struct OutsideFlushes {
    /// The datastore's count of flushes at the last INFO, and those of this replica since. `None`: it does not tell.
    expected: Option<u64>,
    /// `FlushCount::of_several_databases` at the last INFO. The log itself sends no such command.
    of_several_databases: u64,
    sizes: [Size; Database::COUNT_MAX as usize],
    /// A rebuild or the previous process has written keys since the last INFO, so the sizes cannot show what a flush has deleted.
    is_refilled: bool,
    /// The term of the last decision that has read a size.
    term: Option<Term>,
    /// The databases that may have been flushed.
    suspects: BTreeMap<u8, Suspect>,
}

#[derive(Clone, Copy, Default)]
struct Size {
    keys: u64,
    /// About the most keys that batches may have created since, in any database.
    written: u64,
}

#[derive(Clone, Default)]
struct Suspect {
    has_fallen: bool,
    /// The size before the flush, if writes after the flush may have created all present keys.
    emptied_from: Option<u64>,
    /// These replicas have shown no loss. One is not enough, because it may have been flushed, too.
    compared: Vec<NodeId>,
    /// One of them knows of no flush of its own, so the absent replicas need not be asked.
    is_cleared: bool,
    /// The present rebuild has begun after the flush, and so brings every key back.
    precedes_rebuild: bool,
}

/// The part of a batch that serves this file.
#[derive(Clone, Default)]
pub struct FlushCheck {
    /// The batch's own flushes before its INFO, and all of them.
    before_info: u64,
    own: u64,
    /// The position of the DBSIZE of each database, and then its reply.
    sizes: SmallVec<(u8, usize, Option<u64>), 1>,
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

/// The successful flushes since the datastore's start.
#[derive(Clone, Copy)]
struct FlushCount {
    all: u64,
    /// The calls of FLUSHALL and SWAPDB among them.
    of_several_databases: u64,
}

/// Reads the reply to `INFO commandstats`.
fn count_flushes(info: &str) -> Option<FlushCount> {
    let number = |name: &str, field: &str| {
        value_of(info, name)?.split(',').find_map(|pair| pair.strip_prefix(field))?.parse::<u64>().ok()
    };
    let calls = |name| number(name, "calls=").unwrap_or(0).saturating_sub(number(name, "failed_calls=").unwrap_or(0));
    let of_several_databases = calls("cmdstat_flushall").saturating_add(calls("cmdstat_swapdb"));
    let all = of_several_databases.saturating_add(calls("cmdstat_flushdb"));
    info.contains("# Commandstats").then_some(FlushCount { all, of_several_databases })
}

/// Returns false for a replica that is known to need the keys itself.
pub fn may_have_keys(id: NodeId, view: &View) -> bool {
    view.peers.last_report(id).is_none_or(|report| !matches!(report.content, Content::Partial { .. }))
}

impl Size {
    fn has_fallen_to(self, keys: u64) -> bool {
        keys < self.keys.div_ceil(2)
    }

    /// An empty database may have got keys since the last count, and lost them again.
    fn may_be_flushed(self, keys: u64) -> bool {
        self.has_fallen_to(keys) || keys == 0 && self.written > 0
    }

    /// Returns true if the writes since the last count may have created all these keys after a flush.
    fn may_be_refilled(self, keys: u64) -> bool {
        (1..=self.written).contains(&keys)
    }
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

    pub fn on_info_planned(&mut self) {
        self.before_info = self.own;
    }

    fn count(&self) -> Option<u64> {
        self.counted.flatten().map(|count| count.all)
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
        self.counted = Some(count_flushes(&text));
        if text.contains("# Memory") {
            eviction.read_policy(info, view);
        }
        Some((info.len(), Progress::Executed(self.held.take()?.into())))
    }
}

impl OutsideFlushes {
    /// Reads the reply to INFO with the sections keyspace and commandstats.
    pub fn read(&mut self, info: &str, databases: Databases, has_evicted: bool) {
        let mut sizes = [Size::default(); Database::COUNT_MAX as usize];
        for (number, keys) in keyspace(info) {
            databases.of_datastore(number).into_iter().for_each(|one| sizes[usize::from(one.number())].keys = keys);
        }
        let counted = count_flushes(info);
        self.of_several_databases = counted.map_or(0, |count| count.of_several_databases);
        let count = counted.map(|count| count.all);
        let is_refilled = std::mem::take(&mut self.is_refilled);
        if self.is_unexpected(count, 0) {
            for number in 0..databases.count {
                let (before, keys) = (self.sizes[usize::from(number)], sizes[usize::from(number)].keys);
                // An empty database may only be unused, so it stops the service only if it had keys.
                let has_fallen = is_refilled || before.has_fallen_to(keys) || before.may_be_refilled(keys);
                // A datastore that has evicted keys lacks some in any case, so only its sizes show which database to compare.
                if has_fallen || !has_evicted || before.may_be_flushed(keys) {
                    self.suspect(number, has_fallen);
                }
                if !is_refilled || keys == 0 {
                    self.note_if_emptied(number, before, keys);
                }
            }
        }
        (self.expected, self.sizes) = (count, sizes);
    }

    /// Returns what the marker of a batch says.
    pub fn note(&self, check: &FlushCheck) -> FlushNote {
        FlushNote {
            count: self.expected.map(|count| count.saturating_add(check.own)),
            reserved: [0; 2],
            is_suspect: self.is_urgent(),
        }
    }

    /// Goes on from the marker of the previous process. Call it before the first `read`.
    pub fn recall(&mut self, FlushNote { count, is_suspect, .. }: FlushNote, view: &View) {
        self.expected = count;
        self.is_refilled = true;
        if is_suspect {
            for number in 0..view.settings.databases.count {
                self.suspect(number, true);
            }
        }
    }

    fn is_unexpected(&self, count: Option<u64>, own: u64) -> bool {
        count.zip(self.expected).is_some_and(|(count, expected)| count > expected.saturating_add(own))
            && Rule::OutsideFlush.holds()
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

    /// A flush is known to have deleted no key of the clients.
    pub fn on_harmless_flush(&mut self) {
        self.expected = self.expected.map(|expected| expected.saturating_add(1));
    }

    /// Begins the comparison of a database again. `has_fallen`: the datastore must not serve meanwhile.
    fn suspect(&mut self, database: u8, has_fallen: bool) {
        let suspect = self.suspects.entry(database).or_default();
        let emptied_from = suspect.emptied_from;
        *suspect = Suspect { has_fallen: suspect.has_fallen || has_fallen, emptied_from, ..Suspect::default() };
    }

    fn note_if_emptied(&mut self, database: u8, before: Size, keys: u64) {
        if keys <= before.written
            && let Some(suspect) = self.suspects.get_mut(&database)
        {
            suspect.emptied_from.get_or_insert(before.keys);
        }
    }

    /// Returns true if a witness without a flush still has the keys of a database that may have been emptied. No key need be
    /// missing then: updates may have created them all again, with wrong values.
    pub fn is_shown_by(&self, database: u8, sample: &Sample, view: &View) -> bool {
        let Some(before) = self.suspects.get(&database).and_then(|suspect| suspect.emptied_from) else { return false };
        let theirs = sample.counts.of(Class { database, has_deadline: false });
        !sample.is_suspect && theirs > scale(before, &view.ring.own) / 2 && Rule::OutsideFlush.holds()
    }

    /// Ends the wait if no other replica can give the keys back or show the flush as intended, and reports a fall as a loss.
    pub fn end_unwitnessed(&mut self, state: &ReplicaState, losses: &mut Losses, cx: &mut Context) {
        if cx.others().any(|member| may_have_keys(member.id, cx)) {
            return;
        }
        let mut has_fallen = false;
        for suspect in self.suspects.values_mut().filter(|suspect| suspect.compared.is_empty()) {
            has_fallen |= suspect.has_fallen;
            *suspect = Suspect::default();
        }
        // The flush of the only replica is a flush of all replicas, a complete log brings the keys back, and a cache promises none.
        if has_fallen && !cx.is_only_replica() && !state.has_complete_log(cx) && !state.eviction.evicts_marker() {
            let why = "another client has flushed this datastore, and no other one has kept its keys";
            losses.report_loss(1, why, cx);
        }
    }

    /// Returns true if the datastore must not serve while it is compared.
    pub fn is_urgent(&self) -> bool {
        self.suspects.values().any(|suspect| suspect.has_fallen)
    }

    /// Returns true if the datastore has executed no flush since its start.
    pub fn has_counted_none(&self) -> bool {
        self.expected == Some(0)
    }

    pub fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    pub fn has_uncompared(&self) -> bool {
        self.suspects.values().any(|suspect| suspect.compared.is_empty())
    }

    /// Returns the next database to compare, and the replica for that. `is_outnumbered`: see `Audit::is_outnumbered`.
    pub fn next_comparison(&mut self, is_outnumbered: bool, view: &View) -> Option<(u8, NodeId)> {
        let witnesses =
            || view.sources().map(|(member, _)| member.id).filter(|id| view.peers.gives_samples(*id, view.now));
        let next = |suspect: &Suspect| witnesses().find(|id| !suspect.compared.contains(id));
        let is_awaited = |suspect: &Suspect| {
            let mut others = view.others().map(|member| member.id);
            !suspect.is_cleared
                && (is_outnumbered || others.any(|id| !suspect.compared.contains(&id) && may_have_keys(id, view)))
        };
        self.suspects.retain(|_, suspect| {
            suspect.compared.is_empty() || next(suspect).is_some() || is_awaited(suspect) && Rule::AbsentWitness.holds()
        });
        self.suspects.iter().find_map(|(database, suspect)| Some((*database, next(suspect)?)))
    }

    /// A witness has shown no loss in this database. It can show none in those that are empty by the counts of its sample.
    pub fn on_compared(&mut self, compared: u8, witness: NodeId, sample: &Sample) {
        let is_empty = |database| sample.counts.of(Class { database, has_deadline: false }) == 0;
        for (_, suspect) in self.suspects.iter_mut().filter(|(one, _)| **one == compared || is_empty(**one)) {
            suspect.compared.push(witness);
            suspect.is_cleared |= !sample.is_suspect;
        }
    }

    pub fn on_rebuild_begun(&mut self) {
        for suspect in self.suspects.values_mut() {
            suspect.precedes_rebuild = true;
        }
    }

    pub fn on_rebuild_ended(&mut self) {
        self.suspects.retain(|_, suspect| !suspect.precedes_rebuild);
    }

    pub fn forget_suspects(&mut self) {
        self.suspects.clear();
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
        asks |= self.is_refilled || may_explain_marker;
        for (database, at, keys) in &mut check.sizes {
            let before = self.sizes[usize::from(*database)];
            *keys = Frames(replies).nth(*at).and_then(integer).and_then(|keys| u64::try_from(keys).ok());
            asks |= keys.is_some_and(|keys| before.may_be_flushed(keys));
        }
        if asks {
            check.held = Some(replies.to_vec());
            // A policy of eviction that an operator has just set explains a missing marker, too.
            let words = [&b"INFO"[..], b"commandstats", b"memory"];
            encode::command(&words[..2 + usize::from(may_explain_marker)], cx.out.to_datastore.tail());
        }
        asks
    }

    /// Call it before the INFO of a batch is read.
    pub fn before_info(&mut self, check: &FlushCheck) {
        self.expected = self.expected.map(|expected| expected.saturating_add(check.before_info));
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

impl Audit {
    /// Adds DBSIZE before the first write that needs it in its database, which is selected. Returns true if it has.
    pub fn plan_size(&self, phase: &Phase, call: &Call, flight: &mut Flight, view: &View) -> bool {
        let database = call.database();
        let is_due = (flight.decides() || call.needs_leader)
            && flight.flush_check.sizes.iter().all(|(known, ..)| *known != database.number())
            && self.flushes.expected.is_some()
            && self.is_audited(phase, view)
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

    /// Returns true if the calls of this batch may have met a flushed database. Call it before the batch's INFO is read.
    pub fn has_met_flush(&self, flight: &Flight) -> bool {
        self.flushes.is_unexpected(flight.flush_check.count(), flight.flush_check.own)
    }

    /// Takes the sizes and the flushes of a batch. A leader that steps down never proposes it, and its calls go to the next one.
    pub fn complete_flush_check(
        &mut self,
        state: &mut ReplicaState,
        flight: &Flight,
        has_met_flush: bool,
        view: &View,
    ) {
        let (has_evicted, check) = (self.has_evicted(), &flight.flush_check);
        let flushes = &mut self.flushes;
        let later = check.own - check.before_info;
        flushes.expected = check.count().or(flushes.expected.map(|expected| expected.saturating_add(later)));
        if has_met_flush {
            for number in 0..view.settings.databases.count {
                let is_used = check.sizes.iter().any(|(database, ..)| *database == number);
                if is_used || !has_evicted {
                    flushes.suspect(number, is_used);
                }
            }
            if !view.is_only_replica() {
                state.election.step_down("another client has flushed its datastore");
            }
        }
        let has_writes = flight.has_writes || !flight.steps.is_empty();
        let written = if has_writes { flight.steps.len().max(flight.batch.count()) as u64 } else { 0 };
        for size in &mut flushes.sizes {
            size.written += written;
        }
        for (database, keys) in check.sizes.iter().filter_map(|(database, _, keys)| Some((*database, (*keys)?))) {
            let before = std::mem::replace(&mut flushes.sizes[usize::from(database)], Size { keys, written });
            if has_met_flush {
                flushes.note_if_emptied(database, before, keys);
            }
        }
        if state.phase.is_rebuilding() && !flight.steps.is_empty() && Rule::FlushedRebuild.holds() {
            flushes.is_refilled = true;
        }
    }
}
