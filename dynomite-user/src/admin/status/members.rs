//! Reads the list of members from the documents of the node that was asked. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::figures::Figures;
use super::units::duration;
use crate::admin::api;
use crate::admin::monitoring::shares;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct MemberRow {
    pub datacenter: String,
    pub rack: String,
    pub host: String,
    pub port: u16,
    pub tokens: Vec<u32>,
    /// The part of the ring that it owns in its rack, from 0 to 1.
    pub share: f64,
    /// As the node that was asked sees it: UP, DOWN, or the state of a node that is up. `None`: it does not say.
    pub seen: Option<String>,
    /// It is the node that was asked.
    pub is_asked: bool,
    pub report: Option<NodeReport>,
    /// For how many seconds it has been behind the others. `None`: unknown.
    pub lag: Option<u64>,
    /// By how many keys its datastore grows or shrinks in a second. It is measured only if the racks' counts differ.
    pub key_drift: u64,
}

/// A node's own report of its state, from its stats port.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeReport {
    pub state: String,
    pub requests_per_second: u64,
    /// The share of them that the kernel has answered. `None`: the fast path is off.
    pub kernel_percent: Option<u64>,
    pub figures: Figures,
    pub server: api::Server,
    pub ring: Vec<api::RingMember>,
    pub datastore: Option<api::Datastore>,
    pub jobs: Vec<api::Job>,
    pub levels: Option<api::Consistency>,
    pub pending: api::Pending,
    /// Those of `Server::unconfirmed` whose stats ports answer.
    pub newcomers: BTreeMap<String, api::Server>,
}

/// `described`: `/cluster_describe`. `entries`: the same nodes as in dyn_seeds, with all their tokens, if the node has that.
pub fn members(described: &str, entries: &str) -> Option<Vec<MemberRow>> {
    let described: api::Cluster = serde_json::from_str(described).ok()?;
    let all_tokens: BTreeMap<&str, Vec<u32>> = entries.split('|').filter_map(tokens_of).collect();
    // A node begins with itself.
    let asked = entries.split('|').find_map(tokens_of).map(|(address, _)| address);
    let mut members = Vec::new();
    for datacenter in described.dcs? {
        for rack in datacenter.racks {
            for api::ClusterNode { host, port, token, state } in rack.servers {
                let address = format!("{host}:{port}");
                members.push(MemberRow {
                    datacenter: datacenter.name.clone(),
                    rack: rack.name.clone(),
                    tokens: all_tokens.get(address.as_str()).cloned().unwrap_or(vec![token as u32]),
                    host,
                    port,
                    seen: state,
                    is_asked: asked == Some(address.as_str()),
                    ..MemberRow::default()
                });
            }
        }
    }
    members.sort_by_cached_key(|member| {
        (member.datacenter.clone(), member.rack.clone(), member.tokens.iter().min().copied())
    });
    share_out(&mut members);
    Some(members)
}

/// Returns true if these entries are from another node than that at `address`, on its host.
pub fn is_other_on_same_host(entries: &str, address: &str) -> bool {
    let answering = entries.split('|').find_map(tokens_of).and_then(|(own, _)| own.rsplit_once(':'));
    answering.zip(address.rsplit_once(':')).is_some_and(|(one, other)| one.0 == other.0 && one.1 != other.1)
}

/// Parses `host:port:rack:datacenter:tokens`.
fn tokens_of(entry: &str) -> Option<(&str, Vec<u32>)> {
    let mut parts = entry.trim().rsplitn(4, ':');
    let tokens = parts.next()?.split(',').map(|token| token.parse().ok()).collect::<Option<Vec<u32>>>()?;
    Some((parts.nth(2)?, tokens))
}

pub fn add_lags(members: &mut [MemberRow]) {
    for at in 0..members.len() {
        let (address, reports) = (members[at].address(), members.iter().filter_map(|member| member.report.as_ref()));
        members[at].lag = reports.map(|report| report.figures.behind.get(&address).copied().unwrap_or(0)).max();
    }
}

/// Returns about how many keys the whole ring has.
pub fn ring_keys(members: &[MemberRow]) -> Option<u64> {
    // Keys that a node no longer owns can only raise its estimate.
    let estimate =
        |member: &MemberRow| Some((member.report.as_ref()?.datastore.as_ref()?.keys as f64 / member.share) as u64);
    members.iter().filter(|member| member.share > 0.01 && !member.is_rebuilding()).filter_map(estimate).min()
}

/// Estimates the copies of nodes that do not know the size of their sources, as with memcached.
pub fn add_estimates(members: &mut [MemberRow]) {
    let Some(keys) = ring_keys(members) else { return };
    for member in members {
        if let Some(report) = &mut member.report
            && let Some(progress) = &mut report.server.progress
            && progress.percent.is_none()
        {
            let owned = (keys as f64 * member.share) as u64;
            progress.estimate(owned.saturating_sub(progress.done), progress.per_second as f64);
            progress.add_to(&mut report.jobs);
        }
    }
}

