//! Turns documents of stats ports into a table of the members. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde_json::Value;

use crate::admin::api::{self, Comparison, Healing, LogStatus};
use crate::admin::monitoring::shares;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct MemberRow {
    pub datacenter: String,
    pub rack: String,
    pub host: String,
    pub port: u16,
    pub tokens: Vec<u32>,
    /// The part of the ring that it owns in its rack, from 0 to 1.
    pub share: f64,
    /// As the node that was asked sees it: UP, DOWN, or the state of a node that is up. `None`: it does not say.
    pub seen: Option<String>,
    /// It is the node that was asked.
    pub is_asked: bool,
    pub report: Option<NodeReport>,
    /// For how many seconds it has been behind the others. `None`: unknown.
    pub lag: Option<u64>,
}

/// A node's own report of its state, from its stats port.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeReport {
    pub state: String,
    pub requests_per_second: u64,
    /// The share of them that the kernel has answered. `None`: the fast path is off.
    pub kernel_percent: Option<u64>,
    pub figures: Figures,
    pub server: api::Server,
    pub ring: Vec<api::RingMember>,
    pub datastore: Option<api::Datastore>,
}

/// The part of `/info` that is shown.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Figures {
    pub version: String,
    pub uptime_secs: u64,
    pub clients: u64,
    pub requests: u64,
    /// `None`: the node does not say.
    pub is_datastore_up: Option<bool>,
    pub filling: Option<Filling>,
    /// Requests that the kernel has answered. `None`: the fast path is off.
    pub by_kernel: Option<u64>,
    /// Peers that have missed writes, as far as this node knows, and for how many seconds they have been behind.
    pub behind: BTreeMap<String, u64>,
    pub healing: Healing,
    pub log: Option<LogStatus>,
    /// The cluster refuses this node.
    pub is_excluded: bool,
    /// Why links of this node are refused.
    pub mismatches: Vec<String>,
}

impl Healing {
    fn of(info: &Value) -> Healing {
        let of_node = |name: &str| info["node"][name].as_u64().unwrap_or(0);
        let sum = |prefix: &str| {
            let hints = info["hints"].as_object().into_iter().flatten();
            hints.filter(|(name, _)| name.starts_with(prefix)).filter_map(|(_, count)| count.as_u64()).sum()
        };
        let (keys_differing, keys_undecided) = (of_node("keys_divergent"), of_node("keys_undecided"));
        let age_seconds = info["timestamp"].as_u64().unwrap_or(0).saturating_sub(of_node("compared_at") / 1000);
        Healing {
            hints: sum("pending_"),
            hint_bytes: sum("bytes_"),
            hints_dropped: sum("dropped"),
            keys_healed: of_node("keys_healed"),
            comparison: (of_node("compared_at") > 0).then_some(Comparison {
                age_seconds,
                keys_differing,
                keys_undecided,
            }),
        }
    }

    /// With the log, the hints stand for the entries that other replicas lack.
    fn text(&self, has_log: bool) -> String {
        let Healing { hints, hint_bytes, hints_dropped: dropped, keys_healed, comparison } = self;
        let comparison = comparison.as_ref().map_or_else(
            || "not compared yet".to_owned(),
            |Comparison { age_seconds, keys_differing, keys_undecided }| {
                format!(
                    "compared {} ago: {keys_differing} differed, {keys_undecided} undecided",
                    duration(*age_seconds)
                )
            },
        );
        let kept = match has_log {
            true => format!("{hints} entries for others"),
            false => format!("{hints} hints for others ({hint_bytes} bytes, {dropped} dropped)"),
        };
        format!("{kept}; {keys_healed} keys healed; {comparison}")
    }
}

impl LogStatus {
    fn of(info: &Value) -> Option<LogStatus> {
        let log = info.get("log")?;
        let [state, leader, awaited] =
            ["state", "leader", "awaited"].map(|name| log[name].as_str().unwrap_or_default().to_owned());
        let state = if log["full"] == 1 { format!("{state}, but the log is FULL") } else { state };
        let [bytes, conflicts, images] = ["bytes", "conflicts", "images"].map(|name| log[name].as_u64().unwrap_or(0));
        Some(LogStatus { enabled: log["enabled"] == 1, state, leader, awaited, bytes, conflicts, images })
    }

