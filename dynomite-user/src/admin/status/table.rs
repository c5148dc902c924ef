//! Formats the members as the table of `dynomite admin status`, as its JSON, or as the list of `jobs`. Pure.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use dynomite_state::fence::EXCLUDED;

use super::members::{MemberRow, NodeReport};
use super::units::{bytes, duration};
use crate::admin::api::{self, Comparison, Healing, LogStatus};
use crate::admin::check::advice;
use crate::admin::text::{aligned, printable, readable};

const LEGEND: &str = "U up, D down; N normal, J joining, B being rebuilt, S standby, W writes only, R resuming, L leaving, X left, ! refused by the cluster; ? and -: its stats port does not answer\n";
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
    let rows = std::iter::once(TITLES.map(str::to_owned)).chain(members.iter().map(row));
    let lines = aligned(&rows.map(Vec::from).collect::<Vec<_>>());
    let mut out = String::from(LEGEND);
    let mut datacenter = None;
    for (member, line) in members.iter().zip(&lines[1..]) {
        if datacenter != Some(&member.datacenter) {
            datacenter = Some(&member.datacenter);
            let _ = write!(out, "\nDatacenter {}\n{}", member.datacenter, lines[0]);
        }
        out.push_str(line);
    }
    let reports = members.iter().filter_map(|member| member.report.as_ref());
    let mismatches: BTreeSet<&String> =
        reports.flat_map(|report| report.figures.mismatches.values()).map(|(_, why)| why).collect();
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
        // A refused node would blame the healthy members for its lack of a leader.
        let is_excluded = member.report.as_ref().is_some_and(|report| report.figures.is_excluded);
        let text = if is_excluded { EXCLUDED.to_owned() } else { log.text(members) };
        let _ = writeln!(out, "{}{}:{}  {text}", if number == 0 { "\nLog\n" } else { "" }, member.host, member.port);
    }
    let copies = members.iter().filter_map(|member| Some((member.address(), member.progress()?)));
    for (number, (address, progress)) in copies.enumerate() {
        let _ = writeln!(out, "{}{address}  {progress}", if number == 0 { "\nProgress\n" } else { "" });
    }
    out
}

/// `own` is the document with the jobs of the node that was asked.
pub fn jobs(own: &str, members: &[MemberRow]) -> String {
    let mut others = String::new();
    for member in members.iter().filter(|member| !member.is_asked) {
        let mut lines: Vec<String> = member.progress().map(ToString::to_string).into_iter().collect();
        for job in member.report.iter().flat_map(|report| &report.jobs) {
            // A job with a unit waits for the copy, which has its line.
            if job.is_unfinished() && job.unit.is_none() {
                lines.push(format!("{} at {} %, {} for {}", job.name, job.percent, job.state, duration(job.seconds)));
            }
        }
        for line in lines {
            let _ = writeln!(others, "{}", printable(&format!("{}  {line}", member.address())));
        }
    }
    if others.is_empty() {
        readable(own)
    } else if own.trim() == "[]" {
        format!("Jobs of other members\n{others}")
    } else {
        format!("{}\nJobs of other members\n{others}", readable(own))
    }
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
        member.lag.filter(|_| !member.is_rebuilding()).map_or_else(|| "-".to_owned(), duration),
        of_report(&|report| report.figures.version.clone()),
        of_report(&|report| duration(report.figures.uptime_secs)),
        of_report(&|report| report.figures.clients.to_string()),
        of_report(&|report| report.requests_per_second.to_string()),
        of_report(&|report| report.kernel_percent.map_or_else(|| "off".to_owned(), |percent| format!("{percent}%"))),
        datastore.map_or_else(|| "-".to_owned(), |datastore| datastore.keys.to_string()),
        datastore.map_or_else(|| "-".to_owned(), |datastore| bytes(datastore.memory_bytes)),
    ]
}

