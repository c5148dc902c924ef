//! Renders `/metrics`, in Prometheus' text format or as OpenMetrics.
//! Owns: the names of the metrics. `/info` has a name for every number; here, stats that differ in one respect are one
//! metric with a label. Units are seconds, bytes and ratios. A metric without data is left out, so that a scrape of an idle
//! node stays small: `names` has the rules.
//! Knows nothing of: HTTP, clocks, where the sections' numbers come from.

mod names;

use std::collections::HashSet;
use std::fmt::{Display, Write as _};

use self::names::{GAUGES_LATER, GROUPS, HIDDEN, Metric, Visibility};
use super::Registry;
use super::histogram::{Distribution, Histogram, OF_PEERS, Unit};
use super::render::{NodeIdentity, ProcessStats, Section, StatEntry, StatValue};
use super::table::{Stat, StatKind, StatScope};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricsFormat {
    /// Version 0.0.4.
    Text,
    /// Version 1.0.0.
    OpenMetrics,
}

impl MetricsFormat {
    pub fn content_type(self) -> &'static str {
        match self {
            MetricsFormat::Text => "text/plain; version=0.0.4; charset=utf-8",
            MetricsFormat::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// The `/metrics` document.
pub fn metrics(
    registry: &Registry,
    identity: &NodeIdentity,
    process: &ProcessStats,
    sections: &[Section],
    format: MetricsFormat,
) -> String {
    let text = String::with_capacity(32 * 1024);
    let mut out = Exposition { text, format, written: HashSet::new(), is_repeated: false };
    out.head("dynomite_build_info", MetricType::Gauge, "version, datacenter and rack");
    let place = [
        ("version", &identity.version),
        ("host", &identity.host_name),
        ("datacenter", &identity.datacenter),
        ("rack", &identity.rack),
        ("pool", &identity.pool),
        ("datastore", &identity.datastore),
    ];
    out.line("dynomite_build_info", &place.map(|(label, value)| (label, value.as_str())), 1);
    out.process(process);
    let has_peers = sections.iter().any(|section| section.name == "peers" && !section.entries.is_empty());
    let mut current = "";
    for histogram in Histogram::ALL {
        let Some((name, label)) = histogram.row().series else { continue };
        let values = registry.distribution(*histogram);
        // Many nodes never have blocking commands, or peers that keep them waiting.
        if values.count() == 0 && !matches!(label, None | Some((_, "read" | "write"))) {
            continue;
        }
        let full_name = format!("dynomite_{name}");
        if name != current {
            out.head(&full_name, MetricType::Histogram, histogram.row().help);
            current = name;
        }
        out.histogram(&full_name, label.as_slice(), (histogram.row().unit, histogram.row().limits()), &values);
    }
    let is_used = |stat: &Stat| registry.total(*stat) > 0;
    for (shown, metrics) in GROUPS {
        for metric in *metrics {
            let is_shown = match shown {
                Visibility::Always => true,
                Visibility::WithPeers => has_peers,
                Visibility::Later(stats) => {
                    stats.iter().any(is_used) || metric.stats.iter().any(|(stat, _)| is_used(stat))
                }
            };
            if is_shown {
                out.metric(metric, registry);
            }
        }
    }
    let all: Vec<&Metric> = GROUPS.iter().flat_map(|(_, metrics)| *metrics).collect();
    let has_metric = |stat: &Stat| all.iter().any(|metric| metric.stats.iter().any(|(one, _)| one == stat));
    for stat in Stat::ALL.iter().filter(|stat| !HIDDEN.contains(stat) && !has_metric(stat)) {
        let row = stat.row();
        let later = GAUGES_LATER.iter().find(|(gauge, _)| gauge == stat).map(|(_, stats)| stats);
        let is_shown = match later {
            Some(stats) => is_used(stat) || stats.iter().any(is_used),
            None => row.kind == StatKind::Gauge || is_used(stat),
        };
        if is_shown {
            // Without the prefix, `server_eof` would be ambiguous among the metrics of a fleet.
            let scope = if row.scope == StatScope::Server { "datastore_" } else { "" };
            let kind = if row.kind == StatKind::Counter { MetricType::Counter } else { MetricType::Gauge };
            let (name, divisor) = in_base_units(row.name.trim_start_matches("server_"), kind);
            let name = format!("dynomite_{scope}{name}");
            let help = row.help.trim_start_matches("# ").to_owned();
            let convert = |help: String, (unit, base): &(&str, &str)| help.replace(unit, base);
            out.head(&name, kind, &if divisor == 1.0 { help } else { UNIT_WORDS.iter().fold(help, convert) });
            out.line(&name, &[], registry.total(*stat) as f64 / divisor);
        }
    }
    for section in sections {
        out.section(section);
    }
    if format == MetricsFormat::OpenMetrics {
        out.text.push_str("# EOF\n");
    }
    out.text
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MetricType {
    Counter,
    Gauge,
    Histogram,
}

struct Exposition {
    text: String,
    format: MetricsFormat,
    /// The names of the metrics so far.
    written: HashSet<String>,
    /// The current metric was written before, which is a bug. Its samples are left out, so that the scrape stays valid.
    is_repeated: bool,
}

impl Exposition {
    fn head(&mut self, name: &str, kind: MetricType, help: &str) {
        self.is_repeated = !self.written.insert(name.to_owned());
        debug_assert!(!self.is_repeated, "two metrics are called {name}");
        if self.is_repeated {
            return;
        }
        // In OpenMetrics the suffix belongs to the sample, not to the metric.
        let name = match self.format {
            MetricsFormat::OpenMetrics if kind == MetricType::Counter => name.trim_end_matches("_total"),
            _ => name,
        };
        let kind = ["counter", "gauge", "histogram"][kind as usize];
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    fn line(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        if self.is_repeated {
            return;
        }
        self.text.push_str(name);
        let mut before = '{';
        for (label, value) in labels {
            let _ = write!(self.text, "{before}{label}=\"{}\"", label_value(value));
            before = ',';
        }
        let _ = writeln!(self.text, "{} {value}", if before == '{' { "" } else { "}" });
    }

    /// The names that every client library of Prometheus has.
    fn process(&mut self, process: &ProcessStats) {
        let ProcessStats { cpu_seconds, resident_bytes, virtual_bytes, open_files, files_max, .. } = *process;
        let started_at = process.epoch_secs.saturating_sub(process.uptime_secs);
        for (name, kind, help, value) in [
            ("cpu_seconds_total", MetricType::Counter, "CPU time of the process", cpu_seconds),
            ("resident_memory_bytes", MetricType::Gauge, "memory in use", resident_bytes as f64),
            (
                "resident_memory_max_bytes",
                MetricType::Gauge,
                "peak resident memory",
                process.memory_max_kb as f64 * 1024.0,
            ),
            ("virtual_memory_bytes", MetricType::Gauge, "address space", virtual_bytes as f64),
            ("open_fds", MetricType::Gauge, "open files and sockets", open_files as f64),
            ("max_fds", MetricType::Gauge, "the limit of open file descriptors", files_max as f64),
            ("start_time_seconds", MetricType::Gauge, "start time since 1970", started_at as f64),
        ] {
            let name = format!("process_{name}");
            self.head(&name, kind, help);
            self.line(&name, &[], value);
        }
    }

    fn metric(&mut self, metric: &Metric, registry: &Registry) {
        let name = format!("dynomite_{}", metric.name);
        self.head(&name, if name.ends_with("_total") { MetricType::Counter } else { MetricType::Gauge }, metric.help);
        for (stat, value) in metric.stats {
            let labels = [(metric.label, *value)];
            let labels = if metric.label.is_empty() { &[][..] } else { &labels };
            self.line(&name, labels, registry.total(*stat));
        }
    }

    /// `shown`: the limits of the metric, which are some of those by which the values were counted.
    fn histogram(&mut self, name: &str, labels: &[(&str, &str)], (unit, shown): (Unit, &[u64]), values: &Distribution) {
        let scale = if unit == Unit::Microseconds { 1e6 } else { 1.0 };
        let (bucket, mut seen) = (format!("{name}_bucket"), 0);
        for (limit, count) in unit.limits().iter().zip(values.counts) {
            seen += count;
            if shown.contains(limit) {
                let limit = limit_text(*limit as f64 / scale);
                self.line(&bucket, &[labels, &[("le", limit.as_str())]].concat(), seen);
            }
        }
        let all = values.count();
        self.line(&bucket, &[labels, &[("le", "+Inf")]].concat(), all);
        self.line(&format!("{name}_sum"), labels, values.sum as f64 / scale);
        self.line(&format!("{name}_count"), labels, all);
    }

    fn section(&mut self, section: &Section) {
        let mut current = String::new();
        let first = section.entries.first().map(|entry| entry.name);
        for entry in &section.entries {
            let Some(kind) = kind_of(entry) else { continue };
            let (name, help) = entry.group.as_ref().map_or((entry.name, entry.help), |group| (group.name, group.help));
            let (name, divisor) = match entry.value {
                StatValue::Durations(..) => (format!("{name}_seconds"), 1.0),
                StatValue::Text(_) => (format!("{name}_info"), 1.0),
                _ => in_base_units(name, kind),
            };
            let full_name = format!("dynomite_{}_{name}", section.name);
            if current != full_name {
                self.head(&full_name, kind, help);
                current.clone_from(&full_name);
            }
            let mut labels: Vec<(&str, &str)> =
                entry.labels.iter().map(|(label, value)| (*label, value.as_str())).collect();
            // A peer's datacenter and rack are shown once.
            if Some(entry.name) != first {
                let subject = labels.first().map_or("", |(label, _)| label);
                labels.retain(|(label, _)| *label == subject || !super::render::adds_information(subject, label));
            }
            if let Some(group) = &entry.group {
                labels.push((group.label, group.value));
            }
            match &entry.value {
                StatValue::Counter(value) | StatValue::Gauge(value) => {
                    self.line(&full_name, &labels, *value as f64 / divisor);
                }
                StatValue::Durations(_, values) => {
                    self.histogram(&full_name, &labels, (Unit::Microseconds, &OF_PEERS), values);
                }
                StatValue::Text(text) => {
                    labels.push((entry.name, text));
                    self.line(&full_name, &labels, 1);
                }
                StatValue::Detail(_) => {}
            }
        }
    }
}

/// Returns the type of the entry's metric; `None`: it is not shown.
fn kind_of(entry: &StatEntry) -> Option<MetricType> {
    match entry.value {
        // There are dozens of reasons, and most never occur.
        StatValue::Counter(0) if entry.is_rare || entry.labels.iter().any(|(label, _)| *label == "reason") => None,
        StatValue::Counter(_) => Some(MetricType::Counter),
        StatValue::Text(ref text) if text.is_empty() || entry.is_rare => None,
        StatValue::Gauge(_) | StatValue::Text(_) => Some(MetricType::Gauge),
        StatValue::Durations(..) => Some(MetricType::Histogram),
        StatValue::Detail(_) => None,
    }
}

/// The units in descriptions of `/info`, and the words for the base units of `/metrics`.
const UNIT_WORDS: [(&str, &str); 4] =
    [("microseconds", "seconds"), ("milliseconds", "seconds"), ("msec", "seconds"), ("in percent", "as a share")];

/// Returns a metric's name with its unit and suffix, and by what the values of the stat are divided.
fn in_base_units(name: &str, kind: MetricType) -> (String, f64) {
    const UNITS: [(&str, &str, f64); 3] =
        [("_micros", "_seconds", 1e6), ("_percent", "_ratio", 100.0), ("_at", "_timestamp_seconds", 1e3)];
    let suffix = if kind == MetricType::Counter { "_total" } else { "" };
    let converted = UNITS.iter().find_map(|(unit, base, divisor)| Some((name.strip_suffix(unit)?, base, *divisor)));
    match converted {
        Some((stem, base, divisor)) => (format!("{stem}{base}{suffix}"), divisor),
        None => (format!("{name}{suffix}"), 1.0),
    }
}

/// OpenMetrics wants a point in limits, and the same series must have the same labels in both formats.
fn limit_text(limit: f64) -> String {
    let text = limit.to_string();
    if text.contains('.') { text } else { text + ".0" }
}

fn label_value(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::render::tests::identity;

    fn text_of(registry: &Registry, sections: &[Section], format: MetricsFormat) -> String {
        metrics(registry, &identity(), &ProcessStats::default(), sections, format)
    }

    #[track_caller]
    fn has(text: &str, lines: &[&str]) {
        for line in lines {
            assert!(text.lines().any(|have| have == *line), "{line}\nis not in\n{text}");
        }
    }

    #[test]
    fn metrics_have_help_type_and_labels() {
        let registry = Registry::new(1);
        registry.worker(0).add(Stat::read_requests, 7);
        registry.worker(0).set(Stat::server_ejected_at, 1500);
        registry.worker(0).set(Stat::compare_micros, 1_200_345);
        let mut kernel = Section::new("kernel");
        kernel.gauge("load_percent", "of the usual load", 135);
        for (reason, count) in [("not_owner", 3), ("credit", 0)] {
            kernel.counter("passes", "requests passed, by reason", count);
            kernel.labelled("reason", reason);
        }
        kernel.event("flows_adopted", "clients that were taken into the kernel", 2);
        kernel.event("flows_released", "clients that left it", 1);
        kernel.event("flows_torn", "connections reset", 0);
        let text = text_of(&registry, &[kernel], MetricsFormat::Text);
        has(
            &text,
            &[
                "# HELP dynomite_datastore_requests_total requests for the datastore",
                "# TYPE dynomite_datastore_requests_total counter",
                "dynomite_datastore_requests_total{kind=\"read\"} 7",
                "dynomite_datastore_ejected_timestamp_seconds 1.5",
                "dynomite_compare_seconds_total 1.200345",
                "dynomite_kernel_load_ratio 1.35",
                "dynomite_kernel_passes_total{reason=\"not_owner\"} 3",
                "dynomite_kernel_events_total{event=\"flows_adopted\"} 2",
                "dynomite_kernel_events_total{event=\"flows_released\"} 1",
            ],
        );
        assert!(!text.contains("credit") && !text.contains("torn"));
        let mut heads: Vec<&str> = text.lines().filter(|line| line.starts_with("# TYPE")).collect();
        let all = heads.len();
        heads.sort_unstable();
        heads.dedup();
        assert_eq!(heads.len(), all, "a metric is introduced once");
        assert_eq!(text.matches("rackA").count(), 1, "constant labels are told once");
    }

    #[test]
    fn histograms_are_cumulative_and_survive_a_reset() {
        let registry = Registry::new(2);
        registry.worker(0).record(Histogram::latency_read, 60);
        registry.reset_histograms();
        registry.worker(1).record(Histogram::latency_read, 1_000_000);
        registry.worker(1).record(Histogram::latency_read, 1_000_001);
        let lines = [
            "# TYPE dynomite_latency_seconds histogram",
            "dynomite_latency_seconds_bucket{class=\"read\",le=\"0.0001\"} 1",
            "dynomite_latency_seconds_bucket{class=\"read\",le=\"0.1\"} 1",
            "dynomite_latency_seconds_bucket{class=\"read\",le=\"1.0\"} 2",
            "dynomite_latency_seconds_bucket{class=\"read\",le=\"+Inf\"} 3",
            "dynomite_latency_seconds_sum{class=\"read\"} 2.000061",
            "dynomite_latency_seconds_count{class=\"read\"} 3",
            "dynomite_write_size_bytes_bucket{le=\"256.0\"} 0",
        ];
        has(&text_of(&registry, &[], MetricsFormat::Text), &lines);
        has(&text_of(&registry, &[], MetricsFormat::OpenMetrics), &lines);
    }

    #[test]
    fn open_metrics_names_counters_without_their_suffix() {
        let text = text_of(&Registry::new(1), &[], MetricsFormat::OpenMetrics);
        has(&text, &["# TYPE process_cpu_seconds counter", "process_cpu_seconds_total 0"]);
        assert!(text.ends_with("\n# EOF\n"));
    }

    #[test]
    fn a_peers_place_is_shown_once() {
        let mut peers = Section::new("peers");
        for name in ["reachable", "links"] {
            peers.gauge(name, "of a peer", 1);
            peers.labelled("peer", "a");
            peers.labelled("peer_rack", "r");
        }
        let text = text_of(&Registry::new(1), &[peers], MetricsFormat::Text);
        has(&text, &["dynomite_peers_reachable{peer=\"a\",peer_rack=\"r\"} 1", "dynomite_peers_links{peer=\"a\"} 1"]);
        assert!(text.contains("dynomite_quorum_requests_total"), "there are peers");
    }

    #[test]
    fn every_stat_has_one_place() {
        let metrics = GROUPS.iter().flat_map(|(_, metrics)| *metrics);
        let mut all: Vec<Stat> = metrics.flat_map(|metric| metric.stats).map(|(stat, _)| *stat).collect();
        all.extend(HIDDEN);
        all.extend(GAUGES_LATER.iter().map(|(stat, _)| *stat));
        all.sort_unstable_by_key(|stat| *stat as usize);
        let count = all.len();
        all.dedup();
        assert_eq!(all.len(), count);
    }

    #[test]
    fn a_counter_of_rare_events_appears_with_the_first() {
        let registry = Registry::new(1);
        let shown =
            |name: &str| text_of(&registry, &[], MetricsFormat::Text).contains(&format!("# TYPE dynomite_{name} "));
        let names = ["elements_given_back_total", "protocol_errors_total", "encrypted_connections", "filling"];
        assert_eq!(names.map(shown), [false; 4]);
        [Stat::elements_given_back, Stat::peer_protocol_errors, Stat::tls_handshakes, Stat::fills]
            .into_iter()
            .for_each(|stat| registry.worker(0).bump(stat));
        assert_eq!(names.map(shown), [true; 4]);
    }

    #[test]
    fn an_idle_node_says_little() {
        let text = text_of(&Registry::new(1), &[], MetricsFormat::Text);
        assert!(text.len() < 12_000, "{} bytes\n{text}", text.len());
    }
}
