//! Draws the newest sample. Suits a terminal of 80×24 and every larger one.
//! Owns: layout, colours, and which part of a long list is seen. Knows nothing of: sockets, keys.

mod fast_path;
mod health;
mod peers;

use std::collections::VecDeque;

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style, Stylize as _};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Cell, Gauge, Paragraph, Row, Sparkline, Table};

use super::Look;
use crate::admin::api::OverviewNode;
use crate::admin::dashboard::history::SAMPLE_PERIOD;
use crate::admin::dashboard::rates::Snapshot;
use crate::admin::dashboard::{Dashboard, Health};

/// The lists, in the order in which the Tab key visits them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pane {
    Peers,
    Events,
    HotKeys,
    Requests,
}

const LISTS: [Pane; 4] = [Pane::Peers, Pane::Events, Pane::HotKeys, Pane::Requests];

/// The documents so far.
#[derive(Default)]
pub struct History {
    pub now: Snapshot,
    pub before: Snapshot,
    dashboard: Dashboard,
    /// The last ones, the oldest first: percentiles of a single second would jump.
    recent: VecDeque<Snapshot>,
    /// The first line of each list that is seen, and the number of the list that the keys move.
    first_lines: [usize; LISTS.len()],
    moved: usize,
    /// Requests per second, the newest last.
    pub rates: VecDeque<u64>,
    /// Why the node did not answer the last time.
    pub fault: Option<String>,
    pub is_paused: bool,
}

const RATES_MAX: usize = 512;
/// Percentiles are those of so many seconds.
const RECENT_SECONDS: f64 = 10.0;
/// From here on lists stand beside each other.
const WIDE: u16 = 120;
/// From here on the chart has a line more.
const TALL: u16 = 30;
/// The charts, the figures and the lists need this many lines.
const BODY_LINES: usize = 21;

impl History {
    pub fn add(&mut self, (sample, dashboard): Look) {
        self.dashboard = dashboard;
        self.before = std::mem::replace(&mut self.now, sample);
        // The first one has nothing to be compared with.
        if self.before.at == 0 {
            self.before = self.now.clone();
            // The chart starts with the node's own samples, at one column for each second.
            let past = self.dashboard.history.requests.iter();
            let columns = |rate: &f64| std::iter::repeat_n(rate.round() as u64, SAMPLE_PERIOD.as_secs() as usize);
            self.rates = past.flat_map(columns).collect();
            self.rates.drain(..self.rates.len().saturating_sub(RATES_MAX));
            return;
        }
        if self.rates.len() == RATES_MAX {
            self.rates.pop_front();
        }
        self.rates.push_back(self.now.request_rate(&self.before).round() as u64);
        self.recent.push_back(self.before.clone());
        while self.recent.len() > 1 && self.now.since(&self.recent[0]) > RECENT_SECONDS + 0.5 {
            self.recent.pop_front();
        }
    }

    fn health(&self) -> Option<&Health> {
        self.dashboard.health.as_ref()
    }

    pub fn awaits_check(&self) -> bool {
        self.health().is_none()
    }

    /// The sample since which percentiles are counted.
    fn earlier(&self) -> &Snapshot {
        self.recent.front().unwrap_or(&self.before)
    }

    /// Lets the keys move the next list.
    pub fn next_list(&mut self) {
        self.moved = (self.moved + 1) % LISTS.len();
    }

    pub fn scroll(&mut self, lines: isize) {
        let first = &mut self.first_lines[self.moved];
        *first = first.saturating_add_signed(lines);
    }

    /// Returns the number of the first line to show of a list with `all` lines, in an area with room for `seen`.
    fn first_line(&mut self, list: Pane, all: usize, seen: u16) -> usize {
        let first = &mut self.first_lines[list as usize];
        *first = (*first).min(all.saturating_sub(usize::from(seen).max(1)));
        *first
    }

