//! `cargo xtask tidy`: checks rules about the sources that the compiler does not know.
//! Owns: the tables below. Each rule is a row. If a rule prevents better code, change the row and explain why.

mod cycles;
mod links;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

use crate::shell;

#[derive(clap::Args)]
pub struct Args {}

/// Texts that the code of a directory or file must not contain. The crates' manifests decide all other dependencies.
const FORBIDDEN: &[(&str, &[&str])] = &[
    // The kernel compiles a classic socket filter for each socket; thousands of them can stop it from ever loading a program
    // again, until the machine is restarted. `pause_receive.rs` shows how to do without.
    ("", &[concat!("attach_", "filter"), concat!("ATTACH_", "FILTER")]),
    ("dynomite-common/src", &["std::", "extern crate alloc"]),
    ("dynomite-ebpf/src", &["std::"]),
    ("dynomite-user/crates/cluster/src/gossip", IO),
    ("dynomite-user/crates/cluster/src/membership", IO),
    ("dynomite-user/crates/embedded", IO),
    ("dynomite-user/crates/log", IO),
    ("dynomite-user/crates/mode", IO),
    ("dynomite-user/crates/protocol", IO),
    ("dynomite-user/crates/proxy", IO),
    ("dynomite-user/crates/replication", IO),
    ("dynomite-user/crates/ring", IO),
    ("dynomite-user/crates/state/src/hints", IO),
    ("dynomite-user/crates/state/src/hot_cache", IO),
    ("dynomite-user/crates/stored", IO),
    ("dynomite-user/crates/tls", &["TcpStream"]),
    // The modules within a crate form a ladder, too.
    ("dynomite-user/crates/log/src/repair", &["crate::replica"]),
    ("dynomite-user/crates/proxy/src/coordinator", &["crate::connection"]),
    ("dynomite-user/crates/proxy/src/coordinator/run", &["impl Coordinator", "coordinator::dispatch"]),
    ("dynomite-user/src/admin", &["crate::config", "crate::daemon", "crate::event_loop", "crate::top", "mio::"]),
    (
        "dynomite-user/src/config",
        &["crate::admin", "crate::daemon", "crate::event_loop", "crate::net", "TcpStream", "tokio::"],
    ),
    ("dynomite-user/src/event_loop", &["crate::admin", "crate::config", "crate::daemon", "dynomite_common::abi"]),
    ("dynomite-user/src/log_writer", &["crate::admin", "crate::config", "crate::daemon", "crate::event_loop"]),
    ("dynomite-user/src/net", &["crate::admin", "crate::config", "crate::daemon", "crate::event_loop"]),
];

/// Input, output and the wall clock, which the code that the simulation runs gets from its caller. `clippy.toml` has the other clocks.
const IO: &[&str] = &["tokio::", "std::net", "std::fs", "std::thread", "epoch_millis", "Clock::start", "text_file"];

/// Files and directories in which unsafe code is allowed.
const UNSAFE_ALLOWED: &[&str] =
    &["dynomite-ebpf/src", "dynomite-common/src", "dynomite-user/crates/fastpath/src/sys.rs"];

/// Texts that no file may contain: absolute paths that exist only on one machine.
const WORDS: &[&str] = &[concat!("/wo", "rk/"), concat!("/op", "t/"), concat!("/ro", "ot/"), concat!("/ho", "me/")];

/// Plain replication gets fixes and no features, so its folders together may not exceed this number of lines.
const FROZEN: ([&str; 2], usize) =
    (["dynomite-user/crates/replication", "dynomite-user/crates/proxy/src/coordinator/plain"], 12_000);

/// The top-level modules of the crate with these sources must form no cycle.
const LAYERED: &str = "dynomite-user/crates/log/src";

/// Nor must the modules within these folders of it.
const GROUPS: &[&str] = &["base", "consensus", "datastore", "model", "storage", "transport"];

/// The core of that crate, and the texts by which a module would know a datastore.
const LOG_CORE: (&str, &[&str]) = (
    "base consensus context/observation context/stamps model/clocks model/entry model/fault model/history model/loss \
     model/marker model/members model/position model/trouble model/version repair/key repair/queue repair/resolve \
     router/health state/identity state/phase storage/record storage/stale storage/store transport/message \
     transport/outbox transport/peers writer/shard",
    &["::resp", "::memcache", "::redis", "has_memcached", "Protocol::", "datastore::batch", "::forms"],
);

/// Split a file that is longer than this.
const LINES_MAX: usize = 700;

/// The width of the manual's pages. Code blocks and generated references may be wider.
const COLUMNS_MAX: usize = 120;