    fn text(&self) -> String {
        let LogStatus { enabled, state, leader, awaited, bytes, conflicts, images } = self;
        if !enabled {
            return state.clone();
        }
        let leader = match (leader.as_str(), awaited.as_str()) {
            ("", "") => "NO LEADER".to_owned(),
            ("", _) => format!(
                "NO LEADER without {awaited}: start them, or run `dynomite admin remove {}` if they are gone for good",
                awaited.replace(' ', "")
            ),
            _ => format!("leader {leader}"),
        };
        format!("{state}; {leader}; {bytes} bytes, {conflicts} conflicts, {images} images")
    }
}

/// How far a node is that gets its data from a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filling {
    pub percent: u64,
    pub keys: u64,
    pub keys_per_second: u64,
    pub seconds_left: u64,
}

impl Figures {
    pub fn of(info: &str) -> Option<Figures> {
        let info: Value = serde_json::from_str(info).ok()?;
        // The pool may have any name.
        let pool = info.as_object()?.values().find(|value| value.get("client_connections").is_some())?;
        let number = |value: &Value, name: &str| value.get(name).and_then(Value::as_u64).unwrap_or(0);
        let kernel = info.get("kernel").filter(|kernel| number(kernel, "route_on") == 1);
        let hints = info.get("hints").and_then(Value::as_object);
        let behind = hints.into_iter().flatten().filter_map(|(name, seconds)| {
            let peer = name.strip_prefix("oldest_seconds_")?;
            let is_behind =
                ["pending", "unknown"].iter().any(|name| number(&info["hints"], &format!("{name}_{peer}")) > 0);
            Some((peer.to_owned(), seconds.as_u64().filter(|_| is_behind)?))
        });
        let of_node = |name| info.get("node").map_or(0, |node| number(node, name));
        let membership = info["membership"].as_object().into_iter().flatten();
        let mismatches =
            membership.filter(|(name, _)| name.starts_with("mismatch_")).filter_map(|(_, why)| why.as_str());
        Some(Figures {
            version: info.get("version")?.as_str()?.to_owned(),
            uptime_secs: number(&info, "uptime"),
            clients: number(pool, "client_connections"),
            requests: number(pool, "client_read_requests") + number(pool, "client_write_requests"),
            is_datastore_up: info.pointer("/datastore/up").and_then(Value::as_u64).map(|up| up > 0),
            filling: (of_node("filling") > 0).then(|| Filling {
                percent: of_node("fill_percent"),
                keys: of_node("fill_keys"),
                keys_per_second: of_node("fill_keys_per_second"),
                seconds_left: of_node("fill_seconds_left"),
            }),
            by_kernel: kernel.map(|kernel| number(kernel, "verdicts_routed")),
            behind: behind.collect(),
            healing: Healing::of(&info),
            log: LogStatus::of(&info),
            is_excluded: number(&info["membership"], "excluded") > 0,
            mismatches: mismatches.map(str::to_owned).collect(),
        })
    }
}

/// `described`: `/cluster_describe`. `entries`: the same nodes as in dyn_seeds, with all their tokens, if the node has that.
pub fn members(described: &str, entries: &str) -> Option<Vec<MemberRow>> {
    let described: api::Cluster = serde_json::from_str(described).ok()?;
    let all_tokens: BTreeMap<&str, Vec<u32>> = entries.split('|').filter_map(tokens_of).collect();
    // A node begins with itself.
    let asked = entries.split('|').find_map(tokens_of).map(|(address, _)| address);
    let mut members = Vec::new();
    for datacenter in described.dcs? {
        for rack in datacenter.racks {
            for api::ClusterNode { host, port, token, state } in rack.servers {
                let address = format!("{host}:{port}");
                members.push(MemberRow {
                    datacenter: datacenter.name.clone(),
                    rack: rack.name.clone(),
                    tokens: all_tokens.get(address.as_str()).cloned().unwrap_or(vec![token as u32]),
                    host,
                    port,
                    seen: state,
                    is_asked: asked == Some(address.as_str()),
                    ..MemberRow::default()
                });
            }
        }
    }
    members.sort_by_cached_key(|member| {
        (member.datacenter.clone(), member.rack.clone(), member.tokens.iter().min().copied())
    });
    share_out(&mut members);
    Some(members)
}

