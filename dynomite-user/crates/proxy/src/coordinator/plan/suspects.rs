//! Replicas that were slow lately, as this worker saw it. Where there is a choice others are asked before them, until they
//! answer a probe in time.
//! Owns: each replica's standing and the probes that are under way. Knows nothing of: links, levels.

use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_protocol::{Expect, Fault, Kind, Protocol, Reply};
use dynomite_ring::PeerId;

use crate::coordinator::Coordinator;
use crate::coordinator::context::Context;
use crate::coordinator::effects::{Ask, Effects, Leg, Outgoing};
use crate::coordinator::run::deadlines::{CLASS_PROBE, HEDGE_AFTER, STALLED_AFTER};
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{Flight, ReplyTo, ReplyTransform, RequestState, Work, send};

/// How a replica answered lately; the worst is the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    #[default]
    Prompt,
    /// An answer took longer than `HEDGE_AFTER`.
    Slow,
    /// An answer took longer than `STALLED_AFTER`: the datastore or the link hangs, or is overloaded.
    Stalled,
    /// An answer did not come before the request's deadline.
    Hung,
}

impl Standing {
    fn after(time: Duration) -> Standing {
        match time {
            _ if time <= HEDGE_AFTER => Standing::Prompt,
            _ if time <= STALLED_AFTER => Standing::Slow,
            _ => Standing::Stalled,
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Suspect {
    standing: Standing,
    /// When it was sent the probe that it has not answered yet.
    probed_at: Option<Moment>,
}

/// By `PeerId`; `PeerId::SELF` is this node's own datastore.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    replicas: Vec<Suspect>,
    /// So many are not `Prompt`. Each of them has a ticket of its own, on which it is probed.
    count: usize,
}

/// How often a replica that is not `Prompt` is probed, one probe at a time. A probe waits in the same queue as requests, so
/// it is answered as soon as the replica works again.
const PROBE_EVERY: Duration = Duration::from_millis(250);

impl Suspects {
    pub fn len(&self) -> usize {
        self.count
    }

    pub(crate) fn standing(&self, peer: PeerId) -> Standing {
        match self.count {
            0 => Standing::Prompt,
            _ => self.replicas.get(peer.0 as usize).map_or(Standing::Prompt, |replica| replica.standing),
        }
    }

    /// `true`: it was `Prompt` until now.
    fn lower(&mut self, peer: PeerId, standing: Standing) -> bool {
        let replica = self.replica_mut(peer);
        let before = replica.standing;
        replica.standing = before.max(standing);
        let is_new = before == Standing::Prompt && standing > Standing::Prompt;
        self.count += usize::from(is_new);
        is_new
    }

    /// `true`: a probe is to be sent now.
    fn begin_probe(&mut self, peer: PeerId, now: Moment) -> bool {
        let replica = self.replica_mut(peer);
        let is_due = replica.probed_at.is_none();
        replica.probed_at.get_or_insert(now);
        is_due
    }

    /// The probe is lost, or its reply is no answer.
    pub(crate) fn lose_probe(&mut self, peer: PeerId) {
        self.replica_mut(peer).probed_at = None;
    }

    /// `true`: the replica is `Prompt` again.
    fn end_probe(&mut self, peer: PeerId, now: Moment) -> bool {
        let replica = self.replica_mut(peer);
        let Some(probed_at) = replica.probed_at.take() else { return false };
        replica.standing = Standing::after(now.since(probed_at));
        let is_prompt = replica.standing == Standing::Prompt;
        self.count -= usize::from(is_prompt);
        is_prompt
    }

    fn forget(&mut self, peer: PeerId) {
        let replica = std::mem::take(self.replica_mut(peer));
        self.count -= usize::from(replica.standing > Standing::Prompt);
    }

    fn replica_mut(&mut self, peer: PeerId) -> &mut Suspect {
        let index = peer.0 as usize;
        if self.replicas.len() <= index {
            self.replicas.resize(index + 1, Suspect::default());
        }
        &mut self.replicas[index]
    }
}

impl Coordinator {
    /// Returns true if clients that wait at this replica should wait elsewhere.
    pub(crate) fn is_hung(&self, peer: PeerId) -> bool {
        self.flight.suspects.standing(peer) == Standing::Hung
    }

    /// After this time without an answer of this node's datastore, another replica is asked for what one can read in no time.
    /// `None`: there is no other one.
    pub fn asks_others_after(&self) -> Option<Duration> {
        let route = &self.settings.route;
        let is_near = !route.reads_stay && self.topology.own_datacenter().racks.len() > 1;
        let is_far = route.remote_reads && self.topology.datacenters().len() > 1;
        (is_near || is_far).then_some(STALLED_AFTER)
    }

    /// Returns true if other replicas are asked before this node's datastore, which answered late or not at all.
    pub fn avoids_own_datastore(&self) -> bool {
        self.flight.suspects.standing(PeerId::SELF) >= Standing::Stalled && self.asks_others_after().is_some()
    }

    /// This node's datastore does not answer what the kernel has asked it.
    pub fn avoid_own_datastore(&mut self, now: Moment) {
        self.suspect(PeerId::SELF, Standing::Stalled, now);
    }

    /// Is the replica likely to answer a request of this kind, and has its standing been no worse?
    pub(crate) fn answers(&self, peer: PeerId, kind: Kind, at_worst: Standing, effects: &impl Effects) -> bool {
        // A datastore that lacks data takes writes, but would answer an INCR with an old number.
        let may_serve =
            peer != PeerId::SELF || self.flight.local_datastore.serves(kind) && !self.control.replication.catches_up();
        may_serve && effects.is_up(peer) && self.flight.suspects.standing(peer) <= at_worst
    }

    pub(crate) fn suspect(&mut self, peer: PeerId, standing: Standing, now: Moment) {
        self.with_flight(now, &mut (), |flight, cx| flight.suspect(peer, standing, cx));
    }

    /// Lowers the standing of a peer that replies that its datastore has not answered in time. That reply comes shortly before this node's
    /// own deadline, and means the same.
    pub(crate) fn note_timeout_at_peer(&mut self, leg: Leg, reply: Reply<'_>, now: Moment) {
        let (ticket, number) = Ticket::of_leg(leg);
        let Some(entry) = self.flight.tickets.get(ticket) else { return };
        let peer = match &entry.work {
            Work::Single { peer, .. } | Work::Series { peer, .. } => Some(*peer),
            Work::FanOut(fan) => fan.unanswering(number, reply),
            _ => None,
        };
        let is_late = now.since(entry.started) >= self.datastore_timeout() / 2;
        if let Some(peer) = peer.filter(|_| is_late && Fault::of_node(&reply) == Some(Fault::DatastoreUnavailable)) {
            self.suspect(peer, Standing::Hung, now);
        }
    }

    /// It is time for a replica's next probe: a read of a key that does not exist. Peers would answer a PING without asking
    /// their datastore.
    pub(crate) fn on_probe_due(&mut self, ticket: Ticket, peer: PeerId, now: Moment, effects: &mut impl Effects) {
        if peer != PeerId::SELF && self.topology.node(peer).is_none() {
            self.flight.suspects.forget(peer);
            return self.end_probes(ticket);
        }
        self.flight.tickets.postpone(ticket, CLASS_PROBE, now + PROBE_EVERY);
        if !effects.is_up(peer) || !self.flight.suspects.begin_probe(peer, now) {
            return;
        }
        let (frame, expect): (&[u8], _) = match self.settings.protocol {
            Protocol::Resp => (b"*2\r\n$3\r\nGET\r\n$16\r\ndyn_o_mite:probe\r\n", Expect::Resp),
            Protocol::Memcache => (b"get dyn_o_mite:probe\r\n", Expect::Values),
        };
        let outgoing = Outgoing { leg: ticket.leg(0), frame, expect, is_write: false, has_copies: false };
        let sent = send(&mut self.flight.local_datastore, (peer, Ask::Execute), 0, outgoing, effects);
        if sent.is_err() {
            self.flight.suspects.lose_probe(peer);
        }
    }

    pub(crate) fn on_probe_answered(&mut self, ticket: Ticket, peer: PeerId, reply: Reply<'_>, now: Moment) {
        if Fault::of_node(&reply).is_some() {
            self.flight.suspects.lose_probe(peer);
        } else if self.flight.suspects.end_probe(peer, now) {
            self.end_probes(ticket);
        }
    }

    fn end_probes(&mut self, ticket: Ticket) {
        self.flight.tickets.close(ticket);
        self.stats.sub(Stat::replicas_avoided, 1);
    }
}

impl Flight {
    /// Lowers a replica's standing; it is probed from now on. Those of other datacenters are not judged: while a link there is
    /// slow, writes that took another one would overtake those that are in it.
    pub(crate) fn suspect<E>(&mut self, peer: PeerId, standing: Standing, cx: &Context<'_, E>) {
        let is_judged = cx.topology.is_near(peer) && !cx.topology.is_alone();
        if !is_judged || !self.suspects.lower(peer, standing) {
            return;
        }
        cx.stats.bump(Stat::replicas_avoided);
        let work = Work::Probe(peer);
        let entry = RequestState {
            reply_to: ReplyTo::Nobody,
            transform: ReplyTransform::AsIs,
            kind: Kind::Read,
            started: cx.now,
            work,
        };
        self.tickets.open(entry, CLASS_PROBE, cx.now + PROBE_EVERY);
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::ConsistencyLevel::{self, DcOne, DcQuorum};

    use super::*;
    use crate::coordinator::testing::Dialogue;

    const TOPOLOGY: &str = "a/r1:0 a/r2:0 a/r3:0";

    /// The datastore of this node hangs for the first request, which costs it some time.
    fn hung(level: ConsistencyLevel) -> Dialogue {
        let mut client = Dialogue::new(TOPOLOGY, level);
        client.ask("get k");
        client.at(100);
        client.answer(1, "+A");
        assert_eq!(client.coordinator.flight.suspects.len(), 1);
        client
    }

    /// Sends a read that is answered at once, and returns its targets.
    fn reads(client: &mut Dialogue) -> String {
        let asked = client.ask("get k");
        assert_eq!(client.answer_last("+A"), "=+A");
        asked
    }

    fn probe(client: &mut Dialogue, at: u64) -> usize {
        let before = client.recorder.probed.len();
        assert_eq!(client.at(at), "");
        client.recorder.probed.len() - before
    }

    fn answer(client: &mut Dialogue, reply: &str) {
        let (peer, leg) = *client.recorder.probed.last().expect("a probe");
        assert_eq!(peer, PeerId::SELF);
        client.recorder.legs.push(leg);
        assert_eq!(client.answer_last(reply), "");
    }

    #[test]
    fn a_replica_that_hung_is_asked_last_until_it_answers_a_probe() {
        let mut client = hung(DcOne);
        assert_eq!(reads(&mut client), "1:get k");
        assert_eq!(client.ask("set k v"), "1:set k v | 2:set k v | set k v");
        assert_eq!([client.answer(3, "+OK"), client.answer(4, "+OK")], ["=+OK", ""]);
        // One probe at a time.
        assert_eq!(probe(&mut client, 349), 0);
        assert_eq!(probe(&mut client, 350), 1);
        assert_eq!(probe(&mut client, 600), 0);
        // The answer came late: the next one may be in time.
        answer(&mut client, "$-1");
        assert_eq!(reads(&mut client), "1:get k");
        assert_eq!(probe(&mut client, 850), 1);
        answer(&mut client, "$-1");
        assert_eq!(reads(&mut client), "get k");
        assert_eq!(
            (client.coordinator.flight.suspects.len(), client.coordinator.stats.get(Stat::replicas_avoided)),
            (0, 0)
        );
    }

    #[test]
    fn a_probe_without_an_answer_is_sent_again() {
        let mut client = hung(DcOne);
        assert_eq!(probe(&mut client, 350), 1);
        answer(&mut client, "-ERR Storage: Datastore refused connection");
        assert_eq!(reads(&mut client), "1:get k");
        assert_eq!(probe(&mut client, 600), 1);
        let (_, leg) = *client.recorder.probed.last().expect("a probe");
        client.coordinator.on_lost(leg, Fault::DatastoreUnavailable, client.now, &mut client.recorder);
        assert_eq!(probe(&mut client, 850), 1);
        // It works, though it loads its data.
        answer(&mut client, "-LOADING");
        assert_eq!(reads(&mut client), "get k");
    }

    #[test]
    fn a_quorums_read_leaves_out_a_replica_that_was_slow() {
        let mut client = Dialogue::new(TOPOLOGY, DcQuorum);
        assert_eq!(client.ask("get k"), "get k | 1:get k");
        client.answer(0, "+A");
        assert_eq!(client.at(20), "2:get k");
        assert_eq!(client.answer(2, "+A"), "=+A");
        assert_eq!(client.ask("get k"), "get k | 2:get k");
        assert_eq!([client.answer(3, "+A"), client.answer(4, "+A")], ["", "=+A"]);
        assert_eq!(probe(&mut client, 300), 1);
    }

    #[test]
    fn where_all_are_slow_the_order_stays() {
        let mut client = Dialogue::new(TOPOLOGY, DcQuorum);
        client.ask("get k");
        client.at(20);
        client.ask("get k");
        client.at(40);
        assert_eq!(client.coordinator.flight.suspects.len(), 3);
        assert_eq!(client.ask("get k"), "get k | 1:get k");
    }

    #[test]
    fn a_leader_whose_datastore_hangs_is_waited_for_once() {
        for line in ["lpop k", "incr k"] {
            let mut client = Dialogue::new("a/r1:2 a/r2:2 a/r3:2", DcQuorum);
            assert!(client.ask(line).ends_with(&format!("2:{line}")));
            client.now = client.now + client.coordinator.datastore_timeout();
            client.answer_last("-ERR Storage: Datastore refused connection");
            assert_eq!(client.ask("lpop other"), "lpop other", "{line}");
        }
    }
}
