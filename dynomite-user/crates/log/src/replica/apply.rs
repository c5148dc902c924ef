//! Turns the entries of other replicas into commands, by the rules of `merge`.

pub mod cache_flush;
pub mod derived;
pub mod dropped;
pub mod elements;
pub mod flush;
pub mod insertions;
pub mod lives;
pub mod replay;
pub mod restores;
pub mod steps;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynomite_protocol::resp::learned;

use self::flush::Listing;
use self::replay::Replay;
use self::steps::Step;
use super::Replica;
use super::batches::flight::Flight;
use super::execute::Executor;
use super::redis::watching;
use super::streams::Streams;
use crate::base::rules::Rule;
use crate::context::Context;
use crate::merge::reduced::Dropped;
use crate::merge::{Ending, Merged, Setting, Window};
use crate::model::checkpoint::FAR;
use crate::model::effect::streams::reads_next_entries;
use crate::model::effect::{ABSENT, Effect, FUNCTIONS, Kind, UNPROBED, members};
use crate::model::entry::Entry;
use crate::model::position::Vector;
use crate::model::trouble::Trouble;
use crate::repair::Repair;
use crate::repair::copies::Restore;
use crate::repair::key::Cause;
use crate::state::ReplicaState;
use crate::state::phase::Stop;
use crate::storage::recall::Recall;
use crate::transport::view::View;

/// A batch takes no further entry beyond these sizes, so that it holds up the datastore only briefly.
const COMMANDS_MAX: usize = 4096;
const BYTES_MAX: usize = 4 << 20;
/// A subscriber gets no message that was published longer ago.
const MESSAGE_AGE_MAX: Duration = Duration::from_secs(10);

/// The parts of a replica that turn entries into commands. It changes neither the log nor the election.
pub struct Applier<'a> {
    state: &'a ReplicaState,
    streams: &'a Streams,
    repair: &'a mut Repair,
    window: &'a mut Window,
    recall: &'a mut Recall,
    replay: &'a mut Replay,
    listing: &'a mut Option<Listing>,
    executor: &'a mut Executor,
}

impl Replica {
    #[inline]
    pub fn applier(&mut self) -> Applier<'_> {
        let Replica { state, streams, repair, window, recall, replay, listing, executor, .. } = self;
        Applier { state, streams, repair, window, recall, replay, listing, executor }
    }
}

