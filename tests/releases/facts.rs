//! Facts about a daemon, and their files. A line is `subject => words`, such as `timeout: 5000 => known accepted`.
//! A daemon honours a recorded fact if it shows the same subject with at least the same words.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the directory with the fixtures of a release.
pub fn directory(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/fixtures").join(release)
}

#[derive(Clone, Debug, Default)]
pub struct Facts {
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

    /// Returns each subject once, in order.
    pub fn subjects(&self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        self.lines.iter().map(|(subject, _)| subject).filter(|subject| seen.insert(*subject)).cloned().collect()
    }

    fn honours(&self, (subject, words): &(String, String)) -> bool {
        let has_all = |own: &str| words.split_whitespace().all(|word| own.split_whitespace().any(|own| own == word));
        self.lines.iter().any(|(own_subject, own)| own_subject == subject && has_all(own))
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
fn a_lost_subject_or_word_is_not_honoured() {
    let facts = |subject: &str, words: &str| {
        let mut facts = Facts::default();
        facts.add(subject, words);
        facts
    };
    let is_honoured = |subject: &str, words: &str| facts("a", "known accepted").tick_off(&facts(subject, words));
    assert!(is_honoured("a", "accepted more known"));
    assert!(!is_honoured("a", "known"));
    assert!(!is_honoured("b", "known accepted"));
}
