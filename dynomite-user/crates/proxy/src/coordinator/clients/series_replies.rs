//! Delivers the replies of a series. Those that come together and in order pass to their client in one step.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::Reply;
use smallvec::SmallVec;

use crate::coordinator::clients::client_mut;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::positions::Positions;
use crate::coordinator::run::{Delivery, ReplyTo, ReplyTransform, RequestState, Work};
use crate::coordinator::{Coordinator, Effects, Leg};

/// The replies to consecutive requests of one series. None of them is an error.
#[derive(Default)]
pub struct Collected<'a> {
    /// The leg of the reply that would continue them.
    next: Option<Leg>,
    frames: SmallVec<&'a [u8], 64>,
}

impl Coordinator {
    /// Returns true if the reply is kept, so that the caller must not pass it to `on_reply`. The caller ends with `deliver_collected`.
    #[inline(always)]
    pub(crate) fn collect<'a>(
        &mut self,
        collected: &mut Collected<'a>,
        leg: Leg,
        reply: Reply<'a>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> bool {
        if collected.next != Some(leg) || reply.is_error {
            if collected.next.is_some() {
                self.deliver_collected(collected, now, effects);
            }
            let (ticket, at) = Ticket::of_leg(leg);
            if reply.is_error || !self.unanswered(ticket).contains(at.saturating_add(1)) {
                return false;
            }
        }
        collected.frames.push(reply.frame);
        collected.next = Some(Leg(leg.0 + 1));
        true
    }

    pub(crate) fn deliver_collected(&mut self, collected: &mut Collected<'_>, now: Moment, effects: &mut impl Effects) {
        let Some((ticket, end)) = collected.next.take().map(Ticket::of_leg) else { return };
        let first = end - collected.frames.len() as u8;
        // The last reply may end the ticket, free later replies, or let the client go on.
        let passed =
            self.pass_run(ticket, first, &collected.frames[..collected.frames.len() - 1], now, effects).unwrap_or(0);
        for (frame, at) in collected.frames.iter().zip(first..).skip(passed) {
            self.on_reply(ticket.leg(at), Reply { frame, is_error: false }, now, effects);
        }
        collected.frames.clear();
    }

    /// Returns the number of frames, if they are the next replies of their client and need no conversion.
    fn pass_run(
        &mut self,
        ticket: Ticket,
        first: u8,
        frames: &[&[u8]],
        now: Moment,
        effects: &mut impl Effects,
    ) -> Option<usize> {
        let RequestState {
            work: Work::Series { unanswered, .. },
            reply_to: ReplyTo::Client(start),
            transform: ReplyTransform::AsIs,
            started,
            ..
        } = self.flight.tickets.get_mut(ticket)?
        else {
            return None;
        };
        let queue = &mut client_mut(&mut self.clients, start.client)?.reply_queue;
        (queue.is_next(start.later(first)) && unanswered.remove_run(first, frames.len())).then(|| {
            self.flight.without_tickets -= frames.len();
            queue.settle_run(start.client, frames, now.micros_since(*started), &self.stats, effects);
            frames.len()
        })
    }

    /// Returns the requests of a series that have no reply yet.
    #[inline]
    pub(crate) fn unanswered(&self, ticket: Ticket) -> Positions {
        match self.flight.tickets.get(ticket) {
            Some(RequestState { work: Work::Series { unanswered, .. }, .. }) => *unanswered,
            _ => Positions::default(),
        }
    }

    /// Delivers the reply to one request of a series. The last one closes the ticket.
    #[inline]
    pub(crate) fn answer_in_series(
        &mut self,
        ticket: Ticket,
        at: u8,
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        if reply.is_error && self.ask_again(ticket, at, now, effects) {
            return;
        }
        match self.leave_series(ticket, at) {
            Some(Delivery { reply_to, transform, started }) => {
                self.deliver(reply_to, transform, started, reply, now, effects);
            }
            None => self.stats.bump(Stat::late_replies),
        }
    }

    /// Returns the receiver of one request, unless that has left its series before.
    #[inline]
    pub(crate) fn leave_series(&mut self, ticket: Ticket, at: u8) -> Option<Delivery> {
        let &mut RequestState { work: Work::Series { ref mut unanswered, .. }, reply_to, transform, started, .. } =
            self.flight.tickets.get_mut(ticket)?
        else {
            return None;
        };
        if !unanswered.remove(at) {
            return None;
        }
        match unanswered.clone().next() {
            None => _ = self.flight.tickets.close(ticket),
            Some(_) => self.flight.without_tickets -= 1,
        }
        let reply_to =
            if let ReplyTo::Client(first) = reply_to { ReplyTo::Client(first.later(at)) } else { ReplyTo::Nobody };
        Some(Delivery { reply_to, transform, started })
    }
}
