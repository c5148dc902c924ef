//! Bootstraps the datastore from a snapshot of a replica, and lets this node take writes itself afterwards: `dynomite admin join`.
//! `fill` looks for a `source` and follows it, and `cutover` ends that. The parent module says why the steps are right.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dynomite_base::{HostPort, Moment, Stat};
use dynomite_protocol::resp::info_fields::{keys_in, value_of};
use dynomite_ring::{Node, NodeState, Place};
use dynomite_state::JobKind;

use super::by_keys::snapshot_obstacle;
use super::lag;
use crate::bootstrap::progress::FillProgress;
use crate::bootstrap::{Replication, keeps_its_data, sources};
use crate::conversation::Conversation;
use crate::environment::{Environment, Tunnel};
use crate::member_jobs::MemberJobs;
use crate::quiescence::LIMIT;
use crate::runner::{Attempts, JobError, PERIOD};

/// The datastore may be so far behind its source when writes are paused.
const LAG_MAX: Duration = Duration::from_millis(20);
/// The stream of a source that has much to do may be late.
const STREAM_TIMEOUT: Duration = Duration::from_secs(10);
/// If the members have not changed for so long, all are known: gossip has had some rounds.
const MEMBERS_SETTLED: Duration = Duration::from_secs(2);
/// If all replicas wait to be filled for so long, one goes on with its data: the first to notice. The others are filled from it.
const ALL_WAIT_MAX: Duration = Duration::from_secs(8);

/// Where the data come from.
pub(super) struct FillSource {
    pub place: Place,
    pub name: String,
    /// The node, which passes commands on to its datastore.
    pub node: Conversation,
    /// Identifies the process of its datastore.
    pub run: String,
    pub host: String,
    pub port: String,
    /// The address leads there through the nodes.
    pub tunnel: Option<Box<dyn Tunnel>>,
    /// Its datastore has keys that are not for this node.
    pub has_more: bool,
    pub keys: u64,
}

impl MemberJobs {
    /// Waits a moment for the members and for a link to the best source. A node that has just started reaches only its seed, which may be far.
    fn await_nearest(&self) {
        let started = self.cluster.now();
        while self.cluster.elapsed(started) < MEMBERS_SETTLED {
            let (knows_members, topology) = (!self.cluster.own_membership().may_be_duplicate, self.cluster.topology());
            let nearest = sources(&topology).first().and_then(|found| topology.node(found.peer));
            if knows_members && nearest.is_none_or(|node| self.cluster.peer(node).is_up) {
                return;
            }
            self.cluster.sleep(PERIOD / 10);
        }
    }

    /// Returns true if the datastore was filled.
    pub(crate) fn run(&self) -> bool {
        self.await_nearest();
        let (started, mut attempts) = (self.cluster.now(), Attempts::default());
        // A node that is read goes on as it is if there is nothing to fill it from.
        self.cluster.shared().node.change_state(NodeState::Standby, NodeState::Joining);
        let mut has_begun = self.cluster.shared().node.state() == NodeState::Joining;
        loop {
            match self.fill(&mut has_begun) {
                Ok(has_more) => {
                    self.cluster.stats().bump(Stat::fills);
                    self.cluster.stats().set(Stat::fill_percent, 100);
                    tracing::info!(
                        "the datastore is filled, and this node is in the state NORMAL, after {:?}",
                        self.cluster.elapsed(started)
                    );
                    if has_more {
                        self.await_neighbours();
                        self.report_clean_up();
                    }
                    return true;
                }
                Err(JobError::Stopped(state)) => {
                    let ended = self.cluster.datastore().and_then(|mut own| {
                        own.ask(&["REPLICAOF", "NO", "ONE"])?;
                        self.credentials.reset(&mut own);
                        own.ask(&["DEL", &self.unfinished()])
                    });
                    let ended = ended.map_or_else(
                        |error| format!("; its datastore still follows the source: {error}"),
                        |_| String::new(),
                    );
                    self.cluster.shared().node.change_state(NodeState::Joining, NodeState::Standby);
                    let how = if self.is_cancelled() { "cancelled in" } else { "ended by" };
                    tracing::warn!("filling was {how} the state {state}: this node may miss data{ended}");
                    return false;
                }
                Err(JobError::Mutual) => {
                    let ended = self.cluster.datastore().and_then(|mut own| own.ask(&["REPLICAOF", "NO", "ONE"]));
                    if ended.is_ok() {
                        self.cluster.shared().node.set_state(NodeState::Normal);
                        tracing::warn!(
                            "the source is to be filled from this node at the same time: this one keeps its data"
                        );
                        return false;
                    }
                    attempts.back_off(&*self.cluster, JobKind::Fill, 1.0);
                }
                Err(JobError::Retry(why) | JobError::Fatal(why)) => {
                    self.cluster.stats().bump(Stat::fill_failures);
                    if !has_begun {
                        tracing::warn!("the datastore is not filled, and the node stays as it is: {why}");
                        return false;
                    }
                    if attempts.is_news(&why) {
                        tracing::warn!("the datastore is not filled yet: {why}; retrying");
                    }
                    if self.cluster.shared().node.is_draining() {
                        return false;
                    }
                    // The end of `ALL_WAIT_MAX`, or of the other node's, is noticed only at an attempt.
                    if self.all_wait_since.load(Ordering::Relaxed) != 0 {
                        attempts.hurry();
                    }
                    attempts.back_off(&*self.cluster, JobKind::Fill, 1.0);
                }
            }
        }
    }

