//! The writes that replicas have missed, from their frames.

use std::sync::Arc;

use dynomite_base::MissedWrite;
use dynomite_protocol::Protocol;
use dynomite_ring::{PeerId, Place, Topology};

use crate::hints::written::{Written, written};
use crate::hints::{Missed, UnknownCause};

/// Collected during one wake-up of a worker.
#[derive(Default)]
pub struct MissedWrites(Vec<(PeerId, Missed)>);

impl MissedWrites {
    /// `frame`: the request, or the script that replaces it.
    pub fn add(&mut self, peer: PeerId, why: MissedWrite, frame: &[u8], protocol: Protocol) {
        let is_certain = !matches!(why, MissedWrite::timeout | MissedWrite::link_lost | MissedWrite::datastore_down);
        self.add_keys(peer, frame, protocol, |key| match (why, protocol) {
            // The hints for memcached are removed by their time.
            (MissedWrite::no_quorum, Protocol::Resp) => Missed::Refused(key),
            _ => Missed::Key { key, is_certain },
        });
    }

    /// See `Effects::in_doubt`.
    pub fn add_in_doubt(&mut self, peer: PeerId, frame: &[u8], protocol: Protocol) {
        self.add_keys(peer, frame, protocol, |key| Missed::Key { key, is_certain: false });
    }

    fn add_keys(&mut self, peer: PeerId, frame: &[u8], protocol: Protocol, missed: impl Fn(Box<[u8]>) -> Missed) {
        match written(frame, protocol) {
            Written::Keys(keys) => {
                self.0.extend(keys.iter().map(|key| (peer, missed(Box::from(&**key)))));
            }
            Written::Everything => self.0.push((peer, Missed::Unknown(UnknownCause::MissedWrites))),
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
