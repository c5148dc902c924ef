//! The metrics that consist of several stats, with the label in which these differ, and when each metric is shown.
//!
//! Every stat that is in no table below is a metric of its own: a gauge always, a counter from its first event on.

use crate::stats::Stat;

#[derive(Clone, Copy)]
pub struct Metric {
    /// Without the prefix. Counters end in `_total`. Units are added.
    pub name: &'static str,
    pub help: &'static str,
    /// Empty: there is only one stat.
    pub label: &'static str,
    pub stats: &'static [(Stat, &'static str)],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    Always,
    /// While there are other nodes.
    WithPeers,
    /// From the first event on, either of its own stats or of these. Most nodes never have one.
    Later(&'static [Stat]),
}

macro_rules! metrics {
    ($($name:literal $help:literal, $label:literal: $($value:literal $stat:ident),* $(,)?;)*) => {
        &[$(Metric { name: $name, help: $help, label: $label, stats: &[$((Stat::$stat, $value)),*] },)*]
    };
}

pub const GROUPS: &[(Visibility, &[Metric])] = &[
    (Visibility::Always, CORE),
    (Visibility::WithPeers, OF_CLUSTERS),
    (Visibility::Later(&[]), EVENTS),
    (AFTER_HEALING, OF_HEALING),
    (WITH_TLS, OF_TLS),
];

/// Metrics for dashboards and alerts, and for the load of a node.
const CORE: &[Metric] = metrics! {
    "client_requests_total" "requests, also invalid ones", "": "" client_requests;
    "client_accepted_total" "accepted connections", "": "" client_accepted;
    "client_disconnects_total" "ended connections", "reason":
        "closed" client_eof, "error" client_err;
    "received_bytes_total" "bytes read", "from":
        "client" client_bytes_in, "datastore" datastore_bytes_in, "peer" peer_bytes_in;
    "sent_bytes_total" "bytes written", "to":
        "client" client_bytes_out, "datastore" datastore_bytes_out, "peer" peer_bytes_out;
    "request_errors_total" "error replies made by this node", "": "" forward_error;
    "requests_refused_total" "requests refused by a limit or rule", "reason":
        "busy" client_shed, "datastore_busy" datastore_shed, "datastore_away" datastore_unreachable,
        "peer_busy" peer_shed, "unsupported" client_refused_commands, "c_peer" peer_untranslatable,
        "not_permitted" client_denied, "node_state" state_refused, "request_too_large" request_too_large,
        "reply_too_large" reply_too_large;
    "connections_refused_total" "connections closed unserved", "reason":
        "client_limit" client_connections_refused, "peer_limit" peer_connections_refused,
        "no_request" unproven_connections_closed, "no_member" peer_strangers_refused,
        "plaintext" peer_plaintext_refused;
    "requests_in_progress" "unanswered client and peer requests", "": "" alloc_msgs;
    "datastore_connects_total" "connection attempts", "result":
        "connected" datastore_connects, "failed" datastore_connects_failed;
    "datastore_disconnects_total" "ended connections", "reason":
        "closed" server_eof, "error" server_err, "timeout" server_timedout;
    "datastore_requests_total" "requests for the datastore", "kind": "read" read_requests, "write" write_requests;
    "datastore_queue_requests" "unanswered requests", "stage": "waiting" in_queue, "sent" out_queue;
    "datastore_timeouts_total" "requests that timed out", "": "" datastore_timeouts;
};

const OF_CLUSTERS: &[Metric] = metrics! {
    "quorum_requests_total" "requests to several replicas", "result":
        "agreed" quorum_agreed, "differed" quorum_mismatches, "failed" quorum_lost;
    "inbound_peer_connections" "connections from peers", "": "" dnode_client_connections;
    "replicas_avoided" "slow replicas asked last, summed over workers", "": "" replicas_avoided;
    "writes_parked" "writes that wait for the state of this node", "": "" writes_parked;
    "topology_epoch" "version of the topology in use", "": "" topology_epoch;
};

