//! The environment of `dynomite_replication` in a simulated node: its connections, its clock, and what it knows of the members.

mod log;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynomite_base::{HostPort, Moment, Stats, lock};
use dynomite_cluster::{MemberReports, Observed, OperatorDecision};
use dynomite_mode::{ModeEnvironment as _, has_common_log, id_of};
use dynomite_protocol::{Key, Protocol};
use dynomite_replication::conversation::send_greeting;
use dynomite_replication::{
    ClusterEnvironment, Conversation, Environment, HealingSettings, MemberSettings, OwnMembership,
};
use dynomite_ring::{HashKind, Node, NodeState, PeerId, Token, Topology};
use dynomite_state::{Control, Handshake, LinkPurpose, PeerStatus, ReplicationState, Verifier};

pub use self::log::{LogAccess, Writers};
use crate::node::{self, Ring, Target, epoch_micros, member_at};
use crate::threads::{Call, Exchange, Stream};
use crate::writer::Command;

pub struct Site {
    pub exchange: Arc<Exchange>,
    pub control: Arc<Control>,
    ring: Arc<Ring>,
    hash: HashKind,
    settings: MemberSettings,
    /// The counters of the threads, and those of the worker.
    stats: [Arc<Stats>; 2],
    /// The error of the clock, in microseconds.
    pub skew: AtomicI64,
    random: AtomicU64,
    pub own: Mutex<OwnMembership>,
    pub decisions: Mutex<Vec<OperatorDecision>>,
    reports: Mutex<MemberReports>,
    /// The node wants to exchange tables with all members at once.
    pub has_news: AtomicBool,
    /// `None`: the run has no log.
    pub log: Option<LogAccess>,
}

impl Site {
    pub fn new(node: &node::Node, hash: HashKind, (seed, skew): (u64, i64)) -> Site {
        let own = node.ring.topology().own().clone();
        let advertised = HostPort { host: own.host, port: own.port };
        Site {
            exchange: node.exchange.clone(),
            control: node.control.clone(),
            ring: node.ring.clone(),
            hash,
            settings: MemberSettings { has_redis: true, advertised, ..MemberSettings::default() },
            stats: [Stats::alone(), node.stats()],
            skew: skew.into(),
            random: seed.into(),
            own: Mutex::default(),
            decisions: Mutex::default(),
            reports: Mutex::default(),
            has_news: AtomicBool::new(false),
            log: None,
        }
    }

    fn datastore_of(&self, target: Target) -> io::Result<Conversation> {
        let own = Conversation::of_datastore(Box::new(self.exchange.dial(vec![target]).remove(0)?), Protocol::Resp);
        Ok(if self.log.is_some() { own.serving(self.shared().mode.served(self.log_settings().databases)) } else { own })
    }

    /// Connects to these nodes at the same time. The flag is true within this datacenter.
    fn call_all(&self, nodes: Vec<(&Node, bool)>) -> Vec<io::Result<Conversation>> {
        let streams = self.exchange.dial(nodes.iter().map(|(node, _)| Target::Peer(member_at(&node.host))).collect());
        let greet = |(stream, (node, is_near)): (io::Result<Stream>, (&Node, bool))| {
            let mut stream = stream?;
            let handshake = Handshake {
                verifier: self.control.members.verifier.clone(),
                topology: self.topology(),
                callee: node.clone(),
                purpose: LinkPurpose::Requests,
                now: self.now(),
            };
            Ok((send_greeting(&mut stream, Protocol::Resp, is_near)?, stream, handshake))
        };
        let greeted: Vec<io::Result<_>> = streams.into_iter().zip(nodes).map(greet).collect();
        let conversations = greeted.into_iter().map(|greeted| {
            let (codec, mut stream, handshake) = greeted?;
            let codec = codec.receive_greeting(&mut stream, &handshake)?;
            Ok(Conversation::of_node(Box::new(stream), codec))
        });
        conversations.collect()
    }
}

impl Environment for Site {
    fn shared(&self) -> &ReplicationState {
        &self.control.replication
    }

    fn stats(&self) -> &Stats {
        &self.stats[0]
    }

    fn settings(&self) -> HealingSettings {
        HealingSettings { protocol: Protocol::Resp, keys_per_second: 50_000, compare_percent: 2 }
    }

    fn topology(&self) -> Arc<Topology> {
        self.ring.topology()
    }

    fn token(&self, key: &[u8]) -> Token {
        self.hash.token(key)
    }

    fn status(&self, node: &Node) -> Option<Arc<PeerStatus>> {
        self.ring.status(node)
    }

    fn datastore(&self) -> io::Result<Conversation> {
        Ok(self.datastore_of(Target::Datastore)?.counting(self.control.requests.versions()))
    }

    fn nodes(&self, nodes: &[(PeerId, &Node)]) -> Vec<io::Result<Conversation>> {
        let topology = self.topology();
        self.call_all(nodes.iter().map(|(id, node)| (*node, topology.is_near(*id))).collect())
    }

    fn copy_by_log(&self, source: &Node, keys: &[&Key]) -> bool {
        let copy = |reply| Command::Copy(id_of(source), keys.iter().copied().cloned().collect(), reply);
        has_common_log(self) && self.ask_writer(copy, Duration::from_secs(2))
    }

    fn rebuild_by_log(&self) -> bool {
        self.shared().mode.has_log() && self.ask_writer(Command::Rebuild, Duration::MAX)
    }

    fn now(&self) -> Moment {
        self.exchange.now()
    }

    fn wall_millis(&self) -> u64 {
        epoch_micros(self.now(), self.skew.load(Ordering::Relaxed)) / 1000
    }

    fn sleep(&self, time: Duration) {
        self.exchange.call(Call::Sleep(time));
    }

    fn random(&self) -> u64 {
        // splitmix64
        let mut number = self.random.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        number ^ (number >> 31)
    }
}

impl ClusterEnvironment for Site {
    fn member_settings(&self) -> &MemberSettings {
        &self.settings
    }

    fn own_membership(&self) -> OwnMembership {
        lock(&self.own).clone()
    }

    fn decide(&self, decision: OperatorDecision) {
        lock(&self.decisions).push(decision);
        self.announce();
    }

    fn announce(&self) {
        self.has_news.store(true, Ordering::Relaxed);
    }

    fn reports(&self) -> &Mutex<MemberReports> {
        &self.reports
    }

    fn skip_fill(&self) {
        self.control.node.set_state(if self.shared().lacks_anything() {
            NodeState::Resuming
        } else {
            NodeState::Normal
        });
    }

    fn refuse(&self) {
        panic!("a node that may join has refused itself");
    }

    fn verifier(&self) -> &Verifier {
        &self.control.members.verifier
    }

    fn untracked_datastore(&self) -> io::Result<Conversation> {
        self.datastore_of(Target::Datastore)
    }

    fn call(&self, node: &Node, is_near: bool) -> io::Result<Conversation> {
        self.call_all(vec![(node, is_near)]).remove(0)
    }

    fn spawn(&self, _: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        self.exchange.spawn(work);
        Ok(())
    }
}

impl Observed for Site {
    fn is_up(&self, peer: &Node) -> bool {
        self.peer(peer).has_links
    }

    fn can_be_asked(&self, peer: &Node) -> bool {
        self.is_up(peer)
    }

    fn is_found(&self, _: &str) -> bool {
        true
    }

    fn is_same_host(&self, one: &str, other: &str) -> bool {
        one == other
    }
}