    /// Returns a frame for a list. `rest`: how many lines are below those that are seen.
    fn frame_of(&self, list: Pane, title: &str, first: usize, rest: usize) -> Block<'static> {
        let more = match (first, rest) {
            (0, 0) => String::new(),
            (above, 0) => format!("↑{above} "),
            (0, below) => format!("↓{below} "),
            (above, below) => format!("↑{above} ↓{below} "),
        };
        let block = block(format!(" {title} {more}"));
        if LISTS[self.moved] == list { block.border_style(Style::new().fg(Color::Cyan)) } else { block }
    }

    /// Shows the rows for which there is room, below the titles of the columns.
    fn list(
        &mut self,
        frame: &mut Frame,
        area: Rect,
        list: Pane,
        title: &str,
        table: Columns,
        rows: Vec<Row<'static>>,
    ) {
        let seen = area.height.saturating_sub(if table.titles.is_some() { 3 } else { 2 });
        let (all, first) = (rows.len(), self.first_line(list, rows.len(), seen));
        let block = self.frame_of(list, title, first, all.saturating_sub(first + usize::from(seen)));
        let mut shown = Table::new(rows.into_iter().skip(first), table.widths).block(block);
        if let Some(titles) = table.titles {
            shown = shown.header(titles.dim());
        }
        frame.render_widget(shown, area);
    }
}

struct Columns {
    titles: Option<Row<'static>>,
    widths: Vec<Constraint>,
}

pub fn draw(frame: &mut Frame, history: &mut History) {
    let verdict = health::lines(history, frame.area());
    let mut usage = fast_path::lines(history, frame.area().width);
    usage.truncate(usize::from(frame.area().height).saturating_sub(BODY_LINES + verdict.len()));
    let [check, head, charts, figures, kernel, lists, foot] = Layout::vertical([
        Constraint::Length(verdict.len() as u16),
        Constraint::Length(1),
        Constraint::Length(if frame.area().height >= TALL { 7 } else { 6 }),
        Constraint::Length(1),
        Constraint::Length(usage.len() as u16),
        Constraint::Min(4),
        Constraint::Length(1),
    ])
    .areas(frame.area());
    frame.render_widget(Paragraph::new(verdict), check);
    title(frame, head, history);
    let [left, right] = Layout::horizontal([Constraint::Fill(1), Constraint::Fill(1)]).areas(charts);
    requests(frame, left, history);
    latencies(frame, right, history);
    totals(frame, figures, history);
    frame.render_widget(Paragraph::new(usage), kernel);
    // The peers get the whole width, so that their addresses fit.
    let listed = (history.now.peers.len() as u16 + 3).clamp(4, (lists.height / 2).max(4));
    let [top, rest] = Layout::vertical([Constraint::Length(listed), Constraint::Fill(1)]).areas(lists);
    peers::draw(frame, top, history);
    let halves = [Constraint::Fill(1), Constraint::Fill(1)];
    let (latest, [keys, slow]) = if rest.width >= WIDE {
        let [left, right] = Layout::horizontal([Constraint::Fill(3), Constraint::Fill(2)]).areas(rest);
        (left, Layout::vertical(halves).areas(right))
    } else {
        let [upper, lower] = Layout::vertical(halves).areas(rest);
        (upper, Layout::horizontal([Constraint::Fill(2), Constraint::Fill(3)]).areas(lower))
    };
    events(frame, latest, history);
    hot_keys(frame, keys, history);
    slow_log(frame, slow, history);
    let pause = if history.is_paused { "p go on  PAUSED" } else { "p pause" };
    let keys = format!(" q quit  {pause}  + - interval  Tab ↑ ↓ lists");
    frame.render_widget(Paragraph::new(keys).dim(), foot);
}

fn block(title: impl Into<String>) -> Block<'static> {
    Block::bordered().border_style(Style::new().dim()).title(Line::from(title.into()).bold())
}

