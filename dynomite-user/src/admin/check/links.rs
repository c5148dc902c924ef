//! Faults between two nodes. Both ends report them, and one wrong node has them with all others, so each is blamed on the node
//! that has the most of them.

use std::collections::{BTreeMap, BTreeSet};

use dynomite_ring::NodeState;
use dynomite_state::fence::HOW_TO_ADD;

use super::{Findings, Reports};
use crate::admin::api::RingMember;
use crate::admin::codes::LinkCode;
use crate::admin::status::{MemberRow, NodeReport};

/// A list names so many nodes.
const NAMED_MAX: usize = 8;
const IF_REPLACED: &str = "if you have replaced that host, disable its service; otherwise a member has taken its token \
                           by mistake: see docs/membership.md";

/// The node that reports a fault, the other end, and the reason if there is one.
type Fault<'a> = (String, String, &'a str);
/// A token with its datacenter and rack.
type Place<'a> = (&'a str, &'a str, u32);

/// Returns the nodes whose other findings are only symptoms.
pub(super) fn judge(members: &[MemberRow], reports: &Reports<'_>, found: &mut Findings) -> BTreeSet<String> {
    let of_each = || reports.iter().map(|(member, report)| (member.address(), *report));
    let mut causes = BTreeSet::new();
    let mut refusals: Vec<Fault<'_>> = Vec::new();
    let mut former = BTreeMap::new();
    for (address, report) in of_each() {
        for (peer, (code, why)) in &report.figures.mismatches {
            match code {
                LinkCode::Removed => _ = former.insert(why, (address.clone(), "still runs", HOW_TO_ADD)),
                LinkCode::Replaced => _ = former.insert(why, (address.clone(), "has run again", IF_REPLACED)),
                LinkCode::Other => refusals.push((address.clone(), peer.clone(), why)),
            }
        }
    }
    for (why, (address, fact, advice)) in former {
        found.warning(&address, format!("a link is refused: {why}, and {fact}"), advice);
    }
    let is_member = |address: &str| members.iter().any(|member| member.address() == address);
    let is_excluded = |address: &str| of_each().any(|(one, report)| one == address && report.figures.is_excluded);
    for (address, others, why) in blame(refusals, |address| is_excluded(address) || !is_member(address)) {
        match others.len() {
            1 => found.problem(
                &address,
                format!("a link is refused: {why}"),
                "correct the file of the node that is wrong",
            ),
            count => found.problem(
                &address,
                format!("a link is refused: {why}, and so are its links with {} more nodes", count - 1),
                "correct this node's file or program, and restart it",
            ),
        }
        causes.insert(address);
    }

    let has_bad_certificate = |report: &NodeReport| report.server.peer_certificate_refused == Some(true);
    for (address, report) in of_each().filter(|(_, report)| has_bad_certificate(report)) {
        found.problem(
            &address,
            report.server.certificates.join("; "),
            "give the node a certificate of the cluster's CA",
        );
        causes.insert(address);
    }
    let distrusted =
        of_each().filter_map(|(address, report)| Some((address, report.server.credentials.issuer.as_ref()?)));
    let distrusted = distrusted.flat_map(|(address, issuer)| {
        let distrusts = move |(_, other): &(String, &NodeReport)| {
            !other.server.credentials.authorities.is_empty() && !other.server.credentials.authorities.contains(issuer)
        };
        of_each().filter(distrusts).map(move |(other, _)| (address.clone(), other, ""))
    });
    for (address, others, _) in blame(unexplained(distrusted, &causes), |_| false) {
        let finding = format!("it shares no CA with {}, so new links fail", listed(&others));
        found.problem(&address, finding, "give all nodes the same ca in peer_tls, and certificates that it has signed");
        causes.insert(address);
    }

    let runs =
        |address: &str| members.iter().any(|member| member.address() == address && member.answers_anybody(members));
    let cuts = of_each().flat_map(|(address, report)| {
        let lost = report.ring.iter().map(|node| &node.member).filter(|peer| !peer.up && runs(&peer.address));
        lost.map(move |peer| (address.clone(), peer.address.clone(), ""))
    });
    // A node that is starting has its own line, and its links are still being dialled.
    let starting = members.iter().filter(|member| member.is_starting()).map(MemberRow::address);
    for (address, others, _) in blame(unexplained(cuts, &starting.chain(causes.clone()).collect()), |_| false) {
        let finding = format!("the node does not reach {}", listed(&others));
        found.problem(&address, finding, "check the network to dyn_listen, and the node's log");
    }
    newcomers(members, reports, &causes, found);
    causes
}

fn unexplained<'a>(faults: impl Iterator<Item = Fault<'a>>, causes: &BTreeSet<String>) -> Vec<Fault<'a>> {
    faults.filter(|(one, other, _)| !causes.contains(one) && !causes.contains(other)).collect()
}

