//! Compares this node's wall clock with those of the other replicas.
//!
//! Each report has its sender's wall time, and echoes the receiver's last report. So the receiver knows between which two
//! moments the sender has read that time, and a slow link never looks like a wrong clock. The other clocks are kept relative
//! to this node's monotonic clock, so a jump of its own wall clock shows at once, also while it is cut off.
//!
//! The datastore's clock sets the deadlines. So if that differs from the host's, it counts as this node's wall clock.

mod alarms;

use std::collections::BTreeMap;
use std::time::Duration;

use dynomite_base::Moment;
use serde::{Deserialize, Serialize};

pub use self::alarms::Alarms;
use crate::base::rules::Rule;
use crate::model::members::Members;
use crate::model::position::NodeId;

/// A clock is wrong if a majority of the replicas is further ahead of it, or further behind it.
pub const DIFFERENCE_MAX: Duration = Duration::from_secs(5);
const WRONG_MICROS: i64 = DIFFERENCE_MAX.as_micros() as i64;
/// It counts as right again within this difference, so that the noise of the measurement changes nothing.
const RIGHT_MICROS: i64 = WRONG_MICROS - 1_000_000;
/// After a longer round trip a report says too little about the time.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(2);
/// The clock of a silent replica counts for so long. It may have been corrected since.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(600);

/// A smaller difference between the datastore's clock and the host's is ignored.
const DATASTORE_MICROS_MIN: i64 = 1_000_000;
/// The host's clock has not jumped if it has moved by less against the monotonic clock.
const STEP_MICROS: u64 = 100_000;

/// After a jump without samples the clock waits so long for another replica to be heard.
const SAMPLING_TIME: Duration = Duration::from_secs(3);

/// The times in a report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    wall_micros: u64,
    /// The sender's monotonic clock, and the last such value that it has got from the receiver.
    sent: u64,
    echo: Option<u64>,
}

/// The bounds of another node's *epoch*: its wall time when this node's monotonic clock was 0, in microseconds.
#[derive(Clone, Copy)]
struct Sample {
    low: i64,
    high: i64,
    at: Moment,
}

#[derive(Clone, Copy, Default)]
struct Peer {
    echo: Option<u64>,
    sample: Option<Sample>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Verdict {
    #[default]
    Right,
    Ahead,
    Behind,
}

#[derive(Clone, Default)]
pub struct Clocks {
    peers: BTreeMap<NodeId, Peer>,
    /// This node's epoch.
    own: i64,
    /// The epoch of the host's clock, and how far the datastore's clock is ahead of that one.
    host: i64,
    datastore_ahead: i64,
    /// A majority of the replicas has no earlier clock than the first sample, and one has no later clock than the second.
    majority: Option<(Sample, Sample)>,
    /// At least half of the replicas have no later clock than this sample. One half cannot tell whether it is ahead or the other
    /// one is behind, but it can when its own clock is set back.
    half: Option<Sample>,
    verdict: Verdict,
    /// When the clock has jumped, unless samples have judged it since.
    jumped_at: Option<Moment>,
    /// The last second that the clock has shown while it was ahead. The datastore may have expired all keys up to that time.
    ahead_until: u64,
    /// When `Alarms` have last shown a jump that no reading has seen.
    returned_at: Moment,
}

fn epoch(wall_micros: u64, at: Moment) -> i64 {
    i64::try_from(wall_micros).unwrap_or(i64::MAX) - (at.0 / 1000).cast_signed()
}

/// Returns true if a datastore with this `Clocks::ahead_until` may lack keys that still live at this time.
pub fn has_expired_live_keys(ahead_until: u64, wall_micros: u64) -> bool {
    leads_by(ahead_until, wall_micros, RIGHT_MICROS)
}

fn leads_by(second: u64, wall_micros: u64, margin_micros: i64) -> bool {
    second > wall_micros.saturating_add_signed(margin_micros) / 1_000_000
}

impl Sample {
    /// Returns by how much a clock is certain to differ from this one.
    fn distance(self, epoch: i64) -> i64 {
        self.low.saturating_sub(epoch).max(epoch.saturating_sub(self.high)).max(0)
    }
}

impl Clocks {
    /// Returns true if the clock has become wrong or right.
    #[inline]
    pub fn set_time(&mut self, now: Moment, wall_micros: u64) -> bool {
        let before = std::mem::replace(&mut self.own, epoch(wall_micros, now));
        if before != 0 && before.abs_diff(self.own) > WRONG_MICROS.cast_unsigned() {
            self.jumped_at = Some(now);
        }
        let has_changed = self.judge();
        let leads_half = self.half.is_some_and(|half| self.own.saturating_sub(half.high) > WRONG_MICROS);
        if self.verdict == Verdict::Ahead || leads_half && Rule::WrongClock.holds() {
            self.see_ahead_until(wall_micros / 1_000_000);
        } else if self.half.is_some() && !self.was_ahead(wall_micros) {
            // The other clocks have followed, or the time has.
            self.ahead_until = 0;
        }
        has_changed
    }

