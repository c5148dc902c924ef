//! The procedures of docs/scaling.md.

use dynomite_tests::address::{CLIENT_PORT, DATASTORE_PORT, Host, STATS_PORT};
use dynomite_tests::datastore::newer_memcached;
use dynomite_tests::site::{Site, command, run};
use dynomite_tests::{Client, Datastore, Kind, until};

use super::{count_with, fill, items, while_counting};

const KEYS: usize = 3000;

/// Adds a node to each of these racks. Its memcached has so many items that the cluster does not know.
fn add(site: &mut Site, racks: &[usize], foreign: usize) -> Option<Vec<Host>> {
    let hosts: Vec<Host> = racks.iter().map(|_| Host::fresh()).collect();
    let mut line = format!(
        "--tls --set data_store=1 --set kernel.mode=off --set listen={{host}}:{CLIENT_PORT} \
         --set stats_listen={{host}}:{STATS_PORT} --set servers={{host}}:{DATASTORE_PORT}:1"
    );
    line.extend(racks.iter().zip(&hosts).map(|(rack, host)| format!(" dc/r{rack}={}", host.0)));
    site.init_with(&line, 0);
    for host in &hosts {
        let datastore = Datastore::start_program(Kind::Memcached, newer_memcached()?, &[], *host, None);
        fill(&mut datastore.client(), foreign, "foreign");
        site.running.push((site.start_node(*host), datastore));
    }
    Some(hosts)
}

#[test]
fn nodes_join_move_and_leave_with_their_items() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("cluster"));
    let Some(first) = add(&mut site, &[0, 1, 2], 0) else { return };
    let (file, connect) = (site.file(first[0]), |host: Host| Client::connect(host.port(CLIENT_PORT)));
    run(&file, "admin check --wait", 0);
    fill(&mut connect(first[0]), KEYS, "v");
    let before = items(&mut connect(first[1]), KEYS);
    let count = |host: Host| count_with(&mut Client::connect(host.port(DATASTORE_PORT)), KEYS, "v");
    while_counting(connect(first[1]), || {
        let new = add(&mut site, &[0], KEYS + 100).unwrap()[0];
        let until_new_has = |share: std::ops::Range<usize>| {
            until("the rack has each item once", || {
                share.contains(&count(new)) && count(new) + count(first[0]) == KEYS
            });
            run(&file, "admin check --wait", 0);
            let read = items(&mut connect(new), KEYS + 100);
            assert!(read[..KEYS] == before && read[KEYS..].iter().all(|item| item == "END\r\n"));
        };
        until_new_has(1300..1700);
        until("the node may move", || {
            command(&site.file(new), "admin move 400000000").output().unwrap().status.success()
        });
        until_new_has(100..500);
        run(&file, "admin rebalance --apply", 0);
        until_new_has(1300..1700);
        run(&site.file(new), "admin leave --wait", 0);
        site.take(new);
        run(&file, "admin check --wait", 0);
        run(&site.file(first[2]), "admin rebuild", 0);
        run(&file, "admin check --wait", 0);
    });
    assert!(first.iter().all(|host| items(&mut Client::connect(host.port(DATASTORE_PORT)), KEYS) == before));
    assert!(site.status(first[0]).iter().all(|member| member["log"]["enabled"] == true && member["keys"] == KEYS + 16));

    // The nodes now have several shards, and too many items to delete them one by one.
    let mut client = connect(first[2]);
    fill(&mut client, 25_000, "v");
    assert_eq!(client.memcache("flush_all"), "OK\r\n");
    assert_eq!(count_with(&mut client, 25_000, "v"), 0);
    assert!(!Client::connect(first[0].port(DATASTORE_PORT)).memcache("stats").contains("cmd_flush 0"));
}
