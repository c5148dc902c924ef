//! A large call goes to another node only when that node has room for it. Each node limits the requests of its own clients,
//! but a leader gets those of all nodes.
//!
//! The sender *offers* the call, and withdraws the offer when the call has ended. The receiver accepts the offers in their
//! order. Any of these messages may be lost: the sender repeats an offer, and the receiver then repeats its acceptances.

use std::collections::VecDeque;

use dynomite_base::Moment;

use super::Router;
use super::deadlines::is_lost;
use super::remote::REPEAT_AFTER;
use super::task::Task;
use crate::context::Context;
use crate::model::position::NodeId;
use crate::transport::message::{Message, OfferStep};
use crate::transport::view::View;

/// A call is large above this fraction of `Limits::calls`.
const LARGE_DIVISOR: usize = 8;

/// The offer of a task at its sender.
#[derive(Clone)]
pub struct Offer {
    to: NodeId,
    /// `None`: that node has accepted the offer.
    repeats_at: Option<Moment>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Received {
    from: NodeId,
    id: u64,
    bytes: usize,
}

/// The offers of other nodes, the oldest first.
#[derive(Clone, Default)]
pub struct Offers(VecDeque<Received>);

impl Offers {
    /// Accepts the first offer whatever its size is, and the following ones as far as they fit beside it.
    fn accept(&mut self, cx: &mut Context) {
        self.0.retain(|offer| !is_lost(offer.from, cx));
        let mut total = 0_usize;
        for (place, offer) in self.0.iter().enumerate() {
            total = total.saturating_add(offer.bytes);
            if place > 0 && total > cx.settings.limits.calls {
                break;
            }
            cx.send_ahead(offer.from, Message::Offer { id: offer.id, step: OfferStep::Accept });
        }
    }
}

impl Task {
    /// Returns true if this node must accept an offer before it gets the call.
    #[inline]
    pub(super) fn needs_room_at(&self, node: NodeId, view: &View) -> bool {
        self.call.frames.len() > view.settings.limits.calls / LARGE_DIVISOR
            // A blocking command would keep its room while it waits.
            && self.call.wait.is_none()
            && self.offer.as_ref().is_none_or(|offer| offer.to != node || offer.repeats_at.is_some())
    }

    #[cold]
    pub(super) fn send_offer(&mut self, number: u64, to: NodeId, cx: &mut Context) {
        match self.offer.as_deref() {
            Some(offer) if offer.to != to => self.withdraw_offer(number, cx),
            Some(offer) if offer.repeats_at.is_some_and(|at| cx.now < at) => return,
            _ => {}
        }
        self.offer = Some(Box::new(Offer { to, repeats_at: Some(cx.now + REPEAT_AFTER) }));
        let step = OfferStep::Ask { bytes: self.call.frames.len() };
        cx.send_ahead(to, Message::Offer { id: cx.process + number, step });
    }

    #[inline]
    pub(super) fn withdraw_offer(&self, number: u64, cx: &mut Context) {
        if let Some(offer) = &self.offer {
            cx.send_ahead(offer.to, Message::Offer { id: cx.process + number, step: OfferStep::Withdraw });
        }
    }
}

impl Router {
    #[cold]
    pub(super) fn on_offer(&mut self, from: NodeId, id: u64, step: OfferStep, cx: &mut Context) {
        match step {
            OfferStep::Ask { bytes } => {
                let offer = Received { from, id, bytes };
                if !self.offers.0.contains(&offer) {
                    self.offers.0.push_back(offer);
                }
                self.offers.accept(cx);
            }
            OfferStep::Withdraw => {
                self.offers.0.retain(|offer| (offer.from, offer.id) != (from, id));
                self.offers.accept(cx);
            }
            OfferStep::Accept => {
                let task = self.tasks.get_mut(&id.wrapping_sub(cx.process));
                match task.and_then(|task| task.offer.as_mut()).filter(|offer| offer.to == from) {
                    Some(offer) => {
                        offer.repeats_at = None;
                        self.hurry(cx.now);
                    }
                    // The withdrawal was lost, or the offer was that of an earlier process.
                    None => cx.send_ahead(from, Message::Offer { id, step: OfferStep::Withdraw }),
                }
            }
        }
    }
}
