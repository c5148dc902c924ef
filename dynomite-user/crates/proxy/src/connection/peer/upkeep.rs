//! Decides when a link is tested, counts as stuck, is connected again, or is closed because no request needs it.

use std::time::Duration;

use dynomite_base::{Moment, Stats};

use super::{LinkPhase, PeerLink, SendContext};
use crate::connection::descriptors::Descriptors;
use crate::connection::silence::peer_time_limit;
use crate::connection::transport::Transport;
use crate::coordinator::Dialect;

/// Without requests, a host that is cut off is found this long after its last reply, plus the time that `is_stuck` allows.
const PROOF_PERIOD: Duration = Duration::from_secs(2);
/// How long one of our nodes may take to answer a test, besides the way.
const PROOF_TIMEOUT: Duration = Duration::from_millis(1500);
/// A link that is not permanent is closed after this time without requests, and sooner if few descriptors are left.
const UNUSED_MAX: Duration = Duration::from_secs(300);
const UNUSED_MAX_OF_FEW: Duration = Duration::from_secs(5);

impl<T: Transport> PeerLink<T> {
    /// Returns true if the peer has been silent for longer than a working node can be.
    pub(crate) fn is_stuck(&self, timeout: Duration, now: Moment) -> bool {
        let is_asked = self.codec.outstanding() > 0 && self.link.life().is_connected();
        // One of our nodes answers a test itself, without its datastore.
        let timeout = match self.phase {
            LinkPhase::HealthCheck(Dialect::Native) => timeout.min(PROOF_TIMEOUT),
            _ => timeout,
        };
        is_asked && self.heard_at + peer_time_limit(timeout, self.is_near) <= now
    }

    pub(crate) fn count_stuck(&self, stats: &Stats) {
        stats.bump(self.link_stats().timed_out);
        self.peer_status.report_stall();
    }

    /// Returns true if this idle connection should be tested: another worker's connection to the peer stopped answering, or
    /// a permanent one was silent for `PROOF_PERIOD`.
    pub(crate) fn wants_proof(&mut self, now: Moment) -> bool {
        let stalls = self.peer_status.stalls();
        let is_new = std::mem::replace(&mut self.stalls, stalls) != stalls;
        let is_due = self.is_kept && self.heard_at + PROOF_PERIOD <= now;
        let wants = (is_new || is_due) && self.is_up() && self.codec.outstanding() == 0;
        if wants {
            self.phase = LinkPhase::HealthCheck(self.dialect());
        }
        wants
    }

    /// Connects if an attempt is due and this worker keeps the link.
    pub(crate) fn keep_connected(&mut self, out: &mut SendContext<'_, T>) {
        if self.is_kept {
            self.dial(out);
        }
    }

    /// Returns true if it has been idle for so long that it should be closed.
    pub(crate) fn is_unused(&self, are_few: bool, now: Moment) -> bool {
        let unused_max = if are_few { UNUSED_MAX_OF_FEW } else { UNUSED_MAX };
        self.idle_since().is_some_and(|since| since + unused_max <= now)
    }

    /// Returns when it last had something to do, if it may be closed.
    pub(crate) fn idle_since(&self) -> Option<Moment> {
        (!self.is_kept && self.is_up() && self.codec.outstanding() == 0).then_some(self.heard_at)
    }

    /// Returns true if it must be dialled for the next request, and no descriptor is left for it.
    pub(crate) fn lacks_descriptor(&self, descriptors: &Descriptors) -> bool {
        self.link.life().is_down() && !self.is_kept && descriptors.are_gone()
    }
}
