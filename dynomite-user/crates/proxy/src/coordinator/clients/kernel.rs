//! Decides which requests of a client the kernel may serve, and names the reason for the others.

use dynomite_base::DaemonReason;
use dynomite_common::limits::ARGS_MAX;
use dynomite_common::permit::Permit;
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::session::Mute;
use dynomite_protocol::{Database, Kind, Request, kernel_commands};
use dynomite_ring::{ConsistencyLevel, PeerId, snitch};

use crate::coordinator::clients::{ClientState, Requester};
use crate::coordinator::{ClientId, Coordinator};

/// The terms on which the kernel may serve some simple requests of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KernelAccess {
    /// The client's own datastore connection must have this version and this database.
    pub version: Version,
    pub database: Database,
    /// The daemon must serve the next request: a transaction is open, or the datastore may lack a write of this client.
    pub is_suspended: bool,
}

impl Coordinator {
    /// The error says why the kernel may serve no request of this client.
    #[inline]
    pub fn kernel_access(&self, client: ClientId) -> Result<KernelAccess, DaemonReason> {
        let Some(Some(state)) = self.clients.get(client.0 as usize) else { return Err(DaemonReason::ConnectionState) };
        let ClientState { session, levels, begun, .. } = state;
        let has_quorum_reads = self.has_quorum_reads(state);
        if has_quorum_reads && !levels.has_prefixes() {
            return Err(DaemonReason::Quorum);
        }
        if !session.is_authenticated() || session.user().permit().is_none() {
            return Err(DaemonReason::Permissions);
        }
        let database = session.database();
        let is_plain = state.requester == Requester::Client
            && (begun.is_idle() || begun.ends_with_exec())
            && state.reply_queue.mute == Mute::Nothing
            && session.tracking().is_none()
            && (database.is_first() || self.obstacle(client, database, |_| false).is_none());
        if !is_plain {
            return Err(DaemonReason::ConnectionState);
        }
        if has_quorum_reads && self.permit_of(state).is_none() {
            return Err(DaemonReason::Prefixes);
        }
        let is_suspended = !begun.is_idle() || state.logged.is_unapplied;
        Ok(KernelAccess { version: session.version(), database, is_suspended })
    }

    /// Returns true if a client has an open transaction, or watches keys for one.
    #[inline]
    pub fn is_in_transaction(&self, client: ClientId) -> bool {
        matches!(self.clients.get(client.0 as usize), Some(Some(state)) if state.begun.ends_with_exec())
    }

    /// Returns the requests that the kernel may answer for a client: those that its user may send, and that one replica may serve.
    pub fn permit_for_kernel(&self, client: ClientId) -> Option<Permit> {
        self.permit_of(self.clients.get(client.0 as usize)?.as_ref()?)
    }

    /// Takes a request whose command the kernel knows, and returns why its key or its arguments need the daemon.
    pub fn reason_of_key(&self, client: ClientId, request: &Request<'_>) -> Option<DaemonReason> {
        let state = self.clients.get(client.0 as usize)?.as_ref()?;
        let (Some(key), None, ..=ARGS_MAX) = (request.key, request.keys().nth(1), request.args) else {
            return Some(DaemonReason::Command);
        };
        if !self.topology.is_alone() {
            if request.command.kind == Kind::Read && state.levels.of(request) != ConsistencyLevel::DcOne {
                return Some(DaemonReason::Quorum);
            }
            if snitch::near(&self.topology, self.token(key)).next() != Some(PeerId::SELF) {
                return Some(DaemonReason::OtherNode);
            }
        }
        let user = state.session.user();
        if !user.is_limited() && !self.has_quorum_reads(state) {
            return None;
        }
        let (number, _) = kernel_commands(request.protocol).find(|(_, known)| known.verb == request.command.verb)?;
        let allows = |permit: &Permit| permit.allows(number, key.len() as u32, |at| key.get(at).copied().unwrap_or(0));
        if !user.permit().is_some_and(allows) {
            return Some(DaemonReason::Permissions);
        }
        (!self.permit_of(state).as_ref().is_some_and(allows)).then_some(DaemonReason::Prefixes)
    }

    #[inline]
    fn has_quorum_reads(&self, state: &ClientState) -> bool {
        !state.levels.reads_all_at_dc_one() && !self.topology.is_alone()
    }

    fn permit_of(&self, state: &ClientState) -> Option<Permit> {
        let permit = state.session.user().permit()?;
        if !self.has_quorum_reads(state) {
            return Some(*permit);
        }
        let by_prefix = state.levels.by_prefix.as_ref()?;
        if state.levels.read == ConsistencyLevel::DcOne
            && let Some(quorum_keys) = by_prefix.quorum_keys()
        {
            return Some(permit.with_exclusions(quorum_keys));
        }
        permit.within(by_prefix.at_dc_one())
    }
}
