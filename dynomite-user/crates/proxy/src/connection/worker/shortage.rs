//! Counts the memory of a worker's connections, and lets clients wait while the node is short of it. `budget` has the rules.

use std::collections::VecDeque;
use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_protocol::write_error;

use super::{Host, Worker};
use crate::connection::budget::{REQUEST_REFUSED, UNIT_BYTES};
use crate::connection::peer_server::Role;
use crate::coordinator::ClientId;

/// No event tells a worker that another one has freed memory.
const RETRY_PERIOD: Duration = Duration::from_millis(1);
const REVIEW_PERIOD: Duration = Duration::from_millis(500);
/// A client that transfers less between two reviews has stalled.
const PROGRESS_BYTES: u64 = 32 << 10;
/// After so many stalls in a row a client loses its turn and its unused reservation.
const RESERVED_STALLS_MAX: u8 = 2;
/// After so many it is closed if it holds too much.
const STALLS_MAX: u8 = 10;

#[derive(Default)]
pub(super) struct Shortage {
    /// This worker's clients in the node's queue, in the same order.
    waiting: VecDeque<usize>,
    reviewed_at: Moment,
}

impl Shortage {
    pub fn wakes_at(&self, now: Moment) -> Option<Moment> {
        self.waiting.front().map(|_| now + RETRY_PERIOD)
    }
}

impl<H: Host> Worker<H> {
    /// Counts the bytes that are kept for a client.
    pub(super) fn note_sizes(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        let id = ClientId(index as u32);
        self.coordinator.note_sizes(id, client.inbox.len(), client.outbox.len());
        let unanswered = if self.coordinator.is_blocked(id) { 0 } else { self.coordinator.outstanding(id) };
        let (account, queued) = (&mut client.account, self.coordinator.transaction_bytes(id));
        let request_bytes = account.reserved + client.intake.bytes(unanswered) + queued;
        if account.place.is_some() {
            if unanswered > 0 {
                account.has_started = true;
            } else if account.has_started || request_bytes + client.inbox.len() < UNIT_BYTES {
                account.leave_queue();
            }
        }
        account.set(request_bytes, client.outbox.held(), &self.io.memory);
    }

    /// Reserves memory for the rest of a client's request. Returns false if the client must wait.
    pub(super) fn try_reserve(&mut self, index: usize) -> bool {
        let client = &mut self.io.clients[index];
        let has_unanswered = self.coordinator.outstanding(ClientId(index as u32)) > 0;
        let (account, bytes) = (&mut client.account, client.need.max(client.inbox.len()));
        let had_place = account.place.is_some();
        let is_reserved = account.try_reserve(bytes, has_unanswered, &self.io.settings.shares, &self.io.memory);
        if !had_place && account.place.is_some() {
            account.stalls = 0;
            if !is_reserved {
                self.stats.bump(Stat::client_memory_waits);
                // An earlier entry with this index would keep the clients before the new place waiting.
                self.shortage.waiting.retain(|other| *other != index);
                self.shortage.waiting.push_back(index);
            }
        }
        is_reserved
    }

    /// Continues with the waiting clients for which there is room now.
    #[inline]
    pub(super) fn admit_waiting(&mut self) {
        while let Some(&index) = self.shortage.waiting.front() {
            let is_waiting = self.io.clients.get(index).is_some_and(|client| client.account.is_waiting());
            if is_waiting && !self.try_reserve(index) {
                return;
            }
            self.shortage.waiting.pop_front();
            self.io.queue_client(index);
        }
    }

    /// Counts the backlogs of the links, and takes memory that others need from stalled clients.
    pub(super) fn review_memory(&mut self) {
        self.io.count_backlogs();
        let is_short = self.io.memory.has_queue() || self.io.settings.shares.is_nearly_full(&self.io.memory);
        if is_short && self.io.now.since(self.shortage.reviewed_at) >= REVIEW_PERIOD {
            self.shortage.reviewed_at = self.io.now;
            for index in 0..self.io.clients.capacity() {
                self.review_client(index);
            }
        }
    }

    fn review_client(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        let (id, account) = (ClientId(index as u32), &mut client.account);
        let has_replies = !client.outbox.is_empty();
        let is_executing = self.coordinator.outstanding(id) > 0 && !self.coordinator.is_blocked(id);
        let waits_for_node = !has_replies && (is_executing || account.is_waiting());
        let bytes = if has_replies { client.sent } else { client.received };
        let has_stalled = !waits_for_node && bytes.abs_diff(account.reviewed_bytes) < PROGRESS_BYTES;
        account.reviewed_bytes = bytes;
        account.stalls = if has_stalled { account.stalls.saturating_add(1) } else { 0 };
        if account.stalls >= STALLS_MAX
            && matches!(client.role, Role::Client)
            && account.holds_too_much(&self.io.settings.shares, &self.io.memory)
        {
            self.refuse_client(index);
            if has_replies {
                self.io.limited_log.client_overflowed(self.io.now);
                self.drop_client(index, Stat::client_err);
            }
        } else if account.stalls >= RESERVED_STALLS_MAX
            && !account.is_waiting()
            && (account.is_first() || account.reserved > 0)
        {
            account.leave_queue();
            account.reserved = account.reserved.min(client.inbox.held());
            self.note_sizes(index);
            self.io.queue_client(index);
        }
    }

    /// Closes a client after its replies and an error.
    #[cold]
    fn refuse_client(&mut self, index: usize) {
        let client = &mut self.io.clients[index];
        client.state.ignore_input();
        client.closes_as = Stat::client_err;
        self.stats.bump(Stat::client_memory_errors);
        let (id, mut error) = (ClientId(index as u32), Vec::new());
        write_error(self.settings.protocol, REQUEST_REFUSED, &mut error);
        self.coordinator.on_refused(id, &error, &mut self.io);
        self.coordinator.close_when_answered(id, &mut self.io);
    }
}
