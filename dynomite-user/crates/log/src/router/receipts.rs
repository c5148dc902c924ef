//! The calls of other nodes that this process has got, and their answers. With them a sender may repeat a call whose link has
//! failed, and the call is still executed once.

use std::collections::BTreeMap;

use dynomite_base::Moment;

use crate::call::{CALL_LIFETIME, Failure};
use crate::message::{Message, Receipt};
use crate::position::NodeId;

#[derive(Clone, Default)]
struct Sender {
    /// The sender no longer waits for calls with lower ids.
    oldest: u64,
    /// `None`: the call is in progress.
    answers: BTreeMap<u64, Option<Message>>,
    heard_at: Moment,
}

#[derive(Clone, Default)]
pub struct Receipts {
    /// By node and process.
    senders: BTreeMap<(NodeId, u64), Sender>,
}

pub enum Arrival {
    First,
    /// The call has come before. It has this answer, if it has one yet.
    Repeated(Option<Message>),
}

impl Receipts {
    pub fn on_call(&mut self, from: NodeId, id: u64, receipt: Receipt, now: Moment) -> Arrival {
        if !self.senders.contains_key(&(from, receipt.sender)) {
            self.senders.retain(|_, sender| now.since(sender.heard_at) < CALL_LIFETIME);
        }
        let sender = self.senders.entry((from, receipt.sender)).or_default();
        (sender.oldest, sender.heard_at) = (sender.oldest.max(receipt.oldest), now);
        while sender.answers.first_key_value().is_some_and(|(id, _)| *id < sender.oldest) {
            sender.answers.pop_first();
        }
        match sender.answers.get(&id) {
            Some(answer) => Arrival::Repeated(answer.clone()),
            None if id < sender.oldest => Arrival::Repeated(None),
            None => {
                sender.answers.insert(id, None);
                Arrival::First
            }
        }
    }

    /// Replaces every kept reply by an error.
    pub fn retract(&mut self) {
        for answer in self.senders.values_mut().flat_map(|sender| sender.answers.values_mut()) {
            if let Some(Message::Answer { outcome, .. }) = answer {
                *outcome = Err(Failure::Unconfirmed);
            }
        }
    }

    /// Returns the answers that a node may not have got.
    pub fn answers(&self, to: NodeId) -> impl Iterator<Item = &Message> {
        self.senders.range((to, 0)..=(to, u64::MAX)).flat_map(|(_, sender)| sender.answers.values().flatten())
    }

    pub fn on_answer(&mut self, to: NodeId, id: u64, answer: &Message) {
        let senders = self.senders.range_mut((to, 0)..=(to, u64::MAX));
        senders.filter_map(|(_, sender)| sender.answers.get_mut(&id)).for_each(|kept| *kept = Some(answer.clone()));
    }
}
