//! Blocking commands in a cluster (BLPOP and others).
//!
//! The replica that executes pops before the others (`plain::leader`) executes these as well. So all clients that wait for an
//! element of one list wait at one datastore, which serves them in their order, and no element is given to two of them.
//! When one has got something, the other replicas get a command with the same effect.
//!
//! - The command has a connection of its own. It leads to this node's datastore, or to the leader's node, which passes it on
//!   to its datastore (a delegated client). The end of the client's connection ends this one, too, so a client that has
//!   disconnected takes nothing.
//! - If the connection is lost before there was a reply, the client goes on waiting at the next replica.
//! - XREAD takes nothing away. It waits in the client's own rack.
//! - CLIENT UNBLOCK goes to the datastore at which the client waits, which knows whether it has given it something already.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::resp::acl::Users;
use dynomite_protocol::resp::session::{Mute, Session};
use dynomite_protocol::resp::state::{EXEC, MULTI};
use dynomite_protocol::resp::{give_back, transaction};
use dynomite_protocol::{Expect, Fault, Keys, Kind, Reply, Request};
use dynomite_ring::{ConsistencyLevel, PeerId, Reach, snitch, together};
use smallvec::SmallVec;

use crate::coordinator::clients::private::Private;
use crate::coordinator::clients::{ClientPhase, Requester, client_mut};
use crate::coordinator::dispatch::RequestContext;
use crate::coordinator::effects::{ClientId, Effects, Outgoing};
use crate::coordinator::plain::leader::{LeaderRequest, led_mut};
use crate::coordinator::plan::route::{Origin, Plan, Target};
use crate::coordinator::plan::suspects::Standing;
use crate::coordinator::run::in_flight::{NO_DEADLINE, Ticket};
use crate::coordinator::run::{ReplyTo, ReplyTransform, RequestState, Work, fault_of, request_of};
use crate::coordinator::split::fragments::Join;
use crate::coordinator::{Admission, Coordinator};

/// Returns false for a blocking command whose keys cannot be found. It gets the syntax error of this node's datastore.
pub(super) fn may_block(request: &Request<'_>) -> bool {
    request.key.is_some() || request.command.keys == Keys::None
}

