//! The keys that need a repair. Operators know them as keys in doubt.
//! Owns: the table, and its records. Every change that must outlast the process is recorded in the step that makes it.

use std::collections::BTreeMap;

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::Database;

use super::key::{Attempts, Cause, Facts, KeyRepair, KeyState};
use crate::base::coverage::Branch;
use crate::base::rules::{Rule, invariant};
use crate::context::Context;
use crate::model::effect::elements::Element;
use crate::model::effect::{Effect, Kind};
use crate::model::entry::Entry;
use crate::model::position::{NodeId, Vector};
use crate::model::trouble::Trouble;
use crate::storage::record::{Frame, Record, RecordedKey};
use crate::storage::stale::{Saved, StaleKeys, Staleness};

/// A key with more differing elements gets one image of the whole.
const ELEMENTS_MAX: usize = 1 << 16;

/// The only ways in which a key leaves the queue.
#[derive(Clone, Copy, Debug)]
pub enum Exit {
    /// `resolve` has chosen the local value.
    Kept,
    /// The key has the value of another replica.
    Restored,
    /// The log has the local value.
    Published,
    Overwritten,
    /// Another shard or node owns the key.
    Disowned,
    /// All other replicas are rebuilt from this datastore.
    Founded,
}

#[derive(Clone, Default)]
pub struct Queue {
    keys: BTreeMap<Bytes, KeyRepair>,
    /// The number of those keys with each `Trouble`, and with `Cause::Refused`.
    counts: [usize; 4],
    refused: usize,
    /// The keys of a long outage. Only some of them at a time are *admitted* to `keys`.
    stale: StaleKeys,
    admitted: usize,
    /// A checkpoint is being taken, so each copy is followed by an image.
    logs_copies: bool,
}

/// Questions.
impl Queue {
    pub fn len(&self) -> usize {
        self.keys.len() + self.stale.len() - self.admitted
    }

    /// Returns the size that the table takes at the start of a file, at most.
    pub fn saved_bytes(&self) -> usize {
        256 * self.keys.len() + self.stale.bytes()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn count(&self, trouble: Trouble) -> usize {
        self.counts[trouble as usize]
    }

    /// Returns true if the datastore has a value that is known to be wrong.
    pub fn has_tainted(&self) -> bool {
        self.count(Trouble::Tainted) > 0 || self.stale.has(Staleness::Decided)
    }

    /// Returns true if another replica is asked for any key.
    pub fn wants_any(&self) -> bool {
        self.keys.len() > self.count(Trouble::Differs)
    }

    pub fn get(&self, key: &[u8]) -> Option<&KeyRepair> {
        self.keys.get(key)
    }

    pub fn trouble(&self, key: &[u8]) -> Option<Trouble> {
        self.get(key).map(KeyRepair::trouble).or_else(|| self.stale.get(key).map(Staleness::trouble))
    }

    pub fn knows(&self, key: &[u8], fact: Facts) -> bool {
        self.get(key).is_some_and(|repair| repair.facts.contains(fact))
    }

    pub fn extended_to(&self, key: &[u8]) -> Option<u64> {
        self.get(key)?.extended_to
    }

    pub fn is_wanted(&self, key: &[u8]) -> bool {
        self.trouble(key) > Some(Trouble::Differs)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &KeyRepair)> {
        self.keys.iter()
    }

    pub fn count_refused(&self) -> usize {
        self.refused
    }

    pub fn is_refused(&self, key: &[u8]) -> bool {
        self.get(key).is_some_and(|repair| repair.causes.has(Cause::Refused))
    }

    pub fn stale(&self) -> &StaleKeys {
        &self.stale
    }

    /// Returns the records with which a new file begins.
    pub fn records(&self) -> impl Iterator<Item = Record> {
        self.stale.saved().map(Record::Stale).chain(self.keys.keys().flat_map(|key| self.records_of(key)))
    }

    fn records_of(&self, key: &[u8]) -> impl Iterator<Item = Record> {
        let recorded = self.keys.get_key_value(key).filter(|(_, repair)| repair.causes.are_recorded());
        recorded.into_iter().flat_map(|(key, repair)| {
            let extended = repair.extended_to.map(|deadline| Record::Extended(key.clone(), deadline));
            let refused = repair.causes.has(Cause::Refused).then(|| Record::Refused(key.clone()));
            std::iter::once(Record::Dirty(key.clone(), Some(repair.trouble()))).chain(extended).chain(refused)
        })
    }
}

/// Keys enter and leave the queue.
impl Queue {
    pub fn recover(recorded: impl Iterator<Item = (Bytes, RecordedKey)>, stale: StaleKeys, now: Moment) -> Queue {
        let mut queue = Queue { stale, ..Queue::default() };
        for (key, RecordedKey { trouble, extended_to, is_refused }) in recorded {
            queue.add(&key, Cause::of(trouble), now);
            if is_refused {
                queue.add(&key, Cause::Refused, now);
            }
            let Some(repair) = queue.keys.get_mut(&key) else { continue };
            repair.extended_to = (extended_to != 0).then_some(extended_to);
            // The files do not say whether the key was written since.
            repair.facts.set(Facts::WRITTEN, repair.is_wanted());
            repair.facts.set(Facts::SPOILED, repair.trouble() == Trouble::Tainted);
        }
        queue
    }

