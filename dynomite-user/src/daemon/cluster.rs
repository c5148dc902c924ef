//! The cluster's members while the node runs: takes what becomes known of them, and lets changes take effect.
//! Owns: the task of the control thread that does both, one after the other. `cluster::membership` decides, `cluster::publish`
//! has the order.

mod consumers;
mod environment;
mod gossip;
mod operator;
mod own_place;
mod ranges;
mod removals;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use dynomite_base::{Clock, Registry, Stat, Stats, epoch_millis, lock};
use dynomite_cluster::publish::publish;
use dynomite_cluster::{
    ClaimRefusal, MemberList, MemberReports, Membership, Observed, OperatorDecision, PeerRegistry, Resolver,
    RingKnowledge, Seed,
};
use dynomite_proxy::connection::peers::member;
use dynomite_replication::commands::SETTLED;
use dynomite_replication::ranges::takes_writes;
use dynomite_replication::{ClusterEnvironment, MemberSettings};
use dynomite_ring::{NODES_MAX, Node, NodeState, PeerId, Place, Release, Token, Topology};
use dynomite_state::identity::address_of;
use dynomite_state::{Change, Control, GossipInbox, MissingData, PeerDirectory as _, PeerStatus, ReceivedGossip};
use dynomite_tls::PeerTls;
use tokio::sync::{Notify, mpsc};

use self::gossip::Gossip;
pub use self::gossip::ask_for_table;
use self::removals::RemovalFollower;
use super::former_members::FormerMembers;
use super::handover::predecessors::PredecessorLinks;
use super::kernel::Kernel;
use super::members_file::MembersFile;
use super::moves::Moves;
use super::ring_file::{self, RingRole};
use super::seeds::Seeds;
use super::{identity, members, old_items, state_directory, state_file};
use crate::config::Config;
use crate::event_loop::{ControlMessage, Mailbox};
use crate::log_writer::Inbox;
use dynomite_replication::ranges::{fetch_range, hint_gaining};
pub use environment::member_settings;

/// Interval for looking again at claims that had to wait, and for stamping the own entry.
const TICK: Duration = Duration::from_secs(1);
/// Lists of seeds that wait for the control thread. Each is complete, so one would do.
const SEED_LISTS_MAX: usize = 4;
/// The last refusals are remembered, so that they are not logged again.
const REPORTED_MAX: usize = 100;

/// The parts of the node that use the topology.
pub struct Cluster {
    pub config: Config,
    pub control: Arc<Control>,
    pub resolver: Arc<Resolver>,
    pub peer_registry: Arc<PeerRegistry>,
    pub kernel: Arc<Kernel>,
    pub workers: Vec<Mailbox>,
    pub stats: Arc<Stats>,
    /// The topology that `/cluster_describe` shows.
    pub shown: Mutex<Arc<Topology>>,
    pub tls: Option<Arc<PeerTls>>,
    /// `None`: gossip is disabled.
    pub inbox: Option<Arc<GossipInbox>>,
    /// `None`: the configuration rules out the log.
    pub log: Option<Inbox>,
    pub settings: MemberSettings,
    pub registry: Arc<Registry>,
    pub news: ClusterChannels,
    /// Seeds that an operator has removed from the configuration. The next list of seeds takes them out of the ring.
    pub unlisted: Mutex<Vec<Seed>>,
    pub members_file: Option<MembersFile>,
    pub former: Mutex<FormerMembers>,
    pub moves: Arc<Mutex<Moves>>,
    pub predecessors: Arc<PredecessorLinks>,
    /// False: this process replaces one that served until now.
    pub was_away: bool,
    /// The node's files showed at its start that it has been a member.
    pub was_member: bool,
    pub clock: Clock,
}

