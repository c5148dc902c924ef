//! The consistency level of a client's request.

use std::sync::Arc;

use dynomite_protocol::{Kind, Request};
use dynomite_ring::{ConsistencyLevel, ReadLevels};
use dynomite_state::Switches;

use crate::coordinator::clients::client_mut;
use crate::coordinator::{ClientId, Coordinator, CoordinatorSettings};

#[derive(Clone)]
pub(crate) struct Levels {
    /// That of the keys without a prefix, and of the requests without a key.
    pub read: ConsistencyLevel,
    pub write: ConsistencyLevel,
    /// No level for writes was chosen, so `write` follows the mode and the ring.
    has_default_write: bool,
    pub(super) by_prefix: Option<Arc<ReadLevels>>,
}

impl Levels {
    /// Returns the levels of a new connection.
    pub fn of_node(switches: &Switches, settings: &CoordinatorSettings) -> Levels {
        let by_prefix = settings.read_levels.clone();
        let has_default_write = switches.chosen_write_consistency().is_none();
        Levels { read: switches.read_consistency(), write: switches.write_consistency(), has_default_write, by_prefix }
    }

    /// A connection's own level counts for all its requests.
    pub fn chosen(level: ConsistencyLevel) -> Levels {
        Levels { read: level, write: level, has_default_write: false, by_prefix: None }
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
    /// Call it before the requests that have arrived together.
    #[inline]
    pub(crate) fn follow_default_level(&mut self, client: ClientId) {
        if let Some(state) = client_mut(&mut self.clients, client).filter(|state| state.levels.has_default_write) {
            state.levels.write = self.control.switches.default_write_consistency();
        }
    }
}
