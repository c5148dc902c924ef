//! Empties a database. FLUSHDB would also delete the keys of other shards that share the datastore, and keys with later writes
//! that the log has reduced. In those cases the replica lists its keys in steps, and writes nothing else meanwhile.
//!
//! Each step deletes keys, which is harmless because the flush is in the log. So the origin logs a client's flush first, and
//! then applies it as the other replicas do. A flush within a transaction deletes all listed keys at once.
//! `writer/flush.rs` shortens the lists if all shards of a node are making one.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use dynomite_protocol::resp::encode;
use dynomite_protocol::{Database, Protocol, Request};

use super::Applier;
use super::cache_flush::CacheFlush;
use super::steps::Step;
use crate::base::coverage::Branch;
use crate::context::Context;
use crate::datastore::batch::each_request;
use crate::datastore::memcached;
use crate::datastore::scan::{START, Scan};
use crate::merge::reduced::Dropped;
use crate::model::call::Call;
use crate::model::effect::{FUNCTIONS, Kind, move_into, write_flush};
use crate::model::entry::{Decision, Entry};
use crate::repair::key::Cause;
use crate::replica::Replica;
use crate::replica::batches::flight::Flight;
use crate::replica::batches::readings::Reading;
use crate::replica::cache::flushes_in_doubt;
use crate::replica::execute::job::Job;
use crate::replica::execute::written_keys;
use crate::transport::view::View;

/// A script, in which a datastore without memory gets the batch, cannot pass many more words to a command.
const KEYS_MAX: usize = 1000;
/// All requests wait for a flush, so its steps are as long as a datastore takes a few milliseconds for.
const STEP: &[u8] = b"5000";

#[derive(Clone)]
pub struct Listing {
    /// The entry with the flush. `None`: a call waits for the list.
    entry: Option<Arc<Entry>>,
    /// The databases whose keys the steps delete.
    doomed: Vec<Database>,
    /// `None`: the list is complete. It is true only for the next batch.
    cursor: Option<Bytes>,
    keys: Vec<Bytes>,
    /// The list leaves out the keys that later effects have computed.
    spared: BTreeSet<Bytes>,
    /// `None` with Redis.
    cache: Option<CacheFlush>,
    /// The flush deletes every key that the shard has in `doomed`, and the writer has not emptied those databases yet.
    deletes_all: bool,
    /// A step is answered, so the datastore has executed the replica's earlier batches.
    has_begun: bool,
}

impl Listing {
    pub fn is_stalled(&self) -> bool {
        self.cache.as_ref().is_some_and(CacheFlush::is_stalled)
    }

    /// Leaves out the keys of other shards.
    pub fn retain(&mut self, view: &View) {
        self.keys.retain(|key| view.holds(key));
    }
}

/// Returns the databases that a flush empties. FLUSHALL concerns only those that the node serves. `None`: it has a syntax error,
/// or memcached delays or refuses it.
pub fn flushed_by(request: &Request<'_>, selected: Database, view: &View) -> Option<Vec<Database>> {
    if request.protocol == Protocol::Memcache {
        return (memcached::is_flush_now(request) && !view.forbids_flush).then(|| vec![selected]);
    }
    let is_mode = |word: &[u8]| [&b"sync"[..], b"async"].iter().any(|mode| word.eq_ignore_ascii_case(mode));
    let is_flushed = |database: &Database| request.command.name == "flushall" || *database == selected;
    let is_valid = request.args <= 2 && request.arguments().skip(1).all(is_mode);
    is_valid.then(|| view.settings.databases.iter().filter(is_flushed).collect())
}

/// Returns the databases if a call is one flush, which the log gets before the datastore does.
pub fn logged_first(call: &Call, view: &View) -> Option<Vec<Database>> {
    let mut all = Vec::new();
    each_request(
        if call.has_flush && !view.can_flush_at_once() && call.guards.is_empty() { &call.frames } else { &[] },
        |request| {
            all.push(flushed_by(request, call.database(), view));
        },
    );
    all.pop().filter(|_| all.is_empty())?
}

impl Flight {
    /// Adds the commands that delete this shard's keys in a database, and returns their number. `flush` is a FLUSHDB.
    pub fn push_flush(&mut self, database: Database, flush: &[u8], view: &View) -> usize {
        if view.can_flush_at_once() {
            self.batch.select(database);
            self.batch.push(flush);
            self.flush_check.on_own_flush();
            return 1;
        }
        self.push_unlinks(&self.keys_to_flush(database, view))
    }

