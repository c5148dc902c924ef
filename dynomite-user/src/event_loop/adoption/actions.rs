//! Executes the actions of `fastpath::adoption`: dials, adopts, relays and releases.

use std::os::fd::AsFd;

use dynomite_base::Stat;
use dynomite_fastpath::adoption::{Action, AdoptionEvent};
use dynomite_fastpath::{AdoptError, Released};
use dynomite_protocol::codec::question;
use dynomite_protocol::resp::encode;
use dynomite_proxy::connection::backpressure::WAITING_BYTES_MAX;
use dynomite_proxy::connection::perform;
use dynomite_proxy::connection::transport::PollToken;
use dynomite_proxy::coordinator::ClientId;
use easy_ext::ext;
use mio::Interest;

use super::Worker;
use super::local::Locality;
use crate::event_loop::Client;
use crate::event_loop::adoption::Adopt as _;
use crate::event_loop::adoption::given_up::FailedFlows as _;
use crate::event_loop::adoption::local::LocalRoute as _;
use crate::event_loop::adoption::shortcuts::ClientShortcuts as _;
use crate::event_loop::transport::mio_token;

#[ext(FlowActions)]
pub(in crate::event_loop) impl Worker {
    /// Executes an action. Returns true if the kernel must be notified after everything is written.
    fn act(&mut self, index: usize, action: Action) -> bool {
        match action {
            Action::Nothing | Action::Wait => {}
            Action::Open => return true,
            Action::Dial => {
                let event = self.dial_flow(index);
                self.step(index, event);
            }
            Action::Adopt => return self.adopt(index),
            Action::Shut => {
                if let Some(flow) = self.flow(index) {
                    flow.shut();
                }
            }
            Action::Release => self.release(index),
            Action::Drop => self.drop_flow(index),
            Action::Handle => {
                let has_input = |client: &Client| !client.inbox.is_empty() && !client.state.is_held();
                if self.io.clients.get(index).is_some_and(has_input) {
                    self.handle_inbox(index);
                }
            }
            Action::Serve => self.serve_again(index),
            Action::Relay => self.relay(index),
            Action::EndRelay => {
                if let Some(flow) = self.flow(index) {
                    flow.relayed();
                }
                if let Some(fast) = &self.fast_path {
                    fast.handle.path().counts().relayed();
                }
                self.serve_again(index);
            }
            Action::DropOverlap { bytes } => {
                tracing::debug!(bytes, "a segment overlapped");
                if let Some(client) = self.io.clients.get_mut(index) {
                    client.inbox.drop_newest(bytes as usize);
                }
                return self.act(index, Action::Handle);
            }
            Action::GiveUp(why) => self.give_up(index, why),
            Action::Answer => self.answer_owed(index),
            Action::Reset { why, when_delivered } => self.reset_client(index, why, when_delivered),
            Action::Unpoll => self.unpoll(index),
        }
        false
    }

    /// Dials a datastore connection for a client that fits.
    fn dial_flow(&mut self, index: usize) -> AdoptionEvent {
        let (Some(fast), Some(client)) = (&mut self.fast_path, self.io.clients.get_mut(index)) else {
            return AdoptionEvent::Refused;
        };
        let Ok(access) = self.coordinator.kernel_access(ClientId(index as u32)) else { return AdoptionEvent::Refused };
        let select = (!access.database.is_first()).then(|| self.settings.io.databases.select(access.database));
        let mut greetings: Vec<&[u8]> = self.settings.io.greeting.iter().map(Vec::as_slice).collect();
        greetings.extend(select.as_deref());
        if access.version == encode::Version::Resp3 {
            greetings.push(perform::HELLO_3);
        }
        // The datastore may yet reject an established connection. This request is answered once it is accepted.
        greetings.push(question(self.settings.protocol).0);
        let path = fast.handle.path();
        let taken = self.control.clients.count() as u64 + u64::from(path.flows_now());
        let dialled = match path.descriptors().are_few(taken) {
            true => Err(AdoptError::Descriptors),
            false => fast.handle.dial(&greetings),
        };
        let flow = dialled.and_then(|mut flow| {
            let interest = Interest::READABLE | Interest::WRITABLE;
            let token = mio_token(PollToken::Kernel(index));
            self.io.registry.register(flow.source(), token, interest).map_err(AdoptError::System)?;
            Ok(flow)
        });
        match flow {
            Ok(flow) => {
                fast.slots.insert(flow.slot(), index);
                client.adoption.flow = Some(Box::new(flow));
                AdoptionEvent::Dialled
            }
            Err(error) => self.refuse(&error),
        }
    }

    fn refuse(&self, error: &AdoptError) -> AdoptionEvent {
        tracing::debug!(%error, "a client stays with the daemon");
        if let Some(fast) = &self.fast_path {
            fast.handle.path().counts().refused();
        }
        AdoptionEvent::Refused
    }

