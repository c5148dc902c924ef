//! The table of peers. A narrow terminal loses whole columns, so that no address is cut.

use std::cmp::Reverse;

use ratatui::Frame;
use ratatui::layout::{Constraint, Rect};
use ratatui::style::Stylize as _;
use ratatui::text::Span;
use ratatui::widgets::Row;

use super::{Columns, History, Pane, duration, seconds, short};
use crate::admin::api::OverviewPeer;

const TITLES: [&str; 10] = ["ADDRESS", "PLACE", "STATE", "KEYS", "MEMORY", "99 %", "WAITING", "MISSED", "HINTS", "LAG"];
/// The order in which columns are left out.
const DISPENSABLE: [&str; 8] = ["MEMORY", "PLACE", "WAITING", "MISSED", "99 %", "HINTS", "KEYS", "LAG"];
/// Every figure fits into this width, so that columns do not move when the figures change.
const WIDTH_MIN: usize = 7;

pub fn draw(frame: &mut Frame, area: Rect, history: &mut History) {
    let mut peers: Vec<&OverviewPeer> = history.now.peers.iter().collect();
    let title = match (peers.len(), peers.iter().filter(|peer| !peer.up).count()) {
        (0, _) => "Peers: none".to_owned(),
        (all, 0) => format!("Peers: {all}"),
        (all, down) => format!("Peers: {all}, {down} down"),
    };
    // Those that need a look come first.
    peers.sort_by_key(|peer| (peer.up, is_good(peer), Reverse(hints(peer, "hints_pending")), &peer.address));
    let texts: Vec<_> = peers.iter().map(|peer| cells(peer, history)).collect();
    let widths: [usize; TITLES.len()] = std::array::from_fn(|column| {
        texts.iter().map(|row| Span::from(&*row[column]).width()).fold(WIDTH_MIN, usize::max)
    });
    let mut shown: Vec<usize> = (0..TITLES.len()).collect();
    for title in DISPENSABLE {
        // A blank separates the columns, and the frame has two sides.
        if shown.iter().map(|column| widths[*column] + 1).sum::<usize>() + 1 > usize::from(area.width) {
            shown.retain(|column| TITLES[*column] != title);
        }
    }
    let rows = peers.iter().zip(&texts).map(|(peer, texts)| {
        let row = Row::new(shown.iter().map(|column| texts[*column].clone()));
        if is_good(peer) { row } else { row.red() }
    });
    let rows = rows.collect();
    let columns = Columns {
        titles: Some(Row::new(shown.iter().map(|column| TITLES[*column]))),
        widths: shown.iter().map(|column| Constraint::Length(widths[*column] as u16)).collect(),
    };
    history.list(frame, area, Pane::Peers, &title, columns, rows);
}

fn cells(peer: &OverviewPeer, history: &History) -> [String; TITLES.len()] {
    let state = match peer {
        OverviewPeer { up: false, .. } => "DOWN",
        OverviewPeer { datastore_up: Some(false), .. } => "no datastore",
        OverviewPeer { state, .. } => state,
    };
    let data = history.health().and_then(|health| health.member(&peer.address));
    let count = |count: u64| short(count as f64);
    let cells = [
        Some(peer.address.clone()),
        Some(format!("{}/{}", peer.datacenter, peer.rack)),
        Some(state.to_owned()),
        data.and_then(|data| data.keys).map(count),
        data.and_then(|data| data.memory_bytes).map(|bytes| format!("{}B", count(bytes))),
        history.now.peer_latency(peer, history.earlier()).map(seconds),
        Some(count(peer.waiting)),
        Some(count(peer.missed_writes)),
        hints(peer, "hints_pending").map(count),
        hints(peer, "hints_oldest_seconds").filter(|seconds| *seconds > 0).map(|seconds| duration(seconds as f64)),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

fn is_good(peer: &OverviewPeer) -> bool {
    peer.up && peer.datastore_up != Some(false)
}

fn hints(peer: &OverviewPeer, name: &str) -> Option<u64> {
    peer.hints.get(name)?.as_u64()
}
