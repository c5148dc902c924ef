//! One shard at one node: its router, and its replica if the node has one. Owns: the reports, and who counts as a replica.
//!
//! The replicas of a shard are its owners in the ring, and the *holders*: nodes of the ring that have a replica all the same.
//! A node stays a holder until it reports that its replica is gone. So the nodes need not agree on the ring.
//!
//! Each report lists the owners in its sender's ring and the holders that the sender has heard. Every listed node
//! counts as a replica, so an election that needs all replicas includes the previous owners.

mod serve;

use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_ring::TokenSet;
use tracing::span::EnteredSpan;

use super::census::{self, Confirmations};
use crate::context::Context;
use crate::context::status::{Counts, Impairment};
use crate::model::call::{Call, Caller};
use crate::model::fault::Fault;
use crate::model::members::Ring;
use crate::model::position::{NodeId, Vector};
use crate::replica::Replica;
use crate::router::Router;
use crate::router::health::Monitor;
use crate::storage::record::Recovered;
use crate::transport::message::{Envelope, Fitness, Message, Report};
use crate::transport::peers::REPORT_PERIOD;

/// The shard wakes so often while its replica has no leader, or is not ready.
const BUSY_PERIOD: Duration = Duration::from_millis(10);
/// A node without a replica asks the replicas for their reports until so long after its last call.
const USED_FOR: Duration = Duration::from_secs(10);
/// A replica counts as watched until so long after its last waiter.
const WATCHED_FOR: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Shard {
    pub cx: Context,
    pub router: Router,
    pub replica: Option<Replica>,
    /// When `advance` must be called.
    pub wakes_at: Moment,
    /// The replica was steady after the last step, and only routine events have come since. See `serve`.
    is_steady: bool,
    monitor: Monitor,
    owners: Vec<NodeId>,
    used_until: Moment,
    /// The same for WAIT, which counts the replicas of all datacenters.
    counts_until: Moment,
    /// A blocking command or a WAIT has waited for this replica a moment ago, and another one is likely.
    watched_until: Moment,
    confirmations: Confirmations,
    reports: u64,
    reports_at: Moment,
    /// `Store::bytes_appended` at the last report.
    reported_bytes: usize,
    reported: Standing,
}

/// The part of a report whose change is reported at once.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Standing {
    fitness: Fitness,
    is_gone: bool,
    is_unwatched: bool,
}

impl Shard {
    pub fn new(cx: Context) -> Shard {
        let (router, replica, wakes_at, owners, used_until, reports, reports_at, reported) = Default::default();
        let (monitor, counts_until, confirmations) = Default::default();
        let mut shard = Shard {
            cx,
            router,
            replica,
            wakes_at,
            is_steady: false,
            monitor,
            owners,
            used_until,
            counts_until,
            watched_until: Moment(0),
            confirmations,
            reports,
            reports_at,
            reported_bytes: 0,
            reported,
        };
        shard.set_ring(shard.cx.ring.clone());
        shard
    }

    pub fn tokens(&self) -> &TokenSet {
        &self.cx.tokens
    }

    pub fn set_ring(&mut self, ring: Arc<Ring>) {
        self.cx.view.position = ring.position_of(&self.cx.tokens);
        (self.owners, self.cx.view.ring) = (ring.owners(&self.cx.tokens), ring);
        self.find_members();
    }

    fn find_members(&mut self) {
        let cx = &mut self.cx;
        let known = self.replica.iter().flat_map(|replica| replica.known_replicas());
        let holders = known.chain(cx.peers.listed(cx.now)).filter(|id| *id != cx.id && !cx.peers.is_gone(*id));
        let members = cx.ring.members(&self.owners, holders.chain(self.replica.as_ref().map(|_| cx.id)));
        if members != cx.members {
            (cx.view.members, self.reports_at) = (members, cx.now);
        }
    }

    /// Starts the replica from the files of this shard, or of one that it was part of.
    pub fn open(&mut self, recovered: Recovered) {
        self.replica = Some(Replica::open(recovered, &mut self.cx));
        self.router.has_failed_disk = false;
        self.find_members();
    }

    /// Begins a new log behind this floor, so that the replica cannot follow its previous side again.
    pub fn replace_log(&mut self, floor: &Vector) {
        self.drop_replica();
        self.open(Recovered::default());
        self.replica.iter_mut().for_each(|replica| replica.begin_at(floor, &mut self.cx));
        self.require_review();
    }

    /// The replica ends as if the process had died. Returns false if there was none.
    pub fn drop_replica(&mut self) -> bool {
        let had_one = self.replica.take().is_some();
        self.cx.events.clear();
        self.router.on_replica_gone(&mut self.cx);
        self.find_members();
        had_one
    }

