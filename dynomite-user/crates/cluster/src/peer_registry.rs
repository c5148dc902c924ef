//! The `PeerStatus` of every peer: finds their addresses, and shows their counters.
//! Owns: the address to dial for each of them. Knows nothing of: links, requests.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use dynomite_base::stats::peers;
use dynomite_base::stats::render::{Section, Sections};
use dynomite_base::{Clock, MissedWrite, PeerStat, PeerStats, Stat, Stats, lock};
use dynomite_ring::{Node, Topology};
use dynomite_state::peer_status::is_same_machine;
use dynomite_state::{LoggedFault, PeerDirectory, PeerStatus};
use tokio::sync::Notify;

use crate::resolver::{Resolution, Resolver};

/// All other nodes. There is one registry in a process.
pub struct PeerRegistry {
    clock: Clock,
    peers: Mutex<BTreeMap<(String, u16), Arc<PeerStatus>>>,
    /// The hosts of nodes that are no members now, but may come back.
    expected: Mutex<Vec<String>>,
    resolver: Arc<Resolver>,
    /// Notified after the first attempt to connect to a peer.
    settled: Arc<Notify>,
    /// Each worker's counters for this node's own datastore.
    own_counts: Mutex<Vec<Arc<PeerStats>>>,
    /// The stats of the control thread.
    stats: Arc<Stats>,
}

impl PeerRegistry {
    pub fn new(resolver: &Arc<Resolver>, stats: Arc<Stats>) -> Arc<PeerRegistry> {
        let peer_registry = Arc::new(PeerRegistry {
            clock: Clock::start(),
            peers: Mutex::default(),
            expected: Mutex::default(),
            resolver: resolver.clone(),
            settled: Arc::default(),
            own_counts: Mutex::default(),
            stats,
        });
        let weak = Arc::downgrade(&peer_registry);
        resolver.listen(move |found| {
            if let Some(peer_registry) = weak.upgrade() {
                peer_registry.found(found);
            }
        });
        peer_registry
    }

    /// A series for every reason that occurred: most never do.
    fn show_missed_writes(&self, members: &[Arc<PeerStatus>], section: &mut Section) {
        let mut show = |counts: &Mutex<Vec<Arc<PeerStats>>>, labels: &[(&'static str, &str)]| {
            let counts = lock(counts);
            for why in MissedWrite::ALL {
                let value = peers::total_missed(&counts, *why);
                if value > 0 {
                    section.counter("missed_writes_by_reason", "writes that a replica did not apply, by reason", value);
                    labels.iter().for_each(|(label, value)| section.labelled(label, *value));
                    section.labelled("reason", why.name());
                }
            }
        };
        show(&self.own_counts, &[("peer", "own_datastore")]);
        for peer in members {
            let id = peer.id();
            let place = [("peer_datacenter", peer.datacenter.as_str()), ("peer_rack", peer.rack.as_str())];
            show(&peer.counts, &[("peer", id.as_str()), place[0], place[1]]);
        }
    }

    /// Forgets the nodes that have left.
    pub fn set_topology(&self, topology: &Topology) {
        lock(&self.peers).retain(|(host, port), _| topology.find(host, *port).is_some());
        // A caller may wait for one of them.
        self.settled.notify_one();
    }

    /// Waits until the first attempt to connect to every peer has succeeded or failed.
    pub async fn settled(&self) {
        while !self.is_settled() {
            self.settled.notified().await;
        }
    }

    /// Returns true if the first attempt to connect to every peer has succeeded or failed.
    pub fn is_settled(&self) -> bool {
        !lock(&self.peers).values().any(|peer| peer.awaits_first_try())
    }

    /// Returns true if it is the address of a peer.
    pub fn has_address(&self, ip: IpAddr) -> bool {
        self.at_address(ip).is_some()
    }

    /// Returns a peer with this address.
    pub fn at_address(&self, ip: IpAddr) -> Option<Arc<PeerStatus>> {
        lock(&self.peers).values().find(|peer| lock(&peer.address).is_some_and(|address| address.ip() == ip)).cloned()
    }

    /// Returns true if a connection from this address may be that of a member. On loopback all nodes have the same address.
    pub fn may_be_member(&self, ip: IpAddr) -> bool {
        let is_at =
            |host: &String| self.resolver.addresses(host).into_iter().any(|address| is_same_machine(address, ip));
        lock(&self.peers).values().any(|peer| peer.may_connect_from(ip)) || lock(&self.expected).iter().any(is_at)
    }

    /// Sets the hosts of nodes that are no members now, but may connect to become ones.
    pub fn set_expected(&self, hosts: Vec<String>) {
        hosts.iter().for_each(|host| self.resolver.follow(host));
        *lock(&self.expected) = hosts;
    }

    /// Returns true if not all peers are connected.
    pub fn lacks_links(&self) -> bool {
        lock(&self.peers).values().any(|peer| !peer.is_up())
    }

    pub fn find(&self, host: &str, port: u16) -> Option<Arc<PeerStatus>> {
        lock(&self.peers).get(&(host.to_owned(), port)).cloned()
    }

    /// Returns the configured addresses of the peers with this name, host, IP address or `host:port`.
    pub fn called(&self, name: &str) -> Vec<String> {
        let number = name.parse::<IpAddr>().ok();
        let peers = lock(&self.peers);
        let is_called = |peer: &&Arc<PeerStatus>| {
            let is_there = || number.is_some() && lock(&peer.address).map(|address| address.ip()) == number;
            peer.name == name || peer.host == name || peer.id() == name || is_there()
        };
        peers.values().filter(is_called).map(|peer| peer.id()).collect()
    }

    pub fn addresses(&self) -> Vec<String> {
        lock(&self.peers).values().map(|peer| peer.id()).collect()
    }

    /// The name of a host was looked up.
    fn found(&self, found: &Resolution<'_>) {
        let peers: Vec<Arc<PeerStatus>> =
            lock(&self.peers).values().filter(|peer| peer.host == found.host).cloned().collect();
        for peer_status in peers {
            let is_wanted = peer_status.is_wanted.load(Ordering::Relaxed);
            if found.addresses.is_empty() {
                peer_status.tried();
                if is_wanted && peer_status.lookups.is_due(LoggedFault::Away, self.clock.now()) {
                    let PeerStatus { host, port, .. } = &*peer_status;
                    tracing::warn!("peer {host}:{port} cannot be found: its name has no address; retrying");
                }
                continue;
            }
            peer_status.lookups.recovers();
            let mut address = lock(&peer_status.address);
            let known = address.and_then(|known| found.addresses.iter().position(|one| *one == known.ip()));
            let next = match (known, is_wanted) {
                (Some(_), false) => continue,
                // The current address was not reached, so the next one is used if there are several.
                (Some(known), true) => (known + 1) % found.addresses.len(),
                (None, _) => 0,
            };
            *address = Some(SocketAddr::new(found.addresses[next], peer_status.port));
            peer_status.is_wanted.store(false, Ordering::Relaxed);
        }
    }
}

impl PeerDirectory for PeerRegistry {
    fn status_of(&self, node: &Node) -> Arc<PeerStatus> {
        self.resolver.follow(&node.host);
        let mut peers = lock(&self.peers);
        let create = || {
            let settled = self.settled.clone();
            let peer_status = PeerStatus::new(node, move || settled.notify_one());
            // The name of a node that joins was looked up before, and its next lookup may be half a minute away.
            if let Some(known) = self.resolver.addresses(&node.host).first() {
                *lock(&peer_status.address) = Some(SocketAddr::new(*known, node.port));
                peer_status.is_wanted.store(false, Ordering::Relaxed);
            }
            Arc::new(peer_status)
        };
        let peer_status = peers.entry((node.host.clone(), node.port)).or_insert_with(create);
        // The node at this address may have another place than before.
        if (&peer_status.datacenter, &peer_status.rack) != (&node.datacenter, &node.rack) {
            *peer_status = create();
        }
        peer_status.clone()
    }

