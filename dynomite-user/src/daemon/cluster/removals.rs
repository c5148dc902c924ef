//! Lets removals take effect: other removed nodes leave the ring, and this node serves nothing while it is removed.
//! Owns: when a removed node counts as added again. `state::identity` has the list, and refuses the links.
//!
//! An operator adds a node by starting it with an empty datastore. The node then lifts its own removal. Its former log may
//! have decisions that contradict those of the cluster, so the node deletes that log before the writer opens it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dynomite_base::Moment;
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

/// Lifts the removal of this node if it has started as a new one, and says otherwise why it serves nothing.
async fn readmit_if_new(cluster: Arc<Cluster>, had_log_files: bool) {
    let (fence, verifier) = (&cluster.control.fence, &cluster.control.members.verifier);
    let changes = cluster.notified_of(|change| matches!(change, Change::Fence));
    // A replaced process has had the datastore and the log.
    let was_empty = cluster.was_away && cluster.inbox.is_some() && await_is_empty(&cluster, true).await;
    loop {
        while !fence.is_removed() {
            changes.notified().await;
        }
        let is_empty = was_empty && await_is_empty(&cluster, false).await;
        // Once the ring is known, the writer has the former log, or the node may have served as a member.
        let is_new = is_empty && (!fence.knows_ring() || !had_log_files && !verifier.was_removed_while_running());
        match is_new.then(|| cluster.forget_former_member(had_log_files)) {
            Some(Ok(())) => {
                tracing::info!("this node was removed, and joins as a new one because its datastore is empty");
                verifier.take_place(cluster.topology().own());
                fence.set_removed(false);
                continue;
            }
            Some(Err(error)) => tracing::error!("{REMOVED}, and cannot delete its former log: {error}"),
            None => tracing::error!("{REMOVED}, so it serves no keys; {HOW_TO_ADD}"),
        }
        while fence.is_removed() {
            changes.notified().await;
        }
        tracing::info!("this node is a member again");
    }
}

async fn await_is_empty(cluster: &Arc<Cluster>, counts_marker: bool) -> bool {
    loop {
        let cluster = cluster.clone();
        match tokio::task::spawn_blocking(move || cluster.is_datastore_empty(counts_marker)).await {
            Ok(Ok(is_empty)) => return is_empty,
            Ok(Err(_)) => tokio::time::sleep(DATASTORE_RETRY).await,
            Err(_) => return false,
        }
    }
}

impl Cluster {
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