/// Words that a comment must not start with. Start with the thing or the verb: "A client that disconnects …", "Returns …".
const VAGUE: &[&str] = &["Who", "Whoever", "Whom", "Whose", "What", "Whatever", "Nobody", "Somebody"];

pub fn run(_: Args) -> Result<()> {
    let mut problems = Vec::new();
    let (mut count, mut frozen, mut documents) = (0, 0, BTreeMap::new());
    let mut uses = cycles::Uses::default();
    let mut uses_in_groups = cycles::Uses::default();
    for path in files()? {
        let Ok(text) = fs::read_to_string(shell::root().join(&path)) else { continue };
        count += 1;
        if FROZEN.0.iter().any(|folder| path.starts_with(folder)) {
            frozen += text.lines().count();
        }
        words(&path, &text, &mut problems);
        if path.extension().is_some_and(|extension| extension == "rs") {
            source(&path, &text, &mut problems);
            if let Ok(within) = path.strip_prefix(LAYERED) {
                uses.add(within, &text);
                for group in GROUPS {
                    if let Ok(inner) = within.strip_prefix(group) {
                        uses_in_groups.add(inner, &text.replace(&format!("crate::{group}::"), "crate::"));
                    }
                }
                let is_core = LOG_CORE.0.split(' ').any(|module| within.with_extension("").starts_with(module));
                let known = LOG_CORE.1.iter().filter(|word| is_core && text.contains(**word));
                problems.extend(known.map(|word| format!("{}: the log's core must not use {word}", path.display())));
            }
            if has_star_import(&path, &text) {
                problems.push(format!("{}: imports super::*: name what the file needs", path.display()));
            }
        } else if path.extension().is_some_and(|extension| extension == "md") {
            problems.extend(
                wide_lines(&path, &text)
                    .map(|line| format!("{}:{line}: is wider than {COLUMNS_MAX} columns", path.display())),
            );
            documents.insert(path, text);
        }
    }
    if frozen > FROZEN.1 {
        problems.push(format!("{:?} are frozen, and have {frozen} lines instead of {}", FROZEN.0, FROZEN.1));
    }
    let in_cycles = [uses.in_cycles(), uses_in_groups.in_cycles()].concat();
    if !in_cycles.is_empty() {
        problems.push(format!("{LAYERED}: these modules form a cycle, or use one: {}", in_cycles.join(", ")));
    }
    links::check(&documents, |path| shell::root().join(path).exists(), &mut problems);
    for problem in &problems {
        eprintln!("{problem}");
    }
    if !problems.is_empty() {
        bail!("tidy: {} problems", problems.len());
    }
    println!("tidy: {count} files, no problems");
    Ok(())
}

/// Returns the numbers of the lines that exceed `COLUMNS_MAX`.
fn wide_lines(path: &Path, text: &str) -> impl Iterator<Item = usize> {
    let is_page = path == "README.md" || path.starts_with("docs") && !path.starts_with("docs/reference");
    let mut is_code = false;
    text.lines().zip(1..).filter_map(move |(line, number)| {
        is_code ^= line.trim_start().starts_with("```");
        (is_page && !is_code && line.chars().count() > COLUMNS_MAX).then_some(number)
    })
}

