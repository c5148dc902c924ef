//! The lines about the fast path: why the daemon serves requests, how many the kernel has served, and the guard.

use ratatui::text::Line;

use super::{History, wrapped};

/// Returns the most important line first, because a small terminal may have no room for the others.
pub fn lines(history: &History, width: u16) -> Vec<Line<'static>> {
    let Some(usage) = &history.now.fast_path else { return Vec::new() };
    let recent = history.earlier().fast_path.as_ref().and_then(|before| usage.main_reason_since(before));
    let mut texts = Vec::new();
    if let Some(why) = &usage.why_off {
        texts.push(format!("The fast path is off: {why}."));
    } else if let Some(row) = recent.or(usage.by_daemon.first()) {
        texts.push(format!("Daemon: {}, as {}", row.requests, row.explanation));
    }
    texts.push(format!("Kernel: {} of {}. {}", usage.by_kernel, usage.requests, usage.guard.join(" ")));
    let lines = texts.iter().flat_map(|text| wrapped(text, width.saturating_sub(1)));
    lines.map(|line| Line::from(format!(" {line}"))).collect()
}
