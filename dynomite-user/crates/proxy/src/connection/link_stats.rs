//! The counters of links within this datacenter, and of links to other ones.

use dynomite_base::{Histogram, Stat};

/// The counters for a kind of connection.
pub(super) struct LinkStats {
    pub waiting: Stat,
    pub waiting_bytes: Stat,
    pub outstanding: Stat,
    pub outstanding_bytes: Stat,
    pub dropped: Stat,
    pub timed_out: Stat,
    pub round_trip: Histogram,
    pub queue_wait: Histogram,
    pub waiting_depth: Histogram,
    pub outstanding_depth: Histogram,
}

pub(super) const NEAR: LinkStats = LinkStats {
    waiting: Stat::peer_in_queue,
    waiting_bytes: Stat::peer_in_queue_bytes,
    outstanding: Stat::peer_out_queue,
    outstanding_bytes: Stat::peer_out_queue_bytes,
    dropped: Stat::peer_dropped_requests,
    timed_out: Stat::peer_timedout,
    round_trip: Histogram::cross_zone_latency,
    queue_wait: Histogram::cross_zone_queue_wait,
    waiting_depth: Histogram::peer_in_queue,
    outstanding_depth: Histogram::peer_out_queue,
};

pub(super) const FAR: LinkStats = LinkStats {
    waiting: Stat::remote_peer_in_queue,
    waiting_bytes: Stat::remote_peer_in_queue_bytes,
    outstanding: Stat::remote_peer_out_queue,
    outstanding_bytes: Stat::remote_peer_out_queue_bytes,
    dropped: Stat::remote_peer_dropped_requests,
    timed_out: Stat::remote_peer_timedout,
    round_trip: Histogram::cross_region_rtt,
    queue_wait: Histogram::cross_region_queue_wait,
    waiting_depth: Histogram::remote_peer_in_queue,
    outstanding_depth: Histogram::remote_peer_out_queue,
};
