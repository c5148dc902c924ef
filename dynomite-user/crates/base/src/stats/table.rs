//! All counters and gauges, one row each: name, kind, scope, and the description that `-D` and `/metrics` print.
//! The order of the rows is the order of the stats document. Names and descriptions of the pool and server scopes are
//! those of C Dynomite, because monitoring depends on them. To add a stat, add a row in the node scope.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatKind {
    /// Only grows.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Milliseconds since 1970; zero: never.
    Timestamp,
}

/// Position of a stat in the document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatScope {
    /// At the top level, with the histograms.
    Process,
    /// In the object of the pool.
    Pool,
    /// In the object of the datastore, inside that of the pool.
    Server,
    /// In `node`, after everything that existing tools expect.
    Node,
}

pub struct StatRow {
    pub name: &'static str,
    pub kind: StatKind,
    pub scope: StatScope,
    pub help: &'static str,
}

macro_rules! stats {
    ($($scope:ident { $($name:ident, $kind:ident, $help:literal;)* })*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[expect(non_camel_case_types, reason = "the names are those of the stats document")]
        pub enum Stat { $($($name,)*)* }

        impl Stat {
            pub const ALL: &[Stat] = &[$($(Stat::$name,)*)*];
            pub const COUNT: usize = Stat::ALL.len();

            pub fn row(self) -> &'static StatRow { &ROWS[self as usize] }
        }

        const ROWS: [StatRow; Stat::COUNT] =
            [$($(StatRow { name: stringify!($name), kind: StatKind::$kind, scope: StatScope::$scope, help: $help },)*)*];
    };
}

