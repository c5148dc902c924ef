//! One client between daemon and kernel: when it is adopted, what may be done with what the kernel passes, when it is
//! released.
//! Owns: the phase of one client. Pure: an event in, the next action out. Knows nothing of: sockets, maps, requests. The
//! counters that daemon and kernel share are `turn`'s.
//!
//! ```text
//!            Dial             greeted          Adopt                leave             Release
//!   Daemon ────────▶ Dialing ────────▶ Greeted ──────▶ Routing ────────────▶ Leaving ────────▶ Daemon
//!                       └──────── Drop ───┘               └──── Ended, Overlapped: until it is closed
//! ```
//!
//! Adoption and release happen right before a reply is written: until it has that, a client that asks one thing at a time
//! is silent, and no segment of it is lost in the moment when the socket accepts none. A client that has been silent for a
//! second is taken to remain so.

use std::time::Duration;

use dynomite_base::Moment;

use super::FlowSession;
use super::adoption_policy::{AdoptionPolicy, ReadKind};
use super::busy::Concurrency;
use super::counts::Reset;
use super::flow::Owed;
use super::turn::{FlowTraffic, Turn, View};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum AdoptionPhase {
    /// The daemon serves it; there is no flow.
    #[default]
    Daemon,
    /// Its own datastore connection is being opened and greeted. The daemon serves the client meanwhile.
    Dialing,
    /// The datastore replies on that connection. Counts failed attempts to adopt the client.
    Greeted { refused: u8 },
    /// Adopted: the kernel answers what it can.
    Routing,
    /// Adopted, and the kernel passes everything to the daemon.
    Leaving,
    /// Adopted. The client will send no more, and is closed when everything is answered.
    Ended,
    /// Adopted. A segment overlapped another, and could not be trimmed. The connection is reset when all requests before the overlap are
    /// answered.
    Overlapped,
}

/// A reply that the daemon forwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RelayState {
    #[default]
    None,
    /// The datastore has not sent all of it yet.
    Reading,
    /// All of it is queued to the client.
    Queued,
}

/// The adoption of one client.
#[derive(Clone, Copy, Debug, Default)]
pub struct Adoption {
    policy: AdoptionPolicy,
    phase: AdoptionPhase,
    relay: RelayState,
    /// The session of the flow's datastore connection.
    session: FlowSession,
    /// The time of the last progress in the flow.
    moved_at: Moment,
    seen: Marks,
    was_refused: bool,
}

/// Counters of the flow at the last check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Marks {
    /// The sum of all counters. They only increase, so it changes when any of them does.
    sum: u64,
    sent: u64,
    passed: u64,
    /// At the last `take_traffic`. The kernel may answer more between that and the check.
    traffic: FlowTraffic,
    waited: u64,
    /// `sent` at the last `AdoptionEvent::Decoded`.
    at_decode: u64,
}

