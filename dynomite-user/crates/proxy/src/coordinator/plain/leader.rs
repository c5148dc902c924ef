//! Commands whose effect depends on the replica that executes them (`protocol::resp::replay`). One replica of the
//! datacenter, the leader, executes them first. The other replicas get a command with the same effect, at the client's
//! consistency level.
//! Owns: which replica is the leader, and which requests must wait until the others have been sent their part.
//!
//! Why at quorum levels, too? Replicas get the writes of different nodes in different orders. If all of them executed the LPOPs of two
//! clients together, one replica could give `a` to the first client and `b` to the second one, and another replica the other way round.
//! If no majority agrees, both clients get the same element, or an error although elements are gone. With a leader each element is
//! given out once, and the level says how many replicas have removed it before the client is answered. This costs a second round trip.
//! The leader has what quorum levels have acknowledged to be in a collection: see `gather::by_leader`.
//!
//! - Every node chooses the same leader for a key, as long as all nodes see the same replicas up. So two clients never
//!   get the same member from SPOP, and the ids of a stream increase in the order in which entries were added.
//! - Until the leader has replied, the client's next commands on that key must wait: the other replicas would execute
//!   them first. More requests with the same command of Redis may follow at once.

use dynomite_base::{MissedWrite, Moment};
use dynomite_protocol::memcache::{Decoder, replay::is_left_to_next};
use dynomite_protocol::resp::commands::find;
use dynomite_protocol::resp::{replay, results, transaction};
use dynomite_protocol::{Fault, Kind, Reply, Request, Routing, Stateful, Verb};
use dynomite_ring::{ConsistencyLevel, PeerId, Token, snitch};
use smallvec::SmallVec;

use crate::coordinator::clients::client_mut;
use crate::coordinator::dispatch::RequestContext;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plain::locks::{CONSENT, Consent};
use crate::coordinator::plain::missed;
use crate::coordinator::plan::route::{Need, Origin, Plan, Target, TargetRole};
use crate::coordinator::plan::suspects::Standing;
use crate::coordinator::run::fan_out::PriorExecution;
use crate::coordinator::run::gather::Leaders;
use crate::coordinator::run::in_flight::{InFlight, Ticket};
use crate::coordinator::run::{RequestState, decoded};
use crate::coordinator::split::fragments::{Join, join_mut};
use crate::coordinator::{Coordinator, CoordinatorSettings};

/// A command that was sent to its leader, or then to the other replicas.
pub(crate) struct LeaderRequest {
    frame: Vec<u8>,
    pub(super) client: ClientId,
    pub(super) level: ConsistencyLevel,
    /// Possible leaders. The next one is used if nothing could be sent to the previous one.
    candidates: SmallVec<Target, 4>,
    tried: usize,
    /// The leader's reply, which the client gets.
    reply: Vec<u8>,
    /// Replicas that have not answered, but may execute the command yet. They do not get its effects as well.
    pub(super) in_doubt: SmallVec<PeerId, 2>,
    /// The client waits until there is something for it: see `clients::blocking`.
    is_blocking: bool,
    /// That command was sent as a transaction, in which it does not block: see `wait_at`.
    pub is_transaction: bool,
    pub(super) consent: Option<Consent>,
}

impl LeaderRequest {
    pub fn frame(&self) -> &[u8] {
        &self.frame
    }

    pub fn new(
        frame: Vec<u8>,
        client: ClientId,
        level: ConsistencyLevel,
        candidates: SmallVec<Target, 4>,
    ) -> LeaderRequest {
        LeaderRequest {
            frame,
            client,
            level,
            candidates,
            tried: 0,
            reply: Vec::new(),
            in_doubt: SmallVec::new(),
            is_blocking: false,
            is_transaction: false,
            consent: None,
        }
    }

    /// Returns the replica that was asked last.
    pub(super) fn leader(&self) -> Target {
        self.candidates[self.tried - 1]
    }

    pub fn blocking(self) -> LeaderRequest {
        LeaderRequest { is_blocking: true, ..self }
    }

