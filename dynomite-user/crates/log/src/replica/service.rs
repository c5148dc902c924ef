//! Says how well a replica can serve, and when it may stop. `obstacle` is the only place that decides the former.

use std::time::Duration;

use super::Replica;
use super::apply::flush::Listing;
use super::apply::is_remote;
use crate::base::rules::Rule;
use crate::context::status::{Inflow, Obstacle, PeerLag, Status};
use crate::model::fault::Fault;
use crate::model::members::Member;
use crate::model::position::{GENERATION, Origin, Vector};
use crate::state::ReplicaState;
use crate::state::phase::{Seeking, Stage, Stop};
use crate::storage::log::room_for_keys;
use crate::transport::message::{Content, Fitness, History, ReplicaReport};
use crate::transport::view::View;

/// A leader hands over if another replica has applied an entry that its own datastore has lacked for so long.
const LAG_MAX: Duration = Duration::from_secs(1);

impl Replica {
    /// Returns why the datastore cannot serve all calls, and which ones it can execute all the same.
    pub fn obstacle(&self, view: &View) -> Option<(&str, Fitness)> {
        if let Some(why) = self.reload_obstacle(view) {
            return Some((why, Fitness::Unable));
        }
        let Some(why) = self.session.obstacle(view.now) else { return self.obstacle_of_data(view) };
        let serves_reads = self.session.write_error(view.now).is_some()
            && self.obstacle_of_data(view).is_none()
            && self.state.is_last_resort(view);
        Some((why, if serves_reads { Fitness::ReadOnly } else { Fitness::Unable }))
    }

    /// Returns the kind of the obstacle.
    pub fn fault(&self, view: &View) -> Option<Fault> {
        Some(match self.obstacle(view)? {
            (_, Fitness::ReadOnly) => Fault::ReadOnly,
            _ if self.reload_obstacle(view).is_some() => Fault::DatastoreUnfit,
            _ if self.session.is_refused() && self.session.is_established() => Fault::DatastoreRefuses,
            _ if self.session.obstacle(view.now).is_some() => Fault::DatastoreDown,
            _ => Fault::DatastoreUnfit,
        })
    }

    /// Returns the words for the obstacle.
    pub fn why_unable(&self, view: &View) -> Option<&str> {
        self.obstacle(view).map(|(why, _)| why)
    }

    fn obstacle_of_data(&self, view: &View) -> Option<(&str, Fitness)> {
        let is_outvoted = || self.is_outvoted(view).then_some(Status::DIVERGED);
        if let Some(why) = self.state.phase.obstacle().or_else(is_outvoted) {
            Some((why, Fitness::Unable))
        } else if self.state.rewind.is_some() {
            Some(("the datastore is catching up from the files of the log", Fitness::Unable))
        } else if view.defers_to_clock() {
            Some(("this host's clock differs from those of the other replicas", Fitness::Unable))
        } else if self.flushes.is_found() {
            Some(("another client has flushed the datastore", Fitness::Unable))
        } else if self.listing.as_ref().is_some_and(Listing::is_stalled) {
            Some(("a flush waits for memcached to list its keys, because it forbids flush_all (-F)", Fitness::Unable))
        } else if self.repair.queue.has_tainted() {
            Some(("keys are being copied from another replica", Fitness::Behind))
        } else {
            (self.streams.is_catching_up() || self.is_searching())
                .then_some(("the datastore is catching up", Fitness::Behind))
        }
    }

    /// Returns true if the datastore serves reads, and its error for writes is the best reply that a client can get.
    pub fn is_read_only(&self, view: &View) -> bool {
        matches!(self.obstacle(view), Some((_, Fitness::ReadOnly)))
    }

    pub fn is_readable(&self, view: &View) -> bool {
        self.obstacle(view).is_none_or(|(_, fitness)| fitness == Fitness::ReadOnly)
    }

    pub fn fitness(&self, view: &View) -> Fitness {
        let best = match view.members.replicas().find(|member| member.id == view.id).filter(|_| view.is_willing) {
            Some(Member { is_owner: true, .. }) => Fitness::Fit,
            Some(_) => Fitness::Behind,
            None => Fitness::Unable,
        };
        self.obstacle(view).map_or(best, |(_, fitness)| fitness.min(best))
    }

