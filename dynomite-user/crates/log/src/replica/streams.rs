//! Receives entries. An origin sends each entry once to every replica that it hears. A replica that sees from a report that it
//! lacks entries fetches them, from any replica that has them.

pub mod backlog;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Moment;

use super::Replica;
use crate::base::coverage::Branch;
use crate::base::rules::Rule;
use crate::context::Context;
use crate::merge::reduced::Saved;
use crate::model::entry::Entry;
use crate::model::position::{NodeId, Origin, Vector};
use crate::repair::resync::ResyncCause;
use crate::state::ReplicaState;
use crate::storage::recall::room_for_recall;
use crate::storage::record::Record;
use crate::transport::message::{Content, ReplicaReport};
use crate::transport::view::View;

/// The limit of the entries that wait for earlier ones. Those that are dropped are fetched later.
const EARLY_BYTES_MAX: usize = 64 << 20;
/// After a start the replica waits so long for the reports of its datacenter.
const REPORTS_TIMEOUT: Duration = Duration::from_millis(500);
/// A replica with data waits so long for another one that still has the entries that it lacks.
const GAP_TIMEOUT: Duration = Duration::from_secs(1);

/// How a replica stands to the others of its datacenter.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Contact {
    #[default]
    Close,
    CutOff,
    /// It hears them again, but they could not serve its clients, because they lack what those have written meanwhile.
    Apart,
}

#[derive(Clone, Default)]
pub struct Streams {
    early: BTreeMap<(Origin, u64), Arc<Entry>>,
    early_bytes: usize,
    /// The replicas that have had entries for a whole period of reports which this one lacks.
    ahead: Vec<NodeId>,
    /// The reports are compared with the log when the decisions that have come before them are accepted.
    is_review_due: bool,
    gap_since: Option<Moment>,
    /// Since when the replica catches up, and with which entries.
    catch_up: Option<(Moment, Option<Vector>)>,
    contact: Contact,
    /// The entries that the log had at the start, or that the datastore has had before.
    known: Vector,
    /// A client of another datacenter waits for this replica's report on these entries.
    awaited: Vector,
    /// The streams of this replica whose last entries its files may have lost, until the next catch-up ends.
    forgotten: Vec<Origin>,
}

impl Streams {
    pub fn known(&self) -> &Vector {
        &self.known
    }

    pub fn add_known(&mut self, entries: &Vector) {
        self.known.join(entries);
    }

    pub fn is_catching_up(&self) -> bool {
        self.catch_up.is_some() || self.gap_since.is_some()
    }

    /// Returns true if readers or another datacenter wait for entries.
    pub fn is_hurried(&self) -> bool {
        self.is_catching_up() || !self.awaited.is_empty()
    }

    pub fn review_soon(&mut self) {
        self.is_review_due = true;
    }

    pub fn begin_catch_up(&mut self, now: Moment) {
        self.catch_up = Some((now, None));
    }

    /// The files may lack the last entries of these own streams.
    pub fn on_incomplete_files(&mut self, streams: [Origin; 2]) {
        self.forgotten = streams.into();
    }

    /// Returns false for an entry that is applied again.
    pub fn is_new(&self, entry: &Entry) -> bool {
        !entry.is_within(&self.known)
    }

    /// A replica that has returned is read when it has what the others of its datacenter had at its return.
    fn follow_catch_up(&mut self, state: &ReplicaState, view: &View) {
        let near = || view.members.group().filter(|id| *id != view.id).map(|id| view.peers.report(id, view.now));
        let is_shared = || near().flatten().any(|one| state.has_shared_with(one, view)) || !Rule::Apart.holds();
        let contact = match self.contact {
            _ if near().next().is_some() && near().all(|report| report.is_none()) => Contact::CutOff,
            Contact::CutOff | Contact::Apart if near().next().is_some() && !is_shared() => Contact::Apart,
            _ => Contact::Close,
        };
        if std::mem::replace(&mut self.contact, contact) != Contact::Close && contact == Contact::Close {
            self.begin_catch_up(view.now);
        }
        let Some((since, target)) = &mut self.catch_up else { return };
        let mut available = state.log.logged().clone();
        near().flatten().for_each(|report| available.join(&report.logged));
        // The only replica of a datacenter gets its own lost writes back before it serves, if another datacenter is heard in time.
        let asks_remote = near().next().is_none() && !self.forgotten.is_empty();
        let remote = || view.others().filter(|_| asks_remote).map(|member| view.peers.report(member.id, view.now));
        for report in remote().flatten() {
            available.join(&report.logged.filtered(|origin, _| self.forgotten.contains(&origin)));
        }
        // A process may have started with a wrong clock.
        let knows_clock = |id| id == view.id || view.clocks.has_sample(id);
        let knows_clocks = view.members.group().all(|id| knows_clock(id) || view.peers.report(id, view.now).is_none());
        let has_waited =
            near().chain(remote()).all(|report| report.is_some()) || view.now.since(*since) >= REPORTS_TIMEOUT;
        if target.is_some() || knows_clocks && has_waited {
            let target = target.get_or_insert_with(|| available.clone());
            target.meet(&available);
            if state.applied.includes(target) {
                self.catch_up = None;
                self.forgotten.clear();
            }
        }
    }
}

