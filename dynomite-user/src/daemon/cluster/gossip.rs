//! Exchanges gossip with other nodes, over connections of its own to their peer ports.
//! Owns: which exchanges are in progress. `cluster::gossip` says how an exchange goes and what is believed.

use dynomite_replication::ClusterEnvironment as _;
mod discovery;
mod exchange;
mod greeting;
mod newcomers;
mod removed;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::{Clock, Moment, Stat, lock};
use dynomite_cluster::gossip::text::{parse, write};
use dynomite_cluster::membership::entry;
use dynomite_cluster::{
    Announcement, ClaimRefusal, Discovery, Gaining, GossipEntry, GossipFormat, MemberList, Membership, Newcomers,
    RingKnowledge, Round, Rounds,
};
use dynomite_protocol::peer::{Message, encode};
use dynomite_replication::ranges::is_at as is_at_place;
use dynomite_ring::{Node, NodeState, PeerId};
use dynomite_state::{GossipKind, Handshake, LinkPurpose, ReceivedGossip};
use tokio::task::JoinSet;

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
            } else if is_introduced {
                self.newcomers.ask_again(&address);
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

    pub fn on_exchanged(&mut self, exchanged: Exchanged, membership: &mut Membership) -> Option<Vec<ClaimRefusal>> {
        let Exchanged { address, contact, answer, was_removed } = exchanged;
        self.asked.remove(&address);
        self.introduced -= usize::from(matches!(contact, GossipTarget::Introduced(..)));
        self.claimed -= usize::from(matches!(contact, GossipTarget::Claimed(_)));
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                tracing::debug!("gossip with {}:{}: {error}", address.0, address.1);
                self.cluster.stats.bump(Stat::gossip_failures);
                lock(self.cluster.reports()).forget(&address);
                let GossipTarget::Claimed(node) = contact else { return None };
                return Some(membership.on_claim_failed(&node, epoch_seconds(), &*self.cluster));
            }
        };
        if self.stays_removed(&contact, &answer, was_removed) {
            return None;
        }
        match answer.as_deref() {
            Some(table) if self.holds_back(table, membership) => return None,
            Some(table) if !matches!(contact, GossipTarget::Introduced(..)) => {
                self.note_table(&address, table, membership);
            }
            _ => {}
        }
        let sender = answer.as_ref().and_then(|table| table.first()).cloned();
        // In the only rack, old tokens from its file would give it a range without the keys. It calls again when it knows its place.
        if sender.as_ref().is_some_and(|sender| sender.knowledge == RingKnowledge::Starting)
            && self.knowledge == RingKnowledge::Known
            && self.cluster.can_transfer(membership.topology())
        {
            let GossipTarget::Claimed(node) = contact else { return None };
            return Some(membership.on_claim_failed(&node, epoch_seconds(), &*self.cluster));
        }
        if self.knowledge == RingKnowledge::Starting {
            self.note_answer(&address, sender.as_ref().map(|sender| sender.knowledge), membership);
        }
        let refusals = self.on_answer(&address, contact, answer, membership);
        if let Some(sender) = sender.filter(|_| refusals.is_some()) {
            let holder = |token| membership.topology().holder(&sender.datacenter, &sender.rack, token);
            self.discovery.on_table(sender.tokens.first().copied().and_then(holder), sender.knowledge);
            self.first_table_at.get_or_insert(self.clock.now());
        }
        refusals
    }

    /// `None`: no table was believed.
    fn on_answer(
        &mut self,
        address: &(String, u16),
        contact: GossipTarget,
        answer: MemberTable,
        membership: &mut Membership,
    ) -> Option<Vec<ClaimRefusal>> {
        match (contact, answer) {
            (GossipTarget::Claimed(node), answer) => {
                let table = self.announcements(answer.unwrap_or_default(), true);
                Some(membership.on_claim_answered(&node, table, epoch_seconds(), &*self.cluster))
            }
            (GossipTarget::Member(node), answer) => {
                self.rounds.answered();
                if let (Some(table), Some(peer)) = (&answer, membership.topology().find(&address.0, address.1)) {
                    self.gaining.on_table(peer, table, membership.topology());
                }
                self.has_table |= answer.is_some();
                answer.map(|entries| self.believe(&node, entries, true, membership))
            }
            (GossipTarget::Introduced(introduced, sender), answer) => {
                let is_same = |entry: &GossipEntry| {
                    let place =
                        |entry: &GossipEntry| (entry.datacenter.clone(), entry.rack.clone(), entry.tokens.clone());
                    place(entry) == place(&introduced)
                        && (&entry.host, entry.port) == (&introduced.host, introduced.port)
                };
                let proven = match answer {
                    Some(entries) => Some(entries).filter(|entries| entries.first().is_some_and(is_same)),
                    // A C node says nothing, but its address was reached, and it spoke from there.
                    None if introduced.port.is_none() && is_at(&introduced, sender) => Some(vec![introduced.clone()]),
                    None => None,
                };
                match proven {
                    Some(entries) => {
                        let node = members::announcement(&self.cluster.config, introduced).node;
                        Some(self.believe(&node, entries, true, membership))
                    }
                    None => {
                        self.cluster.stats.bump(Stat::gossip_refused);
                        None
                    }
                }
            }
        }
    }

    fn believe(
        &self,
        from: &Node,
        entries: Vec<GossipEntry>,
        speaks: bool,
        membership: &mut Membership,
    ) -> Vec<ClaimRefusal> {
        membership.on_table(from, self.announcements(entries, speaks), epoch_seconds(), &*self.cluster)
    }

    fn member_at(&self, ip: IpAddr, membership: &Membership) -> Option<Node> {
        let (peer, topology) = (self.cluster.peer_registry.at_address(ip)?, membership.topology());
        topology.node(topology.find(&peer.host, peer.port)?).cloned()
    }

    /// `speaks`: the first entry is that of the node that was asked.
    fn announcements(&self, entries: Vec<GossipEntry>, speaks: bool) -> Vec<Announcement> {
        let announce = |(number, entry)| Announcement {
            is_own: speaks && number == 0,
            ..members::announcement(&self.cluster.config, entry)
        };
        entries.into_iter().enumerate().map(announce).collect()
    }

    /// Another node has sent something over a connection that it made.
    pub fn on_received(&mut self, received: ReceivedGossip, membership: &mut Membership) -> Option<Vec<ClaimRefusal>> {
        let ReceivedGossip { payload, kind, sender } = received;
        if kind == GossipKind::Connected {
            self.cluster.note_caller(sender?);
            self.greet(sender?, membership);
            return None;
        }
        let spelling = if kind == GossipKind::TableOfC { GossipFormat::CDynomite } else { GossipFormat::Native };
        let (mut entries, refused) = parse(&payload, spelling);
        self.cluster.stats.add(Stat::gossip_refused, refused as u64);
        if let GossipKind::Introduction { has_news } = kind {
            // Only its own entry. Whether it is true, the node at this address knows.
            if entries.len() == 1 {
                self.on_introduction(entries.remove(0), has_news, sender, membership);
            }
            return None;
        }
        if let (true, Some(sender)) = (entries.is_empty(), sender) {
            // A garbled announcement.
            self.greet(sender, membership);
            return None;
        }
        if let Some(member) = sender.and_then(|sender| self.member_at(sender, membership)) {
            let joining: Vec<Node> = (entries.iter().filter(|entry| entry.state == NodeState::Joining))
                .filter_map(|entry| membership.topology().nodes().skip(1).find(|(_, node)| is_of(entry, node)))
                .map(|(_, node)| node.clone())
                .collect();
            let refusals = self.believe(&member, entries, false, membership);
            // A C node serves nothing until it has received gossip.
            joining.into_iter().for_each(|node| self.ask(GossipTarget::Member(node), false, membership));
            return Some(refusals);
        }
        let all = entries.len();
        match entries.into_iter().find(|entry| is_at(entry, sender)) {
            Some(own) => self.on_introduction(own, false, sender, membership),
            None => self.cluster.stats.add(Stat::gossip_refused, all as u64),
        }
        None
    }

    fn on_introduction(&mut self, entry: GossipEntry, has_news: bool, sender: Option<IpAddr>, membership: &Membership) {
        let port = entry.port.unwrap_or(self.cluster.config.dyn_listen.port);
        let known = membership.topology().find(&entry.host, port);
        match known.and_then(|id| Some((membership.topology().node(id)?, membership.record(id)))) {
            Some((node, record)) if is_of(&entry, node) => {
                // Two nodes that ask each other at once would do so without end.
                if has_news || record.stamp == 0 && entry.knowledge != RingKnowledge::Starting {
                    self.ask(GossipTarget::Member(node.clone()), false, membership);
                }
            }
            _ if entry.state == NodeState::Left => {}
            _ => self.ask(GossipTarget::Introduced(entry, sender), false, membership),
        }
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