impl Coordinator {
    /// Handles the reply to a blocking command, `frame`, before the client gets it. Returns false if the client gets none: its connection ends.
    pub(crate) fn end_wait(
        &mut self,
        client: ClientId,
        ticket: Ticket,
        frame: &[u8],
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> bool {
        if self.is_abandoned_wait(client, reply) {
            self.end_abandoned_wait(client, ticket, now, effects);
            return false;
        }
        self.note_taken(client, frame, reply);
        true
    }

    /// A blocking command of a client has this reply. The client may have disconnected while it was blocked, which is perhaps
    /// noticed only when the reply cannot be sent. Then what was taken for it must be put back.
    fn note_taken(&mut self, client: ClientId, frame: &[u8], reply: Reply<'_>) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        state.taken.clear();
        state.taken_from = state.session.database();
        // With CLIENT REPLY OFF the client wants no reply.
        if let Some(request) = request_of(frame).filter(|_| state.reply_queue.mute == Mute::Nothing) {
            give_back::write(&request, reply.frame, &mut state.taken);
        }
    }

    /// All replies were sent to a client. One that can still send has them, as far as a datastore would know.
    pub(crate) fn has_sent_all(&mut self, client: ClientId) {
        if let Some(state) = client_mut(&mut self.clients, client).filter(|state| !state.has_ended) {
            state.taken = Vec::new();
        }
    }

    /// Returns true if a client that sends nothing more got nothing. As with a direct connection to the datastore, its connection
    /// ends without a reply.
    pub(crate) fn is_abandoned_wait(&self, client: ClientId, reply: Reply<'_>) -> bool {
        self.has_ended(client) && matches!(reply.frame, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
    }

    pub(crate) fn has_written(&self, client: ClientId) -> bool {
        self.clients.get(client.0 as usize).and_then(Option::as_ref).is_some_and(|state| state.has_written)
    }

    /// Returns true if the client sends nothing more.
    pub fn has_ended(&self, client: ClientId) -> bool {
        self.clients.get(client.0 as usize).and_then(Option::as_ref).is_some_and(|state| state.has_ended)
    }

    /// Ends the connection of such a client. Input after the blocking command is not executed: a datastore would not have
    /// read it before it noticed that the client has disconnected.
    fn end_abandoned_wait(&mut self, client: ClientId, ticket: Ticket, now: Moment, effects: &mut impl Effects) {
        if let Some(state) = client_mut(&mut self.clients, client) {
            state.reply_queue.close(client, effects);
        }
        self.close(ticket, Reply { frame: b"", is_error: false }, now, effects);
    }

    /// Returns true if something is lost unless the client receives its last reply.
    pub(crate) fn awaits_receipt(&self, client: ClientId) -> bool {
        let state = self.clients.get(client.0 as usize).and_then(Option::as_ref);
        state.is_some_and(|state| state.has_ended && !state.taken.is_empty())
    }

    /// Puts back what was taken for a client that has not received it.
    pub fn give_back(&mut self, client: ClientId, now: Moment, effects: &mut impl Effects) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let (frame, database) = (std::mem::take(&mut state.taken), state.taken_from);
        let Some(request) = request_of(&frame).filter(|_| !frame.is_empty()) else { return };
        self.stats.bump(Stat::elements_given_back);
        if self.has_log() {
            return self.log_unasked(&request, database, self.write_level_for_log(client), now);
        }
        let level = ConsistencyLevel::DcOne;
        let plan = match self.is_served_alone(client) {
            true => Plan::of(Target::vote(PeerId::SELF, 0)),
            false => self.plan(&request, request.key.map(|key| self.token(key)), level, Origin::Client, effects),
        };
        let context =
            RequestContext { reply_to: ReplyTo::Unasked(database), ..self.fragment_context(None, 0, client, level) };
        self.dispatch(&request, plan, context, now, effects);
    }

    /// Returns true if this node's datastore is all that the client's requests need.
    pub(crate) fn is_served_alone(&self, client: ClientId) -> bool {
        let state = self.clients.get(client.0 as usize).and_then(Option::as_ref);
        self.topology.is_alone() && !self.has_log()
            || state.is_some_and(|state| state.requester == Requester::Delegated)
    }

    /// Returns true if the client has been blocked since this node was the only one. What it took now would stay at other nodes.
    pub(crate) fn was_blocked_alone(&self, client: ClientId) -> bool {
        let state = self
            .clients
            .get(client.0 as usize)
            .and_then(Option::as_ref)
            .filter(|state| state.phase == ClientPhase::Blocked);
        let entry = state.and_then(|state| self.flight.tickets.get(state.reply_queue.next_ticket()?));
        let Some(Work::Private(Private::Blocking(frame))) = entry.map(|entry| &entry.work) else { return false };
        // XREAD may stay at any owner.
        let stays = |request: &Request<'_>| {
            let is_owned = |key| snitch::near(&self.topology, self.token(key)).any(|one| one == PeerId::SELF);
            request.command.replay().is_none() && request.keys().all(is_owned)
        };
        !self.is_served_alone(client)
            && request_of(frame).is_some_and(|request| may_block(&request) && !stays(&request))
    }

    /// A peer's connection serves one of its clients from now on.
    pub(crate) fn delegate(&mut self, client: ClientId) {
        if let Some(state) = client_mut(&mut self.clients, client) {
            state.requester = Requester::Delegated;
            // The peer port has no login, and the peer checks the permissions of its own client.
            state.session = Session::new(state.session.id(), &Users::default());
        }
    }

    /// The client's connection to a single replica is lost.
    pub(crate) fn on_replica_lost(&mut self, client: ClientId) {
        if let Some(state) = client_mut(&mut self.clients, client) {
            state.begun.break_watch();
        }
    }

