//! The consistency level of a client's request.

use std::sync::Arc;

use dynomite_protocol::{Kind, Request};
use dynomite_ring::{ConsistencyLevel, ReadLevels};
use dynomite_state::Switches;

use crate::coordinator::CoordinatorSettings;

#[derive(Clone)]
pub(crate) struct Levels {
    /// That of the keys without a prefix, and of the requests without a key.
    pub read: ConsistencyLevel,
    pub write: ConsistencyLevel,
    pub(super) by_prefix: Option<Arc<ReadLevels>>,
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
