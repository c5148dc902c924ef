//! `dynomite admin check`: judges the reports of all members, and says what to do about each problem. Pure.
//! A fault gets one line: `links` finds the nodes that are its cause, and their further symptoms are left out.

pub mod advice;
mod availability;
mod disk;
mod former;
pub mod keys;
mod links;
mod service;
mod settings;
mod shards;
mod sharing;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use dynomite_base::address::is_invisible;

use super::api::{self, Finding};
use super::codes::{LogCode, NotReadyCode};
use super::status::{MemberRow, NodeReport, bytes, duration};

/// A replica that is behind for less is only receiving the latest writes.
const LAG_SECONDS: u64 = 2;
/// A node may have so many percent of the mean of its rack.
const BALANCE_PERCENT: u64 = 125;
/// Smaller differences between nodes do not matter.
const BALANCE_KEYS: u64 = 1000;
const BALANCE_BYTES: u64 = 64 << 20;
const MEMORY_PERCENT: u64 = 90;
/// A datastore is slow if it was so in this many of the last ten seconds.
const SLOW_SECONDS: usize = 6;
/// Clocks that are synchronized differ by far less.
const CLOCK_SECONDS: u64 = 1;

/// The members whose stats ports answer.
type Reports<'a> = [(&'a MemberRow, &'a NodeReport)];

#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, level: &str, subject: &str, finding: impl Into<String>, action: impl Into<String>) {
        let nodes = if subject == "cluster" { Vec::new() } else { vec![subject.to_owned()] };
        let (level, subject) = (level.to_owned(), subject.to_owned());
        self.0.push(Finding { level, subject, finding: finding.into(), action: action.into(), nodes });
    }

    fn problem(&mut self, subject: &str, finding: impl Into<String>, action: impl Into<String>) {
        self.add("problem", subject, finding, action);
    }

    /// Adds work that ends by itself. The cluster is not healthy until then, but needs no operator.
    fn progress(&mut self, subject: &str, finding: impl Into<String>) {
        self.add("progress", subject, finding, "wait for it");
    }

    /// Sets the nodes that the last finding is about.
    fn about(&mut self, nodes: &[String]) {
        if let Some(finding) = self.0.last_mut() {
            finding.nodes = nodes.to_vec();
        }
    }

    fn warning(&mut self, subject: &str, finding: impl Into<String>, action: impl Into<String>) {
        self.add("warning", subject, finding, action);
    }
}

pub fn judge(members: &[MemberRow]) -> api::Check {
    let mut found = Findings::default();
    let reports: Vec<(&MemberRow, &NodeReport)> =
        members.iter().filter_map(|member| Some((member, member.report.as_ref()?))).collect();
    let in_doubt = reports.iter().filter_map(|(_, report)| Some(report.figures.log.as_ref()?.keys_in_doubt)).max();
    // The ring of a node that is no member is out of date, so all other findings would mislead.
    if let Some((member, report)) = reports.iter().find(|(member, _)| member.is_asked)
        && let Some((finding, action)) = former::judge(member, report, &reports)
    {
        found.problem(&member.address(), finding, action);
        return api::Check { healthy: false, members: members.len(), findings: found.0, availability: None };
    }
    let mut causes = links::judge(members, &reports, &mut found);
    causes.extend(sharing::judge(&reports, &mut found));
    for member in members.iter().filter(|member| !causes.contains(&member.address())) {
        let address = member.address();
        match &member.report {
            Some(report) => node(member, report, &mut found),
            None if member.answers_anybody(members) || member.seen.is_none() => found.problem(
                &address,
                "its stats port does not answer, so the node is not checked",
                "check the network; its stats_listen needs the same port, and an address that this host reaches",
            ),
            None => found.problem(
                &address,
                "the node is down",
                match in_doubt.unwrap_or(0) {
                    0 => advice::for_absent(&address, members),
                    keys => format!(
                        "start it if its disk exists: other nodes wait for {keys} keys, and only this one may have them"
                    ),
                },
            ),
        }
    }
    let reports: Vec<_> = reports.into_iter().filter(|(member, _)| !causes.contains(&member.address())).collect();
    links::rings(&reports, &mut found);
    replication(&reports, &mut found);
    service::judge(members, &reports, &causes, &mut found);
    settings::judge(members, &reports, &mut found);
    clocks(&reports, &mut found);
    keys::judge(members, &reports, &mut found);
    shards::judge(members, &mut found);
    balance(&reports, &mut found);
    let versions: BTreeSet<&str> = reports.iter().map(|(_, report)| report.figures.version.as_str()).collect();
    if versions.len() > 1 {
        let versions =
            versions.into_iter().map(|one| if one.is_empty() { "unknown" } else { one }).collect::<Vec<_>>().join(", ");
        found.warning("cluster", format!("the nodes have the versions {versions}"), "finish the upgrade");
    }
    found.0.sort_by_key(|finding| (finding.level != "problem", finding.level != "progress"));
    let healthy = found.0.iter().all(|finding| finding.level == "warning");
    api::Check { healthy, members: members.len(), findings: found.0, availability: availability::judge(members) }
}

