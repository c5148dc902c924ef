//! `dynomite admin status`: the members of the cluster as one node knows them, and what each of them says of itself.
//! Owns: which paths of the stats ports are asked. C Dynomite's nodes have most of them. In reading order: `members`
//! and `figures` read the documents, and `table` formats the result.

mod figures;
mod members;
mod table;
mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dynomite_cluster::seeds::florida::SEEDS_PATH;
use tokio::task::JoinSet;

use self::figures::Figures;
pub use self::members::{MemberRow, NodeReport, ranges, ring_keys};
pub use self::units::{bytes, duration};
use super::{api, check, client};

/// Requests are counted for this time.
const SAMPLE: Duration = Duration::from_secs(1);
/// A member that is known to be down has this time to show that its stats port works. A host that is switched off or frozen
/// would otherwise delay the survey by two full timeouts.
const DOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// Nodes that are asked at the same time.
const AT_ONCE: usize = 64;
/// Keys are counted again after this fraction of a second.
const RECOUNT_DIVISOR: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusFormat {
    Table,
    Json,
}

/// The error says why there is no answer.
pub async fn status(host: &str, port: u16, format: StatusFormat) -> Result<String, String> {
    let members = survey(host, port, true).await?;
    Ok(match format {
        StatusFormat::Table => format!("{}\n{}", table::text(&members), check::summary(&check::judge(&members))),
        StatusFormat::Json => table::json(&members),
    })
}

/// Returns the text of `dynomite admin jobs`. `own` is the node's `/v1/jobs`, and the other members' unfinished jobs follow it.
pub async fn jobs(host: &str, port: u16, own: &str) -> String {
    table::jobs(own, &survey(host, port, false).await.unwrap_or_default())
}

/// Returns the members that the node at this address knows, without their reports.
pub async fn ring(host: &str, port: u16) -> Result<Vec<MemberRow>, String> {
    let described = get(host, port, "/cluster_describe").await.map_err(|why| format!("{host}:{port}: {why}"))?;
    let entries = get(host, port, SEEDS_PATH).await.unwrap_or_default();
    members::members(&described, &entries).ok_or_else(|| format!("{host}:{port} is not Dynomite"))
}

/// Asks the stats port at this address, then that of every member. `counts_requests` takes a second.
pub async fn survey(host: &str, port: u16, counts_requests: bool) -> Result<Vec<MemberRow>, String> {
    let mut members = ring(host, port).await?;
    loop {
        ask_members(&mut members, host, port, counts_requests).await;
        // A node that has joined meanwhile is not in the list, and the reports no longer name it as expected.
        let is_new = |one: &MemberRow| members.iter().all(|member| member.address() != one.address());
        match ring(host, port).await {
            Ok(later) if later.iter().any(is_new) => members = later,
            _ => break,
        }
    }
    members::add_lags(&mut members);
    if check::keys::differing_counts(&members).is_some() {
        count_keys_again(&mut members, host, port).await;
    }
    members::add_estimates(&mut members);
    ask_newcomers(&mut members, port).await;
    Ok(members)
}

async fn ask_members(members: &mut [MemberRow], host: &str, port: u16, counts_requests: bool) {
    for some in members.chunks_mut(AT_ONCE) {
        let mut asked = JoinSet::new();
        for (number, member) in some.iter().enumerate() {
            // The node that was asked first may have its stats port at another address than the one for peers.
            let host = if member.is_asked { host.to_owned() } else { member.host.clone() };
            let (address, is_down) = (member.address(), member.seen.as_deref() == Some("DOWN"));
            asked.spawn(async move {
                if is_down && tokio::time::timeout(DOWN_TIMEOUT, get(&host, port, "/ping")).await.is_err() {
                    return (number, None);
                }
                (number, report(&host, port, &address, counts_requests).await)
            });
        }
        while let Some(Ok((number, report))) = asked.join_next().await {
            some[number].report = report;
        }
    }
}

/// The datastores are not counted at the same moment, so a load makes their counts differ, too.
async fn count_keys_again(members: &mut [MemberRow], host: &str, port: u16) {
    tokio::time::sleep(Duration::from_secs(1) / RECOUNT_DIVISOR).await;
    for some in members.chunks_mut(AT_ONCE) {
        let mut asked = JoinSet::new();
        for (number, member) in some.iter().enumerate() {
            let host = if member.is_asked { host.to_owned() } else { member.host.clone() };
            asked.spawn(async move { Some((number, document::<api::Datastore>(&host, port, "/v1/datastore").await?)) });
        }
        for (number, second) in asked.join_all().await.into_iter().flatten() {
            if let Some(first) = some[number].report.as_ref().and_then(|report| report.datastore.as_ref()) {
                some[number].key_drift = first.keys.abs_diff(second.keys) * u64::from(RECOUNT_DIVISOR);
            }
        }
    }
}

