//! Changes the configuration while the node runs: SIGHUP, `dynomite admin reload`, `dynomite admin config`, CONFIG SET.
//! Owns: what is in use, and how a change reaches the parts that use it. The options table says what can be changed.

use std::sync::{Arc, Mutex};

use dynomite_base::lock;
use dynomite_base::log::{LineFormat, Log};
use dynomite_cluster::Seed;
use dynomite_log::memcached::{SERVER_QUESTIONS, Server};
use dynomite_protocol::resp::info_fields;
use dynomite_protocol::{Expect, Protocol};
use dynomite_state::settings::differences;
use dynomite_state::{Control, Difference, Setting};
use dynomite_tls::OperatorTls;
use tokio::sync::oneshot;

use super::cluster::{Cluster, SeedLists};
use super::passwords::{RotationReport, SharedReport};
use super::signals::{ProcessRequest, ProcessRequests};
use super::workers::SettingsSource;
use super::{conversation, members};
use crate::admin::{AccessControl, AccessRules, Authority, LegacyChanges, Names, Service, api};
use crate::config::{self, Config, LoadedConfig, LogFormat, StatsLegacy};
use crate::event_loop::{ControlMessage, Mailbox};

/// Reads the file and the command line again. Returns every error and every warning, with its place in the file.
pub type ConfigLoader = Arc<dyn Fn() -> (LoadedConfig, [Vec<String>; 2]) + Send + Sync>;

pub struct Reloader {
    pub examine: ConfigLoader,
    pub control: Arc<Control>,
    pub log: Log,
    pub access: Arc<AccessControl>,
    pub stats_tls: Option<Arc<OperatorTls>>,
    pub source: SettingsSource,
    pub workers: Vec<Mailbox>,
    pub cluster: Arc<Cluster>,
    pub seed_lists: SeedLists,
    pub host_name: String,
    pub has_embedded_datastore: bool,
    pub in_use: Mutex<InUse>,
    pub orders: ProcessRequests,
    pub(super) rotation: SharedReport,
}

pub struct InUse {
    pub config: Config,
    /// The options as the file had them when they were taken over. A value changed at run time stays until the file changes.
    pub file: Vec<Setting>,
}

impl Reloader {
    pub fn has_redis(&self) -> bool {
        !self.has_embedded_datastore && lock(&self.in_use).config.protocol == Protocol::Resp
    }

    /// Returns the configuration in use.
    pub fn config(&self) -> Config {
        lock(&self.in_use).config.clone()
    }

    /// Lets the passwords in use count for clients, and for new connections to the datastore. The error is that of `acl_file`.
    pub(super) fn use_passwords(&self) -> Result<(), String> {
        let in_use = lock(&self.in_use);
        self.control.accounts.replace_users(in_use.config.load_users()?);
        super::identity::use_passwords(&in_use.config, &self.control.members.verifier);
        self.apply(&in_use.config, &[]);
        Ok(())
    }

    /// Lets these options take effect as they are in `config`.
    fn apply(&self, config: &Config, changed: &[&str]) {
        let has = |name: &str| changed.contains(&name);
        if has("read_consistency") {
            self.control.switches.set_read_consistency(config.read_consistency);
        }
        if has("write_consistency") {
            self.control.switches.choose_write_consistency(config.write_consistency);
        }
        self.log.set_format(log_format(config));
        self.cluster.reload_log_limits(config);
        super::heap::set_budget(config.memory_budget());
        self.control.accounts.failed_logins().set_max(config.wrong_passwords_max);
        self.access.set(rules(config, &self.host_name, self.stats_tls.clone()));
        let settings = self.source.settings(config);
        self.workers.iter().for_each(|worker| worker.send(ControlMessage::Settings(Box::new(settings.clone()))));
        // Only full if lists come faster than they are read, and then the next reload does it.
        if has("dyn_seeds") && self.seed_lists.try_send(config.seeds.clone()).is_err() {
            tracing::warn!("dyn_seeds cannot be applied now: reload again");
        }
    }
}

pub fn log_format(config: &Config) -> LineFormat {
    match config.log_format {
        LogFormat::Text => LineFormat::Text,
        LogFormat::Json => LineFormat::Json,
    }
}

/// Returns the access rules of the stats port.
pub fn rules(config: &Config, host_name: &str, tls: Option<Arc<OperatorTls>>) -> AccessRules {
    AccessRules {
        names: Names::new(members::own_names(config, host_name)),
        authority: Authority::new(config.admin_token.as_deref(), tls),
        legacy_changes: match config.stats_legacy {
            StatsLegacy::Any => LegacyChanges::Any,
            StatsLegacy::Local => LegacyChanges::Local,
            StatsLegacy::Off => LegacyChanges::Off,
        },
    }
}

