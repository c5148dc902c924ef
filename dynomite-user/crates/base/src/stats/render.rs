//! Renders the stats: `/info` (JSON) and `-D` (descriptions). `/metrics` is in `metrics`.
//! Owns: the formats. `/info` keeps the key order, blanks and line ends of C Dynomite, because existing scripts cut it
//! apart with text tools; new sections are appended at the end.
//! Knows nothing of: HTTP, clocks, where the sections' numbers come from.

use std::fmt::Write as _;

use super::Registry;
use super::histogram::{Distribution, Histogram, Summary};
use super::table::{Stat, StatScope};

/// Identifies this node in the documents.
#[derive(Clone, Debug, Default)]
pub struct NodeIdentity {
    pub host_name: String,
    pub version: String,
    pub rack: String,
    pub datacenter: String,
    pub pool: String,
    /// The datastore's name: the `servers` entry's own, or its address.
    pub datastore: String,
}

/// Figures of the whole process at the time of the request.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessStats {
    pub uptime_secs: u64,
    pub epoch_secs: u64,
    /// Peak memory of the process, in KB.
    pub memory_max_kb: u64,
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    pub cpu_seconds: f64,
    pub open_files: u64,
    pub files_max: u64,
}

/// Figures of a component that does not count in `Stats`. They are shown after those of the table.
pub trait Sections: Send + Sync {
    fn sections(&self) -> Vec<Section>;
}

#[derive(Clone, Debug)]
pub struct Section {
    /// The JSON object's name, and part of each series' name.
    pub name: &'static str,
    pub entries: Vec<StatEntry>,
}

/// Entries that differ only in their labels must be adjacent. In the JSON, labels become part of the name, except those
/// that only give details of the first label: `peer_rack` after `peer`.
#[derive(Clone, Debug)]
pub struct StatEntry {
    pub name: &'static str,
    pub help: &'static str,
    pub labels: Vec<(&'static str, String)>,
    pub value: StatValue,
    pub group: Option<Group>,
    /// Not in `/metrics` while it is 0; a text never is.
    pub is_rare: bool,
}

/// Entries that are one metric in `/metrics`, and the label that tells them apart there.
#[derive(Clone, Debug)]
pub struct Group {
    pub name: &'static str,
    pub help: &'static str,
    pub label: &'static str,
    pub value: &'static str,
}

#[derive(Clone, Debug)]
pub enum StatValue {
    Counter(u64),
    Gauge(u64),
    Text(String),
    /// In microseconds: since the last reset, and since the start.
    Durations(Box<Summary>, Box<Distribution>),
    /// Not for `/metrics`, which has it in another form.
    Detail(u64),
}

impl Section {
    pub fn new(name: &'static str) -> Section {
        Section { name, entries: Vec::new() }
    }

    pub fn counter(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.push(name, help, StatValue::Counter(value));
    }

    pub fn gauge(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.push(name, help, StatValue::Gauge(value));
    }

    pub fn text(&mut self, name: &'static str, help: &'static str, value: impl Into<String>) {
        self.push(name, help, StatValue::Text(value.into()));
    }

    pub fn durations(&mut self, name: &'static str, help: &'static str, recent: Summary, all: Distribution) {
        self.push(name, help, StatValue::Durations(Box::new(recent), Box::new(all)));
    }

    pub fn detail(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.push(name, help, StatValue::Detail(value));
    }

    /// A counter that is one series of `events` in `/metrics`, from the first event on.
    pub fn event(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.counter(name, help, value);
        self.grouped(Group { name: "events", help: "the number of events of this kind", label: "event", value: name });
        self.rare();
    }

    /// Makes the last entry part of a metric.
    pub(crate) fn grouped(&mut self, group: Group) {
        if let Some(entry) = self.entries.last_mut() {
            entry.group = Some(group);
        }
    }

