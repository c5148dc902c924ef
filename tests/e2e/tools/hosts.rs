//! Hosts of a cluster with TLS are lost, reimaged, replaced and decommissioned. No running node gets a new seed file.

use std::fs;
use std::time::Duration;

use dynomite_tests::address::Host;
use dynomite_tests::site::Site;
use dynomite_tests::until::{TIMEOUT, holds_within};
use dynomite_tests::{Value, until};
use nix::sys::signal::Signal;

use super::load::{assert_balanced, assert_has, under_load};
use super::{command, run};

const HEALTHY: &str = "The cluster is healthy: 6 members, 0 problems, 0 warnings.\n";

/// Returns the host and the tokens of each member, as one of them sees them.
fn ring(site: &Site, host: Host) -> Vec<String> {
    site.status(host)
        .iter()
        .map(|member| format!("{} {}", member["host"].as_str().unwrap(), member["tokens"]))
        .collect()
}

/// Moves a node away from the tokens in its files.
pub(super) fn relocate(site: &Site, host: Host, token: u32) {
    let line = format!("admin move {token}");
    until("the node is old enough to move", || command(&site.file(host), &line).output().unwrap().status.success());
    until("it has moved", || ring(site, host).contains(&format!("{} [{token}]", host.0)));
    run(&site.file(host), "admin check --wait", 0);
}

/// Deletes all that a node has written.
fn reimage(site: &mut Site, host: Host) {
    drop(site.take(host));
    delete_files(site, host, "-dc-");
}

fn delete_files(site: &Site, host: Host, part_of_name: &str) {
    for entry in fs::read_dir(site.file(host).parent().unwrap()).unwrap().flatten() {
        if entry.file_name().to_string_lossy().contains(part_of_name) {
            fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path())).unwrap();
        }
    }
}

/// Stops all nodes, and starts them again on their datastores.
fn restart_all(site: &mut Site) {
    site.running.iter().for_each(|(node, _)| node.signal(Signal::SIGTERM));
    site.running.iter_mut().for_each(|(node, _)| assert!(node.wait(Duration::from_secs(30)).is_some()));
    for at in 0..site.running.len() {
        site.running[at].0 = site.start_node(site.running[at].1.host);
    }
}

#[test]
fn a_dead_host_is_replaced_by_two_commands_under_load() {
    let root = tempfile::tempdir().unwrap();
    let (mut site, new) = (Site::new(root.path().join("c")), Host::fresh());
    let hosts = site.init(2);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let (file, dead) = (site.file(hosts[0]), hosts[5]);
    relocate(&site, dead, 2_000_000_000);
    let (before, mut old) = (ring(&site, hosts[0]), None);
    let written = under_load(site.client(hosts[1]), |_| {
        run(&site.file(dead), "admin leadership off", 0);
        site.init_with(&format!("--replace {}={}", dead.0, new.0), 0);
        site.start(&[new]);
        until("the new node waits", || {
            site.running.last().unwrap().0.log().contains("replaces: this node still waits")
        });
        old.insert(site.take(dead)).0.kill();
        until("it has the place", || {
            ring(&site, hosts[0]).iter().any(|member| member.contains(&format!("{} ", new.0)))
        });
        assert_eq!(run(&file, "admin check --wait", 0), HEALTHY);
    });
    let after: Vec<String> =
        before.iter().map(|member| member.replace(&format!("{} ", dead.0), &format!("{} ", new.0))).collect();
    assert_eq!(ring(&site, new), after);
    assert_has(&mut site.client(new), written);
    let keys = |at: usize| site.status(new)[at]["keys"].as_u64().unwrap();
    until("the rack has each key once", || keys(4) + keys(5) == written as u64);

    restart_all(&mut site);
    assert_eq!(run(&file, "admin check --wait", 0), HEALTHY);
    assert!(hosts[..5].iter().all(|host| ring(&site, *host) == after));
    let ended = site.start_node(dead).wait(Duration::from_secs(30));
    assert_eq!(ended.and_then(|status| status.code()), Some(1), "the old host must not come back");

    // Members whose seeds do not name the old host refuse its certificate, so it does not learn of its successor.
    delete_files(&site, dead, "duplicate-");
    let seeds = |host: Host| site.file(host).with_file_name("seeds");
    let present: String =
        site.read(&format!("{}/seeds", hosts[0].0)).replace(&format!("{}:", dead.0), &format!("{}:", new.0));
    hosts[..5].iter().for_each(|host| fs::write(seeds(*host), &present).unwrap());
    restart_all(&mut site);
    run(&file, "admin check --wait", 0);
    let returned = site.start_node(dead);
    until("the old host serves nothing", || returned.log().contains("has no member with this node's certificate"));
    assert!(run(&site.file(dead), "admin readyz", 1).contains("the cluster refuses this node"));
    let findings = run(&site.file(dead), "admin check", 1);
    assert!(findings.contains("has replaced this node") && findings.matches("PROBLEM").count() == 1, "{findings}");
    assert_has(&mut site.client(hosts[2]), written);
}

