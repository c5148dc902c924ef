//! Chooses how a request is executed, and starts it: from memory, at one target, at a leader first, or at all replicas.
//! Next on the walk: `plan` for the targets, `run` for the ticket.

pub(crate) mod from_memory;
pub(crate) mod lanes;
pub(super) mod led_items;
mod log_answers;
pub(crate) mod logged;
pub(crate) mod messages;
mod second_choice;
pub(crate) mod series;
mod shared_calls;
pub(crate) mod single;

use dynomite_base::Moment;
use dynomite_protocol::memcache::replay::are_alike;
use dynomite_protocol::resp::results;
use dynomite_protocol::resp::transaction;
use dynomite_protocol::{Expect, Flags, Kind, Protocol, Replay, Request, ScriptUse, Ttl};
use dynomite_ring::{ConsistencyLevel, PeerId, Token};

use crate::coordinator::Coordinator;
use crate::coordinator::clients::{client_mut, transform_of};
use crate::coordinator::dispatch::single::with_frame;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plain::leader::Executed;
use crate::coordinator::plain::per_element;
use crate::coordinator::plan::route::{self, Origin, RouteQuery, Target};
use crate::coordinator::plan::scripts;
use crate::coordinator::plan::suspects::Standing;
use crate::coordinator::run::fan_out::FanOut;
use crate::coordinator::run::gather::{Comparison, Gather, Leaders};
use crate::coordinator::run::{Delivery, ReplyTo, ReplyTransform, request_of};

/// The context of a request: where its reply goes, and in which form.
#[derive(Clone, Copy)]
pub(crate) struct RequestContext<'a> {
    pub reply_to: ReplyTo,
    pub transform: ReplyTransform,
    pub lane: u32,
    pub level: ConsistencyLevel,
    /// A replica has already executed it: see `leader`.
    pub executed: Option<Executed<'a>>,
}

impl Coordinator {
    /// Sends a client's request to the replicas, in a form that has the same effect on each of them.
    pub(crate) fn ask_replicas_exactly(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        if request.command.ttl == Ttl::None && !request.command.has(Flags::TRIMS) {
            return self.ask_replicas(client, request, Origin::Client, now, effects);
        }
        let mut frame = self.buffers.empty();
        if !self.write_exact(request, &mut frame, now, effects) {
            self.ask_replicas(client, request, Origin::Client, now, effects);
        } else if let Some(exact) = request_of(&frame) {
            // SET may have the option EX twice.
            self.ask_replicas_exactly(client, &exact, now, effects);
        }
        self.buffers.keep(frame);
    }

    /// Sends a request to the owners of its keys. It comes from a client, or from a peer for our whole datacenter.
    pub(crate) fn ask_replicas(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        origin: Origin,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let as_read = match scripts::concerns(request) && origin == Origin::Client {
            true => self.as_read(client, request, effects),
            false => None,
        };
        let request = as_read.as_ref().unwrap_or(request);
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let level = state.levels.of(request);
        state.has_written |= request.command.kind == Kind::Write;
        let token = self.routing_token(request);
        let mut plan = self.plan(request, token, level, origin, effects);
        if let Some(replica) = self.watching_replica(client, request, effects) {
            plan = route::Plan::of(Target::vote(replica, 0));
        }
        if token.is_none() && transaction::is_message(request) {
            self.skip_c_nodes(client, &mut plan, effects);
        }
        if scripts::concerns(request) {
            self.remember_script(request);
            if request.command.writes_by(ScriptUse::Digest) && self.has_c_target(client, &plan, effects) {
                return self.on_digest(client, request, origin, now, effects);
            }
        }
        if let Err(why) = self.adapt(request, &mut plan, client.0, effects) {
            match origin {
                Origin::Client => _ = self.refuse(client, request, &why, effects),
                Origin::Execute | Origin::Forward => self.refuse_peer(client, &why, effects),
            }
            return;
        }
        if origin == Origin::Client
            && plan.targets.len() > 1
            && results::is_needed(request)
            && self.has_c_target(client, &plan, effects)
        {
            let why = format!("Dynomite: C nodes cannot replicate '{}' with this option", request.command.name);
            self.refuse(client, request, &why, effects);
            return;
        }
        if matches!(request.command.replay(), Some(Replay::Acknowledge)) {
            self.flight.acknowledge_early(request);
        }
        if origin == Origin::Client
            && let Some(token) = token
            && (self.needs_leader(client, request, &plan, level, effects)
                || self.led_items.precedes(request, token, &self.flight.tickets))
        {
            return self.on_led(client, request, (&plan, token, level), now, effects);
        }
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let position = state.reply_queue.take_for(client, token.filter(|_| !request.has_many_keys()));
        let transform = transform_of(request, &state.session);
        let context =
            RequestContext { reply_to: ReplyTo::Client(position), transform, lane: client.0, level, executed: None };
        self.dispatch(request, plan, context, now, effects);
    }

    pub(crate) fn has_c_target(&self, client: ClientId, plan: &route::Plan, effects: &impl Effects) -> bool {
        plan.targets.iter().any(|target| self.is_c(target.peer, client.0, effects))
    }

