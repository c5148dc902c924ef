//! Draws the plots of `docs/performance.md` from its tables, so that a figure stands in one place.
//! A plot shows the first table behind its image.

use std::fmt::Write as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};

use crate::shell;

struct Plot {
    file: &'static str,
    /// The names of the bars in each row.
    legend: &'static [&'static str],
    panels: &'static [Panel],
}

struct Panel {
    title: &'static str,
    /// The column of the table for each bar, from 0.
    columns: &'static [usize],
    /// A dashed line marks this value.
    reference: Option<f64>,
    /// The values span several orders of magnitude.
    is_logarithmic: bool,
}

const PLOTS: [Plot; 2] = [
    Plot {
        file: "throughput.svg",
        legend: &["the log", "with TLS and a password"],
        panels: &[Panel {
            title: "Throughput relative to C Dynomite (dashed line)",
            columns: &[2, 3],
            reference: Some(1.0),
            is_logarithmic: false,
        }],
    },
    Plot {
        file: "overload.svg",
        legend: &["three racks", "a lone Redis"],
        panels: &[
            Panel { title: "Longest wait, ms (logarithmic)", columns: &[3, 2], reference: None, is_logarithmic: true },
            Panel {
                title: "Peak memory of one node or Redis, MB",
                columns: &[5, 4],
                reference: None,
                is_logarithmic: false,
            },
        ],
    },
];

const COLORS: [&str; 2] = ["#1f6fb2", "#c8762b"];
const WIDTH: usize = 880;
const LABELS_WIDTH: usize = 280;
/// The room behind the longest bar, for its value.
const VALUE_WIDTH: usize = 60;
const TOP: usize = 40;
const BAR_HEIGHT: usize = 14;
const ROW_HEIGHT: usize = 40;

/// Returns the path and the content of each plot.
pub fn all() -> Result<Vec<(PathBuf, String)>> {
    let directory = shell::root().join("docs");
    let page = std::fs::read_to_string(directory.join("performance.md"))?;
    let draw = |plot: &Plot| Ok((directory.join(plot.file), plot.draw(&table_behind(&page, plot.file)?)?));
    PLOTS.iter().map(draw).collect()
}

/// Returns the cells of each row, without the table's head.
fn table_behind<'a>(page: &'a str, image: &str) -> Result<Vec<Vec<&'a str>>> {
    let (_, rest) = page.split_once(&format!("]({image})")).with_context(|| format!("the page lacks {image}"))?;
    let lines = rest.lines().skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|'));
    Ok(lines.skip(2).map(|line| line.trim_matches('|').split('|').map(str::trim).collect()).collect())
}

/// Returns the number at the start of a cell, as text and as a value. A space may separate its thousands.
fn number_in(cell: &str) -> Result<(&str, f64)> {
    let text = cell.split(|letter: char| !letter.is_ascii_digit() && !". ".contains(letter)).next().unwrap_or_default();
    let value = text.replace(' ', "").parse().with_context(|| format!("the cell {cell:?} begins with no number"))?;
    Ok((text.trim(), value))
}

impl Plot {
    fn draw(&self, rows: &[Vec<&str>]) -> Result<String> {
        let bottom = TOP + rows.len() * ROW_HEIGHT;
        let height = bottom + 30;
        let mut svg = format!(
            "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' font-family='sans-serif' \
             font-size='13'>\n<rect width='100%' height='100%' fill='white'/>\n"
        );
        for (at, row) in rows.iter().enumerate() {
            let (x, y) = (LABELS_WIDTH - 10, TOP + at * ROW_HEIGHT + BAR_HEIGHT + 4);
            let label = row[0].replace('&', "&amp;").replace('<', "&lt;");
            writeln!(svg, "<text x='{x}' y='{y}' text-anchor='end'>{label}</text>")?;
        }
        let width = (WIDTH - LABELS_WIDTH) / self.panels.len();
        for (at, panel) in self.panels.iter().enumerate() {
            panel.draw(rows, LABELS_WIDTH + at * width, width, &mut svg)?;
        }
        for (at, (name, color)) in self.legend.iter().zip(COLORS).enumerate() {
            let x = LABELS_WIDTH + at * 200;
            writeln!(svg, "<rect x='{x}' y='{}' width='12' height='12' fill='{color}'/>", bottom + 6)?;
            writeln!(svg, "<text x='{}' y='{}'>{name}</text>", x + 18, bottom + 17)?;
        }
        Ok(svg + "</svg>\n")
    }
}

impl Panel {
    fn draw(&self, rows: &[Vec<&str>], left: usize, width: usize, svg: &mut String) -> Result<()> {
        let mut bars = Vec::new();
        for (at, row) in rows.iter().enumerate() {
            for (place, column) in self.columns.iter().enumerate() {
                let (text, value) = number_in(row.get(*column).context("a row lacks a column of its plot")?)?;
                bars.push((TOP + at * ROW_HEIGHT + place * BAR_HEIGHT, COLORS[place], text, value));
            }
        }
        let greatest = bars.iter().map(|(.., value)| *value).chain(self.reference).fold(f64::MIN_POSITIVE, f64::max);
        let scaled = |value: f64| if self.is_logarithmic { value.ln_1p() } else { value };
        let length_of = |value: f64| (scaled(value) / scaled(greatest) * (width - VALUE_WIDTH) as f64).round() as usize;
        writeln!(svg, "<text x='{left}' y='{}' font-weight='bold'>{}</text>", TOP - 16, self.title)?;
        if let Some(value) = self.reference {
            let (x, length) = (left + length_of(value), rows.len() * ROW_HEIGHT);
            writeln!(svg, "<path d='M{x} {}v{length}' stroke='#999' stroke-dasharray='4'/>", TOP - 6)?;
        }
        for (y, color, text, value) in bars {
            let length = length_of(value).max(1);
            writeln!(svg, "<rect x='{left}' y='{y}' width='{length}' height='{}' fill='{color}'/>", BAR_HEIGHT - 1)?;
            writeln!(svg, "<text x='{}' y='{}' font-size='12'>{text}</text>", left + length + 5, y + BAR_HEIGHT - 3)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_begins_with_its_number() {
        assert_eq!(number_in("1.38 (1.28–1.49)").unwrap(), ("1.38", 1.38));
        assert_eq!(number_in("3 946 ms").unwrap(), ("3 946", 3946.0));
        assert!(number_in("–").is_err());
    }

    #[test]
    fn the_plots_show_the_tables() {
        for (path, svg) in all().unwrap() {
            let stored = std::fs::read_to_string(&path).unwrap_or_default();
            assert!(stored == svg, "{} is outdated: run `cargo xtask docs`", path.display());
        }
    }
}
