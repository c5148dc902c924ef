//! The first start of a node that has no saved state. The node may be new, may replace a member, or may be a member whose host was
//! reimaged, and its files may be older than the ring. So it asks the cluster before it shows any tokens.
//!
//! | the ring has | the node |
//! |---|---|
//! | its own address | takes its tokens and the other members from that ring |
//! | the member of `replaces` | waits until that member is down, and takes its tokens and the other members |
//! | neither | waits for its turn by `join_after`, and starts with its files |
//!
//! A member with `peer_tls`, `peer_allow` or the guard refuses unknown nodes. The node then introduces itself at the stats ports of
//! its seeds, with the credentials of an operator.

use std::net::{IpAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use dynomite_base::{HostPort, Moment};
use dynomite_cluster::membership::entry;
use dynomite_cluster::seeds::{environment, list};
use dynomite_cluster::{GossipEntry, RingKnowledge, Seed};
use dynomite_proxy::connection::peers::member;
use dynomite_ring::{Node, NodeState, Token, Topology};
use dynomite_state::identity::IDENTITY_PATH;
use dynomite_state::{Handshake, Hello, LinkPurpose, NodePlace, Verifier};
use dynomite_tls::{PeerTls, ToMember};
use tokio::task::JoinSet;

use super::cluster::ask_for_table;
use super::notify::Notifier;
use super::peer_call::Callee;
use super::{identity, members};
use crate::admin::client::{self, Operator};
use crate::admin::rolling;
use crate::config::{Config, advertise};

/// So many seeds are asked.
const SEEDS_MAX: usize = 64;
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// A member lets the node in within this time after the introduction.
const ADMISSION_TIME: Duration = Duration::from_millis(100);
const RETRY_PERIOD: Duration = Duration::from_secs(1);
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// The ring of a cluster that has a place for this node.
pub struct KnownPlace {
    pub tokens: Vec<Token>,
    pub others: Vec<Seed>,
}

struct Arrival<'a> {
    config: &'a Config,
    verifier: &'a Arc<Verifier>,
    address: HostPort,
    topology: Arc<Topology>,
    tls: Option<Arc<PeerTls>>,
    operator: Arc<Operator>,
}

/// A seed that runs, and belongs to this cluster.
struct Contact {
    seed: Seed,
    /// The cluster has had a member at this node's address.
    knows_address: bool,
}

/// Blocks until the node may start. Returns the ring if that counts more than the node's files.
pub fn wait(config: &Config, verifier: &Arc<Verifier>, seeds: &[Seed]) -> anyhow::Result<Option<KnownPlace>> {
    if config.replaces.is_some() && !config.enable_gossip {
        bail!("replaces needs enable_gossip: true");
    }
    if identity::is_saved(config) || !config.enable_gossip && config.join_after.is_none() {
        return Ok(None);
    }
    let mut arrival = Arrival {
        config,
        verifier,
        address: advertise::address(config, &environment),
        topology: Arc::new(members::topology(config).map_err(|_| anyhow!("dyn_seeds do not form a valid ring"))?),
        tls: config.load_peer_tls().map_err(|why| anyhow!("peer_tls: {why}"))?.map(Arc::new),
        operator: Arc::new(super::operator_of(config).unwrap_or_default()),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut logged_at: Option<Instant> = None;
    let notifier = Notifier::of_environment();
    let place = loop {
        let why = match runtime.block_on(arrival.attempt(seeds))? {
            Ok(place) => break place,
            Err(why) => why,
        };
        let why = why.lines().next().unwrap_or_default();
        notifier.waiting(why);
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_PERIOD) {
            tracing::warn!("{why}");
            logged_at = Some(Instant::now());
        }
        // The node may wait because of its certificate, which an operator then corrects.
        if let Ok(tls) = config.load_peer_tls() {
            arrival.tls = tls.map(Arc::new);
        }
    };
    // The lookup of a name may still block.
    runtime.shutdown_background();
    Ok(place)
}