/// Returns the result for a survey that has failed at its first node.
pub fn unanswered(why: &str) -> api::Check {
    let mut found = Findings::default();
    found.problem("cluster", format!("the members are not checked ({why})"), "run `dynomite admin check`");
    api::Check { healthy: false, members: 0, findings: found.0, availability: None }
}

/// Returns the reasons for which a node is not ready, apart from its state.
fn causes(server: &api::Server) -> impl Iterator<Item = &String> {
    let reasons = server.not_ready.iter().zip(&server.not_ready_codes);
    reasons.filter(|(_, code)| **code != NotReadyCode::State).map(|(why, _)| why)
}

fn node(member: &MemberRow, report: &NodeReport, found: &mut Findings) {
    let (address, figures) = (&member.address(), &report.figures);
    let kinds = [("values of these keys", "rebuild"), ("deletions and updates", "accept-loss")];
    for ((what, command), names) in
        kinds.iter().zip(&figures.unmerged).filter_map(|(kind, names)| Some((kind, names.as_ref()?)))
    {
        let finding = format!("the node has served alone, and the cluster has not taken its {what}: {names}");
        let action = format!("repeat those that must count, and then run `dynomite admin {command}` at that node");
        found.problem(address, finding, action);
    }
    let trouble = report.server.why_not_ready(NotReadyCode::CannotJoinLog);
    if let Some(why) = trouble {
        found.problem(address, why, "see docs/log.md#a-node-that-cannot-use-the-log");
    }
    match (report.state.as_str(), member.progress()) {
        _ if trouble.is_some() => {}
        _ if let Some(why) = report.server.why_not_ready(NotReadyCode::DatastoreRefuses) => {
            found.problem(address, why, "correct the datastore's configuration; see docs/datastore.md");
        }
        // `replication` names these states, which no waiting ends.
        _ if figures
            .log
            .as_ref()
            .is_some_and(|log| matches!(log.state_code, LogCode::Diverged | LogCode::Incomplete)) => {}
        _ if figures.is_datastore_up == Some(false) => {
            found.problem(
                address,
                "its datastore is down",
                "start it; if it runs, check its password, and read the node's log",
            );
        }
        (state @ ("STANDBY" | "WRITES_ONLY"), _) => {
            found.problem(
                address,
                format!("its state is {state}"),
                "run `dynomite admin state normal` or `join` on it",
            );
        }
        (_, Some(progress)) if progress.stalled => {
            found.problem(address, progress.to_string(), "check its links and the datastores, and read the node's log");
        }
        (_, Some(progress)) if progress.loses_ground() => {
            let action = "clients write faster than it advances, so check its links and its datastore if that lasts";
            found.add("progress", address, progress.to_string(), action);
        }
        (_, Some(progress)) => found.progress(address, progress.to_string()),
        _ if member.is_starting() => {
            found.progress(address, format!("the node is starting ({})", report.server.not_ready.join("; ")));
        }
        ("LEAVING", _) => found.progress(address, "the node leaves when no other one needs it"),
        ("NORMAL", _) if report.server.not_ready.is_empty() => {}
        ("NORMAL", _) => {
            let why = report.server.not_ready.join("; ");
            found.problem(address, format!("the node is not ready: {why}"), "read the node's log if that lasts");
        }
        (state, _) => found.problem(
            address,
            causes(&report.server).fold(format!("its state is {state}"), |text, why| format!("{text}; {why}")),
            "follow `dynomite admin status` and the log lines of that node",
        ),
    }
    // These causes have their own lines.
    let explains_lag = trouble.is_some() || figures.is_datastore_up == Some(false) || member.is_busy();
    if let Some(lag) = member.lag.filter(|lag| *lag >= LAG_SECONDS && !explains_lag) {
        let finding = format!("the replica has lacked writes for {}", duration(lag));
        found.problem(address, finding, "check its links and its datastore if that grows");
    }
    if !report.server.datastore_denies.is_empty() {
        let names = report.server.datastore_denies.join(", ");
        found.warning(address, format!("its datastore denies {names}"), "allow them in the datastore's ACL");
    }
    for (setting, count) in report.datastore.iter().flat_map(|datastore| &datastore.connections_closed) {
        let finding = format!("its datastore has closed or refused {count} connections because of {setting}");
        let action =
            "raise that limit, unless the connections were of other clients; CONFIG RESETSTAT ends this warning";
        found.warning(address, finding, action);
    }
    for name in &report.server.missing_interfaces {
        let finding = format!("its host has no interface {name}, so the guard inspects nothing there");
        found.warning(address, finding, "correct kernel.interface and restart the node; `ip link` lists the names");
    }
    if let (count @ 1.., prefixes) = &figures.foreign_script_keys {
        let option = match prefixes.as_str() {
            "" => String::new(),
            prefixes => format!(", or move to a cluster with `hash_prefixes: [{prefixes}]`"),
        };
        found.warning(
            address,
            format!(
                "scripts have asked for {count} undeclared keys of other owners since its start, and cannot reach them"
            ),
            format!("give the keys of each script a common hash tag{option}"),
        );
    }
    for ((count, key), what) in [
        (&figures.skipped_entries, "stream entries have arrived too late for a consumer group"),
        (&figures.double_pops, "list elements were popped or removed at two replicas"),
    ] {
        if *count > 0 {
            let text = format!("{count} {what} since its start, for example in '{key}'");
            found.warning(address, text, "use each queue or stream in one datacenter, at a quorum level");
        }
    }
    for certificate in &report.server.certificates {
        found.problem(address, certificate, advice::for_certificate(member));
    }
    // No client waits for a datastore that is being rebuilt.
    if report.server.datastore_slow_seconds >= SLOW_SECONDS && !(member.is_rebuilding() && member.is_copying()) {
        let seconds = report.server.datastore_slow_seconds;
        let finding = format!("its datastore is slow: replies took over 100 ms in {seconds} of the last 10 seconds");
        found.problem(address, finding, "check the load of that datastore's host, and the SLOWLOG of a Redis");
    }
    if let Some(datastore) = report.datastore.as_ref().filter(|datastore| !datastore.evicts)
        && datastore.memory_bytes_max > 0
        && datastore.memory_bytes * 100 >= datastore.memory_bytes_max * MEMORY_PERCENT
    {
        let (used, most) = (bytes(datastore.memory_bytes), bytes(datastore.memory_bytes_max));
        found.problem(address, format!("its datastore uses {used} of {most}"), "raise maxmemory, or add nodes");
    }
}

