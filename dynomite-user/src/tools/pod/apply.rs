//! The hook that Helm runs before and after an upgrade or a rollback. Both runs are one Job, so a new run replaces one that Helm has
//! stopped waiting for. The StatefulSets show which run it is. The hook keeps no state, and goes on where any earlier run has ended.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Error, bail, ensure};

use super::kubernetes::Api;
use super::release::{Layout, Release};
use super::rollout::{Situation, Step};
use crate::admin::client::Operator;
use crate::admin::decommission::{self, Leavers};
use crate::admin::memory;
use crate::admin::rebalance::{self, Run};
use crate::admin::status::{self, MemberRow};
use crate::daemon::operator_of;
use crate::tools::init::plan::STATS_PORT;
use crate::tools::say;

const POLL_PERIOD: Duration = Duration::from_secs(1);
/// The hook fails if no pod has changed and no key was copied for so long. A new machine and a large datastore take minutes.
const PATIENCE: Duration = Duration::from_mins(30);

pub async fn run(release: &Release, revision: &str, maxmemory: u64) -> anyhow::Result<()> {
    let layout = &release.layout;
    release.load(&release.any_node()?)?;
    let api = Api::of_pod(&layout.name)?;
    let sets = api.stateful_sets().await?;
    let applied = sets.iter().filter(|set| set.revision == revision && set.replicas == layout.nodes_per_rack);
    match applied.count() == layout.racks.len() {
        true => after(release, &api).await.context("the upgrade has stopped, and goes on when it is repeated"),
        false => before(release, &api, maxmemory).await.context("the upgrade has changed no object"),
    }
}

/// Argo CD also runs the hook in an installation, when the Secret may not exist yet.
fn read_operator(release: &Release) -> anyhow::Result<Operator> {
    operator_of(&release.load_with_secrets(&release.any_node()?)?).map_err(Error::msg)
}

/// Refuses an upgrade that would harm the cluster, and moves the keys off the pods that it deletes. An upgrade that deletes no member
/// needs no healthy cluster, because it may be the repair.
async fn before(release: &Release, api: &Api, maxmemory: u64) -> anyhow::Result<()> {
    let (layout, pods) = (&release.layout, api.pods().await?);
    let Some((host, members)) = layout.survey().await else {
        let is_any_ready = pods.iter().any(|pod| pod.is_ready);
        ensure!(
            !is_any_ready,
            "pods are ready, but none answers below {}: check clusterDomain and the network",
            layout.domain
        );
        say!("No node runs, so the upgrade is not checked against the cluster.");
        return Ok(());
    };
    release.check_against(&host, &["datacenter"]).await?;
    let mut members = with_limit(layout, members, maxmemory)?;
    let operator = read_operator(release)?;
    let mut run = Run::new(&host, STATS_PORT, &operator);
    let has_pod = |member: &&MemberRow| pods.iter().any(|pod| layout.host(&pod.name) == member.host);
    let gone = members.iter().filter(|member| layout.drops(member) && !has_pod(member));
    check_removal(&members, &gone.map(MemberRow::address).collect())?;
    // A pod may finish its join meanwhile.
    while members.iter().filter(has_pod).any(|member| layout.drops(member)) {
        let healthy = run.begin().await.map_err(Error::msg).context("only a healthy cluster can shrink")?;
        members = with_limit(layout, healthy, maxmemory)?;
        // The other racks have all keys of a rack that is dropped, so its members are removed when its pods have ended.
        let leaves = |member: &&MemberRow| layout.drops(member) && layout.racks.contains(&member.rack);
        let leavers: Leavers = members.iter().filter(leaves).map(MemberRow::address).collect();
        if leavers.is_empty() {
            break;
        }
        take_out(&mut run, &members, &leavers, false).await?;
    }
    say!("The cluster is ready for the upgrade.");
    Ok(())
}

/// Gives the release's datastores the lower one of their present and their next `maxmemory`.
fn with_limit(layout: &Layout, mut members: Vec<MemberRow>, maxmemory: u64) -> anyhow::Result<Vec<MemberRow>> {
    for member in members.iter_mut().filter(|member| member.datacenter == layout.datacenter) {
        let datastore = member.report.as_mut().and_then(|report| report.datastore.as_mut());
        let Some(datastore) = datastore.filter(|datastore| maxmemory < datastore.memory_bytes_max) else { continue };
        ensure!(
            datastore.evicts || datastore.memory_bytes <= maxmemory,
            "the datastore of {} uses {}, and its maxmemory would be {}: add nodes in an upgrade of its own first",
            member.host,
            status::bytes(datastore.memory_bytes),
            status::bytes(maxmemory)
        );
        datastore.memory_bytes_max = maxmemory;
    }
    Ok(members)
}

/// Fails if the cluster still needs these members, whose pods are gone.
fn check_removal(members: &[MemberRow], gone: &Leavers) -> anyhow::Result<()> {
    ensure!(
        decommission::risk_of_removal(members, gone).is_none(),
        "{} have ended before they had handed over their keys: give nodesPerRack its former value, which brings them \
         back with their volumes, and then lower it with Helm's hooks",
        Vec::from_iter(gone.clone()).join(", ")
    );
    Ok(())
}

fn check_memory(members: &[MemberRow], steps: &[memory::Step]) -> anyhow::Result<()> {
    memory::shortage(members, steps)
        .map_or(Ok(()), |why| bail!("{why}: give the datastores more memory in an upgrade of its own first"))
}

