//! The advice for members that do not take part. A removal of a node that still runs loses the writes of its clients.
//! Pods get advice of their own, because the chart does the work of `init`.

use crate::admin::status::MemberRow;

/// `addresses` has commas between them.
pub fn for_absent(addresses: &str, members: &[MemberRow]) -> String {
    let names: Vec<&str> = addresses.split(',').map(str::trim).collect();
    let answers = |member: &&MemberRow| member.answers_anybody(members);
    let running: Vec<String> =
        members.iter().filter(answers).map(MemberRow::address).filter(|one| names.contains(&one.as_str())).collect();
    let them = if names.len() == 1 { "it" } else { "them" };
    if !running.is_empty() {
        return format!("check the process, links and datastore of {}, which may still run", running.join(", "));
    }
    let is_beside_pod =
        |absent: &MemberRow| members.iter().any(|one| one.datacenter == absent.datacenter && is_pod(one));
    if members.iter().any(|member| names.contains(&member.address().as_str()) && is_beside_pod(member)) {
        return "`kubectl describe pod` says why a pod does not run; after the loss of a volume or a zone, see docs/kubernetes.md".to_owned();
    }
    // The others may run behind a partition, and serve as the majority.
    if 2 * members.iter().filter(answers).count() < members.len() {
        return format!(
            "start {them}, or repair the network; most members do not answer here, so read docs/recovery.md first"
        );
    }
    format!(
        "start {them}, or repair the network; after a permanent loss, run `dynomite init --replace` for a new host, or `dynomite admin remove {}`",
        names.join(",")
    )
}

pub fn for_certificate(member: &MemberRow) -> &'static str {
    if is_pod(member) {
        "renew the certificate in its Secret"
    } else {
        "replace the files; `dynomite init DIRECTORY --rotate certificates` or `--rotate ca --step begin` writes new ones"
    }
}

pub fn for_rotation(member: &MemberRow) -> &'static str {
    if is_pod(member) {
        "wait until Kubernetes has updated the files of all pods"
    } else {
        "copy the files of that step to all hosts"
    }
}

pub fn for_merge(member: &MemberRow) -> &'static str {
    if is_pod(member) {
        "upgrade the release, whose hook merges them"
    } else {
        "run `dynomite admin rebalance --apply`, which merges them"
    }
}

fn is_pod(member: &MemberRow) -> bool {
    member.report.as_ref().is_some_and(|report| report.server.in_chart)
}
