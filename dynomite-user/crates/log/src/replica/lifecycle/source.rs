//! Finds the source for a datastore that needs keys, by the rule of `identity`. The datastore itself may turn out to be the source.
//!
//! If no replica is complete, the replicas wait until all are up. The one with the most entries, or else with the most keys, then
//! becomes the source. A history that includes all others has the most entries. If a datastore lacks entries that the log has
//! dropped, only its dropped entries count. A cache at `dc_one` waits only for a while.
//!
//! Empty replicas begin a cluster without a late one. Until the first write, its keys still become those of the cluster.
//! A node with several shards is late for all of them if it is for one: the marker of one shard disowns the keys of the others.

use std::time::Duration;

use dynomite_base::Moment;

use super::recovery::report_repeated_flush;
use crate::base::rules::{Rule, invariant};
use crate::context::Context;
use crate::model::checkpoint::Reloads;
use crate::model::marker::Marker;
use crate::model::position::{GENERATION, NodeId, Origin, Vector};
use crate::repair::queue::Exit;
use crate::replica::Replica;
use crate::replica::cache::expects_direct_flushes;
use crate::state::phase::{Doubt, SUPPLY_TIME, Stage};
use crate::state::standing::{Standing, score};
use crate::state::witnesses::unheard_neighbours;
use crate::storage::record::Record;
use crate::transport::message::ReplicaReport;
use crate::transport::peers::HEARD_FOR;
use crate::transport::view::View;

/// A datastore with foreign keys is examined again so often.
const FOREIGN_PERIOD: Duration = Duration::from_secs(1);
/// A datastore becomes the source when it has been the best one for so long. A score changes with a new connection, and two
/// replicas that each go by an older report of the other one would both become the source.
const BEST_TIME: Duration = HEARD_FOR;

impl Replica {
    pub fn find_source(&mut self, cx: &mut Context) {
        let has_sources = cx.sources().next().is_some();
        let (is_late, has_marker) = (self.state.is_late(cx), self.state.phase.survey().marker.is_some());
        let best_since =
            self.state.phase.seeking_mut().and_then(|seeking| seeking.is_best_since.take()).unwrap_or(cx.now);
        self.state.identity.keep_plain_keys(false);
        // With a marker the keys are those of a rebuild.
        // The items of a cache are not worth an operator's decision.
        let gives_way = cx.settings.has_memcached() && has_sources && (is_late || !cx.settings.adopts_keys);
        if is_late && has_marker || gives_way {
            self.state.identity.disown_keys();
        }
        let may_give_keys = cx.settings.adopts_keys && !is_late && !cx.has_late_keys;
        if has_sources && self.state.may_be_adopted(cx) {
            self.adopt_if_due(best_since, cx);
        } else if self.state.identity.has_own_keys() && !has_marker && !may_give_keys {
            self.state.phase.enter(Stage::Foreign);
            cx.out.closes_datastore |= cx.now.since(self.state.phase.survey().since) >= FOREIGN_PERIOD;
        } else if has_sources {
            self.compare_with_sources(best_since, cx);
        } else {
            self.state.phase.go_on_seeking(false, cx);
            self.begin_if_best(best_since, cx);
        }
    }