impl Applier<'_> {
    pub fn plan_entries(&mut self, flight: &mut Flight, cx: &mut Context) {
        if let Some(rewind) = &self.state.rewind
            && rewind.needs_piece(&flight.applied, self.state.log.floor(), cx)
        {
            return;
        }
        self.window.clear_if_old(cx.now);
        self.repair.end_delays(cx.now);
        while flight.batch.count() + flight.insertions.cost() < COMMANDS_MAX
            && flight.batch.bytes() < BYTES_MAX
            && let Some(entry) = self.next_entry(&flight.applied, cx).cloned()
        {
            if self.state.lacks_effects_of(&entry) {
                if !self.prepare_window(&entry, flight)
                    || !self.prepare_recall(&entry, flight, cx)
                    || self.state.phase.stop() == Stop::Running && self.repair.delays(&entry, &flight.applied)
                    || self.awaits_keys(&entry, flight, cx)
                {
                    break;
                }
                flight.batch.reserve(entry.effects.len(), 0);
                flight.applies_decisions |= entry.origin == self.state.election.base().stream;
                self.plan_entry(&entry, flight, cx);
            }
            flight.applied.set(entry.origin, entry.number);
        }
    }

    /// Clients wait for the entries of this datacenter, so those overtake a backlog from another one.
    fn next_entry(&self, applied: &Vector, view: &View) -> Option<&Arc<Entry>> {
        let near = || view.members.group().filter_map(|id| view.peers.last_report(id));
        let is_near =
            |origin| origin == self.state.election.base().stream || near().any(|report| report.writes_to(origin));
        if self.recall.walk().is_some() && view.ring.datacenters() == 1 {
            // The decisions must not wait with the entries of a rack that has returned.
            self.state.source().next_preferring(applied, |origin| origin == self.state.election.base().stream)
        } else if view.ring.datacenters() > 1 {
            self.state.source().next_preferring(applied, is_near)
        } else {
            self.state.source().next(applied)
        }
    }

    pub fn plan_entry(&mut self, entry: &Arc<Entry>, flight: &mut Flight, cx: &mut Context) {
        let reached = self.state.reached(&flight.applied);
        let is_concurrent = self.cover(entry, &reached);
        let (mut copies, mut elements, mut sources) = (Vec::new(), Vec::new(), Vec::new());
        let dropped = self.begin_entry(entry, cx);
        let is_remote = is_remote(entry, cx);
        self.replay.on_entry(entry);
        // A rebuild gets its keys from a complete replica, which reports its own losses.
        if !self.streams.is_new(entry) && self.state.phase.is_whole() {
            self.repair.losses.on_replayed(entry);
        }
        for effect in entry.effects().with_sources() {
            if effect.head.kind == Kind::Source {
                sources.push(effect);
                continue;
            }
            let sources = std::mem::take(&mut sources);
            let is_replaced = self.is_replaced_later(entry, &effect, &reached, cx);
            let Some(dropped) = self.screen(entry, dropped, &effect, cx) else {
                sources.iter().for_each(|source| self.end_source((entry, is_concurrent), source, flight, cx));
                if !is_replaced && concerns(entry, &effect, cx) && is_served(&effect, cx) {
                    self.end_far_deadline(entry, &effect.key, effect.head, flight, cx);
                }
                continue;
            };
            // Writes that are concurrent with this one have left the memory.
            let meets_dropped = dropped != Dropped::Nothing;
            match effect.head.kind {
                _ if !concerns(entry, &effect, cx) => {}
                kind if kind != Kind::Message && !is_served(&effect, cx) => cx.counts.effects_failed += 1,
                Kind::Message => {
                    if self.streams.is_new(entry) && self.state.source().age_of(entry, cx.now) < MESSAGE_AGE_MAX {
                        flight.batch.push(&effect.command);
                        flight.steps.push(Step::Ignored);
                    }
                }
                Kind::Flush => self.plan_flush(entry, &effect, &reached, flight, cx),
                Kind::Image | Kind::ElementImage if meets_dropped => {
                    let cause = self.cause_for_unmerged_image(&effect, dropped, is_remote);
                    flight.steps.push(Step::Raise(effect.key, cause));
                }
                Kind::ElementImage => elements.push(effect),
                Kind::Image => {
                    self.repair.on_logged_image(&effect, cx);
                    let deadline = if is_replaced { Some(FAR.cast_unsigned()) } else { effect.head.deadline };
                    copies.push(Restore { deadline, restore: effect, trouble: None, extended_to: None });
                }
                kind => {
                    let (key, head, extension) = (effect.key.clone(), effect.head, effect.extension());
                    // The effect overwrites the key, or creates it. The probe shows if this datastore has it all the same.
                    let is_creation = effect.head.probe == ABSENT && kind != Kind::FieldProbe;
                    let is_complete = !is_concurrent && !meets_dropped && (kind == Kind::Overwrite || is_creation);
                    let mut merged = if is_concurrent || dropped == Dropped::Reduced {
                        self.merge(entry, effect, dropped, &reached, cx)
                    } else {
                        Merged::unopposed(entry, effect)
                    };
                    merged.setting.is_remote = is_remote;
                    // A later deadline has replaced this one and has passed, so the key is rightly missing.
                    if let Some(deadline) = extension.filter(|_| merged.setting.has_ended && merged.effects.is_empty())
                    {
                        self.repair.losses.forget_extension(&key, deadline);
                    }
                    // If concurrent writes have expired here, the next probe must find no key, so that another replica gives them.
                    let hides_expiry = merged.setting.has_ended && kind == Kind::Deadline && self.streams.is_new(entry);
                    if is_replaced
                        && !hides_expiry
                        && dropped != Dropped::Unknown
                        && let [(only, _)] = &mut merged.effects[..]
                    {
                        only.command = only.with_far_deadline();
                    }
                    // The merge has left the effect out, because it lacks the reduced updates.
                    if merged.need.is_some() && merged.effects.is_empty() && !is_replaced {
                        self.end_far_deadline(entry, &key, head, flight, cx);
                    }
                    cx.counts.conflicts += u64::from(merged.setting.is_concurrent);
                    // The datastore has writes that the origin has not seen, and whose entries are gone.
                    if dropped == Dropped::Unknown {
                        merged.assume_concurrent();
                    }
                    if kind == Kind::Derived {
                        self.plan_sources((entry, is_concurrent), &sources, &mut merged, flight, cx);
                    }
                    // Concurrent writes of other keys do not change what the origin has found under this one.
                    let begins_life = is_creation && !meets_dropped && !merged.setting.is_concurrent;
                    self.plan_merged(&key, &[merged], flight, cx);
                    if begins_life && entry.millis() > cx.wall_micros / 1000 {
                        flight.steps.push(Step::Begun(key.clone(), entry.seen.clone()));
                    }
                    let others = sources.iter().filter(|source| source.key != key);
                    others.for_each(|source| self.end_source((entry, is_concurrent), source, flight, cx));
                    // A copy for each write would never end under load.
                    let is_first_write = self.state.phase.is_scanning() && self.repair.scanned.add_written(&key);
                    if is_first_write && !is_complete && cx.holds(&key) {
                        // The effect may have met a value that the rebuild has not replaced yet.
                        self.repair.queue.suspect(&key, Cause::Rebuild, cx);
                    } else if dropped == Dropped::Unknown {
                        self.on_unmerged(key.clone(), kind, entry, flight, cx);
                    }
                }
            }
        }
        if !copies.is_empty() {
            self.plan_restores(copies, &entry.seen, Some(entry), flight, cx);
        }
        if !elements.is_empty() {
            self.plan_element_images(entry, &elements, &reached, flight, cx);
        }
    }

    /// Returns false if the entry must wait for a further step, in which the window takes the writes of a long partition.
    #[inline]
    fn prepare_window(&mut self, entry: &Entry, flight: &Flight) -> bool {
        let store = self.state.source();
        let needs_all = store.reduced.is_active()
            && entry.effects().any(|effect| store.reduced.has_unseen_deadline(entry, &effect));
        let seen = if needs_all { store.floor() } else { &entry.seen };
        self.window.prepare((seen, store.floor()), &flight.applied, |origin, number| {
            store.get(origin, number).map(|one| &**one)
        })
    }

    /// Adds the applied entries that this one has not seen to the window. Returns false if there are none.
    pub fn cover(&mut self, entry: &Entry, reached: &Vector) -> bool {
        let get = |origin, number| self.state.entry(origin, number).map(|entry| &**entry);
        self.window.mend_for(entry, get);
        self.window.cover(&entry.seen, reached, get)
    }

    pub fn merge(&mut self, entry: &Entry, effect: Effect, dropped: Dropped, reached: &Vector, view: &View) -> Merged {
        let unseen = self.window.unseen_deadline(entry, &effect);
        if let Some(changer) = unseen.and_then(|(origin, number)| self.state.entry(origin, number)).cloned() {
            self.cover(&changer, reached);
        }
        let now = view.wall_micros / 1000;
        if dropped != Dropped::Reduced {
            return self.window.merge(entry, effect, now);
        }
        if self.reduced_for(entry, &effect).has_unseen_deadline(entry, &effect) {
            let get = |origin, number| self.state.entry(origin, number).map(|entry| &**entry);
            self.window.cover(self.state.source().floor(), reached, get);
        }
        self.merge_with_reduced(entry, effect, now)
    }

    /// A flush overwrites every key, so the effects with later stamps are executed again.
    pub fn plan_flush(
        &mut self,
        entry: &Entry,
        flush: &Effect,
        reached: &Vector,
        flight: &mut Flight,
        cx: &mut Context,
    ) {
        if self.window.flushed(flush) > entry.stamp() {
            return;
        }
        cx.watches.on_flush(flush.database);
        flight.push_insertions();
        let spared = self.derived_after(entry, reached, |database| database == flush.database, cx);
        flight.park(&spared, cx);
        let is_flushed = self.plan_deletions(entry, (flush.database, &flush.command), flight, cx);
        flight.take_back(&spared, cx);
        if !is_flushed {
            return;
        }
        flight.steps.push(Step::Flushed(flush.database));
        let is_flushed = |effect: &Effect| effect.database == flush.database && effect.key != FUNCTIONS;
        let mut concurrent = self.state.effects_between(&entry.seen, reached, is_flushed);
        concurrent.retain(|(other, effect)| {
            effect.has_key() && concerns(other, effect, cx) && !self.survives_flush(&effect.key, entry)
        });
        for (other, effect) in concurrent {
            let key = effect.key.clone();
            if effect.head.kind == Kind::Image {
                flight.steps.push(Step::Raise(key, Cause::Conflict));
            } else if effect.head.kind == Kind::ElementImage {
                flight.raise_elements(&effect);
            } else if other.stamp() > entry.stamp() && !spared.contains(&key) {
                let mut merged = Merged::unopposed(&other, effect);
                merged.assume_concurrent();
                self.plan_merged(&key, &[merged], flight, cx);
            }
        }
    }

    /// Adds the commands for a sequence of effects on one key.
    pub fn plan_merged(&mut self, key: &Bytes, sequence: &[Merged], flight: &mut Flight, cx: &mut Context) {
        watching::on_merged(key, sequence, flight, cx);
        self.repair.queue.on_effect(key);
        if let Some(merged) = sequence.iter().find(|merged| merged.lacks) {
            flight.steps.push(Step::Raise(key.clone(), mismatch(merged.setting.is_remote)));
        }
        let bare = flight.batch.select_for(key);
        for (number, Merged { effects, setting, is_skipped_creation, extension, .. }) in sequence.iter().enumerate() {
            flight.steps.extend(extension.map(|extension| Step::Extension(key.clone(), extension)));
            if *is_skipped_creation {
                flight.batch.push_words(&[b"PEXPIRETIME", bare]);
                flight.steps.push(Step::Probe { key: key.clone(), there: ABSENT, setting: *setting, extension: None });
            }
            for (at, (effect, ending)) in effects.iter().enumerate() {
                let behind = effects[at + 1..].iter().chain(sequence[number + 1..].iter().flat_map(|one| &one.effects));
                let keeps_alive = (effect.head.deadline.is_some() || ending.is_some()) && is_extended(behind);
                self.plan_effect((key, bare), (effect, ending.filter(|_| !keeps_alive)), *setting, keeps_alive, flight);
            }
        }
        if sequence.iter().any(|merged| merged.differs) {
            flight.steps.push(Step::Raise(key.clone(), Cause::Conflict));
        } else if sequence.iter().any(|merged| merged.may_differ_in_encoding) {
            flight.batch.push_words(&[b"GETRANGE", bare, b"4", b"4"]);
            flight.steps.push(Step::Encoding(key.clone()));
        }
        let differing = sequence.iter().flat_map(|merged| &merged.differing);
        flight.steps.extend(differing.map(|element| Step::RaiseElement(key.clone(), element.clone())));
        if key == FUNCTIONS {
            self.executor.libraries.invalidate();
        }
    }

    /// `bare` is the key without its database. `keeps_alive`: a later effect replaces the deadline that this one sets.
    fn plan_effect(
        &self,
        (key, bare): (&Bytes, &[u8]),
        (effect, ending): (&Effect, Option<Ending>),
        setting: Setting,
        keeps_alive: bool,
        flight: &mut Flight,
    ) {
        if setting.is_concurrent && reads_next_entries(&effect.command) {
            // The next effect names the entries. Only the group's count of its reads may differ then.
            return flight.steps.push(Step::Raise(key.clone(), Cause::Conflict));
        }
        if setting.is_concurrent && flight.insertions.join(effect, ending) {
            return;
        }
        flight.push_insertions_of(key);
        if effect.head.kind == Kind::FieldProbe {
            if learned::has_field_deadlines() {
                flight.batch.push(&effect.command);
                flight.steps.push(Step::Probe { key: key.clone(), there: effect.head.probe, setting, extension: None });
            }
            return;
        }
        if self.needs_probe(effect, setting) {
            flight.batch.push_words(&[b"PEXPIRETIME", bare]);
            let setting = Setting { may_be_evicted: self.state.eviction.may_have_evicted(), ..setting };
            let extension = effect.extension();
            flight.extends_keys |= extension.is_some() && !setting.is_remote;
            flight.steps.push(Step::Probe { key: key.clone(), there: effect.head.probe, setting, extension });
        }
        // A void entry may have a higher id, and this value stays if no other replica has a better one.
        let has_void_write = || self.state.phase.is_whole() && self.repair.queue.trouble(key) == Some(Trouble::Tainted);
        if effect.head.kind == Kind::StreamAdd && (setting.is_concurrent || has_void_write()) {
            return flight.begin_insertion(effect, ending);
        }
        flight.within_life(key, ending, |flight| {
            if keeps_alive && effect.head.deadline.is_some() {
                flight.batch.push(&effect.with_far_deadline());
            } else if effect.head.kind == Kind::SortedPut && flight.unsettled.contains(key) {
                flight.batch.push(&watching::counting_changes(&effect.command));
            } else {
                flight.batch.push(&effect.command_for_datastore());
            }
            if setting.is_concurrent && effect.is_named("lrem") && self.is_past_replay(flight) {
                flight.steps.push(Step::Popped(key.clone()));
            }
            let overwrites = effect.head.kind == Kind::Overwrite && key != FUNCTIONS;
            flight.steps.push(Step::Effect { key: key.clone(), is_concurrent: setting.is_concurrent, overwrites });
        });
        members::each_sequel(effect, bare, |words| {
            flight.batch.push_words(words);
            flight.steps.push(Step::Ignored);
        });
    }

    /// Returns true if the datastore is complete, and gets the next entry for the first time.
    fn is_past_replay(&self, flight: &Flight) -> bool {
        self.state.phase.is_whole() && flight.applied.includes(self.streams.known())
    }

    /// Without eviction, a key that has no deadline differs from the origin's only after a concurrent write, or if it is dirty.
    fn needs_probe(&self, effect: &Effect, setting: Setting) -> bool {
        let is_certain = || {
            self.state.phase.is_whole()
                && !self.state.eviction.may_have_evicted()
                && !setting.is_concurrent
                && self.repair.queue.is_empty()
        };
        match effect.head.probe {
            UNPROBED => false,
            -1 => effect.head.kind == Kind::Deadline || !is_certain(),
            _ => true,
        }
    }
}

