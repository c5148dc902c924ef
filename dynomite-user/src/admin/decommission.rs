//! `dynomite admin decommission`: takes members out of the cluster, and evens out the ranges of the others. Like `rebalance` it keeps
//! no state.
//!
//! - Whole racks are stopped and removed together, because each of their nodes would otherwise copy the ranges of its neighbours.
//! - Other nodes that are down are removed next.
//! - The remaining nodes move first, and the others leave then. So no datastore needs room for two whole ranges.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::codes::ErrorCode;
use super::memory::Step;
use super::monitoring::shares;
use super::rebalance::plan::RING;
use super::rebalance::{self, Run};
use super::status::{self, MemberRow};
use super::{client, rolling};

const POLL_PERIOD: Duration = Duration::from_millis(50);
/// The members notice within this time that a node has stopped.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The last writes of a datacenter reach the others within this time, or show as a lag.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// The addresses of the members that leave.
pub type Leavers = BTreeSet<String>;

/// `names`: hosts, addresses, racks as `DATACENTER/RACK`, and datacenters.
pub fn select<'a>(members: &[MemberRow], names: impl Iterator<Item = &'a str>) -> Result<Leavers, String> {
    let mut leavers = Leavers::new();
    for name in names {
        let is_meant = |member: &&MemberRow| {
            member.is_called(name)
                || member.datacenter == name
                || name.split_once('/') == Some((&member.datacenter, &member.rack))
        };
        let meant: Vec<String> = members.iter().filter(is_meant).map(MemberRow::address).collect();
        if meant.is_empty() {
            return Err(format!(
                "the cluster has no host, DATACENTER/RACK or datacenter '{}'; see `dynomite admin status`",
                name.escape_debug()
            ));
        }
        leavers.extend(meant);
    }
    match leavers.len() {
        0 => Err("name the hosts, racks or datacenters that are to leave".to_owned()),
        count if count == members.len() => Err("no member would remain".to_owned()),
        _ => Ok(leavers),
    }
}

/// Returns true if the node at this host or address runs, and has left its cluster.
pub async fn has_left(name: &str, port: u16) -> bool {
    let Ok(node) = dynomite_base::address::advertised(name) else { return false };
    status::server(&node.host, port).await.is_some_and(|server| server.state == "LEFT")
}

/// Returns what the cluster loses if these members are removed without a handover. `None`: a majority of each key's replicas stays.
pub fn risk_of_removal(members: &[MemberRow], removed: &Leavers) -> Option<String> {
    let (mut at_risk, mut lost) = (0, 0);
    for (length, owners) in status::ranges(members) {
        let count = |owners: &[&MemberRow]| owners.iter().filter(|owner| removed.contains(&owner.address())).count();
        let mut datacenters = owners.chunk_by(|one, other| one.datacenter == other.datacenter);
        at_risk += length * u64::from(datacenters.any(|owners| 2 * count(owners) > owners.len()));
        let is_gone = |owner: &&MemberRow| removed.contains(&owner.address()) || !owner.answers_anybody(members);
        lost += length * u64::from(count(&owners) > 0 && owners.iter().all(is_gone));
    }
    let percent = |length: u64| (100 * length).div_ceil(RING);
    let mut text = format!(
        "These nodes have a majority of a datacenter's replicas for {} % of the keys. Writes that only they have are lost, \
         also acknowledged ones at quorum levels.",
        percent(at_risk)
    );
    if lost > 0 {
        text +=
            &format!(" {} % of the keys have no other replica that is up, and may be lost entirely.", percent(lost));
    }
    (at_risk + lost > 0).then_some(text)
}

/// Returns the leavers that are removed instead of leaving: those of whole racks, and those that are down.
fn removed(members: &[MemberRow], leavers: &Leavers) -> Leavers {
    let leaves = |member: &MemberRow| leavers.contains(&member.address());
    let racks = members.chunk_by(MemberRow::shares_rack).flat_map(|rack| {
        // The only node of a rack has no neighbour, and hands over its part of the quorums if it leaves.
        let is_whole = rack.iter().all(leaves) && (rack.len() > 1 || is_datacenter_leaving(&rack[0], members, leavers));
        rack.iter().filter(move |member| leaves(member) && (is_whole || !member.answers_anybody(members)))
    });
    racks.map(MemberRow::address).collect()
}

fn is_datacenter_leaving(member: &MemberRow, members: &[MemberRow], leavers: &Leavers) -> bool {
    members.iter().all(|other| other.datacenter != member.datacenter || leavers.contains(&other.address()))
}

/// Returns why the running ones among `removed` must not stop yet: a member that stays may lack their writes.
fn stop_obstacle(members: &[MemberRow], removed: &Leavers) -> Option<String> {
    let (leaving, staying): (Vec<_>, Vec<_>) = members.iter().partition(|member| removed.contains(&member.address()));
    if !leaving.iter().any(|member| member.answers_anybody(members)) {
        return None;
    }
    staying.iter().find_map(|member| Some(format!("{} {}", member.address(), member.why_not_current()?)))
}

