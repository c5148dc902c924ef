//! The writer of a node: the router, and the replica while this process has the log.
//!
//! The caller begins each wake-up with `set_time`, passes the events, calls `advance`, and performs the output.

use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;

use crate::call::{Failure, Replies, Submission};
use crate::context::{Context, Output, Settings};
use crate::members::Members;
use crate::message::{Ending, Envelope, Fitness, Message, Report};
use crate::peers::{Peers, REPORT_PERIOD};
use crate::position::NodeId;
use crate::record::Recovered;
use crate::recorder::Recorder;
use crate::replica::{Remainder, Replica};
use crate::router::Router;
use crate::router::waiters::Waiters;
use crate::status::{Counts, Status};
use crate::watches::Watches;

/// The writer wakes so often while its replica has no leader, or is not ready.
const BUSY_PERIOD: Duration = Duration::from_millis(10);

pub struct Writer {
    cx: Context,
    router: Router,
    replica: Option<Replica>,
    reports: u64,
    reports_at: Moment,
    /// The state in the last report. A change is reported at once.
    reported: (Fitness, Ending),
    /// `Some`: the log ends. The flag is true once the workers make no more calls.
    ends: Option<bool>,
    is_outdated: bool,
}

impl Writer {
    /// `seed` must differ for every process.
    pub fn new(settings: Settings, id: NodeId, seed: u64) -> Writer {
        let mut random = fastrand::Rng::with_seed(seed);
        let cx = Context {
            recorder: Recorder::new(&settings),
            watches: Watches::new(random.u64(..)),
            process: random.u64(..u64::MAX / 2),
            settings,
            id,
            members: Members::default(),
            peers: Peers::default(),
            now: Moment(0),
            wall_micros: 0,
            clock: 0,
            random,
            out: Output::default(),
            events: Vec::new(),
            counts: Counts::default(),
            waiters: Waiters::default(),
            is_willing: true,
            is_closing: false,
        };
        Writer {
            cx,
            router: Router::default(),
            replica: None,
            reports: 0,
            reports_at: Moment(0),
            reported: Default::default(),
            ends: None,
            is_outdated: false,
        }
    }

    pub fn id(&self) -> NodeId {
        self.cx.id
    }

    pub fn set_time(&mut self, now: Moment, wall_micros: u64) {
        (self.cx.now, self.cx.wall_micros) = (now, wall_micros);
    }

    pub fn set_members(&mut self, members: Members) {
        self.cx.members = members;
    }

    /// A node that is not willing hands over the lead, and passes its calls to other replicas.
    pub fn set_willing(&mut self, is_willing: bool) {
        self.cx.is_willing = is_willing && !self.cx.is_closing;
    }

    /// Starts the replica. The output begins a new file.
    pub fn open(&mut self, recovered: Recovered) {
        self.replica = Some(Replica::open(recovered, &mut self.cx));
        self.router.failure = None;
    }

    pub fn is_replica(&self, id: NodeId) -> bool {
        self.replica.is_some() && self.cx.members.is_replica(id)
    }

    pub fn has_replica(&self) -> bool {
        self.replica.is_some()
    }

    /// Takes no more calls, and hands over the lead.
    pub fn begin_to_close(&mut self) {
        (self.cx.is_closing, self.cx.is_willing) = (true, false);
    }

    /// Returns true if `close` would fail no call and leave no entry behind.
    pub fn may_close(&self) -> bool {
        self.router.is_quiet() && self.replica.as_ref().is_none_or(Replica::is_sealed)
    }

    /// Ends the replica in order. The caller performs the output, and closes all links. The writer then has another id, and passes
    /// every call on, also to a process that has taken this one's place.
    pub fn close(&mut self, is_synced: bool) {
        let is_quiet = self.router.is_quiet();
        if let Some(mut replica) = self.replica.take() {
            replica.close(is_synced, &mut self.cx);
        }
        self.router.on_replica_gone(&mut self.cx);
        for id in self.cx.peers.linked().filter(|_| is_quiet).collect::<Vec<_>>() {
            self.cx.send(id, Message::Goodbye);
        }
    }

