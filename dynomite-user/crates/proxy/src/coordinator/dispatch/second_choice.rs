//! A series of reads at `dc_one` goes to the replica of this rack. A read that fails or stalls there leaves its series, and takes
//! the way of a single request, which knows the other replicas.

use dynomite_base::Moment;
use dynomite_protocol::Kind;
use dynomite_protocol::resp::transaction;
use dynomite_ring::{ConsistencyLevel, PeerId};

use crate::coordinator::clients::client_mut;
use crate::coordinator::dispatch::RequestContext;
use crate::coordinator::plan::route::Origin;
use crate::coordinator::plan::suspects::Standing;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{ReplyTo, RequestState, Work, request_of};
use crate::coordinator::{Coordinator, Effects};

impl Coordinator {
    /// Returns true if a single read would ask this replica first, too.
    pub(super) fn is_first_choice(&self, peer: PeerId, effects: &impl Effects) -> bool {
        let is_current = self.control.datastore.is_readable() && self.control.requests.lagging_writes.is_empty();
        (peer != PeerId::SELF || is_current) && self.answers(peer, Kind::Read, Standing::Prompt, effects)
    }

    /// Takes a read out of its series, and sends it again. Returns false if it has no other replica, or has its reply.
    pub(crate) fn ask_again(&mut self, ticket: Ticket, at: u8, now: Moment, effects: &mut impl Effects) -> bool {
        let Some(RequestState { work: Work::Series { frames: Some(frames), lane, .. }, .. }) =
            self.flight.tickets.get(ticket)
        else {
            return false;
        };
        let (mut frame, mut position, lane) = (Vec::new(), 0, *lane);
        transaction::each(frames, |request| {
            frame.extend_from_slice(if position == at { request.frame } else { &[] });
            position += 1;
        });
        let Some(delivery) = self.leave_series(ticket, at) else { return false };
        let (ReplyTo::Client(position), Some(request)) = (delivery.reply_to, request_of(&frame)) else {
            return true;
        };
        let Some(state) = client_mut(&mut self.clients, position.client) else { return true };
        // The client may have selected another database since.
        let (selected, level) = (state.session.database(), ConsistencyLevel::DcOne);
        state.session.set_database(ticket.database());
        let plan = self.plan(&request, request.key.map(|key| self.token(key)), level, Origin::Client, effects);
        let context =
            RequestContext { reply_to: delivery.reply_to, transform: delivery.transform, lane, level, executed: None };
        self.dispatch(&request, plan, context, now, effects);
        client_mut(&mut self.clients, position.client)
            .into_iter()
            .for_each(|state| state.session.set_database(selected));
        true
    }

    /// The replica has not answered a series in the time that a quick read may take.
    pub(crate) fn on_series_stalled(&mut self, ticket: Ticket, peer: PeerId, now: Moment, effects: &mut impl Effects) {
        self.suspect(peer, Standing::Stalled, now);
        self.unanswered(ticket).for_each(|at| _ = self.ask_again(ticket, at, now, effects));
    }
}
