//! A request to one target, whose reply goes to the client as it is: every request of a node without a cluster, and
//! those for the only owner of a key.

use dynomite_base::Moment;
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::{Expect, Kind, Protocol, Request, Routing, memcache};
use dynomite_ring::{PeerId, Token};
use smallvec::SmallVec;

use crate::coordinator::Coordinator;
use crate::coordinator::clients::{Requester, client_mut, transform_of};
use crate::coordinator::dispatch::RequestContext;
use crate::coordinator::effects::{ClientId, Dialect, Effects, Outgoing, SendError};
use crate::coordinator::plain::compat::FrameForC;
use crate::coordinator::plan::route::Target;
use crate::coordinator::run::deadlines::timeout_for;
use crate::coordinator::run::{ReplyTo, RequestState, Work, dialect_of, fault_of, send};

impl Coordinator {
    /// Sends a request to the local datastore only.
    pub(crate) fn ask_datastore(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let is_local = request.command.routing == Routing::Local && request.protocol == Protocol::Resp;
        if is_local && self.answers_itself(client, request, effects) {
            return;
        }
        let info = if is_local { self.info_transform(client, request) } else { None };
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let reply_to = ReplyTo::Client(state.reply_queue.take(client));
        let transform = info.unwrap_or_else(|| transform_of(request, &state.session));
        // With a single datastore replies are never compared, so RESP3 clients get the RESP3 of Redis itself.
        let is_whole = self.topology.is_alone() && state.requester != Requester::Peer;
        let expect = match request.expect() {
            Expect::Resp if is_whole && state.session.version() == Version::Resp3 => Expect::Resp3,
            _ => self.expect_of(request, client.0),
        };
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let level = state.levels.of(request);
        let context = RequestContext { reply_to, transform, lane: client.0, level, executed: None };
        self.ask_one(request, Target::vote(PeerId::SELF, 0), context, expect, now, effects);
    }

    /// Sends a read to the only replica of its key, without a plan.
    #[inline]
    pub(crate) fn ask_only_replica(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        (token, owner): (Token, PeerId),
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        let reply_to = ReplyTo::Client(state.reply_queue.take_for(client, Some(token)));
        let (transform, level) = (transform_of(request, &state.session), state.levels.of(request));
        let context = RequestContext { reply_to, transform, lane: client.0, level, executed: None };
        self.ask_one(request, Target::vote(owner, 0), context, request.expect(), now, effects);
    }

    /// Returns the kind of reply that a request in a cluster has. Replies are compared in RESP2 and then converted, but only the
    /// datastore knows the types of a script's reply, and of a learned command's.
    pub(crate) fn expect_of(&self, request: &Request<'_>, lane: u32) -> Expect {
        let state = self.clients.get(lane as usize).and_then(Option::as_ref);
        let is_resp3 = || state.is_some_and(|state| state.session.version() == Version::Resp3);
        match request.expect() {
            Expect::Resp if request.command.has_own_types() && is_resp3() => Expect::Resp3Once,
            expect => expect,
        }
    }

    /// Sends a request to the only target of its plan, which has no standby.
    pub(crate) fn ask_one(
        &mut self,
        request: &Request<'_>,
        target: Target,
        context: RequestContext<'_>,
        expect: Expect,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let RequestContext { reply_to, transform, lane, .. } = context;
        let kind = request.command.kind;
        let (class, timeout) =
            timeout_for(&self.settings, &self.control, kind, target.datacenter != 0, target.peer != PeerId::SELF);
        let mut tokens = SmallVec::new();
        if kind == Kind::Write && !self.topology.is_alone() {
            match request.has_many_keys() {
                true => tokens.extend(request.keys().map(|key| self.token(key))),
                false => tokens.extend(request.key.map(|key| self.token(key))),
            }
        }
        let work = Work::Single { peer: target.peer, lane, tokens };
        let ticket = self.flight.open(
            RequestState { reply_to, transform, kind, started: now, work },
            class,
            now + timeout,
            &mut self.clients,
        );
        let ignores_state = (target.peer, kind) == (PeerId::SELF, Kind::Read)
            && match request.command.routing {
                Routing::Local | Routing::EveryNode => self.flight.local_datastore.serves_without_keys(),
                _ => {
                    self.control.replication.is_source_only()
                        && client_mut(&mut self.clients, ClientId(lane)).is_some_and(|state| state.copies_keys)
                }
            };
        // The write will wait for another state of this node. A peer has other replicas and must not wait for this one.
        let is_stored = target.peer == PeerId::SELF
            && !ignores_state
            && !self.flight.local_datastore.serves(kind)
            && matches!(reply_to, ReplyTo::Client(position)
                if client_mut(&mut self.clients, position.client).is_some_and(|state| state.requester == Requester::Peer));
        let sent = with_frame(&mut self.scratch, request, |frame| {
            let mut for_c = FrameForC::Unknown;
            let frame = match dialect_of(target.peer, lane, effects) {
                Dialect::Native => frame,
                Dialect::CDynomite => for_c.frame(frame, request.protocol)?,
            };
            let outgoing =
                Outgoing { leg: ticket.leg(0), frame, expect, is_write: kind == Kind::Write, has_copies: false };
            match request.command.routing {
                // Also sent in states in which no other command reaches the datastore.
                Routing::Operator => effects.to_datastore(lane, outgoing),
                _ if ignores_state => effects.to_datastore(lane, outgoing),
                _ => send(&mut self.flight.local_datastore, (target.peer, target.ask), lane, outgoing, effects),
            }
        });
        let sent = sent.and(if is_stored { Err(SendError::Forbidden) } else { Ok(()) });
        if let Err(error) = sent {
            self.fail(ticket, fault_of(error, target.peer), now, effects);
        }
    }
}

/// Passes the bytes to send for a request to `act`: its frame, or the form that the protocol's `rewrite` creates.
pub(crate) fn with_frame<R>(scratch: &mut Vec<u8>, request: &Request<'_>, act: impl FnOnce(&[u8]) -> R) -> R {
    if request.verbatim {
        return act(request.frame);
    }
    scratch.clear();
    memcache::rewrite::rewrite(request, scratch);
    act(scratch)
}
