//! `cargo xtask chart`: installs the Helm chart on a real control plane, and runs its pods. See tests/chart.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::faults::Args;
use crate::setup::conda;
use crate::setup::system::{self, Need, need};
use crate::{build, children, shell};

pub const DIRECTORY: &str = "packaging/helm/dynomite";

const NEEDS: &[Need] =
    &[need("bwrap", "bubblewrap"), need("ip", "iproute2"), need("openssl", "openssl"), need("setpriv", "util-linux")];
const KUBERNETES: &[&str] = &["kubernetes-helm=4.2", "kubernetes-server=1.34", "kubernetes-client=1.34", "etcd=3.4"];

pub fn run(mut args: Args) -> Result<()> {
    args.default_to("--tools", || {
        ensure!(system::bring(NEEDS), "programs that the chart's tests need are missing");
        conda::newer_datastores()?;
        conda::install("kubernetes", KUBERNETES)?;
        Ok(shell::tools())
    })?;
    args.default_to("--daemon", || build::daemon("dev"))?;
    args.default_to("--chart", || Ok(shell::root().join(DIRECTORY)))?;
    args.default_to("--output", || Ok(shell::target().join("chart")))?;
    let mut suite = Command::new(build::program("dynomite-chart", "chart", "dev")?);
    suite.args(args.rest).current_dir(std::env::current_dir()?);
    shell::run(&mut children::tied(&suite))
}
