//! Chooses between the log and plain replication at the start, and then follows the members until the log is the cluster's.
//!
//! A node with the files or the marker of a log chooses the log, and so does a node with an empty datastore, unless `members`
//! objects. A node with other keys starts plain, because its neighbours may have begun a log only since they are empty.
//!
//! A node whose own trouble rules out the log of its cluster is unready until that trouble ends.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dynomite_base::{Moment, lock};
use dynomite_ring::{Node, Topology};
use dynomite_state::identity::address_of;
use dynomite_state::{Basis, DatastoreFault, Phase, Replicates, Rule};

use crate::datastore::{self, Content, HAD_KEYS};
use crate::environment::{ModeEnvironment, Note};
use crate::members::{Members, ask_again};
use crate::start::{Configured, Start};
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
                           once with replication: log if the other racks are gone for good";
const HAS_FOREIGN_KEYS: &str = "its datastore has other keys, which `dynomite import --missing` copies into the cluster; give it that \
     datastore's URL once for each database, because `dynomite admin rebuild` then deletes what the cluster lacks";
const OUTVOTED: &str = "most members use plain replication; if this node's log is a leftover, stop the node and run \
                        `dynomite detach`; otherwise stop all those members, and then start them again";
const MERGES_KEYS: &str = "it first gives the cluster the keys that it has written alone, which needs a quorum";

/// Returns why `replication: auto` begins no log on this ring.
pub fn ring_objection(topology: &Topology) -> Option<&'static str> {
    topology.has_one_copy().then_some("the cluster has one rack")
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
    pub had_log: bool,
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
        self.has_files || matches!(self.content, Some(Content::Logged(_)))
    }
}

