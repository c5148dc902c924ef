//! The state of an outgoing connection: connected, connecting, or waiting for the next attempt.
//! Owns: the delay between attempts. Knows nothing of: addresses, sockets, the data on the connection.

use std::time::Duration;

use dynomite_base::Moment;

#[derive(Clone, Debug)]
pub struct RetrySettings {
    /// The delay after the first failure; doubled with each further one.
    pub retry_first: Duration,
    pub retry_max: Duration,
    /// After this many failures in a row the other end is ejected: left alone for `retry_ejected`.
    pub eject_after: Option<u32>,
    pub retry_ejected: Duration,
    pub connect_timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkPhase {
    /// Not connected. The next attempt starts at `retry_at` or later.
    Down { retry_at: Moment },
    /// Bytes may be queued already.
    Dialing { give_up_at: Moment },
    /// Connected, without a valid reply so far.
    Greeting,
    /// The other end has sent a valid reply.
    Up,
}

/// How a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEnd {
    /// Requests were outstanding, or it never worked.
    Failed,
    /// The other end closed it while no request was outstanding, as some do with idle connections.
    Idle,
}

#[derive(Clone, Debug)]
pub struct Lifecycle {
    settings: RetrySettings,
    phase: LinkPhase,
    /// Consecutive failures.
    failures: u32,
    /// The other end has said why it closes connections, since the last valid reply.
    has_refused: bool,
}

impl Lifecycle {
    pub fn new(settings: RetrySettings) -> Lifecycle {
        Lifecycle { settings, phase: LinkPhase::Down { retry_at: Moment(0) }, failures: 0, has_refused: false }
    }

    pub fn is_down(&self) -> bool {
        matches!(self.phase, LinkPhase::Down { .. })
    }

    /// Returns true if there is a connection, even if it is not proven to work.
    pub fn is_connected(&self) -> bool {
        matches!(self.phase, LinkPhase::Greeting | LinkPhase::Up)
    }

    /// Returns true if the other end has sent a valid reply on this connection.
    pub fn is_up(&self) -> bool {
        self.phase == LinkPhase::Up
    }

    /// Returns true if there were failures since the last valid reply, or since `hurry`.
    pub fn has_failed(&self) -> bool {
        self.failures > 0
    }

    /// Returns true if it is connected, connecting, or due for an attempt.
    pub(crate) fn may_be_tried(&self, now: Moment) -> bool {
        !matches!(self.phase, LinkPhase::Down { retry_at } if retry_at > now)
    }

    /// When it needs attention even without an event.
    pub fn wakes_at(&self) -> Option<Moment> {
        match self.phase {
            LinkPhase::Down { retry_at } => Some(retry_at),
            LinkPhase::Dialing { give_up_at } => Some(give_up_at),
            LinkPhase::Greeting | LinkPhase::Up => None,
        }
    }

    /// Returns true if a connection attempt is due, and records its start. If the attempt fails at once, call `end`.
    pub fn dials(&mut self, now: Moment) -> bool {
        let dials = self.is_down() && self.may_be_tried(now);
        if dials {
            self.phase = LinkPhase::Dialing { give_up_at: now + self.settings.connect_timeout };
        }
        dials
    }

    /// Returns true if the connection attempt has taken too long.
    pub fn is_late(&self, now: Moment) -> bool {
        matches!(self.phase, LinkPhase::Dialing { give_up_at } if give_up_at <= now)
    }

    pub fn connected(&mut self) {
        debug_assert!(matches!(self.phase, LinkPhase::Dialing { .. }), "{:?}", self.phase);
        self.phase = LinkPhase::Greeting;
    }

    /// Records a valid reply, which resets the number of failures. Returns true for the first one on this connection.
    pub(crate) fn proved(&mut self) -> bool {
        (self.failures, self.has_refused) = (0, false);
        std::mem::replace(&mut self.phase, LinkPhase::Up) != LinkPhase::Up
    }

    /// The other end refuses the connection with an error, such as that of `maxclients`. It works, so it is not ejected.
    pub fn refused(&mut self) {
        self.has_refused = true;
    }

