//! Classifies the data that the daemon has read from a client: why the kernel has not served it, and whether it speaks
//! for or against the client's adoption. All requests of one read get the reason of the last one.

use dynomite_base::DaemonReason;
use dynomite_common::limits::{HEAD_BYTES, TRIM_BYTES_MAX};
use dynomite_fastpath::adoption::{AdoptionContext, AdoptionEvent};
use dynomite_fastpath::adoption_policy::ReadKind;
use dynomite_fastpath::busy::Concurrency;
use dynomite_protocol::{Command, Decoded, Decoder, Kind, Protocol, Routing, Stateful};
use dynomite_proxy::connection::peer_server::Role;
use dynomite_proxy::connection::worker::HandledRead;
use dynomite_proxy::coordinator::ClientId;
use easy_ext::ext;

use super::actions::FlowActions as _;
use super::local::Locality;
use super::shortcuts::ClientShortcuts as _;
use super::{Adopt as _, Worker};

fn is_of_transaction(command: &Command) -> bool {
    use Stateful::{Discard, Exec, Multi, Unwatch, Watch};
    matches!(command.routing, Routing::Stateful(Multi | Exec | Discard | Watch | Unwatch))
}

/// Returns true if a command may change the connection in a way that `KernelAccess` does not describe.
fn ends_adoption(command: &Command) -> bool {
    match command.routing {
        Routing::Node => !matches!(command.name, "ping" | "echo"),
        Routing::Stateful(stateful) => stateful != Stateful::Select && !is_of_transaction(command),
        _ => false,
    }
}

#[ext(ClientReads)]
pub(in crate::event_loop) impl Worker {
    fn note_read(&mut self, index: usize, read: &HandledRead<'_>) {
        let Some(client) = self.io.clients.get_mut(index) else { return };
        if !matches!(client.role, Role::Client) {
            return;
        }
        let Some(fast) = &mut self.fast_path else {
            return self.stats.add_daemon_requests(DaemonReason::Off, read.taken);
        };
        let id = ClientId(index as u32);
        client.adoption.find_locality(fast.handle.path(), &client.stream);
        let subscribes = |command: &Command| matches!(command.routing, Routing::Stateful(Stateful::Subscribe(_)));
        if matches!(client.adoption.locality, Locality::Local(_))
            && (read.last.is_some_and(subscribes) || self.coordinator.is_blocked(id))
        {
            client.adoption.leave_local_route(fast.handle.path());
        }
        // A client that is blocked (BLPOP) may wait for hours, and causes no load.
        let is_waiting = self.coordinator.outstanding(id) > 0 && !self.coordinator.is_blocked(id);
        if is_waiting && !std::mem::replace(&mut client.adoption.is_waiting, true) {
            fast.busy.begin();
        }
        let sent = client.adoption.flow.as_ref().map_or(0, |flow| flow.view().sent);
        if client.adoption.locality != Locality::Remote {
            self.consider_shortcut(index);
        }
        let Some(context) = self.context(index) else { return };
        let reason = self.daemon_reason(index, read, &context);
        self.stats.add_daemon_requests(reason, read.taken);
        let seen = self.read_kind(index, read, reason);
        let action = self.io.clients[index].adoption.state.step(AdoptionEvent::Decoded { seen, sent }, &context);
        self.act(index, action);
    }

    /// Returns the first reason that applies. Those that no setting removes come before the others.
    fn daemon_reason(&mut self, index: usize, read: &HandledRead<'_>, context: &AdoptionContext) -> DaemonReason {
        let id = ClientId(index as u32);
        let of_client = if context.session.is_some() { None } else { self.kernel_access(index).err() };
        if let Some(reason @ (DaemonReason::Off | DaemonReason::Transport)) = of_client {
            return reason;
        }
        let Some(command) = read.last else { return DaemonReason::Command };
        if is_of_transaction(command) || self.coordinator.is_in_transaction(id) {
            return DaemonReason::Transaction;
        }
        if read.depth > 1 || read.taken > 1 || !read.is_whole {
            return DaemonReason::Pipeline;
        }
        if command.kind == Kind::Write && !self.control.kernel_may_write(self.coordinator.topology()) {
            return DaemonReason::Write;
        }
        let is_inline = self.settings.protocol == Protocol::Resp && !read.bytes.starts_with(b"*");
        if is_inline || !(command.fast || command.fast_alone) {
            return DaemonReason::Command;
        }
        match of_client {
            // The key may need a quorum in any case.
            None | Some(DaemonReason::Prefixes) => {}
            Some(reason) => return reason,
        }
        if read.bytes.len() > HEAD_BYTES {
            return DaemonReason::Long;
        }
        let adoption = &self.io.clients[index].adoption.state;
        // This check precedes that of the key, so that a busy worker decodes and hashes nothing twice.
        if context.crowd >= Concurrency::Many || context.crowd == Concurrency::Several && !adoption.is_adopted() {
            let is_slow = self.coordinator.avoids_own_datastore();
            return if is_slow { DaemonReason::Order } else { DaemonReason::ManyClients };
        }
        let of_adoption = match (adoption.is_adopted(), adoption.was_refused()) {
            (true, _) => DaemonReason::Order,
            (false, true) => DaemonReason::NoFlow,
            (false, false) => DaemonReason::NotAdopted,
        };
        self.reason_of_key(id, read.bytes).unwrap_or(of_adoption)
    }

    fn reason_of_key(&mut self, client: ClientId, frame: &[u8]) -> Option<DaemonReason> {
        let decoder = &mut self.fast_path.as_mut()?.decoder;
        if let Decoded::Request { request, .. } = decoder.decode(frame, &self.settings.limits) {
            return self.coordinator.reason_of_key(client, &request);
        }
        // Skipped bytes precede the request. The decoder must not expect a continuation of them.
        *decoder = Decoder::new(self.settings.protocol);
        Some(DaemonReason::Command)
    }

    fn read_kind(&self, index: usize, read: &HandledRead<'_>, reason: DaemonReason) -> ReadKind {
        use DaemonReason::{ManyClients, NoFlow, NotAdopted};
        let client = &self.io.clients[index];
        if read.bytes.len().max(client.need) > TRIM_BYTES_MAX as usize {
            return ReadKind::Unfit;
        }
        // In a ring most writes may belong to other nodes, so they are no reason to adopt a client.
        let attracts = |command: &Command| command.fast || self.coordinator.topology().is_alone();
        let is_routable = !client.adoption.is_adopted() && matches!(reason, NotAdopted | NoFlow | ManyClients);
        match read.last {
            // The decoder has refused a request, and may be skipping its data.
            None if read.is_whole => ReadKind::Unfit,
            Some(command) if ends_adoption(command) => ReadKind::Unfit,
            _ if read.depth > 1 => ReadKind::Pipeline,
            Some(command) if is_routable && attracts(command) => ReadKind::Routable,
            _ => ReadKind::Other,
        }
    }
}