/// Returns true if these entries are from another node than that at `address`, on its host.
pub fn is_other_on_same_host(entries: &str, address: &str) -> bool {
    let answering = entries.split('|').find_map(tokens_of).and_then(|(own, _)| own.rsplit_once(':'));
    answering.zip(address.rsplit_once(':')).is_some_and(|(one, other)| one.0 == other.0 && one.1 != other.1)
}

/// Parses `host:port:rack:datacenter:tokens`.
fn tokens_of(entry: &str) -> Option<(&str, Vec<u32>)> {
    let mut parts = entry.trim().rsplitn(4, ':');
    let tokens = parts.next()?.split(',').map(|token| token.parse().ok()).collect::<Option<Vec<u32>>>()?;
    Some((parts.nth(2)?, tokens))
}

pub fn add_lags(members: &mut [MemberRow]) {
    for at in 0..members.len() {
        let (address, reports) = (members[at].address(), members.iter().filter_map(|member| member.report.as_ref()));
        members[at].lag = reports.map(|report| report.figures.behind.get(&address).copied().unwrap_or(0)).max();
    }
}

fn share_out(members: &mut [MemberRow]) {
    let shares = shares(members.iter().map(|member| (&*member.datacenter, &*member.rack, member.tokens.clone())));
    members.iter_mut().zip(shares).for_each(|(member, share)| member.share = share);
}

impl MemberRow {
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Returns why its datastore may lack acknowledged writes, as the predicate of a sentence.
    pub fn why_not_current(&self) -> Option<String> {
        match (self.report.as_ref().map(|report| &report.server.not_ready), self.letters().as_str()) {
            (Some(reasons), _) if !reasons.is_empty() => Some(format!("is not ready ({})", reasons.join("; "))),
            (_, "UN") => self.lag.filter(|lag| *lag > 0).map(|lag| format!("has lacked writes for {}", duration(lag))),
            _ => Some("is not up and NORMAL".to_owned()),
        }
    }

    /// Two letters, as other programs have them: whether it is up, and its state.
    pub fn letters(&self) -> String {
        let up = match self.seen.as_deref() {
            Some("DOWN") => 'D',
            Some(_) => 'U',
            None if self.report.is_some() => 'U',
            None => '?',
        };
        let state = match self.report.as_ref().map(|report| report.state.as_str()).or(self.seen.as_deref()) {
            _ if self.report.as_ref().is_some_and(|report| report.figures.is_excluded) => '!',
            Some("NORMAL") => 'N',
            Some("JOINING") => 'J',
            Some("STANDBY") => 'S',
            Some("WRITES_ONLY") => 'W',
            Some("RESUMING") => 'R',
            Some("LEAVING") => 'L',
            Some("LEFT") => 'X',
            _ => '?',
        };
        format!("{up}{state}")
    }
}

const LEGEND: &str = "U up, D down; N normal, J joining, S standby, W writes only, R resuming, L leaving, X left, ! refused by the cluster; ? and -: its stats port does not answer\n";
const TITLES: [&str; 14] = [
    "--",
    "ADDRESS",
    "RACK",
    "OWNS",
    "TOKEN",
    "DATASTORE",
    "LAG",
    "VERSION",
    "UPTIME",
    "CLIENTS",
    "REQUESTS/S",
    "KERNEL",
    "KEYS",
    "MEMORY",
];

