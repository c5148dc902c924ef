//! Lets the clients of a worker take turns with their costly requests. A datastore executes what it has read, also after
//! the request has timed out. So only as many clients go on as their replicas can answer soon, and the others are not read.
//!
//! The reads of a client whose last replies were long count as costly, too. A client has at most one turn, from such a
//! request to its reply. Its `Window` limits the requests behind that one.

use std::collections::VecDeque;
use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_log::is_costly;
use dynomite_protocol::{Fault, Kind, Request, Routing};
use dynomite_ring::{ConsistencyLevel, snitch};

use super::reply_queue::ReplyPosition;
use super::{Requester, client_mut};
use crate::coordinator::{Admission, ClientId, Coordinator, Effects};

/// The time of a turn aims at this part of the time limit.
const TIMEOUT_DIVISOR: u32 = 8;
/// A turn may also take so many times as long as one without a queue, up to this part of the time limit.
const SLOWDOWN: u32 = 3;
const SLOWDOWN_DIVISOR: u32 = 4;
/// With fewer turns the datastore would be idle between two requests. A queue begins with so many, because the cost of its
/// requests is unknown, and the workers of all nodes may begin at once.
const TURNS_MIN: usize = 2;
/// A limit is at most so many times the turns that were measured.
const GROWTH: usize = 8;
/// A limit outlasts the replies to fewer clients for so long.
const MEMORY: Duration = Duration::from_secs(1);

/// The index of a queue. Each owner has queues of its own, for reads and writes at `dc_one` and at quorum levels. So a
/// request never waits for replicas or for a majority that it does not need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueueId(usize);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Turn {
    #[default]
    None,
    /// The client is in a queue since then, and is resumed with one of the next two states.
    Waiting(Moment),
    Called,
    Refused,
    /// `turns` was the number of running turns at its beginning, with this one.
    Running {
        queue: QueueId,
        position: ReplyPosition,
        turns: usize,
    },
}

#[derive(Default)]
struct Queue {
    running: usize,
    /// The time limit of the last request.
    timeout: Duration,
    limit: usize,
    limited_at: Moment,
    /// It may still have clients that have disconnected.
    waiting: VecDeque<ClientId>,
    /// The time of the last turn that had hardly any other one before it.
    without_queue: Duration,
    succeeded_at: Moment,
    /// A request has failed after a long time in which none has succeeded, so the replicas may be down.
    has_failed: bool,
}

#[derive(Default)]
pub(crate) struct Turns {
    queues: Vec<Queue>,
    /// A waiting client may be able to go on.
    is_due: bool,
}

impl Turn {
    /// Returns true if the reply at this position ends the turn.
    #[inline]
    pub fn awaits(&self, reply: ReplyPosition) -> bool {
        matches!(self, Turn::Running { position, .. } if *position == reply)
    }
}

impl Queue {
    fn room(&self) -> usize {
        self.limit.saturating_sub(self.running)
    }

    /// Returns the time without a success after which the replicas may be down.
    fn outage_time(&self) -> Duration {
        self.timeout / 2
    }

    /// Sets the limit by the time that one of so many turns has taken.
    fn on_reply(&mut self, turns: usize, took: Duration, is_error: bool, now: Moment) {
        if !is_error {
            self.succeeded_at = now;
            if turns <= TURNS_MIN {
                self.without_queue = took;
            }
        }
        // Fewer turns do not shorten a request that is slow by itself, and would only leave the replicas idle.
        let aim =
            (SLOWDOWN * self.without_queue).clamp(self.timeout / TIMEOUT_DIVISOR, self.timeout / SLOWDOWN_DIVISOR);
        let by_time = (turns as u128 * aim.as_micros() / took.as_micros().max(1)) as usize;
        let limit = by_time.clamp(TURNS_MIN, GROWTH * turns);
        if limit >= self.limit || took > aim || now.since(self.limited_at) >= MEMORY {
            (self.limit, self.limited_at) = (limit, now);
        }
        let is_outage = took.min(now.since(self.succeeded_at)) > self.outage_time();
        self.has_failed |= is_outage && !self.waiting.is_empty();
    }
}

impl Turns {
    pub fn wakes_at(&self) -> Option<Moment> {
        self.is_due.then_some(Moment(0))
    }

    fn queue(&mut self, QueueId(index): QueueId) -> &mut Queue {
        if self.queues.len() <= index {
            self.queues.resize_with(index + 1, || Queue { limit: TURNS_MIN, ..Queue::default() });
        }
        &mut self.queues[index]
    }

