//! Chooses the tokens and the seeds of a pod whose volume is empty. Every pod computes the plan of `init` from the running ring and
//! the layout, so the pods agree without a coordinator. Pure.
//!
//! | the answers | the pod |
//! |---|---|
//! | a ring has the pod | takes its place there: it has lost its volume, or another pod of its turn has started |
//! | a ring lacks the pod | joins when it is the next one by the plan, and the cluster is healthy |
//! | all pods are empty | begins a new cluster |
//! | anything else | waits, because a silent pod may have the data and another ring |

use anyhow::{bail, ensure};

use super::release::{Answer, Answers, Layout, best_ring};
use crate::admin::status::MemberRow;
use crate::tools::init::plan::{Plan, PlannedNode};

#[derive(Debug, PartialEq, Eq)]
pub enum Start<'a> {
    /// The pod begins a cluster with these nodes.
    Founds(Vec<PlannedNode>),
    /// The pod is one of these members.
    Returns(Vec<PlannedNode>),
    /// The pod is the next one for the cluster of this host.
    Joins(&'a str),
}

/// The error says what the pod waits for.
pub fn choose<'a>(layout: &Layout, own_host: &str, answers: &'a Answers) -> anyhow::Result<Start<'a>> {
    if let Some((_, ring)) = best_ring(answers, |ring| ring.iter().any(|member| member.host == own_host)) {
        return Ok(Start::Returns(ring.iter().map(planned).collect()));
    }
    if let Some((host, ring)) = best_ring(answers, |_| true) {
        return extended(layout, own_host, ring).map(|_| Start::Joins(host));
    }
    ensure!(layout.seeds.is_empty(), "no seed answers at its stats port: {}", layout.seeds.join(", "));
    let is_founder = |host: &String| matches!(answers.get(host), Some(Answer::Founder(theirs)) if theirs == layout);
    if let Some(host) = layout.hosts().find(|host| !is_founder(host)) {
        bail!("no member runs, and a new cluster needs all pods with empty volumes, which {host} has not confirmed");
    }
    extended(layout, own_host, &[]).map(Start::Founds)
}

/// Returns the members with the nodes of the next turn, if the pod is one of those.
pub fn extended(layout: &Layout, own_host: &str, ring: &[MemberRow]) -> anyhow::Result<Vec<PlannedNode>> {
    // A kubelet may still have the ConfigMap from before the upgrade that has added the pod.
    ensure!(layout.hosts().any(|host| host == own_host), "the chart's value nodesPerRack does not include this pod");
    let is_foreign = |member: &&MemberRow| {
        member.datacenter == layout.datacenter && !member.host.ends_with(&format!(".{}", layout.domain))
    };
    if let Some(member) = ring.iter().find(is_foreign) {
        bail!(
            "{} is in datacenter {} too, and each release needs a datacenter of its own",
            member.host,
            layout.datacenter
        );
    }
    let rack = |rack: &String| {
        let hosts: Vec<String> = layout.pods_of(rack).map(|pod| layout.host(&pod)).collect();
        format!("{}/{rack}={}", layout.datacenter, hosts.join(","))
    };
    let mut plan = Plan { nodes: ring.iter().map(planned).collect(), ..Plan::default() };
    plan.add(&layout.racks.iter().map(rack).collect::<Vec<_>>())?;
    let end = plan.turns(ring.len()).next().map_or(ring.len(), |turn| turn.end);
    let is_next = plan.nodes[..end].iter().any(|node| node.host == own_host);
    ensure!(is_next, "{} joins first", plan.nodes[end - 1].host);
    plan.nodes.truncate(end);
    Ok(plan.nodes)
}

fn planned(member: &MemberRow) -> PlannedNode {
    let MemberRow { datacenter, rack, host, mut tokens, .. } = member.clone();
    tokens.sort_unstable();
    PlannedNode { datacenter, rack, host, tokens }
}

#[cfg(test)]
mod tests;
