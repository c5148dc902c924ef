//! conf/monitoring against a live cluster: a real Prometheus scrapes it, and answers every query of the dashboard and the
//! rules.

mod alerts;

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dynomite_tests::address::{Host, STATS_PORT};
use dynomite_tests::process::Process;
use dynomite_tests::{Client, Cluster, Kind, Node, NodeOptions, Shape, Value, need, until};
use serde_json::Value as Json;

fn monitoring(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../conf/monitoring").join(name)
}

/// Starts a single node whose certificate for clients is valid for nine days.
pub fn node_with_expiring_certificate(directory: &Path) -> Option<Node> {
    let words = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 9 -subj /CN=a -keyout key -out crt";
    let issued = Command::new(need("openssl")?).args(words.split(' ')).current_dir(directory).output().unwrap();
    assert!(issued.status.success(), "{issued:?}");
    let (options, path) = (NodeOptions::embedded(Kind::Redis), directory.display());
    let listen = format!("tls_listen: {}", options.host.port(8104));
    let tls = format!("client_tls: {{certificate: {path}/crt, key: {path}/key}}");
    Some(Node::start(options.line(&listen).line(&tls)))
}

/// Runs promtool, which must succeed, and returns what it says.
#[track_caller]
fn promtool(program: &Path, words: &[&str], input: &str) -> String {
    let mut command = Command::new(program);
    command.args(words).current_dir(monitoring("")).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("promtool starts");
    child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("read");
    let output = child.wait_with_output().expect("it ends");
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "promtool {words:?}: {said}");
    said
}

#[test]
fn metrics_and_rules_are_in_order() {
    let Some(program) = need("promtool") else { return };
    promtool(&program, &["check", "rules", "rules.yml"], "");
    promtool(&program, &["test", "rules", "rules_test.yml", "rules_long_test.yml"], "");
    let alone = Node::start(NodeOptions::embedded(Kind::Redis)).get("/metrics");
    assert!(alone.len() < 20_000, "{} bytes\n{alone}", alone.len());
    let Some(cluster) = Cluster::start(Shape::embedded(2, 2, 1)) else { return };
    let idle = cluster.members[0].node.get("/metrics");
    assert!(idle.len() < 20_000, "{} bytes with three peers\n{idle}", idle.len());
    let mut client = cluster.client(0);
    assert_eq!(client.ask("SET k v"), Value::ok());
    client.ask("BLPOP none 0.01");
    let metrics = cluster.members[0].node.get("/metrics");
    let Some(logged) = Cluster::start(Shape::log(1, 2, 1)) else { return };
    logged.until_led();
    assert_eq!(logged.client(0).ask("SET k v"), Value::ok());
    until("a scrape has the last look", || logged.members[0].node.get("/metrics").contains("dynomite_check_healthy"));
    let all = [metrics, logged.members[0].node.get("/metrics")];
    all.iter().for_each(|metrics| assert_eq!(promtool(&program, &["check", "metrics"], metrics), ""));
    let has = |name: &str| all.iter().any(|metrics| metrics.contains(&format!("# TYPE {name} ")));
    for name in documented() {
        let may_be_empty = [MAY_BE_EMPTY, AFTER_EVENTS].concat().iter().any(|start| name.starts_with(start));
        assert!(has(&name) || may_be_empty, "no metric is called {name}");
    }
    // A counter that appears with its first event would hide that one from an alert.
    for file in ["rules.yml", "grafana.json"] {
        for name in names(&fs::read_to_string(monitoring(file)).expect(file)) {
            assert!(has(&name) || MAY_BE_EMPTY.iter().any(|start| name.starts_with(start)), "{file}: {name}");
        }
    }
}

/// The names of metrics in a text.
fn names(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | ':'));
    let is_metric =
        |word: &&str| (word.starts_with("dynomite_") || word.starts_with("process_")) && !word.contains(':');
    let of_histogram = |word: &str| word.trim_end_matches("_bucket").replace("_seconds_sum", "_seconds");
    words.filter(is_metric).map(of_histogram).collect()
}

/// The names of metrics in the documents.
fn documented() -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for entry in fs::read_dir(monitoring("../../docs")).expect("docs") {
        let path = entry.expect("an entry").path();
        if path.extension().is_some_and(|extension| extension == "md") {
            all.extend(names(&fs::read_to_string(path).expect("a document")));
        }
    }
    // Not the names of files.
    all.retain(|name| !name.ends_with('_') && !name.contains(|c: char| c.is_ascii_digit()));
    assert!(all.len() >= 15, "{all:?}");
    all
}

/// Every alert has a runbook, and the documents name no others.
#[test]
fn alerts_have_their_runbooks() {
    let rules = fs::read_to_string(monitoring("rules.yml")).expect("rules.yml");
    let document = fs::read_to_string(monitoring("../../docs/monitoring.md")).expect("docs/monitoring.md");
    let alerts: BTreeSet<&str> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    let runbooks: BTreeSet<&str> = document.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    assert!(alerts.len() >= 10 && alerts == runbooks, "{alerts:?}\n{runbooks:?}");
    for alert in alerts {
        assert!(rules.contains(&format!("docs/monitoring.md#{}\n", alert.to_lowercase())), "{alert}");
    }
}

/// The queries of all panels and variables.
fn queries(value: &Json, found: &mut Vec<String>) {
    match value {
        Json::Object(fields) => {
            found.extend(fields.get("expr").and_then(Json::as_str).map(str::to_owned));
            fields.values().for_each(|value| queries(value, found));
        }
        Json::Array(values) => values.iter().for_each(|value| queries(value, found)),
        _ => {}
    }
}

