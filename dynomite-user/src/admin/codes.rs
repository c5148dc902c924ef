//! The codes by which commands decide. Each stands beside a sentence, which is only for people and may change.

use serde::{Deserialize, Serialize};

/// Declares enums whose variants are written in snake case. A code of a later release is read as `Other`.
macro_rules! codes {
    ($($(#[$meta:meta])* enum $name:ident { $($(#[$variant_meta:meta])* $variant:ident),* $(,)? })*) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum $name { $($(#[$variant_meta])* $variant,)* #[default] #[serde(other)] Other }
    )*};
}

codes! {
    /// The state of a node's log.
    enum LogCode {
        Ready, ReadOnly, DiskFailed, Diverged,
        /// No replica of a shard has all writes, and this node waits for `admin resolve`.
        Incomplete,
        /// The datastore catches up. It is not read directly, but the log executes requests there.
        Behind,
        /// The datastore serves no reads for another reason.
        NotReady,
        /// The node has plain replication, and names the reason.
        Off,
        /// The node has plain replication, and waits for another node to begin the change.
        Offered,
        Entering, Undecided, CannotJoin,
    }
    /// Why a node is not ready.
    enum NotReadyCode {
        Starting, RingUnknown, ModeUnknown, Removed, Excluded, Stopping, State, CutOff, Datastore, Log, CommandsDenied,
        CannotJoinLog, DatastoreRefuses,
    }
    /// Why a datastore gets data from other nodes. `Copy` is any copy of plain replication.
    enum Task { Join, Rebuild, CatchUp, Copy }
    /// The items that a task counts.
    enum Unit { Keys, Entries }
    /// Why a link between two nodes is refused.
    enum LinkCode { Removed, Replaced }
    /// Why a request to the stats port is refused.
    enum ErrorCode {
        /// The node still has a link to the member that it is to remove.
        MemberRunning,
    }
}

/// Returns a code as it is written in JSON.
pub fn name(code: impl Serialize) -> String {
    serde_json::to_value(code).unwrap_or_default().as_str().unwrap_or_default().to_owned()
}
