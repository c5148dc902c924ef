//! The stats port: documents about the node, and an operator's switches.
//! Owns: the action and reply of each path, and access control. Runs on the control thread. In reading order: `http` (connections),
//! `request` (what was asked), `routes` (the table of paths), `visitor` (requests that a web page may have sent), `authority` (who
//! may change something), `v1` and `actions` (what the paths do). `client` and `status` ask the ports of this and other
//! nodes, `check` judges their answers, and `rolling` waits for a good result. `monitoring` and `dashboard` have the data of `/ui`
//! and `dynomite top`, and `vitals` has the metrics that need a survey. `rebalance` and `decommission` change the ring, within
//! the limits of `memory`. `progress` measures copies, and `codes` has the values by which commands decide.

mod actions;
pub mod api;
mod authority;
pub mod check;
pub mod client;
pub mod codes;
mod console;
pub mod dashboard;
pub mod decommission;
mod http;
pub mod kernel_usage;
mod key_names;
pub mod memory;
mod monitoring;
mod process;
pub mod progress;
pub mod rebalance;
mod request;
pub mod rolling;
mod routes;
pub mod status;
pub mod text;
mod v1;
mod visitor;
pub mod vitals;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dynomite_base::log::Log;
use dynomite_base::stats::render::{NodeIdentity, ProcessStats, Section, Sections};
use dynomite_base::{Registry, Stats, lock};
use dynomite_cluster::{PeerRegistry, Seed};
use dynomite_replication::MemberJobs;
pub use dynomite_replication::healing::healer::ComparisonJob;
pub use dynomite_replication::healing::pass::RackName;
use dynomite_ring::{NodeState, PeerId, Release, Token, Topology};
use dynomite_state::{Control, DatastoreFault, Difference, Phase, fence};
use tokio::sync::oneshot;

pub use authority::Authority;
use codes::NotReadyCode;
pub use http::{CONNECTIONS_MAX, serve};
pub use request::decoded;
pub use routes::LegacyChanges;
pub use visitor::Names;

/// `dynomite pod run` sets this environment variable for its node.
pub const IN_CHART: &str = "DYNOMITE_IN_CHART";

/// The switch of the fast path, which the daemon's kernel half implements.
pub trait KernelSwitch: Send + Sync {
    /// Returns a JSON document about the state of each part.
    fn describe(&self) -> String;
    fn usage(&self) -> api::KernelUsage;
    /// Returns the names in `kernel.interface` that the host does not have.
    fn missing_interfaces(&self) -> Vec<String>;
    /// Switches the fast path on or off at run time. The error gives the reason if that is impossible.
    fn switch(&self, on: bool) -> Result<(), String>;
}

/// The ring, by which keys are placed. The daemon implements it.
pub trait Ring: Send + Sync {
    fn topology(&self) -> Arc<Topology>;
    fn token(&self, key: &[u8]) -> Token;
    /// Returns the version and features of a node, if they are known from gossip.
    fn release(&self, peer: PeerId) -> Option<Release>;
    /// Estimates the keys of the datastore that other nodes own and lack. Blocks. Returns 0 if that is unknown.
    fn unreachable_keys(&self) -> u64;
    /// Makes this node a member again after its removal. Blocks. The error says why it stays as it is.
    fn readmit(&self) -> Result<(), String>;
    /// Lets a new node connect and join. The error says why it cannot.
    fn introduce(&self, seed: &Seed) -> Result<(), String>;
    /// Keeps a node that has left from coming back. Returns false if no former member has this address.
    fn remove_former(&self, name: &str) -> bool;
    /// Returns the addresses of the nodes that are named, and are no members yet.
    fn unconfirmed(&self) -> Vec<String>;
}

/// Keeps replicas equal, which the daemon implements.
pub trait Heal: Send + Sync {
    /// Begins, and returns at once. The error gives the reason if that is impossible.
    fn repair(&self, repair: ComparisonJob) -> Result<(), String>;
    /// Keeps this node's keys against those of diverged replicas. Returns false if there are none. The error says that
    /// another node has the same order.
    fn resolve(&self) -> Result<bool, String>;
    /// Ends the report of lost writes. Returns false if the node has no log.
    fn accept_loss(&self) -> bool;
    /// Begins to merge one group of shards that have the same owners. Returns how many groups this node still has.
    fn merge_shards(&self) -> usize;
    /// Returns a JSON object for each replica that has missed writes.
    fn hints(&self) -> Vec<serde_json::Value>;
}