/// Rare events. Stats that need no label and no other name are not here.
const EVENTS: &[Metric] = metrics! {
    "hot_keys_total" "reads answered from memory, and loads and invalidations of their values", "event":
        "hit" hot_key_hits, "fill" hot_key_fills, "invalidation" hot_key_invalidations;
    "hot_keys_bytes" "memory of the cached hot keys", "": "" hot_key_bytes;
    "protocol_errors_total" "connections closed because of what the other end sent", "from":
        "client" client_protocol_errors, "datastore" datastore_protocol_errors, "peer" peer_protocol_errors;
    "dropped_requests_total" "requests whose client or datastore connection was lost before the reply", "from":
        "client" client_dropped_requests, "datastore" server_dropped_requests;
    "logins_refused_total" "AUTH and HELLO AUTH refused", "reason":
        "wrong_password" client_wrong_passwords, "too_many" client_logins_refused;
    "late_replies_total" "replies that came after their request had ended", "from":
        "datastore" late_replies, "peer" peer_late_replies;
    "admin_refused_total" "requests and connections refused on the stats port", "reason":
        "not_authorized" admin_denied, "other" admin_refused;
    "non_quorum_replies_total" "replies on which the replicas did not agree", "kind":
        "read" client_non_quorum_r_responses, "write" client_non_quorum_w_responses;
    "gossip_messages_total" "gossip of other nodes", "result":
        "received" gossip_received, "invalid" gossip_refused, "dropped" gossip_dropped;
    "gossip_exchanges_total" "times another node was asked for its members", "result":
        "begun" gossip_exchanges, "failed" gossip_failures;
    "seed_requests_total" "requests to dyn_seed_provider", "result":
        "answered" seed_answers, "failed" seed_failures;
    "fills_total" "times the datastore was filled from a replica", "result":
        "done" fills, "failed" fill_failures;
    "peer_disconnects_total" "connections to peers that ended", "reason":
        "closed" peer_eof, "error" peer_err, "timeout" peer_timedout, "timeout_other_datacenter" remote_peer_timedout;
    "peer_stream_faults_total" "protocol errors in data from peers", "kind":
        "resync" peer_resyncs, "unknown_reply" peer_unknown_replies, "mismatch" peer_mismatch_requests;
    "inbound_peer_disconnects_total" "connections from peers that ended", "reason":
        "closed" dnode_client_eof, "error" dnode_client_err;
    "inbound_peer_errors_total" "requests of peers answered with an error", "": "" peer_forward_error;
    "replication_events_total" "actions that keep replicas consistent", "event":
        "read_repeated" reads_repeated, "read_widened" quorum_reads_widened,
        "replay_repeated" replays_repeated, "late_reply" stragglers, "relative_expiry" relative_expiries,
        "link_reset" links_reset,
        "link_superseded" links_superseded;
    "reads_failed_over_total" "reads sent elsewhere because the first choice failed or was slow", "": "" reads_failed_over;
    "reads_failed_over_datacenter_total" "reads that failed over to another datacenter", "": "" reads_failed_over_dc;
    "members_refused_total" "nodes that were not taken as members", "reason":
        "place_taken" members_refused, "no_seed" seeds_refused;
};

/// Copying and comparing come and go, and what they have done stays.
const AFTER_HEALING: Visibility = Visibility::Later(&[Stat::keys_healed, Stat::heal_failures, Stat::compared_at]);

const OF_HEALING: &[Metric] = metrics! {
    "healing" "1 while keys are copied from, or compared with, a replica", "what":
        "copying" healing, "comparing" comparing;
};

/// Gauges that have no meaning without TLS.
const WITH_TLS: Visibility = Visibility::Later(&[Stat::tls_handshakes, Stat::tls_handshakes_failed]);