    /// Returns the number of commands.
    pub fn push_unlinks(&mut self, keys: &[Bytes]) -> usize {
        let first = self.batch.count();
        for (database, keys) in Database::runs(&keys.iter().map(|key| &key[..]).collect::<Vec<_>>()) {
            self.batch.select(database);
            keys.chunks(KEYS_MAX).for_each(|keys| self.batch.push_words(&[&[&b"UNLINK"[..]], keys].concat()));
        }
        self.batch.count() - first
    }

    /// Returns the keys that the shard may have in a database at this point of the batch.
    fn keys_to_flush(&self, database: Database, view: &View) -> Vec<Bytes> {
        let applied = self.steps.iter().filter_map(|step| match step {
            Step::Effect { key, .. } | Step::Restored { key, .. } => Some(key.clone()),
            _ => None,
        });
        let written = applied.chain(written_keys(&self.written).flatten().map(Bytes::copy_from_slice));
        let keys = self.listed.iter().flatten().cloned().chain(written.filter(|key| view.holds(key)));
        keys.filter(|key| Database::of_name(key).0 == database && key != FUNCTIONS).collect()
    }
}

impl Applier<'_> {
    /// Returns true if this batch knows the keys of the shard, for a call with a flush. Otherwise a later one does.
    pub fn knows_keys(&mut self, flight: &Flight) -> bool {
        // A script may have written keys that it has not declared.
        let is_ready = flight.listed.is_some() && flight.scripts.is_none();
        if !is_ready {
            let (doomed, keys, spared) = Default::default();
            let (entry, cache, deletes_all, has_begun) = Default::default();
            let cursor = Some(START);
            *self.listing = Some(Listing { entry, doomed, cursor, keys, spared, cache, deletes_all, has_begun });
        }
        is_ready
    }

    /// Returns true if an entry must wait for a list of the keys.
    pub fn awaits_keys(&mut self, entry: &Arc<Entry>, flight: &Flight, view: &View) -> bool {
        let flushes = || entry.effects().filter(|effect| effect.head.kind == Kind::Flush);
        let needs_keys = !view.can_flush_at_once() || self.state.dropped_unseen_by(entry) != Dropped::Nothing;
        if !needs_keys || flight.listed.is_some() || flushes().next().is_none() {
            return false;
        }
        self.cover(entry, &self.state.reached(&flight.applied));
        let counts = |flush: &crate::model::effect::Effect| self.window.flushed(flush) <= entry.stamp();
        let databases = flushes().filter(counts).map(|flush| flush.database);
        let is_doubted = self.doubts_flush(entry, view);
        let doomed: Vec<_> = databases.filter(|one| !self.is_flushed_later(entry, *one) && !is_doubted).collect();
        if view.settings.has_memcached() && doomed.is_empty() && !is_doubted {
            // A later flush was applied first, so this one deletes nothing.
            return false;
        }
        let spared = self.derived_after(entry, &self.state.reached(&flight.applied), |_| true, view);
        let deletes_all = !doomed.is_empty() && self.state.dropped_unseen_by(entry) == Dropped::Nothing;
        let cache = view.settings.has_memcached().then(|| CacheFlush::new(deletes_all, view));
        let cursor = Some(Scan::start_of(flushes().map(|flush| flush.database).collect::<BTreeSet<_>>()));
        let (entry, keys) = (Some(entry.clone()), Vec::new());
        let deletes_all = deletes_all && spared.is_empty() && cache.is_none();
        *self.listing = Some(Listing { entry, doomed, cursor, keys, spared, cache, deletes_all, has_begun: false });
        true
    }

    fn is_flushed_later(&self, entry: &Entry, database: Database) -> bool {
        self.state.dropped_unseen_by(entry) == Dropped::Reduced
            && self.state.source().reduced.flush_of(database).is_some_and(|flush| flush.stamp() > entry.stamp())
    }

    /// Returns true if a flush could delete later writes of which the log knows nothing any more.
    fn may_delete_later(&self, entry: &Entry) -> bool {
        self.state.dropped_unseen_by(entry) == Dropped::Unknown && self.state.source().may_have_dropped_later(entry)
    }

    /// Returns true if the replica copies the keys instead of executing a flush.
    fn doubts_flush(&self, entry: &Entry, view: &View) -> bool {
        self.may_delete_later(entry) && !flushes_in_doubt(self.state, view)
    }

    /// Adds the commands for the flush of an entry. Returns false if they do not delete the keys.
    pub fn plan_deletions(
        &mut self,
        entry: &Entry,
        (database, flush): (Database, &[u8]),
        flight: &mut Flight,
        cx: &mut Context,
    ) -> bool {
        if self.is_flushed_later(entry, database) {
            return false;
        }
        if self.doubts_flush(entry, cx) {
            self.doubt_database(entry, database, flight, cx);
            return false;
        }
        Branch::LateFlushOfCache.record_if(|| self.may_delete_later(entry));
        if self.state.dropped_unseen_by(entry) == Dropped::Reduced {
            self.delete_unless_later(flight.keys_to_flush(database, cx), entry, flight, cx);
        } else {
            let commands = flight.push_flush(database, flush, cx);
            flight.steps.extend((0..commands).map(|_| Step::Deleted));
        }
        true
    }

    /// Deletes those of the keys that no reduced write has written after a flush.
    fn delete_unless_later(&mut self, keys: Vec<Bytes>, flush: &Entry, flight: &mut Flight, cx: &mut Context) {
        let (spared, keys): (Vec<_>, Vec<_>) = keys.into_iter().partition(|key| self.survives_flush(key, flush));
        for key in spared {
            // The later updates cannot be executed again, so the key may have a part that the flush should delete.
            if self.state.source().reduced.get(&key).is_some_and(|written| written.overwritten < flush.stamp()) {
                self.mark_as_ahead(&key, flush, cx);
            }
        }
        let commands = flight.push_unlinks(&keys);
        flight.steps.extend((0..commands).map(|_| Step::Deleted));
    }

    /// Returns true if the flush of this entry leaves a key as it is.
    pub fn survives_flush(&self, key: &[u8], flush: &Entry) -> bool {
        self.state.source().reduced.get(key).is_some_and(|one| one.last > flush.stamp())
            && self.state.dropped_unseen_by(flush) == Dropped::Reduced
    }

    /// The keys stay until they are copied from a replica that has executed the flush. A log that reduces no entries has no such
    /// replica, so its images undo the flush. No request waits for either.
    fn doubt_database(&mut self, flush: &Entry, database: Database, flight: &mut Flight, cx: &mut Context) {
        let keys = flight.keys_to_flush(database, cx);
        if self.state.has_forgotten_keys() {
            return keys.iter().for_each(|key| self.mark_as_ahead(key, flush, cx));
        }
        if !keys.is_empty() {
            tracing::warn!("a flush is older than writes that the log has dropped, so {} keys stay", keys.len());
            cx.counts.conflicts += keys.len() as u64;
        }
        let cause = if self.state.phase.is_whole() { Cause::Conflict } else { Cause::WrongValue };
        flight.steps.extend(keys.into_iter().map(|key| Step::Raise(key, cause)));
    }

    /// Begins a batch with the flush whose list is complete, or that the log has skipped. Returns false while a list is being made.
    pub fn plan_listed_flush(&mut self, flight: &mut Flight, cx: &mut Context) -> bool {
        let listed = self.listing.take_if(|listing| listing.cursor.is_none());
        let is_due = |entry: &Arc<Entry>| {
            self.repair.bridge.due_flush() == Some(entry) || flight.applied.get(entry.origin) + 1 == entry.number
        };
        let listed = listed.filter(|listing| listing.entry.as_ref().is_none_or(is_due));
        let entry = listed.and_then(|Listing { entry, keys, .. }| {
            flight.listed = Some(keys);
            entry
        });
        if self.listing.is_some() || !self.state.phase.follows_log() {
            return self.listing.is_none();
        }
        if let Some(flush) = self.repair.bridge.due_flush().cloned() {
            flight.ends_skipped_flush = !self.awaits_keys(&flush, flight, cx);
            if flight.ends_skipped_flush {
                self.plan_entry(&flush, flight, cx);
            }
            return false;
        }
        if let Some(entry) = entry {
            flight.applies_decisions |= entry.origin == self.state.election.base().stream;
            self.plan_entry(&entry, flight, cx);
            flight.applied.set(entry.origin, entry.number);
            // The list has only the databases of this flush.
            flight.listed = None;
        }
        true
    }

    /// Adds the next step of the list, if the batch writes nothing behind its readings.
    pub fn plan_listing(&mut self, flight: &mut Flight, view: &View) {
        let Some(Listing { cursor: Some(cursor), cache, .. }) = &mut *self.listing else { return };
        if !flight.jobs.is_empty() || !flight.imaged.is_empty() {
            return;
        }
        if let Some(cache) = cache {
            cache.plan(flight);
        }
        if cache.as_ref().is_none_or(CacheFlush::needs_list) {
            let scan = Scan::push(cursor, STEP, view.settings.databases, &mut flight.batch);
            flight.readings.push(Reading::Listing(scan));
        }
    }

    pub fn on_cache_flush_reply(&mut self, number: Option<i64>) {
        let (Some(Listing { cache: Some(cache), cursor, .. }), Some(number)) = (&mut *self.listing, number) else {
            return;
        };
        cache.on_reply(number);
        if cache.is_done() {
            *cursor = None;
        }
    }

    /// Deletes the listed keys, as soon as they fill a command.
    pub fn plan_early_deletions(&mut self, flight: &mut Flight, cx: &mut Context) {
        let Some(Listing { entry: Some(flush), doomed, keys, .. }) = &mut *self.listing else { return };
        if keys.len() >= KEYS_MAX && !doomed.is_empty() {
            let keys = keys.extract_if(.., |key| doomed.contains(&Database::of_name(key).0)).collect();
            let flush = flush.clone();
            self.delete_unless_later(keys, &flush, flight, cx);
        }
    }

    /// `None`: the datastore has refused the step.
    pub fn on_listed_keys(&mut self, step: Option<(Bytes, Vec<Bytes>)>, view: &View) {
        let (Some(listing), Some((cursor, mut keys))) = (&mut *self.listing, step) else { return };
        if keys.is_empty()
            && cursor != START
            && let Some(cache) = &mut listing.cache
        {
            cache.on_list_missing(view);
        }
        keys.retain(|key| view.holds(key) && !listing.spared.contains(key));
        listing.keys.append(&mut keys);
        listing.has_begun = true;
        listing.cursor = Some(cursor).filter(|cursor| *cursor != START);
    }
}

