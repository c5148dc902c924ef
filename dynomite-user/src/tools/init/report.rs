//! Prints the cluster that `init` has planned, and the operator's next steps.

use std::collections::BTreeMap;
use std::path::Path;

use super::node_config;
use super::plan::{Plan, PlannedNode};
use crate::config::INSTALLED_FILE;
use crate::tools::say;

/// Lists the hosts of each rack, so that a mistyped name shows.
pub fn layout(plan: &Plan, new: &[&PlannedNode], before: Option<&Plan>) {
    let mut datacenters = BTreeMap::<&str, BTreeMap<&str, Vec<String>>>::new();
    for node in &plan.nodes {
        let mark = if new.contains(&node) && new.len() < plan.nodes.len() { " (new)" } else { "" };
        datacenters
            .entry(&node.datacenter)
            .or_default()
            .entry(&node.rack)
            .or_default()
            .push(format!("{}{mark}", node.host));
    }
    let counted = |count: usize, word: &str| format!("{count} {word}{}", if count == 1 { "" } else { "s" });
    for (datacenter, racks) in &datacenters {
        say!("Datacenter {datacenter} has {}, each with a copy of all data:", counted(racks.len(), "rack"));
        for (rack, hosts) in racks {
            let is_in_rack = |node: &PlannedNode| node.datacenter == *datacenter && node.rack == *rack;
            let mark =
                if before.is_some_and(|before| !before.nodes.iter().any(is_in_rack)) { ", a NEW rack" } else { "" };
            say!("  {rack} ({}{mark}): {}", counted(hosts.len(), "node"), hosts.join(", "));
        }
        let sizes = || racks.values().map(Vec::len);
        if sizes().min() != sizes().max() {
            say!(
                "Warning: the racks differ in size, so the nodes of the smaller ones need more memory. Check their names."
            );
        }
        if racks.len() == 2 && plan.has_quorum_level() {
            say!(
                "Warning: with two racks, quorum levels fail when any node is down. Add a third rack, or use \
                 --set read_consistency=dc_one --set write_consistency=dc_one."
            );
        }
    }
}

/// `before` is `None` for a new cluster.
pub fn new_hosts(plan: &Plan, new: &[&PlannedNode], before: Option<&Plan>, directory: &Path) {
    for node in new {
        say!("{}/{}  {}", node.datacenter, node.rack, directory.join(&node.host).join("dynomite.yml").display());
    }
    layout(plan, new, before);
    warn_of_shards(plan, before);
    if new.iter().any(|node| plan.wildcard_of(node).is_some()) {
        say!("A host that is given by its name listens at all its addresses; --bind changes that.");
    }
    let remote = new.iter().find(|node| !node.is_local()).or(new.first());
    if let Some(config) = remote.and_then(|node| node_config(&node.host, directory)) {
        for port in config.open_ports() {
            say!("Warning: {}; {}.", port.risk, port.remedy);
        }
    }
    if before.is_none() && !plan.options.contains_key("read_consistency") {
        say!("{}", plan.workload.cost());
    }
    if plan.evicts() {
        say!("Set maxmemory in each new node's redis.conf, and add its lines to the configuration of its datastore.");
    } else if plan.datastore_settings().is_some() {
        say!("Add the lines of each new node's redis.conf to the configuration of its datastore.");
    }
    if !new.iter().all(|node| node.is_local()) {
        say!("Copy each new node's files to /etc/dynomite of its host, readable by the user dynomite.");
    }
    if plan.has_memcached() && before.is_some() && plan.options.get("replication").is_none_or(|mode| mode != "log") {
        say!("If `admin status` shows no log, start one new host at a time, and finish its `dynomite admin join`.");
    }
    let password = match plan.password {
        true => format!(" with the password in {}", directory.join("password").display()),
        false => String::new(),
    };
    say!("Start an empty datastore{password} and the node on each new host.");
    let old = || before.iter().flat_map(|before| &before.nodes);
    let grows_rack = |node: &&PlannedNode| {
        old().any(|old| old.shares_rack(node)) && !old().any(|old| old.shares_rack(node) && old.tokens == node.tokens)
    };
    if new.iter().any(grows_rack) {
        say!("Then run {}.", admin_command("rebalance --apply", &plan.nodes[0], directory));
    } else if let Some(last) = new.last() {
        say!("Then wait for {}.", admin_command("check --wait", last, directory));
    }
}

fn admin_command(command: &str, node: &PlannedNode, directory: &Path) -> String {
    if !node.is_local() {
        return format!("`dynomite admin -c {INSTALLED_FILE} {command}` on {}", node.host);
    }
    let mut file = directory.join(&node.host).join("dynomite.yml").display().to_string();
    if !file.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_./:".contains(letter)) {
        file = format!("'{}'", file.replace('\'', r"'\''"));
    }
    format!("`dynomite admin -c {file} {command}`")
}

/// Requests that work in racks of one node may fail from the second node on.
fn warn_of_shards(plan: &Plan, before: Option<&Plan>) {
    let is_divided =
        |plan: &Plan, node: &PlannedNode| plan.nodes.iter().filter(|other| other.shares_rack(node)).count() > 1;
    let had_shards = before.is_some_and(|before| before.nodes.iter().any(|node| is_divided(before, node)));
    if !plan.has_memcached()
        && !had_shards
        && let Some(PlannedNode { datacenter, rack, .. }) = plan.nodes.iter().find(|node| is_divided(plan, node))
    {
        let change = if before.is_some() { "gets a second node" } else { "has several nodes" };
        say!(
            "Warning: {datacenter}/{rack} {change}, which divides the keys of the whole cluster into shards. \
             Transactions, scripts and commands such as RENAME can then fail, unless their keys have a common hash \
             tag: see docs/commands.md."
        );
    }
}