impl Replica {
    pub fn on_entries(&mut self, from: NodeId, entries: Vec<Arc<Entry>>, more: Option<bool>, cx: &mut Context) {
        // If a late reply to an earlier request caused a further one, every later entry would cross the link twice.
        let is_late = entries.first().is_some_and(|first| first.is_within(self.feed.fetched_after()));
        for entry in entries {
            if self.state.log.accepts(&entry) {
                cx.counts.entries_fetched += u64::from(more.is_some());
                self.accept(entry, cx);
            } else if !entry.is_within(self.state.log.logged()) {
                self.streams.early_bytes += entry.bytes();
                let replaced = self.streams.early.insert((entry.origin, entry.number), entry);
                self.streams.early_bytes -= replaced.map_or(0, |entry| entry.bytes());
            }
        }
        if self.streams.early_bytes > EARLY_BYTES_MAX {
            (self.streams.early, self.streams.early_bytes) = Default::default();
        }
        if let Some(has_more) = more
            && !is_late
        {
            self.feed.on_reply(from, has_more, cx);
        }
    }

    /// Fetches further entries. A long backlog does not fit the memory, so the datastore must have all but the last answer.
    pub fn continue_fetch(&mut self, cx: &mut Context) {
        if std::mem::take(&mut self.streams.is_review_due) {
            self.fetch_missing(cx);
        }
        let Some(source) = self.feed.next_source else { return };
        self.feed.is_paced = self.state.phase.is_whole() && self.session.obstacle(cx.now).is_none();
        // A pass through the files serves only the entries in memory, so a pass for each answer would take hours.
        let looks_ahead = self.recall.has_stamps() && self.state.log.bytes() < room_for_recall(cx);
        let is_crowded = self.state.log.memory() > cx.bytes_max / 2
            && !self.state.applied.includes(self.feed.fetched_after())
            && !looks_ahead;
        if !cx.is_near(source) && cx.has_forerunner() {
            self.feed.next_source = None;
        } else if !(is_crowded && self.feed.is_paced) {
            self.fetch(source, cx);
        }
    }

    /// Returns true if the replica limits the entries that it has fetched itself, so that its log need not drop them.
    pub fn paces_fetches(&self, view: &View) -> bool {
        // The entries that `continue_fetch` has taken ahead come on top of a full log.
        let has_looked_ahead =
            self.recall.has_stamps() && self.state.log.bytes() < view.bytes_max + room_for_recall(view);
        self.feed.is_paced && (self.feed.is_fetching() || has_looked_ahead)
    }

    fn accept(&mut self, entry: Arc<Entry>, cx: &mut Context) {
        cx.counts.entries_received += 1;
        if entry.origin == self.state.stream.origin() {
            self.check_own_stream(&Vector::of(entry.origin, entry.number), cx);
        }
        cx.see(entry.micros);
        if entry.decision.as_ref().is_some_and(|decision| decision.is_awaited_everywhere) {
            self.streams.awaited.raise(entry.origin, entry.number);
            self.hurry_sync(&Vector::of(entry.origin, entry.number));
        }
        self.state.election.append_received(entry, &mut self.state.log.store, cx);
    }