fn replication(reports: &Reports<'_>, found: &mut Findings) {
    let logs = || reports.iter().filter_map(|(member, report)| Some((member, report.figures.log.as_ref()?)));
    for (member, log) in logs().filter(|(_, log)| log.enabled) {
        let address = &member.address();
        if log.state_code == LogCode::DiskFailed {
            found.problem(address, &log.state, "make room in state_directory, or repair its disk");
        } else if log.state_code == LogCode::ReadOnly {
            found.problem(address, &log.state, "read that datastore's log, and remove the cause of this error");
        } else if log.state_code == LogCode::Incomplete {
            let finding = "no replica of a shard has all writes, so that shard serves nothing; this node's datastore has the most";
            let action = "start a datastore from a newer RDB file, or run `dynomite admin resolve` here to go on without those writes";
            found.problem(address, finding, action);
        } else if !log.diverged_from.is_empty() {
            let side = match log.state_code == LogCode::Diverged {
                true => "this node serves no client, so it also lacks every write since then",
                false => "this node goes on serving",
            };
            let finding = format!(
                "its datastore and those of {} may each have writes that the other side lacks, and they cannot be merged; nothing is \
                 deleted, and {side}",
                log.diverged_from
            );
            let [own, other] = member.report.as_ref().map_or([0, 0], |report| report.figures.diverged_entries);
            let action = format!(
                "run `dynomite admin resolve` at a node whose keys must stay: here it discards {other} entries of the other \
                 side's log, and there {own} of this node's; an entry is one batch of writes"
            );
            found.problem(address, finding, action);
        }
        if log.shortfalls > 0 {
            let finding =
                "another client has flushed its datastore since the node's start, so the node has made it again";
            found.warning(address, finding, "find that client; to empty a cluster, send FLUSHALL to a node");
        }
        if log.keys_stale > 0 && !member.is_busy() {
            let finding = format!("its datastore still lacks the writes of a long outage to {} keys", log.keys_stale);
            found.problem(address, finding, "wait while it copies them, and check its links if the number stays");
        }
        if log.keys_refused > 0 {
            let finding = format!("its datastore refuses {} keys", log.keys_refused);
            found.problem(address, finding, "read the node's log, and upgrade that datastore or delete the keys");
        }
        disk::judge(member, log, reports, found);
    }
    let cannot_sync =
        |log: &api::LogStatus| (1..dynomite_log::Version::SYNCS.number().into()).contains(&log.version_max);
    let older: Vec<String> = logs().filter(|(_, log)| cannot_sync(log)).map(|(one, _)| one.address()).collect();
    if !older.is_empty() {
        let finding = format!("no write waits for a disk, because {} cannot sync the log", older.join(", "));
        found.warning("cluster", finding, "finish the upgrade");
    }
    let losers: Vec<String> = logs().filter(|(_, log)| log.lost_entries > 0).map(|(one, _)| one.address()).collect();
    if !losers.is_empty() && logs().all(|(_, log)| log.lost_entries == 0 || log.lost_in_conflicts) {
        let finding = format!(
            "writes to the keys of {} are lost or may be, because both sides of a long outage wrote more than the log keeps",
            losers.join(", ")
        );
        found.problem(
            "cluster",
            finding,
            "read the keys' names in the nodes' logs, and run `dynomite admin accept-loss`",
        );
    } else if !losers.is_empty() {
        let finding =
            format!("writes to the keys of {} are lost, because no datastore and no log had them", losers.join(", "));
        found.problem("cluster", finding, "run `dynomite restore` with a backup, or `dynomite admin accept-loss`");
    }
    if !losers.is_empty() {
        found.about(&losers);
    }
    // The first node says why, and the others refer to it.
    let plain =
        logs().filter(|(_, log)| !log.enabled && !matches!(log.state_code, LogCode::CannotJoin | LogCode::Undecided));
    if let Some((_, log)) = plain.min_by_key(|(_, log)| log.state_code == LogCode::Offered) {
        found.warning("cluster", format!("writes can be lost without the log ({})", log.state), "see docs/plain.md");
    }
}

