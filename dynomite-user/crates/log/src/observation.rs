//! The events that a writer reports for the node's metrics. They have the same meaning as without the log.

use std::time::Duration;

use dynomite_base::{MissedWrite, StageTimes};

use crate::fault::Fault;
use crate::message::Fitness;
use crate::position::NodeId;
use crate::view::View;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observation {
    /// The datastore has executed so many requests of clients and writes of other replicas.
    Batch { reads: u32, writes: u32, took: Duration },
    /// A call to another node has ended. `took` is `None` if it has waited there for an element.
    Call { to: NodeId, requests: u32, took: Option<Duration>, end: CallEnd },
    /// A call of a worker or of another node has ended at this node.
    Stages { requests: u32, times: StageTimes },
    /// This replica has executed writes that another one cannot apply now.
    Missed { by: NodeId, writes: u32, why: MissedWrite },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallEnd {
    Reply,
    Error,
    Timeout,
}

/// Returns an observation for each owner that misses these writes.
pub fn missed(writes: u32, view: &View) -> impl Iterator<Item = Observation> + '_ {
    let owners = view.others().filter(move |member| writes > 0 && member.is_owner).map(|member| member.id);
    owners.filter(|id| view.peers.fitness(*id, view.now) < Fitness::Behind).filter_map(move |by| {
        let why = match view.peers.fault(by, view.now) {
            _ if !view.peers.is_reachable(by, view.now) => MissedWrite::peer_down,
            Some(Fault::DatastoreDown) => MissedWrite::datastore_down,
            Some(Fault::DatastoreRefuses) => MissedWrite::error,
            Some(Fault::ReadOnly) => MissedWrite::read_only,
            Some(Fault::DiskFailed) => MissedWrite::disk_failed,
            // A replica that is rebuilt, or whose node serves no clients, applies the entries all the same.
            _ => return None,
        };
        Some(Observation::Missed { by, writes, why })
    })
}
