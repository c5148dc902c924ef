//! `dynomite pod`: the commands that the containers of the Helm chart run. They do for a StatefulSet what an operator does for
//! hosts with `init`, `rebalance` and `decommission`.
//!
//! `release` reads the chart's files. `start` starts a node at the place that `place` chooses,
//! and `waiting` answers the probes until then. `apply` is the hook of an upgrade, and takes the steps that `rollout` chooses.

mod apply;
mod backups;
mod kubernetes;
mod place;
mod release;
mod rollout;
mod start;
mod waiting;

use std::num::NonZeroUsize;
use std::path::PathBuf;

use self::release::Release;

#[derive(clap::Args, Clone, Debug, PartialEq, Eq)]
pub struct Args {
    #[command(subcommand)]
    step: Step,
    /// The directory with the chart's layout.json, dynomite.yml and datastore.conf
    #[arg(long, value_name = "DIRECTORY", default_value = "/etc/dynomite/release")]
    release: PathBuf,
}

#[derive(clap::Subcommand, Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Write the datastore's configuration, and empty the volumes of a node that has left the cluster
    Prepare {
        /// The datastore's configuration
        file: PathBuf,
        /// The datastore's volume
        data: PathBuf,
    },
    /// Find the place of the pod POD_NAME in the cluster, and become its node
    Run,
    /// Before an upgrade: check it, and shrink the racks. After it: restart outdated pods, and rebalance
    Apply {
        /// The value that the StatefulSets' annotation dynomite/revision has after the upgrade
        revision: String,
        /// The datastores' maxmemory after the upgrade
        #[arg(long, value_name = "BYTES")]
        maxmemory: u64,
    },
    /// Save the cluster into a new directory below DIRECTORY, and delete the oldest backups there
    Backup {
        directory: PathBuf,
        /// The number of backups that stay
        #[arg(long, value_name = "N")]
        keep: NonZeroUsize,
    },
    /// Restore a backup below DIRECTORY without a question
    Restore {
        directory: PathBuf,
        /// [default: the newest backup]
        name: Option<String>,
        /// Restore only the keys and libraries that the cluster lacks
        #[arg(long)]
        missing: bool,
    },
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    let release = Release::read(&args.release)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = match &args.step {
        Step::Prepare { file, data } => start::prepare(&release, file, data),
        Step::Run => runtime.block_on(start::run(release)),
        Step::Apply { revision, maxmemory } => {
            runtime.block_on(until_stopped(apply::run(&release, revision, *maxmemory)))
        }
        Step::Backup { directory, keep } => backups::save(&runtime, &release, directory, *keep),
        Step::Restore { directory, name, missing } => {
            backups::restore(&runtime, &release, directory, name.as_deref(), *missing)
        }
    };
    // The lookup of a name may still block.
    runtime.shutdown_background();
    result
}

/// Ends the process at SIGTERM, which the first process of a container otherwise ignores. The exit code is not that of an error, so
/// Kubernetes repeats the Job.
async fn until_stopped<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tokio::select! {
        result = work => result,
        _ = terminate.recv() => std::process::exit(128 + libc::SIGTERM),
    }
}
