//! `cargo xtask lint`: checks the format, runs clippy, checks the source rules, and lints the other languages.

mod scripts;

use anyhow::Result;

use crate::{shell, tidy};

#[derive(clap::Args)]
pub struct Args {
    /// Fix what can be fixed automatically
    #[arg(long)]
    fix: bool,
}

pub fn run(args: Args) -> Result<()> {
    let mut format = shell::cargo();
    format.args(["fmt", "--all"]);
    let mut clippy = shell::cargo();
    clippy.args(["clippy", "--workspace", "--all-targets", "--features=benches"]);
    if args.fix {
        clippy.args(["--fix", "--allow-dirty", "--allow-staged"]);
    } else {
        format.arg("--check");
    }
    shell::run(&mut format)?;
    shell::run(clippy.args(["--", "-D", "warnings"]))?;
    tidy::run(tidy::Args {})?;
    scripts::check(args.fix)
}