/// The state of the client's worker, and of this client apart from its flow.
#[derive(Clone, Copy, Debug)]
pub struct AdoptionContext {
    pub now: Moment,
    /// The session in which the kernel may answer this client. `None`: not at all.
    pub session: Option<FlowSession>,
    pub crowd: Concurrency,
    /// A request that this client sent through the daemon is not answered by the datastore yet, or belongs to an open
    /// transaction.
    pub is_behind: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum AdoptionEvent {
    /// The daemon has decoded data from the client. `sent` is the flow's counter.
    Decoded { seen: ReadKind, sent: u64 },
    /// `Action::Dial` succeeded.
    Dialled,
    /// The action `Dial` or `Adopt` failed.
    Refused,
    /// The datastore has answered every greeting.
    Greeted,
    /// The flow's datastore connection is closed, or has sent unexpected data.
    Lost,
    /// All requests read from this client are answered, and the replies are about to be written. `has_reply`: there is
    /// at least one.
    Replying { has_reply: bool },
    /// `Action::Adopt` succeeded.
    Adopted,
    /// The client was sending data when it should have been adopted.
    NotSilent,
    /// `Action::Release` succeeded.
    Released,
    /// Bytes were lost by an adoption or a release.
    Torn,
    /// The result of `Turns` for bytes that were read.
    Turn(Turn),
    /// The client will send no more data.
    End,
    /// A part of a relayed reply was queued to the client; with `is_end`, the rest of it.
    Relayed { is_end: bool },
    /// Everything queued to the client was written to its socket.
    Written,
    /// `Action::GiveUp` is complete, and these replies are still outstanding.
    GivenUp(Owed),
    /// Other connections need the resources of the flow.
    Needed,
    /// The client's socket has become unfit for its flow.
    Unfit,
    /// The result of a regular check.
    Tick(FlowCheck),
}

/// The state of a flow at a regular check.
#[derive(Clone, Copy, Debug)]
pub struct FlowCheck {
    pub view: View,
    /// True if the datastore has not answered a request from the kernel.
    pub is_owed: bool,
    /// True if that request is a write. Writes may be delayed (CLIENT PAUSE) while reads are answered.
    pub is_write: bool,
    /// The client does not read the data queued for it, so nothing more is read for it.
    pub is_backed_up: bool,
    /// Data or the end of the client's connection is still to be read or handled.
    pub has_unread: bool,
    /// True if the worker's poll reports every segment of the client.
    pub is_polled: bool,
    /// The time of the last reply on any flow's datastore connection.
    pub answered_at: Moment,
    /// How long a flow may stand still.
    pub time_limit: Duration,
    /// After this time without a reply of the datastore, another replica is asked. `None`: no other one has the key.
    pub others_after: Option<Duration>,
}

/// Why a flow's datastore connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GiveUp {
    /// It was lost.
    Lost,
    /// The datastore answers no client, and another replica may have the key.
    Stalled,
    /// The datastore has not answered in time.
    Late,
    /// The same, but it has answered others: the kernel may have lost the request or its reply.
    LostByKernel,
}

/// The next action of the worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Nothing,
    /// Open a datastore connection for the client → `Dialled`, `Refused`.
    Dial,
    /// Insert the client's socket into the kernel's map → `Adopted`, `NotSilent`, `Torn`, `Refused`.
    Adopt,
    /// Write the replies, notify the kernel that everything is answered, then send the last bytes.
    Open,
    /// Stop the kernel from answering. It resumes when it is notified that everything is answered.
    Shut,
    /// Remove the client's socket from the map if no data of it is there → `Released`, `Torn`.
    Release,
    /// Close the flow's datastore connection. The daemon serves the client.
    Drop,
    /// Handle the data that were read.
    Handle,
    /// Read the client again, and ask `Turns` what may be done.
    Serve,
    /// Read and handle nothing until the next event.
    Wait,
    /// Forward the available part of the datastore's reply → `Relayed`.
    Relay,
    /// The relayed reply is written to the client's socket: notify the kernel, then read the client again.
    EndRelay,
    /// Discard this many of the newest bytes, then handle the bytes before them.
    DropOverlap {
        bytes: u64,
    },
    /// Close the datastore connection → `GivenUp`.
    GiveUp(GiveUp),
    /// The daemon answers the one request that the kernel sent: it asks another replica, or replies with an error. Then read
    /// the client again.
    Answer,
    /// Reset the client's connection. `when_delivered`: only after the kernel's replies have left its socket; `false`:
    /// now.
    Reset {
        why: Reset,
        when_delivered: bool,
    },
    /// Let the kernel report passed data, instead of polling the client's socket.
    Unpoll,
}

/// A client that is still sending at this many of its replies pipelines its requests.
const REFUSED_MAX: u8 = 8;
/// A client that has asked nothing for so long gives its slot and its datastore connection back.
const IDLE: Duration = Duration::from_secs(60);
/// A client that was silent for this time is assumed to be silent for the next few microseconds.
const SILENCE: Duration = Duration::from_secs(1);

