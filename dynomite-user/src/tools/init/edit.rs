//! Changes options in the configuration of an existing node, and leaves all other lines as they are.

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use dynomite_base::text_file;
use dynomite_stored::options::current_name;

use super::joined;
use super::plan::{Plan, PlannedNode, scalar};
use crate::config;

const FILE_BYTES_MAX: usize = 4 << 20;

/// Returns the node's file with the values that `plan` has for these options. An option that the plan lacks gets the value of a new
/// node.
pub fn configuration(
    plan: &Plan,
    node: &PlannedNode,
    options: &[String],
    root: &Path,
) -> anyhow::Result<(PathBuf, String)> {
    let name = Path::new(&node.host).join("dynomite.yml");
    let edit = || {
        let before = text_file::read(&root.join(&name), FILE_BYTES_MAX).map_err(|why| anyhow!("it {why}"))?;
        let values = plan.options_of(node, &root.join(&node.host));
        let value =
            |option: &str| values.iter().find(|(name, _)| *name == option).map(|(name, value)| scalar(name, value));
        let after =
            options.iter().fold(before.clone(), |text, option| with_option(&text, option, value(option).as_deref()));
        let new = config::check(&after).map_err(joined)?.settings();
        // The file may have forms of YAML that lines do not show.
        let old = config::check(&before).map_or_else(|_| new.clone(), |old| old.settings());
        let is_meant = |name: &str| options.iter().any(|option| option == name);
        ensure!(
            old.iter().zip(&new).all(|(old, new)| old.is_same(new) || is_meant(&new.name)),
            "change this file by hand"
        );
        Ok(after)
    };
    let text = edit().with_context(|| root.join(&name).display().to_string())?;
    Ok((name, text))
}

/// `None`: the line is empty, or a comment.
fn indent_of(line: &str) -> Option<usize> {
    line.find(|letter| letter != ' ').filter(|at| !line[*at..].starts_with('#'))
}

/// Returns the lines of a key and its value among those of a map.
fn entry(lines: &[String], map: &Range<usize>, indent: usize, key: &str) -> Option<Range<usize>> {
    // The file may have the option under its old name.
    let is_named = |name: &str| name == key || current_name(name) == Some(key);
    let is_key = |at: &usize| {
        indent_of(&lines[*at]) == Some(indent)
            && lines[*at].split_once(':').is_some_and(|(name, _)| is_named(name.trim()))
    };
    let first = map.clone().find(is_key)?;
    let is_inside =
        |line: &str| indent_of(line).is_none_or(|at| at > indent || at == indent && line[at..].starts_with('-'));
    let inside = (first + 1..map.end).take_while(|at| is_inside(&lines[*at]));
    Some(first..inside.filter(|at| indent_of(&lines[*at]).is_some()).last().unwrap_or(first) + 1)
}

/// A name with a dot is an option within a map. `None` deletes the option, and a map that is empty then.
fn with_option(text: &str, option: &str, value: Option<&str>) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let pool = lines.iter().rposition(|line| indent_of(line) == Some(0)).map_or(0, |at| at + 1)..lines.len();
    let indent_in = |map: &Range<usize>, lines: &[String]| lines[map.clone()].iter().find_map(|line| indent_of(line));
    let indent = indent_in(&pool, &lines).unwrap_or(2);
    let line = |indent: usize, key: &str| value.map(|value| format!("{:indent$}{key}: {value}", ""));
    let (place, new) = match option.split_once('.').map(|(map, key)| (map, key, entry(&lines, &pool, indent, map))) {
        None => (entry(&lines, &pool, indent, option).unwrap_or(pool.end..pool.end), line(indent, option)),
        Some((map, key, None)) => {
            (pool.end..pool.end, line(indent + 2, key).map(|line| format!("{:indent$}{map}:\n{line}", "")))
        }
        Some((_, key, Some(whole))) => {
            let inner = whole.start + 1..whole.end;
            let indent = indent_in(&inner, &lines).unwrap_or(indent + 2);
            match entry(&lines, &inner, indent, key) {
                Some(only) if only == inner && value.is_none() => (whole, None),
                found => (found.unwrap_or(inner.end..inner.end), line(indent, key)),
            }
        }
    };
    lines.splice(place, new);
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_the_option_change() {
        let text = "# own\np:\n    a: 1 # one\n    list:\n    - x\n    - y\n    # kept\n    m:\n       k: 2\n    hints_directory: /a\n";
        for (option, value, old, new) in [
            ("a", Some("5"), "a: 1 # one", "a: 5"),
            ("list", Some("[z]"), "list:\n    - x\n    - y", "list: [z]"),
            ("a", None, "    a: 1 # one\n", ""),
            ("b", Some("5"), "/a\n", "/a\n    b: 5\n"),
            ("m.k", Some("5"), "k: 2", "k: 5"),
            ("m.l", Some("5"), "k: 2", "k: 2\n       l: 5"),
            ("m.k", None, "    m:\n       k: 2\n", ""),
            ("n.k", Some("5"), "/a\n", "/a\n    n:\n      k: 5\n"),
            ("n.k", None, "", ""),
            ("state_directory", Some("/b"), "hints_directory: /a", "state_directory: /b"),
        ] {
            assert_eq!(with_option(text, option, value), text.replacen(old, new, 1), "{option}");
        }
    }
}
