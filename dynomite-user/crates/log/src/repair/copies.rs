//! Collects the evidence about a key, and carries out what `resolve` decides.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;

use super::Repair;
use super::absence::Absence;
use super::key::{Cause, Causes, Facts, KeyRepair};
use super::queue::Exit;
use super::resolve::{Evidence, Extension, Local, Presence, Remote, Resolution, Skipped, resolve};
use crate::base::coverage::Branch;
use crate::base::rules::{Rule, invariant};
use crate::context::Context;
use crate::datastore::batch::{Batch, Frames};
use crate::datastore::dump::{Dump, push_image, read_dump};
use crate::model::effect::{ABSENT, Effect, integer};
use crate::model::position::{NodeId, Vector};
use crate::model::trouble::Trouble;
use crate::state::ReplicaState;
use crate::state::phase::SUPPLY_TIME;
use crate::storage::stale::Staleness;
use crate::transport::message::{Content, Image, ReplicaReport};
use crate::transport::pull::ANSWER_TIMEOUT;
use crate::transport::view::View;

/// A replica with a worse value lets the others keep theirs first, for so long.
const YIELD_TIME: Duration = Duration::from_secs(1);

/// The value of a key at another replica.
pub struct Restore {
    pub restore: Effect,
    pub deadline: Option<u64>,
    pub trouble: Option<Trouble>,
    pub extended_to: Option<u64>,
}

/// A read of the local value, for a comparison with this image.
#[derive(Clone)]
pub enum Examination {
    Value(Image),
    Deadline(Image),
}

/// The work for one reply of another replica.
pub struct Copies {
    /// The batch has the commands of these.
    pub examinations: Vec<Examination>,
    pub restores: Vec<Restore>,
    /// The entries that the values contain.
    pub taken: Vector,
}

pub(super) fn presence(dump: Dump<'_>, absence: Absence) -> Presence {
    match dump {
        (None, _) => Presence::Missing(absence),
        (Some(_), Some(_)) => Presence::Expiring,
        (Some(_), None) => Presence::Lasting,
    }
}

fn remote(image: &Image, state: &ReplicaState) -> Remote {
    Remote {
        trouble: image.trouble,
        presence: presence((image.dump.as_deref(), image.deadline), Absence::elsewhere(state)),
        extended_to: (image.extended_to != 0).then_some(image.extended_to),
        skipped: Skipped::Nothing,
        ends_with: Some(image.ends_with),
        has_alternative: false,
    }
}

impl Repair {
    pub(super) fn resolve(&self, state: &ReplicaState, key: &[u8], evidence: Evidence, view: &View) -> Resolution {
        let mut local = Local {
            causes: Causes::default(),
            facts: Facts::empty(),
            staleness: self.queue.stale().get(key),
            ends_with: self.queue.stale().ends_with(key),
            extension: None,
            may_precede_log: state.identity.has_own_keys() && state.phase.checks_own_keys(),
            is_cache: view.settings.has_memcached() && Rule::CacheDoubt.holds(),
        };
        if let Some(repair) = self.queue.get(key) {
            local.causes = repair.causes;
            local.facts = repair.facts;
            let is_running = repair.misses_extension(view);
            local.extension = repair.extended_to.map(|deadline| Extension { deadline, is_running });
        } else if let Some(staleness) = local.staleness {
            local.causes = local.causes.with(Cause::of(staleness.trouble()));
        }
        let resolution = resolve(&local, evidence);
        tracing::trace!("key \"{}\": {resolution:?} for {evidence:?} and {local:?}", key.escape_ascii());
        resolution
    }

    /// Carries out a resolution in favour of the local value.
    fn keep_local(&mut self, key: &[u8], resolution: Resolution, cx: &mut Context) {
        self.queue.remove(key, Exit::Kept, &mut cx.out.records);
        match resolution {
            Resolution::KeepLocal(cause) => self.queue.suspect(key, cause, cx),
            Resolution::Lose => {
                self.losses.on_overruled(key);
                self.queue.suspect(key, Cause::Conflict, cx);
            }
            _ => invariant!(resolution == Resolution::Agree, "a local value stays only by a resolution"),
        }
    }

    /// The copy of a stale key counts only if it has the skipped entries.
    fn drop_outdated(&self, images: &mut Vec<Image>, taken: &Vector) {
        if !taken.includes(self.queue.stale().needed()) {
            images.retain(|image| self.queue.stale().get(&image.key).is_none());
        }
    }