stats! {
    Process {
        alloc_msgs, Gauge, "requests of clients and peers that are not yet answered";
        free_msgs, Gauge, "always 0: messages are not kept for reuse";
        alloc_mbufs, Gauge, "always 0: buffers have no fixed size here";
        free_mbufs, Gauge, "always 0: buffers have no fixed size here";
    }
    Pool {
        client_eof, Counter, "# eof on client connections";
        client_err, Counter, "# errors on client connections";
        client_connections, Gauge, "# active client connections";
        client_read_requests, Counter, "# client read requests";
        client_write_requests, Counter, "# client write responses";
        client_dropped_requests, Counter, "# client dropped requests";
        client_non_quorum_w_responses, Counter, "# client non quorum write responses";
        client_non_quorum_r_responses, Counter, "# client non quorum read responses";
        server_ejects, Counter, "# times backend server was ejected";
        dnode_client_eof, Counter, "# eof on dnode client connections";
        dnode_client_err, Counter, "# errors on dnode client connections";
        dnode_client_connections, Gauge, "# active dnode client connections";
        dnode_client_in_queue, Gauge, "# dnode client requests in incoming queue (always 0: what is read is worked on at once)";
        dnode_client_in_queue_bytes, Gauge, "current dnode client request bytes in incoming queue (always 0, too)";
        dnode_client_out_queue, Gauge, "# dnode client requests in outgoing queue";
        dnode_client_out_queue_bytes, Gauge, "current dnode client request bytes in outgoing queue";
        peer_dropped_requests, Counter, "# local dc peer dropped requests";
        peer_timedout_requests, Counter, "# local dc peer timedout requests";
        remote_peer_dropped_requests, Counter, "# remote dc peer dropped requests";
        remote_peer_timedout_requests, Counter, "# remote dc peer timedout requests";
        remote_peer_failover_requests, Counter, "# remote dc peer failover requests";
        peer_eof, Counter, "# eof on peer connections";
        peer_err, Counter, "# errors on peer connections";
        peer_timedout, Counter, "# timeouts on local dc peer connections";
        remote_peer_timedout, Counter, "# timeouts on remote dc peer connections";
        peer_connections, Gauge, "# active peer connections";
        peer_forward_error, Gauge, "# times we encountered a peer forwarding error";
        peer_requests, Counter, "# peer requests";
        peer_request_bytes, Counter, "total peer request bytes";
        peer_responses, Counter, "# peer respones";
        peer_response_bytes, Counter, "total peer response bytes";
        peer_ejected_at, Timestamp, "timestamp when peer was ejected";
        peer_ejects, Counter, "# times a peer was ejected (always 0: a lost peer is always reconnected)";
        peer_in_queue, Gauge, "# local dc peer requests in incoming queue";
        remote_peer_in_queue, Gauge, "# remote dc peer requests in incoming queue";
        peer_in_queue_bytes, Gauge, "current peer request bytes in incoming queue";
        remote_peer_in_queue_bytes, Gauge, "current peer request bytes in incoming queue to remote DC";
        peer_out_queue, Gauge, "# local dc peer requests in outgoing queue";
        remote_peer_out_queue, Gauge, "# remote dc peer requests in outgoing queue";
        peer_out_queue_bytes, Gauge, "current peer request bytes in outgoing queue";
        remote_peer_out_queue_bytes, Gauge, "current peer request bytes in outgoing queue to remote DC";
        peer_mismatch_requests, Counter, "current dnode peer mismatched messages";
        forward_error, Counter, "# times we encountered a forwarding error";
        fragments, Counter, "# fragments created from a multi-vector request";
        stats_count, Counter, "# stats request";
    }
    Server {
        server_eof, Counter, "# eof on server connections";
        server_err, Counter, "# errors on server connections";
        server_timedout, Counter, "# timeouts on server connections";
        server_ejected_at, Timestamp, "timestamp when server was ejected in msec since epoch";
        server_dropped_requests, Counter, "# server dropped requests";
        server_timedout_requests, Counter, "# server timedout requests";
        read_requests, Counter, "# read requests";
        read_request_bytes, Counter, "total read request bytes";
        write_requests, Counter, "# write requests";
        write_request_bytes, Counter, "total write request bytes";
        read_responses, Counter, "# read respones";
        read_response_bytes, Counter, "total read response bytes";
        write_responses, Counter, "# write respones";
        write_response_bytes, Counter, "total write response bytes";
        in_queue, Gauge, "# requests in incoming queue";
        in_queue_bytes, Gauge, "current request bytes in incoming queue";
        out_queue, Gauge, "# requests in outgoing queue";
        out_queue_bytes, Gauge, "current request bytes in outgoing queue";
        redis_req_get, Counter, "# Redis get";
        redis_req_set, Counter, "# Redis set";
        redis_req_del, Counter, "# Redis del";
        redis_req_incr_decr, Counter, "# Redis incr or decr";
        redis_req_keys, Counter, "# Redis keys";
        redis_req_mget, Counter, "# Redis mget";
        redis_req_scan, Counter, "# Redis scan";
        redis_req_sort, Counter, "# Redis sort";
        redis_req_lreqm, Counter, "# Redis lreqm";
        redis_req_sunion, Counter, "# Redis sunion";
        redis_req_ping, Counter, "# Redis ping";
        redis_req_lists, Counter, "# Redis lists";
        redis_req_sets, Counter, "# Redis sets";
        redis_req_hashes, Counter, "# Redis hashes";
        redis_req_sortedsets, Counter, "# Redis sortedsets";
        redis_req_other, Counter, "# Redis other";
    }
    Node {
        client_accepted, Counter, "client connections accepted";
        client_connections_refused, Counter, "client connections closed at once: client_connections reached";
        unproven_connections_closed, Counter, "connections of clients and peers closed before their first valid request: it took too long, or others needed room";
        client_requests, Counter, "requests read from clients, including invalid ones";
        client_replies, Counter, "client requests answered";
        client_pushes, Counter, "messages sent to subscribed clients";
        client_bytes_in, Counter, "bytes read from clients";
        client_bytes_out, Counter, "bytes written to clients";
        client_shed, Counter, "requests refused as busy: max_msgs reached";
        client_memory_waits, Counter, "large requests that had to queue for a share of memory_bytes_max";
        client_memory_errors, Counter, "replies refused and clients closed: memory_bytes_max reached";
        client_output_overflow, Counter, "clients closed: client_output_bytes_max reached";
        client_protocol_errors, Counter, "clients closed: they sent something that is not a request";
        client_refused_commands, Counter, "requests refused because the command is not supported";
        request_too_large, Counter, "requests refused: request_bytes_max or another limit on one request reached";
        reply_too_large, Counter, "replies refused: reply_bytes_max reached";
        client_wakeups, Counter, "times a worker thread woke up, for any reason";
        client_flushes, Counter, "writes to client sockets";
        datastore_connections, Gauge, "open connections";
        datastore_connects, Counter, "connections to the datastore that came up";
        datastore_connects_failed, Counter, "failed attempts to connect to the datastore";
        datastore_refuses, Gauge, "workers whose connections the datastore does not serve: it wants a password, or loads its data";
        datastore_silent, Gauge, "workers that have had no reply for 2 s";
        datastore_own_connections, Gauge, "connections for a WATCH, subscription or block";
        datastore_timeouts, Counter, "requests the datastore did not answer within timeout";
        datastore_shed, Counter, "requests refused: the queue of the connection to the datastore is full";
        datastore_unreachable, Counter, "requests refused: there is no connection to the datastore";
        datastore_flushes, Counter, "writes to the datastore's sockets";
        datastore_bytes_in, Counter, "bytes read from the datastore";
        datastore_bytes_out, Counter, "bytes written to the datastore";
        datastore_protocol_errors, Counter, "datastore connections closed: the datastore sent something that is not a reply";
        late_replies, Counter, "replies that came after their request had ended";
        peer_connections_refused, Counter, "connections of peers closed at once: too many are open";
        peer_connects, Counter, "outgoing peer connections that came up";
        peer_connections_encrypted, Gauge, "active peer connections that use TLS";
        peer_plaintext_connections, Gauge, "connections of peers that tls_migration: require will refuse, since they are not encrypted";
        peer_strangers_refused, Counter, "connections to dyn_listen refused: their address does not belong to a member (peer_allow)";
        peer_plaintext_refused, Counter, "connections of peers refused: they did not use TLS";
        client_wrong_passwords, Counter, "AUTH and HELLO AUTH with a wrong user or password";
        client_logins_refused, Counter, "AUTH and HELLO AUTH refused because of too many wrong passwords from the same address";
        client_denied, Counter, "requests refused because their user may not send them (NOPERM)";
        client_connections_encrypted, Gauge, "connected clients that use TLS; the daemon answers them, never the kernel";
        tls_handshakes, Counter, "TLS handshakes of accepted connections, completed";
        tls_handshakes_failed, Counter, "TLS handshakes of accepted connections that failed or took too long";
        peer_bytes_in, Counter, "bytes read from peers";
        peer_bytes_out, Counter, "bytes written to peers";
        peer_shed, Counter, "requests refused: the queue of the connection to the peer is full";
        peer_late_replies, Counter, "replies of peers that came after their request had ended";
        peer_unknown_replies, Counter, "replies of peers that match no request";
        clients_delegated, Counter, "clients of other nodes for which this node's datastore has executed blocking commands";
        peer_garbage_bytes, Counter, "bytes received from peers and skipped while searching for the next frame";
        peer_resyncs, Counter, "times the start of the next frame had to be searched in a peer's stream";
        peer_protocol_errors, Counter, "peer connections closed: they sent something that is not a frame";
        peer_refused_requests, Counter, "requests of peers answered with an error";
        peer_untranslatable, Counter, "requests refused because the owner runs C Dynomite, which does not support them";
        state_refused, Counter, "requests refused because of the node's state (STANDBY, WRITES_ONLY, …)";
        writes_paused, Counter, "writes that waited while another node began to take writes";
        write_pause_micros, Gauge, "how long writes were paused when this node changed its range in the only rack, in microseconds";
        filling, Gauge, "1 while the datastore is being filled from a replica";
        fills, Counter, "times the datastore was filled from a replica";
        fill_failures, Counter, "times filling had to begin again";
        fill_percent, Gauge, "how far filling is, in percent of the source's keys";
        fill_keys, Gauge, "keys that the datastore has while it is being filled";
        fill_keys_per_second, Gauge, "keys per second that the datastore receives while it is being filled";
        fill_seconds_left, Gauge, "estimated seconds until the datastore is filled; 0: unknown";
        keys_warmed, Counter, "items that clients have read and this node has copied to a memcached that joins";
        foreign_keys_deleted, Counter, "keys deleted from the datastore because another node of the rack owns them";
        foreign_keys_kept, Gauge, "keys of other nodes of the rack that the last cleanup has kept, because their owners lack them";
        healing, Gauge, "1 while keys of which this node has missed writes are copied from other replicas";
        keys_healed, Counter, "keys copied from another replica because this node had missed writes of them";
        heal_failures, Counter, "times the copying of missed keys waited for a replica or the datastore";
        comparing, Gauge, "1 while all keys are compared with those of another replica";
        compared_at, Timestamp, "when the last comparison of all keys ended, in milliseconds since 1970; 0: never";
        compare_micros, Counter, "time of the datastores that comparing has taken, in microseconds";
        keys_compared, Counter, "keys compared with those of another replica";
        keys_differing, Counter, "compared keys in which the replicas differed";
        keys_divergent, Gauge, "keys of this node's range that differed at the last comparison";
        heal_conflicts, Counter, "keys that lost writes because every replica had missed some";
        keys_undecided, Gauge, "keys of the last comparison that differ, and no replica is known to be right";
        hint_file_failures, Counter, "times hints could not be saved: they are in memory until that works again";
        writes_parked, Gauge, "writes held back until the node's state allows them";
        reads_failed_over, Counter, "reads sent to another rack or datacenter because the first choice failed or was slow";
        reads_failed_over_dc, Counter, "reads that failed over to another datacenter";
        read_hits, Counter, "keys for which reads of Redis clients have returned a value";
        read_misses, Counter, "keys for which reads of Redis clients have returned nil or an empty collection";
        hot_key_hits, Counter, "reads answered from this node's memory (hot_keys), without the datastore";
        hot_key_fills, Counter, "values of hot keys that the datastore was asked for";
        hot_key_invalidations, Counter, "reports of the datastore that hot keys were changed";
        hot_key_bytes, Gauge, "memory for hot keys and their values";
        clients_redirected, Counter, "requests of Redis Cluster clients answered with MOVED";
        cache_invalidations, Counter, "messages that have told clients with CLIENT TRACKING to forget keys";
        cache_reads_uncovered, Counter, "keys invalidated at once, because their owner reports no changes";
        elements_given_back, Counter, "pops for clients that had disconnected while they were blocked, undone";
        replays_repeated, Counter, "pops sent to a replica again, because it had not yet received the element";
        reads_repeated, Counter, "times a safe read was asked again because its replicas differed";
        writes_missed, Counter, "writes that one of several replicas did not apply or confirm; missed_writes_by_reason says why";
        orders_in_doubt, Counter, "writes that replicas may have executed in different orders: they copy these keys";
        replicas_avoided, Gauge, "replicas that are asked last because they were slow lately; each worker counts its own";
        links_superseded, Counter, "connections from peers whose late requests were discarded, because a newer one had replaced them";
        links_reset, Counter, "links to peers reset because a write on them failed without an answer";
        split_requests, Counter, "requests split over several owners";
        quorum_reads_widened, Counter, "additional replicas asked because one of the quorum failed, was slow or differed";
        quorum_agreed, Counter, "requests on whose reply the replicas agreed";
        quorum_mismatches, Counter, "requests to which replicas gave different replies";
        quorum_lost, Counter, "requests that failed because their consistency level could not be met";
        stragglers, Counter, "replies of replicas that came after the client had been answered";
        relative_expiries, Counter, "times to live sent as they are: a datastore's clock differs or is not known";
        gossip_received, Counter, "gossip messages received from other nodes";
        gossip_refused, Counter, "entries and messages of gossip that are invalid, or come from hosts that are not members";
        gossip_dropped, Counter, "gossip messages dropped because too many were waiting";
        gossip_exchanges, Counter, "times another node was asked for its members";
        gossip_failures, Counter, "times a node that was asked could not be reached";
        seed_answers, Counter, "answers of dyn_seed_provider that could be used";
        seed_failures, Counter, "failed queries of dyn_seed_provider";
        seeds_known, Gauge, "nodes in the last list of dyn_seed_provider";
        seeds_refused, Counter, "entries from dyn_seed_provider that were ignored: invalid or contradictory";
        peers_up, Gauge, "peers that can be reached";
        peers_down, Gauge, "peers that cannot be reached";
        topology_epoch, Gauge, "version number of the topology in use";
        members_refused, Counter, "nodes that were not taken as members, because another node has their place";
        topology_changes, Counter, "times another topology was applied";
        admin_requests, Counter, "requests on the stats port";
        admin_denied, Counter, "changes refused on the stats port: no valid token or certificate";
        admin_refused, Counter, "connections or requests refused on the stats port";
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::stats::{Histogram, PeerStat};

    #[test]
    fn names_are_unique_and_rows_match_their_stats() {
        let mut names: Vec<_> = Stat::ALL.iter().map(|stat| stat.row().name).collect();
        assert_eq!(names.last(), Some(&"admin_refused"));
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Stat::COUNT);
        assert!(Stat::ALL.iter().all(|stat| format!("{stat:?}") == stat.row().name));
    }

    /// Names that monitoring expects but that have no meaning here. Their descriptions say "always 0".
    const ALWAYS_ZERO: &[Stat] = &[
        Stat::free_msgs,
        Stat::alloc_mbufs,
        Stat::free_mbufs,
        Stat::dnode_client_in_queue,
        Stat::dnode_client_in_queue_bytes,
        Stat::peer_ejects,
    ];

    /// Collects the sources outside this directory. Test modules are left out: reading a stat in a test does not count
    /// it.
    fn sources(directory: &Path, text: &mut String) {
        for entry in fs::read_dir(directory).expect("a directory") {
            let path = entry.expect("an entry").path();
            if path.is_dir() && !path.ends_with("stats") {
                sources(&path, text);
            } else if path.extension().is_some_and(|extension| extension == "rs") && !path.ends_with("tests.rs") {
                let source = fs::read_to_string(&path).expect("a source");
                text.push_str(source.split("\nmod tests {").next().unwrap_or_default());
            }
        }
    }

    #[test]
    fn every_row_is_counted_or_says_that_it_is_not() {
        // The stages of a request choose their histograms beside the tables.
        let mut text = include_str!("stages.rs").to_owned();
        for directory in ["..", "../../src"] {
            sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join(directory), &mut text);
        }
        let words: HashSet<&str> = text.split(|c: char| !c.is_alphanumeric() && !matches!(c, '_' | ':')).collect();
        for stat in Stat::ALL {
            let is_counted = words.contains(format!("Stat::{stat:?}").as_str());
            let says_not = stat.row().help.contains("always 0");
            assert_eq!((is_counted, says_not), (!says_not, ALWAYS_ZERO.contains(stat)), "{stat:?}");
        }
        for histogram in Histogram::ALL {
            assert!(words.contains(format!("Histogram::{histogram:?}").as_str()), "{histogram:?}");
        }
        for stat in PeerStat::ALL {
            assert!(words.contains(format!("PeerStat::{stat:?}").as_str()), "{stat:?}");
        }
    }

    #[test]
    fn scopes_are_not_mixed_and_have_their_known_sizes() {
        let count = |scope| Stat::ALL.iter().filter(|stat| stat.row().scope == scope).count();
        assert_eq!((count(StatScope::Process), count(StatScope::Pool), count(StatScope::Server)), (4, 45, 34));
        assert!(Stat::ALL.is_sorted_by_key(|stat| stat.row().scope as u8));
    }
}
