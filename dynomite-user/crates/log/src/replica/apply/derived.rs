//! Derived effects, which compute a key from other keys. Such an effect merges as an overwrite of its destination, but has its
//! origin's result only while the sources are as they were there. Otherwise a replica executes it as well as it can, lacks the
//! destination, and so gets the origin's value.
//!
//! For the same reason a derived effect is never repeated: a late flush spares its destination, and a copy that lacks it is useless.

use std::collections::BTreeSet;

use bytes::Bytes;
use dynomite_protocol::Database;

use super::steps::Step;
use super::{Applier, concerns, is_remote, mismatch};
use crate::base::rules::Rule;
use crate::context::Context;
use crate::merge::Merged;
use crate::model::effect::{Effect, Head, Kind, derived};
use crate::model::entry::Entry;
use crate::model::position::Vector;
use crate::model::trouble::Trouble;
use crate::repair::key::Cause;
use crate::replica::batches::flight::Flight;
use crate::transport::view::View;

impl Applier<'_> {
    /// Adds the probes of a derived effect, with which `merged` begins unless a later write has overwritten its key.
    /// `is_concurrent`: the window has applied entries that this one has not seen.
    pub fn plan_sources(
        &self,
        (entry, is_concurrent): (&Entry, bool),
        sources: &[Effect],
        merged: &mut Merged,
        flight: &mut Flight,
        view: &View,
    ) {
        let Some((effect, _)) = merged.effects.first_mut() else { return };
        for Effect { head, database, key, command } in sources {
            flight.push_insertions_of(key);
            flight.batch.select(*database);
            flight.batch.push(command);
            flight.steps.push(Step::Source { key: key.clone(), there: head.probe, destination: effect.key.clone() });
        }
        // A key that the rebuild has not listed yet is wrong, although it is not dirty.
        let is_scanning = self.state.phase.is_scanning();
        if is_scanning || sources.iter().any(|source| self.may_have_changed((entry, is_concurrent), source, view)) {
            derived::keep_source(effect);
            merged.setting.is_concurrent = true;
            flight.steps.push(Step::Raise(
                effect.key.clone(),
                if is_scanning { Cause::WrongValue } else { mismatch(is_remote(entry, view)) },
            ));
        }
    }

    fn may_have_changed(&self, (entry, is_concurrent): (&Entry, bool), source: &Effect, view: &View) -> bool {
        // Another part of a divided shard may be at any position of the log.
        let is_own = view.is_in_range(&source.key) || view.is_alone && entry.shard == view.tokens.id();
        let is_written = is_concurrent && self.window.has_concurrent(entry, source);
        (!is_own || is_written || self.state.meets_dropped(entry, &source.key)) && Rule::Sources.holds()
    }

    /// Returns the keys of the selected databases that applied effects with later stamps than a flush have computed.
    pub fn derived_after(
        &self,
        flush: &Entry,
        reached: &Vector,
        selects: impl Fn(Database) -> bool,
        view: &View,
    ) -> BTreeSet<Bytes> {
        let is_derived = |effect: &Effect| effect.head.kind == Kind::Derived && selects(effect.database);
        let mut later = self.state.effects_between(&flush.seen, reached, is_derived);
        later.retain(|(other, effect)| {
            other.stamp() > flush.stamp() && concerns(other, effect, view) && Rule::Spare.holds()
        });
        later.into_iter().map(|(_, effect)| effect.key).collect()
    }

    /// A replay keeps a source alive beyond its deadline, until the last effect that reads it.
    pub fn end_source(
        &mut self,
        (entry, is_concurrent): (&Entry, bool),
        source: &Effect,
        flight: &mut Flight,
        view: &View,
    ) {
        if !self.may_be_kept_alive(entry, source.head, view) || entry.shard != view.tokens.id() {
            return;
        }
        let head = Head { deadline: Some(source.head.probe.cast_unsigned()), ..source.head };
        if self.is_replaced_later(entry, &Effect { head, ..source.clone() }, &flight.applied, view) {
            return;
        }
        if self.may_have_changed((entry, is_concurrent), source, view) {
            return flight.steps.push(Step::Raise(source.key.clone(), mismatch(is_remote(entry, view))));
        }
        let bare = flight.batch.select_for(&source.key);
        flight.batch.push_words(&[b"PEXPIREAT", bare, source.head.probe.to_string().as_bytes()]);
        flight.steps.push(Step::Ignored);
    }

    /// The replies of a batch are checked in order, so the table says whether the source was dirty when it was read.
    pub fn on_source(&mut self, key: &[u8], (here, there): (i64, i64), destination: &[u8], cx: &mut Context) {
        self.repair.queue.on_overwrite(destination, &mut cx.out.records);
        let trouble = self.repair.queue.trouble(key).or((here.min(0) != there.min(0)).then_some(Trouble::Lacks));
        if let Some(trouble) = trouble.filter(|_| Rule::Sources.holds()) {
            self.repair.queue.suspect(destination, Cause::of(trouble.max(Trouble::Lacks)), cx);
        }
    }
}

/// The own database may have a key of another program, so a key waits there under a reserved name.
fn parked(at: usize, view: &View) -> Vec<u8> {
    view.settings.own_key(&format!("spared:{at}")).into_bytes()
}

impl Flight {
    /// Moves keys into the writer's own database, where no flush reaches them. No value is copied.
    pub fn park(&mut self, keys: &BTreeSet<Bytes>, view: &View) {
        for (at, key) in keys.iter().enumerate() {
            let (bare, own) = (self.batch.select_for(key), view.settings.own_database().to_string());
            self.batch.push_words(&[b"RENAME", bare, &parked(at, view)]);
            self.batch.push_words(&[b"MOVE", &parked(at, view), own.as_bytes()]);
            self.steps
                .extend([Step::Ignored, Step::Effect { key: key.clone(), is_concurrent: false, overwrites: false }]);
        }
    }

    /// Undoes `park`, in the same batch.
    pub fn take_back(&mut self, keys: &BTreeSet<Bytes>, cx: &Context) {
        for (at, key) in keys.iter().enumerate() {
            let home = cx.settings.databases.at_datastore(Database::of_name(key).0).to_string();
            let (bare, first) = (self.batch.select_for(key), self.batch.count());
            self.batch
                .in_own_database(&cx.names, |batch| batch.push_words(&[b"MOVE", &parked(at, cx), home.as_bytes()]));
            self.batch.push_words(&[b"RENAME", &parked(at, cx), bare]);
            self.steps.extend((first..self.batch.count()).map(|_| Step::Ignored));
        }
    }
}
