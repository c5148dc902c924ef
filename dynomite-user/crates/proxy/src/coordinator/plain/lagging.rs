//! Counts the writes that were acknowledged before this node's datastore has answered them (`state::lagging_writes`).
//! `plan::local_reads` keeps reads from overtaking them.

use std::sync::Arc;

use dynomite_protocol::Kind;
use dynomite_ring::{PeerId, Token};
use dynomite_state::hints::written::written;
use dynomite_state::{LaggingWrite, LaggingWrites, Written};

use crate::coordinator::context::Context;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{Flight, RequestState, Work};

/// The entries of one write in the node's table and in its worker's.
pub(crate) struct WriteLag {
    _of_node: LaggingWrite,
    _of_worker: LaggingWrite,
}

/// The lagging writes of one worker.
pub(crate) type WorkerLag = Arc<LaggingWrites>;

impl Flight {
    /// Counts a write from its client's reply until this node's datastore has answered it or failed.
    pub(crate) fn track_lag<E>(&mut self, ticket: Ticket, cx: &Context<'_, E>) {
        let Some(RequestState { work: Work::FanOut(fan), kind: Kind::Write, .. }) = self.tickets.get_mut(ticket) else {
            return;
        };
        let is_local = |number: u8| fan.gather.plan().targets[usize::from(number)].peer == PeerId::SELF;
        if fan.answered.is_none() || !fan.gather.waiting().any(is_local) {
            fan.lag = None;
        } else if fan.lag.is_none() {
            let tokens: Option<Vec<Token>> = match written(fan.written().1, cx.settings.protocol) {
                Written::Keys(keys) => Some(keys.iter().map(|key| cx.settings.token(key)).collect()),
                Written::Nothing => Some(Vec::new()),
                Written::Everything => None,
            };
            fan.lag = Some(Box::new(WriteLag {
                _of_node: cx.control.requests.lagging_writes.begin(tokens.as_deref()),
                _of_worker: self.lagging.begin(tokens.as_deref()),
            }));
        }
    }
}