/// `have_ended`: Kubernetes no longer has their pods.
async fn take_out(run: &mut Run<'_>, members: &[MemberRow], leavers: &Leavers, have_ended: bool) -> anyhow::Result<()> {
    check_memory(members, &decommission::steps(members, leavers))?;
    run.decommission(members, leavers, have_ended, |line| say!("{line}")).await.map_err(Error::msg)
}

async fn after(release: &Release, api: &Api) -> anyhow::Result<()> {
    let layout = &release.layout;
    let (mut progress, mut progress_at, mut last_line) = (Default::default(), Instant::now(), String::new());
    loop {
        let (host, members) = layout.survey().await.unwrap_or_default();
        // A new cluster needs no change, and so no token.
        let operator = read_operator(release);
        let has_token = operator.is_ok();
        let operator = operator.unwrap_or_default();
        let mut run = Run::new(&host, STATS_PORT, &operator);
        let situation = observe(layout, api, members.clone()).await;
        if let Ok(Situation { pods, .. }) = &situation {
            let logs = members.iter().filter_map(|member| member.report.as_ref()?.figures.log.as_ref());
            let uids: Vec<String> = pods.iter().map(|pod| pod.uid.clone()).collect();
            let now = (uids, members.len(), logs.map(|log| log.keys_copied).sum::<u64>());
            if now != progress {
                (progress, progress_at) = (now, Instant::now());
            }
        }
        let step = situation.as_ref().map_or_else(|why| Step::Wait(format!("{why:#}")), |it| it.next_step(layout));
        let done = match step {
            Step::Wait(why) => Err(Error::msg(why)),
            Step::Replace(pod) => {
                api.delete(pod).await.map(|()| format!("Pod {} does not work, and is replaced.", pod.name))
            }
            Step::Evict(pod) => api.evict(pod).await.map(|()| format!("Pod {} restarts.", pod.name)),
            Step::Remove(dropped) => {
                check_removal(&members, &dropped)?;
                take_out(&mut run, &members, &dropped, true)
                    .await
                    .map(|()| "The dropped members are removed.".to_owned())
            }
            Step::Finish => return finish(&mut run, members, has_token).await,
        };
        let line = done.unwrap_or_else(|why| format!("Waiting: {why:#}")).lines().next().unwrap_or_default().to_owned();
        ensure!(
            progress_at.elapsed() < PATIENCE,
            "nothing has changed for {}. {line}",
            status::duration(PATIENCE.as_secs())
        );
        if line != last_line {
            say!("{line}");
            last_line = line;
        }
        tokio::time::sleep(POLL_PERIOD).await;
    }
}

async fn observe(layout: &Layout, api: &Api, members: Vec<MemberRow>) -> anyhow::Result<Situation> {
    let (sets, pods) = (api.stateful_sets().await?, api.pods().await?);
    let mut asked = tokio::task::JoinSet::new();
    for pod in pods.iter().filter(|pod| !pod.is_ready) {
        let (name, host) = (pod.name.clone(), layout.host(&pod.name));
        asked.spawn(async move { Some((name, status::server(&host, STATS_PORT).await?)) });
    }
    Ok(Situation { sets, pods, members, unready: asked.join_all().await.into_iter().flatten().collect() })
}

async fn finish(run: &mut Run<'_>, members: Vec<MemberRow>, has_token: bool) -> anyhow::Result<()> {
    let moves = rebalance::plan(&members).moves;
    if !moves.is_empty() {
        check_memory(&members, &rebalance::steps(&moves))?;
        let members = run.begin().await.map_err(Error::msg)?;
        run.apply(members, |line| say!("{line}")).await.map_err(Error::msg)?;
    } else if has_token {
        // An earlier run may have ended between its last move and the merge.
        run.merge_shards(&members).await.map_err(Error::msg)?;
    }
    say!("All pods are current, and the cluster is balanced.");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;
    use std::sync::mpsc::channel;

    use super::*;
    use crate::admin::api;
    use crate::admin::status::NodeReport;

    /// Finishes an upgrade of three even racks, whose nodes all give this reply. Returns the result and the requests.
    fn finish_with(status: &'static str, body: &'static str, has_token: bool) -> (bool, Vec<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (port, (sender, requests)) = (listener.local_addr().unwrap().port(), channel());
        std::thread::spawn(move || {
            for stream in listener.incoming().take(3).flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                sender.send(head[0].clone()).unwrap();
                write!(&stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
            }
        });
        let member = |rack: &str| {
            let mut report = NodeReport::default();
            report.figures.log = Some(api::LogStatus { enabled: true, ..api::LogStatus::default() });
            let (rack, host) = (rack.to_owned(), "127.0.0.1".to_owned());
            MemberRow { rack, host, tokens: vec![0], report: Some(report), ..MemberRow::default() }
        };
        let operator = Operator::default();
        let mut run = Run::new("127.0.0.1", port, &operator);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let result = runtime.block_on(finish(&mut run, ["r1", "r2", "r3"].map(member).into(), has_token));
        (result.is_ok(), requests.try_iter().collect())
    }

    #[test]
    fn a_run_without_moves_succeeds_only_when_every_member_has_merged_its_shards() {
        let orders = |count| vec!["POST /v1/merge-shards HTTP/1.0".to_owned(); count];
        assert_eq!(finish_with("200 OK", r#"{"unmerged":0}"#, true), (true, orders(3)));
        assert_eq!(finish_with("409 Conflict", r#"{"error":"refused"}"#, true), (false, orders(1)));
        assert_eq!(finish_with("401 Unauthorized", "", false), (true, orders(0)));
    }
}
