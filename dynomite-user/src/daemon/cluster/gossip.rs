//! Exchanges gossip with other nodes, over connections of its own to their peer ports.
//! Owns: which exchanges are in progress. `cluster::gossip` says how an exchange goes and what is believed.
//! This file begins the exchanges, `answers` takes their results, and `received` takes what other nodes send by themselves.

mod answers;
mod discovery;
mod exchange;
mod greeting;
mod newcomers;
mod received;
mod removed;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Clock, Moment, Stat};
use dynomite_cluster::gossip::text::write;
use dynomite_cluster::membership::entry;
use dynomite_cluster::{
    Discovery, Gaining, GossipEntry, GossipFormat, MemberList, Membership, Newcomers, RingKnowledge, Round, Rounds,
};
use dynomite_protocol::peer::{Message, encode};
use dynomite_replication::ranges::is_at as is_at_place;
use dynomite_ring::{Node, NodeState, PeerId};
use dynomite_state::{Handshake, LinkPurpose};
use tokio::task::JoinSet;

pub use self::exchange::ask_for_table;
use self::exchange::{GossipRequest, talk};
use super::{Cluster, epoch_seconds};
use crate::daemon::conversation;
use crate::daemon::members;

/// A node that has not replied after this time is C Dynomite, which never does.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of exchanges at the same time, and how many of them may be with nodes that are no members.
const EXCHANGES_MAX: usize = 64;
const INTRODUCED_MAX: usize = 8;
/// Maximum number of claims that are checked at the same time.
const CLAIMED_MAX: usize = 8;

pub struct Gossip {
    cluster: Arc<Cluster>,
    clock: Clock,
    rounds: Rounds,
    pub gaining: Gaining,
    pub discovery: Discovery,
    pub newcomers: Newcomers,
    /// That of this node.
    pub knowledge: RingKnowledge,
    started: Moment,
    first_table_at: Option<Moment>,
    /// The log says that the ring is not known.
    has_warned: bool,
    /// The log says that this node waits for these members.
    logged_awaited: BTreeSet<String>,
    exchanges: JoinSet<Exchanged>,
    /// The addresses of the nodes that are being asked, and how many of them are no members.
    asked: BTreeSet<(String, u16)>,
    introduced: usize,
    claimed: usize,
    greeted: greeting::Greeted,
    /// Members that are asked as soon as an exchange has ended, and whether there is news for them.
    waiting: BTreeMap<(String, u16), (Node, bool)>,
    /// The introductions that have come during an exchange with their nodes, and say that those have started.
    overtaking: BTreeMap<(String, u16), GossipTarget>,
    /// A member has replied with its table.
    has_table: bool,
    /// The stamp and state of this node's last entry.
    said: (u64, NodeState),
}

/// The members as another node knows them. `None`: it has accepted our table and does not reply.
type MemberTable = Option<Vec<GossipEntry>>;

/// The node that is asked.
enum GossipTarget {
    Member(Node),
    /// It has introduced itself with this entry, from this address.
    Introduced(GossipEntry, Option<IpAddr>),
    /// Another node or the seed provider has named it.
    Claimed(Node),
}

pub struct Exchanged {
    address: (String, u16),
    contact: GossipTarget,
    answer: io::Result<MemberTable>,
    /// The node was known as removed when the exchange began.
    was_removed: bool,
}

impl Gossip {
    pub fn new(cluster: Arc<Cluster>, list: MemberList) -> Gossip {
        let (clock, discovery) = (cluster.clock, Discovery::new(&cluster.shown(), list));
        Gossip {
            discovery,
            knowledge: if cluster.control.fence.knows_ring() { RingKnowledge::Known } else { RingKnowledge::Starting },
            started: clock.now(),
            first_table_at: None,
            has_warned: false,
            logged_awaited: BTreeSet::new(),
            rounds: Rounds::new(cluster.config.gossip_interval, clock.now()),
            clock,
            cluster,
            gaining: Gaining::default(),
            newcomers: Newcomers::default(),
            exchanges: JoinSet::new(),
            asked: BTreeSet::new(),
            introduced: 0,
            claimed: 0,
            greeted: BTreeMap::new(),
            waiting: BTreeMap::new(),
            overtaking: BTreeMap::new(),
            has_table: false,
            said: (0, NodeState::Unknown),
        }
    }

    /// Returns the time until the next round. `None`: gossip is disabled.
    pub fn until_round(&self) -> Option<Duration> {
        self.cluster.inbox.is_some().then(|| self.rounds.next_at().since(self.clock.now()))
    }

