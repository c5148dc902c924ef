//! The YAML file → settings of each part; every problem at once.
//! Owns: `Config`, a plain struct that the daemon takes apart. Knows nothing of: sockets, and which part uses which setting.
//! In reading order: `options` (the table of keys), `parse` (YAML → keys and texts), `old_options` (old keys → today's),
//! `value` (texts → values), `check`
//! (all of it → `Config`, or every problem; `nodes`: this node against the others), `lookup` (hosts and files), `reference` (the table → conf/reference.yml),
//! `settings` (what is in use, and what a reload changes).

pub mod advertise;
mod budget;
mod check;
mod encryption;
pub mod lookup;
mod nodes;
mod old_options;
mod open_ports;
pub mod options;
mod parse;
mod passwords;
mod problem;
mod reference;
mod secrets;
mod settings;
#[cfg(test)]
mod tests;
mod users;
pub mod value;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{ConfiguredAddress, HostPort, text_file};
use dynomite_cluster::{Seed, SeedProvider};
use dynomite_protocol::Protocol;
use dynomite_protocol::{Database, Databases};
use dynomite_ring::{ConsistencyLevel, Partitioner, Token};
use dynomite_tls::{Files, Migration};

pub use budget::ByteLimits;
pub use check::check;
pub use lookup::Lookup;
pub use open_ports::OpenPort;
pub use passwords::{PasswordFile, Passwords};
pub use problem::{Invalid, Problem, located};
pub use reference::reference;
pub use value::{
    ConfiguredDatastore, Durability, GuardMode, HotKeysMode, HttpUrl, KernelMode, LocalClients, LogFormat, PeerAllow,
    ReadFailover, Replication, Secure, StatsLegacy, Xdp,
};

/// The configuration of the node that the package or the image runs.
pub const INSTALLED_FILE: &str = "/etc/dynomite/dynomite.yml";

/// Begins the line by which `init` names each file that it writes. It is a comment.
pub const INSTALLATION: &str = "# installation ";

/// The configuration of one node (a pool). The fields have the names of the options, which `options` describes.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// Name of the pool, used in the stats document.
    pub pool: String,

    pub listen: ConfiguredAddress,
    pub tls_listen: Option<HostPort>,
    pub client_tls: Files,
    pub dyn_listen: HostPort,
    pub stats_listen: HostPort,
    pub stats_names: Vec<String>,
    pub stats_tls: Files,
    pub stats_legacy: StatsLegacy,
    pub admin_token: Option<String>,
    pub admin_token_file: Option<PathBuf>,
    pub drain_time: Duration,
    pub handover_time: Duration,
    pub backlog: i32,

    pub datastore: ConfiguredDatastore,
    pub protocol: Protocol,
    pub requirepass: Option<String>,
    pub requirepass_file: Option<PathBuf>,
    /// `read_secrets` puts it in the place of `requirepass_file`.
    pub password_file: Option<Arc<PasswordFile>>,
    pub acl_file: Option<PathBuf>,
    pub acl_scripts: bool,
    /// Zero: no limit.
    pub wrong_passwords_max: u32,
    pub datastore_user: Option<String>,
    pub datastore_tls: DatastoreTlsOptions,
    pub allow_dangerous_commands: bool,
    pub datastore_connections: usize,
    pub preconnect: bool,
    pub prefer_unix_socket: bool,
    pub fill_empty_datastore: bool,
    /// Port 0: that of `stats_listen`.
    pub join_after: Option<HostPort>,
    /// Port 0: that of `dyn_listen`.
    pub replaces: Option<HostPort>,
    /// 0: no limit.
    pub warm_time: Duration,
    pub replication: Replication,
    pub durability: Durability,
    pub log_bytes_max: Option<usize>,
    pub log_disk_bytes_max: u64,
    /// `None`: `daemon::state_directory` finds the default.
    pub state_directory: Option<PathBuf>,
    pub hints_bytes_max: usize,
    pub hints_age_max: Duration,
    pub heal_keys_per_second: Option<u32>,
    pub compare_percent: u32,
    pub timeout: Duration,
    pub server_retry_timeout: Duration,
    pub server_failure_limit: u32,
    pub auto_eject_hosts: bool,

    pub datacenter: String,
    pub rack: String,
    pub cluster_name: Option<String>,
    /// The text behind `INSTALLATION` in the file.
    pub installation: Option<String>,
    /// The last one in the text comes first.
    pub tokens: Vec<Token>,
    /// After a move `tokens` are the present ones, and this configured one still names the state files.
    pub file_token: Option<Token>,
    pub seeds: Vec<Seed>,
    pub seed_provider: SeedProvider,
    pub seed_file: Option<PathBuf>,
    pub advertise: Option<HostPort>,
    pub advertise_clients: Option<HostPort>,
    /// Empty: the default.
    pub sentinel_names: Vec<String>,
    pub sentinel_listen: Option<HostPort>,
    pub partitioner: Partitioner,
    pub cluster_redirects: bool,
    pub database: u32,
    pub databases: Option<u8>,
    pub environment: Platform,

    pub read_consistency: ConsistencyLevel,
    pub write_consistency: Option<ConsistencyLevel>,
    pub read_failover: ReadFailover,
    pub read_levels: dynomite_ring::ReadLevels,
    pub split_transactions: bool,
    pub strict_script_keys: bool,

    pub local_peer_connections: usize,
    pub remote_peer_connections: usize,
    /// Zero: no limit.
    pub conn_msg_rate: u32,
    pub enable_gossip: bool,
    pub gossip_interval: Duration,
    pub peer_allow: PeerAllow,
    pub secure: Secure,
    pub peer_tls: PeerTlsOptions,
    pub tls_migration: Migration,
    pub pem_key_file: Option<PathBuf>,

    /// Zero: no limit.
    pub client_connections: usize,
    /// Zero: no limit.
    pub first_request_timeout: Duration,
    pub client_outstanding_max: usize,
    pub memory_bytes_max: Option<usize>,
    pub client_output_bytes_max: Option<usize>,
    pub subscriber_output_bytes_max: usize,
    /// Zero: none is slow.
    pub slow_request_time: Duration,
    /// Zero: none is large.
    pub large_request_bytes: u64,
    pub trace_endpoint: Option<HttpUrl>,
    pub trace_one_in: u64,
    pub request_bytes_max: Option<usize>,
    pub request_arguments_max: u32,
    pub reply_bytes_max: Option<usize>,
    pub datastore_queue_bytes_max: Option<usize>,
    pub peer_queue_bytes_max: Option<usize>,
    pub max_msgs: usize,
    pub mbuf_size: usize,

    pub log_format: LogFormat,
    /// Zero: one per core.
    pub workers: usize,
    pub hot_keys: HotKeyOptions,
    pub kernel: KernelOptions,
}