impl Arrival<'_> {
    /// The inner error says why the node must wait.
    async fn attempt(&self, seeds: &[Seed]) -> anyhow::Result<Result<Option<KnownPlace>, String>> {
        let config = self.config;
        let contacts = if config.enable_gossip { self.find_contacts(seeds).await } else { Vec::new() };
        let mut table = self.ask(&contacts);
        if table.is_none() && self.introduce(&contacts, &config.tokens).await {
            tokio::time::sleep(ADMISSION_TIME).await;
            table = self.ask(&contacts);
        }
        let ring = table.filter(|table| table[0].knowledge == RingKnowledge::Known);
        let ring: Vec<GossipEntry> = ring.into_iter().flatten().filter(GossipEntry::is_member).collect();
        let is_in_rack = |entry: &GossipEntry| (&entry.datacenter, &entry.rack) == (&config.datacenter, &config.rack);
        if let Some(own) = ring.iter().find(|entry| is_in_rack(entry) && is_at(entry, &self.address)) {
            // A new cluster has the node only from its own seeds. In the only rack, the members correct the node's tokens.
            let was_member = own.stamp > 0 || contacts.iter().any(|contact| contact.knows_address);
            return Ok(Ok((was_member && !ring.iter().all(is_in_rack)).then(|| self.place_of(own, &ring))));
        }
        if let Some(HostPort { host, port }) = config.replaces.clone() {
            let old = HostPort { host, port: if port == 0 { config.dyn_listen.port } else { port } };
            let why = match ring.iter().find(|entry| is_at(entry, &old)) {
                Some(entry) if !is_in_rack(entry) => {
                    bail!(
                        "replaces: {old} is in rack {} of datacenter {}, and this node is not",
                        entry.rack,
                        entry.datacenter
                    )
                }
                Some(entry) if entry.state == NodeState::Down => {
                    tracing::info!("this node replaces {old}");
                    self.introduce(&contacts, &entry.tokens).await;
                    return Ok(Ok(Some(self.place_of(entry, &ring))));
                }
                Some(_) => Some(format!("{old} still runs; stop it")),
                None if contacts.is_empty() => Some("no member answers at its stats port".to_owned()),
                None if ring.is_empty() => Some(format!(
                    "no member lets it in while {old} is up; otherwise check the certificate and the admin_token"
                )),
                // That member was removed, so this node is a new one.
                None => None,
            };
            if let Some(why) = why {
                tokio::time::sleep(RETRY_PERIOD).await;
                return Ok(Err(format!("replaces: this node still waits: {why}")));
            }
        }
        let Some(before) = &config.join_after else { return Ok(Ok(None)) };
        // If a range had a joining node in every rack, none of them would find its keys. The members report the node meanwhile.
        self.introduce(&contacts, &config.tokens).await;
        let port = if before.port == 0 { config.stats_listen.port } else { before.port };
        let turn = rolling::until(rolling::obstacle, (&before.host, port), 3 * RETRY_PERIOD).await;
        Ok(turn.map(|_| None).map_err(|why| format!("join_after: this node still waits: {why}")))
    }

    /// Asks the stats ports, so that no C node and no other cluster hears from this node.
    async fn find_contacts(&self, seeds: &[Seed]) -> Vec<Contact> {
        let mut seeds: Vec<&Seed> = seeds.iter().filter(|seed| seed.address() != self.address).collect();
        seeds.sort_by_key(|seed| seed.datacenter != self.config.datacenter);
        let mut asked = JoinSet::new();
        for seed in seeds.into_iter().take(SEEDS_MAX).cloned() {
            let port = self.config.stats_listen.port;
            asked.spawn(async move {
                let reply = tokio::time::timeout(REPLY_TIMEOUT, client::ask(&seed.host, port, IDENTITY_PATH)).await;
                Some((seed, reply.ok()?.ok()?.good().ok()?))
            });
        }
        let (own, address) = (NodePlace::of(self.topology.own()), self.verifier.profile().address);
        let contact = |(seed, hello): (Seed, Vec<u8>)| {
            self.verifier.check_introduced(&own, seed.address().to_string(), &hello).ok()?;
            Some(Contact { seed, knows_address: Hello::parse(&hello)?.cluster_id.has_address(&address) })
        };
        asked.join_all().await.into_iter().flatten().filter_map(contact).collect()
    }

    /// Returns the table of a member, if possible of one that knows the ring. The peer port is the one that TLS protects.
    fn ask(&self, contacts: &[Contact]) -> Option<Vec<GossipEntry>> {
        let HostPort { host, port } = self.address.clone();
        let own = GossipEntry { host, port: Some(port), state: NodeState::Joining, ..entry(self.topology.own()) };
        let ask = |contact: &Contact| {
            let node = members::node(self.config, &contact.seed);
            let tls = self.tls.clone().filter(|tls| node.secured && tls.connects());
            let tls = tls.map(|tls| ToMember { tls, member: member(&node) });
            let (verifier, topology) = (self.verifier.clone(), self.topology.clone());
            let handshake =
                Handshake { verifier, topology, callee: node, purpose: LinkPurpose::Gossip, now: Moment(0) };
            ask_for_table(&Callee { handshake, protocol: self.config.protocol, known: None, tls }, &own).ok()?
        };
        let tables: Vec<Vec<GossipEntry>> = std::thread::scope(|scope| {
            let threads: Vec<_> = contacts.iter().map(|contact| scope.spawn(|| ask(contact))).collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()?).collect()
        });
        // The member that reaches the most others has the best view.
        let rank = |table: &Vec<GossipEntry>| {
            let reached = table.iter().filter(|entry| entry.is_member() && entry.state != NodeState::Down).count();
            (table[0].knowledge == RingKnowledge::Known, reached)
        };
        tables.into_iter().filter(|table| !table.is_empty()).max_by_key(rank)
    }

    /// Returns true if a member has taken the introduction.
    async fn introduce(&self, contacts: &[Contact], tokens: &[Token]) -> bool {
        let own = Node { tokens: tokens.to_vec(), ..self.topology.own().clone() };
        let (text, port) = (list::entry(&self.address.host, self.address.port, &own), self.config.stats_listen.port);
        let mut asked = JoinSet::new();
        for contact in contacts {
            let (host, text, operator) = (contact.seed.host.clone(), text.clone(), self.operator.clone());
            asked.spawn(async move {
                let words = ["introduce", &text];
                let reply = tokio::time::timeout(REPLY_TIMEOUT, client::change(&host, port, &words, &operator)).await;
                reply.unwrap_or_else(|_| Err("no reply in time".to_owned())).map_err(|why| format!("{host}: {why}"))
            });
        }
        let replies = asked.join_all().await;
        let is_taken = replies.iter().any(Result::is_ok);
        if let Some(Err(why)) = replies.first().filter(|_| !is_taken) {
            tracing::warn!("no member takes the introduction of this node: {}", why.lines().next().unwrap_or_default());
        }
        is_taken
    }

    fn place_of(&self, own: &GossipEntry, ring: &[GossipEntry]) -> KnownPlace {
        let seed = |entry: &GossipEntry| Seed {
            host: entry.host.clone(),
            port: entry.port.unwrap_or(self.config.dyn_listen.port),
            rack: entry.rack.clone(),
            datacenter: entry.datacenter.clone(),
            tokens: entry.tokens.clone(),
            name: entry.host.clone(),
            line: 0,
        };
        KnownPlace { tokens: own.tokens.clone(), others: ring.iter().filter(|entry| *entry != own).map(seed).collect() }
    }
}

/// Returns true if the entry has this address, under any name.
fn is_at(entry: &GossipEntry, address: &HostPort) -> bool {
    let found = |host: &str| -> Vec<IpAddr> {
        (host.trim_matches(['[', ']']), 0).to_socket_addrs().into_iter().flatten().map(|one| one.ip()).collect()
    };
    entry.port == Some(address.port)
        && (entry.host == address.host || found(&entry.host).iter().any(|one| found(&address.host).contains(one)))
}