fn title(frame: &mut Frame, area: Rect, history: &History) {
    let OverviewNode { host, datacenter, rack, version, state, not_ready, uptime_seconds, .. } = &history.now.node;
    let style = if state == "NORMAL" { Style::new() } else { Style::new().fg(Color::Yellow) };
    let place = format!(" {host}  {datacenter}/{rack}  ");
    let mut spans = vec![Span::from(" dynomite ").reversed(), Span::from(place), Span::styled(state, style.bold())];
    if let Some(why) = not_ready.first() {
        spans.push(Span::from(format!("  not ready: {why}")).yellow());
    }
    let own = history.now.ring.iter().find(|node| node.member.this_node);
    if let Some(keys) = own.and_then(|own| history.health()?.member(&own.member.address)?.keys) {
        spans.push(Span::from(format!("  {} keys", short(keys as f64))));
    }
    // Last, because a narrow terminal cuts it off.
    let uptime = duration(*uptime_seconds as f64);
    spans.push(Span::from(format!("  up {uptime}  {version}")));
    frame.render_widget(Line::from(spans), area);
}

fn requests(frame: &mut Frame, area: Rect, history: &History) {
    let rate = history.now.request_rate(&history.before);
    let block = block(format!(" Requests {}/s ", short(rate)));
    let inner = block.inner(area);
    frame.render_widget(block, area);
    let [chart, bar] = Layout::vertical([Constraint::Fill(1), Constraint::Length(1)]).areas(inner);
    let shown = history.rates.len().saturating_sub(usize::from(chart.width));
    let rates: Vec<u64> = history.rates.iter().skip(shown).copied().collect();
    frame.render_widget(Sparkline::default().data(&rates).style(Style::new().fg(Color::Cyan)), chart);
    let share = history.now.kernel_share(&history.before);
    let label = match share {
        Some(share) => format!("{:.0} % in the kernel", share * 100.0),
        None => "no requests".to_owned(),
    };
    let gauge = Gauge::default().ratio(share.unwrap_or(0.0)).label(label);
    frame.render_widget(gauge.gauge_style(Style::new().fg(Color::Blue).bg(Color::DarkGray)), bar);
}

fn latencies(frame: &mut Frame, area: Rect, history: &History) {
    let rows = history.now.latencies(history.earlier()).map(|of| {
        let cells = of.values.map_or_else(|| ["-", "-", "-"].map(str::to_owned), |values| values.map(seconds));
        Row::new(std::iter::once(of.name.to_owned()).chain(cells).map(right_after_the_first()))
    });
    let widths = [Constraint::Length(10), Constraint::Fill(1), Constraint::Fill(1), Constraint::Fill(1)];
    let head = Row::new(["", "50 %", "99 %", "99.9 %"].map(str::to_owned).into_iter().map(right_after_the_first()));
    let stages = history.now.stage_shares(history.earlier());
    let stages: String = stages.iter().map(|(stage, share)| format!(" {stage} {:.0} % ", share * 100.0)).collect();
    let block = block(" Latency ").title_bottom(Line::from(stages).not_dim());
    frame.render_widget(Table::new(rows, widths).header(head.dim()).block(block), area);
}

/// Numbers are aligned to the right.
fn right_after_the_first() -> impl FnMut(String) -> Cell<'static> {
    let mut is_first = true;
    move |text| {
        let line = Line::from(text);
        Cell::from(if std::mem::replace(&mut is_first, false) { line } else { line.right_aligned() })
    }
}

fn totals(frame: &mut Frame, area: Rect, history: &History) {
    let (now, before) = (&history.now, &history.before);
    let mut spans = Vec::new();
    let mut show = |name: &str, value: String, is_bad: bool| {
        let style = if is_bad { Style::new().fg(Color::Red).add_modifier(Modifier::BOLD) } else { Style::new() };
        spans.extend([Span::from(format!(" {name} ")).dim(), Span::styled(value, style)]);
    };
    show("clients", short(now.gauges.clients as f64), false);
    show("waiting", short(now.gauges.in_progress as f64), false);
    let errors = now.rate(before, |counters| counters.errors as f64);
    show("errors", format!("{}/s", short(errors)), errors > 0.0);
    let missed = now.rate(before, |counters| counters.missed_writes as f64);
    show("missed", format!("{}/s", short(missed)), missed > 0.0);
    let is_away = now.node.datastore_up == Some(false);
    let is_idle = now.gauges.datastore_connections == 0;
    let datastore = if is_away {
        "AWAY"
    } else if is_idle {
        "idle"
    } else {
        "up"
    };
    show("datastore", datastore.to_owned(), is_away);
    show("CPU", format!("{:.0} %", now.rate(before, |counters| counters.cpu_seconds) * 100.0), false);
    show("memory", format!("{}B", short(now.gauges.memory_bytes as f64)), false);
    frame.render_widget(Line::from(spans), area);
}

