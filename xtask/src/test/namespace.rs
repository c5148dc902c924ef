//! Lets an ordinary user run the tests that make namespaces for networks, mounts or processes. Root of a user namespace
//! may do that. All other tests keep the user's own identity.

use std::process::Command;

use super::runner::{Outcome, Verdict};
use crate::shell;

/// Parts of the reasons with which such tests are skipped.
const REASONS: [&str; 2] = ["namespace can be made", "the right to mount"];

/// Returns true if the test was skipped for a right that a user namespace gives. Loading eBPF programs is no such right.
pub fn is_needed(outcome: &Outcome) -> bool {
    let Verdict::Skipped(reasons) = &outcome.verdict else { return false };
    !outcome.name.starts_with("kernel ")
        && reasons.iter().any(|reason| REASONS.iter().any(|part| reason.contains(part)))
}

pub fn is_available() -> bool {
    around(Command::new("unshare").args(["--net", "true"])).output().is_ok_and(|output| output.status.success())
}

/// Returns the command that runs `command` as root of a new user namespace.
pub fn around(command: &Command) -> Command {
    let mut unshare = shell::program("unshare");
    unshare.args(["--map-root-user", "--"]).arg(command.get_program()).args(command.get_args());
    unshare.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    if let Some(directory) = command.get_current_dir() {
        unshare.current_dir(directory);
    }
    unshare
}
