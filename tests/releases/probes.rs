//! Tries configuration files and options with the daemon under test, one by one.

use std::fs;
use std::path::Path;
use std::process::Command;

use dynomite_tests::node::dynomite;

use super::facts::{Facts, directory};

const MINIMAL: [&str; 4] =
    ["listen: 127.0.0.1:8102", "dyn_listen: 127.0.0.1:8101", "servers: [127.0.0.1:22122:1]", "tokens: 0"];

/// Runs the daemon to its end, and returns the exit code and all output.
fn run(directory: &Path, arguments: &str) -> (i32, String) {
    let output = Command::new(dynomite()).args(arguments.split(' ')).current_dir(directory).output().expect("it runs");
    (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn write_configuration(directory: &Path, lines: &[&str]) {
    fs::write(directory.join("node.yml"), format!("dyn_o_mite:\n  {}\n", lines.join("\n  "))).expect("written");
}

/// Only success is recorded, because a later release may accept what an earlier one refused.
fn accepted(code: i32) -> &'static str {
    if code == 0 { "accepted" } else { "" }
}

/// Checks the sample configurations of a release with `-t`.
pub fn files(release: &str, names: &[String]) -> Facts {
    let mut facts = Facts::default();
    for name in names {
        facts.add(name, accepted(run(&directory(release), &format!("-t -c {name}")).0));
    }
    facts
}

/// Checks each option, such as `kernel.mode: auto`, in a minimal configuration. One that needs other options or
/// files is only `known`.
pub fn options(options: &[String]) -> Facts {
    let (directory, mut facts) = (tempfile::tempdir().expect("a directory"), Facts::default());
    for option in options {
        let (key, value) = option.split_once(": ").expect("a key and a value");
        let line = key.split_once('.').map_or(option.clone(), |(map, key)| format!("{map}:\n    {key}: {value}"));
        let others = MINIMAL.into_iter().filter(|line| !line.starts_with(&format!("{key}:")));
        write_configuration(directory.path(), &others.chain([line.as_str()]).collect::<Vec<_>>());
        let (code, output) = run(directory.path(), "-t -c node.yml");
        let known = if output.contains("is unknown") { "" } else { "known" };
        // Whether a path is accepted depends on the machine.
        facts.add(option, &format!("{known} {}", if value.starts_with('/') { "" } else { accepted(code) }));
    }
    facts
}