    /// Keeps those values of a reply that are better than the local ones.
    pub(super) fn on_offers(
        &mut self,
        state: &ReplicaState,
        from: NodeId,
        mut images: Vec<Image>,
        taken: Vector,
        view: &View,
    ) {
        self.drop_outdated(&mut images, &taken);
        let extended_since = self.extended_since(state, &taken, &images);
        let mut accepted = Vec::new();
        for image in images {
            let skipped = self.skipped_by(view.peers.last_report(from), state, &image.key);
            let ends_with = taken.includes(state.log.floor()).then_some(image.ends_with);
            let third = self.queue.stale().get(&image.key).and_then(|_| self.third_source(&image.key, from, view));
            let has_alternative = third.is_some();
            let offer = Evidence::Offer(Remote { skipped, ends_with, has_alternative, ..remote(&image, state) });
            match self.resolve(state, &image.key, offer, view) {
                Resolution::TakeRemote => accepted.push(image),
                Resolution::AskThird => {
                    if let Some(third) = third {
                        self.queue.set_source(&image.key, third, view.now + ANSWER_TIMEOUT);
                    }
                }
                Resolution::GiveWay { loses_writes } => {
                    if loses_writes {
                        self.losses.on_overruled(&image.key);
                    }
                    accepted.push(Image { trouble: None, ..image });
                }
                resolution => {
                    if resolution == Resolution::Prevail {
                        self.queue.learn(&image.key, Facts::PREVAILED, true);
                    }
                    // A sender that did not have the extension yet is asked again.
                    if !extended_since.contains(&image.key)
                        && self.queue.on_no_better_value(&image.key, from, image.trouble)
                    {
                        self.fetcher.keep_attempts(view.now);
                    }
                }
            }
        }
        self.fetcher.hold(accepted, taken, view.now);
    }

    /// Returns another replica that was not asked for a key yet, unless the key has waited for such a replica before.
    fn third_source(&self, key: &[u8], sender: NodeId, view: &View) -> Option<NodeId> {
        let attempts = self.queue.get(key)?.attempts().filter(|attempts| attempts.source.is_none())?;
        view.sources().map(|(member, _)| member.id).find(|id| *id != sender && !attempts.tried.contains(id))
    }

    /// Returns what the sender of this report may have skipped of a key. A reply does not name the stale keys.
    fn skipped_by(&self, report: Option<&ReplicaReport>, state: &ReplicaState, key: &[u8]) -> Skipped {
        let has_stale_keys = report.is_some_and(|report| report.history.has_stale_keys);
        // The report may be from before the sender's skip.
        let may_have_skipped = has_stale_keys || report.is_none_or(|report| !report.logged.includes(state.log.floor()));
        // The stamps of a stale key include writes that this replica has skipped itself.
        let has_overwrite = state.log.reduced.get(key).is_some_and(|written| written.overwritten.0 > 0)
            && self.queue.stale().get(key).is_none();
        if may_have_skipped && has_overwrite {
            Skipped::Overwrite
        } else if has_stale_keys {
            Skipped::Updates
        } else {
            Skipped::Nothing
        }
    }

    /// Returns the keys of these images that wait for the value after an extension which the sender did not have yet.
    fn extended_since(&self, state: &ReplicaState, taken: &Vector, images: &[Image]) -> BTreeSet<Bytes> {
        if images.iter().all(|image| self.queue.extended_to(&image.key).is_none()) {
            return BTreeSet::new();
        }
        let is_awaited =
            |effect: &Effect| effect.extension().is_some() && effect.extension() == self.queue.extended_to(&effect.key);
        state.effects_between(taken, &state.applied, is_awaited).into_iter().map(|(_, effect)| effect.key).collect()
    }

    /// These keys do not exist after these entries, which is as good as their copies.
    pub fn on_absence(&mut self, keys: Vec<Bytes>, taken: &Vector, now: Moment) {
        let image = |key| Image { key, dump: None, deadline: None, trouble: None, extended_to: 0, ends_with: 0 };
        self.fetcher.hold(keys.into_iter().map(image).collect(), taken.clone(), now);
    }

