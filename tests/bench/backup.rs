//! `bench backup`: imports a Redis into a cluster, backs that up, and restores the backup into a new cluster. Measures the time of
//! each command, and the peak memory of its processes.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dynomite_tests::process::Process;
use dynomite_tests::site::{self, Site};
use dynomite_tests::{Datastore, Host, Value, until};
use serde_json::json;

use crate::{Args, machine, report};

const VALUE_BYTES: usize = 100;
const BATCH: usize = 1000;
const SAMPLE_PERIOD: Duration = Duration::from_millis(20);

pub fn run(args: &Args) -> Result<()> {
    let keys = args.keys.map_or(if args.quick { 20_000 } else { 1_000_000 }, usize::from);
    let root = tempfile::tempdir()?;
    let backup = root.path().join("backup");
    let mut rows = Vec::new();
    {
        let (source, (site, host)) = (filled(keys)?, start(&root.path().join("first"))?);
        rows.push(measure(&site.file(host), &format!("import redis://{} --once", source.address()))?);
        until_complete(&site, host, keys);
        rows.push(measure(&site.file(host), &format!("backup {}", backup.display()))?);
    }
    let (site, host) = start(&root.path().join("second"))?;
    rows.push(measure(&site.file(host), &format!("restore {} --yes", backup.display()))?);
    until_complete(&site, host, keys);

    let mut text = format!(
        "{}; {keys} keys with {VALUE_BYTES} random bytes. Every rack has all keys in the end.\n\n\
         | command | seconds | peak memory, MB |\n|---|---|---|\n",
        machine::describe()
    );
    text.extend(
        rows.iter().map(|(name, seconds, bytes)| format!("| {name} | {seconds:.1} | {} |\n", bytes / 1_000_000)),
    );
    let row = |(name, seconds, bytes): &_| json!({ "command": name, "seconds": seconds, "peak_bytes": bytes });
    let numbers = json!({ "keys": keys, "commands": rows.iter().map(row).collect::<Vec<_>>() });
    let directory = dynomite_tests::need::target().join("bench");
    report::write("Import, backup and restore", &text, &numbers, &directory, args.save.as_deref())
}

fn filled(keys: usize) -> Result<Datastore> {
    let source = Datastore::redis().context("Redis is needed")?;
    let (mut client, mut value) = (source.client(), [0; VALUE_BYTES]);
    for first in (0..keys).step_by(BATCH) {
        let mut words = vec![b"MSET".to_vec()];
        for number in first..keys.min(first + BATCH) {
            fastrand::fill(&mut value);
            words.extend([format!("key{number}").into_bytes(), value.to_vec()]);
        }
        ensure!(client.call(words) == Value::ok(), "the source refuses its keys");
    }
    Ok(source)
}

/// Returns a healthy cluster, and one of its hosts.
fn start(directory: &Path) -> Result<(Site, Host)> {
    let mut site = Site::new(directory.to_owned());
    let hosts = site.init(2);
    site.start(&hosts).context("Redis is needed")?;
    site::run(&site.file(hosts[0]), "admin check --wait", 0);
    Ok((site, hosts[0]))
}

fn until_complete(site: &Site, host: Host, keys: usize) {
    site::run(&site.file(host), "admin check --wait", 0);
    let stored = || site.status(host).iter().filter_map(|member| member["keys"].as_u64()).sum::<u64>();
    until("every rack has all keys", || stored() == 3 * keys as u64);
}

/// Runs a command. Returns its name, its seconds, and the most bytes that it and its children had in memory.
fn measure(file: &Path, line: &str) -> Result<(String, f64, u64)> {
    let (start, mut peak) = (Instant::now(), 0);
    let mut process = Process::start(&site::command(file, line), &file.with_file_name("command.log"))?;
    while process.ended().is_none() {
        peak = peak.max(resident(&process.pid().to_string()));
        std::thread::sleep(SAMPLE_PERIOD);
    }
    ensure!(process.ended().is_some_and(|status| status.success()), "{line}: {}", process.log());
    Ok((line.split(' ').next().unwrap_or_default().to_owned(), start.elapsed().as_secs_f64(), peak))
}

/// Returns the resident bytes of a process and its descendants. One that has ended has none.
fn resident(pid: &str) -> u64 {
    let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let kilobytes =
        read("status").lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next()?.parse().ok());
    1024 * kilobytes.unwrap_or(0) + read(&format!("task/{pid}/children")).split_whitespace().map(resident).sum::<u64>()
}
