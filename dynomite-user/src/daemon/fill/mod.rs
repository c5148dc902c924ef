//! Fills the datastore from a replica, and lets this node take writes itself afterwards: `dynomite admin join`.
//! Owns: the thread that does this, one step after the other. `cluster::fill` says why the steps are right.
//!
//! In reading order: `fill` looks for a `source` and follows it, `cut` ends that. `progress` has what is shown. `cleanup` deletes what other nodes
//! own. `commands` has what operators ask for, `by_keys` the ways without a replication. `startup` decides whether a
//! node fills at its start, `leave` when it may go. `transfer` replaces all this in a cluster with one rack.

mod by_keys;
mod cleanup;
mod commands;
pub mod credentials;
mod cut;
mod lag;
mod leave;
mod progress;
mod source;
mod startup;
mod transfer;
mod tunnel;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dynomite_base::address::{ConfiguredAddress, HostPort};
use dynomite_base::moment::{Clock, Moment};
use dynomite_base::stats::{Registry, Stat, Stats};
use dynomite_protocol::resp::info_fields::{keys_in, value_of};
use dynomite_replication::bootstrap::{LIMIT, Replication, keeps_its_data, sources};
use dynomite_replication::conversation::Conversation;
use dynomite_replication::environment::Environment;
use dynomite_ring::topology::Node;
use dynomite_ring::{NodeState, Place};

use super::cluster::Cluster;
use crate::daemon::conversation;
use credentials::Credentials;
use progress::FillProgress;
use tunnel::Tunnel;

/// How often the progress is looked at.
const PERIOD: Duration = Duration::from_millis(200);
/// The datastore may be so far behind its source when writes are paused.
const LAG_MAX: Duration = Duration::from_millis(20);
/// The stream of a source that has much to do may be late.
const STREAM_TIMEOUT: Duration = Duration::from_secs(10);
/// If the members have not changed for so long, all are known: gossip has had some rounds.
const MEMBERS_SETTLED: Duration = Duration::from_secs(2);
/// If all replicas wait to be filled for so long, one goes on with its data: the first to notice. The others are filled from it.
const ALL_WAIT_MAX: Duration = Duration::from_secs(8);
/// After a failure. It doubles up to the maximum.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

pub struct Filler {
    pub cluster: Arc<Cluster>,
    pub clock: Clock,
    pub stats: Arc<Stats>,
    /// The stats of all workers.
    pub registry: Arc<Registry>,
    pub is_embedded: bool,
    pub is_running: AtomicBool,
    /// Since when every possible source has been waiting to be filled as well, in the units of `Moment`; 0: no.
    pub all_wait_since: AtomicU64,
    pub credentials: Credentials,
}

/// Where the data come from.
struct FillSource {
    place: Place,
    name: String,
    /// The node, which passes commands on to its datastore.
    node: Conversation,
    /// Identifies the process of its datastore.
    run: String,
    host: String,
    port: String,
    /// The address leads there through the nodes.
    tunnel: Option<Tunnel>,
    /// Its datastore has keys that are not for this node.
    has_more: bool,
    keys: u64,
}

enum FillError {
    /// An operator has set another state, or cancelled the job.
    Stopped(NodeState),
    /// The source is to be filled from this node, which has more keys.
    Mutual,
    Retry(String),
}

impl From<String> for FillError {
    fn from(why: String) -> FillError {
        FillError::Retry(why)
    }
}

impl Filler {
    /// Returns true if all keys were looked at.
    fn report_clean_up(&self) -> bool {
        let done = self.clean_up_now();
        match &done {
            Ok(deleted) => tracing::info!("{deleted} keys that other nodes of this rack own were deleted"),
            Err(why) => {
                tracing::warn!("the keys of other nodes are not all deleted: {why}; see dynomite admin cleanup");
            }
        }
        done.is_ok()
    }

    /// Waits for this time, or until the job is cancelled.
    fn wait(&self, time: Duration) {
        let started = Instant::now();
        while started.elapsed() < time && !self.is_cancelled() {
            std::thread::sleep(PERIOD);
        }
    }