    /// Call this after `close`, when no link is left.
    pub fn leave_place(&mut self) {
        self.cx.id = NodeId(self.cx.random.u64(..));
        (self.cx.peers, self.cx.is_closing) = (Peers::default(), false);
    }

    /// Returns a node that has begun to give up the log.
    pub fn ending_peer(&self) -> Option<NodeId> {
        self.cx.peers.linked().find(|id| self.cx.peers.ending(*id) != Ending::No)
    }

    /// Begins to give up the log, or goes on with that. `is_idle`: the workers make no more calls.
    pub fn prepare_to_end(&mut self, is_idle: bool) {
        self.ends = Some(is_idle);
        self.router.end_waits(&mut self.cx);
    }

    fn ending(&self) -> Ending {
        match self.ends {
            None => Ending::No,
            Some(true) if self.router.is_empty() && self.replica.as_ref().is_none_or(Replica::is_level) => {
                Ending::Level
            }
            Some(_) => Ending::Begun,
        }
    }

    /// Returns true if no linked node makes further entries, and all complete replicas among them have the same ones.
    pub fn may_end(&self) -> bool {
        let is_equal = |replica: &Replica| replica.has_entries_of_all(&self.cx);
        self.ending() == Ending::Level
            && self.cx.peers.linked().all(|id| self.cx.peers.ending(id) == Ending::Level)
            && self.replica.as_ref().is_none_or(is_equal)
    }

    /// Gives up the log. Returns the last output, and the writes that replicas may lack unless this process had no replica.
    pub fn end(&mut self) -> (Output, Option<Remainder>) {
        self.cx.peers.linked().collect::<Vec<_>>().into_iter().for_each(|id| self.send_report(id));
        self.router.fail_all(&mut self.cx);
        let remainder = self.replica.take().map(|replica| replica.remainder(&self.cx));
        (std::mem::take(&mut self.cx.out), remainder)
    }

    /// Replaces all keys by those of another replica. Returns false if no complete one is reachable.
    pub fn rebuild(&mut self) -> bool {
        self.replica.as_mut().is_some_and(|replica| replica.order_rebuild(&mut self.cx))
    }

    /// Replaces these keys by those of another replica.
    pub fn copy(&mut self, source: NodeId, keys: &[Box<[u8]>]) {
        if let Some(replica) = &mut self.replica {
            keys.iter().for_each(|key| replica.copy_from(source, key, &mut self.cx));
        }
    }

    /// Returns true while one of these keys waits for its copy.
    pub fn wants_any(&self, keys: &[Box<[u8]>]) -> bool {
        self.replica.as_ref().is_none_or(|replica| keys.iter().any(|key| replica.wants(key)))
    }

    /// Records could not be written. The replica ends as if the process had died, and the caller discards the rest of that output,
    /// apart from passing its answers here.
    pub fn on_disk_failed(&mut self, discarded: Output) {
        self.replica = None;
        self.cx.events.clear();
        self.router.on_disk_failed(&mut self.cx);
        self.cx
            .out
            .answers
            .extend(discarded.answers.into_iter().map(|(caller, _)| (caller, Err(Failure::DatastoreLost))));
        self.router.on_replica_gone(&mut self.cx);
    }

    /// Ends the replica if the cluster has begun a newer log without this node. If this returns true, the caller deletes the
    /// files, closes the datastore's connection, and opens an empty log.
    pub fn drop_if_outdated(&mut self) -> bool {
        let is_outdated = std::mem::take(&mut self.is_outdated) && self.replica.take().is_some();
        if is_outdated {
            self.cx.events.clear();
            self.router.on_replica_gone(&mut self.cx);
        }
        is_outdated
    }

    pub fn submit(&mut self, submission: Submission) {
        match submission {
            Submission::Call(caller, call) => self.router.submit(caller, call, self.replica.as_mut(), &mut self.cx),
            Submission::Unblock { caller, client, with_error } => {
                let was_blocked = self.router.unblock(client, with_error, &mut self.cx);
                let frames = Bytes::from_static(if was_blocked { b":1\r\n" } else { b":0\r\n" });
                self.cx.out.answers.extend(caller.map(|caller| (caller, Ok(Replies { frames, guards: Vec::new() }))));
            }
            Submission::ForgetScripts => self.router.forget_scripts(&mut self.cx),
        }
    }

