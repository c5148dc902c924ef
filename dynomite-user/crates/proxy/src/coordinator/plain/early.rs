//! Replayed commands that arrive too early: a replica has not got yet what they are to remove.
//! Owns: when such a command is sent again.
//!
//! Nodes send their writes independently of each other, so this order is possible:
//!
//! | node | |
//! |---|---|
//! | A | sends `RPUSH l x` to both replicas. The first one, the leader of `l`, executes it. |
//! | B | has a client that waits for an element of `l`. It gets `x`, and B sends `LREM l 1 x` to the second replica, |
//! | | which finds nothing. |
//! | A | Its `RPUSH` arrives at the second replica, where `x` would stay for ever. |
//!
//! So a replica that has found less than the leader gets the command again, until it has found it or `TRIES` are over: then
//! it has missed the first write.

use std::time::Duration;

use dynomite_protocol::resp::replay;
use dynomite_protocol::{Kind, Reply, Request};
use smallvec::SmallVec;

use crate::coordinator::context::Context;
use crate::coordinator::effects::Effects;
use crate::coordinator::plan::route::Target;
use crate::coordinator::run::deadlines::CLASS_EARLY;
use crate::coordinator::run::{Flight, ReplyTo, ReplyTransform, RequestState, Work, request_of};

/// A write from another node arrives within this time, unless a machine is overloaded.
pub(crate) const DELAY: Duration = Duration::from_millis(50);
pub(crate) const TRIES: u8 = 40;
/// Beyond this number commands are not sent again.
const EARLY_MAX: usize = 8192;

/// The number of elements that a replayed command must find, and the replicas that found fewer.
#[derive(Default)]
pub(crate) struct RemovalCheck {
    /// 0: the command removes nothing.
    expected: i64,
    early: SmallVec<Target, 2>,
    /// See `EarlyReplay::acknowledged`.
    acknowledged: Vec<Vec<u8>>,
}

impl RemovalCheck {
    /// `vote` is the reply that the first replica would have given.
    pub fn of(vote: &[u8]) -> RemovalCheck {
        RemovalCheck { expected: replay::found(vote).unwrap_or_default(), ..RemovalCheck::default() }
    }

    pub fn on_reply(&mut self, target: Option<&Target>, reply: Reply<'_>) {
        if self.expected > 0 && replay::found(reply.frame).is_some_and(|found| found < self.expected) {
            self.early.extend(target.copied());
        }
    }
}

/// A command that one replica will get again.
pub(crate) struct EarlyReplay {
    pub frame: Vec<u8>,
    pub target: Target,
    pub lane: u32,
    pub expected: i64,
    pub tries: u8,
    /// XACKs for entries that the replica may not have given to their consumer yet. They follow the command.
    pub acknowledged: Vec<Vec<u8>>,
}

impl Flight {
    /// All replicas have answered a replayed command.
    pub(crate) fn send_again_later(
        &mut self,
        finds: RemovalCheck,
        frame: &[u8],
        lane: u32,
        cx: &mut Context<'_, impl Effects>,
    ) {
        for target in finds.early {
            if self.early >= EARLY_MAX {
                return;
            }
            let frame = request_of(frame).map_or_else(Vec::new, |request| replay::removal_alone(&request));
            let early = EarlyReplay {
                frame,
                target,
                lane,
                expected: finds.expected,
                tries: 0,
                acknowledged: finds.acknowledged.clone(),
            };
            let entry = RequestState {
                reply_to: ReplyTo::Nobody,
                transform: ReplyTransform::AsIs,
                // Most replicas find something at the next attempt; a pause of all writes must not wait for the others.
                kind: Kind::Read,
                started: cx.now,
                work: Work::Early(Box::new(early)),
            };
            self.early += 1;
            self.tickets.open(entry, CLASS_EARLY, cx.now + DELAY);
        }
    }

    /// A client acknowledges entries of a stream.
    pub(crate) fn acknowledge_early(&mut self, request: &Request<'_>) {
        for entry in self.tickets.iter_mut() {
            let (frame, acknowledged) = match &mut entry.work {
                Work::Early(early) => (&early.frame, &mut early.acknowledged),
                Work::FanOut(fan) if fan.finds.expected > 0 => {
                    let fan = &mut **fan;
                    (&fan.frame, &mut fan.finds.acknowledged)
                }
                _ => continue,
            };
            if request_of(frame).is_some_and(|early| early.keys().any(|key| request.key == Some(key))) {
                acknowledged.push(request.frame.to_vec());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::ConsistencyLevel;

    use super::*;
    use crate::coordinator::testing::Dialogue;

    const TOPOLOGY: &str = "a/r1:2 a/r2:2 a/r3:2";

    /// The third rack is the leader for the key `foo`.
    #[test]
    fn an_element_that_arrives_late_is_removed_then() {
        let mut client = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcOne);
        client.ask("rpoplpush foo l");
        let replayed = client.answer(0, "$1\r\nx");
        assert!(replayed.contains("2 foo l -1 LPUSH x"), "{replayed}");
        client.answer(1, ":1");
        assert_eq!(client.answer(2, ":0"), "");
        assert_eq!(client.at(49), "");
        assert_eq!(client.at(50), "1:LREM foo -1 x");
        assert_eq!(client.answer(3, ":0"), "");
        assert_eq!(client.at(100), "1:LREM foo -1 x");
        assert_eq!(client.answer(4, ":1"), "");
        assert_eq!((client.at(1000).as_str(), client.coordinator.in_flight()), ("", 0));
    }

    #[test]
    fn a_replica_that_has_missed_the_write_is_left_alone_in_the_end() {
        let mut client = Dialogue::new(TOPOLOGY, ConsistencyLevel::DcOne);
        client.ask("spop foo");
        client.answer(0, "$1\r\nx");
        client.answer(1, ":0");
        client.answer(2, ":1");
        for try_again in 1..=TRIES {
            assert_eq!(client.at(u64::from(try_again) * 50), "SREM foo x");
            client.answer_last(":0");
        }
        assert_eq!((client.at(9000).as_str(), client.coordinator.in_flight()), ("", 0));
    }
}