    /// Returns true if calls that follow a write of their client would get on faster at another replica.
    pub fn lags(&self, view: &View) -> bool {
        if view.now < self.session.transfer_ends_at && Rule::Progress.holds() {
            return false;
        }
        // A flush in steps takes as long at each replica, and so would a script or a pass through the files.
        let runs_script = self.session.flight().is_some_and(|flight| flight.scripts.is_some());
        if self.listing.is_some() || runs_script || self.recall.walk().is_some() {
            return false;
        }
        let ReplicaState { log, applied, speculation, .. } = &self.state;
        let is_old = |age: Duration| age >= view.extended(LAG_MAX);
        if !log.waiting_since(applied).is_some_and(|since| is_old(view.now.since(since))) {
            return false;
        }
        // No call waits for the backlog of another datacenter, but a successor would have to apply the decisions behind it.
        let mut passed = applied.clone();
        for (origin, last) in log.logged().iter() {
            if log.get(origin, applied.get(origin) + 1).is_some_and(|next| is_remote(next, view)) {
                passed.raise(origin, last);
            }
        }
        // The leader's own decisions count as applied only with the next batch, but its datastore has them.
        let oldest = log.beyond(&passed).find(|entry| !speculation.includes(entry));
        let oldest = oldest.filter(|entry| is_old(log.age_of(entry, view.now)));
        let mut near = view.members.group().filter_map(|id| view.peers.report(id, view.now));
        oldest.is_some_and(|entry| {
            near.any(|report| entry.is_within(&report.applied) && report.applied.includes(&self.state.applied))
        })
    }

    /// Returns true while timers may have something to do between two reports.
    pub fn is_unsettled(&self, view: &View) -> bool {
        self.state.election.leader(view).is_none()
            || !self.repair.queue.is_empty()
            || self.state.log.is_reducing()
            || self.fitness(view) != Fitness::Fit
    }

    pub fn report(&self, view: &View) -> ReplicaReport {
        let set_aside =
            if let Stage::SetAside(history) = self.state.phase.stage() { Some(history.clone()) } else { None };
        let is_known = self.state.phase.is_whole() || self.session.is_established();
        let wants_keys = self.repair.queue.wants_any() || self.repair.queue.stale().wants_any();
        let needs_more = self.feed.is_fetching() || wants_keys || !self.state.phase.is_whole();
        ReplicaReport {
            origin: self.state.election.origin(),
            logged: self.state.log.logged().clone(),
            applied: self.state.applied.clone(),
            floor: self.state.log.floor().clone(),
            voted: self.state.election.voted(),
            is_leader: self.state.election.led_term().is_some(),
            is_owner: view.members.is_owner(view.id),
            content: if is_known { self.state.phase.content(self.state.log.floor()) } else { Content::Unknown },
            founders: self.state.identity.founders().to_vec(),
            synced: Some(self.durable()).filter(|synced| *synced != self.state.log.logged()).cloned(),
            saving: self.reported_saving(view),
            history: History {
                stream: self.state.stream.origin(),
                parent: self.state.identity.parent().clone(),
                set_aside,
                reserved: Vector::default(),
                clock: None,
                keys: self.flushes.keys(),
                loss: self.repair.losses.loss(view),
                files: self.state.log.archive.state(),
                offer: self.state.log.offer(),
                is_listing: self.repair.bridge.is_listing(),
                has_stale_keys: !self.repair.queue.stale().is_empty() || self.repair.bridge.due_flush().is_some(),
                is_fed_from_afar: self.feed.is_fed_from_afar(view.now) && needs_more,
                ahead_until: view.clocks.ahead_until(),
                lead_rank: view.lead_rank(),
            },
        }
    }

    fn inflow(&self, view: &View) -> Inflow {
        let ReplicaState { log, rewind, applied, phase, .. } = &self.state;
        let is_fed = self.feed.is_fetching() || self.repair.bridge.is_listing() || view.has_forerunner();
        let is_catching_up = self.streams.is_catching_up() || is_fed || rewind.is_some();
        let mut available = log.logged().clone();
        for (_, report) in view.reachable() {
            available.join(&report.logged);
        }
        // The generation is a time, and counts no entries.
        let entries = |vector: &Vector| vector.filtered(|origin, _| origin != GENERATION);
        let mut rebuild_keys = None;
        if matches!(phase.stage(), Stage::Rebuilding(_) | Stage::Seeking(Seeking { backlog: Some(_), .. })) {
            // A source's count is scaled to the whole ring. Keys that it no longer owns can only raise that count.
            let of_ring = view.sources().map(|(_, report)| report.history.keys.total()).min();
            rebuild_keys = of_ring.map(|keys| ((u128::from(keys) * u128::from(view.tokens.size())) >> 32) as u64);
        }
        Inflow {
            rebuild_keys,
            is_catching_up: is_catching_up && phase.is_whole(),
            has_forerunner: view.has_forerunner(),
            entries_applied: entries(applied).beyond(&Vector::default()),
            entries_missing: entries(&available).beyond(applied),
        }
    }