    /// The connection was lost or could not be established.
    pub fn end(&mut self, end: LinkEnd, now: Moment) {
        let delay = match self.phase {
            // Counted when it went down.
            LinkPhase::Down { .. } => return,
            LinkPhase::Up if end == LinkEnd::Idle => Duration::ZERO,
            // Retry quickly while connecting fails; eject the other end when it connects and then fails.
            phase => {
                self.failures = self.failures.saturating_add(1);
                let is_ejected = self.settings.eject_after.is_some_and(|limit| self.failures >= limit);
                match is_ejected && !self.has_refused && !matches!(phase, LinkPhase::Dialing { .. }) {
                    true => self.settings.retry_ejected,
                    false => self.retry_delay(),
                }
            }
        };
        self.phase = LinkPhase::Down { retry_at: now + delay };
    }

    fn retry_delay(&self) -> Duration {
        let doubled = self.settings.retry_first.saturating_mul(1 << (self.failures - 1).min(16));
        doubled.min(self.settings.retry_max)
    }

    /// Forgets earlier failures: it may be dialled at once.
    pub fn retry_now(&mut self, now: Moment) {
        self.failures = 0;
        if self.is_down() {
            self.phase = LinkPhase::Down { retry_at: now };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: RetrySettings = RetrySettings {
        retry_first: Duration::from_millis(50),
        retry_max: Duration::from_millis(300),
        eject_after: Some(3),
        retry_ejected: Duration::from_secs(10),
        connect_timeout: Duration::from_secs(1),
    };

    /// Each letter is an attempt: `x` cannot connect, `f` fails before a valid reply, `F` after one, `i` is closed
    /// while idle. `delays` are the delays after the attempts, in milliseconds.
    fn check(attempts: &str, delays: &[u64]) {
        let mut link = Lifecycle::new(SETTINGS);
        let mut now = Moment(0);
        let got: Vec<u64> = attempts
            .chars()
            .map(|attempt| {
                assert!(link.dials(now) && !link.dials(now));
                if attempt != 'x' {
                    link.connected();
                }
                if matches!(attempt, 'F' | 'i') {
                    assert!(link.proved() && !link.proved());
                }
                link.end(if attempt == 'i' { LinkEnd::Idle } else { LinkEnd::Failed }, now);
                let retry_at = link.wakes_at().expect("it is down");
                assert!(link.may_be_tried(retry_at));
                assert!(retry_at == now || !link.may_be_tried(now) && !link.dials(now));
                let delay = retry_at.since(now);
                now = retry_at;
                delay.as_millis() as u64
            })
            .collect();
        assert_eq!(got, delays, "{attempts}");
    }

    #[test]
    fn delays_grow_but_stay_short_while_connecting_fails() {
        check("xxxxxx", &[50, 100, 200, 300, 300, 300]);
        check("xxf", &[50, 100, 10_000]);
        check("fffx", &[50, 100, 10_000, 300]);
    }

    #[test]
    fn a_valid_reply_resets_the_failure_count() {
        check("xxFxF", &[50, 100, 50, 100, 50]);
    }

    #[test]
    fn a_link_closed_while_idle_is_dialled_at_once() {
        check("iiixix", &[0, 0, 0, 50, 0, 50]);
    }

    #[test]
    fn a_dial_times_out() {
        let mut link = Lifecycle::new(SETTINGS);
        assert!(!link.is_late(Moment(0)) && link.dials(Moment(0)));
        let end = Moment(0) + SETTINGS.connect_timeout;
        assert!(!link.is_late(end - Duration::from_millis(1)) && link.is_late(end));
        assert_eq!(link.wakes_at(), Some(end));
        link.connected();
        assert!(!link.is_late(end) && link.is_connected() && !link.is_up());
    }

    #[test]
    fn retry_now_forgets_the_delay() {
        let mut link = Lifecycle::new(SETTINGS);
        assert!(link.dials(Moment(0)));
        link.end(LinkEnd::Failed, Moment(0));
        assert!(!link.dials(Moment(0)));
        link.retry_now(Moment(0));
        assert!(link.dials(Moment(0)));
    }
}