    /// Waits a moment for the members and for a link to the best source. A node that has just started reaches only its seed, which may be far.
    fn await_nearest(&self) {
        let started = Instant::now();
        while started.elapsed() < MEMBERS_SETTLED {
            let (knows_members, topology) = (!self.cluster.may_be_duplicate(), self.cluster.shown().clone());
            let nearest = sources(&topology).first().and_then(|found| topology.node(found.peer));
            if knows_members && nearest.is_none_or(|node| self.cluster.peer(node).is_up) {
                return;
            }
            std::thread::sleep(PERIOD / 10);
        }
    }

    /// Returns true if the datastore was filled.
    fn run(&self) -> bool {
        self.await_nearest();
        let (started, mut pause, mut reported) = (Instant::now(), RETRY_FIRST, String::new());
        // A node that is read goes on as it is if there is nothing to fill it from.
        self.cluster.control.node.change_state(NodeState::Standby, NodeState::Joining);
        let mut has_begun = self.cluster.control.node.state() == NodeState::Joining;
        loop {
            match self.fill(&mut has_begun) {
                Ok(has_more) => {
                    self.stats.bump(Stat::fills);
                    self.stats.set(Stat::fill_percent, 100);
                    tracing::info!(
                        "the datastore is filled, and this node is in the state NORMAL, after {:?}",
                        started.elapsed()
                    );
                    if has_more {
                        self.report_clean_up();
                    }
                    return true;
                }
                Err(FillError::Stopped(state)) => {
                    let ended = self.own_datastore().and_then(|mut own| {
                        own.ask(&["REPLICAOF", "NO", "ONE"])?;
                        self.credentials.reset(&mut own);
                        own.ask(&["DEL", &self.unfinished()])
                    });
                    let ended = ended.map_or_else(
                        |error| format!("; its datastore still follows the source: {error}"),
                        |_| String::new(),
                    );
                    self.cluster.control.node.change_state(NodeState::Joining, NodeState::Standby);
                    let how = if self.is_cancelled() { "cancelled in" } else { "ended by" };
                    tracing::warn!("filling was {how} the state {state}: this node may miss data{ended}");
                    return false;
                }
                Err(FillError::Mutual) => {
                    let ended = self.own_datastore().and_then(|mut own| own.ask(&["REPLICAOF", "NO", "ONE"]));
                    if ended.is_ok() {
                        self.cluster.control.node.set_state(NodeState::Normal);
                        tracing::warn!(
                            "the source is to be filled from this node at the same time: this one keeps its data"
                        );
                        return false;
                    }
                    self.wait(pause);
                }
                Err(FillError::Retry(why)) => {
                    self.stats.bump(Stat::fill_failures);
                    if !has_begun {
                        tracing::warn!("the datastore is not filled, and the node stays as it is: {why}");
                        return false;
                    }
                    if why != reported {
                        tracing::warn!("the datastore is not filled yet: {why}; retrying");
                        reported = why;
                    }
                    if self.cluster.control.node.is_draining() {
                        return false;
                    }
                    // The end of `ALL_WAIT_MAX`, or of the other node's, is noticed only at an attempt.
                    if self.all_wait_since.load(Ordering::Relaxed) != 0 {
                        pause = RETRY_FIRST;
                    }
                    self.wait(pause);
                    pause = (pause * 2).min(RETRY_MAX);
                }
            }
        }
    }

