//! How long replicas may take, and what happens when they take longer: others are asked, the request is answered with an
//! error, and a write is withdrawn.
//! Owns: every timeout of a request. Knows nothing of: clocks.
//!
//! # A write that failed must not come back
//!
//! A client whose write has failed writes again, perhaps through another node. The failed write must not reach a
//! replica behind the new one: it would replace a value that was acknowledged. A replica knows no order but that of
//! arrival, and TCP goes on sending what could not be delivered for as long as its connection exists. So:
//!
//! 1. **A write's error waits for every replica that was asked**, also for those in other datacenters: until they have
//!    answered, have failed, or the deadline passes (`Gather::waiting_for_all`).
//! 2. **At the deadline the links of those that are still silent are reset, and only then is the error sent**
//!    (`Effects::withdraw`). A reset discards what the other machine has not received, and makes it leave unread what
//!    its process has not read.
//!
//! After that nothing of the write is on its way from this node. A packet that left just before the reset arrives before anything
//! that the client does after it has the error, unless a later packet overtakes it on another way. A forwarder may still be
//! delivering the write in its datacenter, so the other replicas there get a hint (`plain::forwarders`).
//!
//! The second rule alone is not enough. Three racks, `dc_safe_quorum`; node A is cut off from C:
//!
//! | time | |
//! |---|---|
//! | 0 ms | A gets `SET k 1`. Its datastore is down, B's is loading, and what it sends to C does not arrive. |
//! | 1 ms | Two of three cannot agree any more. If A sent the error now, `SET k 1` would wait in its link to C. |
//! | 50 ms | B's datastore has loaded its data. The client writes `SET k 2` through B; B and C acknowledge it. |
//! | 900 ms | The network heals, TCP delivers `SET k 1` to C. Of the two replicas that held 2 one is left. |
//!
//! Nor is it enough to reset links that have been silent for long, as `connection` does: a client has its error before that.
//!
//! A request that a datastore has received cannot be called back: one that hangs executes it when it goes on, behind or before what
//! came over other connections. A write that was acknowledged is not withdrawn from the replicas that have yet to get it; of
//! a command with several owners each owner's share is a write of its own.

use std::time::Duration;

use dynomite_base::{MissedWrite, Moment, PeerStat, Stat};
use dynomite_protocol::{Fault, Kind};
use dynomite_ring::PeerId;
use dynomite_state::Control;
use smallvec::SmallVec;

use crate::coordinator::CoordinatorSettings;
use crate::coordinator::context::Context;
use crate::coordinator::effects::Effects;
use crate::coordinator::plain::missed;
use crate::coordinator::plan::route::{Need, Plan, TargetRole};
use crate::coordinator::plan::suspects::Standing;
use crate::coordinator::run::fan_out::FanOut;
use crate::coordinator::run::gather::Outcome;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{Flight, RequestState, Step, Work};

/// Deadline classes of `InFlight`: how long the farthest replica may take.
pub(crate) const CLASS_DATASTORE: u8 = 0;
const CLASS_NEAR_READ: u8 = 1;
const CLASS_NEAR_WRITE: u8 = 2;
const CLASS_FAR_READ: u8 = 3;
const CLASS_FAR_WRITE: u8 = 4;
const CLASS_HEDGE: u8 = 5;
pub(crate) const CLASS_STALLED: u8 = 6;
const CLASS_FAILOVER: u8 = 7;
pub(crate) const CLASS_PROBE: u8 = 8;
pub(crate) const CLASS_EARLY: u8 = 9;
pub(crate) const CLASS_SCRIPTS: u8 = 10;

/// After so long a quorum's read asks the replicas that it held back, and a write at `dc_one` takes any replica's answer.
pub(crate) const HEDGE_AFTER: Duration = Duration::from_millis(20);
/// After so long another replica is asked for what the first one should have read in no time. (A command that may take long
/// is asked elsewhere after half of the timeout: it would take as long there.)
pub(crate) const STALLED_AFTER: Duration = Duration::from_millis(100);

