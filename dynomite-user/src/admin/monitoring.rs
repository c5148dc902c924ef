//! The documents for monitoring: `/metrics`, the page at `/ui`, and the data of that page and of `dynomite top`.
//! Owns: the formats that a scraper may ask for, and the overview. Knows nothing of: connections.

use std::collections::BTreeMap;
use std::io::Write as _;

use dynomite_base::stats::histogram;
use dynomite_base::stats::hot_keys::{HotKey, SAMPLED};
use dynomite_base::stats::metrics::{self, MetricsFormat};
use dynomite_base::stats::render::{self, Section};
use dynomite_base::stats::slow_log::{SlowLogEntry, SlowLogKind};
use dynomite_base::{Histogram, Stage, Stat, moment};
use dynomite_ring::{Node, Topology};
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::header::{CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, VARY};
use serde_json::{Map, Value};

use super::dashboard::Dashboard;
use super::request::HttpRequest;
use super::routes::{AccessDenial, Handled, HttpReply};
use super::{Admin, api, key_names, v1};

/// Number of keys and requests in a list.
const KEYS_MAX: usize = 20;
const REQUESTS_MAX: usize = 128;
/// For the page and `dynomite top`, which have little room.
const SHOWN_MAX: usize = 16;

/// Compresses the body if the client understands that. It says so by `gzip`, and may refuse it by `q=0`.
fn compressed(answer: HttpReply, request: &HttpRequest) -> Handled {
    let accepted = request.header("accept-encoding").unwrap_or_default();
    let takes_gzip = accepted.split(',').any(|coding| {
        let mut parts = coding.split(';').map(str::trim);
        parts.next().is_some_and(|name| name.eq_ignore_ascii_case("gzip")) && !parts.any(|weight| weight == "q=0")
    });
    let mut headers = answer.headers;
    headers.push((VARY, "Accept, Accept-Encoding".to_owned()));
    if !takes_gzip {
        return Ok(HttpReply { headers, ..answer });
    }
    headers.push((CONTENT_ENCODING, "gzip".to_owned()));
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let body = encoder.write_all(&answer.body).and_then(|()| encoder.finish());
    let body = body.map_err(|error| AccessDenial::Impossible(error.to_string()))?;
    Ok(HttpReply { headers, body: body.into(), ..answer })
}

pub fn prometheus(admin: &Admin, request: &HttpRequest) -> Handled {
    let accepted = request.header("accept").unwrap_or_default();
    let format = if accepted.contains("application/openmetrics-text") {
        MetricsFormat::OpenMetrics
    } else {
        MetricsFormat::Text
    };
    admin.vitals.on_scrape();
    let sections = key_names::sections_for(admin, request);
    let text = metrics::metrics(&admin.registry, &admin.identity, &admin.process(), &sections, format);
    compressed(HttpReply::new(format.content_type(), text), request)
}

const HTML: &str = "text/html; charset=utf-8";
/// The page has everything in itself and asks this node alone.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const PAGE: &str = concat!(
    include_str!("page/index.html"),
    "<style>\n",
    include_str!("page/page.css"),
    "</style>\n<script type=\"module\">\n",
    include_str!("page/page.mjs"),
    "</script>\n</html>\n",
);

pub fn page(_: &Admin, request: &HttpRequest) -> Handled {
    let mut answer = HttpReply::new(HTML, PAGE);
    answer.headers = vec![(CONTENT_SECURITY_POLICY, POLICY.to_owned()), (CACHE_CONTROL, "no-cache".to_owned())];
    compressed(answer, request)
}

// Hot keys and slow requests -------------------------------------------------------------------------------------

/// Bytes that are no text are escaped.
fn text_of(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}

fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

fn keys(admin: &Admin, most: usize) -> Vec<api::HotKey> {
    let keys = admin.registry.hot_keys(most, moment::epoch_micros());
    let value = |HotKey { key, requests_per_second, writes_per_second, share }: HotKey| api::HotKey {
        key: text_of(&key),
        requests_per_second: requests_per_second.round(),
        writes_per_second: writes_per_second.round(),
        share: rounded(share),
    };
    // A single sample says nothing.
    let is_certain = |key: &HotKey| key.requests_per_second * 10.0 >= (2 * SAMPLED) as f64;
    keys.into_iter().filter(is_certain).map(value).collect()
}

pub fn hot_keys(admin: &Admin, request: &HttpRequest) -> Handled {
    key_names::require(request)?;
    Ok(HttpReply::json(&keys(admin, KEYS_MAX)))
}

