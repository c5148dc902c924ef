//! The description of a cluster that `init` keeps, and the text of each node's files. Pure.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use dynomite_protocol::Database;
use dynomite_stored::options::{OldOption, current_name};
use serde::{Deserialize, Serialize};

use super::tokens;
use crate::config::options::{GROUPS, OptionKind};

pub const FORMAT: u32 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub format: u32,
    pub name: String,
    pub tls: bool,
    pub password: bool,
    /// The cluster has a token even without `password`.
    pub admin_token: bool,
    pub bind: Bind,
    /// The stamp of the cluster's newest removal that the plan has followed. A host may have been added again since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_removal: Option<u64>,
    #[serde(default, skip_serializing_if = "Workload::is_store")]
    pub workload: Workload,
    /// A rotation has issued the certificates by the new CA, and its last step is still to come.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trusts_old_ca: bool,
    /// Further lines of each configuration, which replace the default ones.
    pub options: BTreeMap<String, String>,
    /// In the order in which they were added.
    pub nodes: Vec<PlannedNode>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedNode {
    pub datacenter: String,
    pub rack: String,
    pub host: String,
    pub tokens: Vec<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Workload {
    /// Every read sees the last write, and takes a round trip to the leader
    #[default]
    Store,
    /// The node's own rack answers reads, which may be a moment old; the datastores evict keys
    Cache,
}

impl Workload {
    fn is_store(&self) -> bool {
        *self == Workload::Store
    }

    pub fn cost(self) -> &'static str {
        match self {
            Workload::Store => {
                "Reads at dc_quorum see every acknowledged write, and cost a round trip to the leader; \
                 with --workload cache they are faster, and may be a moment old."
            }
            Workload::Cache => {
                "Reads at dc_one are fast, but may miss another client's last write, and keys are evicted; \
                 --workload store prevents both, for a round trip to the leader."
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Datastore {
    /// Redis 7.0 or later, or Valkey
    Redis,
    /// memcached 1.6.27 or later
    Memcached,
}

/// Where a host with a name listens. Debian and Ubuntu resolve a host's own name to 127.0.1.1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Bind {
    /// At all its IPv4 addresses
    Ipv4,
    /// At all its IPv6 and IPv4 addresses
    Ipv6,
    /// Only at the address that the host finds for its name
    #[default]
    Name,
}

/// When a new node takes its range.
#[derive(Clone, Copy)]
pub enum Start<'a> {
    AtOnce,
    After(&'a PlannedNode),
    /// When the member at this host is down.
    Replacing(&'a str),
}

/// The settings of the datastore for a cache.
const FOR_CACHE: &str = "\
# Settings of Redis or Valkey for a cache. Add these lines to the datastore's configuration.
# Give all datastores the same maxmemory, at most about two thirds of a host's memory.
maxmemory 1gb
maxmemory-policy allkeys-lru
# A restarted datastore gets its keys from another rack.
save \"\"
appendonly no
";

const FOR_STORE: &str = "\
# Settings of Redis or Valkey for a store. Add these lines to the datastore's configuration.
maxmemory-policy noeviction
# The node keeps a checkpoint and a log, from which it reloads a restarted datastore.
# Keep RDB or AOF files only where `dynomite admin check` says that a node has no checkpoint.
save \"\"
appendonly no
# The datastore sends each checkpoint at once, and writes no file for it.
repl-diskless-sync yes
repl-diskless-sync-delay 0
# No replica needs the later writes, whose backlog would cost time.
repl-backlog-ttl 1
";

/// The options that depend on the node's place, or on files of `init`.
const OWN_OPTIONS: [&str; 8] =
    ["cluster_name", "datacenter", "rack", "tokens", "dyn_listen", "dyn_seeds", "dyn_seed_provider", "dyn_seed_file"];
/// The options that decide where a key is.
pub const FIXED_OPTIONS: [&str; 5] = ["hash", "hash_tag", "hash_prefixes", "data_store", "database"];
pub const PEER_PORT: u16 = 8101;
pub const STATS_PORT: u16 = 22222;

pub fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter))
}

/// Returns the usual spelling of an address or a host name.
fn host_of(text: &str) -> anyhow::Result<String> {
    let is_label = |label: &str| (1..=63).contains(&label.len()) && !label.starts_with('-') && !label.ends_with('-');
    // No top-level domain is a number, so this is a mistyped address, or a range of them.
    let is_numeric = text
        .trim_end_matches('.')
        .rsplit('.')
        .next()
        .is_some_and(|last| last.chars().all(|one| one.is_ascii_digit() || one == '-'));
    match text.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) if !address.is_unspecified() => Ok(address.to_string()),
        Err(_) if is_name(text) && is_numeric => {
            bail!("{text:?} is not an IP address; list each host, with commas between them")
        }
        Err(_) if is_name(text) && text.strip_suffix('.').unwrap_or(text).split('.').all(is_label) => {
            Ok(text.to_ascii_lowercase())
        }
        _ => bail!("{text:?} is not the name or the address of a host, without a port"),
    }
}