    /// The last entry counts what most nodes never see.
    pub fn rare(&mut self) {
        if let Some(entry) = self.entries.last_mut() {
            entry.is_rare = true;
        }
    }

    fn push(&mut self, name: &'static str, help: &'static str, value: StatValue) {
        self.entries.push(StatEntry { name, help, labels: Vec::new(), value, group: None, is_rare: false });
    }

    /// Adds a label to the last entry.
    pub fn labelled(&mut self, label: &'static str, value: impl Into<String>) {
        if let Some(entry) = self.entries.last_mut() {
            entry.labels.push((label, value.into()));
        }
    }
}

/// A percentile of `histogram` in thousandths, its mean, or its maximum.
#[derive(Clone, Copy)]
enum Figure {
    Max,
    Percentile(u64),
    Mean,
}

impl Figure {
    fn of(self, summary: &Summary) -> u64 {
        match self {
            Figure::Max => summary.max,
            Figure::Percentile(thousandths) => summary.percentile(thousandths),
            Figure::Mean => summary.mean(),
        }
    }
}

/// The histogram figures of the document, in its order.
const FIGURES: &[(&str, Histogram, Figure)] = {
    use Figure::{Max, Mean, Percentile};
    &[
        ("latency_max", Histogram::latency_read, Max),
        ("latency_999th", Histogram::latency_read, Percentile(999)),
        ("latency_99th", Histogram::latency_read, Percentile(990)),
        ("latency_95th", Histogram::latency_read, Percentile(950)),
        ("latency_mean", Histogram::latency_read, Mean),
        ("payload_size_max", Histogram::payload_size, Max),
        ("payload_size_999th", Histogram::payload_size, Percentile(999)),
        ("payload_size_99th", Histogram::payload_size, Percentile(990)),
        ("payload_size_95th", Histogram::payload_size, Percentile(950)),
        ("payload_size_mean", Histogram::payload_size, Mean),
        ("average_cross_region_rtt", Histogram::cross_region_rtt, Mean),
        ("99_cross_region_rtt", Histogram::cross_region_rtt, Percentile(990)),
        ("average_cross_zone_latency", Histogram::cross_zone_latency, Mean),
        ("99_cross_zone_latency", Histogram::cross_zone_latency, Percentile(990)),
        ("average_server_latency", Histogram::server_latency, Mean),
        ("99_server_latency", Histogram::server_latency, Percentile(990)),
        ("average_cross_region_queue_wait", Histogram::cross_region_queue_wait, Mean),
        ("99_cross_region_queue_wait", Histogram::cross_region_queue_wait, Percentile(990)),
        ("average_cross_zone_queue_wait", Histogram::cross_zone_queue_wait, Mean),
        ("99_cross_zone_queue_wait", Histogram::cross_zone_queue_wait, Percentile(990)),
        ("average_server_queue_wait", Histogram::server_queue_wait, Mean),
        ("99_server_queue_wait", Histogram::server_queue_wait, Percentile(990)),
        ("client_out_queue_99", Histogram::client_out_queue, Percentile(990)),
        ("server_in_queue_99", Histogram::server_in_queue, Percentile(990)),
        ("server_out_queue_99", Histogram::server_out_queue, Percentile(990)),
        ("dnode_client_out_queue_99", Histogram::dnode_client_out_queue, Percentile(990)),
        ("peer_in_queue_99", Histogram::peer_in_queue, Percentile(990)),
        ("peer_out_queue_99", Histogram::peer_out_queue, Percentile(990)),
        ("remote_peer_out_queue_99", Histogram::remote_peer_out_queue, Percentile(990)),
        ("remote_peer_in_queue_99", Histogram::remote_peer_in_queue, Percentile(990)),
    ]
};

fn of_scope(scope: StatScope) -> impl Iterator<Item = Stat> {
    Stat::ALL.iter().copied().filter(move |stat| stat.row().scope == scope)
}

/// The `/info` document.
pub fn info(registry: &Registry, identity: &NodeIdentity, process: &ProcessStats, sections: &[Section]) -> String {
    let mut out = String::with_capacity(8 * 1024);
    let _ = write!(
        out,
        "{{\"service\":\"dynomite\",\"source\":{},\"version\":{},\"uptime\":{},\n\"timestamp\":{},\n\"rack\":{},\"dc\":{},",
        quoted(&identity.host_name),
        quoted(&identity.version),
        process.uptime_secs,
        process.epoch_secs,
        quoted(&identity.rack),
        quoted(&identity.datacenter),
    );
    let mut summaries: Vec<Summary> = Histogram::ALL.iter().map(|histogram| registry.summary(*histogram)).collect();
    // C Dynomite has one latency for all commands.
    let [read, write, blocking] =
        [Histogram::latency_read, Histogram::latency_write, Histogram::latency_blocking].map(|of| of as usize);
    summaries[read] = summaries[read].clone().and(&summaries[write]).and(&summaries[blocking]);
    for (name, histogram, figure) in FIGURES {
        let _ = writeln!(out, "\"{name}\":{},", figure.of(&summaries[*histogram as usize]));
    }
    numbers(&mut out, registry, StatScope::Process, ",\n");
    let _ = write!(out, ",\n\"dyn_memory\":{},\n{}: {{", process.memory_max_kb, quoted(&identity.pool));
    numbers(&mut out, registry, StatScope::Pool, ",\n");
    let _ = write!(out, ",\n{}: {{", quoted(&identity.datastore));
    numbers(&mut out, registry, StatScope::Server, ",\n");
    out.push_str("\n}},\n\"node\": {");
    numbers(&mut out, registry, StatScope::Node, ",\n");
    out.push_str("\n}");
    for section in sections {
        let _ = write!(out, ",\n{}: {{", quoted(section.name));
        for (index, entry) in section.entries.iter().enumerate() {
            let label = distinguishing_label(&entry.labels);
            let name = |figure: &str| quoted(&format!("{}{figure}{label}", entry.name));
            out.push_str(if index == 0 { "" } else { ",\n" });
            let _ = match &entry.value {
                StatValue::Counter(value) | StatValue::Gauge(value) | StatValue::Detail(value) => {
                    write!(out, "{}:{value}", name(""))
                }
                StatValue::Text(text) => write!(out, "{}:{}", name(""), quoted(text)),
                StatValue::Durations(summary, _) => {
                    let (mean, most) = (summary.mean(), summary.percentile(990));
                    write!(out, "{}:{mean},\n{}:{most}", name("_mean"), name("_99th"))
                }
            };
        }
        out.push_str("\n}");
    }
    out.push_str("}\n");
    out
}

fn distinguishing_label(labels: &[(&str, String)]) -> String {
    let subject = labels.first().map_or("", |(label, _)| label);
    labels.iter().filter(|(label, _)| !adds_information(subject, label)).map(|(_, value)| format!("_{value}")).collect()
}

/// Returns true if a label only gives details of another one: `peer_rack` of `peer`.
pub(super) fn adds_information(subject: &str, label: &str) -> bool {
    label.strip_prefix(subject).is_some_and(|rest| rest.starts_with('_'))
}

fn numbers(out: &mut String, registry: &Registry, scope: StatScope, separator: &str) {
    for (index, stat) in of_scope(scope).enumerate() {
        let separator = if index == 0 { "" } else { separator };
        let _ = write!(out, "{separator}\"{}\":{}", stat.row().name, registry.total(stat));
    }
}

fn quoted(text: &str) -> String {
    // Cannot fail: a string has no keys and no floats.
    serde_json::to_string(text).unwrap_or_default()
}

/// The output of `-D`: every name with its description.
pub fn describe() -> String {
    let mut out = String::new();
    for (title, scope) in
        [("pool stats", StatScope::Pool), ("server stats", StatScope::Server), ("node stats", StatScope::Node)]
    {
        let _ = writeln!(out, "{}{title}:", if out.is_empty() { "" } else { "\n" });
        for stat in of_scope(scope) {
            let _ = writeln!(out, "  {:<20}\"{}\"", stat.row().name, stat.row().help);
        }
    }
    out
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn identity() -> NodeIdentity {
        NodeIdentity {
            host_name: "node-host".into(),
            version: "1.2.3".into(),
            rack: "rackA".into(),
            datacenter: "dc1".into(),
            pool: "dyn_o_mite".into(),
            datastore: "127.0.0.1:29379".into(),
        }
    }

    fn sample() -> String {
        let registry = Registry::new(1);
        registry.worker(0).add(Stat::client_eof, 13);
        registry.worker(0).record(Histogram::latency_read, 1106);
        let process = ProcessStats {
            uptime_secs: 7,
            epoch_secs: 1_795_332_002,
            memory_max_kb: 11_888,
            ..ProcessStats::default()
        };
        info(&registry, &identity(), &process, &[])
    }

    #[test]
    fn the_document_keeps_the_layout_of_c_dynomite() {
        let document = sample();
        let start = "{\"service\":\"dynomite\",\"source\":\"node-host\",\"version\":\"1.2.3\",\"uptime\":7,\n\
                     \"timestamp\":1795332002,\n\"rack\":\"rackA\",\"dc\":\"dc1\",\"latency_max\":1106,\n\
                     \"latency_999th\":1,\n";
        assert!(document.starts_with(start), "{document}");
        for part in [
            "\"remote_peer_in_queue_99\":1,\n\"alloc_msgs\":0,\n\"free_msgs\":0,\n\"alloc_mbufs\":0,\n\"free_mbufs\":0,\n\
             \"dyn_memory\":11888,\n\"dyn_o_mite\": {\"client_eof\":13,\n\"client_err\":0,\n",
            "\"stats_count\":0,\n\"127.0.0.1:29379\": {\"server_eof\":0,\n",
            "\"redis_req_sortedsets\":0,\n\"redis_req_other\":0\n}},\n\"node\": {\"client_accepted\":0,\n",
            "\n}}\n",
        ] {
            assert!(document.contains(part), "{part}\nis not in\n{document}");
        }
    }

    #[test]
    fn the_document_is_json_whatever_the_names() {
        let names = NodeIdentity { rack: "r\"1\\".into(), pool: "p\n".into(), ..identity() };
        let mut kernel = Section::new("kernel");
        kernel.text("mode", "the mode", "off \"really\"");
        kernel.counter("passes", "requests passed, by reason", 3);
        kernel.labelled("reason", "not_owner");
        kernel.gauge("seen", "of one", 4);
        for (label, value) in [("peer", "one"), ("peer_rack", "r"), ("class", "c")] {
            kernel.labelled(label, value);
        }
        let document = info(&Registry::new(1), &names, &ProcessStats::default(), &[kernel, Section::new("empty")]);
        let value: serde_json::Value = serde_json::from_str(&document).expect("JSON");
        assert_eq!(value["rack"], "r\"1\\");
        assert_eq!(value["p\n"]["127.0.0.1:29379"]["redis_req_get"], 0);
        assert_eq!(value["kernel"]["passes_not_owner"], 3);
        assert_eq!(value["kernel"]["seen_one_c"], 4);
        assert_eq!(value["kernel"]["mode"], "off \"really\"");
    }

    #[test]
    fn descriptions_stand_in_columns() {
        let text = describe();
        assert!(text.starts_with("pool stats:\n  client_eof          \"# eof on client connections\"\n"));
        assert!(text.contains("\n\nserver stats:\n  server_eof          \"# eof on server connections\"\n"));
        assert!(text.contains("  client_non_quorum_w_responses\"# client non quorum write responses\"\n"));
    }
}