    /// Returns the shard for a part of the tokens. No batch may be in progress, and the output must be empty.
    ///
    /// A shard behaves exactly as its two parts would if both always did the same. So each node may divide it at any time, and
    /// passes a message for the whole to both parts. `is_first` says that the part takes over what must not be done twice.
    pub fn part(&self, tokens: TokenSet, is_first: bool) -> Shard {
        let mut part = self.clone();
        let cx = &mut part.cx;
        (cx.view.tokens, cx.view.is_alone) = (tokens, false);
        if !is_first {
            (cx.random, cx.counts, cx.view.publishes_inherited) = (cx.random.fork(), Counts::default(), false);
        }
        part.router.on_divided(cx);
        part.replica.iter_mut().for_each(|replica| replica.on_divided(self.tokens(), cx));
        part.reports_at = cx.now;
        part.set_ring(self.cx.ring.clone());
        part
    }

    pub fn submit(&mut self, caller: Caller, mut call: Call) {
        self.wakes_at = Moment(0);
        if self.replica.is_none() && self.used_until <= self.cx.now {
            (self.cx.view.asks_since, self.reports_at) = (self.cx.now, self.cx.now);
        }
        (call.shard, self.used_until) = (self.cx.tokens.id(), self.cx.now + USED_FOR);
        self.router.submit(caller, call, self.replica.as_ref(), &mut self.cx);
    }

    /// Asks the replicas to say when they have logged these entries.
    pub fn ask_for_logged(&mut self, entries: &Vector) {
        if self.replica.is_none() && self.counts_until <= self.cx.now {
            (self.reports_at, self.wakes_at) = (self.cx.now, self.cx.now);
        }
        self.counts_until = self.cx.now + USED_FOR;
        if let Some(replica) = self.replica.as_mut().filter(|replica| !replica.durable().includes(entries)) {
            replica.hurry_sync(entries);
            self.wakes_at = self.cx.now;
        }
        census::ask(entries, &mut self.cx);
    }

    /// Returns how many replicas are known to have logged these entries.
    pub fn count_logged(&self, entries: &Vector) -> usize {
        self.confirmations.count(entries, self.replica.as_ref().map(Replica::durable), &self.cx)
    }

    fn is_used(&self) -> bool {
        self.cx.now < self.used_until.max(self.counts_until) || !self.router.is_empty()
    }

    /// Returns true if the writer may forget this shard.
    pub fn is_idle(&self) -> bool {
        let has_duty = self.replica.is_some() || self.cx.members.is_owner(self.cx.id) || self.cx.is_merging;
        !has_duty && !self.is_used() && self.cx.peers.asking(self.cx.now).next().is_none()
    }

    fn is_gone(&self) -> bool {
        self.replica
            .as_ref()
            .map_or(self.cx.is_open && !self.cx.members.is_owner(self.cx.id), |one| one.phase().is_deleting())
    }

    /// Returns the nodes whose reports this one needs.
    pub fn asked(&self) -> Vec<NodeId> {
        let (cx, is_used) = (&self.cx, self.is_used());
        let needs_all = cx.members.is_replica(cx.id) || self.replica.is_some() || cx.now < self.counts_until;
        let members = cx.others().filter(|member| needs_all || is_used && member.datacenter == cx.members.datacenter);
        let mut asked: Vec<NodeId> = members.map(|member| member.id).collect();
        if self
            .replica
            .as_ref()
            .is_some_and(|replica| replica.phase().seeks_source(cx) || replica.state().awaits_witnesses(cx))
        {
            asked.extend(cx.ring.rack().iter().filter(|id| **id != cx.id && !cx.members.is_replica(**id)));
        }
        asked
    }

    pub fn on_link(&mut self, id: NodeId) {
        self.cx.view.peers.link(id, self.cx.view.now);
        self.replica.iter_mut().for_each(|replica| replica.repeat_questions(id));
        if self.asked().contains(&id) {
            self.send_report(id, true);
        }
    }

    /// The link on which messages to this node were sent is lost.
    pub fn on_link_lost(&mut self, id: NodeId) {
        let cx = &mut self.cx;
        let was_direct = cx.peers.next_hop(id, cx.now).is_none_or(|hop| hop == id);
        let was_reachable = cx.peers.is_reachable(id, cx.now);
        if was_reachable && !was_direct {
            cx.view.peers.unlink_only(id);
        } else {
            cx.view.peers.unlink(id, cx.view.ring.has(id));
            self.replica.iter_mut().for_each(|replica| replica.on_peer_gone(id));
        }
        self.router.on_link_lost(id, was_reachable, self.replica.as_ref(), cx);
    }