/// The next timer of a request to several replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Timer {
    /// `HEDGE_AFTER`.
    Hedge,
    /// `STALLED_AFTER`.
    Stalled,
    /// Half of the timeout: another replica is asked, whatever the command.
    Failover,
    #[default]
    Deadline,
}

/// A request's deadline, and what comes before it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Schedule {
    timer: Timer,
    class: u8,
    half: Moment,
    deadline: Moment,
}

impl Schedule {
    /// Returns the timers of a request that is sent now.
    pub(crate) fn of(kind: Kind, fan: &FanOut, cx: &Context<'_, impl Effects>) -> Schedule {
        let (plan, has_deferred) = (fan.gather.plan(), fan.gather.has_deferred());
        let (class, timeout) = cx.timeout_of(kind, plan);
        let votes = || plan.targets.iter().filter(|target| target.role == TargetRole::Vote);
        let timer = match (plan.need, kind) {
            (Need::One, Kind::Write) if votes().nth(1).is_some() => Timer::Hedge,
            (Need::One, _) if has_deferred => {
                if fan.is_quick {
                    Timer::Stalled
                } else {
                    Timer::Failover
                }
            }
            (_, _) if has_deferred => Timer::Hedge,
            _ => Timer::Deadline,
        };
        match fan.repeats.is_first() {
            true => Schedule { timer, class, half: cx.now + timeout / 2, deadline: cx.now + timeout },
            // The client has waited since the first time.
            false => Schedule { timer, class, ..fan.schedule },
        }
    }

    /// May the request be asked once more?
    pub fn has_time(&self, now: Moment) -> bool {
        now < self.half
    }

    /// The class of the timer that is set, and when it is due.
    pub fn due(&self, now: Moment) -> (u8, Moment) {
        match self.timer {
            Timer::Hedge => (CLASS_HEDGE, self.deadline.min(now + HEDGE_AFTER)),
            Timer::Stalled => (CLASS_STALLED, self.half.min(now + STALLED_AFTER)),
            Timer::Failover => (CLASS_FAILOVER, self.half),
            Timer::Deadline => (self.class, self.deadline),
        }
    }
}

