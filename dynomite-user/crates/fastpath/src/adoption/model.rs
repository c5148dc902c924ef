//! Tests the adoption of one client with a model of its environment: its segments, the route and reply programs with
//! their real counters and decisions, the datastore with its two connections, other replicas, and a worker that
//! executes the actions of `Adoption`. For any order of events, the client gets all replies in order, and never a value
//! older than its own last write.

use std::collections::VecDeque;
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_common::flow::{Armed, Slot};
use dynomite_common::gate::{Carry, Gate, ReplyHead, carry};
use dynomite_common::limits::REPLY_BYTES_MAX;
use proptest::prelude::*;

use super::super::adoption_policy::{AdoptionPolicy, ReadKind};
use super::super::busy::Concurrency;
use super::super::flow::Owed;
use super::super::turn::{Turn, Turns, View};
use super::{Action, Adoption, AdoptionContext, AdoptionEvent, FlowCheck, RelayState};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A read that the kernel may answer.
    Short,
    /// The same, with a reply that the daemon must forward.
    Long,
    /// Confirmed by other replicas, possibly before the local datastore has it.
    Write,
    /// A read that the daemon must answer.
    Other,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    number: u64,
    kind: Kind,
    /// The client's last write that was confirmed when it sent the request.
    newest: u64,
}

/// Half of a request, so that segments may end in the middle of one.
#[derive(Clone, Copy, Debug)]
struct Half(Request, bool);

const HALF_BYTES: u64 = 10;

#[derive(Clone, Copy, Debug)]
struct Reply {
    number: u64,
    is_write: bool,
    /// The last write that the datastore had when it replied; `None`: an error.
    value: Option<u64>,
}

/// A request that the daemon has decoded.
struct Taken {
    request: Request,
    reply: Option<Reply>,
}

struct Flow {
    slot: Slot,
    turns: Option<Turns>,
    /// Requests that the kernel sent and the datastore has not executed.
    unexecuted: VecDeque<Request>,
    /// Replies that the reply program has counted and that are not in the client's socket yet.
    on_the_way: VecDeque<Reply>,
    /// A reply on the daemon's end of the connection, in two parts.
    relay: Option<(Reply, u8)>,
    is_lost: bool,
}

impl Flow {
    fn is_given_up(&self) -> bool {
        self.turns.as_ref().is_some_and(Turns::is_given_up)
    }
}

struct World {
    now: Moment,
    adoption: Adoption,
    flow: Option<Flow>,
    is_open: bool,
    crowd: Concurrency,
    // The client.
    next: Request,
    answered: u64,
    half: Option<Half>,
    segments: VecDeque<Vec<Half>>,
    is_reset: bool,
    may_be_reset: bool,
    may_fail: bool,
    // The node's end of its connection.
    unread: VecDeque<Vec<Half>>,
    read: u64,
    inbox: Vec<Half>,
    taken: VecDeque<Taken>,
    outbox: Vec<Reply>,
    is_told: bool,
    // The datastore, and the daemon's requests to it for this client.
    stored: u64,
    shared: VecDeque<Request>,
    /// It answers no client.
    hangs: bool,
    adoptions: u32,
    routed: u64,
    /// The last request that the kernel has sent to the datastore.
    sent: Option<Request>,
}

impl World {
    fn new() -> World {
        World {
            now: Moment(1_000_000_000),
            adoption: Adoption::default(),
            flow: None,
            is_open: true,
            crowd: Concurrency::Few,
            next: Request { number: 1, kind: Kind::Short, newest: 0 },
            answered: 0,
            half: None,
            segments: VecDeque::new(),
            is_reset: false,
            may_be_reset: false,
            may_fail: false,
            unread: VecDeque::new(),
            read: 0,
            inbox: Vec::new(),
            taken: VecDeque::new(),
            outbox: Vec::new(),
            is_told: false,
            stored: 0,
            shared: VecDeque::new(),
            hangs: false,
            adoptions: 0,
            routed: 0,
            sent: None,
        }
    }

    // The client -------------------------------------------------------------------------------------------------

    fn request(&mut self, kind: Kind) -> Request {
        let request = Request { kind, ..self.next };
        self.next.number += 1;
        request
    }

