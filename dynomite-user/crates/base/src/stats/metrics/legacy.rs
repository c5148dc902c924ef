//! The metrics of release 091a0e6, for dashboards and alerts that still use them (`legacy_metrics`).
//! Owns: their names. The lists are closed: a new stat gets no legacy name.
//!
//! These metrics are written first, and all of them from the start. A current metric of the same name is then left out,
//! unless it has gained a label: one name cannot have two sets of labels.

use super::names::GROUPS;
use super::{Exposition, MetricType};
use crate::stats::Registry;
use crate::stats::histogram::{Histogram, Summary, Unit};
use crate::stats::render::{NodeIdentity, ProcessStats, Section, StatEntry, StatValue};
use crate::stats::table::{Stat, StatKind, StatScope};

/// The stats of the node scope. Those of the other scopes are C Dynomite's, and all have a legacy name.
const NODE_STATS: &str = "
    client_accepted client_connections_refused client_requests client_replies client_pushes client_bytes_in
    client_bytes_out client_shed client_output_overflow client_protocol_errors client_refused_commands
    request_too_large reply_too_large client_wakeups client_flushes datastore_connections datastore_connects
    datastore_connects_failed datastore_own_connections datastore_timeouts datastore_shed datastore_flushes
    datastore_bytes_in datastore_bytes_out datastore_protocol_errors late_replies peer_connections_refused
    peer_connects peer_bytes_in peer_bytes_out peer_shed peer_late_replies peer_unknown_replies peer_garbage_bytes
    peer_resyncs peer_protocol_errors peer_refused_requests peer_untranslatable state_refused writes_parked
    reads_failed_over reads_failed_over_dc writes_missed split_requests quorum_reads_widened quorum_agreed
    quorum_mismatches quorum_lost stragglers read_repairs read_repairs_failed write_retries gossip_received peers_up
    peers_down topology_epoch topology_changes admin_requests admin_refused";

/// All histograms but `latency`, which is the sum of three.
const HISTOGRAMS: &str = "
    payload_size cross_region_rtt cross_zone_latency server_latency cross_region_queue_wait cross_zone_queue_wait
    server_queue_wait client_out_queue server_in_queue server_out_queue dnode_client_out_queue peer_in_queue
    peer_out_queue remote_peer_out_queue remote_peer_in_queue";

/// Section, type and names of the entries.
const ENTRIES: &[(&str, MetricType, &str)] = &[
    ("peers", MetricType::Gauge, "reachable links links_c in_queue out_queue latency_max"),
    ("peers", MetricType::Counter, "requests replies errors timeouts missed_writes"),
    ("peers", MetricType::Summary, "latency"),
    ("kernel", MetricType::Gauge, "route_on route_why guard_on guard_why flows_now flows_max"),
    (
        "kernel",
        MetricType::Counter,
        "guard_packets guard_bytes flows_adopted flows_released flows_refused flows_given_up flows_broken flows_torn
         flows_spoiled relays watchdog_trips verdicts
         verdict_bytes",
    ),
];

fn lists(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|listed| listed == name)
}

impl Exposition<'_> {
    pub(super) fn legacy(
        &mut self,
        registry: &Registry,
        identity: &NodeIdentity,
        process: &ProcessStats,
        sections: &[Section],
    ) {
        self.gauge("dynomite_uptime_seconds", "time since the start", process.uptime_secs);
        self.gauge("dynomite_memory_max_bytes", "peak memory of the process", process.memory_max_kb * 1024);
        let latency = [Histogram::latency_write, Histogram::latency_blocking]
            .into_iter()
            .fold(registry.summary(Histogram::latency_read), |all, class| all.and(&registry.summary(class)));
        self.summary("latency", Unit::Microseconds, "from a client's request to its reply", &latency);
        for histogram in Histogram::ALL.iter().filter(|histogram| lists(HISTOGRAMS, histogram.row().name)) {
            let row = histogram.row();
            self.summary(row.name, row.unit, row.help, &registry.summary(*histogram));
        }
        let is_listed = |stat: &&Stat| stat.row().scope != StatScope::Node || lists(NODE_STATS, stat.row().name);
        for stat in Stat::ALL.iter().filter(is_listed) {
            self.legacy_stat(*stat, registry, identity);
        }
        for section in sections {
            self.legacy_section(section);
        }
    }

    fn legacy_stat(&mut self, stat: Stat, registry: &Registry, identity: &NodeIdentity) {
        let row = stat.row();
        let (suffix, kind) = match row.kind {
            StatKind::Counter => ("_total", MetricType::Counter),
            StatKind::Gauge => ("", MetricType::Gauge),
            StatKind::Timestamp => ("_milliseconds", MetricType::Gauge),
        };
        let datastore = (row.scope == StatScope::Server).then_some(("datastore", identity.datastore.as_str()));
        let name = format!("{}{}{suffix}", if datastore.is_some() { "datastore_" } else { "" }, row.name);
        if let Some(current) = GROUPS.iter().flat_map(|(_, metrics)| *metrics).find(|metric| metric.name == name) {
            return self.metric(current, registry);
        }
        let name = format!("dynomite_{name}");
        self.head(&name, kind, row.help.trim_start_matches("# "));
        self.line(&name, datastore.as_slice(), registry.total(stat));
    }

    fn legacy_section(&mut self, section: &Section) {
        let mut current = "";
        for StatEntry { name: entry, help, labels, value, .. } in &section.entries {
            let listed = ENTRIES.iter().find(|(of, _, names)| *of == section.name && lists(names, entry));
            let Some((_, kind, _)) = listed else { continue };
            let suffix = match (kind, value) {
                (MetricType::Counter, _) => "_total",
                (MetricType::Summary, _) => "_microseconds",
                (_, StatValue::Text(_)) => "_info",
                _ => "",
            };
            let name = format!("dynomite_{}_{entry}{suffix}", section.name);
            if std::mem::replace(&mut current, entry) != *entry {
                self.head(&name, *kind, help);
            }
            let mut labels: Vec<(&str, &str)> = labels.iter().map(|(label, value)| (*label, value.as_str())).collect();
            match value {
                StatValue::Counter(value) | StatValue::Gauge(value) | StatValue::Detail(value) => {
                    self.line(&name, &labels, value);
                }
                StatValue::Durations(recent, _) => self.quantiles(&name, &labels, recent),
                StatValue::Text(text) => {
                    labels.push((entry, text));
                    self.line(&name, &labels, 1);
                }
            }
        }
    }

    fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.head(name, MetricType::Gauge, help);
        self.line(name, &[], value);
    }

    fn summary(&mut self, name: &str, unit: Unit, help: &str, summary: &Summary) {
        let unit = match unit {
            Unit::Microseconds => "microseconds",
            Unit::Bytes => "bytes",
            Unit::Requests => "requests",
        };
        let name = format!("dynomite_{name}_{unit}");
        self.head(&name, MetricType::Summary, &format!("{help} (since the last reset, at most five minutes)"));
        self.quantiles(&name, &[], summary);
        self.gauge(&format!("{name}_max"), "the largest value since the last reset", summary.max);
    }

    fn quantiles(&mut self, name: &str, labels: &[(&str, &str)], summary: &Summary) {
        for (quantile, thousandths) in [("0.5", 500), ("0.95", 950), ("0.99", 990), ("0.999", 999)] {
            self.line(name, &[labels, &[("quantile", quantile)]].concat(), summary.percentile(thousandths));
        }
        self.line(&format!("{name}_sum"), labels, summary.sum());
        self.line(&format!("{name}_count"), labels, summary.count);
    }
}
