//! Formats sizes and durations for people.

pub fn bytes(count: u64) -> String {
    let units = [("GB", 30), ("MB", 20), ("KB", 10)];
    let unit = units.into_iter().find(|(_, bits)| count >> bits > 0);
    unit.map_or_else(
        || format!("{count} B"),
        |(unit, bits)| format!("{:.1} {unit}", count as f64 / f64::from(1 << bits)),
    )
}

/// The two largest units.
pub fn duration(secs: u64) -> String {
    let (days, hours, minutes) = (secs / 86_400, secs / 3600 % 24, secs / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{secs}s"),
        (0, 0, _) => format!("{minutes}m {}s", secs % 60),
        (0, ..) => format!("{hours}h {minutes}m"),
        _ => format!("{days}d {hours}h"),
    }
}