    /// Returns the nodes to which the caller must keep a link.
    pub fn wanted_links(&self) -> impl Iterator<Item = NodeId> + '_ {
        let members = &self.cx.members;
        let is_wanted = move |member: &&crate::Member| {
            let is_used = member.datacenter == members.datacenter && self.router.shards.contains(&member.shard);
            member.id != self.cx.id && (member.shard == members.shard || member.is_in_own_rack || is_used)
        };
        members.all.iter().filter(is_wanted).map(|member| member.id)
    }

    pub fn on_link(&mut self, id: NodeId) {
        self.cx.peers.link(id);
        self.replica.iter_mut().for_each(|replica| replica.repeat_questions(id));
        self.send_report(id);
    }

    /// The link on which messages to this node were sent is lost.
    pub fn on_link_lost(&mut self, id: NodeId) {
        let was_direct = self.cx.peers.next_hop(id, self.cx.now).is_none_or(|hop| hop == id);
        let has_other_way = !was_direct && self.cx.peers.is_reachable(id, self.cx.now);
        if has_other_way {
            self.cx.peers.unlink_only(id);
        } else {
            self.cx.peers.unlink(id, self.cx.members.all.iter().any(|member| member.id == id));
            self.replica.iter_mut().for_each(|replica| replica.election.on_peer_gone(id));
        }
        self.router.on_link_lost(id, has_other_way, self.replica.as_mut(), &mut self.cx);
    }

    /// Handles a message that has come on the link to `through`.
    pub fn on_message(&mut self, through: NodeId, envelope: Envelope) {
        let (cx, from) = (&mut self.cx, envelope.from);
        cx.peers.hear(through, true, cx.now);
        if envelope.to != cx.id {
            if from == through && cx.peers.is_linked(envelope.to) {
                cx.out.messages.push((envelope.to, envelope));
            }
            return;
        }
        let was_reachable = cx.peers.report(from, cx.now).is_some();
        cx.peers.hear(from, false, cx.now);
        cx.see(envelope.micros);
        match envelope.message {
            Message::Report(report) if cx.peers.has_newer_report(from, &report) => {}
            Message::Report(mut report) => {
                if let (Some(own), Some(theirs)) = (&self.replica, &report.replica) {
                    let is_outdated = own.store.floor().is_outdated_by(&theirs.floor);
                    if is_outdated || theirs.floor.is_outdated_by(own.store.floor()) {
                        self.is_outdated |= is_outdated;
                        (report.replica, report.fitness) = (None, Fitness::Unable);
                    }
                }
                let is_able = report.fitness != Fitness::Unable;
                let before = cx.peers.set_report(from, *report);
                let (has_recovered, before) =
                    (is_able && before.fitness == Fitness::Unable, before.replica.filter(|_| was_reachable));
                if let Some(replica) = self.replica.as_mut().filter(|_| cx.members.is_replica(from)) {
                    if has_recovered {
                        replica.repeat_questions(from);
                    }
                    replica.on_report(from, before.as_ref(), cx);
                }
            }
            Message::Goodbye => {
                cx.peers.set_unable(from);
                self.router.on_message(from, Message::Goodbye, self.replica.as_mut(), cx);
            }
            message @ (Message::Call { .. }
            | Message::Answer { .. }
            | Message::Bounce { .. }
            | Message::Unblock { .. }) => {
                self.router.on_message(from, message, self.replica.as_mut(), cx);
            }
            message => {
                if let Some(replica) = &mut self.replica {
                    replica.on_message(from, message, cx);
                }
            }
        }
    }

    /// Bytes of a long message have come on the link to this node.
    pub fn on_bytes(&mut self, from: NodeId) {
        self.cx.peers.hear(from, true, self.cx.now);
    }

    pub fn on_datastore_connected(&mut self) {
        self.replica.iter_mut().for_each(|replica| replica.on_datastore_connected(&mut self.cx));
    }

    /// Handles bytes from the datastore. Returns how many it has used; the caller passes the others again.
    pub fn on_datastore(&mut self, inbox: &[u8]) -> usize {
        self.replica.as_mut().map_or(inbox.len(), |replica| replica.on_datastore(inbox, &mut self.cx))
    }

    pub fn on_datastore_lost(&mut self) {
        self.cx.out.to_datastore.clear();
        self.replica.iter_mut().for_each(|replica| replica.on_datastore_lost(&mut self.cx));
    }

    /// Returns true while the datastore has not answered everything.
    pub fn awaits_datastore(&self) -> bool {
        self.replica.as_ref().is_some_and(Replica::is_busy)
    }

    pub fn advance(&mut self) -> Output {
        let cx = &mut self.cx;
        let is_due = self.reports_at <= cx.now;
        if let Some(replica) = &mut self.replica {
            if is_due {
                replica.tick(cx);
            }
            replica.advance(cx);
        }
        self.router.advance(self.replica.as_mut(), cx);
        let mut is_urgent = false;
        if let Some(replica) = &mut self.replica {
            if cx.is_closing && self.router.is_quiet() {
                replica.seal_if_due(cx);
            }
            if !cx.out.closes_datastore {
                replica.send_batch(&mut self.router.jobs, cx);
            }
            replica.save(cx);
            is_urgent = replica.take_urgent_report();
        }
        // The batch may have returned jobs, and entries may count as applied without one.
        self.router.advance(self.replica.as_mut(), cx);
        let state = (self.fitness(), self.ending());
        if is_due || is_urgent || state != self.reported {
            (self.reports_at, self.reported) = (self.cx.now + REPORT_PERIOD, state);
            let unlinked = self.cx.others().map(|member| member.id).filter(|id| !self.cx.peers.is_linked(*id));
            for id in self.cx.peers.linked().chain(unlinked).collect::<Vec<_>>() {
                self.send_report(id);
            }
        }
        std::mem::take(&mut self.cx.out)
    }

    fn fitness(&self) -> Fitness {
        self.replica.as_ref().map_or(Fitness::Unable, |replica| replica.fitness(&self.cx))
    }

    /// A report goes on the direct link, so that the receiver notices when that works again, and also through a relay.
    fn send_report(&mut self, to: NodeId) {
        self.reports += 1;
        let (fitness, ending, cx) = (self.fitness(), self.ending(), &mut self.cx);
        let replica = self.replica.as_ref().filter(|_| cx.members.is_replica(to)).map(Replica::report);
        let heard = cx.others().map(|member| member.id).filter(|id| cx.peers.hears_directly(*id, cx.now));
        let report = Message::Report(Box::new(Report {
            process: cx.process,
            number: self.reports,
            fitness,
            ending,
            hears: heard.filter(|_| replica.is_some()).collect(),
            replica,
        }));
        if let Some(relay) = cx.peers.next_hop(to, cx.now).filter(|hop| *hop != to) {
            cx.send_through(relay, to, report.clone());
        }
        if cx.peers.is_linked(to) {
            cx.send_through(to, to, report);
        }
    }

    /// Returns when `advance` must be called without an event.
    pub fn wakes_at(&self) -> Moment {
        let is_busy = self.replica.as_ref().is_some_and(|replica| replica.is_unsettled(&self.cx));
        let soon = is_busy.then_some(self.cx.now + BUSY_PERIOD);
        self.router.wakes_at().into_iter().chain(soon).fold(self.reports_at, Moment::min)
    }

    /// Returns true if clients may read this node's datastore.
    pub fn is_readable(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.is_readable(self.cx.now))
    }

    pub fn status(&self) -> Status {
        let mut status = Status { counts: self.cx.counts.clone(), ..Status::default() };
        match (&self.replica, self.router.failure) {
            (Some(replica), _) => replica.describe(&mut status, &self.cx),
            (None, Some(_)) => status.obstacle = Some("the log's file cannot be written".to_owned()),
            (None, None) => status.obstacle = Some("another process has the log".to_owned()),
        }
        status
    }
}
