//! `dynomite admin rebalance`: shows the moves that even out the ring, and carries them out with `move`, `cleanup` and `merge-shards`.
//! It keeps no state, and asks the members again before each step. `plan` chooses the moves.

pub(super) mod plan;
mod shards;

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use self::plan::{RING, Rack};
use super::client::{self, Operator};
use super::status::{self, MemberRow};
use super::{api, memory, rolling};
use crate::progress::Progress;

const POLL_PERIOD: Duration = Duration::from_millis(250);
/// The cluster must be at rest for so long before each step. Nodes read their seed files once a second.
const REST: Duration = Duration::from_millis(1500);
/// A rebalance ends with an error if it has waited so long while no job was running and no key was copied.
const PATIENCE: Duration = Duration::from_secs(60);
/// A node refuses `move` in its first seconds.
const UPTIME_SECONDS: u64 = 7;
/// The jobs that copy or delete keys, and that a change of the ring waits for.
const JOBS: [&str; 7] = ["join", "catch-up", "fetch", "move", "leave", "rebuild", "cleanup"];
const BAR_WIDTH: usize = 12;

/// Returns the plan for these members, which are in the order of their racks.
pub fn plan(members: &[MemberRow]) -> api::Rebalance {
    let racks: Vec<&[MemberRow]> = members.chunk_by(MemberRow::shares_rack).collect();
    let layout = |rack: &&[MemberRow]| -> Rack { rack.iter().map(|member| sorted(&member.tokens)).collect() };
    let keys = status::ring_keys(members);
    let describe = |one: plan::Move| {
        let rack = racks[one.rack];
        let range = |range: &plan::Range| api::MovedRange {
            first: range.after.wrapping_add(1),
            last: range.last,
            from: rack[range.from].address(),
            to: rack[range.to].address(),
            keys: keys.map(|keys| (keys as f64 * range.length() as f64 / RING as f64) as u64),
        };
        let (member, ranges) = (&rack[one.node], one.ranges.iter().map(range).collect());
        api::Move {
            datacenter: member.datacenter.clone(),
            rack: member.rack.clone(),
            node: member.address(),
            tokens: one.tokens,
            ranges,
        }
    };
    let moves: Vec<api::Move> = plan::moves(racks.iter().map(layout).collect()).into_iter().map(describe).collect();
    let mut notes = Vec::new();
    let is_plain = !members.iter().all(|member| log_of(member).is_some_and(|log| log.enabled));
    if is_plain && !moves.is_empty() && racks.len() > 1 {
        notes.push("The cluster has plain replication, so a failure during a move can lose writes.".to_owned());
    }
    notes.extend(memory::shortage(members, &steps(&moves)).map(|why| format!("The plan needs more memory: {why}.")));
    api::Rebalance { moves, notes }
}

pub fn steps(moves: &[api::Move]) -> Vec<memory::Step> {
    moves.iter().map(|one| (one.node.clone(), one.tokens.clone())).collect()
}

pub fn text(plan: &api::Rebalance) -> String {
    let about = |keys: Option<u64>| keys.map_or_else(String::new, |keys| format!(", about {keys} keys"));
    let mut text = String::new();
    for one in &plan.moves {
        let _ = writeln!(text, "{}/{}  {} moves to {}", one.datacenter, one.rack, one.node, listed(&one.tokens));
        for api::MovedRange { first, last, from, to, keys } in &one.ranges {
            let _ = writeln!(text, "    {first}..{last} goes from {from} to {to}{}", about(*keys));
        }
    }
    let keys = plan.moves.iter().flat_map(|one| &one.ranges).map(|range| range.keys).sum();
    let _ = match plan.moves.len() {
        0 => writeln!(text, "The ranges are even, so no node moves."),
        1 => writeln!(text, "The plan has 1 move{}.", about(keys)),
        count => writeln!(text, "The plan has {count} moves{}.", about(keys)),
    };
    plan.notes.iter().fold(text, |text, note| text + note + "\n")
}