    /// Lets the traces name this shard as its directory does, until the result is dropped.
    #[inline]
    pub(super) fn span(&self) -> EnteredSpan {
        tracing::debug_span!("shard", shard = format_args!("{:016x}", self.cx.tokens.id())).entered()
    }

    /// Handles a message that has come on the link to `through`.
    pub fn on_message(&mut self, through: NodeId, envelope: Envelope) {
        let _span = self.span();
        self.wakes_at = Moment(0);
        self.is_steady &= through == envelope.from && self.is_routine(&envelope.message);
        let (cx, from) = (&mut self.cx, envelope.from);
        cx.view.peers.hear(through, true, cx.view.now);
        let was_reachable = cx.peers.report(from, cx.now).is_some();
        if from != through {
            cx.view.peers.hear(from, false, cx.view.now);
        }
        cx.see(envelope.micros);
        match envelope.message {
            Message::Report(report) if cx.peers.has_newer_report(from, &report) => {}
            Message::Report(report) => self.on_report(from, *report, was_reachable),
            Message::WantLogged(entries) => {
                self.watched_until = cx.now + WATCHED_FOR;
                self.replica.iter_mut().for_each(|replica| replica.hurry_sync(&entries));
                self.confirmations.on_question(from, entries, cx.now);
            }
            Message::Logged(entries) => self.confirmations.on_answer(from, entries, cx.now),
            Message::QuotingAppend(short) => {
                if let Some(replica) = &mut self.replica
                    && let Some(append) = short.complete(|id| self.router.sent_frames(id))
                {
                    replica.on_message(from, append, cx);
                }
            }
            Message::Goodbye => {
                cx.view.peers.set_unable(from);
                self.router.on_message(from, Message::Goodbye, self.replica.as_ref(), cx);
            }
            message @ (Message::Call { .. }
            | Message::Answer { .. }
            | Message::Bounce { .. }
            | Message::Wait { .. }
            | Message::Offer { .. }
            | Message::Unblock { .. }) => {
                self.router.on_message(from, message, self.replica.as_ref(), cx);
            }
            message => {
                if let Some(replica) = &mut self.replica {
                    replica.on_message(from, message, cx);
                }
            }
        }
    }

    #[cold]
    fn on_report(&mut self, from: NodeId, mut report: Report, was_reachable: bool) {
        let cx = &mut self.cx;
        self.replica.iter_mut().for_each(|replica| replica.screen(from, &mut report, cx));
        if let Some(reading) = report.replica.as_ref().and_then(|replica| replica.history.clock) {
            let is_first = !cx.clocks.has_sample(from);
            cx.view.clocks.on_reading(from, reading, cx.view.now);
            if is_first {
                cx.view.clocks.review(&cx.view.members, cx.view.now);
            }
        }
        let begins_to_ask = report.asks && cx.peers.asking(cx.now).all(|id| id != from);
        let (fitness, is_gone, was_deaf) = (report.fitness, report.is_gone, cx.peers.is_deaf(from));
        let process = report.process;
        let (before, has_same_members) = cx.view.peers.set_report(from, report, cx.view.id, cx.view.now);
        self.replica.iter_mut().filter(|_| process != before.process).for_each(Replica::on_new_process);
        if fitness != before.fitness {
            self.router.hurry(cx.now);
        }
        if let Some(replica) = self.replica.as_mut().filter(|_| is_gone) {
            replica.forget_replica(from);
        }
        if !has_same_members || !was_reachable {
            self.find_members();
        }
        if begins_to_ask && !self.asked().contains(&from) {
            self.send_report(from, false);
        }
        let cx = &mut self.cx;
        if let Some(replica) = self.replica.as_mut().filter(|_| cx.members.is_replica(from)) {
            if fitness >= Fitness::Behind && before.fitness < Fitness::Behind || cx.peers.is_deaf(from) != was_deaf {
                replica.repeat_questions(from);
            }
            replica.on_report(from, before.replica.filter(|_| was_reachable).as_ref(), cx);
        }
    }

