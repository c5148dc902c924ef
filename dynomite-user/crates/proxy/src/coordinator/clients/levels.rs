//! The consistency level of a client's request, and the reads that the kernel may therefore answer.

use std::sync::Arc;

use dynomite_common::permit::Permit;
use dynomite_protocol::resp::encode::Version;
use dynomite_protocol::resp::session::Mute;
use dynomite_protocol::{Kind, Request};
use dynomite_ring::{ConsistencyLevel, ReadLevels};
use dynomite_state::Switches;

use crate::coordinator::clients::{ClientState, Requester};
use crate::coordinator::{ClientId, Coordinator, CoordinatorSettings};

#[derive(Clone)]
pub(crate) struct Levels {
    /// That of the keys without a prefix, and of the requests without a key.
    pub read: ConsistencyLevel,
    pub write: ConsistencyLevel,
    by_prefix: Option<Arc<ReadLevels>>,
}

impl Levels {
    /// Returns the levels of a new connection.
    pub fn of_node(switches: &Switches, settings: &CoordinatorSettings) -> Levels {
        let by_prefix = settings.read_levels.clone();
        Levels { read: switches.read_consistency(), write: switches.write_consistency(), by_prefix }
    }

    /// A connection's own level counts for all its requests.
    pub fn chosen(level: ConsistencyLevel) -> Levels {
        Levels { read: level, write: level, by_prefix: None }
    }

    pub fn has_prefixes(&self) -> bool {
        self.by_prefix.is_some()
    }

    #[inline]
    pub fn of(&self, request: &Request<'_>) -> ConsistencyLevel {
        match (request.command.kind, &self.by_prefix) {
            (Kind::Write, _) => self.write,
            (Kind::Read, None) => self.read,
            (Kind::Read, Some(levels)) => {
                // These commands may read keys that they do not name.
                let reads_others = request.command.runs_script() || request.command.name.starts_with("sort");
                let of_keys = request.keys().map(|key| levels.of_key(key).unwrap_or(self.read));
                of_keys.chain(reads_others.then_some(self.read)).max().unwrap_or(self.read)
            }
        }
    }

    pub fn reads_all_at_dc_one(&self) -> bool {
        self.read == ConsistencyLevel::DcOne && self.by_prefix.as_ref().is_none_or(|levels| !levels.has_quorum())
    }
}

impl Coordinator {
    /// Returns the protocol version if the kernel may answer some of this client's simple reads of local keys. It may not if a
    /// request needs more than a datastore.
    pub fn kernel_may_answer(&self, client: ClientId) -> Option<Version> {
        let state = self.clients.get(client.0 as usize)?.as_ref()?;
        let is_plain = state.requester == Requester::Client
            && state.begun.is_idle()
            && state.reply_queue.mute == Mute::Nothing
            && state.session.suits_kernel();
        (is_plain && self.permit_of(state).is_some()).then(|| state.session.version())
    }

    /// Returns the requests that the kernel may answer for a client: those that its user may send, and that one replica may serve.
    pub fn permit_for_kernel(&self, client: ClientId) -> Option<Permit> {
        self.permit_of(self.clients.get(client.0 as usize)?.as_ref()?)
    }

    fn permit_of(&self, state: &ClientState) -> Option<Permit> {
        let permit = state.session.user().permit().filter(|_| !state.logged.is_unapplied)?;
        match self.topology.is_alone() || state.levels.reads_all_at_dc_one() {
            true => Some(*permit),
            false => permit.within(state.levels.by_prefix.as_ref()?.at_dc_one()),
        }
    }
}