    /// Sends this many requests in one segment; with `cut`, the last one ends in the next segment.
    fn ask(&mut self, kinds: &[Kind], cut: bool) {
        let mut segment: Vec<Half> = self.half.take().into_iter().collect();
        for &kind in kinds {
            let request = self.request(kind);
            segment.extend([Half(request, false), Half(request, true)]);
        }
        if cut && segment.len() > 1 {
            self.half = segment.pop();
        }
        if !segment.is_empty() {
            self.segments.push_back(segment);
        }
    }

    fn on_received(&mut self, reply: Reply) {
        assert!(!self.is_reset, "{reply:?} after a reset");
        assert_eq!(reply.number, self.answered + 1, "answers are out of order");
        self.answered = reply.number;
        assert!(reply.value.is_some() || self.may_fail, "an error without a reason");
        if reply.is_write && reply.value.is_some() {
            self.next.newest = reply.number;
        }
    }

    // The kernel -------------------------------------------------------------------------------------------------

    /// A segment arrives. `overlaps`: its first half was already in the previous segment.
    fn arrive(&mut self, overlaps: bool) {
        let Some(mut segment) = self.segments.pop_front() else { return };
        let Some(flow) = self.flow.as_mut().filter(|flow| flow.turns.is_some()) else {
            return self.unread.push_back(segment);
        };
        let route = &flow.slot.route;
        if overlaps {
            self.may_be_reset = true;
            segment.insert(0, segment[0]);
            if route.broken.get() == 0 {
                route.broken_at.set(route.passed.get());
                route.broken.set(1);
            }
        }
        let bytes = segment.len() as u64 * HALF_BYTES;
        // The program compares sequence numbers to learn what has been delivered.
        let is_delivered = flow.on_the_way.is_empty();
        let is_open = self.is_open && is_delivered && route.broken.get() == 0 && Gate::read(&flow.slot).open().is_ok();
        if let ([Half(request, false), Half(_, true)], true) = (&segment[..], is_open && !flow.is_given_up())
            && matches!(request.kind, Kind::Short | Kind::Long)
        {
            flow.unexecuted.push_back(*request);
            route.routed.add(bytes);
            route.sent.add(1);
            self.routed += 1;
            self.sent = Some(*request);
            return;
        }
        route.passed.add(bytes);
        self.unread.push_back(segment);
        self.is_told = true;
    }

    /// The datastore executes the requests of the kernel.
    fn execute(&mut self) {
        let Some(flow) = &mut self.flow else { return };
        // It continues to read when its replies have been delivered.
        if flow.relay.is_some() || !flow.on_the_way.is_empty() || flow.is_lost || self.hangs {
            return;
        }
        let Some(request) = flow.unexecuted.pop_front() else { return };
        assert!(self.stored >= request.newest, "a read was answered with a value older than the client's own write");
        let reply = Reply { number: request.number, is_write: request.kind == Kind::Write, value: Some(self.stored) };
        let total = if request.kind == Kind::Long { REPLY_BYTES_MAX + 1 } else { 20 };
        match carry(&Gate::read(&flow.slot), 0, total.min(REPLY_BYTES_MAX), || ReplyHead::Bytes(total)) {
            Carry::Redirect { rest: 0 } => {
                flow.on_the_way.push_back(reply);
                flow.slot.reply.out.add(total);
                flow.slot.reply.done.add(1);
                self.is_told |= Gate::read(&flow.slot).open().is_err();
            }
            Carry::RelayStart => {
                flow.relay = Some((reply, 0));
                flow.slot.reply.relayed.add(1);
                self.is_told = true;
            }
            other => panic!("{other:?}"),
        }
    }

    /// A reply that was counted reaches the client's socket.
    fn deliver(&mut self) {
        let reply = self.flow.as_mut().and_then(|flow| flow.on_the_way.pop_front());
        // A reset discards what the socket has not sent.
        if let Some(reply) = reply.filter(|_| !self.is_reset) {
            self.on_received(reply);
        }
    }

    fn lose_datastore_connection(&mut self) {
        self.may_fail = true;
        if let Some(flow) = &mut self.flow {
            flow.is_lost = true;
        }
    }

    // Replicas ---------------------------------------------------------------------------------------------------