    /// A detector has found that a key may differ. Keys of other shards are ignored.
    pub fn suspect(&mut self, key: &[u8], cause: Cause, cx: &mut Context) {
        if cause == Cause::Evicted && self.trouble(key) == Some(Trouble::Differs) {
            Branch::EvictedBeforeImage.record_if(|| true);
            // The key had a value, so a replica of any datacenter may have it. That must outlast a restart.
            self.suspect(key, Cause::Remote, cx);
        }
        let is_known = match self.keys.get(key) {
            Some(repair) => cause == Cause::Evicted && repair.causes.concern_datacenter(),
            // The copy of a stale key mends any lesser trouble, unless a client waits for it now.
            None => cause != Cause::Evicted && cause.trouble() < Trouble::Tainted && self.is_wanted(key),
        };
        if !is_known && cx.holds(key) && self.add(key, cause, cx.now) && cause.is_recorded() {
            self.record(key, &mut cx.out.records);
        }
    }

    /// Only one field or member of a key may differ.
    pub fn suspect_element(&mut self, key: &[u8], element: &Element, cx: &mut Context) {
        let is_new = !self.keys.contains_key(key);
        if is_new {
            self.suspect(key, Cause::Conflict, cx);
        }
        let Some(repair) = self.keys.get_mut(key) else { return };
        if is_new && repair.staleness.is_none() {
            repair.state = KeyState::PublishingElements(BTreeMap::new());
        }
        match &mut repair.state {
            KeyState::PublishingElements(elements) if elements.len() < ELEMENTS_MAX => {
                elements.entry(element.clone()).or_insert(cx.now);
            }
            KeyState::Fetching(_) => {}
            _ => repair.add(Cause::Conflict, cx.now),
        }
    }

    /// The key leaves the queue with its last element.
    pub fn remove_element(&mut self, key: &[u8], element: &Element, exit: Exit, records: &mut Frame) {
        if let Some(KeyRepair { state: KeyState::PublishingElements(elements), .. }) = self.keys.get_mut(key)
            && elements.remove(element).is_some()
            && elements.is_empty()
        {
            self.remove(key, exit, records);
        }
    }

    pub(super) fn remove(&mut self, key: &[u8], exit: Exit, records: &mut Frame) {
        let mut was_recorded = self.stale.remove(key);
        if let Some(repair) = self.keys.remove(key) {
            tracing::trace!("key \"{}\" leaves the repair queue: {exit:?}", key.escape_ascii());
            self.admitted -= usize::from(repair.staleness.is_some());
            self.refused -= usize::from(repair.causes.has(Cause::Refused));
            self.counts[repair.trouble() as usize] -= 1;
            invariant!(self.counts.iter().sum::<usize>() == self.keys.len(), "each key in the queue is counted once");
            was_recorded |= repair.causes.are_recorded();
        }
        if was_recorded {
            records.push(&Record::Dirty(Bytes::copy_from_slice(key), None));
        }
    }

    pub fn retain(&mut self, stays: impl Fn(&[u8]) -> bool, exit: Exit, records: &mut Frame) {
        let keys: Vec<Bytes> = self.keys.keys().filter(|key| !stays(key)).cloned().collect();
        for key in keys {
            self.remove(&key, exit, records);
        }
    }

    /// The key has a value that does not depend on its previous one. Writes since its entry into the queue had no probe, so
    /// the other replicas still need its image.
    pub fn on_new_value(&mut self, key: &[u8], exit: Exit, cx: &mut Context) {
        let is_written = self.knows(key, Facts::WRITTEN);
        self.remove(key, exit, &mut cx.out.records);
        if is_written {
            self.suspect(key, Cause::Unlogged, cx);
        }
    }