    /// Takes a reading of the host's clock, and returns the time of the datastore's.
    #[inline]
    pub fn follow_host(&mut self, now: Moment, host_micros: u64) -> u64 {
        let before = std::mem::replace(&mut self.host, epoch(host_micros, now));
        // A datastore with another time has a clock of its own. If that seemed to jump, too, a correction of the host's
        // clock would put it ahead, and the datastore would be rebuilt.
        if self.datastore_ahead != 0 && before.abs_diff(self.host) >= STEP_MICROS {
            self.set_datastore_ahead(self.datastore_ahead.saturating_add(before).saturating_sub(self.host));
        }
        host_micros.saturating_add_signed(self.datastore_ahead)
    }

    /// The datastore has read this time after the moment and the wall time of `asked`.
    pub fn on_datastore_time(&mut self, micros: u64, asked: (Moment, u64), now: Moment) {
        if epoch(asked.1, asked.0).abs_diff(self.own) < STEP_MICROS {
            let nearest = self.host.clamp(epoch(micros, now), epoch(micros, asked.0));
            self.set_datastore_ahead(nearest.saturating_sub(self.host));
        }
    }

    fn set_datastore_ahead(&mut self, micros: i64) {
        self.datastore_ahead = if micros.saturating_abs() < DATASTORE_MICROS_MIN { 0 } else { micros };
    }

    pub fn reading_for(&self, to: NodeId, now: Moment, wall_micros: u64) -> Reading {
        Reading { wall_micros, sent: now.0, echo: self.peers.get(&to).and_then(|peer| peer.echo) }
    }

    pub fn on_reading(&mut self, from: NodeId, Reading { wall_micros, sent, echo }: Reading, now: Moment) {
        let peer = self.peers.entry(from).or_default();
        peer.echo = Some(sent);
        if let Some(echo) = echo.map(Moment).filter(|echo| *echo <= now && now.since(*echo) <= ROUND_TRIP_MAX) {
            peer.sample = Some(Sample { low: epoch(wall_micros, now), high: epoch(wall_micros, echo), at: now });
        }
    }

    /// Finds the time of the majority among the samples.
    pub fn review(&mut self, members: &Members, now: Moment) {
        self.peers.retain(|id, _| members.is_replica(*id));
        // Only a new sample can show that a wrong clock is right.
        for peer in self.peers.values_mut().filter(|_| self.verdict == Verdict::Right) {
            peer.sample.take_if(|sample| now.since(sample.at) >= SAMPLE_LIFETIME);
        }
        let mut samples: Vec<Sample> = self.peers.values().filter_map(|peer| peer.sample).collect();
        samples.sort_by_key(|sample| sample.low);
        let minority = members.replicas().count() / 2;
        self.majority = samples.iter().rev().nth(minority).copied().zip(samples.get(minority).copied());
        self.half = samples.get(members.replicas().count().saturating_sub(1) / 2).copied();
        // A removal can leave too few replicas for a majority. A clock that was found ahead stays so while it leads the others.
        if self.majority.is_none()
            && self.verdict == Verdict::Ahead
            && let Some(half) = self.half
            && self.own.saturating_sub(half.high) > RIGHT_MICROS
        {
            self.majority = Some((half, half));
        }
        self.judge();
        if self.majority.is_some() || self.is_confirmed(members) {
            self.jumped_at = None;
        }
    }

