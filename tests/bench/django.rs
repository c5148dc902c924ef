//! `bench django`: one client of Django's cache at a node of three racks from `init --workload cache`, with the fast path
//! on and off in turns. The values have 100 bytes to 50 KB, and one request in ten is a write.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use dynomite_tests::need::{target, tools};
use dynomite_tests::until::holds_within;
use dynomite_tests::{Node, TIMEOUT};
use serde_json::{Value, json};

use crate::cluster::quorum::start_from_init;
use crate::{Args, report};

const REQUESTS: usize = 2000;
const COLUMNS: [&str; 4] = ["% of reads by the kernel", "read p50, µs", "read p99, µs", "write p50, µs"];

/// Returns a figure for each of `COLUMNS`.
fn turn(node: &Node, database: u8, round: usize) -> Result<[f64; 4]> {
    let mut command = Command::new(tools().join("apps-python/bin/python"));
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("django_cache.py"));
    command.args([format!("redis://{}/{database}", node.address()), REQUESTS.to_string(), round.to_string()]);
    let before = node.stat("verdicts_routed");
    let output = command.output().context("Django is needed, which `cargo xtask bench django` installs")?;
    ensure!(output.status.success(), "the client has failed: {}", String::from_utf8_lossy(&output.stderr));
    let mut micros: Value = serde_json::from_slice(&output.stdout)?;
    let mut reads: Vec<f64> = serde_json::from_value(micros["reads"].take())?;
    let writes = serde_json::from_value(micros["writes"].take())?;
    reads.sort_by(f64::total_cmp);
    let percent = 100.0 * (node.stat("verdicts_routed") - before) as f64 / reads.len() as f64;
    Ok([percent, reads[reads.len() / 2], reads[reads.len() * 99 / 100], report::median(writes)])
}

/// Returns the median of a column, with its least and its greatest value.
fn cell(turns: &[[f64; 4]], column: usize) -> String {
    let mut values: Vec<f64> = turns.iter().map(|turn| turn[column]).collect();
    values.sort_by(f64::total_cmp);
    let (least, greatest) = (values[0], values[values.len() - 1]);
    format!("{:.0} ({least:.0}–{greatest:.0})", report::median(values))
}

pub fn run(args: &Args) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (nodes, _datastores) = start_from_init(args, directory.path(), &["read_consistency: dc_one"])?;
    let node = &nodes[1];
    ensure!(holds_within(TIMEOUT, || node.stat("route_on") == 1), "the fast path is off: {}", node.get("/v1/kernel"));
    let mut rows = [("on", 0, Vec::new()), ("on", 1, Vec::new()), ("off", 1, Vec::new())];
    for round in 0..args.rounds.map_or(if args.quick { 1 } else { 3 }, usize::from) {
        for step in 0..rows.len() {
            let (mode, database, turns) = &mut rows[(round + step) % rows.len()];
            node.post(&format!("/v1/kernel?mode={mode}"));
            ensure!(node.stat("route_on") == u64::from(*mode == "on"), "the fast path is not {mode}");
            turns.push(turn(node, *database, round)?);
        }
    }
    let mut table = format!("| fast path | database | {} |\n|---|---|---|---|---|---|\n", COLUMNS.join(" | "));
    for (mode, database, turns) in &rows {
        let cells: Vec<String> = (0..COLUMNS.len()).map(|column| cell(turns, column)).collect();
        table += &format!("| {mode} | {database} | {} |\n", cells.join(" | "));
    }
    let numbers = json!({ "columns": COLUMNS, "rows": rows });
    report::write("Django's cache", &table, &numbers, &target().join("bench"), args.save.as_deref())
}
