//! The files that the chart gives to all pods of a release, and the question to all those pods.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::admin::api;
use crate::admin::status::{self, MemberRow};
use crate::config::{self, Config, LoadedConfig};
use crate::tools::init::joined;
use crate::tools::init::plan::{FIXED_OPTIONS, PlannedNode, STATS_PORT, scalar};

/// A pod without state and without keys answers this path with its `Layout`.
pub const FOUNDER_PATH: &str = "/v1/founder";
/// A pod whose machine is lost does not even refuse a connection.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit of a ConfigMap.
const FILE_BYTES_MAX: usize = 1 << 20;

/// The pods that a release is to have. Each rack is a StatefulSet with the name `<name>-<rack>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Layout {
    pub name: String,
    /// The DNS name of the headless Service.
    pub domain: String,
    pub datacenter: String,
    pub racks: Vec<String>,
    pub nodes_per_rack: usize,
    /// Hosts of other datacenters. A release with seeds never begins a new cluster.
    pub seeds: Vec<String>,
}

pub enum Answer {
    /// The host runs a node, which has these members.
    Ring(Vec<MemberRow>),
    /// The pod is empty, and would begin a cluster with this layout.
    Founder(Layout),
}

/// The answers by host. A silent host has none.
pub type Answers = BTreeMap<String, Answer>;

impl Layout {
    pub fn pods_of(&self, rack: &str) -> impl Iterator<Item = String> {
        (0..self.nodes_per_rack).map(move |ordinal| format!("{}-{rack}-{ordinal}", self.name))
    }

    pub fn pods(&self) -> impl Iterator<Item = String> {
        self.racks.iter().flat_map(|rack| self.pods_of(rack))
    }

    pub fn host(&self, pod: &str) -> String {
        format!("{pod}.{}", self.domain)
    }

    pub fn hosts(&self) -> impl Iterator<Item = String> {
        self.pods().map(|pod| self.host(&pod))
    }

    /// Returns the node of a pod, which need not be in the layout. Its token is a placeholder.
    pub fn node(&self, pod: &str) -> anyhow::Result<PlannedNode> {
        let rest = pod.strip_prefix(&self.name).and_then(|rest| rest.strip_prefix('-')?.rsplit_once('-'));
        let (rack, _) = rest.with_context(|| format!("the pod's name {pod:?} is not {}-RACK-NUMBER", self.name))?;
        Ok(PlannedNode {
            datacenter: self.datacenter.clone(),
            rack: rack.to_owned(),
            host: self.host(pod),
            tokens: vec![0],
        })
    }

    /// Returns true for a member that is a pod of this release, and that the layout no longer has.
    pub fn drops(&self, member: &MemberRow) -> bool {
        member
            .host
            .split_once('.')
            .is_some_and(|(pod, domain)| domain == self.domain && self.pods().all(|one| one != pod))
    }

    /// Returns the least `nodes_per_rack` that includes this host. `None`: the host is no pod of the layout's racks.
    pub fn size_with(&self, host: &str) -> Option<usize> {
        let pod = host.strip_suffix(&self.domain)?.strip_suffix('.')?;
        let ordinal: usize = pod.rsplit_once('-')?.1.parse().ok()?;
        self.racks.contains(&self.node(pod).ok()?.rack).then(|| ordinal.saturating_add(1))
    }

    /// Asks the stats ports of all pods and seeds.
    pub async fn ask(&self) -> Answers {
        let mut asked = JoinSet::new();
        for host in self.hosts().chain(self.seeds.clone()) {
            let is_seed = self.seeds.contains(&host);
            asked.spawn(tokio::time::timeout(ANSWER_TIMEOUT, async move {
                // DNS may still have the address of a pod that is gone, and another pod may have that address now.
                let is_meant = |member: &MemberRow| is_seed || member.is_asked && member.host == host;
                let answer = match status::ring(&host, STATS_PORT).await {
                    Ok(ring) => ring.iter().any(is_meant).then_some(Answer::Ring(ring))?,
                    Err(_) => Answer::Founder(status::document(&host, STATS_PORT, FOUNDER_PATH).await?),
                };
                Some((host, answer))
            }));
        }
        asked.join_all().await.into_iter().flatten().flatten().collect()
    }