const OF_TLS: &[Metric] = metrics! {
    "tls_handshakes_total" "TLS handshakes of accepted connections", "result":
        "completed" tls_handshakes, "failed" tls_handshakes_failed;
    "encrypted_connections" "connections with TLS", "with":
        "client" client_connections_encrypted, "peer" peer_connections_encrypted;
    "peer_plaintext_connections" "connections of peers that tls_migration: require will refuse", "":
        "" peer_plaintext_connections;
};

/// Gauges without a label that say nothing until one of these stats is not 0.
pub(crate) const GAUGES_LATER: &[(Stat, &[Stat])] = &[
    (Stat::seeds_known, &[Stat::seed_answers]),
    (Stat::keys_undecided, &[Stat::compared_at]),
    (Stat::keys_divergent, &[Stat::compared_at]),
    (Stat::write_pause_micros, &[]),
    (Stat::filling, &[Stat::fills, Stat::fill_failures]),
    (Stat::fill_percent, &[Stat::filling]),
    (Stat::fill_keys, &[Stat::filling]),
    (Stat::fill_keys_per_second, &[Stat::filling]),
    (Stat::fill_seconds_left, &[Stat::filling]),
    (Stat::datastore_own_connections, &[Stat::client_requests]),
    (Stat::foreign_keys_kept, &[Stat::foreign_keys_kept]),
];

/// Not in `/metrics`: always 0, the sum of what `dynomite_peers_…` reports for each peer, nearly the same as another one, or
/// of use to developers alone.
pub(crate) const HIDDEN: &[Stat] = &[
    Stat::datastore_refuses,
    Stat::free_msgs,
    Stat::alloc_mbufs,
    Stat::free_mbufs,
    Stat::dnode_client_in_queue,
    Stat::dnode_client_in_queue_bytes,
    Stat::dnode_client_out_queue,
    Stat::dnode_client_out_queue_bytes,
    Stat::peer_ejects,
    Stat::peer_dropped_requests,
    Stat::peer_timedout_requests,
    Stat::remote_peer_dropped_requests,
    Stat::remote_peer_timedout_requests,
    Stat::remote_peer_failover_requests,
    Stat::peer_connections,
    Stat::peer_connects,
    Stat::peer_request_bytes,
    Stat::peer_response_bytes,
    Stat::peer_ejected_at,
    Stat::peer_garbage_bytes,
    Stat::peer_refused_requests,
    Stat::topology_changes,
    Stat::peer_requests,
    Stat::peer_responses,
    Stat::peer_in_queue,
    Stat::remote_peer_in_queue,
    Stat::peer_in_queue_bytes,
    Stat::remote_peer_in_queue_bytes,
    Stat::peer_out_queue,
    Stat::remote_peer_out_queue,
    Stat::peer_out_queue_bytes,
    Stat::remote_peer_out_queue_bytes,
    Stat::peers_up,
    Stat::peers_down,
    Stat::writes_missed,
    Stat::stats_count,
    Stat::admin_requests,
    Stat::server_timedout_requests,
    Stat::server_ejects,
    Stat::fragments,
    Stat::client_replies,
    Stat::client_read_requests,
    Stat::client_write_requests,
    Stat::client_wakeups,
    Stat::client_flushes,
    Stat::datastore_flushes,
    Stat::read_request_bytes,
    Stat::write_request_bytes,
    Stat::read_responses,
    Stat::read_response_bytes,
    Stat::write_responses,
    Stat::write_response_bytes,
    Stat::in_queue_bytes,
    Stat::out_queue_bytes,
    // `dynomite_client_commands_total` has the commands themselves.
    Stat::redis_req_get,
    Stat::redis_req_set,
    Stat::redis_req_del,
    Stat::redis_req_incr_decr,
    Stat::redis_req_keys,
    Stat::redis_req_mget,
    Stat::redis_req_scan,
    Stat::redis_req_sort,
    Stat::redis_req_lreqm,
    Stat::redis_req_sunion,
    Stat::redis_req_ping,
    Stat::redis_req_lists,
    Stat::redis_req_sets,
    Stat::redis_req_hashes,
    Stat::redis_req_sortedsets,
    Stat::redis_req_other,
];