    /// The client will not wait any more where it does. It goes on at the first of these replicas.
    pub fn move_to(&mut self, candidates: SmallVec<Target, 4>) {
        let current = self.candidates.get(self.tried.wrapping_sub(1)).copied();
        let others = candidates.into_iter().filter(|target| Some(target.peer) != current.map(|current| current.peer));
        self.candidates = current.into_iter().chain(others).collect();
        self.tried = 1;
    }

    /// The first candidate has been asked already.
    pub(crate) fn already_sent(self) -> LeaderRequest {
        LeaderRequest { tried: 1, ..self }
    }
}

/// A client's command that a leader has not answered yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AtLeader {
    verb: Verb,
    tokens: SmallVec<u32, 2>,
}

impl AtLeader {
    pub fn of(request: &Request<'_>, settings: &CoordinatorSettings) -> AtLeader {
        let tokens = request.keys().map(|key| settings.token(key).0).collect();
        AtLeader { verb: request.command.verb, tokens }
    }
}

/// The part for the leader, and the part for the others.
const FIRST: u32 = 0;

/// A replica that has executed a command before the others.
#[derive(Clone, Copy)]
pub(crate) struct Executed<'a> {
    pub by: PeerId,
    /// The reply that it would give.
    pub vote: &'a [u8],
    /// Replicas that may have executed it, too. They do not get it again, and do not count for the consistency level.
    pub in_doubt: &'a [PeerId],
    /// The others get the same command, and a quorum must give the same reply: see `locks`.
    pub needs_consent: bool,
}

impl Executed<'_> {
    pub(crate) fn begun_in(&self, plan: &Plan) -> Option<PriorExecution> {
        let number = |peer: PeerId| {
            let is_there = |target: &Target| target.peer == peer && target.role == TargetRole::Vote;
            u8::try_from(plan.targets.iter().position(is_there)?).ok()
        };
        let in_doubt = self.in_doubt.iter().filter_map(|peer| number(*peer)).collect();
        Some(PriorExecution {
            by: number(self.by)?,
            vote: self.vote.to_vec(),
            in_doubt,
            needs_consent: self.needs_consent,
        })
    }
}

impl Coordinator {
    /// Returns true if one replica must execute a client's request before the others.
    pub(crate) fn needs_leader(
        &self,
        client: ClientId,
        request: &Request<'_>,
        plan: &Plan,
        level: ConsistencyLevel,
        effects: &impl Effects,
    ) -> bool {
        // The replicas execute a script anyway, so at a quorum the first one need not be waited for: its reply is taken (`gather::by_leader`).
        let waits_for_script = || level == ConsistencyLevel::DcOne && !self.has_c_target(client, plan, effects);
        plan.targets.len() > 1 && replay::is_needed(request) && (!replay::is_script(request) || waits_for_script())
    }

    /// Sends a request to the leader of the key with this token.
    pub(crate) fn on_led(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        (plan, token, level): (&Plan, Token, ConsistencyLevel),
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let candidates = self.begin_led(client, request, plan, token, effects);
        let led = LeaderRequest::new(self.buffers.copy_of(request.frame), client, level, candidates);
        if let Some(parent) = self.open_fragments(client, request, Join::Led(Box::new(led)), 1, now) {
            self.led_items.note(request, token, parent, &self.flight.tickets);
            self.ask_leader(parent, now, effects);
        }
    }

    /// Notes that the client's request is at a leader, and returns the replicas that may lead, in the order to try them.
    pub(crate) fn begin_led(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        plan: &Plan,
        token: Token,
        effects: &impl Effects,
    ) -> SmallVec<Target, 4> {
        if let Some(state) = client_mut(&mut self.clients, client) {
            state.at_leader.push(AtLeader::of(request, &self.settings));
        }
        let near = plan.targets.iter().filter(|target| target.datacenter == 0 && target.role == TargetRole::Vote);
        self.candidates(near.copied().collect(), token, effects)
    }