    /// Waits for the end of an exchange. `None`: there is none.
    pub async fn exchanged(&mut self) -> Option<Exchanged> {
        self.exchanges.join_next().await?.ok()
    }

    pub fn begin_round(&mut self, membership: &Membership) {
        let peers: Vec<Node> = membership.topology().nodes().skip(1).map(|(_, node)| node.clone()).collect();
        let now: Moment = self.clock.now();
        let Round { asked, has_news } = self.rounds.begin(peers.len(), random(), now);
        for index in asked {
            self.ask(GossipTarget::Member(peers[index].clone()), has_news, membership);
        }
    }

    /// The state of this node has changed, so it is sent to all others at once.
    pub fn announce_to_all(&mut self, membership: &Membership) {
        if self.cluster.inbox.is_none() {
            return;
        }
        self.update_reply(membership);
        for (_, node) in membership.topology().nodes().skip(1) {
            self.ask(GossipTarget::Member(node.clone()), true, membership);
        }
    }

    /// A node takes writes from now on, and others wait until this one knows that.
    pub fn ask_awaited(&mut self, membership: &Membership) {
        let Some(place) =
            self.cluster.control.replication.write_pause.awaited().filter(|_| self.cluster.inbox.is_some())
        else {
            return;
        };
        let joining = membership.topology().nodes().skip(1).find(|(_, node)| is_at_place(node, &place));
        if let Some((_, node)) = joining {
            self.ask(GossipTarget::Member(node.clone()), false, membership);
        }
    }

    /// These nodes own more keys from now on.
    pub fn add_gaining(&mut self, nodes: &BTreeSet<PeerId>, membership: &Membership) {
        self.gaining.add(nodes, self.clock.now());
        self.ask_gaining(membership);
    }

    /// Asks the peers that have not confirmed their new keys.
    pub fn ask_gaining(&mut self, membership: &Membership) {
        for peer in self.gaining.unconfirmed(self.clock.now()) {
            if let Some(node) = membership.topology().node(peer) {
                self.ask(GossipTarget::Member(node.clone()), true, membership);
            }
        }
    }

    /// Begins the exchanges that had to wait, and those that `membership` wants.
    pub fn go_on(&mut self, membership: &mut Membership) {
        let wanted = membership.take_to_ask().into_iter().map(|node| (node, false));
        for (node, has_news) in std::mem::take(&mut self.waiting).into_values().chain(wanted) {
            self.ask(GossipTarget::Member(node), has_news, membership);
        }
        for node in membership.take_to_confirm(CLAIMED_MAX - self.claimed, epoch_seconds()) {
            self.ask(GossipTarget::Claimed(node), false, membership);
        }
        for entry in self.newcomers.take_due(membership.topology(), self.clock.now()) {
            self.ask(GossipTarget::Introduced(entry, None), false, membership);
        }
    }

    /// Returns true if this node has asked whether another one has its place, and none has.
    pub fn has_place(&self, membership: &Membership) -> bool {
        let has_asked = self.cluster.stats.get(Stat::gossip_exchanges) > 0 && self.exchanges.is_empty();
        has_asked || self.has_table && !membership.is_outvoted() && !membership.is_confirming()
    }

    pub fn is_idle(&self) -> bool {
        self.exchanges.is_empty()
    }

    /// The members have changed.
    pub fn has_news(&mut self, membership: &Membership) {
        self.update_reply(membership);
        self.rounds.has_news(self.clock.now());
    }

    /// Renews the table with which workers reply.
    pub fn update_reply(&mut self, membership: &Membership) {
        let Some(inbox) = self.cluster.inbox.clone() else { return };
        let payloads = write(&self.entries(membership), GossipFormat::Native);
        let mut reply = Vec::new();
        for (number, payload) in payloads.iter().enumerate() {
            let following = (payloads.len() - 1 - number) as u64;
            encode::write(Message::GossipReply, following, true, payload, &mut reply);
        }
        inbox.set_reply(reply);
    }

    fn entries(&mut self, membership: &Membership) -> Vec<GossipEntry> {
        let mut entries = membership.entries(self.own_entry(membership), &*self.cluster);
        entries.extend(self.newcomers.listed(self.clock.now()));
        entries
    }