/// The `datastore_tls:` map.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DatastoreTlsOptions {
    pub files: Files,
    pub server_name: Option<String>,
}

/// The `peer_tls:` map.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PeerTlsOptions {
    pub files: Files,
    pub verify_name: bool,
}

/// The `hot_keys:` map.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HotKeyOptions {
    pub mode: HotKeysMode,
    pub memory: usize,
    pub value_max: usize,
    pub lease: Duration,
}

/// The `kernel:` map.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KernelOptions {
    pub mode: KernelMode,
    pub interfaces: Vec<String>,
    pub xdp: Xdp,
    pub guard: GuardMode,
    /// Zero: no limit.
    pub guard_syn_rate: u32,
    pub flows_max: usize,
    pub busy_clients_max: usize,
    pub local_clients: LocalClients,
    pub cgroup: Option<PathBuf>,
}

impl KernelOptions {
    pub fn wants_local_clients(&self) -> bool {
        self.local_clients != LocalClients::Off
    }
}

/// The environment whose variables contain a node's public name and address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Platform {
    Aws,
    Other,
}

impl Platform {
    /// Returns the name of the variable for `what`: `PUBLIC_HOSTNAME`, `PUBLIC_IPV4` or `LOCAL_IPV4`.
    pub fn variable(self, what: &str) -> String {
        match self {
            Platform::Aws => format!("EC2_{what}"),
            Platform::Other => what.to_owned(),
        }
    }
}

impl Config {
    pub fn sentinel_names(&self) -> Vec<String> {
        if self.sentinel_names.is_empty() { vec!["mymaster".to_owned()] } else { self.sentinel_names.clone() }
    }

    pub fn served_databases(&self) -> Databases {
        // Several nodes may share a datastore, each with another `database`.
        let by_default = if self.database == 0 && self.protocol == Protocol::Resp { Database::COUNT_MAX } else { 1 };
        Databases { first: self.database, count: self.databases.unwrap_or(by_default) }
    }

