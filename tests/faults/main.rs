//! The fault suite: real nodes and real datastores under faults, with recorded client histories.
//!
//! `suite` takes a row of `scenarios` or a `random` one, and `record` plays it in a `sandbox`. The result is a
//! `history`, in which `check` finds anomalies. `known` says which of them are expected.
//!
//! `cargo xtask faults` and `cargo xtask upgrade` run the suite as root. A seed repeats the schedule, but not the
//! timing of the processes. A run with anomalies leaves `history.jsonl`, configurations and logs in
//! `target/faults/NAME`. The daemon of `--previous` is the last release. Both daemons must be the programs themselves,
//! not scripts that start them.
//!
//! `--store memcached` chooses the scenarios of memcached, also for `--random`.
//!
//! The column `lost` counts the missing writes that were acknowledged, or that a linearizable reply has shown.

mod check;
mod disk;
mod history;
mod host;
mod known;
mod memcache;
mod network;
mod process;
mod random;
mod record;
mod resp;
mod ring;
mod sandbox;
mod scenario;
mod scenarios;
mod store;
mod suite;
mod table;
mod workload;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::Parser;

const USAGE: &str = "cargo xtask faults [OPTIONS] [NAMES]...
       cargo xtask upgrade [OPTIONS] [NAMES]...
       cargo xtask faults check HISTORY";

#[derive(Parser)]
#[command(name = "faults", about = "Runs clusters under faults and checks what their clients saw")]
enum Task {
    /// Run scenarios
    #[command(override_usage = USAGE)]
    Run(suite::Args),
    /// Check a saved history again, and print all of its anomalies
    Check { history: PathBuf },
    #[command(hide = true)]
    Record(suite::RecordArgs),
}

fn main() -> ExitCode {
    let result = match Task::parse() {
        Task::Run(args) => suite::run(args),
        Task::Check { history } => check_saved(&history),
        Task::Record(args) => suite::record(args),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn check_saved(path: &Path) -> Result<()> {
    let report = check::check(&history::History::load(path)?);
    let verdict = if report.findings.is_empty() { "ok" } else { "FAILED" };
    let findings = report.findings.iter().map(|finding| format!("{:?}: {}", finding.anomaly, finding.text));
    let mut lines = findings.chain([table::header(), table::row("saved", &report, None, verdict)]);
    match lines.try_for_each(|line| writeln!(io::stdout(), "{line}")) {
        // The reader, such as `head`, has seen enough.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
        written => written?,
    }
    ensure!(report.findings.is_empty(), "the history has anomalies");
    Ok(())
}
