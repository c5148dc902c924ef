//! The sockets, threads and clocks of `dynomite_replication`.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::{Address, Moment, Stats, epoch_millis, lock};
use dynomite_cluster::{MemberReports, Observed as _, OperatorDecision, seeds};
use dynomite_mode::{has_common_log, id_of};
use dynomite_protocol::{Key, Protocol};
use dynomite_proxy::connection::peers::member;
use dynomite_replication::{
    ClusterEnvironment, Conversation, Environment, HealingSettings, MemberSettings, OwnMembership,
};
use dynomite_ring::{Node, NodeState, PeerId, Token, Topology};
use dynomite_state::{Handshake, LinkPurpose, PeerStatus, ReplicationState, Verifier};
use dynomite_tls::ToMember;

use super::Cluster;
use crate::admin::Ring;
use crate::config::{Config, Replication, advertise};
use crate::daemon::conversation;
use crate::daemon::peer_call::Callee;
use crate::log_writer::Command;

/// Nodes that are called at the same time.
const CALLS_MAX: usize = 64;
const C_CONNECT_TIME: Duration = Duration::from_secs(2);

impl Cluster {
    pub(in crate::daemon) fn callee(&self, node: Node) -> Callee {
        let known = self.peer_registry.find(&node.host, node.port).and_then(|peer| peer.address());
        let known = known.and_then(|known| if let Address::Tcp(address) = known { Some(address) } else { None });
        let tls = self.tls.clone().filter(|tls| node.secured && tls.connects());
        let tls = tls.map(|tls| ToMember { tls, member: member(&node) });
        let (verifier, topology, now) = (self.control.members.verifier.clone(), self.shown().clone(), self.clock.now());
        let handshake = Handshake { verifier, topology, callee: node, purpose: LinkPurpose::Requests, now };
        Callee { handshake, protocol: self.config.protocol, known, tls }
    }
}

impl Environment for Cluster {
    fn shared(&self) -> &ReplicationState {
        &self.control.replication
    }

    fn stats(&self) -> &Stats {
        &self.stats
    }

    fn settings(&self) -> HealingSettings {
        HealingSettings {
            protocol: self.config.protocol,
            keys_per_second: self.config.heal_keys_per_second.unwrap_or(25_000),
            compare_percent: self.config.compare_percent,
        }
    }

    fn topology(&self) -> Arc<Topology> {
        self.shown().clone()
    }

    fn token(&self, key: &[u8]) -> Token {
        Ring::token(self, key)
    }

    fn status(&self, node: &Node) -> Option<Arc<PeerStatus>> {
        self.peer_registry.find(&node.host, node.port)
    }

    fn datastore(&self) -> io::Result<Conversation> {
        Ok(self.untracked_datastore()?.counting(self.control.requests.versions()))
    }

    fn nodes(&self, nodes: &[(PeerId, &Node)]) -> Vec<io::Result<Conversation>> {
        let topology = self.shown().clone();
        let call_some = |some: &[(PeerId, &Node)]| {
            std::thread::scope(|scope| {
                let call = |(id, node): &(PeerId, &Node)| {
                    let (callee, is_near) = (self.callee(Node::clone(node)), topology.is_near(*id));
                    scope.spawn(move || conversation::with_node(&callee, is_near))
                };
                let calls: Vec<_> = some.iter().map(call).collect();
                let join = |call: std::thread::ScopedJoinHandle<'_, _>| {
                    call.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
                };
                calls.into_iter().map(join).collect::<Vec<_>>()
            })
        };
        nodes.chunks(CALLS_MAX).flat_map(call_some).collect()
    }

    fn copy_by_log(&self, source: &Node, keys: &[&Key]) -> bool {
        let Some(log) = self.log.as_ref().filter(|_| has_common_log(self)) else { return false };
        // The hints go when this returns, and other replicas then take this one for a source.
        let (done, copied) = std::sync::mpsc::channel();
        log.send(Command::Copy(id_of(source), keys.iter().copied().cloned().collect(), done));
        copied.recv_timeout(Duration::from_secs(2)).is_ok()
    }

    fn rebuild_by_log(&self) -> bool {
        self.ask_log(Command::Rebuild)
    }

    fn move_by_log<'a>(&self, own: &mut Conversation, names: &[&'a [u8]]) -> io::Result<Vec<&'a [u8]>> {
        crate::daemon::log::misplaced::move_to_owners(self, own, names)
    }

    fn awaits_c_nodes(&self) -> bool {
        // A C node connects when its backoff has ended, or in the round after gossip has named this node.
        let rounds = self.config.gossip_interval * if self.config.enable_gossip { 2 } else { 0 };
        let has_called = |peer: &PeerStatus| {
            let address = *lock(&peer.address);
            address.is_some_and(|address| lock(&self.news.callers).contains(&address.ip()))
        };
        let topology = self.shown().clone();
        let is_awaited = |(_, node)| self.status(node).is_some_and(|peer| peer.is_c() && !has_called(&peer));
        self.elapsed(Moment(0)) < rounds.max(self.config.server_retry_timeout) + C_CONNECT_TIME
            && topology.nodes().skip(1).any(is_awaited)
    }

    fn now(&self) -> Moment {
        self.clock.now()
    }

    fn wall_millis(&self) -> u64 {
        epoch_millis()
    }

    fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn random(&self) -> u64 {
        RandomState::new().hash_one(0)
    }
}