impl Flight {
    /// The timer of a request to several replicas has run out.
    pub(crate) fn on_fan_timer(&mut self, ticket: Ticket, cx: &mut Context<'_, impl Effects>) -> Step<'static> {
        let Some(RequestState { work: Work::FanOut(fan), kind, .. }) = self.tickets.get_mut(ticket) else {
            return Step::Waiting;
        };
        match (fan.schedule.timer, *kind) {
            (Timer::Hedge, Kind::Write) => self.take_any(ticket, cx),
            (Timer::Hedge, Kind::Read) => self.ask_standbys(ticket, cx),
            (Timer::Stalled | Timer::Failover, _) => self.ask_next(ticket, cx),
            (Timer::Deadline, _) => self.on_fan_deadline(ticket, cx),
        }
    }

    fn set_timer(&mut self, ticket: Ticket, timer: Timer, cx: &mut Context<'_, impl Effects>) {
        let Some((fan, _)) = self.fan(ticket) else { return };
        fan.schedule.timer = timer;
        let (class, at) = fan.schedule.due(cx.now);
        self.tickets.postpone(ticket, class, at);
    }

    /// A write at `dc_one` waited for the preferred replica: from now on every replica's answer is as good.
    fn take_any(&mut self, ticket: Ticket, cx: &mut Context<'_, impl Effects>) -> Step<'static> {
        self.set_timer(ticket, Timer::Deadline, cx);
        self.suspect_waiting(ticket, Standing::Slow, cx);
        let Some((fan, _)) = self.fan(ticket) else {
            return Step::Waiting;
        };
        let outcome = fan.gather.take_any();
        self.on_outcome(ticket, outcome, None, cx)
    }

    /// A quorum read asks all remaining replicas.
    fn ask_standbys(&mut self, ticket: Ticket, cx: &mut Context<'_, impl Effects>) -> Step<'static> {
        self.set_timer(ticket, Timer::Deadline, cx);
        self.suspect_waiting(ticket, Standing::Slow, cx);
        let mut step = Step::Waiting;
        while let Some((fan, _)) = self.fan(ticket)
            && let outcome @ Outcome::Ask(_) = fan.gather.hedge()
        {
            step = step.or(self.on_outcome(ticket, outcome, None, cx));
        }
        step
    }

    /// Another replica is asked in place of the one that does not answer, whose answer is taken if it comes first.
    fn ask_next(&mut self, ticket: Ticket, cx: &mut Context<'_, impl Effects>) -> Step<'static> {
        let Some(late) = self.suspect_waiting(ticket, Standing::Stalled, cx) else { return Step::Waiting };
        let Some(RequestState { work: Work::FanOut(fan), reply_to, .. }) = self.tickets.get_mut(ticket) else {
            return Step::Waiting;
        };
        let (is_early, reply_to) = (fan.schedule.timer == Timer::Stalled, *reply_to);
        // If all replicas are overloaded, twice as many requests would not help. And the next replica may already have
        // executed a later write of the same client, whose value this read must not return.
        let next = fan.gather.next_standby();
        let is_no_better =
            next.is_some_and(|next| next.is_stale || self.suspects.standing(next.peer) >= Standing::Stalled);
        if is_early && (is_no_better || !self.may_come_late(reply_to, cx)) {
            self.set_timer(ticket, Timer::Failover, cx);
            return Step::Waiting;
        }
        let Some((fan, _)) = self.fan(ticket) else {
            return Step::Waiting;
        };
        let outcome = fan.gather.hedge();
        let is_last = !is_early || !fan.gather.has_deferred() || fan.schedule.half <= cx.now + STALLED_AFTER;
        self.set_timer(ticket, if is_last { Timer::Deadline } else { Timer::Stalled }, cx);
        if let Outcome::Ask(_) = outcome {
            late.iter().for_each(|peer| cx.effects.count(*peer, PeerStat::timeouts));
            return self.on_outcome(ticket, outcome, None, cx);
        }
        Step::Waiting
    }

    /// Lowers the standing of the replicas whose answers count and are not there.
    fn suspect_waiting(
        &mut self,
        ticket: Ticket,
        standing: Standing,
        cx: &mut Context<'_, impl Effects>,
    ) -> Option<SmallVec<PeerId, 8>> {
        let (fan, _) = self.fan(ticket)?;
        let plan = fan.gather.plan();
        let late = fan.gather.waiting().filter(|number| plan.role_of(usize::from(*number)) == TargetRole::Vote);
        let late: SmallVec<PeerId, 8> = late.map(|number| plan.targets[usize::from(number)].peer).collect();
        late.iter().for_each(|peer| self.suspect(*peer, standing, cx));
        Some(late)
    }

    /// Ends the wait for replicas that have not answered.
    fn on_fan_deadline(&mut self, ticket: Ticket, cx: &mut Context<'_, impl Effects>) -> Step<'static> {
        let Some(RequestState { work: Work::FanOut(fan), kind, reply_to, .. }) = self.tickets.get_mut(ticket) else {
            return Step::Waiting;
        };
        let is_write = *kind == Kind::Write;
        let is_awaited = reply_to.is_awaited();
        let late = fan.gather.waiting().map(|number| (number, fan.gather.plan().targets[usize::from(number)].peer));
        let late: SmallVec<(u8, PeerId), 8> = late.collect();
        for (number, _) in late.iter().filter(|_| is_write) {
            missed::count_target(fan.written(), *number, MissedWrite::timeout, cx.stats, cx.effects);
        }
        let outcome = fan.gather.on_deadline();
        let is_withdrawn = is_write && is_awaited && outcome == Outcome::Lost;
        let lane = fan.lane;
        for (_, peer) in &late {
            cx.count_timeout(*peer);
            self.suspect(*peer, Standing::Hung, cx);
            if is_withdrawn {
                cx.effects.withdraw(*peer, lane);
            }
        }
        let step = self.on_outcome(ticket, outcome, None, cx);
        self.drop_fan(ticket, cx);
        step
    }

    /// The only replica that was asked has not answered. Returns the error for the receiver.
    pub(crate) fn on_single_deadline(&mut self, ticket: Ticket, cx: &mut Context<'_, impl Effects>) -> Option<Fault> {
        let Some(RequestState {
            work: Work::Single { peer, lane, .. } | Work::Series { peer, lane, .. }, kind, ..
        }) = self.tickets.get_mut(ticket)
        else {
            return None;
        };
        let (peer, lane, is_write) = (*peer, *lane, *kind == Kind::Write);
        let fault = cx.count_timeout(peer);
        self.suspect(peer, Standing::Hung, cx);
        if is_write {
            cx.effects.withdraw(peer, lane);
        }
        Some(fault)
    }
}

impl<E: Effects> Context<'_, E> {
    /// How long the farthest of those whose answer counts may take.
    fn timeout_of(&self, kind: Kind, plan: &Plan) -> (u8, Duration) {
        let mut voters = plan.targets.iter().filter(|target| target.role == TargetRole::Vote);
        let is_far = voters.any(|target| target.datacenter != 0);
        let is_near = plan.targets.iter().any(|target| target.peer != PeerId::SELF);
        timeout_for(self.settings, self.control, kind, is_far, is_near)
    }

    pub(crate) fn count_timeout(&mut self, peer: PeerId) -> Fault {
        if peer == PeerId::SELF {
            self.stats.bump(Stat::datastore_timeouts);
            self.stats.bump(Stat::server_timedout_requests);
            return Fault::DatastoreUnavailable;
        }
        self.effects.count(peer, PeerStat::timeouts);
        match self.topology.is_near(peer) {
            true => self.stats.bump(Stat::peer_timedout_requests),
            false => self.stats.bump(Stat::remote_peer_timedout_requests),
        }
        Fault::PeerLost
    }
}

/// Returns deadline class and timeout for a target in another datacenter (`is_far`), a peer in this one (`is_near`), or the local datastore.
pub(crate) fn timeout_for(
    settings: &CoordinatorSettings,
    control: &Control,
    kind: Kind,
    is_far: bool,
    is_near: bool,
) -> (u8, Duration) {
    let factor = u32::from(control.switches.timeout_factor());
    let timeout = settings.timeout;
    let (class, timeout) = if is_far {
        (if kind == Kind::Read { CLASS_FAR_READ } else { CLASS_FAR_WRITE }, timeout + Duration::from_secs(5))
    } else if is_near {
        (if kind == Kind::Read { CLASS_NEAR_READ } else { CLASS_NEAR_WRITE }, timeout + Duration::from_millis(200))
    } else {
        (CLASS_DATASTORE, timeout)
    };
    (class, timeout * factor)
}

#[cfg(test)]
mod tests {
    use dynomite_base::Stat;
    use dynomite_ring::ConsistencyLevel::{DcOne, DcQuorum, DcSafeQuorum};

    use crate::coordinator::testing::Dialogue;

    const NEAR: &str = "a/r1:0 a/r2:0 a/r3:0";
    const FAR: &str = "a/r1:0 a/r2:0 a/r3:0 b/x:0 b/y:0";

    #[test]
    fn another_rack_is_asked_when_one_replica_hangs() {
        let mut client = Dialogue::new(FAR, DcOne);
        assert_eq!(client.ask("get k"), "get k");
        assert_eq!(client.at(99), "");
        assert_eq!(client.at(100), "1:get k");
        assert_eq!(client.at(200), "2:get k");
        assert_eq!(client.answer(2, "+A"), "=+A");
        assert_eq!(client.at(9000), "");
        assert_eq!(client.recorder.counted, ["0 timeouts", "1 timeouts"]);
    }

    /// The other rack has executed the client's later write already.
    #[test]
    fn a_read_is_not_asked_elsewhere_behind_a_later_write_of_its_key() {
        for (later, at_100_ms) in [("set k v", ""), ("del k other", ""), ("set other v", "1:get k")] {
            let mut client = Dialogue::new(NEAR, DcOne);
            assert_eq!(client.ask("get k"), "get k");
            client.ask(later);
            assert_eq!(client.at(100), at_100_ms, "{later}");
        }
    }

    /// It would take as long there.
    #[test]
    fn a_slow_command_fails_over_after_half_of_the_timeout() {
        let mut client = Dialogue::new(FAR, DcOne);
        assert_eq!(client.ask("smembers k"), "smembers k");
        assert_eq!(client.at(599), "");
        assert_eq!(client.at(600), "1:smembers k");
        assert_eq!(client.at(1199), "");
    }

    #[test]
    fn a_write_at_dc_one_takes_another_racks_answer_when_its_own_is_slow() {
        let mut client = Dialogue::new(FAR, DcOne);
        assert_eq!(client.ask("set k v"), "set k v | 1:set k v | 2:set k v | 3>set k v");
        assert_eq!(client.answer(1, "+OK"), "");
        assert_eq!(client.at(20), "=+OK");
        // Its own rack was slow, and so was the third: the next write does not wait for them.
        assert_eq!(client.ask("set k v"), "1:set k v | set k v | 2:set k v | 3>set k v");
        assert_eq!(client.answer(4, "+OK"), "=+OK");
    }

    #[test]
    fn a_write_is_reported_as_failed_only_when_no_leg_is_in_transit() {
        let missing = "missing: r2 127.0.0.2:8101, r3 127.0.0.3:8101)";
        let mut client = Dialogue::new(NEAR, DcSafeQuorum);
        client.recorder.down = vec![1, 2];
        assert_eq!(client.ask("set k v"), "set k v");
        let error = "=-ERR Peer: Peer Node is not connected (DC_SAFE_QUORUM needs 2 of 3 racks of a, 1 answered";
        assert_eq!(client.answer(0, "+OK"), format!("{error}; {missing}"));

        let mut client = Dialogue::new(NEAR, DcSafeQuorum);
        client.ask("set k v");
        assert_eq!(client.answer(0, "+OK"), "");
        assert_eq!(client.at(1199), "");
        let error = "=-ERR Peer: Peer Node refused connection (DC_SAFE_QUORUM needs 2 of 3 racks of a, 1 answered";
        assert_eq!(client.at(1200), format!("withdraw from 1 | withdraw from 2 | {error}; {missing}"));
    }

    #[test]
    fn a_failed_write_leaves_the_replicas_behind_its_forwarder_in_doubt() {
        for (down, reply, expected) in [(vec![1], "=+OK", &[][..]), (vec![1, 2], "=-ERR", &["4 in doubt"])] {
            let mut client = Dialogue::new(FAR, DcQuorum);
            client.recorder.down = down;
            client.ask("set k v");
            let said: String = (0..client.recorder.legs.len()).map(|leg| client.answer(leg, "+OK")).collect();
            assert!(said.starts_with(reply), "{said}");
            client.recorder.counted.retain(|line| line.ends_with("in doubt"));
            assert_eq!(client.recorder.counted, expected);
        }
    }

    #[test]
    fn a_write_that_only_one_node_takes_is_withdrawn_too() {
        let mut client = Dialogue::new("a/r1:2147483648 a/r1:4294967295", DcOne);
        assert_eq!(client.ask("set foo v"), "1:set foo v");
        assert_eq!(client.at(1200), "withdraw from 1 | =-ERR Peer: Peer Node refused connection");
        assert_eq!(client.ask("get foo"), "1:get foo");
        assert_eq!(client.at(2400), "=-ERR Peer: Peer Node refused connection");
    }

    #[test]
    fn a_replica_that_never_answers_is_no_straggler() {
        for (answers, stragglers) in [(true, 1), (false, 0)] {
            let mut client = Dialogue::new(NEAR, DcQuorum);
            client.ask("set k v");
            assert_eq!([client.answer(0, "+OK"), client.answer(1, "+OK")].concat(), "=+OK");
            if answers {
                client.answer(2, "+OK");
            }
            client.at(9000);
            assert_eq!(client.coordinator.stats.get(Stat::stragglers), stragglers);
        }
    }

    #[test]
    fn a_write_that_succeeded_is_not_withdrawn() {
        for level in [DcOne, DcQuorum] {
            let mut client = Dialogue::new(FAR, level);
            client.ask("set k v");
            assert_eq!([client.answer(0, "+OK"), client.answer(1, "+OK")].concat(), "=+OK");
            assert_eq!(client.at(9000), "");
        }
    }
}
