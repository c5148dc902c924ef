//! Settings that differ between nodes, or from a node's files. All are warnings, because a restart or a reload is their remedy.

use std::collections::{BTreeMap, BTreeSet};

use super::{Findings, Reports, advice};
use crate::admin::api::{Consistency, Credentials};
use crate::admin::status::{MemberRow, NodeReport};

pub(super) fn judge(members: &[MemberRow], reports: &Reports<'_>, found: &mut Findings) {
    let levels = |report: &NodeReport| report.levels.as_ref().map(|of| format!("read {}, write {}", of.read, of.write));
    let names = |report: &NodeReport| Some(report.server.sentinel_names.clone()).filter(|names| !names.is_empty());
    let databases = |report: &NodeReport| {
        let count = report.datastore.as_ref()?.databases.len();
        (count > 0).then(|| format!("0 to {}", count - 1))
    };
    differences(reports, "databases", databases, found);
    let datacenters: BTreeSet<&str> = members.iter().map(|member| member.datacenter.as_str()).collect();
    for datacenter in datacenters {
        let near: Vec<_> = reports.iter().filter(|(member, _)| member.datacenter == datacenter).copied().collect();
        differences(&near, "consistency levels", levels, found);
        differences(&near, "sentinel_names", names, found);
        let racks: BTreeSet<&str> = members
            .iter()
            .filter(|member| member.datacenter == datacenter)
            .map(|member| member.rack.as_str())
            .collect();
        if racks.len() == 2
            && near.iter().filter_map(|(_, report)| report.levels.as_ref()).any(Consistency::needs_quorum)
        {
            let finding = format!("datacenter {datacenter} has two racks, so quorum levels fail when any node is down");
            found.warning("cluster", finding, "add a third rack, or use dc_one");
        }
    }
    let credentials = || reports.iter().map(|(member, report)| (member, &report.server.credentials));
    let mut has_more = |what: &str, count: fn(&Credentials) -> usize| {
        let fewest = credentials().map(|(_, of)| count(of)).filter(|count| *count > 0).min().unwrap_or(usize::MAX);
        let mut ahead = credentials().filter(|(_, of)| count(of) > fewest);
        if let Some((first, _)) = ahead.next() {
            let others = match ahead.count() {
                0 => String::new(),
                1 => ", as does one more node".to_owned(),
                more => format!(", as do {more} more nodes"),
            };
            let finding =
                format!("it accepts more {what} than other nodes{others}, so a step of a rotation is incomplete");
            found.warning(&first.address(), finding, advice::for_rotation(first));
        }
    };
    has_more("passwords", |of| of.passwords);
    has_more("CAs", |of| of.authorities.len());
    each(
        reports,
        |report| Some(format!("its configuration file is invalid: {}", report.pending.errors.first()?)),
        "correct it, because the node would not start again",
        found,
    );
    each(
        reports,
        |report| Some(format!("a restart is pending for {}", joined(&report.pending.needs_restart)?)),
        "run `dynomite admin rolling-restart`",
        found,
    );
    each(
        reports,
        |report| Some(format!("a reload is pending for {}", joined(&report.pending.needs_reload)?)),
        "run `dynomite admin reload --all`",
        found,
    );
    each(reports, missing_options, "see docs/hand-written.md", found);
    each(
        reports,
        |report| report.server.credentials.password_obstacle.clone(),
        "change the datastore's password by hand, or allow the node ACL SETUSER",
        found,
    );
    each(
        reports,
        |report| {
            Some(format!(
                "the datastore has not saved the new password ({})",
                report.server.credentials.password_unsaved.as_ref()?
            ))
        },
        "write it into the datastore's configuration, and run `dynomite admin reload --all`",
        found,
    );
    each(
        reports,
        |report| {
            let credentials = &report.server.credentials;
            let finding = "the rotation does not reach clients, because acl_file has a password for the user default";
            (credentials.passwords > 1 && credentials.password_overridden).then(|| finding.to_owned())
        },
        "change that password in acl_file, too",
        found,
    );
    let open_ports = reports.iter().flat_map(|(_, report)| &report.server.open_ports);
    let remedies: BTreeMap<&String, &String> = open_ports.map(|port| (&port.risk, &port.remedy)).collect();
    for (risk, remedy) in remedies {
        let is_open = |report: &NodeReport| report.server.open_ports.iter().any(|port| port.risk == *risk);
        each(reports, |report| is_open(report).then(|| risk.clone()), remedy, found);
    }
}

/// Adds one warning for all nodes with the same finding.
fn each(reports: &Reports<'_>, finding: impl Fn(&NodeReport) -> Option<String>, action: &str, found: &mut Findings) {
    let mut groups = BTreeMap::<String, Vec<String>>::new();
    for (member, report) in reports {
        if let Some(text) = finding(report) {
            groups.entry(text).or_default().push(member.address());
        }
    }
    for (text, addresses) in groups {
        match &addresses[..] {
            [one] => found.warning(one, text, action),
            all => found.warning("cluster", format!("at {} nodes, {text}", all.len()), action),
        }
        found.about(&addresses);
    }
}

fn missing_options(report: &NodeReport) -> Option<String> {
    let risk = |option: &String| match option.as_str() {
        "cluster_name" => "a node can join the wrong cluster without cluster_name".to_owned(),
        other => format!("{other} is not set"),
    };
    joined(&report.server.missing_options.iter().map(risk).collect::<Vec<_>>())
}

fn joined(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| names.join(", "))
}

/// Names the nodes whose value is not the most common one.
fn differences(reports: &Reports<'_>, what: &str, value: impl Fn(&NodeReport) -> Option<String>, found: &mut Findings) {
    let mut groups = BTreeMap::<String, Vec<String>>::new();
    for (member, report) in reports {
        value(report).into_iter().for_each(|value| groups.entry(value).or_default().push(member.address()));
    }
    let Some((usual, its)) = groups.iter().max_by_key(|(_, addresses)| addresses.len()) else { return };
    for (value, addresses) in groups.iter().filter(|(value, _)| *value != usual) {
        let more = match addresses.len() - 1 {
            0 => String::new(),
            1 => ", as at one more node".to_owned(),
            more => format!(", as at {more} more nodes"),
        };
        let finding = format!("its {what} are {value}{more}, unlike those of {} ({usual})", its[0]);
        found.warning(&addresses[0], finding, "give all nodes of the datacenter the same ones");
        found.about(addresses);
    }
}