impl ClusterEnvironment for Cluster {
    fn member_settings(&self) -> &MemberSettings {
        &self.settings
    }

    fn own_membership(&self) -> OwnMembership {
        let (has_place, topology) = (self.news.has_place.load(Ordering::Relaxed), self.shown().clone());
        OwnMembership {
            has_place,
            may_be_duplicate: !has_place && topology.nodes().skip(1).any(|(_, node)| self.can_be_asked(node)),
            is_listed: self.news.is_listed.load(Ordering::Relaxed),
            had_left: *lock(&self.news.had_left),
            replaced: lock(&self.news.replaced).clone(),
        }
    }

    fn decide(&self, decision: OperatorDecision) {
        lock(&self.news.decisions).push(decision);
        self.announce();
    }

    fn announce(&self) {
        self.news.is_decided.notify_one();
    }

    fn reports(&self) -> &Mutex<MemberReports> {
        &self.news.reports
    }

    fn skip_fill(&self) {
        let had_left = lock(&self.news.had_left);
        self.control.node.set_state(match self.control.replication.lacks_anything() {
            _ if *had_left => NodeState::Left,
            true => NodeState::Resuming,
            false => NodeState::Normal,
        });
    }

    fn refuse(&self) {
        self.news.is_refused.notify_one();
    }

    fn verifier(&self) -> &Verifier {
        &self.control.members.verifier
    }

    fn untracked_datastore(&self) -> io::Result<Conversation> {
        let served = self.control.replication.mode.served(self.config.served_databases());
        Ok(conversation::with_datastore(&self.config, &self.config.datastore.address)?.serving(served))
    }

    fn call(&self, node: &Node, is_near: bool) -> io::Result<Conversation> {
        conversation::with_node(&self.callee(node.clone()), is_near)
    }

    fn spawn(&self, name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        std::thread::Builder::new().name(name.to_owned()).spawn(work).map(drop)
    }
}

pub fn member_settings(config: &Config, is_embedded: bool) -> MemberSettings {
    MemberSettings {
        lacks_gossip: !config.enable_gossip,
        has_redis: config.protocol == Protocol::Resp && !is_embedded,
        is_embedded,
        advertised: advertise::address(config, &seeds::environment),
        secures_own_rack: config.secure.covers(true, true),
        warm_time: config.warm_time,
        may_have_log: config.replication == Replication::Auto,
    }
}

impl Cluster {
    /// Gives the log's writer an order. Returns its answer, or the default if the node has no log.
    pub fn ask_log<T: Default>(&self, order: impl FnOnce(Sender<T>) -> Command) -> T {
        let Some(log) = self.log.as_ref().filter(|_| self.control.replication.mode.has_log()) else {
            return T::default();
        };
        let (answer, answered) = std::sync::mpsc::channel();
        log.send(order(answer));
        answered.recv().unwrap_or_default()
    }
}