#[test]
fn a_replaced_host_stays_out_while_its_successor_is_down() {
    let root = tempfile::tempdir().unwrap();
    let (mut site, new) = (Site::new(root.path().join("c")), Host::fresh());
    let hosts = site.init(1);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let (file, old) = (site.file(hosts[0]), hosts[2]);
    let (mut node, datastore) = site.take(old);
    node.kill();
    site.init_with(&format!("--replace {}={}", old.0, new.0), 0);
    site.start(&[new]);
    run(&file, "admin check --wait", 0);
    let exits = |site: &Site, why: &str| {
        fs::remove_file(site.file(old).with_file_name("dynomite.log")).unwrap();
        let mut node = site.start_node(old);
        let code = node.wait(TIMEOUT).and_then(|status| status.code());
        assert!(code == Some(1) && node.log().contains(why), "{code:?}: {}", node.log());
    };
    exits(&site, "this node is a duplicate");

    site.running[2].0.kill();
    exits(&site, "another node has replaced this one");
    site.running[2].0 = site.start_node(new);
    run(&file, "admin check --wait", 0);

    // Without its state the host is a new node, which may try until the place is free.
    delete_files(&site, old, "-dc-");
    datastore.client().ask("FLUSHALL");
    (0..3).for_each(|_| exits(&site, "this node is a duplicate"));
    drop(site.take(new));
    let _node = site.start_node(old);
    until("it has the place", || ring(&site, hosts[0])[2].starts_with(&format!("{} ", old.0)));
    run(&file, "admin check --wait", 0);
}

#[test]
fn a_replaced_host_that_first_returns_while_its_successor_is_down_needs_an_operator() {
    let root = tempfile::tempdir().unwrap();
    let (mut site, new) = (Site::new(root.path().join("c")), Host::fresh());
    let hosts = site.init(1);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let (file, old) = (site.file(hosts[0]), hosts[2]);
    let (mut node, _datastore) = site.take(old);
    node.kill();
    site.init_with(&format!("--replace {}={}", old.0, new.0), 0);
    site.start(&[new]);
    run(&file, "admin check --wait", 0);
    assert_eq!(site.client(new).ask("SET k v"), Value::ok());
    let (mut successor, _its_datastore) = site.take(new);
    successor.kill();
    restart_all(&mut site);
    until("the node is ready", || command(&file, "admin readyz").output().unwrap().status.success());
    until("the others serve", || site.client(hosts[0]).ask("GET k") == Value::bulk("v"));
    let (before, mut node) = (ring(&site, hosts[0]), site.start_node(old));
    let code = node.wait(TIMEOUT).and_then(|status| status.code());
    assert!(code == Some(1) && node.log().contains("has taken its rack and token"), "{code:?}: {}", node.log());
    assert_eq!(ring(&site, hosts[0]), before);

    delete_files(&site, old, "duplicate-");
    let _node = site.start_node(old);
    until("it has the place", || ring(&site, hosts[0])[2].starts_with(&format!("{} ", old.0)));
    run(&file, "admin check --wait", 0);
    assert_eq!(site.client(old).ask("GET k"), Value::bulk("v"));
}

#[test]
fn a_frozen_host_that_was_replaced_or_removed_stops_serving_when_it_resumes() {
    for is_replaced in [true, false] {
        let root = tempfile::tempdir().unwrap();
        let (mut site, new) = (Site::new(root.path().join("c")), Host::fresh());
        let hosts = site.init(1);
        let Some(()) = site.start_healthy(&hosts) else { return };
        let (file, old) = (site.file(hosts[0]), hosts[2]);
        let (node, _datastore) = site.take(old);
        node.signal(Signal::SIGSTOP);
        until("the node is down", || {
            site.running.iter().all(|(one, _)| {
                let log = one.log();
                let about = format!("the peer at {}:8101 is ", old.0);
                log.rfind(&format!("{about}unreachable")) > log.rfind(&format!("{about}connected"))
            })
        });
        if is_replaced {
            site.init_with(&format!("--replace {}={}", old.0, new.0), 0);
            site.start(&[new]);
        } else {
            run(&file, &format!("admin remove {} --force", old.0), 0);
        }
        run(&file, "admin check --wait", 0);
        node.signal(Signal::SIGCONT);
        let text = if is_replaced { "this node is a duplicate" } else { "an operator has removed this node" };
        assert!(holds_within(Duration::from_secs(10), || node.log().contains(text)), "{}", node.log());
    }
}