    /// Returns true if the key's records have changed.
    fn add(&mut self, key: &[u8], cause: Cause, now: Moment) -> bool {
        let repair = match self.keys.get_mut(key) {
            Some(repair) => repair,
            None => self.keys.entry(Bytes::copy_from_slice(key)).or_insert(KeyRepair::new(now)),
        };
        let before = repair.causes;
        repair.add(cause, now);
        if self.logs_copies && repair.needs_copy() {
            repair.facts.insert(Facts::WRITTEN);
        }
        if before.has(cause) {
            return false;
        }
        tracing::trace!("key \"{}\" needs a repair: {cause:?}, and so is {:?}", key.escape_ascii(), repair.trouble());
        self.refused += usize::from(cause == Cause::Refused);
        self.counts[repair.trouble() as usize] += 1;
        match before.trouble() {
            Some(trouble) => self.counts[trouble as usize] -= 1,
            None => self.follow_staleness(key, now),
        }
        before.trouble() < Some(cause.trouble()) || !before.are_recorded() || cause == Cause::Refused
    }

    fn record(&self, key: &[u8], records: &mut Frame) {
        for record in self.records_of(key) {
            records.push(&record);
        }
    }
}

/// Stale keys.
impl Queue {
    /// The key lacks writes of these entries.
    pub fn mark_as_stale(&mut self, key: &[u8], staleness: Staleness, entries: &Vector, now: Moment) {
        self.stale.raise(key, staleness, entries);
        if staleness == Staleness::Awaited || self.keys.contains_key(key) {
            self.admit(key, now);
        }
    }

    /// This entry cannot be merged with dropped writes of the key. `ends_with` is that of `StaleKeys::ends_with`.
    pub fn mark_as_unmerged(
        &mut self,
        key: &[u8],
        staleness: Staleness,
        entry: &Entry,
        ends_with: u64,
        cx: &mut Context,
    ) {
        let entries = Vector::of(entry.origin, entry.number);
        self.mark_as_stale(key, staleness, &entries, cx.now);
        self.stale.on_unmerged(key, ends_with);
        cx.record(&Record::Stale(Saved::Ahead(Bytes::copy_from_slice(key), entries, ends_with)));
    }

    /// No replica has entries beyond these.
    pub fn limit_needed(&mut self, available: &Vector) {
        self.stale.limit_needed(available);
    }

    /// Admits so many further stale keys, unless as many are still admitted.
    pub(super) fn admit_next(&mut self, count: usize, now: Moment) {
        if self.admitted < count.min(self.stale.len()) {
            for key in self.stale.next(count) {
                self.admit(&key, now);
            }
        }
    }

    fn admit(&mut self, key: &[u8], now: Moment) {
        if !self.keys.contains_key(key) {
            self.add(key, Cause::Conflict, now);
        }
        self.follow_staleness(key, now);
    }

    /// Gives an admitted key the cause for its staleness. The files need no record of that.
    fn follow_staleness(&mut self, key: &[u8], now: Moment) {
        if let Some(staleness) = self.stale.get(key)
            && let Some(repair) = self.keys.get_mut(key)
            && repair.staleness < Some(staleness)
        {
            self.admitted += usize::from(repair.staleness.replace(staleness).is_none());
            if let Some(attempts) = repair.attempts_mut() {
                attempts.tried.clear();
            }
            self.add(key, Cause::of(staleness.trouble()), now);
        }
    }

    /// The admitted keys stay in the queue. Returns false if no key was stale.
    pub fn forget_stale(&mut self) -> bool {
        for repair in self.keys.values_mut() {
            repair.staleness = None;
        }
        self.admitted = 0;
        !std::mem::take(&mut self.stale).is_empty()
    }
}

/// Writes reach keys in the queue.
impl Queue {
    /// The key has a new deadline. `is_late`: its previous one has passed.
    pub fn on_extension(&mut self, key: &[u8], deadline: u64, is_late: bool, records: &mut Frame) {
        let Some(repair) = self.keys.get_mut(key) else { return };
        if repair.extended_to == Some(deadline) || repair.extended_to.is_none() && !is_late {
            return;
        }
        repair.extended_to = Some(deadline);
        if is_late && let Some(attempts) = repair.attempts_mut() {
            Branch::ExtensionAfterReply.record_if(|| !attempts.tried.is_empty());
            // The origin of the extension had the key, whatever it has replied before.
            attempts.tried.clear();
        }
        self.record(key, records);
    }

    /// Another replica has found no key, so it has no value from an extension that ends by this time.
    pub fn on_next_life(&mut self, key: &[u8], millis: u64, records: &mut Frame) {
        if self.keys.get_mut(key).and_then(|repair| repair.extended_to.take_if(|end| *end <= millis)).is_some() {
            self.record(key, records);
        }
    }