fn time_of(epoch_micros: u64) -> String {
    let time = i64::try_from(epoch_micros).ok().and_then(|micros| jiff::Timestamp::from_microsecond(micros).ok());
    time.map_or_else(String::new, |time| format!("{time:.3}"))
}

/// The newest first; a request may be of several kinds.
fn requests(admin: &Admin, kinds: &[SlowLogKind], most: usize) -> Vec<api::SlowRequest> {
    let mut entries: Vec<(SlowLogKind, SlowLogEntry)> = Vec::new();
    for kind in kinds {
        entries.extend(admin.registry.slow_log(*kind, most).into_iter().map(|entry| (*kind, entry)));
    }
    entries.sort_by_key(|(_, entry)| std::cmp::Reverse(entry.at));
    let now = moment::epoch_micros();
    let value = |(kind, entry): (SlowLogKind, SlowLogEntry)| api::SlowRequest {
        at: time_of(entry.at),
        age_seconds: rounded(now.saturating_sub(entry.at) as f64 / 1e6),
        kind: kind.name().to_owned(),
        duration_seconds: entry.micros as f64 / 1e6,
        command: entry.command.to_owned(),
        key: text_of(&entry.key),
        client: entry.client,
        request_bytes: entry.request_bytes,
        reply_bytes: entry.reply_bytes,
        slowest_stage: entry.stages.longest().map(|stage| stage.name().to_owned()),
        stages: entry.stages.longest().map(|_| entry.stages.to_string()),
    };
    entries.into_iter().take(most).map(value).collect()
}

pub fn slow_log(admin: &Admin, request: &HttpRequest) -> Handled {
    key_names::require(request)?;
    let wanted = request.parameter("kind").unwrap_or("all").replace('_', "-");
    let kinds: Vec<SlowLogKind> =
        SlowLogKind::ALL.into_iter().filter(|kind| wanted == "all" || wanted == kind.name()).collect();
    if kinds.is_empty() {
        return Err(AccessDenial::Argument);
    }
    Ok(HttpReply::json(&requests(admin, &kinds, REQUESTS_MAX)))
}

// The overview ---------------------------------------------------------------------------------------------------

#[derive(serde::Serialize)]
struct OverviewReply {
    #[serde(flatten)]
    overview: api::Overview,
    #[serde(flatten)]
    dashboard: Dashboard,
    /// The hot keys, the slow requests and the events are left out.
    key_names_hidden: bool,
}

pub fn overview(admin: &Admin, request: &HttpRequest) -> Handled {
    let (process, sections) = (admin.process(), key_names::sections_for(admin, request));
    let count = |stat: Stat| admin.registry.total(stat);
    let identity = admin.identity.clone();
    let mut overview = api::Overview {
        at: moment::epoch_micros(),
        node: api::OverviewNode {
            host: identity.host_name,
            datacenter: identity.datacenter,
            rack: identity.rack,
            version: identity.version,
            state: admin.control.node.state().name().to_owned(),
            not_ready: admin.not_ready(),
            datastore_up: Some(!admin.is_datastore_away()),
            uptime_seconds: process.uptime_secs,
            log: log(&sections),
        },
        counters: api::Counters { cpu_seconds: process.cpu_seconds, ..counters(admin, &sections) },
        gauges: api::Gauges {
            clients: count(Stat::client_connections),
            in_progress: count(Stat::alloc_msgs),
            datastore_connections: count(Stat::datastore_connections),
            memory_bytes: process.resident_bytes,
        },
        latency: latency(admin),
        peers: peers(admin, &sections),
        ring: admin.ring.as_ref().map_or_else(Vec::new, |ring| nodes(admin, &ring.topology())),
        hot_keys: keys(admin, SHOWN_MAX),
        slow_log: requests(admin, &SlowLogKind::ALL, SHOWN_MAX),
        fast_path: admin.kernel.as_ref().map(|kernel| kernel.usage()),
    };
    let mut dashboard = Dashboard::of(admin, &overview.ring);
    let key_names_hidden = request.hides_key_names;
    if key_names_hidden {
        overview.hot_keys.clear();
        overview.slow_log.clear();
        // A line of the log may name keys.
        dashboard.events.clear();
    }
    compressed(HttpReply::json(&OverviewReply { overview, dashboard, key_names_hidden }), request)
}

/// Returns the counters of requests, without the CPU time. `sections` must have that of the kernel.
pub(super) fn counters(admin: &Admin, sections: &[Section]) -> api::Counters {
    let count = |stat: Stat| admin.registry.total(stat);
    api::Counters {
        requests: count(Stat::client_requests),
        kernel: answered_by_kernel(sections),
        memory: count(Stat::hot_key_hits),
        errors: count(Stat::forward_error),
        missed_writes: count(Stat::writes_missed),
        cpu_seconds: 0.0,
    }
}