impl Healing {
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
    fn text(&self, members: &[MemberRow]) -> String {
        let LogStatus { enabled, state, leader, awaited, bytes, conflicts, images, version, version_max, .. } = self;
        if !enabled {
            return state.clone();
        }
        let leader = match (leader.as_str(), awaited.as_str()) {
            ("", "") => "NO LEADER".to_owned(),
            ("", _) => format!("NO LEADER without {awaited}: {}", advice::for_absent(awaited, members)),
            _ => format!("leader {leader}"),
        };
        let newer = if version_max > version {
            format!(" ({version_max} when all members run and read it, and their replaced processes have exited)")
        } else {
            String::new()
        };
        format!("{state}; {leader}; {bytes} bytes, {conflicts} conflicts, {images} images; version {version}{newer}")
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
            filling_percent: report.and_then(|report| report.figures.filling.as_ref()?.percent),
            progress: member.progress().cloned(),
            requests_per_second: report.map(|report| report.requests_per_second),
            kernel_percent: report.and_then(|report| report.kernel_percent),
            lag_seconds: member.lag.filter(|_| !member.is_rebuilding()),
            excluded: report.map(|report| report.figures.is_excluded),
            mismatches: report.map(|report| report.figures.mismatches.values().map(|(_, why)| why.clone()).collect()),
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
    use serde_json::{Value, json};

    use super::*;
    use crate::admin::codes::{Task, Unit};
    use crate::admin::status::figures::Figures;
    use crate::admin::status::members::{add_lags, members};

    const DESCRIBED: &str = r#"{"dcs": [{"name":"dc1","racks": [{"name":"r1","servers": [
        {"name":"10.0.0.1","host":"n1","port":8101,"token":0,"state":"NORMAL"},
        {"name":"10.0.0.2","host":"10.0.0.2","port":8101,"token":2147483648,"state":"STANDBY"}]},
        {"name":"r2","servers": [{"name":"n3","host":"n3","port":8101,"token":7,"state":"DOWN"}]}]},
        {"name":"dc2","racks": [{"name":"x","servers": [{"name":"c","host":"c","port":8101,"token":3}]}]}]}"#;

    #[test]
    fn a_refused_node_blames_no_member_for_its_lack_of_a_leader() {
        let line = |is_excluded| {
            let log = Some(LogStatus { enabled: true, awaited: "n3:8101".into(), ..LogStatus::default() });
            let figures = Figures { log, is_excluded, ..Figures::default() };
            let report = Some(NodeReport { figures, ..NodeReport::default() });
            text(&[MemberRow { host: "n1".into(), port: 1, report, ..MemberRow::default() }])
        };
        assert!(line(false).contains("NO LEADER without n3:8101"));
        assert!(line(true).contains("Log\nn1:1  the cluster refuses this node\n"), "{}", line(true));
    }

    #[test]
    fn the_jobs_of_other_members_follow_the_own_ones() {
        let (percent, seconds_left) = (Some(43), Some(61));
        let join = api::Progress {
            task: Task::Join,
            unit: Unit::Keys,
            percent,
            per_second: 90,
            seconds_left,
            ..Default::default()
        };
        let job = |state: &str| api::Job { job: 1, name: "repair".into(), state: state.into(), ..Default::default() };
        let mut report = NodeReport { jobs: vec![job("running"), job("done")], ..NodeReport::default() };
        join.add_to(&mut report.jobs);
        report.server.progress = Some(join);
        let mut members = [MemberRow { host: "n".into(), port: 1, report: Some(report), ..MemberRow::default() }];
        let others =
            "Jobs of other members\nn:1  join at 43 %, 90 keys/s, 1m 1s left\nn:1  repair at 0 %, running for 0s\n";
        assert_eq!(jobs("[]\n", &members), others);
        assert_eq!(jobs(r#"[{"job":1}]"#, &members), format!("JOB\n1\n\n{others}"));
        members[0].is_asked = true;
        assert_eq!(jobs("[]\n", &members), "none\n");
    }

    #[test]
    fn a_table_shows_every_member() {
        let mut members = members(DESCRIBED, "n1:8101:r1:dc1:0|n3:8101:r2:dc1:7,9").expect("members");
        assert_eq!(members.iter().map(|member| member.is_asked).collect::<Vec<_>>(), [true, false, false, false]);
        let behind = [("n3:8101".to_owned(), 75)].into();
        let figures =
            Figures { version: "0.1.0".into(), uptime_secs: 90_000, clients: 12, behind, ..Figures::default() };
        let filling = api::Progress {
            unit: Unit::Keys,
            percent: Some(43),
            per_second: 90,
            seconds_left: Some(61),
            ..Default::default()
        };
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
            figures: Figures {
                uptime_secs: 61,
                is_datastore_up: Some(false),
                filling: Some(filling.clone()),
                ..figures
            },
            server: api::Server { progress: Some(filling), ..api::Server::default() },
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

Progress
10.0.0.2:8101  copy at 43 %, 90 keys/s, 1m 1s left
";
        assert_eq!(text(&members), format!("{LEGEND}{expected}"));
        let json: Value = serde_json::from_str(&json(&members)).expect("JSON");
        assert_eq!(
            (&json[0]["state"], &json[2]["tokens"], &json[3]["up"]),
            (&json!("NORMAL"), &json!([7, 9]), &json!(null))
        );
    }
}
