//! Safe reads whose replicas disagree are asked again before the client gets an error: most often the key was being written,
//! and the replicas agree a moment later.
//! Owns: when that may help. Knows nothing of: the request.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::Kind;

use crate::coordinator::clients::client_mut;
use crate::coordinator::clients::reply_queue::ReplyPosition;
use crate::coordinator::context::Context;
use crate::coordinator::effects::Effects;
use crate::coordinator::plan::route::Need;
use crate::coordinator::run::fan_out::FanOut;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{Flight, ReplyTo, Step};

/// How often a read was asked already.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Repeats {
    count: u8,
    /// So often in a row the replicas gave these answers.
    alike: u8,
    answers: u64,
}

/// A writer that never pauses gets in between about every fifth time.
const REPEATS_MAX: u8 = 12;
/// Replicas that differ permanently give the same answers each time. (The first repetition may overtake the write.)
const ALIKE_MAX: u8 = 2;

impl Repeats {
    pub fn is_first(&self) -> bool {
        self.count == 0
    }

    /// `None`: it will not help.
    fn next(self, answers: u64) -> Option<Repeats> {
        let alike = if self.count > 0 && answers == self.answers { self.alike + 1 } else { 0 };
        (self.count < REPEATS_MAX && alike < ALIKE_MAX).then_some(Repeats { count: self.count + 1, alike, answers })
    }
}

impl Flight {
    /// Asks the replicas of a read that is lost once more. `None`: the client gets its error.
    pub fn repeat(&mut self, ticket: Ticket, cx: &mut Context<'_, impl Effects>) -> Option<Step<'static>> {
        let (fan, Kind::Read) = self.fan(ticket)? else { return None };
        let again = repeated(fan, cx.buffers.empty(), cx.now)?;
        if !self.may_come_late(self.tickets.get(ticket)?.reply_to, cx) {
            return None;
        }
        let delivery = self.tickets.get_mut(ticket)?.take_delivery();
        cx.stats.bump(Stat::reads_repeated);
        Some(self.open_fan(again, delivery, Kind::Read, cx))
    }

    /// May what is asked for this client now be asked behind its later requests? They must not be for the same keys: it would
    /// get the later value first.
    pub(crate) fn may_come_late(&self, reply_to: ReplyTo, cx: &mut Context<'_, impl Effects>) -> bool {
        let position: ReplyPosition = match reply_to {
            ReplyTo::Client(position) => position,
            ReplyTo::Fragment { parent, .. } => match self.tickets.get(parent).map(|entry| entry.reply_to) {
                Some(ReplyTo::Client(position)) => position,
                _ => return false,
            },
            ReplyTo::Nobody | ReplyTo::Unasked(_) | ReplyTo::Clock(_) | ReplyTo::Scripts(_) => return false,
        };
        client_mut(cx.clients, position.client).is_some_and(|client| client.reply_queue.is_apart(position))
    }
}

/// Returns the same request for all replicas, if enough have replied and only their values differ.
fn repeated(fan: &mut FanOut, buffer: Vec<u8>, now: Moment) -> Option<FanOut> {
    let has_disagreement = fan.gather.plan().need == Need::SafeQuorum && fan.gather.has_disagreement();
    if !has_disagreement || !fan.schedule.has_time(now) {
        return None;
    }
    let repeats = fan.repeats.next(fan.gather.fingerprint())?;
    Some(fan.repeated(repeats, buffer))
}

#[cfg(test)]
mod tests {
    use dynomite_ring::ConsistencyLevel::{DcQuorum, DcSafeQuorum};

    use super::*;
    use crate::coordinator::testing::Dialogue;

    const TOPOLOGY: &str = "a/r1:0 a/r2:0 a/r3:0";
    const ALL: &str = "get k | 1:get k | 2:get k";
    const LOST: &str = "=-ERR Dynomite: Failed to achieve Quorum (DC_SAFE_QUORUM needs 2 of 3 racks of a, 3 answered in 3 \
                        different ways)";

    /// The first round of a read: two are asked, then the third.
    fn asked() -> Dialogue {
        let mut client = Dialogue::new(TOPOLOGY, DcSafeQuorum);
        assert_eq!(client.ask("get k"), "get k | 1:get k");
        client.answer(0, "+A");
        assert_eq!(client.answer(1, "+B"), "2:get k");
        client
    }

    #[test]
    fn replicas_that_differ_for_a_moment_are_asked_again() {
        let mut client = asked();
        assert_eq!(client.answer(2, "+C"), ALL);
        client.answer(3, "+B");
        assert_eq!(client.answer(4, "+B"), "=+B");
        client.answer(5, "+B");
        assert_eq!(client.coordinator.in_flight(), 0);
    }

    #[test]
    fn replicas_that_keep_differing_cause_an_error() {
        let mut client = asked();
        let mut said = client.answer(2, "+C");
        for round in 1..=2 {
            assert_eq!(said, ALL, "round {round}");
            let replies = ["+C", "+A", "+B"].into_iter().enumerate();
            said = replies.map(|(at, reply)| client.answer(3 * round + at, reply)).collect();
        }
        assert_eq!(said, LOST);
    }

    #[test]
    fn a_read_is_not_asked_for_ever() {
        let mut client = asked();
        let mut said = client.answer(2, "+C");
        let mut rounds = 0;
        while said == ALL {
            rounds += 1;
            said = (0..3).map(|at| client.answer(3 * rounds + at, &format!("+{rounds}{at}"))).collect();
        }
        assert_eq!((said.as_str(), rounds), (LOST, usize::from(REPEATS_MAX)));
        let mut client = asked();
        client.at(600);
        assert_eq!(client.answer(2, "+C"), LOST);
    }

    /// The client would get the later value first.
    #[test]
    fn a_read_does_not_fall_behind_later_requests_of_its_key() {
        let check = |behind: &str, expected: &str| {
            let mut client = asked();
            client.ask(behind);
            assert_eq!(client.answer(2, "+C"), expected, "{behind}");
        };
        check("get other", ALL);
        check("set other v", ALL);
        check("get k", LOST);
        check("set k v", LOST);
        check("mget k other", LOST);
    }

    #[test]
    fn other_levels_take_one_of_the_answers() {
        let mut client = Dialogue::new(TOPOLOGY, DcQuorum);
        client.ask("get k");
        client.answer(0, "+A");
        client.answer(1, "+B");
        assert_eq!(client.answer(2, "+C"), "=+A");
    }
}
