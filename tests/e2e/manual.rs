//! Runs the commands of the manual as a reader would, and generates the pages of `docs/reference`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dynomite_base::stats::metrics::{MetricsFormat, metrics};
use dynomite_base::stats::render::{NodeIdentity, ProcessStats};
use dynomite_base::{Histogram, Registry, Stat};
use dynomite_tests::node::dynomite;
use dynomite_tests::process::Process;
use dynomite_tests::{Cluster, Kind, Node, NodeOptions, Shape, need};

fn file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// Returns a page as a script: its `sh` blocks as they are, and its `console` blocks with a check of each output.
fn script(page: &str) -> String {
    let (text, mut script) = (fs::read_to_string(file(page)).expect(page), String::new());
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let Some((indent, language)) = line.split_once("```") else { continue };
        let block = lines.by_ref().take_while(|line| line.trim() != "```");
        let block = block.fold(String::new(), |block, line| block + "\n" + line.strip_prefix(indent).unwrap_or(line));
        match language {
            "sh" => script += &block,
            "console" => {
                for step in block.split("\n$ ").skip(1) {
                    let _ = match step.split_once('\n') {
                        Some((command, output)) => write!(script, "\ndiff <({command}) - <<'END'\n{output}\nEND"),
                        None => write!(script, "\n{step}"),
                    };
                }
            }
            _ => {}
        }
    }
    assert!(script.contains("\ndiff "), "{page} shows no output");
    script
}

/// Runs the pages in one shell. It has a network of its own and no privileges, and its processes end with it.
#[track_caller]
fn follow(preparation: &str, pages: &[&str]) {
    if ["unshare", "ip", "redis-server", "redis-cli", "curl"].iter().any(|program| need(program).is_none()) {
        return;
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    symlink(dynomite(), directory.path().join("dynomite")).expect("a link");
    symlink(file("conf"), directory.path().join("conf")).expect("a link");
    let terminal = r#"PATH=$PWD:$PATH:/usr/sbin; ip link set lo up; redis-cli() { command redis-cli --no-raw "$@"; }"#;
    let steps: String = pages.iter().map(|page| script(page)).collect();
    let mut shell = Command::new("unshare");
    shell.args(["--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc", "bash", "-exc"]);
    shell.arg(format!("cd \"$0\"\n{terminal}\n{preparation}\n{steps}")).arg(directory.path());
    let mut shell = Process::start(&shell, &directory.path().join("log")).expect("unshare starts");
    let status = shell.wait(Duration::from_secs(120));
    assert!(status.is_some_and(|status| status.success()), "{status:?}\n{}", shell.log());
}

#[test]
fn the_session_of_the_readme_works() {
    follow("redis-server --port 22122 --daemonize yes; dynomite -d -o node.log", &["README.md"]);
}

#[test]
fn the_first_cluster_is_built_backed_up_and_restored() {
    follow("", &["docs/first-cluster.md", "docs/backup.md"]);
}

#[test]
fn a_standalone_redis_moves_into_the_first_cluster_and_out_of_it() {
    follow("", &["docs/first-cluster.md", "docs/migrating.md"]);
}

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

/// Adds the type and the description of each metric in a scrape.
fn describe(scrape: &str, rows: &mut BTreeMap<String, String>) {
    let lines: Vec<&str> = scrape.lines().collect();
    for pair in lines.windows(2) {
        let Some((name, help)) = pair[0].strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) else {
            continue;
        };
        let kind = pair[1].rsplit(' ').next().unwrap_or_default();
        rows.insert(name.to_owned(), format!("| `{name}` | {kind} | {} |\n", help.replace('|', "\\|")));
    }
}

#[test]
fn the_metrics_reference_is_fresh() {
    // A metric of the tables appears with its first event.
    let (registry, mut rows) = (Registry::new(1), BTreeMap::new());
    Stat::ALL.iter().for_each(|stat| registry.worker(0).bump(*stat));
    Histogram::ALL.iter().for_each(|histogram| registry.worker(0).record(*histogram, 1));
    let (identity, process) = (NodeIdentity::default(), ProcessStats::default());
    describe(&metrics(&registry, &identity, &process, &[], MetricsFormat::Text, false), &mut rows);
    // The metrics of peers and members exist only in a running cluster.
    let shape = Shape::embedded(1, 2, 1).line("legacy_metrics: false");
    let Some(cluster) = Cluster::start(shape) else { return };
    describe(&cluster.members[0].node.get("/metrics"), &mut rows);
    let Some(cluster) = Cluster::start(Shape::log(1, 2, 1).line("legacy_metrics: false")) else { return };
    cluster.until_led();
    let mut of_log = BTreeMap::new();
    describe(&cluster.members[0].node.get("/metrics"), &mut of_log);
    rows.extend(of_log.into_iter().filter(|(name, _)| name.starts_with("dynomite_log_")));
    let page = format!(
        "# Metrics reference\n\n`cargo xtask docs` generates this page. [Monitoring](../monitoring.md) explains the use.\n\n\
         The fast path, hints and rare events at a peer add further metrics while they apply. `/metrics` describes them.\n\n\
         | metric | type | meaning |\n|---|---|---|\n{}",
        rows.into_values().collect::<String>()
    );
    check_fresh("docs/reference/metrics.md", &page);
}