fn next_step(members: &[MemberRow], leavers: &Leavers) -> Option<Step> {
    let (leaving, staying): (Vec<_>, Vec<_>) =
        members.iter().cloned().partition(|member| leavers.contains(&member.address()));
    let first = leaving.first()?;
    let Some(next) = rebalance::plan(&staying).moves.into_iter().next() else {
        return Some((first.address(), Vec::new()));
    };
    let is_in_the_way = |member: &&MemberRow| {
        (&member.datacenter, &member.rack) == (&next.datacenter, &next.rack)
            && member.tokens.iter().any(|token| next.tokens.contains(token))
    };
    Some(
        leaving
            .iter()
            .find(is_in_the_way)
            .map_or((next.node.clone(), next.tokens.clone()), |member| (member.address(), Vec::new())),
    )
}

/// Returns all changes of the ring, in their order.
pub fn steps(members: &[MemberRow], leavers: &Leavers) -> Vec<Step> {
    let (mut removals, mut members) = (removed(members, leavers).into_iter(), members.to_vec());
    // The nodes of a whole rack get no ranges from each other.
    let staying = members.clone();
    members
        .retain(|member| staying.iter().any(|other| other.shares_rack(member) && !leavers.contains(&other.address())));
    let mut steps = Vec::new();
    while let Some(step) = removals.next().map(|address| (address, Vec::new())).or_else(|| next_step(&members, leavers))
    {
        let Some(member) = members.iter_mut().find(|member| member.address() == step.0) else { continue };
        member.tokens.clone_from(&step.1);
        members.retain(|member| !member.tokens.is_empty());
        steps.push(step);
    }
    let parts = shares(members.iter().map(|member| (&*member.datacenter, &*member.rack, member.tokens.clone())));
    members.iter_mut().zip(parts).for_each(|(member, share)| member.share = share);
    steps.extend(rebalance::steps(&rebalance::plan(&members).moves));
    steps
}

