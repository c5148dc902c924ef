//! Turns the JSON of a stats port into text for people: a line for each value, a table for a list.
//! Owns: the layout. Knows nothing of: which documents there are.

use std::fmt::Write as _;

use dynomite_base::address::is_invisible;
use serde_json::{Map, Value};

/// Returns the text for a document. Text that is not JSON is left unchanged.
pub fn readable(document: &str) -> String {
    let Ok(value) = serde_json::from_str::<Value>(document) else { return document.to_owned() };
    match &value {
        Value::Object(fields) if fields.is_empty() => "OK\n".to_owned(),
        Value::Object(fields) => object(fields),
        Value::Array(rows) if rows.is_empty() => "none\n".to_owned(),
        Value::Array(rows) => table(rows),
        scalar => format!("{}\n", cell(scalar)),
    }
}

/// Returns a document as JSON. Plain text becomes the field `text`.
pub fn as_json(document: String) -> String {
    if document.starts_with(['{', '[']) {
        printable_json(&document)
    } else {
        printable_json(&format!("{}\n", serde_json::json!({ "text": document.trim_end() })))
    }
}

/// Returns the same JSON document with escapes for the characters that a terminal would act on or hide.
pub fn printable_json(document: &str) -> String {
    let mut text = String::with_capacity(document.len());
    for c in document.chars() {
        match is_invisible(c) && !c.is_ascii_whitespace() {
            true => _ = write!(text, "\\u{:04x}", u32::from(c)),
            false => text.push(c),
        }
    }
    text
}

/// A line for each field; tables follow.
fn object(fields: &Map<String, Value>) -> String {
    let (mut lines, mut tables) = (Vec::new(), String::new());
    collect(fields, "", &mut lines, &mut tables);
    aligned(&lines).concat() + &tables
}

fn collect(fields: &Map<String, Value>, prefix: &str, lines: &mut Vec<Vec<String>>, tables: &mut String) {
    for (name, value) in fields {
        let name = format!("{prefix}{name}");
        match value {
            Value::Object(inner) => collect(inner, &format!("{name}."), lines, tables),
            Value::Array(rows) if rows.iter().any(Value::is_object) => {
                let _ = write!(tables, "\n{name}\n{}", table(rows));
            }
            value => lines.push(vec![name, cell(value)]),
        }
    }
}

/// The columns are the fields of all rows, in the order in which they are first seen.
fn table(rows: &[Value]) -> String {
    let mut titles: Vec<&str> = Vec::new();
    for name in rows.iter().filter_map(Value::as_object).flat_map(|row| row.keys()) {
        if !titles.contains(&name.as_str()) {
            titles.push(name);
        }
    }
    if titles.is_empty() {
        return rows.iter().map(|row| format!("{}\n", cell(row))).collect();
    }
    let head = titles.iter().map(|title| title.to_uppercase()).collect();
    let body =
        rows.iter().map(|row| titles.iter().map(|title| row.get(title).map_or_else(String::new, cell)).collect());
    let lines: Vec<Vec<String>> = std::iter::once(head).chain(body).collect();
    aligned(&lines).concat()
}

/// Returns a line for each row, with its line end and aligned columns. All rows have the same number of cells.
pub(super) fn aligned(rows: &[Vec<String>]) -> Vec<String> {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..rows.first().map_or(0, Vec::len)).map(width).collect();
    let line = |cells: &Vec<String>| {
        let cells = cells.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// Clients choose the names of keys: nothing of them may control the terminal.
pub(super) fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match is_invisible(character) {
            true => out.extend(character.escape_default()),
            false => out.push(character),
        }
    }
    out
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::String(text) => printable(text),
        Value::Array(items) if items.is_empty() => "none".to_owned(),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(", "),
        value => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(document: &str, text: &str) {
        assert_eq!(readable(document), text, "{document}");
    }

    #[test]
    fn json_has_escapes_for_invisible_characters() {
        assert_eq!(as_json("{\"key\":\"ä\u{202e}\u{9b}\"}\n".to_owned()), "{\"key\":\"ä\\u202e\\u009b\"}\n");
    }

    #[test]
    fn a_key_cannot_control_the_terminal() {
        assert_eq!(readable("{\"key\": \"\\u001b[31mred\\u0007\\né\"}"), "key  \\u{1b}[31mred\\u{7}\\né\n");
    }

    #[test]
    fn documents_become_lines_and_tables() {
        check("{}", "OK\n");
        check("State: NORMAL\n", "State: NORMAL\n");
        check(r#"{"ready":true,"why":["a","b"],"log":{"level":5}}"#, "ready      yes\nwhy        a, b\nlog.level  5\n");
        check(r#"[{"a":1,"b":"xyz"},{"a":null,"c":2}]"#, "A  B    C\n1  xyz\n-       2\n");
        check(r#"{"key":"k","owners":[{"rack":"r1"}]}"#, "key  k\n\nowners\nRACK\nr1\n");
        check("[1,2]", "1\n2\n");
        check("[]", "none\n");
        check(r#"{"why":[]}"#, "why  none\n");
    }
}
