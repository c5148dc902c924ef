//! Keeps a memcached without the log from serving old items. It still has the items of each range that it has given up, and
//! nothing tells it of their later writes. So the node flushes it before it serves a range that it did not own last.
//! Owns: the file with the tokens that the node has owned last. A line has the first and the last token of a range.

use std::fmt::Write as _;
use std::sync::Arc;

use dynomite_protocol::{Expect, Protocol};
use dynomite_replication::Environment as _;
use dynomite_ring::{NodeState, PeerId, Place, TokenSet, Topology};
use dynomite_state::{Missed, UnknownCause};

use super::cluster::Cluster;
use super::state_file;

#[derive(Default)]
pub struct OldItems {
    /// The epoch of the last ring, and whether the node had left it.
    followed: Option<(u64, bool)>,
}

impl OldItems {
    /// Call it with the ring of the whole cluster, before workers use that ring.
    pub async fn follow(&mut self, cluster: &Arc<Cluster>, topology: &Arc<Topology>) {
        let has_left = cluster.control.node.state() == NodeState::Left;
        let ring = Some((topology.epoch(), has_left));
        if cluster.config.protocol == Protocol::Memcache && std::mem::replace(&mut self.followed, ring) != ring {
            let owned = topology.owned_tokens(true).remove(&PeerId::SELF).filter(|_| !has_left).unwrap_or_default();
            let (cluster, own) = (cluster.clone(), Place::of(topology.own()));
            let _ = tokio::task::spawn_blocking(move || take_tokens(&cluster, &owned, own)).await;
        }
    }
}

fn take_tokens(cluster: &Cluster, owned: &TokenSet, own: Place) {
    let path = state_file::path_of_rack(&cluster.config, &format!("ranges-{}", cluster.config.dyn_listen));
    let range = |line: &str| line.split_once(' ').and_then(|(first, last)| first.parse().ok().zip(last.parse().ok()));
    let saved = state_file::load(&path).unwrap_or_else(|_| Some(String::new()));
    let before = saved.map(|text| TokenSet::new(text.lines().filter_map(range)));
    if before.as_ref() == Some(owned) {
        return;
    }
    // The log deletes the items of a range when it gives the range up.
    let has_log = cluster.shared().mode.has_log() || super::log::has_files(&cluster.config);
    if before.is_some_and(|before| !before.includes(owned)) && !has_log {
        let flush =
            cluster.datastore().and_then(|mut own| own.ask_memcached(&[b"flush_all\r\n".to_vec()], Expect::Line));
        if flush.is_ok_and(|replies| replies.concat() == b"OK\r\n") {
            tracing::warn!(
                "this node owns more keys now, and has flushed its memcached, which may have had old items of them"
            );
        } else {
            // The healer flushes it as soon as it answers, or says why it cannot.
            cluster
                .shared()
                .hints
                .add([(Arc::new(own), Missed::Unknown(UnknownCause::MissedWrites))], cluster.wall_millis());
        }
    }
    let mut text = String::new();
    owned.ranges().iter().for_each(|(first, last)| _ = writeln!(text, "{first} {last}"));
    if let Err(error) = state_file::save(&path, &text) {
        tracing::warn!("the node's ranges are not saved in {}: {error}", path.display());
    }
}
