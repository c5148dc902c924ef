//! Converts the nodes of the configuration for the ring and the stats port.
//! Owns: the name of this node. Pure, except for the environment variables that contain the name.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{ConfiguredAddress, HostPort};
use dynomite_cluster::seeds::{environment, list};
use dynomite_cluster::{Announcement, GossipEntry, Resolver, Seed};
use dynomite_ring::{Node, Topology};
use dynomite_state::{ClusterView, Control, NodeView};
use tokio::sync::oneshot;

use crate::config::{Config, Problem, advertise};

/// Returns the cluster as described in the configuration.
pub fn topology(config: &Config) -> Result<Topology, Vec<Problem>> {
    let seeds = config.seeds.iter().map(|seed| node(config, seed));
    Topology::build(own(config), seeds.collect())
        .map_err(|problems| problems.iter().map(|problem| Problem::of_file(problem.to_string())).collect())
}

/// Returns the node that a seed describes.
pub fn node(config: &Config, seed: &Seed) -> Node {
    let same_datacenter = seed.datacenter == config.datacenter;
    Node {
        name: seed.name.clone(),
        host: seed.host.clone(),
        port: seed.port,
        datacenter: seed.datacenter.clone(),
        rack: seed.rack.clone(),
        tokens: seed.tokens.clone(),
        secured: config.secure.covers(same_datacenter, seed.rack == config.rack),
        clients: None,
    }
}

/// Adds the first list of a seed provider to the nodes of the file, without the entries that contradict the file. If the rest
/// contradict each other, `cluster::membership` will judge each of them once the node runs.
pub fn add_seeds(config: &mut Config, mut seeds: Vec<Seed>) {
    let known: BTreeSet<HostPort> = config.seeds.iter().map(Seed::address).collect();
    seeds.retain(|seed| !known.contains(&seed.address()));
    let with = |seeds: &[Seed]| {
        Some(Config { seeds: [&config.seeds, seeds].concat(), ..config.clone() }).filter(|more| topology(more).is_ok())
    };
    // Without any seed the node would take itself for the only rack.
    let without_wrong =
        || with(&seeds.iter().filter(|seed| with(slice::from_ref(seed)).is_some()).cloned().collect::<Vec<_>>());
    if let Some(more) = with(&seeds).or_else(without_wrong) {
        *config = more;
    }
}

/// Returns what an entry of gossip says. C nodes send no port: theirs is assumed to be that of this node.
pub fn announcement(config: &Config, entry: GossipEntry) -> Announcement {
    let same_datacenter = entry.datacenter == config.datacenter;
    let secured = config.secure.covers(same_datacenter, entry.rack == config.rack);
    Announcement {
        is_complete: entry.port.is_some(),
        state: entry.state,
        stamp: entry.stamp,
        is_own: false,
        release: entry.release,
        node: Node {
            name: entry.host.clone(),
            host: entry.host,
            port: entry.port.unwrap_or(config.dyn_listen.port),
            datacenter: entry.datacenter,
            rack: entry.rack,
            tokens: entry.tokens,
            secured,
            clients: entry.clients,
        },
    }
}

