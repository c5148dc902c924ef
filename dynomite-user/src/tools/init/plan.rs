//! The description of a cluster that `init` keeps, and the text of each node's files. Pure.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use serde::{Deserialize, Serialize};

use super::tokens;
use crate::config;

pub const FORMAT: u32 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub format: u32,
    pub name: String,
    pub tls: bool,
    pub password: bool,
    #[serde(default, skip_serializing_if = "Workload::is_store")]
    pub workload: Workload,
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

/// The settings of the datastore for a cache.
pub const EVICTION: &str = "\
# Settings of Redis or Valkey for a cache. Add these lines to the datastore's configuration.
# Give all datastores the same maxmemory, at most about two thirds of a host's memory.
maxmemory 1gb
maxmemory-policy allkeys-lru
# A restarted datastore gets its keys from another rack.
save \"\"
appendonly no
";

/// The options that depend on the node's place, or on files of `init`.
const OWN_OPTIONS: [&str; 8] =
    ["cluster_name", "datacenter", "rack", "tokens", "dyn_listen", "dyn_seeds", "dyn_seed_provider", "dyn_seed_file"];
const PEER_PORT: u16 = 8101;
pub const STATS_PORT: u16 = 22222;

pub fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter))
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
        if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() }
    }

    fn token_list(&self) -> String {
        self.tokens.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
    }
}

impl Plan {
    /// Takes `OPTION=VALUE`.
    pub fn set(&mut self, setting: &str) -> anyhow::Result<()> {
        let parts = setting.split_once('=').filter(|(name, value)| is_name(name) && !value.contains(['\n', '\r']));
        let (name, value) = parts.with_context(|| format!("--set {setting:?} is not OPTION=VALUE"))?;
        ensure!(!OWN_OPTIONS.contains(&name), "--set {name}: init chooses this option itself");
        self.options.insert(name.to_owned(), value.to_owned());
        Ok(())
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
                let host = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
                    Ok(address) if !address.is_unspecified() => address.to_string(),
                    Err(_) if is_name(host) => host.to_ascii_lowercase(),
                    _ => bail!("{host:?} is not the name or the address of a host, without a port"),
                };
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
    pub fn choose_defaults(&mut self) {
        // The option may have any of the spellings of a flag.
        let first =
            self.nodes.first().and_then(|node| config::check(&self.configuration(node, None, Path::new("/"))).ok());
        let repairs_reads = first.is_some_and(|first| first.config.read_repairs_enabled);
        if self.racks().len() > 1 && !self.has_memcached() && !repairs_reads {
            self.options.entry("replication".to_owned()).or_insert_with(|| "log".to_owned());
        }
        if !self.has_memcached() {
            self.options.entry("strict_script_keys".to_owned()).or_insert_with(|| "true".to_owned());
        }
    }

    /// Returns true if the datastores need `EVICTION`. memcached evicts by itself.
    pub fn evicts(&self) -> bool {
        self.workload == Workload::Cache && !self.has_memcached()
    }

    pub fn has_memcached(&self) -> bool {
        self.options.get("data_store").is_some_and(|kind| kind == "1")
    }

    /// Returns the seed file that names these nodes.
    pub fn seeds(nodes: &[PlannedNode]) -> String {
        nodes.iter().fold(String::new(), |mut text, node| {
            let (host, tokens) = (node.host_before_port(), node.token_list());
            let _ = writeln!(text, "{host}:{PEER_PORT}:{}:{}:{tokens}", node.rack, node.datacenter);
            text
        })
    }

    /// Returns a node's configuration. `directory` is the absolute path at which `init` writes its files, and the node
    /// joins `after` another one.
    pub fn configuration(&self, node: &PlannedNode, after: Option<&PlannedNode>, directory: &Path) -> String {
        let host = node.host_before_port();
        let (files, state, datastore) = match node.is_local() {
            true => (directory.to_owned(), directory.to_owned(), host.as_str()),
            false => (PathBuf::from("/etc/dynomite"), PathBuf::from("/var/lib/dynomite"), "127.0.0.1"),
        };
        let file = |name: &str| files.join(name).display().to_string();
        let mut lines = vec![
            ("cluster_name", self.name.clone()),
            ("datacenter", node.datacenter.clone()),
            ("rack", node.rack.clone()),
            ("tokens", node.token_list()),
            ("hash_tag", "{}".to_owned()),
            ("listen", format!("{host}:8102")),
            ("dyn_listen", format!("{host}:{PEER_PORT}")),
            ("stats_listen", format!("{host}:{STATS_PORT}")),
            ("servers", format!("{datastore}:{}:1", if self.has_memcached() { 11211 } else { 6379 })),
            ("read_consistency", if self.workload.is_store() { "dc_quorum" } else { "dc_one" }.to_owned()),
            ("write_consistency", "dc_quorum".to_owned()),
            ("enable_gossip", "true".to_owned()),
            ("fill_empty_datastore", "true".to_owned()),
            ("dyn_seed_provider", "file_provider".to_owned()),
            ("dyn_seed_file", file("seeds")),
            ("hints_directory", state.display().to_string()),
            ("legacy_metrics", "false".to_owned()),
        ];
        lines.extend(after.map(|node| ("join_after", node.host_before_port())));
        if self.password {
            lines.extend([("requirepass_file", file("password")), ("admin_token_file", file("admin_token"))]);
        }
        if self.tls {
            lines.push(("secure_server_option", "all".to_owned()));
            let names = [("peer_tls.certificate", "node.crt"), ("peer_tls.key", "node.key"), ("peer_tls.ca", "ca.crt")];
            lines.extend(names.map(|(option, name)| (option, file(name))));
        }
        for (name, value) in &self.options {
            let value = value.replace("{host}", &host);
            match lines.iter_mut().find(|(known, _)| known == name) {
                Some(line) => line.1 = value,
                None => lines.push((name, value)),
            }
        }
        yaml(lines)
    }
}

