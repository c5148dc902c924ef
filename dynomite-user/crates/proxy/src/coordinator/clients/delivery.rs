//! Passes the final reply of a ticket to its receiver, in the form that the receiver expects.

use dynomite_base::{Moment, Stat};
use dynomite_protocol::resp::{info, resp3};
use dynomite_protocol::{Fault, Reply, write_error};
use dynomite_state::DatastoreFault;

use crate::coordinator::Coordinator;
use crate::coordinator::clients::{ClientPhase, Requester, client_mut};
use crate::coordinator::effects::Effects;
use crate::coordinator::run::explain::CAUSE;
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{ReplyTo, ReplyTransform};

impl Coordinator {
    /// Closes the ticket and delivers the reply.
    pub(crate) fn close(&mut self, ticket: Ticket, reply: Reply<'_>, now: Moment, effects: &mut impl Effects) {
        if let Some(entry) = self.flight.tickets.close(ticket) {
            self.deliver(entry.reply_to, entry.transform, entry.started, reply, now, effects);
        }
    }

    pub(crate) fn deliver(
        &mut self,
        reply_to: ReplyTo,
        transform: ReplyTransform,
        started: Moment,
        reply: Reply<'_>,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let position = match reply_to {
            ReplyTo::Client(position) => position,
            ReplyTo::Fragment { parent, number } => return self.on_fragment(parent, number, reply, now, effects),
            ReplyTo::Clock(peer) => return self.on_clock(peer, reply, started, now),
            ReplyTo::Scripts(search) => return self.on_scripts(search, reply, now, effects),
            ReplyTo::Nobody | ReplyTo::Unasked(_) => return,
        };
        let Some(client) = client_mut(&mut self.clients, position.client) else { return };
        let micros = now.micros_since(started);
        let requester = (position.client, client.requester);
        if let Some(info) = client.reply_queue.info(position) {
            info.answered(requester, micros, &reply, &self.stats, &*effects);
        }
        if client.turn.awaits(position) {
            self.turns.on_reply(std::mem::take(&mut client.turn), now.since(started), reply.is_error, now);
        }
        if client.requester != Requester::Client {
            self.stats.add(Stat::peer_forward_error, u64::from(reply.is_error));
        }
        match transform {
            ReplyTransform::AsIs => client.reply_queue.settle(position, reply.frame, &mut self.buffers, effects),
            ReplyTransform::Quiet(quiet_mode) if quiet_mode.hides(reply.frame) => {
                client.reply_queue.settle(position, b"", &mut self.buffers, effects);
            }
            ReplyTransform::Quiet(_) => client.reply_queue.settle(position, reply.frame, &mut self.buffers, effects),
            ReplyTransform::Info { is_cluster, with_node } => {
                let mut converted = self.buffers.empty();
                match info::text_of(reply.frame) {
                    Some(text) => {
                        let node = self.control.console.info();
                        let text = info::as_served(text, is_cluster, self.settings.databases);
                        let text = info::merge(&text, (&node.clients, &node.own), with_node.then_some(&node.node));
                        client.session.write_text(&text, &mut converted);
                    }
                    None => converted.extend_from_slice(reply.frame),
                }
                client.reply_queue.settle(position, &converted, &mut self.buffers, effects);
                self.buffers.keep(converted);
            }
            ReplyTransform::Resp3(shape) => {
                let mut converted = self.buffers.empty();
                resp3::convert(shape, reply.frame, &mut converted);
                client.reply_queue.settle(position, &converted, &mut self.buffers, effects);
                self.buffers.keep(converted);
            }
        }
        if client.reply_queue.is_empty() && matches!(client.phase, ClientPhase::AwaitsReplies | ClientPhase::Blocked) {
            client.read_on();
            effects.resume(position.client);
        }
    }

    pub(crate) fn fail(&mut self, ticket: Ticket, fault: Fault, now: Moment, effects: &mut impl Effects) {
        let mut error = std::mem::take(&mut self.scratch);
        error.clear();
        self.write_fault(fault, &mut error);
        // `deliver` counts errors for peers.
        if !self.is_for_peer(ticket) {
            self.stats.bump(Stat::forward_error);
        }
        self.close(ticket, Reply { frame: &error, is_error: true }, now, effects);
        self.scratch = error;
    }

    /// A read that the log keeps from the datastore gets the cause, which the client's node passes on if no replica answers.
    pub(crate) fn write_fault(&self, fault: Fault, out: &mut Vec<u8>) {
        let is_by_log = fault == Fault::State && self.control.datastore.has(DatastoreFault::Log);
        match is_by_log.then(|| self.control.replication.mode.impairment()).flatten() {
            Some(cause) => write_error(self.settings.protocol, &format!("{}{CAUSE}{cause}", fault.text()), out),
            None => write_error(self.settings.protocol, fault.text(), out),
        }
    }

    fn is_for_peer(&self, ticket: Ticket) -> bool {
        let Some(ReplyTo::Client(position)) = self.flight.tickets.get(ticket).map(|entry| entry.reply_to) else {
            return false;
        };
        let state = self.clients.get(position.client.0 as usize).and_then(Option::as_ref);
        state.is_some_and(|state| state.requester != Requester::Client)
    }
}