fn answered_by_kernel(sections: &[Section]) -> u64 {
    let mut entries = sections.iter().flat_map(|section| &section.entries);
    let routed = entries.find(|entry| entry.name == "verdicts" && entry.labels.iter().any(|(_, of)| of == "routed"));
    routed.map_or(0, |entry| if let render::StatValue::Counter(count) = entry.value { count } else { 0 })
}

fn log(sections: &[Section]) -> Map<String, Value> {
    let field = |entry: &render::StatEntry| {
        let value = match &entry.value {
            render::StatValue::Counter(number) | render::StatValue::Gauge(number) => Value::from(*number),
            render::StatValue::Text(text) => text.as_str().into(),
            _ => return None,
        };
        Some((entry.labels.iter().fold(entry.name.to_owned(), |name, (_, label)| format!("{name}_{label}")), value))
    };
    sections
        .iter()
        .filter(|section| section.name == "log")
        .flat_map(|section| &section.entries)
        .filter_map(field)
        .collect()
}

pub(super) fn latency(admin: &Admin) -> api::Latency {
    let (registry, epoch) = (&admin.registry, admin.registry.resets());
    let of = |histogram| registry.summary(histogram).counts().to_vec();
    let time_of_stage = |stage: Stage| api::StageTime {
        stage: stage.name().to_owned(),
        seconds: registry.distribution(stage.histogram()).sum as f64 / 1e6,
    };
    api::Latency {
        epoch,
        limits: histogram::OFFSETS.to_vec(),
        read: of(Histogram::latency_read),
        write: of(Histogram::latency_write),
        datastore: of(Histogram::server_latency),
        stages: Stage::ALL.map(time_of_stage).into(),
    }
}

/// Returns the buckets of each peer's latency without the empty ones at the end.
fn latencies_of_peers(sections: &[Section]) -> BTreeMap<&str, &[u64]> {
    let entries = sections.iter().filter(|section| section.name == "peers").flat_map(|section| &section.entries);
    let latencies = entries.filter_map(|entry| match &entry.value {
        render::StatValue::Durations(recent, _) => {
            let counts = recent.counts();
            let length = counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
            Some((entry.labels.first()?.1.as_str(), &counts[..length]))
        }
        _ => None,
    });
    latencies.collect()
}

fn peers(admin: &Admin, sections: &[Section]) -> Vec<api::OverviewPeer> {
    let latencies = latencies_of_peers(sections);
    let value = |(address, mut fields): (&str, Map<String, Value>)| {
        let number = |name: &str| fields.get(name).and_then(Value::as_u64).unwrap_or(0);
        let waiting = number("in_queue") + number("out_queue");
        let (is_up, missed) = (number("reachable") > 0, number("missed_writes"));
        let registry = admin.peer_registry.as_ref();
        let peer = address.rsplit_once(':').and_then(|(host, port)| registry?.find(host, port.parse().ok()?));
        let mut take = |name| fields.remove(name).as_ref().and_then(Value::as_str).unwrap_or_default().to_owned();
        api::OverviewPeer {
            address: address.to_owned(),
            datacenter: take("datacenter"),
            rack: take("rack"),
            state: peer.as_ref().map_or("-", |peer| peer.effective_state().name()).to_owned(),
            up: is_up,
            datastore_up: Some(peer.as_ref().is_none_or(|peer| !peer.is_datastore_away())),
            latency: latencies.get(address).map(|counts| counts.to_vec()),
            waiting,
            missed_writes: missed,
            hints: fields.into_iter().filter(|(name, _)| name.starts_with("hints_")).collect(),
        }
    };
    v1::figures_of_peers(sections).into_iter().map(value).collect()
}

fn nodes(admin: &Admin, topology: &Topology) -> Vec<api::OverviewMember> {
    let tokens = |node: &Node| node.tokens.iter().map(|token| token.0).collect::<Vec<_>>();
    let shares = shares(topology.nodes().map(|(_, node)| (&*node.datacenter, &*node.rack, tokens(node))));
    let nodes = topology.nodes().zip(shares).map(|((id, node), share)| {
        let member = v1::describe(admin, id, node);
        api::OverviewMember { member, host: node.host.clone(), tokens: tokens(node), share: rounded(share) }
    });
    nodes.collect()
}

