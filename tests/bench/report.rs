//! Computes medians, ratios within a round, and their spread. Writes them as a table and as JSON.

use std::collections::HashMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};

use crate::interval::{Claim, Sample, Verdict};
use crate::machine::{self, CpuParts};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    PerSecond,
    Microseconds,
    Bytes,
}

impl Unit {
    fn show(self, value: f64) -> String {
        match self {
            Unit::PerSecond if value >= 1e6 => format!("{:.2}M/s", value / 1e6),
            Unit::PerSecond => format!("{:.1}k/s", value / 1e3),
            Unit::Microseconds => format!("{value:.1} µs"),
            Unit::Bytes if value >= 1e6 => format!("{:.1} MB", value / 1e6),
            Unit::Bytes => format!("{value:.0} B"),
        }
    }
}

/// The values of one measurement in one round, one for each server.
pub struct Measured {
    pub name: String,
    pub unit: Unit,
    pub values: Vec<Option<f64>>,
}

pub struct Report {
    title: String,
    places: Vec<&'static str>,
    rounds: usize,
    time: Duration,
    /// Load of the machine before the first measurement.
    busy: f64,
    load_average: String,
    /// For the name of a line and the number of a server.
    pub claims: Vec<(String, usize, Claim)>,
    /// In the order of the first measurement.
    tasks: Vec<(String, Unit, Vec<Measured>)>,
    /// The rounds of a line with processor times, by its name and the number of a server.
    cpu_parts: HashMap<(String, usize), Vec<CpuParts>>,
}

impl Report {
    pub fn new(title: &str, places: Vec<&'static str>, rounds: usize, time: Duration, busy: f64) -> Report {
        Report {
            title: title.to_string(),
            places,
            rounds,
            time,
            busy,
            load_average: machine::load_average(),
            claims: Vec::new(),
            tasks: Vec::new(),
            cpu_parts: HashMap::new(),
        }
    }

    pub fn add(&mut self, measured: Measured) {
        match self.tasks.iter_mut().find(|(name, ..)| *name == measured.name) {
            Some((_, _, rounds)) => rounds.push(measured),
            None => self.tasks.push((measured.name.clone(), measured.unit, vec![measured])),
        }
    }

    /// Adds a round of processor times, one for each server.
    pub fn add_cpu(&mut self, name: &str, values: &[Option<CpuParts>]) {
        for (place, parts) in values.iter().enumerate() {
            self.cpu_parts.entry((name.to_owned(), place)).or_default().extend(parts);
        }
        let values = values.iter().map(|parts| parts.map(CpuParts::total)).collect();
        self.add(Measured { name: name.to_owned(), unit: Unit::Microseconds, values });
    }

    /// Returns true if a claim about one of these lines is not decided yet.
    pub fn is_open(&self, names: &[String]) -> bool {
        self.claims.iter().filter(|claim| names.contains(&claim.0)).any(|(name, place, claim)| {
            let task = self.tasks.iter().find(|task| task.0 == *name);
            task.and_then(|task| ratio(&task.2, *place, 0)).is_some_and(|ratio| ratio.verdict(*claim) == Verdict::Open)
        })
    }

    /// Formats one round as a line.
    pub fn line(&self, measured: &Measured) -> String {
        let values = self.places.iter().zip(&measured.values);
        let shown: Vec<String> = values
            .map(|(place, value)| format!("{place} {}", value.map_or("-".into(), |value| measured.unit.show(value))))
            .collect();
        format!("{}: {}", measured.name, shown.join(", "))
    }

    pub fn table(&self) -> String {
        let mut text = format!(
            "{}; {:.0} % busy with other work before, load average {} before and {} after. Medians of {} rounds in which servers take turns: with a fixed number of requests over open \
             connections, or for {} s where something else is measured. After the semicolon: in proportion to the first server in the same round, the median with its interquartile range. \
             Results near a threshold get more rounds; if still inconclusive, the 95 % confidence interval is shown.{}\n\n",
            machine::describe(),
            self.busy * 100.0,
            self.load_average,
            machine::load_average(),
            self.rounds,
            self.time.as_secs_f64(),
            CpuParts::LEGEND,
        );
        text.push_str(&format!("| load | {} |\n|---|{}\n", self.places.join(" | "), "---|".repeat(self.places.len())));
        for (name, unit, rounds) in &self.tasks {
            let claim =
                |place| self.claims.iter().find(|claim| claim.0 == *name && claim.1 == place).map(|claim| claim.2);
            let parts = |place| self.cpu_parts.get(&(name.clone(), place)).map(Vec::as_slice);
            let cells: Vec<String> =
                (0..self.places.len()).map(|place| cell(*unit, rounds, place, claim(place), parts(place))).collect();
            text.push_str(&format!("| {name} | {} |\n", cells.join(" | ")));
        }
        text
    }

