//! The commands of `dynomite admin` that change the ring, and the checks and questions before them.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use dynomite_base::Clock;
use dynomite_user::admin::decommission::{self, Leavers};
use dynomite_user::admin::memory::{self, Step};
use dynomite_user::admin::status::{self, MemberRow};
use dynomite_user::admin::{api, rebalance};

use super::{Flags, MISUSED, REFUSED, Target, UNREACHED, fail};

/// The work goes on if nobody reads the text.
fn say(flags: Flags, line: &str) {
    if !flags.as_json {
        let _ = writeln!(io::stdout(), "{line}");
    }
}

fn check_memory(members: &[MemberRow], steps: &[Step], flags: Flags) -> Result<(), String> {
    let advice =
        "raise it, add nodes, or replace a lost host with `dynomite init --replace`; --force goes on all the same";
    let shortage = memory::shortage(members, steps).filter(|_| !flags.is_forced);
    shortage.map_or(Ok(()), |why| Err(format!("nothing was changed: {why}; {advice}")))
}

/// Says what the removal of these members can lose, and accepts that only with `--force`.
fn check_removal(members: &[MemberRow], removed: &Leavers, flags: Flags) -> Result<(), String> {
    let running =
        members.iter().filter(|member| removed.contains(&member.address()) && member.seen.as_deref() == Some("DOWN"));
    let running = running.filter(|member| member.answers_anybody(members)).map(|member| {
        format!(
            "{} still answers others. The writes of its clients are lost unless you stop it first.",
            member.address()
        )
    });
    let risks: Vec<String> = running.chain(decommission::risk_of_removal(members, removed)).collect();
    risks.iter().for_each(|risk| _ = writeln!(io::stderr(), "{risk}"));
    match risks.is_empty() || flags.is_forced {
        true => Ok(()),
        false => Err("nothing was removed; --force accepts these risks".to_owned()),
    }
}

/// Returns why `remove` or `leave` must not be sent. The node itself refuses wrong names, and members that it reaches.
pub async fn examine_departure(words: &[String], flags: Flags, (host, port, _): Target<'_>) -> Result<(), String> {
    let (name, argument) = match words {
        [name, argument, ..] => (name.as_str(), argument.split_once('=').map_or(argument.as_str(), |(_, value)| value)),
        _ => return Ok(()),
    };
    if name != "remove" && (name != "leave" || argument.eq_ignore_ascii_case("force")) {
        return Ok(());
    }
    let members = status::survey(host, port, false).await.unwrap_or_default();
    let departs = |member: &&MemberRow| match name {
        "leave" => member.is_asked,
        _ => member.seen.as_deref() == Some("DOWN") && argument.split(',').any(|one| member.is_called(one.trim())),
    };
    let departing: Leavers = members.iter().filter(departs).map(MemberRow::address).collect();
    let has_neighbour = |member: &&MemberRow| members.iter().any(|other| other.shares_rack(member) && !departs(&other));
    let steps: Vec<Step> =
        members.iter().filter(departs).filter(has_neighbour).map(|member| (member.address(), Vec::new())).collect();
    check_memory(&members, &steps, flags)?;
    if name == "remove" { check_removal(&members, &departing, flags) } else { Ok(()) }
}

/// Returns true if another member reaches this node and still has it in its ring.
async fn is_in_a_ring(host: &str, port: u16) -> bool {
    let members = status::survey(host, port, false).await.unwrap_or_default();
    let Some(own) = members.iter().find(|member| member.is_asked).map(MemberRow::address) else { return false };
    let reports = members.iter().filter(|member| !member.is_asked).filter_map(|member| member.report.as_ref());
    reports.flat_map(|report| &report.ring).any(|one| one.member.up && one.member.address == own)
}

/// Waits for the end of `leave`.
pub async fn until_left(flags: Flags, (host, port, _): Target<'_>) -> ExitCode {
    const PERIOD: Duration = Duration::from_millis(100);
    const NEWS_TIME: Duration = Duration::from_secs(20);
    const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);
    let state = async || {
        let state = status::server(host, port).await?.state;
        let jobs: Vec<api::Job> = status::document(host, port, "/v1/jobs").await?;
        Some((state, jobs.iter().any(api::Job::is_unfinished)))
    };
    // In the only rack a job leaves, and the state is LEAVING only while that runs.
    let mut was_idle = false;
    let clock = Clock::start();
    let mut answered_at = clock.now();
    loop {
        let reply = state().await.ok_or_else(|| format!("{host}:{port} no longer answers"));
        if reply.is_ok() {
            answered_at = clock.now();
        }
        match reply {
            Err(_) if clock.now().since(answered_at) < SILENCE_TIMEOUT => {}
            Err(why) => return fail(UNREACHED, &why),
            Ok((state, _)) if state == "LEFT" => {
                // A node that stops before the members know would remain a member that is down.
                let known = async {
                    while is_in_a_ring(host, port).await {
                        tokio::time::sleep(PERIOD).await;
                    }
                };
                if tokio::time::timeout(NEWS_TIME, known).await.is_err() {
                    say(flags, "Some members still list the node. First run `dynomite admin check` at a member.");
                }
                say(flags, "The node has left. Stop it, and disable its service.");
                say(
                    flags,
                    "It joins again at its next start, unless you run `dynomite admin remove HOST` at a member.",
                );
                return ExitCode::SUCCESS;
            }
            Ok((state, has_job)) if state == "LEAVING" || has_job => was_idle = false,
            Ok((state, _)) if was_idle => {
                return fail(REFUSED, &format!("the node has not left, and is {state}; its log says why"));
            }
            Ok(_) => was_idle = true,
        }
        tokio::time::sleep(PERIOD).await;
    }
}

