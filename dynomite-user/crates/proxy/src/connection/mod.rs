//! The connections of a worker, without sockets and without a clock. `event_loop` runs this code on sockets; unit tests and the simulation run
//! it on `memory`. `transport` is the interface to both.
//!
//! - `worker`: the steps of a wake-up. Start here. `perform` queues what the coordinator sends.
//! - Accepted connections: `client`, `read_state`, `peer_server`, `backpressure`, `budget`, `unproven`.
//! - To the datastore: `shared_datastores` chooses a connection, `datastore` sends, `datastore_events` receives.
//! - To peers: `peers` chooses a link, `peer` greets and sends, `peer_client` receives.
//! - Below both: `link` (buffers), `lifecycle` (backoff and ejection), `backlogs`, `silence`, `throttle`.

mod backlogs;
pub mod backpressure;
pub mod budget;
pub mod buffer;
pub mod client;
pub mod datastore;
mod datastore_events;
pub mod descriptors;
mod health;
mod intake;
pub mod lifecycle;
pub mod link;
mod link_stats;
#[cfg(feature = "testing")]
pub mod memory;
pub mod peer;
mod peer_client;
pub mod peer_server;
pub mod peers;
pub mod perform;
pub mod read_state;
pub(crate) mod shared_datastores;
pub mod silence;
pub(crate) mod throttle;
mod tracking;
pub mod transport;
mod uncommitted;
pub mod unproven;
pub mod worker;
