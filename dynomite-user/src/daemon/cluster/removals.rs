//! Lets removals take effect: other removed nodes leave the ring, and this node serves nothing while it is removed.
//! Owns: when a removed node counts as added again. `state::identity` has the list, and refuses the links.
//!
//! A node with an empty datastore lifts its own removal, either by `admin readmit` or because it is a new installation. An empty
//! datastore alone proves nothing, since it may save no keys. A former log may have decisions that contradict those of the
//! cluster, so the node deletes that log before the writer opens it.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use dynomite_base::{Moment, lock};
use dynomite_cluster::Membership;
use dynomite_mode::ModeEnvironment as _;
use dynomite_replication::Environment as _;
use dynomite_replication::healing::required_commands::is_denial;
use dynomite_ring::Place;
use dynomite_state::fence::{HOW_TO_ADD, REMOVED};
use dynomite_state::{Basis, Change, Phase, Removals, Replicates};

use super::Cluster;
use super::gossip::Gossip;
use crate::daemon::removals_file;

/// A node waits so long for the members to tell it of its removal, or to answer after it has lifted that.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
const DATASTORE_RETRY: Duration = Duration::from_millis(200);

#[derive(Clone, Copy)]
pub struct FoundAtStart {
    was_empty: bool,
    had_log_files: bool,
}

/// The reason why a node does not lift its removal.
pub enum Obstacle {
    NotRemoved,
    /// A later attempt may succeed.
    DatastoreAway,
    HasKeys,
    HasServed,
    Files(io::Error),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::NotRemoved => f.write_str("this node knows of no removal of itself"),
            Obstacle::DatastoreAway => f.write_str("its datastore does not answer"),
            Obstacle::HasKeys => write!(f, "it has not started with an empty datastore, or has keys now; {HOW_TO_ADD}"),
            Obstacle::HasServed => write!(f, "it has served since its start; {HOW_TO_ADD}"),
            Obstacle::Files(error) => write!(f, "it cannot delete its former log: {error}"),
        }
    }
}

/// The part of the task that follows the members.
pub struct RemovalFollower {
    cluster: Arc<Cluster>,
    saved: Removals,
    was_removed: bool,
    /// Until then a node with the files of a log waits for the first handshakes.
    awaits_links_until: Option<Moment>,
    /// Until then a node that has lifted its removal waits for the members' tables.
    awaits_tables_until: Option<Moment>,
}

impl RemovalFollower {
    pub fn start(cluster: Arc<Cluster>) -> RemovalFollower {
        let had_log_files = cluster.has_log_files();
        tokio::spawn(readmit_if_new(cluster.clone(), had_log_files));
        RemovalFollower {
            saved: cluster.control.members.verifier.removals(),
            was_removed: false,
            awaits_links_until: (had_log_files && cluster.was_away).then(|| cluster.clock.now() + ANSWER_TIMEOUT),
            awaits_tables_until: None,
            cluster,
        }
    }

    /// Call it before the ring of `membership` is used.
    pub fn follow(&mut self, membership: &mut Membership, gossip: &mut Gossip) {
        let (cluster, now) = (&*self.cluster, self.cluster.clock.now());
        let removals = cluster.control.members.verifier.removals();
        if removals != self.saved {
            removals_file::save(&cluster.config, &removals);
            self.saved = removals;
        }
        for node in membership.drop_removed(cluster) {
            tracing::info!("{}:{} is no longer a member: an operator has removed it", node.host, node.port);
        }
        let is_removed = cluster.control.members.verifier.is_own_removed(membership.topology().own());
        cluster.control.fence.set_removed(is_removed);
        if std::mem::replace(&mut self.was_removed, is_removed) && !is_removed {
            gossip.announce_to_all(membership);
            self.awaits_tables_until = Some(now + ANSWER_TIMEOUT);
        }
        self.awaits_links_until.take_if(|until| now >= *until || cluster.peer_registry.is_settled());
        self.awaits_tables_until.take_if(|until| now >= *until || gossip.is_idle());
    }

    /// Returns true while a wait may end without any event.
    pub fn is_waiting(&self) -> bool {
        self.awaits_links_until.or(self.awaits_tables_until).is_some()
    }

    /// Returns false while the node must not take its ring for known, because that starts the log's writer.
    pub fn allows_ring(&self) -> bool {
        !self.was_removed && !self.is_waiting()
    }
}