    /// Returns the replicas of this datacenter in an order that is the same at every node, starting with those that
    /// answer. Keys with the same owners have the same leader, so it can execute transactions with several of them.
    pub(crate) fn candidates(
        &self,
        mut candidates: SmallVec<Target, 4>,
        token: Token,
        effects: &impl Effects,
    ) -> SmallVec<Target, 4> {
        snitch::sort_leaders(&self.topology, token, &mut candidates, |target| target.peer);
        // A replica that is only slow goes on leading: nodes that disagree about that would give an element to two clients. One that is not
        // read may lack what was written before (`healing::absence`).
        candidates.sort_by_key(|target| !self.answers(target.peer, Kind::Read, Standing::Stalled, effects));
        candidates
    }

    pub(crate) fn ask_leader(&mut self, parent: Ticket, now: Moment, effects: &mut impl Effects) {
        let datacenters = self.topology.datacenters();
        // By name, so that every node has the same order.
        let position = datacenters.iter().filter(|datacenter| datacenter.name < datacenters[0].name).count();
        let Some(led) = led_mut(&mut self.flight.tickets, parent) else { return };
        let Some(target) = led.candidates.get(led.tried).copied() else { return };
        led.tried += 1;
        if led.is_blocking {
            let (client, frame) = (led.client, self.buffers.copy_of(&led.frame));
            self.wait_at(target.peer, parent, client, &frame, now, effects);
            return self.buffers.keep(frame);
        }
        let (client, mut frame, mut decoder) = (led.client, self.buffers.empty(), Decoder::default());
        let Some(request) = decoded(&led.frame, &mut decoder) else { return };
        replay::first(&request, position, datacenters.len(), &mut frame);
        let context = self.fragment_context(Some(parent), FIRST as usize, client, ConsistencyLevel::DcOne);
        if let Some(request) = decoded(&frame, &mut decoder) {
            self.dispatch(&request, Plan::of(target), context, now, effects);
        }
        self.buffers.keep(frame);
    }

    /// Sends a blocking command to the same replica again. See `wait_at` for what is different then.
    fn wait_at_same(&mut self, parent: Ticket, now: Moment, effects: &mut impl Effects) {
        if let Some(led) = led_mut(&mut self.flight.tickets, parent) {
            led.tried -= 1;
        }
        self.ask_leader(parent, now, effects);
    }

    /// The leader has replied, or the others have at the client's level.
    pub(crate) fn on_led_part(
        &mut self,
        parent: Ticket,
        number: u32,
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        if number == CONSENT {
            return self.on_consent(parent, reply, now, effects);
        }
        let Some(led) = led_mut(&mut self.flight.tickets, parent) else { return };
        if number != FIRST {
            let leaders = std::mem::take(&mut led.reply);
            let reply = if reply.is_error { reply } else { Reply { frame: &leaders, is_error: false } };
            return self.close(parent, reply, now, effects);
        }
        // A leader that does not reply may have executed the command. Then it differs from the other replicas, which is
        // better than to reject requests until it is back.
        // A transaction that is aborted has not been executed: the datastore may be out of memory.
        let fault = Fault::of_reply(&reply);
        let is_silent = fault.is_some_and(|fault| !fault.is_unsent());
        let is_refused = fault.is_some() || reply.frame.starts_with(b"-EXECABORT");
        // While a client waits nothing is written, and an element that was popped for a disconnected client is put back.
        // A hint would let the leader copy the key from a replica that is behind it, with elements that others have got.
        if !led.is_blocking && is_silent {
            let silent = &led.candidates[led.tried - 1];
            missed::count(silent, MissedWrite::timeout, &led.frame, &self.stats, effects);
        }
        if is_refused && led.tried < led.candidates.len() {
            let is_once = decoded(&led.frame, &mut Decoder::default()).is_some_and(|request| replay::is_once(&request));
            if is_once && is_silent {
                led.in_doubt.push(led.leader().peer);
            }
            return self.ask_leader(parent, now, effects);
        }
        let mut reply = reply;
        if led.is_blocking {
            let (client, frame) = (led.client, self.buffers.copy_of(&led.frame));
            if self.repeats_wait(client, parent, &frame, reply, now, effects) {
                return;
            }
            if led_mut(&mut self.flight.tickets, parent).is_some_and(|led| led.is_transaction) {
                reply.frame = reply.frame.strip_prefix(b"*1\r\n").unwrap_or(reply.frame);
            } else if self.is_abandoned_wait(client, reply) && self.has_written(client) {
                // On its own connection the command may have overtaken what the client itself has added.
                self.buffers.keep(frame);
                return self.wait_at_same(parent, now, effects);
            }
            let goes_on = self.end_wait(client, parent, &frame, reply, now, effects);
            self.buffers.keep(frame);
            if !goes_on {
                return;
            }
        } else if is_left_to_next(&led.frame, reply.frame, led.level != ConsistencyLevel::DcOne)
            && let Some(&next) = led.candidates[..=led.candidates.len() / 2].get(led.tried)
            && self.answers(next.peer, Kind::Read, Standing::Stalled, effects)
        {
            return self.ask_leader(parent, now, effects);
        }
        let Some(led) = led_mut(&mut self.flight.tickets, parent) else { return };
        let has_lock = |request: Request<'_>| !reply.is_error && replay::has_taken_lock(&request, reply.frame);
        if led.level != ConsistencyLevel::DcOne && decoded(&led.frame, &mut Decoder::default()).is_some_and(has_lock) {
            led.consent = Some(Consent::new(reply.frame, now));
            return self.ask_for_consent(parent, now, effects);
        }
        self.pass_on_effect(parent, reply, now, effects);
    }

