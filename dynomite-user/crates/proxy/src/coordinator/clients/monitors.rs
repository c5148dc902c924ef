//! MONITOR: shows the requests of all clients of this node. The worker of a request makes its line, and every worker passes that to
//! its own monitors. While there is a monitor, no request is part of a series, and the kernel answers none.

use dynomite_base::Stat;
use dynomite_protocol::Request;
use dynomite_protocol::resp::monitor;

use crate::coordinator::clients::client_mut;
use crate::coordinator::{Admission, ClientId, Coordinator, Effects, Requester};

const NOT_PERMITTED: &str = "'monitor' is served by Dynomite to clients of the node's machine, to users with a password, \
                             and to all with allow_dangerous_commands";

impl Coordinator {
    pub(super) fn on_monitor(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        effects: &mut impl Effects,
    ) -> Admission {
        if !self.is_operator(client, effects) && !self.settings.route.allows_dangerous_commands {
            self.stats.bump(Stat::client_refused_commands);
            return self.refuse(client, request, NOT_PERMITTED, effects);
        }
        let Some(state) = client_mut(&mut self.clients, client) else { return Admission::Accepted };
        // No line may precede the reply.
        if !state.reply_queue.is_empty() {
            state.phase.await_replies();
            return Admission::RetryLater;
        }
        if !self.monitors.contains(&client) {
            state.activity.set_monitor(true);
            self.monitors.push(client);
            self.control.clients.add_monitor();
        }
        self.answer(client, b"+OK\r\n", effects);
        Admission::Accepted
    }

    pub(super) fn end_monitor(&mut self, client: ClientId) {
        if let Some(at) = self.monitors.iter().position(|monitor| *monitor == client) {
            self.monitors.swap_remove(at);
            client_mut(&mut self.clients, client).into_iter().for_each(|state| state.activity.set_monitor(false));
            self.control.clients.remove_monitor();
        }
    }

    /// Another process gets the node's new clients, so the monitors must connect again.
    pub fn close_monitors(&mut self, effects: &mut impl Effects) {
        self.monitors.clone().into_iter().for_each(|client| self.close_when_answered(client, effects));
    }

    /// Shows a request that the node has taken, unless its user may not send it.
    #[cold]
    pub(crate) fn show_to_monitors(&self, client: ClientId, request: &Request<'_>, effects: &impl Effects) {
        if let Some(Some(state)) = self.clients.get(client.0 as usize)
            && state.requester == Requester::Client
            && state.session.refusal(request).is_none()
            && let Some(line) =
                monitor::line(request, effects.epoch_micros(), state.session.database(), &effects.addresses(client).0)
        {
            self.control.clients.show_to_monitors(line);
        }
    }

    /// Passes the line of any worker to the monitors of this one.
    pub fn on_monitored(&mut self, line: &[u8], effects: &mut impl Effects) {
        for client in &self.monitors {
            if client_mut(&mut self.clients, *client).is_some_and(|state| !state.session.user().is_revoked()) {
                effects.push(*client, line);
            }
        }
    }
}