    /// Takes the next reply whose entries the datastore has after `applied`.
    pub fn plan_copies(
        &mut self,
        state: &ReplicaState,
        applied: &Vector,
        batch: &mut Batch,
        cx: &mut Context,
    ) -> Option<Copies> {
        let (mut images, taken) = self.fetcher.take_due(applied)?;
        // The log has dropped effects that the images lack, so the keys are asked for again.
        if !taken.includes(state.log.floor()) {
            return None;
        }
        self.drop_outdated(&mut images, &taken);
        let mut copies = Copies { examinations: Vec::new(), restores: Vec::new(), taken };
        for image in images {
            let key = &image.key;
            if !self.queue.get(key).is_some_and(KeyRepair::is_wanted) {
                continue;
            }
            // The node may have got another shard since it asked.
            if !cx.holds(key) {
                self.queue.remove(key, Exit::Disowned, &mut cx.out.records);
                continue;
            }
            match self.resolve(state, key, Evidence::Copy(remote(&image, state)), cx) {
                Resolution::TakeRemote => copies.restores.push(Restore {
                    restore: Effect::restoring(key, image.dump.as_deref()),
                    deadline: image.deadline,
                    trouble: image.trouble,
                    extended_to: (image.extended_to != 0).then_some(image.extended_to),
                }),
                Resolution::ReadValue => {
                    push_image(key, batch, cx);
                    copies.examinations.push(Examination::Value(image));
                }
                Resolution::ReadDeadline => {
                    let bare = batch.select_for(key);
                    batch.push_words(&[b"PEXPIRETIME", bare]);
                    copies.examinations.push(Examination::Deadline(image));
                }
                resolution => self.keep_local(key, resolution, cx),
            }
        }
        cx.counts.keys_copied += copies.restores.len() as u64;
        Some(copies)
    }

    /// Takes the replies to an examination. `is_overtaken`: a decision was rolled back during the batch.
    pub fn on_examined(
        &mut self,
        state: &ReplicaState,
        examination: &Examination,
        absence: Absence,
        replies: &mut Frames<'_>,
        is_overtaken: bool,
        cx: &mut Context,
    ) {
        let (Examination::Value(image) | Examination::Deadline(image)) = examination;
        let evidence = match examination {
            Examination::Value(_) => read_dump(&image.key, replies)
                .map(|own| Evidence::Value { own: presence(own, absence), remote: remote(image, state) }),
            Examination::Deadline(_) => integer(replies.take_one()).map(|here| Evidence::Deadline {
                exists: here > ABSENT,
                has_extension: i64::try_from(image.extended_to).map_or(here == -1, |deadline| here >= deadline),
            }),
        };
        if is_overtaken {
            return;
        }
        match evidence.map(|evidence| self.resolve(state, &image.key, evidence, cx)) {
            // The next copy replaces the value, also if the datastore has refused the read.
            None | Some(Resolution::TakeRemote) => self.queue.learn(&image.key, Facts::EXAMINED, true),
            Some(resolution) => {
                self.keep_local(&image.key, resolution, cx);
                if let Examination::Deadline(_) = examination {
                    self.inherit_extension(&image.key, image.extended_to, cx);
                }
            }
        }
    }

    /// The key has the value of an image, and from now on the trouble of its sender.
    pub fn on_restored(
        &mut self,
        key: &[u8],
        trouble: Option<Trouble>,
        extended_to: Option<u64>,
        is_overtaken: bool,
        cx: &mut Context,
    ) {
        let was_remote = self.queue.get(key).is_some_and(|repair| repair.causes.has(Cause::Remote));
        let was_stale = self.queue.stale().get(key) > Some(Staleness::Prevails);
        let was_tainted = self.queue.trouble(key) == Some(Trouble::Tainted);
        // A decision that was rolled back during the batch may have made the value wrong again.
        if !is_overtaken {
            self.queue.on_new_value(key, Exit::Restored, cx);
        }
        if let Some(trouble) = trouble {
            self.queue.suspect(key, Cause::of(trouble), cx);
            if was_remote && trouble == Trouble::Lacks {
                self.queue.suspect(key, Cause::Remote, cx);
            }
            // A tainted key also takes the value of a sender that could not merge its writes. Without its staleness that value
            // could return to the sender as the right one, and no replica would report the loss.
            if was_stale && was_tainted && trouble == Trouble::Lacks {
                Branch::StaleAfterCopy.record_if(|| true);
                self.queue.mark_as_stale(key, Staleness::Behind, &Vector::default(), cx.now);
            }
        }
        self.queue.learn(key, Facts::AGREED, true);
        if let Some(deadline) = extended_to {
            self.inherit_extension(key, deadline, cx);
        }
    }

    /// The key's value is the best one that is known after a late extension. It may be one with a rolled back write.
    fn inherit_extension(&mut self, key: &[u8], deadline: u64, cx: &mut Context) {
        self.queue.on_extension(key, deadline, true, &mut cx.out.records);
        cx.calls.on_void_kept(Some(key), cx.now);
    }