    /// A replica that has forgotten entries of its own was restored from a snapshot, and may have forgotten its votes, too.
    fn check_own_stream(&mut self, logged: &Vector, cx: &mut Context) {
        if self.state.stream.is_behind(logged) {
            tracing::warn!(
                "this node's log is older than what the other replicas have of it, so it votes as a new replica"
            );
            self.renew_incarnation(cx);
        }
    }

    /// Another replica has a new process, which may give other entries the numbers of those that no log has got.
    pub fn on_new_process(&mut self) {
        if Rule::FreshStream.holds() {
            (self.streams.early, self.streams.early_bytes) = Default::default();
        }
    }

    /// Accepts the entries that have waited for earlier ones. Returns true if there were any.
    pub fn accept_entries(&mut self, cx: &mut Context) -> bool {
        if self.streams.early.is_empty() {
            return false;
        }
        let mut has_accepted = false;
        let mut from = (Origin(0), 0);
        while let Some((&(origin, number), entry)) = self.streams.early.range(from..).next() {
            let is_accepted = self.state.log.accepts(entry);
            if is_accepted || entry.is_within(self.state.log.logged()) {
                let Some(entry) = self.streams.early.remove(&(origin, number)) else { break };
                self.streams.early_bytes -= entry.bytes();
                if is_accepted {
                    self.accept(entry, cx);
                    (has_accepted, from) = (true, (Origin(0), 0));
                }
            } else if let Some(next) = origin.0.checked_add(1) {
                from = (Origin(next), 0);
            } else {
                break;
            }
        }
        has_accepted
    }

    /// Returns true once when the datastore and the disk have entries for whose report another datacenter waits.
    pub fn take_urgent_report(&mut self) -> bool {
        let awaited = &self.streams.awaited;
        let is_due = !awaited.is_empty() && self.state.applied.includes(awaited) && self.durable().includes(awaited);
        if is_due {
            self.streams.awaited = Vector::default();
        }
        is_due
    }

    pub fn fetch(&mut self, from: NodeId, cx: &mut Context) {
        tracing::trace!("asks {} for the entries that it lacks", cx.ring.name(from));
        cx.send(from, self.feed.request(from, self.state.log.logged(), cx.now));
    }

    /// A decision waits for entries that its leader has. In a healthy cluster those are on their way from their origin. But no
    /// node sends the backlog of another datacenter unasked, and the reports would show its lack only after two periods.
    #[cold]
    pub fn fetch_for_decision(&mut self, leader: NodeId, cx: &mut Context) {
        let has_backlog = cx.has_fed_neighbour() || self.feed.is_fed_from_afar(cx.now);
        // The decision must not wait for a reply that comes over the distance.
        let should_ask = if self.feed.is_fetching() { self.feed.awaits_far_reply(cx) } else { has_backlog };
        // The leader's last report may be older than those entries.
        let has_entries = |report: &ReplicaReport| {
            self.state.log.logged().includes(&report.floor) || self.state.can_fetch_from(report)
        };
        if should_ask
            && self.state.election.leader(cx) == Some(leader)
            && cx.peers.report(leader, cx.now).is_some_and(has_entries)
        {
            self.fetch(leader, cx);
        }
    }

    /// A replica has sent a report. `before` is its previous one, unless it was not heard for a while.
    pub fn on_report(&mut self, from: NodeId, before: Option<&ReplicaReport>, cx: &mut Context) {
        let Some(report) = cx.view.peers.last_report(from) else { return };
        if cx.members.group().any(|id| id == from) {
            self.state.election.on_vote_elsewhere(report.voted);
        }
        self.repair.losses.last = self.repair.losses.last.max(report.history.loss);
        // The newest entries are probably on their way. But the last ones that a forerunner has fetched are not, and this
        // replica would otherwise fetch them over the distance before the next report.
        let has_caught_up =
            |before: &&ReplicaReport| before.history.is_fed_from_afar && !report.history.is_fed_from_afar;
        let due = before.filter(|before| !has_caught_up(before)).unwrap_or(report);
        if !self.state.log.logged().includes(&due.logged) && !self.streams.ahead.contains(&from) {
            self.streams.ahead.push(from);
        }
        if report.content != Content::Unknown {
            self.state.identity.on_heard(from);
            self.delivery.on_report(from, report, &mut cx.out.records);
            cx.out.observations.extend(self.unconfirmed.confirm(from, &report.applied, cx.view.now));
        }
        if self.state.stream.is_inherited() {
            self.check_own_stream(&report.logged.clone(), cx);
        }
        self.streams.is_review_due = true;
    }

