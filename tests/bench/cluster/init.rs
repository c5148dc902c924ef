//! Asks `dynomite init` for the options of a cluster, so that the benchmarks measure what users get.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use dynomite_tests::Host;
use dynomite_tests::node::dynomite;

use crate::Args;
use crate::places::absolute;

/// The beginnings of the options that say where a node is. The harness writes those itself.
const OF_PLACE: [&str; 8] =
    ["sentinel_listen:", "datacenter:", "rack:", "tokens:", "listen:", "stats_listen:", "servers:", "dyn_"];
/// The benchmarks use the stats ports without a token.
const OF_TOKEN: [&str; 1] = ["admin_token_file:"];
/// The defaults that the harness would change.
const DEFAULTS: [&str; 2] = ["kernel: {mode: auto}", "prefer_unix_socket: true"];

/// Returns the lines for every node of three racks. Their state is below `directory`.
pub fn options(args: &Args, directory: &Path) -> Result<Vec<String>> {
    let (hosts, directory) = ([(); 3].map(|()| Host::fresh().0.to_string()), directory.join("bench"));
    let racks = hosts.iter().enumerate().map(|(rack, host)| format!("dc/rack{rack}={host}"));
    let program = args.dynomite.as_deref().map_or_else(dynomite, absolute);
    let output =
        Command::new(program).arg("init").arg(&directory).args(["--no-tls", "--no-password"]).args(racks).output()?;
    ensure!(output.status.success(), "init fails: {}", String::from_utf8_lossy(&output.stderr));
    let text = fs::read_to_string(directory.join(&hosts[0]).join("dynomite.yml"))?;
    let lines = text.lines().filter_map(|line| line.strip_prefix("  "));
    let lines = lines.filter(|line| !OF_PLACE.iter().chain(&OF_TOKEN).any(|start| line.starts_with(start)));
    Ok(lines.chain(DEFAULTS).map(String::from).collect())
}