    pub(crate) fn block_in_cluster(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Admission {
        let candidates = match self.places_to_wait(client, request, effects) {
            Ok(candidates) => candidates,
            Err(why) => {
                self.stats.bump(Stat::client_refused_commands);
                return self.refuse(client, request, &why, effects);
            }
        };
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        let level = state.levels.of(request);
        let led = LeaderRequest::new(self.buffers.copy_of(request.frame), client, level, candidates).blocking();
        let Some(parent) = self.open_fragments(client, request, Join::Led(Box::new(led)), 1, now) else {
            return Admission::Accepted;
        };
        // It writes nothing while it waits, so a pause of all writes does not wait for it.
        if let Some(entry) = self.flight.tickets.get_mut(parent) {
            entry.kind = Kind::Read;
        }
        if let Some(state) = client_mut(&mut self.clients, client) {
            state.block();
            // The command may need another replica than the one that watches keys.
            state.begun.break_watch();
        }
        self.ask_leader(parent, now, effects);
        Admission::Hold
    }

    /// Returns the replicas at which the client may wait, the best one first, or why there is none.
    fn places_to_wait(
        &self,
        client: ClientId,
        request: &Request<'_>,
        effects: &impl Effects,
    ) -> Result<SmallVec<Target, 4>, String> {
        let name = request.command.name;
        let Some(token) = request.key.map(|key| self.token(key)) else {
            // Redisson probes for WAITAOF before its first lock, and does without it only after these words.
            let prefix = if name == "waitaof" { "unknown command 'waitaof'. " } else { "" };
            return Err(format!(
                "{prefix}Dynomite: '{name}' is not served in a cluster, where the consistency level says how many replicas must answer"
            ));
        };
        let (_, owners) = together(&self.topology, request.keys().map(|key| self.token(key)), Reach::All);
        if owners > 1 {
            return Err(self.unsplittable(request));
        }
        let replicas = snitch::near(&self.topology, token).filter(|peer| !self.is_c(*peer, client.0, effects));
        let mut replicas: SmallVec<Target, 4> = replicas.map(|peer| Target::vote(peer, 0)).collect();
        match request.command.replay().is_some() {
            true => replicas = self.candidates(replicas, token, effects),
            false => replicas.sort_by_key(|target| !self.answers(target.peer, Kind::Read, Standing::Stalled, effects)),
        }
        match replicas.is_empty() {
            true => Err(format!("Dynomite: '{name}' is not served by C Dynomite, which has all replicas of the key")),
            false => Ok(replicas),
        }
    }

    /// Returns true if the client must not stay with this replica, because it has lost the key or another one executes commands first now. Two clients at different
    /// replicas would get the same element, and a key that is watched at one of them may be changed at the other.
    pub(crate) fn must_leave(&mut self, client: ClientId, replica: PeerId, effects: &impl Effects) -> bool {
        let Some(Some(state)) = self.clients.get(client.0 as usize) else { return false };
        if state.has_ended {
            return false;
        }
        let ticket = state.reply_queue.next_ticket().filter(|_| state.phase == ClientPhase::Blocked);
        let watched = state.watched_token().filter(|_| state.reply_queue.is_empty() && !self.has_log());
        let waiting = ticket.and_then(|ticket| led_mut(&mut self.flight.tickets, ticket)).and_then(|led| {
            let request = request_of(led.frame())?;
            let token = self.settings.token(request.key?);
            // XREAD may stay at any owner.
            let stays =
                request.command.replay().is_none() && snitch::near(&self.topology, token).any(|one| one == replica);
            (!stays).then_some(token)
        });
        let Some(token) = waiting.or(watched) else { return false };
        let replicas = snitch::near(&self.topology, token).filter(|peer| !self.is_c(*peer, client.0, effects));
        let candidates = self.candidates(replicas.map(|peer| Target::vote(peer, 0)).collect(), token, effects);
        let leaves = candidates.first().is_some_and(|leader| leader.peer != replica);
        if leaves && let Some(led) = ticket.and_then(|ticket| led_mut(&mut self.flight.tickets, ticket)) {
            led.move_to(candidates);
        }
        leaves
    }

    /// Sends the command to one replica, on a connection of its own.
    pub(crate) fn wait_at(
        &mut self,
        replica: PeerId,
        parent: Ticket,
        client: ClientId,
        frame: &[u8],
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(state) = client_mut(&mut self.clients, client) else {
            return self.fail(parent, Fault::DatastoreUnavailable, now, effects);
        };
        // A client that sends nothing more may have disconnected. It gets what is there, but must not consume an element that is
        // added later. In a transaction no command blocks. It takes the way of other requests, behind what the client itself has added.
        if state.has_ended {
            if let Some(led) = led_mut(&mut self.flight.tickets, parent) {
                led.is_transaction = true;
            }
            let frames = [MULTI, frame, EXEC].concat();
            let frame = transaction::pack(&frames, 3).unwrap_or_default();
            let context = self.fragment_context(Some(parent), 0, client, ConsistencyLevel::DcOne);
            if let Some(request) = request_of(&frame) {
                self.dispatch(&request, Plan::of(Target::vote(replica, 0)), context, now, effects);
            }
            return;
        }
        let entry = RequestState {
            reply_to: ReplyTo::Fragment { parent, number: 0 },
            transform: ReplyTransform::AsIs,
            kind: Kind::Read,
            started: now,
            work: Work::Private(Private::Other),
        };
        let ticket = self.flight.open(entry, NO_DEADLINE, now, &mut self.clients);
        let outgoing = Outgoing { leg: ticket.leg(0), frame, expect: Expect::Resp, is_write: false, has_copies: false };
        if let Err(error) = effects.to_replica(client, replica, outgoing) {
            self.fail(ticket, fault_of(error, replica), now, effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::testing::{Dialogue, ask_in};

    /// The third rack is the leader for the key `foo`.
    const TOPOLOGY: &str = "a/r1:2 a/r2:2 a/r3:2";

    #[test]
    fn the_others_remove_what_the_client_has_got() {
        let mut client = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcOne);
        assert_eq!(client.ask("blpop foo 0"), "at 2: blpop foo 0");
        assert_eq!(client.answer(0, "*2\r\n$3\r\nfoo\r\n$1\r\nv"), "LREM foo 1 v | 1:LREM foo 1 v | =foo v");
        assert_eq!(client.ask("blpop foo 1"), "at 2: blpop foo 1");
        assert_eq!(client.answer_last("*-1"), "=");
        (1..3).for_each(|leg| _ = client.answer(leg, ":1"));
        assert_eq!(client.coordinator.in_flight(), 0);
    }

    #[test]
    fn an_undelivered_element_is_put_back() {
        let put_back = "LPUSH foo v | 1:LPUSH foo v | 2:LPUSH foo v";
        for (is_sent, has_ended, given_back) in
            [(true, false, ""), (false, false, put_back), (true, true, put_back), (false, true, put_back)]
        {
            let mut client = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcOne);
            client.ask("blpop foo 0");
            if has_ended {
                client.coordinator.input_ended(Dialogue::CLIENT);
            }
            let taken = client.answer_last("*2\r\n$3\r\nfoo\r\n$1\r\nv");
            assert_eq!(taken, "LREM foo 1 v | 1:LREM foo 1 v | =foo v");
            if is_sent {
                client.coordinator.has_sent_all(Dialogue::CLIENT);
            }
            assert_eq!(client.coordinator.awaits_receipt(Dialogue::CLIENT), has_ended);
            client.recorder.said.clear();
            client.coordinator.give_back(Dialogue::CLIENT, client.now, &mut client.recorder);
            assert_eq!(client.recorder.said.join(" | "), given_back);
            assert!(!client.coordinator.awaits_receipt(Dialogue::CLIENT));
        }
    }

    #[test]
    fn a_client_goes_on_waiting_where_a_replica_is_left() {
        let mut client = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcQuorum);
        client.ask("brpop foo 0");
        let lost = client.recorder.legs[0];
        client.coordinator.on_lost(lost, Fault::PeerLost, client.now, &mut client.recorder);
        assert_eq!(client.recorder.said, ["at 0: brpop foo 0"]);
        assert_eq!(client.recorder.counted, [""; 0], "the replica has missed no write");
        client.recorder.said.clear();
        assert_eq!(client.answer(1, "*2\r\n$3\r\nfoo\r\n$1\r\nv"), "1:LREM foo -1 v | 2:LREM foo -1 v");
        assert_eq!(client.answer(2, ":1"), "=foo v");
        client.answer(3, ":1");
        assert_eq!(client.coordinator.in_flight(), 0);
    }

    #[test]
    fn a_client_waits_at_the_replica_that_leads() {
        let mut client = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcOne);
        client.recorder.down = vec![2];
        assert_eq!(client.ask("blpop foo 0"), "at 0: blpop foo 0");
        let must_leave = |client: &mut Dialogue, replica| {
            client.coordinator.must_leave(Dialogue::CLIENT, PeerId(replica), &client.recorder)
        };
        assert!(!must_leave(&mut client, 0));
        client.recorder.down.clear();
        assert!(must_leave(&mut client, 0));
        let lost = client.recorder.legs[0];
        client.coordinator.on_lost(lost, Fault::PeerNotConnected, client.now, &mut client.recorder);
        assert_eq!(client.recorder.said, ["at 2: blpop foo 0"]);
        assert!(!must_leave(&mut client, 2));
        assert_eq!(client.recorder.counted, [""; 0], "nothing was missed");
    }

