//! Checks this node's addresses and position against those of the other nodes in the file.
//! Owns: which values must differ, and which should be equal. Knows nothing of: YAML.

pub mod names;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use dynomite_base::{ConfiguredAddress, HostPort};
use dynomite_cluster::{Seed, SeedProvider};
use dynomite_protocol::Protocol;

use super::problem::Problem;
use super::{Config, ConfiguredDatastore};

/// Returns the line in which the file sets an option.
pub type LineOf<'a> = &'a dyn Fn(&str) -> Option<usize>;

/// Each listener needs its own address, and it must not be that of the datastore: a node that is its own datastore
/// would send requests to itself until they time out.
pub fn listeners(config: &Config, line: LineOf<'_>, problems: &mut Vec<Problem>) {
    let mut taken = vec![("listen", config.listen.clone())];
    let others = [("dyn_listen", &config.dyn_listen), ("stats_listen", &config.stats_listen)];
    let tls = config.tls_listen.iter().map(|address| ("tls_listen", address));
    let sentinel = config.sentinel_listen.iter().map(|address| ("sentinel_listen", address));
    let has_tcp = matches!(config.listen, ConfiguredAddress::Tcp(_)) || config.tls_listen.is_some();
    if config.sentinel_listen.is_some() && !(has_tcp && config.protocol == Protocol::Resp) {
        let text = "directive \"sentinel_listen\" needs Redis, and a TCP port for clients".to_owned();
        problems.push(Problem { line: line("sentinel_listen"), text });
    }
    for (key, address) in others.into_iter().chain(tls).chain(sentinel) {
        let address = ConfiguredAddress::Tcp(address.clone());
        if let Some((other, _)) = taken.iter().find(|(_, other)| is_same(&address, other)) {
            let text = format!("directive \"{key}\" has the address of \"{other}\"");
            problems.push(Problem { line: line(key).or(line(other)), text });
        }
        taken.push((key, address));
    }
    let ConfiguredDatastore { address, .. } = &config.datastore;
    if let Some((other, _)) = taken.iter().find(|(_, other)| is_same(address, other)) {
        let text = format!("directive \"servers\" has the address of \"{other}\": the node would be its own datastore");
        problems.push(Problem { line: line("servers"), text });
    }
}

fn is_same(one: &ConfiguredAddress, other: &ConfiguredAddress) -> bool {
    match (one, other) {
        (ConfiguredAddress::Tcp(one), ConfiguredAddress::Tcp(other)) => one.port != 0 && collide(one, other),
        (ConfiguredAddress::Unix(one), ConfiguredAddress::Unix(other)) => one == other,
        _ => false,
    }
}

/// The provider of more seeds, and what it needs.
pub fn provider(config: &Config, line: LineOf<'_>, problems: &mut Vec<Problem>, warnings: &mut Vec<Problem>) {
    let at = line("dyn_seed_provider");
    match (config.seed_provider, &config.seed_file) {
        (SeedProvider::File, None) => {
            let text = "directive \"dyn_seed_provider\": file_provider reads a file: name it in \"dyn_seed_file\"";
            problems.push(Problem { line: at, text: text.to_owned() });
        }
        (SeedProvider::Unknown, _) => {
            let text = "directive \"dyn_seed_provider\" is none of 'simple_provider' 'file_provider' 'dns_provider' \
                        'florida_provider' and has no effect: members are those of dyn_seeds";
            warnings.push(Problem { line: at, text: text.to_owned() });
        }
        _ => {}
    }
    if config.seed_file.is_some() && config.seed_provider != SeedProvider::File {
        let text = "directive \"dyn_seed_file\" has no effect without \"dyn_seed_provider: file_provider\"";
        warnings.push(Problem { line: line("dyn_seed_file"), text: text.to_owned() });
    }
}