#[test]
fn a_member_that_starts_with_the_token_of_its_neighbour_exits_and_disturbs_nobody() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("c"));
    let hosts = site.init(2);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let file = site.file(hosts[0]);
    let [neighbours, own] = [4, 5].map(|at| fs::read_to_string(site.file(hosts[at])).unwrap());
    let tokens = |text: &str| text.lines().find(|line| line.trim_start().starts_with("tokens:")).unwrap().to_owned();
    let before = ring(&site, hosts[0]);
    run(&site.file(hosts[5]), "admin leadership off", 0);
    site.running[5].0.kill();
    until("the node is down", || site.status(hosts[4]).iter().any(|member| member["up"] == false));
    let written = under_load(site.client(hosts[4]), |_| {
        fs::write(site.file(hosts[5]), own.replace(&tokens(&own), &tokens(&neighbours))).unwrap();
        let mut node = site.start_node(hosts[5]);
        let code = node.wait(TIMEOUT).and_then(|status| status.code());
        assert!(code == Some(1) && node.log().contains("this node is a duplicate"), "{code:?}: {}", node.log());
        fs::write(site.file(hosts[5]), &own).unwrap();
        site.running[5].0 = site.start_node(hosts[5]);
        assert_eq!(run(&file, "admin check --wait", 0), HEALTHY);
    });
    assert_eq!(ring(&site, hosts[0]), before);
    assert_has(&mut site.client(hosts[5]), written);
}

#[test]
fn a_new_host_with_a_wrong_certificate_waits_and_the_wrong_host_is_not_replaced() {
    let root = tempfile::tempdir().unwrap();
    let (mut site, other, new) = (Site::new(root.path().join("c")), Site::new(root.path().join("d")), Host::fresh());
    let hosts = site.init(1);
    let Some(()) = site.start_healthy(&hosts) else { return };
    site.init_with(&format!("dc/r0={}", new.0), 0);
    other.init_with(&format!("--tls dc/r0={}", new.0), 0);
    let own = ["ca.crt", "node.crt", "node.key"].map(|name| {
        let file = site.file(new).with_file_name(name);
        let text = fs::read(&file).unwrap();
        fs::copy(other.file(new).with_file_name(name), &file).unwrap();
        (file, text)
    });
    site.start(&[new]);
    let log = |site: &Site| site.running[3].0.log();
    until("its links fail", || log(&site).contains("is unreachable: the certificate is not signed"));
    assert!(!holds_within(Duration::from_secs(5), || log(&site).contains("JOINING -> NORMAL")));
    own.into_iter().for_each(|(file, text)| fs::write(file, text).unwrap());
    until("the node joins with its corrected files", || log(&site).contains("JOINING -> NORMAL"));
    run(&site.file(new), "admin check --wait", 0);

    drop(site.take(hosts[2]));
    until("the node is down", || site.status(hosts[1]).iter().any(|member| member["up"] == false));
    let line = format!("--replace {}={}", hosts[1].0, Host::fresh().0);
    assert!(site.init_with(&line, 1).contains(&format!("{} is up and {} is down", hosts[1].0, hosts[2].0)));
    site.init_with(&format!("{line} --force"), 0);
}

#[test]
fn a_decommission_goes_on_with_a_node_that_has_left_already() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("c"));
    let hosts = site.init(2);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let file = site.file(hosts[0]);
    run(&site.file(hosts[1]), "admin leave --wait", 0);
    for _ in 0..2 {
        run(&file, &format!("admin decommission {},{}", hosts[1].0, hosts[3].0), 0);
    }
    let mut gone = site.take(hosts[1]);
    assert!(gone.0.ended().is_some());
    let rebooted = site.start_node(hosts[1]);
    until("the host learns that it is out", || rebooted.log().contains("an operator has removed this node"));
    assert_eq!(site.status(hosts[0]).len(), 4);
}

#[test]
fn a_reimaged_host_rejoins_with_its_old_files() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("c"));
    let first = site.init(1);
    let Some(()) = site.start_healthy(&first) else { return };
    let file = site.file(first[0]);
    let later = site.init(1);
    site.start(&later);
    run(&file, "admin rebalance --apply", 0);
    assert!(fs::read_to_string(site.file(later[2])).unwrap().contains("join_after"));
    relocate(&site, later[2], 1_000_000_000);
    // The first token of one node is now that of its neighbour.
    relocate(&site, first[2], 1 << 31);
    let before = ring(&site, first[0]);
    let written = under_load(site.client(first[0]), |_| {
        for host in [later[2], first[2]] {
            run(&site.file(host), "admin leadership off", 0);
            reimage(&mut site, host);
            site.start(&[host]);
            run(&site.file(host), "admin check --wait", 0);
            assert_eq!((ring(&site, host), ring(&site, first[0])), (before.clone(), before.clone()));
        }
    });
    restart_all(&mut site);
    assert!(run(&file, "admin check --wait", 0).contains("6 members, 0 problems"));
    assert!(first.iter().chain(&later).all(|host| ring(&site, *host) == before));
    assert_has(&mut site.client(first[2]), written);
}

