//! Events of datastore connections: passes replies to the coordinator, and fails the outstanding requests of a lost
//! connection. `peer_client` does the same for peers.

use core::net::SocketAddr;
use std::io;

use dynomite_base::{Address, Stat};
use dynomite_protocol::resp::replay;
use dynomite_protocol::{Expect, Fault, Reply, ReplyScanner, Scanned, reply_too_large};

use super::buffer::Inbox;
use super::datastore::{Datastore, ReplyOf, SentToDatastore};
use super::lifecycle::LinkEnd;
use super::link::LinkProgress;
use super::silence::datastore_time_limit;
use super::transport::Readiness;
use super::uncommitted::AfterRead;
use super::worker::{Host, Worker};
use crate::coordinator::Effects as _;
use crate::coordinator::clients::series_replies::Collected;

impl<H: Host> Worker<H> {
    pub(super) fn on_datastore(&mut self, index: usize, event: Readiness) {
        let Some(datastore) = self.io.datastores.get_mut(index) else { return };
        match datastore.link.on_event(&self.io.registry, self.io.now) {
            LinkProgress::Lost => {
                self.io.note_failure(index);
                return self.lose_datastore(index, Stat::server_err);
            }
            LinkProgress::Connected => {
                self.stats.bump(Stat::datastore_connects);
                self.stats.bump(Stat::datastore_connections);
                self.io.mark_datastore(index);
            }
            LinkProgress::Same => {}
        }
        if event.is_writable {
            self.io.mark_datastore(index);
        }
        if event.is_readable || event.is_read_closed || event.is_error {
            self.read_datastore(index, event.is_read_closed || event.is_error);
        }
    }

