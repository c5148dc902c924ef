//! Chooses between the log and plain replication at the start, and then watches for a reason to leave the log.
//!
//! A node with the files or the marker of a log chooses the log, and so does a node with an empty datastore, unless `members`
//! objects. A node with other keys starts plain, because its neighbours may have begun a log only since they are empty.
//!
//! A node whose own trouble rules out the log of its cluster is unready instead, because a plain node would end that log.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dynomite_base::{Moment, lock};
use dynomite_ring::{Node, Topology};
use dynomite_state::identity::address_of;
use dynomite_state::{Basis, DatastoreFault, Phase, Replicates, Rule};

use crate::datastore::{self, Content, HAD_KEYS};
use crate::environment::{ModeEnvironment, Note};
use crate::members::{Members, ask_again};
use crate::start::Start;
use crate::view::LogView;

const PERIOD: Duration = Duration::from_millis(5);
/// The datastore, and members that have not chosen yet, are asked so often.
const ASK_PERIOD: Duration = Duration::from_millis(100);
/// The first attempts to reach the members may take so long.
const LINKS_TIMEOUT: Duration = Duration::from_millis(500);
/// The members of a cluster call a node that has started within this time.
const CALLERS_TIMEOUT: Duration = Duration::from_millis(2500);
/// A datastore that refuses commands is tried again so often.
const REFUSAL_PERIOD: Duration = Duration::from_secs(1);
const LACKS_RACKS: &str = "its ring has one rack, but its cluster has had several; check its seeds and DNS, or start it \
                           once with replication: plain if the other racks are gone for good";
const HAS_FOREIGN_KEYS: &str = "its datastore has other keys, which `dynomite import --missing` copies into the cluster; give it that \
     datastore's URL once for each database, because `dynomite admin rebuild` then deletes what the cluster lacks";
const MERGES_KEYS: &str = "it first gives the cluster the keys that it has written alone, which needs a quorum";

/// Returns why `replication: auto` has no log on this ring.
pub fn ring_objection(topology: &Topology) -> Option<&'static str> {
    topology.has_one_copy().then_some("the cluster has one rack")
}

/// Ends the log if it cannot serve the ring that the node is about to use. Only an operator takes members out of a ring.
pub fn on_next_ring(cluster: &dyn ModeEnvironment, next: &Topology) {
    let mode = &cluster.shared().mode;
    if let Some(why) = ring_objection(next).filter(|_| mode.has_log()) {
        mode.object(|| why.to_owned(), cluster.now());
    }
}

/// Returns true if this node has the log, and so has every member that it reaches.
pub fn has_common_log(cluster: &dyn ModeEnvironment) -> bool {
    let has_log = |node: &Node| cluster.verifier().replicates_at(&address_of(node)) == Some(Replicates::Log);
    cluster.shared().mode.phase() == Phase::Log
        && cluster.topology().nodes().skip(1).all(|(_, node)| has_log(node) || !cluster.peer(node).has_links)
}

/// The result of one look at the ring, the members and the datastore.
enum Verdict {
    Log,
    /// With the reason.
    Plain(String),
    Wait,
    /// The node waits until an operator or its seed provider ends this trouble.
    Trouble(String),
}

pub struct Choice {
    /// The writer must run, if only to deliver its last entries.
    pub runs_writer: bool,
    pub was_empty: bool,
    /// `WriterThread::has_begun_alone`.
    pub has_begun_alone: Option<bool>,
}

pub struct Chooser<'a> {
    pub cluster: &'a dyn ModeEnvironment,
    pub start: Start,
}

/// The facts that a node has gathered while it chooses.
struct Findings {
    has_files: bool,
    /// `None`: the datastore has not answered.
    content: Option<Content>,
    waited: Duration,
    /// A node of another rack has shown the cluster's log in a handshake, although it may be no member of this ring.
    has_met_log: bool,
    /// The node was plain until then, so its keys are those of its own clients.
    rejoins: bool,
    has_begun_alone: Option<bool>,
}

impl Findings {
    fn had_log(&self) -> bool {
        self.has_files || self.content == Some(Content::Logged)
    }
}