    fn compare_with_sources(&mut self, best_since: Moment, cx: &mut Context) {
        let (logged, mut available) = (self.state.log.logged(), Vector::default());
        cx.reachable().for_each(|(_, report)| available.join(&report.logged));
        available.meet(&self.state.phase.survey().marker.as_ref().map_or_default(Marker::reached));
        // The comparison needs a log that has everything of the datastore's history that any other log has.
        let is_usable = |report: &ReplicaReport| {
            report.applied.includes(self.state.log.floor())
                && logged.includes(&report.floor)
                && logged.includes(&available)
        };
        let usable = cx.sources().filter(|(_, report)| is_usable(report));
        let source = usable.min_by_key(|(_, report)| report.history.ahead_until);
        let source = source.map(|(one, report)| (one.id, report.applied.clone()));
        let Some((source, applied)) = source else {
            if !matches!(self.state.phase.stage(), Stage::Seeking(_) | Stage::SetAside(_)) {
                self.state.phase.enter(Stage::seeking());
            }
            return;
        };
        let standing = self.state.judge(cx);
        let loses_entry = matches!(standing, Standing::LosesLastEntry);
        let unlogged = match standing {
            Standing::Included | Standing::LosesLastEntry => None,
            Standing::Mergeable(unlogged) => Some(unlogged),
            Standing::Ahead => {
                if self.is_due_to_prevail(best_since, cx) {
                    tracing::warn!("this datastore has writes that no other replica has, so they are rebuilt from it");
                    self.become_source(Vector::default(), Vec::new(), cx);
                }
                return;
            }
            Standing::Diverged(_) if cx.settings.has_memcached() => {
                if self.is_due_to_prevail(best_since, cx) {
                    tracing::warn!(
                        "the writes of this memcached and of the others cannot be merged, so a shard is emptied"
                    );
                    self.forget_stale_keys();
                    self.become_source(self.state.log.logged().clone(), Vec::new(), cx);
                    self.flush_in_doubt(cx);
                }
                return;
            }
            Standing::Diverged(history) => {
                let (marker, log) = (&self.state.phase.survey().marker, &self.state.log);
                tracing::trace!("{marker:?} does not fit a log from {:?} to {:?}", log.floor(), log.logged());
                return self.state.phase.set_aside(history, cx);
            }
        };
        self.state.phase.go_on_seeking(false, cx);
        if cx.members.is_owner(cx.id) && !expects_direct_flushes(cx) {
            self.state.identity.keep_plain_keys(self.state.may_have_plain_keys(cx));
            let has_deleted_keys = unlogged.is_none()
                && self.state.phase.claim().is_some()
                && self.audit.has_far_more_keys_than(source, cx);
            self.begin_rebuild(source, applied, unlogged, cx);
            if has_deleted_keys && self.state.phase.is_rebuilding() {
                report_repeated_flush(cx);
            }
        }
        if loses_entry && self.state.phase.is_rebuilding() {
            #[cfg(feature = "testing")]
            crate::base::coverage::COVERAGE.with_borrow_mut(|coverage| {
                coverage.given_up.extend(self.state.phase.survey().marker.as_ref().map(Marker::encode));
            });
            self.repair.losses.report_loss(
                1,
                "only this datastore had them, and it has missed more than the other logs hold",
                cx,
            );
        }
    }

    /// A write that overtakes this step is applied to the adopted keys.
    fn adopt_if_due(&mut self, best_since: Moment, cx: &mut Context) {
        let has_all_entries = cx.reachable().all(|(_, report)| self.state.log.logged().includes(&report.logged));
        if self.is_due_to_prevail(best_since, cx) && has_all_entries {
            let keys = self.state.phase.survey().keys;
            tracing::warn!("the cluster has taken no write, so it adopts the {keys} keys of this datastore");
            self.become_source(Vector::default(), Vec::new(), cx);
        }
    }

    /// The datastore has writes that no log has. Returns true if it must become the source now.
    fn is_due_to_prevail(&mut self, best_since: Moment, view: &View) -> bool {
        self.state.phase.go_on_seeking(true, view);
        // A replica that has just returned may have the entries as proposals, which its election commits.
        self.state.is_furthest_ahead(view)
            && self.state.phase.go_on_as_best(best_since, view) >= view.extended(SUPPLY_TIME)
            && !self.session.is_busy()
    }

