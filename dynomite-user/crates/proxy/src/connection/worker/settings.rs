//! The settings of a worker.

use std::time::Duration;

use dynomite_protocol::{Limits, Protocol};

use crate::connection::perform;
use crate::coordinator;

#[derive(Clone, Debug)]
pub struct WorkerSettings {
    pub protocol: Protocol,
    pub io: perform::IoSettings,
    pub coordinator: coordinator::CoordinatorSettings,
    pub limits: Limits,
    /// Maximum size of a reply. A longer one is replaced by an error.
    pub reply_bytes_max: usize,
    /// Maximum number of clients on all workers; 0: no limit.
    pub clients_max: usize,
    /// How long a client may take until its first valid request; zero: no limit.
    pub first_request_timeout: Duration,
    /// Maximum number of outstanding requests of one client. It is not read meanwhile.
    pub client_outstanding_max: usize,
    /// Maximum number of connections from peers to this worker.
    pub peers_in_max: usize,
    /// Only members may connect as peers, unless they have a certificate.
    pub only_members: bool,
    /// A peer without a certificate needs a member's address or the password.
    pub peers_need_secret: bool,
    /// The datastore itself asks a replica for the password.
    pub datastore_checks_replicas: bool,
    /// If more clients than this send requests at the same time, the daemon answers requests that the kernel could
    /// answer.
    pub busy_clients_max: usize,
    /// Connect to the datastore at the start, not at the first request.
    pub preconnect: bool,
    pub timeout: Duration,
}