    pub fn describe(&self, view: &View) -> Status {
        let lag = |member: &Member| {
            let report = view.peers.last_report(member.id);
            let mut applied = report.map_or_default(|report| report.applied.clone());
            applied.raise(GENERATION, self.state.log.floor().get(GENERATION));
            let lacks_reduced =
                !applied.includes(self.state.log.floor()) || report.is_some_and(|one| one.history.has_stale_keys);
            let since = self
                .state
                .log
                .reduced_since()
                .filter(|_| lacks_reduced)
                .or_else(|| self.state.log.waiting_since(&applied));
            PeerLag {
                id: member.id,
                is_reachable: view.peers.is_reachable(member.id, view.now),
                clock_difference: view.clocks.difference(member.id),
                entries: self.state.log.logged().beyond(&applied),
                age: since.map_or(Duration::ZERO, |since| view.now.since(since)),
            }
        };
        let why = self.why_unable(view).map(str::to_owned);
        let obstacle = |cause| Obstacle { cause, is_only_behind: self.fitness(view) == Fitness::Behind };
        Status {
            obstacle: why.clone().filter(|_| !self.is_read_only(view)).map(obstacle),
            write_refusal: why.filter(|_| self.is_read_only(view)),
            leader: self.state.election.leader(view),
            shards_led: self.state.election.led_term().iter().count(),
            term: self.state.election.voted().0,
            awaited: self.state.election.awaited(view).into_iter().chain(self.state.awaited_witnesses(view)).collect(),
            reduced_percent: (100 * self.state.log.reduced.bytes()).div_ceil(room_for_keys(view).max(1)) as u64,
            backlog_percent: self.state.log.backlog_percent(view),
            full_in: self.state.log.time_until_full(view),
            has_overflowed: view.others().any(|member| self.state.log.has_dropped_entries_of(member.id, view)),
            is_rebuilding: matches!(self.state.phase.stage(), Stage::Seeking(_) | Stage::Rebuilding(_)),
            restarts_from_save: self.state.log.archive.restarts_from_save() && !view.expects_checkpoints,
            inflow: self.session.obstacle(view.now).is_none().then(|| self.inflow(view)),
            is_full: self.state.log.is_full(view),
            is_relaxed: !self.syncs.is_on(),
            has_slow_disk: view.has_slow_disk,
            has_wrong_clock: view.clocks.is_wrong(),
            has_foreign_keys: self.state.phase.is_foreign(),
            diverged_from: self.rivals.diverged_from(&self.state.phase, view),
            loss: self.repair.losses.loss(view),
            diverged_entries: self.rivals.diverged_entries(&self.state.phase, self.state.log.logged(), view),
            unapplied: self.state.log.logged().beyond(&self.state.applied),
            keys_in_doubt: self.repair.queue.len(),
            keys_stale: self.repair.queue.stale().len(),
            keys_refused: self.repair.queue.count_refused(),
            peers: view.others().map(lag).collect(),
            ..Status::default()
        }
    }

    /// Returns true if a stop would now disturb no other node: this one does not lead, and the others have its entries.
    pub fn may_stop(&self, view: &View) -> bool {
        let has_successor = view.members.group().any(|id| view.peers.fitness(id, view.now) == Fitness::Fit);
        let (mut own, stream): (_, Origin) = (self.state.own_entries(), self.state.election.base().stream);
        if let Some(executed) = self.state.speculation.executed() {
            let last = if executed.stream == stream { executed.number } else { u64::MAX };
            own.raise(stream, last.min(self.state.log.logged().get(stream)));
        }
        let is_needed = self.state.election.led_term().is_some() && has_successor || self.session.flight().is_some();
        !is_needed && view.reachable().all(|(_, report)| report.logged.includes(&own))
    }

    /// Returns true if the shard would lose nothing with this replica.
    pub fn is_drained(&self, view: &View) -> bool {
        let has_own =
            |one: &ReplicaReport| one.logged.includes(&self.state.own_entries()) && !one.history.has_stale_keys;
        self.state.phase.is_deleting()
            || self.may_stop(view) && self.held.is_empty() && view.sources().any(|(_, report)| has_own(report))
    }

    /// Call this while the node closes and has no call in progress.
    pub fn seal_if_due(&mut self, view: &View) {
        if self.state.phase.stop() == Stop::Running && self.may_stop(view) {
            self.state.phase.advance_stop(Stop::Sealing);
        }
    }
}
