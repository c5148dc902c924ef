//! The fields of `/v1/overview` that need more than the node's present counters: the health of the cluster, events, and charts.
//! Owns: their JSON. In reading order: `health` (the survey), `rates` (two samples of the counters), `history` (the charts).

pub mod health;
pub mod history;
pub mod rates;

use std::time::Instant;

use dynomite_base::epoch_millis;
use serde::{Deserialize, Serialize};

use super::{Admin, api};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Dashboard {
    /// `None`: the node is surveying the cluster, and has no current result.
    pub health: Option<Health>,
    /// The newest event is the first.
    pub events: Vec<Event>,
    pub history: Charts,
}

/// The result of one survey of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// The last line of `dynomite admin check`.
    pub summary: String,
    pub check: api::Check,
    pub members: Vec<MemberData>,
    /// The jobs of all members that have not ended.
    pub jobs: Vec<MemberJob>,
}

/// The size of a member's datastore. The fields are `None` if the member does not report it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberData {
    pub address: String,
    pub keys: Option<u64>,
    pub memory_bytes: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberJob {
    pub address: String,
    #[serde(flatten)]
    pub job: api::Job,
}

/// A line of this node's log. `level` is `info`, `warn` or `error`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    pub age_seconds: u64,
    pub level: String,
    pub message: String,
}

/// One value for each sample in every list, the oldest first. Rates are per second. Latencies are in microseconds, and `None`
/// without requests.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Charts {
    pub age_seconds: Vec<u64>,
    pub requests: Vec<f64>,
    pub kernel: Vec<f64>,
    pub errors: Vec<f64>,
    pub missed_writes: Vec<f64>,
    pub read_p50: Vec<Option<u64>>,
    pub read_p99: Vec<Option<u64>>,
    pub write_p99: Vec<Option<u64>>,
    pub datastore_p99: Vec<Option<u64>>,
}

impl Dashboard {
    /// Returns at once, and starts a survey if one is due. `ring`: the members as this node sees them now.
    pub(super) fn of(admin: &Admin, ring: &[api::OverviewMember]) -> Dashboard {
        let events = admin.log.recent().into_iter().map(|line| Event {
            age_seconds: epoch_millis().saturating_sub(line.at_millis) / 1000,
            level: line.level.as_str().to_ascii_lowercase(),
            message: line.message,
        });
        Dashboard {
            health: admin.health.look(ring, Instant::now()),
            events: events.collect(),
            history: admin.history.charts(admin.started.elapsed()),
        }
    }
}

impl Health {
    pub fn member(&self, address: &str) -> Option<&MemberData> {
        self.members.iter().find(|member| member.address == address)
    }
}
