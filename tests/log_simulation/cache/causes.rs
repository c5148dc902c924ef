//! The faults that explain a missing item or a forgotten write. They are read from the schedule, never from a writer.
//!
//! | cause | explains |
//! |---|---|
//! | a deadline is near or has passed | any miss |
//! | a value is too large for a rack, or a memcached has had no room | any miss |
//! | a majority of a datacenter has lost logs or items in one episode | any miss, but no difference between the racks |
//! | such a majority has lost its logs, and the key is first used before the cluster has recovered | the same |
//! | the logs are small, and one is lost, or two replicas have written the key during faults | the same |
//! | one eviction | a miss of a request that does not need the value |
//! | evictions in two racks, during the request, at `dc_one`, or beside another fault | any miss |
//! | all logs that have confirmed a write are lost before the others had it | an older value |

use std::collections::BTreeSet;

use super::clients::Key;
use super::request::Request;
use crate::faults::Fault;
use crate::features::Feature;
use crate::memcached::ITEM_BYTES_MAX;
use crate::model::Level;
use crate::schedule::Run;

/// memcached counts whole seconds, and a copy loses one. So an item may end by the first time early, and by the second late.
const EARLY: u64 = 3000;
const LATE: u64 = 2000;
/// Without a fault, a write reaches all replicas within this time.
pub const DELIVERY: u64 = 1000;
/// A memcached that was flushed directly stays empty for five seconds, and is rebuilt within two more.
const REFILL: u64 = 7000;

pub struct Causes<'a> {
    pub run: &'a Run,
    pub key: &'a Key,
    pub level: Level,
}

impl Causes<'_> {
    fn first_use(&self) -> u64 {
        self.key.history[0].began
    }

    /// Returns by how much two clocks have differed at most.
    pub fn skew(&self) -> u64 {
        self.run.world.nodes.iter().map(|node| node.skew.unsigned_abs()).max().unwrap_or(0)
    }

    pub fn datacenter(&self, request: &Request) -> u32 {
        self.run.world.nodes[request.node].place.datacenter
    }

    pub fn is_calm(&self, from: u64, to: u64) -> bool {
        self.run.timeline.calm_since(to).is_some_and(|since| since <= from)
    }

    pub fn life_ends(&self, write: &Request) -> u64 {
        match write.seconds {
            0 => u64::MAX,
            seconds => write.ended.saturating_add(1000 * seconds + LATE + self.skew()),
        }
    }

    /// Returns true if one replica may lack the item at this time although another one has it.
    pub fn may_lack(&self, time: u64) -> bool {
        self.may_be_dropped(time) || self.key.evictions.iter().any(|(at, _)| *at <= time)
    }

    fn may_be_dropped(&self, time: u64) -> bool {
        let has_ended = |one: &Request| {
            one.seconds > 0 && one.began + 1000 * one.seconds <= time.saturating_add(EARLY + self.skew())
        };
        let mut earlier = self.key.history.iter().filter(|one| one.began <= time);
        earlier.any(|one| one.may_have_written() && has_ended(one) || one.padding >= ITEM_BYTES_MAX / 2)
            || self.has_lacked_room(time)
    }

    fn has_lacked_room(&self, time: u64) -> bool {
        let faults = &self.run.injected;
        faults.iter().enumerate().filter(|(_, one)| one.fault == Fault::DatastoreRefuses).any(|(place, full)| {
            let end = faults[place..].iter().find(|one| one.fault == Fault::Start && one.node == full.node);
            full.at <= time && end.is_none_or(|end| end.at >= self.first_use())
        })
    }

    pub fn may_miss(&self, request: &Request) -> bool {
        let (losses, time) = (&self.run.losses, request.ended);
        let has_lost_majority = |datacenter| {
            // Writes without a log have no stamps. Until the replicas have met, each new item may be older than one of them.
            let logs = losses.most_racks(datacenter, losses.episode_start(self.first_use())..=time, |lost| lost.log);
            2 * logs.max(losses.most_racks(datacenter, self.first_use()..=time, |_| true)) > losses.racks_of(datacenter)
        };
        self.may_be_dropped(time)
            || self.meets_eviction(request)
            || self.run.world.nodes.iter().any(|node| has_lost_majority(node.place.datacenter))
            || self.may_fail_to_merge(time)
    }

    fn may_fail_to_merge(&self, time: u64) -> bool {
        let Run { features, losses, world, .. } = self.run;
        let has_lost_log = |datacenter| losses.most_racks(datacenter, self.first_use()..=time, |lost| lost.log) > 0;
        let writes = self.key.history.iter().filter(|one| !one.verb.is_read() && one.began <= time);
        let disturbed = writes.filter(|one| !self.is_calm(one.began, one.ended.saturating_add(DELIVERY)));
        let origin = |one: &Request| (self.datacenter(one), (self.level == Level::One).then_some(one.node));
        features.has(Feature::Overflow)
            && (world.nodes.iter().any(|node| has_lost_log(node.place.datacenter))
                || disturbed.map(origin).collect::<BTreeSet<_>>().len() > 1)
    }

    fn meets_eviction(&self, request: &Request) -> bool {
        let evictions = || self.key.evictions.iter().filter(|(at, _)| *at <= request.ended);
        let racks = evictions().map(|(_, rack)| rack).collect::<BTreeSet<_>>().len();
        // An update that loses its item before it has read the result logs a deletion.
        let meets_update = |at: &u64| {
            self.key.history.iter().any(|one| one.verb.needs_value() && (one.began..=one.ended).contains(at))
        };
        let follows_flush = |at: &u64| {
            self.run.injected.iter().any(|one| one.fault == Fault::FlushKeys && (one.at..one.at + REFILL).contains(at))
        };
        // The leader believes the first replica that it asks.
        racks >= self.run.losses.racks_of(self.datacenter(request)).min(2)
            || evictions().any(|(at, _)| {
                let is_searched = request.verb.needs_value() && self.level != Level::One;
                !is_searched || meets_update(at) || follows_flush(at) || !self.is_calm(*at, request.ended)
            })
    }

    pub fn may_be_forgotten(&self, write: &Request) -> bool {
        let (losses, datacenter) = (&self.run.losses, self.datacenter(write));
        let confirmations = if self.level == Level::One { 1 } else { losses.racks_of(datacenter) / 2 + 1 };
        losses.most_racks(datacenter, write.began..=write.ended, |lost| lost.log) >= confirmations
    }
}
