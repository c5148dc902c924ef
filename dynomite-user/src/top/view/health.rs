//! The first lines of the screen: the result of `dynomite admin check`, and the jobs of all members.

use ratatui::layout::Rect;
use ratatui::style::{Color, Stylize as _};
use ratatui::text::Line;

use super::{History, duration, wrapped};
use crate::admin::api::{Finding, Job};
use crate::admin::dashboard::{Health, MemberJob};

/// The characters of a progress bar.
const BAR_WIDTH: usize = 20;

pub fn lines(history: &History, screen: Rect) -> Vec<Line<'static>> {
    let banner = |text: &str, color| Line::from(format!(" {text} ")).fg(color).reversed().bold();
    let health = match (&history.fault, history.health()) {
        (Some(fault), _) => return vec![banner(&format!("The node does not answer: {fault}"), Color::Red)],
        (None, Some(health)) => health,
        (None, None) => return vec![banner("The node is checking the cluster.", Color::Reset)],
    };
    let color = match (health.check.healthy, health.check.findings.is_empty()) {
        (false, _) if health.check.count("problem") == 0 && health.check.count("progress") > 0 => Color::Cyan,
        (false, _) => Color::Red,
        (true, false) => Color::Yellow,
        (true, true) => Color::Green,
    };
    let mut lines = vec![banner(&health.summary, color)];
    let room = usize::from(screen.height / 8).max(2);
    lines.extend(limited(findings(health, screen.width), room, "`dynomite admin check` lists all findings."));
    lines.extend(limited(
        health.jobs.iter().map(job).collect(),
        room,
        &format!("{} jobs are running.", health.jobs.len()),
    ));
    lines
}

fn findings(health: &Health, width: u16) -> Vec<Line<'static>> {
    let lines = health.check.findings.iter().flat_map(|Finding { level, subject, finding, action, .. }| {
        let color = match level.as_str() {
            "problem" => Color::Red,
            "progress" => Color::Cyan,
            _ => Color::Yellow,
        };
        let lines = wrapped(&format!("{subject}: {finding}; {action}"), width.saturating_sub(10));
        let mut label = level.to_uppercase();
        lines.into_iter().map(move |line| Line::from(format!(" {:<8} {line}", std::mem::take(&mut label))).fg(color))
    });
    lines.collect()
}

fn job(MemberJob { address, job }: &MemberJob) -> Line<'static> {
    let Job { name, state, percent, seconds, .. } = job;
    let bar = "█".repeat((*percent).min(100) as usize * BAR_WIDTH / 100);
    let time = duration(*seconds as f64);
    Line::from(format!(" JOB      {address}: {name} {bar:░<BAR_WIDTH$} {percent} %, {state}, {time}")).cyan()
}

/// Returns at most `room` lines. If some are left out, the last line is `hint`.
fn limited(mut lines: Vec<Line<'static>>, room: usize, hint: &str) -> Vec<Line<'static>> {
    if lines.len() > room {
        lines.truncate(room - 1);
        lines.push(Line::from(format!(" …        {hint}")).dim());
    }
    lines
}