impl Adoption {
    /// Returns true if its socket is in the kernel's map.
    pub fn is_adopted(&self) -> bool {
        matches!(
            self.phase,
            AdoptionPhase::Routing | AdoptionPhase::Leaving | AdoptionPhase::Ended | AdoptionPhase::Overlapped
        )
    }

    /// Returns the session of the flow.
    pub fn session(&self) -> FlowSession {
        self.session
    }

    /// Returns true if the last attempt to give the client a flow has failed.
    pub fn was_refused(&self) -> bool {
        self.was_refused
    }

    /// Returns true if there is a flow.
    pub fn has_flow(&self) -> bool {
        self.phase != AdoptionPhase::Daemon
    }

    /// Returns true if no more requests of the client will be handled.
    pub fn is_final(&self) -> bool {
        matches!(self.phase, AdoptionPhase::Ended | AdoptionPhase::Overlapped)
    }

    /// Returns true if the flow could be released for other connections.
    pub fn may_leave(&self) -> bool {
        matches!(self.phase, AdoptionPhase::Dialing | AdoptionPhase::Greeted { .. } | AdoptionPhase::Routing)
    }

    /// Returns true if the client will send no more data.
    pub fn has_ended(&self) -> bool {
        self.phase == AdoptionPhase::Ended
    }

    /// Returns true if the daemon is forwarding a reply.
    pub fn is_relaying(&self) -> bool {
        self.relay != RelayState::None
    }

    /// Returns true if a part of the reply must still be read from the datastore.
    pub fn reads_relay(&self) -> bool {
        self.relay == RelayState::Reading
    }

    /// Returns the traffic that the kernel has handled since the last call.
    pub fn take_traffic(&mut self, view: &View) -> FlowTraffic {
        let now = FlowTraffic::of(view);
        let before = std::mem::replace(&mut self.seen.traffic, now);
        FlowTraffic {
            replies: now.replies.saturating_sub(before.replies),
            datastore_replies: now.datastore_replies.saturating_sub(before.datastore_replies),
            bytes_in: now.bytes_in.saturating_sub(before.bytes_in),
            bytes_out: now.bytes_out.saturating_sub(before.bytes_out),
        }
    }

    /// Returns how long the client has waited for replies of the kernel since the last check.
    pub fn waited(&self, view: &View) -> Duration {
        Duration::from_nanos(view.waited.saturating_sub(self.seen.waited))
    }

    pub fn step(&mut self, event: AdoptionEvent, context: &AdoptionContext) -> Action {
        match event {
            AdoptionEvent::Decoded { seen, sent } => self.on_decoded(seen, sent, context),
            AdoptionEvent::Dialled => {
                self.phase = AdoptionPhase::Dialing;
                self.was_refused = false;
                self.session = context.session.unwrap_or_default();
                self.moved_at = context.now;
                Action::Nothing
            }
            AdoptionEvent::Refused => self.refuse(context),
            AdoptionEvent::Greeted => {
                if self.phase == AdoptionPhase::Dialing {
                    self.phase = AdoptionPhase::Greeted { refused: 0 };
                }
                Action::Nothing
            }
            AdoptionEvent::Lost => match self.phase {
                AdoptionPhase::Daemon => Action::Nothing,
                AdoptionPhase::Dialing | AdoptionPhase::Greeted { .. } => self.refuse(context),
                _ => Action::GiveUp(GiveUp::Lost),
            },
            AdoptionEvent::Replying { has_reply } => self.on_reply(has_reply, context),
            AdoptionEvent::Adopted => {
                self.phase = AdoptionPhase::Routing;
                self.moved_at = context.now;
                self.policy.adopted(context.now);
                Action::Unpoll
            }
            AdoptionEvent::NotSilent => match self.phase {
                AdoptionPhase::Greeted { refused } if refused < REFUSED_MAX => {
                    self.phase = AdoptionPhase::Greeted { refused: refused + 1 };
                    Action::Nothing
                }
                _ => self.end(context),
            },
            AdoptionEvent::Released => self.end(context),
            AdoptionEvent::Torn => Action::Reset { why: Reset::Torn, when_delivered: false },
            AdoptionEvent::Turn(turn) => self.on_turn(turn),
            AdoptionEvent::End => {
                if self.phase != AdoptionPhase::Overlapped {
                    self.phase = AdoptionPhase::Ended;
                }
                Action::Shut
            }
            AdoptionEvent::Relayed { is_end } => {
                self.moved_at = context.now;
                if is_end {
                    self.relay = RelayState::Queued;
                }
                Action::Nothing
            }
            AdoptionEvent::Written => match (self.relay, self.phase) {
                (RelayState::Queued, _) => {
                    self.relay = RelayState::None;
                    Action::EndRelay
                }
                (RelayState::Reading, _) => Action::Relay,
                (RelayState::None, AdoptionPhase::Overlapped) => {
                    Action::Reset { why: Reset::Overlap, when_delivered: true }
                }
                (RelayState::None, _) => Action::Nothing,
            },
            AdoptionEvent::GivenUp(owed) => self.on_given_up(owed),
            AdoptionEvent::Needed => match self.phase {
                AdoptionPhase::Dialing | AdoptionPhase::Greeted { .. } => self.end(context),
                AdoptionPhase::Routing => {
                    self.phase = AdoptionPhase::Leaving;
                    Action::Release
                }
                _ => Action::Nothing,
            },
            AdoptionEvent::Unfit => self.leave(),
            AdoptionEvent::Tick(look) => self.on_tick(&look, context),
        }
    }

