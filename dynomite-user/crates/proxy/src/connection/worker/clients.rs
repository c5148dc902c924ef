//! Serves accepted connections: reads, decodes, passes requests to the coordinator, writes replies, and closes.
//! Next on the walk: `Coordinator::on_request`, or `peer_server` for the connection of a peer.

use std::io;

use dynomite_base::{Histogram, Stat};
use dynomite_protocol::codec::is_of_a_limit;
use dynomite_protocol::memcache::binary;
use dynomite_protocol::resp::session::Totals;
use dynomite_protocol::{Decoded, Limits, Routing};

use super::{HandledRead, Host, READS_PER_WAKEUP, Worker};
use crate::connection::backpressure::WAITING_BYTES_MAX;
use crate::connection::budget::UNIT_BYTES;
use crate::connection::client::{Read, WorkList};
use crate::connection::peer_server::Role;
use crate::connection::read_state::{ReadLimit, SocketInput};
use crate::connection::transport::{Readiness, Socket};
use crate::coordinator::{Admission, ClientId, Effects as _};

/// Maximum number of outstanding requests of a peer's connection, which serves all clients of a worker there.
const PEER_OUTSTANDING_MAX: usize = 16 << 10;

impl<H: Host> Worker<H> {
    pub(super) fn on_client(&mut self, index: usize, event: Readiness) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        // A peer that resets its connection has given up what it sent. Writes among it may have been answered with
        // an error, and must not be executed any more.
        if event.is_error && matches!(client.role, Role::Peer(_)) {
            return self.drop_client(index, Stat::client_err);
        }
        if client.state.receipt_until().is_some() {
            return match (event.is_error, event.is_write_closed) {
                (true, _) => self.drop_client(index, Stat::client_err),
                (false, true) => self.drop_client(index, Stat::client_eof),
                (false, false) => {}
            };
        }
        // The poll reports the end of a connection without readable data only if it asks for nothing else, as
        // for a client that the kernel serves.
        let is_end = client.is_watched_by_kernel() && !event.is_writable;
        if event.is_read_closed || event.is_error || is_end {
            client.input = SocketInput::DataAndEnd;
            self.coordinator.input_ended(ClientId(index as u32));
        }
        if event.is_readable || client.input.has_end() {
            client.input.expect_data();
            self.serve(index);
        }
        if event.is_writable {
            self.io.mark_client(index);
        }
    }

    /// Reads a client and processes every complete request, up to a maximum per wake-up.
    pub fn serve(&mut self, index: usize) {
        self.read_client(index);
        self.end_blocked(index);
    }

    fn read_client(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        if H::is_adopted(&client.adoption) {
            return H::serve_adopted(self, index);
        }
        // Requests that were left in the inbox come first.
        if !client.inbox.is_empty() && !client.state.is_held() {
            let may_wait = matches!(client.role, Role::Client) && !client.state.ignores_input();
            if may_wait && client.outbox.len() > WAITING_BYTES_MAX && !self.may_read(index) {
                return;
            }
            self.handle_inbox(index);
        }
        for read in 0..READS_PER_WAKEUP {
            let may_read = self.may_read(index);
            let Some(client) = self.io.clients.get_mut(index) else { return };
            if !client.input.is_readable() || !may_read {
                return;
            }
            if client.stream.is_handshaking() && !self.shake_hands(index) {
                return;
            }
            let Some(client) = self.io.clients.get_mut(index) else { return };
            // A large request must not pass the queue for memory by arriving whole.
            let is_full =
                matches!(client.role, Role::Client) && self.io.settings.shares.are_requests_full(&self.io.memory);
            let room = if is_full { UNIT_BYTES } else { self.scratch.len() };
            // After a read that filled the buffer there is more data.
            match client.read(&mut self.scratch[..room], read > 0, &mut self.io.pool) {
                Ok(Read { count: 0, .. }) => {
                    client.input.on_drained();
                    client.state.ignore_input();
                    self.coordinator.close_when_answered(ClientId(index as u32), &mut self.io);
                    return;
                }
                Ok(Read { count, filled, in_scratch }) => {
                    // After a partial read the socket is empty, unless the other end has closed the connection: then
                    // read on to see this.
                    client.input.on_read(H::may_have_more(&mut client.adoption, filled));
                    client.received += count as u64;
                    self.stats.add(client.role.bytes_in(), count as u64);
                    match in_scratch {
                        Some(len) => self.handle_scratch(index, len),
                        None => self.handle_inbox(index),
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    client.input = SocketInput::Empty;
                    return;
                }
                // The datastore may be about to answer, and what it gives must be put back.
                Err(_) if self.coordinator.is_blocked(ClientId(index as u32)) => {
                    client.input = SocketInput::Ended;
                    client.state.ignore_input();
                    self.coordinator.close_when_answered(ClientId(index as u32), &mut self.io);
                    return;
                }
                Err(error) => {
                    self.log_lost(index, &error);
                    self.drop_client(index, Stat::client_err);
                    return;
                }
            }
        }
        self.io.queue_client(index);
    }

    /// Returns true if the client may be read. Otherwise it waits until it has fewer outstanding requests or
    /// replies, or until the node has memory for it.
    pub fn may_read(&mut self, index: usize) -> bool {
        let Some(client) = self.io.clients.get_mut(index) else { return false };
        if client.state.ignores_input() || client.state.is_held() {
            return false;
        }
        let outstanding = self.coordinator.outstanding(ClientId(index as u32));
        let has_too_many = match client.role {
            Role::Peer(_) => outstanding >= PEER_OUTSTANDING_MAX,
            Role::Client if outstanding >= self.settings.client_outstanding_max => true,
            // TCP does not slow down an adopted client, so its unread requests would pile up in the kernel.
            Role::Client if H::is_adopted(&client.adoption) => false,
            Role::Client => {
                client.intake.bytes(outstanding) >= self.coordinator.intake_bytes_max()
                    || client.input.is_readable()
                        && client.account.must_reserve(client.inbox.len())
                        && !self.try_reserve(index)
            }
        };
        let client = &mut self.io.clients[index];
        if client.outbox.len() > WAITING_BYTES_MAX
            && !client.input.is_readable()
            && self.io.memory.reply_bytes.get() > self.io.settings.shares.requests
        {
            // The client is not stuck in a write, so it can wait like one that reads slowly.
            client.state.on_written(self.io.now);
        }
        let limit = client.state.check_limits(client.outbox.len(), has_too_many, self.io.now);
        if limit == Some(ReadLimit::UnreadReplies) && client.lists.insert(WorkList::UnreadReplies) {
            self.unread.push(index);
        }
        limit.is_none()
    }

    fn handle_scratch(&mut self, index: usize, count: usize) {
        let scratch = std::mem::take(&mut self.scratch);
        let done = self.handle(index, &scratch[..count]);
        if let Some(client) = self.io.clients.get_mut(index) {
            match done < count {
                true => client.inbox.push(&scratch[done..count], &mut self.io.pool),
                false => client.inbox.settle(&mut self.io.pool),
            }
        }
        self.note_sizes(index);
        self.scratch = scratch;
    }

    pub fn handle_inbox(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        let mut inbox = std::mem::take(&mut client.inbox);
        if inbox.len() >= client.need {
            let done = self.handle(index, inbox.bytes());
            inbox.advance(done);
        }
        inbox.settle(&mut self.io.pool);
        if let Some(client) = self.io.clients.get_mut(index) {
            client.inbox = inbox;
        }
        self.note_sizes(index);
    }

    /// Processes every complete request in `bytes` and returns their length.
    fn handle(&mut self, index: usize, bytes: &[u8]) -> usize {
        let Some(client) = self.io.clients.get_mut(index) else { return 0 };
        if let Role::Peer(peer) = &client.role
            && !peer.is_delegated
        {
            let done = self.handle_peer(index, bytes);
            // The bytes behind a delegation belong to a client. They must be handled before the end of the connection is read.
            return match self.peer_mut(index).is_some_and(|peer| peer.is_delegated) {
                true => done + self.handle(index, &bytes[done..]),
                false => done,
            };
        }
        let id = ClientId(index as u32);
        let Some(mut decoder) = client.decoder.take() else { return 0 };
        self.coordinator.follow_default_level(id);
        let outstanding = self.coordinator.outstanding(id);
        client.is_quiet = outstanding == 0;
        let queued = self.coordinator.transaction_bytes(id);
        let (mut requests, mut command) = (0, None);
        let (hits_before, mut may_defer) =
            (self.stats.get(Stat::hot_key_hits), !client.lists.contains(WorkList::Flush));
        let mut done = 0;
        let requests_before = self.stats.get(Stat::client_requests);
        // An attempt at a series costs time, so a pipeline gets few that fail.
        let (mut need, mut attempts) = (0, 2);
        while done < bytes.len() {
            // The connection is being closed, so further requests are ignored.
            if done > 0 && self.io.clients.get(index).is_none_or(|client| client.state.ignores_input()) {
                done = bytes.len();
                break;
            }
            match decoder.decode(&bytes[done..], self.limits_of(id)) {
                Decoded::Request { consumed, request } => {
                    if attempts > 0 && done + consumed < bytes.len() {
                        let (limits, now) = (&self.settings.limits, self.io.now);
                        if let Some(series) =
                            self.coordinator.on_pipeline(id, &bytes[done..], limits, now, &mut self.io)
                        {
                            self.stats.add(Stat::client_requests, series.requests as u64);
                            (requests, command) = (requests + series.requests, Some(series.last));
                            (done, may_defer) = (done + series.bytes, false);
                            continue;
                        }
                        attempts -= 1;
                    }
                    (requests, command) = (requests + 1, Some(request.command));
                    may_defer &= request.command.fast && matches!(request.command.routing, Routing::Normal);
                    self.io.trace = self.stats.trace_client(|| self.io.epoch_micros());
                    let taken = self.coordinator.on_request(id, &request, self.io.now, &mut self.io);
                    self.io.trace = None;
                    self.stats.add(Stat::client_requests, u64::from(taken != Admission::RetryLater));
                    match taken {
                        Admission::Accepted => done += consumed,
                        Admission::Hold => {
                            done += consumed;
                            // If it was answered immediately, it was resumed before it was held.
                            if self.coordinator.outstanding(id) > 0 {
                                self.hold(index);
                                break;
                            }
                        }
                        Admission::RetryLater => {
                            self.hold(index);
                            break;
                        }
                    }
                }
                Decoded::Refused { consumed, error } => {
                    self.stats.bump(Stat::client_requests);
                    self.stats.bump(Stat::client_refused_commands);
                    self.coordinator.on_refused(id, &error, &mut self.io);
                    done += consumed;
                }
                Decoded::Skip { consumed } => {
                    done += consumed;
                    command = None;
                }
                Decoded::Incomplete { need: bytes_needed } => {
                    need = bytes_needed;
                    break;
                }
                Decoded::Broken { error } => {
                    self.stats.bump(Stat::client_requests);
                    self.stats.bump(Stat::client_protocol_errors);
                    self.coordinator.on_refused(id, &error, &mut self.io);
                    self.coordinator.close_when_answered(id, &mut self.io);
                    if let Some(client) = self.io.clients.get_mut(index) {
                        client.closes_as = Stat::client_err;
                        if binary::is_refusal(&error) {
                            let from = client.stream.peer_name();
                            self.io.limited_log.handshake_failed("client", &from, &binary::REASON, self.io.now);
                        } else if is_of_a_limit(&error) {
                            self.io.limited_log.request_too_large(&client.stream.peer_name(), &error, self.io.now);
                        }
                    }
                    done = bytes.len();
                }
            }
        }
        if let Some(client) = self.io.clients.get_mut(index) {
            client.decoder = Some(decoder);
            client.need = need;
            if done > 0 {
                client.account.reserved = 0;
            }
            // EXEC starts the commands of earlier reads, too.
            let started = (done + queued).saturating_sub(self.coordinator.transaction_bytes(id));
            client.intake.add(started, outstanding, self.coordinator.outstanding(id));
            client.is_proven |= requests > 0;
        }
        if may_defer && self.stats.get(Stat::hot_key_hits) > hits_before && self.coordinator.outstanding(id) > 0 {
            self.defer_flush(index);
        }
        self.stats.record(Histogram::client_out_queue, self.coordinator.outstanding(id) as u64);
        let taken = self.stats.get(Stat::client_requests) - requests_before;
        self.coordinator.note_traffic(id, Totals { bytes_in: done as u64, bytes_out: 0, requests: taken });
        let read =
            HandledRead { bytes, taken, depth: outstanding + requests, last: command, is_whole: done == bytes.len() };
        H::note_read(self, index, &read);
        done
    }

    /// Leaves replies from memory in the buffer until the next reply of their pipeline: a second write costs more than they have saved.
    fn defer_flush(&mut self, index: usize) {
        if let Some(client) = self.io.clients.get_mut(index).filter(|client| !H::has_flow(&client.adoption))
            && self.io.dirty_clients.pop_if(|last| *last == index).is_some()
        {
            client.lists.remove(WorkList::Flush);
        }
    }

    /// Clients without a password yet may only send small requests.
    fn limits_of(&self, client: ClientId) -> &Limits {
        const SMALL: Limits = Limits::UNAUTHENTICATED;
        if self.coordinator.is_unauthenticated(client) { &SMALL } else { &self.settings.limits }
    }

    fn hold(&mut self, index: usize) {
        if let Some(client) = self.io.clients.get_mut(index) {
            client.state.hold();
        }
    }

    /// Continues with clients that had to wait or had more data than allowed in one wake-up.
    pub(super) fn continue_clients(&mut self) {
        let queued = std::mem::take(&mut self.io.queued_clients);
        for &index in &queued {
            if let Some(client) = self.io.clients.get_mut(index) {
                client.lists.remove(WorkList::Serve);
                self.serve(index);
            }
        }
        // New entries wait for the next round.
        let mut queued = queued;
        queued.clear();
        queued.append(&mut self.io.queued_clients);
        self.io.queued_clients = queued;
    }

    pub fn drop_client(&mut self, index: usize, why: Stat) {
        H::forget_adoption(self, index);
        if why == Stat::client_err {
            self.coordinator.give_back(ClientId(index as u32), self.io.now, &mut self.io);
        }
        let mut unanswered = self.io.close_private(index);
        unanswered.extend(self.io.close_replica(index));
        let Some(mut client) = self.io.clients.try_remove(index) else { return };
        H::deregister(&self.io.registry, &mut client.stream);
        client.account.set(0, 0, &self.io.memory);
        client.outbox.clear(&mut self.io.pool);
        client.inbox.clear();
        client.inbox.settle(&mut self.io.pool);
        self.coordinator.disconnect(ClientId(index as u32));
        self.fail_all(unanswered);
        match client.role {
            Role::Client => {
                self.control.clients.release_client();
                self.stats.bump(why);
                self.stats.sub(Stat::client_connections, 1);
                self.stats.sub(Stat::client_connections_encrypted, client.stream.is_encrypted().into());
            }
            Role::Peer(peer) => self.on_peer_gone(*peer, why),
        }
    }

    pub(super) fn flush_client(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        client.lists.remove(WorkList::Flush);
        self.stats.bump(Stat::client_flushes);
        let (has_flow, has_shortcut) = (H::has_flow(&client.adoption), H::has_shortcut(&client.adoption));
        let must_wait = (has_flow || has_shortcut) && H::output_must_wait(self, index);
        let is_kernels = has_flow && !must_wait && H::before_flush(self, index);
        let Some(client) = self.io.clients.get_mut(index) else { return };
        let queued = client.outbox.len();
        let flushed = match is_kernels {
            _ if must_wait => Ok(false),
            true => H::flush_held(client, &self.io.registry, &mut self.io.pool),
            false => client.flush(&self.io.registry, &mut self.io.pool),
        };
        let written = queued - client.outbox.len();
        if written > 0 {
            client.state.on_written(self.io.now);
        }
        let bytes_out = client.outbox.take_written();
        client.sent += bytes_out;
        self.stats.add(client.role.bytes_out(), bytes_out);
        self.coordinator.note_traffic(ClientId(index as u32), Totals { bytes_out, ..Totals::default() });
        let is_retried = H::note_written(self, index, written);
        self.note_sizes(index);
        let Some(client) = self.io.clients.get_mut(index) else { return };
        if let Ok(true) = flushed {
            self.coordinator.has_sent_all(ClientId(index as u32));
        }
        match flushed {
            Ok(true) if client.state.is_closing() => {
                let _ = client.stream.shutdown_write();
                if self.coordinator.awaits_receipt(ClientId(index as u32)) {
                    return self.await_receipt(index);
                }
                let why = client.closes_as;
                self.drop_client(index, why);
            }
            Ok(all) => {
                let was_over_limit = client.state.is_over_limit();
                if all && is_kernels {
                    H::confirm_replies(self, index);
                } else if all && H::has_flow(&client.adoption) {
                    H::after_flush(self, index);
                }
                if was_over_limit && self.may_read(index) {
                    self.io.queue_client(index);
                }
            }
            Err(error) if is_retried && error.kind() == io::ErrorKind::OutOfMemory => {}
            Err(error) => {
                tracing::debug!(%error, "client lost");
                self.drop_client(index, Stat::client_err);
            }
        }
    }

    /// Closes these clients after the replies that fit into their sockets, since they may have stopped reading.
    pub fn close_clients(&mut self, ids: &[u64]) {
        for ClientId(number) in self.coordinator.close_clients(ids, &mut self.io) {
            let index = number as usize;
            self.flush_client(index);
            if self.io.clients.get(index).is_some_and(|client| client.state.receipt_until().is_none()) {
                self.drop_client(index, Stat::client_eof);
            }
        }
    }
}
