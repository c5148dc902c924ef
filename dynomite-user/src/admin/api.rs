//! The JSON documents of the admin API, shared by the server, `dynomite admin` and `dynomite top`.
//! Programs depend on the names and the order of the fields. `None` is written as `null`.

use dynomite_ring::{ConsistencyLevel, NodeState};
use dynomite_state::JobPhase;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::codes::{ErrorCode, LogCode, NotReadyCode, Task, Unit};

/// Declares public structs that tolerate other releases: missing fields get defaults, and unknown ones are ignored.
macro_rules! documents {
    ($($(#[$meta:meta])* struct $name:ident { $($(#[$field_meta:meta])* $field:ident: $type:ty),* $(,)? })*) => {$(
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $name { $($(#[$field_meta])* pub $field: $type),* }
    )*};
}

documents! {
    /// The reply to a refused request below `/v1`.
    struct ErrorReply { error: Option<String>, #[serde(skip_serializing_if = "Option::is_none")] code: Option<ErrorCode> }

    /// `/v1/server`.
    struct Server {
        version: String, pid: Option<u32>, uptime_seconds: u64,
        host: String, pool: String, datacenter: String, rack: String, datastore: String,
        state: String, ready: bool, not_ready: Vec<String>, datastore_denies: Vec<String>,
        clients: usize, clients_of_replaced: usize, log_level: u8,
        /// A sentence for each certificate that others refuse, or that expires within 30 days.
        certificates: Vec<String>,
        /// False only at a node of release 0.4.0 without a directory, which forgets its tokens after a move.
        keeps_state: bool,
        /// The fault with which the node stays ready, because no other node serves more.
        limitation: Option<String>,
        /// The addresses of the nodes that seeds, members or operators have named, and that have not joined.
        unconfirmed: Vec<String>,
        /// In how many of the last ten seconds a reply of the datastore has taken over 100 ms.
        datastore_slow_seconds: usize,
        /// The node leaves its cluster when its clients have had drain_seconds to move.
        awaits_clients: bool,
        sentinel_names: String,
        /// One code for each sentence of `not_ready`.
        not_ready_codes: Vec<NotReadyCode>,
        /// Other nodes refuse the certificate of `peer_tls`.
        peer_certificate_refused: Option<bool>,
        progress: Option<Progress>,
        /// The options that a node with the log should have, and this one lacks.
        missing_options: Vec<String>,
        /// The Helm chart runs this node.
        in_chart: bool,
        credentials: Credentials,
        /// The names in `kernel.interface` that the host does not have.
        missing_interfaces: Vec<String>,
        /// `dyn_listen`, if any host that reaches it may use it.
        open_ports: Vec<OpenPort>,
    }
    /// A copy of data to a node's datastore. `percent` and `seconds_left` are estimates, and `None` if there is no basis for them.
    struct Progress {
        task: Task, unit: Unit, done: u64, percent: Option<u64>, per_second: u64, seconds: u64, seconds_left: Option<u64>,
        /// The copy has not advanced for a minute.
        stalled: bool,
    }
    struct OpenPort { option: String, risk: String, remedy: String }
    struct Credentials {
        /// How many passwords of `requirepass_file` the node and its datastore accept. There are two during a rotation.
        passwords: usize,
        /// Why a step of the rotation is incomplete, and why the datastore has not saved its passwords.
        password_obstacle: Option<String>, password_unsaved: Option<String>,
        /// Short names of the CAs in `peer_tls`, and of the one that has signed the node's certificate.
        authorities: Vec<String>, issuer: Option<String>,
        /// `acl_file` has a password for the user `default`, so those of `requirepass_file` do not count for clients.
        password_overridden: bool,
    }
    /// `/v1/pending`: the options whose values differ in the configuration file, or the errors of that file.
    struct Pending { needs_reload: Vec<String>, needs_restart: Vec<String>, errors: Vec<String> }
    /// `/v1/datastore`. `memory_bytes_max` is 0 without a limit.
    struct Datastore {
        keys: u64, memory_bytes: u64, memory_bytes_max: u64, evicts: bool, memory_bytes_at_start: u64,
        /// The `run_id` of a Redis, and its numbers for the databases that the node serves.
        id: Option<String>, databases: Vec<u32>,
        keys_expiring: u64,
        /// An estimate of the keys that other nodes of the rack own and lack.
        keys_unreachable: u64,
        /// The limits of a Redis that have ended connections since its start, each with their number.
        connections_closed: Vec<(String, u64)>,
    }

    /// An entry of `/v1/config`.
    struct Setting { option: String, value: String, origin: String, live: bool }
    /// `/v1/reload`.
    struct Reload { changed: Vec<String>, needs_restart: Vec<String> }
    /// `/v1/consistency`.
    struct Consistency { read: String, write: String }
    /// `/v1/leadership`.
    struct Leadership { mode: String, shards_led: u64 }
    /// `unmerged` counts the node's groups of shards with the same owners, including one whose merge is in progress.
    struct ShardMerge { unmerged: usize }

    /// The reply to a request that starts a job.
    struct JobStarted { started: bool, job: u64 }
    /// An entry of `/v1/jobs`. Only comparisons count keys.
    struct Job {
        job: u64, name: String, state: String, percent: u64, seconds: u64,
        keys_compared: Option<u64>, keys_differing: Option<u64>,
        /// Only a running copy has these fields.
        per_second: Option<u64>, unit: Option<Unit>, seconds_left: Option<u64>,
        /// The cause of a failed repair or rebuild.
        reason: Option<String>,
    }

    /// A member of the cluster as the replying node sees it.
    struct Member {
        datacenter: String, rack: String, address: String, up: bool, state: String, datastore_up: bool, this_node: bool,
    }
    /// An entry of `/v1/ring`.
    struct RingMember {
        #[serde(flatten)] member: Member, tokens: Vec<u32>, version: Option<String>, features: Vec<String>,
    }
    /// `/v1/owners`.
    struct Owners { key: String, token: u32, owners: Vec<Member> }

    /// An entry of `/v1/hot-keys`.
    struct HotKey { key: String, requests_per_second: f64, writes_per_second: f64, share: f64 }
    /// An entry of `/v1/slow-log`.
    struct SlowRequest {
        at: String, age_seconds: f64, kind: String, duration_seconds: f64,
        command: String, key: String, client: String, request_bytes: u64, reply_bytes: u64,
        /// For a request of the log: the stage that has taken the longest, and the time of each one.
        slowest_stage: Option<String>, stages: Option<String>,
    }

    /// `/v1/overview`. `at` is in microseconds since the Unix epoch.
    struct Overview {
        at: u64, node: OverviewNode, counters: Counters, gauges: Gauges, latency: Latency,
        peers: Vec<OverviewPeer>, ring: Vec<OverviewMember>, hot_keys: Vec<HotKey>, slow_log: Vec<SlowRequest>,
        fast_path: Option<KernelUsage>,
    }
    /// The requests of clients since the node's start. `/v1/kernel` has it as `usage`.
    struct KernelUsage {
        why_off: Option<String>, requests: u64, by_kernel: u64,
        /// The most frequent reason is the first.
        by_daemon: Vec<DaemonRequests>,
        /// A sentence for each interface of the guard, or one that says why the guard is off.
        guard: Vec<String>,
    }
    struct DaemonRequests { reason: String, requests: u64, explanation: String }
    struct OverviewNode {
        host: String, datacenter: String, rack: String, version: String,
        state: String, not_ready: Vec<String>, datastore_up: Option<bool>, uptime_seconds: u64,
        /// The `log` section of `/info`; it is empty without `replication: log`.
        log: Map<String, Value>,
    }
    /// Counters only grow, so two samples give the rates.
    struct Counters { requests: u64, kernel: u64, memory: u64, errors: u64, missed_writes: u64, cpu_seconds: f64 }
    struct Gauges { clients: u64, in_progress: u64, datastore_connections: u64, memory_bytes: u64 }
    /// Histogram buckets since the reset with the number `epoch`. The limits are in microseconds.
    struct Latency { epoch: u32, limits: Vec<u64>, read: Vec<u64>, write: Vec<u64>, datastore: Vec<u64>,
        /// The time that the log's requests have spent in each stage since the start.
        stages: Vec<StageTime> }
    struct StageTime { stage: String, seconds: f64 }
    struct OverviewPeer {
        address: String, datacenter: String, rack: String, state: String, up: bool, datastore_up: Option<bool>,
        latency: Option<Vec<u64>>, waiting: u64, missed_writes: u64,
        /// The peer's `hints_*` stats, whose names come from the stats table.
        #[serde(flatten)] hints: Map<String, Value>,
    }
    struct OverviewMember { #[serde(flatten)] member: Member, host: String, tokens: Vec<u32>, share: f64 }

    /// `/cluster_describe`, for reading only: the server writes it with the white space of C Dynomite.
    struct Cluster { dcs: Option<Vec<ClusterDatacenter>> }
    struct ClusterDatacenter { name: String, racks: Vec<ClusterRack> }
    struct ClusterRack { name: String, servers: Vec<ClusterNode> }
    struct ClusterNode { host: String, port: u16, token: u64, state: Option<String> }

    /// An entry of `dynomite admin status --json`. Most fields are `None` if the member's stats port does not reply.
    struct MemberStatus {
        datacenter: String, rack: String, host: String, port: u16, tokens: Vec<u32>, owns: f64, up: Option<bool>,
        state: Option<String>, datastore_up: Option<bool>, version: Option<String>, uptime: Option<u64>,
        clients: Option<u64>, filling_percent: Option<u64>, requests_per_second: Option<u64>,
        kernel_percent: Option<u64>, lag_seconds: Option<u64>, excluded: Option<bool>,
        mismatches: Option<Vec<String>>, datastore_denies: Option<Vec<String>>, healing: Option<Healing>,
        log: Option<LogStatus>, keys: Option<u64>, memory_bytes: Option<u64>, progress: Option<Progress>,
    }
    /// `dynomite admin rebalance --json`. The moves are in the order in which they are made.
    struct Rebalance { moves: Vec<Move>, notes: Vec<String> }
    struct Move { datacenter: String, rack: String, node: String, tokens: Vec<u32>, ranges: Vec<MovedRange> }
    /// The range may wrap around 0. `keys` is an estimate.
    struct MovedRange { first: u32, last: u32, from: String, to: String, keys: Option<u64> }
    /// `dynomite admin check --json`.
    struct Check { healthy: bool, members: usize, findings: Vec<Finding>, availability: Option<Availability> }
    /// `level` is `problem`, `progress` or `warning`, and `subject` is a member's address or `cluster`. `nodes` has the addresses
    /// of the nodes that the finding is about.
    struct Finding { level: String, subject: String, finding: String, action: String, nodes: Vec<String> }
    /// The share of the keys that no datacenter serves fully, and the datacenters that do not serve all keys.
    struct Availability {
        unserved_percent: u64, impaired_datacenters: Vec<String>,
        /// No node of these datacenters answers. They may serve their own clients behind a partition.
        silent_datacenters: Vec<String>,
        /// An estimate of the keys that only nodes have which do not own them.
        keys_unreachable: u64,
    }
    /// A node that has the log, or says in `state` why not. `leader` is empty while there is none; an election then needs the `awaited` replicas.
    struct LogStatus { enabled: bool, state: String, leader: String, awaited: String, bytes: u64, conflicts: u64, images: u64,
        keys_copied: u64, keys_refused: u64, keys_in_doubt: u64, keys_stale: u64, version: u64, version_max: u64,
        /// The greatest difference to the clock of another replica. `clock_wrong`: most replicas disagree with this node.
        clock_difference_seconds: u64, clock_wrong: bool,
        /// The replicas whose writes cannot be merged with this node's.
        diverged_from: String,
        /// How often another client has flushed the datastore since the node's start.
        shortfalls: u64,
        /// How much of their memory the names of the keys take that an absent replica lacks.
        reduced_percent: u64,
        /// The entries whose writes no replica has, until an operator accepts that.
        lost_entries: u64,
        /// All those writes have lost conflicts after a long outage.
        lost_in_conflicts: bool,
        /// The node confirms only the writes that its disk has. `disk_slow`: a sync takes over half a second.
        synced: bool, disk_slow: bool,
        /// The size of the node's checkpoint, or 0 without one. The text says why the last checkpoint or reload has failed.
        checkpoint_bytes: u64, checkpoint_trouble: Option<String>, reloading: bool,
        /// How much of their room the entries take that another replica lacks, and whether some of them are dropped.
        backlog_percent: u64, overflowed: bool,
        /// When the files for another datacenter will fill their room. 0: the node keeps none for it.
        full_in_seconds: u64,
        rebuilding: bool, state_code: LogCode, full: bool,
        /// The shards that the node keeps for their new owners.
        shards_held: u64 }
    /// A node's hints for others, and its last anti-entropy run if there was one.
    struct Healing { hints: u64, hint_bytes: u64, hints_dropped: u64, keys_healed: u64, comparison: Option<Comparison> }
    struct Comparison { age_seconds: u64, keys_differing: u64, keys_undecided: u64 }
}

impl Datastore {
    /// Returns true if the datastore refuses writes at `memory_bytes_max`, instead of evicting keys.
    pub fn has_hard_limit(&self) -> bool {
        !self.evicts && self.memory_bytes_max > 0
    }
}

impl Server {
    /// A node that is not ready this long after its start has a fault, unless it copies keys.
    const START_SECONDS: u64 = 60;

    /// Returns true for a new process that waits only for its links, its ring or its first source.
    pub fn is_starting(&self) -> bool {
        use NotReadyCode::{CutOff, Datastore, Log, ModeUnknown, RingUnknown, Starting, State};
        let is_joining = self.state == NodeState::Joining.name();
        let is_of_start = |code: &NotReadyCode| match code {
            Starting | RingUnknown | ModeUnknown => true,
            State => is_joining,
            _ => false,
        };
        self.uptime_seconds < Server::START_SECONDS
            && self.certificates.is_empty()
            && self.not_ready_codes.iter().any(is_of_start)
            && self.not_ready_codes.iter().all(|code| is_of_start(code) || matches!(code, CutOff | Datastore | Log))
    }

    /// Returns the sentence if the node is not ready for this reason.
    pub fn why_not_ready(&self, code: NotReadyCode) -> Option<&String> {
        self.not_ready.get(self.not_ready_codes.iter().position(|one| *one == code)?)
    }
}

impl Consistency {
    /// Returns true if reads or writes have another level than `dc_one`.
    pub fn needs_quorum(&self) -> bool {
        [&self.read, &self.write].iter().any(|level| *level != ConsistencyLevel::DcOne.name())
    }
}

impl Check {
    pub fn count(&self, level: &str) -> usize {
        self.findings.iter().filter(|finding| finding.level == level).count()
    }
}

impl Job {
    /// The id of a copy that the log has begun by itself.
    pub const AUTOMATIC: u64 = 0;
    /// The state of such a copy while it does not advance.
    pub const STALLED: &str = "stalled";

    pub fn is_unfinished(&self) -> bool {
        [JobPhase::Waits, JobPhase::Runs, JobPhase::IsCancelled].map(JobPhase::name).contains(&self.state.as_str())
    }
}

/// Returns a document as one line of JSON.
pub fn to_line(document: &impl Serialize) -> String {
    // Serialization fails only for a map whose keys are not strings, and no document has one.
    super::text::printable_json(&serde_json::to_string(document).unwrap_or_default()) + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_of_other_releases_can_be_read() {
        let text =
            r#"{"new":[1],"node":{"rack":"r","new":null},"peers":[{"latency":null,"hints_pending":2}],"ring":[{}]}"#;
        let overview: Overview = serde_json::from_str(text).expect("an overview");
        assert_eq!(overview.node, OverviewNode { rack: "r".into(), ..OverviewNode::default() });
        assert_eq!(overview.peers[0].hints["hints_pending"], 2);
        assert_eq!((overview.counters, overview.ring), (Counters::default(), vec![OverviewMember::default()]));
    }
}
