//! Clients that wait for an element or watch keys while the node changes between the log and plain replication, or gets its
//! first peer, and clients whose XREAD finds no readable replica.
//!
//! A waiting command is taken back, and is passed to the coordinator again with the rest of its time. A transaction whose keys
//! were watched in the other mode fails, as if one of them had changed.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_protocol::resp::{encode, transaction};
use dynomite_protocol::{Fault, Keys, Reply, Request};

use crate::coordinator::clients::{ClientPhase, client_mut};
use crate::coordinator::effects::{ClientId, Effects};
use crate::coordinator::plain::leader::led_mut;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{ReplyTo, request_of};
use crate::coordinator::{Admission, Coordinator};

/// CLIENT UNBLOCK is repeated so often, because it may overtake the command that it ends.
const UNBLOCK_PERIOD: Duration = Duration::from_millis(20);
/// A datastore may deny that command.
const UNBLOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// A blocking read that every replica has refused is sent again after this time.
const REFUSAL_PAUSE: Duration = Duration::from_millis(20);

/// Returns the position of a blocking command's time among its words, and the milliseconds of its unit.
fn time_of(request: &Request<'_>) -> Option<(usize, f64)> {
    match request.command.keys {
        Keys::Streams => {
            // The names of a group and a consumer are no options.
            let first = if request.command.replay().is_some() { 4 } else { 1 };
            let block = request.arguments().skip(first).position(|word| word.eq_ignore_ascii_case(b"block"))?;
            Some((first + block + 1, 1.0))
        }
        Keys::Counted { .. } => Some((1, 1000.0)),
        _ => Some((request.args as usize - 1, 1000.0)),
    }
}

/// Returns how long a blocking command waits, in milliseconds. The datastore refuses an invalid time at the first attempt.
pub(crate) fn wait_of(request: &Request<'_>) -> Option<u64> {
    let (at, unit) = time_of(request)?;
    let time: f64 = std::str::from_utf8(request.argument(at)?).ok()?.parse().ok()?;
    // About 30 years, so that no deadline overflows.
    (time > 0.0).then(|| (time * unit).ceil().min(1e12) as u64)
}

/// Returns the command with the rest of its time, which is at least two milliseconds.
fn with_rest(request: &Request<'_>, waited: Duration) -> Vec<u8> {
    let (Some(millis), Some((at, unit))) = (wait_of(request), time_of(request)) else { return request.frame.to_vec() };
    let rest = (millis.saturating_sub(waited.as_millis() as u64).max(2) as f64 / unit).to_string();
    let (mut words, mut frame): (Vec<&[u8]>, _) = (request.arguments().collect(), Vec::new());
    words[at] = rest.as_bytes();
    encode::command(&words, &mut frame);
    frame
}

impl Coordinator {
    pub(crate) fn break_watches(&mut self) {
        self.clients.iter_mut().flatten().for_each(|state| state.begun.break_watch());
    }

    /// The cluster is about to change to the log. Returns how many clients may still take an element past it.
    pub(crate) fn withdraw_waiters(&mut self, now: Moment, effects: &mut impl Effects) -> usize {
        self.break_watches();
        let mut count = 0;
        for client in (0..self.clients.len() as u32).map(ClientId) {
            let Some(state) = client_mut(&mut self.clients, client) else { continue };
            let ticket = state.reply_queue.next_ticket().filter(|_| state.phase == ClientPhase::Blocked);
            let led = ticket.and_then(|ticket| led_mut(&mut self.flight.tickets, ticket));
            if led.and_then(|led| request_of(led.frame())?.command.replay()).is_none() {
                continue;
            }
            count += 1;
            if state.replica_id.is_some() && state.withdrawn_at.is_none_or(|at| now.since(at) >= UNBLOCK_PERIOD) {
                state.withdrawn_at = Some(now);
                self.unblock_ended(client, now, effects);
            }
        }
        count
    }

    /// Ends a wait that began while this node was the only one. Returns false if only closing its connection can do that.
    pub(crate) fn withdraw_alone(&mut self, client: ClientId, now: Moment, effects: &mut impl Effects) -> bool {
        let since = client_mut(&mut self.clients, client).and_then(|state| state.withdrawn_at).unwrap_or(now);
        let is_asked = now.since(since) < UNBLOCK_TIMEOUT && self.unblock_ended(client, now, effects);
        client_mut(&mut self.clients, client)
            .into_iter()
            .for_each(|state| state.withdrawn_at = is_asked.then_some(since));
        is_asked
    }