/// Takes the datacenter, rack and tokens of each node, and returns the part of its rack's keys that each node owns.
/// A token ends the range that starts after the previous token of the rack.
pub(super) fn shares<'a>(nodes: impl Iterator<Item = (&'a str, &'a str, Vec<u32>)>) -> Vec<f64> {
    let (mut racks, mut shares) = (BTreeMap::<_, Vec<(u32, usize)>>::new(), Vec::new());
    for (index, (datacenter, rack, tokens)) in nodes.enumerate() {
        racks.entry((datacenter, rack)).or_default().extend(tokens.into_iter().map(|token| (token, index)));
        shares.push(0.0);
    }
    for tokens in racks.values_mut() {
        tokens.sort_unstable();
        let mut before = tokens.last().map_or(0, |(token, _)| *token);
        for (token, index) in tokens.iter() {
            // The only token of a rack has the whole ring.
            let range = if tokens.len() == 1 { 1 << 32 } else { u64::from(token.wrapping_sub(before)) };
            shares[*index] += range as f64 / (1_u64 << 32) as f64;
            before = *token;
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;
    use crate::admin::admin;

    fn request(headers: &[(&'static str, &str)]) -> HttpRequest {
        let mut request = HttpRequest::default();
        for (name, value) in headers {
            request.headers.insert(*name, value.parse().expect("a value"));
        }
        request
    }

    /// The header `Accept` of Prometheus 2.42.
    const ACCEPT: &str = "application/openmetrics-text;version=1.0.0,application/openmetrics-text;version=0.0.1;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";

    #[test]
    fn scrapers_get_the_format_that_they_ask_for() {
        let admin = admin();
        let plain = prometheus(&admin, &request(&[])).expect("text");
        assert!(plain.content_type.starts_with("text/plain; version=0.0.4") && !plain.text().contains("# EOF"));
        let answer = prometheus(&admin, &request(&[("accept", ACCEPT), ("accept-encoding", "gzip")])).expect("gzip");
        assert!(answer.content_type.starts_with("application/openmetrics-text; version=1.0.0"));
        assert!(answer.headers.contains(&(CONTENT_ENCODING, "gzip".to_owned())));
        let mut text = String::new();
        flate2::read::GzDecoder::new(&answer.body[..]).read_to_string(&mut text).expect("gzip");
        assert!(text.ends_with("# EOF\n") && answer.body.len() * 3 < text.len());
        for refused in ["identity", "gzip;q=0", "br", ""] {
            let answer = prometheus(&admin, &request(&[("accept-encoding", refused)])).expect("text");
            assert!(answer.text().starts_with("# HELP"), "{refused}");
        }
    }

    #[test]
    fn the_slow_log_is_asked_by_kind() {
        let admin = admin();
        admin.registry.thresholds.set(1000, 100);
        let entry = |at, micros, reply_bytes| SlowLogEntry {
            stages: Default::default(),
            at,
            micros,
            command: "get",
            key: b"k\xff".to_vec(),
            client: "c".into(),
            request_bytes: 9,
            reply_bytes,
        };
        admin.stats.log_slow(&entry(2_000_000, 5000, 0), false);
        admin.stats.log_slow(&entry(3_000_000, 0, 500), false);
        let of = |kind: &str| {
            let mut request = request(&[]);
            request.parameters.insert("kind".into(), kind.into());
            slow_log(&admin, &request).map(|answer| {
                let entries: Vec<Value> = serde_json::from_slice(&answer.body).expect("JSON");
                entries.iter().map(|entry| entry["at"].as_str().expect("a time").to_owned()).collect::<Vec<String>>()
            })
        };
        let [second, third] = ["1970-01-01T00:00:02.000Z", "1970-01-01T00:00:03.000Z"].map(str::to_owned);
        assert_eq!((of("all"), of("slow")), (Ok(vec![third.clone(), second.clone()]), Ok(vec![second])));
        assert_eq!((of("large_reply"), of("large-request")), (Ok(vec![third]), Ok(vec![])));
        assert_eq!(of("fast"), Err(AccessDenial::Argument));
        assert!(slow_log(&admin, &request(&[])).expect("all").text().contains(r#""key":"k\\xff""#));
    }

    #[test]
    fn the_overview_has_what_the_page_and_top_read() {
        let document = overview(&admin(), &request(&[])).expect("an overview");
        let document: Value = serde_json::from_slice(&document.body).expect("JSON");
        for path in ["/node/state", "/counters/requests", "/gauges/clients", "/latency/read/93", "/latency/limits/93"] {
            assert!(document.pointer(path).is_some(), "{path}: {document}");
        }
    }
}
