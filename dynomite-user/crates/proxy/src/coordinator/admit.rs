//! The conditions under which a request waits, is refused, or belongs to the state of its connection, in the order in which they are checked.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::{CommandFamily, Fault, Flags, Protocol, Request, Routing};

use crate::coordinator::clients::turns::Turn;
use crate::coordinator::clients::{ClientState, client_mut};
use crate::coordinator::dispatch::logged;
use crate::coordinator::dispatch::logged::deferred_messages::GroupState;
use crate::coordinator::{Admission, ClientId, Coordinator, Effects, Requester};

/// With so many requests in progress a link to a peer may soon refuse further ones.
const CROWDED: usize = 8_000;
/// A client may have so many of them even then.
const CROWDED_DEPTH: usize = 16;
/// A client is not read while its unanswered requests have this size: one call in progress, and the next one.
const INTAKE_BYTES_MAX: usize = 2 << 20;
/// While the worker's calls in the log have `LOADED_BYTES`, each client has the smaller limit.
const LOADED_BYTES: usize = 8 << 20;
const LOADED_INTAKE_BYTES_MAX: usize = 64 << 10;

impl Coordinator {
    /// Returns the size of unanswered requests at which a client is not read.
    #[inline]
    pub(crate) fn intake_bytes_max(&self) -> usize {
        if self.lanes.bytes_in_progress() < LOADED_BYTES { INTAKE_BYTES_MAX } else { LOADED_INTAKE_BYTES_MAX }
    }

    /// Returns true if long pipelines must wait, because a full link would refuse a request that has no other replica.
    #[inline]
    fn is_crowded(&self) -> bool {
        self.flight.len() >= CROWDED && self.topology.has_one_copy() && !self.topology.is_alone()
    }

    /// A single node passes each reply on when it arrives, so its clients need no `Window`.
    #[inline]
    pub(super) fn has_windows(&self) -> bool {
        !self.topology.is_alone() || self.has_log()
    }

    /// Returns true if `admit` would let so many simple requests pass as far as their user may send them, and nothing in this
    /// node needs to see them one by one. **A new condition in `admit` needs one here.**
    pub(super) fn admits_series(&self, client: ClientId, state: &ClientState, requests: usize) -> bool {
        let (settings, database) = (&self.settings, state.session.database());
        let is_plain_client = state.requester == Requester::Client
            && state.reply_queue.is_open()
            && state.at_leader.is_empty()
            && state.begun.is_idle()
            && !matches!(state.turn, Turn::Waiting(_) | Turn::Called | Turn::Refused)
            && state.logged.messages != GroupState::Closed
            && (database.is_first() || self.obstacle(client, database, |_| false).is_none());
        let is_observed = self.caches.is_used()
            || self.control.clients.has_monitors()
            || !self.hot_cache.is_empty()
            || self.control.replication.reads.is_wanted()
            || self.stats.has_traces();
        let may_divert =
            self.has_pause() || self.control.fence.is_on() || settings.redirects || settings.route.deletes_own_keys;
        is_plain_client
            && !is_observed
            && !may_divert
            && !self.is_crowded()
            && settings.protocol == Protocol::Resp
            && self.flight.local_datastore.takes_everything()
            && self.flight.len() + requests <= settings.outstanding_max
    }

    /// Returns `None` if the request goes on to `classify`.
    #[inline]
    pub(super) fn admit(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) -> Option<Admission> {
        let Some(state) = client_mut(&mut self.clients, client) else { return Some(Admission::Accepted) };
        // Requests after the end of the session (QUIT) are ignored.
        if state.reply_queue.is_closing() {
            self.stats.bump(Stat::client_dropped_requests);
            return Some(Admission::Accepted);
        }
        if state.waits_for_messages(request, &self.control) {
            state.phase.await_replies();
            return Some(Admission::RetryLater);
        }
        state.activity.on_request(request.command.verb, now);
        let requester = state.requester;
        if requester == Requester::Client {
            state.reply_queue.next.set(request, effects.trace());
        }
        let waits_for_leader = !state.at_leader.is_empty() && self.waits_for_leader(client, request);
        if waits_for_leader || self.has_pause() && self.waits_for_pause(client, request, now) {
            return Some(Admission::RetryLater);
        }
        if self.control.fence.is_on()
            && let Some(admission) = self.on_fence(client, request, now, effects)
        {
            return Some(admission);
        }
        let has_log = self.has_log();
        let has_window = requester == Requester::Client && self.has_windows();
        let Some(state) = client_mut(&mut self.clients, client) else { return Some(Admission::Accepted) };
        if state.requester == Requester::Client
            && let Some(why) = state.session.refusal(request)
        {
            self.on_not_permitted(client, request, &why, now, effects);
            return Some(Admission::Accepted);
        }
        if has_log {
            if requester == Requester::Delegated && logged::changes_data(request) {
                // A provisional log ends now, and the request waits for that.
                return Some(match self.on_plain_write(now) {
                    true => self.refuse(client, request, logged::NOT_FROM_PEERS, effects),
                    false => self.on_fence(client, request, now, effects).unwrap_or(Admission::RetryLater),
                });
            }
            if state.may_overtake_own_write(request) {
                self.await_own_writes(client, now);
                return Some(Admission::RetryLater);
            }
            if logged::exec_waits(state, request, self.topology.epoch()) {
                state.phase.await_replies();
                return Some(Admission::RetryLater);
            }
            if logged::scripts::names_digests(request) && self.seeks_scripts(client, request, now, effects) {
                return Some(Admission::RetryLater);
            }
        }
        let Some(state) = client_mut(&mut self.clients, client) else { return Some(Admission::Accepted) };
        if has_window {
            let (unanswered, window) = (state.reply_queue.len(), &mut state.reply_queue.window);
            if unanswered == 0 {
                window.begin_round(self.settings.timeout, now);
            } else if !window.try_add(request, unanswered, self.settings.window_max) {
                state.phase.await_replies();
                return Some(Admission::RetryLater);
            }
        }
        let has_state = !state.begun.is_idle() || matches!(request.command.routing, Routing::Stateful(_));
        if !state.session.database().is_first()
            && let Some(refused) = self.refuse_in_database(client, request, effects)
        {
            return Some(refused);
        }
        if has_state && let Some(taken) = self.on_stateful(client, request, now, effects) {
            return Some(taken);
        }
        if requester == Requester::Delegated && !request.command.has(Flags::DELEGATED) {
            let text = format!("'{}' is for the node that a client is connected to", request.command.name);
            return Some(self.refuse(client, request, &text, effects));
        }
        if self.is_crowded() && requester == Requester::Client && self.outstanding(client) >= CROWDED_DEPTH {
            client_mut(&mut self.clients, client)?.phase.await_replies();
            return Some(Admission::RetryLater);
        }
        if self.flight.len() >= self.settings.outstanding_max {
            self.stats.bump(Stat::client_shed);
            return Some(self.refuse(client, request, Fault::Busy.text(), effects));
        }
        if self.settings.route.deletes_own_keys && !has_log && request.command.tally == CommandFamily::Del {
            return Some(self.on_admin_delete(client, request, now, effects));
        }
        if requester == Requester::Client {
            self.sample(request, now, &*effects);
        }
        if let Some(why) = self.unsupported_reason(client, request) {
            self.stats.bump(Stat::client_refused_commands);
            return Some(self.refuse(client, request, &why, effects));
        }
        None
    }
}