    fn on_decoded(&mut self, seen: ReadKind, sent: u64, context: &AdoptionContext) -> Action {
        let routed = sent - std::mem::replace(&mut self.seen.at_decode, sent);
        // While the daemon should serve all clients, the requests that reach it do not show how the client behaves.
        if !(context.crowd >= Concurrency::Many && self.is_adopted() && seen == ReadKind::Other) {
            self.policy.on_read(seen, routed);
        }
        match self.phase {
            AdoptionPhase::Daemon
                if context.session.is_some()
                    && context.crowd == Concurrency::Few
                    && self.policy.may_adopt(context.now) =>
            {
                Action::Dial
            }
            AdoptionPhase::Routing if context.session != Some(self.session) || self.policy.should_release() => {
                self.leave()
            }
            _ => Action::Nothing,
        }
    }

    fn on_reply(&mut self, has_reply: bool, context: &AdoptionContext) -> Action {
        match self.phase {
            _ if self.relay != RelayState::None => Action::Nothing,
            AdoptionPhase::Greeted { .. } if has_reply => {
                let fits = context.session == Some(self.session) && self.policy.may_adopt(context.now);
                match context.crowd {
                    Concurrency::Few if fits => Action::Adopt,
                    Concurrency::Several | Concurrency::Many if fits => Action::Nothing,
                    _ => self.end(context),
                }
            }
            AdoptionPhase::Routing if context.session != Some(self.session) => self.leave(),
            // A write that another replica has confirmed may not have reached this node's datastore yet; a request from
            // the kernel would overtake it.
            AdoptionPhase::Routing if context.crowd < Concurrency::Many && !context.is_behind => Action::Open,
            AdoptionPhase::Leaving if has_reply => Action::Release,
            _ => Action::Nothing,
        }
    }

    fn on_turn(&mut self, turn: Turn) -> Action {
        match turn {
            Turn::Act => Action::Handle,
            Turn::Wait => Action::Wait,
            Turn::Relay if self.relay == RelayState::Queued => Action::Wait,
            Turn::Relay => {
                self.relay = RelayState::Reading;
                Action::Relay
            }
            Turn::Overlap { bytes } => {
                self.phase = AdoptionPhase::Overlapped;
                Action::DropOverlap { bytes }
            }
            Turn::Reset => Action::Reset { why: Reset::Spoiled, when_delivered: false },
        }
    }

