//! `bench absence`: a replica of a cluster with the log is down while clients write. Measures what the others keep for it, how long
//! it needs to catch up, and the longest wait of their clients. `--conf "log_bytes_max: N"` decides whether it is rebuilt.

pub mod cut;
pub mod rebuild;

use std::time::Duration;

use anyhow::{Result, ensure};
use dynomite_tests::cluster::Shape;
use dynomite_tests::{Node, until};
use serde_json::json;

use crate::network::figures;
use crate::outage::{Scene, differing};
use crate::{Args, machine, report};

const PATIENCE: Duration = Duration::from_secs(600);

pub fn run(args: &Args) -> Result<()> {
    machine::raise_open_files()?;
    let away = Duration::from_secs_f64(args.seconds.unwrap_or(if args.quick { 5.0 } else { 60.0 }));
    if let Some(cut) = args.cut {
        return cut::run(args, cut, away);
    }
    let directory = tempfile::tempdir()?;
    let shape = Shape::log(1, 3, 1).line(&format!("state_directory: {}", directory.path().display()));
    let mut scene = Scene::start(args, &shape)?;
    let (before, mut kept) = (scene.nodes[0].process().rss(), (0, 0));
    let before_return = |nodes: &[Node]| kept = (nodes[0].process().rss(), figure(&nodes[0], "bytes"));
    let is_current = |node: &Node| figure(node, "ready") == 1 && figure(node, "keys_in_doubt") == 0;
    let outage = scene.run(away, PATIENCE, before_return, |nodes| is_current(&nodes[2]))?;
    let Scene { nodes, datastores } = &scene;
    until("every replica has applied the log", || nodes.iter().all(has_no_lag));
    let differing = differing(&datastores[0], &datastores[2]);
    ensure!(differing == 0, "{differing} keys differ in the end");

    let megabytes = |bytes: u64| bytes as f64 / 1e6;
    let (grown, logged) = (megabytes(kept.0.saturating_sub(before) as u64), megabytes(kept.1));
    let (dropped, copied) = (figure(&nodes[0], "entries_overflowed"), figure(&nodes[2], "keys_copied"));
    let seconds = outage.caught_up_in.as_secs_f64();
    let text = format!(
        "{}\nDown for {} s: another node has grown by {grown:.0} MB for a log of {logged:.0} MB, and has dropped {dropped} entries. \
         The replica was ready {seconds:.1} s after its start, and has copied {copied} keys. All keys are equal.\n",
        outage.table,
        away.as_secs(),
    );
    let numbers = json!({
        "phases": outage.rows,
        "grown_megabytes": grown,
        "log_megabytes": logged,
        "entries_dropped": dropped,
        "keys_copied": copied,
        "ready_seconds": seconds,
    });
    let directory = dynomite_tests::need::target().join("bench");
    report::write("An absence with the log", &text, &numbers, &directory, args.save.as_deref())
}

fn figure(node: &Node, name: &str) -> u64 {
    figures(node, [name])[0]
}

fn has_no_lag(node: &Node) -> bool {
    let metrics = node.get("/metrics");
    let mut lags = metrics.lines().filter(|line| line.starts_with("dynomite_log_lag_entries{"));
    lags.clone().count() == 2 && lags.all(|line| line.ends_with(" 0"))
}
