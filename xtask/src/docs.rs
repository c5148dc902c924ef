//! `cargo xtask docs`: regenerates the files that are generated from tables. Tests fail while one of them is outdated.

use anyhow::Result;

use crate::shell;

#[derive(clap::Args)]
pub struct Args {}

pub fn run(_: Args) -> Result<()> {
    // Each generated file has a test that compares it, and that writes it when asked to.
    let mut command = shell::cargo();
    shell::run(
        command
            .args(["test", "--quiet", "--workspace", "--lib", "--test=e2e", "reference_is_fresh"])
            .env("DYNOMITE_DOCS", "write"),
    )
}