    fn read_datastore(&mut self, index: usize, closed: bool) {
        loop {
            let Some(datastore) = self.io.datastores.get_mut(index) else { return };
            if let Some(held) = &mut datastore.held {
                held.is_closed |= closed;
                return;
            }
            let read = datastore.link.read(datastore.need, &mut self.io.pool);
            if let Ok(Some((count, _))) = read {
                self.stats.add(Stat::datastore_bytes_in, count as u64);
            }
            if datastore.owner.is_some() && !datastore.link.inbox.is_empty() {
                let has_more = matches!(read, Ok(Some((_, true))));
                match self.hold_uncommitted(index, has_more, closed || read.is_err()) {
                    AfterRead::ReadMore => continue,
                    AfterRead::Stop => return,
                    // The last read of a series has found nothing.
                    AfterRead::PassOn if !matches!(read, Ok(Some(_))) && !self.handle_replies(index) => {
                        return self.lose_datastore(index, Stat::server_err);
                    }
                    AfterRead::PassOn => {}
                }
            }
            match read {
                // The end of the connection is reported only once.
                Ok(None) if closed => return self.datastore_closed(index),
                Ok(None) => return,
                Ok(Some((_, filled))) => {
                    if !self.handle_replies(index) {
                        return self.lose_datastore(index, Stat::server_err);
                    }
                    if !filled && !closed {
                        return;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return self.datastore_closed(index),
                Err(error) => {
                    self.io.log_datastore_lost(index, &error);
                    return self.lose_datastore(index, Stat::server_err);
                }
            }
        }
    }

    /// Passes on the bytes that have waited, and reads those behind them.
    pub(super) fn continue_reading(&mut self, index: usize, closed: bool) {
        if self.handle_replies(index) {
            self.read_datastore(index, closed);
        } else {
            self.lose_datastore(index, Stat::server_err);
        }
    }

    fn datastore_closed(&mut self, index: usize) {
        if self.io.datastores.get(index).is_some_and(|datastore| datastore.end_of_closed() == LinkEnd::Failed) {
            self.io.log_datastore_lost(index, &"it closed the connection");
        }
        self.lose_datastore(index, Stat::server_eof);
    }

    /// Passes on every complete reply in the inbox. Returns false if the data is invalid.
    fn handle_replies(&mut self, index: usize) -> bool {
        let Some(datastore) = self.io.datastores.get_mut(index) else { return true };
        if datastore.link.inbox.len() < datastore.need {
            return true;
        }
        let mut inbox: Inbox = std::mem::take(&mut datastore.link.inbox);
        let mut scanner = std::mem::replace(&mut datastore.scanner, ReplyScanner::new(self.settings.protocol));
        let bytes = inbox.bytes();
        let mut done = 0;
        let mut need = 0;
        let (mut sound, mut is_good) = (true, false);
        let bytes_max = self.settings.reply_bytes_max;
        let is_tracking = index == self.io.tracking();
        let mut collected = Collected::default();
        while done < bytes.len() {
            let datastore = &mut self.io.datastores[index];
            match Datastore::<H>::scan(&mut scanner, &datastore.sent, &bytes[done..]) {
                Scanned::Reply { len, is_error } => {
                    let Some(frame) = datastore.pair(&bytes[done..done + len]) else {
                        self.reject_replies(index, "its replies do not match the requests");
                        sound = false;
                        break;
                    };
                    let frame = &*frame;
                    done += len;
                    let whole = std::mem::take(&mut datastore.passed_over) + len;
                    self.stats.add(Stat::reply_too_large, u64::from(whole > bytes_max));
                    is_good |= !is_error;
                    if is_error && datastore.owner.is_none() {
                        datastore.note_refusal(frame);
                        datastore.may_be_loading |= !is_tracking && frame.starts_with(b"-LOADING");
                        if frame.starts_with(b"-NOAUTH") {
                            self.io.limited_log.refuses(&self.io.settings.datastore, frame, self.io.now);
                        }
                    }
                    let sent = match datastore.match_reply(frame) {
                        ReplyOf::Request(sent) => sent,
                        ReplyOf::Part => continue,
                        ReplyOf::Nothing => {
                            if is_tracking {
                                self.coordinator.on_tracking_push(frame);
                                continue;
                            }
                            // A message for the owner of a private connection. It must not be dropped silently.
                            if whole > bytes_max {
                                sound = false;
                                break;
                            }
                            if let Some(owner) = datastore.owner {
                                self.coordinator.on_push(owner, frame, self.io.now, &mut self.io);
                            }
                            continue;
                        }
                    };
                    let speaks_resp3 = datastore.speaks_resp3;
                    datastore.answered(sent, whole, self.io.now, &self.stats);
                    match sent.leg {
                        Some(leg) => {
                            let reply = match whole > bytes_max {
                                true => reply_too_large(self.settings.protocol),
                                false => Reply { frame, is_error },
                            };
                            if speaks_resp3 {
                                self.coordinator.expect_resp3(leg);
                            }
                            let received = Reply { frame: &bytes[done - len..done], is_error: reply.is_error };
                            if !self.coordinator.collect(&mut collected, leg, received, self.io.now, &mut self.io) {
                                self.coordinator.on_reply(leg, reply, self.io.now, &mut self.io);
                            }
                        }
                        None if is_error && !sent.may_fail => {
                            self.io.limited_log.refuses(&self.io.settings.datastore, frame, self.io.now);
                            sound = false;
                            break;
                        }
                        None if sent.expect == Expect::RunId => {
                            if !self.io.on_run_id(index, frame) {
                                sound = false;
                                break;
                            }
                        }
                        None if sent.may_fail && is_tracking => {
                            self.on_tracking_reply(Reply { frame, is_error });
                        }
                        None if sent.expect == Expect::Multi => self.io.refuses_transactions = is_error,
                        None if sent.expect == Expect::ConnectionId => {
                            if let (Some(owner), Some(id)) = (datastore.owner, replay::found(frame)) {
                                self.coordinator.on_connection_id(owner, self.io.replica_of(index), id);
                            }
                        }
                        None => datastore.on_greeted(frame),
                    }
                }
                Scanned::Incomplete { need: bytes_needed } if datastore.passed_over + bytes_needed > bytes_max => {
                    // The reply is too large. It is dropped as it arrives, because the connection is shared.
                    let passed = scanner.pass_over(&bytes[done..]);
                    done += passed;
                    datastore.passed_over += passed;
                    // A line without an end cannot be skipped.
                    if datastore.sent.is_empty() || bytes.len() - done > bytes_max {
                        self.io.log_datastore_lost(index, &"it sent a line longer than reply_bytes_max");
                        self.stats.bump(Stat::reply_too_large);
                        sound = false;
                    }
                    break;
                }
                Scanned::Incomplete { need: bytes_needed } => {
                    need = bytes_needed;
                    break;
                }
                Scanned::Broken => {
                    self.reject_replies(index, "it sent an invalid reply");
                    sound = false;
                    break;
                }
            }
        }
        self.coordinator.deliver_collected(&mut collected, self.io.now, &mut self.io);
        drop(collected);
        inbox.advance(done);
        let (mut is_news, mut over) = (false, None);
        if let Some(datastore) = self.io.datastores.get_mut(index) {
            if is_good && sound {
                is_news = datastore.link.proved();
            }
            datastore.link.inbox = inbox;
            datastore.link.shrink();
            datastore.update_gauges(&self.stats);
            datastore.scanner = scanner;
            datastore.need = need;
            over = datastore.owner.filter(|_| datastore.is_over());
        }
        if let Some(owner) = over.filter(|_| self.io.replica_of(index).is_some()) {
            self.io.drop_replica(owner);
            self.coordinator.on_replica_lost(owner);
            return true;
        }
        if let Some(owner) = over {
            // Requests that the client sent after its blocking command need a new connection.
            self.io.drop_private(owner);
            self.coordinator.on_private_lost(owner, self.io.now, &mut self.io);
            return true;
        }
        if is_news {
            self.io.log_datastore_recovered(index);
        }
        sound
    }

    fn reject_replies(&mut self, index: usize, why: &str) {
        self.stats.bump(Stat::datastore_protocol_errors);
        self.io.log_datastore_lost(index, &why);
    }

    /// Fails all outstanding requests of the connection. It is reconnected later.
    pub(super) fn lose_datastore(&mut self, index: usize, why: Stat) {
        let (fresh, is_replica) = (self.io.scanner(), self.io.replica_of(index).is_some());
        let Some(datastore) = self.io.datastores.get_mut(index) else { return };
        if let Some(owner) = datastore.owner.filter(|_| datastore.is_ending()) {
            if !is_replica || !self.coordinator.has_ended(owner) {
                // The client disconnected before the reply. As with a direct connection to the datastore, it gets none.
                return self.drop_client(owner.0 as usize, Stat::client_eof);
            }
            // The replica had nothing for a client that sends nothing more.
            let unanswered = self.io.close_replica(owner.0 as usize);
            self.coordinator.on_replica_lost(owner);
            for leg in unanswered.into_iter().filter_map(|sent| sent.leg) {
                let nothing = Reply { frame: b"*-1\r\n", is_error: false };
                self.coordinator.on_reply(leg, nothing, self.io.now, &mut self.io);
            }
            return;
        }
        let owner = datastore.owner;
        let is_tracking = index == self.io.tracking();
        if is_tracking {
            self.coordinator.on_tracking_lost(self.io.now);
        }
        if let Some(client) = owner.filter(|_| self.io.replica_of(index).is_some()) {
            // The client may go on waiting at another replica, on a new connection. This one must not take anything for it.
            self.io.datastores[index].link.forget_unsent();
            let unanswered = self.io.close_replica(client.0 as usize);
            self.coordinator.on_replica_lost(client);
            return self.fail_all(unanswered);
        }
        let Some(datastore) = self.io.datastores.get_mut(index) else { return };
        if datastore.link.life().is_connected() {
            self.stats.sub(Stat::datastore_connections, 1);
        }
        let end = if why == Stat::server_eof { datastore.end_of_closed() } else { LinkEnd::Failed };
        let unsent = match end {
            LinkEnd::Idle if owner.is_none() && !is_tracking => datastore.link.outbox.bytes().to_vec(),
            LinkEnd::Idle | LinkEnd::Failed => Vec::new(),
        };
        let sent = datastore.forget(fresh, &self.stats);
        datastore.link.break_off(end, &self.io.registry, self.io.now);
        if index == 0 && self.io.verifies_datastore() {
            self.io.ready_datastore(index);
        }
        self.report_health();
        self.stats.bump(why);
        if end == LinkEnd::Failed {
            self.stats.bump(Stat::server_ejects);
            self.stats.set(Stat::server_ejected_at, self.io.epoch_micros() / 1000);
        }
        if !unsent.is_empty() && self.io.ready_datastore(index) {
            self.io.datastores[index].ask_again(sent, &unsent, &mut self.io.pool);
            return self.io.mark_datastore(index);
        }
        self.fail_all(sent);
        if let Some(owner) = owner {
            self.coordinator.on_private_lost(owner, self.io.now, &mut self.io);
            // The next request of the client gets a new connection without a pause.
            self.io.drop_private(owner);
        }
    }

    /// Connects to the datastore's new address. The old one may still answer, as a replica that refuses writes, so connections
    /// to it are given up, those of single clients included.
    pub fn move_datastore(&mut self, address: SocketAddr) {
        self.io.settings.datastore = Address::Tcp(address);
        for index in 0..self.io.datastores.capacity() {
            let Some(datastore) = self.io.datastores.get_mut(index) else { continue };
            datastore.link.point_at(Address::Tcp(address));
            if !datastore.link.life().is_down() {
                self.lose_datastore(index, Stat::server_err);
            }
            if let Some(datastore) = self.io.datastores.get_mut(index) {
                datastore.link.retry_now(self.io.now);
            }
        }
    }

    /// Clients that wait at a replica (BLPOP), or watch keys there, leave it when another one executes commands first.
    pub(super) fn follow_leaders(&mut self) {
        // The new owner may have no link yet.
        if self.control.fence.is_switching() {
            return;
        }
        for index in 0..self.io.datastores.capacity() {
            let Some(client) = self.io.datastores.get(index).and_then(|datastore| datastore.owner) else { continue };
            let Some(replica) = self.io.replica_of(index) else {
                if self.coordinator.was_blocked_alone(client)
                    && !self.coordinator.withdraw_alone(client, self.io.now, &mut self.io)
                {
                    self.lose_datastore(index, Stat::server_err);
                }
                continue;
            };
            if !self.coordinator.must_leave(client, replica, &self.io) {
                continue;
            }
            let unanswered = self.io.close_replica(client.0 as usize);
            self.coordinator.on_replica_lost(client);
            for leg in unanswered.into_iter().filter_map(|sent| sent.leg) {
                self.coordinator.on_lost(leg, Fault::PeerNotConnected, self.io.now, &mut self.io);
            }
        }
    }

    /// Ends connection attempts that take too long, and connections that do not answer.
    pub(super) fn check_datastores(&mut self) {
        self.io.move_to_unix_socket();
        self.on_writes_settled(false);
        // A client that waits at a node which has left goes to the new owner after the switch.
        let is_switching = self.control.fence.is_switching();
        self.follow_leaders();
        let patience = datastore_time_limit(self.settings.timeout);
        for index in 0..self.io.datastores.capacity() {
            let Some(datastore) = self.io.datastores.get_mut(index) else { continue };
            let is_stuck = datastore.is_stuck(patience, self.io.now) || datastore.ignores_end(self.io.now);
            let hung = self.io.replica_of(index).is_some_and(|peer| self.coordinator.is_hung(peer));
            let is_stuck = is_stuck || hung || !is_switching && self.io.is_at_lost_peer(index);
            let Some(datastore) = self.io.datastores.get_mut(index) else { continue };
            let gave_up = datastore.link.give_up(&self.io.registry, self.io.now);
            if gave_up || is_stuck {
                match gave_up {
                    true => self.io.note_failure(index),
                    false => self.io.log_datastore_lost(index, &"it does not answer"),
                }
                self.stats.bump(Stat::server_timedout);
                self.lose_datastore(index, Stat::server_err);
            } else if datastore.wants_greeting(self.io.now) {
                self.io.greet_datastore(index);
            }
        }
    }

    pub(super) fn fail_all(&mut self, sent: impl IntoIterator<Item = SentToDatastore>) {
        for leg in sent.into_iter().filter_map(|sent| sent.leg) {
            self.stats.bump(Stat::server_dropped_requests);
            self.coordinator.on_lost(leg, Fault::DatastoreUnavailable, self.io.now, &mut self.io);
        }
    }
}