    /// No replica is complete. This one begins a cluster, or becomes the source because no other one has better data.
    fn begin_if_best(&mut self, best_since: Moment, cx: &mut Context) {
        if !cx.members.is_replica(cx.id) {
            return;
        }
        // The marker of a flushed datastore still names all entries.
        if self.audit.is_outnumbered(cx) {
            self.state.phase.on_shortfall();
        }
        let score_of = |id| match id == cx.id {
            true => score(self.state.phase.content(self.state.log.floor())),
            false => cx.peers.report(id, cx.now).and_then(|report| score(report.content)),
        };
        let scores: Vec<_> = cx.members.replicas().map(|member| (score_of(member.id), member.id)).collect();
        // A new cluster applies its whole log, which would undo a direct flush.
        let is_new = !expects_direct_flushes(cx)
            && self.state.log.floor().is_empty()
            && scores.iter().all(|(score, _)| score.is_none_or(|score| score == (0, 0)));
        let is_first_heard = scores.iter().find(|(score, _)| score.is_some()).is_some_and(|(_, id)| *id == cx.id);
        // A node that is not heard counts as new after a while, unless it is known to have had the log.
        let is_old = |id: &NodeId| cx.peers.knows_absent_neighbour(*id) || *id == cx.id && cx.misses_neighbour;
        let awaits_holder = cx.others().any(|member| !member.is_owner && cx.peers.report(member.id, cx.now).is_none());
        let is_patient = is_new && (awaits_holder || cx.ring.rack().iter().any(is_old));
        let has_waited =
            cx.now.since(self.state.phase.survey().since) >= cx.settings.alone_time && !is_patient && cx.is_willing;
        // If all racks have new owners, the previous owner in this rack is the one that has the keys.
        let is_witnessed = has_waited || unheard_neighbours(cx).next().is_none();
        let unheard: Vec<NodeId> = scores.iter().filter(|(score, _)| score.is_none()).map(|(_, id)| *id).collect();
        let is_best = scores.iter().rev().max_by_key(|(score, _)| *score).is_some_and(|(_, id)| *id == cx.id);
        let has_history = self.state.phase.survey().marker.is_some()
            || cx
                .reachable()
                .map(|(_, one)| &one.logged)
                .chain([self.state.log.logged()])
                .any(|logged| !logged.is_empty());
        // Whichever datastore becomes the source keeps its void writes, and this replica then gets them with its keys.
        if has_history && !is_new && unheard.is_empty() {
            cx.calls.on_void_kept(None, cx.now);
        }
        let wait = if unheard.is_empty() {
            // A large value keeps the reports current for longer.
            let time = if is_new || scores.len() == 1 { Duration::ZERO } else { cx.extended(BEST_TIME) };
            (is_best && is_witnessed).then_some(time)
        } else if is_new && self.state.log.logged().is_empty() {
            (is_first_heard && has_waited).then_some(Duration::ZERO)
        } else if is_best && cx.is_willing {
            self.state.wait_for_absent(&unheard, cx)
        } else {
            None
        };
        let Some(wait) = wait else { return };
        // While the connection closes, the survey may still have a marker that the datastore has lost.
        if cx.out.closes_datastore || self.state.phase.go_on_as_best(best_since, cx) < wait || self.session.is_busy() {
            return;
        }
        tracing::debug!(
            "becomes the source by the entries and keys of the replicas: {:?}",
            scores.iter().map(|(score, id)| (cx.ring.name(*id).to_string(), score)).collect::<Vec<_>>()
        );
        if !is_new && !unheard.is_empty() && self.state.has_only_lost_log() {
            tracing::warn!("no complete replica is reachable, so this node goes on with the items of its memcached");
            return self.become_source(Vector::default(), unheard, cx);
        }
        if cx.settings.has_memcached() && !is_new && has_history {
            tracing::warn!("no replica is complete, so the items of a shard are deleted, because they may be outdated");
            self.forget_stale_keys();
            self.become_source(Vector::default(), unheard, cx);
            return self.flush_in_doubt(cx);
        }
        self.repair.losses.report_damage(&self.report(cx), cx);
        if is_new {
            self.found(unheard, cx);
        } else {
            let keys = self.state.phase.survey().keys;
            tracing::warn!("no replica is complete, so the others are rebuilt from the {keys} keys of this datastore");
            self.repair.losses.report_gap(&self.state, cx);
            let skipped = match self.state.phase.survey().unmarked.doubt {
                Some(Doubt::MayBeAhead) => self.state.log.logged().clone(),
                Some(Doubt::MayBeBehind) | None => Vector::default(),
            };
            self.become_source(skipped, unheard, cx);
        }
    }