struct Prometheus {
    host: Host,
    _process: Process,
    _directory: tempfile::TempDir,
}

impl Prometheus {
    /// Scrapes these nodes twice a second.
    fn start(program: &Path, hosts: &[Host], rules: &str) -> Prometheus {
        let directory = tempfile::tempdir().expect("a directory");
        let targets: Vec<String> = hosts.iter().map(|host| format!("\"{}\"", host.port(STATS_PORT))).collect();
        let sample = fs::read_to_string(monitoring("prometheus.yml")).expect("prometheus.yml");
        let conf = sample
            .replace("scrape_interval: 15s", "scrape_interval: 500ms\n  scrape_timeout: 500ms")
            .replace("evaluation_interval: 15s", "evaluation_interval: 500ms")
            .replace("\"127.0.0.1:22222\"", &targets.join(", "));
        assert!(conf.contains("500ms") && conf.contains(&targets[0]), "{conf}");
        let file = directory.path().join("prometheus.yml");
        fs::write(&file, conf).expect("written");
        fs::write(directory.path().join("rules.yml"), rules).expect("written");
        let host = Host::fresh();
        let mut command = Command::new(program);
        command.arg("--config.file").arg(&file).arg("--storage.tsdb.path").arg(directory.path().join("data"));
        command.arg(format!("--web.listen-address={}:{PORT}", host.0)).arg("--log.level=warn");
        let process = Process::start(&command, &directory.path().join("log")).expect("Prometheus starts");
        let prometheus = Prometheus { host, _process: process, _directory: directory };
        until("Prometheus serves", || prometheus.get("/-/ready").is_some_and(|answer| answer.contains(" 200 OK")));
        prometheus
    }

    /// Returns the whole answer; `None`: it does not listen yet.
    fn get(&self, path: &str) -> Option<String> {
        let mut client = Client::try_connect(self.host.port(PORT)).ok()?;
        client.send(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes());
        Some(String::from_utf8_lossy(&client.rest()).into_owned())
    }

    /// Returns the results of a query. Panics if it is invalid.
    #[track_caller]
    fn ask(&self, path: &str, query: &str) -> Json {
        let query: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let answer = self.get(&format!("{path}?query={query}")).expect("it listens");
        let (_, body) = answer.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no answer: {answer}"));
        let body: Json = serde_json::from_str(body).unwrap_or_else(|error| panic!("{error}: {answer}"));
        assert_eq!(body["status"], "success", "{body}");
        body["data"].clone()
    }

    fn has_answer(&self, query: &str) -> bool {
        self.ask("/api/v1/query", query)["result"].as_array().is_some_and(|results| !results.is_empty())
    }
}

/// Documented metrics that appear with the first event.
const AFTER_EVENTS: &[&str] = &[
    "dynomite_admin_refused_total",
    "dynomite_late_replies_total",
    "dynomite_cache_",
    "dynomite_client_memory_",
    "dynomite_hot_keys_",
    "dynomite_keys_",
    "dynomite_heal",
    "dynomite_compare",
    "dynomite_peers_late_writes_total",
    "dynomite_peers_skipped_messages_total",
    "dynomite_peers_replication_lag_seconds_total",
];

const PORT: u16 = 9090;

/// Metrics that stay empty in an idle test: those of the kernel, of hints, and of failures.
const MAY_BE_EMPTY: &[&str] = &[
    "dynomite_kernel_",
    "dynomite_hints_",
    "dynomite_certificates_",
    "dynomite_check_findings",
    "dynomite_peers_missed_writes_by_reason_total",
    "changes(process_start_time_seconds",
];

#[test]
fn a_prometheus_answers_every_query() {
    let Some(program) = need("prometheus") else { return };
    let Some(cluster) = Cluster::start(Shape::embedded(2, 2, 1)) else { return };
    let Some(logged) = Cluster::start(Shape::log(1, 3, 1)) else { return };
    logged.until_led();
    let hosts: Vec<Host> = cluster.members.iter().chain(&logged.members).map(|member| member.place.host).collect();
    let prometheus =
        Prometheus::start(&program, &hosts, &fs::read_to_string(monitoring("rules.yml")).expect("rules.yml"));

    let dashboard = fs::read_to_string(monitoring("grafana.json")).expect("grafana.json");
    let mut all = Vec::new();
    queries(&serde_json::from_str(&dashboard).expect("JSON"), &mut all);
    assert!(all.len() > 30, "{all:?}");
    let mut clients = [cluster.client(0), logged.client(0)];
    for query in all {
        let query = query.replace("$__rate_interval", "5s").replace("$job", "dynomite").replace("$instance", ".*");
        assert!(!query.contains('$'), "{query}");
        if MAY_BE_EMPTY.iter().any(|name| query.contains(name)) {
            prometheus.ask("/api/v1/query", &query);
            continue;
        }
        until(&format!("there is an answer to {query}"), || {
            for line in ["SET k v", "GET k", "LPUSH l a", "BLPOP l 1"] {
                clients.iter_mut().for_each(|client| _ = client.ask(line));
            }
            prometheus.has_answer(&query)
        });
    }
    let rules = prometheus.ask("/api/v1/rules", "");
    let groups = rules["groups"].as_array().expect("groups");
    for rule in groups.iter().flat_map(|group| group["rules"].as_array().expect("rules")) {
        assert_eq!(rule["health"], "ok", "{rule}");
        // On a busy machine one may be about to fire, but none may.
        assert!(rule["state"] != "firing", "{rule}");
    }
}