/// Messages between the task that follows the members and other threads.
#[derive(Default)]
pub struct ClusterChannels {
    decisions: Mutex<Vec<OperatorDecision>>,
    is_decided: Notify,
    has_place: AtomicBool,
    is_refused: Notify,
    replaced: Mutex<Option<Node>>,
    is_listed: AtomicBool,
    /// The members of the only rack remembered at the start that this node had left.
    had_left: Mutex<bool>,
    /// The epoch and the role in `ring_file`.
    saved_ring: Mutex<Option<(u64, Option<RingRole>)>>,
    /// Hosts that have connected to the peer port, and may be C nodes.
    callers: Mutex<BTreeSet<IpAddr>>,
    /// The addresses of the nodes that are named, and are no members yet.
    unconfirmed: Mutex<BTreeSet<String>>,
    reports: Mutex<MemberReports>,
    /// `None` until the datastore has answered. The lock is held while the node lifts its removal.
    found_at_start: Mutex<Option<removals::FoundAtStart>>,
    pub(super) lone_note: Mutex<super::log::lone_note::Note>,
    /// The number of the call that no worker has given to the log's writer, and the thread that waits for it.
    pub(super) own_call: Mutex<Option<(u64, std::sync::mpsc::Sender<dynomite_log::call::Outcome>)>>,
    pub(super) meter: Arc<Mutex<crate::admin::progress::Meter>>,
    /// The limits of the log after a reload.
    pub(super) log_limits: Mutex<Option<dynomite_log::Limits>>,
}

/// Takes complete lists of seeds from a seed provider, from any thread.
pub type SeedLists = mpsc::Sender<Vec<Seed>>;

impl Cluster {
    /// Starts to follow the cluster's members. `received`: the other end of `inbox`.
    pub fn follow(
        self: &Arc<Self>,
        runtime: &tokio::runtime::Runtime,
        received: mpsc::Receiver<ReceivedGossip>,
        seeds: &Seeds,
    ) -> SeedLists {
        let (seed_lists, receiver) = mpsc::channel(SEED_LISTS_MAX);
        let weak = Arc::downgrade(self);
        self.resolver.listen(move |found| {
            if let Some(cluster) = weak.upgrade().filter(|_| found.is_changed) {
                cluster.show();
            }
        });
        let advertised = self.settings.advertised.clone();
        let mut membership = Membership::new(self.shown().clone(), (advertised.host, advertised.port));
        let nodes = |seeds: &[Seed]| seeds.iter().map(|seed| members::node(&self.config, seed)).collect();
        if self.inbox.is_some() {
            membership.confirm_seeds(nodes(&self.config.seeds[seeds.of_file..]));
        }
        membership.add_removed_seeds(nodes(&seeds.removed));
        membership.add_former_seeds(nodes(&seeds.departed));
        if !state_directory::is_default(&self.config) && !state_file::path(&self.config, ring_file::PREFIX).exists() {
            membership.doubt_own_place();
        }
        runtime.spawn(identity::keep_saved(self.config.clone(), seeds.verifier.clone(), seeds.holders.clone()));
        runtime.spawn(self.clone().run(membership, seeds.list, receiver, received));
        seed_lists
    }

