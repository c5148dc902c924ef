//! Drops entries: those that every replica has applied and synced, and those that `reduction` has no other way to get rid of.
//!
//! The latter are entries that this datastore has not applied in time.
//! They are dropped only if a majority has applied them, so they are part of the data from which other replicas are rebuilt.

use std::time::Duration;

use dynomite_base::Moment;

use crate::base::rules::{Rule, invariant};
use crate::context::Context;
use crate::model::position::Vector;
use crate::repair::resync::ResyncCause;
use crate::replica::Replica;
use crate::state::ReplicaState;
use crate::transport::message::Content;

/// Until its oldest entry is so old, a full log only slows its writers down.
const OVERFLOW_AFTER: Duration = Duration::from_secs(2);
/// Beyond this size only the files keep the stable entries for `Settings::retention`.
const RETAINED_BYTES_MAX: usize = 4 << 20;

/// The reports of all replicas at one moment.
#[derive(Clone)]
pub struct Stability {
    at: Moment,
    /// The entries that all had applied.
    everywhere: Vector,
    /// The entries that this replica had applied, or another one had logged. No other entry is concurrent with
    /// those of `everywhere`.
    anywhere: Vector,
}

impl Replica {
    pub fn truncate(&mut self, cx: &mut Context) {
        if !cx.members.is_replica(cx.id) {
            return;
        }
        if self.state.may_be_replaced(cx) {
            return self.follow_floors(cx);
        }
        let (mut everywhere, mut anywhere) = (self.markers.stored().clone(), self.state.applied.clone());
        everywhere.meet(&self.state.applied);
        for member in cx.others().filter(|_| Rule::Stability.holds()) {
            let Some(report) = cx.peers.last_report(member.id) else {
                everywhere = Vector::default();
                continue;
            };
            everywhere.meet(&report.applied);
            // A replica needs the entries again that a power failure takes from its files.
            everywhere.meet(if Rule::SyncedFloor.holds() { report.durable() } else { &report.logged });
            // A datastore that has lost data may get the entries of others again before the concurrent ones of its own replica.
            anywhere.join(&report.logged);
        }
        self.repair.hold_back(&mut everywhere);
        if (!self.state.log.floor().includes(&everywhere) || self.state.log.reduced.is_active())
            && self.stabilities.back().is_none_or(|last| last.everywhere != everywhere)
        {
            self.stabilities.push_back(Stability { at: cx.now, everywhere: everywhere.clone(), anywhere });
        }
        let mut retained = self.state.log.floor().clone();
        if self.state.rewind.is_some() {
            retained.meet(&self.state.applied);
        }
        self.state.log.archive.retain_from(&retained, cx);
        self.pin_files(cx);
        let archive = &self.state.log.archive;
        if !archive.ancestors.all().is_empty() && !archive.needs_ancestors(&retained, &self.state.applied) {
            self.files.begin_soon();
        }
        let is_large = self.state.log.memory() > RETAINED_BYTES_MAX.min(cx.bytes_max / 2);
        let retention = if is_large { Duration::ZERO } else { cx.settings.retention };
        let is_due = |one: &Stability| cx.now.since(one.at) >= retention && self.state.applied.includes(&one.anywhere);
        if let Some(at) = self.stabilities.iter().rposition(is_due)
            && let Some(mut stability) = self.stabilities.drain(..=at).next_back()
        {
            stability.everywhere.meet(&everywhere);
            invariant!(
                self.markers.stored().includes(&stability.everywhere),
                "a stable entry is dropped only after the marker has it"
            );
            self.state.log.store.drop_to(&stability.everywhere);
            self.state.log.reduced.on_stable(&stability.everywhere, self.state.log.store.floor());
        }
        let oldest = self.state.log.waiting_since(self.state.log.floor());
        if !self.state.log.overflows(self.paces_fetches(cx), cx) {
            return;
        }
        if oldest.is_some_and(|since| cx.now.since(since) >= OVERFLOW_AFTER) {
            return self.overflow(&self.state.log.logged().clone(), cx);
        }
        let mut stable = self.markers.stored().clone();
        stable.meet(&self.state.applied);
        self.repair.hold_back(&mut stable);
        if let Some(stable) = self.state.stable_without_absent(stable, cx) {
            self.overflow(&stable, cx);
        }
    }

    /// Other replicas may go on to take writes, so at the limit this one drops the same entries.
    fn follow_floors(&mut self, cx: &mut Context) {
        if self.state.log.overflows(self.paces_fetches(cx), cx) {
            let mut dropped = Vector::default();
            cx.reachable().for_each(|(_, report)| dropped.join(&report.floor));
            self.overflow(&dropped, cx);
        }
    }

    fn overflow(&mut self, at_most: &Vector, cx: &mut Context) {
        let nothing = Vector::default();
        // A replica that lacks dropped entries will be rebuilt, so its data replace no entry.
        let applied_at = |id| match cx.peers.last_report(id) {
            _ if id == cx.id && self.state.phase.is_whole() => &self.state.applied,
            Some(one)
                if one.content == Content::Whole
                    && one.logged.includes(self.state.log.floor())
                    && !one.history.has_stale_keys =>
            {
                &one.applied
            }
            _ => &nothing,
        };
        let vectors: Vec<&Vector> = cx.members.replicas().map(|member| applied_at(member.id)).collect();
        let (mut floor, mut bytes) = (self.state.log.floor().clone(), self.state.log.bytes());
        for entry in self.state.log.beyond(self.state.log.floor()) {
            let holders = 2 * vectors.iter().filter(|applied| entry.is_within(applied)).count();
            // The first replica breaks the tie between two halves.
            let has_majority = holders > vectors.len() || holders == vectors.len() && entry.is_within(vectors[0]);
            if bytes < cx.bytes_max / 4 * 3 {
                break;
            }
            if has_majority && entry.is_within(at_most) && floor.includes(&entry.seen) {
                floor.set(entry.origin, entry.number);
                bytes -= entry.bytes();
            }
        }
        let ReplicaState { log, phase, applied, .. } = &self.state;
        let may_rewind = phase.is_whole() && log.archive.reaches(applied);
        if !applied.includes(&floor) && !may_rewind {
            self.require_full_resync(ResyncCause::Overflow, cx);
            self.start_rebuild_over();
        }
        self.reduce_to(&floor, cx);
        self.rewind_if_behind(cx);
    }
}