    /// Lets the log go on from the datastore as it is. The datastore also stands for the entries of `given_up`.
    fn become_source(&mut self, given_up: Vector, unheard: Vec<NodeId>, cx: &mut Context) {
        invariant!(self.state.phase.is_without_source(), "a datastore that is being rebuilt is no source");
        let survey = self.state.phase.survey();
        let (mut had, executed) = match &survey.marker {
            Some(marker) => (marker.applied.clone(), marker.executed),
            None => (survey.unmarked.entries.clone(), self.state.speculation.executed()),
        };
        // A former leader's datastore also has its last decisions, which other logs would deliver again.
        if let Some(last) = executed {
            let is_void =
                |number: &u64| self.state.log.get(last.stream, *number).is_some_and(|one| !last.includes(one));
            let first_void = (had.get(last.stream) + 1..=last.number).find(is_void);
            had.raise(last.stream, first_void.map_or(last.number, |number| number - 1));
        }
        if self.state.log.floor().get(GENERATION) > 0 {
            had.set(GENERATION, 0);
        }
        // The log keeps the entries that it has, because concurrent ones are merged by their stamps.
        let mut floor = had.filtered(|origin, last| last > self.state.log.logged().get(origin));
        floor.join(&given_up);
        // The other side of an outage may have writes that only the reduced stamps can merge. Those stamps still describe a
        // datastore without a gap or unlogged writes. A complete replica would use them to avoid its rebuild.
        let is_described = floor.is_empty() && had.includes(self.state.log.floor());
        let are_all_rebuilt = unheard.is_empty() && cx.sources().next().is_none();
        // An entry that no log has stands for these keys. So every other replica sees that it needs a rebuild.
        floor.set(Origin::random(&mut cx.random), 1);
        if self.state.log.reduced.is_active() && is_described && are_all_rebuilt && Rule::SourceStamps.holds() {
            self.pass_entries(&floor, cx);
            self.state.log.reduced.forget_files(&floor);
            self.files.record_state(&self.state, self.state.log.floor().clone(), cx);
            self.files.begin_soon();
        } else {
            self.skip_to(&floor, cx);
        }
        self.state.applied.join(&floor);
        self.state.applied.join(&had);
        self.state.identity.set_unlogged(None);
        cx.calls.on_void_kept(None, cx.now);
        self.found(unheard, cx);
    }

    fn found(&mut self, unheard: Vec<NodeId>, cx: &mut Context) {
        self.state.identity.found(cx.reachable().map(|(_, report)| report.origin).collect(), unheard);
        if let stale @ 1.. = self.repair.queue.stale().len() {
            self.repair.losses.report_loss(
                stale as u64,
                "no datastore has them, and the logs have only their keys",
                cx,
            );
        }
        self.forget_stale_keys();
        // The other replicas get these keys, so none can show what a flush has deleted.
        self.audit.flushes.forget_suspects();
        self.repair.queue.retain(|_| false, Exit::Founded, &mut cx.out.records);
        self.become_whole(cx);
    }

    /// Returns true if the log of another side prevails over this one.
    pub fn is_outvoted(&self, view: &View) -> bool {
        !self.rivals.is_empty() && self.rivals.winner(|| self.report(view), view).is_some()
    }

    /// Returns the floor of the log that must replace this one, once the datastore has all that this one can give it.
    pub fn next_log(&self, view: &View) -> Option<Vector> {
        let winner = self.rivals.winner(|| self.report(view), view)?;
        let is_current = !self.state.phase.is_whole() || self.state.applied == *self.state.log.logged();
        (self.session.is_idle() && is_current && !self.state.phase.is_deleting()).then(|| winner.floor.clone())
    }

    /// An operator wants this replica's keys to stay, and those of diverged replicas replaced. Returns false if there are none.
    ///
    /// A replica that waits for a reload which keeps failing gives up its checkpoint instead.
    pub fn order_to_prevail(&mut self, cx: &mut Context) -> bool {
        if self.wants_reload() && cx.reloads == Reloads::Blocked {
            self.forget_checkpoint();
            return true;
        }
        let set_aside = cx.reachable().filter_map(|(_, report)| report.history.set_aside.as_ref());
        let mut given_up = Vector::default();
        set_aside.chain(self.rivals.lasting(cx).map(|(_, report)| &report.logged)).for_each(|one| given_up.join(one));
        let is_set_aside = matches!(self.state.phase.stage(), Stage::SetAside(_));
        let supersedes = !given_up.is_empty() && (is_set_aside || self.state.phase.is_whole());
        if supersedes {
            self.state.identity.supersede(&given_up);
            cx.record(&Record::Parent(self.state.identity.parent().clone()));
        }
        if is_set_aside {
            self.become_source(self.state.log.logged().clone(), Vec::new(), cx);
        }
        is_set_aside || supersedes
    }
}