/// Names the nodes whose clocks are wrong. If no majority says which those are, it names all that differ from a replica.
fn clocks(reports: &Reports<'_>, found: &mut Findings) {
    const ACTION: &str = "synchronize the clocks of the hosts, for example by NTP";
    let logs = || reports.iter().filter_map(|(member, report)| Some((member.address(), report.figures.log.as_ref()?)));
    for (address, log) in logs().filter(|(_, log)| log.clock_wrong) {
        let difference = duration(log.clock_difference_seconds);
        found.problem(&address, format!("its clock is up to {difference} away from those of most replicas"), ACTION);
    }
    let most = logs().map(|(_, log)| log.clock_difference_seconds).max().unwrap_or(0);
    if most >= CLOCK_SECONDS && logs().all(|(_, log)| !log.clock_wrong) {
        let differing = logs().filter(|(_, log)| log.clock_difference_seconds >= CLOCK_SECONDS);
        let nodes = differing.map(|(address, _)| address).collect::<Vec<_>>();
        let finding = format!("the clocks of {} differ by up to {}", nodes.join(", "), duration(most));
        match most >= dynomite_log::CLOCK_DIFFERENCE_MAX.as_secs() {
            true => found.problem("cluster", finding, ACTION),
            false => found.warning("cluster", finding, ACTION),
        }
        found.about(&nodes);
    }
}

