//! The seeds of `--memcached`. They have the world and the schedule of all others, and their own clients and checks.
//!
//! | file | job |
//! |---|---|
//! | this one | the features and faults of a seed, and its evictions |
//! | `connections` | a writer's connections to memcached |
//! | `request`, `clients` | the requests and their replies |
//! | `order` | the search for an order in which one memcached gives those replies |
//! | `causes` | the faults that explain a missing item or a forgotten write |
//! | `checks` | the findings of a seed |
//! | `cases` | scripted tests |

#[cfg(test)]
mod cases;
mod causes;
mod checks;
mod clients;
mod connections;
mod order;
mod request;

use dynomite_log::memcached::POSITIONS;
use dynomite_ring::ConsistencyLevel;

pub use checks::judge;
pub use clients::Clients;
pub use connections::Listing;

use crate::faults::Fault;
use crate::features::{Feature, Features};
use crate::losses::Lost;
use crate::memcached::ITEM_BYTES_MAX;
use crate::model::Level;
use crate::schedule::Run;
use crate::world::World;

/// Each feature with the percentage of the seeds that have it.
const SHARES: &[(Feature, u8)] = &[
    (Feature::BrokenMinority, 20),
    (Feature::ShortDeadlines, 40),
    (Feature::LargeValues, 10),
    (Feature::Eviction, 25),
    (Feature::SeveralLosses, 20),
    (Feature::NoVolume, 10),
    (Feature::Flushes, 15),
    (Feature::Overflow, 12),
];

/// A seed has one of these faults beside the usual ones.
pub const FAULTS: &[Fault] = &[Fault::LostConnection, Fault::LostConnection, Fault::DatastoreEmptied, Fault::KillAll];

pub fn random_features(random: &mut fastrand::Rng) -> Features {
    let chosen = SHARES.iter().filter(|(_, percent)| random.u8(..100) < *percent);
    Features::of(&chosen.map(|(feature, _)| *feature).collect::<Vec<_>>())
}

/// Gives each node a memcached, and returns the clients.
pub fn equip(world: &mut World, mut random: fastrand::Rng, features: Features) -> Clients {
    let level = if random.u8(..3) == 0 { Level::One } else { Level::Quorum };
    world.use_memcached(if level == Level::One { ConsistencyLevel::DcOne } else { ConsistencyLevel::DcQuorum });
    let (forbids_flush, odd_rack) = (random.u8(..8) == 0, random.usize(..3));
    for at in 0..world.nodes.len() {
        let (is_odd, memcached) = (world.nodes[at].place.rack == odd_rack, world.memcached(at));
        memcached.forbids_flush = forbids_flush && is_odd;
        memcached.item_bytes_max = if is_odd { ITEM_BYTES_MAX / 2 } else { ITEM_BYTES_MAX };
    }
    Clients::new(world, random, features, level)
}

impl Run {
    pub fn step_cache(&mut self) -> Result<(), String> {
        let (Some(clients), world) = (&mut self.cache, &mut self.world) else { return Ok(()) };
        clients.step(world)?;
        if self.features.has(Feature::Eviction) && !clients.is_stopped && world.random.u8(..60) == 0 {
            let at = world.random.usize(..world.nodes.len());
            match world.random.u8(..10) {
                0 => _ = world.memcached(at).evict(POSITIONS),
                _ => clients.evict(at, world),
            }
        }
        // Only the connection on which the markers have vanished can tell that memcached has not restarted.
        for at in 0..world.nodes.len() {
            if !world.nodes[at].is_connected && std::mem::take(&mut world.memcached(at).has_dropped_positions) {
                tracing::info!("{} ms: node {at} has lost its markers", world.now);
                self.losses.record(at, Lost { data: true, ..Lost::default() }, world);
                self.timeline.on_loss(at);
            }
        }
        Ok(())
    }
}
