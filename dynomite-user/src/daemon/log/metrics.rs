//! Counts the events of the log's writer in the metrics that plain replication has, too.

use std::collections::BTreeMap;
use std::sync::Arc;

use dynomite_base::{Histogram, PeerStat, PeerStats, Stat, Stats};
use dynomite_log::{CallEnd, NodeId, Observation};
use dynomite_state::PeerStatus;

pub struct WriterMetrics {
    stats: Arc<Stats>,
    /// The datacenter of this node.
    datacenter: String,
    peers: BTreeMap<NodeId, (Arc<PeerStatus>, Arc<PeerStats>)>,
}

/// Returns the state of the peer that has an id now.
pub type FindPeer<'a> = &'a dyn Fn(NodeId) -> Option<Arc<PeerStatus>>;

impl WriterMetrics {
    pub fn new(stats: Arc<Stats>, datacenter: String) -> WriterMetrics {
        WriterMetrics { stats, datacenter, peers: BTreeMap::new() }
    }

    /// Forgets the ids that have left, or belong to another peer.
    pub fn follow_ring(&mut self, find: FindPeer<'_>) {
        self.peers.retain(|id, (known, _)| find(*id).is_some_and(|status| Arc::ptr_eq(known, &status)));
    }

    fn open(&mut self, id: NodeId, find: FindPeer<'_>) {
        if !self.peers.contains_key(&id)
            && let Some(status) = find(id)
        {
            let counts = status.open_counts(&self.stats);
            self.peers.insert(id, (status, counts));
        }
    }

    pub fn count(&mut self, observation: Observation, find: FindPeer<'_>) {
        if let Observation::Call { to: id, .. }
        | Observation::Missed { by: id, .. }
        | Observation::Confirmed { by: id, .. } = observation
        {
            self.open(id, find);
        }
        let stats = &self.stats;
        match observation {
            Observation::Batch { reads, writes, took } => {
                [Stat::read_requests, Stat::read_responses].into_iter().for_each(|stat| stats.add(stat, reads.into()));
                [Stat::write_requests, Stat::write_responses]
                    .into_iter()
                    .for_each(|stat| stats.add(stat, writes.into()));
                stats.record_times(Histogram::server_latency, took.as_micros() as u64, reads + writes);
            }
            Observation::Stages { requests, times } => {
                times.iter().for_each(|(stage, micros)| stats.record_times(stage.histogram(), micros, requests));
            }
            Observation::Missed { by, writes, why } => {
                stats.add(Stat::writes_missed, writes.into());
                if let Some((_, counts)) = self.peers.get(&by) {
                    counts.add(PeerStat::missed_writes, writes.into());
                    counts.add_missed(why, writes.into());
                }
            }
            Observation::Confirmed { by, writes, lag } => {
                stats.add(Stat::stragglers, writes.into());
                if let Some((_, counts)) = self.peers.get(&by) {
                    counts.add(PeerStat::late_writes, writes.into());
                    counts.add(PeerStat::replication_lag_micros, lag.as_micros() as u64);
                }
            }
            Observation::Call { to, requests, took, end } => {
                let Some((status, counts)) = self.peers.get(&to) else { return };
                let (count, is_near) = (u64::from(requests), status.datacenter == self.datacenter);
                stats.add(Stat::peer_requests, count);
                counts.add(PeerStat::requests, count);
                counts.add(if end == CallEnd::Reply { PeerStat::replies } else { PeerStat::errors }, count);
                match end {
                    CallEnd::Reply => stats.add(Stat::peer_responses, count),
                    CallEnd::Error => {}
                    CallEnd::Timeout => {
                        counts.add(PeerStat::timeouts, count);
                        stats.add(if is_near { Stat::peer_timedout } else { Stat::remote_peer_timedout }, count);
                    }
                }
                if let Some(micros) = took.filter(|_| end == CallEnd::Reply).map(|took| took.as_micros() as u64) {
                    counts.record_latency(micros, requests);
                    let histogram = if is_near { Histogram::cross_zone_latency } else { Histogram::cross_region_rtt };
                    stats.record_times(histogram, micros, requests);
                }
            }
        }
    }
}