    fn on_given_up(&mut self, owed: Owed) -> Action {
        self.relay = RelayState::None;
        if self.phase == AdoptionPhase::Routing {
            self.phase = AdoptionPhase::Leaving;
        }
        match owed {
            Owed::Nothing => Action::Serve,
            Owed::OneAnswer => Action::Answer,
            Owed::Rest => Action::Reset { why: Reset::Spoiled, when_delivered: false },
        }
    }

    fn on_tick(&mut self, look: &FlowCheck, context: &AdoptionContext) -> Action {
        let seen = Marks { at_decode: self.seen.at_decode, traffic: self.seen.traffic, ..Marks::of(&look.view) };
        let before = std::mem::replace(&mut self.seen, seen);
        // If the client does not read, the datastore is not the cause.
        if self.seen.sum != before.sum || self.relay != RelayState::None && look.is_backed_up {
            self.moved_at = context.now;
        }
        let still = context.now.since(self.moved_at);
        let is_late = still > look.time_limit;
        // Only a datastore that answers no client: if it answers others, the reason is in the kernel, and must be noticed.
        let is_stalled = |after| still >= after && context.now.since(look.answered_at) >= after;
        let is_unanswered = self.relay == RelayState::None && look.view.rest == 0 && !look.is_write;
        match self.phase {
            AdoptionPhase::Daemon => Action::Nothing,
            AdoptionPhase::Dialing | AdoptionPhase::Greeted { .. } if is_late || context.session.is_none() => {
                self.end(context)
            }
            AdoptionPhase::Dialing | AdoptionPhase::Greeted { .. } => Action::Nothing,
            _ if look.is_owed && is_late => {
                // A datastore that hangs does not answer other requests either.
                let answers_others = look.answered_at.since(self.moved_at) > look.time_limit / 2;
                let is_suspect = answers_others && self.relay == RelayState::None && !look.is_write;
                Action::GiveUp(if is_suspect { GiveUp::LostByKernel } else { GiveUp::Late })
            }
            _ if look.is_owed && is_unanswered && look.others_after.is_some_and(is_stalled) => {
                Action::GiveUp(GiveUp::Stalled)
            }
            _ if self.relay != RelayState::None => Action::Nothing,
            // The wait for a client that does not read its replies is limited.
            AdoptionPhase::Overlapped => Action::Reset { why: Reset::Overlap, when_delivered: !is_late },
            AdoptionPhase::Routing if context.session != Some(self.session) || still > IDLE => self.leave(),
            AdoptionPhase::Routing if context.crowd == Concurrency::ManyForLong => self.leave(),
            // Unread data is handled first: the socket stays in the map while it has data.
            AdoptionPhase::Leaving if still > SILENCE && !look.has_unread => Action::Release,
            // In case an event was lost.
            _ if look.has_unread || self.phase == AdoptionPhase::Ended => Action::Serve,
            AdoptionPhase::Routing if context.crowd == Concurrency::Many => Action::Shut,
            AdoptionPhase::Routing
                if look.is_polled && self.seen.sent > before.sent && self.seen.passed == before.passed =>
            {
                Action::Unpoll
            }
            _ => Action::Nothing,
        }
    }

    fn leave(&mut self) -> Action {
        if self.phase != AdoptionPhase::Routing {
            return Action::Nothing;
        }
        self.phase = AdoptionPhase::Leaving;
        Action::Shut
    }

    fn refuse(&mut self, context: &AdoptionContext) -> Action {
        self.was_refused = true;
        self.end(context)
    }

    /// The flow has ended.
    fn end(&mut self, context: &AdoptionContext) -> Action {
        self.policy.released(context.now);
        if context.crowd >= Concurrency::Many {
            self.policy.reset_delay();
        }
        let had_flow = self.has_flow();
        (self.phase, self.relay, self.seen) = (AdoptionPhase::Daemon, RelayState::None, Marks::default());
        if had_flow { Action::Drop } else { Action::Nothing }
    }
}

impl Marks {
    fn of(view: &View) -> Marks {
        let &View { passed, routed, sent, done, out, relayed, waited, .. } = view;
        Marks { sum: passed + routed + sent + done + out + relayed, sent, passed, waited, ..Marks::default() }
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