/// Lifts the removal of this node if it is a new installation, and says otherwise why it serves nothing.
async fn readmit_if_new(cluster: Arc<Cluster>, had_log_files: bool) {
    let fence = &cluster.control.fence;
    let changes = cluster.notified_of(|change| matches!(change, Change::Fence));
    // A replaced process has had the datastore and the log.
    let may_be_empty = cluster.was_away && cluster.inbox.is_some();
    let was_empty =
        may_be_empty && repeat(&cluster, |cluster| cluster.is_datastore_empty(true).ok()).await == Some(true);
    *lock(&cluster.news.found_at_start) = Some(FoundAtStart { was_empty, had_log_files });
    loop {
        while !fence.is_removed() {
            changes.notified().await;
        }
        let lift =
            |cluster: &Cluster| Some(cluster.lift_removal()).filter(|one| !matches!(one, Err(Obstacle::DatastoreAway)));
        match if cluster.was_member { None } else { repeat(&cluster, lift).await } {
            Some(Ok(()) | Err(Obstacle::NotRemoved)) => continue,
            Some(Err(why)) => tracing::error!("{REMOVED}, so it serves no keys: {why}"),
            None => tracing::error!("{REMOVED}, so it serves no keys; {HOW_TO_ADD}"),
        }
        while fence.is_removed() {
            changes.notified().await;
        }
        tracing::info!("this node is a member again");
    }
}

/// Repeats a step that blocks until it has a result. `None`: the node stops.
async fn repeat<T: Send + 'static>(cluster: &Arc<Cluster>, step: fn(&Cluster) -> Option<T>) -> Option<T> {
    loop {
        let cluster = cluster.clone();
        match tokio::task::spawn_blocking(move || step(&cluster)).await.ok()? {
            Some(result) => return Some(result),
            None => tokio::time::sleep(DATASTORE_RETRY).await,
        }
    }
}

impl Cluster {
    /// Makes this node a new member at its place. Blocks.
    pub(super) fn lift_removal(&self) -> Result<(), Obstacle> {
        let (fence, verifier) = (&self.control.fence, &self.control.members.verifier);
        let found = lock(&self.news.found_at_start);
        if !fence.is_removed() {
            return Err(Obstacle::NotRemoved);
        }
        let FoundAtStart { was_empty, had_log_files } = found.ok_or(Obstacle::DatastoreAway)?;
        if !was_empty || !self.is_datastore_empty(false).map_err(|_| Obstacle::DatastoreAway)? {
            return Err(Obstacle::HasKeys);
        }
        // Once the ring is known, the writer has the former log, or the node may have served as a member.
        if fence.knows_ring() && (had_log_files || verifier.was_removed_while_running()) {
            return Err(Obstacle::HasServed);
        }
        self.forget_former_member(had_log_files).map_err(Obstacle::Files)?;
        tracing::info!("this node has the place of a removed one, and joins as a new member");
        verifier.take_place(self.topology().own());
        fence.set_removed(false);
        Ok(())
    }

    /// A memcached, and a Redis that hides its size, count as empty. Such a node could otherwise never be added again.
    fn is_datastore_empty(&self, counts_marker: bool) -> io::Result<bool> {
        if !self.settings.has_redis {
            return Ok(true);
        }
        let (mut datastore, settings) = (self.datastore()?, self.log_settings());
        match &datastore.send(&["DBSIZE"]).and_then(|()| datastore.receive_frame())?[..] {
            b":0\r\n" => {}
            [b':', ..] => return Ok(false),
            reply if is_denial(reply) => return Ok(true),
            _ => return Err(io::Error::other("the datastore is loading, or busy")),
        }
        if datastore.used_databases().is_ok_and(|used| used.len() > 1) {
            return Ok(false);
        }
        // A marker without keys would claim that they were deleted.
        let has_marker = counts_marker
            && datastore.ask(&["SELECT", &settings.own_database().to_string()]).is_ok()
            && datastore.ask(&["EXISTS", &settings.own_keys()[0]]).is_ok_and(|count| count == "1");
        Ok(!has_marker)
    }

    fn forget_former_member(&self, had_log_files: bool) -> io::Result<()> {
        let shared = self.shared();
        if had_log_files {
            self.delete_log_files()?;
            if shared.mode.phase() == Phase::Undecided {
                self.control.members.verifier.announce(Replicates::Undecided, Basis::Guess);
            }
        }
        // These hints would copy the absence of keys to other replicas.
        let own = Place::of(self.topology().own());
        let places = shared.hints.places(self.wall_millis());
        places.iter().filter(|(place, _)| *place != own).for_each(|(place, _)| shared.hints.remove_all(place));
        Ok(())
    }
}