    fn judge(&mut self) -> bool {
        let limit = if self.is_wrong() { RIGHT_MICROS } else { WRONG_MICROS };
        let verdict = match self.majority.filter(|_| Rule::WrongClock.holds()) {
            Some((earliest, _)) if earliest.low.saturating_sub(self.own) > limit => Verdict::Behind,
            Some((_, latest)) if self.own.saturating_sub(latest.high) > limit => Verdict::Ahead,
            _ => Verdict::Right,
        };
        std::mem::replace(&mut self.verdict, verdict) != verdict
    }

    pub fn is_wrong(&self) -> bool {
        self.verdict != Verdict::Right
    }

    /// Returns true if the clock has jumped, and no majority can say yet whether it is right now. That lasts as long as
    /// `has_deputy` says that another replica, which sends samples, can take the calls.
    pub fn is_doubted(&self, now: Moment, has_deputy: impl FnOnce() -> bool) -> bool {
        let jumped_at = self.jumped_at.filter(|_| self.majority.is_none() && Rule::WrongClock.holds());
        jumped_at.is_some_and(|at| now.since(at) < SAMPLING_TIME || has_deputy())
    }

    pub fn ahead_until(&self) -> u64 {
        self.ahead_until
    }

    /// The marker keeps that second, because a clock is often corrected while its node is down.
    pub fn see_ahead_until(&mut self, second: u64) {
        self.ahead_until = self.ahead_until.max(second);
    }

    /// The clock was ahead by up to `lead` since the last reading, and has returned.
    pub fn on_returned(&mut self, lead: Duration, now: Moment, wall_micros: u64) {
        if Rule::WrongClock.holds() {
            self.see_ahead_until(wall_micros / 1_000_000 + lead.as_secs());
            self.returned_at = now;
        }
    }

    pub fn has_returned_since(&self, since: Moment) -> bool {
        since < self.returned_at
    }

    /// Returns true if the clock was ahead and has been set back, so that the datastore lacks keys that still live.
    pub fn was_ahead(&self, wall_micros: u64) -> bool {
        has_expired_live_keys(self.ahead_until, wall_micros)
    }

    /// The same for a lead above `DIFFERENCE_MAX`. One of two clocks also counts as ahead with less, if the other one is behind.
    pub fn was_wrongly_ahead(&self, wall_micros: u64) -> bool {
        leads_by(self.ahead_until, wall_micros, WRONG_MICROS)
    }

    /// The datastore gets all keys again.
    pub fn forget_was_ahead(&mut self) {
        self.ahead_until = 0;
    }

    /// Returns the epoch of this node's clock, or that of the majority while this one is wrong.
    fn trusted_epoch(&self) -> i64 {
        match (self.verdict, self.majority) {
            (Verdict::Behind, Some((sample, _))) | (Verdict::Ahead, Some((_, sample))) => sample.low,
            _ => self.own,
        }
    }

    pub fn trusted_micros(&self, now: Moment) -> u64 {
        (now.0 / 1000).saturating_add_signed(self.trusted_epoch())
    }

    pub fn has_sample(&self, id: NodeId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.sample.is_some())
    }

    /// Returns true if another node's clock is known to have about the trusted time.
    pub fn is_right(&self, id: NodeId) -> bool {
        let sample = self.peers.get(&id).and_then(|peer| peer.sample);
        sample.is_some_and(|sample| sample.distance(self.trusted_epoch()) <= RIGHT_MICROS)
    }

    /// Returns true if a majority of the replicas, with this one, is known to have about this node's time.
    pub fn is_confirmed(&self, members: &Members) -> bool {
        let right = 1 + self.peers.keys().filter(|id| self.is_right(**id)).count();
        !self.is_wrong() && 2 * right > members.replicas().count()
    }

    /// Returns by how much another node's clock is certain to differ from this one's.
    pub fn difference(&self, id: NodeId) -> Duration {
        let sample = self.peers.get(&id).and_then(|peer| peer.sample);
        Duration::from_micros(sample.map_or(0, |sample| sample.distance(self.own)).cast_unsigned())
    }
}
