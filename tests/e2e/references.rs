//! Generates the pages of `docs/reference`, and checks that they are current.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use dynomite_base::stats::metrics::{MetricsFormat, metrics};
use dynomite_base::stats::render::{NodeIdentity, ProcessStats};
use dynomite_base::{Histogram, Registry, Stat};
use dynomite_tests::need::skip;
use dynomite_tests::node::dynomite;
use dynomite_tests::{Client, Cluster, Datastore, Kind, Lan, Node, NodeOptions, Shape, exposition, until};

use crate::manual::file;
use crate::monitoring::node_with_expiring_certificate;

/// Compares a generated page with the file, after writing it if `cargo xtask docs` asks for that.
#[track_caller]
fn check_fresh(page: &str, text: &str) {
    if std::env::var_os("DYNOMITE_DOCS").is_some_and(|wish| wish == "write") {
        fs::write(file(page), text).expect(page);
    }
    assert!(fs::read_to_string(file(page)).expect(page) == text, "{page} is outdated: run `cargo xtask docs`\n{text}");
}

#[test]
fn the_admin_reference_is_fresh() {
    let commands = Command::new(dynomite()).arg("admin").output().expect("the daemon runs");
    let commands = String::from_utf8_lossy(&[commands.stdout, commands.stderr].concat()).into_owned();
    let routes = Node::start(NodeOptions::embedded(Kind::Redis)).get("/help");
    assert!(commands.contains("leave <now|force>") && routes.contains("/v1/leave"), "{commands}\n{routes}");
    let page = format!(
        "# Admin reference\n\n`cargo xtask docs` generates this page. [Administration](../admin.md) explains the use.\n\n\
         ## Commands\n\n```\n{}\n```\n\n## HTTP routes\n\n```\n{}\n```\n",
        commands.trim(),
        routes.trim()
    );
    check_fresh("docs/reference/admin.md", &page);
}

/// A chart can read only files in its own directory, and a link would break in a copy of that.
#[test]
fn the_charts_monitoring_reference_is_fresh() {
    for name in ["rules.yml", "grafana.json"] {
        let text = fs::read_to_string(file(&format!("conf/monitoring/{name}"))).expect(name);
        check_fresh(&format!("packaging/helm/dynomite/files/{name}"), &text);
    }
}

/// Returns the names of the labels of a series, without that of a histogram's buckets.
fn labels(series: &str) -> String {
    let list = series.split_once('{').map_or("", |(_, list)| list);
    let names = list.split("\",").filter_map(|pair| Some(pair.split_once("=\"")?.0));
    names.filter(|name| *name != "le").collect::<Vec<_>>().join(", ")
}

/// Returns a row with the type, the labels and the description of each metric in a scrape whose name has this prefix.
fn describe(scrape: &str, prefix: &str) -> BTreeMap<String, String> {
    let lines: Vec<&str> = scrape.lines().collect();
    let row = |lines: &[&str]| {
        let (name, help) = lines[0].strip_prefix("# HELP ")?.split_once(' ')?;
        let (kind, labels, help) = (lines[1].rsplit(' ').next()?, labels(lines[2]), help.replace('|', "\\|"));
        name.starts_with(prefix).then(|| (name.to_owned(), format!("| `{name}` | {kind} | {labels} | {help} |\n")))
    };
    lines.windows(3).filter_map(row).collect()
}

/// Sends a request again and again until the node has all of these metrics. Returns that scrape.
fn scrape_with(node: &Node, request: &str, names: &[&str]) -> String {
    let (mut client, mut scrape) = (node.client(), String::new());
    until("the node has the metrics", || {
        (0..20).for_each(|_| _ = client.ask(request));
        scrape = node.get("/metrics");
        names.iter().all(|name| scrape.contains(&format!("# HELP dynomite_{name} ")))
    });
    // This checks the format.
    exposition::samples(&scrape);
    scrape
}

