//! The calls that wait until a datastore has the writes which a direct read of it must see.

use dynomite_base::Moment;
use dynomite_log::call::{Barrier, Level};
use dynomite_protocol::resp::encode;
use dynomite_protocol::{Kind, Request, Routing};
use dynomite_ring::{ConsistencyLevel, PeerId};

use super::{Prepared, new_run};
use crate::coordinator::clients::{ClientState, client_mut};
use crate::coordinator::dispatch::lanes::{BARRIER_LANE, Run};
use crate::coordinator::run::{ReplyTo, ReplyTransform, Work};
use crate::coordinator::{ClientId, Coordinator};

fn as_barrier(mut run: Run, barrier: Barrier) -> Run {
    (run.call.barrier, run.is_closed) = (Some(barrier), true);
    encode::command(&[b"PING"], &mut run.frames);
    run
}

impl ClientState {
    /// Returns true if a request may use this node's datastore before that has an acknowledged write of this client.
    #[inline]
    pub(crate) fn may_overtake_own_write(&self, request: &Request<'_>) -> bool {
        self.logged.is_unapplied
            && match request.command.routing {
                Routing::Node => false,
                Routing::Normal => {
                    request.command.kind == Kind::Read && self.levels.of(request) == ConsistencyLevel::DcOne
                }
                _ => !self.defers_message(request),
            }
    }
}

impl Coordinator {
    /// Replies when the datastore of the barrier's peer has every write that a quorum has acknowledged so far.
    pub(in crate::coordinator) fn log_barrier(
        &mut self,
        client: ClientId,
        barrier: Barrier,
        reply_to: ReplyTo,
        now: Moment,
    ) {
        let tokens =
            self.topology.owned_tokens(true).remove(&barrier.peer).unwrap_or_else(|| self.tokens_of_shard(None));
        let run = as_barrier(new_run(client, &tokens, Level::Quorum, self.datastore_timeout(), now), barrier);
        // A call in the client's own lane would let its next writes overtake the read.
        let id = BARRIER_LANE | client_mut(&mut self.clients, client).map_or(0, |state| state.session.id());
        self.submit(Prepared { id, run }, (reply_to, Work::Logged, ReplyTransform::AsIs), now);
    }

    /// The client's next request waits until this node's datastore has all that the node has acknowledged, or is not read.
    pub(crate) fn await_own_writes(&mut self, client: ClientId, now: Moment) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        state.phase.await_replies();
        if state.reply_queue.is_empty() {
            let reply_to = ReplyTo::Client(state.reply_queue.take_silent(client));
            self.log_own_barrier(client, reply_to, now);
        }
    }

    pub(super) fn log_own_barrier(&mut self, client: ClientId, reply_to: ReplyTo, now: Moment) {
        let (tokens, timeout) = (self.topology.owned_tokens(true).remove(&PeerId::SELF), self.datastore_timeout());
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        state.logged.is_unapplied = false;
        let run = new_run(client, &tokens.unwrap_or_else(dynomite_ring::TokenSet::all), Level::One, timeout, now);
        let run = as_barrier(run, Barrier { peer: PeerId::SELF, is_patient: false });
        let id = state.session.id();
        self.submit(Prepared { id, run }, (reply_to, Work::Logged, ReplyTransform::AsIs), now);
    }
}