impl Chooser<'_> {
    fn object(&self, why: impl Into<String>) {
        self.cluster.shared().mode.object(|| why.into(), self.cluster.now());
    }

    fn has_links(&self) -> bool {
        self.cluster.topology().nodes().skip(1).any(|(_, node)| self.cluster.peer(node).has_links)
    }

    /// Returns for how long no member has answered since this time.
    pub fn alone_since(&self, started: Moment) -> Duration {
        if self.has_links() { Duration::ZERO } else { self.cluster.elapsed(started) }
    }

    /// Returns when the node has chosen or stops. `rejoins`: it was plain, and has met the log of its cluster.
    pub fn choose(&self, rejoins: bool, mut has_begun_alone: impl FnMut() -> Option<bool>) -> Choice {
        let (cluster, mode, started) = (self.cluster, &self.cluster.shared().mode, self.cluster.now());
        let mut found = Findings {
            has_files: cluster.has_log_files(),
            content: None,
            waited: Duration::ZERO,
            has_met_log: rejoins,
            rejoins,
            has_begun_alone: None,
        };
        let mut asks_at = started;
        let runs_writer = loop {
            found.waited = cluster.elapsed(started);
            // A removed node deletes its log when it is added again.
            found.has_files = found.has_files && cluster.has_log_files();
            found.has_met_log |= cluster.verifier().take_met_log() && Rule::ClustersLog.holds();
            match self.judge(&found, asks_at > started) {
                _ if cluster.shared().node.is_draining() => break false,
                Verdict::Log => break true,
                Verdict::Plain(why) => {
                    self.object(why);
                    break found.has_files;
                }
                Verdict::Wait => self.set_trouble(None),
                Verdict::Trouble(why) => self.set_trouble(Some(&why)),
            }
            if cluster.now() < asks_at {
                cluster.sleep(PERIOD);
                continue;
            }
            let has_trouble = mode.trouble().is_some();
            if found.content.is_none() || has_trouble {
                found.content = datastore::content(cluster).ok().or(found.content);
                found.has_begun_alone = found.content.as_ref().and_then(|_| has_begun_alone());
            }
            if found.waited >= LINKS_TIMEOUT && (found.content.is_none() || has_trouble) {
                ask_again(cluster, |_, _, _| has_trouble);
            }
            asks_at = cluster.now() + if has_trouble { REFUSAL_PERIOD } else { ASK_PERIOD };
        };
        self.set_trouble(None);
        let is_examined = found.had_log() || found.content == Some(Content::Empty);
        if runs_writer && cluster.verifier().basis() < Some(Basis::Own) && is_examined {
            cluster.verifier().announce(Replicates::Undecided, Basis::Own);
        }
        Choice { runs_writer, was_empty: found.content == Some(Content::Empty), has_begun_alone: found.has_begun_alone }
    }

    /// `has_asked`: the datastore was asked at least once.
    fn judge(&self, found: &Findings, has_asked: bool) -> Verdict {
        let (cluster, mode, members) = (self.cluster, &self.cluster.shared().mode, Members::of(self.cluster));
        let is_settled = cluster.has_tried_links() || found.waited >= LINKS_TIMEOUT;
        let is_clusters =
            members.has_clusters_log || found.has_met_log || cluster.verifier().basis() == Some(Basis::Cluster);
        // A member that is not reached yet may show that the plain ones are alone.
        let objection = members.objection(is_clusters || !is_settled).filter(|_| !mode.is_log_required());
        match (mode.objection().or(objection), ring_objection(&cluster.topology())) {
            (Some(why), _) if !found.has_files || cluster.shared().fence.knows_ring() => return Verdict::Plain(why),
            _ if !cluster.shared().fence.knows_ring() => return Verdict::Wait,
            _ if mode.is_log_required() => return Verdict::Log,
            (_, Some(why)) if has_asked => return self.judge_one_rack(found, why),
            (_, Some(_)) => return Verdict::Wait,
            (_, None) => {}
        }
        let is_alone = !self.has_links() && found.waited < cluster.log_settings().alone_time;
        let yields = is_clusters && !members.are_most_lone(true);
        match &found.content {
            Some(Content::Left) => {
                cluster.verifier().announce(Replicates::Undecided, Basis::Cluster);
                Verdict::Plain("this node has left the log before its start".to_owned())
            }
            _ if !is_settled => Verdict::Wait,
            _ if found.had_log() => Verdict::Log,
            None if members.has_log() && found.waited >= LINKS_TIMEOUT => Verdict::Log,
            None => Verdict::Wait,
            // A member that answers within this time may rule out the log before a request has reached it.
            Some(Content::Empty) if is_alone => Verdict::Wait,
            Some(Content::Empty | Content::Logged) => Verdict::Log,
            // The writer leaves the keys alone, and passes requests to other replicas.
            Some(Content::Keys) if yields => {
                cluster.verifier().announce(Replicates::Undecided, Basis::Cluster);
                Verdict::Log
            }
            Some(Content::Keys) => Verdict::Plain(HAD_KEYS.to_owned()),
            Some(Content::Unsuited(why)) if yields => Verdict::Trouble(why.clone()),
            Some(Content::Unsuited(why)) => Verdict::Plain(why.clone()),
        }
    }

    fn judge_one_rack(&self, found: &Findings, why: &str) -> Verdict {
        let has_no_seed = self.start.has_seed_provider && self.cluster.topology().is_alone();
        // A rack with other keys may be the rest of a cluster, whose removed nodes call it.
        let is_member = found.rejoins
            || found.has_begun_alone == Some(true)
            || found.had_log()
            || !matches!(found.content, Some(Content::Keys | Content::Left));
        match () {
            () if found.has_met_log && is_member => Verdict::Trouble(LACKS_RACKS.to_owned()),
            () if (found.had_log() || has_no_seed && is_member) && found.waited < CALLERS_TIMEOUT => Verdict::Wait,
            () if found.had_log() && self.start.may_lack_members() && Rule::ClustersLog.holds() => {
                Verdict::Trouble(LACKS_RACKS.to_owned())
            }
            // The datastore may have a marker.
            () if has_no_seed && found.content.is_none() => Verdict::Wait,
            () => {
                // Other racks that do exist must keep their log.
                self.cluster.verifier().announce(Replicates::Undecided, Basis::Own);
                Verdict::Plain(why.to_owned())
            }
        }
    }

    /// Other nodes must not read the datastore of a node that waits, because it misses their writes.
    fn set_trouble(&self, why: Option<&str>) {
        let (shared, fault) = (self.cluster.shared(), |has_trouble: bool| has_trouble.then_some(DatastoreFault::Log));
        let had_trouble = shared.mode.set_trouble(why);
        if had_trouble != why.is_some() {
            shared.datastore.report_datastore(fault(had_trouble), fault(why.is_some()));
        }
    }

    /// Returns when the log begins to end, or the node stops.
    pub fn watch(&self, view: &LogView) {
        let (cluster, mode, verifier) = (self.cluster, &self.cluster.shared().mode, self.cluster.verifier());
        let goes_on = |_: &u64| mode.phase() == Phase::Log && !cluster.shared().node.is_draining();
        for round in (0_u64..).take_while(goes_on) {
            let is_clusters = verifier.basis() == Some(Basis::Cluster);
            // A replica that workers reach and the writer does not may have left the log.
            let may_differ = |node: &Node, replicates, basis| {
                view.misses(node) || replicates != Replicates::Log || !is_clusters && basis == Some(Basis::Guess)
            };
            if !mode.is_log_required() {
                ask_again(cluster, |node, replicates, basis| round % 5 == 4 && may_differ(node, replicates, basis));
            }
            self.follow_members(view);
            if round % 10 == 0 {
                self.keep_notes(round % 100 == 0);
            }
            cluster.sleep(ASK_PERIOD);
        }
        mode.set_trouble(None);
    }

    fn follow_members(&self, view: &LogView) {
        let (cluster, verifier, members) = (self.cluster, self.cluster.verifier(), Members::of(self.cluster));
        let (has_foreign_keys, is_ready) = {
            let status = lock(&view.status);
            (status.has_foreign_keys, status.obstacle.is_none() && status.shards > 0)
        };
        let one_rack = ring_objection(&cluster.topology());
        if is_ready {
            verifier.raise_basis(Replicates::Log, Basis::Own);
        }
        let is_examined = verifier.basis() >= Some(Basis::Own);
        if (members.has_clusters_log || members.have_all_log() && is_examined && one_rack.is_none())
            && verifier.raise_basis(Replicates::Log, Basis::Cluster)
        {
            self.keep_notes(false);
        }
        let is_clusters = verifier.basis() == Some(Basis::Cluster);
        let of_keys = (has_foreign_keys && !is_clusters).then(|| HAD_KEYS.to_owned());
        let why = of_keys.or(members.objection(is_clusters)).or(one_rack.map(str::to_owned));
        why.into_iter().for_each(|why| self.object(why));
        let trouble = if view.merges_keys.load(Ordering::Relaxed) { MERGES_KEYS } else { HAS_FOREIGN_KEYS };
        let keeps_log = is_clusters || cluster.shared().mode.is_log_required();
        cluster.shared().mode.set_trouble((has_foreign_keys && keeps_log).then_some(trouble));
    }

    /// Writes the notes again that a new directory or a restarted datastore lacks.
    fn keep_notes(&self, asks_datastore: bool) {
        let (cluster, spares) = (self.cluster, self.cluster.shared().mode.spares_databases());
        let notes = [
            (cluster.verifier().basis() == Some(Basis::Cluster), Note::ClustersLog),
            (spares, Note::OnlyFirstDatabase),
        ];
        let mut missing = notes.into_iter().filter(|(holds, note)| *holds && !cluster.has_note(*note));
        let saved = missing.try_for_each(|(_, note)| cluster.save_note(note));
        let marked = if spares && asks_datastore { datastore::spare_databases(cluster) } else { Ok(()) };
        if let Err(error) = saved.and(marked) {
            tracing::debug!("a note of the log is not saved yet: {error}");
        }
    }
}
