//! The start of a pod. At its first start the pod writes the seed file that `init` would have written for it. That file has the
//! pod's own tokens, too, so later starts need no other pod.
//!
//! Kubernetes restarts the container of a node that has left the cluster, until the StatefulSet has shrunk. That container only
//! waits. A *new* pod on the same volumes means that the rack has grown again, so it discards the outdated keys, and joins.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use dynomite_cluster::seeds::list;
use dynomite_protocol::resp::info_fields;

use super::place::{self, Start};
use super::release::{Release, best_ring};
use super::waiting::{Standing, Waiting};
use crate::admin::{IN_CHART, rolling, status};
use crate::config::Config;
use crate::daemon::conversation::with_datastore;
use crate::daemon::{departure, identity, members_file, state_file};
use crate::tools::init::plan::{Plan, PlannedNode, STATS_PORT};
use crate::tools::{init, say};

const RETRY_PERIOD: Duration = Duration::from_secs(1);
/// Each waiting pod asks all others, so many pods ask less often.
const PERIOD_FOR_EACH_POD: Duration = Duration::from_millis(30);
/// The default of `-c`, below the container's working directory. So `kubectl exec` needs no option for any command.
const CONFIGURATION: &str = "conf/dynomite.yml";

fn own_node(release: &Release) -> anyhow::Result<PlannedNode> {
    release.layout.node(&std::env::var("POD_NAME").context("POD_NAME")?)
}

/// Runs once in a pod, before its datastore starts.
pub fn prepare(release: &Release, file: &Path, data: &Path) -> anyhow::Result<()> {
    let config = release.load_with_secrets(&own_node(release)?)?;
    if let Some(note) = departure::saved_note(&config) {
        say!("The former node of this pod has left the cluster, so its keys and its state are deleted.");
        // The note goes last, so that the next attempt finishes an interrupted one.
        for directory in [data, &crate::daemon::state_directory::of(&config)] {
            empty(directory, &note).with_context(|| format!("{} cannot be emptied", directory.display()))?;
        }
        state_file::remove(&note)?;
    }
    let mut text = release.datastore_settings()?;
    if let Some(password) = &config.requirepass {
        text += &format!("\nrequirepass \"{}\"\n", password.as_bytes().escape_ascii());
    }
    // The datastore may run as another user of the pod's group, and rewrites the file in a rotation.
    init::write(file, &text)
        .and_then(|()| fs::set_permissions(file, fs::Permissions::from_mode(0o660)))
        .with_context(|| format!("{} cannot be written", file.display()))
}

fn empty(directory: &Path, spared: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let (entry, is_spared) = (entry?, |path: &Path| path == spared || path.ends_with("lost+found"));
        match entry.path() {
            path if is_spared(&path) => {}
            path if entry.file_type()?.is_dir() => fs::remove_dir_all(path)?,
            path => fs::remove_file(path)?,
        }
    }
    Ok(())
}

/// Replaces this process by the node, and so returns only an error.
pub async fn run(mut release: Release) -> anyhow::Result<()> {
    let mut node = own_node(&release)?;
    let config = release.load_with_secrets(&node)?;
    let seed_file: PathBuf = config.seed_file.clone().context("dyn_seed_file is not set")?;
    if departure::saved_note(&config).is_some() {
        let waiting = Waiting::serve(&config.stats_listen).await?;
        waiting.set_standing(Standing::Left);
        waiting.set_reason("it has left the cluster, and only a new pod joins again");
        return super::until_stopped(std::future::pending()).await;
    }
    if !identity::is_saved(&config) {
        let nodes = super::until_stopped(find_place(&mut release, &node)).await?;
        init::write(&seed_file, &Plan::seeds(&nodes)).with_context(|| seed_file.display().to_string())?;
    }
    node.tokens =
        saved_tokens(&seed_file, &node.host).with_context(|| format!("{} cannot be used", seed_file.display()))?;
    super::until_stopped(until_layout_has_members(&mut release, &node)).await?;
    let file = std::path::absolute(CONFIGURATION)?;
    init::write(&file, &release.configuration(&node)).with_context(|| file.display().to_string())?;
    Err(Command::new(std::env::current_exe()?).arg("-c").arg(file).env(IN_CHART, "1").exec().into())
}