    /// The local datastore executes the daemon's requests for this client.
    fn execute_shared(&mut self) {
        let Some(request) = self.shared.pop_front() else { return };
        if request.kind == Kind::Write {
            self.stored = request.number;
        }
        assert!(self.stored >= request.newest, "the daemon's own reads are in order");
        self.confirm(request);
    }

    /// Other replicas confirm the client's oldest unconfirmed write.
    fn confirm_write(&mut self) {
        let write = self.taken.iter().find(|taken| taken.request.kind == Kind::Write && taken.reply.is_none());
        if let Some(request) = write.map(|taken| taken.request) {
            self.confirm(request);
        }
    }

    fn confirm(&mut self, request: Request) {
        let reply = Reply { number: request.number, is_write: request.kind == Kind::Write, value: Some(self.stored) };
        if let Some(taken) = self.taken.iter_mut().find(|taken| taken.request.number == request.number) {
            taken.reply.get_or_insert(reply);
        }
        while let Some(reply) = self.taken.front().and_then(|taken| taken.reply) {
            self.taken.pop_front();
            self.outbox.push(reply);
        }
    }

    // The worker -------------------------------------------------------------------------------------------------

    fn context(&self) -> AdoptionContext {
        AdoptionContext {
            now: self.now,
            session: self.is_open.then_some(2),
            crowd: self.crowd,
            is_behind: !self.shared.is_empty(),
        }
    }

    /// One wake-up.
    fn wake(&mut self) {
        if self.is_reset {
            return;
        }
        if self.flow.as_ref().is_some_and(|flow| flow.is_lost && !flow.is_given_up()) {
            self.step(AdoptionEvent::Lost);
        }
        if std::mem::take(&mut self.is_told) || !self.adoption.is_adopted() {
            self.serve();
        }
        self.flush();
    }

    fn step(&mut self, event: AdoptionEvent) -> bool {
        let action = self.adoption.step(event, &self.context());
        self.perform(action)
    }

    /// Returns true if the kernel must be notified after the replies are written.
    fn perform(&mut self, action: Action) -> bool {
        match action {
            Action::Nothing | Action::Wait | Action::Unpoll => false,
            Action::Open => true,
            Action::Dial => {
                let slot = Slot::default();
                let flow = Flow {
                    slot,
                    turns: None,
                    unexecuted: VecDeque::new(),
                    on_the_way: VecDeque::new(),
                    relay: None,
                    is_lost: false,
                };
                self.flow = Some(flow);
                self.step(AdoptionEvent::Dialled);
                self.step(AdoptionEvent::Greeted)
            }
            Action::Adopt if !self.unread.is_empty() => self.step(AdoptionEvent::NotSilent),
            Action::Adopt => {
                let flow = self.flow.as_mut().expect("dialled");
                flow.turns = Some(Turns::new(self.read));
                flow.slot.daemon.armed.set(Armed::Watching as u64);
                self.adoptions += 1;
                self.step(AdoptionEvent::Adopted);
                self.step(AdoptionEvent::Replying { has_reply: true })
            }
            Action::Shut => {
                self.flow.as_ref().expect("adopted").slot.daemon.armed.set(Armed::Watching as u64);
                false
            }
            Action::Release => {
                let flow = self.flow.as_ref().expect("adopted");
                let (view, turns) = (View::read(&flow.slot), flow.turns.as_ref().expect("adopted"));
                turns.all_here(&view) && flow.on_the_way.is_empty() && self.step(AdoptionEvent::Released)
            }
            Action::Drop => {
                let flow = self.flow.take().expect("dialled");
                assert!(
                    flow.unexecuted.is_empty() && flow.on_the_way.is_empty() && flow.relay.is_none(),
                    "a flow owes answers"
                );
                false
            }
            Action::Handle => {
                self.handle();
                false
            }
            Action::Serve => {
                self.serve();
                false
            }
            Action::Relay => {
                self.relay();
                false
            }
            Action::EndRelay => {
                let flow = self.flow.as_mut().expect("adopted");
                let acked = flow.turns.as_mut().expect("adopted").on_relayed();
                flow.slot.daemon.relay_acked.set(acked);
                self.serve();
                false
            }
            Action::DropOverlap { bytes } => {
                let kept = self.inbox.len() - (bytes / HALF_BYTES) as usize;
                self.inbox.truncate(kept);
                self.handle();
                false
            }
            Action::GiveUp(_) => {
                let owed = self.give_up();
                self.step(AdoptionEvent::GivenUp(owed))
            }
            Action::Answer => {
                let sent = self.sent.expect("a request that is not answered");
                assert_eq!(sent.number, self.answered + self.outbox.len() as u64 + 1, "another request is owed");
                // Other replicas answer it, unless there are none.
                if self.may_fail && sent.number.is_multiple_of(2) {
                    self.outbox.push(Reply { number: sent.number, is_write: false, value: None });
                } else {
                    self.inbox.splice(0..0, [Half(sent, false), Half(sent, true)]);
                }
                self.serve();
                false
            }
            Action::Reset { when_delivered, .. } => {
                let on_the_way = self.flow.as_ref().map_or(0, |flow| flow.on_the_way.len());
                if !when_delivered || on_the_way == 0 && self.taken.is_empty() && self.outbox.is_empty() {
                    assert!(self.may_be_reset || self.may_fail, "reset without a reason");
                    self.is_reset = true;
                }
                false
            }
        }
    }

