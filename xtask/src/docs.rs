//! `cargo xtask docs`: regenerates the files that are generated from tables. Tests fail while one of them is outdated.

mod plots;

use anyhow::Result;

use crate::{build, shell, test};

#[derive(clap::Args)]
pub struct Args {}

pub fn run(_: Args) -> Result<()> {
    for (path, svg) in plots::all()? {
        std::fs::write(path, svg)?;
    }
    // Each other generated file has a test that compares it, and that writes it when asked to.
    let mut command = shell::dev_cargo();
    command.args(["test", "--quiet", "--workspace", "--lib", "--test=e2e", "reference_is_fresh"]);
    // Otherwise the tests would build the daemon again, with other features of its dependencies.
    shell::run(command.env("DYNOMITE_DOCS", "write").env(test::BINARY, build::daemon("dev")?))
}