    fn adopt(&mut self, index: usize) -> bool {
        if !self.close_shortcut(index) {
            return self.step(index, AdoptionEvent::NotSilent);
        }
        let Some(client) = self.io.clients.get_mut(index) else { return false };
        let Some(flow) = &mut client.adoption.flow else { return false };
        let event = match flow.adopt(client.stream.as_fd(), client.received) {
            Ok(()) => {
                if let Locality::Local(end) = client.adoption.locality {
                    flow.add_client_end(end, client.adoption.state.session());
                    self.claim_hot_table();
                }
                self.step(index, AdoptionEvent::Adopted);
                AdoptionEvent::Replying { has_reply: true }
            }
            Err(AdoptError::Busy) => AdoptionEvent::NotSilent,
            Err(AdoptError::Torn) => AdoptionEvent::Torn,
            Err(error) => self.refuse(&error),
        };
        self.step(index, event)
    }

    fn release(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        let Some(flow) = &mut client.adoption.flow else { return };
        match flow.release(client.stream.as_fd()) {
            Released::Yes => {
                // TCP counts what went to the datastore, too.
                client.received += flow.view().routed;
                if let Some(fast) = &self.fast_path {
                    client.adoption.finish_leaving(fast.handle.path());
                }
                self.step(index, AdoptionEvent::Released);
            }
            // The kernel continues to pass everything. Unread data is the reason, and will be read soon; otherwise the
            // next check tries again.
            Released::NotYet => {}
            Released::Torn => _ = self.step(index, AdoptionEvent::Torn),
        }
    }

    /// Takes the flow away from a client, whose socket is an ordinary one or about to be closed.
    fn drop_flow(&mut self, index: usize) {
        let (Some(fast), Some(client)) = (&mut self.fast_path, self.io.clients.get_mut(index)) else { return };
        let Some(mut flow) = client.adoption.flow.take() else { return };
        fast.slots.remove(&flow.slot());
        let _ = self.io.registry.deregister(flow.source());
        if let Err(error) = client.watch_by_kernel(false, &self.io.registry) {
            tracing::warn!(%error, "a client cannot be polled any more and is closed");
            client.state.close();
        }
        client.input.expect_data();
        drop(flow);
        // Requests that it held back are looked at again.
        self.io.queue_client(index);
    }

    /// The client is about to be dropped.
    fn forget_adoption(&mut self, index: usize) {
        self.drop_flow(index);
        self.drop_shortcut(index);
        let (Some(fast), Some(client)) = (&mut self.fast_path, self.io.clients.get_mut(index)) else { return };
        if std::mem::replace(&mut client.adoption.is_waiting, false) {
            fast.busy.end();
        }
    }

    /// Reads the client again at the end of this wake-up, and writes the replies that are ready.
    fn serve_again(&mut self, index: usize) {
        self.poll(index);
        self.io.mark_client(index);
        self.io.queue_client(index);
    }

    /// Relays the datastore's reply, as fast as the client reads it.
    fn relay(&mut self, index: usize) {
        // A reply that arrives after this look must not be relayed unseen. It causes an event of its own.
        let Some(is_refused) = self.is_refused_read(index) else { return };
        if is_refused {
            return self.lose_flow(index, "the datastore refuses a read, which another replica answers");
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        let (mut relayed, mut failure) = (None, None);
        while let Some(client) = self.io.clients.get_mut(index)
            && relayed != Some(true)
            && client.outbox.len() <= WAITING_BYTES_MAX
            && let Some(flow) = client.adoption.flow.as_mut().filter(|_| client.adoption.state.reads_relay())
        {
            match flow.relay(&mut scratch) {
                Ok(Some((count, is_end))) => {
                    // The kernel has counted the reply, and cannot count its bytes. (Long replies are those of reads.)
                    self.stats.add(Stat::read_response_bytes, count as u64);
                    self.stats.add(Stat::datastore_bytes_in, count as u64);
                    client.outbox.push(&scratch[..count], &mut self.io.pool);
                    relayed = Some(is_end);
                }
                Ok(None) => break,
                Err(error) => {
                    failure = Some(error);
                    break;
                }
            }
        }
        self.scratch = scratch;
        if let Some(is_end) = relayed {
            self.io.mark_client(index);
            self.step(index, AdoptionEvent::Relayed { is_end });
        }
        if let Some(error) = failure {
            self.lose_flow(index, &error.to_string());
        }
    }

    /// If the kernel has passed data of a client, its socket is polled from now on.
    fn poll(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        if !client.adoption.flow.as_ref().is_some_and(|flow| flow.has_unread()) {
            return;
        }
        client.input.expect_data();
        let is_polled = client.watch_by_kernel(false, &self.io.registry).is_ok();
        if let Some(flow) = self.flow(index) {
            flow.polls(is_polled);
        }
    }

    /// The kernel answers an adopted client, so let it say when there is something for the daemon.
    fn unpoll(&mut self, index: usize) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        let Some(flow) = &client.adoption.flow else { return };
        flow.polls(false);
        let is_polled = client.watch_by_kernel(true, &self.io.registry).is_err();
        let Some(flow) = &client.adoption.flow else { return };
        flow.polls(is_polled);
        // Segments that came before the kernel knew.
        if flow.has_unread() {
            client.input.expect_data();
            self.io.queue_client(index);
        }
    }
}