/// Waits until every node of the first complete list is a member. Clients that are served earlier would write to this node alone,
/// because nodes that are started together do not know each other at first.
pub async fn until_known(first: oneshot::Receiver<Vec<Seed>>, config: Config, control: Arc<Control>) {
    const PERIOD: Duration = Duration::from_millis(10);
    let mut missing = first.await.unwrap_or_default();
    // A list names this node, too, perhaps by another address than its own.
    missing.retain(|seed| {
        (&seed.datacenter, &seed.rack) != (&config.datacenter, &config.rack)
            || !seed.tokens.iter().any(|token| config.tokens.contains(token))
    });
    loop {
        let view = control.members.cluster();
        let nodes = || view.datacenters.iter().flat_map(|datacenter| &datacenter.racks).flat_map(|rack| &rack.nodes);
        missing.retain(|seed| !nodes().any(|node| node.host == seed.host && node.port == seed.port));
        missing.retain(|seed| !control.members.verifier.is_removed(&node(&config, seed)));
        if missing.is_empty() {
            return;
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// This node.
pub fn own(config: &Config) -> Node {
    Node {
        name: config.dyn_listen.host.clone(),
        host: config.dyn_listen.host.clone(),
        port: config.dyn_listen.port,
        datacenter: config.datacenter.clone(),
        rack: config.rack.clone(),
        tokens: config.tokens.clone(),
        secured: false,
        clients: advertise::clients(config, &environment),
    }
}

/// Returns every name that leads to this node, according to this machine and the file. `host_name` is that of the
/// machine.
pub fn own_names(config: &Config, host_name: &str) -> Vec<String> {
    let resolver = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let with_domain = search_domains(&resolver).map(|domain| format!("{host_name}.{domain}"));
    let mut names: Vec<String> =
        with_domain.chain([host_name.to_owned(), advertise::address(config, &environment).host]).collect();
    names.extend([&config.dyn_listen, &config.stats_listen].map(|listener| listener.host.clone()));
    if let ConfiguredAddress::Tcp(listener) = &config.listen {
        names.push(listener.host.clone());
    }
    names.extend(config.stats_names.iter().cloned());
    names
}

/// Returns the domains that the resolver appends to a short name.
fn search_domains(resolver: &str) -> impl Iterator<Item = &str> {
    let words = resolver.lines().map(str::split_whitespace);
    words.filter_map(|mut words| matches!(words.next(), Some("search" | "domain")).then_some(words)).flatten()
}

/// Returns the content of `/cluster_describe`. The name of a peer is its IPv4 address, which operators' tools compare, or its
/// host while that has none.
pub fn view(config: &Config, topology: &Topology, resolver: &Resolver) -> ClusterView {
    let mut view = ClusterView::default();
    view.add(&config.datacenter, &config.rack, own_view(config, topology.own()));
    for (_, peer) in topology.nodes().skip(1) {
        let address = resolver.addresses(&peer.host).into_iter().find(IpAddr::is_ipv4);
        let node = NodeView {
            name: address.map_or_else(|| peer.host.clone(), |address| address.to_string()),
            host: peer.host.clone(),
            port: peer.port,
            token: peer.tokens.first().map_or(0, |token| token.0),
        };
        view.add(&peer.datacenter, &peer.rack, node);
    }
    let peers = topology.nodes().skip(1).map(|(_, peer)| list::entry(&peer.host, peer.port, peer));
    let own = advertise::address(config, &environment);
    view.entries = std::iter::once(list::entry(&own.host, own.port, topology.own())).chain(peers).collect();
    view
}

fn own_view(config: &Config, own: &Node) -> NodeView {
    let HostPort { host, port } = advertise::address(config, &environment);
    let public = environment(&config.environment.variable("PUBLIC_IPV4")).filter(|text| !text.is_empty());
    let listener = &config.dyn_listen;
    let is_number = listener.host.starts_with(|c: char| c.is_ascii_digit()) && !listener.is_wildcard();
    NodeView {
        name: public.unwrap_or_else(|| if is_number { listener.host.clone() } else { host.clone() }),
        host,
        port,
        token: own.tokens.first().map_or(0, |token| token.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Secure, check};

    const FILE: &str = "p:\n  listen: 127.0.0.1:8102\n  dyn_listen: 127.0.0.1:8101\n  tokens: 7,9\n  datacenter: d1\n  \
                        rack: r1\n  servers: 127.0.0.1:22122:1\n  dyn_seeds:\n  \
                        - 127.0.0.2:8101:r2:d1:5\n  - 127.0.0.3:8101:r1:d2:6 third:8101\n";

    #[test]
    fn nodes_are_numbered_in_the_order_of_the_file() {
        let config = Config { secure: Secure::Datacenter, ..check(FILE).expect("valid").config };
        let topology = topology(&config).expect("a topology");
        let nodes: Vec<_> = topology.nodes().map(|(_, node)| (node.name.as_str(), node.secured)).collect();
        assert_eq!(nodes, [("127.0.0.1", false), ("127.0.0.2", false), ("third", true)]);
        assert_eq!(topology.own().tokens[0].0, 9);
    }

    #[test]
    fn the_view_starts_with_this_node() {
        let config = check(FILE).expect("valid").config;
        let view = view(&config, &topology(&config).expect("a topology"), &Resolver::default());
        assert_eq!((view.datacenters.len(), view.datacenters[0].racks.len()), (2, 2));
        let own = &view.datacenters[0].racks[0].nodes[0];
        assert_eq!((own.name.as_str(), own.port, own.token), ("127.0.0.1", 8101, 9));
    }

    #[test]
    fn the_entries_of_a_view_are_seeds() {
        let config = check(&FILE.replace("127.0.0.1:8101", "0.0.0.0:8100")).expect("valid").config;
        let view = view(&config, &topology(&config).expect("a topology"), &Resolver::default());
        let wanted = ["127.0.0.1:8100:r1:d1:7,9", "127.0.0.2:8101:r2:d1:5", "127.0.0.3:8101:r1:d2:6"];
        assert_eq!(view.entries, wanted);
    }

    #[test]
    fn seeds_of_a_provider_are_added_unless_they_contradict_the_file() {
        let check_hosts = |entries: &[&str], wanted: &[&str]| {
            let mut config = check(FILE).expect("valid").config;
            add_seeds(
                &mut config,
                entries.iter().map(|entry| dynomite_cluster::seeds::seed::seed(entry).expect("a seed")).collect(),
            );
            assert_eq!(config.seeds.iter().map(|seed| seed.host.as_str()).collect::<Vec<_>>(), wanted, "{entries:?}");
        };
        let (own, known, new) = ("n:8101:r1:d1:7", "127.0.0.3:8101:r1:d2:6", "127.0.0.4:8101:r1:d2:8");
        check_hosts(&[own, known, new], &["127.0.0.2", "127.0.0.3", "n", "127.0.0.4"]);
        check_hosts(&[new, "127.0.0.5:8101:r1:d2:6"], &["127.0.0.2", "127.0.0.3", "127.0.0.4"]);
    }

    #[test]
    fn a_short_host_name_is_known_with_its_domains() {
        let text =
            "# search x\nnameserver 10.0.0.1\nsearch a.example.com  example.com\ndomain b.org\noptions ndots:5\n";
        assert_eq!(search_domains(text).collect::<Vec<_>>(), ["a.example.com", "example.com", "b.org"]);
        let config =
            check(&FILE.replace("  tokens", "  stats_names: [stats.example.com]\n  tokens")).expect("valid").config;
        let names = own_names(&config, "node1");
        for name in ["node1", "127.0.0.1", "stats.example.com"] {
            assert!(names.iter().any(|own| own == name), "{name}: {names:?}");
        }
    }
}
