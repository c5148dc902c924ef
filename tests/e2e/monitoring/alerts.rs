//! Each fault must raise its alert in a real Prometheus, and name the right node. `rules_test.yml` checks the alerts' times.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynomite_tests::address::Host;
use dynomite_tests::site::{command, run};
use dynomite_tests::until::holds_within;
use dynomite_tests::{Cluster, Datastore, SetOnDrop, Shape, Value, need, until};

use super::{Prometheus, monitoring, node_with_expiring_certificate, queries};

const PATIENCE: Duration = Duration::from_secs(60);

/// Starts a Prometheus whose rules have seconds instead of minutes.
fn watch(hosts: impl Iterator<Item = Host>) -> Option<Prometheus> {
    let rules = fs::read_to_string(monitoring("rules.yml")).unwrap();
    let shorten = |line: &str| match line.split_once("for: ") {
        Some((indent, _)) if indent.trim().is_empty() => format!("{indent}for: 1s\n"),
        _ => line.replace("[2m]", "[8s]").replace("_seconds) > 30", "_seconds) > 3") + "\n",
    };
    Some(Prometheus::start(
        &need("prometheus")?,
        &hosts.collect::<Vec<_>>(),
        &rules.lines().map(shorten).collect::<String>(),
    ))
}

impl Prometheus {
    fn labels(&self, query: &str, label: &str) -> BTreeSet<String> {
        let results = self.ask("/api/v1/query", query)["result"].as_array().unwrap().clone();
        results.iter().map(|series| series["metric"][label].as_str().unwrap_or_default().to_owned()).collect()
    }

    /// Waits until an alert fires for exactly these values of a label.
    #[track_caller]
    fn until_firing(&self, alert: &str, label: &str, wanted: &[impl ToString]) {
        let firing = || self.labels(&format!("ALERTS{{alertname=\"{alert}\",alertstate=\"firing\"}}"), label);
        let wanted: BTreeSet<String> = wanted.iter().map(ToString::to_string).collect();
        assert!(
            holds_within(PATIENCE, || firing() == wanted),
            "{alert} fires for {:?} instead of {wanted:?}",
            firing()
        );
    }
}

fn quorum() -> Shape {
    Shape::log(1, 3, 1).line("read_consistency: dc_quorum").line("write_consistency: dc_quorum")
}

#[test]
fn a_datastore_that_stalls_is_named_by_the_dashboard_an_alert_the_check_and_the_slow_log() {
    let Some(cluster) = Cluster::start(quorum()) else { return };
    let Some(prometheus) = watch(cluster.members.iter().map(|member| member.place.host)) else { return };
    let leader = cluster.until_led();
    let (slow, is_over) = (&cluster.members[leader], AtomicBool::new(false));
    let (datastore, mut clients) =
        (slow.datastore.as_ref().unwrap(), [leader, (leader + 1) % 3].map(|at| cluster.client(at)));
    std::thread::scope(|scope| {
        let _stop = SetOnDrop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                datastore.pause();
                std::thread::sleep(Duration::from_millis(300));
                datastore.resume();
                std::thread::sleep(Duration::from_millis(100));
            }
        });
        for (client, key) in clients.iter_mut().zip(["a", "b"]) {
            let is_over = &is_over;
            scope.spawn(move || {
                for count in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    assert_eq!(client.ask(&format!("INCR {key}")), Value::Integer(count));
                    std::thread::sleep(Duration::from_millis(5));
                }
            });
        }
        prometheus.until_firing("DynomiteDatastoreSlow", "instance", &[slow.node.stats_address()]);
        let mut panels = Vec::new();
        queries(&serde_json::from_str(&fs::read_to_string(monitoring("grafana.json")).unwrap()).unwrap(), &mut panels);
        let waiting = panels.iter().find(|query| query.contains("datastore|disk")).unwrap();
        let waiting = waiting.replace("$__rate_interval", "5s").replace("$job", "dynomite").replace("$instance", ".*");
        let highest = ["instance", "stage"].map(|label| prometheus.labels(&format!("topk(1, {waiting})"), label));
        assert_eq!(highest, [slow.node.stats_address().to_string(), "datastore".to_owned()].map(|one| [one].into()));

        let file = slow.node.write_configuration();
        let line = format!("PROBLEM  {}: its datastore is slow", slow.node.peer_address());
        until(&line, || {
            String::from_utf8_lossy(&command(&file, "admin check").output().unwrap().stdout).contains(&line)
        });
        for (at, stage) in [(leader, "datastore"), ((leader + 1) % 3, "leader")] {
            let log = cluster.members[at].node.get("/v1/slow-log");
            assert!(log.contains(&format!("\"slowest_stage\":\"{stage}\"")), "{log}");
        }
    });
    prometheus.until_firing("DynomiteDatastoreSlow", "instance", &[""; 0]);
}

