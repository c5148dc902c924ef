//! Watches a plain node for the moment at which its cluster can change to the log, and prepares its datastore for that.
//! `replication::log_switch` has the steps between the nodes.
//!
//! 1. All nodes must have been up and NORMAL for two seconds, or longer after a change that has failed.
//! 2. The nodes of the first rack compare the replicas, and repair the keys in which most agree or which most lack.
//! 3. The cluster waits briefly for a moment without hints, and otherwise takes a limited number into the log.
//! 4. The first node pauses all writes, and checks with `DYNO_LOG` that every member is ready and has the same ring.
//! 5. Each member writes the first marker, starts its writer, and holds its clients until the log has a leader.
//! 6. A second comparison settles the remaining keys. For memcached it is the only one.
//!
//! If one rack has the only copy and all other nodes are JOINING with empty datastores, the joining nodes write no
//! marker. The log rebuilds their datastores, so hints do not matter and no comparison follows. Each node with data
//! elects itself.

use std::io;
use std::time::Duration;

use dynomite_base::log::shown;
use dynomite_base::{Moment, lock};
use dynomite_log::first_marker;
use dynomite_ring::fingerprint;
use dynomite_ring::{Node, NodeState, PeerId, Topology};
use dynomite_state::identity::address_of;
use dynomite_state::{Phase, Replicates, Rule, Tolerance};

use crate::choice::ring_objection;
use crate::datastore::{self, own_database};
use crate::environment::ModeEnvironment;
use crate::memcached;
use crate::memcached::trial::Trial;
use crate::plain::ToPlain;
use crate::view::LogView;

const PERIOD: Duration = Duration::from_millis(250);
const POLL: Duration = Duration::from_millis(2);
/// The ring and its members must suit the log for so long. The time doubles after each log that has ended soon.
const CALM_MIN: Duration = Duration::from_secs(2);
const CALM_MAX: Duration = Duration::from_secs(300);
const SOON: Duration = Duration::from_secs(60);
/// After that the change waits so long for a moment without hints.
const HINTS_PATIENCE: Duration = Duration::from_secs(4);
/// The time after a failed attempt doubles up to this limit, because an attempt may pause writes.
const RETRY_MAX: Duration = Duration::from_secs(16);
/// The datastore's permissions and the log's directory are tried so often when the change is near, and more rarely otherwise.
const TRIAL_PERIOD: Duration = Duration::from_secs(1);
const REFUSAL_PERIOD: Duration = Duration::from_secs(10);
/// Clients are held for at most this time until the new log has a leader. Without one the nodes give it up.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The step that ends a node's time with plain replication.
pub enum Next {
    /// The writer must start.
    Enter,
    Choose,
}

pub struct Switch<'a> {
    cluster: &'a dyn ModeEnvironment,
    to_plain: &'a ToPlain,
    calm: Duration,
    began_at: Option<Moment>,
    /// The fingerprint of a ring that suits the log, and since when it does.
    suits_since: Option<(u64, Moment)>,
    /// The comparison that was asked for since then.
    comparison: Option<u64>,
    /// When it was last seen to be under way. Its hints need time, too, because the log would not delete their keys.
    compared_at: Moment,
    refusal: Option<(Option<String>, Moment)>,
    trial: Trial,
    /// At the node that drives: why the last attempt has failed, when the next one is due, and the time between them.
    failure: Option<(String, Moment, Duration)>,
}

/// Returns true if this node comes first among those with data.
fn is_first(cluster: &dyn ModeEnvironment, topology: &Topology) -> bool {
    let place = |node: &Node| (node.datacenter.clone(), node.rack.clone(), node.tokens.iter().min().copied());
    let mut with_data = topology.nodes().skip(1).filter(|(_, node)| cluster.peer(node).is_normal);
    cluster.shared().node.state() == NodeState::Normal
        && with_data.all(|(_, node)| place(topology.own()) <= place(node))
}

/// Returns true for the nodes of the first rack, which together have each key once.
fn is_first_replica(topology: &Topology) -> bool {
    let own = topology.own();
    topology.nodes().all(|(_, node)| (&own.datacenter, &own.rack) <= (&node.datacenter, &node.rack))
}