fn log_of(member: &MemberRow) -> Option<&api::LogStatus> {
    member.report.as_ref()?.figures.log.as_ref()
}

fn sorted(tokens: &[u32]) -> Vec<u32> {
    let mut tokens = tokens.to_vec();
    tokens.sort_unstable();
    tokens
}

fn listed(tokens: &[u32]) -> String {
    tokens.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}

fn jobs(members: &[MemberRow]) -> impl Iterator<Item = (&MemberRow, &api::Job)> {
    members.iter().flat_map(|member| member.report.iter().flat_map(|report| &report.jobs).map(move |job| (member, job)))
}

/// A rebalance in progress.
pub struct Run<'a> {
    pub(super) host: &'a str,
    pub(super) port: u16,
    pub(super) operator: &'a Operator,
    pub(super) progress: Progress,
    /// The steps that are done, and all steps.
    pub(super) steps: (usize, usize),
}

impl<'a> Run<'a> {
    pub fn new(host: &'a str, port: u16, operator: &'a Operator) -> Run<'a> {
        Run { host, port, operator, progress: Progress::new(), steps: (0, 1) }
    }

    /// Waits for nodes that join, and returns the members then.
    pub async fn begin(&mut self) -> Result<Vec<MemberRow>, String> {
        let members = self.until_at_rest(|_| None).await;
        self.progress.clear();
        members
    }

    /// Moves one node after the other, lets all delete the keys that they do not own, and merges the shards.
    /// `tell` gets a line for each move.
    pub async fn apply(&mut self, mut members: Vec<MemberRow>, mut tell: impl FnMut(&str)) -> Result<(), String> {
        while let [one, later @ ..] = &plan(&members).moves[..] {
            self.steps.1 = self.steps.0 + later.len() + 2;
            members = self.relocate(&members, &one.node, &one.tokens).await?;
            tell(&format!("{}/{}  {} has moved", one.datacenter, one.rack, one.node));
        }
        let members = self.clean_up(members.iter()).await?;
        self.merge_shards(&members).await?;
        self.progress.clear();
        Ok(())
    }

    /// Gives one node other tokens, and returns the members afterwards.
    pub(super) async fn relocate(
        &mut self,
        members: &[MemberRow],
        address: &str,
        tokens: &[u32],
    ) -> Result<Vec<MemberRow>, String> {
        let forgets = |member: &&MemberRow| member.report.as_ref().is_none_or(|report| !report.server.keeps_state);
        if let Some(member) = members.iter().find(forgets) {
            return Err(format!("{} would forget the new tokens: upgrade it first", member.address()));
        }
        let find = |members: &[MemberRow]| members.iter().find(|member| member.address() == address).cloned();
        let member = find(members).ok_or_else(|| format!("{address} is no member"))?;
        let uptime = member.report.as_ref().map_or(0, |report| report.figures.uptime_secs);
        tokio::time::sleep(Duration::from_secs(UPTIME_SECONDS.saturating_sub(uptime))).await;
        self.change(&member, &["move", &listed(tokens)]).await?;
        let has_moved = |members: &[MemberRow]| find(members).is_some_and(|member| sorted(&member.tokens) == tokens);
        let members =
            self.until_at_rest(|members| (!has_moved(members)).then(|| format!("{address} has not moved"))).await?;
        // A node that gets a range back must not find its old keys there.
        let members = self.clean_up(members.iter().filter(|other| other.shares_rack(&member))).await?;
        self.steps.0 += 1;
        self.progress.clear();
        Ok(members)
    }

    async fn clean_up(&mut self, members: impl Iterator<Item = &MemberRow>) -> Result<Vec<MemberRow>, String> {
        let has_figures = |member: &&MemberRow| member.report.as_ref().is_some_and(|report| report.datastore.is_some());
        let mut begun = Vec::new();
        for member in members.filter(has_figures).filter(|member| member.share < 1.0) {
            let started: api::JobStarted =
                serde_json::from_str(&self.change(member, &["cleanup"]).await?).unwrap_or_default();
            begun.push((member.address(), started.job));
        }
        let members = self.until_at_rest(|_| None).await?;
        for (address, id) in begun {
            let is_done = |job: &api::Job| (job.job, &*job.name, &*job.state) == (id, "cleanup", "done");
            if !jobs(&members).any(|(member, job)| member.address() == address && is_done(job)) {
                return Err(format!("{address} has not finished its cleanup; its log says why"));
            }
        }
        Ok(members)
    }

    /// Returns the members when no job runs, and neither the cluster nor `objection` has stood in the way for a while.
    pub(super) async fn until_at_rest(
        &mut self,
        objection: impl Fn(&[MemberRow]) -> Option<String>,
    ) -> Result<Vec<MemberRow>, String> {
        let (mut worked_at, mut stirred_at, mut copied_before) = (Instant::now(), Instant::now(), 0);
        loop {
            let surveyed = status::survey(self.host, self.port, false).await;
            let members = surveyed.as_deref().unwrap_or_default();
            let obstacle = surveyed.as_ref().err().cloned().or_else(|| rolling::obstacle(members));
            let obstacle = obstacle.or_else(|| rolling::unstarted(members)).or_else(|| objection(members));
            let saving = members.iter().find(|one| one.report.as_ref().is_some_and(|report| report.figures.is_saving));
            let obstacle = obstacle.or_else(|| Some(format!("the datastore of {} saves its keys", saving?.address())));
            let job = jobs(members).find(|(_, job)| JOBS.contains(&&*job.name) && job.is_unfinished());
            // The log also copies keys outside of a job, for example after an outage.
            let copied = members.iter().filter_map(log_of).map(|log| log.keys_copied).sum::<u64>();
            let drains = members.iter().flat_map(|member| &member.report).any(|report| report.server.awaits_clients);
            if std::mem::replace(&mut copied_before, copied) != copied || drains || saving.is_some() {
                worked_at = Instant::now();
            }
            match (job, obstacle) {
                (Some((member, job)), _) => {
                    (worked_at, stirred_at) = (Instant::now(), Instant::now());
                    let is_restarting =
                        |one: &&MemberRow| one.report.as_ref().is_some_and(|it| it.server.clients_of_replaced > 0);
                    // The job `move` of the only rack cannot begin before that.
                    let line = match members.iter().find(is_restarting).filter(|_| job.name == "move") {
                        Some(old) => format!("waiting for the old process of {} to end", old.address()),
                        None => match member.progress() {
                            Some(progress) => format!("{progress} ({})", member.address()),
                            None => format!("{} at {} % ({})", job.name, job.percent, member.address()),
                        },
                    };
                    self.show(&line, job.percent);
                }
                (None, Some(why)) if worked_at.elapsed() >= PATIENCE => {
                    self.progress.clear();
                    return Err(why);
                }
                (None, Some(why)) => {
                    stirred_at = Instant::now();
                    self.show(&rolling::waiting_line(members, &why), 0);
                }
                (None, None) if stirred_at.elapsed() >= REST => return surveyed,
                (None, None) => {}
            }
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }

    fn show(&mut self, what: &str, percent: u64) {
        let (done, all) = self.steps;
        let filled = BAR_WIDTH * (100 * done + percent.min(100) as usize) / (100 * all);
        self.progress.show(|| format!("[{:<BAR_WIDTH$}] step {} of {all}; {what}", "#".repeat(filled), done + 1));
    }

    pub(super) async fn change(&self, member: &MemberRow, words: &[&str]) -> Result<String, String> {
        let host = if member.is_asked { self.host } else { &member.host };
        let changed = client::change(host, self.port, words, self.operator).await;
        changed.map_err(|why| format!("{} has not begun its {}: {why}", member.address(), words[0]))
    }
}