    /// Prints the table, writes it and the raw numbers below `directory`, and updates its section in the file `save`.
    pub fn finish(&self, directory: &Path, save: Option<&Path>) -> Result<()> {
        let table = self.table();
        let numbers = self.tasks.iter().map(|(name, unit, rounds)| {
            let values: Vec<_> = rounds.iter().map(|round| &round.values).collect();
            json!({ "name": name, "unit": format!("{unit:?}"), "rounds": values })
        });
        let document =
            json!({ "machine": machine::describe(), "places": self.places, "measured": numbers.collect::<Vec<_>>() });
        write(&self.title, &table, &document, directory, save)
    }
}

/// Prints a table, writes the raw numbers below `directory`, and updates the table's section in the file `save`.
pub fn write(title: &str, table: &str, numbers: &Value, directory: &Path, save: Option<&Path>) -> Result<()> {
    println!("\n## {title}\n\n{table}");
    fs::create_dir_all(directory)?;
    let file = directory.join(format!("{}.json", title.to_lowercase().replace([' ', ','], "-")));
    fs::write(file, serde_json::to_string_pretty(numbers)?)?;
    if let Some(file) = save {
        let before = fs::read_to_string(file).unwrap_or_else(|_| "# Measured\n".into());
        fs::write(file, put(&before, title, &format!("`cargo xtask bench {}`\n\n{table}", command())))?;
    }
    Ok(())
}

/// Returns the command line, without paths of this machine.
fn command() -> String {
    let words = std::env::args().skip(1).map(|word| if word.starts_with('/') { "PATH".into() } else { word });
    let words = words.map(|word| if word.contains(' ') { format!("'{word}'") } else { word });
    words.collect::<Vec<_>>().join(" ")
}

/// Returns the document with this section in place of the one with the same title, or appended.
fn put(document: &str, title: &str, body: &str) -> String {
    let section = format!("## {title}\n\n{}\n", body.trim_end());
    let (head, sections) =
        document.split_once("\n## ").map_or((document, String::new()), |(head, rest)| (head, format!("\n## {rest}")));
    let mut sections: Vec<String> =
        sections.split("\n## ").skip(1).map(|section| format!("## {}\n", section.trim_end())).collect();
    match sections.iter().position(|section| section.starts_with(&format!("## {title}\n"))) {
        Some(place) => sections[place] = section,
        None => sections.push(section),
    }
    format!("{}\n\n{}", head.trim_end(), sections.join("\n"))
}

fn cell(unit: Unit, rounds: &[Measured], place: usize, claim: Option<Claim>, parts: Option<&[CpuParts]>) -> String {
    let values: Vec<f64> = rounds.iter().filter_map(|round| round.values[place]).collect();
    if values.is_empty() {
        return "–".into();
    }
    let parts = parts.map_or(String::new(), |parts| format!(" {}", CpuParts::show_medians(parts)));
    let shown = unit.show(median(values)) + &parts;
    match ratio(rounds, place, 0) {
        Some(ratio) if place != 0 => format!("{shown}; {}", ratio.against(claim)),
        _ => shown,
    }
}

/// The ratio of two places within a round: the median with its middle half.
fn ratio(rounds: &[Measured], one: usize, other: usize) -> Option<Sample> {
    let ratios = rounds.iter().filter_map(|round| Some(round.values[one]? / round.values[other]?)).collect();
    Sample::new(ratios)
}

pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len() % 2 == 1 { values[middle] } else { (values[middle - 1] + values[middle]) / 2.0 }
}

#[cfg(test)]
mod tests {
    use super::put;

    #[test]
    fn sections_are_replaced_or_appended() {
        let first = put("# Measured\n", "A", "one\n");
        assert_eq!(first, "# Measured\n\n## A\n\none\n");
        let both = put(&first, "B", "two");
        assert_eq!(both, "# Measured\n\n## A\n\none\n\n## B\n\ntwo\n");
        assert_eq!(put(&both, "A", "three"), "# Measured\n\n## A\n\nthree\n\n## B\n\ntwo\n");
    }
}
