//! Chooses between the log and plain replication at the start, and then watches for a reason to leave the log.
//!
//! Each handshake says how a node replicates (`Replicates`). A node with the files or the marker of a log chooses the
//! log. A node with an empty datastore does so unless a member is plain. A node with other keys starts plain, because
//! its neighbours may have begun a log only since they are empty.

use std::io;
use std::time::Duration;

use dynomite_base::log::shown;
use dynomite_base::{Moment, lock};
use dynomite_log::Settings;
use dynomite_replication::Conversation;
use dynomite_replication::healing::required_commands::is_denial;
use dynomite_ring::{Node, Topology};
use dynomite_state::identity::address_of;
use dynomite_state::{Phase, Replicates};

use crate::environment::ModeEnvironment;
use crate::view::LogView;

const PERIOD: Duration = Duration::from_millis(5);
/// The datastore, and members that have not chosen yet, are asked so often.
const ASK_PERIOD: Duration = Duration::from_millis(100);
/// The first attempts to reach the members may take so long.
const LINKS_TIMEOUT: Duration = Duration::from_millis(500);
/// A node that has had the log waits so long for its seed provider to name the other racks.
const RING_TIMEOUT: Duration = Duration::from_secs(10);
const HAD_KEYS: &str = "the datastore had keys before the log";
/// The commands that the log needs, apart from those of clients.
const NEEDED: [&str; 7] =
    ["PEXPIRETIME k", "DUMP k", "RESTORE k 0 v", "SCAN 0", "EVAL s 0", "SCRIPT LOAD s", "FUNCTION DUMP"];

/// Returns why `replication: auto` has no log on this ring.
pub fn ring_objection(topology: &Topology) -> Option<&'static str> {
    topology.has_one_copy().then_some("the cluster has one rack")
}

/// Ends the log if it cannot serve the ring that the node is about to use.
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

enum Content {
    /// The datastore has the position of a log.
    Logged,
    Empty,
    /// The reason why the log is not used.
    Unsuited(String),
}

