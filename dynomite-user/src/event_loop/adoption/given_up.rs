//! Flows that cannot go on: the datastore connection of one is lost, hangs, or had a reply that is incomplete.
//! Owns: what the client gets instead of the reply that it waits for. Knows nothing of: when a flow is given up.

use std::os::fd::AsFd;
use std::time::Duration;

use dynomite_base::Stat;
use dynomite_fastpath::adoption::{AdoptionEvent, GiveUp};
use dynomite_fastpath::{Flow, Reset};
use dynomite_protocol::{Decoded, Decoder, Fault, Kind, Refusal, kernel_commands, write_error};
use dynomite_proxy::coordinator::ClientId;
use easy_ext::ext;
use socket2::SockRef;

use super::Worker;
use crate::event_loop::adoption::Adopt as _;
use crate::event_loop::adoption::actions::FlowActions as _;

#[ext(FailedFlows)]
pub(in crate::event_loop) impl Worker {
    /// A flow's datastore connection can no longer be used.
    fn lose_flow(&mut self, index: usize, why: &str) {
        let Some(client) = self.io.clients.get(index) else { return };
        // The datastore gives up a connection whose client is gone.
        if Flow::is_dead(client.stream.as_fd()) {
            return self.drop_client(index, Stat::client_err);
        }
        self.io.limited_log.flow_lost(&why, self.io.now);
        if !client.adoption.is_adopted()
            && let Some(fast) = &self.fast_path
        {
            fast.handle.path().counts().refused();
        }
        self.step(index, AdoptionEvent::Lost);
    }

    /// The daemon must answer the client's outstanding request.
    fn give_up(&mut self, index: usize, why: GiveUp) {
        if matches!(why, GiveUp::Stalled | GiveUp::Late) {
            self.coordinator.avoid_own_datastore(self.io.now);
        }
        if why == GiveUp::Stalled && self.repeatable_request(index).is_none() {
            // No other replica can be asked, but this one may still answer.
            return;
        }
        let Some(fast) = &self.fast_path else { return };
        match why {
            GiveUp::Lost => {}
            GiveUp::Stalled => self.io.limited_log.flow_lost(&"the datastore does not answer any client", self.io.now),
            GiveUp::Late | GiveUp::LostByKernel => {
                fast.handle.path().counts().tripped();
                self.stats.bump(Stat::server_timedout);
                self.io.limited_log.flow_lost(&"it does not answer in time", self.io.now);
            }
        }
        if why == GiveUp::LostByKernel {
            fast.handle.path().distrust_route(self.io.now);
        }
        let Some(client) = self.io.clients.get_mut(index) else { return };
        let Some(flow) = &mut client.adoption.flow else { return };
        let owed = flow.give_up(client.stream.as_fd());
        self.step(index, AdoptionEvent::GivenUp(owed));
    }

    /// Answers the one request that the kernel has sent and the datastore has not answered.
    fn answer_owed(&mut self, index: usize) {
        let request = self.repeatable_request(index);
        let Some(client) = self.io.clients.get_mut(index) else { return };
        match request {
            // As if it had come now: nothing that the client has sent after it was handled.
            Some(request) => {
                client.inbox.push_front(&request, &mut self.io.pool);
                client.need = 0;
            }
            None => {
                self.stats.bump(Stat::server_dropped_requests);
                let mut error = Vec::new();
                write_error(self.settings.protocol, Fault::DatastoreUnavailable.text(), &mut error);
                client.push(&error, &mut self.io.pool);
            }
        }
        self.serve_again(index);
    }

    /// Returns true if the reply that is to be relayed is an error about the datastore's state (BUSY, LOADING), and another replica may
    /// answer the request. `None`: no reply has arrived.
    fn is_refused_read(&self, index: usize) -> Option<bool> {
        let mut space = [0; 32];
        let head = self.io.clients.get(index)?.adoption.flow.as_ref()?.peek_reply(&mut space)?;
        Some(Refusal::of(head).is_some() && self.repeatable_request(index).is_some())
    }

    /// The same request, if another replica may answer it. Only its beginning is known, so `None` if it is longer.
    fn repeatable_request(&self, index: usize) -> Option<Vec<u8>> {
        self.coordinator.asks_others_after()?;
        let flow = self.io.clients.get(index)?.adoption.flow.as_ref()?;
        if self.is_write(flow.last_command()) {
            return None;
        }
        let beginning = flow.request()?;
        match Decoder::new(self.settings.protocol).decode(&beginning, &self.settings.limits) {
            Decoded::Request { consumed, .. } => Some(beginning[..consumed].to_vec()),
            _ => None,
        }
    }

    /// Is the command with this `CommandRow::number` a write?
    fn is_write(&self, number: u32) -> bool {
        kernel_commands(self.settings.protocol).any(|(at, command)| at == number && command.kind == Kind::Write)
    }

    /// Resets the connection, so that the client notices the failure. `when_delivered`: only after it has received
    /// every reply.
    fn reset_client(&mut self, index: usize, why: Reset, when_delivered: bool) {
        let is_answered = self.coordinator.outstanding(ClientId(index as u32)) == 0;
        let (Some(fast), Some(client)) = (&self.fast_path, self.io.clients.get_mut(index)) else { return };
        let Some(flow) = &mut client.adoption.flow else { return };
        // The reset would overtake a reply.
        if when_delivered && !(is_answered && client.outbox.is_empty() && flow.is_delivered(client.stream.as_fd())) {
            return;
        }
        self.io.limited_log.client_reset(&why, self.io.now);
        tracing::debug!(%why, "a client's connection is reset: {}", flow.view());
        fast.handle.path().counts().reset(why);
        let _ = SockRef::from(&client.stream).set_linger(Some(Duration::ZERO));
        self.drop_client(index, Stat::client_err);
    }
}
