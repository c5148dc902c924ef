//! `dynomite admin rebalance`.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;

use dynomite_tests::address::{Host, STATS_PORT};
use dynomite_tests::site::Site;
use dynomite_tests::{Value, until};

use super::load::{assert_balanced, assert_has, under_load};
use super::{command, run};

#[test]
fn a_killed_rebalance_goes_on_under_load_and_no_file_is_edited_for_a_restart() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("cluster"));
    let hosts = site.init(2);
    for path in hosts.iter().flat_map(|host| [site.file(*host), site.file(*host).with_file_name("seeds")]) {
        fs::write(&path, fs::read_to_string(&path).unwrap().replace("2147483648", "3000000000")).unwrap();
    }
    let Some(()) = site.start_healthy(&hosts) else { return };
    let file = site.file(hosts[0]);
    let plan = run(&file, "admin rebalance", 0);
    let range = format!("2147483649..3000000000 goes from {}:8101 to {}:8101, about 0 keys", hosts[1].0, hosts[0].0);
    assert!(plan.contains(&range) && plan.contains("The plan has 3 moves"), "{plan}");
    assert!(run(&file, "admin check --apply", 2).contains("--apply is for 'rebalance'"));

    let written = under_load(site.client(hosts[1]), |_| {
        let mut first =
            command(&file, "admin rebalance --apply").stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let has_moved =
            BufReader::new(first.stdout.take().unwrap()).lines().any(|line| line.unwrap().ends_with("has moved"));
        first.kill().unwrap();
        first.wait().unwrap();
        assert!(has_moved);
        let rest = run(&site.file(hosts[5]), "admin rebalance --apply", 0);
        assert!(rest.contains("The cluster is balanced") && !rest.contains("dc/r0"), "{rest}");
    });
    let has_log = |site: &Site| site.status(hosts[0]).iter().all(|member| member["log"]["enabled"] == true);
    until("the cluster returns to the log", || has_log(&site));
    assert_balanced(&site.status(hosts[0]), written);

    // Each node must know the ring by itself, because it may serve before another one has replied.
    let datastores: Vec<_> = site.running.drain(..).map(|(_, datastore)| datastore).collect();
    let _first = site.start_node(hosts[3]);
    let ring = || command(&site.file(hosts[3]), "admin ring").output().unwrap().stdout;
    until("the node shows its ring", || !ring().is_empty());
    assert_eq!(String::from_utf8(ring()).unwrap().matches("2147483648").count(), 3);
    let _others = [0, 1, 2, 4, 5].map(|at| site.start_node(hosts[at]));
    run(&file, "admin check --wait", 0);
    assert!(has_log(&site) && run(&file, "admin rebalance", 0).contains("no node moves"));
    assert_has(&mut site.client(hosts[4]), written);

    run(
        Path::new("unused"),
        &format!("init {}/cluster --from {}", root.path().display(), hosts[0].port(STATS_PORT)),
        0,
    );
    assert_eq!(fs::read_to_string(file.with_file_name("seeds")).unwrap().matches(":2147483648\n").count(), 3);
    drop(datastores);
}

#[test]
fn requests_with_two_keys_work_again_after_a_cluster_has_grown_and_shrunk_back() {
    let root = tempfile::tempdir().unwrap();
    let (mut site, new) = (Site::new(root.path().join("cluster")), Host::fresh());
    let hosts = site.init(1);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let file = site.file(hosts[0]);
    let failures = |site: &Site, host: Host| {
        let mut client = site.client(host);
        let fails = |number: &usize| {
            assert_eq!(client.ask(&format!("SET from{number} a")).text(), "OK");
            let reply = client.ask(&format!("RENAMENX from{number} to{number}"));
            assert_eq!(client.ask(&format!("DEL from{number} to{number}")), Value::Integer(1));
            reply != Value::Integer(1)
        };
        (0..30).filter(fails).count()
    };
    let written = under_load(site.client(hosts[1]), |_| {
        site.init_with(&format!("dc/r0={}", new.0), 0);
        site.start(&[new]);
        run(&site.file(new), "admin check --wait", 0);
        assert!(failures(&site, hosts[2]) > 0);
        run(&file, &format!("admin decommission {}", new.0), 0);
        assert_eq!([0, 1, 2].map(|at| failures(&site, hosts[at])), [0; 3]);
    });
    for (node, _) in &site.running[..3] {
        assert_eq!(node.log().matches("2 shards with the same owners are merged").count(), 1, "{}", node.log());
    }
    for host in hosts {
        assert_has(&mut site.client(host), written);
    }
}

#[test]
fn a_crash_of_everything_after_each_rack_has_shrunk_loses_no_key() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("cluster"));
    let hosts = site.init(2);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let (file, password) = (site.file(hosts[0]), site.read("password"));
    for (_, datastore) in &site.running {
        datastore.client().logged_in(Some(&password)).save();
    }
    let written = under_load(site.client(hosts[0]), |_| {
        run(&file, &format!("admin decommission {},{},{}", hosts[1].0, hosts[3].0, hosts[5].0), 0);
    });
    // Dropping a node kills it.
    let mut datastores: Vec<_> = site.running.drain(..).map(|(_, datastore)| datastore).step_by(2).collect();
    for datastore in &mut datastores {
        datastore.restart();
    }
    for datastore in datastores {
        site.running.push((site.start_node(datastore.host), datastore));
    }
    let said = run(&file, "admin check --wait", 0);
    assert_has(&mut site.client(hosts[2]), written);
    // The saves are from before the merge.
    assert!(said.contains("each rack has one node, but the log has 2 shards"), "{said}");
    run(&file, "admin rebalance --apply", 0);
    assert!(!run(&file, "admin check --wait", 0).contains("shards"));
}