    #[test]
    fn a_client_that_has_disconnected_waits_nowhere() {
        let mut client = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcOne);
        client.ask("blpop foo 0");
        client.coordinator.disconnect(Dialogue::CLIENT);
        let lost = client.recorder.legs[0];
        client.coordinator.on_lost(lost, Fault::PeerLost, client.now, &mut client.recorder);
        assert_eq!(client.recorder.said, [""; 0]);
        assert_eq!(client.coordinator.in_flight(), 0);
    }

    #[test]
    fn a_client_that_sends_nothing_more_gets_what_is_there() {
        for (reply, said, next) in [
            ("*1\r\n*2\r\n$3\r\nfoo\r\n$1\r\nv", "LREM foo 1 v | 1:LREM foo 1 v | =foo v", "incr n"),
            ("*1\r\n*-1", "= | close", ""),
        ] {
            let mut client = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcOne);
            client.coordinator.input_ended(Dialogue::CLIENT);
            // On the way of other requests: it may have added the element itself.
            let asked = client.ask("blpop foo 0");
            assert!(asked.starts_with("2:dyno_transaction 3 *1 MULTI blpop foo 0 EXEC"), "{asked}");
            assert_eq!(client.answer(0, reply), said);
            assert!(client.ask("incr n").starts_with(next));
            assert_eq!(client.recorder.legs.len(), if next.is_empty() { 1 } else { 6 });
        }
    }

    #[test]
    fn requests_behind_an_abandoned_wait_are_not_executed() {
        for topology in [TOPOLOGY, "a/r1:0"] {
            let mut client = Dialogue::new(topology, ConsistencyLevel::DcOne);
            client.ask("blpop foo 0");
            client.coordinator.input_ended(Dialogue::CLIENT);
            assert_eq!(client.answer(0, "*-1"), "= | close");
            assert_eq!(client.ask("incr n"), "");
        }
    }

    #[test]
    fn a_client_that_has_written_asks_once_more_behind_its_writes() {
        let mut client = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcOne);
        client.ask("rpush foo v");
        (0..3).for_each(|leg| _ = client.answer(leg, ":1"));
        client.ask("blpop foo 0");
        client.coordinator.input_ended(Dialogue::CLIENT);
        let asked = client.answer_last("*-1");
        assert!(asked.starts_with("2:dyno_transaction 3 *1 MULTI blpop foo 0 EXEC"), "{asked}");
        assert!(client.answer_last("*1\r\n*2\r\n$3\r\nfoo\r\n$1\r\nv").ends_with("=foo v"));
    }

    #[test]
    fn a_client_is_unblocked_where_it_waits() {
        let mut client = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcOne);
        let id = client.ask("client id").trim_start_matches("=:").to_owned();
        client.coordinator.register_client(Dialogue::CLIENT, &client.recorder);
        assert_eq!(client.ask(&format!("client unblock {id}")), "=:0");
        client.coordinator.on_connection_id(Dialogue::CLIENT, Some(PeerId(2)), 7);
        assert_eq!(client.ask(&format!("client unblock {id}")), "2:CLIENT UNBLOCK 7 TIMEOUT");
        assert_eq!(client.answer_last(":1"), "=:1");
        client.coordinator.on_connection_id(Dialogue::CLIENT, Some(PeerId::SELF), 8);
        assert_eq!(client.ask(&format!("client unblock {id} error")), "CLIENT UNBLOCK 8 ERROR");
        // The other node knows which of its datastore's connections that is.
        let mut there = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcOne);
        there.coordinator.delegate(Dialogue::CLIENT);
        let id = there.ask("client id").trim_start_matches("=:").to_owned();
        there.coordinator.on_connection_id(Dialogue::CLIENT, None, 9);
        there.coordinator.connect(ClientId(1), Requester::Peer, Moment(0));
        let mut unblock = |id: &str| {
            let recorder = std::mem::take(&mut there.recorder);
            let line = format!("client unblock {id} error");
            there.recorder = ask_in(&mut there.coordinator, recorder, &line, |coordinator, request, recorder| {
                coordinator.on_peer_request(ClientId(1), request, Origin::Execute, Moment(0), recorder);
            });
            std::mem::take(&mut there.recorder.said)
        };
        assert_eq!(unblock("999"), ["=:0"]);
        assert_eq!(unblock(&id), ["CLIENT UNBLOCK 9 ERROR"]);
    }

    #[test]
    fn streams_are_read_in_the_own_rack() {
        let mut client = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcOne);
        assert_eq!(client.ask("xread block 0 streams foo $"), "at 0: xread block 0 streams foo $");
        assert_eq!(client.answer(0, "*1\r\n*2\r\n$3\r\nfoo\r\n*0"), "=foo");
        assert_eq!(client.coordinator.in_flight(), 0);
    }

    #[test]
    fn unsupported_blocking_commands_are_refused() {
        let mut client = Dialogue::new("a/r1:2147483648 a/r1:4294967295 a/r2:0", ConsistencyLevel::DcOne);
        let why = "=-ERR Dynomite: Keys of 'blpop' belong to different nodes; a hash_tag keeps them together, \
                   and so does a common prefix in the hash_prefixes of a new cluster";
        assert_eq!(client.ask("blpop foo bar 0"), why);
        assert!(client.ask("wait 1 0").starts_with("=-ERR Dynomite: 'wait' is not served in a cluster"));
        assert!(client.ask("waitaof 0 0 0").starts_with("=-ERR unknown command 'waitaof'. Dynomite: "));
        let mut client = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcOne);
        client.recorder.c_nodes = vec![2];
        assert_eq!(client.ask("blpop foo 0"), "at 0: blpop foo 0", "the leader is a C node");
    }

    #[test]
    fn a_delegated_client_is_served_by_this_datastore() {
        let mut client = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcOne);
        client.coordinator.delegate(Dialogue::CLIENT);
        assert_eq!(client.ask("ping"), "=+PONG");
        assert_eq!(client.ask("blpop foo 0"), "private blpop foo 0");
        assert_eq!(client.answer(0, "*-1"), "=");
        let lines = ["MULTI", "blpop foo 0", "EXEC"].map(|line| client.ask(line));
        assert_eq!(lines, ["=+OK", "=+QUEUED", "MULTI blpop foo 0 EXEC"]);
        client.answer_last("*1\r\n*-1");
        assert_eq!(client.ask("get foo"), "=-ERR 'get' is for the node that a client is connected to");
    }
}