fn balance(reports: &Reports<'_>, found: &mut Findings) {
    let mut racks = BTreeMap::<_, Vec<_>>::new();
    for (member, report) in reports {
        racks
            .entry((&member.datacenter, &member.rack))
            .or_default()
            .extend(report.datastore.iter().map(|of| (member, of)));
    }
    // The keys of a rack are uneven until its copies have ended.
    racks.retain(|_, nodes| nodes.iter().all(|(member, _)| !member.is_busy()));
    // The figures of a datastore that is down are outdated.
    for (member, _) in reports.iter().filter(|(_, report)| report.figures.is_datastore_up == Some(false)) {
        racks.remove(&(&member.datacenter, &member.rack));
    }
    for nodes in racks.values() {
        let is_above = |value: u64, of: fn(&api::Datastore) -> u64, least: u64| {
            let mean = nodes.iter().map(|(_, datastore)| of(datastore)).sum::<u64>() / nodes.len() as u64;
            value * 100 > mean * BALANCE_PERCENT && value - mean > least
        };
        for (member, datastore) in nodes.iter().filter(|(_, datastore)| !keys::has_unreachable_keys(datastore)) {
            let (keys, memory) = (datastore.keys, datastore.memory_bytes);
            if is_above(keys, |of| of.keys, BALANCE_KEYS) || is_above(memory, |of| of.memory_bytes, BALANCE_BYTES) {
                let owned = member.share * 100.0;
                let has_other_limit =
                    |other: &api::Datastore| other.evicts && other.memory_bytes_max != datastore.memory_bytes_max;
                let advice = if nodes.iter().any(|(_, other)| has_other_limit(other)) {
                    "give the datastores of the rack the same maxmemory"
                } else {
                    "run `dynomite admin rebalance`, or look for large keys"
                };
                found.warning(
                    &member.address(),
                    format!(
                        "it has more than the others of its rack: {keys} keys, {}, {owned:.0} % of the ring",
                        bytes(memory)
                    ),
                    advice,
                );
            }
        }
    }
}

/// Returns one line on the result.
pub fn summary(check: &api::Check) -> String {
    let count = |level: &str| match check.count(level) {
        1 => format!("1 {level}"),
        count => format!("{count} {level}s"),
    };
    let verdict = if check.healthy {
        "healthy"
    } else if check.count("problem") == 0 {
        "busy"
    } else {
        "NOT healthy"
    };
    let members = if check.members == 1 { "member" } else { "members" };
    let mut line =
        format!("The cluster is {verdict}: {} {members}, {}, {}.", check.members, count("problem"), count("warning"));
    if !check.healthy
        && let Some(availability) = &check.availability
    {
        let _ = write!(line, " {}", availability::text(availability));
    }
    line + "\n"
}

pub fn text(check: &api::Check) -> String {
    let mut text = String::new();
    for Finding { level, subject, finding, action, .. } in &check.findings {
        let line = format!("{}  {subject}: {finding}; {action}", level.to_uppercase());
        let _ = writeln!(text, "{}", line.replace(is_invisible, " "));
    }
    text + &summary(check)
}

#[cfg(test)]
mod tests;
