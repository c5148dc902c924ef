//! Sends a replayed command again to a replica that got it too early: see `plain::early`.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::Reply;
use dynomite_protocol::resp::replay;
use dynomite_ring::ConsistencyLevel;

use crate::coordinator::Coordinator;
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plain::early::{DELAY, TRIES};
use crate::coordinator::plan::route::Plan;
use crate::coordinator::run::deadlines::CLASS_EARLY;
use crate::coordinator::run::in_flight::{NO_DEADLINE, Ticket};
use crate::coordinator::run::{RequestState, Work, request_of};

impl Coordinator {
    /// The pause is over.
    pub(crate) fn send_again(&mut self, ticket: Ticket, now: Moment, effects: &mut impl Effects) {
        self.flight.tickets.postpone(ticket, NO_DEADLINE, now);
        let Some(RequestState { work: Work::Early(early), .. }) = self.flight.tickets.get_mut(ticket) else { return };
        early.tries += 1;
        let (frame, target, lane) = (early.frame.clone(), early.target, early.lane);
        self.stats.bump(Stat::replays_repeated);
        let context = self.fragment_context(Some(ticket), 0, ClientId(lane), ConsistencyLevel::DcOne);
        if let Some(request) = request_of(&frame) {
            self.dispatch(&request, Plan::of(target), context, now, effects);
        }
    }

    pub(crate) fn on_sent_again(&mut self, ticket: Ticket, reply: Reply<'_>, now: Moment, effects: &mut impl Effects) {
        let Some(RequestState { work: Work::Early(early), .. }) = self.flight.tickets.get_mut(ticket) else { return };
        let is_early = replay::found(reply.frame).is_some_and(|found| found < early.expected);
        if is_early && early.tries < TRIES {
            return self.flight.tickets.postpone(ticket, CLASS_EARLY, now + DELAY);
        }
        self.flight.early -= 1;
        let Some(RequestState { work: Work::Early(early), .. }) = self.flight.tickets.close(ticket) else { return };
        for frame in early.acknowledged {
            let context = self.fragment_context(None, 0, ClientId(early.lane), ConsistencyLevel::DcOne);
            if let Some(request) = request_of(&frame) {
                self.dispatch(&request, Plan::of(early.target), context, now, effects);
            }
        }
    }
}