/// Returns true for an entry of another datacenter, unless a client has waited until this one had it.
pub fn is_remote(entry: &Entry, view: &View) -> bool {
    if view.ring.datacenters() == 1 || entry.decision.as_ref().is_some_and(|decision| decision.is_awaited_everywhere) {
        return false;
    }
    let remote = view.others().filter(|member| member.datacenter != view.members.datacenter);
    remote.filter_map(|member| view.peers.last_report(member.id)).any(|report| report.has_made(entry))
        && Rule::Remote.holds()
}

/// Returns the cause for a key of which the origin of an entry has more.
pub fn mismatch(is_remote: bool) -> Cause {
    if is_remote { Cause::Remote } else { Cause::Mismatch }
}

/// Returns true if this replica applies an effect. An entry of a larger shard has effects for each of its parts.
#[inline]
pub fn concerns(entry: &Entry, effect: &Effect, view: &View) -> bool {
    let is_own = entry.shard == view.tokens.id();
    match effect.head.kind {
        // The client's node sends a message to all nodes that are no owners.
        Kind::Message => view.members.is_owner(view.id) && (is_own || view.publishes_inherited),
        Kind::Flush => true,
        _ => is_own || effect.key == FUNCTIONS || view.is_in_range(&effect.key) || !Rule::Inherited.holds(),
    }
}

/// A database beyond this node's `databases` may belong to another program. The functions belong to all databases.
#[inline]
fn is_served(effect: &Effect, view: &View) -> bool {
    view.settings.databases.contains(effect.database) || effect.has_key() && effect.key == FUNCTIONS
}

/// Returns true if one of the next effects changes the deadline of a key that was alive at their origins. The key must not expire
/// before that effect, although its present deadline may have passed.
pub fn is_extended<'a>(next: impl Iterator<Item = &'a (Effect, Option<Ending>)>) -> bool {
    let ends = |effect: &&Effect| effect.head.probe == ABSENT || effect.changes_deadline();
    next.map(|(effect, _)| effect)
        .filter(|effect| effect.head.kind != Kind::FieldProbe)
        .find(ends)
        .is_some_and(|effect| effect.head.kind == Kind::Deadline)
}