    /// An overwrite ends a refusal or the search for an evicted value, and no earlier extension counts.
    #[inline]
    pub fn on_overwrite(&mut self, key: &[u8], records: &mut Frame) {
        let Some(repair) = self.keys.get_mut(key) else { return };
        if repair.causes.are_only_eviction() && repair.staleness.is_none() {
            return self.remove(key, Exit::Overwritten, records);
        }
        let was_refused = repair.causes.has(Cause::Refused);
        if was_refused {
            repair.causes = repair.causes.without(Cause::Refused).with(Cause::Mismatch);
            self.refused -= 1;
        }
        if repair.extended_to.take().is_some() || was_refused {
            self.record(key, records);
        }
    }

    /// An item of a cache has a write that follows all others. It lacks nothing now, so it must not be deleted in doubt.
    pub fn on_latest_item(&mut self, key: &[u8], cx: &mut Context) {
        if self.trouble(key) == Some(Trouble::Lacks) && self.stale.get(key).is_none() {
            self.on_new_value(key, Exit::Overwritten, cx);
        }
    }

    /// No earlier extension counts for a key of this database.
    pub fn on_flush(&mut self, database: Database, records: &mut Frame) {
        let extended = self.iter().filter(|(_, repair)| repair.extended_to.is_some()).map(|(key, _)| key.clone());
        let flushed: Vec<Bytes> = extended.filter(|key| Database::of_name(key).0 == database).collect();
        for key in flushed {
            self.on_overwrite(&key, records);
        }
    }

    /// Takes note of an executed effect if it is an overwrite or a flush.
    pub fn on_replacement(&mut self, effect: &Effect, records: &mut Frame) {
        match effect.head.kind {
            Kind::Overwrite | Kind::Derived => self.on_overwrite(&effect.key, records),
            Kind::Flush => self.on_flush(effect.database, records),
            _ => {}
        }
    }

    /// This replica writes a key. Returns false if the effect must not carry its probe: a value that is known to be wrong must
    /// not make other replicas doubt theirs. A key that may only have ended too early has its probe all the same, because the
    /// others need it to find the update's life.
    pub fn on_own_write(&mut self, key: &[u8], now: Moment) -> bool {
        if self.stale.get(key) > Some(Staleness::Prevails) {
            self.admit(key, now);
        }
        let Some(KeyRepair { state: KeyState::Fetching(attempts), causes, facts, .. }) = self.keys.get_mut(key) else {
            return true;
        };
        facts.insert(Facts::WRITTEN);
        causes.trouble() == Some(Trouble::Lacks) && attempts.source.is_none() && !causes.has(Cause::Refused)
    }

    /// The datastore gets an effect of another replica.
    #[inline]
    pub fn on_effect(&mut self, key: &[u8]) {
        if self.has_tainted() && self.trouble(key) == Some(Trouble::Tainted) {
            self.learn(key, Facts::SPOILED, true);
        }
    }
}

/// The search for a better value.
impl Queue {
    pub fn learn(&mut self, key: &[u8], fact: Facts, is_true: bool) {
        if let Some(repair) = self.keys.get_mut(key) {
            repair.facts.set(fact, is_true);
        }
    }

    pub fn set_logs_copies(&mut self, logs_copies: bool) {
        self.logs_copies = logs_copies && Rule::CheckpointImage.holds();
        if self.logs_copies {
            self.keys.values_mut().filter(|one| one.needs_copy()).for_each(|one| one.facts.insert(Facts::WRITTEN));
        }
    }

    /// The image of the whole key is due at once.
    pub fn set_urgent(&mut self, key: &[u8]) {
        let Some(repair) = self.keys.get_mut(key) else { return };
        repair.facts.insert(Facts::URGENT);
        if repair.is_partial() {
            repair.state = KeyState::Publishing;
        }
    }

    pub fn set_source(&mut self, key: &[u8], source: NodeId, until: Moment) {
        if let Some(attempts) = self.attempts_mut(key) {
            attempts.source = Some((source, until));
        }
    }

    pub(super) fn attempts_mut(&mut self, key: &[u8]) -> Option<&mut Attempts> {
        self.keys.get_mut(key)?.attempts_mut()
    }

    /// A replica has no better value, because of this trouble. Returns false if it has said so before.
    pub(super) fn on_no_better_value(&mut self, key: &[u8], id: NodeId, trouble: Option<Trouble>) -> bool {
        let Some(repair) = self.keys.get_mut(key) else { return false };
        let is_tainted = repair.trouble() == Trouble::Tainted;
        if let Some(attempts) = repair.attempts_mut() {
            if attempts.tried.contains(&id) {
                return false;
            }
            attempts.tried.push(id);
            attempts.has_met_tainted |= trouble == Some(Trouble::Tainted) && !is_tainted;
        }
        true
    }

    pub(super) fn forget_attempts(&mut self) {
        for attempts in self.keys.values_mut().filter_map(KeyRepair::attempts_mut) {
            attempts.tried.clear();
            attempts.has_met_tainted = false;
        }
    }
}
