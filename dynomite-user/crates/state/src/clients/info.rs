//! A client as CLIENT LIST and CLIENT KILL see it from any worker.

use std::sync::Arc;

use dynomite_base::Moment;
use dynomite_protocol::resp::selection::ClientProperties;
use dynomite_protocol::resp::session::{ClientFacts, Session};
use dynomite_protocol::resp::state::StateSummary;
use dynomite_ring::PeerId;

use crate::clients::activity::Activity;

/// Information about a client for the other workers.
#[derive(Debug)]
pub struct ClientInfo {
    pub session: Session,
    pub address: String,
    pub local_address: String,
    pub since: Moment,
    pub begun: StateSummary,
    pub activity: Arc<Activity>,
    /// The number that the datastore gave to the client's private connection.
    pub datastore_id: Option<i64>,
    /// The same for its connection to a replica.
    pub replica_id: Option<(PeerId, i64)>,
}

impl ClientInfo {
    pub fn candidate(&self, id: u64) -> ClientProperties<'_> {
        ClientProperties {
            id,
            is_subscribed: self.begun.is_subscribed(),
            user: self.session.user().name(),
            address: &self.address,
            local_address: &self.local_address,
        }
    }

    /// Returns true if the client's user was changed or removed.
    pub fn is_revoked(&self) -> bool {
        self.session.user().is_revoked()
    }

    pub fn describe(&self, now: Moment, text: &mut Vec<u8>) {
        let facts = ClientFacts {
            address: &self.address,
            local_address: &self.local_address,
            age_seconds: now.since(self.since).as_secs(),
            idle_seconds: now.since(self.activity.last_request_at()).as_secs(),
            begun: self.begun,
            is_blocked: self.activity.is_blocked(),
            is_monitor: self.activity.is_monitor(),
            sizes: self.activity.sizes(self.begun.queued_bytes),
            totals: self.activity.totals(),
            command: self.activity.command(),
        };
        self.session.describe(&facts, text);
    }
}
