//! Brings the plan up to date with the running cluster, whose nodes may have moved or been removed since the last `init`.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use dynomite_state::Hello;
use dynomite_state::identity::{IDENTITY_PATH, Removals};
use tokio::task::JoinSet;

use super::plan::{PEER_PORT, Plan, PlannedNode, STATS_PORT};
use super::{PLAN, stats_port};
use crate::admin::status::{self, MemberRow};
use crate::admin::{api, client};
use crate::tools::say;

/// A firewall may keep the operator's machine from the stats ports.
const TIMEOUT: Duration = Duration::from_secs(3);

struct Ring {
    members: Vec<MemberRow>,
    removals: Removals,
}

/// Follows the first planned node that answers as a ready member. The plan stays as it is if there is none.
/// Returns the planned hosts that are members.
pub fn follow_any(plan: &mut Plan, root: &Path) -> anyhow::Result<Vec<String>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ring = runtime.block_on(async {
        let mut asked = JoinSet::new();
        for node in &plan.nodes {
            let ask = ask_member(node.host.clone(), stats_port(&node.host, root), plan.name.clone());
            asked.spawn(tokio::time::timeout(TIMEOUT, ask));
        }
        while let Some(reply) = asked.join_next().await {
            if let Ok(Ok(Some(ring))) = reply {
                return Some(ring);
            }
        }
        None
    });
    // The lookup of a name may still block.
    runtime.shutdown_background();
    let Some(ring) = ring else {
        say!(
            "Warning: no ready node answers at its stats port, so the hosts and tokens are those of {PLAN}. If nodes \
             have moved or left since, name a stats port that this machine reaches with --from."
        );
        return Ok(Vec::new());
    };
    for member in ring.members.iter().filter(|member| !is_planned(member, plan)) {
        say!("Warning: {PLAN} lacks the member {}, so init changes none of its files.", member.address());
    }
    Ok(follow(plan, &ring))
}

/// Follows the node at `HOST[:PORT]`, all of whose members must be planned. Returns their hosts.
pub fn follow_node(plan: &mut Plan, node: &str) -> anyhow::Result<Vec<String>> {
    let node = dynomite_base::address::advertised(node).ok().context("this is not HOST or HOST:PORT")?;
    let port = if node.port == 0 { STATS_PORT } else { node.port };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ring = runtime.block_on(ask(&node.host, port)).map_err(anyhow::Error::msg)?;
    for member in &ring.members {
        anyhow::ensure!(is_planned(member, plan), "{PLAN} lacks the member {}", member.address());
    }
    Ok(follow(plan, &ring))
}

/// A host may have left, or belong to another cluster by now.
async fn ask_member(host: String, port: u16, cluster: String) -> Option<Ring> {
    let name: Vec<api::Setting> = status::document(&host, port, "/v1/config?option=cluster_name").await?;
    if name.first()?.value != cluster || !status::server(&host, port).await?.ready {
        return None;
    }
    ask(&host, port).await.ok()
}

async fn ask(host: &str, port: u16) -> Result<Ring, String> {
    let members = status::ring(host, port).await?;
    let hello = client::ask(host, port, IDENTITY_PATH).await?.good().unwrap_or_default();
    Ok(Ring { members, removals: Hello::parse(&hello).map_or_default(|hello| hello.removals) })
}

fn is_same(node: &PlannedNode, member: &MemberRow) -> bool {
    node.host.eq_ignore_ascii_case(member.host.trim_matches(['[', ']']))
}

fn is_planned(member: &MemberRow, plan: &Plan) -> bool {
    plan.nodes.iter().any(|node| is_same(node, member))
}

/// Returns the planned hosts that are members. A host that is neither a member nor removed stays in the plan, because it may
/// not have started yet.
fn follow(plan: &mut Plan, ring: &Ring) -> Vec<String> {
    let mut members = Vec::new();
    for mut node in std::mem::take(&mut plan.nodes) {
        if let Some(member) = ring.members.iter().find(|member| is_same(&node, member)) {
            node.tokens.clone_from(&member.tokens);
            members.push(node.host.clone());
        } else if ring.removals.stamp_of(&format!("{}:{PEER_PORT}", node.host)) > plan.last_removal {
            say!("The cluster has removed {}.", node.host);
            continue;
        } else {
            say!("{0} is not a member now. If it will not join, run init with --remove {0}.", node.host);
        }
        plan.nodes.push(node);
    }
    plan.last_removal = plan.last_removal.max(ring.removals.newest_stamp());
    members
}