pub struct Chooser<'a> {
    pub cluster: &'a dyn ModeEnvironment,
    pub settings: &'a Settings,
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

    /// Returns true if the writer must run, if only to deliver its last entries.
    pub fn choose(&self) -> bool {
        let (cluster, mode) = (self.cluster, &self.cluster.shared().mode);
        let has_files = cluster.has_log_files();
        let has_provider = cluster.verifier().profile().has_seed_provider;
        let (started, mut asks_at, mut content) = (cluster.now(), cluster.now(), None);
        while !cluster.shared().node.is_draining() {
            let (knows_ring, topology) = (cluster.shared().fence.knows_ring(), cluster.topology());
            let (waited, has_member_with_log) = (cluster.elapsed(started), self.look_at_members(&topology));
            let is_settled = cluster.has_tried_links() || waited >= LINKS_TIMEOUT;
            if mode.objection().is_some() && !has_files {
                return false;
            }
            if knows_ring {
                if mode.is_log_required() {
                    return true;
                }
                let had_log = has_files || matches!(content, Some(Content::Logged));
                let awaits_ring = had_log && has_provider && waited < RING_TIMEOUT;
                match (ring_objection(&topology), &content) {
                    (None, _) if had_log && (is_settled || mode.objection().is_some()) => return true,
                    (None, _) if had_log => {}
                    (None, None) if has_member_with_log && waited >= LINKS_TIMEOUT => return true,
                    // A member that answers within this time may rule out the log before a request has reached it.
                    (None, Some(Content::Empty))
                        if is_settled && (self.has_links() || waited >= self.settings.alone_time) =>
                    {
                        return true;
                    }
                    (None, Some(Content::Unsuited(why))) => self.object(why),
                    (Some(why), _) if !awaits_ring && asks_at > started => {
                        self.object(why);
                        return has_files;
                    }
                    _ => {}
                }
            }
            if asks_at <= cluster.now() {
                content = content.or_else(|| self.look_at_datastore().ok());
                if content.is_none() && waited >= LINKS_TIMEOUT {
                    self.ask_members(|_| false);
                }
                asks_at = cluster.now() + ASK_PERIOD;
            } else {
                cluster.sleep(PERIOD);
            }
        }
        false
    }

    /// Returns when the log begins to end, or the node stops.
    pub fn watch(&self, view: &LogView) {
        let (cluster, mode) = (self.cluster, &self.cluster.shared().mode);
        let goes_on = |_: &u64| mode.phase() == Phase::Log && !cluster.shared().node.is_draining();
        for round in (0_u64..).take_while(goes_on).take_while(|_| !mode.is_log_required()) {
            // A replica that workers reach and the writer does not may have left the log.
            self.ask_members(|node| round % 5 == 4 && view.misses(node));
            if lock(&view.status).has_foreign_keys {
                self.object(HAD_KEYS);
            }
            let topology = cluster.topology();
            self.look_at_members(&topology);
            ring_objection(&topology).into_iter().for_each(|why| self.object(why));
            cluster.sleep(ASK_PERIOD);
        }
    }

    /// Objects if a member has no log, or one that this release cannot read. Returns true if a member has the log.
    fn look_at_members(&self, topology: &Topology) -> bool {
        let (mut has_log, verifier) = (false, self.cluster.verifier());
        for (_, node) in topology.nodes().skip(1).filter(|(_, node)| self.cluster.peer(node).has_links) {
            let address = address_of(node);
            match verifier.replicates_at(&address) {
                None | Some(Replicates::Plain | Replicates::PlainForNow) => {
                    self.object(format!("{} has no log", shown(&address)));
                }
                Some(Replicates::Log) if !verifier.reads_log_of(&address) => {
                    self.object(format!("{} uses a newer version of the log", shown(&address)));
                }
                Some(Replicates::Log) => has_log = true,
                Some(Replicates::Undecided) => {}
            }
        }
        has_log
    }

    /// Repeats the handshake with the members that had not chosen in the last one, and with those that `selects` names.
    fn ask_members(&self, selects: impl Fn(&Node) -> bool) {
        let (topology, verifier) = (self.cluster.topology(), self.cluster.verifier());
        let is_open = |node: &Node| verifier.replicates_at(&address_of(node)) == Some(Replicates::Undecided);
        let is_asked = |node: &Node| self.cluster.peer(node).has_links && (is_open(node) || selects(node));
        self.cluster.nodes(&topology.nodes().skip(1).filter(|(_, node)| is_asked(node)).collect::<Vec<_>>());
    }

    fn look_at_datastore(&self) -> io::Result<Content> {
        let mut datastore = self.cluster.datastore()?;
        let keys = ask(&mut datastore, "DBSIZE")?;
        let has_other_keys = datastore.used_databases().is_ok_and(|used| used.len() > 1);
        let is_selected = !ask(&mut datastore, &format!("SELECT {}", self.settings.own_database()))?.starts_with(b"-");
        let marker = ask(&mut datastore, &format!("EXISTS {}", self.settings.own_keys()[0]))?;
        Ok(match () {
            () if is_selected && marker == b":1\r\n" && !is_denial(&keys) => Content::Logged,
            () if has_other_keys || matches!(keys[..], [b':', b'1'..=b'9', ..]) => {
                Content::Unsuited(HAD_KEYS.to_owned())
            }
            () => self.refusal()?.map_or(Content::Empty, Content::Unsuited),
        })
    }

    /// Returns which of the commands that the log needs the datastore refuses.
    pub fn refusal(&self) -> io::Result<Option<String>> {
        let (mut datastore, select) = (self.cluster.datastore()?, format!("SELECT {}", self.settings.own_database()));
        let refusal = |name: &str| Ok(Some(format!("the datastore refuses {name}")));
        match ask(&mut datastore, "DBSIZE")? {
            keys if is_denial(&keys) => return refusal("DBSIZE"),
            keys if !keys.starts_with(b":") => return Err(io::Error::other("the datastore is loading, or busy")),
            _ => {}
        }
        for line in [&select[..], "MULTI"] {
            if ask(&mut datastore, line)? != b"+OK\r\n" {
                return refusal(line);
            }
        }
        // The datastore checks each command when it queues it. The connection ends without EXEC.
        for line in NEEDED {
            if is_denial(&ask(&mut datastore, line)?) {
                return refusal(line.split(' ').next().unwrap_or(line));
            }
        }
        Ok(None)
    }
}

fn ask(datastore: &mut Conversation, line: &str) -> io::Result<Vec<u8>> {
    datastore.send(&line.split(' ').collect::<Vec<_>>()).and_then(|()| datastore.receive_frame())
}
