//! Collects the facts about a datastore that needs keys, and carries out what `model::recovery` decides.
//!
//! If no replica is complete, the replicas wait until all are up. The one with the most entries, or else with the most keys, is then
//! the furthest. A history that includes all others has the most entries. A cache at `dc_one` waits only for a while.
//!
//! Empty replicas begin a cluster without a late one. Until the first write, its keys still become those of the cluster.
//! A node with several shards is late for all of them if it is for one: the marker of one shard disowns the keys of the others.

use std::time::Duration;

use super::recovery::report_repeated_flush;
use crate::base::rules::{Rule, invariant};
use crate::context::Context;
use crate::model::checkpoint::Reloads;
use crate::model::marker::Marker;
use crate::model::position::{GENERATION, NodeId, Origin, Vector};
use crate::model::recovery::{Action, Facts, Keys, Kind, Others, OwnLog, decide};
use crate::repair::losses::{Finding, find_damage, find_gap};
use crate::repair::queue::Exit;
use crate::replica::Replica;
use crate::replica::cache::expects_direct_flushes;
use crate::state::phase::{SUPPLY_TIME, Stage};
use crate::state::standing::score;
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

/// The terms on which a datastore may become the source.
#[derive(Default)]
struct Lead {
    /// It must have been the furthest one for so long.
    wait: Duration,
    unheard: Vec<NodeId>,
    /// Some replica has had the shard's keys or entries.
    has_history: bool,
    is_new: bool,
    loss: Option<Finding>,
}

impl Replica {
    pub(super) fn facts(&self, log: OwnLog, keys: Keys, others: Others, view: &View) -> Facts {
        let kind = match self.state.eviction.evicts_marker() {
            _ if view.settings.has_memcached() => Kind::Memcached,
            true => Kind::Cache,
            false => Kind::Store,
        };
        Facts { log, keys, others, kind, is_resolved: self.state.phase.is_resolved() }
    }

    pub fn find_source(&mut self, cx: &mut Context) {
        let (has_sources, source) = (cx.sources().next().is_some(), self.usable_source(cx));
        let seeking = self.state.phase.seeking_mut();
        let best_since = seeking.and_then(|one| one.is_best_since.take()).unwrap_or(cx.now);
        let keys = self.examine_keys(source.is_some(), cx);
        let lead = if has_sources { self.lead_over_sources(keys, cx) } else { self.lead_without_source(cx) };
        let others = match &lead {
            _ if source.is_some() => Others::HaveSource,
            Some(Lead { is_new: true, loss: None, .. }) => Others::New,
            Some(lead) if !has_sources => Others::Behind { loses: lead.loss.is_some() },
            _ => Others::Unsettled,
        };
        let action = decide(self.facts(OwnLog::Useless, keys, others, cx));
        match action {
            Action::AwaitImport => {
                self.state.phase.enter(Stage::Foreign);
                cx.out.closes_datastore |= cx.now.since(self.state.phase.survey().since) >= FOREIGN_PERIOD;
                return;
            }
            Action::AwaitResolve if has_sources => {
                return self.state.phase.set_aside(self.state.phase.survey().applied(), cx);
            }
            Action::Wait if has_sources && matches!(self.state.phase.stage(), Stage::SetAside(_)) => return,
            _ => _ = self.state.phase.go_on_seeking(source.is_some() && action != Action::Rebuild, cx),
        }
        if let Some(source) = source.filter(|_| action == Action::Rebuild) {
            return self.rebuild_from(source, cx);
        }
        // While the connection closes, the survey may still have a marker that the datastore has lost.
        let lead =
            lead.filter(|lead| !cx.out.closes_datastore && self.state.phase.go_on_as_best(best_since, cx) >= lead.wait);
        self.state.phase.await_operator(lead.is_some() && action == Action::AwaitResolve);
        let goes_on = matches!(action, Action::Found | Action::BecomeSource | Action::Empty);
        if let Some(lead) = lead.filter(|_| goes_on && !self.session.is_busy()) {
            self.go_on_from_datastore(action, keys, lead, cx);
        }
    }

