//! Answers whether a call may have been executed before, so that no write counts twice.
//!
//! | a call comes again, because | the answer is in |
//! |---|---|
//! | the way to this process has changed | its receipt here, with the reply if there is one |
//! | its leader has died | the committed decisions, which name their calls; the sender reads those |
//! | its first attempt has become void | `may_repeat`: the attempt counts after all if its value had to stay |

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dynomite_base::Moment;

use crate::base::sorted_map::SortedMap;
use crate::datastore::batch::each_request;
use crate::datastore::request::names_its_keys;
use crate::model::call::{CALL_LIFETIME, Call, Failure};
use crate::model::position::NodeId;
use crate::transport::message::{Message, Receipt};

/// Beyond this number, `KeptVoid` stands for all keys.
const KEPT_KEYS_MAX: usize = 1000;

/// The values that may contain a void write, and have stayed because no replica had a clean one.
#[derive(Clone)]
struct KeptVoid {
    /// When the last one has stayed.
    at: Moment,
    /// `None`: any key may have such a value.
    keys: Option<BTreeSet<Bytes>>,
}

#[derive(Clone, Default)]
struct Sender {
    /// The sender no longer waits for calls with lower ids.
    oldest: u64,
    /// `None`: the call is in progress.
    answers: BTreeMap<u64, Option<Message>>,
    heard_at: Moment,
}

#[derive(Clone, Default)]
pub struct ExecutedCalls {
    /// By node and process.
    senders: SortedMap<(NodeId, u64), Sender>,
    kept_void: Option<KeptVoid>,
}

pub enum Arrival {
    First,
    /// The call has come before. It has this answer, if it has one yet.
    Repeated(Option<Message>),
}

impl ExecutedCalls {
    pub fn on_call(&mut self, from: NodeId, id: u64, receipt: Receipt, now: Moment) -> Arrival {
        if !self.senders.contains_key(&(from, receipt.sender)) {
            self.senders.retain(|_, sender| now.since(sender.heard_at) < CALL_LIFETIME);
        }
        let sender = self.senders.get_or_default((from, receipt.sender));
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
                *outcome = Err(Failure::Unlogged);
            }
        }
    }

    /// Returns the answers that a node may not have got.
    pub fn answers(&self, to: NodeId) -> impl Iterator<Item = &Message> {
        self.senders
            .iter()
            .filter(move |((node, _), _)| *node == to)
            .flat_map(|(_, sender)| sender.answers.values().flatten())
    }

    pub fn on_answer(&mut self, to: NodeId, id: u64, answer: Message) {
        let mut senders = self.senders.iter_mut().filter(|((node, _), _)| *node == to);
        if let Some(kept) = senders.find_map(|(_, sender)| sender.answers.get_mut(&id)) {
            *kept = Some(answer);
        }
    }

    /// The datastore keeps a value that may contain the write of a void attempt. `None`: that holds for every key.
    pub fn on_void_kept(&mut self, key: Option<&[u8]>, now: Moment) {
        let recent = self.kept_void.take().filter(|kept| now.since(kept.at) < CALL_LIFETIME);
        let mut keys = recent.map_or(Some(BTreeSet::new()), |kept| kept.keys);
        match (&mut keys, key) {
            (Some(keys), Some(key)) if keys.len() < KEPT_KEYS_MAX => _ = keys.insert(Bytes::copy_from_slice(key)),
            _ => keys = None,
        }
        self.kept_void = Some(KeptVoid { at: now, keys });
    }

    /// Returns false if the first attempt of a repeated write may count after all.
    pub fn may_repeat(&self, call: &Call, now: Moment) -> bool {
        let Some(KeptVoid { at, keys }) = &self.kept_void else { return true };
        if !call.is_repeated || !call.has_writes || now.since(*at) >= CALL_LIFETIME {
            return true;
        }
        let Some(keys) = keys else { return false };
        let mut is_clean = true;
        each_request(&call.frames, |request| {
            is_clean &=
                names_its_keys(request) && request.keys().all(|key| !keys.contains(&*call.database().name(key)));
        });
        is_clean
    }
}

#[cfg(test)]
mod tests {
    use dynomite_protocol::resp::encode;

    use super::*;

    fn repeated(requests: &[&str]) -> Call {
        let mut frames = Vec::new();
        for request in requests {
            encode::command(&request.split(' ').collect::<Vec<_>>(), &mut frames);
        }
        Call { frames: frames.into(), is_repeated: true, has_writes: true, ..Call::default() }
    }

    #[test]
    fn a_kept_void_write_stops_only_the_calls_that_may_use_its_key() {
        let (mut calls, now) = (ExecutedCalls::default(), Moment::default());
        calls.on_void_kept(Some(b"kept"), now);
        assert!(calls.may_repeat(&repeated(&["INCR other"]), now));
        assert!(calls.may_repeat(&repeated(&["MULTI", "INCR other", "EXEC"]), now));
        assert!(!calls.may_repeat(&repeated(&["INCR kept"]), now));
        assert!(!calls.may_repeat(&repeated(&["MULTI", "INCR other", "INCR kept", "EXEC"]), now));
        assert!(!calls.may_repeat(&repeated(&["EVAL return 1 other"]), now));
    }
}