    /// The state before any option is read. The defaults follow from the table, and required options must be in the
    /// file.
    fn blank(pool: &str) -> Config {
        Config {
            pool: pool.to_owned(),
            listen: ConfiguredAddress::default(),
            tls_listen: None,
            client_tls: Files::default(),
            dyn_listen: HostPort::default(),
            stats_listen: HostPort::default(),
            stats_names: Vec::new(),
            stats_tls: Files::default(),
            stats_legacy: StatsLegacy::Local,
            admin_token: None,
            admin_token_file: None,
            drain_time: Duration::ZERO,
            handover_time: Duration::ZERO,
            backlog: 0,
            datastore: ConfiguredDatastore::default(),
            protocol: Protocol::Resp,
            requirepass: None,
            requirepass_file: None,
            password_file: None,
            acl_file: None,
            acl_scripts: false,
            wrong_passwords_max: 0,
            datastore_user: None,
            datastore_tls: DatastoreTlsOptions::default(),
            allow_dangerous_commands: false,
            datastore_connections: 0,
            preconnect: false,
            prefer_unix_socket: false,
            fill_empty_datastore: false,
            join_after: None,
            replaces: None,
            warm_time: Duration::ZERO,
            replication: Replication::Auto,
            durability: Durability::Sync,
            log_bytes_max: None,
            log_disk_bytes_max: 8 << 30,
            state_directory: None,
            hints_bytes_max: 64 << 20,
            hints_age_max: Duration::from_hours(3),
            heal_keys_per_second: None,
            compare_percent: 2,
            timeout: Duration::ZERO,
            server_retry_timeout: Duration::ZERO,
            server_failure_limit: 0,
            auto_eject_hosts: false,
            datacenter: String::new(),
            rack: String::new(),
            cluster_name: None,
            installation: None,
            tokens: Vec::new(),
            file_token: None,
            seeds: Vec::new(),
            seed_provider: SeedProvider::Simple,
            seed_file: None,
            advertise: None,
            advertise_clients: None,
            sentinel_names: Vec::new(),
            sentinel_listen: None,
            partitioner: Partitioner::default(),
            cluster_redirects: false,
            database: 0,
            databases: None,
            environment: Platform::Aws,
            read_consistency: ConsistencyLevel::DcOne,
            write_consistency: None,
            read_failover: ReadFailover::Racks,
            read_levels: Default::default(),
            split_transactions: false,
            strict_script_keys: false,
            local_peer_connections: 0,
            remote_peer_connections: 0,
            conn_msg_rate: 0,
            enable_gossip: false,
            gossip_interval: Duration::ZERO,
            peer_allow: PeerAllow::Auto,
            secure: Secure::None,
            peer_tls: PeerTlsOptions::default(),
            tls_migration: Migration::Require,
            pem_key_file: None,
            client_connections: 0,
            first_request_timeout: Duration::ZERO,
            client_outstanding_max: 0,
            memory_bytes_max: None,
            client_output_bytes_max: None,
            subscriber_output_bytes_max: 0,
            slow_request_time: Duration::ZERO,
            large_request_bytes: 0,
            trace_endpoint: None,
            trace_one_in: 0,
            request_bytes_max: None,
            request_arguments_max: 0,
            reply_bytes_max: None,
            datastore_queue_bytes_max: None,
            peer_queue_bytes_max: None,
            max_msgs: 0,
            mbuf_size: 0,
            log_format: LogFormat::Text,
            workers: 0,
            hot_keys: HotKeyOptions::default(),
            kernel: KernelOptions::default(),
        }
    }
}

/// A valid configuration with its warnings.
#[derive(Clone, Debug)]
pub struct LoadedConfig {
    pub config: Config,
    pub warnings: Vec<Problem>,
    /// The options in the file, with their lines.
    pub given: BTreeMap<&'static str, usize>,
    /// The texts of the file. Options inside of others have names such as `kernel.mode`.
    texts: BTreeMap<String, String>,
    /// The texts of the command line, which override the file.
    overridden: BTreeMap<&'static str, String>,
}

impl LoadedConfig {
    pub fn line(&self, key: &str) -> Option<usize> {
        self.given.get(key).copied()
    }
}

/// A longer file cannot be a configuration.
const FILE_BYTES_MAX: usize = 4 << 20;

/// Returns all errors and warnings of a file on this machine, including DNS lookups.
pub fn examine(path: &Path, mend: impl FnOnce(&mut LoadedConfig), lookup: Lookup) -> (LoadedConfig, Vec<Problem>) {
    let (mut loaded, mut problems) = match read(path) {
        Ok(text) => check::examine(&text),
        Err(text) => (check::examine("").0, vec![Problem::of_file(text)]),
    };
    mend(&mut loaded);
    lookup::look_up(&mut loaded, &mut problems, lookup);
    (loaded, problems)
}

/// Reads and checks a file, without DNS lookups or opening other files; see `lookup`.
pub fn load(path: &Path) -> Result<LoadedConfig, Invalid> {
    let invalid = |problems| Invalid { path: path.to_owned(), problems };
    let text = read(path).map_err(|text| invalid(vec![Problem::of_file(text)]))?;
    check(&text).map_err(invalid)
}

/// Reads a file to find its running node. Errors elsewhere than in `stats_listen` do not matter: the node has not taken them over.
pub fn load_for_operator(path: &Path) -> Result<LoadedConfig, Invalid> {
    load(path).or_else(|invalid| {
        let (loaded, problems) = check::examine(&read(path).unwrap_or_default());
        let line = loaded.line("stats_listen");
        let is_doubtful = problems.iter().any(|problem| problem.line == line || problem.text.contains("stats_listen"));
        if line.is_none() || is_doubtful { Err(invalid) } else { Ok(loaded) }
    })
}

fn read(path: &Path) -> Result<String, String> {
    text_file::read(path, FILE_BYTES_MAX)
}