    fn open_own_counts(&self, stats: &Stats) -> Arc<PeerStats> {
        let counts = stats.for_peer();
        lock(&self.own_counts).push(counts.clone());
        counts
    }

    fn request_lookup(&self, peer_status: &PeerStatus) {
        if peer_status.has_a_name() && !peer_status.is_wanted.swap(true, Ordering::Relaxed) {
            self.resolver.request(&peer_status.host);
        }
    }

    fn is_exempt_from_tls(&self, ip: IpAddr) -> bool {
        lock(&self.peers).values().any(|peer| !peer.is_secured && peer.may_connect_from(ip))
    }
}

impl Sections for PeerRegistry {
    fn sections(&self) -> Vec<Section> {
        let members: Vec<Arc<PeerStatus>> = lock(&self.peers).values().cloned().collect();
        let up = members.iter().filter(|peer| peer.is_up()).count();
        self.stats.set(Stat::peers_up, up as u64);
        self.stats.set(Stat::peers_down, (members.len() - up) as u64);
        let mut section = Section::new("peers");
        let mut show = |show: &dyn Fn(&mut Section, &PeerStatus)| {
            for peer in &members {
                show(&mut section, peer);
                section.labelled("peer", peer.id());
                section.labelled("peer_datacenter", &peer.datacenter);
                section.labelled("peer_rack", &peer.rack);
            }
        };
        show(&|section, peer| section.gauge("reachable", "1: requests are sent to this peer", peer.is_up().into()));
        show(&|section, peer| {
            let links = peer.links_up.load(Ordering::Relaxed);
            section.gauge("links", "working links to this peer, of all workers", links.into());
        });
        show(&|section, peer| {
            let links = peer.links_up.load(Ordering::Relaxed);
            let links_c = links.saturating_sub(peer.links_ours.load(Ordering::Relaxed));
            section.detail("links_c", "of these, links to C Dynomite", links_c.into());
        });
        for stat in PeerStat::ALL {
            show(&|section, peer| stat.show(section, peers::total(&lock(&peer.counts), *stat)));
        }
        show(&|section, peer| {
            let counts = lock(&peer.counts);
            let (recent, all) = (peers::latency(&counts), peers::latencies(&counts));
            section.durations("latency", "from request to reply", recent, all);
        });
        show(&|section, peer| {
            let latency = peers::latency(&lock(&peer.counts));
            section.detail("latency_max", "the longest since the last reset, in microseconds", latency.max);
        });
        self.show_missed_writes(&members, &mut section);
        vec![section]
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use dynomite_base::Address;

    use super::*;

    pub fn node(host: &str) -> Node {
        Node {
            name: host.to_owned(),
            host: host.to_owned(),
            port: 8101,
            datacenter: "a".to_owned(),
            rack: "r".to_owned(),
            tokens: Vec::new(),
            secured: false,
            clients: None,
        }
    }

    #[test]
    fn numbers_need_no_resolver_names_do() {
        let resolver = Arc::new(Resolver::default());
        let peer_registry = PeerRegistry::new(&resolver, Stats::alone());
        assert!(peer_registry.status_of(&node("127.0.0.9")).address().is_some());
        let named = peer_registry.status_of(&node("localhost"));
        assert!(named.address().is_none());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        let found = async {
            while named.address().is_none() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        runtime.block_on(async {
            tokio::select! {
                () = resolver.clone().run() => unreachable!("it never ends"),
                () = found => {}
            }
        });
        let Some(Address::Tcp(address)) = named.address() else { panic!("no address") };
        assert!(address.ip().is_loopback() && address.port() == 8101);
    }

    #[test]
    fn an_address_that_was_not_reached_gives_way_to_the_next() {
        let peer_registry = PeerRegistry::new(&Arc::default(), Stats::alone());
        let named = peer_registry.status_of(&node("one"));
        let check = |found: &[&str], expected: &str| {
            let addresses: Vec<IpAddr> = found.iter().map(|text| text.parse().expect("an address")).collect();
            peer_registry.found(&Resolution { host: "one", addresses: &addresses, is_changed: false });
            assert_eq!(*lock(&named.address), Some(SocketAddr::new(expected.parse().unwrap(), 8101)), "{found:?}");
        };
        check(&["10.0.0.1", "10.0.0.2"], "10.0.0.1");
        check(&["10.0.0.2", "10.0.0.1"], "10.0.0.1");
        peer_registry.request_lookup(&named);
        check(&[], "10.0.0.1");
        check(&["10.0.0.1", "10.0.0.2"], "10.0.0.2");
        check(&["10.0.0.3"], "10.0.0.3");
    }

    #[test]
    fn a_new_peer_has_the_address_that_its_name_had_before() {
        let resolver = Arc::<Resolver>::default();
        resolver.follow("one");
        resolver.found("one", &["10.0.0.1".parse().unwrap()]);
        let named = PeerRegistry::new(&resolver, Stats::alone()).status_of(&node("one"));
        assert_eq!(*lock(&named.address), "10.0.0.1:8101".parse().ok());
    }

    #[test]
    fn nodes_that_have_left_are_forgotten() {
        let peer_registry = PeerRegistry::new(&Arc::default(), Stats::alone());
        let topology = dynomite_ring::topology::sketch("a/r:1 a/s:1");
        ["127.0.0.2", "127.0.0.3"].iter().for_each(|host| _ = peer_registry.status_of(&node(host)));
        peer_registry.set_topology(&topology);
        assert_eq!(peer_registry.addresses(), ["127.0.0.2:8101"]);
    }

    #[test]
    fn an_expected_node_may_connect() {
        let peer_registry = PeerRegistry::new(&Arc::default(), Stats::alone());
        let _ = peer_registry.status_of(&node("10.0.0.1"));
        let may = |host: &str| peer_registry.may_be_member(host.parse().expect("an address"));
        assert_eq!([may("10.0.0.1"), may("10.0.0.2")], [true, false]);
        peer_registry.set_expected(vec!["10.0.0.2".to_owned()]);
        assert_eq!([may("10.0.0.1"), may("10.0.0.2"), may("10.0.0.3")], [true, true, false]);
        peer_registry.set_expected(Vec::new());
        assert!(!may("10.0.0.2"));
    }

    #[test]
    fn a_peer_is_up_if_it_has_a_link_and_is_not_disabled() {
        let stats = Stats::alone();
        let peer_registry = PeerRegistry::new(&Arc::default(), stats.clone());
        let (one, two) = (peer_registry.status_of(&node("127.0.0.1")), peer_registry.status_of(&node("127.0.0.2")));
        one.came_up(true);
        one.came_up(false);
        two.came_up(true);
        let check = |up, down| {
            peer_registry.sections();
            assert_eq!((stats.get(Stat::peers_up), stats.get(Stat::peers_down)), (up, down));
        };
        check(2, 0);
        two.went_down(true);
        check(1, 1);
        one.went_down(false);
        check(1, 1);
        one.disable(true);
        check(0, 2);
        one.disable(false);
        check(1, 1);
    }
}