pub async fn rebalance(applies: bool, flags: Flags, (host, port, operator): Target<'_>) -> ExitCode {
    let show = |members: &[MemberRow]| {
        let plan = rebalance::plan(members);
        let text = if flags.as_json { api::to_line(&plan) } else { rebalance::text(&plan) };
        let _ = io::stdout().write_all(text.as_bytes());
        plan
    };
    match status::survey(host, port, false).await {
        Err(why) => return fail(UNREACHED, &why),
        Ok(_) if applies => {}
        Ok(members) => {
            let moves = if show(&members).moves.is_empty() { "" } else { "make these moves, and " };
            say(flags, &format!("With --apply the nodes {moves}delete the keys that they do not own."));
            return ExitCode::SUCCESS;
        }
    }
    let mut run = rebalance::Run::new(host, port, operator);
    let applied = async {
        let members = run.begin().await?;
        check_memory(&members, &rebalance::steps(&show(&members).moves), flags)?;
        run.apply(members, |line| say(flags, line)).await
    };
    match applied.await {
        Ok(()) => {
            say(flags, "The cluster is balanced, and the nodes have deleted the keys that they have given away.");
            ExitCode::SUCCESS
        }
        Err(why) => fail(REFUSED, &format!("the rebalance has stopped, and goes on when it is run again:\n{why}")),
    }
}

pub async fn decommission(names: &[String], flags: Flags, (host, port, operator): Target<'_>) -> ExitCode {
    let mut members = match status::survey(host, port, false).await {
        Ok(members) => members,
        Err(why) => return fail(UNREACHED, &why),
    };
    // An earlier run may have ended between a node's departure and its removal.
    let (mut present, mut left, mut has_former) = (Vec::new(), Vec::new(), false);
    for name in names.iter().flat_map(|names| names.split(',')) {
        match decommission::select(&members, [name].into_iter()) {
            Ok(_) => present.push(name),
            Err(_) if decommission::has_left(name, port).await => left.push(name),
            Err(_) if rebalance::Run::new(host, port, operator).remove(name, false).await.is_ok() => has_former = true,
            Err(why) => return fail(MISUSED, &why),
        }
    }
    let leavers = match decommission::select(&members, present.iter().copied()) {
        Ok(leavers) => leavers,
        Err(_) if present.is_empty() && (has_former || !left.is_empty()) => Leavers::new(),
        Err(why) => return fail(MISUSED, &why),
    };
    let work = async {
        let staying = members.iter().filter(|member| member.report.is_some() && !leavers.contains(&member.address()));
        let asked =
            staying.max_by_key(|member| member.is_asked).ok_or("no member that stays answers at its stats port")?;
        let host = if asked.is_asked { host.to_owned() } else { asked.host.clone() };
        members = status::survey(&host, port, false).await?;
        check_memory(&members, &decommission::steps(&members, &leavers), flags)?;
        let down = members.iter().filter(|member| member.seen.as_deref() == Some("DOWN")).map(MemberRow::address);
        check_removal(&members, &down.filter(|address| leavers.contains(address)).collect(), flags)?;
        let staying: Vec<&MemberRow> = members.iter().filter(|member| !leavers.contains(&member.address())).collect();
        for near in staying.chunk_by(|one, other| one.datacenter == other.datacenter) {
            if near.chunk_by(|one, other| one.shares_rack(other)).count() == 2 {
                let name = &near[0].datacenter;
                say(
                    flags,
                    &format!("Warning: {name} will have two racks, so quorum levels fail when any node is down."),
                );
            }
        }
        let mut run = rebalance::Run::new(&host, port, operator);
        let again = |why| format!("the command has stopped, and goes on when it is run again:\n{why}");
        for name in &left {
            run.dismiss(name).await.map_err(again)?;
            say(flags, &format!("{name} has left, and is stopped"));
        }
        run.decommission(&members, &leavers, flags.is_forced, |line| say(flags, line)).await.map_err(again)
    };
    match work.await {
        Ok(()) => {
            say(
                flags,
                "The nodes are out of the cluster, which is balanced. Disable their services; their datastores keep their keys.",
            );
            ExitCode::SUCCESS
        }
        Err(why) => fail(REFUSED, &why),
    }
}