impl Replica {
    /// Returns the databases in which the next batches do nothing but delete all keys of the shard.
    pub fn doomed_databases(&self) -> &[Database] {
        let listing = self.listing.as_ref().filter(|one| one.deletes_all && one.has_begun && one.cursor.is_some());
        listing.map_or(&[], |listing| &listing.doomed)
    }

    /// The writer has sent the commands that empty those databases. The list goes on, because they may fail.
    pub fn on_flush_sent(&mut self) {
        self.listing.iter_mut().for_each(|listing| listing.deletes_all = false);
    }

    /// The writer has emptied one of those databases.
    pub fn on_database_emptied(&mut self) {
        self.flushes.on_harmless_flush();
    }

    /// Makes the entry of a job for which `logged_first` has returned these databases. Its reply waits until this replica has
    /// applied that entry.
    pub fn log_flush(&mut self, job: &Job, databases: &[Database], flight: &Flight, cx: &mut Context) {
        let (mut effects, mut reply) = (Vec::new(), Vec::new());
        for database in databases {
            let start = effects.len();
            write_flush(&mut effects);
            move_into(*database, &mut effects, start);
        }
        encode::status("OK", &mut reply);
        let (mut seen, reply) = (flight.applied.clone(), Bytes::from(reply));
        let (origin, number) = match job.term {
            Some(_) => (self.state.election.base().stream, self.state.election.position(&self.state.log).1 + 1),
            None => {
                let stream = self.stream_for_entry(cx);
                (stream, self.state.log.logged().get(stream) + 1)
            }
        };
        seen.set(origin, number - 1);
        let is_awaited_everywhere = job.call.level == crate::model::call::Level::Everywhere;
        let calls =
            job.caller.map(|caller| (caller.id, (!is_awaited_everywhere).then(|| reply.clone()))).into_iter().collect();
        let decision = job.term.map(|term| Decision { term, voters: None, calls, is_awaited_everywhere });
        let (micros, shard) = (cx.next_stamp(), cx.tokens.id());
        let entry = Entry { origin, number, micros, shard, seen, decision, effects: effects.into() };
        cx.counts.entries_made += 1;
        self.held.hold_until_applied(job, &entry, reply);
        match job.term {
            Some(_) => self.state.election.propose(entry, &self.state.log, cx),
            None => self.state.publish(entry, cx),
        }
    }
}
