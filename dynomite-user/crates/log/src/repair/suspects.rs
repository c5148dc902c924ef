//! Fills the queue from effects whose results this replica cannot check, or that other replicas cannot repeat.

use std::sync::Arc;

use bytes::Bytes;

use super::Repair;
use super::key::Cause;
use super::queue::Exit;
use crate::base::rules::Rule;
use crate::context::Context;
use crate::merge::probes::may_have_expired;
use crate::model::effect::{Effect, Effects, Kind};
use crate::model::entry::Entry;
use crate::model::position::Vector;
use crate::state::ReplicaState;

impl Repair {
    /// The datastore has these entries, and no process has read the replies to their effects.
    pub fn on_lost_replies(&mut self, state: &ReplicaState, mut unchecked: Vec<Arc<Entry>>, cx: &mut Context) {
        let (origin, stream) = (state.election.origin(), state.stream.origin());
        unchecked.retain(|entry| entry.term().map_or(entry.origin != stream, |term| term.1 != origin));
        unchecked.sort_by_key(|entry| entry.stamp());
        for effect in unchecked.iter().flat_map(|entry| entry.effects()) {
            match effect.head.kind {
                Kind::Message => {}
                Kind::Overwrite | Kind::Flush => self.queue.on_replacement(&effect, &mut cx.out.records),
                Kind::Derived => self.queue.suspect(&effect.key, Cause::Mismatch, cx),
                _ => self.queue.suspect(&effect.key, Cause::LostReply, cx),
            }
            if let Some(deadline) = effect.extension() {
                let is_late = may_have_expired(effect.head.probe, cx.wall_micros / 1000);
                self.queue.on_extension(&effect.key, deadline, is_late, &mut cx.out.records);
            }
        }
    }

    /// Marks the destinations whose sources may have other values at replicas that see no reason to doubt them.
    /// The datastore had the entries of `applied` before these effects.
    pub fn check_own_sources(
        &mut self,
        state: &ReplicaState,
        applied: &Vector,
        is_decision: bool,
        effects: &Bytes,
        cx: &mut Context,
    ) {
        // A plain entry does not name the open decisions that the datastore has.
        let has_open =
            !is_decision && state.speculation.executed().is_some_and(|last| last.number > applied.get(last.stream));
        if self.queue.is_empty() && !has_open {
            return;
        }
        let (mut open, mut is_doubtful) = (None, false);
        for effect in Effects::of(effects).with_sources() {
            match effect.head.kind {
                Kind::Source => {
                    let read = || state.effects_between(applied, &state.reached(applied), |_| true);
                    let writes = |other: &Effect| other.head.kind == Kind::Flush || other.key == effect.key;
                    is_doubtful |= self.queue.trouble(&effect.key).is_some()
                        || has_open && open.get_or_insert_with(read).iter().any(|(_, other)| writes(other));
                }
                Kind::Derived if std::mem::take(&mut is_doubtful) && Rule::Sources.holds() => {
                    self.queue.suspect(&effect.key, Cause::Unlogged, cx);
                }
                // The other replicas may ask for this value, and no other one is better.
                Kind::Derived
                    if self.queue.get(&effect.key).is_some_and(|own| own.is_wanted() && own.staleness.is_none()) =>
                {
                    self.queue.on_new_value(&effect.key, Exit::Overwritten, cx);
                }
                _ => {}
            }
        }
    }
}
