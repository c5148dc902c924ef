//! `dynomite admin rolling-restart` and `reload --all`, which change one node after the other, and the wait for a healthy cluster.

use std::time::{Duration, Instant};

use dynomite_base::address::is_invisible;

use super::client::{self, Operator};
use super::status::{self, MemberRow};
use super::{api, check};
use crate::progress::Progress;

const CHECK_PERIOD: Duration = Duration::from_millis(250);
/// A command waits so long for the end of a condition that can pass by itself, such as a lag or an election.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A member that is down needs an operator, so a command that has changed nothing yet gives up after this time.
const DOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// An expected node that is starting, or that waits for its turn, opens its ports within this time.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// A restart ends with an error if the cluster is not healthy after this time.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the problems of the cluster. `None`: it is healthy.
fn problems(members: &[MemberRow]) -> Option<String> {
    Some(check::judge(members)).filter(|check| !check.healthy).map(|check| check::text(&check))
}

/// Returns why no node may stop, join or move now. A full or slow datastore and a certificate that expires are no
/// obstacles, because such changes are their remedies. Neither is a node that has not joined yet.
pub fn obstacle(members: &[MemberRow]) -> Option<String> {
    let mut members = members.to_vec();
    for report in members.iter_mut().filter_map(|member| member.report.as_mut()) {
        (report.datastore, report.server.certificates) = (None, Vec::new());
        report.server.datastore_slow_seconds = 0;
        report.server.peer_certificate_refused = None;
        report.newcomers.clear();
    }
    let behind = members.iter().find(|member| member.lag > Some(0));
    problems(&members).or_else(|| Some(format!("{} lacks writes\n", behind?.address())))
}

/// Describes a member that still expects a node.
pub(super) fn unstarted(members: &[MemberRow]) -> Option<String> {
    let reports = members.iter().filter_map(|member| Some((member, member.report.as_ref()?)));
    let (member, report) = reports.into_iter().find(|(_, report)| report.figures.unconfirmed > 0)?;
    let node = report.server.unconfirmed.first().map_or("a node", String::as_str);
    Some(format!(
        "{} expects {node}, which is no member; start it, or remove it from the seeds there",
        member.address()
    ))
}

/// Returns the members as soon as `judge` has no objection. After `timeout` the error is its last one.
pub async fn until(
    mut judge: impl FnMut(&[MemberRow]) -> Option<String>,
    (host, port): (&str, u16),
    timeout: Duration,
) -> Result<Vec<MemberRow>, String> {
    let start = Instant::now();
    loop {
        let judged =
            status::survey(host, port, false).await.and_then(|members| judge(&members).map_or(Ok(members), Err));
        if judged.is_ok() || start.elapsed() >= timeout {
            return judged;
        }
        tokio::time::sleep(CHECK_PERIOD).await;
    }
}

/// Returns the members when the cluster is healthy, and the nodes that it expects have joined. Such a node may never be
/// started, so the wait also ends when the cluster has been healthy without it for `ARRIVAL_TIMEOUT`.
pub async fn until_healthy(host: &str, port: u16) -> Vec<MemberRow> {
    let mut healthy_since = None;
    let mut judge = |members: &[MemberRow]| {
        if let Some(problems) = problems(members) {
            healthy_since = None;
            return Some(problems);
        }
        if healthy_since.get_or_insert_with(Instant::now).elapsed() < ARRIVAL_TIMEOUT {
            unstarted(members)
        } else {
            None
        }
    };
    let mut progress = Progress::new();
    loop {
        match status::survey(host, port, false).await {
            Ok(members) => match judge(&members) {
                Some(why) => progress.show(|| waiting_line(&members, &why)),
                None => return members,
            },
            Err(why) => progress.show(|| waiting_line(&[], &why)),
        }
        tokio::time::sleep(CHECK_PERIOD).await;
    }
}