    pub(crate) fn token(&self, key: &[u8]) -> Token {
        self.settings.token(key)
    }

    /// `token` is that of the request's first key.
    pub(crate) fn plan(
        &self,
        request: &Request<'_>,
        token: Option<Token>,
        level: ConsistencyLevel,
        origin: Origin,
        effects: &impl Effects,
    ) -> route::Plan {
        let command = request.command;
        let query = RouteQuery { kind: command.kind, routing: command.routing, token };
        // Reads at `dc_one` stay in their rack while it answers at all. A write is sent to every replica anyway.
        let at_worst = if command.kind == Kind::Read { Standing::Slow } else { Standing::Prompt };
        let is_stale = command.kind == Kind::Read
            && !self.datastore_is_current(request, || effects.has_one_datastore_connection());
        let health = |peer| !(is_stale && peer == PeerId::SELF) && self.answers(peer, command.kind, at_worst, effects);
        let is_local_quorum = matches!(level, ConsistencyLevel::DcQuorum | ConsistencyLevel::DcSafeQuorum);
        let is_alone =
            is_local_quorum && token.is_some_and(|token| self.fills_second_rack(token, command.kind, effects));
        let (mut level, mut settings) = (level, self.settings.route);
        if is_alone {
            level = ConsistencyLevel::DcOne;
            // The one complete replica is the quorum. Another datacenter may lack what it has acknowledged.
            settings.remote_reads = false;
            settings.reads_stay = false;
        }
        let mut plan = route::plan(query, &self.topology, level, origin, settings, &health);
        let is_in_progress = |ticket| self.flight.tickets.get(ticket).is_some();
        self.flight.forwarders.failovers.keep_busy(&mut plan, is_in_progress, &health);
        if is_stale {
            plan.defer_stale_datastore(&|peer| self.answers(peer, Kind::Read, Standing::Stalled, effects));
        }
        if command.kind == Kind::Read {
            plan.defer_standbys(&|peer| self.answers(peer, command.kind, Standing::Prompt, effects));
        }
        plan
    }

    /// Opens a ticket and sends the request to the targets of the plan.
    pub(crate) fn dispatch(
        &mut self,
        request: &Request<'_>,
        plan: route::Plan,
        context: RequestContext<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let kind = request.command.kind;
        let RequestContext { reply_to, transform, .. } = context;
        if let [target] = &plan.targets[..]
            && !(request.command.writes_by(ScriptUse::Text) && self.is_c(target.peer, context.lane, effects))
        {
            return self.ask_one(request, *target, context, self.expect_of(request, context.lane), now, effects);
        }
        // C nodes know RESP2 only, and equal replies must have equal bytes.
        let expect = match self.expect_of(request, context.lane) {
            Expect::Resp3Once if plan.targets.iter().any(|target| self.is_c(target.peer, context.lane, effects)) => {
                Expect::Resp
            }
            expect => expect,
        };
        let comparison = match context.executed {
            _ if request.command.is_transaction() => Comparison::Alike(transaction::have_executed),
            Some(executed) if executed.needs_consent => Comparison::Whole,
            Some(_) if request.protocol == Protocol::Memcache => Comparison::Alike(are_alike),
            Some(_) => Comparison::Counts,
            None => per_element::comparison_of(request.command),
        };
        let frame = with_frame(&mut self.scratch, request, |frame| self.buffers.copy_of(frame));
        let executed = context.executed.and_then(|executed| executed.begun_in(&plan));
        let is_replayed = context.executed.is_some();
        let leaders = if is_replayed { Leaders::default() } else { self.leaders_of(request, &plan, effects) };
        let mut gather = Gather::new(plan, comparison, self.buffers.empty()).with_leaders(leaders);
        // A write is reported as failed only when every replica that was asked has answered or failed.
        if kind == Kind::Write {
            gather = gather.waiting_for_all();
        }
        let mut fan = FanOut::new(gather, frame, expect, context.lane, context.level, executed);
        fan.is_quick = request.command.fast;
        self.run(now, effects, |flight, cx| {
            flight.open_fan(fan, Delivery { reply_to, transform, started: now }, kind, cx)
        });
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::NodeState;

    use super::*;
    use crate::coordinator::plan::route::{Need, RouteSettings};
    use crate::coordinator::testing::{ask, coordinator};

    /// One of the datacenter's two racks is catching up, so a quorum read asks one replica, as a read at `dc_one` does.
    #[test]
    fn a_quorum_read_stays_in_its_datacenter() {
        let settings = RouteSettings { remote_reads: true, ..RouteSettings::default() };
        let mut node = coordinator("a/r1:0 a/r2:0 b/r1:0", settings);
        node.control.node.set_state(NodeState::Resuming);
        for (level, goes_far) in [(ConsistencyLevel::DcOne, true), (ConsistencyLevel::DcQuorum, false)] {
            ask(&mut node, &[], "get foo", |node, request, recorder| {
                let plan = node.plan(request, node.routing_token(request), level, Origin::Client, recorder);
                let has_far = plan.targets.iter().any(|target| target.datacenter != 0);
                assert_eq!((plan.need, has_far), (Need::One, goes_far), "{level}");
            });
        }
    }
}