/// Returns true for the value of an option that takes several texts, if it is a list in YAML's brackets.
fn is_list(name: &str, value: &str) -> bool {
    let mut rows = config::options::GROUPS.iter().flat_map(|(_, rows)| *rows);
    value.starts_with('[') && rows.any(|row| row.name == name && matches!(row.kind, config::options::OptionKind::Words))
}

/// Writes the options of one pool. A name with a dot is an option within a map.
fn yaml(mut lines: Vec<(&str, String)>) -> String {
    lines.sort_by_key(|(name, _)| name.split_once('.').map(|(map, _)| map));
    let (mut text, mut open) = ("dyn_o_mite:\n".to_owned(), None);
    for (name, value) in lines {
        let is_plain = value.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '/')
            && value.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_./:,".contains(letter))
            && !value.ends_with(':')
            && !value.eq_ignore_ascii_case("null");
        let value = if is_plain || is_list(name, &value) { value } else { quoted(&value) };
        let _ = match name.split_once('.') {
            Some((map, name)) if open.replace(map) == Some(map) => writeln!(text, "    {name}: {value}"),
            Some((map, name)) => writeln!(text, "  {map}:\n    {name}: {value}"),
            None => writeln!(text, "  {name}: {value}"),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(racks: &str) -> anyhow::Result<Plan> {
        let mut plan = Plan { name: "c".into(), tls: true, password: true, ..Plan::default() };
        plan.add(&racks.split(' ').map(str::to_owned).collect::<Vec<_>>()).map(|()| plan)
    }

    #[test]
    fn a_remote_node_has_the_paths_of_the_package_and_a_local_one_its_directory() {
        let mut plan = planned("d/r1=Node1.example,fd00::7 d/r2=127.0.0.2,[::1]").unwrap();
        for setting in ["kernel.mode=off", "listen={host}:6380", "kernel.flows_max=7", "hash_tag=[]"] {
            plan.set(setting).unwrap();
        }
        let configs = plan.nodes.iter().map(|node| plan.configuration(node, None, Path::new("/a b: #c")));
        let configs: Vec<_> = configs.map(|text| config::check(&text).expect(&text).config).collect();
        let of = |config: &config::Config| {
            format!("{} {} {}", config.listen, config.datastore.address, config.seed_file.as_ref().unwrap().display())
        };
        assert_eq!(of(&configs[0]), "node1.example:6380 127.0.0.1:6379 /etc/dynomite/seeds");
        assert_eq!(of(&configs[2]), "127.0.0.2:6380 127.0.0.2:6379 /a b: #c/seeds");
        assert_eq!((configs[1].kernel.flows_max, &configs[1].tokens), (7, &configs[3].tokens));
        let seeds = dynomite_cluster::seeds::list::parse(Plan::seeds(&plan.nodes).as_bytes()).unwrap();
        assert_eq!((seeds.seeds.len(), seeds.refused), (4, Vec::new()));
    }

    #[test]
    fn an_option_with_several_texts_takes_a_list_or_one_text() {
        for (value, prefixes) in [("['bull:', \"rq:\"]", &["bull:", "rq:"][..]), ("bull:", &["bull:"])] {
            let mut plan = planned("d/r1=a").unwrap();
            plan.set(&format!("hash_prefixes={value}")).unwrap();
            let text = plan.configuration(&plan.nodes[0], None, Path::new("/a"));
            assert_eq!(config::check(&text).expect(&text).config.partitioner.prefixes, prefixes);
        }
    }

    #[test]
    fn memcached_gets_its_own_port() {
        let mut plan = Plan { password: false, ..planned("d/r1=a").unwrap() };
        plan.set("data_store=1").unwrap();
        let text = plan.configuration(&plan.nodes[0], None, Path::new("/a"));
        assert_eq!(config::check(&text).expect(&text).config.datastore.address.to_string(), "127.0.0.1:11211");
    }

    #[test]
    fn new_nodes_start_one_at_a_time_and_a_new_rack_together() {
        let mut plan = planned("d/r1=a d/r2=b").unwrap();
        assert!(plan.turns(0).eq(std::iter::once(0..2)));
        plan.add(&["d/r1=c,e", "d/r3=f,g,h", "d/r2=i,j"].map(str::to_owned)).unwrap();
        assert!(plan.turns(2).eq([2..3, 3..4, 4..7, 7..8, 8..9]));
    }

    #[test]
    fn wrong_hosts_are_refused() {
        for (racks, error) in [
            ("r1=a", "is not DATACENTER/RACK"),
            ("d/r:1=a", "is not DATACENTER/RACK"),
            ("d/r=a:8101", "without a port"),
            ("d/r=a,", "without a port"),
            ("d/r=../a", "without a port"),
            ("d/r=0.0.0.0", "without a port"),
            ("d/r1=a d/r2=A", "a is given twice"),
        ] {
            assert!(planned(racks).unwrap_err().to_string().contains(error), "{racks}");
        }
        let mut plan = planned("d/r1=a").unwrap();
        assert_eq!(plan.add(&["d/r2=a".into()]).unwrap_err().to_string(), "a is in d/r1 already");
    }
}