    async fn run(
        self: Arc<Self>,
        mut membership: Membership,
        list: MemberList,
        mut seed_lists: mpsc::Receiver<Vec<Seed>>,
        mut received: mpsc::Receiver<ReceivedGossip>,
    ) {
        let first = membership.topology().clone();
        let mut gossip = Gossip::new(self.clone(), self.restore_ring(&mut membership).unwrap_or(list));
        let (mut in_use, mut removals) = (first.epoch(), RemovalFollower::start(self.clone()));
        let (mut expected, mut is_range_checked) = (Vec::new(), false);
        let (mut reported, started) = (Vec::new(), Instant::now());
        let (mut tick, mut old_items) = (tokio::time::interval(TICK), old_items::OldItems::default());
        let state_changes = self.notified_of(|change| matches!(change, Change::State(_)));
        let weak = Arc::downgrade(&self);
        self.control.changes.listen(move |change| {
            if let (Change::CatchesUp(place), Some(cluster)) = (change, weak.upgrade()) {
                cluster.note_catching_up(place);
            }
        });
        let fence_changes = self.notified_of(|change| matches!(change, Change::Fence));
        let taking_writes = self.notified_of(|change| matches!(change, Change::Learn(_)));
        loop {
            let until_round = gossip.until_round();
            let mut is_decided = false;
            // At the start a node knows few others, and owns too much.
            let is_settled = gossip.knowledge == RingKnowledge::Known
                && (started.elapsed() > SETTLED || gossip.discovery.is_confirmed(membership.topology()));
            let refusals = tokio::select! {
                Some(seeds) = seed_lists.recv() => {
                    let nodes = |seeds: &[Seed]| seeds.iter().map(|seed| members::node(&self.config, seed)).collect::<Vec<_>>();
                    let unlisted = std::mem::take(&mut *lock(&self.unlisted));
                    for node in membership.unlist(&nodes(&unlisted)) {
                        tracing::info!("{}:{} is no longer a member: it is not in dyn_seeds", node.host, node.port);
                    }
                    if gossip.discovery.list == MemberList::Awaited && !seeds.is_empty() {
                        gossip.discovery.list = MemberList::Loaded;
                    }
                    let seeds = nodes(&lock(&self.moves).corrected(seeds, &self.config));
                    // To know whether two names lead to one host.
                    seeds.iter().for_each(|node| self.resolver.follow(&node.host));
                    Some(membership.on_seeds(seeds, epoch_seconds(), &*self))
                }
                Some(received) = received.recv() => gossip.on_received(received, &mut membership),
                Some(exchanged) = gossip.exchanged() => {
                    // The table of a peer that was restarted does not show that it has its keys.
                    hint_gaining(&*self, &mut gossip.gaining, membership.topology());
                    gossip.on_exchanged(exchanged, &mut membership)
                }
                () = tokio::time::sleep(until_round.unwrap_or_default()), if until_round.is_some() => {
                    gossip.begin_round(&membership);
                    None
                }
                () = state_changes.notified() => {
                    gossip.announce_to_all(&membership);
                    None
                }
                () = self.news.is_decided.notified() => {
                    is_decided = true;
                    Some(self.follow_decisions(&mut membership))
                }
                () = tokio::time::sleep(TICK / 100), if gossip.awaits_links() || removals.is_waiting() => None,
                () = fence_changes.notified() => {
                    gossip.update_reply(&membership);
                    None
                }
                () = taking_writes.notified() => {
                    gossip.ask_awaited(&membership);
                    None
                }
                _ = tick.tick() => {
                    gossip.update_reply(&membership);
                    hint_gaining(&*self, &mut gossip.gaining, membership.topology());
                    gossip.ask_returned(&membership);
                    gossip.ask_gaining(&membership);
                    gossip.newcomers.ask_all();
                    gossip.discover(&membership);
                    if self.control.fence.is_switching() {
                        gossip.announce_to_all(&membership);
                    }
                    Some(membership.retry(epoch_seconds(), &*self))
                }
            };
            if let Some(refusals) = refusals {
                self.report(refusals, &mut reported);
            }
            if self.gives_up_place(&membership) {
                return self.refuse();
            }
            removals.follow(&mut membership, &mut gossip);
            self.hold_place(&membership, &mut gossip);
            gossip.go_on(&mut membership);
            let has_discovered = removals.allows_ring() && gossip.has_discovered(&membership);
            let has_found_switch = gossip.has_found_switch(&membership);
            if has_found_switch || has_discovered && gossip.knowledge == RingKnowledge::Starting {
                self.keep_place(&mut membership);
            }
            if has_found_switch {
                (gossip.knowledge, is_decided) = (RingKnowledge::Switching, true);
            }
            *lock(&self.news.replaced) = membership.replaced().cloned();
            let topology = membership.topology().clone();
            self.news.is_listed.store(membership.is_listed(), Ordering::Relaxed);
            *lock(&self.news.unconfirmed) = membership.unconfirmed().map(address_of).collect();
            let is_changed = topology.epoch() != in_use;
            if is_changed {
                self.dismiss_predecessors(&topology).await;
            }
            let is_plain_change = is_changed && !self.keeps_log(&topology).await;
            let gaining = match is_plain_change && (is_settled || is_decided) && self.can_fetch(&topology) {
                true => topology.gaining_since(&self.shown()),
                false => BTreeSet::new(),
            };
            // Before the new topology is used or announced: a node must not be read before it has its new keys.
            let gains = gaining.contains(&PeerId::SELF);
            if gains {
                self.control.replication.lack(MissingData::Keys);
            }
            if is_decided {
                gossip.announce_to_all(&membership);
            }
            if !gaining.is_empty() {
                gossip.add_gaining(&gaining, &membership);
                hint_gaining(&*self, &mut gossip.gaining, &topology);
                self.set_peer_states(&membership, &gossip);
            }
            if is_changed
                && started.elapsed() > SETTLED
                && topology.has_one_copy()
                && !self.has_log()
                && !self.control.fence.has_transfer()
                && gossip.knowledge == RingKnowledge::Known
                && topology.nodes().count() > self.shown().nodes().count()
            {
                tracing::warn!(
                    "a new node of the only rack has its range without the keys, which stay at their previous owner; `dynomite admin leave force` there gives it back"
                );
            }
            // Workers would take a new member for NORMAL until its state is set, and count it toward a quorum.
            for (id, node) in topology.nodes().skip(1).filter(|_| is_changed) {
                if self.peer_registry.find(&node.host, node.port).is_none_or(|peer| peer.state() == NodeState::Left) {
                    self.peer_registry.status_of(node).set_state(gossip.gaining.state(id, membership.state_of(id)));
                }
            }
            if gossip.knowledge == RingKnowledge::Known || has_discovered {
                old_items.follow(&self, &topology).await;
            }
            if is_changed && publish(&*self, &topology).await {
                if gains {
                    tracing::info!("this node owns more keys now: they are copied from other racks before it is read");
                    self.control.replication.fetch_gained();
                }
                in_use = topology.epoch();
                gossip.has_news(&membership);
                tracing::info!("the cluster has {} nodes now", topology.nodes().count());
            }
            if is_changed || gossip.expected(&membership) != expected {
                expected = gossip.expected(&membership);
                self.admit(&expected, &topology);
            }
            for (node, peer) in self.set_peer_states(&membership, &gossip) {
                self.learn(node, &peer);
            }
            if !is_range_checked && membership.had_other_range() && gossip.has_place(&membership) {
                is_range_checked = fetch_range(&*self, &topology);
            }
            self.news.has_place.fetch_or(gossip.has_place(&membership), Ordering::Relaxed);
            if gossip.knowledge != RingKnowledge::Starting && in_use == topology.epoch() {
                self.note_ring(&topology);
            }
            if has_discovered && in_use == topology.epoch() {
                self.end_discovery(&mut gossip, &membership, &first);
            }
        }
    }