    /// Returns a whole replica, and the entries that it has applied. A comparison with it needs a log that has everything of the
    /// datastore's history that any other log has.
    fn usable_source(&self, view: &View) -> Option<(NodeId, Vector)> {
        let (logged, mut available) = (self.state.log.logged(), Vector::default());
        view.reachable().for_each(|(_, report)| available.join(&report.logged));
        available.meet(&self.state.phase.survey().marker.as_ref().map_or_default(Marker::reached));
        let is_usable = |report: &ReplicaReport| {
            report.applied.includes(self.state.log.floor())
                && logged.includes(&report.floor)
                && logged.includes(&available)
        };
        let usable = view.sources().filter(|(_, report)| is_usable(report));
        usable
            .min_by_key(|(_, report)| report.history.ahead_until)
            .map(|(one, report)| (one.id, report.applied.clone()))
    }

    fn examine_keys(&mut self, has_source: bool, cx: &Context) -> Keys {
        let has_sources = cx.sources().next().is_some();
        let (is_late, has_marker) = (self.state.is_late(cx), self.state.phase.survey().marker.is_some());
        self.state.identity.keep_plain_keys(false);
        // With a marker the keys are those of a rebuild. The items of a cache are not worth an operator's decision.
        let gives_way = cx.settings.has_memcached() && has_sources && (is_late || !cx.settings.adopts_keys);
        if is_late && has_marker || gives_way {
            self.state.identity.disown_keys();
        }
        let may_give_keys = cx.settings.adopts_keys && !is_late && !cx.has_late_keys;
        if has_sources && self.state.may_be_adopted(cx) {
            Keys::Adoptable
        } else if self.state.identity.has_own_keys() && !has_marker && !may_give_keys {
            Keys::Foreign
        } else if has_source {
            self.state.judge(cx)
        } else {
            Keys::Logged
        }
    }

    /// Returns `None` while the datastore must not replace those of whole replicas.
    fn lead_over_sources(&self, keys: Keys, view: &View) -> Option<Lead> {
        match keys {
            Keys::Logged | Keys::Unconfirmed | Keys::Foreign => return None,
            _ if self.state.phase.is_resolved() => return Some(Lead::default()),
            Keys::Ahead | Keys::Diverged | Keys::Adoptable => {}
        }
        // A write that overtakes an adoption is applied to the adopted keys.
        let has_all_entries = view.reachable().all(|(_, report)| self.state.log.logged().includes(&report.logged));
        // A replica that has just returned may have the entries as proposals, which its election commits.
        let lead = Lead { wait: view.extended(SUPPLY_TIME), ..Lead::default() };
        (self.state.is_furthest_ahead(view) && (keys != Keys::Adoptable || has_all_entries)).then_some(lead)
    }

    /// No replica is complete. Returns `None` if another one may have better data.
    fn lead_without_source(&self, cx: &mut Context) -> Option<Lead> {
        if !cx.members.is_replica(cx.id) {
            return None;
        }
        let score_of = |id| match id == cx.id {
            true => score(self.state.phase.content(self.state.log.floor())),
            false => cx.peers.report(id, cx.now).and_then(|report| score(report.content)),
        };
        let scores: Vec<_> = cx.members.replicas().map(|member| (score_of(member.id), member.id)).collect();
        // A new cluster applies its whole log, which would undo a direct flush.
        let is_new = !expects_direct_flushes(cx)
            && self.state.log.floor().is_empty()
            && self.state.phase.survey().applied().is_empty()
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
        let wait = wait?;
        let gap = if is_new { None } else { find_gap(&self.state, cx) };
        let loss = gap.or_else(|| find_damage(&self.report(cx), cx)).filter(|_| !cx.settings.has_memcached());
        Some(Lead { wait, unheard, has_history, is_new, loss })
    }