/// Returns the limits for clients that have ended connections, according to `INFO stats`.
fn connections_closed(stats: &str) -> Vec<(String, u64)> {
    let limits = [
        ("client-output-buffer-limit", "client_output_buffer_limit_disconnections"),
        ("client-query-buffer-limit", "client_query_buffer_limit_disconnections"),
        ("maxmemory-clients", "evicted_clients"),
        ("maxclients or protected-mode", "rejected_connections"),
    ];
    let count = |field| info_fields::value_of(stats, field)?.parse().ok().filter(|count| *count > 0);
    limits.into_iter().filter_map(|(setting, field)| Some((setting.to_owned(), count(field)?))).collect()
}

impl Service for Reloader {
    fn reload(&self) -> Result<Vec<Difference>, Vec<String>> {
        let (loaded, [problems, warnings]) = (self.examine)();
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        if !problems.is_empty() {
            problems.iter().for_each(|problem| tracing::error!("reload: {problem}"));
            tracing::error!("reload: the configuration is invalid, the node goes on with the one it has");
            return Err(problems);
        }
        let mut in_use = lock(&self.in_use);
        let file = loaded.settings();
        let differences = in_use.differences(&loaded);
        lock(&self.rotation).unsaved = None;
        let live: Vec<&str> =
            differences.iter().filter(|one| one.after.is_live).map(|one| one.after.name.as_str()).collect();
        let seeds_before = in_use.config.seeds.clone();
        in_use.config.follow(&loaded.config, &live);
        let is_listed =
            |seed: &Seed| in_use.config.seeds.iter().any(|other| (&other.host, other.port) == (&seed.host, seed.port));
        let unlisted = seeds_before.into_iter().filter(|seed| !is_listed(seed));
        lock(&self.cluster.unlisted).extend(unlisted);
        let mut shown = self.control.switches.settings();
        for ((known, shown), new) in in_use.file.iter_mut().zip(&mut shown).zip(file) {
            if live.contains(&new.name.as_str()) {
                (*known, *shown) = (new.clone(), new);
            }
        }
        self.apply(&in_use.config, &live);
        self.control.switches.set_settings(shown);
        if in_use.config.acl_file.is_some()
            && let Err(why) = self.control.accounts.reload_users()
        {
            tracing::error!("reload: acl_file: {why}; the users stay as they were");
        }
        match differences.is_empty() {
            true => tracing::info!("reload: the configuration has not changed"),
            false => differences.iter().for_each(|difference| tracing::info!("reload: {difference}")),
        }
        Ok(differences)
    }

    fn pending(&self) -> api::Pending {
        let (loaded, [errors, _]) = (self.examine)();
        let differences = if errors.is_empty() { lock(&self.in_use).differences(&loaded) } else { Vec::new() };
        let names = |is_live: bool| {
            let options = differences.iter().map(|difference| &difference.after);
            options.filter(|option| option.is_live == is_live).map(|option| option.name.clone()).collect()
        };
        api::Pending { needs_reload: names(true), needs_restart: names(false), errors }
    }

    fn credentials(&self) -> api::Credentials {
        let RotationReport { passwords, obstacle, unsaved } = lock(&self.rotation).clone();
        let (authorities, issuer) = self.cluster.tls.as_ref().map_or_default(|tls| tls.authorities());
        api::Credentials {
            passwords,
            password_obstacle: obstacle,
            password_unsaved: unsaved,
            authorities,
            issuer,
            password_overridden: self.control.accounts.users().overrides_password(),
        }
    }

    fn open_ports(&self) -> Vec<api::OpenPort> {
        let shown = |port: config::OpenPort| api::OpenPort {
            option: port.option.to_owned(),
            risk: port.risk.to_owned(),
            remedy: port.remedy.to_owned(),
        };
        lock(&self.in_use).config.open_ports().map(shown).collect()
    }

    fn expiries(&self) -> Vec<(&'static str, dynomite_tls::Expiry)> {
        let options = self.source.certificates(self.stats_tls.clone()).into_iter();
        options.map(|(key, files)| (key, files.files().expiry())).collect()
    }

    fn set(&self, options: &[(String, String)]) -> Result<(), String> {
        let mut in_use = lock(&self.in_use);
        let mut config = in_use.config.clone();
        let set = options.iter().map(|(name, value)| config.set_live(name, value).map(|value| (name.as_str(), value)));
        let options = set.collect::<Result<Vec<(&str, String)>, String>>()?;
        in_use.config = config;
        let mut shown = self.control.switches.settings();
        for (name, value) in &options {
            if let Some(setting) = shown.iter_mut().find(|setting| setting.name == *name) {
                let before = setting.clone();
                setting.change(value);
                tracing::info!("an operator has set {}", Difference { before, after: setting.clone() });
            }
        }
        let names: Vec<&str> = options.iter().map(|(name, _)| *name).collect();
        self.apply(&in_use.config, &names);
        self.control.switches.set_settings(shown);
        Ok(())
    }