fn saved_tokens(seed_file: &Path, host: &str) -> anyhow::Result<Vec<u32>> {
    let seeds = list::parse(&fs::read(seed_file)?).map_err(anyhow::Error::msg)?.seeds;
    let own = seeds.iter().find(|seed| seed.host == host);
    let own =
        own.with_context(|| format!("it lacks {host}, so the volume is that of another pod or cluster domain"))?;
    Ok(own.tokens.iter().map(|token| token.0).collect())
}

/// A release that is installed with too few pods on the volumes of an earlier one would be ready, and fail the keys of the
/// missing pods. If a node runs already, the saved members may be outdated, and this node learns the ring from that one.
async fn until_layout_has_members(release: &mut Release, node: &PlannedNode) -> anyhow::Result<()> {
    let config = release.load(node)?.config;
    let members = members_file::saved(config.clone());
    let needed = members.iter().filter_map(|member| release.layout.size_with(&member.host)).max().unwrap_or(0);
    if needed <= release.layout.nodes_per_rack {
        return Ok(());
    }
    let waiting = Waiting::serve(&config.stats_listen).await?;
    while needed > release.layout.nodes_per_rack && release.layout.survey().await.is_none() {
        waiting.set_reason(&format!(
            "its volumes are from a cluster with more pods, which have a part of the keys: upgrade with \
             nodesPerRack={needed}, and lower that in a further upgrade"
        ));
        read_again_later(release).await?;
    }
    Ok(())
}

async fn read_again_later(release: &mut Release) -> anyhow::Result<()> {
    tokio::time::sleep(RETRY_PERIOD.max(PERIOD_FOR_EACH_POD * release.layout.pods().count() as u32)).await;
    *release = Release::read(&release.directory)?;
    Ok(())
}

/// Waits until the node may start, saves its default options, and returns its seeds.
async fn find_place(release: &mut Release, node: &PlannedNode) -> anyhow::Result<Vec<PlannedNode>> {
    let config = release.load_with_secrets(node)?;
    let waiting = Waiting::serve(&config.stats_listen).await?;
    loop {
        match attempt(release, (&node.host, &config), &waiting).await {
            Ok(nodes) => return Ok(nodes),
            Err(why) => waiting.set_reason(format!("{why:#}").lines().next().unwrap_or_default()),
        }
        read_again_later(release).await?;
    }
}

async fn attempt(
    release: &Release,
    (own_host, config): (&str, &Config),
    waiting: &Waiting,
) -> anyhow::Result<Vec<PlannedNode>> {
    let layout = &release.layout;
    let is_empty = tokio::task::spawn_blocking({
        let config = config.clone();
        move || is_datastore_empty(&config)
    });
    let is_empty = is_empty.await?.context("its datastore does not answer")?;
    waiting.set_standing(if is_empty { Standing::Empty(layout.clone()) } else { Standing::Unknown });
    let answers = layout.ask().await;
    let start = place::choose(layout, own_host, &answers);
    if let Some((host, _)) = best_ring(&answers, |_| start.is_ok()) {
        release.check_against(host, &[]).await?;
    }
    Ok(match start {
        Ok(Start::Returns(nodes)) => nodes,
        _ if !is_empty => {
            bail!("its datastore has keys, its state volume is empty, and no running member knows the pod")
        }
        Ok(Start::Founds(nodes)) => nodes,
        Ok(Start::Joins(host)) => {
            let members = status::survey(host, STATS_PORT, false).await.map_err(anyhow::Error::msg)?;
            if let Some(why) = rolling::obstacle(&members) {
                bail!("a node joins only a healthy cluster: {why}");
            }
            place::extended(layout, own_host, &members)?
        }
        Err(why) => return Err(why),
    })
}

fn is_datastore_empty(config: &Config) -> anyhow::Result<bool> {
    let info = with_datastore(config, &config.datastore.address)?.ask(&["INFO"])?;
    ensure!(info_fields::value_of(&info, "loading").as_deref() != Some("1"), "it loads its files");
    Ok(info_fields::keyspace(&info).next().is_none())
}