/// Changes of the configuration and the process at run time. The daemon implements them.
pub trait Service: Send + Sync {
    /// Reads the configuration again. Blocks. The errors say why everything stays as it was.
    fn reload(&self) -> Result<Vec<Difference>, Vec<String>>;
    /// Compares the configuration file with the options in use, and changes nothing. Blocks.
    fn pending(&self) -> api::Pending;
    fn credentials(&self) -> api::Credentials;
    /// Returns the ports that any host may use.
    fn open_ports(&self) -> Vec<api::OpenPort>;
    /// Returns when the certificates of each option expire.
    fn expiries(&self) -> Vec<(&'static str, dynomite_tls::Expiry)>;
    /// Sets options until the next restart, each with its name. The error says why all stay as they were.
    fn set(&self, options: &[(String, String)]) -> Result<(), String>;
    /// Asks the datastore. Blocks.
    fn datastore(&self) -> Result<api::Datastore, String>;
    /// Returns a sentence for each certificate that others refuse, or that expires soon.
    fn certificates(&self) -> Vec<String>;
    /// Returns true if other nodes refuse the certificate of `peer_tls`.
    fn is_peer_certificate_refused(&self) -> bool;
    /// Ends the process once clients had time to go to other nodes.
    fn drain(&self);
    /// Returns the options that a node with the log should have, and this one lacks.
    fn missing_options(&self) -> Vec<String>;
    /// Gives the clients the same time before the node leaves its cluster.
    fn await_clients(&self);
    /// Replaces the process by a new one without refusing a connection. The answer is the new one's id, or why there is none.
    fn restart(&self) -> oneshot::Receiver<Result<u32, String>>;
}

/// The rules for access to the stats port. They can be replaced while the port is served.
pub struct AccessControl(Mutex<Arc<AccessRules>>);

#[derive(Debug, Default)]
pub struct AccessRules {
    /// Names of this node that are allowed in the `Host` header.
    pub names: Names,
    /// Authorizes requests that change the node.
    pub authority: Authority,
    pub legacy_changes: LegacyChanges,
}

impl AccessControl {
    pub fn new(rules: AccessRules) -> AccessControl {
        AccessControl(Mutex::new(Arc::new(rules)))
    }

    pub fn rules(&self) -> Arc<AccessRules> {
        lock(&self.0).clone()
    }

    pub fn set(&self, rules: AccessRules) {
        *lock(&self.0) = Arc::new(rules);
    }
}

/// The parts of the node that the endpoints show and change.
pub struct Admin {
    pub control: Arc<Control>,
    pub registry: Arc<Registry>,
    /// The stats of the control thread.
    pub stats: Arc<Stats>,
    pub identity: NodeIdentity,
    pub access: Arc<AccessControl>,
    pub log: Log,
    pub started: Instant,
    pub sections: Vec<Arc<dyn Sections>>,
    /// Which peers are connected; `None`: unknown.
    /// Without `stats_tls`, the port shows this certificate to callers that begin with TLS.
    pub peer_tls: Option<Arc<dynomite_tls::PeerTls>>,
    pub peer_registry: Option<Arc<PeerRegistry>>,
    pub kernel: Option<Arc<dyn KernelSwitch>>,
    pub join: Option<Arc<MemberJobs>>,
    pub ring: Option<Arc<dyn Ring>>,
    pub heal: Option<Arc<dyn Heal>>,
    pub service: Option<Arc<dyn Service>>,
    pub health: dashboard::health::HealthCache,
    pub history: dashboard::history::SampleRing,
    pub vitals: vitals::Vitals,
    pub meter: Arc<Mutex<progress::Meter>>,
}

/// How long a node that was just started waits for its peers before it asks for clients. Writes above `dc_one` would fail.
const LINKS_TIMEOUT: Duration = Duration::from_secs(2);

impl Admin {
    /// Why clients should go to other nodes for now. Empty: they should come.
    pub fn not_ready(&self) -> Vec<String> {
        self.not_ready_with_codes().into_iter().map(|(_, why)| why).collect()
    }