/// Returns the length of each range between two tokens, with its owner in each rack. The members are in the order of their racks.
pub fn ranges<'a>(members: impl IntoIterator<Item = &'a MemberRow>) -> Vec<(u64, Vec<&'a MemberRow>)> {
    let members: Vec<&MemberRow> = members.into_iter().collect();
    let ends: BTreeSet<u32> = members.iter().flat_map(|member| member.tokens.iter().copied()).collect();
    let racks: Vec<_> = members.chunk_by(|one, other| one.shares_rack(other)).collect();
    let mut ranges = Vec::new();
    for (start, end) in ends.last().into_iter().chain(&ends).zip(&ends) {
        let distance = |member: &&MemberRow| member.tokens.iter().map(|token| token.wrapping_sub(*end)).min();
        let owners = racks.iter().filter_map(|rack| rack.iter().copied().min_by_key(distance)).collect();
        ranges.push((u64::from(end.wrapping_sub(*start).wrapping_sub(1)) + 1, owners));
    }
    ranges
}

fn share_out(members: &mut [MemberRow]) {
    let shares = shares(members.iter().map(|member| (&*member.datacenter, &*member.rack, member.tokens.clone())));
    members.iter_mut().zip(shares).for_each(|(member, share)| member.share = share);
}

impl MemberRow {
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Returns why its datastore may lack acknowledged writes, as the predicate of a sentence.
    pub fn why_not_current(&self) -> Option<String> {
        match (self.report.as_ref().map(|report| &report.server.not_ready), self.letters().as_str()) {
            (Some(reasons), _) if !reasons.is_empty() => Some(format!("is not ready ({})", reasons.join("; "))),
            (_, "UN") => self.lag.filter(|lag| *lag > 0).map(|lag| format!("has lacked writes for {}", duration(lag))),
            (None, letters) if letters.starts_with('U') => {
                Some("is up, but its stats port does not answer, so it may lack writes".to_owned())
            }
            _ => Some("is not up and NORMAL".to_owned()),
        }
    }

    pub fn shares_rack(&self, other: &MemberRow) -> bool {
        (&self.datacenter, &self.rack) == (&other.datacenter, &other.rack)
    }

    /// `name`: a host, or host:port.
    pub fn is_called(&self, name: &str) -> bool {
        self.host == name || self.address() == name
    }

    /// Returns true if it answers at its stats port, or to any of these members.
    pub fn answers_anybody(&self, members: &[MemberRow]) -> bool {
        let (address, mut rings) =
            (self.address(), members.iter().flat_map(|member| &member.report).flat_map(|report| &report.ring));
        self.report.is_some()
            || self.seen.as_deref().is_some_and(|seen| seen != "DOWN")
            || rings.any(|node| node.member.up && node.member.address == address)
    }

    pub fn progress(&self) -> Option<&api::Progress> {
        self.report.as_ref()?.server.progress.as_ref()
    }

    /// Returns true if a copy to its datastore advances.
    pub fn is_copying(&self) -> bool {
        self.progress().is_some_and(|progress| !progress.stalled)
    }

    pub fn is_starting(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.server.is_starting())
    }

    /// Returns true if it lacks data for a reason that passes by itself.
    pub fn is_busy(&self) -> bool {
        self.is_copying() || self.is_starting()
    }

    pub fn is_rebuilding(&self) -> bool {
        self.report.as_ref().and_then(|report| report.figures.log.as_ref()).is_some_and(|log| log.rebuilding)
    }

    /// Two letters, as other programs have them: whether it is up, and its state.
    pub fn letters(&self) -> String {
        let up = match self.seen.as_deref() {
            Some("DOWN") => 'D',
            Some(_) => 'U',
            None if self.report.is_some() => 'U',
            None => '?',
        };
        let state = match self.report.as_ref().map(|report| report.state.as_str()).or(self.seen.as_deref()) {
            _ if self.report.as_ref().is_some_and(|report| report.figures.is_excluded) => '!',
            Some("NORMAL") if self.is_rebuilding() => 'B',
            Some("NORMAL") => 'N',
            Some("JOINING") => 'J',
            Some("STANDBY") => 'S',
            Some("WRITES_ONLY") => 'W',
            Some("RESUMING") => 'R',
            Some("LEAVING") => 'L',
            Some("LEFT") => 'X',
            _ => '?',
        };
        format!("{up}{state}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stats_port_may_belong_to_another_node_of_the_host() {
        let entries = "a:1:r1:dc:0|a:2:r2:dc:0";
        assert_eq!(["a:1", "a:2", "b:2"].map(|address| is_other_on_same_host(entries, address)), [false, true, false]);
        assert!(!is_other_on_same_host("", "a:2"), "a C node does not say");
    }

    #[test]
    fn ranges_come_to_the_whole_ring() {
        let mut members: Vec<MemberRow> = [vec![100, 3_000_000_000], vec![5, u32::MAX], vec![2_000_000_000]]
            .map(|tokens| MemberRow { tokens, ..MemberRow::default() })
            .into();
        share_out(&mut members);
        assert!((members.iter().map(|member| member.share).sum::<f64>() - 1.0).abs() < 1e-9);
        assert!((members[2].share - 1_999_999_900.0 / 4_294_967_296.0).abs() < 1e-9);
    }

    #[test]
    fn other_documents_have_no_members() {
        assert_eq!((members("OK", ""), members("{}", "")), (None, None));
    }
}