/// Returns few nodes that together have all faults, each with its other ends and one reason. Of two nodes with equally many, the
/// suspect one is chosen, and else the one that reports the fault.
fn blame(mut faults: Vec<Fault<'_>>, is_suspect: impl Fn(&str) -> bool) -> Vec<(String, BTreeSet<String>, &str)> {
    let mut blamed = Vec::new();
    while !faults.is_empty() {
        let mut ends = BTreeMap::<&String, (BTreeSet<String>, bool, &str)>::new();
        for (reporter, other, why) in &faults {
            for (one, end) in [(reporter, other), (other, reporter)] {
                let (others, reports, _) = ends.entry(one).or_insert((BTreeSet::new(), false, why));
                others.insert(end.clone());
                *reports |= one == reporter;
            }
        }
        let worst = ends
            .into_iter()
            .max_by_key(|(address, (others, reports, _))| (others.len(), is_suspect(address), *reports));
        let Some((address, others, why)) = worst.map(|(address, (others, _, why))| (address.clone(), others, why))
        else {
            break;
        };
        faults.retain(|(one, other, _)| *one != address && *other != address);
        blamed.push((address, others, why));
    }
    blamed
}

fn listed(addresses: &BTreeSet<String>) -> String {
    let named = addresses.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    if addresses.len() > NAMED_MAX { format!("{named} and {} more", addresses.len() - NAMED_MAX) } else { named }
}

fn newcomers(members: &[MemberRow], reports: &Reports<'_>, causes: &BTreeSet<String>, found: &mut Findings) {
    let named =
        reports.iter().flat_map(|(member, report)| report.server.unconfirmed.iter().map(|address| (address, *member)));
    for (address, by) in named.rev().collect::<BTreeMap<_, _>>() {
        match reports.iter().find_map(|(_, report)| report.newcomers.get(address)) {
            _ if causes.contains(address) || members.iter().any(|member| member.address() == *address) => {}
            Some(server) if server.is_starting() => {
                found.progress(address, format!("the node is starting ({})", server.not_ready.join("; ")));
            }
            Some(server) => {
                let why = server
                    .certificates
                    .iter()
                    .chain(&server.not_ready)
                    .next()
                    .map_or("no member reaches it", String::as_str);
                found.problem(
                    address,
                    format!("the node runs, and has not joined: {why}"),
                    "read its log if that lasts",
                );
            }
            None => found.warning(
                address,
                format!("the node has not joined, although {} expects it", by.address()),
                "start it, or read its log if it waits; if it is not meant to join, stop it and delete it from the seeds, and this warning ends after five minutes",
            ),
        }
    }
}

/// Compares each node's ring with the most common one. The news of a joining node does not reach all members at once.
pub(super) fn rings(reports: &Reports<'_>, found: &mut Findings) {
    let mut joining = BTreeSet::new();
    for (member, report) in reports {
        for node in report.ring.iter().filter(|node| node.member.state == NodeState::Joining.name()) {
            joining.extend(places_of(node));
        }
        if member.is_starting() {
            joining.extend(member.tokens.iter().map(|token| (&*member.datacenter, &*member.rack, *token)));
        }
    }
    let settled: Vec<_> = reports.iter().filter(|(member, _)| !member.is_starting()).copied().collect();
    let groups = by_ring(&settled, &joining);
    for group in groups.iter().skip(1) {
        let more =
            if group.len() > 1 { format!(", as do those of {} more nodes", group.len() - 1) } else { String::new() };
        let finding = format!("its ring differs from that of {}{more}", groups[0][0].address());
        found.problem(&group[0].address(), finding, "compare `dynomite admin ring` of both, and their seeds");
    }
    if groups.len() == 1 && by_ring(&settled, &BTreeSet::new()).len() > 1 {
        found.progress("cluster", "some members do not know a joining node yet");
    }
}

fn places_of(node: &RingMember) -> impl Iterator<Item = Place<'_>> {
    node.tokens.iter().map(|token| (node.member.datacenter.as_str(), node.member.rack.as_str(), *token))
}

/// Groups the members whose rings are equal apart from the `ignored` places. The largest group comes first.
fn by_ring<'a>(reports: &Reports<'a>, ignored: &BTreeSet<Place<'a>>) -> Vec<Vec<&'a MemberRow>> {
    let mut groups = BTreeMap::<BTreeSet<Place<'a>>, Vec<&MemberRow>>::new();
    for &(member, report) in reports.iter().filter(|(_, report)| !report.ring.is_empty()) {
        let places = report.ring.iter().flat_map(places_of).filter(|place| !ignored.contains(place));
        groups.entry(places.collect()).or_default().push(member);
    }
    let mut groups: Vec<Vec<&MemberRow>> = groups.into_values().collect();
    groups.sort_by_cached_key(|group| {
        (std::cmp::Reverse(group.len()), group.iter().all(|member| !member.is_asked), group[0].address())
    });
    groups
}