fn events(frame: &mut Frame, area: Rect, history: &mut History) {
    const AGE_WIDTH: u16 = 10;
    let mut rows = Vec::new();
    for event in &history.dashboard.events {
        let mut age = format!("{} ago", duration(event.age_seconds as f64));
        for line in wrapped(&event.message, area.width.saturating_sub(AGE_WIDTH + 3)) {
            let row = Row::new([std::mem::take(&mut age), line]);
            rows.push(if event.level == "info" { row } else { row.yellow() });
        }
    }
    let columns = Columns { titles: None, widths: vec![Constraint::Length(AGE_WIDTH), Constraint::Fill(1)] };
    history.list(frame, area, Pane::Events, "Events", columns, rows);
}

fn hot_keys(frame: &mut Frame, area: Rect, history: &mut History) {
    let rows = history.now.hot_keys.iter().map(|key| {
        let (rate, share) = (short(key.requests_per_second), key.share * 100.0);
        Row::new([key.key.clone(), format!("{rate}/s"), format!("{share:.0} %")])
    });
    let (rows, widths) = (rows.collect(), [Constraint::Fill(1), Constraint::Length(7), Constraint::Length(5)]);
    let title = match history.now.rate(&history.before, |counters| counters.memory as f64) {
        0.0 => "Hot keys".to_owned(),
        rate => format!("Hot keys, {}/s from memory", short(rate)),
    };
    history.list(frame, area, Pane::HotKeys, &title, Columns { titles: None, widths: widths.into() }, rows);
}

fn slow_log(frame: &mut Frame, area: Rect, history: &mut History) {
    let rows = history.now.slow_log.iter().map(|entry| {
        let size = short(entry.request_bytes.max(entry.reply_bytes) as f64);
        let (ago, took) = (duration(entry.age_seconds), seconds(entry.duration_seconds));
        let key =
            entry.slowest_stage.as_ref().map_or_else(|| entry.key.clone(), |stage| format!("({stage}) {}", entry.key));
        Row::new([format!("{ago} ago"), took, format!("{size}B"), entry.command.clone(), key])
    });
    let widths = [
        Constraint::Length(8),
        Constraint::Length(7),
        Constraint::Length(6),
        Constraint::Length(8),
        Constraint::Fill(1),
    ];
    let (rows, columns) = (rows.collect(), Columns { titles: None, widths: widths.into() });
    history.list(frame, area, Pane::Requests, "Slow and large requests", columns, rows);
}

/// Breaks a text into lines between its words, so that an address stays whole.
fn wrapped(text: &str, width: u16) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < usize::from(width) => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// `1234567` → `1.2M`.
fn short(number: f64) -> String {
    match number {
        number if number >= 1e9 => format!("{:.1}G", number / 1e9),
        number if number >= 1e6 => format!("{:.1}M", number / 1e6),
        number if number >= 1e4 => format!("{:.0}k", number / 1e3),
        number if number >= 1e3 => format!("{:.1}k", number / 1e3),
        number => format!("{number:.0}"),
    }
}

fn seconds(value: f64) -> String {
    match value {
        value if value < 0.000_995 => format!("{:.0}µs", value * 1e6),
        value if value < 0.0995 => format!("{:.1}ms", value * 1e3),
        value if value < 0.995 => format!("{:.0}ms", value * 1e3),
        value => format!("{value:.1}s"),
    }
}

fn duration(seconds: f64) -> String {
    let seconds = seconds as u64;
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h{:02}m", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{}d{}h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

#[cfg(test)]
mod tests;
