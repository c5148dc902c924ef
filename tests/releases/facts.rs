//! Facts about a daemon, and their files. A line is `subject => words`, such as `GET /ping => 200 text/plain`.
//! A daemon honours a recorded fact if it shows the same subject with at least the same words.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;

/// Returns the directory with the fixtures of a release.
pub fn directory(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/fixtures").join(release)
}

#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// In the order in which they were observed. Requests that change a node depend on that order.
    lines: Vec<(String, String)>,
}

impl Facts {
    #[track_caller]
    pub fn load(release: &str, file: &str) -> Facts {
        let path = directory(release).join(file);
        let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let parse = |line: &str| {
            let (subject, words) = line.split_once(" =>").unwrap_or_else(|| panic!("{file}: no fact: {line}"));
            (subject.to_owned(), words.trim().to_owned())
        };
        let facts = Facts { lines: text.lines().map(parse).collect() };
        assert!(!facts.lines.is_empty(), "{} is empty", path.display());
        facts
    }

    pub fn save(&self, release: &str, file: &str) {
        let line = |(subject, words): &(String, String)| format!("{subject} => {words}").trim_end().to_owned() + "\n";
        fs::write(directory(release).join(file), self.lines.iter().map(line).collect::<String>()).expect("written");
    }

    pub fn add(&mut self, subject: &str, words: &str) {
        let line = (subject.to_owned(), words.to_owned());
        if !self.lines.contains(&line) {
            self.lines.push(line);
        }
    }

    /// Adds the path of every field, with its type. `null` may become any type.
    pub fn add_fields(&mut self, path: &str, value: &Json) {
        let kind = match value {
            Json::Null => "",
            Json::Bool(_) => "boolean",
            Json::Number(_) => "number",
            Json::String(_) => "string",
            Json::Array(_) => "array",
            Json::Object(_) => "object",
        };
        self.add(path, kind);
        for element in value.as_array().into_iter().flatten() {
            self.add_fields(&format!("{path}[]"), element);
        }
        for (name, field) in value.as_object().into_iter().flatten() {
            self.add_fields(&format!("{path} .{name}"), field);
        }
    }

    /// Adds every series with its type and labels. The values of labels that are free text are left out.
    pub fn add_metrics(&mut self, text: &str) {
        let mut kind = "";
        for line in text.lines().filter(|line| !line.starts_with("# HELP")) {
            let (series, last) = line.rsplit_once(' ').expect("a value or a type");
            if line.starts_with("# TYPE") {
                kind = last;
                continue;
            }
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            let label = |label: &str| {
                let (label, value) = label.split_once("=\"")?;
                let is_text = matches!(label, "version" | "host") || label.ends_with("_why");
                Some(if is_text { format!(" {label}") } else { format!(" {label}={value}") })
            };
            let labels: String = labels.strip_suffix("\"}").unwrap_or("").split("\",").filter_map(label).collect();
            self.add(name, &format!("{kind}{labels}"));
        }
    }

    /// Returns each subject once, in order.
    pub fn subjects(&self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        self.lines.iter().map(|(subject, _)| subject).filter(|subject| seen.insert(*subject)).cloned().collect()
    }

    fn honours(&self, (subject, words): &(String, String)) -> bool {
        let has_all = |own: &str| words.split_whitespace().all(|word| own.split_whitespace().any(|own| own == word));
        self.lines.iter().any(|(own_subject, own)| own_subject == subject && has_all(own))
    }

    /// Removes the facts whose subjects contain one of these texts.
    pub fn leave_out(&mut self, parts: &[&str]) {
        self.lines.retain(|(subject, _)| parts.iter().all(|part| !subject.contains(part)));
    }

    /// Keeps the facts that `observed` honours.
    pub fn keep_honoured(&mut self, observed: &Facts) {
        self.lines.retain(|line| observed.honours(line));
    }

    /// Removes the facts that `observed` honours. Returns true if none is left.
    pub fn tick_off(&mut self, observed: &Facts) -> bool {
        self.lines.retain(|line| !observed.honours(line));
        self.lines.is_empty()
    }

    #[track_caller]
    pub fn assert_honoured(mut self, observed: &Facts) {
        self.tick_off(observed);
        let describe = |(subject, words): &(String, String)| {
            let today = observed.lines.iter().find(|(own, _)| own == subject).map_or("nothing", |(_, words)| words);
            format!("{subject} => {words}    (today: {today})\n")
        };
        let broken: String = self.lines.iter().map(describe).collect();
        assert!(broken.is_empty(), "{} facts of the release are not honoured:\n{broken}", self.lines.len());
    }
}

#[test]
fn a_lost_label_type_or_field_is_not_honoured() {
    let facts = |metrics: &str, json: &str| {
        let mut facts = Facts::default();
        facts.add_metrics(metrics);
        facts.add_fields("GET /", &serde_json::from_str(json).expect("JSON"));
        facts
    };
    let (metrics, json) = ("# TYPE m gauge\nm{a=\"1\",b_why=\"\"} 1\n", r#"{"a":[{"b":1}],"c":null}"#);
    let is_honoured = |today: &str, today_json: &str| facts(metrics, json).tick_off(&facts(today, today_json));
    assert!(is_honoured("# TYPE m gauge\nm{z=\"2\",b_why=\"x, y\",a=\"1\"} 7\n", r#"{"a":[{"b":2,"z":0}],"c":""}"#));
    assert!(!is_honoured("# TYPE m gauge\nm{a=\"1\"} 1\n", json));
    assert!(!is_honoured(&metrics.replace("a=\"1", "a=\"2"), json));
    assert!(!is_honoured(&metrics.replace("gauge", "counter"), json));
    assert!(!is_honoured(metrics, r#"{"a":[{"b":"1"}],"c":null}"#));
    assert!(!is_honoured(metrics, r#"{"a":[{"b":1}]}"#));
}