#[test]
fn a_full_datastore_and_a_certificate_that_expires_raise_their_alerts() {
    let directory = tempfile::tempdir().unwrap();
    let Some(cluster) = Cluster::start(quorum()) else { return };
    let Some(lone) = node_with_expiring_certificate(directory.path()) else { return };
    let Some(prometheus) = watch(cluster.members.iter().map(|member| member.place.host).chain([lone.settings.host]))
    else {
        return;
    };
    cluster.until_led();
    prometheus.until_firing("DynomiteCertificateExpires", "instance", &[lone.stats_address()]);

    assert_eq!(cluster.client(0).ask("SETRANGE large 8000000 x"), Value::Integer(8_000_001));
    cluster.until_equal();
    let (full, file) = (&cluster.members[1].node, cluster.members[1].node.write_configuration());
    let used =
        serde_json::from_str::<serde_json::Value>(&run(&file, "admin datastore --json", 0)).unwrap()["memory_bytes"]
            .as_u64();
    let limit = format!("CONFIG SET maxmemory {}", used.unwrap() * 100 / 95);
    assert_eq!(cluster.datastores()[1].ask(&limit), Value::ok());
    assert_eq!(cluster.datastores()[2].ask(&format!("{limit} maxmemory-policy allkeys-lru")), Value::ok());
    prometheus.until_firing("DynomiteDatastoreMemory", "instance", &[full.stats_address()]);
    prometheus.until_firing("DynomiteCheckFails", "node", &[full.peer_address(), lone.peer_address()]);
}

#[test]
fn a_long_outage_raises_the_alerts_for_lag_room_overflow_and_doubt() {
    let directory = tempfile::tempdir().unwrap();
    let shape = quorum().line(&format!("state_directory: {}", directory.path().display()));
    let Some(mut cluster) = Cluster::start(shape.line("log_bytes_max: 1mb").line("log_disk_bytes_max: 8mb")) else {
        return;
    };
    let Some(prometheus) = watch(cluster.members.iter().map(|member| member.place.host)) else { return };
    let leader = cluster.until_led();
    let (follower, absent) = ((leader + 1) % 3, (leader + 2) % 3);
    let (mut client, file) = (cluster.client(leader), cluster.members[leader].node.write_configuration());
    assert_eq!(client.ask("SET first 1"), Value::ok());
    cluster.until_equal();
    cluster.members[absent].node.kill();
    let survivors = [leader, follower].map(|at| cluster.members[at].node.stats_address());
    let mut write = |kilobytes: usize| {
        (0..kilobytes / 16).for_each(|_| assert_eq!(client.call([&b"SET"[..], b"k", &[b'v'; 16 << 10]]), Value::ok()));
    };
    write(16);
    prometheus.until_firing("DynomiteReplicaBehind", "peer", &[cluster.members[absent].node.peer_address()]);
    assert!(prometheus.labels("ALERTS{alertname=~\"DynomiteLog(Filling|Overflowed)\"}", "instance").is_empty());
    // The files also hold the heads of their entries.
    let ratio = |at: usize| {
        let metrics = cluster.members[at].node.get("/metrics");
        metrics.lines().find_map(|line| line.strip_prefix("dynomite_log_backlog_ratio ")?.parse::<f64>().ok()).unwrap()
    };
    until("the logs are nearly full", || {
        write(64);
        ratio(leader).max(ratio(follower)) >= 0.82
    });
    prometheus.until_firing("DynomiteLogFilling", "instance", &survivors);
    assert!(prometheus.labels("ALERTS{alertname=\"DynomiteLogOverflowed\"}", "instance").is_empty());
    assert!(run(&file, "admin check", 1).contains("the entries that another replica lacks fill"));
    write(3000);
    prometheus.until_firing("DynomiteLogOverflowed", "instance", &survivors);
    assert!(run(&file, "admin check", 1).contains("its log has overflowed"));

    // The returning replica learns which keys it lacks, and no datastore gives it their values.
    let others = |cluster: &Cluster, change: fn(&Datastore)| {
        [leader, follower].into_iter().for_each(|at| change(cluster.members[at].datastore.as_ref().unwrap()));
    };
    others(&cluster, Datastore::pause);
    cluster.members[absent].node.launch();
    prometheus.until_firing("DynomiteKeysInDoubt", "instance", &[cluster.members[absent].node.stats_address()]);
    others(&cluster, Datastore::resume);
    for alert in ["DynomiteKeysInDoubt", "DynomiteLogOverflowed", "DynomiteLogFilling"] {
        prometheus.until_firing(alert, "instance", &[""; 0]);
    }
    run(&file, "admin check --wait", 0);
}