    fn give_up(&mut self) -> Owed {
        let flow = self.flow.as_mut().expect("adopted");
        let turns = flow.turns.as_mut().expect("adopted");
        if turns.is_given_up() {
            return Owed::Nothing;
        }
        flow.slot.daemon.armed.set(Armed::Watching as u64);
        let is_quiet = turns.quiet(&View::read(&flow.slot));
        turns.give_up();
        let begun = flow.relay.take().is_some_and(|(_, parts)| parts > 0);
        let is_quiet = is_quiet || self.adoption.relay == RelayState::Queued;
        flow.unexecuted.clear();
        match (is_quiet, begun) {
            // A reply that is counted may not be complete.
            _ if !flow.on_the_way.is_empty() => Owed::Rest,
            (true, _) => Owed::Nothing,
            (false, false) => Owed::OneAnswer,
            (false, true) => Owed::Rest,
        }
    }

    fn turn(&mut self) -> Turn {
        let flow = self.flow.as_mut().expect("adopted");
        let (view, turns) = (View::read(&flow.slot), flow.turns.as_mut().expect("adopted"));
        if !flow.on_the_way.is_empty() {
            return Turn::Wait;
        }
        turns.turn(&view)
    }

    /// Reads and handles the available data, if it is the daemon's turn.
    fn serve(&mut self) {
        while !self.is_reset {
            if self.adoption.is_adopted() {
                let turn = self.turn();
                self.step(AdoptionEvent::Turn(turn));
                if turn == Turn::Wait || turn == Turn::Relay || self.adoption.is_final() {
                    return;
                }
            } else {
                self.handle();
            }
            let Some(segment) = self.unread.pop_front() else { return };
            let bytes = segment.len() as u64 * HALF_BYTES;
            self.read += bytes;
            if let Some(turns) = self.flow.as_mut().and_then(|flow| flow.turns.as_mut()) {
                turns.on_read(bytes);
            }
            self.inbox.extend(segment);
        }
    }

    /// Decodes every complete request in the inbox.
    fn handle(&mut self) {
        let whole = self.inbox.len() / 2 * 2;
        let halves: Vec<Half> = self.inbox.drain(..whole).collect();
        if halves.is_empty() {
            return;
        }
        for pair in halves.chunks(2) {
            let [Half(first, false), Half(second, true)] = pair else { panic!("no request: {pair:?}") };
            assert_eq!(first.number, second.number, "halves of two requests");
            self.shared.push_back(*first);
            self.taken.push_back(Taken { request: *first, reply: None });
        }
        let seen = match (halves.len(), halves[0].0.kind) {
            (2, Kind::Short | Kind::Long) if self.taken.len() == 1 => ReadKind::Routable,
            (2, _) if self.taken.len() == 1 => ReadKind::Other,
            _ => ReadKind::Unfit,
        };
        let sent = self.flow.as_ref().map_or(0, |flow| flow.slot.route.sent.get());
        self.step(AdoptionEvent::Decoded { seen, sent });
    }

