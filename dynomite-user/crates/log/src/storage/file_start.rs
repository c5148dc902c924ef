//! An item in the list of a log's files.

use dynomite_ring::TokenSet;
use serde::{Deserialize, Serialize};

use crate::model::position::Vector;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileStart {
    /// The file and the later ones have all entries behind these.
    pub logged: Vector,
    /// The size of its records behind the start, or that of their entries in memory if that is greater.
    pub bytes: u64,
    pub disk_bytes: u64,
}

impl FileStart {
    /// The parts of a shard share its files on the disk, so each one counts a fraction of their size.
    pub fn share(&mut self, whole: &TokenSet, part: &TokenSet) {
        let bytes = u128::from(self.disk_bytes) * u128::from(part.size()) / u128::from(whole.size().max(1));
        self.disk_bytes = bytes as u64;
    }
}