/// Reports names of datacenters and racks that look like typing errors. They are valid.
pub fn places(config: &Config, line: LineOf<'_>, warnings: &mut Vec<Problem>) {
    if config.seeds.is_empty() {
        return;
    }
    let shares_datacenter = config.seeds.iter().any(|seed| seed.datacenter == config.datacenter);
    let shares_rack = config.seeds.iter().any(|seed| seed.rack == config.rack);
    for (key, name, is_shared) in
        [("datacenter", &config.datacenter, shares_datacenter), ("rack", &config.rack, shares_rack)]
    {
        if line(key).is_none() && !is_shared {
            let text = format!("directive \"{key}\" is missing: this node is in '{name}', and no seed is");
            warnings.push(Problem { line: line("dyn_seeds"), text });
        }
    }
    if !shares_datacenter
        && let Some(seed) = config.seeds.iter().find(|seed| is_cut_short(&config.datacenter, &seed.datacenter))
    {
        let text = format!(
            "directive \"dyn_seeds\" has the datacenter '{}', and this node is in '{}': the names differ, so they are treated as separate",
            seed.datacenter, config.datacenter
        );
        warnings.push(Problem::at(seed.line, text));
    }
    let mut datacenters = BTreeMap::from([(plain(&config.datacenter), config.datacenter.as_str())]);
    let mut racks = BTreeMap::from([((config.datacenter.as_str(), plain(&config.rack)), config.rack.as_str())]);
    for seed in &config.seeds {
        let said = |text: String| Problem::at(seed.line, format!("directive \"dyn_seeds\" {text}"));
        let (datacenter, rack) = (seed.datacenter.as_str(), seed.rack.as_str());
        let is_exchanged = datacenter != config.datacenter
            && config.datacenter != config.rack
            && (rack == config.datacenter || datacenter == config.rack);
        if is_exchanged {
            warnings.push(said(format!(
                "has {} in rack '{rack}' of datacenter '{datacenter}': the order is host:port:rack:datacenter:token",
                seed.address()
            )));
            continue;
        }
        let known = *datacenters.entry(plain(datacenter)).or_insert(datacenter);
        if known != datacenter {
            warnings.push(said(format!(
                "has the datacenters '{known}' and '{datacenter}': the names differ, so they are treated as separate"
            )));
        }
        let known = *racks.entry((datacenter, plain(rack))).or_insert(rack);
        if known != rack {
            warnings.push(said(format!("has the racks '{known}' and '{rack}' in '{datacenter}': the names differ, so they are treated as separate")));
        }
    }
}

/// Returns true if one name is the beginning of the other one (`us-east`, `us-east-1`), but not for `dc1` and `dc10`.
fn is_cut_short(one: &str, other: &str) -> bool {
    let (short, long) = if one.len() < other.len() { (one, other) } else { (other, one) };
    long.strip_prefix(short).is_some_and(|rest| rest.starts_with(|c: char| !c.is_alphanumeric()))
}

/// Returns a name without the characters that are often spelled differently.
fn plain(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Returns true if a rack has more than one node.
pub fn shares_a_rack(config: &Config) -> bool {
    let own = (config.datacenter.as_str(), config.rack.as_str());
    let mut racks = BTreeSet::from([own]);
    !config.seeds.iter().all(|seed| racks.insert((&seed.datacenter, &seed.rack)))
}

/// Checks the seeds against this node and each other. Every node may have the same list of seeds: identical entries,
/// and an entry for this node, are ignored. Contradictory entries are errors.
pub fn seeds(config: &mut Config, problems: &mut Vec<Problem>, warnings: &mut Vec<Problem>) {
    let mut owners: BTreeMap<(String, String, u32), String> = BTreeMap::new();
    for token in &config.tokens {
        owners.insert((config.datacenter.clone(), config.rack.clone(), token.0), "this node".to_owned());
    }
    let mut kept: Vec<Seed> = Vec::new();
    let mut positions: BTreeMap<HostPort, usize> = BTreeMap::new();
    for seed in std::mem::take(&mut config.seeds) {
        let address = seed.address();
        let said = |text: String| Problem::at(seed.line, format!("directive \"dyn_seeds\" {text}"));
        if collide(&address, &config.dyn_listen) {
            let same =
                (&seed.datacenter, &seed.rack, &seed.tokens) == (&config.datacenter, &config.rack, &config.tokens);
            match same {
                true => warnings.push(said(format!("has this node itself, {address}: ignored"))),
                false => problems.push(said(format!(
                    "has this node itself, {address}, with another datacenter, rack or token than its own"
                ))),
            }
            continue;
        }
        if let Some(other) = positions.get(&address).map(|at| &kept[*at]) {
            let same = Seed { line: seed.line, ..other.clone() } == seed;
            match same {
                true => warnings.push(said(format!("has {address} twice"))),
                false => problems.push(said(format!("has {address} twice, with different values"))),
            }
            continue;
        }
        for token in &seed.tokens {
            let place = (seed.datacenter.clone(), seed.rack.clone(), token.0);
            if let Some(owner) = owners.insert(place, address.to_string()) {
                problems.push(said(format!(
                    "has the token {} of {owner} again for {address}, in rack '{}' of datacenter '{}'",
                    token.0, seed.rack, seed.datacenter
                )));
            }
        }
        if seed.tokens.len() > 1 {
            warnings.push(said("has several tokens for one node: C nodes cannot join this cluster".to_owned()));
        }
        positions.insert(address, kept.len());
        kept.push(seed);
    }
    config.seeds = kept;
}

/// Returns true if a client of one address could reach a socket bound to the other.
fn collide(one: &HostPort, other: &HostPort) -> bool {
    let loopback = |address: &HostPort| {
        address.host == "localhost" || address.host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    };
    let covers = |wide: &HostPort, narrow: &HostPort| wide.is_wildcard() && (narrow.is_wildcard() || loopback(narrow));
    one.port == other.port && (one.host == other.host || covers(one, other) || covers(other, one))
}