    fn not_ready_with_codes(&self) -> Vec<(NotReadyCode, String)> {
        let is_new = self.started.elapsed() < LINKS_TIMEOUT;
        let lacks_links = || self.peer_registry.as_ref().is_some_and(|registry| registry.lacks_links());
        let is_removed = self.control.fence.is_removed();
        let Control { node, datastore, replication, .. } = &*self.control;
        let mode = &replication.mode;
        let mut reasons = Vec::new();
        for (applies, code, why) in [
            (
                is_new && lacks_links(),
                NotReadyCode::Starting,
                "the node was just started, and not all peers are connected",
            ),
            (!self.control.fence.knows_ring(), NotReadyCode::RingUnknown, fence::RING_UNKNOWN),
            (mode.phase() == Phase::Undecided, NotReadyCode::ModeUnknown, fence::MODE_UNKNOWN),
            (is_removed, NotReadyCode::Removed, fence::REMOVED),
            (self.control.fence.is_excluded() && !is_removed, NotReadyCode::Excluded, fence::EXCLUDED),
            (node.is_stopping(), NotReadyCode::Stopping, "the node is about to stop"),
            (node.state() != NodeState::Normal, NotReadyCode::State, "the node's state is not NORMAL"),
            (
                node.is_cut_off(),
                NotReadyCode::CutOff,
                "the node reaches no replica of some keys that other nodes reach",
            ),
        ] {
            if applies {
                reasons.push((code, why.to_owned()));
            }
        }
        // The log knows the cause of its own fault, and whether other nodes serve more.
        let (is_shared, impairment) = (mode.limitation().is_some(), mode.impairment());
        if let Some(fault) = datastore.fault().filter(|fault| *fault != DatastoreFault::Log || impairment.is_none()) {
            reasons.push((NotReadyCode::Datastore, fault.text().to_owned()));
        }
        if !is_shared {
            let code =
                |why: &str| if is_lasting_refusal(why) { NotReadyCode::DatastoreRefuses } else { NotReadyCode::Log };
            reasons.extend(impairment.map(|why| (code(&why), why)));
            let denied = datastore.missing_commands().required;
            if !denied.is_empty() {
                reasons.push((NotReadyCode::CommandsDenied, format!("the datastore denies {}", denied.join(" "))));
            }
        }
        reasons.extend(mode.trouble().map(|why| (NotReadyCode::CannotJoinLog, why)));
        reasons
    }

    fn is_datastore_away(&self) -> bool {
        self.control.datastore.has(DatastoreFault::Unreachable)
    }

    fn sections(&self) -> Vec<Section> {
        let mut datastore = Section::new("datastore");
        datastore.gauge("up", "0 if connecting fails or is refused", (!self.is_datastore_away()).into());
        self.vitals.describe_datastore(&mut datastore);
        let own = [datastore].into_iter().chain(vitals::certificates(self)).chain(self.vitals.check());
        self.sections.iter().flat_map(|part| part.sections()).chain(own).collect()
    }

    fn process(&self) -> ProcessStats {
        process::measure(self.started)
    }
}

/// Returns true if an impairment of the log is an error of the datastore that does not pass by itself.
fn is_lasting_refusal(why: &str) -> bool {
    why.starts_with("the datastore refuses the log's") && !why.contains(": LOADING") && !why.contains(": BUSY")
}

#[cfg(test)]
fn admin() -> Admin {
    use dynomite_ring::ConsistencyLevel::DcOne;
    let registry = Arc::new(Registry::new(1));
    Admin {
        control: Arc::new(Control::new(DcOne, DcOne, NodeState::Normal)),
        stats: registry.control(),
        registry,
        identity: NodeIdentity { pool: "dyn_o_mite".into(), datastore: "d".into(), ..NodeIdentity::default() },
        access: Arc::new(AccessControl::new(AccessRules::default())),
        log: Log::detached(),
        started: Instant::now(),
        sections: Vec::new(),
        peer_tls: None,
        peer_registry: None,
        kernel: None,
        join: None,
        ring: None,
        heal: None,
        service: None,
        health: Default::default(),
        history: Default::default(),
        vitals: Default::default(),
        meter: Arc::default(),
    }
}