    /// Returns true if the datastore has keys now that are not for this node. `has_begun`: the node is in the state JOINING for it.
    fn fill(&self, has_begun: &mut bool) -> Result<bool, JobError> {
        let shared = self.cluster.shared();
        self.check_cancelled()?;
        let mut own = self.cluster.datastore().map_err(|error| format!("this node's datastore: {error}"))?;
        let topology = self.cluster.topology();
        if *has_begun && shared.node.state() != NodeState::Joining {
            return Err(JobError::Stopped(shared.node.state()));
        }
        if sources(&topology).is_empty() && self.cluster.can_fetch(&topology) {
            return self.fill_by_keys(&mut own, "no node has the whole range of this one").map(|()| true);
        }
        let mut source = match self.source() {
            Ok(source) => source,
            Err(_) if own.ask(&["INFO"]).is_ok_and(|info| self.keeps_its_data(&info)) => return Err(JobError::Mutual),
            Err(why) => {
                // The other one may not be reached any more, and follow this one, or both may follow each other.
                let now = self.cluster.now();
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
                    return Err(JobError::Mutual);
                }
                return Err(why.into());
            }
        };
        self.all_wait_since.store(0, Ordering::Relaxed);
        let failed = |what: &str, error: &io::Error| JobError::Retry(format!("{what}: {error}"));
        let of_own = |error: io::Error| failed("this node's datastore", &error);
        if run_of(&own.ask(&["INFO", "server"]).map_err(of_own)?).as_ref() == Some(&source.run) {
            return Err(JobError::Retry(format!("{} has the same datastore as this node", source.name)));
        }
        let can_fetch = self.cluster.can_fetch(&topology);
        if let Some(why) =
            snapshot_obstacle(&mut own, &mut source, can_fetch).map_err(|error| failed("a check", &error))?
        {
            return match can_fetch {
                true => self.fill_by_keys(&mut own, why).map(|()| true),
                false => Err(JobError::Fatal(format!("{why}, and a copy of single keys needs gossip, and no C node"))),
            };
        }
        match shared.node.state() {
            NodeState::Joining => {}
            state if *has_begun => return Err(JobError::Stopped(state)),
            _ => shared.node.set_state(NodeState::Joining),
        }
        *has_begun = true;
        if Replication::parse(&own.ask(&["INFO", "replication"]).map_err(of_own)?).source
            != format!("{}:{}", source.host, source.port)
        {
            tracing::info!("the datastore is filled from that of {}, {}:{}", source.name, source.host, source.port);
            self.credentials.set(&mut own, self.cluster.member_settings()).map_err(of_own)?;
            own.ask(&["REPLICAOF", &source.host, &source.port]).map_err(of_own)?;
        }
        // Writes that were kept for it are among those of the source.
        shared.count_fill();
        let (mut progress, mut away_since) = (FillProgress::begin(self.cluster.now()), None);
        loop {
            self.check_cancelled()?;
            if shared.node.state() != NodeState::Joining {
                return Err(JobError::Stopped(shared.node.state()));
            }
            let info = own.ask(&["INFO"]).map_err(of_own)?;
            if Replication::parse(&info).follows {
                break;
            }
            // The source's node reports whether the source is reachable: its datastore may take long to prepare the copy.
            match source.node.ask(&["INFO"]) {
                Ok(info_of_source) => {
                    away_since = None;
                    progress.show(&info, &info_of_source, &*self.cluster);
                }
                Err(_) if self.keeps_its_data(&info) => return Err(JobError::Mutual),
                Err(error) if self.cluster.elapsed(*away_since.get_or_insert(self.cluster.now())) > LIMIT => {
                    return Err(failed(&format!("the source, {}", source.name), &error));
                }
                Err(_) => {}
            }
            self.cluster.sleep(PERIOD);
        }
        self.cluster.stats().set(Stat::fill_percent, 99);
        // The writes that came meanwhile follow as fast as they can.
        source.tunnel.iter().for_each(|tunnel| tunnel.lift_limit());
        self.confirm(&mut source)?;
        self.await_c_nodes();
        // Writes are to be paused only for a moment. After the copy the stream begins with a delay, and much may have come meanwhile.
        while catch_up(&*self.cluster, &mut own, &mut source, STREAM_TIMEOUT)? > LAG_MAX && !self.is_cancelled() {}
        self.check_cancelled()?;
        self.cut(&mut own, &mut source)?;
        Ok(source.has_more)
    }

    fn check_cancelled(&self) -> Result<(), JobError> {
        if self.is_cancelled() { Err(JobError::Stopped(self.cluster.shared().node.state())) } else { Ok(()) }
    }

    /// Waits until the members are known, and fails if the source does not have the whole range of this node. A node that has just started
    /// knows only its seeds, which seem to own all of their racks.
    fn confirm(&self, source: &mut FillSource) -> Result<(), String> {
        let (mut epoch, mut since) = (0, self.cluster.now());
        loop {
            let topology = self.cluster.topology();
            let is_source = |node: &Node| format!("{}:{}", node.host, node.port) == source.name;
            let found = sources(&topology).into_iter().find(|found| topology.node(found.peer).is_some_and(is_source));
            let Some(found) = found else {
                return Err(format!("{} does not have the whole range of this node", source.name));
            };
            source.has_more = found.has_more;
            if topology.epoch() != epoch {
                (epoch, since) = (topology.epoch(), self.cluster.now());
            }
            if self.cluster.elapsed(since) >= MEMBERS_SETTLED {
                return Ok(());
            }
            self.cluster.sleep(PERIOD);
        }
    }

    /// Waits until all C nodes send writes to this node. They follow gossip only in their next round. One that has nothing to send may not connect.
    fn await_c_nodes(&self) {
        let (started, topology) = (self.cluster.now(), self.cluster.topology());
        let patience = self.cluster.member_settings().gossip_interval * 2 + MEMBERS_SETTLED;
        for peer in topology.nodes().skip(1).filter_map(|(_, node)| self.cluster.status(node)) {
            while peer.is_c() && !self.cluster.has_called(&peer) && !self.is_cancelled() {
                if self.cluster.elapsed(started) > patience {
                    tracing::warn!(
                        "the C node {} has not connected: if it does not know this node and its port, its writes do not arrive here",
                        peer.id()
                    );
                    break;
                }
                self.cluster.sleep(PERIOD);
            }
        }
    }

    /// Returns true if every possible source is itself waiting to be filled.
    fn all_sources_wait(&self) -> bool {
        let topology = self.cluster.topology();
        let nodes: Vec<&Node> = sources(&topology).into_iter().filter_map(|found| topology.node(found.peer)).collect();
        let waits = |node: &&Node| {
            let peer = self.cluster.status(node);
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
        let theirs = self
            .cluster
            .datastore_at(Some(HostPort { host, port: port.unwrap_or(0) }))
            .and_then(|mut theirs| theirs.ask(&["INFO"]));
        theirs.is_ok_and(|theirs| keeps_its_data(info, &theirs))
    }
}

pub(crate) fn run_of(info: &str) -> Option<String> {
    value_of(info, "run_id")
}

/// Waits until the datastore has executed everything that its source has executed by now. Returns how far it was behind.
pub(super) fn catch_up(
    environment: &dyn Environment,
    own: &mut Conversation,
    source: &mut FillSource,
    patience: Duration,
) -> Result<Duration, String> {
    let ask = |conversation: &mut Conversation| {
        let info = conversation.ask(&["INFO", "replication"]).map_err(|error| error.to_string())?;
        Ok::<_, String>(Replication::parse(&info))
    };
    lag::await_position(
        || environment.now(),
        |time| environment.sleep(time),
        ask(&mut source.node)?.position,
        patience,
        || ask(own),
    )
}