fn with_brackets(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

impl PlannedNode {
    /// Returns true if the node runs on this machine, in the directory that `init` writes.
    pub fn is_local(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }

    pub fn shares_rack(&self, other: &PlannedNode) -> bool {
        (&self.datacenter, &self.rack) == (&other.datacenter, &other.rack)
    }

    fn host_before_port(&self) -> String {
        with_brackets(&self.host)
    }

    pub fn token_list(&self) -> String {
        self.tokens.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
    }
}

impl Plan {
    /// Takes `OPTION=VALUE`, and returns the option.
    pub fn set(&mut self, setting: &str) -> anyhow::Result<String> {
        let parts = setting.split_once('=').filter(|(name, value)| is_name(name) && !value.contains(['\n', '\r']));
        let (name, value) = parts.with_context(|| format!("--set {setting:?} is not OPTION=VALUE"))?;
        ensure!(!OWN_OPTIONS.contains(&name), "--set {name}: init chooses this option itself");
        if let Some(old) = OldOption::find(name) {
            bail!("--set {name}: {}", old.warning());
        }
        self.options.insert(name.to_owned(), value.to_owned());
        Ok(name.to_owned())
    }

    /// Returns the option. No plan has a dropped option, but the nodes' files may.
    pub fn unset(&mut self, name: &str) -> anyhow::Result<String> {
        let Some(name) = current_name(name) else { return Ok(name.to_owned()) };
        ensure!(
            self.options.remove(name).is_some(),
            "--unset {}: no --set has given all nodes this option",
            name.escape_debug()
        );
        Ok(name.to_owned())
    }

    /// If `hash_prefixes` has this text, makes it a list with the text as its only element.
    pub fn quote_prefix(&mut self, prefix: &str) {
        if let Some(value) = self.options.get_mut("hash_prefixes")
            && value == prefix
        {
            *value = format!("[{}]", quoted(prefix));
        }
    }

    /// Fails if the other plan has options that this cluster cannot get.
    pub fn allow_options_of(&self, other: &Plan) -> anyhow::Result<()> {
        match FIXED_OPTIONS.iter().find(|name| self.options.get(**name) != other.options.get(**name)) {
            Some(name) => bail!(
                "{name} cannot change, because the cluster would no longer find its keys: create a new cluster, and restore a backup \
                 into it if this one has data"
            ),
            None => Ok(()),
        }
    }

    /// Takes a host, `DATACENTER/RACK` or a datacenter.
    pub fn remove(&mut self, name: &str) -> anyhow::Result<()> {
        let (count, host) = (self.nodes.len(), host_of(name).ok());
        self.nodes.retain(|node| {
            Some(&node.host) != host.as_ref()
                && node.datacenter != name
                && name.split_once('/') != Some((&node.datacenter, &node.rack))
        });
        ensure!(self.nodes.len() < count, "the cluster has no such host, rack or datacenter");
        Ok(())
    }

    /// Takes `OLD=NEW`. Returns the old host, and the new node.
    pub fn replace(&mut self, hosts: &str) -> anyhow::Result<(String, PlannedNode)> {
        let (old, new) = hosts.split_once('=').context("this is not OLD=NEW")?;
        let (old, new) = (host_of(old)?, host_of(new)?);
        ensure!(
            old != new,
            "a host that keeps its address needs no new files: copy its directory to it again, and start it"
        );
        ensure!(self.nodes.iter().all(|node| node.host != new), "{new} is a host of the cluster already");
        let node = self
            .nodes
            .iter_mut()
            .find(|node| node.host == old)
            .with_context(|| format!("the cluster has no host {old}"))?;
        node.host = new;
        let node = node.clone();
        ensure!(self.racks().len() > 1, "the cluster has one rack, so no other node has the keys of {old}");
        Ok((old, node))
    }

    pub fn has_quorum_level(&self) -> bool {
        let options = self.nodes.first().map_or_default(|node| self.options_of(node, Path::new("/")));
        let is_level = |name: &str| ["read_consistency", "write_consistency"].contains(&name);
        options.iter().any(|(name, level)| is_level(name) && level.to_ascii_lowercase().contains("quorum"))
    }

    fn racks(&self) -> BTreeMap<(&str, &str), tokens::Rack> {
        let mut racks = BTreeMap::<_, tokens::Rack>::new();
        for node in &self.nodes {
            racks.entry((node.datacenter.as_str(), node.rack.as_str())).or_default().push(node.tokens.clone());
        }
        racks
    }

    /// Adds the hosts of arguments such as `dc1/rack1=a,b`. A host that is in that rack already stays as it is.
    pub fn add(&mut self, arguments: &[String]) -> anyhow::Result<()> {
        let mut wanted: Vec<((&str, &str), Vec<String>)> = Vec::new();
        for argument in arguments {
            let parts = argument.split_once('=').and_then(|(place, hosts)| Some((place.split_once('/')?, hosts)));
            let (place, hosts) = parts
                .filter(|((datacenter, rack), _)| is_name(datacenter) && is_name(rack))
                .with_context(|| format!("{argument:?} is not DATACENTER/RACK=HOST,HOST,..."))?;
            let at = wanted.iter().position(|(other, _)| *other == place).unwrap_or_else(|| {
                wanted.push((place, Vec::new()));
                wanted.len() - 1
            });
            for host in hosts.split(',').map(str::trim) {
                let host = host_of(host)?;
                ensure!(wanted.iter().all(|(_, hosts)| !hosts.contains(&host)), "{host} is given twice");
                match self.nodes.iter().find(|node| node.host == host) {
                    Some(node) if (node.datacenter.as_str(), node.rack.as_str()) == place => {}
                    Some(node) => bail!("{host} is in {}/{} already", node.datacenter, node.rack),
                    None => wanted[at].1.push(host),
                }
            }
        }
        for ((datacenter, rack), hosts) in wanted {
            let mut racks = self.racks();
            let own = racks.remove(&(datacenter, rack)).unwrap_or_default();
            let tokens = tokens::further(&own, hosts.len(), &racks.into_values().collect::<Vec<_>>());
            for (host, tokens) in hosts.into_iter().zip(tokens) {
                self.nodes.push(PlannedNode { datacenter: datacenter.to_owned(), rack: rack.to_owned(), host, tokens });
            }
        }
        Ok(())
    }

    /// Divides the nodes from `known` on into the turns in which they start: all of a new cluster, all of a new rack, or one.
    pub fn turns(&self, known: usize) -> impl Iterator<Item = Range<usize>> {
        let (old, new) = self.nodes.split_at(known);
        let turns = new.chunk_by(move |one, next| {
            known == 0 || one.shares_rack(next) && !old.iter().any(|old| old.shares_rack(one))
        });
        turns.scan(known, |start, turn| Some(std::mem::replace(start, *start + turn.len())..*start))
    }

    /// Gives a new cluster the options that must not change an existing one. Later nodes get the options of the first ones.
    pub fn choose_defaults(&mut self, datastore: Option<Datastore>) {
        // `--set data_store=1` also suits a memcached that is too old for the log. In one rack of Redis, the log checks the keys
        // of scripts, and lets the rack grow.
        if !self.has_memcached() || self.racks().len() > 1 && datastore == Some(Datastore::Memcached) {
            self.options.entry("replication".to_owned()).or_insert_with(|| "log".to_owned());
        }
        if !self.has_memcached() {
            self.options.entry("strict_script_keys".to_owned()).or_insert_with(|| "true".to_owned());
        }
        if !self.has_memcached() && !self.options.contains_key("database") {
            self.options.entry("databases".to_owned()).or_insert_with(|| Database::COUNT_MAX.to_string());
        }
        if !self.has_memcached() && !self.options.get("listen").is_some_and(|listen| listen.starts_with('/')) {
            self.options.entry("sentinel_listen".to_owned()).or_insert_with(|| "{host}:26379".to_owned());
        }
    }

    /// Returns true if the datastores need `EVICTION`. memcached evicts by itself.
    pub fn evicts(&self) -> bool {
        self.workload == Workload::Cache && !self.has_memcached()
    }

    /// Returns the lines for `redis.conf`. A store without the log needs the persistence that Redis has by default.
    pub fn datastore_settings(&self) -> Option<&'static str> {
        let has_log = !self.has_memcached() && self.options.get("replication").is_some_and(|mode| mode == "log");
        if self.evicts() { Some(FOR_CACHE) } else { has_log.then_some(FOR_STORE) }
    }

    pub fn has_memcached(&self) -> bool {
        self.options.get("data_store").is_some_and(|kind| kind == "1")
    }

    pub fn has_admin_token(&self) -> bool {
        self.admin_token || self.password
    }

    /// Returns the address at which the node listens instead of its host.
    pub fn wildcard_of(&self, node: &PlannedNode) -> Option<&'static str> {
        match self.bind {
            _ if node.is_local() || node.host.parse::<IpAddr>().is_ok() => None,
            Bind::Ipv4 => Some("0.0.0.0"),
            Bind::Ipv6 => Some("[::]"),
            Bind::Name => None,
        }
    }

    /// Returns the seed file that names these nodes.
    pub fn seeds(nodes: &[PlannedNode]) -> String {
        nodes.iter().fold(String::new(), |mut text, node| {
            let (host, tokens) = (node.host_before_port(), node.token_list());
            let _ = writeln!(text, "{host}:{PEER_PORT}:{}:{}:{tokens}", node.rack, node.datacenter);
            text
        })
    }

    /// Returns a node's configuration. `directory` is the absolute path at which `init` writes its files.
    pub fn configuration(&self, node: &PlannedNode, start: Start<'_>, directory: &Path) -> String {
        let mut lines = self.options_of(node, directory);
        let turn = match start {
            Start::AtOnce => None,
            Start::After(before) => Some(("join_after", before.host_before_port())),
            Start::Replacing(old) => Some(("replaces", with_brackets(old))),
        };
        lines.extend(turn.filter(|(name, _)| !self.options.contains_key(*name)));
        yaml(lines)
    }

    /// Returns the options of a node with their values.
    pub fn options_of(&self, node: &PlannedNode, directory: &Path) -> Vec<(&str, String)> {
        let host = node.host_before_port();
        let (files, state, datastore) = match node.is_local() {
            true => (directory.to_owned(), directory.to_owned(), host.as_str()),
            false => (PathBuf::from("/etc/dynomite"), PathBuf::from("/var/lib/dynomite"), "127.0.0.1"),
        };
        let file = |name: &str| files.join(name).display().to_string();
        let listener = self.wildcard_of(node).unwrap_or(&host);
        let mut lines = vec![
            ("cluster_name", self.name.clone()),
            ("datacenter", node.datacenter.clone()),
            ("rack", node.rack.clone()),
            ("tokens", node.token_list()),
            ("hash_tag", "{}".to_owned()),
            ("listen", format!("{listener}:8102")),
            ("dyn_listen", format!("{listener}:{PEER_PORT}")),
            ("stats_listen", format!("{listener}:{STATS_PORT}")),
            ("servers", format!("{datastore}:{}:1", if self.has_memcached() { 11211 } else { 6379 })),
            ("read_consistency", if self.workload.is_store() { "dc_quorum" } else { "dc_one" }.to_owned()),
            ("write_consistency", "dc_quorum".to_owned()),
            ("enable_gossip", "true".to_owned()),
            ("fill_empty_datastore", "true".to_owned()),
            ("dyn_seed_provider", "file_provider".to_owned()),
            ("dyn_seed_file", file("seeds")),
            ("state_directory", state.display().to_string()),
        ];
        if listener != host {
            lines.push(("advertise", host.clone()));
        }
        if self.password {
            lines.push(("requirepass_file", file("password")));
        }
        if self.has_admin_token() && !self.options.contains_key("admin_token") {
            lines.push(("admin_token_file", file("admin_token")));
        }
        if self.tls {
            lines.push(("secure_server_option", "all".to_owned()));
            let names = [("peer_tls.certificate", "node.crt"), ("peer_tls.key", "node.key"), ("peer_tls.ca", "ca.crt")];
            lines.extend(names.map(|(option, name)| (option, file(name))));
        }
        for (name, value) in &self.options {
            let is_listener = name.ends_with("listen") && value.starts_with("{host}:");
            let (name, value) = (name.as_str(), value.replace("{host}", if is_listener { listener } else { &host }));
            match lines.iter_mut().find(|(known, _)| *known == name) {
                Some(line) => line.1 = value,
                None => lines.push((name, value)),
            }
        }
        lines
    }
}