impl<'a> Switch<'a> {
    pub fn new(to_plain: &'a ToPlain) -> Switch<'a> {
        Switch {
            cluster: &*to_plain.cluster,
            to_plain,
            calm: CALM_MIN,
            began_at: None,
            suits_since: None,
            comparison: None,
            compared_at: Moment(0),
            refusal: None,
            trial: Trial::default(),
            failure: None,
        }
    }

    /// `None`: the node stops. `must_choose` is called in each period while the node is plain.
    pub fn await_log(&mut self, mut must_choose: impl FnMut() -> bool) -> Option<Next> {
        let (cluster, mode) = (self.cluster, &self.cluster.shared().mode);
        let has_ended_soon = self.began_at.is_some_and(|at| cluster.elapsed(at) < SOON);
        self.calm = if has_ended_soon { CALM_MAX.min(2 * self.calm) } else { CALM_MIN };
        (self.suits_since, self.refusal, self.failure) = (None, None, None);
        while !cluster.shared().node.is_draining() {
            match mode.phase() {
                Phase::Plain if must_choose() => return Some(Next::Choose),
                Phase::Plain => {
                    self.offer();
                    cluster.await_entering(PERIOD);
                }
                Phase::Entering => match self.enter() {
                    Ok(()) => {
                        self.began_at = Some(cluster.now());
                        return Some(Next::Enter);
                    }
                    Err(why) => {
                        tracing::warn!("the cluster stays with plain replication for now: {why}");
                        self.to_plain.announce();
                        mode.choose_plain();
                        let _ = self.to_plain.remove_traces();
                    }
                },
                _ => cluster.sleep(POLL),
            }
        }
        None
    }

    /// Tells other nodes whether this one is ready. The first node of the cluster then tries the change.
    fn offer(&mut self) {
        let (cluster, topology) = (self.cluster, self.cluster.topology());
        let ready = self.examine(&topology);
        let waits = self.failure.as_ref().filter(|(_, next, _)| cluster.now() < *next).map(|(why, ..)| why.clone());
        let drives = ready.is_ok() && waits.is_none() && is_first(cluster, &topology);
        cluster.shared().mode.set_offer(ready.and_then(|ready| waits.map_or(Ok(ready), Err)));
        if drives && let Err(why) = self.to_plain.jobs.switch_to_log() {
            tracing::debug!("the cluster does not change to the log yet: {why}");
            let pause = self.failure.as_ref().map_or(PERIOD, |(.., pause)| RETRY_MAX.min(2 * *pause));
            self.failure = Some((why, cluster.now() + pause, pause));
        }
    }

    /// Returns the fingerprint of the ring if this node is ready for the log, or why it is not.
    fn examine(&mut self, topology: &Topology) -> Result<u64, String> {
        let (cluster, ring) = (self.cluster, fingerprint(topology, true));
        if let Some(why) = self.cluster_objection(topology) {
            (self.suits_since, self.failure) = (None, None);
            self.forget_comparison();
            return Err(why);
        }
        if self.suits_since.is_none_or(|(before, _)| before != ring) {
            self.suits_since = None;
            self.forget_comparison();
        }
        let (_, since) = *self.suits_since.get_or_insert((ring, cluster.now()));
        if cluster.shared().mode.awaited_comparison().is_some() {
            self.compared_at = cluster.now();
        }
        let tolerance = match cluster.gets_first_replicas(topology) {
            true => Tolerance::Any,
            false if cluster.elapsed(self.compared_at.max(since + self.calm)) >= HINTS_PATIENCE => Tolerance::Few,
            false => Tolerance::None,
        };
        cluster.shared().mode.set_tolerance(tolerance);
        match cluster.shared().unfinished_work() {
            Some(why) => Err(why),
            None if cluster.elapsed(since) < self.calm => {
                Err(format!("the cluster must suit the log for {} s", self.calm.as_secs()))
            }
            None if tolerance != Tolerance::Any && self.compares(topology) => {
                Err("this node compares the replicas first".to_owned())
            }
            None => Ok(ring),
        }
    }

    /// A stale replica that leads the new log would spread its values. So one replica of each shard has the replicas repaired first.
    fn compares(&mut self, topology: &Topology) -> bool {
        let mode = &self.cluster.shared().mode;
        is_first_replica(topology) && !self.cluster.has_memcached() && {
            self.comparison.get_or_insert_with(|| mode.ask_for_comparison());
            mode.awaited_comparison().is_some()
        }
    }

    fn forget_comparison(&mut self) {
        self.comparison.take().into_iter().for_each(|number| self.cluster.shared().mode.end_comparison(number));
    }

    fn cluster_objection(&mut self, topology: &Topology) -> Option<String> {
        let (cluster, of_ring) = (self.cluster, ring_objection(topology));
        let admits_joining = cluster.gets_first_replicas(topology);
        let of_member = |(_, node): (_, &Node)| {
            let (peer, address) = (cluster.peer(node), address_of(node));
            let why = match cluster.verifier().replicates_at(&address) {
                _ if !peer.has_links => "is not reachable",
                None | Some(Replicates::Plain) => "has no log",
                Some(_) if !peer.is_normal && !admits_joining => "is not in the state NORMAL",
                Some(_) => return None,
            };
            Some(format!("{} {why}", shown(&address)))
        };
        let of_others = topology.nodes().skip(1).find_map(of_member);
        let is_urgent = of_others.is_none();
        of_ring.map(str::to_owned).or_else(|| self.refusal(is_urgent)).or(of_others)
    }

    fn refusal(&mut self, is_urgent: bool) -> Option<String> {
        let cluster = self.cluster;
        self.refusal.take_if(|(why, at)| {
            cluster.elapsed(*at) >= if is_urgent && why.is_none() { TRIAL_PERIOD } else { REFUSAL_PERIOD }
        });
        if self.refusal.is_none() {
            let Ok(mut refusal) = datastore::refusal(cluster) else {
                return Some("the datastore does not answer".to_owned());
            };
            if refusal.is_none() && cluster.has_memcached() {
                match self.trial.run(cluster) {
                    Ok(result) => refusal = result,
                    Err(error) => return Some(format!("the log's commands cannot be tried now: {error}")),
                }
            }
            let error = cluster.try_log_files().err();
            let of_files = error.map(|error| format!("the log's directory cannot be created: {error}"));
            self.refusal = Some((refusal.or(of_files), cluster.now()));
        }
        self.refusal.as_ref().and_then(|(refusal, _)| refusal.clone())
    }

    /// Waits until all members are prepared, and gives the datastore the first marker of the log.
    fn enter(&mut self) -> Result<(), String> {
        let (cluster, shared) = (self.cluster, self.cluster.shared());
        while shared.write_pause.until(cluster.now()).is_some() && shared.withdraws_waiters() {
            cluster.sleep(POLL);
        }
        let not_all = || shared.mode.objection().unwrap_or_else(|| "not all nodes were ready".to_owned());
        let (generation, topology) = (shared.mode.generation().ok_or_else(not_all)?, cluster.topology());
        if self.suits_since.is_none_or(|(ring, _)| ring != fingerprint(&topology, true)) {
            return Err("the ring has changed".to_owned());
        }
        let [field, marker] = first_marker(&topology.owned_tokens(true)[&PeerId::SELF], generation);
        let has_replicas = shared.mode.tolerance() != Tolerance::Any;
        let compares = has_replicas && is_first_replica(&topology) && Rule::Comparison.holds();
        if !has_replicas {
            shared.hints.places(cluster.wall_millis()).iter().for_each(|(place, _)| shared.hints.remove_all(place));
        }
        let write = || -> io::Result<()> {
            cluster.delete_log_files()?;
            self.to_plain.remove_traces()?;
            if cluster.has_memcached() {
                return memcached::enter(cluster, enters_with_data(cluster).then(|| [field.clone(), marker.clone()]));
            }
            // The only rack has served all databases.
            let spares = has_replicas && datastore::has_foreign_databases(cluster)?;
            shared.mode.set_spares_databases(spares);
            let (mut datastore, [positions, uncompared]) = own_database(cluster)?;
            if spares {
                datastore::spare_databases(cluster)?;
            }
            if compares {
                datastore.ask(&["SET", &uncompared, "1"])?;
            }
            if enters_with_data(cluster) {
                datastore.ask(&[b"HSET", positions.as_bytes(), &field, &marker])?;
            }
            datastore::forget_last_log(cluster)
        };
        let written = write().map_err(|error| format!("the log cannot begin: {error}"));
        self.refusal = written.clone().err().map(|why| (Some(why), cluster.now()));
        written
    }
}

/// Returns true while the datastore becomes the start of a log. That of a joining node is rebuilt instead.
pub fn enters_with_data(cluster: &dyn ModeEnvironment) -> bool {
    let shared = cluster.shared();
    shared.mode.phase() == Phase::Entering && shared.node.state() == NodeState::Normal
}

/// Returns true if, in addition, all other replicas join. The log then begins without them.
pub fn has_only_copy(cluster: &dyn ModeEnvironment) -> bool {
    enters_with_data(cluster) && cluster.shared().mode.tolerance() == Tolerance::Any
}

/// Returns when requests need not wait for the new writer. A new log elects its first leader only with all replicas, so the
/// provisional log ends if a member has failed during the change.
pub fn await_leader(cluster: &dyn ModeEnvironment, view: &LogView) {
    let started = cluster.now();
    let is_ready = |status: &dynomite_log::Status| status.obstacle.is_none() && status.leader.is_some();
    let has_links = || cluster.topology().nodes().skip(1).all(|(_, node)| cluster.peer(node).has_links);
    while !is_ready(&lock(&view.status)) {
        if cluster.elapsed(started) >= LEADER_TIMEOUT || !has_links() && !has_only_copy(cluster) {
            return cluster.shared().mode.object(|| "not all replicas have begun the log".to_owned(), cluster.now());
        }
        cluster.sleep(POLL);
    }
    tracing::info!("the cluster has changed from plain replication to the log");
}