    /// Gives the other replicas the effect of the leader's reply, unless they have had the request itself, and answers the client.
    pub(super) fn pass_on_effect(&mut self, parent: Ticket, reply: Reply<'_>, now: Moment, effects: &mut impl Effects) {
        let Some(led) = led_mut(&mut self.flight.tickets, parent) else { return };
        let (client, level, mut frame, mut decoder) = (led.client, led.level, self.buffers.empty(), Decoder::default());
        let Some(request) = decoded(&led.frame, &mut decoder) else { return };
        let has_effect = led.consent.is_none() && (!reply.is_error || replay::is_script(&request));
        let datacenters = self.topology.datacenters().len();
        let vote = if has_effect { replay::replay_among(datacenters, &request, reply.frame, &mut frame) } else { None };
        let answer = results::answer(&request, reply.frame);
        let reply = answer.as_deref().map_or(reply, |frame| Reply { frame, is_error: frame.starts_with(b"-") });
        let answered = AtLeader::of(&request, &self.settings);
        let is_executed = request.command.is_transaction() && transaction::is_executed(reply.frame);
        let messages = if is_executed { transaction::messages(&led.frame) } else { Vec::new() };
        let leader = led.leader().peer;
        if let Some(vote) = &vote {
            led.reply.extend_from_slice(reply.frame);
            self.replay(parent, &frame, vote, now, effects);
        }
        let written = answered.tokens.first().filter(|_| vote.is_some()).map(|token| Token(*token));
        for message in messages {
            self.publish_elsewhere(client, &message, (leader, written), now, effects);
        }
        self.buffers.keep(frame);
        if let Some(state) = client_mut(&mut self.clients, client)
            && let Some(at) = state.at_leader.iter().position(|one| *one == answered)
        {
            state.at_leader.swap_remove(at);
        }
        if vote.is_none() || level == ConsistencyLevel::DcOne {
            self.close(parent, reply, now, effects);
        }
    }