#[test]
fn a_cluster_shrinks_and_loses_a_rack_by_one_command_each_under_load() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("c"));
    let hosts = site.init(3);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let file = site.file(hosts[0]);
    assert!(run(&file, "admin decommission dc/rak3", 2).contains("has no host"));
    assert!(run(&file, "admin -a 127.0.0.1:99999 check", 2).contains("is not HOST or HOST:PORT"));
    assert!(site.init_with("--remove dc/r2", 1).contains("is still a member"));
    let names = [2, 5, 8].map(|at| hosts[at].0.to_string()).join(",");
    let written =
        under_load(site.client(hosts[0]), |_| _ = run(&site.file(hosts[2]), &format!("admin decommission {names}"), 0));
    assert_balanced(&site.status(hosts[0]), written);
    assert_eq!(run(&file, "admin check", 0), HEALTHY);
    let mut gone = [2, 5, 8].map(|at| site.take(hosts[at]));
    assert!(gone.iter_mut().all(|(node, _)| node.ended().is_some_and(|status| status.success())));

    restart_all(&mut site);
    assert_eq!(run(&file, "admin check --wait", 0), HEALTHY);
    let rebooted = site.start_node(hosts[8]);
    until("the host learns that it is out", || rebooted.log().contains("an operator has removed this node"));
    drop(rebooted);

    let mut client = site.client(hosts[0]);
    assert_has(&mut client, written);
    assert_eq!(client.ask("FLUSHALL"), Value::ok());
    let written = under_load(client, |_| _ = run(&file, "admin decommission dc/r2", 0));
    assert!(run(&file, "admin check", 0).contains("has two racks, so quorum levels fail"));
    assert_eq!(site.status(hosts[0]).len(), 4);
    assert_has(&mut site.client(hosts[3]), written);
    assert!(site.init_with(&format!("--remove {},{},dc/r2", hosts[2].0, hosts[5].0), 0).contains("has 2 racks"));
}

#[test]
fn a_range_goes_to_no_datastore_without_room_for_it() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("c"));
    let hosts = site.init(2);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let file = site.file(hosts[0]);
    let mut client = site.client(hosts[0]);
    (0..400).for_each(|number| {
        assert_eq!(client.call([&b"SET"[..], format!("k{number}").as_bytes(), &[7; 50_000]]), Value::ok());
    });
    let limit = |site: &Site, at: usize, size: &str| {
        let mut datastore = site.running[at].1.client();
        datastore.call(["AUTH", &site.read("password")]);
        assert_eq!(datastore.call(["CONFIG", "SET", "maxmemory", size]), Value::ok());
    };
    [2, 4].into_iter().for_each(|at| limit(&site, at, "18mb"));
    for line in ["admin leave --wait".to_owned(), format!("admin decommission {}", hosts[3].0)] {
        assert!(
            run(&site.file(hosts[3]), &line, 1).contains(&format!("the datastore of {}:8101 would need", hosts[2].0))
        );
    }
    limit(&site, 2, "0");
    run(&site.file(hosts[3]), "admin leave --wait", 0);
    assert!(run(&site.file(hosts[3]), "admin state", 0).contains("LEFT"));
    drop(site.take(hosts[3]));
    run(&file, "admin check --wait", 0);

    drop(site.take(hosts[5]));
    until("the node is down", || site.status(hosts[0]).iter().any(|member| member["up"] == false));
    let line = format!("admin remove {}", hosts[5].0);
    assert!(run(&file, &line, 1).contains(&format!("nothing was changed: the datastore of {}:8101", hosts[4].0)));
    run(&file, &format!("{line} --force"), 0);
}

#[test]
fn a_node_that_leaves_drains_its_clients_first() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("c"));
    let hosts = site.init(2);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let file = site.file(hosts[5]);
    let mut client = site.client(hosts[5]);
    run(&file, "admin config drain_seconds 2", 0);
    let began = std::time::Instant::now();
    run(&file, "admin leave now", 0);
    run(&file, "admin readyz", 1);
    let mut count = 0;
    while let Ok(reply) = client.try_send(b"INCR k\r\n").and_then(|()| client.try_reply()) {
        count += 1;
        assert_eq!(reply, Value::Integer(count));
    }
    assert!(began.elapsed() >= Duration::from_secs(2));
    until("it has left", || ring(&site, hosts[0]).len() == 5);
    assert_eq!(site.client(hosts[0]).ask("INCR k"), Value::Integer(count + 1));
}