impl Run<'_> {
    /// The asked node must stay. `is_forced`: the leavers that are down are known to be off. `tell` gets a line for each step.
    pub async fn decommission(
        &mut self,
        members: &[MemberRow],
        leavers: &Leavers,
        is_forced: bool,
        mut tell: impl FnMut(&str),
    ) -> Result<(), String> {
        self.steps.1 = steps(members, leavers).len() + 1;
        let removed = removed(members, leavers);
        if !removed.is_empty() {
            self.stop_and_remove(members, &removed, is_forced).await?;
            removed.iter().for_each(|address| tell(&format!("{address} is removed")));
        }
        let mut members = self.begin().await?;
        while let Some((address, tokens)) = next_step(&members, leavers) {
            self.steps.1 = self.steps.1.max(self.steps.0 + 2);
            members = match members.iter().find(|member| member.address() == address).filter(|_| tokens.is_empty()) {
                Some(member) => self.leave(member).await?,
                None => self.relocate(&members, &address, &tokens).await?,
            };
            tell(&format!("{address} {}", if tokens.is_empty() { "has left, and is stopped" } else { "has moved" }));
        }
        self.apply(members, tell).await
    }

    /// Finishes the departure of a node that has left during an earlier run.
    pub async fn dismiss(&mut self, name: &str) -> Result<(), String> {
        let host = dynomite_base::address::advertised(name).map_or(name.to_owned(), |node| node.host);
        self.begin().await?;
        self.stop(&MemberRow { host, ..MemberRow::default() }).await?;
        self.remove(name, false).await
    }

    async fn leave(&mut self, member: &MemberRow) -> Result<Vec<MemberRow>, String> {
        let address = member.address();
        self.change(member, &["leave", "now"]).await?;
        let is_member = |members: &[MemberRow]| members.iter().any(|other| other.address() == address);
        self.until_at_rest(|members| is_member(members).then(|| format!("{address} has not left; its log says why")))
            .await?;
        self.stop(member).await?;
        // Otherwise the node would join again when its host restarts.
        self.remove(&address, false).await?;
        self.steps.0 += 1;
        self.begin().await
    }

    async fn stop(&self, member: &MemberRow) -> Result<(), String> {
        self.change(member, &["drain"]).await?;
        client::until_ended(&member.host, self.port).await;
        Ok(())
    }

    async fn stop_and_remove(
        &mut self,
        members: &[MemberRow],
        removed: &Leavers,
        is_forced: bool,
    ) -> Result<(), String> {
        let is_removed = |member: &&MemberRow| removed.contains(&member.address());
        let is_far = |member: &&MemberRow| is_datacenter_leaving(member, members, removed);
        if members.iter().any(|member| is_far(&member)) {
            tokio::time::sleep(QUIET_TIME).await;
        }
        let timeout = rolling::start_timeout(members, |member| !is_removed(&member));
        let later = rolling::until(|members| stop_obstacle(members, removed), (self.host, self.port), timeout).await;
        let later = later.map_err(|why| format!("no node was stopped, because {why}"))?;
        let writes = |member: &MemberRow| member.report.as_ref().map(|report| report.figures.writes);
        let is_busy = |member: &&MemberRow| {
            members.iter().any(|old| old.address() == member.address() && writes(old) != writes(member))
        };
        if let Some(member) = later.iter().filter(is_far).find(is_busy) {
            return Err(format!(
                "{} still gets writes, and the last ones would be lost: move its clients first",
                member.address()
            ));
        }
        // A node whose stats port is silent may be stopping already. Otherwise the removal fails, and says so.
        let running: Vec<&MemberRow> =
            later.iter().filter(is_removed).filter(|member| member.report.is_some()).collect();
        // The asked node cannot know that this command has stopped them, and that the staying members have their writes.
        let silent = later.iter().filter(is_removed).filter(|member| member.report.is_none()).map(MemberRow::address);
        let is_forced = is_forced || !running.is_empty() && risk_of_removal(&later, &silent.collect()).is_none();
        for member in &running {
            self.change(member, &["drain"]).await?;
        }
        for member in &running {
            client::until_ended(&member.host, self.port).await;
        }
        self.remove(&removed.iter().cloned().collect::<Vec<_>>().join(","), is_forced).await?;
        // Until the asked node has its new ring, its check would advise the start of these nodes.
        let (began, is_removed) = (Instant::now(), |member: &MemberRow| removed.contains(&member.address()));
        while began.elapsed() < REMOVAL_TIMEOUT
            && status::survey(self.host, self.port, false)
                .await
                .ok()
                .is_none_or(|members| members.iter().any(is_removed))
        {
            tokio::time::sleep(POLL_PERIOD).await;
        }
        Ok(())
    }

    /// The asked node refuses a removal while it still has a link to that member.
    pub async fn remove(&self, addresses: &str, is_forced: bool) -> Result<(), String> {
        let began = Instant::now();
        let words: Vec<&str> = ["remove", addresses].into_iter().chain(is_forced.then_some("force")).collect();
        loop {
            match client::change_with_code(self.host, self.port, &words, self.operator).await {
                Err((ErrorCode::MemberRunning, _)) if began.elapsed() < REMOVAL_TIMEOUT => {
                    tokio::time::sleep(POLL_PERIOD).await;
                }
                Err((_, why)) => return Err(format!("{} has not removed {addresses}: {why}", self.host)),
                Ok(_) => return Ok(()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::api::Datastore;
    use crate::admin::memory::shortage;
    use crate::admin::status::NodeReport;

    /// Returns three racks of three nodes, whose datastores are half full.
    fn nine() -> Vec<MemberRow> {
        let datastore = Some(Datastore { memory_bytes: 500, memory_bytes_max: 950, ..Datastore::default() });
        let member = |at: u32| MemberRow {
            datacenter: "d".into(),
            rack: format!("r{}", at / 3),
            host: format!("h{at}"),
            port: 1,
            tokens: vec![at % 3 * (u32::MAX / 3)],
            share: 1.0 / 3.0,
            report: Some(NodeReport { datastore: datastore.clone(), ..NodeReport::default() }),
            ..MemberRow::default()
        };
        (0..9).map(member).collect()
    }

    fn leavers(names: &str) -> Leavers {
        select(&nine(), names.split(',')).unwrap()
    }

    #[test]
    fn racks_shrink_without_a_datastore_that_has_two_whole_ranges() {
        let (members, leavers) = (nine(), leavers("h2,h5:1,h8"));
        assert!(shortage(&members, &[("h2:1".to_owned(), Vec::new())]).is_some());
        let steps = steps(&members, &leavers);
        assert_eq!((steps.len(), shortage(&members, &steps)), (6, None), "{steps:?}");
    }

    #[test]
    fn a_whole_rack_is_removed_at_once() {
        let leavers = leavers("d/r1");
        assert_eq!((removed(&nine(), &leavers).len(), steps(&nine(), &leavers)), (3, Vec::new()));
        for (names, error) in [("d", "no member would remain"), ("r1", "has no host")] {
            assert!(select(&nine(), names.split(',')).unwrap_err().contains(error));
        }
    }

    #[test]
    fn the_removal_of_a_majority_names_the_keys_at_risk() {
        let risk = |names| risk_of_removal(&nine(), &leavers(names));
        assert_eq!((risk("d/r0"), risk("h0,h4,h8")), (None, None));
        assert!(risk("h1,h4").is_some_and(|text| text.contains("for 34 % of the keys") && !text.contains("entirely")));
        assert!(
            risk("d/r0,d/r1,h7")
                .is_some_and(|text| text.contains("for 100 %") && text.contains("34 % of the keys have no"))
        );
    }
}
