//! Checks of all flows of a worker: their counters, stalls, and the descriptors that they take.

use std::time::Duration;

use dynomite_fastpath::DescriptorLimit;
use dynomite_fastpath::adoption::{AdoptionEvent, FlowCheck};
use dynomite_fastpath::busy::Concurrency;
use dynomite_protocol::resp::session::Totals;
use dynomite_proxy::connection::backpressure::WAITING_BYTES_MAX;
use dynomite_proxy::coordinator::ClientId;
use easy_ext::ext;

use super::{ClientAdoption, Worker};
use crate::event_loop::adoption::Adopt as _;
use crate::event_loop::adoption::given_up::FailedFlows as _;
use crate::event_loop::adoption::local::LocalRoute as _;
use crate::event_loop::adoption::shortcuts::ClientShortcuts as _;
use crate::net::stream::Stream;

/// The number of flows that are released at once when descriptors run out. The number of the next accepted descriptor
/// is low and does not show the shortage.
const SHED_FLOWS: usize = 16;

#[ext(FlowChecks)]
pub(in crate::event_loop) impl Worker {
    /// Checks flows regularly: those that stall, are unused, or should be released.
    fn watch_flows(&mut self) {
        let Some(fast) = &mut self.fast_path else { return };
        let mut checked = Vec::with_capacity(fast.slots.len());
        let mut waited = Duration::ZERO;
        let mut datastore_replies = 0;
        for &index in fast.slots.values() {
            let Some(client) = self.io.clients.get_mut(index) else { continue };
            let skips_tcp = client.adoption.skips_tcp(fast.handle.path());
            let ClientAdoption { state, flow: Some(flow), .. } = &mut client.adoption else { continue };
            let view = flow.view();
            let answered = state.take_traffic(&view);
            checked.push((index, answered.replies == 0));
            datastore_replies += answered.datastore_replies;
            let traffic =
                Totals { bytes_in: answered.bytes_in, bytes_out: answered.bytes_out, requests: answered.replies };
            self.coordinator.note_traffic(ClientId(index as u32), traffic);
            self.coordinator.note_answered_by_kernel(
                ClientId(index as u32),
                (flow.last_command(), answered.replies),
                self.io.now,
            );
            if !skips_tcp {
                waited += state.waited(&view);
            }
        }
        let average = fast.handle.share_average(fast.busy.check(waited, self.io.now));
        let before = fast.busy.crowd();
        fast.busy.judge(average, self.io.now);
        if before < Concurrency::Many && fast.busy.crowd() >= Concurrency::Many {
            fast.handle.path().counts().crowded();
        }
        if checked.iter().any(|(_, is_idle)| !is_idle) {
            fast.handle.path().note_serving(self.io.now);
        }
        if datastore_replies > 0 {
            fast.handle.path().saw_answer(self.io.now);
        }
        self.fill_hot_table();
        self.check_shortcuts();
        for (index, is_idle) in checked {
            self.check_local(index, is_idle);
            if let Some(look) = self.look(index) {
                self.step(index, AdoptionEvent::Tick(look));
            }
        }
    }

    fn look(&self, index: usize) -> Option<FlowCheck> {
        let client = self.io.clients.get(index)?;
        let flow = client.adoption.flow.as_ref()?;
        // A confirmation has no deadline while the client waits for nothing.
        let is_owed = if flow.is_confirming() { client.adoption.output_waits } else { !flow.is_quiet() };
        Some(FlowCheck {
            view: flow.view(),
            is_owed,
            is_write: is_owed && self.is_write(flow.last_command()),
            is_backed_up: client.outbox.len() > WAITING_BYTES_MAX,
            has_unread: client.input.is_readable()
                || flow.has_unread()
                || !client.inbox.is_empty() && !client.state.is_held(),
            is_polled: !client.is_watched_by_kernel(),
            answered_at: self.fast_path.as_ref()?.handle.path().answered_at(),
            time_limit: self.settings.timeout * u32::from(self.control.switches.timeout_factor()),
            // Giving up would reset the connection.
            others_after: self.coordinator.asks_others_after().filter(|_| !flow.is_unconfirmed()),
        })
    }

    /// Releases some flows to free their descriptors for new connections.
    fn shed_flows(&mut self) {
        let Some(fast) = &self.fast_path else { return };
        let may_leave =
            |index: &usize| self.io.clients.get(*index).is_some_and(|client| client.adoption.state.may_leave());
        let leaving: Vec<usize> = fast.slots.values().copied().filter(may_leave).take(SHED_FLOWS).collect();
        for index in leaving {
            self.step(index, AdoptionEvent::Needed);
        }
    }

    /// Called after a connection was accepted: flows make room for the next one when descriptors are few.
    fn make_room(&mut self, accepted: &Stream) {
        let taken = DescriptorLimit::taken(accepted);
        if self.fast_path.as_ref().is_some_and(|fast| fast.handle.path().descriptors().run_out(taken)) {
            self.shed_flows();
        }
    }

    /// Confirms a new topology once the kernel serves no client whose reads need several replicas by it.
    fn confirm_topology(&mut self) {
        let is_forbidden = |index: &usize| {
            let is_adopted = self.io.clients.get(*index).is_some_and(|client| client.adoption.is_adopted());
            is_adopted && self.coordinator.kernel_access(ClientId(*index as u32)).is_err()
        };
        if !self.unconfirmed.is_empty()
            && !self.fast_path.as_ref().is_some_and(|fast| fast.slots.values().any(is_forbidden))
        {
            self.unconfirmed.clear();
        }
    }

    /// Does the datastore owe nothing that the kernel asked it?
    fn flows_are_quiet(&self) -> bool {
        let Some(fast) = &self.fast_path else { return true };
        let mut clients = fast.slots.values().filter_map(|&index| self.io.clients.get(index));
        clients.all(|client| {
            !client.adoption.state.is_relaying() && client.adoption.flow.as_ref().is_none_or(|flow| flow.is_quiet())
        })
    }
}