    /// Returns true if the datastore has keys now that are not for this node. `has_begun`: the node is in the state JOINING for it.
    fn fill(&self, has_begun: &mut bool) -> Result<bool, FillError> {
        let control = &self.cluster.control;
        self.check_cancelled()?;
        let mut own = self.own_datastore().map_err(|error| format!("this node's datastore: {error}"))?;
        let topology = self.cluster.shown().clone();
        if *has_begun && control.node.state() != NodeState::Joining {
            return Err(FillError::Stopped(control.node.state()));
        }
        if sources(&topology).is_empty() && self.cluster.can_fetch(&topology) {
            return self.fill_by_keys(&mut own).map(|()| true);
        }
        let mut source = match self.source() {
            Ok(source) => source,
            Err(_) if own.ask(&["INFO"]).is_ok_and(|info| self.keeps_its_data(&info)) => return Err(FillError::Mutual),
            Err(why) => {
                // The other one may not be reached any more, and follow this one, or both may follow each other.
                let now = self.clock.now();
                let since = match self.all_wait_since.load(Ordering::Relaxed) {
                    _ if !*has_begun || !self.all_sources_wait() => 0,
                    0 => now.0,
                    since => since,
                };
                self.all_wait_since.store(since, Ordering::Relaxed);
                if since != 0
                    && now.since(Moment(since)) > ALL_WAIT_MAX
                    && own.ask(&["INFO"]).is_ok_and(|info| keys_in(&info) > 0)
                {
                    return Err(FillError::Mutual);
                }
                return Err(why.into());
            }
        };
        self.all_wait_since.store(0, Ordering::Relaxed);
        let failed = |what: &str, error: &io::Error| FillError::Retry(format!("{what}: {error}"));
        let of_own = |error: io::Error| failed("this node's datastore", &error);
        if run_of(&own.ask(&["INFO", "server"]).map_err(of_own)?).as_ref() == Some(&source.run) {
            return Err(FillError::Retry(format!("{} has the same datastore as this node", source.name)));
        }
        match control.node.state() {
            NodeState::Joining => {}
            state if *has_begun => return Err(FillError::Stopped(state)),
            _ => control.node.set_state(NodeState::Joining),
        }
        *has_begun = true;
        if Replication::parse(&own.ask(&["INFO", "replication"]).map_err(of_own)?).source
            != format!("{}:{}", source.host, source.port)
        {
            tracing::info!("the datastore is filled from that of {}, {}:{}", source.name, source.host, source.port);
            self.credentials.set(&mut own, &self.cluster.config).map_err(of_own)?;
            own.ask(&["REPLICAOF", &source.host, &source.port]).map_err(of_own)?;
        }
        // Writes that were kept for it are among those of the source.
        control.replication.count_fill();
        let (mut progress, mut away_since) = (FillProgress::begin(), None);
        loop {
            self.check_cancelled()?;
            if control.node.state() != NodeState::Joining {
                return Err(FillError::Stopped(control.node.state()));
            }
            let info = own.ask(&["INFO"]).map_err(of_own)?;
            if Replication::parse(&info).follows {
                break;
            }
            // The source's node reports whether the source is reachable: its datastore may take long to prepare the copy.
            match source.node.ask(&["INFO"]) {
                Ok(info_of_source) => {
                    away_since = None;
                    progress.show(&info, &info_of_source, &self.stats);
                }
                Err(_) if self.keeps_its_data(&info) => return Err(FillError::Mutual),
                Err(error) if away_since.get_or_insert_with(Instant::now).elapsed() > LIMIT => {
                    return Err(failed(&format!("the source, {}", source.name), &error));
                }
                Err(_) => {}
            }
            std::thread::sleep(PERIOD);
        }
        self.stats.set(Stat::fill_percent, 99);
        // The writes that came meanwhile follow as fast as they can.
        source.tunnel.iter().for_each(Tunnel::lift_limit);
        self.confirm(&mut source)?;
        self.await_c_nodes();
        // Writes are to be paused only for a moment. After the copy the stream begins with a delay, and much may have come meanwhile.
        while catch_up(&mut own, &mut source, STREAM_TIMEOUT)? > LAG_MAX && !self.is_cancelled() {}
        self.check_cancelled()?;
        self.cut(&mut own, &mut source)?;
        Ok(source.has_more)
    }

    fn check_cancelled(&self) -> Result<(), FillError> {
        if self.is_cancelled() { Err(FillError::Stopped(self.cluster.control.node.state())) } else { Ok(()) }
    }

