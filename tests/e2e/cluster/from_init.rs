//! The checks of client features, on the cluster that users run: three racks of two nodes from `init`.
//! The checks of a test share one cluster.

use dynomite_tests::{Cluster, Value};

use super::{blocking, caching, databases, log, log_clients, log_scans, log_scripts, order, transactions, whole};
use crate::{clients, monitor, sentinel};

fn run(checks: &[fn(&Cluster)]) {
    let Some(cluster) = Cluster::from_init() else { return };
    for check in checks {
        check(&cluster);
        cluster.until_equal();
        for line in ["FLUSHALL", "FUNCTION FLUSH"] {
            assert_eq!(cluster.client(0).ask(line), Value::ok());
        }
        cluster.until_equal();
    }
    for member in &cluster.members {
        assert!(!member.node.log().contains("NOAUTH"));
    }
}

#[test]
fn blocked_clients_and_transactions_work() {
    run(&[
        log_clients::check_order_of_waiters,
        log_clients::check_stream_readers,
        log_clients::check_wait,
        log::check_clients_that_leave,
        log::check_rival_watches,
        |cluster| blocking::check_rival_pops(cluster, "BLPOP {q} 0", "end"),
        transactions::check_execution,
        transactions::check_changed_watches,
    ]);
}

#[test]
fn messages_discovery_and_caches_work() {
    run(&[
        |cluster| monitor::check(&cluster.members[0].node),
        transactions::check_messages,
        log_scripts::check_messages,
        sentinel::check_port_for_clients,
        sentinel::port::check_requests_of_libraries,
        sentinel::port::check_names,
        caching::check_own_writes_expiry_and_flushes,
        caching::check_redirection,
        |cluster| caching::check_counters(cluster, 1),
        caching::check_invalidation_precedes_reply,
        caching::check_no_loop,
    ]);
}

#[test]
fn scans_scripts_databases_and_libraries_work() {
    run(&[
        whole::check_listings,
        whole::check_different_owners,
        log_scans::check_each_write,
        log_clients::check_digests,
        databases::check_replies,
        order::check_replies,
        clients::check_libraries,
    ]);
}
