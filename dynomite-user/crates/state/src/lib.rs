//! The state that the threads of a node share. It has no sockets, no clock and no thread of its own.
//!
//! `Control` has one field for each concern. A component that needs one concern gets that field alone. A part that changes
//! reports it through `Changes`. The request path (`dynomite-proxy`) and replication (`dynomite-replication`) do not know
//! each other, and meet in `ReplicationState`.

mod access;
pub mod caching;
pub mod calls;
mod changes;
mod clients;
mod clocks;
mod cluster_view;
pub mod console;
mod datastore_health;
pub mod fence;
mod generations;
pub mod hints;
mod hot_cache;
pub mod identity;
pub mod inbox;
mod jobs;
mod lack;
mod lagging_writes;
mod lifecycle;
mod log_switch;
pub mod lone_writes;
mod members;
mod memory_use;
mod mode;
mod open_writes;
mod peer_filter;
pub mod peer_status;
mod peer_switches;
mod predecessors;
pub mod rate_limited_log;
mod reads;
mod replication;
mod requests;
pub mod rules;
mod scripts;
pub mod sentinels;
pub mod settings;
mod switches;
pub mod transfer;
mod users;
pub mod write_pause;

use std::sync::{Arc, Mutex};

use dynomite_ring::{ConsistencyLevel, NodeState, Topology};

pub use access::PeerAccess;
pub use calls::{HintsCall, LogCall, PauseCall, SentinelsCall, TransferCall, TransferChanges, TransferStatus};
pub use changes::{Change, Changes};
pub use clients::Clients;
pub use clients::activity::Activity;
pub use clients::info::ClientInfo;
pub use clients::waited_keys::KeyWait;
pub use clocks::{ClockReading, SharedClocks};
pub use cluster_view::{ClusterView, DatacenterView, NodeView, RackView};
pub use datastore_health::{DatastoreFault, DatastoreHealth, MissingCommands};
pub use generations::Generation;
pub use hints::missed::MissedWrites;
pub use hints::written::Written;
pub use hints::{Backlog, HintCounts, HintLimits, Hints, Missed, MissedAt, UnknownCause};
pub use hot_cache::{HotCache, HotCacheSettings, SharedHotCache, Text, Versions, WriteTracker};
pub use identity::cluster_id::ClusterId;
pub use identity::hello::{Basis, Hello, NodePlace, NodeProfile, Replicates};
pub use identity::{
    Handshake, Holders, LinkDirection, LinkPurpose, Mismatch, MismatchKind, Owed, Removals, Verifier, Voter,
};
pub use inbox::{GossipInbox, GossipKind, ReceivedGossip};
pub use jobs::{Job, JobKind, JobPhase, JobProgress};
pub use lack::MissingData;
pub use lagging_writes::{LaggingWrite, LaggingWrites};
pub use lifecycle::Lifecycle;
pub use members::MemberState;
pub use memory_use::{HeldVote, MemoryUse, QueuePlace, REPLY_REFUSED, Total, UNIT_BYTES};
pub use mode::{Mode, Phase, Tolerance};
pub use open_writes::{OpenWrites, WritesSeen};
pub use peer_status::{PeerDirectory, PeerStatus, PeerView};
pub use peer_switches::PeerVerb;
pub use predecessors::Predecessors;
pub use rate_limited_log::{LoggedFault, RateLimitedLog};
pub use replication::ReplicationState;
pub use requests::RequestTables;
pub use rules::Rule;
pub use scripts::{Script, ScriptChanges, Texts};
pub use settings::{Difference, Setting, SettingOrigin};
pub use switches::Switches;
pub use users::Accounts;
pub use write_pause::{PauseScope, PauseStatus, PauseStep, Reported, WritePause};

/// All shared state of a process.
pub struct Control {
    pub changes: Changes,
    pub node: Arc<Lifecycle>,
    pub switches: Switches,
    pub clients: Arc<Clients>,
    pub caching: Arc<caching::Caching>,
    pub accounts: Accounts,
    pub members: MemberState,
    pub memory: Arc<MemoryUse>,
    pub requests: RequestTables,
    pub fence: Arc<fence::Fence>,
    pub datastore: Arc<DatastoreHealth>,
    pub replication: Arc<ReplicationState>,
    pub open_writes: OpenWrites,
    pub console: console::ConsoleSlot,
    pub sentinels: Mutex<sentinels::Sentinels>,
}

impl Control {
    pub fn new(read: ConsistencyLevel, write: ConsistencyLevel, state: NodeState) -> Control {
        let changes = Changes::default();
        let node = Arc::new(Lifecycle::new(changes.clone(), state));
        let clients = Arc::new(Clients::new(changes.clone()));
        let fence = Arc::new(fence::Fence::new(changes.clone()));
        let datastore = Arc::new(DatastoreHealth::new(changes.clone()));
        let replication =
            Arc::new(ReplicationState::new(changes.clone(), node.clone(), fence.clone(), datastore.clone()));
        Control {
            switches: Switches::new(changes.clone(), replication.clone(), read, write),
            accounts: Accounts::new(changes.clone(), clients.clone()),
            caching: Arc::new(caching::Caching::new(changes.clone())),
            members: MemberState::default(),
            memory: Arc::default(),
            requests: RequestTables::default(),
            open_writes: OpenWrites::default(),
            replication,
            console: console::ConsoleSlot::default(),
            sentinels: Mutex::default(),
            changes,
            node,
            clients,
            fence,
            datastore,
        }
    }

    /// Returns true if writes may bypass the daemon: keys have one replica and no log, and no hot keys are kept in memory.
    pub fn kernel_may_write(&self, topology: &Topology) -> bool {
        topology.has_one_copy() && self.replication.mode.phase() == Phase::Plain && self.requests.hot_cache().is_none()
    }
}