    fn relay(&mut self) {
        let Some(flow) = &mut self.flow else { return };
        let Some((reply, parts)) = &mut flow.relay else { return };
        *parts += 1;
        let (reply, is_end) = (*reply, *parts == 2);
        if is_end {
            flow.relay = None;
            self.outbox.push(reply);
        }
        self.step(AdoptionEvent::Relayed { is_end });
    }

    fn flush(&mut self) {
        let is_settled = self.taken.is_empty() && self.inbox.is_empty();
        let has_reply = !self.outbox.is_empty();
        let tells = is_settled
            && self.adoption.has_flow()
            && !self.is_reset
            && self.step(AdoptionEvent::Replying { has_reply });
        for reply in std::mem::take(&mut self.outbox) {
            self.on_received(reply);
        }
        if tells {
            let flow = self.flow.as_mut().expect("adopted");
            if let Some(acked) = flow.turns.as_mut().expect("adopted").on_answered() {
                flow.slot.daemon.acked.set(acked);
            }
            flow.slot.daemon.armed.set(Armed::Open as u64);
        } else if self.adoption.has_flow() && !self.is_reset {
            self.step(AdoptionEvent::Written);
        }
    }

    fn tick(&mut self, passed: Duration) {
        self.now = self.now + passed;
        let Some(flow) = self.flow.as_ref().filter(|_| !self.is_reset) else { return };
        let view = View::read(&flow.slot);
        let look = FlowCheck {
            view,
            is_owed: flow.turns.as_ref().is_some_and(|turns| !turns.quiet(&view)),
            is_write: false,
            is_backed_up: false,
            has_unread: !self.unread.is_empty() || !self.inbox.is_empty(),
            is_polled: true,
            answered_at: if self.hangs { Moment(0) } else { self.now },
            time_limit: Duration::from_secs(3600),
            others_after: Some(Duration::from_millis(100)),
        };
        self.step(AdoptionEvent::Tick(look));
        self.flush();
    }

    // The story --------------------------------------------------------------------------------------------------

    /// One event. `what` and `how` are any bytes.
    fn happen(&mut self, what: u8, how: u8) {
        const KINDS: [Kind; 8] = {
            use Kind::{Long, Other, Short, Write};
            [Short, Short, Short, Short, Long, Write, Write, Other]
        };
        let kind = KINDS[usize::from(how % 8)];
        // An adoption needs sixteen requests and a pause; this is time for more than one.
        if !self.adoption.has_flow() {
            self.adoption.policy = AdoptionPolicy::willing();
        }
        match what % 20 {
            // A client that waits for its replies, as most do.
            0 if self.answered + 1 == self.next.number => self.ask(&[kind], false),
            1..4 if self.answered + 1 == self.next.number => {
                self.ask(&[kind], false);
                self.arrive(false);
                self.wake();
            }
            4 => self.ask(&[kind], how & 8 != 0),
            5 => self.ask(&[kind, Kind::Short], how & 8 != 0),
            6..9 => self.arrive(false),
            9 | 10 => self.execute(),
            11 => self.deliver(),
            12 => self.execute_shared(),
            13 => {
                self.confirm_write();
                self.wake();
            }
            14..17 => self.wake(),
            17 => self.tick(Duration::from_millis(100 + u64::from(how) * 20)),
            18 if how < 32 => self.is_open = !self.is_open,
            18 if how < 64 => {
                self.crowd = [Concurrency::Few, Concurrency::Several, Concurrency::Many, Concurrency::ManyForLong]
                    [usize::from(how % 4)];
            }
            18 if how < 96 => self.hangs = !self.hangs,
            19 if how < 4 => self.arrive(true),
            19 if how < 8 => self.lose_datastore_connection(),
            19 if how < 32 && self.flow.is_some() => _ = self.step(AdoptionEvent::Needed),
            _ => {}
        }
    }

    /// Completes everything that was started.
    fn end(&mut self) {
        self.hangs = false;
        self.ask(&[], false);
        for _ in 0..4 * self.next.number + 100 {
            self.arrive(false);
            self.execute();
            self.deliver();
            self.execute_shared();
            self.wake();
            self.tick(Duration::from_millis(100));
        }
        assert!(
            self.is_reset || self.answered + 1 == self.next.number,
            "{} of {}",
            self.answered,
            self.next.number - 1
        );
    }
}

mod tests;