    fn rebuild_from(&mut self, (source, applied): (NodeId, Vector), cx: &mut Context) {
        if !cx.members.is_owner(cx.id) || expects_direct_flushes(cx) {
            return;
        }
        // A process sends an entry before it replies, so no client has learned of the last one, unless the node was cut off.
        let lost = self.state.unlogged(cx).beyond(self.state.log.logged()).saturating_sub(1);
        let has_deleted_keys = self.state.phase.claim().is_some() && self.has_far_more_keys_than(source, cx);
        self.state.identity.keep_plain_keys(self.state.may_have_plain_keys());
        self.begin_rebuild(source, applied, cx);
        if !self.state.phase.is_rebuilding() {
            return;
        }
        if lost > 0 {
            #[cfg(feature = "testing")]
            crate::base::coverage::COVERAGE.with_borrow_mut(|coverage| coverage.has_discarded_entries = true);
            self.repair.losses.report_loss(lost, "only this datastore had them, and its log is lost", cx);
        } else if has_deleted_keys {
            report_repeated_flush(cx);
        }
    }

    /// Returns true if a rebuild from this source deletes most keys of this datastore, and more than a few.
    fn has_far_more_keys_than(&self, source: NodeId, view: &View) -> bool {
        let own = self.flushes.keys().total();
        // A source that has not reached its datastore since its start reports no keys.
        let has_fewer = |report: &ReplicaReport| own >= 10 && report.history.keys.total() < own / 2;
        view.peers.follows_log(source, view.now) && view.peers.last_report(source).is_some_and(has_fewer)
    }

    fn go_on_from_datastore(&mut self, action: Action, keys: Keys, lead: Lead, cx: &mut Context) {
        let (Lead { unheard, has_history, is_new, loss, .. }, survey) = (lead, self.state.phase.survey());
        let mut given_up = Vector::default();
        // A replay onto keys without a position could repeat writes.
        let has_no_position = survey.unmarked.is_some() && keys != Keys::Adoptable;
        if has_no_position {
            cx.reachable().for_each(|(_, report)| given_up.join(&report.logged));
        }
        if has_no_position || keys == Keys::Diverged {
            given_up.join(self.state.log.logged());
        }
        let is_intact = !unheard.is_empty() && self.state.has_only_lost_log() || keys == Keys::Ahead;
        let empties = action == Action::Empty && (has_history || keys == Keys::Diverged) && !is_intact;
        if empties {
            tracing::warn!(
                "no replica has all writes, so the items of a shard are deleted, because they may be outdated"
            );
            self.forget_stale_keys();
        } else if !is_new {
            tracing::warn!("the other replicas are rebuilt from the {} keys of this datastore", survey.keys);
        }
        if let Some((entries, why)) = loss {
            self.repair.losses.report_loss(entries, why, cx);
        }
        if is_new {
            self.found(unheard, cx);
        } else {
            self.become_source(given_up, unheard, cx);
        }
        if empties {
            self.flush_in_doubt(cx);
        }
    }

    /// Lets the log go on from the datastore as it is. The datastore also stands for the entries of `given_up`.
    fn become_source(&mut self, given_up: Vector, unheard: Vec<NodeId>, cx: &mut Context) {
        invariant!(self.state.phase.is_without_source(), "a datastore that is being rebuilt is no source");
        let survey = self.state.phase.survey();
        let mut had = survey.applied();
        let executed = survey.marker.as_ref().map_or(self.state.speculation.executed(), |marker| marker.executed);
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
        self.flushes.forget();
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

    /// An operator wants this replica's keys to stay, and those of the others replaced. Returns false if no replica needs that order.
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
        let is_awaited = self.state.phase.resolve();
        let supersedes = !given_up.is_empty() && (is_awaited || self.state.phase.is_whole());
        if supersedes {
            self.state.identity.supersede(&given_up);
            cx.record(&Record::Parent(self.state.identity.parent().clone()));
        }
        is_awaited || supersedes
    }
}