/// Scrapes a node with the fast path, the local route and the guard. `None`: this machine cannot run them, which is reported.
fn scrape_with_kernel() -> Option<String> {
    let lan = Lan::new(2)?;
    let (host, netns) = lan.machines()[0].clone();
    let datastore = Datastore::start_at(Kind::Redis, &[], host, Some(netns))?;
    let kernel = "kernel: {mode: auto, local_clients: auto, interface: [eth0]}";
    let node = Node::start(NodeOptions { host, ..NodeOptions::before(&datastore) }.line(kernel));
    if node.stat("route_on") == 0 {
        skip("the fast path is not available");
        return None;
    }
    // The guard sees only packets of other hosts.
    lan.machines()[1].1.within(|| Client::connect(node.address()).ask("PING"));
    Some(scrape_with(&node, "GET key", &["kernel_events_total", "kernel_verdicts_total", "kernel_guard_packets_total"]))
}

#[test]
fn the_metrics_reference_is_fresh() {
    // A metric of the tables appears with its first event.
    let registry = Registry::new(1);
    Stat::ALL.iter().for_each(|stat| registry.worker(0).bump(*stat));
    Histogram::ALL.iter().for_each(|histogram| registry.worker(0).record(*histogram, 1));
    let (identity, process) = (NodeIdentity::default(), ProcessStats::default());
    let mut rows = describe(&metrics(&registry, &identity, &process, &[], MetricsFormat::Text), "");
    // The other metrics exist only in a running node.
    let Some(mut cluster) = Cluster::start(Shape::embedded(1, 2, 1)) else { return };
    rows.extend(describe(&cluster.members[0].node.get("/metrics"), ""));
    cluster.members[1].node.kill();
    let names =
        ["hints_recorded_total", "hints_pending", "client_commands_total", "peers_missed_writes_by_reason_total"];
    let scrape = scrape_with(&cluster.members[0].node, "SET key value", &names);
    for prefix in ["dynomite_hints_", "dynomite_client_commands_", "dynomite_peers_missed_writes_by_"] {
        rows.extend(describe(&scrape, prefix));
    }
    let Some(mut cluster) = Cluster::start(Shape::log(1, 2, 1)) else { return };
    cluster.until_led();
    rows.extend(describe(&cluster.members[0].node.get("/metrics"), "dynomite_log_"));
    cluster.members[1].node.kill();
    let scrape = scrape_with(&cluster.members[0].node, "PING", &["check_findings", "datastore_memory_bytes"]);
    for prefix in ["dynomite_check_", "dynomite_datastore_memory_", "dynomite_datastore_evicts"] {
        rows.extend(describe(&scrape, prefix));
    }
    let directory = tempfile::tempdir().unwrap();
    let Some(node) = node_with_expiring_certificate(directory.path()) else { return };
    rows.extend(describe(&node.get("/metrics"), "dynomite_certificates_"));
    let Some(scrape) = scrape_with_kernel() else { return };
    rows.extend(describe(&scrape, "dynomite_kernel_"));
    let page = format!(
        "# Metrics reference\n\n`cargo xtask docs` generates this page. [Monitoring](../monitoring.md) explains the use.\n\n\
         A few counters of rare events are not listed. `/metrics` describes each of them from its first event on.\n\n\
         | metric | type | labels | meaning |\n|---|---|---|---|\n{}",
        rows.into_values().collect::<String>()
    );
    check_fresh("docs/reference/metrics.md", &page);
}

#[test]
fn the_manual_lists_every_refused_command() {
    use dynomite_protocol::Routing;
    let page = include_str!("../../docs/commands.md");
    let section = page.split("\n## ").find(|part| part.starts_with("Refused commands")).unwrap();
    let items = section.split("\n- ").skip(1).map(|item| item.split(':').next().unwrap().replace("\n  ", " "));
    let mut listed: Vec<String> =
        items.flat_map(|item| item.split(", ").map(str::to_lowercase).collect::<Vec<_>>()).collect();
    let refused =
        dynomite_protocol::resp::commands::COMMANDS.iter().filter(|row| matches!(row.routing, Routing::Refused(_)));
    let mut refused: Vec<&str> = refused.map(|row| row.name).collect();
    listed.sort_unstable();
    refused.sort_unstable();
    assert_eq!(listed, refused);
}
