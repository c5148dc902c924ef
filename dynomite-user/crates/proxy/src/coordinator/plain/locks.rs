//! Writes that take a lock, such as SET NX, at quorum levels. Nodes that reach different replicas choose different leaders, and each
//! leader gives the lock to one client. So the other replicas get the write with its condition, and a quorum must accept it.
//!
//! A replica may refuse only because the lock's release or expiry is about to reach it. So the others are asked again for a moment.

use std::time::Duration;

use dynomite_base::{MissedWrite, Moment, Stats};
use dynomite_protocol::Reply;
use dynomite_protocol::memcache::Decoder;
use dynomite_ring::ConsistencyLevel;
use smallvec::SmallVec;

use crate::coordinator::Coordinator;
use crate::coordinator::dispatch::RequestContext;
use crate::coordinator::effects::Effects;
use crate::coordinator::plain::leader::{Executed, led_mut};
use crate::coordinator::plain::missed;
use crate::coordinator::plan::route::{Origin, Plan, Target, TargetRole};
use crate::coordinator::run::decoded;
use crate::coordinator::run::in_flight::Ticket;

/// The number of this part of the request.
pub(super) const CONSENT: u32 = 2;
const PATIENCE: Duration = Duration::from_millis(100);

/// The state of a lock that its leader has given.
pub(super) struct Consent {
    /// The leader's reply.
    reply: Vec<u8>,
    until: Moment,
    asked_at: Option<Moment>,
}

impl Consent {
    pub fn new(reply: &[u8], now: Moment) -> Consent {
        Consent { reply: reply.to_vec(), until: now + PATIENCE, asked_at: None }
    }
}

fn is_near_vote(target: &Target) -> bool {
    target.datacenter == 0 && target.role == TargetRole::Vote
}

/// The replies of this datacenter's other replicas. One that has refused a lock which a quorum has accepted gets a hint.
pub(crate) struct Refusals {
    acceptance: Vec<u8>,
    accepted: usize,
    refused: SmallVec<u8, 2>,
}

impl Refusals {
    pub fn new(acceptance: &[u8]) -> Box<Refusals> {
        Box::new(Refusals { acceptance: acceptance.to_vec(), accepted: 1, refused: SmallVec::new() })
    }

    pub fn on_reply(
        &mut self,
        written @ (plan, _): (&Plan, &[u8]),
        number: u8,
        reply: Reply<'_>,
        stats: &Stats,
        effects: &mut impl Effects,
    ) {
        match plan.targets.get(usize::from(number)).filter(|target| is_near_vote(target)) {
            Some(_) if reply.frame == self.acceptance => self.accepted += 1,
            Some(_) if !reply.is_error => self.refused.push(number),
            _ => return,
        }
        if 2 * self.accepted > plan.targets.iter().filter(|target| is_near_vote(target)).count() {
            for number in self.refused.drain(..) {
                missed::count_target(written, number, MissedWrite::error, stats, effects);
            }
        }
    }
}

impl Coordinator {
    /// Sends the request as it is to the other replicas. A repetition goes only to those of this datacenter.
    pub(super) fn ask_for_consent(&mut self, parent: Ticket, now: Moment, effects: &mut impl Effects) {
        let Some(led) = led_mut(&mut self.flight.tickets, parent) else { return };
        let Some(consent) = &mut led.consent else { return };
        let (vote, is_repeated) = (consent.reply.clone(), consent.asked_at.replace(now).is_some());
        let (client, level, by, frame) = (led.client, led.level, led.leader().peer, led.frame().to_vec());
        let (in_doubt, mut decoder) = (led.in_doubt.clone(), Decoder::default());
        let Some(request) = decoded(&frame, &mut decoder) else { return };
        // At `dc_quorum` the leader's reply would count without a majority.
        let level = if level == ConsistencyLevel::DcQuorum { ConsistencyLevel::DcSafeQuorum } else { level };
        let mut plan = self.plan(&request, self.routing_token(&request), level, Origin::Client, effects);
        let is_whole = !is_repeated || level == ConsistencyLevel::DcEachSafeQuorum;
        plan.targets.retain(|target| is_whole || is_near_vote(target));
        if plan.targets.iter().all(|target| target.peer == by) {
            return self.on_consent(parent, Reply { frame: &vote, is_error: false }, now, effects);
        }
        let executed = Some(Executed { by, vote: &vote, in_doubt: &in_doubt, needs_consent: true });
        let context =
            RequestContext { executed, ..self.fragment_context(Some(parent), CONSENT as usize, client, level) };
        self.dispatch(&request, plan, context, now, effects);
    }

    /// Takes the reply on which a quorum has agreed, or the error that there is none.
    pub(super) fn on_consent(&mut self, parent: Ticket, reply: Reply<'_>, now: Moment, effects: &mut impl Effects) {
        let Some(led) = led_mut(&mut self.flight.tickets, parent) else { return };
        let Some(consent) = &led.consent else { return };
        if reply.frame != consent.reply {
            // A result that has taken no time says that too few replicas are reachable.
            if now < consent.until && consent.asked_at < Some(now) {
                return self.ask_for_consent(parent, now, effects);
            }
            // The leader has a value that the others have refused, so it must get theirs.
            missed::count(&led.leader(), MissedWrite::no_quorum, led.frame(), &self.stats, effects);
        }
        self.pass_on_effect(parent, reply, now, effects);
    }
}
