//! The hybrid logical clock that gives entries their stamps.
//!
//! A stamp must exceed all stamps that its origin has seen, or replicas would order entries differently. So a stamp from a
//! clock that was far ahead cannot be ignored, and after it stamps would count entries instead of time. The top bits of a stamp
//! are therefore its *era*. A replica that finds the stamps far ahead of a confirmed time begins the next era, in which stamps
//! are greater than all earlier ones and have the right time again.

use std::time::Duration;

use dynomite_base::Moment;

use crate::base::rules::Rule;
use crate::model::clocks::DIFFERENCE_MAX;
use crate::model::position::TIME_BITS;
use crate::transport::view::View;

const ERA: u64 = 1 << TIME_BITS;
/// A later clock counts as this time, which leaves room for the entries that follow.
const TIME_MAX: u64 = ERA - (1 << 40);
/// Two clocks that both count as right stay well within this distance.
const AHEAD_MICROS_MAX: u64 = 3 * DIFFERENCE_MAX.as_micros() as u64;

#[derive(Clone, Copy, Default)]
pub struct Stamps {
    /// The greatest stamp that this node has seen.
    last: u64,
    /// When this node has last begun an era.
    renewed_at: Moment,
}

impl Stamps {
    pub fn last(self) -> u64 {
        self.last
    }

    pub fn era(self) -> u16 {
        (self.last >> TIME_BITS) as u16
    }

    pub fn see(&mut self, stamp: u64) {
        if Rule::Clock.holds() {
            self.last = self.last.max(stamp);
        }
    }

    /// The marker keeps the era, because a log may have dropped all its entries.
    pub fn see_era(&mut self, era: u16) {
        self.see(u64::from(era) << TIME_BITS);
    }

    pub fn next(&mut self, view: &View) -> u64 {
        self.renew_if_ahead(view);
        self.last = (self.last / ERA * ERA + time(view)).max(self.last.saturating_add(1));
        self.last
    }

    /// Each era lasts a second longer than the one before, so a node that keeps a wrong clock does not use them up.
    pub fn renew_if_ahead(&mut self, view: &View) {
        let ahead = (self.last % ERA).saturating_sub(time(view));
        if ahead > AHEAD_MICROS_MAX
            && view.now.since(self.renewed_at) >= Duration::from_secs(self.era().into())
            && view.clocks.is_confirmed(&view.members)
            && let Some(start) = (self.last / ERA * ERA).checked_add(ERA).filter(|_| Rule::Era.holds())
        {
            tracing::warn!(
                "a wrong clock has put the stamps {} s ahead, so they return to the time",
                ahead / 1_000_000
            );
            (self.last, self.renewed_at) = (start + time(view), view.now);
        }
    }
}

fn time(view: &View) -> u64 {
    view.clocks.trusted_micros(view.now).min(TIME_MAX)
}
