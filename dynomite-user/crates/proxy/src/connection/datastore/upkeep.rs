//! Decides when a datastore connection is greeted again, counts as refused or stuck, or ends after its client.

use std::time::Duration;

use dynomite_base::Moment;
use dynomite_protocol::Expect;
use dynomite_state::rate_limited_log::words_of;

use super::Datastore;
use crate::connection::transport::Transport;

/// A datastore that is not ready yet (it loads its data) is greeted again after this time.
const GREETING_PAUSE: Duration = Duration::from_secs(1);
/// A script that takes longer is a long one.
const SCRIPT_TIMEOUT: Duration = Duration::from_millis(10);

/// How long a datastore may take to react to the end of a connection, by a reply or by closing it.
const END_TIMEOUT: Duration = Duration::from_secs(1);

impl<T: Transport> Datastore<T> {
    /// Returns true if the datastore is busy with a script that was sent on this connection. Requests behind it wait, but on
    /// another connection they are answered with BUSY. Replies to requests before it are also held back.
    pub(crate) fn waits_for_script(&self, now: Moment) -> bool {
        self.heard_at + SCRIPT_TIMEOUT <= now && self.sent.iter().any(|sent| sent.runs_script)
    }

    /// Returns true if a greeting is due: there was no valid reply so far, or the datastore loads its data.
    pub(crate) fn wants_greeting(&self, now: Moment) -> bool {
        self.is_unproven() && self.sent.is_empty() && self.heard_at + GREETING_PAUSE <= now
            || self.may_be_loading && self.sent.iter().all(|sent| sent.leg.is_some())
    }

    /// Returns true if the connection works, and has shown to which process it leads.
    pub fn is_verified(&self) -> bool {
        self.link.life().is_up() && self.sent.front().is_none_or(|sent| sent.expect != Expect::RunId)
    }

    pub fn is_unproven(&self) -> bool {
        self.owner.is_none() && self.link.life().is_connected() && !self.link.life().is_up()
    }

    /// Returns true if the datastore has refused the greeting as it would refuse any request. Other errors may concern only this command.
    pub fn is_refused(&self) -> bool {
        self.is_loading || self.is_unproven() && self.refusal.as_ref().is_some_and(|words| words.starts_with("-NOAUTH"))
    }

    /// Returns true if it may need attention even without an event.
    pub fn needs_housekeeping(&self) -> bool {
        self.link.life().wakes_at().is_some() || !self.sent.is_empty() || self.is_unproven() || self.may_be_loading
    }

    /// Stores the text of an error that precedes any valid reply.
    pub(crate) fn note_refusal(&mut self, frame: &[u8]) {
        if !self.link.life().is_up() && self.refusal.is_none() {
            self.refusal = Some(words_of(frame));
            if frame.starts_with(b"-ERR max number of clients") {
                self.link.refused();
            }
        }
    }

    /// Handles the reply to a greeting.
    pub(crate) fn on_greeted(&mut self, frame: &[u8]) {
        self.is_loading = self.owner.is_none() && frame.starts_with(b"-LOADING");
        self.may_be_loading = self.is_loading;
    }

    /// Ends the connection after the queued bytes: the datastore learns that its client disconnected.
    pub fn end(&mut self, now: Moment) {
        self.ended_at.get_or_insert(now);
    }

    /// Returns true if its client disconnected and a reply is still outstanding.
    pub(crate) fn is_ending(&self) -> bool {
        self.ended_at.is_some() && self.sent.iter().any(|sent| sent.leg.is_some())
    }

    /// Returns true if its client disconnected and every request is answered. It cannot be used again.
    pub fn is_over(&self) -> bool {
        self.ended_at.is_some() && self.sent.is_empty()
    }

    /// Returns true if the datastore neither replied nor closed the connection after its client disconnected.
    pub(crate) fn ignores_end(&self, now: Moment) -> bool {
        self.is_ending() && self.ended_at.is_some_and(|at| at + END_TIMEOUT <= now)
    }

    /// Returns true if there are outstanding requests and nothing has arrived for this long. A single client may be blocked for any
    /// time, and the coordinator has a deadline for its other requests.
    pub(crate) fn is_stuck(&self, patience: Duration, now: Moment) -> bool {
        self.owner.is_none() && !self.sent.is_empty() && self.heard_at + patience <= now
    }
}