    fn datastore(&self) -> Result<api::Datastore, String> {
        let config = self.config();
        if self.has_embedded_datastore {
            return Err("this node has no Redis or memcached".to_owned());
        }
        if config.protocol == Protocol::Memcache {
            let replies = conversation::with_datastore(&config, &config.datastore.address)
                .and_then(|mut datastore| datastore.ask_memcached(&SERVER_QUESTIONS.map(Vec::from), Expect::Stats))
                .map_err(|error| format!("the datastore does not answer: {error}"))?;
            let Server { items, bytes: [memory_bytes, memory_bytes_max], evicts, .. } =
                Server::of(&replies[0], &replies[1]);
            // One item has the log's positions.
            let keys = items.saturating_sub(self.control.replication.mode.has_log().into());
            return Ok(api::Datastore { keys, memory_bytes, memory_bytes_max, evicts, ..Default::default() });
        }
        let ask = || {
            let mut datastore = conversation::with_datastore(&config, &config.datastore.address)?;
            let mut section = |name: &str| datastore.ask(&["INFO", name]);
            std::io::Result::Ok((section("keyspace")?, section("memory")?, section("server")?, section("stats")?))
        };
        let (keyspace, info, server, stats) =
            ask().map_err(|error| format!("the datastore does not answer: {error}"))?;
        let field = |name: &str| info_fields::value_of(&info, name).unwrap_or_default();
        let served = self.control.replication.mode.served(config.served_databases());
        let is_served = |(number, _): &(u32, u64)| served.of_datastore(*number).is_some();
        let keys = info_fields::keyspace(&keyspace).filter(is_served).map(|(_, keys)| keys).sum();
        let [memory_bytes, memory_bytes_max, memory_bytes_at_start] =
            ["used_memory", "maxmemory", "used_memory_startup"].map(|name| field(name).parse().unwrap_or(0));
        let evicts = field("maxmemory_policy") != "noeviction";
        let id = info_fields::value_of(&server, "run_id");
        let databases = served.iter().map(|database| served.at_datastore(database)).collect();
        let expiring = info_fields::keyspace_with_deadlines(&keyspace).map(|(number, _, expiring)| (number, expiring));
        let keys_expiring = expiring.filter(is_served).map(|(_, keys)| keys).sum();
        Ok(api::Datastore {
            keys,
            memory_bytes,
            memory_bytes_max,
            evicts,
            memory_bytes_at_start,
            id,
            databases,
            keys_expiring,
            keys_unreachable: 0,
            connections_closed: connections_closed(&stats),
        })
    }

    fn certificates(&self) -> Vec<String> {
        let options = self.source.certificates(self.stats_tls.clone()).into_iter();
        options.filter_map(|(key, files)| Some(format!("{key}: {}", dynomite_tls::warnings(&*files)?))).collect()
    }

    fn is_peer_certificate_refused(&self) -> bool {
        self.source.certificates(None).iter().any(|(key, files)| *key == "peer_tls" && files.refusal().is_some())
    }

    fn drain(&self) {
        // Only full if others wait, and then one of them has the same effect.
        let _ = self.orders.try_send(ProcessRequest::Drain);
    }

    fn missing_options(&self) -> Vec<String> {
        let lacks_name = self.control.replication.mode.has_log() && self.config().cluster_name.is_none();
        lacks_name.then(|| "cluster_name".to_owned()).into_iter().collect()
    }

    fn await_clients(&self) {
        super::departure::await_clients(&self.config(), self.control.clone(), self.workers.clone());
    }

    fn restart(&self) -> oneshot::Receiver<Result<u32, String>> {
        let (answer, receiver) = oneshot::channel();
        // If it cannot be sent, the answer is that nothing comes.
        let _ = self.orders.try_send(ProcessRequest::Restart(Some(answer)));
        receiver
    }
}

impl InUse {
    pub fn new(config: Config, file: Vec<Setting>) -> InUse {
        InUse { config, file }
    }

    /// Returns the options that differ in the file. A step of a password's rotation takes effect by itself.
    fn differences(&self, loaded: &LoadedConfig) -> Vec<Difference> {
        let files = self.config.password_file.as_ref().zip(loaded.config.password_file.as_ref());
        let is_rotated = files.is_some_and(|(old, new)| old == new && old.in_use().overlap(&new.in_use()));
        let mut differences = differences(&self.file, &loaded.settings());
        differences.retain(|one| !(is_rotated && one.after.name == "requirepass"));
        differences
    }
}