    /// Handles a replica's reply to a blocking command. Returns true if the node has taken the command back to repeat it.
    pub(crate) fn repeats_wait(
        &mut self,
        client: ClientId,
        ticket: Ticket,
        frame: &[u8],
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> bool {
        if self.awaits_replica(client, Fault::of_reply(&reply), now) {
            self.defer_wait(ticket, frame, now);
        } else if self.is_withdrawn(client, reply.frame) {
            self.take_back(ticket, frame, now, effects);
        } else {
            return false;
        }
        true
    }

    /// Returns true if this reply to a blocking command is the result of its withdrawal.
    pub(crate) fn is_withdrawn(&mut self, client: ClientId, reply: &[u8]) -> bool {
        let was_asked = client_mut(&mut self.clients, client).and_then(|state| state.withdrawn_at.take()).is_some();
        was_asked && matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n") && !self.has_ended(client)
    }

    /// The wait of this ticket was ended by the node and has taken nothing, so the client gets no reply yet.
    pub(crate) fn take_back(&mut self, ticket: Ticket, frame: &[u8], now: Moment, effects: &mut impl Effects) {
        if let Some(client) = self.keep_withdrawn(ticket, frame, now) {
            self.resume_paused(client, now, effects);
        }
    }

    /// Closes the ticket, and stores its command at the client, which it returns.
    fn keep_withdrawn(&mut self, ticket: Ticket, frame: &[u8], now: Moment) -> Option<ClientId> {
        let (entry, request) = (self.flight.tickets.close(ticket)?, request_of(frame)?);
        let ReplyTo::Client(position) = entry.reply_to else { return None };
        let state = client_mut(&mut self.clients, position.client)?;
        state.reply_queue.give_up_last();
        state.withdrawn = with_rest(&request, now.since(entry.started));
        Some(position.client)
    }

    /// Returns true if the last replica cannot serve a blocking read, and the client can wait for a readable one. All
    /// replicas may be unreadable for a moment. Requests in the log wait then, but XREAD BLOCK bypasses the log.
    fn awaits_replica(&mut self, client: ClientId, fault: Option<Fault>, now: Moment) -> bool {
        let is_away = matches!(fault, Some(Fault::State | Fault::DatastoreUnavailable | Fault::PeerNotConnected));
        let (is_refused, timeout) = (is_away && self.has_log(), self.datastore_timeout());
        let Some(state) = client_mut(&mut self.clients, client) else { return false };
        let since = state.refused_since.unwrap_or(now);
        state.refused_since = (is_refused && !state.has_ended && now.since(since) < timeout).then_some(since);
        state.refused_since.is_some()
    }

    /// Takes a refused blocking read back, and sends it again after a pause.
    fn defer_wait(&mut self, ticket: Ticket, frame: &[u8], now: Moment) {
        let client = self.keep_withdrawn(ticket, frame, now);
        if let Some(state) = client.and_then(|client| client_mut(&mut self.clients, client)) {
            state.phase = ClientPhase::Paused;
            self.paused_until = self.paused_until.into_iter().chain([now + REFUSAL_PAUSE]).min();
        }
    }

    /// Lets a client go on, with its command that was taken back if it has one.
    pub(crate) fn resume_paused(&mut self, client: ClientId, now: Moment, effects: &mut impl Effects) {
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        state.read_on();
        let frame = std::mem::take(&mut state.withdrawn);
        let mut admission = Admission::Accepted;
        transaction::each(&frame, |request| admission = self.take_request(client, request, now, effects));
        match admission {
            Admission::Accepted => effects.resume(client),
            Admission::Hold => {}
            Admission::RetryLater => {
                client_mut(&mut self.clients, client)
                    .into_iter()
                    .zip([frame])
                    .for_each(|(state, frame)| state.withdrawn = frame);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dynomite_ring::ConsistencyLevel;

    use super::*;
    use crate::coordinator::testing::Dialogue;

    #[test]
    fn a_blocking_read_waits_for_a_readable_replica_until_the_timeout() {
        [Fault::State, Fault::DatastoreUnavailable, Fault::PeerNotConnected].into_iter().for_each(wait_despite);
    }

    fn wait_despite(fault: Fault) {
        const READ: &str = "xread block 0 streams foo 0";
        let refuse_at_both = |client: &mut Dialogue| {
            let refusal = format!("-ERR {}", fault.text());
            assert!(client.answer_last(&refusal).ends_with(READ));
            client.answer_last(&refusal)
        };
        let mut client = Dialogue::new("a/r1:1 a/r2:1", ConsistencyLevel::DcOne);
        client.coordinator.control.replication.mode.begin_to_choose(true, Moment(0));
        client.coordinator.control.replication.mode.choose_log(Moment(0));
        let timeout = client.coordinator.datastore_timeout().as_millis() as u64;
        assert!(client.ask(READ).ends_with(READ));
        assert_eq!(refuse_at_both(&mut client), "");
        assert_eq!(client.coordinator.wakes_at(), Some(Moment(0) + REFUSAL_PAUSE));
        assert!(client.at(20).ends_with(READ));
        assert_eq!(client.answer_last("*1\r\n$1\r\nv"), "=v");

        client.at(timeout);
        assert!(client.ask(READ).ends_with(READ));
        assert_eq!(refuse_at_both(&mut client), "", "each command has its own timeout");
        assert!(client.at(2 * timeout).ends_with(READ));
        assert!(refuse_at_both(&mut client).contains(fault.text()));
        assert_eq!(client.coordinator.in_flight(), 0);
    }

    #[test]
    fn a_command_keeps_the_rest_of_its_time() {
        let frame = |line: &str| {
            let mut frame = Vec::new();
            encode::command(&line.split(' ').collect::<Vec<_>>(), &mut frame);
            frame
        };
        for (line, rest) in [
            ("blpop a b 5", "blpop a b 3.5"),
            ("xread block 2000 streams s 0", "xread block 500 streams s 0"),
            ("blpop a 0", "blpop a 0"),
            ("blmpop 1 1 a left", "blmpop 0.002 1 a left"),
            (
                "xreadgroup group g c count 1 block 2000 streams s >",
                "xreadgroup group g c count 1 block 500 streams s >",
            ),
        ] {
            assert_eq!(
                with_rest(&request_of(&frame(line)).unwrap(), Duration::from_millis(1500)),
                frame(rest),
                "{line}"
            );
        }
    }
}