    /// Sends every other replica a command with the same effect. `vote` is the reply that the leader would give to it.
    fn replay(&mut self, parent: Ticket, frame: &[u8], vote: &[u8], now: Moment, effects: &mut impl Effects) {
        let Some(led) = led_mut(&mut self.flight.tickets, parent) else { return };
        let (client, level, leader) = (led.client, led.level, led.leader().peer);
        let (in_doubt, mut decoder) = (led.in_doubt.clone(), Decoder::default());
        let Some(request) = decoded(frame, &mut decoder) else { return };
        // Where one reply is sufficient, the client already has it.
        let parent = (level != ConsistencyLevel::DcOne).then_some(parent);
        let context = self.fragment_context(parent, FIRST as usize + 1, client, level);
        let context = RequestContext {
            executed: Some(Executed { by: leader, vote, in_doubt: &in_doubt, needs_consent: false }),
            ..context
        };
        let token = self.routing_token(&request);
        let plan = self.plan(&request, token, level, Origin::Client, effects);
        if plan.targets.iter().all(|target| target.peer == leader) {
            let reply = Reply { frame: vote, is_error: false };
            return self.deliver(context.reply_to, context.transform, now, reply, now, effects);
        }
        self.dispatch(&request, plan, context, now, effects);
    }

    /// Returns whose reply a client gets if the replicas execute a write together and answer differently.
    pub(crate) fn leaders_of(&self, request: &Request<'_>, plan: &Plan, effects: &impl Effects) -> Leaders {
        let is_compared = request.command.kind == Kind::Write && plan.need != Need::One && !replay::says_ok(request);
        let Some(token) = self.routing_token(request).filter(|_| is_compared) else { return Leaders::default() };
        let near = plan.targets.iter().filter(|target| target.datacenter == 0 && target.role == TargetRole::Vote);
        let leaders = self.candidates(near.copied().collect(), token, effects);
        let number = |leader: &Target| plan.targets.iter().position(|target| target.peer == leader.peer);
        let numbers = leaders.iter().filter_map(number).filter_map(|number| u8::try_from(number).ok()).collect();
        Leaders { numbers, is_awaited: replay::is_answered_by_leader(request) }
    }

    /// Returns true if the client's request must wait until a leader has replied. Executed now, it would overtake the
    /// leader's command on the way to the other replicas.
    pub(crate) fn waits_for_leader(&mut self, client: ClientId, request: &Request<'_>) -> bool {
        let Some(state) = client_mut(&mut self.clients, client) else { return false };
        let is_open = state.begun.transaction_mut().is_some();
        let verb = match request.command.routing {
            // These are executed by EXEC.
            Routing::Node | Routing::Stateful(Stateful::Multi) => return false,
            Routing::Stateful(Stateful::Exec) => find(transaction::NAME.as_bytes()).map(|command| command.verb),
            _ if is_open => return false,
            // SET, which the leader does not execute first, must not overtake SET with NX either.
            _ => replay::may_follow_at_once(request).then_some(request.command.verb),
        };
        let tokens: SmallVec<u32, 4> = request.keys().map(|key| self.settings.token(key).0).collect();
        // A script without keys may use any.
        let concerns = |one: &&AtLeader| {
            tokens.is_empty() || one.tokens.is_empty() || one.tokens.iter().any(|token| tokens.contains(token))
        };
        let mut before = state.at_leader.iter().filter(concerns);
        let waits = before.any(|one| Some(one.verb) != verb);
        if waits {
            state.phase.await_replies();
        }
        waits
    }
}

