//! The commands with which an operator changes the members: join, replace, move, leave, remove, cleanup.
//! Owns: when each of them is refused.

use crate::member_jobs::MemberJobs;
use crate::runner;
mod cleanup;
mod leave;
mod quorum;
mod startup;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dynomite_base::{Moment, Stat};
use dynomite_cluster::OperatorDecision;
use dynomite_protocol::Protocol;
use dynomite_ring::{Node, NodeState, PeerId, tokens_of};
use dynomite_state::JobKind;

pub use self::cleanup::CleanupScope;
use crate::healing::absence::can_wait;
use crate::healing::rebuild;
use crate::range_transfer::driver::TransferGoal;
use crate::range_transfer::member;

/// After a start all members are known by then.
pub const SETTLED: Duration = Duration::from_secs(5);

const ONE_RACK: &str = "this cluster has one rack, where moving keys needs Redis, enable_gossip: true and no C node";
const NO_REPLICA: &str = "this cluster has one rack, so no other node has the keys of that range";

impl MemberJobs {
    /// Begins to join, and returns the id of the job at once. The error gives the reason if that is impossible.
    pub fn start(self: Arc<Self>) -> Result<u64, String> {
        if self.cluster.shared().mode.has_log() {
            // A node that has left the only rack stays outside, also after a restart.
            let is_outside = self.cluster.can_transfer(&self.cluster.topology())
                && self.cluster.shared().node.state() == NodeState::Left;
            return self.spawn_fill("join", move |jobs| {
                if is_outside {
                    jobs.forget_join();
                    return jobs.cluster.shared().node.change_state(NodeState::Left, NodeState::Normal);
                }
                rebuild::by_log(&*jobs.cluster).inspect_err(|why| tracing::warn!("the join has failed: {why}")).is_ok()
            });
        }
        if self.cluster.member_settings().is_embedded {
            return Err("only a Redis datastore or a memcached can be filled from another one".to_owned());
        }
        if self.cluster.member_settings().lacks_gossip {
            return Err("the other nodes must know the state of this one: it needs enable_gossip: true".to_owned());
        }
        let (topology, has_redis) = (self.cluster.topology(), self.cluster.member_settings().has_redis);
        if self.cluster.can_transfer(&topology) {
            if !matches!(self.cluster.shared().node.state(), NodeState::Joining | NodeState::Left) {
                return Err(format!("this node has its range already, and {NO_REPLICA}"));
            }
            return self.spawn_fill("join", |jobs| {
                if jobs.cluster.shared().node.change_state(NodeState::Left, NodeState::Joining) {
                    jobs.forget_join();
                }
                jobs.transfer(&TransferGoal::Join)
            });
        }
        if topology.has_one_copy() {
            return Err(ONE_RACK.to_owned());
        }
        if !has_redis && !can_wait(&*self.cluster) {
            return Err("another rack of this datacenter must answer reads meanwhile, and no member may be C Dynomite"
                .to_owned());
        }
        self.spawn_fill("join", move |jobs| if has_redis { jobs.join() } else { jobs.warm() })
    }

    /// Deletes the keys that other nodes of this rack own. Returns the id of the job at once.
    pub fn clean_up(self: Arc<Self>, scope: CleanupScope) -> Result<u64, String> {
        if self.cluster.settings().protocol != Protocol::Resp || self.cluster.member_settings().is_embedded {
            // The log leaves no item of another node in a memcached.
            let done = self.cluster.shared().mode.has_log().then(|| self.spawn(JobKind::Cleanup, "cleanup", |_| true));
            return done.unwrap_or_else(|| Err("only a Redis datastore can be cleaned up".to_owned()));
        }
        self.check_agreement()?;
        let topology = self.cluster.topology();
        if topology.has_one_copy() && !topology.is_alone() && !self.cluster.can_transfer(&topology) {
            return Err(format!("this datastore may have the only copy of keys that others own: {ONE_RACK}"));
        }
        if self.is_running.swap(true, Ordering::Relaxed) {
            return Err("the datastore is being filled or cleaned up".to_owned());
        }
        self.spawn(JobKind::Cleanup, "cleanup", move |jobs| jobs.report_clean_up(scope))
    }