    /// Returns true if `settle` would find a key that has expired in every datastore before a replay has extended it.
    pub fn has_lost_extension(&self, state: &ReplicaState, view: &View) -> bool {
        let is_missed = |key: &Bytes| self.losses.has_missed_extension(key, self.queue.extended_to(key), view);
        self.losses.has_extensions()
            && Absence::elsewhere(state) == Absence::Deleted
            && self.exhausted_keys(view).iter().any(|(key, _)| is_missed(key))
    }

    /// Resolves the keys for which no other replica has a better value.
    pub fn settle(&mut self, state: &ReplicaState, is_catching_up: bool, cx: &mut Context) {
        if !self.queue.wants_any() || !state.phase.is_whole() || state.rewind.is_some() {
            return;
        }
        let mut deleted = Vec::new();
        let mut expired = 0;
        for (key, may_yield) in self.exhausted_keys(cx) {
            match self.resolve(state, &key, Evidence::Exhausted { may_yield, is_catching_up }, cx) {
                Resolution::Wait => {
                    if let Some(attempts) = self.queue.attempts_mut(&key) {
                        attempts.yields_since.get_or_insert(cx.now);
                        attempts.tried.clear();
                    }
                }
                Resolution::Delete => deleted.push(key),
                resolution => {
                    expired += u64::from(self.losses.has_missed_extension(&key, self.queue.extended_to(&key), cx));
                    if self.queue.trouble(&key) == Some(Trouble::Tainted) {
                        Branch::VoidKept.record_if(|| true);
                        cx.calls.on_void_kept(Some(&key), cx.now);
                    }
                    self.keep_local(&key, resolution, cx);
                    self.queue.learn(&key, Facts::AGREED, true);
                }
            }
        }
        self.on_absence(deleted, &state.applied, cx.now);
        if expired > 0 && Absence::elsewhere(state) == Absence::Deleted {
            let why = "their keys have expired in every datastore before the log could extend them again";
            self.losses.report_loss(expired, why, cx);
        }
    }

    /// Returns the keys for which every replica that counts was tried, each with `may_yield` of `Evidence::Exhausted`.
    fn exhausted_keys(&self, view: &View) -> Vec<(Bytes, bool)> {
        let is_partial = |id| {
            view.peers.report(id, view.now).is_some_and(|report| matches!(report.content, Content::Partial { .. }))
        };
        let all: Vec<NodeId> = view.others().map(|member| member.id).collect();
        let complete: Vec<NodeId> = all.iter().copied().filter(|id| !is_partial(*id)).collect();
        let mut exhausted = Vec::new();
        for (key, repair) in self.queue.iter() {
            let Some(attempts) = repair.attempts() else { continue };
            // A replica that is rebuilt or tainted keeps a key that has expired too early elsewhere.
            let is_extended = repair.misses_extension(view);
            if is_extended && attempts.has_met_tainted {
                continue;
            }
            let others = if awaits_rebuilds(is_extended, repair.staleness) { &all } else { &complete };
            if others.iter().all(|id| attempts.tried.contains(id)) {
                // An incomplete replica may have the skipped writes, and then becomes the source.
                let awaits_source = repair.staleness.is_some() && complete.len() < all.len();
                let time = if awaits_source { YIELD_TIME + SUPPLY_TIME } else { YIELD_TIME };
                let has_time = attempts.yields_since.is_none_or(|since| view.now.since(since) < time);
                exhausted.push((key.clone(), has_time && (awaits_source || !others.is_empty())));
            }
        }
        exhausted
    }
}

/// Returns true if a key must also try the replicas that are rebuilt. The scan of a rebuild waits for the stale keys of its
/// source, so those must not wait for the rebuild.
fn awaits_rebuilds(misses_extension: bool, staleness: Option<Staleness>) -> bool {
    misses_extension && staleness <= Some(Staleness::Prevails)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_key_with_a_late_extension_does_not_wait_for_the_rebuild_that_waits_for_it() {
        let stale = [Staleness::Behind, Staleness::Ahead, Staleness::Awaited, Staleness::Decided];
        assert_eq!(stale.map(|staleness| awaits_rebuilds(true, Some(staleness))), [false; 4]);
        assert!(awaits_rebuilds(true, None) && awaits_rebuilds(true, Some(Staleness::Prevails)));
        assert!(!awaits_rebuilds(false, None));
    }
}
