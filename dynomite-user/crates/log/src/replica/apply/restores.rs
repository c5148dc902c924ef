//! Turns the images of keys into commands: each key gets the value of its image, and then the effects that the image lacks.

use bytes::Bytes;

use super::steps::Step;
use super::{Applier, FAR, is_extended, is_remote};
use crate::base::rules::Rule;
use crate::context::Context;
use crate::merge::History;
use crate::model::effect::Kind;
use crate::model::entry::Entry;
use crate::model::position::Vector;
use crate::model::trouble::Trouble;
use crate::repair::copies::Restore;
use crate::repair::key::{Cause, Facts};
use crate::replica::batches::flight::Flight;
use crate::state::effects::Applied;

/// A client sets the deadline of a new key within this time.
const SECOND_COMMAND_MILLIS: u64 = 500;

impl Applier<'_> {
    /// Restores the values that another replica has sent.
    pub fn plan_copies(&mut self, flight: &mut Flight, cx: &mut Context) {
        let Some(copies) = self.repair.plan_copies(self.state, &flight.applied, &mut flight.batch, cx) else { return };
        flight.has_copies = !copies.restores.is_empty() || !copies.examinations.is_empty();
        flight.steps.extend(copies.examinations.into_iter().map(Step::Examined));
        self.plan_restores(copies.restores, &copies.taken, None, flight, cx);
    }

    /// Gives keys the values that another replica had after `taken`, and merges the effects that came later or were concurrent.
    /// `logged` is the entry of the images, unless they were sent to this replica alone.
    pub fn plan_restores(
        &mut self,
        copies: Vec<Restore>,
        taken: &Vector,
        logged: Option<&Entry>,
        flight: &mut Flight,
        cx: &mut Context,
    ) {
        let reached = self.state.reached(&flight.applied);
        let keys: Vec<Bytes> = copies.iter().map(|copy| copy.restore.key.clone()).collect();
        let missing = self.state.effects_by_key(taken, &reached, &keys);
        let mut common = taken.clone();
        missing.values().flatten().for_each(|(entry, _)| common.meet(&entry.seen));
        let mut contained = self.state.effects_by_key(&common, taken, &keys);
        // As in the window, a deadline needs the effects that are concurrent with it.
        if contained.values().flatten().any(|(_, effect)| effect.head.deadline.is_some()) {
            contained.values().flatten().for_each(|(entry, _)| common.meet(&entry.seen));
            contained = self.state.effects_by_key(&common, taken, &keys);
        }
        for Restore { restore, deadline, trouble, extended_to } in copies {
            let (key, missing) = (restore.key.clone(), &missing[&restore.key]);
            let supersedes =
                |other: &Entry| logged.is_none_or(|own| other.stamp() > own.stamp() && Rule::ImageOrder.holds());
            if missing.iter().any(|(other, effect)| effect.head.kind == Kind::Image && supersedes(other)) {
                continue;
            }
            if missing.iter().any(|(other, _)| self.state.meets_dropped(other, &key)) {
                flight.steps.extend(logged.map(|_| Step::Raise(key, Cause::Conflict)));
                continue;
            }
            // The sender has missed an extension for so long that the key may have expired there: by the deadline that the
            // extension has found, or by a concurrent one.
            let misses_extension = |millis: u64| {
                let mut deadlines = contained[&key].iter().filter_map(|(_, effect)| effect.head.deadline);
                let has_ended = restore.is_deletion() && deadlines.any(|deadline| deadline <= millis);
                let has_passed =
                    |probe: i64| has_ended || u64::try_from(probe).is_ok_and(|deadline| deadline <= millis);
                missing.iter().any(|(_, effect)| effect.head.kind == Kind::Deadline && has_passed(effect.head.probe))
            };
            // This replica has got that extension in time, so it waits for a copy that has it, too.
            let is_extended_here = self
                .repair
                .queue
                .get(&key)
                .is_some_and(|own| own.trouble() == Trouble::Lacks && !own.facts.contains(Facts::MISSING))
                && self.repair.queue.extended_to(&key).is_none();
            if is_extended_here
                && deadline.is_none()
                && misses_extension(logged.map_or(cx.wall_micros / 1000, Entry::millis))
            {
                continue;
            }
            // Or the sender may have evicted the key, and have only the updates since then.
            let is_worse = |own: &Entry| misses_extension(own.millis()) || self.repair.queue.knows(&key, Facts::KEPT);
            if logged.is_some_and(is_worse) && !self.repair.queue.is_wanted(&key) {
                flight.steps.push(Step::Raise(key, Cause::Conflict));
                continue;
            }
            // The client that has created the key may be about to set its deadline, and must not find it expired.
            let ends_soon = deadline
                .is_some_and(|end| (1..SECOND_COMMAND_MILLIS).contains(&end.saturating_sub(cx.wall_micros / 1000)));
            if ends_soon && is_created_without_deadline(missing) {
                flight.steps.extend(logged.map(|_| Step::Raise(key, Cause::Conflict)));
                continue;
            }
            let mut history = History::default();
            contained[&key].iter().for_each(|(entry, effect)| history.add(entry, effect));
            let mut sequence = Vec::new();
            for (entry, effect) in missing.iter().filter(|(_, effect)| !effect.is_image()) {
                let mut merged = history.merge(entry, effect.clone(), cx.wall_micros / 1000);
                merged.setting.is_remote = is_remote(entry, cx);
                // The copy may have a higher id that no effect shows, such as that of an unlogged write. XADD would fail then.
                if effect.head.kind == Kind::StreamAdd && !restore.is_deletion() && Rule::ImageInsertion.holds() {
                    merged.setting.is_concurrent = true;
                }
                sequence.push(merged);
                history.add(entry, effect);
            }
            if sequence.iter().flat_map(|merged| &merged.effects).any(|(one, _)| one.head.kind == Kind::Derived) {
                // The sources of that effect have changed since, so this replica keeps its value, or asks again.
                match logged {
                    Some(_) => flight.steps.push(Step::Raise(key, Cause::Conflict)),
                    None => self.repair.on_overtaken(&key, cx.now),
                }
                continue;
            }
            // A sender with a slower clock may have kept other updates of a life that is over here.
            sequence.iter_mut().for_each(|merged| merged.lacks |= merged.is_over && logged.is_some());
            sequence.retain(|_| Rule::ImageReplay.holds());
            // The sender has kept the key that expired here. The copy may stay in doubt, but the key is not lost.
            if !restore.is_deletion()
                && trouble < Some(Trouble::Lacks)
                && Rule::Survivor.holds()
                && let Some(extended_to) = extended_to
            {
                self.repair.losses.forget_extension(&key, extended_to);
            }
            flight.push_insertions_of(&key);
            let bare = flight.batch.select_for(&key);
            flight.batch.push(&restore.command_for_datastore());
            flight.steps.push(Step::Restored { key: key.clone(), trouble, extended_to });
            if let Some(deadline) = deadline {
                let is_extended = is_extended(sequence.iter().flat_map(|merged| &merged.effects));
                let deadline = if is_extended { FAR.to_string() } else { deadline.to_string() };
                flight.batch.push_words(&[b"PEXPIREAT", bare, deadline.as_bytes()]);
                flight.steps.push(Step::Ignored);
            }
            self.plan_merged(&key, &sequence, flight, cx);
            // The copy has undone the images of elements that it lacks.
            missing.iter().for_each(|(_, effect)| flight.raise_elements(effect));
        }
    }
}

/// Returns true if one of these effects has created the key, and no later one has changed its deadline.
fn is_created_without_deadline(effects: &Applied) -> bool {
    let mut last = effects.iter().rev().map(|(_, effect)| effect).take_while(|effect| !effect.changes_deadline());
    last.any(|effect| effect.is_creation())
}