    /// Waits until the members are known, and fails if the source does not have the whole range of this node. A node that has just started
    /// knows only its seeds, which seem to own all of their racks.
    fn confirm(&self, source: &mut FillSource) -> Result<(), String> {
        let (mut epoch, mut since) = (0, Instant::now());
        loop {
            let topology = self.cluster.shown().clone();
            let is_source = |node: &Node| format!("{}:{}", node.host, node.port) == source.name;
            let found = sources(&topology).into_iter().find(|found| topology.node(found.peer).is_some_and(is_source));
            let Some(found) = found else {
                return Err(format!("{} does not have the whole range of this node", source.name));
            };
            source.has_more = found.has_more;
            if topology.epoch() != epoch {
                (epoch, since) = (topology.epoch(), Instant::now());
            }
            if since.elapsed() >= MEMBERS_SETTLED {
                return Ok(());
            }
            std::thread::sleep(PERIOD);
        }
    }

    /// Waits until all C nodes send writes to this node. They follow gossip only in their next round. One that has nothing to send may not connect.
    fn await_c_nodes(&self) {
        let (started, topology) = (Instant::now(), self.cluster.shown().clone());
        let patience = self.cluster.config.gossip_interval * 2 + MEMBERS_SETTLED;
        for peer in
            topology.nodes().skip(1).filter_map(|(_, node)| self.cluster.peer_registry.find(&node.host, node.port))
        {
            while peer.is_c() && !self.cluster.has_called(&peer) && !self.is_cancelled() {
                if started.elapsed() > patience {
                    tracing::warn!(
                        "the C node {} has not connected: if it does not know this node and its port, its writes do not arrive here",
                        peer.id()
                    );
                    break;
                }
                std::thread::sleep(PERIOD);
            }
        }
    }

    /// Returns true if every possible source is itself waiting to be filled.
    fn all_sources_wait(&self) -> bool {
        let topology = self.cluster.shown().clone();
        let nodes: Vec<&Node> = sources(&topology).into_iter().filter_map(|found| topology.node(found.peer)).collect();
        let waits = |node: &&Node| {
            let peer = self.cluster.peer_registry.find(&node.host, node.port);
            peer.is_some_and(|peer| peer.is_up() && matches!(peer.state(), NodeState::Joining | NodeState::Standby))
        };
        !nodes.is_empty() && nodes.iter().all(waits)
    }

    /// Returns true if this datastore and its source were made replicas of each other, and this one is to go on as it is. `info`: of this one.
    fn keeps_its_data(&self, info: &str) -> bool {
        let Some((host, port)) =
            Replication::parse(info).source.rsplit_once(':').map(|(host, port)| (host.to_owned(), port.parse()))
        else {
            return false;
        };
        let address = ConfiguredAddress::Tcp(HostPort { host, port: port.unwrap_or(0) });
        let theirs =
            conversation::with_datastore(&self.cluster.config, &address).and_then(|mut theirs| theirs.ask(&["INFO"]));
        theirs.is_ok_and(|theirs| keeps_its_data(info, &theirs))
    }

    fn own_datastore(&self) -> io::Result<Conversation> {
        Environment::datastore(&*self.cluster)
    }

    /// Returns a key that the datastore has from before it leaves its source until all members know that. If the node finds it at its
    /// start, it was stopped in this moment and has missed writes.
    fn unfinished(&self) -> String {
        let Place { datacenter, rack, token } = self.place();
        format!("dyn_o_mite:joining:{datacenter}:{rack}:{}", token.0)
    }

    fn place(&self) -> Place {
        let topology = self.cluster.shown().clone();
        let own = topology.own();
        let token = own.tokens.first().copied().unwrap_or_default();
        Place { datacenter: own.datacenter.clone(), rack: own.rack.clone(), token }
    }
}

fn run_of(info: &str) -> Option<String> {
    value_of(info, "run_id")
}

/// Waits until the datastore has executed everything that its source has executed by now. Returns how far it was behind.
fn catch_up(own: &mut Conversation, source: &mut FillSource, patience: Duration) -> Result<Duration, String> {
    let ask = |conversation: &mut Conversation| {
        let info = conversation.ask(&["INFO", "replication"]).map_err(|error| error.to_string())?;
        Ok::<_, String>(Replication::parse(&info))
    };
    lag::await_position(ask(&mut source.node)?.position, patience, || ask(own))
}