/// A survey sends no credentials. This asks those members again that have therefore hidden names of keys.
pub async fn add_key_names(members: &mut [MemberRow], port: u16, operator: &client::Operator) {
    for member in members {
        if let Some(report) = &mut member.report
            && report.figures.has_hidden_key_names()
            && let Ok(info) = client::change(&member.host, port, &["info"], operator).await
            && let Some(figures) = Figures::of(&info)
        {
            report.figures = figures;
        }
    }
}

/// Asks the nodes that have not joined, because only they know why.
async fn ask_newcomers(members: &mut [MemberRow], port: u16) {
    let reports = members.iter().filter_map(|member| member.report.as_ref());
    let addresses: BTreeSet<String> = reports.flat_map(|report| report.server.unconfirmed.clone()).collect();
    let mut asked = JoinSet::new();
    for address in addresses.into_iter().take(AT_ONCE) {
        asked.spawn(async move {
            let host = address.rsplit_once(':')?.0;
            let ask = async {
                let is_other = members::is_other_on_same_host(&get(host, port, SEEDS_PATH).await.ok()?, &address);
                server(host, port).await.filter(|_| !is_other)
            };
            let server = tokio::time::timeout(DOWN_TIMEOUT, ask).await.ok()??;
            Some((address, server))
        });
    }
    for (address, server) in asked.join_all().await.into_iter().flatten() {
        let mut reports = members.iter_mut().filter_map(|member| member.report.as_mut());
        if let Some(report) = reports.find(|report| report.server.unconfirmed.contains(&address)) {
            report.newcomers.insert(address, server);
        }
    }
}

/// `address`: that of the member's peer port. `None`: its stats port does not answer, or belongs to another node on the same host.
async fn report(host: &str, port: u16, address: &str, counts_requests: bool) -> Option<NodeReport> {
    let entries = get(host, port, SEEDS_PATH).await.unwrap_or_default();
    if members::is_other_on_same_host(&entries, address) {
        return None;
    }
    let first = Figures::of(&get(host, port, "/info").await.ok()?)?;
    let state = get(host, port, "/state/get_state").await.ok()?;
    let mut second = first.clone();
    if counts_requests {
        tokio::time::sleep(SAMPLE).await;
        second = Figures::of(&get(host, port, "/info").await.ok()?)?;
    }
    let requests = second.requests.saturating_sub(first.requests);
    let by_kernel = second.by_kernel.unwrap_or(0).saturating_sub(first.by_kernel.unwrap_or(0));
    let requests_per_second = requests / SAMPLE.as_secs();
    let kernel_percent = second.by_kernel.map(|_| (by_kernel * 100 / requests.max(1)).min(100));
    let state = state.trim().trim_start_matches("State: ").to_owned();
    let server = server(host, port).await.unwrap_or_default();
    let ring = document(host, port, "/v1/ring").await.unwrap_or_default();
    let datastore = document(host, port, "/v1/datastore").await;
    let jobs = document(host, port, "/v1/jobs").await.unwrap_or_default();
    let levels = document(host, port, "/v1/consistency").await;
    let pending = document(host, port, "/v1/pending").await.unwrap_or_default();
    let (figures, newcomers) = (second, BTreeMap::new());
    Some(NodeReport {
        state,
        requests_per_second,
        kernel_percent,
        figures,
        server,
        ring,
        datastore,
        jobs,
        levels,
        pending,
        newcomers,
    })
}

/// `None`: no node answers at this address, or it is a C node.
pub async fn server(host: &str, port: u16) -> Option<api::Server> {
    document(host, port, "/v1/server").await
}

/// `None`: the node does not have it, as C nodes.
pub async fn document<T: serde::de::DeserializeOwned>(host: &str, port: u16, path: &str) -> Option<T> {
    serde_json::from_str(&get(host, port, path).await.ok()?).ok()
}

async fn get(host: &str, port: u16, path: &str) -> Result<String, String> {
    let body = client::ask(host, port, path).await?.good()?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}