    pub fn fetch_missing(&mut self, cx: &mut Context) {
        self.streams.follow_catch_up(&self.state, cx);
        self.feed.expire(cx);
        self.repair.follow_list(&self.state, cx);
        if self.feed.is_fetching() {
            return;
        }
        let (logged, ahead) = (self.state.log.logged(), std::mem::take(&mut self.streams.ahead));
        // A report keeps its place in a backlog. So an entry is lost only if the report of each slow sender has it, too.
        let has_lost_entries = |report: &ReplicaReport| {
            let mut due = report.logged.clone();
            cx.peers.behind_backlog(cx.now).for_each(|slow| due.meet(&slow.logged));
            !logged.includes(&due)
        };
        let is_asked = |id| ahead.contains(&id) && (cx.is_near(id) || !cx.has_forerunner());
        let source = cx.reachable().find(|(member, report)| {
            is_asked(member.id) && self.state.can_fetch_from(report) && has_lost_entries(report)
        });
        let source = source.map(|(member, _)| member.id);
        // A report may be older than this log's floor. The next one then shows whether its sender is a rival.
        let is_ahead =
            |report: &ReplicaReport| !logged.includes(&report.floor) && report.logged.includes(self.state.log.floor());
        let gap = cx.reachable().find(|(_, report)| is_ahead(report)).map(|(_, report)| report.floor.clone());
        let is_bridged =
            |floor: &Vector| cx.reachable().any(|(_, one)| self.state.may_bridge_to(one) && one.logged.includes(floor));
        match gap.filter(|floor| !self.state.is_supplied(floor, true, cx) && !is_bridged(floor)) {
            Some(floor) => {
                Branch::GapWhileWhole.record_if(|| self.state.phase.is_whole());
                let is_overdue = cx.now.since(*self.streams.gap_since.get_or_insert(cx.now)) >= GAP_TIMEOUT;
                // A new log may yet go on from a sealed marker.
                if is_overdue || !self.state.phase.is_whole() && self.session.has_answered() {
                    // A side that has had no leader keeps all its entries, and the other one may have quorum writes.
                    let is_replaceable = self.state.phase.is_whole() && self.state.election.voters().is_empty();
                    self.require_full_resync(ResyncCause::Gap, cx);
                    if is_replaceable {
                        self.state.phase.rank_last();
                    }
                    // The keys that a rebuild has copied so far lack these entries, too.
                    self.start_rebuild_over();
                    self.skip_to(&floor, cx);
                    return;
                }
            }
            None => self.streams.gap_since = None,
        }
        source.into_iter().for_each(|source| self.fetch(source, cx));
    }

    /// Lets the log go on behind entries that it never had, and of which it knows nothing.
    pub fn skip_to(&mut self, floor: &Vector, cx: &mut Context) {
        self.pass_entries(floor, cx);
        if std::mem::take(&mut self.state.log.reduced).is_active() {
            cx.record(&Record::Reduced(Saved::Nothing));
        }
        self.files.record_state(&self.state, self.state.log.floor().clone(), cx);
    }

    pub fn pass_entries(&mut self, floor: &Vector, cx: &mut Context) {
        let number = floor.get(self.state.election.base().stream);
        let forgets = number > self.state.election.committed(&self.state.log)
            && self.state.election.skip_to(number, &self.state.log, cx);
        if forgets || floor.get(self.state.stream.origin()) > self.state.log.logged().get(self.state.stream.origin()) {
            self.renew_incarnation(cx);
        }
        self.state.log.store.skip_to(floor);
        self.window.clear();
        self.streams.gap_since = None;
    }

    /// Returns true while the replica serves its calls at `dc_one` as it did when it was cut off.
    pub fn is_apart(&self) -> bool {
        self.streams.contact == Contact::Apart
    }

    /// A client of this node has got a reply that contains these entries. The datastore is not read before it has them.
    pub fn catch_up_with(&mut self, entries: &Vector, now: Moment) {
        if let (_, Some(target)) = self.streams.catch_up.get_or_insert((now, Some(Vector::default()))) {
            target.join(entries);
        }
    }
}
