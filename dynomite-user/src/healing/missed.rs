//! The writes that replicas have missed, from their frames.

use std::sync::Arc;

use super::hints::Missed;
use super::written::{Written, written};
use crate::control::write_pause::Place;
use crate::protocol::Protocol;
use crate::protocol::resp::repair::holds_times;
use crate::ring::{PeerId, Topology};
use crate::stats::MissedWrite;

/// Collected during one wake-up of a worker.
#[derive(Default)]
pub struct MissedWrites(Vec<(PeerId, Missed)>);

impl MissedWrites {
    /// `frame`: the request, or the script that replaces it.
    pub fn add(&mut self, peer: PeerId, why: MissedWrite, frame: &[u8], protocol: Protocol) {
        let is_certain = !matches!(why, MissedWrite::timeout | MissedWrite::link_lost | MissedWrite::datastore_down);
        self.add_keys(peer, is_certain, frame, protocol);
    }

    /// The replica may have executed such requests in another order than the leader.
    pub fn add_reordered(&mut self, peer: PeerId, frame: &[u8], protocol: Protocol) {
        self.add_keys(peer, false, frame, protocol);
    }

    fn add_keys(&mut self, peer: PeerId, is_certain: bool, frame: &[u8], protocol: Protocol) {
        match written(frame, protocol) {
            Written::Keys(keys) => {
                // The times of a key are copied with that key.
                let keys = keys.iter().filter(|key| !holds_times(key));
                let missed = keys.map(|key| Missed::Key { key: (*key).into(), is_certain });
                self.0.extend(missed.map(|missed| (peer, missed)));
            }
            Written::Everything => self.0.push((peer, Missed::Everything)),
            Written::Nothing => {}
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns them with the places of these replicas, in the form for `Hints::add`.
    pub fn take(&mut self, topology: &Topology) -> Vec<(Arc<Place>, Missed)> {
        let mut places: Vec<(PeerId, Arc<Place>)> = Vec::new();
        let mut place_of = |peer: PeerId| {
            if let Some((_, place)) = places.iter().find(|(known, _)| *known == peer) {
                return Some(place.clone());
            }
            let place = Arc::new(Place::of(topology.node(peer)?));
            places.push((peer, place.clone()));
            Some(place)
        };
        self.0.drain(..).filter_map(|(peer, missed)| Some((place_of(peer)?, missed))).collect()
    }
}