/// Returns true for the value of an option that takes several texts, if it is a list in YAML's brackets.
fn is_list(name: &str, value: &str) -> bool {
    let (outer, inner) = name.split_once('.').unwrap_or((name, ""));
    let mut row = GROUPS.iter().flat_map(|(_, rows)| *rows).find(|row| row.name == outer);
    if let Some(OptionKind::Map(rows)) = row.map(|row| row.kind) {
        row = rows.iter().find(|row| row.name == inner);
    }
    value.starts_with('[') && row.is_some_and(|row| matches!(row.kind, OptionKind::Words))
}

/// Returns the value of an option as one line of YAML. A flag or a number that YAML spells in the same way has no quotes.
pub fn scalar(name: &str, value: &str) -> String {
    let is_number = value.parse::<serde_yaml::Number>().is_ok_and(|number| number.to_string() == value);
    if is_number || value.parse::<bool>().is_ok() || is_list(name, value) {
        return value.to_owned();
    }
    match serde_yaml::to_string(value) {
        // serde_yaml continues in a new line after these characters.
        Ok(line) if !value.contains(['\n', '\u{2028}', '\u{2029}']) => line.trim_end_matches('\n').to_owned(),
        _ => quoted(value),
    }
}

/// Writes the options of one pool. A name with a dot is an option within a map.
fn yaml(mut lines: Vec<(&str, String)>) -> String {
    lines.sort_by_key(|(name, _)| name.split_once('.').map(|(map, _)| map));
    let (mut text, mut open) = ("dyn_o_mite:\n".to_owned(), None);
    for (name, value) in lines {
        let value = scalar(name, &value);
        let _ = match name.split_once('.') {
            Some((map, name)) if open.replace(map) == Some(map) => writeln!(text, "    {name}: {value}"),
            Some((map, name)) => writeln!(text, "  {map}:\n    {name}: {value}"),
            None => writeln!(text, "  {name}: {value}"),
        };
    }
    text
}

#[cfg(test)]
mod tests;