impl Chooser<'_> {
    fn object(&self, why: impl Into<String>) {
        self.cluster.shared().mode.object(|| why.into(), self.cluster.now());
    }

    fn is_log_required(&self) -> bool {
        self.start.configured == Configured::Log
    }

    fn has_note(&self, found: &Findings, note: Note) -> bool {
        self.cluster.has_note(note) || matches!(&found.content, Some(Content::Logged(notes)) if notes.contains(&note))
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
            // In the only rack it is a neighbour that has the log.
            has_met_log: rejoins
                && !(cluster.topology().has_one_copy() && Members::of(cluster).require_log(&Replicates::Undecided)),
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
        if runs_writer && mode.keeps_log() && !self.is_log_required() {
            cluster.verifier().announce(Replicates::Undecided, Basis::Cluster);
        } else if runs_writer && cluster.verifier().basis() < Some(Basis::Own) && is_examined {
            cluster.verifier().announce(Replicates::Undecided, Basis::Own);
        }
        let (was_empty, had_log) = (found.content == Some(Content::Empty), found.had_log());
        Choice { runs_writer, was_empty, had_log, has_begun_alone: found.has_begun_alone }
    }

    /// `has_asked`: the datastore was asked at least once.
    fn judge(&self, found: &Findings, has_asked: bool) -> Verdict {
        let (cluster, mode, members) = (self.cluster, &self.cluster.shared().mode, Members::of(self.cluster));
        let is_settled = cluster.has_tried_links() || found.waited >= LINKS_TIMEOUT;
        let one_rack = ring_objection(&cluster.topology());
        let is_unfit = matches!(found.content, Some(Content::Keys | Content::Unsuited(_)));
        let own = if is_unfit { Replicates::PlainForNow } else { Replicates::Undecided };
        let has_member_with_log = members.require_log(&own);
        let is_clusters = has_member_with_log
            || found.has_met_log && one_rack.is_none() && !members.outvote_log(&own)
            || self.has_note(found, Note::ClustersLog) && Rule::ClustersLog.holds();
        let keeps_log = mode.set_keeps_log(is_clusters || self.is_log_required());
        // The datastore, or a member that is not reached yet, may show that the cluster has the log.
        let objection = members.objection().filter(|_| !keeps_log && is_settled && has_asked);
        match (mode.objection().or(objection), one_rack) {
            (Some(why), _) if !found.has_files || cluster.shared().fence.knows_ring() => return Verdict::Plain(why),
            _ if !cluster.shared().fence.knows_ring() => return Verdict::Wait,
            // The datastore and the members show which databases the cluster has served.
            (_, None) if self.is_log_required() && !found.has_files && cluster.log_settings().has_default_databases => {
                let knows = is_settled && has_asked && (found.content.is_some() || found.waited >= LINKS_TIMEOUT);
                return if knows { Verdict::Log } else { Verdict::Wait };
            }
            _ if self.is_log_required() => return Verdict::Log,
            (_, Some(_)) if !has_asked || !is_settled => return Verdict::Wait,
            // A new node joins the only rack.
            (_, Some(_)) if has_member_with_log && !found.had_log() && !found.has_met_log => {}
            (_, Some(why)) => return self.judge_one_rack(found, why),
            (_, None) => {}
        }
        let is_alone = !self.has_links() && found.waited < cluster.log_settings().alone_time;
        match &found.content {
            // The files of a young log may still lack a note that the datastore has.
            _ if !is_settled || !has_asked => Verdict::Wait,
            _ if found.had_log() => Verdict::Log,
            None if members.has_log() && found.waited >= LINKS_TIMEOUT => Verdict::Log,
            None => Verdict::Wait,
            // A member that answers within this time may rule out the log before a request has reached it.
            Some(Content::Empty) if is_alone => Verdict::Wait,
            Some(Content::Empty | Content::Logged(_)) => Verdict::Log,
            // The writer leaves the keys alone, and passes requests to other replicas.
            Some(Content::Keys) if keeps_log => Verdict::Log,
            Some(Content::Keys) => Verdict::Plain(HAD_KEYS.to_owned()),
            Some(Content::Unsuited(why)) if keeps_log => Verdict::Trouble(why.clone()),
            Some(Content::Unsuited(why)) => Verdict::Plain(why.clone()),
        }
    }

    fn judge_one_rack(&self, found: &Findings, why: &str) -> Verdict {
        let has_no_seed = self.start.has_seed_provider && self.cluster.topology().is_alone();
        // A rack with other keys may be the rest of a cluster, whose removed nodes call it.
        let is_member = found.rejoins
            || found.has_begun_alone == Some(true)
            || found.had_log()
            || !matches!(found.content, Some(Content::Keys));
        match () {
            // Removed nodes may still call. A node without any seed would take the keys of its neighbours for its own.
            () if self.has_note(found, Note::OneRack) && (!has_no_seed || found.waited >= CALLERS_TIMEOUT) => {
                Verdict::Log
            }
            () if found.has_met_log && is_member => Verdict::Trouble(LACKS_RACKS.to_owned()),
            () if (found.had_log() || has_no_seed && is_member) && found.waited < CALLERS_TIMEOUT => Verdict::Wait,
            () if found.had_log() && self.start.may_lack_members() && Rule::ClustersLog.holds() => {
                Verdict::Trouble(LACKS_RACKS.to_owned())
            }
            () if found.has_files || self.cluster.shared().mode.keeps_log() => Verdict::Log,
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

    /// Returns when a provisional log begins to end, or the node stops.
    pub fn watch(&self, view: &LogView) {
        let (cluster, mode, verifier) = (self.cluster, &self.cluster.shared().mode, self.cluster.verifier());
        let goes_on = |_: &u64| mode.phase() == Phase::Log && !cluster.shared().node.is_draining();
        let mut noted = None;
        for round in (0_u64..).take_while(goes_on) {
            let is_clusters = verifier.basis() == Some(Basis::Cluster);
            // A replica that workers reach and the writer does not may be plain.
            let may_differ = |node: &Node, replicates, basis| {
                view.misses(node) || replicates != Replicates::Log || !is_clusters && basis == Some(Basis::Guess)
            };
            if !self.is_log_required() || !is_clusters {
                ask_again(cluster, |node, replicates, basis| round % 5 == 4 && may_differ(node, replicates, basis));
            }
            self.follow_members(view);
            let is_clusters = verifier.basis() == Some(Basis::Cluster);
            let has_one_rack = is_clusters && cluster.topology().has_one_copy();
            let notes = [(Note::ClustersLog, is_clusters), (Note::OneRack, has_one_rack)];
            let is_changed = noted.replace(notes) != Some(notes);
            if is_changed || round % 10 == 0 {
                self.keep_notes(&notes, is_changed || round % 100 == 0);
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
        let mode = &cluster.shared().mode;
        if is_ready {
            verifier.raise_basis(Replicates::Log, Basis::Own);
        }
        let is_examined = verifier.basis() >= Some(Basis::Own);
        if (members.require_log(&Replicates::Log) || members.have_all_log() && is_examined) && mode.set_keeps_log(true)
        {
            verifier.raise_basis(Replicates::Log, Basis::Cluster);
        }
        let objection = has_foreign_keys.then(|| HAD_KEYS.to_owned()).or_else(|| members.objection());
        objection.into_iter().for_each(|why| self.object(why));
        let is_outvoted = mode.keeps_log() && members.outvote_log(&Replicates::Log);
        self.set_outvoted(is_outvoted);
        let of_keys = if view.merges_keys.load(Ordering::Relaxed) { MERGES_KEYS } else { HAS_FOREIGN_KEYS };
        mode.set_trouble(is_outvoted.then_some(OUTVOTED).or((has_foreign_keys && mode.keeps_log()).then_some(of_keys)));
    }

    /// Neither clients nor plain members may use a datastore that misses the writes of most members.
    fn set_outvoted(&self, is_outvoted: bool) {
        let (shared, fault) = (self.cluster.shared(), |is_outvoted: bool| is_outvoted.then_some(DatastoreFault::Log));
        if shared.fence.state().is_outvoted != is_outvoted {
            shared.fence.change(|fence| fence.is_outvoted = is_outvoted);
            shared.datastore.report_datastore(fault(!is_outvoted), fault(is_outvoted));
        }
    }

    /// Also writes the notes again that a new directory or a restarted datastore lacks.
    fn keep_notes(&self, notes: &[(Note, bool)], asks_datastore: bool) {
        let (cluster, spares) = (self.cluster, self.cluster.shared().mode.spares_databases());
        let all = notes.iter().copied().chain(spares.then_some((Note::OnlyFirstDatabase, true)));
        let mut wrong = all.filter(|(note, holds)| cluster.has_note(*note) != *holds);
        let mut saved = wrong.try_for_each(|(note, holds)| cluster.save_note(note, holds));
        if asks_datastore && spares {
            saved = saved.and(datastore::spare_databases(cluster));
        }
        if asks_datastore && notes.contains(&(Note::ClustersLog, true)) {
            saved = saved.and(datastore::save_notes(cluster, notes));
        }
        if let Err(error) = saved {
            tracing::debug!("a note of the log is not saved yet: {error}");
        }
    }
}