pub fn text(members: &[MemberRow]) -> String {
    let rows: Vec<[String; TITLES.len()]> = members.iter().map(row).collect();
    let width = |column: usize| {
        let texts = rows.iter().map(|row| row[column].chars().count());
        texts.chain([TITLES[column].len()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..TITLES.len()).map(width).collect();
    let line = |cells: &[&str]| {
        let cells = cells.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
    };
    let mut out = String::from(LEGEND);
    let mut datacenter = None;
    for (member, row) in members.iter().zip(&rows) {
        if datacenter != Some(&member.datacenter) {
            datacenter = Some(&member.datacenter);
            let _ = write!(out, "\nDatacenter {}\n{}", member.datacenter, line(&TITLES));
        }
        out.push_str(&line(&row.each_ref().map(String::as_str)));
    }
    let reports = members.iter().filter_map(|member| member.report.as_ref());
    let mismatches: BTreeSet<&String> = reports.flat_map(|report| &report.figures.mismatches).collect();
    for (number, mismatch) in mismatches.into_iter().enumerate() {
        let _ = writeln!(out, "{}{mismatch}", if number == 0 { "\nRefused links\n" } else { "" });
    }
    let denied = members.iter().filter_map(|member| Some((member, &member.report.as_ref()?.server.datastore_denies)));
    for (number, (member, names)) in denied.filter(|(_, names)| !names.is_empty()).enumerate() {
        let title = if number == 0 { "\nDenied commands\n" } else { "" };
        let _ = writeln!(out, "{title}{}:{}  the datastore denies {}", member.host, member.port, names.join(", "));
    }
    let healing = members.iter().filter_map(|member| Some((member, &member.report.as_ref()?.figures)));
    for (number, (member, figures)) in healing.filter(|(_, figures)| figures.healing != Healing::default()).enumerate()
    {
        let title = if number == 0 { "\nHealing\n" } else { "" };
        let has_log = figures.log.as_ref().is_some_and(|log| log.enabled);
        let _ = writeln!(out, "{title}{}:{}  {}", member.host, member.port, figures.healing.text(has_log));
    }
    let logs = members.iter().filter_map(|member| Some((member, member.report.as_ref()?.figures.log.as_ref()?)));
    for (number, (member, log)) in logs.enumerate() {
        let _ = writeln!(
            out,
            "{}{}:{}  {}",
            if number == 0 { "\nLog\n" } else { "" },
            member.host,
            member.port,
            log.text()
        );
    }
    let filling = members.iter().filter_map(|member| Some((member, member.report.as_ref()?.figures.filling.as_ref()?)));
    for (member, Filling { percent, keys, keys_per_second, seconds_left }) in filling {
        let _ = write!(
            out,
            "\n{}:{} copies keys: {percent} %, {keys} keys, {keys_per_second} keys/s, {} left\n",
            member.host,
            member.port,
            duration(*seconds_left)
        );
    }
    out
}

fn row(member: &MemberRow) -> [String; TITLES.len()] {
    let datastore = member.report.as_ref().and_then(|report| report.datastore.as_ref());
    let of_report = |show: &dyn Fn(&NodeReport) -> String| member.report.as_ref().map_or_else(|| "-".to_owned(), show);
    let token = match member.tokens.as_slice() {
        [one] => one.to_string(),
        several => format!("{} tokens", several.len()),
    };
    [
        member.letters(),
        format!("{}:{}", member.host, member.port),
        member.rack.clone(),
        format!("{:.1}%", member.share * 100.0),
        token,
        of_report(&|report| match report.figures.is_datastore_up {
            Some(true) => "up".to_owned(),
            Some(false) => "AWAY".to_owned(),
            None => "-".to_owned(),
        }),
        member.lag.map_or_else(|| "-".to_owned(), duration),
        of_report(&|report| report.figures.version.clone()),
        of_report(&|report| duration(report.figures.uptime_secs)),
        of_report(&|report| report.figures.clients.to_string()),
        of_report(&|report| report.requests_per_second.to_string()),
        of_report(&|report| report.kernel_percent.map_or_else(|| "off".to_owned(), |percent| format!("{percent}%"))),
        datastore.map_or_else(|| "-".to_owned(), |datastore| datastore.keys.to_string()),
        datastore.map_or_else(|| "-".to_owned(), |datastore| bytes(datastore.memory_bytes)),
    ]
}

pub fn bytes(count: u64) -> String {
    let units = [("GB", 30), ("MB", 20), ("KB", 10)];
    let unit = units.into_iter().find(|(_, bits)| count >> bits > 0);
    unit.map_or_else(
        || format!("{count} B"),
        |(unit, bits)| format!("{:.1} {unit}", count as f64 / f64::from(1 << bits)),
    )
}

/// The two largest units.
pub fn duration(secs: u64) -> String {
    let (days, hours, minutes) = (secs / 86_400, secs / 3600 % 24, secs / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{secs}s"),
        (0, 0, _) => format!("{minutes}m {}s", secs % 60),
        (0, ..) => format!("{hours}h {minutes}m"),
        _ => format!("{days}d {hours}h"),
    }
}

pub fn json(members: &[MemberRow]) -> String {
    let member = |member: &MemberRow| {
        let report = member.report.as_ref();
        api::MemberStatus {
            datacenter: member.datacenter.clone(),
            rack: member.rack.clone(),
            host: member.host.clone(),
            port: member.port,
            tokens: member.tokens.clone(),
            owns: member.share,
            up: member.seen.as_ref().map(|seen| seen != "DOWN"),
            state: report.map(|report| report.state.clone()),
            datastore_up: report.and_then(|report| report.figures.is_datastore_up),
            version: report.map(|report| report.figures.version.clone()),
            uptime: report.map(|report| report.figures.uptime_secs),
            clients: report.map(|report| report.figures.clients),
            filling_percent: report.and_then(|report| Some(report.figures.filling.as_ref()?.percent)),
            requests_per_second: report.map(|report| report.requests_per_second),
            kernel_percent: report.and_then(|report| report.kernel_percent),
            lag_seconds: member.lag,
            excluded: report.map(|report| report.figures.is_excluded),
            mismatches: report.map(|report| report.figures.mismatches.clone()),
            datastore_denies: report.map(|report| report.server.datastore_denies.clone()),
            healing: report.map(|report| report.figures.healing.clone()),
            log: report.and_then(|report| report.figures.log.clone()),
            keys: report.and_then(|report| Some(report.datastore.as_ref()?.keys)),
            memory_bytes: report.and_then(|report| Some(report.datastore.as_ref()?.memory_bytes)),
        }
    };
    api::to_line(&members.iter().map(member).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stats_port_may_belong_to_another_node_of_the_host() {
        let entries = "a:1:r1:dc:0|a:2:r2:dc:0";
        assert_eq!(["a:1", "a:2", "b:2"].map(|address| is_other_on_same_host(entries, address)), [false, true, false]);
        assert!(!is_other_on_same_host("", "a:2"), "a C node does not say");
    }

    const DESCRIBED: &str = r#"{"dcs": [{"name":"dc1","racks": [{"name":"r1","servers": [
        {"name":"10.0.0.1","host":"n1","port":8101,"token":0,"state":"NORMAL"},
        {"name":"10.0.0.2","host":"10.0.0.2","port":8101,"token":2147483648,"state":"STANDBY"}]},
        {"name":"r2","servers": [{"name":"n3","host":"n3","port":8101,"token":7,"state":"DOWN"}]}]},
        {"name":"dc2","racks": [{"name":"x","servers": [{"name":"c","host":"c","port":8101,"token":3}]}]}]}"#;

    #[test]
    fn a_table_shows_every_member() {
        let mut members = members(DESCRIBED, "n1:8101:r1:dc1:0|n3:8101:r2:dc1:7,9").expect("members");
        assert_eq!(members.iter().map(|member| member.is_asked).collect::<Vec<_>>(), [true, false, false, false]);
        let behind = [("n3:8101".to_owned(), 75)].into();
        let figures =
            Figures { version: "0.1.0".into(), uptime_secs: 90_000, clients: 12, behind, ..Figures::default() };
        let filling = Filling { percent: 43, keys: 1000, keys_per_second: 90, seconds_left: 61 };
        members[0].report = Some(NodeReport {
            state: "NORMAL".into(),
            requests_per_second: 1200,
            kernel_percent: Some(43),
            figures: figures.clone(),
            datastore: Some(api::Datastore { keys: 70, memory_bytes: 3 << 19, ..api::Datastore::default() }),
            ..NodeReport::default()
        });
        members[1].report = Some(NodeReport {
            state: "WRITES_ONLY".into(),
            figures: Figures { uptime_secs: 61, is_datastore_up: Some(false), filling: Some(filling), ..figures },
            ..NodeReport::default()
        });
        add_lags(&mut members);
        let expected = "
Datacenter dc1
--  ADDRESS        RACK  OWNS    TOKEN       DATASTORE  LAG     VERSION  UPTIME  CLIENTS  REQUESTS/S  KERNEL  KEYS  MEMORY
UN  n1:8101        r1    50.0%   0           -          0s      0.1.0    1d 1h   12       1200        43%     70    1.5 MB
UW  10.0.0.2:8101  r1    50.0%   2147483648  AWAY       0s      0.1.0    1m 1s   12       0           off     -     -
D?  n3:8101        r2    100.0%  2 tokens    -          1m 15s  -        -       -        -           -       -     -

Datacenter dc2
--  ADDRESS        RACK  OWNS    TOKEN       DATASTORE  LAG     VERSION  UPTIME  CLIENTS  REQUESTS/S  KERNEL  KEYS  MEMORY
??  c:8101         x     100.0%  3           -          0s      -        -       -        -           -       -     -

10.0.0.2:8101 copies keys: 43 %, 1000 keys, 90 keys/s, 1m 1s left
";
        assert_eq!(text(&members), format!("{LEGEND}{expected}"));
        let json: Value = serde_json::from_str(&json(&members)).expect("JSON");
        assert_eq!(
            (&json[0]["state"], &json[2]["tokens"], &json[3]["up"]),
            (&json!("NORMAL"), &json!([7, 9]), &json!(null))
        );
    }

    #[test]
    fn ranges_come_to_the_whole_ring() {
        let mut members: Vec<MemberRow> = [vec![100, 3_000_000_000], vec![5, u32::MAX], vec![2_000_000_000]]
            .map(|tokens| MemberRow { tokens, ..MemberRow::default() })
            .into();
        share_out(&mut members);
        assert!((members.iter().map(|member| member.share).sum::<f64>() - 1.0).abs() < 1e-9);
        assert!((members[2].share - 1_999_999_900.0 / 4_294_967_296.0).abs() < 1e-9);
    }

    #[test]
    fn figures_of_any_pool() {
        let info = r#"{"service":"dynomite","version":"v0.6","uptime":9,"any name": {"client_connections":2,
            "client_read_requests":3,"client_write_requests":4,"127.0.0.1:1": {"x":1}},
            "kernel": {"route_on":1,"verdicts_routed":5}, "hints": {"pending_a:1":1,"oldest_seconds_a:1":6,
            "unknown_a:1":0,"pending_b:1":0,"oldest_seconds_b:1":9,"unknown_b:1":0}, "datastore": {"up":1},
            "membership": {"excluded":1,"mismatches":1,"mismatch_b:1":"why"}}"#;
        let wanted = Figures {
            log: None,
            version: "v0.6".into(),
            uptime_secs: 9,
            clients: 2,
            requests: 7,
            is_datastore_up: Some(true),
            filling: None,
            by_kernel: Some(5),
            behind: [("a:1".to_owned(), 6)].into(),
            healing: Healing { hints: 1, ..Healing::default() },
            is_excluded: true,
            mismatches: vec!["why".to_owned()],
        };
        assert_eq!(Figures::of(info), Some(wanted));
        assert_eq!(
            (Figures::of("OK"), Figures::of("{}"), members("OK", ""), members("{}", "")),
            (None, None, None, None)
        );
    }
}
