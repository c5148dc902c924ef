//! The output: a row of figures for each run, and examples of its anomalies.
//!
//! `acknowledged` counts the writes that succeeded, and `unknown` those with an error or a timeout. `Anomaly` defines
//! the next columns. `stale`, `given twice` and `reordered` apply only to one datacenter at a quorum level, which is
//! checked for linearizability. `stale` also applies to several datacenters at `dc_each_safe_quorum`.
//!
//! `stall` is the longest time in which a client got no successful reply while its own node and datastore ran.
//! `settled` is the time from the end of the load until the replicas were equal. These times decide no verdict, because
//! they depend on the machine.

use std::time::Duration;

use crate::check::{Anomaly, Report};

const COUNTED: [(&str, Anomaly); 6] = [
    ("lost", Anomaly::Lost),
    ("duplicated", Anomaly::Duplicated),
    ("stale", Anomaly::Stale),
    ("differing", Anomaly::Differing),
    ("given twice", Anomaly::GivenTwice),
    ("reordered", Anomaly::Reordered),
];
const NAME_WIDTH: usize = 35;
/// The width of a column with a short title.
const COLUMN_WIDTH_MIN: usize = 6;
const EXAMPLES_PER_ANOMALY: usize = 3;

fn titles() -> impl Iterator<Item = &'static str> {
    ["acknowledged", "unknown"].into_iter().chain(COUNTED.map(|(title, _)| title)).chain(["stall", "settled", "time"])
}

fn line(name: &str, cells: impl Iterator<Item = String>, verdict: &str) -> String {
    let widths = titles().map(|title| title.len().max(COLUMN_WIDTH_MIN));
    let cells: String = cells.zip(widths).map(|(cell, width)| format!(" {cell:>width$}")).collect();
    format!("{name:NAME_WIDTH$}{cells}  {verdict}")
}

pub fn header() -> String {
    line("scenario", titles().map(String::from), "verdict")
}

pub fn row(name: &str, report: &Report, time: Option<Duration>, verdict: &str) -> String {
    let seconds = |time: Option<Duration>| time.map_or("-".into(), |time| format!("{:.1} s", time.as_secs_f64()));
    let writes = [report.acknowledged_writes, report.unknown_writes].map(|count| count.to_string());
    let anomalies = COUNTED.map(|(_, anomaly)| report.count(anomaly).to_string());
    let measured = [Some(report.longest_stall), report.converged_after].map(|time| time.map(Duration::from_micros));
    let times = measured.into_iter().chain([time]).map(seconds);
    line(name, writes.into_iter().chain(anomalies).chain(times), verdict)
}

/// Returns the first few findings of each of these anomalies, each after a line break.
pub fn examples(report: &Report, anomalies: impl IntoIterator<Item = Anomaly>) -> String {
    let first = |anomaly| report.findings.iter().filter(move |it| it.anomaly == anomaly).take(EXAMPLES_PER_ANOMALY);
    anomalies.into_iter().flat_map(first).map(|it| format!("\n    {:?}: {}", it.anomaly, it.text)).collect()
}
