//! Generates conf/reference.yml from the table of options.

use std::fmt::Write as _;

use super::options::{GROUPS, OptionKind, OptionRow, Unset};

const HEAD: &str = "\
# Every key, with its default. Generated from the table in dynomite-user/src/config/options.rs: change it there, then
# `cargo xtask docs` writes this file.
#
# Keys that stand behind a `#` are unset when they are left out. `listen`, `dyn_listen`, `servers` and `tokens` must be
# given. Where 0 makes no sense it stands for the default. The pool may have any name; the stats document uses it.
# `Live`: a running node takes another value when it reads the file again (SIGHUP, `dynomite admin reload`). The others need a
# restart, which `dynomite admin restart` does without losing a connection that is being made.
# Sizes may have a unit (64kb, 64MB, 1Gi), and so may times (250ms, 1.5s, 5m, 3h). Any value may contain ${NAME}, the
# value of an environment variable.
";

/// Returns the text of conf/reference.yml.
pub fn reference() -> String {
    let mut out = String::from(HEAD);
    out.push_str("dyn_o_mite:\n");
    for (title, rows) in GROUPS {
        let _ = writeln!(out, "\n  # --- {title}");
        rows.iter().for_each(|row| key(&mut out, row, 2));
    }
    out
}

fn key(out: &mut String, row: &OptionRow, indent: usize) {
    let blank = " ".repeat(indent);
    if let OptionKind::Obsolete = row.kind {
        let _ = writeln!(out, "{blank}# {}: {}", row.name, row.help);
        return;
    }
    let _ = writeln!(out, "\n{}", comment(row.help, &blank));
    let live = row.live.map(|_| "Live".to_owned());
    let notes: Vec<String> = kind(row.kind).into_iter().chain(live).collect();
    if !notes.is_empty() {
        let _ = writeln!(out, "{blank}# {}", notes.join(". "));
    }
    if let OptionKind::Map(rows) = row.kind {
        let _ = writeln!(out, "{blank}{}:", row.name);
        return rows.iter().for_each(|row| key(out, row, indent + 2));
    }
    let (mark, value) = match row.unset {
        Unset::Is(text) | Unset::Required(text) => ("", text),
        Unset::Absent(text) | Unset::Usually(text) => ("# ", text),
    };
    let _ = match row.kind {
        OptionKind::Datastores | OptionKind::Seeds => {
            writeln!(out, "{blank}{mark}{}:\n{blank}{mark}- {value}", row.name)
        }
        _ => writeln!(out, "{blank}{mark}{}: {}", row.name, written(value)),
    };
}

/// Wraps a text into comment lines. A word with a colon begins no further line, where it would look like an unset option.
fn comment(text: &str, blank: &str) -> String {
    let mut lines = vec![format!("{blank}#")];
    for word in text.split(' ') {
        match lines.last_mut().filter(|line| line.len() + word.len() < 110 || word.contains(':')) {
            Some(line) => *line += &format!(" {word}"),
            None => lines.push(format!("{blank}# {word}")),
        }
    }
    lines.join("\n")
}

/// Quotes a value if YAML needs it.
fn written(value: &str) -> String {
    if value.starts_with('{') { format!("\"{value}\"") } else { value.to_owned() }
}

fn kind(kind: OptionKind) -> Option<String> {
    let numbers = |unit: &str, from: u64, to: u64| Some(format!("{unit}{from} to {to}"));
    match kind {
        OptionKind::Count(from, to) => numbers("", from, to),
        OptionKind::Millis(from, to) => numbers("Milliseconds, ", from, to),
        OptionKind::Bytes(from, to) => numbers("Bytes, ", from, to),
        OptionKind::Flag => Some("true or false".to_owned()),
        OptionKind::Choice(names) => Some(format!("One of: {}", names.join(", "))),
        _ => None,
    }
}
