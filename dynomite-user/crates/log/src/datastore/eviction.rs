//! The datastore's policy of eviction.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_protocol::resp::dump::Format;
use dynomite_protocol::resp::info_fields::{evicts, is_out_of_memory, value_of};
use dynomite_protocol::resp::learned;

use crate::base::rules::Rule;
use crate::datastore::batch::Batch;
use crate::model::effect::misses::Evicting;
use crate::transport::view::View;

/// An operator may change the policy at any time.
const POLICY_PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
pub struct Eviction {
    evicts: bool,
    /// The datastore has had a policy that evicts, or does not tell its policy.
    may_have_evicted: bool,
    /// The keys that it has evicted stay missing when an operator ends the eviction.
    has_evicted: bool,
    /// The datastore also evicts keys without a deadline, such as the marker.
    evicts_marker: bool,
    /// Otherwise the marker, which each batch uses, is among the last keys to go.
    is_random: bool,
    /// The datastore does not deny INFO.
    may_ask: bool,
    asked_at: Moment,
}

impl Eviction {
    pub fn evicts(&self) -> bool {
        self.evicts
    }

    pub fn may_have_evicted(&self) -> bool {
        self.may_have_evicted
    }

    pub fn evicting(&self, view: &View) -> Option<Evicting> {
        self.may_have_evicted.then_some(Evicting(view.wall_micros / 1000))
    }

    pub fn evicts_marker(&self) -> bool {
        self.evicts_marker
    }

    /// Returns true if reads need CLIENT NO-TOUCH to leave the order of eviction as it is, and the datastore has that.
    pub fn reads_without_touching(&self) -> bool {
        self.evicts && learned::format().is_some_and(|format| format.reads(Format::REDIS_7_2))
    }

    pub fn has_evicted(&self) -> bool {
        self.has_evicted
    }

    pub fn is_random(&self) -> bool {
        self.is_random
    }

    /// Adds the request for the policy if that is due. Returns true if it has.
    pub fn plan_policy(&mut self, batch: &mut Batch, now: Moment) -> bool {
        let is_due = self.may_ask && now.since(self.asked_at) >= POLICY_PERIOD;
        if is_due {
            self.asked_at = now;
            batch.push_words(&[b"INFO", b"memory"]);
        }
        is_due
    }

    /// Reads the reply to INFO memory. memcached always evicts, and its driver restores an evicted marker.
    pub fn read_policy(&mut self, reply: &[u8], view: &mut View) {
        let info = String::from_utf8_lossy(reply);
        view.is_out_of_memory = is_out_of_memory(&info);
        (self.evicts, self.may_ask) = (evicts(&info) || view.settings.has_memcached(), !reply.starts_with(b"-"));
        self.may_have_evicted |= self.evicts || !self.may_ask;
        self.has_evicted = self.evicts || self.has_evicted && Rule::Evicted.holds();
        let policy = value_of(&info, "maxmemory_policy").unwrap_or_default();
        self.evicts_marker = policy.starts_with("allkeys") && (self.evicts || !Rule::Evicted.holds());
        self.is_random = policy.ends_with("random");
    }
}