/// Says in one line what a command waits for: the first problem, or else all work in progress, or else `why`.
pub(super) fn waiting_line(members: &[MemberRow], why: &str) -> String {
    let check = check::judge(members);
    let count = if check.count("problem") > 0 { 1 } else { check.count("progress") };
    let mut parts: Vec<String> =
        check.findings.iter().take(count).map(|one| format!("{} ({})", one.finding, one.subject)).collect();
    if parts.is_empty() {
        parts.extend(why.lines().next().map(str::to_owned));
    }
    format!("waiting: {}", parts.join("; ").replace(is_invisible, " "))
}

/// Returns how long a command waits for the members that it needs, before its first change.
pub fn start_timeout(members: &[MemberRow], is_needed: impl Fn(&MemberRow) -> bool) -> Duration {
    let is_down = |member: &MemberRow| is_needed(member) && !member.answers_anybody(members);
    if members.iter().any(is_down) { DOWN_TIMEOUT } else { SETTLE_TIMEOUT }
}

/// Restarts one node after the other, rack by rack. `tell` gets a line for each.
pub async fn restart(host: &str, port: u16, operator: &Operator, mut tell: impl FnMut(&str)) -> Result<(), String> {
    let members = status::survey(host, port, false).await?;
    check_files(&members, "restarted")?;
    let timeout = start_timeout(&members, |_| true);
    let members =
        until(obstacle, (host, port), timeout).await.map_err(|why| format!("no node was restarted:\n{why}"))?;
    check_files(&members, "restarted")?;
    for (done, member) in members.iter().enumerate() {
        let address = member.address();
        let stopped =
            |why: String| format!("{done} of {} nodes were restarted before {address}:\n{why}", members.len());
        let at = if member.is_asked { host } else { &member.host };
        client::change(at, port, &["restart"], operator).await.map_err(stopped)?;
        until(obstacle, (host, port), RECOVERY_TIMEOUT).await.map_err(stopped)?;
        tell(&format!("{}/{}  {address} is restarted", member.datacenter, member.rack));
    }
    Ok(())
}

fn check_files(members: &[MemberRow], verb: &str) -> Result<(), String> {
    let errors = members.iter().filter_map(|member| Some((member, member.report.as_ref()?.pending.errors.first()?)));
    let errors: Vec<String> = errors.map(|(member, error)| format!("{}: {error}", member.address())).collect();
    if errors.is_empty() {
        Ok(())
    } else {
        Err(format!("no node was {verb}, because a file is invalid:\n{}", errors.join("\n")))
    }
}

/// Reloads all nodes, unless the file of one is invalid. `tell` gets a line for each.
pub async fn reload(
    members: &[MemberRow],
    (host, port, operator): (&str, u16, &Operator),
    mut tell: impl FnMut(&str),
) -> Result<(), String> {
    check_files(members, "reloaded")?;
    let (mut failures, mut needs_restart) = (Vec::new(), false);
    for member in members {
        let reply = match (&member.report, member.is_asked) {
            (None, _) => Err("its stats port does not answer".to_owned()),
            (_, is_asked) => {
                client::change(if is_asked { host } else { &member.host }, port, &["reload"], operator).await
            }
        };
        match reply.map(|text| serde_json::from_str::<api::Reload>(&text).unwrap_or_default()) {
            Ok(reload) => {
                needs_restart |= !reload.needs_restart.is_empty();
                let changes = [reload.changed, reload.needs_restart].concat().join("; ");
                tell(&format!(
                    "{}  {}",
                    member.address(),
                    if changes.is_empty() { "nothing has changed" } else { &changes }
                ));
            }
            Err(why) => failures.push(format!("{}: {why}", member.address())),
        }
    }
    if needs_restart {
        tell("Some options need `dynomite admin rolling-restart`.");
    }
    match failures.len() {
        0 => Ok(()),
        count => Err(format!("{count} of {} nodes were not reloaded:\n{}", members.len(), failures.join("\n"))),
    }
}