    /// Returns a pod that runs a node, and the reports of that node's members. `None`: no pod runs a node.
    pub async fn survey(&self) -> Option<(String, Vec<MemberRow>)> {
        let answers = Layout { seeds: Vec::new(), ..self.clone() }.ask().await;
        let (host, _) = best_ring(&answers, |_| true)?;
        Some((host.to_owned(), status::survey(host, STATS_PORT, false).await.ok()?))
    }
}

/// Returns the host that reaches the most members, and its ring.
pub fn best_ring(answers: &Answers, is_wanted: impl Fn(&[MemberRow]) -> bool) -> Option<(&str, &[MemberRow])> {
    let rings = answers.iter().filter_map(|(host, answer)| match answer {
        Answer::Ring(ring) if is_wanted(ring) => Some((host.as_str(), ring.as_slice())),
        _ => None,
    });
    let is_reached = |member: &&MemberRow| !matches!(member.seen.as_deref(), Some("DOWN" | "LEFT"));
    rings.max_by_key(|(_, ring)| ring.iter().filter(is_reached).count())
}

pub struct Release {
    pub directory: PathBuf,
    pub layout: Layout,
    /// One pool, with the options that all nodes share.
    options: String,
}

impl Release {
    pub fn read(directory: &Path) -> anyhow::Result<Release> {
        let layout = serde_json::from_str(&read(directory, "layout.json")?).context("layout.json")?;
        Ok(Release { directory: directory.to_owned(), layout, options: read(directory, "dynomite.yml")? })
    }

    pub fn datastore_settings(&self) -> anyhow::Result<String> {
        read(&self.directory, "datastore.conf")
    }

    /// Returns the text of a node's configuration.
    pub fn configuration(&self, node: &PlannedNode) -> String {
        let tokens = node.token_list();
        let own =
            [("datacenter", &node.datacenter), ("rack", &node.rack), ("tokens", &tokens), ("advertise", &node.host)];
        let lines = own.map(|(name, value)| format!("  {name}: {}\n", scalar(name, value)));
        format!("{}\n{}", self.options.trim_end(), lines.concat())
    }

    pub fn load(&self, node: &PlannedNode) -> anyhow::Result<LoadedConfig> {
        config::check(&self.configuration(node)).map_err(joined).context("the chart's value `options` is invalid")
    }

    /// The same with the password and the admin token.
    pub fn load_with_secrets(&self, node: &PlannedNode) -> anyhow::Result<Config> {
        let mut config = self.load(node)?.config;
        match config.read_secrets().first() {
            Some((option, why)) => bail!("{option} {why}"),
            None => Ok(config),
        }
    }

    /// Returns a node for the commands that need only the shared options.
    pub fn any_node(&self) -> anyhow::Result<PlannedNode> {
        self.layout.node(&self.layout.pods().next().context("the layout has no pod")?)
    }

    /// Fails if the node at this host belongs to a cluster that this release's nodes could not be members of. `further`: more
    /// options that must be equal.
    pub async fn check_against(&self, host: &str, further: &[&str]) -> anyhow::Result<()> {
        let running = running_options(host).await?;
        let is_fixed = |name: &str| name == "cluster_name" || FIXED_OPTIONS.contains(&name) || further.contains(&name);
        for own in self.load(&self.any_node()?)?.settings().iter().filter(|own| is_fixed(&own.name)) {
            if let Some(theirs) = running.iter().find(|one| one.option == own.name && one.value != own.shown()) {
                bail!(
                    "{} is {:?} at {host} and {:?} in the chart's values, and a cluster cannot change it",
                    own.name,
                    theirs.value,
                    own.shown()
                );
            }
        }
        Ok(())
    }
}

async fn running_options(host: &str) -> anyhow::Result<Vec<api::Setting>> {
    status::document(host, STATS_PORT, "/v1/config").await.with_context(|| format!("{host} does not show its options"))
}

fn read(directory: &Path, name: &str) -> anyhow::Result<String> {
    let path = directory.join(name);
    dynomite_base::text_file::read(&path, FILE_BYTES_MAX).map_err(|why| anyhow!("{} {why}", path.display()))
}

#[cfg(test)]
impl Layout {
    /// Returns three racks, whose first host is `c-r1-0.d`.
    pub fn sample(nodes_per_rack: usize) -> Layout {
        let racks = ["r1", "r2", "r3"].map(String::from).into();
        Layout {
            name: "c".into(),
            domain: "d".into(),
            datacenter: "dc".into(),
            racks,
            nodes_per_rack,
            seeds: Vec::new(),
        }
    }
}