/// Returns every file that is tracked by git or would be added, relative to the top directory.
pub fn files() -> Result<Vec<PathBuf>> {
    let output =
        shell::program("git").args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).output()?;
    if !output.status.success() {
        bail!("git ls-files: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8(output.stdout)?.split_terminator('\0').map(PathBuf::from).collect())
}

fn words(path: &Path, text: &str, problems: &mut Vec<String>) {
    for (number, line) in text.lines().enumerate() {
        for word in WORDS.iter().filter(|word| line.contains(**word)) {
            problems.push(format!("{}:{}: contains a path of one machine: {word}", path.display(), number + 1));
        }
    }
}

fn source(path: &Path, text: &str, problems: &mut Vec<String>) {
    let mut say = |line: usize, what: String| problems.push(format!("{}:{line}: {what}", path.display()));
    if !text.starts_with("//!") && !text.starts_with("#![") {
        say(1, "has no header: start the file with //! and what it is for".into());
    }
    if text.lines().count() > LINES_MAX {
        say(1, format!("has more than {LINES_MAX} lines"));
    }
    let rules =
        FORBIDDEN.iter().filter(|(part, _)| path.starts_with(part) || path.with_extension("") == Path::new(part));
    let never: Vec<&str> = rules.flat_map(|(_, never)| never.iter().copied()).collect();
    let unsafe_allowed = UNSAFE_ALLOWED.iter().any(|place| path.starts_with(place));
    for (line, word) in vague(text) {
        say(line, format!("a comment starts with \"{word}\": start with the thing or the verb"));
    }
    for (number, line) in text.lines().enumerate() {
        let code = line.split("//").next().unwrap_or_default();
        for word in never.iter().filter(|word| code.contains(**word)) {
            say(number + 1, format!("must not depend on `{word}` (ARCHITECTURE.md, crates)"));
        }
        if !unsafe_allowed && has_unsafe(code) {
            say(number + 1, "unsafe code is not allowed in this file".into());
        }
    }
}

/// Finds comments that start with one of `VAGUE`. Returns line numbers and words.
fn vague(text: &str) -> impl Iterator<Item = (usize, &'static str)> {
    let mut is_continued = false;
    text.lines().enumerate().filter_map(move |(number, line)| {
        let comment = line.trim_start().strip_prefix("//").map(|rest| rest.trim_start_matches(['/', '!']).trim_start());
        let starts = !std::mem::replace(&mut is_continued, comment.is_some());
        let first = comment?.split(|letter: char| !letter.is_alphanumeric()).next()?;
        VAGUE.iter().copied().find(|word| starts && *word == first).map(|word| (number + 1, word))
    })
}

/// Returns true if the file imports everything from its parent, other than in tests.
fn has_star_import(path: &Path, text: &str) -> bool {
    let is_test = path.iter().any(|part| part == "tests") || path.ends_with("tests.rs") || path.ends_with("testing.rs");
    // An import inside of `mod tests` is indented.
    !is_test && text.lines().any(|line| line.starts_with("use super::*;"))
}

/// Returns true if this line opens unsafe code. Lint names and `forbid(unsafe_code)` do not count.
fn has_unsafe(code: &str) -> bool {
    code.split_once(concat!("uns", "afe ")).is_some_and(|(_, rest)| {
        ["{", "fn", "impl", "extern", "trait"].iter().any(|form| rest.trim_start().starts_with(form))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_lines_are_found_outside_of_code_blocks() {
        let text = format!("{full}\n```\n{full}x\n```\n{full}x", full = "µ".repeat(COLUMNS_MAX));
        assert_eq!(wide_lines(Path::new("docs/a.md"), &text).collect::<Vec<_>>(), [5]);
        assert_eq!(wide_lines(Path::new("docs/reference/a.md"), &text).count(), 0);
    }

    fn check(path: &str, text: &str, expected: &[&str]) {
        let mut problems = Vec::new();
        words(Path::new(path), text, &mut problems);
        source(Path::new(path), text, &mut problems);
        assert_eq!(problems.len(), expected.len(), "{problems:?}");
        for (problem, part) in problems.iter().zip(expected) {
            assert!(problem.contains(part), "{problem} does not say {part}");
        }
    }

    #[test]
    fn rules_are_found_where_they_hold() {
        check("dynomite-user/src/config/mod.rs", "//! Head.\nuse crate::net::x;\n", &["crate::net"]);
        check("dynomite-user/src/net/stream.rs", "//! Head.\nuse crate::net::x;\n", &[]);
        check("dynomite-user/crates/proxy/src/lib.rs", "//! Head.\nuse std::fs;\n", &["std::fs"]);
        check("dynomite-user/crates/proxy/src/lib.rs", "//! Head.\n// never std::fs here\n", &[]);
        check("dynomite-user/src/net/mod.rs", concat!("//! Head.\nuns", "afe { x() }\n"), &["not allowed"]);
        check("dynomite-user/crates/fastpath/src/sys.rs", concat!("//! Head.\nuns", "afe { x() }\n"), &[]);
        check("xtask/src/x.rs", "fn main() {}\n", &["no header"]);
        check("tests/kernel/x.rs", concat!("//! Head.\nsocket.attach_", "filter(&program);\n"), &["attach_"]);
        check("xtask/src/x.rs", concat!("//! See /wo", "rk/x\n"), &["one machine"]);
        let comments = "//! Head.\n\n/// Who asks.\nstruct A;\n// Nobody does,\n// and\n// Who knows.\n/// Whole.\n";
        check("xtask/src/x.rs", comments, &["x.rs:3: a comment starts with \"Who\"", "x.rs:5: "]);
    }

    #[test]
    fn star_imports_are_found_outside_of_tests() {
        let is_found = |path: &str, text: &str| has_star_import(Path::new(path), text);
        assert!(is_found("a/b.rs", "//! Head.\nuse super::*;\n"));
        assert!(!is_found("a/b.rs", "//! Head.\nmod tests {\n    use super::*;\n}\n"));
        assert!(!is_found("a/b/tests.rs", "use super::*;\n"));
    }
}