pub(crate) fn led_mut(in_flight: &mut InFlight<RequestState>, parent: Ticket) -> Option<&mut LeaderRequest> {
    match join_mut(in_flight, parent)? {
        Join::Led(led) => Some(led),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use dynomite_state::MissingData;

    use super::*;
    use crate::coordinator::Admission;
    use crate::coordinator::testing::{Dialogue, Recorder};

    const THREE: &str = "a/r1:2 a/r2:2 a/r3:2";

    #[test]
    fn the_others_remove_what_the_leader_has_taken() {
        let mut client = Dialogue::new(THREE, ConsistencyLevel::DcQuorum);
        assert_eq!(client.try_ask("spop foo"), (Admission::Accepted, "2:spop foo".into()));
        assert_eq!(client.answer(0, "$1\r\na"), "SREM foo a | 1:SREM foo a");
        // Together with the leader, a replica without the member and one that has not replied yet may still form a
        // majority.
        assert_eq!(client.answer(2, ":0"), "");
        assert_eq!(client.answer(1, ":1"), "=$1\r\na");
        assert_eq!(client.coordinator.in_flight(), 1, "the replica without the member gets the command again");
        // There was nothing to remove.
        client.recorder.legs.clear();
        client.ask("spop foo 3");
        assert_eq!(client.answer(0, "*0"), "=");
        assert_eq!(client.coordinator.in_flight(), 1);
    }

    const LEVELS: [ConsistencyLevel; 3] =
        [ConsistencyLevel::DcOne, ConsistencyLevel::DcQuorum, ConsistencyLevel::DcSafeQuorum];

    #[test]
    fn pops_are_executed_by_the_leader_at_every_level() {
        for level in LEVELS {
            for line in ["lpop foo", "lmove foo foo left right", "zpopmin foo", "getdel foo", "set foo v nx"] {
                assert_eq!(Dialogue::new(THREE, level).ask(line), format!("2:{line}"));
            }
            let mut client = Dialogue::new(THREE, level);
            client.ask("set foo v nx px 9");
            let passed = if level == ConsistencyLevel::DcOne { "SET foo v px 9" } else { "set foo v nx px 9" };
            assert!(client.answer(0, "+OK").starts_with(&format!("{passed} | 1:{passed}")));
            let mut client = Dialogue::new(THREE, level);
            client.ask("set foo w nx");
            assert_eq!(client.answer(0, "$-1"), "=$-1");
        }
    }

    /// All replicas execute it, and the client gets the leader's reply, though the others agree on another one.
    #[test]
    fn counting_commands_are_answered_by_the_leader() {
        for level in &LEVELS[1..] {
            for line in ["incr foo", "eval x 1 foo"] {
                let mut client = Dialogue::new(THREE, *level);
                assert_eq!(client.ask(line), format!("{line} | 1:{line} | 2:{line}"));
                assert_eq!([client.answer(0, ":5"), client.answer(1, ":5")].concat(), "");
                assert_eq!(client.answer(2, ":6"), "=:6");
            }
        }
    }

    #[test]
    fn at_dc_one_the_leaders_answer_is_enough() {
        let mut client = Dialogue::new("a/r1:2 a/r2:2 a/r3:2 b/x:0", ConsistencyLevel::DcOne);
        client.ask("spop foo");
        assert_eq!(client.answer(0, "$1\r\na"), "SREM foo a | 1:SREM foo a | 3>SREM foo a | =$1\r\na");
    }

    #[test]
    fn a_script_without_keys_writes_to_all_replicas_or_none() {
        let mut client = Dialogue::new(THREE, ConsistencyLevel::DcOne);
        assert_eq!(client.ask("eval x 0"), "2:eval x 0");
        assert_eq!(client.try_ask("get k").0, Admission::RetryLater, "it may write any key");
        assert_eq!(client.answer(0, ":1"), "eval x 0 | 1:eval x 0 | =:1");
        let mut client = Dialogue::new("a/r1:2147483648 a/r1:4294967295 a/r2:2", ConsistencyLevel::DcOne);
        assert_eq!(client.ask("eval x 0 a"), "EVAL_RO x 0 a");
        assert_eq!(client.answer(0, "-ERR Write commands are not allowed"), "=-ERR Write commands are not allowed");
        assert_eq!(client.ask("fcall f 0"), "FCALL_RO f 0");
        assert_eq!(client.try_ask("eval x 1 foo").0, Admission::Accepted);
    }

    /// The replica that gave an entry to its consumer knows that it did.
    #[test]
    fn an_entry_is_acknowledged_where_it_was_given_out_first() {
        for level in [ConsistencyLevel::DcOne, ConsistencyLevel::DcQuorum] {
            let mut client = Dialogue::new(THREE, level);
            assert_eq!(client.ask("xack foo g 5-1"), "2:xack foo g 5-1");
            assert!(client.answer(0, ":1").starts_with("xack foo g 5-1 | 1:xack foo g 5-1"));
            let mut client = Dialogue::new(THREE, level);
            client.ask("xack foo g 5-1");
            assert_eq!(client.answer(0, ":0"), "=:0");
        }
    }

    #[test]
    fn an_entry_has_one_id_everywhere() {
        let mut client = Dialogue::new(THREE, ConsistencyLevel::DcSafeQuorum);
        assert_eq!(client.ask("xadd foo * f v"), "2:xadd foo * f v");
        let insert = "1 foo 5-1 0 f v";
        let replayed = client.answer(0, "$3\r\n5-1");
        assert_eq!(replayed.matches(insert).count(), 2, "{replayed}");
        assert_eq!(client.answer(1, "$3\r\n5-1"), "=$3\r\n5-1");
        assert_eq!(client.ask("xadd foo 7-1 f v").matches("xadd foo 7-1 f v").count(), 3, "this one has it already");
    }

    #[test]
    fn another_replica_leads_while_the_first_one_is_away() {
        let mut client = Dialogue::new(THREE, ConsistencyLevel::DcQuorum);
        client.recorder.down = vec![2];
        assert_eq!(client.ask("spop foo"), "spop foo");
        client.recorder = Recorder::default();
        // The node is up, but its datastore is not.
        client.ask("spop foo");
        assert_eq!(client.answer(0, "-ERR Storage: Datastore refused connection"), "spop foo");
        assert_eq!(client.answer(1, "$1\r\na"), "1:SREM foo a | 2:SREM foo a");
        let mut client = Dialogue::new(THREE, ConsistencyLevel::DcQuorum);
        client.ask("spop foo");
        assert_eq!(client.answer(0, "-WRONGTYPE x"), "=-WRONGTYPE x");
    }

    /// It takes writes, but may lack earlier ones.
    #[test]
    fn a_node_that_is_not_read_leads_nothing() {
        let mut client = Dialogue::new("a/r3:2 a/r1:2 a/r2:2", ConsistencyLevel::DcOne);
        assert_eq!(client.ask("lpop foo"), "lpop foo");
        client.coordinator.control.replication.lack(MissingData::Writes);
        assert_eq!(client.ask("lpop other"), "1:lpop other");
        // The client gets this reply after that to its first command.
        assert_eq!(client.answer(1, "$1\r\na"), "2:LREM other 1 a | LREM other 1 a");
    }

    /// `SADD foo a` after an SPOP that removes `a`: another replica would add it first, and then remove it.
    #[test]
    fn later_requests_on_the_same_key_wait() {
        let mut client = Dialogue::new(THREE, ConsistencyLevel::DcOne);
        client.ask("spop foo");
        for line in ["sadd foo a", "smembers foo", "del x foo", "flushall"] {
            assert_eq!(client.try_ask(line), (Admission::RetryLater, String::new()), "{line}");
        }
        for line in ["spop foo", "get other", "ping"] {
            assert_eq!(client.try_ask(line).0, Admission::Accepted, "{line}");
        }
        assert!(client.answer(0, "$1\r\na").contains("SREM"));
        assert_eq!(client.try_ask("sadd foo a").0, Admission::RetryLater, "of the second one");
        assert!(client.answer(1, "$1\r\nb").contains("SREM"));
        assert_eq!(client.try_ask("sadd foo a").0, Admission::Accepted);
    }

    #[test]
    fn a_plain_form_of_the_command_waits_as_well() {
        let mut client = Dialogue::new(THREE, ConsistencyLevel::DcOne);
        client.ask("set foo a nx");
        assert_eq!(client.try_ask("set foo b").0, Admission::RetryLater);
        assert_eq!(client.try_ask("set foo b nx").0, Admission::Accepted);
    }

    #[test]
    fn a_script_that_was_killed_is_not_started_at_the_others() {
        let mut client = Dialogue::new(THREE, ConsistencyLevel::DcOne);
        assert_eq!(client.ask("fcall f 1 foo"), "2:fcall f 1 foo");
        assert!(client.answer(0, "-ERR Script killed by user with SCRIPT KILL...").starts_with("=-ERR"));
    }
}