    /// Ends a client's turn if it has one.
    pub fn end(&mut self, turn: Turn) {
        let Turn::Running { queue, .. } = turn else { return };
        let queue = self.queue(queue);
        queue.running -= 1;
        if !queue.waiting.is_empty() {
            self.is_due = true;
        }
    }

    /// Ends a turn whose request is answered after this time.
    pub fn on_reply(&mut self, turn: Turn, took: Duration, is_error: bool, now: Moment) {
        if let Turn::Running { queue, turns, .. } = turn {
            self.queue(queue).on_reply(turns, took, is_error, now);
        }
        self.end(turn);
    }
}

impl Coordinator {
    /// Returns the queue in which a request needs a turn.
    #[inline]
    pub(crate) fn queue_of(&self, client: ClientId, request: &Request<'_>) -> Option<QueueId> {
        let state = self.clients.get(client.0 as usize)?.as_ref()?;
        let may_take_long = is_costly(request) || state.reply_queue.window.expects_long_reply(request);
        // A request that has waited gets its turn, even if shorter replies have come meanwhile.
        if !may_take_long && state.turn == Turn::None || !matches!(request.command.routing, Routing::Normal) {
            return None;
        }
        if state.requester != Requester::Client || !state.begun.is_idle() || matches!(state.turn, Turn::Running { .. })
        {
            return None;
        }
        let level = state.levels.of(request);
        // The time of such a request is mostly the distance to the other datacenters.
        if level == ConsistencyLevel::DcEachSafeQuorum && self.topology.datacenters().len() > 1 {
            return None;
        }
        let owner = request.key.and_then(|key| snitch::near(&self.topology, self.token(key)).next());
        let class = 2 * usize::from(level == ConsistencyLevel::DcOne) + usize::from(request.command.kind == Kind::Read);
        Some(QueueId(4 * owner.map_or(0, |owner| owner.0 as usize) + class))
    }

    /// Returns `None` if the request may go on.
    pub(crate) fn await_turn(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        queue: QueueId,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Option<Admission> {
        let (state, queue) = (client_mut(&mut self.clients, client)?, self.turns.queue(queue));
        match state.turn {
            Turn::None if queue.room() == 0 || !queue.waiting.is_empty() => {
                state.turn = Turn::Waiting(now);
                queue.waiting.push_back(client);
                Some(Admission::RetryLater)
            }
            Turn::Waiting(_) => Some(Admission::RetryLater),
            Turn::Refused => {
                state.turn = Turn::None;
                state.reply_queue.next.set(request, effects.trace());
                self.stats.bump(Stat::client_shed);
                Some(self.refuse(client, request, Fault::Busy.text(), effects))
            }
            Turn::None | Turn::Called | Turn::Running { .. } => None,
        }
    }

    /// Begins the turn of a client whose request was accepted, unless that is answered already.
    pub(crate) fn begin_turn(&mut self, client: ClientId, queue: QueueId) {
        let timeout = self.datastore_timeout();
        let Some(state) = client_mut(&mut self.clients, client) else { return };
        state.turn = match state.reply_queue.last_unanswered(client) {
            Some(position) => {
                let own = self.turns.queue(queue);
                own.timeout = timeout;
                own.running += 1;
                Turn::Running { queue, position, turns: own.running }
            }
            None => Turn::None,
        };
    }

    /// Resumes the waiting clients for which there is room. A called client holds no room, because it may not be read soon.
    pub(crate) fn call_waiting_clients(&mut self, now: Moment, effects: &mut impl Effects) {
        if !std::mem::take(&mut self.turns.is_due) {
            return;
        }
        for queue in &mut self.turns.queues {
            let (mut room, has_failed) = (queue.room(), std::mem::take(&mut queue.has_failed));
            while let Some(&client) = queue.waiting.front() {
                if let Some(state) = client_mut(&mut self.clients, client)
                    && let Turn::Waiting(since) = state.turn
                {
                    // In an outage each turn would take the whole time limit.
                    if has_failed && now.since(since) >= queue.outage_time() {
                        state.turn = Turn::Refused;
                    } else if room > 0 {
                        state.turn = Turn::Called;
                        room -= 1;
                        self.turns.is_due = true;
                    } else {
                        break;
                    }
                    effects.resume(client);
                }
                queue.waiting.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests;