    fn own_entry(&mut self, membership: &Membership) -> GossipEntry {
        let state = self.cluster.control.node.state();
        // Two states within one second need different stamps.
        let next = self.said.0 + u64::from(self.said.1 != state);
        self.said = (epoch_seconds().max(next), state);
        let (host, port) = membership.advertised().clone();
        GossipEntry {
            stamp: self.said.0,
            state,
            host,
            port: Some(port),
            release: Some(self.cluster.own_release()),
            knowledge: if self.cluster.control.fence.is_switching() {
                RingKnowledge::Switching
            } else {
                self.knowledge
            },
            ..entry(membership.topology().own())
        }
    }

    /// Begins an exchange, or lets it wait if there are too many or one with this node. `has_news`: it should ask this node, too.
    fn ask(&mut self, contact: GossipTarget, has_news: bool, membership: &Membership) {
        let node = self.node_of(&contact);
        let address = (node.host.clone(), node.port);
        let is_member = matches!(contact, GossipTarget::Member(_));
        let (is_introduced, is_claimed) =
            (matches!(contact, GossipTarget::Introduced(..)), matches!(contact, GossipTarget::Claimed(_)));
        if self.exchanges.len() >= EXCHANGES_MAX
            || is_introduced && self.introduced >= INTRODUCED_MAX
            || !self.asked.insert(address.clone())
        {
            // The exchange under way may have missed the news.
            if is_member {
                self.waiting.entry(address).or_insert((node, false)).1 |= has_news;
            } else if let GossipTarget::Introduced(entry, _) = &contact {
                self.newcomers.ask_again(&address);
                if entry.knowledge != RingKnowledge::Starting && self.asked.contains(&address) {
                    self.overtaking.insert(address, contact);
                }
            }
            return;
        }
        self.introduced += usize::from(is_introduced);
        self.claimed += usize::from(is_claimed);
        self.cluster.stats.bump(Stat::gossip_exchanges);
        let entries = self.entries(membership);
        // Our nodes ask for what they want to know, so the table is only for C nodes.
        let peer = self.cluster.peer_registry.find(&node.host, node.port);
        // A C node that replaces another must not get its predecessor's entry: it would take that address for its own.
        let announced =
            if !is_member || peer.is_some_and(|peer| peer.is_ours()) { &entries[..1] } else { &entries[..] };
        let request = GossipRequest {
            is_near: node.datacenter == self.cluster.config.datacenter,
            table: write(&self.for_c(announced), GossipFormat::CDynomite),
            introduction: write(&entries[..1], GossipFormat::Native),
            has_news,
        };
        let was_removed = self.cluster.control.members.verifier.is_removed(&node);
        let callee = self.cluster.callee(node);
        self.exchanges.spawn_blocking(move || {
            let handshake = Handshake { purpose: LinkPurpose::Gossip, ..callee.handshake.clone() };
            let answer =
                callee.call(REPLY_TIMEOUT, |stream| talk(stream, &request, &handshake)).map(|(_, table)| table);
            let answer = match answer {
                // Any server may be silent. A C node answers a request.
                Ok(None) if is_claimed => conversation::with_node(&callee, request.is_near).map(|_| None),
                answer => answer,
            };
            Exchanged { address, contact, answer, was_removed }
        });
    }

    fn node_of(&self, contact: &GossipTarget) -> Node {
        match contact {
            GossipTarget::Member(node) | GossipTarget::Claimed(node) => node.clone(),
            GossipTarget::Introduced(entry, _) => members::announcement(&self.cluster.config, entry.clone()).node,
        }
    }

    /// C nodes know others by their IPv4 addresses, and take another spelling for another node.
    fn for_c(&self, entries: &[GossipEntry]) -> Vec<GossipEntry> {
        let (own, others) = entries.split_at(1);
        let addressed = others.iter().filter(|entry| entry.is_member()).map(|entry| {
            let address = self.cluster.resolver.addresses(&entry.host).into_iter().find(IpAddr::is_ipv4);
            GossipEntry {
                host: address.map_or_else(|| entry.host.clone(), |address| address.to_string()),
                ..entry.clone()
            }
        });
        own.iter().cloned().chain(addressed).collect()
    }
}

/// Returns true if the entry is for this node's place.
fn is_of(entry: &GossipEntry, node: &Node) -> bool {
    entry.datacenter == node.datacenter && entry.rack == node.rack && entry.tokens.first() == node.tokens.first()
}

/// Returns true if the entry's address is that of the sender.
fn is_at(entry: &GossipEntry, sender: Option<IpAddr>) -> bool {
    sender.is_some() && entry.host.parse().ok() == sender
}

/// A number that differs between nodes and rounds.
fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}