    /// Does what `serve` does, and everything that a fault, a change or the time may require.
    #[cold]
    fn review(&mut self) {
        let is_due = self.reports_at <= self.cx.now;
        if is_due {
            self.find_members();
        }
        let cx = &mut self.cx;
        if let Some(replica) = &mut self.replica {
            if is_due {
                cx.view.clocks.review(&cx.view.members, cx.view.now);
                cx.stamps.renew_if_ahead(&cx.view);
                replica.tick(cx);
            }
            replica.review(cx);
        }
        self.router.advance(self.replica.as_mut(), cx);
        if cx.seals
            && self.router.is_quiet()
            && let Some(replica) = &mut self.replica
        {
            replica.seal_if_due(cx);
        }
        let collects_until = self.execute(Replica::send_batch);
        self.save();
        let is_urgent = self.replica.as_mut().is_some_and(Replica::take_urgent_report);
        if is_due || is_urgent || self.standing() != self.reported {
            self.send_reports();
        }
        let is_busy = self.replica.as_ref().is_some_and(|replica| replica.is_unsettled(&self.cx));
        self.sleep(collects_until.or(is_busy.then_some(self.cx.now + BUSY_PERIOD)));
    }

    fn bytes_appended(&self) -> usize {
        self.replica.as_ref().map_or(0, |replica| replica.store().bytes_appended())
    }

    fn standing(&self) -> Standing {
        Standing {
            fitness: self.replica.as_ref().map_or(Fitness::Unable, |replica| replica.fitness(&self.cx)),
            is_gone: self.is_gone(),
            is_unwatched: self.is_unwatched(),
        }
    }

    fn is_unwatched(&self) -> bool {
        self.cx.facts.has_no_readers && self.watched_until <= self.cx.now
    }

    fn find_fault(&mut self) -> Option<Fault> {
        let cx = &self.cx;
        let Some(replica) = &self.replica else {
            let is_failed = self.router.has_failed_disk;
            return self.monitor.observe(Some(is_failed.then_some(Fault::DiskFailed)?), &[], cx);
        };
        let conditions = [
            (Fault::LogFull, replica.state().log.is_full(cx)),
            (Fault::NoLeader, replica.election().leader(cx).is_none()),
            (Fault::SlowLinks, cx.is_congested()),
        ];
        self.monitor.observe(replica.fault(cx), &conditions, cx)
    }

    /// Returns the fault of a shard that this node owns, and how operators see it.
    pub fn impairment(&self) -> Option<(Fault, Impairment)> {
        let fault = self.cx.fault.filter(|_| self.cx.members.is_owner(self.cx.id))?;
        let detail = self.replica.as_ref().and_then(|replica| replica.why_unable(&self.cx));
        Some((fault, fault.describe(detail, self.monitor.is_shared(fault, &self.cx))))
    }

    pub fn send_reports(&mut self) {
        self.cx.view.fault = self.find_fault();
        (self.reports_at, self.reported) = (self.cx.now + REPORT_PERIOD, self.standing());
        self.reported_bytes = self.bytes_appended();
        let asked = self.asked();
        let asking: Vec<NodeId> = self.cx.peers.asking(self.cx.now).filter(|id| !asked.contains(id)).collect();
        asked.into_iter().for_each(|id| self.send_report(id, true));
        asking.into_iter().for_each(|id| self.send_report(id, false));
    }

    /// A report goes on the direct link, so that the receiver notices when that works again, and also through a relay.
    fn send_report(&mut self, to: NodeId, asks: bool) {
        self.reports += 1;
        let (Standing { fitness, is_gone, is_unwatched }, cx) = (self.standing(), &mut self.cx);
        let own = self.replica.as_ref().filter(|_| !is_gone);
        let mut replica = own.filter(|_| cx.members.is_replica(to)).map(|own| own.report(cx));
        if let Some(replica) = &mut replica {
            replica.history.clock = Some(cx.clocks.reading_for(to, cx.now, cx.wall_micros));
        }
        let heard = cx.others().map(|member| member.id).filter(|id| cx.peers.hears_directly(*id, cx.now));
        // A holder that is only known from such a list is left out, or two lists would keep each other alive.
        let is_listed = |id: &NodeId| {
            own.is_some_and(|own| {
                *id == cx.id || cx.members.is_owner(*id) || own.known_replicas().any(|one| one == *id)
            })
        };
        let report = Report {
            process: cx.process,
            number: self.reports,
            asks,
            fitness,
            is_gone,
            misses_neighbour: cx.misses_neighbour,
            members: cx.members.replicas().map(|member| member.id).filter(is_listed).collect(),
            hears: heard.filter(|_| cx.members.is_replica(to)).collect(),
            replica,
            fault: cx.fault,
            is_unwatched,
        };
        let report = Message::report(report);
        if let Some(relay) = cx.peers.next_hop(to, cx.now).filter(|hop| *hop != to) {
            cx.send_through(relay, to, report.clone());
        }
        if cx.peers.is_linked(to) {
            cx.send_through(to, to, report);
        }
    }
}