    /// Sets the states by which workers route. Returns the peers.
    fn set_peer_states<'m>(&self, membership: &'m Membership, gossip: &Gossip) -> Vec<(&'m Node, Arc<PeerStatus>)> {
        let set = |(id, node): (PeerId, &'m Node)| {
            let peer = self.peer_registry.find(&node.host, node.port)?;
            peer.set_state(gossip.gaining.state(id, membership.state_of(id)));
            *lock(&peer.release) = membership.record(id).release;
            Some((node, peer))
        };
        membership.topology().nodes().skip(1).filter_map(set).collect()
    }

    pub fn note_caller(&self, ip: IpAddr) {
        let mut callers = lock(&self.news.callers);
        if callers.len() < NODES_MAX {
            callers.insert(ip);
        }
    }

    fn follow_decisions(&self, membership: &mut Membership) -> Vec<ClaimRefusal> {
        let (decisions, before) = (std::mem::take(&mut *lock(&self.news.decisions)), membership.topology().clone());
        let verifier = &self.control.members.verifier;
        for decision in &decisions {
            if let OperatorDecision::Remove(member) = decision {
                verifier.remove(member, before.own(), epoch_seconds());
            }
        }
        let refusals =
            decisions.into_iter().filter_map(|one| membership.decide(one, epoch_seconds(), self).err()).collect();
        let own = membership.topology().own();
        if own.tokens != before.own().tokens && !verifier.is_own_removed(before.own()) {
            verifier.take_place(own);
        }
        refusals
    }

    /// Returns when `refuse` was called.
    pub async fn refused(&self) {
        self.news.is_refused.notified().await;
    }

    pub fn own_release(&self) -> Release {
        Release::own([self.settings.has_redis, self.tls.is_some()])
    }

    /// Lets nodes connect that are no members now, but may come back.
    fn admit(&self, expected: &[Node], topology: &Topology) {
        self.peer_registry.set_expected(expected.iter().map(|node| node.host.clone()).collect());
        if let Some(tls) = &self.tls {
            tls.set_expected(expected.iter().map(member));
        }
        // The guard looks only at addresses. The places of these nodes may contradict those of members, so they get free ones.
        let own = topology.own();
        let free = (0..).map(Token).filter(|token| topology.holder(&own.datacenter, &own.rack, *token).is_none());
        let addresses: BTreeSet<(&String, u16)> = expected.iter().map(|node| (&node.host, node.port)).collect();
        let new = addresses.into_iter().filter(|(host, port)| topology.find(host, *port).is_none());
        let nodes = new.zip(free).map(|((host, port), token)| Node {
            host: host.clone(),
            port,
            tokens: vec![token],
            ..own.clone()
        });
        if let Ok(admitted) = topology.with_all(nodes.collect()) {
            self.kernel.set_members(&admitted);
        }
    }

    /// The node at this place was away, and copies what it has missed.
    fn note_catching_up(&self, place: &Place) {
        let topology = self.shown().clone();
        let node = topology.holder(&place.datacenter, &place.rack, place.token).and_then(|peer| topology.node(peer));
        if let Some(peer) = node.and_then(|node| self.peer_registry.find(&node.host, node.port)) {
            peer.set_behind(true);
        }
    }

    /// From now on every write reaches the node for which writes are paused: its state is known, and a link to it works.
    fn learn(&self, node: &Node, peer: &PeerStatus) {
        if let Some(place) = takes_writes(&self.control.replication, node, peer) {
            peer.set_behind(false);
            // Clients that wait at the leader may have another one now.
            self.workers.iter().for_each(|worker| worker.send(ControlMessage::State));
            self.control.replication.write_pause.learned(&place);
        }
    }

    /// Returns what is notified of such changes.
    fn notified_of(&self, is_meant: impl Fn(&Change) -> bool + Send + Sync + 'static) -> Arc<Notify> {
        let notify = Arc::new(Notify::new());
        let notified = notify.clone();
        self.control.changes.listen(move |change| {
            if is_meant(change) {
                notify.notify_one();
            }
        });
        notified
    }

    /// Logs each refusal once.
    fn report(&self, refusals: Vec<ClaimRefusal>, reported: &mut Vec<ClaimRefusal>) {
        for refusal in refusals {
            if !reported.contains(&refusal) {
                self.stats.bump(Stat::members_refused);
                tracing::warn!("a node is not taken as a member: {refusal}");
                reported.truncate(REPORTED_MAX - 1);
                reported.insert(0, refusal);
            }
        }
    }

    pub fn shown(&self) -> MutexGuard<'_, Arc<Topology>> {
        lock(&self.shown)
    }

    fn show(&self) {
        self.control.members.set_cluster(members::view(&self.config, &self.shown(), &self.resolver));
    }
}

pub fn epoch_seconds() -> u64 {
    epoch_millis() / 1000
}

impl Observed for Cluster {
    fn has_log(&self) -> bool {
        self.control.replication.mode.keeps_log()
    }

    fn is_removed(&self, peer: &Node) -> bool {
        self.control.members.verifier.is_removed(peer)
    }

    fn is_up(&self, peer: &Node) -> bool {
        self.peer_registry.find(&peer.host, peer.port).is_some_and(|peer| peer.has_links())
    }

    fn can_be_asked(&self, peer: &Node) -> bool {
        self.inbox.is_some() && self.peer_registry.find(&peer.host, peer.port).is_some_and(|peer| peer.is_ours())
    }

    fn is_found(&self, host: &str) -> bool {
        self.resolver.follow(host);
        !self.resolver.addresses(host).is_empty()
    }

    fn is_same_host(&self, one: &str, other: &str) -> bool {
        let addresses = self.resolver.addresses(one);
        self.resolver.addresses(other).iter().any(|address| addresses.contains(address))
    }
}