    /// Gives this node these tokens, and the keys that belong to them.
    pub fn relocate(self: Arc<Self>, tokens: &str) -> Result<(), String> {
        let topology = self.cluster.topology();
        self.may_move()?;
        let tokens =
            tokens_of(tokens).map_err(|_| format!("'{tokens}' is not a list of numbers from 0 to {}", u32::MAX))?;
        topology
            .with_tokens(PeerId::SELF, tokens.clone())
            .map_err(|problems| problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))?;
        if topology.has_one_copy() && !self.cluster.shared().mode.has_log() {
            return self.spawn_fill("move", |jobs| jobs.transfer(&TransferGoal::Move(tokens))).map(drop);
        }
        self.cluster.decide(OperatorDecision::Move(tokens));
        Ok(())
    }

    /// Gives this node the tokens and the keys of the member at this address, which is away.
    pub fn replace(self: Arc<Self>, name: &str) -> Result<(), String> {
        // This node was started with its tokens.
        if self.cluster.own_membership().replaced.is_some_and(|node| is_called(&node, name)) {
            let is_copying = self.is_running.load(Ordering::Relaxed) || self.cluster.shared().mode.has_log();
            return if is_copying { Ok(()) } else { self.start().map(drop) };
        }
        let (node, config) = (self.member_that_is_away(name)?, self.place());
        if (&node.datacenter, &node.rack) != (&config.datacenter, &config.rack) {
            return Err(format!(
                "{name} is in rack {} of datacenter {}, and this node is not",
                node.rack, node.datacenter
            ));
        }
        if self.cluster.topology().has_one_copy() {
            return Err(NO_REPLICA.to_owned());
        }
        self.may_move()?;
        self.cluster.decide(OperatorDecision::Replace(node));
        Ok(())
    }

    /// Announces that the unreachable member at this address is removed.
    /// Commas separate several names. No member is removed unless all can be.
    /// `is_forced`: also if this node reaches no quorum of their keys.
    pub fn remove(&self, names: &str, is_forced: bool) -> Result<(), String> {
        let mut nodes = Vec::new();
        for name in names.split(',').map(str::trim) {
            // A node that was about to join is no member.
            let was_driver = member::abandon(&self.cluster, |node| is_called(node, name));
            match self.member_that_is_away(name) {
                Ok(node) => nodes.push(node),
                Err(_) if was_driver && !self.cluster.topology().nodes().any(|(_, node)| is_called(node, name)) => {}
                Err(why) => return Err(why),
            }
        }
        let topology = self.cluster.topology();
        let is_reached = |node: &Node| node == topology.own() || self.cluster.peer(node).has_links;
        if let Some(node) = nodes.iter().find(|node| !is_forced && !quorum::stays(&topology, node, is_reached)) {
            return Err(format!(
                "this node reaches no quorum of the keys of {}:{}, so it may be the one that is cut off; if the members \
                 that it does not reach are off, remove them with force, which loses the writes that only they have",
                node.host, node.port
            ));
        }
        nodes.into_iter().for_each(|node| self.cluster.decide(OperatorDecision::Remove(node)));
        Ok(())
    }

    /// Announces that this node leaves the cluster. `is_forced`: also if its neighbours would miss data.
    pub fn leave(self: Arc<Self>, is_forced: bool) -> Result<(), String> {
        if self.cluster.member_settings().lacks_gossip {
            return Err("the other nodes only learn of it with enable_gossip: true".to_owned());
        }
        let topology = self.cluster.topology();
        let (has_log, can_transfer) = (self.cluster.shared().mode.has_log(), self.cluster.can_transfer(&topology));
        if !is_forced && topology.is_alone() && (has_log || can_transfer) {
            return Err("this is the last node: no other one can take its keys".to_owned());
        }
        if !is_forced && !has_log && can_transfer {
            self.may_move()?;
            let leave = |jobs: &MemberJobs| {
                jobs.cluster.shared().node.change_state(NodeState::Normal, NodeState::Leaving)
                    && jobs.transfer(&TransferGoal::Leave)
            };
            return self.spawn_fill("leave", leave).map(drop);
        }
        let own = topology.own();
        let is_neighbour = |node: &&Node| node.datacenter == own.datacenter && node.rack == own.rack;
        let is_read = |node: &&Node| {
            let peer = self.cluster.status(node);
            topology.has_one_copy() || peer.is_some_and(|peer| peer.is_up() && peer.state().is_complete())
        };
        let mut neighbours = topology.nodes().skip(1).map(|(_, node)| node).filter(is_neighbour);
        // Where another rack has the keys, the neighbours copy them from there. In the only rack the log hands them over.
        let is_safe = is_forced || self.cluster.can_fetch(&topology) || has_log && topology.has_one_copy();
        if let Some(node) = neighbours.find(is_read).filter(|_| !is_safe) {
            let why = if topology.has_one_copy() { ONE_RACK } else { "copying needs Redis or the log, and no C node" };
            return Err(format!(
                "{}:{} and others of rack {} would get the range of this node without its keys: {why}; `leave force` does it all the same",
                node.host, node.port, own.rack
            ));
        }
        if !is_forced {
            return leave::begin(self.cluster.clone());
        }
        self.cluster.shared().node.set_state(NodeState::Left);
        Ok(())
    }

    /// Runs a job that copies keys.
    fn spawn_fill(
        self: Arc<Self>,
        name: &'static str,
        work: impl FnOnce(&MemberJobs) -> bool + Send + 'static,
    ) -> Result<u64, String> {
        if self.is_running.swap(true, Ordering::Relaxed) {
            return Err("the datastore is being filled already, or cleaned up: see `dynomite admin jobs`".to_owned());
        }
        self.cluster.stats().set(Stat::fill_percent, 0);
        self.spawn(JobKind::Fill, name, move |jobs| {
            jobs.cluster.stats().bump(Stat::filling);
            let is_done = work(jobs);
            jobs.cluster.stats().sub(Stat::filling, 1);
            jobs.cluster.shared().jobs.set_percent(JobKind::Fill, jobs.cluster.stats().get(Stat::fill_percent));
            is_done
        })
    }

    /// Runs a job on a thread of its own. The caller has set `is_running`. `work` returns true if it has done everything.
    fn spawn(
        self: Arc<Self>,
        kind: JobKind,
        name: &'static str,
        work: impl FnOnce(&MemberJobs) -> bool + Send + 'static,
    ) -> Result<u64, String> {
        let jobs = self.clone();
        let begun = runner::spawn(&self.cluster, kind, name, move || {
            let is_done = work(&jobs);
            jobs.is_running.store(false, Ordering::Relaxed);
            is_done
        });
        begun.inspect_err(|_| self.is_running.store(false, Ordering::Relaxed))
    }

    fn may_move(&self) -> Result<(), String> {
        let topology = self.cluster.topology();
        let has_replicas = !topology.has_one_copy();
        let moves_by_log = self.cluster.shared().mode.has_log() && !self.cluster.member_settings().lacks_gossip;
        if !has_replicas && !moves_by_log && !self.cluster.can_transfer(&topology) {
            return Err(ONE_RACK.to_owned());
        }
        if has_replicas && !self.cluster.can_fetch(&topology) {
            let needs = "Redis or the log, enable_gossip: true and no C node";
            return Err(format!("the keys of other tokens come from other racks: this needs {needs}"));
        }
        if self.cluster.shared().node.state() != NodeState::Normal {
            return Err(format!("this node is in the state {}, not NORMAL", self.cluster.shared().node.state()));
        }
        // Its neighbours may have started with it, and have to know all members.
        if has_replicas && self.cluster.now().since(Moment(0)) < SETTLED + Duration::from_secs(1) {
            return Err("this node has just been started: try again in some seconds".to_owned());
        }
        Ok(())
    }

    fn member_that_is_away(&self, name: &str) -> Result<Node, String> {
        if self.cluster.member_settings().lacks_gossip {
            return Err("the other nodes only learn of it with enable_gossip: true".to_owned());
        }
        let topology = self.cluster.topology();
        let called: Vec<&Node> =
            topology.nodes().skip(1).map(|(_, node)| node).filter(|node| is_called(node, name)).collect();
        match called[..] {
            [] => Err("no other member has this address: see `dynomite admin status`; `join` fills a node that has its place already".to_owned()),
            [node] if self.cluster.peer(node).has_links => Err(format!("{name} works: stop it first, or let it `leave`")),
            [node] => Ok(node.clone()),
            _ => Err(format!("several members are at {name}: add the port")),
        }
    }
}

fn is_called(node: &Node, name: &str) -> bool {
    node.host == name || format!("{}:{}", node.host, node.port) == name
}
